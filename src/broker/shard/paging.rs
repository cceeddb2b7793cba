//! What a shard's queues leave to the log, so that they stay within their budget of memory.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use crate::model::ids::{MessageIndex, QueueId};
use crate::queue::Reach;

use super::{OwnedQueue, Shard, numbers};

/// The part of the memory budget that is left to queues which nobody reads.
const UNREAD_SHARE: u64 = 2;
/// Likewise to the contents of what was delivered: within that, a message that is rejected costs no read.
const DELIVERED_SHARE: u64 = 2;
/// What a queue keeps in memory for its consumers, about.
const AHEAD_MEMORY: u64 = 1024 * 1024;

/// The contents of messages that were delivered, and are unacknowledged or have come back.
#[derive(Default)]
pub(super) struct Shedding {
    /// Bytes of memory, in all queues of the shard.
    contents: u64,
    /// Queues that may leave some to the log.
    queues: BTreeSet<QueueId>,
}

impl Shedding {
    /// Something has changed in a queue.
    pub(super) fn note(&mut self, owned: &mut OwnedQueue) {
        let contents = owned.machine.delivered_contents();
        note_held(&mut self.contents, owned.delivered_contents, contents);
        owned.delivered_contents = contents;
        if owned.machine.is_worth_shedding() {
            self.queues.insert(owned.definition.id);
        }
    }

    pub(super) fn forget(&mut self, owned: &OwnedQueue) {
        note_held(&mut self.contents, owned.delivered_contents, 0);
        self.queues.remove(&owned.definition.id);
    }
}

impl Shard {
    /// Entries of queues can be read back. Queues that nobody reads have the less in memory: what comes is not what leaves
    /// next.
    pub(in crate::broker) fn flushed(&mut self, through: &VecDeque<(QueueId, MessageIndex)>) {
        let unread = self.memory_budget / UNREAD_SHARE;
        for (queue, index) in through {
            let Some(owned) = self.queues.get_mut(queue) else {
                self.stream_flushed(*queue, *index);
                continue;
            };
            owned.machine.flushed(*index);
            self.shedding.note(owned);
            self.pageable.insert(*queue);
            if self.held > unread && !owned.machine.is_read() {
                self.page_out_of(*queue, self.held - unread, Reach::Window);
            }
        }
    }

    /// Brings the queues' memory back under the budget, as far as the log has what they hold: first what nobody is about to
    /// get, then most of what consumers get next.
    pub(super) fn page_out(&mut self) {
        let budget = self.memory_budget.min(self.common.memory_ceiling.load(Ordering::Relaxed));
        self.shed(budget / DELIVERED_SHARE);
        while self.held > budget {
            let Some(queue) = self.pageable.pop_first() else { break };
            let wanted = self.held - budget;
            if self.page_out_of(queue, wanted, Reach::Window) >= wanted {
                self.pageable.insert(queue);
            } else if self.queues.contains_key(&queue) {
                self.ahead.insert(queue);
            }
        }
        self.page_out_streams(budget);
        // A few windows are not what takes the memory, and reading them again takes time.
        let is_much = self.ahead.len() as u64 * AHEAD_MEMORY > budget / 2;
        while is_much && self.held > budget {
            let Some(queue) = self.ahead.pop_first() else { break };
            self.is_narrow = true;
            let wanted = self.held - budget;
            if self.page_out_of(queue, wanted, Reach::Head) >= wanted {
                self.ahead.insert(queue);
            }
        }
        self.is_narrow &= self.held > budget / 4 * 3;
    }

    /// Brings the contents of what was delivered under so many bytes, as far as the log has them.
    fn shed(&mut self, contents_max: u64) {
        while self.shedding.contents > contents_max
            && let Some(queue) = self.shedding.queues.pop_first()
        {
            let owned = self.queues.get_mut(&queue).expect("a queue that goes is taken off all lists");
            owned.machine.shed();
            self.shedding.note(owned);
            self.common.unacked.count(&mut owned.unacked, owned.machine.unacked_memory());
            self.note_freed(queue);
        }
    }

    /// An alarm is not to last until somebody comes for what was given back.
    pub(super) fn rejoin_returned(&mut self) {
        // A ceiling of 0 is an operator who blocks publishers, and no want of memory.
        if !(1..self.held).contains(&self.common.memory_ceiling.load(Ordering::Relaxed)) {
            return;
        }
        while let Some(queue) = self.abandoned.pop_first() {
            let owned = self.queues.get_mut(&queue).expect("a queue that goes is taken off all lists");
            owned.machine.rejoin_returned();
            self.pageable.insert(queue);
            // Delayed messages may have waited for them to be gone.
            self.dirty.push(queue);
        }
    }

    /// Brings memory of one queue back, about so many bytes. The bytes freed.
    fn page_out_of(&mut self, queue: QueueId, wanted: u64, reach: Reach) -> u64 {
        let Some(owned) = self.queues.get_mut(&queue) else { return 0 };
        let freed = owned.machine.page_out(wanted, reach);
        self.note_freed(queue);
        freed
    }

    /// Counts what a queue holds, and lets everybody see it: nothing else may happen there for long.
    fn note_freed(&mut self, queue: QueueId) {
        let owned = self.queues.get_mut(&queue).expect("it has just been worked on");
        let held = owned.machine.memory();
        if held != owned.held {
            note_held(&mut self.held, owned.held, held);
            owned.held = held;
            numbers::publish_storage(owned);
            self.common.stirred.set(queue);
        }
    }
}

/// A queue or a history, whose memory is counted in `total`, takes other memory than before.
pub(super) fn note_held(total: &mut u64, before: u64, now: u64) {
    let others =
        total.checked_sub(before).expect("what a shard holds is the sum of what its queues and histories hold");
    *total = others + now;
}
