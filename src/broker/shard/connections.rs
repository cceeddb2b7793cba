//! What a shard does for connections: their ends and those of channels and consumers, and queues that they held up.

use std::mem;
use std::sync::Arc;

use crate::model::consumer::ConsumerView;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::names::ConsumerTag;
use crate::model::request::{Event, Internal};
use crate::queue::Command;

use super::super::envelope::Envelope;
use super::super::link::LinkGate;
use super::super::origins;
use super::super::outbox::Outbox;
use super::super::topology::Topology;
use super::{OwnedStream, Shard};

impl Shard {
    pub(super) fn channel_down(&mut self, channel: ChannelRef, now: Timestamp, topology: &Topology) {
        if !self.forget_publisher(channel) {
            return self.unfinished.push_front(Envelope::ChannelDown(channel));
        }
        for queue in self.queues_of(channel.connection) {
            self.forget_waiting(queue, |asker| asker == channel);
            self.command(queue, Command::ChannelDown(channel), None, now, topology);
        }
        if let Some(link) = self.links.get_mut(&channel.connection) {
            link.set_limit(channel.number, None);
            link.consumers.retain(|consumer, _| consumer.channel != channel.number);
        }
        self.tell(channel.connection, Event::Internal(Internal::Joined { channel }));
    }

    pub(super) fn connection_down(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        if !self.forget_publishers(connection) {
            return self.unfinished.push_front(Envelope::ConnectionDown(connection));
        }
        for queue in self.queues_of(connection) {
            self.forget_waiting(queue, |asker| asker.connection == connection);
            if self.common.is_shared && connection.node() != self.common.node {
                origins::note_leaving(&mut self.output.origins, connection, queue);
            }
            self.command(queue, Command::ConnectionDown(connection), None, now, topology);
        }
        self.tell(connection, Event::Internal(Internal::ShardDown));
        self.hand_out();
        self.links.remove(&connection);
    }

    /// The connection's queues hear of its end from here, and not from what follows. It gets nothing more, having no link then.
    pub(super) fn node_lost(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        let queues = self.links.get_mut(&connection).map(|link| mem::take(&mut link.queues)).unwrap_or_default();
        for queue in queues {
            self.forget_waiting(queue, |asker| asker.connection == connection);
            self.disconnect(queue, connection, now, topology);
        }
    }

    /// A connection that had something when another node led has not come back.
    pub(super) fn never_back(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        for queue in self.claimed.remove(&connection).unwrap_or_default() {
            self.disconnect(queue, connection, now, topology);
        }
    }

    /// A queue with a timeout for that waits: the client may still be at work.
    fn disconnect(&mut self, queue: QueueId, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        origins::note_leaving(&mut self.output.origins, connection, queue);
        if let Some(owned) = self.queues.get_mut(&queue)
            && let Some(rules) = owned.machine.options().quorum.filter(|rules| rules.disconnected_timeout_ms > 0)
        {
            owned.disconnected.push((now.plus(rules.disconnected_timeout_ms), connection));
            return self.dirty.push(queue);
        }
        self.command(queue, Command::NodeLost(connection), None, now, topology);
    }

    /// Tells a queue of the end of connections that it has waited for long enough.
    pub(super) fn end_disconnected(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        let Some(owned) = self.queues.get_mut(&queue) else { return };
        let due: Vec<_> = owned.disconnected.extract_if(.., |(until, _)| *until <= now).collect();
        for (_, connection) in due {
            self.command(queue, Command::NodeLost(connection), None, now, topology);
        }
    }

    /// Ends a consumer, whichever queue it is on; whether there was one.
    pub(super) fn cancel(&mut self, consumer: ConsumerId, now: Timestamp, topology: &Topology) -> bool {
        let queue = self.links.get_mut(&consumer.connection).and_then(|link| link.consumers.remove(&consumer));
        let Some(queue) = queue else { return false };
        self.command(queue, Command::Cancel(consumer), None, now, topology);
        true
    }

    /// Ends a consumer, and says so to its connection.
    pub(super) fn revoke(&mut self, consumer: ConsumerId, tag: ConsumerTag, now: Timestamp, topology: &Topology) {
        if self.cancel(consumer, now, topology) {
            self.tell(consumer.connection, Event::ConsumerCancelled { consumer, tag });
        }
    }

    pub(super) fn list_consumers(&mut self, queues: &[QueueId], outbox: Arc<Outbox>) {
        let consumers =
            queues.iter().flat_map(|queue| self.consumers_of(*queue).into_iter().map(|view| (*queue, view)));
        let consumers = consumers.collect();
        self.output.events.push((outbox, vec![Event::Internal(Internal::Consumers { consumers })]));
    }

    /// The consumers of a queue or stream, in order of registration.
    pub(super) fn consumers_of(&self, queue: QueueId) -> Vec<ConsumerView> {
        match self.queues.get(&queue) {
            Some(owned) => owned.machine.consumers(),
            None => self.streams.get(&queue).map(OwnedStream::consumers).unwrap_or_default(),
        }
    }

    pub(super) fn queues_of(&mut self, connection: ConnectionId) -> Vec<QueueId> {
        let Some(link) = self.links.get_mut(&connection) else { return Vec::new() };
        link.queues.retain(|queue| self.queues.contains_key(queue) || self.streams.contains_key(queue));
        link.queues.iter().copied().collect()
    }

    /// Lets queues try again that this connection's consumers were refused by the gate.
    pub(super) fn resume(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        for queue in mem::take(&mut link.refused) {
            let Some(owned) = self.queues.get_mut(&queue) else {
                self.command_stream(queue, Command::Resume(connection), None, now, topology);
                continue;
            };
            let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue);
            owned.machine.apply(now, Command::Resume(connection), &mut gate, &mut self.effects);
            self.after(queue, now, topology);
        }
    }
}
