//! Streams over AMQP 0-9-1: what they can be declared with, where readers begin, and what is refused.

use crate::{
    cases::{Case, run_channel_errors, run_connection_errors},
    client::Client,
    harness::{Names, broker, is_warren},
    methods::{Method, basic, confirm, exchange, queue, tx},
    wire::{Properties, Table, Value, field, table},
};

/// The arguments of a stream, these among them.
fn stream(others: impl IntoIterator<Item = (&'static str, Value)>) -> Table {
    let mut arguments = table([("x-queue-type", "stream".into())]);
    arguments.extend(others.into_iter().map(|(name, value)| (name.to_owned(), value)));
    arguments
}

fn declare(name: &str, arguments: &Table) -> Method {
    queue::declare(name, queue::DURABLE, arguments)
}

/// A stream with messages `0`, `1` and so on.
fn filled(name: &str, count: u64) -> Client {
    let mut client = broker().connect();
    client.call(1, &declare(name, &stream([])));
    client.call(1, &confirm::select(0));
    for number in 0..count {
        client.publish(1, "", name, number.to_string());
    }
    client.expect_acks(1, 1, count);
    client
}

fn from(offset: impl Into<Value>) -> Table {
    table([("x-stream-offset", offset.into())])
}

/// The next message's body and offset; it is acknowledged.
fn next(client: &mut Client) -> (String, Option<Value>) {
    let message = client.expect_delivery(1);
    client.send(1, &basic::ack(message.tag, 0));
    (message.text().to_owned(), field(&message.headers(), "x-stream-offset").cloned())
}

#[test]
fn arguments_are_checked() {
    let name = Names::new().plain("s");
    let refused = |argument, value, reason: &str| {
        let text = format!("PRECONDITION_FAILED - invalid arg '{argument}' for queue '{name}' in vhost '/'{reason}");
        Case::new(argument, declare(&name, &stream([(argument, value)])), 406, text)
    };
    let mut cases = vec![
        refused("x-max-age", "1x".into(), ": invalid_max_age"),
        refused("x-max-age", "0s".into(), ": invalid_max_age"),
        refused("x-max-age", Value::I32(5), ": {unacceptable_type,signedint}"),
        refused("x-max-length-bytes", Value::I32(-1), ": {value_negative,-1}"),
        refused("x-initial-cluster-size", Value::I32(0), ": {value_zero,0}"),
        refused("x-queue-leader-locator", "here".into(), ": invalid_queue_locator_arg"),
    ];
    for argument in ["x-message-ttl", "x-max-length", "x-max-priority", "x-delivery-limit"] {
        cases.push(refused(argument, Value::I32(5), " of queue type rabbit_stream_queue"));
    }
    let bare = |argument, value, text: &str| {
        Case::new(argument, declare(&name, &stream([(argument, Value::I64(value))])), 406, text)
    };
    let text = "PRECONDITION_FAILED - Exceeded max value for x-stream-max-segment-size-bytes";
    cases.push(bare("x-stream-max-segment-size-bytes", 3_000_000_001, text));
    cases.push(bare(
        "x-stream-filter-size-bytes",
        15,
        "PRECONDITION_FAILED - Invalid value for x-stream-filter-size-bytes",
    ));
    for (flags, property) in [
        (0, "non-durable"),
        (queue::DURABLE | queue::EXCLUSIVE, "exclusive-owner"),
        (queue::DURABLE | queue::AUTO_DELETE, "auto-delete"),
    ] {
        let text = format!("PRECONDITION_FAILED - invalid property '{property}' for queue '{name}' in vhost '/'");
        cases.push(Case::new(property, queue::declare(&name, flags, &stream([])), 406, text));
    }
    let text = "PRECONDITION_FAILED - Cannot declare a server-named queue for type rabbit_stream_queue";
    cases.push(Case::new("no name", declare("", &stream([])), 406, text));
    run_channel_errors(cases);
}

#[test]
fn an_age_is_the_same_however_it_is_written() {
    let mut names = Names::new();
    let name = names.queue("s");
    let mut client = broker().connect();
    client.call(1, &declare(&name, &stream([("x-max-age", "1h".into())])));
    client.call(1, &declare(&name, &stream([("x-max-age", "60m".into())])));
    let text = format!(
        "PRECONDITION_FAILED - inequivalent arg 'x-max-age' for queue '{name}' in vhost '/': received none but current is the \
         value '3600000' of type 'longstr'"
    );
    client.send(1, &declare(&name, &stream([])));
    client.expect_channel_close(1, 406, &text, (50, 10));
}

#[test]
fn what_streams_do_not_do_is_refused() {
    let mut names = Names::new();
    let name = names.queue("s");
    let declared = || [declare(&name, &stream([]))];
    let text = |what: &str| format!("NOT_IMPLEMENTED - {what} queue '{name}' in vhost '/'");
    run_connection_errors(vec![
        Case::new("get", basic::get(&name, 0), 540, text("basic.get not supported by stream queues")).after(declared()),
        Case::new("purge", queue::purge(&name, 0), 540, text("queue.purge not supported by stream queues"))
            .after(declared()),
        Case::new(
            "no_ack",
            basic::consume(&name, "t", basic::NO_ACK, &Table::new()),
            540,
            text("automatic acknowledgement not supported by stream"),
        )
        .after(declared()),
    ]);
    let text =
        format!("PRECONDITION_FAILED - consumer prefetch count is not set for stream queue '{name}' in vhost '/'");
    let consume = |arguments: &Table| basic::consume(&name, "t", 0, arguments);
    let mut cases = vec![Case::new("no prefetch", consume(&Table::new()), 406, text).after(declared())];
    for (offset, shown) in [("5", "5"), ("abc", "abc"), ("0s", "0s")] {
        let text = format!(
            "PRECONDITION_FAILED - invalid arg 'x-stream-offset' for queue '{name}' in vhost '/': \
             {{invalid_stream_offset_arg,{{longstr,<<\"{shown}\">>}}}}"
        );
        cases.push(
            Case::new("offset", consume(&from(offset)), 406, text)
                .after([declare(&name, &stream([])), basic::qos(0, 9, 0)]),
        );
    }
    run_channel_errors(cases);
}

#[test]
fn readers_begin_where_they_say_and_get_offsets() {
    let mut names = Names::new();
    let name = names.queue("s");
    let mut client = filled(&name, 10);
    client.call(1, &basic::qos(0, 100, 0));
    let rows: [(Value, u64); 6] = [
        ("first".into(), 0),
        (Value::I64(0), 0),
        (Value::I64(5), 5),
        (Value::I64(9), 9),
        (Value::I64(-1), 0),
        (Value::Timestamp(1_000_000_000), 0),
    ];
    for (offset, first) in rows {
        client.consume(1, &name, "t", 0, &from(offset.clone()));
        for number in first..10 {
            let told = Some(Value::I64(number.cast_signed()));
            assert_eq!(next(&mut client), (number.to_string(), told), "from {offset:?}");
        }
        client.call(1, &basic::cancel("t", 0));
    }
    // Behind the end.
    for offset in ["next".into(), Value::I64(10), Value::Timestamp(4_000_000_000)] {
        client.consume(1, &name, "t", 0, &from(offset));
        client.expect_silence(1);
        client.call(1, &basic::cancel("t", 0));
    }
}

#[test]
fn everybody_reads_everything_and_nothing_comes_twice() {
    let mut names = Names::new();
    let name = names.queue("s");
    drop(filled(&name, 6));
    let mut clients = [broker().connect(), broker().connect()];
    for client in &mut clients {
        client.call(1, &basic::qos(0, 3, 0));
        client.consume(1, &name, "t", 0, &from("first"));
        let tags: Vec<u64> = (0..3).map(|_| client.expect_delivery(1).tag).collect();
        client.expect_silence(1);
        // All of these give room for one more, and nothing else.
        client.send(1, &basic::nack(tags[0], basic::NACK_REQUEUE));
        assert_eq!(client.expect_delivery(1).text(), "3");
        client.send(1, &basic::reject(tags[1], 1));
        assert_eq!(client.expect_delivery(1).text(), "4");
        client.send(1, &basic::ack(tags[2], 0));
        let last = client.expect_delivery(1);
        assert_eq!((last.text(), last.redelivered), ("5", false));
        client.send(1, &basic::ack(last.tag, basic::MULTIPLE));
        client.expect_silence(1);
    }
}

#[test]
fn messages_come_with_all_they_had() {
    let mut names = Names::new();
    let (name, source) = (names.queue("s"), names.exchange("x"));
    let mut client = broker().connect();
    client.call(1, &declare(&name, &stream([])));
    client.call(1, &exchange::declare(&source, "topic", 0, &Table::new()));
    client.call(1, &queue::bind(&name, &source, "k.#", 0, &Table::new()));
    let sent = table([
        ("n", Value::I32(1)),
        ("list", Value::Array(vec![Value::I32(1)])),
        ("x-stream-filter-value", "f".into()),
    ]);
    let properties = Properties {
        headers: Some(sent.clone()),
        content_type: Some("text/plain".into()),
        correlation_id: Some("c".into()),
        delivery_mode: Some(1),
        ..Properties::default()
    };
    client.publish_with(1, &basic::publish(&source, "k.1", 0), &properties, b"body");
    client.call(1, &basic::qos(0, 1, 0));
    client.consume(1, &name, "t", 0, &from("first"));
    let message = client.expect_delivery(1);
    assert_eq!((&*message.exchange, &*message.routing_key, message.text()), (&*source, "k.1", "body"));
    let mut told = message.properties();
    let mut headers = told.headers.take().unwrap_or_default();
    headers.retain(|(name, _)| name != "x-stream-offset");
    if is_warren() {
        // RabbitMQ drops headers that AMQP 1.0 cannot have.
        assert_eq!(headers, sent);
    }
    assert_eq!(told, Properties { headers: None, ..properties });
}

#[test]
fn readers_hear_that_a_stream_is_deleted() {
    let mut names = Names::new();
    let name = names.queue("s");
    let mut client = filled(&name, 3);
    client.call(1, &basic::qos(0, 9, 0));
    client.consume(1, &name, "t", 0, &Table::new());
    client.open_channel(2);
    client.call(2, &queue::delete(&name, 0));
    client.expect(1, basic::CANCEL);
}

#[test]
fn a_connection_has_so_many_unacknowledged_whatever_its_consumers_ask_for() {
    if !is_warren() {
        return;
    }
    let name = Names::new().plain("s");
    let mut client = filled(&name, 3000);
    client.call(1, &basic::qos(0, 3000, 0));
    for number in 0..90 {
        client.send(1, &basic::consume(&name, &format!("c{number}"), basic::NOWAIT, &from("first")));
    }
    for count in [262_144, 270_000 - 262_144] {
        (0..count).for_each(|_| _ = client.expect_delivery(1));
        client.expect_silence(1);
        client.send(1, &basic::ack(0, 1));
    }
}

#[test]
fn large_and_small_messages_for_several_streams_keep_their_order() {
    for is_transactional in [false, true] {
        let (names, mut client) = (Names::new(), broker().connect());
        let streams: Vec<String> = (0..6).map(|number| names.plain(&format!("s{number}"))).collect();
        for name in &streams {
            client.call(1, &declare(name, &stream([])));
            client.call(1, &queue::bind(name, "amq.direct", &streams[0], 0, &Table::new()));
        }
        client.call(1, &if is_transactional { tx::select() } else { confirm::select(0) });
        let sizes = [1_500_000, 1, 1_500_001, 5000, 2];
        sizes.iter().for_each(|size| client.publish(1, "amq.direct", &streams[0], vec![b'x'; *size]));
        if is_transactional {
            client.call(1, &tx::commit());
        } else {
            client.expect_acks(1, 1, 5);
        }
        for name in &streams {
            let mut reader = broker().connect();
            reader.call(1, &basic::qos(0, 10, 0));
            reader.consume(1, name, "c", 0, &from("first"));
            assert_eq!(sizes.map(|_| next(&mut reader).0.len()), sizes);
        }
    }
}
