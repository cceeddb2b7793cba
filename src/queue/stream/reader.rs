//! A consumer of a stream: where it stands, and how much it may still get.

use std::sync::Arc;

use super::filter::Filter;
use super::referral::Replica;
use crate::model::consumer::{ConsumerView, ReaderPosition};
use crate::model::ids::{ConsumerId, Timestamp};
use crate::model::names::ConsumerTag;
use crate::model::stream::{GroupMember, Handle, ReadRequest, ReaderState, Turn};
use crate::queue::Subscription;

/// Where a reader goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// With the message of this offset.
    At(u64),
    /// With the first message of the chunk in which it is.
    ChunkOf(u64),
    /// With the first chunk since then: which one that is, is being looked for.
    Since(Timestamp),
}

/// How a reader takes what there is.
#[derive(Debug)]
pub(super) enum Pace {
    /// One message after the other, and settles each.
    Messages {
        prefetch: u16,
        /// Deliveries that it has not settled.
        unsettled: u64,
    },
    /// By chunks, as clients of the stream protocol do.
    Chunks {
        subscription: Handle,
        /// How many more it takes.
        credit: i64,
        group: Option<GroupMember>,
        turn: Turn,
    },
}

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) id: ConsumerId,
    /// Higher than that of all that came to its stream before.
    pub(super) arrival: u64,
    pub(super) place: Place,
    pub(super) filter: Option<Filter>,
    pub(super) pace: Pace,
    pub(super) replica: Replica,
    /// Its client has ended it, and may still settle what it has.
    pub(super) is_cancelled: bool,
    /// The offset and the cost of the last message that its connection did not take.
    pub(super) refused: (u64, usize),
    view: ConsumerView,
}

impl Reader {
    /// A consumer of AMQP, which held so many deliveries before it came back.
    pub(super) fn of_amqp(subscription: Subscription, place: Place, unsettled: u64) -> Self {
        let filter = Filter::of(&subscription.arguments);
        let Subscription { consumer, tag, prefetch, arguments, .. } = subscription;
        let view = view(consumer, tag, arguments.into());
        let pace = Pace::Messages { prefetch, unsettled };
        Self {
            id: consumer,
            arrival: 0,
            place,
            filter,
            pace,
            replica: Replica::From(0),
            is_cancelled: false,
            refused: (0, 0),
            view: ConsumerView { prefetch, ..view },
        }
    }

    /// It reads no more, and drops what its client has given it: nobody counts that memory from here on.
    pub(super) fn cancel(&mut self) {
        (self.is_cancelled, self.filter, self.view.arguments) = (true, None, Arc::default());
    }

    pub(super) fn of_protocol(ReaderState { request, credit, turn }: ReaderState, place: Place) -> Self {
        let ReadRequest { subscription, consumer, values, match_unfiltered, group, properties, .. } = request;
        Self {
            id: consumer,
            arrival: 0,
            place,
            filter: Filter::new(values, match_unfiltered),
            pace: Pace::Chunks {
                subscription: Handle { id: subscription, serial: consumer.serial },
                credit,
                group,
                turn,
            },
            replica: Replica::From(0),
            is_cancelled: false,
            refused: (0, 0),
            view: ConsumerView {
                no_ack: true,
                ..view(consumer, ConsumerTag::new(&format!("stream.subid-{subscription}")), properties)
            },
        }
    }

    pub(super) fn has_room(&self) -> bool {
        !self.is_cancelled
            && matches!(self.replica, Replica::From(_))
            && match &self.pace {
                Pace::Messages { prefetch, unsettled } => *unsettled < u64::from(*prefetch),
                Pace::Chunks { credit, turn, .. } => *credit > 0 && *turn == Turn::Active,
            }
    }

    /// Deliveries that it has not settled.
    pub(super) fn unsettled(&self) -> u64 {
        if let Pace::Messages { unsettled, .. } = self.pace { unsettled } else { 0 }
    }

    /// The offset at which it stands, as far as that is known.
    pub(super) fn offset(&self) -> Option<u64> {
        match self.place {
            Place::At(offset) | Place::ChunkOf(offset) => Some(offset),
            Place::Since(_) => None,
        }
    }

    /// Its group, and whether it is the one that gets messages.
    pub(super) fn group(&self) -> Option<(&GroupMember, Turn)> {
        match &self.pace {
            Pace::Chunks { group: Some(group), turn, .. } if !self.is_cancelled => Some((group, *turn)),
            _ => None,
        }
    }

    pub(super) fn tag(&self) -> &ConsumerTag {
        &self.view.tag
    }

    /// Where it stands in a stream that has the offsets from `first` to before `end`. One that waits for its turn says then where
    /// it begins.
    pub(super) fn position(&self, (first, end): (u64, u64)) -> Option<ReaderPosition> {
        let is_reading = self.group().is_none_or(|(_, turn)| turn == Turn::Active);
        let next = self.offset().filter(|_| is_reading)?.max(first);
        Some(ReaderPosition { next, lag: end.saturating_sub(next) })
    }

    pub(super) fn view(&self, offsets: (u64, u64)) -> ConsumerView {
        let active = self.group().is_none_or(|(_, turn)| matches!(turn, Turn::Active | Turn::Beginning(_)));
        let reserved = if let Replica::Reading { credit, .. } = self.replica { credit.into() } else { 0 };
        let (unacked, has_room) = (self.unsettled().saturating_sub(reserved), reserved > 0 || self.has_room());
        ConsumerView { active, unacked, has_room, position: self.position(offsets), ..self.view.clone() }
    }
}

fn view(consumer: ConsumerId, tag: ConsumerTag, arguments: Arc<crate::model::table::FieldTable>) -> ConsumerView {
    ConsumerView {
        consumer,
        tag,
        prefetch: 0,
        no_ack: false,
        exclusive: false,
        priority: 0,
        active: true,
        unacked: 0,
        has_room: true,
        timeout_ms: None,
        arguments,
        position: None,
    }
}
