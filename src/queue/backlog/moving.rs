//! Messages that are taken out of the middle of a backlog and may come back to their places.

use std::iter;

use super::super::weight::Weight;
use super::{Backlog, Block, Entry, HotBlock, Slot};
use crate::model::ids::Timestamp;

impl Backlog {
    /// Whether the message is here, and in the log only.
    pub(in crate::queue) fn is_cold(&self, index: u64) -> bool {
        match self.blocks.get(self.block_of(index)) {
            Some(Block::Cold(block)) => block.indexes().any(|other| other == index),
            Some(Block::Hot(_)) | None => false,
        }
    }

    /// A message of the cold block in the middle of which this index would have its place.
    pub(in crate::queue) fn cold_around(&self, index: u64) -> Option<u64> {
        match self.blocks.get(self.block_of(index)) {
            Some(Block::Cold(block)) => (block.first < index).then_some(block.first),
            Some(Block::Hot(_)) | None => None,
        }
    }

    /// Puts a message back that was here. No cold block is around its place. If it has no record, and the others of its block
    /// have some only so that they can leave memory, those are `forgotten`. Expiry and index of those behind it that may have to be
    /// noted now, as they expire earlier.
    pub(in crate::queue) fn put_back(
        &mut self,
        index: u64,
        entry: Entry,
        is_logged: impl Fn(&Entry) -> bool,
        forgotten: impl FnMut(u64),
    ) -> Vec<(Timestamp, u64)> {
        let expires = entry.expires;
        let place = self.block_of(index);
        let is_hot = |at: &usize| self.blocks.get(*at).is_some_and(|block| block.hot().is_some());
        let at = [Some(place), place.checked_sub(1)].into_iter().flatten().find(is_hot).unwrap_or_else(|| {
            let latest = place.checked_sub(1).map_or(Timestamp(0), |before| *self.blocks[before].latest_mut());
            self.blocks.insert(place, Block::Hot(HotBlock { latest, ..HotBlock::default() }));
            place
        });
        if let Block::Hot(block) = &mut self.blocks[at] {
            if block.recorded && !is_logged(&entry) {
                block.recorded = false;
                block.entries().filter(|(_, other)| !is_logged(other)).map(|(index, _)| index).for_each(forgotten);
            }
            block.put_back(index, entry);
        }
        self.latest = self.latest.max(expires);
        let mut early = Vec::new();
        for (block, is_own) in self.blocks.range_mut(at..).zip(iter::once(true).chain(iter::repeat(false))) {
            let behind = block.hot().into_iter().flat_map(HotBlock::entries).filter(|(other, _)| *other > index);
            early.extend(behind.map(|(other, entry)| (entry.expires, other)).filter(|(other, _)| *other < expires));
            let latest = block.latest_mut();
            // What comes behind one that expires as late is noted already. In its own block that may be a message which has left.
            if *latest >= expires && !is_own {
                break;
            }
            *latest = expires.max(*latest);
        }
        early
    }
}

impl Block {
    fn latest_mut(&mut self) -> &mut Timestamp {
        match self {
            Self::Hot(block) => &mut block.latest,
            Self::Cold(block) => &mut block.latest,
        }
    }
}

impl HotBlock {
    fn put_back(&mut self, index: u64, entry: Entry) {
        self.weight += Weight::of(&entry);
        match self.slots.binary_search_by_key(&index, |slot| slot.index) {
            Ok(at) => {
                assert!(self.slots[at].entry.is_none(), "a message comes back once");
                self.slots[at].entry = Some(entry);
                self.holes -= 1;
            }
            Err(at) => self.slots.insert(at, Slot { index, entry: Some(entry) }),
        }
    }
}
