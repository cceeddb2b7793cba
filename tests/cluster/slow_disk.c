/* Preloaded, it makes syncs slow while the file that SLOW_DISK names is there. That has milliseconds, and a part of the paths that are meant.
   With SYNC_QUOTA, syncs do nothing, and there are only so many in a tenth of a second. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int within(int quota) {
    static _Atomic long period, used;
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    long micros = now.tv_sec * 1000000 + now.tv_nsec / 1000;
    if (period != micros / 100000) period = micros / 100000, used = 0;
    if (++used > quota) usleep(100000 - micros % 100000);
    return 0;
}

int fdatasync(int descriptor) {
    const char *order = getenv("SLOW_DISK"), *quota = getenv("SYNC_QUOTA");
    if (quota) return within(atoi(quota));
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
