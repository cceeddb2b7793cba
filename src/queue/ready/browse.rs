//! A walk through the ready messages in the order of delivery, from any place, that takes nothing.

use std::collections::btree_map::Range;
use std::iter::{Peekable, from_fn};

use super::super::backlog::{Entry, Stretch};
use super::Ready;
use crate::model::browse::{Browse, Browsed, Seen, Spot};
use crate::model::message::Message;
use crate::model::narrow::narrow;

/// Messages and blocks that one look passes at most, so that it keeps no queue waiting.
const STEPS_MAX: usize = 8192;

/// A look in progress.
struct Walk {
    skip: u64,
    count: usize,
    steps: usize,
    found: Browsed,
}

impl Walk {
    /// Whether the look ends before this place; then a later one goes on there.
    fn ends_at(&mut self, spot: Spot) -> bool {
        self.steps += 1;
        let ends = self.found.seen.len() >= self.count || self.steps > STEPS_MAX;
        if ends {
            self.found.next = Some(spot);
        }
        ends
    }

    /// Sees the requeued messages of a lane that are before a place. Whether the look ends among them.
    fn ends_among(&mut self, returned: &mut Peekable<Range<'_, u64, Entry>>, before: Spot) -> bool {
        from_fn(|| returned.next_if(|(index, _)| **index < before.at))
            .any(|(index, entry)| !self.see(Spot { at: *index, ..before }, *index, &entry.message, true))
    }

    /// Whether it came so far.
    fn see(&mut self, spot: Spot, index: u64, message: &Message, redelivered: bool) -> bool {
        if self.ends_at(spot) {
            return false;
        }
        if self.skip > 0 {
            self.skip -= 1;
            self.found.skipped += 1;
        } else {
            self.found.seen.push(Seen {
                spot,
                index,
                message: message.clone(),
                redelivered,
                deliveries: None,
                holder: None,
            });
        }
        true
    }
}

impl Ready {
    /// What is delivered from a place on, as things are now.
    pub(in crate::queue) fn browse(&self, browse: &Browse) -> Browsed {
        let mut walk = Walk { skip: browse.skip, count: browse.count, steps: 0, found: Browsed::default() };
        if browse.from.lane == Spot::RETURNS {
            for (place, (index, entry)) in self.returns.range(browse.from.at..) {
                let spot = Spot { lane: Spot::RETURNS, at: *place };
                if !walk.see(spot, *index, &entry.message, true) {
                    return walk.found;
                }
            }
        }
        for number in (0..self.lanes.len()).rev() {
            let lane = narrow(number, "a lane has the number of a priority, which is a byte");
            if lane > browse.from.lane {
                continue;
            }
            let from = if lane == browse.from.lane { browse.from.at } else { 0 };
            if self.browse_lane(lane, from, &mut walk) {
                break;
            }
        }
        walk.found
    }

    /// Whether the look ends in this lane.
    fn browse_lane(&self, number: u16, from: u64, walk: &mut Walk) -> bool {
        let lane = &self.lanes[usize::from(number)];
        let mut returned = lane.returned.range(from..).peekable();
        let delivered_through = self.delivered_before(narrow(number, "a priority is a byte"));
        let spot = |at| Spot { lane: number, at };
        for stretch in lane.backlog.stretches_from(from) {
            let Some(first) = stretch.first() else { continue };
            if walk.ends_among(&mut returned, spot(first)) {
                return true;
            }
            if first >= from && walk.skip >= stretch.count() && returned.peek().is_none() {
                if walk.ends_at(spot(first)) {
                    return true;
                }
                walk.skip -= stretch.count();
                walk.found.skipped += stretch.count();
                continue;
            }
            let mut ends = |index, message| {
                index >= from
                    && (walk.ends_among(&mut returned, spot(index))
                        || !walk.see(spot(index), index, message, index <= delivered_through))
            };
            let stub;
            let has_ended = match stretch {
                Stretch::Hot(block) => block.entries().any(|(index, entry)| ends(index, &entry.message)),
                Stretch::Cold(block) => {
                    let each = |bytes| bytes / u64::from(block.count);
                    stub = Message::stub_of(each(block.weight.bytes), each(block.weight.memory), 0);
                    block.indexes().any(|index| ends(index, &stub))
                }
            };
            if has_ended {
                return true;
            }
        }
        walk.ends_among(&mut returned, spot(u64::MAX))
    }
}
