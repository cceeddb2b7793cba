//! The runtimes of a node, and how many threads each may have.
//!
//! A runtime starts a thread for whatever blocks, as a client does that waits for the definitions. Where the system refuses one the
//! process may end, so all of them together stay well below what it allows.

use std::num::NonZero;
use std::time::Duration;

use rustix::process::{Resource, getrlimit, getuid};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::config::machine_tasks;

use super::ServerError;
use super::clock::Clock;

/// Threads that serve the management API and metrics.
const HTTP_WORKERS: usize = 2;
const CLUSTER_WORKERS: usize = 1;
/// Threads of no runtime, also while one broker ends and the next begins: main, signals, logging, the log's, its readers, the scrubber.
const OTHERS: usize = 16;
/// Threads of one runtime for what blocks.
const BLOCKING_MIN: usize = 4;
const BLOCKING_MAX: usize = 512;
const RUNTIMES: usize = 3;

/// See the module's documentation.
pub(super) struct Runtimes {
    pub(super) clients: Runtime,
    /// Lists of many thousand objects take their time: on threads of their own they hold up no client.
    pub(super) http: Runtime,
    /// Nodes have to hear each other, however much there is to do.
    pub(super) cluster: Runtime,
}

impl Runtimes {
    /// # Errors
    ///
    /// The system allows too few threads, or files.
    pub(super) fn start() -> Result<Self, ServerError> {
        // One thread more than processors: the log's task blocks one while the disk is at work.
        let workers = std::thread::available_parallelism().map_or(1, NonZero::get) + 1;
        let blocking = blocking_threads(thread_limit(), workers)?;
        let build = |builder: &mut Builder, workers| {
            builder
                .worker_threads(workers)
                .max_blocking_threads(blocking)
                .enable_all()
                .build()
                .map_err(ServerError::Runtime)
        };
        let clients = build(&mut Builder::new_multi_thread(), workers)?;
        let http = build(Builder::new_multi_thread().thread_name("http"), HTTP_WORKERS)?;
        let cluster = build(Builder::new_multi_thread().thread_name("cluster"), CLUSTER_WORKERS)?;
        cluster.spawn(rouse([clients.handle().clone(), http.handle().clone()]));
        Ok(Self { clients, http, cluster })
    }

    /// Does not wait for threads that hang.
    pub(super) fn end(self) {
        for runtime in [self.http, self.cluster, self.clients] {
            runtime.shutdown_timeout(Duration::from_millis(100));
        }
    }
}

/// The lowest limit of this process's control groups and of its user. Root is not held to the latter.
fn thread_limit() -> usize {
    let of_user = getrlimit(Resource::Nproc).current.filter(|_| !getuid().is_root());
    let lowest = of_user.into_iter().chain(machine_tasks()).min();
    lowest.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// For each runtime. Other processes count towards the limit too, probes above all: they are left half of what is not needed.
fn blocking_threads(limit: usize, workers: usize) -> Result<usize, ServerError> {
    let needed = workers + HTTP_WORKERS + CLUSTER_WORKERS + OTHERS + RUNTIMES * BLOCKING_MIN;
    let spare = limit.checked_sub(needed).ok_or(ServerError::FewThreads { limit, needed })?;
    Ok(BLOCKING_MAX.min(BLOCKING_MIN + spare / 2 / RUNTIMES))
}

/// Wakes a sleeping thread of each runtime now and then. One thread watches all sockets and timers, and when it goes to work on a single task
/// it wakes no other to watch in its place: while that task is long, nobody would be heard.
async fn rouse<const N: usize>(runtimes: [Handle; N]) {
    // With every second beat, for which the thread of the cluster is awake anyway.
    const PAUSE: Duration = Duration::from_millis(200);
    let (clock, mut tasks) = (Clock::start(), runtimes.each_ref().map(|runtime| runtime.spawn(async {})));
    loop {
        clock.next_multiple(PAUSE).await;
        for (runtime, task) in runtimes.iter().zip(&mut tasks) {
            if task.is_finished() && is_at_work(runtime) {
                *task = runtime.spawn(async {});
            }
        }
    }
}

/// Whether some thread of a runtime is awake. While all sleep, one of them watches.
fn is_at_work(runtime: &Handle) -> bool {
    let metrics = runtime.metrics();
    (0..metrics.num_workers()).any(|worker| metrics.worker_park_unpark_count(worker).is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_task_does_not_keep_the_others_from_being_woken() {
        let build = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (runtime, beside, (sender, receiver)) = (build(), build(), std::sync::mpsc::sync_channel(1));
        beside.spawn(rouse([runtime.handle().clone()]));
        let long = runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(100)).await;
            receiver.recv_timeout(Duration::from_secs(30))
        });
        runtime.spawn(async move {
            tokio::time::sleep(Duration::from_secs(2)).await;
            sender.send(())
        });
        assert_eq!(runtime.block_on(long).unwrap(), Ok(()));
    }

    #[test]
    fn a_runtime_that_has_nothing_to_do_is_left_asleep() {
        let build = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (runtime, beside) = (build(), build());
        beside.spawn(rouse([runtime.handle().clone()]));
        let wakes = || (0..2).map(|worker| runtime.metrics().worker_park_unpark_count(worker)).sum::<u64>();
        let is_quiet = |_| {
            let before = wakes();
            std::thread::sleep(Duration::from_millis(600));
            wakes() == before
        };
        assert!((0..20).any(is_quiet));
    }

    #[test]
    fn threads_for_what_blocks_follow_the_limit() {
        let found = [33, 34, 128, 4096, usize::MAX].map(|limit| blocking_threads(limit, 3).ok());
        assert_eq!(found, [None, Some(4), Some(19), Some(512), Some(512)]);
    }
}
