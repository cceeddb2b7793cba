//! `connection.update-secret`. Each has all consumers checked again, so a few bytes make any number of requests: they are taken one at a
//! time, with a pause, and what follows one that has to wait is not read meanwhile.

use amq_protocol::protocol::{AMQPClass, connection};

use super::super::consumers::Consumer;
use super::{Connection, State};
use crate::model::ids::Timestamp;
use crate::model::request::Request;

/// Between the answer to one and the next: other connections have their turn.
const PAUSE_MS: u64 = 10;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Updates {
    /// The broker has not answered the last one.
    is_awaited: bool,
    pause_ends: Option<Timestamp>,
    /// The secret that waits.
    next: Option<Vec<u8>>,
}

impl Updates {
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.pause_ends.filter(|_| self.next.is_some())
    }

    pub(super) fn tick(&mut self, now: Timestamp) {
        self.pause_ends.take_if(|end| *end <= now);
    }
}

impl Connection {
    pub(super) fn on_update_secret(&mut self, secret: Vec<u8>, now: Timestamp, requests: &mut Vec<Request>) {
        self.updates.next = Some(secret);
        self.updates.tick(now);
        self.update_secret_if_due(requests);
    }

    /// Whether input waits behind a secret.
    pub(super) fn holds_secret(&self) -> bool {
        self.updates.next.is_some() && self.state == State::Running
    }

    pub(super) fn is_secret_due(&self) -> bool {
        self.holds_secret() && !self.updates.is_awaited && self.updates.pause_ends.is_none()
    }

    pub(super) fn update_secret_if_due(&mut self, requests: &mut Vec<Request>) {
        if self.is_secret_due() {
            self.updates.is_awaited = true;
            requests.extend(self.updates.next.take().map(Request::UpdateSecret));
        }
    }

    /// Whether the user may read from a queue is asked anew for every consumer.
    pub(super) fn on_secret_updated(&mut self, now: Timestamp, requests: &mut Vec<Request>) {
        if self.state != State::Running {
            return;
        }
        (self.updates.is_awaited, self.updates.pause_ends) = (false, Some(now.plus(PAUSE_MS)));
        self.send(0, &AMQPClass::Connection(connection::AMQPMethod::UpdateSecretOk(connection::UpdateSecretOk {})));
        let check = |Consumer { id, tag, queue, .. }: &Consumer| Request::CheckConsumer {
            consumer: *id,
            tag: tag.clone(),
            queue: queue.clone(),
        };
        requests.extend(self.consumers.all().map(check));
    }
}
