//! Bindings by their source and by their destination, and exclusive queues by their owner: what the snapshot lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::entity::{Binding, Destination, ExchangeKind, Queue};
use crate::model::ids::ConnectionId;
use crate::model::names::{ExchangeName, QueueName, VhostName};

use super::super::described;
use super::Metadata;

/// What identifies a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BindingKey {
    source: ExchangeName,
    destination: Destination,
    key: Vec<u8>,
    /// Encoded, sorted by key.
    arguments: Vec<u8>,
}

/// A binding and its place in the order in which bindings were made: consistent hashing depends on that order.
pub(super) struct Placed {
    pub(super) place: u64,
    pub(super) binding: Arc<Binding>,
}

/// The indexes of one vhost that are not part of its snapshot.
#[derive(Default)]
pub(super) struct Indexes {
    pub(super) by_source: BTreeMap<ExchangeName, BTreeMap<BindingKey, Placed>>,
    pub(super) by_destination: BTreeMap<Destination, BTreeMap<BindingKey, Arc<Binding>>>,
    next_place: u64,
    pub(super) exclusive: BTreeMap<ConnectionId, BTreeSet<QueueName>>,
}

impl Metadata {
    /// The bindings of a vhost that have this source, or all of them, in the order in which they were made.
    pub(in crate::broker) fn bindings_from(
        &self,
        vhost: &VhostName,
        source: Option<&ExchangeName>,
    ) -> Vec<Arc<Binding>> {
        let Some(indexes) = self.indexes.get(vhost) else { return Vec::new() };
        let of_source: Vec<_> = match source {
            Some(source) => indexes.by_source.get(source).into_iter().flat_map(BTreeMap::values).collect(),
            None => indexes.by_source.values().flat_map(BTreeMap::values).collect(),
        };
        let mut placed = of_source;
        placed.sort_by_key(|placed| placed.place);
        placed.into_iter().map(|placed| Arc::clone(&placed.binding)).collect()
    }

    /// The bindings that lead to a destination.
    pub(in crate::broker) fn bindings_to(&self, vhost: &VhostName, destination: &Destination) -> Vec<Arc<Binding>> {
        let indexes = self.indexes.get(vhost);
        let bindings = indexes.and_then(|indexes| indexes.by_destination.get(destination));
        bindings.into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// The exclusive queues of a connection.
    pub(in crate::broker) fn exclusive_queues(&self, vhost: &VhostName, owner: ConnectionId) -> Vec<Arc<Queue>> {
        let names = self.indexes.get(vhost).and_then(|indexes| indexes.exclusive.get(&owner));
        let snapshot = self.vhost(vhost);
        names
            .into_iter()
            .flatten()
            .filter_map(|name| snapshot.and_then(|snapshot| snapshot.queues.get(name)).cloned())
            .collect()
    }

    /// Whether the exchange is the source of any binding.
    pub(in crate::broker) fn is_bound(&self, vhost: &VhostName, exchange: &ExchangeName) -> bool {
        let indexes = self.indexes.get(vhost);
        indexes.and_then(|indexes| indexes.by_source.get(exchange)).is_some_and(|bindings| !bindings.is_empty())
    }

    /// Whether there is that very one.
    pub(in crate::broker) fn has_binding(&self, vhost: &VhostName, binding: &Binding) -> bool {
        let of_source = self.indexes.get(vhost).and_then(|indexes| indexes.by_source.get(&binding.source));
        of_source.is_some_and(|bindings| bindings.contains_key(&BindingKey::of(binding)))
    }

    /// Whether it was not there.
    pub(super) fn insert_binding(&mut self, vhost: &VhostName, binding: &Arc<Binding>) -> bool {
        let key = BindingKey::of(binding);
        let Some(indexes) = self.indexes.get_mut(vhost) else { return false };
        let of_source = indexes.by_source.entry(binding.source.clone()).or_default();
        if of_source.contains_key(&key) {
            return false;
        }
        of_source.insert(key.clone(), Placed { place: indexes.next_place, binding: Arc::clone(binding) });
        indexes.next_place += 1;
        indexes.by_destination.entry(binding.destination.clone()).or_default().insert(key, Arc::clone(binding));
        self.change(vhost, |snapshot| {
            snapshot.routing.bind(binding);
        });
        self.charge(vhost, self.cost_of(vhost, binding));
        self.note(|| described::binding("binding.created", vhost, binding));
        true
    }

    /// Takes out all bindings to a destination; what comes back is their sources.
    pub(super) fn take_bindings_to(&mut self, vhost: &VhostName, destination: &Destination) -> BTreeSet<ExchangeName> {
        let to = self.indexes.get(vhost).and_then(|indexes| indexes.by_destination.get(destination));
        let to: Vec<_> = to.into_iter().flat_map(BTreeMap::values).cloned().collect();
        for binding in &to {
            self.take_binding(vhost, binding);
        }
        to.into_iter().map(|binding| binding.source.clone()).collect()
    }

    pub(super) fn take_binding(&mut self, vhost: &VhostName, binding: &Binding) -> bool {
        let key = BindingKey::of(binding);
        let Some(indexes) = self.indexes.get_mut(vhost) else { return false };
        let Some(taken) = take(&mut indexes.by_source, &binding.source, &key) else { return false };
        take(&mut indexes.by_destination, &binding.destination, &key);
        self.refund(vhost, self.cost_of(vhost, &taken.binding));
        self.hand_on(vhost, &taken);
        self.change(vhost, |snapshot| {
            snapshot.routing.unbind(binding);
        });
        self.note(|| described::binding("binding.deleted", vhost, binding));
        true
    }

    /// Refuses one more binding of a consistent hash exchange to a destination that has many: each change goes through all of them.
    pub(super) fn check_weights(&self, vhost: &VhostName, binding: &Binding) -> Result<(), super::Refusal> {
        const WEIGHTS_MAX: usize = 256;
        let of_source = self.indexes.get(vhost).and_then(|indexes| indexes.by_source.get(&binding.source));
        let Some(of_source) = of_source.filter(|_| self.is_weighted(vhost, binding)) else { return Ok(()) };
        let others = of_source.range(BindingKey::first_like(binding)..);
        match others.take_while(|(key, _)| key.destination == binding.destination).nth(WEIGHTS_MAX - 1) {
            Some(_) => Err(super::Refusal::LimitOfDestination(WEIGHTS_MAX)),
            None => Ok(()),
        }
    }

    fn is_weighted(&self, vhost: &VhostName, binding: &Binding) -> bool {
        let exchange = self.vhost(vhost).and_then(|snapshot| snapshot.exchanges.get(&binding.source));
        exchange.is_some_and(|exchange| exchange.kind == ExchangeKind::ConsistentHash)
    }

    /// A destination keeps its place in a consistent hash exchange as long as it has any binding there: the next one gets
    /// the place of the one that was taken.
    fn hand_on(&mut self, vhost: &VhostName, taken: &Placed) {
        if !self.is_weighted(vhost, &taken.binding) {
            return;
        }
        let indexes = self.indexes.get_mut(vhost);
        let Some(of_source) = indexes.and_then(|indexes| indexes.by_source.get_mut(&taken.binding.source)) else {
            return;
        };
        let others = of_source.range_mut(BindingKey::first_like(&taken.binding)..).map(|(_, placed)| placed);
        let others = others.take_while(|placed| placed.binding.destination == taken.binding.destination);
        if let Some(next) = others.min_by_key(|placed| placed.place) {
            next.place = next.place.min(taken.place);
        }
    }
}

impl BindingKey {
    /// The lowest with the same ends.
    fn first_like(Binding { source, destination, .. }: &Binding) -> Self {
        Self { source: source.clone(), destination: destination.clone(), key: Vec::new(), arguments: Vec::new() }
    }

    fn of(binding: &Binding) -> Self {
        let mut arguments = Vec::new();
        binding.arguments.encode(&mut arguments);
        Self {
            source: binding.source.clone(),
            destination: binding.destination.clone(),
            key: binding.key.as_bytes().to_vec(),
            arguments,
        }
    }
}

fn take<K: Ord, V>(index: &mut BTreeMap<K, BTreeMap<BindingKey, V>>, at: &K, key: &BindingKey) -> Option<V> {
    let bindings = index.get_mut(at)?;
    let taken = bindings.remove(key);
    if bindings.is_empty() {
        index.remove(at);
    }
    taken
}
