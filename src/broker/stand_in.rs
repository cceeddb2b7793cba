//! The broker of a node without a majority. It lets clients in, tells them what is declared, and has streams read as far as this node knows
//! them to be committed. It changes nothing: no queue has a machine, nothing is written, and its sessions turn away whatever needs a node
//! that leads (`session/standing_in.rs`). So clients take nothing from it that the next leader would have to make good.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::log::{Log, LogId, METADATA, RecoveredLog};
use crate::model::entity::QueueType;
use crate::model::ids::Timestamp;
use crate::raft::ALL;

use super::definitions::Change;
use super::recall::{Recalled, definitions_of};
use super::recovery::queues_of;
use super::{Broker, BrokerSettings, OpenError, memos, tell};

/// What clients are closed with that have waited for one in vain.
pub const NO_LEADER: &str = "no node of the cluster leads";

/// What a stand-in reads.
pub(super) struct Replicas {
    pub(super) log: Log,
    pub(super) streams: Vec<RecoveredLog>,
    pub(super) recalled: Recalled,
}

impl Broker {
    /// See the module's documentation. None if the log has not all definitions.
    ///
    /// Those are as the node has written them: after a start the removal of a user may look uncommitted, however old it is. But what such
    /// changes name is neither there nor missing.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn stand_in(settings: BrokerSettings, log: &Log, now: Timestamp) -> Result<Option<Arc<Self>>, OpenError> {
        // First: more may be committed in a moment, but not less.
        let committed = log.next_entries(ALL).of(METADATA);
        let entries = log.read_written(METADATA)?;
        let Some(metadata) = definitions_of(&entries, &settings) else { return Ok(None) };
        let uncommitted = entries.iter().filter(|entry| entry.head.index >= committed);
        // A snapshot among them changes nothing.
        let uncommitted: Vec<Change> = uncommitted.filter_map(|entry| Change::decode(&entry.payload).ok()).collect();
        let streams = queues_of(metadata.topology()).into_iter().filter(|it| it.queue_type() == QueueType::Stream);
        let wanted: BTreeSet<LogId> = streams.flat_map(|it| [LogId(it.id.0), memos::log_of(it.id)]).collect();
        let (streams, reports) = log.recover_some(ALL, &|log| wanted.contains(&log))?;
        tell(&reports);
        let replicas = Replicas { log: log.clone(), streams, recalled: Recalled::of(log) };
        let broker = Self::with_definitions(settings, metadata, Some(replicas), now)?;
        // Nobody ever says that they are durable.
        broker.common.uncommitted.add(&uncommitted);
        Ok(Some(broker))
    }

    pub(super) fn is_stand_in(&self) -> bool {
        self.recalled.is_some()
    }
}
