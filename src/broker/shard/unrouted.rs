//! Messages that have died, and for whose letters the turn had no time: one command may reject a million, and one route may take
//! milliseconds. They wait in a line for each queue, and the lines take turns. Stubs wait there as well, and are read when it is their turn.
//!
//! What would bring more messages into that queue's memory waits in its line, too: the credit of its publishers, and what it
//! wants from the log. So a line is no longer than what the queue had in memory and its publishers on their way, and holds up nobody else.
//!
//! That does not hold for a storm: letters that die as they come, and multiply each time. Twelve queues that send theirs to each other
//! make a billion of one message. Before they take the node's memory they are cut, as cycles are.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{iter, mem};

use crate::model::hash::IdMap;
use crate::model::ids::{MessageIndex, QueueId, Timestamp};
use crate::queue::{Fifo, Loaded, Reason, Recorded};

use super::super::envelope::{Arrival, Envelope, LoadRequest};
use super::super::outbox::Spent;
use super::super::topology::Topology;
use super::Shard;
use super::joins::Rejection;
use super::letters::{Blocked, Dead};
use super::tickets::Waits;
use super::wide_letters::BlockedLines;

/// Work, as a turn counts it, for letters that are routed as their messages die; and as much again for those that have waited.
const ROUTING_MAX: usize = 16 * 1024;
/// Bytes of multiplied letters in the lines, without their bodies, from which on they are a storm if memory is scarce.
const STORM_MIN: u64 = 32 << 20;
/// Bytes of memory of the stubs of a line that are read at once, and the places in it that are looked at for them.
const READ_BYTES: usize = 256 * 1024;
const READ_PLACES: usize = 1024;
/// Lines for which stubs are being read, or were and wait to be routed.
const READING_MAX: usize = 8;

/// Where the envelope comes from that a shard handles. The credit that has paid for it follows on the same way.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    Inbox,
    Own,
}

enum Waiting {
    /// With the number under which it is waited for, if it died as it came.
    Dead(Dead, Option<u64>),
    /// Credit or a load, which goes on behind the letters.
    Behind(Box<Envelope>),
    /// What has died of this is before it.
    Rejection(Rejection),
}

impl Waiting {
    /// Index and cost, if it is a stub.
    fn stub(&self) -> Option<(u64, usize)> {
        match self {
            Self::Dead(dead, _) => Some((dead.stub_index()?, dead.message.cost())),
            Self::Behind(_) | Self::Rejection(_) => None,
        }
    }
}

/// See the module's documentation.
pub(super) struct Unrouted {
    lines: IdMap<QueueId, VecDeque<Waiting>>,
    /// Those of these queues that do not wait for their last letters to arrive, for the log, or for memory; the first is next.
    order: VecDeque<QueueId>,
    blocked: BlockedLines,
    /// The stubs for which lines wait: their indexes, ascending; none once they are read.
    reading: IdMap<QueueId, Vec<u64>>,
    /// Lines that wait to be among those.
    to_read: VecDeque<QueueId>,
    /// Bytes of the messages in all lines.
    memory: u64,
    /// Those of them that count for a storm.
    storm_memory: u64,
    /// Letters of this storm that were cut.
    cut: u64,
    /// What this turn has spent on routing at once.
    pub(super) spent: usize,
    pub(super) routing_max: usize,
    pub(super) source: Source,
    /// For each source, the queues with lines that have got messages from it since its last credit.
    fed: [BTreeSet<QueueId>; 2],
}

impl Unrouted {
    pub(super) fn new() -> Self {
        Self {
            lines: IdMap::default(),
            order: VecDeque::new(),
            blocked: BlockedLines::default(),
            reading: IdMap::default(),
            to_read: VecDeque::new(),
            memory: 0,
            storm_memory: 0,
            cut: 0,
            spent: 0,
            routing_max: ROUTING_MAX,
            source: Source::Inbox,
            fed: Default::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    #[inline]
    pub(super) fn has_line(&self, queue: QueueId) -> bool {
        !self.is_empty() && self.lines.contains_key(&queue)
    }

    /// Bytes of the messages that wait.
    pub(super) fn memory(&self) -> u64 {
        self.memory
    }

    /// A message comes to a queue.
    #[inline]
    pub(super) fn note_arrival(&mut self, queue: QueueId) {
        if self.has_line(queue) {
            self.fed[self.source as usize].insert(queue);
        }
    }

    /// Whether the credit that comes next has to wait in some line.
    pub(super) fn wants_credit(&self) -> bool {
        !self.fed[self.source as usize].is_empty()
    }

    /// Has credit wait in the lines of the queues that got what it paid for.
    pub(super) fn hold_credit(&mut self, spent: &Arc<Spent>, passed: u8) {
        for queue in mem::take(&mut self.fed[self.source as usize]) {
            let credit = Envelope::Followed { spent: Arc::clone(spent), passed };
            self.line(queue).push_back(Waiting::Behind(Box::new(credit)));
        }
    }

    pub(super) fn note_rejection(&mut self, queue: QueueId, rejection: Rejection) {
        self.line(queue).push_back(Waiting::Rejection(rejection));
    }

    /// What is to be read for the next line that begins with a stub, unless enough is.
    fn request_stubs(&mut self) -> Option<LoadRequest> {
        if self.reading.len() >= READING_MAX {
            return None;
        }
        let queue = self.to_read.pop_front()?;
        let line = self.line(queue);
        let (mut indexes, mut bytes) = (Vec::new(), 0);
        for (index, cost) in line.iter().take(READ_PLACES).filter_map(Waiting::stub) {
            indexes.push(index);
            bytes += cost;
            if bytes >= READ_BYTES {
                break;
            }
        }
        indexes.sort_unstable();
        self.reading.insert(queue, indexes.clone());
        Some(LoadRequest::Messages { queue, indexes, size: 0 })
    }

    /// Makes stubs again of what was read for a line that has to wait: there may be thousands of those.
    fn shed(&mut self, queue: QueueId, machine: &Fifo) {
        let mut line = mem::take(self.line(queue));
        for waiting in line.iter_mut().take(READ_PLACES) {
            if let Waiting::Dead(dead, _) = waiting {
                self.note_leaving(dead);
                dead.shed(machine);
                self.note_coming(dead);
            }
        }
        *self.line(queue) = line;
    }

    fn note_coming(&mut self, dead: &Dead) {
        self.memory += dead.memory();
        self.storm_memory += dead.storm_memory();
    }

    fn note_leaving(&mut self, dead: &Dead) {
        self.memory -= dead.memory();
        self.storm_memory -= dead.storm_memory();
        if self.storm_memory == 0 && self.cut > 0 {
            let not_routed = mem::take(&mut self.cut);
            tracing::warn!(not_routed, "the storm of dead letters is over");
        }
    }

    fn line(&mut self, queue: QueueId) -> &mut VecDeque<Waiting> {
        self.lines.get_mut(&queue).expect("a queue is forgotten here with its line")
    }
}

impl Shard {
    /// Sends the letters of a message on their way, now or in a later turn. Of one that died as it came, `waits` says who waits for them.
    pub(super) fn died(&mut self, mut dead: Dead, mut waits: Option<&mut Waits>, now: Timestamp, topology: &Topology) {
        self.work += 1;
        if self.is_of_storm(&dead) && (waits.is_some() || dead.reason == Reason::MaxLength) {
            return self.cut(&dead, waits, now);
        }
        // No credit pays for what consumers let die, and a letter takes ten times the memory of a small message.
        let is_ahead = matches!(dead.reason, Reason::Rejected | Reason::DeliveryLimit) && self.has_made_too_many();
        let (queue, is_first) = (dead.queue.id, !self.unrouted.has_line(dead.queue.id));
        if self.unrouted.spent < self.unrouted.routing_max && is_first && !is_ahead && !dead.message.is_stub() {
            let (work, sent) = self.route_letters(&dead, waits.as_deref_mut(), now, topology);
            self.unrouted.spent += work;
            if sent.is_ok() {
                return;
            }
        }
        let unrouted = &mut self.unrouted;
        let number = waits.filter(|waits| waits.is_awaited && matches!(dead.record, Recorded::NotYet)).map(|waits| {
            let number = waits.arrival.number(&mut self.letters);
            self.letters.add(number, 1);
            number
        });
        // One that has to arrive is not to be sent to a queue that is gone by then: it waits for another.
        if !self.queues[&queue].machine.keeps_letters() {
            dead.vhost = topology.vhost(&dead.queue.vhost).cloned();
        }
        if self.common.memory_ceiling.load(Ordering::Relaxed) < u64::MAX {
            dead.shed(&self.queues[&queue].machine);
        }
        unrouted.note_coming(&dead);
        unrouted.lines.entry(queue).or_default().push_back(Waiting::Dead(dead, number));
        if is_first {
            self.queues.get_mut(&queue).expect("a message dies in a queue that is there").dying += 1;
            if is_ahead {
                self.forward(self.index, Envelope::RouteOn { queue, passed: 0 });
            } else {
                self.unrouted.order.push_back(queue);
            }
        }
    }

    /// Whether some line can go on.
    pub(super) fn can_route(&self) -> bool {
        !self.unrouted.order.is_empty() || self.are_blocked_lines_due()
    }

    fn are_blocked_lines_due(&self) -> bool {
        self.unrouted.blocked.are_due(&self.common.wide_letters, self.common.winds_down())
            && !self.common.halts_letters()
    }

    /// A storm that has been cut once is kept down to its end: it would bring the alarm back at once.
    fn is_of_storm(&self, dead: &Dead) -> bool {
        self.unrouted.storm_memory > STORM_MIN
            && (self.unrouted.cut > 0 || self.common.memory_ceiling.load(Ordering::Relaxed) < u64::MAX)
            && dead.deaths.as_ref().is_some_and(|deaths| deaths.has_multiplied())
    }

    fn cut(&mut self, dead: &Dead, waits: Option<&mut Waits>, now: Timestamp) {
        if self.unrouted.cut == 0 {
            tracing::error!(
                vhost = dead.queue.vhost.as_str(),
                queue = dead.queue.name.as_str(),
                "a storm of dead letters fills the memory: they die as they come, and each goes to several queues again. \
                 Further ones are not routed: look at the bindings of this queue's dead-letter exchange"
            );
        }
        self.unrouted.cut += 1;
        self.do_without_letters(dead, waits, now);
    }

    /// Has something read for a queue whose messages die, once the letters that are under way have arrived: a deep queue that expires
    /// would come into memory whole otherwise, if it is read faster than they do. The request goes through all shards, behind what each has.
    pub(super) fn load_behind_letters(&mut self, queue: QueueId, request: LoadRequest) {
        let envelope = Envelope::Load { request: Box::new(request), from: self.index };
        self.send_behind_line(Some(queue), envelope);
    }

    /// Such a request has had its turn here.
    pub(super) fn pass_load(&mut self, request: Box<LoadRequest>, from: u16) {
        let next = self.next_shard();
        if self.has_too_many_unrouted() {
            // It may be letters of its queue that die again here.
            let longest = self.unrouted.lines.iter().max_by_key(|(_, line)| line.len()).map(|(queue, _)| *queue);
            self.send_behind_line(longest, Envelope::Load { request, from });
        } else if next == from {
            self.output.loads.push(*request);
        } else {
            self.forward(next, Envelope::Load { request, from });
        }
    }

    /// Takes what was found of a load, if the queue's line waits for that one. It goes on when its earlier letters have arrived.
    pub(super) fn fill_line(&mut self, queue: QueueId, indexes: &[u64], entries: &[Loaded]) {
        if self.unrouted.reading.get(&queue).is_none_or(|reading| reading != indexes) {
            return;
        }
        self.unrouted.reading.insert(queue, Vec::new());
        let (mut line, mut at) = (mem::take(self.unrouted.line(queue)), 0);
        let owned = self.queues.get_mut(&queue).expect("a queue stays until nothing in it is dying");
        // They are its first stubs.
        for _ in indexes {
            at += line.range(at..).take_while(|waiting| waiting.stub().is_none()).count();
            let Some(Waiting::Dead(dead, _)) = line.get_mut(at) else { unreachable!("what is being read stays") };
            let index = dead.stub_index().expect("it was looked at");
            self.unrouted.note_leaving(dead);
            if let Some(Loaded { message, deaths, .. }) = Loaded::find(entries, index) {
                (dead.message, dead.deaths) = (message.clone(), deaths.clone());
                self.unrouted.note_coming(dead);
            } else {
                line.remove(at);
                owned.machine.letters_kept(MessageIndex(index));
            }
        }
        *self.unrouted.line(queue) = line;
        if entries.len() < indexes.len() {
            self.output.lost.push((queue, (indexes.len() - entries.len()) as u64));
        }
        self.forward(self.index, Envelope::RouteOn { queue, passed: 0 });
    }

    /// Has a line go on once the word for that is back from the same round.
    pub(super) fn route_on(&mut self, queue: QueueId, passed: usize) {
        if passed == self.output.remote.len() {
            self.unrouted.order.push_back(queue);
        } else {
            self.forward(self.next_shard(), Envelope::RouteOn { queue, passed: passed + 1 });
        }
    }

    fn next_shard(&self) -> u16 {
        if usize::from(self.index) + 1 < self.output.remote.len() { self.index + 1 } else { 0 }
    }

    /// Whether the lines have as much as all queues may: then nothing more is to die for which no credit waits.
    pub(super) fn has_too_many_unrouted(&self) -> bool {
        self.unrouted.memory > self.memory_budget
    }

    fn send_behind_line(&mut self, queue: Option<QueueId>, envelope: Envelope) {
        match queue.and_then(|queue| self.unrouted.lines.get_mut(&queue)) {
            Some(line) => line.push_back(Waiting::Behind(Box::new(envelope))),
            None => self.forward(self.index, envelope),
        }
    }

    /// Goes on with the lines as a turn begins; how much work their routes were. The rest of the turn has no less for that.
    pub(super) fn route_waiting(&mut self, now: Timestamp, topology: &Topology) -> usize {
        self.unrouted.spent = 0;
        if self.are_blocked_lines_due() {
            let Unrouted { order, blocked, .. } = &mut self.unrouted;
            order.extend(blocked.release(&self.common.wide_letters, self.common.winds_down()));
        }
        let mut work = 0;
        while let Some(queue) = self.unrouted.order.front().copied().filter(|_| work < self.unrouted.routing_max.max(1))
        {
            self.unrouted.reading.remove(&queue);
            if self.unrouted.line(queue).front().and_then(Waiting::stub).is_some() {
                self.unrouted.to_read.extend(self.unrouted.order.pop_front());
                continue;
            }
            let Some(waiting) = self.unrouted.line(queue).pop_front() else {
                self.end_line(queue, now, topology);
                continue;
            };
            let (more, done) = self.go_on_with(queue, waiting, now, topology);
            work += more;
            if let Err(Blocked) = done {
                self.block_first_line(queue);
            } else if work >= self.unrouted.routing_max {
                // Each of these letters may die again in many queues: no more are sent until that has happened.
                self.unrouted.order.pop_front();
                self.forward(self.index, Envelope::RouteOn { queue, passed: 0 });
            }
        }
        self.output.loads.extend(iter::from_fn(|| self.unrouted.request_stubs()));
        work
    }

    fn block_first_line(&mut self, queue: QueueId) {
        self.unrouted.order.pop_front();
        self.unrouted.shed(queue, &self.queues[&queue].machine);
        self.unrouted.blocked.block(&self.common.wide_letters, queue);
        if !self.common.halts_letters() {
            self.unrouted.blocked.tell(&self.queues[&queue].definition);
        }
    }

    /// How much work it was. What is blocked is the first of its line again.
    fn go_on_with(
        &mut self,
        queue: QueueId,
        waiting: Waiting,
        now: Timestamp,
        topology: &Topology,
    ) -> (usize, Result<(), Blocked>) {
        match waiting {
            Waiting::Dead(dead, number) => {
                let arrival = number.map_or(Arrival::None, Arrival::Waits);
                let mut waits = Waits { arrival, ticket: None, is_awaited: number.is_some() };
                let (work, sent) = self.route_letters(&dead, Some(&mut waits), now, topology);
                if sent.is_err() {
                    self.unrouted.line(queue).push_front(Waiting::Dead(dead, number));
                    return (work, sent);
                }
                self.unrouted.note_leaving(&dead);
                // One that has no place to go is settled, or is to be tried again.
                self.dirty_unless_last(queue);
                if let Some(number) = number {
                    self.letter_kept(number, now, topology);
                }
                return (work, sent);
            }
            Waiting::Rejection(rejection) => self.rejection_routed(rejection),
            Waiting::Behind(envelope) => self.forward(self.index, *envelope),
        }
        (1, Ok(()))
    }

    fn end_line(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        self.unrouted.order.pop_front();
        self.unrouted.lines.remove(&queue);
        self.unrouted.blocked.forget(queue);
        self.unrouted.fed.iter_mut().for_each(|fed| _ = fed.remove(&queue));
        self.end_dying(queue, now, topology);
    }
}
