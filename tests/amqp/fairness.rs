//! Queues that deliver to one connection take turns, however long some of them are.

use crate::{
    client::Client,
    harness::own_broker,
    methods::{basic, confirm, queue},
    wire::{Properties, Table, table},
};

const QUEUES: [&str; 4] = ["a", "b", "c", "d"];

/// A client that consumes from all queues, which have so many messages of so many bytes each.
struct Load {
    count: u32,
    bytes: usize,
    /// For each consumer and for the channel; 0 is none.
    prefetch: (u16, u16),
    /// How many of them are streams.
    streams: usize,
}

/// The most deliveries of other queues that came between two of one, or before its first.
fn longest_wait(configuration: &str, Load { count, bytes, prefetch, streams }: &Load) -> Option<u32> {
    let broker = own_broker(configuration)?;
    let mut client = broker.connect();
    let streams = &QUEUES[QUEUES.len() - streams..];
    let of = |name, argument, value: &str| {
        if streams.contains(&name) { table([(argument, value.into())]) } else { Table::new() }
    };
    for name in QUEUES {
        client.declare_queue(1, name, queue::DURABLE, &of(name, "x-queue-type", "stream"));
    }
    fill(&mut client, *count, *bytes);
    client.call(1, &basic::qos(0, prefetch.0, 0));
    client.call(1, &basic::qos(0, prefetch.1, 1));
    // In one piece, so that none has a start.
    let consumers =
        QUEUES.map(|name| basic::consume(name, name, basic::NOWAIT, &of(name, "x-stream-offset", "first")).frame(1));
    client.send_bytes(&consumers.concat());
    let (mut last, mut got, mut longest) = ([0; QUEUES.len()], [0; QUEUES.len()], 0);
    for number in 1..=count * 4 {
        let delivery = client.expect_delivery(1);
        let at = QUEUES.iter().position(|name| *name == delivery.consumer_tag).unwrap();
        assert_eq!(delivery.content.body[..4], u32::to_be_bytes(got[at]), "each queue keeps its order");
        longest = longest.max(number - 1 - std::mem::replace(&mut last[at], number));
        got[at] += 1;
        client.send(1, &basic::ack(delivery.tag, 0));
    }
    Some(longest)
}

fn fill(client: &mut Client, count: u32, bytes: usize) {
    client.call(1, &confirm::select(0));
    let persistent = Properties { delivery_mode: Some(2), ..Properties::default() };
    for (number, name) in QUEUES.into_iter().flat_map(|name| (0..count).map(move |number| (number, name))) {
        let mut body = number.to_be_bytes().to_vec();
        body.resize(bytes, 7);
        client.send_bytes(&client.message_bytes(1, &basic::publish("", name, 0), &persistent, &body));
    }
    client.expect_acks(1, 1, u64::from(count) * 4);
}

/// One after the other, the last would wait for three times as many as each has.
fn takes_turns(storage: &str, load: &Load) {
    for shards in [1, 4] {
        let configuration = format!("[queues]\nshards = {shards}\n[storage]\n{storage}");
        // On a busy machine the thread of a shard may stand still, and others go on: not every time.
        let waits = (0..3).map_while(|_| longest_wait(&configuration, load));
        let too_long: Vec<u32> = waits.take_while(|longest| *longest >= load.count).collect();
        assert!(too_long.len() < 3, "{too_long:?} with {shards} shards");
    }
}

#[test]
fn for_delivery_credit() {
    for prefetch in [0, 9] {
        takes_turns(
            "memory_budget = \"1GiB\"",
            &Load { count: 200, bytes: 100_000, prefetch: (prefetch, 0), streams: 0 },
        );
    }
}

#[test]
fn for_reads_of_the_log() {
    let storage = "memory_budget = \"1MiB\"\nwal_file_size = \"1MiB\"";
    takes_turns(storage, &Load { count: 30, bytes: 1_200_000, prefetch: (0, 0), streams: 0 });
}

#[test]
fn for_room_below_a_prefetch_of_the_channel() {
    for prefetch in [(0, 1), (1, 1), (0, 5)] {
        takes_turns("", &Load { count: 500, bytes: 4, prefetch, streams: 0 });
    }
}

#[test]
fn with_streams_among_them() {
    for streams in [2, 4] {
        takes_turns("memory_budget = \"1GiB\"", &Load { count: 200, bytes: 100_000, prefetch: (1000, 0), streams });
    }
}

/// RabbitMQ refuses that. Here they take what room they find.
#[test]
fn streams_below_a_prefetch_of_the_channel_hold_nobody_up() {
    for (shards, streams) in [(1, 2), (4, 2), (4, 4)] {
        longest_wait(
            &format!("[queues]\nshards = {shards}"),
            &Load { count: 300, bytes: 4, prefetch: (9, 2), streams },
        );
    }
}
