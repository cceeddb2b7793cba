//! A damaged WAL file, while memory still knows which of its entries live: other nodes give those that cannot be read.
//!
//! A flush cannot wait for them, and a node whose flush fails gives up all its data. So the file that is being written is left only once
//! everything is at hand. Until then the node goes on as it did before anybody knew of the damage.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::entry::{LogId, Stored};
use super::facade::Step;
use super::flush::{self, FlushSource};
use super::gathered::Gathered;
use super::repair::{DamagedFile, has_loss, note_asked, note_unneeded, rewritten};
use super::state::{Maintenance, Shared};
use super::{Copies, LogError, Maintained, Report, Severity, wal};

/// Flushes in a row that ask in vain although all nodes are there. One that has just started cannot answer until a leader has told it what is
/// committed: with a tenth of a second between them these outlast several elections.
const ATTEMPTS: u16 = 60;

impl Shared {
    /// The step of maintenance that has the writer leave its file, if that is damaged and can be flushed.
    pub(super) fn mend_wal(&self, _: &mut Maintenance) -> Step {
        let (sequence, touched) = {
            let state = self.state.lock();
            let is_due = state.wal.full.is_empty() && !self.is_to_roll.load(Ordering::Relaxed);
            let Some(file) = state.wal.current.as_ref().filter(|file| file.damaged && is_due) else { return Ok(None) };
            if self.repair.is_wal_postponed.swap(true, Ordering::Relaxed) {
                return Ok(None);
            }
            (file.sequence, state.index.touched.clone())
        };
        let reports = self.prepare_flush(sequence, flush::wanted_of(self, &touched, sequence)).unwrap_or_else(|why| {
            let text = format!("the repair of {} has to wait: {why}", wal::path(sequence));
            vec![Report { severity: Severity::Notice, text }]
        });
        Ok(Some(Maintained { reports, ..Maintained::default() }))
    }

    /// Has a member that is behind wait for the flush of a damaged file, after which it gets entries in place of proposals. Otherwise
    /// this node would give up its data, and so would the next one that leads and has damage there.
    pub(super) fn await_mending(&self, error: LogError) -> LogError {
        let hopeless = self.repair.hopeless_wal.load(Ordering::Relaxed);
        let is_hopeless = self.state.lock().wal.in_use().any(|file| file.sequence == hopeless);
        match error {
            LogError::Damaged { text, .. } if !is_hopeless => {
                self.repair.is_wal_postponed.store(false, Ordering::Relaxed);
                self.repair.is_flush_awaited.store(true, Ordering::Relaxed);
                LogError::Damaged { text, are_there: false }
            }
            error => error,
        }
    }

    /// Whether a flush waits for a write, which may never come by itself. One leaves a file that is damaged or has too much; another one takes
    /// proposals out of the way of its flush, as their commit may need the very member that waits for that.
    pub(super) fn flush_awaits_write(&self) -> bool {
        self.is_to_roll.load(Ordering::Relaxed)
            || self.has_again.load(Ordering::Relaxed) && self.repair.is_flush_awaited.swap(false, Ordering::Relaxed)
    }

    /// What is to be told; or why it cannot be done now.
    fn prepare_flush(&self, sequence: u64, mut gathered: Gathered) -> Result<Vec<Report>, String> {
        // Later than what is wanted of it, so it has all of that.
        let file = self.state.lock().wal.current.clone().filter(|file| file.sequence == sequence);
        let Some(file) = file else { return Ok(Vec::new()) };
        let mut reports = FlushSource::All(&file).gather(self, &mut gathered).map_err(|error| error.to_string())?;
        if !self.has_replicas() {
            // The flush tells what is lost.
            reports.clear();
        } else if self.lacks_dependents() {
            return Err("another node is away".to_owned());
        } else {
            let given = ask(self, gathered.lacking(), &mut reports)
                .map_err(|_| "a node that may have what is missing is away")?;
            if has_loss(&reports) {
                if *self.copies.lock() == Copies::There {
                    self.repair.hopeless_wal.store(sequence, Ordering::Relaxed);
                }
                return Err("other nodes cannot be asked for what is missing".to_owned());
            }
            *self.repair.given.lock() = Some((sequence, given));
        }
        let wal = &mut self.state.lock().wal;
        if wal.current.as_ref().is_some_and(|file| file.sequence == sequence) {
            self.roll_soon(wal);
        }
        self.repair.is_wal_postponed.store(false, Ordering::Relaxed);
        Ok(reports)
    }
}

/// Adds to what a flush has found in the file with that sequence what other nodes have given, or give now. How many entries that are.
/// The reports say whether something is still missing.
///
/// # Errors
///
/// As [`Shared::ask`], for the only voter and while a node is away: those that are there lack it as well, and would all give up their data.
/// Otherwise only [a few times](ATTEMPTS): then this one gets everything anew instead, as the others may be waiting for it.
pub(super) fn fill_gaps(
    shared: &Shared,
    sequence: u64,
    gathered: &mut Gathered,
    reports: &mut Vec<Report>,
) -> Result<u64, LogError> {
    if has_loss(reports) {
        shared.repair.count_damaged(DamagedFile::Wal(sequence));
    }
    if reports.is_empty() || !shared.has_replicas() {
        return Ok(0);
    }
    let before = gathered.entries.len();
    let given = shared.repair.given.lock().clone().filter(|(of, _)| *of == sequence);
    if let Some((_, given)) = &given {
        gathered.add(given);
    }
    if given.is_some() && gathered.lacking().is_empty() {
        // Whether something is lost was told when they were asked.
        *reports = vec![rewritten(&wal::path(sequence), (gathered.entries.len() - before) as u64)];
    } else {
        let asked = ask(shared, gathered.lacking(), reports);
        let attempts = 1 + shared.repair.unanswered.swap(0, Ordering::Relaxed);
        match asked {
            Ok(more) => gathered.add(&more),
            Err(error) if *shared.copies.lock() == Copies::Dependent || shared.lacks_replicas() => return Err(error),
            Err(error) if attempts < ATTEMPTS => {
                shared.repair.unanswered.store(attempts, Ordering::Relaxed);
                return Err(error);
            }
            Err(_) => {}
        }
    }
    Ok((gathered.entries.len() - before) as u64)
}

/// Asks other nodes for these entries of each log, ascending. Reports stay losses unless each entry was given, or all have said that they
/// lack it. A message of many queues comes once for each and is kept once: so this takes no more memory than it had of the WAL.
pub(super) fn ask(
    shared: &Shared,
    lacking: Vec<(LogId, Vec<u64>)>,
    reports: &mut [Report],
) -> Result<Vec<Stored>, LogError> {
    let (mut given, mut payloads, mut is_whole) = (Vec::new(), BTreeSet::<Bytes>::new(), true);
    for (log, lacking) in lacking {
        let mut told = reports.to_vec();
        for Stored { head, payload } in shared.replace(log, &lacking, &mut told)? {
            let payload = payloads.get(&payload).cloned().unwrap_or(payload);
            payloads.insert(payload.clone());
            given.push(Stored { head, payload });
        }
        if has_loss(&told) {
            return Ok(given);
        }
        is_whole &= told.iter().all(|report| report.severity != Severity::LostEverywhere);
    }
    if is_whole && given.is_empty() {
        // Perhaps since a reader has given it up.
        note_unneeded(reports);
    } else {
        note_asked(reports, is_whole);
    }
    Ok(given)
}
