//! The log of this node as one of several that are alike: all logs of the broker are one group, and what is written is a
//! proposal of whoever leads. So what a follower has is a beginning of what the leader has written, as a disk has it after a
//! power failure.
//!
//! ```text
//! leader:   propose ──► frames, before its own sync ──► write, sync ──┐
//! follower: receive ──► write, sync ──► answer ──► receive ───────────┴──► committed: what waits for it goes out
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::work::{Answer, Event, Frame, Question, Turn};
use super::{BadFrame, Groups, Member, Members, Node, NotLeading, Role};
use crate::log::{Batch, CommitError, Log, LogError, LogId, Writer};

/// The group of all logs that a broker has.
pub const ALL: LogId = LogId(0);

/// What is to be done outside, at once.
#[derive(Debug)]
pub enum Errand {
    Send(Frame),
    /// Reads the log for a member that lacks something; the answer comes back through [`Replica::answered`].
    Ask(Question),
}

/// What a node knows of the cluster. The cluster is founded once, when all its nodes are there and none has anything: a node
/// whose disk was lost must not take part as if it had promised nobody anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Past {
    Nothing = 0,
    /// It is founded, and nothing has been written since.
    Founded = 1,
    Written = 2,
}

impl Past {
    #[must_use]
    pub fn of(log: &Log) -> Self {
        match log.group(ALL) {
            None => Self::Nothing,
            // Somebody who led was about to take it in, and nobody else knows that.
            Some(state) if state.last == 0 && Members::of_group(&state).iter().next().is_none() => Self::Nothing,
            Some(state) if state.last == 0 => Self::Founded,
            Some(_) => Self::Written,
        }
    }
}

/// Gives up a log that has had peers and knows of none: it has lost what it knew, and must not go on alone. To be called when the log
/// is open, before anything else.
pub fn check_peers(log: &Log, node: Node) {
    if log.has_peers() && !names_peers(log, node) {
        log.lose_members(ALL);
    }
}

fn names_peers(log: &Log, node: Node) -> bool {
    log.group(ALL).is_some_and(|state| state.is_joining() || has_others(&Members::of_group(&state), node))
}

fn has_others(members: &Members, node: Node) -> bool {
    members.iter().any(|(member, _)| member.node != node)
}

/// What this node is to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    #[default]
    Follows,
    /// In this term. All that was committed before is committed here.
    Leads(u64),
    /// It led, and does not any more: what it has not been told to be committed may be void. It follows like any other node, and
    /// neither proposes nor hears of commits until [`Replica::step_down`].
    Deposed,
}

/// Who leads, as one node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub standing: Standing,
    pub leader: Option<Node>,
    /// In which that one leads; 0 without one. A node that is elected again goes on from its log, as any other would.
    pub term: u64,
}

/// See the module's documentation.
pub struct Replica {
    groups: Groups,
    log: Log,
    writer: Writer,
    /// A turn that the log had no room for. Nothing else is written before.
    unwritten: Option<Turn>,
    committed: u64,
    proposed: u64,
    standing: Standing,
    /// The term in which it was elected again while it was [`Standing::Deposed`].
    reelected: Option<u64>,
    /// The log had lost nothing when it was opened, or this node has gone on without that.
    was_whole: bool,
}

impl Replica {
    /// Goes on with what the log has of the group. If that is nothing, somebody founds it, or the others tell.
    #[must_use]
    pub fn open(node: Node, process: u64, log: Log, writer: Writer) -> Self {
        let mut groups = Groups::new(node, process);
        if let Some(state) = log.group(ALL) {
            groups.open(ALL, &state);
        }
        let (standing, was_whole) = (Standing::Follows, !log.is_broken(ALL));
        Self { groups, log, writer, unwritten: None, committed: 0, proposed: 0, standing, reelected: None, was_whole }
    }

    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    #[must_use]
    pub fn standing(&self) -> Standing {
        self.standing
    }

    #[must_use]
    pub fn view(&self) -> View {
        let leader = self.groups.leader(ALL);
        let term = self.groups.groups.get(&ALL).filter(|_| leader.is_some()).map_or(0, |group| group.promise.term);
        View { standing: self.standing, leader, term }
    }

    /// Nobody waits any more for what this node has proposed before it was deposed: it may lead again, and may do so at once.
    pub fn step_down(&mut self) {
        assert_eq!(self.standing, Standing::Deposed, "only who was deposed steps down");
        self.standing = self.reelected.take().map_or(Standing::Follows, Standing::Leads);
        (self.committed, self.proposed) = (0, 0);
    }

    /// Proposals up to this one are committed, as far as this node has led them.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The last proposal of this node; 0 is none.
    #[must_use]
    pub fn proposed(&self) -> u64 {
        self.proposed
    }

    /// Founds the group of these nodes. Only when none of them has ever led, or followed: see [`Past`].
    pub fn found(&mut self, members: &Members) {
        self.groups.found(ALL, members);
    }

    /// Who belongs to the group, as far as this node knows.
    #[must_use]
    pub fn members(&self) -> Option<&Members> {
        self.groups.members(ALL)
    }

    /// Takes a node in, or notes its label, if this node leads and it is time for that.
    pub fn add(&mut self, node: Node, label: &str) -> bool {
        self.groups.add(ALL, node, label)
    }

    /// Takes a node out, if this node leads and it is time for that.
    pub fn remove(&mut self, node: Node) -> bool {
        self.groups.remove(ALL, node)
    }

    /// See [`Groups::reassign`].
    pub fn reassign(&mut self, member: (Member, Role), to: Role) -> bool {
        self.groups.reassign(ALL, member, to)
    }

    /// Reads what another node sent.
    ///
    /// # Errors
    ///
    /// When it is no frame.
    pub fn receive(&mut self, frame: Bytes) -> Result<(), BadFrame> {
        self.groups.receive(frame)
    }

    /// Nobody hears of a node any more, or it was started again.
    pub fn gone(&mut self, node: Node) {
        self.groups.gone(node);
    }

    /// A node is there again, as this process.
    pub fn back(&mut self, node: Node, process: u64) {
        self.groups.back(node, process);
    }

    /// Whether nodes have disk space, as far as that is known; none if it does not matter.
    pub fn set_with_space(&mut self, nodes: Option<BTreeMap<Node, bool>>) {
        self.groups.set_with_space(nodes);
    }

    /// Time passes: 100 ms, say.
    pub fn beat(&mut self) {
        self.groups.beat();
    }

    /// Whether a beat would do nothing but count.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.groups.is_idle()
    }

    /// The log has answered a question.
    pub fn answered(&mut self, answer: Answer) {
        self.groups.answered(answer);
    }

    /// See [`Groups::withdraw`].
    pub fn withdraw(&mut self) {
        self.groups.withdraw();
    }

    /// Lets another node lead.
    pub fn hand_over(&mut self, to: Node) -> bool {
        self.groups.transfer(ALL, to)
    }

    /// Proposes records. They hold when [`Replica::committed`] has reached [`Replica::proposed`].
    ///
    /// # Errors
    ///
    /// When this node does not lead any more.
    pub fn propose(&mut self, records: &[&Batch]) -> Result<(), NotLeading> {
        let Standing::Leads(term) = self.standing else { return Err(NotLeading) };
        self.proposed = self.groups.propose(ALL, term, records)?;
        Ok(())
    }

    /// Carries out what has come of all that was done: writes it, syncs it, and has it sent. Whether there was anything.
    ///
    /// # Errors
    ///
    /// `Full`, `NoSpace`: the next call goes on with the same. `Failed`: the node stops.
    pub fn work(&mut self, run: &mut dyn FnMut(Errand)) -> Result<bool, CommitError> {
        self.check_whole()?;
        if self.unwritten.is_none() {
            self.writer.roll_if_asked()?;
        }
        let mut any = false;
        loop {
            self.note_peers()?;
            let turn = match self.unwritten.take() {
                Some(turn) => turn,
                None => {
                    let mut turn = self.groups.end_turn();
                    // Before the own sync: all disks work at the same time.
                    turn.frames.drain(..).for_each(|frame| run(Errand::Send(frame)));
                    turn
                }
            };
            if turn.is_nothing() && !self.groups.waits_for_log() {
                return Ok(any);
            }
            any = true;
            let committed = match self.writer.commit(&[&turn.batch]) {
                Ok(committed) => committed,
                Err(error) => {
                    self.unwritten = Some(turn);
                    return Err(error);
                }
            };
            let Turn { unwritten, commits, questions, events, .. } = turn;
            let (frames, written) = unwritten.open(&committed, &self.log);
            frames.into_iter().for_each(|frame| run(Errand::Send(frame)));
            self.log.commit(&commits);
            self.groups.written(written);
            questions.into_iter().for_each(|question| run(Errand::Ask(question)));
            events.into_iter().for_each(|event| self.hear(event));
        }
    }

    /// Peers are noted after the disk has the record that names the first, or says that this node joins them, and before any later
    /// turn, which may let that one vote. The note goes before the record by which the last one leaves. So no crash leaves a note
    /// beside a log that knows of none.
    fn note_peers(&mut self) -> Result<(), CommitError> {
        let node = self.groups.node;
        match self.groups.groups.get(&ALL).map(|group| group.is_joining() || has_others(group.members(), node)) {
            Some(true) if !self.log.has_peers() && self.unwritten.is_none() && names_peers(&self.log, node) => {
                self.writer.sync()?;
                self.log.note_peers(true)
            }
            Some(false) => self.log.note_peers(false),
            Some(true) | None => Ok(()),
        }
    }

    /// Who has lost something must not vote, lead or fill others with what is left: no more while it runs than after a start.
    fn check_whole(&mut self) -> Result<(), CommitError> {
        if !self.log.is_broken(ALL) {
            return Ok(());
        }
        // The only voter goes on with what it has, whoever joins later.
        let node = self.groups.node;
        if self.members().is_some_and(|members| members.voters().map(|voter| voter.node).eq([node])) {
            self.was_whole = true;
            return self.log.accept_losses(ALL);
        }
        if !self.was_whole {
            return Ok(());
        }
        Err(LogError::Damaged { text: "something of the log is lost".to_owned(), are_there: true }.into())
    }

    fn hear(&mut self, event: Event) {
        let is_deposed = self.standing == Standing::Deposed;
        match event {
            Event::Leads { term, .. } if is_deposed => self.reelected = Some(term),
            Event::Leads { term, .. } => self.standing = Standing::Leads(term),
            // Of a later term, in which other proposals may have the numbers of those that are waited for.
            Event::Committed { .. } if is_deposed => {}
            Event::Committed { index, .. } => self.committed = self.committed.max(index),
            // Whoever was elected and never got ready has promised nobody anything.
            Event::Follows { .. } if self.standing == Standing::Follows => {}
            Event::Follows { .. } => (self.standing, self.reelected) = (Standing::Deposed, None),
        }
    }

    /// Syncs what was written without a sync.
    ///
    /// # Errors
    ///
    /// When the disk refuses.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.writer.sync()
    }

    /// The same when nothing more will be written.
    ///
    /// # Errors
    ///
    /// When the disk refuses.
    pub fn end(&mut self) -> Result<(), LogError> {
        self.writer.end()
    }

    #[must_use]
    pub fn unsynced(&self) -> bool {
        self.writer.unsynced()
    }
}
