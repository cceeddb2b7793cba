//! A proposal as bytes: what one turn has for the logs of a group, as it lies in the WAL and goes from member to member.
//! A record that tells its place comes first, then the records as they were made.

use bytes::Bytes;

use super::batch::{Batch, LogChange, Range};
use super::entry::{self, Head, Header, LogId, RecordError, RecordKind, control, put_again, put_record};
use super::group::{Position, Promise, Proposed};
use super::outcome::Outcome;

/// Bytes of the first record's payload.
const FRONT: usize = 12;

/// See the module's documentation. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub position: Position,
    /// All its records.
    pub bytes: Bytes,
}

impl Proposal {
    /// Makes a proposal of records that are all of one group, whose own log is `log`. `commit` is the highest index known to be
    /// committed: the proposal's own in a group of one.
    #[must_use]
    pub fn new(log: LogId, position: Position, commit: u64, records: &[&Batch]) -> Self {
        assert!(records.iter().all(|batch| batch.is_of(log)), "a proposal has records of one group");
        let mut bytes = front(log, position, commit, records.iter().map(|batch| batch.records()).sum());
        bytes.reserve(records.iter().map(|batch| batch.record_bytes()).sum());
        records.iter().flat_map(|batch| batch.pieces()).for_each(|piece| bytes.extend_from_slice(piece));
        Self { position, bytes: bytes.into() }
    }

    /// Reads proposals that lie one behind the other, as another member sent them. Everything is checked.
    ///
    /// # Errors
    ///
    /// When something in there is no record, or no part of a proposal of this group.
    pub fn read_all(log: LogId, bytes: &Bytes) -> Result<Vec<Self>, RecordError> {
        let (mut found, mut at) = (Vec::new(), 0);
        while at < bytes.len() {
            let begin = at;
            let first = entry::read(&bytes[at..])?;
            let records = count(&first, &bytes[at..]).filter(|_| first.head.log == log && first.head.index > 0);
            at += first.length;
            for _ in 0..records.ok_or(RecordError::Kind(first.kind as u8))? {
                let header = entry::read(bytes.get(at..).unwrap_or_default())?;
                if !is_part(log, &header) {
                    return Err(RecordError::Kind(header.kind as u8));
                }
                at += header.length;
            }
            let position = Position { term: first.term, index: first.head.index };
            found.push(Self { position, bytes: bytes.slice(begin..at) });
        }
        Ok(found)
    }

    /// Who belongs to the group from here on, if it says so.
    #[must_use]
    pub fn members(&self) -> Option<Bytes> {
        self.records()
            .find(|(header, _)| header.kind == RecordKind::Members)
            .map(|(_, members)| self.bytes.slice_ref(members))
    }

    /// Its records, the first too, without looking at their checksums, which were checked when they came.
    pub(super) fn records(&self) -> impl Iterator<Item = (Header, &[u8])> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let header = entry::read_header(self.bytes.get(at..)?).ok()?;
            let payload = &self.bytes[at + header.payload_start..at + header.length];
            at += header.length;
            Some((header, payload))
        })
    }
}

/// A proposal that is read from the WAL record by record.
#[derive(Debug)]
pub(super) struct Parts {
    first: Header,
    commit: u64,
    /// Records still to come.
    missing: usize,
    records: Vec<(Header, Bytes)>,
}

impl Parts {
    pub(super) fn position(&self) -> Position {
        Position { term: self.first.term, index: self.first.head.index }
    }

    pub(super) fn log(&self) -> LogId {
        self.first.head.log
    }

    /// The proposal as it was.
    pub(super) fn whole(&self) -> Proposal {
        let position = self.position();
        let mut bytes = front(self.log(), position, self.commit, self.records.len());
        // Where the record is whose payload those of kind Again have.
        let mut entry = 0;
        for (header, payload) in &self.records {
            let start = bytes.len();
            if header.kind == RecordKind::Again {
                put_again(&mut bytes, header.term, &header.head, start - entry);
            } else {
                put_record(&mut bytes, header.kind, header.term, &header.head, payload);
            }
            entry = if header.kind == RecordKind::Entry { start } else { entry };
        }
        Proposal { position, bytes: bytes.into() }
    }

    pub(super) fn records(&self) -> &[(Header, Bytes)] {
        &self.records
    }

    pub(super) fn changes(&self) -> Vec<LogChange> {
        let mut changes = Vec::with_capacity(self.records.len() + 1);
        changes.push(proposed(&self.first, self.commit));
        self.records.iter().for_each(|(header, payload)| add_change(&mut changes, 1, header, payload));
        count_changes(&mut changes, 0);
        changes
    }
}

/// Puts proposals together again while records are read in order.
#[derive(Debug, Default)]
pub(super) struct Assembly(Option<Parts>);

/// What a record is, among others.
#[derive(Debug)]
pub(super) enum Assembled {
    /// Of no proposal.
    Alone,
    Unfinished,
    /// The last of a proposal.
    Whole(Parts),
}

impl Assembly {
    pub(super) fn take(&mut self, header: &Header, payload: &Bytes) -> Assembled {
        let parts = match self.0.take() {
            _ if header.kind == RecordKind::Proposal => {
                let (missing, commit) = numbers(payload).unwrap_or_default();
                Parts { first: *header, commit, missing, records: Vec::new() }
            }
            Some(mut parts) if is_part(parts.log(), header) => {
                parts.records.push((*header, payload.clone()));
                parts.missing -= 1;
                parts
            }
            // Where another begins before its end, something between them was lost.
            Some(_) | None => return Assembled::Alone,
        };
        if parts.missing == 0 {
            return Assembled::Whole(parts);
        }
        self.0 = Some(parts);
        Assembled::Unfinished
    }
}

/// Adds what a proposal does to the list of changes.
pub(super) fn add_changes(changes: &mut Vec<LogChange>, proposal: &Proposal) {
    let start = changes.len();
    for (header, payload) in proposal.records() {
        if header.kind == RecordKind::Proposal {
            changes.push(proposed(&header, numbers(payload).map_or(0, |(_, commit)| commit)));
        } else {
            add_change(changes, start + 1, &header, payload);
        }
    }
    count_changes(changes, start);
}

/// Adds what a record does; consecutive entries behind `start` are one change.
pub(super) fn add_change(changes: &mut Vec<LogChange>, start: usize, header: &Header, payload: &[u8]) {
    let (log, index) = (header.head.log, header.head.index);
    let change = match header.kind {
        RecordKind::Entry | RecordKind::Again => {
            let length = header.length as u64;
            if let Some(LogChange::Appended { log: same, range, bytes }) =
                changes.get_mut(start..).and_then(<[_]>::last_mut)
                && *same == log
                && range.last + 1 == index
            {
                range.last = index;
                *bytes += length;
                return;
            }
            LogChange::Appended { log, range: Range { first: index, last: index }, bytes: length }
        }
        RecordKind::Settled => {
            changes.extend(ranges(payload).map(|range| LogChange::Settled { log, range }));
            return;
        }
        RecordKind::Delivered => LogChange::Delivered { log, index },
        RecordKind::Dropped => LogChange::Dropped { log },
        RecordKind::Promise => {
            let admission = payload.first_chunk().map_or(0, |admission| u64::from_le_bytes(*admission));
            LogChange::Promised { log, promise: Promise { term: header.term, candidate: index, admission } }
        }
        RecordKind::Members => LogChange::Members { log, members: Bytes::copy_from_slice(payload) },
        RecordKind::Cut => LogChange::Cut { log, from: index },
        RecordKind::Installed => match Outcome::read(payload) {
            Some(outcome) => LogChange::Installed { log, outcome: Box::new(outcome) },
            None => return,
        },
        RecordKind::Proposal | RecordKind::Reference | RecordKind::Payload => return,
    };
    changes.push(change);
}

/// The ranges in the payload of a record of kind Settled.
pub(super) fn ranges(payload: &[u8]) -> impl Iterator<Item = Range> {
    payload.as_chunks::<16>().0.iter().map(|pair| {
        let number = |half: &[u8]| half.try_into().map_or(0, u64::from_le_bytes);
        let (first, last) = pair.split_at(8);
        Range { first: number(first), last: number(last) }
    })
}

/// The first record.
fn front(log: LogId, position: Position, commit: u64, records: usize) -> Vec<u8> {
    let mut payload = [0; FRONT];
    payload[..4].copy_from_slice(&(records as u32).to_le_bytes());
    payload[4..].copy_from_slice(&commit.to_le_bytes());
    let mut bytes = Vec::new();
    let head: Head = control(log, position.index);
    put_record(&mut bytes, RecordKind::Proposal, position.term, &head, &payload);
    bytes
}

/// How many records follow the first, and what it says is committed.
fn numbers(payload: &[u8]) -> Option<(usize, u64)> {
    let (count, commit) = payload.first_chunk::<FRONT>()?.split_at(4);
    Some((u32::from_le_bytes(count.try_into().ok()?) as usize, u64::from_le_bytes(commit.try_into().ok()?)))
}

fn count(first: &Header, bytes: &[u8]) -> Option<usize> {
    let payload = bytes.get(first.payload_start..first.length)?;
    numbers(payload).filter(|_| first.kind == RecordKind::Proposal).map(|(count, _)| count)
}

fn proposed(first: &Header, commit: u64) -> LogChange {
    let position = Position { term: first.term, index: first.head.index };
    LogChange::Proposed(Proposed { log: first.head.log, position, commit, changes: 0 })
}

fn count_changes(changes: &mut [LogChange], start: usize) {
    let count = changes.len() - start - 1;
    if let Some(LogChange::Proposed(proposed)) = changes.get_mut(start) {
        proposed.changes = count;
    }
}

/// Whether a record can be part of a proposal of the group with this log.
fn is_part(group: LogId, header: &Header) -> bool {
    let log = header.head.log;
    match header.kind {
        RecordKind::Members => log == group,
        RecordKind::Dropped => log != group && log.group() == group,
        RecordKind::Entry | RecordKind::Again | RecordKind::Settled | RecordKind::Delivered => log.group() == group,
        RecordKind::Proposal | RecordKind::Promise | RecordKind::Cut | RecordKind::Installed => false,
        RecordKind::Reference | RecordKind::Payload => false,
    }
}
