//! What one scrape reads: who exists as of its beginning, and the sums over all. Numbers of single objects are read when
//! their lines are written.

use std::collections::BTreeMap;
use std::sync::Arc;

use fancy_regex::Regex;

use crate::broker::Topology;
use crate::model::entity::{ExchangeKind, Queue};
use crate::model::expression::{self, MEMORY_MAX};
use crate::model::ids::Timestamp;
use crate::model::names::{ExchangeName, VhostName};
use crate::model::statistics::{
    ChannelNumber, ChannelRecord, ConnectionRecord, ConnectionState, ExchangeStatistics, QueueNumber, QueueSum, add_all,
};

use super::super::Management;
use super::super::answer::Failure;
use super::super::call::Query;
use super::Own;
use super::rows::{ChannelRow, ConnectionRow, ExchangeRow, QueueRow};

/// Milliseconds that patterns may take for all names together: anybody may send them, and other requests wait meanwhile.
const MATCHING_MS: u64 = 1_000;
/// Bytes of a pattern.
const PATTERN_MAX: usize = 1_000;

/// Which endpoint is asked, as `rabbitmq_endpoint` tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Endpoint {
    Aggregated,
    PerObject,
    Detailed,
    MemoryBreakdown,
}

/// See the module's documentation.
pub(super) struct Scrape {
    pub(super) management: Arc<Management>,
    pub(super) topology: Arc<Topology>,
    pub(super) endpoint: Endpoint,
    pub(super) own: Own,
    pub(super) sums: Sums,
    /// By vhost and name; none when only sums are asked for. Likewise the others.
    pub(super) queues: Vec<Arc<Queue>>,
    pub(super) exchanges: Vec<ExchangeItem>,
    pub(super) connections: Vec<ConnectionItem>,
    pub(super) channels: Vec<ChannelItem>,
}

pub(super) struct ExchangeItem {
    pub(super) vhost: VhostName,
    pub(super) name: ExchangeName,
    pub(super) kind: ExchangeKind,
    pub(super) internal: bool,
    pub(super) statistics: Arc<ExchangeStatistics>,
    /// Bindings from it, if that is asked for.
    pub(super) bindings: u64,
}

pub(super) struct ConnectionItem {
    pub(super) name: Arc<str>,
    pub(super) record: Arc<ConnectionRecord>,
}

pub(super) struct ChannelItem {
    pub(super) name: String,
    pub(super) vhost: VhostName,
    pub(super) record: Arc<ChannelRecord>,
}

/// What everything comes to. Counters include what is gone and never go down.
pub(super) struct Sums {
    pub(super) queues: QueueRow,
    pub(super) of_queues: QueueSum,
    pub(super) queue_count: u64,
    pub(super) exchanges: ExchangeRow,
    pub(super) channels: ChannelRow,
    /// Open channels that have published.
    pub(super) publishers: u64,
    /// Of the stream protocol.
    pub(super) stream_publishers: u64,
    pub(super) stream_readers: u64,
    pub(super) connections: ConnectionRow,
    /// Connections by state.
    pub(super) states: BTreeMap<&'static str, u64>,
    pub(super) without_credit: u64,
}

/// Which objects are asked for.
pub(super) struct Chosen {
    /// None is all.
    vhosts: Vec<String>,
    /// None is all; a queue has to match one of them.
    queues: Vec<Regex>,
}

impl Endpoint {
    /// By what follows `/metrics/`; `per_object` is what nothing means.
    pub(super) fn named(name: &str, per_object: bool) -> Option<Self> {
        match name {
            "" => Some(if per_object { Self::PerObject } else { Self::Aggregated }),
            _ => [Self::PerObject, Self::Detailed, Self::MemoryBreakdown].into_iter().find(|it| it.name() == name),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Aggregated => "aggregated",
            Self::PerObject => "per-object",
            Self::Detailed => "detailed",
            Self::MemoryBreakdown => "memory-breakdown",
        }
    }
}

impl Chosen {
    /// Everything.
    pub(super) fn all() -> Self {
        Self { vhosts: Vec::new(), queues: Vec::new() }
    }

    /// What `vhost=` and `queue=` ask for; 400 for a pattern that is none.
    pub(super) fn read(query: &Query) -> Result<Self, Failure> {
        let (mut queues, mut left) = (Vec::new(), MEMORY_MAX);
        for pattern in query.all("queue") {
            let refuse = |why: &str| Failure::bad_request(format!("invalid regular expression: {pattern}: {why}"));
            if pattern.len() > PATTERN_MAX {
                return Err(refuse(&format!("more than {PATTERN_MAX} bytes")));
            }
            queues.push(expression::filter(pattern, &mut left).map_err(|fault| refuse(&fault.to_string()))?);
        }
        Ok(Self { vhosts: query.all("vhost").to_vec(), queues })
    }

    pub(super) fn has_vhost(&self, vhost: &str) -> bool {
        self.vhosts.is_empty() || self.vhosts.iter().any(|chosen| chosen == vhost)
    }

    fn has_queue(&self, queue: &Queue) -> bool {
        self.queues.is_empty()
            || self.queues.iter().any(|pattern| pattern.is_match(queue.name.as_str()).unwrap_or(false))
    }
}

impl Scrape {
    /// Sums alone.
    pub(super) fn new(management: &Arc<Management>, endpoint: Endpoint) -> Self {
        let topology = management.broker.topology();
        let now_ms = management.now().0;
        Self {
            sums: Sums::of(management, &topology, now_ms),
            own: Own::of(management, &management.target()),
            management: Arc::clone(management),
            topology,
            endpoint,
            queues: Vec::new(),
            exchanges: Vec::new(),
            connections: Vec::new(),
            channels: Vec::new(),
        }
    }

    /// Notes which queues there are; 400 if patterns take too long for that.
    pub(super) fn list_queues(&mut self, chosen: &Chosen) -> Result<(), Failure> {
        let until_ms = self.management.now().0 + MATCHING_MS;
        for (_, vhost) in self.topology.vhosts().into_iter().filter(|(name, _)| chosen.has_vhost(name.as_str())) {
            let first = self.queues.len();
            for queue in vhost.queues.values() {
                if !chosen.queues.is_empty() && self.management.now().0 > until_ms {
                    return Err(Failure::bad_request(format!("the patterns take more than {MATCHING_MS} ms")));
                }
                self.queues.extend(chosen.has_queue(queue).then(|| Arc::clone(queue)));
            }
            self.queues[first..].sort_unstable_by(|a, b| a.name.cmp(&b.name));
        }
        Ok(())
    }

    /// Notes which exchanges there are.
    pub(super) fn list_exchanges(&mut self, chosen: &Chosen) {
        for (name, vhost) in self.topology.vhosts().into_iter().filter(|(name, _)| chosen.has_vhost(name.as_str())) {
            let first = self.exchanges.len();
            self.exchanges.extend(vhost.exchanges.values().map(|exchange| ExchangeItem {
                vhost: name.clone(),
                name: exchange.name.clone(),
                kind: exchange.kind,
                internal: exchange.internal,
                statistics: vhost.exchange_statistics.get(&exchange.name).cloned().unwrap_or_default(),
                bindings: 0,
            }));
            self.exchanges[first..].sort_unstable_by(|a, b| a.name.cmp(&b.name));
        }
    }

    /// Counts the bindings from the exchanges that are listed.
    pub(super) fn count_bindings(&mut self) {
        let mut counts: BTreeMap<(VhostName, ExchangeName), u64> = BTreeMap::new();
        for (vhost, _) in self.topology.vhosts() {
            for binding in self.management.broker.bindings_from(vhost, None) {
                *counts.entry((vhost.clone(), binding.source.clone())).or_default() += 1;
            }
        }
        for exchange in &mut self.exchanges {
            let key = (exchange.vhost.clone(), exchange.name.clone());
            exchange.bindings = counts.get(&key).copied().unwrap_or_default();
        }
    }

    /// Notes which connections and channels there are.
    pub(super) fn list_connections(&mut self, chosen: &Chosen) {
        for connection in self.management.broker.registry.all() {
            let (name, vhost) = {
                let facts = connection.record.facts.lock();
                (Arc::clone(&facts.name), facts.vhost.clone())
            };
            // One that has not opened its vhost yet belongs to none.
            let vhost = vhost.unwrap_or_else(|| VhostName::new(""));
            if !chosen.has_vhost(vhost.as_str()) {
                continue;
            }
            for record in connection.record.channels() {
                let name = format!("{name} ({})", record.number);
                self.channels.push(ChannelItem { name, vhost: vhost.clone(), record });
            }
            self.connections.push(ConnectionItem { name, record: connection.record });
        }
    }
}

impl Sums {
    fn of(management: &Management, topology: &Topology, now_ms: u64) -> Self {
        let mut of_queues = topology.removed.queues;
        let mut exchanges = topology.removed.exchanges;
        let mut queue_count = 0;
        let mut head_arrived = u64::MAX;
        let (mut capacities, mut consumed) = (0.0, 0.0_f64);
        for (_, vhost) in topology.vhosts() {
            for queue in vhost.queues.values() {
                queue_count += 1;
                of_queues.add(queue.queue_type(), &queue.statistics);
                if let Some(capacity) = queue.statistics.numbers.consumer_capacity(Timestamp(now_ms)) {
                    (capacities, consumed) = (capacities + capacity, consumed + 1.0);
                }
                let arrived = queue.statistics.numbers.get(QueueNumber::HeadArrived);
                head_arrived = head_arrived.min(if arrived == 0 { u64::MAX } else { arrived });
            }
            for statistics in vhost.exchange_statistics.values() {
                add_all(&mut exchanges, &statistics.snapshot());
            }
        }
        of_queues.numbers[QueueNumber::HeadArrived as usize] = if head_arrived == u64::MAX { 0 } else { head_arrived };
        let registry = &management.broker.registry;
        let (channels, channel_count) = registry.channel_totals();
        let (traffic, _) = registry.traffic_totals();
        let mut sums = Self {
            queues: QueueRow { numbers: of_queues.numbers, capacity: capacities / consumed.max(1.0), now_ms },
            of_queues,
            queue_count,
            exchanges: ExchangeRow(exchanges),
            channels: ChannelRow(channels),
            publishers: 0,
            stream_publishers: 0,
            stream_readers: 0,
            connections: ConnectionRow { traffic, channels: channel_count as u64 },
            states: ConnectionState::ALL.iter().map(|state| (state.name(), 0)).collect(),
            without_credit: 0,
        };
        for connection in registry.all() {
            let state = connection.record.facts.lock().state.name();
            *sums.states.entry(state).or_default() += 1;
            sums.without_credit += u64::from(connection.waits_for_credit());
            let streams = connection.record.streams.lock();
            sums.stream_publishers += streams.publishers.len() as u64;
            sums.stream_readers += streams.readers.len() as u64;
            drop(streams);
            let channels = connection.record.channels();
            let published = |channel: &Arc<ChannelRecord>| channel.statistics.get(ChannelNumber::Published) > 0;
            sums.publishers += channels.iter().filter(|channel| published(channel)).count() as u64;
        }
        sums
    }
}
