//! The parts of frames, read and written.

use crate::model::ids::Timestamp;
use crate::model::output::Output;
use crate::model::statistics::StreamTotal;
use crate::model::stream::{ChunkDelivery, OffsetSpec};

/// Set in the key of a response.
pub(super) const RESPONSE: u16 = 0x8000;

/// Commands by their keys.
pub(super) mod key {
    pub(in super::super) const DECLARE_PUBLISHER: u16 = 1;
    pub(in super::super) const PUBLISH: u16 = 2;
    pub(in super::super) const PUBLISH_CONFIRM: u16 = 3;
    pub(in super::super) const PUBLISH_ERROR: u16 = 4;
    pub(in super::super) const QUERY_PUBLISHER_SEQUENCE: u16 = 5;
    pub(in super::super) const DELETE_PUBLISHER: u16 = 6;
    pub(in super::super) const SUBSCRIBE: u16 = 7;
    pub(in super::super) const DELIVER: u16 = 8;
    pub(in super::super) const CREDIT: u16 = 9;
    pub(in super::super) const STORE_OFFSET: u16 = 10;
    pub(in super::super) const QUERY_OFFSET: u16 = 11;
    pub(in super::super) const UNSUBSCRIBE: u16 = 12;
    pub(in super::super) const CREATE: u16 = 13;
    pub(in super::super) const DELETE: u16 = 14;
    pub(in super::super) const METADATA: u16 = 15;
    pub(in super::super) const METADATA_UPDATE: u16 = 16;
    pub(in super::super) const PEER_PROPERTIES: u16 = 17;
    pub(in super::super) const SASL_HANDSHAKE: u16 = 18;
    pub(in super::super) const SASL_AUTHENTICATE: u16 = 19;
    pub(in super::super) const TUNE: u16 = 20;
    pub(in super::super) const OPEN: u16 = 21;
    pub(in super::super) const CLOSE: u16 = 22;
    pub(in super::super) const HEARTBEAT: u16 = 23;
    pub(in super::super) const ROUTE: u16 = 24;
    pub(in super::super) const PARTITIONS: u16 = 25;
    pub(in super::super) const CONSUMER_UPDATE: u16 = 26;
    pub(in super::super) const EXCHANGE_COMMAND_VERSIONS: u16 = 27;
    pub(in super::super) const STREAM_STATS: u16 = 28;
    pub(in super::super) const CREATE_SUPER_STREAM: u16 = 29;
    pub(in super::super) const DELETE_SUPER_STREAM: u16 = 30;
    pub(in super::super) const RESOLVE_OFFSET_SPEC: u16 = 31;
}

/// Commands that clients may send after `Open`, each with its versions.
pub(super) const COMMANDS: [(u16, u16, u16); 20] = {
    let mut commands = [(0, 1, 1); 20];
    let keys = [1, 2, 5, 6, 7, 9, 10, 11, 12, 13, 14, 15, 22, 23, 24, 25, 28, 29, 30, 31];
    let mut at = 0;
    while at < keys.len() {
        commands[at] = (keys[at], 1, if keys[at] == key::PUBLISH { 2 } else { 1 });
        at += 1;
    }
    commands
};

/// How something ended.
pub(super) mod code {
    pub(in super::super) const OK: u16 = 1;
    pub(in super::super) const NO_STREAM: u16 = 2;
    pub(in super::super) const SUBSCRIPTION_EXISTS: u16 = 3;
    pub(in super::super) const NO_SUBSCRIPTION: u16 = 4;
    pub(in super::super) const STREAM_EXISTS: u16 = 5;
    pub(in super::super) const STREAM_NOT_AVAILABLE: u16 = 6;
    pub(in super::super) const NO_MECHANISM: u16 = 7;
    pub(in super::super) const AUTHENTICATION_FAILURE: u16 = 8;
    pub(in super::super) const VHOST_ACCESS: u16 = 12;
    pub(in super::super) const UNKNOWN_FRAME: u16 = 13;
    pub(in super::super) const FRAME_TOO_LARGE: u16 = 14;
    pub(in super::super) const ACCESS_REFUSED: u16 = 16;
    pub(in super::super) const PRECONDITION_FAILED: u16 = 17;
    pub(in super::super) const NO_PUBLISHER: u16 = 18;
    pub(in super::super) const NO_OFFSET: u16 = 19;
    pub(in super::super) const OTHER_MECHANISM: u16 = 20;
    pub(in super::super) const OTHER_USER: u16 = 21;
}

/// As what a refusal counts.
pub(super) fn total_of(code: u16) -> Option<StreamTotal> {
    Some(match code {
        code::NO_STREAM => StreamTotal::StreamDoesNotExist,
        code::SUBSCRIPTION_EXISTS => StreamTotal::SubscriptionIdAlreadyExists,
        code::NO_SUBSCRIPTION => StreamTotal::SubscriptionIdDoesNotExist,
        code::STREAM_EXISTS => StreamTotal::StreamAlreadyExists,
        code::STREAM_NOT_AVAILABLE => StreamTotal::StreamNotAvailable,
        code::NO_MECHANISM => StreamTotal::SaslMechanismNotSupported,
        code::AUTHENTICATION_FAILURE | code::OTHER_MECHANISM | code::OTHER_USER => StreamTotal::AuthenticationFailure,
        code::VHOST_ACCESS => StreamTotal::VhostAccessFailure,
        code::UNKNOWN_FRAME => StreamTotal::UnknownFrame,
        code::FRAME_TOO_LARGE => StreamTotal::FrameTooLarge,
        code::ACCESS_REFUSED => StreamTotal::AccessRefused,
        code::PRECONDITION_FAILED => StreamTotal::PreconditionFailed,
        code::NO_PUBLISHER => StreamTotal::PublisherDoesNotExist,
        _ => return None,
    })
}

/// What is left of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn fixed<const LENGTH: usize>(&mut self) -> Option<[u8; LENGTH]> {
        let (first, rest) = self.0.split_first_chunk::<LENGTH>()?;
        self.0 = rest;
        Some(*first)
    }

    pub(super) fn octet(&mut self) -> Option<u8> {
        self.fixed().map(|[octet]| octet)
    }

    pub(super) fn short(&mut self) -> Option<u16> {
        self.fixed().map(u16::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> Option<u32> {
        self.fixed().map(u32::from_be_bytes)
    }

    pub(super) fn long_long(&mut self) -> Option<u64> {
        self.fixed().map(u64::from_be_bytes)
    }

    pub(super) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    /// The inner none is the null string.
    pub(super) fn optional_string(&mut self) -> Option<Option<&'a str>> {
        match self.fixed().map(i16::from_be_bytes)? {
            -1 => Some(None),
            length => std::str::from_utf8(self.take(usize::try_from(length).ok()?)?).ok().map(Some),
        }
    }

    pub(super) fn string(&mut self) -> Option<&'a str> {
        self.optional_string()?
    }

    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        match self.fixed().map(i32::from_be_bytes)? {
            -1 => Some(&[]),
            length => self.take(usize::try_from(length).ok()?),
        }
    }

    /// So many items as are said to be there. Each takes a byte at least, so there are no more than bytes.
    pub(super) fn array<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.long()?;
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(item(self)?);
        }
        Some(items)
    }

    pub(super) fn map(&mut self) -> Option<Vec<(&'a str, &'a str)>> {
        self.array(|fields| Some((fields.string()?, fields.string()?)))
    }

    /// Where somebody begins to read; none for a type that does not exist.
    pub(super) fn offset(&mut self) -> Option<OffsetSpec> {
        match self.short()? {
            1 => Some(OffsetSpec::First),
            2 => Some(OffsetSpec::Last),
            3 => Some(OffsetSpec::Next),
            4 => self.long_long().map(OffsetSpec::At),
            // Milliseconds; before the epoch there is nothing.
            5 => self
                .long_long()
                .map(|time| OffsetSpec::Since(Timestamp(u64::try_from(time.cast_signed()).unwrap_or(0)))),
            _ => None,
        }
    }
}

/// Appends a frame; `fill` writes what follows its version.
pub(super) fn frame(out: &mut Vec<u8>, key: u16, version: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&key.to_be_bytes());
    out.extend_from_slice(&version.to_be_bytes());
    fill(out);
    let length = u32::try_from(out.len() - start - 4).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

pub(super) fn put_string(out: &mut Vec<u8>, text: &str) {
    let bytes = &text.as_bytes()[..text.len().min(i16::MAX as usize)];
    out.extend_from_slice(&u16::try_from(bytes.len()).unwrap_or(0).to_be_bytes());
    out.extend_from_slice(bytes);
}

pub(super) fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
}

pub(super) fn put_map<'a>(out: &mut Vec<u8>, pairs: &[(&'a str, &'a str)]) {
    put_count(out, pairs.len());
    for (key, value) in pairs {
        put_string(out, key);
        put_string(out, value);
    }
}

/// Appends a `Deliver` of a version; the entries stay where they lie.
pub(super) fn put_delivery(output: &mut Output, subscription: u8, version: u16, chunk: &ChunkDelivery) {
    let length = chunk.length();
    let front = 4 + 1 + if version == 2 { 8 } else { 0 } + CHUNK_FRONT;
    output.append(|out| {
        out.extend_from_slice(&u32::try_from(front + length).unwrap_or(u32::MAX).to_be_bytes());
        out.extend_from_slice(&key::DELIVER.to_be_bytes());
        out.extend_from_slice(&version.to_be_bytes());
        out.push(subscription);
        if version == 2 {
            out.extend_from_slice(&chunk.last_chunk.to_be_bytes());
        }
        put_chunk_front(out, chunk, length);
    });
    chunk.pieces.iter().for_each(|piece| output.append_shared(piece));
}

/// Bytes of a chunk before its entries.
const CHUNK_FRONT: usize = 48;

fn put_chunk_front(out: &mut Vec<u8>, chunk: &ChunkDelivery, length: usize) {
    /// Magic 5, version 0; user data.
    const KIND: [u8; 2] = [0x50, 0];
    out.extend_from_slice(&KIND);
    out.extend_from_slice(&chunk.count.to_be_bytes());
    out.extend_from_slice(&chunk.messages.to_be_bytes());
    out.extend_from_slice(&chunk.time.0.to_be_bytes());
    // The epoch: one node leads all streams.
    out.extend_from_slice(&1u64.to_be_bytes());
    out.extend_from_slice(&chunk.first.to_be_bytes());
    out.extend_from_slice(&chunk.checksum.to_be_bytes());
    out.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    // Neither a trailer nor a filter follows.
    out.extend_from_slice(&[0; 8]);
}
