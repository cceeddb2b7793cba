//! What a leader does: it sends proposals to the others as soon as it has them, counts who has them on the disk, and sees to it
//! that everybody gets what he lacks.

use std::cmp::Reverse;
use std::collections::VecDeque;

use bytes::Bytes;

use super::filling::Filling;
use super::group::{Group, Part};
use super::member::{Member, Members, Node, Role};
use super::message::{Joint, Message};
use super::work::{Asks, Event, Question, Work};
use crate::log::{Batch, Missing, NextEntries, Position, Proposal};

/// Bytes on their way to a member that has not answered, from memory or read from the log: more than shards run ahead of the commits, so
/// that nothing is read again for one that keeps up.
pub(super) const FLYING_MAX: u64 = 12 << 20;
/// Beats after which a letter or its answer is taken to be lost.
const LOST: u64 = 4;
/// The same of a piece that has had the time to cross.
const PIECE_LOST: u64 = 20;
/// The same of a question to the log. A disk that is slow is not helped by another one, and each takes a thread.
const READ_LOST: u64 = 600;
/// A learner has caught up when it has what was committed once to twice so many beats ago. Under load it never has all.
const ROUND: u64 = 5;

#[derive(Debug)]
pub(super) struct Leading {
    /// The turn that has the vote for itself, or its last change of members: nothing leaves before.
    turn: u64,
    /// Its first proposal. Once that is committed, all before it is.
    first: u64,
    others: Vec<Progress>,
    /// Proposals that are not on this disk yet.
    recent: VecDeque<Proposal>,
    /// With this turn the log knows everything that was committed before.
    ready_at: Option<u64>,
    /// Its owner knows that it leads.
    is_told: bool,
    /// Who is to lead instead, and the beat until which that may take.
    heir: Option<(Member, u64)>,
    /// Bytes of all its proposals.
    proposed_bytes: u64,
    /// The beat at which this round began, what was committed then, and when the one before began.
    round: (u64, u64, u64),
}

/// How far a member is.
#[derive(Clone, Debug)]
struct Progress {
    member: Member,
    /// The process that this leader has taken in; none if an earlier leader took the member in.
    admitted: Option<u64>,
    /// On its disk up to here.
    matched: u64,
    next: u64,
    /// It knows that this is committed.
    commit: u64,
    state: State,
    /// The beat of the last letter to it, or from it.
    heard_at: u64,
    /// Proposals on their way, each with what `flown` was before them.
    flying: VecDeque<(u64, u64)>,
    /// Bytes of all proposals that it was sent.
    flown: u64,
    /// While it gets entries without their proposals.
    filling: Option<Filling>,
    /// The highest piece that it was ever sent. None is sent twice: the second would have what there is by then, the member might take the
    /// first, and what lies between would never be sent.
    sent: u64,
    /// Bytes that were proposed when the log was last read for it.
    read_at_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It is to be asked what it has.
    New,
    Asked,
    Streaming,
    /// The log is asked for what it lacks.
    Reading,
    /// It gets entries without their proposals.
    Filling,
}

impl Progress {
    fn new(member: Member, admitted: Option<u64>, next: u64) -> Self {
        Self {
            member,
            admitted,
            matched: 0,
            next,
            commit: 0,
            state: State::New,
            heard_at: 0,
            flying: VecDeque::new(),
            flown: 0,
            filling: None,
            sent: 0,
            read_at_bytes: 0,
        }
    }

    fn ask_again(&mut self) {
        self.state = State::New;
        self.flying.clear();
        self.filling = None;
    }

    fn next_entries(&self) -> Option<&NextEntries> {
        self.filling.as_ref().map(Filling::next)
    }
}

impl Group {
    fn leading(&mut self) -> Option<&mut Leading> {
        match &mut self.part {
            Part::Leader(leading) => Some(leading),
            Part::Follower | Part::Candidate { .. } => None,
        }
    }

    fn other(&mut self, member: Member) -> Option<&mut Progress> {
        self.leading()?.others.iter_mut().find(|other| other.member == member)
    }

    pub(super) fn lead(&mut self, work: &mut Work) {
        let (turn, first) = (work.turn, self.last + 1);
        let (others, recent) = (Vec::new(), VecDeque::new());
        let round = (work.beat, u64::MAX, u64::MAX);
        let leading = Leading {
            turn,
            first,
            others,
            recent,
            ready_at: None,
            is_told: false,
            heir: None,
            proposed_bytes: 0,
            round,
        };
        self.part = Part::Leader(Box::new(leading));
        (self.leader, self.campaign_at) = (Some(self.me), 0);
        self.note_members(|_| None);
        self.add_members(&self.members().led_by(self.promise.term, work.own_process), work);
    }

    fn add_members(&mut self, members: &Members, work: &mut Work) {
        let mut records = Batch::default();
        records.set_term(self.promise.term);
        records.members(self.log, &members.bytes());
        self.add_own(&[&records], members.iter().eq([(self.me, Role::Voter)]), work);
    }

    /// All that was committed before is known: its owner may go on with it.
    pub(super) fn tell_ready(&mut self, work: &mut Work) {
        let (log, term, turn) = (self.log, self.promise.term, work.turn);
        let Some(leading) = self.leading() else { return };
        leading.ready_at.get_or_insert(turn);
        leading.is_told = true;
        work.events.push(Event::Leads { log, term });
    }

    /// Whether the queue's machine is here: everything committed before is known, and nobody is to take over.
    pub(super) fn takes_proposals(&self) -> bool {
        match &self.part {
            Part::Leader(leading) => leading.heir.is_none() && leading.is_told,
            Part::Follower | Part::Candidate { .. } => false,
        }
    }

    /// Whether nobody else has the log.
    pub(super) fn is_alone(&self) -> bool {
        self.members().iter().eq([(self.me, Role::Voter)])
    }

    /// Proposes records; whoever is alone has committed them when they are written.
    pub(super) fn add_own(&mut self, records: &[&Batch], is_alone: bool, work: &mut Work) {
        let position = Position { term: self.promise.term, index: self.last + 1 };
        let commit = if is_alone { position.index } else { self.commit };
        let proposal = Proposal::new(self.log, position, commit, records);
        self.add(&proposal, work);
        if let Some(leading) = self.leading() {
            leading.proposed_bytes += proposal.bytes.len() as u64;
            leading.recent.push_back(proposal);
        }
        work.busy.insert(self.log);
        work.restless.insert(self.log);
    }

    /// Lets the group have other members: one voter more or less. False when it is too early for that.
    pub(super) fn change(&mut self, members: &Members, work: &mut Work) -> bool {
        if !self.takes_proposals() || self.members_since() > self.commit || members.role(self.me) != Some(Role::Voter) {
            return false;
        }
        self.add_members(members, work);
        if let Some(leading) = self.leading() {
            // What was proposed alone says that it is committed: it must be, before others have it. And a voter must not be the only
            // one to know that it is none any more: it would neither stand, nor vote for those who have less.
            leading.turn = work.turn;
        }
        self.note_members(|node| Some(work.process(node)));
        true
    }

    fn note_members(&mut self, admitted: impl Fn(Node) -> Option<u64>) {
        let (members, me, next) = (self.members().clone(), self.me, self.last + 1);
        let Some(leading) = self.leading() else { return };
        leading.others.retain(|other| members.role(other.member).is_some());
        for (member, _) in members.iter().filter(|(member, _)| *member != me) {
            if !leading.others.iter().any(|other| other.member == member) {
                leading.others.push(Progress::new(member, admitted(member.node), next));
            }
        }
    }

    /// Sends everybody what he lacks.
    pub(super) fn serve(&mut self, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        if let Some(other) = leading.others.iter().find(|other| self.is_stranger(other, work)) {
            self.admit_anew(other.member, work);
        }
        let Some(leading) = self.leading() else { return };
        let mut others = std::mem::take(&mut leading.others);
        for other in &mut others {
            match other.state {
                _ if work.gone.contains(&other.member.node) => {}
                // If its admission were cut off it would have something and be no member: nobody takes in such a node.
                State::New if other.member.since > self.commit => {}
                State::New => {
                    self.send(other, &[], work);
                    other.state = State::Asked;
                }
                State::Streaming if self.is_stranger(other, work) => {}
                State::Streaming if other.next <= self.last => self.stream(other, work),
                State::Filling if other.filling.as_ref().is_some_and(Filling::has_room) => self.look_up(other, work),
                State::Streaming | State::Asked | State::Reading | State::Filling => {}
            }
        }
        if let Some(leading) = self.leading() {
            leading.others = others;
        }
    }

    /// Whether a learner lacks its admission, and must not get it from here. A disk that has an admission is that member, so only one
    /// may ever get it: from the leader that made it, through the process it was made for. Otherwise a leader that is deposed and does
    /// not know it would make an empty disk pass for one that has become a voter meanwhile, and was lost with all it had promised.
    fn is_stranger(&self, other: &Progress, work: &Work) -> bool {
        other.state == State::Streaming
            && other.next <= other.member.since
            && other.admitted != Some(work.process(other.member.node))
            && self.members().role(other.member).is_some_and(|role| role != Role::Voter)
    }

    /// Takes a node in as another member, unless it is too early for that. Only who still leads can commit it.
    fn admit_anew(&mut self, member: Member, work: &mut Work) {
        let anew = Member { since: self.last + 1, ..member };
        let role = self.members().role(member).filter(|role| *role == Role::NonVoter).unwrap_or(Role::Learner);
        self.change(&self.members().with(anew, Some(role)), work);
    }

    fn stream(&self, other: &mut Progress, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        let first = leading.recent.front().map_or(self.last + 1, |proposal| proposal.position.index);
        if other.flying.front().is_some_and(|(_, before)| other.flown - before >= FLYING_MAX) {
            return;
        }
        if other.next < first {
            self.look_up(other, work);
        } else {
            let some = leading.recent.range((other.next - first) as usize..).cloned().collect::<Vec<Proposal>>();
            self.send(other, &some, work);
        }
    }

    fn look_up(&self, other: &mut Progress, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        (other.state, other.heard_at) = (State::Reading, work.beat);
        let proposed = leading.proposed_bytes - std::mem::replace(&mut other.read_at_bytes, leading.proposed_bytes);
        let (member, after, next) = (other.member, other.next - 1, other.next_entries().cloned());
        let asks = Asks::Missing { member, after, next, proposed };
        work.questions.push(Question { log: self.log, term: self.promise.term, asks });
    }

    /// Sends proposals that follow what the member has; none to ask whether it has the one before.
    fn send(&self, other: &mut Progress, proposals: &[Proposal], work: &mut Work) {
        let previous = other.next - 1;
        let previous = Position { term: self.term_of(previous).unwrap_or(0), index: previous };
        let proposals_bytes: Vec<Bytes> = proposals.iter().map(|proposal| proposal.bytes.clone()).collect();
        if let Some(last) = proposals.last() {
            other.next = last.position.index + 1;
            other.flying.push_back((last.position.index, other.flown));
            other.flown += proposals_bytes.iter().map(Bytes::len).sum::<usize>() as u64;
        }
        self.tell(other, Message::Append { previous, commit: self.commit, proposals: proposals_bytes }, work);
    }

    /// Sends something to a member, before this disk has it; only that this node leads has to be there.
    fn tell(&self, other: &mut Progress, message: Message, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        let letter = self.letter(other.member, message);
        if leading.turn > work.written {
            work.send_later(&letter)
        } else {
            work.send(&letter)
        }
        other.heard_at = work.beat;
    }

    /// Somebody does not know that this node leads.
    pub(super) fn greet(&mut self, member: Member, work: &mut Work) {
        if let Some(other) = self.other(member) {
            other.ask_again();
            work.busy.insert(self.log);
            // The letter may be lost, and perhaps nothing else is waited for.
            work.restless.insert(self.log);
        }
    }

    pub(super) fn on_appended(&mut self, from: Member, matched: u64, commit: u64, work: &mut Work) {
        let (last, beat) = (self.last, work.beat);
        let Some(other) = self.other(from).filter(|_| matched <= last) else { return };
        other.heard_at = beat;
        other.commit = other.commit.max(commit);
        other.matched = other.matched.max(matched);
        while other.flying.front().is_some_and(|(index, _)| *index <= matched) {
            other.flying.pop_front();
        }
        let is_asked = matches!(other.state, State::New | State::Asked);
        if is_asked || (matches!(other.state, State::Reading | State::Filling) && matched >= other.next) {
            (other.state, other.next) = (State::Streaming, other.matched + 1);
            // It may never have taken the last piece: if it has to be filled again, it says anew what it has.
            other.filling = None;
        }
        other.next = other.next.max(other.matched + 1);
        work.busy.insert(self.log);
        self.count(work);
    }

    pub(super) fn on_rejected(&mut self, from: Member, last: Position, commit: u64, work: &mut Work) {
        let common = self.common(last).index.max(commit.min(self.last));
        let Some(other) = self.other(from) else { return };
        // It may have less than it had: a learner that has begun anew, or whoever does not sync before it answers and has lost power.
        other.matched = other.matched.min(common);
        other.next = common + 1;
        other.ask_again();
        work.busy.insert(self.log);
    }

    /// The member has all pieces before this one; before the first it says what it has.
    pub(super) fn on_wanted(&mut self, from: Member, piece: u64, next: &Bytes, work: &mut Work) {
        let is_filled = |other: &&mut Progress| other.state == State::Filling || other.filling.is_some();
        let Some(other) = self.other(from).filter(is_filled) else { return };
        if let Some(next) = NextEntries::read(next).filter(|_| piece > other.sent) {
            (other.state, other.filling) = (State::Filling, Some(Filling::new(next, piece)));
        } else if next.is_empty() && other.filling.as_mut().is_some_and(|filling| filling.note_wanted(piece)) {
            other.heard_at = work.beat;
        }
        work.busy.insert(self.log);
    }

    /// The log has told what a member lacks; nothing if it could not be read.
    pub(super) fn on_missing(&mut self, asks: Asks, missing: Option<Missing>, work: &mut Work) {
        let Asks::Missing { member, after, next, .. } = asks else { return };
        // The answer to an earlier question may begin behind what the member lacks.
        let is_due = |other: &Progress| {
            other.state == State::Reading && other.next == after + 1 && other.next_entries() == next.as_ref()
        };
        let Some(mut other) = self.other(member).cloned().filter(is_due) else { return };
        let joint = Joint { after, next_term: self.term_of(after + 1).unwrap_or(u64::MAX) };
        other.state = State::Filling;
        match (missing, other.filling.take()) {
            (Some(Missing::Proposals(proposals)), _) if !proposals.is_empty() => {
                other.state = State::Streaming;
                self.send(&mut other, &proposals, work);
            }
            // Who is filled takes all it has up to there for committed. If what was sent last is lost, that may be of an earlier leader.
            (Some(_), _) if other.matched < after => other.state = State::Asked,
            (Some(Missing::Question), _) => {
                let records = Bytes::copy_from_slice(&other.sent.to_le_bytes());
                self.tell(&mut other, Message::Entries { joint, piece: 0, records }, work);
            }
            (Some(Missing::Entries { records, next }), Some(mut filling)) => {
                let piece = filling.piece();
                filling.note_sent(records.len(), next);
                (other.filling, other.sent) = (Some(filling), piece);
                self.tell(&mut other, Message::Entries { joint, piece, records }, work);
            }
            // This node was filled itself, and has nothing to give before that is flushed. A flush begins with a write, and nobody else
            // may write anything: perhaps the leader needs this very member to get ready.
            (Some(Missing::Outcome(outcome)), _) if outcome.base().index <= after => {
                self.make_promise(self.promise, work);
                other.state = State::Asked;
            }
            (Some(Missing::Outcome(outcome)), Some(filling)) => {
                // Proposals follow at once: by the time it has answered, the WAL may not have them any more.
                (other.state, other.next) = (State::Streaming, outcome.base().index + 1);
                let (piece, outcome) = (filling.piece(), outcome.bytes().into());
                self.tell(&mut other, Message::Outcome { joint, piece, outcome }, work);
            }
            (Some(Missing::Proposals(_) | Missing::Entries { .. } | Missing::Outcome(_)), _) => {
                other.state = State::Asked;
            }
            // It is read again when a piece would count as lost.
            (None, _) => {}
        }
        work.busy.insert(self.log);
        if let Some(place) = self.other(member) {
            *place = other;
        }
    }

    /// What this node proposed is on its disk.
    pub(super) fn on_own_written(&mut self, turn: u64, work: &mut Work) {
        let written = self.written;
        let Some(leading) = self.leading() else { return };
        if !leading.is_told && leading.ready_at.is_some_and(|ready| ready <= turn) {
            self.tell_ready(work);
        }
        let Some(leading) = self.leading() else { return };
        while leading.recent.front().is_some_and(|proposal| proposal.position.index <= written) {
            leading.recent.pop_front();
        }
        self.count(work);
    }

    /// Commits what most voters have on their disks, if it was proposed in this term.
    fn count(&mut self, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        let (first, is_ready, others) = (leading.first, leading.ready_at.is_some(), &leading.others);
        let matched = |voter: Member| match others.iter().find(|other| other.member == voter) {
            Some(other) => other.matched,
            None => self.written,
        };
        let mut all: Vec<u64> = self.members().voters().map(matched).collect();
        all.sort_unstable_by(|a, b| b.cmp(a));
        let index = all.get(all.len() / 2).copied().unwrap_or(0);
        if index > self.commit && self.term_of(index) == Some(self.promise.term) {
            self.commit_to(index, work);
            work.events.push(Event::Committed { log: self.log, index });
            work.restless.insert(self.log);
        }
        // What is committed has to be here as well, and the log has to know it.
        if !is_ready && self.commit.min(self.written) >= first {
            self.note_unwritten(work);
            if let Some(leading) = self.leading() {
                leading.ready_at = Some(work.turn);
            }
        }
        self.promote(work);
        self.hand_over(work);
    }

    /// Makes a learner that has caught up a voter, if that leaves an odd number of them, or if another one follows at once: two
    /// voters cannot do without either, nor four without two, so one more than one or three would only make the group weaker. So
    /// would two of which neither has space. One without space takes no place that one with space may get.
    pub(super) fn promote(&mut self, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        // Each is to have answered the last change: on a quiet cluster nothing else shows that it still writes.
        let goal = self.commit.min(leading.round.2).max(self.members_since()).max(1);
        // One that has gone since it last answered may not come back, or without its disk: the group would wait for it.
        let is_there = |other: &Progress| other.state == State::Streaming && !work.gone.contains(&other.member.node);
        let is_learner = |other: &Progress| self.members().role(other.member) == Some(Role::Learner);
        let ready =
            || leading.others.iter().filter(|other| is_learner(other) && is_there(other) && other.matched >= goal);
        let is_even = self.members().voters().count().is_multiple_of(2);
        let has_space =
            |other: &Progress| work.with_space.as_ref().map_or(Some(true), |it| it.get(&other.member.node).copied());
        let is_short = |other: &Progress| has_space(other) != Some(true);
        let is_hope = |other: &Progress| {
            is_learner(other) && !work.gone.contains(&other.member.node) && has_space(other) != Some(false)
        };
        let has_rival =
            |learner: &Progress| leading.others.iter().any(|other| other.member != learner.member && is_hope(other));
        let learner = ready().min_by_key(|other| (is_short(other), Reverse(other.matched)));
        let learner = learner.filter(|learner| {
            if is_short(learner) { is_even && !has_rival(learner) } else { is_even || ready().count() > 1 }
        });
        if let Some(learner) = learner.map(|learner| learner.member) {
            let members = self.members().with(learner, Some(Role::Voter));
            self.change(&members, work);
        }
    }

    /// A member that has had its admission says that it knows nothing: its disk is another one. It is taken in anew.
    pub(super) fn on_unknown(&mut self, from: Member, work: &mut Work) {
        if self.members().role(from).is_some_and(|role| from.has_had_admission(role)) {
            self.admit_anew(from, work);
        }
    }

    /// Lets a voter lead instead, as soon as it has everything. Nothing is proposed until then.
    pub(super) fn transfer(&mut self, to: Member, work: &mut Work) -> bool {
        let is_voter = to != self.me && self.members().role(to) == Some(Role::Voter);
        let until = work.beat + 2 * LOST;
        let Some(leading) = self.leading().filter(|_| is_voter) else { return false };
        leading.heir = Some((to, until));
        work.restless.insert(self.log);
        // It has to say so anew. One that stands still would be told all the same, and depose this leader whenever it woke.
        let last = self.last;
        if self.other(to).is_some_and(|other| other.matched == last) {
            self.greet(to, work);
        }
        true
    }

    fn hand_over(&mut self, work: &mut Work) {
        let Part::Leader(leading) = &self.part else { return };
        let Some((heir, _)) = leading.heir else { return };
        let mut answering = leading.others.iter().filter(|other| other.state == State::Streaming);
        if answering.any(|other| other.member == heir && other.matched == self.last) {
            work.send_later(&self.letter(heir, Message::Campaign));
        }
    }

    /// Sees after letters that were lost. Whether there is anything to wait for.
    pub(super) fn on_leaders_beat(&mut self, work: &mut Work) -> bool {
        let (last, commit, beat) = (self.last, self.commit, work.beat);
        let Some(leading) = self.leading() else { return false };
        leading.heir = leading.heir.filter(|(_, until)| *until > beat);
        if beat >= leading.round.0 + ROUND {
            leading.round = (beat, commit, leading.round.1);
        }
        let mut is_waiting = leading.heir.is_some() || commit < last;
        let mut others = std::mem::take(&mut leading.others);
        for other in &mut others {
            let has_all = other.state == State::Streaming && other.matched == last;
            if (has_all && other.commit == commit) || work.gone.contains(&other.member.node) {
                continue;
            }
            is_waiting = true;
            let patience = match other.state {
                _ if has_all => 1,
                State::New | State::Asked | State::Streaming => LOST,
                State::Filling => PIECE_LOST + other.filling.as_ref().map_or(0, Filling::crossing),
                State::Reading => READ_LOST,
            };
            if beat < other.heard_at + patience {
                continue;
            }
            if other.state == State::Streaming {
                // What it was sent may be on a slow way, and is not sent again unless it says that it lacks some.
                self.send(other, &[], work);
            } else {
                other.next = if other.matched > 0 { other.matched + 1 } else { other.next };
                other.ask_again();
            }
        }
        if let Some(leading) = self.leading() {
            leading.others = others;
        }
        work.busy.insert(self.log);
        is_waiting
    }
}
