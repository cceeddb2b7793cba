//! What the next node that leads has to know of a client of the stream protocol: its publishers, where its readers stand, and all that
//! is under way. It follows from the requests and events that pass, so it is what the client knows, whatever the last leader knew.

use std::collections::{BTreeMap, VecDeque};

use super::kept::Kept;
use crate::model::ids::{QueueId, Timestamp};
use crate::model::names::QueueName;
use crate::model::request::Request;
use crate::model::stream::{
    Append, Attachment, Handle, OffsetSpec, ReaderState, StreamAnswer, StreamAsk, StreamEvent, StreamOrder, Turn,
};

/// Bytes that a request takes while it is kept, besides what it carries.
const REQUEST_COST: usize = 256;

/// A request that the log may not have.
#[derive(Debug)]
struct Sent<T> {
    /// When it was sent first.
    at: Timestamp,
    /// Bytes that it counts for.
    cost: usize,
    what: T,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// None is empty.
    attachments: BTreeMap<QueueId, Attachment>,
    /// The streams of all readers, by their serials.
    streams_of: BTreeMap<u32, QueueId>,
    /// By their serials.
    appends: BTreeMap<u64, Sent<(QueueId, Append)>>,
    /// Offsets that were stored, with the numbers of their requests.
    offsets: VecDeque<Sent<(u32, StreamAsk)>>,
    /// What waits for an answer, with its number. Nothing comes behind it.
    asked: Option<(u32, StreamAsk)>,
    /// Publishers or readers may have come or gone, or have other turns.
    has_changed: bool,
}

impl Streams {
    pub(super) fn note_ask(&mut self, number: u32, ask: &StreamAsk, now: Timestamp, kept: &mut Kept) {
        match ask {
            StreamAsk::StoreOffset { stream, reference, .. } => {
                let cost = REQUEST_COST + stream.as_str().len() + reference.len();
                kept.add(cost);
                self.offsets.push_back(Sent { at: now, cost, what: (number, ask.clone()) });
            }
            // Each node that begins to lead is asked that anyway.
            StreamAsk::CheckAgain { .. } => {}
            _ => self.asked = Some((number, ask.clone())),
        }
    }

    pub(super) fn note_order(&mut self, stream: QueueId, order: &StreamOrder, now: Timestamp, kept: &mut Kept) {
        self.has_changed |= !matches!(order, StreamOrder::Append(_) | StreamOrder::Credit { .. });
        match order {
            StreamOrder::Append(append) => {
                let cost = REQUEST_COST + append.entries.cost() + size_of_val(&append.ids[..]);
                kept.add(cost);
                self.appends.insert(append.serial, Sent { at: now, cost, what: (stream, append.clone()) });
            }
            StreamOrder::DeletePublisher { publisher } => self.detach(stream, |it| _ = it.publishers.remove(publisher)),
            StreamOrder::Unsubscribe { consumer } => self.end_reader(consumer.serial),
            StreamOrder::Credit { consumer, credit } => {
                self.change_reader(consumer.serial, |reader| reader.credit += i64::from(*credit));
            }
            StreamOrder::Acknowledged { consumer, from } => self.change_reader(consumer.serial, |reader| {
                if let Some(turn) = reader.turn.acknowledged() {
                    let from = from.filter(|_| matches!(turn, Turn::Active));
                    (reader.turn, reader.request.from) = (turn, from.unwrap_or(reader.request.from));
                }
            }),
            StreamOrder::DeclarePublisher { .. }
            | StreamOrder::Subscribe { .. }
            | StreamOrder::Progress { .. }
            | StreamOrder::StoreOffset { .. }
            | StreamOrder::Ask { .. }
            | StreamOrder::Resume(_)
            | StreamOrder::Regroup { .. }
            | StreamOrder::Holds { .. } => unreachable!("front ends give no such orders"),
        }
    }

    /// The client is about to be told this.
    pub(super) fn hear(&mut self, event: &StreamEvent, now: Timestamp, kept: &mut Kept) {
        self.has_changed |= matches!(event, StreamEvent::Activity { .. } | StreamEvent::Gone { .. });
        match event {
            StreamEvent::Answer { number, answer } => self.answered(*number, answer),
            StreamEvent::Confirmed { serial, .. } | StreamEvent::Lost { serial, .. } => {
                kept.remove(self.appends.remove(serial).map_or(0, |sent| sent.cost));
            }
            StreamEvent::Chunk { subscription, chunk, .. } => self.change_reader(subscription.serial, |reader| {
                reader.request.from = OffsetSpec::At(chunk.first + u64::from(chunk.messages));
                reader.credit -= 1;
            }),
            StreamEvent::Placed { subscription, from, group } => match &mut self.asked {
                Some((_, StreamAsk::Subscribe { request, .. })) if request.consumer.serial == subscription.serial => {
                    (request.from, request.group) = (*from, group.clone());
                }
                _ => self.change_reader(subscription.serial, |reader| reader.request.from = *from),
            },
            StreamEvent::Activity { subscription, is_active } => self.change_reader(subscription.serial, |reader| {
                reader.turn = if *is_active { Turn::Beginning(now) } else { Turn::Ending(now) };
            }),
            StreamEvent::Overdue { subscription } => self.end_reader(subscription.serial),
            StreamEvent::Gone { id, .. } => {
                self.attachments.remove(id);
                self.streams_of.retain(|_, stream| stream != id);
            }
            StreamEvent::Referred { .. } | StreamEvent::Nodes(_) => {}
        }
    }

    pub(super) fn answered(&mut self, number: u32, answer: &StreamAnswer) {
        let asked = self.asked.take_if(|(asked, _)| *asked == number);
        let (Some((_, ask)), StreamAnswer::Joined(id)) = (asked, answer) else { return };
        if let StreamAsk::DeclarePublisher { publisher, stream, reference } = ask {
            self.attach(*id, stream).publishers.insert(publisher, reference);
        } else if let StreamAsk::Subscribe { stream, request, .. } = ask {
            self.streams_of.insert(request.consumer.serial, *id);
            self.attach(*id, stream).readers.insert(request.consumer.serial, (*request).into());
        }
    }

    fn attach(&mut self, stream: QueueId, name: QueueName) -> &mut Attachment {
        self.has_changed = true;
        let (publishers, readers) = Default::default();
        self.attachments.entry(stream).or_insert(Attachment { name, publishers, readers })
    }

    fn detach(&mut self, stream: QueueId, remove: impl FnOnce(&mut Attachment)) {
        let Some(attachment) = self.attachments.get_mut(&stream) else { return };
        remove(attachment);
        if attachment.publishers.is_empty() && attachment.readers.is_empty() {
            self.attachments.remove(&stream);
        }
    }

    fn end_reader(&mut self, serial: u32) {
        if let Some(stream) = self.streams_of.remove(&serial) {
            self.detach(stream, |it| _ = it.readers.remove(&serial));
        }
    }

    /// Unless it has ended.
    fn change_reader(&mut self, serial: u32, change: impl FnOnce(&mut ReaderState)) {
        let attachment = self.streams_of.get(&serial).and_then(|stream| self.attachments.get_mut(stream));
        if let Some(reader) = attachment.and_then(|it| it.readers.get_mut(&serial)) {
            change(reader);
        }
    }

    /// The subscription of a reader, unless it has ended.
    pub(super) fn handle_of(&self, serial: u32) -> Option<Handle> {
        let reader = self.attachments.get(self.streams_of.get(&serial)?)?.readers.get(&serial)?;
        Some(Handle { id: reader.request.subscription, serial })
    }

    /// Whether more than numbers has changed for listings since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// How many stored offsets the log may not have.
    pub(super) fn unsynced(&self) -> usize {
        self.offsets.len()
    }

    /// It has the first so many.
    pub(super) fn synced(&mut self, count: usize, kept: &mut Kept) {
        kept.remove(self.offsets.drain(..count).map(|sent| sent.cost).sum());
        // Nothing counts the room that they leave.
        self.offsets.shrink_to(2 * self.offsets.len());
    }

    /// When the oldest was sent of what the log may not have.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        let append = self.appends.values().next().map(|sent| sent.at);
        append.into_iter().chain(self.offsets.front().map(|sent| sent.at)).min()
    }

    /// What the node that led may or may not have done, and the next one cannot do in its place.
    pub(super) fn doubt(&self) -> Option<String> {
        match &self.asked.as_ref()?.1 {
            StreamAsk::Delete { stream } => Some(format!("deleted stream '{stream}'")),
            StreamAsk::DeleteSuper { name } => Some(format!("deleted super stream '{name}'")),
            _ => None,
        }
    }

    pub(super) fn has_readers(&self) -> bool {
        !self.streams_of.is_empty()
    }

    /// Whether nothing that it has written is under way, and none of its readers takes turns with others.
    pub(super) fn only_reads(&self) -> bool {
        let mut readers = self.attachments.values().flat_map(|it| it.readers.values());
        self.oldest().is_none() && self.doubt().is_none() && readers.all(|reader| reader.request.group.is_none())
    }

    /// What a node that begins to lead is told before anybody goes on. Who takes over from a reader asks for its offset then.
    pub(super) fn had(&self) -> impl Iterator<Item = Request> {
        let attachments = self.attachments.iter().map(|(id, it)| order(*id, StreamOrder::Resume(it.clone())));
        attachments.chain(self.offsets.iter().map(|sent| ask(sent.what.clone())))
    }

    /// What it is told afterwards.
    pub(super) fn under_way(&self) -> Vec<Request> {
        let again = |(stream, append): &(QueueId, Append)| order(*stream, StreamOrder::Append(append.clone()));
        let mut requests: Vec<Request> = self.appends.values().map(|sent| again(&sent.what)).collect();
        for (&stream, Attachment { publishers, readers, .. }) in &self.attachments {
            let members = readers.values().filter(|reader| reader.request.group.is_some());
            requests.extend(members.map(|it| order(stream, StreamOrder::Regroup { consumer: it.request.consumer })));
            let publishers = publishers.keys().copied().collect();
            let readers = readers.values().map(|reader| reader.request.consumer).collect();
            requests.push(ask((0, StreamAsk::CheckAgain { stream, publishers, readers })));
        }
        requests.extend(self.asked.clone().map(ask));
        requests
    }
}

fn order(stream: QueueId, order: StreamOrder) -> Request {
    Request::OrderOfStream { stream, order: Box::new(order) }
}

fn ask((number, ask): (u32, StreamAsk)) -> Request {
    Request::AskOfStreams { number, ask: Box::new(ask) }
}
