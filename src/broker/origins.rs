//! Which publishes of relayed clients are in which queues: a log of its own, whose entries come with the messages. When
//! this broker is gone, those clients publish again what was not confirmed to them, and the next one that leads knows what it has.
//!
//! ```text
//! kind u8: 1 | runs, as postcard writes them
//!          2 | term u64, little-endian | claims, as postcard writes them, or nothing: a node begins to lead, and keeps for
//!              these clients what they hold
//! ```

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::log::{Batch, Head, Log, LogError, LogId, Range, RecoveredLog};
use crate::model::claim::Claim;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::narrow::narrow;
use crate::model::request::UNASKED;
use crate::model::stream::StreamOrder;

/// The log of origins.
pub(super) const ORIGINS: LogId = LogId(2);
const RUNS: u8 = 1;
const BEGINS: u8 = 2;
/// Beyond the serials of all consumers.
const EVICTED: u64 = 1 << u32::BITS;
/// How long it is known where a publish came from: longer than anybody publishes it again.
const LIFETIME_MS: u64 = 60_000;
/// How long the next node that leads keeps that: what is published again may take minutes to cross a slow network.
const KNOWN_MS: u64 = 600_000;
/// Bytes of entries that are kept, however young they are.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// The latest so many clients that were given up are known for the whole term: their nodes may be frozen for any time.
const EVICTIONS_MAX: usize = 16 * 1024;

/// Publishes of one channel, one behind the other, that went to one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Run {
    connection: ConnectionId,
    channel: u32,
    queue: QueueId,
    first: u64,
    last: u64,
}

impl Run {
    fn way(&self) -> (ConnectionId, u32, QueueId) {
        (self.connection, self.channel, self.queue)
    }

    fn is_eviction(&self) -> bool {
        (self.channel, self.queue, self.last) == (0, QueueId::NONE, EVICTED)
    }
}

/// The entry for some runs.
fn encoded(runs: &[Run]) -> Vec<u8> {
    let mut payload = vec![RUNS];
    postcard::to_extend(runs, &mut payload).expect("numbers can always be written");
    payload
}

/// Sorts runs, and makes one of those that touch.
fn join(runs: &mut Vec<Run>) {
    runs.sort_unstable();
    runs.dedup_by(|run, before| {
        let touches = run.way() == before.way() && run.first <= before.last.saturating_add(1);
        if touches {
            before.last = before.last.max(run.last);
        }
        touches
    });
}

/// Adds a publish to those of a turn.
pub(super) fn note(runs: &mut Vec<Run>, channel: ChannelRef, queue: QueueId, sequence: u64) {
    let ChannelRef { connection, serial, .. } = channel;
    match runs.last_mut() {
        Some(run) if run.way() == (connection, serial, queue) && run.last + 1 == sequence => {
            run.last = sequence;
        }
        _ => runs.push(Run { connection, channel: serial, queue, first: sequence, last: sequence }),
    }
}

/// A client of another node is gone, perhaps to the next leader with what it holds. Sees to it that there is something to commit
/// before others get that, which only succeeds if this node still leads: a run of no channel.
pub(super) fn note_leaving(runs: &mut Vec<Run>, connection: ConnectionId, queue: QueueId) {
    if runs.is_empty() {
        runs.push(Run { connection, channel: 0, queue, first: 0, last: 0 });
    }
}

/// A consumer of another node ends with its queue. Should that node not hear of it, the consumer is not to go on in a later queue of the
/// same name: a run of no channel and no queue.
pub(super) fn note_cancelled(runs: &mut Vec<Run>, consumer: ConsumerId) {
    note(runs, no_channel(consumer.connection), QueueId::NONE, consumer.serial.into());
}

/// A client of another node is given up, and its exclusive queues end. Should that node not hear of it, the client is not to go on with the
/// next leader as if it had them.
pub(super) fn note_evicted(runs: &mut Vec<Run>, connection: ConnectionId) {
    note(runs, no_channel(connection), QueueId::NONE, EVICTED);
}

/// Under which channel, queue and sequence an order of the stream protocol is noted, if it is not to be carried out twice. An offset
/// that was stored again would take the place of a later one; it names its stream, which may be another one by then.
pub(super) fn of_order(
    connection: ConnectionId,
    stream: QueueId,
    order: &StreamOrder,
) -> Option<(ChannelRef, QueueId, u64)> {
    let channel = ChannelRef { connection, serial: 1, number: 1 };
    match order {
        StreamOrder::Append(append) => Some((channel, stream, append.serial)),
        // 0 is an operator's.
        StreamOrder::StoreOffset { number: number @ 1.., .. } => Some((channel, QueueId::NONE, (*number).into())),
        _ => None,
    }
}

/// Notes such an order of a client, whether it is carried out or comes to nothing. An offset that was ignored is not to count later, when
/// its stream is there or its user may store it.
pub(super) fn note_order(runs: &mut Vec<Run>, connection: ConnectionId, stream: QueueId, order: &StreamOrder) {
    if let Some((channel, queue, sequence)) = of_order(connection, stream, order).filter(|_| connection.is_relayed()) {
        note(runs, channel, queue, sequence);
    }
}

fn no_channel(connection: ConnectionId) -> ChannelRef {
    ChannelRef { connection, serial: 0, number: 0 }
}

/// Connections whose claims a node has taken, with the terms of those. Their own nodes may never have heard of that.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Taken(BTreeSet<(ConnectionId, u64)>);

impl Taken {
    pub(super) fn of(claims: &[Claim]) -> Self {
        Self(claims.iter().map(|claim| (claim.connection, claim.term)).collect())
    }
}

/// What the log says of the last node that led.
#[derive(Debug)]
pub(super) struct Led {
    term: u64,
    taken: Taken,
}

impl Led {
    /// Whether that node has kept for a client what it claims.
    pub(super) fn honours(&self, claim: &Claim) -> bool {
        claim.term == self.term || self.taken.0.contains(&(claim.connection, claim.term))
    }

    fn read(payload: &[u8]) -> Option<Self> {
        let (term, taken) = payload.split_first_chunk()?;
        Some(Self { term: u64::from_le_bytes(*term), taken: postcard::from_bytes(taken).unwrap_or_default() })
    }
}

/// The log of origins while this node writes it.
pub(super) struct Origins {
    next_index: u64,
    /// The last entry that ends then, and how many bytes go with it.
    kept: VecDeque<(Timestamp, u64, usize)>,
    bytes: usize,
    /// Up to here they have ended.
    ended: u64,
    /// The entry by which this node has begun to lead, with its index. It is written again when it ends: without it the next one would honour
    /// claims of any term, and give their clients messages that have got the same indexes since.
    beginning: Option<(u64, Vec<u8>)>,
    /// Those of this term. They are written again with that entry, and so before they end.
    evictions: VecDeque<Run>,
}

impl Origins {
    /// Goes on with what the log has.
    pub(super) fn open(recovered: Option<&RecoveredLog>, now: Timestamp) -> Self {
        let next_index = recovered.map_or(1, |log| log.next_index);
        let first = recovered.and_then(|log| log.chunks.iter().map(|chunk| chunk.first).min()).unwrap_or(next_index);
        // Each leader keeps them for a lifetime of its own, so only their bytes end them where leaders keep changing.
        let (until, chunks) = (now.plus(LIFETIME_MS), recovered.into_iter().flat_map(|log| &log.chunks));
        let found = chunks.map(|chunk| (until, chunk.last, narrow(chunk.cost, "a chunk is read into memory")));
        let kept: VecDeque<(Timestamp, u64, usize)> = found.chain([(until, next_index - 1, 0)]).collect();
        Self {
            next_index,
            bytes: kept.iter().map(|(.., bytes)| bytes).sum(),
            kept,
            ended: first - 1,
            beginning: None,
            evictions: VecDeque::new(),
        }
    }

    /// Adds an entry for the messages of a batch to it, and ends old ones.
    pub(super) fn append(&mut self, batch: &mut Batch, runs: &mut Vec<Run>, now: Timestamp) {
        self.evictions.extend(runs.iter().filter(|run| run.is_eviction()));
        self.evictions.drain(..self.evictions.len().saturating_sub(EVICTIONS_MAX));
        self.put(batch, &encoded(runs), now);
        runs.clear();
        if let Some((_, beginning)) = self.beginning.take_if(|(index, _)| *index <= self.ended) {
            self.put_beginning(batch, beginning, now);
        }
    }

    /// Notes that a node leads. What clients have of others from before is void once this is committed, unless it is named here.
    pub(super) fn begin(&mut self, batch: &mut Batch, term: u64, taken: &Taken, now: Timestamp) {
        let mut payload = [&[BEGINS][..], &term.to_le_bytes()].concat();
        postcard::to_extend(taken, &mut payload).expect("numbers can always be written");
        self.put_beginning(batch, payload, now);
    }

    fn put_beginning(&mut self, batch: &mut Batch, payload: Vec<u8>, now: Timestamp) {
        let index = self.next_index;
        self.put(batch, &payload, now);
        self.beginning = Some((index, payload));
        if !self.evictions.is_empty() {
            let evictions = encoded(self.evictions.make_contiguous());
            self.put(batch, &evictions, now);
        }
    }

    fn put(&mut self, batch: &mut Batch, payload: &[u8], now: Timestamp) {
        let head = Head {
            log: ORIGINS,
            index: self.next_index,
            time: 0,
            deadline: u64::MAX,
            cost: narrow(payload.len(), "a turn has fewer than 4 GiB of them"),
            class: 0,
            transient: false,
            of_stream: false,
        };
        batch.append(&head, &[payload], &[]);
        let until = now.plus(LIFETIME_MS);
        self.bytes += payload.len();
        match self.kept.back_mut() {
            // A second more or less is no matter.
            Some((last_until, last, bytes)) if until.0 < last_until.0 + 1000 => {
                (*last, *bytes) = (self.next_index, *bytes + payload.len());
            }
            _ => self.kept.push_back((until, self.next_index, payload.len())),
        }
        self.next_index += 1;
        let before = self.ended;
        while let Some((until, last, bytes)) = self.kept.front().copied()
            && (until <= now || self.bytes > BYTES_MAX && self.kept.len() > 1)
        {
            self.kept.pop_front();
            (self.ended, self.bytes) = (last, self.bytes - bytes);
        }
        if self.ended > before {
            batch.settle(ORIGINS, &[Range { first: before + 1, last: self.ended }]);
        }
    }
}

/// Publishes that are in their queues, although whoever published them may not know it.
#[derive(Debug)]
pub(super) struct Known {
    /// Joined. Some clients open a channel for each publish, so there may be millions.
    runs: Vec<Run>,
    /// Nobody publishes them again after that.
    pub(super) until: Timestamp,
}

impl Known {
    /// Reads what the log has; none if that is nothing. Also the last node that led; of an earlier release, only if that was lately.
    pub(super) fn read(
        log: &Log,
        recovered: &RecoveredLog,
        now: Timestamp,
    ) -> Result<(Option<Self>, Option<Led>), LogError> {
        let (mut runs, mut joined, mut led) = (Vec::new(), 0, None);
        for chunk in &recovered.chunks {
            let read = log.read(ORIGINS, chunk.first, chunk.last)?;
            super::tell(&read.reports);
            for entry in read.entries {
                // What a later version writes is not known here: then somebody gets a message twice.
                let encoded = match entry.payload.split_first() {
                    Some((&RUNS, encoded)) => encoded,
                    Some((&BEGINS, encoded)) => {
                        led = Led::read(encoded);
                        continue;
                    }
                    _ => continue,
                };
                runs.extend(postcard::from_bytes::<Vec<Run>>(encoded).unwrap_or_default());
            }
            if runs.len() > 2 * joined {
                join(&mut runs);
                joined = runs.len();
            }
        }
        join(&mut runs);
        runs.shrink_to_fit();
        Ok(((!runs.is_empty()).then(|| Self { runs, until: now.plus(KNOWN_MS) }), led))
    }

    /// The little of it that [`Self::is_cancelled`] needs, for whoever never lets it go.
    pub(super) fn cancellations(&self) -> Self {
        let runs = self.runs.iter().filter(|run| (run.channel, run.queue) == (0, QueueId::NONE));
        Self { runs: runs.copied().collect(), until: self.until }
    }

    /// Of the runs of a channel to a queue, the last that begins with this publish or before it.
    fn run_at(&self, channel: ChannelRef, queue: QueueId, sequence: u64) -> Option<&Run> {
        let way = (channel.connection, channel.serial, queue);
        let after = self.runs.partition_point(|run| (run.way(), run.first) <= (way, sequence));
        self.runs[..after].last().filter(|run| run.way() == way)
    }

    /// Whether a consumer has ended with its queue.
    pub(super) fn is_cancelled(&self, consumer: ConsumerId) -> bool {
        self.has(no_channel(consumer.connection), QueueId::NONE, consumer.serial.into())
    }

    /// Whether a client has lost its exclusive queues.
    pub(super) fn is_evicted(&self, connection: ConnectionId) -> bool {
        self.has(no_channel(connection), QueueId::NONE, EVICTED)
    }

    /// Whether a queue has got a publish that came behind this one on its channel.
    pub(super) fn has_later(&self, channel: ChannelRef, queue: QueueId, sequence: u64) -> bool {
        let latest = [UNASKED - 1, u64::MAX].into_iter().find_map(|end| self.run_at(channel, queue, end));
        latest.is_some_and(|run| run.last ^ UNASKED > sequence ^ UNASKED)
    }

    /// Whether a queue has got a publish.
    pub(super) fn has(&self, channel: ChannelRef, queue: QueueId, sequence: u64) -> bool {
        self.run_at(channel, queue, sequence).is_some_and(|run| sequence <= run.last)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::recovery::UNUSED;
    use super::*;
    use crate::log::memory::MemoryDisk;
    use crate::log::{Chunk, Options, SyncMode};

    #[test]
    fn publishes_are_found_in_whatever_order_they_were_noted() {
        let connection = ConnectionId(7);
        let (channel, mut runs) = (|serial| ChannelRef { connection, serial, number: 1 }, Vec::new());
        for sequence in [5, UNASKED, 2, 3, 1, 2] {
            note(&mut runs, channel(2), QueueId(9), sequence);
            note(&mut runs, channel(3), QueueId(9), UNASKED + 1);
        }
        let consumer = ConsumerId { connection, serial: 4, channel: 1 };
        note_cancelled(&mut runs, consumer);
        join(&mut runs);
        let known = Known { runs, until: Timestamp(0) };
        assert_eq!(known.runs.len(), 5);
        assert!((0..8).filter(|sequence| known.has(channel(2), QueueId(9), *sequence)).eq([1, 2, 3, 5]));
        assert!(!known.has(channel(2), QueueId(10), 1) && !known.has(channel(3), QueueId(9), 1));
        let asked = [(2, 4), (2, 5), (2, UNASKED + 9), (3, UNASKED), (3, UNASKED + 1), (3, 1), (4, UNASKED)];
        let later = asked.map(|(serial, sequence)| known.has_later(channel(serial), QueueId(9), sequence));
        assert_eq!(later, [true, false, true, true, false, false, false]);
        assert!(known.cancellations().is_cancelled(consumer) && known.cancellations().runs.len() == 1);
    }

    #[test]
    fn the_next_leader_knows_the_term_and_the_evictions_of_one_that_has_led_for_long() {
        let (disk, options) =
            (MemoryDisk::new(), Options { sync: SyncMode::Always, wal_file_bytes: 8 << 20, ..UNUSED });
        let mut writer = Log::open(Arc::new(disk.clone()), options).unwrap().writer;
        let (mut origins, mut batch) = (Origins::open(None, Timestamp(0)), Batch::default());
        origins.begin(&mut batch, 2, &Taken(BTreeSet::from([(ConnectionId(7), 1)])), Timestamp(0));
        let now = Timestamp(5 * LIFETIME_MS);
        for at_ms in (0..=now.0).step_by(20_000) {
            let mut runs = Vec::new();
            note_leaving(&mut runs, ConnectionId(at_ms), QueueId(9));
            if at_ms == 20_000 {
                (0..=EVICTIONS_MAX as u64).for_each(|number| note_evicted(&mut runs, ConnectionId(number)));
            }
            origins.append(&mut batch, &mut runs, Timestamp(at_ms));
            writer.commit(&[&std::mem::take(&mut batch)]).unwrap();
        }
        disk.kill();
        let opened = Log::open(Arc::new(disk), options).unwrap();
        let (known, led) = Known::read(&opened.log, &opened.logs[0], now).unwrap();
        let known = known.unwrap();
        assert_eq!((known.runs.len(), known.is_evicted(ConnectionId(1))), (3 + EVICTIONS_MAX, true));
        assert_eq!(led.map(|led| (led.term, led.taken.0.len())), Some((2, 1)));
    }

    #[test]
    fn what_earlier_leaders_have_written_counts_and_the_oldest_ends() {
        let cost = BYTES_MAX as u64 / 4;
        let chunk = |last| Chunk { first: last, last, members: None, cost, length: cost, deadline: u64::MAX, class: 0 };
        let chunks = (1..=5).map(chunk).collect();
        let found = RecoveredLog { log: ORIGINS, next_index: 6, delivered: 0, chunks, group: None };
        let mut origins = Origins::open(Some(&found), Timestamp(0));
        origins.begin(&mut Batch::default(), 2, &Taken::default(), Timestamp(0));
        assert_eq!(origins.ended, 2);
    }
}
