//! Who leads. Nobody's clock runs for a group: whoever knows that a node is gone tells the groups that it led, and their members
//! ask for votes one after the other. First they ask whether they would get them, so that nobody loses a leader in vain.

use super::group::{Group, Part};
use super::member::{Member, Role};
use super::message::Message;
use super::work::Work;
use crate::log::{Position, Promise};

/// Beats between one member's turn to ask and the next one's.
const STEP: u64 = 3;
/// Beats until a member asks again.
const AGAIN: u64 = 8;
/// How often the time for an election is doubled, at most: to 13 s, about what makes a disk count as one that hangs.
const DOUBLINGS_MAX: u64 = 4;

impl Group {
    /// The node that led is gone, or nobody is known to lead: asks for votes when it is this member's turn.
    pub(super) fn campaign_later(&mut self, work: &mut Work) {
        self.campaign_in(0, work);
    }

    /// The node that led is gone. Whoever has found that out a moment earlier has been refused, and would lose its turn by it.
    pub(super) fn lose_leader(&mut self, work: &mut Work) {
        self.leader = None;
        self.campaign_later(work);
        if let Some(poll) = self.early_poll.take() {
            let (from, term, last) = *poll;
            self.on_poll(from, term, last, work);
        }
    }

    /// The node is gone that has its vote: the time that was left to that for counting is over.
    pub(super) fn lose_candidate(&mut self, work: &mut Work) {
        let before = self.campaign_at;
        if before > 0 {
            self.campaign_later(work);
            self.campaign_at = self.campaign_at.min(before);
        }
    }

    /// Leads at once: nobody else belongs to the group, so nobody has seen of it what this disk does not have.
    pub(super) fn lead_alone(&mut self, work: &mut Work) {
        self.vote_for_itself(work);
        self.commit_to(self.last, work);
        self.lead(work);
        self.tell_ready(work);
    }

    fn vote_for_itself(&mut self, work: &mut Work) {
        self.make_promise(Promise { term: self.promise.term + 1, candidate: self.me.number(), ..self.promise }, work);
    }

    fn campaign_in(&mut self, beats: u64, work: &mut Work) {
        let alive = self.members().voters().filter(|voter| !work.gone.contains(&voter.node));
        let before = alive.take_while(|voter| *voter != self.me).count() as u64;
        self.campaign_at = work.beat + 1 + beats + before * STEP;
        work.restless.insert(self.log);
    }

    /// Asks who would vote for it.
    pub(super) fn campaign(&mut self, work: &mut Work) {
        if !self.may_stand(work) {
            // Whoever leads will tell.
            self.campaign_at = 0;
            self.leader.take_if(|leader| work.gone.contains(&leader.node));
            return;
        }
        self.leader = None;
        self.ask_all(true, work);
        self.campaign_in(AGAIN, work);
    }

    /// The leader gives its place to this member: others know of no other leader, and need not be asked before.
    pub(super) fn take_over(&mut self, work: &mut Work) {
        if self.may_stand(work) && !matches!(self.part, Part::Leader(_)) {
            self.stand(work);
        }
    }

    fn may_stand(&self, work: &Work) -> bool {
        self.members().role(self.me) == Some(Role::Voter) && !work.has_withdrawn
    }

    fn stand(&mut self, work: &mut Work) {
        self.vote_for_itself(work);
        self.leader = None;
        self.ask_all(false, work);
        self.campaign_in(AGAIN << self.doublings(), work);
    }

    /// One for each term before this that has left nothing here. An election takes syncs one after the other, and with a slow disk each would be
    /// over before its votes are in.
    fn doublings(&self) -> u64 {
        self.promise.term.saturating_sub(self.last().term + 1).min(DOUBLINGS_MAX)
    }

    fn ask_all(&mut self, is_poll: bool, work: &mut Work) {
        self.part = Part::Candidate { is_poll, granted: Vec::new() };
        let last = self.last();
        for voter in self.members().voters().filter(|voter| *voter != self.me) {
            let message = if is_poll { Message::Poll { last } } else { Message::Ask { last } };
            let mut letter = self.letter(voter, message);
            letter.term += u64::from(is_poll);
            // What it has is what it asks for votes with: that has to be there.
            work.send_later(&letter);
        }
        self.on_granted(self.me, self.promise.term + u64::from(is_poll), is_poll, work);
    }

    pub(super) fn on_granted(&mut self, from: Member, term: u64, is_poll: bool, work: &mut Work) {
        let Part::Candidate { is_poll: asked_for_poll, granted } = &mut self.part else { return };
        if *asked_for_poll != is_poll || term != self.promise.term + u64::from(is_poll) {
            return;
        }
        if !granted.contains(&from) {
            granted.push(from);
        }
        let granted = granted.clone();
        if !self.members().most(|voter| granted.contains(&voter)) {
            return;
        }
        if !is_poll {
            self.lead(work);
        } else if !work.has_withdrawn {
            self.stand(work);
        }
    }

    pub(super) fn on_poll(&mut self, from: Member, term: u64, last: Position, work: &mut Work) {
        let is_new = term > self.promise.term;
        if is_new && self.leader == Some(from) {
            // It would not ask if it led.
            self.leader = None;
            self.campaign_later(work);
        }
        if matches!(self.part, Part::Leader(_)) {
            return self.greet(from, work);
        }
        let is_led = self.leader.is_some_and(|leader| !work.gone.contains(&leader.node));
        self.early_poll = (is_new && is_led).then(|| Box::new((from, term, last)));
        let granted = is_new && !is_led && last >= self.last();
        let mut letter = self.letter(from, Message::Polled { granted });
        if granted {
            letter.term = term;
        } else if !is_led && self.campaign_at == 0 {
            self.campaign_later(work);
        }
        work.send_later(&letter);
    }

    pub(super) fn on_ask(&mut self, from: Member, last: Position, work: &mut Work) {
        let is_free = self.promise.candidate == 0 || self.promise.candidate == from.number();
        let granted = is_free && last >= self.last();
        if granted && self.promise.candidate == 0 {
            self.make_promise(Promise { candidate: from.number(), ..self.promise }, work);
            if self.campaign_at > 0 && !work.gone.contains(&from.node) {
                // Its own turn may be the next beat, before the candidate has counted the votes.
                self.campaign_in(STEP + (AGAIN << self.doublings()) - AGAIN, work);
            }
        }
        self.answer(from, Message::Voted { granted }, work);
    }
}
