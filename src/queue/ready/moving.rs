//! Taking a message from the place where a look has found it, and putting it back there.

use std::cmp::Reverse;

use super::super::Effect;
use super::super::backlog::{Entry, NEVER};
use super::super::limits::ExpiryRule;
use super::super::record::Records;
use super::{RETURNS, Ready};
use crate::model::browse::{Home, Spot};

/// What came of it.
#[derive(Debug)]
pub(in crate::queue) enum TakenAt {
    Entry(Entry),
    /// It is in the log only, and is being loaded or will be.
    Later,
    /// It has left the queue.
    Gone,
}

impl Ready {
    /// Takes out the message that was at this place.
    pub(in crate::queue) fn take_at(&mut self, Home { spot, index, .. }: Home, effects: &mut Vec<Effect>) -> TakenAt {
        if self.stub_at(spot, index).is_some() {
            self.request_stubs(spot, effects);
            return TakenAt::Later;
        }
        if spot.lane == Spot::RETURNS {
            let is_there = self.returns.get(&spot.at).is_some_and(|(other, _)| *other == index);
            let taken = if is_there { self.remove(RETURNS, spot.at) } else { None };
            return taken.map_or(TakenAt::Gone, |(_, entry)| TakenAt::Entry(entry));
        }
        let lane = self.lanes.get(usize::from(spot.lane));
        let (Some(lane), Ok(number)) = (lane, u8::try_from(spot.lane)) else { return TakenAt::Gone };
        if lane.returned.contains_key(&index) || lane.backlog.find(index).is_some() {
            return self.remove(number, index).map_or(TakenAt::Gone, |(_, entry)| TakenAt::Entry(entry));
        }
        if !lane.backlog.is_cold(index) {
            return TakenAt::Gone;
        }
        self.want_message(index);
        TakenAt::Later
    }

    /// Whether a message waits among those that have come back. A look may have found it before it was delivered.
    pub(in crate::queue) fn has_come_back(&self, home: Home) -> bool {
        self.lanes.get(usize::from(home.spot.lane)).is_some_and(|lane| lane.returned.contains_key(&home.index))
    }

    /// Whether a message can be put back now. If its neighbours are in the log only, they are loaded first.
    pub(in crate::queue) fn has_room_at(&mut self, home: Home) -> bool {
        let lane = self.lanes.get(usize::from(home.spot.lane));
        let Some(neighbour) = lane.and_then(|lane| lane.backlog.cold_around(home.index)) else { return true };
        self.want_message(neighbour);
        false
    }

    /// Puts a message back to the place from which it was taken. There has to be room for it.
    pub(in crate::queue) fn put_back(&mut self, home: Home, entry: Entry, records: &mut Records) {
        self.admit(&entry);
        let (expires, index) = (entry.expires, home.index);
        let (number, place) = if home.spot.lane == Spot::RETURNS {
            self.came_back.add(&entry);
            self.returns.insert(home.spot.at, (index, entry));
            (RETURNS, home.spot.at)
        } else {
            let number = self.rules.priorities.lane_of(&entry.message);
            self.occupy(number);
            let came_back = home.redelivered && !self.rules.returns_first && index > self.delivered_before(number);
            let lane = &mut self.lanes[usize::from(number)];
            if came_back {
                self.came_back.add(&entry);
                lane.returned.insert(index, entry);
            } else {
                let durability = self.durability;
                let is_logged = |entry: &Entry| durability.logs(&entry.message);
                let early = lane.backlog.put_back(index, entry, is_logged, |index| records.settle_one(index));
                if self.rules.expiry == ExpiryRule::Anywhere {
                    self.notes.extend(early.into_iter().map(|(expires, index)| Reverse((expires, index, number))));
                }
            }
            (number, index)
        };
        if expires != NEVER && self.rules.expiry == ExpiryRule::Anywhere {
            self.notes.push(Reverse((expires, place, number)));
        }
        self.sweep_notes();
    }
}
