//! When a message expires and when a queue is too long, read from the queue's options.

use super::backlog::NEVER;
use crate::model::entity::QueueOptions;
use crate::model::ids::Timestamp;
use crate::model::message::Message;

/// Which expired messages leave the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiryRule {
    /// All, wherever they are.
    Anywhere,
    /// The head, and what becomes the head then.
    HeadOnly,
}

impl ExpiryRule {
    pub(super) fn of(options: &QueueOptions) -> Self {
        if options.expire_at_head_only { Self::HeadOnly } else { Self::Anywhere }
    }
}

/// The priorities that a queue tells apart: each has a lane of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Priorities {
    /// Higher ones count as this.
    pub highest: u8,
    /// Of messages without one.
    pub usual: u8,
}

impl Priorities {
    pub(super) fn of(options: &QueueOptions) -> Self {
        match options.quorum {
            Some(_) => Self { highest: 31, usual: 4 },
            // A declared maximum of 0 makes two levels, as in RabbitMQ.
            None => Self { highest: options.max_priority.map_or(0, |max| max.max(1)), usual: 0 },
        }
    }

    /// The lane of a message.
    #[inline]
    pub(super) fn lane_of(self, message: &Message) -> u8 {
        message.priority_or(self.usual).min(self.highest)
    }
}

/// What follows from a queue's options for its ready messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadyRules {
    pub priorities: Priorities,
    pub expiry: ExpiryRule,
    /// What comes back is served before everything else, in the order in which it came back, and what is too much is dropped
    /// from the lowest priority. Otherwise it returns to its place, and is dropped from the head.
    pub returns_first: bool,
}

impl ReadyRules {
    pub(super) fn of(options: &QueueOptions) -> Self {
        let (priorities, expiry) = (Priorities::of(options), ExpiryRule::of(options));
        Self { priorities, expiry, returns_first: options.quorum.is_some() }
    }
}

/// The expiry of a message that arrives now: by the queue's TTL or its own, whichever is shorter.
pub(super) fn expiry(options: &QueueOptions, now: Timestamp, expiration_ms: Option<u64>) -> Timestamp {
    let ttl_ms = match (options.message_ttl_ms, expiration_ms) {
        (Some(queue), Some(message)) => queue.min(message),
        (queue, message) => match queue.or(message) {
            Some(ttl_ms) => ttl_ms,
            None => return NEVER,
        },
    };
    now.plus(ttl_ms)
}

/// Whether so many messages with so many body bytes are too much.
pub(super) fn exceeds(options: &QueueOptions, (length, bytes): (u64, u64)) -> bool {
    options.max_length.is_some_and(|max| length > max) || options.max_length_bytes.is_some_and(|max| bytes > max)
}

/// By how many messages and body bytes so many are too much.
pub(super) fn overshoot(options: &QueueOptions, (length, bytes): (u64, u64)) -> (u64, u64) {
    let beyond = |max: Option<u64>, there: u64| max.map_or(0, |max| there.saturating_sub(max));
    (beyond(options.max_length, length), beyond(options.max_length_bytes, bytes))
}
