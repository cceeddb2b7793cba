//! Stubs among the messages that came back: how they are made, and filled again.

use std::mem;

use super::super::Effect;
use super::super::backlog::Entry;
use super::super::census::Census;
use super::super::record::{Loaded, Records};
use super::super::weight::Weight;
use super::{RETURNS, Ready};
use crate::model::browse::Spot;

/// Bytes of memory of the messages that are loaded together, and that stay whole for whoever gets them next; one message in any case.
pub(in crate::queue) const RETURNED_AHEAD: u64 = 256 * 1024;

impl Ready {
    pub(in crate::queue) fn came_back(&self) -> &Census {
        &self.came_back
    }

    /// Makes stubs of those that `may` be, by a look at each. As many of the first as take `ahead` bytes stay as they are.
    pub(in crate::queue) fn shed(&mut self, mut ahead: u64, may: impl Fn(u64, &Entry) -> bool) {
        let before = self.came_back.weight;
        let of_lanes = self.lanes.present().rev().flat_map(|(_, lane)| &mut lane.returned);
        for (index, entry) in self.returns.values_mut().map(|(index, entry)| (&*index, entry)).chain(of_lanes) {
            if ahead == 0 && may(*index, entry) {
                self.came_back.shed(entry);
            }
            // Without the history of deaths, as when they are asked for.
            ahead = ahead.saturating_sub(entry.message.cost() as u64);
        }
        self.weight -= before - self.came_back.weight;
    }

    /// Has the head loaded if it is a stub.
    pub(in crate::queue) fn request_head(&mut self, effects: &mut Vec<Effect>) {
        if let Some((spot, _)) = self.returned_head().filter(|(_, entry)| entry.message.is_stub()) {
            self.request_stubs(spot, effects);
        }
    }

    /// Has the stub at this place loaded, and some behind it. While others are being loaded it is to be asked for again after those.
    pub(super) fn request_stubs(&mut self, from: Spot, effects: &mut Vec<Effect>) {
        if !self.loads.stubs.is_empty() {
            return;
        }
        let (mut wanted, mut passed, mut bytes) = (Vec::new(), 0, 0);
        for (at, index, Entry { message, .. }) in self.returned_from(from) {
            if message.is_stub() {
                wanted.push((index, Spot { at, ..from }));
                bytes += message.cost() as u64;
            }
            passed += message.cost() as u64;
            if passed >= RETURNED_AHEAD {
                break;
            }
        }
        wanted.sort_unstable_by_key(|(index, _)| *index);
        effects.push(Effect::Load { indexes: wanted.iter().map(|(index, _)| *index).collect(), bytes });
        self.loads.stubs = wanted;
    }

    /// Takes what was found of its load, if it is that one. The number of messages that are lost.
    pub(in crate::queue) fn fill(&mut self, indexes: &[u64], entries: &[Loaded], records: &mut Records) -> u64 {
        if !self.loads.stubs.iter().map(|(index, _)| index).eq(indexes) {
            return 0;
        }
        let mut lost = 0;
        for (index, spot) in mem::take(&mut self.loads.stubs) {
            // It may have expired meanwhile.
            let Some(stub) = self.stub_at(spot, index) else { continue };
            let Some(loaded) = Loaded::find(entries, index) else {
                records.left(index, &stub.message);
                self.remove(u8::try_from(spot.lane).unwrap_or(RETURNS), spot.at);
                lost += 1;
                continue;
            };
            let mut whole = Entry::from(loaded.clone());
            whole.message.note_record();
            let stub = mem::replace(stub, whole.clone());
            self.came_back.remove(&stub);
            self.came_back.add(&whole);
            self.weight = self.weight - Weight::of(&stub) + Weight::of(&whole);
        }
        lost
    }

    /// The message with this index, if it is at this place and a stub.
    pub(super) fn stub_at(&mut self, spot: Spot, index: u64) -> Option<&mut Entry> {
        let entry = if spot.lane == Spot::RETURNS {
            self.returns.get_mut(&spot.at).filter(|(other, _)| *other == index).map(|(_, entry)| entry)
        } else {
            self.lanes.get_mut(usize::from(spot.lane))?.returned.get_mut(&index)
        };
        entry.filter(|entry| entry.message.is_stub())
    }

    /// What came back to one lane, from a place on: each with its place and its index.
    fn returned_from(&self, from: Spot) -> impl Iterator<Item = (u64, u64, &Entry)> {
        let returns = (from.lane == Spot::RETURNS).then(|| self.returns.range(from.at..));
        let of_lane = self.lanes.get(usize::from(from.lane)).map(|lane| lane.returned.range(from.at..));
        let returns = returns.into_iter().flatten().map(|(at, (index, entry))| (*at, *index, entry));
        returns.chain(of_lane.into_iter().flatten().map(|(index, entry)| (*index, *index, entry)))
    }
}
