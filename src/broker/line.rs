//! Queues that wait for one connection, in the order in which they began to.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::QueueId;

/// Lower ones have waited longer.
pub(super) type Place = u64;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Line {
    by_place: BTreeMap<Place, QueueId>,
    queues: BTreeSet<QueueId>,
}

impl Line {
    /// One that waits already keeps its place. No other queue has this one.
    pub(super) fn join(&mut self, place: Place, queue: QueueId) {
        if self.queues.insert(queue) {
            assert!(self.by_place.insert(place, queue).is_none(), "two queues have one place");
        }
    }

    /// By their ids.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.queues.iter().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn retain(&mut self, stays: impl Fn(QueueId) -> bool) {
        self.by_place.retain(|_, queue| stays(*queue));
        self.queues.retain(|queue| stays(*queue));
    }

    pub(super) fn first_place(&self) -> Option<Place> {
        self.by_place.keys().next().copied()
    }

    pub(super) fn pop(&mut self) -> Option<(Place, QueueId)> {
        self.by_place.pop_first().inspect(|(_, queue)| _ = self.queues.remove(queue))
    }

    /// All of them, the first one first.
    pub(super) fn take(&mut self) -> BTreeMap<Place, QueueId> {
        std::mem::take(self).by_place
    }
}
