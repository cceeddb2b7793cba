//! The lanes of a queue, by priority. Only those with messages take memory, and the one that was emptied last: nothing is counted for the
//! 32 priorities of a quorum queue, and a few messages through a fanout exchange use them all in every queue.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use super::{Backlog, Lane};

static EMPTY: Lane = Lane { returned: BTreeMap::new(), backlog: Backlog::EMPTY };

/// See the module's documentation. A lane that is not there reads as an empty one, and is made by indexing it for a change.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    lanes: Vec<Option<Box<Lane>>>,
    emptied: usize,
}

impl Lanes {
    /// One more than the highest priority that was used.
    pub(super) fn len(&self) -> usize {
        self.lanes.len()
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> Option<&Lane> {
        self.lanes.get(at)?.as_deref()
    }

    pub(super) fn get_mut(&mut self, at: usize) -> Option<&mut Lane> {
        self.lanes.get_mut(at)?.as_deref_mut()
    }

    /// All of them, from priority 0.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Lane> + ExactSizeIterator {
        self.lanes.iter().map(|lane| lane.as_deref().unwrap_or(&EMPTY))
    }

    /// Those that are there, with their priorities.
    pub(super) fn present(&mut self) -> impl DoubleEndedIterator<Item = (u8, &mut Lane)> {
        (0..=u8::MAX).zip(&mut self.lanes).filter_map(|(number, lane)| Some((number, lane.as_deref_mut()?)))
    }

    /// This lane has become empty, and keeps its room in place of the one before.
    #[inline]
    pub(super) fn note_emptied(&mut self, at: usize) {
        let before = std::mem::replace(&mut self.emptied, at);
        if before != at {
            self.lanes[before].take_if(|lane| lane.is_empty());
        }
    }
}

impl Index<usize> for Lanes {
    type Output = Lane;

    #[inline]
    fn index(&self, at: usize) -> &Lane {
        self.get(at).unwrap_or(&EMPTY)
    }
}

impl IndexMut<usize> for Lanes {
    #[inline]
    fn index_mut(&mut self, at: usize) -> &mut Lane {
        if self.lanes.len() <= at {
            self.lanes.resize_with(at + 1, || None);
        }
        self.lanes[at].get_or_insert_default()
    }
}
