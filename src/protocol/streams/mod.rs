//! RabbitMQ's stream protocol: clients write and read whole chunks of streams.
//!
//! ```text
//! size u32 | key u16, its highest bit set in responses | version u16 | correlation u32, where there is an answer | …
//! ```
//! All numbers are big-endian. A string has its length before it as i16, bytes and arrays as i32.

mod connection;
mod front_end;
mod publish;
pub mod replica;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;

use arc_swap::ArcSwap;

pub use connection::Connection;

/// A host and a port, as clients are told.
pub type Address = (String, u16);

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
    /// The nodes of the cluster, as they are now; none where a node is alone.
    pub nodes: Option<Arc<ArcSwap<Nodes>>>,
}

/// The nodes of a cluster that clients are told of: the one that leads, then others, each address once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Nodes {
    pub plain: Vec<Address>,
    pub tls: Vec<Address>,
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
