//! What crosses a connection between nodes. Beats and reports pass what groups send, also in the middle of a long frame: a node is there
//! as long as the way to it works, however much waits for that way.
//!
//! ```text
//! frame: length u32, kind u8, so many bytes
//! ```
//!
//! Frames of the kind `PART` are the beginning of the next one of the kind `GROUPS`. Those of the kind `SAMPLES` cross only when nothing else
//! waits, and belong together up to one that is shorter than a part.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::meter::Counter;

pub(super) const BEAT: u8 = 0;
pub(super) const GROUPS: u8 = 1;
pub(super) const REPORT: u8 = 2;
/// Its first four bytes say how many follow it in later frames.
const PART: u8 = 3;
pub(super) const LOST: u8 = 4;
pub(super) const SAMPLES: u8 = 5;
/// Bytes of a part: a twentieth of a second at 10 Mbit/s.
const PART_BYTES: usize = 64 * 1024;
/// Beats and reports, and parts of samples, that wait for a connection. What is more is lost, and sent again later.
const WAITING_MAX: usize = 256;
/// The same in bytes of the frames of groups, of which none counts for more than half. A leader sends its window anew each time that a slow node is heard again.
const WAITING_BYTES: u32 = 64 << 20;
/// Nor for less than this. Thousands of small ones may wait behind a window of large ones.
const FRAME_COST: u32 = 1024;
/// The longest frame, with its parts: one message, or a few MiB of them.
const FRAME_MAX: usize = 1 << 30;
/// Bytes of memory made ready for a frame before its bytes have come.
const READ_AT_ONCE: usize = 1 << 20;
/// The connection of one that sends nothing for so long is ended: a machine without power ends none, and its next process would be taken
/// for a second node with its name.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes what is to be sent to a node.
pub(super) struct Outgoing {
    frames: mpsc::Sender<(Vec<Bytes>, OwnedSemaphorePermit)>,
    room: Arc<Semaphore>,
    ahead: mpsc::Sender<(u8, Vec<u8>)>,
    samples: mpsc::Sender<Bytes>,
}

/// The other end of that.
pub(super) struct Waiting {
    frames: mpsc::Receiver<(Vec<Bytes>, OwnedSemaphorePermit)>,
    ahead: mpsc::Receiver<(u8, Vec<u8>)>,
    samples: mpsc::Receiver<Bytes>,
    written: Counter,
}

/// `written` counts the bytes of frames, without their fronts.
pub(super) fn queue(written: Counter) -> (Outgoing, Waiting) {
    let frames = mpsc::channel((WAITING_BYTES / FRAME_COST) as usize);
    let (ahead, samples) = (mpsc::channel(WAITING_MAX), mpsc::channel(WAITING_MAX));
    let room = Arc::new(Semaphore::new(WAITING_BYTES as usize));
    (
        Outgoing { frames: frames.0, room, ahead: ahead.0, samples: samples.0 },
        Waiting { frames: frames.1, ahead: ahead.1, samples: samples.1, written },
    )
}

impl Outgoing {
    /// Sends what groups have for the node, or loses it.
    pub(super) fn send(&self, pieces: Vec<Bytes>) {
        let bytes = u32::try_from(pieces.iter().map(Bytes::len).sum::<usize>()).unwrap_or(u32::MAX);
        if let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(bytes.clamp(FRAME_COST, WAITING_BYTES / 2)) {
            let _ = self.frames.try_send((pieces, room));
        }
    }

    /// Sends what is said again and again, or loses it.
    pub(super) fn send_ahead(&self, kind: u8, body: Vec<u8>) {
        let _ = self.ahead.try_send((kind, body));
    }

    /// Sends all of a round of samples, or loses it: if the one before still waits, or it has more parts than may wait.
    pub(super) fn send_samples(&self, samples: &Bytes) {
        if self.samples.capacity() == WAITING_MAX && samples.len() < WAITING_MAX * PART_BYTES {
            for begin in (0..=samples.len()).step_by(PART_BYTES) {
                let _ = self.samples.try_send(samples.slice(begin..samples.len().min(begin + PART_BYTES)));
            }
        }
    }
}

impl Waiting {
    /// Whether the node is forgotten.
    pub(super) fn is_closed(&self) -> bool {
        self.frames.is_closed()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn clear(&mut self) {
        while self.frames.try_recv().is_ok() || self.ahead.try_recv().is_ok() || self.samples.try_recv().is_ok() {}
    }

    /// Writes all that comes, until the node is forgotten. Nodes of earlier releases take no parts.
    pub(super) async fn write_to(&mut self, stream: &mut (impl AsyncWrite + Unpin), in_parts: bool) -> io::Result<()> {
        loop {
            tokio::select! {
                biased;
                Some((kind, body)) = self.ahead.recv() => self.write_whole(stream, kind, &body).await?,
                pieces = self.frames.recv() => {
                    let Some((pieces, _room)) = pieces else { return Ok(()) };
                    self.write_parts(stream, &pieces, if in_parts { PART_BYTES } else { usize::MAX }).await?;
                }
                Some(part) = self.samples.recv() => self.write_whole(stream, SAMPLES, &part).await?,
            }
            stream.flush().await?;
        }
    }

    async fn write_parts(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        pieces: &[Bytes],
        part_bytes: usize,
    ) -> io::Result<()> {
        let mut left: usize = pieces.iter().map(Bytes::len).sum();
        let mut of_part = 0;
        for mut piece in pieces.iter().map(Bytes::as_ref) {
            while !piece.is_empty() {
                if of_part == 0 {
                    while let Ok((kind, body)) = self.ahead.try_recv() {
                        self.write_whole(stream, kind, &body).await?;
                    }
                    of_part = left.min(part_bytes);
                    left -= of_part;
                    if left == 0 {
                        stream.write_all(&front(GROUPS, of_part)).await?;
                    } else {
                        stream.write_all(&front(PART, 4 + of_part)).await?;
                        stream.write_all(&length(left)).await?;
                    }
                }
                let (now, later) = piece.split_at(of_part.min(piece.len()));
                stream.write_all(now).await?;
                self.written.add(now.len());
                (of_part, piece) = (of_part - now.len(), later);
            }
        }
        Ok(())
    }

    async fn write_whole(&self, stream: &mut (impl AsyncWrite + Unpin), kind: u8, body: &[u8]) -> io::Result<()> {
        stream.write_all(&front(kind, body.len())).await?;
        stream.write_all(body).await.map(|()| self.written.add(body.len()))
    }
}

/// One that does not fit is refused by whoever reads it.
fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes()
}

fn front(kind: u8, bytes: usize) -> [u8; 5] {
    let [a, b, c, d] = length(bytes);
    [a, b, c, d, kind]
}

/// The frames that a node sends.
pub(super) struct Incoming<S> {
    stream: S,
    /// Of the next frame of groups.
    parts: BytesMut,
    samples: BytesMut,
    read: Counter,
}

impl<S: AsyncRead + Unpin> Incoming<S> {
    /// `read` counts as the other node does.
    pub(super) fn new(stream: S, read: Counter) -> Self {
        Self { stream, parts: BytesMut::new(), samples: BytesMut::new(), read }
    }

    /// The kind of the next whole frame, and its bytes.
    pub(super) async fn next(&mut self) -> io::Result<(u8, Bytes)> {
        loop {
            let [a, b, c, d, kind] = self.array().await?;
            let length = u32::from_le_bytes([a, b, c, d]) as usize;
            if kind == PART {
                let length = length.checked_sub(4).ok_or(ErrorKind::InvalidData)?;
                let left = u32::from_le_bytes(self.array().await?) as usize;
                append(&mut self.stream, &mut self.parts, length, left).await?;
                continue;
            }
            let mut body = match kind {
                SAMPLES if length == PART_BYTES => {
                    append(&mut self.stream, &mut self.samples, length, 0).await?;
                    continue;
                }
                SAMPLES => std::mem::take(&mut self.samples),
                GROUPS => std::mem::take(&mut self.parts),
                _ => BytesMut::new(),
            };
            append(&mut self.stream, &mut body, length, 0).await?;
            self.read.add(body.len());
            return Ok((kind, body.freeze()));
        }
    }

    async fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        tokio::time::timeout(READ_TIMEOUT, self.stream.read_exact(&mut bytes)).await??;
        Ok(bytes)
    }
}

/// Reads so many bytes of a frame, behind which so many more are announced.
async fn append(
    stream: &mut (impl AsyncRead + Unpin),
    body: &mut BytesMut,
    length: usize,
    left: usize,
) -> io::Result<()> {
    let end = body.len() + length;
    if end + left > FRAME_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut rest = stream.take(length as u64);
    while body.len() < end {
        if body.len() == body.capacity() {
            body.reserve((end + left - body.len()).min(READ_AT_ONCE));
        }
        if tokio::time::timeout(READ_TIMEOUT, rest.read_buf(body)).await?? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kinds and bytes as they arrive, when a beat is sent once the first of two frames is under way.
    async fn arriving(pieces: &[Bytes], in_parts: bool) -> Vec<(u8, Bytes)> {
        let ((outgoing, mut waiting), (mut near, far)) = (queue(Counter::default()), tokio::io::duplex(1000));
        outgoing.send(pieces.to_vec());
        outgoing.send(vec!["next".into()]);
        let reading = async move {
            tokio::task::yield_now().await;
            outgoing.send_ahead(BEAT, b"beat".to_vec());
            let (mut incoming, mut frames) = (Incoming::new(far, Counter::default()), Vec::new());
            while frames.len() < 3 {
                frames.push(incoming.next().await.unwrap());
            }
            frames
        };
        tokio::join!(waiting.write_to(&mut near, in_parts), reading).1
    }

    #[tokio::test]
    async fn samples_come_whole_or_not_at_all_and_behind_all_else() {
        let most = WAITING_MAX * PART_BYTES - 1;
        for length in [1, PART_BYTES, 2 * PART_BYTES + 1, most] {
            let ((outgoing, mut waiting), (mut near, far)) = (queue(Counter::default()), tokio::io::duplex(PART_BYTES));
            let samples = Bytes::from(vec![7; length]);
            for samples in [&vec![0; most + 1].into(), &samples, &"too soon".into()] {
                outgoing.send_samples(samples);
            }
            outgoing.send(vec!["first".into()]);
            let reading = async move {
                let mut incoming = Incoming::new(far, Counter::default());
                assert_eq!(incoming.next().await.unwrap(), (GROUPS, "first".into()));
                assert!(incoming.next().await.unwrap() == (SAMPLES, samples));
                outgoing.send_samples(&"next".into());
                assert_eq!(incoming.next().await.unwrap(), (SAMPLES, "next".into()));
            };
            tokio::join!(waiting.write_to(&mut near, true), reading).0.unwrap();
        }
    }

    #[tokio::test]
    async fn a_beat_passes_a_long_frame_unless_the_other_node_is_of_an_earlier_release() {
        for sizes in [[1, PART_BYTES, 0], [PART_BYTES, 0, PART_BYTES], [7, 3 * READ_AT_ONCE, 7]] {
            let pieces = sizes.map(|size| (0..size).map(|at| (at % 251) as u8).collect::<Bytes>());
            let [long, beat, next] = [(GROUPS, pieces.concat().into()), (BEAT, "beat".into()), (GROUPS, "next".into())];
            assert!(arriving(&pieces, true).await.iter().eq([&beat, &long, &next]), "{sizes:?}");
            assert!(arriving(&pieces, false).await.iter().eq([&long, &beat, &next]), "{sizes:?}");
        }
    }

    #[tokio::test]
    async fn parts_count_towards_the_longest_frame() {
        let part = [&front(PART, 5)[..], &length(FRAME_MAX), b"x"].concat();
        for bytes in [part.as_slice(), &front(PART, 3)] {
            assert_eq!(
                Incoming::new(bytes, Counter::default()).next().await.unwrap_err().kind(),
                ErrorKind::InvalidData
            );
        }
    }

    #[test]
    fn frames_wait_up_to_so_many_bytes_and_none_is_too_long_for_that() {
        let ((outgoing, mut waiting), mebibyte) = (queue(Counter::default()), Bytes::from(vec![0; 1 << 20]));
        for (mebibytes, kept) in [(4, 16), (100, 2), (0, 65_536)] {
            (0..2 * kept).for_each(|_| outgoing.send(vec![mebibyte.clone(); mebibytes]));
            assert_eq!(waiting.len(), kept);
            waiting.clear();
        }
    }
}
