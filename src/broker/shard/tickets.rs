//! Dead letters that are under way, by the numbers of their tickets, and what is owed when they have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::hash::IdMap;
use crate::model::ids::{ChannelRef, MessageIndex, QueueId};
use crate::queue::{PublishOrigin, Verdict};

use super::super::envelope::{Arrival, Ticket};
use super::super::outbox::Outbox;
use super::joins::Join;

/// What is to be done once all letters of a message are in their queues for good.
#[derive(Clone, Debug)]
pub(super) enum Owed {
    /// Its record is settled.
    Record(QueueId, MessageIndex),
    /// Its publish is answered.
    Confirm(ChannelRef, u64, Verdict),
    /// It was a letter itself, and somebody waits for it.
    Letter(Ticket),
    /// It was moved here by somebody who waits; its old record is settled, unless it has other shards to go to, or was refused.
    Move(Arc<Outbox>, Option<(QueueId, MessageIndex)>),
    /// An answer that has followed the letters of rejections up to this number.
    Join(Join, u64),
}

/// Messages whose letters are on their way, by number.
#[derive(Debug, Default)]
pub(super) struct Letters {
    last: u64,
    pub(super) open: IdMap<u64, Open>,
    /// Letters that are to arrive, with the queues that did not take them when they were last sent.
    pub(super) refused: BTreeMap<(QueueId, MessageIndex), Arc<[QueueId]>>,
    /// Those lists, each once: a million letters for a thousand full queues have the same.
    lists: BTreeSet<Arc<[QueueId]>>,
    /// With more of them, those are dropped that no letter has.
    lists_max: usize,
}

#[derive(Debug)]
pub(super) struct Open {
    /// Letters that are not kept yet.
    left: u32,
    pub(super) owed: Option<Owed>,
    /// Queues that refused it: they are full, or deleted.
    pub(super) refused_by: Vec<QueueId>,
    /// Queues that took the publish of a client of another node, and in which it died at once.
    pub(super) died_in: Vec<QueueId>,
}

/// Who waits for the letters of a message that comes to a queue and dies at once.
pub(super) struct Waits {
    pub(super) arrival: Arrival,
    /// The message's own ticket, which an only letter may take over.
    pub(super) ticket: Option<Ticket>,
    pub(super) is_awaited: bool,
}

impl Letters {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Waits for this many letters; the number that they are to carry.
    pub(super) fn open(&mut self, left: u32, owed: Option<Owed>) -> u64 {
        self.last += 1;
        self.open.insert(self.last, Open { left, owed, refused_by: Vec::new(), died_in: Vec::new() });
        self.last
    }

    /// Notes the queues that are still to get a letter.
    pub(super) fn note_refused(&mut self, letter: (QueueId, MessageIndex), mut by: Vec<QueueId>) {
        by.sort_unstable();
        by.dedup();
        if self.lists.len() > self.lists_max {
            self.lists.retain(|list| Arc::strong_count(list) > 1);
            self.lists_max = 2 * self.lists.len();
        }
        let list = self.lists.get(by.as_slice()).cloned().unwrap_or_else(|| by.into());
        self.lists.insert(Arc::clone(&list));
        self.refused.insert(letter, list);
    }

    /// Waits for more.
    pub(super) fn add(&mut self, number: u64, count: u32) {
        self.open.get_mut(&number).expect("only what is waited for gets more letters").left += count;
    }

    /// A letter is in its queues for good, but those that refused it. If it was the last: what is owed, and who refused.
    pub(super) fn kept(&mut self, number: u64) -> Option<Open> {
        let open = self.open.get_mut(&number).expect("a letter is kept once");
        open.left -= 1;
        if open.left > 0 {
            return None;
        }
        self.open.remove(&number)
    }
}

impl Arrival {
    /// The number under which more letters are waited for; one letter is the message itself, until all is known of it.
    pub(super) fn number(&mut self, letters: &mut Letters) -> u64 {
        match *self {
            Self::Waits(number) => number,
            Self::None | Self::Passed => {
                let number = letters.open(1, None);
                *self = Self::Waits(number);
                number
            }
        }
    }
}

/// What is owed for a message: to whoever published it, or to whoever waits for it as a letter.
pub(super) fn owed_for(ticket: Option<Ticket>, origin: PublishOrigin, verdict: Verdict) -> Option<Owed> {
    match (ticket, origin) {
        (Some(ticket), _) => Some(Owed::Letter(ticket)),
        (None, PublishOrigin::Channel { channel, sequence }) => Some(Owed::Confirm(channel, sequence, verdict)),
        (None, PublishOrigin::Untracked | PublishOrigin::Unconfirmed(_)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_share_the_lists_of_queues_that_refused_them() {
        let (mut letters, letter) = (Letters::default(), |index| (QueueId(1), MessageIndex(index)));
        letters.note_refused(letter(1), vec![QueueId(3), QueueId(2)]);
        letters.note_refused(letter(2), vec![QueueId(2), QueueId(3)]);
        assert!(Arc::ptr_eq(&letters.refused[&letter(1)], &letters.refused[&letter(2)]));
        (0..1000).for_each(|queue| letters.note_refused(letter(3), vec![QueueId(queue)]));
        assert!(letters.lists.len() < 10, "lists that nobody has are dropped");
    }
}
