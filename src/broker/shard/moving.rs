//! The two ends of a move: taking messages out of one queue, and giving them to others.
//!
//! Where messages land their records, and the death of the old ones, are in one batch of the log, which is there as a whole or
//! not at all. So whenever the broker ends, a message is in its old queue or in its new ones. This is the one case in which a
//! shard writes to the log of a queue that is not its own; it says of a record that was there before that it is dead, which the
//! queue's own shard says once more when it hears of it.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::log::{LogId, Range};
use crate::model::browse::Home;
use crate::model::entity::Overflow;
use crate::model::ids::{ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::request::{Event, Internal};
use crate::queue::{Command, Lifted, Publish, PublishOrigin};

use super::super::envelope::Arrival;
use super::super::link::LinkGate;
use super::super::moving::{Chosen, Fate, Held, Landing, Move};
use super::super::outbox::Outbox;
use super::super::topology::Topology;
use super::Shard;
use super::ledger::Put;
use super::tickets::{Owed, Waits};

/// Messages that are being taken out of a queue. Whoever waits for them is told when this is dropped.
#[derive(Debug)]
pub(in crate::broker) struct Lifting {
    pub(in crate::broker) wanted: Vec<Chosen>,
    pub(in crate::broker) moved: Arc<Move>,
}

impl Drop for Lifting {
    fn drop(&mut self) {
        self.moved.outbox.push_one(Event::Internal(Internal::Durable));
    }
}

/// What waits for a part of the log.
#[derive(Debug)]
pub(super) enum Moving {
    Out(Lifting),
    Back(ConsumerId, Vec<Home>),
}

impl Shard {
    /// Takes messages out of a queue; those that are in the log only a little later.
    pub(super) fn lift(&mut self, queue: QueueId, mut lifting: Lifting, now: Timestamp, topology: &Topology) {
        let Some(owned) = self.queues.get_mut(&queue).filter(|owned| owned.leaving.is_none()) else { return };
        let mut lifted = Vec::new();
        lifting.wanted.retain(|chosen| {
            match owned.machine.lift(now, lifting.moved.holder, chosen.home, &mut self.effects) {
                Lifted::Message { message, deaths, has_record } => {
                    lifted.push(Held { chosen: chosen.clone(), message, deaths, has_record });
                    false
                }
                Lifted::Later => true,
                Lifted::Gone => false,
            }
        });
        self.work += lifted.len();
        lifting.moved.lifted.lock().append(&mut lifted);
        if !lifting.wanted.is_empty() {
            owned.moving.push(Moving::Out(lifting));
        }
        self.after(queue, now, topology);
    }

    /// Puts messages back to where they were; where others are in the log only, a little later.
    pub(super) fn put_back(
        &mut self,
        queue: QueueId,
        (holder, mut homes): (ConsumerId, Vec<Home>),
        now: Timestamp,
        topology: &Topology,
    ) {
        let Some(owned) = self.queues.get_mut(&queue) else { return };
        self.work += homes.len();
        homes.retain(|home| !owned.machine.put_back(holder, *home, &mut self.effects));
        if !homes.is_empty() {
            owned.moving.push(Moving::Back(holder, homes));
        }
        self.after(queue, now, topology);
        // Somebody may have waited for them.
        self.command(queue, Command::Tick, None, now, topology);
        self.ask_again(queue, now, topology);
    }

    /// Goes on with what had to wait for a part of the log.
    pub(super) fn move_again(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        let waiting = self.queues.get_mut(&queue).map(|owned| mem::take(&mut owned.moving)).unwrap_or_default();
        for moving in waiting {
            match moving {
                Moving::Out(lifting) => self.lift(queue, lifting, now, topology),
                Moving::Back(holder, homes) => self.put_back(queue, (holder, homes), now, topology),
            }
        }
    }

    /// Gives messages to queues of this shard, all in one turn.
    pub(super) fn land(&mut self, landings: Vec<Landing>, moved: &Arc<Move>, now: Timestamp, topology: &Topology) {
        for landing in landings {
            let mut fate = moved.fates.lock().remove(&landing.index).unwrap_or_default();
            let arrival = self.land_one((&landing, &mut fate), now, topology);
            let record =
                (fate.has_arrived() && landing.ends_record).then_some((moved.source, MessageIndex(landing.index)));
            if let Arrival::Waits(number) = arrival {
                moved.awaited.fetch_add(1, Ordering::Relaxed);
                self.owe(number, Some(Owed::Move(Arc::clone(&moved.outbox), record)), now, topology);
            } else if let Some(record) = record {
                self.end_moved(record);
            }
            moved.fates.lock().insert(landing.index, fate);
        }
        self.batch.set_urgent();
        self.tell_mover(&moved.outbox);
    }

    /// Settles the old record of a message. That is not left to whoever moves it, who may be gone by then with the broker.
    pub(super) fn end_moved(&mut self, (source, MessageIndex(index)): (QueueId, MessageIndex)) {
        self.batch.settle(LogId(source.0), &[Range { first: index, last: index }]);
    }

    /// Gives a message to its queues. All that comes of it is in this turn's batch, unless it dies at once: then its letters are waited for.
    fn land_one(&mut self, (landing, fate): (&Landing, &mut Fate), now: Timestamp, topology: &Topology) -> Arrival {
        let mut waits = Waits { arrival: Arrival::None, ticket: None, is_awaited: true };
        for &queue in &landing.queues {
            self.work += 1;
            // What is moved pushes nothing out.
            let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue);
            if let Some(owned) = self.queues.get_mut(&queue)
                && !owned.machine.finds_room_for(now, &landing.message, &mut gate, &mut self.effects)
            {
                fate.is_rejected |= owned.machine.options().overflow != Overflow::DropHead;
                self.after(queue, now, topology);
                continue;
            }
            if self.queues.get(&queue).is_some_and(|owned| owned.leaving.is_some()) {
                continue;
            }
            let (mut message, deaths) = (landing.message.clone(), landing.deaths.clone());
            self.common.vouch_for(&mut message);
            let publish = Publish { message, expiration_ms: None, origin: PublishOrigin::Untracked, deaths };
            match self.put(queue, publish, now) {
                Put::Durably | Put::Otherwise => fate.takers.push(queue),
                Put::Died => {
                    fate.takers.push(queue);
                    self.after_arrival(queue, Some(&mut waits), now, topology);
                    continue;
                }
                Put::Refused | Put::Overflowed { .. } => {}
                // Nobody publishes these again.
                Put::Nowhere | Put::Known => continue,
            }
            self.after(queue, now, topology);
        }
        waits.arrival
    }

    /// Tells whoever moves messages, once everything so far is durable.
    pub(super) fn tell_mover(&mut self, outbox: &Arc<Outbox>) {
        let told = vec![Event::Internal(Internal::Durable)];
        self.output.submission.held.events.push((Arc::clone(outbox), told));
    }
}
