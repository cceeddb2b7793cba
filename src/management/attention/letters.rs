//! Which queues get dead letters: those to which some queue's dead letters lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::broker::{Topology, VhostTopology};
use crate::model::entity::{DeadLetterTarget, Destination};
use crate::model::ids::QueueId;
use crate::model::names::{ExchangeName, VhostName};
use crate::model::statistics::ExchangeNumber;

use super::super::Management;

/// Different ways of dead letters that are followed in each vhost.
const WAYS_MAX: usize = 4096;
/// How often they are followed into each of its queues, on average: all may lead to all.
const ARRIVALS_MAX: usize = 16;
/// Exchanges that are looked at on the way of letters that keep their own routing keys.
const EXCHANGES_MAX: usize = 64;
/// What was learnt of a vhost whose definitions have not changed holds for so long.
const LEARNT_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct LetterQueues {
    vhosts: BTreeMap<VhostName, Learnt>,
}

struct Learnt {
    from: Arc<VhostTopology>,
    at_ms: u64,
    queues: BTreeSet<QueueId>,
}

impl LetterQueues {
    pub(super) fn has(&self, vhost: &VhostName, queue: QueueId) -> bool {
        self.vhosts.get(vhost).is_some_and(|learnt| learnt.queues.contains(&queue))
    }

    /// Finds out about a vhost, unless that is known.
    pub(super) fn learn(&mut self, management: &Management, name: &VhostName, vhost: &Arc<VhostTopology>, now_ms: u64) {
        let is_known =
            |learnt: &Learnt| Arc::ptr_eq(&learnt.from, vhost) && now_ms.saturating_sub(learnt.at_ms) < LEARNT_MS;
        if self.vhosts.get(name).is_some_and(is_known) {
            return;
        }
        let ways: BTreeSet<_> = vhost
            .queues
            .values()
            .filter_map(|queue| queue.options.dead_letter.as_ref())
            .map(way)
            .take(WAYS_MAX)
            .collect();
        let reached = ways.into_iter().flat_map(|(exchange, key)| match key {
            Some(key) => vhost.queues_for(&exchange, &key),
            None => bound_to(management, name, vhost, exchange),
        });
        let queues = reached.take(ARRIVALS_MAX * vhost.queues.size()).collect();
        let learnt = Learnt { from: Arc::clone(vhost), at_ms: now_ms, queues };
        self.vhosts.insert(name.clone(), learnt);
    }

    pub(super) fn forget_vhosts(&mut self, topology: &Topology) {
        self.vhosts.retain(|name, _| topology.vhost(name).is_some());
    }
}

fn way(target: &DeadLetterTarget) -> (ExchangeName, Option<Vec<u8>>) {
    (target.exchange.clone(), target.routing_key.as_ref().map(|key| key.as_bytes().to_vec()))
}

/// The queues to which letters with keys of their own may go. An exchange to which clients publish as well is not one for
/// dead letters, and its queues have other messages too.
fn bound_to(management: &Management, name: &VhostName, vhost: &VhostTopology, first: ExchangeName) -> Vec<QueueId> {
    let is_published_to = |exchange: &ExchangeName| {
        vhost.exchange_statistics.get(exchange).is_some_and(|numbers| numbers.get(ExchangeNumber::PublishIn) > 0)
    };
    let mut queues = Vec::new();
    let mut exchanges = vec![first];
    let mut at = 0;
    while let Some(exchange) = exchanges.get(at).cloned().filter(|_| at < EXCHANGES_MAX) {
        at += 1;
        if exchange.as_str().is_empty() || is_published_to(&exchange) {
            continue;
        }
        for binding in management.broker.bindings_from(name, Some(&exchange)) {
            match &binding.destination {
                Destination::Queue(queue) => queues.extend(vhost.queues.get(queue).map(|queue| queue.id)),
                Destination::Exchange(next) if !exchanges.contains(next) => exchanges.push(next.clone()),
                Destination::Exchange(_) => {}
            }
        }
    }
    queues
}
