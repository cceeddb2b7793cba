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

    /// Takes out one queue of a channel, with those of the channel who held something there.
    pub(super) fn take_of_channel(&mut self, channel: u16) -> Option<(QueueId, Vec<ConsumerId>)> {
        let least = ConsumerId { connection: ConnectionId(0), serial: 0, channel };
        let mut following = self.holders.range((channel, QueueId(0), least)..).peekable();
        let queue = following.peek().filter(|(number, ..)| *number == channel)?.1;
        let holders: Vec<ConsumerId> =
            following.take_while(|note| (note.0, note.1) == (channel, queue)).map(|(.., holder)| *holder).collect();
        holders.iter().for_each(|holder| _ = self.holders.remove(&(channel, queue, *holder)));
        Some((queue, holders))
    }

    /// Takes out one queue, when the connection ends.
    pub(super) fn take_queue(&mut self) -> Option<QueueId> {
        self.queues.pop_first()
    }
}
