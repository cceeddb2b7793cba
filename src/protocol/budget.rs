//! The memory that the consumers of all connections to a node take, by any protocol; or their channels. It cannot be paged out, and no
//! alarm holds up those who ask for more.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Bytes of a consumer in its connection, in its queue and on the way between them, without names and arguments.
const CONSUMER: u64 = 1024;
/// Bytes of a channel, with its numbers and its part of the session.
const CHANNEL: u64 = 1536;
/// Bytes that a connection has whatever others have: nobody is to keep others from emptying their queues.
const ALLOWANCE: u64 = 32 * 1024;

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    used: Arc<AtomicU64>,
    /// 0 is no limit.
    bytes_max: Arc<AtomicU64>,
}

impl Budget {
    /// From now on, for all its clones. What is there stays.
    pub fn set_limit(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Relaxed);
    }

    /// Takes what one more consumer needs whose names and arguments have `own` bytes, of a connection that is `charged` so many already.
    ///
    /// # Errors
    ///
    /// There is not so much: the limit.
    pub(super) fn charge_consumer(&self, own: u64, charged: u64) -> Result<Charge, u64> {
        // In a cluster its node keeps a copy, for the next one that leads.
        self.charge(CONSUMER + 2 * own, charged)
    }

    /// The same for one more channel of a connection that has so many `open`.
    ///
    /// # Errors
    ///
    /// Likewise.
    pub(super) fn charge_channel(&self, open: usize) -> Result<Charge, u64> {
        self.charge(CHANNEL, CHANNEL * open as u64)
    }

    fn charge(&self, bytes: u64, charged: u64) -> Result<Charge, u64> {
        let used = self.used.fetch_add(bytes, Relaxed) + bytes;
        let charge = Charge { used: Arc::clone(&self.used), bytes };
        let max = self.bytes_max.load(Relaxed);
        if (1..used).contains(&max) && charged + bytes > ALLOWANCE { Err(max) } else { Ok(charge) }
    }
}

/// Bytes of the budget, until it is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    used: Arc<AtomicU64>,
    pub(super) bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}
