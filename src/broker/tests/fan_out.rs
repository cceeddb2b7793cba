//! One message for many queues: an envelope and a verdict for each shard, and turns of bounded length.

use std::sync::Arc;
use std::time::Duration;

use super::super::envelope::Envelope;
use super::super::{Broker, CreditPool, Limits, Outbox, Pending};
use super::client::{Client, Mode, Oracle};
use super::{NOW, broker};
use crate::model::entity::Destination;
use crate::model::ids::{ChannelRef, ConsumerId, MessageIndex, QueueId};
use crate::model::message::{Envelope as Address, Message, Properties};
use crate::model::names::{QueueName, RoutingKey};
use crate::model::request::{
    Ask, BindingRequest, ConsumeRequest, DeclareQueue, Event, Internal, PublishRequest, Request,
};
use crate::model::table::{FieldTable, FieldValue};

/// A broker and a client with a channel in confirm mode.
pub(super) struct Bench {
    pub(super) broker: Arc<Broker>,
    pub(super) client: Client,
    pub(super) channel: ChannelRef,
    sequence: u64,
}

impl Bench {
    pub(super) fn new(shards: u16) -> Self {
        Self::of(broker(shards, Limits::default()))
    }

    pub(super) fn of(broker: Arc<Broker>) -> Self {
        let mut client = Client::new(&broker);
        client.open(1, Mode::Plain);
        let channel = client.channels[&1].reference;
        Self { broker, client, channel, sequence: 0 }
    }

    pub(super) fn ask(&mut self, ask: Ask) {
        self.client.ask(1, ask);
        let broker = &self.broker;
        let write = || broker.write_log().unwrap_or_else(|_| broker.maintain_log().unwrap());
        while self.client.work(&mut Oracle::default()) || broker.finish_turns(NOW) || write() {}
        assert!(self.client.channels[&1].asked.is_none());
    }

    pub(super) fn declare(&mut self, queue: &str, durable: bool, arguments: &[(&str, FieldValue)]) {
        let mut table = FieldTable::default();
        arguments.iter().for_each(|(key, value)| table.push(key, value.clone()));
        let (queue, passive, exclusive, auto_delete) = (QueueName::new(queue), false, false, false);
        self.ask(Ask::DeclareQueue(DeclareQueue { queue, passive, durable, exclusive, auto_delete, arguments: table }));
    }

    pub(super) fn bind(&mut self, queue: &str) {
        self.ask(Ask::Bind(BindingRequest {
            source: "amq.fanout".into(),
            destination: Destination::Queue(queue.into()),
            key: RoutingKey::new(b""),
            arguments: FieldTable::default(),
        }));
    }

    /// Publishes to a new queue `q`, each of which takes longer to route than a turn.
    pub(super) fn slow_publishes(&mut self, count: usize) -> Vec<Request> {
        self.declare("q", false, &[]);
        for stars in 0..50 {
            self.ask(Ask::Bind(BindingRequest {
                source: "amq.topic".into(),
                destination: Destination::Queue("q".into()),
                key: RoutingKey::new(format!("{}{}#", "*.".repeat(stars), "#.a.".repeat(30)).as_bytes()),
                arguments: FieldTable::default(),
            }));
        }
        let keys = (0..count).map(|number| format!("{}{number}", "a.".repeat(120)));
        keys.map(|key| self.request("amq.topic", &key, NO_PROPERTIES)).collect()
    }

    /// Queues bound to the fanout exchange.
    fn queues(&mut self, count: usize) {
        for number in 0..count {
            self.declare(&format!("q{number}"), false, &[]);
            self.bind(&format!("q{number}"));
        }
    }

    /// Has the log written, and kept in order when it is full.
    pub(super) fn write(&self) {
        while self.broker.write_log().unwrap_or(true) {
            while self.broker.maintain_log().unwrap() {}
        }
    }

    pub(super) fn request(&mut self, exchange: &str, key: &str, raw: &[u8]) -> Request {
        let properties = Properties::parse(raw).unwrap();
        let address = Address { exchange: exchange.as_bytes(), routing_key: key.as_bytes() };
        let message = Message::new(&mut Vec::new(), address, &properties, b"");
        self.sequence += 1;
        let (channel, sequence) = (self.channel, Some(self.sequence));
        Request::Publish(PublishRequest { channel, message, mandatory: true, sequence, transactional: false })
    }

    /// A publish and what the session says at once.
    fn publish(&mut self, exchange: &str, key: &str, raw: &[u8]) -> Vec<Event> {
        let mut events = Vec::new();
        let request = self.request(exchange, key, raw);
        self.client.session.submit(&mut vec![request], &mut events, NOW);
        events
    }

    /// Verdicts as they came: the range of publishes, and whether they were confirmed.
    pub(super) fn verdicts(&self) -> Vec<(u64, u64, bool)> {
        let mut events = Vec::new();
        self.client.outbox.take(&mut events);
        let verdict = |event| match event {
            Event::Confirm { first, last, confirmed, .. } => (first, last, confirmed),
            other => panic!("{other:?}"),
        };
        events.into_iter().map(verdict).collect()
    }

    pub(super) fn id_of(&self, queue: &str) -> QueueId {
        self.broker.topology.load().vhost(&"/".into()).unwrap().queues.get(queue).unwrap().id
    }

    pub(super) fn ready(&self, queue: &str) -> u64 {
        let (id, shard) = (self.id_of(queue), self.shard_of(queue));
        self.broker.shards[usize::from(shard)].state.lock().counts(id).unwrap().ready
    }

    pub(super) fn shard_of(&self, queue: &str) -> u16 {
        super::super::metadata::shard_of(self.id_of(queue), self.broker.shard_count())
    }

    /// A channel asks a queue for a message, which it is to acknowledge.
    fn get(&mut self, channel: u16, queue: &str, oracle: &mut Oracle) {
        let ChannelRef { connection, serial, .. } = self.client.channels[&channel].reference;
        let holder = ConsumerId { connection, serial, channel };
        self.client.ask(channel, Ask::Get { queue: queue.into(), no_ack: false, holder });
        while self.client.work(oracle) || self.broker.finish_turns(NOW) {}
    }

    fn holdings(&self) -> usize {
        self.broker.shards[0].state.lock().holdings()
    }

    /// What waits in each shard's mailbox with a message in it.
    fn messages_on_their_way(&self) -> Vec<usize> {
        let is_one = |envelope: &Envelope| messages_in(envelope) == 1;
        let most = self.broker.shards.iter().map(|cell| cell.mailbox.count(|envelope| messages_in(envelope) > 1));
        assert_eq!(most.sum::<usize>(), 0, "one message was published");
        self.broker.shards.iter().map(|cell| cell.mailbox.count(is_one)).collect()
    }
}

/// Envelopes with a message.
fn messages_in(envelope: &Envelope) -> usize {
    match envelope {
        Envelope::Enqueue { .. } | Envelope::FanOut(_) => 1,
        Envelope::Run(run) => run.publishes.len(),
        Envelope::FromShard(envelopes) => envelopes.iter().map(messages_in).sum(),
        _ => 0,
    }
}

const NO_PROPERTIES: &[u8] = &[0, 0];
/// delivery-mode 2
const PERSISTENT: &[u8] = &[0x10, 0, 2];

#[test]
fn a_message_for_many_queues_is_one_envelope_and_one_verdict_a_shard() {
    let mut bench = Bench::new(3);
    bench.queues(300);
    let broker = Arc::clone(&bench.broker);
    let guards: Vec<_> = broker.shards.iter().map(|cell| cell.state.lock()).collect();
    let events = bench.publish("amq.fanout", "", NO_PROPERTIES);
    assert!(matches!(events[..], [Event::Routed { sequence: 1, verdicts: 3, .. }]), "{events:?}");
    assert_eq!(bench.messages_on_their_way(), [1, 1, 1]);
    drop(guards);
    (0..3).for_each(|shard| broker.drive(shard, NOW));
    assert_eq!(bench.verdicts(), [(1, 1, true); 3]);
    assert!((0..300).all(|number| bench.ready(&format!("q{number}")) == 1));
}

#[test]
fn what_a_message_costs_grows_with_its_queues() {
    let mut bench = Bench::new(1);
    bench.queues(1000);
    let broker = Arc::clone(&bench.broker);
    let guard = broker.shards[0].state.lock();
    let (before, _) = bench.client.outbox.credits();
    bench.publish("amq.fanout", "", NO_PROPERTIES);
    let (after, _) = bench.client.outbox.credits();
    assert!(before - after > 64 * 1000, "a place in each queue is counted: {}", before - after);
    drop(guard);
    broker.drive(0, NOW);
    assert_eq!(bench.client.outbox.credits().0, before);
}

#[test]
fn a_fan_out_ends_with_the_turn_and_goes_on_in_the_next() {
    let mut bench = Bench::new(1);
    bench.queues(100);
    let broker = Arc::clone(&bench.broker);
    let mut shard = broker.shards[0].state.lock();
    for _ in 0..250 {
        bench.publish("amq.fanout", "", NO_PROPERTIES);
    }
    broker.shards[0].mailbox.take_all(&mut shard.inbox);
    let topology = broker.topology.load();
    let (mut done, mut turns) = (0, 0);
    while !shard.inbox.is_empty() {
        shard.turn(NOW, &topology);
        while broker.dispatch(0, &mut shard.output) {}
        let total: u64 = topology
            .vhost(&"/".into())
            .unwrap()
            .queues
            .values()
            .map(|queue| shard.counts(queue.id).unwrap().ready)
            .sum();
        assert!(total - done <= 16 * 1024, "a turn of {} messages", total - done);
        (done, turns) = (total, turns + 1);
    }
    assert_eq!((done, turns), (25_000, 2));
    drop(shard);
    let verdicts: Vec<u64> = bench.verdicts().into_iter().flat_map(|(first, last, _)| first..=last).collect();
    assert_eq!(verdicts, (1..=250).collect::<Vec<u64>>());
}

#[test]
fn what_is_gathered_and_not_pushed_yet_counts_as_spent() {
    let mut bench = Bench::new(1);
    bench.queues(100);
    let mut requests = 0;
    let mut events = Vec::new();
    while bench.client.session.has_credit() {
        let publish = bench.request("amq.fanout", "", NO_PROPERTIES);
        bench.client.session.gather(&mut vec![publish], &mut events, NOW);
        requests += 1;
        assert!(requests < 100, "100,000 bytes of credit for messages that cost 12,800");
    }
    assert!(requests > 1);
    let (credit, _) = bench.client.outbox.credits();
    assert_eq!(credit, 100_000, "nothing is pushed yet");
    bench.client.session.submit(&mut Vec::new(), &mut events, NOW);
    assert!(bench.client.session.has_credit(), "the shard has taken it all");
    assert_eq!(bench.ready("q99"), requests);
}

#[test]
fn letters_share_turns_with_what_came() {
    let mut bench = Bench::new(1);
    bench.queues(100);
    let dead = [("x-message-ttl", FieldValue::I32(0)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
    bench.declare("dead", false, &dead);
    let broker = Arc::clone(&bench.broker);
    let mut shard = broker.shards[0].state.lock();
    let before = bench.client.outbox.credits().0;
    for _ in 0..500 {
        bench.publish("", "dead", NO_PROPERTIES);
    }
    broker.shards[0].mailbox.take_all(&mut shard.inbox);
    let topology = broker.topology.load();
    shard.turn(NOW, &topology);
    while broker.dispatch(0, &mut shard.output) {}
    assert!(shard.has_work(), "50,000 messages in one turn");
    assert!(shard.inbox.is_empty(), "what came has its part of the turn");
    assert!((1..=1000).contains(&shard.left_over()), "a letter of each message, and its credit: {}", shard.left_over());
    assert!(bench.client.outbox.credits().0 < before, "credit returns when what came of a publish is done");
    while shard.has_work() {
        shard.turn(NOW, &topology);
        while broker.dispatch(0, &mut shard.output) {}
    }
    drop(shard);
    bench.write();
    assert_eq!((bench.ready("q0"), bench.ready("q99")), (500, 500));
    assert_eq!(bench.client.outbox.credits().0, before);
}

#[test]
fn what_expires_waits_for_letters_in_other_shards() {
    const COUNT: usize = 20_000;
    let mut bench = Bench::new(2);
    let dying =
        [("x-message-ttl", FieldValue::I32(1000)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
    bench.declare("dying", false, &dying);
    let home = bench.shard_of("dying");
    let mut names = (0..).map(|number| format!("q{number}"));
    let target = loop {
        let name = names.next().unwrap();
        bench.declare(&name, false, &[]);
        if bench.shard_of(&name) != home {
            break name;
        }
    };
    bench.bind(&target);
    for _ in 0..COUNT {
        bench.publish("", "dying", NO_PROPERTIES);
    }
    let broker = Arc::clone(&bench.broker);
    let mut now = NOW.plus(2000);
    let guard = broker.shards[usize::from(1 - home)].state.lock();
    for _ in 0..100 {
        broker.drive(home, now);
        now = now.plus(1);
    }
    let waiting: usize = broker.shards.iter().map(|cell| cell.mailbox.count(|_| true)).sum();
    let left = usize::try_from(bench.ready("dying")).unwrap();
    assert!(waiting > 0 && COUNT - left <= 8192, "{} letters wait for a shard", COUNT - left);
    assert!(broker.shard_alarm(home).unwrap() >= now, "it does not turn in vain until then");
    drop(guard);
    let mut rounds = 0;
    while bench.ready(&target) < COUNT as u64 {
        (0..2).for_each(|shard| broker.drive(shard, now));
        bench.write();
        // What was paged out.
        while broker.serve_load(Duration::ZERO).unwrap() {}
        now = now.plus(2);
        rounds += 1;
        assert!(rounds < 100, "{} are left in the queue after {rounds} rounds", bench.ready("dying"));
    }
    assert_eq!(bench.ready("dying"), 0);
}

#[test]
fn a_deep_queue_that_expires_is_read_no_faster_than_its_letters_arrive() {
    const COUNT: u64 = 60_000;
    for properties in [NO_PROPERTIES, PERSISTENT] {
        let mut bench = Bench::new(2);
        let dying =
            [("x-message-ttl", FieldValue::I32(1000)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
        bench.declare("dying", true, &dying);
        bench.queues(2);
        let (broker, home, later) = (Arc::clone(&bench.broker), bench.shard_of("dying"), NOW.plus(2000));
        assert_ne!(bench.shard_of("q0"), bench.shard_of("q1"));
        for _ in 0..COUNT / 100 {
            (0..100).for_each(|_| _ = bench.publish("", "dying", properties));
            bench.write();
        }
        let run = |rounds| {
            for round in 0..rounds {
                (0..2).for_each(|shard| broker.drive(shard, later.plus(round)));
                bench.write();
                while broker.serve_load(Duration::ZERO).unwrap() {}
            }
        };
        let busy = broker.shards[usize::from(1 - home)].state.lock();
        run(1000);
        let under_way = COUNT - bench.ready("dying");
        assert!((1..=8192).contains(&under_way), "{under_way} letters wait for a shard");
        drop(busy);
        run(2000);
        assert_eq!((bench.ready("q0"), bench.ready("q1")), (COUNT, COUNT));
    }
}

#[test]
fn letters_that_die_again_in_many_queues_do_not_pile_up() {
    let mut bench = Bench::new(1);
    let dying = |ttl, exchange| {
        [
            ("x-message-ttl", FieldValue::I32(ttl)),
            ("x-dead-letter-exchange", FieldValue::string(exchange)),
            ("x-dead-letter-routing-key", FieldValue::string("end")),
        ]
    };
    bench.declare("end", false, &[("x-max-length", FieldValue::I32(1))]);
    bench.declare("first", false, &dying(1000, "amq.fanout"));
    for name in (0..200).map(|number| format!("q{number}")) {
        bench.declare(&name, false, &dying(0, ""));
        bench.bind(&name);
    }
    (0..1000).for_each(|_| _ = bench.publish("", "first", NO_PROPERTIES));
    let (broker, mut most) = (&bench.broker, 0);
    broker.drive(0, NOW.plus(2000));
    while broker.finish_turns(NOW.plus(2000)) {
        most = most.max(broker.credit_pool().own());
    }
    assert!((1..60_000).contains(&most), "{most} of 200,000 letters were under way at once");
    assert_eq!((bench.ready("first"), bench.ready("end"), broker.has_letters_under_way()), (0, 1, false));
}

#[test]
fn letters_for_a_thousand_backlogs_wait_for_memory_and_no_others_do() {
    let mut bench = Bench::new(2);
    bench.queues(1000);
    bench.declare("one", false, &[]);
    let dying =
        |exchange| [("x-max-length", FieldValue::I32(0)), ("x-dead-letter-exchange", FieldValue::string(exchange))];
    bench.declare("wide", false, &dying("amq.fanout"));
    let to_one = ("x-dead-letter-routing-key", FieldValue::string("one"));
    bench.declare("narrow", false, &[&dying("")[..], &[to_one]].concat());
    let broker = Arc::clone(&bench.broker);
    let arrived_after = |bench: &mut Bench, deaths| {
        for queue in ["wide", "narrow"].repeat(deaths) {
            bench.publish("", queue, NO_PROPERTIES);
            while broker.finish_turns(NOW) {}
        }
        while broker.finish_turns(NOW) {}
        (bench.ready("q999"), bench.ready("one"))
    };
    let look = |used, are_others_short| broker.limit_letters(used, 1 << 20, are_others_short);
    look(2 << 20, false);
    assert_eq!(arrived_after(&mut bench, 20), (16, 20), "until there are backlogs");
    look(0, true);
    assert_eq!(arrived_after(&mut bench, 0), (16, 20), "another node is short");
    look((1 << 20) + 1, false);
    assert_eq!(arrived_after(&mut bench, 0), (20, 20), "they are not their own reason");
    look(2 << 20, false);
    assert_eq!(arrived_after(&mut bench, 5), (20, 25));
    Bench::of(Arc::clone(&broker)).ask(Ask::PurgeQueue { queue: "q0".into() });
    look(2 << 20, false);
    assert_eq!(arrived_after(&mut bench, 0), (25, 25), "one backlog fewer, whatever the memory says");
    assert_eq!(arrived_after(&mut bench, 20), (36, 45));
    broker.wind_down(NOW);
    assert_eq!(arrived_after(&mut bench, 0), (45, 45));
}

#[test]
fn letters_that_wait_for_their_routes_hold_the_credit_of_their_publishers_alone() {
    let mut bench = Bench::new(1);
    bench.queues(1);
    let dead = [("x-message-ttl", FieldValue::I32(0)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
    bench.declare("dead", false, &dead);
    let (broker, whole) = (Arc::clone(&bench.broker), bench.client.outbox.credits().0);
    broker.shards[0].state.lock().route_at_most(0);
    let mut requests = (0..100).map(|_| bench.request("", "dead", NO_PROPERTIES)).collect();
    bench.client.session.submit(&mut requests, &mut Vec::new(), NOW);
    let left = bench.client.outbox.credits().0;
    bench.publish("", "q0", NO_PROPERTIES);
    assert!(bench.ready("q0") < 50 && left < whole);
    assert_eq!(bench.client.outbox.credits().0, left, "what went to another queue is paid back");
    while broker.finish_turns(NOW) {}
    assert_eq!((bench.ready("q0"), bench.client.outbox.credits().0), (101, whole));
}

#[test]
fn publishers_wait_while_shards_are_behind_with_what_they_made_themselves() {
    let bench = Bench::new(1);
    let pool = Arc::clone(bench.broker.credit_pool());
    let outboxes: Vec<Outbox> = (0..2).map(|_| Outbox::new(1_000_000, 1_000_000).sharing(&pool)).collect();
    outboxes.iter().for_each(|outbox| outbox.spend_publish_credit(1000));
    assert!(outboxes.iter().all(|outbox| outbox.has_publish_credit(0)));
    pool.change_own(10_000);
    assert!(outboxes.iter().all(|outbox| !outbox.has_publish_credit(0)), "letters first");
    outboxes[0].return_publish_credit(1000);
    assert!(outboxes[0].has_publish_credit(0), "who has nothing there is told of no change, and has to try");
    assert!(!outboxes[0].has_publish_credit(1));
    pool.change_own(-9_000);
    assert!(outboxes.iter().all(|outbox| outbox.has_publish_credit(0)));
}

#[test]
fn connections_that_get_deliveries_share_what_may_be_on_its_way_to_all() {
    const MIB: usize = 1 << 20;
    let pool = Arc::new(CreditPool::default());
    let outboxes: Vec<Outbox> = (0..1000).map(|_| Outbox::new(0, MIB as u64).sharing(&pool)).collect();
    let mut on_the_way = 0;
    // Each gets as much as it may, in pieces of a kilobyte, in turns.
    while outboxes.iter().any(Outbox::admits_delivery) {
        for outbox in outboxes.iter().filter(|outbox| outbox.admits_delivery()) {
            outbox.spend_delivery_credit(1024);
            on_the_way += 1024;
        }
    }
    assert!(on_the_way <= 65 * MIB, "{on_the_way} bytes are under way");
    let told = |outbox: &Outbox, pieces: usize| (0..pieces).filter(|_| outbox.return_delivery_credit(1024)).count();
    assert_eq!((told(&outboxes[0], 8), told(&outboxes[0], 16)), (0, 1), "once, when there is room for more than a few");
    assert!(outboxes[0].admits_delivery());
    // Who is alone has all that one may have.
    drop(outboxes);
    let outbox = Outbox::new(0, MIB as u64).sharing(&pool);
    outbox.spend_delivery_credit(MIB - 1);
    assert!(outbox.admits_delivery());
}

#[test]
fn what_shards_make_themselves_is_counted_until_it_is_handled() {
    let mut bench = Bench::new(3);
    bench.queues(10);
    let dead = [("x-message-ttl", FieldValue::I32(0)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
    bench.declare("dead", true, &dead);
    let broker = Arc::clone(&bench.broker);
    let home = bench.shard_of("dead");
    let others: Vec<_> = (0..3).filter(|shard| *shard != home).collect();
    let guards: Vec<_> = others.iter().map(|shard| broker.shards[usize::from(*shard)].state.lock()).collect();
    for _ in 0..100 {
        bench.publish("", "dead", PERSISTENT);
    }
    let made = broker.credit_pool().own();
    assert!((200..=400).contains(&made), "a letter for each of the other shards, and its credit: {made}");
    drop(guards);
    while broker.finish_turns(NOW) || broker.write_log().unwrap() {}
    assert_eq!(broker.credit_pool().own(), 0);
    assert_eq!(bench.ready("q9"), 100);
}

/// Publishes of a transaction.
fn transactional(requests: Vec<Request>) -> Vec<Request> {
    let in_transaction = |request| match request {
        Request::Publish(publish) => {
            Request::Publish(PublishRequest { transactional: true, sequence: None, ..publish })
        }
        other => panic!("{other:?}"),
    };
    requests.into_iter().map(in_transaction).collect()
}

#[test]
fn a_commit_waits_for_credit_and_requests_for_the_commit() {
    let mut bench = Bench::new(1);
    bench.queues(100);
    let broker = Arc::clone(&bench.broker);
    let publishes = (0..100).map(|_| bench.request("amq.fanout", "", NO_PROPERTIES)).collect();
    let mut requests = transactional(publishes);
    let commit = Ask::Commit { settlements: Vec::new() };
    requests.push(Request::Ask { channel: bench.channel, ask: commit });
    requests.push(bench.request("", "late", NO_PROPERTIES));
    let mut events = Vec::new();
    let guard = broker.shards[0].state.lock();
    bench.client.session.submit(&mut requests, &mut events, NOW);
    let sent = bench.messages_on_their_way()[0];
    assert!((1..10).contains(&sent), "100,000 bytes of credit for messages that cost 12,800: {sent}");
    assert!(bench.client.session.is_sending() && bench.client.session.is_waiting());
    bench.client.session.submit(&mut requests, &mut events, NOW);
    assert_eq!(bench.messages_on_their_way()[0], sent, "there is no credit for more");
    drop(guard);
    broker.drive(0, NOW);
    let arguments = FieldTable::default();
    let (queue, passive, durable, exclusive, auto_delete) = (QueueName::new("late"), false, false, false, false);
    let declare = Ask::DeclareQueue(DeclareQueue { queue, passive, durable, exclusive, auto_delete, arguments });
    let mut other = Client::new(&broker);
    other.open(1, Mode::Plain);
    other.ask(1, declare);
    while other.work(&mut Oracle::default()) {}
    let mut rounds = 0;
    while bench.client.session.is_sending() {
        bench.client.session.submit(&mut requests, &mut events, NOW);
        bench.write();
        rounds += 1;
        assert!(rounds < 100);
    }
    assert!(rounds > 10, "{rounds}");
    bench.write();
    assert_eq!((bench.ready("q0"), bench.ready("q99")), (100, 100));
    assert_eq!(bench.ready("late"), 1, "what waited sees what was declared meanwhile");
    let mut told = Vec::new();
    bench.client.outbox.take(&mut told);
    let is_joined = |event: &Event| matches!(event, Event::Internal(Internal::Joined { .. }));
    let is_confirm = |event: &Event| matches!(event, Event::Confirm { .. });
    assert!(told.iter().any(is_joined) && told.iter().any(is_confirm), "{told:?}");
}

#[test]
fn a_commit_counts_the_queues_that_it_finds_gone() {
    let mut bench = Bench::new(1);
    bench.queues(100);
    let mut requests = transactional((0..1000).map(|_| bench.request("amq.fanout", "", NO_PROPERTIES)).collect());
    bench.client.session.submit(&mut requests, &mut Vec::new(), NOW);
    for queue in (0..100).map(|number| QueueName::new(&format!("q{number}"))) {
        bench.ask(Ask::DeleteQueue { queue, if_unused: false, if_empty: false });
    }
    requests.push(Request::Ask { channel: bench.channel, ask: Ask::Commit { settlements: Vec::new() } });
    let mut returned = Vec::new();
    for _ in 0..20 {
        let mut events = Vec::new();
        bench.client.session.submit(&mut requests, &mut events, NOW);
        returned.push(events.iter().filter(|event| matches!(event, Event::Return { .. })).count());
    }
    assert!(returned.iter().sum::<usize>() == 1000 && returned.iter().all(|in_turn| *in_turn < 100), "{returned:?}");
}

#[test]
fn a_route_that_takes_long_is_the_last_of_its_turn() {
    let mut bench = Bench::new(1);
    let mut requests = bench.slow_publishes(3);
    for routed in 1..=3 {
        bench.client.session.submit(&mut requests, &mut Vec::new(), NOW);
        assert_eq!(bench.ready("q"), routed);
        let Some(Pending::Turn(turn)) = bench.client.session.take_pending() else { panic!("others have no turn") };
        bench.client.session.resume(turn, &mut Vec::new(), NOW);
    }
    assert!(!bench.client.session.is_waiting());
}

#[test]
fn a_commit_whose_client_is_gone_is_whole() {
    let mut bench = Bench::new(2);
    bench.queues(100);
    let broker = Arc::clone(&bench.broker);
    let publishes = (0..100).map(|_| bench.request("amq.fanout", "", NO_PROPERTIES)).collect();
    let mut requests = transactional(publishes);
    requests.push(Request::Ask { channel: bench.channel, ask: Ask::Commit { settlements: Vec::new() } });
    let guards: Vec<_> = broker.shards.iter().map(|cell| cell.state.lock()).collect();
    bench.client.session.submit(&mut requests, &mut Vec::new(), NOW);
    assert!(bench.client.session.is_sending());
    bench.client.session.abandon(NOW);
    drop(guards);
    while broker.finish_turns(NOW) {}
    assert_eq!((bench.ready("q0"), bench.ready("q99")), (100, 100));
}

#[test]
fn a_transaction_counts_each_route_that_it_keeps_once() {
    let mut bench = Bench::new(1);
    bench.queues(1000);
    let held = |bench: &Bench| bench.broker.transaction_bytes();
    let first = transactional(vec![bench.request("amq.fanout", "", NO_PROPERTIES)]);
    let submit = |bench: &mut Bench, mut requests: Vec<Request>| {
        let before = held(bench);
        bench.client.session.submit(&mut requests, &mut Vec::new(), NOW);
        held(bench) - before
    };
    let with_route = submit(&mut bench, first);
    let more = (0..100).map(|_| bench.request("amq.fanout", "", NO_PROPERTIES)).collect();
    let without = submit(&mut bench, transactional(more)) / 100;
    assert!(with_route - without >= 8000, "{with_route} {without}");
    // And 2 kB in the log's index.
    assert!((2000..3000).contains(&without), "{without}");
    // headers: CC with no key
    let copied = b"\x20\x00\x00\x00\x00\x08\x02CCA\x00\x00\x00\x00";
    let more = (0..100).map(|_| bench.request("amq.fanout", "", copied)).collect();
    let each = submit(&mut bench, transactional(more)) / 100;
    assert!(each >= 8000, "a route that nobody shares: {each}");
    bench.client.session.submit(
        &mut vec![Request::Ask { channel: bench.channel, ask: Ask::Rollback }],
        &mut Vec::new(),
        NOW,
    );
    assert_eq!(held(&bench), 0);
}

#[test]
fn many_queues_that_are_not_deep_page_out_together() {
    let mut bench = Bench::new(1);
    bench.queues(400);
    // The budget is a MiB: of 400 queues none is deep by itself.
    for _ in 0..100 {
        bench.publish("amq.fanout", "", NO_PROPERTIES);
        bench.write();
        bench.broker.drive(0, NOW);
    }
    let logged = bench.broker.log_operations().1;
    assert!(logged > 20_000, "{logged} of 40,000 messages can leave memory");
}

#[test]
fn one_queue_that_refuses_a_message_refuses_it_for_all() {
    let mut bench = Bench::new(1);
    bench.queues(3);
    let limits = [("x-max-length", FieldValue::I32(1)), ("x-overflow", FieldValue::string("reject-publish"))];
    bench.declare("full", false, &limits);
    bench.bind("full");
    assert!(bench.publish("amq.fanout", "", NO_PROPERTIES).is_empty(), "one verdict needs no announcement");
    bench.publish("amq.fanout", "", NO_PROPERTIES);
    bench.publish("", "q0", NO_PROPERTIES);
    assert_eq!(bench.verdicts(), [(1, 1, true), (2, 2, false), (3, 3, true)]);
    assert_eq!((bench.ready("full"), bench.ready("q1"), bench.ready("q0")), (1, 2, 3));
}

#[test]
fn the_verdict_waits_for_the_log_when_one_of_the_queues_does() {
    let mut bench = Bench::new(1);
    bench.queues(2);
    bench.declare("durable", true, &[]);
    bench.bind("durable");
    bench.publish("amq.fanout", "", PERSISTENT);
    assert_eq!(bench.verdicts(), []);
    assert!(bench.broker.write_log().unwrap());
    assert_eq!(bench.verdicts(), [(1, 1, true)]);
}

#[test]
fn a_dead_letter_for_many_queues_is_one_envelope_a_shard() {
    let mut bench = Bench::new(3);
    bench.queues(60);
    let dead = [("x-message-ttl", FieldValue::I32(0)), ("x-dead-letter-exchange", FieldValue::string("amq.fanout"))];
    bench.declare("dead", false, &dead);
    let broker = Arc::clone(&bench.broker);
    let topology = broker.topology.load();
    let home = topology.vhost(&"/".into()).unwrap().queues.get("dead").unwrap().id;
    let home = usize::from(super::super::metadata::shard_of(home, 3));
    let guards: Vec<_> = broker.shards.iter().enumerate().filter(|(at, _)| *at != home).collect();
    let guards: Vec<_> = guards.into_iter().map(|(_, cell)| cell.state.lock()).collect();
    bench.publish("", "dead", NO_PROPERTIES);
    let mut expected = [1, 1, 1];
    expected[home] = 0;
    assert_eq!(bench.messages_on_their_way(), expected);
    drop(guards);
    (0..3).for_each(|shard| broker.drive(shard, NOW));
    assert!((0..60).all(|number| bench.ready(&format!("q{number}")) == 1));
}

#[test]
fn a_large_message_for_many_queues_is_in_the_log_once() {
    let mut bench = Bench::new(1);
    for number in 0..100 {
        bench.declare(&format!("q{number}"), true, &[]);
        bench.bind(&format!("q{number}"));
        while bench.broker.maintain_log().unwrap() {}
    }
    bench.write();
    let before = bench.broker.journal.bytes();
    let properties = Properties::parse(PERSISTENT).unwrap();
    let address = Address { exchange: b"amq.fanout", routing_key: b"" };
    let body = bytes::Bytes::from(vec![7; 3 << 20]);
    let message = Message::with_slices(&mut Vec::new(), address, &properties, vec![body]);
    let publish =
        PublishRequest { channel: bench.channel, message, mandatory: false, sequence: Some(1), transactional: false };
    bench.client.session.submit(&mut vec![Request::Publish(publish)], &mut Vec::new(), NOW);
    let written = bench.broker.journal.bytes() - before;
    assert!((3 << 20..4 << 20).contains(&written), "{written} bytes are on their way to the log");
    bench.write();
    assert_eq!(bench.verdicts(), [(1, 1, true)]);
}

#[test]
fn the_copies_for_streams_wait_for_credit_and_requests_for_them() {
    let mut bench = Bench::new(1);
    for name in (0..20).map(|number| format!("s{number}")) {
        bench.declare(&name, true, &[("x-queue-type", FieldValue::string("stream"))]);
        bench.bind(&name);
        while bench.broker.maintain_log().unwrap() {}
    }
    let Request::Publish(mut publish) = bench.request("amq.fanout", "", NO_PROPERTIES) else { unreachable!() };
    publish.message.put_large_body(vec![vec![0; 30_000].into()]);
    let (mut requests, mut events) =
        (vec![Request::Publish(publish), bench.request("", "s0", NO_PROPERTIES)], Vec::new());
    let mut confirmed = Vec::new();
    for _ in 0..10 {
        bench.client.session.submit(&mut requests, &mut events, NOW);
        bench.write();
        let verdicts = bench.verdicts();
        assert!(verdicts.len() <= 4, "100,000 bytes of credit: {verdicts:?}");
        confirmed.extend(verdicts.into_iter().flat_map(|(first, last, _)| first..=last));
    }
    assert!(matches!(events[..], [Event::Routed { verdicts: 20, .. }]), "{events:?}");
    assert_eq!(confirmed, [&[1; 20][..], &[2]].concat());
}

#[test]
fn a_shard_knows_only_so_many_publishers_of_quorum_queues() {
    use crate::model::statistics::QuorumNumber;
    let mut bench = Bench::new(1);
    let text = |text: &str| FieldValue::LongString(text.as_bytes().to_vec().into());
    let full = [
        ("x-queue-type", text("quorum")),
        ("x-max-length", FieldValue::I32(0)),
        ("x-overflow", text("reject-publish")),
    ];
    for name in (0..1024).map(|number| format!("q{number}")) {
        bench.declare(&name, true, &full);
        bench.bind(&name);
    }
    let pairs = |bench: &Bench| {
        let topology = bench.broker.topology.load();
        let queues = topology.vhost(&"/".into()).unwrap().queues.values();
        queues.map(|queue| queue.statistics.quorum.get().unwrap().numbers.get(QuorumNumber::Publishers)).sum::<u64>()
    };
    let publish_on = |bench: &mut Bench, number: u16| {
        bench.client.open(number, Mode::Plain);
        bench.client.work(&mut Oracle::default());
        let Request::Publish(request) = bench.request("amq.fanout", "", NO_PROPERTIES) else { unreachable!() };
        let channel = bench.client.channels[&number].reference;
        let request = Request::Publish(PublishRequest { channel, sequence: None, ..request });
        bench.client.session.submit(&mut vec![request], &mut Vec::new(), NOW);
        while bench.broker.finish_turns(NOW) {}
        pairs(bench)
    };
    let counted: Vec<u64> = (2..=130).map(|number| publish_on(&mut bench, number)).collect();
    assert_eq!((counted[0], &counted[127..]), (1024, &[128 * 1024; 2][..]));
    bench.ask(Ask::DeleteQueue { queue: "q0".into(), if_unused: false, if_empty: false });
    assert_eq!(publish_on(&mut bench, 131), 128 * 1024, "the pairs of a queue go with it");
    bench.client.abandon(&mut Oracle::default());
    let mut left = vec![128 * 1024, pairs(&bench)];
    while bench.broker.finish_turns(NOW) {
        left.push(pairs(&bench));
    }
    assert!(left.windows(2).all(|two| two[0] - two[1] <= 16 * 1024), "a turn forgets only so many: {left:?}");
    assert_eq!(left.last(), Some(&0));
}

#[test]
fn a_shard_forgets_where_channels_have_found_nothing_and_not_what_they_hold() {
    let (mut bench, mut oracle) = (Bench::new(1), Oracle::default());
    bench.queues(100);
    let id = bench.id_of("q0");
    bench.client.publish(1, ("", "q0"), false, vec![id], &mut oracle);
    bench.get(1, "q0", &mut oracle);
    for channel in 2..50 {
        bench.client.open(channel, Mode::Plain);
        (0..100).for_each(|number| bench.get(channel, &format!("q{number}"), &mut oracle));
        assert!(bench.holdings() <= 258, "{} notes", bench.holdings());
    }
    assert_eq!(bench.ready("q0"), 0);
    bench.client.close(1, &mut oracle);
    while bench.client.work(&mut oracle) {}
    assert_eq!(bench.ready("q0"), 1);
}

#[test]
fn a_turn_tells_only_so_many_queues_of_the_end_of_a_connection() {
    let (mut bench, mut oracle) = (Bench::new(1), Oracle::default());
    for name in (0..17_000).map(|number| format!("q{number}")) {
        bench.declare(&name, false, &[]);
        bench.get(1, &name, &mut oracle);
    }
    let before = bench.holdings();
    bench.client.abandon(&mut oracle);
    assert_eq!(before - bench.holdings(), 16 * 1024 - 1);
    while bench.broker.finish_turns(NOW) {}
    assert_eq!(bench.holdings(), 0);
}

/// The first queue that hears of the end makes room below the channel's limit, and the last has a message that waits for that.
#[test]
fn a_channel_whose_end_takes_several_turns_gets_nothing_meanwhile() {
    const QUEUES: usize = 17_000;
    let (mut bench, mut oracle) = (Bench::new(1), Oracle::default());
    bench.ask(Ask::ChannelPrefetch { limit: 1 });
    for name in (0..QUEUES).map(|number| format!("q{number}")) {
        bench.declare(&name, false, &[]);
        let consumer = ConsumerId { connection: bench.client.id, serial: bench.client.next_serial(), channel: 1 };
        bench.client.channels.get_mut(&1).unwrap().consumers.insert(consumer, (false, MessageIndex(0)));
        bench.ask(Ask::Consume(ConsumeRequest {
            consumer,
            queue: name.as_str().into(),
            tag: name.as_str().into(),
            prefetch: 0,
            no_ack: false,
            exclusive: false,
            arguments: FieldTable::default(),
            resumes: false,
        }));
    }
    for name in [0, QUEUES - 1].map(|number| format!("q{number}")) {
        let id = bench.id_of(&name);
        bench.client.publish(1, ("", &name), false, vec![id], &mut oracle);
        while bench.client.work(&mut oracle) {}
    }
    assert_eq!(bench.client.channels[&1].unacked.len(), 1);
    let mut events = Vec::new();
    bench.client.session.submit(&mut vec![Request::CloseChannel(bench.channel)], &mut events, NOW);
    assert!(bench.broker.finish_turns(NOW), "it takes another turn");
    bench.client.outbox.take(&mut events);
    assert!(matches!(events[..], [Event::Internal(Internal::Joined { .. })]), "{events:?}");
}

#[test]
fn a_connection_has_only_so_many_searches_on_their_way() {
    let mut bench = Bench::new(1);
    bench.declare("q", false, &[]);
    let broker = Arc::clone(&bench.broker);
    let busy = broker.shards[0].state.lock();
    let purge = |_: &usize| {
        let request = Request::Ask { channel: bench.channel, ask: Ask::PurgeQueue { queue: "q".into() } };
        bench.client.session.submit(&mut vec![request], &mut Vec::new(), NOW);
        !bench.client.session.has_credit()
    };
    assert_eq!((1..100).find(purge), Some(4), "of 100,000 bytes of credit");
    assert!(bench.client.session.is_searching());
    drop(busy);
    broker.drive(0, NOW);
    assert_eq!((bench.client.outbox.credits().0, bench.client.session.is_searching()), (100_000, false));
}

#[test]
fn a_shard_forgets_readers_of_a_stream_that_have_ended() {
    use crate::model::stream::{OffsetSpec, ReadRequest, StreamOrder};
    let mut bench = Bench::new(1);
    bench.declare("stream", true, &[("x-queue-type", FieldValue::LongString(b"stream".to_vec().into()))]);
    let (connection, queue) = (bench.client.id, bench.id_of("stream"));
    for serial in 2..1000 {
        let consumer = ConsumerId { connection, serial, channel: 0 };
        let request = Box::new(ReadRequest {
            subscription: 1,
            consumer,
            from: OffsetSpec::First,
            credit: 0,
            values: Vec::new(),
            match_unfiltered: false,
            group: None,
            properties: FieldTable::default().into(),
        });
        for order in [StreamOrder::Subscribe { number: serial, request }, StreamOrder::Unsubscribe { consumer }] {
            bench.broker.post(0, Envelope::Order { connection, queue, order: Box::new(order) });
        }
        while bench.broker.finish_turns(NOW) {}
        assert!((1..=512).contains(&bench.holdings()), "{} notes", bench.holdings());
    }
}

/// A quorum queue that amq.fanout leads to.
fn bound_quorum_queue() -> Bench {
    let mut bench = Bench::new(2);
    bench.declare("kept", true, &[("x-queue-type", FieldValue::string("quorum"))]);
    bench.bind("kept");
    bench
}

fn deletion() -> Ask {
    Ask::DeleteQueue { queue: "kept".into(), if_unused: false, if_empty: false }
}

/// Another client asks for that, and the log is not written.
fn delete_beside(broker: &Arc<Broker>) -> Client {
    let mut other = Client::new(broker);
    other.open(1, Mode::Plain);
    other.ask(1, deletion());
    other.work(&mut Oracle::default());
    other
}

#[test]
fn nothing_is_promised_by_a_deletion_that_is_not_durable() {
    for (other_queues, is_routed_before) in [(0, false), (0, true), (3, false), (3, true)] {
        let mut bench = bound_quorum_queue();
        bench.queues(other_queues);
        let (broker, shard) = (Arc::clone(&bench.broker), bench.shard_of("kept"));
        let busy = is_routed_before.then(|| broker.shards[usize::from(shard)].state.lock());
        let mut deleters = [delete_beside(&broker), delete_beside(&broker)];
        let verdicts = match bench.publish("amq.fanout", "", &[0, 0]).last() {
            Some(Event::Routed { verdicts, .. }) => *verdicts as usize,
            _ => 1,
        };
        drop(busy);
        let mut answered = || {
            while broker.finish_turns(NOW) {}
            deleters.iter_mut().for_each(|deleter| _ = deleter.work(&mut Oracle::default()));
            deleters.iter().filter(|deleter| deleter.channels[&1].asked.is_none()).count()
        };
        assert_eq!(answered(), 0);
        let early = bench.verdicts().len();
        assert!(early < verdicts, "a crash would bring the queue back without a confirmed message");
        bench.write();
        assert_eq!(answered(), 2);
        assert_eq!(early + bench.verdicts().len(), verdicts);
        assert!(matches!(bench.publish("", "kept", &[0, 0])[..], [_, Event::Routed { verdicts: 0, .. }]));
    }
}

#[test]
fn confirms_that_wait_for_definitions_hold_their_credit() {
    for other_queues in [0, 1] {
        let mut bench = bound_quorum_queue();
        bench.queues(other_queues);
        let _deleter = delete_beside(&bench.broker);
        while bench.client.session.has_credit() {
            assert!(bench.sequence < 100_000, "they pile up");
            bench.publish("amq.fanout", "", &[0, 0]);
        }
        bench.write();
        assert!(bench.client.session.has_credit());
    }
}

#[test]
fn a_deletion_that_is_not_durable_holds_up_no_answer_about_another_name() {
    let mut bench = bound_quorum_queue();
    let _deleter = delete_beside(&bench.broker);
    bench.client.ask(1, Ask::DeleteExchange { exchange: "other".into(), if_unused: false });
    bench.client.work(&mut Oracle::default());
    assert!(bench.client.channels[&1].asked.is_none());
}
