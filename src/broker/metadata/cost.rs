//! What queues, exchanges, bindings and parameters take of memory, in bytes, and whether there is room for more. They cannot be paged out, and no
//! alarm holds up those who make them. The numbers are measured: `tests/amqp/hoarding.rs` holds them to what the process grows by.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::model::entity::{Binding, Destination, ExchangeKind};
use crate::model::expression::{self, MEMORY_MAX};
use crate::model::names::{ExchangeName, QueueName, VhostName};
use crate::model::table::{FieldTable, FieldValue};

use super::super::Limits;
use super::super::policy::{OPERATOR_POLICY, POLICY};
use super::super::topology::{Topology, VhostTopology};
use super::{Metadata, PREDECLARED, Refusal};

/// With its machine, its numbers and its places in maps.
const QUEUE: u64 = 3 * 1024;
/// What stays of a priority that has had a message.
const LANE: u64 = 1024;
const EXCHANGE: u64 = 1024;
/// With its places in both indexes and in its exchange.
const BINDING: u64 = 1024;
/// A node of the trie. Keys with the same beginning share some, which is not counted.
const WORD: u64 = 160;
/// An argument in the index of a headers exchange.
const HEADER: u64 = 256;
const PARAMETER: u64 = 512;
/// A JSON value, with the room that its list or object has to spare.
const VALUE: u64 = 160;

#[must_use]
pub fn of_queue(name: &QueueName, arguments: &FieldTable) -> u64 {
    let priorities = arguments.find("x-max-priority").and_then(FieldValue::as_integer).unwrap_or(0).clamp(0, 255);
    // An export names the type of each queue, and has to fit where the queues did.
    let others = FieldTable(arguments.0.iter().filter(|(key, _)| **key != *"x-queue-type").cloned().collect());
    QUEUE + name.as_str().len() as u64 + LANE * priorities.unsigned_abs() + 2 * others.memory()
}

#[must_use]
pub fn of_exchange(name: &ExchangeName, arguments: &FieldTable) -> u64 {
    EXCHANGE + name.as_str().len() as u64 + 2 * arguments.memory()
}

/// Of the exchanges that it begins with.
#[must_use]
pub fn of_new_vhost() -> u64 {
    PREDECLARED.iter().map(|(name, ..)| of_exchange(&(*name).into(), &FieldTable::default())).sum()
}

/// `kind` is that of its source.
#[must_use]
pub fn of_binding(kind: ExchangeKind, binding: &Binding) -> u64 {
    let Binding { source, destination, key, arguments } = binding;
    let destination = match destination {
        Destination::Queue(name) => name.as_str(),
        Destination::Exchange(name) => name.as_str(),
    };
    let words = if kind == ExchangeKind::Topic { key.as_bytes().split(|byte| *byte == b'.').count() } else { 0 };
    let headers = if kind == ExchangeKind::Headers { arguments.0.len() } else { 0 };
    // Both indexes and the exchange know it by a copy of these.
    let identity = key.as_bytes().len() as u64 + arguments.memory();
    let names = (source.as_str().len() + destination.len()) as u64;
    BINDING + names + 4 * identity + WORD * words as u64 + HEADER * headers as u64
}

/// Parameters have a sum of their own: where queues have taken all room, a policy or a limit may be the remedy.
#[must_use]
pub fn of_parameter(component: &str, name: &str, value: &Value) -> u64 {
    let stored = PARAMETER + name.len() as u64 + of_json(value);
    match value["pattern"].as_str().filter(|_| [POLICY, OPERATOR_POLICY].contains(&component)) {
        // As it is stored, read and applied. An earlier release may have taken any pattern.
        Some(pattern) => 3 * stored + expression::memory_of(pattern, MEMORY_MAX).unwrap_or(MEMORY_MAX),
        None => stored,
    }
}

pub(super) fn of_parameters(vhost: &VhostTopology) -> u64 {
    vhost.parameters.iter().map(|((component, name), value)| of_parameter(component, name, value)).sum()
}

fn of_json(value: &Value) -> u64 {
    let inner = match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len() as u64,
        Value::Array(list) => VALUE + list.iter().map(of_json).sum::<u64>(),
        Value::Object(map) => {
            2 * VALUE + map.iter().map(|(key, it)| VALUE + key.len() as u64 + of_json(it)).sum::<u64>()
        }
    };
    VALUE + inner
}

/// Whether parameters that cost `after` may take the place of some that cost `before`, where all may take `memory_max`; 0 is no limit.
///
/// # Errors
/// The limit that would be exceeded.
pub fn check_parameters(topology: &Topology, before: u64, after: u64, memory_max: u64) -> Result<(), Refusal> {
    let fits = memory_max == 0 || after <= before || topology.parameter_memory + (after - before) <= memory_max;
    if fits { Ok(()) } else { Err(Refusal::MemoryOfParameters(memory_max)) }
}

/// Whether vhosts, which may be yet to come, may each have so much more, where all may take `memory_max`; 0 is no limit. One of
/// several leaves a quarter to the others.
///
/// # Errors
/// The limit that would be exceeded.
pub fn check(topology: &Topology, costs: &[(&VhostName, u64)], memory_max: u64) -> Result<(), Refusal> {
    let (all, share) = (costs.iter().map(|(_, cost)| cost).sum::<u64>(), memory_max / 4 * 3);
    let vhosts = topology.vhosts.size() + costs.iter().filter(|(vhost, _)| topology.vhost(vhost).is_none()).count();
    let mut sums = costs.iter().map(|(vhost, cost)| topology.vhost(vhost).map_or(0, |vhost| vhost.memory) + cost);
    if memory_max == 0 || all == 0 {
        Ok(())
    } else if topology.memory + all > memory_max {
        Err(Refusal::MemoryOfAll(memory_max))
    } else if vhosts > 1 && sums.any(|sum| sum > share) {
        Err(Refusal::MemoryOfVhost(share))
    } else {
        Ok(())
    }
}

/// Whether the `[limits]` of the configuration allow so many more queues and exchanges in vhosts, which may be new themselves.
///
/// # Errors
/// The key of one that does not, its value, and how many there would be.
pub fn check_counts(
    topology: &Topology,
    new: &BTreeMap<&VhostName, (usize, usize)>,
    limits: &Limits,
) -> Result<(), String> {
    let check = |key: &str, max: usize, had: usize, more: usize| match had + more {
        all if more > 0 && (1..all).contains(&max) => Err(format!("limits.{key} is {max}, and there would be {all}")),
        _ => Ok(()),
    };
    let (mut vhosts, mut all_queues, mut all_exchanges) = (0, 0, 0);
    for (name, (queues, exchanges)) in new {
        let vhost = topology.vhost(name);
        let had = vhost.map_or((0, PREDECLARED.len()), |vhost| (vhost.queues.size(), vhost.exchanges.size()));
        check("queues_per_vhost", limits.queues_per_vhost, had.0, *queues)
            .and_then(|()| check("exchanges_per_vhost", limits.exchanges_per_vhost, had.1, *exchanges))
            .map_err(|text| format!("{text} in vhost '{name}'"))?;
        vhosts += usize::from(vhost.is_none());
        (all_queues, all_exchanges) = (all_queues + queues, all_exchanges + exchanges);
    }
    check("vhosts", limits.vhosts, topology.vhosts.size(), vhosts)?;
    check("queues", limits.queues, topology.queue_count(), all_queues)?;
    check("exchanges", limits.exchanges, topology.exchange_count() + vhosts * PREDECLARED.len(), all_exchanges)
}

impl Metadata {
    pub(super) fn check_room(&self, vhost: &VhostName, cost: u64, memory_max: u64) -> Result<(), Refusal> {
        check(&self.topology, &[(vhost, cost)], memory_max)
    }

    pub(super) fn charge(&mut self, vhost: &VhostName, cost: u64) {
        self.change(vhost, |snapshot| snapshot.memory += cost);
        self.topology.memory += cost;
    }

    pub(super) fn refund(&mut self, vhost: &VhostName, cost: u64) {
        let take_off = |sum: &mut u64| *sum = sum.checked_sub(cost).expect("no more is refunded than was charged");
        self.change(vhost, |snapshot| take_off(&mut snapshot.memory));
        take_off(&mut self.topology.memory);
    }

    /// Of a binding whose source is there.
    pub(super) fn cost_of(&self, vhost: &VhostName, binding: &Binding) -> u64 {
        let source = self.vhost(vhost).and_then(|snapshot| snapshot.exchanges.get(&binding.source));
        of_binding(source.expect("bindings come after their source and go before it").kind, binding)
    }

    /// Counts anew.
    #[cfg(test)]
    pub(in crate::broker) fn check_costs(&self) {
        for (name, vhost) in &self.topology.vhosts {
            let queues = vhost.queues.values().map(|queue| of_queue(&queue.name, &queue.arguments));
            let bindings = self.bindings_from(name, None).into_iter().map(|binding| self.cost_of(name, &binding));
            let exchanges = vhost.exchanges.values().map(|exchange| of_exchange(&exchange.name, &exchange.arguments));
            assert_eq!(vhost.memory, queues.chain(bindings).chain(exchanges).sum::<u64>());
        }
        let globals = self.topology.globals.iter().map(|(name, value)| of_parameter("", name, value));
        let parameters = self.topology.vhosts.values().map(|vhost| of_parameters(vhost)).chain(globals);
        assert_eq!(self.topology.parameter_memory, parameters.sum::<u64>());
        assert_eq!(self.topology.memory, self.topology.vhosts.values().map(|vhost| vhost.memory).sum::<u64>());
    }
}
