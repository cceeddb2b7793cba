//! What must be true of all that clients hear and logs have. It knows what they told it, and never looks into a broker.

use std::collections::BTreeMap;

use super::chronicle::{Chronicle, ENTRY};
use super::retries::Retries;
use super::routes::{EXCHANGE, Routes};
use super::tally::{Seen, Tally};
use super::watch;
use crate::log::LogId;
use crate::model::ids::ConnectionId;
use crate::model::message::{Body, Envelope, Message, Properties};
use crate::raft::Member;

/// Of a message: from 1, in the order in which they were published.
pub(super) type Number = u64;

/// There is one queue of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Classic,
    Quorum,
    Stream,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Classic, Self::Quorum, Self::Stream];

    /// Of the queue, and of its type.
    pub(super) fn name(self) -> &'static str {
        ["classic", "quorum", "stream"][self as usize]
    }
}

/// What is known of one message.
#[derive(Debug, Default)]
pub(super) struct Fate {
    pub(super) is_confirmed: bool,
    /// It is of a transaction whose commit nobody has asked for.
    pub(super) is_withheld: bool,
    /// Its place in the queue, once somebody has seen it there.
    pub(super) index: Option<u64>,
    /// The earliest term in which it was delivered.
    delivered: Option<u64>,
    came_as_new: bool,
    /// How often somebody has said that it has failed.
    pub(super) failures: u32,
    /// Nobody else gets it: this client holds it or has ended it, and its connection goes on.
    holder: Option<ConnectionId>,
    /// By any of these it may be gone.
    pub(super) ends: Vec<End>,
    /// From this term on it is: its client knows that its end is committed.
    gone: Option<u64>,
}

/// Somebody has acknowledged a message, or rejected it.
#[derive(Debug)]
pub(super) struct End {
    pub(super) is_rejection: bool,
    /// The publishes of the same transaction.
    pub(super) behind: Vec<Number>,
    /// How many there had been.
    pub(super) leaders: usize,
}

pub(super) struct Published {
    pub(super) kind: Kind,
    pub(super) publisher: ConnectionId,
    /// How many there had been.
    pub(super) leaders: usize,
    size: usize,
    pub(super) fate: Fate,
}

/// A delivery, as a client hears it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt {
    pub(super) client: ConnectionId,
    /// Of the leader that it came from, which may be heard after a later one.
    pub(super) term: u64,
    pub(super) redelivered: bool,
}

/// What a node has when it has committed a proposal.
#[derive(Debug)]
pub(super) struct Committed {
    pub(super) term: Option<u64>,
    pub(super) live: Vec<(LogId, u64)>,
    /// Up to where streams are in files of their own.
    pub(super) filed: Vec<(LogId, u64)>,
}

#[derive(Default)]
pub(super) struct Oracle {
    /// Which disk of its machine each member of a cluster is.
    pub(super) disks: BTreeMap<(u64, Member), u64>,
    messages: Vec<Published>,
    /// By kind and index.
    places: [BTreeMap<u64, Number>; 3],
    /// The indexes of one publisher's messages in one queue.
    orders: BTreeMap<(ConnectionId, Kind), BTreeMap<Number, u64>>,
    /// By term, the life of the process that led.
    leaders: BTreeMap<u64, u64>,
    /// The latest in which clients were let in.
    term: u64,
    /// How many leaders there had been up to that one.
    opened: usize,
    /// Clients that have left their broker without a word: what they held has failed.
    pub(super) deserters: u32,
    /// By committed proposal.
    states: BTreeMap<u64, Committed>,
    /// By kind, whether somebody was told that the queue is there: all rely on that.
    pub(super) declared: [bool; 3],
    /// Every other message is not persistent. All that is promised holds of those as well.
    pub(super) has_transient: bool,
    pub(super) routes: Option<Routes>,
    pub(super) retries: Retries,
    pub(super) chronicle: Chronicle,
    pub(super) tally: Tally,
}

impl Oracle {
    pub(super) fn publish(&mut self, publisher: ConnectionId, kind: Kind, size: usize) -> (Number, Message) {
        self.messages.push(Published { kind, publisher, leaders: self.opened, size, fate: Fate::default() });
        let number = self.last();
        watch(number, &("published", kind, size, publisher));
        let mut raw = Vec::new();
        let delivery_mode = Some(if self.has_transient && number.is_multiple_of(2) { 1 } else { 2 });
        Properties { delivery_mode, priority: self.retries.priority(number), ..Properties::default() }.encode(&mut raw);
        let exchange = if self.routes.is_some() { EXCHANGE.as_bytes() } else { b"" };
        let envelope = Envelope { exchange, routing_key: kind.name().as_bytes() };
        (number, Message::new(&mut Vec::new(), envelope, &Properties::parse(&raw).unwrap(), &body(number, size)))
    }

    pub(super) fn last(&self) -> Number {
        self.messages.len() as u64
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (Number, &Published)> {
        (1..).zip(&self.messages)
    }

    pub(super) fn published(&self, number: Number) -> &Published {
        &self.messages[usize::try_from(number).unwrap() - 1]
    }

    /// Whether the message is of a transaction whose commit was not asked for.
    pub(super) fn withhold(&mut self, number: Number, is_so: bool) {
        watch(number, &("withheld", is_so));
        self.message(number).fate.is_withheld = is_so;
    }

    pub(super) fn confirm(&mut self, number: Number) {
        watch(number, &"confirmed");
        let message = self.message(number);
        message.fate.is_confirmed = true;
        let seen = Seen::Confirmed(message.kind);
        self.tally.note(seen);
    }

    /// A message is seen at a place of a queue. Each has one for ever, behind those that its publisher sent before.
    pub(super) fn see(&mut self, kind: Kind, index: u64, message: &Message) -> Number {
        let Body::Inline(bytes) = message.body() else { panic!("bodies are small") };
        let number = number_of(message);
        let known = self.message(number);
        assert!(!known.fate.is_withheld, "{number} is in {kind:?} without a commit");
        assert!(known.kind == kind && *bytes == body(number, known.size), "{number} is not what was published");
        if let Some(before) = known.fate.index.replace(index) {
            assert!(before == index, "{number} has two places in {kind:?}: {before} and {index}");
            return number;
        }
        let publisher = known.publisher;
        let other = self.places[kind as usize].insert(index, number);
        assert!(other.is_none(), "{number} takes the place of another in {kind:?}: {index} was {other:?}");
        let order = self.orders.entry((publisher, kind)).or_default();
        let is_in_order = order.range(..number).next_back().is_none_or(|(_, earlier)| *earlier < index)
            && order.range(number..).next().is_none_or(|(_, later)| *later > index);
        assert!(is_in_order, "{number} is out of its publisher's order at {index} of {kind:?}: {order:?}");
        order.insert(number, index);
        number
    }

    /// The message before an offset of the stream, as far as it was seen.
    pub(super) fn before_offset(&self, offset: u64) -> Option<Number> {
        self.at(Kind::Stream, offset)
    }

    /// The message that was seen at an index of a queue.
    pub(super) fn at(&self, kind: Kind, index: u64) -> Option<Number> {
        self.places[kind as usize].get(&index).copied()
    }

    /// Indexes of a log that have had an entry by the time of a commit.
    pub(super) fn lived_until(&self, commit: u64, log: LogId) -> impl Iterator<Item = u64> {
        let live = self.states.range(..=commit).flat_map(|(_, state)| &state.live);
        1..=live.filter(|(other, _)| *other == log).map(|(_, index)| *index).max().unwrap_or(0)
    }

    pub(super) fn stream_end(&self) -> u64 {
        self.places[Kind::Stream as usize].last_key_value().map_or(0, |(index, _)| *index)
    }

    /// A client gets a message of a queue that is no stream.
    pub(super) fn deliver(&mut self, number: Number, receipt: Receipt) {
        watch(number, &receipt);
        let Receipt { client, term, redelivered } = receipt;
        let is_current = term >= self.term;
        let Published { fate, .. } = self.message(number);
        assert!(fate.gone.is_none_or(|gone| term < gone), "{number} comes back after its end: {fate:?}");
        if !redelivered {
            let is_first = !fate.came_as_new && fate.delivered.is_none_or(|first| term <= first);
            assert!(is_first, "{number} comes again without `redelivered`: {fate:?}");
            fate.came_as_new = true;
        }
        fate.delivered = Some(fate.delivered.map_or(term, |first| first.min(term)));
        if is_current {
            assert!(fate.holder.is_none(), "{number} is somebody's, and {client:?} gets it: {fate:?}");
            fate.holder = Some(client);
        }
    }

    /// A quorum queue says that a message has failed so often.
    pub(super) fn check_failures(&self, number: Number, failed: u32) {
        let fate = &self.published(number).fate;
        assert!(failed <= fate.failures + self.deserters, "a failure of {number} is counted twice: {failed}, {fate:?}");
    }

    pub(super) fn requeue(&mut self, number: Number, client: ConnectionId, has_failed: bool) {
        watch(number, &("requeued", client, has_failed));
        let fate = &mut self.message(number).fate;
        fate.holder.take_if(|holder| *holder == client);
        fate.failures += u32::from(has_failed);
    }

    /// A client acknowledges or rejects, in a transaction with these publishes or in none.
    pub(super) fn end(&mut self, number: Number, client: ConnectionId, is_rejection: bool, behind: &[Number]) {
        let end = End { is_rejection, behind: behind.to_vec(), leaders: self.opened };
        watch(number, &(&end, client));
        self.message(number).fate.ends.push(end);
    }

    pub(super) fn know_gone(&mut self, number: Number, term: u64) {
        watch(number, &("known to be gone", term));
        self.message(number).fate.gone.get_or_insert(term);
        self.tally.note(Seen::KnownGone);
    }

    /// What such clients hold is for others.
    pub(super) fn release(&mut self, is_such: impl Fn(ConnectionId) -> bool) {
        self.messages.iter_mut().for_each(|message| _ = message.fate.holder.take_if(|holder| is_such(*holder)));
    }

    pub(super) fn leads(&mut self, term: u64, life: u64) {
        assert!(*self.leaders.entry(term).or_insert(life) == life, "term {term} has two leaders");
    }

    /// How many there have been.
    pub(super) fn leaders(&self) -> usize {
        self.leaders.len()
    }

    pub(super) fn latest_term(&self) -> u64 {
        self.leaders.last_key_value().map_or(0, |(term, _)| *term)
    }

    /// Whether somebody led between two terms.
    pub(super) fn has_missed(&self, former: u64, term: u64) -> bool {
        self.leaders.keys().any(|between| (former + 1..term).contains(between))
    }

    /// A leader lets clients in; these go on with what they hold.
    pub(super) fn open(&mut self, term: u64, known: &[ConnectionId]) {
        self.term = self.term.max(term);
        self.opened = self.leaders.range(..=self.term).count();
        self.release(|holder| !known.contains(&holder));
        self.tally.note(Seen::Leader);
    }

    /// A node has what others had when they had committed as much. Of what either has filed only the end is known.
    pub(super) fn compare(&mut self, commit: u64, state: Committed, is_rotten: bool) {
        // Nobody can replace a damaged entry that has ended since: a node that is behind ends it early.
        let later = self.states.range(commit + 1..).next_back().filter(|_| is_rotten);
        if let Some(known) = self.states.get(&commit) {
            self.tally.note(if state.filed.is_empty() { Seen::ComparedLogs } else { Seen::Filed });
            let is_listed = |(log, index): &&(LogId, u64)| {
                !known.filed.iter().chain(&state.filed).any(|(stream, last)| stream == log && index < last)
            };
            let is_needed =
                |entry: &&_| later.is_none_or(|(_, it)| it.live.contains(entry) || state.live.contains(entry));
            let is_alike =
                known.live.iter().filter(is_listed).filter(is_needed).eq(state.live.iter().filter(is_listed));
            assert!(known.term == state.term && is_alike, "logs differ at {commit}: {known:?}, {state:?}");
        }
        if later.is_none() {
            self.states.insert(commit, state);
        }
    }

    pub(super) fn highest_commit(&self) -> u64 {
        self.states.last_key_value().map_or(0, |(commit, _)| *commit)
    }

    /// These are all messages that the latest leader has, ascending.
    pub(super) fn check_stock(&self, stock: &[Number]) {
        let keeps_letters = self.routes.as_ref().is_some_and(|routes| routes.keeps_letters);
        for (number, Published { kind, fate, .. }) in self.all() {
            if stock.binary_search(&number).is_ok() {
                let is_letter = keeps_letters && *kind == Kind::Quorum && fate.ends.iter().any(|end| end.is_rejection);
                assert!(fate.gone.is_none() || is_letter, "{number} is there after its end: {kind:?}, {fate:?}");
            } else if fate.ends.is_empty() && !self.may_be_spent(number) {
                assert!(!fate.is_confirmed, "{number} was confirmed and is lost: {kind:?}, {fate:?}");
                assert!(fate.index.is_none(), "{number} was seen in {kind:?} and is lost: {fate:?}");
            }
        }
    }

    /// Bytes of the messages that some queues and the chronicle may still have, each with `overhead` more.
    pub(super) fn bytes(&self, kinds: &[Kind], overhead: usize) -> u64 {
        let there = self.messages.iter().filter(|message| message.fate.gone.is_none() && kinds.contains(&message.kind));
        there.map(|message| (message.size + overhead) as u64).sum::<u64>()
            + self.chronicle.last() * (ENTRY + overhead) as u64
    }

    fn message(&mut self, number: Number) -> &mut Published {
        &mut self.messages[usize::try_from(number).unwrap() - 1]
    }
}

pub(super) fn number_of(message: &Message) -> Number {
    let Body::Inline(bytes) = message.body() else { panic!("bodies are small") };
    Number::from_be_bytes(bytes[..8].try_into().unwrap())
}

pub(super) fn body(number: Number, size: usize) -> Vec<u8> {
    let mut body = vec![number.to_le_bytes()[0] | 1; 8 + size];
    body[..8].copy_from_slice(&number.to_be_bytes());
    body
}
