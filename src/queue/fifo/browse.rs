//! Looks at many messages at once, ready or delivered. Nothing is different afterwards, and nothing is loaded.

use super::Fifo;
use crate::model::browse::{Browse, Browsed, Section, Seen, Spot};

/// Delivered messages that one look passes at most.
const STEPS_MAX: usize = 8192;

impl Fifo {
    /// Messages from a place on. Work is bounded by what one look passes, and by the blocks that `skip` passes.
    #[must_use]
    pub fn browse(&self, browse: &Browse) -> Browsed {
        let found = match browse.section {
            Section::Ready => {
                let mut found = self.ready.browse(browse);
                for seen in found.seen.iter_mut().filter(|seen| seen.redelivered) {
                    if seen.message.is_stub() {
                        seen.deliveries = self.deliveries(seen.index);
                    } else if let Some(again) = self.with_attempts(seen.index, &seen.message) {
                        seen.message = again;
                    }
                }
                found
            }
            Section::Unacked => self.browse_unacked(browse),
        };
        Browsed { last_index: self.next_index - 1, ..found }
    }

    fn browse_unacked(&self, browse: &Browse) -> Browsed {
        let mut found = Browsed::default();
        for (steps, (index, unacked)) in self.unacked.from(browse.from.at).enumerate() {
            let spot = Spot { lane: browse.from.lane, at: index };
            if found.seen.len() >= browse.count || steps >= STEPS_MAX {
                found.next = Some(spot);
                break;
            }
            if found.skipped < browse.skip {
                found.skipped += 1;
                continue;
            }
            let tag = self.consumers.holder(unacked.holder).and_then(|holder| holder.tag().cloned());
            let message = unacked.entry.message.clone();
            // Whether this delivery was the first is not kept; that it came before is told by its headers.
            let holder = Some((tag, unacked.delivered));
            found.seen.push(Seen { spot, index, message, redelivered: false, deliveries: None, holder });
        }
        found
    }
}
