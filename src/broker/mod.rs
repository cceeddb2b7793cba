//! The composition: owns definitions and queues, and gives every front end a session.
//!
//! ```text
//! Session ──batches──► Mailbox ──► Shard::turn ──► TurnOutput ──► Outboxes
//!    │                                  ▲   │                        ▲
//!    │                                  │   └─► Journal ──► log ─────┘ (what waited for it)
//!    └── declare, bind … ──► Metadata ──┘ (new queues)   ──► Topology snapshot ──► sessions, shards
//! ```
//!
//! Lock order: a shard, then the metadata, then the journal, then mailboxes and outboxes. None is held across an await.

mod administration;
mod arguments;
mod auth;
mod authority;
mod bodies;
mod budget;
mod chunks;
mod claims;
pub mod definitions;
mod definitions_log;
mod described;
mod envelope;
pub mod events;
mod firehose;
mod headroom;
mod holdings;
mod journal;
mod line;
mod link;
mod loads;
pub mod login_attempts;
mod long_mutex;
mod mailbox;
mod memos;
mod metadata;
pub mod moving;
mod origins;
mod orphans;
mod outbox;
pub mod policy;
mod prefetch;
mod reading;
mod recall;
mod recovery;
mod registry;
mod replies;
mod resumption;
mod session;
mod shard;
mod stand_in;
mod stirred;
mod stored;
#[cfg(test)]
mod tests;
mod topology;
pub mod trace_route;
mod uncommitted;
mod vhost_defaults;
mod weighing;

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use dashmap::DashMap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub use auth::{
    Access, HashAlgorithm, PasswordHash, PatternError, Permission, ResourceKind, TopicPermission, User, UserLimits,
};
pub use authority::{
    AuthError, Authenticate, Authority, Authorize, Credentials, Eventually, Identity, Occasion, Question,
};
pub use budget::room_in_transit;
pub use chunks::{predecessor as chunk_before, read_from as read_chunks};
pub use link::RELAYED_OVERDRAFT_MAX;
pub use long_mutex::LongMutex;
pub use metadata::{Existed, Kept, Outcome, Refusal, cost, is_predeclared};
pub use outbox::{CreditPool, DELIVERY_CREDIT_WORTH, OVERDRAFT_MAX, Outbox, Relay};
pub use recall::Recalled;
pub use registry::{Registered, Registry};
pub use session::{Pending, Session, TRANSACTIONS_MAX, Verdict};
pub use stirred::Stirred;
pub use topology::{Topology, VhostTopology};
pub use vhost_defaults::VhostDefaults;

use crate::queue::Loaded;
pub use crate::queue::stream::Chunk;
use crate::queue::stream::Wanted;
pub use crate::routing::{check_binding, check_exchange_arguments};

use crate::log::{Batch, CommitError, Log, LogError, LogId, METADATA, Report, Severity, Storage};
use crate::model::entity::{Queue, QueueOptions, QueueType};
use crate::model::ids::{ConnectionId, ConnectionNumbers, MessageIndex, QueueId, Timestamp};
use crate::model::names::{UserName, VhostName};
use crate::model::narrow::narrow;
use crate::model::policy::AppliedPolicy;
use crate::model::request::{Event, Internal};
use crate::model::statistics::{ChurnNumber, LogNumber, LogStatistics};
use crate::model::vhost::VhostMetadata;
use crate::raft::Standing;

pub use recovery::OpenError;

pub use bodies::SharedBodies;
use definitions_log::DefinitionsLog;
use envelope::{Envelope, LoadRequest};
use events::News;
pub use headroom::Headroom;
use journal::Submission;
pub use journal::{Intake, Journal, Letter, Progress};
use loads::Loads;
use login_attempts::LoginAttempts;
use mailbox::Mailbox;
use metadata::{Bounds, Metadata, Operation};
use origins::Origins;
use resumption::Resumption;
use shard::{Removed, Shard, TurnOutput};
pub use stand_in::NO_LEADER;

/// Turns a caller runs in a row before it leaves the rest to the shard's own task.
const INLINE_TURNS: usize = 4;
/// Work of turns, as a shard counts it, after which the rest is left as well.
const INLINE_WORK: usize = 16 * 1024;

/// What the broker is made with; from the configuration.
#[derive(Clone, Debug)]
pub struct BrokerSettings {
    pub connections: ConnectionNumbers,
    pub shards: u16,
    /// Used when a declaration has no `x-queue-type`.
    pub default_queue_type: QueueType,
    /// Closes channels whose deliveries are not acknowledged in time; none is never.
    pub consumer_timeout_ms: Option<u64>,
    pub expire_at_head_only: bool,
    pub transient_nonexclusive_queues: bool,
    /// Whether quorum queues may be declared again as classic ones.
    pub relaxed_redeclaration: bool,
    /// Of no account for a node that is alone.
    pub replicate_transient: Replicated,
    /// As error texts name it.
    pub node_name: String,
    /// Users who may only log in from this host.
    pub loopback_users: Vec<UserName>,
    /// The user of SASL ANONYMOUS.
    pub anonymous_user: Option<UserName>,
    /// Bytes of queued messages in memory above which queues page out what the log has.
    pub memory_budget: u64,
    pub limits: Limits,
    /// What a vhost begins with.
    pub vhost_defaults: VhostDefaults,
}

/// Which messages that are not persistent are kept like persistent ones where several nodes are one broker: clients outlive a leader, and nothing
/// would tell them of a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicated {
    None,
    /// Those whose publishers are told that they were taken: by a confirm, or the answer to a commit.
    Confirmed,
    All,
}

/// Upper bounds; 0 is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    pub connections: usize,
    pub connections_per_user: usize,
    pub channels: usize,
    pub channels_per_user: usize,
    pub queues: usize,
    pub queues_per_vhost: usize,
    pub exchanges: usize,
    pub exchanges_per_vhost: usize,
    pub vhosts: usize,
    /// Bytes of memory for all queues, exchanges and bindings.
    pub definition_bytes: u64,
    /// MiB of memory for what all recent-history exchanges remember.
    pub history_mib: u32,
    /// Bytes of memory for what all streams keep under names.
    pub tracking_bytes: u64,
}

impl Limits {
    /// Bytes of memory for all policies and parameters.
    #[must_use]
    pub fn parameter_bytes(&self) -> u64 {
        if self.definition_bytes == 0 { 0 } else { (self.definition_bytes / 4).max(32 << 20) }
    }

    fn of_queues(&self) -> Bounds {
        Bounds { all: self.queues, vhost: self.queues_per_vhost, memory: self.definition_bytes }
    }

    fn of_exchanges(&self) -> Bounds {
        Bounds { all: self.exchanges, vhost: self.exchanges_per_vhost, memory: self.definition_bytes }
    }
}

/// A definition that the broker starts with is not possible.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionError {
    #[error("user {user}: permission for vhost {vhost}: {error}")]
    Pattern { user: UserName, vhost: VhostName, error: PatternError },
    #[error("user {user}: there is no vhost {vhost}")]
    NoVhost { user: UserName, vhost: VhostName },
    #[error("the definitions cannot be stored: {0}")]
    Store(#[from] CommitError),
}

struct ShardCell {
    mailbox: Mailbox<Envelope>,
    state: Mutex<Shard>,
    /// Up to where records of queues can be read back. It does not wait behind the mailbox: what fills that waits for memory.
    flushed: Mailbox<(QueueId, MessageIndex)>,
    /// New queues.
    declared: Mailbox<Arc<Queue>>,
    /// Wakes the shard's own task: work is left, or an earlier alarm is set.
    wake: Notify,
    /// The shard's `held`, as of its last turn.
    held: AtomicU64,
    /// The alarm its task sleeps until; `u64::MAX` when it sleeps without.
    alarm: AtomicU64,
}

/// The broker. Sessions and the server share it.
pub struct Broker {
    /// But for what `set_limits` and `set_vhost_defaults` change.
    settings: BrokerSettings,
    limits: ArcSwap<Limits>,
    vhost_defaults: ArcSwap<VhostDefaults>,
    shards: Vec<ShardCell>,
    metadata: LongMutex<Metadata>,
    /// Locked under the metadata.
    definitions: Mutex<DefinitionsLog>,
    /// Held from taking a snapshot of definitions until it is stored, and locked before the metadata: a start and maintenance both store
    /// them, through one unfinished file.
    storing: Mutex<()>,
    /// Who wants to know of events; the topology has it too.
    news: Arc<News>,
    topology: ArcSwap<Topology>,
    disk: Arc<dyn Storage>,
    log: Log,
    journal: Arc<Journal>,
    /// What the log has, if this is a stand-in.
    recalled: Option<Recalled>,
    loads: Loads,
    bodies: SharedBodies,
    /// What the shards share.
    common: shard::Common,
    /// Bytes of publishes that open transactions hold.
    transactions: Arc<budget::Transactions>,
    /// The connections that front ends have made known.
    pub registry: Registry,
    /// Written by whoever writes and reads the log.
    pub log_statistics: LogStatistics,
    /// By the node that clients are connected to. It is locked before the next two.
    per_node: DashMap<u16, ClientCounts>,
    per_user: DashMap<UserName, ClientCounts>,
    /// Connections.
    per_vhost: DashMap<VhostName, usize>,
    resumption: Mutex<Resumption>,
    /// Locked under the shards.
    origins: Mutex<Origins>,
    stopping: AtomicBool,
    /// No shard begins a turn.
    is_paused: AtomicBool,
    /// How many [`moving::Mover`]s there are.
    movers: AtomicUsize,
    /// Who is asked about logins with a password; unset: nobody but the broker's own users.
    authenticator: OnceLock<Arc<dyn Authenticate>>,
    /// Logins that succeeded and failed.
    pub login_attempts: LoginAttempts,
}

#[derive(Debug, Default)]
struct ClientCounts {
    connections: usize,
    channels: usize,
}

impl Broker {
    /// Adds a vhost that the configuration names, with its predeclared exchanges, however many there are.
    pub fn add_vhost(&self, name: &VhostName, metadata: VhostMetadata) {
        // Without a limit it is not refused.
        let _ = self.set_vhost(name, metadata, 0);
    }

    /// Adds a user; every vhost it has permissions in must exist.
    pub fn add_user(&self, user: User) -> Result<(), DefinitionError> {
        let topology = self.topology.load();
        if let Some(vhost) = user.permissions.keys().find(|vhost| topology.vhost(vhost).is_none()) {
            return Err(DefinitionError::NoVhost { user: user.name.clone(), vhost: vhost.clone() });
        }
        // Users are not refused.
        let _ = self.apply(Operation::SetUser { user, kept: Kept::Nothing });
        Ok(())
    }

    /// The limits in force.
    #[must_use]
    pub fn limits(&self) -> Limits {
        **self.limits.load()
    }

    /// Sets the limits for what is opened and made from now on.
    pub fn set_limits(&self, limits: Limits) {
        self.common.tracking.set_limit(limits.tracking_bytes);
        self.limits.store(Arc::new(limits));
    }

    /// Sets what vhosts begin with that are made from now on.
    pub fn set_vhost_defaults(&self, defaults: VhostDefaults) {
        self.vhost_defaults.store(Arc::new(defaults));
    }

    /// The queues that have new numbers since the last call: so there is one who calls.
    #[must_use]
    pub fn take_stirred(&self) -> Stirred {
        self.common.stirred.take()
    }

    /// This node, as the numbers of its connections have it.
    #[must_use]
    pub fn node_number(&self) -> u16 {
        self.settings.connections.node()
    }

    /// A number for a new connection that ends with this broker.
    pub fn new_connection_id(&self) -> ConnectionId {
        self.settings.connections.next_direct()
    }

    /// Waits until the definitions that the caller has seen are durable; mostly they are.
    pub async fn wait_for_definitions(&self) {
        if self.common.uncommitted.any() {
            self.wait_until_durable().await;
        }
    }

    /// Waits until all that was submitted to the log is there.
    pub async fn wait_until_durable(&self) {
        let outbox = Arc::new(Outbox::new(0, 0));
        self.tell_durably(&outbox, Event::Internal(Internal::Durable));
        outbox.changed().await;
    }

    /// The outbox gets the event when all that was submitted to the log is there.
    fn tell_durably(&self, outbox: &Arc<Outbox>, event: Event) {
        let held = journal::Held { events: vec![(Arc::clone(outbox), vec![event])], ..journal::Held::default() };
        self.submit(Submission { held, ..Submission::default() });
    }

    /// Open connections of all nodes, and how many each may have; 0 is no limit.
    #[must_use]
    pub fn connection_count(&self) -> (usize, usize) {
        (self.per_node.iter().map(|counts| counts.connections).sum(), self.limits().connections)
    }

    #[must_use]
    pub fn shard_count(&self) -> u16 {
        narrow(self.shards.len(), "the number of shards is set in 16 bits")
    }

    /// What a queue would do if this was what policies say of it.
    #[must_use]
    pub fn options_under(&self, queue: &Queue, applied: Option<&AppliedPolicy>) -> QueueOptions {
        policy::options_of(&queue.arguments, queue.auto_delete, applied, &self.settings)
    }

    /// The term in which this node leads; a node that is alone stays in the first.
    #[must_use]
    pub fn term(&self) -> u64 {
        match self.journal.view().borrow().standing {
            Standing::Leads(term) => term,
            Standing::Follows | Standing::Deposed => 1,
        }
    }

    /// The shard that owns a queue.
    fn shard_of(&self, queue: QueueId) -> u16 {
        metadata::shard_of(queue, self.settings.shards)
    }

    /// Bytes of memory that messages take, where they stay: in queues and histories, ready or unacknowledged; on their way
    /// to the log; in open transactions. One that is in several places counts in each.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.queued_bytes() + self.transaction_bytes() + self.journal.bytes()
    }

    /// Those in queues and histories.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.shards.iter().map(|cell| cell.held.load(Ordering::Relaxed)).sum()
    }

    /// Bytes of memory that a queue takes besides its messages.
    #[must_use]
    pub fn queue_memory(&self) -> u64 {
        shard::QUEUE_MEMORY
    }

    /// Those in open transactions.
    #[must_use]
    pub fn transaction_bytes(&self) -> u64 {
        self.transactions.all.bytes()
    }

    /// Large transactions are refused when all together would hold more than this many bytes. They cannot leave memory, and their commits
    /// wait for the end of an alarm: they must not be enough to cause one.
    pub fn limit_transactions(&self, bytes_max: u64) {
        self.transactions.all.limit(bytes_max);
    }

    /// The process uses so many bytes. Near the watermark, consumers without a prefetch limit get little from the disk;
    /// above it, large messages stay there until clients have read others.
    pub fn limit_deliveries(&self, used: u64, watermark: u64) {
        self.common.unacked.limit(used, watermark);
        self.credit_pool().limit_unsent(used, watermark);
    }

    /// What the log has in memory: batches on their way to it, and where which entry is.
    #[must_use]
    pub fn log_memory(&self) -> u64 {
        self.journal.bytes() + self.log.memory()
    }

    /// While memory is scarce: queued messages are to take no more than this many bytes of it, as far as the log has them,
    /// even if their budget is larger.
    pub fn limit_memory(&self, bytes_max: Option<u64>) {
        let share = bytes_max.map_or(u64::MAX, |bytes| bytes / self.shards.len().max(1) as u64);
        // Each time while it holds: a shard that was in the middle of a turn has missed it.
        if self.common.memory_ceiling.swap(share, Ordering::Relaxed) != share || bytes_max.is_some() {
            self.shards.iter().for_each(|cell| cell.wake.notify_one());
        }
        // Blocked publishers do not fill the WAL file. A limit of 0 is an operator who blocks them, and no want of memory.
        if let Some(bytes) = bytes_max.filter(|bytes| *bytes > 0) {
            self.log.flush_above((bytes / 2).max(1 << 20));
        }
    }

    /// The process uses so many bytes. Above the watermark, and while other nodes are, dead letters for very many backlogs wait.
    pub fn limit_letters(&self, used: u64, watermark: u64, are_others_short: bool) {
        let excess = if are_others_short { u64::MAX } else { used.saturating_sub(watermark) };
        if self.common.wide_letters.note_excess(excess) {
            self.shards.iter().for_each(|cell| cell.wake.notify_one());
        }
    }

    /// Whether a message that is moved to these queues has to wait for that, too.
    #[must_use]
    pub fn blocks_copies(&self, queues: &[QueueId], vhost: &VhostTopology) -> bool {
        self.common.wide_letters.blocks(queues.iter().copied(), vhost, 0)
    }

    /// Waits until the shard's own task is needed: somebody left work, or an earlier alarm was set.
    pub async fn shard_needed(&self, shard: u16) {
        if let Some(cell) = self.shards.get(usize::from(shard)) {
            cell.wake.notified().await;
        }
    }

    /// When the shard is to be driven although nothing arrives. While it waits for the log it is woken when it may go on.
    #[must_use]
    pub fn shard_alarm(&self, shard: u16) -> Option<Timestamp> {
        if self.journal.holds_back() || self.winds_down() {
            return None;
        }
        let alarm = self.shards.get(usize::from(shard))?.alarm.load(Ordering::Acquire);
        (alarm != u64::MAX).then_some(Timestamp(alarm))
    }

    /// Runs turns of a shard, unless somebody else does, until its mailbox is empty or the bound is reached; then the
    /// shard's own task goes on. None while the log is too far behind: then the task goes on once it is not.
    pub fn drive(&self, shard: u16, now: Timestamp) {
        let cell = &self.shards[usize::from(shard)];
        let mut done = 0;
        for _ in 0..INLINE_TURNS {
            if self.journal.holds_back() {
                return;
            }
            // Whoever holds the lock looks at the mailbox again after releasing it.
            let Some(mut state) = self.begin_turn(cell, now) else { return };
            while self.dispatch(shard, &mut state.output) {}
            done += state.work_of_turn();
            if !Self::end_turn(cell, state) {
                return;
            }
            if done >= INLINE_WORK {
                break;
            }
        }
        cell.wake.notify_one();
    }

    /// What connections that publish share.
    #[must_use]
    pub fn credit_pool(&self) -> &Arc<CreditPool> {
        &self.common.credit_pool
    }

    /// Takes a shard, unless somebody else has it, and runs a turn on what is in its mailbox.
    fn begin_turn<'a>(&self, cell: &'a ShardCell, now: Timestamp) -> Option<MutexGuard<'a, Shard>> {
        let mut state = cell.state.try_lock().filter(|_| !self.is_paused.load(Ordering::Acquire))?;
        if state.inbox.is_empty() {
            cell.mailbox.take_all(&mut state.inbox);
        }
        let mut flushed = VecDeque::new();
        cell.flushed.take_all(&mut flushed);
        state.flushed(&flushed);
        let topology = self.topology.load();
        let now = now.min(Timestamp(self.common.winds_down_since.load(Ordering::Acquire)));
        // Last, so that the shard has all queues that the mail or this snapshot knows of.
        let mut declared = VecDeque::new();
        cell.declared.take_all(&mut declared);
        declared.into_iter().for_each(|queue| state.create(queue, now));
        state.turn(now, &topology);
        Some(state)
    }

    /// Lets go of a shard whose turn is dispatched. Whether it has more to do.
    fn end_turn(cell: &ShardCell, state: MutexGuard<'_, Shard>) -> bool {
        let left = state.has_work();
        cell.held.store(state.held(), Ordering::Relaxed);
        let alarm = state.next_alarm().map_or(u64::MAX, |at| at.0);
        let before = cell.alarm.swap(alarm, Ordering::AcqRel);
        drop(state);
        if alarm < before {
            cell.wake.notify_one();
        }
        left || !cell.mailbox.is_empty() || !cell.flushed.is_empty()
    }

    /// Whether dead letters are on their way that somebody waits for: what they come from is not settled before.
    #[must_use]
    pub fn has_letters_under_way(&self) -> bool {
        self.shards.iter().any(|cell| cell.state.lock().has_letters_under_way())
    }

    /// Whether some of those were sent whose message still has its record: if the broker ended now, that would be in two places.
    #[must_use]
    pub fn has_records_with_letters(&self) -> bool {
        self.shards.iter().any(|cell| cell.state.lock().has_records_with_letters())
    }

    /// Runs a turn of every shard that has mail. Whether any had: it may have written to others.
    pub fn finish_turns(&self, now: Timestamp) -> bool {
        let mut any = false;
        for (shard, cell) in (0..).zip(&self.shards) {
            // Whoever runs a turn at present ends it before this one is looked at.
            let is_busy = cell.state.lock().has_work() || !cell.mailbox.is_empty();
            if is_busy {
                self.drive(shard, now);
            }
            any |= is_busy;
        }
        any
    }

    /// Hands on the next piece of what a turn left: everybody else may do something between one piece and the next. Whether
    /// there was any.
    fn dispatch(&self, shard: u16, output: &mut TurnOutput) -> bool {
        if !output.removed.is_empty() {
            if output.submission.batch.is_empty() && output.origins.is_empty() {
                self.remove_queues(&mut output.removed, &mut output.submission.batch);
            } else {
                // What was done before a queue ended precedes its end in the log, and nobody hears of anything before that.
                let batch = mem::replace(&mut output.submission.batch, self.journal.spare());
                self.submit_with_origins(Submission { batch, ..Submission::default() }, output);
            }
            return true;
        }
        if output.logged > 0 {
            self.log_statistics.add_shared(LogNumber::Writes, mem::take(&mut output.logged));
        }
        for notice in output.notices.drain(..) {
            self.announce(notice);
        }
        for connection in output.resumed.drain(..) {
            for other in (0..self.shard_count()).filter(|other| *other != shard) {
                output.remote[usize::from(other)].push(Envelope::Resume(connection));
            }
        }
        let remote = (0..).zip(&mut output.remote).find(|(_, envelopes)| !envelopes.is_empty());
        if let Some((target, envelopes)) = remote {
            let made = i64::try_from(envelopes.len()).expect("there are fewer");
            self.common.credit_pool.change_own(made);
            self.post(target, Envelope::FromShard(mem::take(envelopes)));
            return true;
        }
        if !output.submission.is_empty() {
            let next = Submission { batch: self.journal.spare_like(&output.submission.batch), ..Submission::default() };
            let submission = mem::replace(&mut output.submission, next);
            self.submit_with_origins(submission, output);
            return true;
        }
        if !output.loads.is_empty() {
            self.loads.add(&mut output.loads);
            return true;
        }
        if output.loaded > 0 {
            self.loads.taken(mem::take(&mut output.loaded));
        }
        for (queue, count) in output.lost.drain(..) {
            self.tell_loss(queue, count);
        }
        for (outbox, mut events) in output.events.drain(..) {
            outbox.push(&mut events);
            if output.spare.len() < 16 {
                output.spare.push(events);
            }
        }
        false
    }

    /// Submits records of a turn in one batch with the entry that says whose publishes they are.
    fn submit_with_origins(&self, mut submission: Submission, output: &mut TurnOutput) {
        if output.origins.is_empty() {
            self.submit(submission);
        } else {
            let mut origins = self.origins.lock();
            origins.append(&mut submission.batch, &mut output.origins, output.at);
            // Under the lock: their order is that of their numbers.
            self.submit(submission);
        }
    }

    fn tell_loss(&self, id: QueueId, count: u64) {
        let topology = self.topology();
        let found = topology.vhosts.values().flat_map(|vhost| vhost.queues.values()).find(|queue| queue.id == id);
        let (vhost, queue) = found.map(|queue| (queue.vhost.as_str(), queue.name.as_str())).unzip();
        tracing::error!(vhost, queue, log_id = id.0, count, "messages are lost: their records are damaged");
    }

    /// Removes the definitions of queues that are gone, then what the log has of them.
    fn remove_queues(&self, removed: &mut Vec<Removed>, batch: &mut Batch) {
        self.registry.churn.add_shared(ChurnNumber::QueuesDeleted, removed.len() as u64);
        for Removed { queue, user, recorded, has_memos } in removed.drain(..) {
            let Queue { vhost, name, id, .. } = &*queue;
            let operation = Operation::RemoveQueue { vhost: vhost.clone(), queue: name.clone(), id: *id };
            // It may be gone already, with its vhost.
            let _ = events::acting_as(user, || self.apply(operation));
            if recorded {
                batch.drop_log(LogId(queue.id.0));
            }
            if has_memos {
                batch.drop_log(memos::log_of(queue.id));
            }
        }
    }

    /// Leaves something for a shard's own task.
    fn post(&self, shard: u16, envelope: Envelope) {
        if let Some(cell) = self.shards.get(usize::from(shard)) {
            if let Envelope::Create { queue, .. } = &envelope {
                cell.declared.push(&mut vec![Arc::clone(queue)]);
            }
            cell.mailbox.push(&mut vec![envelope]);
            cell.wake.notify_one();
        }
    }

    /// Changes definitions: the only place where that happens. First the log has what is durable of it, then the shards hear
    /// of it, then everybody sees it, then events tell of it. So nothing is in the log that relies on a definition which is
    /// not, and nobody routes to a queue of which its shard has not heard.
    fn apply(&self, operation: Operation) -> Outcome {
        assert!(!self.is_stand_in(), "definitions change only where a node leads");
        let mut metadata = self.metadata.lock();
        let outcome = metadata.apply(operation);
        self.log_definitions(&mut metadata);
        for (shard, envelope) in metadata.take_mail() {
            self.post(shard, envelope);
        }
        self.topology.store(Arc::new(metadata.topology().clone()));
        metadata.tell_news_of_bindings();
        for notice in metadata.take_notices() {
            self.announce(notice);
        }
        outcome
    }

    /// Waits until there is something for `write_log`, at most `timeout`.
    pub async fn wait_for_log(&self, timeout: Duration) {
        self.journal.wait(timeout).await;
    }

    /// Whether `wait_for_log` would not wait.
    #[must_use]
    pub fn log_is_due(&self) -> bool {
        self.journal.is_due()
    }

    /// Whether nothing can be written, and not for a moment only.
    #[must_use]
    pub fn log_is_stuck(&self) -> bool {
        self.journal.is_stuck()
    }

    /// Waits while what was submitted can wait for more.
    pub async fn linger_for_log(&self) -> Intake {
        self.journal.linger().await
    }

    /// How far the log was at the end of the last write.
    #[must_use]
    pub fn log_progress(&self) -> Progress {
        self.journal.progress()
    }

    /// Writes what was submitted to the log, and lets go what waited for it. Whether there was anything.
    ///
    /// When the disk or the log is full it is tried again by the next call; nothing has gone out until it succeeds.
    pub fn write_log(&self) -> Result<bool, CommitError> {
        self.write_log_of(Intake::All)
    }

    /// The same, perhaps without what was submitted.
    pub fn write_log_of(&self, intake: Intake) -> Result<bool, CommitError> {
        self.journal.write(self, intake)
    }

    /// Hands to the journal what is to be written, and what waits for it.
    fn submit(&self, mut submission: Submission) {
        if self.is_stand_in() {
            // Memos of segments, and of clients that have left: nobody needs those of a broker that changes nothing.
            submission.batch.clear();
        }
        self.journal.submit(submission, self);
    }

    /// Whether `maintain_log` has something to do that others wait for.
    #[must_use]
    pub fn log_wants_care(&self) -> bool {
        self.log.wants_maintenance()
    }

    /// Syncs what was written without a sync, in the modes that do so.
    pub fn sync_log(&self) -> Result<(), LogError> {
        self.journal.sync()
    }

    /// Makes everything durable when nothing more will be written.
    pub fn end_log(&self) -> Result<(), LogError> {
        self.journal.end()
    }

    /// Does one piece of the log's housekeeping. Whether there may be more.
    pub fn maintain_log(&self) -> Result<bool, CommitError> {
        let done = self.log.maintain()?;
        tell(&done.reports);
        if done.reports.iter().any(|report| matches!(report.severity, Severity::Loss | Severity::LostEverywhere)) {
            self.doubt_definitions();
        }
        let definitions_left = done.flushed.iter().any(|(log, _)| *log == METADATA);
        let mut flushed: Vec<Vec<(QueueId, MessageIndex)>> = vec![Vec::new(); self.shards.len()];
        for (log, index) in done.flushed.into_iter().filter(|(log, _)| !memos::is_log(*log)) {
            let queue = QueueId(log.0);
            if let Some(list) = flushed.get_mut(usize::from(self.shard_of(queue))) {
                list.push((queue, MessageIndex(index)));
            }
        }
        for (cell, mut list) in self.shards.iter().zip(flushed) {
            if !list.is_empty() {
                cell.flushed.push(&mut list);
                cell.wake.notify_one();
            }
        }
        let stored = self.store_definitions_if_due(definitions_left)?;
        Ok(done.worked || stored)
    }

    /// How much more the disks can take.
    #[must_use]
    pub fn headroom(&self) -> &Arc<Headroom> {
        &self.credit_pool().headroom
    }

    /// Reads what some queue asked the log for, waiting for a request at most `timeout`. Whether there was one.
    ///
    /// # Errors
    ///
    /// `NoSpace`: descriptors or memory are short; the request is kept until [`Self::retry_loads`].
    pub fn serve_load(&self, timeout: Duration) -> Result<bool, CommitError> {
        let read = self.read_load(timeout)?;
        let any = read.is_some();
        if let Some((shard, envelope)) = read {
            self.post(shard, envelope);
        }
        Ok(any)
    }

    /// Gives the requests that have failed another turn. Whether one of them is not served yet.
    pub fn retry_loads(&self) -> bool {
        self.loads.retry();
        self.loads.are_stalled()
    }

    /// [`Self::serve_load`] without telling the queue's shard.
    fn read_load(&self, timeout: Duration) -> Result<Option<(u16, Envelope)>, CommitError> {
        let Some(load) = self.loads.take(timeout, || self.credit_pool().room_for_large()) else { return Ok(None) };
        let answer = match load.request {
            LoadRequest::Messages { queue, ref indexes, .. } => self
                .read_back(queue, indexes)
                .map(|entries| (self.shard_of(queue), Envelope::Loaded { queue, indexes: indexes.clone(), entries })),
            LoadRequest::Stream { queue, wanted, bytes, .. } => self.find_in_stream(queue, wanted, bytes),
        };
        match answer {
            Ok(_) => self.loads.note_served(&load),
            Err(_) => self.loads.put_back(load),
        }
        answer.map(Some)
    }

    fn find_in_stream(&self, queue: QueueId, wanted: Wanted, bytes: u64) -> Result<(u16, Envelope), CommitError> {
        let (found, messages) = chunks::find(&self.log, queue, wanted, bytes).map_err(CommitError::from)?;
        self.log_statistics.add_shared(LogNumber::Reads, messages);
        Ok((self.shard_of(queue), Envelope::Found { queue, found }))
    }

    /// Reads the messages with these indexes, which ascend, as far as the log has them of a queue. Waits for the disk.
    ///
    /// # Errors
    ///
    /// `NoSpace`: descriptors or memory are short.
    fn read_back(&self, queue: QueueId, indexes: &[u64]) -> Result<Vec<Loaded>, CommitError> {
        let read = self.log.read_each(LogId(queue.0), indexes).map_err(CommitError::from)?;
        tell(&read.reports);
        let mut scratch = Vec::new();
        let mut entries = Vec::with_capacity(read.entries.len());
        for entry in &read.entries {
            match stored::read(entry, &mut scratch) {
                Ok(mut loaded) => {
                    if let Some(body) = loaded.message.take_large_body() {
                        let shared = |piece: &bytes::Bytes| self.bodies.share(piece, || piece.clone());
                        loaded.message.put_large_body(body.iter().map(shared).collect());
                    }
                    entries.push(loaded);
                }
                Err(error) => {
                    tracing::error!(log_id = queue.0, index = entry.head.index, %error, "a stored message is unreadable");
                }
            }
        }
        self.log_statistics.add_shared(LogNumber::Reads, entries.len() as u64);
        Ok(entries)
    }

    /// Where the first chunk of a stream begins that was written at a time or later, among those before `to`, which the log can read; `to` if
    /// there is none. Waits for the disk.
    ///
    /// # Errors
    ///
    /// `NoSpace`: descriptors or memory are short.
    pub fn offset_since(&self, stream: QueueId, time: Timestamp, to: u64) -> Result<u64, CommitError> {
        Ok(chunks::since(&self.log, stream, time, (0, to))?)
    }

    /// Reads chunks of a stream from the one on that has an offset; none at its end. Waits for the disk.
    ///
    /// # Errors
    ///
    /// `NoSpace`: descriptors or memory are short.
    pub fn read_chunks(&self, stream: QueueId, from: u64) -> Result<Vec<Arc<Chunk>>, CommitError> {
        Ok(chunks::read_from(&self.log, stream, from, chunks::READ_BYTES)?)
    }

    /// Records read from the log and written to it for queues.
    #[must_use]
    pub fn log_operations(&self) -> (u64, u64) {
        (self.log_statistics.get(LogNumber::Reads), self.log_statistics.get(LogNumber::Writes))
    }

    /// The log, for whoever checks what is on the disk.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Lets what is under way come to its end, until [`Self::resume`]: time stands still for the queues, and clients of other nodes are not heard.
    pub fn wind_down(&self, now: Timestamp) {
        self.common.winds_down_since.fetch_min(now.0, Ordering::AcqRel);
        (0..self.shard_count()).for_each(|shard| self.post(shard, Envelope::WindDown));
        self.end_pause();
    }

    /// Whether that is so.
    #[must_use]
    pub fn winds_down(&self) -> bool {
        self.common.winds_down()
    }

    /// Has a broker that winds down send no further dead letters of records, which stay. Letters that are on their way arrive, and the
    /// messages of those leave their queues: so none is in both places afterwards.
    pub fn halt_letters(&self) {
        self.common.halts_letters.store(true, Ordering::Release);
    }

    /// Has the shards of a broker that winds down do nothing more. All that they have done is submitted to the log when this returns.
    pub fn pause(&self) {
        self.is_paused.store(true, Ordering::Release);
        self.shards.iter().for_each(|cell| drop(cell.state.lock()));
    }

    /// Goes on as before it wound down.
    pub fn resume(&self) {
        self.common.winds_down_since.store(u64::MAX, Ordering::Release);
        self.common.halts_letters.store(false, Ordering::Release);
        self.end_pause();
        self.registry.all().iter().for_each(Registered::wake);
    }

    fn end_pause(&self) {
        self.is_paused.store(false, Ordering::Release);
        for cell in &self.shards {
            // Whoever has just found it paused lets go without a look at the mailbox.
            drop(cell.state.lock());
            cell.wake.notify_one();
        }
    }

    /// No client can come: until [`Self::renew_leases`] no queue expires for want of one.
    pub fn suspend_leases(&self) {
        self.common.open_since.store(u64::MAX, Ordering::Release);
    }

    /// If they were suspended, their time begins anew.
    pub fn renew_leases(&self, now: Timestamp) {
        self.common.open_since.fetch_min(now.0, Ordering::AcqRel);
    }

    /// Refuses new connections of this node from here on.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Whether `stop` was called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Ends all waits in [`Self::serve_load`], now and later.
    pub fn stop_loads(&self) {
        self.loads.stop();
    }

    /// Makes the waits for the log short.
    pub fn stop_log(&self) {
        self.journal.stop();
    }
}

impl journal::Shards for Broker {
    fn letters_kept(&self, shard: u16, numbers: Vec<u64>) {
        self.post(shard, Envelope::LettersKept(numbers));
    }

    fn letter_refused(&self, shard: u16, number: u64, queue: QueueId) {
        self.post(shard, Envelope::LetterRefused { number, queue });
    }

    fn go_on(&self) {
        self.shards.iter().for_each(|cell| cell.wake.notify_one());
    }
}

/// Logs what the log reports.
pub fn tell(reports: &[Report]) {
    for report in reports {
        match report.severity {
            Severity::Notice | Severity::Replaced => tracing::warn!("{}", report.text),
            Severity::Loss | Severity::Refused | Severity::LostEverywhere => tracing::error!("{}", report.text),
        }
    }
}
