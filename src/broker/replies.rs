//! Direct reply-to: where replies go without a queue, from the replier's session, or the shard of a dead letter, straight into the requester's outbox.

use std::collections::VecDeque;
use std::sync::Arc;

use dashmap::DashMap;

use crate::model::ids::{ConsumerId, MessageIndex};
use crate::model::message::Message;
use crate::model::names::REPLY_TO;
use crate::model::request::Delivery;

use super::budget::Budget;
use super::outbox::Outbox;

/// Bytes of direct replies that may wait for the delivery credit of a connection; more are dropped (they are at-most-once).
const WAITING_MAX: u64 = 64 * 1024 * 1024;
/// So many may whatever others have.
const WAITING_MIN: u64 = 4 * 1024 * 1024;

/// Replies for which a connection has no delivery credit yet, in their order.
#[derive(Debug, Default)]
pub(super) struct WaitingReplies {
    replies: VecDeque<Delivery>,
    bytes: u64,
    has_dropped: bool,
}

impl WaitingReplies {
    /// Adds one, unless too many wait.
    pub(super) fn push(&mut self, reply: Delivery, all: &Budget) {
        if self.bytes < WAITING_MIN || self.bytes < WAITING_MAX && all.bytes() < all.bytes_max() {
            self.bytes += reply.cost as u64;
            all.take(reply.cost as u64);
            self.replies.push_back(reply);
        } else if !std::mem::replace(&mut self.has_dropped, true) {
            let (connection, bytes) = (reply.consumer.connection.0, self.bytes);
            tracing::warn!(connection, bytes, "direct replies are dropped: their requester has not read so many bytes");
        }
    }

    pub(super) fn pop(&mut self, all: &Budget) -> Option<Delivery> {
        let reply = self.replies.pop_front()?;
        self.bytes -= reply.cost as u64;
        all.give_back(reply.cost as u64);
        if self.replies.is_empty() {
            self.replies.shrink_to(4);
        }
        Some(reply)
    }
}

#[derive(Debug)]
struct Requester {
    outbox: Arc<Outbox>,
    consumer: ConsumerId,
}

#[derive(Debug, Default)]
pub(super) struct ReplyRegistry(DashMap<String, Requester>);

impl ReplyRegistry {
    pub(super) fn add(&self, token: String, outbox: Arc<Outbox>, consumer: ConsumerId) {
        self.0.insert(token, Requester { outbox, consumer });
    }

    pub(super) fn remove(&self, token: &str) {
        self.0.remove(token);
    }

    pub(super) fn contains(&self, token: &str) -> bool {
        self.0.contains_key(token)
    }

    /// Hands a reply over; replies nobody waits for are dropped.
    pub(super) fn deliver(&self, token: &str, message: &Message) {
        if let Some(requester) = self.0.get(token) {
            requester.outbox.push_reply(Delivery {
                consumer: requester.consumer,
                index: MessageIndex(0),
                cost: message.cost(),
                redelivered: false,
                durably: false,
                is_of_stream: false,
                message: message.clone(),
            });
        }
    }
}

/// The token in the name of an instance of the pseudo queue.
pub(super) fn token_of(name: &[u8]) -> Option<&str> {
    std::str::from_utf8(name).ok()?.strip_prefix(REPLY_TO)?.strip_prefix('.')
}

/// The tokens among the keys of a message for that exchange, each once. Only the default exchange knows of them.
pub(super) fn requesters_of(exchange: &[u8], keys: &[&[u8]]) -> Vec<String> {
    if !exchange.is_empty() {
        return Vec::new();
    }
    let mut tokens: Vec<String> = keys.iter().filter_map(|key| token_of(key)).map(str::to_owned).collect();
    tokens.sort_unstable();
    tokens.dedup();
    tokens
}

#[cfg(test)]
mod tests {
    use super::super::outbox::CreditPool;
    use super::*;
    use crate::model::ids::ConnectionId;
    use crate::model::message::{Envelope, Properties};

    const MIB: usize = 1 << 20;

    /// A requester with credit for one reply, which is sent a hundred of a MiB.
    fn flooded(pool: &Arc<CreditPool>) -> Outbox {
        let outbox = Outbox::new(0, MIB as u64).sharing(pool);
        let reply = Delivery {
            consumer: ConsumerId { connection: ConnectionId(1), channel: 1, serial: 1 },
            index: MessageIndex(0),
            cost: MIB,
            redelivered: false,
            durably: false,
            is_of_stream: false,
            message: Message::new(&mut Vec::new(), Envelope::default(), &Properties::parse(&[0, 0]).unwrap(), &[]),
        };
        (0..100).for_each(|_| outbox.push_reply(reply.clone()));
        outbox
    }

    fn read(outbox: &Outbox) -> usize {
        let next = || {
            let mut events = Vec::new();
            outbox.take(&mut events);
            assert!(events.len() <= 1, "beyond the credit");
            events.pop().inspect(|_| _ = outbox.return_delivery_credit(MIB))
        };
        std::iter::from_fn(next).count()
    }

    #[test]
    fn replies_wait_for_credit_within_the_limits_of_one_and_of_all() {
        let pool = Arc::new(CreditPool::default());
        pool.limit_replies(74 * MIB as u64);
        drop(flooded(&pool));
        let all = [(); 3].map(|()| flooded(&pool));
        assert_eq!(all.each_ref().map(read), [1 + 64, 1 + 10, 1 + 4]);
        assert_eq!(read(&flooded(&pool)), 1 + 64);
    }
}
