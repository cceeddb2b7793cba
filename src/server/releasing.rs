//! Free memory goes back to the system. The allocator sees to that only while a thread goes on allocating, and only for what that thread has
//! allocated: a node that has become quiet would stay as large as it ever was.

use std::mem;
use std::pin::pin;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::alarms::resident;
use super::clock::Clock;
use super::runtimes::Runtimes;
use crate::allocator;

/// Between two looks at how busy and how large the process is.
const LOOK: Duration = Duration::from_secs(1);
/// With more time of processors than this since the last look it is busy, and will soon want again what is free.
const BUSY: Duration = Duration::from_millis(100);
/// Bytes by which it has to grow or shrink for that to be a change.
const CHANGE: u64 = 8 << 20;
/// Quiet looks between two releases, at most. Each walks through all that is allocated.
const PAUSE_MAX: u32 = 64;

static WANTED_OF_MAIN: Notify = Notify::const_new();

/// Has the threads of a runtime give back what is free, and the main thread. None can be picked, so one may be missed.
pub(super) fn release(runtime: &Handle) {
    WANTED_OF_MAIN.notify_one();
    // The threads for what blocks take turns, and those that get none end.
    runtime.spawn_blocking(allocator::release);
    for _ in 0..runtime.metrics().num_workers() {
        runtime.spawn(async {
            allocator::release();
            // The next task is for another thread.
            std::thread::sleep(Duration::from_millis(1));
        });
    }
}

/// Runs `work` on the main thread, and beside it has all threads [`release`] in quiet times. The main thread takes part: it runs no tasks, and has
/// allocated all that was recovered.
pub(super) async fn beside<T>(work: impl Future<Output = T>, runtimes: &Runtimes) -> T {
    let (mut work, clock, mut schedule) = (pin!(work), Clock::start(), Schedule::default());
    loop {
        tokio::select! {
            outcome = &mut work => return outcome,
            () = WANTED_OF_MAIN.notified() => allocator::release(),
            () = clock.next_multiple(LOOK) => {
                if schedule.is_due(processor_time(), resident().map_or(0, |(bytes, _)| bytes)) {
                    [&runtimes.clients, &runtimes.http, &runtimes.cluster].into_iter().for_each(|it| release(it.handle()));
                }
            }
        }
    }
}

fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).expect("it begins at 0")
}

/// When to release. Nothing tells how much is free, and some becomes so by timers, seconds after the work: so it is tried at each of the first
/// quiet looks after work or a change, and then more and more rarely.
#[derive(Debug, Default)]
struct Schedule {
    /// At the last look.
    processor_time: Duration,
    /// Bytes, at the last change.
    resident: u64,
    quiet_looks: u32,
    was_due: bool,
}

impl Schedule {
    fn is_due(&mut self, processor_time: Duration, resident: u64) -> bool {
        let is_busy = processor_time - mem::replace(&mut self.processor_time, processor_time) > BUSY;
        // With very much memory a release is work enough, and would be the reason for the next.
        let has_worked = !mem::take(&mut self.was_due) && is_busy;
        if has_worked || resident.abs_diff(self.resident) >= CHANGE {
            (self.resident, self.quiet_looks) = (resident, 0);
        }
        if is_busy {
            return false;
        }
        self.quiet_looks = if self.quiet_looks == 2 * PAUSE_MAX { PAUSE_MAX } else { self.quiet_looks } + 1;
        self.was_due = self.quiet_looks <= 4 || self.quiet_looks.is_power_of_two();
        self.was_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The looks, from 1, at which it is due; between two the process takes so much time, and it has that size.
    fn due(schedule: &mut Schedule, looks: u32, each: Duration, resident: u64) -> Vec<u32> {
        (1..=looks).filter(|_| schedule.is_due(schedule.processor_time + each, resident)).collect()
    }

    #[test]
    fn a_quiet_node_releases_more_and_more_rarely_but_never_stops() {
        assert_eq!(due(&mut Schedule::default(), 300, BUSY, 0), [1, 2, 3, 4, 8, 16, 32, 64, 128, 192, 256]);
    }

    #[test]
    fn a_busy_node_keeps_what_is_free_until_it_is_quiet() {
        let schedule = &mut Schedule::default();
        due(schedule, 70, BUSY, 0);
        assert!(due(schedule, 300, 2 * BUSY, 0).is_empty());
        assert_eq!(due(schedule, 9, BUSY, 0), [1, 2, 3, 4, 8]);
    }

    #[test]
    fn a_release_that_takes_long_is_no_reason_for_another() {
        let schedule = &mut Schedule::default();
        due(schedule, 64, BUSY, 0);
        assert!(due(schedule, 1, 2 * BUSY, 0).is_empty());
        assert_eq!(due(schedule, 70, BUSY, 0), [64]);
    }

    #[test]
    fn a_change_of_size_has_it_begin_again() {
        let schedule = &mut Schedule::default();
        due(schedule, 70, BUSY, 0);
        assert!(due(schedule, 9, BUSY, CHANGE - 1).is_empty());
        for resident in [CHANGE, 0] {
            assert_eq!(due(schedule, 9, BUSY, resident), [1, 2, 3, 4, 8]);
        }
    }
}
