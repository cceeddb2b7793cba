//! What the broker takes from the machine it runs on: the host name, how much memory there is and how many threads.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::io::Errno;

/// Of control groups, with the files that have its limit.
struct Controller {
    name: &'static str,
    version_1: &'static str,
    version_2: &'static str,
}

const MEMORY: Controller = Controller { name: "memory", version_1: "memory.limit_in_bytes", version_2: "memory.max" };
const PIDS: Controller = Controller { name: "pids", version_1: "pids.max", version_2: "pids.max" };

/// The name of this host, or `localhost` where the system does not tell.
pub(crate) fn host_name() -> String {
    let files = ["/proc/sys/kernel/hostname", "/etc/hostname"];
    let names = files.into_iter().filter_map(|file| fs::read_to_string(file).ok());
    let mut names = names.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty());
    names.next().unwrap_or_else(|| "localhost".to_owned())
}

/// The memory this process may use, in bytes: that of the machine, or the lowest limit of its
/// control groups (version 1 or 2). None where the system does not tell. While no file can be opened it is what it was last.
#[must_use]
pub fn machine_memory() -> Option<u64> {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let files = Files::under(Path::new("/"));
    let found = memory_in(&files);
    // Or a node that comes to lead just then would have no watermark, or that of the machine in place of its container's.
    if !files.was_short.get() {
        LAST.store(found.unwrap_or(0), Ordering::Relaxed);
    }
    Some(LAST.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0).or(found)
}

/// The lowest limit that the control groups of this process have for processes and threads together; none without any.
#[must_use]
pub fn machine_tasks() -> Option<u64> {
    lowest_limit(&Files::under(Path::new("/")), &PIDS)
}

/// The files in which the system tells such things.
struct Files<'a> {
    root: &'a Path,
    /// One could not be read for want of descriptors or memory: it may be there.
    was_short: Cell<bool>,
}

impl<'a> Files<'a> {
    fn under(root: &'a Path) -> Self {
        Self { root, was_short: Cell::new(false) }
    }

    fn read(&self, path: impl AsRef<Path>) -> Option<String> {
        let read = fs::read_to_string(self.root.join(path));
        if let Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) = read.as_ref().err().and_then(Errno::from_io_error) {
            self.was_short.set(true);
        }
        read.ok()
    }
}

fn memory_in(files: &Files<'_>) -> Option<u64> {
    let machine = files.read("proc/meminfo").as_deref().and_then(total_memory);
    machine.into_iter().chain(lowest_limit(files, &MEMORY)).min()
}

fn lowest_limit(files: &Files<'_>, controller: &Controller) -> Option<u64> {
    files.read("proc/self/cgroup")?.lines().flat_map(|line| group_limits(files, line, controller)).min()
}

/// The first line of meminfo: `MemTotal:       16384256 kB`.
fn total_memory(information: &str) -> Option<u64> {
    let line = information.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kilobytes.checked_mul(1024)
}

/// The limits of one control group and of those around it. A line is `0::/path` in version 2 and
/// `5:memory:/path` in version 1. Inside a container the path may be that of the host: then the
/// group's own limit is at the top of what can be seen.
fn group_limits(files: &Files<'_>, line: &str, controller: &Controller) -> Vec<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
        return Vec::new();
    };
    let groups = Path::new("sys/fs/cgroup");
    let (top, file) = match controllers {
        "" => (groups.to_owned(), controller.version_2),
        names if names.split(',').any(|name| name == controller.name) => {
            (groups.join(controller.name), controller.version_1)
        }
        _ => return Vec::new(),
    };
    let inner = Path::new(path.trim_start_matches('/'));
    let limit = |group: &Path| files.read(top.join(group).join(file));
    // Without a limit the file says `max`, which is no number.
    inner.ancestors().filter_map(limit).filter_map(|text| text.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    /// A root directory with the given files, gone when dropped.
    struct Root(PathBuf);

    impl Root {
        fn with(name: &str, files: &[(&str, &str)]) -> Self {
            let root = std::env::temp_dir().join(format!("warren-{}-{name}", std::process::id()));
            for (file, text) in files {
                let file = root.join(file);
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, text).unwrap();
            }
            Self(root)
        }
    }

    impl Drop for Root {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn memory_under(root: &Path) -> Option<u64> {
        memory_in(&Files::under(root))
    }

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:    1000 kB\nMemFree:  1 kB\n");

    #[test]
    fn the_machine_where_no_group_has_a_limit() {
        let group = ("proc/self/cgroup", "0::/a\n");
        let root = Root::with("none", &[MACHINE, group, ("sys/fs/cgroup/a/memory.max", "max\n")]);
        assert_eq!(memory_under(&root.0), Some(1_024_000));
        assert_eq!(memory_under(Path::new("/nonexistent")), None);
    }

    #[test]
    fn the_limit_of_tasks_in_both_versions() {
        for (line, file) in [("0::/a/b", "sys/fs/cgroup/a/pids.max"), ("3:pids:/a", "sys/fs/cgroup/pids/a/pids.max")] {
            let root = Root::with("tasks", &[("proc/self/cgroup", line), (file, "100\n")]);
            assert_eq!(
                [&PIDS, &MEMORY].map(|controller| lowest_limit(&Files::under(&root.0), controller)),
                [Some(100), None]
            );
        }
    }

    #[test]
    fn the_lowest_limit_of_the_groups_around() {
        let files = [
            MACHINE,
            ("proc/self/cgroup", "0::/a/b\n"),
            ("sys/fs/cgroup/a/memory.max", "5000\n"),
            ("sys/fs/cgroup/a/b/memory.max", "9000\n"),
        ];
        assert_eq!(memory_under(&Root::with("two", &files).0), Some(5_000));
    }

    #[test]
    fn groups_of_version_one_and_paths_of_the_host() {
        let files = [
            MACHINE,
            ("proc/self/cgroup", "7:cpu:/x\n5:rdma,memory:/docker/123\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "7000\n"),
        ];
        assert_eq!(memory_under(&Root::with("one", &files).0), Some(7_000));
    }

    #[test]
    fn this_machine_has_a_name() {
        assert!(!host_name().is_empty());
        assert!(!host_name().contains('\n'));
    }
}
