//! Publishes of one channel that are not confirmed to their client: what the next node that leads gets once more.

use std::collections::VecDeque;

use crate::model::ids::Timestamp;
use crate::model::request::PublishRequest;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Publishes {
    /// The number of the first.
    first: u64,
    /// With when it was sent first. None is confirmed; the first never is.
    window: VecDeque<Place>,
    /// See [`Self::uncommitted`].
    uncommitted: usize,
}

type Place = Option<(Timestamp, PublishRequest)>;

impl Publishes {
    /// Keeps a publish with its number, which is one more than that of the last; bytes that it takes.
    pub(super) fn keep(&mut self, publish: &PublishRequest, sequence: u64, now: Timestamp) -> usize {
        if self.window.is_empty() {
            self.first = sequence;
        }
        assert_eq!(self.first + self.window.len() as u64, sequence, "a channel's publishes are numbered in order");
        self.window.push_back(Some((now, publish.clone())));
        if publish.transactional {
            self.uncommitted += size_of_kept(publish);
        }
        cost_of(publish)
    }

    /// Bytes of those that were published since the last commit or rollback.
    pub(super) fn uncommitted(&self) -> usize {
        self.uncommitted
    }

    /// Drops those that are confirmed, or refused for good; bytes that they took.
    pub(super) fn drop_all(&mut self, first: u64, last: u64) -> usize {
        let mut bytes = 0;
        for sequence in first.max(self.first)..=last {
            let place = usize::try_from(sequence - self.first).ok().and_then(|at| self.window.get_mut(at));
            let Some(place) = place else { break };
            bytes += place.take().map_or(0, |(_, publish)| cost_of(&publish));
        }
        while let Some(None) = self.window.front() {
            self.window.pop_front();
            self.first += 1;
        }
        bytes
    }

    /// The same with all of them.
    pub(super) fn clear(&mut self) -> usize {
        let bytes = self.iter().map(cost_of).sum();
        (self.window, self.uncommitted) = (VecDeque::new(), 0);
        bytes
    }

    /// Its client has got it back, and is not to get it back again from the next node that leads.
    pub(super) fn note_returned(&mut self, sequence: u64) {
        let at = sequence.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if let Some(Some((_, publish))) = at.and_then(|at| self.window.get_mut(at)) {
            publish.mandatory = false;
        }
    }

    /// Gives back the room that they have needed once.
    pub(super) fn trim(&mut self) {
        self.window.shrink_to(2 * self.window.len());
    }

    /// Whether they are those of a transaction, and no node has said that it is committed.
    pub(super) fn are_transactional(&self) -> bool {
        self.iter().next().is_some_and(|publish| publish.transactional)
    }

    /// They count as sent now: those of a transaction reach no queue before its commit.
    pub(super) fn note_sent(&mut self, now: Timestamp) {
        self.window.iter_mut().flatten().for_each(|(at, _)| *at = now);
    }

    /// Their transaction is committed: those that are sent again have no commit behind them. Bytes that they take more from now on.
    pub(super) fn note_committed(&mut self) -> usize {
        self.uncommitted = 0;
        let mut bytes = 0;
        for (_, publish) in self.window.iter_mut().flatten().filter(|(_, publish)| publish.transactional) {
            publish.transactional = false;
            bytes += cost_of(publish);
        }
        bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PublishRequest> {
        self.window.iter().flatten().map(|(_, publish)| publish)
    }

    /// The number of the latest, unless all are confirmed.
    pub(super) fn last(&self) -> Option<u64> {
        self.window.len().checked_sub(1).map(|others| self.first + others as u64)
    }

    /// Whether one with this number or a lower one is not confirmed.
    pub(super) fn has_up_to(&self, sequence: u64) -> bool {
        !self.window.is_empty() && self.first <= sequence
    }

    /// When the oldest was sent first.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.window.iter().flatten().map(|(at, _)| *at).next()
    }
}

/// Bytes of room that a publish takes until it is confirmed. None in a transaction: a client that waited for room there would wait for
/// its own commit. The node that leads has the limit of those.
fn cost_of(publish: &PublishRequest) -> usize {
    if publish.transactional { 0 } else { size_of_kept(publish) }
}

fn size_of_kept(publish: &PublishRequest) -> usize {
    publish.message.cost() + size_of::<Place>()
}
