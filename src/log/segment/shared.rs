//! Payloads that several entries of a segment have: each is there once, and the entries refer to it. A reference never leads
//! out of its segment.
//!
//! ```text
//! what a record of kind Reference has for a payload
//!  0 part     u8   0: the segment's own file; 1: the WAL file that is part of it
//!  1 reserved 3 bytes
//!  4 length   u32  of the payload
//!  8 offset   u64  where in the file the payload begins
//! 16 checksum u32  CRC32C of the payload
//! 20 sharers  u32  entries that had the payload when this was written
//! ```

use std::ops;
use std::sync::Arc;

use bytes::Bytes;

use super::footer::{u32_at, u64_at};
use super::load::read_up_to;
use super::{ChunkPlace, Part, part_path};
use crate::log::entry::{HEADER_LENGTH, Header, LogId, RecordKind};
use crate::log::storage::File;
use crate::log::{LogError, Report, Severity};
use crate::model::narrow::narrow;

/// Shorter payloads are copied for each entry: a reference would save little, and cost a look elsewhere.
pub(in crate::log) const SHARED_MIN: usize = 512;
/// Bytes of a reference.
const REFERENCE: usize = 24;
/// Payloads that are so close to each other, in bytes, are read together.
const GAP_MAX: u64 = 16 * 1024;
/// Bytes of payloads that are read together: whoever keeps one of them may keep all.
const READ_BYTES: u64 = 1 << 20;

/// Where a payload is that entries share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct Reference {
    pub(in crate::log) part: Part,
    /// Of the payload, in the file.
    pub(in crate::log) offset: u64,
    pub(in crate::log) length: u32,
    checksum: u32,
    sharers: u32,
}

impl Reference {
    /// Refers to a payload that begins at an offset; `sharers` entries have it.
    pub(in crate::log) fn new(part: Part, offset: u64, payload: &[u8], sharers: u32) -> Self {
        let length = narrow(payload.len(), "a record is shorter than 4 GiB");
        Self { part, offset, length, checksum: crc32c::crc32c(payload), sharers }
    }

    /// That of a record, all of which is in `record`; none when it is no reference.
    pub(in crate::log) fn of(header: &Header, record: &[u8]) -> Option<Self> {
        let bytes = record.get(header.payload_start..).filter(|_| header.kind == RecordKind::Reference)?;
        let part = match bytes.first()? {
            0 => Part::Own,
            1 => Part::Wal,
            _ => return None,
        };
        let (length, offset) = (u32_at(bytes, 4)?, u64_at(bytes, 8)?);
        Some(Self { part, offset, length, checksum: u32_at(bytes, 16)?, sharers: u32_at(bytes, 20)? })
    }

    pub(super) fn bytes(&self) -> [u8; REFERENCE] {
        let mut bytes = [0; REFERENCE];
        bytes[0] = match self.part {
            Part::Own => 0,
            Part::Wal => 1,
        };
        bytes[4..8].copy_from_slice(&self.length.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.offset.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.checksum.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.sharers.to_le_bytes());
        bytes
    }

    /// The bytes of the payload's record that are there for one of those who have it.
    pub(in crate::log) fn share(&self) -> u32 {
        self.length.saturating_add(HEADER_LENGTH as u32).div_ceil(self.sharers.max(1))
    }

    /// Where the payload ends.
    pub(super) fn end(&self) -> u64 {
        self.offset.saturating_add(u64::from(self.length))
    }
}

/// Where the payload of a record in a chunk is, if others may have it: what a reference leads to, or what a WAL file has that references
/// lead to. `bytes` are those of the chunk.
pub(in crate::log) fn shared_place(
    header: &Header,
    chunk: &ChunkPlace,
    bytes: &[u8],
    record: ops::Range<usize>,
) -> Option<(Part, u64)> {
    if let Some(reference) = Reference::of(header, &bytes[record.clone()]) {
        return Some((reference.part, reference.offset));
    }
    let payload = record.start + header.payload_start..record.end;
    let may_be_shared = chunk.shares() && chunk.part == Part::Wal && payload.len() >= SHARED_MIN;
    may_be_shared.then_some((Part::Wal, chunk.offset + payload.start as u64))
}

/// Reads the payloads that references of the segment `number` lead to, those that lie together at once. None for one that is
/// not as it was written. `open` gives the segment's files, none for one that is missing.
pub(in crate::log) fn payloads(
    number: u64,
    references: &[Reference],
    open: &mut dyn FnMut(Part) -> Result<Option<Arc<dyn File>>, LogError>,
) -> Result<Vec<Option<Bytes>>, LogError> {
    let mut payloads = vec![None; references.len()];
    let mut order: Vec<(usize, Reference)> = references.iter().copied().enumerate().collect();
    order.sort_unstable_by_key(|(_, reference)| (reference.part, reference.offset));
    let mut rest = &order[..];
    while let Some((_, head)) = rest.first() {
        let mut end = head.end();
        let follows = |(_, next): &&(usize, Reference)| {
            let is_near = next.part == head.part && next.offset <= end.saturating_add(GAP_MAX);
            let reach = end.max(next.end());
            let fits = reach == end || reach - head.offset <= READ_BYTES;
            end = if is_near && fits { reach } else { end };
            is_near && fits
        };
        let (together, behind) = rest.split_at(1 + rest[1..].iter().take_while(follows).count());
        rest = behind;
        let Some(file) = open(head.part)? else { continue };
        let length = usize::try_from(end - head.offset).unwrap_or(usize::MAX);
        let failed = |error| LogError::Io { path: part_path(number, head.part), action: "read", error };
        let bytes = Bytes::from(read_up_to(&file, head.offset, length).map_err(failed)?);
        let wanted: u64 = together.iter().map(|(_, reference)| u64::from(reference.length)).sum();
        // What lies between them is not to be kept in memory with them.
        let is_sparse = wanted < bytes.len() as u64 / 2;
        for (place, reference) in together {
            let from = (reference.offset - head.offset) as usize;
            let found = bytes.get(from..from.saturating_add(reference.length as usize));
            let found = found.filter(|payload| crc32c::crc32c(payload) == reference.checksum);
            let keep = |payload| if is_sparse { Bytes::copy_from_slice(payload) } else { bytes.slice_ref(payload) };
            payloads[*place] = found.map(keep);
        }
    }
    Ok(payloads)
}

/// What there is to say of an entry whose payload is not as it was written.
pub(in crate::log) fn lost_payload(log: LogId, index: u64, segment: u64, reference: &Reference) -> Report {
    let (path, offset) = (part_path(segment, reference.part), reference.offset);
    let text =
        format!("{path}: damaged at byte {offset}: the payload of entry {index} of log {} cannot be read", log.0);
    Report { severity: Severity::Loss, text }
}
