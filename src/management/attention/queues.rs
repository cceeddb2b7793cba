//! Queues that lose, refuse or gather messages, and exchanges whose messages go nowhere.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::VhostTopology;
use crate::model::entity::{Overflow, Queue, QueueType};
use crate::model::ids::QueueId;
use crate::model::names::{ExchangeName, VhostName};
use crate::model::statistics::{ExchangeNumber, QueueNumber};

use super::watch::{Growth, Held, Minute, Rise};
use super::{ClientTrouble, Finding, Place, QueueTrouble};

const MINUTE_MS: u64 = 60_000;
const LONG_MS: u64 = 5 * MINUTE_MS;
/// Percent of a limit from which a queue is said to be near it.
const NEAR_PERCENT: u64 = 90;
/// Deliveries in a minute below which their failures say nothing.
const DELIVERIES_MIN: u64 = 20;
/// Queues, and exchanges, of which something is remembered. Others have no findings.
const WATCHED_MAX: usize = 131_072;

/// What is remembered of queues and exchanges.
#[derive(Default)]
pub(super) struct Queues {
    queues: BTreeMap<QueueId, QueueWatch>,
    /// Queues whose dead letters go nowhere: since when, and when that was seen last.
    losing: BTreeMap<QueueId, (u64, u64)>,
    exchanges: BTreeMap<(VhostName, ExchangeName), (Growth, u64)>,
}

/// What is remembered of one queue.
#[derive(Default)]
struct QueueWatch {
    seen_ms: u64,
    refused: Growth,
    dropped: Growth,
    letters: Growth,
    deliveries: Minute<2>,
    failing: Held,
    near_limit: Held,
    lonely: Held,
    /// As of the last look.
    passed: u64,
    unread: Held,
    ready: Rise,
}

/// The numbers of a queue that the rules need.
#[derive(Clone, Copy, Debug, Default)]
struct Facts {
    ready: u64,
    ready_bytes: u64,
    consumers: u64,
    published: u64,
    delivered: u64,
    redelivered: u64,
    /// Messages that have left as they are meant to without a consumer: by gets, or from a queue that only delays them.
    passed: u64,
    refused: u64,
    dropped: u64,
    max_length: Option<u64>,
    max_length_bytes: Option<u64>,
    refuses: bool,
    gets_letters: bool,
}

impl Facts {
    fn of(queue: &Queue, gets_letters: bool) -> Self {
        use QueueNumber as Number;
        let get = |number| queue.statistics.numbers.get(number);
        let is_delay = get(Number::Delivered) + get(Number::DeliveredAutoAck) == 0;
        let delayed = if is_delay { get(Number::ExpiredDeadLettered) } else { 0 };
        Self {
            passed: get(Number::Got) + get(Number::GotAutoAck) + delayed,
            ready: get(Number::Ready),
            ready_bytes: get(Number::ReadyBytes),
            consumers: get(Number::Consumers),
            published: get(Number::Published),
            delivered: get(Number::Delivered) + get(Number::Got),
            redelivered: get(Number::Redelivered),
            refused: get(Number::Refused),
            dropped: get(Number::DroppedDiscarded) + get(Number::DroppedDeadLettered),
            max_length: queue.options.max_length,
            max_length_bytes: queue.options.max_length_bytes,
            refuses: queue.options.overflow != Overflow::DropHead,
            gets_letters,
        }
    }

    /// Whether there is nothing that a later look would have to be compared with.
    fn is_silent(&self) -> bool {
        self.ready == 0 && self.refused == 0 && self.dropped == 0 && self.redelivered == 0
    }

    /// How full it is by the limit that it is nearest to, if that is near.
    fn near_limit(&self) -> Option<QueueTrouble> {
        let limits = [(self.ready, self.max_length, "messages"), (self.ready_bytes, self.max_length_bytes, "bytes")];
        let near = limits.into_iter().filter_map(|(used, max, unit)| Some((used, max.filter(|max| *max > 0)?, unit)));
        let mut near =
            near.filter(|(used, max, _)| u128::from(*used) * 100 >= u128::from(*max) * u128::from(NEAR_PERCENT));
        near.next().map(|(used, max, unit)| QueueTrouble::NearLimit { used, max, unit })
    }
}

impl QueueWatch {
    /// What is wrong with a queue of these numbers, and since when.
    fn look(&mut self, facts: &Facts, now_ms: u64, mut found: impl FnMut(QueueTrouble, u64)) {
        self.seen_ms = now_ms;
        let refused = self.refused.see(facts.refused, now_ms, MINUTE_MS);
        let dropped = self.dropped.see(facts.dropped, now_ms, MINUTE_MS);
        match (refused, dropped) {
            (Some((since, refused)), _) => found(QueueTrouble::Rejecting { refused }, since),
            // Refused publishes that became dead letters count as dropped.
            (None, Some((since, refused))) if facts.refuses => found(QueueTrouble::Rejecting { refused }, since),
            (None, Some((since, dropped))) => found(QueueTrouble::Dropping { dropped }, since),
            (None, None) => {}
        }
        let near = facts.near_limit();
        let since = self.near_limit.see(near.is_some(), now_ms, 0);
        if let (Some(trouble), Some(since), None, None) = (near, since, refused, dropped) {
            found(trouble, since);
        }
        let ready = facts.ready;
        let is_unused = std::mem::replace(&mut self.passed, facts.passed) == facts.passed && facts.consumers == 0;
        let lonely = self.lonely.see(ready > 0 && is_unused, now_ms, LONG_MS);
        let rise = self.ready.see(ready, now_ms, LONG_MS);
        let unread = self.unread.see(ready > 0, now_ms, 0);
        let letters = self.letters.see(facts.published, now_ms, LONG_MS);
        match (facts.gets_letters, unread, letters) {
            (true, Some(_), Some((since, more))) => found(QueueTrouble::DeadLettersGrowing { ready, more }, since),
            (true, Some(since), None) => found(QueueTrouble::DeadLetters { ready }, since),
            (true, None, _) => {}
            (false, ..) => {
                if let Some(since) = lonely {
                    found(QueueTrouble::WithoutConsumer { ready }, since);
                }
                if let Some((since, from)) = rise {
                    found(QueueTrouble::Growing { from, to: ready }, since);
                }
            }
        }
        let [delivered, redelivered] = self.deliveries.see([facts.delivered, facts.redelivered], now_ms);
        let is_failing = delivered >= DELIVERIES_MIN && redelivered.saturating_mul(10) > delivered;
        if let Some(since) = self.failing.see(is_failing, now_ms, 0) {
            found(QueueTrouble::Redeliveries { redelivered, delivered }, since);
        }
    }
}

impl Queues {
    pub(super) fn look(&mut self, queue: &Arc<Queue>, gets_letters: bool, now_ms: u64, found: &mut Vec<Finding>) {
        // Messages stay in a stream: what there is does not wait for anybody.
        if queue.queue_type() == QueueType::Stream {
            return;
        }
        let facts = Facts::of(queue, gets_letters);
        let is_watched = self.queues.contains_key(&queue.id);
        if facts.is_silent() || (!is_watched && self.queues.len() >= WATCHED_MAX) {
            return;
        }
        let watch = self.queues.entry(queue.id).or_default();
        watch.look(&facts, now_ms, |trouble, since_ms| {
            found.push(Finding { trouble: trouble.into(), place: Place::Queue(Arc::clone(queue)), since_ms });
        });
    }

    pub(super) fn remembers(&self, queue: QueueId) -> bool {
        self.queues.contains_key(&queue) || self.losing.contains_key(&queue)
    }

    /// Whether the exchange is there that a queue's dead letters go to.
    pub(super) fn look_at_letters(
        &mut self,
        queue: &Arc<Queue>,
        vhost: &VhostTopology,
        now_ms: u64,
        found: &mut Vec<Finding>,
    ) {
        let target = queue.options.dead_letter.as_ref().map(|target| &target.exchange);
        let missing = target.filter(|name| !name.as_str().is_empty() && !vhost.exchanges.contains_key(name.as_str()));
        let Some(exchange) = missing else { return };
        if self.losing.len() >= WATCHED_MAX && !self.losing.contains_key(&queue.id) {
            return;
        }
        let (since_ms, seen_ms) = self.losing.entry(queue.id).or_insert((now_ms, now_ms));
        *seen_ms = now_ms;
        let trouble = QueueTrouble::LettersLost { exchange: exchange.as_str().to_owned() };
        found.push(Finding { trouble: trouble.into(), place: Place::Queue(Arc::clone(queue)), since_ms: *since_ms });
    }

    pub(super) fn look_at_exchanges(
        &mut self,
        name: &VhostName,
        vhost: &VhostTopology,
        now_ms: u64,
        found: &mut Vec<Finding>,
    ) {
        for (exchange, statistics) in &vhost.exchange_statistics {
            let unroutable =
                statistics.get(ExchangeNumber::ReturnedUnroutable) + statistics.get(ExchangeNumber::DroppedUnroutable);
            if unroutable == 0 || self.exchanges.len() >= WATCHED_MAX {
                continue;
            }
            let (growth, seen_ms) = self.exchanges.entry((name.clone(), exchange.clone())).or_default();
            *seen_ms = now_ms;
            if let Some((since_ms, messages)) = growth.see(unroutable, now_ms, MINUTE_MS) {
                let place = Place::Exchange(name.clone(), exchange.clone());
                found.push(Finding { trouble: ClientTrouble::Unroutable { messages }.into(), place, since_ms });
            }
        }
    }

    /// Forgets what is not there any more, or has become silent.
    pub(super) fn forget_those_not_seen(&mut self, now_ms: u64) {
        self.queues.retain(|_, watch| watch.seen_ms == now_ms);
        self.losing.retain(|_, (_, seen_ms)| *seen_ms == now_ms);
        self.exchanges.retain(|_, (_, seen_ms)| *seen_ms == now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a look finds every minute, for ten minutes, of a queue whose numbers follow from the minute.
    fn watch(facts: impl Fn(u64) -> Facts) -> Vec<Vec<(QueueTrouble, u64)>> {
        let mut watch = QueueWatch::default();
        (0..=10)
            .map(|minute| {
                let mut found = Vec::new();
                let now_ms = (minute + 1) * MINUTE_MS;
                watch.look(&facts(minute), now_ms, |trouble, since| found.push((trouble, since / MINUTE_MS - 1)));
                found
            })
            .collect()
    }

    #[test]
    fn messages_without_a_consumer_matter_after_five_minutes() {
        let found = watch(|_| Facts { ready: 7, ..Facts::default() });
        assert!(found[..5].iter().all(Vec::is_empty), "{found:?}");
        assert_eq!(found[5], [(QueueTrouble::WithoutConsumer { ready: 7 }, 0)]);
        let consumed = watch(|_| Facts { ready: 7, consumers: 1, ..Facts::default() });
        assert!(consumed.iter().all(Vec::is_empty));
        let polled = watch(|minute| Facts { ready: 7, passed: minute / 4, ..Facts::default() });
        assert!(polled.iter().all(Vec::is_empty));
    }

    #[test]
    fn a_growing_queue_is_told_of_whoever_consumes_from_it() {
        let found = watch(|minute| Facts { ready: minute * 50, consumers: 1, ..Facts::default() });
        assert!(found[..5].iter().all(Vec::is_empty), "{found:?}");
        assert_eq!(found[5], [(QueueTrouble::Growing { from: 0, to: 250 }, 0)]);
    }

    #[test]
    fn a_full_queue_says_what_it_does_rather_than_that_it_is_full() {
        let full =
            |minute: u64| Facts { ready: 10, consumers: 1, max_length: Some(10), refused: minute, ..Facts::default() };
        let found = watch(full);
        assert_eq!(found[0], [(QueueTrouble::NearLimit { used: 10, max: 10, unit: "messages" }, 0)]);
        assert!(matches!(found[1][..], [(QueueTrouble::Rejecting { refused: 1 }, 1)]));
        let dropping = watch(|minute| Facts { refused: 0, dropped: minute, ..full(minute) });
        assert!(matches!(dropping[1][..], [(QueueTrouble::Dropping { dropped: 1 }, 1)]));
        let letters = watch(|minute| Facts { refused: 0, dropped: minute, refuses: true, ..full(minute) });
        assert!(matches!(letters[1][..], [(QueueTrouble::Rejecting { refused: 1 }, 1)]));
    }

    #[test]
    fn dead_letters_wait_or_gather() {
        let found =
            watch(|minute| Facts { ready: 5, published: 5.min(minute), gets_letters: true, ..Facts::default() });
        assert_eq!(found[0], [(QueueTrouble::DeadLetters { ready: 5 }, 0)]);
        assert_eq!(found[3], [(QueueTrouble::DeadLettersGrowing { ready: 5, more: 3 }, 1)]);
        assert_eq!(found[10], [(QueueTrouble::DeadLetters { ready: 5 }, 0)]);
    }

    #[test]
    fn deliveries_that_fail_again_and_again_are_told() {
        let failing =
            |minute: u64| Facts { consumers: 1, delivered: minute * 100, redelivered: minute * 11, ..Facts::default() };
        assert!(matches!(watch(failing)[1][..], [(QueueTrouble::Redeliveries { redelivered: 11, delivered: 100 }, 1)]));
        let few = watch(|minute| Facts { redelivered: minute * 10, ..failing(minute) });
        assert!(few.iter().all(Vec::is_empty));
    }
}
