//! Logs that several nodes keep: what is proposed, committed, cut off, flushed, and told to others.

use super::repair::among;
use super::*;
use crate::log::{Missing, NextEntries, Position, Promise, Proposal, Range};
use crate::model::seeds;

const GROUP: LogId = LogId(7 << 48);
/// A log that it keeps besides its own.
const QUEUE: LogId = LogId(GROUP.0 + 1);

fn position(term: u64, index: u64) -> Position {
    Position { term, index }
}

/// A proposal with entries whose payloads tell the term; `commit` is committed.
fn proposal(at: Position, commit: u64, entries: std::ops::Range<u64>) -> Proposal {
    let mut records = Batch::default();
    records.set_term(at.term);
    for index in entries {
        records.append(&head(GROUP.0, index), &[&at.term.to_le_bytes(), &[1; 100]], &[]);
    }
    Proposal::new(GROUP, at, commit, &[&records])
}

fn propose(writer: &mut Writer, at: Position, commit: u64, entries: std::ops::Range<u64>) {
    let mut batch = Batch::default();
    batch.propose(GROUP, &proposal(at, commit, entries));
    super::commit(writer, &batch);
}

fn live(log: &Log) -> Vec<u64> {
    let live = log.live(GROUP).map(|(live, _)| live).unwrap_or_default();
    live.into_iter().filter(|(log, _)| *log == GROUP).map(|(_, index)| index).collect()
}

/// The terms in the payloads of what lives.
fn terms(log: &Log) -> Vec<(u64, u8)> {
    let (read, live) = (log.read(GROUP, 0, u64::MAX).unwrap(), live(log));
    assert_eq!(read.reports, []);
    let alive = read.entries.iter().filter(|entry| live.contains(&entry.head.index));
    alive.map(|entry| (entry.head.index, entry.payload[0])).collect()
}

#[test]
fn a_proposal_holds_from_its_commit() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 0, 1..4);
    assert_eq!(live(&log), [0; 0]);
    disk.kill();
    let Opened { log, logs, writer: _writer, .. } = open(&disk);
    let group = logs[0].group.clone().unwrap();
    assert_eq!((group.last, group.commit, group.term_of(1)), (1, 0, Some(1)));
    assert!(logs[0].chunks.is_empty());
    log.commit(&[(GROUP, 1)]);
    assert_eq!(terms(&log), [(1, 1), (2, 1), (3, 1)]);
}

#[test]
fn what_is_written_is_told_with_what_is_not_committed_and_without_what_is_cut_off() {
    let written = |log: &Log| {
        let entries = log.read_written(GROUP).unwrap();
        let entries: Vec<_> = entries.iter().map(|entry| (entry.head.index, entry.payload[0])).collect();
        (entries, log.count_written(GROUP)[&GROUP])
    };
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 1, 1..3);
    flush(&log, &mut writer);
    propose(&mut writer, position(1, 2), 1, 3..6);
    assert_eq!(written(&log), (vec![(1, 1), (2, 1), (3, 1), (4, 1), (5, 1)], 5));

    let (mut batch, mut settled) = (Batch::default(), Batch::default());
    settled.settle(GROUP, &[Range { first: 1, last: 1 }]);
    batch.cut(GROUP, 2);
    batch.propose(GROUP, &proposal(position(2, 2), 1, 3..4));
    batch.propose(GROUP, &Proposal::new(GROUP, position(2, 3), 1, &[&settled]));
    commit(&mut writer, &batch);
    assert_eq!(written(&log), (vec![(1, 1), (2, 1), (3, 2)], 2));
    drop(writer);
    disk.kill();
    let log = open(&disk).log;
    assert_eq!((live(&log), written(&log)), (vec![1, 2], (vec![(1, 1), (2, 1), (3, 2)], 2)));
}

#[test]
fn a_group_of_one_has_committed_what_is_written() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 1, 1..3);
    assert_eq!(live(&log), [1, 2]);
    drop(writer);
    disk.kill();
    assert_eq!(indexes(&open(&disk), GROUP.0), [1, 2]);
}

#[test]
fn what_is_cut_off_never_was() {
    for commits_before_flush in [false, true] {
        let disk = MemoryDisk::new();
        let Opened { log, mut writer, .. } = open(&disk);
        propose(&mut writer, position(1, 1), 0, 1..6);
        let mut batch = Batch::default();
        batch.promise(GROUP, Promise { term: 2, candidate: 9, admission: 0 });
        batch.cut(GROUP, 1);
        batch.propose(GROUP, &proposal(position(2, 1), 0, 1..3));
        commit(&mut writer, &batch);
        if commits_before_flush {
            log.commit(&[(GROUP, 1)]);
        }
        flush(&log, &mut writer);
        log.commit(&[(GROUP, 1)]);
        flush(&log, &mut writer);
        assert_eq!(terms(&log), [(1, 2), (2, 2)]);
        drop(writer);
        disk.kill();
        let opened = open(&disk);
        let group = opened.logs.iter().find(|log| log.log == GROUP).and_then(|log| log.group.clone()).unwrap();
        assert_eq!((group.promise, group.commit), (Promise { term: 2, candidate: 9, admission: 0 }, 1));
        assert_eq!(terms(&opened.log), [(1, 2), (2, 2)]);
    }
}

#[test]
fn a_member_that_joins_knows_that_after_a_flush_and_a_crash() {
    let disk = MemoryDisk::new();
    let mut batch = Batch::default();
    batch.promise(GROUP, Promise { term: 1, candidate: 0, admission: 3 });
    batch.members(GROUP, &"earlier".into());
    commit(&mut open(&disk).writer, &batch);
    for index in 1..=3 {
        disk.kill();
        let Opened { log, mut writer, .. } = open(&disk);
        let group = log.group(GROUP).unwrap();
        assert_eq!((group.last, group.promise.admission, group.present_members()), (index - 1, 3, &b""[..]));
        propose(&mut writer, position(1, index), index, index..index + 1);
        flush(&log, &mut writer);
        assert_eq!(log.group(GROUP).unwrap().base.index, index);
    }
    disk.kill();
    assert!(!open(&disk).log.group(GROUP).unwrap().is_joining());
}

/// A member was cut back and catches up: until it is told the terms, nothing took the place of what was cut off.
#[test]
fn what_is_cut_off_is_not_flushed_for_what_comes_without_proposals() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 1, 1..3);
    propose(&mut writer, position(1, 2), 1, 3..6);
    let mut batch = Batch::default();
    batch.cut(GROUP, 2);
    for index in 3..6 {
        batch.append(&head(GROUP.0, index), &[&2_u64.to_le_bytes()], &[]);
    }
    commit(&mut writer, &batch);
    flush(&log, &mut writer);
    assert_eq!(terms(&log), [(1, 1), (2, 1), (3, 2), (4, 2), (5, 2)]);
}

#[test]
fn what_waits_for_its_commit_holds_up_no_others() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 0, 1..4);
    for index in 1..200 {
        append(&mut writer, 20, index..index + 1, 2_000);
        maintain(&log);
        assert!(log.usage().wal <= 8 * OPTIONS.wal_file_bytes, "{:?}", log.usage());
    }
    assert!(log.read(LogId(20), 1, 150).unwrap().entries.len() >= 150, "they are in segments");
    assert_eq!(live(&log), [0; 0]);
    log.commit(&[(GROUP, 1)]);
    assert_eq!(terms(&log), [(1, 1), (2, 1), (3, 1)]);
}

#[test]
fn one_log_is_recovered_while_the_others_run() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 0, 1..40);
    log.commit(&[(GROUP, 1)]);
    flush(&log, &mut writer);
    propose(&mut writer, position(1, 2), 1, 40..60);
    propose(&mut writer, position(1, 3), 1, 60..70);
    log.commit(&[(GROUP, 2)]);
    let (found, reports) = log.recover(GROUP).unwrap();
    assert_eq!(reports, []);
    let all: Vec<u64> = found[0].chunks.iter().flat_map(members).collect();
    assert_eq!(all, (1..60).collect::<Vec<u64>>());
    assert_eq!(found[0].next_index, 60);
    assert_eq!(terms(&log).len(), 59);
}

#[test]
fn a_member_gets_what_it_lacks_in_pieces() {
    let (disk, other) = (MemoryDisk::new(), MemoryDisk::new());
    let Opened { log, mut writer, .. } = open(&disk);
    for index in 1..=20 {
        propose(&mut writer, position(1, index), index - 1, index * 50..index * 50 + 50);
        log.commit(&[(GROUP, index)]);
        flush(&log, &mut writer);
    }
    settle_proposed(&mut writer, 21, 100, 900);
    log.commit(&[(GROUP, 21)]);
    let Opened { log: to, writer: mut into, .. } = open(&other);
    let mut batch = Batch::default();
    batch.members(GROUP, &bytes::Bytes::new());
    batch.propose(GROUP, &proposal(position(1, 1), 1, 50..100));
    commit(&mut into, &batch);
    assert_eq!(log.missing(GROUP, 1, None, 4_000).unwrap(), Some(Missing::Question));
    let (mut next, mut pieces) = (to.next_entries(GROUP), 0);
    while let Some(Missing::Entries { records, next: behind }) = log.missing(GROUP, 1, Some(&next), 4_000).unwrap() {
        assert!(records.len() <= 60_000, "{} bytes at once", records.len());
        batch.clear();
        batch.stage(GROUP, &records).unwrap();
        commit(&mut into, &batch);
        (next, pieces) = (behind, pieces + 1);
    }
    assert!(pieces > 0);
    let missing = log.missing(GROUP, 1, Some(&next), 4_000).unwrap();
    let Some(Missing::Outcome(outcome)) = missing else { panic!("all is there") };
    batch.clear();
    batch.install(GROUP, &outcome);
    commit(&mut into, &batch);
    assert_eq!(live(&to), live(&log));
    drop(into);
    other.kill();
    let opened = open(&other);
    assert_eq!(live(&opened.log), live(&log));
    assert_eq!(opened.logs[0].group.as_ref().unwrap().commit, outcome.base().index);
}

/// It does not say that it takes records of kind Again.
#[test]
fn a_member_of_an_earlier_release_gets_whole_payloads_in_pieces() {
    const SIZE: usize = 400_000;
    let (disk, other) = (MemoryDisk::new(), MemoryDisk::new());
    let Opened { log, mut writer, .. } = open(&disk);
    let (mut batch, mut records) = (Batch::default(), Batch::default());
    batch.members(GROUP, &bytes::Bytes::new());
    for index in 1..4 {
        records.append(&head(GROUP.0, index), &[&payload(8, index, SIZE)], &[]);
        assert!(records.append_again(&head(QUEUE.0, index)));
    }
    batch.propose(GROUP, &Proposal::new(GROUP, position(1, 1), 1, &[&records]));
    commit(&mut writer, &batch);
    flush(&log, &mut writer);
    let Opened { log: to, writer: mut into, .. } = open(&other);
    batch.clear();
    batch.members(GROUP, &bytes::Bytes::new());
    let (mut next, mut pieces) = (NextEntries::read(&0_u32.to_le_bytes()).unwrap(), 0);
    while let Some(Missing::Entries { records, next: behind }) = log.missing(GROUP, 0, Some(&next), SIZE / 2).unwrap() {
        assert_eq!(records.len(), SIZE + crate::log::entry::HEADER_LENGTH);
        batch.stage(GROUP, &records).unwrap();
        (next, pieces) = (behind, pieces + 1);
    }
    assert!(pieces > 1);
    commit(&mut into, &batch);
    flush(&to, &mut into);
    for log in [GROUP, QUEUE] {
        let read = to.read(log, 1, 3).unwrap();
        let payloads = read.entries.iter().map(|entry| entry.payload.to_vec());
        assert!(payloads.eq((1..4).map(|index| payload(8, index, SIZE))));
    }
}

/// What one proposal has for several logs is there with all of it, or not at all; a log that ends is gone for all members.
#[test]
fn a_proposal_is_for_several_logs() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    let mut records = Batch::default();
    records.append(&head(GROUP.0, 1), &[&[1; 600]], &[]);
    assert!(records.append_again(&head(QUEUE.0, 1)));
    records.append(&head(QUEUE.0, 2), &[&[2; 600]], &[]);
    let mut batch = Batch::default();
    batch.propose(GROUP, &Proposal::new(GROUP, position(1, 1), 0, &[&records]));
    commit(&mut writer, &batch);
    assert_eq!(log.live(GROUP).unwrap().0, []);
    disk.kill();
    let Opened { log, mut writer, .. } = open(&disk);
    log.commit(&[(GROUP, 1)]);
    assert_eq!(log.live(GROUP).unwrap().0, [(GROUP, 1), (QUEUE, 1), (QUEUE, 2)]);
    let read = log.read(QUEUE, 1, 2).unwrap().entries;
    assert_eq!(read.iter().map(|entry| entry.payload[0]).collect::<Vec<u8>>(), [1, 2]);
    records.clear();
    records.drop_log(QUEUE);
    batch.clear();
    batch.propose(GROUP, &Proposal::new(GROUP, position(1, 2), 2, &[&records]));
    commit(&mut writer, &batch);
    flush(&log, &mut writer);
    drop(writer);
    disk.kill();
    assert_eq!(open(&disk).log.live(GROUP).unwrap().0, [(GROUP, 1)]);
}

fn settle_proposed(writer: &mut Writer, index: u64, first: u64, last: u64) {
    let (mut records, mut batch) = (Batch::default(), Batch::default());
    records.settle(GROUP, &[Range { first, last }]);
    batch.propose(GROUP, &Proposal::new(GROUP, position(1, index), index - 1, &[&records]));
    commit(writer, &batch);
}

#[test]
fn damage_is_told_and_breaks_nothing_else() {
    seeds::run(400, |seed| {
        let (disk, mut random) = (MemoryDisk::new(), crate::model::random::Random::new(seed));
        let Opened { log, mut writer, .. } = open(&disk);
        for term in 1..6 {
            let index = term * 2 - 1;
            propose(&mut writer, position(term, index), index - 1, index * 10..index * 10 + 4);
            propose(&mut writer, position(term, index + 1), index, index * 10 + 4..index * 10 + 8);
            let mut batch = Batch::default();
            batch.cut(GROUP, index + 1);
            batch.propose(GROUP, &proposal(position(term + 1, index + 1), index, index * 10 + 4..index * 10 + 6));
            commit(&mut writer, &batch);
            log.commit(&[(GROUP, index + 1)]);
        }
        let expected = terms(&log);
        drop(writer);
        disk.kill();
        let paths: Vec<String> = disk.paths().into_iter().filter(|path| path.starts_with("wal/")).collect();
        let path = &paths[random.next_bits() as usize % paths.len()];
        let length = disk.bytes(path).map_or(0, |bytes| bytes.len() as u64).max(1);
        disk.flip_bit(path, random.next_bits() % length, random.next_bits() as u8 % 8);
        let opened = open(&disk);
        let found = opened.logs.iter().find(|log| log.log == GROUP).and_then(|log| log.group.clone());
        if opened.reports.is_empty() {
            opened.log.commit(&[(GROUP, 10)]);
            assert_eq!(terms(&opened.log), expected, "seed {seed}");
        } else if !losses(&opened.reports).is_empty() {
            assert!(found.is_none_or(|group| group.is_broken), "seed {seed}: {:?}", opened.reports);
        }
    });
}

#[test]
fn a_group_that_goes_on_without_what_is_lost_is_whole_again() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 1, 1..3);
    log.give_up(GROUP);
    flush(&log, &mut writer);
    assert!(open(&disk.copy()).log.is_broken(GROUP));
    log.accept_losses(GROUP).unwrap();
    assert!(!open(&disk.copy()).log.is_broken(GROUP));
    // No flush waits for the commits of one that is broken.
    propose(&mut writer, position(1, 2), 1, 3..5);
    flush(&log, &mut writer);
    log.commit(&[(GROUP, 2)]);
    flush(&log, &mut writer);
    assert_eq!(terms(&log), [(1, 1), (2, 1), (3, 1), (4, 1)]);
}

#[test]
fn a_new_owner_reads_the_wal_once() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    propose(&mut writer, position(1, 1), 1, 1..3);
    propose(&mut writer, position(1, 2), 1, 3..5);
    log.recover(GROUP).unwrap();
    let before = disk.counts();
    assert_eq!(terms(&log), [(1, 1), (2, 1)]);
    assert_eq!(disk.counts(), before);

    let mut batch = Batch::default();
    batch.cut(GROUP, 2);
    batch.propose(GROUP, &proposal(position(2, 2), 2, 3..4));
    commit(&mut writer, &batch);
    assert_eq!(terms(&log), [(1, 1), (2, 1), (3, 2)]);
    assert_ne!(disk.counts(), before);
    flush(&log, &mut writer);
    assert!(log.shared().state.lock().index.group(GROUP).unwrap().inherited.is_none());
}

#[test]
fn a_new_owner_keeps_no_holes_that_damage_has_left() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    (1..=2).for_each(|index| propose(&mut writer, position(1, index), index, index..index + 1));
    let payload_in = |path: String| Some((disk.bytes(&path)?.windows(100).position(|it| it == [1; 100])?, path));
    let (at, path) = disk.paths().into_iter().find_map(payload_in).unwrap();
    disk.flip_bit(&path, at as u64, 0);
    log.recover(GROUP).unwrap();
    disk.flip_bit(&path, at as u64, 0);
    assert_eq!(terms(&log), [(1, 1), (2, 1)]);
}

/// A WAL of one file, with one entry in each proposal: 1 to 7 of term 1, of which 4 are committed; a cut, and 5 to 12 of term 2; 13 and 14
/// without proposals, as a member is filled; 15.
fn two_terms() -> (MemoryDisk, Writer) {
    let (disk, options) = (MemoryDisk::new(), Options { wal_file_bytes: 128 * 1024, ..OPTIONS });
    let mut writer = Log::open(Arc::new(disk.clone()), options).unwrap().writer;
    for (term, index) in (1..=7).map(|index| (1, index)).chain((5..=15).map(|index| (2, index))) {
        let mut batch = Batch::default();
        if (term, index) == (2, 5) {
            batch.cut(GROUP, 5);
        }
        match index {
            13 | 14 => batch.append(&head(GROUP.0, index), &[&[2; 8]], &[]),
            15 => batch.propose(GROUP, &proposal(position(2, 13), 12, 15..16)),
            _ => {
                let commit = if term == 1 { (index - 1).min(4) } else { index - 1 };
                batch.propose(GROUP, &proposal(position(term, index), commit, index..index + 1));
            }
        }
        commit(&mut writer, &batch);
    }
    (disk, writer)
}

#[test]
fn others_make_up_for_damage_in_a_file_with_void_proposals_and_none_of_those_is_given_or_flushed() {
    const BLOCK: u64 = 4096;
    let expected: Vec<(u64, u8)> = (1..=15).map(|index| (index, if index < 5 { 1 } else { 2 })).collect();
    let committed = || {
        let (disk, writer) = two_terms();
        let log = Log::of(&writer);
        log.commit(&[(GROUP, 13)]);
        (disk, log, writer)
    };
    let (_, whole, _writer) = committed();
    // The batch of the first void proposal, and that which has its index again.
    let places = |batch: u64| (0..400).step_by(23).map(move |at| batch * BLOCK + at);
    let mut repaired = 0;
    for both in places(5).flat_map(|first| places(8).map(move |second| [first, second])) {
        let (disk, log, mut writer) = committed();
        among(&log, &[&whole]);
        let path = disk.paths().into_iter().find(|path| path.starts_with("wal/")).unwrap();
        both.iter().for_each(|at| assert!(disk.flip_bit(&path, *at, 0)));
        let given = log.excerpt(GROUP, 5);
        let void = [&1_u64.to_le_bytes()[..], &[1; 100]].concat();
        assert!(!given.windows(void.len()).any(|part| part == void), "{both:?}");
        assert_eq!(terms(&log), expected, "{both:?}");
        flush(&log, &mut writer);
        assert_eq!((terms(&log), log.awaits_repair()), (expected.clone(), false), "{both:?}");
        repaired += log.repaired_entries();
    }
    assert!(repaired > 100, "{repaired}");
}

#[test]
fn damage_takes_few_proposals_with_it_and_brings_back_none_that_was_cut_off() {
    const BLOCK: u64 = 4096;
    let (whole, _) = two_terms();
    whole.kill();
    let path = whole.paths().into_iter().find(|path| path.starts_with("wal/")).unwrap();
    // The header, the table and each record of each batch but the last; alone, and with the header of one further on.
    let places = (1..=17).flat_map(|batch| (0..400).step_by(23).map(move |at| batch * BLOCK + at));
    let seconds = |at: u64| (at / BLOCK + 1..18).take(3).map(|batch| Some(batch * BLOCK)).chain([None]);
    let mut losses_found = 0;
    for (at, second) in places.flat_map(|at| seconds(at).map(move |second| (at, second))) {
        let disk = whole.copy();
        [at].into_iter().chain(second).for_each(|at| assert!(disk.flip_bit(&path, at, 0)));
        for _ in 0..2 {
            let Opened { log, writer: _writer, reports, .. } = open(&disk);
            log.commit(&[(GROUP, 13)]);
            let found = terms(&log);
            assert!(found.iter().all(|(index, term)| *term == if *index < 5 { 1 } else { 2 }), "{at}: {found:?}");
            // With the last of a term goes the word that the one before is committed.
            assert!(found.len() >= if second.is_some() { 10 } else { 13 }, "{at}, {second:?}: {found:?} {reports:?}");
            assert!(log.is_broken(GROUP) || found.len() == 15, "{at}: {found:?}");
            losses_found += usize::from(found.len() < 15);
            disk.kill();
        }
    }
    assert!(losses_found > 500, "{losses_found}");
}
