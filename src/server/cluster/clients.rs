//! Clients of this node, whichever one leads. Each speaks its protocol with this node, and this node speaks for it with the one that leads;
//! when that is gone they wait, and go on with the next.
//!
//! ```text
//! the node that led is gone ─► all part from it, and say what they have ─► the next one gets that before it begins
//!                                                                      ─► each is connected to it, and goes on
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, Sleep};
use tokio_rustls::client::TlsStream as Tunnel;

use crate::model::claim::{Claim, Claims};
use crate::model::front_end::Status;
use crate::model::ids::{ConnectionId, ConnectionNumbers, Timestamp};
use crate::model::narrow::narrow;
use crate::model::output::Output;
use crate::model::request::{Event, Request};
use crate::model::statistics::{ConnectionFacts, ConnectionRecord, Protocol, TrafficNumber};
use crate::queue::stream::{chunks_for, messages_for};
use crate::relay::{KeptPool, PULSE_MS, RemoteSession};

use super::super::admission::Place;
use super::super::advertising;
use super::super::clock::Clock;
use super::super::connection::{FLOOD, facts, let_others_run, with_read_buffer};
use super::super::opening::Opened;
use super::super::stream::Stream;
use super::hello::{Guest, HelloError, PULSES, Purpose, RELAYED_STREAMS};
use super::large::{Budget, Room};
use super::readers::Readers;
use super::relayed::Relayed;
use super::{Cluster, links};

/// How long a client waits until somebody leads.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often it waits so long again for a node that leads and has not let it in: that may have much to read first.
const RENEWALS: u8 = 5;
/// Connections to the node that leads that are being made. All at once, none would be done in time on a slow network.
const OPENING_MAX: usize = 64;
/// How long one waits for close-ok, once nothing more of it crosses; and how long its last words may take when it is gone.
const CLOSING: Duration = Duration::from_secs(30);
/// How long all clients together have to say what they have.
const PARTING: Duration = Duration::from_secs(1);
/// Before a node is tried again that does not let anybody in yet.
const RETRY: Duration = Duration::from_millis(20);
/// How long clients have when this node stops.
const LEAVING: Duration = Duration::from_secs(2);
/// Listings show what a connection does after this time.
const NEWS: Duration = Duration::from_secs(1);
/// For each byte of such news the next ones wait so long: readers may say megabytes about themselves.
const NEWS_PAUSE: Duration = Duration::from_micros(5);
/// Once fewer bytes than this wait for the socket, the deliveries among them count as sent.
const OUTPUT_LOW: usize = 64 * 1024;
/// With so many the node that leads is not heard: what it has once for many channels would be here for each.
const OUTPUT_MAX: usize = 8 * 1024 * 1024;
/// Before a node is told of a broken link, and between attempts. Mostly it has ended, which is known by then.
const REPORTING: Duration = Duration::from_millis(250);
/// How long that is tried for a client that has ended. By then the other node has found out by itself.
const REPORTING_MAX: Duration = Duration::from_secs(30);
/// A link on which nothing comes for so long is broken.
const SILENCE_MS: u64 = 3 * PULSE_MS;
const NOBODY: &str = "no node of the cluster leads";
const BROKEN: &str = "the connection between this node and the one that leads was broken";

/// Who leads, as clients have to know it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Era {
    /// Nobody, or nobody knows yet.
    #[default]
    Between,
    /// This process of that node. The next one of the same node is another era: a client that came to it before it is moved there
    /// would publish again what this very leader has taken, and knows no origins of.
    Of { node: u16, process: u64 },
}

/// Which links lead nowhere, although they have not ended here.
#[derive(Clone, Default)]
enum Outage {
    /// This node has known of no leader for so long that clients are to try another one.
    #[default]
    CutOff,
    /// Those of these clients to that process, by its word.
    Lost(u64, Arc<BTreeSet<ConnectionId>>),
}

/// See the module's documentation.
pub(super) struct Clients {
    numbers: ConnectionNumbers,
    era: watch::Sender<Era>,
    state: Mutex<State>,
    parted: Notify,
    /// A client was turned away by the node of the era: that may be another process by now, and lead again.
    doubted: Notify,
    is_ending: watch::Sender<bool>,
    /// Holds at the moment at which it is sent, which is repeated while it lasts.
    outage: watch::Sender<Outage>,
    /// What is kept for all of them.
    kept: KeptPool,
    opening: Semaphore,
}

#[derive(Default)]
struct State {
    /// All clients; with what they have, unless they speak with a node that leads.
    claims: BTreeMap<ConnectionId, Option<Claim>>,
    /// Whose claims the node has got that leads.
    known: BTreeSet<ConnectionId>,
    /// In which that one leads.
    term: u64,
    linked: usize,
}

impl Clients {
    pub(super) fn new(numbers: ConnectionNumbers) -> Self {
        Self {
            numbers,
            era: watch::Sender::default(),
            state: Mutex::default(),
            parted: Notify::new(),
            doubted: Notify::new(),
            is_ending: watch::Sender::default(),
            outage: watch::Sender::default(),
            kept: KeptPool::default(),
            opening: Semaphore::new(OPENING_MAX),
        }
    }

    pub(super) fn numbers(&self) -> &ConnectionNumbers {
        &self.numbers
    }

    /// Whether none has spoken with a node that leads yet: then they have nothing to claim.
    pub(super) fn are_fresh(&self) -> bool {
        self.state.lock().term == 0
    }

    /// Sees to it that clients speak with the node that leads, whichever that is, until it is this one. Then they end with this
    /// process, as those do that come later: the log does not say what they have published, so the next one would take it again.
    pub(super) async fn attend(cluster: Arc<Cluster>) {
        // Only attempts that fail in a row count: the first is at the address that is known to work.
        let (mut standing, mut process, mut attempt) = (cluster.standing(), 0, 0);
        loop {
            let leader = standing.borrow_and_update().1;
            let Some(leader) = leader else {
                // One that is cut off, or has no power, has ended none of their connections.
                if tokio::time::timeout(PATIENCE, standing.wait_for(|(_, now)| now.is_some())).await.is_err() {
                    cluster.clients.outage.send_replace(Outage::CutOff);
                }
                attempt = 0;
                continue;
            };
            let is_done = match links::open(&cluster, leader.0, attempt, (Purpose::Claims, None)).await {
                Ok((_, reply)) if reply.from.process == process => true,
                Ok((stream, reply)) => {
                    let moved = tokio::select! {
                        moved = cluster.clients.move_to((leader.0, reply.from.process), stream, process != 0) => moved.is_ok(),
                        _ = standing.wait_for(|(_, now)| *now != Some(leader)) => false,
                    };
                    process = if moved { reply.from.process } else { process };
                    moved
                }
                Err(_) => false,
            };
            if process == cluster.process {
                return;
            }
            attempt = if is_done { 0 } else { attempt + 1 };
            if is_done {
                tokio::select! {
                    // It lives as long as this task.
                    _ = standing.changed() => {}
                    () = cluster.clients.doubted.notified() => {}
                }
            } else {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Has all clients go on with a node that begins to lead, and tells it what they have.
    async fn move_to(
        &self,
        (node, process): (u16, u64),
        mut stream: Tunnel<TcpStream>,
        continues: bool,
    ) -> io::Result<()> {
        self.era.send_replace(Era::Between);
        let until = Instant::now() + PARTING;
        while self.state.lock().linked > 0 && tokio::time::timeout_at(until, self.parted.notified()).await.is_ok() {}
        let connections: Vec<Claim> = self.state.lock().claims.values().flatten().cloned().collect();
        let claims = postcard::to_stdvec(&Claims { continues, connections }).map_err(io::Error::other)?;
        stream.write_all(&(claims.len() as u64).to_le_bytes()).await?;
        stream.write_all(&claims).await?;
        stream.flush().await?;
        let length = stream.read_u64_le().await?;
        let mut answer = Vec::new();
        stream.take(length).read_to_end(&mut answer).await?;
        let (term, known): (u64, BTreeSet<ConnectionId>) = postcard::from_bytes(&answer).map_err(io::Error::other)?;
        let mut state = self.state.lock();
        for claim in state.claims.values_mut().flatten().filter(|claim| known.contains(&claim.connection)) {
            claim.term = term;
        }
        (state.term, state.known) = (term, known);
        drop(state);
        self.era.send_replace(Era::Of { node, process });
        Ok(())
    }

    /// A process that leads has lost the links of these clients.
    pub(super) fn note_lost(&self, process: u64, clients: impl IntoIterator<Item = ConnectionId>) {
        let clients = BTreeSet::from_iter(clients);
        if !clients.is_empty() {
            self.outage.send_replace(Outage::Lost(process, Arc::new(clients)));
        }
    }

    /// Closes all connections: this node stops.
    pub(super) async fn end(&self) {
        self.is_ending.send_replace(true);
        let gone = async {
            while !self.state.lock().claims.is_empty() {
                tokio::time::sleep(RETRY).await;
            }
        };
        let _ = tokio::time::timeout(LEAVING, gone).await;
    }

    /// The term in which the node leads that the client speaks with from now on.
    fn link(&self, connection: ConnectionId) -> u64 {
        let mut state = self.state.lock();
        state.claims.insert(connection, None);
        state.linked += 1;
        state.term
    }

    fn part(&self, connection: ConnectionId, claim: Option<Claim>) {
        let mut state = self.state.lock();
        state.claims.insert(connection, claim);
        state.linked -= 1;
        self.parted.notify_one();
    }

    fn leave(&self, connection: ConnectionId, is_linked: bool) {
        let mut state = self.state.lock();
        state.claims.remove(&connection);
        state.linked -= usize::from(is_linked);
        self.parted.notify_one();
    }
}

/// Looks for a way to the node that leads.
type Finding = Pin<Box<dyn Future<Output = Stream> + Send>>;

/// What all clients begin with.
pub(super) struct Settings {
    /// Bytes of deliveries that are reported as sent together.
    pub(super) credit_worth: usize,
    pub(super) large: Budget,
}

/// One client.
struct Client<P> {
    cluster: Arc<Cluster>,
    clock: Clock,
    guest: Guest,
    credit_worth: usize,
    stream: Stream,
    protocol: P,
    session: RemoteSession,
    readers: Readers,
    room: Room,
    record: Arc<ConnectionRecord>,
    place: Place,
    /// To the node that leads.
    link: Option<Stream>,
    /// That node sends pulses on it.
    has_pulses: bool,
    /// When the link counts as broken unless something comes; none while it is not read.
    link_deadline: Option<Timestamp>,
    finding: Option<Finding>,
    /// As the client has heard it last.
    era: Era,
    /// Its link has ended within that era. What is found then is that the same node leads, where it cannot go on.
    is_broken_off: bool,
    /// That node knows what the client has.
    is_known: bool,
    /// The term of the one that the client has spoken with last.
    term: u64,
    /// The client is not kept waiting longer.
    patience: Option<Instant>,
    renewals_left: u8,
    news: Option<Instant>,
    /// None are told before.
    news_allowed: Instant,
    timer: Pin<Box<Sleep>>,
    requests: Vec<Request>,
    events: Vec<Event>,
    end_of_input: bool,
    /// It waits for close-ok, and no node will say that all before it is kept: it is not told that all is well.
    is_unheard: bool,
}

/// What a client waits for.
enum Wake {
    Client,
    Link,
    Found(Stream),
    Era,
    Ending,
    Outage,
    Displaced,
    Time,
}

/// Speaks with a client of this node.
pub(super) async fn serve<P: Relayed>(cluster: Arc<Cluster>, settings: Arc<Settings>, opened: Opened, place: Place) {
    let Ok(seed) = getrandom::u64() else {
        tracing::error!("no random numbers from the system: connection refused");
        return;
    };
    let (clock, id) = (cluster.clock, cluster.clients.numbers.next());
    let record = Arc::new(ConnectionRecord::default());
    *record.facts.lock() = ConnectionFacts { protocol: P::PROTOCOL, ..facts(&opened.link, clock.now()) };
    let protocol = P::begin(&cluster, &opened, id, seed, &record);
    let Opened { stream, link, .. } = opened;
    let guest = Guest {
        seed: seed.rotate_left(32),
        has_replica: true,
        sends_receipts: true,
        advertised: (P::PROTOCOL == Protocol::Stream).then(|| advertising::here(&cluster.observer.streams, &link)),
        ..Guest::new(&link, id)
    };
    let client = Box::new(Client {
        clock,
        guest,
        credit_worth: settings.credit_worth,
        stream,
        protocol,
        session: RemoteSession::new(id).sharing(&cluster.clients.kept),
        readers: Readers::new(&cluster),
        room: Room::new(&settings.large),
        record,
        place,
        link: None,
        has_pulses: false,
        link_deadline: None,
        finding: None,
        era: Era::Between,
        is_broken_off: false,
        is_known: false,
        term: 0,
        patience: Some(Instant::now() + PATIENCE),
        renewals_left: RENEWALS,
        news: None,
        news_allowed: Instant::now(),
        timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
        requests: Vec::new(),
        events: Vec::new(),
        end_of_input: false,
        is_unheard: false,
        cluster,
    });
    client.live(id).await;
}

impl<P: Relayed> Client<P> {
    async fn live(mut self: Box<Self>, id: ConnectionId) {
        self.cluster.clients.state.lock().claims.insert(id, None);
        let outcome = self.run().await;
        self.session.tell_news(&self.record);
        self.session.leave();
        self.write_to_link();
        // Before it is waited for: writing may find that the link has ended, which is counted once.
        let link = self.link.take();
        self.cluster.clients.leave(id, link.is_some());
        let peer = self.guest.peer;
        match (self.protocol.take_reason(), &outcome) {
            (Some(reason), _) => tracing::warn!(connection = id.0, %peer, reason, "connection closed"),
            (None, Err(error)) => tracing::warn!(connection = id.0, %peer, %error, "connection lost"),
            (None, Ok(())) => tracing::debug!(connection = id.0, %peer, "connection closed"),
        }
        let Self { cluster, guest, mut stream, mut session, era, is_broken_off, end_of_input, .. } = *self;
        let closed = async move {
            match (outcome, end_of_input) {
                (Ok(()), false) => stream.close().await,
                (Ok(()), true) => stream.answer_close(),
                (Err(_), _) => {}
            }
        };
        let told = async {
            let is_untold = match link {
                Some(link) => {
                    !matches!(tokio::time::timeout(CLOSING, end_link(link, session.output())).await, Ok(Ok(())))
                }
                None => is_broken_off,
            };
            if is_untold && let Era::Of { node, process } = era {
                let reported = report(Arc::clone(&cluster), (node, process), guest);
                tokio::spawn(within(Arc::clone(&cluster), era, tokio::time::timeout(REPORTING_MAX, reported)));
            }
        };
        tokio::join!(Box::pin(closed), Box::pin(within(Arc::clone(&cluster), era, told)));
    }

    async fn run(&mut self) -> io::Result<()> {
        let mut era = self.cluster.clients.era.subscribe();
        let mut ending = self.cluster.clients.is_ending.subscribe();
        let mut outage = self.cluster.clients.outage.subscribe();
        era.mark_changed();
        loop {
            if self.has_referral() {
                self.follow_referral().await;
            }
            let now = self.clock.now();
            self.work(now);
            if self.is_unheard {
                return Err(io::Error::other(
                    "no close-ok: it is not known whether all is kept that the client has sent",
                ));
            }
            self.write()?;
            self.readers.note_waiting(self.protocol.output().len() as u64);
            if self.protocol.output().len() < OUTPUT_LOW {
                self.protocol.return_credit(self.credit_worth, &mut self.requests);
                self.submit(now);
            }
            self.write_to_link();
            if self.protocol.status() == Status::Closed || self.end_of_input {
                return Ok(());
            }
            if self.session.takes_requests() && self.protocol.can_go_on() {
                // Writing has made room, which nobody would tell.
                let_others_run().await;
                continue;
            }
            let wake = self.wait(&mut era, &mut ending, &mut outage).await?;
            match wake {
                Wake::Client | Wake::Link => {
                    let length = if matches!(wake, Wake::Client) { self.read()? } else { self.read_from_link() };
                    // Others wait on this thread.
                    if length >= FLOOD {
                        let_others_run().await;
                    }
                }
                Wake::Found(stream) => self.go_on_with(stream),
                Wake::Era => {
                    let era = *era.borrow_and_update();
                    self.begin(era);
                }
                Wake::Ending => {
                    let text = "broker forced connection closure with reason 'shutdown'".to_owned();
                    self.events.push(Event::Shutdown { text });
                }
                Wake::Outage => {
                    let outage = outage.borrow_and_update().clone();
                    self.heed(&outage);
                }
                Wake::Displaced => {
                    return Err(io::Error::other("connection closed before its login: others need its place"));
                }
                Wake::Time if self.room.is_overdue(Instant::now()) => {
                    return Err(io::Error::other("the client does not read a large message, and others need its room"));
                }
                Wake::Time => self.tick(),
            }
            if self.place.is_waiting() && self.session.is_logged_in() {
                self.place.log_in();
            }
        }
    }

    /// Whether a reader of a stream waits for this node, and the client has taken what it got before.
    fn has_referral(&mut self) -> bool {
        self.session.has_referral() && self.protocol.output().len() < OUTPUT_LOW
    }

    /// Delivers what this node has of what the next reader was referred to it for.
    async fn follow_referral(&mut self) {
        // It may find all in memory, again and again.
        let_others_run().await;
        let Some(referred) = self.session.take_referral() else { return };
        let reader = (referred.stream, referred.consumer.serial);
        let referral = &referred.referral;
        if P::PROTOCOL == Protocol::Stream {
            let read = self.readers.follow(reader, referral, |chunks| chunks_for(referral, chunks)).await;
            self.readers.set_writing(read.1.bytes);
            self.session.answer_referral_in_chunks(&referred, read, self.clock.now(), &mut self.events);
        } else {
            let read = self.readers.follow(reader, referral, |chunks| messages_for(&referred, chunks)).await;
            self.readers.set_writing(read.1.bytes);
            self.session.answer_referral(&referred, read, &mut self.events);
        }
    }

    /// Handles events, and what was kept of the input, as far as the other node takes requests.
    fn work(&mut self, now: Timestamp) {
        loop {
            for event in self.events.drain(..) {
                let is_forced = matches!(event, Event::ForceClose { .. } | Event::Shutdown { .. });
                self.is_unheard |= is_forced && self.protocol.is_ending() && !self.session.is_current();
                self.protocol.handle(event, now, &mut self.requests);
            }
            self.protocol.flush(now, &mut self.requests);
            self.submit(now);
            if !self.session.takes_requests() || !self.protocol.can_go_on() {
                break;
            }
            let input = self.protocol.go_on(now, &mut self.requests);
            self.receive(&input, now);
        }
        if self.session.take_changed() {
            self.news = Some(self.news_allowed);
        }
    }

    fn receive(&mut self, input: &[u8], now: Timestamp) {
        if !input.is_empty() {
            let rest = self.protocol.receive(input, now, &mut self.requests);
            self.protocol.keep_input(rest);
        }
        self.submit(now);
    }

    fn submit(&mut self, now: Timestamp) {
        if self.requests.is_empty() {
            return;
        }
        if self.requests.iter().any(|request| matches!(request, Request::OpenVhost(_))) {
            // Who hears of the connection hears who it is.
            self.session.tell_news(&self.record);
        }
        self.session.submit(&mut self.requests, now);
        self.news.get_or_insert_with(|| Instant::now() + NEWS);
    }

    fn write(&mut self) -> io::Result<()> {
        let before = self.protocol.output().len();
        if before == 0 {
            return self.stream.flush();
        }
        if P::PROTOCOL == Protocol::Stream {
            // Confirms and refusals are counted here, and make no request.
            self.news.get_or_insert_with(|| Instant::now() + NEWS);
        }
        let stream = &mut self.stream;
        let outcome = self.protocol.output().drain(|slices| stream.try_write_vectored(slices));
        let left = self.protocol.output().len();
        self.protocol.note_written(before - left);
        self.record.traffic.add(TrafficNumber::Sent, (before - left) as u64);
        self.record.traffic.add(TrafficNumber::SentCount, 1);
        self.record.traffic.set(TrafficNumber::Pending, left as u64);
        unless_blocked(outcome)
    }

    fn write_to_link(&mut self) {
        loop {
            let Some(link) = &mut self.link else { return };
            let before = self.session.output().len();
            let outcome = if before == 0 {
                link.flush()
            } else {
                self.session.output().drain(|slices| link.try_write_vectored(slices))
            };
            if unless_blocked(outcome).is_err() {
                return self.break_off();
            }
            if self.protocol.is_ending() && self.session.output().len() < before {
                self.patience = Some(Instant::now() + CLOSING);
            }
            if !self.session.can_go_on() {
                return;
            }
            self.session.go_on(self.clock.now());
        }
    }

    /// How many bytes had arrived.
    fn read(&mut self) -> io::Result<usize> {
        let now = self.clock.now();
        with_read_buffer(|buffer| match self.stream.try_read(buffer) {
            Ok(0) => {
                self.end_of_input = true;
                Ok(0)
            }
            Ok(length) => {
                self.record.traffic.add(TrafficNumber::Received, length as u64);
                self.record.traffic.add(TrafficNumber::ReceivedCount, 1);
                self.receive(&buffer[..length], now);
                Ok(length)
            }
            Err(error) => unless_blocked(Err(error)).map(|()| 0),
        })
    }

    /// How many bytes had arrived from the node that leads.
    fn read_from_link(&mut self) -> usize {
        let now = self.clock.now();
        let Some(link) = &mut self.link else { return 0 };
        let mut is_open = with_read_buffer(|buffer| match link.try_read(buffer) {
            Ok(0) => None,
            Ok(length) => self.session.receive(&buffer[..length], now, &mut self.events).ok().map(|()| length),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Some(0),
            Err(_) => None,
        });
        while is_open.is_some() && self.session.has_unheard() {
            self.work(now);
            is_open = self.session.receive(&[], now, &mut self.events).ok().and(is_open);
        }
        match is_open {
            None => self.break_off(),
            Some(0) => {}
            Some(_) => self.link_deadline = self.link_deadline.map(|_| now.plus(SILENCE_MS)),
        }
        is_open.unwrap_or_default()
    }

    /// The link has ended. The client waits for the next node that leads, unless the same one turns out to go on.
    fn break_off(&mut self) {
        self.part();
        let Era::Of { node, process } = self.era else { return };
        let (cluster, guest) = (Arc::clone(&self.cluster), self.guest.clone());
        self.is_broken_off = true;
        self.finding = Some(Box::pin(async move {
            tokio::time::sleep(REPORTING).await;
            report(cluster, (node, process), guest).await
        }));
    }

    /// The node that led is gone, or its connection is: says what the client has.
    fn part(&mut self) {
        if self.link.take().is_none() {
            return;
        }
        let now = self.clock.now();
        self.work(now);
        self.session.part(&mut self.events);
        self.work(now);
        let claim = self.session.claim(self.term, self.protocol.deliveries());
        self.cluster.clients.part(ConnectionId(self.guest.connection), claim);
        self.guest.resumes = true;
        self.patience = Some(Instant::now() + PATIENCE);
    }

    fn heed(&mut self, outage: &Outage) {
        match outage {
            Outage::CutOff => self.part_for_good(),
            Outage::Lost(by, clients) => {
                let is_linked = self.link.is_some() && matches!(self.era, Era::Of { process, .. } if process == *by);
                if is_linked && clients.contains(&ConnectionId(self.guest.connection)) {
                    self.break_off();
                }
            }
        }
    }

    /// The client has waited long enough for the node that led. One that looks for a node has its own patience.
    fn part_for_good(&mut self) {
        if self.link.is_some() || self.is_broken_off {
            self.part();
            (self.patience, self.renewals_left) = (Some(Instant::now()), 0);
            self.tick();
        }
    }

    /// Another node leads, or nobody does.
    fn begin(&mut self, era: Era) {
        match era {
            Era::Between => {
                // What the old one said last is true.
                while self.read_from_link() > 0 {}
                self.part();
                self.finding = None;
                self.patience = Some(Instant::now() + PATIENCE);
            }
            Era::Of { node, process } => {
                // Not of the era before, if nobody has seen its end.
                if self.link.is_some() {
                    self.part();
                }
                let id = ConnectionId(self.guest.connection);
                self.is_known = self.cluster.clients.state.lock().known.contains(&id);
                let (cluster, guest) =
                    (Arc::clone(&self.cluster), Guest { leader: Some(process), ..self.guest.clone() });
                self.finding = Some(Box::pin(async move {
                    for attempt in 0.. {
                        let way = (Purpose::Relay, Some(guest.clone()));
                        let turn = cluster.clients.opening.acquire().await;
                        let opened = links::open(&cluster, node, attempt, way).await;
                        drop(turn);
                        match opened {
                            Ok((tunnel, reply)) if reply.from.process == process => return Stream::of_client(tunnel),
                            // A node of an earlier release lets it in all the same.
                            Ok(_) | Err(HelloError::Refused(_)) => cluster.clients.doubted.notify_one(),
                            Err(_) => {}
                        }
                        tokio::time::sleep(RETRY).await;
                    }
                    unreachable!("attempts do not end")
                }));
            }
        }
        (self.era, self.is_broken_off) = (era, false);
    }

    fn go_on_with(&mut self, mut stream: Stream) {
        (self.finding, self.patience, self.renewals_left) = (None, None, RENEWALS);
        if std::mem::take(&mut self.is_broken_off) {
            // That node would not know which publishes it has had already.
            self.give_up();
            return self.events.push(Event::ForceClose { text: BROKEN.to_owned() });
        }
        if let Some(text) = self.why_not_there().map(str::to_owned) {
            self.give_up();
            // A connection counts there from its first byte, and so its end does. If that is lost, the client is waited for in vain.
            let _ = stream.try_write_vectored(&[io::IoSlice::new(&[0])]);
            return self.events.push(Event::ForceClose { text });
        }
        self.link = Some(stream);
        self.has_pulses =
            matches!(self.era, Era::Of { node, .. } if self.cluster.links.speaking(PULSES).contains(&node));
        self.term = self.cluster.clients.link(ConnectionId(self.guest.connection));
        self.session.meet(self.clock.now(), &mut self.events);
        self.session.tell_news(&self.record);
        // Once its channels are there.
        self.news = Some(Instant::now() + NEWS);
    }

    /// Why the client cannot go on with the node that leads now.
    fn why_not_there(&self) -> Option<&'static str> {
        let has_something = self.protocol.deliveries().next().is_some() || self.session.has_settled();
        if self.guest.resumes && !self.is_known && (has_something || self.session.may_own_queues()) {
            // All of it is back in its queues, or deleted: what the client says of it would mean nothing.
            return Some("another node leads, which had begun before it knew what this connection has");
        }
        let is_earlier =
            matches!(self.era, Era::Of { node, .. } if self.cluster.links.is_before(node, RELAYED_STREAMS));
        (P::PROTOCOL == Protocol::Stream && is_earlier).then_some("another node leads, which is of an earlier release")
    }

    /// The client has to connect again: what it had is not its own any more.
    fn give_up(&mut self) {
        if self.link.is_none() {
            self.cluster.clients.state.lock().claims.insert(ConnectionId(self.guest.connection), None);
        }
    }

    /// Whether a node leads that has not begun yet, or to which a way is looked for. None is when only its own link has broken.
    fn is_about_to_be_let_in(&self) -> bool {
        let is_between = matches!(*self.cluster.clients.era.borrow(), Era::Between);
        let is_looking = self.finding.is_some() && !self.is_broken_off;
        self.link.is_none() && (is_between || is_looking) && self.cluster.standing().borrow().1.is_some()
    }

    /// Tells what listings show, unless it is too soon or the link is crowded.
    fn tell_news(&mut self, now: Timestamp, instant: Instant) {
        self.session.sync_if_due(now);
        let before = self.session.output().len();
        let waits = instant < self.news_allowed || before >= OUTPUT_MAX;
        self.news = (waits || self.session.wants_sync()).then_some(instant + NEWS);
        if !waits {
            self.session.tell_news(&self.record);
            self.news_allowed =
                instant + NEWS_PAUSE * narrow(self.session.output().len() - before, "a frame is smaller");
        }
    }

    fn tick(&mut self) {
        let (now, instant) = (self.clock.now(), Instant::now());
        self.readers.tick(instant);
        if self.link.is_some() && self.link_deadline.is_some_and(|deadline| deadline <= now) {
            self.break_off();
        }
        if self.news.is_some_and(|news| news <= instant) {
            self.tell_news(now, instant);
        }
        let is_over = self.patience.is_some_and(|patience| patience <= instant);
        if is_over && self.renewals_left > 0 && self.is_about_to_be_let_in() {
            (self.patience, self.renewals_left) = (Some(instant + PATIENCE), self.renewals_left - 1);
        } else if is_over {
            self.patience = None;
            self.is_unheard |= self.protocol.is_ending();
            self.give_up();
            let is_led = self.cluster.standing().borrow().1.is_some();
            let text = if self.is_broken_off && is_led { BROKEN } else { NOBODY };
            self.events.push(Event::ForceClose { text: text.to_owned() });
        }
        if self.protocol.deadline().is_some_and(|deadline| deadline <= now) {
            self.protocol.tick(now);
        }
    }

    async fn wait(
        &mut self,
        era: &mut watch::Receiver<Era>,
        ending: &mut watch::Receiver<bool>,
        outage: &mut watch::Receiver<Outage>,
    ) -> io::Result<Wake> {
        if self.protocol.is_ending() {
            // Its end waits for the log, and it has no heartbeats any more.
            self.patience.get_or_insert_with(|| Instant::now() + CLOSING);
        }
        let is_heard = self.protocol.wants_input() && (self.session.takes_requests() || self.protocol.is_on_its_own());
        if !is_heard {
            self.protocol.note_deaf();
        }
        if is_heard && self.stream.has_input() {
            return Ok(Wake::Client);
        }
        let (incoming, waiting) = (self.session.incoming(), self.protocol.output().len());
        let has_room = self.room.admits(incoming, waiting) && waiting < OUTPUT_MAX;
        if has_room && self.link.as_ref().is_some_and(Stream::has_input) {
            return Ok(Wake::Link);
        }
        self.link_deadline = (has_room && self.has_pulses && self.link.is_some())
            .then(|| self.link_deadline.unwrap_or_else(|| self.clock.now().plus(SILENCE_MS)));
        let deadline =
            self.protocol.deadline().into_iter().chain(self.link_deadline).map(|deadline| self.clock.instant(deadline));
        let deadline = deadline.chain(self.news).chain(self.patience);
        let deadline = deadline.chain(self.readers.deadline()).chain(self.room.deadline()).min();
        if let Some(deadline) = deadline
            && (deadline < self.timer.deadline() || self.timer.is_elapsed())
        {
            self.timer.as_mut().reset(deadline);
        }
        let is_writing = !self.protocol.output().is_empty() || self.stream.wants_write();
        let is_telling = !self.session.output().is_empty() || self.link.as_ref().is_some_and(Stream::wants_write);
        let has_referral = self.has_referral();
        let finding = async {
            match &mut self.finding {
                Some(finding) => finding.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = era.changed() => Ok(if changed.is_ok() { Wake::Era } else { Wake::Ending }),
            _ = ending.changed() => Ok(Wake::Ending),
            _ = outage.changed() => Ok(Wake::Outage),
            () = self.place.is_taken(), if self.place.is_waiting() => Ok(Wake::Displaced),
            () = self.room.take(incoming), if !has_room => Ok(Wake::Time),
            stream = finding => Ok(Wake::Found(stream)),
            ready = ready(self.link.as_ref(), has_room, is_telling) => {
                // What is wrong with it is found when it is read.
                Ok(if ready.is_ok_and(|is_readable| !is_readable) { Wake::Time } else { Wake::Link })
            }
            ready = ready(Some(&self.stream), is_heard, is_writing) => Ok(if ready? { Wake::Client } else { Wake::Time }),
            error = self.stream.reset(), if self.protocol.is_alarmed() && !is_heard => Err(error),
            () = &mut self.timer, if deadline.is_some() => Ok(Wake::Time),
            () = std::future::ready(()), if has_referral => Ok(Wake::Time),
        }
    }
}

/// Does something, unless another node comes to lead first.
async fn within(cluster: Arc<Cluster>, era: Era, work: impl Future) {
    let mut eras = cluster.clients.era.subscribe();
    tokio::select! {
        _ = work => {}
        _ = eras.wait_for(|now| *now != era) => {}
    }
}

/// Sees to it that the node that leads gets what a client has said last. That ends the link when it has read all; if this one did
/// before, its next answer would meet a reset, and it would read no more.
async fn end_link(mut link: Stream, output: &mut Output) -> io::Result<()> {
    while !output.is_empty() {
        link.socket().writable().await?;
        unless_blocked(output.drain(|slices| link.try_write_vectored(slices)))?;
    }
    link.shutdown().await?;
    tokio::io::copy(&mut link, &mut tokio::io::sink()).await.map(drop)
}

/// Tells a process of a node that a client does not go on there, until it has heard that and still leads.
async fn report(cluster: Arc<Cluster>, leader: (u16, u64), guest: Guest) -> Stream {
    loop {
        if let Some(stream) = Box::pin(try_to_report(&cluster, leader, guest.clone())).await {
            return stream;
        }
        tokio::time::sleep(REPORTING).await;
    }
}

async fn try_to_report(cluster: &Cluster, (node, process): (u16, u64), guest: Guest) -> Option<Stream> {
    let _turn = cluster.clients.opening.acquire().await;
    cluster.standing().borrow().1.filter(|leader| leader.0 == node)?;
    let guest = Guest { leader: Some(process), is_lost: true, ..guest };
    let (tunnel, reply) = links::open(cluster, node, 0, (Purpose::Relay, Some(guest))).await.ok()?;
    (reply.from.process == process).then(|| Stream::of_client(tunnel))
}

/// Waits until a socket can be read or written, as far as that is wanted. Whether it can be read.
async fn ready(stream: Option<&Stream>, reading: bool, writing: bool) -> io::Result<bool> {
    let interest = match (reading, writing) {
        (true, true) => Interest::READABLE | Interest::WRITABLE,
        (true, false) => Interest::READABLE,
        (false, true) => Interest::WRITABLE,
        (false, false) => return std::future::pending().await,
    };
    let Some(stream) = stream else { return std::future::pending().await };
    let ready = stream.socket().ready(interest).await?;
    Ok(reading && (ready.is_readable() || ready.is_read_closed()))
}

fn unless_blocked(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        outcome => outcome,
    }
}
