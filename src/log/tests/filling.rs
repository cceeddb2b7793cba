//! A member that is filled gets what many logs share once, and keeps it once.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::repair::{HARMS, among, harm, segments};
use super::*;
use crate::log::entry::{RecordError, put_again, put_record};
use crate::log::{Missing, Position, Proposal, Range};
use crate::model::random::Random;

const GROUP: LogId = LogId(7 << 48);
const LOGS: u64 = 24;
const PIECE: usize = 32 << 10;
const KEPT: Options = Options { wal_file_bytes: 256 << 10, segment_bytes: 1 << 20, ..OPTIONS };
/// No WAL file becomes part of a segment.
const COPIED: Options = Options { keeping: Keeping { share_min: 101, ..Keeping::USUAL }, ..KEPT };

/// The payloads of live entries, by log and index.
type Contents = BTreeMap<(u64, u64), Bytes>;

struct Member {
    disk: MemoryDisk,
    log: Log,
    writer: Writer,
    options: Options,
}

impl Member {
    fn new(options: Options) -> Self {
        let disk = MemoryDisk::new();
        let Opened { log, mut writer, .. } = Log::open(Arc::new(disk.clone()), options).unwrap();
        let mut batch = Batch::default();
        batch.members(GROUP, &Bytes::new());
        commit(&mut writer, &batch);
        Self { disk, log, writer, options }
    }

    fn propose(&mut self, records: &Batch) {
        let (index, mut batch) = (self.log.group(GROUP).unwrap().last + 1, Batch::default());
        batch.propose(GROUP, &Proposal::new(GROUP, Position { term: 1, index }, index, &[records]));
        commit(&mut self.writer, &batch);
        maintain(&self.log);
    }

    /// Messages for all logs, for some and for one, a few of them too short to be shared. With `settles`, most of some rounds die, so that
    /// segments are merged.
    fn with_messages(options: Options, seed: u64, settles: bool) -> (Self, Contents) {
        let (mut member, mut random, mut contents) = (Self::new(options), Random::new(seed), Contents::new());
        let mut next = [1; LOGS as usize];
        for round in 0..60 {
            let (mut records, before) = (Batch::default(), next);
            for number in 0..8 {
                let bits = random.next_bits();
                let size = if bits.is_multiple_of(8) { 100 } else { 600 + (bits >> 8) as usize % 12_000 };
                let body = Bytes::from(payload(round, number, size));
                let takers = [u64::MAX, random.next_bits(), 1 << ((bits >> 32) % LOGS)][(bits >> 4) as usize % 3];
                for (place, log) in (0..LOGS).filter(|log| takers >> log & 1 == 1).enumerate() {
                    let head = head(GROUP.0 + 1 + log, next[log as usize]);
                    next[log as usize] += 1;
                    assert!(place == 0 || records.append_again(&head));
                    (place == 0).then(|| records.append(&head, &[&body], &[]));
                    contents.insert((head.log.0, head.index), body.clone());
                }
            }
            member.propose(&records);
            if settles && round % 10 == 9 {
                let mut records = Batch::default();
                for (log, last) in (GROUP.0 + 1..).zip(before) {
                    let dead = Range { first: last.saturating_sub(28), last: last - 1 };
                    records.settle(LogId(log), &[dead]);
                    contents.retain(|(other, index), _| *other != log || !(dead.first..=dead.last).contains(index));
                }
                member.propose(&records);
            }
        }
        flush(&member.log, &mut member.writer);
        (member, contents)
    }

    /// Takes so many pieces, or all and the outcome. The bytes of each.
    fn fill_from(&mut self, other: &Log, pieces_max: usize) -> Vec<usize> {
        let (mut next, mut pieces) = (self.log.next_entries(GROUP), Vec::new());
        while pieces.len() < pieces_max {
            let mut batch = Batch::default();
            match other.missing(GROUP, 0, Some(&next), PIECE).unwrap().unwrap() {
                Missing::Entries { records, next: behind } => {
                    assert_ne!(std::mem::replace(&mut next, behind), next, "a piece brings it no further");
                    batch.stage(GROUP, &records).unwrap();
                    commit(&mut self.writer, &batch);
                    maintain(&self.log);
                    pieces.push(records.len());
                }
                Missing::Outcome(outcome) => {
                    batch.install(GROUP, &outcome);
                    commit(&mut self.writer, &batch);
                    break;
                }
                other => panic!("{other:?}"),
            }
        }
        pieces
    }

    fn restart(&mut self) {
        self.disk.kill();
        let opened = Log::open(Arc::new(self.disk.clone()), self.options).unwrap();
        assert_eq!(opened.reports, []);
        (self.log, self.writer) = (opened.log, opened.writer);
    }

    fn check(&self, contents: &Contents) {
        let live: Vec<(u64, u64)> =
            self.log.live(GROUP).unwrap().0.iter().map(|(log, index)| (log.0, *index)).collect();
        assert!(live.iter().eq(contents.keys()));
        let read = (1..=LOGS).flat_map(|log| self.log.read(LogId(GROUP.0 + log), 1, u64::MAX).unwrap().entries);
        let found: BTreeMap<_, _> = read.map(|entry| ((entry.head.log.0, entry.head.index), entry)).collect();
        for (&(log, index), body) in contents {
            let entry = &found[&(log, index)];
            assert!(entry.head == head(log, index) && entry.payload == body, "{index} of {log}");
        }
    }
}

/// Bytes of all payloads, each counted once, and a record for each entry.
fn stored(contents: &Contents) -> usize {
    let payloads: BTreeMap<_, _> = contents.values().map(|body| (body.as_ptr(), body.len())).collect();
    payloads.values().sum::<usize>() + contents.len() * 100
}

#[test]
fn what_logs_share_is_sent_once_and_kept_once() {
    for (seed, options) in (0..8).zip([KEPT, COPIED].into_iter().cycle()) {
        let (mut from, contents) = Member::with_messages(options, seed, seed >= 4);
        // Whoever was filled fills others in the same way.
        for _ in 0..2 {
            let mut to = Member::new(options);
            let pieces = to.fill_from(&from.log, usize::MAX);
            let (sent, stored) = (pieces.iter().sum::<usize>(), stored(&contents));
            assert!(sent < stored * 5 / 4, "seed {seed}: {sent} bytes for {stored}");
            assert!(pieces.iter().all(|bytes| *bytes as u64 <= options.segment_bytes / 3), "{pieces:?}");
            to.check(&contents);
            to.restart();
            to.check(&contents);
            let kept = to.log.usage().segments as usize;
            assert!(kept < stored * 3 / 2, "seed {seed}: {kept} bytes for {stored}");
            from = to;
        }
    }
}

#[test]
fn it_goes_on_after_a_crash_and_from_a_member_with_other_files() {
    let [(one, contents), (other, _)] = [KEPT, COPIED].map(|options| Member::with_messages(options, 1, true));
    let (mut to, mut sent) = (Member::new(KEPT), 0);
    for from in [&one, &other].into_iter().cycle() {
        let pieces = to.fill_from(&from.log, 3);
        sent += pieces.iter().sum::<usize>();
        to.restart();
        if pieces.len() < 3 {
            break;
        }
    }
    to.check(&contents);
    assert!(sent < stored(&contents) * 3 / 2, "{sent} bytes for {}", stored(&contents));
}

#[test]
fn what_is_damaged_where_it_comes_from_is_got_from_a_third_member() {
    let (third, contents) = Member::with_messages(COPIED, 2, false);
    for (how, options) in HARMS.into_iter().flat_map(|how| [(how, KEPT), (how, COPIED)]) {
        let (from, _) = Member::with_messages(options, 2, false);
        let path = segments(&from.disk).into_iter().max_by_key(|path| from.disk.bytes(path).unwrap().len()).unwrap();
        harm(&from.disk, &path, how);
        among(&from.log, &[&third.log]);
        let mut to = Member::new(options);
        to.fill_from(&from.log, usize::MAX);
        to.check(&contents);
    }
}

#[test]
fn an_entry_with_the_payload_of_none_is_refused() {
    for (has_entry, back) in [(false, 0), (true, 0), (true, 70), (true, 75)] {
        let mut records = Vec::new();
        has_entry
            .then(|| put_record(&mut records, crate::log::entry::RecordKind::Entry, 0, &head(GROUP.0, 1), &[0; 10]));
        put_again(&mut records, 0, &head(GROUP.0 + 1, 1), back);
        assert_eq!(Batch::default().stage(GROUP, &records.into()), Err(RecordError::Kind(2)));
    }
}

/// A queue that has a length, and one that is deleted.
#[test]
fn a_member_that_is_filled_keeps_little_of_what_has_died() {
    const LENGTH: u64 = 100;
    let (mut from, mut to, mut indexes) = (Member::new(KEPT), Member::new(KEPT), 1..);
    let mut publish = |from: &mut Member, logs: &[u64]| {
        let (mut records, index) = (Batch::default(), indexes.next().unwrap());
        for log in logs.iter().map(|log| GROUP.0 + log) {
            records.append(&head(log, index), &[&[0; PIECE]], &[]);
            // The first one is never acknowledged.
            records.settle(
                LogId(log),
                &[Range { first: 2, last: index.saturating_sub(LENGTH) }][..usize::from(index > LENGTH + 1)],
            );
        }
        from.propose(&records);
    };
    (0..LENGTH).for_each(|_| publish(&mut from, &[1, 2]));
    to.fill_from(&from.log, usize::MAX);
    let mut records = Batch::default();
    records.drop_log(LogId(GROUP.0 + 2));
    from.propose(&records);
    (0..LENGTH).for_each(|_| publish(&mut from, &[1]));
    let mut next = to.log.next_entries(GROUP);
    for _ in 0..LENGTH {
        let missing = from.log.missing(GROUP, 0, Some(&next), PIECE).unwrap();
        let Some(Missing::Entries { records, next: behind }) = missing else { panic!("it does not gain") };
        let mut batch = Batch::default();
        batch.stage(GROUP, &records).unwrap();
        commit(&mut to.writer, &batch);
        maintain(&to.log);
        next = behind;
        (0..records.len() / PIECE).for_each(|_| publish(&mut from, &[1]));
        assert!(to.log.usage().segments < from.log.usage().segments, "{:?} {:?}", to.log.usage(), from.log.usage());
    }
    to.restart();
    flush(&from.log, &mut from.writer);
    to.fill_from(&from.log, usize::MAX);
    assert_eq!(to.log.live(GROUP).unwrap().0, from.log.live(GROUP).unwrap().0);
}

/// The leader before has filled the member with it.
#[test]
fn a_log_that_a_new_leader_has_not_committed_yet_is_not_told_dead() {
    let (mut leader, mut member, mut records) = (Member::new(KEPT), Member::new(KEPT), Batch::default());
    records.append(&head(GROUP.0 + 1, 1), &[b"body"], &[]);
    member.propose(&records);
    let next = member.log.next_entries(GROUP);
    assert!(!leader.log.deaths(GROUP, &next).is_empty());
    let mut batch = Batch::default();
    batch.propose(GROUP, &Proposal::new(GROUP, Position { term: 1, index: 1 }, 0, &[&records]));
    commit(&mut leader.writer, &batch);
    assert!(leader.log.deaths(GROUP, &next).is_empty());
}

#[test]
fn nor_does_its_outcome_drop_that_log() {
    let (mut leader, mut member, mut records) = (Member::new(KEPT), Member::new(KEPT), Batch::default());
    let (log, mut batch) = (LogId(GROUP.0 + 1), Batch::default());
    leader.propose(&Batch::default());
    flush(&leader.log, &mut leader.writer);
    records.append(&head(log.0, 1), &[b"body"], &[]);
    batch.propose(GROUP, &Proposal::new(GROUP, Position { term: 1, index: 2 }, 1, &[&records]));
    commit(&mut leader.writer, &batch);
    let mut staged = Batch::default();
    staged.stage(GROUP, &Bytes::from(records.pieces().collect::<Vec<_>>().concat())).unwrap();
    commit(&mut member.writer, &staged);
    flush(&member.log, &mut member.writer);
    member.fill_from(&leader.log, usize::MAX);
    assert_eq!(member.log.live(GROUP).unwrap().0, [(log, 1)]);
}

#[test]
fn what_a_member_has_of_a_term_that_the_leader_has_forgotten_is_not_void() {
    let (mut leader, mut member) = (Member::new(KEPT), Member::new(KEPT));
    let (log, mut first, mut void) = (GROUP.0 + 1, Batch::default(), Batch::default());
    first.append(&head(log, 1), &[b"first"], &[]);
    leader.propose(&first);
    member.propose(&first);
    void.append(&head(log, 2), &[b"void"], &[]);
    let mut batch = Batch::default();
    batch.propose(GROUP, &Proposal::new(GROUP, Position { term: 1, index: 2 }, 1, &[&void]));
    batch.cut(GROUP, 2);
    commit(&mut member.writer, &batch);
    let mut contents = Contents::from([((log, 1), Bytes::from("first"))]);
    for index in 2..100 {
        let (mut records, mut batch) = (Batch::default(), Batch::default());
        records.append(&head(log, index), &[b"later"], &[]);
        batch.propose(GROUP, &Proposal::new(GROUP, Position { term: index, index }, index, &[&records]));
        commit(&mut leader.writer, &batch);
        contents.insert((log, index), Bytes::from("later"));
    }
    flush(&leader.log, &mut leader.writer);
    member.fill_from(&leader.log, usize::MAX);
    flush(&member.log, &mut member.writer);
    member.restart();
    member.check(&contents);
}

#[test]
fn proposals_that_were_written_together_are_not_sent_together_if_they_are_large() {
    let (mut leader, mut batch) = (Member::new(KEPT), Batch::default());
    for index in 1..=5 {
        let mut records = Batch::default();
        records.append(&head(GROUP.0 + 1, index), &[&[0; 10_000]], &[]);
        batch.propose(GROUP, &Proposal::new(GROUP, Position { term: 1, index }, 0, &[&records]));
    }
    commit(&mut leader.writer, &batch);
    let missing = leader.log.missing(GROUP, 0, None, 15_000).unwrap();
    assert!(matches!(missing, Some(Missing::Proposals(some)) if some.len() == 2));
}

#[test]
fn a_member_that_goes_on_alone_takes_no_new_proposal_for_one_that_was_committed() {
    let (mut leader, mut member, nothing) = (Member::new(KEPT), Member::new(KEPT), Batch::default());
    leader.propose(&nothing);
    flush(&leader.log, &mut leader.writer);
    (0..4).for_each(|_| leader.propose(&nothing));
    member.fill_from(&leader.log, usize::MAX);
    member.restart();
    let mut batch = member.log.taking_over(GROUP, &Bytes::new()).unwrap();
    batch.propose(GROUP, &Proposal::new(GROUP, Position { term: 2, index: 3 }, 2, &[&nothing]));
    commit(&mut member.writer, &batch);
    assert_eq!(member.log.group(GROUP).unwrap().commit, 2);
}

#[test]
fn a_stream_that_is_dropped_behind_the_outcome_does_not_come_back_without_its_files() {
    let (mut leader, mut member, log) = (Member::new(streams::KEPT), Member::new(streams::KEPT), GROUP.0 + 1);
    let (mut trim, mut end) = (Batch::default(), Batch::default());
    trim.settle(LogId(log), &[Range { first: 1, last: 40 }]);
    end.drop_log(LogId(log));
    for one in [&mut leader, &mut member] {
        (1..=120).for_each(|index| one.propose(&streams::entry(log, index)));
        one.propose(&trim);
        flush(&one.log, &mut one.writer);
    }
    assert!(member.disk.paths().iter().any(|path| path.starts_with("streams/")));
    leader.propose(&Batch::default());
    flush(&leader.log, &mut leader.writer);
    [streams::entry(log, 121), end].iter().for_each(|records| leader.propose(records));
    member.fill_from(&leader.log, usize::MAX);
    let (position, mut batch) = (Position { term: 1, index: 123 }, Batch::default());
    batch.propose(GROUP, &Proposal::new(GROUP, position, 123, &[&streams::entry(log, 121)]));
    commit(&mut member.writer, &batch);
    (0..2).for_each(|_| member.restart());
}

#[test]
fn a_group_is_founded_on_all_that_was_there() {
    let disk = MemoryDisk::new();
    append(&mut open(&disk).writer, GROUP.0 + 1, 1..2, 100);
    disk.kill();
    let Opened { log, mut writer, .. } = open(&disk);
    commit(&mut writer, &log.founding(GROUP, &Bytes::new()));
    assert_eq!(log.live(GROUP).unwrap().0, [(LogId(GROUP.0 + 1), 1)]);
}

#[test]
fn a_founder_that_has_lost_last_entries_goes_on_with_the_same_index_as_the_others() {
    let (disk, id) = (MemoryDisk::new(), GROUP.0 + 1);
    let Opened { log, mut writer, .. } = open(&disk);
    maintain(&log);
    append(&mut writer, id, 1..11, 100);
    log.seal();
    append(&mut writer, id, 11..21, 100);
    maintain(&log);
    disk.kill();
    let wanted = payload(id, 20, 64);
    let place = |path: String| Some((disk.bytes(&path)?.windows(64).position(|it| it == wanted)?, path));
    let (offset, path) = disk.paths().into_iter().find_map(place).unwrap();
    disk.flip_bit(&path, offset as u64, 0);
    let Opened { log, mut writer, .. } = open(&disk);
    commit(&mut writer, &log.founding(GROUP, &Bytes::new()));
    flush(&log, &mut writer);
    let mut member = Member::new(KEPT);
    member.fill_from(&log, usize::MAX);
    assert_eq!([&log, &member.log].map(|log| log.next_entries(GROUP).of(LogId(id))), [21, 21]);
}

#[test]
fn a_member_with_room_keeps_what_it_had_until_the_outcome() {
    for (capacity, keeps) in [(1 << 30, true), (4 << 20, false)] {
        let ((from, _), mut to, mut records) =
            (Member::with_messages(KEPT, 1, false), Member::new(KEPT), Batch::default());
        let gone = LogId(GROUP.0 + LOGS + 1);
        records.append(&head(gone.0, 1), &[b"body"], &[]);
        to.propose(&records);
        to.disk.set_capacity(Some(capacity));
        let next = to.log.next_entries(GROUP);
        assert_eq!(crate::log::NextEntries::read(&next.bytes()), Some(next));
        assert_eq!(to.fill_from(&from.log, 12).len(), 12);
        assert_eq!(to.log.live(GROUP).unwrap().0.contains(&(gone, 1)), keeps);
    }
}
