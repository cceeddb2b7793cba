//! The broker's time: milliseconds since the epoch that never go back, whatever happens to the system's clock. They go on
//! while the machine is suspended, as they do for the other nodes: a lease must not outlast that.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::model::ids::Timestamp;

/// Whoever would wait longer wakes up early.
const AHEAD_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// A smaller difference to the system's clock is not told: a leap second makes one.
const ERROR_MIN: Duration = Duration::from_secs(3);
/// How often the two are compared for the log.
const COMPARING: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// As the runtime counts, which leaves out the time of a suspension.
    started: Instant,
    /// The same moment since the machine's start, with that time.
    booted: Duration,
    epoch_ms: u64,
    /// It is the time of other nodes, as the system's clock was wrong.
    is_taken: bool,
}

/// A time that later processes on this machine can go on with, whatever the system's clock says by then.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct TakenTime {
    epoch_ms: u64,
    /// The same moment since the machine's start.
    booted: Duration,
}

impl TakenTime {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { epoch_ms: now.0, booted: uptime() }
    }
}

impl Clock {
    pub(super) fn start() -> Self {
        Self::start_by(uptime)
    }

    pub(super) fn start_at(time: TakenTime) -> Self {
        let clock = Self::start();
        Self { epoch_ms: time.epoch_ms + millis(clock.booted.saturating_sub(time.booted)), is_taken: true, ..clock }
    }

    fn start_by(uptime: fn() -> Duration) -> Self {
        // In this order: a pause between the two is like a suspension. The other way round all timers would be early by it for good,
        // and whoever counts beats would count hundreds for each.
        let (booted, now) = (uptime(), Instant::now());
        let epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // Its milliseconds begin with the system's: who notes the time and publishes finds the message under that time.
        let fraction = Duration::from_nanos((epoch.subsec_nanos() % 1_000_000).into());
        Self {
            started: now.checked_sub(fraction).unwrap_or(now),
            booted: booted.saturating_sub(fraction),
            epoch_ms: millis(epoch),
            is_taken: false,
        }
    }

    pub(super) fn now(self) -> Timestamp {
        Timestamp(self.epoch_ms + millis(self.elapsed()))
    }

    /// Whether it is the time of other nodes.
    pub(super) fn is_taken(self) -> bool {
        self.is_taken
    }

    /// The world's time, by which tokens are issued: that of the system's clock, unless most nodes have said that this is wrong. It may go back.
    pub(super) fn world(self) -> Timestamp {
        if self.is_taken { self.now() } else { wall_clock() }
    }

    /// Whole seconds that it is ahead of the system's clock, or behind, because that was set since the start or the time is that of other nodes; 0 below [`ERROR_MIN`].
    pub(super) fn seconds_ahead(self) -> i64 {
        // A pause between the readings is no difference.
        let (before, wall, after) = (self.now().0, wall_clock().0, self.now().0);
        let ahead_ms = wall.clamp(before, after).cast_signed() - wall.cast_signed();
        if ahead_ms.unsigned_abs() < millis(ERROR_MIN) { 0 } else { (ahead_ms + 500).div_euclid(1000) }
    }

    /// Logs each time that the system's clock is set.
    pub(super) async fn watch(self) {
        let mut told = self.seconds_ahead();
        loop {
            self.next_multiple(COMPARING).await;
            let seconds_ahead = self.seconds_ahead();
            if seconds_ahead.abs_diff(told) < ERROR_MIN.as_secs() {
                continue;
            }
            told = seconds_ahead;
            if seconds_ahead == 0 {
                tracing::info!("the system's clock and the time of this node agree again");
            } else {
                tracing::warn!(
                    seconds_ahead,
                    "the system's clock was set, and this node keeps its time until it is restarted: \
                     messages that have come by then expire so much earlier or later"
                );
            }
        }
    }

    fn elapsed(self) -> Duration {
        uptime().saturating_sub(self.booted)
    }

    /// Waits until the time is a multiple of `period`. To wake a thread costs more than a look at something, and those who look
    /// again and again do so in the same moments this way.
    pub(super) async fn next_multiple(self, period: Duration) {
        let at = (self.now().0 + 1).next_multiple_of(millis(period).max(1));
        tokio::time::sleep_until(self.instant(Timestamp(at))).await;
    }

    /// The runtime's instant of a timestamp, not before now.
    pub(super) fn instant(self, at: Timestamp) -> tokio::time::Instant {
        let (elapsed, awake) = (self.elapsed(), self.started.elapsed());
        let suspended_ms = millis(elapsed.saturating_sub(awake));
        // One more, since the timestamp has lost its fraction.
        let ms = at.0.saturating_sub(self.epoch_ms + suspended_ms).saturating_add(1);
        tokio::time::Instant::from_std(self.started + Duration::from_millis(ms).min(awake + AHEAD_MAX))
    }
}

/// The time of the system's clock; it may go back.
pub(super) fn wall_clock() -> Timestamp {
    Timestamp(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).expect("the machine has started in the past")
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_lie_ahead_however_long_the_broker_has_run() {
        let ran = Duration::from_secs(500 * 24 * 3600);
        let clock = Clock { started: Instant::now().checked_sub(ran).unwrap(), epoch_ms: 7, ..Clock::start() };
        for at in [Timestamp(millis(ran) + 600_000), Timestamp(u64::MAX)] {
            assert!(clock.instant(at) > tokio::time::Instant::now());
        }
    }

    #[test]
    fn no_timer_is_early_for_a_pause_at_the_start() {
        let clock = Clock::start_by(|| {
            std::thread::sleep(Duration::from_millis(20));
            let read = uptime();
            std::thread::sleep(Duration::from_millis(20));
            read
        });
        let at = clock.now().plus(30);
        std::thread::sleep(clock.instant(at).saturating_duration_since(tokio::time::Instant::now()));
        assert!(clock.now() >= at);
    }

    #[test]
    fn the_time_of_a_suspension_has_passed_and_delays_no_timer() {
        let (before, slept) = (Clock::start(), uptime() / 2);
        let after = Clock { booted: before.booted.saturating_sub(slept), ..before };
        assert!(after.now() >= Timestamp(before.epoch_ms + millis(slept)));
        let due = after.instant(after.now());
        assert!(due <= tokio::time::Instant::now() + Duration::from_millis(2));
    }
}
