//! Dead letters that each go to a thousand queues or more. They wait while memory is short, as a publisher of them would: what the log
//! knows of so many queues cannot leave memory, so a few thousand such letters take gigabytes.

use std::collections::BTreeSet;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::model::entity::Queue;
use crate::model::ids::QueueId;

/// Queues that get a letter which is wide. With fewer, each has enough entries in a file of the log for their places to cost next to nothing.
pub(in crate::broker) const WIDE: usize = 1000;

/// What all shards share of that.
#[derive(Debug, Default)]
pub(in crate::broker) struct WideLetters {
    are_blocked: AtomicBool,
    /// Bytes of the messages that wait for that.
    bytes: AtomicU64,
}

impl WideLetters {
    /// The process uses so many bytes, and other nodes may lack memory too. Whether letters wait that may go on.
    ///
    /// What waits does not count, or it could be its own reason for ever.
    pub(in crate::broker) fn limit(&self, used: u64, watermark: u64, are_others_short: bool) -> bool {
        let waiting = self.bytes.load(Ordering::Relaxed);
        let blocks = are_others_short || used.saturating_sub(waiting) > watermark;
        self.are_blocked.store(blocks, Ordering::Relaxed);
        !blocks && waiting > 0
    }

    pub(in crate::broker) fn are_blocked(&self) -> bool {
        self.are_blocked.load(Ordering::Relaxed)
    }
}

/// The lines of a shard that are blocked, by their queues.
#[derive(Default)]
pub(super) struct BlockedLines {
    queues: BTreeSet<QueueId>,
    /// Their part in [`WideLetters::bytes`].
    bytes: u64,
    /// Lines of which the log has told.
    told: BTreeSet<QueueId>,
}

impl BlockedLines {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Blocks a line with so many bytes.
    pub(super) fn block(&mut self, all: &WideLetters, queue: &Queue, bytes: u64) {
        self.queues.insert(queue.id);
        self.note_more(all, queue.id, bytes);
        if self.told.insert(queue.id) {
            tracing::warn!(
                vhost = queue.vhost.as_str(),
                queue = queue.name.as_str(),
                "dead letters of this queue wait while memory is short, as they go to {WIDE} queues or more: consume, purge or \
                 delete those"
            );
        }
    }

    /// So many bytes come to a line, which may be blocked.
    pub(super) fn note_more(&mut self, all: &WideLetters, queue: QueueId, bytes: u64) {
        if self.queues.contains(&queue) {
            self.bytes += bytes;
            all.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// All of them go on.
    pub(super) fn release(&mut self, all: &WideLetters) -> BTreeSet<QueueId> {
        all.bytes.fetch_sub(mem::take(&mut self.bytes), Ordering::Relaxed);
        mem::take(&mut self.queues)
    }

    /// A line has ended.
    pub(super) fn forget(&mut self, queue: QueueId) {
        self.told.remove(&queue);
    }
}
