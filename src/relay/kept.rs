//! Bytes that nodes keep for their clients until another one has them for good.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Bytes of one client above which it is not heard.
const OWN_MAX: usize = 32 * 1024 * 1024;
/// Bytes of all clients of a node above which only those are heard that have next to nothing there: so small a part of the watermark,
/// but what one may have at least, and this at most. All of it may be in memory twice more, on its way.
const WATERMARK_SHARE: u64 = 8;
const ALL_MAX: usize = 256 * 1024 * 1024;
/// Bytes that each may have in any case: so everybody who waits for room has something that will be confirmed.
const OWN_MIN: usize = 64 * 1024;

/// Bytes that are kept for all clients of a node.
#[derive(Clone, Debug)]
pub struct KeptPool {
    bytes: Arc<AtomicUsize>,
    bytes_max: Arc<AtomicUsize>,
}

impl KeptPool {
    /// Of a node with this watermark, in bytes.
    #[must_use]
    pub fn below(watermark: u64) -> Self {
        let pool = Self { bytes: Arc::default(), bytes_max: Arc::default() };
        pool.limit(watermark);
        pool
    }

    /// The node has this watermark from now on.
    pub fn limit(&self, watermark: u64) {
        let share = usize::try_from(watermark / WATERMARK_SHARE).unwrap_or(usize::MAX);
        self.bytes_max.store(share.clamp(OWN_MAX, ALL_MAX), Ordering::Relaxed);
    }

    fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }
}

impl Default for KeptPool {
    fn default() -> Self {
        Self::below(u64::MAX)
    }
}

/// Bytes that are kept for one client; those that are left go with it.
#[derive(Debug, Default)]
pub(super) struct Kept {
    own: usize,
    /// The part of them that is of open transactions.
    doubted: usize,
    all: KeptPool,
}

impl Kept {
    pub(super) fn in_pool(pool: &KeptPool) -> Self {
        Self { own: 0, doubted: 0, all: pool.clone() }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.own += bytes;
        self.all.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.own = self.own.checked_sub(bytes).expect("what is dropped was kept");
        self.all.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Has so many bytes of open transactions count from now on; no more than stop the client, as they would stop others too.
    pub(super) fn doubt(&mut self, bytes: usize) {
        let (before, bytes) = (self.doubted, bytes.min(OWN_MAX));
        if bytes != before {
            self.remove(before);
            self.add(bytes);
            self.doubted = bytes;
        }
    }

    /// Whether all together have more than half of their room.
    pub(super) fn is_crowded(&self) -> bool {
        self.all.bytes.load(Ordering::Relaxed) > self.all.bytes_max() / 2
    }

    /// Whether more may come.
    pub(super) fn has_room(&self) -> bool {
        self.own < OWN_MIN || self.own < OWN_MAX && self.all.bytes.load(Ordering::Relaxed) < self.all.bytes_max()
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.all.bytes.fetch_sub(self.own, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clients_together_have_a_limit_and_each_has_a_little() {
        let pool = KeptPool::default();
        for (watermark, all_max) in [(0, OWN_MAX), (1 << 30, 128 << 20), (u64::MAX, ALL_MAX)] {
            pool.clone().limit(watermark);
            fill(&pool, all_max);
        }
    }

    fn fill(pool: &KeptPool, all_max: usize) {
        let mut clients: Vec<Kept> = (0..100).map(|_| Kept::in_pool(pool)).collect();
        for client in &mut clients {
            while client.has_room() {
                client.add(16 * 1024);
            }
        }
        let all = pool.bytes.load(Ordering::Relaxed);
        assert!((all_max..=all_max + 100 * OWN_MIN).contains(&all), "{all}");
        assert_eq!(clients[0].own, OWN_MAX);
        assert_eq!(clients[99].own, OWN_MIN);
        clients[0].remove(OWN_MAX / 2);
        assert!(clients[0].has_room(), "others left room");
        drop(clients);
        assert_eq!(pool.bytes.load(Ordering::Relaxed), 0);
    }
}
