//! A walk through the ready messages in the order of delivery, from any place, that takes nothing.

use super::super::backlog::Stretch;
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

    fn see(&mut self, spot: Spot, index: u64, message: &Message, redelivered: bool) {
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
    }
}

impl Ready {
    /// What is delivered from a place on, as things are now.
    pub(in crate::queue) fn browse(&self, browse: &Browse) -> Browsed {
        let mut walk = Walk { skip: browse.skip, count: browse.count, steps: 0, found: Browsed::default() };
        if browse.from.lane == Spot::RETURNS {
            for (place, (index, entry)) in self.returns.range(browse.from.at..) {
                let spot = Spot { lane: Spot::RETURNS, at: *place };
                if walk.ends_at(spot) {
                    return walk.found;
                }
                walk.see(spot, *index, &entry.message, true);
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
        for (index, entry) in lane.returned.range(from..) {
            let spot = Spot { lane: number, at: *index };
            if walk.ends_at(spot) {
                return true;
            }
            walk.see(spot, *index, &entry.message, true);
        }
        let delivered_through = self.delivered_before(narrow(number, "a priority is a byte"));
        for stretch in lane.backlog.stretches_from(from) {
            let is_whole = match &stretch {
                Stretch::Hot(block) => block.entries().next().is_none_or(|(first, _)| first >= from),
                Stretch::Cold(block) => block.first >= from,
            };
            if is_whole && walk.skip >= stretch.count() {
                if let Some(first) = stretch.first()
                    && walk.ends_at(Spot { lane: number, at: first })
                {
                    return true;
                }
                walk.skip -= stretch.count();
                walk.found.skipped += stretch.count();
                continue;
            }
            match stretch {
                Stretch::Hot(block) => {
                    for (index, entry) in block.entries().filter(|(index, _)| *index >= from) {
                        let spot = Spot { lane: number, at: index };
                        if walk.ends_at(spot) {
                            return true;
                        }
                        walk.see(spot, index, &entry.message, index <= delivered_through);
                    }
                }
                Stretch::Cold(block) => {
                    let each = |bytes| bytes / u64::from(block.count);
                    let stub = Message::stub_of(each(block.weight.bytes), each(block.weight.memory), 0);
                    for index in block.indexes().filter(|index| *index >= from) {
                        let spot = Spot { lane: number, at: index };
                        if walk.ends_at(spot) {
                            return true;
                        }
                        walk.see(spot, index, &stub, index <= delivered_through);
                    }
                }
            }
        }
        false
    }
}
