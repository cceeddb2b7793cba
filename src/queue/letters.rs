//! Dead letters that are to arrive: a quorum queue with the strategy at-least-once keeps them until other queues have them.

use std::collections::{BTreeMap, VecDeque};

use super::backlog::{Entry, NEVER};
use super::parked::Parked;
use super::record::{IndexRange, Loaded, Records};
use super::weight::Weight;
use super::{Effect, Reason};
use crate::model::ids::Timestamp;

/// Letters of a queue on their way at once.
const UNDER_WAY_MAX: usize = 256;
/// How long a queue waits after nobody took a letter.
const RETRY_MS: u64 = 1000;

#[derive(Debug)]
pub(super) struct Letter {
    pub index: u64,
    pub entry: Entry,
    pub reason: Reason,
}

#[derive(Debug, Default)]
pub(super) struct Letters {
    /// The next one first.
    waiting: VecDeque<(u64, Reason)>,
    /// The messages of those.
    pub(super) parked: Parked,
    under_way: BTreeMap<u64, Letter>,
    /// Of those under way.
    weight: Weight,
    /// Nobody took the last one that came back: one is tried then, before others follow.
    retry_at: Option<Timestamp>,
}

impl Letters {
    pub(super) fn push(&mut self, letter: Letter) {
        self.waiting.push_back((letter.index, letter.reason));
        self.parked.insert(letter.index, letter.entry);
    }

    /// When the next letter may go.
    pub(super) fn next_due(&self) -> Timestamp {
        let is_full = self.under_way.len() >= if self.retry_at.is_some() { 1 } else { UNDER_WAY_MAX };
        if self.waiting.front().is_none_or(|(index, _)| self.parked.awaits(*index)) || is_full {
            NEVER
        } else {
            self.retry_at.unwrap_or_default()
        }
    }

    /// The next letter that goes, unless it has to be loaded first.
    pub(super) fn send(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> Option<&Letter> {
        if self.next_due() > now {
            return None;
        }
        let (index, reason) = *self.waiting.front()?;
        let entry = self.parked.take(index, effects)?;
        self.waiting.pop_front();
        self.weight += Weight::of(&entry);
        Some(self.under_way.entry(index).or_insert(Letter { index, entry, reason }))
    }

    /// See [`Parked::load`].
    pub(super) fn load(&mut self, range: IndexRange, entries: &[Loaded]) -> Vec<u64> {
        let lost = self.parked.load(range, entries);
        if !lost.is_empty() {
            self.waiting.retain(|(index, _)| lost.binary_search(index).is_err());
        }
        lost
    }

    /// A letter has arrived. None if it was purged meanwhile.
    pub(super) fn arrived(&mut self, index: u64) -> Option<Letter> {
        self.retry_at = None;
        self.take(index)
    }

    /// Nobody took a letter: it is the next one again. False if it was purged meanwhile.
    pub(super) fn came_back(&mut self, now: Timestamp, index: u64) -> bool {
        let Some(letter) = self.take(index) else { return false };
        self.retry_at = Some(now.plus(RETRY_MS));
        // Those that are under way come back in the order of their indexes, and that is to stay.
        let at = self.waiting.partition_point(|(other, _)| *other < index);
        self.waiting.insert(at, (index, letter.reason));
        self.parked.insert(index, letter.entry);
        true
    }

    /// Whether a letter is the last one of those that wait.
    pub(super) fn is_last(&self, index: u64) -> bool {
        self.waiting.back().is_some_and(|(last, _)| *last == index)
    }

    /// Letters, on their way or not.
    pub(super) fn len(&self) -> u64 {
        (self.waiting.len() + self.under_way.len()) as u64
    }

    pub(super) fn weight(&self) -> Weight {
        self.weight + self.parked.weight()
    }

    /// Drops all; how many they were. What is under way may arrive nevertheless, and its record goes then.
    pub(super) fn clear(&mut self, records: &mut Records) -> u64 {
        let count = self.len();
        for (index, _) in &self.waiting {
            records.settle_one(*index);
        }
        *self = Self::default();
        count
    }

    pub(super) fn check_invariants(&self) {
        self.parked.check_invariants(self.waiting.len());
        let all = self.under_way.values();
        assert_eq!(all.map(|letter| Weight::of(&letter.entry)).sum::<Weight>(), self.weight, "what the letters weigh");
        assert!(self.under_way.len() <= UNDER_WAY_MAX, "letters under way are bounded");
    }

    fn take(&mut self, index: u64) -> Option<Letter> {
        let letter = self.under_way.remove(&index)?;
        self.weight -= Weight::of(&letter.entry);
        Some(letter)
    }
}
