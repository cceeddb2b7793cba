//! A client of a node without a majority. If it has nothing that only a leader can know of, it speaks with the node's stand-in, until it
//! wants something that this turns away. From there on it is as if that broker had died: what was asked is asked of the next one.

use std::collections::BTreeMap;

use super::super::channel::{Channel, removal_of};
use super::{Leading, OFFSET, RemoteSession, begin_at};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::{ChannelRef, ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::request::{Ask, ConsumeRequest, Event};
use crate::model::table::FieldValue;

/// How a stand-in has turned a client away.
#[derive(Debug)]
pub(super) enum Refusal {
    /// With the answer to what a channel had asked.
    Answered(ChannelRef, Exception),
    Closed(String),
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct StandingIn {
    /// See [`RemoteSession::is_detached`].
    pub(super) is_detached: bool,
    pub(super) refusal: Option<Refusal>,
    /// For a broker that has no claim of the client: its readers' streams, and how many deliveries each holds; by serial.
    unsettled: BTreeMap<u32, (QueueId, u64)>,
}

impl StandingIn {
    /// Whether the client is not to hear what a stand-in says: a refusal, or anything behind one. Nor an alarm: a publisher is to be
    /// turned away, and not to wait for its end.
    pub(super) fn holds_back(&mut self, event: &Event) -> bool {
        if self.refusal.is_none() {
            self.refusal = match event {
                Event::Exception { channel: Some(channel), exception }
                    if exception.code == ReplyCode::InternalError =>
                {
                    Some(Refusal::Answered(*channel, exception.clone()))
                }
                Event::ForceClose { text } => Some(Refusal::Closed(text.clone())),
                _ => None,
            };
        }
        self.refusal.is_some() || matches!(event, Event::Blocked { .. })
    }

    /// How a consumer goes on with the next broker.
    pub(super) fn ask_for(&self, request: ConsumeRequest) -> Ask {
        match self.unsettled.get(&request.consumer.serial) {
            Some(&(stream, unsettled)) => Ask::ReadOn { request, stream, unsettled },
            None => Ask::Consume(request),
        }
    }
}

impl RemoteSession {
    /// Whether a stand-in may serve the client, which holds these deliveries: it reads streams at most, and nothing is in doubt.
    #[must_use]
    pub fn needs_no_leader(&self, mut deliveries: impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)>) -> bool {
        if self.is_turned_away() || self.is_closing {
            return false;
        }
        let reads_stream = |consumer: ConsumerId| self.offsets.contains_key(&consumer.serial);
        // It may be asked again of the very broker that has done it, and has sent messages of a queue into a dead link.
        let takes_or_settles = |ask: &Ask| match ask {
            Ask::Consume(request) => request.arguments.find(OFFSET).is_none(),
            other => matches!(other, Ask::Get { .. } | Ask::Commit { .. } | Ask::Recover { .. }),
        };
        let only_reads = |channel: &Channel| {
            channel.publishes.last().is_none()
                && channel.unasked.last().is_none()
                && channel.consumers.values().all(|request| reads_stream(request.consumer))
                && channel.asked.as_ref().is_none_or(|ask| removal_of(ask).is_none() && !takes_or_settles(ask))
        };
        self.is_detached()
            || !self.may_own_queues
                && self.streams.only_reads()
                && self.channels.values().all(only_reads)
                && deliveries.all(|(_, consumer, _)| reads_stream(consumer))
                && self.settled.iter().chain(self.later_settlements()).all(|it| reads_stream(it.consumer))
    }

    /// Lets a client that [needs no leader](Self::needs_no_leader) give up what the last one has of it, so that it can go on with that very one.
    pub fn detach(&mut self) {
        self.standing_in.is_detached = true;
    }

    /// Whether it has done that, or the last broker that it has met is a stand-in. Then no leader has done anything for it that it does not
    /// know of, or might repeat, and it holds nothing that others could have got.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        self.standing_in.is_detached
    }

    /// Whether a stand-in has said that it needs a node that leads. It is to part from that one.
    #[must_use]
    pub fn is_turned_away(&self) -> bool {
        self.standing_in.refusal.is_some()
    }

    /// What the client is told if no node comes to lead, and the text of that.
    #[must_use]
    pub fn refusal(&self) -> Option<(Event, &str)> {
        Some(match self.standing_in.refusal.as_ref()? {
            Refusal::Answered(channel, exception) => {
                (Event::Exception { channel: Some(*channel), exception: exception.clone() }, &exception.text)
            }
            Refusal::Closed(text) => (Event::ForceClose { text: text.clone() }, text),
        })
    }

    /// Whether the client has a consumer, or a reader of the stream protocol.
    #[must_use]
    pub fn reads(&self) -> bool {
        self.streams.has_readers() || self.channels.values().any(|channel| !channel.consumers.is_empty())
    }

    /// See [`Event::Reads`], which comes before the answer.
    pub(super) fn note_reader(&mut self, consumer: ConsumerId, stream: QueueId, since: Option<Timestamp>) {
        self.readers.insert(consumer.serial, stream);
        let Some(since) = since else { return };
        for channel in self.channels.values_mut().filter(|channel| channel.reference.number == consumer.channel) {
            let asked = if let Some(Ask::Consume(request)) = &mut channel.asked { Some(request) } else { None };
            let known = channel.consumers.get_mut(&consumer.serial).map(AsMut::as_mut);
            let readers = asked.into_iter().chain(known).filter(|it| it.consumer == consumer);
            readers.for_each(|reader| begin_at(reader, FieldValue::Timestamp(since.0 / 1000)));
        }
    }

    /// A stand-in takes no claims, and the broker behind it may have given this client's up long ago.
    pub(super) fn count_unsettled(&mut self, deliveries: impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)>) {
        let mut unsettled = BTreeMap::new();
        if self.leading == Leading::Nobody || self.is_detached() {
            unsettled.extend(self.readers.iter().map(|(serial, stream)| (*serial, (*stream, 0))));
            let later = self.later_settlements().map(|it| (it.consumer, it.indexes.len() as u64));
            for (consumer, more) in deliveries.map(|(_, consumer, _)| (consumer, 1)).chain(later) {
                unsettled.entry(consumer.serial).and_modify(|(_, count)| *count += more);
            }
        }
        self.standing_in.unsettled = unsettled;
    }
}
