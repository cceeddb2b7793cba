//! Where a message would go, told to people: exchange by exchange as routing walks them, with the bindings that match and why
//! the others do not. Nothing is published.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::model::entity::{Binding, Destination, Exchange, ExchangeKind};
use crate::model::names::{ExchangeName, QueueName, VhostName};
use crate::model::table::FieldTable;
use crate::routing::explain::{followed, why, why_not};
use crate::routing::{Facts, Targets};

use super::Broker;
use super::topology::VhostTopology;

/// Exchanges that are told of.
const EXCHANGES_MAX: usize = 64;
/// Bindings that are looked at in all.
const BINDINGS_MAX: usize = 20_000;
/// Bindings of an exchange that are told, of those that match and of those that do not.
const TOLD_MAX: usize = 200;

/// How a message comes to an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reached {
    Publish,
    Binding(ExchangeName),
    Alternate(ExchangeName),
}

/// A binding, and why it is followed or not.
#[derive(Clone, Debug)]
pub struct Judged {
    pub binding: Arc<Binding>,
    pub why: String,
}

/// What happens to a message in one exchange.
#[derive(Clone, Debug)]
pub struct Passed {
    pub exchange: Arc<Exchange>,
    pub reached: Reached,
    pub alternate_used: bool,
    /// Up to 200, as of those missed.
    pub matched: Vec<Judged>,
    pub missed: Vec<Judged>,
    pub missed_total: usize,
}

/// The way of a message.
#[derive(Clone, Debug, Default)]
pub struct TracedRoute {
    /// Each queue once, with the exchanges on the way to it; where those are several, only of the first queues.
    pub queues: Vec<(QueueName, Vec<ExchangeName>)>,
    pub exchanges: Vec<Passed>,
    /// There is more than is told.
    pub truncated: bool,
    /// Some exchange on the way draws lots.
    pub by_lot: bool,
}

/// A walk in progress.
struct Walk<'a> {
    broker: &'a Broker,
    vhost: &'a VhostName,
    topology: &'a VhostTopology,
    key: &'a [u8],
    facts: Facts<'a>,
    /// Exchanges to be passed, with the way to each.
    ahead: VecDeque<(Reached, Vec<ExchangeName>)>,
    /// Their names, and of those that were passed.
    entered: BTreeSet<ExchangeName>,
    /// Queues that the message comes to.
    reached: BTreeSet<QueueName>,
    bindings_left: usize,
    told: TracedRoute,
}

impl Broker {
    /// The way of a message with these headers; none when there is no such exchange. Takes milliseconds where there are
    /// many bindings.
    #[must_use]
    pub fn trace_route(
        &self,
        vhost: &VhostName,
        exchange: &ExchangeName,
        key: &[u8],
        headers: &FieldTable,
    ) -> Option<TracedRoute> {
        let snapshot = self.topology();
        let topology = snapshot.vhost(vhost)?;
        let mut encoded = Vec::new();
        headers.encode(&mut encoded);
        // Without the length in front.
        let facts = Facts { headers: encoded.get(4..), ..Facts::default() };
        if exchange.as_str().is_empty() {
            return Some(by_default(topology, key));
        }
        topology.exchanges.get(exchange)?;
        let mut walk = Walk {
            broker: self,
            vhost,
            topology,
            key,
            facts,
            ahead: VecDeque::from([(Reached::Publish, vec![exchange.clone()])]),
            entered: BTreeSet::from([exchange.clone()]),
            reached: BTreeSet::new(),
            bindings_left: BINDINGS_MAX,
            told: TracedRoute::default(),
        };
        while let Some((reached, way)) = walk.ahead.pop_front() {
            walk.pass(reached, &way);
        }
        let mut told = walk.told;
        if told.truncated {
            // What could not be followed binding by binding is known all the same, but for the way.
            let mut targets = Targets::default();
            if topology.routing.route(exchange.as_str().as_bytes(), &[key], &facts, &mut targets).is_ok() {
                let names = targets.queues().iter().filter_map(|target| topology.names.get(&target.id));
                let unknown = names.filter(|name| !walk.reached.contains(*name));
                told.queues.extend(unknown.map(|name| (name.clone(), Vec::new())));
            }
        }
        Some(told)
    }
}

/// The default exchange leads to the queue of that name.
fn by_default(topology: &VhostTopology, key: &[u8]) -> TracedRoute {
    let queue = std::str::from_utf8(key).ok().and_then(|key| topology.queues.get(key));
    let queues = queue.map(|queue| (queue.name.clone(), vec![ExchangeName::new("")]));
    TracedRoute { queues: queues.into_iter().collect(), ..TracedRoute::default() }
}

impl Walk<'_> {
    fn pass(&mut self, reached: Reached, way: &[ExchangeName]) {
        let Some(exchange) = way.last().and_then(|name| self.topology.exchanges.get(name)) else { return };
        let exchange = Arc::clone(exchange);
        let bindings = self.broker.bindings_from(self.vhost, Some(&exchange.name));
        if self.told.exchanges.len() >= EXCHANGES_MAX || bindings.len() > self.bindings_left {
            self.told.truncated = true;
            return;
        }
        self.bindings_left -= bindings.len();
        self.told.by_lot |= matches!(exchange.kind, ExchangeKind::Random | ExchangeKind::LocalRandom);
        let is_followed = followed(&exchange, &bindings, self.key, &self.facts);
        let (mut matched, mut missed, mut missed_total) = (Vec::new(), Vec::new(), 0);
        let mut led = false;
        for (binding, is_followed) in bindings.into_iter().zip(is_followed) {
            if is_followed {
                led = true;
                self.lead(&binding, way);
                if matched.len() < TOLD_MAX {
                    let why = why(exchange.kind, &binding, self.key);
                    matched.push(Judged { binding, why });
                } else {
                    self.told.truncated = true;
                }
            } else {
                missed_total += 1;
                if missed.len() < TOLD_MAX {
                    missed.push(binding);
                }
            }
        }
        let reasons = why_not(exchange.kind, &missed, self.key, &self.facts);
        let missed = missed.into_iter().zip(reasons).map(|(binding, why)| Judged { binding, why }).collect();
        let alternate_used = !led && exchange.alternate.is_some();
        if let (true, Some(alternate)) = (alternate_used, &exchange.alternate) {
            self.enter(alternate, Reached::Alternate(exchange.name.clone()), way);
        }
        self.told.exchanges.push(Passed { exchange, reached, alternate_used, matched, missed, missed_total });
    }

    fn lead(&mut self, binding: &Binding, way: &[ExchangeName]) {
        match &binding.destination {
            Destination::Queue(name) => {
                if self.topology.queues.contains_key(name) && self.reached.insert(name.clone()) {
                    let is_told = self.told.queues.len() < TOLD_MAX || way.len() == 1;
                    self.told.truncated |= !is_told;
                    self.told.queues.push((name.clone(), if is_told { way.to_vec() } else { Vec::new() }));
                }
            }
            Destination::Exchange(name) => self.enter(name, Reached::Binding(binding.source.clone()), way),
        }
    }

    fn enter(&mut self, name: &ExchangeName, reached: Reached, way: &[ExchangeName]) {
        if self.entered.insert(name.clone()) {
            self.ahead.push_back((reached, [way, std::slice::from_ref(name)].concat()));
        }
    }
}
