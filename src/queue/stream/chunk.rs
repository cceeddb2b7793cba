//! Messages that came to a stream together: they are written, read and kept in memory as one. They stay in the form in which they
//! came. Clients of the stream protocol take whole chunks, so their form is made when the first of them comes, and kept; for clients of AMQP
//! each message is made when it is delivered, as all of a chunk may take a hundred times its bytes.

use std::borrow::Cow;
use std::sync::OnceLock;

use bytes::Bytes;

use super::amqp10;
use super::entries::{Cursor, Marks};
use crate::model::ids::Timestamp;
use crate::model::message::Message;
use crate::model::narrow::narrow;
use crate::model::stream::{CHUNK_OVERHEAD, ChunkDelivery, Entries, FilterValues, PIECE_OVERHEAD};

/// To pass so many entries, or so many bytes, is about as much work as a delivery.
const ENTRIES_AS_ONE: u64 = 16;
pub(super) const BYTES_AS_ONE: usize = 4096;
/// Likewise to decode so many values of a message.
const VALUES_AS_ONE: usize = 32;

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
    /// Takes more entries if there is room for them. Their values are to be sorted behind the last.
    pub(super) fn join(&mut self, entries: Entries) -> Result<(), Entries> {
        let Some(count) = self.count.checked_add(entries.count) else { return Err(entries) };
        self.count = count;
        self.messages += entries.messages;
        self.values.hashes.extend(entries.values.hashes);
        self.values.has_unfiltered |= entries.values.has_unfiltered;
        self.pieces.push(entries.bytes);
        Ok(())
    }

    /// Bytes of the entries.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len() as u64).sum()
    }

    fn memory(&self) -> u64 {
        self.length() + (self.pieces.len() * PIECE_OVERHEAD + size_of_val(&self.values.hashes[..])) as u64
    }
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
    marks: OnceLock<Marks>,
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
            Content::Packed(packed) => (packed.messages, packed.length(), packed.memory() + Marks::memory_max(packed)),
        };
        assert!(count > 0, "a chunk has messages");
        let (marks, packed, checksum) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        Self { first, time, content, count, bytes, memory: memory + CHUNK_OVERHEAD as u64, marks, packed, checksum }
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

    /// Bytes of memory that it takes. Only its first delivery to a client of the stream protocol may make that more.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.memory + self.packed.get().map_or(0, Packed::memory)
    }

    /// How much work it is to go through it, in deliveries.
    pub(super) fn effort(&self) -> usize {
        let entries = match &self.content {
            Content::Messages(_) => self.count.into(),
            Content::Packed(packed) => u64::from(packed.count),
        };
        narrow(1 + entries / ENTRIES_AS_ONE + self.memory / BYTES_AS_ONE as u64, "it is in memory")
    }

    /// The messages from an offset on, each with its offset. Of batches that are compressed there are none.
    pub fn messages_from<'a>(&'a self, stream: &'a str, offset: u64) -> impl Iterator<Item = (u64, Cow<'a, Message>)> {
        self.made_from(stream, offset).map(|(offset, message, _)| (offset, message))
    }

    /// The same, each with how much work it was to make it, in deliveries. What it costs does not tell: most values may be left out.
    pub(super) fn made_from<'a>(
        &'a self,
        stream: &'a str,
        offset: u64,
    ) -> impl Iterator<Item = (u64, Cow<'a, Message>, usize)> {
        let place = u32::try_from(offset.saturating_sub(self.first)).unwrap_or(u32::MAX);
        let (own, pieces, mut cursor) = match &self.content {
            Content::Messages(messages) => (messages.get(place as usize..).unwrap_or_default(), &[][..], Cursor::START),
            Content::Packed(Packed { pieces, .. }) if place == 0 => (&[][..], &pieces[..], Cursor::START),
            Content::Packed(Packed { pieces, .. }) => {
                (&[][..], &pieces[..], self.marks.get_or_init(|| Marks::of(pieces)).before(place))
            }
        };
        let mut scratch = Vec::new();
        let entries = std::iter::from_fn(move || cursor.next_message(pieces)).filter(move |found| found.place >= place);
        let decoded = entries.map(move |found| {
            let mut message = amqp10::decode(found.piece, found.bytes, stream, &mut scratch);
            message.set_arrived(self.time);
            (self.first + u64::from(found.place), Cow::Owned(message), amqp10::values_max(found.bytes) / VALUES_AS_ONE)
        });
        (offset.max(self.first)..).zip(own).map(|(offset, message)| (offset, Cow::Borrowed(message), 0)).chain(decoded)
    }

    /// Its entries, as clients of the stream protocol read them.
    fn packed(&self) -> &Packed {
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
    bytes.shrink_to_fit();
    let count = narrow(messages.len(), "a chunk has no more");
    let messages = narrow(messages.len(), "a chunk has no more");
    Packed { pieces: vec![bytes.into()], count, messages, values: FilterValues::default() }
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
        chunk.messages_from("s", from).map(|(offset, message)| (offset, body(&message))).collect()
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
    fn memory_is_what_it_was_when_clients_of_amqp_have_read() {
        let chunk = packed(b"\0\0\0\x01a\0\0\0\x01b", 2, 2);
        let before = chunk.memory();
        assert_eq!((chunk.messages_from("s", 0).count(), chunk.messages_from("s", 11).count()), (2, 1));
        assert_eq!(chunk.memory(), before);
        assert!(before >= (size_of::<Chunk>() + 10) as u64, "what is said of it counts");
    }
}
