//! What a connection has for its socket.

use std::collections::VecDeque;

use bytes::Bytes;

/// Bodies larger than this are written from where they lie; smaller ones are copied behind their headers. It is less than the
/// smallest frames carry, or whoever asks for those would have a copy of each large message.
const COPY_MAX: usize = 4000;

/// Bytes to be written, in order: finished chunks, then the buffer being filled.
#[derive(Debug, Default)]
pub struct Output {
    chunks: VecDeque<Bytes>,
    tail: Vec<u8>,
    /// Bytes of the front (first chunk, or the tail when there are no chunks) already written.
    written: usize,
    length: usize,
    /// So many of them may be deliveries under credit.
    credited: usize,
    /// Bytes of the last buffer that was given back: the next one begins with room for as many, and is not copied as it grows.
    expected: usize,
}

/// Buffers above this capacity are given back when they are empty.
const TAIL_KEEP: usize = 16 * 1024;
const EXPECTED_MAX: usize = 512 * 1024;
/// Bytes of a delivery with the largest body that is copied, and more.
const APPENDED_USUALLY: usize = 8 * 1024;
const SLICES_MAX: usize = 64;

impl Output {
    /// Bytes not written yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.length
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Those of them that no credit bounds, at least. One delivery may be larger than any limit of answers, and its consumer has to be
    /// heard while it works on the one before.
    #[must_use]
    pub fn uncredited(&self) -> usize {
        self.length - self.credited
    }

    /// What was added since it had this `length` is a delivery under credit.
    pub fn credit_from(&mut self, length: usize) {
        self.credited += self.length - length;
    }

    /// Bytes that the buffer being filled takes in memory.
    #[cfg(test)]
    pub fn tail_capacity(&self) -> usize {
        self.tail.capacity()
    }

    /// Calls `write` with the bytes to be written until it takes nothing more. `write` returns how many it took.
    pub fn drain<E>(&mut self, mut write: impl FnMut(&[std::io::IoSlice<'_>]) -> Result<usize, E>) -> Result<(), E> {
        while self.length > 0 {
            let mut slices = [std::io::IoSlice::new(&[]); SLICES_MAX];
            let mut used = 0;
            let mut skip = self.written;
            for bytes in self.chunks.iter().map(|chunk| &chunk[..]).chain([&self.tail[..]]).take(SLICES_MAX) {
                slices[used] = std::io::IoSlice::new(&bytes[skip..]);
                used += 1;
                skip = 0;
            }
            let taken = write(&slices[..used])?;
            self.advance(taken);
        }
        Ok(())
    }

    /// Takes the first of the bytes to be written, as many as lie together: for whoever waits until they are, or has no need to copy them.
    pub fn take_piece(&mut self) -> Option<Bytes> {
        if self.tail.len() > TAIL_KEEP {
            self.expected = self.tail.len().next_power_of_two().min(EXPECTED_MAX);
        }
        self.finish_tail();
        let piece = self.chunks.pop_front()?.slice(std::mem::take(&mut self.written)..);
        self.length -= piece.len();
        self.credited = self.credited.min(self.length);
        Some(piece)
    }

    fn advance(&mut self, mut taken: usize) {
        self.length -= taken.min(self.length);
        self.credited = self.credited.min(self.length);
        taken += self.written;
        while let Some(front) = self.chunks.front() {
            if taken < front.len() {
                self.written = taken;
                return;
            }
            taken -= front.len();
            self.chunks.pop_front();
        }
        self.written = taken;
        if taken >= self.tail.len() {
            self.written = 0;
            if self.tail.capacity() > TAIL_KEEP {
                self.expected = std::mem::take(&mut self.tail).len().next_power_of_two().min(EXPECTED_MAX);
            }
            self.tail.clear();
        } else if self.written > TAIL_KEEP && self.written > self.tail.len() / 2 {
            // A socket that is always a little behind never empties the buffer: what it has taken must go before that.
            self.tail.drain(..self.written);
            self.written = 0;
        }
    }

    /// Appends through `fill`, which may only add to the buffer.
    #[inline]
    pub fn append(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        if self.tail.len() > EXPECTED_MAX - APPENDED_USUALLY {
            // It would be copied to grow.
            self.finish_tail();
            self.expected = EXPECTED_MAX;
        }
        if self.expected > 0 {
            self.tail.reserve(std::mem::take(&mut self.expected));
        }
        let before = self.tail.len();
        fill(&mut self.tail);
        self.length += self.tail.len() - before;
    }

    /// Appends bytes that already lie in a buffer: a reference for large ones, a copy for small ones.
    pub fn append_shared(&mut self, bytes: &Bytes) {
        if bytes.len() <= COPY_MAX {
            return self.append(|tail| tail.extend_from_slice(bytes));
        }
        self.finish_tail();
        self.length += bytes.len();
        self.chunks.push_back(bytes.clone());
    }

    fn finish_tail(&mut self) {
        if !self.tail.is_empty() {
            let tail = std::mem::take(&mut self.tail);
            let whole = Bytes::from(tail);
            // What of the tail was written already goes away with it.
            let rest = if self.chunks.is_empty() { whole.slice(self.written..) } else { whole };
            if self.chunks.is_empty() {
                self.written = 0;
            }
            self.chunks.push_back(rest);
        }
    }
}
