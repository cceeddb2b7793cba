//! A look at the ready messages that changes nothing: how many each priority has.

use super::Ready;
use crate::model::statistics::QUORUM_PRIORITIES;

impl Ready {
    /// Messages that came back to a quorum queue.
    pub(in crate::queue) fn returned(&self) -> u64 {
        self.returns.len() as u64
    }

    /// The lowest index of a message that is in its lane.
    pub(in crate::queue) fn first_index(&self) -> Option<u64> {
        let lanes = self.lanes.iter();
        lanes
            .filter_map(|lane| lane.returned_head().map(|(index, _)| index).or_else(|| lane.backlog.first_index()))
            .min()
    }

    /// How many messages each priority of a quorum queue has, without those that came back. None when that takes a look at
    /// more than so many blocks.
    pub(in crate::queue) fn by_priority(&self, blocks_max: u64) -> Option<[u64; QUORUM_PRIORITIES]> {
        let mut counts = [0; QUORUM_PRIORITIES];
        let lanes = || self.lanes.iter().take(QUORUM_PRIORITIES).enumerate();
        // The longest lane has what the others have not: mostly there is one.
        let Some((longest, _)) = lanes().max_by_key(|(_, lane)| lane.backlog.blocks()) else { return Some(counts) };
        let others = || lanes().filter(|(number, _)| *number != longest);
        if others().map(|(_, lane)| lane.backlog.blocks()).sum::<u64>() > blocks_max {
            return None;
        }
        counts[longest] = self.len - self.returned();
        for (number, lane) in others() {
            counts[number] = lane.backlog.count();
            counts[longest] -= counts[number];
        }
        Some(counts)
    }
}
