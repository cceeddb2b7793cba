//! Consumers without a prefetch limit. What is delivered stays in memory until it is settled, so one of them could bring a queue as large
//! as the disk into it, and blocking publishers would not stop that.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::model::ids::Timestamp;

use super::OwnedQueue;

/// How often a rationed queue looks whether others, of any shard, have made room.
const LOOK_MS: u64 = 1000;
/// Bytes that are counted together, so that queues whose consumers keep up write to nothing that shards share.
const UNIT: u64 = 256 * 1024;

/// Bytes of memory that the unacknowledged messages of all queues take.
#[derive(Debug)]
pub(in crate::broker) struct UnackedPool {
    bytes: AtomicU64,
    max: AtomicU64,
}

impl Default for UnackedPool {
    fn default() -> Self {
        Self { bytes: AtomicU64::new(0), max: AtomicU64::new(u64::MAX) }
    }
}

/// A queue's part in it.
#[derive(Default)]
pub(super) struct UnackedShare {
    bytes: u64,
    has_warned: bool,
}

impl UnackedPool {
    pub(in crate::broker) fn limit(&self, bytes_max: u64) {
        self.max.store(bytes_max, Ordering::Relaxed);
    }

    /// A queue holds so many bytes now.
    pub(super) fn count(&self, share: &mut UnackedShare, bytes: u64) {
        let before = mem::replace(&mut share.bytes, bytes / UNIT * UNIT);
        if before != share.bytes {
            self.bytes.fetch_add(share.bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Counts what a queue holds after a turn, and begins or ends its rationing. When to look at it again.
    pub(super) fn ration(&self, owned: &mut OwnedQueue, now: Timestamp) -> Option<Timestamp> {
        let OwnedQueue { machine, unacked, definition, .. } = owned;
        self.count(unacked, machine.unacked_memory());
        let (bytes, max) = (self.bytes.load(Ordering::Relaxed), self.max.load(Ordering::Relaxed));
        // What is in memory anyway takes no more of it by being delivered.
        if bytes > max && machine.stored().cold > 0 {
            if machine.begin_rationing() && !mem::replace(&mut unacked.has_warned, true) {
                tracing::warn!(
                    vhost = definition.vhost.as_str(),
                    queue = definition.name.as_str(),
                    "unacknowledged messages take half of the memory watermark: consumers without a prefetch limit get more of this \
                     queue when they have acknowledged; give them one with basic.qos"
                );
            }
        } else if bytes <= max / 4 * 3 {
            machine.end_rationing();
        }
        machine.is_rationed().then(|| now.plus(LOOK_MS))
    }
}
