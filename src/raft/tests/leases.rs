//! Elections, beats and leases with the times that a server has, in steps of 10 ms. Ways between nodes are as TCP has them: what cannot
//! pass comes later, and in order. No two nodes may speak at once, and one has to when faults are over.

use std::collections::{BTreeMap, VecDeque};
use std::panic;

use super::super::{ALL, Beat, Change, Detector, Node, Past, Status};
use super::mutations::Mutation;
use super::node::{Process, founding};
use super::oracle::Oracle;
use crate::log::memory::MemoryDisk;
use crate::model::random::Random;
use crate::model::seeds;

const STEP_MS: u64 = 10;
const BEAT_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Nothing passes between a node and another one, or several.
    Cut,
    OneWay,
    /// Beats overtake the frames for a node, as they do behind a large one.
    Backlog,
    Kill,
    Crash,
    Pause,
    SlowDisk,
    HandOver,
}

const FAULTS: [Fault; 8] = {
    use Fault::{Backlog, Crash, Cut, HandOver, Kill, OneWay, Pause, SlowDisk};
    [Cut, OneWay, Backlog, Kill, Crash, Pause, SlowDisk, HandOver]
};

enum Sign {
    Greeting(u64),
    Beat(Vec<u8>),
    End(u64),
}

/// From one node to another.
#[derive(Default)]
struct Way {
    signs: VecDeque<Sign>,
    frames: VecDeque<Vec<u8>>,
    closed_until: u64,
    backlog_until: u64,
}

#[derive(Default)]
struct Machine {
    disk: MemoryDisk,
    running: Option<Running>,
    /// It does nothing before, and is not started.
    idle_until: u64,
    slow_until: u64,
}

struct Running {
    process: Process,
    detector: Detector,
    /// Its clock is so far ahead.
    ahead_ms: u64,
    lease: u64,
    /// As it has written it down; 0 is nobody.
    leader: u16,
}

struct World {
    random: Random,
    now: u64,
    machines: BTreeMap<u16, Machine>,
    ways: BTreeMap<(u16, u16), Way>,
    oracle: Oracle,
    mutation: Mutation,
}

impl Running {
    fn leads(&self) -> bool {
        self.process.queues.contains_key(&ALL)
    }

    fn tell(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| match change {
            Change::Gone(node) => self.process.groups.gone(node),
            Change::Back(node, life) => self.process.groups.back(node, life),
        });
    }

    fn hear(&mut self, from: u16, sign: Sign, now: u64) {
        let changes = match sign {
            Sign::Greeting(life) => self.detector.connected(from, life, now),
            Sign::Beat(bytes) => {
                self.detector.hear(from, Beat::read(&bytes).unwrap(), now);
                Vec::new()
            }
            Sign::End(life) => {
                self.detector.disconnected(from, life);
                Vec::from_iter(self.detector.ended(from, life))
            }
        };
        self.tell(changes);
    }
}

impl World {
    /// One of its nodes speaks.
    fn new(seed: u64, mutation: Mutation) -> Self {
        let nodes = 1..=if seed.is_multiple_of(4) { 5 } else { 3 };
        let (random, machines) = (Random::new(seed), nodes.map(|node| (node, Machine::default())).collect());
        let mut world = Self { random, now: 0, machines, ways: BTreeMap::new(), oracle: Oracle::default(), mutation };
        world.pass(2000);
        assert!(world.speaker().is_some());
        world
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random.next_bits() % bound
    }

    fn nodes(&self) -> impl Iterator<Item = u16> + use<> {
        1..=u16::try_from(self.machines.len()).unwrap()
    }

    fn any_node(&mut self) -> u16 {
        1 + u16::try_from(self.below(self.machines.len() as u64)).unwrap()
    }

    fn way(&mut self, from: u16, to: u16) -> &mut Way {
        self.ways.entry((from, to)).or_default()
    }

    /// Also one that is paused: it may wake up at any moment.
    fn speaker(&self) -> Option<u16> {
        let speaks = |it: &Running| it.leads() && self.now + it.ahead_ms < it.lease;
        let all: Vec<u16> =
            self.nodes().filter(|node| self.machines[node].running.as_ref().is_some_and(speaks)).collect();
        assert!(all.len() <= 1, "{all:?} speak at once");
        all.first().copied()
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now += STEP_MS;
            for node in self.nodes() {
                if self.machines[&node].idle_until <= self.now {
                    let running = self.machines.get_mut(&node).unwrap().running.take();
                    let mut running = running.unwrap_or_else(|| self.start(node));
                    self.receive(node, &mut running);
                    self.work(node, &mut running);
                    self.machines.get_mut(&node).unwrap().running = Some(running);
                    self.speaker();
                }
            }
        }
    }

    fn start(&mut self, node: u16) -> Running {
        let (life, ahead_ms) = (self.now * 8 + u64::from(node), 1_000_000 + self.below(1000) * STEP_MS);
        let mut process = Process::start(Node(node), life, &self.machines[&node].disk, Mutation::None);
        process.groups.found(ALL, &founding(&self.nodes().map(Node).collect::<Vec<_>>()));
        let mut detector = Detector::new(node, self.now + ahead_ms);
        for other in self.nodes().filter(|other| *other != node) {
            detector.meet(other);
            process.groups.gone(Node(other));
            let others_life = self.machines[&other].running.as_ref().map(|it| it.process.life);
            for (from, to, life) in [(node, other, Some(life)), (other, node, others_life)] {
                let way = self.way(from, to);
                (way.signs, way.frames) = (life.map(Sign::Greeting).into_iter().collect(), VecDeque::new());
            }
        }
        if self.mutation == Mutation::ForgetsGrantsAtStart {
            detector.forget_grants();
        }
        Running { process, detector, ahead_ms, lease: 0, leader: 0 }
    }

    fn receive(&mut self, node: u16, running: &mut Running) {
        let (now, own_now) = (self.now, self.now + running.ahead_ms);
        for from in self.nodes() {
            let (is_late, way) = (self.below(4) == 0, self.way(from, node));
            if is_late || way.closed_until > now {
                continue;
            }
            way.signs.drain(..).for_each(|sign| running.hear(from, sign, own_now));
            if way.backlog_until <= now {
                way.frames.drain(..).for_each(|frame| running.process.receive(&frame));
            }
        }
    }

    fn work(&mut self, node: u16, running: &mut Running) {
        let (now, leader) = (self.now + running.ahead_ms, running.leader);
        if now.is_multiple_of(BEAT_MS) {
            let changes =
                running.detector.tick(running.leads() || running.process.groups.leader(ALL) == Some(Node(node)), now);
            running.tell(changes);
            running.process.groups.beat();
        }
        if self.machines[&node].slow_until <= self.now {
            let frames = [running.process.end_turn(&mut self.oracle), running.process.write(&mut self.oracle).unwrap()];
            frames.concat().iter().for_each(|frame| self.way(node, frame.to.0).frames.push_back(frame.pieces.concat()));
            while !running.process.questions.is_empty() {
                running.process.ask(0, 1 << 20);
            }
            running.leader = running.process.groups.leader(ALL).map_or(0, |leader| leader.0);
        }
        if self.mutation == Mutation::ForgetsGrants {
            running.detector.forget_grants();
        }
        if now.is_multiple_of(BEAT_MS) || running.leader != leader {
            let status = Status { past: Past::Written, leads: running.leads(), leader: running.leader, is_fresh: true };
            for (to, beat) in running.detector.beats(status, now) {
                self.way(node, to).signs.push_back(Sign::Beat(beat.bytes()));
            }
        }
        running.lease = running.detector.lease(running.process.groups.members(ALL).unwrap(), now);
    }

    fn inflict(&mut self, fault: Fault, node: u16, ms: u64) {
        let other = std::iter::repeat_with(|| self.any_node()).find(|other| *other != node).unwrap();
        let until = self.now + ms;
        let machine = self.machines.get_mut(&node).unwrap();
        match fault {
            Fault::Cut => {
                for other in [other, self.any_node()] {
                    (self.way(node, other).closed_until, self.way(other, node).closed_until) = (until, until);
                }
            }
            Fault::OneWay => self.way(other, node).closed_until = until,
            Fault::Backlog => self.way(node, other).backlog_until = until,
            Fault::Kill | Fault::Crash => {
                let life = machine.running.take().map(|it| it.process.life).filter(|_| fault == Fault::Kill);
                machine.disk.kill();
                machine.idle_until = until;
                self.nodes().for_each(|other| self.way(node, other).signs.extend(life.map(Sign::End)));
            }
            Fault::Pause => machine.idle_until = until,
            Fault::SlowDisk => machine.slow_until = until,
            Fault::HandOver => {
                machine.running.iter_mut().for_each(|it| _ = it.process.groups.transfer(ALL, Node(other)))
            }
        }
    }

    /// Milliseconds until another node speaks than this one.
    fn await_speaker(&mut self, before: u16) -> u64 {
        let begun = self.now;
        while self.speaker().is_none_or(|speaker| speaker == before) {
            assert!(self.now - begun < 30_000, "no node speaks");
            self.pass(STEP_MS);
        }
        self.now - begun
    }
}

/// Milliseconds from the end of all faults until a node speaks.
fn run(seed: u64, mutation: Mutation) -> u64 {
    let mut world = World::new(seed, mutation);
    let mut faults: Vec<Fault> = FAULTS.into_iter().filter(|_| world.below(2) == 0).collect();
    faults.push(Fault::Cut);
    for _ in 0..30 {
        let (fault, any) = (faults[world.below(faults.len() as u64) as usize], world.any_node());
        let node = world.speaker().filter(|_| world.below(3) == 0).unwrap_or(any);
        let ms = world.below(4000) >> (2 * world.below(3));
        world.inflict(fault, node, ms);
        let ms = world.below(1000) >> (2 * world.below(3));
        world.pass(ms);
    }
    world.ways.values_mut().for_each(|way| (way.closed_until, way.backlog_until) = (0, 0));
    world.machines.values_mut().for_each(|machine| (machine.idle_until, machine.slow_until) = (0, 0));
    let waited = world.await_speaker(0);
    // That may have been the last of a lease.
    world.pass(1500);
    waited + world.await_speaker(0)
}

#[test]
fn no_two_nodes_speak_at_once() {
    let mut waits = seeds::run(seeds::asked(super::SEEDS), |seed| run(seed, Mutation::None));
    waits.sort_unstable();
    eprintln!("ms until a node speaks: {:?}", [50, 90, 99, 100].map(|rank| waits[(waits.len() - 1) * rank / 100]));
}

#[test]
fn grants_that_are_forgotten_are_found() {
    for mutation in [Mutation::ForgetsGrants, Mutation::ForgetsGrantsAtStart] {
        let mut failures =
            (0..20_000).filter_map(|seed| Some((seed, panic::catch_unwind(|| run(seed, mutation)).err()?)));
        let (seed, failure) = failures.next().expect("it is not found");
        eprintln!("{mutation:?} is found by seed {seed}");
        assert!(failure.downcast_ref::<String>().is_some_and(|text| text.ends_with("speak at once")));
    }
}

#[test]
fn no_grant_is_waited_for_when_a_leader_hands_over_or_ends() {
    for (seed, fault) in (0..60).zip([Fault::HandOver, Fault::Kill, Fault::Crash].into_iter().cycle()) {
        let mut world = World::new(seed, Mutation::None);
        let leader = world.speaker().unwrap();
        world.inflict(fault, leader, 60_000);
        let waited = world.await_speaker(leader);
        assert!(waited <= if fault == Fault::Crash { 2200 } else { 600 }, "{fault:?}: {waited} ms with seed {seed}");
    }
}
