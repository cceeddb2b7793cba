//! What a node can say while none leads: the definitions as its own log has them, and how many messages. They are put into a broker
//! that has a log in memory and that nobody runs, so that whoever lists definitions does it in one way, and nothing can reach the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::log::{Log, LogId, METADATA, Stored};
use crate::model::claim::Claims;
use crate::model::entity::{Queue, QueueType};
use crate::model::ids::Timestamp;
use crate::raft::ALL;

use super::definitions::{self, Change};
use super::definitions_log::replay;
use super::metadata::Metadata;
use super::{Broker, BrokerSettings};

/// What the log of a node has, besides the definitions.
#[derive(Debug)]
pub struct Recalled(BTreeMap<LogId, u64>);

impl Recalled {
    pub(super) fn of(log: &Log) -> Self {
        Self(log.count_written(ALL))
    }

    /// Messages of a queue that are on this disk, delivered or not. None for a stream: its entries are chunks.
    #[must_use]
    pub fn messages(&self, queue: &Queue) -> Option<u64> {
        (queue.queue_type() != QueueType::Stream).then(|| self.0.get(&LogId(queue.id.0)).copied().unwrap_or_default())
    }
}

impl Broker {
    /// A broker to look at, with the definitions that a node would go on with if it were alone with this log; and what else that has.
    /// Without a log, or with one that has not all of them, it has no definitions and nothing is recalled.
    ///
    /// # Panics
    ///
    /// Never: a disk in memory does not fail unless it is told to.
    #[must_use]
    pub fn recall(settings: BrokerSettings, log: Option<&Log>, now: Timestamp) -> (Arc<Self>, Option<Recalled>) {
        let read = |log: &Log| {
            let entries = log.read_written(METADATA);
            let entries = entries.inspect_err(|error| tracing::warn!(%error, "the definitions cannot be read")).ok()?;
            Some((definitions_of(&entries, &settings)?, Recalled::of(log)))
        };
        let (metadata, recalled) = log.and_then(read).unzip();
        let mut metadata = metadata.unwrap_or_else(|| Metadata::shared(&settings));
        metadata.end_transient(&Claims::default());
        let broker = Self::with_definitions(settings, metadata, None, now);
        (broker.expect("a disk in memory does not fail"), recalled)
    }
}

/// None unless the entries are all since the first, or since a snapshot.
pub(super) fn definitions_of(entries: &[Stored], settings: &BrokerSettings) -> Option<Metadata> {
    let mut snapshots = entries.iter().enumerate().rev();
    let snapshot = snapshots.find_map(|(at, entry)| Some((at, definitions::decode_snapshot(&entry.payload).ok()?)));
    let (mut changes, first, rest) = match snapshot {
        Some((at, snapshot)) => (snapshot.changes, entries[at].head.index + 1, &entries[at + 1..]),
        None if entries.is_empty() => return None,
        None => (Vec::new(), 1, entries),
    };
    for (entry, index) in rest.iter().zip(first..) {
        changes.push(Change::decode(&entry.payload).ok().filter(|_| entry.head.index == index)?);
    }
    let mut metadata = Metadata::shared(settings);
    replay(&mut metadata, changes);
    Some(metadata)
}
