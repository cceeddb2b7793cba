//! A shard's turn: what is due, then what came and what the shard made itself, up to a bound; and the credit that returns
//! when all of it is done.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::model::ids::Timestamp;
use crate::model::request::{Event, Internal};
use crate::queue::Command;

use super::super::envelope::Envelope;
use super::super::link::{Link, LinkGate};
use super::super::outbox::Spent;
use super::super::topology::Topology;
use super::joins::Join;
use super::unrouted::Source;
use super::{Shard, Turns};

/// Envelopes handled in one turn, a message for many queues counting once for each; the rest waits for the next.
const TURN_MAX: usize = 16 * 1024;
/// Bytes for the log after which a turn ends, so that no batch takes long to write.
const TURN_LOG_BYTES: usize = 1024 * 1024;

/// Consumers of a connection that are all asked again for each acknowledgement below a channel-wide prefetch. More are asked once a turn,
/// and so many of one queue before a message comes to it.
pub(super) const RESUMED_AT_ONCE_MAX: usize = 64;

/// Shards that credit follows letters through. Letters of letters come back to a shard seldom, and what others send there
/// meanwhile is not to keep credit away for ever.
const PASSED_MAX: u8 = 8;

/// Envelopes that shards made themselves and that are not handled, in all shards, above which nothing more expires, and what is
/// rejected waits.
const OWN_MAX: i64 = 4096;

/// Milliseconds that what is to expire waits until it is looked at again, while others are behind with what was made before.
const EXPIRY_PAUSE_MS: u64 = 2;

impl Shard {
    /// Handles the inbox, up to a bound, and whatever time is due.
    pub(in crate::broker) fn turn(&mut self, now: Timestamp, topology: &Topology) {
        (self.work, self.holds_verdicts) = (0, false);
        self.output.at = now;
        self.common.known.take_if(|known| known.until <= now);
        self.turns = Turns { current: self.turns.current + 1, durable: self.durable.load(Ordering::Acquire) };
        let routed = self.route_waiting(now, topology);
        self.expire(now, topology);
        while !self.has_done_enough() {
            let Some(envelope) = self.next() else { break };
            self.work += 1;
            self.handle(envelope, now, topology);
            if !self.resumed.is_empty() {
                self.resume_limited(RESUMED_AT_ONCE_MAX, now, topology);
            }
        }
        self.resumed.extend(mem::take(&mut self.postponed));
        self.resume_limited(usize::MAX, now, topology);
        self.end_streams(now, topology);
        self.work += routed + self.unrouted.spent;
        self.sent_in_turn = 0;
        if self.own_change != 0 {
            self.common.credit_pool.change_own(mem::take(&mut self.own_change));
        }
        self.rejoin_returned();
        self.end_turn(now);
        self.page_out();
        self.hand_out();
        self.cut_short = (self.cut_short || !self.batch.is_empty()) && self.has_work();
        self.shrink();
        self.last_logged = None;
        mem::swap(&mut self.output.submission.batch, &mut self.batch);
    }

    /// One command can be about a million messages. The room for that is not to keep a memory alarm going.
    fn shrink(&mut self) {
        self.effects.shrink_to(TURN_MAX);
        self.settled.shrink_to(TURN_MAX);
        self.ranges.shrink_to(TURN_MAX);
        self.memos.shrink_to(TURN_MAX);
        if self.letters.is_empty() {
            self.letters.open.shrink_to(TURN_MAX);
        }
        if self.own.is_empty() {
            self.own.shrink_to(2 * TURN_MAX);
        }
    }

    /// What is handled next: first half a turn of what the shard made itself, then what came.
    fn next(&mut self) -> Option<Envelope> {
        if let Some(unfinished) = self.unfinished.pop_front() {
            return Some(unfinished);
        }
        let is_their_turn = self.work >= TURN_MAX / 2 || self.logged_bytes() > TURN_LOG_BYTES / 2;
        if is_their_turn {
            self.next_of_inbox().or_else(|| self.next_own())
        } else {
            self.next_own().or_else(|| self.next_of_inbox())
        }
    }

    fn next_of_inbox(&mut self) -> Option<Envelope> {
        self.unrouted.source = Source::Inbox;
        self.inbox.pop_front()
    }

    fn next_own(&mut self) -> Option<Envelope> {
        let own = self.own.pop_front()?;
        self.unrouted.source = Source::Own;
        self.own_change -= 1;
        Some(own)
    }

    /// Whether the rest is for the next turn.
    pub(super) fn has_done_enough(&self) -> bool {
        self.has_worked_enough() || self.logged_bytes() > TURN_LOG_BYTES
    }

    /// Bytes that the turn has for the log.
    fn logged_bytes(&self) -> usize {
        self.batch.length() + self.arriving
    }

    /// The same, however much there is for the log.
    pub(super) fn has_worked_enough(&self) -> bool {
        self.work >= TURN_MAX
    }

    fn handle(&mut self, envelope: Envelope, now: Timestamp, topology: &Topology) {
        match envelope {
            Envelope::Enqueue { queue, publish, ticket } => self.enqueue(queue, publish, ticket, now, topology),
            Envelope::Run(run) => self.run(run, now, topology),
            Envelope::FanOut(fan_out) => self.fan_out(fan_out, now, topology),
            Envelope::Command { queue, command, ask } => {
                ask.as_ref().inspect(|asker| self.sweep_holdings(asker.channel.connection));
                self.command(queue, command, ask, now, topology);
            }
            Envelope::Create { queue, ask } => self.created(&queue, ask),
            Envelope::Attach { connection, outbox, record } => {
                self.reconnected(connection, now, topology);
                let mut link = Link::new(outbox, record);
                link.holdings = self.claimed.remove(&connection).unwrap_or_default();
                self.links.insert(connection, link);
            }
            Envelope::FromShard(envelopes) => self.own.extend(envelopes),
            Envelope::Taken { outbox, bytes } => self.taken(Spent::new(outbox, bytes)),
            Envelope::Searched { outbox, bytes } => outbox.return_search_credit(bytes),
            Envelope::Followed { spent, passed } => self.follow(spent, passed),
            Envelope::Limit { connection, channel, limit } => {
                self.set_limit(connection, channel, limit);
                self.resume(connection, now, topology);
            }
            Envelope::Resume(connection) => self.resume(connection, now, topology),
            Envelope::CancelConsumer(consumer) => _ = self.cancel(consumer, now, topology),
            Envelope::CancelAutomatic(channel) => self.cancel_automatic(channel, now, topology),
            Envelope::ChannelDown(channel) => self.channel_down(channel, now, topology),
            Envelope::ConnectionDown(connection) => self.connection_down(connection, now, topology),
            Envelope::NodeLost(connection) => self.node_lost(connection, now, topology),
            Envelope::NeverBack(connection) => self.never_back(connection, now, topology),
            Envelope::Gathered => self.gathered(now, topology),
            Envelope::WindDown => self.wind_down(),
            Envelope::Join(channel) => self.tell(channel.connection, Event::Internal(Internal::Joined { channel })),
            Envelope::JoinDurably(channel) => self.join(Join::Channel(channel)),
            Envelope::Barrier(ticket) => self.keep_letter(Some(ticket), now, topology),
            Envelope::Adopt { queue, machine } => self.adopt(queue, *machine),
            Envelope::AdoptStream { queue, machine } => self.adopt_stream(queue, *machine),
            Envelope::Order { connection, queue, order } => self.order(connection, queue, *order, now, topology),
            Envelope::Found { queue, found } => self.found(queue, found),
            Envelope::Load { request, from } => self.pass_load(request, from),
            Envelope::RouteOn { queue, passed } => self.route_on(queue, passed),
            Envelope::Loaded { queue, indexes, entries } => {
                self.output.loaded += 1;
                self.fill_line(queue, &indexes, &entries);
                self.loaded(queue, Command::Loaded { indexes, entries }, now, topology);
            }
            Envelope::RevokeConsumer { consumer, tag } => self.revoke(consumer, tag, now, topology),
            Envelope::LettersKept(numbers) => {
                numbers.into_iter().for_each(|number| self.letter_kept(number, now, topology));
            }
            Envelope::LetterRefused { number, queue } => self.letter_refused(number, queue),
            Envelope::Redefine(queues) => self.redefine(queues, now),
            Envelope::ListConsumers { queues, outbox } => self.list_consumers(&queues, outbox),
            Envelope::ListTracked { queue, outbox } => self.list_tracked(queue, outbox),
            Envelope::ListRecent { queue, from, outbox } => self.list_recent(queue, from, outbox),
            Envelope::Browse { queue, browse, outbox } => self.browse(queue, &browse, outbox),
            Envelope::Lift { queue, lifting } => self.lift(queue, lifting, now, topology),
            Envelope::PutBack { queue, holder, homes } => self.put_back(queue, (holder, homes), now, topology),
            Envelope::Land { landings, moved } => self.land(landings, &moved, now, topology),
            Envelope::Remember { vhost, exchange, publish, length, all_mib } => {
                self.remember((vhost, exchange), publish, length, all_mib)
            }
            Envelope::Replay { vhost, exchange, target } => self.begin_replay(&(vhost, exchange), target),
            Envelope::Replayed(replayed) => self.replay(replayed, now, topology),
            Envelope::Forget { vhost, exchange } => self.forget(&(vhost, exchange)),
        }
    }

    /// What this credit paid for is done here. It returns once that is in the log, since what is on its way there takes
    /// memory; and done in the shards that got letters of it.
    fn taken(&mut self, spent: Spent) {
        if !self.own.is_empty() || self.unrouted.wants_credit() {
            // Behind what came of it.
            let spent = Arc::new(spent);
            self.unrouted.hold_credit(&spent, 0);
            self.forward(self.index, Envelope::Followed { spent, passed: 0 });
        } else if self.has_sent || self.waits_for_log() {
            self.follow(Arc::new(spent), 0);
        }
    }

    fn follow(&mut self, spent: Arc<Spent>, passed: u8) {
        if passed < PASSED_MAX {
            self.unrouted.hold_credit(&spent, passed + 1);
        }
        if mem::take(&mut self.has_sent) {
            for (sent, remote) in self.sent.iter_mut().zip(&mut self.output.remote) {
                if mem::take(sent) && passed < PASSED_MAX {
                    remote.push(Envelope::Followed { spent: Arc::clone(&spent), passed: passed + 1 });
                }
            }
        }
        if self.waits_for_log() {
            self.output.submission.held.credit.push(spent);
        }
    }

    /// Whether something that came of publishes may be on its way to the log, or wait for it.
    fn waits_for_log(&self) -> bool {
        self.logged_bytes() > 0 || self.cut_short || self.holds_verdicts
    }

    /// Whether the shards are behind with what they have made themselves.
    pub(super) fn has_made_too_many(&self) -> bool {
        self.common.credit_pool.own() + self.own_change + self.sent_in_turn >= OWN_MAX
    }

    fn expire(&mut self, now: Timestamp, topology: &Topology) {
        self.expiry_after = Timestamp(0);
        while let Some((at, queue)) = self.alarms.first().copied().filter(|(at, _)| *at <= now) {
            if self.has_done_enough() {
                return;
            }
            // What expires waits in its queue rather than on the way to others, whichever shard they are in. And while those lack their
            // consumers, their limits would drop it.
            let is_resuming = self.common.is_resuming.load(Ordering::Acquire) || !self.gathering.is_empty();
            if is_resuming || self.has_made_too_many() || self.has_too_many_unrouted() {
                self.expiry_after = now.plus(EXPIRY_PAUSE_MS);
                return;
            }
            self.work += 1;
            self.alarms.remove(&(at, queue));
            let Some(owned) = self.queues.get_mut(&queue) else {
                self.tick_stream(queue, now, topology);
                continue;
            };
            owned.alarm = None;
            owned.machine.renew_lease(now.min(Timestamp(self.common.open_since.load(Ordering::Acquire))));
            let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue);
            owned.machine.apply(now, Command::Tick, &mut gate, &mut self.effects);
            let is_waited_for = !owned.waiting.is_empty();
            self.after(queue, now, topology);
            self.end_disconnected(queue, now, topology);
            if is_waited_for {
                self.ask_again(queue, now, topology);
            }
        }
    }
}
