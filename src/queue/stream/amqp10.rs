//! Messages of AMQP 0-9-1 in the form that clients of the stream protocol read and write, which is that of AMQP 1.0; and back.
//! What they write is any bytes: what is no message of that form is a body without properties.

use std::borrow::Cow;

use bytes::Bytes;

use crate::model::message::{Body, Envelope, Message, Properties};
use crate::model::table::{DEPTH_MAX, FieldTable, FieldValue};

const HEADER: u8 = 0x70;
const DELIVERY_ANNOTATIONS: u8 = 0x71;
const ANNOTATIONS: u8 = 0x72;
const PROPERTIES: u8 = 0x73;
const APPLICATION_PROPERTIES: u8 = 0x74;
const DATA: u8 = 0x75;
const SEQUENCE: u8 = 0x76;
const VALUE: u8 = 0x77;
const FOOTER: u8 = 0x78;
/// What may stand for those codes, in their order.
const SECTION_NAMES: [&str; 9] = [
    "amqp:header:list",
    "amqp:delivery-annotations:map",
    "amqp:message-annotations:map",
    "amqp:properties:list",
    "amqp:application-properties:map",
    "amqp:data:binary",
    "amqp:amqp-sequence:list",
    "amqp:amqp-value:*",
    "amqp:footer:map",
];

const EXCHANGE: &str = "x-exchange";
const ROUTING_KEY: &str = "x-routing-key";
const KIND: &str = "x-basic-type";
/// Before the name of a queue that replies go to.
const QUEUES: &str = "/queues/";
/// The type of a message whose body is another section than data.
const OTHER_BODY: &[u8] = b"amqp-1.0";
/// Values that a message may have besides its body: each takes much more memory than its byte.
const VALUES_MAX: usize = 16 * 1024;

/// Appends a message.
pub(super) fn encode(message: &Message, out: &mut Vec<u8>) {
    let properties = message.properties();
    let headers = properties.header_table().unwrap_or_default();
    let ttl = properties.expiration.and_then(|text| std::str::from_utf8(text).ok()?.parse::<u32>().ok());
    if properties.delivery_mode.is_some() || properties.priority.is_some() || ttl.is_some() {
        section(out, HEADER);
        list(out, |list| {
            list.add(&FieldValue::Bool(properties.delivery_mode == Some(2)));
            list.add(&properties.priority.map_or(FieldValue::Void, FieldValue::U8));
            list.add(&ttl.map_or(FieldValue::Void, FieldValue::U32));
        });
    }
    section(out, ANNOTATIONS);
    map(out, |map| {
        map.symbol(EXCHANGE, &text(message.exchange()));
        map.symbol(ROUTING_KEY, &text(message.routing_key()));
        properties.kind.iter().for_each(|kind| map.symbol(KIND, &text(kind)));
        headers
            .0
            .iter()
            .filter(|(key, _)| is_annotation(key, &properties))
            .for_each(|(key, value)| map.symbol(key, value));
    });
    section(out, PROPERTIES);
    list(out, |list| {
        let optional = |value: Option<&[u8]>| value.map_or(FieldValue::Void, text);
        // Where nothing but a string may stand, clients fail on other bytes.
        let string = |value: Option<&[u8]>| optional(value.map(String::from_utf8_lossy).as_deref().map(str::as_bytes));
        list.add(&optional(properties.message_id));
        list.add(&properties.user_id.map_or(FieldValue::Void, |id| FieldValue::Binary(Bytes::copy_from_slice(id))));
        (0..2).for_each(|_| list.add(&FieldValue::Void));
        let reply_to = properties.reply_to.map(|name| [QUEUES.as_bytes(), name].concat());
        list.add(&string(reply_to.as_deref()));
        list.add(&optional(properties.correlation_id));
        list.add_symbol(properties.content_type);
        list.add_symbol(properties.content_encoding);
        list.add(&FieldValue::Void);
        list.add(&properties.timestamp.map_or(FieldValue::Void, FieldValue::Timestamp));
        list.add(&string(properties.app_id));
    });
    if headers.0.iter().any(|(key, value)| is_property(key, value)) {
        section(out, APPLICATION_PROPERTIES);
        map(out, |map| {
            headers.0.iter().filter(|(key, value)| is_property(key, value)).for_each(|(key, value)| {
                put(&text(key.as_bytes()), map.out);
                map.add(value);
                map.count += 1;
            });
        });
    }
    let start = out.len();
    put_data(message, out);
    let body = out.len() - message.body_length();
    if properties.kind == Some(OTHER_BODY) && is_other_body(&out[body..]) {
        out.drain(start..body);
    }
}

/// Whether these are the sections of a body that is not data, as [`decode`] leaves them.
fn is_other_body(bytes: &[u8]) -> bool {
    let mut reader = Reader { rest: bytes, values: values_max(bytes), section: 0 };
    while matches!(reader.section(), Some(SEQUENCE | VALUE)) && reader.skip().is_some() {
        if reader.rest.is_empty() {
            return true;
        }
    }
    false
}

fn put_data(message: &Message, out: &mut Vec<u8>) {
    section(out, DATA);
    let length = u32::try_from(message.body_length()).unwrap_or(u32::MAX);
    match u8::try_from(length) {
        Ok(length) => out.extend_from_slice(&[0xa0, length]),
        Err(_) => {
            out.push(0xb0);
            out.extend_from_slice(&length.to_be_bytes());
        }
    }
    match message.body() {
        Body::Inline(bytes) => out.extend_from_slice(bytes),
        Body::Slices(slices) => slices.iter().for_each(|slice| out.extend_from_slice(slice)),
    }
}

/// Whether a header is one of the application's, which has simple values alone.
fn is_property(key: &str, value: &FieldValue) -> bool {
    !key.starts_with("x-") && !matches!(value, FieldValue::Array(_) | FieldValue::Table(_))
}

/// Whether a header is an annotation. AMQP 1.0 reserves those without `x-`, and a map has no key twice.
fn is_annotation(key: &str, properties: &Properties<'_>) -> bool {
    key.starts_with("x-") && key != EXCHANGE && key != ROUTING_KEY && (key != KIND || properties.kind.is_none())
}

fn text(bytes: &[u8]) -> FieldValue {
    FieldValue::LongString(Bytes::copy_from_slice(bytes))
}

fn section(out: &mut Vec<u8>, code: u8) {
    out.extend_from_slice(&[0, 0x53, code]);
}

/// A list or map that is being written.
struct Compound<'a> {
    out: &'a mut Vec<u8>,
    count: u32,
}

impl Compound<'_> {
    fn add(&mut self, value: &FieldValue) {
        put(value, self.out);
        self.count += 1;
    }

    fn add_symbol(&mut self, name: Option<&[u8]>) {
        match name {
            Some(name) => put_sized(self.out, [0xa3, 0xb3], name),
            None => self.out.push(0x40),
        }
        self.count += 1;
    }

    /// A pair of a map whose keys are symbols.
    fn symbol(&mut self, key: &str, value: &FieldValue) {
        self.add_symbol(Some(key.as_bytes()));
        self.add(value);
    }
}

fn list(out: &mut Vec<u8>, fill: impl FnOnce(&mut Compound<'_>)) {
    compound(out, 0xd0, fill);
}

fn map(out: &mut Vec<u8>, fill: impl FnOnce(&mut Compound<'_>)) {
    compound(out, 0xd1, fill);
}

fn compound(out: &mut Vec<u8>, code: u8, fill: impl FnOnce(&mut Compound<'_>)) {
    out.push(code);
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    let mut compound = Compound { out, count: 0 };
    fill(&mut compound);
    let (count, length) = (compound.count, compound.out.len() - start - 4);
    out[start..start + 4].copy_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    out[start + 4..start + 8].copy_from_slice(&count.to_be_bytes());
}

fn put_sized(out: &mut Vec<u8>, [short, long]: [u8; 2], bytes: &[u8]) {
    match u8::try_from(bytes.len()) {
        Ok(length) => out.extend_from_slice(&[short, length]),
        Err(_) => {
            out.push(long);
            out.extend_from_slice(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
        }
    }
    out.extend_from_slice(bytes);
}

fn put(value: &FieldValue, out: &mut Vec<u8>) {
    let mut fixed = |code: u8, bytes: &[u8]| {
        out.push(code);
        out.extend_from_slice(bytes);
    };
    match value {
        FieldValue::Void => fixed(0x40, &[]),
        FieldValue::Bool(truth) => fixed(if *truth { 0x41 } else { 0x42 }, &[]),
        FieldValue::U8(v) => fixed(0x50, &[*v]),
        FieldValue::I8(v) => fixed(0x51, &v.to_be_bytes()),
        FieldValue::U16(v) => fixed(0x60, &v.to_be_bytes()),
        FieldValue::I16(v) => fixed(0x61, &v.to_be_bytes()),
        FieldValue::U32(v) => fixed(0x70, &v.to_be_bytes()),
        FieldValue::I32(v) => fixed(0x71, &v.to_be_bytes()),
        FieldValue::F32(v) => fixed(0x72, &v.to_be_bytes()),
        FieldValue::I64(v) => fixed(0x81, &v.to_be_bytes()),
        FieldValue::F64(v) => fixed(0x82, &v.to_be_bytes()),
        FieldValue::Decimal { scale, value } => {
            fixed(0x82, &(f64::from(*value) / 10f64.powi((*scale).into())).to_be_bytes());
        }
        FieldValue::Timestamp(seconds) => fixed(0x83, &seconds.saturating_mul(1000).to_be_bytes()),
        FieldValue::LongString(bytes) if std::str::from_utf8(bytes).is_ok() => put_sized(out, [0xa1, 0xb1], bytes),
        FieldValue::LongString(bytes) | FieldValue::Binary(bytes) => put_sized(out, [0xa0, 0xb0], bytes),
        FieldValue::Array(values) => list(out, |list| values.iter().for_each(|value| list.add(value))),
        FieldValue::Table(table) => map(out, |map| {
            for (key, value) in &table.0 {
                put(&text(key.as_bytes()), map.out);
                put(value, map.out);
                map.count += 2;
            }
        }),
    }
}

/// A message that a client of the stream protocol wrote, as AMQP 0-9-1 consumers of a stream get it. `bytes` lie in `piece`.
pub(super) fn decode(piece: &Bytes, bytes: &[u8], stream: &str, scratch: &mut Vec<u8>) -> Message {
    let envelope = Envelope { exchange: b"", routing_key: stream.as_bytes() };
    let Some(parts) = Parts::read(bytes) else {
        return Message::out_of(piece, scratch, envelope, &Properties::default(), bytes);
    };
    let mut headers = Vec::new();
    parts.headers.encode(&mut headers);
    let short = |at: usize| parts.properties.get(at).and_then(short_text);
    let (message_id, user_id, correlation_id) = (short(0), short(1), short(5));
    let reply_to = short(4).map(|name| name.strip_prefix(QUEUES.as_bytes()).map(<[u8]>::to_vec).unwrap_or(name));
    let (content_type, content_encoding, app_id) = (short(6), short(7), short(10));
    let timestamp = parts.properties.get(9).and_then(|value| match value {
        FieldValue::Timestamp(seconds) => Some(*seconds),
        _ => None,
    });
    let expiration = parts.header.get(2).and_then(FieldValue::as_integer).map(|ttl| ttl.to_string());
    let priority = parts.header.get(1).and_then(FieldValue::as_integer).and_then(|level| u8::try_from(level).ok());
    let properties = Properties {
        headers: (!parts.headers.is_empty()).then(|| &headers[4..]),
        delivery_mode: (parts.header.first() == Some(&FieldValue::Bool(true))).then_some(2),
        priority,
        expiration: expiration.as_ref().map(|text| text.as_bytes()),
        message_id: message_id.as_deref(),
        user_id: user_id.as_deref(),
        correlation_id: correlation_id.as_deref(),
        reply_to: reply_to.as_deref(),
        content_type: content_type.as_deref(),
        content_encoding: content_encoding.as_deref(),
        app_id: app_id.as_deref(),
        timestamp,
        kind: if parts.has_other_body { Some(OTHER_BODY) } else { parts.kind.as_deref() },
        ..Properties::default()
    };
    let mut raw = Vec::new();
    properties.encode(&mut raw);
    let properties = Properties::parse(&raw).expect("what was encoded can be read");
    match parts.body {
        Cow::Borrowed(body) => Message::out_of(piece, scratch, envelope, &properties, body),
        Cow::Owned(body) => Message::new(scratch, envelope, &properties, &body),
    }
}

/// Values that [`decode`] reads of a message at most. Those of an array may take no bytes at all.
pub(super) fn values_max(bytes: &[u8]) -> usize {
    VALUES_MAX.min(bytes.len())
}

/// A value as a short string, if it can be one.
fn short_text(value: &FieldValue) -> Option<Vec<u8>> {
    let text = match value {
        FieldValue::LongString(text) | FieldValue::Binary(text) => text.to_vec(),
        // An id that is a number has no sign.
        FieldValue::I64(bits) => bits.cast_unsigned().to_string().into_bytes(),
        other => other.as_integer()?.to_string().into_bytes(),
    };
    (text.len() <= 255).then_some(text)
}

/// What a message consists of.
#[derive(Default)]
struct Parts<'a> {
    header: Vec<FieldValue>,
    properties: Vec<FieldValue>,
    headers: FieldTable,
    kind: Option<Vec<u8>>,
    body: Cow<'a, [u8]>,
    /// The body is a whole section that is not data.
    has_other_body: bool,
}

impl<'a> Parts<'a> {
    /// None for bytes that are no message.
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let mut parts = Self::default();
        let mut reader = Reader { rest: bytes, values: values_max(bytes), section: 0 };
        while !reader.rest.is_empty() {
            let start = reader.rest;
            match reader.section()? {
                DATA => parts.add_to_body(reader.binary()?),
                DELIVERY_ANNOTATIONS | FOOTER => reader.skip()?,
                SEQUENCE | VALUE => {
                    reader.skip()?;
                    parts.add_to_body(&start[..start.len() - reader.rest.len()]);
                    parts.has_other_body = true;
                }
                code => match (code, reader.value(0)?) {
                    (HEADER, FieldValue::Array(values)) => parts.header = values,
                    (PROPERTIES, FieldValue::Array(values)) => parts.properties = values,
                    (ANNOTATIONS, FieldValue::Table(table)) => parts.annotate(table),
                    (APPLICATION_PROPERTIES, FieldValue::Table(table)) => parts.headers.0.extend(table.0),
                    (HEADER..=APPLICATION_PROPERTIES, FieldValue::Void) => {}
                    _ => return None,
                },
            }
        }
        parts.keep_odd_ids();
        Some(parts)
    }

    /// Ids that are no short text are headers, as in RabbitMQ.
    fn keep_odd_ids(&mut self) {
        for (at, key) in [(0, "x-message-id"), (5, "x-correlation-id")] {
            let odd = match self.properties.get(at) {
                Some(id @ FieldValue::Binary(_)) => id,
                Some(id @ FieldValue::LongString(text)) if text.len() > 255 => id,
                _ => continue,
            };
            self.headers.0.retain(|(other, _)| &**other != key);
            self.headers.push(key, odd.clone());
        }
    }

    fn add_to_body(&mut self, bytes: &'a [u8]) {
        if self.body.is_empty() {
            self.body = Cow::Borrowed(bytes);
        } else {
            self.body.to_mut().extend_from_slice(bytes);
        }
    }

    fn annotate(&mut self, table: FieldTable) {
        for (key, value) in table.0 {
            match &*key {
                EXCHANGE | ROUTING_KEY => {}
                KIND => self.kind = short_text(&value),
                _ => {
                    if key.starts_with("x-") {
                        self.headers.0.push((key, value));
                    }
                }
            }
        }
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    /// Values that may still come.
    values: usize,
    /// The code of the one that it is in.
    section: u8,
}

impl<'a> Reader<'a> {
    fn octet(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    fn fixed<const LENGTH: usize>(&mut self) -> Option<[u8; LENGTH]> {
        let (first, rest) = self.rest.split_first_chunk::<LENGTH>()?;
        self.rest = rest;
        Some(*first)
    }

    fn sized(&mut self, is_long: bool) -> Option<&'a [u8]> {
        let length = if is_long { u32::from_be_bytes(self.fixed()?) } else { self.octet()?.into() };
        let (bytes, rest) = self.rest.split_at_checked(usize::try_from(length).ok()?)?;
        self.rest = rest;
        Some(bytes)
    }

    /// The code of a section.
    fn section(&mut self) -> Option<u8> {
        self.section = self.descriptor()?;
        Some(self.section)
    }

    fn descriptor(&mut self) -> Option<u8> {
        match (self.octet()?, self.octet()?) {
            (0, 0x53) => self.octet(),
            (0, 0x80) => u8::try_from(u64::from_be_bytes(self.fixed()?)).ok(),
            (0, code @ (0xa3 | 0xb3)) => {
                let name = self.sized(code == 0xb3)?;
                (HEADER..).zip(SECTION_NAMES).find(|(_, known)| known.as_bytes() == name).map(|(code, _)| code)
            }
            _ => None,
        }
    }

    fn binary(&mut self) -> Option<&'a [u8]> {
        match self.octet()? {
            0x40 => Some(&self.rest[..0]),
            0xa0 => self.sized(false),
            0xb0 => self.sized(true),
            _ => None,
        }
    }

    /// Passes a value without a look into it: the first half of its code tells its width.
    fn skip(&mut self) -> Option<()> {
        let mut left = 1usize;
        while left > 0 {
            self.values = self.values.checked_sub(1)?;
            left -= 1;
            match self.octet()? {
                // A descriptor, and what it describes.
                0x00 => left += 2,
                0x01..0x40 => return None,
                code @ 0x40..0xa0 => self.rest = self.rest.get([0, 1, 2, 4, 8, 16][usize::from(code >> 4) - 4]..)?,
                code @ 0xa0.. => _ = self.sized(code & 0x10 != 0)?,
            }
        }
        Some(())
    }

    fn value(&mut self, depth: usize) -> Option<FieldValue> {
        let code = self.octet()?;
        self.value_of(code, depth)
    }

    fn value_of(&mut self, code: u8, depth: usize) -> Option<FieldValue> {
        self.values = self.values.checked_sub(1)?;
        if depth > DEPTH_MAX {
            return None;
        }
        Some(match code {
            // Of a described value the value counts.
            0x00 => {
                self.value(depth + 1)?;
                self.value(depth + 1)?
            }
            0x40 => FieldValue::Void,
            0x41 => FieldValue::Bool(true),
            0x42 => FieldValue::Bool(false),
            0x43 => FieldValue::U32(0),
            0x44 => FieldValue::I64(0),
            0x45 => FieldValue::Array(Vec::new()),
            0x50 => FieldValue::U8(self.octet()?),
            0x51 => FieldValue::I8(i8::from_be_bytes(self.fixed()?)),
            0x52 => FieldValue::U32(self.octet()?.into()),
            0x53 => FieldValue::I64(self.octet()?.into()),
            0x54 => FieldValue::I32(i8::from_be_bytes(self.fixed()?).into()),
            0x55 => FieldValue::I64(i8::from_be_bytes(self.fixed()?).into()),
            0x56 => FieldValue::Bool(self.octet()? != 0),
            0x60 => FieldValue::U16(u16::from_be_bytes(self.fixed()?)),
            0x61 => FieldValue::I16(i16::from_be_bytes(self.fixed()?)),
            0x70 | 0x73 => FieldValue::U32(u32::from_be_bytes(self.fixed()?)),
            0x71 => FieldValue::I32(i32::from_be_bytes(self.fixed()?)),
            0x72 => FieldValue::F32(f32::from_be_bytes(self.fixed()?)),
            // Tables have no such number without a sign: its bits stay.
            0x80 | 0x81 => FieldValue::I64(i64::from_be_bytes(self.fixed()?)),
            0x82 => FieldValue::F64(f64::from_be_bytes(self.fixed()?)),
            0x83 => {
                let seconds = i64::from_be_bytes(self.fixed()?).div_euclid(1000);
                u64::try_from(seconds).map_or(FieldValue::I64(seconds), FieldValue::Timestamp)
            }
            // Decimals of IEEE 754, which are not those of tables.
            0x74 => FieldValue::Binary(self.fixed::<4>()?.to_vec().into()),
            0x84 => FieldValue::Binary(self.fixed::<8>()?.to_vec().into()),
            0x94 => FieldValue::Binary(self.fixed::<16>()?.to_vec().into()),
            0x98 if self.section == PROPERTIES => {
                FieldValue::LongString(format!("urn:uuid:{}", uuid(self.fixed()?)).into())
            }
            0x98 => FieldValue::LongString(uuid(self.fixed()?).into()),
            0xa0 | 0xb0 => FieldValue::Binary(Bytes::copy_from_slice(self.sized(code == 0xb0)?)),
            0xa1 | 0xa3 | 0xb1 | 0xb3 => FieldValue::LongString(Bytes::copy_from_slice(self.sized(code >= 0xb0)?)),
            0xc0 | 0xd0 => FieldValue::Array(self.items(code == 0xd0, depth)?),
            0xc1 | 0xd1 => FieldValue::Table(pairs(self.items(code == 0xd1, depth)?)),
            0xe0 | 0xf0 => FieldValue::Array(self.array(code == 0xf0, depth)?),
            _ => return None,
        })
    }

    /// What is in a list or map.
    fn items(&mut self, is_long: bool, depth: usize) -> Option<Vec<FieldValue>> {
        let mut inner = Reader { rest: self.sized(is_long)?, ..*self };
        let count = if is_long { u32::from_be_bytes(inner.fixed()?) } else { inner.octet()?.into() };
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(inner.value(depth + 1)?);
        }
        self.values = inner.values;
        inner.rest.is_empty().then_some(items)
    }

    /// What is in an array, whose values have one code for all.
    fn array(&mut self, is_long: bool, depth: usize) -> Option<Vec<FieldValue>> {
        let mut inner = Reader { rest: self.sized(is_long)?, ..*self };
        let count = if is_long { u32::from_be_bytes(inner.fixed()?) } else { inner.octet()?.into() };
        let code = inner.octet()?;
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(inner.value_of(code, depth + 1)?);
        }
        self.values = inner.values;
        inner.rest.is_empty().then_some(items)
    }
}

/// A map from keys and values in turn; keys that are no text are left out.
fn pairs(items: Vec<FieldValue>) -> FieldTable {
    let mut items = items.into_iter();
    let mut table = FieldTable::default();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        if let Some(key) = key.as_str().filter(|key| key.len() <= 255) {
            table.push(key, value);
        }
    }
    table
}

fn uuid(bytes: [u8; 16]) -> String {
    let digits = |part: &[u8]| part.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let parts = [&bytes[..4], &bytes[4..6], &bytes[6..8], &bytes[8..10], &bytes[10..]];
    parts.map(digits).join("-")
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn decode(bytes: &[u8], stream: &str, scratch: &mut Vec<u8>) -> Message {
        let piece = Bytes::copy_from_slice(bytes);
        super::decode(&piece, &piece, stream, scratch)
    }

    fn body_of(message: &Message) -> Vec<u8> {
        match message.body() {
            Body::Inline(bytes) => bytes.to_vec(),
            Body::Slices(slices) => slices.concat(),
        }
    }

    #[test]
    fn what_publishers_say_comes_back() {
        let mut headers = FieldTable::default();
        headers.push("n", FieldValue::I32(-5));
        headers.push("text", FieldValue::string("value"));
        headers.push("x-list", FieldValue::Array(vec![FieldValue::I64(1), FieldValue::string("a")]));
        let mut encoded = Vec::new();
        headers.encode(&mut encoded);
        let properties = Properties {
            headers: Some(&encoded[4..]),
            delivery_mode: Some(2),
            priority: Some(4),
            expiration: Some(b"60000"),
            message_id: Some(b"id"),
            correlation_id: Some(b"co"),
            reply_to: Some(b"rt"),
            content_type: Some(b"text/plain"),
            timestamp: Some(1_700_000_000),
            kind: Some(b"ty"),
            user_id: Some(b"guest"),
            app_id: Some(b"ap"),
            ..Properties::default()
        };
        let mut raw = Vec::new();
        properties.encode(&mut raw);
        let envelope = Envelope { exchange: b"x", routing_key: b"k" };
        let scratch = &mut Vec::new();
        let message = Message::new(scratch, envelope, &Properties::parse(&raw).unwrap(), b"body");
        let mut written = Vec::new();
        encode(&message, &mut written);
        let again = decode(&written, "stream", scratch);
        assert_eq!((again.exchange(), again.routing_key()), (&b""[..], &b"stream"[..]));
        assert_eq!(body_of(&again), b"body");
        let shown = |message: &Message| {
            let properties = message.properties();
            let mut table = properties.header_table().unwrap();
            table.0.sort_by(|a, b| a.0.cmp(&b.0));
            format!("{table:?} {:?}", Properties { raw: &[], headers: None, ..properties })
        };
        assert_eq!(shown(&again), shown(&message));
    }

    /// As a client of the stream protocol writes "hi", recorded.
    #[test]
    fn a_body_alone() {
        let scratch = &mut Vec::new();
        let message = decode(b"\x00\x53\x75\xa0\x02hi", "s", scratch);
        assert_eq!((body_of(&message), message.raw_properties()), (b"hi".to_vec(), &[0, 0][..]));
        let value = decode(b"\x00\x53\x77\xa1\x02hi", "s", scratch);
        assert_eq!(body_of(&value), b"\x00\x53\x77\xa1\x02hi");
        assert_eq!(value.properties().kind, Some(OTHER_BODY));
        assert_eq!(body_of(&decode(b"hello", "s", scratch)), b"hello");
        assert_eq!(body_of(&decode(b"", "s", scratch)), b"");
    }

    /// A message that has this header `k`, and these sections behind it.
    fn with_header(value: &[u8], rest: &[u8]) -> Message {
        let length = u8::try_from(value.len() + 4).unwrap();
        decode(&[b"\0\x53\x74\xc1", &[length][..], b"\x02\xa1\x01k", value, rest].concat(), "s", &mut Vec::new())
    }

    fn header(message: &Message, key: &str) -> Option<FieldValue> {
        let table = message.properties().header_table().unwrap_or_default();
        table.0.into_iter().find_map(|(name, value)| (&*name == key).then_some(value))
    }

    #[test]
    fn headers_stay_with_any_body_or_none() {
        let long = [&b"\0\x53\x77\xd0\0\0\x80\x04\0\0\x80\0"[..], &[0x43; 0x8000]].concat();
        for (sections, body) in [
            (&b""[..], &b""[..]),
            (b"\0\x53\x75\x40", b""),
            (b"\0\x53\x72\x40\0\xa3\x10amqp:data:binary\xa0\x02hi", b"hi"),
            (b"\0\x53\x77\0\x53\x01\x60ab", b"\0\x53\x77\0\x53\x01\x60ab"),
            (&long, &long),
        ] {
            let message = with_header(b"\x41", sections);
            assert_eq!((header(&message, "k"), &body_of(&message)[..]), (Some(FieldValue::Bool(true)), body));
        }
    }

    #[test]
    fn values_that_tables_do_not_have_stay_distinct() {
        for (code, number, value) in [
            (0x80, -5, FieldValue::I64(-5)),
            (0x83, -86_400_000, FieldValue::I64(-86_400)),
            (0x84, 0, FieldValue::Binary(vec![0; 8].into())),
        ] {
            let message = with_header(&[&[code][..], &i64::to_be_bytes(number)].concat(), b"");
            assert_eq!(header(&message, "k"), Some(value));
        }
    }

    #[test]
    fn no_id_is_lost() {
        let with_id = |code: &[u8], id: &[u8]| {
            let length = u32::try_from(code.len() + id.len() + 4).unwrap().to_be_bytes();
            decode(&[b"\0\x53\x73\xd0", &length[..], b"\0\0\0\x01", code, id].concat(), "s", &mut Vec::new())
        };
        assert_eq!(with_id(b"\x80", &[0xff; 8]).properties().message_id.unwrap(), b"18446744073709551615");
        let urn = b"urn:uuid:11111111-1111-1111-1111-111111111111";
        assert_eq!(with_id(b"\x98", &[0x11; 16]).properties().message_id.unwrap(), urn);
        assert_eq!(header(&with_id(b"\xb1\0\0\x01\0", &[b'i'; 256]), "x-message-id"), Some(text(&[b'i'; 256])));
        assert_eq!(header(&with_id(b"\xa0\x01", b"\xff"), "x-message-id"), Some(FieldValue::Binary(vec![0xff].into())));
    }

    #[test]
    fn what_is_written_is_what_the_standard_allows() {
        let mut headers = FieldTable::default();
        headers.push("tags", FieldValue::Array(Vec::new()));
        headers.push(ROUTING_KEY, FieldValue::string("mine"));
        let (mut table, mut raw, mut written) = (Vec::new(), Vec::new(), Vec::new());
        headers.encode(&mut table);
        let (headers, app_id) = (Some(&table[4..]), Some(&b"\xff"[..]));
        Properties { headers, app_id, kind: Some(OTHER_BODY), ..Properties::default() }.encode(&mut raw);
        let (envelope, properties) = (Envelope { exchange: b"", routing_key: b"" }, Properties::parse(&raw).unwrap());
        encode(&Message::new(&mut Vec::new(), envelope, &properties, b"\0\x53\x77\x41"), &mut written);
        assert!(written.ends_with(b"\xa1\x03\xef\xbf\xbd\0\x53\x77\x41"), "{written:x?}");
        assert!(!written.windows(4).any(|bytes| bytes == b"tags" || bytes == b"mine"));
    }

    #[test]
    fn readers_share_a_large_body() {
        let piece = Bytes::from([&b"\0\x53\x75\xb0\0\x02\0\0"[..], &[7; 0x2_0000]].concat());
        let message = super::decode(&piece, &piece, "s", &mut Vec::new());
        assert!(matches!(message.body(), Body::Slices([body]) if body.as_ptr() == piece[8..].as_ptr()));
        assert_eq!(body_of(&decode(b"\0\x53\x75\xa0\x01a\0\x53\x75\xa0\x01b", "s", &mut Vec::new())), b"ab");
    }

    #[test]
    fn many_values_in_few_bytes_are_a_body() {
        let mut bytes = vec![0, 0x53, 0x77, 0xf0, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff, 0x40];
        let message = decode(&bytes, "s", &mut Vec::new());
        assert_eq!(body_of(&message), bytes);
        // Fewer than a message may have, in a header.
        bytes = b"\0\x53\x74\xc1\x0e\x02\xa1\x01a\xf0\0\0\0\x05\0\0\x3f\xf0\x44\0\x53\x75\xa0\0".to_vec();
        assert_eq!(body_of(&decode(&bytes, "s", &mut Vec::new())), bytes);
        // One in the other.
        bytes = [0, 0x53, 0x77].into_iter().chain(std::iter::repeat_n(0, 10_000)).collect();
        assert_eq!(body_of(&decode(&bytes, "s", &mut Vec::new())), bytes);
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_message(
            sections in vec((0x6fu8..0x7a, vec(prop_oneof![any::<u8>(), 0x40u8..0x46, 0xa0u8..0xa4, 0xc0u8..0xc2], 0..30)), 0..4),
        ) {
            let bytes: Vec<u8> =
                sections.into_iter().flat_map(|(code, rest)| [vec![0, 0x53, code], rest].concat()).collect();
            let message = decode(&bytes, "stream", &mut Vec::new());
            let mut again = Vec::new();
            encode(&message, &mut again);
            let twice = decode(&again, "stream", &mut Vec::new());
            prop_assert_eq!(body_of(&twice), body_of(&message));
        }
    }
}
