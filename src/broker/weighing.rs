//! What the messages of a recovered queue weigh that are delayed, or dead letters on their way. The log knows the sum of each chunk; with
//! an average of that, such a message would weigh what its neighbours do again when they are read, and a limit of bytes would drop some.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::{Chunk, Log, LogError, LogId};
use crate::model::entity::Queue;
use crate::model::ids::Timestamp;
use crate::queue::Memo;

/// Bytes of messages that are read for their sizes alone, of all queues: all clients wait meanwhile.
pub(super) const READ_MAX: u64 = 256 * 1024 * 1024;

/// The indexes of such messages. `memos` ascend.
pub(super) fn parked(memos: &[(u64, Memo)], now: Timestamp) -> BTreeSet<u64> {
    let latest: BTreeMap<u64, bool> = memos
        .iter()
        .filter_map(|(_, memo)| match memo {
            Memo::Returned { index, attempts } => Some((index.0, attempts.is_parked(now))),
            Memo::Delivered { .. } | Memo::Consumed => None,
        })
        .collect();
    latest.into_iter().filter_map(|(index, is_parked)| is_parked.then_some(index)).collect()
}

/// Gives each of them a chunk of its own, and adds to `read`. Where that would be too much, they and their neighbours weigh nothing until they are loaded.
pub(super) fn set_apart(
    queue: &Queue,
    log: &Log,
    chunks: &mut Vec<Chunk>,
    parked: &BTreeSet<u64>,
    read: &mut u64,
) -> Result<(), LogError> {
    // One without a limit may get one by a policy.
    let read_max = if queue.options.max_length_bytes.is_some() { READ_MAX } else { READ_MAX / 8 };
    let mut apart = Vec::new();
    for chunk in chunks.iter_mut().filter(|chunk| chunk.first < chunk.last) {
        let wanted: Vec<u64> = parked.range(chunk.first..=chunk.last).copied().filter(|it| chunk.has(*it)).collect();
        if wanted.is_empty() {
            continue;
        }
        if *read + chunk.length > read_max {
            chunk.cost = 0;
            continue;
        }
        *read += chunk.length;
        let found = log.read_each(LogId(queue.id.0), &wanted)?;
        super::tell(&found.reports);
        for entry in &found.entries {
            let (index, cost, length) = (entry.head.index, u64::from(entry.head.cost), entry.payload.len() as u64);
            (chunk.cost, chunk.length) = (chunk.cost.saturating_sub(cost), chunk.length.saturating_sub(length));
            apart.push(Chunk { first: index, last: index, members: None, cost, length, ..*chunk });
        }
        let members = chunk.members.get_or_insert_with(|| (chunk.first..=chunk.last).collect());
        members.retain(|index| found.entries.binary_search_by_key(index, |entry| entry.head.index).is_err());
    }
    chunks.append(&mut apart);
    Ok(())
}
