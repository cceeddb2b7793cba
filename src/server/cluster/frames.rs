//! Moves the bytes of [`crate::raft::link`] to the socket of a connection between nodes, and from it.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use crate::raft::link::{CREDIT, Receiver, Sender};

use super::meter::Counter;

/// The connection of one that sends nothing for so long is ended: a machine without power ends none, and its next process would be taken
/// for a second node with its name.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes what is to be sent to a node. The node is forgotten when this is dropped.
pub(super) struct Outgoing {
    sender: Arc<Mutex<Sender>>,
    more: watch::Sender<()>,
}

/// The other end of that.
pub(super) struct Waiting {
    pub(super) sender: Arc<Mutex<Sender>>,
    more: watch::Receiver<()>,
    written: Counter,
}

/// `written` counts the bytes of frames, without their fronts.
pub(super) fn queue(written: Counter) -> (Outgoing, Waiting) {
    let (sender, more) = (Arc::new(Mutex::new(Sender::new(CREDIT))), watch::channel(()));
    (Outgoing { sender: Arc::clone(&sender), more: more.0 }, Waiting { sender, more: more.1, written })
}

impl Outgoing {
    /// Has written what is given to the sender.
    pub(super) fn with(&self, give: impl FnOnce(&mut Sender)) {
        give(&mut self.sender.lock());
        self.more.send_replace(());
    }

    /// See [`Sender::is_draining`].
    pub(super) fn is_draining(&self, now_ms: u64) -> bool {
        self.sender.lock().is_draining(now_ms)
    }

    /// See [`Sender::short_for_ms`].
    pub(super) fn short_for_ms(&self, now_ms: u64) -> u64 {
        self.sender.lock().short_for_ms(now_ms)
    }
}

impl Waiting {
    /// Whether the node is forgotten.
    pub(super) fn is_closed(&self) -> bool {
        self.more.has_changed().is_err()
    }

    /// Writes all that comes, long frames in parts of so many bytes, until the node is forgotten.
    pub(super) async fn write_to(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        part_bytes: usize,
    ) -> io::Result<()> {
        let mut pieces = Vec::new();
        loop {
            let taken = self.sender.lock().take(part_bytes, &mut pieces);
            for piece in pieces.drain(..) {
                stream.write_all(&piece).await?;
            }
            if let Some(bytes) = taken {
                self.written.add(bytes);
                continue;
            }
            stream.flush().await?;
            if self.more.changed().await.is_err() {
                return Ok(());
            }
        }
    }
}

/// The frames that a node sends.
pub(super) struct Incoming<S> {
    stream: S,
    receiver: Receiver,
    read: Counter,
}

impl<S: AsyncBufRead + Unpin> Incoming<S> {
    /// `read` counts as the other node does.
    pub(super) fn new(stream: S, read: Counter) -> Self {
        Self { stream, receiver: Receiver::default(), read }
    }

    /// The kind of the next whole frame, and its bytes.
    pub(super) async fn next(&mut self) -> io::Result<(u8, Bytes)> {
        loop {
            let mut input = tokio::time::timeout(READ_TIMEOUT, self.stream.fill_buf()).await??;
            let there = input.len();
            if there == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let frame = self.receiver.receive(&mut input).map_err(|_| ErrorKind::InvalidData)?;
            let taken = there - input.len();
            self.stream.consume(taken);
            if let Some((kind, body)) = frame {
                self.read.add(body.len());
                return Ok((kind, body));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::link::{BEAT, GROUPS, PART_BYTES};

    #[tokio::test]
    async fn a_beat_passes_a_frame_that_waits_for_the_socket_and_writing_ends_with_the_node() {
        let ((outgoing, mut waiting), (mut near, far)) = (queue(Counter::default()), tokio::io::duplex(1000));
        let long = Bytes::from(vec![7; 2 * PART_BYTES]);
        outgoing.with(|sender| _ = sender.send(vec![long.clone()]));
        let reading = async move {
            tokio::task::yield_now().await;
            outgoing.with(|sender| sender.send_ahead(BEAT, b"beat".to_vec()));
            let mut incoming = Incoming::new(tokio::io::BufReader::new(far), Counter::default());
            assert_eq!(incoming.next().await.unwrap(), (BEAT, "beat".into()));
            assert!(incoming.next().await.unwrap() == (GROUPS, long));
        };
        tokio::join!(waiting.write_to(&mut near, PART_BYTES), reading).0.unwrap();
        assert!(waiting.is_closed());
    }
}
