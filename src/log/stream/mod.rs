//! Files of a stream's own. A stream is a log that dies from its beginning only, and may become as long as the disk allows. Its latest
//! entries are in the WAL and in segments with those of all other logs, so that a thousand streams cost one sync. What is older is
//! *filed*:
//!
//! ```text
//! segments/N.seg, N.wal ── little else in it: renamed ──► streams/LOG/FIRST-LAST-AFTER-SINCE-BYTES-N.seg, .wal
//! several segments ─────── otherwise: copied ───────────►
//! ```
//!
//! - Such a file is a segment. Its footer is the sparse index, and stays on the disk: memory has what the name says, and a start
//!   reads names only.
//! - Filed entries are in no set of live ones. All of them live that are above one number, `dead`.
//! - A file counts as soon as it has its name. Each names the end of the one before it, and checkpoints the end of the last, so one
//!   that is gone is missed.

mod filing;
mod listing;
mod reading;
mod repair;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

pub(super) use listing::{Listing, list};
pub(super) use reading::Cache;

use super::segment::{Filed, StreamFile, stream_directory};
use super::{Chunk, LogId, Report, Severity};

/// Pieces in which the owner of a stream is told of its files, at most.
const CHUNKS_MAX: usize = 4096;

/// The files of a stream.
#[derive(Debug, Default)]
pub(super) struct Files {
    pub(super) filed: Filed,
    /// Ascending; also those that are dead and still there.
    pub(super) list: VecDeque<StreamFile>,
}

impl Files {
    /// Takes in files that are on the disk, behind those that it has.
    pub(super) fn extend(&mut self, files: Vec<StreamFile>) {
        self.filed.through = self.filed.through.max(files.last().map_or(0, |file| file.last));
        if self.list.is_empty() { self.list = files.into() } else { self.list.extend(files) }
    }

    /// The files that have live entries from an index on.
    pub(super) fn from(&self, first: u64) -> impl Iterator<Item = StreamFile> {
        let start = self.list.partition_point(|file| file.last < first || file.last <= self.filed.dead);
        self.list.range(start..).copied()
    }

    /// What they have between these indexes lives.
    pub(super) fn live(&self) -> Option<RangeInclusive<u64>> {
        self.from(0).next().map(|file| file.first.max(self.filed.dead + 1)..=self.filed.through)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.list.iter().map(|file| file.bytes).sum()
    }

    /// What the stream's owner is told of each, or of several as one where they are very many.
    pub(super) fn chunks(&self) -> Vec<Chunk> {
        let chunk = |file: StreamFile| {
            let (first, last) = (file.first.max(self.filed.dead + 1), file.last);
            let share = u128::from(file.bytes) * u128::from(last - first + 1) / u128::from(last - file.first + 1);
            let length = u64::try_from(share).unwrap_or(file.bytes);
            Chunk { first, last, members: None, cost: length, length, deadline: file.since, class: 0 }
        };
        let join = |all: Chunk, next: Chunk| Chunk {
            last: next.last,
            cost: all.cost + next.cost,
            length: all.length + next.length,
            ..all
        };
        let (mut each, together) = (self.from(0).map(chunk), self.list.len().div_ceil(CHUNKS_MAX));
        std::iter::from_fn(|| each.by_ref().take(together).reduce(join)).collect()
    }

    /// Whether the file is missing that would have the next live entry from an index on.
    pub(super) fn lack(&self, first: u64) -> bool {
        let before = self.from(first).next().map_or(self.filed.through, |file| file.after);
        before >= first && before > self.filed.dead
    }

    /// Tells of files that should be there.
    pub(super) fn missing(&self, log: LogId) -> Vec<Report> {
        let Filed { dead: mut known, through } = self.filed;
        let mut reports = Vec::new();
        for (after, last) in self.list.iter().map(|file| (file.after, file.last)).chain([(through, through)]) {
            if after > known {
                let (directory, first) = (stream_directory(log), known + 1);
                let text = format!("{directory}: a file is missing: the entries from {first} to {after} are lost");
                reports.push(Report { severity: Severity::Loss, text });
            }
            known = known.max(last);
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terabyte_is_known_in_a_few_megabytes_and_told_in_few_pieces() {
        const BYTES: u64 = 8_000_000;
        let file =
            |at| StreamFile { first: at * 9 + 1, last: at * 9 + 9, after: at * 9, since: at, bytes: BYTES, number: at };
        let mut files = Files::default();
        files.extend((0..125_000).map(file).collect());
        assert!(files.list.capacity() * size_of::<StreamFile>() < 7_000_000 && files.missing(LogId(2)).is_empty());
        let chunks = files.chunks();
        assert!(chunks.len() <= CHUNKS_MAX && chunks.windows(2).all(|pair| pair[0].last + 1 == pair[1].first));
        assert_eq!(chunks.iter().map(|chunk| chunk.length).sum::<u64>(), 125_000 * BYTES);
    }
}
