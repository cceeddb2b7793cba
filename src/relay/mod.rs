//! Between a client's node and the broker that leads, which may be that of the same node: the client's requests, and the events that
//! come back. Its connection stays where it is when another broker leads.
//!
//! ```text
//! client ⇄     a front end     ⇄ RemoteSession ══ frames ══ RemoteClient ⇄ broker::Session
//!          └────────── the client's node ─────┘             └── the node that leads ──┘
//! frame: length u32, length of a large body u32, both little-endian; so many bytes as postcard writes them; the body
//! ```
//!
//! Both ends are nodes that know each other by their secret. What comes is checked nevertheless: a frame that is none ends the
//! connection, and no length is allocated before its bytes are there.

mod channel;
mod client;
mod kept;
mod publishes;
mod resend;
mod returns;
mod session;
mod streams;
#[cfg(test)]
mod tests;
pub mod trunk;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::model::message::Message;
use crate::model::narrow::narrow;
use crate::model::output::Output;
use crate::model::request::{Answer, Event, Request};
use crate::model::statistics::{
    ChannelNumber, ConnectionRecord, ConnectionState, StreamClients, StreamTotal, TrafficNumber,
};
use crate::model::stream::{StreamEvent, StreamOrder};
use crate::model::table::FieldTable;

pub use client::{PULSE_MS, RemoteClient};
pub use kept::KeptPool;
pub use resend::{Resend, SEGMENT_MAX};
pub use session::{Leading, RemoteSession};

/// The longest frame: a message of the largest size, or nearly.
const FRAME_MAX: usize = 1 << 30;
/// Bytes before what postcard has written.
const FRONT: usize = 8;
/// An emptied buffer that is larger is given back.
const BUFFER_KEEP: usize = 64 * 1024;
/// So is a larger one that has only the beginning of the next frame left: that may have to wait.
const BUFFER_KEEP_USED: usize = 256 * 1024;
/// A larger body is not copied out of it.
const COPY_MAX: usize = 1024 * 1024;

/// Bytes are no frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the other node sent something that is no frame")]
pub struct BadFrame;

/// A frame of which the beginning has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// How many came before it from the same node.
    pub number: u64,
    /// Bytes of all of it.
    pub length: usize,
}

/// What keeps the bodies of messages that have come from another node.
pub trait Bodies: Debug + Send + Sync {
    /// The same bytes, which other connections may have as well.
    fn keep(&self, body: &[u8]) -> Bytes;
}

/// What a client's node tells.
#[derive(Debug, Serialize, Deserialize)]
enum Told {
    Request(Request),
    News(News),
    StreamNews(StreamNews),
    /// The number of a channel that is about to end, and what it has counted.
    LastNumbers(u16, Vec<u64>),
}

/// The same, for writing.
#[derive(Debug, Serialize)]
enum Telling<'a> {
    Request(&'a Request),
    News(&'a News),
    StreamNews(&'a StreamNews),
    LastNumbers(u16, &'a [u64]),
}

/// What listings show of a connection and its node alone knows.
#[derive(Debug, Serialize, Deserialize)]
struct News {
    mechanism: String,
    client_properties: Arc<FieldTable>,
    state: ConnectionState,
    channel_max: u16,
    frame_max: u32,
    heartbeat: u16,
    traffic: Vec<u64>,
    /// By number.
    channels: Vec<(u16, Vec<u64>)>,
}

impl News {
    fn of(record: &ConnectionRecord) -> Self {
        let facts = record.facts.lock();
        let channels = record.channels();
        Self {
            mechanism: facts.mechanism.clone(),
            client_properties: Arc::clone(&facts.client_properties),
            state: facts.state,
            channel_max: facts.channel_max,
            frame_max: facts.frame_max,
            heartbeat: facts.heartbeat,
            traffic: record.recent_traffic().to_vec(),
            channels: channels.iter().map(|channel| (channel.number, channel.recent().to_vec())).collect(),
        }
    }

    /// Has listings show it.
    fn tell(self, record: &ConnectionRecord) {
        let mut facts = record.facts.lock();
        (facts.mechanism, facts.client_properties, facts.state) = (self.mechanism, self.client_properties, self.state);
        (facts.channel_max, facts.frame_max, facts.heartbeat) = (self.channel_max, self.frame_max, self.heartbeat);
        drop(facts);
        for (number, value) in TrafficNumber::ALL.iter().zip(self.traffic) {
            record.traffic.set(*number, value);
        }
        self.channels.into_iter().for_each(|(number, values)| tell_numbers(record, number, values));
    }
}

/// Has listings show what the channel with that number has counted.
fn tell_numbers(record: &ConnectionRecord, channel: u16, values: Vec<u64>) {
    let Some(channel) = record.channel(channel) else { return };
    for (number, value) in ChannelNumber::ALL.iter().zip(values) {
        // The broker finds out where publishes go.
        if !matches!(number, ChannelNumber::ReturnedUnroutable | ChannelNumber::DroppedUnroutable) {
            channel.statistics.set(*number, value);
        }
    }
}

/// The same of a client of the stream protocol.
#[derive(Debug, Serialize, Deserialize)]
struct StreamNews {
    clients: StreamClients,
    /// What was counted since the last news.
    totals: Vec<u64>,
}

impl StreamNews {
    /// Of a record whose totals are its own: they begin anew.
    fn take(record: &ConnectionRecord) -> Self {
        let totals = record.stream_totals.snapshot().to_vec();
        StreamTotal::ALL.iter().for_each(|total| record.stream_totals.set(*total, 0));
        Self { clients: record.streams.lock().clone(), totals }
    }

    fn tell(self, record: &ConnectionRecord) {
        *record.streams.lock() = self.clients;
        StreamTotal::ALL
            .iter()
            .zip(self.totals)
            .for_each(|(total, count)| record.stream_totals.add_shared(*total, count));
    }
}

/// What may have a large message in it, or entries of a stream: those follow the rest as its body, and are not copied for that.
trait Carrier {
    /// None if it has no place for one.
    fn put_body(&mut self, body: Vec<Bytes>) -> Option<()>;
}

fn message_of(event: &mut Event) -> Option<&mut Message> {
    match event {
        Event::Deliver { delivery, .. } => Some(&mut delivery.message),
        Event::Return { message, .. } | Event::Answer { answer: Answer::Got { message, .. }, .. } => Some(message),
        _ => None,
    }
}

impl Carrier for Event {
    fn put_body(&mut self, body: Vec<Bytes>) -> Option<()> {
        let Self::Stream(event) = self else { return message_of(self).map(|message| message.put_large_body(body)) };
        let StreamEvent::Chunk { chunk, .. } = &mut **event else { return None };
        chunk.pieces = body;
        Some(())
    }
}

impl Carrier for Told {
    fn put_body(&mut self, body: Vec<Bytes>) -> Option<()> {
        match self {
            Self::Request(Request::Publish(publish)) => publish.message.put_large_body(body),
            Self::Request(Request::OrderOfStream { order, .. }) => {
                let StreamOrder::Append(append) = &mut **order else { return None };
                append.entries.bytes = <[Bytes; 1]>::try_from(body).map_or_else(|all| all.concat().into(), |[one]| one);
            }
            _ => return None,
        }
        Some(())
    }
}

/// Appends a frame, with a large body that was taken out of what it has.
fn append(output: &mut Output, what: &impl Serialize, body: Option<&[Bytes]>) {
    let body = body.unwrap_or_default();
    let body_length: u32 = narrow(body.iter().map(Bytes::len).sum::<usize>(), "a message is far below 4 GiB");
    output.append(|out| {
        let start = out.len();
        out.extend_from_slice(&[0; FRONT]);
        // Not `to_extend`, which copies a body byte by byte.
        postcard::serialize_with_flavor(what, &mut *out).expect("all that is told can be written");
        let length: u32 = narrow(out.len() - start - FRONT, "a message is far below 4 GiB");
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
        out[start + 4..start + FRONT].copy_from_slice(&body_length.to_le_bytes());
    });
    body.iter().for_each(|piece| output.append_shared(piece));
}

/// Input, frame by frame.
#[derive(Debug, Default)]
struct Frames {
    bytes: Vec<u8>,
    /// So many were taken.
    taken: usize,
    /// Frames that were.
    count: u64,
    /// What follows the bytes, as it lies at the other end of a pipe: large bodies stay there, once for all who have them.
    pieces: VecDeque<Bytes>,
    pieces_length: usize,
    /// Without it each body is copied.
    bodies: Option<Arc<dyn Bodies>>,
}

impl Frames {
    /// Forgets all that has come.
    fn clear(&mut self) {
        *self = Self { bodies: self.bodies.take(), ..Self::default() };
    }

    /// Gives back the room that they have needed once.
    fn trim(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = Vec::new();
        }
    }

    fn add(&mut self, input: &[u8]) {
        assert!(input.is_empty() || self.pieces.is_empty(), "once pieces come, all comes so");
        self.copy(input);
    }

    fn add_pieces(&mut self, mut pieces: VecDeque<Bytes>) {
        self.pieces_length += pieces.iter().map(Bytes::len).sum::<usize>();
        self.pieces.append(&mut pieces);
        self.gather_front();
    }

    fn copy(&mut self, input: &[u8]) {
        if self.taken > 0 {
            self.bytes.drain(..std::mem::take(&mut self.taken));
        }
        self.bytes.extend_from_slice(input);
    }

    /// Has all of the next frame but its body among the bytes, as far as it has come.
    fn gather_front(&mut self) {
        while !self.pieces.is_empty() && self.bytes.len() - self.taken < FRONT + self.lengths().map_or(0, |it| it.0) {
            let piece = self.next_piece();
            self.copy(&piece);
        }
    }

    fn next_piece(&mut self) -> Bytes {
        let piece = self.pieces.pop_front().expect("it was counted");
        self.pieces_length -= piece.len();
        piece
    }

    /// Bytes that were not taken.
    fn waiting(&self) -> usize {
        self.bytes.len() - self.taken + self.pieces_length
    }

    /// Bytes that were copied of a frame whose rest is still to come.
    fn unfinished(&self) -> usize {
        if self.has_next() { 0 } else { self.bytes.len() - self.taken }
    }

    /// Whether there is a whole frame.
    fn has_next(&self) -> bool {
        self.lengths().is_some_and(|(length, body)| self.waiting() - FRONT >= length + body)
    }

    fn lengths(&self) -> Option<(usize, usize)> {
        let [a, b, c, d, e, f, g, h] = *self.bytes[self.taken..].first_chunk::<FRONT>()?;
        Some((u32::from_le_bytes([a, b, c, d]) as usize, u32::from_le_bytes([e, f, g, h]) as usize))
    }

    /// The next frame, if all of it is there.
    fn next<T: DeserializeOwned + Carrier>(&mut self) -> Result<Option<T>, BadFrame> {
        if self.lengths().is_some_and(|(length, body)| length > FRAME_MAX || body > FRAME_MAX) {
            return Err(BadFrame);
        }
        if !self.has_next() {
            if self.taken > 0 && self.bytes.capacity() > BUFFER_KEEP_USED {
                self.bytes = self.bytes[std::mem::take(&mut self.taken)..].to_vec();
            }
            return Ok(None);
        }
        let (length, body) = self.lengths().unwrap_or_default();
        let start = self.taken + FRONT;
        (self.taken, self.count) = (start + length, self.count + 1);
        let mut frame: T = postcard::from_bytes(&self.bytes[start..start + length]).map_err(|_| BadFrame)?;
        if body > 0 {
            frame.put_body(self.take_body(body)).ok_or(BadFrame)?;
        }
        if self.taken == self.bytes.len() {
            self.taken = 0;
            self.bytes.clear();
            if self.bytes.capacity() > BUFFER_KEEP {
                self.bytes = Vec::new();
            }
        }
        self.gather_front();
        Ok(Some(frame))
    }

    /// The next so many bytes, which are there. A piece that has nothing else is not copied.
    fn take_body(&mut self, mut length: usize) -> Vec<Bytes> {
        let mut body = Vec::with_capacity(1);
        while length > 0 {
            let piece = match self.bytes.len() - self.taken {
                0 if self.pieces.front().is_some_and(|piece| piece.len() <= length) => self.next_piece(),
                0 => {
                    let piece = self.next_piece();
                    self.copy(&piece);
                    continue;
                }
                there => self.take_bytes(there.min(length)),
            };
            length -= piece.len();
            body.push(piece);
        }
        body
    }

    /// The next so many of the bytes. Very many keep the buffer, and what follows them gets another.
    fn take_bytes(&mut self, length: usize) -> Bytes {
        let body = self.taken..self.taken + length;
        self.taken = body.end;
        if length <= COPY_MAX {
            let body = &self.bytes[body];
            return self.bodies.as_ref().map_or_else(|| Bytes::copy_from_slice(body), |bodies| bodies.keep(body));
        }
        let rest = self.bytes.split_off(std::mem::take(&mut self.taken));
        let mut whole = std::mem::replace(&mut self.bytes, rest);
        whole.shrink_to_fit();
        Bytes::from(whole).slice(body)
    }
}
