//! Groups: logs that several nodes keep alike, by the rules of the Raft dissertation. It sees `log` and `model`: no socket, no
//! clock, no thread, no chance. Records are replicated, not commands: who follows has the log of a queue and no queue.
//!
//! ```text
//! a queue's turn ── propose ──►            ┌► frames ─────────► other nodes, at once
//! frames that came ── receive ──► Groups ──┼► batch ── Writer::commit ─┐
//! beat, gone, back ──────────────►  end_turn└► unwritten ── open ◄──────┘──► frames that answer; written
//! ```
//!
//! - One owner has many groups. What a turn brings about for all of them is one batch, and one frame for each node.
//! - A leader sends proposals before its own disk has them. Everything that says what somebody has, or promises something, is
//!   in [`Unwritten`], which opens with the log's word that the batch is there, and for nothing else.
//! - A group without anything to do costs its memory and no more: no letters, no beats.
//! - Nobody finds out by himself that a node is gone, or back: whoever watches over nodes says so. A node that was started
//!   again was gone. A frame names the process that it was made for, and is to reach that one or nobody. A process has one disk.

mod beat;
mod catching_up;
mod detector;
mod election;
mod filling;
mod group;
mod history;
mod leader;
pub mod link;
mod member;
mod message;
mod pace;
mod replica;
#[cfg(test)]
mod tests;
mod window;
mod work;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use beat::{Beat, Status};
pub use detector::{Change, Detector};
pub use history::History;
pub use member::{Member, Members, Node, Role};
pub use replica::{ALL, Errand, Past, Replica, Standing, View, check_peers};
pub use window::{BEAT_MS as TICK_MS, Window};
pub use work::{Answer, Event, Frame, Question, Turn, Unwritten, Written};

use crate::log::{Batch, GroupState, Log, LogId};
use group::{Group, Part};
use message::{Letter, Message};
use work::{Asks, Work};

/// A frame that is none: whoever sent it is not to be listened to any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another node has sent something that is no frame, or no letter")]
pub struct BadFrame;

/// Why records were not proposed. They are void.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node does not lead the group")]
pub struct NotLeading;

/// See the module's documentation.
#[derive(Debug)]
pub struct Groups {
    node: Node,
    groups: BTreeMap<LogId, Group>,
    /// Logs that were dropped and may not begin anew yet, and those that are broken.
    dropped: BTreeSet<LogId>,
    work: Work,
}

impl Groups {
    /// `process` tells this start of the node from all others, of any node.
    #[must_use]
    pub fn new(node: Node, process: u64) -> Self {
        let mut work = Work::begin();
        work.own_process = process;
        Self { node, groups: BTreeMap::new(), dropped: BTreeSet::new(), work }
    }

    /// Goes on with a group that the log has. One that has lost something to a damaged disk may have lost what it promised: it
    /// takes no part until it is told to `forget`, and is taken in anew then. Whoever has nobody else goes on with what is left.
    pub fn open(&mut self, log: LogId, state: &GroupState) {
        if state.is_broken && !Members::of_group(state).iter().map(|(member, _)| member.node).eq([self.node]) {
            self.dropped.insert(log);
            return;
        }
        let mut group = Group::open(log, self.node, state);
        if group.is_alone() {
            group.lead_alone(&mut self.work)
        } else {
            group.campaign_later(&mut self.work)
        }
        self.groups.insert(log, group);
    }

    /// Begins a new group. To be called on each of its nodes until it is on the disk, and never on one that only hears of the
    /// group later: that is told by the leader.
    pub fn found(&mut self, log: LogId, members: &Members) {
        if self.groups.contains_key(&log) || self.dropped.contains(&log) {
            return;
        }
        let members = members.bytes();
        self.work.batch.members(log, &members);
        self.open(log, &GroupState::founded(members));
    }

    /// Drops a group with its log. It can come back once the log has forgotten it, see `look_at`.
    pub fn forget(&mut self, log: LogId) {
        if self.groups.remove(&log).is_some() || self.dropped.contains(&log) {
            self.work.batch.drop_log(log);
            self.dropped.insert(log);
        }
    }

    /// Looks which of the dropped groups can begin anew.
    pub fn look_at(&mut self, log: &Log) {
        self.dropped.retain(|dropped| !log.is_forgotten(*dropped));
    }

    /// Makes a batch ready for what a turn has for a log. None when this node does not lead the group.
    #[cfg(test)]
    pub fn prepare(&self, log: LogId, records: &mut Batch) -> Result<(), NotLeading> {
        let group = self.groups.get(&log).filter(|group| group.takes_proposals()).ok_or(NotLeading)?;
        records.set_term(group.promise.term);
        Ok(())
    }

    /// Proposes what was made for a log in a term. What follows from it waits until [`Event::Committed`] tells of
    /// the index returned here, or of a later one.
    ///
    /// # Errors
    ///
    /// When this node does not lead the group any more.
    pub fn propose(&mut self, log: LogId, term: u64, records: &[&Batch]) -> Result<u64, NotLeading> {
        let group = self.groups.get_mut(&log).filter(|group| group.takes_proposals()).ok_or(NotLeading)?;
        if term != group.promise.term {
            return Err(NotLeading);
        }
        group.add_own(records, group.is_alone(), &mut self.work);
        Ok(group.last)
    }

    /// Reads what another node sent.
    ///
    /// # Errors
    ///
    /// When it is no frame. What came before the bad letter has been read.
    pub fn receive(&mut self, frame: Bytes) -> Result<(), BadFrame> {
        let mut rest = frame;
        while !rest.is_empty() {
            let letter = Letter::take(&mut rest).filter(|letter| letter.to.node == self.node).ok_or(BadFrame)?;
            self.read(letter);
        }
        Ok(())
    }

    fn read(&mut self, letter: Letter) {
        let log = letter.log;
        if self.dropped.contains(&log) {
            return;
        }
        let (known, is_leader) = (self.groups.get(&log), matches!(letter.message, Message::Append { .. }));
        // Who has had its own admission and lacks it has lost its disk, with what it had promised.
        if letter.to.has_had_admission(letter.role) && known.is_none_or(|group| group.lacks_admission(letter.to)) {
            if is_leader {
                self.work.send_later(&Letter { from: letter.to, to: letter.from, message: Message::Unknown, ..letter });
            }
            return;
        }
        if known.is_none() && is_leader {
            self.work.batch.members(log, &Bytes::new());
            self.groups.insert(log, Group::open(log, self.node, &GroupState::default()));
        }
        if let Some(group) = self.groups.get_mut(&log) {
            group.receive(letter, &mut self.work);
        }
    }

    /// Nobody hears of a node any more, or it was started again.
    pub fn gone(&mut self, node: Node) {
        self.work.gone.insert(node);
        for group in self.groups.values_mut() {
            if group.leader.is_some_and(|leader| leader.node == node) {
                group.lose_leader(&mut self.work);
            } else if matches!(group.part, Part::Leader(_))
                && !group.members().most(|voter| !self.work.gone.contains(&voter.node))
            {
                // It can commit nothing; perhaps others can.
                group.step_down(&mut self.work);
            } else if Member::from_number(group.promise.candidate).is_some_and(|candidate| candidate.node == node) {
                group.lose_candidate(&mut self.work);
            }
        }
    }

    /// A node is there again, as the same process or another one. No two processes have the same number, and none has 0.
    pub fn back(&mut self, node: Node, process: u64) {
        self.work.meet(node, process);
        for group in self.groups.values_mut() {
            if let Some((member, _)) = group.members().of(node) {
                group.greet(member, &mut self.work);
            }
        }
    }

    /// Whether nodes have disk space, as far as that is known; none if it does not matter.
    pub fn set_with_space(&mut self, nodes: Option<BTreeMap<Node, bool>>) {
        self.work.with_space = nodes;
        self.groups.values_mut().for_each(|group| group.promote(&mut self.work));
    }

    /// Time passes: 100 ms, say. Only groups that wait for something are looked at.
    pub fn beat(&mut self) {
        self.work.beat += 1;
        for log in std::mem::take(&mut self.work.restless) {
            let Some(group) = self.groups.get_mut(&log) else { continue };
            if matches!(group.part, Part::Leader(_)) {
                if group.on_leaders_beat(&mut self.work) {
                    self.work.restless.insert(log);
                }
            } else if group.campaign_at > 0 {
                self.work.restless.insert(log);
                if self.work.beat >= group.campaign_at {
                    group.campaign(&mut self.work);
                }
            }
        }
    }

    /// The log has answered.
    pub fn answered(&mut self, answer: Answer) {
        let Question { log, term, asks } = answer.question;
        let Some(group) = self.groups.get_mut(&log).filter(|group| group.promise.term == term) else { return };
        match asks {
            Asks::Missing { .. } => group.on_missing(asks, answer.missing, &mut self.work),
            Asks::Next => group.on_next(&answer.next, &mut self.work),
        }
    }

    /// The batches of all turns up to one are on the disk.
    pub fn written(&mut self, written: Written) {
        self.work.written = written.0;
        let due = self.work.unwritten.iter().take_while(|(turn, _)| *turn <= written.0).count();
        let groups: BTreeSet<LogId> = self.work.unwritten.drain(..due).map(|(_, log)| log).collect();
        for log in groups {
            if let Some(group) = self.groups.get_mut(&log) {
                group.on_written(written.0, &mut self.work);
            }
        }
    }

    /// Takes a node into a group, or notes what it says of itself. It becomes a voter when it has caught up, see
    /// `Group::promote`. False when it is too early, or this node does not lead.
    pub fn add(&mut self, log: LogId, node: Node, label: &str) -> bool {
        let Some(group) = self.groups.get_mut(&log) else { return false };
        let mut members = group.members().clone();
        if members.of(node).is_none() {
            members = members.with(Member { node, since: group.last + 1 }, Some(Role::Learner));
        }
        members = members.labelled(node, label).unwrap_or(members);
        members != *group.members() && group.change(&members, &mut self.work)
    }

    /// Takes a node out of a group; not the leader, who is to hand over before, and none without which most voters would be gone.
    pub fn remove(&mut self, log: LogId, node: Node) -> bool {
        let Some(group) = self.groups.get_mut(&log) else { return false };
        let Some((member, _)) = group.members().of(node) else { return false };
        let members = group.members().with(member, None);
        self.work.reaches_most_of(&members) && group.change(&members, &mut self.work)
    }

    /// Makes a member a learner or a non-voter, if it still has the role that it is named with; not the leader. It keeps what it has.
    /// False also when it is too early, or this node does not lead.
    pub fn reassign(&mut self, log: LogId, (member, from): (Member, Role), to: Role) -> bool {
        assert_ne!(to, Role::Voter, "only catching up makes a voter");
        let Some(group) = self.groups.get_mut(&log) else { return false };
        let members = group.members().with(member, Some(to));
        let is_so = from != to && group.members().role(member) == Some(from);
        is_so && self.work.reaches_most_of(&members) && group.change(&members, &mut self.work)
    }

    /// This process stands for no election from now on. It votes, follows, and leads what it does.
    pub fn withdraw(&mut self) {
        self.work.has_withdrawn = true;
    }

    /// Lets another node lead. Whether it is a voter, and this node leads.
    pub fn transfer(&mut self, log: LogId, to: Node) -> bool {
        let Some(group) = self.groups.get_mut(&log) else { return false };
        group.members().of(to).is_some_and(|(member, _)| group.transfer(member, &mut self.work))
    }

    /// Who leads, as far as this node knows.
    #[must_use]
    pub fn leader(&self, log: LogId) -> Option<Node> {
        self.groups.get(&log)?.leader.map(|leader| leader.node)
    }

    /// Who belongs to a group, as far as this node knows.
    #[must_use]
    pub fn members(&self, log: LogId) -> Option<&Members> {
        self.groups.get(&log).map(Group::members)
    }

    /// Whether no group waits for anything.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.work.restless.is_empty() && self.work.is_empty()
    }

    /// Whether some group waits until the log has a turn, even one that has nothing for it.
    fn waits_for_log(&self) -> bool {
        !self.work.unwritten.is_empty()
    }

    /// What came of all that was done since the last turn.
    #[must_use]
    pub fn end_turn(&mut self) -> Turn {
        for log in std::mem::take(&mut self.work.busy) {
            if let Some(group) = self.groups.get_mut(&log) {
                group.serve(&mut self.work);
            }
        }
        self.work.end_turn()
    }
}
