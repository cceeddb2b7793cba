//! The leader's side of `catching_up`: pieces that follow each other from what a member has said it has. The next one is read while those
//! before it cross the network and are written: one after the other, they are slower than clients whose messages go all three ways at once.

use std::collections::VecDeque;

use super::leader::FLYING_MAX;
use crate::log::NextEntries;

/// Pieces on their way, at most, however small they are.
const PIECES_MAX: usize = 16;
/// Bytes that cross in a beat, at least: 10 Mbit/s.
const RATE_MIN: u64 = 128 << 10;

#[derive(Clone, Debug)]
pub(super) struct Filling {
    /// What the member lacks when it has all pieces.
    next: NextEntries,
    /// The number of the next one.
    piece: u64,
    /// Bytes of the last ones, which it has not answered.
    flying: VecDeque<u64>,
}

impl Filling {
    pub(super) fn new(next: NextEntries, piece: u64) -> Self {
        Self { next, piece, flying: VecDeque::new() }
    }

    pub(super) fn next(&self) -> &NextEntries {
        &self.next
    }

    pub(super) fn piece(&self) -> u64 {
        self.piece
    }

    /// The next piece is on its way.
    pub(super) fn note_sent(&mut self, bytes: usize, next: NextEntries) {
        (self.next, self.piece) = (next, self.piece + 1);
        self.flying.push_back(bytes as u64);
    }

    /// The member has all pieces before this one. Whether that is news.
    pub(super) fn note_wanted(&mut self, piece: u64) -> bool {
        let Some(unanswered) = self.piece.checked_sub(piece) else { return false };
        let answered = (self.flying.len() as u64).saturating_sub(unanswered);
        self.flying.drain(..answered as usize);
        answered > 0
    }

    /// Beats that the piece may take to cross which is to be answered next.
    pub(super) fn crossing(&self) -> u64 {
        self.flying.front().map_or(0, |bytes| bytes / RATE_MIN)
    }

    /// Whether the next piece is to be read.
    pub(super) fn has_room(&self) -> bool {
        let most = if self.next.takes_series() { PIECES_MAX } else { 1 };
        self.flying.len() < most && self.flying.iter().sum::<u64>() < FLYING_MAX
    }
}
