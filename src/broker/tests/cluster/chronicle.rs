//! The oracle's part for the stream that clients of the stream protocol have to themselves.

use std::collections::BTreeMap;

use super::oracle::Number;
use crate::model::ids::ConnectionId;
use crate::model::stream::{ChunkDelivery, Entries, FilterValues};

pub(super) const STREAM: &str = "chronicle";
/// Bytes of a message, and of its entry.
const BODY: u8 = 64;
pub(super) const ENTRY: usize = 4 + BODY as usize;

#[derive(Debug)]
struct Appended {
    publisher: ConnectionId,
    is_confirmed: bool,
    offset: Option<u64>,
}

/// The offset that all store under one name. Another client stores a higher one only when the last was seen: so nothing but a
/// repeat or a loss makes it go back.
#[derive(Default)]
struct Mark {
    name: usize,
    stored: u64,
    seen: u64,
    /// Who has stored what nobody has seen yet.
    owner: Option<ConnectionId>,
}

#[derive(Default)]
pub(super) struct Chronicle {
    messages: BTreeMap<Number, Appended>,
    /// By offset.
    places: BTreeMap<u64, Number>,
    mark: Mark,
}

impl Chronicle {
    pub(super) fn publish(&mut self, publisher: ConnectionId, count: u16) -> (Vec<Number>, Entries) {
        let ids: Vec<Number> = (self.last() + 1..).take(count.into()).collect();
        self.messages.extend(ids.iter().map(|id| (*id, Appended { publisher, is_confirmed: false, offset: None })));
        let bytes = ids.iter().copied().flat_map(entry).collect();
        let values = FilterValues { hashes: Vec::new(), has_unfiltered: true };
        (ids, Entries { bytes, count, messages: count.into(), values })
    }

    pub(super) fn last(&self) -> Number {
        self.messages.len() as u64
    }

    pub(super) fn confirm(&mut self, ids: &[Number]) {
        ids.iter().for_each(|id| self.messages.get_mut(id).unwrap().is_confirmed = true);
    }

    pub(super) fn see(&mut self, chunk: &ChunkDelivery) {
        assert_eq!(chunk.length(), ENTRY * chunk.messages as usize, "a chunk is not whole");
        for (offset, bytes) in (chunk.first..).zip(chunk.pieces.concat().chunks(ENTRY)) {
            let number = Number::from_be_bytes(*bytes.last_chunk().unwrap());
            assert!(bytes == entry(number), "{number} is not what was appended");
            let first = *self.messages.get_mut(&number).unwrap().offset.get_or_insert(offset);
            assert!(first == offset, "{number} was appended twice: at {first} and {offset}");
            assert!(*self.places.entry(offset).or_insert(number) == number, "offset {offset} was another message");
        }
    }

    /// As far as it was seen.
    pub(super) fn end(&self) -> u64 {
        self.places.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// Likewise.
    pub(super) fn newest_before(&self, offset: u64) -> Number {
        self.places.range(..offset).map(|(_, number)| *number).max().unwrap_or(0)
    }

    /// The name and the offset that a client may store now.
    pub(super) fn store(&mut self, client: ConnectionId) -> Option<(usize, u64)> {
        (*self.mark.owner.get_or_insert(client) == client).then(|| {
            self.mark.stored += 1;
            (self.mark.name, self.mark.stored)
        })
    }

    /// The name, and what a client has to be told at least if it asks now.
    pub(super) fn least_offset(&self, client: ConnectionId) -> (usize, u64) {
        (self.mark.name, if self.mark.owner == Some(client) { self.mark.stored } else { self.mark.seen })
    }

    pub(super) fn see_offset(&mut self, name: usize, least: u64, offset: u64) {
        assert!(offset >= least, "a stored offset goes back from {least} to {offset}");
        if name == self.mark.name {
            self.mark.seen = self.mark.seen.max(offset);
            self.mark.owner.take_if(|_| offset == self.mark.stored);
        }
    }

    /// What a client has stored before it went may arrive at any time, or never: the others go on under a new name.
    pub(super) fn leave(&mut self, client: ConnectionId) {
        if self.mark.owner == Some(client) {
            self.mark = Mark { name: self.mark.name + 1, ..Mark::default() };
        }
    }

    /// All was read. Of each publisher the stream has what it sent up to some point, in that order, and all that was confirmed.
    pub(super) fn check_rest(&self) {
        let mut latest = BTreeMap::new();
        for (number, message) in &self.messages {
            assert!(message.offset.is_some() || !message.is_confirmed, "the confirmed append of {number} is lost");
            let offset = message.offset.unwrap_or(u64::MAX);
            let before = latest.insert(message.publisher, offset);
            assert!(before <= Some(offset), "{number} was appended out of order: {message:?} behind {before:?}");
        }
    }
}

fn entry(number: Number) -> [u8; ENTRY] {
    let mut entry = [number.to_le_bytes()[0]; ENTRY];
    entry[..4].copy_from_slice(&[0, 0, 0, BODY]);
    entry[ENTRY - 8..].copy_from_slice(&number.to_be_bytes());
    entry
}
