//! A plain model of definitions: what there is, in lists, and what of it survives a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::super::User;
use super::super::super::metadata::{Existed, Metadata, Operation, Outcome, Refusal};
use super::super::{Change, QueueDefinition};
use super::operations::{aimed, is_asked_for};
use crate::model::entity::{Binding, Destination, Exchange, Queue};
use crate::model::names::{ExchangeName, QueueName, VhostName};
use crate::routing::{QueueTarget, RoutingTable};

#[derive(Default)]
pub(super) struct Model {
    vhosts: BTreeMap<VhostName, Vhost>,
    users: BTreeMap<String, User>,
}

#[derive(Default)]
struct Vhost {
    /// What survives, as routing sees it.
    routing: RoutingTable,
    exchanges: Vec<Exchange>,
    queues: Vec<Arc<Queue>>,
    bindings: Vec<Binding>,
}

impl Vhost {
    fn has(&self, name: &ExchangeName) -> bool {
        name.as_str().starts_with("amq.") || self.exchanges.iter().any(|exchange| exchange.name == *name)
    }

    fn survives(&self, binding: &Binding) -> bool {
        let exchange = |name: &ExchangeName| {
            name.as_str().starts_with("amq.")
                || self.exchanges.iter().any(|exchange| exchange.durable && exchange.name == *name)
        };
        exchange(&binding.source)
            && match &binding.destination {
                Destination::Exchange(name) => exchange(name),
                Destination::Queue(name) => self.queues.iter().any(|queue| lasts(queue) && queue.name == *name),
            }
    }

    /// Removes bindings, and then the auto-delete exchanges among their sources that have no others.
    fn unbind(&mut self, doomed: impl Fn(&Binding) -> bool) {
        for Binding { source, .. } in self.take_bindings(doomed) {
            let auto_delete = self.exchanges.iter().any(|exchange| exchange.auto_delete && exchange.name == source);
            if auto_delete && self.bindings.iter().all(|binding| binding.source != source) {
                self.remove_exchange(&source);
            }
        }
    }

    fn add_exchange(&mut self, exchange: Exchange) -> bool {
        if self.has(&exchange.name) {
            return true;
        }
        if exchange.durable {
            self.routing.insert_exchange(&exchange);
        }
        self.exchanges.push(exchange);
        false
    }

    fn add_queue(&mut self, queue: &Arc<Queue>) -> bool {
        if self.queues.iter().any(|known| known.name == queue.name) {
            return true;
        }
        if lasts(queue) {
            let shard = u16::try_from(queue.id.0 % 3).unwrap();
            self.routing.insert_queue(queue.name.clone(), QueueTarget { id: queue.id, shard });
        }
        self.queues.push(Arc::clone(queue));
        false
    }

    fn remove_queue(&mut self, name: &QueueName) -> bool {
        let Some(at) = self.queues.iter().position(|queue| queue.name == *name) else { return false };
        self.unbind(|binding| binding.destination == Destination::Queue(name.clone()));
        if lasts(&self.queues.remove(at)) {
            self.routing.remove_queue(name);
        }
        true
    }

    fn bind(&mut self, binding: Binding) -> Result<bool, Refusal> {
        let has_destination = match &binding.destination {
            Destination::Queue(name) => self.queues.iter().any(|queue| queue.name == *name),
            Destination::Exchange(name) => self.has(name),
        };
        if !has_destination || !self.has(&binding.source) {
            return Err(Refusal::NoEnd);
        }
        if self.bindings.contains(&binding) {
            return Ok(true);
        }
        if self.survives(&binding) {
            self.routing.bind(&binding);
        }
        self.bindings.push(binding);
        Ok(false)
    }

    fn take_bindings(&mut self, doomed: impl Fn(&Binding) -> bool) -> Vec<Binding> {
        let (gone, left): (Vec<_>, _) = self.bindings.iter().cloned().partition(|binding| doomed(binding));
        for binding in gone.iter().filter(|binding| self.survives(binding)).cloned().collect::<Vec<_>>() {
            self.routing.unbind(&binding);
        }
        self.bindings = left;
        gone
    }

    fn remove_exchange(&mut self, name: &ExchangeName) {
        self.take_bindings(|binding| binding.source == *name);
        self.unbind(|binding| binding.destination == Destination::Exchange(name.clone()));
        if let Some(at) = self.exchanges.iter().position(|exchange| exchange.name == *name)
            && self.exchanges.remove(at).durable
        {
            self.routing.remove_exchange(name);
        }
    }
}

impl Model {
    /// Does the same to the model and to the definitions, which must have found what the model knows.
    pub(super) fn apply(&mut self, metadata: &mut Metadata, operation: Operation) {
        let operation = aimed(metadata, operation);
        if is_asked_for(metadata, &operation) {
            let outcome = metadata.apply(operation.clone());
            assert_eq!(outcome, self.follow(metadata, operation));
        }
    }

    fn follow(&mut self, metadata: &Metadata, operation: Operation) -> Outcome {
        let existed = match operation {
            Operation::SetVhost { vhost: name, .. } => {
                let existed = self.vhosts.contains_key(&name);
                let predeclared = &metadata.vhost(&name).unwrap().exchanges;
                self.vhosts.entry(name).or_insert_with(|| {
                    let mut model = Vhost::default();
                    predeclared.values().for_each(|exchange| model.routing.insert_exchange(exchange));
                    model
                });
                existed
            }
            Operation::SetUser { mut user, .. } => {
                user.permissions.retain(|vhost, _| self.vhosts.contains_key(vhost));
                self.users.insert(user.name.to_string(), user).is_some()
            }
            Operation::AddExchange { vhost, exchange, .. } => self.vhost(&vhost)?.add_exchange(exchange),
            Operation::RemoveExchange { vhost, exchange, .. } => self.vhosts.get_mut(&vhost).is_some_and(|model| {
                let existed = model.exchanges.iter().any(|known| known.name == exchange);
                model.remove_exchange(&exchange);
                existed
            }),
            Operation::AddQueue { queue, .. } => {
                let made = metadata.vhost(&queue.vhost).and_then(|vhost| vhost.queues.get(&queue.name));
                self.vhost(&queue.vhost)?.add_queue(made.unwrap())
            }
            Operation::RemoveQueue { vhost, queue, .. } => {
                self.vhosts.get_mut(&vhost).is_some_and(|model| model.remove_queue(&queue))
            }
            Operation::Bind { vhost, binding, .. } => self.vhost(&vhost)?.bind(binding)?,
            Operation::Unbind { vhost, binding } => self.vhosts.get_mut(&vhost).is_some_and(|model| {
                let existed = model.bindings.contains(&binding);
                model.unbind(|known| *known == binding);
                existed
            }),
            other => panic!("the model does not know {other:?}"),
        };
        Ok(if existed { Existed::Yes } else { Existed::No })
    }

    fn vhost(&mut self, name: &VhostName) -> Result<&mut Vhost, Refusal> {
        self.vhosts.get_mut(name).ok_or(Refusal::NoVhost)
    }

    /// Changes that make what survives.
    pub(super) fn durable(&self) -> Vec<Change> {
        let mut changes: Vec<Change> =
            self.users.values().map(|user| Change::SetUser { user: Arc::new(user.clone()) }).collect();
        for (vhost, model) in &self.vhosts {
            let vhost = || vhost.clone();
            changes.push(Change::SetVhost { vhost: vhost(), metadata: Arc::default(), tracing: false });
            let exchanges = model.exchanges.iter().filter(|exchange| exchange.durable);
            changes.extend(
                exchanges.map(|exchange| Change::AddExchange { vhost: vhost(), exchange: Arc::new(exchange.clone()) }),
            );
            changes.extend(self.queues(&vhost()).iter().map(|queue| Change::AddQueue {
                vhost: vhost(),
                queue: QueueDefinition {
                    durable: true,
                    exclusive: None,
                    id: queue.id,
                    name: queue.name.clone(),
                    auto_delete: queue.auto_delete,
                    arguments: queue.arguments.clone(),
                },
            }));
            let bindings = model.bindings.iter().filter(|binding| model.survives(binding));
            changes.extend(bindings.map(|binding| Change::Bind { vhost: vhost(), binding: Arc::new(binding.clone()) }));
        }
        changes
    }

    /// The queues of a vhost that survive.
    pub(super) fn queues(&self, vhost: &VhostName) -> Vec<Arc<Queue>> {
        self.vhosts[vhost].queues.iter().filter(|queue| lasts(queue)).cloned().collect()
    }

    pub(super) fn vhosts(&self) -> impl Iterator<Item = &VhostName> {
        self.vhosts.keys()
    }

    /// Routing as it must be after a restart.
    pub(super) fn routing(&self, vhost: &VhostName) -> &RoutingTable {
        &self.vhosts[vhost].routing
    }
}

fn lasts(queue: &Queue) -> bool {
    queue.durable && queue.exclusive.is_none()
}
