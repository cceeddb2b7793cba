//! The one form of everything the log keeps: a header of fixed size, an area for fields that later versions add, and a
//! payload the log does not look at. The same bytes lie in the WAL and in segments.
//!
//! ```text
//!  0 checksum  u32  CRC32C of all that follows it
//!  4 length    u32  of the whole record
//!  8 version   u8   the first that has the kind
//!  9 kind      u8
//! 10 fields    u16  bytes of the area behind the header: tag u16, length u16, value, over and over; unknown tags are skipped
//! 12 class     u8   the owner's; a chunk knows whether all its entries have the same
//! 13 flags     u8   bit 0: transient; bit 1: of a stream
//! 14 reserved  u16  0
//! 16 log       u64
//! 24 index     u64
//! 32 term      u64  0 in a log of this node alone
//! 40 time      u64  when the entry was made, milliseconds since the epoch
//! 48 deadline  u64  the owner's; a chunk knows its earliest. u64::MAX is none
//! 56 cost      u32  the owner's; a chunk knows its sum
//! 60 back      u32  of kind Again: how many bytes before this record the record starts whose payload it has
//! 64 fields, payload
//! ```
//! All numbers are little-endian.

use bytes::Bytes;

use crate::model::narrow::narrow;

/// Bytes of a record's header.
pub const HEADER_LENGTH: usize = 64;
/// The newest version of records that this code reads and writes.
pub const VERSION: u8 = 3;
/// The longest record; a length above it is damage.
pub const RECORD_MAX: usize = 1 << 30;

/// A log's number: the queue's id, or [`METADATA`]. Bits 48 to 62 are the number of its group: of logs that several nodes keep
/// alike, if somebody has founded it. All logs of a broker are in the group 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LogId(pub u64);

/// The bits of a log's number that say which group it is in.
const GROUP_SHIFT: u32 = 48;
const GROUP_BITS: u64 = 0x7fff << GROUP_SHIFT;

impl LogId {
    /// What a group knows of itself: the log whose number has nothing but the group's, up to 32,767.
    #[must_use]
    pub fn of_group(number: u16) -> Self {
        let id = Self(u64::from(number) << GROUP_SHIFT);
        assert!(id.group() == id, "{number} is no group's number");
        id
    }

    /// The own log of the group that the log is in, whether there is such a group or not. A group's own log is in it, too.
    #[inline]
    #[must_use]
    pub fn group(self) -> Self {
        Self(self.0 & GROUP_BITS)
    }
}

/// The log of definitions.
pub const METADATA: LogId = LogId(1);
/// The bit of a log's number that says that it has memos about the log without that bit.
pub const MEMOS: u64 = 1 << 63;

/// What a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// An entry with its payload.
    Entry = 1,
    /// An entry whose payload is that of an earlier record of the same batch. In the WAL only.
    Again = 2,
    /// Entries of a log that are dead: the payload is pairs of u64, first and last index. In the WAL only.
    Settled = 3,
    /// Entries up to `index` may have been handed to somebody, and none above; the newest of them counts. In the WAL only.
    Delivered = 4,
    /// The log is gone with all its entries, and its number is not used again as long as the log remembers it. In the WAL
    /// only.
    Dropped = 5,
    /// The records behind it, as many as the payload says first, are one proposal of a group; `index` is its place among them.
    /// Then the payload has the highest index that was known to be committed. In the WAL only, like all that follow.
    Proposal = 6,
    /// What the member has promised: its term, and in `index` the candidate it votes for; 0 is none. The payload is nothing, or
    /// the proposal that took it in, u64.
    Promise = 7,
    /// Who belongs to the group, as the layer above writes it: in a proposal, or alone when the group is founded.
    Members = 8,
    /// Proposals from `index` on are void.
    Cut = 9,
    /// The log is now what it is elsewhere at a later proposal, see [`super::group::Outcome`].
    Installed = 10,
    /// An entry whose payload is elsewhere in the segment, since it is that of others as well: see
    /// [`super::segment::Reference`]. In segments only.
    Reference = 11,
    /// What such entries refer to; it is of no log. In segments only.
    Payload = 12,
}

impl RecordKind {
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        let plain = [Self::Entry, Self::Again, Self::Settled, Self::Delivered, Self::Dropped];
        let of_groups = [Self::Proposal, Self::Promise, Self::Members, Self::Cut, Self::Installed];
        let of_segments = [Self::Reference, Self::Payload];
        plain.into_iter().chain(of_groups).chain(of_segments).find(|kind| *kind as u8 == number)
    }

    /// The first version that has it.
    fn version(self) -> u8 {
        match self {
            Self::Entry | Self::Again | Self::Settled | Self::Delivered | Self::Dropped => 1,
            Self::Proposal | Self::Promise | Self::Members | Self::Cut | Self::Installed => 2,
            Self::Reference | Self::Payload => 3,
        }
    }

    /// Whether it is an entry as segments have them.
    pub(super) fn is_in_segments(self) -> bool {
        matches!(self, Self::Entry | Self::Reference)
    }
}

/// An entry of a log as its owner makes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub log: LogId,
    pub index: u64,
    /// Milliseconds since the epoch.
    pub time: u64,
    /// `u64::MAX` is none.
    pub deadline: u64,
    pub cost: u32,
    pub class: u8,
    /// Not to survive a restart.
    pub transient: bool,
    /// The log is a stream: it is settled from index 1 on only, and its entries share no payloads.
    pub of_stream: bool,
}

/// A record's header as read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub head: Head,
    pub kind: RecordKind,
    /// 0 in a log of this node alone.
    pub term: u64,
    /// Of the whole record, in bytes.
    pub length: usize,
    /// Bytes before the payload: header and fields.
    pub payload_start: usize,
    /// See [`Kind::Again`].
    pub back: u32,
}

/// An entry as read back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub head: Head,
    pub payload: Bytes,
}

/// Why bytes are no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("the record is cut off")]
    Short,
    #[error("the record's length is impossible")]
    Length,
    #[error("the record's checksum is wrong")]
    Checksum,
    #[error("the record has version {0}, and this broker knows versions up to {VERSION}")]
    Version(u8),
    #[error("the record is of an unknown kind {0}")]
    Kind(u8),
}

/// Writes a record's header into its first bytes, except for the checksum, which [`seal`] adds once the payload is known.
pub(crate) fn put_header(
    out: &mut Vec<u8>,
    kind: RecordKind,
    term: u64,
    head: &Head,
    payload_length: usize,
    back: u32,
) {
    let length: u32 = narrow(HEADER_LENGTH + payload_length, "messages and definitions are below 4 GiB");
    let mut header = [0; HEADER_LENGTH];
    header[4..8].copy_from_slice(&length.to_le_bytes());
    header[8] = kind.version();
    header[9] = kind as u8;
    header[12] = head.class;
    header[13] = u8::from(head.transient) | u8::from(head.of_stream) << 1;
    header[16..24].copy_from_slice(&head.log.0.to_le_bytes());
    header[24..32].copy_from_slice(&head.index.to_le_bytes());
    header[32..40].copy_from_slice(&term.to_le_bytes());
    header[40..48].copy_from_slice(&head.time.to_le_bytes());
    header[48..56].copy_from_slice(&head.deadline.to_le_bytes());
    header[56..60].copy_from_slice(&head.cost.to_le_bytes());
    header[60..64].copy_from_slice(&back.to_le_bytes());
    out.extend_from_slice(&header);
}

/// Writes a whole record.
pub(crate) fn put_record(out: &mut Vec<u8>, kind: RecordKind, term: u64, head: &Head, payload: &[u8]) {
    let start = out.len();
    out.reserve(HEADER_LENGTH + payload.len());
    put_header(out, kind, term, head, payload.len(), 0);
    out.extend_from_slice(payload);
    let checksum = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Writes a record of kind Again; the one whose payload it has begins `back` bytes before it.
pub(crate) fn put_again(out: &mut Vec<u8>, term: u64, head: &Head, back: usize) {
    let start = out.len();
    put_header(out, RecordKind::Again, term, head, 0, narrow(back, "a proposal is shorter than 4 GiB"));
    let checksum = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// The head of a record that is no entry, or of an entry of which there is nothing to say but its place.
pub(crate) fn control(log: LogId, index: u64) -> Head {
    Head { log, index, time: 0, deadline: u64::MAX, cost: 0, class: 0, transient: false, of_stream: false }
}

/// Reads and checks a record that starts `bytes`, all of it: lengths, checksum, version, kind. The version counts only when
/// the checksum is right: otherwise it is damage.
pub fn read(bytes: &[u8]) -> Result<Header, RecordError> {
    let start = bytes.first_chunk::<HEADER_LENGTH>().ok_or(RecordError::Short)?;
    let [c0, c1, c2, c3, l0, l1, l2, l3, ..] = *start;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if !(HEADER_LENGTH..=RECORD_MAX).contains(&length) {
        return Err(RecordError::Length);
    }
    let record = bytes.get(..length).ok_or(RecordError::Short)?;
    if crc32c::crc32c(record.get(4..).unwrap_or_default()) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(RecordError::Checksum);
    }
    read_header(record)
}

/// Reads a header without looking at the checksum: what it says may be wrong.
pub fn read_header(bytes: &[u8]) -> Result<Header, RecordError> {
    let header = bytes.first_chunk::<HEADER_LENGTH>().ok_or(RecordError::Short)?;
    let u32_at = |at: usize| header.get(at..at + 4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes);
    let u64_at = |at: usize| header.get(at..at + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_le_bytes);
    let length = u32_at(4) as usize;
    let fields = usize::from(u16::from_le_bytes([header[10], header[11]]));
    if length > RECORD_MAX || length < HEADER_LENGTH + fields {
        return Err(RecordError::Length);
    }
    if !(1..=VERSION).contains(&header[8]) {
        return Err(RecordError::Version(header[8]));
    }
    let kind = RecordKind::from_number(header[9]).ok_or(RecordError::Kind(header[9]))?;
    let head = Head {
        log: LogId(u64_at(16)),
        index: u64_at(24),
        time: u64_at(40),
        deadline: u64_at(48),
        cost: u32_at(56),
        class: header[12],
        transient: header[13] & 1 != 0,
        of_stream: header[13] & 2 != 0,
    };
    Ok(Header { head, kind, term: u64_at(32), length, payload_start: HEADER_LENGTH + fields, back: u32_at(60) })
}
