//! One test per rule in which quorum queues differ from classic ones, and random commands against their invariants.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;

use super::naive_model::Disk;
use super::tests::{Player, message};
use super::{Command, Delivery, Effect, Fifo, OpenGate, Publish, PublishOrigin, Reply, Subscription};
use crate::model::browse::{Browse, Section, Seen, Spot};
use crate::model::entity::{
    DeadLetterStrategy, DeadLetterTarget, DelayedRetry, Overflow, QueueOptions, QuorumOptions, RetriedReturns,
    RetryBackoff,
};
use crate::model::ids::{ConnectionId, ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::message::Message;
use crate::model::request::SettleOutcome;
use crate::model::table::{FieldTable, FieldValue};

fn quorum(limit: Option<u32>) -> QueueOptions {
    let dead_letter = DeadLetterTarget { exchange: "dead".into(), routing_key: None };
    let quorum = QuorumOptions { delivery_limit: limit, ..QuorumOptions::default() };
    QueueOptions { dead_letter: Some(dead_letter), quorum: Some(quorum), ..QueueOptions::default() }
}

#[test]
fn what_comes_back_is_served_first_in_the_order_in_which_it_came_back() {
    Player::play(
        quorum(Some(20)),
        "publish a
         publish b
         publish c
         get x        -> got a, 2 left
         get x        -> got b, 1 left
         publish d priority=31
         requeue x b
         requeue x a
         get x        -> got b again, 3 left
         get x        -> got a again, 2 left
         get x        -> got d, 1 left
         get x        -> got c, 0 left",
    );
}

#[test]
fn priorities_are_strict_and_messages_without_one_are_in_the_middle() {
    Player::play(
        quorum(Some(20)),
        "publish low priority=3
         publish none
         publish high priority=5
         publish highest priority=255
         publish same priority=31
         get x        -> got highest, 4 left
         get x        -> got same, 3 left
         get x        -> got high, 2 left
         get x        -> got none, 1 left
         get x        -> got low, 0 left",
    );
}

#[test]
fn a_message_that_fails_too_often_is_a_dead_letter() {
    Player::play(
        quorum(Some(1)),
        "publish a
         get x        -> got a, 0 left
         fail x a
         get x        -> got a again, 0 left
         requeue x a
         get x        -> got a again, 0 left
         fail x a     -> a dead delivery_limit
         get x        -> empty",
    );
}

#[test]
fn messages_given_back_do_not_count_against_the_limit_and_those_of_closed_channels_do() {
    Player::play(
        quorum(Some(0)),
        "publish a
         get x@1.2        -> got a, 0 left
         requeue x@1.2 a
         get x@1.2        -> got a again, 0 left
         channel-down 1.2 -> a dead delivery_limit",
    );
}

#[test]
fn what_is_too_much_is_dropped_from_the_lowest_priority() {
    Player::play(
        QueueOptions { max_length: Some(3), ..quorum(Some(20)) },
        "publish a priority=1
         publish b priority=9
         publish c priority=1
         publish d priority=5 -> a dead maxlen
         publish e            -> c dead maxlen
         publish f priority=9 -> e dead maxlen
         get x        -> got b, 2 left
         requeue x b
         get x        -> got b again, 2 left",
    );
}

#[test]
fn what_came_back_is_the_oldest_of_its_priority() {
    Player::play(
        QueueOptions { max_length: Some(2), ..quorum(Some(20)) },
        "publish a
         get x        -> got a, 0 left
         requeue x a
         publish b priority=1
         publish c    -> b dead maxlen
         publish d    -> a dead maxlen",
    );
}

/// `x` has held four messages of a queue for two, and is gone; `y` has no credit.
fn play_return_beyond_the_limit(prefetch: u16, script: &str) {
    let before = format!(
        "consume x
         publish a    -> a to x
         publish b    -> b to x
         publish c    -> c to x
         publish d    -> d to x
         close 2
         consume y@2.1 prefetch={prefetch}
         connection-down 1
         {script}"
    );
    Player::play(QueueOptions { max_length: Some(2), ..quorum(None) }, &before);
}

#[test]
fn what_comes_back_beyond_a_limit_waits_for_consumers_that_lack_nothing_but_credit() {
    play_return_beyond_the_limit(
        0,
        "publish e
         publish f
         publish g    -> a dead maxlen
         open 2       -> b to y@2.1 again; c to y@2.1 again; d to y@2.1 again; e to y@2.1; f to y@2.1; g to y@2.1
         close 2
         publish h
         publish i
         publish j    -> h dead maxlen",
    );
}

#[test]
fn it_is_too_much_once_they_are_full_or_gone() {
    play_return_beyond_the_limit(1, "open 2 -> a to y@2.1 again; b dead maxlen");
    play_return_beyond_the_limit(0, "cancel y@2.1 -> a dead maxlen; b dead maxlen");
}

#[test]
fn messages_that_come_back_one_after_the_other_do_not_raise_a_limit_without_an_end() {
    let rounds =
        ["a", "b", "c", "d"].map(|name| format!("get z@3.1 -> got {name} again, 3 left\nrequeue z@3.1 {name}\n"));
    play_return_beyond_the_limit(0, &format!("{} publish e\n publish f\n publish g -> a dead maxlen", rounds.concat()));
}

#[test]
fn failed_messages_wait_before_they_are_delivered_again() {
    let retry = DelayedRetry {
        of: RetriedReturns::Failed,
        min_ms: 100,
        max_ms: 150,
        backoff: RetryBackoff::Linear,
        jitter: false,
    };
    let rules = QuorumOptions { delayed_retry: Some(retry), ..QuorumOptions::default() };
    Player::play(
        QueueOptions { quorum: Some(rules), max_length: Some(2), ..quorum(None) },
        "consume x prefetch=1
         publish a    -> a to x
         fail x a
         publish b    -> b to x
         requeue x b  -> b to x again
         ack x b
         publish c    -> c to x
         publish d
         publish e    -> d dead maxlen
         at 99
         at 100
         ack x c      -> a to x again
         fail x a     -> e to x
         ack x e
         at 249
         at 250       -> a to x again
         fail x a
         purge        -> purged(1)
         at 500",
    );
}

#[test]
fn late_consumers_are_ended_and_their_messages_come_back() {
    Player::play(
        QueueOptions { consumer_timeout_ms: Some(50), ..quorum(Some(0)) },
        "publish a
         publish b
         consume x prefetch=1 -> a to x
         at 10
         consume y prefetch=5 -> b to y
         at 50                -> x ended, late; a to y again
         ack x a
         ack y b
         at 99
         at 100               -> y ended, late
         touch                -> 1 ready of 0 bytes, 0 unacked of 0 bytes, 0 consumers",
    );
}

#[test]
fn a_late_consumer_gives_back_all_it_holds_in_its_order() {
    Player::play(
        QueueOptions { consumer_timeout_ms: Some(50), single_active_consumer: true, ..quorum(Some(0)) },
        "consume x prefetch=2
         consume y prefetch=5
         publish a    -> a to x
         at 30
         publish b    -> b to x
         publish c
         at 50        -> x ended, late; a to y again; b to y again; c to y
         ack y a
         ack y b
         cancel y
         at 99
         at 100       -> y ended, late",
    );
}

#[test]
fn what_was_delivered_again_in_one_millisecond_comes_back_in_that_order() {
    Player::play(
        quorum(Some(20)),
        "publish a
         publish b
         get x        -> got a, 1 left
         get x        -> got b, 0 left
         requeue x b
         requeue x a
         get z@1.2    -> got b again, 1 left
         get z@1.2    -> got a again, 0 left
         channel-down 1.2
         get y        -> got b again, 1 left
         get y        -> got a again, 0 left",
    );
}

#[test]
fn what_a_channel_held_comes_back_as_it_was_delivered() {
    Player::play(
        quorum(None),
        "publish low priority=1
         publish high priority=9
         get x@1.2    -> got high, 1 left
         get x@1.2    -> got low, 0 left
         channel-down 1.2
         get y        -> got high again, 1 left",
    );
}

#[test]
fn a_queue_stays_while_somebody_holds_a_message() {
    Player::play(
        QueueOptions { expires_ms: Some(50), ..quorum(None) },
        "publish a
         get x        -> got a, 0 left
         at 100
         ack x a
         at 149
         at 150       -> gone",
    );
}

#[test]
fn a_higher_priority_takes_over_from_the_single_active_consumer() {
    Player::play(
        QueueOptions { single_active_consumer: true, ..quorum(Some(20)) },
        "consume a prefetch=5
         consume b prefetch=5
         publish 1    -> 1 to a
         consume c prefetch=5 priority=5
         publish 2
         ack a 1      -> 2 to c
         publish 3    -> 3 to c
         cancel c
         publish 4    -> 4 to a",
    );
}

#[test]
fn exclusive_consumers_share() {
    Player::play(
        quorum(Some(20)),
        "consume x exclusive
         consume y exclusive
         publish a -> a to x
         publish b -> b to y",
    );
}

fn header(message: &Message, name: &str) -> Option<i64> {
    message.properties().header_table().unwrap().find(name).and_then(FieldValue::as_integer)
}

const HOLDER: ConsumerId = ConsumerId { connection: ConnectionId(1), serial: 1, channel: 1 };

/// Where dead letters go.
const TARGET: QueueId = QueueId(99);

struct Queue {
    fifo: Fifo,
    disk: Disk,
    now: u64,
    loads: Vec<Vec<u64>>,
    /// Dead letters and deliveries since somebody looked.
    outcomes: Vec<Effect>,
    /// Nobody takes dead letters.
    refuses_letters: bool,
    /// For so many more, if there is a limit.
    room: Option<u32>,
    /// Nobody takes these.
    unroutable: BTreeSet<u64>,
    /// Letters that were taken, in their order.
    arrived: Vec<u64>,
}

impl Queue {
    fn new(options: QueueOptions) -> Self {
        let fifo = Fifo::new(Arc::new(options), super::Durability::Whole, Timestamp(0));
        let (loads, outcomes, room, unroutable, arrived) = Default::default();
        Self { fifo, disk: Disk::default(), now: 0, loads, outcomes, refuses_letters: false, room, unroutable, arrived }
    }

    fn apply(&mut self, command: Command) -> Reply {
        let published = match &command {
            Command::Enqueue(publish) => Some(publish.message.clone()),
            _ => None,
        };
        let mut effects = Vec::new();
        let reply = self.fifo.apply(Timestamp(self.now), command, &mut OpenGate, &mut effects);
        if let (Reply::Kept { index, expires }, Some(message)) = (&reply, published) {
            self.disk.append(super::Loaded { index: *index, message, expires: *expires, deaths: None }, false);
        }
        self.disk.fill_letters(&mut effects);
        for index in super::naive_model::left_to_letters(&effects) {
            let (now, letter) = (Timestamp(self.now), MessageIndex(index));
            if self.unroutable.contains(&index) {
                self.fifo.letters_refused(now, letter, None);
            } else if self.refuses_letters || self.room == Some(0) || self.fifo.letter_would_overtake(letter, TARGET) {
                self.fifo.letters_refused(now, letter, Some(TARGET));
            } else {
                self.room = self.room.map(|room| room - 1);
                self.arrived.push(index);
                self.fifo.letters_kept(MessageIndex(index));
            }
        }
        let mut settled = Vec::new();
        self.fifo.take_settled(&mut settled);
        self.disk.settle_all(&settled);
        self.disk.note(&mut self.fifo);
        self.fifo.check_invariants();
        let loads = effects.iter().filter_map(|effect| match effect {
            Effect::Load { indexes, .. } => Some(indexes.clone()),
            _ => None,
        });
        self.loads.extend(loads);
        self.outcomes.extend(effects);
        reply
    }

    fn publish(&mut self, name: &str, priority: Option<u8>) -> Reply {
        let message = message(name, priority.unwrap_or(4), 1);
        let (origin, deaths) = (PublishOrigin::Untracked, None);
        self.apply(Command::Enqueue(Publish { message, expiration_ms: None, origin, deaths }))
    }

    /// Gets a message, once it is loaded.
    fn get(&mut self) -> Option<(MessageIndex, bool, Message)> {
        loop {
            match self.apply(Command::Get { holder: HOLDER, no_ack: false }) {
                Reply::Got { index, redelivered, message, .. } => return Some((index, redelivered, message)),
                Reply::Later => self.load(),
                _ => return None,
            }
        }
    }

    fn load(&mut self) {
        for indexes in std::mem::take(&mut self.loads) {
            let entries = self.disk.read(&indexes);
            self.apply(Command::Loaded { indexes, entries });
        }
        self.apply(Command::Tick);
    }

    /// The names of the messages in the order of delivery, each looked at where it is.
    fn peek_all(&self) -> Vec<String> {
        let name = |seen: &Seen| self.disk.records[&seen.index].loaded.message.routing_key().to_vec();
        self.look().iter().map(|seen| String::from_utf8(name(seen)).unwrap()).collect()
    }

    fn look(&self) -> Vec<Seen> {
        self.fifo.browse(&Browse { section: Section::Ready, from: Spot::FIRST, skip: 0, count: 100 }).seen
    }

    fn settle(&mut self, index: MessageIndex, outcome: SettleOutcome) {
        self.apply(Command::Settle { consumer: HOLDER, indexes: vec![index], outcome });
    }

    /// Lets time pass, with a tick whenever one is due.
    fn wait_until(&mut self, end: u64) {
        while !self.loads.is_empty() || self.fifo.next_deadline().is_some_and(|due| due.0 <= end) {
            self.now = self.fifo.next_deadline().filter(|_| self.loads.is_empty()).map_or(0, |due| due.0).max(self.now);
            self.load();
        }
        self.now = end;
    }

    /// Publishes, gets and rejects so many.
    fn reject(&mut self, count: usize) {
        for _ in 0..count {
            self.publish("a", None);
            let (index, ..) = self.get().unwrap();
            self.settle(index, SettleOutcome::Reject);
        }
    }

    fn restart(&mut self) {
        let (next, delivered) = (self.fifo.next_index(), self.fifo.delivered_through());
        let recovered = self.disk.recover(next, delivered, 3);
        self.fifo = Fifo::recovered(Arc::clone(self.fifo.options()), Timestamp(self.now), recovered);
        self.loads.clear();
        self.fifo.check_invariants();
    }
}

#[test]
fn headers_tell_how_often_a_message_was_delivered_also_after_a_restart() {
    let mut queue = Queue::new(quorum(Some(3)));
    queue.publish("a", None);
    queue.publish("b", None);
    let (index, redelivered, message) = queue.get().unwrap();
    assert!(!redelivered && header(&message, "x-acquired-count").is_none());
    queue.settle(index, SettleOutcome::Fail);
    let (index, redelivered, message) = queue.get().unwrap();
    let counts = |message: &Message| (header(message, "x-acquired-count"), header(message, "x-delivery-count"));
    assert_eq!((redelivered, counts(&message)), (true, (Some(1), Some(1))));
    queue.settle(index, SettleOutcome::Requeue);
    queue.restart();
    let (index, redelivered, message) = queue.get().unwrap();
    assert_eq!((redelivered, counts(&message)), (true, (Some(2), Some(1))));
    queue.settle(index, SettleOutcome::Fail);
    let (index, _, message) = queue.get().unwrap();
    assert_eq!(counts(&message), (Some(3), Some(2)));
    queue.restart();
    let (_, _, message) = queue.get().unwrap();
    assert_eq!(counts(&message), (Some(4), Some(2)), "a delivery counts that ended with the broker");
    queue.settle(index, SettleOutcome::Ack);
    let (_, redelivered, message) = queue.get().unwrap();
    assert!(!redelivered && message.routing_key() == b"b");
}

#[test]
fn a_get_without_acknowledgement_that_never_reached_its_client_is_no_failure() {
    struct Relayed;
    impl super::Gate for Relayed {
        fn admits(&mut self, _: ConsumerId) -> bool {
            true
        }
        fn sends_receipts(&self, _: ConsumerId) -> bool {
            true
        }
        fn spend(&mut self, _: ConsumerId, _: usize, _: super::AckMode) {}
        fn settled(&mut self, _: ConsumerId, _: usize) {}
    }
    let mut queue = Queue::new(quorum(Some(0)));
    queue.publish("a", None);
    queue.fifo.apply(Timestamp(0), Command::Get { holder: HOLDER, no_ack: true }, &mut Relayed, &mut Vec::new());
    queue.apply(Command::ConnectionDown(HOLDER.connection));
    assert!(queue.get().is_some_and(|(.., message)| header(&message, "x-delivery-count").is_none()));
}

#[test]
fn the_end_of_a_queue_settles_what_was_acknowledged_and_nothing_else() {
    let mut queue = Queue::new(quorum(None));
    ["a", "b"].into_iter().for_each(|name| _ = queue.publish(name, None));
    let indexes = vec![queue.get().unwrap().0];
    let ack = Command::Settle { consumer: HOLDER, indexes, outcome: SettleOutcome::Ack };
    queue.fifo.apply(Timestamp(0), ack, &mut OpenGate, &mut Vec::new());
    queue.apply(Command::Delete { if_unused: false, if_empty: false });
    assert_eq!(queue.disk.logged(), [2]);
}

#[test]
fn no_message_waits_longer_than_it_may_for_a_clock_that_was_ahead() {
    let (of, backoff) = (RetriedReturns::All, RetryBackoff::Linear);
    let retry = DelayedRetry { of, min_ms: 1000, max_ms: 2000, backoff, jitter: false };
    let rules = QuorumOptions { delayed_retry: Some(retry), ..QuorumOptions::default() };
    let mut queue = Queue::new(QueueOptions { quorum: Some(rules), ..QueueOptions::default() });
    queue.now = 1_000_000;
    queue.publish("a", None);
    let (index, ..) = queue.get().unwrap();
    queue.settle(index, SettleOutcome::Fail);
    queue.now = 0;
    queue.restart();
    for (now, delayed) in [(1999, 1), (2000, 0)] {
        queue.now = now;
        queue.apply(Command::Tick);
        assert_eq!(queue.fifo.counts().delayed, delayed);
    }
    queue.restart();
    assert!(queue.get().is_some());
}

#[test]
fn a_message_waits_its_time_also_after_a_restart() {
    let (of, backoff) = (RetriedReturns::All, RetryBackoff::Linear);
    let retry = DelayedRetry { of, min_ms: 1000, max_ms: 1000, backoff, jitter: false };
    let rules = QuorumOptions { delayed_retry: Some(retry), ..QuorumOptions::default() };
    let mut queue = Queue::new(QueueOptions { quorum: Some(rules), ..QueueOptions::default() });
    queue.publish("a", None);
    queue.publish("b", None);
    let (index, ..) = queue.get().unwrap();
    queue.settle(index, SettleOutcome::Requeue);
    queue.restart();
    assert_eq!((queue.fifo.counts().ready, queue.fifo.counts().delayed), (1, 1));
    let (_, _, message) = queue.get().unwrap();
    assert_eq!(message.routing_key(), b"b");
    assert!(queue.get().is_none());
    assert!(matches!(queue.apply(Command::Delete { if_unused: false, if_empty: true }), Reply::NotEmpty));
    queue.wait_until(1000);
    let (_, redelivered, message) = queue.get().unwrap();
    assert_eq!((redelivered, message.routing_key()), (true, &b"a"[..]));
}

#[test]
fn what_was_delivered_of_one_priority_says_nothing_of_another() {
    let mut queue = Queue::new(quorum(None));
    queue.publish("low", Some(1));
    queue.publish("high", Some(9));
    let (index, ..) = queue.get().unwrap();
    queue.settle(index, SettleOutcome::Ack);
    queue.restart();
    let (_, redelivered, message) = queue.get().unwrap();
    assert_eq!((redelivered, message.routing_key()), (false, &b"low"[..]));
}

#[test]
fn letters_that_are_to_arrive_stay_until_somebody_takes_them() {
    let rules = QuorumOptions { dead_letter_strategy: DeadLetterStrategy::AtLeastOnce, ..QuorumOptions::default() };
    let overflow = Overflow::RejectPublish;
    let mut queue = Queue::new(QueueOptions { quorum: Some(rules), overflow, max_length: Some(2), ..quorum(None) });
    let letters = |queue: &mut Queue| {
        let outcomes = std::mem::take(&mut queue.outcomes);
        outcomes.iter().filter(|effect| matches!(effect, Effect::DeadLetter { .. })).count()
    };
    queue.refuses_letters = true;
    queue.publish("a", None);
    queue.publish("b", None);
    for _ in 0..2 {
        let (index, ..) = queue.get().unwrap();
        queue.settle(index, SettleOutcome::Reject);
    }
    assert_eq!(letters(&mut queue), 2);
    assert_eq!((queue.fifo.counts().dead, queue.fifo.next_deadline()), (2, Some(Timestamp(2))));
    queue.publish("c", None);
    assert_eq!(queue.fifo.counts().ready, 0, "letters take room");
    queue.restart();
    assert_eq!((queue.fifo.counts().ready, queue.fifo.counts().dead), (0, 2));
    assert_eq!(queue.fifo.next_deadline(), Some(Timestamp(0)), "nobody has to read the queue");
    queue.apply(Command::Tick);
    queue.load();
    // None was refused since the restart, so both are tried.
    assert_eq!((letters(&mut queue), queue.fifo.counts().dead), (2, 2));
    assert!(queue.get().is_none(), "a letter is not delivered again");
    queue.refuses_letters = false;
    queue.now = 1000;
    queue.apply(Command::Tick);
    queue.apply(Command::Tick);
    assert_eq!((letters(&mut queue), queue.fifo.counts().dead), (2, 0));
    assert!(queue.disk.logged().is_empty());
}

fn at_least_once(limit: Option<u32>) -> Queue {
    let dead_letter_strategy = DeadLetterStrategy::AtLeastOnce;
    let rules = QuorumOptions { dead_letter_strategy, delivery_limit: limit, ..QuorumOptions::default() };
    Queue::new(QueueOptions { quorum: Some(rules), overflow: Overflow::RejectPublish, ..quorum(None) })
}

#[test]
fn letters_go_on_in_their_order_as_their_target_has_room() {
    let mut queue = at_least_once(None);
    (queue.unroutable, queue.room) = (BTreeSet::from([1]), Some(0));
    queue.reject(501);
    queue.wait_until(5000);
    queue.room = Some(10);
    queue.wait_until(5100);
    assert_eq!(queue.arrived.len(), 10);
    for round in 1..=100 {
        queue.room = Some(10);
        queue.reject(5);
        queue.wait_until(5100 + round * 100);
    }
    assert_eq!(queue.arrived, Vec::from_iter(2..=1001));
}

#[test]
fn letters_that_nobody_takes_hold_no_others_up() {
    let mut queue = at_least_once(None);
    queue.unroutable = (2..=1001).collect();
    queue.reject(1002);
    assert_eq!(queue.arrived, [1, 1002]);
    queue.wait_until(1100);
    assert!(queue.fifo.has_stuck_letters());
    queue.reject(1);
    assert_eq!(queue.arrived, [1, 1002, 1003]);
    // One behind the first finds its queue.
    queue.unroutable.remove(&500);
    queue.outcomes.clear();
    queue.wait_until(11_000);
    assert_eq!(queue.arrived[3..], [500]);
    assert!(queue.outcomes.len() < 10_000, "{} attempts in ten seconds", queue.outcomes.len());
    queue.unroutable.clear();
    queue.wait_until(12_000);
    assert_eq!(queue.arrived[4..], Vec::from_iter((2..=1001).filter(|index| *index != 500)));
}

#[test]
fn a_letter_knows_why_it_died_after_a_restart() {
    let mut queue = at_least_once(Some(0));
    queue.refuses_letters = true;
    queue.publish("a", None);
    let (index, ..) = queue.get().unwrap();
    queue.settle(index, SettleOutcome::Fail);
    queue.restart();
    queue.outcomes.clear();
    queue.wait_until(0);
    assert!(matches!(queue.outcomes.last(), Some(Effect::DeadLetter { reason: super::Reason::DeliveryLimit, .. })));
}

/// A queue of which 100 messages of 100 kB were got and settled so, and then left to the log.
fn parked(options: QueueOptions, outcome: SettleOutcome) -> Queue {
    let mut queue = Queue::new(options);
    queue.refuses_letters = true;
    for _ in 0..100 {
        let (message, origin) = (message("a", 4, 100_000), PublishOrigin::Untracked);
        queue.apply(Command::Enqueue(Publish { message, expiration_ms: None, origin, deaths: None }));
        let (index, ..) = queue.get().unwrap();
        queue.settle(index, outcome);
    }
    queue.fifo.flushed(MessageIndex(100));
    queue.fifo.page_out(u64::MAX, super::Reach::Window);
    assert!(queue.fifo.memory() < 100_000, "{} bytes", queue.fifo.memory());
    (queue.now, queue.refuses_letters) = (1000, false);
    queue
}

#[test]
fn rounds_of_letters_that_are_slow_to_read_hold_up_no_new_one_for_ever() {
    let mut queue = at_least_once(None);
    queue.unroutable = (1..=100).collect();
    for _ in 0..100 {
        let (message, origin) = (message("a", 4, 100_000), PublishOrigin::Untracked);
        queue.apply(Command::Enqueue(Publish { message, expiration_ms: None, origin, deaths: None }));
        let (index, ..) = queue.get().unwrap();
        queue.settle(index, SettleOutcome::Reject);
    }
    queue.fifo.flushed(MessageIndex(100));
    for second in 0..500 {
        queue.fifo.page_out(u64::MAX, super::Reach::Window);
        queue.now += 1000;
        queue.load();
        queue.reject(usize::from(second == 3));
    }
    assert_eq!(queue.arrived, [101]);
}

/// The same as [`parked`], delayed until now.
fn delayed(options: QueueOptions, jitter: bool) -> Queue {
    let (of, backoff) = (RetriedReturns::All, RetryBackoff::Linear);
    let retry = DelayedRetry { of, min_ms: 1000, max_ms: 1000, backoff, jitter };
    let rules = QuorumOptions { delayed_retry: Some(retry), ..QuorumOptions::default() };
    parked(QueueOptions { quorum: Some(rules), ..options }, SettleOutcome::Fail)
}

#[test]
fn delayed_messages_are_ready_at_their_time_without_being_read() {
    let mut queue = delayed(quorum(None), true);
    queue.apply(Command::Tick);
    assert_eq!((queue.fifo.counts().ready, queue.fifo.counts().delayed), (100, 0));
    assert!(queue.loads.is_empty() && queue.fifo.memory() < 100_000);
}

#[test]
fn delayed_messages_leave_memory_and_come_back_as_they_are_taken() {
    let mut queue = delayed(quorum(None), false);
    queue.apply(Command::Tick);
    queue.publish("later", None);
    for expected in 1..=100 {
        let (index, _, message) = queue.get().unwrap();
        assert!(queue.fifo.memory() < 2_000_000);
        assert_eq!((index.0, header(&message, "x-delivery-count")), (expected, Some(1)));
        queue.settle(index, SettleOutcome::Ack);
    }
    assert_eq!(queue.disk.logged().len(), 1);
}

#[test]
fn delayed_messages_that_nobody_takes_go_back_to_the_disk_together() {
    let mut queue = delayed(quorum(None), true);
    let mut rounds = 0;
    for now in 700..=1000 {
        queue.now = now;
        queue.apply(Command::Tick);
        rounds += u32::from(queue.fifo.is_abandoned());
        queue.fifo.rejoin_returned();
    }
    assert!(rounds <= 2 && queue.fifo.memory() < 5000, "{rounds} rounds, {} bytes", queue.fifo.memory());
}

#[test]
fn a_limit_drops_messages_whose_delay_is_over_before_new_ones_wherever_they_are() {
    for (restarts, ttl_ms) in [(false, None), (false, Some(5000)), (true, None), (true, Some(5000))] {
        let limits = QueueOptions { max_length: Some(100), message_ttl_ms: ttl_ms, ..quorum(None) };
        let mut queue = delayed(QueueOptions { dead_letter: None, ..limits }, false);
        if restarts {
            queue.now = 0;
            queue.restart();
        }
        queue.wait_until(1000);
        assert!(queue.fifo.counts().delayed == 0 && queue.fifo.memory() < 100_000);
        (0..60).for_each(|_| _ = queue.publish("new", None));
        assert_eq!(queue.disk.logged().into_iter().collect::<Vec<_>>(), Vec::from_iter(61..=160));
        queue.wait_until(5500);
        assert_eq!(queue.fifo.counts().ready, if ttl_ms.is_some() { 60 } else { 100 });
    }
}

#[test]
fn letters_that_wait_leave_memory_and_arrive_later() {
    let rules = QuorumOptions { dead_letter_strategy: DeadLetterStrategy::AtLeastOnce, ..QuorumOptions::default() };
    let options = QueueOptions { quorum: Some(rules), overflow: Overflow::RejectPublish, ..quorum(None) };
    let mut queue = parked(options, SettleOutcome::Reject);
    while queue.fifo.next_deadline().is_some() || !queue.loads.is_empty() {
        queue.load();
    }
    assert_eq!((queue.fifo.tally().letters_arrived, queue.disk.logged().len()), (100, 0));
}

#[test]
fn a_look_at_the_messages_changes_nothing() {
    let mut queue = Queue::new(quorum(None));
    for (name, priority) in [("a", None), ("b", None), ("high", Some(9)), ("low", Some(1))] {
        queue.publish(name, priority);
    }
    let (high, ..) = queue.get().unwrap();
    let (a, ..) = queue.get().unwrap();
    queue.settle(a, SettleOutcome::Fail);
    let before = (queue.fifo.counts(), queue.fifo.quorum_counts());
    assert_eq!(queue.peek_all(), ["a", "b", "low"]);
    let message = queue.look().remove(0).message;
    assert_eq!(header(&message, "x-delivery-count"), Some(1));
    assert_eq!((queue.fifo.counts(), queue.fifo.quorum_counts()), before);
    queue.settle(high, SettleOutcome::Requeue);
    queue.restart();
    let seen = queue.peek_all();
    assert_eq!(seen, ["high", "a", "b", "low"], "what is in the log only is found there");
    assert_eq!(queue.look()[1].deliveries.map(|deliveries| deliveries.failed), Some(1));
    for name in seen {
        assert_eq!(queue.get().unwrap().2.routing_key(), name.as_bytes());
    }
}

#[test]
fn messages_are_counted_by_priority() {
    let mut queue = Queue::new(quorum(None));
    for number in 0..1000u16 {
        queue.publish(&number.to_string(), (number % 4 == 0).then_some(9));
    }
    let (first, ..) = queue.get().unwrap();
    let (second, ..) = queue.get().unwrap();
    queue.settle(second, SettleOutcome::Requeue);
    assert_eq!(queue.fifo.by_priority(0), None, "two priorities have messages");
    let counts = queue.fifo.by_priority(64).unwrap();
    assert_eq!((counts[4], counts[9], counts.iter().sum()), (750, 248, 998));
    let numbers = queue.fifo.quorum_counts();
    assert_eq!((numbers.returned, numbers.last_index, numbers.gone_through), (1, 1000, 0));
    queue.settle(first, SettleOutcome::Ack);
    assert_eq!(queue.fifo.quorum_counts().gone_through, 1);
    queue.apply(Command::Purge);
    assert_eq!(queue.fifo.quorum_counts().gone_through, 1000);
    assert_eq!(queue.fifo.by_priority(64).unwrap().iter().sum::<u64>(), 0);
}

#[derive(Clone, Debug)]
enum Step {
    Publish(Option<u8>),
    Get,
    Settle(usize, SettleOutcome),
    Consume(u16),
    Down,
    Wait(u64),
    Restart,
    PageOut,
}

fn step() -> impl Strategy<Value = Step> {
    let outcome = prop_oneof![
        3 => Just(SettleOutcome::Ack),
        2 => Just(SettleOutcome::Requeue),
        2 => Just(SettleOutcome::Fail),
        1 => Just(SettleOutcome::Reject)
    ];
    prop_oneof![
        6 => prop::option::of(1u8..40).prop_map(Step::Publish),
        3 => Just(Step::Get),
        6 => (0usize..20, outcome).prop_map(|(at, outcome)| Step::Settle(at, outcome)),
        1 => (1u16..4).prop_map(Step::Consume),
        1 => Just(Step::Down),
        2 => (0u64..40).prop_map(Step::Wait),
        1 => Just(Step::Restart),
        1 => Just(Step::PageOut),
    ]
}

fn options() -> impl Strategy<Value = QueueOptions> {
    let retry =
        (0u8..3, 1u64..30, any::<bool>(), any::<bool>()).prop_map(|(of, min_ms, doubles, jitter)| DelayedRetry {
            of: [RetriedReturns::All, RetriedReturns::Failed, RetriedReturns::Returned][usize::from(of)],
            min_ms,
            max_ms: 60,
            backoff: if doubles { RetryBackoff::Exponential } else { RetryBackoff::Linear },
            jitter,
        });
    let limits = (prop::option::of(0u32..4), prop::option::of(retry), prop::option::of(1u64..8));
    (limits, prop::option::of(10u64..60), prop::option::of(5u64..60), any::<bool>()).prop_map(
        |((limit, retry, length), ttl, timeout, keeps)| {
            let (dead_letter_strategy, overflow) = if keeps {
                (DeadLetterStrategy::AtLeastOnce, Overflow::RejectPublish)
            } else {
                (DeadLetterStrategy::AtMostOnce, Overflow::DropHead)
            };
            let rules = QuorumOptions {
                delivery_limit: limit,
                delayed_retry: retry,
                dead_letter_strategy,
                ..QuorumOptions::default()
            };
            let (max_length, message_ttl_ms, consumer_timeout_ms) = (length, ttl, timeout);
            let (quorum, others) = (Some(rules), quorum(None));
            QueueOptions { quorum, overflow, max_length, message_ttl_ms, consumer_timeout_ms, ..others }
        },
    )
}

proptest! {
    /// Every message is in one place, whatever happens: waiting, with somebody, settled or a dead letter; and it is not
    /// handed out more often than it may fail.
    #[test]
    fn every_message_is_in_one_place(options in options(), steps in prop::collection::vec(step(), 1..120)) {
        let limit = options.quorum.and_then(|rules| rules.delivery_limit);
        let mut queue = Queue::new(options);
        let mut held: Vec<(ConsumerId, MessageIndex, String)> = Vec::new();
        let mut alive: BTreeSet<String> = BTreeSet::new();
        let (mut published, mut serial) = (0u32, 10);
        for step in steps {
            match step {
                Step::Publish(priority) => {
                    published += 1;
                    alive.insert(published.to_string());
                    if matches!(queue.publish(&published.to_string(), priority), Reply::Full) {
                        alive.remove(&published.to_string());
                    }
                }
                Step::Get => {
                    if let Some((index, _, message)) = queue.get() {
                        let name = String::from_utf8(message.routing_key().to_vec()).unwrap();
                        held.push((HOLDER, index, name));
                    }
                }
                Step::Settle(at, outcome) => {
                    if held.is_empty() {
                        continue;
                    }
                    let (consumer, index, name) = held.remove(at % held.len());
                    queue.apply(Command::Settle { consumer, indexes: vec![index], outcome });
                    // The answer to a delivery that was taken back settles nothing.
                    if outcome == SettleOutcome::Ack && !queue.disk.records.contains_key(&index.0) {
                        alive.remove(&name);
                    }
                }
                Step::Consume(prefetch) => {
                    serial += 1;
                    let consumer = ConsumerId { connection: ConnectionId(1), serial, channel: 1 };
                    let subscription = Subscription {
                        consumer,
                        tag: serial.to_string().as_str().into(),
                        prefetch,
                        no_ack: false,
                        exclusive: false,
                        priority: 0,
                        timeout_ms: None,
                        arguments: FieldTable::default(),
                    };
                    queue.apply(Command::Subscribe(subscription));
                }
                Step::Down => {
                    held.clear();
                    queue.apply(Command::ConnectionDown(ConnectionId(1)));
                }
                Step::Wait(time) => {
                    queue.now += time;
                    queue.apply(Command::Tick);
                }
                Step::Restart => {
                    held.clear();
                    queue.restart();
                }
                Step::PageOut => {
                    queue.fifo.flushed(MessageIndex(queue.fifo.next_index() - 1));
                    queue.fifo.shed();
                    queue.fifo.rejoin_returned();
                    queue.fifo.page_out(u64::MAX, super::Reach::Head);
                }
            }
            while !queue.loads.is_empty() {
                for indexes in std::mem::take(&mut queue.loads) {
                    let entries = queue.disk.read(&indexes);
                    queue.apply(Command::Loaded { indexes, entries });
                }
            }
            for effect in std::mem::take(&mut queue.outcomes) {
                match effect {
                    Effect::Deliver(Delivery { consumer, index, message, durably, .. }) => {
                        prop_assert!(durably, "what a quorum queue delivers waits for the log");
                        let name = String::from_utf8(message.routing_key().to_vec()).unwrap();
                        prop_assert!(alive.contains(&name), "{name} is there");
                        let failed = header(&message, "x-delivery-count").unwrap_or(0);
                        prop_assert!(limit.is_none_or(|limit| failed <= limit.into()), "{name} has failed {failed} times");
                        held.push((consumer, index, name));
                    }
                    Effect::DeadLetter { message, .. } => {
                        let name = String::from_utf8(message.routing_key().to_vec()).unwrap();
                        prop_assert!(alive.remove(&name), "{name} dies once");
                        held.retain(|(.., other)| *other != name);
                    }
                    _ => {}
                }
            }
            let counts = queue.fifo.counts();
            let all = counts.ready + counts.unacked + counts.delayed + counts.dead;
            let by_priority: u64 = queue.fifo.by_priority(u64::MAX).unwrap().iter().sum();
            prop_assert_eq!(by_priority + queue.fifo.quorum_counts().returned, counts.ready);
            let first = queue.disk.records.keys().next().copied().unwrap_or_else(|| queue.fifo.next_index());
            prop_assert_eq!(queue.fifo.quorum_counts().gone_through, first - 1);
            // What timed out is held by nobody, and its late answer is nothing.
            prop_assert_eq!(all, alive.len() as u64);
            let logged = queue.disk.logged().len();
            prop_assert_eq!(logged, alive.len(), "what is there has a record, and nothing else has");
        }
    }
}
