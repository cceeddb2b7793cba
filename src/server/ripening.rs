//! Leaving a WAL file alone for a moment that has just become full. What came last is on its way to consumers and to other nodes: a
//! flush now would copy it, and later finds it gone.
//!
//! Merging and filing are done only when no file is full, which under load never happens while files ripen. So there are pauses.

use std::thread;
use std::time::{Duration, Instant};

use crate::log::Log;

/// How long one file is left alone, at most.
const EACH: Duration = Duration::from_millis(50);
/// From the end of a pause to the next one.
const PERIOD: Duration = Duration::from_secs(2);
/// A pause ends when files were full for so many steps in a row: flushes that copy so much do not catch up, and it helps nobody.
const STEPS_IN_VAIN: u32 = 24;

/// See the module's documentation. A new one is made whenever there was nothing to do.
pub(super) struct Ripening {
    pause_from: Instant,
    in_vain: u32,
}

impl Ripening {
    pub(super) fn new(now: Instant) -> Self {
        Self { pause_from: now + PERIOD, in_vain: 0 }
    }

    /// Comes before each step of maintenance.
    pub(super) fn wait(&mut self, log: &Log) {
        let begun = Instant::now();
        if self.pauses(begun, log.wants_maintenance()) {
            return;
        }
        while log.can_flush_later() && begun.elapsed() < EACH {
            thread::sleep(EACH / 16);
        }
    }

    fn pauses(&mut self, now: Instant, is_any_full: bool) -> bool {
        self.in_vain = if is_any_full && now >= self.pause_from { self.in_vain + 1 } else { 0 };
        if self.in_vain > STEPS_IN_VAIN {
            *self = Self::new(now);
        }
        now >= self.pause_from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_lasts_as_long_as_other_steps_get_their_turn() {
        let begun = Instant::now();
        let mut ripening = Ripening::new(begun);
        assert!((0..100).all(|_| !ripening.pauses(begun, true)));
        assert!((1..=100).all(|step| ripening.pauses(begun + PERIOD, step % 10 != 0)));
        assert_eq!((0..100).filter(|_| ripening.pauses(begun + PERIOD, true)).count(), STEPS_IN_VAIN as usize);
        assert!(ripening.pauses(begun + 2 * PERIOD, true));
    }
}
