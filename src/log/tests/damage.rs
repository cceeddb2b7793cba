//! Damaged segments, those that have a WAL file above all: what is good is found, what is lost is told, and nothing else
//! comes up.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use super::*;
use crate::log::MANIFEST;
use crate::log::memory::Operation;
use crate::log::verify;
use crate::model::random::Random;

const LOGS: std::ops::Range<u64> = 7..10;
const SETTLED: u64 = 4;

/// Nothing is merged.
pub(super) const KEEPING: Options = Options { keeping: KEEP_SOME, segment_bytes: 4 << 20, ..OPTIONS };

/// A disk on which everything is in segments, some with WAL files; entries up to [`SETTLED`] of each log are settled.
fn written() -> (MemoryDisk, BTreeMap<(u64, u64), Vec<u8>>) {
    let (disk, live) = filled(KEEPING, 100);
    let kept = disk.paths().iter().filter(|path| path.starts_with("segments/") && path.ends_with(".wal")).count();
    assert!(kept >= 3, "{:?}", disk.paths());
    (disk, live)
}

/// The same with payloads of so many bytes, and some more.
pub(super) fn filled(options: Options, size: u64) -> (MemoryDisk, BTreeMap<(u64, u64), Vec<u8>>) {
    let disk = MemoryDisk::new();
    let mut live = BTreeMap::new();
    let Opened { log, mut writer, .. } = Log::open(Arc::new(disk.clone()), options).expect("the log opens");
    for round in 0..4 {
        for id in LOGS {
            let mut batch = Batch::default();
            for index in round * 5 + 1..=round * 5 + 5 {
                let bytes = payload(id, index, (size + id * 40 + index) as usize);
                batch.append(&head(id, index), &[&bytes], &[]);
                if index > SETTLED {
                    live.insert((id, index), bytes.clone());
                }
                // Its payload is in a record of another log.
                if index % 3 == 0 {
                    assert!(batch.append_again(&head(id + 100, index)));
                    live.insert((id + 100, index), bytes);
                }
            }
            commit(&mut writer, &batch);
        }
        if round == 1 {
            for id in LOGS {
                settle(&mut writer, id, 1, SETTLED);
            }
        }
        flush(&log, &mut writer);
    }
    disk.kill();
    (disk, live)
}

/// What has come of a damage.
struct Left {
    /// Entries that cannot be read any more.
    missing: usize,
    /// Those of them that the first start has counted.
    phantoms: usize,
}

/// Opens a damaged disk, twice, with maintenance between.
fn check(disk: &MemoryDisk, live: &BTreeMap<(u64, u64), Vec<u8>>, what: &dyn Fn() -> String) -> Left {
    let seam: Arc<dyn crate::log::Storage> = Arc::new(disk.clone());
    let verified = verify(&seam).unwrap_or_else(|error| panic!("{}: {error}", what()));
    let Opened { log, logs, mut reports, .. } =
        Log::open(seam.clone(), KEEPING).unwrap_or_else(|error| panic!("{}: {error}", what()));
    let mut found = contents(&log, &logs, &mut reports, live, what);
    let phantoms =
        logs.iter().flat_map(|log| &log.chunks).map(|chunk| members(chunk).len()).sum::<usize>() - found.len();
    reports.extend(maintain(&log).reports);
    let missing = live.keys().filter(|key| !found.contains_key(key)).count();
    let told = !losses(&reports).is_empty();
    assert!(missing == 0 || told, "{}: {missing} entries are gone, and not a word: {reports:?}", what());
    assert!(missing == 0 || !verified.is_healthy(), "{}: verify has not noticed", what());
    found.retain(|key, _| !live.contains_key(key) && key.0 != 999);
    assert!(found.is_empty() || told, "{}: {:?} came back, and not a word", what(), found.keys());
    // What is left stays.
    disk.kill();
    let again = Log::open(seam, KEEPING).unwrap_or_else(|error| panic!("{}: {error}", what()));
    assert_eq!(losses(&again.reports), [""; 0], "{}", what());
    let mut reports = Vec::new();
    let left = contents(&again.log, &again.logs, &mut reports, live, what);
    assert_eq!(losses(&reports), [""; 0], "{}", what());
    let lost = live.keys().filter(|key| !left.contains_key(key)).count();
    assert_eq!(lost, missing, "{}", what());
    Left { missing, phantoms }
}

fn contents(
    log: &Log,
    logs: &[crate::log::RecoveredLog],
    reports: &mut Vec<crate::log::Report>,
    live: &BTreeMap<(u64, u64), Vec<u8>>,
    what: &dyn Fn() -> String,
) -> BTreeMap<(u64, u64), Vec<u8>> {
    let mut found = BTreeMap::new();
    for known in logs {
        for chunk in &known.chunks {
            let read =
                log.read(known.log, chunk.first, chunk.last).unwrap_or_else(|error| panic!("{}: {error}", what()));
            reports.extend(read.reports);
            let members = members(chunk);
            for entry in read.entries.iter().filter(|entry| members.contains(&entry.head.index)) {
                let key = (known.log.0, entry.head.index);
                if let Some(expected) = live.get(&key) {
                    assert_eq!(&entry.payload, expected, "{}", what());
                }
                found.insert(key, entry.payload.to_vec());
            }
        }
    }
    found
}

fn segment_files(disk: &MemoryDisk) -> Vec<(String, u64)> {
    let paths = disk.paths().into_iter().filter(|path| path.starts_with("segments/"));
    paths.map(|path| (path.clone(), disk.bytes(&path).expect("it is there").len() as u64)).collect()
}

#[test]
fn nothing_is_lost_without_damage() {
    let (disk, live) = written();
    check(&disk, &live, &|| "undamaged".to_owned());
    let opened = Log::open(Arc::new(disk.copy()), KEEPING).expect("the log opens");
    assert_eq!(opened.reports, []);
}

#[test]
fn every_flipped_bit_is_survived() {
    let (disk, live) = written();
    let mut random = Random::new(1);
    for (path, length) in segment_files(&disk) {
        let bytes = disk.bytes(&path).expect("it is there");
        let mut offset = 0;
        while offset < length {
            let copy = disk.copy();
            let bit = (random.next_bits() >> 13) as u8 % 8;
            assert!(copy.flip_bit(&path, offset, bit));
            check(&copy, &live, &|| format!("bit {bit} of byte {offset} of {path}"));
            // Empty blocks need not all be tried.
            let is_empty = bytes[offset as usize..].iter().take(64).all(|byte| *byte == 0);
            offset += if is_empty { 61 } else { 1 + (random.next_bits() >> 13) % 7 };
        }
    }
}

#[test]
fn every_truncation_is_survived() {
    // In the others payloads are long enough to be shared.
    let copying = Options { keeping: Keeping { share_min: 101, ..KEEP_SOME }, ..KEEPING };
    for ((disk, live), step) in [(written(), 3), (filled(KEEPING, 400), 17), (filled(copying, 400), 53)] {
        for (path, length) in segment_files(&disk) {
            for left in (0..length).rev().step_by(if path.ends_with(".wal") { 12 * step + 1 } else { step }) {
                let (copy, what) = (disk.copy(), || format!("{path} cut off at {left}, in steps of {step}"));
                assert!(copy.truncate(&path, left));
                assert_eq!(check(&copy, &live, &what).phantoms, 0, "{}", what());
            }
        }
    }
}

#[test]
fn a_cut_through_payloads_whose_own_entries_are_dead_is_noticed_at_once() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = Log::open(Arc::new(disk.clone()), KEEPING).expect("the log opens");
    let (mut batch, mut live) = (Batch::default(), BTreeMap::new());
    for index in 1..=8 {
        batch.append(&head(7, index), &[&payload(7, index, 1000)], &[]);
        assert!(batch.append_again(&head(8, index)));
        live.insert((8, index), payload(7, index, 1000));
        live.extend((index <= 4).then(|| ((7, index), payload(7, index, 1000))));
    }
    commit(&mut writer, &batch);
    settle(&mut writer, 7, 5, 8);
    flush(&log, &mut writer);
    disk.kill();
    let (path, length) = segment_files(&disk).into_iter().find(|(path, _)| path.ends_with(".wal")).expect("it is kept");
    for left in (0..length).step_by(500) {
        let (copy, what) = (disk.copy(), || format!("{path} cut off at {left}"));
        assert!(copy.truncate(&path, left));
        assert_eq!(check(&copy, &live, &what).phantoms, 0, "{}", what());
    }
}

#[test]
fn a_damaged_manifest_is_told_once() {
    let (disk, _) = written();
    assert!(disk.flip_bit(MANIFEST, 10, 0));
    for count in [1, 0] {
        let reports = Log::open(Arc::new(disk.clone()), KEEPING).unwrap().reports;
        assert!(reports.len() == count && reports.iter().all(|it| it.text.starts_with(MANIFEST)), "{reports:?}");
    }
}

#[test]
fn files_that_are_missing_are_told() {
    // In the second one payloads are long enough to be shared.
    for (disk, live) in [written(), filled(KEEPING, 400)] {
        for (path, _) in segment_files(&disk) {
            let copy = disk.copy();
            assert!(copy.lose(&path));
            let seam: Arc<dyn crate::log::Storage> = Arc::new(copy.clone());
            let Opened { log, logs, mut reports, .. } = Log::open(seam, KEEPING).expect("the log opens");
            let told_at_once = losses(&reports).iter().any(|text| text.contains(&path));
            let found = contents(&log, &logs, &mut reports, &live, &|| format!("without {path}"));
            let missing = live.keys().filter(|key| !found.contains_key(key)).count();
            assert!(missing > 0 || !path.ends_with(".wal"));
            assert_eq!(told_at_once, path != MANIFEST, "{path}: {reports:?}");
            let copy = disk.copy();
            copy.lose(&path);
            let entries = |disk: &MemoryDisk| {
                let verified = verify(&(Arc::new(disk.clone()) as _)).expect("the disk works");
                verified.segment_entries + verified.wal_records
            };
            let (verified, left) = (entries(&copy), check(&copy, &live, &|| format!("without {path}")));
            let copy = disk.copy();
            copy.truncate(&path, 0);
            assert!(verified >= entries(&copy), "verify finds less without {path} than if it is empty");
            let emptied = check(&copy, &live, &|| format!("{path} is empty"));
            assert!(
                left.missing <= emptied.missing && left.phantoms == 0,
                "more is lost without {path} than if it is empty"
            );
        }
    }
}

#[test]
fn a_file_is_missed_that_had_all_of_a_log_or_the_last_writes() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    for id in 7..10 {
        flush(&log, &mut writer);
        append(&mut writer, id, 1..2, 2000);
    }
    let live = (7..10).map(|id| ((id, 1), payload(id, 1, 2000))).collect();
    for path in disk.paths() {
        let copy = disk.copy();
        copy.lose(&path);
        check(&copy, &live, &|| format!("without {path}"));
    }
}

#[test]
fn zeroed_blocks_are_told() {
    let (disk, live) = written();
    for (path, length) in segment_files(&disk) {
        for start in (0..length).step_by(512) {
            let copy = disk.copy();
            assert!(copy.zero(&path, start..start + 512));
            check(&copy, &live, &|| format!("{path} zeroed from {start}"));
        }
    }
}

/// Payloads that entries share, in the segments' own files and in WAL files that are part of them.
#[test]
fn damage_to_shared_payloads_is_survived() {
    let mut random = Random::new(7);
    let mut below = |bound: u64| (random.next_bits() >> 11) % bound;
    let copying = Options { keeping: Keeping { share_min: 101, ..KEEP_SOME }, ..KEEPING };
    for options in [KEEPING, copying] {
        let (disk, live) = filled(options, 400);
        check(&disk, &live, &|| "undamaged".to_owned());
        let files = segment_files(&disk);
        for round in 0..1_500 {
            let copy = disk.copy();
            let mut what = Vec::new();
            for _ in 0..=below(2) {
                let (path, length) = &files[below(files.len() as u64) as usize];
                let (at, bytes) = (below(*length), 1 + below(700));
                let is_done = match below(8) {
                    0 => copy.truncate(path, at),
                    1 | 2 => copy.zero(path, at..at + bytes),
                    _ => copy.flip_bit(path, at, below(8) as u8),
                };
                what.push((path, at, bytes, is_done));
            }
            check(&copy, &live, &|| format!("round {round}: {what:?}"));
        }
    }
}

#[test]
fn what_is_damaged_at_the_end_of_a_log_that_was_ended_is_missed() {
    for is_ended in [false, true] {
        let disk = MemoryDisk::new();
        let Opened { mut writer, .. } = open(&disk);
        append(&mut writer, 7, 1..2, 100);
        append(&mut writer, 7, 2..3, 100);
        if is_ended {
            writer.end().expect("the disk works");
        }
        let (path, bytes) = (disk.paths().into_iter().filter(|path| path.ends_with(".wal")))
            .map(|path| (path.clone(), disk.bytes(&path).expect("it is there")))
            .find(|(_, bytes)| bytes.windows(100).any(|some| some == payload(7, 2, 100)))
            .expect("it was written");
        let at = bytes.windows(100).position(|some| some == payload(7, 2, 100)).expect("it is there");
        assert!(disk.flip_bit(&path, at as u64, 3));
        disk.kill();
        let opened = open(&disk);
        assert_eq!(indexes(&opened, 7), [1]);
        // Otherwise it may never have been there.
        assert_eq!(!losses(&opened.reports).is_empty(), is_ended, "{:?}", opened.reports);
    }
}

#[test]
fn a_loss_is_told_although_the_start_that_has_found_it_fails() {
    let damaged = MemoryDisk::new();
    let Opened { mut writer, .. } = open(&damaged);
    (1..4).for_each(|index| append(&mut writer, 7, index..index + 1, 100));
    writer.end().expect("the disk works");
    damage_entry(&damaged, 7, 2);
    damaged.kill();
    let mut told_once = 0;
    for operation in [Operation::Open, Operation::Create, Operation::Write, Operation::SetLength] {
        for after in 0..40 {
            let disk = damaged.copy();
            disk.fail_next(operation, ErrorKind::StorageFull, after);
            let Err(unopened) = Log::open(Arc::new(disk.clone()), OPTIONS) else { continue };
            let is_told_again = !losses(&open(&disk).reports).is_empty();
            assert!(is_told_again || !losses(&unopened.reports).is_empty(), "{operation:?} {after}");
            told_once += usize::from(!is_told_again);
        }
    }
    assert!(told_once > 0, "no start has failed behind the damage");
}

#[test]
fn a_loss_is_told_although_the_flush_that_has_found_it_fails() {
    let mut failures = 0;
    for (operation, after) in
        [Operation::Create, Operation::Write].into_iter().flat_map(|it| (0..4).map(move |n| (it, n)))
    {
        let disk = MemoryDisk::new();
        let Opened { log, mut writer, .. } = open(&disk);
        maintain(&log);
        (1..4).for_each(|index| append(&mut writer, 7, index..index + 1, 100));
        damage_entry(&disk, 7, 2);
        log.seal();
        append(&mut writer, 7, 4..5, 100);
        disk.fail_next(operation, ErrorKind::StorageFull, after);
        let mut reports = Vec::new();
        for _ in 0..20 {
            match log.maintain() {
                Ok(done) => reports.extend(done.reports),
                Err(_) => failures += 1,
            }
        }
        assert!(!losses(&reports).is_empty(), "{operation:?} {after}");
        assert!(disk.paths().iter().any(|path| path.starts_with("damaged/")), "{operation:?} {after}");
    }
    assert!(failures > 0);
}

#[test]
fn a_flush_that_meets_damage_and_a_full_disk_again_and_again_waits_for_space() {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    maintain(&log);
    append(&mut writer, 7, 1..4, 100);
    append(&mut writer, 7, 4..5, 100);
    damage_entry(&disk, 7, 2);
    log.seal();
    append(&mut writer, 7, 5..6, 100);
    (0..200).for_each(|_| disk.fail_next(Operation::Create, ErrorKind::StorageFull, 0));
    let outcomes: Vec<_> = (0..20).map(|_| log.maintain()).collect();
    assert_eq!(outcomes.iter().flatten().filter(|done| !losses(&done.reports).is_empty()).count(), 1);
    assert!(outcomes[10..].iter().all(|outcome| matches!(outcome, Err(CommitError::NoSpace { .. }))), "{outcomes:?}");
}

/// Flips a bit of an entry of 100 bytes, wherever it is.
fn damage_entry(disk: &MemoryDisk, log: u64, index: u64) {
    let payload = payload(log, index, 100);
    for path in disk.paths() {
        let at = disk.bytes(&path).and_then(|bytes| bytes.windows(100).position(|some| some == payload));
        assert!(at.is_none_or(|at| disk.flip_bit(&path, at as u64, 3)));
    }
}

#[test]
fn zeros_over_the_end_of_a_log_are_told_after_a_stop_and_a_moment_after_the_last_write() {
    // With the larger ones the WAL has several files.
    for (size, is_ended) in [(100, true), (5000, true), (100, false), (5000, false)] {
        let disk = MemoryDisk::new();
        let Opened { log, mut writer, .. } = open(&disk);
        maintain(&log);
        (1..3).for_each(|index| append(&mut writer, 7, index..index + 1, size));
        if is_ended {
            writer.end().expect("the disk works");
        } else {
            maintain(&log);
        }
        disk.kill();
        let live = (1..3).map(|index| ((7, index), payload(7, index, size))).collect();
        let mut missing = 0;
        for path in disk.paths().into_iter().filter(|path| path.starts_with("wal/")) {
            let length = disk.bytes(&path).expect("it is there").len() as u64;
            for start in (0..length).step_by(512) {
                let copy = disk.copy();
                assert!(copy.zero(&path, start..length));
                missing += check(&copy, &live, &|| format!("{path} zeroed from {start}")).missing;
            }
        }
        assert!(missing > 0);
        // What was noted at that stop is not asked of the WAL of later starts.
        for index in 3..6 {
            let Opened { mut writer, reports, .. } = open(&disk);
            assert_eq!(reports, []);
            append(&mut writer, 7, index..index + 1, size);
            disk.kill();
        }
    }
}

#[test]
fn a_scrub_reads_what_lives_and_finds_what_is_damaged() {
    for (part, size) in [(".seg", 100), (".wal", 100), (".seg", 300_000)] {
        let (disk, live) = filled(KEEPING, size);
        let opened = || Log::open(Arc::new(disk.clone()), KEEPING).expect("the log opens");
        let scrubbed = |log: &Log| {
            let (mut scrub, mut bytes, mut found) = (log.begin_scrub(), 0, 0);
            while let Some(read) = log.scrub(&mut scrub).expect("the disk can be read") {
                (bytes, found) = (bytes + read.bytes, found + read.reports.len());
            }
            (bytes, found)
        };
        let (bytes, found) = scrubbed(&opened().log);
        let there: usize = live.values().map(Vec::len).sum();
        assert!(bytes >= there as u64 / 2 && found == 0, "{bytes} of {there} bytes, {found} reports");
        disk.kill();
        let log = opened().log;
        let is_such = |path: &String| path.starts_with("segments/") && path.ends_with(part);
        let length = |path: &String| disk.bytes(path).map_or(0, |bytes| bytes.len() as u64);
        let path = disk.paths().into_iter().filter(is_such).max_by_key(length);
        let path = path.expect("there is one");
        // Some of it lives.
        (1..8).for_each(|eighth| assert!(disk.flip_bit(&path, length(&path) / 8 * eighth, 3)));
        assert!(scrubbed(&log).1 > 0, "{path} is damaged");
    }
}
