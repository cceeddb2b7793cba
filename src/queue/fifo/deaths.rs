//! What becomes of messages that die: they are dropped, or become dead letters that may, or must, arrive.

use super::super::backlog::Entry;
use super::super::letters::Letter;
use super::super::{Effect, Reason, Recorded};
use super::Fifo;
use crate::model::entity::DeadLetterStrategy;
use crate::model::ids::{MessageIndex, QueueId, Timestamp};

impl Fifo {
    /// Lets a message go, as a dead letter if there is a place for those.
    pub(super) fn dead_letter(
        &mut self,
        now: Timestamp,
        (index, entry): (u64, Entry),
        reason: Reason,
        effects: &mut Vec<Effect>,
    ) {
        let tally = &mut self.tally;
        let (discarded, dead_lettered) = match reason {
            Reason::Expired => (&mut tally.expired_discarded, &mut tally.expired_dead_lettered),
            Reason::MaxLength => (&mut tally.dropped_discarded, &mut tally.dropped_dead_lettered),
            Reason::Rejected => (&mut tally.rejected_discarded, &mut tally.rejected_dead_lettered),
            Reason::DeliveryLimit => (&mut tally.poison_discarded, &mut tally.poison_dead_lettered),
        };
        if self.options.dead_letter.is_none() {
            *discarded += 1;
            return self.records.left(index, &entry.message);
        }
        *dead_lettered += 1;
        if self.keeps_letters() {
            self.letters.get_or_insert_default().push(index, reason).insert(index, entry);
            self.send_letters(now, effects);
            if self.letters.as_ref().is_some_and(|letters| letters.is_last(index)) {
                // It waits, and after a restart it is not to be delivered again.
                self.records.note_death(index, reason);
            }
            return;
        }
        let Entry { message, deaths, .. } = entry;
        let record = self.records.release(index, &message);
        effects.push(Effect::DeadLetter { message, reason, deaths, record });
    }

    /// Whether dead letters are to arrive, and stay until then.
    #[must_use]
    pub fn keeps_letters(&self) -> bool {
        let strategy = self.options.quorum.map(|rules| rules.dead_letter_strategy);
        strategy == Some(DeadLetterStrategy::AtLeastOnce) && self.options.dead_letter.is_some()
    }

    /// Sends letters on their way that are to arrive, as many as may be.
    pub(super) fn send_letters(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        let Some(letters) = &mut self.letters else { return };
        while let Some(Letter { index, entry, reason }) = letters.send(now, effects) {
            effects.push(Effect::DeadLetter {
                message: entry.message.clone(),
                reason: *reason,
                deaths: entry.deaths.clone(),
                record: Recorded::As(MessageIndex(*index)),
            });
        }
    }

    /// The letters of a message that died are in their queues, so its record is needed no more.
    pub fn letters_kept(&mut self, index: MessageIndex) {
        match self.letters.as_mut().and_then(|letters| letters.arrived(index.0)) {
            Some(letter) => {
                self.tally.letters_arrived += 1;
                self.records.left(index.0, &letter.entry.message);
            }
            None => self.records.settle_one(index.0),
        }
        self.forget_letters();
    }

    /// A letter has no queue to go to, or one is `full`. One that is to arrive stays for another try; any other is gone. Whether
    /// it stays.
    pub fn letters_refused(&mut self, now: Timestamp, index: MessageIndex, full: Option<QueueId>) -> bool {
        if self.finished {
            return false;
        }
        if let Some(reason) = self.letters.as_mut().and_then(|letters| letters.came_back(now, index.0, full)) {
            self.records.note_death(index.0, reason);
            return true;
        }
        self.records.settle_one(index.0);
        false
    }

    /// Whether a letter that is to arrive is not to be given to a queue yet: earlier ones wait until that has room.
    #[must_use]
    pub fn letter_would_overtake(&self, index: MessageIndex, target: QueueId) -> bool {
        self.letters.as_ref().is_some_and(|letters| letters.would_overtake(index.0, target))
    }

    /// Whether letters that are to arrive have found nobody who takes them for a while.
    #[must_use]
    pub fn has_stuck_letters(&self) -> bool {
        self.letters.as_ref().is_some_and(|letters| letters.is_stuck())
    }

    fn forget_letters(&mut self) {
        if self.letters.as_ref().is_some_and(|letters| letters.len() == 0) {
            self.letters = None;
        }
    }
}
