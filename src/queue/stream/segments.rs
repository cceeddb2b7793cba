//! Segments of a stream: what goes as one when the stream is too long or too old.

use std::collections::VecDeque;

use super::RecoveredStream;
use crate::model::entity::QueueOptions;
use crate::model::ids::Timestamp;

/// Segments that a stream has at most. With more, some are joined.
const SEGMENTS_MAX: usize = 16 * 1024;
/// With so many chunks or bytes more, the segment that grows gets another memo. What came since the last one is read at a start.
const UNNOTED_CHUNKS: u64 = 16;
const UNNOTED_BYTES: u64 = 256 * 1024;

/// Bytes and time of some chunks that follow each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The offset behind the last message.
    pub end: u64,
    /// Bytes that the log has of it.
    pub bytes: u64,
    /// When the first chunk was written.
    pub since: Timestamp,
}

/// The log has a memo of each; of the last one as it was a little earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The number of that memo; 0 while there is none that is final.
    pub memo: u64,
    /// The offset behind its last message.
    pub end: u64,
    /// Bytes that the log has of it.
    pub bytes: u64,
    /// When its last chunk was written, or later.
    pub until: Timestamp,
    /// It may be several, of which nobody knows where they end: it was found at a start without a memo, or made of several.
    pub is_joined: bool,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Segments {
    /// Ascending. The last is the one that grows.
    all: VecDeque<Segment>,
    /// Of all of them.
    bytes: u64,
    /// Another one was begun since it was last looked whether some can go.
    has_rolled: bool,
    /// The memo of the last one; 0 is none.
    open_memo: u64,
    /// Chunks and bytes since that was made.
    unnoted: (u64, u64),
    /// Memos that are needed no more.
    ended: Vec<u64>,
}

impl Segments {
    /// Segments as they were; about so, as far as there are no memos of them.
    pub(super) fn recovered(found: &RecoveredStream, options: &QueueOptions) -> Self {
        let (pieces, written, mut segments) = (&found.pieces, found.written, Self::default());
        for segment in &found.segments {
            // An earlier release drops segments and leaves their memos.
            if segment.end > segments.all.back().map_or(found.first, |last| last.end) && segment.end <= found.next {
                segments.bytes += segment.bytes;
                segments.all.push_back(*segment);
            } else {
                segments.ended.push(segment.memo);
            }
        }
        segments.open_memo = segments.all.back_mut().map_or(0, |last| std::mem::take(&mut last.memo));
        for (place, piece) in pieces.iter().enumerate() {
            // Where several chunks end is not known, but that it is not behind the beginning of the next.
            let until = pieces.get(place + 1).map_or_else(|| piece.since.max(written), |next| next.since);
            segments.add(piece.end, piece.bytes, if found.is_exact { piece.since } else { until }, options);
        }
        segments.all.iter_mut().for_each(|segment| segment.is_joined |= segment.memo == 0 && !found.is_exact);
        segments.has_rolled = true;
        segments
    }

    /// A chunk was written.
    pub(super) fn add(&mut self, end: u64, bytes: u64, now: Timestamp, options: &QueueOptions) {
        let segment_bytes = options.stream.unwrap_or_default().segment_bytes;
        self.bytes += bytes;
        self.unnoted = (self.unnoted.0 + 1, self.unnoted.1 + bytes);
        match self.all.back_mut().filter(|last| last.bytes < segment_bytes) {
            Some(last) => *last = Segment { end, bytes: last.bytes + bytes, until: now.max(last.until), ..*last },
            None => {
                self.all.push_back(Segment { memo: 0, end, bytes, until: now, is_joined: false });
                self.has_rolled = true;
                self.end_open_memo();
            }
        }
        if self.all.len() > SEGMENTS_MAX {
            self.join();
        }
    }

    /// Joins neighbours, so that about half of the places are free. Only small ones: if the oldest took in its neighbour each time, it would
    /// never be old, and never be more than may stay.
    fn join(&mut self) {
        self.ended.extend(self.all.iter().map(|segment| segment.memo).filter(|memo| *memo != 0));
        let most = self.bytes.div_ceil(SEGMENTS_MAX as u64 / 4);
        for next in std::mem::take(&mut self.all) {
            match self.all.back_mut().filter(|last| last.bytes + next.bytes <= most) {
                Some(last) => *last = Segment { memo: 0, bytes: last.bytes + next.bytes, is_joined: true, ..next },
                None => self.all.push_back(Segment { memo: 0, ..next }),
            }
        }
    }

    /// Limits may have changed.
    pub(super) fn look_again(&mut self) {
        self.has_rolled = true;
        // A start divides what came since the last memo by the size that holds then.
        if self.unnoted.0 > 0 {
            self.end_open_memo();
        }
    }

    /// Drops segments that are too many or too old, but for the last. The offset behind them, if there were any.
    pub(super) fn drop_old(&mut self, now: Timestamp, options: &QueueOptions) -> Option<u64> {
        let mut end = None;
        if std::mem::take(&mut self.has_rolled)
            && let Some(limit) = options.max_length_bytes
        {
            let usual = options.stream.unwrap_or_default().segment_bytes.saturating_mul(2);
            while self.bytes > limit && self.all.len() > 1 {
                // One that is several goes when nothing is lost by that which may stay.
                let may_go =
                    |first: &Segment| !first.is_joined || first.bytes <= usual || self.bytes - first.bytes >= limit;
                if !self.all.front().is_some_and(may_go) {
                    break;
                }
                end = self.drop_first();
            }
        }
        while self.next_deadline(options).is_some_and(|due| due <= now) {
            end = self.drop_first();
        }
        end
    }

    /// The offset behind it.
    fn drop_first(&mut self) -> Option<u64> {
        let segment = self.all.pop_front()?;
        self.bytes -= segment.bytes;
        self.ended.extend((segment.memo != 0).then_some(segment.memo));
        Some(segment.end)
    }

    /// Those of which the log is to get a memo, each under the next `number`; and the numbers of memos that are needed no more.
    pub(super) fn take_memos(&mut self, mut number: impl FnMut() -> u64) -> (Vec<Segment>, Vec<u64>) {
        let closed = self.all.len().saturating_sub(1);
        let noted = self.all.partition_point(|segment| segment.memo != 0).min(closed);
        self.all.range_mut(noted..closed).for_each(|segment| segment.memo = number());
        let mut made: Vec<Segment> = self.all.range(noted..closed).copied().collect();
        if self.unnoted.0 >= UNNOTED_CHUNKS || self.unnoted.1 >= UNNOTED_BYTES {
            self.end_open_memo();
        }
        if let Some(last) = self.all.back().filter(|_| self.open_memo == 0) {
            (self.open_memo, self.unnoted) = (number(), (0, 0));
            made.push(Segment { memo: self.open_memo, ..*last });
        }
        (made, std::mem::take(&mut self.ended))
    }

    fn end_open_memo(&mut self) {
        self.ended.extend(Some(std::mem::take(&mut self.open_memo)).filter(|memo| *memo != 0));
    }

    /// When the first is too old.
    pub(super) fn next_deadline(&self, options: &QueueOptions) -> Option<Timestamp> {
        let max_age = options.stream?.max_age_ms?;
        let oldest = self.all.front().filter(|_| self.all.len() > 1)?;
        Some(oldest.until.plus(max_age).plus(1))
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Bytes that the log has.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::entity::StreamOptions;

    fn options(max_bytes: Option<u64>, max_age_ms: Option<u64>, segment_bytes: u64) -> QueueOptions {
        let stream = Some(StreamOptions { max_age_ms, segment_bytes });
        QueueOptions { max_length_bytes: max_bytes, stream, ..QueueOptions::default() }
    }

    fn found(pieces: Vec<Piece>, written: u64) -> RecoveredStream {
        RecoveredStream { pieces, written: Timestamp(written), ..RecoveredStream::default() }
    }

    #[test]
    fn the_log_has_a_memo_of_each_and_of_no_other() {
        let options = options(Some(20_000), None, 1);
        let (mut segments, mut log, mut numbers) = (Segments::default(), std::collections::BTreeMap::new(), 1..);
        for end in 1..=50_000 {
            segments.add(end, 1, Timestamp(end), &options);
            segments.drop_old(Timestamp(end), &options);
            let (made, ended) = segments.take_memos(|| numbers.next().unwrap());
            log.extend(made.into_iter().map(|segment| (segment.memo, segment)));
            ended.iter().for_each(|memo| assert!(log.remove(memo).is_some()));
        }
        // The first one goes while its memo stays.
        let gone = segments.all.pop_front().unwrap();
        let found = RecoveredStream {
            first: gone.end,
            next: 50_000,
            is_exact: true,
            segments: log.into_values().collect(),
            ..found(vec![], 0)
        };
        let again = Segments::recovered(&found, &options);
        assert_eq!((again.all, again.ended), (segments.all, vec![gone.memo]));
    }

    #[test]
    fn what_was_written_is_not_divided_anew_by_a_size_that_was_set_later() {
        let (mut segments, mut noted) = (Segments::default(), Vec::new());
        for end in 1..=10 {
            segments.add(end, 10, Timestamp(0), &options(None, None, 1000));
            noted.extend(segments.take_memos(|| 1).0);
        }
        segments.look_again();
        noted.extend(segments.take_memos(|| 2).0);
        let last = noted.pop().unwrap();
        let pieces = (last.end + 1..=10).map(|end| Piece { end, bytes: 10, since: Timestamp(0) }).collect();
        let found = RecoveredStream { next: 10, is_exact: true, segments: vec![last], ..found(pieces, 0) };
        assert_eq!(Segments::recovered(&found, &options(None, None, 10)).len(), 1);
    }

    #[test]
    fn the_newest_segments_stay_that_fit() {
        let options = options(Some(20_000), None, 10_000);
        let (mut segments, mut first) = (Segments::default(), 0);
        for offset in 0..60 {
            segments.add(offset + 1, 1000, Timestamp(offset), &options);
            first = segments.drop_old(Timestamp(offset), &options).unwrap_or(first);
            assert!(segments.len() <= 2 && segments.bytes() <= 20_000, "{segments:?}");
        }
        assert_eq!(first, 40);
    }

    #[test]
    fn what_may_stay_does_not_go_with_what_came_before_it() {
        let options = options(Some(300), None, 100);
        let piece = Piece { end: 227, bytes: 300, since: Timestamp(0) };
        let mut segments = Segments::recovered(&found(vec![piece], 0), &options);
        for offset in 227..526 {
            segments.add(offset + 1, 1, Timestamp(offset), &options);
            assert_eq!(segments.drop_old(Timestamp(offset), &options), None);
        }
        for offset in 526..700 {
            segments.add(offset + 1, 1, Timestamp(offset), &options);
            segments.drop_old(Timestamp(offset), &options);
        }
        assert!((200..=300).contains(&segments.bytes()), "{segments:?}");
    }

    #[test]
    fn old_segments_go_when_their_last_message_is_old() {
        let options = options(None, Some(100), 2);
        let mut segments = Segments::default();
        for offset in 0..6 {
            segments.add(offset + 1, 1, Timestamp(offset * 10), &options);
        }
        assert_eq!(segments.next_deadline(&options), Some(Timestamp(111)));
        assert_eq!(segments.drop_old(Timestamp(110), &options), None);
        assert_eq!(segments.drop_old(Timestamp(131), &options), Some(4));
        assert_eq!(segments.drop_old(Timestamp(1000), &options), None, "the last stays");
        assert_eq!(segments.next_deadline(&options), None);
    }

    #[test]
    fn there_are_never_more_than_so_many() {
        let options = options(None, None, 0);
        let mut segments = Segments::default();
        for offset in 0..100_000 {
            segments.add(offset + 1, 1, Timestamp(0), &options);
            assert!(segments.len() <= SEGMENTS_MAX);
        }
        assert_eq!(segments.bytes(), 100_000);
    }

    #[test]
    fn limits_hold_that_span_many_times_as_many_segments_as_there_may_be() {
        for options in [options(Some(200_000), None, 1), options(None, Some(200_000), 1)] {
            let mut segments = Segments::default();
            for end in 1..=700_000 {
                segments.add(end, 1, Timestamp(end), &options);
                segments.drop_old(Timestamp(end), &options);
                assert!((end.min(199_998)..=200_100).contains(&segments.bytes()), "{} of {end}", segments.bytes());
            }
        }
    }

    #[test]
    fn segments_come_back_not_older_than_they_were() {
        let options = options(None, Some(100), 10);
        let piece = |end, since| Piece { end, bytes: 10, since: Timestamp(since) };
        let mut segments = Segments::recovered(&found(vec![piece(5, 0), piece(9, 50), piece(20, 90)], 450), &options);
        assert_eq!(segments.drop_old(Timestamp(150), &options), None);
        assert_eq!(segments.drop_old(Timestamp(151), &options), Some(5));
        assert_eq!(segments.drop_old(Timestamp(500), &options), Some(9));
        segments.add(21, 10, Timestamp(500), &options);
        assert_eq!(segments.drop_old(Timestamp(550), &options), None, "the last one was as old as its last chunk");
        assert_eq!(segments.drop_old(Timestamp(551), &options), Some(20));
    }
}
