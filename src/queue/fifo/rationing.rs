//! A prefetch limit for consumers that have none, while unacknowledged messages take too much memory.

use super::Fifo;
use crate::model::ids::ConsumerId;
use crate::model::narrow::narrow;

/// Bytes of memory that those of a queue may hold together then, about; one message each in any case.
const RATION_BYTES: u64 = 256 * 1024;
const RATION_MAX: u64 = 2048;

impl Fifo {
    /// Bytes of memory that the unacknowledged messages take.
    #[must_use]
    pub fn unacked_memory(&self) -> u64 {
        self.unacked.census().memory()
    }

    #[must_use]
    pub fn is_rationed(&self) -> bool {
        self.consumers.ration() > 0
    }

    /// Whether consumers have no ration yet, or too large a one for what messages weigh by now.
    #[must_use]
    pub fn exceeds_ration(&self) -> bool {
        self.unacked_memory() >= RATION_BYTES && (!self.is_rationed() || self.fitting() < self.consumers.ration())
    }

    /// Messages for each. In powers of two, as each change is a walk over the consumers.
    fn fitting(&self) -> u16 {
        let all = RATION_BYTES * self.unacked.len() as u64 / self.unacked_memory().max(1);
        let each = (all / self.consumers.holders().max(1) as u64).clamp(1, RATION_MAX);
        narrow(each.next_power_of_two(), "it is RATION_MAX at most")
    }

    /// Sets the limit, but for consumers whose channel `has_limit`. Whether one waits because of it.
    pub fn ration(&mut self, has_limit: impl Fn(ConsumerId) -> bool) -> bool {
        self.owes_tick = true;
        // Of nothing that is held no weight is known.
        let ration = if self.unacked.is_empty() { self.consumers.ration() } else { self.fitting() };
        self.consumers.set_ration(ration, has_limit)
    }

    /// Takes the limit away. Those who have waited are served by the next `Tick`, which is due at once.
    pub fn end_rationing(&mut self) {
        if self.is_rationed() {
            self.consumers.set_ration(0, |_| false);
            self.owes_tick = true;
        }
    }
}
