//! Messages of a quorum queue that wait beside the ready ones, as dead letters or delayed since before a restart. A whole deep queue can come here, so they
//! leave memory like others, one by one, and are loaded when it is their turn.

use std::collections::BTreeMap;

use super::Effect;
use super::backlog::Entry;
use super::record::Loaded;
use super::weight::Weight;

/// Bytes of memory that a message takes while it is in the log only, with its place in the order of its owner.
const COLD_MEMORY: u64 = 112;
/// Bytes of memory that one load brings, about.
const LOAD_MEMORY: u64 = 1 << 20;
/// Messages that are looked at for one.
const LOAD_MESSAGES: usize = 4096;

/// Messages by their indexes.
#[derive(Debug, Default)]
pub(super) struct Parked {
    hot: BTreeMap<u64, Entry>,
    cold: BTreeMap<u64, Weight>,
    weight: Weight,
    /// Ascending; one load at a time.
    loading: Vec<u64>,
}

impl Parked {
    pub(super) fn insert(&mut self, index: u64, entry: Entry) {
        if entry.message.is_stub() {
            return self.insert_cold(index, Weight::of(&entry));
        }
        self.weight += Weight::of(&entry);
        self.hot.insert(index, entry);
    }

    /// Adds a message that is in the log only, and will weigh about so much.
    pub(super) fn insert_cold(&mut self, index: u64, weight: Weight) {
        self.weight += as_cold(weight);
        self.cold.insert(index, weight);
    }

    /// Takes a message out. If it is not in memory it is asked for, with some of those whose turn is `behind` it.
    pub(super) fn take(
        &mut self,
        index: u64,
        behind: impl Iterator<Item = u64>,
        effects: &mut Vec<Effect>,
    ) -> Option<Entry> {
        if let Some(entry) = self.hot.remove(&index) {
            self.weight -= Weight::of(&entry);
            return Some(entry);
        }
        self.request(index, behind, effects);
        None
    }

    /// Asks for such a message, unless others are being loaded.
    pub(super) fn request(&mut self, index: u64, behind: impl Iterator<Item = u64>, effects: &mut Vec<Effect>) {
        if self.loading.is_empty() {
            let mut bytes = self.cold.get(&index).expect("only what is parked is taken").memory;
            self.loading.push(index);
            for (next, weight) in behind.take(LOAD_MESSAGES).filter_map(|next| self.cold.get_key_value(&next)) {
                if bytes >= LOAD_MEMORY {
                    break;
                }
                bytes += weight.memory;
                self.loading.push(*next);
            }
            self.loading.sort_unstable();
            effects.push(Effect::Load { indexes: self.loading.clone(), bytes });
        }
    }

    /// Takes out all that are in memory.
    pub(super) fn take_loaded(&mut self) -> BTreeMap<u64, Entry> {
        self.weight -= self.hot.values().map(Weight::of).sum();
        std::mem::take(&mut self.hot)
    }

    pub(super) fn len(&self) -> usize {
        self.hot.len() + self.cold.len()
    }

    /// Whether nothing can be done for a message until a load is answered.
    pub(super) fn awaits(&self, index: u64) -> bool {
        !self.loading.is_empty() && self.cold.contains_key(&index)
    }

    /// Takes what was found of its load, if it is that one. The indexes of what is lost, ascending.
    pub(super) fn load(&mut self, indexes: &[u64], entries: &[Loaded]) -> Vec<u64> {
        let mut lost = Vec::new();
        if self.loading != indexes {
            return lost;
        }
        for index in std::mem::take(&mut self.loading) {
            self.weight -= as_cold(self.cold.remove(&index).expect("what is being loaded stays"));
            match Loaded::find(entries, index) {
                Some(loaded) => self.insert(index, loaded.clone().into()),
                None => lost.push(index),
            }
        }
        lost
    }

    /// Leaves messages up to the index `flushed` to the log, the latest first, until so many bytes are freed. The bytes freed.
    pub(super) fn page_out(&mut self, bytes_max: u64, flushed: u64) -> u64 {
        let before = self.weight.memory;
        while before - self.weight.memory < bytes_max
            && let Some((&index, entry)) = self.hot.range(..=flushed).next_back()
        {
            let weight = Weight::of(entry);
            self.weight = self.weight - weight + as_cold(weight);
            self.hot.remove(&index);
            self.cold.insert(index, weight);
        }
        before - self.weight.memory
    }

    pub(super) fn weight(&self) -> Weight {
        self.weight
    }

    /// `count` is how many its owner knows of.
    pub(super) fn check_invariants(&self, count: usize) {
        let weight: Weight = self.hot.values().map(Weight::of).chain(self.cold.values().copied().map(as_cold)).sum();
        assert_eq!((weight, self.len()), (self.weight, count), "what is parked");
    }
}

fn as_cold(weight: Weight) -> Weight {
    Weight { memory: weight.memory.min(COLD_MEMORY), ..weight }
}
