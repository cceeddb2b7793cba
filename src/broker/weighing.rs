//! What the messages of a recovered queue weigh that are delayed, or dead letters on their way. The log knows the sum of each chunk; with
//! an average of that, such a message would weigh what its neighbours do again when they are read, and a limit of bytes would drop some.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::{Chunk, Log, LogError, LogId, Stored};
use crate::model::entity::Queue;
use crate::model::ids::{QueueId, Timestamp};
use crate::queue::Memo;

/// Bytes of messages that are read for their sizes alone, of all queues: all clients wait meanwhile.
pub(super) const READ_MAX: u64 = 256 * 1024 * 1024;

/// Bytes of them that are read at once, about.
const STEP: u64 = 1024 * 1024;

/// Entries of a queue's chunks that are to be read. Those of different priorities lie between each other, so they are read in the order of the
/// log: chunk by chunk, all of it would be read for each priority.
#[derive(Default)]
pub(super) struct Reading {
    /// The index of each, the number of its chunk, and its bytes by the average of that.
    entries: Vec<(u64, usize, u64)>,
}

impl Reading {
    /// Adds some of the chunk with that number.
    pub(super) fn add(&mut self, (number, chunk): (usize, &Chunk), indexes: &[u64]) {
        let count = chunk.members.as_ref().map_or(chunk.last - chunk.first + 1, |live| live.len() as u64);
        self.entries.extend(indexes.iter().map(|index| (*index, number, chunk.length / count)));
    }

    /// Gives `take` each that can be read, with the number of its chunk.
    pub(super) fn read(
        mut self,
        log: &Log,
        queue: QueueId,
        mut take: impl FnMut(usize, &Stored),
    ) -> Result<(), LogError> {
        self.entries.sort_unstable();
        let mut rest = &self.entries[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let is_within = |(_, _, length): &&(u64, usize, u64)| {
                bytes += length;
                bytes - length < STEP
            };
            let (step, behind) = rest.split_at(rest.iter().take_while(is_within).count());
            let indexes: Vec<u64> = step.iter().map(|(index, ..)| *index).collect();
            let found = log.read_each(LogId(queue.0), &indexes)?;
            super::tell(&found.reports);
            for entry in &found.entries {
                indexes.binary_search(&entry.head.index).into_iter().for_each(|at| take(step[at].1, entry));
            }
            rest = behind;
        }
        Ok(())
    }
}

/// The live indexes of a chunk that are among some others, of which `between` are those from its first to its last.
pub(super) fn among(chunk: &Chunk, mut between: impl Iterator<Item = u64>, is_one: impl Fn(u64) -> bool) -> Vec<u64> {
    match &chunk.members {
        None => between.collect(),
        Some(_) if between.next().is_none() => Vec::new(),
        // Between them may be those of hundreds of other priorities.
        Some(live) => live.iter().copied().filter(|index| is_one(*index)).collect(),
    }
}

/// The indexes of such messages. `memos` ascend.
pub(super) fn parked(memos: &[(u64, Memo)], now: Timestamp) -> BTreeSet<u64> {
    let mut parked = BTreeSet::new();
    for (index, attempts) in memos.iter().flat_map(|(_, memo)| memo.attempts()) {
        if attempts.is_parked(now) {
            parked.insert(index);
        } else {
            parked.remove(&index);
        }
    }
    parked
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
    let (mut reading, mut apart) = (Reading::default(), Vec::new());
    for (number, chunk) in chunks.iter_mut().enumerate().filter(|(_, chunk)| chunk.first < chunk.last) {
        let wanted = among(chunk, parked.range(chunk.first..=chunk.last).copied(), |index| parked.contains(&index));
        if wanted.is_empty() {
            continue;
        }
        if *read + chunk.length > read_max {
            chunk.cost = 0;
            continue;
        }
        *read += chunk.length;
        reading.add((number, chunk), &wanted);
    }
    let mut found: BTreeMap<usize, BTreeSet<u64>> = BTreeMap::new();
    reading.read(log, queue.id, |number, entry| {
        let (index, cost, length) = (entry.head.index, u64::from(entry.head.cost), entry.payload.len() as u64);
        let chunk = &mut chunks[number];
        (chunk.cost, chunk.length) = (chunk.cost.saturating_sub(cost), chunk.length.saturating_sub(length));
        apart.push(Chunk { first: index, last: index, members: None, cost, length, ..*chunk });
        found.entry(number).or_default().insert(index);
    })?;
    for (number, found) in found {
        let chunk = &mut chunks[number];
        let members = chunk.members.get_or_insert_with(|| (chunk.first..=chunk.last).collect());
        members.retain(|index| !found.contains(index));
    }
    chunks.append(&mut apart);
    Ok(())
}
