//! The end of the log that is written: one write and one sync for many batches.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::batch::{Batch, LogChange, Range};
use super::entry::METADATA;
use super::group::Place;
use super::state::{Appended, Shared};
use super::tail;
use super::wal::{self, BatchPlace, WalWriter};
use super::{CommitError, LogError, SyncMode, finds_no_room};
use crate::model::statistics::WalNumber;

/// Records in a file, about: what they say takes memory until the file is flushed, however small they are.
const RECORDS_MAX: usize = 64 * 1024;
/// Runs of entries remembered of a file, at most.
const APPENDED_MAX: usize = 32 * 1024;

/// Proof that a commit has returned: what waits for its batches may go.
#[derive(Debug)]
pub struct Committed(());

/// Belongs to one task.
#[derive(Debug)]
pub struct Writer {
    shared: Arc<Shared>,
    wal: WalWriter,
    /// Where the first batch of a file goes.
    begin: u64,
    is_unsynced: bool,
    /// Records in the file.
    records: usize,
    /// Entries that they settle, at most.
    settled: u64,
    /// What is in the file; none when that is too much to remember.
    appended: Option<Vec<Appended>>,
    /// A write or sync failed: nothing is known about the file any more.
    has_failed: bool,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, wal: WalWriter) -> Self {
        let begin = wal.offset();
        Self {
            shared,
            wal,
            begin,
            is_unsynced: false,
            records: 0,
            settled: 0,
            appended: Some(Vec::new()),
            has_failed: false,
        }
    }

    /// Writes batches, all or none, and in [`SyncMode::Always`] makes them durable. Their changes are known to readers
    /// afterwards. When there is no space or no file nothing has happened, and the same batches are to be committed again.
    pub fn commit(&mut self, batches: &[&Batch]) -> Result<Committed, CommitError> {
        self.check()?;
        if batches.iter().all(|batch| batch.is_empty()) {
            return Ok(Committed(()));
        }
        self.shared.commit_edges.fetch_add(1, Ordering::Relaxed);
        let committed = self.commit_now(batches);
        self.shared.commit_edges.fetch_add(1, Ordering::Relaxed);
        committed
    }

    fn commit_now(&mut self, batches: &[&Batch]) -> Result<Committed, CommitError> {
        // Between two steps of maintenance: each writes down a past that has to be the same at its end.
        let rewrites = batches.iter().flat_map(|batch| &batch.changes).any(LogChange::rewrites_group);
        let shared = rewrites.then(|| Arc::clone(&self.shared));
        let _maintenance = shared.as_ref().map(|shared| shared.maintenance.lock());
        match self.again()? {
            Some(again) => {
                let all: Vec<&Batch> = std::iter::once(&again).chain(batches.iter().copied()).collect();
                self.write(&all, 1)
            }
            None => self.write(batches, 0),
        }
    }

    /// Writes batches; what the first `again` of them have was there before.
    fn write(&mut self, batches: &[&Batch], again: usize) -> Result<Committed, CommitError> {
        let bytes: usize = batches.iter().map(|batch| batch.length()).sum();
        let is_begun = self.wal.offset() > self.begin;
        let records: usize = batches.iter().map(|batch| batch.records()).sum();
        let is_full = self.records + records > RECORDS_MAX;
        if !self.wal.fits(bytes) || (is_begun && (is_full || self.shared.state.lock().wal.is_sealed())) {
            self.roll()?;
        }
        let (place, growth) = (self.wal.place(), self.wal.growth(bytes));
        // What is written again is what a flush waits for.
        if growth > 0 && again == 0 && self.shared.state.lock().wal.defers_growth() {
            return Err(CommitError::Full);
        }
        let mut written = self.wal.write(batches);
        if growth > 0 && finds_no_room(&written) && self.borrow(bytes as u64) {
            written = self.wal.write(batches);
        }
        if finds_no_room(&written) {
            self.shared.state.lock().wal.cannot_grow = true;
        }
        if let Err(error) = written {
            self.has_failed |= matches!(error, CommitError::Failed(_));
            return Err(error);
        }
        self.is_unsynced = true;
        self.records += records;
        self.shared.statistics.add(WalNumber::WrittenBytes, bytes as u64);
        self.note_appended(place, batches);
        if self.shared.options.sync == SyncMode::Always {
            self.sync()?;
        }
        let mut state = self.shared.state.lock();
        state.wal.grow(place.number, self.wal.offset());
        (state.wal.is_starved, state.wal.cannot_grow) = (false, false);
        let place = Place { file: self.wal.sequence(), batch: place };
        let (moved, new) = batches.split_at(again);
        moved.iter().for_each(|batch| state.index.move_proposals(&batch.changes, place));
        new.iter().for_each(|batch| state.index.apply_all(&batch.changes, place));
        Ok(Committed(()))
    }

    /// Takes space for a batch from the reserve, if no flush needs that: the acknowledgements that make room wait behind it.
    fn borrow(&self, bytes: u64) -> bool {
        let (reserve, is_flushed) = (self.shared.reserve(), self.shared.state.lock().wal.full.is_empty());
        is_flushed && reserve.affords(bytes) && reserve.spend(bytes)
    }

    /// Proposals that are to be written once more.
    fn again(&self) -> Result<Option<Batch>, LogError> {
        if !self.shared.has_again.swap(false, Ordering::Relaxed) {
            return Ok(None);
        }
        let logs = std::mem::take(&mut self.shared.state.lock().again);
        let batch = tail::uncommitted(&self.shared, &logs)?;
        self.shared.state.lock().wal.is_blocked = false;
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// Makes durable what was only written.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.check()?;
        if self.is_unsynced {
            self.has_failed = true;
            // By itself it counts as a commit: whoever watches for a disk that hangs is to see it.
            let edge = 1 - self.shared.commit_edges.load(Ordering::Relaxed) % 2;
            self.shared.commit_edges.fetch_add(edge, Ordering::Relaxed);
            let synced = self.wal.sync();
            self.shared.commit_edges.fetch_add(edge, Ordering::Relaxed);
            synced?;
            (self.has_failed, self.is_unsynced) = (false, false);
            self.shared.state.lock().wal.durable = self.wal.last_batch();
        }
        Ok(())
    }

    /// Makes everything durable, and notes that it was: what is damaged of it later is known to have been there. To be called
    /// when nothing more will be written.
    pub fn end(&mut self) -> Result<(), LogError> {
        self.sync()?;
        if let Some(last) = self.wal.last_batch() {
            self.shared.manifest.note_end(last)?;
        }
        // For a log without a manifest, too: each batch tells which ones before it were on the disk.
        self.say_nothing()
    }

    /// Goes on in another file if the present one was found damaged, or has too much. To be called now and then, also when there is nothing to write.
    pub fn roll_if_asked(&mut self) -> Result<(), LogError> {
        if self.shared.flush_awaits_write() { self.say_nothing() } else { Ok(()) }
    }

    /// Writes a batch that changes nothing, if there is room: no promise depends on it.
    fn say_nothing(&mut self) -> Result<(), LogError> {
        let mut batch = Batch::default();
        batch.settle(METADATA, &[Range { first: 0, last: 0 }]);
        match self.commit(&[&batch]) {
            Ok(_) => self.sync(),
            Err(CommitError::Full | CommitError::NoSpace { .. }) => Ok(()),
            Err(CommitError::Failed(error)) => Err(error),
        }
    }

    /// Whether something was written that is not known to be durable.
    #[must_use]
    pub fn unsynced(&self) -> bool {
        self.is_unsynced
    }

    #[cfg(test)]
    pub(super) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    /// Goes on in a prepared file.
    fn roll(&mut self) -> Result<(), CommitError> {
        if !self.shared.state.lock().wal.has_prepared() {
            return Err(CommitError::Full);
        }
        self.sync()?;
        if let Err(error) = self.wal.clean() {
            self.has_failed |= matches!(error, CommitError::Failed(_));
            return Err(error);
        }
        let mut state = self.shared.state.lock();
        let is_damaged = state.wal.is_current_damaged();
        let Some(next) = state.wal.take_prepared() else { return Err(CommitError::Full) };
        let mut full = self.wal.roll(next);
        full.damaged |= is_damaged;
        self.shared.is_to_roll.store(false, Ordering::Relaxed);
        let touched = std::mem::take(&mut state.index.touched);
        state.wal.push_full(full, touched, self.appended.replace(Vec::new()));
        state.wal.keeps_up = self.settled >= self.records as u64 / 2;
        (self.records, self.settled) = (0, 0);
        Ok(())
    }

    /// Remembers where entries are, for the flush of the file.
    fn note_appended(&mut self, place: BatchPlace, batches: &[&Batch]) {
        let Some(appended) = &mut self.appended else { return };
        for change in batches.iter().flat_map(|batch| &batch.changes) {
            if let LogChange::Appended { log, range, bytes } = *change {
                appended.push(Appended { place, log, range, bytes });
            } else if let LogChange::Settled { range, .. } = change {
                self.settled = self.settled.saturating_add(range.last.saturating_sub(range.first)).saturating_add(1);
            }
        }
        if appended.len() > APPENDED_MAX {
            self.appended = None;
        }
    }

    fn check(&self) -> Result<(), LogError> {
        if !self.has_failed {
            return Ok(());
        }
        let error = io::Error::other("an earlier write or sync failed");
        Err(LogError::Io { path: wal::path(self.wal.sequence()), action: "write", error })
    }
}
