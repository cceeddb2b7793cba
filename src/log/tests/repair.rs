//! Damage that other nodes make up for.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use bytes::Bytes;
use parking_lot::Mutex;

use super::damage::{KEEPING, filled};
use super::streams::{self, damage_found, files};
use super::*;
use crate::log::memory::Operation;
use crate::log::{Copies, LogError, Replicas, Report, Stored};
use crate::model::random::Random;

type Harm = fn(&MemoryDisk, &str, u64) -> bool;

pub(super) const HARMS: [Harm; 7] = [
    |disk, path, length| disk.flip_bit(path, length / 2, 3),
    |disk, path, _| disk.flip_bit(path, 9, 0),
    |disk, path, length| disk.flip_bit(path, length - 50, 0),
    |disk, path, length| disk.zero(path, length / 4..length / 2),
    |disk, path, length| disk.zero(path, 0..length),
    |disk, path, length| disk.truncate(path, length / 3),
    |disk, path, _| disk.lose(path),
];
/// No WAL file becomes part of a segment: the same entries lie elsewhere.
const COPIED: Options = Options { keeping: Keeping { share_min: 101, ..Keeping::USUAL }, ..KEEPING };

#[derive(Clone, Debug, Default)]
pub(super) struct Others(Arc<Mutex<Vec<Log>>>);

impl Replicas for Others {
    fn there(&self) -> Vec<u16> {
        (0..).take(self.0.lock().len()).collect()
    }

    fn are_all(&self, nodes: &[u16]) -> bool {
        nodes.len() == 2
    }

    fn excerpt(&self, node: u16, log: LogId, first: u64) -> Option<Bytes> {
        Some(self.0.lock()[usize::from(node)].excerpt(log, first))
    }

    fn predecessor(&self, entry: &Stored) -> Option<u64> {
        entry.head.index.checked_sub(streams::STEP)
    }
}

pub(super) fn among(log: &Log, others: &[&Log]) -> Others {
    let others = Others(Arc::new(Mutex::new(others.iter().copied().cloned().collect())));
    log.set_replicas(Box::new(others.clone()));
    log.set_copies(Copies::Away);
    others
}

fn opened(disk: &MemoryDisk, options: Options) -> Log {
    Log::open(Arc::new(disk.clone()), options).unwrap().log
}

pub(super) fn harm(disk: &MemoryDisk, path: &str, harm: Harm) {
    assert!(harm(disk, path, disk.bytes(path).unwrap().len() as u64));
}

pub(super) fn segments(disk: &MemoryDisk) -> Vec<String> {
    disk.paths().into_iter().filter(|path| path.starts_with("segments/0")).collect()
}

fn largest(disk: &MemoryDisk) -> String {
    segments(disk).into_iter().max_by_key(|path| disk.bytes(path).unwrap().len()).unwrap()
}

/// Flips a bit of an entry.
pub(super) fn rot(disk: &MemoryDisk, log: u64, index: u64) {
    let wanted = payload(log, index, 64);
    let place = |path: String| Some((disk.bytes(&path)?.windows(64).position(|it| it == wanted)?, path));
    let (offset, path) = disk.paths().into_iter().filter(|path| !path.starts_with("wal/")).find_map(place).unwrap();
    disk.flip_bit(&path, offset as u64, 0);
}

fn scrubbed(log: &Log) -> Result<Vec<Report>, LogError> {
    let (mut scrub, mut reports) = (log.begin_scrub(), Vec::new());
    while let Some(mut read) = log.scrub(&mut scrub)? {
        reports.append(&mut read.reports);
    }
    Ok(reports)
}

fn check(log: &Log, live: &BTreeMap<(u64, u64), Vec<u8>>) {
    for id in live.keys().map(|(id, _)| *id).collect::<std::collections::BTreeSet<_>>() {
        let read = log.read(LogId(id), 1, 100).unwrap();
        let found = read.entries.iter().filter(|entry| live.contains_key(&(id, entry.head.index)));
        let expected = live.range((id, 0)..(id + 1, 0)).map(|((_, index), bytes)| (head(id, *index), &bytes[..]));
        assert!(found.map(|entry| (entry.head, &entry.payload[..])).eq(expected), "log {id}");
        assert_eq!(losses(&read.reports), [""; 0]);
    }
}

#[test]
fn whatever_befalls_a_segment_all_is_read_and_it_is_written_anew() {
    // From 512 bytes on payloads are shared.
    for (options, size) in [(KEEPING, 100), (KEEPING, 600), (COPIED, 100), (COPIED, 600)] {
        let (whole, live) = filled(options, size);
        let other = opened(&filled(COPIED, size).0, COPIED);
        let mut repaired = 0;
        for (path, befalls) in segments(&whole).iter().flat_map(|path| HARMS.map(|harm| (path, harm))) {
            let disk = whole.copy();
            let log = opened(&disk, options);
            among(&log, &[&other]);
            harm(&disk, path, befalls);
            check(&log, &live);
            assert_eq!(losses(&scrubbed(&log).unwrap()), [""; 0]);
            assert_eq!(losses(&maintain(&log).reports), [""; 0]);
            assert_eq!(scrubbed(&log).unwrap(), [], "{path}");
            repaired += log.repaired_entries();
            disk.crash(&mut Random::new(size));
            assert!(disk.paths().iter().all(|path| !path.starts_with("damaged/")));
            let again = Log::open(Arc::new(disk.clone()), options).unwrap();
            assert_eq!(losses(&again.reports), [""; 0], "{path}");
            check(&again.log, &live);
            assert_eq!(indexes(&again, 7), Vec::from_iter(5..=20), "nothing that was settled comes back");
        }
        assert!(repaired > 100);
    }
}

#[test]
fn two_nodes_that_have_lost_different_records_of_one_chunk_repair_each_other() {
    let (disks, live): (Vec<_>, Vec<_>) = [0, 1].map(|_| filled(COPIED, 100)).into_iter().unzip();
    let logs = [0, 1].map(|at| opened(&disks[at], COPIED));
    for (at, index) in [(0, 12), (1, 13)] {
        rot(&disks[at], 8, index);
    }
    let others = [0, 1].map(|at| among(&logs[at], &[&logs[1 - at]]));
    logs.iter().for_each(|log| check(log, &live[0]));
    for (log, disk) in logs.iter().zip(&disks) {
        maintain(log);
        assert_eq!((log.repaired_entries(), damage_found(disk)), (1, vec![]));
    }
    others.iter().for_each(|others| others.0.lock().clear());
}

#[test]
fn what_all_nodes_lack_is_lost_for_its_owner_and_nothing_else() {
    let disks = [0, 1, 2].map(|_| filled(COPIED, 100).0);
    let [log, second, third] = [0, 1, 2].map(|at| opened(&disks[at], COPIED));
    disks.iter().for_each(|disk| rot(disk, 8, 11));
    rot(&disks[0], 8, 18);
    let others = among(&log, &[&second]);
    log.set_copies(Copies::There);
    assert!(matches!(log.read(LogId(8), 5, 20), Err(LogError::Damaged { are_there: false, .. })), "one may have it");
    others.0.lock().push(third);
    let read = log.read(LogId(8), 5, 20).unwrap();
    assert!(read.entries.iter().map(|entry| entry.head.index).eq((5..=20).filter(|index| *index != 11)));
    assert!(read.reports.iter().any(|report| report.severity == Severity::LostEverywhere));
    maintain(&log);
    assert_eq!((log.repaired_entries(), damage_found(&disks[0])), (1, vec![]));
}

#[test]
fn nothing_is_lost_because_a_disk_refuses_to_read_it_for_a_moment() {
    for refusing in 0..2 {
        let disks = [0, 1, 2].map(|_| filled(COPIED, 100).0);
        let [log, second, third] = [0, 1, 2].map(|at| opened(&disks[at], COPIED));
        (0..3).filter(|at| *at != refusing).for_each(|at| rot(&disks[at], 8, 11));
        among(&log, &[&second, &third]);
        among(&second, &[]);
        (0..3).for_each(|_| disks[refusing].fail_next(Operation::Read, ErrorKind::Other, 0));
        let has_it = || log.read(LogId(8), 11, 11).map(|read| read.entries.len() == 1);
        assert!((0..4).map(|_| has_it()).find_map(Result::ok).unwrap(), "{refusing}");
    }
}

#[test]
fn what_follows_an_entry_of_a_stream_that_all_lack_is_not_lost_with_it() {
    // The others have the stream in segments, and the last entry of one chunk or another is damaged there.
    let (whole, all) = streams::written(3, 80);
    let unfiled = Options { stream_bytes: u64::MAX, ..streams::KEPT };
    for place in 0..12 {
        let theirs = MemoryDisk::new();
        let Opened { log: other, mut writer, .. } = Log::open(Arc::new(theirs.clone()), unfiled).unwrap();
        for index in &all[..30] {
            commit(&mut writer, &streams::entry(1, *index));
            flush(&other, &mut writer);
        }
        rot(&theirs, 1, all[place]);
        let disk = whole.copy();
        let log = streams::open(&disk).log;
        among(&log, &[&other, &other]);
        disk.lose(files(&disk).iter().find(|path| path.starts_with("streams/1/7-")).unwrap());
        assert!(streams::read(&log, 1, 1).0.len() >= all.len() - 1, "{place}");
    }
}

#[test]
fn a_stream_is_put_together_from_nodes_that_are_all_damaged_in_one_chunk() {
    let (whole, all) = streams::written(3, 80);
    for (places, lost) in [([0, 1, 2], 0), ([1, 1, 1], 1)] {
        let disks = places.map(|_| whole.copy());
        let [log, second, third] = [0, 1, 2].map(|at| streams::open(&disks[at]).log);
        disks.iter().zip(places).for_each(|(disk, place)| rot(disk, 1, all[place]));
        among(&log, &[&second, &third]);
        assert_eq!(streams::read(&log, 1, 1).0.len(), all.len() - lost);
        maintain(&log);
        assert_eq!((damage_found(&disks[0]), log.lost_entries()), (Vec::new(), lost as u64));
        assert_eq!(streams::read(&streams::open(&disks[0]).log, 1, 1).0.len(), all.len() - lost);
    }
}

#[test]
fn a_node_that_has_given_up_an_entry_of_a_stream_does_not_hide_that_from_the_others() {
    let (whole, all) = streams::written(3, 80);
    for (place, is_on_third) in (0..30).flat_map(|place| [(place, false), (place, true)]) {
        let disks = [(); 3].map(|()| whole.copy());
        disks[..2].iter().for_each(|disk| rot(disk, 1, all[place]));
        let [first, second, third] = [0, 1, 2].map(|at| streams::open(&disks[at]).log);
        among(&first, &[&second, &second]);
        scrubbed(&first).unwrap();
        maintain(&first);
        among(&second, &[&first, if is_on_third { &third } else { &first }]);
        let mut reports = scrubbed(&second).unwrap();
        reports.extend(maintain(&second).reports);
        let (lost, says) = (u64::from(!is_on_third), |words| reports.iter().any(|it| it.text.contains(words)));
        assert_eq!((first.lost_entries(), second.lost_entries()), (1, lost), "{place}: {reports:?}");
        assert_eq!((says("nothing is lost"), says("none of them has")), (is_on_third, !is_on_third), "{reports:?}");
        assert_eq!(streams::read(&second, 1, 1).0.len() as u64, all.len() as u64 - lost, "{place}");
    }
}

#[test]
fn what_nobody_gives_waits_and_is_repaired_when_others_are_back() {
    let (disk, live) = filled(COPIED, 100);
    let (other, log) = (opened(&disk.copy(), COPIED), opened(&disk, COPIED));
    let others = among(&log, &[]);
    harm(&disk, &largest(&disk), HARMS[3]);
    assert!(matches!(scrubbed(&log), Err(LogError::Damaged { are_there: false, .. })));
    maintain(&log);
    let before = disk.counts().reads;
    maintain(&log);
    assert_eq!(disk.counts().reads, before, "it is not tried again and again");
    log.set_copies(Copies::There);
    assert!(matches!(scrubbed(&log), Err(LogError::Damaged { are_there: true, .. })), "they cannot be asked");
    others.0.lock().push(other);
    maintain(&log);
    assert_eq!(damage_found(&disk), [""; 0]);
    check(&opened(&disk, COPIED), &live);
}

#[test]
fn a_disk_that_refuses_to_read_is_made_up_for() {
    let (disk, live) = filled(COPIED, 100);
    let (other, log) = (opened(&disk.copy(), COPIED), opened(&disk, COPIED));
    among(&log, &[&other]);
    disk.fail_next(Operation::Read, ErrorKind::Other, 0);
    check(&log, &live);
    disk.fail_next(Operation::Read, ErrorKind::Other, 0);
    assert!(
        maintain(&log).reports.iter().any(|report| report.text.contains("written anew, with"))
            && log.repaired_entries() > 0
    );
}

#[test]
fn a_wal_file_that_cannot_be_read_is_left_only_when_others_have_given_its_entries() {
    for (has_replicas, is_there) in [(true, true), (true, false), (false, false)] {
        let (disk, mut other) = (MemoryDisk::new(), open(&MemoryDisk::new()));
        let Opened { log, mut writer, .. } = open(&disk);
        maintain(&log);
        [&mut writer, &mut other.writer].into_iter().for_each(|writer| append(writer, 7, 1..4, 100));
        flush(&other.log, &mut other.writer);
        if has_replicas {
            among(&log, &Vec::from_iter(is_there.then_some(&other.log)));
        }
        let refuse = || disk.fail_next(Operation::Read, ErrorKind::Other, 0);
        refuse();
        assert!(scrubbed(&log).unwrap()[0].text.starts_with("wal/"));
        refuse();
        let told = maintain(&log).reports;
        assert_eq!(told.iter().any(|report| report.text.contains("has to wait")), !is_there, "{told:?}");
        writer.roll_if_asked().unwrap();
        refuse();
        maintain(&log);
        assert_eq!((log.awaits_repair(), log.repaired_entries()), (!is_there, if is_there { 3 } else { 0 }));
        disk.kill();
        assert_eq!(indexes(&open(&disk), 7), [1, 2, 3]);
    }
}

#[test]
fn a_damaged_message_of_very_many_logs_is_repaired_and_stays_one() {
    const LOGS: std::ops::Range<u64> = 1000..2100;
    let body = payload(1, 1, 100_000);
    let fanned = || {
        let (disk, mut batch) = (MemoryDisk::new(), Batch::default());
        let options = Options { wal_file_bytes: 1 << 20, ..OPTIONS };
        let mut opened = Log::open(Arc::new(disk.clone()), options).unwrap();
        batch.append(&head(LOGS.start, 1), &[&body], &[]);
        LOGS.skip(1).for_each(|id| assert!(batch.append_again(&head(id, 1))));
        commit(&mut opened.writer, &batch);
        (disk, opened)
    };
    let ((disk, mut own), (_, mut other)) = (fanned(), fanned());
    flush(&other.log, &mut other.writer);
    among(&own.log, &[&other.log]);
    let path = disk.paths().into_iter().find(|path| path.starts_with("wal/")).unwrap();
    assert!(disk.flip_bit(&path, 60_000, 0));
    flush(&own.log, &mut own.writer);
    assert_eq!(own.log.repaired_entries(), LOGS.end - LOGS.start);
    assert!(LOGS.clone().all(|id| own.log.read(LogId(id), 1, 1).unwrap().entries[0].payload == body));
    let bytes: usize = segments(&disk).iter().map(|path| disk.bytes(path).unwrap().len()).sum();
    assert!(bytes < 1 << 20, "{bytes}");
}

#[test]
fn a_flush_asks_nodes_that_are_all_there_several_times_before_it_gives_up() {
    #[derive(Debug)]
    struct Mute;

    impl Replicas for Mute {
        fn there(&self) -> Vec<u16> {
            vec![0, 1]
        }

        fn are_all(&self, _: &[u16]) -> bool {
            true
        }

        fn excerpt(&self, _: u16, _: LogId, _: u64) -> Option<Bytes> {
            None
        }
    }

    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    maintain(&log);
    append(&mut writer, 7, 1..2, 3000);
    log.seal();
    append(&mut writer, 8, 1..2, 8);
    log.set_replicas(Box::new(Mute));
    log.set_copies(Copies::There);
    let path = disk.paths().into_iter().filter(|path| path.starts_with("wal/")).min().unwrap();
    assert!(disk.flip_bit(&path, 4096 + 2000, 0));
    let failures = std::iter::repeat_with(|| log.maintain()).take(100).filter_map(Result::err);
    let waits = |error: &CommitError| !format!("{error:?}").contains("are_there: true");
    let waited = failures.take_while(waits).count();
    assert!((50..60).contains(&waited), "{waited}");
}

/// Nodes 0 and 1, which answer as a function says.
struct Scripted<F>(F);

impl<F> std::fmt::Debug for Scripted<F> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("scripted")
    }
}

impl<F: Fn(u16, LogId, u64) -> Option<Bytes> + Send + Sync> Replicas for Scripted<F> {
    fn there(&self) -> Vec<u16> {
        vec![0, 1]
    }

    fn are_all(&self, _: &[u16]) -> bool {
        false
    }

    fn excerpt(&self, node: u16, log: LogId, first: u64) -> Option<Bytes> {
        self.0(node, log, first)
    }
}

fn scripted(log: &Log, answer: impl Fn(u16, LogId, u64) -> Option<Bytes> + Send + Sync + 'static) {
    log.set_replicas(Box::new(Scripted(answer)));
    log.set_copies(Copies::There);
}

#[test]
fn a_node_gives_up_nothing_because_others_do_not_answer() {
    let (disk, _) = filled(COPIED, 100);
    let log = opened(&disk, COPIED);
    scripted(&log, |_, _, _| None);
    harm(&disk, &largest(&disk), HARMS[4]);
    assert!(matches!(log.read(LogId(8), 1, 100), Err(LogError::Damaged { are_there: false, .. })));
    assert!(maintain(&log).reports.iter().any(|report| report.text.contains("has to wait")));
}

#[test]
fn a_node_that_does_not_answer_is_waited_for_once() {
    let (disk, live) = filled(COPIED, 100);
    let (other, log, waits) = (opened(&disk.copy(), COPIED), opened(&disk, COPIED), Arc::new(Mutex::new(0)));
    let counted = Arc::clone(&waits);
    scripted(&log, move |node, log, first| {
        *counted.lock() += u32::from(node == 0);
        (node == 1).then(|| other.excerpt(log, first))
    });
    segments(&disk).iter().for_each(|path| harm(&disk, path, HARMS[4]));
    check(&log, &live);
    assert_eq!(*waits.lock(), 1);
}

#[test]
fn entries_that_are_filed_while_their_reader_asks_for_others_are_not_taken_for_dead() {
    let (disk, unfiled) = (MemoryDisk::new(), Options { stream_bytes: u64::MAX, ..streams::KEPT });
    let Opened { log, mut writer, .. } = Log::open(Arc::new(disk.clone()), unfiled).unwrap();
    (1..=80).for_each(|index| commit(&mut writer, &streams::entry(1, index)));
    flush(&log, &mut writer);
    disk.kill();
    let (other, log) = (opened(&disk.copy(), unfiled), streams::open(&disk).log);
    let meanwhile = Mutex::new(Some(log.clone()));
    scripted(&log, move |_, log, first| {
        let own = meanwhile.lock().take();
        own.inspect(|own| _ = maintain(own));
        Some(other.excerpt(log, first))
    });
    segments(&disk).iter().filter(|path| path.ends_with(".wal")).for_each(|path| harm(&disk, path, HARMS[3]));
    assert_eq!(files(&disk), [""; 0]);
    let read = log.read(LogId(1), 1, 80).unwrap();
    assert!(!files(&disk).is_empty() && read.entries.iter().map(|entry| entry.head.index).eq(1..=80));
}

#[test]
fn entries_that_are_flushed_while_their_reader_finds_damage_are_not_passed_over() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    append(&mut writer, 1, 1..4, 100);
    flush(&log, &mut writer);
    rot(&disk, 1, 3);
    append(&mut writer, 1, 4..41, 100);
    log.seal();
    append(&mut writer, 2, 1..2, 100);
    let meanwhile = Mutex::new(Some(log.clone()));
    scripted(&log, move |_, _, _| {
        let own = meanwhile.lock().take();
        own.inspect(|own| _ = maintain(own));
        Some(Bytes::from_static(&[1]))
    });
    log.set_copies(Copies::Dependent);
    assert_eq!(log.read_from(LogId(1), 3, u64::MAX).unwrap().entries[0].head.index, 4);
}

#[test]
fn whoever_begins_to_lead_is_told_of_all_entries_of_a_segment_that_is_gone() {
    let (disk, _) = filled(COPIED, 100);
    let (other, log) = (opened(&disk.copy(), COPIED), opened(&disk, COPIED));
    among(&log, &[&other]);
    let all = |log: &Log| {
        let logs = log.recover(LogId::of_group(0)).unwrap().0;
        logs.iter().map(|log| log.chunks.iter().flat_map(members).collect()).collect::<Vec<Vec<u64>>>()
    };
    disk.lose(&largest(&disk));
    assert!(all(&log) == all(&other) && all(&log).contains(&Vec::from_iter(5..=20)));
}

#[test]
fn answers_that_are_not_what_was_asked_for_count_for_nothing() {
    let answers: [fn(&Log, LogId, u64) -> Bytes; 5] = [
        |other, log, first| other.excerpt(LogId(7 + (log.0 + 1) % 3), first),
        |other, log, first| other.excerpt(log, first + 1),
        |other, log, first| other.excerpt(log, first).slice(..100),
        |_, _, _| Bytes::new(),
        |_, _, _| Bytes::from_static(&[1]),
    ];
    for answer in answers {
        let (disk, _) = filled(COPIED, 100);
        let (other, log) = (opened(&disk.copy(), COPIED), opened(&disk, COPIED));
        scripted(&log, move |_, log, first| Some(answer(&other, log, first)));
        harm(&disk, &largest(&disk), HARMS[4]);
        assert!(matches!(log.read(LogId(8), 1, 100), Err(LogError::Damaged { .. })));
    }
}

#[test]
fn whatever_befalls_a_file_of_a_stream_all_is_read_and_it_is_written_anew() {
    // The other node has the stream in other files.
    for (own, others) in [(1, 3), (3, 1)] {
        let ((whole, all), other) = (streams::written(own, 80), streams::open(&streams::written(others, 80).0).log);
        let paths = files(&whole).into_iter().filter(|path| path.starts_with("streams/1/"));
        for (path, befalls) in paths.flat_map(|path| HARMS.map(|harm| (path.clone(), harm))) {
            let disk = whole.copy();
            let log = streams::open(&disk).log;
            among(&log, &[&other]);
            harm(&disk, &path, befalls);
            assert_eq!(streams::read(&log, 1, 1), (all.clone(), 0), "{path}");
            assert_eq!(losses(&maintain(&log).reports), [""; 0]);
            disk.crash(&mut Random::new(own));
            assert_eq!(damage_found(&disk), [""; 0], "{path}");
            assert_eq!(streams::read(&streams::open(&disk).log, 1, 1), (all.clone(), 0), "{path}");
        }
    }
}

#[test]
fn a_node_that_lacks_a_file_of_a_stream_does_not_say_that_nothing_was_there() {
    let (disk, _) = streams::written(3, 80);
    let (theirs, path) = (disk.copy(), files(&disk).remove(1));
    theirs.lose(&path);
    let (other, log) = (streams::open(&theirs).log, streams::open(&disk).log);
    among(&log, &[&other]);
    disk.lose(&path);
    assert!(matches!(log.read(LogId(1), 1, 500), Err(LogError::Damaged { .. })));
}

#[test]
fn the_power_may_fail_at_any_step_of_writing_a_file_of_a_stream_anew() {
    use Operation::{Create, Remove, Rename, Sync, SyncDirectory, Write};
    let (whole, all) = streams::written(1, 80);
    let other = streams::open(&whole.copy()).log;
    let path = files(&whole).into_iter().find(|path| path.ends_with(".wal")).unwrap();
    let steps = [Create, Write, Sync, Rename, Remove, SyncDirectory].map(|it| (0..3).map(move |after| (it, after)));
    for ((operation, after), seed) in steps.into_iter().flatten().flat_map(|step| (0..4).map(move |seed| (step, seed)))
    {
        let disk = whole.copy();
        harm(&disk, &path, HARMS[0]);
        for fails in [true, false] {
            let log = streams::open(&disk).log;
            among(&log, &[&other]);
            maintain(&log);
            assert_eq!(streams::read(&log, 1, 1), (all.clone(), 0), "{operation:?} {after}");
            if fails {
                disk.fail_next(operation, ErrorKind::Other, after);
            }
            while log.maintain().is_ok_and(|done| done.worked) {}
            disk.crash(&mut Random::new(seed));
        }
        assert_eq!(damage_found(&disk), [""; 0], "{operation:?} {after}");
    }
}

#[test]
fn a_lone_node_writes_a_segment_anew_whose_footer_has_rotten() {
    let (disk, live) = filled(COPIED, 100);
    let log = opened(&disk, COPIED);
    segments(&disk).iter().for_each(|path| harm(&disk, path, HARMS[2]));
    assert_eq!(scrubbed(&log).unwrap().len(), segments(&disk).len());
    assert_eq!(losses(&maintain(&log).reports), [""; 0]);
    let again = Log::open(Arc::new(disk.clone()), COPIED).unwrap();
    assert_eq!((losses(&again.reports), indexes(&again, 7)), (vec![], Vec::from_iter(5..=20)));
    check(&again.log, &live);
}

#[test]
fn the_only_voter_waits_for_those_that_it_hears_and_for_no_others() {
    #[derive(Debug)]
    struct Saying(Option<Bytes>);

    impl Replicas for Saying {
        fn there(&self) -> Vec<u16> {
            vec![0]
        }

        fn are_all(&self, _: &[u16]) -> bool {
            false
        }

        fn excerpt(&self, _: u16, _: LogId, _: u64) -> Option<Bytes> {
            self.0.clone()
        }
    }

    let whole = opened(&filled(COPIED, 100).0, COPIED);
    let from = |first| Some(whole.excerpt(LogId(8), first));
    let refusing = filled(COPIED, 100).0;
    let unreadable = opened(&refusing, COPIED);
    (0..3).for_each(|_| refusing.fail_next(Operation::Read, ErrorKind::Other, 0));
    for (answer, is_read) in [
        (from(11), Some(true)),
        (from(12), Some(false)),
        (Some(Bytes::new()), Some(false)),
        (Some(unreadable.excerpt(LogId(8), 11)), None),
        (None, None),
    ] {
        let disk = filled(COPIED, 100).0;
        let log = opened(&disk, COPIED);
        rot(&disk, 8, 11);
        log.set_replicas(Box::new(Saying(answer)));
        log.set_copies(Copies::Dependent);
        let read = log.read(LogId(8), 5, 20).ok();
        assert_eq!(read.map(|read| read.entries.iter().any(|entry| entry.head.index == 11)), is_read);
    }
}

#[test]
fn a_node_that_hears_nobody_gives_up_nothing_by_looking_at_its_logs() {
    let disk = filled(COPIED, 100).0;
    let other = opened(&disk.copy(), COPIED);
    let Opened { log, mut writer, .. } = Log::open(Arc::new(disk.clone()), COPIED).unwrap();
    let others = among(&log, &[]);
    // So its chunk has to be read.
    settle(&mut writer, 8, 12, 12);
    rot(&disk, 8, 11);
    let recovered = || crate::log::chunks::recovered(log.shared(), &[LogId(8)], Default::default(), &mut Vec::new());
    let alone = recovered();
    others.0.lock().push(other);
    assert!(recovered().unwrap()[0].chunks.iter().flat_map(members).any(|index| index == 11));
    assert!(matches!(alone, Err(LogError::Damaged { are_there: false, .. })));
}

#[test]
fn the_only_voter_mends_a_footer_alone_and_keeps_what_others_may_give() {
    let (disk, live) = filled(COPIED, 100);
    let (other, log) = (opened(&disk.copy(), COPIED), opened(&disk, COPIED));
    let others = among(&log, &[]);
    log.set_copies(Copies::Dependent);
    harm(&disk, &largest(&disk), HARMS[2]);
    scrubbed(&log).unwrap();
    maintain(&log);
    assert_eq!(damage_found(&disk), [""; 0]);
    rot(&disk, 8, 11);
    scrubbed(&log).unwrap();
    maintain(&log);
    others.0.lock().push(other);
    check(&log, &live);
}

#[test]
fn a_manifest_that_the_disk_refuses_is_made_anew() {
    let (disk, live) = filled(COPIED, 100);
    (0..2).for_each(|_| disk.fail_next(Operation::Read, ErrorKind::Other, 0));
    check(&opened(&disk, COPIED), &live);
    assert!(disk.bytes(crate::log::MANIFEST).is_some());
}
