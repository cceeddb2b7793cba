//! Frames on their way between nodes, ways that are closed, and what a node makes of another one's silence.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::faults::Fault;
use super::links::Link;
use super::tally::Seen;
use super::{World, node, place};
use crate::broker::Letter;
use crate::log::{Log, LogId, Replicas};
use crate::raft::link::Sender;
use crate::raft::{Beat, Change, Frame, Past, Status};

/// So much time passes for the detector in a beat. Like all patience here its own is shorter than a server's, so that short histories reach it.
const DETECTOR_BEAT_MS: u64 = 400;

#[derive(Default)]
pub(super) struct Network {
    flying: Vec<Flying>,
    pub(super) barriers: Vec<Barrier>,
    /// In place of what is flying: the connections from one node to another, and what the next one begins with.
    pub(super) links: BTreeMap<(usize, usize), Link>,
    pub(super) left_over: BTreeMap<(usize, usize), Sender>,
}

#[derive(Clone)]
struct Flying {
    from: usize,
    to: usize,
    /// Not before this beat.
    due: u64,
    bytes: Bytes,
}

/// The other members at a node's last beat, with the logs that it could ask for what is damaged in its own.
#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours(pub(super) Arc<Mutex<BTreeMap<u16, Option<Weak<Log>>>>>);

impl Replicas for Neighbours {
    fn there(&self) -> Vec<u16> {
        self.0.lock().iter().filter(|(_, log)| log.is_some()).map(|(node, _)| *node).collect()
    }

    fn are_all(&self, nodes: &[u16]) -> bool {
        self.0.lock().keys().all(|node| nodes.contains(node))
    }

    fn excerpt(&self, node: u16, log: LogId, first: u64) -> Option<Bytes> {
        Some(self.0.lock().get(&node)?.as_ref()?.upgrade()?.excerpt(log, first))
    }

    fn predecessor(&self, entry: &crate::log::Stored) -> Option<u64> {
        crate::broker::chunk_before(entry)
    }
}

/// Nothing comes from one node to another.
pub(super) struct Barrier {
    pub(super) way: (usize, usize),
    pub(super) until: u64,
    /// It is closed for so many beats, and open for as many, in turns.
    pub(super) period: u64,
}

impl Network {
    /// A process begins: what was for the one before, or from it, reaches nobody.
    pub(super) fn reset(&mut self, at: usize) {
        self.flying.retain(|flying| flying.from != at && flying.to != at);
    }
}

impl World {
    pub(super) fn is_open(&self, from: usize, to: usize) -> bool {
        let closes =
            |it: &Barrier| it.way == (from, to) && self.beat < it.until && (self.beat / it.period).is_multiple_of(2);
        !self.network.barriers.iter().any(closes)
    }

    /// Whether two nodes can speak with each other.
    pub(super) fn are_linked(&self, a: usize, b: usize) -> bool {
        self.is_awake(a) && self.is_awake(b) && self.is_open(a, b) && self.is_open(b, a)
    }

    pub(super) fn send(&mut self, from: usize, frame: &Frame) {
        let (to, bytes) = (place(frame.to), frame.pieces.concat().into());
        let is_there = self.machines[to].process.as_ref().is_some_and(|process| process.life == frame.process);
        if !is_there || !self.is_open(from, to) || self.befalls(Fault::LostFrame) {
            return;
        }
        let mut flying = Flying { from, to, due: self.beat, bytes };
        if self.befalls(Fault::DoubledFrame) {
            self.network.flying.push(Flying { due: self.beat + self.dice.up_to(8) - 1, ..flying.clone() });
        }
        if self.befalls(Fault::DelayedFrame) {
            flying.due += self.dice.up_to(12);
        }
        let ahead = self.network.flying.iter().position(|other| (other.from, other.to) == (from, to));
        match ahead.filter(|_| self.befalls(Fault::OvertakingFrame)) {
            Some(ahead) => self.network.flying.insert(ahead, flying),
            None => self.network.flying.push(flying),
        }
    }

    /// A node gets some of the frames that are due.
    pub(super) fn receive(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        let due = self.network.flying.extract_if(.., |flying| flying.to == at && flying.due <= self.beat);
        due.take(1 + self.dice.below(12)).for_each(|flying| process.journal.tell(Letter::Frame(flying.bytes)));
    }

    pub(super) fn detector_ms(&self) -> u64 {
        self.beat * DETECTOR_BEAT_MS
    }

    /// A node looks who is there, and tells the others that it is.
    pub(super) fn detect(&mut self, at: usize) {
        if self.has_links {
            self.connect(at);
        }
        let (now, process) = (self.detector_ms(), self.process_mut(at));
        let changes = process.detector.tick(process.term().is_some() || process.view.leader == Some(node(at)), now);
        self.note_changes(at, changes);
        let process = self.process_mut(at);
        for (other, absence) in process.absences.iter_mut().enumerate().filter(|(other, _)| *other != at) {
            *absence = process.detector.process_of(node(other).0).map_or(*absence + 1, |_| 0);
        }
        let (life, leader) = (process.life, process.view.leader.map_or(0, |leader| leader.0));
        let status = Status { past: Past::of(&process.log), leads: process.is_open(), leader, is_fresh: false };
        for (to, beat) in process.detector.beats(status, now) {
            let to = place(crate::raft::Node(to));
            if self.has_links {
                self.beat_on_link(at, to, &beat);
                continue;
            }
            if !self.is_awake(to) || !self.is_open(at, to) {
                continue;
            }
            let (from, detector) = (node(at).0, &mut self.process_mut(to).detector);
            let changes =
                if detector.is_replaced(from, life) { detector.connected(from, life, now) } else { Vec::new() };
            detector.hear(from, Beat::read(&beat.bytes()).unwrap(), now);
            self.note_changes(to, changes);
        }
    }

    /// A node finds that nobody listens any more where a process of another one was.
    pub(super) fn note_end(&mut self, at: usize, other: usize, life: u64) {
        let detector = &mut self.process_mut(at).detector;
        detector.disconnected(node(other).0, life);
        let change = detector.ended(node(other).0, life);
        self.note_changes(at, change);
    }

    pub(super) fn note_changes(&self, at: usize, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            self.process(at).journal.tell(match change {
                Change::Gone(node) => Letter::Gone(node),
                Change::Back(node, life) => Letter::Back(node, life),
            });
        }
    }

    fn befalls(&mut self, fault: Fault) -> bool {
        let does = self.dice.one_in(30) && self.faults.contains(&fault);
        if does {
            self.oracle.tally.note(Seen::Fault(fault));
        }
        does
    }
}
