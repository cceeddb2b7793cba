//! A connection as the node sees it that passes it on to the one that leads. Bytes go through as they are, but for two frames that
//! no client sees: a referral, which has this node read chunks from its own replica, and the progress that it answers with.
//!
//! ```text
//! referral: subscription u8 | serial u32 | stream u64 | version of Deliver u16 | from u64 | to u64 | credit u16
//!           | match unfiltered u8 | values
//! progress: subscription u8 | serial u32 | next u64 | last u64 | deliveries u16 | messages u64 | bytes u64
//! ```

use super::wire::{Fields, RESPONSE, frame, key, put_count, put_delivery};
use crate::model::ids::QueueId;
use crate::model::output::Output;
use crate::model::stream::{ChunkDelivery, Progress, Referral};

/// Bytes of a frame's length.
const LENGTH: usize = 4;

/// A referral with all that it takes to deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Errand {
    /// The client's number of its reader.
    pub subscription: u8,
    /// The connection's number of it, which is never used again.
    pub serial: u32,
    pub stream: QueueId,
    /// Of `Deliver`, as the client reads it.
    pub version: u16,
    pub referral: Referral,
}

impl Errand {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let Referral { from, to, credit, values, match_unfiltered, last_chunk } = &self.referral;
        frame(out, key::REFERRAL, 1, |out| {
            out.push(self.subscription);
            out.extend_from_slice(&self.serial.to_be_bytes());
            out.extend_from_slice(&self.stream.0.to_be_bytes());
            out.extend_from_slice(&self.version.to_be_bytes());
            out.extend_from_slice(&from.to_be_bytes());
            out.extend_from_slice(&to.to_be_bytes());
            out.extend_from_slice(&credit.to_be_bytes());
            out.push((*match_unfiltered).into());
            put_count(out, values.len());
            for value in values {
                put_count(out, value.len());
                out.extend_from_slice(value);
            }
            out.extend_from_slice(&last_chunk.to_be_bytes());
        });
    }

    fn read(mut fields: Fields<'_>) -> Option<Self> {
        let (_key, _version) = (fields.short()?, fields.short()?);
        let (subscription, serial) = (fields.octet()?, fields.long()?);
        let (stream, version) = (QueueId(fields.long_long()?), fields.short()?);
        let (from, to, credit) = (fields.long_long()?, fields.long_long()?, fields.short()?);
        let match_unfiltered = fields.octet()? != 0;
        let values = fields.array(|fields| fields.bytes().map(<[u8]>::to_vec))?;
        let last_chunk = fields.long_long().unwrap_or_default();
        let referral = Referral { from, to, credit, values, match_unfiltered, last_chunk };
        Some(Self { subscription, serial, stream, version, referral })
    }

    /// Appends a chunk for the client.
    pub fn deliver(&self, output: &mut Output, chunk: &ChunkDelivery) {
        put_delivery(output, self.subscription, self.version, chunk);
    }

    /// The frame that tells the node that leads how far this one has come.
    #[must_use]
    pub fn answer(&self, progress: &Progress) -> Vec<u8> {
        let mut answer = Vec::new();
        frame(&mut answer, key::REFERRAL | RESPONSE, 1, |out| {
            out.push(self.subscription);
            out.extend_from_slice(&self.serial.to_be_bytes());
            out.extend_from_slice(&progress.next.to_be_bytes());
            out.extend_from_slice(&progress.last.to_be_bytes());
            out.extend_from_slice(&progress.deliveries.to_be_bytes());
            out.extend_from_slice(&progress.messages.to_be_bytes());
            out.extend_from_slice(&progress.bytes.to_be_bytes());
        });
        answer
    }
}

/// What [`Errand::answer`] has written behind the version: the subscription, its serial and the progress.
pub(super) fn read_answer(mut fields: Fields<'_>) -> Option<(u8, u32, Progress)> {
    let (subscription, serial) = (fields.octet()?, fields.long()?);
    let (next, last, deliveries) = (fields.long_long()?, fields.long_long()?, fields.short()?);
    let (messages, bytes) = (fields.long_long()?, fields.long_long()?);
    Some((subscription, serial, Progress { next, last, deliveries, messages, bytes }))
}

/// What the node that leads has sent, piece by piece.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    /// So many bytes are for the client.
    Passing(usize),
    /// So many are for this node.
    Errand(usize, Errand),
    /// It takes more bytes to say.
    Unfinished,
    /// A referral is none.
    Unreadable,
}

/// Finds the referrals among the frames of the node that leads.
#[derive(Debug, Default)]
pub struct Downstream {
    /// Bytes of a frame for the client that have not come yet.
    missing: usize,
    has_opened: bool,
}

impl Downstream {
    /// Whether the answer to `Open` has passed since the last call: only who has logged in gets one.
    pub fn take_opened(&mut self) -> bool {
        std::mem::take(&mut self.has_opened)
    }

    /// What the input begins with. That is to be taken off before the next call.
    pub fn next(&mut self, input: &[u8]) -> Piece {
        let mut passing = 0;
        loop {
            let there = self.missing.min(input.len() - passing);
            (passing, self.missing) = (passing + there, self.missing - there);
            let mut fields = Fields(&input[passing..]);
            match (fields.long().map(|length| length as usize), fields.short()) {
                (Some(length), Some(key)) if key != key::REFERRAL => {
                    self.missing = LENGTH + length;
                    self.has_opened |= key == key::OPEN | RESPONSE;
                }
                _ if passing > 0 => return Piece::Passing(passing),
                (Some(length), Some(_)) if input.len() >= LENGTH + length => {
                    let errand = Errand::read(Fields(&input[LENGTH..LENGTH + length]));
                    return errand.map_or(Piece::Unreadable, |errand| Piece::Errand(LENGTH + length, errand));
                }
                _ => return Piece::Unfinished,
            }
        }
    }
}

/// Knows where the frames of a client end: only there an answer can go between them.
#[derive(Debug, Default)]
pub struct Upstream {
    /// The bytes of a length that have come, and how many they are.
    length: (usize, usize),
    /// Bytes of a frame that have not come yet.
    missing: usize,
}

impl Upstream {
    /// Whether what was passed on so far ends with a frame.
    #[must_use]
    pub fn is_between_frames(&self) -> bool {
        self.missing == 0 && self.length.1 == 0
    }

    /// How many bytes of the input are passed on now: up to the end of the last frame that ends in it, or else all.
    pub fn pass(&mut self, input: &[u8]) -> usize {
        let (mut at, mut end) = (0, None);
        while at < input.len() {
            if self.missing > 0 {
                let there = self.missing.min(input.len() - at);
                (at, self.missing) = (at + there, self.missing - there);
            } else {
                self.length = (self.length.0 << 8 | usize::from(input[at]), self.length.1 + 1);
                at += 1;
                if self.length.1 == LENGTH {
                    self.missing = std::mem::take(&mut self.length).0;
                }
            }
            end = self.is_between_frames().then_some(at).or(end);
        }
        end.inspect(|_| *self = Self::default()).unwrap_or(at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn errand(serial: u32) -> Errand {
        let values = vec![b"north".to_vec(), Vec::new()];
        let referral = Referral { from: 3, to: 9, credit: 2, values, match_unfiltered: true, last_chunk: 12 };
        Errand { subscription: 7, serial, stream: QueueId(5), version: 2, referral }
    }

    /// A frame for the client that is full of what referrals begin with.
    fn other(length: usize) -> Vec<u8> {
        let (mut bytes, mut decoy) = (Vec::new(), Vec::new());
        errand(0).put(&mut decoy);
        frame(&mut bytes, key::DELIVER, 1, |out| out.extend(decoy.iter().cycle().take(length)));
        bytes
    }

    proptest! {
        #[test]
        fn referrals_are_taken_out_however_the_bytes_come(
            frames in vec(proptest::option::of(0usize..200), 0..12),
            step in 1usize..300,
        ) {
            let (mut sent, mut for_client, mut errands) = (Vec::new(), Vec::new(), Vec::new());
            for (serial, length) in (0..).zip(frames) {
                match length {
                    Some(length) => [&mut sent, &mut for_client].into_iter().for_each(|all| all.extend(other(length))),
                    None => {
                        errand(serial).put(&mut sent);
                        errands.push((for_client.len(), errand(serial)));
                    }
                }
            }
            let (mut downstream, mut held, mut passed, mut found) = (Downstream::default(), Vec::new(), Vec::new(), Vec::new());
            for input in sent.chunks(step) {
                held.extend_from_slice(input);
                loop {
                    match downstream.next(&held) {
                        Piece::Passing(length) => passed.extend(held.drain(..length)),
                        Piece::Errand(length, errand) => {
                            held.drain(..length);
                            found.push((passed.len(), errand));
                        }
                        Piece::Unfinished => break,
                        Piece::Unreadable => prop_assert!(false),
                    }
                }
            }
            prop_assert_eq!((passed, found, held), (for_client, errands, Vec::new()));
        }

        #[test]
        fn answers_go_between_frames_and_wait_for_no_later_one(lengths in vec(0usize..200, 0..12), step in 1usize..300) {
            let (mut sent, mut ends) = (Vec::new(), vec![0]);
            for length in lengths {
                sent.extend(other(length));
                ends.push(sent.len());
            }
            let (mut upstream, mut at) = (Upstream::default(), 0);
            for mut input in sent.chunks(step) {
                while !input.is_empty() {
                    let has_end = ends.iter().any(|end| (at + 1..=at + input.len()).contains(end));
                    let length = upstream.pass(input);
                    (at, input) = (at + length, &input[length..]);
                    prop_assert_eq!((upstream.is_between_frames(), ends.contains(&at)), (has_end, has_end));
                }
            }
        }
    }

    #[test]
    fn progress_comes_back_as_it_was() {
        let progress = Progress { next: 9, last: 6, deliveries: 2, messages: 4, bytes: 100 };
        assert_eq!(read_answer(Fields(&errand(4).answer(&progress)[8..])), Some((7, 4, progress)));
    }
}
