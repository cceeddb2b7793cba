//! What a client has given back, until the log is known to have that. A quorum queue counts it and may delay the message, so the next node
//! that leads is to hear of it, but only if the last one has not done it: which delivery it was tells.

use std::collections::BTreeMap;

use crate::model::browse::Deliveries;
use crate::model::claim::Returned;
use crate::model::ids::{ConsumerId, MessageIndex, QueueId};
use crate::model::message::Message;
use crate::model::request::{SettleOutcome, Settlement};

/// Messages in each of the two lists. Further ones come again uncounted if the leader is lost just then.
const KEPT_MAX: usize = 1024;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// What the client holds of those that were delivered before, and the number of its channel.
    again: BTreeMap<(QueueId, MessageIndex), (Deliveries, u16)>,
    /// With who has had it, and the number of the last `Sync` before it.
    returned: BTreeMap<(QueueId, MessageIndex), (Returned, ConsumerId, u64)>,
}

impl Returns {
    /// A message comes that was delivered before.
    #[cold]
    pub(super) fn note_redelivery(&mut self, place: (QueueId, MessageIndex), message: &Message, channel: u16) {
        // So the log knows of that.
        self.returned.remove(&place);
        if let Some(before) = Deliveries::shown_in(message) {
            self.again.insert(place, (Deliveries { acquired: before.acquired.saturating_add(1), ..before }, channel));
        }
        if self.again.len() > KEPT_MAX {
            self.again.pop_first();
        }
    }

    /// The client has settled something, behind the `Sync` with that number.
    #[inline]
    pub(super) fn note(&mut self, settlement: &Settlement, sync: u64) {
        let Settlement { queue, consumer, outcome, .. } = *settlement;
        let has_failed = outcome == SettleOutcome::Fail;
        let is_return = has_failed || outcome == SettleOutcome::Requeue;
        if !is_return && self.again.is_empty() {
            return;
        }
        for &index in &settlement.indexes {
            let deliveries = self.again.remove(&(queue, index)).map_or(Deliveries::FIRST, |(deliveries, _)| deliveries);
            if is_return && self.returned.len() < KEPT_MAX {
                self.returned
                    .insert((queue, index), (Returned { queue, index, has_failed, deliveries }, consumer, sync));
            }
        }
    }

    /// The log has all that came before the `Sync` with that number.
    pub(super) fn synced(&mut self, number: u64) {
        self.returned.retain(|_, (.., sync)| *sync >= number);
    }

    pub(super) fn forget_channel(&mut self, number: u16) {
        self.again.retain(|_, (_, channel)| *channel != number);
    }

    /// Of those that the log may not know of.
    pub(super) fn len(&self) -> usize {
        self.returned.len()
    }

    /// Those, and who has had them.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Returned, ConsumerId)> {
        self.returned.values().map(|(returned, consumer, _)| (*returned, *consumer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::ConnectionId;
    use crate::model::message::{Envelope, Properties};

    const QUEUE: QueueId = QueueId(1);

    fn settlement(indexes: impl Iterator<Item = u64>, outcome: SettleOutcome) -> Settlement {
        let consumer = ConsumerId { connection: ConnectionId(1), serial: 2, channel: 1 };
        Settlement { queue: QUEUE, consumer, indexes: indexes.map(MessageIndex).collect(), outcome }
    }

    fn redeliver(returns: &mut Returns, index: u64, before: Deliveries) {
        let plain = Message::new(&mut Vec::new(), Envelope::default(), &Properties::parse(&[0, 0]).unwrap(), b"");
        returns.note_redelivery((QUEUE, MessageIndex(index)), &before.show_in(&plain).unwrap(), 1);
    }

    #[test]
    fn a_return_is_known_by_its_delivery_until_the_log_has_it_or_the_message_comes_again() {
        let known = |returns: &Returns| returns.iter().map(|(it, _)| (it.index.0, it.deliveries)).collect::<Vec<_>>();
        let mut returns = Returns::default();
        returns.note(&settlement(1..3, SettleOutcome::Fail), 0);
        redeliver(&mut returns, 1, Deliveries { acquired: 1, failed: 1 });
        assert_eq!(known(&returns), [(2, Deliveries::FIRST)]);
        returns.note(&settlement(1..2, SettleOutcome::Requeue), 1);
        returns.note(&settlement(3..4, SettleOutcome::Ack), 1);
        returns.synced(1);
        assert_eq!(known(&returns), [(1, Deliveries { acquired: 2, failed: 1 })]);
    }

    #[test]
    fn both_lists_are_bounded() {
        let (mut returns, many) = (Returns::default(), 2 * KEPT_MAX as u64);
        (0..many).for_each(|index| redeliver(&mut returns, index, Deliveries::FIRST));
        assert_eq!(returns.again.len(), KEPT_MAX);
        returns.note(&settlement(0..many, SettleOutcome::Fail), 0);
        assert_eq!((returns.len(), returns.again.len()), (KEPT_MAX, 0));
    }
}
