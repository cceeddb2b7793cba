//! When messages that were delivered leave their contents to the log.

use super::super::backlog::Entry;
use super::super::ready::RETURNED_AHEAD;
use super::Fifo;

/// Bytes of new contents that pay for the look at one message.
const LOOK_BYTES: u64 = 32;

impl Fifo {
    /// Bytes of memory that the contents of messages take which are unacknowledged, or have come back.
    #[inline]
    #[must_use]
    pub fn delivered_contents(&self) -> u64 {
        self.unacked.census().contents() + self.ready.came_back().contents()
    }

    /// Whether `shed`, which looks at all of those, may free enough for that.
    #[inline]
    pub fn is_worth_shedding(&mut self) -> bool {
        let (contents, returned) = (self.delivered_contents(), self.ready.came_back().len);
        self.unshed = self.unshed.min(contents);
        contents - self.unshed > LOOK_BYTES * (self.unacked.census().len + returned)
            && (returned > 0 || self.unacked.first_index().is_some_and(|first| first <= self.flushed))
    }

    /// Makes stubs of those that can be read back, and that nobody is about to get.
    pub fn shed(&mut self) {
        self.shed_behind(if self.is_read() { RETURNED_AHEAD } else { 0 });
    }

    /// The same, sparing so many bytes of the first that came back.
    pub(super) fn shed_behind(&mut self, ahead: u64) {
        let (flushed, durability) = (self.flushed, self.records.durability());
        let may = |index, Entry { message, .. }: &Entry| {
            !message.is_stub() && index <= flushed && durability.has_record(message)
        };
        self.unacked.shed(may);
        self.ready.shed(ahead, may);
        self.unshed = self.delivered_contents();
    }
}
