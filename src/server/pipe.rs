//! A connection within this process, with the reads and writes of a socket: what links a client to the broker of its own node. It
//! takes no file, no system call and no encryption, and no network can break it. What is given to it is not copied: a large message is in memory
//! once, however many clients it is on its way to.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use tokio::io::{Interest, Ready};

use crate::model::output::Output;

/// Bytes under way in one direction from which on no further piece is taken.
const CAPACITY: usize = 128 * 1024;

/// One end. The other one reads what was written before this is dropped, and then the end of the input.
pub(super) struct Pipe {
    incoming: Arc<Mutex<Direction>>,
    outgoing: Arc<Mutex<Direction>>,
}

#[derive(Default)]
struct Direction {
    /// None is empty.
    pieces: VecDeque<Bytes>,
    length: usize,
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

    /// Takes all that is there. Nothing is the end.
    pub(super) fn take(&self) -> io::Result<VecDeque<Bytes>> {
        self.read(|incoming| {
            incoming.length = 0;
            std::mem::take(&mut incoming.pieces)
        })
    }

    /// Copies some of what is there. Ok(0) is the end.
    pub(super) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read(|incoming| {
            let Some(piece) = incoming.pieces.front_mut() else { return 0 };
            let length = buffer.len().min(piece.len());
            piece.copy_to_slice(&mut buffer[..length]);
            if piece.is_empty() {
                incoming.pieces.pop_front();
            }
            incoming.length -= length;
            length
        })
    }

    fn read<T>(&self, take: impl FnOnce(&mut Direction) -> T) -> io::Result<T> {
        let mut incoming = self.incoming.lock();
        if incoming.length == 0 && !incoming.is_shut {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (taken, writer) = (take(&mut incoming), incoming.writer.take());
        drop(incoming);
        writer.into_iter().for_each(Waker::wake);
        Ok(taken)
    }

    /// Takes pieces out of an output while there is room; `WouldBlock` if some are left. What nobody will read is taken and lost: an error
    /// would keep the writer from reading the last words of the other end.
    pub(super) fn give(&self, output: &mut Output) -> io::Result<()> {
        let mut outgoing = self.outgoing.lock();
        if outgoing.is_abandoned {
            *output = Output::default();
        }
        while outgoing.length < CAPACITY
            && let Some(piece) = output.take_piece()
        {
            outgoing.length += piece.len();
            outgoing.pieces.extend(Some(piece).filter(|piece| !piece.is_empty()));
        }
        let reader = outgoing.reader.take();
        drop(outgoing);
        reader.into_iter().for_each(Waker::wake);
        if output.is_empty() { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    /// The same with a copy of some bytes; how many.
    pub(super) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(first) = slices.iter().find(|slice| !slice.is_empty()) else { return Ok(0) };
        let (some, mut output) = (&first[..first.len().min(CAPACITY)], Output::default());
        output.append(|bytes| bytes.extend_from_slice(some));
        self.give(&mut output).map(|()| some.len())
    }

    /// Whether it can be read or written, or the other end is gone ([`Interest::ERROR`]). One task at a time waits for that.
    pub(super) fn poll_ready(&self, interest: Interest, context: &Context<'_>) -> Poll<Ready> {
        let mut ready = Ready::EMPTY;
        if interest.is_readable() {
            let mut incoming = self.incoming.lock();
            if incoming.is_shut || incoming.length > 0 {
                ready |= Ready::READABLE;
            } else {
                incoming.reader = Some(context.waker().clone());
            }
        }
        if interest.is_writable() || interest.is_error() {
            let mut outgoing = self.outgoing.lock();
            if interest.is_error() && outgoing.is_abandoned {
                ready |= Ready::ERROR;
            } else if interest.is_writable() && outgoing.length < CAPACITY {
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
        let (body, mut output) = (Bytes::from(vec![7; CAPACITY - 1]), Output::default());
        (0..5).for_each(|_| output.append_shared(&body));
        let mut left = || (one.give(&mut output).is_ok(), output.len() / body.len());
        let is = |interest| one.poll_ready(interest, &context).is_ready();
        assert_eq!([left(), left()], [(false, 3); 2]);
        assert!(!is(Interest::WRITABLE) && !is(Interest::READABLE) && !is(Interest::ERROR));
        assert!(other.take().unwrap().iter().map(|piece| piece.as_ptr()).eq([body.as_ptr(); 2]));
        assert!(is(Interest::WRITABLE));
        assert_eq!(left(), (false, 1));
        other.try_write_vectored(&[IoSlice::new(b"last")]).unwrap();
        drop(other);
        assert!(is(Interest::WRITABLE) && is(Interest::READABLE) && is(Interest::ERROR));
        assert_eq!(left(), (true, 0));
        assert_eq!([(); 2].map(|()| one.try_read(&mut [0; 9]).ok()), [Some(4), Some(0)]);
    }

    #[tokio::test]
    async fn more_than_fits_crosses_in_order() {
        let (one, other) = Pipe::pair();
        let (mut one, mut other) = (Stream::Pipe(one), Stream::Pipe(other));
        let sent: Vec<u8> = (0..CAPACITY).flat_map(usize::to_le_bytes).collect();
        let copy = sent.clone();
        tokio::spawn(async move { one.write_all(&copy).await });
        let mut received = Vec::new();
        other.read_to_end(&mut received).await.unwrap();
        assert!(received == sent);
    }
}
