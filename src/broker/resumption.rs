//! The first moments of a node that leads: clients of the other nodes come back, one after the other. Until all have their consumers
//! again queues look less used than they are, so nobody may do anything else: a queue would be deleted for want of consumers, an
//! exclusive one would lose its place, a reply would find nobody.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::log::Batch;
use crate::model::claim::Claims;
use crate::model::entity::Queue;
use crate::model::ids::{ConnectionId, QueueId, Timestamp};
use crate::model::names::VhostName;
use crate::model::request::{Event, Internal};
use crate::queue::{Command, Fifo};

use super::Broker;
use super::envelope::Envelope;
use super::journal::{Held, Submission};
use super::origins::{self, Run, Taken};
use super::outbox::Outbox;
use super::recovery::queues_of;

/// Consumers of one connection for which all others wait. Each may take a round trip, and a client can have hundreds of thousands.
pub(super) const AWAITED_CONSUMERS_MAX: u32 = 4096;
const GIVEN_UP: &str = "another node leads, which has given to others what this connection had";

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Resumption {
    /// Connections that other nodes have, or had, and that have not come back since this one leads.
    awaited: BTreeSet<ConnectionId>,
    /// Those that have, and are not in their vhosts yet: if their node dies now, nobody deletes their exclusive queues.
    entering: BTreeSet<ConnectionId>,
    /// Those of both that were waited for in vain.
    given_up: BTreeSet<ConnectionId>,
    /// Connections whose consumers all others wait for.
    unready: BTreeSet<ConnectionId>,
    /// Whether there are any, for the shards: their timers and deliveries wait as well.
    is_resuming: Arc<AtomicBool>,
    /// Connections and consumers that have come back.
    progress: u64,
    /// Since the last look some have for which all others wait.
    has_advanced: bool,
    /// Answers that let their clients go on; each waits for one.
    held: Vec<(Arc<Outbox>, Event)>,
    unused: Unused,
    /// This broker has begun as after a restart of all nodes, and has removed what was not durable.
    pub(super) has_removed_transient: bool,
}

/// Queues that end for want of consumers, and whose consumers may still come back.
#[derive(Default)]
pub(super) struct Unused {
    /// They end with their last consumer, and had one.
    consumed: BTreeSet<QueueId>,
    /// They expire, and their time does not run yet.
    expiring: Vec<QueueId>,
}

impl Unused {
    /// Of a queue that has just come from the log.
    pub(super) fn note(&mut self, queue: QueueId, machine: &mut Fifo, claims: &Claims) {
        self.consumed.extend(machine.was_consumed().then_some(queue));
        if claims.continues && machine.options().expires_ms.is_some() {
            machine.suspend_lease();
            self.expiring.push(queue);
        }
    }
}

impl Resumption {
    pub(super) fn new(claims: &Claims, unused: Unused, is_resuming: &Arc<AtomicBool>) -> Self {
        let mut new =
            Self { awaited: claims.claimants(), unused, is_resuming: Arc::clone(is_resuming), ..Self::default() };
        new.wait_for(claims.claimants());
        new
    }

    /// Nobody goes on before these have their consumers again.
    pub(super) fn wait_for(&mut self, connections: BTreeSet<ConnectionId>) {
        self.is_resuming.store(!connections.is_empty(), Ordering::Release);
        self.unready = connections;
    }
}

impl Broker {
    /// Lets everybody go on. Queues serve their consumers before they hear of anything new.
    fn release(&self, resumption: &mut Resumption) {
        resumption.unready.clear();
        if resumption.is_resuming.swap(false, Ordering::AcqRel) {
            (0..self.shard_count()).for_each(|shard| self.post(shard, Envelope::Gathered));
        }
        mem::take(&mut resumption.held).into_iter().for_each(|(outbox, event)| outbox.push_one(event));
    }

    /// Tells the next node that leads of this one, and for whom it keeps what they had held before.
    pub(super) fn note_leading(&self, taken: &Taken, now: Timestamp) {
        let (mut batch, term) = (Batch::default(), self.term());
        let mut origins = self.origins.lock();
        origins.begin(&mut batch, term, taken, now);
        batch.set_urgent();
        // Under the lock: the order of its entries is that of their numbers.
        self.submit(Submission { batch, ..Submission::default() });
    }

    /// Tells the next node that leads of clients that are given up, before their exclusive queues end.
    pub(super) fn note_evictions(&self, owners: impl Iterator<Item = ConnectionId>, now: Timestamp) {
        let mut runs = Vec::new();
        owners.filter(|owner| owner.is_relayed()).for_each(|owner| origins::note_evicted(&mut runs, owner));
        self.note_origins(runs, Held::default(), now);
    }

    /// Has the log know of something that no shard has done, before whatever is done from now on. `held` waits for that.
    pub(super) fn note_origins(&self, mut runs: Vec<Run>, held: Held, now: Timestamp) {
        if !runs.is_empty() {
            let (mut origins, mut batch) = (self.origins.lock(), Batch::default());
            origins.append(&mut batch, &mut runs, now);
            self.submit(Submission { batch, held });
        }
    }

    /// Connections that go on here, whose clients hold what this broker thinks they do.
    #[must_use]
    pub fn awaited(&self) -> Vec<ConnectionId> {
        self.resumption.lock().awaited.iter().copied().collect()
    }

    /// A connection goes on here.
    ///
    /// # Errors
    ///
    /// It is too late for what it had: what its client is told.
    pub(super) fn returned(&self, connection: ConnectionId) -> Result<(), &'static str> {
        let mut resumption = self.resumption.lock();
        resumption.progress += 1;
        resumption.has_advanced = true;
        if resumption.awaited.remove(&connection) {
            resumption.entering.insert(connection);
        } else if resumption.has_removed_transient {
            return Err("another node leads, which has begun without the exchanges and queues that were not durable");
        }
        if resumption.given_up.contains(&connection) { Err(GIVEN_UP) } else { Ok(()) }
    }

    /// It is in its vhost again.
    ///
    /// # Errors
    ///
    /// It has become too late since it [returned](Self::returned).
    pub(super) fn entered(&self, connection: ConnectionId) -> Result<(), &'static str> {
        let mut resumption = self.resumption.lock();
        let is_late = resumption.entering.remove(&connection) && resumption.given_up.contains(&connection);
        if is_late { Err(GIVEN_UP) } else { Ok(()) }
    }

    /// A queue that is declared waits for a consumer, as a new one would, although those that it had are gone.
    pub(super) fn declared_again(&self, queue: &Queue) {
        if queue.options.auto_delete {
            self.resumption.lock().unused.consumed.remove(&queue.id);
        }
    }

    /// With this one its connection has so many again.
    pub(super) fn consumer_returned(&self, count: u32) {
        let mut resumption = self.resumption.lock();
        resumption.progress += 1;
        resumption.has_advanced |= count <= AWAITED_CONSUMERS_MAX;
    }

    /// A connection has all its consumers again, or has ended.
    pub(super) fn resumed(&self, connection: ConnectionId) {
        let mut resumption = self.resumption.lock();
        if resumption.unready.remove(&connection) && resumption.unready.is_empty() {
            self.release(&mut resumption);
        }
    }

    /// The event, if nobody's consumers are waited for; otherwise the outbox gets it when that is so.
    pub(super) fn once_resumed(&self, outbox: &Arc<Outbox>, event: Event) -> Option<Event> {
        let mut resumption = self.resumption.lock();
        if resumption.unready.is_empty() {
            return Some(event);
        }
        resumption.held.push((Arc::clone(outbox), event));
        None
    }

    /// Waits until nobody's consumers are waited for.
    pub async fn wait_until_resumed(&self) {
        let outbox = Arc::new(Outbox::new(0, 0));
        if self.once_resumed(&outbox, Event::Internal(Internal::Durable)).is_none() {
            outbox.changed().await;
        }
    }

    /// Lets everybody go on if nobody has come back since the last call: some never do. Whether they wait on.
    pub fn look_at_resumption(&self) -> bool {
        let mut resumption = self.resumption.lock();
        if !mem::take(&mut resumption.has_advanced) {
            self.release(&mut resumption);
        }
        !resumption.unready.is_empty()
    }

    /// Lets everybody go on, although some may still come back.
    pub fn hold_up_no_more(&self) {
        self.release(&mut self.resumption.lock());
    }

    /// How many connections and consumers have come back.
    #[must_use]
    pub fn resumption_progress(&self) -> u64 {
        self.resumption.lock().progress
    }

    /// Those of a connection that has not said again which vhost is its own.
    pub(super) fn exclusive_queues_anywhere(&self, connection: ConnectionId) -> Vec<Arc<Queue>> {
        let metadata = self.metadata.lock();
        let vhosts: Vec<VhostName> = metadata.topology().vhosts.keys().cloned().collect();
        vhosts.iter().flat_map(|vhost| metadata.exclusive_queues(vhost, connection)).collect()
    }

    /// Connections that have not come back by now do not: what they hold is for others, and what they alone used is deleted.
    pub fn await_no_more(&self, now: Timestamp) {
        let mut resumption = self.resumption.lock();
        self.release(&mut resumption);
        let command = |queue, command| self.post(self.shard_of(queue), Envelope::Command { queue, command, ask: None });
        let (gone, unused) = (mem::take(&mut resumption.awaited), mem::take(&mut resumption.unused));
        let owners = &gone | &resumption.entering;
        resumption.given_up.extend(&owners);
        // Under the lock: a declaration either saves the queue, or comes behind its end.
        for queue in unused.consumed {
            command(queue, Command::Delete { if_unused: true, if_empty: false });
        }
        drop(resumption);
        if !gone.is_empty() {
            // In the log before anything of theirs goes to others.
            self.note_leading(&Taken::default(), now);
        }
        unused.expiring.into_iter().for_each(|queue| command(queue, Command::Touch));
        let mut ownerless = queues_of(&self.topology.load());
        ownerless.retain(|queue| queue.exclusive.is_some_and(|owner| owners.contains(&owner)));
        self.note_evictions(ownerless.iter().filter_map(|queue| queue.exclusive), now);
        for queue in ownerless {
            command(queue.id, Command::Delete { if_unused: false, if_empty: false });
        }
        for connection in gone {
            (0..self.shard_count()).for_each(|shard| self.post(shard, Envelope::NeverBack(connection)));
        }
        self.finish_turns(now);
    }
}
