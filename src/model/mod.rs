//! The nouns: plain data that every other module speaks of. Depends on nothing in the crate.

pub mod browse;
mod capacity;
pub mod claim;
pub mod consumer;
pub mod date;
pub mod durations;
pub mod entity;
pub mod exception;
pub mod expression;
pub mod front_end;
pub mod hash;
pub mod ids;
pub mod message;
pub mod names;
pub mod narrow;
pub mod output;
pub mod plugin;
pub mod policy;
pub mod random;
pub mod request;
#[cfg(test)]
pub(crate) mod seeds;
pub mod source;
pub mod statistics;
pub mod stream;
pub mod table;
pub mod tls;
pub mod vhost;
