//! The definitions machine: vhosts, users, exchanges, queues and bindings. It is the only writer of definitions; every
//! change is an `Operation` that it applies, and yields a new `Topology`.
//!
//! What becomes of durable definitions is also noted as `Change`s, from which they can be made again; what shards have to
//! hear of it, as envelopes; what happened, as notices. `Broker::apply` hands all that on.
//!
//! It decides nothing about permissions or equivalence (the session does) and knows nothing of queues' contents.

mod administration;
pub mod cost;
mod indexes;
mod operation;
mod replay;

pub(super) use operation::{Beginnings, Bounds, NewQueue, Operation};
pub use operation::{Existed, Kept, Outcome, Refusal};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::entity::{Binding, Destination, Exchange, ExchangeKind, Queue, QueueOptions, QueueType};
use crate::model::expression::Compiled;
use crate::model::ids::{ChannelRef, QueueId};
use crate::model::names::{ExchangeName, QueueName, VhostName};
use crate::model::narrow::narrow;
use crate::model::table::FieldTable;
use crate::model::vhost::VhostMetadata;
use crate::routing::QueueTarget;

use super::BrokerSettings;
use super::definitions::{Change, FIRST_QUEUE, QueueDefinition};
use super::described;
use super::envelope::Envelope;
use super::events::{EVENT_EXCHANGE, EVENT_VHOST, News, Notice};
use super::firehose::TRACE_EXCHANGE;
use super::topology::{Topology, VhostTopology};
use indexes::Indexes;
use replay::has_both_ends;

/// All definitions.
pub(super) struct Metadata {
    topology: Topology,
    indexes: BTreeMap<VhostName, Indexes>,
    /// What became of durable definitions since the last look.
    changes: Vec<Change>,
    /// What shards have to hear of since the last look.
    mail: Vec<(u16, Envelope)>,
    /// What happened since the last look, if somebody wants to know.
    notices: Vec<Notice>,
    /// Of policies.
    patterns: Compiled,
    next_queue: u64,
    /// All definitions are noted as changes, those too that do not outlive the broker: another node may have to go on with them.
    keeps_all: bool,
    /// Queue ids below this are reserved durably.
    reserved_queues: u64,
    settings: BrokerSettings,
}

/// How many queue ids are reserved at once. Those that are not given out before a restart are lost.
const QUEUE_IDS_RESERVED: u64 = 1024;

/// Exchanges every vhost has from the start.
const PREDECLARED: [(&str, ExchangeKind, bool); 7] = [
    ("", ExchangeKind::Direct, false),
    ("amq.direct", ExchangeKind::Direct, false),
    ("amq.fanout", ExchangeKind::Fanout, false),
    ("amq.topic", ExchangeKind::Topic, false),
    ("amq.headers", ExchangeKind::Headers, false),
    ("amq.match", ExchangeKind::Headers, false),
    (TRACE_EXCHANGE, ExchangeKind::Topic, true),
];

/// Whether every vhost has an exchange of this name from the start.
#[must_use]
pub fn is_predeclared(exchange: &str) -> bool {
    PREDECLARED.iter().any(|(name, ..)| *name == exchange)
}

impl Metadata {
    pub(super) fn new(settings: &BrokerSettings) -> Self {
        Self {
            topology: Topology { news: Arc::new(News::new(&settings.node_name)), ..Topology::default() },
            indexes: BTreeMap::new(),
            changes: Vec::new(),
            mail: Vec::new(),
            notices: Vec::new(),
            patterns: Compiled::default(),
            next_queue: FIRST_QUEUE,
            reserved_queues: FIRST_QUEUE,
            keeps_all: false,
            settings: settings.clone(),
        }
    }

    /// The same where several nodes are one broker.
    pub(super) fn shared(settings: &BrokerSettings) -> Self {
        Self { keeps_all: true, ..Self::new(settings) }
    }

    /// The current definitions.
    pub(super) fn topology(&self) -> &Topology {
        &self.topology
    }

    pub(super) fn vhost(&self, name: &VhostName) -> Option<&Arc<VhostTopology>> {
        self.topology.vhosts.get(name)
    }

    /// Does what an operation asks for, or says why not. The one way in which definitions change.
    ///
    /// What becomes of them is in the operation and in what was applied before: whoever applies the same operations in the
    /// same order has the same definitions. The settings say what the queues of this node do, and which shard has them.
    pub(super) fn apply(&mut self, operation: Operation) -> Outcome {
        match operation {
            Operation::SetVhost { vhost, metadata, beginnings, vhosts_max } => {
                self.set_vhost(&vhost, metadata, beginnings, vhosts_max)
            }
            Operation::RemoveVhost { vhost } => self.remove_vhost(&vhost),
            Operation::SetTracing { vhost, tracing } => self.set_tracing(&vhost, tracing),
            Operation::SetUser { user, kept } => Ok(self.set_user(user, kept)),
            Operation::RemoveUser { user } => Ok(self.remove_user(&user)),
            Operation::Grant { user, permissions } => self.grant(&user, permissions),
            Operation::SetPermission { user, vhost, permission } => self.set_permission(&user, vhost, permission),
            Operation::SetTopicPermission { user, vhost, exchange, permission } => {
                self.set_topic_permission(&user, (vhost, exchange), permission)
            }
            Operation::SetUserLimit { user, name, limit } => self.set_user_limit(&user, &name, limit),
            Operation::SetParameter { vhost, component, name, value, memory_max } => {
                let before = self.cost_of_parameter(vhost.as_ref(), &component, &name);
                let after = administration::cost_in(vhost.as_ref(), &component, &name, &value);
                cost::check_parameters(&self.topology, before, after, memory_max)?;
                self.set_parameter(vhost.as_ref(), component, name, value)
            }
            Operation::SetPolicies { vhost, policies } => self.set_policies(&vhost, policies),
            Operation::RemoveParameter { vhost, component, name } => {
                Ok(self.remove_parameter(vhost.as_ref(), component, name))
            }
            Operation::SetVhostLimit { vhost, name, limit } => self.set_vhost_limit(&vhost, &name, limit),
            Operation::AddExchange { vhost, exchange, bounds } => self.add_exchange(&vhost, exchange, bounds),
            Operation::RemoveExchange { vhost, exchange, if_unused } => {
                if if_unused && self.is_bound(&vhost, &exchange) {
                    return Err(Refusal::InUse);
                }
                Ok(self.remove_exchange(&vhost, &exchange))
            }
            Operation::AddQueue { queue, asker, bounds } => self.add_queue(queue, asker, bounds),
            Operation::AddSuperStream { vhost, exchange, partitions, bounds } => {
                self.add_super_stream(&vhost, exchange, partitions, bounds)
            }
            Operation::RemoveQueue { vhost, queue, id } => Ok(self.remove_queue(&vhost, &queue, id)),
            Operation::Bind { vhost, binding, memory_max } => self.bind(&vhost, binding, memory_max),
            Operation::Unbind { vhost, binding } => Ok(self.unbind(&vhost, &binding)),
        }
    }

    /// What became of durable definitions since the last call, in order.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// What shards have to hear of since the last call, in order.
    pub(super) fn take_mail(&mut self) -> Vec<(u16, Envelope)> {
        std::mem::take(&mut self.mail)
    }

    /// What happened since the last call, in order.
    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Notes an event, if somebody wants to know.
    fn note(&mut self, describe: impl FnOnce() -> Notice) {
        if self.topology.news.has_listeners() {
            self.notices.push(describe());
        }
    }

    /// Leaves something for the shard of a queue.
    fn post(&mut self, queue: QueueId, envelope: Envelope) {
        self.mail.push((self.shard_of(queue), envelope));
    }

    fn shard_of(&self, queue: QueueId) -> u16 {
        shard_of(queue, self.settings.shards.max(1))
    }

    /// A number for a new queue: no queue ever had it, in this run or an earlier one.
    fn new_queue_id(&mut self) -> QueueId {
        if self.next_queue >= self.reserved_queues {
            self.reserve_anew();
        }
        let id = QueueId(self.next_queue);
        self.next_queue += 1;
        id
    }

    /// Notes, as a change, the numbers that the next queues may get.
    pub(super) fn reserve_anew(&mut self) {
        self.reserved_queues = self.next_queue + QUEUE_IDS_RESERVED;
        self.changes.push(Change::ReserveQueueIds { below: self.reserved_queues });
    }

    fn add_queue(&mut self, queue: NewQueue, asker: Option<ChannelRef>, bounds: Bounds) -> Outcome {
        let vhost = self.vhost(&queue.vhost).ok_or(Refusal::NoVhost)?;
        if vhost.queues.contains_key(&queue.name) {
            return Ok(Existed::Yes);
        }
        bounds.check(|| self.topology.queue_count(), vhost.queues.size(), vhost.limits.max_queues)?;
        self.check_room(&queue.vhost, cost::of_queue(&queue.name, &queue.arguments), bounds.memory)?;
        let id = self.new_queue_id();
        let queue = self.insert_queue(id, queue);
        if self.keeps_queue(&queue) {
            let vhost = queue.vhost.clone();
            self.changes.push(Change::AddQueue { vhost, queue: QueueDefinition::of(&queue) });
        }
        self.note(|| described::queue_created(&queue));
        self.post(id, Envelope::Create { queue, ask: asker });
        Ok(Existed::No)
    }

    fn add_super_stream(
        &mut self,
        vhost: &VhostName,
        exchange: Exchange,
        partitions: Vec<(NewQueue, Binding)>,
        [of_exchanges, of_queues]: [Bounds; 2],
    ) -> Outcome {
        let VhostTopology { exchanges, queues, limits, .. } = &**self.topology.vhost(vhost).ok_or(Refusal::NoVhost)?;
        if exchanges.contains_key(&exchange.name)
            || partitions.iter().any(|(queue, _)| queues.contains_key(&queue.name))
        {
            return Ok(Existed::Yes);
        }
        if let Some(others) = partitions.len().checked_sub(1) {
            of_queues.check(|| self.topology.queue_count() + others, queues.size() + others, limits.max_queues)?;
        }
        let costs = partitions.iter().map(|(queue, binding)| {
            cost::of_queue(&queue.name, &queue.arguments) + cost::of_binding(exchange.kind, binding)
        });
        self.check_room(
            vhost,
            cost::of_exchange(&exchange.name, &exchange.arguments) + costs.sum::<u64>(),
            of_queues.memory,
        )?;
        self.add_exchange(vhost, exchange, of_exchanges)?;
        for (queue, binding) in partitions {
            self.add_queue(queue, None, Bounds::default()).expect("there is room for all");
            self.bind(vhost, binding, 0).expect("both ends were just made");
        }
        Ok(Existed::No)
    }

    /// Removes a queue and its bindings, and the auto-delete exchanges that lose their last binding.
    fn remove_queue(&mut self, vhost: &VhostName, name: &QueueName, id: QueueId) -> Existed {
        let Some((queue, sources)) = self.take_queue(vhost, name, id) else { return Existed::No };
        self.note(|| described::queue_deleted(&queue));
        if self.keeps_queue(&queue) {
            self.changes.push(Change::RemoveQueue { vhost: vhost.clone(), queue: name.clone(), id });
        }
        self.auto_delete(vhost, sources);
        Existed::Yes
    }

    fn add_exchange(&mut self, vhost: &VhostName, exchange: Exchange, bounds: Bounds) -> Outcome {
        let snapshot = self.vhost(vhost).ok_or(Refusal::NoVhost)?;
        if snapshot.exchanges.contains_key(&exchange.name) {
            return Ok(Existed::Yes);
        }
        bounds.check_exchanges(&self.topology, snapshot)?;
        self.check_room(vhost, cost::of_exchange(&exchange.name, &exchange.arguments), bounds.memory)?;
        let exchange = Arc::new(exchange);
        self.note(|| described::exchange_created(vhost, &exchange));
        if self.keeps_all || exchange.durable {
            self.changes.push(Change::AddExchange { vhost: vhost.clone(), exchange: Arc::clone(&exchange) });
        }
        self.insert_exchange(vhost, exchange);
        Ok(Existed::No)
    }

    /// Removes an exchange with all bindings from and to it, and the auto-delete exchanges that lose their last one.
    fn remove_exchange(&mut self, vhost: &VhostName, name: &ExchangeName) -> Existed {
        let Some(sources) = self.delete_exchange(vhost, name) else { return Existed::No };
        self.auto_delete(vhost, sources);
        Existed::Yes
    }

    fn bind(&mut self, vhost: &VhostName, binding: Binding, memory_max: u64) -> Outcome {
        let snapshot = self.vhost(vhost).ok_or(Refusal::NoVhost)?;
        if !has_both_ends(snapshot, &binding) {
            return Err(Refusal::NoEnd);
        }
        let room = self.check_room(vhost, self.cost_of(vhost, &binding), memory_max);
        if let Err(refusal) = room.and_then(|()| self.check_weights(vhost, &binding))
            && !self.has_binding(vhost, &binding)
        {
            return Err(refusal);
        }
        let binding = Arc::new(binding);
        if !self.insert_binding(vhost, &binding) {
            return Ok(Existed::Yes);
        }
        if self.is_durable(vhost, &binding) {
            self.changes.push(Change::Bind { vhost: vhost.clone(), binding });
        }
        Ok(Existed::No)
    }

    /// Removes a binding, and its source if that was its last one and it is auto-delete.
    fn unbind(&mut self, vhost: &VhostName, binding: &Binding) -> Existed {
        if !self.take_binding(vhost, binding) {
            return Existed::No;
        }
        if self.is_durable(vhost, binding) {
            self.changes.push(Change::Unbind { vhost: vhost.clone(), binding: Arc::new(binding.clone()) });
        }
        self.auto_delete(vhost, BTreeSet::from([binding.source.clone()]));
        Existed::Yes
    }

    /// Whether it was not there.
    fn insert_vhost(&mut self, name: &VhostName, metadata: Arc<VhostMetadata>) -> bool {
        if self.vhost(name).is_some() {
            self.change(name, |vhost| vhost.metadata = metadata);
            return false;
        }
        let mut vhost = VhostTopology { metadata, ..VhostTopology::default() };
        let own = (name.as_str() == EVENT_VHOST).then_some((EVENT_EXCHANGE, ExchangeKind::Topic, true));
        for (exchange, kind, internal) in PREDECLARED.into_iter().chain(own) {
            let exchange = Exchange {
                name: exchange.into(),
                kind,
                durable: true,
                auto_delete: false,
                internal,
                arguments: FieldTable::default(),
                alternate: None,
            };
            vhost.memory += cost::of_exchange(&exchange.name, &exchange.arguments);
            vhost.insert_exchange(Arc::new(exchange));
        }
        self.topology.memory += vhost.memory;
        self.topology.vhosts.insert_mut(name.clone(), Arc::new(vhost));
        self.indexes.insert(name.clone(), Indexes::default());
        true
    }

    /// Puts a queue there; what it does follows from its arguments and the policies.
    fn insert_queue(&mut self, id: QueueId, new: NewQueue) -> Arc<Queue> {
        let NewQueue { vhost, name, durable, exclusive, auto_delete, arguments } = new;
        let queue = Arc::new(self.with_policies(Queue {
            id,
            vhost,
            name,
            durable,
            exclusive,
            auto_delete,
            arguments,
            options: QueueOptions::default(),
            policy: None,
            statistics: Arc::default(),
        }));
        self.charge(&queue.vhost, cost::of_queue(&queue.name, &queue.arguments));
        let target = QueueTarget { id, shard: self.shard_of(id) };
        if let Some(owner) = queue.exclusive {
            let indexes = self.indexes.entry(queue.vhost.clone()).or_default();
            indexes.exclusive.entry(owner).or_default().insert(queue.name.clone());
        }
        self.change(&queue.vhost, |snapshot| {
            snapshot.routing.insert_queue(queue.name.clone(), target);
            queue.exclusive.into_iter().for_each(|owner| snapshot.routing.set_home(&queue.name, owner.node()));
            snapshot.names.insert_mut(queue.id, queue.name.clone());
            snapshot.streams += u64::from(queue.queue_type() == QueueType::Stream);
            snapshot.queues.insert_mut(queue.name.clone(), Arc::clone(&queue));
        });
        queue
    }

    /// Takes out a queue and its bindings; with it come the exchanges that lost one.
    fn take_queue(
        &mut self,
        vhost: &VhostName,
        name: &QueueName,
        id: QueueId,
    ) -> Option<(Arc<Queue>, BTreeSet<ExchangeName>)> {
        let queue = self.vhost(vhost)?.queues.get(name).filter(|queue| queue.id == id).cloned()?;
        let sources = self.take_bindings_to(vhost, &Destination::Queue(name.clone()));
        if let Some(indexes) = self.indexes.get_mut(vhost)
            && let Some(owner) = queue.exclusive
            && let Some(owned) = indexes.exclusive.get_mut(&owner)
        {
            owned.remove(name);
            if owned.is_empty() {
                indexes.exclusive.remove(&owner);
            }
        }
        self.change(vhost, |snapshot| {
            snapshot.routing.remove_queue(name);
            snapshot.names.remove_mut(&id);
            snapshot.streams -= u64::from(queue.queue_type() == QueueType::Stream);
            snapshot.queues.remove_mut(name);
            Arc::make_mut(&mut snapshot.removed).add_queue(&queue.statistics);
        });
        Arc::make_mut(&mut self.topology.removed).add_queue(queue.queue_type(), &queue.statistics);
        self.refund(vhost, cost::of_queue(name, &queue.arguments));
        Some((queue, sources))
    }

    fn insert_exchange(&mut self, vhost: &VhostName, exchange: Arc<Exchange>) {
        self.charge(vhost, cost::of_exchange(&exchange.name, &exchange.arguments));
        self.change(vhost, |snapshot| {
            let alternate = snapshot.alternate_of(&exchange);
            let exchange = if exchange.alternate == alternate {
                exchange
            } else {
                Arc::new(Exchange { alternate, ..(*exchange).clone() })
            };
            snapshot.insert_exchange(exchange);
        });
    }

    /// Takes out an exchange and its bindings; with it come the exchanges that lost one that led to it.
    fn take_exchange(
        &mut self,
        vhost: &VhostName,
        name: &ExchangeName,
    ) -> Option<(Arc<Exchange>, BTreeSet<ExchangeName>)> {
        let exchange = self.vhost(vhost)?.exchanges.get(name).cloned()?;
        let from = self.indexes.get(vhost).and_then(|indexes| indexes.by_source.get(name));
        let from: Vec<_> =
            from.into_iter().flat_map(BTreeMap::values).map(|placed| Arc::clone(&placed.binding)).collect();
        for binding in from {
            self.take_binding(vhost, &binding);
        }
        let sources = self.take_bindings_to(vhost, &Destination::Exchange(name.clone()));
        let statistics = self.vhost(vhost).and_then(|snapshot| snapshot.exchange_statistics.get(name)).cloned();
        if let Some(statistics) = statistics {
            Arc::make_mut(&mut self.topology.removed).add_exchange(&statistics);
            self.change(vhost, |snapshot| Arc::make_mut(&mut snapshot.removed).add_exchange(&statistics));
        }
        self.change(vhost, |snapshot| {
            snapshot.routing.remove_exchange(name);
            snapshot.exchanges.remove_mut(name);
            snapshot.exchange_statistics.remove_mut(name);
        });
        self.refund(vhost, cost::of_exchange(&exchange.name, &exchange.arguments));
        Some((exchange, sources))
    }

    /// Takes out an exchange, if it is there, and notes it.
    fn delete_exchange(&mut self, vhost: &VhostName, name: &ExchangeName) -> Option<BTreeSet<ExchangeName>> {
        let (exchange, sources) = self.take_exchange(vhost, name)?;
        self.exchange_deleted(vhost, &exchange);
        if self.keeps_all || exchange.durable {
            self.changes.push(Change::RemoveExchange { vhost: vhost.clone(), exchange: name.clone() });
        }
        Some(sources)
    }

    /// Tells of the end of an exchange, alone or with its vhost.
    fn exchange_deleted(&mut self, vhost: &VhostName, exchange: &Exchange) {
        self.note(|| described::exchange_deleted(vhost, &exchange.name));
        if exchange.kind == ExchangeKind::RecentHistory {
            // One shard has all histories.
            self.mail.push((0, Envelope::Forget { vhost: vhost.clone(), exchange: exchange.name.clone() }));
        }
    }

    /// Removes those of the exchanges that are auto-delete and have no bindings left, and so on.
    fn auto_delete(&mut self, vhost: &VhostName, mut sources: BTreeSet<ExchangeName>) {
        // Not by recursion: clients decide how long a chain of exchanges is.
        while let Some(name) = sources.pop_first() {
            let exchange = self.vhost(vhost).and_then(|snapshot| snapshot.exchanges.get(&name));
            if exchange.is_some_and(|exchange| exchange.auto_delete) && !self.is_bound(vhost, &name) {
                sources.extend(self.delete_exchange(vhost, &name).into_iter().flatten());
            }
        }
    }

    /// Changes a vhost: in place where no published snapshot shares it, on a copy otherwise.
    fn change(&mut self, vhost: &VhostName, change: impl FnOnce(&mut VhostTopology)) {
        if let Some(snapshot) = self.topology.vhosts.get_mut(vhost) {
            change(Arc::make_mut(snapshot));
        }
    }
}

/// The shard that owns a queue.
pub(super) fn shard_of(queue: QueueId, shards: u16) -> u16 {
    narrow(queue.0 % u64::from(shards), "a rest is smaller than the number of shards")
}
