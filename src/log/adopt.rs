//! Recovery's first part: what the segments' footers say.

use std::collections::{BTreeMap, BTreeSet};

use roaring::{MultiOps as _, RoaringTreemap};

use super::abridged;
use super::entry::LogId;
use super::group::Group;
use super::index::{Extent, Index, LogState};
use super::manifest::Absent;
use super::segment::{self, Checkpoint, ChunkPlace, ChunkSummary, Footer, Load, LogFooter};
use super::storage::Storage;
use super::stream::{self, Files};
use super::wal::{self, WalFile};
use super::{LogError, MANIFEST, Report, Severity};
use crate::model::hash::IdMap;

/// What footers say of chunks, by log, each with its segment.
#[derive(Debug, Default)]
pub(super) struct Summaries(IdMap<LogId, Vec<(u64, ChunkSummary)>>);

/// What the segments are.
#[derive(Debug, Default)]
pub(super) struct Adopted {
    pub(super) index: Index,
    pub(super) summaries: Summaries,
    /// Logs of which there is more, or less, than their newest checkpoint says.
    pub(super) changed: BTreeSet<LogId>,
    /// Logs without any checkpoint: one is lost, unless the WAL says that the log was dropped.
    pub(super) bare: Vec<LogId>,
    pub(super) next_segment: u64,
}

/// Reads the segments, and removes files that do not count any more.
pub(super) fn segments(disk: &dyn Storage, absent: &Absent, reports: &mut Vec<Report>) -> Result<Adopted, LogError> {
    let mut listing = stream::list(disk)?;
    listing.finish(disk)?;
    let (mut adopted, mut logs) = (Adopted::default(), BTreeMap::<LogId, Known>::new());
    put_back(disk, absent, reports)?;
    let next_segment = load(disk, reports, &mut |footer| {
        let number = footer.identity.number;
        adopted.index.add_segment(number, &footer);
        adopted.index.flushed = adopted.index.flushed.max(footer.identity.flushed);
        adopted.summaries.note(&footer);
        footer.logs.into_iter().for_each(|footer| logs.entry(footer.log).or_default().add_older(number, footer));
    })?;
    adopted.next_segment = next_segment.max(listing.next_segment());
    for (log, _) in listing.streams.iter().filter(|(_, files)| !files.is_empty()) {
        logs.entry(*log).or_default();
    }
    for (log, known) in logs {
        if known.checkpoint.filed.is_some() {
            listing.streams.entry(log).or_default();
        }
        if !known.was_dropped || known.segment != 0 {
            adopted.log(disk, log, known)?;
        }
    }
    for (log, files) in listing.streams {
        let noted = adopted.index.files(log).map(|files| files.filed);
        adopted.index.add_files(log, files);
        if adopted.index.files(log).map(|files| files.filed) != noted {
            adopted.changed.insert(log);
        }
    }
    Ok(adopted)
}

impl Summaries {
    /// Notes what a footer says of chunks.
    pub(super) fn note(&mut self, footer: &Footer) {
        for log in footer.logs.iter().filter(|log| !log.chunks.is_empty()) {
            self.0.entry(log.log).or_default().extend(log.chunks.iter().map(|chunk| (footer.identity.number, *chunk)));
        }
    }

    /// Takes out those of a log, to be looked up by where their chunks lie.
    pub(super) fn take(&mut self, log: LogId) -> impl Fn(&Extent) -> Option<ChunkSummary> + use<> {
        let key = |(segment, chunk): &(u64, ChunkSummary)| (*segment, chunk.place.part, chunk.place.offset);
        let mut chunks = self.0.remove(&log).unwrap_or_default();
        chunks.sort_unstable_by_key(key);
        move |Extent { segment, place }| {
            chunks.binary_search_by_key(&(*segment, place.part, place.offset), key).ok().map(|at| chunks[at].1)
        }
    }
}

/// What segments say of a log.
#[derive(Debug, Default)]
struct Known {
    /// The newest one.
    checkpoint: Checkpoint,
    /// The segment that has it; 0 is none.
    segment: u64,
    /// What older segments have is void.
    was_dropped: bool,
    chunks: Vec<(u64, ChunkSummary)>,
    /// By segment.
    members: BTreeMap<u64, RoaringTreemap>,
}

impl Known {
    /// Takes in what a segment says that is older than all before.
    fn add_older(&mut self, segment: u64, footer: LogFooter) {
        if self.was_dropped {
            return;
        }
        self.was_dropped = footer.dropped;
        if let Some(checkpoint) = footer.checkpoint.filter(|_| self.segment == 0) {
            (self.checkpoint, self.segment) = (checkpoint, segment);
        }
        if !footer.members.is_empty() {
            self.members.insert(segment, footer.members);
        }
        self.chunks.extend(footer.chunks.into_iter().map(|chunk| (segment, chunk)));
    }
}

impl Adopted {
    fn log(&mut self, disk: &dyn Storage, log: LogId, mut known: Known) -> Result<(), LogError> {
        let Checkpoint { next_index, delivered, through, listed, .. } = known.checkpoint;
        let group = known.checkpoint.group.take();
        // A group's own log comes before its others.
        let of_group = self.index.group(log.group()).map(|group| group.known.born);
        let born = group.as_ref().map(|group| group.born).or(of_group).unwrap_or(0);
        let group = group.map(|known| Box::new(Group::recovered(*known)));
        let checkpoint = known.segment;
        let members = known.members.range(born..).map(|(_, members)| members).union();
        let live = abridged::complete(&known.checkpoint, members);
        let files = known.checkpoint.filed.map(|filed| Box::new(Files { filed, ..Files::default() }));
        let mut state = LogState {
            live,
            runs: Vec::new(),
            ask_from: 0,
            bytes_short: 0,
            files,
            next_index,
            delivered,
            through,
            listed,
            checkpoint,
            set_bytes: known.checkpoint.set_bytes(),
            group,
        };
        let mut chunks = known.chunks;
        chunks.retain(|(segment, _)| *segment >= born);
        chunks.sort_by_key(|(segment, chunk)| (chunk.place.first, *segment));
        // Chunks overlap where entries of one are all settled. If not, what is missing is noticed later.
        chunks.dedup_by(|(_, chunk), (_, before)| chunk.place.first <= before.place.last);
        for (segment, chunk) in &chunks {
            let place = &chunk.place;
            // What neither the checkpoint nor the segment names lives as far as it is there.
            let through = if known.members.contains_key(segment) { through } else { listed };
            let is_new = place.last > through;
            if is_new && place.first > through && is_dense(place) {
                state.live.insert_range(place.first..=place.last);
            }
            if chunk.transient || (is_new && !(place.first > through && is_dense(place))) {
                let (headers, damage) = segment::headers(disk, *segment, log, place)?;
                self.note(*segment, damage.is_some());
                for head in headers {
                    if head.index > through {
                        state.live.insert(head.index);
                    }
                    if head.transient && state.live.remove(head.index) {
                        state.listed = state.listed.max(head.index);
                        self.changed.insert(log);
                    }
                }
            }
            if is_new {
                self.changed.insert(log);
                state.through = state.through.max(place.last);
                state.listed = state.listed.max(place.last);
            }
        }
        if known.segment == 0 {
            self.bare.push(log);
            self.changed.insert(log);
        }
        state.next_index = state.next_index.max(state.through.saturating_add(1));
        let places = chunks.into_iter().map(|(segment, chunk)| (segment, chunk.place)).collect();
        self.index.adopt(log, state, places);
        Ok(())
    }

    fn note(&mut self, segment: u64, is_damaged: bool) {
        if let Some(segment) = self.index.segments.get_mut(&segment) {
            segment.damaged |= is_damaged;
        }
    }
}

/// Whether a chunk has an entry of every index between its ends.
pub(super) fn is_dense(place: &ChunkPlace) -> bool {
    place.last - place.first + 1 == u64::from(place.count)
}

/// Puts WAL files back that were to become part of segments which are not there: those were never finished, or are gone.
/// Where nobody would read it there, the segment gets an empty file for the one that it has lost.
fn put_back(disk: &dyn Storage, absent: &Absent, reports: &mut Vec<Report>) -> Result<(), LogError> {
    let directory = || segment::DIRECTORY.to_owned();
    let names = disk.list(segment::DIRECTORY);
    let names = names.map_err(|error| LogError::Io { path: directory(), action: "list", error })?;
    let there: BTreeSet<u64> = names.iter().filter_map(|name| segment::number_of(name)).collect();
    let alone = names.iter().filter_map(|name| segment::wal_number_of(name));
    let mut changed = false;
    for number in alone.filter(|number| !there.contains(number)) {
        let from = segment::wal_path(number);
        let found = WalFile::open_kept(disk, &from);
        let found = found.map_err(|error| LogError::Io { path: from.clone(), action: "open", error })?;
        changed = true;
        let to = match found {
            Some(_) if absent.is_passed(number, there.last()) => {
                let path = segment::path(number);
                let made = disk.create(&path).and_then(|file| file.sync());
                made.map_err(|error| LogError::Io { path, action: "make", error })?;
                continue;
            }
            Some(file) => wal::path(file.sequence),
            None => {
                let text = format!("{from}: damaged: it cannot be told what it was");
                reports.push(Report { severity: Severity::Loss, text });
                format!("{}/{number:020}.wal", segment::DAMAGED)
            }
        };
        let renamed = disk.rename(&from, &to);
        let synced =
            renamed.and_then(|()| disk.sync_directory(to.rsplit_once('/').map_or("", |(directory, _)| directory)));
        synced.map_err(|error| LogError::Io { path: from, action: "rename", error })?;
    }
    if changed {
        let synced = disk.sync_directory(segment::DIRECTORY);
        synced.map_err(|error| LogError::Io { path: directory(), action: "sync", error })?;
    }
    Ok(())
}

/// Loads the segments that count, the newest first and one at a time: all footers together may be larger than the memory. The number
/// of the next one.
fn load(disk: &dyn Storage, reports: &mut Vec<Report>, take: &mut dyn FnMut(Footer)) -> Result<u64, LogError> {
    let failed = |action| move |error| LogError::Io { path: segment::DIRECTORY.to_owned(), action, error };
    let (mut there, mut removed) = (BTreeSet::new(), false);
    for name in disk.list(segment::DIRECTORY).map_err(failed("list"))? {
        if let Some(number) = segment::number_of(&name) {
            there.insert(number);
        } else if name.ends_with(".tmp") && format!("{}/{name}", segment::DIRECTORY) != MANIFEST {
            disk.remove(&format!("{}/{name}", segment::DIRECTORY)).map_err(failed("remove"))?;
            removed = true;
        }
    }
    let (mut worse, mut replaced, mut told) = (Vec::new(), BTreeSet::<u64>::new(), Vec::new());
    for number in there.iter().rev().copied() {
        let Load { footer, reports, is_rebuilt } = segment::load(disk, number)?;
        let replaces = &footer.identity.replaces;
        // What replaces segments and lost its footer is worth less than they are, if they are all still there.
        if is_rebuilt && !replaces.is_empty() && replaces.iter().all(|number| there.contains(number)) {
            worse.push(number);
            continue;
        }
        replaced.extend(replaces);
        if !replaced.contains(&number) {
            told.push(reports);
            take(footer);
        }
    }
    for number in &worse {
        segment::keep_damaged(disk, *number)?;
    }
    let replaced: Vec<u64> =
        there.iter().copied().filter(|number| replaced.contains(number) && !worse.contains(number)).collect();
    if !replaced.is_empty() {
        segment::remove(disk, &replaced)?;
    }
    if removed {
        disk.sync_directory(segment::DIRECTORY).map_err(failed("sync"))?;
    }
    reports.extend(told.into_iter().rev().flatten());
    Ok(there.last().map_or(1, |last| last.saturating_add(1)))
}
