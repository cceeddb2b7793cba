//! What a shard does for connections: their ends and those of channels and consumers, and queues that they held up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::model::consumer::ConsumerView;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::names::ConsumerTag;
use crate::model::request::{Event, Internal};
use crate::queue::Command;

use super::super::envelope::Envelope;
use super::super::holdings::Holdings;
use super::super::line::Place;
use super::super::link::{Link, LinkGate};
use super::super::origins;
use super::super::outbox::Outbox;
use super::super::prefetch::ChannelLimit;
use super::super::topology::Topology;
use super::joins::Join;
use super::turn::RESUMED_AT_ONCE_MAX;
use super::watch::Watched;
use super::{OwnedQueue, Shard};

impl OwnedQueue {
    /// Whether somebody holds messages, or waits for one.
    fn has(&self, holder: ConsumerId) -> bool {
        let is_his = |command: &Command| matches!(command, Command::Get { holder: asker, .. } if *asker == holder);
        self.machine.knows(holder) || self.waiting.iter().any(|(command, _)| is_his(command))
    }
}

impl Shard {
    pub(super) fn channel_down(&mut self, channel: ChannelRef, now: Timestamp, topology: &Topology) {
        if !self.forget_publisher(channel) {
            return self.unfinished.push_front(Envelope::ChannelDown(channel));
        }
        loop {
            if self.has_worked_enough() {
                return self.unfinished.push_front(Envelope::ChannelDown(channel));
            }
            let Some(link) = self.links.get_mut(&channel.connection) else { break };
            let Some((queue, holders)) = link.holdings.take_of_channel(channel.number) else {
                link.remove_limit(channel.number);
                break;
            };
            holders.iter().for_each(|holder| _ = link.consumers.remove(holder));
            self.work += holders.len();
            self.forget_waiting(queue, |asker| asker == channel);
            self.command(queue, Command::ChannelDown(channel), None, now, topology);
        }
        // Another node forgets then what it has kept for the next one that leads: so all that came before is to be committed.
        if channel.connection.is_relayed() {
            self.join(Join::Channel(channel));
        } else {
            self.tell(channel.connection, Event::Internal(Internal::Joined { channel }));
        }
    }

    pub(super) fn connection_down(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        if !self.forget_publishers(connection) {
            return self.unfinished.push_front(Envelope::ConnectionDown(connection));
        }
        let is_sent_away = self.links.get(&connection).is_some_and(|link| link.outbox.is_sent_away());
        let end = if is_sent_away { Command::NodeLost } else { Command::ConnectionDown };
        while let Some(queue) = self.next_queue_of(connection) {
            self.forget_waiting(queue, |asker| asker.connection == connection);
            if connection.is_relayed() {
                origins::note_leaving(&mut self.output.origins, connection, queue);
            }
            self.command(queue, end(connection), None, now, topology);
            if self.has_worked_enough() {
                return self.unfinished.push_front(Envelope::ConnectionDown(connection));
            }
        }
        // As for a channel.
        if connection.is_relayed() {
            self.join(Join::End(connection));
        } else {
            self.tell(connection, Event::Internal(Internal::ShardDown));
            self.unlink(connection);
        }
    }

    /// A channel has a prefetch limit for all its consumers.
    pub(super) fn set_limit(&mut self, connection: ConnectionId, channel: u16, limit: Arc<ChannelLimit>) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        link.set_limit(channel, limit, |(holder, queue)| {
            self.work += 1;
            match self.queues.get(&queue) {
                Some(owned) => owned.machine.unacked_of(holder),
                None => self.streams.get(&queue).map_or(0, |owned| owned.machine.unsettled_of(holder)),
            }
        });
    }

    /// A connection was told its last event.
    pub(super) fn unlink(&mut self, connection: ConnectionId) {
        self.hand_out_to(connection);
        self.links.remove(&connection);
    }

    /// The connection's queues hear of its end from here, and not from what follows. It gets nothing more, having no link then.
    pub(super) fn node_lost(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        if let Some(link) = self.links.get_mut(&connection) {
            // Nobody waits for an answer, and the link is not to stay for one.
            link.last_rejection = None;
        }
        while let Some(queue) = self.next_queue_of(connection) {
            self.forget_waiting(queue, |asker| asker.connection == connection);
            self.disconnect(queue, connection, now, topology);
            if self.has_worked_enough() {
                return self.unfinished.push_front(Envelope::NodeLost(connection));
            }
        }
    }

    /// A queue is about to get a consumer, or needs one. While some may be coming back from another leader, it waits for them.
    pub(super) fn gather_if_resuming(&mut self, queue: QueueId) {
        if self.common.is_resuming.load(Ordering::Acquire)
            && let Some(owned) = self.queues.get_mut(&queue)
        {
            owned.machine.begin_gathering();
            self.gathering.insert(queue);
        }
    }

    /// No more consumers are waited for.
    pub(super) fn gathered(&mut self, now: Timestamp, topology: &Topology) {
        while let Some(queue) = self.gathering.pop_first() {
            let Some(owned) = self.queues.get_mut(&queue) else { continue };
            owned.machine.end_gathering();
            self.work += 1;
            self.command(queue, Command::Tick, None, now, topology);
            self.ask_again(queue, now, topology);
            if self.has_done_enough() {
                return self.unfinished.push_front(Envelope::Gathered);
            }
        }
    }

    /// A connection that had something when another node led has not come back.
    pub(super) fn never_back(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        while let Some(queue) = self.claimed.get_mut(&connection).and_then(Holdings::take_queue) {
            self.work += 1;
            self.disconnect(queue, connection, now, topology);
            if self.has_worked_enough() {
                return self.unfinished.push_front(Envelope::NeverBack(connection));
            }
        }
        self.claimed.remove(&connection);
    }

    /// A queue with a timeout for that waits: the client may still be at work.
    fn disconnect(&mut self, queue: QueueId, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        if !connection.is_relayed() {
            // A request over HTTP, which does not come back.
            return self.command(queue, Command::NodeLost(connection), None, now, topology);
        }
        origins::note_leaving(&mut self.output.origins, connection, queue);
        if let Some(owned) = self.queues.get_mut(&queue)
            && let Some(rules) = owned.machine.options().quorum.filter(|rules| rules.disconnected_timeout_ms > 0)
        {
            owned.disconnected.push((now.plus(rules.disconnected_timeout_ms), connection));
            self.disconnected.insert((connection, queue));
            return self.dirty.push(queue);
        }
        self.command(queue, Command::NodeLost(connection), None, now, topology);
    }

    /// Tells a queue of the end of connections that it has waited for long enough.
    pub(super) fn end_disconnected(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        let Some(owned) = self.queues.get_mut(&queue) else { return };
        let due: Vec<_> = owned.disconnected.extract_if(.., |(until, _)| *until <= now).collect();
        for (_, connection) in due {
            self.disconnected.remove(&(connection, queue));
            self.command(queue, Command::NodeLost(connection), None, now, topology);
        }
    }

    /// A connection is there again. Queues hear of its end now: later that would be the end of what it has by then.
    pub(super) fn reconnected(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        let all = (connection, QueueId(0))..=(connection, QueueId(u64::MAX));
        while let Some(&(_, queue)) = self.disconnected.range(all.clone()).next() {
            self.disconnected.remove(&(connection, queue));
            let Some(owned) = self.queues.get_mut(&queue) else { continue };
            owned.disconnected.retain(|(_, other)| *other != connection);
            self.work += 1;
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

    pub(super) fn cancel_automatic(&mut self, channel: ChannelRef, now: Timestamp, topology: &Topology) {
        let Some(link) = self.links.get(&channel.connection) else { return };
        let is_automatic = |(holder, queue): &(ConsumerId, QueueId)| {
            link.consumers.contains_key(holder)
                && self.queues.get(queue).is_some_and(|owned| owned.machine.acknowledges_nothing(*holder))
        };
        for (consumer, _) in link.holdings.of_channel(channel.number).filter(is_automatic).collect::<Vec<_>>() {
            self.cancel(consumer, now, topology);
            self.work += 1;
            if self.has_worked_enough() {
                return self.unfinished.push_front(Envelope::CancelAutomatic(channel));
            }
        }
    }

    /// Ends a consumer, and says so to its connection.
    pub(super) fn revoke(&mut self, consumer: ConsumerId, tag: ConsumerTag, now: Timestamp, topology: &Topology) {
        if self.cancel(consumer, now, topology) {
            self.tell(consumer.connection, Event::ConsumerCancelled { consumer, tag });
        }
    }

    pub(super) fn list_consumers(&mut self, queues: &[QueueId], outbox: Arc<Outbox>) {
        let consumers = queues
            .iter()
            .flat_map(|queue| self.consumers_of(*queue, Watched::All).into_iter().map(|view| (*queue, view)));
        let consumers = consumers.collect();
        self.output.events.push((outbox, vec![Event::Internal(Internal::Consumers { consumers })]));
    }

    /// The consumers of a queue or stream, in order of registration.
    pub(super) fn consumers_of(&self, queue: QueueId, watched: Watched) -> Vec<ConsumerView> {
        match self.queues.get(&queue) {
            Some(owned) => owned.machine.consumers_such(|id| watched.has(id)),
            None => self.streams.get(&queue).map(|owned| owned.machine.views(|id| watched.has(id))).unwrap_or_default(),
        }
    }

    /// Takes out a queue that is to hear of the connection's end.
    fn next_queue_of(&mut self, connection: ConnectionId) -> Option<QueueId> {
        let holdings = &mut self.links.get_mut(&connection)?.holdings;
        let mut queues = std::iter::from_fn(|| holdings.take_queue()).inspect(|_| self.work += 1);
        queues.find(|queue| self.queues.contains_key(queue) || self.streams.contains_key(queue))
    }

    /// Keeps what is noted of a connection in proportion to what it has. To be called before it may come to have more.
    pub(super) fn sweep_holdings(&mut self, connection: ConnectionId) {
        let link = self.links.get_mut(&connection).filter(|link| link.holdings.wants_sweep());
        let Some(link) = link else { return };
        let Link { holdings, consumers, .. } = &mut *link;
        self.work += holdings.len();
        let mut readers: BTreeMap<QueueId, BTreeSet<ConsumerId>> = BTreeMap::new();
        let exists = |queue| self.queues.contains_key(&queue) || self.streams.contains_key(&queue);
        holdings.sweep(exists, |holder, queue| {
            let holds = match self.streams.get(&queue) {
                Some(owned) => {
                    readers.entry(queue).or_insert_with(|| owned.machine.known().collect()).contains(&holder)
                }
                None => self.queues.get(&queue).is_some_and(|owned| owned.has(holder)),
            };
            if !holds {
                consumers.remove(&holder);
            }
            holds
        });
        link.sweep_lines();
    }

    /// How much is noted of where connections may have something.
    #[cfg(test)]
    pub(in crate::broker) fn holdings(&self) -> usize {
        self.links.values().map(|link| link.holdings.len() + link.consumers.len()).sum()
    }

    /// Resumes connections that have room again below the limit of a channel, or that of streams: at once, so that what follows an
    /// acknowledgement finds the consumer ready. One that has more than `consumers_max` consumers here is postponed.
    pub(super) fn resume_limited(&mut self, consumers_max: usize, now: Timestamp, topology: &Topology) {
        while let Some(connection) = self.resumed.pop() {
            let consumers = self.links.get(&connection).map_or(0, |link| link.consumers.len());
            // A channel that some queues know to have ended is not to get more from the others.
            if consumers > consumers_max || self.is_ending(connection) {
                self.postponed.insert(connection);
            } else {
                self.output.resumed.push(connection);
                self.resume(connection, now, topology);
            }
        }
    }

    /// Whether the next turn goes on with the end of the connection, or of one of its channels.
    fn is_ending(&self, connection: ConnectionId) -> bool {
        use Envelope::{ChannelDown, ConnectionDown, NodeLost};
        matches!(
            self.unfinished.front(),
            Some(ChannelDown(ChannelRef { connection: one, .. }) | ConnectionDown(one) | NodeLost(one)) if *one == connection
        )
    }

    /// Lets queues try again that this connection's consumers were refused by the gate.
    pub(super) fn resume(&mut self, connection: ConnectionId, now: Timestamp, topology: &Topology) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        let mut round = link.begin_round(|queue| self.streams.contains_key(&queue));
        while let Some((place, queue)) = self.links.get_mut(&connection).and_then(|link| link.next_in(&mut round)) {
            self.resume_in((Some(place), queue), connection, now, topology);
        }
        if self.links.get_mut(&connection).is_some_and(|link| link.end_round(round)) {
            self.resumed.push(connection);
        }
    }

    /// A message is about to come to a queue, where it may be dropped unless somebody takes it at once: consumers whose connections
    /// were postponed do not wait any longer, unless they are too many here as well.
    #[inline]
    pub(super) fn resume_postponed_in(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        if self.postponed.is_empty() {
            return;
        }
        let blocked = self.queues.get(&queue).map(|owned| owned.machine.blocked());
        let blocked = blocked.filter(|blocked| blocked.len() <= RESUMED_AT_ONCE_MAX).into_iter().flatten();
        let connections: BTreeSet<ConnectionId> = blocked.filter(|one| self.postponed.contains(one)).collect();
        for connection in connections {
            self.work += 1;
            self.resume_in((None, queue), connection, now, topology);
            // So it is when the message comes. The round that was postponed ends that.
            self.links.get_mut(&connection).into_iter().for_each(|link| link.begin_asking(queue, None));
        }
    }

    /// Asks a queue, which may have had a place in a line, whether it has something for the connection.
    pub(super) fn resume_in(
        &mut self,
        (place, queue): (Option<Place>, QueueId),
        connection: ConnectionId,
        now: Timestamp,
        topology: &Topology,
    ) {
        self.links.get_mut(&connection).into_iter().for_each(|link| link.begin_asking(queue, place));
        if let Some(owned) = self.queues.get_mut(&queue) {
            let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue);
            owned.machine.apply(now, Command::Resume(connection), &mut gate, &mut self.effects);
            self.after(queue, now, topology);
        } else {
            self.command_stream(queue, Command::Resume(connection), None, now, topology);
        }
        self.links.get_mut(&connection).into_iter().for_each(Link::end_asking);
    }
}
