//! The broker of a node that leads: how it begins, and its side of the connections of all clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::client::{Client, Seat};
use super::guest::{Door, Line, drain};
use super::machine::End;
use super::mutations::Mutation;
use super::oracle::Oracle;
use super::{Mood, World, watch};
use crate::broker::journal::{Held, Submission};
use crate::broker::tests::{PEER, define_guest, settings};
use crate::broker::{Broker, BrokerSettings, OpenError, Outbox, Relay, Session};
use crate::log::CommitError;
use crate::model::claim::Claims;
use crate::model::front_end::FrontEnd;
use crate::model::ids::{ConnectionId, Timestamp};
use crate::model::request::{Event, Internal, Request};
use crate::relay::{Leading, RemoteClient};

/// Beats until what a client holds is for others, when its node says nothing or it does not come back.
pub(super) const FORGETTING: u64 = 15;

pub(super) struct House {
    pub(super) broker: Arc<Broker>,
    pub(super) term: u64,
    /// Hears when most nodes know that this one leads.
    beginning: Arc<Outbox>,
    /// Beats since then; clients are let in.
    pub(super) age: Option<u64>,
    /// Whose claims it has taken.
    pub(super) known: Vec<ConnectionId>,
    pub(super) resident: Resident,
    hosted: Vec<Hosted>,
}

/// A client that speaks with the broker directly, as the management API does, and ends with it.
pub(super) struct Resident {
    pub(super) client: Client,
    connection: Connection,
}

/// A client of any node, through the relay.
pub(super) struct Hosted {
    at: usize,
    pub(super) line: Rc<RefCell<Line>>,
    client: RemoteClient,
    connection: Connection,
}

pub(super) struct Connection {
    pub(super) session: Session,
    outbox: Arc<Outbox>,
}

impl Connection {
    pub(super) fn new(broker: &Arc<Broker>, id: ConnectionId, relay: Relay) -> Self {
        let outbox = Arc::new(Outbox::new(1_000_000, 16_000).with_relay(relay));
        Self { session: Session::new(broker, &outbox, id, PEER, id.0), outbox }
    }

    pub(super) fn exchange(&mut self, requests: &mut Vec<Request>, now: Timestamp) -> Vec<Event> {
        let (mut events, mut told) = (Vec::new(), Vec::new());
        self.session.submit(requests, &mut events, now);
        self.outbox.take(&mut told);
        for event in told {
            match event {
                Event::Internal(internal) => self.session.internal(internal, &mut events, now),
                event => events.push(event),
            }
        }
        events
    }
}

impl Resident {
    fn new(broker: &Arc<Broker>, term: u64) -> Self {
        let id = broker.new_connection_id();
        Self { client: Client::new(id, Seat::Leader, term), connection: Connection::new(broker, id, Relay::default()) }
    }

    fn serve(&mut self, oracle: &mut Oracle, now: Timestamp) {
        let events = self.connection.exchange(&mut self.client.requests, now);
        events.into_iter().for_each(|event| self.client.hear(event, oracle));
    }
}

impl Hosted {
    /// Its number, the broker that it has spoken with before, and what its node does for it.
    pub(super) fn new(
        broker: &Arc<Broker>,
        (at, door): (usize, Door),
        (id, former, relay): (ConnectionId, Option<Leading>, Relay),
        line: Rc<RefCell<Line>>,
        now: Timestamp,
    ) -> Self {
        let mut connection = Connection::new(broker, id, relay);
        if let Some(former) = former {
            connection.session.resume_connection(former != Leading::Nobody, now);
        }
        let client = match door {
            Door::Amqp => RemoteClient::new(&Arc::default()),
            Door::Streams => RemoteClient::of_streams(&Arc::default(), Arc::default()),
        };
        Self { at, line, client, connection }
    }

    /// Passes on what has come, `limit` bytes at most. False once the client is gone.
    pub(super) fn serve(&mut self, limit: usize, mutation: Mutation, now: Timestamp) -> bool {
        let (mut line, mut requests) = (self.line.borrow_mut(), Vec::new());
        let length = line.up.len().min(limit);
        self.client.receive(line.up.drain(..length).as_slice(), now, &mut requests);
        requests.retain_mut(|request| mutation.change_request(request));
        for event in self.connection.exchange(&mut requests, now) {
            self.client.handle(event, now, &mut requests);
        }
        drain(self.client.output(), &mut line.down);
        if line.is_cut {
            self.connection.session.lose_node(now);
        }
        !line.is_cut
    }
}

impl House {
    /// Lets a client of a node in. It may still have that one, which comes from a stand-in then.
    pub(super) fn host(
        &mut self,
        place: (usize, Door),
        client: (ConnectionId, Option<Leading>, Relay),
        line: Rc<RefCell<Line>>,
        now: Timestamp,
    ) {
        for mut former in self.hosted.extract_if(.., |it| it.connection.session.connection() == client.0) {
            former.connection.session.lose_node(now);
        }
        self.hosted.push(Hosted::new(&self.broker, place, client, line, now));
    }

    /// It ends while its process goes on.
    pub(super) fn close(self, oracle: &mut Oracle) {
        oracle.release(|holder| holder == self.resident.client.id);
        self.hosted.iter().for_each(|hosted| hosted.line.borrow_mut().is_cut = true);
    }

    /// Its own client goes without a word, and another one comes.
    pub(super) fn change_resident(&mut self, oracle: &mut Oracle, now: Timestamp) {
        oracle.release(|holder| holder == self.resident.client.id);
        oracle.deserters += 1;
        self.resident.connection.session.abandon(now);
        self.resident = Resident::new(&self.broker, self.term);
    }
}

impl World {
    pub(super) fn house(&self, at: usize) -> Option<&House> {
        self.machines[at].process.as_ref()?.house.as_ref()
    }

    /// The latest node that leads, if it lets clients in.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |house: &House| house.age.is_some() && house.term == self.oracle.latest_term();
        (0..self.machines.len()).find(|at| self.house(*at).is_some_and(leads))
    }

    /// The broker begins, once all nodes that are there have said what their clients have, or had the time.
    pub(super) fn lead(&mut self, at: usize) {
        let shards = self.dice.pick(&[1, 2, 3]);
        let (machine, process) = (&self.machines[at], self.process(at));
        let has_claimed = |at| self.doors.iter().all(|door| process.claims.contains_key(&(at, *door)));
        let have_all = self.others(at).map(|(at, _)| at).chain([at]).all(has_claimed);
        if !have_all && process.claiming > Some(self.beat) {
            return;
        }
        let mut claims = Claims { continues: true, connections: process.claims.values().flatten().cloned().collect() };
        watch(0, &(self.beat, at, process.view.standing, &claims.connections));
        self.mutation.change_claims(&mut claims);
        let (connections, replicate_transient) = (process.numbers.clone(), self.mutation.replicate_transient());
        let settings = BrokerSettings { memory_budget: 20_000, connections, replicate_transient, ..settings(shards) };
        let shared = (process.log.clone(), Arc::clone(&process.journal));
        let broker = match Broker::lead(settings, Arc::new(machine.drive.disk.clone()), shared, claims, machine.now) {
            Ok(broker) => broker,
            Err(OpenError::Log(error)) => return self.fail(at, &error),
            Err(OpenError::Snapshot(_)) if machine.is_doomed => return self.end(at, End::Crash),
            Err(error) => panic!("a broker cannot begin: {error}"),
        };
        self.mutation.change_broker(&broker);
        self.prepare_routes(&broker);
        if broker.is_new() {
            define_guest(&broker);
        }
        let beginning = Arc::new(Outbox::new(0, 0));
        let events = vec![(Arc::clone(&beginning), vec![Event::Internal(Internal::Durable)])];
        broker.submit(Submission { held: Held { events, ..Held::default() }, ..Submission::default() });
        let (term, known) = (broker.term(), broker.awaited());
        let resident = Resident::new(&broker, term);
        let process = self.process_mut(at);
        (process.claiming, process.has_led) = (None, true);
        process.house = Some(House { broker, term, beginning, age: None, known, resident, hosted: Vec::new() });
        if term == self.oracle.latest_term() {
            self.take_stock(at);
        }
    }

    /// A node that leads works for its clients. Its lease is the longest that could be: until another one leads.
    pub(super) fn serve(&mut self, at: usize) {
        if self.house(at).is_none_or(|house| house.term < self.oracle.latest_term()) {
            return;
        }
        let heard: Vec<bool> = (0..self.machines.len()).map(|other| self.is_open(other, at)).collect();
        let now = self.machines[at].now;
        let house = self.machines[at].process.as_mut().and_then(|process| process.house.as_mut()).unwrap();
        if house.age.is_none() {
            let mut events = Vec::new();
            house.beginning.take(&mut events);
            if events.is_empty() {
                return;
            }
            watch(0, &(self.beat, at, "lets clients in", &house.known));
            house.age = Some(0);
            self.oracle.open(house.term, &house.known);
        }
        house.resident.client.act(self.mood, &mut self.dice, &mut self.oracle);
        house.resident.serve(&mut self.oracle, now);
        house.hosted.retain_mut(|hosted| !heard[hosted.at] || hosted.serve(self.dice.below(5000), self.mutation, now));
        house.broker.finish_turns(now);
        self.mutation.change_journal(&house.broker.journal);
    }

    /// A beat passes for a broker: what clients hold that stay away is for others.
    pub(super) fn forget_absent(&mut self, at: usize) {
        if self.house(at).is_none() || self.leader() != Some(at) {
            return;
        }
        if self.house(at).is_some_and(|house| house.age == Some(FORGETTING - 1)) {
            self.evict_late_tenants();
        }
        let now = self.machines[at].now;
        let process = self.machines[at].process.as_mut().unwrap();
        let (house, mut absent) = (process.house.as_mut().unwrap(), Vec::new());
        house.age = house.age.map(|age| age + 1);
        if house.age.is_some_and(|age| age.is_multiple_of(4)) {
            house.broker.look_at_resumption();
        }
        if house.age == Some(FORGETTING) {
            absent = house.broker.awaited();
            house.broker.await_no_more(now);
        }
        for mut hosted in house.hosted.extract_if(.., |hosted| process.absences[hosted.at] >= FORGETTING) {
            hosted.line.replace(Line { is_cut: true, ..Line::default() });
            hosted.connection.session.lose_node(now);
            absent.push(hosted.connection.session.connection());
        }
        for (shard, cell) in (0..).zip(&house.broker.shards) {
            if !cell.flushed.is_empty() || house.broker.shard_alarm(shard).is_some_and(|alarm| alarm <= now) {
                house.broker.drive(shard, now);
            }
        }
        for id in absent {
            watch(0, &(self.beat, at, "forgets", id));
            self.oracle.release(|holder| holder == id);
            let guests = self.machines.iter_mut().filter_map(|it| Some(&mut it.process.as_mut()?.guest.client));
            for client in guests.filter(|client| client.id == id) {
                client.has_lapsed = true;
                client.forget_returns();
            }
        }
    }

    /// The first node was alone for a while, and has something.
    pub(super) fn be_alone(&mut self) {
        let (disk, now) = (self.machines[0].drive.disk.clone(), self.machines[0].now);
        let broker = Broker::open(settings(2), Arc::new(disk.clone()), self.options, now).unwrap();
        define_guest(&broker);
        let mut resident = Resident::new(&broker, 0);
        for _ in 0..self.dice.below(150) {
            resident.client.act(Mood::Busy, &mut self.dice, &mut self.oracle);
            resident.serve(&mut self.oracle, now);
            broker.finish_turns(now);
            let done = match self.dice.below(8) {
                0..=2 => broker.write_log().map(drop),
                3 | 4 => broker.maintain_log().map(drop),
                5 => broker.serve_load(Duration::ZERO).map(drop),
                6 if self.dice.one_in(10) => broker.store_definitions(),
                _ => Ok(()),
            };
            assert!(matches!(done, Ok(()) | Err(CommitError::Full)), "{done:?}");
        }
        // Alone, a classic queue delivers what the disk does not have yet; the oracle is that of a cluster.
        while broker.write_log().is_err() {
            broker.maintain_log().unwrap();
        }
        drop((resident, broker));
        disk.crash(&mut self.dice.0);
    }
}
