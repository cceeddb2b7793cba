//! What has died of the entries that a member has, told while it is filled. By the outcome alone it would learn that at the end, and need a
//! disk for all that it had and all that has passed through the queues meanwhile.
//!
//! It is told only what is committed. That is ahead of its own proposals, like the entries that it gets: nobody elects it before it has those.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use roaring::RoaringTreemap;

use super::abridged;
use super::batch::{Batch, LogChange, Range};
use super::entry::{LogId, MEMOS, METADATA};
use super::facade::Log;
use super::index::Index;
use super::outcome::NextEntries;

/// Ranges that are told at once: the longest of each log, and two at least. The outcome tells the rest.
const RANGES_MAX: usize = 16 * 1024;
/// A member that has room hears of no deaths for so many bytes, or for one of so many parts of its free space.
const ROOM_MAX: u64 = 256 << 20;
const ROOM_SHARE: u64 = 16;

impl Log {
    /// Bytes that this member takes before it wants to drop anything. Should it have to go on alone meanwhile, a message that has
    /// left its queue is better than a dead letter that has not come yet.
    pub(super) fn room_for_dead(&self) -> u64 {
        self.shared().disk.free_bytes().map_or(0, |free| (free / ROOM_SHARE).min(ROOM_MAX))
    }

    /// Records that settle what is dead here of the entries before `next`. To be asked of a leader.
    pub(super) fn deaths(&self, group: LogId, next: &NextEntries) -> Vec<u8> {
        let mut records = Batch::default();
        let Some(awaited) = self.shared().state.lock().index.awaited_logs(group) else { return Vec::new() };
        // These are small, and an entry of theirs dies when a later one replaces it: a member that has to go on alone is to have either.
        let is_worth_it = |log: LogId| log.group() == group && log != METADATA && log.0 & MEMOS == 0;
        let ranges_max = (RANGES_MAX / next.logs.len().max(1)).max(2);
        for (&log, next) in next.logs.iter().filter(|(log, _)| is_worth_it(**log)) {
            let last = next.saturating_sub(1);
            let known = self.shared().state.lock().index.live_up_to(log, last);
            let dropped = (!awaited.contains(&log)).then(|| (RoaringTreemap::new(), last));
            if let Some((live, last)) = known.or(dropped) {
                records.settle(log, &longest_gaps(&live, last, ranges_max));
            }
        }
        // What is lost here looks dead.
        if self.is_broken(group) { Vec::new() } else { records.pieces().collect::<Vec<_>>().concat() }
    }
}

impl Index {
    /// Logs that proposals are about which are not committed here. Those may be committed elsewhere, so such a log that is not known has not been dropped.
    fn awaited_logs(&self, group: LogId) -> Option<BTreeSet<LogId>> {
        Some(self.group(group)?.waiting().filter_map(LogChange::log).collect())
    }

    /// What lives of a log up to an index, or up to where it is in segments; and that index.
    fn live_up_to(&self, log: LogId, last: u64) -> Option<(RoaringTreemap, u64)> {
        let state = self.logs.get(&log)?;
        // A stream dies from its beginning only.
        let last = state.filed().map_or(state.through, |filed| filed.start() - 1).min(last);
        Some((abridged::up_to(&state.live, last), last))
    }
}

/// The longest ranges from 1 to `last` that have nothing of a set, ascending.
fn longest_gaps(live: &RoaringTreemap, last: u64, most: usize) -> Vec<Range> {
    let runs = live.bitmaps().flat_map(|(high, bitmap)| {
        let (base, mut indexes) = (u64::from(high) << 32, bitmap.iter());
        std::iter::from_fn(move || indexes.next_range())
            .map(move |run| (base + u64::from(*run.start()), base + u64::from(*run.end())))
    });
    let keep_longest = |gaps: &mut Vec<Range>| {
        gaps.sort_by_key(|gap| Reverse(gap.last - gap.first));
        gaps.truncate(most);
    };
    let (mut gaps, mut first) = (Vec::new(), 1);
    for (start, end) in runs.chain([(last + 1, last)]) {
        gaps.extend((first < start).then(|| Range { first, last: start - 1 }));
        first = end + 1;
        if gaps.len() >= most + RANGES_MAX {
            keep_longest(&mut gaps);
        }
    }
    keep_longest(&mut gaps);
    gaps.sort_unstable_by_key(|gap| gap.first);
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gaps(live: impl IntoIterator<Item = u64>, last: u64) -> Vec<(u64, u64)> {
        longest_gaps(&live.into_iter().collect(), last, 10).iter().map(|gap| (gap.first, gap.last)).collect()
    }

    #[test]
    fn gaps_are_all_that_does_not_live() {
        const HIGH: u64 = 1 << 32;
        assert_eq!(gaps([], 0), []);
        assert_eq!(gaps(1..=9, 9), []);
        assert_eq!(gaps([3, 4, 7], 9), [(1, 2), (5, 6), (8, 9)]);
        assert_eq!(gaps([HIGH - 1, HIGH, HIGH + 2], HIGH + 2), [(1, HIGH - 2), (HIGH + 1, HIGH + 1)]);
    }

    #[test]
    fn of_very_many_the_longest_are_told() {
        let told = gaps((1..100_000).step_by(2).filter(|index| !(50_000..50_100).contains(index)), 100_000);
        assert!(told.len() == 10 && told.contains(&(50_000, 50_100)));
    }
}
