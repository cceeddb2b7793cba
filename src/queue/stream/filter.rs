//! Which messages of a stream a reader wants: those whose publisher gave them one of some values.

use bytes::Bytes;

use super::chunk::{Chunk, Content, Packed};
use crate::model::message::Message;
use crate::model::stream::FilterValues;
use crate::model::table::{FieldTable, FieldValue, find_string};

/// The header with a message's value.
const VALUE: &str = "x-stream-filter-value";
/// To pass so many bytes of small headers is about as much work as a delivery.
const HEADER_BYTES_AS_ONE: usize = 256;
/// Likewise to look for so many values among others.
const HASHES_AS_ONE: usize = 8;

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter {
    /// Ascending; none is empty.
    values: Vec<Bytes>,
    /// The same as chunks know them, and whether messages without a value are wanted, too.
    hashed: FilterValues,
}

impl Filter {
    /// What a consumer's arguments ask for; none is all messages.
    pub(super) fn of(arguments: &FieldTable) -> Option<Self> {
        let text =
            |value: &FieldValue| if let FieldValue::LongString(text) = value { Some(text.clone()) } else { None };
        let values = match arguments.find("x-stream-filter")? {
            FieldValue::Array(values) => values.iter().filter_map(text).collect(),
            value => text(value).into_iter().collect(),
        };
        Self::new(values, arguments.find("x-stream-match-unfiltered") == Some(&FieldValue::Bool(true)))
    }

    /// None is all messages.
    pub(super) fn new(mut values: Vec<Bytes>, match_unfiltered: bool) -> Option<Self> {
        if values.is_empty() {
            return None;
        }
        let mut hashed: FilterValues = values.iter().map(|value| &value[..]).collect();
        hashed.has_unfiltered |= match_unfiltered;
        values.retain(|value| !value.is_empty());
        values.sort_unstable();
        Some(Self { values, hashed })
    }

    /// What [`Self::new`] makes it of again.
    pub(super) fn parts(&self) -> (Vec<Vec<u8>>, bool) {
        // Without any value it would be no filter.
        let nothing = self.values.is_empty().then(Vec::new);
        (self.values.iter().map(|value| value.to_vec()).chain(nothing).collect(), self.hashed.has_unfiltered)
    }

    /// Whether some message of a chunk may be wanted.
    pub(super) fn may_want(&self, chunk: &Chunk) -> bool {
        match chunk.content() {
            Content::Messages(messages) => messages.iter().any(|message| self.wants(message)),
            Content::Packed(packed) => self.hashed.meets(&packed.values),
        }
    }

    /// The same for a reader that looks at each message anyway: as far as it can be told without that.
    pub(super) fn may_want_messages(&self, chunk: &Chunk) -> bool {
        matches!(chunk.content(), Content::Messages(_)) || self.may_want(chunk)
    }

    /// How much work it is at most to compare the values of a chunk, in deliveries.
    pub(super) fn effort(&self, packed: &Packed) -> usize {
        self.hashed.hashes.len().min(packed.values.hashes.len()) / HASHES_AS_ONE
    }

    /// Whether a message is wanted, of a chunk in which some are.
    pub(super) fn wants_of(&self, chunk: &Chunk, message: &Message) -> bool {
        // The values of the others are not with the messages.
        matches!(chunk.content(), Content::Packed(_)) || self.wants(message)
    }

    fn wants(&self, message: &Message) -> bool {
        match value_of(message) {
            Some(value) if !value.is_empty() => self.values.binary_search_by(|wanted| wanted[..].cmp(value)).is_ok(),
            _ => self.hashed.has_unfiltered,
        }
    }
}

/// The value that a message's publisher gave it.
fn value_of(message: &Message) -> Option<&[u8]> {
    find_string(message.properties().headers?, VALUE)
}

/// How much work it is at most to find that, in deliveries.
pub(super) fn effort_of(message: &Message) -> usize {
    message.properties().headers.map_or(0, <[u8]>::len) / HEADER_BYTES_AS_ONE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::Timestamp;
    use crate::model::message::{Envelope, Properties};

    fn message(value: Option<&str>) -> Message {
        let mut headers = FieldTable::default();
        headers.push("other", FieldValue::I32(1));
        value.iter().for_each(|value| headers.push(VALUE, FieldValue::string(value)));
        let mut encoded = Vec::new();
        headers.encode(&mut encoded);
        let mut raw = Vec::new();
        Properties { headers: Some(&encoded[4..]), ..Properties::default() }.encode(&mut raw);
        Message::new(&mut Vec::new(), Envelope::default(), &Properties::parse(&raw).unwrap(), b"")
    }

    fn filter(wanted: FieldValue, unfiltered: bool) -> Option<Filter> {
        let mut arguments = FieldTable::default();
        arguments.push("x-stream-filter", wanted);
        arguments.push("x-stream-match-unfiltered", FieldValue::Bool(unfiltered));
        Filter::of(&arguments)
    }

    #[test]
    fn what_consumers_want() {
        let array = |values: &[&str]| FieldValue::Array(values.iter().map(|value| FieldValue::string(value)).collect());
        let messages = [message(Some("a")), message(Some("b")), message(Some("")), message(None)];
        let wanted = |filter: &Filter| messages.each_ref().map(|message| filter.wants(message));
        assert_eq!(wanted(&filter(FieldValue::string("a"), false).unwrap()), [true, false, false, false]);
        assert_eq!(wanted(&filter(array(&["a", "b"]), false).unwrap()), [true, true, false, false]);
        assert_eq!(wanted(&filter(FieldValue::string("b"), true).unwrap()), [false, true, true, true]);
        assert_eq!(wanted(&filter(FieldValue::string(""), false).unwrap()), [false, false, true, true]);
        assert_eq!(filter(FieldValue::I32(5), true), None);
        assert_eq!(filter(array(&[]), true), None);
    }

    #[test]
    fn chunks_are_passed_over_that_have_nothing_wanted() {
        let values: FilterValues = b"abdefghijklman".chunks(1).collect();
        assert!(values.hashes.len() == 13 && values.hashes.is_sorted());
        let packed = Packed { count: 2, messages: 2, values, ..Packed::default() };
        let chunk = Chunk::new(0, Timestamp(0), Content::Packed(packed));
        let may_want =
            |value: &str, unfiltered| filter(FieldValue::string(value), unfiltered).unwrap().may_want(&chunk);
        assert!(may_want("a", false) && may_want("b", true));
        assert!(!may_want("c", false) && !may_want("c", true) && !may_want("", false));
    }
}
