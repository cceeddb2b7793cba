//! What a queue wants to know after a restart besides its messages: how often each of them came back, and up to where those
//! of each priority may have been delivered. The log keeps it as memos; a new one replaces the one before of the same thing.
//!
//! A consumer without a prefetch limit may give back millions at once, and with a memo for each that would be one write of hundreds of megabytes. So
//! where there are many, neighbours that have fared alike share one.

use std::collections::BTreeMap;

use super::Reason;
use super::record::{ColdChunk, IndexRange, Settled};
use crate::model::ids::{MessageIndex, Timestamp};

/// Bytes of memory that the attempts of one memo take.
const ATTEMPTS_MEMORY: u64 = 80;
/// Memos of attempts from which on messages share them. Earlier releases know only of the first message of each, so few messages do not.
const SHARED_FROM: usize = if cfg!(test) { 2 } else { 1024 };
/// Messages that share a memo are on one page of so many indexes.
const PAGE: u64 = u64::BITS as u64;

/// One thing to be known after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memo {
    /// Messages of this lane up to this index may have been delivered.
    Delivered { lane: u8, through: MessageIndex },
    /// How often the message came back, and so did the `others`: bit n stands for the one n + 1 behind it.
    Returned { index: MessageIndex, others: u64, attempts: Attempts },
    /// The queue has had a consumer.
    Consumed,
}

impl Memo {
    /// The indexes of the messages whose attempts it tells, with those; ascending.
    pub fn attempts(&self) -> impl Iterator<Item = (u64, Attempts)> + use<> {
        let (first, members, attempts) = match *self {
            Self::Returned { index, others, attempts } => (index.0, others << 1 | 1, attempts),
            Self::Delivered { .. } | Self::Consumed => (0, 0, Attempts::default()),
        };
        indexes(first, members).map(move |index| (index, attempts))
    }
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
    /// By their first messages.
    attempts: BTreeMap<u64, Noted<Alike>>,
    marks: Vec<(u8, Noted<u64>)>,
    consumed: Option<Noted<()>>,
    /// Keys of `attempts` that have changed since the last `take`, if they are still there.
    changed: Vec<u64>,
    /// Memos that are needed no more.
    ended: Settled,
}

/// Messages of one page with the same attempts.
#[derive(Clone, Copy, Debug)]
struct Alike {
    /// A bit for each, by its place on the page; at least one.
    members: u64,
    attempts: Attempts,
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
                Memo::Returned { index: MessageIndex(index), others, attempts } => {
                    let members = (others << 1 | 1) << (index % PAGE);
                    recovered.leave_out(page_of(index), members);
                    let noted = Noted { value: Alike { members, attempts }, memo: number, has_changed: false };
                    recovered.attempts.insert(index, noted);
                    None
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
        let mut before = self.attempts.range(page_of(index)..=index).map(|(_, noted)| noted.value);
        before.rfind(|alike| alike.members & bit_of(index) != 0).map(|alike| alike.attempts)
    }

    /// Ascending.
    pub(super) fn attempts_in(&self, range: IndexRange) -> Vec<(u64, Attempts)> {
        let mut all = Vec::new();
        for (first, Noted { value, .. }) in self.attempts.range(page_of(range.first)..=range.last) {
            let page = page_of(*first);
            all.extend(indexes(page, value.members & bits_of(range, page)).map(|index| (index, value.attempts)));
        }
        all.sort_unstable_by_key(|(index, _)| *index);
        all
    }

    pub(super) fn note_attempts(&mut self, index: u64, attempts: Attempts) {
        let (page, may_share) = (page_of(index), self.may_share());
        self.leave_out(page, bit_of(index));
        let mut neighbours = self.attempts.range(page..page + PAGE);
        let like =
            neighbours.rfind(|(_, noted)| may_share && noted.value.attempts == attempts).map(|(first, _)| *first);
        let members = like.map_or(0, |first| self.take_out(first).members) | bit_of(index);
        self.put(page, Alike { members, attempts });
    }

    /// What chance is to go by for a message. It is the same for neighbours that may share a memo, or they would never be alike.
    pub(super) fn lot_of(&self, index: u64) -> u64 {
        if self.may_share() { page_of(index) } else { index }
    }

    fn may_share(&self) -> bool {
        self.attempts.len() >= SHARED_FROM
    }

    /// These messages of a page have no attempts any more.
    fn leave_out(&mut self, page: u64, members: u64) {
        while let Some((&first, _)) =
            self.attempts.range(page..page + PAGE).find(|(_, noted)| noted.value.members & members != 0)
        {
            let alike = self.take_out(first);
            self.put(page, Alike { members: alike.members & !members, ..alike });
        }
    }

    /// Ends the memo of the messages that begin with this one.
    fn take_out(&mut self, first: u64) -> Alike {
        let Noted { value, memo, .. } = self.attempts.remove(&first).expect("it was just found");
        self.end(memo);
        self.changed.pop_if(|last| *last == first);
        value
    }

    /// Has a memo made for messages of a page, if there are any.
    fn put(&mut self, page: u64, alike: Alike) {
        if let Some(first) = indexes(page, alike.members).next() {
            self.attempts.insert(first, Noted { value: alike, memo: 0, has_changed: true });
            self.changed.push(first);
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
        let mut from = page_of(range.first);
        while from <= range.last
            && let Some(page) = self.attempts.range(from..=range.last).next().map(|(first, _)| page_of(*first))
        {
            self.leave_out(page, bits_of(range, page));
            from = page + PAGE;
        }
    }

    /// Forgets all messages but these. An earlier release lets others go, and keeps the memo that they share.
    pub(super) fn retain(&mut self, chunks: &[ColdChunk], held: impl Iterator<Item = u64>) {
        let mut gone: BTreeMap<u64, u64> = self.attempts.keys().map(|first| (page_of(*first), u64::MAX)).collect();
        let in_chunks = chunks.iter().flat_map(|ColdChunk { members, .. }| {
            let known = members.ends().into_iter().flat_map(|ends| self.attempts_in(ends));
            known.map(|(index, _)| index).filter(|index| members.contains(*index))
        });
        for index in in_chunks.chain(held) {
            gone.entry(page_of(index)).and_modify(|gone| *gone &= !bit_of(index));
        }
        gone.into_iter().for_each(|(page, members)| self.leave_out(page, members));
    }

    /// Moves out the memos that the log is to get, with their numbers, and the numbers of those that are needed no more.
    pub(super) fn take(&mut self, made: &mut Vec<(u64, Memo)>, ended: &mut Vec<IndexRange>) {
        for index in std::mem::take(&mut self.changed) {
            let Some(noted) = self.attempts.get_mut(&index).filter(|noted| noted.has_changed) else { continue };
            let Alike { members, attempts } = noted.value;
            let memo = Memo::Returned { index: MessageIndex(index), others: members >> (index % PAGE) >> 1, attempts };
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

/// The first index of the page that has this one.
fn page_of(index: u64) -> u64 {
    index - index % PAGE
}

fn bit_of(index: u64) -> u64 {
    1 << (index % PAGE)
}

/// The bits of a page for a range that begins before its end, and does not end before it.
fn bits_of(range: IndexRange, page: u64) -> u64 {
    u64::MAX << range.first.saturating_sub(page) & u64::MAX >> (page + PAGE - 1).saturating_sub(range.last)
}

/// What bits stand for, the lowest of all for `first`; ascending.
fn indexes(first: u64, mut bits: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let lowest = (bits != 0).then(|| bits.trailing_zeros())?;
        bits &= bits - 1;
        Some(first + u64::from(lowest))
    })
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

#[cfg(test)]
mod tests {
    use super::super::record::Members;
    use super::*;
    use crate::model::random::Random;

    const ALL: IndexRange = IndexRange { first: 0, last: 1 << 40 };

    fn failed(failed: u64) -> Attempts {
        Attempts { failed: u32::try_from(failed).unwrap(), ..Attempts::FIRST }
    }

    fn write(memos: &mut Memos, log: &mut BTreeMap<u64, Memo>) {
        let (mut made, mut ended) = (Vec::new(), Vec::new());
        memos.take(&mut made, &mut ended);
        log.extend(made);
        ended.iter().flat_map(|range| range.first..=range.last).for_each(|number| _ = log.remove(&number).unwrap());
    }

    #[test]
    fn memory_and_log_have_what_a_table_of_all_messages_has() {
        let mut random = Random::new(1);
        let (mut memos, mut log, mut table) = (Memos::default(), BTreeMap::new(), BTreeMap::new());
        for _ in 0..30_000 {
            let (first, lot) = (1 + random.next_bits() % 300, random.next_bits() % 64);
            let range = IndexRange { first, last: first + random.next_bits() % if lot == 0 { 150 } else { 2 } };
            if lot < 12 {
                memos.forget(range);
                table.retain(|index, _| !(range.first..=range.last).contains(index));
            } else if lot < 62 {
                memos.note_attempts(first, failed(lot % 3));
                table.insert(first, failed(lot % 3));
            } else {
                write(&mut memos, &mut log);
                assert_eq!(log.values().flat_map(Memo::attempts).count(), table.len());
                memos = Memos::recovered(memos.next, log.clone().into_iter().collect());
                assert_eq!(memos.attempts_in(ALL), Vec::from_iter(table.clone()));
            }
            assert_eq!(memos.attempts(range.last), table.get(&range.last).copied());
            assert_eq!(memos.first_returned(), table.keys().next().copied());
            let some = table.range(first..=first + lot).map(|(index, attempts)| (*index, *attempts));
            assert!(some.eq(memos.attempts_in(IndexRange { first, last: first + lot })));
        }
    }

    #[test]
    fn many_that_come_back_take_little_also_if_another_consumer_has_those_between_them() {
        let (mut memos, mut log) = (Memos::default(), BTreeMap::new());
        (1..100_000).step_by(2).for_each(|index| memos.note_attempts(index, failed(1)));
        write(&mut memos, &mut log);
        assert!(log.len() < 1600 && memos.memory() < 1600 * ATTEMPTS_MEMORY, "{} memos", log.len());
    }

    #[test]
    fn what_an_earlier_release_has_done_to_messages_that_share_a_memo_holds() {
        let memo =
            |index, others, count| Memo::Returned { index: MessageIndex(index), others, attempts: failed(count) };
        let mut log = BTreeMap::from([(1, memo(70, 0b1111, 1)), (2, memo(72, 0, 2))]);
        let mut memos = Memos::recovered(3, log.clone().into_iter().collect());
        let chunk = ColdChunk { lane: 0, members: Members::Sparse(vec![70, 72]), bytes: 0, length: 0, expires: None };
        memos.retain(&[chunk], [74].into_iter());
        assert_eq!(memos.attempts_in(ALL), [(70, failed(1)), (72, failed(2)), (74, failed(1))]);
        memos.forget(ALL);
        write(&mut memos, &mut log);
        assert!(log.is_empty());
    }
}
