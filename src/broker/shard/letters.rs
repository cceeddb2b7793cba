//! Dead letters: where they go, and what waits until they are there for good.
//!
//! ```text
//! message dies ──► letters, each with a ticket ──► their queues' shards: record in the batch
//!      ▲                                                  │ durable
//!      └── settle the record, confirm the publish ◄── LettersKept ◄── journal
//! ```
//!
//! What ends a message is written by its own queue's shard, after every letter of it is durable: so the order in the log
//! is the order of promises, whatever other shards do. Letters for queues of the same shard need no answer: their records
//! are in the log before anything that this shard says later.

use std::mem;
use std::sync::Arc;

use crate::model::entity::Queue;
use crate::model::ids::{MessageIndex, QueueId, Timestamp};
use crate::model::message::Message;
use crate::queue::{DeathHistory, Fifo, Publish, PublishOrigin, Reason, Recorded, Verdict, dead_letter};
use crate::routing::{Facts, Targets};

use super::super::envelope::{Arrival, ByShard, Envelope, Ticket, by_shard};
use super::super::origins;
use super::super::replies::requesters_of;
use super::super::topology::{Topology, VhostTopology};
use super::tickets::{Open, Owed, Waits};
use super::{Leaving, OwnedQueue, Shard};

/// Comparisons for where a letter goes that take as long as an envelope.
const COMPARISONS_OF_WORK: usize = 16;
/// Likewise bytes of properties, which are decoded and written anew.
const BYTES_OF_WORK: usize = 256;
/// Bytes of a message from which on it is worth reading a second time, rather than keeping it while memory is short.
const SHED_MIN: usize = 1024;

/// A message that has died.
pub(super) struct Dead {
    /// Its queue, with the policies of that moment.
    pub(super) queue: Arc<Queue>,
    /// The bindings of that moment, if it has had to wait since.
    pub(super) vhost: Option<Arc<VhostTopology>>,
    pub(super) message: Message,
    pub(super) deaths: Option<Arc<DeathHistory>>,
    pub(super) reason: Reason,
    pub(super) record: Recorded,
}

impl Dead {
    /// The index of its record, if it has to be read from there.
    pub(super) fn stub_index(&self) -> Option<u64> {
        self.message.is_stub().then(|| match self.record {
            Recorded::As(index) => index.0,
            Recorded::No | Recorded::NotYet => unreachable!("a stub has a record"),
        })
    }

    /// Makes a stub of it, if it is large and its queue says that the log can read it.
    pub(super) fn shed(&mut self, machine: &Fifo) {
        let is_readable = matches!(self.record, Recorded::As(index) if machine.can_read_back(index));
        if is_readable && self.message.cost() >= SHED_MIN {
            self.message.shed();
            self.deaths = None;
        }
    }

    /// Bytes.
    pub(super) fn memory(&self) -> u64 {
        let cost = if self.message.is_stub() { 0 } else { self.message.cost() };
        (size_of::<Self>() + cost) as u64 + self.deaths.as_ref().map_or(0, |deaths| deaths.memory())
    }

    /// Bytes that count for a storm: none, unless it has multiplied. Its copies share a large body.
    pub(super) fn storm_memory(&self) -> u64 {
        let has_multiplied = self.deaths.as_deref().is_some_and(DeathHistory::has_multiplied);
        if has_multiplied { self.memory() - self.message.body_length() as u64 } else { 0 }
    }
}

/// A dead letter, and where it goes.
struct Addressed {
    publish: Publish,
    recipients: ByShard,
    /// Queues that do not get it yet, and count as having refused it: earlier letters wait until they have room.
    held_back: Vec<QueueId>,
    /// Tokens of those who get it as a direct reply.
    requesters: Vec<String>,
}

/// A letter [has to wait for memory](super::wide_letters), or for the next broker. Nothing was done but to find that out.
pub(super) struct Blocked;

impl OwnedQueue {
    /// The letters of a message were not taken: by queues that are `full`, or there are none. Whether it stays for another try.
    fn letters_refused(&mut self, now: Timestamp, index: MessageIndex, full: &[QueueId]) -> bool {
        let were_stuck = self.machine.has_stuck_letters();
        let stays = self.machine.letters_refused(now, index, full.iter().min().copied());
        if self.machine.has_stuck_letters() && !were_stuck {
            tracing::warn!(
                vhost = self.definition.vhost.as_str(),
                queue = self.definition.name.as_str(),
                "dead letters wait in their queue: no queue is bound for them, they would go in a circle, or it is full"
            );
        }
        stays
    }

    /// The keys in CC and BCC of a letter take too long to route. Whether it goes without them: one that is to arrive stays.
    fn does_without_copies(&self) -> bool {
        let goes = !self.machine.keeps_letters();
        if goes || !self.machine.has_stuck_letters() {
            tracing::warn!(
                vhost = self.definition.vhost.as_str(),
                queue = self.definition.name.as_str(),
                "the keys in CC and BCC of a dead letter take too long to route: {}",
                if goes {
                    "it goes by its routing key alone"
                } else {
                    "it waits for other bindings, or a dead-letter-routing-key"
                }
            );
        }
        goes
    }
}

impl Shard {
    /// Makes the letters of a message and sends them on their way; how much work that was, and whether it is done.
    pub(super) fn route_letters(
        &mut self,
        dead: &Dead,
        waits: Option<&mut Waits>,
        now: Timestamp,
        topology: &Topology,
    ) -> (usize, Result<(), Blocked>) {
        let mut work = 1;
        if self.common.halts_letters() && matches!(dead.record, Recorded::As(_)) {
            return (work, Err(Blocked));
        }
        let letters = self.letters_of(dead, &mut work, now, topology);
        let sent = letters.map(|letters| self.send_letters(dead.queue.id, dead.record, waits, letters, now));
        (work, sent)
    }

    /// Whether a letter for these queues has to wait for memory. A broker that winds down waits for its letters instead.
    fn is_blocked(&self, dead: &Dead, targets: &Targets, topology: &Topology) -> bool {
        let queues = targets.queues().iter().map(|target| target.id);
        let blocks = |vhost| self.common.wide_letters.blocks(queues, vhost, self.unrouted.memory());
        targets.queues().len() > 1
            && topology.vhost(&dead.queue.vhost).is_some_and(|vhost| blocks(vhost))
            && !self.common.winds_down()
    }

    /// Has a message fare as one for whose letter no queue is bound.
    pub(super) fn do_without_letters(&mut self, dead: &Dead, waits: Option<&mut Waits>, now: Timestamp) {
        self.send_letters(dead.queue.id, dead.record, waits, None, now);
    }

    /// The letter that becomes of a message, and the queues that get it; none when there is no place for it.
    fn letters_of(
        &mut self,
        dead: &Dead,
        work: &mut usize,
        now: Timestamp,
        topology: &Topology,
    ) -> Result<Option<Addressed>, Blocked> {
        let &Dead { queue: ref definition, ref message, reason, record, .. } = dead;
        let (queue, deaths) = (definition.id, dead.deaths.as_deref());
        let refused_by = match record {
            Recorded::As(index) => self.letters.refused.remove(&(queue, index)).unwrap_or_default(),
            Recorded::No | Recorded::NotYet => Arc::default(),
        };
        let vhost = dead.vhost.as_ref().or_else(|| topology.vhost(&definition.vhost));
        let Some((target, vhost)) = definition.options.dead_letter.as_ref().zip(vhost) else { return Ok(None) };
        let mut letter =
            dead_letter::rewrite(&mut self.scratch, message, deaths, reason, &definition.name, target, now);
        let keys: Vec<&[u8]> = letter.routing_keys.iter().map(|key| key.as_bytes()).collect();
        let mut targets = mem::take(&mut self.targets);
        let random = now.0.rotate_left(17) ^ queue.0;
        let properties = letter.message.properties();
        let facts = Facts::new(&properties, random);
        let mut route = |keys: &[&[u8]], targets: &mut Targets| {
            targets.clear_for(keys.len());
            let routed = vhost.routing.route(target.exchange.as_str().as_bytes(), keys, &facts, targets);
            *work += targets.comparisons / COMPARISONS_OF_WORK + properties.raw.len() / BYTES_OF_WORK;
            routed.is_ok() && !targets.is_given_up()
        };
        let is_routed = route(&keys, &mut targets)
            || targets.is_given_up() && self.queues[&queue].does_without_copies() && route(&keys[..1], &mut targets);
        let mut requesters = requesters_of(target.exchange.as_str().as_bytes(), &keys);
        // They have had it with the first attempt.
        requesters.retain(|_| refused_by.is_empty());
        let mut held_back = Vec::new();
        let recipients = is_routed.then(|| {
            targets.retain(|target| {
                let name = vhost.names.get(&target.id);
                !name.is_some_and(|name| dead_letter::is_cycle(&letter.deaths, name, reason))
            });
            // The others have it, unless it was refused behind one of them.
            let refusers = targets.queues().iter().filter(|target| refused_by.binary_search(&target.id).is_ok());
            if !refused_by.is_empty() && refusers.count() == refused_by.len() {
                targets.retain(|target| refused_by.binary_search(&target.id).is_ok());
            }
            held_back = self.hold_back(dead, &mut targets);
            by_shard(targets.queues())
        });
        *work += targets.queues().len().saturating_sub(1);
        if is_routed && self.is_blocked(dead, &targets, topology) {
            if let (Recorded::As(index), false) = (record, refused_by.is_empty()) {
                self.letters.refused.insert((queue, index), refused_by);
            }
            self.targets = targets;
            return Err(Blocked);
        }
        let history = Arc::make_mut(&mut letter.deaths);
        history.note_recipients(targets.queues().len());
        history.must_arrive = match record {
            Recorded::As(_) => self.queues[&queue].machine.keeps_letters(),
            // Whoever has sent it here hears of a refusal.
            Recorded::NotYet => history.must_arrive,
            Recorded::No => false,
        };
        if history.must_arrive {
            self.common.vouch_for(&mut letter.message);
        }
        self.targets = targets;
        let origin = PublishOrigin::Untracked;
        let publish = Publish { message: letter.message, expiration_ms: None, origin, deaths: Some(letter.deaths) };
        Ok(recipients.map(|recipients| Addressed { publish, recipients, held_back, requesters }))
    }

    /// Takes those out of the queues for a letter that are to get earlier ones first.
    fn hold_back(&self, dead: &Dead, targets: &mut Targets) -> Vec<QueueId> {
        let machine = &self.queues[&dead.queue.id].machine;
        let (Recorded::As(index), true) = (dead.record, machine.has_parked()) else { return Vec::new() };
        let all = targets.queues().iter().map(|target| target.id);
        let mut held_back: Vec<_> = all.filter(|target| machine.letter_would_overtake(index, *target)).collect();
        held_back.sort_unstable();
        targets.retain(|target| held_back.binary_search(&target.id).is_err());
        held_back
    }

    /// Sends letters on their way, and notes what waits for them.
    fn send_letters(
        &mut self,
        queue: QueueId,
        record: Recorded,
        waits: Option<&mut Waits>,
        mut letters: Option<Addressed>,
        now: Timestamp,
    ) {
        // As for a publish, a reply has arrived whether or not somebody waits: an empty letter says so to a record.
        let is_reply =
            matches!(record, Recorded::As(_)) && letters.as_ref().is_some_and(|it| !it.requesters.is_empty());
        let count = letters.as_ref().map_or(0, |letters| letters.recipients.len()) + usize::from(is_reply);
        let held_back = letters.as_mut().map(|letters| mem::take(&mut letters.held_back)).unwrap_or_default();
        let count = u32::try_from(count).expect("a letter for each shard at most, and an empty one");
        let ticket = match record {
            Recorded::No => None,
            Recorded::As(index) => self.ticket_of_record(queue, (index, held_back), count, now),
            Recorded::NotYet => {
                let waits = waits.expect("only a message that comes dies before it is recorded");
                self.ticket_of_arrival(waits, count)
            }
        };
        if let Some(ticket) = ticket.filter(|_| is_reply) {
            self.forward(self.index, Envelope::Barrier(ticket));
        }
        if let Some(Addressed { publish, recipients, requesters, .. }) = letters {
            requesters.iter().for_each(|token| self.common.replies.deliver(token, &publish.message));
            for (shard, recipients) in recipients {
                self.forward(shard, recipients.envelope(publish.clone(), ticket));
            }
        }
    }

    fn ticket_of_record(
        &mut self,
        queue: QueueId,
        (index, held_back): (MessageIndex, Vec<QueueId>),
        count: u32,
        now: Timestamp,
    ) -> Option<Ticket> {
        let owned = self.queues.get_mut(&queue).expect("a message dies in a queue that is there");
        if count == 0 {
            if owned.letters_refused(now, index, &held_back) && !held_back.is_empty() {
                self.letters.note_refused((queue, index), held_back);
            }
            return None;
        }
        owned.dying += 1;
        let number = self.letters.open(count, Some(Owed::Record(queue, index)));
        held_back.into_iter().for_each(|target| self.letter_refused(number, target));
        Some(Ticket::new(self.index, number))
    }

    fn ticket_of_arrival(&mut self, waits: &mut Waits, count: u32) -> Option<Ticket> {
        if count == 0 || !waits.is_awaited {
            return None;
        }
        // So a chain of queues through which a letter passes is one letter.
        if count == 1 && waits.ticket.is_some() {
            waits.arrival = Arrival::Passed;
            return waits.ticket.take();
        }
        let number = waits.arrival.number(&mut self.letters);
        self.letters.add(number, count);
        Some(Ticket::new(self.index, number))
    }

    /// The message that came to a queue, from a client or with a ticket, is not there any more.
    pub(super) fn died_as_it_came(
        &mut self,
        queue: QueueId,
        (origin, verdict): (PublishOrigin, Verdict),
        ticket: Option<Ticket>,
        now: Timestamp,
        topology: &Topology,
    ) {
        let confirm = match origin {
            PublishOrigin::Channel { channel, sequence } => Some((channel, sequence, verdict)),
            PublishOrigin::Untracked | PublishOrigin::Unconfirmed(_) => None,
        };
        let is_awaited = ticket.is_some() || matches!(confirm, Some((.., Verdict::Confirmed)));
        let mut waits = Waits { arrival: Arrival::None, ticket, is_awaited };
        self.after_arrival(queue, Some(&mut waits), now, topology);
        self.note_died_in(queue, origin, waits.arrival);
        match (waits.arrival, confirm) {
            (Arrival::Passed, _) => {}
            (Arrival::None, Some((channel, sequence, verdict))) => self.confirm(channel, sequence, verdict),
            (Arrival::None, None) => self.keep_letter(ticket, now, topology),
            (Arrival::Waits(number), Some((channel, sequence, verdict))) => {
                self.owe(number, Some(Owed::Confirm(channel, sequence, verdict)), now, topology);
            }
            (Arrival::Waits(number), None) => self.owe(number, ticket.map(Owed::Letter), now, topology),
        }
    }

    /// A queue has taken a publish that has no record there. Once its letters are kept, the next node that leads is not to take it again.
    pub(super) fn note_died_in(&mut self, queue: QueueId, origin: PublishOrigin, arrival: Arrival) {
        if let (PublishOrigin::Channel { channel, .. }, Arrival::Waits(number)) = (origin, arrival)
            && channel.connection.is_relayed()
        {
            self.letters.open.get_mut(&number).expect("it is waited for").died_in.push(queue);
        }
    }

    /// A message came for a queue that is deleted, which counts as taken, but not before that is durable: a crash may
    /// bring the queue back. The number under which that is waited for.
    pub(super) fn came_too_late(&mut self, arrival: &mut Arrival) -> u64 {
        let number = arrival.number(&mut self.letters);
        self.letters.add(number, 1);
        self.output.submission.held.add_letter(self.index, number);
        number
    }

    /// All is known of a message that died as it came: this is owed when its letters are in their queues.
    pub(super) fn owe(&mut self, number: u64, owed: Option<Owed>, now: Timestamp, topology: &Topology) {
        self.letters.open.get_mut(&number).expect("it is waited for").owed = owed;
        self.letter_kept(number, now, topology);
    }

    /// A letter is in its queues, and will be durable with this turn's batch.
    pub(super) fn keep_letter(&mut self, ticket: Option<Ticket>, now: Timestamp, topology: &Topology) {
        match ticket {
            None => {}
            Some(ticket) if ticket.shard() == self.index => self.letter_kept(ticket.number(), now, topology),
            Some(ticket) => self.output.submission.held.add_letter(ticket.shard(), ticket.number()),
        }
    }

    /// A letter is in its queues for good: whatever this shard has for the log from here on comes after it.
    pub(super) fn letter_kept(&mut self, number: u64, now: Timestamp, topology: &Topology) {
        let Some(Open { owed: Some(owed), refused_by, died_in, .. }) = self.letters.kept(number) else { return };
        match owed {
            Owed::Record(queue, index) => self.died_for_good(queue, (index, refused_by), now, topology),
            Owed::Confirm(channel, sequence, verdict) => {
                died_in.into_iter().for_each(|queue| origins::note(&mut self.output.origins, channel, queue, sequence));
                self.confirm_durably(channel, sequence, verdict);
            }
            Owed::Letter(ticket) => {
                refused_by.into_iter().for_each(|queue| self.refuse_letter(Some(ticket), queue));
                self.keep_letter(Some(ticket), now, topology);
            }
            Owed::Join(join, rejection) => self.followed(join, rejection),
            Owed::Move(outbox, record) => {
                record.into_iter().for_each(|record| self.end_moved(record));
                self.tell_mover(&outbox);
            }
        }
    }

    /// A queue is full, or deleted, and does not take a letter. Whoever sent it hears of that before the letter counts as kept.
    pub(super) fn refuse_letter(&mut self, ticket: Option<Ticket>, queue: QueueId) {
        match ticket {
            None => {}
            Some(ticket) if ticket.shard() == self.index => self.letter_refused(ticket.number(), queue),
            Some(ticket) => self.output.submission.held.refused.push((ticket.shard(), ticket.number(), queue)),
        }
    }

    pub(super) fn letter_refused(&mut self, number: u64, queue: QueueId) {
        let open = self.letters.open.get_mut(&number).expect("a letter is refused before it is kept");
        open.refused_by.push(queue);
    }

    /// What was refused of this queue's letters matters no more.
    pub(super) fn forget_refused(&mut self, queue: QueueId) {
        let all = (queue, MessageIndex(0))..=(queue, MessageIndex(u64::MAX));
        let gone: Vec<_> = self.letters.refused.range(all).map(|(letter, _)| *letter).collect();
        gone.iter().for_each(|letter| _ = self.letters.refused.remove(letter));
    }

    fn died_for_good(
        &mut self,
        queue: QueueId,
        (index, refused_by): (MessageIndex, Vec<QueueId>),
        now: Timestamp,
        topology: &Topology,
    ) {
        let owned = self.queues.get_mut(&queue).expect("a queue stays until nothing in it is dying");
        if refused_by.is_empty() {
            owned.machine.letters_kept(index);
        } else if owned.letters_refused(now, index, &refused_by) {
            self.letters.note_refused((queue, index), refused_by);
        }
        self.end_dying(queue, now, topology);
    }

    /// There is one thing less that the end of a queue would have to wait for.
    pub(super) fn end_dying(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        let owned = self.queues.get_mut(&queue).expect("a queue stays until nothing in it is dying");
        owned.dying = owned.dying.checked_sub(1).expect("a message that died for good was dying");
        let leaving = if owned.dying == 0 { owned.leaving.take() } else { None };
        let definition = Arc::clone(&owned.definition);
        self.dirty.push(queue);
        if let Some(Leaving { user, answer, effects }) = leaving.map(|leaving| *leaving) {
            if let Some((reply, ask)) = answer {
                self.reply(&definition, reply, ask);
            }
            let others = mem::replace(&mut self.effects, effects);
            self.after(queue, now, topology);
            self.effects = others;
            self.remove(queue, user);
        }
    }
}
