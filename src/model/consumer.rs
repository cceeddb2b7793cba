//! Consumers as listings show them.

use std::sync::Arc;

use super::ids::ConsumerId;
use super::names::ConsumerTag;
use super::table::FieldTable;

/// A consumer as listings show it.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerView {
    pub consumer: ConsumerId,
    pub tag: ConsumerTag,
    /// 0 is no limit.
    pub prefetch: u16,
    pub no_ack: bool,
    pub exclusive: bool,
    pub priority: i64,
    /// Whether it may be served: false behind a single active consumer.
    pub active: bool,
    /// Deliveries it has not settled.
    pub unacked: u64,
    /// Whether its prefetch limit lets it take more.
    pub has_room: bool,
    /// How long it may leave a delivery unanswered, in milliseconds, if it has a limit of its own.
    pub timeout_ms: Option<u64>,
    pub arguments: Arc<FieldTable>,
    /// Of a reader of a stream, once that is known.
    pub position: Option<ReaderPosition>,
}

/// Where a reader stands in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderPosition {
    /// The offset with which it goes on.
    pub next: u64,
    /// Messages from there to the end of the stream.
    pub lag: u64,
}
