//! A prefetch limit for consumers that have none, while unacknowledged messages take too much memory.

use super::Fifo;
use crate::model::narrow::narrow;

/// Bytes of memory that each may hold then, about; one message in any case.
const RATION_BYTES: u64 = 1024 * 1024;
const RATION_MAX: u64 = 2048;

impl Fifo {
    /// Bytes of memory that the unacknowledged messages take.
    #[must_use]
    pub fn unacked_memory(&self) -> u64 {
        self.unacked.weight().memory
    }

    #[must_use]
    pub fn is_rationed(&self) -> bool {
        self.consumers.ration() > 0
    }

    /// Sets the limit, or lowers it if messages have become larger. Whether that stops a consumer.
    pub fn begin_rationing(&mut self) -> bool {
        let memory = self.unacked_memory();
        if memory < RATION_BYTES {
            return false;
        }
        // In powers of two, as each change is a walk over the consumers.
        let fitting = (RATION_BYTES * self.unacked.len() as u64 / memory).clamp(1, RATION_MAX).next_power_of_two();
        let ration: u16 = narrow(fitting, "it is RATION_MAX at most");
        (!self.is_rationed() || ration < self.consumers.ration()) && self.consumers.set_ration(ration)
    }

    /// Takes the limit away. Those who have waited are served by the next `Tick`, which is due at once.
    pub fn end_rationing(&mut self) {
        if self.is_rationed() {
            self.consumers.set_ration(0);
            self.owes_tick = true;
        }
    }
}
