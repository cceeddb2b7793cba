//! The broker's time: milliseconds since the epoch that never go back, whatever happens to the system's clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::model::ids::Timestamp;

/// Whoever would wait longer wakes up early.
const AHEAD_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    started: Instant,
    epoch_ms: u64,
}

impl Clock {
    pub(super) fn start() -> Self {
        let (now, epoch) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        // Its milliseconds begin with the system's: who notes the time and publishes finds the message under that time.
        let fraction = Duration::from_nanos((epoch.subsec_nanos() % 1_000_000).into());
        Self { started: now.checked_sub(fraction).unwrap_or(now), epoch_ms: millis(epoch) }
    }

    pub(super) fn now(self) -> Timestamp {
        Timestamp(self.epoch_ms + millis(self.started.elapsed()))
    }

    /// The runtime's instant of a timestamp, not before now.
    pub(super) fn instant(self, at: Timestamp) -> tokio::time::Instant {
        // One more, since the timestamp has lost its fraction.
        let ms = at.0.saturating_sub(self.epoch_ms).saturating_add(1);
        tokio::time::Instant::from_std(self.started + Duration::from_millis(ms).min(self.started.elapsed() + AHEAD_MAX))
    }
}

/// The world's time, by which tokens are issued; it may go back.
pub(super) fn wall_clock() -> Timestamp {
    Timestamp(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_lie_ahead_however_long_the_broker_has_run() {
        let started = Instant::now().checked_sub(Duration::from_secs(500 * 24 * 3600)).unwrap();
        let clock = Clock { started, epoch_ms: 7 };
        for at in [clock.now().plus(600_000), Timestamp(u64::MAX)] {
            assert!(clock.instant(at) > tokio::time::Instant::now());
        }
    }
}
