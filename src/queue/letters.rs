//! Dead letters that are to arrive: a quorum queue with the strategy at-least-once keeps them until other queues have them.
//!
//! They go in their order. One that nobody takes is tried again soon, and the others wait behind it: a queue that is full has room again
//! in a moment. When that has not helped for a second it is *stuck*: the others go past it, and so past each that comes back. The first
//! of those is tried every second, all of them now and then.

use std::collections::BTreeMap;

use super::backlog::{Entry, NEVER};
use super::parked::Parked;
use super::record::{IndexRange, Loaded, Records};
use super::weight::Weight;
use super::{Effect, Reason};
use crate::model::ids::Timestamp;

/// Letters of a queue on their way at once.
const UNDER_WAY_MAX: usize = 256;
/// How long a queue waits after nobody took a letter, in milliseconds; twice as long each time, and the longest is for stuck ones.
const PAUSE_MIN_MS: u64 = 2;
const PAUSE_MAX_MS: u64 = 1000;
/// All stuck letters are tried again after a millisecond more for each, and after this time at the latest.
const ROUND_MAX_MS: u64 = 180_000;

#[derive(Debug)]
pub(super) struct Letter {
    pub index: u64,
    pub entry: Entry,
    pub reason: Reason,
}

#[derive(Debug)]
pub(super) struct Letters {
    /// Indexes, by their places in the order in which the messages died.
    waiting: BTreeMap<u64, (u64, Reason)>,
    next_place: u64,
    /// The messages of those.
    pub(super) parked: Parked,
    /// By index, each with its place.
    under_way: BTreeMap<u64, (u64, Letter)>,
    /// Of those under way.
    weight: Weight,
    /// How many may be under way: one after a refusal, and one more with each that arrives.
    window: usize,
    /// The next pause.
    pause_ms: u64,
    /// The first letter is not tried before.
    retry_at: Timestamp,
    stuck: Option<Stuck>,
}

#[derive(Clone, Copy, Debug)]
struct Stuck {
    /// Letters before this place were tried in this round.
    untried: u64,
    /// When the next round begins.
    round_at: Timestamp,
}

impl Default for Letters {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            next_place: 0,
            parked: Parked::default(),
            under_way: BTreeMap::new(),
            weight: Weight::default(),
            window: UNDER_WAY_MAX,
            pause_ms: PAUSE_MIN_MS,
            retry_at: Timestamp(0),
            stuck: None,
        }
    }
}

impl Letters {
    /// Adds a letter; its message is for the caller to park.
    pub(super) fn push(&mut self, index: u64, reason: Reason) -> &mut Parked {
        self.waiting.insert(self.next_place, (index, reason));
        self.next_place += 1;
        &mut self.parked
    }

    /// When the next letter may go.
    pub(super) fn next_due(&self) -> Timestamp {
        self.next().map_or(NEVER, |(due, _)| due)
    }

    /// The same with its place; none while it is being loaded, or enough are under way.
    fn next(&self) -> Option<(Timestamp, u64)> {
        let first = *self.waiting.keys().next().filter(|_| self.under_way.len() < self.window)?;
        let next = match self.stuck.map(|stuck| self.waiting.range(stuck.untried..).next()) {
            Some(Some((untried, _))) => (Timestamp(0), *untried),
            Some(None) | None => (self.retry_at, first),
        };
        (!self.parked.awaits(self.waiting[&next.1].0)).then_some(next)
    }

    /// The next letter that goes, unless it has to be loaded first.
    pub(super) fn send(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> Option<&Letter> {
        let (_, place) = self.next().filter(|(due, _)| *due <= now)?;
        let (index, reason) = self.waiting[&place];
        let entry = self.parked.take(index, effects)?;
        if let Some(stuck) = &mut self.stuck {
            if place < stuck.untried {
                self.retry_at = now.plus(PAUSE_MAX_MS);
                if stuck.round_at <= now {
                    *stuck = Stuck::at(now, self.waiting.len());
                }
            }
            stuck.untried = stuck.untried.max(place + 1);
        }
        self.waiting.remove(&place);
        self.weight += Weight::of(&entry);
        Some(&self.under_way.entry(index).or_insert((place, Letter { index, entry, reason })).1)
    }

    /// See [`Parked::load`].
    pub(super) fn load(&mut self, range: IndexRange, entries: &[Loaded]) -> Vec<u64> {
        let lost = self.parked.load(range, entries);
        if !lost.is_empty() {
            self.waiting.retain(|_, (index, _)| lost.binary_search(index).is_err());
        }
        lost
    }

    /// A letter has arrived. None if it was purged meanwhile.
    pub(super) fn arrived(&mut self, index: u64) -> Option<Letter> {
        let (place, letter) = self.take(index)?;
        self.window = (self.window + 1).min(UNDER_WAY_MAX);
        let went_past = || self.stuck.is_some() && self.under_way.values().any(|(other, _)| *other < place);
        if self.is_first(place) && !went_past() {
            (self.pause_ms, self.retry_at, self.stuck) = (PAUSE_MIN_MS, Timestamp(0), None);
        }
        Some(letter)
    }

    /// Nobody took a letter: it has its place again. Its reason, unless it was purged meanwhile.
    pub(super) fn came_back(&mut self, now: Timestamp, index: u64) -> Option<Reason> {
        let (place, Letter { entry, reason, .. }) = self.take(index)?;
        // Those that went together come back together, which is one attempt.
        if self.retry_at <= now && self.is_first(place) {
            self.retry_at = now.plus(self.pause_ms);
            if self.stuck.is_none() && self.pause_ms == PAUSE_MAX_MS {
                self.stuck = Some(Stuck { untried: place + 1, ..Stuck::at(now, self.waiting.len()) });
            }
            self.pause_ms = (self.pause_ms * 2).min(PAUSE_MAX_MS);
        }
        self.window = if self.stuck.is_some() { UNDER_WAY_MAX } else { 1 };
        self.waiting.insert(place, (index, reason));
        self.parked.insert(index, entry);
        Some(reason)
    }

    /// Whether no letter that waits is older than the one with this place.
    fn is_first(&self, place: u64) -> bool {
        self.waiting.keys().next().is_none_or(|first| place < *first)
    }

    /// Whether some letter has found nobody who takes it for a second.
    pub(super) fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// Whether a letter is the last one of those that wait.
    pub(super) fn is_last(&self, index: u64) -> bool {
        self.waiting.values().next_back().is_some_and(|(last, _)| *last == index)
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
        for (index, _) in self.waiting.values() {
            records.settle_one(*index);
        }
        *self = Self::default();
        count
    }

    pub(super) fn check_invariants(&self) {
        self.parked.check_invariants(self.waiting.len());
        let weights = self.under_way.values().map(|(_, letter)| Weight::of(&letter.entry));
        assert_eq!(weights.sum::<Weight>(), self.weight, "what the letters weigh");
        assert!(self.under_way.len() <= UNDER_WAY_MAX, "letters under way are bounded");
    }

    fn take(&mut self, index: u64) -> Option<(u64, Letter)> {
        let (place, letter) = self.under_way.remove(&index)?;
        self.weight -= Weight::of(&letter.entry);
        Some((place, letter))
    }
}

impl Stuck {
    /// At the beginning of a round for so many letters.
    fn at(now: Timestamp, letters: usize) -> Self {
        Self { untried: 0, round_at: now.plus((PAUSE_MAX_MS + letters as u64).min(ROUND_MAX_MS)) }
    }
}
