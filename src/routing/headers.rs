//! The headers exchange: a binding's arguments are compared with the message's headers.
//!
//! Bindings are indexed by what a message must contain for them to be looked at: one pair (`x-match` all), each of their
//! pairs (any), or a key alone where the value is not a plain one. So a route's cost follows the message's headers and
//! the bindings that nearly match, not the number of bindings.

use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::destinations::{ArgumentBytes, Destinations, NewBinding, with_key};
use super::header_table::{Pairs, Value, find};
use super::map::{Map, SeededState, TrieMap, trie_map};
use super::targets::QueueTarget;
use super::visit::{BYTES_OF_COMPARISON, Visit};
use crate::model::entity::{Binding, Destination};
use crate::model::names::RoutingKey;
use crate::model::table::{FieldTable, FieldValue};

/// Up to so many headers are looked up in the index, however small that is.
const LOOKUPS_MIN: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Headers {
    /// Bindings under the hash of the pair, or the key, that sends a message to them.
    index: TrieMap<u64, Bucket>,
    /// How many index entries are under a key alone; while there are none, keys alone need no search.
    key_entries: usize,
    /// Bindings that match every message.
    always: Destinations,
    /// Bindings that match no message, `any` of nothing: kept to know them again.
    never: Destinations,
}

/// A binding may be long, and in a thousand buckets: it is hashed once, and its clones are equal by their address.
#[derive(Clone, Debug, Eq)]
struct Identity {
    hash: u64,
    parts: Arc<(Destination, RoutingKey, ArgumentBytes)>,
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && (Arc::ptr_eq(&self.parts, &other.parts) || self.parts == other.parts)
    }
}

impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

type Bucket = Map<Identity, Candidate>;

#[derive(Clone, Debug)]
struct Candidate {
    queue: Option<QueueTarget>,
    condition: Arc<Condition>,
    /// What of that is compared here. A binding that any of its arguments satisfies is in the index once for each.
    part: Range<usize>,
}

/// What a binding asks of a message.
#[derive(Debug)]
struct Condition {
    quantifier: Quantifier,
    wanted: Vec<(Box<str>, Wanted)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quantifier {
    All,
    Any,
}

/// What a binding argument asks of the header of its name.
#[derive(Debug)]
enum Wanted {
    /// any value
    Present,
    Bool(bool),
    Integer(i64),
    /// the bits of a double
    Float(u64),
    Decimal(u8, u32),
    Bytes(Bytes),
    /// with the bytes of its content: a header of another length is not decoded
    Table(FieldTable, usize),
    Array(Vec<FieldValue>, usize),
    /// no value equals it
    Unmatchable,
}

impl Default for Headers {
    fn default() -> Self {
        Self { index: trie_map(), key_entries: 0, always: Destinations::default(), never: Destinations::default() }
    }
}

impl Headers {
    pub(super) fn bind(&mut self, new: &NewBinding<'_>) -> bool {
        let mut condition = Condition::new(&new.binding.arguments);
        if condition.wanted.is_empty() {
            let arguments = with_key(new.binding, &new.arguments);
            return self.constant(&condition).bind(&NewBinding { arguments, ..*new });
        }
        let entries = condition.entries();
        let identity = self.identity(new.binding, &new.arguments, &entries);
        let places = self.places(&identity, &entries);
        let is_new = places.is_empty();
        let places = match (is_new, condition.quantifier) {
            (false, _) => places,
            (true, Quantifier::Any) => entries,
            (true, Quantifier::All) => self.rarest(entries),
        };
        condition.wanted.sort_by_cached_key(|wanted| entry_of(wanted).hash);
        let hashes: Vec<u64> = condition.wanted.iter().map(|wanted| entry_of(wanted).hash).collect();
        let condition = Arc::new(condition);
        for place in places {
            let part = match condition.quantifier {
                Quantifier::All => 0..hashes.len(),
                Quantifier::Any => {
                    hashes.partition_point(|it| *it < place.hash)..hashes.partition_point(|it| *it <= place.hash)
                }
            };
            let candidate = Candidate { queue: new.queue, condition: Arc::clone(&condition), part };
            if let Some(bucket) = self.index.get_mut(&place.hash) {
                bucket.insert(identity.clone(), candidate);
            } else {
                let mut bucket = Bucket::default();
                bucket.insert(identity.clone(), candidate);
                self.index.insert_mut(place.hash, bucket);
            }
            self.key_entries += usize::from(is_new && place.key_alone);
        }
        is_new
    }

    pub(super) fn unbind(&mut self, binding: &Binding, arguments: &ArgumentBytes) -> bool {
        let condition = Condition::new(&binding.arguments);
        if condition.wanted.is_empty() {
            return self.constant(&condition).unbind(&binding.destination, &with_key(binding, arguments));
        }
        let entries = condition.entries();
        let identity = self.identity(binding, arguments, &entries);
        let places = self.places(&identity, &entries);
        for place in &places {
            if let Some(bucket) = self.index.get_mut(&place.hash) {
                bucket.remove(&identity);
                if bucket.is_empty() {
                    self.index.remove_mut(&place.hash);
                }
                self.key_entries -= usize::from(place.key_alone);
            }
        }
        !places.is_empty()
    }

    pub(super) fn route<'t>(&'t self, visit: &mut Visit<'t, '_>) {
        self.always.lead(visit);
        if self.index.is_empty() {
            return;
        }
        let pairs = visit.take_headers();
        if pairs.len() > LOOKUPS_MIN.max(self.index.size()) {
            // It may pass through thousands of exchanges.
            self.index.values().for_each(|bucket| compare(bucket, &pairs, visit));
        } else {
            visit.count(visit.facts.headers.map_or(0, <[u8]>::len) / BYTES_OF_COMPARISON);
            for (key, value) in &pairs {
                if let Some(bucket) = pair_hash(key, value).and_then(|hash| self.index.get(&hash)) {
                    compare(bucket, &pairs, visit);
                }
                if self.key_entries > 0
                    && let Some(bucket) = self.index.get(&key_hash(key))
                {
                    compare(bucket, &pairs, visit);
                }
            }
        }
        visit.put_headers(pairs);
    }

    /// The bindings that ask for nothing, as `condition` does.
    fn constant(&mut self, condition: &Condition) -> &mut Destinations {
        match condition.quantifier {
            Quantifier::All => &mut self.always,
            Quantifier::Any => &mut self.never,
        }
    }

    /// That of a binding: the very one that is under one of `entries`, if there is one.
    fn identity(&self, binding: &Binding, arguments: &ArgumentBytes, entries: &[IndexKey]) -> Identity {
        let parts = Arc::new((binding.destination.clone(), binding.key.clone(), Arc::clone(arguments)));
        let new = Identity { hash: SeededState.hash_one(&parts), parts };
        entries.iter().find_map(|entry| self.index.get(&entry.hash)?.find_key(&new)).cloned().unwrap_or(new)
    }

    /// The entries among `entries` where the binding is.
    fn places(&self, identity: &Identity, entries: &[IndexKey]) -> Vec<IndexKey> {
        let is_here =
            |entry: &&IndexKey| self.index.get(&entry.hash).is_some_and(|bucket| bucket.find(identity).is_some());
        entries.iter().filter(is_here).copied().collect()
    }

    /// The entry that so far leads to the fewest bindings, preferring a pair to a key alone.
    fn rarest(&self, entries: Vec<IndexKey>) -> Vec<IndexKey> {
        let crowd = |entry: &IndexKey| (entry.key_alone, self.index.get(&entry.hash).map_or(0, Bucket::len));
        entries.into_iter().min_by_key(crowd).into_iter().collect()
    }
}

/// Leads a message where the bindings of a bucket do that its headers satisfy.
fn compare<'t>(bucket: &'t Bucket, pairs: &Pairs<'_>, visit: &mut Visit<'t, '_>) {
    bucket.for_each(|identity, Candidate { queue, condition, part }| {
        let mut wanted = condition.wanted[part.clone()].iter().map(|(key, wanted)| {
            let header = find(pairs, key.as_bytes());
            visit.count(1 + header.map_or(0, |header| wanted.bytes_decoded(header)));
            header.is_some_and(|header| wanted.is_met_by(header))
        });
        let holds = match condition.quantifier {
            Quantifier::All => wanted.all(|is_met| is_met),
            Quantifier::Any => wanted.any(|is_met| is_met),
        };
        if holds {
            visit.lead(&identity.parts.0, *queue);
        }
    });
}

fn entry_of((key, wanted): &(Box<str>, Wanted)) -> IndexKey {
    let pair = wanted.plain().and_then(|value| pair_hash(key.as_bytes(), &value));
    IndexKey { hash: pair.unwrap_or_else(|| key_hash(key.as_bytes())), key_alone: pair.is_none() }
}

/// The name of the first argument of a binding that headers do not meet.
pub(super) fn first_unmet(arguments: &FieldTable, headers: &Pairs<'_>) -> Option<Box<str>> {
    Condition::new(arguments).wanted.into_iter().find(|wanted| !is_met(wanted, headers)).map(|(key, _)| key)
}

fn is_met((key, wanted): &(Box<str>, Wanted), headers: &Pairs<'_>) -> bool {
    find(headers, key.as_bytes()).is_some_and(|value| wanted.is_met_by(value))
}

/// A place in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IndexKey {
    hash: u64,
    key_alone: bool,
}

impl Condition {
    fn new(arguments: &FieldTable) -> Self {
        let (quantifier, with_x) = match arguments.find("x-match").and_then(FieldValue::as_str) {
            Some("any") => (Quantifier::Any, false),
            Some("any-with-x") => (Quantifier::Any, true),
            Some("all-with-x") => (Quantifier::All, true),
            _ => (Quantifier::All, false),
        };
        let counts = |key: &str| key != "x-match" && (with_x || !key.starts_with("x-"));
        let wanted = arguments.0.iter().filter(|(key, _)| counts(key));
        Self { quantifier, wanted: wanted.map(|(key, value)| (key.clone(), Wanted::new(value))).collect() }
    }

    /// The index entries of all that is wanted, each once.
    fn entries(&self) -> Vec<IndexKey> {
        let mut entries: Vec<IndexKey> = Vec::with_capacity(self.wanted.len());
        for entry in self.wanted.iter().map(entry_of) {
            if !entries.iter().any(|known| known.hash == entry.hash) {
                entries.push(entry);
            }
        }
        entries
    }
}

impl Wanted {
    /// A timestamp is compared as its seconds, while those of messages count in milliseconds: RabbitMQ 4 does so.
    fn new(value: &FieldValue) -> Self {
        match value {
            FieldValue::Void => Self::Present,
            FieldValue::Bool(value) => Self::Bool(*value),
            FieldValue::F32(value) => Self::Float(f64::from(*value).to_bits()),
            FieldValue::F64(value) => Self::Float(value.to_bits()),
            FieldValue::Decimal { scale, value } => Self::Decimal(*scale, *value),
            FieldValue::LongString(bytes) | FieldValue::Binary(bytes) => Self::Bytes(bytes.clone()),
            FieldValue::Table(table) => Self::Table(table.clone(), content_length(value)),
            FieldValue::Array(values) => Self::Array(values.clone(), content_length(value)),
            FieldValue::Timestamp(seconds) => i64::try_from(*seconds).map_or(Self::Unmatchable, Self::Integer),
            integer @ (FieldValue::I8(_)
            | FieldValue::U8(_)
            | FieldValue::I16(_)
            | FieldValue::U16(_)
            | FieldValue::I32(_)
            | FieldValue::U32(_)
            | FieldValue::I64(_)) => integer.as_integer().map_or(Self::Unmatchable, Self::Integer),
        }
    }

    /// The value wanted, if it is a plain one.
    fn plain(&self) -> Option<Value<'_>> {
        match self {
            Self::Bool(value) => Some(Value::Bool(*value)),
            Self::Integer(value) => Some(Value::Integer(*value)),
            Self::Float(value) => Some(Value::Float(*value)),
            Self::Decimal(scale, value) => Some(Value::Decimal(*scale, *value)),
            Self::Bytes(bytes) => Some(Value::Bytes(bytes)),
            Self::Present | Self::Table(..) | Self::Array(..) | Self::Unmatchable => None,
        }
    }

    /// For a comparison with a header; each may take as long as a plain comparison.
    fn bytes_decoded(&self, header: Value<'_>) -> usize {
        match (self, header) {
            (Self::Table(_, length), Value::Table(content)) | (Self::Array(_, length), Value::Array(content))
                if content.len() == *length =>
            {
                *length
            }
            _ => 0,
        }
    }

    fn is_met_by(&self, value: Value<'_>) -> bool {
        match (self, value) {
            (Self::Present, _) => true,
            (Self::Table(wanted, length), Value::Table(content)) => {
                content.len() == *length && FieldTable::decode(content).as_ref() == Ok(wanted)
            }
            (Self::Array(wanted, length), Value::Array(content)) => {
                content.len() == *length && decode_array(content).is_some_and(|array| array == *wanted)
            }
            (wanted, value) => wanted.plain() == Some(value),
        }
    }
}

/// Bytes of a table or an array behind its type and its length.
fn content_length(value: &FieldValue) -> usize {
    let mut encoded = Vec::new();
    value.encode(&mut encoded);
    encoded.len() - 1 - size_of::<u32>()
}

/// The values of an array's content, read as the only value of a table.
fn decode_array(content: &[u8]) -> Option<Vec<FieldValue>> {
    let length = u32::try_from(content.len()).ok()?.to_be_bytes();
    let table = [&[0, b'A'], length.as_slice(), content].concat();
    match FieldTable::decode(&table).ok()?.0.pop() {
        Some((_, FieldValue::Array(values))) => Some(values),
        _ => None,
    }
}

/// The hash of a header with a plain value; equal values hash alike.
fn pair_hash(key: &[u8], value: &Value<'_>) -> Option<u64> {
    let mut hasher = SeededState.build_hasher();
    key.hash(&mut hasher);
    match value {
        Value::Bytes(bytes) => bytes.hash(&mut hasher),
        Value::Integer(value) => (1_u8, value).hash(&mut hasher),
        Value::Bool(value) => (2_u8, value).hash(&mut hasher),
        Value::Float(value) => (3_u8, value).hash(&mut hasher),
        Value::Decimal(scale, value) => (4_u8, scale, value).hash(&mut hasher),
        Value::Void | Value::LateTimestamp | Value::Table(_) | Value::Array(_) => return None,
    }
    Some(hasher.finish())
}

fn key_hash(key: &[u8]) -> u64 {
    SeededState.hash_one(key)
}
