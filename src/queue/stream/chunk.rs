//! Messages that came to a stream together: they are written, read and kept in memory as one. They stay in the form in which they
//! came; readers of the other kind get them in theirs, which is made when the first of them comes.

use std::sync::OnceLock;

use bytes::Bytes;

use super::amqp10;
use crate::model::ids::Timestamp;
use crate::model::message::Message;
use crate::model::narrow::narrow;
use crate::model::stream::{ChunkDelivery, Entries, FilterValues};

/// The first byte of an entry that is a batch has this bit; of others it is the highest of a length.
const BATCH: u8 = 0x80;
/// Bytes before the messages of a batch: kind, messages u16, length when unpacked u32, length u32.
const BATCH_FRONT: usize = 11;

/// Messages in one form.
#[derive(Clone, Debug)]
pub enum Content {
    /// As clients of AMQP 0-9-1 publish them.
    Messages(Vec<Message>),
    /// As clients of the stream protocol do.
    Packed(Packed),
}

/// Entries as clients of the stream protocol write and read them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packed {
    /// One behind the other.
    pub pieces: Vec<Bytes>,
    pub count: u16,
    pub messages: u32,
    pub values: FilterValues,
}

impl Packed {
    /// Takes more entries if there is room for them.
    pub(super) fn join(&mut self, entries: Entries) -> Result<(), Entries> {
        let Some(count) = self.count.checked_add(entries.count) else { return Err(entries) };
        self.count = count;
        self.messages += entries.messages;
        self.values.join(&entries.values);
        self.pieces.push(entries.bytes);
        Ok(())
    }

    /// Bytes of the entries.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len() as u64).sum()
    }
}

/// The same messages in the other form.
#[derive(Clone, Debug)]
struct Unpacked {
    /// Each with its place in the chunk: of packed batches there are none.
    messages: Vec<(u32, Message)>,
    memory: u64,
}

/// See the module's documentation.
#[derive(Clone, Debug)]
pub struct Chunk {
    first: u64,
    time: Timestamp,
    content: Content,
    /// Messages, as offsets count them.
    count: u32,
    /// Bytes of bodies, or of entries.
    bytes: u64,
    memory: u64,
    unpacked: OnceLock<Unpacked>,
    packed: OnceLock<Packed>,
    /// Of the entries: each reader gets it.
    checksum: OnceLock<u32>,
}

impl Chunk {
    /// `first` is the offset of the first message; there is one.
    #[must_use]
    pub fn new(first: u64, time: Timestamp, content: Content) -> Self {
        let (count, bytes, memory) = match &content {
            Content::Messages(messages) => (
                narrow(messages.len(), "a turn takes fewer"),
                messages.iter().map(|message| message.body_length() as u64).sum(),
                messages.iter().map(|message| message.cost() as u64).sum(),
            ),
            Content::Packed(packed) => (packed.messages, packed.length(), packed.length()),
        };
        assert!(count > 0, "a chunk has messages");
        let (unpacked, packed, checksum) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        Self { first, time, content, count, bytes, memory, unpacked, packed, checksum }
    }

    /// The offset of its first message.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The offset behind its last message. The log knows the chunk by it.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Whether one of its messages has this offset.
    #[must_use]
    pub fn has(&self, offset: u64) -> bool {
        (self.first..self.end()).contains(&offset)
    }

    /// When it was written.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Bytes of its messages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// Bytes of memory that it takes, in both forms if there are both.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let unpacked = self.unpacked.get().map_or(0, |unpacked| unpacked.memory);
        self.memory + unpacked + self.packed.get().map_or(0, Packed::length)
    }

    /// The messages from an offset on, which is not behind its end, each with its offset.
    pub fn messages_from(&self, stream: &str, offset: u64) -> impl Iterator<Item = (u64, &Message)> {
        let skipped = usize::try_from(offset.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let (own, unpacked) = match &self.content {
            Content::Messages(messages) => (messages.get(skipped..).unwrap_or_default(), &[][..]),
            Content::Packed(packed) => {
                let unpacked = &self.unpacked.get_or_init(|| unpack(packed, stream, self.time)).messages;
                let start = unpacked.partition_point(|(place, _)| self.first + u64::from(*place) < offset);
                (&[][..], &unpacked[start..])
            }
        };
        let unpacked = unpacked.iter().map(|(place, message)| (self.first + u64::from(*place), message));
        (offset.max(self.first)..).zip(own).chain(unpacked)
    }

    /// Its entries, as clients of the stream protocol read them.
    pub(super) fn packed(&self) -> &Packed {
        match &self.content {
            Content::Packed(packed) => packed,
            Content::Messages(messages) => self.packed.get_or_init(|| pack(messages)),
        }
    }

    /// The same, to be sent, with where the last chunk of its stream begins.
    pub(super) fn delivery(&self, last_chunk: u64) -> ChunkDelivery {
        let Packed { pieces, count, messages, .. } = self.packed();
        let checksum = self.checksum.get_or_init(|| {
            let mut checksum = crc32fast::Hasher::new();
            pieces.iter().for_each(|piece| checksum.update(piece));
            checksum.finalize()
        });
        ChunkDelivery {
            first: self.first,
            last_chunk: last_chunk.max(self.first),
            time: self.time,
            count: *count,
            messages: *messages,
            checksum: *checksum,
            pieces: pieces.clone(),
        }
    }
}

fn pack(messages: &[Message]) -> Packed {
    let mut bytes = Vec::new();
    for message in messages {
        let start = bytes.len();
        bytes.extend_from_slice(&[0; 4]);
        amqp10::encode(message, &mut bytes);
        let length: u32 = narrow(bytes.len() - start - 4, "a message is far below 4 GiB");
        bytes[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
    let count = narrow(messages.len(), "a chunk has no more");
    let messages = narrow(messages.len(), "a chunk has no more");
    Packed { pieces: vec![bytes.into()], count, messages, values: FilterValues::default() }
}

fn unpack(packed: &Packed, stream: &str, time: Timestamp) -> Unpacked {
    let (mut messages, mut scratch, mut place) = (Vec::new(), Vec::new(), 0);
    let mut decode = |bytes| {
        let mut message = amqp10::decode(bytes, stream, &mut scratch);
        message.set_arrived(time);
        message
    };
    for piece in &packed.pieces {
        let mut rest = &piece[..];
        while let Some((entry, behind)) = Entry::read(rest) {
            rest = behind;
            match entry {
                Entry::Message(bytes) => {
                    messages.push((place, decode(bytes)));
                    place += 1;
                }
                Entry::Batch { count, packing: 0, mut bytes, .. } => {
                    for at in 0..u32::from(count) {
                        let Some((Entry::Message(message), behind)) = Entry::read(bytes) else { break };
                        messages.push((place + at, decode(message)));
                        bytes = behind;
                    }
                    place += u32::from(count);
                }
                // As with RabbitMQ, only clients of the stream protocol read what they have packed.
                Entry::Batch { count, .. } => place += u32::from(count),
            }
        }
    }
    let memory = messages.iter().map(|(_, message)| message.cost() as u64).sum();
    Unpacked { messages, memory }
}

/// An entry as a client of the stream protocol wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry<'a> {
    Message(&'a [u8]),
    /// Messages with their lengths, packed somehow; 0 is not at all.
    Batch {
        packing: u8,
        count: u16,
        unpacked_length: u32,
        bytes: &'a [u8],
    },
}

impl<'a> Entry<'a> {
    /// The first entry, and what follows it.
    pub(super) fn read(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let first = *bytes.first()?;
        if first & BATCH == 0 {
            let (length, rest) = bytes.split_first_chunk::<4>()?;
            let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            return Some((Self::Message(message), rest));
        }
        let ([_, c0, c1, u0, u1, u2, u3, l0, l1, l2, l3], rest) = bytes.split_first_chunk::<BATCH_FRONT>()?;
        let (bytes, rest) = rest.split_at_checked(u32::from_be_bytes([*l0, *l1, *l2, *l3]) as usize)?;
        let (count, unpacked_length) = (u16::from_be_bytes([*c0, *c1]), u32::from_be_bytes([*u0, *u1, *u2, *u3]));
        Some((Self::Batch { packing: first >> 4 & 7, count, unpacked_length, bytes }, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::message::Body;

    fn packed(bytes: &'static [u8], count: u16, messages: u32) -> Chunk {
        let (pieces, values) = (vec![Bytes::from_static(bytes)], FilterValues::default());
        Chunk::new(10, Timestamp(5), Content::Packed(Packed { pieces, count, messages, values }))
    }

    fn bodies(chunk: &Chunk, from: u64) -> Vec<(u64, Vec<u8>)> {
        let body = |message: &Message| match message.body() {
            Body::Inline(bytes) => bytes.to_vec(),
            Body::Slices(slices) => slices.concat(),
        };
        chunk.messages_from("s", from).map(|(offset, message)| (offset, body(message))).collect()
    }

    #[test]
    fn entries_are_messages_for_others() {
        // One message, two in a batch that is not packed, three that are, one more.
        let bytes = b"\0\0\0\x01a\x80\0\x02\0\0\0\x0a\0\0\0\x0a\0\0\0\x01b\0\0\0\x01c\x90\0\x03\0\0\0\x0c\0\0\0\x01?\0\0\0\x01d";
        let chunk = packed(bytes, 4, 7);
        assert_eq!(chunk.end(), 17);
        let all = [(10, b"a".to_vec()), (11, b"b".to_vec()), (12, b"c".to_vec()), (16, b"d".to_vec())];
        assert_eq!(bodies(&chunk, 10), all);
        assert_eq!(bodies(&chunk, 12), all[2..]);
        assert_eq!(bodies(&chunk, 14), all[3..]);
        let delivery = chunk.delivery(0);
        assert_eq!((delivery.count, delivery.messages, delivery.length()), (4, 7, bytes.len()));
        assert_eq!(delivery.checksum, crc32fast::hash(bytes));
    }

    #[test]
    fn what_is_cut_off_is_no_entry() {
        for bytes in [&b""[..], b"\0\0\0", b"\0\0\0\x02a", b"\x80\0\x01\0\0\0\x05\0\0\0\x05\0\0"] {
            assert_eq!(Entry::read(bytes), None);
        }
    }

    #[test]
    fn memory_counts_both_forms() {
        let chunk = packed(b"\0\0\0\x01a", 1, 1);
        assert_eq!(chunk.memory(), 5);
        let _ = chunk.messages_from("s", 0).count();
        assert!(chunk.memory() > 100);
    }
}
