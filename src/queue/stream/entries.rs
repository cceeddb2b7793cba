//! Entries as clients of the stream protocol write them, and how to find a message among them.

use bytes::Bytes;

use super::chunk::Packed;
use crate::model::narrow::narrow;

/// The first byte of an entry that is a batch has this bit; of others it is the highest of a length.
const BATCH: u8 = 0x80;
/// Bytes before the messages of a batch: kind, messages u16, length when unpacked u32, length u32.
const BATCH_FRONT: usize = 11;
/// Bytes before a message: its length.
const MESSAGE_FRONT: u64 = 4;
/// Messages from one mark to the next.
const MARK_EVERY: u32 = 64;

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

/// A message among entries.
pub(super) struct Located<'a> {
    /// How many offsets are before it.
    pub(super) place: u32,
    /// The piece that it is in.
    pub(super) piece: &'a Bytes,
    pub(super) bytes: &'a [u8],
}

/// Where a walk through the entries of some pieces stands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    /// Offsets that are behind it.
    place: u32,
    piece: u32,
    /// Bytes of that piece that are behind it.
    at: u32,
    /// In a batch: `at` and `place` of its end.
    batch: Option<(u32, u32)>,
}

impl Cursor {
    pub(super) const START: Self = Self { place: 0, piece: 0, at: 0, batch: None };

    /// Goes behind the next message that can be read. Nobody has looked into batches before: one may have fewer messages than it says, or
    /// more, and takes as many offsets as it says.
    pub(super) fn next_message<'a>(&mut self, pieces: &'a [Bytes]) -> Option<Located<'a>> {
        loop {
            let piece = pieces.get(self.piece as usize)?;
            let end = self.batch.map_or(piece.len(), |(at, _)| at as usize);
            let at_of = |behind: usize| narrow(end - behind, "a frame is shorter than 4 GiB");
            match (Entry::read(&piece[self.at as usize..end]), self.batch) {
                (Some((Entry::Message(bytes), behind)), batch) if batch.is_none_or(|(_, end)| self.place < end) => {
                    (self.at, self.place) = (at_of(behind.len()), self.place + 1);
                    return Some(Located { place: self.place - 1, piece, bytes });
                }
                (_, Some(end)) => ((self.at, self.place), self.batch) = (end, None),
                (Some((Entry::Batch { count, packing: 0, bytes, .. }, behind)), None) => {
                    self.at = at_of(behind.len() + bytes.len());
                    self.batch = Some((at_of(behind.len()), self.place + u32::from(count)));
                }
                // As with RabbitMQ, only clients of the stream protocol read what they have packed.
                (Some((Entry::Batch { count, .. }, behind)), None) => {
                    (self.at, self.place) = (at_of(behind.len()), self.place + u32::from(count));
                }
                (_, None) => (self.piece, self.at) = (self.piece + 1, 0),
            }
        }
    }
}

/// Places from which a walk can begin, so that a reader who takes few messages at a time does not pass all before them each time.
#[derive(Clone, Debug)]
pub(super) struct Marks(Box<[Cursor]>);

impl Marks {
    pub(super) fn of(pieces: &[Bytes]) -> Self {
        let (mut marks, mut cursor, mut passed) = (Vec::new(), Cursor::START, 0);
        while cursor.next_message(pieces).is_some() {
            passed += 1;
            if passed % MARK_EVERY == 0 {
                marks.push(cursor);
            }
        }
        Self(marks.into())
    }

    /// Bytes that those of some entries take at most.
    pub(super) fn memory_max(packed: &Packed) -> u64 {
        let messages = u64::from(packed.messages).min(packed.length() / MESSAGE_FRONT);
        messages / u64::from(MARK_EVERY) * size_of::<Cursor>() as u64
    }

    /// The last that has not passed a place.
    pub(super) fn before(&self, place: u32) -> Cursor {
        let behind = self.0.partition_point(|mark| mark.place <= place);
        self.0[..behind].last().copied().unwrap_or(Cursor::START)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_is_cut_off_is_no_entry() {
        for bytes in [&b""[..], b"\0\0\0", b"\0\0\0\x02a", b"\x80\0\x01\0\0\0\x05\0\0\0\x05\0\0"] {
            assert_eq!(Entry::read(bytes), None);
        }
    }

    /// A message that says its place.
    fn message(place: u32) -> Vec<u8> {
        [4, place].map(u32::to_be_bytes).concat()
    }

    proptest! {
        /// An entry is a message, or a batch: whether it is compressed, how many messages it says it has, and how many it has.
        #[test]
        fn messages_are_found_from_any_place(
            shape in vec(vec(proptest::option::of((any::<bool>(), 1u16..150, 0u32..150)), 0..6), 1..4),
            from in 0u32..900,
        ) {
            let (mut pieces, mut expected, mut place) = (Vec::new(), Vec::new(), 0);
            for entries in shape {
                let mut piece = Vec::new();
                for entry in entries {
                    let Some((is_compressed, said, there)) = entry else {
                        piece.extend(message(place));
                        expected.push(place);
                        place += 1;
                        continue;
                    };
                    piece.push(BATCH | u8::from(is_compressed) << 4);
                    piece.extend(said.to_be_bytes());
                    piece.extend([8 * there; 2].map(u32::to_be_bytes).concat());
                    piece.extend((place..place + there).flat_map(message));
                    expected.extend((place..place + there.min(said.into())).filter(|_| !is_compressed));
                    place += u32::from(said);
                }
                pieces.push(Bytes::from(piece));
            }
            let marks = Marks::of(&pieces);
            let mut cursor = marks.before(from);
            let mut found = Vec::new();
            while let Some(located) = cursor.next_message(&pieces) {
                prop_assert_eq!(located.bytes, located.place.to_be_bytes());
                found.push(located.place);
            }
            prop_assert!(found.iter().filter(|place| **place < from).count() <= MARK_EVERY as usize);
            found.retain(|place| *place >= from);
            expected.retain(|place| *place >= from);
            prop_assert_eq!(found, expected);
            let packed = Packed { pieces, messages: place, ..Packed::default() };
            prop_assert!(size_of_val(&*marks.0) as u64 <= Marks::memory_max(&packed));
        }
    }
}
