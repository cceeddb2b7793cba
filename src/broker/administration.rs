//! What administrators do to a running broker: vhosts, users, permissions, parameters, policies, limits; looking at what is
//! there; closing connections. Everything takes effect at once; `settled` waits until it is durable as well.

use std::sync::Arc;

use serde_json::Value;

use crate::model::browse::{Browse, Browsed, Seen};
use crate::model::consumer::ConsumerView;
use crate::model::entity::{Binding, Destination};
use crate::model::ids::{ConnectionId, QueueId};
use crate::model::message::Message;
use crate::model::names::{ExchangeName, UserName, VhostName};
use crate::model::request::{Event, Internal};
use crate::model::stream::{StreamOrder, TrackedKind};
use crate::model::vhost::{Protection, VhostMetadata};
use crate::queue::Loaded;

use super::Broker;
use super::CommitError;
use super::auth::{Permission, TopicPermission, User};
use super::envelope::Envelope;
use super::metadata::{Existed, Kept, Operation, Outcome};
use super::outbox::Outbox;
use super::policy::{Policy, PolicyKind};
use super::topology::Topology;

/// Queues whose consumers one shard lists at once, so that it does not stop for long.
const LISTED_AT_ONCE: usize = 256;

impl Broker {
    /// The definitions as they are now.
    #[must_use]
    pub fn topology(&self) -> Arc<Topology> {
        self.topology.load_full()
    }

    /// The bindings of a vhost from one exchange, or all of them, in the order in which they were made. Not the implicit
    /// ones of the default exchange.
    #[must_use]
    pub fn bindings_from(&self, vhost: &VhostName, source: Option<&ExchangeName>) -> Vec<Arc<Binding>> {
        self.metadata.lock().bindings_from(vhost, source)
    }

    /// The bindings that lead to a destination.
    #[must_use]
    pub fn bindings_to(&self, vhost: &VhostName, destination: &Destination) -> Vec<Arc<Binding>> {
        self.metadata.lock().bindings_to(vhost, destination)
    }

    /// The consumers of these queues. Costs each shard a turn or more.
    pub async fn consumers_of(&self, queues: &[QueueId]) -> Vec<(QueueId, ConsumerView)> {
        let outbox = Arc::new(Outbox::new(0, 0));
        let mut asked = 0;
        for shard in 0..self.shard_count() {
            let own: Vec<QueueId> = queues.iter().copied().filter(|queue| self.shard_of(*queue) == shard).collect();
            for some in own.chunks(LISTED_AT_ONCE) {
                self.post(shard, Envelope::ListConsumers { queues: some.to_vec(), outbox: Arc::clone(&outbox) });
                asked += 1;
            }
        }
        let mut found = Vec::new();
        let mut events = Vec::new();
        while asked > 0 {
            outbox.changed().await;
            outbox.take(&mut events);
            for event in events.drain(..) {
                if let Event::Internal(Internal::Consumers { mut consumers }) = event {
                    found.append(&mut consumers);
                    asked -= 1;
                }
            }
        }
        found
    }

    /// What a stream keeps under names.
    pub async fn tracked(&self, stream: QueueId) -> Vec<(TrackedKind, String, u64)> {
        let outbox = Arc::new(Outbox::new(0, 0));
        self.post(self.shard_of(stream), Envelope::ListTracked { queue: stream, outbox: Arc::clone(&outbox) });
        let mut events = Vec::new();
        loop {
            outbox.changed().await;
            outbox.take(&mut events);
            if let Some(Event::Internal(Internal::Tracked(tracked))) = events.pop() {
                return tracked;
            }
        }
    }

    /// Messages of a stream from an offset on that are in memory in any case, some of them, and the first offset of those. What
    /// comes before it is in the log.
    pub async fn recent_of_stream(&self, stream: QueueId, from: u64) -> (u64, Vec<(u64, Message)>) {
        let outbox = Arc::new(Outbox::new(0, 0));
        self.post(self.shard_of(stream), Envelope::ListRecent { queue: stream, from, outbox: Arc::clone(&outbox) });
        let mut events = Vec::new();
        loop {
            outbox.changed().await;
            outbox.take(&mut events);
            if let Some(Event::Internal(Internal::Recent { first, messages })) = events.pop() {
                return (first, messages);
            }
        }
    }

    /// Keeps an offset of a stream under a name.
    pub fn store_offset(&self, stream: QueueId, reference: &str, offset: u64) {
        let order = Box::new(StreamOrder::StoreOffset { number: 0, reference: reference.into(), offset });
        // Nobody is told.
        let connection = ConnectionId(0);
        self.post(self.shard_of(stream), Envelope::Order { connection, queue: stream, order });
    }

    /// Messages of a queue where they are; none when there is no such queue. Nothing changes in the queue.
    pub async fn browse(&self, queue: QueueId, browse: Browse) -> Option<Browsed> {
        let outbox = Arc::new(Outbox::new(0, 0));
        self.post(self.shard_of(queue), Envelope::Browse { queue, browse, outbox: Arc::clone(&outbox) });
        let mut events = Vec::new();
        loop {
            outbox.changed().await;
            outbox.take(&mut events);
            for event in events.drain(..) {
                if let Event::Internal(Internal::Browsed(browsed)) = event {
                    return browsed;
                }
            }
        }
    }

    /// Reads the messages for which a look has found stubs. Those that have left their queue meanwhile are left out. Waits for the disk.
    ///
    /// # Errors
    ///
    /// `NoSpace`: descriptors or memory are short.
    pub fn read_stubs(&self, queue: QueueId, mut seen: Vec<Seen>) -> Result<Vec<Seen>, CommitError> {
        let mut indexes: Vec<u64> = seen.iter().filter(|seen| seen.message.is_stub()).map(|seen| seen.index).collect();
        indexes.sort_unstable();
        let entries = self.read_back(queue, &indexes)?;
        for seen in &mut seen {
            if let Some(Loaded { message, .. }) = Loaded::find(&entries, seen.index) {
                let counted = seen.deliveries.take().and_then(|deliveries| deliveries.show_in(message));
                seen.message = counted.unwrap_or_else(|| message.clone());
            }
        }
        seen.retain(|seen| !seen.message.is_stub());
        Ok(seen)
    }

    /// Makes a vhost, or changes what is said of one. A new one has what the configuration gives to vhosts of its name.
    ///
    /// # Errors
    /// There are as many vhosts as there may be.
    pub fn put_vhost(&self, name: &VhostName, metadata: VhostMetadata) -> Outcome {
        self.set_vhost(name, metadata, self.limits().vhosts)
    }

    pub(super) fn set_vhost(&self, name: &VhostName, metadata: VhostMetadata, vhosts_max: usize) -> Outcome {
        let beginnings = self.vhost_defaults.load().beginnings(name);
        self.apply(Operation::SetVhost { vhost: name.clone(), metadata, beginnings, vhosts_max })
    }

    /// Removes a vhost with everything in it, and closes its connections.
    ///
    /// # Errors
    /// It is protected.
    pub fn delete_vhost(&self, name: &VhostName) -> Outcome {
        let existed = self.apply(Operation::RemoveVhost { vhost: name.clone() })?;
        if existed == Existed::Yes {
            let text = format!("vhost '{name}' is deleted");
            self.close_connections(&text, |_, vhost| vhost == Some(name));
        }
        Ok(existed)
    }

    /// Removes all vhosts, protected ones too, all users and all parameters, and closes all connections.
    pub fn remove_definitions(&self) {
        let topology = self.topology();
        for (name, vhost) in topology.vhosts() {
            let metadata = VhostMetadata { protection: Protection::None, ..(*vhost.metadata).clone() };
            // One that is gone meanwhile is made and removed again.
            let _ = self.set_vhost(name, metadata, 0).and_then(|_| self.delete_vhost(name));
        }
        for user in topology.users() {
            self.delete_user(&user.name);
        }
        for (name, _) in topology.globals() {
            self.remove_parameter(None, "", name);
        }
    }

    /// Switches the copies of messages for the trace exchange on or off.
    pub fn set_tracing(&self, vhost: &VhostName, tracing: bool) {
        // A vhost that is gone has none.
        let _ = self.apply(Operation::SetTracing { vhost: vhost.clone(), tracing });
    }

    /// Makes a user, or replaces the one of its name but for what that one keeps.
    pub fn put_user(&self, user: User, kept: Kept) -> Outcome {
        let loopback_only = self.settings.loopback_users.contains(&user.name);
        self.apply(Operation::SetUser { user: User { loopback_only, ..user }, kept })
    }

    /// Removes a user and closes the user's connections. Whether there was one.
    pub fn delete_user(&self, name: &UserName) -> bool {
        let removed = self.apply(Operation::RemoveUser { user: name.clone() }) == Ok(Existed::Yes);
        if removed {
            self.close_connections(&format!("user '{name}' is deleted"), |user, _| user == Some(name));
        }
        removed
    }

    /// Gives a user permissions in a vhost, or takes them away.
    pub fn set_permission(&self, user: &UserName, vhost: &VhostName, permission: Option<Permission>) -> Outcome {
        self.apply(Operation::SetPermission { user: user.clone(), vhost: vhost.clone(), permission })
    }

    /// Gives a user permissions in those of the vhosts that are there, as one change: each has all of the user written.
    pub fn grant(&self, user: &UserName, permissions: Vec<(VhostName, Permission)>) -> Outcome {
        self.apply(Operation::Grant { user: user.clone(), permissions })
    }

    /// Gives a user permissions for a topic exchange, or takes them away.
    pub fn set_topic_permission(
        &self,
        user: &UserName,
        vhost: &VhostName,
        exchange: &ExchangeName,
        permission: Option<TopicPermission>,
    ) -> Outcome {
        let (user, vhost, exchange) = (user.clone(), vhost.clone(), exchange.clone());
        self.apply(Operation::SetTopicPermission { user, vhost, exchange, permission })
    }

    /// Sets a limit of a user by its name, or removes it.
    pub fn set_user_limit(&self, user: &UserName, name: &str, limit: Option<i64>) -> Outcome {
        self.apply(Operation::SetUserLimit { user: user.clone(), name: name.to_owned(), limit })
    }

    /// Sets policies in one step: one alone may drop what another, of a higher priority, is to keep.
    pub fn set_policies(&self, vhost: &VhostName, policies: &[(PolicyKind, &Policy)]) -> Outcome {
        let policies = policies.iter().map(|(kind, it)| (kind.component().into(), it.name.as_str().into(), it.value()));
        // Each is matched against all queues.
        super::long_mutex::aside(|| {
            self.apply(Operation::SetPolicies { vhost: vhost.clone(), policies: policies.collect() })
        })
    }

    /// Sets a runtime parameter of a vhost or, without one, of the cluster. Policies and limits are checked by the caller.
    pub fn set_parameter(&self, vhost: Option<&VhostName>, component: &str, name: &str, value: Value) -> Outcome {
        self.set_parameter_within(0, vhost, component, name, value)
    }

    /// The same, unless parameters would grow to more than `memory_max` bytes; 0 is no limit.
    pub fn set_parameter_within(
        &self,
        memory_max: u64,
        vhost: Option<&VhostName>,
        component: &str,
        name: &str,
        value: Value,
    ) -> Outcome {
        let (vhost, component, name) = (vhost.cloned(), component.into(), name.into());
        self.apply(Operation::SetParameter { vhost, component, name, value, memory_max })
    }

    /// Removes a runtime parameter. Whether there was one.
    pub fn remove_parameter(&self, vhost: Option<&VhostName>, component: &str, name: &str) -> bool {
        let (vhost, component, name) = (vhost.cloned(), component.into(), name.into());
        self.apply(Operation::RemoveParameter { vhost, component, name }) == Ok(Existed::Yes)
    }

    /// Sets one of a vhost's limits, or removes it.
    pub fn set_vhost_limit(&self, vhost: &VhostName, name: &str, limit: Option<i64>) -> Outcome {
        self.apply(Operation::SetVhostLimit { vhost: vhost.clone(), name: name.to_owned(), limit })
    }

    /// Closes the connections that `chosen` picks by user and vhost, with 320 and this text; which.
    pub fn close_connections(
        &self,
        text: &str,
        chosen: impl Fn(Option<&UserName>, Option<&VhostName>) -> bool,
    ) -> Vec<ConnectionId> {
        let mut closed = Vec::new();
        for connection in self.registry.all() {
            let facts = connection.record.facts.lock();
            let is_chosen = chosen(facts.user.as_ref(), facts.vhost.as_ref());
            drop(facts);
            if is_chosen {
                connection.close(text);
                closed.push(connection.id);
            }
        }
        closed
    }
}
