//! Readers that are behind, and whose own node has a replica: they are referred to it. The stream keeps their place and their
//! credit; the other node reads its own disk, and says how far it has come.
//!
//! ```text
//! the stream ── Referral: from, to, credit ──► the reader's node ── chunks or messages ──► the reader
//!            ◄── Progress: next, deliveries ──
//! ```
//! Every referral is answered, also when its reader has ended meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::filter::Filter;
use super::reader::{Pace, Place, Reader};
use super::{AckMode, Chunk, Gate, Stream};
use crate::model::ids::{ConsumerId, MessageIndex};
use crate::model::request::{Delivery, SettleOutcome};
use crate::model::stream::{ChunkDelivery, Progress, Referral, Referred};

/// Messages for which a node is not asked after it had nothing: it is catching up, damaged or busy, and to ask it for each chunk would
/// only slow the reader.
const UNASKED: u64 = 16 * 1024;
/// Messages of one referral for a client of AMQP, and their bytes: with so many no more is added.
const MESSAGES_MAX: u16 = 1024;
const BYTES_MAX: u64 = 1 << 20;

/// Whether a reader's node reads for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replica {
    /// It may be asked for what comes from this offset on.
    From(u64),
    /// It was asked for these offsets and so many deliveries, and has not said how far it has come.
    Reading { from: u64, to: u64, credit: u16 },
}

impl Stream {
    /// Refers a reader that has room to its node, if it stands before what is in memory and that may have it. If there is
    /// nothing else to be done for it, how much work that was.
    pub(super) fn refer(&mut self, place: usize, from: u64, gate: &mut impl Gate) -> Option<usize> {
        let (to, last_chunk) = (self.recent_first(), self.last_chunk());
        let reader = &mut self.readers[place];
        let may_have = from < to && matches!(reader.replica, Replica::From(first) if first <= from);
        if !may_have || !matches!(reader.place, Place::At(_)) || !gate.has_replica(reader.id) {
            return None;
        }
        let credit = reserve(reader, gate);
        if credit > 0 {
            (reader.replica, reader.place) = (Replica::Reading { from, to, credit }, Place::At(from));
            let (values, match_unfiltered) = reader.filter.as_ref().map(Filter::parts).unwrap_or_default();
            self.referred.push((reader.id, Referral { from, to, credit, values, match_unfiltered, last_chunk }));
        }
        // Deliveries of AMQP are reserved one by one.
        Some(if matches!(reader.pace, Pace::Messages { .. }) { credit.into() } else { 1 })
    }

    /// Referrals for connections, to be told behind what else they are.
    pub fn take_referred(&mut self) -> Vec<(ConsumerId, Referral)> {
        std::mem::take(&mut self.referred)
    }

    /// A reader's node has said how far it has come. The end of the turn goes on from there.
    pub(super) fn note_progress(&mut self, consumer: ConsumerId, progress: &Progress, gate: &mut impl Gate) {
        let Some(place) = self.readers.place_of(consumer) else { return };
        let reader = &mut self.readers[place];
        let Replica::Reading { from, to, credit } = reader.replica else { return };
        let is_in_vain = progress.next <= from && from >= self.first;
        reader.replica = Replica::From(if is_in_vain { to.min(from + UNASKED) } else { 0 });
        // A member of a group may have chosen another place meanwhile.
        if reader.place == Place::At(from) {
            reader.place = Place::At(progress.next.clamp(from, to));
        }
        self.tally.delivered += progress.messages;
        let used = progress.deliveries.min(credit);
        match &mut reader.pace {
            Pace::Chunks { credit, .. } => *credit -= i64::from(used),
            Pace::Messages { .. } => {
                self.tally.delivered_singly += progress.messages;
                self.settle(consumer, (credit - used).into(), SettleOutcome::Requeue, gate);
            }
        }
    }
}

/// How many deliveries a reader's node may make. Those of AMQP count as made until it says otherwise: so all limits of the
/// connection hold, however many readers are referred at once.
fn reserve(reader: &mut Reader, gate: &mut impl Gate) -> u16 {
    match &mut reader.pace {
        Pace::Chunks { credit, .. } => u16::try_from(*credit).unwrap_or(u16::MAX),
        Pace::Messages { prefetch, unsettled } => {
            let mut credit = 0;
            while credit < MESSAGES_MAX && *unsettled < u64::from(*prefetch) && gate.admits_copy(reader.id, 0) {
                gate.spend(reader.id, 0, AckMode::Manual);
                (credit, *unsettled) = (credit + 1, *unsettled + 1);
            }
            credit
        }
    }
}

fn filter_of(referral: &Referral) -> Option<Filter> {
    Filter::new(referral.values.iter().map(|value| Bytes::copy_from_slice(value)).collect(), referral.match_unfiltered)
}

/// The first of some chunks, if a reader is to go on with it.
fn next_of(referral: &Referral, progress: &Progress, chunks: &VecDeque<Arc<Chunk>>) -> Option<Arc<Chunk>> {
    let goes_on = progress.deliveries < referral.credit && progress.next < referral.to;
    chunks.front().filter(|chunk| goes_on && chunk.has(progress.next)).cloned()
}

/// What a client of the stream protocol gets of chunks that its node has read, which are taken off. It ends where one is missing.
pub fn chunks_for(referral: &Referral, chunks: &mut VecDeque<Arc<Chunk>>) -> (Vec<ChunkDelivery>, Progress) {
    let (filter, mut deliveries, mut progress) = (filter_of(referral), Vec::new(), Progress::none(referral));
    while let Some(chunk) = next_of(referral, &progress, chunks) {
        if filter.as_ref().is_none_or(|filter| filter.may_want(&chunk)) {
            let delivery = chunk.delivery(referral.last_chunk);
            progress.add(delivery.messages.into(), delivery.length() as u64, chunk.end() - 1);
            deliveries.push(delivery);
        }
        progress.next = chunk.end();
        chunks.pop_front();
    }
    (deliveries, progress)
}

/// The same for a client of AMQP; a chunk of which it has more to get stays.
pub fn messages_for(referred: &Referred, chunks: &mut VecDeque<Arc<Chunk>>) -> (Vec<Delivery>, Progress) {
    let Referred { name, consumer, referral, .. } = referred;
    let (filter, mut deliveries, mut progress) = (filter_of(referral), Vec::new(), Progress::none(referral));
    while let Some(chunk) = next_of(referral, &progress, chunks) {
        if filter.as_ref().is_none_or(|filter| filter.may_want_messages(&chunk)) {
            let messages = chunk.messages_from(name.as_str(), progress.next);
            for (offset, message) in messages.filter(|(_, it)| filter.as_ref().is_none_or(|by| by.wants_of(&chunk, it)))
            {
                if progress.deliveries == referral.credit || progress.bytes >= BYTES_MAX {
                    return (deliveries, Progress { next: offset, ..progress });
                }
                progress.add(1, message.cost() as u64, offset);
                deliveries.push(Delivery {
                    consumer: *consumer,
                    index: MessageIndex(offset + 1),
                    // The node that leads has spent no credit on it.
                    cost: 0,
                    redelivered: false,
                    durably: false,
                    is_of_stream: true,
                    message: message.into_owned(),
                });
            }
        }
        progress.next = chunk.end();
        chunks.pop_front();
    }
    (deliveries, progress)
}
