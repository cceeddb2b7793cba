//! Dead letters that are to arrive: a quorum queue with the strategy at-least-once keeps them until other queues have them.
//!
//! ```text
//! dies ──► New ──► under way ──► arrived
//!           ▲         ├── a queue is full ──► Full(that queue) ─┐ the first of each line is tried again, soon and then
//!           │         └── no queue for it ──► Unroutable ───────┘ every second; when it arrives, more and more follow
//!           └──────────── now and then all of these: their keys differ
//! ```
//! So letters wait only behind those that wait for the same thing.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::backlog::{Entry, NEVER};
use super::parked::Parked;
use super::record::{Loaded, Records};
use super::weight::Weight;
use super::{Effect, Reason};
use crate::model::ids::{QueueId, Timestamp};

/// Letters of a queue on their way at once.
const UNDER_WAY_MAX: usize = 256;
/// How long a line waits after nobody took a letter of it, in milliseconds; twice as long each time.
const PAUSE_MIN_MS: u64 = 2;
const PAUSE_MAX_MS: u64 = 1000;
/// All unroutable letters are tried again after a second and a millisecond for each, and after this time at the latest.
const ROUND_MAX_MS: u64 = 180_000;

#[derive(Debug)]
pub(super) struct Letter {
    pub index: u64,
    pub entry: Entry,
    pub reason: Reason,
}

/// What letters wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Awaits {
    Full(QueueId),
    Unroutable,
    New,
}

#[derive(Debug)]
struct Line {
    /// Indexes, by their places in the order in which the messages died.
    waiting: BTreeMap<u64, (u64, Reason)>,
    under_way: usize,
    /// How many may be under way: one after a refusal, and one more with each that arrives.
    window: usize,
    /// The next pause.
    pause_ms: u64,
    /// The first one is not tried before.
    retry_at: Timestamp,
}

#[derive(Debug)]
struct UnderWay {
    from: Awaits,
    place: u64,
    letter: Letter,
}

#[derive(Debug, Default)]
pub(super) struct Letters {
    /// None is without letters, waiting or under way.
    lines: BTreeMap<Awaits, Line>,
    /// Lines of which a letter may go, by when.
    due: BTreeSet<(Timestamp, Awaits)>,
    next_place: u64,
    /// The messages of those that wait.
    pub(super) parked: Parked,
    /// By index.
    under_way: BTreeMap<u64, UnderWay>,
    /// Of those under way.
    weight: Weight,
    /// When all that are unroutable are tried again.
    round_at: Timestamp,
    /// The letters before this place have their turn first: a round that takes longer than its pause would keep new ones waiting for ever.
    round_end: u64,
    is_stuck: bool,
}

impl Letters {
    /// Adds a letter; its message is for the caller to park.
    pub(super) fn push(&mut self, index: u64, reason: Reason) -> &mut Parked {
        let place = self.next_place;
        self.next_place += 1;
        self.change(Awaits::New, |line| line.waiting.insert(place, (index, reason)));
        &mut self.parked
    }

    /// When the next letter may go.
    pub(super) fn next_due(&self) -> Timestamp {
        self.next().map_or(NEVER, |(due, ..)| due)
    }

    /// The same with its line and index; none while it is being loaded, or enough are under way.
    fn next(&self) -> Option<(Timestamp, Awaits, u64)> {
        let (due, from) = *self.due.first().filter(|_| self.under_way.len() < UNDER_WAY_MAX)?;
        let (index, _) = *self.lines[&from].waiting.values().next().expect("a line that is due has a letter");
        (!self.parked.awaits(index)).then_some((due, from, index))
    }

    /// The next letter that goes, unless it has to be loaded first.
    pub(super) fn send(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> Option<&Letter> {
        let (_, from, index) = self.next().filter(|(due, ..)| *due <= now)?;
        let behind = self.lines[&from].waiting.values().skip(1).map(|(index, _)| *index);
        let entry = self.parked.take(index, behind, effects)?;
        let (place, (_, reason)) = self.change(from, |line| {
            // Behind other lines that are due.
            (line.under_way, line.retry_at) = (line.under_way + 1, now);
            line.waiting.pop_first().expect("it was looked at")
        });
        if from == Awaits::Unroutable && self.round_at <= now && self.is_round_over() {
            self.round_end = self.next_place;
            let mut all = self.change(from, |line| mem::take(&mut line.waiting));
            self.round_at = now.plus((PAUSE_MAX_MS + all.len() as u64).min(ROUND_MAX_MS));
            self.change(Awaits::New, |line| line.waiting.append(&mut all));
        }
        self.weight += Weight::of(&entry);
        let letter = Letter { index, entry, reason };
        Some(&self.under_way.entry(index).or_insert(UnderWay { from, place, letter }).letter)
    }

    fn is_round_over(&self) -> bool {
        let first = self.lines.get(&Awaits::New).and_then(|line| line.waiting.keys().next());
        first.is_none_or(|place| *place >= self.round_end)
    }

    /// Whether a letter that is under way would overtake others that wait until a queue has room.
    pub(super) fn would_overtake(&self, index: u64, target: QueueId) -> bool {
        self.lines.contains_key(&Awaits::Full(target))
            && self.under_way.get(&index).is_some_and(|letter| !matches!(letter.from, Awaits::Full(_)))
    }

    /// See [`Parked::load`].
    pub(super) fn load(&mut self, indexes: &[u64], entries: &[Loaded]) -> Vec<u64> {
        let lost = self.parked.load(indexes, entries);
        if !lost.is_empty() {
            for awaits in self.lines.keys().copied().collect::<Vec<_>>() {
                self.change(awaits, |line| line.waiting.retain(|_, (index, _)| lost.binary_search(index).is_err()));
            }
        }
        lost
    }

    /// A letter has arrived. None if it was purged meanwhile.
    pub(super) fn arrived(&mut self, index: u64) -> Option<Letter> {
        let UnderWay { from, letter, .. } = self.take(index)?;
        self.change(from, |line| {
            line.under_way -= 1;
            (line.window, line.pause_ms) = ((line.window + 1).min(UNDER_WAY_MAX), PAUSE_MIN_MS);
        });
        Some(letter)
    }

    /// A letter was not taken: by a queue that is `full`, or there is none. Its reason, unless it was purged meanwhile.
    pub(super) fn came_back(&mut self, now: Timestamp, index: u64, full: Option<QueueId>) -> Option<Reason> {
        let UnderWay { from, place, letter: Letter { entry, reason, .. } } = self.take(index)?;
        let to = full.map_or(Awaits::Unroutable, Awaits::Full);
        let is_first = !self.lines.contains_key(&to);
        self.is_stuck |= self.change(to, |line| {
            line.waiting.insert(place, (index, reason));
            // Those that went together come back together, which is one attempt.
            let has_failed = is_first || from == to && line.retry_at <= now;
            let is_stuck = has_failed && line.pause_ms == PAUSE_MAX_MS;
            if has_failed {
                (line.window, line.retry_at) = (1, now.plus(line.pause_ms));
                line.pause_ms = (line.pause_ms * 2).min(PAUSE_MAX_MS);
            }
            is_stuck
        });
        self.change(from, |line| line.under_way -= 1);
        self.parked.insert(index, entry);
        Some(reason)
    }

    /// Whether some letter has found nobody who takes it for a second, since there were none.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// Whether a letter is the last one of those that were not tried yet.
    pub(super) fn is_last(&self, index: u64) -> bool {
        let last = self.lines.get(&Awaits::New).and_then(|line| line.waiting.values().next_back());
        last.is_some_and(|(last, _)| *last == index)
    }

    /// Letters, on their way or not.
    pub(super) fn len(&self) -> u64 {
        (self.parked.len() + self.under_way.len()) as u64
    }

    pub(super) fn weight(&self) -> Weight {
        self.weight + self.parked.weight()
    }

    /// Drops all; how many they were. What is under way may arrive nevertheless, and its record goes then.
    pub(super) fn clear(&mut self, records: &mut Records) -> u64 {
        let count = self.len();
        for (index, _) in self.lines.values().flat_map(|line| line.waiting.values()) {
            records.settle_one(*index);
        }
        *self = Self::default();
        count
    }

    pub(super) fn check_invariants(&self) {
        self.parked.check_invariants(self.lines.values().map(|line| line.waiting.len()).sum());
        let weights = self.under_way.values().map(|under_way| Weight::of(&under_way.letter.entry));
        assert_eq!(weights.sum::<Weight>(), self.weight, "what the letters weigh");
        assert_eq!(self.lines.values().map(|line| line.under_way).sum::<usize>(), self.under_way.len(), "under way");
        assert!(self.under_way.len() <= UNDER_WAY_MAX, "letters under way are bounded");
        let due = self.lines.iter().filter_map(|(awaits, line)| Some((line.due()?, *awaits)));
        assert_eq!(due.collect::<BTreeSet<_>>(), self.due, "lines that are due");
    }

    /// The only way to change a line: it is made, scheduled and removed as need be.
    fn change<T>(&mut self, awaits: Awaits, change: impl FnOnce(&mut Line) -> T) -> T {
        let line = self.lines.entry(awaits).or_insert_with(Line::new);
        if let Some(due) = line.due() {
            self.due.remove(&(due, awaits));
        }
        let changed = change(line);
        self.due.extend(line.due().map(|due| (due, awaits)));
        if line.waiting.is_empty() && line.under_way == 0 {
            self.lines.remove(&awaits);
        }
        changed
    }

    fn take(&mut self, index: u64) -> Option<UnderWay> {
        let under_way = self.under_way.remove(&index)?;
        self.weight -= Weight::of(&under_way.letter.entry);
        Some(under_way)
    }
}

impl Line {
    fn new() -> Self {
        let (window, pause_ms) = (UNDER_WAY_MAX, PAUSE_MIN_MS);
        Self { waiting: BTreeMap::new(), under_way: 0, window, pause_ms, retry_at: Timestamp(0) }
    }

    fn due(&self) -> Option<Timestamp> {
        (!self.waiting.is_empty() && self.under_way < self.window).then_some(self.retry_at)
    }
}
