//! What must be true of all nodes together, as of the proposals that were ever made.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::super::{Members, Node};
use crate::log::batch::LogChange;
use crate::log::{Log, LogId, Position};

/// What the logs of a group should be after a proposal.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) queues: BTreeMap<LogId, Queue>,
    pub(super) members: Members,
    gone: BTreeSet<LogId>,
}

/// What one log should be.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    /// With the terms of the proposals that had them.
    pub(super) live: BTreeMap<u64, u64>,
    pub(super) next: u64,
    pub(super) delivered: u64,
}

#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// Who has had proposals of a term.
    writers: BTreeMap<(LogId, u64), BTreeSet<Node>>,
    made: BTreeMap<(LogId, Position), Vec<LogChange>>,
    committed: BTreeMap<LogId, Vec<(u64, Rc<State>)>>,
    leaders: BTreeMap<(LogId, u64), Node>,
    /// Who had entries before their proposals: up to where that may show.
    ahead: BTreeMap<(Node, LogId), u64>,
    /// How often what is rare has happened.
    pub(super) seen: Seen,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub(super) committed: u64,
    pub(super) cut: u64,
    pub(super) staged: u64,
    pub(super) deaths: u64,
    pub(super) installed: u64,
    pub(super) members: u64,
    pub(super) lost_disks: u64,
    pub(super) reassigned: u64,
}

impl Oracle {
    /// A proposal is the same wherever it is written.
    pub(super) fn note(&mut self, node: Node, changes: &[LogChange]) {
        let mut at = 0;
        while let Some(change) = changes.get(at) {
            at += 1;
            if let LogChange::Proposed(proposed) = change {
                let own = &changes[at..at + proposed.changes];
                at += proposed.changes;
                self.writers.entry((proposed.log, proposed.position.term)).or_default().insert(node);
                let known = self.made.entry((proposed.log, proposed.position)).or_insert_with(|| own.to_vec());
                assert_eq!(known, own, "{:?} of {:?} is two proposals", proposed.position, proposed.log);
                continue;
            }
            self.seen.cut += u64::from(matches!(change, LogChange::Cut { .. }));
            self.seen.staged += u64::from(matches!(change, LogChange::Appended { .. }));
            self.seen.installed += u64::from(matches!(change, LogChange::Installed { .. }));
            self.seen.deaths += u64::from(matches!(change, LogChange::Settled { .. }));
            if let LogChange::Appended { log, .. } | LogChange::Settled { log, .. } | LogChange::Installed { log, .. } =
                change
            {
                let group = log.group();
                self.ahead.insert((node, group), self.committed(group));
            }
        }
    }

    /// A disk knows of no term behind this one. The only voter leads before its vote is written, and may do so again in the same term:
    /// if no other node has got anything of it.
    pub(super) fn lose_votes(&mut self, node: Node, log: LogId, term: u64) {
        let is_unseen = |later: u64| later > term && self.writers[&(log, later)].iter().eq([&node]);
        self.made.retain(|(group, position), _| *group != log || !is_unseen(position.term));
    }

    /// Proposals behind this one are lost, and nobody has seen them.
    pub(super) fn lose(&mut self, log: LogId, last: u64) {
        self.made.retain(|(group, position), _| *group != log || position.index <= last);
    }

    pub(super) fn leads(&mut self, log: LogId, term: u64, node: Node) {
        let leader = *self.leaders.entry((log, term)).or_insert(node);
        assert_eq!(leader, node, "{log:?} has two leaders in term {term}");
    }

    /// Somebody says that a proposal is committed.
    pub(super) fn commit(&mut self, log: LogId, position: Position) {
        let committed = self.committed.entry(log).or_default();
        let Position { term, index } = position;
        if let Some((known, _)) = committed.get(index as usize - 1) {
            assert_eq!(*known, term, "proposal {index} of {log:?} was committed and is another one now");
            return;
        }
        assert_eq!(committed.len() as u64 + 1, index, "proposals of {log:?} are committed in their order");
        let mut state = committed.last().map(|(_, state)| State::clone(state)).unwrap_or_default();
        for change in &self.made[&(log, position)] {
            self.seen.members += u64::from(matches!(change, LogChange::Members { .. }));
            state.apply(change, term);
        }
        committed.push((term, Rc::new(state)));
        self.seen.committed += 1;
    }

    pub(super) fn committed(&self, log: LogId) -> u64 {
        self.committed.get(&log).map_or(0, |committed| committed.len() as u64)
    }

    /// What a log is after a proposal.
    pub(super) fn state(&self, log: LogId, index: u64) -> Rc<State> {
        let committed = self.committed.get(&log).zip(index.checked_sub(1));
        committed
            .and_then(|(committed, at)| committed.get(at as usize))
            .map(|(_, state)| state.clone())
            .unwrap_or_default()
    }

    /// Compares what a node has of a log; `checked` is how much of it was looked at before.
    pub(super) fn check(&mut self, node: Node, log: &Log, id: LogId, checked: &mut u64) {
        let Some(known) = log.group(id) else { return };
        assert!(!known.is_broken, "{node:?} lost something of {id:?}: {known:?}");
        assert!(known.base.index <= known.commit, "{node:?} has compacted {id:?} past the commit");
        for index in *checked + 1..=known.commit {
            if let Some(term) = known.term_of(index) {
                self.commit(id, Position { term, index });
            }
        }
        *checked = known.commit;
        let (live, is_exact) = log.live(id).expect("it is a group");
        let (state, newest) = (self.state(id, known.commit), self.state(id, self.committed(id)));
        if is_exact && known.commit >= self.ahead.get(&(node, id)).copied().unwrap_or(0) {
            let expected: Vec<(LogId, u64)> = state.live().collect();
            assert_eq!(live, expected, "{node:?} has other entries of {id:?} at {}", known.commit);
            return;
        }
        let back = live.iter().find(|(log, index)| state.has_had(*log, *index) && !state.lives(*log, *index));
        assert_eq!(back, None, "{node:?} has a settled entry of {id:?} at {}", known.commit);
        let lost = newest.live().find(|entry| state.has_had(entry.0, entry.1) && live.binary_search(entry).is_err());
        assert_eq!(lost, None, "{node:?} has lost an entry of {id:?} at {}", known.commit);
    }
}

impl State {
    fn live(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.queues.iter().flat_map(|(log, queue)| queue.live.keys().map(|index| (*log, *index)))
    }

    fn lives(&self, log: LogId, index: u64) -> bool {
        self.queues.get(&log).is_some_and(|queue| queue.live.contains_key(&index))
    }

    fn has_had(&self, log: LogId, index: u64) -> bool {
        self.gone.contains(&log) || self.queues.get(&log).is_some_and(|queue| index < queue.next)
    }

    fn apply(&mut self, change: &LogChange, term: u64) {
        match change {
            LogChange::Appended { log, range, .. } => {
                let queue = self.queues.entry(*log).or_default();
                queue.live.extend((range.first..=range.last).map(|index| (index, term)));
                queue.next = range.last + 1;
            }
            LogChange::Settled { log, range } => {
                let queue = self.queues.get_mut(log).expect("it had entries before");
                queue.live.retain(|index, _| !(range.first..=range.last).contains(index));
            }
            LogChange::Delivered { log, index } => {
                self.queues.get_mut(log).expect("it had entries before").delivered = *index;
            }
            LogChange::Dropped { log } => {
                self.queues.remove(log);
                self.gone.insert(*log);
            }
            LogChange::Members { members, .. } => self.members = Members::read(members),
            other => panic!("{other:?} is no part of a proposal"),
        }
    }
}
