//! Streams with files of their own.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use super::super::memory::{MemoryDisk, Operation};
use super::super::stream::Cache;
use super::super::{Batch, CommitError, Copies, Head, Log, LogError, LogId, Opened, Options, Range, Storage, verify};
use super::repair::{among, rot};
use super::{KEEP_ALL, OPTIONS, commit, flush, head, losses, payload, settle};
use crate::model::random::Random;
use crate::model::seeds;

pub(super) const STEP: u64 = 7;
/// An entry fills a block of the WAL.
const SIZE: usize = 3700;
pub(super) const KEPT: Options =
    Options { keeping: KEEP_ALL, wal_file_bytes: 40 * 1024, stream_bytes: 80 * 1024, ..OPTIONS };

pub(super) fn open(disk: &MemoryDisk) -> Opened {
    Log::open(Arc::new(disk.clone()), KEPT).unwrap()
}

pub(super) fn entry(log: u64, index: u64) -> Batch {
    let mut batch = Batch::default();
    batch.append(&Head { of_stream: true, deadline: index, ..head(log, index) }, &[&payload(log, index, SIZE)], &[]);
    batch
}

/// So many streams, written in turns; the indexes of each.
pub(super) fn written(streams: u64, entries: u64) -> (MemoryDisk, Vec<u64>) {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    let all: Vec<u64> = (1..=entries).map(|entry| entry * STEP).collect();
    all.iter().for_each(|index| (1..=streams).for_each(|log| commit(&mut writer, &entry(log, *index))));
    (0..2).for_each(|_| flush(&log, &mut writer));
    (disk, all)
}

/// Reads as readers of a stream do: the indexes, and how many losses were told.
pub(super) fn read(log: &Log, id: u64, mut from: u64) -> (Vec<u64>, usize) {
    let (mut indexes, mut lost) = (Vec::new(), 0);
    loop {
        let read = log.read_from(LogId(id), from, 1).unwrap();
        lost += losses(&read.reports).len();
        assert!(read.entries.iter().all(|entry| entry.payload == payload(id, entry.head.index, SIZE)));
        indexes.extend(read.entries.iter().map(|entry| entry.head.index));
        let Some(last) = read.entries.last() else { return (indexes, lost) };
        from = last.head.index + 1;
    }
}

pub(super) fn files(disk: &MemoryDisk) -> Vec<String> {
    disk.paths().into_iter().filter(|path| path.starts_with("streams/")).collect()
}

pub(super) fn damage_found(disk: &MemoryDisk) -> Vec<String> {
    let verified = verify(&(Arc::new(disk.clone()) as Arc<dyn Storage>)).unwrap();
    losses(&verified.reports).into_iter().map(str::to_owned).collect()
}

#[test]
fn a_stream_by_itself_is_not_copied_and_several_are_taken_apart() {
    for streams in [1, 3] {
        let (disk, all) = written(streams, 300);
        let renamed = files(&disk).iter().filter(|path| path.ends_with(".wal")).count();
        assert!(files(&disk).len() > 40 && (renamed > 20) == (streams == 1), "{:?}", files(&disk));
        let log = open(&disk).log;
        (1..=streams).for_each(|id| assert_eq!(read(&log, id, 1), (all.clone(), 0)));
        let some = log.read(LogId(1), all[10], all[298]).unwrap().entries;
        assert!(some.iter().map(|entry| &entry.head.index).eq(&all[10..=298]));
    }
}

#[test]
fn damage_in_what_a_stream_has_dropped_needs_no_other_node() {
    let (disk, all) = written(1, 300);
    let Opened { log, mut writer, .. } = open(&disk);
    settle(&mut writer, 1, 1, all[0]);
    rot(&disk, 1, all[0]);
    among(&log, &[&open(&MemoryDisk::new()).log]);
    assert_eq!([1, all[0] + 1].map(|from| read(&log, 1, from)), [(all[1..].to_vec(), 0), (all[1..].to_vec(), 0)]);
}

#[test]
fn a_file_that_is_removed_under_its_reader_is_not_damaged() {
    let (disk, all) = written(1, 300);
    let Opened { log, mut writer, .. } = open(&disk);
    let file = log.shared().state.lock().index.file_from(LogId(1), 1).unwrap();
    among(&log, &[&open(&disk.copy()).log]);
    let mut batch = Batch::default();
    batch.drop_log(LogId(1));
    commit(&mut writer, &batch);
    flush(&log, &mut writer);
    let read = log.shared().read_file((LogId(1), file), Range { first: 1, last: all[1] }, 1, Cache::Used).unwrap();
    assert_eq!((files(&disk).len(), read.entries.len(), log.damaged_files()), (0, 0, 0));
}

#[test]
fn a_start_reads_no_more_of_a_longer_stream_and_knows_the_names_of_its_files_only() {
    let [(few, short, little), (many, long, much)] = [200, 2000].map(|entries| {
        let disk = written(1, entries).0.copy();
        let memory = open(&disk).log.memory();
        (files(&disk).iter().filter(|path| path.ends_with(".seg")).count() as u64, disk.counts().reads, memory)
    });
    assert!(long <= short + 10, "{short} and {long} reads");
    assert!(much - little <= (many - few) * 50, "{little} and {much} bytes");
}

#[test]
fn files_go_with_their_entries_and_with_their_stream() {
    let (disk, all) = written(1, 300);
    let (before, mut opened) = (files(&disk).len(), open(&disk));
    settle(&mut opened.writer, 1, 1, all[203]);
    flush(&opened.log, &mut opened.writer);
    assert!((1..before / 3).contains(&files(&disk).len()));
    let mut opened = open(&disk);
    assert_eq!((opened.logs[0].chunks[0].first, losses(&opened.reports)), (all[203] + 1, vec![]));
    let mut batch = Batch::default();
    batch.drop_log(LogId(1));
    commit(&mut opened.writer, &batch);
    flush(&opened.log, &mut opened.writer);
    assert_eq!(files(&disk), [""; 0]);
}

#[test]
fn whichever_file_is_lost_torn_or_rotten_is_told_and_the_others_are_read() {
    let (whole, all) = written(1, 120);
    let harms: [fn(&MemoryDisk, &str, u64) -> bool; 4] = [
        |disk, path, _| disk.lose(path),
        |disk, path, _| disk.lose(&path.replace(".wal", ".seg")) | disk.lose(&path.replace(".seg", ".wal")),
        |disk, path, length| disk.truncate(path, length / 2),
        |disk, path, length| disk.flip_bit(path, length / 2, 3),
    ];
    for (path, harm) in files(&whole).iter().flat_map(|path| harms.map(|harm| (path, harm))) {
        let disk = whole.copy();
        assert!(harm(&disk, path, disk.bytes(path).unwrap().len() as u64));
        assert!(damage_found(&disk).iter().any(|text| text.starts_with("streams/1")), "{path}");
        let opened = open(&disk);
        let (found, told) = read(&opened.log, 1, 1);
        assert!(told + losses(&opened.reports).len() > 0 && found.len() + 25 > all.len(), "{path}");
        opened.log.set_copies(Copies::There);
        let mut scrub = opened.log.begin_scrub();
        let scrubbed = std::iter::from_fn(|| opened.log.scrub(&mut scrub).transpose()).find_map(Result::err);
        assert!(matches!(scrubbed, Some(LogError::Damaged { .. })), "{path}");
    }
}

#[test]
fn a_stream_of_an_earlier_release_is_filed_once_it_grows() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    (1..100).for_each(|index| super::append(&mut writer, 1, index..index + 1, SIZE));
    flush(&log, &mut writer);
    assert_eq!(files(&disk), [""; 0]);
    (100..400).for_each(|index| commit(&mut writer, &entry(1, index)));
    assert!(files(&disk).iter().any(|path| path.starts_with("streams/1/1-")));
}

#[test]
fn want_of_space_for_a_streams_files_holds_nobody_up() {
    let disk = written(2, 100).0;
    let Opened { log, mut writer, .. } =
        Log::open(Arc::new(disk.clone()), Options { stream_bytes: 1, ..KEPT }).unwrap();
    let before = files(&disk).len();
    while files(&disk).len() == before {
        assert!(log.maintain().unwrap().worked);
    }
    disk.fail_next(Operation::Create, ErrorKind::StorageFull, 0);
    super::maintain(&log);
    assert_eq!(files(&disk).len(), before + 1);
    (0..2).for_each(|_| flush(&log, &mut writer));
    assert!(files(&disk).len() > before + 1);
}

fn proposed(group: LogId, index: u64) -> Batch {
    use crate::log::{Position, Proposal};
    let mut batch = Batch::default();
    batch.propose(group, &Proposal::new(group, Position { term: 1, index }, index - 1, &[&entry(2, index)]));
    batch
}

/// It may have been confirmed: that a proposal is committed is written with the next.
#[test]
fn a_group_that_has_lost_a_file_keeps_what_waits_for_its_commit() {
    let (disk, group) = (MemoryDisk::new(), LogId(0));
    let Opened { log, mut writer, .. } = open(&disk);
    for index in 1..=100 {
        log.commit(&[(group, index - 1)]);
        super::maintain(&log);
        writer.commit(&[&proposed(group, index)]).unwrap();
    }
    assert!(files(&disk).iter().filter(|path| path.starts_with("streams/2/1-") && disk.lose(path)).count() > 0);
    assert!(!losses(&open(&disk).reports).is_empty());
    let log = open(&disk).log;
    log.commit(&[(group, 100)]);
    assert_eq!(read(&log, 2, 99).0, [99, 100]);
}

#[test]
fn maintenance_comes_to_rest_while_a_group_commits() {
    let (disk, group) = (MemoryDisk::new(), LogId(0));
    let options = Options { wal_file_bytes: 256 * 1024, ..KEPT };
    let Opened { log, mut writer, .. } = Log::open(Arc::new(disk.clone()), options).unwrap();
    let mut idle = 0;
    for index in 1..300 {
        writer.commit(&[&proposed(group, index)]).expect("full files are flushed");
        log.commit(&[(group, index)]);
        idle += u32::from(!log.maintain().unwrap().worked);
    }
    assert!(idle > 200 && !files(&disk).is_empty(), "{idle}");
}

/// Of each stream: up to where it is dead, and its last entry.
type Model = BTreeMap<u64, (u64, u64)>;

/// Writes to streams, and maintains on a disk that fails sooner or later.
fn live(disk: &MemoryDisk, opened: &mut Opened, model: &mut Model, dice: &mut Random) -> Result<(), CommitError> {
    let mut below = |bound: u64| dice.next_bits() % bound;
    let operation =
        [Operation::Rename, Operation::Remove, Operation::SyncDirectory, Operation::Create][below(4) as usize];
    disk.fail_next(operation, [ErrorKind::Other, ErrorKind::StorageFull][below(2) as usize], below(50));
    let streams = 1 + below(2);
    for _ in 0..150 {
        let (id, (dead, last)) = model.iter().map(|(id, ends)| (*id, *ends)).nth(below(streams) as usize).unwrap();
        let mut batch = entry(id, last + STEP);
        let dead = if below(60) == 0 { dead.max(below(last / STEP + 1) * STEP) } else { dead };
        batch.settle(LogId(id), &[Range { first: 1, last: dead }][..usize::from(dead != model[&id].0)]);
        let is_dropped = below(300) == 0;
        if is_dropped {
            batch.drop_log(LogId(id));
        }
        if opened.writer.commit(&[&batch]).is_ok() {
            model.insert(id, (dead, last + STEP));
            if is_dropped {
                model.insert(model.keys().max().unwrap() + 1, (0, 0));
                model.remove(&id);
            }
        }
        if let Err(error @ CommitError::Failed(_)) = opened.log.maintain() {
            return Err(error);
        }
    }
    Ok(())
}

#[test]
fn streams_are_whole_wherever_the_power_fails() {
    let with_files = seeds::run(150, |seed| {
        let mut with_files = 0;
        let (disk, mut dice) = (MemoryDisk::new(), Random::new(seed));
        let mut model = Model::from([(1, (0, 0)), (2, (0, 0))]);
        for _ in 0..8 {
            assert_eq!(damage_found(&disk), [""; 0], "seed {seed}");
            let mut opened = open(&disk);
            assert_eq!(losses(&opened.reports), [""; 0], "seed {seed}");
            assert!(opened.logs.iter().all(|found| model.contains_key(&found.log.0)), "seed {seed}");
            for (id, (dead, last)) in &model {
                let all: Vec<u64> = (dead / STEP + 1..=last / STEP).map(|entry| entry * STEP).collect();
                assert_eq!(read(&opened.log, *id, dead + 1), (all, 0), "seed {seed}");
                let first = opened.logs.iter().find(|found| found.log.0 == *id).and_then(|found| found.chunks.first());
                assert!(first.is_none_or(|chunk| chunk.first > *dead), "seed {seed}: what was dead is back");
            }
            let _ = live(&disk, &mut opened, &mut model, &mut dice);
            with_files += u32::from(files(&disk).iter().any(|path| path.ends_with(".wal")));
            if dice.next_bits().is_multiple_of(3) { disk.kill() } else { disk.crash(&mut dice) }
        }
        with_files
    });
    assert!(with_files.iter().sum::<u32>() > 300, "{with_files:?}");
}

#[test]
fn a_scrub_ends_although_a_stream_grows_faster_than_it_is_read() {
    let (disk, all) = written(1, 60);
    let Opened { log, mut writer, .. } = open(&disk);
    let (mut scrub, mut indexes) = (log.begin_scrub(), all[59] + 1..);
    let ends = (0..60).any(|_| {
        indexes.by_ref().take(40).for_each(|index| commit(&mut writer, &entry(1, index)));
        flush(&log, &mut writer);
        log.scrub(&mut scrub).unwrap().is_none()
    });
    assert!(ends);
}

#[test]
fn a_scrub_that_cannot_open_a_file_for_a_moment_leaves_nothing_out() {
    let (disk, _) = written(1, 60);
    let log = open(&disk).log;
    let scrubbed = || {
        let mut scrub = log.begin_scrub();
        let steps: Vec<_> = std::iter::from_fn(|| log.scrub(&mut scrub).transpose()).collect();
        (steps.iter().flatten().map(|step| step.bytes).sum::<u64>(), steps.iter().filter(|step| step.is_err()).count())
    };
    let (bytes, mut failures) = (scrubbed().0, 0);
    for after in 0..10 {
        disk.fail_next_with(Operation::Open, 24, after);
        let (read, failed) = scrubbed();
        assert_eq!(read, bytes, "after {after}");
        failures += failed;
    }
    assert!(failures > 0);
}
