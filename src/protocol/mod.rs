//! Front ends: protocols as state machines, without sockets or tasks. Bytes and events go in, requests and bytes come out.

pub mod amqp091;
mod budget;
mod heartbeats;
mod login;
pub mod proxy;
pub mod streams;

pub use budget::Budget;
