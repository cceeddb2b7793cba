//! Readers that take turns: of those with one name, one at a time gets messages. Of a super stream's partitions each has another one
//! of them, as far as there are enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::reader::{Pace, Reader};
use crate::model::ids::{ConsumerId, Timestamp};
use crate::model::stream::{Handle, Turn};

/// Milliseconds that a reader has to answer that it is, or is not any more, the one that gets messages.
const ANSWER_MS: u64 = 60_000;

/// A reader as its group knows it; ordered as members line up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    joined: Timestamp,
    pub(super) arrival: u64,
    pub(super) id: ConsumerId,
    partition: usize,
}

#[derive(Debug, Default)]
struct Group {
    /// Never empty.
    line: BTreeSet<Member>,
    /// Those of them that do not wait: one, unless some have come back late from another leader.
    turns: Vec<(Member, Turn)>,
}

/// All groups of a stream. A reader is removed as it was inserted.
#[derive(Debug, Default)]
pub(super) struct Groups {
    by_name: BTreeMap<Arc<str>, Group>,
    /// Who has to answer, by when.
    asked: BTreeMap<(Timestamp, u64), (ConsumerId, Handle)>,
}

impl Groups {
    pub(super) fn insert(&mut self, reader: &Reader) {
        let Some((name, member, turn)) = membership(reader) else { return };
        let group = self.by_name.entry(Arc::clone(name)).or_default();
        group.line.insert(member);
        if turn != Turn::Waiting {
            group.turns.reserve_exact(1);
            group.turns.push((member, turn));
        }
        if let (Some(due), Pace::Chunks { subscription, .. }) = (deadline(turn), &reader.pace) {
            self.asked.insert((due, member.arrival), (member.id, *subscription));
        }
    }

    pub(super) fn remove(&mut self, reader: &Reader) {
        let Some((name, member, turn)) = membership(reader) else { return };
        let group = self.by_name.get_mut(name).expect("a member has its group");
        group.line.remove(&member);
        group.turns.retain(|(other, _)| *other != member);
        if group.line.is_empty() {
            self.by_name.remove(name);
        }
        if let Some(due) = deadline(turn) {
            self.asked.remove(&(due, member.arrival));
        }
    }

    /// Who is to begin or to end, so that the right member of a group is the active one.
    pub(super) fn next_change(&self, name: &str, now: Timestamp) -> Option<(Member, Turn)> {
        let Group { line, turns } = self.by_name.get(name)?;
        // Whoever was told something answers first.
        if turns.iter().any(|(_, turn)| *turn != Turn::Active) {
            return None;
        }
        let wanted = *line.iter().nth(line.first()?.partition % line.len())?;
        match turns.iter().map(|(member, _)| *member).min() {
            Some(active) => (active != wanted).then_some((active, Turn::Ending(now))),
            None => Some((wanted, Turn::Beginning(now))),
        }
    }

    /// When a new member has joined: behind all others, whatever clocks have said.
    pub(super) fn joining(&self, name: &str, now: Timestamp) -> Timestamp {
        let last = self.by_name.get(name).and_then(|group| group.line.last());
        last.map_or(now, |last| last.joined.plus(1).max(now))
    }

    /// Whether a reader takes itself for the active one, and another one has the turn by now.
    pub(super) fn has_rival(&self, reader: &Reader) -> bool {
        let Some((name, member, Turn::Active)) = membership(reader) else { return false };
        let mut turns = self.by_name[name].turns.iter();
        turns.any(|(other, turn)| *other != member && matches!(turn, Turn::Active | Turn::Beginning(_)))
    }

    /// Readers that have not answered in time, as their connections are to hear.
    pub(super) fn overdue(&self, now: Timestamp) -> Vec<(ConsumerId, Handle)> {
        self.asked.range(..=(now, u64::MAX)).map(|(_, late)| *late).collect()
    }

    /// When the first of them is.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        self.asked.keys().next().map(|(due, _)| *due)
    }
}

fn membership(reader: &Reader) -> Option<(&Arc<str>, Member, Turn)> {
    let (group, turn) = reader.group()?;
    let partition = group.partition.unwrap_or(0);
    Some((&group.name, Member { joined: group.joined, arrival: reader.arrival, id: reader.id, partition }, turn))
}

fn deadline(turn: Turn) -> Option<Timestamp> {
    match turn {
        Turn::Beginning(since) | Turn::Ending(since) => Some(since.plus(ANSWER_MS)),
        Turn::Waiting | Turn::Active => None,
    }
}
