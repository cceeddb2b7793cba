//! A transaction that passes a message on to a queue of another shard.

use super::NOW;
use super::fan_out::Bench;
use crate::model::ids::{ChannelRef, ConsumerId, MessageIndex};
use crate::model::request::{Answer, Ask, Event, PublishRequest, Request, SettleOutcome, Settlement};

/// Submits requests, and lets the session hear the shards; the answers that it has.
fn submit(bench: &mut Bench, mut requests: Vec<Request>) -> Vec<Event> {
    let (mut events, mut told) = (Vec::new(), Vec::new());
    bench.client.session.submit(&mut requests, &mut events, NOW);
    for _ in 0..4 {
        (0..2).for_each(|shard| bench.broker.drive(shard, NOW));
        bench.write();
        bench.client.outbox.take(&mut told);
        for event in told.drain(..) {
            if let Event::Internal(internal) = event {
                bench.client.session.internal(internal, &mut events, NOW);
            }
        }
    }
    events.retain(|event| matches!(event, Event::Answer { .. } | Event::Synced { .. }));
    events
}

fn in_source(bench: &Bench) -> u64 {
    let counts = bench.broker.shards[usize::from(bench.shard_of("from"))].state.lock().counts(bench.id_of("from"));
    counts.map(|counts| counts.ready + counts.unacked).unwrap()
}

/// The answers to a commit during which the shard of the target is busy, and `meanwhile` happens.
fn pass_on(meanwhile: impl FnOnce(&mut Bench)) -> Vec<Event> {
    let mut bench = Bench::new(2);
    ["from", "to"].into_iter().for_each(|queue| bench.declare(queue, true, &[]));
    assert_ne!(bench.shard_of("from"), bench.shard_of("to"));
    let channel @ ChannelRef { connection, serial, number } = bench.channel;
    let consumer = ConsumerId { connection, serial, channel: number };
    let ask = Ask::Get { queue: "from".into(), no_ack: false, holder: consumer };
    let requests = vec![bench.request("", "from", &[0, 0]), Request::Ask { channel, ask }];
    submit(&mut bench, requests);
    let Request::Publish(publish) = bench.request("", "to", &[0, 0]) else { unreachable!() };
    let publish = Request::Publish(PublishRequest { transactional: true, ..publish });
    let (queue, indexes) = (bench.id_of("from"), vec![MessageIndex(1)]);
    let ask = Ask::Commit { settlements: vec![Settlement { queue, consumer, indexes, outcome: SettleOutcome::Ack }] };

    let broker = std::sync::Arc::clone(&bench.broker);
    let busy = broker.shards[usize::from(bench.shard_of("to"))].state.lock();
    assert!(submit(&mut bench, vec![publish, Request::Ask { channel, ask }]).is_empty());
    assert_eq!(in_source(&bench), 1, "a crash would lose it");
    meanwhile(&mut bench);
    drop(busy);
    let answers = submit(&mut bench, Vec::new());
    assert_eq!((in_source(&bench), bench.ready("to")), (0, 1));
    answers
}

#[test]
fn it_acknowledges_behind_its_publishes() {
    assert!(matches!(pass_on(|_| ())[..], [Event::Answer { answer: Answer::Done, .. }]));
}

/// The client's node forgets what it has given back when it hears that.
#[test]
fn a_sync_behind_it_waits_for_what_it_settles() {
    let answers = pass_on(|bench| assert!(submit(bench, vec![Request::Sync { number: 1 }]).is_empty()));
    assert!(matches!(answers[..], [Event::Answer { .. }, Event::Synced { number: 1 }]), "{answers:?}");
}

#[test]
fn it_is_whole_although_its_client_goes() {
    pass_on(|bench| bench.client.session.abandon(NOW));
    pass_on(|bench| bench.client.session.lose_node(NOW));
    let answers = pass_on(|bench| assert!(submit(bench, vec![Request::CloseChannel(bench.channel)]).is_empty()));
    assert!(matches!(answers[..], [Event::Answer { answer: Answer::ChannelClosed, .. }]));
}

#[test]
fn a_move_settles_no_index_that_the_log_has_never_had() {
    use std::task::{Context, Poll, Waker};

    use crate::broker::moving::Chosen;
    use crate::model::browse::{Home, Spot};
    for (properties, is_written) in [(&[0, 0][..], false), (&[0x10, 0, 2], true)] {
        let mut bench = Bench::new(2);
        bench.declare("from", true, &[]);
        bench.declare("to", false, &[]);
        let publish = bench.request("", "from", properties);
        submit(&mut bench, vec![publish]);
        let home = Home { spot: Spot { lane: 0, at: 1 }, index: 1, redelivered: false };
        let chosen = Chosen { home, queues: vec![bench.id_of("to")], exchange: Vec::new(), routing_key: Vec::new() };
        let mut moving = std::pin::pin!(bench.broker.move_messages(bench.id_of("from"), vec![chosen]));
        let mut bytes = 0;
        let moved = loop {
            if let Poll::Ready(moved) = moving.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                break moved;
            }
            while bench.broker.finish_turns(NOW) {}
            bytes += bench.broker.journal.bytes();
            bench.write();
        };
        assert_eq!((moved.arrived, bytes > 0), (1, is_written));
    }
}
