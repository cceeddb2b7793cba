//! A shard: the owner of a set of queues. It has one inbox and one turn: drain, apply, carry out effects, hand out.
//!
//! A turn is synchronous and touches nothing but the shard and its output, so whoever brings work may run it, and a test
//! can run it in any order. A dead letter is an effect that comes back as a publish; no queue ever calls another.
//!
//! What a turn has for the log is one batch. A queue delivers at once; whatever promises durability (confirms, answers
//! about durable queues) is held back with the batch and goes out when the batch is on the disk.

mod arrivals;
mod browse;
mod common;
mod connections;
mod effects;
mod history;
mod joins;
mod ledger;
mod letters;
mod marks;
mod moving;
mod numbers;
mod orders;
mod output;
mod paging;
mod publishers;
mod queues;
mod rationing;
mod replays;
mod streams;
mod tickets;
mod tracking;
mod turn;
mod unrouted;
mod watch;
mod wide_letters;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::log::{Batch, Range};
use crate::model::entity::Queue;
use crate::model::hash::IdMap;
use crate::model::ids::{ConnectionId, QueueId, Timestamp};
use crate::model::message::Message;
#[cfg(test)]
use crate::queue::QueueCounts;
use crate::queue::{Command, DeathHistory, Effect, Fifo, IndexRange, Memo};
use crate::routing::Targets;

use super::envelope::{Asker, Envelope};
use super::holdings::Holdings;
use super::link::Link;
pub(super) use common::Common;
use history::Histories;
use marks::Marks;
pub(super) use marks::{TurnMark, Turns};
pub(super) use moving::Lifting;
use moving::Moving;
pub(super) use output::{Removed, TurnOutput};
use paging::{Heads, Shedding, note_held};
use publishers::{Publishers, Publishing};
use queues::Leaving;
use rationing::UnackedShare;
use streams::OwnedStream;
use tickets::{Letters, Owed};
use unrouted::Unrouted;

struct OwnedQueue {
    definition: Arc<Queue>,
    machine: Fifo,
    /// The delivery mark in the log.
    marked: u64,
    /// Of a quorum queue; where several nodes are one broker, of any durable one.
    marks: Option<Box<Marks>>,
    /// Of a quorum queue.
    publishers: Option<Box<Publishers>>,
    /// The highest index of a record that outlives the broker. A mark above it tells nothing.
    last_record: u64,
    /// Messages that would have no record get one.
    recording: bool,
    /// The log has records of it, or had, or knows that it is there.
    recorded: bool,
    /// The log has memos of it, or had.
    has_memos: bool,
    /// Asks that wait for the next `Loaded`.
    waiting: Vec<(Command, Option<Asker>)>,
    /// Messages that are moved and wait for the same.
    moving: Vec<Moving>,
    /// When the shard will look at it for expiry.
    alarm: Option<Timestamp>,
    /// Connections whose node is lost, and until when they keep what they have.
    disconnected: Vec<(Timestamp, ConnectionId)>,
    /// The last turn that worked on it.
    turn: u64,
    /// Its part in the shard's `held`.
    held: u64,
    unacked: UnackedShare,
    /// Its part of what `Shedding` counts.
    delivered_contents: u64,
    /// Messages that died and have their records until their letters are in their queues; one more while any wait to be routed.
    dying: u64,
    /// It has made dead letters since it last wanted something from the log.
    has_new_letters: bool,
    /// It is deleted or gone, and removed once nothing is dying any more.
    leaving: Option<Box<Leaving>>,
}

/// Bytes of memory that a queue takes besides its messages, with its place in maps.
pub(super) const QUEUE_MEMORY: u64 = size_of::<OwnedQueue>() as u64 + 64;

/// See the module's documentation.
pub(super) struct Shard {
    index: u16,
    pub(super) inbox: VecDeque<Envelope>,
    /// What a turn left in the middle. It comes before everything else.
    unfinished: VecDeque<Envelope>,
    /// What this shard and others made of what they handled, dead letters above all, and credit that returns after it. It
    /// shares turns with the inbox: however many letters one command makes, others wait for a part of a turn.
    own: VecDeque<Envelope>,
    pub(super) output: TurnOutput,
    /// Boxed: up to half the places of a map are empty.
    queues: IdMap<QueueId, Box<OwnedQueue>>,
    streams: IdMap<QueueId, OwnedStream>,
    /// Those that the end of the turn looks at.
    touched_streams: Vec<QueueId>,
    /// Those that may have something in memory that the log can read.
    pageable_streams: BTreeSet<QueueId>,
    replays: replays::Replays,
    /// Bytes that came for streams in this turn.
    arriving: usize,
    links: IdMap<ConnectionId, Link>,
    publishing: Publishing,
    /// Queues with messages that connections hold which have not come back yet.
    claimed: IdMap<ConnectionId, Holdings>,
    /// Connections whose nodes were lost, each with a queue that waits before it hears of that.
    disconnected: BTreeSet<(ConnectionId, QueueId)>,
    turns: Turns,
    /// The last turn of which all is on the disk, and nothing waits for it any more.
    durable: Arc<AtomicU64>,
    /// What the turn has done, in envelopes, a message for many queues counting once for each.
    work: usize,
    /// Links with events to hand out.
    touched: Vec<ConnectionId>,
    alarms: BTreeSet<(Timestamp, QueueId)>,
    /// Queues whose next deadline, or memory, may have changed.
    dirty: Vec<QueueId>,
    /// Bytes of memory that the messages in queues and histories take.
    held: u64,
    /// Bytes in `held` above which queues page out.
    memory_budget: u64,
    common: Common,
    /// What the turn has made for this shard, less what it has handled of that.
    own_change: i64,
    /// Letters that the turn has made for other shards. They are counted in common when they go out.
    sent_in_turn: i64,
    /// What is to expire waits until then.
    expiry_after: Timestamp,
    /// Queues that may have something to page out.
    pageable: BTreeSet<QueueId>,
    /// Queues that keep the messages their consumers get next, and have nothing else to page out.
    ahead: BTreeSet<QueueId>,
    heads: Heads,
    /// Queues whose head is being read for a connection, and how many bytes that is.
    loading: IdMap<QueueId, (ConnectionId, usize)>,
    /// Queues whose last consumers have left messages behind.
    abandoned: BTreeSet<QueueId>,
    shedding: Shedding,
    /// What queues keep for their consumers is more than the budget: they keep less.
    is_narrow: bool,
    /// What the turn has for the log so far.
    batch: Batch,
    /// The message appended last, whose record another queue can share.
    last_logged: Option<(Message, Option<Arc<DeathHistory>>)>,
    /// The last turn ended early, so that publishes of it may wait for the log.
    cut_short: bool,
    /// Verdicts of this turn wait for the log.
    holds_verdicts: bool,
    /// Other shards that got messages from here since credit last followed these, and whether there are any.
    sent: Vec<bool>,
    has_sent: bool,
    settled: Vec<IndexRange>,
    memos: Vec<(u64, Memo)>,
    ranges: Vec<Range>,
    effects: Vec<Effect>,
    /// Connections whose channel-wide limits have room again since the last command.
    resumed: Vec<ConnectionId>,
    /// Those of them that wait for the end of a turn.
    postponed: BTreeSet<ConnectionId>,
    /// Queues whose consumers are coming back from another leader.
    gathering: BTreeSet<QueueId>,
    histories: Histories,
    targets: Targets,
    scratch: Vec<u8>,
    letters: Letters,
    unrouted: Unrouted,
    joins: joins::Joins,
}

impl Shard {
    pub(super) fn new(index: u16, shards: u16, memory_budget: u64, common: Common) -> Self {
        Self {
            index,
            inbox: VecDeque::new(),
            unfinished: VecDeque::new(),
            own: VecDeque::new(),
            output: TurnOutput { remote: (0..shards).map(|_| Vec::new()).collect(), ..TurnOutput::default() },
            queues: IdMap::default(),
            streams: IdMap::default(),
            touched_streams: Vec::new(),
            pageable_streams: BTreeSet::new(),
            replays: replays::Replays::default(),
            arriving: 0,
            links: IdMap::default(),
            publishing: Publishing::default(),
            claimed: IdMap::default(),
            disconnected: BTreeSet::new(),
            turns: Turns::default(),
            durable: Arc::default(),
            work: 0,
            touched: Vec::new(),
            alarms: BTreeSet::new(),
            dirty: Vec::new(),
            held: 0,
            memory_budget,
            common,
            own_change: 0,
            sent_in_turn: 0,
            expiry_after: Timestamp(0),
            pageable: BTreeSet::new(),
            ahead: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            shedding: Shedding::default(),
            heads: Heads::default(),
            loading: IdMap::default(),
            is_narrow: false,
            batch: Batch::default(),
            last_logged: None,
            cut_short: false,
            holds_verdicts: false,
            sent: vec![false; usize::from(shards)],
            has_sent: false,
            settled: Vec::new(),
            memos: Vec::new(),
            ranges: Vec::new(),
            effects: Vec::new(),
            resumed: Vec::new(),
            postponed: BTreeSet::new(),
            gathering: BTreeSet::new(),
            histories: Histories::default(),
            targets: Targets::default(),
            scratch: Vec::new(),
            letters: Letters::default(),
            unrouted: Unrouted::new(),
            joins: joins::Joins::default(),
        }
    }

    /// How much the last turn did: envelopes, and messages that they made of one.
    pub(super) fn work_of_turn(&self) -> usize {
        self.work
    }

    /// Whether the last turn left something to do.
    pub(super) fn has_work(&self) -> bool {
        !self.unfinished.is_empty()
            || !self.own.is_empty()
            || self.can_route()
            || !self.inbox.is_empty()
            || !self.touched_streams.is_empty()
            || !self.resumed.is_empty()
    }

    /// Bytes of memory that the messages in queues and histories take; one in several queues counts in each.
    pub(super) fn held(&self) -> u64 {
        self.held + self.unrouted.memory()
    }

    /// When the next turn is due although nothing arrives.
    pub(super) fn next_alarm(&self) -> Option<Timestamp> {
        let of_queues = self.alarms.first().map(|(at, _)| (*at).max(self.expiry_after));
        // One idle shard would keep the origins in memory.
        of_queues.into_iter().chain(self.common.known.as_ref().map(|known| known.until)).min()
    }

    /// What clients may publish again is taken for new.
    #[cfg(test)]
    pub(super) fn forget_origins(&mut self) {
        self.common.known = None;
    }

    /// Routes so few letters in a turn that others have to wait.
    #[cfg(test)]
    pub(super) fn route_at_most(&mut self, work: usize) {
        self.unrouted.routing_max = work;
    }

    /// Envelopes that the shard made itself, or left unfinished.
    #[cfg(test)]
    pub(super) fn left_over(&self) -> usize {
        self.unfinished.len() + self.own.len()
    }

    /// Whether dead letters are on their way that somebody in this shard waits for.
    pub(super) fn has_letters_under_way(&self) -> bool {
        !self.letters.is_empty() || !self.unrouted.is_empty()
    }

    /// Whether some were sent for a record that is not settled yet.
    pub(super) fn has_records_with_letters(&self) -> bool {
        self.letters.open.values().any(|open| matches!(open.owed, Some(Owed::Record(..) | Owed::Move(..))))
    }

    /// Ready, unacked and consumers of a queue.
    #[cfg(test)]
    pub(super) fn counts(&self, queue: QueueId) -> Option<QueueCounts> {
        self.queues.get(&queue).map(|queue| queue.machine.counts())
    }

    /// What a queue or stream of this shard was declared as.
    fn definition(&self, queue: QueueId) -> Option<&Arc<Queue>> {
        let of_stream = || self.streams.get(&queue).map(|owned| &owned.definition);
        self.queues.get(&queue).map(|owned| &owned.definition).or_else(of_stream)
    }

    fn dirty_unless_last(&mut self, queue: QueueId) {
        if self.dirty.last() != Some(&queue) {
            self.dirty.push(queue);
        }
    }
}
