//! Definitions from the changes that were noted of them, and the changes that make them from nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::claim::Claims;
use crate::model::entity::{Binding, Destination, Exchange, Queue};
use crate::model::ids::QueueId;
use crate::model::names::VhostName;

use super::super::definitions::{Change, FIRST_QUEUE, QueueDefinition, ReplayError, survives};
use super::super::events::EVENT_EXCHANGE;
use super::super::topology::VhostTopology;
use super::{Metadata, NewQueue, is_predeclared};

/// Above all ids that a broker gives out in its life. What is above them in a log's number has a meaning of its own, see
/// [`crate::log::LogId`].
const QUEUE_ID_MAX: u64 = 1 << 48;

impl Metadata {
    /// Applies a change that was made before, without noting it again. Changes may be replayed over definitions that
    /// contain them already, provided that all that followed them are replayed as well; only the order of a consistent
    /// hash exchange's destinations may then be another one.
    pub(in crate::broker) fn replay(&mut self, change: Change) -> Result<(), ReplayError> {
        match change {
            Change::SetVhost { vhost, metadata, tracing } => {
                self.insert_vhost(&vhost, metadata);
                self.insert_tracing(&vhost, tracing);
            }
            Change::RemoveVhost { vhost } => self.take_vhost(&vhost),
            Change::SetUser { user } => self.topology.users.insert_mut(user.name.clone(), user),
            Change::RemoveUser { user } => _ = self.topology.users.remove_mut(&user),
            Change::SetParameter { vhost, component, name, value } => {
                self.insert_parameter(vhost.as_ref(), component, name, value)?;
            }
            Change::RemoveParameter { vhost, component, name } => {
                self.take_parameter(vhost.as_ref(), &component, &name);
            }
            Change::AddExchange { vhost, exchange } => {
                self.known(&vhost)?;
                self.take_exchange(&vhost, &exchange.name);
                self.insert_exchange(&vhost, exchange);
            }
            Change::RemoveExchange { vhost, exchange } => {
                self.known(&vhost)?;
                self.take_exchange(&vhost, &exchange);
            }
            Change::AddQueue { vhost, queue } => self.replay_queue(vhost, queue)?,
            Change::RemoveQueue { vhost, queue, id } => {
                self.known(&vhost)?;
                self.take_queue(&vhost, &queue, id);
            }
            Change::Bind { vhost, binding } => {
                // An end that is missing was removed later, and the binding with it.
                if has_both_ends(self.known(&vhost)?, &binding) {
                    self.insert_binding(&vhost, &binding);
                }
            }
            Change::Unbind { vhost, binding } => {
                self.known(&vhost)?;
                self.take_binding(&vhost, &binding);
            }
            Change::ReserveQueueIds { below } => self.reserve_queue_ids(below)?,
        }
        Ok(())
    }

    /// What makes the durable definitions from nothing, in order; bindings in the order in which they were made.
    pub(in crate::broker) fn durable(&self) -> Vec<Change> {
        let mut changes = vec![Change::ReserveQueueIds { below: self.reserved_queues }];
        changes.extend(self.administration());
        for (vhost, indexes) in &self.indexes {
            let Some(snapshot) = self.vhost(vhost) else { continue };
            let mut exchanges: Vec<_> =
                snapshot.exchanges.values().filter(|exchange| self.keeps_exchange(exchange)).collect();
            exchanges.sort_by(|a, b| a.name.cmp(&b.name));
            changes.extend(exchanges.into_iter().map(|exchange| {
                let exchange = Arc::clone(exchange);
                Change::AddExchange { vhost: vhost.clone(), exchange }
            }));
            let mut queues: Vec<_> = snapshot.queues.values().filter(|queue| self.keeps_queue(queue)).collect();
            queues.sort_by_key(|queue| queue.id);
            changes.extend(queues.into_iter().map(|queue| {
                let queue = QueueDefinition::of(queue);
                Change::AddQueue { vhost: vhost.clone(), queue }
            }));
            let bindings = indexes.by_source.values().flat_map(BTreeMap::values);
            let mut bindings: Vec<_> = bindings.filter(|placed| self.is_durable(vhost, &placed.binding)).collect();
            bindings.sort_by_key(|placed| placed.place);
            changes.extend(bindings.into_iter().map(|placed| {
                let binding = Arc::clone(&placed.binding);
                Change::Bind { vhost: vhost.clone(), binding }
            }));
        }
        changes
    }

    fn replay_queue(&mut self, vhost: VhostName, queue: QueueDefinition) -> Result<(), ReplayError> {
        let id = queue.id;
        if id.0 < FIRST_QUEUE {
            return Err(ReplayError::QueueId(id.0));
        }
        let known = self.known(&vhost)?;
        if known.names.get(&id).is_some_and(|name| *name != queue.name) {
            return Err(ReplayError::TakenQueueId { vhost, queue: queue.name, id });
        }
        let old = known.queues.get(&queue.name).map(|old| old.id);
        self.reserve_queue_ids(id.0.saturating_add(1))?;
        if let Some(old) = old {
            self.take_queue(&vhost, &queue.name, old);
        }
        let QueueDefinition { name, durable, exclusive, auto_delete, arguments, .. } = queue;
        self.insert_queue(id, NewQueue { vhost, name, durable, exclusive, auto_delete, arguments });
        Ok(())
    }

    fn reserve_queue_ids(&mut self, below: u64) -> Result<(), ReplayError> {
        if below > QUEUE_ID_MAX {
            return Err(ReplayError::QueueId(below));
        }
        self.next_queue = self.next_queue.max(below);
        self.reserved_queues = self.reserved_queues.max(below);
        Ok(())
    }

    pub(super) fn known(&self, vhost: &VhostName) -> Result<&VhostTopology, ReplayError> {
        self.vhost(vhost).map(Arc::as_ref).ok_or_else(|| ReplayError::NoVhost(vhost.clone()))
    }

    /// Whether changes tell of a queue.
    pub(super) fn keeps_queue(&self, queue: &Queue) -> bool {
        self.keeps_all || survives(queue)
    }

    /// Whether somebody declared an exchange, and changes tell of it.
    fn keeps_exchange(&self, exchange: &Exchange) -> bool {
        let name = exchange.name.as_str();
        (self.keeps_all || exchange.durable) && name != EVENT_EXCHANGE && !is_predeclared(name)
    }

    /// No queue is to get this id: the log has had it.
    pub(in crate::broker) fn pass_over(&mut self, queue: QueueId) {
        self.next_queue = self.next_queue.max(queue.0 + 1);
        if self.next_queue > self.reserved_queues {
            // Whoever leads next may have nothing of it any more, while a third node has.
            self.reserve_anew();
        }
    }

    /// Gives a queue that has no messages another id. It keeps its bindings.
    pub(in crate::broker) fn renumber(&mut self, queue: &Queue) {
        let (vhost, id) = (&queue.vhost, self.new_queue_id());
        let destination = Destination::Queue(queue.name.clone());
        let to = self.indexes.get(vhost).and_then(|indexes| indexes.by_destination.get(&destination));
        let bindings = to.into_iter().flat_map(BTreeMap::values).filter(|binding| self.is_durable(vhost, binding));
        let mut changes = vec![Change::AddQueue {
            vhost: vhost.clone(),
            queue: QueueDefinition { id, ..QueueDefinition::of(queue) },
        }];
        changes.extend(bindings.map(|binding| Change::Bind { vhost: vhost.clone(), binding: Arc::clone(binding) }));
        for change in changes {
            self.replay(change.clone()).expect("the vhost is there, and the id is new");
            self.changes.push(change);
        }
    }

    /// Removes what ends with its clients, unless they are still there; and all that does not outlive the broker, unless it goes
    /// on with another node. Whether there was any of the latter.
    pub(in crate::broker) fn end_transient(&mut self, claims: &Claims) -> bool {
        let mut was_any = false;
        if !claims.continues {
            self.end_tracing();
        }
        let claimants = claims.claimants();
        let ends = |queue: &&Arc<Queue>| match queue.exclusive {
            Some(owner) => !claims.continues || !claimants.contains(&owner),
            None => !claims.continues && !queue.durable,
        };
        let vhosts: Vec<_> =
            self.topology.vhosts.iter().map(|(name, vhost)| (name.clone(), Arc::clone(vhost))).collect();
        for (vhost, snapshot) in vhosts {
            for queue in snapshot.queues.values().filter(ends) {
                was_any |= queue.exclusive.is_none();
                self.remove_queue(&vhost, &queue.name, queue.id);
            }
            for exchange in snapshot.exchanges.values().filter(|exchange| !claims.continues && !exchange.durable) {
                was_any = true;
                self.remove_exchange(&vhost, &exchange.name);
            }
        }
        was_any
    }

    /// Whether both ends survive a restart.
    pub(super) fn is_durable(&self, vhost: &VhostName, binding: &Binding) -> bool {
        let Some(snapshot) = self.vhost(vhost) else { return false };
        let durable = |name| snapshot.exchanges.get(name).is_some_and(|exchange| self.keeps_all || exchange.durable);
        durable(&binding.source)
            && match &binding.destination {
                Destination::Queue(name) => snapshot.queues.get(name).is_some_and(|queue| self.keeps_queue(queue)),
                Destination::Exchange(name) => durable(name),
            }
    }
}

pub(super) fn has_both_ends(vhost: &VhostTopology, binding: &Binding) -> bool {
    vhost.exchanges.contains_key(&binding.source)
        && match &binding.destination {
            Destination::Queue(name) => vhost.queues.contains_key(name),
            Destination::Exchange(name) => vhost.exchanges.contains_key(name),
        }
}
