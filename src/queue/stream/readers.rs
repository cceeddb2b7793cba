//! The readers of a stream. One is added, found and removed without a walk through the others.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut, RangeInclusive};

use super::groups::Groups;
use super::reader::{Pace, Reader};
use crate::model::ids::ConsumerId;
use crate::model::stream::Turn;

/// See the module's documentation. Whoever has them as a slice leaves alone their order, ids and turns, and whether they are cancelled.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// In no order.
    readers: Vec<Reader>,
    /// By id and [`Reader::arrival`].
    places: BTreeMap<(ConsumerId, u64), usize>,
    arrivals: u64,
    cancelled: usize,
    groups: Groups,
}

impl Readers {
    /// Returns its place, which holds until one is removed.
    pub(super) fn push(&mut self, mut reader: Reader) -> usize {
        let place = self.readers.len();
        self.arrivals += 1;
        reader.arrival = self.arrivals;
        self.places.insert((reader.id, reader.arrival), place);
        self.groups.insert(&reader);
        self.readers.push(reader);
        place
    }

    /// Where the first with this id is.
    pub(super) fn place_of(&self, id: ConsumerId) -> Option<usize> {
        self.places.range((id, 0)..).next().filter(|((found, _), _)| *found == id).map(|(_, place)| *place)
    }

    /// Where one is that is known to be there.
    pub(super) fn place_by_arrival(&self, id: ConsumerId, arrival: u64) -> usize {
        self.places[&(id, arrival)]
    }

    /// The ids that are in a range.
    pub(super) fn ids(&self, range: &RangeInclusive<ConsumerId>) -> impl Iterator<Item = ConsumerId> {
        self.places.range((*range.start(), 0)..=(*range.end(), u64::MAX)).map(|((id, _), _)| *id)
    }

    pub(super) fn remove(&mut self, place: usize) -> Reader {
        let reader = self.readers.swap_remove(place);
        self.places.remove(&(reader.id, reader.arrival));
        if let Some(moved) = self.readers.get(place) {
            self.places.insert((moved.id, moved.arrival), place);
        }
        self.groups.remove(&reader);
        self.cancelled -= usize::from(reader.is_cancelled);
        reader
    }

    /// See [`Reader::cancel`].
    pub(super) fn cancel(&mut self, place: usize) {
        let reader = &mut self.readers[place];
        self.groups.remove(reader);
        self.cancelled += usize::from(!reader.is_cancelled);
        reader.cancel();
    }

    /// How many are not cancelled.
    pub(super) fn consumers(&self) -> usize {
        self.readers.len() - self.cancelled
    }

    /// Of a member of a group.
    pub(super) fn set_turn(&mut self, place: usize, next: Turn) {
        let reader = &mut self.readers[place];
        self.groups.remove(reader);
        let Pace::Chunks { turn, .. } = &mut reader.pace else { unreachable!("members take chunks") };
        *turn = next;
        self.groups.insert(reader);
    }

    pub(super) fn groups(&self) -> &Groups {
        &self.groups
    }
}

impl Deref for Readers {
    type Target = [Reader];

    fn deref(&self) -> &[Reader] {
        &self.readers
    }
}

impl DerefMut for Readers {
    fn deref_mut(&mut self) -> &mut [Reader] {
        &mut self.readers
    }
}
