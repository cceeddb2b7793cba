//! Front ends as whoever drives them sees them: state machines without sockets or tasks. Bytes and events go in, requests and bytes
//! come out.

use std::collections::VecDeque;

use bytes::Bytes;

use super::ids::Timestamp;
use super::output::Output;
use super::request::{Event, Request};

/// What the driver is to do with the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Read (when `wants_input`), write, come back at the deadline.
    Open,
    /// Write what is left, then close.
    Closed,
}

/// How far a connection is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has asked for no vhost yet, and no limit of the broker counts it.
    Handshake,
    /// It has: those limits count it, or refuse it.
    Open,
    /// It is closed but for the last words, and counted no more.
    Over,
}

/// A protocol as whoever has its socket sees it.
pub trait FrontEnd {
    /// Handles what the socket had, up to where it has made as many requests as are handled at once: the broker is to do
    /// that, and to say whether it takes more, before what is left over and returned here is given again.
    fn receive<'a>(&mut self, input: &'a [u8], now: Timestamp, requests: &mut Vec<Request>) -> &'a [u8];

    /// Keeps what `receive` has left over, until the broker takes more requests.
    fn keep_input(&mut self, rest: &[u8]);

    /// The same for input that may be referred to instead of copied.
    fn keep_pieces(&mut self, pieces: VecDeque<Bytes>) {
        pieces.iter().for_each(|piece| self.keep_input(piece));
    }

    /// Whether there is something to be done by `go_on` before the socket is read, and it can be done.
    fn can_go_on(&self) -> bool;

    /// Goes on with what was kept. Returns input that is to be received before any other; to be called while `can_go_on`.
    fn go_on(&mut self, now: Timestamp, requests: &mut Vec<Request>) -> Vec<u8>;

    /// Handles one event of the broker.
    fn handle(&mut self, event: Event, now: Timestamp, requests: &mut Vec<Request>);

    /// The broker stops, and has taken what the client had sent before: handles the event that says so.
    fn take_leave(&mut self, event: Event, now: Timestamp, requests: &mut Vec<Request>);

    /// Call after a batch of events.
    fn flush(&mut self, now: Timestamp, requests: &mut Vec<Request>);

    /// Bytes for the socket.
    fn output(&mut self) -> &mut Output;

    /// The socket took so many bytes of the output.
    fn note_written(&mut self, bytes: usize);

    /// Call when `output` is (nearly) written: returns the credit of the deliveries that were in it, once it is worth a
    /// request of `worth` bytes.
    fn return_credit(&mut self, worth: usize, requests: &mut Vec<Request>);

    /// How many requests input makes at most before they are handled.
    fn set_requests_max(&mut self, requests_max: usize);

    fn status(&self) -> Status;

    fn stage(&self) -> Stage;

    /// Whether it takes more input.
    fn wants_input(&self) -> bool;

    /// Whether an alarm holds publishes back, so that the socket can be read although they have no credit.
    fn is_alarmed(&self) -> bool;

    /// Bytes that it holds of messages of which a client has yet to send the rest.
    fn unfinished(&self) -> usize {
        0
    }

    /// Those of them whose rest is behind publishes that an alarm holds back: it cannot come before the alarm ends, which they may keep going.
    fn stranded(&self) -> usize {
        0
    }

    /// The rest of an unfinished message is not read until others have finished theirs, which an alarm may keep them from.
    fn note_held_up(&mut self) {}

    /// The socket is not read for now: what the client says is not heard.
    fn note_deaf(&mut self);

    /// Gives back memory that a busy time has left behind.
    fn trim(&mut self) {}

    /// When `tick` must be called next.
    fn deadline(&self) -> Option<Timestamp>;

    /// Time has passed.
    fn tick(&mut self, now: Timestamp);

    /// What the client calls its connection.
    fn connection_name(&self) -> Option<String>;

    /// Why the connection ended, when it was not by the client's wish.
    fn take_reason(&mut self) -> Option<String>;

    /// Whether the peer says again to the next node that leads what this one has not heard.
    fn is_resumable(&self) -> bool {
        false
    }

    /// What it means that the socket has ended.
    fn departure(&self) -> Departure {
        Departure::Gone
    }
}

/// What has become of a client whose socket has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    Gone,
    /// It goes on with the next node that leads, and keeps what it has.
    Elsewhere,
    /// Nobody knows: the node that it was connected to is lost.
    NodeLost,
}
