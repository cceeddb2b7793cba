//! Clients that stay with their node, whichever one leads: what crosses between the nodes comes in pieces, and late.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use super::client::{Client, Seat};
use super::house::Hosted;
use super::oracle::Oracle;
use super::streamer::Streamer;
use super::tally::Seen;
use super::{Mood, World, place, watch};
use crate::broker::{Relay, read_chunks};
use crate::log::LogError;
use crate::model::ids::{ConnectionId, Timestamp};
use crate::model::output::Output;
use crate::model::request::{Event, Request};
use crate::model::stream::{StreamAnswer, StreamEvent};
use crate::queue::stream::{chunks_for, messages_for};
use crate::raft::{Standing, View};
use crate::relay::{Leading, RemoteSession};

/// Beats that a client waits until somebody leads.
const PATIENCE: u64 = 25;

/// Bytes on their way to the node that leads, and back.
#[derive(Default)]
pub(super) struct Line {
    pub(super) up: Vec<u8>,
    pub(super) down: Vec<u8>,
    pub(super) is_cut: bool,
}

/// The protocol that a client speaks. A node has one client for each that the history has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Door {
    Amqp,
    Streams,
}

pub(super) struct Guest {
    pub(super) client: Client,
    /// With this, `client` does nothing but log in.
    pub(super) streamer: Option<Streamer>,
    session: RemoteSession,
    line: Option<Rc<RefCell<Line>>>,
    /// The machine and the life of the process that it has spoken with last; its client has the term.
    host: (usize, u64),
    /// That was the stand-in of its own node.
    is_with_stand_in: bool,
    /// The beat until which it waits for a line.
    patience: Option<u64>,
}

pub(super) fn drain(output: &mut Output, into: &mut Vec<u8>) {
    if output.is_empty() {
        return;
    }
    let drained: Result<(), ()> = output.drain(|slices| {
        slices.iter().for_each(|slice| into.extend_from_slice(slice));
        Ok(slices.iter().map(|slice| slice.len()).sum())
    });
    drained.unwrap();
}

impl Guest {
    pub(super) fn new(id: ConnectionId, door: Door) -> Self {
        let (mut client, session) = (Client::new(id, Seat::Relay, 0), RemoteSession::new(id));
        let streamer = (door == Door::Streams).then(Streamer::default);
        client.requests.retain(|request| door == Door::Amqp || !matches!(request, Request::OpenChannel(_)));
        Self { client, streamer, session, line: None, host: (0, 0), is_with_stand_in: false, patience: None }
    }

    /// It is gone, with its node or alone: what it holds is for others.
    pub(super) fn leave(self, oracle: &mut Oracle) {
        self.line.inspect(|line| line.borrow_mut().is_cut = true);
        oracle.release(|holder| holder == self.client.id);
        oracle.chronicle.leave(self.client.id);
    }

    /// Whether a node that leads has heard all that it has to say.
    pub(super) fn is_heard(&self) -> bool {
        self.session.takes_requests() && self.line.as_ref().is_some_and(|line| line.borrow().up.is_empty())
    }

    /// Whether it has a leader, which it has not told all yet.
    pub(super) fn is_returning(&self) -> bool {
        self.is_linked() && !self.session.takes_all_but_publishes()
    }

    pub(super) fn is_linked(&self) -> bool {
        self.line.is_some()
    }

    /// The broker that it has parted from last.
    fn former(&self) -> Option<Leading> {
        if self.session.is_detached() {
            Some(Leading::Nobody)
        } else {
            (self.client.term > 0).then_some(Leading::Other)
        }
    }

    fn send(&mut self, now: Timestamp) {
        if let Some(streamer) = &mut self.streamer {
            self.client.requests.append(&mut streamer.requests);
        }
        if self.session.wants_sync() {
            self.session.sync_if_due(now);
        }
        if !self.client.requests.is_empty() {
            self.session.submit(&mut self.client.requests, now);
        }
        let Some(line) = &self.line else { return };
        drain(self.session.output(), &mut line.borrow_mut().up);
        while self.session.can_go_on() {
            self.session.go_on(now);
            drain(self.session.output(), &mut line.borrow_mut().up);
        }
    }

    fn listen(&mut self, limit: usize, oracle: &mut Oracle, now: Timestamp) {
        let Some(line) = self.line.as_ref().filter(|line| !line.borrow().down.is_empty()) else { return };
        let (length, mut events) = (line.borrow().down.len().min(limit), Vec::new());
        self.session.receive(line.borrow_mut().down.drain(..length).as_slice(), now, &mut events).unwrap();
        self.hear(events, oracle);
        self.session.send_receipts(std::mem::take(&mut self.client.receipts), now);
        self.send(now);
        if !self.session.has_settled() {
            self.client.know_settled(oracle);
        }
    }

    fn hear(&mut self, events: Vec<Event>, oracle: &mut Oracle) {
        for event in events {
            let is_chunk = matches!(&event, Event::Stream(it) if matches!(**it, StreamEvent::Chunk { .. }));
            if self.is_with_stand_in && (is_chunk || matches!(event, Event::Deliver { .. })) {
                oracle.tally.note(Seen::ReadStandIn(if is_chunk { Door::Streams } else { Door::Amqp }));
            }
            match (&mut self.streamer, event) {
                (Some(streamer), Event::Stream(event)) => self.client.is_closed |= !streamer.hear(*event, oracle),
                (Some(streamer), Event::VhostOpened) => streamer.is_open = true,
                // Who makes a stream also hears of its queue, under a number that is nobody's.
                (Some(_), Event::Answer { channel, .. }) if channel.serial == 0 => {}
                (Some(streamer), Event::Answer { channel, .. }) => {
                    streamer.answered(channel.serial, StreamAnswer::Done, oracle)
                }
                (_, event) => self.client.hear(event, oracle),
            }
        }
    }

    fn part(&mut self, oracle: &mut Oracle) {
        let Some(line) = self.line.take() else { return };
        line.borrow_mut().is_cut = true;
        let mut events = Vec::new();
        self.session.part(&mut events);
        self.hear(events, oracle);
    }
}

impl World {
    /// A node works for its clients.
    pub(super) fn attend(&mut self, at: usize) {
        for door in self.doors {
            if self.machines[at].process.is_some() {
                self.attend_to(at, *door);
            }
        }
    }

    fn attend_to(&mut self, at: usize, door: Door) {
        if self.process(at).guest_at(door).session.has_referral()
            && self.dice.one_in(2)
            && !self.follow_referral(at, door)
        {
            return;
        }
        let (now, is_open) = (self.machines[at].now, self.is_open(self.process(at).guest_at(door).host.0, at));
        let guest = self.machines[at].process.as_mut().unwrap().guest_mut(door);
        if is_open || guest.is_with_stand_in {
            guest.listen(self.dice.below(8000), &mut self.oracle, now);
            if guest.session.is_turned_away() || guest.line.as_ref().is_some_and(|line| line.borrow().is_cut) {
                guest.part(&mut self.oracle);
            }
        }
        if guest.session.takes_requests() {
            let reads =
                self.has_stand_ins && self.mood == Mood::Busy && !(guest.client.id.0 + at as u64).is_multiple_of(4);
            let mood = if reads { Mood::Reading } else { self.mood };
            match &mut guest.streamer {
                Some(streamer) => streamer.act(guest.client.id, mood, &mut self.dice, &mut self.oracle),
                None => guest.client.act(mood, &mut self.dice, &mut self.oracle),
            }
        }
        guest.send(now);
        if guest.line.is_none() && guest.client.term > 0 {
            guest.client.is_closed |= *guest.patience.get_or_insert(self.beat + PATIENCE) <= self.beat;
        }
        let is_cut_off = self.has_stand_ins && guest.line.is_none() && guest.client.term > 0 && !guest.client.is_closed;
        // Also where another one leads by now: it has to be harmless whenever it is done.
        if is_cut_off && guest.session.needs_no_leader(guest.client.deliveries()) && self.dice.one_in(4) {
            guest.session.detach();
        }
        let (View { leader, term, .. }, guest) = (self.process(at).view, self.process(at).guest_at(door));
        if let Some(leader) = leader.map(place)
            && self.are_linked(at, leader)
            && (guest.host.1 != self.process(leader).life || guest.client.term < term || guest.session.is_detached())
        {
            self.move_to(at, door, leader);
        } else if leader.is_none() {
            self.turn_to_stand_in(at, door);
        }
        if self.process(at).guest_at(door).client.is_closed {
            self.oracle.tally.note(Seen::ClientTurnedAway);
            self.change_guest(at, door);
        }
    }

    /// A client that needs no leader goes on with the stand-in of its node: at once, or when its line has been silent for long.
    fn turn_to_stand_in(&mut self, at: usize, door: Door) {
        let (now, process) = (self.machines[at].now, self.machines[at].process.as_mut().unwrap());
        let Some(broker) = process.stand_in.as_ref().map(|it| Arc::clone(&it.broker)) else { return };
        let guest = process.guest_mut(door);
        let is_served = guest.line.is_some() && (guest.is_with_stand_in || !self.dice.one_in(4));
        if is_served || !guest.session.needs_no_leader(guest.client.deliveries()) {
            return;
        }
        guest.part(&mut self.oracle);
        watch(0, &(self.beat, at, guest.client.id, "goes on with the stand-in"));
        let (line, mut events) = (Rc::default(), Vec::new());
        let client = (guest.client.id, guest.former(), Relay::default());
        let hosted = Hosted::new(&broker, (at, door), client, Rc::clone(&line), now);
        (guest.line, guest.patience, guest.is_with_stand_in, guest.client.has_lapsed) = (Some(line), None, true, false);
        guest.session.set_leading(Leading::Nobody, guest.client.deliveries());
        guest.session.meet(now, &mut events);
        guest.hear(events, &mut self.oracle);
        guest.send(now);
        process.stand_in.as_mut().unwrap().hosted.push(hosted);
    }

    /// A node reads its own log for a reader of the stream. Whether its process goes on.
    fn follow_referral(&mut self, at: usize, door: Door) -> bool {
        let Some(referred) = self.process_mut(at).guest_mut(door).session.take_referral() else { return true };
        let bytes_max = self.dice.pick(&[1, 5000]);
        let chunks = match read_chunks(&self.process(at).log, referred.stream, referred.referral.from, bytes_max) {
            Ok(chunks) => chunks,
            Err(error @ LogError::Damaged { are_there: true, .. }) => return self.survives(at, Err(error.into())),
            Err(_) => Vec::new(),
        };
        let now = self.machines[at].now;
        let (guest, mut events) = (self.machines[at].process.as_mut().unwrap().guest_mut(door), Vec::new());
        match door {
            Door::Amqp => {
                guest.session.answer_referral(&referred, messages_for(&referred, &mut chunks.into()), &mut events)
            }
            Door::Streams => {
                let read = chunks_for(&referred.referral, &mut chunks.into());
                guest.session.answer_referral_in_chunks(&referred, read, now, &mut events);
            }
        }
        self.oracle.tally.note(if events.is_empty() { Seen::ReplicaLacked } else { Seen::ReadReplica(door) });
        guest.hear(events, &mut self.oracle);
        true
    }

    /// The client of a node goes without a word, and another one comes.
    pub(super) fn change_guest(&mut self, at: usize, door: Door) {
        let process = self.process_mut(at);
        watch(0, &(at, "loses", process.guest_at(door).client.id));
        let next = Guest::new(process.numbers.next(), door);
        std::mem::replace(process.guest_mut(door), next).leave(&mut self.oracle);
    }

    /// A client parts from whoever led, says what it has, and goes on with the next one when that lets it in.
    fn move_to(&mut self, at: usize, door: Door, leader: usize) {
        let guest = self.machines[at].process.as_mut().unwrap().guest_mut(door);
        guest.part(&mut self.oracle);
        let Guest { client, session, .. } = self.process(at).guest_at(door);
        let (id, former_term, is_detached) = (client.id, client.term, session.is_detached());
        let former = self.process(at).guest_at(door).former();
        if self.process(leader).view.standing == Standing::Deposed {
            return;
        }
        let Some(house) = self.house(leader) else {
            let claim = session.claim(former_term, client.deliveries()).filter(|_| former.is_some());
            self.process_mut(leader).claims.insert((at, door), claim);
            return;
        };
        if house.age.is_none() {
            return;
        }
        let has_something = !is_detached && (client.deliveries().next().is_some() || session.has_settled());
        let is_known = house.known.contains(&id);
        if !is_known && (has_something || session.may_own_queues()) {
            self.process_mut(at).guest_mut(door).client.is_closed = true;
            return;
        }
        watch(0, &(self.beat, at, id, "goes on with", leader));
        let (term, host, line) = (house.term, (leader, self.process(leader).life), Rc::default());
        let (now, there) = (self.machines[at].now, self.machines[leader].now);
        if is_detached {
            let was_turned_away = self.process(at).guest_at(door).session.is_turned_away();
            self.oracle.tally.note(Seen::LeftStandIn { was_turned_away, for_same_leader: term == former_term });
        }
        if self.process(at).guest_at(door).host.1 == self.process(at).life {
            self.oracle.tally.note(Seen::OutlivedOwnBroker);
        }
        if self.process(at).guest_at(door).host == host {
            self.oracle.tally.note(Seen::MetProcessAgain);
        }
        let client = (id, former, self.mutation.relay(self.process(at).guest_at(door).session.incarnations()));
        self.process_mut(leader).house.as_mut().unwrap().host((at, door), client, Rc::clone(&line), there);
        let (guest, mut events) = (self.machines[at].process.as_mut().unwrap().guest_mut(door), Vec::new());
        (guest.line, guest.host, guest.patience, guest.client.term) = (Some(line), host, None, term);
        guest.streamer.iter_mut().for_each(|streamer| streamer.term = term);
        let has_lapsed = guest.client.has_lapsed || self.oracle.has_missed(former_term, term);
        if has_lapsed || !is_known {
            guest.client.forget_returns();
        }
        guest.client.has_lapsed = has_something && has_lapsed;
        guest.is_with_stand_in = false;
        guest.session.set_leading(Leading::Other, guest.client.deliveries());
        guest.session.meet(now, &mut events);
        guest.hear(events, &mut self.oracle);
        guest.send(now);
    }
}
