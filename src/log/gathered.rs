//! What a flush takes out of a WAL file before it writes: live entries, which lie there in the order in which they came.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::CommitError;
use super::batch::Range;
use super::entry::{Head, Header, LogId, RecordKind, Stored, put_record};
use super::group::{Position, term_of};
use super::index::Survivors;
use super::segment::{Layout, Part, Reference, SHARED_MIN, SegmentWriter, SharedPayload};
use super::state::Appended;
use super::wal::{Record, Wanted};
use crate::model::hash::IdMap;
use crate::model::narrow::narrow;

/// Bytes of memory allocated at once for entries.
const BLOCK: usize = 1 << 20;

/// Live entries of a WAL file, with copies of their payloads.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) survivors: IdMap<LogId, Survivors>,
    blocks: Vec<Vec<u8>>,
    pub(super) entries: Vec<GatheredEntry>,
    /// Of groups, when proposals in the file are void.
    pub(super) terms: IdMap<LogId, Vec<Position>>,
    /// The offsets of batches of which nothing is taken if they are damaged: an entry there may be a void one, whose index was used again.
    pub(super) doubtful: BTreeSet<u64>,
    /// Records of a void proposal that are still to come.
    void: u32,
    /// The payload taken last: a message for many queues is there once, as in the file.
    last: Option<Last>,
    /// Payloads that stay in the file, ascending.
    pub(super) staying: Vec<SharedPayload>,
    shared: Vec<Shared>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GatheredEntry {
    pub(super) head: Head,
    term: u64,
    payload: Copied,
    /// From 1, a place in the list of shared payloads; 0 for an entry that has its payload alone.
    shared: u32,
}

/// Where a payload was copied to.
#[derive(Clone, Copy, Debug, Default)]
struct Copied {
    block: u32,
    offset: u32,
    length: u32,
}

#[derive(Debug)]
struct Last {
    payload: Bytes,
    copied: Copied,
    /// See [`GatheredEntry::shared`].
    shared: u32,
    /// The first entry that has it.
    entry: usize,
}

/// A payload that several entries have.
#[derive(Clone, Copy, Debug, Default)]
struct Shared {
    sharers: u32,
    /// Where it is in the segment, once it is there.
    reference: Option<Reference>,
}

impl Gathered {
    /// Takes those entries; `terms` are those of groups of which proposals in the file are void.
    pub(super) fn new(survivors: IdMap<LogId, Survivors>, terms: IdMap<LogId, Vec<Position>>) -> Self {
        Self { survivors, terms, ..Self::default() }
    }

    /// The batches in which something lives. No entry is longer than its run.
    pub(super) fn wanted(&self, appended: &[Appended]) -> Vec<Wanted> {
        let lives = |run: &&Appended| {
            let Range { first, last } = run.range;
            self.survivors.get(&run.log).is_some_and(|alive| alive.any_in(first, last))
        };
        let of_batch = |runs: &[Appended]| {
            let longest = runs.iter().filter(lives).map(|run| run.bytes).max()?;
            // The records of a void proposal are known by counting.
            Some(Wanted { place: runs[0].place, length_max: if self.terms.is_empty() { longest } else { u64::MAX } })
        };
        appended.chunk_by(|run, next| run.place == next.place).filter_map(of_batch).collect()
    }

    pub(super) fn take(&mut self, Record { header, payload, payload_at, damaged_batch, .. }: &Record) {
        let head = header.head;
        if damaged_batch.is_some_and(|batch| self.doubtful.contains(&batch)) || self.is_void(header, payload) {
            return;
        }
        let is_entry = matches!(header.kind, RecordKind::Entry | RecordKind::Again);
        if !is_entry || !self.survivors.get(&head.log).is_some_and(|alive| alive.contains(head.index)) {
            return;
        }
        self.push(head, header.term, payload, Some(*payload_at));
    }

    /// `payload_at` is where the file has the payload, if it does.
    fn push(&mut self, head: Head, term: u64, payload: &Bytes, payload_at: Option<u64>) {
        // The bytes of the last one are still there, so the same place is the same payload.
        let is_last = |last: &Last| last.payload.as_ptr() == payload.as_ptr() && last.payload.len() == payload.len();
        if !self.last.as_ref().is_some_and(is_last) {
            self.begin(payload, payload_at);
        } else if payload.len() >= SHARED_MIN {
            self.share_last();
        }
        let (payload, shared) = self.last.as_ref().map_or_else(Default::default, |last| (last.copied, last.shared));
        self.entries.push(GatheredEntry { head, term, payload, shared });
    }

    /// Takes the survivors among entries that other nodes have given, and sorts all. Those share a payload that have it at one place in memory.
    pub(super) fn add(&mut self, given: &[Stored]) {
        let lives = |it: &&Stored| self.survivors.get(&it.head.log).is_some_and(|alive| alive.contains(it.head.index));
        let mut given: Vec<&Stored> = given.iter().filter(lives).collect();
        given.sort_by_key(|entry| entry.payload.as_ptr());
        for Stored { head, payload } in given {
            self.push(*head, 0, payload, None);
        }
        self.sort();
    }

    /// Of each log that lacks some, the survivors that were not found, ascending. For when it is sorted.
    pub(super) fn lacking(&self) -> Vec<(LogId, Vec<u64>)> {
        let lacks = |key| self.entries.binary_search_by_key(&key, |entry| (entry.head.log, entry.head.index)).is_err();
        let of_log = |(log, alive): (&LogId, &Survivors)| {
            let lacking: Vec<u64> = alive.iter().filter(|index| lacks((*log, *index))).collect();
            (!lacking.is_empty()).then_some((*log, lacking))
        };
        self.survivors.iter().filter_map(of_log).collect()
    }

    /// Takes a payload that the entry before has not.
    fn begin(&mut self, payload: &Bytes, at: Option<u64>) {
        let place = at.and_then(|at| self.staying.binary_search_by_key(&at, |staying| staying.at).ok());
        let (copied, shared) = match place.map(|place| self.staying[place]) {
            Some(SharedPayload { at, sharers, .. }) => {
                let reference = Some(Reference::new(Part::Wal, at, payload, sharers));
                self.shared.push(Shared { sharers, reference });
                (Copied::default(), self.last_shared())
            }
            None => (self.copy(payload), 0),
        };
        self.last = Some(Last { payload: payload.clone(), copied, shared, entry: self.entries.len() });
    }

    /// Notes that another entry has the payload taken last.
    fn share_last(&mut self) {
        if self.last.as_ref().is_some_and(|last| last.shared == 0) {
            self.shared.push(Shared { sharers: 1, reference: None });
            let shared = self.last_shared();
            if let Some(last) = &mut self.last {
                last.shared = shared;
                self.entries[last.entry].shared = shared;
            }
        }
        if let Some(shared) = self.shared.last_mut().filter(|shared| shared.reference.is_none()) {
            shared.sharers += 1;
        }
    }

    fn last_shared(&self) -> u32 {
        narrow(self.shared.len(), "a WAL file has up to 65,536 records, or one batch")
    }

    fn is_void(&mut self, header: &Header, payload: &[u8]) -> bool {
        if header.kind == RecordKind::Proposal {
            let terms = self.terms.get(&header.head.log);
            let is_void = terms.is_some_and(|terms| term_of(terms, header.head.index) != Some(header.term));
            let records = payload.first_chunk().map_or(0, |count| u32::from_le_bytes(*count));
            self.void = if is_void { records } else { 0 };
            return is_void;
        }
        let is_void = self.void > 0;
        self.void = self.void.saturating_sub(1);
        is_void
    }

    fn copy(&mut self, payload: &Bytes) -> Copied {
        let has_room = self.blocks.last().is_some_and(|block| block.capacity() - block.len() >= payload.len());
        if !has_room {
            self.blocks.push(Vec::with_capacity(payload.len().max(BLOCK)));
        }
        let number = self.blocks.len() - 1;
        let block = &mut self.blocks[number];
        let copied = Copied {
            block: narrow(number, "a WAL file has up to 1 GiB, or one batch"),
            offset: narrow(block.len(), "a block has room for 1 MiB, or one payload"),
            length: narrow(payload.len(), "a record is shorter than 4 GiB"),
        };
        block.extend_from_slice(payload);
        copied
    }

    pub(super) fn sort(&mut self) {
        self.last = None;
        self.entries.sort_by_key(|entry| (entry.head.log, entry.head.index));
        // The later one holds: that an earlier one is void cannot be seen where the first record of its proposal is lost.
        self.entries.dedup_by(|later, kept| {
            let is_same = (later.head.log, later.head.index) == (kept.head.log, kept.head.index);
            if is_same {
                *kept = *later;
            }
            is_same
        });
    }

    /// Writes the entries, and what stays in the WAL file, by log and index.
    pub(super) fn write(&mut self, writer: &mut SegmentWriter<'_>, layout: Layout) -> Result<(), CommitError> {
        let staying = layout.staying.into_iter();
        let mut staying =
            staying.flat_map(|(log, chunks)| chunks.into_iter().map(move |chunk| (log, chunk))).peekable();
        let mut record = Vec::new();
        for GatheredEntry { head, term, payload, shared } in &self.entries {
            while let Some((log, chunk)) =
                staying.next_if(|(log, chunk)| (*log, chunk.place.first) < (head.log, head.index))
            {
                writer.refer(log, chunk)?;
            }
            let from = payload.offset as usize;
            let payload = || &self.blocks[payload.block as usize][from..from + payload.length as usize];
            if let Some(shared) = shared.checked_sub(1).map(|place| &mut self.shared[place as usize]) {
                let reference = match shared.reference {
                    Some(reference) => reference,
                    None => *shared.reference.insert(writer.add_payload(payload(), shared.sharers)?),
                };
                writer.push_reference(head, *term, &reference)?;
                continue;
            }
            record.clear();
            put_record(&mut record, RecordKind::Entry, *term, head, payload());
            writer.push(head, &record)?;
        }
        for (log, chunk) in staying {
            writer.refer(log, chunk)?;
        }
        Ok(())
    }
}
