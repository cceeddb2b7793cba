//! Histories in which work crosses queues and shards: each message goes to several queues, dies in some of them, and becomes dead letters when it
//! is rejected; some clients work in transactions. Nobody consumes from those other queues, so each leader has to have all that ever came there.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::audit::messages_in;
use super::house::Connection;
use super::mutations::Mutation;
use super::oracle::{Kind, Number, Oracle, Published, number_of};
use super::removals::{self, Removals};
use super::retries::Retries;
use super::tally::{Seen, Tally};
use super::tenants::Tenants;
use super::{AMQP, BEATS, Dice, Mood, SEEDS_FOR_ALL, World, client, run_all, seed_count};
use crate::broker::{Broker, Relay};
use crate::model::entity::Destination;
use crate::model::names::{QueueName, RoutingKey};
use crate::model::random::Random;
use crate::model::request::{Ask, BindingRequest, Event, Request};
use crate::model::table::{FieldTable, FieldValue};

/// Where all is published to.
pub(super) const EXCHANGE: &str = "amq.direct";
/// Where rejected messages go.
const LETTER_EXCHANGE: &str = "amq.fanout";
/// They get each message.
const COPIES: [(&str, Kind); 3] =
    [("classic copies", Kind::Classic), ("quorum copies", Kind::Quorum), ("stream copies", Kind::Stream)];
/// They get each letter of a rejection.
const LETTERS: [(&str, Kind); 3] =
    [("classic letters", Kind::Classic), ("quorum letters", Kind::Quorum), ("stream letters", Kind::Stream)];
/// They get each message too, and let it die by this argument, into the queue that is named last.
const PASSAGES: [(&str, (&str, i64), &str); 3] = [
    ("instant", ("x-message-ttl", 0), "refused"),
    ("brief", ("x-message-ttl", 300), "expired"),
    ("short", ("x-max-length", 2), "dropped"),
];

/// What is so in one of these histories.
#[derive(Debug)]
pub(super) struct Routes {
    /// The quorum queue keeps its letters until they have arrived.
    pub(super) keeps_letters: bool,
    /// Letters wait while memory is short.
    has_alarms: bool,
    /// Clients purge and delete queues.
    pub(super) has_removals: bool,
    pub(super) removals: Removals,
    /// They have queues of their own.
    pub(super) has_tenants: bool,
    pub(super) tenants: Tenants,
    /// What the queues had last that never lose a message.
    known: BTreeMap<&'static str, Vec<Number>>,
}

impl Routes {
    /// Adds what a queue that clients consume from is declared with.
    pub(super) fn add_arguments(&self, kind: Kind, arguments: &mut FieldTable) {
        if kind != Kind::Stream {
            arguments.push("x-dead-letter-exchange", FieldValue::string(LETTER_EXCHANGE));
        }
        if kind == Kind::Quorum && self.keeps_letters {
            arguments.push("x-dead-letter-strategy", FieldValue::string("at-least-once"));
            arguments.push("x-overflow", FieldValue::string("reject-publish"));
        }
    }

    /// What a queue has, which begins with all that it had before.
    fn stock(&mut self, broker: &Broker, queue: &'static str) -> Vec<Number> {
        let stock = numbers_in(broker, queue);
        let before = self.known.insert(queue, stock.clone()).unwrap_or_default();
        assert!(stock.starts_with(&before), "{queue} has lost something: {before:?}, then {stock:?}");
        stock
    }
}

pub(super) fn numbers_in(broker: &Broker, queue: &str) -> Vec<Number> {
    let messages = messages_in(broker, queue).unwrap_or_else(|| panic!("{queue} was declared and is lost"));
    messages.iter().map(|(_, message)| number_of(message)).collect()
}

fn count(stock: &[Number], number: Number) -> usize {
    stock.iter().filter(|other| **other == number).count()
}

impl Oracle {
    /// Looks at the queues that nobody consumes from; `stock` is what the others have, ascending.
    pub(super) fn check_routes(&mut self, broker: &Broker, stock: &[Number]) {
        let Some(routes) = self.routes.as_mut().filter(|_| self.declared == [true; 3]) else { return };
        let copies = COPIES.map(|(queue, _)| routes.stock(broker, queue));
        let letters = LETTERS.map(|(queue, _)| routes.stock(broker, queue));
        let passed = PASSAGES.map(|(queue, _, end)| (numbers_in(broker, queue), routes.stock(broker, end)));
        COPIES.iter().zip(&copies).for_each(|((queue, _), copies)| self.check_copies(queue, copies, 0));
        self.check_removals(broker);
        PASSAGES.iter().zip(&passed).for_each(|((queue, ..), (left, dead))| self.check_passage(queue, left, dead));
        LETTERS.iter().zip(&letters).for_each(|((queue, _), letters)| self.check_letters(queue, letters));
        let mut has_spent = false;
        for (number, Published { kind, fate, .. }) in self.all() {
            let was_there = fate.is_confirmed || fate.index.is_some();
            if !was_there || *kind == Kind::Stream || stock.binary_search(&number).is_ok() {
                continue;
            }
            let has_letters = letters.iter().all(|it| it.contains(&number));
            if has_letters && self.may_be_spent(number) {
                has_spent |= fate.ends.is_empty();
                continue;
            }
            let mut ends = fate.ends.iter().filter(|end| !end.is_rejection || has_letters).peekable();
            assert!(
                ends.peek().is_some(),
                "{number} is gone by a rejection or its limit, and lacks a letter: {fate:?}"
            );
            let is_copied = |other| copies.iter().all(|it| it.contains(other));
            let is_whole = ends.any(|end| end.behind.iter().all(is_copied));
            assert!(is_whole, "{number} is gone by a transaction that lacks a publish: {fate:?}");
        }
        if has_spent {
            self.tally.note(Seen::Spent);
        }
        if !letters[0].is_empty() {
            self.tally.note(Seen::Letters);
        }
    }

    /// Each message once at most, in the order of its publisher; all that is confirmed, but for those up to `purged`.
    pub(super) fn check_copies(&self, queue: &str, copies: &[Number], purged: Number) {
        let mut latest = BTreeMap::new();
        for (number, Published { fate, .. }) in self.all() {
            let count = count(copies, number);
            assert!(count <= 1, "{number} is twice in {queue}");
            assert!(count == 0 || !fate.is_withheld, "{number} is in {queue} without a commit");
            let is_due = fate.is_confirmed && number > purged;
            assert!(count == 1 || !is_due, "{number} was confirmed and is not in {queue}");
        }
        for number in copies {
            let before = latest.insert(self.published(*number).publisher, number);
            assert!(before < Some(number), "{number} is behind {before:?} of its publisher in {queue}");
        }
    }

    /// A confirmed message is in the queue, or has become a letter: once, and once more at most for each new leader.
    fn check_passage(&self, queue: &str, left: &[Number], dead: &[Number]) {
        for (number, Published { fate, leaders, .. }) in self.all() {
            let (left, dead) = (count(left, number), count(dead, number));
            assert!(left + dead > 0 || !fate.is_confirmed, "{number} was confirmed and has vanished in {queue}");
            assert!(left <= 1, "{number} is twice in {queue}");
            assert!(dead <= 1 + self.leaders() - leaders, "{number} has died {dead} times in {queue}");
        }
    }

    /// A letter for each rejection and for the limit at most, and one more for each leader since.
    fn check_letters(&self, queue: &str, letters: &[Number]) {
        for number in letters {
            let Published { fate, leaders, .. } = self.published(*number);
            let rejections = fate.ends.iter().filter(|end| end.is_rejection).map(|end| end.leaders);
            let deaths = rejections.chain(self.may_be_spent(*number).then_some(*leaders));
            let most: usize = deaths.map(|leaders| 1 + self.leaders() - leaders).sum();
            assert!(count(letters, *number) <= most, "{number} has too many letters in {queue}: {fate:?}");
        }
    }
}

pub(super) fn binding(source: &str, queue: &str, key: &str) -> Ask {
    let (destination, key) = (Destination::Queue(QueueName::new(queue)), RoutingKey::new(key.as_bytes()));
    Ask::Bind(BindingRequest { source: source.into(), destination, key, arguments: FieldTable::default() })
}

/// All queues, in an order that puts them into other shards each time, and their bindings.
fn definitions(oracle: &Oracle, dice: &mut Dice) -> Vec<Ask> {
    let plain = |(queue, kind)| client::declaration(queue, kind, FieldTable::default());
    let mut asks: Vec<Ask> = COPIES.into_iter().chain(LETTERS).chain(removals::QUEUES).map(plain).collect();
    asks.extend(Kind::ALL.map(|kind| client::declaration_of(kind, oracle)));
    for (queue, (limit, value), end) in PASSAGES {
        let mut arguments = FieldTable::default();
        arguments.push(limit, FieldValue::I64(value));
        arguments.push("x-dead-letter-exchange", FieldValue::string(""));
        arguments.push("x-dead-letter-routing-key", FieldValue::string(end));
        let kind = dice.pick(&[Kind::Classic, Kind::Quorum]);
        asks.extend([client::declaration(queue, kind, arguments), plain((end, Kind::Classic))]);
    }
    (1..asks.len()).rev().for_each(|at| asks.swap(at, dice.below(at + 1)));
    asks.extend(LETTERS.map(|(queue, _)| binding(LETTER_EXCHANGE, queue, "")));
    for key in Kind::ALL.map(Kind::name) {
        let queues = COPIES.into_iter().chain(removals::QUEUES).map(|it| it.0);
        let queues = queues.chain(PASSAGES.map(|it| it.0)).chain([key]);
        asks.extend(queues.map(|queue| binding(EXCHANGE, queue, key)));
    }
    asks
}

impl World {
    fn declare_routes(&mut self) {
        let at = self.leader().unwrap();
        let broker = Arc::clone(&self.house(at).unwrap().broker);
        let id = broker.new_connection_id();
        let mut connection = Connection::new(&broker, id, Relay::default());
        let mut requests = client::opening(id);
        let asks = definitions(&self.oracle, &mut self.dice);
        for ask in asks {
            let mut request = Request::Ask { channel: client::channel(id), ask };
            if matches!(self.mutation, Mutation::Omits(_)) {
                self.mutation.change_request(&mut request);
            }
            requests.push(request);
            loop {
                let events = connection.exchange(&mut requests, self.machines[at].now);
                if events.iter().any(|event| matches!(event, Event::Answer { .. })) {
                    break;
                }
                assert!(self.leader() == Some(at) && self.beat < 1000, "a definition is not answered: {events:?}");
                self.pass_beat();
            }
        }
        connection.session.abandon(self.machines[at].now);
        self.oracle.declared = [true; 3];
        self.oracle.routes.as_mut().unwrap().removals.note_declared(&broker);
    }

    /// A broker begins: in some, most letters wait for a later turn.
    pub(super) fn prepare_routes(&mut self, broker: &Broker) {
        if self.oracle.routes.is_some() {
            let work = self.dice.pick(&[0, 2, usize::MAX]);
            broker.shards.iter().for_each(|cell| cell.state.lock().route_at_most(work));
            broker.common.wide_letters.begin_at(2);
        }
    }

    /// A beat passes: memory is short for a while, or is not any more.
    pub(super) fn look_at_memory(&mut self, at: usize) {
        let has_alarms = self.oracle.routes.as_ref().is_some_and(|routes| routes.has_alarms);
        let Some(house) = self.house(at).filter(|_| has_alarms) else { return };
        let is_short = self.mood == Mood::Busy && !(self.beat / 6).is_multiple_of(2);
        if house.broker.common.wide_letters.note_excess(if is_short { u64::MAX } else { 0 }) {
            self.oracle.tally.note(Seen::LettersWaited);
        }
    }
}

pub(super) fn run_with(seed: u64, mutation: Mutation) -> Tally {
    let mut dice = Dice(Random::new(seed));
    let founders = if dice.one_in(5) { 5 } else { 3 };
    let (keeps_letters, has_alarms, has_removals) = (dice.one_in(2), dice.one_in(2), dice.one_in(2));
    let (removals, has_tenants, tenants) = (Removals::default(), seed % 2 == 1, Tenants::default());
    let routes =
        Routes { keeps_letters, has_alarms, has_removals, removals, has_tenants, tenants, known: BTreeMap::new() };
    let mut world = World { doors: AMQP, mutation, ..World::new(dice, founders) };
    (world.oracle.routes, world.oracle.has_transient) = (Some(routes), world.dice.one_in(2));
    if !has_tenants {
        world.oracle.retries = Retries::draw(&mut world.dice);
    }
    world.piece_bytes = world.dice.pick(&[8192, 1 << 20]);
    world.wait_until("all nodes belong to the cluster", |world| world.leader().is_some() && world.are_members_agreed());
    world.declare_routes();
    world.mood = Mood::Busy;
    world.choose_faults();
    (0..BEATS).for_each(|_| world.pass_beat());
    world.set_clocks();
    world.heal();
    world.mood = Mood::Draining;
    world.wait_until("queues have gone with their clients", World::are_queues_vacated);
    world.wait_until("all is at rest", |world| {
        world.is_at_rest() && !world.house(world.leader().unwrap()).unwrap().broker.has_letters_under_way()
    });
    let at = world.leader().unwrap();
    world.take_stock(at);
    if !world.machines[at].drive.is_rotten {
        let broker = &world.house(at).unwrap().broker;
        world.oracle.check_purge_counts(broker, numbers_in(broker, COPIES[0].0).len());
    }
    if world.oracle.routes.as_ref().unwrap().removals.has_doubt() {
        world.oracle.tally.note(Seen::RemovalInDoubt);
    }
    world.oracle.tally
}

/// A client went on with the next leader, although the one before had given it up and deleted its exclusive queue.
#[test]
fn seeds_with_routes_that_have_failed() {
    for seed in [3907, 4525] {
        run_with(seed, Mutation::None);
    }
}

#[test]
fn what_a_cluster_confirmed_survives_whatever_happens_between_its_queues() {
    let count = seed_count().div_ceil(4);
    let tally = run_all(count, |seed| run_with(seed, Mutation::None));
    let mut all = vec![Seen::Letters, Seen::LettersWaited, Seen::RolledBack, Seen::RemovalInDoubt, Seen::KeptOwnQueues];
    all.extend([Seen::Delayed, Seen::Spent]);
    all.extend([false, true].map(|is_purge| Seen::Removed { is_purge }));
    all.extend([false, true].map(|is_across| Seen::Committed { is_across }));
    all.retain(|seen| tally.count(*seen) < count / 10);
    assert!(seed_count() < SEEDS_FOR_ALL || all.is_empty(), "these hardly happen: {all:?}");
}
