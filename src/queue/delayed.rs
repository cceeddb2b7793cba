//! Messages that came back to a quorum queue and wait before they are delivered again.

use std::collections::BTreeMap;

use super::Effect;
use super::backlog::{Entry, NEVER};
use super::parked::Parked;
use super::record::{IndexRange, Loaded, Records};
use super::weight::Weight;
use crate::model::ids::Timestamp;

#[derive(Debug, Default)]
pub(super) struct Delayed {
    /// Indexes, by when they are due and by the order in which they came back.
    waiting: BTreeMap<(Timestamp, u64), u64>,
    next_order: u64,
    pub(super) parked: Parked,
}

impl Delayed {
    /// Adds a message, which is for the caller to park.
    pub(super) fn push(&mut self, due: Timestamp, index: u64) -> &mut Parked {
        self.waiting.insert((due, self.next_order), index);
        self.next_order += 1;
        &mut self.parked
    }

    /// Takes a message whose time has come, or has it loaded. `returned` are those that are ready again, and in memory.
    pub(super) fn take_due(
        &mut self,
        now: Timestamp,
        returned: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<(u64, Entry)> {
        let is_due = self.deadline(returned) <= now;
        let mut waiting = self.waiting.values().copied();
        let index = waiting.next().filter(|_| is_due)?;
        let entry = self.parked.take(index, waiting, effects)?;
        self.waiting.pop_first();
        Some((index, entry))
    }

    /// When there is something to take. What is in the log only stays there until all that came back before it are delivered.
    pub(super) fn deadline(&self, returned: u64) -> Timestamp {
        let waits = |index: &u64| self.parked.awaits(*index) || returned > 0 && self.parked.is_cold(*index);
        if self.waiting.values().next().is_some_and(waits) { NEVER } else { self.next_due() }
    }

    /// See [`Parked::load`].
    pub(super) fn load(&mut self, indexes: &[u64], entries: &[Loaded]) -> Vec<u64> {
        let lost = self.parked.load(indexes, entries);
        if !lost.is_empty() {
            self.waiting.retain(|_, index| lost.binary_search(index).is_err());
        }
        lost
    }

    /// When the next message is due.
    pub(super) fn next_due(&self) -> Timestamp {
        self.waiting.first_key_value().map_or(NEVER, |((due, _), _)| *due)
    }

    /// When the last message is due.
    pub(super) fn last_due(&self) -> Timestamp {
        self.waiting.last_key_value().map_or(NEVER, |((due, _), _)| *due)
    }

    pub(super) fn len(&self) -> u64 {
        self.waiting.len() as u64
    }

    pub(super) fn weight(&self) -> Weight {
        self.parked.weight()
    }

    /// Drops all; how many they were.
    pub(super) fn clear(&mut self, records: &mut Records) -> u64 {
        let count = self.len();
        for index in self.waiting.values() {
            records.settle(IndexRange { first: *index, last: *index });
        }
        *self = Self { next_order: self.next_order, ..Self::default() };
        count
    }

    pub(super) fn check_invariants(&self) {
        self.parked.check_invariants(self.waiting.len());
    }
}
