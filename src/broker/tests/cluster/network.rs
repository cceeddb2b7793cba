//! Frames on their way between nodes, ways that are closed, and what a node makes of another one's silence.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::faults::Fault;
use super::tally::Seen;
use super::{World, node, place};
use crate::broker::Letter;
use crate::log::{Log, LogId, Replicas};
use crate::raft::Frame;

/// Beats of silence until a node is gone. Like all patience here it is shorter than a server's, so that short histories reach it.
const SILENCE: u64 = 3;

#[derive(Default)]
pub(super) struct Network {
    flying: Vec<Flying>,
    pub(super) barriers: Vec<Barrier>,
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
}

/// Nothing comes from one node to another.
pub(super) struct Barrier {
    pub(super) way: (usize, usize),
    pub(super) until: u64,
    /// It is closed for so many beats, and open for as many, in turns.
    pub(super) period: u64,
}

/// What a process knows of another node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    /// Of the process that is there.
    pub(super) life: Option<u64>,
    pub(super) silence: u64,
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

    /// A node looks who is there. One that leads has to be heard as well.
    pub(super) fn detect(&mut self, at: usize) {
        let leads = self.process(at).term().is_some();
        for other in (0..self.machines.len()).filter(|other| *other != at) {
            let is_heard = self.is_awake(other) && self.is_open(other, at) && (!leads || self.is_open(at, other));
            let life = is_heard.then(|| self.process(other).life);
            let peer = &mut self.process_mut(at).peers[other];
            peer.silence = if is_heard { 0 } else { peer.silence + 1 };
            if is_heard || peer.silence >= SILENCE {
                self.note_peer(at, other, life);
            }
        }
    }

    pub(super) fn note_peer(&mut self, at: usize, other: usize, life: Option<u64>) {
        let process = self.process_mut(at);
        let before = std::mem::replace(&mut process.peers[other].life, life);
        if before != life {
            let letters = [before.map(|_| Letter::Gone(node(other))), life.map(|life| Letter::Back(node(other), life))];
            letters.into_iter().flatten().for_each(|letter| process.journal.tell(letter));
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
