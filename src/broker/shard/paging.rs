//! What a shard's queues leave to the log, so that they stay within their budget of memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use crate::model::ids::{ConnectionId, MessageIndex, QueueId, Timestamp};
use crate::model::narrow::narrow;
use crate::queue::{Command, Reach};

use super::super::link::Link;
use super::super::topology::Topology;
use super::{OwnedQueue, Shard, numbers};

/// The part of the memory budget that is left to queues which nobody reads.
const UNREAD_SHARE: u64 = 2;
/// Likewise to the contents of what was delivered: within that, a message that is rejected costs no read.
const DELIVERED_SHARE: u64 = 2;
/// What a queue keeps in memory for its consumers, about.
const AHEAD_MEMORY: u64 = 1024 * 1024;
/// A block that takes so many bytes has a large message, and little else.
const LARGE_BLOCK: u64 = 512 * 1024;
/// So many queues of a shard keep theirs unless publishers are blocked: they read ahead of their consumers.
const LARGE_KEPT: usize = 2;

/// The first messages of queues whose consumers cannot take them now. They are the last to leave memory, and have to be read again.
#[derive(Default)]
pub(super) struct Heads {
    /// Bytes in large blocks, of queues that have paged out; and their sum.
    large: BTreeMap<QueueId, u64>,
    large_bytes: u64,
    /// Queues that have kept one block of any size.
    narrowed: BTreeSet<QueueId>,
}

impl Heads {
    /// Something has changed in a queue.
    pub(super) fn note(&mut self, owned: &OwnedQueue) {
        if self.large.contains_key(&owned.definition.id) {
            self.note_large(owned.definition.id, owned.machine.head_memory(LARGE_BLOCK));
        }
    }

    fn note_large(&mut self, queue: QueueId, bytes: u64) {
        let before = if bytes == 0 { self.large.remove(&queue) } else { self.large.insert(queue, bytes) };
        note_held(&mut self.large_bytes, before.unwrap_or(0), bytes);
    }
}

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
            } else if let Some(owned) = self.queues.get(&queue) {
                self.heads.note_large(queue, owned.machine.head_memory(LARGE_BLOCK));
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
            } else {
                self.heads.narrowed.insert(queue);
            }
        }
        self.page_out_heads(budget);
        self.is_narrow &= self.held > budget / 4 * 3;
    }

    /// Large messages go where they are what takes the memory. Small ones would be read by the hundred for each that is delivered: they go only
    /// while publishers are blocked for want of it.
    fn page_out_heads(&mut self, budget: u64) {
        // A ceiling of 0 is an operator who blocks publishers.
        let is_short = |shard: &Self| (1..shard.held).contains(&shard.common.memory_ceiling.load(Ordering::Relaxed));
        let are_many = |heads: &Heads| heads.large.len() > LARGE_KEPT && heads.large_bytes > budget / 2;
        while (is_short(self) || self.held > budget && are_many(&self.heads))
            && let Some((&queue, _)) = self.heads.large.last_key_value()
        {
            self.heads.note_large(queue, 0);
            self.page_out_head(queue, LARGE_BLOCK);
        }
        while is_short(self)
            && let Some(queue) = self.heads.narrowed.pop_last()
        {
            self.page_out_head(queue, 0);
        }
    }

    fn page_out_head(&mut self, queue: QueueId, block_min: u64) {
        let owned = self.queues.get_mut(&queue).expect("a queue that goes is taken off all lists");
        owned.machine.page_out_head(block_min);
        self.note_freed(queue);
    }

    /// A queue has so many bytes read. If a consumer waits for them, they count towards what its connection can take.
    pub(super) fn begin_load(&mut self, queue: QueueId, bytes: u64) {
        let Some(consumer) = self.queues.get(&queue).and_then(|owned| owned.machine.loads_for()) else { return };
        let Some(link) = self.links.get_mut(&consumer.connection) else { return };
        let (connection, counted) = self.loading.entry(queue).or_insert((consumer.connection, 0));
        if *connection == consumer.connection {
            let bytes: usize = narrow(bytes, "it is going to be in memory");
            (link.loading, *counted) = (link.loading + bytes, *counted + bytes);
        }
    }

    /// They are there, or the queue is gone. The link of who has waited for them.
    fn end_load(&mut self, queue: QueueId) -> Option<(ConnectionId, &mut Link)> {
        let (connection, bytes) = self.loading.remove(&queue)?;
        let link = self.links.get_mut(&connection)?;
        // It may be a later link of the same client.
        link.loading = link.loading.saturating_sub(bytes);
        Some((connection, link))
    }

    /// Gives a queue what was read for it, and lets other queues of the same connection have something read.
    pub(super) fn take_loaded(&mut self, queue: QueueId, loaded: Command, now: Timestamp, topology: &Topology) {
        let connection = self.end_load(queue).map(|(connection, link)| {
            // One message, whatever its size.
            link.prepaid = 1;
            connection
        });
        self.command(queue, loaded, None, now, topology);
        let Some(connection) = connection else { return };
        while let Some(link) = self.links.get_mut(&connection) {
            link.prepaid = 0;
            let Some((place, next)) = link.next_to_load() else { break };
            self.work += 1;
            self.resume_in((Some(place), next), connection, now, topology);
        }
    }

    /// A queue is gone.
    pub(super) fn forget_paging(&mut self, queue: QueueId) {
        self.pageable.remove(&queue);
        self.ahead.remove(&queue);
        self.heads.note_large(queue, 0);
        self.heads.narrowed.remove(&queue);
        if let Some((connection, link)) = self.end_load(queue) {
            link.give_up_loads();
            self.resumed.push(connection);
        }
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
            // Its memory is to be counted anew.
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
