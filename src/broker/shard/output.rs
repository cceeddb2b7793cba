//! What a turn leaves for whoever has run it.

use std::sync::Arc;

use crate::model::entity::Queue;
use crate::model::ids::{ConnectionId, QueueId, Timestamp};
use crate::model::names::UserName;
use crate::model::request::Event;

use super::super::envelope::{Envelope, LoadRequest};
use super::super::events::Notice;
use super::super::journal::Submission;
use super::super::origins::Run as OriginRun;
use super::super::outbox::Outbox;

/// A queue that is gone.
pub(in crate::broker) struct Removed {
    pub(in crate::broker) queue: Arc<Queue>,
    /// Who wanted that.
    pub(in crate::broker) user: Option<UserName>,
    /// The log may have something of it.
    pub(in crate::broker) recorded: bool,
    /// The log may have memos of it.
    pub(in crate::broker) has_memos: bool,
}

/// What a turn leaves to be done outside.
#[derive(Default)]
pub(in crate::broker) struct TurnOutput {
    /// Queues that are gone. First the batch goes to the log, then their definitions are removed, then what waits may be
    /// told.
    pub(in crate::broker) removed: Vec<Removed>,
    /// What happened, if somebody wants to know.
    pub(in crate::broker) notices: Vec<Notice>,
    /// What is to be written, and what waits for it.
    pub(in crate::broker) submission: Submission,
    /// Where messages of the batch come from that their clients may publish again.
    pub(in crate::broker) origins: Vec<OriginRun>,
    /// When the turn was.
    pub(in crate::broker) at: Timestamp,
    /// Messages that the batch has records of.
    pub(in crate::broker) logged: u64,
    /// Messages of queues whose records were damaged.
    pub(in crate::broker) lost: Vec<(QueueId, u64)>,
    /// What queues need from the log.
    pub(in crate::broker) loads: Vec<LoadRequest>,
    /// Answers of the log that were taken.
    pub(in crate::broker) loaded: usize,
    /// Envelopes for other shards, by shard.
    pub(in crate::broker) remote: Vec<Vec<Envelope>>,
    /// Connections whose channel-wide limits have room again, for the other shards.
    pub(in crate::broker) resumed: Vec<ConnectionId>,
    /// Events, by connection.
    pub(in crate::broker) events: Vec<(Arc<Outbox>, Vec<Event>)>,
    /// Emptied lists, to be used again.
    pub(in crate::broker) spare: Vec<Vec<Event>>,
}
