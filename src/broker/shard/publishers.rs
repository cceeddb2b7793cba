//! The open channels that have published to each quorum queue, for those who look at it.

use std::collections::BTreeSet;

use crate::model::ids::{ChannelRef, ConnectionId, QueueId};
use crate::model::statistics::QuorumNumber;

use super::{OwnedQueue, Shard};

/// Pairs of a channel and a queue that a shard knows, about 100 bytes each. Further ones are not counted.
const PAIRS_MAX: usize = 128 * 1024;

/// Those of one queue.
#[derive(Debug, Default)]
pub(super) struct Publishers {
    /// It need not be looked up again.
    last: Option<ChannelRef>,
    channels: BTreeSet<ChannelRef>,
}

/// The same of all queues of a shard, by channel.
#[derive(Debug, Default)]
pub(super) struct Publishing(BTreeSet<(ChannelRef, QueueId)>);

impl Publishers {
    /// Whether the last message came from this channel too.
    #[inline]
    pub(super) fn is_last(&self, channel: ChannelRef) -> bool {
        self.last == Some(channel)
    }
}

impl Publishing {
    /// A channel has published to a queue.
    #[cold]
    pub(super) fn note(&mut self, channel: ChannelRef, owned: &mut OwnedQueue) {
        let Some(publishers) = &mut owned.publishers else { return };
        publishers.last = Some(channel);
        if self.0.len() < PAIRS_MAX && publishers.channels.insert(channel) {
            self.0.insert((channel, owned.definition.id));
            show(owned);
        }
    }

    /// A queue is gone.
    pub(super) fn forget_queue(&mut self, owned: &OwnedQueue) {
        for channel in owned.publishers.iter().flat_map(|publishers| &publishers.channels) {
            self.0.remove(&(*channel, owned.definition.id));
        }
    }
}

impl Shard {
    /// A channel is closed. False when the turn has done enough, and the rest is for another call.
    #[must_use]
    pub(super) fn forget_publisher(&mut self, channel: ChannelRef) -> bool {
        self.forget_publishers_between(channel, channel)
    }

    /// The same for a connection.
    #[must_use]
    pub(super) fn forget_publishers(&mut self, connection: ConnectionId) -> bool {
        let first = ChannelRef { connection, serial: 0, number: 0 };
        self.forget_publishers_between(first, ChannelRef { connection, serial: u32::MAX, number: u16::MAX })
    }

    fn forget_publishers_between(&mut self, first: ChannelRef, last: ChannelRef) -> bool {
        while let Some(&pair) = self.publishing.0.range((first, QueueId(0))..=(last, QueueId(u64::MAX))).next() {
            if self.has_worked_enough() {
                return false;
            }
            self.publishing.0.remove(&pair);
            self.work += 1;
            let (channel, queue) = pair;
            let owned = self.queues.get_mut(&queue).expect("the publishers of a queue go with it");
            owned.publishers.iter_mut().for_each(|publishers| _ = publishers.channels.remove(&channel));
            show(owned);
        }
        true
    }
}

fn show(owned: &OwnedQueue) {
    let count = owned.publishers.as_ref().map_or(0, |publishers| publishers.channels.len());
    owned.definition.statistics.quorum.get_or_init(Box::default).numbers.set(QuorumNumber::Publishers, count as u64);
}
