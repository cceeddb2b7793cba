//! A queue that is deleted, and made anew, while a request is on its way to it.

use std::sync::Arc;

use super::NOW;
use super::client::{Client, Mode, Oracle};
use super::fan_out::Bench;
use crate::model::ids::{ConsumerId, MessageIndex};
use crate::model::message::{Envelope, Message, Properties};
use crate::model::request::{Answer, Ask, ConsumeRequest, DeclareQueue, Event, PublishRequest, Request, SettleOutcome};
use crate::model::statistics::WalNumber;
use crate::model::table::{FieldTable, FieldValue};

pub(super) fn consuming(consumer: ConsumerId) -> ConsumeRequest {
    ConsumeRequest {
        consumer,
        queue: "q".into(),
        tag: "tag".into(),
        prefetch: 0,
        no_ack: false,
        exclusive: false,
        arguments: FieldTable::default(),
        resumes: false,
    }
}

/// A client that has asked to consume from `q`, and has not heard yet that the queue it meant is gone; there is another `q` by now.
fn consumer_that_came_too_late(bench: &mut Bench) -> Client {
    bench.declare("q", false, &[]);
    let mut late = Client::new(&bench.broker);
    late.open(1, Mode::Plain);
    let consumer = ConsumerId { connection: late.id, serial: late.next_serial(), channel: 1 };
    late.channels.get_mut(&1).unwrap().consumers.insert(consumer, (false, MessageIndex(0)));
    late.ask(1, Ask::Consume(consuming(consumer)));
    late.session.gather(&mut late.requests, &mut Vec::new(), NOW);
    bench.ask(delete("q"));
    bench.declare("q", false, &[]);
    late.session.submit(&mut Vec::new(), &mut Vec::new(), NOW);
    late
}

/// How many messages the client gets, or loses to a consumer that nobody knows, when one is published to `q`.
fn delivered(bench: &mut Bench, late: &mut Client) -> usize {
    while late.work(&mut Oracle::default()) || bench.broker.finish_turns(NOW) {}
    let publish = bench.request("", "q", &[0, 0]);
    bench.client.session.submit(&mut vec![publish], &mut Vec::new(), NOW);
    bench.write();
    let mut events = Vec::new();
    late.outbox.take(&mut events);
    events.len()
}

#[test]
fn who_asked_a_queue_that_is_gone_asks_the_one_of_its_name() {
    let mut bench = Bench::new(2);
    let mut late = consumer_that_came_too_late(&mut bench);
    assert_eq!(delivered(&mut bench, &mut late), 1);
    assert!(late.channels[&1].asked.is_none());
}

#[test]
fn a_channel_that_has_ended_does_not_ask_again() {
    let mut bench = Bench::new(2);
    let mut late = consumer_that_came_too_late(&mut bench);
    late.close(1, &mut Oracle::default());
    assert_eq!(delivered(&mut bench, &mut late), 0);
    assert!(late.channels.is_empty());
}

#[test]
fn what_comes_to_a_stream_in_the_turn_of_its_deletion_is_written_before_that() {
    static BODY: [u8; 40_000] = [7; _];

    let mut bench = Bench::new(1);
    bench.declare("s", true, &[("x-queue-type", FieldValue::string("stream"))]);
    let broker = Arc::clone(&bench.broker);
    let written = || broker.log().statistics().get(WalNumber::WrittenBytes);
    let (before, busy) = (written(), broker.shards[0].state.lock());
    let address = Envelope { exchange: b"", routing_key: b"s" };
    let (channel, message) = (bench.channel, Message::new(&mut Vec::new(), address, &Properties::default(), &BODY));
    let publish = PublishRequest { channel, message, mandatory: false, sequence: None, transactional: false };
    let ask = delete("s");
    bench.client.session.submit(
        &mut vec![Request::Publish(publish), Request::Ask { channel, ask }],
        &mut Vec::new(),
        NOW,
    );
    drop(busy);
    while broker.finish_turns(NOW) {}
    bench.write();
    assert!(broker.topology.load().vhost(&"/".into()).unwrap().queues.get("s").is_none());
    assert!(written() - before > BODY.len() as u64);
}

#[test]
fn a_question_for_the_log_is_answered_whose_stream_goes_in_the_same_turn() {
    use crate::broker::Broker;
    use crate::model::stream::{OffsetSpec, StreamAnswer, StreamEvent, StreamOrder, StreamQuestion, StreamRefusal};
    let disk = crate::log::memory::MemoryDisk::default();
    let open = || Broker::open(super::settings(1), Arc::new(disk.clone()), super::OPTIONS, NOW).unwrap();
    let broker = open();
    super::define_guest(&broker);
    let mut bench = Bench::of(broker);
    bench.declare("s", true, &[("x-queue-type", FieldValue::string("stream"))]);
    for _ in 0..3 {
        let publish = bench.request("", "s", &[0, 0]);
        bench.client.session.submit(&mut vec![publish], &mut Vec::new(), NOW);
        bench.write();
    }
    disk.kill();
    let mut bench = Bench::of(open());
    let (mut asker, queue) = (Client::new(&bench.broker), bench.id_of("s"));
    let order = Box::new(StreamOrder::Ask { number: 7, question: StreamQuestion::Resolve(OffsetSpec::At(1)) });
    let broker = Arc::clone(&bench.broker);
    let busy = broker.shards[0].state.lock();
    asker.session.submit(&mut vec![Request::OrderOfStream { stream: queue, order }], &mut Vec::new(), NOW);
    bench.client.ask(1, delete("s"));
    bench.client.work(&mut Oracle::default());
    drop(busy);
    while broker.finish_turns(NOW) || broker.serve_load(std::time::Duration::ZERO).unwrap() {}
    bench.write();
    let mut events = Vec::new();
    asker.outbox.take(&mut events);
    let refused = StreamEvent::Answer { number: 7, answer: StreamAnswer::Refused(StreamRefusal::NoStream) };
    assert!(matches!(&events[..], [Event::Stream(event)] if **event == refused), "{events:?}");
}

fn delete(queue: &str) -> Ask {
    Ask::DeleteQueue { queue: queue.into(), if_unused: false, if_empty: false }
}

#[test]
fn what_was_asked_of_a_queue_that_is_leaving_is_not_answered_to_a_client_that_has_come_back() {
    let mut bench = Bench::new(2);
    bench.declare("q", true, &[("x-dead-letter-exchange", FieldValue::string("amq.fanout"))]);
    bench.declare("dead", true, &[]);
    bench.bind("dead");
    let publish = bench.request("", "q", &[0x10, 0, 2]);
    bench.client.session.submit(&mut vec![publish], &mut Vec::new(), NOW);
    bench.write();
    let (broker, queue, home) = (Arc::clone(&bench.broker), bench.id_of("q"), bench.shard_of("q"));
    let consumer = ConsumerId { connection: bench.client.id, serial: 9, channel: 9 };
    for command in [
        crate::queue::Command::Get { holder: consumer, no_ack: false },
        crate::queue::Command::Settle { consumer, indexes: vec![MessageIndex(1)], outcome: SettleOutcome::Reject },
        crate::queue::Command::Delete { if_unused: false, if_empty: false },
    ] {
        broker.post(home, crate::broker::envelope::Envelope::Command { queue, command, ask: None });
    }
    let id = broker.new_connection_id();
    let declare = || {
        let mut client = Client::with_id(&broker, id);
        client.open(1, Mode::Plain);
        let (queue, arguments) = ("q".into(), FieldTable::default());
        let (passive, durable, exclusive, auto_delete) = (true, true, false, false);
        client.ask(1, Ask::DeclareQueue(DeclareQueue { queue, passive, durable, exclusive, auto_delete, arguments }));
        client.session.submit(&mut client.requests, &mut Vec::new(), NOW);
        while broker.finish_turns(NOW) {}
        client
    };
    declare().session.lose_node(NOW);
    let (back, mut events) = (declare(), Vec::new());
    back.outbox.take(&mut events);
    assert!(events.is_empty(), "its letter is not written yet: {events:?}");
    while broker.write_log().unwrap() || broker.finish_turns(NOW) {}
    back.outbox.take(&mut events);
    assert_eq!(events.len(), 1, "{events:?}");
}

#[test]
fn a_consumer_is_not_cancelled_before_it_is_told_that_it_has_begun() {
    let mut bench = Bench::new(1);
    bench.declare("q", true, &[]);
    bench.declare("other", true, &[("x-queue-type", FieldValue::string("quorum"))]);
    let publish = bench.request("", "other", &[0, 0]);
    bench.client.session.submit(&mut vec![publish], &mut Vec::new(), NOW);
    bench.write();
    bench.verdicts();
    let (broker, mut client) = (Arc::clone(&bench.broker), Client::new(&bench.broker));
    let busy = broker.shards[0].state.lock();
    let [consumer, holder] = [1, 2].map(|channel| {
        client.open(channel, Mode::Plain);
        ConsumerId { connection: client.id, serial: client.next_serial(), channel }
    });
    let ask = |client: &mut Client, channel, ask| {
        client.ask(channel, ask);
        client.session.submit(&mut client.requests, &mut Vec::new(), NOW);
    };
    ask(&mut client, 1, Ask::Consume(consuming(consumer)));
    ask(&mut bench.client, 1, delete("q"));
    ask(&mut client, 2, Ask::Get { queue: "other".into(), no_ack: false, holder });
    drop(busy);
    while broker.finish_turns(NOW) || broker.write_log().unwrap() {}
    let mut events = Vec::new();
    client.outbox.take(&mut events);
    let is_right =
        matches!(events[..], [Event::Answer { answer: Answer::Done, .. }, Event::ConsumerCancelled { .. }, _]);
    assert!(is_right, "{events:?}");
}

#[test]
fn a_deletion_is_not_answered_while_letters_are_under_way_that_it_has_caused_itself() {
    let (mut bench, later) = (Bench::new(2), NOW.plus(2000));
    let dying =
        [("x-message-ttl", FieldValue::I32(1000)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
    bench.declare("q", true, &dying);
    bench.declare("dead", true, &[]);
    bench.bind("dead");
    for _ in 0..21 {
        let mut publishes = (0..100).map(|_| bench.request("", "q", &[0x10, 0, 2])).collect();
        bench.client.session.submit(&mut publishes, &mut Vec::new(), NOW);
        bench.write();
    }
    bench.verdicts();
    let broker = Arc::clone(&bench.broker);
    let busy = broker.shards[usize::from(bench.shard_of("q"))].state.lock();
    bench.client.ask(1, delete("q"));
    bench.client.session.submit(&mut bench.client.requests, &mut Vec::new(), NOW);
    drop(busy);
    let mut events = Vec::new();
    for _ in 0..1000 {
        (0..2).for_each(|shard| broker.drive(shard, later));
        broker.write_log().unwrap_or_else(|_| broker.maintain_log().unwrap());
        bench.client.outbox.take(&mut events);
        if !events.is_empty() {
            return assert!(!broker.topology().vhost(&"/".into()).unwrap().queues.contains_key("q"));
        }
    }
    panic!("no answer");
}
