//! What members of groups tell each other, as values and as bytes. A frame is any number of letters, of any groups.
//!
//! ```text
//! letter: log u64, from u64, to u64, term u64, kind u8, flags u8, length u32, so many bytes
//! ```

use bytes::{Buf, Bytes};

use super::member::{Member, Role};
use super::work::Pieces;
use crate::log::{LogId, Position};
use crate::model::narrow::narrow;

/// Bytes before the body.
const FRONT: usize = 38;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Letter {
    pub(super) log: LogId,
    pub(super) from: Member,
    pub(super) to: Member,
    pub(super) term: u64,
    /// What the receiver is, as the sender knows it.
    pub(super) role: Role,
    pub(super) message: Message,
}

/// Where the leader's log goes on behind what the receiver has of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Joint {
    /// The last proposal that both have.
    pub(super) after: u64,
    /// The term of the next one.
    pub(super) next_term: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Message {
    /// Proposals that follow another. None are a question: do you have that one?
    Append {
        previous: Position,
        commit: u64,
        /// One piece where they were read; where they are sent, as they lie.
        proposals: Vec<Bytes>,
    },
    /// All up to there is on the disk, and as the leader has it.
    Appended {
        matched: u64,
        commit: u64,
    },
    /// The one before is not there; perhaps the leader has this one.
    Rejected {
        last: Position,
        commit: u64,
    },
    /// Would you vote for me in that term?
    Poll {
        last: Position,
    },
    Polled {
        granted: bool,
    },
    Ask {
        last: Position,
    },
    Voted {
        granted: bool,
    },
    /// Your term is over.
    Stale,
    /// Entries as records, in pieces numbered as they were asked for. Piece 0 is a question, what do you have? In place
    /// of records it has the highest piece that was sent.
    Entries {
        joint: Joint,
        piece: u64,
        records: Bytes,
    },
    /// The next piece that is wanted; the first one with what the member has.
    Wanted {
        piece: u64,
        next: Bytes,
    },
    /// What the logs are now, for whoever has all pieces before this one.
    Outcome {
        joint: Joint,
        piece: u64,
        outcome: Bytes,
    },
    /// Take over.
    Campaign,
    /// I should be a voter, and know nothing.
    Unknown,
}

impl Letter {
    pub(super) fn put(&self, frame: &mut Pieces) {
        let out = &mut frame.tail;
        let (kind, numbers, bytes) = self.message.parts();
        let is_learner = self.role != Role::Voter;
        for number in [self.log.0, self.from.number(), self.to.number(), self.term] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&[kind, u8::from(is_learner)]);
        let length = numbers.len() * 8 + bytes.iter().map(Bytes::len).sum::<usize>();
        let length: u32 = narrow(length, "what a turn has for a group is below 4 GiB");
        out.extend_from_slice(&length.to_le_bytes());
        numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
        bytes.iter().for_each(|bytes| frame.add(bytes));
    }

    /// Takes the first letter off a frame; none when there is no whole and good one.
    pub(super) fn take(frame: &mut Bytes) -> Option<Self> {
        if frame.len() < FRONT {
            return None;
        }
        let log = LogId(frame.get_u64_le());
        let (from, to) = (Member::from_number(frame.get_u64_le())?, Member::from_number(frame.get_u64_le())?);
        let (term, kind, flags, length) = (frame.get_u64_le(), frame.get_u8(), frame.get_u8(), frame.get_u32_le());
        if frame.len() < length as usize {
            return None;
        }
        let message = Message::read(kind, frame.split_to(length as usize))?;
        let role = if flags & 1 == 0 { Role::Voter } else { Role::Learner };
        Some(Self { log, from, to, term, role, message })
    }
}

impl Message {
    fn parts(&self) -> (u8, Vec<u64>, Vec<Bytes>) {
        let none = Vec::new();
        match self {
            Self::Append { previous, commit, proposals } => {
                (1, vec![previous.term, previous.index, *commit], proposals.clone())
            }
            Self::Appended { matched, commit } => (2, vec![*matched, *commit], none),
            Self::Rejected { last, commit } => (3, vec![last.term, last.index, *commit], none),
            Self::Poll { last } => (4, vec![last.term, last.index], none),
            Self::Polled { granted } => (5, vec![u64::from(*granted)], none),
            Self::Ask { last } => (6, vec![last.term, last.index], none),
            Self::Voted { granted } => (7, vec![u64::from(*granted)], none),
            Self::Stale => (8, Vec::new(), none),
            Self::Entries { joint, piece, records } => {
                (9, vec![joint.after, joint.next_term, *piece], vec![records.clone()])
            }
            Self::Wanted { piece, next } => (10, vec![*piece], vec![next.clone()]),
            Self::Outcome { joint, piece, outcome } => {
                (11, vec![joint.after, joint.next_term, *piece], vec![outcome.clone()])
            }
            Self::Campaign => (12, Vec::new(), none),
            Self::Unknown => (13, Vec::new(), none),
        }
    }

    fn read(kind: u8, mut bytes: Bytes) -> Option<Self> {
        let position = |bytes: &mut Bytes| Some(Position { term: number(bytes)?, index: number(bytes)? });
        let joint = |bytes: &mut Bytes| Some(Joint { after: number(bytes)?, next_term: number(bytes)? });
        let rest = &mut bytes;
        Some(match kind {
            1 => Self::Append { previous: position(rest)?, commit: number(rest)?, proposals: vec![rest.clone()] },
            2 => Self::Appended { matched: number(rest)?, commit: number(rest)? },
            3 => Self::Rejected { last: position(rest)?, commit: number(rest)? },
            4 => Self::Poll { last: position(rest)? },
            5 => Self::Polled { granted: number(rest)? == 1 },
            6 => Self::Ask { last: position(rest)? },
            7 => Self::Voted { granted: number(rest)? == 1 },
            8 => Self::Stale,
            9 => Self::Entries { joint: joint(rest)?, piece: number(rest)?, records: rest.clone() },
            10 => Self::Wanted { piece: number(rest)?, next: rest.clone() },
            11 => Self::Outcome { joint: joint(rest)?, piece: number(rest)?, outcome: rest.clone() },
            12 => Self::Campaign,
            13 => Self::Unknown,
            _ => return None,
        })
    }
}

fn number(bytes: &mut Bytes) -> Option<u64> {
    (bytes.len() >= 8).then(|| bytes.get_u64_le())
}
