//! Checkpoints of long logs. One that names all that lives, in each segment, makes a stream cost the square of its length: to write,
//! to keep and to read at a start. So it names what lives up to the highest index that was ever settled, `listed`. Above that all
//! lives that segments have, and each of them names its own: its *members*.
//!
//! A segment that is gone is missed all the same: members include the entry before each chunk, and a checkpoint the last one.

use roaring::RoaringTreemap;

use super::index::LogState;
use super::segment::{Checkpoint, LogFooter};
use super::state::Shared;

/// A set is named in full as long as it takes no more than this part of a WAL file, or so many bytes.
const FULL_DIVISOR: u64 = 8192;
const FULL_BYTES_MIN: u64 = 64;
/// Indexes that are copied one by one in less time than a whole set.
const FEW: u64 = 4096;

/// Gives members to the footers of logs whose checkpoints are abridged. Before checkpoints are made: those know of all that is
/// missing here.
pub(super) fn note_members(shared: &Shared, footers: &mut [LogFooter]) {
    let full_bytes = (shared.options.wal_file_bytes / FULL_DIVISOR).max(FULL_BYTES_MIN);
    for footer in footers {
        let last = footer.chunks.last().map_or(0, |chunk| chunk.place.last);
        let mut state = shared.state.lock();
        let Some(log) = state.index.logs.get_mut(&footer.log).filter(|log| log.listed < last) else { continue };
        let is_short = |log: &LogState| log.live.serialized_size() as u64 <= full_bytes;
        if !is_short(log) && log.listed >= log.through {
            // Those of queues are a few ranges, mostly.
            log.live.optimize();
        }
        if is_short(log) {
            log.listed = last;
            continue;
        }
        for place in footer.chunks.iter().map(|chunk| chunk.place) {
            let mut live = log.live.iter();
            live.advance_to(last_up_to(&log.live, place.first.saturating_sub(1)).unwrap_or(place.first));
            footer.members.extend(live.take_while(|index| *index <= place.last));
        }
        footer.members.optimize();
    }
}

/// `listed` and `live` of a checkpoint that speaks of indexes up to `through`.
pub(super) fn abridge(log: &LogState, through: u64) -> (u64, RoaringTreemap) {
    let last = last_up_to(&log.live, through).filter(|last| *last > log.listed);
    let listed = if last.is_some() { log.listed } else { through };
    let mut live = up_to(&log.live, listed);
    live.extend(last);
    (listed, live)
}

/// All that lived when a checkpoint was made. `members` are those of all segments.
pub(super) fn complete(checkpoint: &Checkpoint, mut members: RoaringTreemap) -> RoaringTreemap {
    members.remove_range(..=checkpoint.listed);
    up_to(&members, checkpoint.through) | &checkpoint.live
}

/// The indexes of a set up to one.
pub(super) fn up_to(set: &RoaringTreemap, last: u64) -> RoaringTreemap {
    if set.rank(last) <= FEW {
        let mut some: RoaringTreemap = set.iter().take_while(|index| *index <= last).collect();
        some.optimize();
        return some;
    }
    let mut some = set.clone();
    if let Some(above) = last.checked_add(1) {
        some.remove_range(above..);
    }
    some
}

fn last_up_to(set: &RoaringTreemap, last: u64) -> Option<u64> {
    set.select(set.rank(last).checked_sub(1)?)
}
