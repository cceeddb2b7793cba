//! Changes of definitions hold at once, and are durable a moment later. What follows from one in between is promised to nobody: a
//! crash or another leader may bring back the binding that a message has missed, or the queue that was not there to be deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::definitions::Change;
use super::shard::TurnMark;

/// Names share so many places. One that shares its place with a name that has changed waits for nothing.
const PLACES: usize = 1024;

/// Submissions of the definitions, by their numbers from 1 on. A disk that is full holds up only what such a change may concern.
#[derive(Debug)]
pub(super) struct Uncommitted {
    last: AtomicU64,
    /// The last one by which a queue may miss a message.
    last_of_routes: AtomicU64,
    /// The last one that has made or removed an exchange or a queue, by the place of its name.
    last_of_names: [AtomicU64; PLACES],
    durable: Arc<AtomicU64>,
}

impl Default for Uncommitted {
    fn default() -> Self {
        let (last, last_of_routes, durable) = Default::default();
        Self { last, last_of_routes, last_of_names: [const { AtomicU64::new(0) }; PLACES], durable }
    }
}

impl Uncommitted {
    /// What goes with the next submission. To be called in their order, and before anybody sees its changes.
    pub(super) fn add(&self, changes: &[Change]) -> TurnMark {
        let number = self.last.fetch_add(1, Ordering::AcqRel) + 1;
        let note = |last: &AtomicU64| last.store(number, Ordering::Release);
        for change in changes {
            let (name, may_divert) = match change {
                Change::AddExchange { exchange, .. } => (Some(exchange.name.as_str()), false),
                Change::AddQueue { queue, .. } => (Some(queue.name.as_str()), false),
                Change::RemoveExchange { exchange, .. } => (Some(exchange.as_str()), true),
                Change::RemoveQueue { queue, .. } => (Some(queue.as_str()), true),
                Change::RemoveVhost { .. } => {
                    self.last_of_names.iter().for_each(note);
                    (None, true)
                }
                // A new binding takes messages from an alternate exchange; policies are parameters.
                Change::Bind { .. }
                | Change::Unbind { .. }
                | Change::SetParameter { .. }
                | Change::RemoveParameter { .. } => (None, true),
                Change::SetVhost { .. }
                | Change::SetUser { .. }
                | Change::RemoveUser { .. }
                | Change::ReserveQueueIds { .. } => (None, false),
            };
            name.map(|name| self.last_of(name))
                .into_iter()
                .chain(may_divert.then_some(&self.last_of_routes))
                .for_each(note);
        }
        TurnMark::new(&self.durable, number)
    }

    /// Whether a change that the caller has seen may not be durable.
    pub(super) fn any(&self) -> bool {
        self.is_ahead(&self.last)
    }

    /// The same of those that say which queues get a message, and keep it.
    #[inline]
    pub(super) fn any_of_routes(&self) -> bool {
        self.is_ahead(&self.last_of_routes)
    }

    /// The same of whether an exchange or a queue has this name.
    pub(super) fn any_of(&self, name: &str) -> bool {
        self.is_ahead(self.last_of(name))
    }

    fn last_of(&self, name: &str) -> &AtomicU64 {
        &self.last_of_names[crc32c::crc32c(name.as_bytes()) as usize % PLACES]
    }

    #[inline]
    fn is_ahead(&self, last: &AtomicU64) -> bool {
        last.load(Ordering::Acquire) > self.durable.load(Ordering::Acquire)
    }
}
