//! Chunks of streams as the log keeps them: each is the payload of one entry, whose index is the offset behind its last message.
//!
//! ```text
//! version u8 | kind u8 | reserved u16 | messages u32 | offset of the first u64
//! for each message: exchange length u8 | key length u8 | 1 if its body is behind all of them u8 | reserved u8
//!                   | properties length u32 | body length u32 | exchange, key, properties, body
//! the other bodies, in order
//! ```
//! Where clients of the stream protocol wrote, the reserved u16 says whether some have no filter value, and what follows is:
//! ```text
//! entries u16 | reserved u16 | hashes of filter values u32 | each u64 | the entries as they came
//! ```
//! All numbers are little-endian.

use std::sync::Arc;

use bytes::Bytes;

use crate::log::{Batch, Head, Log, LogError, LogId, Stored};
use crate::model::ids::{QueueId, Timestamp};
use crate::model::message::{Body, Envelope, Message, Properties, PropertiesError};
use crate::model::narrow::narrow;
use crate::model::stream::FilterValues;
use crate::queue::stream::{Chunk, Content, Found, Packed, Sought, Wanted};

/// The version this code writes, and the newest it reads.
const VERSION: u8 = 1;
/// As clients of AMQP 0-9-1 publish.
const MESSAGES: u8 = 0;
/// As clients of the stream protocol do.
const PACKED: u8 = 1;
const PREFIX_LENGTH: usize = 16;
const MESSAGE_PREFIX_LENGTH: usize = 12;
/// Bytes that are read at once for readers that are behind.
pub(super) const READ_BYTES: u64 = 1 << 20;
/// What was read is made chunks of until they take so many times the bytes that were asked for: small messages take much more in memory.
const GROWTH_MAX: u64 = 4;
/// Bytes of entries that keep the buffer they were read in: readers are done with all that was read together at about the same time.
const SHARED_ENTRIES_MIN: usize = 32 * 1024;

/// Why an entry is no chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ChunkError {
    #[error("the entry is cut off")]
    Short,
    #[error("the entry has version {0} and kind {1}, and this broker knows version {VERSION} and kinds up to {PACKED}")]
    Unknown(u8, u8),
    #[error("the entry's index does not fit what is in it")]
    Misplaced,
    #[error(transparent)]
    Properties(#[from] PropertiesError),
}

/// Appends a chunk as an entry; bytes that it takes.
pub(super) fn append(batch: &mut Batch, stream: QueueId, chunk: &Chunk) -> u64 {
    let before = batch.length();
    let head = Head {
        log: LogId(stream.0),
        index: chunk.end(),
        time: chunk.time().0,
        // The log knows the earliest of many entries without reading them.
        deadline: chunk.time().0,
        cost: u32::try_from(chunk.bytes()).unwrap_or(u32::MAX),
        class: 0,
        transient: false,
        of_stream: true,
    };
    let mut prefix = [0; PREFIX_LENGTH];
    prefix[0] = VERSION;
    prefix[4..8].copy_from_slice(&length_bytes(usize::try_from(chunk.end() - chunk.first()).unwrap_or(usize::MAX)));
    prefix[8..].copy_from_slice(&chunk.first().to_le_bytes());
    match chunk.content() {
        Content::Messages(messages) => append_messages(batch, &head, &prefix, messages),
        Content::Packed(packed) => {
            (prefix[1], prefix[2]) = (PACKED, packed.values.has_unfiltered.into());
            let mut more = packed.count.to_le_bytes().to_vec();
            more.extend_from_slice(&[0, 0]);
            more.extend_from_slice(&length_bytes(packed.values.hashes.len()));
            packed.values.hashes.iter().for_each(|hash| more.extend_from_slice(&hash.to_le_bytes()));
            batch.append(&head, &[&prefix, &more], &packed.pieces);
        }
    }
    (batch.length() - before) as u64
}

fn append_messages(batch: &mut Batch, head: &Head, prefix: &[u8], messages: &[Message]) {
    let prefixes: Vec<[u8; MESSAGE_PREFIX_LENGTH]> = messages.iter().map(message_prefix).collect();
    let mut parts: Vec<&[u8]> = Vec::with_capacity(1 + 2 * messages.len());
    parts.push(prefix);
    for (prefix, message) in prefixes.iter().zip(messages) {
        parts.extend([&prefix[..], message.head().0]);
    }
    let mut large = Vec::new();
    for message in messages {
        if let Body::Slices(slices) = message.body() {
            large.extend_from_slice(slices);
        }
    }
    batch.append(head, &parts, &large);
}

fn message_prefix(message: &Message) -> [u8; MESSAGE_PREFIX_LENGTH] {
    let (_, [key_start, properties_start, body_start]) = message.head();
    let mut prefix = [0; MESSAGE_PREFIX_LENGTH];
    prefix[0] = narrow(key_start, "the name of an exchange is a short string");
    prefix[1] = narrow(properties_start - key_start, "a routing key is a short string");
    prefix[2] = u8::from(matches!(message.body(), Body::Slices(_)));
    prefix[4..8].copy_from_slice(&length_bytes(body_start - properties_start));
    prefix[8..].copy_from_slice(&length_bytes(message.body_length()));
    prefix
}

/// The index of the entry before this one, which is the offset of its first message. None for a version that is not known.
#[must_use]
pub fn predecessor(stored: &Stored) -> Option<u64> {
    let [version, _, _, _, _, _, _, _, first @ ..] = *stored.payload.first_chunk::<PREFIX_LENGTH>()?;
    (version == VERSION).then(|| u64::from_le_bytes(first))
}

/// The chunk of an entry. `scratch` is a reused buffer.
pub(super) fn read(stored: &Stored, scratch: &mut Vec<u8>) -> Result<Chunk, ChunkError> {
    let (prefix, rest) = stored.payload.split_first_chunk::<PREFIX_LENGTH>().ok_or(ChunkError::Short)?;
    let [version, kind, has_unfiltered, _, c0, c1, c2, c3, first @ ..] = *prefix;
    let (count, first) = (u32::from_le_bytes([c0, c1, c2, c3]), u64::from_le_bytes(first));
    if count == 0 || first.checked_add(count.into()) != Some(stored.head.index) {
        return Err(ChunkError::Misplaced);
    }
    let content = match (version, kind) {
        (VERSION, MESSAGES) => Content::Messages(read_messages(stored, rest, count, scratch)?),
        (VERSION, PACKED) => Content::Packed(read_packed(stored, rest, count, has_unfiltered != 0)?),
        _ => return Err(ChunkError::Unknown(version, kind)),
    };
    Ok(Chunk::new(first, Timestamp(stored.head.time), content))
}

fn read_packed(stored: &Stored, rest: &[u8], messages: u32, has_unfiltered: bool) -> Result<Packed, ChunkError> {
    let ([c0, c1, _, _, h0, h1, h2, h3], rest) = rest.split_first_chunk::<8>().ok_or(ChunkError::Short)?;
    let length = usize::try_from(u32::from_le_bytes([*h0, *h1, *h2, *h3])).unwrap_or(usize::MAX).saturating_mul(8);
    let (hashes, entries) = rest.split_at_checked(length).ok_or(ChunkError::Short)?;
    let hashes = hashes.as_chunks::<8>().0.iter().map(|hash| u64::from_le_bytes(*hash)).collect();
    Ok(Packed {
        // What was read with a few is not to stay in memory for their sake.
        pieces: vec![match entries.len() {
            SHARED_ENTRIES_MIN.. => stored.payload.slice_ref(entries),
            _ => Bytes::copy_from_slice(entries),
        }],
        count: u16::from_le_bytes([*c0, *c1]),
        messages,
        values: FilterValues { hashes, has_unfiltered },
    })
}

fn read_messages(
    stored: &Stored,
    mut rest: &[u8],
    count: u32,
    scratch: &mut Vec<u8>,
) -> Result<Vec<Message>, ChunkError> {
    let mut parts = Vec::new();
    for _ in 0..count {
        let (part, behind) = Part::read(rest)?;
        parts.push(part);
        rest = behind;
    }
    let mut messages = Vec::with_capacity(parts.len());
    for part in parts {
        let mut body = part.body;
        if let Some(length) = part.behind {
            (body, rest) = rest.split_at_checked(length).ok_or(ChunkError::Short)?;
        }
        let properties = Properties::parse(part.properties)?;
        let mut message = Message::out_of(&stored.payload, scratch, part.envelope, &properties, body);
        message.set_arrived(Timestamp(stored.head.time));
        messages.push(message);
    }
    Ok(messages)
}

/// A message in an entry.
struct Part<'a> {
    envelope: Envelope<'a>,
    properties: &'a [u8],
    body: &'a [u8],
    /// The length of its body, if that is behind all messages.
    behind: Option<usize>,
}

impl<'a> Part<'a> {
    fn read(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), ChunkError> {
        let (prefix, rest) = bytes.split_first_chunk::<MESSAGE_PREFIX_LENGTH>().ok_or(ChunkError::Short)?;
        let [exchange, key, is_behind, _, p0, p1, p2, p3, b0, b1, b2, b3] = *prefix;
        let length = |bytes| usize::try_from(u32::from_le_bytes(bytes)).unwrap_or(usize::MAX);
        let (properties, body) = (length([p0, p1, p2, p3]), length([b0, b1, b2, b3]));
        let behind = (is_behind != 0).then_some(body);
        let (exchange, rest) = rest.split_at_checked(exchange.into()).ok_or(ChunkError::Short)?;
        let (routing_key, rest) = rest.split_at_checked(key.into()).ok_or(ChunkError::Short)?;
        let (properties, rest) = rest.split_at_checked(properties).ok_or(ChunkError::Short)?;
        let inline = if behind.is_some() { 0 } else { body };
        let (body, rest) = rest.split_at_checked(inline).ok_or(ChunkError::Short)?;
        Ok((Self { envelope: Envelope { exchange, routing_key }, properties, body, behind }, rest))
    }
}

/// Reads what a stream wants; of chunks, about so many bytes. Waits for the disk.
///
/// # Errors
///
/// When the disk refuses.
pub(super) fn find(log: &Log, stream: QueueId, wanted: Wanted, bytes: u64) -> Result<(Found, u64), LogError> {
    match wanted {
        Wanted::Chunks { from } => {
            let chunks = read_from(log, stream, from, bytes)?;
            let messages = chunks.iter().map(|chunk| chunk.end() - chunk.first()).sum();
            Ok((Found::Chunks { from, chunks }, messages))
        }
        Wanted::Since { consumer, time, from, to } => {
            let offset = since(log, stream, time, (from, to))?;
            Ok((Found::Since { consumer, time, offset }, 0))
        }
        Wanted::Start { connection, number, sought, from, to } => {
            let offset = match sought {
                Sought::Since(time) => since(log, stream, time, (from, to))?,
                Sought::With(offset) => read_from(log, stream, offset, 1)?.first().map_or(to, |chunk| chunk.first()),
            };
            Ok((Found::Start { connection, number, sought, offset }, 0))
        }
    }
}

/// Where the first chunk begins that was written at a time or later, from an offset on and before another, `to`; `to` if there is none.
pub(super) fn since(log: &Log, stream: QueueId, time: Timestamp, (from, to): (u64, u64)) -> Result<u64, LogError> {
    let (mut low, mut high, mut offset) = (from, to, to);
    while low < high {
        let middle = low + (high - low) / 2;
        match read_from(log, stream, middle, 1)?.first().filter(|chunk| chunk.first() < high) {
            Some(chunk) if chunk.time() < time => low = chunk.end(),
            Some(chunk) => (high, offset) = (middle.min(chunk.first()), chunk.first()),
            None => high = middle,
        }
    }
    Ok(offset)
}

/// Chunks of a stream from the one on that has an offset: about so many bytes of them, and at least one if there is any. Waits for the
/// disk.
///
/// # Errors
///
/// When the disk refuses, or something is damaged that other nodes have.
pub fn read_from(log: &Log, stream: QueueId, offset: u64, bytes_max: u64) -> Result<Vec<Arc<Chunk>>, LogError> {
    let read = log.read_from(LogId(stream.0), offset + 1, bytes_max)?;
    super::tell(&read.reports);
    let (mut chunks, mut scratch) = (Vec::with_capacity(read.entries.len()), Vec::new());
    let mut memory = 0;
    for entry in &read.entries {
        if memory > bytes_max.saturating_mul(GROWTH_MAX) {
            break;
        }
        match self::read(entry, &mut scratch) {
            Ok(chunk) => {
                memory += chunk.memory();
                chunks.push(Arc::new(chunk));
            }
            Err(error) => {
                tracing::error!(log_id = stream.0, index = entry.head.index, %error, "a part of a stream is unreadable");
            }
        }
    }
    Ok(chunks)
}

fn length_bytes(length: usize) -> [u8; 4] {
    narrow::<_, u32>(length, "a message and its properties are below 4 GiB").to_le_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::log::memory::MemoryDisk;
    use crate::log::{Keeping, Options, SyncMode};

    fn message(key: &str, body: &[u8]) -> Message {
        let envelope = Envelope { exchange: b"x", routing_key: key.as_bytes() };
        Message::new(&mut Vec::new(), envelope, &Properties::default(), body)
    }

    fn contents(chunk: &Chunk) -> Vec<(Vec<u8>, Vec<u8>)> {
        let body = |message: &Message| match message.body() {
            Body::Inline(bytes) => bytes.to_vec(),
            Body::Slices(slices) => slices.concat(),
        };
        let Content::Messages(messages) = chunk.content() else { panic!("{chunk:?}") };
        messages.iter().map(|message| (message.routing_key().to_vec(), body(message))).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn chunks_come_back_as_they_were(
            messages in vec(("[a-z]{0,9}", prop_oneof![0usize..40, 4000usize..4200, 60_000usize..70_000]), 1..20),
            first in 0u64..1000,
        ) {
            let options =
                Options { sync: SyncMode::Always, wal_file_bytes: 1 << 20, segment_bytes: 1 << 22, stream_bytes: 32 * 1024, keeping: Keeping::USUAL, reserve_bytes: 0 };
            let opened = Log::open(Arc::new(MemoryDisk::new()), options).unwrap();
            let (log, mut writer) = (opened.log, opened.writer);
            let messages: Vec<Message> =
                messages.iter().map(|(key, length)| message(key, &vec![key.len() as u8; *length])).collect();
            let chunk = Chunk::new(first, Timestamp(7), Content::Messages(messages));
            let mut batch = Batch::default();
            let bytes = append(&mut batch, QueueId(5), &chunk);
            prop_assert!(bytes >= chunk.bytes());
            writer.commit(&[&batch]).unwrap();
            log.seal();
            while log.maintain().unwrap().worked {}
            writer.commit(&[&{
                let mut other = Batch::default();
                other.delivered(LogId(5), 0);
                other
            }]).unwrap();
            while log.maintain().unwrap().worked {}
            for offset in [first, chunk.end() - 1] {
                let read = read_from(&log, QueueId(5), offset, 1).unwrap();
                prop_assert_eq!(read.len(), 1);
                prop_assert_eq!((read[0].first(), read[0].end(), read[0].time()), (first, chunk.end(), Timestamp(7)));
                prop_assert_eq!(contents(&read[0]), contents(&chunk));
            }
            prop_assert!(read_from(&log, QueueId(5), chunk.end(), 1).unwrap().is_empty());
        }
    }

    #[test]
    fn entries_come_back_as_they_were() {
        let values = FilterValues::from_iter([&b"a"[..], b""]);
        let pieces = vec![Bytes::from_static(b"\0\0\0\x01a"), Bytes::from_static(b"\0\0\0\x01b")];
        let packed = Packed { pieces, count: 2, messages: 2, values };
        let mut batch = Batch::default();
        append(&mut batch, QueueId(5), &Chunk::new(3, Timestamp(7), Content::Packed(packed.clone())));
        let payload =
            Bytes::from(batch.pieces().collect::<Vec<_>>().concat()).slice(crate::log::entry::HEADER_LENGTH..);
        let head = Head {
            log: LogId(5),
            index: 5,
            time: 7,
            deadline: 7,
            cost: 0,
            class: 0,
            transient: false,
            of_stream: true,
        };
        let chunk = read(&Stored { head, payload }, &mut Vec::new()).unwrap();
        let Content::Packed(found) = chunk.content() else { panic!("{chunk:?}") };
        assert_eq!((chunk.first(), found.pieces.concat()), (3, packed.pieces.concat()));
        assert_eq!((found.count, found.messages, &found.values), (2, 2, &packed.values));
    }
}
