//! What comes back to a quorum queue is first for its consumers, and only the rest is too much. They may have room for all of it, and take
//! seconds: it has to be read from the disk, and to cross their connections. Meanwhile the limits are higher by what has come back.

use super::super::{Effect, limits};
use super::Fifo;
use crate::model::entity::Overflow;
use crate::model::ids::Timestamp;

impl Fifo {
    /// Whether so many messages with so many body bytes are too much for now.
    #[inline]
    pub(super) fn exceeds(&self, (length, bytes): (u64, u64)) -> bool {
        let spared = self.spared.unwrap_or_default();
        limits::exceeds(&self.options, (length.saturating_sub(spared.0), bytes.saturating_sub(spared.1)))
    }

    /// Whether a quorum queue would drop messages if it spared none. What was too much before is not for its consumers.
    pub(super) fn has_some_to_spare(&self) -> bool {
        self.options.quorum.is_some() && self.excess.is_none() && self.is_over_by_itself()
    }

    fn is_over_by_itself(&self) -> bool {
        self.options.overflow == Overflow::DropHead
            && !self.ready.is_empty()
            && limits::exceeds(&self.options, self.waiting())
    }

    /// Raises the limits, if that is needed and somebody is to take the messages.
    #[cold]
    pub(super) fn spare(&mut self) {
        if !self.has_some_to_spare() || !self.consumers.have_room() {
            return;
        }
        // After a change of the leader it is not known which have come back. Later ones raise the limits only as far as they are there
        // together, or a consumer that gives back one after the other would do so without an end.
        let least = self.spared.unwrap_or_else(|| limits::overshoot(&self.options, self.waiting()));
        let back = self.ready.came_back();
        // The rest of this command may take the last room.
        self.owes_tick |= self.spared.is_none();
        self.spared = Some((least.0.max(back.len), least.1.max(back.weight.bytes)));
    }

    /// Goes back to the limits once the queue is within them, or no consumer has room.
    pub(super) fn look_at_spared(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.spared.is_some() && !(self.is_over_by_itself() && self.consumers.have_room()) {
            self.spared = None;
            self.trim(now, effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::super::super::naive_model::CreditGate;
    use super::super::super::tests::{message, tag};
    use super::super::super::{Command, Durability, Publish, PublishOrigin, Subscription};
    use super::*;
    use crate::model::entity::{QueueOptions, QuorumOptions};
    use crate::model::ids::{ConnectionId, ConsumerId, MessageIndex};
    use crate::model::request::SettleOutcome;
    use crate::model::table::FieldTable;

    const LIMIT: u64 = 2;
    const PREFETCH: u16 = 6;
    const CONNECTIONS: u64 = 2;

    /// What a connection does next. It has one consumer, and `held` has what that has got.
    fn command(what: u8, id: ConsumerId, held: &mut Vec<MessageIndex>, gate: &mut CreditGate) -> Command {
        let settle = |indexes, outcome| Command::Settle { consumer: id, indexes, outcome };
        match what {
            0 => Command::Subscribe(Subscription {
                consumer: id,
                tag: tag("t"),
                prefetch: PREFETCH,
                no_ack: false,
                exclusive: false,
                priority: 0,
                timeout_ms: None,
                arguments: FieldTable::default(),
            }),
            1 => {
                held.clear();
                Command::ConnectionDown(id.connection)
            }
            2 => settle(std::mem::take(held), SettleOutcome::Requeue),
            3 => settle(held.pop().into_iter().collect(), SettleOutcome::Requeue),
            4 => settle(held.pop().into_iter().collect(), SettleOutcome::Ack),
            5..=7 => {
                gate.credit.insert(id.connection.0, [0, 1, 9][usize::from(what - 5)]);
                Command::Resume(id.connection)
            }
            _ => {
                let (message, origin) = (message("m", 4, 1), PublishOrigin::Untracked);
                Command::Enqueue(Publish { message, expiration_ms: None, origin, deaths: None })
            }
        }
    }

    proptest! {
        #[test]
        fn no_more_is_spared_than_consumers_can_hold(steps in prop::collection::vec((0..12_u8, 0..CONNECTIONS), 1..2000)) {
            let quorum = Some(QuorumOptions { delivery_limit: None, ..QuorumOptions::default() });
            let options = QueueOptions { max_length: Some(LIMIT), quorum, ..QueueOptions::default() };
            let mut fifo = Fifo::new(Arc::new(options), Durability::Transient, Timestamp(0));
            let (mut gate, mut held) = (CreditGate::default(), std::collections::BTreeMap::<_, Vec<_>>::new());
            for (what, connection) in steps {
                let id = ConsumerId { connection: ConnectionId(connection), serial: 1, channel: 1 };
                let (command, mut effects) = (command(what, id, held.entry(id).or_default(), &mut gate), Vec::new());
                fifo.apply(Timestamp(0), command, &mut gate, &mut effects);
                fifo.check_invariants();
                for effect in effects {
                    let Effect::Deliver(delivery) = effect else { panic!("{effect:?}") };
                    held.entry(delivery.consumer).or_default().push(delivery.index);
                }
                let spared = if fifo.consumers.have_room() { CONNECTIONS * u64::from(PREFETCH) } else { 0 };
                prop_assert!(fifo.counts().ready <= LIMIT + spared, "{:?}", fifo.counts());
            }
        }
    }
}
