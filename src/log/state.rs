//! What readers, the writer and whoever maintains share: the index, the WAL files there are, and what is numbered next.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::batch::Range;
use super::entry::LogId;
use super::handles::Handles;
use super::index::{Extent, Index, SegmentState};
use super::manifest::Manifest;
use super::repair::{Repair, is_loss};
use super::segment::{self, Damage, Load, Name, Part, Reading, Reference};
use super::storage::{File, Storage};
use super::wal::{self, BatchPlace, Fresh, LastBatch, WalFile};
use super::weighing::Weighing;
use super::{CommitError, Copies, LogError, Options, Report, SyncMode};
use crate::model::hash::IdMap;
use crate::model::statistics::WalStatistics;

/// Logs looked at while the lock is held. Then it is unlocked fairly, or the same thread would have it again before one that waits wakes up.
pub(super) const LOGS_AT_ONCE: usize = 256;

/// Segments of this many bytes are left in the system's cache, for those who will read them soon.
const READ_SOON: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) disk: Arc<dyn Storage>,
    /// The same.
    pub(super) manifest: Arc<Manifest>,
    pub(super) options: Options,
    /// Held shortly: the writer waits for it.
    pub(super) state: Mutex<State>,
    pub(super) handles: Handles,
    /// Held by whoever maintains.
    pub(super) maintenance: Mutex<Maintenance>,
    /// Held while a segment is not where the index has it.
    pub(super) renaming: Mutex<()>,
    /// The last file of a stream whose footer had to be made again: that reads all of it.
    pub(super) rebuilt: Mutex<Option<(Name, Arc<Load>)>>,
    /// There is something in `State::again`.
    pub(super) has_again: AtomicBool,
    /// See `Log::has_lost`.
    pub(super) has_lost: AtomicBool,
    /// The current WAL file is damaged or has too much, and the writer is not to wait for the next batch to leave it.
    pub(super) is_to_roll: AtomicBool,
    /// Goes up when a commit begins, and when it ends.
    pub(super) commit_edges: AtomicU64,
    /// The same of steps of maintenance.
    pub(super) step_edges: AtomicU64,
    pub(super) statistics: WalStatistics,
    pub(super) copies: Mutex<Copies>,
    pub(super) repair: Repair,
    /// See `peers`.
    pub(super) has_peers: Mutex<bool>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) index: Index,
    pub(super) wal: WalFiles,
    /// Groups of which the writer is to write again what is not committed.
    pub(super) again: Vec<LogId>,
}

/// What is numbered next.
#[derive(Debug)]
pub(super) struct Maintenance {
    pub(super) next_segment: u64,
    pub(super) next_sequence: u64,
    /// There was no space to file a stream when this was the last WAL file that was flushed.
    pub(super) unfiled_at: Option<u64>,
    /// Likewise no crumbs were to be joined.
    pub(super) joined_at: Option<u64>,
    pub(super) weighing: Weighing,
}

/// A WAL file that waits to be flushed.
#[derive(Clone, Debug)]
pub(super) struct Full {
    pub(super) file: WalFile,
    /// The logs that its records are about, with the highest index appended.
    pub(super) touched: Arc<IdMap<LogId, u64>>,
    /// All entries in it; none when that is not known.
    pub(super) appended: Option<Arc<Vec<Appended>>>,
}

/// Entries of a WAL file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appended {
    pub(super) place: BatchPlace,
    pub(super) log: LogId,
    pub(super) range: Range,
    /// Of all of them.
    pub(super) bytes: u64,
}

/// The WAL files there are.
#[derive(Debug, Default)]
pub(super) struct WalFiles {
    /// None until the log is open.
    pub(super) current: Option<WalFile>,
    /// Bytes from its start to the end of its last batch.
    pub(super) filled: u64,
    /// Of this process.
    pub(super) durable: Option<LastBatch>,
    pub(super) full: VecDeque<Full>,
    pub(super) prepared: VecDeque<WalFile>,
    pub(super) spare: Vec<WalFile>,
    /// New files are for large batches: the last one that was full is part of a segment now.
    pub(super) are_batches_large: bool,
    /// Entries die about as fast as they come: the last file that became full settles half as many as it has records, or more.
    pub(super) keeps_up: bool,
    /// So much of the file that was flushed last has got into no segment.
    pub(super) dropped_percent: u64,
    /// The writer waits for a file, or for a flush.
    pub(super) is_starved: bool,
    /// Maintenance has found no space for the WAL or the reserve.
    pub(super) is_short: bool,
    /// The last write has found none for its file to grow. All files may be there, and maintenance have nothing to do.
    pub(super) cannot_grow: bool,
    pub(super) is_sealed: bool,
    /// The oldest full file waits for commits.
    pub(super) is_blocked: bool,
}

impl WalFiles {
    /// Takes in files that are there already, to be recycled.
    pub(super) fn found(&mut self, spare: Vec<WalFile>) {
        self.spare = spare;
    }

    /// A prepared file, or else one to be recycled.
    pub(super) fn take_any(&mut self) -> (Option<WalFile>, Option<WalFile>) {
        match self.prepared.pop_front() {
            Some(prepared) => (Some(prepared), None),
            None => (None, self.spare.pop()),
        }
    }

    /// The writer writes to this file.
    pub(super) fn begin(&mut self, current: WalFile) {
        self.current = Some(current);
        (self.filled, self.is_sealed) = (0, false);
    }

    /// See `Log::is_short`.
    pub(super) fn lacks_space(&self) -> bool {
        self.is_short || self.cannot_grow
    }

    pub(super) fn has_prepared(&mut self) -> bool {
        self.is_starved |= self.prepared.is_empty();
        !self.prepared.is_empty()
    }

    /// Whether a batch that would make its file larger is to wait for a flush: it would take the space that is borrowed for that.
    pub(super) fn defers_growth(&mut self) -> bool {
        let defers = self.is_short && !self.full.is_empty();
        self.is_starved |= defers;
        defers
    }

    pub(super) fn take_prepared(&mut self) -> Option<WalFile> {
        let next = self.prepared.pop_front()?;
        self.begin(next.clone());
        Some(next)
    }

    /// How a new file comes by its space.
    pub(super) fn fresh(&self) -> Fresh {
        if self.are_batches_large { Fresh::Allocated } else { Fresh::Zeroed }
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    pub(super) fn push_full(&mut self, file: WalFile, touched: IdMap<LogId, u64>, appended: Option<Vec<Appended>>) {
        self.full.push_back(Full { file, touched: Arc::new(touched), appended: appended.map(Arc::new) });
    }

    /// The current file has the batch with this number, and is that long at least.
    pub(super) fn grow(&mut self, batch: u64, length: u64) {
        self.filled = length;
        if let Some(current) = &mut self.current {
            (current.last, current.length) = (batch, current.length.max(length));
        }
    }

    /// The files that a start would read, the oldest first.
    pub(super) fn in_use(&mut self) -> impl Iterator<Item = &mut WalFile> {
        self.full.iter_mut().map(|full| &mut full.file).chain(&mut self.current)
    }

    pub(super) fn is_current_damaged(&self) -> bool {
        self.current.as_ref().is_some_and(|file| file.damaged)
    }

    pub(super) fn count(&self) -> usize {
        1 + self.full.len() + self.prepared.len() + self.spare.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        let waiting = self.full.iter().map(|full| &full.file).chain(&self.prepared).chain(&self.spare);
        self.current.iter().chain(waiting).map(|file| file.length).sum()
    }
}

impl Shared {
    /// What is lost here and nowhere else is an error.
    pub(super) fn check(&self, reports: &[Report]) -> Result<(), LogError> {
        let copies = *self.copies.lock();
        // What the disk refuses may be readable again, also if the nodes have left that were to be asked for it.
        let is_waited_for = |report: &Report| {
            matches!(copies, Copies::Away | Copies::There) || report.severity == super::Severity::Refused
        };
        match reports.iter().find(|report| is_loss(report) && is_waited_for(report)) {
            Some(Report { text, .. }) => {
                Err(LogError::Damaged { text: text.clone(), are_there: copies == Copies::There })
            }
            None => Ok(()),
        }
    }

    /// Has the writer go on in another file, whether or not it has something to write.
    pub(super) fn roll_soon(&self, wal: &mut WalFiles) {
        wal.is_sealed = true;
        self.is_to_roll.store(true, Ordering::Relaxed);
    }

    /// When what is written now will be read, as far as one can tell from how much there is already.
    pub(super) fn reading(&self) -> Reading {
        let (segments, _) = self.state.lock().index.usage();
        if segments > READ_SOON { Reading::Later } else { Reading::Soon }
    }

    /// Makes durable what the index knows, before a segment says it.
    pub(super) fn sync_current(&self) -> Result<(), CommitError> {
        if self.options.sync == SyncMode::Always {
            return Ok(());
        }
        let Some(current) = self.state.lock().wal.current.clone() else { return Ok(()) };
        let failed = |error| LogError::Io { path: wal::path(current.sequence), action: "sync", error };
        Ok(current.file.sync().map_err(failed)?)
    }

    pub(super) fn open_segment(&self, number: u64, part: Part) -> Result<Arc<dyn File>, LogError> {
        let failed = |error| LogError::Io { path: segment::part_path(number, part), action: "open", error };
        self.handles.get(&*self.disk, number, part).map_err(failed)
    }

    /// Reads payloads that entries of a segment share; none for one that is damaged.
    pub(super) fn payloads(&self, segment: u64, references: &[Reference]) -> Result<Vec<Option<Bytes>>, LogError> {
        segment::payloads(segment, references, &mut |part| {
            let lacks = |segment: &SegmentState| part == Part::Wal && !segment.has_wal;
            if self.state.lock().index.segments.get(&segment).is_some_and(lacks) {
                return Ok(None);
            }
            self.open_segment(segment, part).map(Some)
        })
    }

    /// Notes that the payload of an entry is damaged, and says it.
    pub(super) fn note_lost_payload(&self, log: LogId, index: u64, segment: u64, reference: &Reference) -> Report {
        if let Some(state) = self.state.lock().index.segments.get_mut(&segment) {
            self.note_damaged_segment(segment, state);
        }
        segment::lost_payload(log, index, segment, reference)
    }

    /// Notes damage, so that the segment is rewritten, and says what the operator has to know:
    /// nothing, when the damage was known and nothing more is lost.
    pub(super) fn note_damage(&self, log: LogId, extent: &Extent, damage: Damage) -> Option<Report> {
        let mut state = self.state.lock();
        let segment = state.index.segments.get_mut(&extent.segment);
        let is_known = segment.is_some_and(|segment| self.note_damaged_segment(extent.segment, segment));
        drop(state);
        if is_known && damage.lost == 0 {
            return None;
        }
        Some(segment::damage_report(extent.segment, log, &extent.place, damage))
    }
}
