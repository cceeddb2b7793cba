//! Messages that would be dropped or refused although a consumer has room for them, only because its connection is out of delivery
//! credit. No client knows of that credit, and a burst uses it up within one turn: so they go to that consumer beyond it, as far as the
//! gate allows.

use super::super::backlog::Taken;
use super::super::consumer::Turn;
use super::super::ready::ForHead;
use super::super::{AckMode, Effect, Gate};
use super::{DROPS_MAX, Fifo};
use crate::model::ids::{ConsumerId, Timestamp};
use crate::model::message::Message;

/// A gate at which deliveries are paid with the overdraft.
struct Overdrawing<'a, G>(&'a mut G);

impl<G: Gate> Gate for Overdrawing<'_, G> {
    fn admits(&mut self, _: ConsumerId) -> bool {
        unreachable!("who gets the message is decided")
    }

    fn sends_receipts(&self, consumer: ConsumerId) -> bool {
        self.0.sends_receipts(consumer)
    }

    fn spend(&mut self, consumer: ConsumerId, cost: usize, mode: AckMode) {
        self.0.overdraw(consumer, cost, mode);
    }

    fn settled(&mut self, consumer: ConsumerId, count: usize) {
        self.0.settled(consumer, count);
    }
}

impl Fifo {
    /// A message is about to come, or to come back: blocked consumers take what it would push out.
    #[inline]
    pub(super) fn make_room_for(
        &mut self,
        now: Timestamp,
        message: &Message,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        if self.consumers.may_overdraw() && self.is_full_for(message) {
            self.make_room(now, |queue| queue.is_full_for(message), gate, effects);
        }
    }

    /// The same for one that an operator moves here, and that is to push nothing out. Whether there is room for it then.
    pub fn finds_room_for(
        &mut self,
        now: Timestamp,
        message: &Message,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> bool {
        self.drops_left = DROPS_MAX;
        self.make_room_for(now, message, gate, effects);
        !self.is_full_for(message)
    }

    /// Hands ready messages to blocked consumers as long as the queue is too long.
    #[cold]
    pub(super) fn make_room(
        &mut self,
        now: Timestamp,
        is_too_long: impl Fn(&Self) -> bool,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        while is_too_long(self)
            && let Some(cost) = self.head_to_deliver(now).map(Message::cost)
            && let Some(turn) = self.consumers.pick_overdrawing(cost, gate)
        {
            self.head_needed = ForHead::Needed;
            let taken = self.ready.pop().expect("the head is in memory");
            self.hand_out_overdrawing(now, turn, taken, gate, effects);
            // The consumer is blocked again, behind the others.
            self.checkout(now, gate, effects);
        }
    }

    /// What was too much before is not for them.
    fn head_to_deliver(&self, now: Timestamp) -> Option<&Message> {
        let is_free = self.excess.is_none() && !self.consumers.are_gathering() && !self.has_expired(now);
        self.ready.head_message().filter(|_| is_free && !self.ready.is_head_cold())
    }

    /// The blocked consumer that gets a message which has come to the empty queue, if it cannot wait there.
    #[cold]
    pub(super) fn pick_for_fleeting(&mut self, now: Timestamp, taken: &Taken, gate: &mut impl Gate) -> Option<Turn> {
        let is_fleeting = taken.entry.expires <= now || self.is_full_for(&taken.entry.message);
        is_fleeting.then(|| self.consumers.pick_overdrawing(taken.entry.message.cost(), gate)).flatten()
    }

    #[cold]
    pub(super) fn hand_out_overdrawing(
        &mut self,
        now: Timestamp,
        turn: Turn,
        taken: Taken,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        self.hand_out(now, turn, taken, &mut Overdrawing(gate), effects);
    }
}
