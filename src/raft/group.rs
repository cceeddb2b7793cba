//! One group as one member sees it: what it has, whom it follows. The rules are those of the Raft dissertation; what is
//! different is what a follower lacks: see `catching_up`.

use std::collections::VecDeque;

use bytes::Bytes;

use super::history::leaders_differ;
use super::leader::Leading;
use super::member::{Member, Members, Node, Role};
use super::message::{Letter, Message};
use super::work::{Event, Work};
use crate::log::{GroupState, LogId, Position, Promise, Proposal, term_of};

/// Terms remembered.
const TERMS_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Part {
    Follower,
    /// Asks who would vote for it, or for votes.
    Candidate {
        is_poll: bool,
        granted: Vec<Member>,
    },
    Leader(Box<Leading>),
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) log: LogId,
    pub(super) me: Member,
    pub(super) promise: Promise,
    pub(super) part: Part,
    pub(super) leader: Option<Member>,
    /// Where terms begin.
    pub(super) terms: Vec<Position>,
    pub(super) last: u64,
    /// On the disk up to here.
    pub(super) written: u64,
    /// By turn, up to where it will be once that turn is written.
    unwritten: VecDeque<(u64, u64)>,
    pub(super) commit: u64,
    /// With the proposals that said so; the last one holds.
    members: Vec<(u64, Members)>,
    /// The next piece that is wanted, while entries come without their proposals.
    pub(super) wanted: Option<u64>,
    /// The last piece that was ever asked for: what comes of an earlier request is not taken for an answer to a later one.
    pub(super) last_piece: u64,
    /// The beat at which to ask for votes; 0 is never.
    pub(super) campaign_at: u64,
    /// Who has asked last whether it would get a vote while this member had a leader: in which term, and what it has.
    pub(super) early_poll: Option<Box<(Member, u64, Position)>>,
    /// A term whose leader has a log that has diverged from this one, see `history`: it gets no answer. 0 is none.
    diverged: u64,
}

impl Group {
    /// From what the log has.
    pub(super) fn open(log: LogId, node: Node, state: &GroupState) -> Self {
        let members: Vec<_> = state.members.iter().map(|(index, bytes)| (*index, Members::read(bytes))).collect();
        let known = Members::of_group(state).of(node);
        Self {
            log,
            me: known.map_or(Member { node, since: state.promise.admission }, |(member, _)| member),
            promise: state.promise,
            part: Part::Follower,
            leader: None,
            terms: state.terms.clone(),
            last: state.last,
            written: state.last,
            unwritten: VecDeque::new(),
            commit: state.commit,
            members,
            wanted: None,
            last_piece: 0,
            campaign_at: 0,
            early_poll: None,
            diverged: 0,
        }
    }

    /// Whether the proposal that took this member in is yet to come.
    pub(super) fn is_joining(&self) -> bool {
        self.last < self.me.since
    }

    /// Whether this disk is not that of a member. An earlier one of its node may have proposals of its own beyond the admission.
    pub(super) fn lacks_admission(&self, member: Member) -> bool {
        self.last < member.since || self.members().of(member.node).is_some_and(|(own, _)| own.since < member.since)
    }

    /// Nobody while it joins: proposals before its admission may say that this node, with an earlier disk, is all there is.
    pub(super) fn members(&self) -> &Members {
        static NONE: Members = Members::none();
        self.members.last().filter(|_| !self.is_joining()).map_or(&NONE, |(_, members)| members)
    }

    /// The proposal that said who belongs to the group.
    pub(super) fn members_since(&self) -> u64 {
        self.members.last().map_or(0, |(index, _)| *index)
    }

    pub(super) fn last(&self) -> Position {
        Position { term: self.term_of(self.last).unwrap_or(0), index: self.last }
    }

    pub(super) fn term_of(&self, index: u64) -> Option<u64> {
        if index == 0 { Some(0) } else { term_of(&self.terms, index).filter(|_| index <= self.last) }
    }

    /// The last proposal that may be the same as in a log that has this one.
    pub(super) fn common(&self, other: Position) -> Position {
        let index = other.index.min(self.last);
        let Some(term) = self.term_of(index) else { return Position { term: 0, index: self.commit.min(index) } };
        if term <= other.term {
            return Position { term, index };
        }
        // Before the terms that the other log does not know.
        let later = self.terms.partition_point(|start| start.term <= other.term);
        let index = self.terms.get(later).map_or(0, |start| start.index - 1);
        Position { term: self.term_of(index).unwrap_or(0), index }
    }

    pub(super) fn letter(&self, to: Member, message: Message) -> Letter {
        // Earlier releases go by the role alone.
        let role = self.members().role(to).filter(|role| !to.has_had_admission(*role)).unwrap_or(Role::Voter);
        Letter { log: self.log, from: self.me, to, term: self.promise.term, role, message }
    }

    pub(super) fn answer(&self, to: Member, message: Message, work: &mut Work) {
        work.send_later(&self.letter(to, message));
    }

    /// Adds a proposal behind the last one.
    pub(super) fn add(&mut self, proposal: &Proposal, work: &mut Work) {
        work.batch.propose(self.log, proposal);
        self.last = proposal.position.index;
        if self.terms.last().is_none_or(|start| start.term != proposal.position.term) {
            self.terms.push(proposal.position);
            let old = self.terms.partition_point(|start| start.index <= self.commit).saturating_sub(1);
            self.terms.drain(..old.min(self.terms.len().saturating_sub(TERMS_MAX)));
        }
        if let Some(members) = proposal.members() {
            self.members.push((self.last, Members::read(&members)));
        }
        self.note_unwritten(work);
    }

    /// The turn's batch has something that the group's last position is about.
    pub(super) fn note_unwritten(&mut self, work: &mut Work) {
        match self.unwritten.back_mut().filter(|(turn, _)| *turn == work.turn) {
            Some((_, last)) => *last = self.last,
            None => {
                self.unwritten.push_back((work.turn, self.last));
                work.unwritten.push_back((work.turn, self.log));
            }
        }
    }

    /// Proposals from an index on are void.
    pub(super) fn cut(&mut self, from: u64, work: &mut Work) {
        assert!(from > self.commit, "what is committed is not cut: {from} of {:?}, {} is", self.log, self.commit);
        work.batch.cut(self.log, from);
        self.last = from - 1;
        self.terms.retain(|start| start.index < from);
        self.members.retain(|(index, _)| *index < from);
        self.written = self.written.min(self.last);
        self.unwritten.iter_mut().for_each(|(_, last)| *last = self.last.min(*last));
    }

    /// The log is what it is elsewhere at a later proposal.
    pub(super) fn become_outcome(&mut self, base: Position, terms: &[Position], members: &[u8], work: &mut Work) {
        (self.last, self.terms) = (base.index, terms.to_vec());
        self.members = vec![(base.index, Members::read(members))];
        self.wanted = None;
        self.note_unwritten(work);
        self.commit_to(base.index, work);
    }

    /// All turns up to this one are on the disk.
    pub(super) fn on_written(&mut self, turn: u64, work: &mut Work) {
        let due = self.unwritten.iter().take_while(|(number, _)| *number <= turn).count();
        if let Some((_, last)) = self.unwritten.drain(..due).next_back() {
            self.written = last;
        }
        if matches!(self.part, Part::Leader(_)) {
            self.on_own_written(turn, work);
        }
    }

    pub(super) fn commit_to(&mut self, index: u64, work: &mut Work) {
        let index = index.min(self.last);
        if index > self.commit {
            self.commit = index;
            if self.written > 0 {
                work.commits.insert(self.log, index.min(self.written));
            }
            if index > self.written {
                work.later_commits.insert(self.log, index);
            }
            let old = self.members.partition_point(|(since, _)| *since <= index).saturating_sub(1);
            self.members.drain(..old);
        }
    }

    /// Follows whoever leads in a later term, if anybody does.
    pub(super) fn follow_term(&mut self, term: u64, work: &mut Work) {
        self.make_promise(Promise { term, candidate: 0, ..self.promise }, work);
        self.step_down(work);
    }

    pub(super) fn step_down(&mut self, work: &mut Work) {
        if matches!(std::mem::replace(&mut self.part, Part::Follower), Part::Leader(_)) {
            work.events.push(Event::Follows { log: self.log });
        }
        self.leader = None;
        self.campaign_later(work);
    }

    pub(super) fn make_promise(&mut self, promise: Promise, work: &mut Work) {
        self.promise = promise;
        work.batch.promise(self.log, promise);
    }

    /// Does what a letter says. One that is for an earlier member of this node is not read.
    pub(super) fn receive(&mut self, letter: Letter, work: &mut Work) {
        let Letter { from, to, term, message, .. } = letter;
        if to.since < self.me.since {
            return;
        }
        if to.since > self.me.since {
            self.me = to;
            self.make_promise(Promise { admission: to.since, ..self.promise }, work);
        }
        if let Message::Poll { last } = message {
            return self.on_poll(from, term, last, work);
        }
        if let Message::Polled { granted: true } = message {
            return self.on_granted(from, term, true, work);
        }
        if term > self.promise.term {
            self.follow_term(term, work);
        }
        if term < self.promise.term {
            if matches!(message, Message::Append { .. } | Message::Entries { .. } | Message::Outcome { .. }) {
                self.answer(from, Message::Stale, work);
            }
            return;
        }
        if term == self.diverged && term > 0 {
            return;
        }
        match message {
            Message::Append { previous, commit, proposals } => {
                self.follow(from, work);
                self.on_append(from, previous, commit, &proposals, work);
            }
            Message::Entries { joint, piece, records } => {
                self.follow(from, work);
                self.on_entries(from, joint, piece, &records, work);
            }
            Message::Outcome { joint, piece, outcome } => {
                self.follow(from, work);
                self.on_outcome(from, joint, piece, &outcome, work);
            }
            Message::Ask { last } => self.on_ask(from, last, work),
            Message::Voted { granted: true } => self.on_granted(from, term, false, work),
            Message::Campaign => self.take_over(work),
            Message::Appended { matched, commit } => self.on_appended(from, matched, commit, work),
            Message::Rejected { last, commit } => self.on_rejected(from, last, commit, work),
            Message::Wanted { piece, next } => self.on_wanted(from, piece, &next, work),
            Message::Unknown => self.on_unknown(from, work),
            Message::Voted { granted: false } | Message::Polled { .. } | Message::Poll { .. } | Message::Stale => {}
        }
    }

    fn follow(&mut self, leader: Member, work: &mut Work) {
        self.part = Part::Follower;
        self.leader = Some(leader);
        self.campaign_at = 0;
        if work.gone.contains(&leader.node) {
            // It may be the last that it sent, and nobody says once more that it is gone.
            self.campaign_later(work);
        }
    }

    /// Term 0 is one that the leader has forgotten.
    fn has_committed_otherwise(&self, Position { term, index }: Position) -> bool {
        term > 0 && index <= self.commit && self.term_of(index).is_some_and(|own| own != term)
    }

    /// Whether a leader could not have this proposal if no member had ever forgotten anything.
    fn contradicts(&self, proposal: &Proposal) -> bool {
        let had_other_leader =
            |members: Bytes| leaders_differ(Members::read(&members).leaders(), self.members().leaders());
        self.has_committed_otherwise(proposal.position)
            || proposal.position.index <= self.last && proposal.members().is_some_and(had_other_leader)
    }

    fn on_append(&mut self, from: Member, previous: Position, commit: u64, proposals: &[Bytes], work: &mut Work) {
        let is_there = previous.index <= self.commit || self.term_of(previous.index) == Some(previous.term);
        if !is_there {
            let (last, commit) = (self.common(previous), self.commit);
            return self.answer(from, Message::Rejected { last, commit }, work);
        }
        // What is damaged on its way is as good as lost.
        let read = proposals.iter().map(|bytes| Proposal::read_all(self.log, bytes));
        let Ok(proposals) = read.collect::<Result<Vec<_>, _>>().map(|read| read.concat()) else { return };
        if self.has_committed_otherwise(previous) || proposals.iter().any(|proposal| self.contradicts(proposal)) {
            (self.diverged, self.leader) = (self.promise.term, None);
            return;
        }
        let mut matched = previous.index;
        for proposal in &proposals {
            let Position { term, index } = proposal.position;
            if index != matched + 1 {
                return;
            }
            matched = index;
            if index <= self.commit || self.term_of(index) == Some(term) {
                continue;
            }
            if index <= self.last {
                self.cut(index, work);
            }
            self.add(proposal, work);
            self.wanted = None;
        }
        self.commit_to(commit.min(matched), work);
        self.answer(from, Message::Appended { matched, commit: self.commit }, work);
    }
}
