//! What a shard tells of its work besides doing it: copies for the trace exchange, and events about consumers.

use std::collections::BTreeSet;

use crate::model::consumer::ConsumerView;
use crate::model::entity::Queue;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::message::Message;
use crate::model::names::UserName;
use crate::model::request::Delivery;
use crate::queue::Command;

use super::super::described;
use super::super::firehose::{self, TracePlace};
use super::super::topology::Topology;
use super::Shard;

/// Some of the consumers of a queue.
#[derive(Clone, Copy)]
pub(super) enum Watched {
    One(ConsumerId),
    Channel(ChannelRef),
    Connection(ConnectionId),
    All,
}

impl Watched {
    pub(super) fn has(self, consumer: ConsumerId) -> bool {
        match self {
            Self::One(one) => consumer == one,
            Self::Channel(channel) => consumer.connection == channel.connection && consumer.channel == channel.number,
            Self::Connection(connection) => consumer.connection == connection,
            Self::All => true,
        }
    }
}

/// Those that a command may begin or end, as they were before it.
pub(super) struct Before(Watched, Vec<ConsumerView>);

/// Looks at the consumers that a command may begin or end, if somebody wants to know.
#[inline]
pub(super) fn before(
    command: &Command,
    topology: &Topology,
    views: impl FnOnce(Watched) -> Vec<ConsumerView>,
) -> Option<Before> {
    let watched = match command {
        Command::Subscribe(subscription) => Watched::One(subscription.consumer),
        Command::Cancel(consumer) => Watched::One(*consumer),
        Command::ChannelDown(channel) => Watched::Channel(*channel),
        Command::ConnectionDown(connection) | Command::NodeLost(connection) => Watched::Connection(*connection),
        Command::Delete { .. } => Watched::All,
        _ => return None,
    };
    topology.news.has_listeners().then(|| Before(watched, views(watched)))
}

impl Shard {
    /// Who is behind a command.
    pub(super) fn user_of(&self, channel: Option<ChannelRef>) -> Option<UserName> {
        let link = self.links.get(&channel?.connection)?;
        link.record.facts.lock().user.clone()
    }

    /// Copies a delivery for the trace exchange, where tracing is on.
    pub(super) fn trace_delivery(&mut self, queue: QueueId, delivery: &Delivery, now: Timestamp, topology: &Topology) {
        let Delivery { consumer, redelivered, message, .. } = delivery;
        self.trace(queue, (consumer.connection, consumer.channel), (message, *redelivered), now, topology);
    }

    /// The same of any message that leaves a queue on a connection's channel.
    pub(super) fn trace(
        &mut self,
        queue: QueueId,
        (connection, channel): (ConnectionId, u16),
        (message, redelivered): (&Message, bool),
        now: Timestamp,
        topology: &Topology,
    ) {
        let (Some(definition), Some(link)) = (self.definition(queue), self.links.get(&connection)) else { return };
        let name = &definition.vhost;
        let Some(vhost) = topology.vhost(name).filter(|vhost| vhost.tracing) else { return };
        if !firehose::is_traced(message) {
            return;
        }
        let place = TracePlace { node: &topology.news.node, vhost: name, connection: &link.record, channel };
        let copy = firehose::delivered(message, definition.name.as_str(), redelivered, place);
        for (shard, recipients) in firehose::targets(vhost, &copy.message, now.0.rotate_left(17) ^ queue.0) {
            self.forward(shard, recipients.envelope(copy.clone(), None));
        }
    }

    /// Tells which consumers a queue has now and did not have before, and the other way round. It may have gone with its last one.
    pub(super) fn note_consumers(&mut self, definition: &Queue, Before(watched, before): &Before, is_deleted: bool) {
        let after = if is_deleted { Vec::new() } else { self.consumers_of(definition.id, *watched) };
        let [were, are] = [before, &after].map(|views| views.iter().map(|view| view.consumer).collect::<BTreeSet<_>>());
        for view in before.iter().filter(|view| !are.contains(&view.consumer)) {
            if let Some(link) = self.links.get(&view.consumer.connection) {
                self.output.notices.push(described::consumer_deleted(definition, view, &link.record));
            }
        }
        for view in after.iter().filter(|view| !were.contains(&view.consumer)) {
            // One that comes back from another leader was told of by that one.
            if let Some(link) =
                self.links.get(&view.consumer.connection).filter(|it| !it.record.facts.lock().is_returning)
            {
                self.output.notices.push(described::consumer_created(definition, view, &link.record));
            }
        }
    }
}
