//! Up to where a quorum queue, or any queue of a cluster, may deliver at once. A message is handed out when its record is on the disk, and with it a mark
//! that says that it may have been: otherwise it would come again as if for the first time. The mark is made ahead of need, so
//! that it costs one record for many deliveries, and most of them wait for nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::model::ids::Timestamp;

/// How far ahead of the deliveries a mark is, in messages, at most. After a crash as many may be called redelivered that were not; so
/// it begins with none, and stays there for consumers to whom a sync is no time.
const STEP_MAX: u64 = 64 * 1024;
/// A mark that lasted less than this was too short, in milliseconds; one that has lasted longer than the other is taken back.
const SHORT_MS: u64 = 100;
const LONG_MS: u64 = 2000;

/// Turns on their way to the disk that a queue tells apart; the last stands for all that are later.
const WAITING_MAX: usize = 16;

/// Which turns of a shard are on the disk: what waited for them has gone out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::broker) struct Turns {
    /// The one that is being worked on.
    pub(in crate::broker) current: u64,
    /// The last one that is durable, as of the beginning of the current one.
    pub(in crate::broker) durable: u64,
}

/// The word of the log on a turn: told when it is durable.
#[derive(Clone, Debug)]
pub(in crate::broker) struct TurnMark {
    durable: Arc<AtomicU64>,
    turn: u64,
}

impl TurnMark {
    pub(in crate::broker) fn new(durable: &Arc<AtomicU64>, turn: u64) -> Self {
        Self { durable: Arc::clone(durable), turn }
    }

    /// All that waited for the turn has gone out.
    pub(in crate::broker) fn tell(&self) {
        self.durable.store(self.turn, Ordering::Release);
    }
}

/// An index that the log has been given, and the one that is known to be on the disk.
#[derive(Debug)]
struct Written {
    durable: u64,
    /// Those that are on their way, with the turns they belong to; ascending.
    waiting: VecDeque<(u64, u64)>,
}

impl Written {
    fn through(&mut self, turns: Turns) -> u64 {
        while let Some((index, _)) = self.waiting.front().filter(|(_, turn)| *turn <= turns.durable) {
            self.durable = *index;
            self.waiting.pop_front();
        }
        self.durable
    }

    fn note(&mut self, index: u64, turns: Turns) {
        if self.through(turns) < index && self.waiting.back().is_none_or(|(last, _)| *last < index) {
            self.waiting.truncate(WAITING_MAX - 1);
            self.waiting.push_back((index, turns.current));
        }
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Marks {
    records: Written,
    marks: Written,
    /// The newest mark.
    marked: u64,
    step: u64,
    marked_at: Timestamp,
}

impl Marks {
    /// Of a queue whose log has records up to the first index, and a mark.
    pub(super) fn new(recorded: u64, marked: u64) -> Self {
        let there = |durable| Written { durable, waiting: VecDeque::new() };
        Self { records: there(recorded), marks: there(marked), marked, step: 0, marked_at: Timestamp(0) }
    }

    /// Whether the log says of more than so many that they may have been delivered.
    pub(super) fn are_ahead_of(&self, delivered: u64) -> bool {
        self.marked > delivered
    }

    /// When the mark is to be taken back even if nothing happens to the queue: it covers records that were not delivered.
    pub(super) fn deadline(&self, (recorded, delivered): (u64, u64)) -> Option<Timestamp> {
        (self.marked.min(recorded) > delivered).then(|| self.marked_at.plus(LONG_MS))
    }

    /// Whether the message can be delivered before anything else is durable.
    #[inline]
    pub(super) fn allow(&mut self, index: u64, turns: Turns) -> bool {
        index <= self.marks.through(turns) && index <= self.records.through(turns)
    }

    /// Notes what a turn had for the log; the mark that it is to have besides. While somebody reads the queue, that is ahead of
    /// what was delivered, as long as the pace holds for which it was made; otherwise it says exactly that.
    pub(super) fn end_turn(
        &mut self,
        (recorded, delivered): (u64, u64),
        is_read: bool,
        now: Timestamp,
        turns: Turns,
    ) -> Option<u64> {
        self.records.note(recorded, turns);
        let lasted = now.0.saturating_sub(self.marked_at.0);
        let goes_on = is_read && lasted < LONG_MS;
        if !goes_on && self.are_ahead_of(delivered) {
            let durable = self.marks.through(turns).min(delivered);
            self.marks = Written { durable, waiting: VecDeque::new() };
        } else if self.marked >= recorded || delivered + self.step / 2 <= self.marked {
            // Messages without a record are no reason to write.
            return None;
        }
        self.step = match (goes_on, lasted) {
            (false, _) => 0,
            (true, ..SHORT_MS) => (self.step * 2).clamp(1, STEP_MAX),
            (true, SHORT_MS..) => self.step,
        };
        (self.marked, self.marked_at) = (delivered + self.step, now);
        self.marks.note(self.marked, turns);
        Some(self.marked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(current: u64, durable: u64) -> Turns {
        Turns { current, durable }
    }

    #[test]
    fn a_message_is_free_when_its_record_and_a_mark_are_on_the_disk() {
        let mut marks = Marks { step: 64, ..Marks::new(0, 0) };
        let mark = marks.end_turn((10, 0), true, Timestamp(0), turns(1, 0)).expect("somebody reads it");
        assert!(mark > 10);
        assert!(!marks.allow(1, turns(2, 0)));
        assert!(marks.allow(10, turns(3, 1)));
        assert!(!marks.allow(11, turns(3, 1)), "it has no record yet");
        assert_eq!(marks.end_turn((20, 10), true, Timestamp(1), turns(3, 1)), None, "one mark is for many deliveries");
        assert!(!marks.allow(20, turns(4, 2)));
        assert!(marks.allow(20, turns(5, 3)));
    }

    #[test]
    fn nothing_is_marked_ahead_for_a_slow_consumer() {
        let mut marks = Marks::new(100, 0);
        for turn in 1..10 {
            assert_eq!(marks.end_turn((100, turn), true, Timestamp(turn * SHORT_MS), turns(turn, 0)), Some(turn));
        }
    }

    #[test]
    fn records_are_free_turn_by_turn() {
        let mut marks = Marks::new(0, 100);
        (1..100).for_each(|turn| assert_eq!(marks.end_turn((turn, 0), true, Timestamp(0), turns(turn, 0)), None));
        assert_eq!(marks.records.waiting.len(), WAITING_MAX);
        assert!(marks.allow(3, turns(100, 3)) && !marks.allow(4, turns(100, 3)));
        assert!(!marks.allow(99, turns(100, 98)) && marks.allow(99, turns(100, 99)));
    }

    #[test]
    fn steps_follow_the_pace() {
        let (mut marks, mut delivered, mut written) = (Marks::new(1 << 40, 0), 0, 0);
        for turn in 1..10_000 {
            delivered += 100;
            written += u64::from(marks.end_turn((1 << 40, delivered), true, Timestamp(turn), turns(turn, 0)).is_some());
        }
        assert!((10..200).contains(&written), "{written} marks for a million deliveries");
    }

    #[test]
    fn a_mark_of_a_pace_that_is_over_is_taken_back() {
        let mut marks = Marks { step: STEP_MAX, ..Marks::new(100, 0) };
        assert_eq!(marks.end_turn((100, 100), true, Timestamp(0), turns(1, 0)), Some(100 + STEP_MAX));
        assert_eq!(marks.end_turn((5000, 101), true, Timestamp(LONG_MS - 1), turns(2, 1)), None);
        assert_eq!([(101, 101), (5000, 101)].map(|it| marks.deadline(it)), [None, Some(Timestamp(LONG_MS))]);
        assert_eq!(marks.end_turn((5000, 102), true, Timestamp(LONG_MS), turns(3, 2)), Some(102));
        assert_eq!(marks.deadline((5000, 102)), None);
        assert!(marks.allow(102, turns(4, 2)) && !marks.allow(103, turns(4, 3)));
    }

    #[test]
    fn messages_without_records_need_no_marks() {
        let mut marks = Marks::new(10, 0);
        assert_eq!(marks.end_turn((10, 10), true, Timestamp(LONG_MS), turns(1, 0)), Some(10));
        for turn in 2..100 {
            assert_eq!(marks.end_turn((10, turn * 10), turn % 2 == 0, Timestamp(turn * LONG_MS), turns(turn, 0)), None);
        }
    }

    #[test]
    fn nothing_is_said_to_be_delivered_that_was_not_when_nobody_reads() {
        let mut marks = Marks::new(100, 0);
        assert!(marks.end_turn((100, 5), true, Timestamp(0), turns(1, 0)).expect("a first one") > 5);
        assert_eq!(marks.end_turn((100, 7), false, Timestamp(0), turns(2, 1)), Some(7));
        assert_eq!(marks.end_turn((100, 7), false, Timestamp(0), turns(3, 1)), None);
        assert!(marks.allow(7, turns(4, 1)) || marks.marks.durable <= 7);
        assert!(!marks.allow(8, turns(9, 8)), "the mark before does not count any more");
    }
}
