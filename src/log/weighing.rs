//! How many bytes really live in a segment. The index knows how many entries do, and takes them to be of one size: small ones that
//! stay would keep the space of large ones that have gone. Only chunks of which a part lives are read for that.

use std::sync::atomic::Ordering;

use super::Maintained;
use super::entry::LogId;
use super::facade::Step;
use super::index::{Run, Survivors};
use super::segment::{self, ChunkPlace, Reference};
use super::state::{Maintenance, Shared};

/// For each such part of a WAL file that was read in vain, a round of maintenance goes without weighing.
const REST_DIVISOR: u64 = 16;
/// Bytes that a look at a log counts as.
const LOG_COST: u64 = 256;
/// The same for a read.
const READ_COST_MIN: u64 = 4096;

/// How far it is.
#[derive(Debug, Default)]
pub(super) struct Weighing {
    /// The segment that was weighed last.
    segment: u64,
    /// Rounds of maintenance that go without.
    rest: u64,
}

impl Shared {
    /// Weighs the next segment in which something has died, until the writer waits for a flush.
    /// It counts as work if a quarter of that was taken to live, and does not.
    pub(super) fn weigh(&self, Maintenance { weighing, .. }: &mut Maintenance) -> Step {
        if let Some(rest) = weighing.rest.checked_sub(1) {
            weighing.rest = rest;
            return Ok(None);
        }
        let Some((number, length)) = self.state.lock().index.take_unweighed(weighing.segment) else { return Ok(None) };
        let logs = self.state.lock().index.logs_of(&[number]);
        let (mut cost, mut gained) = (logs.len() as u64 * LOG_COST, 0);
        for log in logs {
            let mut state = self.state.lock();
            if state.wal.is_starved && !state.wal.lacks_space() {
                state.index.note_unweighed(number);
                break;
            }
            let runs = state.index.unweighed_runs(log, number);
            drop(state);
            for run in runs {
                // What cannot be read is for those to tell who need the entries: the estimate stays.
                let Some(weight) = self.weigh_run(log, &run, &mut cost) else { continue };
                gained += self.state.lock().index.set_weight(log, run.first, weight);
            }
        }
        let is_gain = gained > length / 4;
        let rest = if is_gain { 0 } else { cost * REST_DIVISOR / self.options.wal_file_bytes };
        *weighing = Weighing { segment: number, rest };
        Ok(is_gain.then(Maintained::default))
    }

    /// Its live entries, and their bytes. Adds the bytes that are read to `cost`.
    fn weigh_run(&self, log: LogId, run: &Run, cost: &mut u64) -> Option<(u64, u64)> {
        let (mut entries, mut bytes) = (0, 0);
        for place in &run.places {
            let alive = self.state.lock().index.live_in(log, place.first, place.last)?;
            let count = alive.count_in(place.first, place.last);
            entries += count;
            if count >= u64::from(place.count) {
                bytes += u64::from(place.weight);
            } else if count > 0 {
                *cost += u64::from(place.length).max(READ_COST_MIN);
                // A step that gets on does not hang, however long it takes.
                self.step_edges.fetch_add(2, Ordering::Relaxed);
                bytes += self.weigh_chunk(log, run.segment, place, &alive)?;
            }
        }
        Some((entries, bytes))
    }

    fn weigh_chunk(&self, log: LogId, number: u64, place: &ChunkPlace, alive: &Survivors) -> Option<u64> {
        let file = self.open_segment(number, place.part).ok()?;
        let chunk = segment::read_up_to(&file, place.offset, place.length as usize).ok()?;
        let (mut all, mut live) = (0, 0);
        let damage = segment::chunk_records(&*self.disk, number, &chunk, log, place, &mut |header, range| {
            let shared = Reference::of(header, &chunk[range.clone()]).map_or(0, |reference| reference.share());
            let bytes = range.len() as u64 + u64::from(shared);
            all += bytes;
            live += if alive.contains(header.head.index) { bytes } else { 0 };
        });
        damage.ok()?.is_none().then(|| u64::from(place.weight) * live / all.max(1))
    }
}
