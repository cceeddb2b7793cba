//! Moving messages from one queue to others, so that none is lost or there twice, whenever the broker ends.
//!
//! ```text
//! lift: the source's shard holds them ──► land: their queues' shard has their records and the death of the old ones in one
//! batch ──► durable ──► the source's shard lets them go, or puts back what nobody took
//! ```
//!
//! A message for queues of several shards lands in one shard after the other, and its old record dies with the last: if the
//! broker crashes in between it is moved again, and the first queues have it twice. A message that dies as it lands loses its old
//! record when its letters are durable, as any other that dies: a crash in between doubles them. None is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::model::browse::Home;
use crate::model::ids::{ConsumerId, MessageIndex, QueueId};
use crate::model::message::{Envelope as Address, Message};
use crate::model::request::SettleOutcome;
use crate::queue::{Command, DeathHistory};

use super::Broker;
use super::envelope::Envelope;
use super::outbox::Outbox;
use super::shard::Lifting;

/// A message that is to be moved.
#[derive(Clone, Debug)]
pub struct Chosen {
    /// Where a look has found it.
    pub home: Home,
    /// Where it goes.
    pub queues: Vec<QueueId>,
    /// As what it arrives: up to 255 bytes each.
    pub exchange: Vec<u8>,
    pub routing_key: Vec<u8>,
}

/// What came of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// They are in other queues, and have left theirs.
    pub arrived: u64,
    /// Nobody took them, or a queue has rejected them: they are back in their queue.
    pub refused: u64,
    /// Those of them that other queues have taken.
    pub doubled: u64,
    /// Each queue that has taken some, once for each.
    pub takers: Vec<QueueId>,
    /// They had left the queue before.
    pub gone: u64,
}

/// A message that is out of its place.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) chosen: Chosen,
    pub(super) message: Message,
    pub(super) deaths: Option<Arc<DeathHistory>>,
    pub(super) has_record: bool,
}

/// A move under way, as shards see it.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) source: QueueId,
    /// Who holds the messages.
    pub(super) holder: ConsumerId,
    /// Is told when a step is done, and once for each message whose letters had to be waited for.
    pub(super) outbox: Arc<Outbox>,
    /// Messages that died as they landed. Counted before their step is done.
    pub(super) awaited: AtomicUsize,
    pub(super) lifted: Mutex<Vec<Held>>,
    /// By index, of those that have been to a shard.
    pub(super) fates: Mutex<BTreeMap<u64, Fate>>,
}

/// What has become of a message so far.
#[derive(Debug, Default)]
pub(super) struct Fate {
    pub(super) takers: Vec<QueueId>,
    /// By a full queue of which a publisher would have got a nack.
    pub(super) is_rejected: bool,
}

impl Fate {
    /// Whether it is to leave its old queue.
    pub(super) fn has_arrived(&self) -> bool {
        !self.takers.is_empty() && !self.is_rejected
    }
}

/// A message for queues of one shard.
#[derive(Debug)]
pub(super) struct Landing {
    pub(super) index: u64,
    pub(super) queues: Vec<QueueId>,
    pub(super) message: Message,
    pub(super) deaths: Option<Arc<DeathHistory>>,
    /// No other shard gets it after this one, and it has a record. An index without one may be given to another message by the next
    /// leader, which a node that is being filled may have before it reads that the first is settled.
    pub(super) ends_record: bool,
}

/// While it lives, a broker that winds down waits: messages may be in some of their new queues, and still in their old one.
#[derive(Debug)]
pub struct Mover<'a>(&'a AtomicUsize);

impl Drop for Mover<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Broker {
    /// To be held while messages are moved; none while the broker winds down.
    #[must_use]
    pub fn begin_moving(&self) -> Option<Mover<'_>> {
        self.movers.fetch_add(1, Ordering::SeqCst);
        // Dropped, it is counted off again.
        let mover = Mover(&self.movers);
        (!self.winds_down()).then_some(mover)
    }

    /// Whether somebody holds that.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.movers.load(Ordering::SeqCst) > 0
    }

    /// Moves messages, a few hundred at most, in this order, and waits until that is durable.
    pub async fn move_messages(&self, source: QueueId, chosen: Vec<Chosen>) -> Moved {
        let asked = chosen.len() as u64;
        let holder = ConsumerId { connection: self.new_connection_id(), serial: 1, channel: 1 };
        let outbox = Arc::new(Outbox::new(0, 0));
        let (lifted, fates) = (Mutex::default(), Mutex::default());
        let moved = Arc::new(Move { source, holder, outbox, awaited: AtomicUsize::new(0), lifted, fates });
        let home = self.shard_of(source);
        let places: BTreeMap<u64, usize> = chosen.iter().map(|chosen| chosen.home.index).zip(0..).collect();
        let lifting = Lifting { wanted: chosen, moved: Arc::clone(&moved) };
        self.post(home, Envelope::Lift { queue: source, lifting });
        moved.told(1).await;
        let mut lifted = std::mem::take(&mut *moved.lifted.lock());
        // Those that had to be read were lifted last.
        lifted.sort_by_key(|Held { chosen, .. }| places[&chosen.home.index]);
        let mut homes: BTreeMap<u64, Home> =
            lifted.iter().map(|Held { chosen, .. }| (chosen.home.index, chosen.home)).collect();
        let found = homes.len() as u64;
        self.land(&moved, lifted).await;
        let fates = std::mem::take(&mut *moved.fates.lock());
        let arrived: Vec<u64> = fates.iter().filter(|(_, fate)| fate.has_arrived()).map(|(index, _)| *index).collect();
        arrived.iter().for_each(|index| _ = homes.remove(index));
        let (refused, gone) = (homes.len() as u64, asked - found);
        if !arrived.is_empty() {
            let indexes = arrived.iter().copied().map(MessageIndex).collect();
            let command = Command::Settle { consumer: holder, indexes, outcome: SettleOutcome::Ack };
            self.post(home, Envelope::Command { queue: source, command, ask: None });
        }
        if !homes.is_empty() {
            self.post(home, Envelope::PutBack { queue: source, holder, homes: homes.into_values().collect() });
        }
        let doubled = fates.values().filter(|fate| fate.is_rejected && !fate.takers.is_empty()).count() as u64;
        let takers = fates.into_values().flat_map(|fate| fate.takers).collect();
        Moved { arrived: arrived.len() as u64, refused, doubled, takers, gone }
    }

    /// Gives messages to their queues, shard after shard.
    async fn land(&self, moved: &Arc<Move>, lifted: Vec<Held>) {
        let mut ahead: Vec<(Held, BTreeMap<u16, Vec<QueueId>>)> = Vec::new();
        for held in lifted {
            let mut shards: BTreeMap<u16, Vec<QueueId>> = BTreeMap::new();
            for queue in &held.chosen.queues {
                shards.entry(self.shard_of(*queue)).or_default().push(*queue);
            }
            ahead.push((held, shards));
        }
        while !ahead.is_empty() {
            let mut steps: BTreeMap<u16, Vec<Landing>> = BTreeMap::new();
            // Shards to which earlier messages have yet to come. The first of all is never among them.
            let mut awaiting = BTreeSet::new();
            ahead.retain_mut(|(held, shards)| {
                let next = shards.first_entry().filter(|next| !awaiting.contains(next.key()));
                if let Some((shard, queues)) = next.map(|next| next.remove_entry()) {
                    steps.entry(shard).or_default().push(landing(held, queues, shards.is_empty()));
                }
                awaiting.extend(shards.keys().copied());
                !shards.is_empty()
            });
            let count = steps.len();
            for (shard, landings) in steps {
                self.post(shard, Envelope::Land { landings, moved: Arc::clone(moved) });
            }
            moved.told(count).await;
        }
    }
}

/// A message as it arrives.
fn landing(held: &Held, queues: Vec<QueueId>, is_last: bool) -> Landing {
    let Held { chosen, message, deaths, has_record } = held;
    let address = Address { exchange: &chosen.exchange, routing_key: &chosen.routing_key };
    let message = message.rewritten(&mut Vec::new(), address, &message.properties());
    let deaths = deaths.as_ref().map(|deaths| Arc::new(deaths.moved()));
    Landing { index: chosen.home.index, queues, message, deaths, ends_record: is_last && *has_record }
}

impl Move {
    /// Waits until so many steps are done, and what died in them is where it goes.
    async fn told(&self, steps: usize) {
        let (mut told, mut events) = (0, Vec::new());
        while told < steps + self.awaited.load(Ordering::Relaxed) {
            self.outbox.changed().await;
            self.outbox.take(&mut events);
            told += events.len();
            events.clear();
        }
        self.awaited.store(0, Ordering::Relaxed);
    }
}
