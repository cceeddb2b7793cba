//! A connection within this process, with the reads and writes of a socket: what links a client to the broker of its own node. It
//! takes no file, no system call and no encryption, and no network can break it. What is given to it is not copied: a large message is in memory
//! once, however many clients it is on its way to.
//!
//! A trunk to another node has one end of a pipe for each of its circuits, and carries what happens there to a pipe of that node.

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
/// Bytes of a piece that is worth a read of its own.
const LONG: usize = 16 * 1024;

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
    /// The end of the input is an error.
    is_reset: bool,
    /// Bytes that were read since the writer has [collected](Pipe::collect_read) them. It is not woken for fewer than `read_worth`.
    read: usize,
    read_worth: usize,
    /// The writer is a trunk without a connection.
    is_interrupted: bool,
    /// Who waits for that to change.
    watcher: Option<Waker>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    pub(super) fn pair() -> (Self, Self) {
        let (one, other): (Arc<_>, Arc<_>) = Default::default();
        (Self { incoming: Arc::clone(&one), outgoing: Arc::clone(&other) }, Self { incoming: other, outgoing: one })
    }

    /// Bytes that are there.
    pub(super) fn unread(&self) -> usize {
        self.incoming.lock().length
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
            let mut filled = 0;
            incoming.take_up_to(buffer.len(), |bytes| {
                buffer[filled..filled + bytes.len()].copy_from_slice(bytes);
                filled += bytes.len();
            });
            filled
        })
    }

    /// Takes the first piece if it is long, and has so many bytes at most. Short ones are better read together.
    pub(super) fn take_long_piece(&self, length_max: usize) -> Option<Bytes> {
        let take = |incoming: &mut Direction| {
            incoming.pieces.front().filter(|piece| (LONG..=length_max).contains(&piece.len()))?;
            incoming.pieces.pop_front().inspect(|piece| incoming.length -= piece.len())
        };
        self.read(take).ok().flatten()
    }

    /// Appends so many bytes at most of what is there, and has `waker` told of what happens next if that leaves nothing. Whether that was the end.
    pub(super) fn move_to(&self, buffer: &mut Vec<u8>, length_max: usize, waker: &Waker) -> bool {
        let mut incoming = self.incoming.lock();
        incoming.take_up_to(length_max, |bytes| buffer.extend_from_slice(bytes));
        let is_empty = incoming.length == 0;
        if is_empty {
            incoming.reader = Some(waker.clone());
        }
        let has_room = incoming.length < CAPACITY;
        let (is_over, writer) = (is_empty && incoming.is_shut, incoming.writer.take_if(|_| has_room));
        drop(incoming);
        writer.into_iter().for_each(Waker::wake);
        is_over
    }

    fn read<T>(&self, take: impl FnOnce(&mut Direction) -> T) -> io::Result<T> {
        let mut incoming = self.incoming.lock();
        if incoming.length == 0 && !incoming.is_shut {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if incoming.length == 0 && incoming.is_reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let (before, taken) = (incoming.length, take(&mut incoming));
        incoming.read = incoming.read.saturating_add(before - incoming.length);
        let is_worth_it = incoming.read >= incoming.read_worth;
        let writer = incoming.writer.take_if(|_| is_worth_it);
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

    /// Adds a piece whether there is room or not: something else bounds what is written so.
    pub(super) fn put(&self, piece: Bytes) {
        let mut outgoing = self.outgoing.lock();
        if !outgoing.is_abandoned && !piece.is_empty() {
            outgoing.length += piece.len();
            outgoing.pieces.push_back(piece);
        }
        let reader = outgoing.reader.take();
        drop(outgoing);
        reader.into_iter().for_each(Waker::wake);
    }

    /// The bytes that the other end has read since it was last said, or 0 if they are fewer than `worth`; none if it reads no more. `waker` is told
    /// when there is something else to say.
    pub(super) fn collect_read(&self, worth: usize, waker: &Waker) -> Option<usize> {
        let mut outgoing = self.outgoing.lock();
        (outgoing.read_worth, outgoing.writer) = (worth, Some(waker.clone()));
        let read = if outgoing.read >= worth { std::mem::take(&mut outgoing.read) } else { 0 };
        (!outgoing.is_abandoned).then_some(read)
    }

    /// Gives a copy of some bytes; how many.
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

    /// Tells the other end whether what it writes gets any further now.
    pub(super) fn set_reachable(&self, is_reachable: bool) {
        let mut outgoing = self.outgoing.lock();
        outgoing.is_interrupted = !is_reachable;
        let watcher = outgoing.watcher.take();
        drop(outgoing);
        watcher.into_iter().for_each(Waker::wake);
    }

    /// What the other end has told of that, once it is not what it `was`.
    pub(super) fn poll_reachability(&self, was: bool, context: &Context<'_>) -> Poll<bool> {
        let mut incoming = self.incoming.lock();
        if incoming.is_interrupted == was {
            return Poll::Ready(!was);
        }
        incoming.watcher.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        Poll::Pending
    }

    /// Says that nothing more comes.
    pub(super) fn shut(&self) {
        let mut outgoing = self.outgoing.lock();
        outgoing.is_shut = true;
        let reader = outgoing.reader.take();
        drop(outgoing);
        reader.into_iter().for_each(Waker::wake);
    }

    /// Says that nothing more is read.
    pub(super) fn abandon(&self) {
        let before =
            std::mem::replace(&mut *self.incoming.lock(), Direction { is_abandoned: true, ..Direction::default() });
        before.writer.into_iter().for_each(Waker::wake);
    }

    /// Ends it so that the other end reads an error behind what was written, unless that was said to be all.
    pub(super) fn reset(self) {
        let mut outgoing = self.outgoing.lock();
        outgoing.is_reset = !outgoing.is_shut;
    }

    /// Whether the other end has done that.
    pub(super) fn is_reset(&self) -> bool {
        self.incoming.lock().is_reset
    }
}

impl Direction {
    fn take_up_to(&mut self, mut left: usize, mut take: impl FnMut(&[u8])) {
        while let Some(piece) = self.pieces.front_mut().filter(|_| left > 0) {
            let length = left.min(piece.len());
            take(&piece[..length]);
            piece.advance(length);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
            (left, self.length) = (left - length, self.length - length);
        }
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.shut();
        self.abandon();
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
