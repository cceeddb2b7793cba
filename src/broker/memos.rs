//! Memos of queues as the log keeps them: in a log of their own beside the queue's, which most queues never need.
//!
//! ```text
//! version u8 | kind u8 | lane u8 | dead u8 | acquired u32 | failed u32 | reserved u32 | index u64 | not before u64 | others u64
//! ```
//! All numbers are little-endian. The last is left out where it is 0, and earlier releases do not read it.

use std::sync::Arc;

use crate::log::entry::control;
use crate::log::{Batch, Log, LogError, LogId, MEMOS, Range, RecoveredLog, Report, Severity};
use crate::model::entity::Queue;
use crate::model::ids::{MessageIndex, QueueId, Timestamp};
use crate::queue::stream::{Kind, RecoveredStream, Segment, Stream, Tracked};
use crate::queue::{Attempts, Memo, Reason};

/// The version this code writes, and the newest it reads.
const VERSION: u8 = 1;
const LENGTH: usize = 32;
const DELIVERED: u8 = 1;
const RETURNED: u8 = 2;
/// Of streams: version u8 | kind u8 | value u64 | name.
const SEQUENCE: u8 = 3;
const OFFSET: u8 = 4;
const CONSUMED: u8 = 5;
/// Of streams: version u8 | kind u8 | end u64 | bytes u64 | until u64 | joined u8.
const SEGMENT: u8 = 6;
/// What the byte `dead` stands for.
const DEATHS: [Option<Reason>; 5] =
    [None, Some(Reason::Rejected), Some(Reason::Expired), Some(Reason::DeliveryLimit), Some(Reason::MaxLength)];

/// The log of a queue's memos.
pub(super) fn log_of(queue: QueueId) -> LogId {
    LogId(queue.0 | MEMOS)
}

/// Whether a log has memos.
pub(super) fn is_log(log: LogId) -> bool {
    log.0 & MEMOS != 0
}

/// Whether a queue notes [`Memo::Consumed`]: it is to end with its consumers, also if they end with the node that leads. A
/// durable one stays then, as it does over a restart.
pub(super) fn notes_consumers(queue: &Queue) -> bool {
    queue.options.auto_delete && !queue.durable && queue.exclusive.is_none()
}

/// Adds a memo with its number.
pub(super) fn append(batch: &mut Batch, queue: QueueId, number: u64, memo: &Memo) {
    let head = control(log_of(queue), number);
    let bytes = encode(memo);
    let has_others = matches!(memo, Memo::Returned { others: 1.., .. });
    batch.append(&head, &[if has_others { &bytes } else { &bytes[..LENGTH] }], &[]);
}

fn encode(memo: &Memo) -> [u8; LENGTH + 8] {
    let mut bytes = [0; LENGTH + 8];
    bytes[0] = VERSION;
    let index = match memo {
        Memo::Consumed => {
            bytes[1] = CONSUMED;
            return bytes;
        }
        Memo::Delivered { lane, through } => {
            (bytes[1], bytes[2]) = (DELIVERED, *lane);
            through
        }
        Memo::Returned { index, others, attempts } => {
            bytes[1] = RETURNED;
            bytes[3] = (0..).zip(DEATHS).find(|(_, died)| *died == attempts.died).map_or(0, |(code, _)| code);
            bytes[4..8].copy_from_slice(&attempts.acquired.to_le_bytes());
            bytes[8..12].copy_from_slice(&attempts.failed.to_le_bytes());
            bytes[24..LENGTH].copy_from_slice(&attempts.not_before.0.to_le_bytes());
            bytes[LENGTH..].copy_from_slice(&others.to_le_bytes());
            index
        }
    };
    bytes[16..24].copy_from_slice(&index.0.to_le_bytes());
    bytes
}

/// None is what this version does not know.
fn decode(bytes: &[u8]) -> Option<Memo> {
    let (bytes, rest) = bytes.split_first_chunk::<LENGTH>().filter(|(bytes, _)| bytes[0] == VERSION)?;
    let u32_at = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let u64_at = |at: usize| u64::from(u32_at(at)) | u64::from(u32_at(at + 4)) << 32;
    let index = MessageIndex(u64_at(16));
    match bytes[1] {
        CONSUMED => Some(Memo::Consumed),
        DELIVERED => Some(Memo::Delivered { lane: bytes[2], through: index }),
        RETURNED => {
            let (acquired, failed, not_before) = (u32_at(4), u32_at(8), Timestamp(u64_at(24)));
            let attempts = Attempts { acquired, failed, not_before, died: *DEATHS.get(usize::from(bytes[3]))? };
            let others = rest.first_chunk().map_or(0, |others| u64::from_le_bytes(*others));
            Some(Memo::Returned { index, others, attempts })
        }
        _ => None,
    }
}

/// Adds the new memos of a stream, and ends those that it needs no more.
pub(super) fn append_of_stream(batch: &mut Batch, id: QueueId, stream: &mut Stream) {
    let ((tracked, replaced), (segments, dropped)) = (stream.take_tracked(), stream.take_segments());
    tracked.iter().for_each(|tracked| append_tracked(batch, id, tracked));
    for Segment { memo, end, bytes, until, is_joined } in segments {
        let numbers = [end, bytes, until.0].map(u64::to_le_bytes);
        batch.append(
            &control(log_of(id), memo),
            &[&[VERSION, SEGMENT], numbers.as_flattened(), &[is_joined.into()]],
            &[],
        );
    }
    let ended: Vec<Range> =
        replaced.into_iter().chain(dropped).map(|number| Range { first: number, last: number }).collect();
    batch.settle(log_of(id), &ended);
}

fn append_tracked(batch: &mut Batch, stream: QueueId, tracked: &Tracked) {
    let Tracked { number, kind, name, value } = tracked;
    let head = control(log_of(stream), *number);
    let kind = match kind {
        Kind::Sequence => SEQUENCE,
        Kind::Offset => OFFSET,
    };
    batch.append(&head, &[&[VERSION, kind], &value.to_le_bytes(), name.as_bytes()], &[]);
}

/// A memo of a stream, without its number.
enum OfStream {
    Tracked(Kind, Arc<str>, u64),
    Segment(Segment),
}

fn decode_of_stream(bytes: &[u8]) -> Option<OfStream> {
    let ([version, kind], rest) = bytes.split_first_chunk::<2>()?;
    let (value, rest) = rest.split_first_chunk::<8>()?;
    let value = u64::from_le_bytes(*value);
    let tracked = |kind| Some(OfStream::Tracked(kind, std::str::from_utf8(rest).ok()?.into(), value));
    match (*version, *kind, rest.as_chunks::<8>()) {
        (VERSION, SEQUENCE, _) => tracked(Kind::Sequence),
        (VERSION, OFFSET, _) => tracked(Kind::Offset),
        (VERSION, SEGMENT, ([bytes, until], [joined])) => {
            let (bytes, until) = (u64::from_le_bytes(*bytes), Timestamp(u64::from_le_bytes(*until)));
            Some(OfStream::Segment(Segment { memo: 0, end: value, bytes, until, is_joined: *joined != 0 }))
        }
        _ => None,
    }
}

/// Reads the memos of a stream into what is known of it. Returns the damage that was met.
pub(super) fn read_of_stream(
    log: &Log,
    recovered: &RecoveredLog,
    stream: &mut RecoveredStream,
) -> Result<Vec<Report>, LogError> {
    let Memos { memos, reports } = read_all(log, recovered, decode_of_stream)?;
    for (number, memo) in memos {
        match memo {
            OfStream::Tracked(kind, name, value) => stream.tracked.push(Tracked { number, kind, name, value }),
            OfStream::Segment(segment) => stream.segments.push(Segment { memo: number, ..segment }),
        }
    }
    stream.next_tracked = recovered.next_index;
    Ok(reports)
}

/// What was read of a log of memos.
#[derive(Debug)]
pub(super) struct Memos<T = Memo> {
    /// Ascending, each with its number.
    pub(super) memos: Vec<(u64, T)>,
    /// Damage that was met.
    pub(super) reports: Vec<Report>,
}

/// Reads the memos that a recovered log has.
pub(super) fn read(log: &Log, recovered: &RecoveredLog) -> Result<Memos, LogError> {
    read_all(log, recovered, decode)
}

fn read_all<T>(log: &Log, recovered: &RecoveredLog, decode: impl Fn(&[u8]) -> Option<T>) -> Result<Memos<T>, LogError> {
    let (mut memos, mut reports) = (Vec::new(), Vec::new());
    for chunk in &recovered.chunks {
        let read = log.read(recovered.log, chunk.first, chunk.last)?;
        reports.extend(read.reports);
        let is_live = |index: u64| chunk.members.as_ref().is_none_or(|live| live.binary_search(&index).is_ok());
        for entry in read.entries.iter().filter(|entry| is_live(entry.head.index)) {
            match decode(&entry.payload) {
                Some(memo) => memos.push((entry.head.index, memo)),
                None => {
                    let text = format!("log {}: memo {} cannot be read", recovered.log.0, entry.head.index);
                    reports.push(Report { severity: Severity::Notice, text });
                }
            }
        }
    }
    memos.sort_by_key(|(number, _)| *number);
    Ok(Memos { memos, reports })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memos_are_read_as_they_were_written() {
        let attempts =
            Attempts { acquired: 70_000, failed: 3, not_before: Timestamp(1 << 40), died: Some(Reason::DeliveryLimit) };
        let memos = [
            Memo::Consumed,
            Memo::Delivered { lane: 31, through: MessageIndex(1 << 50) },
            Memo::Returned { index: MessageIndex(7), others: 0b101 << 40, attempts },
        ];
        let alone = Memo::Returned { index: MessageIndex(7), others: 0, attempts };
        assert_eq!(decode(&encode(&alone)[..LENGTH]), Some(alone));
        for memo in memos {
            assert_eq!(decode(&encode(&memo)), Some(memo));
        }
        assert_eq!(decode(&[2; LENGTH]), None);
        assert_eq!(decode(&[1; 3]), None);
    }
}
