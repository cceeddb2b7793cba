//! Dropping what is too much while some of it is not in memory. Messages keep coming during a load, and the same ones are to be dropped
//! as if it had taken no time: with priorities, that depends on which were there at each drop.

use std::collections::VecDeque;

use super::super::backlog::Taken;
use super::super::{DeathHistory, limits};
use super::Fifo;

/// Late messages that are told apart. Earlier ones count as having come together.
const LATE_MAX: usize = 16 * 1024;

/// What has come since a queue was left beyond its limits.
#[derive(Debug, Default)]
pub(super) struct Excess {
    /// Indexes and body bytes. Each counts, and can be dropped, only when those before it are within the limits.
    late: VecDeque<(u64, u64)>,
    /// Of all of them.
    bytes: u64,
}

impl Excess {
    pub(super) fn note_late(&mut self, index: u64, bytes: u64) {
        if self.late.len() == LATE_MAX {
            self.admit();
        }
        self.late.push_back((index, bytes));
        self.bytes += bytes;
    }

    /// The first of the late ones counts from now on.
    fn admit(&mut self) {
        self.bytes -= self.late.pop_front().expect("one is late").1;
    }
}

impl Fifo {
    /// Whether a queue that refuses what is too much takes a message with this history all the same.
    #[cold]
    pub(super) fn takes_anyway(&self, deaths: Option<&DeathHistory>) -> bool {
        let (is_quorum, must_arrive) = (self.options.quorum.is_some(), deaths.is_some_and(|it| it.must_arrive));
        // Nobody would send it again. RabbitMQ's quorum queues refuse only what clients publish.
        if is_quorum && !must_arrive && deaths.is_some_and(DeathHistory::has_died) {
            return true;
        }
        // One that is too large by itself would be refused for ever, and letters wait behind it.
        let is_open = !limits::exceeds(&self.options, (1, 1)) || self.consumers.is_waiting();
        (is_quorum || must_arrive) && is_open && self.waiting().0 == 0
    }

    /// Takes the next message that a limit drops; none while that is cold.
    #[inline]
    pub(super) fn pop_excess(&mut self) -> Option<Taken> {
        let (length, bytes) = self.waiting();
        while let Some(excess) = &self.excess
            && let Some(&(first_late, _)) = excess.late.front()
        {
            // A consumer may have taken late ones.
            let earlier = (length.saturating_sub(excess.late.len() as u64), bytes.saturating_sub(excess.bytes));
            if self.exceeds(earlier) && self.ready.has_before(first_late) {
                return self.ready.pop_least_before(first_late);
            }
            self.excess.as_mut().expect("it was looked at").admit();
        }
        self.ready.pop_least()
    }

    /// Bytes that it takes to know the late messages.
    pub(in crate::queue) fn excess_memory(&self) -> u64 {
        self.excess.as_ref().map_or(0, |excess| (excess.late.capacity() * size_of::<(u64, u64)>()) as u64)
    }

    /// Whether a consumer waits for the head, which is not in memory.
    #[inline]
    pub(super) fn is_head_awaited(&self) -> bool {
        self.ready.is_head_cold() && self.consumers.is_waiting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_messages_are_bounded() {
        let mut excess = Excess::default();
        (0..LATE_MAX as u64 + 5).for_each(|index| excess.note_late(index, 2));
        assert_eq!((excess.late.len(), excess.late[0].0, excess.bytes), (LATE_MAX, 5, 2 * LATE_MAX as u64));
    }
}
