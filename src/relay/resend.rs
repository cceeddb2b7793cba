//! Segments that arrive once and in order, however often the connection under them is replaced: each is kept until the other end has
//! acknowledged it. It never looks into one.
//!
//! ```text
//! segment: length u32, how many the sender has received u64, both little-endian; so many bytes
//! ```
//!
//! An empty one only acknowledges, and is not counted. Both ends begin each connection with such a one, and so hear where to go on.

use std::collections::VecDeque;

use bytes::Bytes;

use super::BadFrame;
use crate::model::narrow::narrow;
use crate::model::output::Output;

/// Bytes of a segment, at most.
pub const SEGMENT_MAX: usize = 128 * 1024;
const HEAD: usize = 12;
/// Bytes that are not acknowledged, from which on no further segment is taken.
const KEPT_MAX: usize = 16 << 20;
/// Bytes that were received, from which on the acknowledgement does not wait for a segment to go with.
const ACKNOWLEDGING: usize = KEPT_MAX / 16;
/// What is read into: a segment that has come in part, and room for more.
const INPUT: usize = 2 * (HEAD + SEGMENT_MAX);

/// One end. See the module's documentation.
#[derive(Debug)]
pub struct Resend {
    /// What is not acknowledged, the oldest first.
    kept: VecDeque<Bytes>,
    kept_bytes: usize,
    /// Segments before those.
    acknowledged: u64,
    received: u64,
    /// Bytes of them that the other end has not been told of.
    untold: usize,
    /// Nor has it heard anything since some of the next one came.
    is_partly_untold: bool,
    /// The other end has said on this connection where to go on.
    is_resumed: bool,
    output: Output,
    input: Box<[u8]>,
    filled: usize,
}

impl Default for Resend {
    fn default() -> Self {
        Self {
            kept: VecDeque::new(),
            kept_bytes: 0,
            acknowledged: 0,
            received: 0,
            untold: 0,
            is_partly_untold: false,
            is_resumed: false,
            output: Output::default(),
            input: vec![0; INPUT].into(),
            filled: 0,
        }
    }
}

impl Resend {
    /// A connection begins. Nothing more may be read from the one before.
    pub fn begin_connection(&mut self) {
        (self.output, self.filled, self.is_resumed) = (Output::default(), 0, false);
        self.acknowledge();
    }

    /// Whether another segment is taken now.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.is_resumed && self.kept_bytes < KEPT_MAX && self.output.len() < SEGMENT_MAX
    }

    /// # Panics
    ///
    /// Without [room](Self::has_room), and for one that is empty or longer than [`SEGMENT_MAX`].
    pub fn send(&mut self, segment: Bytes) {
        assert!(self.has_room() && (1..=SEGMENT_MAX).contains(&segment.len()), "a segment is made to fit");
        self.write(&segment);
        self.kept_bytes += segment.len();
        self.kept.push_back(segment);
    }

    /// The number of the oldest segment that is not acknowledged, if there is one.
    #[must_use]
    pub fn unacknowledged(&self) -> Option<u64> {
        (!self.kept.is_empty()).then_some(self.acknowledged)
    }

    /// Bytes of all those.
    #[must_use]
    pub fn unacknowledged_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Whether bytes of segments have come since the other end was last told anything.
    #[must_use]
    pub fn owes_word(&self) -> bool {
        self.untold > 0 || self.is_partly_untold
    }

    /// Has the other end hear something, unless it is about to.
    pub fn beat(&mut self) {
        if self.output.is_empty() {
            self.acknowledge();
        }
    }

    fn acknowledge(&mut self) {
        self.write(&Bytes::new());
    }

    fn write(&mut self, segment: &Bytes) {
        let length: u32 = narrow(segment.len(), "a segment is short");
        self.output.append(|out| {
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(&self.received.to_le_bytes());
        });
        self.output.append_shared(segment);
        (self.untold, self.is_partly_untold) = (0, false);
    }

    /// What waits for the connection.
    pub fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// Where the connection is read to: [`SEGMENT_MAX`] bytes at least.
    pub fn input(&mut self) -> &mut [u8] {
        &mut self.input[self.filled..]
    }

    /// So many bytes were read. Segments that are whole now go to `take`.
    ///
    /// # Errors
    ///
    /// Those of `take`; a segment is too long, or acknowledges what was not sent. Nothing goes on then.
    pub fn receive(
        &mut self,
        length: usize,
        mut take: impl FnMut(&[u8]) -> Result<(), BadFrame>,
    ) -> Result<(), BadFrame> {
        self.filled += length;
        let mut start = 0;
        while let Some(&[a, b, c, d, received @ ..]) = self.input[start..self.filled].first_chunk::<HEAD>() {
            let length = u32::from_le_bytes([a, b, c, d]) as usize;
            if length > SEGMENT_MAX {
                return Err(BadFrame);
            }
            let end = start + HEAD + length;
            if end > self.filled {
                break;
            }
            self.note_received(u64::from_le_bytes(received))?;
            if length > 0 {
                take(&self.input[start + HEAD..end])?;
                (self.received, self.untold) = (self.received + 1, self.untold + length);
            }
            start = end;
        }
        if start > 0 {
            self.input.copy_within(start..self.filled, 0);
            self.filled -= start;
        }
        self.is_partly_untold |= self.filled > HEAD;
        if self.untold >= ACKNOWLEDGING {
            self.acknowledge();
        }
        Ok(())
    }

    /// The other end has so many segments.
    fn note_received(&mut self, count: u64) -> Result<(), BadFrame> {
        let more = count.checked_sub(self.acknowledged).and_then(|more| usize::try_from(more).ok());
        let more = more.filter(|more| *more <= self.kept.len()).ok_or(BadFrame)?;
        self.kept_bytes -= self.kept.drain(..more).map(|segment| segment.len()).sum::<usize>();
        self.acknowledged = count;
        if !std::mem::replace(&mut self.is_resumed, true) {
            self.kept.clone().iter().for_each(|segment| self.write(segment));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Moves all that `from` has for the connection; the lengths of the segments that arrive.
    fn cross(from: &mut Resend, to: &mut Resend) -> Result<Vec<usize>, BadFrame> {
        let mut lengths = Vec::new();
        from.output().drain(|slices| {
            let bytes = slices.iter().find(|slice| !slice.is_empty()).unwrap();
            let length = bytes.len().min(SEGMENT_MAX);
            to.input()[..length].copy_from_slice(&bytes[..length]);
            let take = |segment: &[u8]| {
                lengths.push(segment.len());
                Ok(())
            };
            to.receive(length, take).map(|()| length)
        })?;
        Ok(lengths)
    }

    /// What arrives at `other` by that.
    fn connect(one: &mut Resend, other: &mut Resend) -> Result<Vec<usize>, BadFrame> {
        one.begin_connection();
        other.begin_connection();
        assert!(!one.has_room());
        cross(other, one)?;
        cross(one, other)
    }

    #[test]
    fn what_has_not_arrived_is_sent_again_and_nothing_else() {
        let (mut one, mut other) = Default::default();
        connect(&mut one, &mut other).unwrap();
        one.send(vec![0; 1].into());
        assert_eq!(cross(&mut one, &mut other), Ok(vec![1]));
        one.send(vec![0; 2].into());
        one.send(vec![0; 3].into());
        assert_eq!(connect(&mut one, &mut other), Ok(vec![2, 3]));
        assert_eq!(connect(&mut one, &mut other), Ok(vec![]));
        assert_eq!(one.kept_bytes, 0);
    }

    #[test]
    fn no_more_is_kept_than_the_limit_and_acknowledgements_need_no_beat() {
        let (mut one, mut other) = Default::default();
        connect(&mut one, &mut other).unwrap();
        let mut count = 0;
        while one.has_room() {
            one.send(vec![0; SEGMENT_MAX].into());
            assert!(!one.has_room(), "nothing piles up before the connection");
            count += cross(&mut one, &mut other).unwrap().len();
        }
        assert_eq!(count, KEPT_MAX / SEGMENT_MAX);
        cross(&mut other, &mut one).unwrap();
        assert!(one.has_room());
    }

    #[test]
    fn a_word_is_owed_for_a_segment_and_for_a_part_of_one_but_not_for_a_word() {
        let (mut one, mut other): (Resend, Resend) = Default::default();
        connect(&mut one, &mut other).unwrap();
        assert!(!one.owes_word() && !other.owes_word());
        one.send(vec![0; SEGMENT_MAX].into());
        let bytes: Vec<u8> = std::iter::from_fn(|| one.output().take_piece()).flatten().collect();
        for (part, left) in bytes.chunks(SEGMENT_MAX).zip([SEGMENT_MAX, 0]) {
            other.input()[..part.len()].copy_from_slice(part);
            other.receive(part.len(), |_| Ok(())).unwrap();
            assert!(other.owes_word());
            other.beat();
            cross(&mut other, &mut one).unwrap();
            assert_eq!((one.owes_word(), other.owes_word(), one.unacknowledged_bytes()), (false, false, left));
        }
    }

    #[test]
    fn an_end_that_has_forgotten_and_a_segment_that_is_too_long_are_refused() {
        let (mut one, mut other) = Default::default();
        connect(&mut one, &mut other).unwrap();
        one.send(vec![0; 1].into());
        connect(&mut one, &mut other).unwrap();
        connect(&mut one, &mut other).unwrap();
        assert_eq!(connect(&mut one, &mut Resend::default()), Err(BadFrame));
        assert_eq!(connect(&mut Resend::default(), &mut other), Err(BadFrame));
        let mut end = Resend::default();
        end.input()[..4].copy_from_slice(&(SEGMENT_MAX as u32 + 1).to_le_bytes());
        assert_eq!(end.receive(HEAD, |_| Ok(())), Err(BadFrame));
    }
}
