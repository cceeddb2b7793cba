//! Situations that went wrong once, or would be easy to get wrong.

use std::sync::Arc;

use super::super::{AmqpSettings, Output, ReadAhead};
use super::{NOW, frame, method, methods, running, running_with, settings, short, started, written};
use crate::model::exception::Exception;
use crate::model::front_end::Status;
use crate::model::ids::{ChannelRef, ConsumerId, MessageIndex, QueueId};
use crate::model::message::{Envelope, Message, Properties};
use crate::model::names::ConsumerTag;
use crate::model::request::{Answer, Ask, Delivery, Event, Request, SettleOutcome};

/// Opens a channel; its reference.
fn open(connection: &mut super::Connection, number: u16) -> ChannelRef {
    let mut requests = Vec::new();
    connection.receive(&method(number, (20, 10), &short("")), NOW, &mut requests);
    let [Request::OpenChannel(channel), Request::Ask { ask: Ask::Proceed, .. }] = requests[..] else {
        panic!("{requests:?}")
    };
    connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, &mut requests);
    channel
}

fn consume(connection: &mut super::Connection, channel: ChannelRef, tag: &str) -> ConsumerId {
    let mut requests = Vec::new();
    let fields = [vec![0, 0], short("q"), short(tag), vec![0], vec![0; 4]].concat();
    connection.receive(&method(channel.number, (60, 20), &fields), NOW, &mut requests);
    let consumer = match &requests[..] {
        [Request::Ask { ask: Ask::Consume(request), .. }] => request.consumer,
        _ => panic!("{requests:?}"),
    };
    connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, &mut requests);
    consumer
}

/// The client closes the channel, and the broker has carried it out.
fn close(connection: &mut super::Connection, channel: ChannelRef) {
    let mut requests = Vec::new();
    connection.receive(&method(channel.number, (20, 40), &[0, 200, 0, 0, 0, 0, 0]), NOW, &mut requests);
    connection.handle(Event::Answer { channel, answer: Answer::ChannelClosed }, NOW, &mut requests);
}

#[test]
fn a_buffer_that_is_never_empty_does_not_grow() {
    let mut output = Output::default();
    output.append(|out| out.extend_from_slice(&[0; 1000]));
    for _ in 0..10_000 {
        output.append(|out| out.extend_from_slice(&[1; 1000]));
        let mut calls = 0;
        let _ = output.drain(|_| {
            calls += 1;
            if calls == 1 { Ok(1000) } else { Err(()) }
        });
        assert_eq!(output.len(), 1000);
    }
    let capacity = output.tail_capacity();
    assert!(capacity <= 128 * 1024, "{capacity} bytes are held for 1000");
}

#[test]
fn deep_tables_of_methods_that_only_servers_send_are_refused() {
    let mut table = vec![b'V'];
    for _ in 0..1200 {
        let mut outer = vec![0];
        if table[0] != b'V' {
            outer.push(b'F');
            outer.extend_from_slice(&u32::try_from(table.len()).unwrap().to_be_bytes());
        }
        outer.extend_from_slice(&table);
        table = outer;
    }
    let mut fields = vec![0, 9];
    fields.extend_from_slice(&u32::try_from(table.len()).unwrap().to_be_bytes());
    fields.extend_from_slice(&table);
    fields.extend_from_slice(&[0; 8]);
    let mut connection = started();
    connection.receive(&method(0, (10, 10), &fields), NOW, &mut Vec::new());
    let outcome = connection.take_reason();
    assert!(outcome.is_some_and(|reason| reason.contains("nest deeper")));
}

#[test]
fn a_late_cancel_of_an_earlier_channel_leaves_the_new_consumer() {
    let mut connection = running();
    let first = open(&mut connection, 1);
    let old = consume(&mut connection, first, "tag");
    close(&mut connection, first);
    let second = open(&mut connection, 1);
    let new = consume(&mut connection, second, "tag");
    written(&mut connection);
    let mut requests = Vec::new();
    let tag = ConsumerTag::new("tag");
    connection.handle(Event::ConsumerCancelled { consumer: old, tag: tag.clone() }, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), []);
    connection.handle(Event::ConsumerCancelled { consumer: new, tag }, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), [(1, 60, 30)]);
}

#[test]
fn a_client_that_cancels_a_consumer_is_told_of_no_other_end_of_it() {
    let (mut connection, mut requests) = (running(), Vec::new());
    let channel = open(&mut connection, 1);
    let consumer = consume(&mut connection, channel, "tag");
    written(&mut connection);
    connection.receive(&method(1, (60, 30), &[short("tag"), vec![0]].concat()), NOW, &mut requests);
    connection.handle(Event::ConsumerCancelled { consumer, tag: ConsumerTag::new("tag") }, NOW, &mut requests);
    connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), [(1, 60, 31)]);
    assert_ne!(consume(&mut connection, channel, "tag"), consumer);
}

#[test]
fn a_delivery_timeout_closes_the_channel_that_holds_it_and_no_other() {
    let mut connection = running();
    let first = open(&mut connection, 1);
    let old = consume(&mut connection, first, "tag");
    close(&mut connection, first);
    let second = open(&mut connection, 1);
    written(&mut connection);
    let mut requests = Vec::new();
    connection.handle(Event::ConsumerTimeout { consumer: old, timeout_ms: 1, ended: None }, NOW, &mut requests);
    assert_eq!((methods(&written(&mut connection)), requests.len()), (vec![], 0));
    // Of a get, which is held in the channel's own name.
    let holder = ConsumerId { connection: second.connection, serial: second.serial, channel: 1 };
    connection.handle(Event::ConsumerTimeout { consumer: holder, timeout_ms: 1, ended: None }, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), [(1, 20, 40)]);
    // And not again, now that it is closing.
    connection.handle(Event::ConsumerTimeout { consumer: holder, timeout_ms: 1, ended: None }, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), []);
    assert!(matches!(requests[..], [Request::CloseChannel(closed)] if closed == second), "{requests:?}");
}

#[test]
fn a_shutdown_while_the_client_closes_still_answers_close_ok() {
    let mut connection = running();
    let mut requests = Vec::new();
    connection.receive(&method(0, (10, 50), &[0, 200, 0, 0, 0, 0, 0]), NOW, &mut requests);
    connection.handle(Event::Shutdown { text: "stopping".into() }, NOW, &mut requests);
    connection.handle(Event::ConnectionClosed, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), [(0, 10, 51)]);
}

#[test]
fn no_channel_outlives_a_bad_frame_behind_the_close() {
    let mut connection = running();
    let channel = open(&mut connection, 1);
    let mut bad = method(0, (10, 50), &[0, 200, 0, 0, 0, 0, 0]);
    let input = [method(1, (90, 10), &[]), method(1, (90, 20), &[]), bad.clone()].concat();
    *bad.last_mut().unwrap() = 0;
    let mut requests = Vec::new();
    connection.receive(&[input, bad].concat(), NOW, &mut requests);
    assert!(matches!(requests[..], [Request::Ask { .. }, Request::CloseConnection]), "{requests:?}");
    connection.handle(Event::ForceClose { text: "refused".into() }, NOW, &mut Vec::new());
    for _ in 0..3 {
        connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, &mut Vec::new());
    }
    assert!(!methods(&written(&mut connection)).contains(&(1, 90, 21)));
}

#[test]
fn a_client_that_closes_has_time_to_read_a_large_delivery() {
    let mut connection = running();
    connection.output().append_shared(&vec![0; 14 << 20].into());
    connection.output().credit_from(0);
    assert!(connection.wants_input());
    connection.receive(&method(0, (10, 50), &[0, 200, 0, 0, 0, 0, 0]), NOW, &mut Vec::new());
    connection.handle(Event::ConnectionClosed, NOW, &mut Vec::new());
    assert_eq!(connection.deadline(), Some(NOW.plus(3_000 + 10_240)));
}

#[test]
fn replies_return_credit_like_other_deliveries() {
    let mut connection = running();
    let channel = open(&mut connection, 1);
    let consumer = consume(&mut connection, channel, "replies");
    let properties = Properties::parse(&[0, 0]).unwrap();
    let message = Message::new(&mut Vec::new(), Envelope::default(), &properties, &[7; 4000]);
    assert!(connection.wants_input());
    for _ in 0..10_000 {
        let delivery = Delivery {
            consumer,
            index: MessageIndex(0),
            cost: message.cost(),
            redelivered: false,
            durably: false,
            is_of_stream: false,
            message: message.clone(),
        };
        connection.handle(Event::Deliver { queue: QueueId::DIRECT_REPLY, delivery }, NOW, &mut Vec::new());
    }
    assert!(!connection.wants_input(), "answers to more requests would come on top");
    written(&mut connection);
    assert!(connection.wants_input());
    let mut requests = Vec::new();
    connection.return_credit(1, &mut requests);
    assert!(matches!(requests[..], [Request::DeliveriesSent { bytes }] if bytes == 10_000 * message.cost()));
}

#[test]
fn a_body_on_channel_zero_and_a_heartbeat_elsewhere_are_refused() {
    for bytes in [frame(3, 0, b"x"), frame(8, 1, &[]), frame(2, 0, &[0; 14])] {
        let mut connection = running();
        connection.receive(&bytes, NOW, &mut Vec::new());
        assert_eq!(methods(&written(&mut connection)), [(0, 10, 50)]);
    }
}

#[test]
fn requests_that_were_kept_wait_until_the_answers_before_are_written() {
    for is_blocked in [false, true] {
        let (mut connection, mut requests) = (running(), Vec::new());
        let channel = open(&mut connection, 1);
        if is_blocked {
            open(&mut connection, 2);
            connection.handle(Event::Blocked { reason: "low on memory".into() }, NOW, &mut requests);
            let publish = [method(2, (60, 40), &[0; 5]), frame(2, 2, &[&[0, 60][..], &[0; 12]].concat())].concat();
            connection.receive(&publish.repeat(2), NOW, &mut Vec::new());
        }
        connection.receive(&method(1, (60, 70), &[0, 0, 1, b'q', 1]).repeat(20), NOW, &mut requests);
        let body = vec![vec![0; 1 << 20].into()];
        let message = Message::with_slices(&mut Vec::new(), Envelope::default(), &Properties::default(), body);
        for _ in 0..5 {
            while requests.pop().is_some() {
                let (queue, index, message) = (QueueId(1), MessageIndex(1), message.clone());
                let answer = Answer::Got { queue, index, redelivered: false, message, ready: 0 };
                connection.handle(Event::Answer { channel, answer }, NOW, &mut requests);
            }
            assert!(!connection.can_go_on());
            assert_eq!(written(&mut connection).len() >> 20, 4);
            if connection.can_go_on() {
                connection.go_on(NOW, &mut requests);
            }
        }
    }
}

#[test]
fn a_client_hears_that_it_is_the_broker_that_has_not_answered_in_time() {
    let start_ok = [vec![0; 4], short("PLAIN"), vec![0, 0, 0, 4], b"\0u\0p".to_vec(), short("en_US")].concat();
    // Whom it waits for at each stage: the client, the broker, the client twice, the broker.
    for (stage, is_told) in [false, true, false, false, true].into_iter().enumerate() {
        let (mut connection, requests) = (started(), &mut Vec::new());
        for step in 0..stage {
            match step {
                0 => _ = connection.receive(&method(0, (10, 11), &start_ok), NOW, requests),
                1 => connection.handle(Event::LoggedIn, NOW, requests),
                2 => _ = connection.receive(&method(0, (10, 31), &[0, 1, 0, 2, 0, 0, 0, 0]), NOW, requests),
                _ => _ = connection.receive(&method(0, (10, 40), &[short("/"), vec![0, 0]].concat()), NOW, requests),
            }
        }
        written(&mut connection);
        connection.tick(NOW.plus(10_000));
        let last_words = written(&mut connection);
        assert_eq!(methods(&last_words), Vec::from_iter(is_told.then_some((0, 10, 50))), "stage {stage}");
        assert_eq!(last_words.get(11..13), is_told.then_some(&320u16.to_be_bytes()[..]));
        assert_eq!(connection.status(), Status::Closed);
    }
}

#[test]
fn no_confirm_follows_the_close_of_its_channel() {
    let (mut connection, requests) = (running(), &mut Vec::new());
    let channel = open(&mut connection, 1);
    connection.receive(&method(1, (85, 10), &[0]), NOW, requests);
    connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, requests);
    let header = frame(2, 1, &[&[0, 60][..], &[0; 12]].concat());
    let publish = [method(1, (60, 40), &[vec![0, 0], short("x"), short(""), vec![0]].concat()), header].concat();
    connection.receive(&publish.repeat(3), NOW, requests);
    written(&mut connection);
    let confirm = |sequence| Event::Confirm { channel, first: sequence, last: sequence, confirmed: true };
    let failure = Event::Exception { channel: Some(channel), exception: Exception::precondition_failed("no") };
    [confirm(1), failure, confirm(2)].into_iter().for_each(|event| connection.handle(event, NOW, requests));
    connection.flush(NOW, requests);
    assert_eq!(methods(&written(&mut connection)), [(1, 60, 80), (1, 20, 40)]);
}

#[test]
fn what_is_delivered_before_recover_ok_is_given_back() {
    let (mut connection, mut requests) = (running(), Vec::new());
    let channel = open(&mut connection, 1);
    let consumer = consume(&mut connection, channel, "tag");
    written(&mut connection);
    connection.receive(&method(1, (60, 110), &[1]), NOW, &mut Vec::new());
    let (index, message) = (MessageIndex(7), super::receipts::message());
    let delivery =
        Delivery { consumer, index, cost: 0, redelivered: false, durably: false, is_of_stream: false, message };
    connection.handle(Event::Deliver { queue: QueueId(1), delivery }, NOW, &mut requests);
    connection.handle(Event::Answer { channel, answer: Answer::Done }, NOW, &mut requests);
    assert_eq!(methods(&written(&mut connection)), [(1, 60, 60), (1, 60, 111)]);
    let [Request::Settle(settlement)] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!((&settlement.indexes[..], settlement.outcome), (&[index][..], SettleOutcome::Requeue));
}

#[test]
fn few_connections_are_read_far_behind_a_request_that_waits() {
    let settings = Arc::new(AmqpSettings { read_ahead: ReadAhead::below(0), ..settings() });
    let declare = method(1, (50, 10), &[vec![0, 0], short(&"q".repeat(250)), vec![1, 0, 0, 0, 0]].concat());
    let flood = |_| {
        let (mut connection, mut bytes) = (running_with(Arc::clone(&settings)), 0);
        open(&mut connection, 1);
        while connection.wants_input() {
            connection.receive(&declare, NOW, &mut Vec::new());
            bytes += declare.len();
        }
        (connection, bytes > 64 << 10)
    };
    let mut crowd: Vec<_> = (0..6).map(flood).collect();
    assert_eq!(crowd.iter().map(|(_, is_far)| *is_far).collect::<Vec<_>>(), [true, true, true, true, false, false]);
    let (mut first, _) = crowd.remove(0);
    first.handle(Event::Exception { channel: None, exception: Exception::not_allowed("no") }, NOW, &mut Vec::new());
    assert!(flood(0).1, "one that keeps nothing any more has made room");
}

#[test]
fn secrets_that_come_at_once_are_taken_one_at_a_time_with_a_pause() {
    let mut connection = running();
    let channel = open(&mut connection, 1);
    ["a", "b", "c"].into_iter().for_each(|tag| _ = consume(&mut connection, channel, tag));
    written(&mut connection);
    let update = |number: u8| method(0, (10, 70), &[0, 0, 0, 1, number, 0]);
    let input = [(0..50).flat_map(update).collect(), method(2, (20, 10), &short(""))].concat();
    let (mut requests, mut now) = (Vec::new(), NOW);
    assert!(connection.receive(&input, now, &mut requests).is_empty());
    for number in 0..49 {
        assert!(matches!(&requests[..], [Request::UpdateSecret(secret)] if *secret == [number]), "{requests:?}");
        requests.clear();
        connection.handle(Event::SecretUpdated, now, &mut requests);
        assert_eq!((std::mem::take(&mut requests).len(), methods(&written(&mut connection))), (3, vec![(0, 10, 71)]));
        assert!(!connection.can_go_on() && !connection.wants_input());
        now = connection.deadline().unwrap();
        connection.tick(now);
        assert!(connection.can_go_on());
        let input = connection.go_on(now, &mut requests);
        assert!(connection.receive(&input, now, &mut requests).is_empty());
    }
    assert!(matches!(requests[..], [Request::UpdateSecret(_), Request::OpenChannel(_), _]), "{requests:?}");
    assert!(connection.wants_input() && now.0 < NOW.0 + 1000);
}
