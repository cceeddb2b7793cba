//! Clients that pile up what cannot be paged out: definitions, channels, consumers, recent histories.

use crate::{
    client::{Client, close_arguments},
    harness::{Broker, MIB, growth, own_broker},
    methods::{Method, basic, channel, exchange, queue},
    wire::{Table, Value, table},
};

const LIMIT: u64 = 32 * MIB;
const LIMITED: &str = "[memory]\ndefinitions_limit = \"32MiB\"\nconsumers_limit = \"32MiB\"";
/// Requests that are sent at once.
const BATCH: usize = 20;

type Request = fn(&str) -> Method;

fn none() -> Table {
    Table::new()
}

fn long() -> Table {
    table([("text", Value::LongString(vec![b'x'; 100_000]))])
}

fn many(name: &str) -> Table {
    let pairs = (0..600).map(|number| (format!("{name}-{number}"), Value::Bool(true)));
    pairs.chain(table([("x-match", "any".into())])).collect()
}

fn nested() -> Table {
    table([("lists", Value::Array(vec![Value::Table(table([("", Value::Void)])); 500]))])
}

/// With the queue `q`.
fn client(broker: &Broker) -> Client {
    let mut client = broker.connect();
    client.call(1, &queue::declare("q", 0, &none()));
    client
}

/// Makes requests until one is refused for `key`, and opens the channel again. How many were not.
fn hoard(broker: &Broker, client: &mut Client, key: &str, request: Request) -> usize {
    let before = broker.resident_bytes().unwrap();
    for done in 0.. {
        if done % BATCH == 0 {
            let grown = growth(broker, before);
            assert!(grown < LIMIT * 7 / 4, "{} MiB for {done}", grown / MIB);
            let frames = (done..done + BATCH).flat_map(|number| request(&number.to_string()).frame(1));
            client.send_bytes(&frames.collect::<Vec<u8>>());
        }
        let answer = client.recv(1).method;
        if answer.ids() == channel::CLOSE {
            let (code, text, _) = close_arguments(&answer);
            assert!(code == 406 && text.contains(key), "{code} {text}");
            println!("{done} take {} MiB", growth(broker, before) / MIB);
            client.send(1, &channel::close_ok());
            client.open_channel(1);
            return done;
        }
    }
    unreachable!()
}

#[test]
fn definitions_of_any_shape_take_about_what_they_may() {
    let shapes: [(&str, Request); 10] = [
        ("queues", |name| queue::declare(name, 0, &none())),
        ("queues with a text", |name| queue::declare(name, 0, &long())),
        ("queues with tables", |name| queue::declare(name, 0, &nested())),
        ("exchanges", |name| exchange::declare(name, "headers", 0, &none())),
        ("exchanges with values", |name| exchange::declare(name, "direct", 0, &many(name))),
        ("bindings", |name| queue::bind("q", "amq.direct", name, 0, &none())),
        ("bindings with a text", |name| queue::bind("q", "amq.fanout", name, 0, &long())),
        ("bindings with words", |name| queue::bind("q", "amq.topic", &format!("{name:.<250}"), 0, &none())),
        ("bindings with headers", |name| queue::bind("q", "amq.headers", "", 0, &many(name))),
        ("bindings with tables", |name| queue::bind("q", "amq.headers", name, 0, &nested())),
    ];
    for (shape, request) in shapes {
        println!("{shape}");
        let Some(broker) = own_broker(LIMITED) else { return };
        let mut client = client(&broker);
        assert!(hoard(&broker, &mut client, "memory.definitions_limit", request) > 40);
        // What is there can be declared again.
        client.call(1, &request("0"));
    }
}

#[test]
fn priorities_count_before_they_are_used() {
    let Some(broker) = own_broker(LIMITED) else { return };
    let request: Request = |name| queue::declare(name, 0, &table([("x-max-priority", 255.into())]));
    assert!((100..200).contains(&hoard(&broker, &mut client(&broker), "memory.definitions_limit", request)));
}

#[test]
fn definitions_that_go_make_room() {
    let Some(broker) = own_broker("[memory]\ndefinitions_limit = \"1MiB\"") else { return };
    let counts = [(); 2].map(|()| {
        let mut client = client(&broker);
        let count =
            hoard(&broker, &mut client, "1048576 bytes", |name| queue::bind("q", "amq.topic", name, 0, &none()));
        client.call(1, &queue::delete("q", 0));
        count
    });
    assert!(counts[0] > 500 && counts[0] == counts[1], "{counts:?}");
}

#[test]
fn consumers_of_any_shape_take_about_what_they_may_and_give_it_back() {
    let shapes: [Request; 3] = [
        |tag| basic::consume("q", tag, 0, &none()),
        |tag| basic::consume("q", tag, 0, &long()),
        |tag| basic::consume("q", tag, 0, &nested()),
    ];
    for request in shapes {
        let Some(broker) = own_broker(LIMITED) else { return };
        let mut client = client(&broker);
        let counts = [(); 2].map(|()| hoard(&broker, &mut client, "memory.consumers_limit", request));
        assert!(counts[0] > 100 && counts[0] == counts[1], "{counts:?}");
    }
}

#[test]
fn who_has_all_the_memory_for_consumers_keeps_nobody_from_consuming() {
    let Some(broker) = own_broker("[memory]\nconsumers_limit = \"1MiB\"") else { return };
    let (mut greedy, mut other) = (client(&broker), client(&broker));
    let request: Request = |tag| basic::consume("q", tag, 0, &none());
    for number in 0..hoard(&broker, &mut greedy, "memory.consumers_limit", request) {
        greedy.call(1, &request(&number.to_string()));
    }
    assert!((25..40).contains(&hoard(&broker, &mut other, "memory.consumers_limit", request)));
}

#[test]
fn channels_take_about_what_they_may_and_leave_a_few_to_everybody() {
    let Some(broker) = own_broker("[memory]\nchannels_limit = \"30000KiB\"") else { return };
    let before = broker.resident_bytes().unwrap();
    let with_channels = |count: u16| {
        let mut client = broker.connect();
        client.send_bytes(&(2..=count).flat_map(|number| channel::open().frame(number)).collect::<Vec<u8>>());
        (2..=count).for_each(|number| _ = client.expect(number, (20, 11)));
        client
    };
    let mut leaking: Vec<Client> = (0..10).map(|_| with_channels(2000)).collect();
    assert!(growth(&broker, before) < LIMIT * 7 / 4, "{} MiB", growth(&broker, before) / MIB);
    let mut modest = with_channels(21);
    modest.send(22, &channel::open());
    let text = "NOT_ALLOWED - the channels of this node may take 30720000 bytes (memory.channels_limit), and this connection has 21";
    modest.expect_connection_close(530, text, (0, 0));
    leaking.remove(0).close();
    with_channels(2000);
}

#[test]
fn cancelled_consumers_that_hold_a_message_keep_no_arguments() {
    for kind in ["classic", "stream"] {
        let Some(broker) = own_broker("") else { return };
        let (mut client, mut arguments) = (broker.connect(), long());
        client.call(1, &queue::declare("q", queue::DURABLE, &table([("x-queue-type", kind.into())])));
        client.call(1, &basic::qos(0, 1, 0));
        if kind == "stream" {
            arguments = table([("x-stream-filter", arguments.remove(0).1), ("x-stream-offset", "first".into())]);
            arguments.push(("x-stream-match-unfiltered".to_owned(), true.into()));
        }
        (0..800).for_each(|_| client.publish(1, "", "q", ""));
        let before = broker.resident_bytes().unwrap();
        for _ in 0..800 {
            client.consume(1, "q", "tag", 0, &arguments);
            client.expect_delivery(1);
            client.call(1, &basic::cancel("tag", 0));
        }
        assert!(growth(&broker, before) < LIMIT, "{kind}: {} MiB", growth(&broker, before) / MIB);
    }
}

#[test]
fn recent_histories_have_a_part_of_the_watermark_together() {
    let Some(broker) = own_broker("[memory]\nhigh_watermark = \"256MiB\"") else { return };
    let (mut client, before) = (client(&broker), broker.resident_bytes().unwrap());
    for name in (0..16).map(|number| number.to_string()) {
        client.call(1, &exchange::declare(&name, "x-recent-history", 0, &none()));
        (0..12).for_each(|_| client.publish(1, &name, "", vec![0; 1_000_000]));
    }
    client.call(1, &queue::bind("q", "0", "", 0, &none()));
    assert!(growth(&broker, before) < 3 * LIMIT, "{} MiB", growth(&broker, before) / MIB);
    client.wait_for_message(1, "q", 1);
}
