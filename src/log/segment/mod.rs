//! Segments: files that are written once, with entries of many logs, sorted by log, and what is known of those logs.
//!
//! ```text
//! header    magic, format version, identity: number, salt, WAL file, what it replaces; checksum
//! chunk *   head, table of its records' checksums and lengths, records (kinds Entry and Reference)
//!           between chunks: payloads that several entries share, each as a record (kind Payload)
//! footer    identity again; per log: checkpoint, chunk summaries
//! trailer   magic, format version, where the footer is, its checksum
//! ```
//! - A WAL file of which most lives is not copied: it becomes the segment's second file, as it is, beside the first by name.
//!   Those of its chunks are stretches of the WAL file in which there is little else. A segment without such a file is of
//!   version 1, with one of version 2.
//! - A payload that several entries have is in a segment once: see `shared`. A segment with such payloads is of a later version;
//!   in one with a WAL file they are where they lie there.
//! - Chunks are sorted by log, and by index within a log; a chunk has at most 256 entries and 256 KiB, or one entry;
//!   what its references lead to counts as if it was there.
//! - The footer is all that is read when the log is opened. When it is damaged it is made again from the chunks' heads and
//!   records; the checkpoints are lost then.
//! - A file has its name only when it is complete and on the disk. Its number is above those of all segments it replaces, and
//!   of two checkpoints of a log that in the segment of the higher number counts.

mod footer;
mod kept;
mod layout;
mod load;
mod name;
mod scan;
mod shared;
mod writer;

use std::io;

use roaring::RoaringTreemap;

pub(super) use self::kept::chunk_records;
pub(super) use self::layout::{Entries, Fate, Layout, SharedPayload};
pub(super) use self::load::{Load, headers, load, read_up_to};
pub use self::name::STREAMS;
use self::name::temporary_path;
pub(super) use self::name::{Name, StreamFile, number_of, part_path, path, stream_directory, wal_number_of, wal_path};
pub(super) use self::scan::Damage;
pub(super) use self::shared::{Reference, SHARED_MIN, lost_payload, payloads, shared_place};
pub(super) use self::writer::{Reading, SegmentWriter, Written};
use super::entry::LogId;
use super::group::GroupState;
use super::storage::Storage;
use super::{LogError, Report, Severity};

/// The directory of segments.
pub(super) const DIRECTORY: &str = "segments";
/// Where damaged files are kept.
pub(super) const DAMAGED: &str = "damaged";

/// The newest version of segments that this code reads and writes.
pub(super) const VERSION: u32 = 32;
/// The version of those without a WAL file. One with a WAL file is one more; with checkpoints of groups its footer is of two
/// more, with shared payloads of four more, with something abridged of eight more, with checkpoints of streams that have files
/// of sixteen more.
const PLAIN_VERSION: u32 = 1;
const GROUPS: u32 = 2;
const SHARED: u32 = 4;
const ABRIDGED: u32 = 8;
const STREAM_FILES: u32 = 16;
/// Entries a chunk has at most.
pub(super) const CHUNK_ENTRIES: usize = 256;
/// Bytes of records a chunk has at most, unless it has one.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;

const HEADER_MAGIC: &[u8; 8] = b"WarrenSG";
const TRAILER_MAGIC: &[u8; 8] = b"WarrenSF";
const CHUNK_MAGIC: u32 = u32::from_le_bytes(*b"WChk");

/// Bytes of a chunk's head, of a record in its table, of the trailer.
const CHUNK_HEAD: usize = 48;
const TABLE_ENTRY: usize = 8;
const TRAILER: usize = 40;

/// What the operator has to know of a damaged chunk.
pub(super) fn damage_report(name: impl Into<Name>, log: LogId, place: &ChunkPlace, damage: Damage) -> Report {
    let (path, offset) = (part_path(name, place.part), place.offset + damage.offset as u64);
    let (lost, first, last, log) = (damage.lost, place.first, place.last, log.0);
    let text = format!(
        "{path}: damaged at byte {offset}: {lost} of the entries {first} to {last} of log {log} cannot be read"
    );
    Report { severity: if lost == 0 { Severity::Notice } else { Severity::Loss }, text }
}

/// Makes durable that a file has moved between the directory of segments and this path.
pub(super) fn sync_both(disk: &dyn Storage, path: &str) -> Result<(), LogError> {
    let other = Some(path.rsplit_once('/').map_or("", |(directory, _)| directory)).filter(|other| *other != DIRECTORY);
    let synced = [DIRECTORY].into_iter().chain(other).try_for_each(|directory| disk.sync_directory(directory));
    synced.map_err(|error| LogError::Io { path: path.to_owned(), action: "sync", error })
}

/// Puts a damaged segment where it can be looked at, durably.
pub(super) fn keep_damaged(disk: &dyn Storage, number: u64) -> Result<(), LogError> {
    for path in [path(number), wal_path(number)] {
        let name = path.rsplit('/').next().unwrap_or_default();
        if let Err(error) = disk.rename(&path, &format!("{DAMAGED}/{name}"))
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(LogError::Io { path, action: "move", error });
        }
    }
    let synced = disk.sync_directory(DAMAGED).and_then(|()| disk.sync_directory(DIRECTORY));
    synced.map_err(|error| LogError::Io { path: path(number), action: "move", error })
}

/// Removes segments' files, durably. A WAL file goes after the file that names what is in it: one that is left alone is
/// known to be of no use, since the segments say up to where the WAL is in them.
pub(super) fn remove(disk: &dyn Storage, numbers: &[u64]) -> Result<(), LogError> {
    let failed = |path: String, action| move |error| LogError::Io { path, action, error };
    for number in numbers {
        unless_gone(disk.remove(&path(*number))).map_err(failed(path(*number), "remove"))?;
    }
    disk.sync_directory(DIRECTORY).map_err(failed(DIRECTORY.to_owned(), "sync"))?;
    let mut removed = false;
    for number in numbers {
        match disk.remove(&wal_path(*number)) {
            Ok(()) => removed = true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(wal_path(*number), "remove")(error)),
        }
    }
    if removed {
        disk.sync_directory(DIRECTORY).map_err(failed(DIRECTORY.to_owned(), "sync"))?;
    }
    Ok(())
}

/// That a file is not there is no reason to fail.
pub(super) fn unless_gone(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// What a segment says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) number: u64,
    /// The WAL file whose entries it took; 0 is none.
    pub(super) wal: u64,
    /// WAL files up to this sequence number are in segments.
    pub(super) flushed: u64,
    /// The segments it replaces.
    pub(super) replaces: Vec<u64>,
    /// In each chunk's head, so that no payload can pass for a chunk.
    pub(super) salt: u32,
    /// The WAL file whose entries it took is part of it.
    pub(super) keeps_wal: bool,
}

/// What is known of a log at some moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Checkpoint {
    pub(super) next_index: u64,
    pub(super) delivered: u64,
    /// It speaks of indexes up to this one.
    pub(super) through: u64,
    /// `live` is complete up to this one. Of those above it has the last alone: see `abridged`.
    pub(super) listed: u64,
    pub(super) live: RoaringTreemap,
    pub(super) group: Option<Box<GroupState>>,
    /// Of a stream that has had files of its own.
    pub(super) filed: Option<Filed>,
}

/// Which entries of a stream are in its own files: those above `dead`, up to `through`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Filed {
    pub(super) dead: u64,
    pub(super) through: u64,
}

impl Checkpoint {
    /// Bytes that its live set takes in a footer.
    pub(super) fn set_bytes(&self) -> u64 {
        if self.live.is_empty() { 0 } else { self.live.serialized_size() as u64 }
    }

    pub(super) fn is_abridged(&self) -> bool {
        self.listed < self.through
    }
}

/// Which of a segment's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Part {
    #[default]
    Own,
    /// The WAL file that became part of it.
    Wal,
}

/// A chunk of a segment: records of one log that lie together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkPlace {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) offset: u64,
    /// Bytes.
    pub(super) length: u32,
    /// Bytes of the segment that are there for its entries: of a payload that others have as well, only their part.
    pub(super) weight: u32,
    /// Bytes of the payloads that its references lead to.
    pub(super) referred: u32,
    /// Entries, live or dead.
    pub(super) count: u16,
    pub(super) part: Part,
}

impl ChunkPlace {
    /// Bytes that are read for its entries.
    pub(super) fn read_length(&self) -> u64 {
        u64::from(self.length) + u64::from(self.referred)
    }

    /// Whether some of its entries share their payloads with others.
    pub(super) fn shares(&self) -> bool {
        self.weight != self.length
    }
}

/// What a footer says of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkSummary {
    pub(super) place: ChunkPlace,
    pub(super) cost: u64,
    pub(super) deadline: u64,
    /// Of all entries, unless it is mixed.
    pub(super) class: u8,
    pub(super) mixed: bool,
    /// Some entries are transient.
    pub(super) transient: bool,
}

/// What a footer says of a log.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct LogFooter {
    pub(super) log: LogId,
    pub(super) checkpoint: Option<Checkpoint>,
    /// What older segments have of the log is void.
    pub(super) dropped: bool,
    /// Ascending.
    pub(super) chunks: Vec<ChunkSummary>,
    /// What checkpoints leave out: the indexes that lived in its chunks, and the one before each chunk. Mostly empty.
    pub(super) members: RoaringTreemap,
}

impl LogFooter {
    pub(super) fn new(log: LogId) -> Self {
        Self { log, checkpoint: None, dropped: false, chunks: Vec::new(), members: RoaringTreemap::new() }
    }
}

/// All that a segment has but its records.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Footer {
    pub(super) identity: Identity,
    /// Ascending.
    pub(super) logs: Vec<LogFooter>,
    /// Bytes of the file.
    pub(super) file_length: u64,
    /// Bytes of the WAL file that is part of it.
    pub(super) wal_length: u64,
    /// It had to be made again, or something else in the file is damaged.
    pub(super) damaged: bool,
}
