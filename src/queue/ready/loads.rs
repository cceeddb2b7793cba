//! Ready messages that are in the log only: which are paged out, which are asked for, and how they come back.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::mem;

use super::super::backlog::{Entry, HotBlock, NEVER, Requested, Totals, Window};
use super::super::cold::ColdState;
use super::super::limits::ExpiryRule;
use super::super::record::{ColdChunk, IndexRange, Loaded, Reach, Records};
use super::{Lane, Ready, recovered};
use crate::model::browse::Spot;
use crate::model::ids::Timestamp;

/// Loads under way, at most.
const LOADS_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Loads {
    /// Lane and indexes.
    under_way: Vec<(u8, IndexRange)>,
    /// Lane and first index of cold blocks in which messages are to expire. Those that are loaded meanwhile or purged
    /// are skipped.
    wanted: VecDeque<(u8, u64)>,
    /// Indexes and places of the stubs that are being loaded, ascending; one load at a time.
    pub stubs: Vec<(u64, Spot)>,
}

impl Loads {
    pub(super) fn check_invariants(&self) {
        assert!(self.under_way.len() <= LOADS_MAX, "loads are bounded");
    }
}

impl Ready {
    /// Whether some messages are not in memory.
    #[inline]
    pub(in crate::queue) fn has_cold(&self) -> bool {
        self.cold.blocks + self.came_back.stubs > 0
    }

    /// Whether the first message is not in memory.
    pub(in crate::queue) fn is_head_cold(&self) -> bool {
        self.has_cold()
            && match self.returned_head() {
                Some((_, entry)) => entry.message.is_stub(),
                None => {
                    self.highest().is_some_and(|number| self.lanes[usize::from(number)].backlog.cold_front().is_some())
                }
            }
    }

    /// Whether blocks are being read.
    pub(in crate::queue) fn is_loading(&self) -> bool {
        !self.loads.under_way.is_empty()
    }

    /// Whether a head that is not in memory is on its way.
    pub(in crate::queue) fn is_head_loading(&self) -> bool {
        if self.returned_head().is_some() {
            return !self.loads.stubs.is_empty();
        }
        let front = self.highest().and_then(|number| self.lanes[usize::from(number)].backlog.cold_front());
        front.is_some_and(|block| block.state == ColdState::Loading)
    }

    /// Whether the message that is missed least is not in memory.
    pub(in crate::queue) fn is_least_cold(&self) -> bool {
        self.lowest().is_some_and(|number| self.lanes[usize::from(number)].backlog.cold_front().is_some())
    }

    /// Whether messages that may have expired are being loaded, or are to be, so that they can go.
    pub(in crate::queue) fn awaits_expired(&self, now: Timestamp) -> bool {
        if !self.has_cold() || self.rules.expiry == ExpiryRule::HeadOnly {
            return false;
        }
        // What a purge dropped may be under way yet.
        let backlog = |number: u8| self.lanes.get(usize::from(number)).map(|lane| &lane.backlog);
        let Loads { wanted, under_way, .. } = &self.loads;
        wanted
            .iter()
            .any(|(number, first)| backlog(*number).is_some_and(|backlog| backlog.wanted_expiry(*first) <= now))
            || under_way
                .iter()
                .any(|(number, range)| backlog(*number).is_some_and(|backlog| backlog.cold_expiry(*range) <= now))
    }

    /// Bytes of memory that the messages take.
    pub(in crate::queue) fn memory(&self) -> u64 {
        let hot = self.weight.memory - self.cold.weight.memory - self.came_back.weight.memory;
        hot + self.cold.summaries + self.came_back.memory()
    }

    /// Turns blocks cold, those farthest from being delivered first, until that many bytes are freed. Only blocks whose
    /// messages all have records up to `flushed`, and none in the head window. The bytes freed.
    pub(in crate::queue) fn page_out(&mut self, window: Window, bytes_max: u64, flushed: u64) -> u64 {
        self.cool(window, bytes_max, self.is_in_log(flushed))
    }

    /// The same with all that take at least so many bytes, wherever they are.
    pub(in crate::queue) fn page_out_blocks(&mut self, block_min: u64, flushed: u64) {
        let is_in_log = self.is_in_log(flushed);
        self.cool(Window::none(Reach::Head), u64::MAX, |block| block.memory() >= block_min && is_in_log(block));
    }

    /// Bytes of such blocks in the head window.
    pub(in crate::queue) fn head_memory(&self, block_min: u64) -> u64 {
        self.lanes.iter().flat_map(|lane| lane.backlog.head_blocks()).filter(|bytes| *bytes >= block_min).sum()
    }

    fn is_in_log(&self, flushed: u64) -> impl Fn(&HotBlock) -> bool + Copy + use<> {
        let durability = self.durability;
        move |block| {
            block.last().is_some_and(|last| last <= flushed)
                && (block.recorded || block.entries().all(|(_, entry)| durability.logs(&entry.message)))
        }
    }

    fn cool(&mut self, window: Window, bytes_max: u64, may: impl Fn(&HotBlock) -> bool + Copy) -> u64 {
        let Self { lanes, notes, cold, rules, .. } = self;
        let mut freed = 0;
        for (number, lane) in lanes.present() {
            if freed >= bytes_max {
                break;
            }
            freed += lane.backlog.page_out(window, bytes_max - freed, may, |block| {
                *cold += Totals::of(block);
                if block.expires != NEVER && rules.expiry == ExpiryRule::Anywhere {
                    notes.push(Reverse((block.expires, block.first, number)));
                }
            });
        }
        self.sweep_notes();
        freed
    }

    /// Lets messages up to this index turn cold without those that came after them.
    pub(in crate::queue) fn split_behind(&mut self, index: u64) {
        self.lanes.present().for_each(|(_, lane)| lane.backlog.split_behind(index));
    }

    /// Whether messages were given back since the last `rejoin_returned`.
    pub(in crate::queue) fn new_returns(&self) -> u64 {
        self.new_returns
    }

    /// Puts messages that were given back at their old places in the backlogs, as a restart would: there they take less than stubs. No other
    /// message may be out that could come back. Those without a record stay, and so do those that expire out of order.
    pub(in crate::queue) fn rejoin_returned(&mut self) {
        if !self.loads.stubs.is_empty() {
            return;
        }
        self.new_returns = 0;
        let mut returns: Vec<_> = mem::take(&mut self.returns).into_iter().collect();
        returns.sort_unstable_by_key(|(_, (index, _))| Reverse(*index));
        for (place, (index, entry)) in returns {
            if let Some(entry) = self.rejoin(index, entry) {
                self.returns.insert(place, (index, entry));
            }
        }
        for lane in 0..self.lanes.len() {
            while let Some((index, entry)) = self.lanes.get_mut(lane).and_then(|lane| lane.returned.pop_last()) {
                if let Some(entry) = self.rejoin(index, entry) {
                    self.lanes[lane].returned.insert(index, entry);
                    break;
                }
            }
        }
        self.cool(Window::none(Reach::Head), u64::MAX, HotBlock::is_of_stubs);
        self.look_for_expiry();
    }

    /// The message, if it cannot.
    fn rejoin(&mut self, index: u64, entry: Entry) -> Option<Entry> {
        let number = self.rules.priorities.lane_of(&entry.message);
        let has_room = |lane: &Lane| lane.backlog.has_room_in_front(index, entry.expires);
        let may = self.durability.logs(&entry.message) || entry.message.is_stub();
        if !may || !self.lanes.get(usize::from(number)).is_none_or(has_room) {
            return Some(entry);
        }
        self.came_back.remove(&entry);
        self.occupy(number);
        self.lanes[usize::from(number)].backlog.push_front(index, entry);
        let delivered = self.delivered_before(number).max(index);
        if number == self.rules.priorities.usual {
            self.delivered_before = delivered;
        } else {
            self.delivered_before_in.retain(|(lane, _)| *lane != number);
            self.delivered_before_in.push((number, delivered));
        }
        None
    }

    /// Starts loads for messages that are to expire, and for the head of the queue when somebody needs it. `load` is told
    /// the indexes and the memory they will take.
    pub(in crate::queue) fn request_loads(&mut self, for_head: ForHead, reach: Reach, mut load: impl FnMut(Requested)) {
        // Reading ahead all the time would keep wanted blocks waiting for ever: while one waits, only the head itself goes before it.
        let loads_max = match self.loads.under_way.len() {
            count @ 1.. if !self.loads.wanted.is_empty() => {
                LOADS_MAX.min(count + usize::from(self.is_head_cold() && !self.is_head_loading()))
            }
            _ => LOADS_MAX,
        };
        let Self { lanes, loads, .. } = self;
        // One at a time: of two the later may be there first, and its dead letters would be, too.
        while loads.under_way.is_empty() {
            let Some((number, first)) = loads.wanted.pop_front() else { break };
            let Some(lane) = lanes.get_mut(usize::from(number)) else { continue };
            let Some(requested) = lane.backlog.request_wanted(first) else { continue };
            loads.under_way.push((number, requested.range));
            load(requested);
        }
        while for_head == ForHead::Needed && loads.under_way.len() < loads_max {
            let mut window = Window::of(reach);
            let requested = lanes
                .present()
                .rev()
                .find_map(|(number, lane)| Some((number, lane.backlog.request_ahead(&mut window)?)));
            let Some((number, requested)) = requested else { break };
            loads.under_way.push((number, requested.range));
            load(requested);
        }
    }

    /// Takes what was found of a load. The number of messages that are lost.
    pub(in crate::queue) fn load(&mut self, indexes: &[u64], entries: Vec<Loaded>, records: &mut Records) -> u64 {
        let range = IndexRange { first: indexes[0], last: indexes[indexes.len() - 1] };
        let Some(at) = self.loads.under_way.iter().position(|(_, loading)| *loading == range) else { return 0 };
        let (number, _) = self.loads.under_way.swap_remove(at);
        let Some(lane) = self.lanes.get_mut(usize::from(number)) else { return 0 };
        let warmed = lane.backlog.load(indexes, entries);
        self.cold -= warmed.cold;
        self.len -= warmed.cold.messages - warmed.messages;
        self.weight = self.weight - warmed.cold.weight + warmed.weight;
        for index in &warmed.lost {
            records.settle(IndexRange { first: *index, last: *index });
        }
        if self.rules.expiry == ExpiryRule::Anywhere {
            self.notes.extend(warmed.early.iter().map(|(expires, index)| Reverse((*expires, *index, number))));
        }
        // To be found anew: what was loaded is not announced.
        self.next_expiry = Timestamp(0);
        self.fewer(number);
        self.look_for_expiry();
        self.sweep_notes();
        warmed.lost.len() as u64
    }

    /// Drops everything and answers how many messages that were.
    pub(in crate::queue) fn clear(&mut self, records: &mut Records) -> u64 {
        let durability = self.durability;
        let is_logged = move |entry: &Entry| durability.has_record(&entry.message);
        let mut lanes: Vec<_> = self.lanes.iter().map(|lane| lane.records(is_logged)).collect();
        // Merging the lanes' indexes makes the longest ranges.
        let mut next: BinaryHeap<Reverse<(u64, u64, usize)>> = BinaryHeap::new();
        let mut advance = |next: &mut BinaryHeap<_>, number: usize| {
            if let Some(range) = lanes[number].next() {
                next.push(Reverse((range.first, range.last, number)));
            }
        };
        (0..self.lanes.len()).for_each(|number| advance(&mut next, number));
        while let Some(Reverse((first, last, number))) = next.pop() {
            records.settle(IndexRange { first, last });
            advance(&mut next, number);
        }
        drop(lanes);
        for (index, entry) in self.returns.values() {
            if durability.has_record(&entry.message) {
                records.settle(IndexRange { first: *index, last: *index });
            }
        }
        let count = self.len;
        let empty = Self::new(self.rules, self.durability);
        let cleared = mem::replace(self, empty);
        self.delivered_before = cleared.delivered_before;
        self.delivered_before_in = cleared.delivered_before_in;
        // What is being moved may come back to its place.
        self.return_places = cleared.return_places;
        // What is under way is answered yet.
        self.loads.under_way = cleared.loads.under_way;
        self.loads.stubs = cleared.loads.stubs;
        count
    }

    /// Takes over what a restart left. The highest index among it; 0 for none.
    pub(in crate::queue) fn recover(
        &mut self,
        chunks: Vec<ColdChunk>,
        delivered_through: u64,
        delivered_in: Vec<(u8, u64)>,
    ) -> u64 {
        self.delivered_before = delivered_through;
        self.delivered_before_in = delivered_in;
        let mut highest = 0;
        for (number, block) in recovered::blocks(chunks, self.rules.priorities.highest) {
            highest = highest.max(block.last);
            self.occupy(number);
            self.len += u64::from(block.count);
            self.weight += block.weight;
            self.cold += Totals::of(&block);
            self.next_expiry = self.next_expiry.min(block.expires);
            if block.expires != NEVER && self.rules.expiry == ExpiryRule::Anywhere {
                self.notes.push(Reverse((block.expires, block.first, number)));
            }
            self.lanes[usize::from(number)].backlog.push_cold(block);
        }
        highest
    }

    /// The block with this message is to be loaded.
    pub(in crate::queue) fn want_message(&mut self, index: u64) {
        let resting = |lane: &Lane| lane.backlog.resting_with(index);
        let found = (0..=u8::MAX).zip(self.lanes.iter()).find_map(|(number, lane)| Some((number, resting(lane)?)));
        if let Some((number, first)) = found {
            self.want(number, first);
        }
    }

    /// The block that begins with this index is to be loaded, because messages in it are to expire.
    pub(super) fn want(&mut self, number: u8, first: u64) {
        self.lanes[usize::from(number)].backlog.want(first);
        self.loads.wanted.push_back((number, first));
    }
}

/// Whether somebody needs the messages at the head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) enum ForHead {
    #[default]
    Idle,
    Needed,
}

impl Lane {
    /// The indexes of all records of the lane, mostly ascending.
    fn records<'a>(&'a self, is_logged: impl Fn(&Entry) -> bool + Copy + 'a) -> impl Iterator<Item = IndexRange> + 'a {
        let returned = self.returned.iter().filter(move |(_, entry)| is_logged(entry));
        let returned = returned.map(|(index, _)| IndexRange { first: *index, last: *index });
        returned.chain(self.backlog.records(is_logged))
    }
}
