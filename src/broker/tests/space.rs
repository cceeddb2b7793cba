//! What is let in while the disks have little space.

use super::super::Pending;
use super::NOW;
use super::fan_out::Bench;
use crate::model::exception::ReplyCode;
use crate::model::ids::ConsumerId;
use crate::model::request::{Ask, ConsumeRequest, Event, PublishRequest, Request};
use crate::model::table::{FieldTable, FieldValue};

const STREAMS: usize = 20;
const NO_PROPERTIES: &[u8] = &[0, 0];

/// Streams behind the fanout exchange, and one more beside it.
fn with_streams() -> Bench {
    let mut bench = Bench::new(1);
    for name in (0..=STREAMS).map(|number| format!("s{number}")) {
        bench.declare(&name, true, &[("x-queue-type", FieldValue::string("stream"))]);
        (name != "s0").then(|| bench.bind(&name));
        while bench.broker.maintain_log().unwrap() {}
    }
    bench
}

fn large(bench: &mut Bench, (exchange, key): (&str, &str), raw: &[u8], bytes: usize) -> Request {
    let Request::Publish(mut publish) = bench.request(exchange, key, raw) else { unreachable!() };
    publish.message.put_large_body(vec![vec![0; bytes].into()]);
    Request::Publish(publish)
}

/// With so many bytes of headroom, until nothing more happens: what the session says, and how many copies are confirmed.
fn run(bench: &mut Bench, headroom: u64, mut requests: Vec<Request>) -> (Vec<Event>, u64) {
    bench.broker.headroom().measure(|| headroom / 3 * 4);
    let (mut events, mut confirmed) = (Vec::new(), 0);
    for _ in 0..100 {
        bench.client.session.go_on_with_deferred(&mut events, NOW);
        bench.client.session.submit(&mut requests, &mut events, NOW);
        bench.write();
        confirmed += bench.verdicts().iter().map(|(first, last, _)| last - first + 1).sum::<u64>();
    }
    (events, confirmed)
}

fn is_refused(events: &[Event]) -> bool {
    matches!(events, [Event::Exception { exception, .. }] if exception.code == ReplyCode::ResourceError)
}

#[test]
fn a_message_waits_until_there_is_space_for_the_copies_of_all_its_streams() {
    let mut bench = with_streams();
    let alone = large(&mut bench, ("", "s0"), NO_PROPERTIES, 30_000);
    assert_eq!(run(&mut bench, 40_000, vec![alone]).1, 1);
    let three = (0..3).map(|_| large(&mut bench, ("amq.fanout", ""), NO_PROPERTIES, 30_000)).collect();
    assert_eq!(run(&mut bench, 500_000, three).1, 0);
    assert_eq!(run(&mut bench, 700_000, Vec::new()).1, 20);
    assert!(bench.broker.headroom().is_awaited());
    assert_eq!(run(&mut bench, 1_300_000, Vec::new()).1, 40);
    assert!(!bench.broker.headroom().is_awaited());
}

#[test]
fn a_channel_whose_end_waits_behind_a_publish_keeps_no_consumer_that_would_lose_messages() {
    let mut bench = Bench::new(1);
    ["q", "other"].into_iter().for_each(|queue| bench.declare(queue, true, &[]));
    for no_ack in [true, true, false] {
        let consumer = ConsumerId { connection: bench.client.id, serial: bench.client.next_serial(), channel: 1 };
        bench.ask(Ask::Consume(ConsumeRequest { no_ack, ..super::vanishing::consuming(consumer) }));
    }
    let requests = vec![large(&mut bench, ("", "other"), NO_PROPERTIES, 30_000), Request::CloseChannel(bench.channel)];
    run(&mut bench, 10_000, requests);
    assert!(bench.client.session.defers());
    let counts = bench.broker.shards[0].state.lock().counts(bench.id_of("q"));
    assert_eq!(counts.unwrap().consumers, 1);
}

#[test]
fn publishes_of_one_read_do_not_count_on_the_same_space() {
    let mut bench = with_streams();
    let five = (0..5).map(|_| large(&mut bench, ("amq.fanout", ""), NO_PROPERTIES, 30_000)).collect();
    assert_eq!(run(&mut bench, 1_500_000, five).1, 40);
}

#[test]
fn what_is_let_in_is_kept_from_other_connections_before_it_is_pushed() {
    for mut bench in [Bench::new(1), with_streams()] {
        bench.declare("kept", true, &[]);
        let mut requests = vec![large(&mut bench, ("", "kept"), NO_PROPERTIES, 30_000)];
        bench.broker.headroom().measure(|| 60_000);
        bench.client.session.gather(&mut requests, &mut Vec::new(), NOW);
        assert!((10_000..=15_000).contains(&bench.broker.headroom().left()));
        bench.client.session.submit(&mut requests, &mut Vec::new(), NOW);
        assert!((10_000..=15_000).contains(&bench.broker.headroom().left()), "and it counts once");
    }
}

#[test]
fn streams_in_cc_count() {
    let mut bench = with_streams();
    let (mut headers, mut raw) = (FieldTable::default(), vec![0x20, 0]);
    headers.push("CC", FieldValue::Array((1..10).map(|number| FieldValue::string(&format!("s{number}"))).collect()));
    headers.encode(&mut raw);
    let publish = large(&mut bench, ("", "s0"), &raw, 30_000);
    assert_eq!(run(&mut bench, 280_000, vec![publish]).1, 0);
    assert_eq!(run(&mut bench, 320_000, Vec::new()).1, 10);
}

#[test]
fn copies_that_would_have_everybody_wait_for_long_are_refused() {
    let mut bench = with_streams();
    let publish = large(&mut bench, ("amq.fanout", ""), NO_PROPERTIES, 2 << 20);
    let (events, confirmed) = run(&mut bench, 30 << 20, vec![publish]);
    assert!(is_refused(&events) && confirmed == 0, "{events:?}");
}

#[test]
fn so_is_a_transaction_with_them() {
    let mut bench = with_streams();
    let Request::Publish(mut publish) = large(&mut bench, ("amq.fanout", ""), NO_PROPERTIES, 2 << 20) else {
        unreachable!()
    };
    (publish.transactional, publish.sequence) = (true, None);
    let commit = Request::Ask { channel: bench.channel, ask: Ask::Commit { settlements: Vec::new() } };
    let (events, _) = run(&mut bench, 30 << 20, vec![Request::Publish(publish), commit]);
    assert!(is_refused(&events), "{events:?}");
}

#[test]
fn the_copies_of_small_messages_count_as_well() {
    let mut bench = with_streams();
    let many = (0..100).map(|_| large(&mut bench, ("amq.fanout", ""), NO_PROPERTIES, 1500)).collect();
    let confirmed = run(&mut bench, 500_000, many).1;
    assert!((10..=500_000 / 1500 / STREAMS as u64).contains(&confirmed), "{confirmed}");
}

#[test]
fn so_they_do_in_a_transaction() {
    let mut bench = with_streams();
    let mut publish = |_| {
        let Request::Publish(publish) = large(&mut bench, ("amq.fanout", ""), NO_PROPERTIES, 1500) else {
            unreachable!()
        };
        Request::Publish(PublishRequest { transactional: true, sequence: None, ..publish })
    };
    let mut requests: Vec<Request> = (0..1500).map(&mut publish).collect();
    requests.push(Request::Ask { channel: bench.channel, ask: Ask::Commit { settlements: Vec::new() } });
    let (events, _) = run(&mut bench, 30 << 20, requests);
    assert!(is_refused(&events), "{events:?}");
}

/// With so many bytes of headroom, until nothing more happens: how often the session lets others have a turn.
fn turns(bench: &mut Bench, headroom: u64, mut requests: Vec<Request>) -> usize {
    bench.broker.headroom().measure(|| headroom / 3 * 4);
    let (session, mut turns) = (&mut bench.client.session, 0);
    for _ in 0..100 {
        session.go_on_with_deferred(&mut Vec::new(), NOW);
        session.submit(&mut requests, &mut Vec::new(), NOW);
        while let Some(Pending::Turn(turn)) = session.take_pending() {
            turns += 1;
            session.resume(turn, &mut Vec::new(), NOW);
        }
    }
    turns
}

#[test]
fn routes_that_count_copies_take_turns_and_are_not_repeated_while_nothing_changes() {
    let mut bench = with_streams();
    let slow = bench.slow_publishes(3);
    // When it comes, and as the first of those that wait.
    assert_eq!(turns(&mut bench, 0, slow), 2);
    assert_eq!(turns(&mut bench, 0, Vec::new()), 0);
    assert_eq!(bench.ready("q"), 0);
    // The others are counted, and all are published.
    assert_eq!(turns(&mut bench, 10_000, Vec::new()), 2 + 3);
    assert_eq!(bench.ready("q"), 3);
}
