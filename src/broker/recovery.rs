//! How a broker comes back: with its definitions, and its queues with their messages on the disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;
use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::log::memory::MemoryDisk;
use crate::log::storage::is_shortage;
use crate::log::{self, Batch, Keeping, Log, LogError, LogId, METADATA, RecoveredLog, Storage, SyncMode};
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
use super::definitions::{self, DecodeError, FileError};
use super::definitions_log::{Replayed, TooLarge};
use super::envelope::Envelope;
use super::journal::{Journal, Submission};
use super::loads::Loads;
use super::long_mutex::LongMutex;
use super::mailbox::Mailbox;
use super::memos;
use super::metadata::{Metadata, shard_of};
use super::origins::{Known, ORIGINS, Origins, Taken};
use super::orphans;
use super::recall::Recalled;
use super::registry::Registry;
use super::resumption::{Resumption, Unused};
use super::shard::{Common, Shard};
use super::stand_in::Replicas;
use super::topology::Topology;
use super::weighing;
use super::{Broker, BrokerSettings, ShardCell, tell};

/// Of a log that nothing is written to.
pub(super) const UNUSED: log::Options = log::Options {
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
    Unopened(#[from] log::Unopened),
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

impl OpenError {
    /// What the system has said, if it passes: space, descriptors or memory are short.
    #[must_use]
    pub fn shortage(&self) -> Option<&std::io::Error> {
        match self {
            Self::Log(LogError::Io { error, .. })
            | Self::Unopened(log::Unopened { error: LogError::Io { error, .. }, .. })
            | Self::Snapshot(FileError::Io { error, .. }) => Some(error).filter(|error| is_shortage(error)),
            Self::Log(LogError::Version { .. } | LogError::Damaged { .. })
            | Self::Snapshot(FileError::NoSnapshot(_) | FileError::Foreign { .. } | FileError::AllDamaged(_))
            | Self::Unopened(_)
            | Self::OfCluster
            | Self::TooLarge(_)
            | Self::Change { .. } => None,
        }
    }
}

/// What a broker begins with.
struct Found {
    replayed: Replayed,
    log: Log,
    logs: Vec<RecoveredLog>,
    journal: Arc<Journal>,
    /// What clients have who are still there; none where no other node led.
    claims: Claims,
    known: Option<Known>,
    /// Of one that leads: for whom it keeps what they had held before.
    taken: Option<Taken>,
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
        let mut replayed = Replayed::alone(stored, &opened.log, &opened.logs, &settings)?;
        if opened.log.has_lost() {
            replayed.doubt_the_end(&opened.logs);
        }
        let journal = Arc::new(Journal::new(opened.writer));
        let claims = Claims::default();
        let found = Found {
            replayed,
            log: opened.log,
            logs: opened.logs,
            journal,
            claims,
            known: None,
            taken: None,
            recalled: None,
        };
        Self::begin(settings, disk, found, now).inspect(|broker| broker.log().forget_loss())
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
        let mut replayed = Replayed::shared(&*disk, &log, &logs, &settings)?;
        if log.has_lost() {
            replayed.doubt_the_end(&logs);
        }
        let metadata = &mut replayed.metadata;
        let origins = logs.iter().find(|log| log.log == ORIGINS);
        let (known, led) = origins.map_or(Ok((None, None)), |origins| Known::read(&log, origins, now))?;
        // Whose claim is void may hold nothing, and then comes back with its consumers and its turns like any other.
        let returning = claims.claimants();
        claims.connections.retain(|claim| led.as_ref().is_none_or(|led| led.honours(claim)));
        claims.connections.retain(|claim| known.as_ref().is_none_or(|known| !known.is_evicted(claim.connection)));
        // What is gone may have been a stream.
        let queues = queues_of(metadata.topology()).into_iter().filter(|queue| queue.queue_type() != QueueType::Stream);
        claims.drop_contested(&queues.map(|queue| queue.id).collect());
        // Listeners that stay are to hear of what has ended with the last leader.
        metadata.tell_news_of_bindings();
        replayed.known = queues_of(metadata.topology()).iter().map(|queue| queue.id.0).collect();
        let has_removed_transient = metadata.end_transient(&claims);
        let (is_behind_files, taken) = (replayed.is_behind_files, Some(Taken::of(&claims.connections)));
        let found = Found { replayed, log, logs, journal, claims, known, taken, recalled: None };
        let broker = Self::begin(settings, disk, found, now)?;
        // Not before: an attempt that has failed is made again.
        broker.log().forget_loss();
        broker.resumption.lock().wait_for(returning);
        broker.resumption.lock().has_removed_transient = has_removed_transient;
        broker.log_definitions(&mut broker.metadata.lock());
        if is_behind_files {
            // Nobody else has the files.
            broker.share_definitions()?;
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
        let replayed = Replayed::given(metadata, recalled.is_some());
        let (journal, claims) = (Arc::new(Journal::new(writer)), Claims::default());
        let found = Found { replayed, log, logs, journal, claims, known: None, taken: None, recalled };
        Self::begin(settings, disk, found, now)
    }

    fn begin(
        settings: BrokerSettings,
        disk: Arc<dyn Storage>,
        found: Found,
        now: Timestamp,
    ) -> Result<Arc<Self>, OpenError> {
        let Found { replayed, log, logs, journal, claims, known, taken, recalled } = found;
        let Replayed { mut metadata, definitions, is_complete, known: were_known, .. } = replayed;
        let (count, is_shared) = (settings.shards.max(1), definitions.is_shared());
        let mut logs: BTreeMap<u64, RecoveredLog> = logs.into_iter().map(|log| (log.log.0, log)).collect();
        logs.remove(&METADATA.0);
        let shares = settings.memory_budget / u64::from(count);
        let origins = logs.remove(&ORIGINS.0);
        let common = if is_shared { Common::shared(settings.replicate_transient, known) } else { Common::default() };
        common.tracking.set_limit(settings.limits.tracking_bytes);
        let mut shards: Vec<Shard> = (0..count).map(|index| Shard::new(index, count, shares, common.clone())).collect();
        let has_renumbered = recalled.is_none() && orphans::avoid_remains(&log, &logs, &mut metadata);
        let queues = queues_of(metadata.topology());
        let unused = hand_out(queues, (&log, recalled.is_some()), &mut logs, (&claims, &mut shards), now)?;
        // What is left are queues whose deletion is in the definitions, and whose records were still there at the end.
        let mut unknown = Batch::default();
        orphans::keep(&*disk, &mut logs, |log| is_complete || were_known.contains(&log))?;
        if is_shared {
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
            registry: Registry::default(),
            log_statistics: LogStatistics::default(),
            per_node: DashMap::new(),
            per_user: DashMap::new(),
            per_vhost: DashMap::new(),
            resumption,
            origins: Mutex::new(Origins::open(origins.as_ref(), now)),
            stopping: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            movers: AtomicUsize::new(0),
            authenticator: std::sync::OnceLock::new(),
            login_attempts: super::LoginAttempts::default(),
            limits: ArcSwap::from_pointee(settings.limits),
            vhost_defaults: ArcSwap::from_pointee(settings.vhost_defaults.clone()),
            settings,
        });
        broker.log_beginning(taken, has_renumbered, unknown, now);
        (0..count).for_each(|shard| broker.drive(shard, now));
        Ok(broker)
    }

    /// In this order: a claim is void before its queues end, a queue ends before its log does, and has a new id before any message.
    fn log_beginning(&self, taken: Option<Taken>, has_renumbered: bool, drops: Batch, now: Timestamp) {
        if let Some(taken) = taken {
            self.note_leading(&taken, now);
        }
        if has_renumbered || !drops.is_empty() {
            self.log_definitions(&mut self.metadata.lock());
        }
        if !drops.is_empty() {
            self.submit(Submission { batch: drops, ..Submission::default() });
        }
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

pub(super) fn queues_of(topology: &Topology) -> Vec<Arc<Queue>> {
    topology.vhosts.values().flat_map(|vhost| vhost.queues.values()).cloned().collect()
}

/// Gives queues to their shards, with what `logs` have of them, which is taken out there. A replica has only streams.
fn hand_out(
    queues: Vec<Arc<Queue>>,
    (log, is_replica): (&Log, bool),
    logs: &mut BTreeMap<u64, RecoveredLog>,
    (claims, shards): (&Claims, &mut [Shard]),
    now: Timestamp,
) -> Result<Unused, OpenError> {
    let (mut claimed, mut unused, count) =
        (Claimed::of(claims), Unused::default(), narrow(shards.len(), "shards are few"));
    let mut post = |queue, envelope| shards[usize::from(shard_of(queue, count))].inbox.push_back(envelope);
    for queue in queues.into_iter().filter(|queue| !is_replica || queue.queue_type() == QueueType::Stream) {
        let (id, found) = (queue.id, (logs.remove(&queue.id.0), logs.remove(&memos::log_of(queue.id).0)));
        let mut envelope = adoption(queue, (log, is_replica), found, &mut claimed, now)?;
        if let Envelope::Adopt { machine, .. } = &mut envelope {
            unused.note(id, machine, claims);
        }
        post(id, envelope);
    }
    claimed.last_failures().for_each(|(queue, command)| post(queue, Envelope::Command { queue, command, ask: None }));
    Ok(unused)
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
        recovered.returned = claimed.count_returns(queue, (&recovered.memos, &own.chunks), now);
        recovered.held = claimed.take(queue, log, &mut own.chunks)?;
        let mut parked = weighing::parked(&recovered.memos, now);
        parked.extend(recovered.returned.iter().filter(|(_, it)| it.is_parked(now)).map(|(index, _)| *index));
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
