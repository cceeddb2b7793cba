//! The consumers of one connection, found by the serial their deliveries carry; and the memory that those of all connections may take.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::content;
use crate::model::exception::Exception;
use crate::model::hash::IdMap;
use crate::model::ids::{ChannelRef, ConsumerId};
use crate::model::names::{ConsumerTag, QueueName};
use crate::model::table::FieldTable;

/// Bytes of a consumer here, in its queue and on the way between them, without names and arguments.
const CONSUMER: u64 = 1024;
/// Bytes for consumers that a connection has whatever others have: nobody is to keep others from emptying their queues.
const ALLOWANCE: u64 = 32 * 1024;

/// The memory that the consumers of all connections to a node take. It cannot be paged out, and no alarm holds up those who consume.
#[derive(Clone, Debug, Default)]
pub struct ConsumerBudget {
    used: Arc<AtomicU64>,
    bytes_max: Option<u64>,
}

impl ConsumerBudget {
    /// For the same consumers, with this limit.
    #[must_use]
    pub fn limited_to(&self, bytes_max: u64) -> Self {
        Self { used: Arc::clone(&self.used), bytes_max: Some(bytes_max) }
    }
}

/// Bytes of the budget, until it is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    used: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) tag: ConsumerTag,
    pub(super) queue: QueueName,
    pub(super) no_ack: bool,
    /// The front of its deliver frames.
    pub(super) prefix: Box<[u8]>,
    charge: Charge,
}

/// Also numbers channels: serials are unique among both, for the life of the connection.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    last_serial: u32,
    by_serial: IdMap<u32, Consumer>,
    /// What they are charged together.
    bytes: u64,
}

impl Consumers {
    pub(super) fn next_serial(&mut self) -> u32 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Takes from the budget what one more consumer needs.
    ///
    /// # Errors
    ///
    /// There is not so much.
    pub(super) fn charge(
        &self,
        budget: &ConsumerBudget,
        (tag, queue): (&ConsumerTag, &QueueName),
        arguments: &FieldTable,
    ) -> Result<Charge, Exception> {
        // In a cluster its node keeps a copy, for the next one that leads.
        let bytes = CONSUMER + 2 * ((2 * tag.as_str().len() + queue.as_str().len()) as u64 + arguments.memory());
        let used = budget.used.fetch_add(bytes, Relaxed) + bytes;
        let charge = Charge { used: Arc::clone(&budget.used), bytes };
        match budget.bytes_max.filter(|max| used > *max && self.bytes + bytes > ALLOWANCE) {
            None => Ok(charge),
            Some(max) => Err(Exception::precondition_failed(format!(
                "the consumers of this node may take {max} bytes (memory.consumers_limit): cannot consume from queue '{queue}'"
            ))),
        }
    }

    pub(super) fn add(
        &mut self,
        channel: ChannelRef,
        tag: &ConsumerTag,
        queue: &QueueName,
        no_ack: bool,
        charge: Charge,
    ) -> ConsumerId {
        self.bytes += charge.bytes;
        let serial = self.next_serial();
        let prefix = content::deliver_prefix(channel.number, tag.as_str());
        let id = ConsumerId { connection: channel.connection, serial, channel: channel.number };
        let consumer = Consumer { id, tag: tag.clone(), queue: queue.clone(), no_ack, prefix, charge };
        self.by_serial.insert(serial, consumer);
        id
    }

    /// All of them, in no order that means anything.
    pub(super) fn all(&self) -> impl Iterator<Item = &Consumer> {
        self.by_serial.values()
    }

    pub(super) fn find(&self, serial: u32) -> Option<&Consumer> {
        self.by_serial.get(&serial)
    }

    pub(super) fn remove(&mut self, consumer: ConsumerId) {
        self.bytes -= self.by_serial.remove(&consumer.serial).map_or(0, |consumer| consumer.charge.bytes);
    }
}
