//! The modules of the broker that are fuzzed, under its name, and what they need: built for coverage, the rest of it would take ten
//! minutes and nobody would call it.

#![allow(dead_code, unused_imports, unreachable_pub)]

#[path = "../../../src/broker/mod.rs"]
mod broker;
#[path = "../../../src/log/mod.rs"]
pub mod log;
#[path = "../../../src/model/mod.rs"]
pub mod model;
mod oauth2;
#[path = "../../../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../../../src/queue/mod.rs"]
mod queue;
#[path = "../../../src/raft/mod.rs"]
mod raft;
#[path = "../../../src/relay/mod.rs"]
mod relay;
#[path = "../../../src/routing/mod.rs"]
pub mod routing;

// Code is generated for all that can be reached from outside.
pub use broker::definitions;
pub use queue::stream;
