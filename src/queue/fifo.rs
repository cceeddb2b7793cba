//! A queue of messages, classic or quorum: ready messages in order, deliveries to consumers, limits, expiry, and its own end.
//!
//! `hand_out` gives messages to consumers, and `Command::Get` to those who ask; nothing else does. After every command
//! either no message is ready or no consumer is, except for consumers that the gate refused and that wait for `Resume`.

mod browse;
mod deaths;
mod excess;
mod look;
mod moving;
mod overdraft;
mod paging;
mod rationing;
mod returns;
mod shedding;
mod spared;
mod timeouts;

use std::iter;
use std::sync::Arc;

use super::backlog::{Entry, NEVER, Taken};
use super::consumer::{Activity, Consumers, Serving, Turn};
use super::delayed::Delayed;
use super::letters::Letters;
use super::limits::{self, Priorities, ReadyRules};
use super::ready::{ForHead, Ready};
use super::record::Records;
use super::tally::Tally;
use super::unacked::{Hold, Unacked, UnackedMap};
use super::{
    AckMode, Command, Durability, Effect, Gate, Publish, QueueCounts, Reach, Reason, Recorded, Reply, Stored,
    Subscription,
};
use crate::model::consumer::ConsumerView;
use crate::model::entity::{Overflow, QueueOptions};
use crate::model::ids::{ConsumerId, MessageIndex, Timestamp};
use crate::model::message::{Arrival, Message};
use crate::model::request::{Delivery, SettleOutcome};
use excess::Excess;
pub use moving::Lifted;
use returns::Return;

/// Consumer timeouts of more unacknowledged deliveries than this are found up to a sixteenth of the timeout late, so
/// that looking for them stays cheap.
const EXACT_TIMEOUTS_MAX: usize = 1024;

/// Messages that one command drops because they expired or are too many. The rest follows at the next `Tick`, which is due
/// at once: a million letters are not to be made, nor a million messages freed, in one go.
const DROPS_MAX: u32 = 1024;

/// A classic or a quorum queue.
#[derive(Debug)]
pub struct Fifo {
    options: Arc<QueueOptions>,
    priorities: Priorities,
    ready: Ready,
    /// None when nothing waits to be delivered again.
    delayed: Option<Box<Delayed>>,
    /// None when no dead letter is to arrive.
    letters: Option<Box<Letters>>,
    unacked: UnackedMap,
    consumers: Consumers,
    records: Records,
    next_index: u64,
    /// The highest index of a message of the usual priority that was ever handed to a consumer or get; 0 for none.
    delivered_through: u64,
    /// When the queue was last used, for its expiry.
    used: Timestamp,
    /// No delivery times out before this.
    next_timeout: Timestamp,
    /// Records up to this index can be read back.
    flushed: u64,
    /// Something may have become possible to page out since nothing was.
    may_page_out: bool,
    /// Bytes of contents that the last `shed` had to leave, and that are still there at most.
    unshed: u64,
    /// Somebody has got a message, or tried to, since the queue last paged out.
    is_polled: bool,
    reach: Reach,
    /// Whether the current command needs messages at the head, or will soon.
    head_needed: ForHead,
    /// For whom it has the head read.
    loads_for: Option<ConsumerId>,
    /// What is left of `DROPS_MAX` for the current command.
    drops_left: u32,
    /// There are more messages than the limits allow.
    untrimmed: bool,
    /// The last trim had to leave some that are too many.
    excess: Option<Box<Excess>>,
    /// Messages and body bytes by which the limits are higher, while consumers take what has come back.
    spared: Option<(u64, u64)>,
    /// Messages wait only since the head is being loaded for a consumer: what that takes of them is not too many.
    owes_checkout: bool,
    /// Somebody was not served for messages that were to expire first. Another command may end that, and serves nobody.
    owes_tick: bool,
    tally: Tally,
    /// Deleted or gone.
    finished: bool,
}

impl Fifo {
    #[must_use]
    pub fn new(options: Arc<QueueOptions>, durability: Durability, now: Timestamp) -> Self {
        let rules = ReadyRules::of(&options);
        Self {
            priorities: rules.priorities,
            ready: Ready::new(rules, durability),
            delayed: None,
            letters: None,
            unacked: UnackedMap::default(),
            consumers: Consumers::new(Serving::of(&options)),
            records: Records::new(durability),
            next_index: 1,
            delivered_through: 0,
            used: now,
            next_timeout: NEVER,
            flushed: 0,
            may_page_out: false,
            unshed: 0,
            is_polled: false,
            reach: Reach::Window,
            head_needed: ForHead::Idle,
            loads_for: None,
            drops_left: 0,
            untrimmed: false,
            excess: None,
            spared: None,
            owes_checkout: false,
            owes_tick: false,
            tally: Tally::default(),
            finished: false,
            options,
        }
    }

    /// Carries out one command. The reply is for whoever sent it and precedes the effects: a consumer hears that it is
    /// subscribed before its first delivery. Effects are appended.
    ///
    /// When the queue was deleted or is gone, publishes are confirmed and dropped, and all else finds nothing.
    pub fn apply(
        &mut self,
        now: Timestamp,
        command: Command,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if self.finished {
            return answer_finished(&command);
        }
        (self.head_needed, self.loads_for) = (ForHead::Idle, None);
        self.drops_left = DROPS_MAX;
        self.expire(now, effects);
        if self.ready.has_cold() || self.owes_checkout || self.spared.is_some() {
            return self.apply_to_cold(now, command, gate, effects);
        }
        self.carry_out(now, command, gate, effects)
    }

    /// Answers a publish to a queue that has ended here and not yet in the log. A crash brings that back, so the message needs a record.
    #[cold]
    pub fn enqueue_late(&mut self, now: Timestamp, publish: &Publish) -> Reply {
        assert!(self.finished, "a queue that goes on keeps what it is given");
        if !self.is_logged(&publish.message) {
            return Reply::None;
        }
        let (index, expires) = (self.next_index, limits::expiry(&self.options, now, publish.expiration_ms));
        self.next_index += 1;
        Reply::Kept { index: MessageIndex(index), expires: (expires != NEVER).then_some(expires) }
    }

    /// Carries out a command when some messages are not in memory, or are more than the limits say; no command turns a block cold.
    #[cold]
    fn apply_to_cold(
        &mut self,
        now: Timestamp,
        command: Command,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        self.trim(now, effects);
        let reply = self.carry_out(now, command, gate, effects);
        if self.owes_checkout {
            self.checkout(now, gate, effects);
            self.owes_checkout = self.is_head_awaited() || self.consumers.are_gathering();
            self.trim(now, effects);
        }
        self.look_at_spared(now, effects);
        self.request_loads(effects);
        reply
    }

    #[inline(never)]
    fn carry_out(
        &mut self,
        now: Timestamp,
        command: Command,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        match command {
            Command::Enqueue(publish) => return self.enqueue(now, publish, gate, effects),
            Command::Settle { consumer, indexes, outcome } => {
                self.settle(now, consumer, &indexes, outcome, gate, effects);
            }
            Command::Subscribe(subscription) => return self.subscribe(now, subscription, gate, effects),
            Command::Cancel(consumer) => {
                self.cancel(now, consumer, gate, effects);
                return Reply::Cancelled;
            }
            Command::Get { holder, no_ack } => return self.get(now, holder, no_ack, gate, effects),
            Command::Purge => return Reply::Purged(self.purge()),
            Command::Delete { if_unused, if_empty } => return self.delete(if_unused, if_empty, gate, effects),
            Command::ChannelDown(channel) => {
                let of_channel = |id: ConsumerId| id.connection == channel.connection && id.channel == channel.number;
                self.down(now, of_channel, Return::Failed, gate, effects);
            }
            Command::ConnectionDown(connection) => {
                self.down(now, |id| id.connection == connection, Return::Failed, gate, effects);
            }
            Command::NodeLost(connection) => {
                self.down(now, |id| id.connection == connection, Return::GivenBack, gate, effects);
            }
            Command::Resume(connection) => {
                self.consumers.resume(connection);
                self.checkout(now, gate, effects);
            }
            Command::Touch => {
                self.used = now;
                return Reply::Counts(self.counts());
            }
            Command::Configure(options) => {
                self.prepare_for(now, options);
                self.trim(now, effects);
            }
            Command::Tick => self.tick(now, gate, effects),
            Command::Loaded { indexes, entries } => self.loaded(now, &indexes, entries, gate, effects),
        }
        Reply::None
    }

    /// When the next `Tick` is due, if nothing else happens: for a message's expiry, a consumer's timeout or the end of
    /// the queue's lease. May be too early, never too late.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if self.finished {
            return None;
        }
        if self.untrimmed || self.owes_tick {
            return Some(Timestamp(0));
        }
        let due = self.delayed.as_ref().map_or(NEVER, |delayed| delayed.deadline());
        let due = self.letters.as_ref().map_or(due, |letters| letters.next_due().min(due));
        let deadline = self.ready.next_expiry().min(self.next_timeout).min(self.lease_end()).min(due);
        (deadline != NEVER).then_some(deadline)
    }

    #[must_use]
    pub fn counts(&self) -> QueueCounts {
        QueueCounts {
            ready: self.ready.len(),
            unacked: self.unacked.len() as u64,
            consumers: self.consumers.len() as u64,
            ready_bytes: self.ready.bytes(),
            unacked_bytes: self.unacked.census().weight.bytes,
            delayed: self.delayed.as_ref().map_or(0, |delayed| delayed.len()),
            delayed_bytes: self.delayed.as_ref().map_or(0, |delayed| delayed.weight().bytes),
            dead: self.letters.as_ref().map_or(0, |letters| letters.len()),
            dead_bytes: self.letters.as_ref().map_or(0, |letters| letters.weight().bytes),
        }
    }

    /// Where the messages are.
    #[must_use]
    pub fn stored(&self) -> Stored {
        let (cold, cold_bytes) = self.ready.cold();
        let unacked = self.unacked.census();
        let (cold_unacked, cold_bytes) = (unacked.stubs, cold_bytes + unacked.of_stubs.bytes);
        Stored { persistent: self.records.persistent(), cold, cold_unacked, cold_bytes }
    }

    /// What the queue has done since it is in this process.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// When the message at the head came; none when there is no message, or it is not known.
    #[must_use]
    pub fn head_arrival(&self) -> Option<Arrival> {
        self.ready.head_arrival()
    }

    /// Whether some consumer could take a message.
    #[must_use]
    pub fn has_waiting_consumer(&self) -> bool {
        self.consumers.is_waiting()
    }

    /// The lane of a message in this queue: its priority, as far as the queue tells them apart.
    #[must_use]
    pub fn lane_of(&self, message: &Message) -> u8 {
        self.priorities.lane_of(message)
    }

    /// Whether the message has the priority that most have: `delivered_through` speaks of those alone.
    #[inline]
    #[must_use]
    pub fn is_usual(&self, message: &Message) -> bool {
        self.priorities.lane_of(message) == self.priorities.usual
    }

    #[must_use]
    pub fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// Whether the message is to survive with the queue.
    #[inline]
    #[must_use]
    pub fn is_logged(&self, message: &Message) -> bool {
        self.records.is_logged(message)
    }

    #[must_use]
    pub fn options(&self) -> &Arc<QueueOptions> {
        &self.options
    }

    /// The consumer that is served, of a queue with a single active consumer.
    #[must_use]
    pub fn active_consumer(&self) -> Option<ConsumerId> {
        self.consumers.active()
    }

    /// The connection of each consumer that the gate has refused, and that waits for `Command::Resume`.
    pub fn blocked(&self) -> impl ExactSizeIterator<Item = crate::model::ids::ConnectionId> {
        self.consumers.blocked()
    }

    /// The consumers in order of registration.
    #[must_use]
    pub fn consumers(&self) -> Vec<ConsumerView> {
        self.consumers_such(|_| true)
    }

    /// Some of them.
    pub fn consumers_such(&self, is_such: impl Fn(ConsumerId) -> bool) -> Vec<ConsumerView> {
        self.consumers.views(is_such)
    }

    /// Panics when the queue's books do not balance. Looks at every message: for tests and simulation.
    pub fn check_invariants(&self) {
        self.ready.check_invariants();
        self.unacked.check_invariants();
        self.consumers.check_invariants();
        let held: usize = self
            .consumers
            .matching(|_| true)
            .into_iter()
            .filter_map(|slot| self.consumers.holder(slot))
            .map(|holder| holder.unacked)
            .sum();
        assert_eq!(held, self.unacked.len(), "holders' counts sum up to the unacknowledged messages");
        for (index, unacked) in self.unacked.iter() {
            assert!(index < self.next_index);
            assert!(self.consumers.holder(unacked.holder).is_some(), "an unacknowledged message has a holder");
        }
        self.delayed.iter().for_each(|delayed| delayed.check_invariants());
        self.letters.iter().for_each(|letters| letters.check_invariants());
        let is_wanted = self.consumers.have_room() || self.owes_tick || self.finished;
        assert!(self.spared.is_none() || is_wanted, "messages are spared for somebody");
        if !self.finished && self.is_over() {
            let awaits = self.ready.awaits_expired(Timestamp(NEVER.0 - 1));
            let is_loading = self.excess.is_some() && self.ready.is_loading();
            let is_cold = self.ready.is_head_cold() || self.ready.is_least_cold() || is_loading;
            let is_due = self.untrimmed || self.owes_checkout && self.consumers.are_gathering();
            assert!(is_cold || awaits || is_due, "the queue is within its limits");
        }
    }

    #[inline]
    fn enqueue(&mut self, now: Timestamp, publish: Publish, gate: &mut impl Gate, effects: &mut Vec<Effect>) -> Reply {
        let Publish { mut message, expiration_ms, deaths, .. } = publish;
        if self.consumers.are_gathering()
            && (self.is_full_for(&message) || limits::expiry(&self.options, now, expiration_ms) <= now)
        {
            // Any consumer is better than none.
            self.consumers.end_gathering();
            self.checkout(now, gate, effects);
        }
        self.make_room_for(now, &message, gate, effects);
        let expires = limits::expiry(&self.options, now, expiration_ms);
        if expires <= now {
            // It can wait behind nothing.
            self.make_room(now, |queue| !queue.ready.is_empty(), gate, effects);
        }
        if self.options.overflow != Overflow::DropHead
            && self.is_full_for(&message)
            && !self.takes_anyway(deaths.as_deref())
        {
            self.tally.refused += 1;
            // It comes again, and nothing would keep the letter that became of it.
            let must_arrive = deaths.as_ref().is_some_and(|deaths| deaths.must_arrive);
            if self.options.overflow == Overflow::RejectPublishDlx && self.options.dead_letter.is_some() && !must_arrive
            {
                self.tally.dropped_dead_lettered += 1;
                let record = if self.records.is_logged(&message) { Recorded::NotYet } else { Recorded::No };
                effects.push(Effect::DeadLetter { message, reason: Reason::MaxLength, deaths, record });
                return Reply::Overflowed;
            }
            return Reply::Full;
        }
        self.tally.published += 1;
        let index = self.next_index;
        self.next_index += 1;
        self.records.arrive(index, &message);
        message.set_arrived(now);
        // It may come from another queue.
        message.forget_record();
        let entry = Entry { message, expires, deaths };
        self.place(now, Taken { index, redelivered: false, entry }, gate, effects);
        if self.records.arrived() {
            Reply::Kept { index: MessageIndex(index), expires: (expires != NEVER).then_some(expires) }
        } else {
            Reply::None
        }
    }

    /// Messages that wait to be delivered, and their body bytes: what limits count.
    #[inline]
    fn waiting(&self) -> (u64, u64) {
        let (mut length, mut bytes) = (self.ready.len(), self.ready.bytes());
        if let Some(delayed) = &self.delayed {
            (length, bytes) = (length + delayed.len(), bytes + delayed.weight().bytes);
        }
        // Those that are left from another policy cannot be dropped, and each new message would go in their place.
        if let Some(letters) = self.letters.as_ref().filter(|_| self.options.overflow != Overflow::DropHead) {
            (length, bytes) = (length + letters.len(), bytes + letters.weight().bytes);
        }
        (length, bytes)
    }

    /// Messages that nobody holds: ready, delayed, or dead letters that are to arrive.
    fn unheld(&self) -> u64 {
        self.ready.len()
            + self.delayed.as_ref().map_or(0, |it| it.len())
            + self.letters.as_ref().map_or(0, |it| it.len())
    }

    /// Whether one more message would be too much: it would be refused, or push others out.
    #[must_use]
    pub fn is_full_for(&self, message: &Message) -> bool {
        let (length, bytes) = self.waiting();
        limits::exceeds(&self.options, (length + 1, bytes + message.body_length() as u64))
    }

    /// Hands a new message to a consumer or puts it behind the others.
    #[inline]
    fn place(&mut self, now: Timestamp, taken: Taken, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        if self.ready.is_empty() {
            if let Some(turn) = self.consumers.pick(gate) {
                return self.hand_out(now, turn, taken, gate, effects);
            }
            if self.consumers.may_overdraw()
                && let Some(turn) = self.pick_for_fleeting(now, &taken, gate)
            {
                return self.hand_out_overdrawing(now, turn, taken, gate, effects);
            }
        }
        let Taken { index, entry, .. } = taken;
        if entry.expires <= now && !self.options.expire_at_head_only && !self.keeps_letters() {
            return self.dead_letter(now, (index, entry), Reason::Expired, effects);
        }
        let recorded = self.records.keep(index);
        if let Some(excess) = &mut self.excess {
            excess.note_late(index, entry.message.body_length() as u64);
        }
        self.ready.push(index, entry, recorded);
        self.owes_checkout |= self.is_head_awaited() && self.ready.is_head_loading();
        self.trim(now, effects);
        if self.ready.has_cold() {
            // It may be more urgent than one that is being loaded, for which a consumer waits.
            self.checkout(now, gate, effects);
        }
    }

    fn settle(
        &mut self,
        now: Timestamp,
        consumer: ConsumerId,
        indexes: &[MessageIndex],
        outcome: SettleOutcome,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        let Some(slot) = self.consumers.find(consumer) else { return };
        let mut count = 0;
        for MessageIndex(index) in indexes {
            let Some(Unacked { entry, delivered, hold, .. }) = self.unacked.remove(*index, slot) else { continue };
            count += 1;
            if outcome == SettleOutcome::Ack && hold != Hold::InTransit {
                self.tally.acked += 1;
                self.tally.processing.add(now.0.saturating_sub(delivered.0));
            }
            if indexes.len() == 1 && matches!(outcome, SettleOutcome::Requeue | SettleOutcome::Fail) {
                self.make_room_for(now, &entry.message, gate, effects);
            }
            match outcome {
                SettleOutcome::Ack => self.records.left(*index, &entry.message),
                SettleOutcome::Requeue => self.take_back(now, (*index, entry), Return::GivenBack, effects),
                SettleOutcome::Fail => self.take_back(now, (*index, entry), Return::Failed, effects),
                SettleOutcome::Reject => self.dead_letter(now, (*index, entry), Reason::Rejected, effects),
            }
        }
        if count == 0 {
            return;
        }
        self.released(now, slot, consumer, count, gate);
        if matches!(outcome, SettleOutcome::Requeue | SettleOutcome::Fail) {
            self.trim_returned(now, gate, effects);
        }
        self.checkout(now, gate, effects);
    }

    fn subscribe(
        &mut self,
        now: Timestamp,
        mut subscription: Subscription,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        subscription.timeout_ms = subscription.timeout_ms.or(self.options.consumer_timeout_ms);
        let consumer = subscription.consumer;
        let counted = self.unacked_of(consumer);
        if let Err(refusal) = self.consumers.subscribe(subscription) {
            return Reply::Refused(refusal);
        }
        // It may have come back to what it holds.
        let held = self.consumers.find(consumer).and_then(|slot| self.consumers.holder(slot));
        if let Some(timeout_ms) = held.filter(|holder| holder.unacked > 0).and_then(|holder| self.timeout_of(holder)) {
            self.next_timeout = self.next_timeout.min(now.plus(timeout_ms));
        }
        if counted > 0 && held.is_some_and(|holder| holder.no_ack) {
            // Only now is it known that those are on their way to one who acknowledges nothing.
            gate.settled(consumer, counted);
        }
        self.checkout(now, gate, effects);
        Reply::Subscribed
    }

    fn cancel(&mut self, now: Timestamp, consumer: ConsumerId, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        if self.consumers.await_no_more(|returning| returning == consumer) {
            self.checkout(now, gate, effects);
        }
        let Some(slot) = self.consumers.find(consumer) else { return };
        if !self.consumers.leave(slot) {
            return;
        }
        if !self.ended_with_last_consumer(now, gate, effects) {
            self.checkout(now, gate, effects);
        }
    }

    fn get(
        &mut self,
        now: Timestamp,
        holder: ConsumerId,
        no_ack: bool,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        self.used = now;
        self.is_polled = true;
        if self.ready.is_empty() {
            self.tally.get_empty += 1;
            return Reply::Empty;
        }
        if self.has_expired(now) {
            self.owes_tick = true;
            return Reply::Later;
        }
        self.head_needed = ForHead::Needed;
        if self.ready.is_head_cold() {
            self.ready.request_head(effects);
            return Reply::Later;
        }
        let taken = self.ready.pop().expect("the head is in memory");
        let again = if taken.redelivered { self.acquire_again(taken.index, &taken.entry.message) } else { None };
        let message = again.unwrap_or_else(|| taken.entry.message.clone());
        let hold = if no_ack { self.transit(holder, taken.index, &message, gate) } else { Some(Hold::Delivered) };
        gate.spend(holder, message.cost(), if hold.is_some() { AckMode::Manual } else { AckMode::Automatic });
        self.note_delivered(taken.index, &taken.entry.message);
        self.count_delivery(now, taken.redelivered, &taken.entry.message);
        *if no_ack { &mut self.tally.got_auto_ack } else { &mut self.tally.got } += 1;
        if let Some(hold) = hold {
            let slot = self.consumers.getter(holder, self.options.consumer_timeout_ms);
            self.hold(now, slot, taken.index, taken.entry, hold);
        } else {
            self.records.left(taken.index, &taken.entry.message);
        }
        let index = MessageIndex(taken.index);
        Reply::Got { index, redelivered: taken.redelivered, message, ready: self.ready.len() }
    }

    /// Drops all messages but the unacknowledged; how many.
    fn purge(&mut self) -> u64 {
        let delayed = self.delayed.take().map_or(0, |mut delayed| delayed.clear(&mut self.records));
        let letters = self.letters.take().map_or(0, |mut letters| letters.clear(&mut self.records));
        self.excess = None;
        let count = self.ready.clear(&mut self.records) + delayed + letters;
        let held = self.unacked.iter().filter(|(_, unacked)| self.records.is_logged(&unacked.entry.message)).count();
        self.records.set_persistent(held as u64);
        count
    }

    fn delete(&mut self, if_unused: bool, if_empty: bool, gate: &mut impl Gate, effects: &mut Vec<Effect>) -> Reply {
        if if_empty && self.unheld() > 0 {
            return Reply::NotEmpty;
        }
        if if_unused && !self.consumers.is_empty() {
            return Reply::InUse;
        }
        // What is being moved may come back.
        if if_empty && self.unacked.iter().any(|(_, unacked)| matches!(unacked.hold, Hold::Lifted { .. })) {
            return Reply::NotEmpty;
        }
        let ready = self.ready.len();
        let consumers = self.consumers();
        self.finish(gate);
        effects.extend(
            consumers.into_iter().map(|view| Effect::ConsumerCancelled { consumer: view.consumer, tag: view.tag }),
        );
        Reply::Deleted(ready)
    }

    /// The channels of these holders are closed: their consumers end, and what they hold is ready again.
    fn down(
        &mut self,
        now: Timestamp,
        matches: impl Fn(ConsumerId) -> bool,
        how: Return,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        let is_free = self.consumers.await_no_more(&matches);
        let slots = self.consumers.matching(matches);
        if slots.is_empty() {
            if is_free {
                self.checkout(now, gate, effects);
            }
            return;
        }
        let holding: Vec<(u32, ConsumerId)> = slots
            .iter()
            .filter_map(|slot| self.consumers.holder(*slot).map(|holder| (*slot, holder)))
            .filter(|(_, holder)| holder.unacked > 0)
            .map(|(slot, holder)| (slot, holder.id))
            .collect();
        if self.consumers.leave_all(&slots) && self.ended_with_last_consumer(now, gate, effects) {
            return;
        }
        let held = self.held_by(holding.iter().map(|(slot, _)| *slot));
        for (slot, consumer) in holding {
            self.take_all_back(now, (slot, &held[&slot]), how, effects);
            self.released(now, slot, consumer, held[&slot].len(), gate);
        }
        self.trim_returned(now, gate, effects);
        self.checkout(now, gate, effects);
    }

    fn tick(&mut self, now: Timestamp, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        self.owes_tick = false;
        self.end_delays(now, effects);
        self.send_letters(now, effects);
        if self.next_timeout <= now {
            self.time_out(now, gate, effects);
        }
        if self.lease_end() <= now {
            self.finish(gate);
            return effects.push(Effect::Gone);
        }
        if self.untrimmed {
            self.trim_returned(now, gate, effects);
        }
        // What had expired was in the way.
        self.checkout(now, gate, effects);
    }

    /// Hands out ready messages as long as a consumer can take one.
    #[inline]
    fn checkout(&mut self, now: Timestamp, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        loop {
            // In head-only mode the message behind a delivered one may have expired long ago.
            self.expire(now, effects);
            if self.ready.is_empty() {
                return;
            }
            if self.has_expired(now) {
                self.owes_tick = true;
                return;
            }
            if self.ready.is_head_cold() {
                return self.load_head(gate, effects);
            }
            if self.consumers.are_gathering() {
                return;
            }
            let Some(turn) = self.consumers.pick(gate) else { return };
            self.head_needed = ForHead::Needed;
            let taken = self.ready.pop().expect("the head is in memory");
            self.hand_out(now, turn, taken, gate, effects);
        }
    }

    #[inline]
    fn hand_out(&mut self, now: Timestamp, turn: Turn, taken: Taken, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        let holder = self.consumers.holder(turn.slot).expect("whose turn it is has not left");
        let Taken { index, redelivered, entry } = taken;
        let consumer = holder.id;
        let no_ack = holder.no_ack;
        self.note_delivered(index, &entry.message);
        let again = if redelivered { self.acquire_again(index, &entry.message) } else { None };
        let cost = again.as_ref().unwrap_or(&entry.message).cost();
        let told = MessageIndex(index);
        let hold = if no_ack { self.transit(consumer, index, &entry.message, gate) } else { Some(Hold::Delivered) };
        let durably = self.options.quorum.is_some() || hold == Some(Hold::InTransit);
        self.count_delivery(now, redelivered, &entry.message);
        let deliver = |message| {
            let message = again.unwrap_or(message);
            Effect::Deliver(Delivery {
                consumer,
                index: told,
                cost,
                redelivered,
                durably,
                is_of_stream: false,
                message,
            })
        };
        if no_ack {
            self.tally.delivered_auto_ack += 1;
            gate.spend(consumer, cost, AckMode::Automatic);
        } else {
            self.tally.delivered += 1;
            gate.spend(consumer, cost, AckMode::Manual);
        }
        // Made in its place: made first and then copied costs more than all else here.
        if let Some(hold) = hold {
            effects.extend(iter::once_with(|| deliver(entry.message.clone())));
            self.hold(now, turn.slot, index, entry, hold);
        } else {
            self.records.left(index, &entry.message);
            effects.extend(iter::once_with(|| deliver(entry.message)));
        }
        self.consumers.served(turn);
    }

    /// How a message is held that somebody takes without acknowledging it, if it is.
    #[inline]
    fn transit(&self, taker: ConsumerId, index: u64, message: &Message, gate: &impl Gate) -> Option<Hold> {
        // Neither publisher nor consumer has asked for safety, and no disk is to be in their way.
        let passes = || self.records.is_arriving(index) && !message.is_persistent() && self.options.quorum.is_none();
        (self.is_logged(message) && !passes() && gate.sends_receipts(taker)).then_some(Hold::InTransit)
    }

    /// Whether the holder is a consumer that acknowledges nothing.
    fn is_automatic(&self, slot: u32) -> bool {
        self.consumers.holder(slot).is_some_and(|holder| holder.no_ack)
    }

    /// A message may have been delivered from now on, whatever becomes of the broker.
    #[inline]
    fn note_delivered(&mut self, index: u64, message: &Message) {
        let lane = self.priorities.lane_of(message);
        if lane == self.priorities.usual {
            self.delivered_through = self.delivered_through.max(index);
        } else {
            self.records.note_delivered(lane, index, message);
        }
    }

    #[inline]
    fn count_delivery(&mut self, now: Timestamp, redelivered: bool, message: &Message) {
        if redelivered {
            self.tally.redelivered += 1;
        } else {
            self.tally.in_queue.add(message.arrival().age_ms(now));
        }
    }

    /// Keeps a message until its holder settles it.
    #[inline]
    fn hold(&mut self, now: Timestamp, slot: u32, index: u64, entry: Entry, hold: Hold) {
        let holder = self.consumers.holder_mut(slot).expect("who is given a message is known");
        holder.unacked += 1;
        let own = holder.timeout_ms;
        let timeout_ms = if self.options.quorum.is_some() { own } else { self.options.consumer_timeout_ms };
        if let Some(timeout_ms) = timeout_ms {
            self.next_timeout = self.next_timeout.min(now.plus(timeout_ms));
        }
        let place = self.unacked.next_place(now);
        self.unacked.insert(index, Unacked { entry, delivered: now, place, holder: slot, hold });
    }

    /// Counts deliveries that were taken out of the unacknowledged ones.
    fn released(&mut self, now: Timestamp, slot: u32, consumer: ConsumerId, count: usize, gate: &mut impl Gate) {
        if !self.is_automatic(slot) {
            gate.settled(consumer, count);
        }
        self.consumers.settled(slot, count);
        if self.unacked.is_empty() {
            self.next_timeout = NEVER;
            if self.options.quorum.is_some() {
                // A lease stays suspended: who comes back settles first, and consumes then.
                self.used = self.used.max(now);
            }
        }
    }

    /// Lets the messages go whose time has come.
    #[inline]
    fn expire(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.ready.next_expiry() <= now {
            while self.drops_left > 0
                && let Some((index, entry)) = self.ready.take_expired(now)
            {
                self.drops_left -= 1;
                self.dead_letter(now, (index, entry), Reason::Expired, effects);
            }
        }
    }

    /// Whether messages are left that are to expire first: the command has dropped enough.
    #[inline]
    fn has_expired(&self, now: Timestamp) -> bool {
        self.ready.next_expiry() <= now
    }

    /// Brings the ready messages back within the limits, from the head on, after some were added.
    #[inline]
    fn trim(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.expire(now, effects);
        self.untrimmed = false;
        while self.is_over() {
            if !self.drop_one(now, effects) {
                self.excess.get_or_insert_default();
                return;
            }
        }
        self.excess = None;
    }

    /// Whether a limit has messages to drop.
    #[inline]
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.options.overflow == Overflow::DropHead && !self.ready.is_empty() && self.exceeds(self.waiting())
    }

    /// Drops the next of them, unless that has to wait. Whether it did.
    fn drop_one(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> bool {
        // What has expired makes room, or what a consumer takes, and is not in memory yet.
        if self.ready.awaits_expired(now) || self.owes_checkout {
            return false;
        }
        if self.drops_left == 0 {
            self.untrimmed = true;
            return false;
        }
        self.drops_left -= 1;
        let Some(taken) = self.pop_excess() else {
            self.head_needed = ForHead::Needed;
            return false;
        };
        self.dead_letter(now, (taken.index, taken.entry), Reason::MaxLength, effects);
        // The head that comes after it may have expired, and has then died of that; a load in between or not.
        self.expire(now, effects);
        true
    }

    /// What comes from now on meets these options. What they make too much is dropped by the `Configure` that follows.
    pub fn prepare_for(&mut self, now: Timestamp, options: Arc<QueueOptions>) {
        if options.expires_ms != self.options.expires_ms {
            self.renew_lease(now);
        }
        self.options = options;
        self.untrimmed = self.is_over();
    }

    /// No time before this counts towards its expiry.
    pub fn renew_lease(&mut self, from: Timestamp) {
        self.used = self.used.max(from);
    }

    /// It does not expire before its next use, from which its time runs again.
    pub fn suspend_lease(&mut self) {
        self.used = NEVER;
    }

    /// When the queue is gone for want of use; never while it has consumers, nor a quorum queue while somebody holds a message.
    fn lease_end(&self) -> Timestamp {
        let is_held = self.options.quorum.is_some() && !self.unacked.is_empty();
        match self.options.expires_ms {
            Some(expires_ms) if self.consumers.is_empty() && !is_held => self.used.plus(expires_ms),
            _ => NEVER,
        }
    }

    /// After a consumer ended: whether it was the last of an auto-delete queue, which is gone then.
    fn ended_with_last_consumer(&mut self, now: Timestamp, gate: &mut impl Gate, effects: &mut Vec<Effect>) -> bool {
        if !self.consumers.is_empty() {
            return false;
        }
        self.used = now;
        if self.options.auto_delete {
            self.finish(gate);
            effects.push(Effect::Gone);
        }
        self.options.auto_delete
    }

    /// The end: everything is dropped, and nobody owes a settlement any more.
    fn finish(&mut self, gate: &mut impl Gate) {
        for slot in self.consumers.matching(|_| true) {
            if let Some(holder) = self.consumers.holder(slot).filter(|holder| holder.unacked > 0 && !holder.no_ack) {
                gate.settled(holder.id, holder.unacked);
            }
        }
        self.delayed = None;
        self.letters = None;
        // Its end may not get into the log: what that is told meanwhile is what has happened before.
        self.ready.clear(&mut Records::new(self.records.durability()));
        self.records.finish();
        self.unacked = UnackedMap::default();
        self.consumers = Consumers::new(Serving { activity: Activity::All, ..Serving::of(&self.options) });
        self.next_timeout = NEVER;
        self.untrimmed = false;
        self.finished = true;
    }
}

/// What a queue that was deleted answers: publishes count as taken, everything else finds nothing.
fn answer_finished(command: &Command) -> Reply {
    match command {
        Command::Cancel(_) => Reply::Cancelled,
        Command::Delete { .. } => Reply::Deleted(0),
        Command::Subscribe(_) | Command::Get { .. } | Command::Purge | Command::Touch => Reply::NotFound,
        Command::Enqueue(_)
        | Command::Settle { .. }
        | Command::ChannelDown(_)
        | Command::ConnectionDown(_)
        | Command::NodeLost(_)
        | Command::Resume(_)
        | Command::Configure(_)
        | Command::Tick
        | Command::Loaded { .. } => Reply::None,
    }
}
