//! The modules of the broker that are fuzzed, under its name, and what they need: built for coverage, the rest of it would take ten
//! minutes and nobody would call it.

#![allow(dead_code, unused_imports, unreachable_pub)]

#[path = "../../../src/broker/mod.rs"]
pub mod broker;
#[path = "../../../src/log/mod.rs"]
pub mod log;
#[path = "../../../src/model/mod.rs"]
pub mod model;
pub mod oauth2;
#[path = "../../../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../../../src/queue/mod.rs"]
pub mod queue;
#[path = "../../../src/raft/mod.rs"]
pub mod raft;
#[path = "../../../src/relay/mod.rs"]
pub mod relay;
#[path = "../../../src/routing/mod.rs"]
pub mod routing;
