//! There is a receipt for just what is written for a client that acknowledges nothing, however its channels end.

use super::{Connection, NOW, method, methods, running, short, written};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::{ChannelRef, ConsumerId, MessageIndex, QueueId};
use crate::model::message::{Envelope, Message, Properties};
use crate::model::request::{Answer, Ask, Delivery, Event, Request};

const QUEUE: QueueId = QueueId(1);

/// Its first channel has a consumer, the second has asked for a message, and the third whether a queue is there.
struct Client {
    connection: Connection,
    channels: Vec<ChannelRef>,
    consumer: ConsumerId,
}

impl Client {
    fn new(mut connection: Connection, no_ack: bool) -> Self {
        let (queue, no_ack) = ([vec![0, 0], short("q")].concat(), u8::from(no_ack));
        let asks = [
            ((60, 20), [queue.clone(), short("t"), vec![no_ack << 1, 0, 0, 0, 0]].concat()),
            ((60, 70), [queue.clone(), vec![no_ack]].concat()),
            ((50, 10), [queue, vec![1, 0, 0, 0, 0]].concat()),
        ];
        let (mut channels, mut consumer) = (Vec::new(), None);
        for (number, (ids, fields)) in (1..).zip(asks) {
            let mut requests = Vec::new();
            let input = [method(number, (20, 10), &short("")), method(number, ids, &fields)].concat();
            connection.receive(&input, NOW, &mut requests);
            let Some(&Request::OpenChannel(channel)) = requests.first() else { panic!("{requests:?}") };
            connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, &mut requests);
            let [Request::OpenChannel(channel), _, Request::Ask { ask, .. }] = &requests[..] else {
                panic!("{requests:?}")
            };
            channels.push(*channel);
            if let Ask::Consume(request) = ask {
                consumer = Some(request.consumer);
                connection.handle(Event::Answer { channel: *channel, answer: Answer::Done }, NOW, &mut Vec::new());
            }
        }
        Self { connection, channels, consumer: consumer.unwrap() }
    }

    fn says(&mut self, channel: u16, ids: (u16, u16), fields: &[u8]) {
        self.connection.receive(&method(channel, ids, fields), NOW, &mut Vec::new());
    }

    fn hears(&mut self, event: Event) {
        self.connection.handle(event, NOW, &mut Vec::new());
    }

    fn is_delivered(&mut self, index: u64, durably: bool) {
        let (consumer, index, message) = (self.consumer, MessageIndex(index), message());
        let delivery = Delivery { consumer, index, cost: 0, redelivered: false, durably, is_of_stream: false, message };
        self.hears(Event::Deliver { queue: QUEUE, delivery });
    }

    fn gets(&mut self, index: u64) {
        let (index, message) = (MessageIndex(index), message());
        let answer = Answer::Got { queue: QUEUE, index, redelivered: false, message, ready: 0 };
        self.hears(Event::Answer { channel: self.channels[1], answer });
    }

    fn fails(&mut self, channel: usize, code: ReplyCode) {
        let (channel, exception) = (Some(self.channels[channel]), Exception::new(code, String::new()));
        self.hears(Event::Exception { channel, exception });
    }

    /// How many messages were written, and the indexes of those with a receipt.
    fn outcome(&mut self) -> (usize, Vec<u64>) {
        let all = methods(&written(&mut self.connection));
        let receipts = self.connection.take_receipts().into_iter().flat_map(|receipt| receipt.indexes);
        (all.iter().filter(|it| matches!(it, (_, 60, 60 | 71))).count(), receipts.map(|index| index.0).collect())
    }
}

pub(super) fn message() -> Message {
    Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), b"")
}

#[test]
fn there_is_none_for_what_comes_behind_the_end_of_its_channel() {
    const CLOSE: [u8; 7] = [0, 200, 0, 0, 0, 0, 0];
    let waiting_mistake = |client: &mut Client| {
        client.says(3, (20, 10), &short(""));
        let answer = Answer::QueueDeclared { queue: "q".into(), ready: 0, consumers: 0 };
        client.hears(Event::Answer { channel: client.channels[2], answer });
    };
    type End = fn(&mut Client);
    let ends: [(End, &[u64]); 8] = [
        (|_| {}, &[1, 2, 3]),
        (|client| client.says(1, (20, 40), &CLOSE), &[1, 3]),
        (|client| client.fails(0, ReplyCode::NotFound), &[1, 3]),
        (|client| client.fails(1, ReplyCode::NotFound), &[1, 2]),
        (|client| client.fails(2, ReplyCode::NotAllowed), &[1]),
        (|client| client.hears(Event::ForceClose { text: String::new() }), &[1]),
        (|client| client.hears(Event::Shutdown { text: String::new() }), &[1]),
        (waiting_mistake, &[1]),
    ];
    for (number, (end, expected)) in ends.into_iter().enumerate() {
        let mut client = Client::new(running().with_receipts(), true);
        client.is_delivered(1, true);
        end(&mut client);
        client.is_delivered(2, true);
        client.gets(3);
        assert_eq!(client.outcome(), (expected.len(), expected.to_vec()), "end {number}");
        assert!(client.connection.take_receipts().is_empty());
    }
}

#[test]
fn there_is_none_that_nobody_awaits() {
    for (connection, no_ack) in [(running(), true), (running().with_receipts(), false)] {
        let mut client = Client::new(connection, no_ack);
        client.is_delivered(1, true);
        client.gets(2);
        assert_eq!(client.outcome(), (2, vec![]));
    }
    let mut client = Client::new(running().with_receipts(), true);
    client.is_delivered(1, false);
    assert_eq!(client.outcome(), (1, vec![]));
}
