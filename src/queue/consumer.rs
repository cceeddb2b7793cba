//! Who holds messages of a queue and whose turn it is: consumers, consumers that were cancelled with deliveries
//! unsettled, and channels with unsettled gets.
//!
//! ```text
//!              ┌── at its prefetch limit ──► Full ──── settles ───┐
//! Ready ───────┤                                                  ├──► Ready, last in its ring
//! (in a ring)  └── gate refuses ───────────► Blocked ── Resume ───┘ (or an overdraft)
//! Waiting: behind the single active consumer.     Yielding: the active one, about to make way for a higher priority.
//! Left: takes no messages any more, settles what it holds.
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::blocked::Blocked;
use super::rings::Rings;
use super::{Gate, Refusal, Subscription};
use crate::model::consumer::ConsumerView;
use crate::model::entity::QueueOptions;
use crate::model::hash::IdMap;
use crate::model::ids::{ConnectionId, ConsumerId};
use crate::model::names::ConsumerTag;
use crate::model::narrow::narrow;
use crate::model::table::FieldTable;

/// Why a slot in a ring, or with the turn, has a holder.
const HELD: &str = "a consumer leaves the rings before its slot is emptied";

/// Whether the queue serves one consumer at a time or all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    All,
    Single,
}

/// How a queue serves its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Serving {
    pub activity: Activity,
    /// As quorum queues do: exclusive consumers share with others, and one of a higher priority takes over from the single
    /// active one.
    pub by_priority: bool,
}

impl Serving {
    pub(super) fn of(options: &QueueOptions) -> Self {
        let activity = if options.single_active_consumer { Activity::Single } else { Activity::All };
        Self { activity, by_priority: options.quorum.is_some() }
    }
}

#[derive(Debug)]
pub(super) struct Consumers {
    slots: Vec<Option<Holder>>,
    free: Vec<u32>,
    by_id: IdMap<ConsumerId, u32>,
    rings: Rings,
    blocked: Blocked,
    /// Some of those only because nothing could be read for them.
    are_passed_over: bool,
    /// All but those that left.
    consumers: usize,
    serving: Serving,
    /// Those behind the single active consumer, the next one first.
    waiting: BTreeSet<(Reverse<i64>, u64, u32)>,
    /// Consumers that are there and exclusive.
    exclusive: usize,
    /// The single active consumer.
    active: Option<u32>,
    /// The one that was, and holds messages: it comes back, and nobody takes its place before.
    returning: Option<ConsumerId>,
    /// They are coming back from another leader, in any order.
    are_gathering: bool,
    next_order: u64,
    /// The prefetch limit of those that have none of their own; 0 is none.
    ration: u16,
}

#[derive(Debug)]
pub(super) struct Holder {
    pub id: ConsumerId,
    pub unacked: usize,
    pub no_ack: bool,
    /// Its unanswered deliveries were reported.
    pub timed_out: bool,
    /// How long a delivery may stay unanswered, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The order of registration.
    pub order: u64,
    prefetch: u16,
    /// As of the last ration.
    has_channel_limit: bool,
    priority: i64,
    exclusive: bool,
    state: State,
    /// None for a channel's gets.
    tag: Option<ConsumerTag>,
    arguments: Arc<FieldTable>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Ready,
    Full,
    Blocked,
    Waiting,
    /// The active one gets no more: another takes over when it has settled what it holds.
    Yielding,
    Left,
}

/// The consumer to serve: the front of a ring.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub slot: u32,
}

impl Consumers {
    pub(super) fn new(serving: Serving) -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            by_id: IdMap::default(),
            rings: Rings::default(),
            blocked: Blocked::default(),
            are_passed_over: false,
            consumers: 0,
            serving,
            waiting: BTreeSet::new(),
            exclusive: 0,
            active: None,
            returning: None,
            are_gathering: false,
            next_order: 0,
            ration: 0,
        }
    }

    /// Consumers, whether active or not.
    pub(super) fn len(&self) -> usize {
        self.consumers
    }

    pub(super) fn is_empty(&self) -> bool {
        self.consumers == 0
    }

    pub(super) fn active(&self) -> Option<ConsumerId> {
        self.active.and_then(|slot| self.holder(slot)).map(|holder| holder.id)
    }

    /// The single active consumer; else one of the first, without looking for long.
    pub(super) fn first_tag(&self) -> Option<&ConsumerTag> {
        let active = self.active.and_then(|slot| self.holder(slot));
        let first = || self.slots.iter().flatten().find(|holder| holder.state != State::Left);
        active.or_else(first)?.tag()
    }

    /// The slot of a consumer or other holder.
    pub(super) fn find(&self, id: ConsumerId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn holder(&self, slot: u32) -> Option<&Holder> {
        self.slots.get(slot as usize)?.as_ref()
    }

    pub(super) fn holder_mut(&mut self, slot: u32) -> Option<&mut Holder> {
        self.slots.get_mut(slot as usize)?.as_mut()
    }

    /// Registers a consumer; one with an id that is already known changes nothing.
    pub(super) fn subscribe(&mut self, subscription: Subscription) -> Result<(), Refusal> {
        let known = self.find(subscription.consumer);
        if known.and_then(|slot| self.holder(slot)).is_some_and(|holder| holder.state != State::Left) {
            return Ok(());
        }
        let taken = self.consumers > 0 || self.serving.activity == Activity::Single;
        if !self.serving.by_priority && (self.exclusive > 0 || (subscription.exclusive && taken)) {
            return Err(Refusal::ExclusiveUse);
        }
        let was_active = self.returning.take_if(|returning| *returning == subscription.consumer).is_some();
        let is_free = self.active.is_none() && self.returning.is_none() && (was_active || !self.are_gathering);
        let active = self.serving.activity == Activity::All || is_free;
        self.exclusive += usize::from(subscription.exclusive);
        let unacked = known.and_then(|slot| self.holder(slot)).map_or(0, |holder| holder.unacked);
        let holder = Holder {
            id: subscription.consumer,
            unacked,
            no_ack: subscription.no_ack,
            timed_out: false,
            timeout_ms: subscription.timeout_ms,
            order: 0,
            prefetch: subscription.prefetch,
            has_channel_limit: false,
            priority: subscription.priority,
            exclusive: subscription.exclusive,
            state: State::Waiting,
            tag: Some(subscription.tag),
            arguments: subscription.arguments.into(),
        };
        let slot = match known {
            // It has come back to what it holds.
            Some(slot) => {
                self.slots[slot as usize] = Some(Holder { order: self.next_order, ..holder });
                self.next_order += 1;
                slot
            }
            None => self.insert(holder),
        };
        self.consumers += 1;
        if active {
            self.activate(slot);
        } else {
            self.line_up(slot);
        }
        // Also for one that has come back: others may have lined up before it.
        self.look_for_heir();
        Ok(())
    }

    /// The slot of a channel's gets, created when it is new.
    pub(super) fn getter(&mut self, id: ConsumerId, timeout_ms: Option<u64>) -> u32 {
        self.find(id).unwrap_or_else(|| {
            self.insert(Holder {
                id,
                unacked: 0,
                no_ack: false,
                timed_out: false,
                timeout_ms,
                order: 0,
                prefetch: 0,
                has_channel_limit: false,
                priority: 0,
                exclusive: false,
                state: State::Left,
                tag: None,
                arguments: Arc::default(),
            })
        })
    }

    /// The slot of somebody who holds messages from before this process had the queue, and comes back or not.
    pub(super) fn await_holder(&mut self, holder: super::Holder, timeout_ms: Option<u64>) -> u32 {
        if !holder.by_get {
            self.await_active(holder.consumer);
        }
        self.getter(holder.consumer, timeout_ms)
    }

    /// This was the single active consumer, if there is to be one: nobody takes its place before it comes back.
    pub(super) fn await_active(&mut self, consumer: ConsumerId) {
        if self.serving.activity == Activity::Single {
            self.returning.get_or_insert(consumer);
        }
    }

    pub(super) fn returning(&self) -> Option<ConsumerId> {
        self.returning
    }

    pub(super) fn are_gathering(&self) -> bool {
        self.are_gathering
    }

    /// Nobody becomes the single active consumer by being back first.
    pub(super) fn begin_gathering(&mut self) {
        self.are_gathering = true;
    }

    pub(super) fn end_gathering(&mut self) {
        self.are_gathering = false;
        if self.active.is_none() && self.returning.is_none() {
            self.promote();
        }
    }

    /// It does not come back. Whether somebody else was waiting for that.
    pub(super) fn await_no_more(&mut self, matches: impl Fn(ConsumerId) -> bool) -> bool {
        if self.returning.take_if(|returning| matches(*returning)).is_none() {
            return false;
        }
        self.promote();
        self.active.is_some()
    }

    /// Ends a consumer; what it holds it keeps. Whether it was one.
    pub(super) fn leave(&mut self, slot: u32) -> bool {
        let Some(holder) = self.slots.get_mut(slot as usize).and_then(Option::as_mut) else { return false };
        let state = std::mem::replace(&mut holder.state, State::Left);
        match state {
            State::Left => return false,
            State::Ready => self.rings.remove(holder.priority, slot),
            State::Blocked => self.blocked.retain(|other| *other != slot),
            State::Waiting => _ = self.waiting.remove(&(Reverse(holder.priority), holder.order, slot)),
            State::Full | State::Yielding => {}
        }
        // Nobody counts their memory from here on.
        holder.arguments = Arc::default();
        self.exclusive -= usize::from(holder.exclusive);
        self.consumers = self.consumers.checked_sub(1).expect("a consumer leaves once");
        if self.active == Some(slot) {
            self.active = None;
            self.promote();
        } else {
            self.look_for_heir();
        }
        self.release_when_done(slot);
        true
    }

    /// The same for many, whose lines are gone through once and not for each. Whether any was a consumer.
    pub(super) fn leave_all(&mut self, slots: &[u32]) -> bool {
        for slot in slots {
            if let Some(Holder { state: state @ (State::Ready | State::Blocked), .. }) = self.holder_mut(*slot) {
                *state = State::Full;
            }
        }
        self.set_full_aside();
        slots.iter().fold(false, |any, slot| self.leave(*slot) | any)
    }

    fn set_full_aside(&mut self) {
        let stays = |slot: &u32| self.slots[*slot as usize].as_ref().expect(HELD).state != State::Full;
        self.rings.retain(stays);
        self.blocked.retain(stays);
    }

    pub(super) fn ration(&self) -> u16 {
        self.ration
    }

    /// Consumers, and all others who hold something.
    pub(super) fn holders(&self) -> usize {
        self.by_id.len()
    }

    /// Gives a prefetch limit to those that have none, not even of their channel, or with 0 takes it away. Whether one is full by it.
    pub(super) fn set_ration(&mut self, ration: u16, has_limit: impl Fn(ConsumerId) -> bool) -> bool {
        self.ration = ration;
        let mut stops_one = false;
        for slot in self.matching(|_| true) {
            let holder = self.slots[slot as usize].as_mut().expect(HELD);
            if holder.prefetch > 0 || !matches!(holder.state, State::Ready | State::Blocked | State::Full) {
                continue;
            }
            holder.has_channel_limit = has_limit(holder.id);
            if !holder.has_room(ration) {
                (holder.state, stops_one) = (State::Full, true);
            } else if holder.state == State::Full {
                self.make_ready(slot);
            }
        }
        self.set_full_aside();
        stops_one
    }

    /// Where one of a higher priority waits, the active consumer gets no more, and makes way once it holds nothing.
    fn look_for_heir(&mut self) {
        let Some(active) = self.active.filter(|_| self.serving.by_priority) else { return };
        let holder = self.slots[active as usize].as_mut().expect(HELD);
        let (priority, state, unacked) = (holder.priority, holder.state, holder.unacked);
        if self.waiting.first().is_none_or(|(Reverse(next), ..)| *next <= priority) {
            if state == State::Yielding {
                // Whoever it was to make way for has left.
                self.activate(active);
            }
            return;
        }
        match state {
            State::Ready => self.rings.remove(priority, active),
            State::Blocked => self.blocked.retain(|other| *other != active),
            State::Full | State::Waiting | State::Yielding | State::Left => {}
        }
        self.slots[active as usize].as_mut().expect(HELD).state = State::Yielding;
        if unacked == 0 {
            self.line_up(active);
            self.active = None;
            self.promote();
        }
    }

    /// Puts a consumer behind the single active one, by its priority and then by when it came.
    fn line_up(&mut self, slot: u32) {
        let holder = self.slots[slot as usize].as_mut().expect(HELD);
        holder.state = State::Waiting;
        self.waiting.insert((Reverse(holder.priority), holder.order, slot));
    }

    /// The consumer to serve next: of those of the highest priority, the one that waited longest. Consumers that the
    /// gate refuses are set aside on the way.
    #[inline]
    pub(super) fn pick(&mut self, gate: &mut impl Gate) -> Option<Turn> {
        self.first_that(|consumer| gate.admits(consumer))
    }

    /// The same for a message that has to be read first.
    pub(super) fn pick_for_load(&mut self, gate: &mut impl Gate) -> Option<ConsumerId> {
        let before = self.blocked.iter().len();
        let turn = self.first_that(|consumer| gate.admits_load(consumer));
        self.are_passed_over |= self.blocked.iter().len() > before;
        self.holder(turn?.slot).map(|holder| holder.id)
    }

    /// Whether [`Self::pick_overdrawing`] may find one.
    #[inline]
    pub(super) fn may_overdraw(&self) -> bool {
        self.blocked.may_overdraw()
    }

    /// Where none waits: the consumer that has been blocked longest, of those whom the gate grants an overdraft of `cost` bytes.
    pub(super) fn pick_overdrawing(&mut self, cost: usize, gate: &mut impl Gate) -> Option<Turn> {
        if self.is_waiting() {
            return None;
        }
        let id = |slot: u32| self.slots[slot as usize].as_ref().expect(HELD).id;
        let slot = self.blocked.take_granted(|slot| gate.admits_overdraft(id(slot), cost))?;
        self.make_ready(slot);
        Some(Turn { slot })
    }

    /// Something was read: who gets it does not depend on for whom that was done.
    pub(super) fn reconsider(&mut self) {
        if std::mem::take(&mut self.are_passed_over) {
            self.blocked.take_all().into_iter().for_each(|slot| self.make_ready(slot));
        }
    }

    #[inline]
    fn first_that(&mut self, mut is_admitted: impl FnMut(ConsumerId) -> bool) -> Option<Turn> {
        while let Some(slot) = self.rings.front() {
            let holder = self.slots[slot as usize].as_mut().expect(HELD);
            if is_admitted(holder.id) {
                return Some(Turn { slot });
            }
            self.rings.pop_front();
            holder.state = State::Blocked;
            self.blocked.push(slot);
        }
        None
    }

    /// Whether a consumer waits for a message, unless the gate refuses it.
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        self.rings.front().is_some()
    }

    /// Whether one is below its prefetch limit, whatever the gate says; or may be, when all are back.
    pub(super) fn have_room(&self) -> bool {
        self.is_waiting() || self.blocked.iter().len() > 0 || self.are_gathering
    }

    /// Moves the consumer that was served out of the way of the next.
    #[inline]
    pub(super) fn served(&mut self, turn: Turn) {
        debug_assert_eq!(self.rings.front(), Some(turn.slot), "nobody gets ready during a turn");
        let holder = self.slots[turn.slot as usize].as_mut().expect(HELD);
        if holder.has_room(self.ration) {
            self.rings.rotate();
        } else {
            self.rings.pop_front();
            holder.state = State::Full;
        }
    }

    /// Counts settled deliveries of a holder, which may be ready again or, when it left, be forgotten.
    pub(super) fn settled(&mut self, slot: u32, count: usize) {
        let Some(holder) = self.slots.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        holder.unacked = holder.unacked.checked_sub(count).expect("a delivery is settled once");
        match holder.state {
            State::Full if holder.has_room(self.ration) => self.make_ready(slot),
            State::Left => self.release_when_done(slot),
            State::Yielding => self.look_for_heir(),
            State::Ready | State::Full | State::Blocked | State::Waiting => {}
        }
    }

    /// The connection of each blocked consumer.
    pub(super) fn blocked(&self) -> impl ExactSizeIterator<Item = ConnectionId> {
        self.blocked.iter().map(|slot| self.holder(slot).expect(HELD).id.connection)
    }

    /// Makes the connection's blocked consumers ready, in the order they were blocked.
    pub(super) fn resume(&mut self, connection: ConnectionId) {
        for slot in self.blocked.take_all() {
            match self.holder(slot) {
                Some(holder) if holder.id.connection == connection => self.make_ready(slot),
                _ => self.blocked.push(slot),
            }
        }
    }

    /// The slots of all holders that match, in order of registration.
    pub(super) fn matching(&self, matches: impl Fn(ConsumerId) -> bool) -> Vec<u32> {
        let mut found: Vec<(u64, u32)> = (0u32..)
            .zip(&self.slots)
            .filter_map(|(slot, holder)| holder.as_ref().map(|holder| (slot, holder)))
            .filter(|(_, holder)| matches(holder.id))
            .map(|(slot, holder)| (holder.order, slot))
            .collect();
        found.sort_unstable();
        found.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Such consumers, in order of registration.
    pub(super) fn views(&self, is_such: impl Fn(ConsumerId) -> bool) -> Vec<ConsumerView> {
        let slots = self.matching(is_such);
        slots
            .into_iter()
            .filter_map(|slot| Some((slot, self.holder(slot)?)))
            .filter(|(_, holder)| holder.state != State::Left)
            .filter_map(|(slot, holder)| {
                Some(ConsumerView {
                    consumer: holder.id,
                    tag: holder.tag.clone()?,
                    prefetch: holder.prefetch,
                    no_ack: holder.no_ack,
                    exclusive: holder.exclusive,
                    priority: holder.priority,
                    active: self.serving.activity == Activity::All || self.active == Some(slot),
                    unacked: holder.unacked as u64,
                    has_room: holder.has_room(self.ration),
                    timeout_ms: holder.timeout_ms.filter(|_| self.serving.by_priority),
                    arguments: Arc::clone(&holder.arguments),
                    position: None,
                })
            })
            .collect()
    }

    pub(super) fn check_invariants(&self) {
        let holders = || (0u32..).zip(&self.slots).filter_map(|(slot, holder)| holder.as_ref().map(|h| (slot, h)));
        assert_eq!(holders().filter(|(_, holder)| holder.state != State::Left).count(), self.consumers, "consumers");
        assert_eq!(holders().count(), self.by_id.len(), "each holder is found by its id");
        assert_eq!(self.slots.len(), self.by_id.len() + self.free.len(), "slots are used or free");
        let in_rings = self.rings.iter().count();
        assert_eq!(holders().filter(|(_, holder)| holder.state == State::Ready).count(), in_rings, "ready consumers");
        for (slot, holder) in holders() {
            assert_eq!(self.find(holder.id), Some(slot));
            let ready = self.rings.iter().any(|ready| ready == (holder.priority, slot));
            assert_eq!(ready, holder.state == State::Ready, "ready consumers are in their ring");
            let is_listed = self.blocked.iter().any(|blocked| blocked == slot);
            assert_eq!(is_listed, holder.state == State::Blocked, "blocked consumers are listed");
            match holder.state {
                State::Ready | State::Blocked => assert!(holder.has_room(self.ration)),
                State::Full => assert!(!holder.has_room(self.ration)),
                State::Waiting => assert!(self.serving.activity == Activity::Single && self.active != Some(slot)),
                State::Yielding => assert!(self.active == Some(slot) && holder.unacked > 0),
                State::Left => assert!(holder.unacked > 0, "a holder that left holds something"),
            }
        }
        let waiting = holders().filter(|(_, holder)| holder.state == State::Waiting).count();
        assert_eq!(waiting, self.waiting.len(), "waiting consumers are in line");
        let exclusive = holders().filter(|(_, holder)| holder.exclusive && holder.state != State::Left).count();
        assert_eq!(exclusive, self.exclusive, "exclusive consumers");
        assert!(self.rings.iter().is_sorted_by_key(|(priority, _)| Reverse(priority)), "highest priority first");
        assert_eq!(self.is_waiting(), in_rings > 0, "somebody is next");
        let is_single = self.serving.activity == Activity::Single;
        let is_awaited = (self.returning.is_some() || is_single && self.are_gathering) && self.active.is_none();
        assert_eq!(
            self.active.is_some() || is_awaited,
            is_single && (self.consumers > 0 || is_awaited),
            "one is active"
        );
    }

    fn insert(&mut self, holder: Holder) -> u32 {
        let holder = Holder { order: self.next_order, ..holder };
        self.next_order += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            narrow(self.slots.len() - 1, "a queue has fewer than 2^32 consumers")
        });
        self.by_id.insert(holder.id, slot);
        self.slots[slot as usize] = Some(holder);
        slot
    }

    /// Forgets a holder that left and has nothing to settle.
    fn release_when_done(&mut self, slot: u32) {
        let done = self.holder(slot).filter(|holder| holder.state == State::Left && holder.unacked == 0);
        let Some(id) = done.map(|holder| holder.id) else { return };
        self.by_id.remove(&id);
        self.slots[slot as usize] = None;
        if self.by_id.is_empty() {
            // Nobody uses the queue: it costs no memory.
            let Self { next_order, returning, are_gathering, .. } = *self;
            *self = Self { next_order, returning, are_gathering, ..Self::new(self.serving) };
        } else {
            self.free.push(slot);
        }
    }

    fn activate(&mut self, slot: u32) {
        if self.serving.activity == Activity::Single {
            self.active = Some(slot);
        }
        let holder = self.slots[slot as usize].as_mut().expect(HELD);
        if holder.has_room(self.ration) {
            self.make_ready(slot);
        } else {
            holder.state = State::Full;
        }
    }

    /// Activates the next consumer: the one of highest priority, then the first registered.
    fn promote(&mut self) {
        if let Some((.., slot)) = self.waiting.pop_first() {
            self.activate(slot);
        }
    }

    fn make_ready(&mut self, slot: u32) {
        let holder = self.slots[slot as usize].as_mut().expect(HELD);
        holder.state = State::Ready;
        self.rings.push(holder.priority, slot);
    }
}

impl Holder {
    /// Of a consumer; none for a channel's gets.
    pub(super) fn tag(&self) -> Option<&ConsumerTag> {
        self.tag.as_ref()
    }

    #[inline]
    fn has_room(&self, ration: u16) -> bool {
        let limit = if self.prefetch == 0 && !self.has_channel_limit { ration } else { self.prefetch };
        self.no_ack || limit == 0 || self.unacked < usize::from(limit)
    }
}
