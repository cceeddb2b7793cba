//! Messages that come for queues: alone, in runs, one for many queues, or from a history.

use std::sync::Arc;

use crate::model::ids::{QueueId, Timestamp};
use crate::model::message::Message;
use crate::queue::{DeathHistory, Effect, Publish, PublishOrigin, Verdict};

use super::super::envelope::{Arrival, Envelope, FanOut, Replayed, Run, Ticket};
use super::super::topology::Topology;
use super::Shard;
use super::ledger::Put;
use super::tickets::{Owed, Waits, owed_for};

impl Shard {
    /// Gives a message to a queue; of a dead letter the ticket.
    pub(super) fn enqueue(
        &mut self,
        queue: QueueId,
        publish: Publish,
        ticket: Option<Ticket>,
        now: Timestamp,
        topology: &Topology,
    ) {
        self.resume_postponed_in(queue, now, topology);
        let origin = publish.origin;
        self.refuse_if_deleted(ticket, queue);
        let put = self.put(queue, publish, now);
        self.arrived(queue, (origin, put), ticket, now, topology);
    }

    /// A letter that is to arrive stays in its own queue then: the deleted one may never have had room for it.
    #[inline]
    fn refuse_if_deleted(&mut self, ticket: Option<Ticket>, queue: QueueId) {
        if ticket.is_some()
            && self.queues.get(&queue).is_none_or(|owned| owned.leaving.is_some())
            && !self.streams.contains_key(&queue)
        {
            self.refuse_letter(ticket, queue);
        }
    }

    /// Does what follows from what became of a message.
    fn arrived(
        &mut self,
        queue: QueueId,
        (origin, put): (PublishOrigin, Put),
        ticket: Option<Ticket>,
        now: Timestamp,
        topology: &Topology,
    ) {
        match put {
            Put::Durably => self.hold_confirm(origin, Verdict::Confirmed),
            Put::Otherwise => self.confirm_origin(origin, Verdict::Confirmed),
            Put::Known => return self.hold_confirm(origin, Verdict::Confirmed),
            Put::Refused => {
                self.refuse_letter(ticket, queue);
                self.confirm_origin(origin, Verdict::Rejected);
            }
            Put::Overflowed { durably: false } => self.confirm_origin(origin, Verdict::Rejected),
            Put::Overflowed { durably: true } => {
                return self.died_as_it_came(queue, (origin, Verdict::Rejected), ticket, now, topology);
            }
            Put::Died => return self.died_as_it_came(queue, (origin, Verdict::Confirmed), ticket, now, topology),
            // Persistent or not: quorum queues and streams keep all, and what the queue was is not known any more.
            Put::Nowhere if ticket.is_none() => return self.hold_confirm(origin, Verdict::Confirmed),
            Put::Nowhere => {
                let number = self.came_too_late(&mut Arrival::None);
                return self.owe(number, ticket.map(Owed::Letter), now, topology);
            }
        }
        self.after(queue, now, topology);
        self.keep_letter(ticket, now, topology);
    }

    /// Gives a queue one message after the other until it has all or the turn has done enough. Deliveries are carried out together,
    /// any other effect at once: whether a confirm waits for a dead letter is known only right behind its message.
    pub(super) fn run(&mut self, mut run: Run, now: Timestamp, topology: &Topology) {
        let queue = run.queue;
        self.resume_postponed_in(queue, now, topology);
        while let Some(publish) = run.publishes.pop_front() {
            let (origin, before) = (publish.origin, self.effects.len());
            match (self.put(queue, publish, now), &self.effects[before..]) {
                (Put::Durably, [] | [Effect::Deliver(_)]) => self.hold_confirm(origin, Verdict::Confirmed),
                (Put::Otherwise, [] | [Effect::Deliver(_)]) => self.confirm_origin(origin, Verdict::Confirmed),
                (put, _) => self.arrived(queue, (origin, put), None, now, topology),
            }
            if run.publishes.is_empty() {
                break;
            }
            self.work += 1;
            if self.has_done_enough() {
                self.unfinished.push_front(Envelope::Run(run));
                break;
            }
        }
        self.after(queue, now, topology);
    }

    /// Gives the message to one queue after the other until all have it or the turn has done enough.
    pub(super) fn fan_out(&mut self, mut fan_out: FanOut, now: Timestamp, topology: &Topology) {
        let is_awaited = fan_out.ticket.is_some() || matches!(fan_out.publish.origin, PublishOrigin::Channel { .. });
        while let Some(queue) = fan_out.queues.get(fan_out.done as usize).copied() {
            // While the log has the message already, however large it is, another queue adds next to nothing.
            if self.has_done_enough() && !self.continues(&fan_out.publish) {
                return self.unfinished.push_front(Envelope::FanOut(fan_out));
            }
            self.work += 1;
            fan_out.done += 1;
            self.resume_postponed_in(queue, now, topology);
            self.refuse_if_deleted(fan_out.ticket, queue);
            let put = self.put(queue, fan_out.publish.clone(), now);
            if matches!(put, Put::Nowhere) {
                if is_awaited {
                    self.came_too_late(&mut fan_out.arrival);
                }
                continue;
            }
            if matches!(put, Put::Known) {
                fan_out.logged = true;
                continue;
            }
            if matches!(put, Put::Refused) {
                self.refuse_letter(fan_out.ticket, queue);
            }
            fan_out.logged |= matches!(put, Put::Durably);
            fan_out.rejected |= matches!(put, Put::Refused | Put::Overflowed { .. });
            let mut waits = Waits { arrival: fan_out.arrival, ticket: None, is_awaited };
            self.after_arrival(queue, Some(&mut waits), now, topology);
            fan_out.arrival = waits.arrival;
            if matches!(put, Put::Died) {
                self.note_died_in(queue, fan_out.publish.origin, fan_out.arrival);
            }
        }
        let verdict = if fan_out.rejected { Verdict::Rejected } else { Verdict::Confirmed };
        let origin = fan_out.publish.origin;
        match (fan_out.arrival, origin) {
            (Arrival::Waits(number), _) => {
                self.owe(number, owed_for(fan_out.ticket, origin, verdict), now, topology);
                return;
            }
            (_, PublishOrigin::Channel { channel, sequence }) if fan_out.logged => {
                self.confirm_durably(channel, sequence, verdict);
            }
            (_, origin) => self.confirm_origin(origin, verdict),
        }
        self.keep_letter(fan_out.ticket, now, topology);
    }

    /// Whether the turn may go on with a message although its batch is large: that has the message, which another turn's batch
    /// would have to have once more.
    fn continues(&self, publish: &Publish) -> bool {
        let is_last = |(last, _): &(Message, Option<Arc<DeathHistory>>)| last.is_same(&publish.message);
        !self.has_worked_enough() && self.arriving == 0 && self.last_logged.as_ref().is_some_and(is_last)
    }

    /// Gives a queue what a recent-history exchange remembers, until it has all or the turn has done enough.
    pub(super) fn replay(&mut self, mut replayed: Replayed, now: Timestamp, topology: &Topology) {
        while let Some(publish) = replayed.history.get(replayed.done).cloned() {
            if self.has_done_enough() {
                return self.unfinished.push_front(Envelope::Replayed(replayed));
            }
            self.work += 1;
            replayed.done += 1;
            self.enqueue(replayed.queue, publish, None, now, topology);
        }
    }
}
