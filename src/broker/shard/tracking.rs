//! The memory for the offsets and publishers that all streams keep under names. It cannot be paged out, and is needed again after a start.

use std::mem;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::model::stream::StreamOrder;

use super::streams::OwnedStream;

/// Bytes up to which a stream takes names whatever others have: some eight.
const ALLOWANCE: u64 = 2048;
/// Likewise publishers, whose names count from their first message on.
const ANNOUNCED_MAX: usize = 4;

/// See the module's documentation. Shards bring it up to date with each turn.
#[derive(Debug, Default)]
pub(in crate::broker) struct TrackingBudget {
    used: AtomicU64,
    bytes_max: AtomicU64,
}

/// What one stream has of it.
#[derive(Default)]
pub(super) struct TrackingShare {
    bytes: u64,
    has_warned: bool,
}

impl TrackingBudget {
    /// 0 is no limit. Nothing is forgotten for it.
    pub(in crate::broker) fn set_limit(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Relaxed);
    }

    /// A stream has so many bytes now.
    pub(super) fn note(&self, share: &mut TrackingShare, bytes: u64) {
        if share.bytes != bytes {
            self.used.fetch_add(bytes.wrapping_sub(mem::replace(&mut share.bytes, bytes)), Relaxed);
        }
    }

    /// Whether an order is of a new name for which there is no room. The log tells of a stream's first.
    pub(super) fn refuses(&self, stream: &mut OwnedStream, order: &StreamOrder) -> bool {
        let limit = self.bytes_max.load(Relaxed);
        let refuses = (1..self.used.load(Relaxed)).contains(&limit)
            && stream.machine.would_track_more(order)
            && (stream.machine.tracking_memory() >= ALLOWANCE
                || matches!(order, StreamOrder::DeclarePublisher { .. })
                    && stream.machine.untracked_publishers().nth(ANNOUNCED_MAX - 1).is_some());
        if refuses && !mem::replace(&mut stream.tracking.has_warned, true) {
            tracing::warn!(
                stream = stream.definition.name.as_str(),
                limit,
                "all streams together keep as many names as they may: under a new one no offset is stored, and no producer is let in. \
                 Delete streams, or raise memory.consumers_limit and reload"
            );
        }
        refuses
    }
}
