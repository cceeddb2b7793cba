/* Preloaded, it makes syncs slow while the file that SLOW_DISK names is there. That has milliseconds, and a part of the paths that are meant. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    const char *order = getenv("SLOW_DISK");
    FILE *file = order ? fopen(order, "re") : NULL;
    if (file) {
        char link[64], part[64], path[4096] = "";
        int milliseconds;
        snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
        if (fscanf(file, "%d %63s", &milliseconds, part) == 2 && readlink(link, path, sizeof path - 1) > 0 && strstr(path, part))
            for (; milliseconds > 0 && access(order, F_OK) == 0; milliseconds -= 100) usleep(100000);
        fclose(file);
    }
    return syscall(SYS_fdatasync, descriptor);
}
