//! Dropping what is too much while some of it is not in memory. Messages keep coming during a load, and are not to be dropped for that.

use super::super::backlog::Taken;
use super::super::limits;
use super::Fifo;

/// A lane whose first messages were to be dropped, and were cold. Later ones of another priority would go first, however many of
/// them it takes to make up for one that is large; and then that one all the same.
#[derive(Debug)]
pub(super) struct Excess {
    lane: u8,
    /// The messages and bytes of the queue then, less those dropped since.
    waiting: (u64, u64),
}

impl Fifo {
    /// Takes the next message that a limit drops; none while that is cold.
    pub(super) fn pop_excess(&mut self) -> Option<Taken> {
        self.excess.take_if(|it| !self.ready.is_occupied(it.lane) || !limits::exceeds(&self.options, it.waiting));
        let least = self.ready.least_lane();
        let earlier = self.excess.as_ref().map(|excess| excess.lane).filter(|lane| Some(*lane) != least);
        let taken = match earlier {
            Some(lane) => self.ready.pop_oldest(lane),
            None => self.ready.pop_least(),
        };
        if let (Some(taken), Some(Excess { waiting: (length, bytes), .. })) = (&taken, self.excess.as_deref_mut()) {
            *length = length.saturating_sub(1);
            *bytes = bytes.saturating_sub(taken.entry.message.body_length() as u64);
        } else if taken.is_none() && earlier.is_none() {
            self.excess = least.map(|lane| Box::new(Excess { lane, waiting: self.waiting() }));
        }
        taken
    }

    /// Whether a consumer waits for the head, which is not in memory.
    #[inline]
    pub(super) fn is_head_awaited(&self) -> bool {
        self.ready.is_head_cold() && self.consumers.is_waiting()
    }
}
