//! Large messages on their way to clients of this node. The node that leads has each once for all who get it; here it is once for each
//! connection, until that client has read it. So they share a budget, and what has no room stays with the other node.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::relay::Incoming;

/// Bytes of a frame that needs room, and what room is counted in.
const LARGE: usize = 1 << 20;
/// They have so small a part of the watermark: while one comes it takes a multiple of its size.
const WATERMARK_SHARE: u64 = 8;

/// The room of all connections.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    left: Arc<Semaphore>,
    all: u32,
}

impl Budget {
    /// Of a node with this watermark, in bytes. One message alone may be larger.
    pub(super) fn new(watermark: u64) -> Self {
        let all = u32::try_from(watermark / WATERMARK_SHARE / LARGE as u64).unwrap_or(u32::MAX).clamp(1, 1 << 24);
        Self { left: Arc::new(Semaphore::new(all as usize)), all }
    }
}

/// The room of one connection: for one frame at a time.
#[derive(Debug)]
pub(super) struct Room {
    budget: Budget,
    /// With the number of its frame.
    taken: Option<(u64, OwnedSemaphorePermit)>,
}

impl Room {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), taken: None }
    }

    /// Whether more may be read of what comes, while so many bytes wait for the client. Gives back what is not needed any more.
    pub(super) fn admits(&mut self, incoming: Option<Incoming>, waiting: usize) -> bool {
        let is_taken = |number: u64| incoming.is_some_and(|incoming| incoming.number == number);
        self.taken.take_if(|(number, _)| !is_taken(*number) && waiting < LARGE);
        incoming.is_none_or(|incoming| incoming.length < LARGE)
            || self.taken.as_ref().is_some_and(|(number, _)| is_taken(*number))
    }

    /// Returns when there is room for a frame that was not admitted; never while the one before it waits for the client.
    pub(super) async fn take(&mut self, incoming: Option<Incoming>) {
        let wanted = incoming.filter(|incoming| incoming.length >= LARGE && self.taken.is_none());
        let Some(Incoming { number, length }) = wanted else { return std::future::pending().await };
        let count = u32::try_from(length.div_ceil(LARGE)).unwrap_or(u32::MAX).min(self.budget.all);
        let taken = Arc::clone(&self.budget.left).acquire_many_owned(count).await;
        self.taken = Some((number, taken.expect("it is never closed")));
    }
}
