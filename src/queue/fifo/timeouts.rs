//! Deliveries that nobody has answered in time.

use std::collections::BTreeSet;

use super::super::backlog::NEVER;
use super::super::consumer::Holder;
use super::super::unacked::Hold;
use super::super::{Effect, Gate};
use super::returns::Return;
use super::{EXACT_TIMEOUTS_MAX, Fifo};
use crate::model::ids::Timestamp;

impl Fifo {
    /// Sees to deliveries that were left unanswered for too long. A classic queue reports each consumer once, whose channel
    /// closes. A quorum queue ends the consumer, and takes back all it holds: in their order, before another one gets any.
    pub(super) fn time_out(&mut self, now: Timestamp, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        let (mut next, mut longest) = (NEVER, 0);
        // By the consumers' order of registration.
        let mut late: BTreeSet<(u64, u32)> = BTreeSet::new();
        for (_, unacked) in self.unacked.iter().filter(|(_, unacked)| unacked.hold != Hold::InTransit) {
            let holder = self.consumers.holder(unacked.holder).filter(|holder| !holder.timed_out);
            let Some((holder, timeout_ms)) = holder.and_then(|holder| Some((holder, self.timeout_of(holder)?))) else {
                continue;
            };
            longest = timeout_ms.max(longest);
            match unacked.delivered.plus(timeout_ms) {
                deadline if deadline <= now => _ = late.insert((holder.order, unacked.holder)),
                deadline => next = next.min(deadline),
            }
        }
        let exact = next == NEVER || self.unacked.len() <= EXACT_TIMEOUTS_MAX;
        self.next_timeout = if exact { next } else { next.max(now.plus(longest / 16)) };
        let slots = || late.iter().map(|(_, slot)| *slot);
        if self.options.quorum.is_some() {
            let held = self.held_by(slots());
            return slots().for_each(|slot| self.end_late_consumer(now, slot, &held[&slot], gate, effects));
        }
        for slot in slots() {
            let holder = self.consumers.holder_mut(slot).expect("who holds a delivery is known");
            holder.timed_out = true;
            effects.push(Effect::ConsumerTimeout { consumer: holder.id, ended: None });
        }
    }

    /// How long a delivery to this holder may stay unanswered.
    #[inline]
    pub(super) fn timeout_of(&self, holder: &Holder) -> Option<u64> {
        if self.options.quorum.is_some() { holder.timeout_ms } else { self.options.consumer_timeout_ms }
    }

    fn end_late_consumer(
        &mut self,
        now: Timestamp,
        slot: u32,
        held: &[u64],
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) {
        let holder = self.consumers.holder_mut(slot).expect("who holds a delivery is known");
        let (consumer, tag) = (holder.id, holder.tag().cloned());
        let is_consumer = self.consumers.leave(slot);
        effects.push(Effect::ConsumerTimeout { consumer, ended: tag });
        self.take_all_back(now, (slot, held), Return::GivenBack, effects);
        self.released(now, slot, consumer, held.len(), gate);
        if is_consumer && self.consumers.is_empty() {
            self.used = now;
        }
        // When all who are late have ended.
        self.untrimmed = true;
    }
}
