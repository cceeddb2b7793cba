//! What a node has written of a group, committed or not: what it would go on with alone. That the last proposals are committed
//! is known in memory only, so after a start they may be of any age and still look uncommitted.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;

use super::batch::LogChange;
use super::entry::{LogId, Stored};
use super::facade::Log;
use super::{LogError, tail};

impl Log {
    /// How many entries of each log of a group would live if all its proposals were committed; those in a stream's own files apart.
    #[must_use]
    pub fn count_written(&self, group: LogId) -> BTreeMap<LogId, u64> {
        let index = &self.shared().state.lock().index;
        let live = |log: LogId| index.logs.get(&log).map(|known| &known.live);
        let mut changed: BTreeMap<LogId, RoaringTreemap> = BTreeMap::new();
        for change in index.group(group).into_iter().flat_map(|group| group.waiting()) {
            let Some(log) = change.log() else { continue };
            let set = changed.entry(log).or_insert_with(|| live(log).cloned().unwrap_or_default());
            if let LogChange::Appended { range, .. } = change {
                set.insert_range(range.first..=range.last);
            } else if let LogChange::Settled { range, .. } = change {
                set.remove_range(range.first..=range.last);
            } else if let LogChange::Dropped { .. } = change {
                set.clear();
            }
        }
        let kept = index.logs_of_group(group).into_iter().filter_map(|log| Some((log, live(log)?.len())));
        let mut counts: BTreeMap<LogId, u64> = kept.collect();
        counts.extend(changed.iter().map(|(log, set)| (*log, set.len())));
        counts
    }

    /// The entries of a log from its first live one on, with those of proposals that are not committed; ascending. All of them
    /// are in memory at once: it is for short logs. What is damaged is left out.
    ///
    /// # Errors
    ///
    /// As [`Self::read`].
    pub fn read_written(&self, log: LogId) -> Result<Vec<Stored>, LogError> {
        // First: what is committed and flushed meanwhile is found by the second read.
        let mut entries = tail::uncommitted_of(self.shared(), log)?;
        let live = |index: &super::index::Index| {
            let live = &index.logs.get(&log)?.live;
            Some((live.min()?, live.max()?))
        };
        let range = live(&self.shared().state.lock().index);
        if let Some((first, last)) = range {
            entries.extend(self.read(log, first, last)?.entries.into_iter().map(|entry| (entry.head.index, entry)));
        }
        Ok(entries.into_values().collect())
    }
}
