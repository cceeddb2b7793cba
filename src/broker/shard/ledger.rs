//! What the log has to know of a queue, and what waits for that.

use std::sync::Arc;

use crate::log::{Head, LogId, Range};
use crate::model::ids::{ChannelRef, QueueId, Timestamp};
use crate::model::message::Message;
use crate::model::narrow::narrow;
use crate::queue::{Command, DeathHistory, Publish, PublishOrigin, Reach, Reply, Verdict};

use super::super::link::LinkGate;
use super::super::memos;
use super::super::origins;
use super::super::stored;
use super::effects::{join_confirm, touch};
use super::{OwnedQueue, Shard, Turns, note_held, numbers};

/// Memory of a queue's messages above which those that would have no record may get one, so that they can leave it; with a
/// small budget, or with many queues that share it, less.
const RECORDING_MIN: u64 = 1024 * 1024;
/// Part of a queue's even share of the memory budget from which on it may be one of those that fill it.
const SHARE_DIVISOR: u64 = 8;

/// What became of a publish: that says what its confirm waits for.
#[derive(Clone, Copy)]
pub(super) enum Put {
    /// Its record outlives the broker, so the confirm waits for it.
    Durably,
    Otherwise,
    /// The queue was deleted meanwhile, which counts as taken.
    Nowhere,
    /// There was no room for it.
    Refused,
    /// The same, and it is a dead letter; whether it would have had a record.
    Overflowed {
        durably: bool,
    },
    /// It would have had a record, but left before: a consumer has it, or it is a dead letter.
    Died,
    /// The queue has got it before another node led, and its client does not know that.
    Known,
}

impl Shard {
    /// Has the queue's machine take a message, and adds its record to the turn's batch. What comes of it is left in the
    /// effects, for `after`.
    #[inline(always)]
    pub(super) fn put(&mut self, queue: QueueId, mut publish: Publish, now: Timestamp) -> Put {
        let Some(owned) = self.queues.get_mut(&queue) else { return self.put_into_stream(queue, publish) };
        self.unrouted.note_arrival(queue);
        let origin = publish.origin;
        if let Some(publishers) = &owned.publishers
            && let Some(channel) = origin.channel().filter(|channel| !publishers.is_last(*channel))
        {
            self.publishing.note(channel, owned);
        }
        if self.common.promotes(origin) {
            publish.message.promote();
        }
        let mut durably = owned.machine.is_logged(&publish.message);
        // What the log does not keep was in the queue if a later publish was. It is gone like all of its kind, and would come out of order.
        if let PublishOrigin::Channel { channel, sequence } = origin
            && let Some(known) = &self.common.known
            && (known.has(channel, queue, sequence) || !durably && known.has_later(channel, queue, sequence))
        {
            return Put::Known;
        }
        if self.held > self.memory_budget && !owned.recording {
            // Many queues with little in each are much, too.
            owned.recording = true;
            owned.machine.record_all(true);
        }
        if owned.recording && self.common.is_shared && !durably {
            // A transient record would be dropped by each node at its own start, and found by those that come to lead without one.
            publish.message.promote();
            durably = true;
        }
        let logged = (durably || owned.recording).then(|| (publish.message.clone(), publish.deaths.clone()));
        let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue);
        let reply = match owned.leaving {
            None => owned.machine.apply(now, Command::Enqueue(publish), &mut gate, &mut self.effects),
            // It must not wait for the queue's end, which waits for dead letters: it may be one of them.
            Some(_) => owned.machine.enqueue_late(now, &publish),
        };
        if let Reply::Kept { index, expires } = reply
            && let Some((message, deaths)) = logged
        {
            let head = Head {
                log: LogId(queue.0),
                index: index.0,
                time: now.0,
                deadline: expires.map_or(u64::MAX, |at| at.0),
                cost: narrow(message.body_length(), "max_message_size is below 4 GiB"),
                class: owned.machine.lane_of(&message),
                transient: !durably,
                of_stream: false,
            };
            owned.recorded = true;
            self.output.logged += 1;
            if durably {
                owned.last_record = index.0;
            }
            self.append(&head, message, deaths);
            if durably {
                if let PublishOrigin::Channel { channel, sequence } = origin
                    && channel.connection.is_relayed()
                {
                    origins::note(&mut self.output.origins, channel, queue, sequence);
                }
                return Put::Durably;
            }
        }
        match reply {
            Reply::Full => Put::Refused,
            Reply::Overflowed => Put::Overflowed { durably },
            _ if durably => Put::Died,
            _ => Put::Otherwise,
        }
    }

    /// Adds the record of a message to the turn's batch; a body that several queues got one after the other is there once.
    pub(super) fn append(&mut self, head: &Head, message: Message, deaths: Option<Arc<DeathHistory>>) {
        let same_deaths = |other: &Option<Arc<DeathHistory>>| match (other, &deaths) {
            (None, None) => true,
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            _ => false,
        };
        // A queue that has not promoted it keeps all its messages, and is none the worse for the mark: so the body is there twice at most,
        // however the two kinds follow each other.
        let is_same = |last: &Message| last.is_same(&message) && (last.is_promoted() || !message.is_promoted());
        let shared = matches!(&self.last_logged, Some((last, of_last)) if is_same(last) && same_deaths(of_last));
        if !shared || !self.batch.append_again(head) {
            stored::append(&mut self.batch, head, &message, deaths.as_deref());
            self.last_logged = Some((message, deaths));
        }
        if !head.transient {
            // Nobody may wait for it to be durable, but it is not to wait for long either.
            self.batch.set_urgent();
        }
    }

    /// Tells whoever waits for a publish, once the turn's batch is durable.
    pub(super) fn hold_confirm(&mut self, origin: PublishOrigin, verdict: Verdict) {
        if let PublishOrigin::Channel { channel, sequence } = origin {
            self.confirm_durably(channel, sequence, verdict);
        }
    }

    /// Adds a verdict to the connection's events that wait for the log.
    pub(super) fn confirm_durably(&mut self, channel: ChannelRef, sequence: u64, verdict: Verdict) {
        if let Some(link) = self.links.get_mut(&channel.connection) {
            touch(&mut self.touched, link, channel.connection);
            join_confirm(&mut link.held, channel, sequence, verdict);
            self.holds_verdicts = true;
        }
    }

    /// Tells whoever waits for a publish.
    pub(super) fn confirm_origin(&mut self, origin: PublishOrigin, verdict: Verdict) {
        if let PublishOrigin::Channel { channel, sequence } = origin {
            self.confirm(channel, sequence, verdict);
        }
    }

    /// Has the log told exactly what was delivered, so that the next node that leads calls nothing else redelivered.
    pub(super) fn wind_down(&mut self) {
        let is_ahead = |owned: &OwnedQueue| {
            owned.marks.as_ref().is_some_and(|marks| marks.are_ahead_of(owned.machine.delivered_through()))
        };
        let mut ahead: Vec<QueueId> =
            self.queues.iter().filter(|(_, owned)| is_ahead(owned)).map(|(id, _)| *id).collect();
        ahead.sort_unstable();
        self.dirty.append(&mut ahead);
    }

    /// Looks at the queues that were worked on: what the log has to know, what they hold, and their earliest deadline. A
    /// deadline that moved later is left: the early alarm finds nothing due and sets the right one.
    pub(super) fn end_turn(&mut self, now: Timestamp) {
        let share = self.memory_budget / SHARE_DIVISOR / (self.queues.len() as u64).max(1);
        let recording_min = RECORDING_MIN.min(self.memory_budget / 32).min(share);
        let winds_down = self.common.winds_down();
        for queue in self.dirty.drain(..) {
            let Some(owned) = self.queues.get_mut(&queue) else { continue };
            if owned.turn == self.turns.current {
                continue;
            }
            owned.turn = self.turns.current;
            if owned.recorded {
                owned.machine.take_settled(&mut self.settled);
                self.ranges.extend(self.settled.drain(..).map(|range| Range { first: range.first, last: range.last }));
                self.batch.settle(LogId(queue.0), &self.ranges);
                self.ranges.clear();
                owned.machine.take_memos(&mut self.memos, &mut self.settled);
                owned.has_memos |= !self.memos.is_empty();
                for (number, memo) in self.memos.drain(..) {
                    memos::append(&mut self.batch, queue, number, &memo);
                }
                self.ranges.extend(self.settled.drain(..).map(|range| Range { first: range.first, last: range.last }));
                self.batch.settle(memos::log_of(queue), &self.ranges);
                self.ranges.clear();
                if let Some(mark) = delivery_mark(owned, winds_down, now, self.turns) {
                    self.batch.delivered(LogId(queue.0), mark);
                    if owned.marks.is_some() {
                        // Deliveries wait for it, or will soon.
                        self.batch.set_urgent();
                    }
                }
            }
            let held = owned.machine.memory();
            note_held(&mut self.held, owned.held, held);
            owned.held = held;
            self.shedding.note(owned);
            self.heads.note(owned);
            if owned.machine.has_parked() {
                self.pageable.insert(queue);
            }
            if owned.machine.is_abandoned() {
                self.abandoned.insert(queue);
            }
            let rationed = self.common.unacked.ration(owned, &self.links, now);
            numbers::publish(owned, now);
            self.common.stirred.set(queue);
            let is_deep = self.held > self.memory_budget / 2 && held > recording_min || self.held > self.memory_budget;
            owned.machine.reach(if self.is_narrow { Reach::Head } else { Reach::Window });
            if owned.recording != is_deep && (is_deep || owned.machine.counts().ready == 0) {
                owned.recording = is_deep;
                owned.machine.record_all(is_deep);
            }
            let disconnected = owned.disconnected.iter().map(|(until, _)| *until);
            let reached = (owned.last_record, owned.machine.delivered_through());
            let stale = owned.marks.as_ref().and_then(|marks| marks.deadline(reached));
            let deadlines = disconnected.chain(rationed).chain(stale).chain(owned.machine.next_deadline());
            let Some(next) = deadlines.min() else { continue };
            if owned.alarm.is_none_or(|alarm| next < alarm) {
                if let Some(alarm) = owned.alarm {
                    self.alarms.remove(&(alarm, queue));
                }
                owned.alarm = Some(next);
                self.alarms.insert((next, queue));
            }
        }
    }
}

/// The mark that the log is to have of what was delivered; none when the one it has will do.
#[inline]
fn delivery_mark(owned: &mut OwnedQueue, winds_down: bool, now: Timestamp, turns: Turns) -> Option<u64> {
    let delivered = owned.machine.delivered_through();
    if let Some(marks) = &mut owned.marks {
        // The log takes no mark before it has had a record.
        if owned.last_record == 0 {
            return None;
        }
        let is_read = owned.machine.has_consumers() && !winds_down;
        return marks.end_turn((owned.last_record, delivered), is_read, now, turns);
    }
    let is_new = delivered > owned.marked && owned.marked < owned.last_record;
    is_new.then(|| {
        owned.marked = delivered;
        delivered
    })
}
