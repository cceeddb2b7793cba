//! Publishes: entries come with numbers and go without them, and are not looked into.

use crate::model::stream::{Entries, FilterValues};

use super::wire::Fields;

/// Entries that are handed on together.
const ENTRIES_MAX: usize = 16 * 1024;
/// The highest bit of an entry that is a batch.
const BATCH: u8 = 0x80;
/// The kinds of packing are 0 to 4.
const PACKINGS: u8 = 4;
/// Bytes that a batch may have unpacked.
const UNPACKED_MAX: u32 = 64 * 1024 * 1024;
/// Numbers of messages before there are more.
const IDS_KEEP: usize = 16;

/// What of a publish can be handed on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Published {
    pub(super) parts: Vec<(Vec<u64>, Entries)>,
    /// Entries that are none, and those that follow them.
    pub(super) refused: Vec<u64>,
}

/// Reads the entries of a publish. None if it is cut off, or has what its version does not.
pub(super) fn read(mut fields: Fields<'_>, version: u16) -> Option<Published> {
    // What is said to come counts for nothing: the frame's end does.
    let _ = fields.long()?;
    let mut published = Published::default();
    while !fields.0.is_empty() {
        let mut part = Part { bytes: Vec::with_capacity(fields.0.len()), ..Part::default() };
        while part.ids.len() < ENTRIES_MAX && !fields.0.is_empty() {
            let id = fields.long_long()?;
            let is_valid = if version == 1 { part.entry(&mut fields)? } else { part.with_value(&mut fields)? };
            if is_valid {
                part.ids.push(id);
                continue;
            }
            published.refused.push(id);
            while !fields.0.is_empty() {
                published.refused.push(fields.long_long()?);
                let _ = Part::default().entry(&mut fields)?;
            }
        }
        if !part.ids.is_empty() {
            published.parts.push(part.finish());
        }
    }
    Some(published)
}

#[derive(Default)]
struct Part<'a> {
    ids: Vec<u64>,
    bytes: Vec<u8>,
    messages: u32,
    /// Of each message; none where the publisher gives none.
    values: Vec<&'a [u8]>,
}

impl<'a> Part<'a> {
    /// Takes an entry; false if it is no proper batch.
    fn entry(&mut self, fields: &mut Fields<'_>) -> Option<bool> {
        let start = fields.0;
        if fields.0.first()? & BATCH == 0 {
            let length = fields.long()?;
            fields.take(length as usize)?;
            self.messages += 1;
        } else {
            let packing = fields.octet()? >> 4 & 7;
            let (count, unpacked, length) = (fields.short()?, fields.long()?, fields.long()?);
            fields.take(length as usize)?;
            let is_valid = packing <= PACKINGS
                && count > 0
                && u32::from(count) * 4 <= unpacked
                && unpacked <= UNPACKED_MAX
                && (length > 0 || packing == 0);
            if !is_valid {
                return Some(false);
            }
            self.messages += u32::from(count);
        }
        self.bytes.extend_from_slice(&start[..start.len() - fields.0.len()]);
        Some(true)
    }

    /// Takes a message with its filter value.
    fn with_value(&mut self, fields: &mut Fields<'a>) -> Option<bool> {
        let value = fields.optional_string()?.unwrap_or_default();
        let length = fields.long()?;
        let message = fields.take(length as usize)?;
        if length >> 31 != 0 {
            return None;
        }
        self.bytes.extend_from_slice(&length.to_be_bytes());
        self.bytes.extend_from_slice(message);
        self.messages += 1;
        self.values.push(value.as_bytes());
        Some(true)
    }

    fn finish(mut self) -> (Vec<u64>, Entries) {
        if self.ids.len() < IDS_KEEP {
            self.ids.shrink_to_fit();
        }
        let count = u16::try_from(self.ids.len()).expect("a part has fewer");
        // It has room for the whole frame, which may have been filter values for the most part, and it stays in the stream.
        self.bytes.shrink_to_fit();
        let has_none = self.values.is_empty();
        let mut values = FilterValues::from_iter(self.values);
        values.has_unfiltered |= has_none;
        (self.ids, Entries { bytes: self.bytes.into(), count, messages: self.messages, values })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_taken_out() {
        // Recorded: three messages of a publisher.
        let frame = b"\0\0\0\x03\0\0\0\0\0\0\0\x01\0\0\0\x03one\0\0\0\0\0\0\0\x02\0\0\0\x03two\0\0\0\0\0\0\0\x03\0\0\0\x05three";
        let published = read(Fields(frame), 1).unwrap();
        let [(ids, entries)] = &published.parts[..] else { panic!("{published:?}") };
        assert_eq!(ids, &[1, 2, 3]);
        assert_eq!(&entries.bytes[..], b"\0\0\0\x03one\0\0\0\x03two\0\0\0\x05three");
        assert_eq!((entries.count, entries.messages), (3, 3));
        assert_eq!(read(Fields(&frame[..frame.len() - 1]), 1), None);
    }

    #[test]
    fn values_are_known_afterwards() {
        let frame = b"\0\0\0\x01\0\0\0\0\0\0\0\x01\0\x02eu\0\0\0\x02hi\0\0\0\0\0\0\0\x02\xff\xff\0\0\0\x01x";
        let published = read(Fields(frame), 2).unwrap();
        let (_, entries) = &published.parts[0];
        assert_eq!(&entries.bytes[..], b"\0\0\0\x02hi\0\0\0\x01x");
        let has = |value: &[u8]| entries.values.meets(&FilterValues::from_iter([value]));
        assert!(has(b"eu") && !has(b"us") && has(b""));
    }

    #[test]
    fn entries_keep_no_room_for_their_values() {
        let frame = [&[0; 12][..], &[0x7f, 0xff], &[b'v'; 0x7fff], b"\0\0\0\x02hi"].concat();
        let (_, entries) = read(Fields(&frame), 2).unwrap().parts.remove(0);
        assert_eq!(entries.bytes.try_into_mut().unwrap().capacity(), 6);
    }

    #[test]
    fn what_follows_a_bad_batch_is_refused_with_it() {
        let good = b"\0\0\0\0\0\0\0\x01\0\0\0\x01a";
        let bad = b"\0\0\0\0\0\0\0\x02\xf0\0\x01\0\0\0\x08\0\0\0\x01?";
        let after = b"\0\0\0\0\0\0\0\x03\0\0\0\x01b";
        let published = read(Fields(&[&b"\0\0\0\x03"[..], good, bad, after].concat()), 1).unwrap();
        assert_eq!((published.parts.len(), published.refused), (1, vec![2, 3]));
    }

    #[test]
    fn much_is_handed_on_in_parts() {
        let mut frame = vec![0; 4];
        for id in 0..40_000u64 {
            frame.extend_from_slice(&id.to_be_bytes());
            frame.extend_from_slice(&[0; 4]);
        }
        let published = read(Fields(&frame), 1).unwrap();
        assert_eq!(published.parts.iter().map(|(ids, _)| ids.len()).collect::<Vec<_>>(), [16384, 16384, 7232]);
    }
}
