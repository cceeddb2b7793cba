//! Readers that are behind, and whose own node has a replica: they are referred to it. The stream keeps their place and their
//! credit; the other node reads its own disk, and says how far it has come.
//!
//! ```text
//! the stream ── Referral: from, to, credit ──► the reader's node ── chunks ──► the reader
//!            ◄── Progress: next, chunks ──────
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use super::Chunk;
use super::filter::Filter;
use super::reader::{Pace, Place, Reader};
use crate::model::stream::{ChunkDelivery, Progress, Referral, StreamEvent};

/// Messages for which a node is not asked after it had nothing: it is catching up, damaged or busy, and to ask it for each chunk would
/// only slow the reader.
const UNASKED: u64 = 16 * 1024;

/// Whether a reader's node reads for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replica {
    None,
    /// It is asked for what comes from this offset on.
    From(u64),
    /// It was asked for these offsets, and has not said how far it has come.
    Reading {
        from: u64,
        to: u64,
    },
}

/// Refers a reader to its node for the offsets from one to before another, if that may have them.
pub(super) fn refer(reader: &mut Reader, (from, to): (u64, u64)) -> Option<StreamEvent> {
    let Pace::Chunks { subscription, credit, replica, .. } = &mut reader.pace else { return None };
    if from >= to || !matches!(*replica, Replica::From(first) if first <= from) {
        return None;
    }
    (*replica, reader.place) = (Replica::Reading { from, to }, Place::At(from));
    let (values, match_unfiltered) = reader.filter.as_ref().map(Filter::parts).unwrap_or_default();
    let referral = Referral { from, to, credit: u16::try_from(*credit).unwrap_or(u16::MAX), values, match_unfiltered };
    Some(StreamEvent::Referred { subscription: *subscription, consumer: reader.id, referral })
}

/// A reader's node has said how far it has come, in a stream whose first offset is this one by now. Whether it was asked.
pub(super) fn note(reader: &mut Reader, progress: &Progress, first: u64) -> bool {
    let Pace::Chunks { credit, replica, .. } = &mut reader.pace else { return false };
    let Replica::Reading { from, to } = *replica else { return false };
    *credit -= i64::from(progress.chunks);
    let is_in_vain = progress.next <= from && from >= first;
    *replica = Replica::From(if is_in_vain { to.min(from + UNASKED) } else { 0 });
    // A member of a group may have chosen another place meanwhile.
    if reader.place == Place::At(from) {
        reader.place = Place::At(progress.next.clamp(from, to));
    }
    true
}

/// What a reader gets of chunks that its node has read, which are taken off. It ends where one is missing.
pub fn follow(referral: &Referral, chunks: &mut VecDeque<Arc<Chunk>>) -> (Vec<ChunkDelivery>, Progress) {
    let filter = Filter::new(referral.values.clone(), referral.match_unfiltered);
    let (mut deliveries, mut progress) = (Vec::new(), Progress { next: referral.from, ..Progress::default() });
    while progress.chunks < referral.credit
        && progress.next < referral.to
        && chunks.front().is_some_and(|chunk| chunk.has(progress.next))
        && let Some(chunk) = chunks.pop_front()
    {
        progress.next = chunk.end();
        if filter.as_ref().is_none_or(|filter| filter.may_want(&chunk)) {
            let delivery = chunk.delivery();
            progress.chunks += 1;
            progress.messages += u64::from(delivery.messages);
            progress.bytes += delivery.length() as u64;
            progress.last = chunk.end() - 1;
            deliveries.push(delivery);
        }
    }
    (deliveries, progress)
}
