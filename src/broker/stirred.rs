//! Which queues have new numbers. Whoever looks at all of them every few seconds passes over the others without touching their memory:
//! with many idle queues, waiting for that was most of what a broker did.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::model::ids::QueueId;

/// Queues share so many flags.
const FLAGS: usize = 16 * 1024;

/// Shards set flags, one reader takes them.
#[derive(Debug)]
pub(super) struct StirredFlags(Box<[AtomicBool]>);

/// The flags as they were taken.
#[derive(Debug)]
pub struct Stirred(Vec<bool>);

impl Default for StirredFlags {
    fn default() -> Self {
        Self((0..FLAGS).map(|_| AtomicBool::new(false)).collect())
    }
}

impl StirredFlags {
    /// To be called after a queue's numbers were stored.
    #[inline]
    pub(super) fn set(&self, queue: QueueId) {
        self.0[place(queue)].store(true, Ordering::Release);
    }

    /// Those that were set since the last call.
    pub(super) fn take(&self) -> Stirred {
        let take = |flag: &AtomicBool| flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Acquire);
        Stirred(self.0.iter().map(take).collect())
    }
}

impl Stirred {
    /// Whether a queue may have new numbers.
    #[must_use]
    pub fn has(&self, queue: QueueId) -> bool {
        self.0[place(queue)]
    }
}

fn place(queue: QueueId) -> usize {
    usize::try_from(queue.0 % FLAGS as u64).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_taken_once() {
        let flags = StirredFlags::default();
        flags.set(QueueId(u64::MAX));
        let [first, second] = [flags.take(), flags.take()];
        assert_eq!(
            [first.has(QueueId(u64::MAX)), first.has(QueueId(7)), second.has(QueueId(u64::MAX))],
            [true, false, false]
        );
    }
}
