//! Whether the user may still have its publishers and subscriptions. Their messages name no stream, so the broker looks at no permission for them.

use std::collections::BTreeMap;

use super::Connection;
use crate::model::ids::{ConsumerId, QueueId, Timestamp};
use crate::model::request::Request;
use crate::model::stream::{ROUTINE, StreamAsk};

/// How often that is asked of a connection that publishes.
pub(super) const RECHECK_MS: u64 = 1000;

impl Connection {
    /// Has it asked anew for all of them.
    pub(super) fn check_again(&mut self, requests: &mut Vec<Request>) {
        for (stream, (publishers, readers)) in self.by_stream() {
            self.ask(None, StreamAsk::CheckAgain { stream, publishers, readers }, requests);
        }
    }

    /// The same now and then for streams that it publishes to. Who only reads goes on, like a consumer of AMQP.
    pub(super) fn recheck_if_due(&mut self, now: Timestamp, requests: &mut Vec<Request>) {
        if now < self.recheck_at {
            return;
        }
        self.recheck_at = now.plus(RECHECK_MS);
        for (stream, (publishers, readers)) in self.by_stream() {
            if !publishers.is_empty() {
                let ask = Box::new(StreamAsk::CheckAgain { stream, publishers, readers });
                requests.push(Request::AskOfStreams { number: ROUTINE, ask });
            }
        }
    }

    fn by_stream(&self) -> BTreeMap<QueueId, (Vec<u8>, Vec<ConsumerId>)> {
        let mut streams: BTreeMap<QueueId, (Vec<u8>, Vec<ConsumerId>)> = BTreeMap::new();
        self.publishers.iter().for_each(|(number, it)| streams.entry(it.id).or_default().0.push(*number));
        self.subscriptions.values().for_each(|it| streams.entry(it.id).or_default().1.push(it.consumer));
        streams
    }
}
