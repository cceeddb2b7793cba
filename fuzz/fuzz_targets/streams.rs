//! Arbitrary bytes of a client of the stream protocol, before and after its handshake. They never panic; however the socket cuts them, the
//! same comes out; and whatever is published can be read by clients of both protocols.
//!
//! Input: a byte that chooses the cuts, then what the client sends.

#![no_main]

use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use warren::model::front_end::{FrontEnd, Status};
use warren::model::ids::{ConnectionId, QueueId, Timestamp};
use warren::model::request::{Event, Request};
use warren::model::stream::{StreamAnswer, StreamAsk, StreamEvent, StreamOrder};
use warren::protocol::streams::{Advertised, Connection, StreamSettings};
use warren::stream::{Chunk, Content, Packed};

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fuzz_target!(|data: &[u8]| {
    let Some((&cut, sent)) = data.split_first() else { return };
    for handshake in [&[][..], HANDSHAKE] {
        let whole = conversation(handshake, [sent].into_iter());
        assert_eq!(whole, conversation(handshake, sent.chunks(usize::from(cut) + 1)), "cut by {cut}");
    }
});

/// What a client sends until it may publish: who it is, a login as `guest`, the vhost `/`, and publisher 1.
const HANDSHAKE: &[&[u8]] = &[
    b"\0\0\0\x0c\0\x11\0\x01\0\0\0\x01\0\0\0\0",
    b"\0\0\0\x08\0\x12\0\x01\0\0\0\x02",
    b"\0\0\0\x1f\0\x13\0\x01\0\0\0\x03\0\x05PLAIN\0\0\0\x0c\0guest\0guest",
    b"\0\0\0\x0c\x80\x14\0\x01\0\x01\0\0\0\0\0\0",
    b"\0\0\0\x0b\0\x15\0\x01\0\0\0\x04\0\x01/",
    b"\0\0\0\x0e\0\x01\0\x01\0\0\0\x05\x01\0\0\0\x01s",
];

/// What comes back, and what the broker is asked for.
fn conversation<'a>(handshake: &[&[u8]], sent: impl Iterator<Item = &'a [u8]>) -> (Vec<u8>, Vec<String>) {
    let settings = Arc::new(StreamSettings {
        nodes: Some(Arc::default()),
        frame_max: 65_536,
        heartbeat: 0,
        handshake_timeout_ms: 10_000,
        mechanisms: vec!["PLAIN".to_owned()],
        server_properties: Vec::new(),
        advertised: Advertised::default(),
        advertised_tls: Advertised::default(),
        partitions_max: 10,
        consumer_budget: Default::default(),
    });
    let connection = Connection::new(settings, ConnectionId(1), ("localhost".to_owned(), 5552), NOW);
    let mut peer = Peer { connection, waiting: Vec::new(), said: Vec::new(), asked: Vec::new() };
    handshake.iter().for_each(|bytes| peer.feed(bytes));
    peer.answer_all();
    sent.for_each(|bytes| peer.feed(bytes));
    peer.answer_all();
    (peer.said, peer.asked)
}

struct Peer {
    connection: Connection,
    /// What the broker has not answered yet.
    waiting: Vec<Request>,
    said: Vec<u8>,
    asked: Vec<String>,
}

impl Peer {
    fn feed(&mut self, bytes: &[u8]) {
        let mut input = bytes.to_vec();
        while !input.is_empty() && self.connection.status() == Status::Open {
            let rest = FrontEnd::receive(&mut self.connection, &input, NOW, &mut self.waiting).to_vec();
            if rest.len() == input.len() && self.waiting.is_empty() {
                assert!(!self.connection.wants_input(), "it wants input and takes none");
                return;
            }
            input = rest;
            // As late as can be, or the cuts would show.
            if !self.connection.wants_input() {
                self.answer_all();
            }
            self.take();
        }
    }

    fn answer_all(&mut self) {
        for request in std::mem::take(&mut self.waiting) {
            self.asked.push(format!("{request:?}"));
            answer(&mut self.connection, request);
        }
        self.take();
    }

    fn take(&mut self) {
        let said = &mut self.said;
        let Ok(()) = FrontEnd::output(&mut self.connection).drain(|slices| {
            slices.iter().for_each(|slice| said.extend_from_slice(slice));
            Ok::<_, std::convert::Infallible>(slices.iter().map(|slice| slice.len()).sum())
        });
    }
}

fn answer(connection: &mut Connection, request: Request) {
    let mut hear = |event| FrontEnd::handle(connection, event, NOW, &mut Vec::new());
    match request {
        Request::Login { .. } => hear(Event::LoggedIn),
        Request::OpenVhost(_) => hear(Event::VhostOpened),
        Request::AskOfStreams { number, ask } => {
            let answer = match *ask {
                StreamAsk::StoreOffset { .. } => return,
                StreamAsk::DeclarePublisher { .. } | StreamAsk::Subscribe { .. } => StreamAnswer::Joined(QueueId(7)),
                StreamAsk::Ask { .. } => StreamAnswer::Number(5),
                _ => StreamAnswer::Done,
            };
            hear(Event::Stream(Box::new(StreamEvent::Answer { number, answer })));
        }
        Request::OrderOfStream { order, .. } => {
            if let StreamOrder::Append(append) = *order {
                read(append.entries);
            }
        }
        _ => {}
    }
}

/// Reads entries as clients of AMQP 0-9-1 do.
fn read(entries: warren::model::stream::Entries) {
    let warren::model::stream::Entries { bytes, count, messages, values } = entries;
    let packed = Packed { pieces: vec![bytes], count, messages, values };
    let chunk = Chunk::new(0, NOW, Content::Packed(packed));
    assert_eq!(chunk.end(), u64::from(messages));
    assert!(chunk.messages_from("s", 0).all(|(offset, _)| offset < chunk.end()));
}
