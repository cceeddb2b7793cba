//! Flushing a WAL file: what still lives in it goes to a segment, with a checkpoint of each log it touched. A file of which
//! most lives is not copied but becomes part of the segment, as it is.

use std::collections::BTreeSet;

use parking_lot::MutexGuard;
use roaring::RoaringTreemap;

use super::abridged;
use super::batch::Range;
use super::entry::{LogId, RecordKind};
use super::gathered::Gathered;
use super::group::Position;
use super::index::Survivors;
use super::mending;
use super::repair::GivenUp;
use super::repair::unreadable;
use super::segment::{self, Entries, Fate, Footer, Identity, Layout, Reading, SegmentWriter, Written};
use super::state::{Appended, Full, LOGS_AT_ONCE, Shared};
use super::storage::is_shortage;
use super::wal::{self, Record, WalFile};
use super::{CommitError, Keeping, LogError, Report, Severity};
use crate::model::hash::IdMap;

/// Logs, ascending, each with the highest index appended.
type Touched = Vec<(LogId, u64)>;

/// What a flush did.
#[derive(Debug)]
pub(super) struct Flushed {
    pub(super) footer: Footer,
    /// Logs, and the index up to which all their entries are in segments.
    pub(super) flushed: Vec<(LogId, u64)>,
    pub(super) reports: Vec<Report>,
    /// The WAL file is part of the segment now.
    pub(super) is_kept: bool,
}

impl Flushed {
    /// So much of the entries of a file has not got into the segment, at least.
    pub(super) fn dropped_percent(&self, full: &Full) -> u64 {
        // The length of the file says nothing: it may have been left early.
        let written: u64 = full.appended.iter().flat_map(|runs| runs.iter()).map(|run| run.bytes).sum();
        written.saturating_sub(self.footer.file_length + self.footer.wal_length) * 100 / written.max(1)
    }
}

/// A WAL file, and what there is to read in it.
#[derive(Clone, Copy, Debug)]
pub(super) enum FlushSource<'a> {
    /// What recovery found, or one with more runs of entries than could be remembered. It is copied: where a sync had failed
    /// before the process died, what is read here may never get to the disk.
    All(&'a WalFile),
    /// Those batches in which something lives.
    Appended(&'a WalFile, &'a [Appended]),
}

impl<'a> FlushSource<'a> {
    pub(super) fn of(full: &'a Full) -> Self {
        match &full.appended {
            Some(appended) => Self::Appended(&full.file, appended),
            None => Self::All(&full.file),
        }
    }

    fn file(&self) -> &'a WalFile {
        match self {
            Self::All(file) | Self::Appended(file, _) => file,
        }
    }

    /// Takes what lives, and sorts it. What the disk refuses is damage like any other where there are nodes to be asked.
    pub(super) fn gather(&self, shared: &Shared, gathered: &mut Gathered) -> Result<Vec<Report>, LogError> {
        if shared.has_replicas() {
            let with_void = &shared.state.lock().index.with_void;
            gathered.doubtful = with_void.get(&self.file().sequence).cloned().unwrap_or_default();
        }
        let read = self.read(gathered);
        gathered.sort();
        match &read {
            Err(failure @ LogError::Io { error, .. }) if !is_shortage(error) && shared.has_replicas() => {
                Ok(vec![unreadable(failure)])
            }
            _ => read,
        }
    }

    fn read(&self, gathered: &mut Gathered) -> Result<Vec<Report>, LogError> {
        let alive = match self {
            Self::All(_) => Vec::new(),
            Self::Appended(_, appended) => gathered.wanted(appended),
        };
        let mut visit = |record: &Record| gathered.take(record);
        match self {
            Self::All(file) => wal::records(file, &mut visit),
            Self::Appended(file, _) => {
                let mut batches = wal::Batches::of(file);
                alive.into_iter().filter_map(|wanted| batches.read(wanted, &mut visit).transpose()).collect()
            }
        }
    }

    /// Whether it is worth to look if the file can become part of the segment.
    fn may_be_kept(&self, survivors: &IdMap<LogId, Survivors>, keeping: Keeping) -> bool {
        match self {
            Self::All(_) => false,
            Self::Appended(file, appended) => {
                let mut batches: Vec<u64> = appended.iter().map(|run| run.place.offset).collect();
                batches.dedup();
                let live = |run: &Appended| {
                    let Range { first, last } = run.range;
                    let alive = survivors.get(&run.log).map_or(0, |alive| alive.count_in(first, last));
                    u128::from(run.bytes) * u128::from(alive) / u128::from(last - first + 1)
                };
                let live: u128 = appended.iter().map(live).sum();
                !file.damaged
                    && live * 100 >= u128::from(file.length) * u128::from(keeping.share_min)
                    && file.length >= keeping.batch_min.saturating_mul(batches.len() as u64)
            }
        }
    }
}

/// Looks where a file's entries lie; none when the file is to be copied.
fn layout(
    source: FlushSource<'_>,
    survivors: &IdMap<LogId, Survivors>,
    keeping: Keeping,
) -> Result<Option<Layout>, LogError> {
    if !source.may_be_kept(survivors, keeping) {
        return Ok(None);
    }
    let mut entries = Entries::default();
    let reports = wal::records(source.file(), &mut |record| {
        let head = &record.header.head;
        let alive = survivors.get(&head.log).is_some_and(|alive| alive.contains(head.index));
        let fate = match record.header.kind {
            RecordKind::Entry if alive => Fate::Stays,
            RecordKind::Entry => Fate::Dead,
            // Its payload is elsewhere.
            RecordKind::Again if alive => Fate::Copied,
            RecordKind::Again | RecordKind::Settled | RecordKind::Delivered | RecordKind::Dropped => return,
            RecordKind::Proposal | RecordKind::Promise | RecordKind::Members => return,
            RecordKind::Cut | RecordKind::Installed | RecordKind::Reference | RecordKind::Payload => return,
        };
        entries.push(record, fate);
    })?;
    let layout = Layout::of(entries, keeping.stretch_min);
    let is_kept = reports.is_empty()
        && layout.bytes > 0
        && layout.bytes.saturating_mul(100) >= source.file().length.saturating_mul(keeping.share_min);
    Ok(is_kept.then_some(layout))
}

/// Flushes a WAL file to the segment `number`; `touched` are the logs its records are about, with the highest index
/// appended. Without a file only checkpoints are written.
///
/// The entries are chosen before the checkpoints are made. In between more of them may be settled, so that a checkpoint
/// never names an entry that is not there.
pub(super) fn flush(
    shared: &Shared,
    number: u64,
    source: Option<FlushSource<'_>>,
    touched: &IdMap<LogId, u64>,
) -> Result<Flushed, CommitError> {
    let sequence = source.map_or(0, |source| source.file().sequence);
    let (mut touched, terms) = look_at_groups(shared, touched, sequence);
    let mut gathered = Gathered::new(survivors(shared, &touched), terms);
    let mut reports = Vec::new();
    let mut layout = match source.filter(|_| gathered.terms.is_empty()) {
        Some(source) => layout(source, &gathered.survivors, shared.options.keeping)?,
        None => None,
    };
    if let Some(layout) = &mut layout {
        gathered.survivors = layout.copied.iter().map(|(log, indexes)| (*log, Survivors::of(indexes))).collect();
        gathered.staying = std::mem::take(&mut layout.shared);
    }
    let flushed = shared.state.lock().index.flushed;
    if let Some(source) = source.filter(|_| !gathered.survivors.is_empty()) {
        reports = source.gather(shared, &mut gathered)?;
    }
    let replaced = mending::fill_gaps(shared, sequence, &mut gathered, &mut reports)?;
    if !reports.is_empty() {
        // What other nodes have is not given up: the file stays until they are there.
        shared.check(&reports)?;
        lose(shared, &gathered);
    }
    let given_up = GivenUp::new(shared, reports);
    if given_up.losses().next().is_some() {
        // Another attempt may not come to the damage, and the file would be used again.
        shared.note_damaged_wal(sequence);
    }
    let (flushed, keeps_wal) = (flushed.max(sequence), layout.is_some());
    let identity = Identity { number, wal: sequence, flushed, keeps_wal, ..Identity::default() };
    let reading = if keeps_wal { Reading::Soon } else { shared.reading() };
    let mut writer = SegmentWriter::new(&*shared.disk, identity, reading)?;
    let is_kept = layout.is_some();
    gathered.write(&mut writer, layout.unwrap_or_default())?;
    abridged::note_members(shared, writer.footers()?);
    let (logs, noted) = checkpoints(shared, &touched, flushed);
    drop(gathered);
    let path = wal::path(sequence);
    let kept = source.filter(|_| is_kept).map(|source| (path.as_str(), source.file().length));
    let finished = writer.finish(logs, kept, &mut || shared.sync_current());
    let mut footer = finished.inspect_err(|_| shared.state.lock().index.unnoted.extend(noted))?;
    footer.damaged = is_kept && !given_up.reports.is_empty();
    let is_read_later = |source: &FlushSource<'_>| !source.file().is_reread && shared.reading() == Reading::Later;
    if let Some(source) = source.filter(|source| is_kept && is_read_later(source)) {
        source.file().file.release_cache();
    }
    let mut state = shared.state.lock();
    state.index.install(number, &footer, &[], &touched);
    state.index.groups_flushed(&touched, sequence);
    touched.retain(|(log, last)| *last > 0 && state.index.logs.contains_key(log));
    drop(state);
    shared.repair.count(replaced);
    shared.repair.given.lock().take_if(|(of, _)| *of == sequence);
    Ok(Flushed { footer, flushed: touched, reports: given_up.take(), is_kept })
}

/// What a flush of the file with that sequence would look for, as of now.
pub(super) fn wanted_of(shared: &Shared, touched: &IdMap<LogId, u64>, sequence: u64) -> Gathered {
    let (touched, terms) = look_at_groups(shared, touched, sequence);
    Gathered::new(survivors(shared, &touched), terms)
}

/// What the segment has to say of each log, and the groups whose commits it notes.
fn checkpoints(shared: &Shared, touched: &[(LogId, u64)], flushed: u64) -> (Vec<Written>, Vec<(LogId, ())>) {
    let (mut logs, mut noted) = (Vec::with_capacity(touched.len()), Vec::new());
    for some in touched.chunks(LOGS_AT_ONCE) {
        let mut state = shared.state.lock();
        for (log, last) in some {
            let through = state.index.logs.get(log).map_or(0, |state| state.through.max(*last));
            noted.extend(state.index.unnoted.remove_entry(log));
            logs.push(match state.index.checkpoint(*log, through, flushed) {
                Some(checkpoint) => Written::Checkpoint(*log, checkpoint),
                None if state.index.is_mentioned(*log, &[]) => Written::Dropped(*log),
                None => Written::Gone(*log),
            });
        }
        MutexGuard::unlock_fair(state);
    }
    (logs, noted)
}

/// The logs that a file is about, by its proposals too. Where some of those are void, the terms tell which.
fn look_at_groups(
    shared: &Shared,
    touched: &IdMap<LogId, u64>,
    sequence: u64,
) -> (Touched, IdMap<LogId, Vec<Position>>) {
    let (mut proposed, mut terms) = (IdMap::<LogId, u64>::default(), IdMap::default());
    // What is said of a group's logs is as of its last commit, so that is to be said as well.
    let groups: BTreeSet<LogId> = touched.keys().map(|log| log.group()).collect();
    for log in groups {
        let state = shared.state.lock();
        let Some(group) = state.index.group(log) else { continue };
        proposed.entry(log).or_default();
        for (log, Range { last, .. }) in group.entries_in(sequence) {
            let highest = proposed.entry(log).or_default();
            *highest = last.max(*highest);
        }
        if state.index.with_void.contains_key(&sequence) {
            terms.insert(log, group.valid_terms());
        }
        MutexGuard::unlock_fair(state);
    }
    for (log, last) in touched {
        let highest = proposed.entry(*log).or_default();
        *highest = (*last).max(*highest);
    }
    let mut touched: Touched = proposed.into_iter().collect();
    touched.sort_unstable();
    (touched, terms)
}

/// Puts a damaged WAL file where it can be looked at.
pub(super) fn keep_damaged(shared: &Shared, file: &WalFile) -> Result<(), LogError> {
    let from = wal::path(file.sequence);
    let name = from.rsplit('/').next().unwrap_or_default();
    let kept = shared.disk.rename(&from, &format!("{}/{name}", segment::DAMAGED));
    let kept = kept.and_then(|()| shared.disk.sync_directory(segment::DAMAGED));
    let kept = kept.and_then(|()| shared.disk.sync_directory(wal::DIRECTORY));
    kept.map_err(|error| LogError::Io { path: from, action: "move", error })
}

/// Of each log, the live entries that are in no segment.
fn survivors(shared: &Shared, touched: &[(LogId, u64)]) -> IdMap<LogId, Survivors> {
    let mut survivors = IdMap::default();
    for some in touched.chunks(LOGS_AT_ONCE) {
        let state = shared.state.lock();
        for (log, last) in some.iter().filter(|(_, last)| *last > 0) {
            survivors.extend(state.index.unflushed(*log, *last).map(|alive| (*log, alive)));
        }
        MutexGuard::unlock_fair(state);
    }
    survivors
}

/// Takes entries out of the index that should have been in the file.
fn lose(shared: &Shared, gathered: &Gathered) {
    for (log, mut lost) in gathered.lacking() {
        let mut state = shared.state.lock();
        // What was settled meanwhile is missed by nobody.
        lost.retain(|index| state.index.logs.get(&log).is_some_and(|known| known.live.contains(*index)));
        lost.into_iter().for_each(|index| state.index.lose(log, index));
    }
}

/// What is to be told of entries that are nowhere. Of those above `listed` not all may be known.
pub(super) fn lost_report(log: LogId, lost: &RoaringTreemap, listed: u64) -> Report {
    let bound = if lost.max().is_some_and(|last| last > listed) { "at least " } else { "" };
    let text = format!("log {}: {bound}{} entries are in no file", log.0, lost.len());
    Report { severity: Severity::Loss, text }
}
