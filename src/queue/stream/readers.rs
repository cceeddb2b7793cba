//! The readers of a stream, in the order in which they came. Each acknowledgement and each credit looks for one of them.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use super::reader::Reader;
use crate::model::ids::ConsumerId;

/// See the module's documentation. Whoever has them as a slice leaves their order and their ids alone.
#[derive(Debug, Default)]
pub(super) struct Readers {
    readers: Vec<Reader>,
    /// A number for each, ascending.
    arrivals: Vec<u64>,
    by_id: BTreeSet<(ConsumerId, u64)>,
}

impl Readers {
    pub(super) fn push(&mut self, reader: Reader) {
        let arrival = self.arrivals.last().map_or(0, |last| last + 1);
        self.by_id.insert((reader.id, arrival));
        self.arrivals.push(arrival);
        self.readers.push(reader);
    }

    /// Where the first with this id is.
    pub(super) fn place_of(&self, id: ConsumerId) -> Option<usize> {
        let (_, arrival) = self.by_id.range((id, 0)..).next().filter(|(found, _)| *found == id)?;
        Some(self.arrivals.binary_search(arrival).expect("who is known by id is there"))
    }

    pub(super) fn remove(&mut self, place: usize) {
        self.by_id.remove(&(self.readers.remove(place).id, self.arrivals.remove(place)));
    }

    /// Removes those with such ids.
    pub(super) fn remove_all(&mut self, is_such: impl Fn(ConsumerId) -> bool) {
        let mut ids = self.readers.iter().map(|reader| reader.id);
        self.arrivals.retain(|arrival| {
            let id = ids.next().expect("each has its arrival");
            !(is_such(id) && self.by_id.remove(&(id, *arrival)))
        });
        self.readers.retain(|reader| !is_such(reader.id));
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
