//! What crosses a connection between nodes, as bytes; whoever has the socket moves them. Beats and reports pass what groups send, also in the
//! middle of a long frame: a node is there as long as the way to it works, however much waits for that way. Where that is slow,
//! little is put on it at a time.
//!
//! ```text
//! frame: length u32, kind u8, so many bytes
//! ```
//!
//! Frames of the kind `PART` are the beginning of the next one of the kind `GROUPS`. Those of the kind `SAMPLES` cross only when nothing else
//! waits, and belong together up to one that is shorter than a part.
//!
//! Nothing is sent again here. What finds no credit, or waits when a connection ends, is lost: groups find that out and send it anew.

use std::collections::VecDeque;
use std::mem;

use bytes::{Bytes, BytesMut};

use super::window::Window;
use super::{BadFrame, Beat};

pub const BEAT: u8 = 0;
pub const GROUPS: u8 = 1;
pub const REPORT: u8 = 2;
/// Its first four bytes say how many follow it in later frames.
const PART: u8 = 3;
pub const LOST: u8 = 4;
pub const SAMPLES: u8 = 5;
pub const CLOSED: u8 = 6;
/// Bytes of a part: a twentieth of a second at 10 Mbit/s.
pub const PART_BYTES: usize = 64 * 1024;
/// Bytes of the frames of groups that may wait for a connection. A leader sends its window anew each time that a slow node is heard again.
pub const CREDIT: usize = 64 << 20;
/// No frame counts for less. Thousands of small ones may wait behind a window of large ones.
const FRAME_COST: usize = 1024;
/// Beats and reports, and parts of samples, that wait for a connection. What is more is lost, and sent again later.
const WAITING_MAX: usize = 256;
/// The longest frame, with its parts: one message, or a few MiB of them.
const FRAME_MAX: usize = 1 << 30;
/// Bytes of memory made ready for a frame before its bytes have come.
const RESERVE_MAX: usize = 1 << 20;
/// Bytes before those of a frame, and before those of a part.
const FRONT: usize = 5;
const PART_FRONT: usize = FRONT + 4;

/// What waits for the connection to a node.
#[derive(Debug)]
pub struct Sender {
    /// Bytes, and how many of them `frames` take.
    credit: usize,
    spent: usize,
    /// Some of the first may be gone.
    frames: VecDeque<Unsent>,
    ahead: VecDeque<(u8, Bytes)>,
    samples: VecDeque<Bytes>,
    /// For `frames` and `samples`.
    window: Window,
}

/// A frame of groups.
#[derive(Debug)]
struct Unsent {
    pieces: VecDeque<Bytes>,
    left: usize,
    cost: usize,
}

impl Sender {
    /// So many bytes of the frames of groups may wait, and none counts for more than half of them.
    #[must_use]
    pub fn new(credit: usize) -> Self {
        assert!(credit >= 2 * FRAME_COST, "there is credit for two frames");
        let (frames, ahead, samples) = Default::default();
        Self { credit, spent: 0, frames, ahead, samples, window: Window::default() }
    }

    /// Takes what groups have for the node, unless there is no credit for it. Whether there was.
    pub fn send(&mut self, pieces: Vec<Bytes>) -> bool {
        let left = pieces.iter().map(Bytes::len).sum::<usize>();
        let cost = left.clamp(FRAME_COST, self.credit / 2);
        let fits = self.spent + cost <= self.credit;
        if fits {
            self.spent += cost;
            self.frames.push_back(Unsent { pieces: pieces.into(), left, cost });
        }
        fits
    }

    /// Takes what is said again and again, or loses it.
    pub fn send_ahead(&mut self, kind: u8, body: Vec<u8>) {
        if self.ahead.len() < WAITING_MAX {
            self.ahead.push_back((kind, body.into()));
        }
    }

    /// The same for a beat.
    pub fn send_beat(&mut self, beat: &Beat) {
        self.window.note_beat(beat.sent_ms);
        self.send_ahead(BEAT, beat.bytes());
    }

    /// A beat of the node has come, which tells how much it has got.
    pub fn hear_beat(&mut self, beat: &Beat, now_ms: u64) {
        self.window.note_echo(beat.echo_ms, now_ms);
    }

    /// Whether beats are late because the way was found slow a moment ago. That passes by itself.
    #[must_use]
    pub fn is_draining(&self, now_ms: u64) -> bool {
        self.window.is_draining(now_ms)
    }

    /// For how many milliseconds more the way counts as short: a round trip has lately taken some 100 ms at most.
    #[must_use]
    pub fn short_for_ms(&self, now_ms: u64) -> u64 {
        self.window.short_for_ms(now_ms)
    }

    /// Takes all of a round of samples, or loses it: if the one before still waits, or it has more parts than may wait.
    pub fn send_samples(&mut self, samples: &Bytes) {
        if self.samples.is_empty() && samples.len() < WAITING_MAX * PART_BYTES {
            let part = |begin| samples.slice(begin..samples.len().min(begin + PART_BYTES));
            self.samples.extend((0..=samples.len()).step_by(PART_BYTES).map(part));
        }
    }

    /// The frames of groups that wait, wholly or in part.
    #[must_use]
    pub fn frames(&self) -> usize {
        self.frames.len()
    }

    /// Loses all that waits. To be called before each connection: the rest of a frame is no frame.
    pub fn clear(&mut self) {
        *self = Self { window: self.window.renewed(), ..Self::new(self.credit) };
    }

    /// Appends what is to be written next: a frame, or so many bytes of one of groups. How many those are without their front; none if nothing waits, or all
    /// has to wait for the node's next beat. With `usize::MAX` no frame is cut.
    pub fn take(&mut self, part_bytes: usize, into: &mut Vec<Bytes>) -> Option<usize> {
        if let Some((kind, body)) = self.ahead.pop_front() {
            return Some(put_whole(kind, body, into));
        }
        let bytes = match self.window.room() {
            0 => return None,
            _ if self.frames.is_empty() => put_whole(SAMPLES, self.samples.pop_front()?, into),
            _ if part_bytes == usize::MAX => self.take_part(part_bytes, into)?,
            room => self.take_part(part_bytes.min(room), into)?,
        };
        self.window.note_written(bytes);
        Some(bytes)
    }

    fn take_part(&mut self, part_bytes: usize, into: &mut Vec<Bytes>) -> Option<usize> {
        let frame = self.frames.front_mut()?;
        let bytes = frame.left.min(part_bytes);
        frame.left -= bytes;
        if frame.left == 0 {
            into.push(Bytes::copy_from_slice(&front(GROUPS, bytes)));
            into.extend(frame.pieces.drain(..));
            self.spent -= frame.cost;
            self.frames.pop_front();
            return Some(bytes);
        }
        into.push([&front(PART, PART_FRONT - FRONT + bytes)[..], &length(frame.left)].concat().into());
        let mut wanted = bytes;
        while frame.pieces[0].len() <= wanted {
            wanted -= frame.pieces[0].len();
            into.extend(frame.pieces.pop_front());
        }
        into.push(frame.pieces[0].split_to(wanted));
        Some(bytes)
    }
}

fn put_whole(kind: u8, body: Bytes, into: &mut Vec<Bytes>) -> usize {
    let bytes = body.len();
    into.extend([Bytes::copy_from_slice(&front(kind, bytes)), body]);
    bytes
}

/// One that does not fit is refused by whoever reads it.
fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes()
}

fn front(kind: u8, bytes: usize) -> [u8; FRONT] {
    let [a, b, c, d] = length(bytes);
    [a, b, c, d, kind]
}

/// The frames that come on one connection.
#[derive(Debug, Default)]
pub struct Receiver {
    /// Of the next frame, as far as it has come.
    front: Vec<u8>,
    /// The frame whose front was whole.
    current: Option<Unread>,
    /// Of the next frame of groups, of the next round of samples, and of a frame of another kind.
    groups: BytesMut,
    samples: BytesMut,
    other: BytesMut,
}

#[derive(Clone, Copy, Debug)]
struct Unread {
    kind: u8,
    /// Bytes that are yet to come of it, and that it announces for later frames.
    left: usize,
    announced: usize,
    /// It ends what it is a part of.
    is_last: bool,
}

impl Receiver {
    /// Takes from the input up to the end of the next whole frame: its kind and its bytes. None when all is taken without that.
    ///
    /// # Errors
    ///
    /// It is nothing that a node sends. The connection is of no use any more.
    pub fn receive(&mut self, input: &mut &[u8]) -> Result<Option<(u8, Bytes)>, BadFrame> {
        loop {
            if self.current.is_none() {
                self.current = self.read_front(input)?;
            }
            let Some(frame) = self.current else { return Ok(None) };
            let (body, now) = (self.body_of(frame.kind), take(input, frame.left));
            if body.capacity() - body.len() < now.len() {
                body.reserve((frame.left + frame.announced).min(RESERVE_MAX).max(now.len()));
            }
            body.extend_from_slice(now);
            self.current = (now.len() < frame.left).then_some(Unread { left: frame.left - now.len(), ..frame });
            if self.current.is_some() {
                return Ok(None);
            }
            if frame.is_last {
                return Ok(Some((frame.kind, mem::take(self.body_of(frame.kind)).freeze())));
            }
        }
    }

    fn read_front(&mut self, input: &mut &[u8]) -> Result<Option<Unread>, BadFrame> {
        self.front.extend_from_slice(take(input, FRONT.saturating_sub(self.front.len())));
        let Some(&[a, b, c, d, kind]) = self.front.first_chunk::<FRONT>() else { return Ok(None) };
        let (mut left, mut announced) = (u32::from_le_bytes([a, b, c, d]) as usize, 0);
        if kind == PART {
            left = left.checked_sub(PART_FRONT - FRONT).ok_or(BadFrame)?;
            self.front.extend_from_slice(take(input, PART_FRONT - self.front.len()));
            let Some(rest) = self.front[FRONT..].first_chunk() else { return Ok(None) };
            announced = u32::from_le_bytes(*rest) as usize;
        }
        self.front.clear();
        if self.body_of(kind).len() + left + announced > FRAME_MAX {
            return Err(BadFrame);
        }
        Ok(Some(Unread { kind, left, announced, is_last: kind != PART && (kind, left) != (SAMPLES, PART_BYTES) }))
    }

    fn body_of(&mut self, kind: u8) -> &mut BytesMut {
        match kind {
            PART | GROUPS => &mut self.groups,
            SAMPLES => &mut self.samples,
            _ => &mut self.other,
        }
    }
}

/// So many bytes of the input, or all.
fn take<'a>(input: &mut &'a [u8], bytes: usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(bytes.min(input.len()));
    *input = rest;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All that waits as it arrives, when it is read in pieces of that size.
    fn arriving(
        sender: &mut Sender,
        (part_bytes, read_bytes): (usize, usize),
        mut out: Vec<Bytes>,
    ) -> Vec<(u8, Bytes)> {
        while sender.take(part_bytes, &mut out).is_some() {}
        let (mut receiver, mut frames) = (Receiver::default(), Vec::new());
        for mut input in out.concat().chunks(read_bytes) {
            frames.extend(std::iter::from_fn(|| receiver.receive(&mut input).unwrap()));
        }
        frames
    }

    #[test]
    fn the_bytes_are_those_of_earlier_releases() {
        let (mut sender, mut out) = (Sender::new(CREDIT), Vec::new());
        sender.send(vec!["a".into(), "bcd".into()]);
        sender.send_ahead(REPORT, b"{}".to_vec());
        assert_eq!([(); 4].map(|()| sender.take(3, &mut out)), [Some(2), Some(3), Some(1), None]);
        assert_eq!(out.concat(), b"\x02\0\0\0\x02{}\x07\0\0\0\x03\x01\0\0\0abc\x01\0\0\0\x01d");
    }

    #[test]
    fn samples_come_whole_or_not_at_all_and_behind_all_else() {
        let most = WAITING_MAX * PART_BYTES - 1;
        for length in [1, PART_BYTES, 2 * PART_BYTES + 1, most] {
            let (mut sender, samples) = (Sender::new(CREDIT), Bytes::from(vec![7; length]));
            for samples in [&vec![0; most + 1].into(), &samples, &"too soon".into()] {
                sender.send_samples(samples);
            }
            sender.send(vec!["first".into()]);
            let sizes = (PART_BYTES, PART_BYTES);
            assert!(arriving(&mut sender, sizes, Vec::new()) == [(GROUPS, "first".into()), (SAMPLES, samples)]);
            sender.send_samples(&"next".into());
            assert_eq!(arriving(&mut sender, sizes, Vec::new()), [(SAMPLES, "next".into())]);
        }
    }

    #[test]
    fn a_beat_passes_a_long_frame_unless_the_other_node_takes_no_parts() {
        for sizes in [[1, PART_BYTES, 0], [PART_BYTES, 0, PART_BYTES], [7, 3 * RESERVE_MAX, 7]] {
            let pieces = sizes.map(|size| (0..size).map(|at| (at % 251) as u8).collect::<Bytes>());
            let [long, beat, next] = [(GROUPS, pieces.concat().into()), (BEAT, "beat".into()), (GROUPS, "next".into())];
            for (part_bytes, expected) in [(PART_BYTES, [&beat, &long, &next]), (usize::MAX, [&long, &beat, &next])] {
                for read_bytes in [1, 1000, usize::MAX] {
                    let (mut sender, mut out) = (Sender::new(CREDIT), Vec::new());
                    sender.send(pieces.to_vec());
                    sender.send(vec!["next".into()]);
                    sender.take(part_bytes, &mut out);
                    sender.send_ahead(BEAT, b"beat".to_vec());
                    assert!(arriving(&mut sender, (part_bytes, read_bytes), out).iter().eq(expected), "{sizes:?}");
                }
            }
        }
    }

    #[test]
    fn parts_count_towards_the_longest_frame() {
        let part = [&front(PART, 5)[..], &length(FRAME_MAX), b"x"].concat();
        for mut bytes in [part.as_slice(), &front(PART, 3), &front(BEAT, FRAME_MAX + 1)] {
            assert_eq!(Receiver::default().receive(&mut bytes), Err(BadFrame));
        }
    }

    #[test]
    fn what_is_announced_is_not_allocated() {
        let (mut receiver, input) = (Receiver::default(), [&front(GROUPS, FRAME_MAX)[..], b"x"].concat());
        assert_eq!(receiver.receive(&mut input.as_slice()), Ok(None));
        assert_eq!(receiver.groups.capacity(), RESERVE_MAX);
    }

    #[test]
    fn frames_wait_up_to_so_many_bytes_and_none_is_too_long_for_that() {
        let (mut sender, mebibyte) = (Sender::new(CREDIT), Bytes::from(vec![0; 1 << 20]));
        for (mebibytes, kept) in [(4, 16), (100, 2), (0, 65_536)] {
            assert_eq!((0..2 * kept).filter(|_| sender.send(vec![mebibyte.clone(); mebibytes])).count(), kept);
            // Its credit comes back with its last part.
            while sender.take(PART_BYTES, &mut Vec::new()).is_some() {}
        }
        (0..2 * WAITING_MAX).for_each(|_| sender.send_ahead(BEAT, Vec::new()));
        assert_eq!(arriving(&mut sender, (PART_BYTES, 1), Vec::new()).len(), WAITING_MAX);
    }
}
