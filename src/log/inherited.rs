//! Committed entries that a new owner has found in the WAL, kept until their files are flushed. It asks for them log by log, and a batch
//! is read whole: with thousands of logs that are written side by side, all of the WAL would be read for each.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::Range;
use super::entry::{Head, LogId, Stored};

/// Bytes of memory for all.
const BYTES_MAX: usize = 32 << 20;
/// For one log. Of those that have more there are few.
const LOG_BYTES_MAX: usize = 256 << 10;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Inherited {
    /// Of a log all that the WAL had, or none.
    logs: BTreeMap<LogId, Option<Entries>>,
    bytes: usize,
    /// The last WAL file that may have some of them.
    pub(super) last_file: u64,
}

#[derive(Debug, Default)]
struct Entries {
    /// Ascending.
    all: Vec<Stored>,
    bytes: usize,
}

impl Inherited {
    /// Keeps a copy of an entry, or from now on nothing of its log.
    pub(super) fn add(&mut self, head: Head, payload: &[u8]) {
        let place = self.logs.entry(head.log).or_insert_with(|| Some(Entries::default()));
        let Some(entries) = place else { return };
        let Err(at) = entries.all.binary_search_by_key(&head.index, |entry| entry.head.index) else { return };
        let bytes = 2 * size_of::<Stored>() + payload.len();
        if entries.bytes + bytes > LOG_BYTES_MAX || self.bytes + bytes > BYTES_MAX {
            self.bytes -= entries.bytes;
            *place = None;
            return;
        }
        entries.all.insert(at, Stored { head, payload: Bytes::copy_from_slice(payload) });
        entries.bytes += bytes;
        self.bytes += bytes;
    }

    /// Those of a range; none if the WAL may have more of it.
    pub(super) fn get(&self, log: LogId, range: Range) -> Option<Vec<Stored>> {
        let all = &self.logs.get(&log)?.as_ref()?.all;
        let from = all[all.partition_point(|entry| entry.head.index < range.first)..].iter();
        (range.last <= all.last()?.head.index)
            .then(|| from.take_while(|entry| entry.head.index <= range.last).cloned().collect())
    }

    /// Bytes of memory.
    pub(super) fn memory(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_kept_whole_or_not_at_all() {
        let (mut inherited, payload) = (Inherited::default(), vec![0; 100 << 10]);
        for (log, index) in
            (1..=200).flat_map(|log| (1..=if log == 1 { 4 } else { 2 }).map(move |index| (LogId(log), index)))
        {
            inherited.add(
                Head { log, index, time: 0, deadline: 0, cost: 0, class: 0, transient: false, of_stream: false },
                &payload,
            );
        }
        let count = |log, last| inherited.get(LogId(log), Range { first: 1, last }).map(|entries| entries.len());
        assert_eq!(
            [count(1, 1), count(2, 1), count(2, 2), count(2, 3), count(200, 1)],
            [None, Some(1), Some(2), None, None]
        );
        assert!((BYTES_MAX - LOG_BYTES_MAX..=BYTES_MAX).contains(&inherited.memory()));
    }
}
