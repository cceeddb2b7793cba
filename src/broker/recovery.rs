//! How a broker comes back: the definitions from their snapshot and the log, the queues with their messages on the disk;
//! and how definitions get into the log and the snapshot while it runs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::log::memory::MemoryDisk;
use crate::log::storage::is_shortage;
use crate::log::{
    self, Batch, CommitError, Head, Keeping, Log, LogError, LogId, METADATA, Range, RecoveredLog, Report, Severity,
    Storage, SyncMode,
};
use crate::model::claim::Claims;
use crate::model::entity::{Queue, QueueType};
use crate::model::ids::Timestamp;
use crate::model::narrow::narrow;
use crate::model::statistics::LogStatistics;
use crate::queue::stream::{Piece, RecoveredStream, Stream};
use crate::queue::{ColdChunk, Fifo, IndexRange, Members, RecoveredQueue};
use crate::raft::ALL;

use super::bodies::SharedBodies;
use super::claims::Claimed;
use super::definitions::{self, Change, DecodeError, FileError};
use super::envelope::Envelope;
use super::journal::{Held, Journal, Submission};
use super::loads::Loads;
use super::long_mutex::LongMutex;
use super::mailbox::Mailbox;
use super::memos;
use super::metadata::{Metadata, shard_of};
use super::origins::{Known, ORIGINS, Origins, Taken};
use super::orphans;
use super::recall::Recalled;
use super::registry::Registry;
use super::replies::ReplyRegistry;
use super::resumption::{Resumption, Unused};
use super::shard::{Common, Shard};
use super::stand_in::Replicas;
use super::topology::Topology;
use super::weighing;
use super::{Broker, BrokerSettings, ShardCell, tell};

/// Changes in the log after which the next snapshot is due, at least; it is more when there is much to write.
const SNAPSHOT_CHANGES_MIN: u64 = 1000;
/// Bytes of a snapshot for which a round of maintenance goes without one: a large one for each WAL file would cost more than the messages.
const SNAPSHOT_REST_BYTES: usize = 32 * 1024;
/// So many bytes count as one more change: each that concerns a user has all of the user's permissions.
const BYTES_AS_CHANGE: usize = 1024;
/// Entries of the definitions' log read at once.
const READ_ENTRIES: u64 = 4096;
/// Of a log that nothing is written to.
const UNUSED: log::Options = log::Options {
    sync: SyncMode::Os,
    wal_file_bytes: 64 << 10,
    reserve_bytes: 0,
    segment_bytes: 64 << 10,
    stream_bytes: 64 << 10,
    keeping: Keeping::USUAL,
};

/// Why a broker cannot start on a data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] FileError),
    #[error(
        "these are the data of a node of a cluster: cluster.peers has to say with whom it keeps them. The only node of one still \
         needs cluster.listen, which may be on 127.0.0.1, and cluster.secret"
    )]
    OfCluster,
    #[error("{0}: start a backup of this broker without cluster.listen, and delete some there")]
    TooLarge(#[from] TooLarge),
    #[error("entry {index} of the definitions' log: {error}")]
    Change { index: u64, error: DecodeError },
}

/// Bytes of a snapshot that is one record of the log. With a little more no node could read it again.
const SHARED_SNAPSHOT_MAX: usize = log::RECORD_MAX - (16 << 20);

/// The bytes of a snapshot that is larger.
#[derive(Debug, thiserror::Error)]
#[error("the definitions have {0} bytes, and nodes share at most {SHARED_SNAPSHOT_MAX} at once")]
pub struct TooLarge(usize);

impl OpenError {
    /// Whether it passes: space, descriptors or memory are short.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        match self {
            Self::Log(LogError::Io { error, .. }) | Self::Snapshot(FileError::Io { error, .. }) => is_shortage(error),
            Self::Log(LogError::Version { .. } | LogError::Damaged { .. })
            | Self::Snapshot(FileError::NoSnapshot(_) | FileError::Foreign { .. } | FileError::AllDamaged(_))
            | Self::OfCluster
            | Self::TooLarge(_)
            | Self::Change { .. } => false,
        }
    }
}

/// Where the definitions stand in the log.
#[derive(Default)]
pub(super) struct DefinitionsLog {
    next_index: u64,
    /// Changes the newest snapshot does not have.
    since_snapshot: u64,
    /// Changes of the newest snapshot itself, or so.
    snapshot_changes: u64,
    /// Up to here entries are dead: the older snapshot has them.
    dead_through: u64,
    has_snapshot: bool,
    /// Changes have left the WAL that no snapshot has.
    is_due: bool,
    /// Rounds of maintenance for which that is no reason to store another one.
    rest: usize,
    /// Other nodes have it, or may come to: a snapshot is an entry of it, behind which all that comes before is dead. What damages it here
    /// is not there; while no other votes, files are its second place.
    is_shared: bool,
    /// It is shared, and lacks changes that this node has read from its files.
    is_behind_files: bool,
    /// It is shared, and this broker began with all of it. A snapshot of less would hide the gap from other nodes, which keep the messages of
    /// lost queues for it.
    can_be_mended: bool,
    /// The same, and the log has lost something since the last snapshot: what this broker has in memory may be all there is.
    is_in_doubt: bool,
}

/// What a broker begins with.
struct Found {
    metadata: Metadata,
    definitions: DefinitionsLog,
    /// No definition is known to be lost.
    is_complete: bool,
    log: Log,
    logs: Vec<RecoveredLog>,
    journal: Arc<Journal>,
    /// What clients have who are still there; none where no other node led.
    claims: Claims,
    known: Option<Known>,
    /// Of a stand-in.
    recalled: Option<Recalled>,
}

impl Broker {
    /// Opens the data directory, and brings back what is durable.
    pub fn open(
        settings: BrokerSettings,
        disk: Arc<dyn Storage>,
        options: log::Options,
        now: Timestamp,
    ) -> Result<Arc<Self>, OpenError> {
        let stored = definitions::load(&*disk)?;
        tell(&stored.reports);
        let opened = Log::open(Arc::clone(&disk), options)?;
        tell(&opened.reports);
        if opened.log.has_peers() || opened.log.group(ALL).is_some() {
            return Err(OpenError::OfCluster);
        }
        let mut metadata = Metadata::new(&settings);
        let through = stored.through;
        let snapshot_changes = stored.changes.len() as u64;
        replay(&mut metadata, stored.changes);
        let own = opened.logs.iter().find(|log| log.log == METADATA);
        let (since_snapshot, is_complete) = read_changes(&opened.log, own, through, &mut metadata)?;
        let definitions = DefinitionsLog {
            next_index: own.map_or(1, |log| log.next_index).max(through + 1),
            since_snapshot,
            snapshot_changes,
            dead_through: stored.keep_after,
            has_snapshot: through > 0,
            // The start has flushed the WAL, and the stop may have come during a rest.
            is_due: since_snapshot > 0 && through > 0 && is_complete,
            ..DefinitionsLog::default()
        };
        let journal = Arc::new(Journal::new(opened.writer));
        let claims = Claims::default();
        let found = Found {
            metadata,
            definitions,
            is_complete,
            log: opened.log,
            logs: opened.logs,
            journal,
            claims,
            known: None,
            recalled: None,
        };
        Self::begin(settings, disk, found, now)
    }

    /// Goes on with what the log has that this node keeps with others, whom it leads from now on, and with what clients say that
    /// they have.
    ///
    /// # Errors
    ///
    /// When the log cannot be read, and when it is of a later version.
    pub fn lead(
        settings: BrokerSettings,
        disk: Arc<dyn Storage>,
        (log, journal): (Log, Arc<Journal>),
        mut claims: Claims,
        now: Timestamp,
    ) -> Result<Arc<Self>, OpenError> {
        let (mut logs, reports) = log.recover(ALL)?;
        tell(&reports);
        logs.retain(|found| found.log != ALL);
        let (mut metadata, definitions, is_complete) = read_shared_changes(&log, &*disk, &logs, &settings)?;
        let origins = logs.iter().find(|log| log.log == ORIGINS);
        let (known, led) = origins.map_or(Ok((None, None)), |origins| Known::read(&log, origins, now))?;
        // Whose claim is void may hold nothing, and then comes back with its consumers and its turns like any other.
        let returning = claims.claimants();
        claims.connections.retain(|claim| led.as_ref().is_none_or(|led| led.honours(claim)));
        let streams =
            queues_of(metadata.topology()).into_iter().filter(|queue| queue.queue_type() == QueueType::Stream);
        claims.drop_contested(&streams.map(|stream| stream.id).collect());
        // Listeners that stay are to hear of what has ended with the last leader.
        metadata.tell_news_of_bindings();
        let has_removed_transient = metadata.end_transient(&claims);
        let (is_behind_files, taken) = (definitions.is_behind_files, Taken::of(&claims.connections));
        let found = Found { metadata, definitions, is_complete, log, logs, journal, claims, known, recalled: None };
        let broker = Self::begin(settings, disk, found, now)?;
        broker.resumption.lock().wait_for(returning);
        broker.resumption.lock().has_removed_transient = has_removed_transient;
        broker.note_leading(&taken, now);
        broker.log_definitions(&mut broker.metadata.lock());
        if is_behind_files {
            // Nobody else has the files.
            let (metadata, mut log) = (broker.metadata.lock(), broker.definitions.lock());
            let snapshot = definitions::encode_snapshot(&metadata.durable(), log.next_index - 1);
            broker.share_definitions(&mut log, &snapshot)?;
        }
        Ok(broker)
    }

    /// A broker with these definitions that writes to no disk. It has no messages, unless it is a stand-in with these replicas.
    pub(super) fn with_definitions(
        settings: BrokerSettings,
        mut metadata: Metadata,
        replicas: Option<Replicas>,
        now: Timestamp,
    ) -> Result<Arc<Self>, OpenError> {
        if replicas.is_some() {
            // Copies would be written to streams that it may only read.
            metadata.end_tracing();
            metadata.take_changes();
        }
        let disk: Arc<dyn Storage> = Arc::new(MemoryDisk::new());
        let log::Opened { log, writer, logs, .. } = Log::open(Arc::clone(&disk), UNUSED)?;
        let (log, logs, recalled) = replicas.map_or((log, logs, None), |it| (it.log, it.streams, Some(it.recalled)));
        // Nothing is taken out of a log that others have, but through the journal.
        let definitions = DefinitionsLog { next_index: 1, is_shared: recalled.is_some(), ..DefinitionsLog::default() };
        let (journal, claims, is_complete) = (Arc::new(Journal::new(writer)), Claims::default(), true);
        let found = Found { metadata, definitions, is_complete, log, logs, journal, claims, known: None, recalled };
        Self::begin(settings, disk, found, now)
    }

    fn begin(
        settings: BrokerSettings,
        disk: Arc<dyn Storage>,
        found: Found,
        now: Timestamp,
    ) -> Result<Arc<Self>, OpenError> {
        let Found { mut metadata, definitions, is_complete, log, logs, journal, claims, known, recalled } = found;
        let count = settings.shards.max(1);
        let mut logs: BTreeMap<u64, RecoveredLog> = logs.into_iter().map(|log| (log.log.0, log)).collect();
        logs.remove(&METADATA.0);
        let shares = settings.memory_budget / u64::from(count);
        let origins = logs.remove(&ORIGINS.0);
        let common =
            if definitions.is_shared { Common::shared(settings.replicate_transient, known) } else { Common::default() };
        common.tracking.set_limit(settings.limits.tracking_bytes);
        let (mut claimed, mut unused) = (Claimed::of(&claims), Unused::default());
        let mut shards: Vec<Shard> = (0..count).map(|index| Shard::new(index, count, shares, common.clone())).collect();
        let is_replica = recalled.is_some();
        let has_machine = |queue: &Arc<Queue>| !is_replica || queue.queue_type() == QueueType::Stream;
        for queue in queues_of(metadata.topology()).into_iter().filter(has_machine) {
            let found = (logs.remove(&queue.id.0), logs.remove(&memos::log_of(queue.id).0));
            let shard = usize::from(shard_of(queue.id, count));
            let mut envelope = adoption(queue, (&log, is_replica), found, &mut claimed, now)?;
            if let Envelope::Adopt { queue, machine } = &mut envelope {
                unused.note(queue.id, machine, &claims);
            }
            shards[shard].inbox.push_back(envelope);
        }
        // What is left are queues whose deletion is in the definitions, and whose records were still there at the end.
        let mut unknown = Batch::default();
        orphans::keep(&*disk, &mut logs, is_complete, &mut metadata)?;
        if definitions.is_shared {
            logs.keys().for_each(|log| unknown.drop_log(LogId(*log)));
        } else {
            let _ = log.retain(&|log| !logs.contains_key(&log.0));
        }

        let news = Arc::clone(&metadata.topology().news);
        metadata.tell_news_of_bindings();
        let topology = ArcSwap::from_pointee(metadata.topology().clone());
        let resumption = Mutex::new(Resumption::new(&claims, unused, &common.is_resuming));
        let broker = Arc::new(Self {
            shards: shards.into_iter().map(ShardCell::new).collect(),
            metadata: LongMutex::new(metadata),
            definitions: Mutex::new(definitions),
            storing: Mutex::default(),
            news,
            topology,
            disk,
            log,
            journal,
            recalled,
            loads: Loads::default(),
            bodies: SharedBodies::default(),
            common: Common { known: common.known.as_ref().map(|known| Arc::new(known.cancellations())), ..common },
            transactions: Arc::default(),
            replies: ReplyRegistry::default(),
            registry: Registry::default(),
            log_statistics: LogStatistics::default(),
            per_node: DashMap::new(),
            per_user: DashMap::new(),
            per_vhost: DashMap::new(),
            resumption,
            origins: Mutex::new(Origins::open(origins.as_ref(), now)),
            stopping: AtomicBool::new(false),
            winds_down_since: u64::MAX.into(),
            is_paused: AtomicBool::new(false),
            authenticator: std::sync::OnceLock::new(),
            login_attempts: super::LoginAttempts::default(),
            limits: ArcSwap::from_pointee(settings.limits),
            vhost_defaults: ArcSwap::from_pointee(settings.vhost_defaults.clone()),
            settings,
        });
        if !unknown.is_empty() {
            broker.submit(Submission { batch: unknown, ..Submission::default() });
        }
        (0..count).for_each(|shard| broker.drive(shard, now));
        Ok(broker)
    }

    /// Whether the data directory had no definitions: those the configuration begins with are to be made.
    #[must_use]
    pub fn is_new(&self) -> bool {
        !self.definitions.lock().has_snapshot && self.topology.load().users.is_empty()
    }

    /// Hands the durable changes to the journal.
    pub(super) fn log_definitions(&self, metadata: &mut Metadata) {
        let changes = metadata.take_changes();
        if changes.is_empty() {
            return;
        }
        let mut log = self.definitions.lock();
        let mut batch = self.journal.spare();
        let mut encoded = Vec::new();
        for change in &changes {
            encoded.clear();
            change.encode(&mut encoded);
            batch.append(&head(log.next_index, encoded.len()), &[&encoded], &[]);
            log.next_index += 1;
            log.since_snapshot += weight(1, &encoded);
        }
        batch.set_urgent();
        self.submit(Submission {
            batch,
            held: Held { turn: Some(self.common.uncommitted.add(&changes)), ..Held::default() },
        });
    }

    /// Stores a snapshot when enough has changed since the last, or when changes have left the WAL: they are in two files
    /// then, of which one may be damaged. Whether it did.
    pub(super) fn store_definitions_if_due(&self, have_left_the_wal: bool) -> Result<bool, CommitError> {
        let (has_other_voters, mut log) = (self.log.has_other_voters(), self.definitions.lock());
        // The files are removed meanwhile.
        log.is_due |= has_other_voters;
        let many = log.since_snapshot >= SNAPSHOT_CHANGES_MIN.max(log.snapshot_changes);
        log.is_due |= have_left_the_wal && (log.since_snapshot > 0 || log.is_shared);
        log.rest = log.rest.saturating_sub(1);
        let is_needed = many || log.is_in_doubt && log.rest == 0;
        let (due, is_shared) = (is_needed || log.is_due && log.rest == 0, log.is_shared);
        drop(log);
        if is_shared && !is_needed {
            return if due && !has_other_voters { self.copy_definitions() } else { Ok(false) };
        }
        match due.then(|| self.store_definitions()) {
            None => Ok(false),
            Some(Ok(())) => Ok(true),
            // The log has to be maintained first, which is what the caller does.
            Some(Err(CommitError::Full)) => Ok(false),
            Some(Err(error)) => Err(error),
        }
    }

    /// The log has lost something, which may be of the definitions: nodes that it fills, and the next that leads, are not to lack that.
    pub(super) fn doubt_definitions(&self) {
        let mut log = self.definitions.lock();
        log.is_in_doubt = log.can_be_mended;
    }

    /// Shares a snapshot at once if definitions were given up as lost. To be called when the log was read for another node, before that
    /// gets it: so the snapshot precedes the proposal that lets it vote.
    pub fn mend_definitions(&self) {
        let log = self.definitions.lock();
        let has_gap = log.can_be_mended && self.log.lacks_any(METADATA, log.dead_through + 1);
        drop(log);
        if has_gap {
            self.store_definitions().expect("what is shared is only submitted");
        }
    }

    /// Stores a snapshot of the definitions; what the one before it has is dead in the log.
    pub fn store_definitions(&self) -> Result<(), CommitError> {
        let _alone = self.storing.lock();
        let metadata = self.metadata.lock();
        let mut log = self.definitions.lock();
        let through = log.next_index - 1;
        let changes = metadata.durable();
        let snapshot = definitions::encode_snapshot(&changes, through);
        log.snapshot_changes = weight(changes.len(), &snapshot);
        if log.is_shared {
            if std::mem::take(&mut log.is_in_doubt) {
                log.rest = snapshot.len() / SNAPSHOT_REST_BYTES;
            }
            if let Err(error) = self.share_definitions(&mut log, &snapshot) {
                tracing::warn!("{error}: the log keeps each of their changes, and grows, until some are deleted");
                // Deletions are short: they would never weigh as much as this.
                (log.since_snapshot, log.can_be_mended) = (0, false);
                log.snapshot_changes = log.snapshot_changes.min(100 * SNAPSHOT_CHANGES_MIN);
            }
            return Ok(());
        }
        // Changes that are not in the log yet are in the snapshot: it may be ahead, never behind.
        let since = log.since_snapshot;
        log.since_snapshot = 0;
        drop(log);
        drop(metadata);
        // A queue that the snapshot has no more is not to end before what precedes its end in the log is durable: letters of
        // messages that died in it.
        let written = self.write_log();
        let stored = written.and_then(|_| definitions::store(&*self.disk, &snapshot).map_err(commit_error));
        let mut log = self.definitions.lock();
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => {
                log.since_snapshot += since;
                return Err(error);
            }
        };
        tell(&stored.reports);
        let keep_after = stored.keep_after;
        log.has_snapshot = true;
        (log.is_due, log.rest) = (false, snapshot.len() / SNAPSHOT_REST_BYTES);
        let dead = Range { first: log.dead_through + 1, last: keep_after };
        log.dead_through = log.dead_through.max(keep_after);
        drop(log);
        if dead.first <= dead.last {
            let mut batch = Batch::default();
            batch.settle(METADATA, &[dead]);
            self.submit(Submission { batch, ..Submission::default() });
        }
        Ok(())
    }

    /// Stores a file of definitions that could be shared, at a moment when all of them are committed: so it stays true of the log whoever
    /// leads later. Whether it did.
    fn copy_definitions(&self) -> Result<bool, CommitError> {
        let _alone = self.storing.lock();
        let committed = self.log.next_entries(ALL).of(METADATA);
        let (metadata, mut log) = (self.metadata.lock(), self.definitions.lock());
        if log.next_index != committed || committed <= 1 {
            return Ok(false);
        }
        let snapshot = definitions::encode_snapshot(&metadata.durable(), committed - 1);
        log.rest = snapshot.len() / SNAPSHOT_REST_BYTES;
        drop((log, metadata));
        match definitions::store(&*self.disk, &snapshot) {
            Ok(stored) => tell(&stored.reports),
            // Nothing waits for it.
            Err(FileError::Io { error, .. }) if is_shortage(&error) => return Ok(false),
            Err(error) => return Err(commit_error(error)),
        }
        self.definitions.lock().is_due = false;
        Ok(true)
    }

    /// Puts a snapshot where other nodes have it, too.
    fn share_definitions(&self, log: &mut DefinitionsLog, snapshot: &[u8]) -> Result<(), TooLarge> {
        if snapshot.len() > SHARED_SNAPSHOT_MAX {
            return Err(TooLarge(snapshot.len()));
        }
        let index = log.next_index;
        let mut batch = self.journal.spare();
        batch.append(&head(index, snapshot.len()), &[snapshot], &[]);
        batch.settle(METADATA, &[Range { first: log.dead_through + 1, last: index - 1 }]);
        batch.set_urgent();
        (log.next_index, log.dead_through) = (index + 1, index - 1);
        (log.since_snapshot, log.has_snapshot) = (0, true);
        self.submit(Submission { batch, ..Submission::default() });
        Ok(())
    }
}

impl ShardCell {
    fn new(shard: Shard) -> Self {
        Self {
            mailbox: Mailbox::default(),
            state: Mutex::new(shard),
            flushed: Mailbox::default(),
            declared: Mailbox::default(),
            wake: Notify::new(),
            held: AtomicU64::new(0),
            alarm: AtomicU64::new(u64::MAX),
        }
    }
}

fn head(index: u64, length: usize) -> Head {
    Head {
        log: METADATA,
        index,
        time: 0,
        deadline: u64::MAX,
        cost: narrow(length, "a definition comes in a frame or a body below 4 GiB"),
        class: 0,
        transient: false,
        of_stream: false,
    }
}

/// A full disk passes, as does any shortage; anything else does not.
fn commit_error(error: FileError) -> CommitError {
    match error {
        FileError::Io { path, error, .. } if is_shortage(&error) => CommitError::NoSpace { path, error },
        FileError::Io { path, action, error } => LogError::Io { path, action, error }.into(),
        other @ (FileError::NoSnapshot(_) | FileError::Foreign { .. } | FileError::AllDamaged(_)) => {
            let error = io::Error::other(other.to_string());
            LogError::Io { path: "definitions".to_owned(), action: "store", error }.into()
        }
    }
}

pub(super) fn queues_of(topology: &Topology) -> Vec<Arc<Queue>> {
    topology.vhosts.values().flat_map(|vhost| vhost.queues.values()).cloned().collect()
}

pub(super) fn replay(metadata: &mut Metadata, changes: Vec<Change>) {
    for change in changes {
        if let Err(error) = metadata.replay(change) {
            tell(&[Report { severity: Severity::Loss, text: format!("definitions: {error}") }]);
        }
    }
}

/// Replays what the log has beyond the snapshot. How many changes that were, and whether all were there.
fn read_changes(
    log: &Log,
    recovered: Option<&RecoveredLog>,
    through: u64,
    metadata: &mut Metadata,
) -> Result<(u64, bool), OpenError> {
    let Some(recovered) = recovered else { return Ok((0, true)) };
    let mut is_complete = true;
    let mut expected = through + 1;
    while expected < recovered.next_index {
        let last = (expected + READ_ENTRIES - 1).min(recovered.next_index - 1);
        let read = log.read(METADATA, expected, last)?;
        tell(&read.reports);
        for entry in read.entries {
            let index = entry.head.index;
            is_complete &= !report_gap(expected, index);
            expected = index + 1;
            let change = Change::decode(&entry.payload).map_err(|error| OpenError::Change { index, error })?;
            replay(metadata, vec![change]);
        }
        is_complete &= !report_gap(expected, last + 1);
        expected = last + 1;
    }
    Ok((recovered.next_index - 1 - through.min(recovered.next_index - 1), is_complete))
}

/// The definitions as the log has them that several nodes keep, and whether all were there. Where this node was alone, the files of
/// that time are their beginning, until there is a snapshot in the log; and they stand in for what that has lost.
fn read_shared_changes(
    log: &Log,
    disk: &dyn Storage,
    logs: &[RecoveredLog],
    settings: &BrokerSettings,
) -> Result<(Metadata, DefinitionsLog, bool), OpenError> {
    let (mut metadata, recovered) = (Metadata::shared(settings), logs.iter().find(|log| log.log == METADATA));
    let next_index = recovered.map_or(1, |log| log.next_index);
    let live = recovered.into_iter().flat_map(|log| &log.chunks).map(|chunk| chunk.first).min().unwrap_or(next_index);
    let mut definitions = DefinitionsLog { next_index, is_shared: true, ..DefinitionsLog::default() };
    let (mut through, mut changes, mut following, mut first) = (0, Vec::new(), Vec::new(), live);
    while first < next_index {
        let last = (first + READ_ENTRIES - 1).min(next_index - 1);
        let read = log.read(METADATA, first, last)?;
        tell(&read.reports);
        for entry in read.entries {
            if let Ok(snapshot) = definitions::decode_snapshot(&entry.payload) {
                definitions.snapshot_changes = weight(snapshot.changes.len(), &entry.payload);
                (through, changes) = (entry.head.index, snapshot.changes);
                definitions.dead_through = through - 1;
                following.clear();
            } else {
                following.push(entry);
            }
        }
        first = last + 1;
    }
    let has_all = next_index > 1 && through + following.len() as u64 == next_index - 1;
    if through == 0 || !has_all {
        match definitions::load(disk) {
            Ok(stored) => {
                tell(&stored.reports);
                if stored.through > through {
                    (through, changes) = (stored.through, stored.changes);
                    (definitions.next_index, definitions.is_behind_files) = (next_index.max(through + 1), true);
                }
            }
            Err(error @ FileError::AllDamaged(_)) if has_all || through > 0 => {
                tracing::warn!("{error}; the log is used instead")
            }
            Err(error) => return Err(error.into()),
        }
    }
    replay(&mut metadata, changes);
    let (mut expected, mut is_complete) = (through + 1, true);
    for entry in following.into_iter().filter(|entry| entry.head.index > through) {
        let index = entry.head.index;
        is_complete &= !report_gap(expected, index);
        expected = index + 1;
        let change = Change::decode(&entry.payload).map_err(|error| OpenError::Change { index, error })?;
        replay(&mut metadata, vec![change]);
        definitions.since_snapshot += weight(1, &entry.payload);
    }
    is_complete &= !report_gap(expected, next_index);
    // With the only file of a log it is lost that there was one.
    is_complete &= definitions.next_index > 1 || logs.iter().all(|log| log.log == ORIGINS || log.chunks.is_empty());
    // A broker that has lost its users is no new one, which would get the default user.
    definitions.has_snapshot = through > 0 || !is_complete;
    // How old the files are is not known; but they may be all that is left of what is missing here.
    (definitions.is_due, definitions.can_be_mended) = (is_complete, is_complete);
    Ok((metadata, definitions, is_complete))
}

/// What it takes to read so many changes again, in small ones.
fn weight(changes: usize, encoded: &[u8]) -> u64 {
    (changes + encoded.len() / BYTES_AS_CHANGE) as u64
}

/// Whether changes are missing.
fn report_gap(expected: u64, found: u64) -> bool {
    if found > expected {
        let text = format!("definitions: the changes {expected} to {} are not in the log: they are lost", found - 1);
        tell(&[Report { severity: Severity::Loss, text }]);
    }
    found > expected
}

/// A queue with the messages that the log has for it.
fn revive(
    queue: &Queue,
    log: &Log,
    (own, memos): (Option<RecoveredLog>, Option<RecoveredLog>),
    claimed: &mut Claimed,
    now: Timestamp,
) -> Result<Fifo, LogError> {
    let options = Arc::new(queue.options.clone());
    let mut recovered = RecoveredQueue {
        // What somebody holds that is not in the log is no other message.
        next_index: claimed.highest(queue.id) + 1,
        next_memo: 1,
        is_transient: !queue.durable,
        reader: claimed.reader(queue.id),
        ..RecoveredQueue::default()
    };
    if let Some(memos) = memos {
        let read = memos::read(log, &memos)?;
        tell(&read.reports);
        (recovered.next_memo, recovered.memos) = (memos.next_index, read.memos);
    }
    if let Some(mut own) = own {
        recovered.next_index = recovered.next_index.max(own.next_index);
        recovered.held = claimed.take(queue, log, &mut own.chunks)?;
        let parked = weighing::parked(&recovered.memos, now);
        weighing::set_apart(queue, log, &mut own.chunks, &parked, &mut claimed.bytes)?;
        recovered.delivered_through = own.delivered;
        recovered.chunks = own.chunks.into_iter().map(cold_chunk).collect();
    }
    Ok(Fifo::recovered(options, now, recovered))
}

/// What tells a queue's shard of it, as it was.
fn adoption(
    queue: Arc<Queue>,
    (log, is_replica): (&Log, bool),
    found: (Option<RecoveredLog>, Option<RecoveredLog>),
    claimed: &mut Claimed,
    now: Timestamp,
) -> Result<Envelope, OpenError> {
    if queue.queue_type() == QueueType::Stream {
        let machine = Box::new(revive_stream(&queue, (log, is_replica), found, claimed)?);
        return Ok(Envelope::AdoptStream { queue, machine });
    }
    let machine = Box::new(revive(&queue, log, found, claimed, now)?);
    Ok(Envelope::Adopt { queue, machine })
}

/// A stream as the log has it.
fn revive_stream(
    queue: &Queue,
    (log, is_replica): (&Log, bool),
    (own, tracked): (Option<RecoveredLog>, Option<RecoveredLog>),
    claimed: &mut Claimed,
) -> Result<Stream, LogError> {
    let mut recovered = RecoveredStream { held: claimed.counts(queue.id), is_replica, ..RecoveredStream::default() };
    if let Some(tracked) = tracked {
        tell(&memos::read_of_stream(log, &tracked, &mut recovered)?);
    }
    if let Some(own) = own {
        // The index of an entry is the offset behind it, and what counts as delivered the first that is kept.
        (recovered.next, recovered.first) = (own.next_index - 1, own.delivered);
        let known = recovered.segments.iter().map(|segment| segment.end).filter(|end| *end <= recovered.next).max();
        (recovered.pieces, recovered.is_exact) = pieces_of(queue, log, own.chunks, known.unwrap_or_default())?;
        if recovered.next > recovered.first {
            let last = super::chunks::read_from(log, queue.id, recovered.next - 1, 1)?;
            recovered.written = last.last().map_or(Timestamp(0), |chunk| chunk.time());
            recovered.last_chunk = last.last().map(|chunk| chunk.first());
        }
    }
    Ok(Stream::recovered(queue.name.clone(), Arc::new(queue.options.clone()), recovered))
}

/// What a stream has behind the offset at which its memos end, and whether each piece is one chunk. It is little, unless an earlier release
/// has written it: that is read only if it is short and segments may end in what the index knows as one.
fn pieces_of(queue: &Queue, log: &Log, mut chunks: Vec<log::Chunk>, from: u64) -> Result<(Vec<Piece>, bool), LogError> {
    const LOOKED_AT_MAX: u64 = 16 << 20;
    let segment_bytes = queue.options.stream.unwrap_or_default().segment_bytes;
    chunks.retain(|chunk| chunk.last > from);
    let estimate = |chunk: &log::Chunk| {
        let all = chunk.last - chunk.first + 1;
        let share = u128::from(chunk.length) * u128::from(all.min(chunk.last - from)) / u128::from(all);
        let bytes = u64::try_from(share).expect("it is no more than the whole");
        Piece { end: chunk.last, bytes, since: Timestamp(chunk.deadline) }
    };
    let estimates: Vec<Piece> = chunks.iter().map(estimate).collect();
    let is_wanted = from > 0 || estimates.iter().any(|piece| piece.bytes > segment_bytes);
    if !is_wanted || estimates.iter().map(|piece| piece.bytes).sum::<u64>() > LOOKED_AT_MAX {
        return Ok((estimates, false));
    }
    let (mut pieces, mut next) = (Vec::new(), from + 1);
    for chunk in chunks {
        next = next.max(chunk.first);
        while next <= chunk.last {
            let read = log.read_from(LogId(queue.id.0), next, super::chunks::READ_BYTES)?;
            tell(&read.reports);
            pieces.extend(read.entries.iter().map(|entry| Piece {
                end: entry.head.index,
                bytes: Batch::length_of_entry(entry.payload.len()) as u64,
                since: Timestamp(entry.head.time),
            }));
            // What is missing was told.
            next = read.entries.last().map_or(chunk.last, |last| last.head.index) + 1;
        }
    }
    Ok((pieces, true))
}

fn cold_chunk(chunk: log::Chunk) -> ColdChunk {
    let members = match chunk.members {
        None => Members::Dense(IndexRange { first: chunk.first, last: chunk.last }),
        Some(members) => Members::Sparse(members),
    };
    ColdChunk {
        lane: chunk.class,
        members,
        bytes: chunk.cost,
        length: chunk.length,
        expires: (chunk.deadline != u64::MAX).then_some(Timestamp(chunk.deadline)),
    }
}
