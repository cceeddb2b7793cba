//! Merging segments: what lives in some of them, and checkpoints that still count, go to one new segment.

use std::ops;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::abridged;
use super::entry::{Header, LogId, RecordKind, put_record};
use super::index::{Candidate, Extent, Survivors};
use super::repair::{GivenUp, has_loss, rewritten};
use super::segment::{self, ChunkPlace, Damage, Identity, Part, Reference, SegmentWriter, Written};
use super::state::{LOGS_AT_ONCE, Shared};
use super::storage::File;
use super::{CommitError, LogError, Report, Severity};
use crate::model::hash::IdMap;

/// Useless bytes in mergeable segments that make a merge worth it, at most.
const GARBAGE: u64 = 8 << 20;
/// Where space is short, a segment is copied if one of so many parts of it is of no use.
const GAIN_MIN: u64 = 8;
/// So many small segments are merged.
const SMALL_COUNT: usize = 8;
/// Segments merged at once: each has a read buffer.
const SEGMENTS_MAX: usize = 64;
/// How many runs a segment of crumbs has to have, and how many are joined at once: WAL files wait for their flush meanwhile.
const CRUMBS_MIN: u64 = 256;
const CRUMBS_MAX: u64 = 64 * 1024;
/// The runs of so many segments, if that is more: with tens of thousands of logs too few would come together to gain anything.
const CRUMBS_SEGMENTS: u64 = 8;
/// So many have to become one.
const CRUMBS_GAIN: u64 = 4;
/// Bytes read at once of each segment.
const WINDOW: usize = 256 * 1024;

/// Chooses what to merge; none when it is not worth it. Damaged segments come first. Otherwise those of which less than
/// half is useful, and small ones when there are many, as far as the result is not longer than `segment_bytes`.
pub(super) fn choose(candidates: &[Candidate], segment_bytes: u64) -> Vec<u64> {
    if let Some(damaged) = candidates.iter().find(|candidate| candidate.damaged) {
        return vec![damaged.number];
    }
    let garbage = |candidate: &Candidate| candidate.length.saturating_sub(candidate.useful);
    let is_poor = |candidate: &Candidate| candidate.useful.saturating_mul(2) < candidate.length;
    let is_small = |candidate: &Candidate| candidate.length < segment_bytes / 32;
    let sum: u64 = candidates.iter().filter(|candidate| is_poor(candidate)).map(garbage).sum();
    let small = candidates.iter().filter(|candidate| is_small(candidate)).count();
    if sum < GARBAGE.min(segment_bytes / 8) && small < SMALL_COUNT {
        return Vec::new();
    }
    let mut chosen: Vec<Candidate> =
        candidates.iter().filter(|candidate| is_poor(candidate) || is_small(candidate)).copied().collect();
    // Most to gain first.
    chosen.sort_by_key(|candidate| (std::cmp::Reverse(garbage(candidate)), candidate.number));
    let mut length = 0;
    let fits = |candidate: &Candidate| {
        length += candidate.copied;
        length == candidate.copied || length <= segment_bytes
    };
    let mut numbers: Vec<u64> =
        chosen.into_iter().take_while(fits).take(SEGMENTS_MAX).map(|chosen| chosen.number).collect();
    numbers.sort_unstable();
    numbers
}

/// Chooses segments of crumbs that follow each other, once there are as many as can become one: until then they may be consumed.
/// `count_logs` says of how many logs some segments have something.
pub(super) fn choose_crumbs(
    candidates: &[Candidate],
    segment_bytes: u64,
    count_logs: impl Fn(&[u64]) -> u64,
) -> Option<Vec<u64>> {
    let has_crumbs = |it: &&Candidate| !it.damaged && it.runs >= CRUMBS_MIN && it.is_of_crumbs;
    let (mut numbers, mut bytes, mut runs) = (Vec::new(), 0, 0);
    for next in candidates.iter().filter(has_crumbs).filter(|it| it.copied <= segment_bytes / CRUMBS_GAIN) {
        let has_runs_enough = runs + next.runs > CRUMBS_MAX && numbers.len() as u64 >= CRUMBS_SEGMENTS;
        if bytes + next.copied > segment_bytes || has_runs_enough || numbers.len() == SEGMENTS_MAX {
            if numbers.len() as u64 >= CRUMBS_GAIN && count_logs(&numbers) * CRUMBS_GAIN <= runs {
                return Some(numbers);
            }
            (numbers, bytes, runs) = (Vec::new(), 0, 0);
        }
        numbers.push(next.number);
        (bytes, runs) = (bytes + next.copied, runs + next.runs);
    }
    None
}

/// Chooses for a disk that is nearly full: the segment that gives back most for what it takes to copy, which is `bytes_max` at most. Small
/// ones, of less than a 32nd of a WAL file, are left to [`choose`].
pub(super) fn choose_for_space(candidates: &[Candidate], bytes_max: u64, wal_file_bytes: u64) -> Option<u64> {
    let is_worth =
        |it: &&Candidate| !it.damaged && it.copied <= bytes_max && it.copied <= it.length - it.length / GAIN_MIN;
    let large = candidates.iter().filter(|candidate| candidate.length >= (wal_file_bytes / 32).max(GAIN_MIN));
    let share = |it: &Candidate| u128::from(it.copied) * 1024 / u128::from(it.length);
    large.filter(is_worth).min_by_key(|candidate| (share(candidate), candidate.number)).map(|best| best.number)
}

/// Merges segments into the segment `number`, and removes them. Damaged ones are kept apart, unless other nodes have made
/// up for what is lost in them.
pub(super) fn merge(shared: &Shared, number: u64, inputs: &[u64]) -> Result<Vec<Report>, CommitError> {
    let (logs, identity) = {
        let state = shared.state.lock();
        let identity =
            Identity { number, flushed: state.index.flushed, replaces: inputs.to_vec(), ..Identity::default() };
        (state.index.logs_of(inputs), identity)
    };
    let writer = SegmentWriter::new(&*shared.disk, identity, shared.reading())?;
    let mut copy = Copying::new(shared, inputs, writer);
    for log in &logs {
        copy.count_sharers(*log)?;
    }
    for log in &logs {
        copy.log(*log)?;
    }
    let Copying { mut writer, mut given_up, replaced, .. } = copy;
    abridged::note_members(shared, writer.footers()?);
    let mut damaged = {
        let state = shared.state.lock();
        let is_damaged = |input: &u64| state.index.segments.get(input).is_some_and(|segment| segment.damaged);
        inputs.iter().copied().filter(is_damaged).collect::<Vec<u64>>()
    };
    // What is lost must not be in any checkpoint that counts.
    let which = if damaged.is_empty() { Checkpoints::Moved } else { Checkpoints::All };
    let unnoted = std::mem::take(&mut shared.state.lock().index.unnoted);
    let checkpoints = checkpoints(shared, &logs, inputs, which, &unnoted);
    let finished = writer.finish(checkpoints, None, &mut || shared.sync_current());
    let footer = finished.inspect_err(|_| shared.state.lock().index.unnoted.extend(unnoted))?;
    shared.state.lock().index.install(number, &footer, inputs, &[]);
    if shared.has_replicas() && !has_loss(&given_up.reports) {
        shared.repair.count(replaced);
        given_up.reports.extend(damaged.drain(..).map(|number| rewritten(&segment::path(number), replaced)));
    }
    for number in &damaged {
        keep_damaged(shared, *number)?;
    }
    let gone: Vec<u64> = inputs.iter().copied().filter(|input| !damaged.contains(input)).collect();
    remove_files(shared, &gone)?;
    Ok(given_up.take())
}

/// Adds what lives in some chunks of one log to a segment; with the damage that was met.
pub(super) fn copy<'a>(
    shared: &'a Shared,
    writer: SegmentWriter<'a>,
    log: LogId,
    extents: &[Extent],
) -> Result<(SegmentWriter<'a>, Vec<Report>), CommitError> {
    let mut inputs: Vec<u64> = extents.iter().map(|extent| extent.segment).collect();
    inputs.dedup();
    let mut copy = Copying::new(shared, &inputs, writer);
    extents.iter().try_for_each(|extent| copy.chunk(log, extent.segment, extent.place))?;
    Ok((copy.writer, copy.given_up.take()))
}

/// Removes segments' files, durably.
pub(super) fn remove_files(shared: &Shared, numbers: &[u64]) -> Result<(), LogError> {
    shared.handles.forget(numbers);
    shared.manifest.strike_segments(numbers)?;
    let removed = segment::remove(&*shared.disk, numbers);
    // A reader may have opened one meanwhile, which would keep its space.
    shared.handles.forget(numbers);
    removed
}

/// Puts a damaged segment where it can be looked at.
pub(super) fn keep_damaged(shared: &Shared, number: u64) -> Result<(), LogError> {
    shared.handles.forget(&[number]);
    segment::keep_damaged(&*shared.disk, number)
}

/// Which logs get a new checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checkpoints {
    /// Those whose newest one is in a segment that is replaced, and groups of which more is committed than it says: what is
    /// left out here may be settled by that.
    Moved,
    All,
}

fn checkpoints(
    shared: &Shared,
    logs: &[LogId],
    inputs: &[u64],
    which: Checkpoints,
    unnoted: &IdMap<LogId, ()>,
) -> Vec<Written> {
    let mut written = Vec::new();
    let others = unnoted.keys().copied().filter(|log| logs.binary_search(log).is_err());
    let logs: Vec<LogId> = logs.iter().copied().chain(others).collect();
    for some in logs.chunks(LOGS_AT_ONCE) {
        let state = shared.state.lock();
        for log in some {
            let Some(known) = state.index.logs.get(log) else {
                let is_mentioned = state.index.is_mentioned(*log, inputs);
                written.push(if is_mentioned { Written::Dropped(*log) } else { Written::Gone(*log) });
                continue;
            };
            if which == Checkpoints::All || inputs.contains(&known.checkpoint) || unnoted.contains_key(log) {
                let checkpoint = state.index.checkpoint(*log, known.through, state.index.flushed);
                written.extend(checkpoint.map(|checkpoint| Written::Checkpoint(*log, checkpoint)));
            }
        }
        MutexGuard::unlock_fair(state);
    }
    written
}

/// A merge on its way.
struct Copying<'a> {
    shared: &'a Shared,
    windows: Vec<Window>,
    inputs: Vec<u64>,
    writer: SegmentWriter<'a>,
    /// Payloads that live entries share in the old segments.
    payloads: IdMap<PayloadPlace, SharedPayload>,
    given_up: GivenUp<'a>,
    /// Entries that other nodes have given.
    replaced: u64,
}

/// Where a payload is: the segment, which of its files, the offset in it.
type PayloadPlace = (u64, Part, u64);

#[derive(Clone, Copy, Debug, Default)]
struct SharedPayload {
    /// Live entries that have it.
    sharers: u32,
    /// Where it is in the new segment, once it is there.
    reference: Option<Reference>,
}

/// All bytes of a chunk, its live entries that are good, and its damage.
type ReadChunk = (Bytes, Vec<Found>, Option<Damage>);

/// A live entry in a chunk.
struct Found {
    header: Header,
    /// The record, in the chunk.
    range: ops::Range<usize>,
    /// Where its payload is, when others may have that, too.
    place: Option<PayloadPlace>,
    reference: Option<Reference>,
    /// What others may have, as far as it is needed.
    payload: Option<Bytes>,
}

impl<'a> Copying<'a> {
    fn new(shared: &'a Shared, inputs: &[u64], writer: SegmentWriter<'a>) -> Self {
        let (inputs, payloads) = (inputs.to_vec(), IdMap::default());
        Self {
            shared,
            windows: Vec::new(),
            inputs,
            writer,
            payloads,
            given_up: GivenUp::new(shared, Vec::new()),
            replaced: 0,
        }
    }

    /// Counts the live entries of a log that share payloads with others: only what several have is worth a reference.
    fn count_sharers(&mut self, log: LogId) -> Result<(), CommitError> {
        let sources = self.shared.state.lock().index.sources(log, &self.inputs);
        for source in sources {
            for place in source.places.into_iter().filter(ChunkPlace::shares) {
                let Some(alive) = self.alive(log, &place) else { continue };
                let (_, entries, _) = self.read(log, (source.segment, &place), &alive, &mut Vec::new())?;
                for place in entries.into_iter().filter_map(|found| found.place) {
                    self.payloads.entry(place).or_default().sharers += 1;
                }
            }
        }
        Ok(())
    }

    /// Copies what lives of a log.
    fn log(&mut self, log: LogId) -> Result<(), CommitError> {
        let sources = self.shared.state.lock().index.sources(log, &self.inputs);
        for source in sources {
            if source.apart {
                self.writer.end_chunk()?;
            }
            for place in source.places {
                self.chunk(log, source.segment, place)?;
            }
        }
        Ok(())
    }

    fn chunk(&mut self, log: LogId, segment: u64, place: ChunkPlace) -> Result<(), CommitError> {
        let Some(alive) = self.alive(log, &place) else { return Ok(()) };
        let mut reports = Vec::new();
        let (bytes, mut entries, damage) = self.read(log, (segment, &place), &alive, &mut reports)?;
        if let Err(error) = self.read_payloads(segment, &mut entries) {
            reports.push(self.shared.note_unreadable(segment, error)?);
        }
        let is_found = |index: &u64| entries.binary_search_by_key(index, |found| found.header.head.index).is_ok();
        let mut lost: Vec<u64> = alive.iter().filter(|index| !is_found(index)).collect();
        if let Some(offset) = damage.map(|damage| damage.offset).or_else(|| lost.first().map(|_| 0)) {
            let damage = Damage { offset, lost: lost.len() };
            reports.extend(self.shared.note_damage(log, &Extent { segment, place }, damage));
        }
        for found in entries.extract_if(.., |found| self.lacks_payload(found)) {
            let index = found.header.head.index;
            reports.extend(found.reference.map(|it| self.shared.note_lost_payload(log, index, segment, &it)));
            lost.insert(lost.partition_point(|other| *other < index), index);
        }
        if !lost.is_empty() && self.shared.lacks_all_dependents() {
            let text = reports.pop().map(|report| report.text).unwrap_or_default();
            return Err(LogError::Damaged { text, are_there: false }.into());
        }
        // A step that gets on does not hang, however long it takes.
        self.shared.step_edges.fetch_add(2, std::sync::atomic::Ordering::Relaxed);
        let replacements = if lost.is_empty() { Vec::new() } else { self.shared.replace(log, &lost, &mut reports)? };
        // What other nodes may give later is not given up.
        self.shared.check(&reports)?;
        if has_loss(&reports) {
            let mut state = self.shared.state.lock();
            lost.iter().for_each(|index| state.index.lose(log, *index));
        }
        self.tell(reports);
        self.replaced += replacements.len() as u64;
        let mut replacements = replacements.iter().peekable();
        for found in &entries {
            while let Some(entry) = replacements.next_if(|entry| entry.head.index < found.header.head.index) {
                self.writer.push_entry(entry)?;
            }
            self.push(&bytes, found)?;
        }
        replacements.try_for_each(|entry| self.writer.push_entry(entry))
    }

    /// Where other nodes make up for damage the first place is told: there may be thousands.
    fn tell(&mut self, reports: Vec<Report>) {
        let is_told = self.replaced > 0;
        self.given_up
            .reports
            .extend(reports.into_iter().filter(|report| !is_told || report.severity != Severity::Replaced));
    }

    fn alive(&self, log: LogId, place: &ChunkPlace) -> Option<Survivors> {
        let alive = self.shared.state.lock().index.live_in(log, place.first, place.last);
        alive.filter(|alive| !alive.is_empty())
    }

    /// Reads a chunk. One that cannot be read has no entries, where other nodes have them.
    fn read(
        &mut self,
        log: LogId,
        (segment, place): (u64, &ChunkPlace),
        alive: &Survivors,
        reports: &mut Vec<Report>,
    ) -> Result<ReadChunk, LogError> {
        self.try_read(log, segment, place, alive).or_else(|error| {
            reports.push(self.shared.note_unreadable(segment, error)?);
            Ok(ReadChunk::default())
        })
    }

    fn try_read(
        &mut self,
        log: LogId,
        segment: u64,
        place: &ChunkPlace,
        alive: &Survivors,
    ) -> Result<ReadChunk, LogError> {
        let bytes = match (place.part, self.windows.iter_mut().find(|window| window.number == segment)) {
            (Part::Own, Some(window)) => window.read(place.offset, place.length as usize)?,
            (Part::Own, None) => {
                let mut window = Window::new(segment, self.shared.open_segment(segment, Part::Own)?);
                let bytes = window.read(place.offset, place.length as usize)?;
                self.windows.push(window);
                bytes
            }
            (Part::Wal, _) => {
                // Chunks of one log are apart there.
                let file = self.shared.open_segment(segment, Part::Wal)?;
                let failed = |error| LogError::Io { path: segment::wal_path(segment), action: "read", error };
                segment::read_up_to(&file, place.offset, place.length as usize).map_err(failed)?.into()
            }
        };
        let mut entries = Vec::with_capacity(usize::from(place.count));
        let damage = segment::chunk_records(&*self.shared.disk, segment, &bytes, log, place, &mut |header, range| {
            if !alive.contains(header.head.index) {
                return;
            }
            let mut found = Found { header: *header, range, place: None, reference: None, payload: None };
            if place.shares() {
                found.look_for_payload(segment, place, &bytes);
            }
            entries.push(found);
        })?;
        Ok((bytes, entries, damage))
    }

    /// Whether an entry refers to a payload that is neither read nor in the new segment.
    fn lacks_payload(&self, found: &Found) -> bool {
        let is_there = |place| self.payloads.get(&place).is_some_and(|shared| shared.reference.is_some());
        found.reference.is_some() && found.payload.is_none() && !found.place.is_some_and(is_there)
    }

    /// Reads the payloads that are not in the new segment yet.
    fn read_payloads(&self, segment: u64, entries: &mut [Found]) -> Result<(), LogError> {
        let mut missing: Vec<&mut Found> = entries.iter_mut().filter(|found| self.lacks_payload(found)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let references: Vec<Reference> = missing.iter().filter_map(|found| found.reference).collect();
        for (found, payload) in missing.iter_mut().zip(self.shared.payloads(segment, &references)?) {
            found.payload = payload;
        }
        Ok(())
    }

    /// Adds an entry to the new segment.
    fn push(&mut self, bytes: &Bytes, found: &Found) -> Result<(), CommitError> {
        let Header { head, term, .. } = &found.header;
        let payload = || found.payload.as_ref().expect("entries that lack their payloads are taken out");
        let shared = found.place.and_then(|place| self.payloads.get_mut(&place));
        if let Some(shared) = shared.filter(|shared| shared.sharers > 1) {
            let reference = match shared.reference {
                Some(reference) => reference,
                None => *shared.reference.insert(self.writer.add_payload(payload(), shared.sharers)?),
            };
            return self.writer.push_reference(head, *term, &reference);
        }
        if found.reference.is_none() {
            return self.writer.push(head, &bytes[found.range.clone()]);
        }
        // The last one that has it.
        let mut record = Vec::new();
        put_record(&mut record, RecordKind::Entry, *term, head, payload());
        self.writer.push(head, &record)
    }
}

impl Found {
    /// Notes the payload if others may have it.
    fn look_for_payload(&mut self, segment: u64, place: &ChunkPlace, bytes: &Bytes) {
        self.reference = Reference::of(&self.header, &bytes[self.range.clone()]);
        let shared = segment::shared_place(&self.header, place, bytes, self.range.clone());
        self.place = shared.map(|(part, offset)| (segment, part, offset));
        if self.place.is_some() && self.reference.is_none() {
            self.payload = Some(bytes.slice(self.range.start + self.header.payload_start..self.range.end));
        }
    }
}

/// Reads a segment from its beginning to its end in big pieces.
struct Window {
    number: u64,
    file: Arc<dyn File>,
    start: u64,
    bytes: Bytes,
}

impl Window {
    fn new(number: u64, file: Arc<dyn File>) -> Self {
        Self { number, file, start: 0, bytes: Bytes::new() }
    }

    /// Bytes of the file; fewer when it ends before.
    fn read(&mut self, offset: u64, length: usize) -> Result<Bytes, LogError> {
        let inside = offset.checked_sub(self.start).map(|from| from as usize);
        let inside = inside.filter(|from| from.saturating_add(length) <= self.bytes.len());
        let from = match inside {
            Some(from) => from,
            None => {
                let read = segment::read_up_to(&self.file, offset, length.max(WINDOW));
                let failed = |error| LogError::Io { path: segment::path(self.number), action: "read", error };
                (self.bytes, self.start) = (read.map_err(failed)?.into(), offset);
                0
            }
        };
        let end = self.bytes.len().min(from.saturating_add(length));
        Ok(self.bytes.slice(from.min(end)..end))
    }
}
