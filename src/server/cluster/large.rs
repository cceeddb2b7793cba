//! Large messages on their way to clients of this node. The node that leads has each once for all who get it; here it is once for each
//! connection, until that client has read it. So they share a budget, and what has no room stays with the other node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::model::narrow::narrow;
use crate::relay::Incoming;

/// Bytes of a frame that needs room, and what room is counted in.
const LARGE: usize = 1 << 20;
/// They have so small a part of the watermark: while one comes it takes a multiple of its size.
const WATERMARK_SHARE: u64 = 8;
/// How long a client may keep room that others wait for: as long as RabbitMQ waits for one that does not read, and more for each MiB.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_EACH: Duration = Duration::from_secs(1);

/// The room of all connections.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    left: Arc<Semaphore>,
    all: u32,
    /// Has a receiver for each connection that waits for room.
    waiters: watch::Sender<()>,
}

impl Budget {
    /// Of a node with this watermark, in bytes. One message alone may be larger.
    pub(super) fn new(watermark: u64) -> Self {
        let all = u32::try_from(watermark / WATERMARK_SHARE / LARGE as u64).unwrap_or(u32::MAX).clamp(1, 1 << 24);
        Self { left: Arc::new(Semaphore::new(all as usize)), all, waiters: watch::Sender::default() }
    }
}

/// The room of one connection: for one frame at a time.
#[derive(Debug)]
pub(super) struct Room {
    budget: Budget,
    /// With the number of its frame.
    taken: Option<(u64, OwnedSemaphorePermit)>,
    /// When it is looked whether the client keeps others waiting.
    due: Option<Instant>,
}

impl Room {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), taken: None, due: None }
    }

    /// Whether more may be read of what comes, while so many bytes wait for the client. Gives back what is not needed any more.
    pub(super) fn admits(&mut self, incoming: Option<Incoming>, waiting: usize) -> bool {
        let is_taken = |number: u64| incoming.is_some_and(|incoming| incoming.number == number);
        self.taken.take_if(|(number, _)| !is_taken(*number) && waiting < LARGE);
        // Until it is here, it is not the client that takes its time.
        let unread = self.taken.as_ref().filter(|(number, _)| !is_taken(*number));
        let patience = |taken: &OwnedSemaphorePermit| {
            PATIENCE + PATIENCE_EACH * narrow(taken.num_permits(), "it was asked for so")
        };
        self.due = unread.map(|(_, taken)| self.due.unwrap_or_else(|| Instant::now() + patience(taken)));
        incoming.is_none_or(|incoming| incoming.length < LARGE)
            || self.taken.as_ref().is_some_and(|(number, _)| is_taken(*number))
    }

    /// When [`Self::is_overdue`] is to be asked.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Whether the client has had its time to read, and another one waits for room.
    pub(super) fn is_overdue(&mut self, now: Instant) -> bool {
        let Some(due) = self.due.as_mut().filter(|due| **due <= now) else { return false };
        *due = now + PATIENCE_EACH;
        self.budget.waiters.receiver_count() > 0
    }

    /// Returns when there is room for a frame that was not admitted; never while the one before it waits for the client.
    pub(super) async fn take(&mut self, incoming: Option<Incoming>) {
        let wanted = incoming.filter(|incoming| incoming.length >= LARGE && self.taken.is_none());
        let Some(Incoming { number, length }) = wanted else { return std::future::pending().await };
        let count = u32::try_from(length.div_ceil(LARGE)).unwrap_or(u32::MAX).min(self.budget.all);
        let _waits = self.budget.waiters.subscribe();
        let taken = Arc::clone(&self.budget.left).acquire_many_owned(count).await;
        self.taken = Some((number, taken.expect("it is never closed")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_client_is_overdue_only_while_another_one_waits() {
        let (budget, incoming) = (Budget::new(0), Some(Incoming { number: 1, length: LARGE }));
        let (mut slow, mut other) = (Room::new(&budget), Room::new(&budget));
        slow.take(incoming).await;
        slow.admits(None, LARGE);
        let mut is_overdue = || slow.is_overdue(slow.deadline().unwrap());
        assert!(!is_overdue(), "all room is taken, and nobody wants any");
        tokio::select! {
            biased;
            () = other.take(incoming) => panic!("there is no room"),
            is_overdue = async { is_overdue() } => assert!(is_overdue),
        }
        assert!(!is_overdue(), "the other one is gone");
    }
}
