//! RabbitMQ's stream protocol: clients write and read whole chunks of streams.
//!
//! ```text
//! size u32 | key u16, its highest bit set in responses | version u16 | correlation u32, where there is an answer | …
//! ```
//! All numbers are big-endian. A string has its length before it as i16, bytes and arrays as i32.

mod connection;
mod front_end;
mod publish;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::Budget;
use crate::model::stream::{Address, Nodes};
pub use connection::Connection;

/// What the broker offers and demands of every connection; from the configuration.
#[derive(Clone, Debug)]
pub struct StreamSettings {
    /// The largest frame that clients may send, in bytes. What they read may be larger.
    pub frame_max: u32,
    /// Seconds; 0 is off.
    pub heartbeat: u16,
    /// Accept to open, in milliseconds.
    pub handshake_timeout_ms: u64,
    /// SASL mechanisms offered.
    pub mechanisms: Vec<String>,
    pub server_properties: Vec<(String, String)>,
    /// Where clients are to connect to.
    pub advertised: Advertised,
    /// Likewise those that use TLS.
    pub advertised_tls: Advertised,
    /// Partitions of a super stream.
    pub partitions_max: usize,
    /// For subscriptions.
    pub consumer_budget: Budget,
    /// The nodes of the cluster, as they are now; none unless this one leads others.
    pub nodes: Option<Arc<ArcSwap<Nodes>>>,
}

/// An address that clients are told; what is none is where they are already.
#[derive(Clone, Debug, Default)]
pub struct Advertised {
    pub host: Option<String>,
    pub port: Option<u16>,
}

impl Advertised {
    /// The whole address, for a client that is connected to another one.
    #[must_use]
    pub fn or(&self, host: String, port: u16) -> Address {
        (self.host.clone().unwrap_or(host), self.port.unwrap_or(port))
    }
}
