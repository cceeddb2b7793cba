//! Messages that clients hold of whom the node that led knew, found again in the log when another one begins to lead.

use std::collections::BTreeMap;

use crate::log::{Chunk, Log, LogError};
use crate::model::browse::Deliveries;
use crate::model::claim::{Claims, Held, Returned};
use crate::model::entity::Queue;
use crate::model::ids::{ConnectionId, ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::message::Message;
use crate::model::request::SettleOutcome;
use crate::queue::{Attempts, Command, Holder, Loaded, Memo};

use super::stored;
use super::weighing::{READ_MAX, Reading, among};

/// No connection has that number.
const NOBODY: ConsumerId = ConsumerId { connection: ConnectionId(0), serial: 0, channel: 0 };

/// What is claimed, by queue.
#[derive(Default)]
pub(super) struct Claimed {
    queues: BTreeMap<QueueId, BTreeMap<u64, Holder>>,
    returned: BTreeMap<QueueId, Vec<Returned>>,
    /// Those of them that were beyond their limit of deliveries with that.
    spent: Vec<(QueueId, Vec<MessageIndex>)>,
    /// Who was served, of those who come back; one who holds something before others.
    readers: BTreeMap<QueueId, ConsumerId>,
    /// How many each has: several readers of a stream may hold the same message.
    counts: BTreeMap<QueueId, Vec<(ConsumerId, u64)>>,
    /// Of the chunks so far whose sizes were wanted. Beyond [`READ_MAX`] those are estimates.
    pub(super) bytes: u64,
}

impl Claimed {
    pub(super) fn of(claims: &Claims) -> Self {
        let mut queues: BTreeMap<QueueId, BTreeMap<u64, Holder>> = BTreeMap::new();
        let mut readers = BTreeMap::new();
        let mut counts: BTreeMap<QueueId, Vec<(ConsumerId, u64)>> = BTreeMap::new();
        for Held { queue, consumer, by_get, indexes } in claims.connections.iter().flat_map(|claim| &claim.held) {
            let holder = Holder { consumer: *consumer, by_get: *by_get };
            if !by_get && (!indexes.is_empty() || !readers.contains_key(queue)) {
                readers.insert(*queue, *consumer);
            }
            queues.entry(*queue).or_default().extend(indexes.iter().map(|MessageIndex(index)| (*index, holder)));
            if !indexes.is_empty() {
                counts.entry(*queue).or_default().push((*consumer, indexes.len() as u64));
            }
        }
        let mut returned: BTreeMap<QueueId, Vec<Returned>> = BTreeMap::new();
        for one in claims.connections.iter().flat_map(|claim| &claim.returned) {
            returned.entry(one.queue).or_default().push(*one);
        }
        Self { queues, returned, spent: Vec::new(), readers, counts, bytes: 0 }
    }

    /// Counts what was given back, unless the queue's `memos`, which ascend, know of it. The new attempts of those that stay in `chunks`; one
    /// that has failed once too often is held from now on, until [`Self::last_failures`].
    pub(super) fn count_returns(
        &mut self,
        Queue { id, options, .. }: &Queue,
        (memos, chunks): (&[(u64, Memo)], &[Chunk]),
        now: Timestamp,
    ) -> Vec<(u64, Attempts)> {
        let (Some(returned), Some(rules)) = (self.returned.remove(id), options.quorum) else { return Vec::new() };
        let mut latest: BTreeMap<u64, Attempts> = returned.iter().map(|it| (it.index.0, Attempts::FIRST)).collect();
        for (index, attempts) in memos.iter().flat_map(|(_, memo)| memo.attempts()) {
            latest.entry(index).and_modify(|latest| *latest = attempts);
        }
        let held = self.queues.entry(*id).or_default();
        let mut unheard = BTreeMap::new();
        for Returned { index, has_failed, deliveries: Deliveries { acquired, failed }, .. } in returned {
            let out = Attempts { acquired, failed, ..Attempts::FIRST };
            if latest[&index.0] == out && !held.contains_key(&index.0) {
                unheard.insert(index.0, (out, has_failed));
            }
        }
        let (mut counted, mut spent) = (Vec::new(), Vec::new());
        for chunk in chunks {
            let between = unheard.range(chunk.first..=chunk.last).map(|(index, _)| *index);
            for index in among(chunk, between, |index| unheard.contains_key(&index)) {
                let (out, has_failed) = unheard[&index];
                match out.after_return(rules, has_failed, index, now) {
                    Some(attempts) => counted.extend((attempts != out).then_some((index, attempts))),
                    None => spent.push(MessageIndex(index)),
                }
            }
        }
        held.extend(spent.iter().map(|index| (index.0, Holder { consumer: NOBODY, by_get: true })));
        self.spent.extend((!spent.is_empty()).then_some((*id, spent)));
        counted
    }

    /// What lets those die. Their letters need all queues to be there.
    pub(super) fn last_failures(self) -> impl Iterator<Item = (QueueId, Command)> {
        let fail = |indexes| Command::Settle { consumer: NOBODY, indexes, outcome: SettleOutcome::Fail };
        self.spent.into_iter().map(move |(queue, indexes)| (queue, fail(indexes)))
    }

    pub(super) fn reader(&self, queue: QueueId) -> Option<ConsumerId> {
        self.readers.get(&queue).copied()
    }

    /// The highest index that somebody has of a queue, in the log or not; 0 is none.
    pub(super) fn highest(&self, queue: QueueId) -> u64 {
        self.queues.get(&queue).and_then(|held| held.last_key_value()).map_or(0, |(index, _)| *index)
    }

    /// How many messages of a stream its consumers have, those who come back.
    pub(super) fn counts(&mut self, stream: QueueId) -> Vec<(ConsumerId, u64)> {
        self.counts.remove(&stream).unwrap_or_default()
    }

    /// Takes out of a queue's chunks what is held of it, as stubs.
    pub(super) fn take(
        &mut self,
        Queue { id: queue, options, .. }: &Queue,
        log: &Log,
        chunks: &mut Vec<Chunk>,
    ) -> Result<Vec<(Holder, Loaded)>, LogError> {
        let Some(wanted) = self.queues.remove(queue) else { return Ok(Vec::new()) };
        let (mut found, mut reading, mut scratch) = (Vec::new(), Reading::default(), Vec::new());
        for (number, chunk) in chunks.iter_mut().enumerate() {
            let between = wanted.range(chunk.first..=chunk.last).map(|(index, _)| *index);
            let held = among(chunk, between, |index| wanted.contains_key(&index));
            if held.is_empty() {
                continue;
            }
            self.bytes += chunk.length;
            // Nothing is to be dropped by an estimate.
            if self.bytes > READ_MAX && chunk.deadline == u64::MAX && options.max_length_bytes.is_none() {
                let stub = take_out(chunk, &held);
                let loaded =
                    |index| Loaded { index: MessageIndex(index), message: stub.clone(), expires: None, deaths: None };
                found.extend(held.iter().map(|index| (wanted[index], loaded(*index))));
            } else {
                reading.add((number, chunk), &held);
                let cost = chunk.cost;
                take_out(chunk, &held);
                chunk.cost = cost;
            }
        }
        reading.read(log, *queue, |number, entry| match stored::read(entry, &mut scratch) {
            Ok(mut loaded) => {
                chunks[number].cost = chunks[number].cost.saturating_sub(loaded.message.body_length() as u64);
                loaded.message.shed();
                found.push((wanted[&entry.head.index], Loaded { deaths: None, ..loaded }));
            }
            Err(error) => {
                tracing::error!(log_id = queue.0, index = entry.head.index, %error, "a stored message is unreadable");
            }
        })?;
        chunks.retain(|chunk| chunk.members.as_ref().is_none_or(|live| !live.is_empty()));
        found.sort_unstable_by_key(|(_, loaded)| loaded.index);
        Ok(found)
    }
}

/// Leaves in a chunk what is not held. A stub for each of the others: what both weigh is an estimate.
fn take_out(chunk: &mut Chunk, held: &[u64]) -> Message {
    let live = chunk.members.take().unwrap_or_else(|| (chunk.first..=chunk.last).collect());
    let before = live.len() as u64;
    let left: Vec<u64> = live.into_iter().filter(|index| held.binary_search(index).is_err()).collect();
    let stub = Message::stub_of(chunk.cost / before, chunk.length / before, chunk.class);
    let share = |bytes: u64| bytes / before * left.len() as u64;
    (chunk.cost, chunk.length) = (share(chunk.cost), share(chunk.length));
    if let (Some(first), Some(last)) = (left.first(), left.last()) {
        (chunk.first, chunk.last) = (*first, *last);
    }
    chunk.members = Some(left);
    stub
}
