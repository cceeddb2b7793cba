//! What a queue wants to know after a restart besides its messages: how often each of them came back, and up to where those
//! of each priority may have been delivered. The log keeps it as memos; a new one replaces the one before of the same thing.

use std::collections::BTreeMap;

use super::Reason;
use super::record::{IndexRange, Settled};
use crate::model::ids::{MessageIndex, Timestamp};

/// Bytes of memory that the attempts of a message take.
const ATTEMPTS_MEMORY: u64 = 72;

/// One thing to be known after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memo {
    /// Messages of this lane up to this index may have been delivered.
    Delivered { lane: u8, through: MessageIndex },
    /// How often the message came back.
    Returned { index: MessageIndex, attempts: Attempts },
    /// The queue has had a consumer.
    Consumed,
}

/// How often a message was delivered without being settled for good.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempts {
    pub acquired: u32,
    /// Those of them that count against the limit of deliveries.
    pub failed: u32,
    /// It is not delivered again before; 0 once it has been.
    pub not_before: Timestamp,
    /// Why it is a dead letter that is to arrive somewhere else.
    pub died: Option<Reason>,
}

impl Attempts {
    /// Whether the message waits beside the ready ones.
    #[must_use]
    pub fn is_parked(&self, now: Timestamp) -> bool {
        self.died.is_some() || self.not_before > now
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Memos {
    /// The number of the next memo; they begin at 1.
    next: u64,
    attempts: BTreeMap<u64, Noted<Attempts>>,
    marks: Vec<(u8, Noted<u64>)>,
    consumed: Option<Noted<()>>,
    /// Messages whose attempts have changed since the last `take`.
    changed: Vec<u64>,
    /// Memos that are needed no more.
    ended: Settled,
}

/// Something that is in a memo, or will be.
#[derive(Debug)]
struct Noted<T> {
    value: T,
    /// The number of its memo; 0 is none.
    memo: u64,
    has_changed: bool,
}

impl Default for Memos {
    fn default() -> Self {
        Self {
            next: 1,
            attempts: BTreeMap::new(),
            marks: Vec::new(),
            consumed: None,
            changed: Vec::new(),
            ended: Settled::default(),
        }
    }
}

impl Memos {
    /// What the log had, in the order in which it was noted; the next memo gets the number `next`.
    pub(super) fn recovered(next: u64, memos: Vec<(u64, Memo)>) -> Self {
        let mut recovered = Self { next: next.max(1), ..Self::default() };
        for (number, memo) in memos {
            let replaced = match memo {
                Memo::Consumed => recovered
                    .consumed
                    .replace(Noted { value: (), memo: number, has_changed: false })
                    .map(|before| before.memo),
                Memo::Delivered { lane, through } => {
                    let before = recovered.marks.iter().position(|(other, _)| *other == lane);
                    let before = before.map(|at| recovered.marks.swap_remove(at).1.memo);
                    recovered.marks.push((lane, Noted { value: through.0, memo: number, has_changed: false }));
                    before
                }
                Memo::Returned { index, attempts } => {
                    let noted = Noted { value: attempts, memo: number, has_changed: false };
                    recovered.attempts.insert(index.0, noted).map(|before| before.memo)
                }
            };
            recovered.end(replaced.unwrap_or_default());
        }
        recovered
    }

    pub(super) fn note_consumed(&mut self) {
        self.consumed.get_or_insert(Noted { value: (), memo: 0, has_changed: true });
    }

    pub(super) fn was_consumed(&self) -> bool {
        self.consumed.is_some()
    }

    /// The first message that came back.
    pub(super) fn first_returned(&self) -> Option<u64> {
        self.attempts.first_key_value().map(|(index, _)| *index)
    }

    pub(super) fn attempts(&self, index: u64) -> Option<Attempts> {
        self.attempts.get(&index).map(|noted| noted.value)
    }

    pub(super) fn attempts_in(&self, range: IndexRange) -> Vec<(u64, Attempts)> {
        self.attempts.range(range.first..=range.last).map(|(index, noted)| (*index, noted.value)).collect()
    }

    pub(super) fn note_attempts(&mut self, index: u64, attempts: Attempts) {
        let noted = self.attempts.entry(index).or_insert(Noted { value: attempts, memo: 0, has_changed: false });
        noted.value = attempts;
        if !noted.has_changed {
            noted.has_changed = true;
            self.changed.push(index);
        }
    }

    /// A message of this lane was delivered.
    pub(super) fn note_delivered(&mut self, lane: u8, index: u64) {
        match self.marks.iter_mut().find(|(other, _)| *other == lane) {
            Some((_, mark)) if mark.value >= index => {}
            Some((_, mark)) => (mark.value, mark.has_changed) = (index, true),
            None => self.marks.push((lane, Noted { value: index, memo: 0, has_changed: true })),
        }
    }

    /// Up to where messages of each lane may have been delivered.
    pub(super) fn marks(&self) -> impl Iterator<Item = (u8, u64)> {
        self.marks.iter().map(|(lane, mark)| (*lane, mark.value))
    }

    /// The messages have no records any more.
    pub(super) fn forget(&mut self, range: IndexRange) {
        let gone: Vec<u64> = self.attempts.range(range.first..=range.last).map(|(index, _)| *index).collect();
        for index in gone {
            let memo = self.attempts.remove(&index).map_or(0, |noted| noted.memo);
            self.end(memo);
        }
    }

    /// Moves out the memos that the log is to get, with their numbers, and the numbers of those that are needed no more.
    pub(super) fn take(&mut self, made: &mut Vec<(u64, Memo)>, ended: &mut Vec<IndexRange>) {
        for index in std::mem::take(&mut self.changed) {
            let Some(noted) = self.attempts.get_mut(&index).filter(|noted| noted.has_changed) else { continue };
            let memo = Memo::Returned { index: MessageIndex(index), attempts: noted.value };
            replace(noted, memo, &mut self.next, &mut self.ended, made);
        }
        for (lane, mark) in self.marks.iter_mut().filter(|(_, mark)| mark.has_changed) {
            let memo = Memo::Delivered { lane: *lane, through: MessageIndex(mark.value) };
            replace(mark, memo, &mut self.next, &mut self.ended, made);
        }
        if let Some(consumed) = self.consumed.as_mut().filter(|consumed| consumed.has_changed) {
            replace(consumed, Memo::Consumed, &mut self.next, &mut self.ended, made);
        }
        self.ended.take(ended);
    }

    /// Bytes of memory that it takes.
    pub(super) fn memory(&self) -> u64 {
        self.attempts.len() as u64 * ATTEMPTS_MEMORY
    }

    fn end(&mut self, memo: u64) {
        if memo != 0 {
            self.ended.add(IndexRange { first: memo, last: memo });
        }
    }
}

/// Gives a thing a new memo.
fn replace<T>(noted: &mut Noted<T>, memo: Memo, next: &mut u64, ended: &mut Settled, made: &mut Vec<(u64, Memo)>) {
    if noted.memo != 0 {
        ended.add(IndexRange { first: noted.memo, last: noted.memo });
    }
    (noted.memo, noted.has_changed) = (*next, false);
    made.push((*next, memo));
    *next += 1;
}
