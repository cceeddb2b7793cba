//! Consumers without a prefetch limit. A stub at least stays of what is delivered until it is settled, so one of them could fill the memory
//! from a queue as large as the disk, and blocking publishers would not stop that.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::model::hash::IdMap;
use crate::model::ids::{ConnectionId, ConsumerId, Timestamp};

use super::super::link::Link;
use super::OwnedQueue;

/// How often a rationed queue looks whether others, of any shard, have made room, and which channels have a limit.
const LOOK_MS: u64 = 1000;
/// Bytes that are counted together, so that queues whose consumers keep up write to nothing that shards share.
const UNIT: u64 = 256 * 1024;

/// Bytes of memory that the unacknowledged messages of all queues take.
#[derive(Debug)]
pub(in crate::broker) struct UnackedPool {
    bytes: AtomicU64,
    /// Rationing begins above this, and ends below the next.
    high: AtomicU64,
    low: AtomicU64,
    /// Above this it holds even for those who cannot go on with it.
    top: AtomicU64,
}

impl Default for UnackedPool {
    fn default() -> Self {
        Self { bytes: AtomicU64::new(0), high: u64::MAX.into(), low: u64::MAX.into(), top: u64::MAX.into() }
    }
}

/// A queue's part in it.
#[derive(Default)]
pub(super) struct UnackedShare {
    bytes: u64,
    next_look: Timestamp,
    /// Acknowledgements of the queue, as of the last look.
    acked: Option<u64>,
    has_warned: bool,
}

impl UnackedPool {
    /// They may grow until the process is near its watermark, and take a quarter of that in any case. By what is measured: a body that
    /// many queues share is counted in each.
    pub(in crate::broker) fn limit(&self, used: u64, watermark: u64) {
        let (bytes, quarter) = (self.bytes.load(Ordering::Relaxed), watermark / 4);
        let up_to = |quarters| bytes.saturating_add(quarter.saturating_mul(quarters)).saturating_sub(used).max(quarter);
        self.low.store(up_to(3) - quarter / 4, Ordering::Relaxed);
        self.high.store(up_to(3), Ordering::Relaxed);
        self.top.store(up_to(5), Ordering::Relaxed);
    }

    /// A queue holds so many bytes now.
    pub(super) fn count(&self, share: &mut UnackedShare, bytes: u64) {
        let before = mem::replace(&mut share.bytes, bytes / UNIT * UNIT);
        if before != share.bytes {
            self.bytes.fetch_add(share.bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Counts what a queue holds after a turn, and begins or ends its rationing. When to look at it again.
    pub(super) fn ration(
        &self,
        owned: &mut OwnedQueue,
        links: &IdMap<ConnectionId, Link>,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let OwnedQueue { machine, unacked, definition, .. } = owned;
        self.count(unacked, machine.unacked_memory());
        let bytes = self.bytes.load(Ordering::Relaxed);
        if bytes <= self.low.load(Ordering::Relaxed) {
            machine.end_rationing();
            return None;
        }
        let (acked, top) = (machine.tally().acked, self.top.load(Ordering::Relaxed));
        let is_due = machine.is_rationed() && now >= unacked.next_look;
        // Who has acknowledged nothing since the last look may wait for the rest of a batch, and would do so for ever.
        if unacked.acked == Some(acked) && bytes <= top && (is_due || !machine.is_rationed()) {
            machine.end_rationing();
            return None;
        }
        // What is in memory anyway takes no more of it by being delivered. But then it may never leave, and no alarm keeps out the first
        // message of each new connection.
        let costs = machine.stored().cold > 0 || bytes > top;
        let grows = bytes > self.high.load(Ordering::Relaxed) && costs && machine.exceeds_ration();
        if grows || is_due {
            (unacked.next_look, unacked.acked) = (now.plus(LOOK_MS), Some(acked));
            let has_limit = |it: ConsumerId| links.get(&it.connection).is_some_and(|link| link.has_limit(it.channel));
            if machine.ration(has_limit) && !mem::replace(&mut unacked.has_warned, true) {
                tracing::warn!(
                    vhost = definition.vhost.as_str(),
                    queue = definition.name.as_str(),
                    "unacknowledged messages bring the memory near its watermark: consumers without a prefetch limit get more of \
                     this queue when they have acknowledged; give them one with basic.qos"
                );
            }
        }
        machine.is_rationed().then_some(unacked.next_look)
    }
}
