//! One connection of the stream protocol: greeting, login, commands and their answers, publishers and subscriptions.

mod rechecking;
mod told;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use super::wire::{COMMANDS, Fields, RESPONSE, code, frame, key, put_count, put_map, put_string, total_of};
use super::{StreamSettings, publish};
use crate::model::exception::ReplyCode;
use crate::model::front_end::{Stage, Status};
use crate::model::ids::{ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::names::{ExchangeName, QueueName, RoutingKey, UserName, VhostName, without_line_ends};
use crate::model::output::Output;
use crate::model::request::{Event, Mechanism, Request};
use crate::model::statistics::{ConnectionRecord, ConnectionState, StreamReader, StreamTotal};
use crate::model::stream::{
    Address, Append, GroupMember, Handle, Nodes, OffsetSpec, ROUTINE, ReadRequest, StreamAnswer, StreamAsk,
    StreamOrder, StreamQuestion,
};
use crate::model::table::{ARGUMENTS_MAX, FieldTable, FieldValue};
use crate::protocol::budget::Charge;
use crate::protocol::heartbeats::{HEARTBEAT_LENGTH, Heartbeats};
use crate::protocol::login;

/// The largest frame before `Open` has succeeded.
const INITIAL_FRAME_MAX: u32 = 8192;
/// Before a login that failed is answered: whoever guesses is to take long.
const REFUSAL_MS: u64 = 3_000;
/// The longest wait for the client's answer to `Close`.
const CLOSE_TIMEOUT_MS: u64 = 10_000;
/// Bytes that wait for the socket, above which it is not read.
const OUTPUT_MAX: usize = 4 * 1024 * 1024;
/// Bytes of what a reader says of itself: its name, and the values that it wants.
const PROPERTIES_MAX: usize = 8 * 1024;
/// Bytes of memory that a stream needs for a member of a group, if it is the only one.
const MEMBER_BYTES: usize = 1024;
/// An emptied buffer that is larger is given back.
const BUFFER_KEEP: usize = 64 * 1024;
/// The longest name of a publisher, a group or an offset.
const NAME_MAX: usize = 255;
/// Streams that one `Metadata` may ask for, unless a super stream may have more: three bytes of it take a hundred until it is answered.
const FOUND_MAX: usize = 10_000;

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

    /// Before anybody has logged in. None ends the connection, as everywhere below.
    fn greet(&mut self, (key, version): (u16, u16), mut fields: Fields<'_>, requests: &mut Vec<Request>) -> Option<()> {
        let correlation = fields.long()?;
        match (key, version) {
            (key::PEER_PROPERTIES, 1) => {
                let properties = fields.map()?;
                if let Some((_, name)) = properties.iter().rfind(|(key, _)| *key == "connection_name") {
                    self.client_name = Some((*name).to_owned());
                }
                self.record.facts.lock().client_properties = table_of(&properties);
                let settings = Arc::clone(&self.settings);
                let own: Vec<(&str, &str)> =
                    settings.server_properties.iter().map(|(name, value)| (&**name, &**value)).collect();
                self.respond((key, correlation), code::OK, |out| put_map(out, &own));
            }
            (key::SASL_HANDSHAKE, 1) => {
                let mechanisms: Vec<String> = self.mechanisms().into_iter().map(str::to_owned).collect();
                self.respond((key, correlation), code::OK, |out| {
                    put_count(out, mechanisms.len());
                    mechanisms.iter().for_each(|mechanism| put_string(out, mechanism));
                });
            }
            (key::SASL_AUTHENTICATE, 1) => {
                let (mechanism, response) = (fields.string()?, fields.bytes()?);
                if !self.mechanisms().contains(&mechanism) {
                    self.respond((key, correlation), code::NO_MECHANISM, |_| {});
                    self.reason = Some(format!("unknown authentication mechanism '{mechanism}'"));
                    self.state = State::Closed;
                    return Some(());
                }
                let parsed = login::parse(mechanism, &self.mechanisms(), response, self.external.as_ref()).ok()?;
                if let Mechanism::Password { user, .. } = &parsed {
                    self.user = Some(user.clone());
                }
                mechanism.clone_into(&mut self.mechanism);
                self.record.facts.lock().mechanism.clone_from(&self.mechanism);
                self.awaited = (key, correlation);
                self.state = State::LoggingIn;
                requests.push(Request::Login { mechanism: parsed });
            }
            _ => return None,
        }
        Some(())
    }

    fn mechanisms(&self) -> Vec<&str> {
        let offered = self.settings.mechanisms.iter().map(String::as_str);
        offered.filter(|mechanism| *mechanism != "EXTERNAL" || self.external.is_some()).collect()
    }

    fn tuned(&mut self, key: u16, mut fields: Fields<'_>, now: Timestamp) -> Option<()> {
        if key & !RESPONSE != key::TUNE {
            return None;
        }
        let (frame_max, heartbeat) = (fields.long()?, fields.long()?);
        // 0 is no limit.
        let limit = |max: u32| if max == 0 { u32::MAX } else { max };
        self.frame_max = limit(frame_max).min(limit(self.settings.frame_max));
        self.heartbeats = Heartbeats::every(u64::from(heartbeat) * 1000, now);
        let mut facts = self.record.facts.lock();
        (facts.frame_max, facts.heartbeat) = (self.frame_max, u16::try_from(heartbeat).unwrap_or(u16::MAX));
        facts.state = ConnectionState::Opening;
        drop(facts);
        self.state = State::Opening;
        Some(())
    }

    fn open(&mut self, (key, version): (u16, u16), mut fields: Fields<'_>, requests: &mut Vec<Request>) -> Option<()> {
        if (key, version) != (key::OPEN, 1) {
            return None;
        }
        self.awaited = (key, fields.long()?);
        requests.push(Request::OpenVhost(VhostName::new(fields.string()?)));
        self.state = State::OpeningVhost;
        Some(())
    }

    fn command(
        &mut self,
        (key, version): (u16, u16),
        mut fields: Fields<'_>,
        now: Timestamp,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        if matches!(key, key::PUBLISH | key::CREDIT | key::STORE_OFFSET) {
            return self.unanswered((key, version), fields, now, requests);
        }
        let command = (key, fields.long()?);
        if key == key::CONSUMER_UPDATE | RESPONSE && version == 1 {
            let _ = fields.short()?;
            let from = if fields.0.is_empty() { None } else { fields.offset() };
            return self.updated(command.1, from, requests);
        }
        if version != 1 {
            return None;
        }
        match key {
            key::CLOSE => self.answer_end(command, requests),
            key::SASL_AUTHENTICATE => return self.authenticate_again(command, fields, now, requests),
            key::EXCHANGE_COMMAND_VERSIONS => {
                let theirs = fields.array(|fields| Some((fields.short()?, fields.short()?, fields.short()?)))?;
                let reads_second = theirs.iter().any(|(key, _, most)| (*key, *most) == (key::DELIVER, 2));
                self.deliver_version = if reads_second { 2 } else { 1 };
                self.respond(command, code::OK, |out| {
                    put_count(out, COMMANDS.len());
                    for (key, least, most) in COMMANDS {
                        [key, least, most].iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
                    }
                });
            }
            key::DECLARE_PUBLISHER => return self.declare_publisher(command, fields, requests),
            key::DELETE_PUBLISHER => self.delete_publisher(command, fields.octet()?, requests),
            key::SUBSCRIBE if self.next_serial == u32::MAX => {
                let why = "it has had as many subscriptions as can be numbered";
                (self.reason, self.state) = (Some(why.to_owned()), State::Closed);
            }
            key::SUBSCRIBE => return self.subscribe(command, fields, requests),
            key::UNSUBSCRIBE => self.unsubscribe(command, fields.octet()?, requests),
            key::METADATA if Fields(fields.0).long()? as usize > FOUND_MAX.max(self.settings.partitions_max) => {
                self.refuse(code::PRECONDITION_FAILED, "metadata of too many streams are asked for at once", now);
            }
            _ => {
                let ask = self.named(command, fields)?;
                self.is_tired = true;
                if let Some(ask) = ask {
                    self.ask(Some((command, None)), ask, requests);
                }
            }
        }
        Some(())
    }

    /// Commands that have no answer.
    fn unanswered(
        &mut self,
        (key, version): (u16, u16),
        mut fields: Fields<'_>,
        now: Timestamp,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        match (key, version) {
            (key::PUBLISH, 1 | 2) => {
                self.publish(fields, version, requests).map(|()| self.recheck_if_due(now, requests))
            }
            (key::CREDIT, 1) => {
                let (subscription, credit) = (fields.octet()?, fields.short()?.cast_signed());
                self.credit(subscription, credit, requests)
            }
            (key::STORE_OFFSET, 1) => {
                let (reference, stream, offset) = (fields.string()?, fields.string()?, fields.long_long()?);
                if reference.len() <= NAME_MAX {
                    let (stream, reference) = (QueueName::new(stream), reference.into());
                    self.has_written = true;
                    self.ask(None, StreamAsk::StoreOffset { stream, reference, offset }, requests);
                }
                Some(())
            }
            _ => None,
        }
    }

    fn delete_publisher(&mut self, command: (u16, u32), publisher: u8, requests: &mut Vec<Request>) {
        let Some(Publisher { id, .. }) = self.publishers.remove(&publisher) else {
            return self.respond(command, code::NO_PUBLISHER, |_| {});
        };
        self.record.streams.lock().publishers.remove(&publisher);
        order(id, StreamOrder::DeletePublisher { publisher }, requests);
        self.answer_end(command, requests);
    }

    fn unsubscribe(&mut self, command: (u16, u32), subscription: u8, requests: &mut Vec<Request>) {
        let Some(Subscription { id, consumer, .. }) = self.subscriptions.remove(&subscription) else {
            return self.respond(command, code::NO_SUBSCRIPTION, |_| {});
        };
        self.record.streams.lock().readers.remove(&subscription);
        order(id, StreamOrder::Unsubscribe { consumer }, requests);
        self.answer_end(command, requests);
    }

    /// Answers the end of a publisher, a subscription or the connection once all is there that was written before: whoever takes over
    /// asks for the last number or offset next, perhaps another node.
    fn answer_end(&mut self, command: (u16, u32), requests: &mut Vec<Request>) {
        if mem::take(&mut self.has_written) {
            self.ask(Some((command, None)), StreamAsk::Flush, requests);
        } else {
            self.done(command);
        }
    }

    fn done(&mut self, command: (u16, u32)) {
        self.respond(command, code::OK, |_| {});
        if command.0 == key::CLOSE {
            self.state = State::Closed;
        }
    }

    /// Commands that are questions about names. The inner none was answered already.
    fn named(&mut self, command: (u16, u32), mut fields: Fields<'_>) -> Option<Option<StreamAsk>> {
        let question = |stream: &str, question| StreamAsk::Ask { stream: QueueName::new(stream), question };
        Some(Some(match command.0 {
            key::QUERY_PUBLISHER_SEQUENCE => {
                let (reference, stream) = (fields.string()?, fields.string()?);
                question(stream, StreamQuestion::Sequence(reference.into()))
            }
            key::QUERY_OFFSET => {
                let (reference, stream) = (fields.string()?, fields.string()?);
                question(stream, StreamQuestion::Offset(reference.into()))
            }
            key::STREAM_STATS => question(fields.string()?, StreamQuestion::Statistics),
            key::RESOLVE_OFFSET_SPEC => {
                let stream = fields.string()?;
                question(stream, StreamQuestion::Resolve(fields.offset()?))
            }
            key::CREATE => {
                let stream = without_line_ends(fields.string()?);
                let Some(arguments) = arguments(&fields.map()?) else {
                    self.respond(command, code::PRECONDITION_FAILED, |_| {});
                    return Some(None);
                };
                StreamAsk::Create { stream: QueueName::new(&stream), arguments }
            }
            key::DELETE => StreamAsk::Delete { stream: QueueName::new(fields.string()?) },
            key::METADATA => {
                let streams = fields.array(|fields| fields.string().map(QueueName::new))?;
                StreamAsk::Find { streams }
            }
            key::ROUTE => {
                let (key, exchange) = (fields.string()?, fields.string()?);
                StreamAsk::Route { exchange: ExchangeName::new(exchange), key: RoutingKey::new(key.as_bytes()) }
            }
            key::PARTITIONS => StreamAsk::Partitions { exchange: ExchangeName::new(fields.string()?) },
            key::CREATE_SUPER_STREAM => {
                let name = fields.string()?;
                let (streams, keys) = (fields.array(Fields::string)?, fields.array(Fields::string)?);
                let distinct: BTreeSet<&str> = streams.iter().copied().collect();
                let is_possible = streams.len() == keys.len()
                    && keys.iter().all(|key| key.len() <= NAME_MAX)
                    && distinct.len() == streams.len()
                    && streams.len() <= self.settings.partitions_max;
                let Some(arguments) = arguments(&fields.map()?).filter(|_| is_possible) else {
                    self.respond(command, code::PRECONDITION_FAILED, |_| {});
                    return Some(None);
                };
                let partition = |(stream, key): (&str, &str)| (QueueName::new(stream), RoutingKey::new(key.as_bytes()));
                let partitions = streams.into_iter().zip(keys).map(partition).collect();
                StreamAsk::CreateSuper { name: ExchangeName::new(name), partitions, arguments }
            }
            key::DELETE_SUPER_STREAM => StreamAsk::DeleteSuper { name: ExchangeName::new(fields.string()?) },
            _ => return None,
        }))
    }

    fn ask(&mut self, command: Option<((u16, u32), Joins)>, ask: StreamAsk, requests: &mut Vec<Request>) {
        let number = self.next_number;
        // 0 is nobody's.
        self.next_number = number % (ROUTINE - 1) + 1;
        if let Some(((key, correlation), joins)) = command {
            self.asked = Some((number, Asked { key, correlation, joins }));
        }
        requests.push(Request::AskOfStreams { number, ask: Box::new(ask) });
    }

    fn authenticate_again(
        &mut self,
        command: (u16, u32),
        mut fields: Fields<'_>,
        now: Timestamp,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        let (mechanism, response) = (fields.string()?, fields.bytes()?);
        self.awaited = command;
        if mechanism != self.mechanism {
            self.refuse_slowly(code::OTHER_MECHANISM, "another mechanism than before", now);
            return Some(());
        }
        match login::parse(mechanism, &self.mechanisms(), response, self.external.as_ref()).ok()? {
            Mechanism::Password { user, password, .. } if self.user.as_ref() == Some(&user) => {
                requests.push(Request::UpdateSecret(password));
                self.check_again(requests);
            }
            Mechanism::Password { .. } => {
                self.respond(command, code::OTHER_USER, |_| {});
                self.state = State::Closed;
            }
            Mechanism::Anonymous | Mechanism::Known { .. } | Mechanism::External { .. } => {
                self.respond(command, code::OK, |_| {});
                self.check_again(requests);
            }
        }
        Some(())
    }

    fn declare_publisher(
        &mut self,
        command: (u16, u32),
        mut fields: Fields<'_>,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        let (publisher, reference, stream) = (fields.octet()?, fields.string()?, QueueName::new(fields.string()?));
        let reference: Option<Arc<str>> = (!reference.is_empty()).then(|| reference.into());
        let is_same = |other: &Publisher| reference.is_some() && other.reference == reference && other.stream == stream;
        let is_taken = self.publishers.contains_key(&publisher) || self.publishers.values().any(is_same);
        if is_taken || reference.as_ref().is_some_and(|reference| reference.len() > NAME_MAX) {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        }
        let joining = Joining::Publisher { stream: stream.clone(), reference: reference.clone() };
        let ask = StreamAsk::DeclarePublisher { publisher, stream, reference };
        self.ask(Some((command, Some((publisher, joining)))), ask, requests);
        Some(())
    }

    fn publish(&mut self, mut fields: Fields<'_>, version: u16, requests: &mut Vec<Request>) -> Option<()> {
        let publisher = fields.octet()?;
        let published = publish::read(fields, version)?;
        let Some(Publisher { id, serial, reference, .. }) = self.publishers.get(&publisher) else {
            let ids = published.parts.into_iter().flat_map(|(ids, _)| ids).chain(published.refused).collect::<Vec<_>>();
            self.refuse_messages(publisher, &ids, code::NO_PUBLISHER);
            return Some(());
        };
        let count: usize = published.parts.iter().map(|(ids, _)| ids.len()).sum();
        self.record.stream_totals.add_shared(StreamTotal::Received, (count + published.refused.len()) as u64);
        if let Some(shown) = self.record.streams.lock().publishers.get_mut(&publisher) {
            shown.published += (count + published.refused.len()) as u64;
        }
        for (ids, entries) in published.parts {
            let (publisher, reference) = (Handle { id: publisher, serial: *serial }, reference.clone());
            (self.appends, self.has_written) = (self.appends + 1, true);
            order(
                *id,
                StreamOrder::Append(Append { serial: self.appends, publisher, reference, ids, entries }),
                requests,
            );
        }
        self.refuse_messages(publisher, &published.refused, code::PRECONDITION_FAILED);
        Some(())
    }

    fn refuse_messages(&mut self, publisher: u8, ids: &[u64], code: u16) {
        if ids.is_empty() {
            return;
        }
        if let Some(shown) = self.record.streams.lock().publishers.get_mut(&publisher) {
            shown.errored += ids.len() as u64;
        }
        self.count_refusals(code, ids.len());
        self.output.append(|out| {
            frame(out, key::PUBLISH_ERROR, 1, |out| {
                out.push(publisher);
                put_count(out, ids.len());
                for id in ids {
                    out.extend_from_slice(&id.to_be_bytes());
                    out.extend_from_slice(&code.to_be_bytes());
                }
            });
        });
    }

    fn subscribe(&mut self, command: (u16, u32), mut fields: Fields<'_>, requests: &mut Vec<Request>) -> Option<()> {
        let (subscription, stream) = (fields.octet()?, QueueName::new(fields.string()?));
        let (from, credit) = (fields.offset()?, fields.short()?);
        let is_long = fields.0.len() > PROPERTIES_MAX;
        let properties = if fields.0.is_empty() || is_long { Vec::new() } else { fields.map()? };
        if is_long {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        }
        if self.subscriptions.contains_key(&subscription) {
            self.respond(command, code::SUBSCRIPTION_EXISTS, |_| {});
            return Some(());
        }
        let find = |wanted: &str| properties.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        let (name, is_single) = (find("name"), find("single-active-consumer") == Some("true"));
        if is_single && name.is_none_or(str::is_empty) || name.is_some_and(|name| name.len() > NAME_MAX) {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        }
        let consumer = ConsumerId { connection: self.id, serial: self.next_serial, channel: 1 };
        self.next_serial += 1;
        let filters = properties.iter().filter(|(name, _)| name.starts_with("filter."));
        let request = ReadRequest {
            subscription,
            consumer,
            from,
            credit,
            values: filters.map(|(_, value)| value.as_bytes().to_vec().into()).collect(),
            match_unfiltered: find("match-unfiltered") == Some("true"),
            group: name.filter(|_| is_single).map(|name| GroupMember {
                name: name.into(),
                partition: None,
                joined: Timestamp(0),
            }),
            properties: table_of(&properties),
        };
        let own =
            request.values.iter().map(|value| size_of_val(value) + value.len()).sum::<usize>() + stream.as_str().len();
        let own = own + usize::from(is_single) * MEMBER_BYTES;
        let charged = self.subscriptions.values().map(|other| other.charge.bytes).sum();
        let Ok(charge) =
            self.settings.consumer_budget.charge_consumer(own as u64 + request.properties.memory(), charged)
        else {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        };
        let super_stream = find("super-stream").map(ExchangeName::new);
        let reader = Box::new(StreamReader {
            consumer,
            stream: stream.clone(),
            consumed: 0,
            credits: credit.into(),
            offset: 0,
            is_single,
            is_active: !is_single,
            is_asked: false,
            properties: Arc::clone(&request.properties),
        });
        let joining = Joining::Subscription { consumer, reader, charge };
        let ask = StreamAsk::Subscribe { stream, super_stream, request: Box::new(request) };
        self.ask(Some((command, Some((subscription, joining)))), ask, requests);
        Some(())
    }

    fn credit(&mut self, subscription: u8, credit: i16, requests: &mut Vec<Request>) -> Option<()> {
        match self.subscriptions.get(&subscription) {
            Some(Subscription { id, consumer, .. }) => {
                order(*id, StreamOrder::Credit { consumer: *consumer, credit }, requests);
                if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
                    shown.credits += i64::from(credit);
                }
            }
            None => {
                self.count_refusals(code::NO_SUBSCRIPTION, 1);
                self.output.append(|out| {
                    frame(out, key::CREDIT | RESPONSE, 1, |out| {
                        out.extend_from_slice(&code::NO_SUBSCRIPTION.to_be_bytes());
                        out.push(subscription);
                    });
                });
            }
        }
        Some(())
    }

    fn updated(&mut self, update: u32, from: Option<OffsetSpec>, requests: &mut Vec<Request>) -> Option<()> {
        let asked = self.subscriptions.iter_mut().find(|(_, it)| it.updates.contains(&update));
        let Some((&subscription, Subscription { id, consumer, updates, .. })) = asked else { return Some(()) };
        updates.retain(|other| *other != update);
        order(*id, StreamOrder::Acknowledged { consumer: *consumer, from }, requests);
        if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
            shown.is_asked = false;
        }
        Some(())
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
            Event::VhostOpened => {
                let (host, port) = self.address.clone();
                self.respond(self.awaited, code::OK, |out| {
                    put_map(out, &[("advertised_host", &host), ("advertised_port", &port.to_string())]);
                });
                self.record.facts.lock().state = ConnectionState::Running;
                (self.state, self.deadline) = (State::Running, None);
            }
            Event::SecretUpdated => self.respond(self.awaited, code::OK, |_| {}),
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

fn order(stream: QueueId, order: StreamOrder, requests: &mut Vec<Request>) {
    requests.push(Request::OrderOfStream { stream, order: Box::new(order) });
}

/// Arguments of a stream from those of the protocol, which are texts; none if one that is to be a number is not, or
/// they are too many.
fn arguments(pairs: &[(&str, &str)]) -> Option<FieldTable> {
    const NUMBERS: [&str; 4] =
        ["max-length-bytes", "stream-max-segment-size-bytes", "initial-cluster-size", "stream-filter-size-bytes"];
    const TEXTS: [&str; 2] = ["max-age", "queue-leader-locator"];
    if pairs.len() > ARGUMENTS_MAX {
        return None;
    }
    let mut arguments = FieldTable::default();
    for (name, value) in pairs {
        if NUMBERS.contains(name) {
            arguments.push(&format!("x-{name}"), FieldValue::I64(value.parse().ok()?));
        } else if TEXTS.contains(name) {
            arguments.push(&format!("x-{name}"), FieldValue::string(value));
        }
    }
    Some(arguments)
}

/// Without those whose names are too long for a table; none of them means anything.
fn table_of(properties: &[(&str, &str)]) -> Arc<FieldTable> {
    let fitting = properties.iter().filter(|(name, _)| name.len() <= NAME_MAX);
    Arc::new(FieldTable(fitting.map(|(name, value)| ((*name).into(), FieldValue::string(value))).collect()))
}
