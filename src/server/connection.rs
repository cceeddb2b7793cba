//! One task a connection: wait for the socket, the outbox or the clock; then let the protocol and the session work.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::time::{Instant, Sleep};

use crate::broker::{DELIVERY_CREDIT_WORTH, Eventually, Outbox, Pending, Relay, Session, Verdict};
use crate::model::front_end::{Departure, FrontEnd, Stage, Status};
use crate::model::ids::{ConnectionId, Timestamp};
use crate::model::request::{Event, Request};
use crate::model::statistics::{ConnectionFacts, ConnectionRecord, Protocol, TrafficNumber};
use crate::protocol::amqp091::Connection;
use crate::protocol::streams;
use crate::relay::RemoteClient;

use super::admission::Place;
use super::cluster::{Guest, Stay};
use super::intake::Intake;
use super::opening::{Link, Opened};
use super::send_timeout::SendTimeout;
use super::stream::Stream;
use super::{Shared, advertising, settings};

/// Bytes read at once, into a buffer that all connections of a thread share.
const READ_MAX: usize = 128 * 1024;
/// The same before it is known whether another node speaks on a connection.
const FIRST_READ: usize = 1024;
/// Requests handled before credit is looked at: few enough that what comes of them stays small, whatever it is; enough
/// that looking costs nothing.
pub(super) const REQUESTS_MAX: usize = 32;
/// Who sends as many bytes at once is likely to send more.
pub(super) const FLOOD: usize = 16 * 1024;
/// How often publishes that wait for disk space are tried again.
const DEFERRED_MS: u64 = 50;
/// Once fewer bytes than this wait for the socket, the deliveries among them count as sent.
const OUTPUT_LOW: usize = 64 * 1024;
/// How long what a client had sent before the broker stopped is still taken.
pub(super) const LAST_READS: Duration = Duration::from_secs(1);
/// After such a silence, all of it has been taken.
pub(super) const LAST_SILENCE: Duration = Duration::from_millis(20);
/// How long a client of another node keeps what it has once its link is reset: that node finds out, and then waits for a leader.
const RELEASING: Duration = Duration::from_secs(20);
/// How long the large message of a connection that has ended keeps its turn, if the disks do not take it.
const PASSING_ON: Duration = Duration::from_secs(30);
pub(super) const DISPLACED: &str = "connection closed before its login, or after its end: others need its place";
/// Lists that grew longer than this are given back after a while.
pub(super) const LIST_KEEP: usize = 256;
/// That while. A connection that has done nothing in the second half of it is idle.
const TRIMMING_MS: u64 = 2000;

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_MAX]);
}

/// Lends the buffer that all reads of a thread share; a small part if what is read `may_stay` in memory as long as an alarm lasts: there is
/// one, or too little credit to handle it before the next. A crowd that keeps whole buffers would be the reason why that never ends.
pub(super) fn with_read_buffer<T>(may_stay: bool, read: impl FnOnce(&mut [u8]) -> T) -> T {
    READ_BUFFER.with_borrow_mut(|buffer| read(&mut buffer[..if may_stay { FLOOD } else { READ_MAX }]))
}

struct Driver<P> {
    shared: Arc<Shared>,
    stream: Stream,
    link: Link,
    protocol: P,
    session: Session,
    record: Arc<ConnectionRecord>,
    outbox: Arc<Outbox>,
    events: Vec<Event>,
    requests: Vec<Request>,
    immediate: Vec<Event>,
    timer: Pin<Box<Sleep>>,
    /// What the timer is set to.
    armed: Option<Timestamp>,
    /// When it has last handled a request or an event.
    worked_at: Timestamp,
    /// When it gives back what that has left behind. None while it is idle.
    trim_at: Option<Timestamp>,
    /// What the session waits for: somebody else's answer.
    pending: Option<Eventually<Verdict>>,
    end_of_input: bool,
    /// Its node is, if that is another one.
    is_reachable: bool,
    send_timeout: SendTimeout,
    intake: Intake,
    /// None for a relayed client of this very node, which has its place where it came in.
    place: Option<Place>,
    /// The broker is stopping: says so once what the client sent before is taken, at this time at the latest.
    farewell: Option<(Event, Instant)>,
}

/// Goes to the end of this thread's queue. Those that the last batch woke run first; otherwise a flooding publisher would
/// keep its thread for hundreds of batches, with the consumers it feeds waiting in that thread's slot. Unlike
/// `yield_now`, which stays with its thread, this leaves the task where an idle thread finds it: publisher and consumer
/// then run on two cores.
pub(super) async fn let_others_run() {
    let mut yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}

/// What a driver waits for.
enum Wake {
    Readable,
    /// What is kept of the input may be handled, or more of a transaction.
    Input,
    Answered(Verdict),
    /// Another connection needs the place of this one, which has not logged in.
    Displaced,
    /// Whether the node of the client can be reached has changed to this.
    Reachability(bool),
    Other,
}

/// Speaks with a client of a node that is alone, which was accepted at that time.
pub(super) async fn serve(
    shared: Arc<Shared>,
    protocol: Protocol,
    (accepted, opened): (Timestamp, Opened),
    place: Place,
) {
    match protocol {
        Protocol::Amqp091 => converse_since(accepted, shared, opened, place).await,
        Protocol::Stream => Box::pin(stream_since(accepted, shared, opened, place, None)).await,
    }
}

/// Returns when a connection that is not open has to make room for others.
async fn displaced(place: Option<&Place>) {
    match place.filter(|place| place.can_be_taken()) {
        Some(place) => place.is_taken().await,
        None => std::future::pending().await,
    }
}

/// Speaks with a node of the cluster on behalf of one of its clients; `node` is its name unless it is this one.
pub(super) async fn converse(
    shared: Arc<Shared>,
    (guest, node, enter): (Guest, Option<Arc<str>>, impl FnOnce(ConnectionId) -> Option<Stay>),
    mut stream: Stream,
    mut place: Option<Place>,
) {
    // The other node speaks at once, unless it has given up this connection and makes another: then its end is not the client's.
    let mut first = Vec::with_capacity(FIRST_READ);
    tokio::select! {
        _ = stream.read_buf(&mut first) => {}
        () = displaced(place.as_ref()) => {}
    }
    // Whoever joins after the others were told of the stop would hear only that it may not log in.
    if first.is_empty() || shared.broker.is_stopping() {
        return;
    }
    let id = ConnectionId(guest.connection);
    let stay = enter(id);
    if let Some(former) = shared.broker.registry.get(id).filter(|_| guest.has_left) {
        former.give_up("its node has lost the connection to this one");
        // Shards know a client by its number: they have to hear of that end before they hear of it again.
        while shared.broker.registry.get(id).is_some() {
            tokio::time::sleep(super::LEASE_PAUSE).await;
        }
    }
    let link = Link::of_guest(&guest);
    let connected_at = guest.connected_at.unwrap_or_else(|| shared.clock.now());
    // One that has left a broker has ended there, or was with a stand-in, which tells nobody.
    let facts = ConnectionFacts { node, is_returning: guest.resumes && !guest.has_left, ..facts(&link, connected_at) };
    let Joined { record, outbox } = join(&shared, id, (&link, facts), guest.relay());
    let mut protocol = if guest.advertised.is_some() {
        record.facts.lock().protocol = Protocol::Stream;
        RemoteClient::of_streams(&record, shared.streams.nodes.clone().unwrap_or_default())
    } else {
        RemoteClient::new(&record)
    };
    if stream.socket().is_none() {
        protocol.send_no_pulses();
    }
    if !guest.credits_replies {
        protocol.expect_no_credit_for_replies();
    }
    protocol.keep_input(&std::mem::take(&mut first));
    let mut session = Session::new(&shared.broker, &outbox, id, link.peer.ip(), guest.seed).with_record(&record);
    if guest.resumes {
        // All come at once, and are not to take each other's places.
        place.iter_mut().for_each(|place| place.advance(Stage::Open));
        session.resume_connection(!guest.has_left, shared.clock.now());
    }
    Box::pin(drive(shared, (stream, link), (protocol, session), (record, outbox), (place, stay))).await;
}

/// Speaks the stream protocol with a client of a node of an earlier release, which passes on bytes.
pub(super) async fn converse_of_streams(
    shared: Arc<Shared>,
    (guest, node, _stay): (Guest, Arc<str>, Stay),
    stream: Stream,
    place: Place,
) {
    let accepted = shared.clock.now();
    let opened = Opened { stream, link: Link::of_guest(&guest), external: None };
    Box::pin(stream_since(accepted, shared, opened, place, Some((guest, node)))).await;
}

/// A connection as it begins.
struct Joined {
    record: Arc<ConnectionRecord>,
    outbox: Arc<Outbox>,
}

/// Makes a connection known to everybody.
fn join(shared: &Shared, id: ConnectionId, (link, facts): (&Link, ConnectionFacts), relay: Relay) -> Joined {
    // Its node returns credit in portions that go with its own configuration.
    let least = if id.is_relayed() { 2 * DELIVERY_CREDIT_WORTH } else { 0 };
    let outbox = Outbox::new(shared.publish_credit, shared.delivery_credit.max(least)).with_relay(relay);
    let outbox = Arc::new(outbox.sharing(shared.broker.credit_pool()));
    let record = shared.broker.registry.add(id, facts, &outbox);
    // It was accepted before its socket was closed, and was not known when the others were told.
    if let Some(text) = shared.listening.state().dismissal().filter(|_| !id.is_relayed()) {
        outbox.push_one(Event::ForceClose { text: text.to_owned() });
    }
    shared.alarms.tell(&outbox);
    tell_accepted(id, link);
    Joined { record, outbox }
}

/// What listings show of a connection from the start.
pub(super) fn facts(link: &Link, now: Timestamp) -> ConnectionFacts {
    let (peer, own) = (link.peer, link.local);
    ConnectionFacts {
        name: format!("{peer} -> {own}").into(),
        peer_host: peer.ip().to_canonical().to_string(),
        peer_port: peer.port(),
        host: own.ip().to_canonical().to_string(),
        port: own.port(),
        connected_at: now,
        tls: link.tls.clone(),
        ..ConnectionFacts::default()
    }
}

async fn converse_since(accepted: Timestamp, shared: Arc<Shared>, opened: Opened, place: Place) {
    let Opened { stream, link, external } = opened;
    let id = shared.broker.new_connection_id();
    let Ok(seed) = getrandom::u64() else {
        tracing::error!("no random numbers from the system: connection refused");
        return;
    };
    let Joined { record, outbox } = join(&shared, id, (&link, facts(&link, shared.clock.now())), Relay::default());
    let mut protocol = Connection::new(shared.amqp.load_full(), id, seed, accepted).with_record(&record);
    if let Some(user) = external {
        protocol.offer_external(user);
    }
    let session = Session::new(&shared.broker, &outbox, id, link.peer.ip(), seed.rotate_left(32)).with_record(&record);
    drive(shared, (stream, link), (protocol, session), (record, outbox), (Some(place), None)).await;
}

/// The same with a client of the stream protocol, which may be one of another node.
async fn stream_since(
    accepted: Timestamp,
    shared: Arc<Shared>,
    opened: Opened,
    place: Place,
    elsewhere: Option<(Guest, Arc<str>)>,
) {
    let Opened { stream, link, external } = opened;
    // Nodes of earlier releases do not number them.
    let (guest, node) = elsewhere.filter(|(guest, _)| guest.connection != 0).unzip();
    let id = guest.as_ref().map_or_else(|| shared.broker.new_connection_id(), |guest| ConnectionId(guest.connection));
    let Ok(seed) = getrandom::u64() else {
        tracing::error!("no random numbers from the system: connection refused");
        return;
    };
    let facts = ConnectionFacts { node, protocol: Protocol::Stream, ..facts(&link, shared.clock.now()) };
    let Joined { record, outbox } = join(&shared, id, (&link, facts), Relay::default());
    let address = guest.and_then(|guest| guest.advertised).unwrap_or_else(|| advertising::here(&shared.streams, &link));
    let mut protocol = streams::Connection::new(
        settings::streams_in_force(&shared.streams, &shared.amqp.load()),
        id,
        address,
        accepted,
    )
    .with_record(&record);
    if let Some(user) = external {
        protocol.offer_external(user);
    }
    let session = Session::new(&shared.broker, &outbox, id, link.peer.ip(), seed).with_record(&record);
    drive(shared, (stream, link), (protocol, session), (record, outbox), (Some(place), None)).await;
}

async fn drive(
    shared: Arc<Shared>,
    (stream, link): (Stream, Link),
    (mut protocol, session): (impl FrontEnd, Session),
    (record, outbox): (Arc<ConnectionRecord>, Arc<Outbox>),
    (place, stay): (Option<Place>, Option<Stay>),
) {
    protocol.set_requests_max(REQUESTS_MAX);
    let id = session.connection();
    // That of a relayed client is with its node, which has its socket.
    let send_timeout = SendTimeout::new(shared.send_timeout.filter(|_| !protocol.is_resumable()));
    let mut driver = Box::new(Driver {
        protocol,
        session,
        record,
        stream,
        link,
        outbox,
        events: Vec::new(),
        requests: Vec::new(),
        immediate: Vec::new(),
        timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
        armed: None,
        worked_at: Timestamp::default(),
        trim_at: None,
        pending: None,
        end_of_input: false,
        is_reachable: true,
        send_timeout,
        intake: Intake::new(&shared.intakes),
        place,
        farewell: None,
        shared,
    });
    let outcome = driver.run().await;
    if let Some(stay) = stay.filter(|_| outcome.as_ref().is_err_and(has_failed)) {
        Box::pin(driver.await_release(stay)).await;
    }
    driver.finish(id, outcome).await;
}

/// Whether a socket has ended without the other end having closed it before.
fn has_failed(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), ConnectionReset | ConnectionAborted | TimedOut | HostUnreachable | NetworkUnreachable)
}

fn tell_accepted(id: ConnectionId, link: &Link) {
    let Link { peer, local, tls } = link;
    match tls.as_deref() {
        Some(tls) => {
            let subject = tls.peer.as_ref().map_or("", |certificate| &certificate.subject);
            let (version, cipher) = (&*tls.version, &*tls.cipher);
            tracing::debug!(connection = id.0, %peer, %local, version, cipher, subject, "connection accepted");
        }
        None => tracing::debug!(connection = id.0, %peer, %local, "connection accepted"),
    }
}

impl<P: FrontEnd> Driver<P> {
    /// Where the connection comes from, and how it is protected.
    fn link(&self) -> &Link {
        &self.link
    }

    /// The whole life of the connection. An error is the socket's.
    async fn run(&mut self) -> io::Result<()> {
        loop {
            self.work(self.shared.clock.now());
            // The time after the work: the process may have stood still meanwhile.
            if !self.shared.has_lease() {
                // Another node may lead by now: what this one would say may be no longer true.
                tokio::time::sleep(super::LEASE_PAUSE).await;
                continue;
            }
            let session = &self.session;
            let has_credit = || session.has_credit() && !session.defers() && !session.is_waiting();
            self.intake.follow(&mut self.protocol, has_credit, self.shared.clock)?;
            self.write()?;
            if self.protocol.output().len() < OUTPUT_LOW {
                self.protocol.return_credit(self.shared.credit_worth, &mut self.requests);
                if !self.requests.is_empty() {
                    continue;
                }
            }
            if self.protocol.status() == Status::Closed || self.end_of_input {
                return Ok(());
            }
            // A client has to be able to leave, and close-ok would say that all has arrived.
            if self.session.defers_its_end() && self.protocol.is_alarmed() {
                return Err(io::Error::other("closed while publishes waited for disk space: they are dropped"));
            }
            if let Some((_, until)) = self.farewell {
                self.take_leave(until).await?;
                continue;
            }
            self.keep_place(self.protocol.stage());
            match self.wait_at_rest().await? {
                // That has begun during the wait. What it did now could be delivered, and never confirmed.
                Wake::Readable if self.is_for_next_leader() => {}
                Wake::Readable => {
                    let length = self.read()?;
                    self.work(self.shared.clock.now());
                    // To wake another thread takes its time, too.
                    if length >= FLOOD {
                        let_others_run().await;
                    }
                }
                Wake::Input => {
                    self.go_on();
                    self.work(self.shared.clock.now());
                    let_others_run().await;
                }
                Wake::Answered(verdict) => self.resume(verdict),
                Wake::Displaced => return Err(io::Error::other(DISPLACED)),
                Wake::Reachability(is_reachable) => self.set_reachable(is_reachable),
                Wake::Other => {}
            }
            self.tick();
        }
    }

    fn keep_place(&mut self, stage: Stage) {
        if let Some(place) = self.place.as_mut().filter(|_| self.session.user().is_some()) {
            place.advance(stage);
        }
    }

    /// Messages go to others while they would only wait for a connection between the nodes, which may never come.
    fn set_reachable(&mut self, is_reachable: bool) {
        self.is_reachable = is_reachable;
        if is_reachable {
            self.outbox.resume_deliveries();
            // Shards hear of credit when some returns.
            self.requests.push(Request::DeliveriesSent { bytes: 0 });
        } else {
            self.outbox.suspend_deliveries();
        }
    }

    /// Handles events and requests until there are none.
    fn work(&mut self, now: Timestamp) {
        self.outbox.take(&mut self.events);
        self.note_work(now);
        if self.session.defers() && !self.is_for_next_leader() {
            self.session.go_on_with_deferred(&mut self.immediate, now);
        }
        loop {
            self.session.submit(&mut self.requests, &mut self.immediate, now);
            for event in self.immediate.drain(..) {
                self.protocol.handle(event, now, &mut self.requests);
            }
            for event in self.events.drain(..) {
                match event {
                    Event::Shutdown { .. } => self.farewell = Some((event, Instant::now() + LAST_READS)),
                    Event::Internal(internal) => self.session.internal(internal, &mut self.immediate, now),
                    event => self.protocol.handle(event, now, &mut self.requests),
                }
            }
            self.protocol.flush(now, &mut self.requests);
            if self.requests.is_empty() && self.immediate.is_empty() {
                break;
            }
        }
    }

    /// Waits from here on for what the session needs, if it needs something.
    fn take_pending(&mut self) {
        match self.session.take_pending() {
            Some(Pending::Answer(answer)) => self.pending = Some(answer),
            Some(Pending::Pause { ms, then }) => {
                self.pending = Some(Box::pin(async move {
                    tokio::time::sleep(Duration::from_millis(ms)).await;
                    then
                }));
            }
            Some(Pending::Turn(then)) => {
                self.pending = Some(Box::pin(async move {
                    // Not `let_others_run`: threads that always have a task look at the sockets only after dozens of turns.
                    tokio::task::yield_now().await;
                    then
                }));
            }
            None => {}
        }
    }

    /// Goes on with what waited for the answer; `work` tells the client.
    fn resume(&mut self, verdict: Verdict) {
        self.pending = None;
        self.session.resume(verdict, &mut self.immediate, self.shared.clock.now());
    }

    /// Heartbeats are none.
    fn note_work(&mut self, now: Timestamp) {
        if !self.requests.is_empty() || !self.events.is_empty() || self.session.is_sending() {
            self.worked_at = now;
            self.trim_at.get_or_insert_with(|| now.plus(TRIMMING_MS));
        }
    }

    /// Gives back what a busy time has left behind.
    fn trim(&mut self, now: Timestamp) {
        self.trim_at = (now < self.worked_at.plus(TRIMMING_MS / 2)).then(|| now.plus(TRIMMING_MS));
        self.protocol.trim();
        self.events.shrink_to(LIST_KEEP);
        self.immediate.shrink_to(LIST_KEEP);
        self.requests.shrink_to(LIST_KEEP);
        self.session.trim(LIST_KEEP);
        self.outbox.trim(LIST_KEEP);
    }

    /// That of a relayed client is counted by its node, which has its socket.
    fn counts_traffic(&self) -> bool {
        !self.protocol.is_resumable()
    }

    fn write(&mut self) -> io::Result<()> {
        if self.protocol.output().is_empty() {
            self.send_timeout.note_drained();
            return self.stream.flush();
        }
        let before = self.protocol.output().len();
        let outcome = self.send_timeout.send(&mut self.stream, self.protocol.output(), self.shared.clock);
        let left = self.protocol.output().len();
        self.protocol.note_written(before - left);
        if self.counts_traffic() {
            self.record.traffic.add(TrafficNumber::Sent, (before - left) as u64);
            self.record.traffic.add(TrafficNumber::SentCount, 1);
            self.record.traffic.set(TrafficNumber::Pending, left as u64);
        }
        match outcome {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => {
                let Shared { clock, alarms, .. } = &*self.shared;
                self.send_timeout.note_write((before, left), || clock.now(), || alarms.is_memory_short())
            }
        }
    }

    /// Handles input as far as there is credit for what comes of it; the rest is kept. `work` does what is left to do.
    fn take_in(&mut self, mut input: &[u8]) {
        let now = self.shared.clock.now();
        loop {
            input = self.protocol.receive(input, now, &mut self.requests);
            if input.is_empty() {
                return;
            }
            self.gather(now);
            if !self.takes_input() {
                return self.protocol.keep_input(input);
            }
        }
    }

    /// Goes on with what was kept of the input, as far as there is credit.
    fn go_on(&mut self) {
        let now = self.shared.clock.now();
        while self.takes_requests() && self.protocol.can_go_on() {
            let input = self.protocol.go_on(now, &mut self.requests);
            self.gather(now);
            if !input.is_empty() {
                self.take_in(&input);
            }
        }
    }

    /// Has the session handle what there is, without waking anybody yet.
    fn gather(&mut self, now: Timestamp) {
        self.note_work(now);
        self.session.gather(&mut self.requests, &mut self.immediate, now);
        for event in self.immediate.drain(..) {
            self.protocol.handle(event, now, &mut self.requests);
        }
        self.protocol.set_requests_max(if self.session.publishes_are_costly() { 1 } else { REQUESTS_MAX });
    }

    /// Whether more input may be handled: there is credit for what comes of it. An alarm holds publishes back before they
    /// need credit, and acknowledgements are to get through; searches it does not hold back.
    fn takes_requests(&self) -> bool {
        let is_exempt = || self.protocol.is_alarmed() && !self.session.is_searching();
        let has_room = if self.session.defers() {
            is_exempt() && self.session.can_defer_more()
        } else {
            self.session.has_credit() || is_exempt()
        };
        has_room && !self.session.is_waiting() && !self.is_for_next_leader()
    }

    /// Whether its input is left unread: it would cause deliveries to clients that have gone to the next node already.
    fn is_for_next_leader(&self) -> bool {
        self.protocol.is_resumable() && self.shared.broker.winds_down()
    }

    fn takes_input(&self) -> bool {
        self.protocol.wants_input() && self.takes_requests()
    }

    /// How many bytes had arrived.
    fn read(&mut self) -> io::Result<usize> {
        // What was sent after an alarm was set is not to overtake the news of it.
        if self.shared.alarms.is_set() != self.protocol.is_alarmed() {
            self.work(self.shared.clock.now());
        }
        if let Stream::Pipe(pipe) = &self.stream {
            let Ok(pieces) = pipe.take() else { return Ok(0) };
            let length = pieces.iter().map(Bytes::len).sum();
            self.end_of_input = length == 0;
            self.protocol.keep_pieces(pieces);
            self.go_on();
            return Ok(length);
        }
        if !self.intake.admits() {
            return Ok(0);
        }
        with_read_buffer(
            self.protocol.is_alarmed() || self.session.is_crowded() || self.intake.is_crowded(),
            |buffer| match self.stream.try_take(buffer) {
                Ok(input) if input.is_empty() => {
                    self.end_of_input = true;
                    Ok(0)
                }
                Ok(input) => {
                    if self.counts_traffic() {
                        self.record.traffic.add(TrafficNumber::Received, input.len() as u64);
                        self.record.traffic.add(TrafficNumber::ReceivedCount, 1);
                    }
                    self.take_in(&input);
                    Ok(input.len())
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
                Err(error) => Err(error),
            },
        )
    }

    /// Takes some of what the client sent before the broker stopped; the farewell comes after all of it. After that
    /// nothing more is looked at.
    async fn take_leave(&mut self, until: Instant) -> io::Result<()> {
        let is_late = Instant::now() >= until || self.is_for_next_leader() || self.session.defers();
        self.take_pending();
        if let Some(pending) = &mut self.pending
            && !is_late
        {
            if let Ok(verdict) = tokio::time::timeout_at(until, pending).await {
                self.resume(verdict);
            }
            return Ok(());
        }
        if (self.protocol.wants_input() || self.session.is_sending()) && !is_late {
            if !self.session.has_credit() {
                let _ = tokio::time::timeout_at(until, self.outbox.changed()).await;
                return Ok(());
            }
            if self.session.is_sending() {
                let_others_run().await;
                return Ok(());
            }
            if self.protocol.can_go_on() {
                self.go_on();
                return Ok(());
            }
            if self.intake.waits() {
                let _ = tokio::time::timeout_at(until, self.intake.turn()).await;
                return Ok(());
            }
            if self.read()? > 0 || self.end_of_input || self.intake.waits() {
                return Ok(());
            }
            // That nothing was there means little: more than fits the socket's buffers comes in pieces.
            let until = until.min(Instant::now() + LAST_SILENCE);
            if tokio::time::timeout_at(until, self.stream.ready(Interest::READABLE)).await.is_ok() {
                return Ok(());
            }
        }
        if let Some((event, _)) = self.farewell.take() {
            self.protocol.take_leave(event, self.shared.clock.now(), &mut self.requests);
        }
        Ok(())
    }

    /// Each idle connection would otherwise keep the definitions in memory as they were when it last did something.
    async fn wait_at_rest(&mut self) -> io::Result<Wake> {
        let is_idle = self.trim_at.is_none();
        if is_idle {
            self.session.rest();
        }
        let wake = self.wait().await;
        if is_idle {
            self.session.wake();
        }
        wake
    }

    async fn wait(&mut self) -> io::Result<Wake> {
        // Asked once: credit changes with what others do, and nothing is to be read ahead of what was kept.
        let takes_requests = self.takes_requests();
        let reading = takes_requests && self.protocol.wants_input() && !self.intake.waits();
        if self.protocol.is_resumable() && (!self.is_reachable || !self.protocol.wants_input() || self.session.defers())
        {
            // Nothing closes it for being slow, and behind the message of another may be the acknowledgement that frees the disk.
            self.intake.make_way();
        }
        let Shared { clock, alarms, .. } = &*self.shared;
        let awaited = if reading { self.protocol.unfinished() } else { self.protocol.stranded() };
        self.send_timeout.note_unfinished(awaited, || clock.now(), || alarms.is_memory_short())?;
        self.arm();
        self.take_pending();
        let waiting = self.protocol.output().len();
        if self.session.is_sending() && self.session.has_credit() {
            return Ok(Wake::Input);
        }
        if takes_requests && self.protocol.can_go_on() {
            return Ok(Wake::Input);
        }
        let writing = waiting > 0 || self.stream.wants_write();
        if !reading {
            self.protocol.note_deaf();
        }
        if reading && self.stream.has_input() {
            return Ok(Wake::Readable);
        }
        let interest = match (reading, writing) {
            (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
            (true, false) => Some(Interest::READABLE),
            (false, true) => Some(Interest::WRITABLE),
            (false, false) => None,
        };
        let wants_input = self.protocol.wants_input() && self.session.can_defer_more() && !self.intake.waits();
        let (stream, is_blocked) = (&self.stream, self.protocol.is_alarmed() && !wants_input);
        // Its place is with its own node, which gives that to the next one as soon as it is gone.
        let is_stranger = self.protocol.is_resumable() && self.session.awaits_first_login();
        let socket = async {
            match interest {
                Some(interest) => stream.ready(interest).await,
                // Not as a link that has failed, whose client is waited for.
                None if is_stranger => Err(io::Error::other(stream.reset().await)),
                // What the client holds may be what has to be consumed for the alarm to end.
                None if is_blocked => Err(stream.reset().await),
                None => std::future::pending().await,
            }
        };
        let pending = self.pending.as_mut();
        let answer = async {
            match pending {
                Some(pending) => pending.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.outbox.changed() => Ok(Wake::Other),
            () = self.intake.turn() => Ok(Wake::Other),
            () = displaced(self.place.as_ref()) => Ok(Wake::Displaced),
            verdict = answer => Ok(Wake::Answered(verdict)),
            ready = socket => {
                let ready = ready?;
                let readable = reading && (ready.is_readable() || ready.is_read_closed());
                Ok(if readable { Wake::Readable } else { Wake::Other })
            }
            () = &mut self.timer, if self.armed.is_some() => Ok(Wake::Other),
            is_reachable = stream.reachability(self.is_reachable) => Ok(Wake::Reachability(is_reachable)),
        }
    }

    /// Sets the timer to the protocol's deadline. A deadline that moved later is left: the early wake-up sets it anew.
    fn arm(&mut self) {
        let retry = self.session.defers().then(|| self.shared.clock.now().plus(DEFERRED_MS));
        let deadline = self.protocol.deadline().into_iter().chain(self.session.expires()).chain(retry);
        let deadline =
            deadline.chain(self.send_timeout.deadline()).chain(self.intake.deadline()).chain(self.trim_at).min();
        match (self.armed, deadline) {
            (Some(armed), Some(deadline)) if armed <= deadline => {}
            (_, Some(deadline)) => {
                self.timer.as_mut().reset(self.shared.clock.instant(deadline));
                self.armed = Some(deadline);
            }
            (_, None) => self.armed = None,
        }
    }

    fn tick(&mut self) {
        let now = self.shared.clock.now();
        if self.armed.is_some_and(|armed| armed <= now) {
            self.armed = None;
        }
        if self.trim_at.is_some_and(|trim_at| trim_at <= now) {
            self.trim(now);
        }
        if self.session.expires().is_some_and(|expires| expires <= now) {
            self.session.expire();
            let text = "credential expired".to_owned();
            self.protocol.handle(Event::Shutdown { text }, now, &mut self.requests);
        }
        if self.protocol.deadline().is_some_and(|deadline| deadline <= now) {
            self.protocol.tick(now);
        }
    }

    /// Leaves a client of another node what it has while it may still be there, as if its link were silent and not reset.
    async fn await_release(&mut self, stay: Stay) {
        // Nothing reaches it from here any more, and what needs no acknowledgement would be lost.
        self.outbox.suspend_deliveries();
        stay.note_loss();
        let until = Instant::now() + RELEASING;
        while self.protocol.departure() == Departure::NodeLost && self.protocol.status() != Status::Closed {
            if let Some((event, _)) = self.farewell.take() {
                return self.protocol.take_leave(event, self.shared.clock.now(), &mut self.requests);
            }
            self.arm();
            tokio::select! {
                () = stay.released() => return,
                () = tokio::time::sleep_until(until) => return,
                () = self.outbox.changed() => self.work(self.shared.clock.now()),
                () = &mut self.timer, if self.armed.is_some() => self.tick(),
            }
        }
    }

    /// What began to be sent is sent whole, and what only waits for its turn gets it, although nobody is there any more to be told.
    async fn end_sending(&mut self) {
        while self.session.is_sending() || self.session.awaits_turn() {
            self.take_pending();
            if let Some(turn) = self.pending.take_if(|_| self.session.awaits_turn()) {
                let verdict = turn.await;
                self.resume(verdict);
            } else if self.session.has_credit() {
                let_others_run().await;
            } else {
                self.outbox.changed().await;
            }
            self.events.clear();
            self.outbox.take(&mut self.events);
            self.requests.clear();
            self.immediate.clear();
            self.session.submit(&mut self.requests, &mut self.immediate, self.shared.clock.now());
        }
    }

    /// Ends what the broker has for the connection, and closes the socket so that what was written last arrives.
    async fn finish(mut self: Box<Self>, id: ConnectionId, outcome: io::Result<()>) {
        self.end_sending().await;
        match self.protocol.departure() {
            Departure::Gone => {
                self.session.abandon(self.shared.clock.now());
                self.shared.broker.registry.note_gone(id);
            }
            Departure::NodeLost => self.session.lose_node(self.shared.clock.now()),
            Departure::Elsewhere => {}
        }
        self.shared.broker.registry.remove(id);
        let user = self.session.user().map_or("", |user| user.as_str());
        let peer = self.link().peer;
        let name = self.protocol.connection_name().unwrap_or_default();
        match (self.protocol.take_reason(), &outcome) {
            (Some(reason), _) => tracing::warn!(connection = id.0, %peer, user, name, reason, "connection closed"),
            (None, Err(error)) => tracing::warn!(connection = id.0, %peer, user, name, %error, "connection lost"),
            (None, Ok(())) => tracing::debug!(connection = id.0, %peer, user, name, "connection closed"),
        }
        self.keep_place(Stage::Over);
        match (&outcome, self.end_of_input) {
            (Ok(()), false) => tokio::select! {
                biased;
                () = self.stream.close() => {}
                () = displaced(self.place.as_ref()) => {}
            },
            (Ok(()), true) => self.stream.answer_close(),
            (Err(_), _) => {}
        }
        let (has_left_some, until) = (self.intake.end(), Instant::now() + PASSING_ON);
        while has_left_some && !self.session.has_credit() && Instant::now() < until {
            let _ = tokio::time::timeout_at(until, self.outbox.changed()).await;
        }
    }
}
