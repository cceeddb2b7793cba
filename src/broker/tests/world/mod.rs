//! The broker but its sockets, tasks and threads, in a world of its own: a clock, a disk, clients, faults, and an oracle
//! that knows what must be there afterwards.
//!
//! Whatever happens beside something else in a running broker is a step here: a client's batch for the shards, a turn, a
//! piece of what a turn left (the envelopes for one other shard, the batch for the log), what the journal takes, writes,
//! lets go, a read, a piece of maintenance, a tick. Their order follows from a seed. Between any two the power may fail or
//! the process be killed, or everything comes to rest and the broker is stopped. After the last life all queues are
//! emptied and everything is counted.

mod clock;
mod faults;
mod mutations;
mod node;
mod oracle;
mod scripts;
mod workload;

use std::panic;
use std::sync::Arc;

use super::super::Broker;
use super::{define_guest, settings};
use crate::log::memory::MemoryDisk;
use crate::log::{Keeping, Options, SyncMode};
use crate::model::ids::Timestamp;
use crate::model::random::Random;
use crate::model::seeds;
use clock::Clock;
use faults::End;
use mutations::Mutation;
use node::{Failed, Node};
use oracle::Oracle;
use workload::{COMES_AND_GOES, QUEUES};

/// Steps in a life, at most.
const STEPS: usize = 400;
const LIVES: usize = 3;
/// Files of which next to nothing lives become part of segments too, so that it happens often.
const KEEPING: Keeping = Keeping { share_min: 2, stretch_min: 200, batch_min: 0 };
const OPTIONS: Options = Options {
    sync: SyncMode::Always,
    wal_file_bytes: 64 * 1024,
    reserve_bytes: 0,
    segment_bytes: 256 * 1024,
    stream_bytes: 32 * 1024,
    keeping: KEEPING,
};

struct World {
    random: Random,
    clock: Clock,
    disk: MemoryDisk,
    oracle: Oracle,
    mutation: Mutation,
    /// Whatever clients do waits in the mailboxes of the shards; otherwise some of it does.
    is_busy: bool,
    /// Memory is short now and then: dead letters for several queues wait.
    has_alarms: bool,
    /// The message to tell of; 0 is what concerns all of them.
    watched: Option<u64>,
}

impl World {
    fn new(seed: u64, mutation: Mutation) -> Self {
        Self {
            random: Random::new(seed),
            clock: Clock::new(),
            disk: MemoryDisk::default(),
            oracle: Oracle::new(),
            mutation,
            is_busy: false,
            has_alarms: false,
            watched: std::env::var("WARREN_WATCH").ok().and_then(|number| number.parse().ok()),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.next_bits() % bound as u64).unwrap()
    }

    /// Tells what happens to one message, for finding out why a seed fails: WARREN_WATCH=number.
    fn watch(&self, number: u64, what: &dyn std::fmt::Debug) {
        if self.watched.is_some_and(|watched| number == 0 || watched == number) {
            eprintln!("life {} time {}: message {number}: {what:?}", self.oracle.life, self.clock.now().0);
        }
    }
}

fn open(disk: &MemoryDisk, shards: u16, now: Timestamp) -> Arc<Broker> {
    let mut settings = settings(shards);
    settings.memory_budget = 20_000;
    let broker = Broker::open(settings, Arc::new(disk.clone()), OPTIONS, now).unwrap();
    if broker.is_new() {
        define_guest(&broker);
        broker.store_definitions().unwrap();
    }
    broker
}

fn run(seed: u64, shards: u16, mutation: Mutation) {
    let mut world = World { has_alarms: seed.is_multiple_of(5), ..World::new(seed, mutation) };
    for life in 0..LIVES {
        let broker = open(&world.disk, shards, world.clock.now());
        broker.common.wide_letters.begin_at(2);
        // With a third of the seeds most dead letters wait for a later turn, or all of them.
        if seed.is_multiple_of(3) {
            broker.shards.iter().for_each(|cell| cell.state.lock().route_at_most(life));
        }
        live(&mut world, &broker, life);
    }
    take_stock(&mut world, shards);
}

/// The last life: everything is taken out of the queues and counted.
fn take_stock(world: &mut World, shards: u16) {
    let broker = open(&world.disk, shards, world.clock.now());
    let mut node = Node::new(world, &broker);
    node.begin();
    node.rest();
    node.drain();
    node.world.oracle.check();
}

/// A life of the broker.
fn live(world: &mut World, broker: &Arc<Broker>, life: usize) {
    let steps = world.below(STEPS);
    let mut end = world.end();
    let mut node = Node::new(world, broker);
    if life == 0 {
        node.declare_everything();
    }
    node.begin();
    for _ in 0..steps {
        if let Err(Failed) = node.step() {
            end = if end == End::Stop { End::Crash } else { end };
            break;
        }
    }
    if end == End::Stop {
        node.stop();
    }
    drop(node);
    world.lose(end);
    world.oracle.end_life();
}

impl Node<'_> {
    /// What was declared is there.
    fn begin(&mut self) {
        for name in QUEUES {
            let id = self.queue(name).unwrap_or_else(|| panic!("{name} was declared"));
            assert_eq!(self.world.oracle.names.get(&id), Some(&name), "the queue is the same one");
        }
        let comes = self.queue(COMES_AND_GOES).is_some();
        self.world.oracle.begin_life(comes);
    }
}

/// One to four shards.
fn shards_of(seed: u64) -> u16 {
    1 + u16::try_from(seed % 4).unwrap()
}

#[test]
fn what_was_confirmed_survives_whatever_happens() {
    seeds::run(seeds::asked(10_000), |seed| run(seed, shards_of(seed), Mutation::None));
}

/// Whether one of some seeds finds the fault.
fn finds(mutation: Mutation) -> bool {
    (0..400).any(|seed| panic::catch_unwind(|| run(seed, shards_of(seed), mutation)).is_err())
}

#[test]
fn confirms_that_wait_for_nothing_are_found() {
    assert!(finds(Mutation::ConfirmEarly));
}

#[test]
fn deliveries_that_wait_for_nothing_are_found() {
    assert!(finds(Mutation::DeliverEarly));
}

#[test]
fn sources_that_are_settled_early_are_found() {
    assert!(finds(Mutation::SettleEarly));
}

#[test]
fn stops_that_do_not_wait_for_letters_are_found() {
    assert!(finds(Mutation::StopEarly));
}
