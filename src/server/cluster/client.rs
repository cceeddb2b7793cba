//! One client of this node, as a task: it speaks its protocol here, and its requests and events cross a link to the broker that leads.

mod sockets;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};

use crate::broker::{NO_LEADER, OVERDRAFT_MAX, TRANSACTIONS_MAX};
use crate::model::front_end::{Stage, Status};
use crate::model::ids::{ConnectionId, Timestamp};
use crate::model::names::UserName;
use crate::model::narrow::narrow;
use crate::model::request::{Event, Request};
use crate::model::statistics::{ChurnNumber, ConnectionFacts, ConnectionRecord, Protocol, TrafficNumber};
use crate::queue::stream::{chunks_for, messages_for};
use crate::relay::{Leading, PULSE_MS, RemoteSession};

use super::super::admission::Place;
use super::super::advertising;
use super::super::clock::Clock;
use super::super::connection::{
    DISPLACED, FLOOD, LAST_READS, LAST_SILENCE, LIST_KEEP, REQUESTS_MAX, facts, let_others_run, with_read_buffer,
};
use super::super::intake::Intake;
use super::super::opening::Opened;
use super::super::send_timeout::SendTimeout;
use super::super::stream::{Input, Stream};
use super::Cluster;
use super::clients::{Ending, Era, Outage, PATIENCE, REPORTING, find, report, within};
use super::hello::{Guest, PULSES, RELAYED_STREAMS, STANDS_IN, STEPS_DOWN};
use super::insistence::Source;
use super::large::Room;
use super::readers::Readers;
use super::relayed::Relayed;
use sockets::{end_link, ready, unless_blocked};

/// How often a client waits so long again for a node that leads and has not let it in: that may have much to read first.
const RENEWALS: u8 = 5;
/// How often in a row one comes back to the same leader, on links of which none lasts so long: it may be its own request that breaks them.
const RETURNS: u8 = 5;
const LASTING_MS: u64 = 3 * SILENCE_MS;
/// How long one waits for close-ok, once nothing more of it crosses; and how long its last words may take when it is gone.
const CLOSING: Duration = Duration::from_secs(30);
/// Listings show what a connection does after this time.
const NEWS: Duration = Duration::from_secs(1);
/// For each byte of such news the next ones wait so long: readers may say megabytes about themselves.
const NEWS_PAUSE: Duration = Duration::from_micros(5);
/// Once fewer bytes than this wait for the socket, the deliveries among them count as sent.
const OUTPUT_LOW: usize = 64 * 1024;
/// With so many the node that leads is not heard: what it has once for many channels would be here for each.
const OUTPUT_MAX: usize = 8 * 1024 * 1024;
const _: () = assert!(OVERDRAFT_MAX.unsigned_abs() < OUTPUT_MAX as u64, "a close is heard behind an overdraft");
/// How long a broken link is reported for a client that has ended. By then the other node has found out by itself.
const REPORTING_MAX: Duration = Duration::from_secs(30);
/// A link on which nothing comes for so long is broken.
const SILENCE_MS: u64 = 3 * PULSE_MS;
/// How long a client has to answer the word that its node stops.
const LEAVING: Duration = Duration::from_secs(2);
/// Bytes that the buffers of both ends of a socket hold, at most: what a client had sent before its node stopped.
const BACKLOG_MAX: usize = 16 << 20;
/// What the log says of connections has one name, on lone nodes and in clusters.
const TARGET: &str = "warren::server::connection";
/// How the text ends with which a client is closed that is kept out.
const SHUNNED: &str = "that this one reaches: try another node";
const EARLIER: &str = "another node leads, which is of an earlier release";
const BROKEN: &str = "the connection between this node and the one that leads was broken";

/// Looks for a way to the node that leads.
type Finding = Pin<Box<dyn Future<Output = Stream> + Send>>;

/// One client.
struct Client<P> {
    cluster: Arc<Cluster>,
    clock: Clock,
    guest: Guest,
    stream: Stream,
    protocol: P,
    session: RemoteSession,
    readers: Readers,
    room: Room,
    send_timeout: SendTimeout,
    intake: Intake,
    record: Arc<ConnectionRecord>,
    place: Place,
    /// To the node that leads.
    link: Option<Stream>,
    /// Or to the stand-in of this one.
    is_with_stand_in: bool,
    /// Nothing has come on it yet, so that broker may not know of the client.
    is_link_new: bool,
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
    returns_left: u8,
    linked_at: Timestamp,
    /// It was told that it is closed. No broker hears again what it had asked for: that may be long after its client has done without.
    has_given_up: bool,
    news: Option<Instant>,
    /// None are told before.
    news_allowed: Instant,
    timer: Pin<Box<Sleep>>,
    requests: Vec<Request>,
    events: Vec<Event>,
    end_of_input: bool,
    farewell: Option<Farewell>,
    /// It was told, and is not waited for any longer then.
    leaves_at: Option<Instant>,
    /// It waits for close-ok, and no node will say that all before it is kept: it is not told that all is well.
    is_unheard: bool,
}

/// The node stops, and says so once it has taken what the client had sent before.
struct Farewell {
    ending: Ending,
    /// When that is so unless more comes.
    silent_at: Instant,
    /// One that is never silent is heard until then, and afterwards as long as it may have a backlog.
    heard_until: Instant,
    backlog_left: usize,
}

impl Farewell {
    fn of(ending: Ending) -> Self {
        let now = Instant::now();
        Self { ending, silent_at: now + LAST_SILENCE, heard_until: now + LAST_READS, backlog_left: BACKLOG_MAX }
    }

    fn note_read(&mut self, length: usize) {
        self.silent_at = Instant::now() + LAST_SILENCE;
        self.backlog_left = self.backlog_left.saturating_sub(length);
    }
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

/// Speaks with a client of this node, which was accepted at that time.
pub(super) async fn serve<P: Relayed>(cluster: Arc<Cluster>, client: (Timestamp, Opened), place: Place) {
    let Ok(seed) = getrandom::u64() else {
        tracing::error!("no random numbers from the system: connection refused");
        return;
    };
    let (clock, id) = (cluster.clock, cluster.clients.numbers().next());
    let facts = ConnectionFacts { protocol: P::PROTOCOL, ..facts(&client.1.link, clock.now()) };
    let record = Arc::new(ConnectionRecord::new(facts, &Arc::default(), &cluster.clients.churn, &Arc::default()));
    let mut protocol = P::begin(&cluster, &client, id, seed, &record);
    protocol.set_requests_max(REQUESTS_MAX);
    let Opened { stream, link, .. } = client.1;
    let guest = Guest {
        connected_at: Some(clock.now()),
        seed: seed.rotate_left(32),
        sends_receipts: true,
        credits_replies: true,
        advertised: (P::PROTOCOL == Protocol::Stream).then(|| advertising::here(&cluster.observer.streams, &link)),
        ..Guest::new(&link, id)
    };
    let client = Box::new(Client {
        clock,
        guest,
        stream,
        protocol,
        session: RemoteSession::new(id)
            .sharing(&cluster.clients.kept, Arc::clone(&cluster.clients.bodies))
            .with_record(&record),
        readers: Readers::new(&cluster),
        room: Room::new(&cluster.clients.large),
        send_timeout: SendTimeout::new(cluster.clients.send_timeout),
        intake: Intake::new(&cluster.clients.intakes),
        record,
        place,
        link: None,
        is_with_stand_in: false,
        is_link_new: false,
        has_pulses: false,
        link_deadline: None,
        finding: None,
        era: Era::Between,
        is_broken_off: false,
        is_known: false,
        term: 0,
        patience: Some(Instant::now() + PATIENCE),
        renewals_left: RENEWALS,
        returns_left: RETURNS,
        linked_at: clock.now(),
        has_given_up: false,
        news: None,
        news_allowed: Instant::now(),
        timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
        requests: Vec::new(),
        events: Vec::new(),
        end_of_input: false,
        farewell: None,
        leaves_at: None,
        is_unheard: false,
        cluster,
    });
    client.live(id).await;
}

impl<P: Relayed> Client<P> {
    async fn live(mut self: Box<Self>, id: ConnectionId) {
        self.cluster.clients.enter(id);
        self.cluster.clients.churn.add_shared(ChurnNumber::ConnectionsCreated, 1);
        let mut ending = self.cluster.clients.ending.subscribe();
        let outcome = self.run(&mut ending).await;
        self.session.tell_news();
        self.session.leave();
        self.write_to_link();
        // Before it is waited for: writing may find that the link has ended, which is counted once.
        let link = self.link.take();
        self.cluster.clients.leave(id, link.is_some());
        // It has nothing at the broker, and no place that would bound how many wait for their end there.
        let is_stranger = self.place.is_waiting() && !self.session.is_logged_in();
        let link = link.filter(|_| !is_stranger);
        self.record.close_all_channels();
        self.cluster.clients.churn.add_shared(ChurnNumber::ConnectionsClosed, 1);
        let (peer, name) = (self.guest.peer, self.protocol.connection_name().unwrap_or_default());
        let user = self.session.user().map_or("", |user| user.as_str());
        match (self.protocol.take_reason(), &outcome) {
            // It was told once for all of them, and they come back many times a second.
            (Some(reason), _) if reason.ends_with(SHUNNED) => {
                tracing::debug!(target: TARGET, connection = id.0, %peer, user, name, reason, "connection closed")
            }
            (Some(reason), _) => {
                tracing::warn!(target: TARGET, connection = id.0, %peer, user, name, reason, "connection closed")
            }
            (None, Err(error)) => {
                tracing::warn!(target: TARGET, connection = id.0, %peer, user, name, %error, "connection lost")
            }
            (None, Ok(())) => {
                tracing::debug!(target: TARGET, connection = id.0, %peer, user, name, "connection closed")
            }
        }
        // Others may wait for that, and the rest can take half a minute.
        let intake = self.intake.end().then_some(self.intake);
        drop((self.protocol, self.room));
        let Self { cluster, guest, mut stream, mut session, mut place, era, is_broken_off, end_of_input, .. } = *self;
        place.advance(Stage::Over);
        let place = &place;
        let closed = async move {
            match (outcome, end_of_input) {
                (Ok(()), false) => tokio::select! {
                    biased;
                    () = stream.close() => {}
                    () = place.is_taken() => {}
                },
                (Ok(()), true) => stream.answer_close(),
                (Err(_), _) => {}
            }
        };
        let told = async {
            let _kept = (ending, intake);
            let is_untold = match link {
                Some(link) => {
                    !matches!(tokio::time::timeout(CLOSING, end_link(link, session.output())).await, Ok(Ok(())))
                }
                None => is_broken_off && !is_stranger,
            };
            if is_untold && let Era::Of(leader) = era {
                let reported = report(Arc::clone(&cluster), leader, guest);
                tokio::spawn(within(Arc::clone(&cluster), era, tokio::time::timeout(REPORTING_MAX, reported)));
            }
        };
        tokio::join!(Box::pin(closed), Box::pin(within(Arc::clone(&cluster), era, told)));
    }

    /// How it is introduced to a broker now.
    fn as_guest(&self) -> Guest {
        Guest { incarnations: Some(self.session.incarnations()), ..self.guest.clone() }
    }

    async fn run(&mut self, ending: &mut watch::Receiver<Option<Ending>>) -> io::Result<()> {
        let mut era = self.cluster.clients.era.subscribe();
        let mut outage = self.cluster.clients.outage.subscribe();
        era.mark_changed();
        ending.mark_changed();
        loop {
            if self.has_referral() {
                self.follow_referral().await;
            }
            self.take_leave_if_due();
            let now = self.clock.now();
            self.work(now);
            if self.is_unheard {
                return Err(io::Error::other(
                    "no close-ok: it is not known whether all is kept that the client has sent",
                ));
            }
            self.intake.follow(&mut self.protocol, || self.session.takes_requests(), self.clock)?;
            self.write()?;
            self.readers.note_waiting(self.protocol.output().len() as u64);
            if self.protocol.output().len() < OUTPUT_LOW {
                self.protocol.return_credit(self.cluster.clients.credit_worth, &mut self.requests);
                self.submit(now);
            }
            self.write_to_link();
            let is_given_up = self.leaves_at.is_some_and(|at| at <= Instant::now());
            if self.protocol.status() == Status::Closed || self.end_of_input || is_given_up {
                return Ok(());
            }
            if self.takes_input() && self.protocol.can_go_on() {
                // Writing has made room, which nobody would tell.
                let_others_run().await;
                continue;
            }
            let was_logged_in = self.session.is_logged_in();
            if was_logged_in {
                self.place.advance(self.protocol.stage());
            }
            let wake = self.wait(&mut era, ending, &mut outage).await?;
            match wake {
                Wake::Client | Wake::Link => {
                    let length = if matches!(wake, Wake::Client) { self.read()? } else { self.read_from_link() };
                    // Input comes before the timer, and may never pause.
                    if self.timer.is_elapsed() && matches!(wake, Wake::Client) {
                        self.tick();
                    }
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
                Wake::Ending => self.farewell = ending.borrow_and_update().map(Farewell::of),
                Wake::Outage => {
                    let outage = outage.borrow_and_update().clone();
                    self.heed(&outage);
                }
                Wake::Displaced => return Err(io::Error::other(DISPLACED)),
                Wake::Time if self.room.is_overdue(Instant::now()) => {
                    return Err(io::Error::other("the client does not read a large message, and others need its room"));
                }
                Wake::Time => self.tick(),
            }
            if !was_logged_in && self.session.is_logged_in() {
                self.leave_if_shunned();
            }
        }
    }

    fn takes_requests(&self) -> bool {
        self.session.takes_requests() || self.protocol.is_alarmed() && self.session.takes_all_but_publishes()
    }

    /// Whether more of what the client says may be handled.
    fn takes_input(&self) -> bool {
        self.takes_requests() || self.protocol.is_on_its_own()
    }

    /// Says farewell once all is taken that the client had sent, or nothing more of it can be.
    fn take_leave_if_due(&mut self) {
        if self.farewell.is_none() {
            return;
        }
        let now = Instant::now();
        let is_held_up = !self.takes_requests() || self.protocol.can_go_on() || self.session.awaits_answer();
        // It may be long since this task ran, and the system not have been asked meanwhile.
        let has_more = is_held_up || self.protocol.wants_input() && self.stream.has_unread();
        let Some(farewell) = &mut self.farewell else { return };
        if has_more {
            farewell.silent_at = now + LAST_SILENCE;
        }
        let has_caught_up = now >= farewell.heard_until && !has_more;
        let is_through = now >= farewell.silent_at || has_caught_up || farewell.backlog_left == 0 && !is_held_up;
        let is_hopeless = self.link.is_none() || is_held_up && self.protocol.is_alarmed();
        let is_late = now >= farewell.ending.by;
        if is_late && has_more && !is_hopeless {
            let (connection, peer) = (self.guest.connection, self.guest.peer);
            let user = self.session.user().map_or("", |user| user.as_str());
            tracing::warn!(target: TARGET, connection, %peer, user, "not all that a client has sent could be taken in time");
        }
        if is_through || is_hopeless || is_late {
            let text = farewell.ending.text;
            self.take_leave(text);
        }
    }

    fn take_leave(&mut self, text: &str) {
        self.events.push(Event::Shutdown { text: text.to_owned() });
        self.session.note_sent_away();
        (self.farewell, self.leaves_at) = (None, Some(Instant::now() + LEAVING));
    }

    /// The broker has spoken, so it knows the client, and closes it if this node goes out of service. That may have happened already.
    fn note_heard(&mut self, now: Timestamp) {
        self.link_deadline = self.link_deadline.map(|_| now.plus(SILENCE_MS));
        // Also where the client hears nothing of it: the room of publishes that are confirmed is given back then.
        self.note_news();
        if std::mem::take(&mut self.is_link_new) {
            self.leave_if_dismissed();
        }
    }

    fn leave_if_dismissed(&mut self) {
        if let Some(text) = self.cluster.observer.service().dismissal().filter(|_| !self.protocol.is_ending()) {
            self.take_leave(text);
        }
    }

    /// Listings are to show soon what the connection has done.
    fn note_news(&mut self) {
        self.news.get_or_insert_with(|| Instant::now() + NEWS);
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
            self.session.send_receipts(self.protocol.take_receipts(), now);
            self.protocol.flush(now, &mut self.requests);
            self.submit(now);
            if !self.takes_input() || !self.protocol.can_go_on() {
                break;
            }
            let input = self.protocol.go_on(now, &mut self.requests);
            self.receive(&input, now);
        }
        if self.session.take_changed() {
            self.news = Some(self.news_allowed);
        }
    }

    /// Handles input as far as there is room for what comes of it, which may be ten times as large; the rest is kept.
    fn receive(&mut self, mut input: &[u8], now: Timestamp) {
        while !input.is_empty() {
            input = self.protocol.receive(input, now, &mut self.requests);
            self.submit(now);
            if !self.takes_input() || !self.protocol.wants_input() {
                return self.protocol.keep_input(input);
            }
        }
        self.submit(now);
    }

    fn submit(&mut self, now: Timestamp) {
        if self.requests.is_empty() {
            return;
        }
        if self.requests.iter().any(|request| matches!(request, Request::OpenVhost(_))) {
            // Who hears of the connection hears who it is.
            self.session.tell_news();
        }
        self.session.submit(&mut self.requests, now);
        self.note_news();
    }

    fn write(&mut self) -> io::Result<()> {
        let before = self.protocol.output().len();
        if before == 0 {
            self.send_timeout.note_drained();
            return self.stream.flush();
        }
        self.note_news();
        let outcome = self.send_timeout.send(&mut self.stream, self.protocol.output(), self.clock);
        let left = self.protocol.output().len();
        self.protocol.note_written(before - left);
        self.record.traffic.add(TrafficNumber::Sent, (before - left) as u64);
        self.record.traffic.add(TrafficNumber::SentCount, 1);
        self.record.traffic.set(TrafficNumber::Pending, left as u64);
        unless_blocked(outcome)?;
        // Not by what the leader says of alarms: that waits behind what the client does not read.
        self.send_timeout.note_write((before, left), || self.clock.now(), || is_memory_short(&self.cluster))
    }

    fn write_to_link(&mut self) {
        loop {
            let Some(link) = &mut self.link else { return };
            let before = self.session.output().len();
            let outcome = if before == 0 { link.flush() } else { link.send(self.session.output()) };
            if unless_blocked(outcome).is_err() {
                return self.break_off();
            }
            let written = before - self.session.output().len();
            self.cluster.clients.count_traffic(written);
            if self.protocol.is_ending() && written > 0 {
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
        if !self.intake.admits() {
            return Ok(0);
        }
        let now = self.clock.now();
        with_read_buffer(
            self.protocol.is_alarmed() || self.session.is_crowded() || self.intake.is_crowded(),
            |buffer| match self.stream.try_read(buffer) {
                Ok(0) => {
                    self.end_of_input = true;
                    Ok(0)
                }
                Ok(length) => {
                    self.record.traffic.add(TrafficNumber::Received, length as u64);
                    self.record.traffic.add(TrafficNumber::ReceivedCount, 1);
                    self.receive(&buffer[..length], now);
                    self.note_news();
                    self.farewell.iter_mut().for_each(|farewell| farewell.note_read(length));
                    Ok(length)
                }
                Err(error) => unless_blocked(Err(error)).map(|()| 0),
            },
        )
    }

    /// How many bytes had arrived from the node that leads.
    fn read_from_link(&mut self) -> usize {
        let now = self.clock.now();
        let Some(link) = &mut self.link else { return 0 };
        let is_open = with_read_buffer(false, |buffer| {
            // Bytes that have come, and those of them that the session has not got yet.
            let read = match link {
                Stream::Pipe(pipe) => pipe.take().map(|pieces| {
                    let length = pieces.iter().map(Bytes::len).sum();
                    self.session.keep_pieces(pieces);
                    (length, Input::Copied(&[]))
                }),
                link => link.try_take(buffer).map(|input| (input.len(), input)),
            };
            match read {
                Ok((0, _)) => None,
                Ok((length, input)) => self.session.receive(&input, now, &mut self.events).ok().map(|()| length),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Some(0),
                Err(_) => None,
            }
        });
        match is_open {
            None => self.break_off(),
            Some(_) if self.session.is_turned_away() => self.break_off(),
            Some(0) => {}
            Some(_) => self.note_heard(now),
        }
        let length = is_open.unwrap_or_default();
        self.cluster.clients.count_traffic(length);
        length
    }

    /// The link has ended. The client waits for the next node that leads, unless the same one turns out to go on.
    fn break_off(&mut self) {
        self.part();
        let Era::Of(leader) = self.era else { return };
        let (cluster, guest) = (Arc::clone(&self.cluster), self.as_guest());
        if self.session.is_detached() {
            self.finding = Some(Box::pin(find(cluster, leader, guest)));
            return;
        }
        self.is_broken_off = true;
        self.finding = Some(Box::pin(async move {
            tokio::time::sleep(REPORTING).await;
            report(cluster, leader, guest).await
        }));
    }

    /// The node that led is gone, or its connection is: says what the client has.
    fn part(&mut self) {
        if self.link.take().is_none() {
            return;
        }
        let now = self.clock.now();
        if now > self.linked_at.plus(LASTING_MS) {
            self.returns_left = RETURNS;
        }
        self.work(now);
        self.session.part(&mut self.events);
        self.work(now);
        let claim = self.session.claim(self.term, self.protocol.deliveries());
        self.cluster.clients.part(ConnectionId(self.guest.connection), claim);
        (self.guest.resumes, self.guest.has_left, self.is_with_stand_in) = (true, self.session.is_detached(), false);
        self.patience = Some(Instant::now() + PATIENCE);
    }

    fn heed(&mut self, outage: &Outage) {
        // Whichever it is: a client hears only of the latest.
        self.leave_if_dismissed();
        match outage {
            Outage::Service => {}
            Outage::CutOff => self.part_for_good(),
            Outage::StandIn if self.is_with_stand_in => self.leave_if_shunned(),
            Outage::StandIn => _ = self.turn_to_stand_in(),
            Outage::Closed(clients) => {
                // One whose link is read hears it there, behind its last confirms.
                let text = clients.get(&ConnectionId(self.guest.connection)).filter(|_| !self.look_for_room().0);
                self.events.extend(text.map(|text| Event::ForceClose { text: text.clone() }));
            }
            Outage::Lost(by, clients) => {
                let is_linked = self.is_with_leader() && matches!(self.era, Era::Of(leader) if leader.process == *by);
                if is_linked && clients.contains(&ConnectionId(self.guest.connection)) {
                    self.break_off();
                }
            }
        }
    }

    fn is_with_leader(&self) -> bool {
        self.link.is_some() && !self.is_with_stand_in
    }

    /// Has a client that waits for a leader served by the stand-in, if there is one and that will do. Whether it is so.
    fn turn_to_stand_in(&mut self) -> bool {
        let is_waiting = self.link.is_none() && !self.has_given_up && self.cluster.leader().is_none();
        if !is_waiting || !self.session.needs_no_leader(self.protocol.deliveries()) {
            return false;
        }
        let Some(link) = self.cluster.stand_in.admit(&self.as_guest()) else { return false };
        (self.finding, self.patience, self.renewals_left) = (None, None, RENEWALS);
        (self.is_with_stand_in, self.is_broken_off, self.has_pulses) = (true, false, false);
        // Its claim stays that of the last leader's term.
        self.cluster.clients.link(ConnectionId(self.guest.connection));
        self.meet(link, Leading::Nobody);
        true
    }

    fn source(&self) -> Source {
        (self.guest.peer.ip(), self.session.user().cloned())
    }

    /// No node has come to lead in time for what a stand-in has turned away, if there is such a thing.
    fn pass_refusal_on(&mut self) {
        let Some((event, text)) = self.session.refusal() else { return };
        self.events.push(event);
        let (source, began) = (self.source(), self.record.facts.lock().connected_at);
        if self.cluster.stand_in.insistence.lock().note(&source, text, began, self.clock.now()) {
            let (peer, user) = (source.0, source.1.as_ref().map(UserName::as_str));
            tracing::warn!(%peer, user, "a client comes back for what needs a leader: it is kept out for 30 s, so that it tries another node");
            self.cluster.clients.outage.send_replace(Outage::StandIn);
        }
    }

    /// Unless it reads: clients of the stream protocol ask on a connection that does nothing else where they are to go.
    fn leave_if_shunned(&mut self) {
        let is_idle = self.is_with_stand_in && !self.session.reads();
        if is_idle && self.cluster.stand_in.insistence.lock().shuns(&self.source(), self.clock.now()) {
            self.events.push(Event::ForceClose { text: format!("{NO_LEADER} {SHUNNED}") });
        }
    }

    /// The client has waited long enough for the node that led. One that looks for a node has its own patience.
    fn part_for_good(&mut self) {
        if self.is_with_leader() || self.is_broken_off {
            self.part();
            (self.patience, self.renewals_left) = (Some(Instant::now()), 0);
            self.tick();
        }
    }

    /// Another node leads, or nobody does.
    fn begin(&mut self, era: Era) {
        match era {
            Era::Between => {
                self.hear_last_words();
                self.part();
                self.finding = None;
                self.patience = Some(Instant::now() + PATIENCE);
            }
            Era::Of(leader) => {
                // Not of the era before, if nobody has seen its end.
                if self.link.is_some() {
                    self.part();
                }
                let id = ConnectionId(self.guest.connection);
                self.is_known = self.cluster.clients.is_known(id);
                self.finding = Some(Box::pin(find(Arc::clone(&self.cluster), leader, self.as_guest())));
            }
        }
        (self.era, self.is_broken_off) = (era, false);
        self.turn_to_stand_in();
    }

    /// What the node that led has said last is true. What finds no room is as if that had not said it any more.
    fn hear_last_words(&mut self) {
        loop {
            let incoming = self.session.incoming().filter(|_| !matches!(self.link, Some(Stream::Pipe(_))));
            if !self.room.admits_at_once(incoming, self.protocol.output().len()) || self.read_from_link() == 0 {
                return;
            }
            self.work(self.clock.now());
        }
    }

    fn go_on_with(&mut self, mut stream: Stream) {
        if self.is_broken_off && self.return_to_leader() {
            return;
        }
        (self.finding, self.patience, self.renewals_left) = (None, None, RENEWALS);
        if std::mem::take(&mut self.is_broken_off) {
            // That node would not know which publishes it has had already.
            self.give_up();
            return self.events.push(Event::ForceClose { text: BROKEN.to_owned() });
        }
        if let Some(text) = self.why_not_there().map(str::to_owned) {
            self.give_up();
            // A connection counts there from its first byte, and so its end does. If that is lost, the client is waited for in vain.
            let _ = stream.send(&mut RemoteSession::last_words());
            return self.events.push(Event::ForceClose { text });
        }
        // A trunk has beats of its own.
        self.has_pulses = stream.socket().is_some()
            && matches!(self.era, Era::Of(leader) if self.cluster.links.speaking(PULSES).contains(&leader.node));
        self.term = self.cluster.clients.link(ConnectionId(self.guest.connection));
        let leading = match self.era {
            Era::Of(leader) if leader.process == self.cluster.process => Leading::ThisNode,
            Era::Of(leader) if self.cluster.links.is_before(leader.node, STEPS_DOWN) => Leading::EarlierRelease,
            Era::Of(_) | Era::Between => Leading::Other,
        };
        self.meet(stream, leading);
    }

    /// The link has broken, and the same broker leads. A client that has nothing with that one looks for another link; whether it does.
    fn return_to_leader(&mut self) -> bool {
        let Era::Of(leader) = self.era else { return false };
        let may = self.returns_left > 0 && !self.has_given_up && !self.cluster.links.is_before(leader.node, STANDS_IN);
        if !may || !self.session.needs_no_leader(self.protocol.deliveries()) {
            return false;
        }
        self.session.detach();
        (self.is_broken_off, self.guest.has_left, self.returns_left) = (false, true, self.returns_left - 1);
        self.finding = Some(Box::pin(find(Arc::clone(&self.cluster), leader, self.as_guest())));
        true
    }

    fn meet(&mut self, link: Stream, leading: Leading) {
        (self.link, self.linked_at, self.is_link_new) = (Some(link), self.clock.now(), true);
        self.session.set_leading(leading, self.protocol.deliveries());
        self.session.meet(self.clock.now(), &mut self.events);
        self.session.tell_news();
        // Once its channels are there.
        self.news = Some(Instant::now() + NEWS);
    }

    /// Why the client cannot go on with the node that leads now.
    fn why_not_there(&self) -> Option<&'static str> {
        let is_before = |version| matches!(self.era, Era::Of(it) if self.cluster.links.is_before(it.node, version));
        if self.has_given_up {
            return Some(NO_LEADER);
        }
        if self.session.is_detached() {
            return is_before(STANDS_IN).then_some(EARLIER);
        }
        let has_something = self.protocol.deliveries().next().is_some() || self.session.has_settled();
        if self.guest.resumes && !self.is_known && (has_something || self.session.may_own_queues()) {
            // All of it is back in its queues, or deleted: what the client says of it would mean nothing.
            return Some("another node leads, which had begun before it knew what this connection has");
        }
        (P::PROTOCOL == Protocol::Stream && is_before(RELAYED_STREAMS)).then_some(EARLIER)
    }

    /// The client has to connect again: what it had is not its own any more.
    fn give_up(&mut self) {
        self.has_given_up = true;
        if self.link.is_none() {
            self.cluster.clients.enter(ConnectionId(self.guest.connection));
        }
    }

    /// Whether a node leads that has not begun yet, or to which a way is looked for. None is when only its own link has broken,
    /// and none will be found that is known not to work.
    fn is_about_to_be_let_in(&self) -> bool {
        let is_between = matches!(*self.cluster.clients.era.borrow(), Era::Between);
        let is_looking = self.finding.is_some() && !self.is_broken_off;
        self.link.is_none()
            && (is_between || is_looking)
            && self.cluster.leader().is_some_and(|it| self.cluster.links.is_steady(it.0))
    }

    /// Tells what listings show, unless it is too soon or the link is crowded.
    fn tell_news(&mut self, now: Timestamp, instant: Instant) {
        self.session.sync_if_due(now);
        let before = self.session.output().len();
        let waits = instant < self.news_allowed || before >= OUTPUT_MAX;
        self.news = (waits || self.session.wants_sync()).then_some(instant + NEWS);
        if !waits {
            self.session.tell_news();
            self.news_allowed =
                instant + NEWS_PAUSE * narrow(self.session.output().len() - before, "a frame is smaller");
        }
    }

    /// Gives back what a busy time has left behind.
    fn trim(&mut self) {
        self.events.shrink_to(LIST_KEEP);
        self.requests.shrink_to(LIST_KEEP);
        self.protocol.trim();
        self.session.trim();
    }

    fn tick(&mut self) {
        let (now, instant) = (self.clock.now(), Instant::now());
        self.readers.tick(instant);
        if self.link.is_some() && self.link_deadline.is_some_and(|deadline| deadline <= now) {
            self.break_off();
        }
        if self.news.is_some_and(|news| news <= instant) {
            self.tell_news(now, instant);
            self.trim();
        }
        let is_over = self.patience.is_some_and(|patience| patience <= instant);
        if is_over && self.renewals_left > 0 && self.is_about_to_be_let_in() {
            (self.patience, self.renewals_left) = (Some(instant + PATIENCE), self.renewals_left - 1);
        } else if is_over && !self.turn_to_stand_in() {
            self.patience = None;
            self.is_unheard |= self.protocol.is_ending();
            self.give_up();
            let is_led = self.cluster.leader().is_some();
            let text = if self.is_broken_off && is_led {
                BROKEN.to_owned()
            } else {
                format!("{NO_LEADER} that this one reaches")
            };
            self.pass_refusal_on();
            self.events.push(Event::ForceClose { text });
        }
        if self.protocol.deadline().is_some_and(|deadline| deadline <= now) {
            self.protocol.tick(now);
        }
    }

    /// Whether the client's socket is to be read now. An error if that has been in vain for too long.
    fn listen(&mut self) -> io::Result<bool> {
        // Others may have made room just now, and what was kept of the input comes first.
        let is_heard =
            self.protocol.wants_input() && self.takes_input() && !self.protocol.can_go_on() && !self.intake.waits();
        if !is_heard {
            self.protocol.note_deaf();
        }
        let awaited = if is_heard { self.protocol.unfinished() } else { self.protocol.stranded() };
        self.send_timeout.note_unfinished(awaited, || self.clock.now(), || is_memory_short(&self.cluster))?;
        Ok(is_heard)
    }

    /// Whether the node that leads is to be heard, and the frame for which room is wanted.
    fn look_for_room(&mut self) -> (bool, Option<crate::relay::Incoming>) {
        let (waiting, incoming) = (self.protocol.output().len(), self.session.incoming());
        // Behind a large delivery come the confirms without which the client could not publish on.
        let is_short = incoming.as_ref().is_none_or(|frame| frame.length < OUTPUT_LOW);
        let fits = waiting < OUTPUT_MAX || is_short && self.protocol.output().uncredited() < OUTPUT_MAX;
        // What comes through a pipe is in memory already, and what is not read is to take no room from others.
        let needs_room = !matches!(self.link, Some(Stream::Pipe(_))) && waiting < OUTPUT_MAX;
        let incoming = incoming.filter(|_| needs_room);
        let is_admitted = self.room.admits(incoming, waiting);
        if self.protocol.stage() == Stage::Over {
            self.room.hurry();
        }
        (is_admitted && fits, incoming)
    }

    async fn wait(
        &mut self,
        era: &mut watch::Receiver<Era>,
        ending: &mut watch::Receiver<Option<Ending>>,
        outage: &mut watch::Receiver<Outage>,
    ) -> io::Result<Wake> {
        if self.protocol.is_ending() {
            // Its end waits for the log, and it has no heartbeats any more.
            self.patience.get_or_insert_with(|| Instant::now() + CLOSING);
        }
        let is_heard = self.listen()?;
        if is_heard && self.stream.has_input() {
            return Ok(Wake::Client);
        }
        let (has_room, incoming) = self.look_for_room();
        // The node that leads bounds them, but its refusal may be behind what the client does not read. Twice that, as it counts otherwise.
        let bytes_max = || if is_memory_short(&self.cluster) { 0 } else { 2 * TRANSACTIONS_MAX };
        if self.session.limit_transactions((!has_room).then(bytes_max)) {
            return Ok(Wake::Time);
        }
        if !has_room && !is_heard {
            // Its credit is behind a delivery, whose room a client may have that reads again when it has published.
            self.intake.make_way();
        }
        if has_room && self.link.as_ref().is_some_and(Stream::has_input) {
            return Ok(Wake::Link);
        }
        self.link_deadline = (has_room && self.has_pulses && self.link.is_some())
            .then(|| self.link_deadline.unwrap_or_else(|| self.clock.now().plus(SILENCE_MS)));
        let deadline =
            self.protocol.deadline().into_iter().chain(self.link_deadline).chain(self.send_timeout.deadline());
        let deadline = deadline
            .chain(self.intake.deadline())
            .map(|deadline| self.clock.instant(deadline))
            .chain(self.news)
            .chain(self.patience)
            .chain(self.farewell.as_ref().map(|it| it.silent_at))
            .chain(self.leaves_at);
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
            () = self.place.is_taken(), if self.place.can_be_taken() => Ok(Wake::Displaced),
            () = self.room.take(incoming), if !has_room => Ok(Wake::Time),
            () = self.intake.turn() => Ok(Wake::Time),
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

fn is_memory_short(cluster: &Cluster) -> bool {
    cluster.clients.is_memory_short.load(Ordering::Relaxed)
}
