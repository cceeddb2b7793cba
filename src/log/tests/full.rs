//! A disk that entries have filled, or somebody else: their deaths can be written and make room, however often the power fails.

use std::sync::Arc;

use super::{OPTIONS, head, indexes, losses, payload};
use crate::log::memory::MemoryDisk;
use crate::log::{Batch, CommitError, Keeping, Log, LogId, Opened, Options, Range, release_reserve};
use crate::model::random::Random;
use crate::model::seeds;

const FILE: u64 = 128 * 1024;
const ENTRY: usize = 2000;

struct Life {
    seed: u64,
    random: Random,
    disk: MemoryDisk,
    options: Options,
    opened: Opened,
    live: std::ops::Range<u64>,
}

impl Life {
    fn new(seed: u64) -> Self {
        let keeping = Keeping { share_min: 75, stretch_min: 1, batch_min: seed % 3 * 16 * 1024 };
        let options =
            Options { wal_file_bytes: FILE, segment_bytes: 2 * FILE, reserve_bytes: FILE * 17 / 8, keeping, ..OPTIONS };
        let disk = MemoryDisk::new();
        let opened = Log::open(Arc::new(disk.clone()), options).unwrap();
        Self { seed, random: Random::new(seed), disk, options, opened, live: 1..1 }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random.next_bits() % bound
    }

    fn maintain(&self, steps: u64) {
        for _ in 0..steps {
            assert!(!matches!(self.opened.log.maintain(), Err(CommitError::Failed(_))), "seed {}", self.seed);
        }
    }

    fn commit(&mut self, batch: &Batch) {
        let steps = self.below(2);
        self.maintain(steps);
        let is_written =
            (0..100).any(|_| self.opened.writer.commit(&[batch]).inspect_err(|_| self.maintain(1)).is_ok());
        assert!(is_written, "seed {}: nothing can be written, with {:?}", self.seed, self.files());
    }

    fn append(&mut self) {
        let mut batch = Batch::default();
        for _ in 0..=self.below(self.seed % 20 + 1) {
            batch.append(&head(1, self.live.end), &[&payload(1, self.live.end, ENTRY)], &[]);
            self.live.end += 1;
        }
        self.commit(&batch);
    }

    fn settle(&mut self) {
        let mut batch = Batch::default();
        batch.settle(LogId(1), &[Range { first: self.live.start, last: self.live.start }]);
        self.commit(&batch);
        self.live.start += 1;
    }

    fn restart(&mut self) {
        self.disk.crash(&mut self.random);
        let open = || Log::open(Arc::new(self.disk.clone()), self.options);
        let opened = open().or_else(|error| if release_reserve(&self.disk) { open() } else { Err(error) });
        self.opened = opened.unwrap_or_else(|error| panic!("seed {}: {error}, with {:?}", self.seed, self.files()));
        assert_eq!(losses(&self.opened.reports), [""; 0], "seed {}", self.seed);
        assert!(indexes(&self.opened, 1).into_iter().eq(self.live.clone()), "seed {}", self.seed);
        self.maintain(1);
    }

    fn files(&self) -> Vec<(u64, String)> {
        self.disk.paths().into_iter().map(|path| (self.disk.bytes(&path).unwrap().len() as u64, path)).collect()
    }
}

#[test]
fn deaths_make_room_on_a_full_disk() {
    seeds::run(300, |seed| {
        let mut life = Life::new(seed);
        while life.live.end < 400 {
            life.append();
        }
        let free = life.below(3 * FILE) * (seed % 7).min(1);
        life.disk.set_capacity(Some(life.files().iter().map(|(bytes, _)| bytes).sum::<u64>() + free));
        while !life.opened.log.is_short() {
            life.append();
        }
        // What was on its way.
        life.append();
        while !life.live.is_empty() {
            if seed % 11 < 6 && life.below(life.live.start / 2 + 3) == 0 {
                life.restart();
            }
            life.settle();
        }
        life.maintain(50);
        assert!(!life.opened.log.is_short(), "seed {seed}: {:?}", life.files());
        life.restart();
    });
}

#[test]
fn a_log_is_short_when_only_its_writer_finds_no_space() {
    let (mut life, mut batch) = (Life::new(0), Batch::default());
    life.maintain(10);
    life.disk.set_capacity(Some(life.files().iter().map(|(bytes, _)| bytes).sum()));
    batch.append(&head(1, 1), &[&payload(1, 1, 200 * ENTRY)], &[]);
    assert!(matches!(life.opened.writer.commit(&[&batch]), Err(CommitError::NoSpace { .. })));
    assert!(!life.opened.log.maintain().unwrap().worked);
    assert!(life.opened.log.is_short());
    life.disk.set_capacity(None);
    life.commit(&batch);
    assert!(!life.opened.log.is_short());
}

#[test]
fn what_the_reserve_has_lent_is_a_debt_until_it_is_back() {
    let life = Life::new(0);
    life.maintain(10);
    assert!(life.opened.writer.shared().reserve().spend(5000));
    assert_eq!(life.opened.log.reserve_debt(), 5000);
    life.maintain(1);
    assert_eq!(life.opened.log.reserve_debt(), 0);
}

/// As a queue whose messages are rejected, wait in another one and come back: each file has both, and a little more than half of it lives for long.
#[test]
fn entries_that_go_round_between_two_logs_do_not_fill_the_disk() {
    for seed in 0..6 {
        let mut life = Life::new(seed);
        while life.live.end < 1500 {
            life.append();
        }
        life.disk.set_capacity(Some(life.files().iter().map(|(bytes, _)| bytes).sum::<u64>() + (6 + seed) * FILE));
        for waiting in 1..3000 {
            let (mut batch, (first, next)) = (Batch::default(), (life.live.start, life.live.end));
            let back = waiting - waiting.min(150);
            batch.append(&head(2, waiting), &[&payload(2, waiting, ENTRY * 2 / 3)], &[]);
            batch.settle(LogId(1), &[Range { first, last: first }]);
            life.live.start += 1;
            if back > 0 {
                batch.append(&head(1, next), &[&payload(1, next, ENTRY)], &[]);
                batch.settle(LogId(2), &[Range { first: back, last: back }]);
                life.live.end += 1;
            }
            life.commit(&batch);
            assert!(!life.opened.log.is_short(), "seed {seed}: full after {waiting}, with {:?}", life.files());
        }
        life.restart();
    }
}
