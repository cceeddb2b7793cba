//! Connections between nodes as a server has them, and histories in which all frames and beats cross those: as bytes, in parts, under
//! credit. What is lost for want of credit, or with a connection, groups have to send again. Half of the messages are not persistent here.

use std::collections::VecDeque;

use bytes::Bytes;

use super::faults::Fault;
use super::mutations::Mutation;
use super::tally::{Seen, Tally};
use super::{AMQP, BEATS, BOTH, Dice, Mood, SEEDS_FOR_ALL, World, node, place, run_all, seed_count, watch};
use crate::broker::Letter;
use crate::model::random::Random;
use crate::raft::link::{BEAT, GROUPS, Receiver, Sender};
use crate::raft::{Beat, Frame};

/// Like the logs here, both are far smaller than what servers have.
const PART_BYTES: usize = 200;
const CREDITS: [usize; 3] = [4 * 1024, 8 * 1024, 64 * 1024];
/// Bytes that the sockets at both ends hold.
const SOCKET_BYTES: usize = 2000;
/// Beats of silence after which a connection is given up.
const TIMEOUT: u64 = 12;

/// From one process to another.
pub(super) struct Link {
    lives: (u64, u64),
    sender: Sender,
    /// Written, and not read yet.
    socket: Vec<u8>,
    receiver: Receiver,
    /// The frames of groups that were sent and have not come, to compare those with that do.
    expected: VecDeque<Bytes>,
    /// The beat at which something came last.
    heard: u64,
    /// Until this beat few bytes cross.
    slow_until: u64,
}

impl Link {
    /// So many bytes cross, or all that wait. The frames that are whole then.
    fn carry(&mut self, mut bytes: usize, beat: u64) -> Vec<(u8, Bytes)> {
        let (mut frames, mut pieces) = (Vec::new(), Vec::new());
        loop {
            while self.socket.len() < SOCKET_BYTES && self.sender.take(PART_BYTES, &mut pieces).is_some() {
                pieces.drain(..).for_each(|piece| self.socket.extend_from_slice(&piece));
            }
            let read = self.socket.drain(..bytes.min(self.socket.len()));
            let mut input = read.as_slice();
            if input.is_empty() {
                return frames;
            }
            (bytes, self.heard) = (bytes - input.len(), beat);
            frames.extend(std::iter::from_fn(|| self.receiver.receive(&mut input).unwrap()));
        }
    }

    /// Whether a frame of groups was sent, and has not been taken wholly for the socket.
    fn is_busy(&self) -> bool {
        self.sender.frames() > 0
    }
}

impl World {
    /// A beat passes: a node gives up connections that are silent, and makes those that it lacks.
    pub(super) fn connect(&mut self, at: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != at) {
            if self.network.links.get(&(other, at)).is_some_and(|link| link.heard + TIMEOUT <= self.beat) {
                self.oracle.tally.note(Seen::LinkTimedOut);
                self.disconnect(other, at);
            }
            if self.network.links.contains_key(&(at, other)) || !self.are_linked(at, other) {
                continue;
            }
            let left = self.network.left_over.remove(&(at, other));
            let link = Link {
                lives: (self.process(at).life, self.process(other).life),
                sender: left.unwrap_or_else(|| Sender::new(self.dice.pick(&CREDITS))),
                socket: Vec::new(),
                receiver: Receiver::default(),
                expected: VecDeque::new(),
                heard: self.beat,
                slow_until: 0,
            };
            let now = self.detector_ms();
            let changes = self.process_mut(other).detector.connected(node(at).0, link.lives.0, now);
            self.note_changes(other, changes);
            self.network.links.insert((at, other), link);
        }
    }

    /// A connection ends, with all that is on its way.
    fn disconnect(&mut self, from: usize, to: usize) {
        let Some(Link { lives, mut sender, expected, .. }) = self.network.links.remove(&(from, to)) else { return };
        watch(0, &(self.beat, from, "has no connection to", to, "and loses", expected.len()));
        if !expected.is_empty() {
            self.oracle.tally.note(Seen::LostWithLink);
        }
        if self.mutation != Mutation::SendsTheRestOfAFrame {
            sender.clear();
        }
        self.network.left_over.insert((from, to), sender);
        self.machines[to].process.iter_mut().for_each(|it| it.detector.disconnected(node(from).0, lives.0));
    }

    /// All connections of a node end.
    pub(super) fn disconnect_all(&mut self, at: usize) {
        for other in 0..self.machines.len() {
            self.disconnect(at, other);
            self.disconnect(other, at);
        }
    }

    pub(super) fn send_on_link(&mut self, from: usize, Frame { to, process, pieces }: Frame) {
        let link = self.network.links.get_mut(&(from, place(to)));
        let Some(link) = link.filter(|link| link.lives.1 == process) else { return };
        let bytes = pieces.concat().into();
        if link.sender.send(pieces) {
            link.expected.push_back(bytes);
        } else {
            self.oracle.tally.note(Seen::NoCredit);
        }
    }

    pub(super) fn beat_on_link(&mut self, from: usize, to: usize, beat: &Beat) {
        let Some(link) = self.network.links.get_mut(&(from, to)) else { return };
        if link.is_busy() {
            self.oracle.tally.note(Seen::BeatWentAhead);
        }
        link.sender.send_beat(beat);
    }

    /// A node reads some of what others send.
    pub(super) fn read_links(&mut self, at: usize) {
        for from in 0..self.machines.len() {
            let is_open = self.is_open(from, at);
            let Some(link) = self.network.links.get_mut(&(from, at)).filter(|_| is_open) else { continue };
            let bytes = self.dice.below(if link.slow_until > self.beat { 400 } else { 40_000 });
            for (kind, body) in link.carry(bytes, self.beat) {
                self.hear_frame((from, at), kind, body);
            }
        }
    }

    fn hear_frame(&mut self, (from, at): (usize, usize), kind: u8, body: Bytes) {
        if kind == GROUPS {
            let sent = self.network.links.get_mut(&(from, at)).unwrap().expected.pop_front();
            assert!(sent.as_ref() == Some(&body), "a frame from {from} to {at} is not the next that was sent");
            return self.process(at).journal.tell(Letter::Frame(body));
        }
        assert_eq!(kind, BEAT);
        let (beat, now) = (Beat::read(&body).unwrap(), self.detector_ms());
        self.network.links.get_mut(&(at, from)).into_iter().for_each(|link| link.sender.hear_beat(&beat, now));
        self.process_mut(at).detector.hear(node(from).0, beat, now);
    }

    /// Resets or slows a connection of a node, or all of them.
    pub(super) fn trouble_links(&mut self, fault: Fault, at: usize, until: u64) {
        let other = self.dice.below(2 * self.machines.len());
        let is_meant = |(from, to): &(usize, usize)| {
            [*from, *to].contains(&at) && (other >= self.machines.len() || [*from, *to].contains(&other))
        };
        for (from, to) in self.network.links.keys().copied().filter(is_meant).collect::<Vec<_>>() {
            match fault {
                Fault::ResetLink => self.disconnect(from, to),
                _ => self.network.links.get_mut(&(from, to)).unwrap().slow_until = until,
            }
        }
    }
}

pub(super) fn run_with(seed: u64, mutation: Mutation) -> Tally {
    let mut dice = Dice(Random::new(seed));
    let (founders, doors) = (if dice.one_in(5) { 5 } else { 3 }, dice.pick(&[AMQP, AMQP, BOTH]));
    let mut world = World { doors, mutation, mood: Mood::Busy, has_links: true, ..World::new(dice, founders) };
    world.oracle.has_transient = true;
    world.piece_bytes = world.dice.pick(&[2048, 1 << 20]);
    world.wait_until("the cluster begins", |world| world.leader().is_some());
    world.choose_faults();
    world.faults.extend([Fault::OF_LINKS; 3].concat());
    (0..BEATS).for_each(|_| world.pass_beat());
    world.drain();
    world.oracle.tally
}

#[test]
fn what_a_cluster_confirmed_survives_whatever_happens_to_its_links() {
    let count = seed_count().div_ceil(4);
    let tally = run_all(count, |seed| run_with(seed, Mutation::None));
    let mut all =
        vec![Seen::NoCredit, Seen::LostWithLink, Seen::LinkTimedOut, Seen::BeatWentAhead, Seen::FilledFromSegments];
    all.extend(Fault::OF_LINKS.map(Seen::Fault));
    all.retain(|seen| tally.count(*seen) < count / 10);
    assert!(seed_count() < SEEDS_FOR_ALL || all.is_empty(), "these hardly happen: {all:?}");
}
