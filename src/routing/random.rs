//! Exchanges that pick one of their bindings: at random (`x-random`, `x-local-random`) or by a hash of the routing keys
//! (`x-modulus-hash`). Binding keys do not matter, and a destination bound n times is picked n times as often.
//!
//! An exclusive queue is local to the node of its owner, and any other to all nodes, which all have it. So on a single node
//! `x-local-random` is `x-random`.

use std::cmp::Ordering;
use std::sync::Arc;

use super::destinations::{ArgumentBytes, NewBinding};
use super::hash::hash_keys;
use super::ranked::{Rank, Ranked};
use super::targets::QueueTarget;
use super::visit::Visit;
use crate::model::entity::{Binding, Destination};
use crate::model::names::RoutingKey;
use crate::model::narrow::narrow;

/// Bindings sorted by destination, so that the pick by hash does not depend on the order in which they were made.
#[derive(Clone, Debug, Default)]
pub(super) struct PickOne(Ranked<Choice>);

/// Bindings by the node to which their destinations are local, ascending; 0 stands for all. None is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct PickLocal(Vec<(u16, PickOne)>);

#[derive(Clone, Debug)]
struct Choice {
    destination: Destination,
    key: RoutingKey,
    arguments: ArgumentBytes,
    queue: Option<QueueTarget>,
}

impl PickOne {
    pub(super) fn bind(&mut self, new: &NewBinding<'_>) -> bool {
        self.0.insert(Choice::new(new.binding, &new.arguments, new.queue))
    }

    pub(super) fn unbind(&mut self, binding: &Binding, arguments: &ArgumentBytes) -> bool {
        self.0.remove(&Choice::new(binding, arguments, None))
    }

    /// `random` is uniform over all values; the pick is uniform over the bindings.
    pub(super) fn route_random<'t>(&'t self, random: u64, visit: &mut Visit<'t, '_>) {
        self.pick(scaled(random, self.0.total()), visit);
    }

    pub(super) fn route_modulus<'t>(&'t self, visit: &mut Visit<'t, '_>) {
        if let Some(rank) = hash_keys(visit.keys).checked_rem(self.0.total()) {
            self.pick(rank, visit);
        }
    }

    fn pick<'t>(&'t self, rank: u64, visit: &mut Visit<'t, '_>) {
        if let Some(choice) = self.0.at(rank) {
            visit.lead(&choice.destination, choice.queue);
        }
    }
}

impl PickLocal {
    pub(super) fn bind(&mut self, new: &NewBinding<'_>) -> bool {
        let at = self.0.partition_point(|(home, _)| *home < new.home);
        if self.0.get(at).is_none_or(|(home, _)| *home != new.home) {
            self.0.insert(at, (new.home, PickOne::default()));
        }
        self.0[at].1.bind(new)
    }

    pub(super) fn unbind(&mut self, binding: &Binding, arguments: &ArgumentBytes) -> bool {
        let existed = self.0.iter_mut().any(|(_, pick)| pick.unbind(binding, arguments));
        self.0.retain(|(_, pick)| pick.0.total() > 0);
        existed
    }

    /// As [`PickOne::route_random`], among those that are local to the publisher.
    pub(super) fn route<'t>(&'t self, random: u64, visit: &mut Visit<'t, '_>) {
        let node = visit.facts.node;
        let local =
            || self.0.iter().filter(move |(home, _)| node == 0 || [0, node].contains(home)).map(|(_, pick)| pick);
        let mut rank = scaled(random, local().map(|pick| pick.0.total()).sum());
        for pick in local() {
            match rank.checked_sub(pick.0.total()) {
                Some(rest) => rank = rest,
                None => return pick.pick(rank, visit),
            }
        }
    }
}

/// A number below `total` of one that is uniform over all values.
fn scaled(random: u64, total: u64) -> u64 {
    narrow((u128::from(random) * u128::from(total)) >> 64, "below the total, which is a u64")
}

impl Choice {
    fn new(binding: &Binding, arguments: &ArgumentBytes, queue: Option<QueueTarget>) -> Self {
        let Binding { destination, key, .. } = binding.clone();
        Self { destination, key, arguments: Arc::clone(arguments), queue }
    }

    fn place(&self) -> (u8, &str, &RoutingKey, &ArgumentBytes) {
        let (kind, name) = match &self.destination {
            Destination::Exchange(name) => (0, name.as_str()),
            Destination::Queue(name) => (1, name.as_str()),
        };
        (kind, name, &self.key, &self.arguments)
    }
}

impl Rank for Choice {
    fn order(&self, other: &Self) -> Ordering {
        self.place().cmp(&other.place())
    }

    fn weight(&self) -> u64 {
        1
    }
}
