//! The world: nodes, what is on its way between them, and what goes wrong.

use std::collections::BTreeSet;

use super::super::{Frame, Node, Role};
use super::mutations::Mutation;
use super::node::{Failed, Process, founding};
use super::oracle::{Oracle, Seen};
use crate::log::LogId;
use crate::log::memory::MemoryDisk;
use crate::model::random::Random;

const STEPS: u64 = 3000;
/// Beats after the last fault within which every group works again.
const RECOVERS: usize = 120;

#[derive(Debug)]
struct Machine {
    disk: MemoryDisk,
    process: Option<Process>,
}

/// A frame on its way.
#[derive(Clone, Debug)]
struct Sent {
    from: Node,
    to: Node,
    /// The process it is for.
    life: u64,
    bytes: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) random: Random,
    mutation: Mutation,
    machines: Vec<Machine>,
    logs: Vec<LogId>,
    sent: Vec<Sent>,
    /// From whom nothing comes to whom.
    closed: BTreeSet<(Node, Node)>,
    lives: u64,
    /// The last number that a queue was given.
    serials: u64,
    /// Bytes that a member gets at once of what it lacks.
    piece_bytes: usize,
    /// More stays uncommitted where members catch up slowly.
    wal_bytes_max: u64,
    oracle: Oracle,
}

impl World {
    pub(super) fn new(seed: u64, mutation: Mutation) -> Self {
        let mut random = Random::new(seed);
        let nodes = 3 + random.next_bits() % 3;
        let logs = (0..=random.next_bits() as u16 % 3).map(LogId::of_group).collect();
        let machine = |_| Machine { disk: MemoryDisk::new(), process: None };
        let mut world = Self {
            random,
            mutation,
            machines: (0..nodes).map(machine).collect(),
            logs,
            sent: Vec::new(),
            closed: BTreeSet::new(),
            lives: 0,
            serials: 0,
            // Real logs are many times what is read at once, and these are short.
            piece_bytes: if seed.is_multiple_of(2) { 2048 } else { 1 << 20 },
            wal_bytes_max: if seed.is_multiple_of(2) { 2 << 20 } else { 1 << 20 },
            oracle: Oracle::default(),
        };
        (0..world.machines.len()).for_each(|at| world.start(at));
        for log in world.logs.clone() {
            let count = 1 + world.below(world.machines.len());
            let first = world.below(world.machines.len());
            let nodes: Vec<Node> = (0..count).map(|at| world.node((first + at) % world.machines.len())).collect();
            let members = founding(&nodes);
            for node in &nodes {
                world.turn(usize::from(node.0) - 1, |process| process.groups.found(log, &members));
            }
        }
        // Whoever founded a group knows it for good.
        (0..world.machines.len()).for_each(|at| world.write(at));
        world
    }

    pub(super) fn run(mut self) -> Seen {
        if self.below(4) > 0 {
            (0..8).for_each(|_| self.round());
        }
        for _ in 0..self.random.next_bits() % STEPS {
            self.step();
        }
        self.recover();
        self.compare();
        self.oracle.seen
    }

    fn node(&self, at: usize) -> Node {
        Node(at as u16 + 1)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.next_bits() >> 8) as usize % bound.max(1)
    }

    fn some_log(&mut self) -> LogId {
        let at = self.below(self.logs.len());
        self.logs[at]
    }

    fn start(&mut self, at: usize) {
        self.lives += 1;
        let process = Process::start(self.node(at), self.lives, &self.machines[at].disk, self.mutation);
        for group in process.groups.groups.values() {
            if group.is_alone() {
                // It has proposed that it leads.
                self.oracle.lose(group.log, group.last - 1);
            } else {
                self.oracle.lose_votes(self.node(at), group.log, group.promise.term);
            }
        }
        self.machines[at].process = Some(process);
    }

    /// Something happens in a process, and what comes of it.
    fn turn(&mut self, at: usize, what: impl FnOnce(&mut Process)) {
        let Some(process) = &mut self.machines[at].process else { return };
        what(process);
        let frames = process.end_turn(&mut self.oracle);
        self.send(at, frames);
    }

    fn send(&mut self, at: usize, frames: Vec<Frame>) {
        let Some(process) = &mut self.machines[at].process else { return };
        process.check(&mut self.oracle);
        process.check_wal(self.wal_bytes_max);
        for Frame { to, process: life, pieces } in frames {
            self.sent.push(Sent { from: process.node, to, life, bytes: pieces.concat() });
        }
    }

    fn step(&mut self) {
        let at = self.below(self.machines.len());
        match self.below(100) {
            0..45 => self.deliver(),
            45..58 => self.beat(at),
            58..75 => self.write(at),
            75..86 => {
                let (log, serial) = (self.some_log(), self.serials + 1);
                self.serials = serial;
                let mut random = self.random.clone();
                for at in 0..self.machines.len() {
                    self.turn(at, |process| {
                        if process.has_credit(log) {
                            process.client(log, serial, &mut random);
                        }
                    });
                }
                self.random.next_bits();
            }
            86..91 => self.ask(at),
            91..95 => self.maintain(at),
            95 if self.below(4) == 0 => self.lose_disk(at),
            95 => self.members(),
            96 if self.below(4) == 0 => self.transfer(),
            96 => self.reassign(at),
            97 => self.links(),
            98 => self.end(at),
            _ => self.write(at),
        }
    }

    fn deliver(&mut self) {
        if self.sent.is_empty() {
            return;
        }
        // Mostly in order.
        let count = if self.below(4) == 0 { self.sent.len() } else { 1 };
        let place = self.below(count);
        let sent = if self.below(30) == 0 { self.sent[place].clone() } else { self.sent.remove(place) };
        if self.below(30) > 0 {
            self.receive(&sent);
        }
    }

    fn receive(&mut self, sent: &Sent) {
        let at = usize::from(sent.to.0) - 1;
        let is_there = self.machines[at].process.as_ref().is_some_and(|process| process.life == sent.life);
        if is_there && !self.closed.contains(&(sent.from, sent.to)) {
            self.turn(at, |process| process.receive(&sent.bytes));
        }
    }

    fn beat(&mut self, at: usize) {
        let (me, mut heard) = (self.node(at), Vec::new());
        for (other, machine) in self.machines.iter().enumerate().filter(|(other, _)| *other != at) {
            let node = self.node(other);
            let life = machine.process.as_ref().map(|process| process.life);
            heard.push((node, life.filter(|_| !self.closed.contains(&(node, me)))));
        }
        self.turn(at, |process| process.beat(&heard));
    }

    fn write(&mut self, at: usize) {
        let Some(process) = &mut self.machines[at].process else { return };
        match process.write(&mut self.oracle) {
            Ok(frames) => self.send(at, frames),
            Err(Failed) => panic!("the disk works"),
        }
    }

    fn ask(&mut self, at: usize) {
        let count = self.machines[at].process.as_ref().map_or(0, |process| process.questions.len());
        if count > 0 {
            let (place, bytes_max) = (self.below(count), self.piece_bytes);
            self.turn(at, |process| process.ask(place, bytes_max));
        }
    }

    fn maintain(&mut self, at: usize) {
        let seals = self.below(3) == 0;
        let Some(process) = &mut self.machines[at].process else { return };
        if seals {
            process.seal();
        }
        process.maintain().expect("the disk works");
        process.check(&mut self.oracle);
        process.check_wal(self.wal_bytes_max);
    }

    /// Takes a node into a group, or out of it.
    fn members(&mut self) {
        let log = self.some_log();
        let at = self.below(self.machines.len());
        let node = self.node(at);
        let Some(other) = &self.machines[at].process else { return };
        // Whoever is taken in has nothing left of an earlier time.
        let is_new = !other.groups.groups.contains_key(&log) && other.log.is_forgotten(log) && other.journal.is_empty();
        let adds = self.below(2) == 0;
        for leader in 0..self.machines.len() {
            self.turn(leader, |process| {
                if adds && is_new {
                    process.groups.add(log, node, "");
                } else if !adds && process.groups.members(log).is_some_and(|members| members.voters().count() > 2) {
                    process.groups.remove(log, node);
                }
            });
        }
        self.forget(at);
    }

    /// A member is to vote no more, or may again.
    fn reassign(&mut self, at: usize) {
        let (log, node) = (self.some_log(), self.node(at));
        let to = if self.below(4) == 0 { Role::NonVoter } else { Role::Learner };
        let mut is_done = false;
        for leader in 0..self.machines.len() {
            self.turn(leader, |process| {
                let member = process.groups.members(log).and_then(|members| members.of(node));
                is_done |= member.is_some_and(|member| process.groups.reassign(log, member, to));
            });
        }
        self.oracle.seen.reassigned += u64::from(is_done);
    }

    /// Who does not belong to a group any more drops its log.
    fn forget(&mut self, at: usize) {
        let node = self.node(at);
        for log in self.logs.clone() {
            let committed = self.oracle.committed(log);
            let state = self.oracle.state(log, committed);
            let is_out = state.members.iter().next().is_some() && state.members.of(node).is_none();
            let is_asked = self.machines.iter().flat_map(|machine| &machine.process).any(|process| {
                process.queues.contains_key(&log)
                    && process.groups.members(log).is_some_and(|members| members.of(node).is_some())
            });
            if is_out && !is_asked {
                self.turn(at, |process| process.groups.forget(log));
            }
        }
    }

    fn transfer(&mut self) {
        let log = self.some_log();
        let to = self.below(self.machines.len());
        let to = self.node(to);
        for at in 0..self.machines.len() {
            self.turn(at, |process| _ = process.groups.transfer(log, to));
        }
    }

    fn links(&mut self) {
        let all = self.machines.len();
        let (a, b) = (self.below(all), self.below(all));
        let (a, b) = (self.node(a), self.node(b));
        match self.below(5) {
            0 => self.closed = (1..=all as u16).flat_map(|other| [(a, Node(other)), (Node(other), a)]).collect(),
            1 => _ = self.closed.insert((a, b)),
            2 => self.closed.extend([(a, b), (b, a)]),
            _ => self.closed.clear(),
        }
    }

    /// A process dies, or comes back.
    fn end(&mut self, at: usize) {
        if self.machines[at].process.is_none() {
            return self.start(at);
        }
        if self.below(3) > 0 {
            return;
        }
        let fails = self.below(2) == 0;
        let machine = &mut self.machines[at];
        if let Some(process) = machine.process.as_mut().filter(|_| fails) {
            process.fail_to_write(&machine.disk);
        }
        machine.process = None;
        if self.random.next_bits().is_multiple_of(3) {
            machine.disk.kill()
        } else {
            machine.disk.crash(&mut self.random)
        }
        if self.below(2) == 0 {
            self.start(at);
        }
    }

    /// A disk is replaced by an empty one, at a time when everybody has everything.
    fn lose_disk(&mut self, at: usize) {
        let mut processes = self.machines.iter().flat_map(|machine| &machine.process);
        let can_lose = |process: &Process, log: &LogId| {
            process.groups.members(*log).is_none_or(|members| members.voters().count() > 2)
        };
        let can_lose_all = processes.all(|process| self.logs.iter().all(|log| can_lose(process, log)));
        if self.machines.iter().any(|machine| machine.process.is_none()) || !can_lose_all {
            return;
        }
        self.closed.clear();
        for _ in 0..RECOVERS {
            self.round();
            if self.is_settled() {
                self.machines[at] = Machine { disk: MemoryDisk::new(), process: None };
                self.start(at);
                self.oracle.seen.lost_disks += 1;
                // Nobody else may fail before it is taken in anew.
                (0..RECOVERS).for_each(|_| self.round());
                return;
            }
        }
    }

    /// The faults are over: every group has a leader soon, who commits, and everybody has everything.
    fn recover(&mut self) {
        self.closed.clear();
        for at in 0..self.machines.len() {
            if self.machines[at].process.is_none() {
                self.start(at);
            }
        }
        for beat in 0..RECOVERS {
            (0..self.machines.len()).for_each(|at| self.forget(at));
            self.round();
            if beat > 10 && self.is_settled() {
                return;
            }
        }
        self.tell();
        panic!("the groups do not recover");
    }

    /// A beat in which everything is done that is to be done.
    fn round(&mut self) {
        (0..self.machines.len()).for_each(|at| self.beat(at));
        for _ in 0..3 {
            std::mem::take(&mut self.sent).iter().for_each(|sent| self.receive(sent));
            for at in 0..self.machines.len() {
                self.write(at);
                while self.machines[at].process.as_ref().is_some_and(|process| !process.questions.is_empty()) {
                    self.ask(at);
                }
                self.maintain(at);
            }
        }
    }

    /// Whether all members of all groups have the same, and nothing is left to do.
    fn is_settled(&self) -> bool {
        let processes = || self.machines.iter().flat_map(|machine| &machine.process);
        let is_same = |log: &LogId| {
            let committed = self.oracle.committed(*log);
            let members = &self.oracle.state(*log, committed).members;
            let has_all = |process: &Process| process.log.group(*log).is_some_and(|group| group.commit == committed);
            let mut nodes = processes().filter(|process| process.groups.members(*log).is_some());
            // One more than an odd number may stay a learner.
            let all = members.iter().filter(|(_, role)| *role != Role::NonVoter).count();
            let voters = members.voters().count();
            processes().any(|process| process.queues.contains_key(log))
                && (all == voters || all == voters + 1 && !voters.is_multiple_of(2))
                && nodes.all(has_all)
        };
        processes().all(|process| process.groups.is_idle()) && self.sent.is_empty() && self.logs.iter().all(is_same)
    }

    /// What everybody has, for whoever looks for the reason.
    fn tell(&self) {
        for process in self.machines.iter().flat_map(|machine| &machine.process) {
            eprintln!("{:?}, {} turns to write", process.node, process.journal.len());
            for group in process.groups.groups.values() {
                let known = process.log.group(group.log).map(|known| (known.base, known.last, known.commit));
                eprintln!("  {group:?}\n    log: {known:?}, committed: {}", self.oracle.committed(group.log));
            }
        }
    }

    /// Reads everything that lives everywhere.
    fn compare(&mut self) {
        for process in self.machines.iter().flat_map(|machine| &machine.process) {
            for group in process.groups.groups.keys() {
                let state = self.oracle.state(*group, self.oracle.committed(*group));
                for (log, queue) in &state.queues {
                    let read = process.log.read(*log, 0, u64::MAX).expect("the disk works");
                    assert_eq!(read.reports, []);
                    for (index, term) in &queue.live {
                        let entry = read.entries.iter().find(|entry| entry.head.index == *index);
                        let entry =
                            entry.unwrap_or_else(|| panic!("{:?} cannot read {index} of {log:?}", process.node));
                        assert_eq!(entry.payload[..8], term.to_le_bytes(), "{index} of {log:?} is another one");
                    }
                }
            }
        }
    }
}
