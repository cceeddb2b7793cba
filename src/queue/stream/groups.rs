//! Readers that take turns: of those with one name, one at a time gets messages. Of a super stream's partitions each has another one
//! of them, as far as there are enough.

use std::sync::Arc;

use super::reader::{Pace, Reader};
use crate::model::ids::{ConnectionId, ConsumerId, Timestamp};
use crate::model::stream::{GroupMember, Handle, StreamEvent, Turn};

/// Milliseconds that a reader has to answer that it is, or is not any more, the one that gets messages.
const ANSWER_MS: u64 = 60_000;

/// Sees to it that the right member of a group is the active one. Whoever begins or ends is told, and answers.
pub(super) fn arrange(
    readers: &mut [Reader],
    name: &Arc<str>,
    now: Timestamp,
    told: &mut Vec<(ConnectionId, StreamEvent)>,
) {
    let mut members: Vec<_> = members(readers, name).collect();
    members.sort_by_key(|(_, group, _)| group.joined);
    let members: Vec<_> = members.into_iter().map(|(place, group, turn)| (place, turn, group.partition)).collect();
    let Some((_, _, partition)) = members.first() else { return };
    let (wanted, ..) = members[partition.unwrap_or(0) % members.len()];
    // Whoever was told something answers first.
    if members.iter().any(|(_, turn, _)| matches!(turn, Turn::Beginning(_) | Turn::Ending(_))) {
        return;
    }
    match members.iter().find(|(_, turn, _)| *turn != Turn::Waiting) {
        Some((active, ..)) if *active == wanted => {}
        Some((active, ..)) => tell(&mut readers[*active], Turn::Ending(now), told),
        None => tell(&mut readers[wanted], Turn::Beginning(now), told),
    }
}

/// With their places among all readers.
fn members<'a>(readers: &'a [Reader], name: &'a str) -> impl Iterator<Item = (usize, &'a GroupMember, Turn)> {
    let all = readers.iter().enumerate();
    let all = all.filter_map(|(place, reader)| reader.group().map(|(group, turn)| (place, group, turn)));
    all.filter(move |(_, group, _)| *group.name == *name)
}

/// The [`GroupMember::joined`] of a new member: behind all others, whatever clocks have said.
pub(super) fn joining(readers: &[Reader], name: &str, now: Timestamp) -> Timestamp {
    members(readers, name).map(|(_, group, _)| group.joined.plus(1)).fold(now, Timestamp::max)
}

/// A member takes itself for the active one: it has answered so, or comes back so from another leader. It is told to end if it is late,
/// and another one has the turn by now.
pub(super) fn resolve_conflict(
    readers: &mut [Reader],
    place: usize,
    now: Timestamp,
    told: &mut Vec<(ConnectionId, StreamEvent)>,
) {
    let Some((group, Turn::Active)) = readers[place].group() else { return };
    let is_rival = |(other, _, turn)| other != place && matches!(turn, Turn::Active | Turn::Beginning(_));
    if members(readers, &group.name).any(is_rival) {
        tell(&mut readers[place], Turn::Ending(now), told);
    }
}

fn tell(reader: &mut Reader, next: Turn, told: &mut Vec<(ConnectionId, StreamEvent)>) {
    if let Pace::Chunks { subscription, turn, .. } = &mut reader.pace {
        *turn = next;
        let is_active = matches!(next, Turn::Beginning(_));
        told.push((reader.id.connection, StreamEvent::Activity { subscription: *subscription, is_active }));
    }
}

/// A reader has answered. Its group, if it is to be arranged anew.
pub(super) fn acknowledge(reader: &mut Reader) -> Option<Arc<str>> {
    let Pace::Chunks { turn, group: Some(group), .. } = &mut reader.pace else { return None };
    *turn = turn.acknowledged()?;
    Some(Arc::clone(&group.name))
}

/// Readers that have not answered in time, as their connections are to hear.
pub(super) fn overdue(readers: &[Reader], now: Timestamp) -> Vec<(ConsumerId, Handle)> {
    let is_due = |since: Timestamp| since.plus(ANSWER_MS) <= now;
    let late = readers.iter().filter_map(|reader| match &reader.pace {
        Pace::Chunks { subscription, turn: Turn::Beginning(since) | Turn::Ending(since), .. } if is_due(*since) => {
            Some((reader.id, *subscription))
        }
        _ => None,
    });
    late.collect()
}

/// When the first of them is.
pub(super) fn next_deadline(readers: &[Reader]) -> Option<Timestamp> {
    let since = readers.iter().filter_map(|reader| match &reader.pace {
        Pace::Chunks { turn: Turn::Beginning(since) | Turn::Ending(since), .. } => Some(*since),
        _ => None,
    });
    since.min().map(|since| since.plus(ANSWER_MS))
}
