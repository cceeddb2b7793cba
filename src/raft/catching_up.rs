//! A member that was away for so long that the proposals it lacks are gone. It says what it has, and keeps that unless told that it has died. First it gets the
//! entries that live and that it never had, in pieces, then what else became of the logs: one record, which makes them what they
//! are elsewhere. If another leads meanwhile, it goes on from where it is.

use bytes::Bytes;

use super::group::Group;
use super::member::Member;
use super::message::{Joint, Message};
use super::work::{Asks, Question, Work};
use crate::log::{NextEntries, Outcome};

/// Each time a member says what it has, the pieces begin with a multiple of this. The leader sends some before they are asked for: one that comes
/// late, behind one that was lost, must not pass for the first of the next series.
const SERIES: u64 = 1 << 32;

impl Group {
    pub(super) fn on_entries(&mut self, from: Member, joint: Joint, piece: u64, records: &Bytes, work: &mut Work) {
        if !self.joins(from, joint, work) {
            return;
        }
        match self.wanted {
            Some(wanted) if piece > 0 => {
                if wanted == piece && work.batch.stage(self.log, records).is_ok() {
                    self.note_unwritten(work);
                    self.ask_for(from, piece + 1, Bytes::new(), work);
                }
            }
            Some(_) | None => {
                // A question says up to where pieces are numbered already: this process may be a later one than had them.
                let sent = records.first_chunk().filter(|_| piece == 0).map_or(0, |sent| u64::from_le_bytes(*sent));
                self.last_piece = self.last_piece.max(sent);
                // The log knows what there is.
                work.questions.push(Question { log: self.log, term: self.promise.term, asks: Asks::Next });
            }
        }
    }

    pub(super) fn on_next(&mut self, next: &NextEntries, work: &mut Work) {
        if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
            let first = (self.last_piece | (SERIES - 1)).wrapping_add(1);
            self.ask_for(leader, first, next.bytes().into(), work);
        }
    }

    fn ask_for(&mut self, leader: Member, piece: u64, next: Bytes, work: &mut Work) {
        (self.last_piece, self.wanted) = (self.last_piece.max(piece), Some(piece));
        self.answer(leader, Message::Wanted { piece, next }, work);
    }

    pub(super) fn on_outcome(&mut self, from: Member, joint: Joint, piece: u64, outcome: &Bytes, work: &mut Work) {
        let Some(outcome) = Outcome::read(outcome) else { return };
        let base = outcome.base();
        if self.term_of(base.index) == Some(base.term) {
            return self.answer(from, Message::Appended { matched: base.index, commit: self.commit }, work);
        }
        if !self.joins(from, joint, work) || self.wanted != Some(piece) {
            return;
        }
        work.batch.install(self.log, &outcome);
        self.become_outcome(base, outcome.terms(), outcome.members(), work);
        self.answer(from, Message::Appended { matched: base.index, commit: self.commit }, work);
    }

    /// Whether the leader's log goes on where this one ends. What this one has besides was never committed, and is cut off.
    fn joins(&mut self, from: Member, joint: Joint, work: &mut Work) -> bool {
        if self.last < joint.after {
            let (last, commit) = (self.last(), self.commit);
            self.answer(from, Message::Rejected { last, commit }, work);
            return false;
        }
        if self.last > joint.after {
            if joint.after < self.commit || self.term_of(joint.after + 1) == Some(joint.next_term) {
                // It has more than the leader knows of.
                let matched = self.commit.max(joint.after + 1);
                self.answer(from, Message::Appended { matched, commit: self.commit }, work);
                return false;
            }
            self.cut(joint.after + 1, work);
        }
        self.commit_to(joint.after, work);
        true
    }
}
