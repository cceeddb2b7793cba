//! The ready messages of a queue: one lane per priority, requeued messages in front of those never delivered, and
//! what is needed to expire any of them in time.
//!
//! Within a lane most messages expire in the order they arrived, so looking at the lane's head finds them. Only a
//! message that expires before an earlier one of its lane, or that was requeued, is noted in an ordered index besides;
//! notes of messages that left otherwise are skipped when met and swept out before they outnumber the messages.
//!
//! A cold block is noted with its earliest expiry until it is asked for. While it is being loaded, neither its messages
//! nor those behind it that expire later are announced.

mod browse;
mod lanes;
mod loads;
mod look;
mod moving;
mod recovered;
mod stubs;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use super::backlog::{Backlog, Entry, NEVER, Order, Standing, Taken, Totals};
use super::census::Census;
use super::cold::ColdState;
use super::limits::{ExpiryRule, ReadyRules};
use super::record::Durability;
use super::weight::Weight;
use crate::model::browse::Spot;
use crate::model::ids::Timestamp;
use crate::model::message::{Arrival, Message};
use crate::model::narrow::narrow;
pub(super) use loads::ForHead;
use loads::Loads;
pub(super) use moving::TakenAt;
pub(super) use stubs::RETURNED_AHEAD;

/// Notes about messages that are gone are tolerated up to this number, and up to the number of messages.
const STALE_NOTES_MAX: usize = 64;

/// Stands in notes for the lane of messages that came back to a quorum queue: above all its priorities.
const RETURNS: u8 = 32;
/// The place of the first of them, with room on both sides.
const FIRST_RETURN: u64 = 1 << 52;

#[derive(Debug)]
pub(super) struct Ready {
    lanes: lanes::Lanes,
    /// One bit per lane that holds messages.
    occupied: [u64; 4],
    /// Messages of a quorum queue that came back, by the order in which they did; served before all lanes.
    returns: BTreeMap<u64, (u64, Entry)>,
    /// The places among them that were ever given.
    return_places: Range<u64>,
    /// How many have come back since they last rejoined the backlogs.
    new_returns: u64,
    /// Of `returns`, and what has returned to the lanes.
    came_back: Census,
    rules: ReadyRules,
    durability: Durability,
    len: u64,
    /// What all messages weigh when they are in memory.
    weight: Weight,
    /// Those of them in cold blocks.
    cold: Totals,
    loads: Loads,
    /// Messages of the usual priority up to this index may have been delivered: before the broker started, or before they rejoined the backlog.
    delivered_before: u64,
    /// The same of other lanes.
    delivered_before_in: Vec<(u8, u64)>,
    /// Expiry, index and lane of messages that the heads of the lanes do not announce, and of cold blocks.
    notes: BinaryHeap<Reverse<(Timestamp, u64, u8)>>,
    /// Nothing is to expire before this time.
    next_expiry: Timestamp,
}

#[derive(Debug, Default)]
struct Lane {
    /// Requeued messages. The backlog may have older ones: what clients of a node that led had got is there again.
    returned: BTreeMap<u64, Entry>,
    backlog: Backlog,
}

impl Ready {
    pub(super) fn new(rules: ReadyRules, durability: Durability) -> Self {
        Self {
            lanes: lanes::Lanes::default(),
            occupied: [0; 4],
            returns: BTreeMap::new(),
            return_places: FIRST_RETURN..FIRST_RETURN,
            new_returns: 0,
            came_back: Census::default(),
            rules,
            durability,
            len: 0,
            weight: Weight::default(),
            cold: Totals::default(),
            loads: Loads::default(),
            delivered_before: 0,
            delivered_before_in: Vec::new(),
            notes: BinaryHeap::new(),
            next_expiry: NEVER,
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Body bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.weight.bytes
    }

    /// `take_expired` finds nothing before this time.
    pub(super) fn next_expiry(&self) -> Timestamp {
        self.next_expiry
    }

    /// Appends a new message; `index` is above all before it. It is `recorded` when it gets a record in any case, for as
    /// long as it is here.
    pub(super) fn push(&mut self, index: u64, entry: Entry, recorded: bool) {
        let number = self.rules.priorities.lane_of(&entry.message);
        self.occupy(number);
        self.admit(&entry);
        let expires = entry.expires;
        let order = self.lanes[usize::from(number)].backlog.push_back(index, entry, recorded);
        if order == Order::Early && self.rules.expiry == ExpiryRule::Anywhere {
            self.notes.push(Reverse((expires, index, number)));
        }
        self.sweep_notes();
    }

    /// Puts a message back: to the place it was taken from, or behind those that came back before.
    pub(super) fn give_back(&mut self, index: u64, entry: Entry) {
        self.return_places.end += 1;
        self.give_back_at(self.return_places.end - 1, index, entry);
    }

    /// The same, but before those.
    pub(super) fn give_back_first(&mut self, index: u64, entry: Entry) {
        self.return_places.start -= 1;
        self.give_back_at(self.return_places.start, index, entry);
    }

    fn give_back_at(&mut self, place: u64, index: u64, entry: Entry) {
        self.new_returns += 1;
        self.came_back.add(&entry);
        self.admit(&entry);
        let expires = entry.expires;
        let (number, place) = if self.rules.returns_first {
            self.returns.insert(place, (index, entry));
            (RETURNS, place)
        } else {
            let number = self.rules.priorities.lane_of(&entry.message);
            self.occupy(number);
            self.lanes[usize::from(number)].returned.insert(index, entry);
            (number, index)
        };
        if expires != NEVER && self.rules.expiry == ExpiryRule::Anywhere {
            self.notes.push(Reverse((expires, place, number)));
        }
        self.sweep_notes();
    }

    /// Takes the first message of the highest priority, be it a stub; none when it is in a cold block.
    pub(super) fn pop(&mut self) -> Option<Taken> {
        if let Some((_, (index, entry))) = self.returns.pop_first() {
            self.came_back.remove(&entry);
            self.left(&entry);
            return Some(Taken { index, redelivered: true, entry });
        }
        let number = self.highest()?;
        self.pop_of(number)
    }

    /// Takes the message that is missed least when there are too many: the first of all, or the oldest of the lowest
    /// priority; none when it is cold.
    pub(super) fn pop_least(&mut self) -> Option<Taken> {
        if !self.rules.returns_first {
            return self.pop();
        }
        let Some(number) = self.lowest().filter(|number| self.is_below_returns(*number)) else { return self.pop() };
        self.pop_oldest(number)
    }

    /// Whether a lane has a lower priority than the first message that came back, which is older than what waits in its own.
    fn is_below_returns(&self, number: u8) -> bool {
        self.returns.values().next().is_none_or(|(_, entry)| number < self.rules.priorities.lane_of(&entry.message))
    }

    /// Whether there is a message below this index, or one that came back to a quorum queue.
    pub(super) fn has_before(&self, index: u64) -> bool {
        !self.returns.is_empty() || self.lanes_before(index).next().is_some()
    }

    /// [`Self::pop_least`] among those.
    pub(super) fn pop_least_before(&mut self, index: u64) -> Option<Taken> {
        let lane = if self.rules.returns_first {
            self.lanes_before(index).next().filter(|number| self.is_below_returns(*number))
        } else {
            self.lanes_before(index).next_back().filter(|number| Some(*number) != self.highest())
        };
        match lane {
            Some(number) => self.pop_oldest(number),
            None => self.pop(),
        }
    }

    /// The lanes with a message below this index, from the lowest.
    fn lanes_before(&self, index: u64) -> impl DoubleEndedIterator<Item = u8> {
        self.lanes.iter().enumerate().filter_map(move |(number, lane)| {
            let first = lane.returned_head().map(|(first, _)| first).or_else(|| lane.backlog.first_index())?;
            (first < index).then(|| narrow(number, "a lane has the number of a priority, which is a byte"))
        })
    }

    /// Takes the first message of an occupied lane; none when that has to be loaded, which it will be.
    fn pop_oldest(&mut self, number: u8) -> Option<Taken> {
        let lane = &self.lanes[usize::from(number)];
        let cold = lane.backlog.cold_front().filter(|_| lane.returned_head().is_none());
        if let Some((first, state)) = cold.map(|block| (block.first, block.state)) {
            if state == ColdState::Resting {
                self.want(number, first);
            }
            return None;
        }
        self.pop_of(number)
    }

    fn pop_of(&mut self, number: u8) -> Option<Taken> {
        let lane = &mut self.lanes[usize::from(number)];
        let taken = if lane.returned_head().is_some()
            && let Some((index, entry)) = lane.returned.pop_first()
        {
            self.came_back.remove(&entry);
            Taken { index, redelivered: true, entry }
        } else {
            let mut taken = lane.backlog.pop_front()?;
            taken.redelivered = taken.index <= self.delivered_before(number);
            taken
        };
        self.fewer(number);
        self.left(&taken.entry);
        Some(taken)
    }

    /// Up to where messages of a lane may have been delivered before the broker started.
    #[inline]
    fn delivered_before(&self, number: u8) -> u64 {
        if number == self.rules.priorities.usual {
            return self.delivered_before;
        }
        self.delivered_before_in.iter().find(|(lane, _)| *lane == number).map_or(0, |(_, index)| *index)
    }

    /// The head and its place, if it is one that came back.
    fn returned_head(&self) -> Option<(Spot, &Entry)> {
        if let Some((at, (_, entry))) = self.returns.first_key_value() {
            return Some((Spot { lane: Spot::RETURNS, at: *at }, entry));
        }
        let number = self.highest()?;
        let (at, entry) = self.lanes[usize::from(number)].returned_head()?;
        Some((Spot { lane: number.into(), at }, entry))
    }

    /// When the message at the head came; none when there is no message, or it is not known.
    pub(super) fn head_arrival(&self) -> Option<Arrival> {
        if let Some((_, entry)) = self.returned_head() {
            return Some(entry.message.arrival());
        }
        let lane = &self.lanes[usize::from(self.highest()?)];
        match lane.backlog.cold_front() {
            Some(block) => block.arrived,
            None => lane.backlog.front().map(|(_, entry)| entry.message.arrival()),
        }
    }

    /// The message at the head, if it is in memory.
    pub(super) fn head_message(&self) -> Option<&Message> {
        if let Some((_, entry)) = self.returned_head() {
            return Some(&entry.message).filter(|message| !message.is_stub());
        }
        self.lanes[usize::from(self.highest()?)].backlog.front().map(|(_, entry)| &entry.message)
    }

    /// Messages and body bytes that are in the log only.
    pub(super) fn cold(&self) -> (u64, u64) {
        (self.cold.messages + self.came_back.stubs, self.cold.weight.bytes + self.came_back.of_stubs.bytes)
    }

    /// Takes one message that has expired at `now`: by time, then by index; in head-only mode the head alone.
    pub(super) fn take_expired(&mut self, now: Timestamp) -> Option<(u64, Entry)> {
        if self.next_expiry > now {
            return None;
        }
        let taken = match self.rules.expiry {
            ExpiryRule::HeadOnly => self.take_expired_head(now),
            ExpiryRule::Anywhere => self.take_earliest(now),
        };
        assert!(taken.is_some() || self.next_expiry > now, "nothing that is in memory stays when it has expired");
        taken
    }

    pub(super) fn check_invariants(&self) {
        let mut len = 0;
        let mut weight = Weight::default();
        let mut cold = Totals::default();
        for (number, lane) in self.lanes.iter().enumerate() {
            lane.backlog.check_invariants();
            let returned = lane.returned.iter().map(|(index, entry)| (*index, entry));
            let messages: Vec<(u64, &Entry)> = returned.chain(lane.backlog.iter()).collect();
            assert!(lane.backlog.iter().all(|(index, _)| !lane.returned.contains_key(&index)), "in one place");
            let is_empty = messages.is_empty() && lane.backlog.is_empty();
            assert_eq!(!is_empty, self.occupied[number / 64] & (1 << (number % 64)) != 0, "lane marked");
            for (_, entry) in &messages {
                assert_eq!(usize::from(self.rules.priorities.lane_of(&entry.message)), number, "in its lane");
                weight += Weight::of(entry);
            }
            len += messages.len() as u64;
            // Blocks that are asked for and those behind them are not announced.
            let due = lane.returned.values().map(|entry| entry.expires).min();
            if self.rules.expiry == ExpiryRule::Anywhere {
                let due = due.into_iter().chain(lane.backlog.announced_expiry()).min();
                assert!(due.is_none_or(|due| self.next_expiry <= due), "the next expiry is a lower bound");
            }
            lane.backlog.cold_blocks().for_each(|block| cold += Totals::of(block));
        }
        for (_, entry) in self.returns.values() {
            weight += Weight::of(entry);
            let is_announced = self.rules.expiry == ExpiryRule::HeadOnly || self.next_expiry <= entry.expires;
            assert!(is_announced, "the next expiry is a lower bound");
        }
        len += self.returns.len() as u64;
        let returned = self.lanes.iter().flat_map(|lane| lane.returned.values());
        let came_back = Census::of(returned.chain(self.returns.values().map(|(_, entry)| entry)));
        assert_eq!(came_back, self.came_back, "messages that came back");
        assert_eq!(cold, self.cold, "cold messages and what they weigh");
        assert_eq!(len + cold.messages, self.len, "ready messages");
        assert_eq!(weight + cold.weight, self.weight, "what the ready messages weigh");
        assert!(self.notes.len() as u64 <= self.notes_max(), "notes are bounded");
        self.loads.check_invariants();
    }

    /// Counts a message in.
    fn admit(&mut self, entry: &Entry) {
        self.len += 1;
        self.weight += Weight::of(entry);
        self.next_expiry = self.next_expiry.min(entry.expires);
    }

    /// The lane is about to get a message.
    #[inline]
    fn occupy(&mut self, number: u8) {
        let at = usize::from(number);
        self.occupied[at / 64] |= 1 << (at % 64);
    }

    /// Counts out a message that was removed from its lane, or from among those that came back.
    fn left(&mut self, entry: &Entry) {
        self.len = self.len.checked_sub(1).expect("a ready message leaves once");
        self.weight -= Weight::of(entry);
        self.look_for_expiry();
        self.sweep_notes();
    }

    /// The lane has fewer messages than before.
    #[inline]
    fn fewer(&mut self, number: u8) {
        let at = usize::from(number);
        if self.lanes[at].is_empty() {
            self.lanes.note_emptied(at);
            self.occupied[at / 64] &= !(1 << (at % 64));
        }
    }

    /// Finds out when the next message expires where that follows from those that are left.
    #[inline]
    fn look_for_expiry(&mut self) {
        if self.len == 0 {
            self.next_expiry = NEVER;
            self.notes = BinaryHeap::new();
        } else if self.rules.expiry == ExpiryRule::HeadOnly {
            self.next_expiry = self.next_expiry.min(self.head_expiry());
        }
    }

    /// The highest occupied lane.
    fn highest(&self) -> Option<u8> {
        self.occupied
            .iter()
            .enumerate()
            .rev()
            .find(|(_, word)| **word != 0)
            .and_then(|(at, word)| u8::try_from(at * 64 + 63 - word.leading_zeros() as usize).ok())
    }

    /// The lowest occupied lane.
    fn lowest(&self) -> Option<u8> {
        let (at, word) = self.occupied.iter().enumerate().find(|(_, word)| **word != 0)?;
        u8::try_from(at * 64 + word.trailing_zeros() as usize).ok()
    }

    /// The head, when it has expired.
    fn take_expired_head(&mut self, now: Timestamp) -> Option<(u64, Entry)> {
        loop {
            let expires = self.head_expiry();
            if expires > now {
                self.next_expiry = expires;
                return None;
            }
            if let Some(taken) = self.pop() {
                return Some((taken.index, taken.entry));
            }
            // The head is cold and may have expired.
            let number = self.highest()?;
            let first = self.lanes[usize::from(number)].backlog.cold_front()?.first;
            self.want(number, first);
        }
    }

    /// The message that expires first, when it has. Cold blocks that may have some are asked for on the way.
    fn take_earliest(&mut self, now: Timestamp) -> Option<(u64, Entry)> {
        loop {
            match self.earliest() {
                Some((expires, index, number, standing)) if expires <= now => match standing {
                    Standing::Cold => self.want(number, index),
                    Standing::Hot if self.is_behind_load(number, expires) => {
                        // Found anew when that is there.
                        self.next_expiry = NEVER;
                        return None;
                    }
                    Standing::Hot | Standing::Gone => {
                        return self.remove(number, index);
                    }
                },
                earliest => {
                    self.next_expiry = earliest.map_or(NEVER, |(expires, ..)| expires);
                    return None;
                }
            }
        }
    }

    /// Whether all messages are behind a block of this lane that is on its way into memory, and expires no later. After a restart each new
    /// message is noted, as it is not known when the last of the cold ones expires; it is not to die before them for that.
    fn is_behind_load(&self, number: u8, expires: Timestamp) -> bool {
        let front = || self.lanes[usize::from(number)].backlog.cold_front();
        self.came_back.len == 0
            && self.highest() == self.lowest()
            && front().is_some_and(|block| block.state != ColdState::Resting && block.expires <= expires)
    }

    /// When the head expires, or the first of its block if it is cold; never while it is being loaded.
    fn head_expiry(&self) -> Timestamp {
        if let Some((_, entry)) = self.returned_head() {
            return entry.expires;
        }
        let Some(number) = self.highest() else { return NEVER };
        let lane = &self.lanes[usize::from(number)];
        match lane.backlog.cold_front() {
            Some(block) if block.state == ColdState::Resting => block.expires,
            Some(_) => NEVER,
            None => lane.backlog.front().map_or(NEVER, |(_, entry)| entry.expires),
        }
    }

    /// The message that expires first, or the cold block with it.
    fn earliest(&mut self) -> Option<(Timestamp, u64, u8, Standing)> {
        let noted = loop {
            let Some(Reverse((expires, index, number))) = self.notes.peek().copied() else { break None };
            match self.standing(number, index, expires) {
                Standing::Gone => self.notes.pop(),
                standing @ (Standing::Hot | Standing::Cold) => break Some((expires, index, number, standing)),
            };
        };
        let heads = self.lanes.iter().enumerate().filter_map(|(number, lane)| {
            let (index, entry) = lane.backlog.front()?;
            let number = narrow(number, "a lane has the number of a priority, which is a byte");
            (entry.expires != NEVER).then_some((entry.expires, index, number, Standing::Hot))
        });
        heads.chain(noted).min_by_key(|(expires, index, ..)| (*expires, *index))
    }

    /// What a note stands for; those of messages that came back to a quorum queue have their places among these.
    fn standing(&self, number: u8, place: u64, expires: Timestamp) -> Standing {
        if self.rules.returns_first && number == RETURNS {
            let is_there = self.returns.get(&place).is_some_and(|(_, entry)| entry.expires == expires);
            return if is_there { Standing::Hot } else { Standing::Gone };
        }
        self.lanes.get(usize::from(number)).map_or(Standing::Gone, |lane| lane.standing(place, expires))
    }

    fn remove(&mut self, number: u8, index: u64) -> Option<(u64, Entry)> {
        if self.rules.returns_first && number == RETURNS {
            let (index, entry) = self.returns.remove(&index)?;
            self.came_back.remove(&entry);
            self.left(&entry);
            return Some((index, entry));
        }
        let lane = &mut self.lanes[usize::from(number)];
        let entry = match lane.returned.remove(&index) {
            Some(entry) => {
                self.came_back.remove(&entry);
                entry
            }
            None => lane.backlog.remove(index)?.entry,
        };
        self.fewer(number);
        self.left(&entry);
        Some((index, entry))
    }

    /// More notes than this are too many.
    fn notes_max(&self) -> u64 {
        let noted = self.len - self.cold.messages + self.cold.blocks;
        (2 * noted).max(STALE_NOTES_MAX as u64)
    }

    #[inline]
    fn sweep_notes(&mut self) {
        if self.notes.len() > STALE_NOTES_MAX && self.notes.len() as u64 > self.notes_max() {
            self.drop_stale_notes();
        }
    }

    #[cold]
    fn drop_stale_notes(&mut self) {
        let mut notes = std::mem::take(&mut self.notes).into_vec();
        notes.retain(|Reverse((expires, index, number))| self.standing(*number, *index, *expires) != Standing::Gone);
        notes.sort_unstable();
        notes.dedup();
        notes.shrink_to(2 * notes.len());
        self.notes = notes.into();
    }
}

impl Lane {
    fn is_empty(&self) -> bool {
        self.backlog.is_empty() && self.returned.is_empty()
    }

    /// The oldest message, if it is one that was requeued.
    #[inline]
    fn returned_head(&self) -> Option<(u64, &Entry)> {
        let (index, entry) = self.returned.first_key_value()?;
        self.backlog.first_index().is_none_or(|first| *index < first).then_some((*index, entry))
    }

    /// What a note stands for.
    fn standing(&self, index: u64, expires: Timestamp) -> Standing {
        match self.returned.get(&index) {
            Some(entry) if entry.expires == expires => Standing::Hot,
            Some(_) => Standing::Gone,
            None => self.backlog.standing(index, expires),
        }
    }
}
