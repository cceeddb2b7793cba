//! A client with one channel: what it asks for, and what it expects to hear. How that gets to a broker is not its business.

use std::collections::BTreeMap;

use super::oracle::{Kind, Number, Oracle, Receipt};
use super::tally::Seen;
use super::{Dice, Mood};
use crate::model::browse::Deliveries;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::message::Message;
use crate::model::request::{
    Answer, Ask, ConsumeRequest, DeclareQueue, Delivery, Event, Mechanism, PublishRequest, Request, SettleOutcome,
    Settlement,
};
use crate::model::table::{FieldTable, FieldValue};

/// Publishes without a confirm, at most.
const OWED_MAX: usize = 24;
/// The prefetch of consumers that take out all there is in the end, and of no others.
const DRAINING: u16 = 100;

/// How a client reaches the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seat {
    Leader,
    Relay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Declare,
    Publish,
    Get,
    Consume,
    /// The same two with automatic acknowledgement.
    Grab,
    Swallow,
    Cancel,
    Acknowledge,
    Requeue,
    Reject,
    /// These two follow the others, in transactions.
    Commit,
    Rollback,
    /// Of a queue that nobody consumes from, see [`Oracle::remove`].
    Remove,
    /// About queues of its own, see [`Oracle::rent`].
    Rent,
}

impl Action {
    pub(super) const WEIGHTS: [(Self, usize); 10] = [
        (Self::Publish, 12),
        (Self::Acknowledge, 12),
        (Self::Requeue, 4),
        (Self::Reject, 2),
        (Self::Get, 2),
        (Self::Consume, 3),
        (Self::Grab, 1),
        (Self::Swallow, 1),
        (Self::Cancel, 1),
        (Self::Declare, 1),
    ];

    pub(super) fn suits(self, seat: Seat, kind: Kind) -> bool {
        // What is on its way to a client of the node that leads is lost with that.
        let is_automatic = matches!(self, Self::Grab | Self::Swallow);
        match kind {
            Kind::Stream => self != Self::Get && !is_automatic,
            Kind::Classic | Kind::Quorum => seat == Seat::Relay || !is_automatic && self != Self::Rent,
        }
    }

    fn draw(dice: &mut Dice) -> Self {
        let mut lots = Self::WEIGHTS.into_iter().flat_map(|(action, weight)| std::iter::repeat_n(action, weight));
        lots.nth(dice.below(Self::WEIGHTS.iter().map(|(_, weight)| weight).sum())).unwrap()
    }
}

/// Where a reader of the stream begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    At(u64),
    Last,
    Next,
}

#[derive(Debug)]
struct Consumer {
    id: ConsumerId,
    /// Who has none acknowledges nothing.
    prefetch: u16,
    /// In which it began.
    term: u64,
    /// The offset that it has to get next.
    next: Option<u64>,
    /// It began at the end of the stream: it has to get all that was published after this.
    since: Option<Number>,
    /// It begins with the last chunk, and has got nothing yet.
    wants_last: bool,
}

#[derive(Debug)]
struct Holding {
    kind: Kind,
    number: Number,
    delivery: (QueueId, ConsumerId, MessageIndex),
    /// How often it had failed, as its headers say.
    failed: u32,
    /// What the open transaction does with it.
    outcome: Option<SettleOutcome>,
}

/// A transaction whose commit was asked for. It is over with the answer and the confirms of its publishes.
#[derive(Debug)]
struct Commit {
    term: u64,
    /// What it acknowledges or rejects.
    ended: Vec<Number>,
}

#[derive(Debug)]
pub(super) struct Client {
    pub(super) id: ConnectionId,
    seat: Seat,
    /// Of the leader that it speaks with.
    pub(super) term: u64,
    /// To be sent.
    pub(super) requests: Vec<Request>,
    /// What a front end notes for its node. One of the leader itself has no use for them.
    pub(super) receipts: Vec<Settlement>,
    pub(super) is_closed: bool,
    /// A leader has given to others what it held, and does not count that any more.
    pub(super) has_lapsed: bool,
    sequence: u64,
    serial: u32,
    /// By sequence: the message, and how many verdicts are to come.
    owed: BTreeMap<u64, (Number, u32)>,
    asked: Option<(Action, Kind)>,
    consumers: [Option<Consumer>; 3],
    /// By kind and priority, the term and the index of the latest message that came for the first time.
    newest: BTreeMap<(Kind, Option<u8>), (u64, u64)>,
    held: Vec<Holding>,
    /// Acknowledged or rejected, and not known to be committed; whether that takes dead letters.
    ended: Vec<(Kind, Number, bool)>,
    commit: Option<Commit>,
    /// What it has given back to the quorum queue, how often that has failed at least, and when it is due.
    returned: BTreeMap<Number, (u32, Option<Timestamp>)>,
}

impl Client {
    pub(super) fn new(id: ConnectionId, seat: Seat, term: u64) -> Self {
        Self {
            id,
            seat,
            term,
            requests: opening(id),
            receipts: Vec::new(),
            is_closed: false,
            has_lapsed: false,
            sequence: 0,
            serial: 1,
            owed: BTreeMap::new(),
            asked: None,
            consumers: [None, None, None],
            newest: BTreeMap::new(),
            held: Vec::new(),
            ended: Vec::new(),
            commit: None,
            returned: BTreeMap::new(),
        }
    }

    pub(super) fn act(&mut self, mood: Mood, dice: &mut Dice, oracle: &mut Oracle) {
        match mood {
            Mood::Idle => {}
            Mood::Busy | Mood::Reading if !dice.one_in(4) => {}
            Mood::Reading => {
                let action = Action::draw(dice);
                let action = if action == Action::Publish && !dice.one_in(8) { Action::Acknowledge } else { action };
                self.perform(action, Kind::Stream, dice, oracle);
            }
            Mood::Busy => {
                for _ in 0..dice.up_to(8) {
                    let (action, kind) = oracle.retries.lean(Action::draw(dice), dice.pick(&Kind::ALL), dice);
                    self.perform(action, kind, dice, oracle);
                }
                if oracle.routes.as_ref().is_some_and(|routes| routes.has_removals) && dice.one_in(6) {
                    self.perform(Action::Remove, Kind::Classic, dice, oracle);
                }
                if oracle.routes.as_ref().is_some_and(|routes| routes.has_tenants) && dice.one_in(2) {
                    self.perform(Action::Rent, Kind::Classic, dice, oracle);
                }
                if self.is_transactional(oracle) && !dice.one_in(3) {
                    let action = if dice.one_in(6) { Action::Rollback } else { Action::Commit };
                    self.perform(action, Kind::Classic, dice, oracle);
                }
            }
            Mood::Draining => {
                Kind::ALL.into_iter().for_each(|kind| self.drain(kind, dice, oracle));
                if self.is_transactional(oracle) && !(self.owed.is_empty() && self.held.is_empty()) {
                    self.perform(Action::Commit, Kind::Classic, dice, oracle);
                }
            }
        }
    }

    /// Does it if it can be done; a channel waits for its answers.
    pub(super) fn perform(&mut self, action: Action, kind: Kind, dice: &mut Dice, oracle: &mut Oracle) {
        if self.is_asking() || !action.suits(self.seat, kind) {
            return;
        }
        let action = if oracle.declared[kind as usize] { action } else { Action::Declare };
        let (consumer, before) = (self.consumers[kind as usize].as_ref().map(|it| it.id), self.requests.len());
        match (action, consumer) {
            (Action::Declare, _) => self.declare(kind, oracle),
            (Action::Publish, _) => self.publish(kind, dice.below(600), oracle),
            (Action::Get | Action::Grab, _) => {
                let holder = self.consumer(channel(self.id).serial);
                self.ask(action, kind, Ask::Get { queue: kind.name().into(), no_ack: action == Action::Grab, holder });
            }
            (Action::Consume, None) => {
                let offset = dice.up_to(oracle.stream_end() + 3) - 1;
                let start = dice.pick(&[Start::At(0), Start::At(offset), Start::Last, Start::Next]);
                self.consume(kind, dice.pick(&[1, 3, 8]), start);
            }
            (Action::Swallow, None) => self.consume(kind, 0, Start::Next),
            (Action::Cancel, Some(consumer)) => {
                self.ask(action, kind, Ask::Cancel { consumer, tag: kind.name().into() })
            }
            (Action::Consume | Action::Swallow | Action::Cancel, _) => {}
            (Action::Acknowledge, _) => {
                (0..dice.up_to(3)).for_each(|_| self.settle(kind, SettleOutcome::Ack, dice, oracle))
            }
            (Action::Requeue, _) => {
                self.settle(kind, dice.pick(&[SettleOutcome::Requeue, SettleOutcome::Fail]), dice, oracle)
            }
            (Action::Reject, _) => self.settle(kind, SettleOutcome::Reject, dice, oracle),
            (Action::Commit, _) => self.commit(oracle),
            (Action::Remove, _) => self.ask(action, kind, oracle.remove(self.id, dice)),
            (Action::Rent, _) => self.ask(action, kind, oracle.rent(self.id)),
            (Action::Rollback, _) => {
                self.owed.clear();
                self.held.iter_mut().for_each(|holding| holding.outcome = None);
                self.ask(action, kind, Ask::Rollback);
            }
        }
        if self.requests.len() > before {
            oracle.tally.note(Seen::Action(self.seat, kind, action));
        }
    }

    pub(super) fn consume(&mut self, kind: Kind, prefetch: u16, start: Start) {
        self.serial += 1;
        let (id, mut arguments, mut next) = (self.consumer(self.serial), FieldTable::default(), None);
        match start {
            _ if kind != Kind::Stream => {}
            Start::At(offset) => {
                arguments.push("x-stream-offset", FieldValue::I64(i64::try_from(offset).unwrap()));
                next = Some(offset);
            }
            Start::Last => arguments.push("x-stream-offset", FieldValue::string("last")),
            Start::Next => {}
        }
        self.consumers[kind as usize] = Some(Consumer {
            id,
            prefetch,
            term: self.term,
            next,
            since: None,
            wants_last: matches!(start, Start::Last),
        });
        let (queue, tag) = (kind.name().into(), kind.name().into());
        let (no_ack, exclusive, resumes) = (prefetch == 0, false, false);
        let request = ConsumeRequest { consumer: id, queue, tag, prefetch, no_ack, exclusive, arguments, resumes };
        self.ask(Action::Consume, kind, Ask::Consume(request));
    }

    pub(super) fn hear(&mut self, event: Event, oracle: &mut Oracle) {
        match event {
            Event::Confirm { first, last, confirmed: true, .. } => {
                for sequence in first..=last {
                    let (number, verdicts) = self.owed.get_mut(&sequence).expect("a publish is confirmed once");
                    *verdicts -= 1;
                    if *verdicts == 0 {
                        oracle.confirm(*number);
                        self.owed.remove(&sequence);
                    }
                }
            }
            Event::Routed { sequence, verdicts, .. } => {
                self.owed.get_mut(&sequence).expect("a publish is routed before it is confirmed").1 = verdicts;
            }
            Event::Deliver { queue, delivery } => self.delivered(queue, &delivery, oracle),
            Event::Answer { answer, .. } => self.answered(answer, oracle),
            Event::ForceClose { .. } => self.is_closed = true,
            Event::Unblocked | Event::LoggedIn | Event::VhostOpened => {}
            other => panic!("nobody expects {other:?}"),
        }
        if let Some(Commit { term, ended }) = self.commit.take_if(|_| self.asked.is_none() && self.owed.is_empty()) {
            oracle.tally.note(Seen::Committed { is_across: term != self.term });
            self.know_gone(|(_, number, _)| ended.contains(number), oracle);
        }
    }

    /// All is committed that it has settled.
    pub(super) fn know_settled(&mut self, oracle: &mut Oracle) {
        self.know_gone(|_| true, oracle);
    }

    fn know_gone(&mut self, is_such: impl Fn(&(Kind, Number, bool)) -> bool, oracle: &mut Oracle) {
        for (_, number, _) in self.ended.extract_if(.., |ended| is_such(ended)) {
            oracle.know_gone(number, self.term);
        }
    }

    fn is_transactional(&self, oracle: &Oracle) -> bool {
        oracle.routes.is_some() && (self.id.0 + u64::from(self.id.node())).is_multiple_of(2)
    }

    /// Whether its channel waits for an answer.
    fn is_asking(&self) -> bool {
        self.asked.is_some() || self.commit.is_some()
    }

    /// Some leader has not heard what it has given back.
    pub(super) fn forget_returns(&mut self) {
        self.returned.clear();
    }

    pub(super) fn deliveries(&self) -> impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)> {
        self.held.iter().map(|holding| holding.delivery)
    }

    pub(super) fn waits(&self) -> bool {
        !self.owed.is_empty() || self.asked.is_some()
    }

    /// Whether it has all that it asked for, of a stream that ends there.
    pub(super) fn is_content(&self, stream_end: u64) -> bool {
        let has_read = match &self.consumers[Kind::Stream as usize] {
            // The leader's own reads all once more: one from before may have begun behind what nobody has seen.
            Some(reader) if self.seat == Seat::Leader && reader.prefetch < DRAINING => false,
            Some(reader) => reader.next.is_some_and(|next| next >= stream_end),
            None => self.seat == Seat::Relay,
        };
        !self.waits() && self.held.is_empty() && has_read
    }

    fn drain(&mut self, kind: Kind, dice: &mut Dice, oracle: &mut Oracle) {
        if self.is_asking() {
            return;
        }
        (0..self.held.len()).for_each(|_| self.settle(kind, SettleOutcome::Ack, dice, oracle));
        match &self.consumers[kind as usize] {
            _ if self.seat == Seat::Relay => {}
            _ if !oracle.declared[kind as usize] => self.declare(kind, oracle),
            None => self.consume(kind, DRAINING, Start::At(0)),
            Some(consumer) if consumer.prefetch < DRAINING => self.perform(Action::Cancel, kind, dice, oracle),
            Some(_) => {}
        }
    }

    fn consumer(&self, serial: u32) -> ConsumerId {
        ConsumerId { connection: self.id, serial, channel: 1 }
    }

    fn ask(&mut self, action: Action, kind: Kind, ask: Ask) {
        self.asked = Some((action, kind));
        self.requests.push(Request::Ask { channel: channel(self.id), ask });
    }

    fn declare(&mut self, kind: Kind, oracle: &Oracle) {
        self.ask(Action::Declare, kind, declaration_of(kind, oracle));
    }

    fn publish(&mut self, kind: Kind, size: usize, oracle: &mut Oracle) {
        if self.owed.len() == OWED_MAX {
            return;
        }
        let (number, message) = oracle.publish(self.id, kind, size);
        self.sequence += 1;
        self.owed.insert(self.sequence, (number, 1));
        let (channel, sequence, transactional) = (channel(self.id), Some(self.sequence), self.is_transactional(oracle));
        oracle.withhold(number, transactional);
        let request = PublishRequest { channel, message, mandatory: true, sequence, transactional };
        self.requests.push(Request::Publish(request));
    }

    /// Settles one of the messages that it holds of a queue, if there is any.
    fn settle(&mut self, kind: Kind, outcome: SettleOutcome, dice: &mut Dice, oracle: &mut Oracle) {
        let from = dice.below(self.held.len() + 1);
        let is_open = |holding: &Holding| holding.kind == kind && holding.outcome.is_none();
        let Some(at) = (from..self.held.len()).chain(0..from).find(|at| is_open(&self.held[*at])) else { return };
        if self.is_transactional(oracle) {
            self.held[at].outcome = Some(outcome);
            return;
        }
        let holding = self.held.swap_remove(at);
        let new = self.let_go(&holding, outcome, &[], oracle);
        match self.requests.last_mut() {
            Some(Request::Settle(last))
                if (last.queue, last.consumer, last.outcome) == (new.queue, new.consumer, outcome) =>
            {
                last.indexes.extend(new.indexes);
            }
            _ => self.requests.push(Request::Settle(new)),
        }
    }

    fn commit(&mut self, oracle: &mut Oracle) {
        let publishes: Vec<Number> = self.owed.values().map(|(number, _)| *number).collect();
        publishes.iter().for_each(|number| oracle.withhold(*number, false));
        let settled: Vec<Holding> = self.held.extract_if(.., |holding| holding.outcome.is_some()).collect();
        let before = self.ended.len();
        let settlements = settled.iter().map(|it| self.let_go(it, it.outcome.unwrap(), &publishes, oracle)).collect();
        let ended = self.ended[before..].iter().map(|(_, number, _)| *number).collect();
        self.commit = Some(Commit { term: self.term, ended });
        self.ask(Action::Commit, Kind::Classic, Ask::Commit { settlements });
    }

    /// What tells the broker that a message is not held any more, behind these publishes of the same transaction.
    fn let_go(
        &mut self,
        holding: &Holding,
        outcome: SettleOutcome,
        behind: &[Number],
        oracle: &mut Oracle,
    ) -> Settlement {
        let Holding { kind, number, delivery: (queue, consumer, index), .. } = *holding;
        let is_rejection = outcome == SettleOutcome::Reject;
        match outcome {
            _ if kind == Kind::Stream => {}
            SettleOutcome::Requeue | SettleOutcome::Fail => {
                let has_failed = outcome == SettleOutcome::Fail;
                oracle.requeue(number, self.id, has_failed);
                if kind == Kind::Quorum && !self.has_lapsed {
                    self.returned.insert(number, (holding.failed + u32::from(has_failed), oracle.retries.due()));
                }
            }
            SettleOutcome::Ack | SettleOutcome::Reject => {
                oracle.end(number, self.id, is_rejection, behind);
                self.ended.push((kind, number, is_rejection && oracle.routes.is_some()));
            }
        }
        Settlement { queue, consumer, indexes: vec![index], outcome }
    }

    fn answered(&mut self, answer: Answer, oracle: &mut Oracle) {
        let (action, kind) = self.asked.take().expect("what is answered was asked");
        match (action, answer) {
            (Action::Declare, Answer::QueueDeclared { .. }) => {
                oracle.declared[kind as usize] = true;
                // The answer has waited for all that the queue did before, but not for other queues.
                self.know_gone(|(of, _, has_letters)| *of == kind && !has_letters, oracle);
            }
            (Action::Get | Action::Grab, Answer::Got { queue, index, redelivered, message, .. }) => {
                let receipt = Receipt { client: self.id, term: self.term, redelivered };
                self.take(kind, (queue, self.consumer(channel(self.id).serial), index), &message, receipt, oracle);
                self.requests.push(Request::DeliveriesSent { bytes: message.cost() });
                if action == Action::Grab {
                    self.end_last(true, oracle);
                }
            }
            (Action::Consume, Answer::Reading(offset)) => {
                let reader = self.consumers[kind as usize].as_mut().unwrap();
                if reader.next.is_none() {
                    (reader.next, reader.since) = (offset, Some(oracle.last()));
                }
            }
            (Action::Cancel, Answer::Done) => self.consumers[kind as usize] = None,
            (Action::Rollback, Answer::Done) => oracle.tally.note(Seen::RolledBack),
            (Action::Remove, Answer::Messages(count)) => oracle.removed(self.id, count),
            (Action::Remove, Answer::QueueDeclared { .. }) => {}
            (Action::Rent, answer) => oracle.rented(self.id, self.term, &answer),
            (Action::Get | Action::Grab, Answer::Empty) | (Action::Consume | Action::Commit, Answer::Done) => {}
            (action, answer) => panic!("{answer:?} is no answer to {action:?}"),
        }
    }

    fn delivered(&mut self, queue: QueueId, delivery: &Delivery, oracle: &mut Oracle) {
        let Delivery { consumer: id, index, redelivered, cost, .. } = *delivery;
        let mut consumers = Kind::ALL.into_iter().zip(&mut self.consumers);
        let found = consumers.find_map(|(kind, consumer)| Some((kind, consumer.as_mut().filter(|it| it.id == id)?)));
        let (kind, consumer) = found.expect("what is delivered is for a consumer");
        let held = self.held.iter().filter(|holding| holding.delivery.1 == id).count();
        let is_automatic = consumer.prefetch == 0;
        assert!(
            self.has_lapsed || is_automatic || held < usize::from(consumer.prefetch),
            "more than the prefetch: {kind:?}, {consumer:?}"
        );
        if consumer.term != self.term {
            oracle.tally.note(Seen::WentOn(kind));
        }
        if kind == Kind::Stream {
            let offset = index.0 - 1;
            let mut expected = consumer.next.replace(offset + 1).unwrap_or(offset);
            if std::mem::take(&mut consumer.wants_last) {
                // It may be told of the last message alone, and get its whole chunk.
                expected = expected.min(offset);
            }
            assert!(offset == expected, "a reader gets offset {offset} instead of {expected}");
            if let Some((since, before)) = consumer.since.take().zip(oracle.before_offset(offset)) {
                assert!(before <= since, "{before} is passed over by a reader that was there before it: {id:?}");
            }
        }
        let receipt = Receipt { client: self.id, term: self.term, redelivered };
        self.take(kind, (queue, id, index), &delivery.message, receipt, oracle);
        self.requests.push(Request::DeliveriesSent { bytes: cost });
        if is_automatic {
            self.end_last(delivery.durably, oracle);
        }
    }

    /// The message that it has just got needs no acknowledgement.
    fn end_last(&mut self, needs_receipt: bool, oracle: &mut Oracle) {
        let Holding { number, delivery: (queue, consumer, index), .. } = self.held.pop().unwrap();
        oracle.end(number, self.id, false, &[]);
        if needs_receipt {
            self.receipts.push(Settlement { queue, consumer, indexes: vec![index], outcome: SettleOutcome::Ack });
        }
    }

    fn take(
        &mut self,
        kind: Kind,
        delivery: (QueueId, ConsumerId, MessageIndex),
        message: &Message,
        receipt: Receipt,
        oracle: &mut Oracle,
    ) {
        let MessageIndex(index) = delivery.2;
        let number = oracle.see(kind, index, message);
        oracle.tally.note(if receipt.redelivered { Seen::Redelivered(kind) } else { Seen::Delivered(kind) });
        if kind != Kind::Stream {
            oracle.deliver(number, receipt);
            if !receipt.redelivered {
                let newest = self.newest.insert((kind, oracle.retries.priority(number)), (self.term, index));
                assert!(
                    newest < Some((self.term, index)),
                    "{number} is overtaken in {kind:?}: {index} after {newest:?}"
                );
            }
        }
        let failed = Deliveries::shown_in(message).map_or(0, |deliveries| deliveries.failed);
        oracle.check_failures(number, failed);
        let (least, due) = self.returned.remove(&number).unwrap_or_default();
        assert!(failed >= least, "a failure of {number} is not counted: {failed} instead of {least}");
        oracle.check_retry(number, failed, due);
        self.held.push(Holding { kind, number, delivery, failed, outcome: None });
    }
}

/// What a connection begins with.
pub(super) fn opening(id: ConnectionId) -> Vec<Request> {
    let mechanism =
        Mechanism::Password { user: "guest".into(), password: b"guest".to_vec(), mechanism: "PLAIN".into() };
    vec![Request::Login { mechanism }, Request::OpenVhost("/".into()), Request::OpenChannel(channel(id))]
}

/// Of a durable queue.
pub(super) fn declaration(queue: &str, kind: Kind, mut arguments: FieldTable) -> Ask {
    arguments.push("x-queue-type", FieldValue::string(kind.name()));
    if kind == Kind::Quorum && arguments.find("x-delivery-limit").is_none() {
        arguments.push("x-delivery-limit", FieldValue::I64(1000));
    }
    let (queue, passive, exclusive, auto_delete) = (queue.into(), false, false, false);
    Ask::DeclareQueue(DeclareQueue { queue, passive, durable: true, exclusive, auto_delete, arguments })
}

/// Of the queue of a kind that clients consume from.
pub(super) fn declaration_of(kind: Kind, oracle: &Oracle) -> Ask {
    let mut arguments = FieldTable::default();
    oracle.routes.iter().for_each(|routes| routes.add_arguments(kind, &mut arguments));
    oracle.retries.add_arguments(kind, &mut arguments);
    declaration(kind.name(), kind, arguments)
}

pub(super) fn channel(connection: ConnectionId) -> ChannelRef {
    ChannelRef { connection, serial: 1, number: 1 }
}
