//! Clients of the stream protocol at a node that follows. Their connections are passed on to the one that leads; readers that are
//! behind get their chunks from the disk of this one.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::{Semaphore, mpsc};

use crate::broker::{Chunk, read_chunks};
use crate::model::output::Output;
use crate::protocol::streams::replica::{Downstream, Errand, Piece, Upstream};
use crate::queue::stream::follow;

use super::Cluster;

/// Reads of the log that are under way at once, for all connections.
const READS_MAX: usize = 4;
/// Bytes of chunks that all connections together hold. With so many nothing more is read, and the node that leads sends them.
const HELD_MAX: u64 = 64 << 20;
/// A read takes so small a part of what is left of that.
const HELD_SHARE: u64 = 32;
/// Bytes that are passed on at once, as many as TLS has in a record. The longest referral has half of that.
const BUFFER: usize = 16 * 1024;
/// Bytes that are read at once for a reader, at least and at most.
const READ_MIN: u64 = 64 * 1024;
const READ_MAX: u64 = 1 << 20;
/// Bytes that were read for the readers of a connection and that they have no credit for yet.
const AHEAD_MAX: u64 = 4 << 20;
/// After so long without a word from the node that leads, those are forgotten.
const AHEAD_KEEP: Duration = Duration::from_secs(2);
/// Answers that wait for the end of a frame of the client: one for each reader that it can have.
const ANSWERS_MAX: usize = 256;

/// What the readers of all connections share.
pub(super) struct Reading {
    turns: Semaphore,
    /// Bytes of chunks that they hold.
    held: AtomicU64,
}

impl Default for Reading {
    fn default() -> Self {
        Self { turns: Semaphore::new(READS_MAX), held: AtomicU64::new(0) }
    }
}

/// Passes a connection on until both sides have ended, or one fails.
pub(super) async fn pass_on(
    cluster: &Cluster,
    client: impl AsyncRead + AsyncWrite + Unpin,
    leader: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let ((from_client, to_client), (from_leader, to_leader)) = (split(client), split(leader));
    let (answers, answered) = mpsc::channel(ANSWERS_MAX);
    let readers = Readers { cluster, answers, ahead: BTreeMap::new(), held: 0 };
    tokio::try_join!(upstream(from_client, to_leader, answered), readers.downstream(from_leader, to_client)).map(drop)
}

/// Sends what the client says, and answers to referrals before whatever it says after them.
async fn upstream(
    mut client: impl AsyncRead + Unpin,
    mut leader: impl AsyncWrite + Unpin,
    mut answers: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let (mut frames, mut buffer) = (Upstream::default(), vec![0; BUFFER]);
    loop {
        let length = tokio::select! {
            biased;
            Some(answer) = answers.recv(), if frames.is_between_frames() => {
                send(&mut leader, &answer).await?;
                continue;
            }
            length = client.read(&mut buffer) => length?,
        };
        if length == 0 {
            return leader.shutdown().await;
        }
        let mut input = &buffer[..length];
        while !input.is_empty() {
            let (passing, rest) = input.split_at(frames.pass(input));
            leader.write_all(passing).await?;
            while frames.is_between_frames()
                && let Ok(answer) = answers.try_recv()
            {
                leader.write_all(&answer).await?;
            }
            input = rest;
        }
        leader.flush().await?;
    }
}

async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

/// The readers of one connection.
struct Readers<'a> {
    cluster: &'a Cluster,
    answers: mpsc::Sender<Vec<u8>>,
    /// What was read and not delivered, by subscription, with the serial of the reader that it is for.
    ahead: BTreeMap<u8, (u32, VecDeque<Arc<Chunk>>)>,
    /// Its part in what all hold.
    held: u64,
}

impl Drop for Readers<'_> {
    fn drop(&mut self) {
        self.cluster.reading.held.fetch_sub(self.held, Ordering::Relaxed);
    }
}

impl Readers<'_> {
    /// Sends what the node that leads says, and chunks in the place of its referrals: so they are in the order in which it meant them.
    async fn downstream(
        mut self,
        mut leader: impl AsyncRead + Unpin,
        mut client: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (mut frames, mut buffer, mut held) = (Downstream::default(), vec![0; BUFFER], 0);
        loop {
            let length = tokio::select! {
                length = leader.read(&mut buffer[held..]) => length?,
                () = tokio::time::sleep(AHEAD_KEEP), if !self.ahead.is_empty() => {
                    self.ahead.clear();
                    self.hold(0);
                    continue;
                }
            };
            if length == 0 {
                return client.shutdown().await;
            }
            let (mut start, end) = (0, held + length);
            loop {
                start += match frames.next(&buffer[start..end]) {
                    Piece::Passing(length) => {
                        client.write_all(&buffer[start..start + length]).await.map(|()| length)?
                    }
                    Piece::Errand(length, errand) => self.run(&errand, &mut client).await.map(|()| length)?,
                    Piece::Unfinished => break,
                    Piece::Unreadable => return Err(io::Error::other("a referral is none")),
                };
            }
            client.flush().await?;
            buffer.copy_within(start..end, 0);
            held = end - start;
        }
    }

    /// Delivers what this node has of what a reader was referred to it for, which may be nothing.
    async fn run(&mut self, errand: &Errand, client: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let is_next = |(serial, chunks): &(u32, VecDeque<Arc<Chunk>>)| {
            *serial == errand.serial && chunks.front().is_some_and(|chunk| chunk.has(errand.referral.from))
        };
        let mut chunks = match self.ahead.remove(&errand.subscription).filter(is_next) {
            Some((_, chunks)) => chunks,
            None => self.read(errand).await,
        };
        let (deliveries, progress) = follow(&errand.referral, &mut chunks);
        if progress.next > errand.referral.from && !chunks.is_empty() {
            self.keep(errand, chunks);
        }
        let mut output = Output::default();
        deliveries.into_iter().for_each(|chunk| errand.deliver(&mut output, &chunk));
        self.hold(output.len() as u64);
        // First: the next referral is on its way while these are written. Nobody takes it once the client has said its last word.
        let _ = self.answers.send(errand.answer(&progress)).await;
        while let Some(piece) = output.take_piece() {
            client.write_all(&piece).await?;
        }
        self.hold(0);
        Ok(())
    }

    /// Counts what is read ahead, and so many bytes besides.
    fn hold(&mut self, besides: u64) {
        let held = besides + self.bytes_ahead();
        self.cluster.reading.held.fetch_add(held, Ordering::Relaxed);
        self.cluster.reading.held.fetch_sub(std::mem::replace(&mut self.held, held), Ordering::Relaxed);
    }

    fn bytes_ahead(&self) -> u64 {
        self.ahead.values().flat_map(|(_, chunks)| chunks).map(|chunk| chunk.memory()).sum()
    }

    /// Keeps chunks for the next referral of their reader, in place of those of others if there are too many.
    fn keep(&mut self, errand: &Errand, chunks: VecDeque<Arc<Chunk>>) {
        let room = AHEAD_MAX.saturating_sub(chunks.iter().map(|chunk| chunk.memory()).sum());
        while self.bytes_ahead() > room {
            self.ahead.pop_first();
        }
        self.ahead.insert(errand.subscription, (errand.serial, chunks));
    }

    /// Chunks from where a reader stands; none if they cannot be read now.
    async fn read(&self, errand: &Errand) -> VecDeque<Arc<Chunk>> {
        // It is never closed.
        let _turn = self.cluster.reading.turns.acquire().await;
        let left = HELD_MAX.saturating_sub(self.cluster.reading.held.load(Ordering::Relaxed));
        if left == 0 || self.cluster.observer.is_short_of_memory() {
            return VecDeque::new();
        }
        let share = AHEAD_MAX / 2 / (self.ahead.len() as u64 + 1);
        let bytes_max = share.min(left / HELD_SHARE).clamp(READ_MIN, READ_MAX);
        let (log, stream, from) = (self.cluster.log.clone(), errand.stream, errand.referral.from);
        let read = tokio::task::spawn_blocking(move || read_chunks(&log, stream, from, bytes_max));
        match read.await {
            Ok(Ok(chunks)) => chunks.into(),
            Ok(Err(error)) => {
                tracing::error!(%error, "the replica of a stream cannot be read");
                self.cluster.replace_lost(&error);
                VecDeque::new()
            }
            // The process ends.
            Err(_) => VecDeque::new(),
        }
    }
}
