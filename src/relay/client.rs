//! A client of another node, as the node sees it that leads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::{Frames, Told, append, message_of, tell_numbers};
use crate::model::front_end::{Departure, FrontEnd, Stage, Status};
use crate::model::ids::{QueueId, Timestamp};
use crate::model::message::Message;
use crate::model::output::Output;
use crate::model::request::{Answer, Event, RESUMED, Request};
use crate::model::statistics::{ChannelRecord, ConnectionRecord};
use crate::model::stream::{Nodes, StreamAnswer, StreamEvent};

/// Bytes of frames that wait, above which the socket is not read.
const WAITING_MAX: usize = 1024 * 1024;
/// Likewise of what waits for the client's node besides deliveries: while that has no room for one, it still passes on requests.
const ANSWERS_MAX: usize = 16 * 1024 * 1024;
/// Bytes that wait for a node which returns no credit for direct replies, from which on those are dropped.
const REPLIES_MAX: usize = 4 * 1024 * 1024;
/// How long the client's node has for the end of a connection that this one wants closed.
const PARTING_MS: u64 = 10_000;
/// So often the client's node hears something at least on a connection that is this client's alone. The system does not probe a connection with bytes under way: it sends them again
/// for a quarter of an hour.
pub const PULSE_MS: u64 = 7_000;
/// Without pulses time passes for it so often: that is when its buffers shrink.
const TICK_MS: u64 = 30_000;
/// The answer to what nobody has asked, which nodes of all releases pass over.
const PULSE: Event = Event::Synced { number: u64::MAX };

/// See the module's documentation.
#[derive(Debug)]
pub struct RemoteClient {
    frames: Frames,
    output: Output,
    requests_max: usize,
    /// Bytes of deliveries whose credit has not come back.
    delivered: usize,
    /// Publishes, by channel and number, with several verdicts to come: how many, and whether one was a rejection.
    verdicts: BTreeMap<(u32, u64), (u32, bool)>,
    /// By serial.
    channels: BTreeMap<u32, Arc<ChannelRecord>>,
    record: Arc<ConnectionRecord>,
    /// What it is told of the cluster, if it is a client of the stream protocol.
    nodes: Option<Arc<ArcSwap<Nodes>>>,
    is_alarmed: bool,
    departure: Departure,
    is_closed: bool,
    deadline: Option<Timestamp>,
    has_pulses: bool,
    credits_replies: bool,
    next_pulse: Option<Timestamp>,
    reason: Option<String>,
}

impl RemoteClient {
    /// Listings find the connection in its record.
    #[must_use]
    pub fn new(record: &Arc<ConnectionRecord>) -> Self {
        Self {
            frames: Frames::default(),
            output: Output::default(),
            requests_max: usize::MAX,
            delivered: 0,
            verdicts: BTreeMap::new(),
            channels: BTreeMap::new(),
            record: Arc::clone(record),
            nodes: None,
            is_alarmed: false,
            departure: Departure::NodeLost,
            is_closed: false,
            deadline: None,
            has_pulses: true,
            credits_replies: true,
            next_pulse: None,
            reason: None,
        }
    }

    /// The same for a client of the stream protocol, which is told of these nodes.
    #[must_use]
    pub fn of_streams(record: &Arc<ConnectionRecord>, nodes: Arc<ArcSwap<Nodes>>) -> Self {
        Self { nodes: Some(nodes), ..Self::new(record) }
    }

    /// Its link cannot fall silent.
    pub fn send_no_pulses(&mut self) {
        self.has_pulses = false;
    }

    /// Its node is of an earlier release.
    pub fn expect_no_credit_for_replies(&mut self) {
        self.credits_replies = false;
    }

    fn read(&mut self, requests: &mut Vec<Request>) {
        while requests.len() < self.requests_max && !self.is_closed {
            match self.frames.next() {
                Ok(None) => return,
                Ok(Some(Told::Request(request))) => self.take(request, requests),
                Ok(Some(Told::News(news))) => news.tell(&self.record),
                Ok(Some(Told::StreamNews(news))) => news.tell(&self.record),
                Ok(Some(Told::LastNumbers(channel, values))) => tell_numbers(&self.record, channel, values),
                Err(error) => {
                    self.reason = Some(error.to_string());
                    self.is_closed = true;
                }
            }
        }
    }

    fn take(&mut self, request: Request, requests: &mut Vec<Request>) {
        if let Request::DeliveriesSent { bytes } = request {
            // Some may be from the time of another node.
            let bytes = bytes.min(self.delivered);
            self.delivered -= bytes;
            requests.extend((bytes > 0).then_some(Request::DeliveriesSent { bytes }));
            return;
        }
        if matches!(request, Request::CloseConnection) {
            self.departure = Departure::Gone;
        }
        if let Request::OpenChannel(channel) = &request {
            self.channels.insert(channel.serial, self.record.open_channel(channel.number));
        } else if matches!(request, Request::Sync { number: RESUMED }) {
            self.record.facts.lock().is_returning = false;
        }
        requests.push(request);
    }

    fn send(&mut self, event: &Event) {
        append(&mut self.output, event, None);
    }

    /// Sends an event, which has this in it.
    fn send_of_streams(&mut self, event: &Event, inner: &StreamEvent) {
        match (inner, &self.nodes) {
            (StreamEvent::Chunk { chunk, cost, .. }, _) => {
                self.delivered += cost;
                append(&mut self.output, event, Some(&chunk.pieces));
            }
            (StreamEvent::Answer { answer: StreamAnswer::Found(_), .. }, Some(nodes)) => {
                self.send(&Event::Stream(Box::new(StreamEvent::Nodes(nodes.load_full()))));
                self.send(event);
            }
            _ => self.send(event),
        }
    }

    /// Tells verdicts once they are complete.
    fn confirm(&mut self, event: &Event) {
        let Event::Confirm { channel, first, last, confirmed } = *event else { return };
        let key = |sequence| (channel.serial, sequence);
        if self.verdicts.is_empty() || self.verdicts.range(key(first)..=key(last)).next().is_none() {
            return self.send(event);
        }
        let mut next = first;
        let several: Vec<u64> =
            self.verdicts.range(key(first)..=key(last)).map(|((_, sequence), _)| *sequence).collect();
        for sequence in several {
            if next < sequence {
                self.send(&Event::Confirm { channel, first: next, last: sequence - 1, confirmed });
            }
            next = sequence + 1;
            let Some((left, rejected)) = self.verdicts.get_mut(&key(sequence)) else { continue };
            (*left, *rejected) = (left.saturating_sub(1), *rejected || !confirmed);
            if *left == 0 {
                let confirmed = !*rejected;
                self.verdicts.remove(&key(sequence));
                self.send(&Event::Confirm { channel, first: sequence, last: sequence, confirmed });
            }
        }
        if next <= last {
            self.send(&Event::Confirm { channel, first: next, last, confirmed });
        }
    }
}

impl FrontEnd for RemoteClient {
    fn receive<'a>(&mut self, input: &'a [u8], _: Timestamp, requests: &mut Vec<Request>) -> &'a [u8] {
        self.frames.add(input);
        self.read(requests);
        &[]
    }

    fn keep_input(&mut self, rest: &[u8]) {
        self.frames.add(rest);
    }

    fn keep_pieces(&mut self, pieces: VecDeque<Bytes>) {
        self.frames.add_pieces(pieces);
    }

    fn can_go_on(&self) -> bool {
        self.frames.has_next() && !self.is_closed
    }

    fn go_on(&mut self, _: Timestamp, requests: &mut Vec<Request>) -> Vec<u8> {
        self.read(requests);
        Vec::new()
    }

    fn handle(&mut self, mut event: Event, now: Timestamp, requests: &mut Vec<Request>) {
        match &event {
            Event::Internal(_) => return,
            Event::Stream(inner) => return self.send_of_streams(&event, inner),
            Event::Referred(referred) if self.nodes.is_some() => {
                let (referred, last_chunk) = (referred.clone(), referred.referral.last_chunk);
                return self.send(&Event::Stream(Box::new(StreamEvent::Referred { referred, last_chunk })));
            }
            Event::Routed { verdicts: 1, .. } => return self.send(&event),
            Event::Routed { channel, sequence, verdicts: 0 } => {
                let (channel, first, last, confirmed) = (*channel, *sequence, *sequence, true);
                return self.send(&Event::Confirm { channel, first, last, confirmed });
            }
            Event::Routed { channel, sequence, verdicts } => {
                self.verdicts.insert((channel.serial, *sequence), (*verdicts, false));
                return;
            }
            Event::Confirm { .. } => return self.confirm(&event),
            Event::Deliver { queue: QueueId::DIRECT_REPLY, delivery } if !self.credits_replies => {
                requests.push(Request::DeliveriesSent { bytes: delivery.cost });
                if self.output.len() >= REPLIES_MAX {
                    return;
                }
            }
            Event::Deliver { delivery, .. } => self.delivered += delivery.cost,
            Event::Answer { answer: Answer::Got { message, .. }, .. } => self.delivered += message.cost(),
            Event::Answer { channel, answer: Answer::ChannelClosed } => {
                self.verdicts.retain(|(serial, _), _| *serial != channel.serial);
                if let Some(record) = self.channels.remove(&channel.serial) {
                    self.record.close_channel(&record);
                }
            }
            Event::Blocked { .. } => self.is_alarmed = true,
            Event::Unblocked => self.is_alarmed = false,
            Event::Shutdown { .. } | Event::ForceClose { .. } => {
                _ = self.deadline.get_or_insert_with(|| now.plus(PARTING_MS))
            }
            Event::LoggedIn
            | Event::LoginRefused
            | Event::KnownByName
            | Event::Incarnations(_)
            | Event::Reads { .. }
            | Event::VhostOpened
            | Event::SecretUpdated
            | Event::Return { .. }
            | Event::Answer { .. }
            | Event::PublishRefused { .. }
            | Event::Exception { .. }
            | Event::ConsumerTimeout { .. }
            | Event::ConsumerCancelled { .. }
            | Event::ConnectionClosed
            | Event::Referred(_)
            | Event::Synced { .. } => {}
        }
        let body = message_of(&mut event).and_then(Message::take_large_body);
        append(&mut self.output, &event, body.as_ref().map(|body| body.as_slice()));
    }

    fn take_leave(&mut self, _: Event, _: Timestamp, _: &mut Vec<Request>) {
        (self.departure, self.is_closed) = (Departure::Elsewhere, true);
    }

    fn flush(&mut self, now: Timestamp, _: &mut Vec<Request>) {
        self.next_pulse.get_or_insert_with(|| now.plus(if self.has_pulses { PULSE_MS } else { TICK_MS }));
    }

    fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    fn note_written(&mut self, _: usize) {}

    fn return_credit(&mut self, _: usize, _: &mut Vec<Request>) {}

    fn set_requests_max(&mut self, requests_max: usize) {
        self.requests_max = requests_max;
    }

    fn stage(&self) -> Stage {
        // Its own node bounds how many are in other stages.
        Stage::Open
    }

    fn status(&self) -> Status {
        if self.is_closed { Status::Closed } else { Status::Open }
    }

    fn wants_input(&self) -> bool {
        let is_heard = self.output.len() < self.delivered + ANSWERS_MAX;
        !self.is_closed && is_heard && (!self.frames.has_next() || self.frames.waiting() < WAITING_MAX)
    }

    fn is_alarmed(&self) -> bool {
        self.is_alarmed
    }

    fn unfinished(&self) -> usize {
        self.frames.unfinished()
    }

    fn note_deaf(&mut self) {}

    fn trim(&mut self) {
        self.frames.trim();
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.deadline.into_iter().chain(self.next_pulse).min()
    }

    fn tick(&mut self, now: Timestamp) {
        if self.next_pulse.take_if(|due| *due <= now).is_some() && self.has_pulses && self.output.is_empty() {
            self.send(&PULSE);
        }
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.is_closed = true;
        }
    }

    fn connection_name(&self) -> Option<String> {
        None
    }

    fn take_reason(&mut self) -> Option<String> {
        self.reason.take()
    }

    fn is_resumable(&self) -> bool {
        true
    }

    fn departure(&self) -> Departure {
        self.departure
    }
}
