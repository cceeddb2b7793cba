//! What the streams of a shard have read from the log for readers that are behind. Each has a bound of its own; this is that of all
//! together. It is above the budget of queues: what is taken from a reader who goes on is read again at once.

use std::collections::BTreeSet;

use crate::model::hash::IdMap;
use crate::model::ids::QueueId;

use super::super::chunks::READ_BYTES;

/// Bytes that they keep together.
const BYTES_MAX: u64 = 64 << 20;
/// Bytes that are read at once for one, however many they are.
const READ_MIN: u64 = 64 * 1024;
/// A stream has about so many times what is read at once: that of two reads, which takes more in memory.
const READS_KEPT: u64 = 4;

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Replays {
    /// Of each stream that has something: the number of its last read, and its bytes.
    streams: IdMap<QueueId, (u64, u64)>,
    by_read: BTreeSet<(u64, QueueId)>,
    reads: u64,
    bytes: u64,
}

impl Replays {
    /// Something was read for a stream, which has so many bytes now.
    pub(super) fn note_read(&mut self, stream: QueueId, bytes: u64) {
        self.note_bytes(stream, 0);
        self.reads += 1;
        self.streams.insert(stream, (self.reads, 0));
        self.by_read.insert((self.reads, stream));
        self.note_bytes(stream, bytes);
    }

    /// A stream has so many bytes now, of what was read before.
    pub(super) fn note_bytes(&mut self, stream: QueueId, bytes: u64) {
        let Some((read, before)) = self.streams.get_mut(&stream) else { return };
        self.bytes = self.bytes - std::mem::replace(before, bytes) + bytes;
        if bytes == 0 {
            self.by_read.remove(&(*read, stream));
            self.streams.remove(&stream);
        }
    }

    /// Bytes that the next read is to have: so few that there is room for all.
    pub(super) fn read_bytes(&self) -> u64 {
        (BYTES_MAX / READS_KEPT / (self.streams.len() as u64).max(1)).clamp(READ_MIN, READ_BYTES)
    }

    /// The stream that is to give back what it has, if they have too much, or more than `ceiling` bytes: the one for which nothing was read for the longest
    /// time. Never the last one, so that somebody gets on.
    pub(super) fn excess(&self, ceiling: u64) -> Option<QueueId> {
        let is_too_much = self.bytes > BYTES_MAX.min(ceiling) && self.by_read.len() > 1;
        self.by_read.first().filter(|_| is_too_much).map(|(_, stream)| *stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_they_are_the_less_is_read_at_once() {
        let mut replays = Replays::default();
        for (streams, bytes) in [(16, READ_BYTES), (64, READ_BYTES / 4), (1000, READ_MIN)] {
            (0..streams).for_each(|stream| replays.note_read(QueueId(stream), 1));
            assert_eq!(replays.read_bytes(), bytes);
        }
    }

    #[test]
    fn those_give_way_whose_readers_stand_still() {
        let mut replays = Replays::default();
        for stream in [1, 2, 3, 1] {
            replays.note_read(QueueId(stream), BYTES_MAX / 3);
        }
        assert_eq!(replays.excess(u64::MAX), None);
        replays.note_bytes(QueueId(3), BYTES_MAX / 2);
        for (ceiling, stream) in [(u64::MAX, 2), (0, 3)] {
            assert_eq!(replays.excess(ceiling), Some(QueueId(stream)));
            replays.note_bytes(QueueId(stream), 0);
        }
        assert_eq!((replays.excess(0), replays.bytes), (None, BYTES_MAX / 3));
    }
}
