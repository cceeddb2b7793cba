//! Clients of the stream protocol at a node that follows. Their connections are passed on to the one that leads; readers that are
//! behind get their chunks from the disk of this one. Connections of HTTP are passed on as they are.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::model::output::Output;
use crate::protocol::streams::replica::{Downstream, Errand, Piece, Upstream};
use crate::queue::stream::chunks_for;

use super::super::stream::LINGER;
use super::Cluster;
use super::readers::Readers;

/// Bytes that are passed on at once, as many as TLS has in a record. The longest referral has half of that.
const BUFFER: usize = 16 * 1024;
/// Answers that wait for the end of a frame of the client: one for each reader that it can have.
const ANSWERS_MAX: usize = 256;

/// Passes a connection on until the node that leads has ended it, or a side fails. `let_in` is told when the client has logged in.
pub(super) async fn pass_on(
    cluster: &Arc<Cluster>,
    client: impl AsyncRead + AsyncWrite + Unpin,
    leader: impl AsyncRead + AsyncWrite + Unpin,
    let_in: &Notify,
) -> io::Result<()> {
    let ((from_client, to_client), (from_leader, to_leader)) = (split(client), split(leader));
    let (answers, answered) = mpsc::channel(ANSWERS_MAX);
    let referrals = Referrals { readers: Readers::new(cluster), answers };
    both(upstream(from_client, to_leader, answered), referrals.downstream(from_leader, to_client, let_in)).await
}

/// The same without a look at what is said.
pub(super) async fn pass_on_bytes(
    client: impl AsyncRead + AsyncWrite + Unpin,
    leader: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let ((from_client, to_client), (from_leader, to_leader)) = (split(client), split(leader));
    both(copy_all(from_client, to_leader), copy_all(from_leader, to_client)).await
}

async fn copy_all(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    tokio::io::copy(&mut from, &mut to).await?;
    to.shutdown().await
}

/// Runs both directions. A client that has ended its own waits for the answer; one that was sent away has a moment to go.
async fn both(up: impl Future<Output = io::Result<()>>, down: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let (mut up, mut down) = (pin!(up), pin!(down));
    tokio::select! {
        ended = &mut up => {
            ended?;
            down.await
        }
        ended = &mut down => {
            ended?;
            tokio::time::timeout(LINGER, up).await.unwrap_or(Ok(()))
        }
    }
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

/// What it takes to answer the referrals of one connection.
struct Referrals {
    readers: Readers,
    answers: mpsc::Sender<Vec<u8>>,
}

impl Referrals {
    /// Sends what the node that leads says, and chunks in the place of its referrals: so they are in the order in which it meant them.
    async fn downstream(
        mut self,
        mut leader: impl AsyncRead + Unpin,
        mut client: impl AsyncWrite + Unpin,
        let_in: &Notify,
    ) -> io::Result<()> {
        let (mut frames, mut buffer, mut held) = (Downstream::default(), vec![0; BUFFER], 0);
        loop {
            let read = leader.read(&mut buffer[held..]);
            let read = match self.readers.deadline() {
                Some(deadline) => tokio::time::timeout_at(deadline, read).await.ok(),
                None => Some(read.await),
            };
            self.readers.tick(Instant::now());
            let Some(length) = read.transpose()? else { continue };
            if length == 0 {
                return client.shutdown().await;
            }
            let (mut start, end) = (0, held + length);
            loop {
                let piece = frames.next(&buffer[start..end]);
                if frames.take_opened() {
                    let_in.notify_one();
                }
                start += match piece {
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
        let Errand { stream, serial, referral, .. } = errand;
        let take = |chunks: &mut _| chunks_for(referral, chunks);
        let (deliveries, progress) = self.readers.follow((*stream, *serial), referral, take).await;
        let mut output = Output::default();
        deliveries.into_iter().for_each(|chunk| errand.deliver(&mut output, &chunk));
        self.readers.set_writing(progress.bytes);
        // First: the next referral is on its way while these are written. Nobody takes it once the client has said its last word.
        let _ = self.answers.send(errand.answer(&progress)).await;
        while let Some(piece) = output.take_piece() {
            client.write_all(&piece).await?;
        }
        self.readers.set_writing(0);
        Ok(())
    }
}
