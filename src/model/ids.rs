//! Numbers that name things inside a broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::narrow::narrow;

/// A client connection. Where several nodes are one broker the upper 16 bits are the number of the node where the client is; no
/// number is ever used again there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// Whether the client is one of a node of a cluster, and so goes on with the next broker that leads it.
    #[must_use]
    pub fn is_relayed(self) -> bool {
        self.node() != 0
    }

    /// The number of the node where the client is; 0 if it speaks with the broker directly, as all do where there is one node.
    #[must_use]
    pub fn node(self) -> u16 {
        narrow(self.0 >> NODE_SHIFT, "there are 16 bits left")
    }
}

/// Numbers for the connections of one node.
#[derive(Clone, Debug)]
pub struct ConnectionNumbers {
    node: u16,
    next: Arc<AtomicU64>,
}

/// Where in a connection's number the one of its node begins.
const NODE_SHIFT: u32 = 48;

impl Default for ConnectionNumbers {
    /// Of a node that is alone.
    fn default() -> Self {
        Self { node: 0, next: Arc::new(AtomicU64::new(1)) }
    }
}

impl ConnectionNumbers {
    /// Of one node among several. They begin where no earlier process of it has come to: fewer connections than 128 a millisecond
    /// are opened in the long run.
    #[must_use]
    pub fn of_node(node: u16, now: Timestamp) -> Self {
        let since = now.0 << 7 & ((1 << NODE_SHIFT) - 1);
        Self { node, next: Arc::new(AtomicU64::new(u64::from(node) << NODE_SHIFT | since)) }
    }

    #[must_use]
    pub fn node(&self) -> u16 {
        self.node
    }

    #[must_use]
    pub fn next(&self) -> ConnectionId {
        ConnectionId(self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// The same for a connection that is not relayed.
    #[must_use]
    pub fn next_direct(&self) -> ConnectionId {
        ConnectionId(self.next().0 & ((1 << NODE_SHIFT) - 1))
    }
}

/// A queue; never reused, so a queue declared again after deletion has another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueId(pub u64);

impl QueueId {
    /// No queue: a direct reply goes from connection to connection.
    pub const DIRECT_REPLY: Self = Self(0);
    /// No shard has it.
    pub const NONE: Self = Self(0);
}

/// A message's place in its queue: assigned at enqueue from 1, kept across requeues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessageIndex(pub u64);

/// Milliseconds since the Unix epoch. Machines receive time as an argument and never read a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// This time plus `ms`, saturating at the end of time.
    #[must_use]
    pub fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

/// One incarnation of a channel: its number may be reopened, its serial is never reused within the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChannelRef {
    pub connection: ConnectionId,
    /// Unique among all channels and consumers the connection ever had.
    pub serial: u32,
    pub number: u16,
}

/// One consumer, or one channel's stream of `basic.get`s, which owns its unacknowledged messages likewise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConsumerId {
    pub connection: ConnectionId,
    /// Unique among all channels and consumers the connection ever had.
    pub serial: u32,
    /// The channel's number.
    pub channel: u16,
}
