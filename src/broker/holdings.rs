//! Where in a shard a connection may have something, so that the end of a channel costs what that channel had, and not what all had.

use std::collections::BTreeSet;

use crate::model::ids::{ConnectionId, ConsumerId, QueueId};

/// With fewer notes than this nobody looks which of them are of the past.
const SWEPT_MIN: usize = 256;

/// It may name more than there is: nothing is taken out for an acknowledgement, which has to be fast.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    /// Queues that have, or had, consumers, publishers of a stream or unacknowledged messages of the connection.
    queues: BTreeSet<QueueId>,
    /// Consumers and channels that get, by the number of their channel.
    holders: BTreeSet<(u16, QueueId, ConsumerId)>,
    /// Notes that the last sweep has left.
    swept: usize,
}

impl Holdings {
    pub(super) fn note_queue(&mut self, queue: QueueId) {
        self.queues.insert(queue);
    }

    pub(super) fn note_holder(&mut self, holder: ConsumerId, queue: QueueId) {
        self.queues.insert(queue);
        self.holders.insert((holder.channel, queue, holder));
    }

    pub(super) fn len(&self) -> usize {
        self.queues.len() + self.holders.len()
    }

    /// Whether the notes have doubled since the last sweep.
    pub(super) fn wants_sweep(&self) -> bool {
        self.len() >= SWEPT_MIN.max(2 * self.swept)
    }

    /// Forgets what is over.
    pub(super) fn sweep(
        &mut self,
        exists: impl Fn(QueueId) -> bool,
        mut holds: impl FnMut(ConsumerId, QueueId) -> bool,
    ) {
        self.queues.retain(|queue| exists(*queue));
        self.holders.retain(|(_, queue, holder)| holds(*holder, *queue));
        self.swept = self.len();
    }

    /// Those of a channel, queue after queue.
    pub(super) fn of_channel(&self, channel: u16) -> impl Iterator<Item = (ConsumerId, QueueId)> {
        let least = ConsumerId { connection: ConnectionId(0), serial: 0, channel };
        let following = self.holders.range((channel, QueueId(0), least)..);
        following.take_while(move |(number, ..)| *number == channel).map(|(_, queue, holder)| (*holder, *queue))
    }

    /// Takes out one queue of a channel, with those of the channel who held something there.
    pub(super) fn take_of_channel(&mut self, channel: u16) -> Option<(QueueId, Vec<ConsumerId>)> {
        let (_, queue) = self.of_channel(channel).next()?;
        let holders: Vec<ConsumerId> =
            self.of_channel(channel).take_while(|(_, other)| *other == queue).map(|(holder, _)| holder).collect();
        holders.iter().for_each(|holder| _ = self.holders.remove(&(channel, queue, *holder)));
        Some((queue, holders))
    }

    /// Takes out one queue, when the connection ends.
    pub(super) fn take_queue(&mut self) -> Option<QueueId> {
        self.queues.pop_first()
    }
}
