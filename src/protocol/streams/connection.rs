//! One connection of the stream protocol: its state, frames as they come, refusals, timers and its end.

mod commands;
mod handshake;
mod rechecking;
mod told;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use super::StreamSettings;
use super::wire::{Fields, RESPONSE, code, frame, key, put_map, put_string, total_of};
use crate::model::exception::ReplyCode;
use crate::model::front_end::{Stage, Status};
use crate::model::ids::{ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::names::{QueueName, UserName};
use crate::model::output::Output;
use crate::model::request::{Event, Request};
use crate::model::statistics::{ConnectionRecord, ConnectionState, StreamReader};
use crate::model::stream::{Address, Nodes, StreamAnswer};
use crate::model::table::{FieldTable, FieldValue};
use crate::protocol::budget::Charge;
use crate::protocol::heartbeats::{HEARTBEAT_LENGTH, Heartbeats};

/// The largest frame before `Open` has succeeded.
const INITIAL_FRAME_MAX: u32 = 8192;
/// Before a login that failed is answered: whoever guesses is to take long.
const REFUSAL_MS: u64 = 3_000;
/// The longest wait for the client's answer to `Close`.
const CLOSE_TIMEOUT_MS: u64 = 10_000;
/// Bytes that wait for the socket, above which it is not read.
const OUTPUT_MAX: usize = 4 * 1024 * 1024;
/// An emptied buffer that is larger is given back.
const BUFFER_KEEP: usize = 64 * 1024;
/// The longest name of a publisher, a group or an offset.
const NAME_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Greeting,
    LoggingIn,
    /// Awaiting the client's `Tune`.
    Tuning,
    /// Awaiting `Open`.
    Opening,
    OpeningVhost,
    Running,
    /// `Close` is sent, and its answer awaited.
    Closing,
    /// Nothing more is read; at the deadline what there is to say is said, and the socket closes.
    Silent,
    Closed,
}

/// A command that waits for its answer.
#[derive(Debug)]
struct Asked {
    key: u16,
    correlation: u32,
    /// The publisher or subscription that there is if it succeeds.
    joins: Joins,
}

/// What there is under a number of the client's once it is answered.
type Joins = Option<(u8, Joining)>;

#[derive(Debug)]
enum Joining {
    Publisher { stream: QueueName, reference: Option<Arc<str>> },
    Subscription { consumer: ConsumerId, reader: Box<StreamReader>, charge: Charge },
}

#[derive(Debug)]
struct Publisher {
    serial: u32,
    id: QueueId,
    stream: QueueName,
    reference: Option<Arc<str>>,
}

#[derive(Debug)]
struct Subscription {
    id: QueueId,
    consumer: ConsumerId,
    charge: Charge,
    /// The numbers under which it was told to begin or end, and has not answered.
    updates: Vec<u32>,
}

/// The state machine of one connection. See [`crate::model::front_end::FrontEnd`].
#[derive(Debug)]
pub struct Connection {
    settings: Arc<StreamSettings>,
    id: ConnectionId,
    /// Where the client is connected to.
    address: Address,
    state: State,
    /// The front of a frame that has not come whole.
    partial: Vec<u8>,
    /// Input that waits for credit, or an answer.
    held: Vec<u8>,
    requests_max: usize,
    output: Output,
    /// Bytes of chunks in `output` whose credit has not been returned.
    delivered: usize,
    frame_max: u32,
    external: Option<Result<UserName, String>>,
    mechanism: String,
    user: Option<UserName>,
    /// The command that a login or a vhost answers.
    awaited: (u16, u32),
    /// The number under which an answer is awaited.
    asked: Option<(u32, Asked)>,
    next_number: u32,
    next_serial: u32,
    publishers: BTreeMap<u8, Publisher>,
    subscriptions: BTreeMap<u8, Subscription>,
    next_update: u32,
    /// When it is asked next whether the user may still publish.
    recheck_at: Timestamp,
    /// The version of `Deliver` that the client reads.
    deliver_version: u16,
    /// The serial of the last [`Append`].
    appends: u64,
    /// It has published or stored something since it last waited for all of that.
    has_written: bool,
    /// As the node that leads has told them, if that is another one.
    nodes: Option<Arc<Nodes>>,
    is_alarmed: bool,
    /// The next of its frames is a publish, and has to wait for the end of the alarm.
    is_held: bool,
    /// It has logged in again, and that is not answered yet.
    is_renewing: bool,
    /// It has asked for something that takes long: others are first.
    is_tired: bool,
    deadline: Option<Timestamp>,
    /// What is said at the deadline of `Silent`.
    last_words: Vec<u8>,
    heartbeats: Heartbeats,
    client_name: Option<String>,
    reason: Option<String>,
    record: Arc<ConnectionRecord>,
}

impl Connection {
    /// `address` is where the client is connected to.
    #[must_use]
    pub fn new(settings: Arc<StreamSettings>, id: ConnectionId, address: Address, now: Timestamp) -> Self {
        let deadline = Some(now.plus(settings.handshake_timeout_ms));
        Self {
            settings,
            id,
            address,
            state: State::Greeting,
            partial: Vec::new(),
            held: Vec::new(),
            requests_max: usize::MAX,
            output: Output::default(),
            delivered: 0,
            frame_max: INITIAL_FRAME_MAX,
            external: None,
            mechanism: String::new(),
            user: None,
            awaited: (0, 0),
            asked: None,
            next_number: 1,
            next_serial: 1,
            publishers: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            next_update: 0,
            recheck_at: now.plus(rechecking::RECHECK_MS),
            deliver_version: 1,
            appends: 0,
            has_written: false,
            nodes: None,
            is_alarmed: false,
            is_held: false,
            is_renewing: false,
            is_tired: false,
            deadline,
            last_words: Vec::new(),
            heartbeats: Heartbeats::default(),
            client_name: None,
            reason: None,
            record: Arc::default(),
        }
    }

    /// Offers EXTERNAL: the transport knows who the client is by its certificate, or why it does not.
    pub fn offer_external(&mut self, user: Result<UserName, String>) {
        self.external = Some(user);
    }

    /// Where listings find what this connection does.
    #[must_use]
    pub fn with_record(self, record: &Arc<ConnectionRecord>) -> Self {
        Self { record: Arc::clone(record), ..self }
    }

    pub(super) fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    pub(super) fn set_requests_max(&mut self, requests_max: usize) {
        self.requests_max = requests_max;
    }

    pub(super) fn stage(&self) -> Stage {
        match self.state {
            State::Greeting | State::LoggingIn | State::Tuning | State::Opening => Stage::Handshake,
            State::OpeningVhost | State::Running => Stage::Open,
            State::Closing | State::Silent | State::Closed => Stage::Over,
        }
    }

    pub(super) fn status(&self) -> Status {
        if self.state == State::Closed { Status::Closed } else { Status::Open }
    }

    /// Commands are carried out one after the other: what comes behind one may rely on it.
    fn waits(&self) -> bool {
        matches!(self.state, State::LoggingIn | State::OpeningVhost | State::Silent | State::Closed)
            || self.asked.is_some()
            || self.is_renewing && self.state == State::Running
            || self.is_tired
            || self.is_held
    }

    pub(super) fn wants_input(&self) -> bool {
        !self.waits() && self.output.len() < OUTPUT_MAX
    }

    /// Others have had their turn.
    pub(super) fn rest(&mut self) {
        self.is_tired = false;
    }

    pub(super) fn is_alarmed(&self) -> bool {
        self.is_alarmed
    }

    pub(super) fn unfinished(&self) -> usize {
        self.partial.len()
    }

    pub(super) fn receive<'a>(&mut self, mut input: &'a [u8], now: Timestamp, requests: &mut Vec<Request>) -> &'a [u8] {
        self.heartbeats.note_heard();
        loop {
            if matches!(self.state, State::Silent | State::Closed) {
                return &[];
            }
            if input.is_empty() || self.waits() || requests.len() >= self.requests_max {
                return input;
            }
            // What fills memory or disk waits until there is room. Everything else goes on, so that there will be.
            if self.is_alarmed && self.begins_publish(input) {
                self.hold(Some(now));
                return input;
            }
            if self.partial.is_empty()
                && let Some((length, rest)) = input.split_first_chunk::<4>()
                && let Some((frame, behind)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
                && u32::from_be_bytes(*length) <= self.frame_max
            {
                input = behind;
                self.take_frame(frame, now, requests);
                continue;
            }
            input = self.gather(input, now, requests);
        }
    }

    /// Has its input wait from that time on, or no more.
    fn hold(&mut self, from: Option<Timestamp>) {
        self.is_held = from.is_some();
        self.heartbeats.probe(from);
        if self.state == State::Running {
            self.record.facts.lock().state =
                if self.is_held { ConnectionState::Blocked } else { ConnectionState::Running };
        }
    }

    /// Whether the input shows a frame to be a publish. One that was let in before is finished: its front would take memory for good.
    fn begins_publish(&self, input: &[u8]) -> bool {
        self.partial.len() < 4 + 2 && self.partial.iter().chain(input).skip(4).take(2).eq(&key::PUBLISH.to_be_bytes())
    }

    /// Takes what there is of a frame that has not come whole; as much memory as has come.
    fn gather<'a>(&mut self, input: &'a [u8], now: Timestamp, requests: &mut Vec<Request>) -> &'a [u8] {
        let missing = |partial: &[u8]| match partial.first_chunk::<4>() {
            Some(length) => 4 + u32::from_be_bytes(*length) as usize - partial.len(),
            None => 4 - partial.len(),
        };
        let (taken, rest) = input.split_at(missing(&self.partial).min(input.len()));
        self.partial.extend_from_slice(taken);
        let length = self.partial.first_chunk::<4>().map(|length| u32::from_be_bytes(*length));
        if length.is_some_and(|length| length > self.frame_max) {
            self.partial = Vec::new();
            self.refuse(code::FRAME_TOO_LARGE, "frame too large", now);
            return &[];
        }
        if length.is_some() && missing(&self.partial) == 0 {
            let mut whole = mem::take(&mut self.partial);
            self.take_frame(&whole[4..], now, requests);
            whole.clear();
            if whole.capacity() <= BUFFER_KEEP {
                self.partial = whole;
            }
        }
        rest
    }

    pub(super) fn keep_input(&mut self, rest: &[u8]) {
        self.held.extend_from_slice(rest);
    }

    pub(super) fn can_go_on(&self) -> bool {
        !self.held.is_empty() && self.wants_input()
    }

    pub(super) fn take_held(&mut self) -> Vec<u8> {
        mem::take(&mut self.held)
    }

    /// Says why, and closes; before the connection is open, without a word.
    fn refuse(&mut self, code: u16, why: &str, now: Timestamp) {
        self.count_refusals(code, 1);
        self.reason = Some(why.to_owned());
        if self.state != State::Running {
            self.state = State::Closed;
            return;
        }
        self.say_goodbye(code, why, now);
    }

    fn count_refusals(&self, code: u16, count: usize) {
        if let Some(total) = total_of(code) {
            self.record.stream_totals.add_shared(total, count as u64);
        }
    }

    fn say_goodbye(&mut self, code: u16, why: &str, now: Timestamp) {
        self.output.append(|out| {
            frame(out, key::CLOSE, 1, |out| {
                out.extend_from_slice(&1u32.to_be_bytes());
                out.extend_from_slice(&code.to_be_bytes());
                put_string(out, why);
            });
        });
        self.state = State::Closing;
        self.deadline = Some(now.plus(CLOSE_TIMEOUT_MS));
    }

    /// Closes after a while, in which nothing is heard.
    fn refuse_slowly(&mut self, code: u16, why: &str, now: Timestamp) {
        let (key, correlation) = self.awaited;
        self.count_refusals(code, 1);
        self.last_words.clear();
        frame(&mut self.last_words, key | RESPONSE, 1, |out| {
            out.extend_from_slice(&correlation.to_be_bytes());
            out.extend_from_slice(&code.to_be_bytes());
        });
        self.reason = Some(why.to_owned());
        (self.state, self.deadline) = (State::Silent, Some(now.plus(REFUSAL_MS)));
    }

    fn respond(&mut self, (key, correlation): (u16, u32), code: u16, fill: impl FnOnce(&mut Vec<u8>)) {
        self.count_refusals(code, 1);
        self.output.append(|out| {
            frame(out, key | RESPONSE, 1, |out| {
                out.extend_from_slice(&correlation.to_be_bytes());
                out.extend_from_slice(&code.to_be_bytes());
                fill(out);
            });
        });
    }

    fn take_frame(&mut self, bytes: &[u8], now: Timestamp, requests: &mut Vec<Request>) {
        let mut fields = Fields(bytes);
        let known = match (fields.short(), fields.short()) {
            (Some(key::HEARTBEAT), Some(_)) => Some(()),
            (Some(key), Some(version)) => match self.state {
                State::Greeting => self.greet((key, version), fields, requests),
                State::Tuning => self.tuned(key, fields, now),
                State::Opening => self.open((key, version), fields, requests),
                State::Running => self.command((key, version), fields, now, requests),
                State::Closing => {
                    if key == key::CLOSE | RESPONSE {
                        self.state = State::Closed;
                    }
                    Some(())
                }
                State::LoggingIn | State::OpeningVhost | State::Silent | State::Closed => Some(()),
            },
            _ => None,
        };
        if known.is_none() {
            self.refuse(code::UNKNOWN_FRAME, "unknown frame", now);
        }
    }

    pub(super) fn handle(&mut self, event: Event, now: Timestamp) {
        match event {
            Event::Stream(event) => self.stream_event(*event),
            Event::LoggedIn if self.state == State::LoggingIn => {
                self.respond(self.awaited, code::OK, |_| {});
                let (frame_max, heartbeat) = (self.settings.frame_max, u32::from(self.settings.heartbeat));
                self.output.append(|out| {
                    frame(out, key::TUNE, 1, |out| {
                        out.extend_from_slice(&frame_max.to_be_bytes());
                        out.extend_from_slice(&heartbeat.to_be_bytes());
                    });
                });
                self.record.facts.lock().state = ConnectionState::Tuning;
                self.state = State::Tuning;
            }
            Event::LoginRefused => self.refuse_slowly(code::AUTHENTICATION_FAILURE, "login refused", now),
            Event::VhostOpened if self.state == State::OpeningVhost => {
                let (host, port) = self.address.clone();
                self.respond(self.awaited, code::OK, |out| {
                    put_map(out, &[("advertised_host", &host), ("advertised_port", &port.to_string())]);
                });
                self.record.facts.lock().state = ConnectionState::Running;
                (self.state, self.deadline) = (State::Running, None);
            }
            Event::SecretUpdated => {
                self.is_renewing = false;
                self.respond(self.awaited, code::OK, |_| {});
            }
            // The broker stops: that is nothing that the client is not allowed.
            Event::Exception { exception, .. } if exception.code == ReplyCode::ConnectionForced => {
                (self.reason, self.state) = (Some(exception.text), State::Closed);
            }
            Event::Exception { exception, .. } => {
                let code =
                    if self.state == State::OpeningVhost { code::VHOST_ACCESS } else { code::AUTHENTICATION_FAILURE };
                self.refuse_slowly(code, &exception.text, now);
            }
            // What is asked for under a number is done.
            Event::Answer { channel, .. } => self.answer(channel.serial, StreamAnswer::Done),
            Event::Blocked { .. } => self.is_alarmed = true,
            Event::Unblocked => {
                self.is_alarmed = false;
                self.hold(None);
            }
            // Without a word, as RabbitMQ does: the Java client takes a `Close` for an end that it wanted, and never connects again.
            Event::Shutdown { text } | Event::ForceClose { text } => {
                (self.reason, self.state) = (Some(text), State::Closed)
            }
            Event::LoggedIn
            | Event::VhostOpened
            | Event::KnownByName
            | Event::Incarnations(_)
            | Event::Reads { .. }
            | Event::Deliver { .. }
            | Event::Confirm { .. }
            | Event::Routed { .. }
            | Event::Return { .. }
            | Event::PublishRefused { .. }
            | Event::ConsumerTimeout { .. }
            | Event::ConsumerCancelled { .. }
            | Event::ConnectionClosed
            | Event::Synced { .. }
            | Event::Referred(_)
            | Event::Internal(_) => {}
        }
    }

    pub(super) fn note_written(&mut self, bytes: usize) {
        self.heartbeats.note_written(bytes);
    }

    pub(super) fn return_credit(&mut self, worth: usize, requests: &mut Vec<Request>) {
        if self.delivered > 0 && (self.delivered >= worth || self.output.is_empty()) {
            requests.push(Request::DeliveriesSent { bytes: mem::take(&mut self.delivered) });
        }
    }

    pub(super) fn note_deaf(&mut self) {
        self.heartbeats.note_deaf();
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.deadline.into_iter().chain(self.heartbeats.next()).min()
    }

    pub(super) fn tick(&mut self, now: Timestamp) {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            let last_words = mem::take(&mut self.last_words);
            self.output.append(|out| out.extend_from_slice(&last_words));
            self.reason.get_or_insert_with(|| "the client took too long".to_owned());
            (self.state, self.deadline) = (State::Closed, None);
            return;
        }
        if self.heartbeats.is_due(now, self.output.len()) {
            self.output.append(|out| frame(out, key::HEARTBEAT, 1, |_| {}));
        }
        if self.heartbeats.is_silent(now, self.output.len() >= OUTPUT_MAX) {
            self.reason = Some("missed heartbeats from the client".to_owned());
            self.state = State::Closed;
        }
    }

    pub(super) fn client_name(&self) -> Option<String> {
        self.client_name.clone()
    }

    pub(super) fn take_reason(&mut self) -> Option<String> {
        self.reason.take()
    }
}

// `Heartbeats` counts them among what is written.
const _: () = assert!(HEARTBEAT_LENGTH == 4 + 2 + 2);

/// Without those whose names are too long for a table; none of them means anything.
fn table_of(properties: &[(&str, &str)]) -> Arc<FieldTable> {
    let fitting = properties.iter().filter(|(name, _)| name.len() <= NAME_MAX);
    Arc::new(FieldTable(fitting.map(|(name, value)| ((*name).into(), FieldValue::string(value))).collect()))
}
