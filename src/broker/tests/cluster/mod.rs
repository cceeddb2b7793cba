//! Several nodes, each with a broker on its disk, a network and clients, in a world that follows from a seed. A history has faults
//! while clients work, then none: in a bounded time all nodes have to be alike and all queues empty. The oracle judges what clients
//! hear and what logs have as it happens.
//!
//! What `src/server/cluster` does with tasks and sockets is done here in steps, by `machine`, `network`, `links`, `house`, `stand_in` and `guest`.

mod audit;
mod chronicle;
mod client;
mod faults;
mod guest;
mod house;
mod links;
mod losses;
mod machine;
mod mutations;
mod network;
mod oracle;
mod removals;
mod retries;
mod routes;
mod scripts;
mod stand_in;
mod streamer;
mod tally;
mod tenants;

use std::sync::LazyLock;

use crate::log::{Keeping, Options, SyncMode};
use crate::model::random::Random;
use crate::model::seeds;
use crate::raft::Node;

use faults::Fault;
use guest::Door;
use machine::Machine;
use mutations::Mutation;
use network::Network;
use oracle::{Number, Oracle};
use tally::Tally;

const SEEDS: u64 = 2000;
/// So many seeds have everything that can happen.
const SEEDS_FOR_ALL: u64 = 1000;
const BEAT_MS: u64 = 100;
/// Beats with faults.
const BEATS: u64 = 80;
/// Steps of each machine in a beat, on the average.
const STEPS: usize = 14;
/// Beats in which everything has come to rest once there are no faults.
const PATIENCE: u64 = 300;
const AMQP: &[Door] = &[Door::Amqp];
const BOTH: &[Door] = &[Door::Amqp, Door::Streams];

struct World {
    dice: Dice,
    beat: u64,
    options: Options,
    /// Bytes that a node gets at once of what it lacks.
    piece_bytes: usize,
    /// How often the power fails at a node that has lost its disk, soon after it has got something.
    relapses: u8,
    /// The process of a node that is deposed ends, as it does beside nodes of earlier releases.
    begins_anew: bool,
    /// Nodes that know of no leader have stand-ins, and some clients mostly read.
    has_stand_ins: bool,
    /// Frames cross connections, where otherwise each fares by itself.
    has_links: bool,
    machines: Vec<Machine>,
    /// So many of them begin the cluster.
    founders: usize,
    network: Network,
    /// Those that can happen. Each seed has some kinds only: all at once would hide each other.
    faults: Vec<Fault>,
    /// The proposal with the members of whom a leader was last told to change one.
    reassigned: Option<u64>,
    doors: &'static [Door],
    mood: Mood,
    lives: u64,
    oracle: Oracle,
    mutation: Mutation,
}

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mood {
    /// What a script tells them.
    Idle,
    Busy,
    /// The same, but they do little else than read streams.
    Reading,
    /// They take out all there is.
    Draining,
}

struct Dice(Random);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.0.next_bits() % bound as u64).unwrap()
    }

    fn up_to(&mut self, highest: u64) -> u64 {
        1 + self.0.next_bits() % highest
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

impl World {
    /// Machines of which none runs yet: the founders, and one that may join.
    fn new(mut dice: Dice, founders: usize) -> Self {
        let keeping = Keeping { share_min: dice.pick(&[2, 75, 75]), stretch_min: 200, batch_min: 0 };
        let wal_file_bytes = dice.pick(&[32, 64, 64]) * 1024;
        let mut machines: Vec<Machine> = (0..=founders).map(|_| Machine::new()).collect();
        machines[founders].is_retired = true;
        Self {
            dice,
            beat: 0,
            options: Options {
                sync: SyncMode::Always,
                wal_file_bytes,
                segment_bytes: 128 * 1024,
                stream_bytes: wal_file_bytes / 16,
                keeping,
                reserve_bytes: if wal_file_bytes == 32 * 1024 { 2 * wal_file_bytes } else { 0 },
            },
            piece_bytes: 1 << 20,
            relapses: 0,
            begins_anew: false,
            has_stand_ins: false,
            has_links: false,
            machines,
            founders,
            network: Network::default(),
            faults: Vec::new(),
            reassigned: None,
            doors: AMQP,
            mood: Mood::Idle,
            lives: 0,
            oracle: Oracle::default(),
            mutation: Mutation::None,
        }
    }

    /// 100 ms pass, in which machines do their things in any order.
    fn pass_beat(&mut self) {
        self.beat += 1;
        (0..self.machines.len()).for_each(|at| self.tick(at));
        self.read_clocks();
        let steps = STEPS * self.machines.len();
        for _ in 0..steps {
            if !self.faults.is_empty() && self.dice.one_in(7 * steps) {
                self.strike();
                self.read_clocks();
            }
            let at = self.dice.below(self.machines.len());
            if !self.is_awake(at) {
                continue;
            }
            match self.dice.below(12) {
                0..=2 if self.has_links => self.read_links(at),
                0..=2 => self.receive(at),
                3 | 4 => self.write(at),
                5 | 6 => self.maintain(at),
                7 | 8 if self.process(at).stand_in.is_some() => self.serve_by_stand_in(at),
                7 | 8 => self.serve(at),
                _ => self.attend(at),
            }
        }
    }

    fn wait_until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let until = self.beat + PATIENCE;
        while !is_so(self) {
            assert!(self.beat < until, "it takes too long until {what}:\n{:#?}", self.machines);
            self.pass_beat();
        }
    }

    /// Faults end, and everything has to come out and to rest.
    fn drain(&mut self) {
        watch(0, &"faults end");
        self.heal();
        self.mood = Mood::Draining;
        self.wait_until("all is at rest", Self::is_at_rest);
        self.wait_until("clients of the stream protocol have all", Self::are_streamers_content);
        self.wait_until("each group has one active member", Self::are_groups_served);
        self.check_rest();
    }
}

/// Clients of the stream protocol take time, so only some histories have them.
fn run(seed: u64) -> Tally {
    run_with(seed, if seed.is_multiple_of(3) { BOTH } else { AMQP }, Mutation::None)
}

fn run_with(seed: u64, doors: &'static [Door], mutation: Mutation) -> Tally {
    let mut dice = Dice(Random::new(seed));
    let founders = if dice.one_in(5) { 5 } else { 3 };
    let mut world = World { doors, mutation, mood: Mood::Busy, ..World::new(dice, founders) };
    // Real logs are many times what is read at once, and these are short.
    if (4..=8).contains(&(seed % 10)) {
        world.piece_bytes = 2048;
    }
    // A node is filled in a few beats: other faults seldom hit those.
    if matches!(seed % 10, 4 | 5 | 8) {
        world.relapses = 2;
    }
    world.begins_anew = seed.is_multiple_of(7);
    if world.dice.one_in(4) {
        world.be_alone();
    }
    if !world.dice.one_in(8) {
        world.wait_until("the cluster begins", |world| world.leader().is_some());
    }
    world.choose_faults();
    (0..BEATS).for_each(|_| world.pass_beat());
    world.drain();
    world.oracle.tally
}

/// Tells what happens to nodes (0) and to one message, for finding out why a seed fails: WARREN_WATCH=number.
fn watch(number: Number, what: &dyn std::fmt::Debug) {
    static WATCHED: LazyLock<Option<Number>> = LazyLock::new(|| seeds::variable("WARREN_WATCH"));
    if WATCHED.is_some_and(|watched| number == 0 || watched == number) {
        eprintln!("{number}: {what:?}");
    }
}

fn node(at: usize) -> Node {
    Node(u16::try_from(at + 1).unwrap())
}

fn place(node: Node) -> usize {
    usize::from(node.0) - 1
}

/// How many seeds are asked for.
fn seed_count() -> u64 {
    seeds::asked(SEEDS)
}

/// What has happened in so many histories, of which none may fail.
fn run_all(count: u64, run: fn(u64) -> Tally) -> Tally {
    let mut tally = Tally::default();
    seeds::run(count, |seed| tally.add(&run(seed)));
    eprintln!("{tally:?}");
    tally
}

#[test]
fn what_a_cluster_confirmed_survives_whatever_happens() {
    let tally = run_all(seed_count(), run);
    if seed_count() >= SEEDS_FOR_ALL {
        tally.check(seed_count());
    }
}

#[test]
fn a_seed_is_the_same_history_every_time() {
    (0..20).for_each(|seed| assert_eq!(run(seed), run(seed), "seed {seed}"));
}

/// Of long runs: a damaged node voted; a reader of the last chunk passed over messages with the next leader; a damaged
/// founder led alone (three); the client of a node that had led went on with the next one; a WAL file
/// whose entries did not ascend was kept, and then called damaged; a node that was filled never got some entries; one committed
/// what an earlier leader had left; a founder that was filled up to where it had been alone led (two); a node whose
/// damaged log ended there kept it; a leader could not fill the voter that it needed.
#[test]
fn seeds_that_have_failed() {
    let (first, later) = ([109_840, 116_633, 118_113, 124_762, 134_750], [2_006_821, 2_023_649, 2_111_179]);
    for seed in first.into_iter().chain(later).chain([4_182_367, 4_047_626, 4_091_501, 5_009_720, 4_016_370]) {
        run_with(seed, AMQP, Mutation::None);
    }
}
