//! Deliveries are work of a turn, however few envelopes cause them.

use std::sync::Arc;

use super::super::{BrokerSettings, Outbox, Session};
use super::fan_out::Bench;
use super::{NOW, PEER, define_guest, empty_broker, settings};
use crate::model::ids::{ChannelRef, ConsumerId};
use crate::model::request::{Ask, ConsumeRequest, Mechanism, Request};
use crate::model::table::FieldTable;

/// A connection with credit for some thousand small messages, which asks to consume from `q`.
fn consumer(bench: &Bench) -> Session {
    let (connection, outbox) = (bench.broker.new_connection_id(), Arc::new(Outbox::new(1 << 20, 1 << 20)));
    let mut session = Session::new(&bench.broker, &outbox, connection, PEER, 0);
    let mechanism =
        Mechanism::Password { user: "guest".into(), password: b"guest".to_vec(), mechanism: "PLAIN".into() };
    let channel = ChannelRef { connection, serial: 1, number: 1 };
    let ask = Ask::Consume(ConsumeRequest {
        consumer: ConsumerId { connection, serial: 2, channel: 1 },
        queue: "q".into(),
        tag: "t".into(),
        prefetch: 0,
        no_ack: true,
        exclusive: false,
        arguments: FieldTable::default(),
        resumes: false,
    });
    let mut requests = vec![
        Request::Login { mechanism },
        Request::OpenVhost("/".into()),
        Request::OpenChannel(channel),
        Request::Ask { channel, ask },
    ];
    session.submit(&mut requests, &mut Vec::new(), NOW);
    session
}

#[test]
fn a_crowd_that_comes_to_a_backlog_is_served_in_several_turns() {
    const BACKLOG: u64 = 50_000;
    let broker = empty_broker(BrokerSettings { memory_budget: 1 << 30, ..settings(1) });
    define_guest(&broker);
    let mut bench = Bench::of(broker);
    bench.declare("q", false, &[]);
    for _ in 0..BACKLOG {
        let publish = bench.request("", "q", &[0, 0]);
        bench.client.session.submit(&mut vec![publish], &mut Vec::new(), NOW);
    }
    let (queue, topology) = (bench.id_of("q"), bench.broker.topology.load());
    let mut shard = bench.broker.shards[0].state.lock();
    let _sessions: Vec<Session> = (0..20).map(|_| consumer(&bench)).collect();
    bench.broker.shards[0].mailbox.take_all(&mut shard.inbox);
    let mut ready = shard.counts(queue).unwrap().ready;
    assert_eq!(ready, BACKLOG);
    while shard.has_work() {
        shard.turn(NOW, &topology);
        while bench.broker.dispatch(0, &mut shard.output) {}
        let delivered = ready - shard.counts(queue).unwrap().ready;
        // The last consumer of a turn gets all that it has credit for.
        assert!(delivered <= 16 * 1024 + 7000, "a turn of {delivered} deliveries");
        ready -= delivered;
    }
    drop(shard);
    assert_eq!(ready, 0);
}
