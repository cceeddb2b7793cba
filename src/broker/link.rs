//! A connection as a shard sees it: where its events go, how much it can take, and who waits for that to change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};

use crate::model::hash::IdMap;
use crate::model::ids::{ConnectionId, ConsumerId, QueueId};
use crate::model::narrow::narrow;
use crate::model::request::Event;
use crate::model::statistics::ConnectionRecord;
use crate::queue::{AckMode, Gate};

use super::holdings::Holdings;
use super::outbox::Outbox;
use super::shard::Turns;

/// A channel-wide prefetch limit (`basic.qos global=true`), shared by the shards its consumers are in.
#[derive(Debug)]
pub(super) struct ChannelLimit {
    limit: AtomicU32,
    unacked: AtomicI64,
}

impl ChannelLimit {
    pub(super) fn new(limit: u16) -> Self {
        Self { limit: AtomicU32::new(limit.into()), unacked: AtomicI64::new(0) }
    }

    pub(super) fn set(&self, limit: u16) {
        self.limit.store(limit.into(), Ordering::Release);
    }

    /// Deliveries of the channel that may be unacknowledged; 0 is no limit.
    pub(super) fn get(&self) -> u16 {
        u16::try_from(self.limit.load(Ordering::Acquire)).expect("it is set in 16 bits")
    }

    fn admits(&self) -> bool {
        let limit = i64::from(self.limit.load(Ordering::Acquire));
        limit == 0 || self.unacked.load(Ordering::Acquire) < limit
    }
}

/// Limits by channel number.
type Limits = BTreeMap<u16, Arc<ChannelLimit>>;

#[derive(Debug)]
pub(super) struct Link {
    pub(super) outbox: Arc<Outbox>,
    /// Under which listings show the connection.
    pub(super) record: Arc<ConnectionRecord>,
    /// Events of this turn.
    pub(super) events: Vec<Event>,
    /// Events of this turn that wait for the log.
    pub(super) held: Vec<Event>,
    /// The last turn of which it has events that are in their order and wait for the log: until that is durable whatever it is
    /// told does, so that the order stays.
    waits_for: u64,
    pub(super) holdings: Holdings,
    /// The number of its last one, unless the letters of that are known to have arrived.
    pub(super) last_rejection: Option<u64>,
    /// Its consumers, and the queue each is on.
    pub(super) consumers: IdMap<ConsumerId, QueueId>,
    /// Queues whose consumers the gate refused.
    pub(super) refused: BTreeSet<QueueId>,
    limits: Limits,
    /// Bytes of delivery credit that are spent, and that the outbox does not know of yet.
    unbooked: usize,
    /// Deliveries of streams that it has not settled.
    pub(super) read: usize,
}

impl Link {
    /// Bytes of delivery credit that are booked together: by so much each further shard can overdraw it.
    const BOOKING: usize = 8 * 1024;

    pub(super) fn new(outbox: Arc<Outbox>, record: Arc<ConnectionRecord>) -> Self {
        Self {
            outbox,
            record,
            events: Vec::new(),
            held: Vec::new(),
            waits_for: 0,
            holdings: Holdings::default(),
            last_rejection: None,
            consumers: IdMap::default(),
            refused: BTreeSet::new(),
            limits: Limits::new(),
            unbooked: 0,
            read: 0,
        }
    }

    /// Where the next event that need not wait goes.
    #[inline]
    pub(super) fn next_events(&mut self, turns: Turns) -> &mut Vec<Event> {
        if self.waits_for <= turns.durable {
            return &mut self.events;
        }
        self.waits_for = turns.current;
        &mut self.held
    }

    /// Where the next event goes that waits for the log, and that nothing may overtake.
    pub(super) fn next_held(&mut self, turns: Turns) -> &mut Vec<Event> {
        if self.waits_for < turns.current {
            // What came before it in this turn would come after it otherwise.
            self.held.append(&mut self.events);
            self.waits_for = turns.current;
        }
        &mut self.held
    }

    pub(super) fn set_limit(&mut self, channel: u16, limit: Option<Arc<ChannelLimit>>) {
        match limit {
            Some(limit) => self.limits.insert(channel, limit),
            None => self.limits.remove(&channel),
        };
    }

    pub(super) fn has_limit(&self, channel: u16) -> bool {
        self.limits.get(&channel).is_some_and(|limit| limit.get() > 0)
    }

    /// Tells the outbox what was spent. That comes before the connection has the deliveries, whose credit it returns.
    pub(super) fn book(&mut self) {
        if self.unbooked > 0 {
            self.outbox.spend_delivery_credit(std::mem::take(&mut self.unbooked));
        }
    }

    fn has_credit(&mut self) -> bool {
        if self.outbox.has_delivery_credit_beyond(self.unbooked) {
            return true;
        }
        self.book();
        self.outbox.admits_delivery()
    }

    pub(super) fn refuse(&mut self, queue: QueueId) -> bool {
        self.refused.insert(queue);
        false
    }
}

/// The gate of one queue while a command is applied to it.
pub(super) struct LinkGate<'a> {
    pub(super) links: &'a mut IdMap<ConnectionId, Link>,
    pub(super) queue: QueueId,
    /// Connections whose channel-wide limits have room again.
    pub(super) resumed: &'a mut Vec<ConnectionId>,
}

impl<'a> LinkGate<'a> {
    pub(super) fn new(
        links: &'a mut IdMap<ConnectionId, Link>,
        resumed: &'a mut Vec<ConnectionId>,
        queue: QueueId,
    ) -> Self {
        Self { links, queue, resumed }
    }
}

impl Gate for LinkGate<'_> {
    fn admits(&mut self, consumer: ConsumerId) -> bool {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return false };
        if !link.has_credit() {
            return link.refuse(self.queue);
        }
        if !link.limits.is_empty() && link.limits.get(&consumer.channel).is_some_and(|limit| !limit.admits()) {
            return link.refuse(self.queue);
        }
        true
    }

    fn sends_receipts(&self, consumer: ConsumerId) -> bool {
        self.links.get(&consumer.connection).is_some_and(|link| link.outbox.relay().sends_receipts)
    }

    fn spend(&mut self, consumer: ConsumerId, cost: usize, mode: AckMode) {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return };
        link.unbooked += cost;
        if link.unbooked >= Link::BOOKING {
            link.book();
        }
        if mode == AckMode::Manual
            && !link.limits.is_empty()
            && let Some(limit) = link.limits.get(&consumer.channel)
        {
            limit.unacked.fetch_add(1, Ordering::AcqRel);
        }
    }

    fn settled(&mut self, consumer: ConsumerId, count: usize) {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return };
        if link.limits.is_empty() {
            return;
        }
        if let Some(limit) = link.limits.get(&consumer.channel) {
            let count: i64 = narrow(count, "as many as there are deliveries in memory");
            let before = limit.unacked.fetch_sub(count, Ordering::AcqRel);
            // Deliveries from before the limit was set are not in the count.
            if before < count {
                limit.unacked.fetch_max(0, Ordering::AcqRel);
            }
            if self.resumed.last() != Some(&consumer.connection) {
                self.resumed.push(consumer.connection);
            }
        }
    }
}
