//! Messages that were delivered, and are unacknowledged or have come back. They are kept one by one, and a whole deep queue can come to that: so
//! they *shed* their contents, and stubs keep their places. An acknowledgement needs no more than the stub.

use super::backlog::Entry;
use super::weight::Weight;
use crate::model::message::MESSAGE_OVERHEAD;

/// How many such messages there are, and what they weigh when they are whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Census {
    pub len: u64,
    pub weight: Weight,
    /// The stubs among them.
    pub stubs: u64,
    pub of_stubs: Weight,
}

impl Census {
    /// By a look at each.
    pub(super) fn of<'a>(entries: impl Iterator<Item = &'a Entry>) -> Self {
        let mut census = Self::default();
        entries.for_each(|entry| census.add(entry));
        census
    }

    #[inline]
    pub(super) fn add(&mut self, entry: &Entry) {
        let weight = Weight::of(entry);
        self.len += 1;
        self.weight += weight;
        if entry.message.is_stub() {
            self.stubs += 1;
            self.of_stubs += weight;
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, entry: &Entry) {
        let weight = Weight::of(entry);
        self.len -= 1;
        self.weight -= weight;
        if entry.message.is_stub() {
            self.stubs -= 1;
            self.of_stubs -= weight;
        }
    }

    /// Makes a stub of one of them, whose record can be read.
    pub(super) fn shed(&mut self, entry: &mut Entry) {
        self.remove(entry);
        entry.message.shed();
        entry.deaths = None;
        self.add(entry);
    }

    /// Bytes of memory that they take now.
    pub(super) fn memory(&self) -> u64 {
        self.weight.memory - self.of_stubs.memory + self.stubs * MESSAGE_OVERHEAD as u64
    }

    /// Those of them that stubs would not take.
    pub(super) fn contents(&self) -> u64 {
        self.memory() - self.len * MESSAGE_OVERHEAD as u64
    }
}
