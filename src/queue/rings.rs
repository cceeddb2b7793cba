//! The consumers that are ready, by their slots: a ring for each priority. Clients choose priorities freely, so there may be thousands.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Rings {
    /// The ring of the highest priority, mostly the only one. Empty only if there are no others.
    top: VecDeque<u32>,
    priority: i64,
    /// None is empty.
    lower: BTreeMap<i64, VecDeque<u32>>,
}

impl Rings {
    /// Who is served next.
    #[inline]
    pub(super) fn front(&self) -> Option<u32> {
        self.top.front().copied()
    }

    /// That one goes to the end of its ring.
    #[inline]
    pub(super) fn rotate(&mut self) {
        if self.top.len() > 1 {
            self.top.rotate_left(1);
        }
    }

    #[inline]
    pub(super) fn pop_front(&mut self) {
        self.top.pop_front();
        self.refill();
    }

    pub(super) fn push(&mut self, priority: i64, slot: u32) {
        if !self.top.is_empty() && priority != self.priority {
            if priority < self.priority {
                return self.lower.entry(priority).or_default().push_back(slot);
            }
            self.lower.insert(self.priority, mem::take(&mut self.top));
        }
        self.priority = priority;
        self.top.push_back(slot);
    }

    pub(super) fn remove(&mut self, priority: i64, slot: u32) {
        let ring = self.lower.get_mut(&priority).unwrap_or(&mut self.top);
        ring.retain(|other| *other != slot);
        if ring.is_empty() {
            self.lower.remove(&priority);
        }
        self.refill();
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&u32) -> bool) {
        self.top.retain(&stays);
        self.lower.retain(|_, ring| {
            ring.retain(&stays);
            !ring.is_empty()
        });
        self.refill();
    }

    /// All with their priorities, in the order of their turns.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, u32)> {
        let rings = [(&self.priority, &self.top)].into_iter().chain(self.lower.iter().rev());
        rings.flat_map(|(priority, ring)| ring.iter().map(|slot| (*priority, *slot)))
    }

    #[inline]
    fn refill(&mut self) {
        if self.top.is_empty()
            && let Some(next) = self.lower.pop_last()
        {
            (self.priority, self.top) = next;
        }
    }
}
