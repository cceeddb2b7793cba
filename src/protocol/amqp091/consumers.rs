//! The consumers of one connection, found by the serial their deliveries carry.

use super::content;
use crate::model::exception::{Exception, ReplyCode};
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
    /// # Errors
    ///
    /// There are no more. One that is used again would take the place of a channel or consumer that is still there; with 320 clients connect again.
    pub(super) fn next_serial(&mut self) -> Result<u32, Exception> {
        let text = "this connection has had as many channels and consumers as can be numbered: connect again";
        self.last_serial =
            self.last_serial.checked_add(1).ok_or_else(|| Exception::new(ReplyCode::ConnectionForced, text))?;
        Ok(self.last_serial)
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
    ) -> Result<ConsumerId, Exception> {
        let serial = self.next_serial()?;
        self.bytes += charge.bytes;
        let prefix = content::deliver_prefix(channel.number, tag.as_str());
        let id = ConsumerId { connection: channel.connection, serial, channel: channel.number };
        let consumer = Consumer { id, tag: tag.clone(), queue: queue.clone(), no_ack, prefix, charge };
        self.by_serial.insert(serial, consumer);
        Ok(id)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_serial_is_used_again() {
        let mut consumers = Consumers { last_serial: u32::MAX - 1, ..Consumers::default() };
        let serials = [(); 3].map(|()| consumers.next_serial().map_err(|refused| refused.code.code()));
        assert_eq!(serials, [Ok(u32::MAX), Err(320), Err(320)]);
    }
}
