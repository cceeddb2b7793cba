//! Opening the log: segments' footers, then the WAL, which is flushed at once, so that everything is in segments.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use super::adopt::{self, Summaries};
use super::batch::{Batch, Range};
use super::chunks;
use super::entry::{Header, LogId, RecordKind};
use super::flush::{self, FlushSource};
use super::group::{Place, Position};
use super::handles::Handles;
use super::index::Index;
use super::lost;
use super::manifest::{Absent, Manifest};
use super::peers;
use super::proposal::{Assembled, Assembly, Proposal, add_change, ranges};
use super::repair::{Repair, has_loss};
use super::segment;
use super::state::{Maintenance, Shared, State, WalFiles};
use super::storage::Storage;
use super::wal::{self, BatchPlace, Fresh, LastBatch, PrepareError, WalFile, WalWriter};
use super::weighing::Weighing;
use super::writer::Writer;
use super::{CommitError, LogError, Options, RecoveredLog, Report, Severity};
use crate::model::hash::IdMap;
use crate::model::statistics::WalStatistics;

/// Bytes of the first WAL file, at least, however full the disk is.
const FIRST_FILE_MIN: u64 = 64 * 1024;

/// The logs that a WAL file's records are about, with the highest index appended, by the file's sequence number.
type Touched = BTreeMap<u64, IdMap<LogId, u64>>;

/// A log that was recovered.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) shared: Arc<Shared>,
    pub(super) writer: Writer,
    /// Ascending by id.
    pub(super) logs: Vec<RecoveredLog>,
}

pub(super) fn open(disk: Arc<dyn Storage>, options: Options, reports: &mut Vec<Report>) -> Result<Recovered, LogError> {
    sync_names(&*disk)?;
    let absent = Absent::of(&*disk)?;
    let recovered = recover(Arc::new(Manifest::open(disk)?), options, &absent, reports)?;
    recovered.shared.manifest.renew()?;
    Ok(recovered)
}

fn recover(
    disk: Arc<Manifest>,
    options: Options,
    absent: &Absent,
    reports: &mut Vec<Report>,
) -> Result<Recovered, LogError> {
    let mut adopted = adopt::segments(&*disk, absent, reports)?;
    reports.extend(absent.reports(adopted.index.flushed));
    let (mut replay, touched, uncommitted) = replay(&*disk, absent.ended, &mut adopted.index, reports)?;
    reports
        .extend(adopted.bare.iter().filter(|log| adopted.index.logs.contains_key(log)).copied().map(lost_checkpoint));
    // The next start may not find the damage any more.
    let is_broken = |log: &&LogId| adopted.index.group(**log).is_some_and(|group| group.known.is_broken);
    let broken: Vec<LogId> = adopted.index.logs.keys().filter(is_broken).copied().collect();
    let has_lost = AtomicBool::new(lost::note(&*disk, !broken.is_empty() || has_loss(reports))?);
    adopted.changed.extend(broken);
    let shared = Shared {
        has_peers: Mutex::new(peers::are_noted(&*disk)?),
        disk: disk.clone(),
        manifest: disk,
        options,
        state: Mutex::new(State { index: adopted.index, wal: WalFiles::default(), again: Vec::new() }),
        handles: Handles::default(),
        maintenance: Mutex::new(Maintenance {
            next_segment: adopted.next_segment,
            next_sequence: replay.next_sequence,
            unfiled_at: None,
            joined_at: None,
            weighing: Weighing::default(),
        }),
        rebuilt: Mutex::default(),
        renaming: Mutex::default(),
        has_again: AtomicBool::new(false),
        has_lost,
        is_to_roll: AtomicBool::new(false),
        step_edges: AtomicU64::new(0),
        commit_edges: AtomicU64::new(0),
        statistics: WalStatistics::default(),
        copies: Mutex::default(),
        repair: Repair::default(),
    };
    let shared = Arc::new(shared);
    adopted.changed.extend(chunks::lose_missing(&shared, reports)?);
    shared.state.lock().index.touched.clear();
    let next_batch = replay.next_batch;
    let changed = adopted.changed.into_iter().map(|log| (log, 0)).collect();
    let begin = |shared: &Arc<Shared>, first: WalFile| {
        shared.state.lock().wal.begin(first.clone());
        Writer::new(shared.clone(), WalWriter::new(first, next_batch).grouping(options.keeping.stretch_min))
    };
    // To be prepared again: when a sync of its header has failed, what is read here may never get to the disk.
    replay.spare.extend(replay.files.extract_if(.., |file| file.is_prepared()));
    let mut begun = None;
    if uncommitted.is_empty() {
        flush_all(&shared, replay, touched, changed, &mut adopted.summaries).map_err(plain)?;
    } else {
        // Before the files go that have them. Their flush may need all the space there is.
        let spare = replay.spare.pop();
        let bytes = if spare.is_some() { options.wal_file_bytes } else { options.wal_file_bytes.min(FIRST_FILE_MIN) };
        shared.state.lock().wal.found(spare.into_iter().collect());
        let (first, flushed) = (first_file(&shared, bytes)?, shared.state.lock().index.flushed);
        let writer = begun.insert(begin(&shared, first.clone()));
        let written = writer.commit(&[&uncommitted]).and_then(|_| Ok(writer.sync()?));
        let done = written.and_then(|()| flush_all(&shared, replay, touched, changed, &mut adopted.summaries));
        if matches!(done, Err(CommitError::NoSpace { .. })) && shared.state.lock().index.flushed == flushed {
            // The others still have all that it has. With each attempt one more would take what space is made.
            remove(&shared, &first)?;
        }
        done.map_err(plain)?;
    }
    let mut ids: Vec<LogId> = shared.state.lock().index.logs.keys().copied().collect();
    ids.sort_unstable();
    let logs = chunks::recovered(&shared, &ids, adopted.summaries, reports)?;
    let writer = match begun {
        Some(writer) => writer,
        None => begin(&shared, first_file(&shared, options.wal_file_bytes)?),
    };
    Ok(Recovered { shared, writer, logs })
}

fn lost_checkpoint(log: LogId) -> Report {
    let text = format!("log {}: its newest checkpoint is lost: entries that were settled may come back", log.0);
    Report { severity: Severity::Loss, text }
}

/// Makes durable that the files have the names they are found by: a process that died may have left renames that a power
/// failure would undo, and what is done next relies on them.
fn sync_names(disk: &dyn Storage) -> Result<(), LogError> {
    for directory in [segment::DIRECTORY, wal::DIRECTORY, ""] {
        if let Err(error) = disk.sync_directory(directory)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(LogError::Io { path: directory.to_owned(), action: "sync", error });
        }
    }
    Ok(())
}

/// Applies what the WAL says to the index. What is not committed is to be written again.
fn replay(
    disk: &dyn Storage,
    ended: Option<LastBatch>,
    index: &mut Index,
    reports: &mut Vec<Report>,
) -> Result<(wal::Replay, Touched, Batch), LogError> {
    let mut touched = Touched::new();
    let flushed = index.flushed;
    // Records that are of a proposal, and so far of none that is whole.
    let (mut assembly, mut strays) = (Assembly::default(), 0);
    let mut waiting: BTreeMap<(LogId, Position), Proposal> = BTreeMap::new();
    let mut before = wal::Origin::default();
    let replay = wal::replay(disk, flushed, ended, &mut |origin, header, payload| {
        let (sequence, before) = (origin.sequence, std::mem::replace(&mut before, origin));
        index.gaps.places += u64::from(before.is_damaged || before.losses != origin.losses);
        let is_content =
            matches!(header.kind, RecordKind::Entry | RecordKind::Again | RecordKind::Settled | RecordKind::Delivered);
        let place = Place { file: sequence, batch: BatchPlace { offset: 0, number: 0 } };
        match assembly.take(header, payload) {
            // The first record of its proposal may be the one that is lost.
            Assembled::Alone if origin.is_damaged && is_content && index.is_grouped(header.head.log) => strays += 1,
            Assembled::Alone if index.contradicts(header) => index.give_up(header.head.log),
            Assembled::Alone if index.is_of_group(header) => {
                let mut changes = Vec::new();
                add_change(&mut changes, 0, header, payload);
                index.apply_all(&changes, place);
            }
            Assembled::Alone => reports.extend(apply(index, header, payload)),
            Assembled::Whole(parts) => {
                let (log, position) = (parts.log(), parts.position());
                strays -= parts.records().len();
                index.apply_all(&parts.changes(), place);
                let commit = index.group(log).map_or(0, |group| group.known.commit);
                if position.index > commit {
                    waiting.insert((log, position), parts.whole());
                } else if !waiting.is_empty() {
                    waiting.retain(|(other, position), _| *other != log || position.index > commit);
                }
            }
            Assembled::Unfinished => strays += 1,
        }
        let all = touched.entry(sequence).or_default();
        for (log, last) in index.touched.drain() {
            let highest = all.entry(log).or_default();
            *highest = last.max(*highest);
        }
    })?;
    reports.extend(replay.reports.iter().cloned());
    if let Some(loss) = reports.iter_mut().rfind(|report| report.severity == Severity::Loss).filter(|_| strays > 0) {
        loss.text =
            format!("{}; {strays} more records are lost here with the proposals that they were part of", loss.text);
    }
    let left_out = index.go_beyond_gaps();
    if let Some(loss) = reports.iter_mut().rfind(|report| report.severity == Severity::Loss).filter(|_| left_out > 0) {
        loss.text =
            format!("{}; {left_out} more proposals are left out, as it cannot be told whether they hold", loss.text);
    }
    // Those of segments as well: a footer has promises, and what is settled.
    index.check_groups(reports.iter().any(|report| report.severity == Severity::Loss));
    for log in index.streams.clone() {
        let missing = index.files(log).map(|files| files.missing(log)).unwrap_or_default();
        if !missing.is_empty() && index.is_grouped(log) {
            index.give_up(log.group());
        }
        reports.extend(missing);
    }
    Ok((replay, touched, index.uncommitted(&waiting)))
}

fn apply(index: &mut Index, header: &Header, payload: &[u8]) -> Option<Report> {
    let head = &header.head;
    let entry = Range { first: head.index, last: head.index };
    match header.kind {
        RecordKind::Entry | RecordKind::Again => {
            let through = index.logs.get(&head.log).map_or(0, |state| state.through);
            if head.index <= through {
                let (log, index) = (head.log.0, head.index);
                let text = format!("log {log}: entry {index} of the WAL is left out: the segments go up to {through}");
                return Some(Report { severity: Severity::Loss, text });
            }
            index.append(head.log, entry);
            if head.transient {
                index.settle(head.log, entry);
            }
        }
        RecordKind::Settled => ranges(payload).for_each(|range| index.settle(head.log, range)),
        RecordKind::Delivered => index.deliver(head.log, head.index),
        RecordKind::Dropped => {
            index.drop_log(head.log);
        }
        // Never alone, of a group, or in segments.
        RecordKind::Proposal | RecordKind::Promise | RecordKind::Members => {}
        RecordKind::Cut | RecordKind::Installed | RecordKind::Reference | RecordKind::Payload => {}
    }
    None
}

/// Flushes what was replayed, with checkpoints of logs that recovery itself changed, and sorts the WAL files.
fn flush_all(
    shared: &Shared,
    replay: wal::Replay,
    mut touched: Touched,
    mut changed: IdMap<LogId, u64>,
    summaries: &mut Summaries,
) -> Result<(), CommitError> {
    let mut maintenance = shared.maintenance.lock();
    let mut spare = replay.spare;
    for file in replay.files {
        let mut touched = touched.remove(&file.sequence).unwrap_or_default();
        for (log, last) in std::mem::take(&mut changed) {
            touched.entry(log).or_insert(last);
        }
        let done = loop {
            match flush::flush(shared, maintenance.next_segment, Some(FlushSource::All(&file)), &touched) {
                Ok(done) => break done,
                // On a full disk the files whose content is not needed any more are the space there is.
                Err(CommitError::NoSpace { .. }) if give_up_spare(shared, &mut spare)? => {}
                Err(error) => return Err(error),
            }
        };
        maintenance.next_segment += 1;
        summaries.note(&done.footer);
        if file.damaged {
            flush::keep_damaged(shared, &file)?;
        } else {
            spare.push(file);
        }
    }
    if !changed.is_empty() {
        flush::flush(shared, maintenance.next_segment, None, &changed)?;
        maintenance.next_segment += 1;
    }
    let mut state = shared.state.lock();
    state.wal.found(spare);
    Ok(())
}

/// Removes a WAL file whose content is not needed. Whether there was one.
fn give_up_spare(shared: &Shared, spare: &mut Vec<WalFile>) -> Result<bool, LogError> {
    spare.pop().map_or(Ok(false), |file| remove(shared, &file).map(|()| true))
}

fn remove(shared: &Shared, file: &WalFile) -> Result<(), LogError> {
    let path = wal::path(file.sequence);
    let removed = shared.disk.remove(&path).and_then(|()| shared.disk.sync_directory(wal::DIRECTORY));
    removed.map_err(|error| LogError::Io { path, action: "remove", error })
}

/// The file that the writer begins with, of so many bytes if there is space.
fn first_file(shared: &Shared, mut bytes: u64) -> Result<WalFile, LogError> {
    let (prepared, spare) = shared.state.lock().wal.take_any();
    if let Some(file) = prepared {
        return Ok(file);
    }
    let mut maintenance = shared.maintenance.lock();
    let mut spare = spare;
    loop {
        let sequence = maintenance.next_sequence;
        maintenance.next_sequence += 1;
        let file = match spare.take() {
            // Not to more than it has: one that finds no space is removed, and a log without any looks as if they were lost.
            Some(file) => {
                let bytes = bytes.min(file.length.max(FIRST_FILE_MIN));
                file.recycle(&*shared.disk, sequence, bytes)
            }
            None => WalFile::make(&*shared.disk, sequence, bytes, Fresh::Zeroed),
        };
        match file {
            Ok(file) => return Ok(file),
            // A small one is enough to go on with: acknowledgements make room on a full disk.
            Err(PrepareError::NoSpace { .. }) if bytes / 2 >= FIRST_FILE_MIN => bytes /= 2,
            Err(PrepareError::NoSpace { path, error }) => return Err(no_space(path, error)),
            Err(PrepareError::Failed(error)) => return Err(error),
        }
    }
}

/// When the log is opened there is nobody who could wait for space.
fn plain(error: CommitError) -> LogError {
    match error {
        CommitError::NoSpace { path, error } => no_space(path, error),
        CommitError::Full => no_space(wal::DIRECTORY.to_owned(), io::ErrorKind::StorageFull.into()),
        CommitError::Failed(error) => error,
    }
}

fn no_space(path: String, error: io::Error) -> LogError {
    LogError::Io { path, action: "write", error }
}
