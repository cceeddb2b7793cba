//! What clients of the stream protocol and operators want of a stream, and what they are told.

use std::sync::Arc;

use crate::model::ids::{ConnectionId, MessageIndex, QueueId, Timestamp};
use crate::model::request::{Event, Internal};
use crate::model::stream::{Append, Attachment, Referred, StreamAnswer, StreamEvent, StreamOrder, StreamRefusal};

use super::super::link::LinkGate;
use super::super::origins;
use super::super::outbox::Outbox;
use super::super::topology::Topology;
use super::Shard;
use super::queues::note_consumer;

/// So many entries of the stream protocol are as much work as one envelope.
const ENTRIES_AS_ONE: usize = 16;

impl Shard {
    /// Carries out what a client of the stream protocol wants of a stream.
    pub(super) fn order(
        &mut self,
        connection: ConnectionId,
        queue: QueueId,
        order: StreamOrder,
        now: Timestamp,
        topology: &Topology,
    ) {
        if matches!(order, StreamOrder::Subscribe { .. } | StreamOrder::DeclarePublisher { .. }) {
            self.sweep_holdings(connection);
        }
        if self.is_repeated(connection, queue, &order) {
            if let StreamOrder::Append(Append { serial, publisher, ids, .. }) = order {
                self.tell_durably(
                    connection,
                    Event::Stream(Box::new(StreamEvent::Confirmed { serial, publisher, ids })),
                );
            }
            return;
        }
        if matches!(order, StreamOrder::StoreOffset { .. }) || self.streams.contains_key(&queue) {
            origins::note_order(&mut self.output.origins, connection, queue, &order);
        }
        let Some(owned) = self.streams.get_mut(&queue) else { return self.refuse_order(connection, queue, order) };
        if self.common.tracking.refuses(owned, &order) {
            if let StreamOrder::DeclarePublisher { number, .. } = order {
                let answer = StreamAnswer::Refused(StreamRefusal::Precondition);
                self.tell(connection, Event::Stream(Box::new(StreamEvent::Answer { number, answer })));
            }
            return;
        }
        if matches!(order, StreamOrder::DeclarePublisher { .. } | StreamOrder::Resume(_))
            && let Some(link) = self.links.get_mut(&connection)
        {
            link.holdings.note_queue(queue);
        }
        match &order {
            StreamOrder::Append(append) => {
                self.arriving += append.entries.cost();
                self.output.logged += u64::from(append.entries.messages);
                self.work += append.ids.len() / ENTRIES_AS_ONE;
            }
            StreamOrder::Subscribe { request, .. } => note_consumer(&mut self.links, request.consumer, queue),
            StreamOrder::Holds { consumer, .. } => note_consumer(&mut self.links, *consumer, queue),
            StreamOrder::Resume(Attachment { readers, .. }) => {
                readers.values().for_each(|reader| note_consumer(&mut self.links, reader.request.consumer, queue));
                self.work += readers.len();
            }
            StreamOrder::DeclarePublisher { .. }
            | StreamOrder::DeletePublisher { .. }
            | StreamOrder::Unsubscribe { .. }
            | StreamOrder::Credit { .. }
            | StreamOrder::Acknowledged { .. }
            | StreamOrder::Progress { .. }
            | StreamOrder::StoreOffset { .. }
            | StreamOrder::Regroup { .. }
            | StreamOrder::Ask { .. } => {}
        }
        let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue).for_reading(topology);
        self.work += owned.machine.order((connection, queue), order, now, &mut gate, &mut self.effects);
        self.touch_stream(queue);
        self.after(queue, now, topology);
        self.tell_told(queue);
    }

    /// Whether the node that led before has done it, and the client's node does not know that.
    fn is_repeated(&self, connection: ConnectionId, stream: QueueId, order: &StreamOrder) -> bool {
        self.common.known.as_ref().is_some_and(|known| {
            origins::of_order(connection, stream, order)
                .is_some_and(|(channel, queue, sequence)| known.has(channel, queue, sequence))
        })
    }

    /// There is no such stream. That is told when it stays so: a publisher that went on after all would have a gap.
    fn refuse_order(&mut self, connection: ConnectionId, id: QueueId, order: StreamOrder) {
        let event = match order {
            StreamOrder::Append(Append { serial, publisher, ids, .. }) => StreamEvent::Lost { serial, publisher, ids },
            StreamOrder::DeclarePublisher { number, .. }
            | StreamOrder::Subscribe { number, .. }
            | StreamOrder::Ask { number, .. } => {
                StreamEvent::Answer { number, answer: StreamAnswer::Refused(StreamRefusal::NoStream) }
            }
            StreamOrder::Resume(Attachment { name, .. }) => StreamEvent::Gone { stream: name, id },
            StreamOrder::DeletePublisher { .. }
            | StreamOrder::Unsubscribe { .. }
            | StreamOrder::Credit { .. }
            | StreamOrder::Acknowledged { .. }
            | StreamOrder::Progress { .. }
            | StreamOrder::Regroup { .. }
            | StreamOrder::Holds { .. }
            | StreamOrder::StoreOffset { .. } => return,
        };
        self.holds_verdicts = true;
        self.tell_durably(connection, Event::Stream(Box::new(event)));
    }

    /// Tells connections what a stream has for them.
    pub(super) fn tell_told(&mut self, queue: QueueId) {
        let Some(owned) = self.streams.get_mut(&queue) else { return };
        let name = &owned.definition.name;
        let refer = |(consumer, referral)| Referred { stream: queue, name: name.clone(), consumer, referral };
        let referred: Vec<Referred> = owned.machine.take_referred().into_iter().map(refer).collect();
        for (connection, event) in owned.machine.take_told() {
            let may_go = match &event {
                StreamEvent::Confirmed { .. } => {
                    self.tell_durably(connection, Event::Stream(Box::new(event)));
                    continue;
                }
                StreamEvent::Chunk { chunk, .. } => {
                    self.is_durable_in_stream(queue, MessageIndex(chunk.first + u64::from(chunk.messages)))
                }
                // Clients go on from offsets and sequences that they are told, whatever becomes of this node.
                StreamEvent::Answer { answer: StreamAnswer::Number(_) | StreamAnswer::Statistics(_), .. } => false,
                StreamEvent::Placed { .. } if !connection.is_relayed() => continue,
                // Its node goes on with these offsets, and with the stream of this id, whoever leads.
                StreamEvent::Placed { .. } | StreamEvent::Answer { answer: StreamAnswer::Joined(_), .. } => {
                    !connection.is_relayed()
                }
                StreamEvent::Answer { .. }
                | StreamEvent::Referred { .. }
                | StreamEvent::Nodes(_)
                | StreamEvent::Lost { .. }
                | StreamEvent::Activity { .. }
                | StreamEvent::Overdue { .. }
                | StreamEvent::Gone { .. } => true,
            };
            let event = Event::Stream(Box::new(event));
            if may_go { self.tell(connection, event) } else { self.tell_in_order(connection, event) }
        }
        // They are of what the log has had for a while.
        for referred in referred {
            self.tell(referred.consumer.connection, Event::Referred(Box::new(referred)));
        }
    }

    pub(super) fn list_tracked(&mut self, queue: QueueId, outbox: Arc<Outbox>) {
        let tracked = self.streams.get(&queue).into_iter().flat_map(|owned| owned.machine.tracked());
        let tracked = tracked.map(|(kind, name, value)| (kind, name.to_owned(), value)).collect();
        self.output.events.push((outbox, vec![Event::Internal(Internal::Tracked(tracked))]));
    }

    pub(super) fn list_recent(&mut self, queue: QueueId, from: u64, outbox: Arc<Outbox>) {
        let (first, mut messages) =
            self.streams.get(&queue).map_or((0, Vec::new()), |owned| owned.machine.recent(from));
        // What may not be on the disk yet is nobody's business.
        messages.retain(|(offset, _)| self.is_durable_in_stream(queue, MessageIndex(offset + 1)));
        self.output.events.push((outbox, vec![Event::Internal(Internal::Recent { first, messages })]));
    }
}
