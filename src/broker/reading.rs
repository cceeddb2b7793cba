//! The gate of streams. What a queue delivers was in it, and leaves it; a stream delivers the same as often as it is asked to. So its
//! deliveries need bounds of their own.

use crate::model::ids::{ConsumerId, Timestamp};
use crate::queue::{AckMode, Gate};

use super::link::LinkGate;
use super::topology::Topology;

/// Deliveries of a shard's streams that a connection has not settled, at most: its channels take some 50 bytes for each.
const UNSETTLED_MAX: usize = 256 * 1024;
/// Bytes of a message that is not delivered while memory is short.
const LARGE: usize = 1024 * 1024;
const RETRY_MS: u64 = 1000;

/// See the module's documentation.
pub(super) struct ReadingGate<'a> {
    gate: LinkGate<'a>,
    /// A large message was refused.
    has_deferred: bool,
    /// Deliveries may be traced, so they are made here.
    has_tracing: bool,
}

impl<'a> LinkGate<'a> {
    pub(super) fn for_reading(self, topology: &Topology) -> ReadingGate<'a> {
        ReadingGate { gate: self, has_deferred: false, has_tracing: topology.has_tracing }
    }
}

impl ReadingGate<'_> {
    /// When the stream is to try again although nobody tells it to.
    pub(super) fn retry(&self, now: Timestamp) -> Option<Timestamp> {
        self.has_deferred.then(|| now.plus(RETRY_MS))
    }

    /// The bytes above which a message waits for the end of an alarm, if one does.
    pub(super) fn deferred_above(&self) -> Option<u64> {
        self.has_deferred.then_some(LARGE as u64)
    }
}

impl Gate for ReadingGate<'_> {
    fn admits(&mut self, consumer: ConsumerId) -> bool {
        self.gate.admits_reader(consumer)
    }

    fn admits_copy(&mut self, consumer: ConsumerId, cost: usize) -> bool {
        let Some(link) = self.gate.links.get_mut(&consumer.connection) else { return false };
        if link.read >= UNSETTLED_MAX {
            return link.refuse(self.gate.queue);
        }
        let is_deferred = cost > LARGE && link.outbox.is_memory_short();
        self.has_deferred |= is_deferred;
        !is_deferred && self.admits(consumer)
    }

    fn has_replica(&self, consumer: ConsumerId) -> bool {
        !self.has_tracing
            && self.gate.links.get(&consumer.connection).is_some_and(|link| link.outbox.relay().has_replica)
    }

    fn spend(&mut self, consumer: ConsumerId, cost: usize, mode: AckMode) {
        if let Some(link) = self.gate.links.get_mut(&consumer.connection) {
            link.read += usize::from(mode == AckMode::Manual);
            link.note_copy(self.gate.queue, cost);
        }
        self.gate.spend(consumer, cost, mode);
    }

    fn settled(&mut self, consumer: ConsumerId, count: usize) {
        if let Some(link) = self.gate.links.get_mut(&consumer.connection) {
            if link.read >= UNSETTLED_MAX && self.gate.resumed.last() != Some(&consumer.connection) {
                self.gate.resumed.push(consumer.connection);
            }
            // A client of another node may have a new link before the end of its old one is here.
            link.read = link.read.saturating_sub(count);
        }
        self.gate.settled(consumer, count);
    }
}
