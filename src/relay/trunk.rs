//! What crosses a trunk: the one connection on which a node speaks for all its clients with another. Each client has a circuit in it, which
//! is to it what a connection of its own would be.
//!
//! ```text
//! frame: kind u8, circuit u64, count u32, both little-endian; for data so many bytes
//! ```
//!
//! Segments of [`super::Resend`] are made of whole frames. Whatever comes is taken, so that no circuit waits behind another: it is the
//! sender who sees to it, by its [`Credit`], that this is never much.

use super::BadFrame;
use crate::model::narrow::narrow;

/// Bytes of a frame without its data.
pub const HEAD: usize = 13;
/// Bytes that each circuit may have sent and not had read, whatever the others have.
const OWN: usize = 32 * 1024;
/// Bytes that all together may have beyond that.
const SHARED: usize = 4 << 20;
/// One circuit gets so small a part of what the others have left of it: those that nobody reads take less and less.
const SHARE: usize = 4;
/// Bytes of one circuit that are not read, at most.
pub const UNREAD_MAX: usize = OWN + SHARED / SHARE;
/// When so many bytes of a circuit were read, the other end is told. It never waits for fewer.
pub const READ_WORTH: usize = OWN / 2;

/// What one end says of a circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// Only the client's node says that, with a number that it has not used before.
    Open,
    Data(&'a [u8]),
    /// So many more bytes were read.
    Read(usize),
    /// No more data come.
    End,
    /// No more are read; some may still come. The circuit is over when both have said that.
    Close,
}

const OPEN: u8 = 0;
const DATA: u8 = 1;
const READ: u8 = 2;
const END: u8 = 3;
const CLOSE: u8 = 4;

impl<'a> Frame<'a> {
    pub fn write(self, circuit: u64, segment: &mut Vec<u8>) {
        let (kind, count, data): (_, _, &[u8]) = match self {
            Self::Open => (OPEN, 0, &[]),
            Self::Data(data) => (DATA, data.len(), data),
            Self::Read(count) => (READ, count, &[]),
            Self::End => (END, 0, &[]),
            Self::Close => (CLOSE, 0, &[]),
        };
        let count: u32 = narrow(count, "credit is far below 4 GiB");
        segment.push(kind);
        segment.extend_from_slice(&circuit.to_le_bytes());
        segment.extend_from_slice(&count.to_le_bytes());
        segment.extend_from_slice(data);
    }

    /// The same for data that `append` adds to the segment; no frame if it adds none. How many bytes they are.
    pub fn write_data(circuit: u64, segment: &mut Vec<u8>, append: impl FnOnce(&mut Vec<u8>)) -> usize {
        Frame::Data(&[]).write(circuit, segment);
        let start = segment.len();
        append(segment);
        let length: u32 = narrow(segment.len() - start, "a segment is short");
        segment[start - 4..start].copy_from_slice(&length.to_le_bytes());
        if length == 0 {
            segment.truncate(start - HEAD);
        }
        length as usize
    }

    /// Takes the first one, with its circuit.
    ///
    /// # Errors
    ///
    /// It is cut off, or of no known kind.
    pub fn read(segment: &mut &'a [u8]) -> Result<(u64, Self), BadFrame> {
        let (&[kind, circuit @ .., a, b, c, d], rest) = segment.split_first_chunk::<HEAD>().ok_or(BadFrame)?;
        let count = u32::from_le_bytes([a, b, c, d]) as usize;
        *segment = rest;
        let frame = match kind {
            OPEN => Self::Open,
            DATA => Self::Data(segment.split_off(..count).ok_or(BadFrame)?),
            READ => Self::Read(count),
            END => Self::End,
            CLOSE => Self::Close,
            _ => return Err(BadFrame),
        };
        Ok((u64::from_le_bytes(circuit), frame))
    }
}

/// What the circuits of a trunk may send in one direction: 32 KiB each, and 4 MiB more together. The sender keeps this account, so a circuit
/// that has become idle holds nothing that would have to be taken back.
#[derive(Debug, Default)]
pub struct Credit {
    /// Bytes of what is shared.
    lent: usize,
}

/// Bytes of one circuit that were sent, and are not known to be read.
#[derive(Debug, Default)]
pub struct Unread(usize);

impl Credit {
    /// Bytes that a circuit may send now. If none, the other end will tell when it has read some.
    #[must_use]
    pub fn left(&self, unread: &Unread) -> usize {
        let of_others = self.lent - unread.0.saturating_sub(OWN);
        (OWN + (SHARED - of_others) / SHARE).saturating_sub(unread.0)
    }

    /// # Panics
    ///
    /// That is more than was [left](Self::left).
    pub fn spend(&mut self, unread: &mut Unread, bytes: usize) {
        assert!(bytes <= self.left(unread), "nothing is sent without credit");
        self.set(unread, unread.0 + bytes);
    }

    /// # Errors
    ///
    /// So many were not sent.
    pub fn note_read(&mut self, unread: &mut Unread, bytes: usize) -> Result<(), BadFrame> {
        unread.0.checked_sub(bytes).map(|left| self.set(unread, left)).ok_or(BadFrame)
    }

    /// Nothing more is read, and the other end has dropped what it had.
    pub fn note_closed(&mut self, unread: &mut Unread) {
        self.set(unread, 0);
    }

    fn set(&mut self, unread: &mut Unread, bytes: usize) {
        self.lent = self.lent - unread.0.saturating_sub(OWN) + bytes.saturating_sub(OWN);
        unread.0 = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_have_the_bytes_that_other_releases_know() {
        let all = [Frame::Open, Frame::Data(b"ab"), Frame::Read(258), Frame::End, Frame::Close];
        let mut segment = Vec::new();
        all.iter().for_each(|frame| frame.write(7, &mut segment));
        let head = |kind, low, high| [kind, 7, 0, 0, 0, 0, 0, 0, 0, low, high, 0, 0];
        assert_eq!(
            segment,
            [&head(0, 0, 0)[..], &head(1, 2, 0), b"ab", &head(2, 2, 1), &head(3, 0, 0), &head(4, 0, 0)].concat()
        );
        let mut rest = &segment[..];
        assert_eq!(all.map(|_| Frame::read(&mut rest)), all.map(|frame| Ok((7, frame))));
        for bad in [&head(5, 0, 0)[..], &head(1, 1, 0), &head(0, 0, 0)[1..]] {
            assert_eq!(Frame::read(&mut &*bad), Err(BadFrame));
        }
    }

    #[test]
    fn circuits_that_nobody_reads_take_what_is_shared_and_no_more() {
        let mut credit = Credit::default();
        let mut all: Vec<Unread> = (0..1000).map(|_| Unread::default()).collect();
        for unread in &mut all {
            let left = credit.left(unread);
            assert!((OWN..=UNREAD_MAX).contains(&left));
            credit.spend(unread, left);
        }
        assert!((SHARED - SHARE..=SHARED).contains(&(all.iter().map(|unread| unread.0 - OWN).sum())));
        assert_eq!(credit.note_read(&mut all[999], OWN + 1), Err(BadFrame));
        all.iter_mut().for_each(|unread| credit.note_closed(unread));
        assert_eq!(credit.left(&all[0]), UNREAD_MAX);
    }
}
