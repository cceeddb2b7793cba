//! Consumers that the gate has refused, in that order, and which of them may still overdraw their credit.

use std::collections::VecDeque;

/// Of slots.
#[derive(Debug, Default)]
pub(super) struct Blocked {
    slots: VecDeque<u32>,
    /// So many of the first were refused an overdraft as well. Otherwise each message of a full queue would ask them all again.
    exhausted: usize,
}

impl Blocked {
    pub(super) fn push(&mut self, slot: u32) {
        self.slots.push_back(slot);
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = u32> {
        self.slots.iter().copied()
    }

    /// Those that stay are asked for an overdraft anew.
    pub(super) fn retain(&mut self, stays: impl FnMut(&u32) -> bool) {
        self.slots.retain(stays);
        self.exhausted = 0;
    }

    pub(super) fn take_all(&mut self) -> VecDeque<u32> {
        std::mem::take(self).slots
    }

    /// Whether one has not been refused an overdraft.
    #[inline]
    pub(super) fn may_overdraw(&self) -> bool {
        self.exhausted < self.slots.len()
    }

    /// Takes out the first that is granted one.
    pub(super) fn take_granted(&mut self, mut is_granted: impl FnMut(u32) -> bool) -> Option<u32> {
        self.exhausted += self.slots.range(self.exhausted..).take_while(|slot| !is_granted(**slot)).count();
        self.slots.remove(self.exhausted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_refused_an_overdraft_is_not_asked_again_for_each_message() {
        let (mut blocked, mut asked) = (Blocked::default(), Vec::new());
        (0..4).for_each(|slot| blocked.push(slot));
        let mut is_granted = |slot| {
            asked.push(slot);
            slot == 2
        };
        assert_eq!([(); 3].map(|()| blocked.take_granted(&mut is_granted)), [Some(2), None, None]);
        assert_eq!((asked, blocked.may_overdraw()), (vec![0, 1, 2, 3], false));
        blocked.retain(|slot| *slot != 0);
        assert_eq!(blocked.take_granted(|_| true), Some(1));
    }
}
