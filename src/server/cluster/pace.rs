//! How often a node gives way by itself, whatever keeps bringing the lead back to it: each change keeps all clients waiting for a moment.

use std::sync::atomic::{AtomicU64, Ordering};

/// So many times in a row, and then once in that time.
const BURST: u64 = 3;
const REST_MS: u64 = 60_000;

/// When it has rested for all the times that it has given way, in milliseconds.
pub(super) struct Pace(AtomicU64);

impl Pace {
    pub(super) const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Whether it may give way once more, which is counted then.
    pub(super) fn allows(&self, now_ms: u64) -> bool {
        let next = |rested_ms: u64| Some(rested_ms.max(now_ms) + REST_MS).filter(|it| *it <= now_ms + BURST * REST_MS);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }

    /// The reason is over for which it has given way.
    pub(super) fn forget(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gives_way_three_times_in_a_row_and_then_once_a_minute() {
        let pace = Pace::new();
        let allowed = |seconds: &u64| pace.allows(seconds * 1000);
        assert_eq!((0..200).step_by(10).filter(allowed).collect::<Vec<_>>(), [0, 10, 20, 60, 120, 180]);
    }
}
