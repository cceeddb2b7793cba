//! What comes back to a quorum queue is first for its consumers, and only the rest is too much. They may have room for all of it, and take
//! seconds: it has to be read from the disk, and to cross their connections. Meanwhile the limits are higher by what has come back.

use super::super::{Effect, limits};
use super::Fifo;
use crate::model::entity::Overflow;
use crate::model::ids::Timestamp;

impl Fifo {
    /// Whether so many messages with so many body bytes are too much for now.
    #[inline]
    pub(super) fn exceeds(&self, (length, bytes): (u64, u64)) -> bool {
        let spared = self.spared.unwrap_or_default();
        limits::exceeds(&self.options, (length.saturating_sub(spared.0), bytes.saturating_sub(spared.1)))
    }

    /// Whether a quorum queue would drop messages if it spared none. What was too much before is not for its consumers.
    pub(super) fn has_some_to_spare(&self) -> bool {
        self.options.quorum.is_some() && self.excess.is_none() && self.is_over_by_itself()
    }

    fn is_over_by_itself(&self) -> bool {
        self.options.overflow == Overflow::DropHead
            && !self.ready.is_empty()
            && limits::exceeds(&self.options, self.waiting())
    }

    /// Raises the limits, if that is needed and somebody is to take the messages.
    #[cold]
    pub(super) fn spare(&mut self) {
        if !self.has_some_to_spare() || !self.consumers.have_room() {
            return;
        }
        // After a change of the leader it is not known which have come back. Later ones raise the limits only as far as they are there
        // together, or a consumer that gives back one after the other would do so without an end.
        let least = self.spared.unwrap_or_else(|| limits::overshoot(&self.options, self.waiting()));
        let back = self.ready.came_back();
        self.spared = Some((least.0.max(back.len), least.1.max(back.weight.bytes)));
    }

    /// Goes back to the limits once the queue is within them, or no consumer has room.
    pub(super) fn look_at_spared(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.spared.is_some() && !(self.is_over_by_itself() && self.consumers.have_room()) {
            self.spared = None;
            self.trim(now, effects);
        }
    }
}
