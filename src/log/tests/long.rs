//! Logs like those of streams: long, with gaps between their indexes, and settled from the beginning.

use std::sync::Arc;

use super::super::memory::MemoryDisk;
use super::super::{Opened, Storage, segment, verify};
use super::{append, flush, indexes, losses, open, settle};

const STEP: u64 = 700;

/// A log with so many entries, all in segments; their indexes.
fn long(entries: u64) -> (MemoryDisk, Vec<u64>) {
    let disk = MemoryDisk::new();
    let Opened { log, mut writer, .. } = open(&disk);
    let all: Vec<u64> = (1..=entries).map(|entry| entry * STEP).collect();
    all.iter().for_each(|index| append(&mut writer, 1, *index..index + 1, 100));
    flush(&log, &mut writer);
    (disk, all)
}

fn segments(disk: &MemoryDisk) -> Vec<u64> {
    disk.list(segment::DIRECTORY).unwrap().iter().filter_map(|name| segment::number_of(name)).collect()
}

#[test]
fn ten_times_the_entries_take_ten_times_the_space() {
    let bytes = |entries| open(&long(entries).0).log.usage().segments;
    let (short, long) = (bytes(400), bytes(4000));
    assert!(long < short * 11, "{short} and {long} bytes");
}

#[test]
fn what_is_settled_stays_away_and_the_rest_comes_back() {
    let (disk, mut all) = long(600);
    for (first, last) in [(1, 100), (300, 300), (101, 150), (400, 500)] {
        let mut opened = open(&disk);
        assert_eq!((indexes(&opened, 1), losses(&opened.reports)), (all.clone(), vec![]));
        settle(&mut opened.writer, 1, first * STEP, last * STEP);
        all.retain(|index| !(first * STEP..=last * STEP).contains(index));
        flush(&opened.log, &mut opened.writer);
    }
    assert_eq!(indexes(&open(&disk), 1), all);
}

#[test]
fn a_segment_that_is_gone_is_missed() {
    let (disk, all) = long(600);
    let numbers = segments(&disk);
    segment::remove(&disk, &[numbers[numbers.len() / 2]]).unwrap();
    // Checkpoints tell it by themselves.
    assert!(disk.lose(crate::log::MANIFEST));
    let told = ["log 1: at least 1 entries are in no file"];
    assert_eq!(losses(&verify(&(Arc::new(disk.clone()) as Arc<dyn Storage>)).unwrap().reports), told);
    let opened = open(&disk);
    assert_eq!(losses(&opened.reports), told);
    assert!((all.len() / 2..all.len()).contains(&indexes(&opened, 1).len()));
}
