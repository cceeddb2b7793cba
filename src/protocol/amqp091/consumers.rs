//! The consumers of one connection, found by the serial their deliveries carry.

use super::content;
use crate::model::exception::Exception;
use crate::model::hash::IdMap;
use crate::model::ids::{ChannelRef, ConsumerId};
use crate::model::names::{ConsumerTag, QueueName};
use crate::model::table::FieldTable;
use crate::protocol::budget::{Budget, Charge};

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
        budget: &Budget,
        (tag, queue): (&ConsumerTag, &QueueName),
        arguments: &FieldTable,
    ) -> Result<Charge, Exception> {
        let own = (2 * tag.as_str().len() + queue.as_str().len()) as u64 + arguments.memory();
        budget.charge_consumer(own, self.bytes).map_err(|max| {
            Exception::precondition_failed(format!(
                "the consumers of this node may take {max} bytes (memory.consumers_limit): cannot consume from queue '{queue}'"
            ))
        })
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
