//! What the queue and its log do for each other: records that may go, messages that leave memory and come back, and the
//! queue as it begins after a restart.

use std::sync::Arc;

use super::super::backlog::{Entry, NEVER, Requested, Window};
use super::super::memos::Attempts;
use super::super::ready::ForHead;
use super::super::unacked::Hold;
use super::super::{ColdChunk, Durability, Effect, Gate, IndexRange, Loaded, Memo, Reach, RecoveredQueue};
use super::Fifo;
use crate::model::entity::QueueOptions;
use crate::model::ids::{ConsumerId, MessageIndex, Timestamp};
use crate::model::message::{MESSAGE_OVERHEAD, Message};

/// See [`Fifo::is_abandoned`].
const RETURNS_PER_DELAYED: u64 = 64;

impl Fifo {
    /// A queue after a restart, or when another node goes on with it: its messages are in the log only, and ready but for those
    /// that are parked, or held by somebody who is still there. Its lease starts at `now`.
    #[must_use]
    pub fn recovered(options: Arc<QueueOptions>, now: Timestamp, queue: RecoveredQueue) -> Self {
        let durability =
            if options.quorum.is_some() || queue.is_transient { Durability::Whole } else { Durability::Durable };
        let mut fifo = Self::new(options, durability, now);
        fifo.records.recover_memos(queue.next_memo, queue.memos);
        fifo.records.retain_attempts(&queue.chunks, &queue.held);
        queue.returned.into_iter().for_each(|(index, attempts)| fifo.records.note_attempts(index, attempts));
        let mut chunks = queue.chunks;
        chunks.iter_mut().for_each(|chunk| fifo.park_recovered(now, chunk));
        let highest = fifo.ready.recover(chunks, queue.delivered_through, fifo.records.marks());
        // Messages that went straight through have moved marks, and had no records.
        let marked = fifo.records.marks().into_iter().map(|(_, index)| index).fold(queue.delivered_through, u64::max);
        fifo.next_index = queue.next_index.max(marked.max(highest) + 1);
        fifo.delivered_through = queue.delivered_through;
        fifo.flushed = fifo.next_index - 1;
        fifo.records.set_persistent(fifo.unheld() + queue.held.len() as u64);
        for (holder, mut loaded) in queue.held {
            // Until it is read.
            loaded.message.set_arrived(now);
            // Its holder does not know that the log has its rejection. To die again, by the rules of now, could be its end.
            if let Some(reason) = fifo.records.attempts(loaded.index.0).and_then(|attempts| attempts.died) {
                fifo.letters.get_or_insert_default().push(loaded.index.0, reason).insert(loaded.index.0, loaded.into());
                continue;
            }
            let slot = fifo.consumers.await_holder(holder, fifo.options.consumer_timeout_ms);
            fifo.unacked.forget_place();
            fifo.hold(now, slot, loaded.index.0, loaded.into(), Hold::Delivered);
        }
        if let Some(reader) = queue.reader {
            fifo.consumers.await_active(reader);
        }
        // What was held is ready again, or a policy had only just lowered the limit. No client may ever come to this queue.
        fifo.untrimmed = fifo.is_over();
        fifo
    }

    /// Takes the messages out of a chunk that are not ready: dead letters that are to arrive, and those that are delayed.
    fn park_recovered(&mut self, now: Timestamp, chunk: &mut ColdChunk) {
        let Some(ends) = chunk.members.ends() else { return };
        let mut parked = self.records.attempts_in(ends);
        parked.retain(|(index, attempts)| attempts.is_parked(now) && chunk.members.contains(*index));
        if parked.is_empty() {
            return;
        }
        let may_expire = chunk.expires.is_some();
        let weight = chunk.take_out(|index| parked.binary_search_by_key(&index, |(other, _)| *other).is_ok());
        let mut message =
            Message::stub_of(weight.bytes, weight.memory.saturating_sub(MESSAGE_OVERHEAD as u64), chunk.lane);
        // Until it is read.
        message.set_arrived(now);
        let stub = Entry { message, expires: NEVER, deaths: None };
        // It may have been delayed by a clock that was ahead.
        let retry = self.options.quorum.and_then(|rules| rules.delayed_retry);
        let latest = retry.map_or(NEVER, |retry| now.plus(retry.max_ms.max(retry.min_ms)));
        for (index, attempts) in parked {
            let not_before = attempts.not_before.min(latest);
            if not_before < attempts.not_before {
                // Or it would wait anew after each restart.
                self.records.note_attempts(index, Attempts { not_before, ..attempts });
            }
            match attempts.died {
                Some(reason) => self.letters.get_or_insert_default().push(index, reason).insert_cold(index, weight),
                None if may_expire => self.delayed.get_or_insert_default().push_unread(not_before, index, weight),
                None => self.delayed.get_or_insert_default().push(not_before, index, stub.clone()),
            }
        }
    }

    /// Ready messages wait while consumers come back from another leader: the first to be back may be the last by its priority.
    pub fn begin_gathering(&mut self) {
        self.consumers.begin_gathering();
        // What clients of a lost node have held is ready again, and not too much if others take it.
        self.spare();
        self.owes_checkout |= self.is_over();
    }

    /// They are back, and are served by the next `Tick`.
    pub fn end_gathering(&mut self) {
        self.consumers.end_gathering();
    }

    /// Those that hold messages, or are awaited for another reason.
    #[must_use]
    pub fn holders(&self) -> Vec<ConsumerId> {
        let slots = if self.unacked.is_empty() { Vec::new() } else { self.consumers.matching(|_| true) };
        let holders = slots.into_iter().filter_map(|slot| self.consumers.holder(slot)).map(|holder| holder.id);
        holders.chain(self.consumers.returning()).collect()
    }

    /// Whether the end of its channel would change anything.
    #[must_use]
    pub fn knows(&self, holder: ConsumerId) -> bool {
        self.consumers.find(holder).is_some() || self.consumers.returning() == Some(holder)
    }

    /// Whether somebody is a consumer whose deliveries are gone as they are made.
    #[must_use]
    pub fn acknowledges_nothing(&self, holder: ConsumerId) -> bool {
        self.consumers.find(holder).is_some_and(|slot| self.is_automatic(slot))
    }

    /// How many deliveries to somebody the gate will be told of when they are settled.
    #[must_use]
    pub fn unacked_of(&self, holder: ConsumerId) -> usize {
        let found = self.consumers.find(holder).and_then(|slot| self.consumers.holder(slot));
        found.filter(|holder| !holder.no_ack).map_or(0, |holder| holder.unacked)
    }

    /// Moves out the indexes of records that are needed no more since the last call: of messages that left for good.
    /// Indexes that follow each other come as one range, mostly; ranges do not overlap, and are in no particular order.
    pub fn take_settled(&mut self, into: &mut Vec<IndexRange>) {
        self.records.take_settled(into);
    }

    #[must_use]
    pub fn durability(&self) -> Durability {
        self.records.durability()
    }

    /// Has the log know that it has had a consumer.
    pub fn note_consumed(&mut self) {
        self.records.note_consumed();
    }

    /// Whether that was noted, here or where the queue was before.
    #[must_use]
    pub fn was_consumed(&self) -> bool {
        self.records.was_consumed()
    }

    /// Whether the log has memos of it.
    #[must_use]
    pub fn has_memos(&self) -> bool {
        self.records.has_memos()
    }

    /// Moves out what the log is to know of the queue besides its messages, each with a number, and the numbers of memos that
    /// are needed no more.
    pub fn take_memos(&mut self, made: &mut Vec<(u64, Memo)>, ended: &mut Vec<IndexRange>) {
        self.records.take_memos(made, ended);
    }

    /// Records up to this index can be read back from now on.
    pub fn flushed(&mut self, through: MessageIndex) {
        if through.0 > self.flushed {
            self.flushed = through.0;
            self.unshed = 0;
            self.may_page_out = true;
        }
    }

    /// Whether that holds of this one.
    #[must_use]
    pub fn can_read_back(&self, index: MessageIndex) -> bool {
        index.0 <= self.flushed
    }

    /// Whether somebody may want the first messages soon: a consumer, or whoever got one since the last `page_out`.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.is_polled || !self.consumers.is_empty()
    }

    /// Gives about `bytes_max` bytes of memory back by keeping messages in the log only, if there are as many that can
    /// be read back and are not within `reach` of being delivered: to a consumer, or to somebody who got one since the last
    /// time. The bytes freed. Cheap when there is nothing to be done.
    pub fn page_out(&mut self, bytes_max: u64, reach: Reach) -> u64 {
        let freed = self.letters.as_mut().map_or(0, |letters| letters.parked.page_out(bytes_max, self.flushed));
        let left = bytes_max.saturating_sub(freed);
        let freed = freed + self.delayed.as_mut().map_or(0, |delayed| delayed.page_out(left, self.flushed));
        if !self.may_page_out && reach == Reach::Window {
            return freed;
        }
        let window = if self.is_read() { Window::of(reach) } else { Window::none(reach) };
        if reach == Reach::Head {
            self.ready.split_behind(self.flushed);
        }
        self.is_polled = false;
        let freed = freed + self.ready.page_out(window, bytes_max.saturating_sub(freed), self.flushed);
        self.may_page_out = freed >= bytes_max;
        freed
    }

    /// Bytes of memory in blocks of at least `block_min` bytes that [`Self::page_out`] leaves for consumers.
    #[must_use]
    pub fn head_memory(&self, block_min: u64) -> u64 {
        self.ready.head_memory(block_min)
    }

    /// Gives those back too, unless a consumer could take them, or more is being read: that may be of no use without them.
    pub fn page_out_head(&mut self, block_min: u64) {
        if !self.consumers.is_waiting() && !self.ready.is_loading() {
            self.ready.page_out_blocks(block_min, self.flushed);
        }
    }

    /// Whether messages were given back, and nobody is left to take them or to give back more. Nor are many of them still delayed:
    /// those would find no room behind the first, and each turn that brings some would look at all.
    #[inline]
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        let delayed = self.delayed.as_ref().map_or(0, |delayed| delayed.len());
        self.ready.new_returns() > RETURNS_PER_DELAYED * delayed && self.consumers.is_empty() && self.unacked.is_empty()
    }

    /// If so, lets `page_out` have them. In a quorum queue they lose their precedence by that.
    pub fn rejoin_returned(&mut self) {
        if self.is_abandoned() {
            self.shed_behind(0);
            self.ready.rejoin_returned();
            self.may_page_out = true;
        }
    }

    /// Whether messages are delayed, or wait as dead letters.
    #[must_use]
    pub fn has_parked(&self) -> bool {
        self.delayed.is_some() || self.letters.is_some()
    }

    /// How far ahead of the head messages are loaded from now on.
    #[inline]
    pub fn reach(&mut self, reach: Reach) {
        self.reach = reach;
    }

    /// Whether messages that would have no record get one from now on, unless they are handed out as they come:
    /// so that they can leave memory. `Reply::Kept` tells, and `take_settled` when they leave.
    pub fn record_all(&mut self, all: bool) {
        self.records.set_all(all);
    }

    /// Bytes of memory that the messages in memory take, ready and unacknowledged, with their properties, their histories
    /// of deaths and their bookkeeping; and a little for those in the log only.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let delayed = self.delayed.as_ref().map_or(0, |delayed| delayed.weight().memory);
        let letters = self.letters.as_ref().map_or(0, |letters| letters.weight().memory);
        self.ready.memory() + self.unacked_memory() + delayed + letters + self.records.memory() + self.excess_memory()
    }

    /// The highest index of a message of the usual priority that was handed to a consumer or get; 0 for none. Of other
    /// priorities memos tell.
    #[must_use]
    pub fn delivered_through(&self) -> u64 {
        self.delivered_through
    }

    /// The index that the next message gets.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.next_index
    }

    /// Takes what was found of a load, and goes on with it.
    pub(super) fn loaded(
        &mut self,
        now: Timestamp,
        indexes: &[u64],
        entries: Vec<Loaded>,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        self.may_page_out = true;
        let mut lost = self.delayed.as_mut().map_or_else(Vec::new, |delayed| delayed.load(indexes, &entries));
        lost.extend(self.letters.iter_mut().flat_map(|letters| letters.load(indexes, &entries)));
        lost.iter().for_each(|index| self.records.settle_one(*index));
        let count = lost.len() as u64 + self.ready.fill(indexes, &entries, &mut self.records);
        let count = count + self.ready.load(indexes, entries, &mut self.records);
        if count > 0 {
            effects.push(Effect::Lost { count });
        }
        // Before what was loaded for them leaves memory again.
        self.end_delays(now, effects);
        self.send_letters(now, effects);
        self.trim_returned(now, gate, effects);
        self.consumers.reconsider();
        self.checkout(now, gate, effects);
    }

    /// Has the head read if a consumer may get it. One connection can consume from thousands of queues, and take one message at a time.
    #[cold]
    pub(super) fn load_head(&mut self, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        if !self.ready.is_head_loading() {
            self.loads_for = self.consumers.pick_for_load(gate);
        }
        if self.consumers.is_waiting() {
            self.head_needed = ForHead::Needed;
            self.ready.request_head(effects);
        }
    }

    /// The consumer that waits for the loads of the last command, if one does.
    #[must_use]
    pub fn loads_for(&self) -> Option<ConsumerId> {
        self.loads_for
    }

    /// Asks for the messages that are needed and not in memory.
    pub(super) fn request_loads(&mut self, effects: &mut Vec<Effect>) {
        self.ready.request_loads(self.head_needed, self.reach, |Requested { indexes, memory, .. }| {
            effects.push(Effect::Load { indexes, bytes: memory });
        });
    }
}
