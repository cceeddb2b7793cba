//! What becomes of a command's effects: events for connections, dead letters on their way, the end of a queue.

use std::mem;
use std::sync::Arc;

use crate::model::entity::Queue;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::names::ConsumerTag;
use crate::model::request::{Delivery, Event};
use crate::queue::{Effect, Verdict};

use super::super::envelope::{Envelope, LoadRequest};
use super::super::journal::Held;
use super::super::link::Link;
use super::super::origins;
use super::super::topology::Topology;
use super::Shard;
use super::letters::Dead;
use super::marks::TurnMark;
use super::tickets::Waits;

impl Shard {
    /// Carries out the effects of the last command on `queue`.
    pub(super) fn after(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        self.after_arrival(queue, None, now, topology);
    }

    /// The same after a message came to it, which may have died at once; `waits` then says who waits for its letters.
    pub(super) fn after_arrival(
        &mut self,
        queue: QueueId,
        mut waits: Option<&mut Waits>,
        now: Timestamp,
        topology: &Topology,
    ) {
        self.dirty_unless_last(queue);
        if self.effects.is_empty() {
            return;
        }
        let mut effects = mem::take(&mut self.effects);
        let (mut loads_wait, mut deliveries) = (false, 0_usize);
        for effect in effects.drain(..) {
            match effect {
                Effect::Deliver(delivery) => {
                    if topology.has_tracing {
                        self.trace_delivery(queue, &delivery, now, topology);
                    }
                    self.deliver(queue, delivery);
                    deliveries += 1;
                }
                Effect::DeadLetter { message, reason, deaths, record } => {
                    let owned = self.queues.get_mut(&queue).expect("a message dies in a queue that is there");
                    owned.has_new_letters = true;
                    let queue = Arc::clone(&owned.definition);
                    self.died(
                        Dead { queue, vhost: None, message, deaths, reason, record },
                        waits.as_deref_mut(),
                        now,
                        topology,
                    );
                }
                Effect::Load { indexes, bytes } => {
                    let request = LoadRequest::Messages { queue, size: bytes / indexes.len().max(1) as u64, indexes };
                    loads_wait |=
                        self.queues.get_mut(&queue).is_some_and(|owned| mem::take(&mut owned.has_new_letters));
                    // One that waits for many letters to be routed is to hold up no other queue.
                    if !self.unrouted.has_line(queue) {
                        self.begin_load(queue, bytes);
                    }
                    if loads_wait || self.unrouted.has_line(queue) {
                        self.load_behind_letters(queue, request)
                    } else {
                        self.output.loads.push(request)
                    }
                }
                Effect::Lost { count } => self.output.lost.push((queue, count)),
                Effect::ConsumerCancelled { consumer, tag } => {
                    if let Some(link) = self.links.get_mut(&consumer.connection) {
                        link.consumers.remove(&consumer);
                    }
                    if consumer.connection.is_relayed() {
                        origins::note_cancelled(&mut self.output.origins, consumer);
                    }
                    // Behind the answer to whoever deletes the queue, which may wait for the log; and behind the consumer's own.
                    let event = Event::ConsumerCancelled { consumer, tag };
                    match self.definition(queue).map(|it| it.durable || self.common.is_shared) {
                        Some(true) => self.tell_in_order(consumer.connection, event),
                        Some(false) => self.tell(consumer.connection, event),
                        None => {}
                    }
                }
                Effect::ConsumerTimeout { consumer, ended } => self.consumer_timeout(queue, consumer, ended),
                Effect::Gone => self.remove(queue, None),
            }
        }
        self.effects = effects;
        // The first goes with what has caused it. A command can use up the credit of many connections.
        self.work += deliveries.saturating_sub(1);
    }

    pub(super) fn deliver(&mut self, queue: QueueId, delivery: Delivery) {
        let connection = delivery.consumer.connection;
        if (delivery.durably || self.common.is_shared) && !self.is_free(queue, &delivery) {
            self.tell_in_order(connection, Event::Deliver { queue, delivery });
        } else {
            self.tell(connection, Event::Deliver { queue, delivery });
        }
    }

    /// Whether all is on the disk that a delivery follows from. What came back does not go ahead of the record of its return, or of
    /// the note that its holder has left.
    fn is_free(&mut self, queue: QueueId, delivery: &Delivery) -> bool {
        let Some(owned) = self.queues.get_mut(&queue) else { return self.is_durable_in_stream(queue, delivery.index) };
        let Some(marks) = &mut owned.marks else { return true };
        let has_passed_through = delivery.index.0 > owned.last_record && !delivery.message.is_persistent();
        if !delivery.durably && (has_passed_through || !owned.machine.is_logged(&delivery.message)) {
            // It has no record.
            return true;
        }
        !delivery.redelivered && owned.machine.is_usual(&delivery.message) && marks.allow(delivery.index.0, self.turns)
    }

    /// Adds the verdict on a message without a record to the connection's events. By definitions that come back it might have had one.
    pub(super) fn confirm(&mut self, channel: ChannelRef, sequence: u64, verdict: Verdict) {
        if self.common.uncommitted.any_of_routes() {
            return self.confirm_durably(channel, sequence, verdict);
        }
        let Some(link) = self.links.get_mut(&channel.connection) else { return };
        touch(&mut self.touched, link, channel.connection);
        join_confirm(link.next_events(self.turns), channel, sequence, verdict);
    }

    pub(super) fn consumer_timeout(&mut self, queue: QueueId, consumer: ConsumerId, ended: Option<ConsumerTag>) {
        let options = self.queues.get(&queue).map(|queue| &queue.definition.options);
        let timeout_ms = options.and_then(|options| options.consumer_timeout_ms).unwrap_or_default();
        if ended.is_some()
            && let Some(link) = self.links.get_mut(&consumer.connection)
        {
            link.consumers.remove(&consumer);
        }
        self.tell(consumer.connection, Event::ConsumerTimeout { consumer, timeout_ms, ended });
    }

    /// Puts a message the broker itself publishes on its way.
    pub(super) fn forward(&mut self, shard: u16, envelope: Envelope) {
        if shard == self.index {
            self.own_change += 1;
            self.own.push_back(envelope);
        } else {
            self.sent[usize::from(shard)] = true;
            self.has_sent = true;
            self.sent_in_turn += 1;
            self.output.remote[usize::from(shard)].push(envelope);
        }
    }

    pub(super) fn tell(&mut self, connection: ConnectionId, event: Event) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        touch(&mut self.touched, link, connection);
        link.next_events(self.turns).push(event);
    }

    /// Tells once everything so far is durable.
    pub(super) fn tell_durably(&mut self, connection: ConnectionId, event: Event) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        touch(&mut self.touched, link, connection);
        link.held.push(event);
    }

    /// The same, and nothing that the connection is told later overtakes it.
    pub(super) fn tell_in_order(&mut self, connection: ConnectionId, event: Event) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        touch(&mut self.touched, link, connection);
        link.next_held(self.turns).push(event);
    }

    /// Tells something about a queue: of a durable one not before what is said of it is durable.
    pub(super) fn answer(&mut self, queue: &Queue, connection: ConnectionId, event: Event) {
        if queue.durable || self.common.is_shared {
            self.tell_durably(connection, event)
        } else {
            self.tell(connection, event)
        }
    }

    /// Gives every connection its events, as one batch.
    pub(super) fn hand_out(&mut self) {
        let mut touched = mem::take(&mut self.touched);
        touched.drain(..).for_each(|connection| self.hand_out_to(connection));
        self.touched = touched;
        self.output.submission.held.turn = Some(TurnMark::new(&self.durable, self.turns.current));
    }

    /// The same for one. In the middle of a turn only for one that ends: what is told later could overtake it.
    pub(super) fn hand_out_to(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        link.book();
        if !link.events.is_empty() {
            let spare = self.output.spare.pop().unwrap_or_default();
            let events = mem::replace(&mut link.events, spare);
            self.output.events.push((Arc::clone(&link.outbox), events));
        }
        if !link.held.is_empty() {
            let Held { events, .. } = &mut self.output.submission.held;
            events.push((Arc::clone(&link.outbox), mem::take(&mut link.held)));
        }
    }
}

/// Notes that a link has, or is about to have, something to hand out.
pub(super) fn touch(touched: &mut Vec<ConnectionId>, link: &Link, connection: ConnectionId) {
    if link.events.is_empty() && link.held.is_empty() {
        touched.push(connection);
    }
}

/// Adds a verdict to a list of events, joining runs.
pub(super) fn join_confirm(events: &mut Vec<Event>, channel: ChannelRef, sequence: u64, verdict: Verdict) {
    let confirmed = verdict == Verdict::Confirmed;
    if let Some(Event::Confirm { channel: same, last, confirmed: as_well, .. }) = events.last_mut()
        && *same == channel
        && *as_well == confirmed
        && *last + 1 == sequence
    {
        *last = sequence;
        return;
    }
    events.push(Event::Confirm { channel, first: sequence, last: sequence, confirmed });
}
