//! What is live and where it lies, in memory: per log the set of live indexes and its runs in segments, per segment how
//! much of it lives. Its owner holds a lock around it; nothing here waits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use roaring::{MultiOps as _, RoaringTreemap};

use super::abridged;
use super::batch::{LogChange, Range};
use super::entry::LogId;
use super::group::{Gaps, Group};
use super::segment::{Checkpoint, ChunkPlace, Footer, Part, StreamFile};
use super::stream::Files;
use crate::model::hash::IdMap;

/// Entries that are in the WAL alone and are read together.
const UNSIZED_ENTRIES: usize = 16;
/// Such entries between two that are wanted for which one read is better than two.
const UNSIZED_GAP: u64 = 64;
/// Runs of fewer bytes are crumbs.
const CRUMB_BYTES: u64 = 8 * 1024;

/// Chunks of a log that follow each other in one segment, with no index of another segment between.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) segment: u64,
    pub(super) first: u64,
    pub(super) last: u64,
    /// Bytes and entries that it was made with, or that lived when it was weighed.
    bytes: u64,
    entries: u64,
    live: u64,
    pub(super) places: Box<[ChunkPlace]>,
}

impl Run {
    fn new(segment: u64, places: Vec<ChunkPlace>, live: &RoaringTreemap) -> Option<Self> {
        let (first, last) = (places.first()?.first, places.last()?.last);
        let bytes = places.iter().map(|place| u64::from(place.weight)).sum();
        let entries = places.iter().map(|place| u64::from(place.count)).sum();
        let live = live.range_cardinality(first..=last);
        (live > 0).then(|| Self { segment, first, last, bytes, entries, live, places: places.into_boxed_slice() })
    }

    fn is_unweighed(&self) -> bool {
        (1..self.entries).contains(&self.live)
    }

    /// An estimate: entries that have died since it was weighed are taken to be of the mean size.
    pub(super) fn live_bytes(&self) -> u64 {
        let share = u128::from(self.bytes) * u128::from(self.live) / u128::from(self.entries.max(1));
        u64::try_from(share).unwrap_or(u64::MAX).min(self.bytes)
    }
}

#[derive(Debug, Default)]
pub(super) struct LogState {
    pub(super) live: RoaringTreemap,
    /// Those with live entries; ascending, disjoint.
    pub(super) runs: Vec<Run>,
    /// Above every index the log ever had.
    pub(super) next_index: u64,
    pub(super) delivered: u64,
    /// Entries up to this index are in segments.
    pub(super) through: u64,
    /// Checkpoints name what lives up to this index. Nothing above it was ever settled.
    pub(super) listed: u64,
    /// The segment with its newest checkpoint; 0 is none.
    pub(super) checkpoint: u64,
    /// Bytes of the live set in that.
    pub(super) set_bytes: u64,
    /// Of a group's own log.
    pub(super) group: Option<Box<Group>>,
    /// Whether it is a stream is not asked before it has entries in this segment, or a later one.
    pub(super) ask_from: u64,
    /// Nor before so many more bytes have come to segments: it has too few.
    pub(super) bytes_short: u64,
    /// Of a long stream. What is in them is neither in `live` nor in `runs`.
    pub(super) files: Option<Box<Files>>,
}

impl LogState {
    /// Bytes of memory that it takes.
    pub(super) fn memory(&self) -> u64 {
        let places: usize = self.runs.iter().map(|run| run.places.len()).sum();
        let runs = self.runs.capacity() * size_of::<Run>() + places * size_of::<ChunkPlace>();
        let group = self.group.as_ref().map_or(0, |group| group.memory());
        let files = self.files.as_ref().map_or(0, |files| files.list.len() * size_of::<StreamFile>());
        (size_of::<Self>() + self.live.serialized_size() + runs + group + files) as u64
    }

    /// The indexes between which all lives that its own files have.
    pub(super) fn filed(&self) -> Option<std::ops::RangeInclusive<u64>> {
        self.files.as_ref()?.live()
    }

    /// Takes in chunks, wherever they lie among the others. Only the runs between them are made anew.
    fn add_places(&mut self, segments: &mut BTreeMap<u64, SegmentState>, mut places: Vec<(u64, ChunkPlace)>) {
        let Some(first) = places.iter().map(|(_, place)| place.first).min() else { return };
        let last = places.iter().map(|(_, place)| place.last).max().unwrap_or(first);
        let start = self.runs.partition_point(|run| run.last < first);
        let end = self.runs.partition_point(|run| run.first <= last).max(start);
        for run in &self.runs[start..end] {
            subtract(segments, run);
            places.extend(run.places.iter().map(|place| (run.segment, *place)));
        }
        places.sort_by_key(|(segment, place)| (place.first, *segment));
        let run = |same: &[(u64, ChunkPlace)]| {
            Run::new(same[0].0, same.iter().map(|(_, place)| *place).collect(), &self.live)
        };
        let runs: Vec<Run> = places.chunk_by(|a, b| a.0 == b.0).filter_map(run).collect();
        for run in &runs {
            add(segments, run);
            self.bytes_short = self.bytes_short.saturating_sub(run.bytes);
        }
        self.runs.splice(start..end, runs);
    }
}

/// A segment that is there.
#[derive(Debug, Default)]
pub(super) struct SegmentState {
    /// Bytes of its files.
    pub(super) length: u64,
    /// Bytes of all that is neither records nor live sets, and of records.
    footer: u64,
    data: u64,
    /// Entries, checkpoints and notes of dropped logs.
    units: u64,
    live_entries: u64,
    live_bytes: u64,
    /// Runs with live entries, and the live bytes of those that are crumbs.
    runs: u64,
    crumb_bytes: u64,
    /// Something has died in one of them since it was weighed.
    is_unweighed: bool,
    /// Checkpoints that no newer one supersedes, and the bytes of their live sets.
    current: u64,
    set_bytes: u64,
    /// The logs it has entries or checkpoints of.
    logs: RoaringTreemap,
    /// Logs whose entries and checkpoints in older segments are void, as long as there are such segments.
    dropped: Vec<LogId>,
    /// Something in it cannot be read: it is to be rewritten.
    pub(super) damaged: bool,
    /// A WAL file is part of it.
    pub(super) has_wal: bool,
    /// Bytes of payloads that entries share, at least.
    shared: u64,
}

impl SegmentState {
    /// Bytes worth keeping.
    fn useful(&self) -> u64 {
        let live = self.live_entries + self.current + self.dropped.len() as u64;
        let share = u128::from(self.footer) * u128::from(live.min(self.units)) / u128::from(self.units.max(1));
        // Stretches of a WAL file lie in each other, and each weighs what is in it of the others as well.
        let records = u128::from(self.live_bytes.min(self.data)) * u128::from(self.length)
            / u128::from(self.data.max(self.length).max(1));
        u64::try_from(records + share + u128::from(self.set_bytes)).unwrap_or(u64::MAX)
    }

    fn add(&mut self, run: &Run) {
        self.live_entries += run.live;
        let bytes = run.live_bytes();
        self.live_bytes += bytes;
        self.crumb_bytes += if bytes < CRUMB_BYTES { bytes } else { 0 };
        self.runs += u64::from(run.live > 0);
        self.is_unweighed |= run.is_unweighed();
    }

    fn subtract(&mut self, run: &Run) {
        self.live_entries = self.live_entries.saturating_sub(run.live);
        let bytes = run.live_bytes();
        self.live_bytes = self.live_bytes.saturating_sub(bytes);
        self.crumb_bytes = self.crumb_bytes.saturating_sub(if bytes < CRUMB_BYTES { bytes } else { 0 });
        self.runs = self.runs.saturating_sub(u64::from(run.live > 0));
    }
}

/// What the choice of segments to merge goes by.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) number: u64,
    pub(super) length: u64,
    pub(super) useful: u64,
    /// Bytes that it may take to copy what is useful: of a shared payload all is copied as long as one entry has it.
    pub(super) copied: u64,
    pub(super) runs: u64,
    /// Most of what lives in it is in small runs.
    pub(super) is_of_crumbs: bool,
    pub(super) damaged: bool,
}

/// A part of a segment to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) segment: u64,
    pub(super) place: ChunkPlace,
}

/// Where to find entries of a log, with those alive.
#[derive(Debug)]
pub(super) struct SegmentSource {
    pub(super) segment: u64,
    pub(super) places: Vec<ChunkPlace>,
    /// Another segment has entries between this source and the one before.
    pub(super) apart: bool,
}

/// Of a log: the live indexes in a range.
#[derive(Debug)]
pub(super) struct Survivors {
    first: u64,
    last: u64,
    /// None when all live.
    set: Option<RoaringTreemap>,
}

impl Survivors {
    /// Those indexes, ascending.
    pub(super) fn of(indexes: &[u64]) -> Self {
        let (first, last) = (indexes.first().copied().unwrap_or(1), indexes.last().copied().unwrap_or(0));
        Self { first, last, set: Some(indexes.iter().copied().collect()) }
    }

    /// How many there are from `first` to `last`.
    pub(super) fn count_in(&self, first: u64, last: u64) -> u64 {
        let (first, last) = (first.max(self.first), last.min(self.last));
        match &self.set {
            _ if first > last => 0,
            Some(set) => set.range_cardinality(first..=last),
            None => last - first + 1,
        }
    }

    pub(super) fn contains(&self, index: u64) -> bool {
        self.first <= index && index <= self.last && self.set.as_ref().is_none_or(|set| set.contains(index))
    }

    /// Whether there is one from `first` to `last`.
    pub(super) fn any_in(&self, first: u64, last: u64) -> bool {
        self.count_in(first, last) > 0
    }

    /// The indexes, ascending.
    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        let all = self.set.is_none().then_some(self.first..=self.last);
        all.into_iter().flatten().chain(self.set.iter().flatten())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.set.as_ref().is_some_and(RoaringTreemap::is_empty)
    }
}

#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) logs: IdMap<LogId, LogState>,
    pub(super) segments: BTreeMap<u64, SegmentState>,
    /// Logs that records of the current WAL file are about, with the highest index appended.
    pub(super) touched: IdMap<LogId, u64>,
    /// The highest WAL sequence whose file is flushed.
    pub(super) flushed: u64,
    /// Some log is that of a group: others pay nothing for them.
    pub(super) has_groups: bool,
    /// While the log is opened.
    pub(super) gaps: Gaps,
    /// WAL files with proposals that were cut off, and the offsets of the batches that have those.
    pub(super) with_void: BTreeMap<u64, BTreeSet<u64>>,
    /// Groups of which more is committed than the disk knows.
    pub(super) unnoted: IdMap<LogId, ()>,
    /// The logs that have `files`.
    pub(super) streams: BTreeSet<LogId>,
    /// What is still there of streams that were dropped.
    pub(super) dropped_files: BTreeMap<LogId, VecDeque<StreamFile>>,
    /// Logs of which less is left than when it was last looked whether the notes of dropped ones are needed.
    pub(super) may_forget: RoaringTreemap,
}

impl Index {
    pub(super) fn apply(&mut self, change: &LogChange) {
        match *change {
            LogChange::Appended { log, range, .. } => match self.logs.get(&log) {
                Some(state) if range.first < state.next_index => {
                    assert!(self.is_grouped(log), "index {} of {log:?} comes twice", range.first);
                    // What came without its proposal is there already, or is known to be settled by a later one.
                    let first = state.next_index;
                    if first <= range.last {
                        self.append(log, Range { first, ..range });
                    }
                }
                Some(_) | None => self.append(log, range),
            },
            LogChange::Settled { log, range } => self.settle(log, range),
            LogChange::Delivered { log, index } => self.deliver(log, index),
            LogChange::Dropped { log } => {
                self.drop_log(log);
            }
            LogChange::Promised { log, promise } => self.promise(log, promise),
            LogChange::Members { log, ref members } => self.found(log, members),
            LogChange::Cut { log, from } => self.cut(log, from),
            // Both know where they are: see `apply_all`.
            LogChange::Proposed(_) | LogChange::Installed { .. } => {}
        }
    }

    pub(super) fn append(&mut self, log: LogId, range: Range) {
        let state = self.logs.entry(log).or_default();
        if range.first == range.last {
            state.live.insert(range.first);
        } else {
            state.live.insert_range(range.first..=range.last);
        }
        state.next_index = state.next_index.max(range.last.saturating_add(1));
        let touched = self.touched.entry(log).or_default();
        *touched = range.last.max(*touched);
    }

    pub(super) fn settle(&mut self, log: LogId, range: Range) {
        if range.first <= 1
            && let Some(LogState { files: Some(files), next_index, .. }) = self.logs.get_mut(&log)
        {
            files.filed.dead = files.filed.dead.max(range.last.min(next_index.saturating_sub(1)));
        }
        self.take_out(log, range);
    }

    /// A stream has more files: segments need not have what is in them.
    pub(super) fn add_files(&mut self, log: LogId, new: Vec<StreamFile>) {
        let Some(state) = self.logs.get_mut(&log) else {
            return self.dropped_files.entry(log).or_default().extend(new);
        };
        let files = state.files.get_or_insert_default();
        files.extend(new);
        let last = files.filed.through;
        (state.through, state.next_index) = (state.through.max(last), state.next_index.max(last.saturating_add(1)));
        self.streams.insert(log);
        self.take_out(log, Range { first: 1, last });
    }

    pub(super) fn files(&self, log: LogId) -> Option<&Files> {
        self.logs.get(&log)?.files.as_deref()
    }

    /// The first file of a stream that has live entries from an index on.
    pub(super) fn file_from(&self, log: LogId, first: u64) -> Option<StreamFile> {
        self.files(log)?.from(first).next()
    }

    /// Where to read on behind an index, if something lives there that can be read.
    pub(super) fn readable_above(&self, log: LogId, index: u64) -> Option<u64> {
        let (state, next) = (self.logs.get(&log)?, index.checked_add(1)?);
        let mut live = state.live.iter();
        live.advance_to(next);
        let live = live.next().filter(|live| *live <= self.readable_through(log));
        self.file_from(log, next).map(|_| next).or(live)
    }

    /// Up to where a log can be read: in the WAL only where several nodes keep it.
    pub(super) fn readable_through(&self, log: LogId) -> u64 {
        if self.is_grouped(log) { u64::MAX } else { self.logs.get(&log).map_or(0, |state| state.through) }
    }

    /// Whether segments say nothing but how far groups were committed.
    pub(super) fn have_only_commits(&self, numbers: &[u64]) -> bool {
        let mut segments = numbers.iter().map(|number| &self.segments[number]);
        segments.all(|segment| segment.data == 0 && segment.logs.iter().all(|log| LogId(log).group() == LogId(log)))
    }

    /// Whether a run is most of its segment, and all that anybody needs of it.
    pub(super) fn has_little_else(&self, run: &Run) -> bool {
        let segment = &self.segments[&run.segment];
        segment.live_entries == run.live && self.says_nothing(run.segment) && run.live_bytes() >= segment.length / 4 * 3
    }

    /// Whether a segment is needed for its entries only. The newest one knows up to where the WAL is flushed.
    fn says_nothing(&self, number: u64) -> bool {
        let (segment, newest) = (&self.segments[&number], self.segments.keys().next_back());
        Some(&number) != newest && segment.current == 0 && segment.dropped.is_empty() && !segment.damaged
    }

    fn take_out(&mut self, log: LogId, range: Range) {
        let Some(state) = self.logs.get_mut(&log) else { return };
        self.touched.entry(log).or_default();
        let last = range.last.min(state.next_index.saturating_sub(1));
        if range.first > last {
            return;
        }
        state.listed = state.listed.max(last);
        let start = state.runs.partition_point(|run| run.last < range.first);
        let mut emptied = false;
        for run in &mut state.runs[start..] {
            if run.first > last {
                break;
            }
            let removed = state.live.remove_range(range.first.max(run.first)..=last.min(run.last));
            if removed > 0 {
                change(&mut self.segments, run, |run| run.live = run.live.saturating_sub(removed));
                emptied |= run.live == 0;
            }
        }
        if emptied {
            state.runs.retain(|run| run.live > 0);
        }
        // What is in no segment yet; or not any more, when the log is being opened.
        state.live.remove_range(range.first..=last);
        if state.live.is_empty() {
            // Gives back what the set and the list keep allocated.
            state.live = RoaringTreemap::new();
            state.runs = Vec::new();
        }
    }

    pub(super) fn deliver(&mut self, log: LogId, index: u64) {
        if let Some(state) = self.logs.get_mut(&log) {
            state.delivered = index;
            self.touched.entry(log).or_default();
        }
    }

    /// Drops a log; with a group's own log all that the group has. Whether it had live entries.
    pub(super) fn drop_log(&mut self, log: LogId) -> bool {
        let state = self.logs.remove(&log);
        if log.group() == log {
            // Also when a segment has said already that it is gone.
            self.logs_of_group(log).into_iter().for_each(|other| _ = self.drop_log(other));
        }
        let Some(state) = state else { return false };
        self.touched.entry(log).or_default();
        for run in &state.runs {
            subtract(&mut self.segments, run);
        }
        supersede(&mut self.segments, &state);
        if let Some(files) = state.files {
            self.streams.remove(&log);
            self.dropped_files.entry(log).or_default().extend(files.list);
        }
        !state.live.is_empty()
    }

    /// The live indexes of a log above what is in segments, up to `last`; none for a log that is gone.
    pub(super) fn unflushed(&self, log: LogId, last: u64) -> Option<Survivors> {
        let state = self.logs.get(&log)?;
        state.through.checked_add(1).map(|first| survivors(&state.live, first, last))
    }

    /// The live indexes of a log in a range.
    pub(super) fn live_in(&self, log: LogId, first: u64, last: u64) -> Option<Survivors> {
        self.logs.get(&log).map(|state| survivors(&state.live, first, last))
    }

    /// What a segment has to say of a log, if all entries up to `through` and all WAL files up to `file` are in segments once
    /// it is there.
    pub(super) fn checkpoint(&self, log: LogId, through: u64, file: u64) -> Option<Checkpoint> {
        let state = self.logs.get(&log)?;
        let (listed, live) = abridged::abridge(state, through);
        let group = state.group.as_ref().map(|group| Box::new(group.at(file)));
        // What a group's proposals append comes again with them.
        let next_index = if self.is_grouped(log) { through.saturating_add(1) } else { state.next_index };
        let filed = state.files.as_ref().map(|files| files.filed);
        Some(Checkpoint { next_index, delivered: state.delivered, through, listed, live, group, filed })
    }

    /// Whether a segment outside `except`, or a file of its own, has something of a log that was dropped.
    pub(super) fn is_mentioned(&self, log: LogId, except: &[u64]) -> bool {
        let mut others = self.segments.iter().filter(|(number, _)| !except.contains(number));
        self.dropped_files.contains_key(&log) || others.any(|(_, segment)| segment.logs.contains(log.0))
    }

    /// The logs that were dropped and are mentioned.
    pub(super) fn remains(&self) -> BTreeSet<LogId> {
        let mentioned: RoaringTreemap = self.segments.values().map(|segment| &segment.logs).union();
        let logs = mentioned.iter().map(LogId).chain(self.dropped_files.keys().copied());
        logs.filter(|log| !self.logs.contains_key(log)).collect()
    }

    /// Whether a segment has entries or a checkpoint of a log.
    pub(super) fn has_something_of(&self, segment: u64, log: LogId) -> bool {
        self.segments.get(&segment).is_some_and(|segment| segment.logs.contains(log.0))
    }

    /// The runs of a log that reach an index or lie behind it.
    pub(super) fn runs_from(&self, log: LogId, first: u64) -> &[Run] {
        let runs = self.logs.get(&log).map_or(&[][..], |state| &state.runs);
        &runs[runs.partition_point(|run| run.last < first)..]
    }

    /// Where entries of a log lie from an index on, ascending.
    pub(super) fn extents_from(&self, log: LogId, first: u64) -> impl Iterator<Item = Extent> {
        self.runs_from(log, first).iter().flat_map(move |run| {
            let places = &run.places[run.places.partition_point(|place| place.last < first)..];
            places.iter().map(|place| Extent { segment: run.segment, place: *place })
        })
    }

    /// The same up to another.
    pub(super) fn extents(&self, log: LogId, first: u64, last: u64) -> Vec<Extent> {
        self.extents_from(log, first).take_while(|extent| extent.place.first <= last).collect()
    }

    /// The last index of a read from `first` on that brings about so many bytes; where sizes are not known, so many entries.
    pub(super) fn reach(&self, log: LogId, first: u64, bytes_max: u64) -> u64 {
        let Some(state) = self.logs.get(&log) else { return first };
        let mut bytes = 0;
        for Extent { place, .. } in self.extents_from(log, first) {
            bytes += place.read_length();
            if bytes >= bytes_max {
                return place.last;
            }
        }
        let mut beyond = state.live.iter();
        beyond.advance_to(first.max(state.through.saturating_add(1)));
        beyond.take(UNSIZED_ENTRIES).fold(state.through.max(first), |_, index| index)
    }

    /// How many of these entries, which ascend, are best read with the first one, itself included.
    pub(super) fn together(&self, log: LogId, indexes: &[u64]) -> usize {
        match self.extents(log, indexes[0], indexes[0]).first() {
            Some(chunk) => indexes.partition_point(|index| *index <= chunk.place.last),
            None => 1 + indexes.windows(2).take_while(|pair| pair[1] - pair[0] <= UNSIZED_GAP).count(),
        }
    }

    /// The runs of a log in some segments, ascending.
    pub(super) fn sources(&self, log: LogId, segments: &[u64]) -> Vec<SegmentSource> {
        let Some(state) = self.logs.get(&log) else { return Vec::new() };
        let mut sources = Vec::new();
        let mut apart = false;
        for run in &state.runs {
            if segments.contains(&run.segment) {
                sources.push(SegmentSource { segment: run.segment, places: run.places.to_vec(), apart });
                apart = false;
            } else {
                apart = true;
            }
        }
        sources
    }

    /// The logs that segments have something of, ascending.
    pub(super) fn logs_of(&self, segments: &[u64]) -> Vec<LogId> {
        let mut logs = RoaringTreemap::new();
        let mut dropped = BTreeSet::new();
        for segment in segments.iter().filter_map(|number| self.segments.get(number)) {
            logs |= &segment.logs;
            dropped.extend(segment.dropped.iter().copied());
        }
        dropped.extend(logs.iter().map(LogId));
        dropped.into_iter().collect()
    }

    /// Takes in a new segment, in place of others. `flushed` are the logs of the WAL file that it took the entries of.
    pub(super) fn install(&mut self, number: u64, footer: &Footer, replaced: &[u64], flushed: &[(LogId, u64)]) {
        for log in self.logs_of(replaced) {
            self.remove_runs(log, replaced);
        }
        for number in replaced {
            self.remove_segment(*number);
        }
        self.flushed = self.flushed.max(footer.identity.flushed);
        self.add_segment(number, footer);
        for (log, last) in flushed {
            if let Some(state) = self.logs.get_mut(log) {
                state.through = state.through.max(*last);
            }
        }
        for log in &footer.logs {
            let Some(state) = self.logs.get_mut(&log.log) else { continue };
            if let Some(checkpoint) = &log.checkpoint {
                supersede(&mut self.segments, state);
                (state.checkpoint, state.set_bytes) = (number, checkpoint.set_bytes());
                make_current(&mut self.segments, state);
            }
            state.add_places(&mut self.segments, log.chunks.iter().map(|chunk| (number, chunk.place)).collect());
        }
    }

    /// Notes a segment, without what it says of logs.
    pub(super) fn add_segment(&mut self, number: u64, footer: &Footer) {
        let places = || footer.logs.iter().flat_map(|log| &log.chunks).map(|chunk| chunk.place);
        let data = places().map(|place| u64::from(place.weight)).sum();
        // Shared payloads are in the WAL file, if there is one.
        let own_bytes = |place: ChunkPlace| if footer.identity.keeps_wal { place.length } else { place.weight };
        let own = places().filter(|place| place.part == Part::Own).map(|place| u64::from(own_bytes(place))).sum();
        let shared = places().map(|place| u64::from(place.weight.abs_diff(place.length))).sum();
        let sets = footer.logs.iter().flat_map(|log| &log.checkpoint).map(Checkpoint::set_bytes).sum();
        let mut state = SegmentState {
            length: footer.file_length + footer.wal_length,
            // What a WAL file has besides is of no use to anybody.
            footer: footer.file_length.saturating_sub(own).saturating_sub(sets),
            data,
            damaged: footer.damaged,
            has_wal: footer.wal_length > 0,
            shared,
            ..SegmentState::default()
        };
        for log in &footer.logs {
            let entries: u64 = log.chunks.iter().map(|chunk| u64::from(chunk.place.count)).sum();
            state.units += entries + u64::from(log.checkpoint.is_some()) + u64::from(log.dropped);
            if log.checkpoint.is_some() || !log.chunks.is_empty() {
                state.logs.insert(log.log.0);
            }
            if log.dropped {
                state.dropped.push(log.log);
                self.may_forget.insert(log.log.0);
            }
        }
        self.segments.insert(number, state);
    }

    /// Puts a recovered log's chunks in their places. Its live set is complete.
    pub(super) fn adopt(&mut self, log: LogId, mut state: LogState, places: Vec<(u64, ChunkPlace)>) {
        self.has_groups |= state.group.is_some();
        make_current(&mut self.segments, &state);
        state.add_places(&mut self.segments, places);
        self.logs.insert(log, state);
    }

    /// Takes entries out that are nowhere.
    pub(super) fn lose(&mut self, log: LogId, index: u64) {
        self.settle(log, Range { first: index, last: index });
        let group = self.logs.get_mut(&log.group());
        if let Some(group) = group.and_then(|state| state.group.as_deref_mut()) {
            group.known.is_broken = true;
        }
    }

    /// Segments that can be removed: nothing in them is live or says anything that no other does.
    pub(super) fn obsolete(&mut self) -> Vec<u64> {
        self.forget_dropped();
        self.segments.keys().copied().filter(|number| !self.is_needed(*number)).collect()
    }

    /// Whether there is such a segment, and it cannot be removed.
    pub(super) fn is_needed(&self, number: u64) -> bool {
        self.segments.get(&number).is_some_and(|segment| segment.live_entries > 0 || !self.says_nothing(number))
    }

    /// Segments with live entries of some logs.
    pub(super) fn segments_of(&self, logs: &[LogId]) -> BTreeSet<u64> {
        let runs = logs.iter().filter_map(|log| self.logs.get(log)).flat_map(|state| &state.runs);
        runs.map(|run| run.segment).collect()
    }

    /// All segments, ascending.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let candidate = |(number, segment): (&u64, &SegmentState)| Candidate {
            number: *number,
            length: segment.length,
            useful: segment.useful(),
            copied: (segment.useful() + segment.shared).min(segment.length),
            runs: segment.runs,
            is_of_crumbs: segment.crumb_bytes > segment.live_bytes / 2,
            damaged: segment.damaged,
        };
        self.segments.iter().map(candidate).collect()
    }

    /// Of how many logs some segments have something.
    pub(super) fn count_logs(&self, segments: &[u64]) -> u64 {
        segments.iter().map(|number| &self.segments[number].logs).union().len()
    }

    /// The next segment behind one, round about, that is to be weighed; and its length. It counts as weighed from now on.
    pub(super) fn take_unweighed(&mut self, behind: u64) -> Option<(u64, u64)> {
        let due = self.segments.iter_mut().filter(|(_, segment)| segment.is_unweighed && !segment.damaged);
        let (number, segment) = due.min_by_key(|(number, _)| (**number <= behind, **number))?;
        segment.is_unweighed = false;
        Some((*number, segment.length))
    }

    pub(super) fn note_unweighed(&mut self, segment: u64) {
        self.segments.get_mut(&segment).into_iter().for_each(|segment| segment.is_unweighed = true);
    }

    /// The runs of a log in a segment that are to be weighed.
    pub(super) fn unweighed_runs(&self, log: LogId, segment: u64) -> Vec<Run> {
        self.runs_from(log, 0).iter().filter(|run| run.segment == segment && run.is_unweighed()).cloned().collect()
    }

    /// In the run that begins at `first`, so many entries and bytes lived a moment ago. By how many bytes that is less than was thought.
    pub(super) fn set_weight(&mut self, log: LogId, first: u64, weight: (u64, u64)) -> u64 {
        let Some(LogState { runs, .. }) = self.logs.get_mut(&log) else { return 0 };
        let Ok(at) = runs.binary_search_by_key(&first, |run| run.first) else { return 0 };
        let before = runs[at].live_bytes();
        change(&mut self.segments, &mut runs[at], |run| (run.entries, run.bytes) = weight);
        before.saturating_sub(runs[at].live_bytes())
    }

    /// Bytes of segments, and of their live entries.
    pub(super) fn usage(&self) -> (u64, u64) {
        let segments = self.segments.values();
        segments.fold((0, 0), |(length, live), segment| (length + segment.length, live + segment.live_bytes))
    }

    /// Forgets a segment whose files are gone.
    pub(super) fn remove_segment(&mut self, number: u64) {
        if let Some(segment) = self.segments.remove(&number) {
            self.may_forget |= segment.logs;
        }
    }

    fn forget_dropped(&mut self) {
        let logs = std::mem::take(&mut self.may_forget);
        if logs.is_empty() {
            return;
        }
        let notes: BTreeSet<(u64, LogId)> = self
            .segments
            .iter()
            .flat_map(|(number, segment)| segment.dropped.iter().map(|log| (*number, *log)))
            .filter(|(number, log)| logs.contains(log.0) && !self.is_mentioned(*log, &[*number]))
            .collect();
        for (number, segment) in self.segments.iter_mut().filter(|_| !notes.is_empty()) {
            segment.dropped.retain(|log| !notes.contains(&(*number, *log)));
        }
    }

    fn remove_runs(&mut self, log: LogId, segments: &[u64]) {
        if let Some(state) = self.logs.get_mut(&log) {
            state.runs.retain(|run| !segments.contains(&run.segment));
        }
    }
}

/// The checkpoint that a log has had counts no more.
fn supersede(segments: &mut BTreeMap<u64, SegmentState>, state: &LogState) {
    if let Some(segment) = segments.get_mut(&state.checkpoint) {
        segment.current = segment.current.saturating_sub(1);
        segment.set_bytes = segment.set_bytes.saturating_sub(state.set_bytes);
    }
}

fn make_current(segments: &mut BTreeMap<u64, SegmentState>, state: &LogState) {
    if let Some(segment) = segments.get_mut(&state.checkpoint) {
        segment.current += 1;
        segment.set_bytes += state.set_bytes;
    }
}

fn add(segments: &mut BTreeMap<u64, SegmentState>, run: &Run) {
    segments.get_mut(&run.segment).into_iter().for_each(|segment| segment.add(run));
}

fn subtract(segments: &mut BTreeMap<u64, SegmentState>, run: &Run) {
    segments.get_mut(&run.segment).into_iter().for_each(|segment| segment.subtract(run));
}

/// Changes a run, and with it the sums of its segment.
fn change(segments: &mut BTreeMap<u64, SegmentState>, run: &mut Run, change: impl FnOnce(&mut Run)) {
    let Some(segment) = segments.get_mut(&run.segment) else { return change(run) };
    segment.subtract(run);
    change(run);
    segment.add(run);
}

fn survivors(live: &RoaringTreemap, first: u64, last: u64) -> Survivors {
    let count = if first > last { 0 } else { live.range_cardinality(first..=last) };
    if first <= last && count == last - first + 1 {
        return Survivors { first, last, set: None };
    }
    let mut indexes = live.iter();
    indexes.advance_to(first);
    let set = RoaringTreemap::from_sorted_iter(indexes.take(usize::try_from(count).unwrap_or(usize::MAX)));
    Survivors { first, last, set: Some(set.expect("a set is read in ascending order")) }
}
