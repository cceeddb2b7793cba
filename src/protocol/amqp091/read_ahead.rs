//! How far connections are read whose channels wait, for an answer or for the end of an alarm. They are read at all so that other channels,
//! acknowledgements and a close get through; but what is in front of those stays in memory, and a megabyte for each of many is an alarm by itself.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Bytes kept for channels that wait, above which the socket is not read.
pub(super) const KEPT_MAX: usize = 1024 * 1024;
/// The same for a connection without a permit.
pub(super) const KEPT_MIN: usize = 16 * 1024;
/// Those with permits have so small a part of the watermark.
const WATERMARK_SHARE: u64 = 16;
/// Permits at least, and at most.
const PERMITS: (u64, u64) = (4, 256);

/// What all connections of a node share.
#[derive(Clone, Debug)]
pub struct ReadAhead {
    permits_left: Arc<AtomicU64>,
}

/// Lets one connection keep [`KEPT_MAX`], until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(ReadAhead);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.permits_left.fetch_add(1, Relaxed);
    }
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self::below(u64::MAX)
    }
}

impl ReadAhead {
    /// Of a node with this watermark, in bytes.
    #[must_use]
    pub fn below(watermark: u64) -> Self {
        let permits = (watermark / WATERMARK_SHARE / KEPT_MAX as u64).clamp(PERMITS.0, PERMITS.1);
        Self { permits_left: Arc::new(permits.into()) }
    }

    /// None if all are out.
    pub(super) fn permit(&self) -> Option<Permit> {
        self.permits_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).ok().map(|_| Permit(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_so_many_permits_at_once() {
        for (watermark, count) in [(1, 4), (160 << 20, 10), (u64::MAX, 256)] {
            let read_ahead = ReadAhead::below(watermark);
            let mut permits: Vec<Permit> = std::iter::from_fn(|| read_ahead.permit()).take(1000).collect();
            assert_eq!(permits.len(), count);
            permits.pop();
            assert!(read_ahead.permit().is_some());
        }
    }
}
