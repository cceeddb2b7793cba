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

#[derive(Debug, Default)]
pub(super) struct Delayed {
    /// Indexes, by when they are due and by the order in which they came back.
    waiting: BTreeMap<(Timestamp, u64), u64>,
    next_order: u64,
    /// Each message is in one of these three, by its index.
    whole: BTreeMap<u64, Entry>,
    stubs: BTreeMap<u64, Entry>,
    /// Of a recovered queue, and only their records tell when they expire. They are read when they are due, for their stubs.
    unread: Parked,
    /// Of the first two.
    census: Census,
}

impl Delayed {
    /// Adds a message, or its stub.
    pub(super) fn push(&mut self, due: Timestamp, index: u64, entry: Entry) {
        self.line_up(due, index);
        self.keep(index, entry);
    }

    /// Adds one that is in the log only, may expire, and will weigh about so much.
    pub(super) fn push_unread(&mut self, due: Timestamp, index: u64, weight: Weight) {
        self.line_up(due, index);
        self.unread.insert_cold(index, weight);
    }

    fn line_up(&mut self, due: Timestamp, index: u64) {
        self.waiting.insert((due, self.next_order), index);
        self.next_order += 1;
    }

    fn keep(&mut self, index: u64, entry: Entry) {
        self.census.add(&entry);
        if entry.message.is_stub() { &mut self.stubs } else { &mut self.whole }.insert(index, entry);
    }

    fn keep_stub(&mut self, index: u64, mut entry: Entry) {
        self.census.shed(&mut entry);
        self.stubs.insert(index, entry);
    }

    /// Takes a message whose time has come, be it a stub; or has it read.
    pub(super) fn take_due(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> Option<(u64, Entry)> {
        let is_due = self.deadline() <= now;
        let mut waiting = self.waiting.values().copied();
        let index = waiting.next().filter(|_| is_due)?;
        let Some(entry) = self.stubs.remove(&index).or_else(|| self.whole.remove(&index)) else {
            self.unread.request(index, waiting, effects);
            return None;
        };
        self.census.remove(&entry);
        self.waiting.pop_first();
        Some((index, entry))
    }

    /// When there is something to take.
    pub(super) fn deadline(&self) -> Timestamp {
        if self.waiting.values().next().is_some_and(|index| self.unread.awaits(*index)) {
            NEVER
        } else {
            self.next_due()
        }
    }

    /// See [`Parked::load`].
    pub(super) fn load(&mut self, indexes: &[u64], entries: &[Loaded]) -> Vec<u64> {
        let lost = self.unread.load(indexes, entries);
        if !lost.is_empty() {
            self.waiting.retain(|_, index| lost.binary_search(index).is_err());
        }
        for (index, entry) in self.unread.take_loaded() {
            self.census.add(&entry);
            self.keep_stub(index, entry);
        }
        lost
    }

    /// Makes stubs of messages up to the index `flushed`, the latest first, until so many bytes are freed. The bytes freed.
    pub(super) fn page_out(&mut self, bytes_max: u64, flushed: u64) -> u64 {
        let before = self.census.memory();
        while before - self.census.memory() < bytes_max
            && let Some((&index, _)) = self.whole.range(..=flushed).next_back()
        {
            let entry = self.whole.remove(&index).expect("it was just found");
            self.keep_stub(index, entry);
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
        for index in self.waiting.values() {
            records.settle(IndexRange { first: *index, last: *index });
        }
        *self = Self { next_order: self.next_order, ..Self::default() };
        count
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.census, Census::of(self.whole.values().chain(self.stubs.values())), "what is delayed");
        self.unread.check_invariants(self.waiting.len() - self.whole.len() - self.stubs.len());
    }
}
