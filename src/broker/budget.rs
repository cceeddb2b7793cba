//! Memory of one kind that all connections take together, and its limit. What follows from reaching that is for the kind to say.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// In bytes; at first without a limit.
#[derive(Debug)]
pub(super) struct Budget {
    bytes: AtomicU64,
    bytes_max: AtomicU64,
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: AtomicU64::new(0), bytes_max: AtomicU64::new(u64::MAX) }
    }
}

impl Budget {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max.load(Relaxed)
    }

    pub(super) fn limit(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Relaxed);
    }

    pub(super) fn take(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn give_back(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Relaxed);
    }
}

/// What the open transactions of all connections hold.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    pub(super) all: Budget,
    /// The part of it that is beyond what each connection may hold whatever others do.
    pub(super) excess: AtomicU64,
}

/// Bytes that large messages on their way may take, of which there are `counted` in a process that has `used` so many: what takes it an
/// eighth beyond its watermark, and that eighth in any case. A watermark of 0 is how operators block publishers, and says nothing of memory.
#[must_use]
pub fn room_in_transit(counted: u64, used: u64, watermark: u64) -> u64 {
    let top = if watermark == 0 { u64::MAX } else { watermark.saturating_add(watermark / 8) };
    counted.saturating_add(top).saturating_sub(used).max(watermark / 8)
}
