//! Readers of streams that were referred to this node: their chunks, read from its own log, and ahead of their credit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::allocator;
use crate::broker::{Chunk, read_chunks};
use crate::model::ids::QueueId;
use crate::model::stream::{Progress, Referral};

use super::Cluster;

/// Reads of the log that are under way at once, for all connections.
const READS_MAX: usize = 4;
/// How long a connection waits for one.
const PATIENCE: Duration = Duration::from_millis(250);
/// Bytes that are read at once for a reader: at first, and once it has shown that it takes them.
const READ_MIN: u64 = 64 * 1024;
const READ_MAX: u64 = 1 << 20;
/// Bytes that one connection holds, and that all do together: with so many nothing more is read.
const CONNECTION_MAX: u64 = 8 << 20;
const NODE_MAX: u64 = 64 << 20;
/// A small node gives them no more than so small a part of its watermark.
const WATERMARK_SHARE: u64 = 16;
/// A read takes no more than so small a part of what the node has left.
const NODE_SHARE: u64 = 32;
/// Bytes that count for a reader, whatever it has.
const READER_BYTES: u64 = 256;
/// What is read ahead is forgotten when its reader has not come for so long.
const KEEP: Duration = Duration::from_secs(10);

type Chunks = VecDeque<Arc<Chunk>>;

/// What the readers of all connections share.
pub(super) struct Reading {
    turns: Arc<Semaphore>,
    /// Bytes of chunks that they hold.
    held: AtomicU64,
    held_max: AtomicU64,
}

impl Reading {
    /// Of a node with this watermark, in bytes.
    pub(super) fn new(watermark: u64) -> Self {
        let reading =
            Self { turns: Arc::new(Semaphore::new(READS_MAX)), held: AtomicU64::new(0), held_max: AtomicU64::new(0) };
        reading.limit(watermark);
        reading
    }

    /// The node has this watermark from now on.
    pub(super) fn limit(&self, watermark: u64) {
        self.held_max.store(NODE_MAX.min(watermark / WATERMARK_SHARE), Ordering::Relaxed);
    }

    fn left(&self) -> u64 {
        self.held_max.load(Ordering::Relaxed).saturating_sub(self.held.load(Ordering::Relaxed))
    }
}

/// What was read for a reader and is not delivered.
struct Ahead {
    chunks: Chunks,
    /// Bytes that were asked of the log, and that it came to.
    asked: u64,
    read: u64,
    /// Bytes that it counts for.
    held: u64,
    used: Instant,
}

/// The readers of one connection. Whatever cannot be read here and now, for want of memory, of time or of a whole replica, the node
/// that leads sends.
pub(super) struct Readers {
    cluster: Arc<Cluster>,
    /// By the connection's numbers of them.
    ahead: BTreeMap<u32, Ahead>,
    /// Bytes of that, and of what is being written.
    held: u64,
    writing: u64,
    /// When it is looked which of them are not needed any more.
    sweep: Option<Instant>,
}

impl Readers {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::clone(cluster), ahead: BTreeMap::new(), held: 0, writing: 0, sweep: None }
    }

    /// Has `take` make deliveries of the chunks from where a reader stands, which may be none.
    pub(super) async fn follow<T>(
        &mut self,
        (stream, serial): (QueueId, u32),
        referral: &Referral,
        take: impl FnOnce(&mut Chunks) -> (T, Progress),
    ) -> (T, Progress) {
        let known = self.ahead.remove(&serial).inspect(|known| self.release(known.held));
        let mut ahead = match known {
            Some(known) if known.chunks.front().is_some_and(|chunk| chunk.has(referral.from)) => known,
            known => self.read(stream, referral.from, known.map_or(READ_MIN, |known| 4 * known.asked)).await,
        };
        let (deliveries, progress) = take(&mut ahead.chunks);
        if (referral.from + 1..referral.to).contains(&progress.next) {
            let chunks = if ahead.chunks.is_empty() { 0 } else { ahead.read };
            (ahead.held, ahead.used) = (READER_BYTES + chunks, Instant::now());
            self.hold(ahead.held);
            self.sweep.get_or_insert(ahead.used + KEEP);
            self.ahead.insert(serial, ahead);
        }
        (deliveries, progress)
    }

    /// So many bytes of deliveries wait for the client, in place of those before.
    pub(super) fn set_writing(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.writing, bytes);
        self.hold(bytes);
        self.release(before);
    }

    /// The same, where not all that waits is of readers: no more than so many bytes do.
    pub(super) fn note_waiting(&mut self, bytes: u64) {
        if bytes < self.writing {
            self.set_writing(bytes);
        }
    }

    /// When [`Self::tick`] is to be called.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.sweep
    }

    /// Forgets what nobody has come for.
    pub(super) fn tick(&mut self, now: Instant) {
        if self.sweep.is_some_and(|sweep| sweep <= now) {
            let mut freed = 0;
            self.ahead.retain(|_, ahead| {
                let stays = now < ahead.used + KEEP;
                freed += if stays { 0 } else { ahead.held };
                stays
            });
            self.release(freed);
            self.sweep = (!self.ahead.is_empty()).then(|| now + KEEP / 2);
        }
    }

    fn hold(&mut self, bytes: u64) {
        self.held += bytes;
        self.cluster.reading.held.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&mut self, bytes: u64) {
        self.held -= bytes;
        self.cluster.reading.held.fetch_sub(bytes, Ordering::Relaxed);
    }

    async fn read(&self, stream: QueueId, from: u64, wanted: u64) -> Ahead {
        let read = tokio::time::timeout(PATIENCE, self.read_in_turn(stream, from, wanted)).await;
        let chunks: Chunks = read.ok().flatten().unwrap_or_default().into();
        let read = chunks.iter().map(|chunk| chunk.memory()).sum();
        Ahead { chunks, asked: wanted.min(READ_MAX), read, held: 0, used: Instant::now() }
    }

    async fn read_in_turn(&self, stream: QueueId, from: u64, wanted: u64) -> Option<Vec<Arc<Chunk>>> {
        let turn = Arc::clone(&self.cluster.reading.turns).acquire_owned().await.ok()?;
        let left = self.cluster.reading.left();
        if left == 0 || self.held >= CONNECTION_MAX || self.cluster.observer.is_short_of_memory() {
            return None;
        }
        let share = (left / NODE_SHARE).min(CONNECTION_MAX / 2 / (self.ahead.len() as u64 + 1));
        let (cluster, bytes_max) = (Arc::clone(&self.cluster), wanted.min(share).clamp(READ_MIN, READ_MAX));
        let read = tokio::task::spawn_blocking(move || {
            allocator::reclaim();
            // The node that leads sends it instead: no reader is a reason to give up this one's data.
            let read = read_chunks(&cluster.log, stream, from, bytes_max)
                .inspect_err(|error| tracing::error!(%error, "the replica of a stream cannot be read"));
            // A read that nobody waits for any more keeps its turn until it is done.
            (read.ok(), turn)
        });
        read.await.ok()?.0
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.release(self.held);
    }
}
