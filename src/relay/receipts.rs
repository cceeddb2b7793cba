//! Acknowledgements in the name of a client that makes none. Until its node has a message, that stays in its queue: so it is neither
//! lost with the node that leads, nor delivered again by the next one.

use std::collections::BTreeSet;
use std::mem;

use crate::model::ids::{ConsumerId, MessageIndex, QueueId};
use crate::model::request::{ConsumeRequest, Delivery, Event, SettleOutcome, Settlement};

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// The serials of consumers with automatic acknowledgement that get what comes for them.
    consumers: BTreeSet<u32>,
    due: Vec<Settlement>,
}

/// Whether the front end may close a channel, or all, when it handles an event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Closing {
    Never,
    ByClient,
    ByBroker,
}

impl Closing {
    pub(super) fn of(event: &Event) -> Self {
        match event {
            Event::LoginRefused
            | Event::Exception { .. }
            | Event::PublishRefused { .. }
            | Event::ConsumerTimeout { .. }
            | Event::Shutdown { .. }
            | Event::ForceClose { .. } => Self::ByBroker,
            // What the client has sent may have waited for it.
            Event::Answer { .. } | Event::Unblocked => Self::ByClient,
            Event::LoggedIn
            | Event::KnownByName
            | Event::Incarnations(_)
            | Event::VhostOpened
            | Event::SecretUpdated
            | Event::Deliver { .. }
            | Event::Confirm { .. }
            | Event::Routed { .. }
            | Event::Return { .. }
            | Event::ConsumerCancelled { .. }
            | Event::ConnectionClosed
            | Event::Blocked { .. }
            | Event::Reads { .. }
            | Event::Referred(_)
            | Event::Stream(_)
            | Event::Synced { .. }
            | Event::Internal(_) => Self::Never,
        }
    }
}

impl Receipts {
    pub(super) fn begin(&mut self, request: &ConsumeRequest) {
        self.consumers.extend(request.no_ack.then_some(request.consumer.serial));
    }

    /// What still comes for it goes back to its queue when its channel ends.
    pub(super) fn end(&mut self, consumer: ConsumerId) {
        self.consumers.remove(&consumer.serial);
    }

    /// Whether the front end has to handle an event before more is heard. To be asked when that event was heard: it may begin a consumer.
    pub(super) fn wait_for(&self, closing: Closing) -> bool {
        match closing {
            Closing::Never => false,
            Closing::ByClient => !self.consumers.is_empty(),
            Closing::ByBroker => true,
        }
    }

    pub(super) fn note_delivery(&mut self, queue: QueueId, delivery: &Delivery) {
        if delivery.durably && self.consumers.contains(&delivery.consumer.serial) {
            self.add(queue, delivery.consumer, delivery.index);
        }
    }

    pub(super) fn add(&mut self, queue: QueueId, consumer: ConsumerId, index: MessageIndex) {
        match self.due.last_mut() {
            Some(last) if (last.queue, last.consumer) == (queue, consumer) => last.indexes.push(index),
            _ => self.due.push(Settlement { queue, consumer, indexes: vec![index], outcome: SettleOutcome::Ack }),
        }
    }

    pub(super) fn take(&mut self) -> Vec<Settlement> {
        mem::take(&mut self.due)
    }
}
