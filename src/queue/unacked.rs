//! Messages that were delivered and not settled yet, by index. Most are settled about in the order they were delivered,
//! so they lie in a sliding window of slots; stragglers and messages delivered out of order move to a tree, which keeps
//! the window as short as its contents.

mod browse;

use std::cmp::Reverse;
use std::collections::btree_map::Entry::Occupied;
use std::collections::{BTreeMap, VecDeque};

use super::backlog::Entry;
use super::census::Census;
use crate::model::ids::Timestamp;
use crate::model::message::Message;

/// Indexes that may be skipped in the window between two deliveries.
const GAP_MAX: u64 = 64;

/// Windows up to this length may be sparse.
const WINDOW_SLOTS_MIN: usize = 1024;

/// A delivered message.
#[derive(Debug)]
pub(super) struct Unacked {
    pub entry: Entry,
    pub delivered: Timestamp,
    /// Its place among those of that millisecond, as far as it is known.
    pub place: u16,
    /// The slot of its holder among the consumers.
    pub holder: u32,
    pub hold: Hold,
}

/// Why a message is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    Delivered,
    /// Its holder acknowledges nothing, and is a client of another node: until that has it, it must not be lost with this one.
    InTransit,
    /// It is being moved. It may go back into a block, so it stays whole.
    Lifted {
        /// It was among those that had been delivered and given back.
        came_back: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct UnackedMap {
    /// The message of index `base + n` in slot n; the first slot is never empty.
    window: VecDeque<Option<Unacked>>,
    base: u64,
    /// Messages in the window.
    in_window: usize,
    stragglers: BTreeMap<u64, Unacked>,
    census: Census,
    /// When the last delivery was, and its place.
    last: Option<(Timestamp, u16)>,
}

impl UnackedMap {
    pub(super) fn len(&self) -> usize {
        self.in_window + self.stragglers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_window == 0 && self.stragglers.is_empty()
    }

    pub(super) fn census(&self) -> &Census {
        &self.census
    }

    /// Makes stubs of the messages that `may` be, by a look at each.
    pub(super) fn shed(&mut self, may: impl Fn(u64, &Entry) -> bool) {
        let window = (self.base..).zip(&mut self.window).filter_map(|(index, slot)| Some((index, slot.as_mut()?)));
        for (index, unacked) in window.chain(self.stragglers.iter_mut().map(|(index, unacked)| (*index, unacked))) {
            if !matches!(unacked.hold, Hold::Lifted { .. }) && may(index, &unacked.entry) {
                self.census.shed(&mut unacked.entry);
            }
        }
    }

    /// The lowest index.
    pub(super) fn first_index(&self) -> Option<u64> {
        let in_window = (self.in_window > 0).then_some(self.base);
        in_window.into_iter().chain(self.stragglers.first_key_value().map(|(index, _)| *index)).min()
    }

    /// The message that has it.
    pub(super) fn first(&self) -> Option<&Message> {
        let first = self.stragglers.get(&self.first_index()?).or_else(|| self.window.front()?.as_ref());
        first.map(|unacked| &unacked.entry.message)
    }

    /// The place of a delivery that is made now.
    pub(super) fn next_place(&mut self, now: Timestamp) -> u16 {
        let place = self.last.filter(|(at, _)| *at == now).map_or(0, |(_, place)| place.saturating_add(1));
        self.last = Some((now, place));
        place
    }

    /// The next one has the first place again: of what another broker has delivered the order is not known.
    pub(super) fn forget_place(&mut self) {
        self.last = None;
    }

    /// Adds a message; no other has this index.
    pub(super) fn insert(&mut self, index: u64, unacked: Unacked) {
        self.census.add(&unacked.entry);
        if self.window.is_empty() {
            self.base = index;
        }
        if index < self.base {
            self.stragglers.insert(index, unacked);
            return;
        }
        let end = self.base + self.window.len() as u64;
        if index < end {
            self.place((index - self.base) as usize, index, unacked);
            return;
        }
        if index - end > GAP_MAX {
            while !self.window.is_empty() {
                self.set_first_aside();
            }
            self.base = index;
        } else {
            for _ in end..index {
                self.window.push_back(None);
            }
        }
        self.window.push_back(Some(unacked));
        self.in_window += 1;
        self.tidy();
    }

    /// Takes out a message when `holder` holds it.
    pub(super) fn remove(&mut self, index: u64, holder: u32) -> Option<Unacked> {
        let slot = index.checked_sub(self.base).and_then(|at| usize::try_from(at).ok());
        let unacked = match slot.and_then(|at| self.window.get_mut(at)) {
            Some(slot) if slot.as_ref().is_some_and(|unacked| unacked.holder == holder) => {
                let unacked = slot.take()?;
                self.in_window = self.in_window.checked_sub(1).expect("a message in the window leaves it once");
                self.tidy();
                unacked
            }
            _ => match self.stragglers.entry(index) {
                Occupied(straggler) if straggler.get().holder == holder => straggler.remove(),
                _ => return None,
            },
        };
        self.census.remove(&unacked.entry);
        Some(unacked)
    }

    /// The indexes of what these holders have, for each in the order of their deliveries; where that is not known the highest `priority` came first.
    pub(super) fn held_by(
        &self,
        holders: impl Iterator<Item = u32>,
        priority: impl Fn(&Entry) -> u8,
    ) -> BTreeMap<u32, Vec<u64>> {
        let mut held: BTreeMap<u32, Vec<u64>> = holders.map(|holder| (holder, Vec::new())).collect();
        if held.is_empty() {
            return held;
        }
        for (index, unacked) in self.iter() {
            if let Some(indexes) = held.get_mut(&unacked.holder) {
                indexes.push(index);
            }
        }
        // There may be millions: the messages themselves stay where they are, until each is taken.
        let place =
            |index: &u64| self.get(*index).map(|it| (it.delivered, it.place, Reverse(priority(&it.entry)), *index));
        held.values_mut().for_each(|indexes| indexes.sort_by_cached_key(place));
        held
    }

    fn get(&self, index: u64) -> Option<&Unacked> {
        let slot = index.checked_sub(self.base).and_then(|at| self.window.get(usize::try_from(at).ok()?));
        slot.and_then(Option::as_ref).or_else(|| self.stragglers.get(&index))
    }

    /// All messages, in no particular but always the same order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Unacked)> {
        let window = (self.base..).zip(&self.window).filter_map(|(index, slot)| Some((index, slot.as_ref()?)));
        window.chain(self.stragglers.iter().map(|(index, unacked)| (*index, unacked)))
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.in_window, self.window.iter().flatten().count(), "messages in the window");
        assert!(self.window.front().is_none_or(Option::is_some), "the window begins with a message");
        assert!(!self.is_sparse(), "the window is as short as its contents");
        let census = Census::of(self.iter().map(|(_, unacked)| &unacked.entry));
        assert_eq!(census, self.census, "what the unacknowledged messages weigh");
    }

    /// Puts a message into an empty slot of the window; a full one would be another message of this index.
    fn place(&mut self, at: usize, index: u64, unacked: Unacked) {
        assert!(self.window[at].is_none(), "index {index} is unacknowledged twice");
        self.window[at] = Some(unacked);
        self.in_window += 1;
    }

    fn is_sparse(&self) -> bool {
        self.window.len() > WINDOW_SLOTS_MIN && self.window.len() > 4 * self.in_window
    }

    fn set_first_aside(&mut self) {
        if let Some(Some(unacked)) = self.window.pop_front() {
            self.stragglers.insert(self.base, unacked);
            self.in_window -= 1;
        }
        self.base += 1;
    }

    /// Makes the window begin with a message, not sparse, and give back memory it does not need.
    #[inline]
    fn tidy(&mut self) {
        self.trim_front();
        if self.is_sparse() {
            while let Some(None) = self.window.back() {
                self.window.pop_back();
            }
            while self.is_sparse() {
                self.set_first_aside();
            }
            self.trim_front();
        }
        let capacity = self.window.capacity();
        if capacity > WINDOW_SLOTS_MIN && self.window.len() < capacity / 8 {
            self.window.shrink_to(capacity / 4);
        }
    }

    #[inline]
    fn trim_front(&mut self) {
        while let Some(None) = self.window.front() {
            self.window.pop_front();
            self.base += 1;
        }
    }
}
