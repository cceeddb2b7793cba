//! Readers that take turns: of those with one name, one at a time gets messages. Of a super stream's partitions each has another one
//! of them, as far as there are enough.

use std::sync::Arc;

use super::reader::{Pace, Reader, Turn};
use crate::model::ids::{ConnectionId, ConsumerId, Timestamp};
use crate::model::stream::{Handle, StreamEvent};

/// Milliseconds that a reader has to answer that it is, or is not any more, the one that gets messages.
const ANSWER_MS: u64 = 60_000;

/// Sees to it that the right member of a group is the active one. Whoever begins or ends is told, and answers.
pub(super) fn arrange(
    readers: &mut [Reader],
    name: &Arc<str>,
    now: Timestamp,
    told: &mut Vec<(ConnectionId, StreamEvent)>,
) {
    let members: Vec<(usize, Turn, Option<usize>)> = readers
        .iter()
        .enumerate()
        .filter_map(|(place, reader)| reader.group().map(|(group, turn)| (place, group, turn)))
        .filter(|(_, group, _)| group.name == *name)
        .map(|(place, group, turn)| (place, turn, group.partition))
        .collect();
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
    match turn {
        Turn::Beginning(_) => *turn = Turn::Active,
        Turn::Ending(_) => *turn = Turn::Waiting,
        Turn::Waiting | Turn::Active => return None,
    }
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
