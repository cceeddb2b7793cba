//! Messages that came back to a quorum queue and wait before they are delivered again. They leave stubs when they leave memory, and are
//! ready at their time all the same: a stub has all that order, limits and expiry go by.

use std::collections::BTreeMap;

use super::Effect;
use super::backlog::{Entry, NEVER};
use super::census::Census;
use super::parked::Parked;
use super::record::{IndexRange, Loaded, Records};
use super::weight::Weight;
use crate::model::ids::Timestamp;

/// When a message is due, and the order in which it came back.
type Place = (Timestamp, u64);

#[derive(Debug, Default)]
pub(super) struct Delayed {
    /// The index of each, and the message or its stub unless it is unread.
    waiting: BTreeMap<Place, (u64, Option<Entry>)>,
    next_order: u64,
    /// Those that are no stubs, by their indexes.
    whole: BTreeMap<u64, Place>,
    /// Of a recovered queue, and only their records tell when they expire. They are read when they are due, for their stubs.
    unread: Parked,
    /// Of all others.
    census: Census,
}

impl Delayed {
    /// Adds a message, or its stub.
    pub(super) fn push(&mut self, due: Timestamp, index: u64, entry: Entry) {
        let place = self.next_place(due);
        self.census.add(&entry);
        if !entry.message.is_stub() {
            self.whole.insert(index, place);
        }
        self.waiting.insert(place, (index, Some(entry)));
    }

    /// Adds one that is in the log only, may expire, and will weigh about so much.
    pub(super) fn push_unread(&mut self, due: Timestamp, index: u64, weight: Weight) {
        let place = self.next_place(due);
        self.unread.insert_cold(index, weight);
        self.waiting.insert(place, (index, None));
    }

    fn next_place(&mut self, due: Timestamp) -> Place {
        self.next_order += 1;
        (due, self.next_order)
    }

    /// Takes a message whose time has come, be it a stub; or has it read.
    pub(super) fn take_due(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> Option<(u64, Entry)> {
        let is_due = self.deadline() <= now;
        let (index, entry) = self.waiting.values_mut().next().filter(|_| is_due)?;
        let (index, Some(entry)) = (*index, entry.take()) else {
            let mut indexes = self.waiting.values().map(|(index, _)| *index);
            self.unread.request(indexes.next()?, indexes, effects);
            return None;
        };
        self.waiting.pop_first();
        self.whole.remove(&index);
        self.census.remove(&entry);
        Some((index, entry))
    }

    /// When there is something to take.
    pub(super) fn deadline(&self) -> Timestamp {
        let awaits_load = self.waiting.values().next().is_some_and(|(index, _)| self.unread.awaits(*index));
        if awaits_load { NEVER } else { self.next_due() }
    }

    /// See [`Parked::load`].
    pub(super) fn load(&mut self, indexes: &[u64], entries: &[Loaded]) -> Vec<u64> {
        let lost = self.unread.load(indexes, entries);
        if !lost.is_empty() {
            self.waiting.retain(|_, (index, _)| lost.binary_search(index).is_err());
        }
        // They are among the first.
        let (mut loaded, mut waiting) = (self.unread.take_loaded(), self.waiting.values_mut());
        while !loaded.is_empty() {
            let (index, stub) = waiting.next().expect("what was unread waits");
            if let Some(entry) = loaded.remove(index) {
                self.census.add(&entry);
                self.census.shed(stub.insert(entry));
            }
        }
        lost
    }

    /// Makes stubs of messages up to the index `flushed`, the latest first, until so many bytes are freed. The bytes freed.
    pub(super) fn page_out(&mut self, bytes_max: u64, flushed: u64) -> u64 {
        let before = self.census.memory();
        while before - self.census.memory() < bytes_max
            && let Some((&index, &place)) = self.whole.range(..=flushed).next_back()
        {
            self.whole.remove(&index);
            let entry = self.waiting.get_mut(&place).and_then(|(_, entry)| entry.as_mut());
            self.census.shed(entry.expect("what is whole waits"));
        }
        before - self.census.memory()
    }

    /// When the next message is due.
    pub(super) fn next_due(&self) -> Timestamp {
        self.waiting.first_key_value().map_or(NEVER, |((due, _), _)| *due)
    }

    /// When the last message is due.
    pub(super) fn last_due(&self) -> Timestamp {
        self.waiting.last_key_value().map_or(NEVER, |((due, _), _)| *due)
    }

    pub(super) fn len(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// With the memory that they take now.
    pub(super) fn weight(&self) -> Weight {
        Weight { bytes: self.census.weight.bytes, memory: self.census.memory() } + self.unread.weight()
    }

    /// Drops all; how many they were.
    pub(super) fn clear(&mut self, records: &mut Records) -> u64 {
        let count = self.len();
        for (index, _) in self.waiting.values() {
            records.settle(IndexRange { first: *index, last: *index });
        }
        *self = Self { next_order: self.next_order, ..Self::default() };
        count
    }

    pub(super) fn check_invariants(&self) {
        let entries = || self.waiting.values().filter_map(|(_, entry)| entry.as_ref());
        assert_eq!(self.census, Census::of(entries()), "what is delayed");
        assert_eq!(self.whole.len() as u64, self.census.len - self.census.stubs, "what is delayed and whole");
        self.unread.check_invariants(self.waiting.len() - entries().count());
    }
}
