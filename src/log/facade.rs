//! The log as its users see it: shared by readers and by whoever maintains it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::batch::Range;
use super::entry::{LogId, RecordKind, Stored};
use super::flush::FlushSource;
use super::index::{Extent, LogState};
use super::segment::{self, Reference};
use super::state::{Full, LOGS_AT_ONCE, Maintenance, Shared, State, WalFiles};
use super::storage::Storage;
use super::stream::{Cache, Files};
use super::tail;
use super::wal::{Fresh, WalFile};
use super::writer::Writer;
use super::{
    CommitError, Copies, LogError, Maintained, Options, RecoveredLog, Report, Unopened, Usage, finds_no_room, flush,
    merge, recovery, wal,
};
use crate::model::statistics::WalStatistics;

/// Bytes that are read at once, where a chunk is not longer.
const READ_BYTES: u64 = 8 << 20;
/// How often a read looks again for entries that were moved meanwhile.
const READ_ATTEMPTS: usize = 100;
/// WAL files kept ready to be written.
const PREPARED: usize = 2;
/// WAL files there are at most, unless they are full: the one being written, prepared ones, and one to be recycled.
const FILES: usize = PREPARED + 2;
/// So many more while consumers keep up and the writer is fast: what is in a file has time to die before it would be copied.
const RIPENING_FILES: usize = 2;
/// With less free space than so many WAL files take, dead entries are not left to wait until they are half of their segment.
const TIGHT_FILES: u64 = 8;

/// Durable entries of many owners. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Log {
    shared: Arc<Shared>,
}

/// A log that was opened.
#[derive(Debug)]
pub struct Opened {
    pub log: Log,
    pub writer: Writer,
    /// Ascending by id.
    pub logs: Vec<RecoveredLog>,
    pub reports: Vec<Report>,
}

/// What was read.
#[derive(Debug, Default)]
pub struct Read {
    /// Ascending.
    pub entries: Vec<Stored>,
    /// Damage that was met.
    pub reports: Vec<Report>,
}

impl Read {
    pub(super) fn add(&mut self, mut more: Self) {
        self.entries.append(&mut more.entries);
        self.reports.append(&mut more.reports);
    }
}

impl Log {
    /// Opens the log in a data directory, or begins one. `logs` are those that were not dropped, empty ones too.
    ///
    /// # Errors
    ///
    /// When a file cannot be read or written, and when one is of a later version. Damage is no error but a report.
    pub fn open(disk: Arc<dyn Storage>, options: Options) -> Result<Opened, Unopened> {
        let mut reports = Vec::new();
        match recovery::open(disk, options, &mut reports) {
            Ok(recovery::Recovered { shared, writer, logs }) => {
                Ok(Opened { log: Self { shared }, writer, logs, reports })
            }
            Err(error) => Err(Unopened { error, reports }),
        }
    }

    #[cfg(test)]
    pub(super) fn of(writer: &Writer) -> Self {
        Self { shared: writer.shared() }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Reads a log's entries from `first` to `last`, as far as they are in segments, live or dead; those of a group that are
    /// committed also from the WAL.
    ///
    /// # Errors
    ///
    /// When the disk refuses. Damage is no error but a report, and good entries beside it are returned; those of
    /// other nodes in its place, where there are any.
    pub fn read(&self, log: LogId, first: u64, last: u64) -> Result<Read, LogError> {
        let (mut read, mut first, mut attempts) = (Read::default(), first, 0);
        while first <= last {
            let (file, extents, through) = {
                let index = &self.shared.state.lock().index;
                let through = index.logs.get(&log).filter(|_| index.is_grouped(log)).map(|known| known.through);
                (index.file_from(log, first), index.extents(log, first, last), through.unwrap_or(u64::MAX))
            };
            if let Some(file) = file {
                read.add(self.shared.read_file((log, file), Range { first, last }, u64::MAX, Cache::Used)?);
                first = file.last + 1;
                continue;
            }
            let mut more = match self.shared.read(log, (first, last), &extents) {
                Err(LogError::Io { error, path, action }) if error.kind() == io::ErrorKind::NotFound => {
                    // The segment was merged with others, or given to a stream, since the lock was released.
                    drop(self.shared.renaming.lock());
                    attempts += 1;
                    if attempts < READ_ATTEMPTS {
                        continue;
                    }
                    let error = LogError::Io { error, path, action };
                    self.shared.check(&[Report { severity: super::Severity::Loss, text: error.to_string() }])?;
                    return Err(error);
                }
                more => more?,
            };
            let end = extents.last().map_or(0, |extent| extent.place.last);
            if !self.shared.complete(log, Range { first, last: last.min(end) }, &mut more)? {
                continue;
            }
            self.shared.check(&more.reports)?;
            read.add(more);
            if last <= through {
                break;
            }
            first = first.max(through + 1);
            // Otherwise some were flushed meanwhile, and are in a segment now.
            if let Some(entries) = tail::unflushed_of(&self.shared, log, Range { first, last })? {
                read.entries.extend(entries);
                break;
            }
        }
        Ok(read)
    }

    /// The same for the entries with these indexes, which ascend. What lies between them may be a thousand times as much: of segments
    /// one chunk is in memory at a time, and those that have none of them are not read.
    ///
    /// # Errors
    ///
    /// As `read`.
    pub fn read_each(&self, log: LogId, indexes: &[u64]) -> Result<Read, LogError> {
        if let (Some(first), Some(last)) = (indexes.first(), indexes.last())
            && last - first + 1 == indexes.len() as u64
        {
            return self.read(log, *first, *last);
        }
        let (mut read, mut rest) = (Read::default(), indexes);
        while !rest.is_empty() {
            let (near, behind) = rest.split_at(self.shared.state.lock().index.together(log, rest));
            let mut more = self.read(log, near[0], near[near.len() - 1])?;
            more.entries.retain(|entry| near.binary_search(&entry.head.index).is_ok());
            // As parts of what was read they would keep all of it.
            for entry in more.entries.iter_mut().filter(|entry| entry.payload.len() < segment::CHUNK_BYTES) {
                entry.payload = Bytes::copy_from_slice(&entry.payload);
            }
            read.add(more);
            rest = behind;
        }
        Ok(read)
    }

    /// The same from `first` on, about so many bytes: at least one entry, if there is any.
    ///
    /// # Errors
    ///
    /// As `read`.
    pub fn read_from(&self, log: LogId, first: u64, bytes_max: u64) -> Result<Read, LogError> {
        let (mut read, mut first) = (Read::default(), first);
        while read.entries.is_empty() {
            let (file, last) = {
                let index = &self.shared.state.lock().index;
                // What cannot be read now is not passed over: it may be flushed in a moment.
                let readable = index.readable_through(log).max(first.saturating_sub(1));
                (index.file_from(log, first), index.reach(log, first, bytes_max).min(readable))
            };
            let last = file.map_or(last, |file| file.last);
            read.add(match file {
                Some(file) => self.shared.read_file((log, file), Range { first, last }, bytes_max, Cache::Used)?,
                None if last < first => Read::default(),
                None => self.read(log, first, last)?,
            });
            // What is damaged, or has died meanwhile, hides nothing behind it.
            let Some(next) = self.shared.state.lock().index.readable_above(log, last) else { break };
            first = next;
        }
        Ok(read)
    }

    /// Takes one step: flushes a WAL file, prepares one, removes or merges segments. To be called again while it worked.
    ///
    /// # Errors
    ///
    /// `NoSpace`: to be tried again later, nothing half done stays behind. `Failed`: the broker stops.
    pub fn maintain(&self) -> Result<Maintained, CommitError> {
        let mut maintenance = self.shared.maintenance.lock();
        let durable = self.shared.state.lock().wal.durable;
        durable.map_or(Ok(()), |last| self.shared.manifest.note_progress(last))?;
        let of_wal = [
            Shared::remove,
            Shared::compact,
            Shared::prepare_first,
            Shared::flush,
            Shared::prepare,
            Shared::prepare_small,
        ];
        let others = [
            Shared::trim,
            Shared::remove_filed,
            Shared::rewrite,
            Shared::mend_wal,
            Shared::file,
            Shared::merge,
            Shared::join,
            Shared::weigh,
        ];
        let (mut no_space, mut is_short) = (None, self.shared.reserve().restore() > 0);
        for (number, step) in of_wal.into_iter().chain(others).enumerate() {
            self.shared.step_edges.fetch_add(1, Ordering::Relaxed);
            let outcome = step(&self.shared, &mut maintenance);
            self.shared.step_edges.fetch_add(1, Ordering::Relaxed);
            // Before another step takes the space for new entries: without the reserve a start may not be possible.
            is_short |= !matches!(outcome, Ok(None)) && self.shared.reserve().restore() > 0;
            is_short |= number < of_wal.len() && finds_no_room(&outcome);
            if is_short || number == of_wal.len() {
                self.shared.state.lock().wal.is_short = is_short;
            }
            match outcome {
                Ok(Some(done)) => {
                    self.shared.check(&done.reports)?;
                    return Ok(Maintained { worked: true, ..done });
                }
                Ok(None) => {}
                // Another step may make space.
                Err(error @ CommitError::NoSpace { .. }) => no_space = Some(error),
                Err(error) => return Err(error),
            }
        }
        no_space.map_or_else(|| Ok(Maintained::default()), Err)
    }

    /// Whether the WAL or the reserve lacks space on the disk: from the first write or step of maintenance that finds none until both have it.
    /// Meanwhile no new entries are to be let in: what room there is, is for those that are on their way, and for their deaths.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.shared.state.lock().wal.lacks_space()
    }

    /// Bytes that are free on the disk only since the reserve has lent them, perhaps for a moment. They are not for new entries.
    #[must_use]
    pub fn reserve_debt(&self) -> u64 {
        self.shared.reserve().debt()
    }

    /// Says whether other nodes have all that this log has.
    pub fn set_copies(&self, copies: Copies) {
        *self.shared.copies.lock() = copies;
    }

    /// Whether something of a group is lost here.
    #[must_use]
    pub fn is_broken(&self, group: LogId) -> bool {
        self.shared.state.lock().index.group(group).is_some_and(|group| group.known.is_broken)
    }

    /// A number of the commit that waits for the disk at this moment, if one does; no other has the same.
    #[must_use]
    pub fn commit_under_way(&self) -> Option<u64> {
        Some(self.shared.commit_edges.load(Ordering::Relaxed)).filter(|edges| edges % 2 == 1)
    }

    /// The same of a step of maintenance; no commit has that number either.
    #[must_use]
    pub fn step_under_way(&self) -> Option<u64> {
        Some(self.shared.step_edges.load(Ordering::Relaxed) + 1).filter(|edges| edges % 2 == 0)
    }

    /// It counts the bytes itself; how long a commit takes, whoever has a clock does.
    #[must_use]
    pub fn statistics(&self) -> &WalStatistics {
        &self.shared.statistics
    }

    /// Makes the writer begin another WAL file: with the next commit, or when it is [asked](super::Writer::roll_if_asked).
    pub fn seal(&self) {
        self.shared.roll_soon(&mut self.shared.state.lock().wal);
    }

    /// Has the WAL file flushed soon if more than so many bytes are in it, also when nothing more is to be written: only then can its
    /// entries leave memory.
    pub fn flush_above(&self, bytes: u64) {
        let wal = &mut self.shared.state.lock().wal;
        if wal.filled > bytes {
            self.shared.roll_soon(wal);
        }
    }

    /// Drops logs that nobody knows; to be called after the log was opened. Returns those of them that had live entries.
    pub fn retain(&self, keep: &dyn Fn(LogId) -> bool) -> Vec<LogId> {
        let mut state = self.shared.state.lock();
        let mut unknown: Vec<LogId> = state.index.logs.keys().copied().filter(|log| !keep(*log)).collect();
        unknown.sort_unstable();
        // No record says so, and checkpoints name their entries: a note has to be on the disk before those go.
        state.index.unnoted.extend(unknown.iter().map(|log| (*log, ())));
        unknown.retain(|log| state.index.drop_log(*log));
        unknown
    }

    /// Logs that were dropped, and of which files still have something. Nothing may be appended under their numbers: once the note
    /// that they were dropped is merged away, a start would take the old entries for the new ones.
    #[must_use]
    pub fn remains(&self) -> BTreeSet<LogId> {
        self.shared.state.lock().index.remains()
    }

    #[must_use]
    pub fn usage(&self) -> Usage {
        let state = self.shared.state.lock();
        let (segments, live) = state.index.usage();
        let filed: u64 = state.index.streams.iter().filter_map(|log| state.index.files(*log)).map(Files::bytes).sum();
        Usage { wal: state.wal.bytes(), segments: segments + filed, live: live + filed }
    }

    /// Bytes of memory that it takes to know what lives where.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.shared.state.lock().index.logs.values().map(LogState::memory).sum()
    }

    /// Whether the next step of maintenance is a flush that nobody waits for: a WAL file is full, and the writer has another one
    /// to go on with.
    #[must_use]
    pub fn can_flush_later(&self) -> bool {
        let wal = &self.shared.state.lock().wal;
        !wal.prepared.is_empty()
            && !wal.full.is_empty()
            && (wal.keeps_up || wal.full.len() == 1 && !wal.are_batches_large)
    }

    /// Whether a WAL file is full and waits for [`Log::maintain`], or the writer for one to write into.
    #[must_use]
    pub fn wants_maintenance(&self) -> bool {
        let state = self.shared.state.lock();
        state.wal.is_starved || (!state.wal.full.is_empty() && !state.wal.is_blocked)
    }
}

/// A step of maintenance: none when there was nothing to do.
pub(super) type Step = Result<Option<Maintained>, CommitError>;

/// Reading, and the steps of maintenance.
impl Shared {
    pub(super) fn read(&self, log: LogId, range: (u64, u64), extents: &[Extent]) -> Result<Read, LogError> {
        let (mut read, mut rest) = (Read::default(), extents);
        while let Some(head) = rest.first() {
            let (together, behind) = rest.split_at(adjacent(rest));
            match self.read_adjacent(log, range, together) {
                Ok(more) => read.add(more),
                Err(error) => read.reports.push(self.note_unreadable(head.segment, error)?),
            }
            rest = behind;
        }
        Ok(read)
    }

    fn read_adjacent(&self, log: LogId, (first, last): (u64, u64), extents: &[Extent]) -> Result<Read, LogError> {
        let (mut read, mut shared) = (Read::default(), Vec::new());
        let (Some(head), Some(end)) = (extents.first(), extents.last()) else { return Ok(read) };
        let (start, end) = (head.place.offset, end.place.offset + u64::from(end.place.length));
        let (number, part) = (head.segment, head.place.part);
        let file = self.open_segment(number, part)?;
        let failed = |error| LogError::Io { path: segment::part_path(number, part), action: "read", error };
        let bytes: Bytes = segment::read_up_to(&file, start, (end - start) as usize).map_err(failed)?.into();
        for extent in extents {
            let from = (extent.place.offset - start) as usize;
            let chunk = bytes.slice(from.min(bytes.len())..(from + extent.place.length as usize).min(bytes.len()));
            let damage =
                segment::chunk_records(&*self.disk, number, &chunk, log, &extent.place, &mut |header, range| {
                    if (first..=last).contains(&header.head.index) {
                        if header.kind == RecordKind::Reference {
                            let reference = Reference::of(header, &chunk[range.clone()]);
                            shared.extend(reference.map(|reference| (read.entries.len(), reference)));
                        }
                        let payload = chunk.slice(range.start + header.payload_start..range.end);
                        read.entries.push(Stored { head: header.head, payload });
                    }
                })?;
            read.reports.extend(damage.and_then(|damage| self.note_damage(log, extent, damage)));
        }
        self.put_payloads(log, number, &shared, &mut read)?;
        Ok(read)
    }

    /// Gives entries, known by their places among those that were read, the payloads that they share with others. Those
    /// whose payload is damaged are taken out.
    fn put_payloads(
        &self,
        log: LogId,
        segment: u64,
        shared: &[(usize, Reference)],
        read: &mut Read,
    ) -> Result<(), LogError> {
        if shared.is_empty() {
            return Ok(());
        }
        let references: Vec<Reference> = shared.iter().map(|(_, reference)| *reference).collect();
        let mut lost = Vec::new();
        for ((place, reference), payload) in shared.iter().zip(self.payloads(segment, &references)?) {
            let entry = &mut read.entries[*place];
            match payload {
                Some(payload) => entry.payload = payload,
                None => {
                    lost.push(entry.head.index);
                    read.reports.push(self.note_lost_payload(log, entry.head.index, segment, reference));
                }
            }
        }
        if !lost.is_empty() {
            read.entries.retain(|entry| lost.binary_search(&entry.head.index).is_err());
        }
        Ok(())
    }

    /// Removes segments in which nothing lives.
    fn remove(&self, maintenance: &mut Maintenance) -> Step {
        let gone = self.state.lock().index.obsolete();
        if gone.is_empty() {
            return Ok(None);
        }
        if self.state.lock().index.have_only_commits(&gone) {
            // Another such segment for each one that goes would never end while something is committed.
            self.sync_current()?;
        } else {
            self.make_durable(maintenance)?;
        }
        merge::remove_files(self, &gone)?;
        let mut state = self.state.lock();
        for number in &gone {
            state.index.remove_segment(*number);
        }
        Ok(Some(Maintained::default()))
    }

    /// Gives back the space of dead entries on a disk that is nearly full. It comes before all that gives the writer room, who so waits
    /// for it: what the broker writes by itself, as when messages go round between queues, is held back by nothing else.
    fn compact(&self, maintenance: &mut Maintenance) -> Step {
        let file_bytes = self.options.wal_file_bytes;
        let Some(free) = self.disk.free_bytes().filter(|free| *free < TIGHT_FILES * file_bytes) else {
            return Ok(None);
        };
        let candidates = self.state.lock().index.candidates();
        let chosen = merge::choose_for_space(&candidates, free / 4 * 3, file_bytes);
        chosen.map_or(Ok(None), |chosen| self.merge_these(maintenance, &[chosen], 0))
    }

    /// Prepares a WAL file when the writer will want one soon and there is none.
    fn prepare_first(&self, maintenance: &mut Maintenance) -> Step {
        let is_wanted = {
            let state = self.state.lock();
            state.wal.prepared.is_empty() && has_room(&state.wal, self.options.wal_file_bytes)
        };
        if is_wanted { self.prepare(maintenance) } else { Ok(None) }
    }

    fn prepare(&self, maintenance: &mut Maintenance) -> Step {
        let (spare, fresh) = {
            let mut state = self.state.lock();
            let is_enough = state.wal.prepared.len() >= PREPARED;
            // One more for what keeps the full ones from being flushed: the writer writes that first.
            let is_needed = state.wal.prepared.is_empty() && !state.again.is_empty();
            if is_enough || !(has_room(&state.wal, self.options.wal_file_bytes) || is_needed) {
                return Ok(None);
            }
            (state.wal.spare.pop(), state.wal.fresh())
        };
        let sequence = maintenance.next_sequence;
        maintenance.next_sequence += 1;
        let bytes = self.options.wal_file_bytes;
        let prepared = match spare {
            Some(file) => file.recycle(&*self.disk, sequence, bytes),
            None => WalFile::make(&*self.disk, sequence, bytes, fresh),
        };
        self.add_prepared(prepared?)
    }

    /// Gives the writer a small file where there is no space for a usual one: for the acknowledgements that make room. The file that
    /// it leaves can then be flushed, and pays for it.
    fn prepare_small(&self, maintenance: &mut Maintenance) -> Step {
        let is_wanted = {
            let State { wal, again, .. } = &*self.state.lock();
            wal.is_short && wal.is_starved && wal.prepared.is_empty() && (wal.full.is_empty() || !again.is_empty())
        };
        let bytes = self.reserve().step();
        if !(is_wanted && self.reserve().affords(bytes)) {
            return Ok(None);
        }
        let make = |sequence| Ok(WalFile::make(&*self.disk, sequence, bytes, Fresh::Zeroed)?);
        self.add_prepared(self.write_file(&mut maintenance.next_sequence, self.reserve().debt_max(), make)?)
    }

    fn add_prepared(&self, file: WalFile) -> Step {
        let mut state = self.state.lock();
        state.wal.prepared.push_back(file);
        state.wal.is_starved = false;
        Ok(Some(Maintained::default()))
    }

    /// Flushes the oldest full WAL file.
    fn flush(&self, maintenance: &mut Maintenance) -> Step {
        let Some(full) = self.state.lock().wal.full.front().cloned() else { return Ok(None) };
        if self.waits_for_commits(&full) {
            return Ok(None);
        }
        let debt_max = self.reserve().debt_max();
        // Or not even the acknowledgements could be written that make room. The reserve is as large as a usual file; a larger one mostly
        // stays as it is, and needs little.
        let loan = match self.state.lock().wal.is_starved {
            true if full.file.length < self.options.wal_file_bytes + debt_max => u64::MAX,
            true => debt_max,
            false => 0,
        };
        let done = self.write_file(&mut maintenance.next_segment, loan, |number| {
            flush::flush(self, number, Some(FlushSource::of(&full)), &full.touched)
        })?;
        let owes_space = loan > 0 && self.reserve().restore() > debt_max;
        let dropped_percent = done.dropped_percent(&full);
        let mut state = self.state.lock();
        let was_noted = state.wal.full.pop_front().is_some_and(|full| full.file.damaged);
        let is_damaged = was_noted || !done.reports.is_empty();
        state.wal.are_batches_large = done.is_kept;
        state.wal.dropped_percent = dropped_percent;
        match (done.is_kept, is_damaged) {
            (true, _) => {}
            (false, false) if owes_space => {
                drop(state);
                self.remove_wal_file(&full.file)?;
            }
            (false, false) => state.wal.spare.push(full.file),
            (false, true) => {
                drop(state);
                flush::keep_damaged(self, &full.file)?;
            }
        }
        Ok(Some(Maintained { worked: true, flushed: done.flushed, reports: done.reports }))
    }

    /// Whether proposals in a full file wait for their commits. Then the writer is to write them again.
    fn waits_for_commits(&self, full: &Full) -> bool {
        if !self.state.lock().index.has_groups {
            return false;
        }
        let touched: Vec<LogId> = full.touched.keys().copied().collect();
        let mut waiting = Vec::new();
        for some in touched.chunks(LOGS_AT_ONCE) {
            let state = self.state.lock();
            let groups = some.iter().filter_map(|log| Some((*log, state.index.group(*log)?)));
            let groups = groups.filter(|(_, group)| group.is_waiting_in(full.file.sequence));
            waiting.extend(groups.map(|(log, _)| log));
            MutexGuard::unlock_fair(state);
        }
        let is_waiting = !waiting.is_empty();
        let mut state = self.state.lock();
        (state.wal.is_blocked, state.again) = (is_waiting, waiting);
        self.has_again.store(is_waiting, Ordering::Relaxed);
        is_waiting
    }

    /// To be called before something goes for good. That it is not needed may follow from what is only written, which is synced; or
    /// from commits that the disk does not know of, for which checkpoints are written.
    pub(super) fn make_durable(&self, maintenance: &mut Maintenance) -> Result<(), CommitError> {
        self.sync_current()?;
        let unnoted = self.state.lock().index.unnoted.clone();
        if unnoted.is_empty() {
            return Ok(());
        }
        let touched = unnoted.into_keys().map(|log| (log, 0)).collect();
        // Or nothing could ever be removed from a disk that is full.
        self.write_file(&mut maintenance.next_segment, u64::MAX, |number| flush::flush(self, number, None, &touched))
            .map(drop)
    }

    /// Has a file written under the next number; where there is no room, again with more and more of the reserve, up to `loan` bytes.
    fn write_file<T>(
        &self,
        next: &mut u64,
        mut loan: u64,
        write: impl Fn(u64) -> Result<T, CommitError>,
    ) -> Result<T, CommitError> {
        let reserve = self.reserve();
        loop {
            *next += 1;
            let written = write(*next - 1);
            if !(loan > 0 && finds_no_room(&written) && reserve.spend(reserve.step())) {
                return written;
            }
            loan = loan.saturating_sub(reserve.step());
        }
    }

    /// Removes WAL files that are too many.
    fn trim(&self, _: &mut Maintenance) -> Step {
        let file = {
            let mut state = self.state.lock();
            if state.wal.count() <= FILES {
                return Ok(None);
            }
            state.wal.spare.pop()
        };
        let Some(file) = file else { return Ok(None) };
        self.remove_wal_file(&file)?;
        Ok(Some(Maintained::default()))
    }

    fn remove_wal_file(&self, file: &WalFile) -> Result<(), LogError> {
        let path = wal::path(file.sequence);
        let removed = self.disk.remove(&path).and_then(|()| self.disk.sync_directory(wal::DIRECTORY));
        removed.map_err(|error| LogError::Io { path, action: "remove", error })
    }

    fn merge(&self, maintenance: &mut Maintenance) -> Step {
        let mut candidates = self.state.lock().index.candidates();
        if *self.copies.lock() != Copies::None {
            // Those are written anew one by one, while other nodes are there to be asked.
            candidates.retain(|candidate| !candidate.damaged);
        }
        let chosen = merge::choose(&candidates, self.options.segment_bytes);
        let merged = if chosen.is_empty() { Ok(None) } else { self.merge_these(maintenance, &chosen, 0) };
        let is_full = finds_no_room(&merged) || chosen.is_empty() && self.state.lock().wal.lacks_space();
        let file_bytes = self.options.wal_file_bytes;
        // Or one message that lives would keep a whole segment of a deleted queue on a disk that is full.
        match is_full.then(|| merge::choose_for_space(&candidates, file_bytes, file_bytes)).flatten() {
            Some(chosen) => self.merge_these(maintenance, &[chosen], u64::MAX),
            None => merged,
        }
    }

    /// Merges segments that have crumbs of the same logs: each takes memory, and time at a start, however little it has.
    fn join(&self, maintenance: &mut Maintenance) -> Step {
        let (flushed, candidates) = {
            let index = &self.state.lock().index;
            (index.flushed, index.candidates())
        };
        let needed = TIGHT_FILES * self.options.wal_file_bytes + 2 * self.options.segment_bytes;
        if maintenance.joined_at.replace(flushed) == Some(flushed)
            || self.disk.free_bytes().is_some_and(|free| free < needed)
        {
            return Ok(None);
        }
        let count_logs = |numbers: &[u64]| self.state.lock().index.count_logs(numbers);
        let Some(chosen) = merge::choose_crumbs(&candidates, self.options.segment_bytes, count_logs) else {
            return Ok(None);
        };
        match self.merge_these(maintenance, &chosen, 0) {
            // The entries are as safe where they are: nobody is to wait for that space.
            Err(CommitError::NoSpace { .. }) => Ok(None),
            done => done.inspect(|_| maintenance.joined_at = None),
        }
    }

    /// With up to `loan` bytes of the reserve.
    fn merge_these(&self, maintenance: &mut Maintenance, segments: &[u64], loan: u64) -> Step {
        let reports =
            self.write_file(&mut maintenance.next_segment, loan, |number| merge::merge(self, number, segments))?;
        Ok(Some(Maintained { worked: true, flushed: Vec::new(), reports }))
    }
}

/// Whether one more file of so many bytes can be prepared. Room for ripening is counted in bytes: a large batch makes its file larger.
fn has_room(wal: &WalFiles, file_bytes: u64) -> bool {
    let may_ripen = wal.keeps_up && wal.bytes() + file_bytes <= (FILES + RIPENING_FILES) as u64 * file_bytes;
    !wal.spare.is_empty() || wal.count() < FILES || may_ripen
}

/// How many of the first extents lie together.
fn adjacent(extents: &[Extent]) -> usize {
    let ends = |extent: &Extent| extent.place.offset + u64::from(extent.place.length);
    let Some(head) = extents.first() else { return 0 };
    let follows = |pair: &&[Extent]| {
        pair[0].segment == pair[1].segment
            && pair[0].place.part == pair[1].place.part
            && ends(&pair[0]) == pair[1].place.offset
            && ends(&pair[1]) - head.place.offset <= READ_BYTES
    };
    1 + extents.windows(2).take_while(follows).count()
}
