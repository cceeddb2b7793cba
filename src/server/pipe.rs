//! A connection within this process, with the reads and writes of a socket: what links a client to the broker of its own node. It
//! takes no file, no system call and no encryption, and no network can break it.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::io::{Interest, Ready};

/// Bytes that may be under way in each direction: as many as are read at once.
const CAPACITY: usize = 128 * 1024;
/// An emptied buffer that is larger is given back: most connections are idle.
const KEEP: usize = 1024;

/// One end. The other one reads what was written before this is dropped, and then the end of the input.
pub(super) struct Pipe {
    incoming: Arc<Mutex<Direction>>,
    outgoing: Arc<Mutex<Direction>>,
}

#[derive(Default)]
struct Direction {
    bytes: Vec<u8>,
    /// Nothing more is written.
    is_shut: bool,
    /// Nothing more is read.
    is_abandoned: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    pub(super) fn pair() -> (Self, Self) {
        let (one, other): (Arc<_>, Arc<_>) = Default::default();
        (Self { incoming: Arc::clone(&one), outgoing: Arc::clone(&other) }, Self { incoming: other, outgoing: one })
    }

    /// Reads what is there. Ok(0) is the end.
    pub(super) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut incoming = self.incoming.lock();
        if incoming.bytes.is_empty() && !incoming.is_shut {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let length = buffer.len().min(incoming.bytes.len());
        buffer[..length].copy_from_slice(&incoming.bytes[..length]);
        incoming.bytes.drain(..length);
        if incoming.bytes.is_empty() && incoming.bytes.capacity() > KEEP {
            incoming.bytes = Vec::new();
        }
        let writer = incoming.writer.take();
        drop(incoming);
        writer.into_iter().for_each(Waker::wake);
        Ok(length)
    }

    /// Writes what there is room for. What nobody will read is taken and lost: an error would keep the writer from reading the last
    /// words of the other end.
    pub(super) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let all: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut outgoing = self.outgoing.lock();
        if outgoing.is_abandoned {
            return Ok(all);
        }
        let length = all.min(CAPACITY - outgoing.bytes.len());
        if length == 0 && all > 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        outgoing.bytes.reserve(length);
        let end = outgoing.bytes.len() + length;
        for slice in slices {
            let room = end - outgoing.bytes.len();
            outgoing.bytes.extend_from_slice(&slice[..slice.len().min(room)]);
        }
        let reader = outgoing.reader.take();
        drop(outgoing);
        reader.into_iter().for_each(Waker::wake);
        Ok(length)
    }

    /// Whether it can be read or written, or the other end is gone ([`Interest::ERROR`]). One task at a time waits for that.
    pub(super) fn poll_ready(&self, interest: Interest, context: &Context<'_>) -> Poll<Ready> {
        let mut ready = Ready::EMPTY;
        if interest.is_readable() {
            let mut incoming = self.incoming.lock();
            if incoming.is_shut || !incoming.bytes.is_empty() {
                ready |= Ready::READABLE;
            } else {
                incoming.reader = Some(context.waker().clone());
            }
        }
        if interest.is_writable() || interest.is_error() {
            let mut outgoing = self.outgoing.lock();
            if interest.is_error() && outgoing.is_abandoned {
                ready |= Ready::ERROR;
            } else if interest.is_writable() && outgoing.bytes.len() < CAPACITY {
                ready |= Ready::WRITABLE;
            } else {
                outgoing.writer = Some(context.waker().clone());
            }
        }
        if ready.is_empty() { Poll::Pending } else { Poll::Ready(ready) }
    }

    /// Says that nothing more comes.
    pub(super) fn shut(&self) {
        let mut outgoing = self.outgoing.lock();
        outgoing.is_shut = true;
        let reader = outgoing.reader.take();
        drop(outgoing);
        reader.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.shut();
        let before =
            std::mem::replace(&mut *self.incoming.lock(), Direction { is_abandoned: true, ..Direction::default() });
        before.writer.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::super::stream::Stream;
    use super::*;

    #[test]
    fn a_writer_waits_until_the_other_end_reads_or_is_gone() {
        let ((one, other), context) = (Pipe::pair(), Context::from_waker(Waker::noop()));
        let bytes = vec![7; CAPACITY - 1];
        let write = || one.try_write_vectored(&[IoSlice::new(&bytes), IoSlice::new(&bytes)]).ok();
        let is = |interest| one.poll_ready(interest, &context).is_ready();
        assert_eq!((write(), write()), (Some(CAPACITY), None));
        assert!(!is(Interest::WRITABLE) && !is(Interest::READABLE) && !is(Interest::ERROR));
        assert_eq!(other.try_read(&mut [0; 3]).ok(), Some(3));
        assert!(is(Interest::WRITABLE));
        assert_eq!(write(), Some(3));
        other.try_write_vectored(&[IoSlice::new(b"last")]).unwrap();
        drop(other);
        assert!(is(Interest::WRITABLE) && is(Interest::READABLE) && is(Interest::ERROR));
        assert_eq!(write(), Some(2 * bytes.len()));
        assert_eq!([(); 2].map(|()| one.try_read(&mut [0; 9]).ok()), [Some(4), Some(0)]);
    }

    #[tokio::test]
    async fn more_than_fits_crosses_in_order_and_leaves_no_buffer() {
        let (one, other) = Pipe::pair();
        let (direction, mut one, mut other) = (Arc::clone(&one.outgoing), Stream::Pipe(one), Stream::Pipe(other));
        let sent: Vec<u8> = (0..CAPACITY).flat_map(usize::to_le_bytes).collect();
        let copy = sent.clone();
        tokio::spawn(async move { one.write_all(&copy).await });
        let mut received = Vec::new();
        other.read_to_end(&mut received).await.unwrap();
        assert!(received == sent);
        assert!(direction.lock().bytes.capacity() <= KEEP);
    }
}
