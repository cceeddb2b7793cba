//! What operators see of a queue. No order, flag or count is different after a look.

use super::super::QuorumCounts;
use super::super::backlog::NEVER;
use super::Fifo;
use crate::model::ids::Timestamp;
use crate::model::names::ConsumerTag;
use crate::model::statistics::QUORUM_PRIORITIES;

impl Fifo {
    /// The property `timestamp` of the first ready message or of the first unacknowledged one, whichever is earlier: a queue whose consumer
    /// hangs is stuck as well. For one that is in the log alone it is what was told `before`.
    #[must_use]
    pub fn head_timestamp(&self, before: Option<u64>) -> Option<u64> {
        let ready = (!self.ready.is_empty()).then(|| self.ready.head_message());
        let held = self.unacked.first().map(|message| Some(message).filter(|message| !message.is_stub()));
        ready.into_iter().chain(held).filter_map(|head| head.map_or(before, |it| it.properties().timestamp)).min()
    }

    /// What only quorum queues have to tell.
    #[must_use]
    pub fn quorum_counts(&self) -> QuorumCounts {
        let last_index = self.next_index - 1;
        // Those that came back, delayed or not, are among those of which attempts are known.
        let first = [self.ready.first_index(), self.unacked.first_index(), self.records.first_returned()];
        let due = |due: Timestamp| Some(due).filter(|due| *due != NEVER);
        QuorumCounts {
            returned: self.ready.returned(),
            next_due: self.delayed.as_ref().and_then(|delayed| due(delayed.next_due())),
            last_due: self.delayed.as_ref().and_then(|delayed| due(delayed.last_due())),
            last_index,
            gone_through: first.into_iter().flatten().min().map_or(last_index, |first| first - 1),
        }
    }

    /// Ready messages of each priority of a quorum queue, without those that came back. None when that takes a look at more
    /// than so many blocks of up to 256 messages.
    #[must_use]
    pub fn by_priority(&self, blocks_max: u64) -> Option<[u64; QUORUM_PRIORITIES]> {
        self.ready.by_priority(blocks_max)
    }

    /// The single active consumer; else one of the first.
    #[must_use]
    pub fn first_consumer(&self) -> Option<&ConsumerTag> {
        self.consumers.first_tag()
    }
}
