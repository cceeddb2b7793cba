//! Entries that share payloads, on their way to a member that is filled. Log after log it would get a message of a thousand queues a
//! thousand times, and need a disk for that. So all logs of a segment go side by side, and those who share a payload lie behind
//! each other as they did in the WAL: the first with the payload, the others as records of kind Again.
//!
//! Nothing is remembered between two pieces but where each log stands: what is left of the segment is read again for each.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::LogError;
use super::entry::{HEADER_LENGTH, Head, LogId, RecordKind, put_again, put_record};
use super::facade::Log;
use super::index::{Index, Run, Survivors};
use super::outcome::NextEntries;
use super::segment::{self, ChunkPlace, Part, Reference};
use super::tail::Piece;
use crate::model::hash::IdMap;

/// A piece has at least one of so many parts of what was read to make it: so a segment is read this often, at most.
const READINGS: usize = 4;
/// Segments that are looked at for one to begin with.
const CANDIDATES_MAX: usize = 8;

/// Chunks that are next of their logs, all in one segment. The first of each shares payloads.
pub(super) struct Sharers {
    segment: u64,
    chunks: Vec<(LogId, Vec<ChunkPlace>)>,
}

/// The live entries in such chunks of one log.
struct Line {
    log: LogId,
    entries: VecDeque<Entry>,
    /// The index behind the last chunk that was read.
    end: u64,
}

struct Entry {
    head: Head,
    /// Where in the segment its payload is, if others may have that.
    place: Option<(Part, u64)>,
    payload: Payload,
}

enum Payload {
    Read(Bytes),
    Elsewhere(Reference),
}

/// Who has a payload, as places in the list of lines.
#[derive(Default)]
struct Holders {
    all: Vec<usize>,
    /// Those in which it is next.
    waiting: usize,
}

impl Index {
    /// The chunks that somebody is to get next who has all of each log up to one that shares; none if he has everything.
    pub(super) fn sharers(&self, group: LogId, next: &NextEntries) -> Option<Sharers> {
        let runs_of = |log| Some((log, self.runs_from(log, next.of(log)))).filter(|(_, runs)| !runs.is_empty());
        let logs: Vec<(LogId, &[Run])> = self.logs_of_group(group).into_iter().filter_map(runs_of).collect();
        // A merged segment has a high number and old entries. Whoever is still in one has to get through it first.
        let mut tried = vec![logs.iter().map(|(_, runs)| runs[0].segment).min()?];
        while tried.len() < CANDIDATES_MAX {
            let segment = tried[tried.len() - 1];
            let is_behind = |(log, runs): &&(LogId, &[Run])| {
                !tried.contains(&runs[0].segment)
                    && self.has_something_of(segment, *log)
                    && runs.iter().any(|run| run.segment == segment)
            };
            let Some((_, runs)) = logs.iter().find(is_behind) else { break };
            tried.push(runs[0].segment);
        }
        let segment = tried.pop()?;
        let chunks_of = |(log, runs): (LogId, &[Run])| {
            let places = &runs[0].places;
            let start = places.partition_point(|place| place.last < next.of(log));
            let end = places.iter().rposition(ChunkPlace::shares).map_or(0, |last| last + 1);
            (log, places[start..end.max(start + 1)].to_vec())
        };
        let chunks = logs.into_iter().filter(|(_, runs)| runs[0].segment == segment).map(chunks_of).collect();
        Some(Sharers { segment, chunks })
    }
}

impl Sharers {
    /// The first log, and the last index of its first chunk.
    pub(super) fn first_chunk(&self) -> (LogId, u64) {
        let (log, places) = &self.chunks[0];
        (*log, places[0].last)
    }
}

impl Log {
    /// Adds the next of these entries, `bytes_max` of them or a quarter of what the segment has of them; `next` moves on behind them.
    /// It stays where it is if no log's first chunk is as it was written: that is for [`Log::read`] to see to.
    pub(super) fn shared_entries(
        &self,
        sharers: &Sharers,
        Piece { records, next }: &mut Piece,
        bytes_max: usize,
    ) -> Result<(), LogError> {
        let line = |(log, places): &(LogId, Vec<ChunkPlace>)| self.line(sharers.segment, *log, places, next.of(*log));
        let mut lines: Vec<Line> = sharers.chunks.iter().map(line).collect();
        let read: usize = sharers.chunks.iter().flat_map(|(_, places)| places).map(|it| it.length as usize).sum();
        let groups = take_groups(&mut lines, bytes_max.max(read / READINGS));
        self.put_groups(records, sharers.segment, &groups)?;
        lines.iter().for_each(|line| next.set(line.log, line.entries.front().map_or(line.end, |it| it.head.index)));
        Ok(())
    }

    /// Reads chunks of a log, up to the first one that is damaged or has moved.
    fn line(&self, segment: u64, log: LogId, places: &[ChunkPlace], first: u64) -> Line {
        let mut line = Line { log, entries: VecDeque::new(), end: first };
        for place in places {
            let Some(alive) = self.shared().state.lock().index.live_in(log, line.end, place.last) else { break };
            if !alive.is_empty() {
                let Some(entries) = self.entries(segment, log, place, &alive) else { break };
                line.entries.extend(entries);
            }
            line.end = place.last + 1;
        }
        line
    }

    fn entries(&self, segment: u64, log: LogId, chunk: &ChunkPlace, alive: &Survivors) -> Option<Vec<Entry>> {
        let file = self.shared().open_segment(segment, chunk.part).ok()?;
        let bytes = Bytes::from(segment::read_up_to(&file, chunk.offset, chunk.length as usize).ok()?);
        let mut entries = Vec::new();
        let damage = segment::chunk_records(&*self.shared().disk, segment, &bytes, log, chunk, &mut |header, range| {
            if alive.contains(header.head.index) {
                let place = segment::shared_place(header, chunk, &bytes, range.clone());
                let own = || Payload::Read(bytes.slice(range.start + header.payload_start..range.end));
                let payload = Reference::of(header, &bytes[range.clone()]).map_or_else(own, Payload::Elsewhere);
                entries.push(Entry { head: header.head, place, payload });
            }
        });
        (matches!(damage, Ok(None)) && entries.len() as u64 == alive.count_in(0, u64::MAX)).then_some(entries)
    }

    /// Each group has one payload.
    fn put_groups(&self, records: &mut Vec<u8>, segment: u64, groups: &[Vec<Entry>]) -> Result<(), LogError> {
        let unread = groups.iter().enumerate().filter_map(|(number, group)| match group[0].payload {
            Payload::Read(_) => None,
            Payload::Elsewhere(reference) => Some((number, reference)),
        });
        let (numbers, references): (Vec<usize>, Vec<Reference>) = unread.unzip();
        // What is wrong is found again below, and told.
        let payloads = self.shared().payloads(segment, &references).unwrap_or_default();
        let mut payloads: BTreeMap<usize, Option<Bytes>> = numbers.into_iter().zip(payloads).collect();
        records.reserve(groups.iter().map(|group| record_bytes(group)).sum());
        for (number, group) in groups.iter().enumerate() {
            let payload = match (&group[0].payload, payloads.remove(&number).flatten()) {
                (Payload::Read(payload), _) => Some(payload.clone()),
                (Payload::Elsewhere(_), Some(payload)) => Some(payload),
                (Payload::Elsewhere(_), None) => self.payload_of_any(group)?,
            };
            let Some(payload) = payload else { continue };
            let start = records.len();
            put_record(records, RecordKind::Entry, 0, &group[0].head, &payload);
            for entry in &group[1..] {
                let back = records.len() - start;
                put_again(records, 0, &entry.head, back);
            }
        }
        Ok(())
    }

    /// From wherever it is now, or from other nodes. None when all have died meanwhile, or it is lost everywhere.
    fn payload_of_any(&self, group: &[Entry]) -> Result<Option<Bytes>, LogError> {
        for Entry { head, .. } in group {
            let mut read = self.read(head.log, head.index, head.index)?;
            self.shared().repair.tell_losses(&read.reports);
            if let Some(entry) = read.entries.pop() {
                return Ok(Some(entry.payload));
            }
        }
        Ok(None)
    }
}

/// Takes entries off the fronts of the lines, about so many bytes, those of one payload together. One that others have as well waits until it
/// is next in all their lines. That comes, since all lines are in the order of one WAL.
fn take_groups(lines: &mut [Line], bytes_max: usize) -> Vec<Vec<Entry>> {
    let mut holders: IdMap<(Part, u64), Holders> = IdMap::default();
    for (number, line) in lines.iter().enumerate() {
        for place in line.entries.iter().filter_map(|entry| entry.place) {
            let all = &mut holders.entry(place).or_default().all;
            all.extend((all.last() != Some(&number)).then_some(number));
        }
    }
    let (mut groups, mut bytes) = (Vec::new(), 0);
    let mut ready: Vec<usize> = (0..lines.len()).rev().collect();
    while let Some(number) = ready.pop().filter(|_| groups.is_empty() || bytes < bytes_max) {
        let Some(place) = lines[number].entries.front().map(|entry| entry.place) else { continue };
        let numbers = match place.and_then(|place| holders.get_mut(&place)) {
            Some(holders) if holders.waiting + 1 < holders.all.len() => {
                holders.waiting += 1;
                continue;
            }
            Some(holders) if !holders.all.is_empty() => std::mem::take(&mut holders.all),
            Some(_) | None => vec![number],
        };
        let mut group = Vec::with_capacity(numbers.len());
        for number in &numbers {
            let entries = &mut lines[*number].entries;
            let same = 1 + entries.iter().skip(1).take_while(|entry| place.is_some() && entry.place == place).count();
            group.extend(entries.drain(..same));
        }
        bytes += record_bytes(&group);
        groups.push(group);
        ready.extend(numbers.into_iter().rev());
    }
    groups
}

/// Of entries that have one payload.
fn record_bytes(group: &[Entry]) -> usize {
    group.len() * HEADER_LENGTH + group[0].payload.length()
}

impl Payload {
    fn length(&self) -> usize {
        match self {
            Self::Read(payload) => payload.len(),
            Self::Elsewhere(reference) => reference.length as usize,
        }
    }
}
