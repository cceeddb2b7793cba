//! Vhosts, users and runtime parameters: what administrators define. Policies and limits are parameters.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::model::entity::{Exchange, Queue};
use crate::model::names::{ExchangeName, UserName, VhostName};
use crate::model::policy::AppliedPolicy;
use crate::model::vhost::{Protection, VhostLimits, VhostMetadata};
use crate::queue::Command;

use super::super::arguments::alternate_exchange;
use super::super::auth::{Permission, TopicPermission, User};
use super::super::definitions::{Change, ReplayError};
use super::super::described::{self, Became};
use super::super::envelope::Envelope;
use super::super::policy::{OPERATOR_POLICY, POLICY, Policy, PolicyChange, PolicyKind, Target, options_of};
use super::super::topology::VhostTopology;
use super::{Beginnings, Existed, Kept, Metadata, Outcome, Refusal, cost};

impl Metadata {
    /// Makes a vhost, or changes what is said of one.
    pub(super) fn set_vhost(
        &mut self,
        name: &VhostName,
        metadata: VhostMetadata,
        beginnings: Beginnings,
        vhosts_max: usize,
    ) -> Outcome {
        match self.vhost(name) {
            Some(vhost) if *vhost.metadata == metadata => return Ok(Existed::Yes),
            None if vhosts_max != 0 && self.topology.vhosts.size() >= vhosts_max => {
                return Err(Refusal::LimitOfAll(vhosts_max as u64));
            }
            Some(_) | None => {}
        }
        let metadata = Arc::new(metadata);
        let is_new = self.insert_vhost(name, Arc::clone(&metadata));
        self.changes.extend(self.vhost_change(name));
        if !is_new {
            return Ok(Existed::Yes);
        }
        self.note(|| described::vhost_created(name, &metadata));
        for (component, parameter, value) in beginnings.parameters {
            self.set_parameter(Some(name), component, parameter, value)?;
        }
        for user in beginnings.users {
            // One that is there keeps what it logs in with.
            let known = self.topology.user(&user.name).map(|known| User::clone(known));
            let mut known = known.unwrap_or_else(|| user.clone());
            known.permissions.extend(user.permissions);
            self.put_user(known);
        }
        Ok(Existed::No)
    }

    /// Removes a vhost with everything in it.
    pub(super) fn remove_vhost(&mut self, name: &VhostName) -> Outcome {
        let Some(vhost) = self.vhost(name) else { return Ok(Existed::No) };
        if vhost.metadata.protection == Protection::FromDeletion {
            return Err(Refusal::Protected);
        }
        let mut queues: Vec<Arc<Queue>> = vhost.queues.values().cloned().collect();
        queues.sort_by_key(|queue| queue.id);
        let mut exchanges: Vec<Arc<Exchange>> = vhost.exchanges.values().cloned().collect();
        exchanges.sort_by(|a, b| a.name.cmp(&b.name));
        self.take_vhost(name);
        for queue in &queues {
            self.note(|| described::queue_deleted(queue));
            let command = Command::Delete { if_unused: false, if_empty: false };
            self.post(queue.id, Envelope::Command { queue: queue.id, command, ask: None });
        }
        for exchange in &exchanges {
            self.exchange_deleted(name, exchange);
        }
        self.note(|| described::vhost_deleted(name));
        self.changes.push(Change::RemoveVhost { vhost: name.clone() });
        Ok(Existed::Yes)
    }

    pub(super) fn set_tracing(&mut self, name: &VhostName, tracing: bool) -> Outcome {
        if self.vhost(name).ok_or(Refusal::NoVhost)?.tracing != tracing {
            self.insert_tracing(name, tracing);
            self.changes.extend(self.vhost_change(name).filter(|_| self.keeps_all));
        }
        Ok(Existed::Yes)
    }

    pub(super) fn insert_tracing(&mut self, name: &VhostName, tracing: bool) {
        // Each look goes through all vhosts, and each of them is replayed.
        if self.vhost(name).is_some_and(|vhost| vhost.tracing != tracing) {
            self.change(name, |vhost| vhost.tracing = tracing);
            self.look_for_tracing();
        }
    }

    /// Turns it off everywhere.
    pub(in crate::broker) fn end_tracing(&mut self) {
        let traced = self.topology.vhosts().into_iter().filter(|(_, vhost)| vhost.tracing);
        for name in traced.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.set_tracing(&name, false).expect("it is there");
        }
    }

    /// What makes a vhost as it is, if there is one.
    fn vhost_change(&self, name: &VhostName) -> Option<Change> {
        let vhost = self.vhost(name)?;
        let (metadata, tracing) = (Arc::clone(&vhost.metadata), vhost.tracing && self.keeps_all);
        Some(Change::SetVhost { vhost: name.clone(), metadata, tracing })
    }

    pub(super) fn set_user(&mut self, mut user: User, kept: Kept) -> Existed {
        user.incarnation = self.topology.user(&user.name).map_or(user.incarnation, |known| known.incarnation);
        if let Some(known) = self.topology.user(&user.name).filter(|_| kept != Kept::Nothing) {
            user.permissions.clone_from(&known.permissions);
            user.topic_permissions.clone_from(&known.topic_permissions);
            if kept == Kept::PermissionsAndLimits {
                user.limits = known.limits;
            }
        }
        // As when the vhost had gone later.
        user.permissions.retain(|vhost, _| self.topology.vhosts.contains_key(vhost));
        self.put_user(user)
    }

    /// Has a user be as it says.
    fn put_user(&mut self, user: User) -> Existed {
        let old = self.topology.user(&user.name).cloned();
        if old.as_deref() == Some(&user) {
            return Existed::Yes;
        }
        let user = Arc::new(user);
        if self.topology.news.has_listeners() {
            self.notices.extend(described::user_changes(old.as_deref(), &user));
        }
        self.changes.push(Change::SetUser { user: Arc::clone(&user) });
        self.topology.users.insert_mut(user.name.clone(), user);
        Existed::of(old.is_some())
    }

    pub(super) fn remove_user(&mut self, name: &UserName) -> Existed {
        let removed = self.topology.users.remove_mut(name);
        if removed {
            self.changes.push(Change::RemoveUser { user: name.clone() });
            self.note(|| described::user_deleted(name));
        }
        Existed::of(removed)
    }

    pub(super) fn grant(&mut self, user: &UserName, permissions: Vec<(VhostName, Permission)>) -> Outcome {
        let mut user = self.user(user)?;
        user.permissions.extend(permissions.into_iter().filter(|(vhost, _)| self.vhost(vhost).is_some()));
        Ok(self.put_user(user))
    }

    pub(super) fn set_permission(
        &mut self,
        user: &UserName,
        vhost: VhostName,
        permission: Option<Permission>,
    ) -> Outcome {
        self.vhost(&vhost).ok_or(Refusal::NoVhost)?;
        let mut user = self.user(user)?;
        let before = match permission {
            Some(permission) => user.permissions.insert(vhost, permission),
            None => user.permissions.remove(&vhost),
        };
        self.put_user(user);
        Ok(Existed::of(before.is_some()))
    }

    pub(super) fn set_topic_permission(
        &mut self,
        user: &UserName,
        place: (VhostName, ExchangeName),
        permission: Option<TopicPermission>,
    ) -> Outcome {
        self.vhost(&place.0).ok_or(Refusal::NoVhost)?;
        let mut user = self.user(user)?;
        let before = match permission {
            Some(permission) => user.topic_permissions.insert(place, permission),
            None => user.topic_permissions.remove(&place),
        };
        self.put_user(user);
        Ok(Existed::of(before.is_some()))
    }

    pub(super) fn set_user_limit(&mut self, user: &UserName, name: &str, limit: Option<i64>) -> Outcome {
        let mut user = self.user(user)?;
        let own = user.limits.get_mut(name).ok_or(Refusal::NoLimit)?;
        let before = std::mem::replace(own, limit);
        self.put_user(user);
        Ok(Existed::of(before.is_some()))
    }

    /// A copy of a user, to be changed.
    fn user(&self, name: &UserName) -> Result<User, Refusal> {
        self.topology.user(name).map(|user| User::clone(user)).ok_or(Refusal::NoUser)
    }

    /// Sets a runtime parameter, which was checked.
    pub(super) fn set_parameter(
        &mut self,
        vhost: Option<&VhostName>,
        component: Arc<str>,
        name: Arc<str>,
        value: Value,
    ) -> Outcome {
        if vhost.is_some_and(|vhost| self.vhost(vhost).is_none()) {
            return Err(Refusal::NoVhost);
        }
        let existed = Existed::of(self.parameter(vhost, &component, &name).is_some());
        let queues = self.put_parameter(vhost, (component, name, value));
        self.configure(queues);
        Ok(existed)
    }

    pub(super) fn set_policies(&mut self, vhost: &VhostName, policies: Vec<(Arc<str>, Arc<str>, Value)>) -> Outcome {
        self.vhost(vhost).ok_or(Refusal::NoVhost)?;
        let mut latest = BTreeMap::new();
        for policy in policies {
            latest.extend(self.put_parameter(Some(vhost), policy).into_iter().map(|queue| (queue.id, queue)));
        }
        self.configure(latest.into_values().collect());
        Ok(Existed::Yes)
    }

    /// The queues that do something else now, and have not heard of it.
    fn put_parameter(
        &mut self,
        vhost: Option<&VhostName>,
        (component, name, value): (Arc<str>, Arc<str>, Value),
    ) -> Vec<Arc<Queue>> {
        if self.parameter(vhost, &component, &name).is_some_and(|old| **old == value) {
            return Vec::new();
        }
        let value = Arc::new(value);
        let inserted = self.insert_parameter(vhost, Arc::clone(&component), Arc::clone(&name), Arc::clone(&value));
        // What cannot be inserted cannot be replayed either.
        let Ok(queues) = inserted else { return Vec::new() };
        self.note(|| described::parameter(vhost, &component, &name, Became::Set(&value)));
        self.changes.push(Change::SetParameter { vhost: vhost.cloned(), component, name, value });
        queues
    }

    pub(super) fn remove_parameter(
        &mut self,
        vhost: Option<&VhostName>,
        component: Arc<str>,
        name: Arc<str>,
    ) -> Existed {
        if self.parameter(vhost, &component, &name).is_none() {
            return Existed::No;
        }
        self.note(|| described::parameter(vhost, &component, &name, Became::Cleared));
        let queues = self.take_parameter(vhost, &component, &name);
        self.changes.push(Change::RemoveParameter { vhost: vhost.cloned(), component, name });
        self.configure(queues);
        Existed::Yes
    }

    /// All limits of a vhost are one parameter; no limits are none.
    pub(super) fn set_vhost_limit(&mut self, vhost: &VhostName, name: &str, limit: Option<i64>) -> Outcome {
        self.vhost(vhost).ok_or(Refusal::NoVhost)?;
        let mut limits = match self.parameter(Some(vhost), VhostLimits::COMPONENT, VhostLimits::NAME).map(Arc::as_ref) {
            Some(Value::Object(limits)) => limits.clone(),
            _ => Map::new(),
        };
        let before = match limit {
            Some(limit) => limits.insert(name.to_owned(), limit.into()),
            None => limits.shift_remove(name),
        };
        let (component, all) = (VhostLimits::COMPONENT.into(), VhostLimits::NAME.into());
        if limits.is_empty() {
            self.remove_parameter(Some(vhost), component, all);
        } else {
            self.set_parameter(Some(vhost), component, all, Value::Object(limits))?;
        }
        Ok(Existed::of(before.is_some()))
    }

    /// Has the shards hear of queues that do something else now. All know their new limits before any drops what is beyond them: its
    /// letters would meet the old limit of the next.
    fn configure(&mut self, queues: Vec<Arc<Queue>>) {
        let (mut by_shard, mut commands) = (BTreeMap::<u16, Vec<_>>::new(), Vec::new());
        for queue in queues {
            let options = Arc::new(queue.options.clone());
            commands.push((queue.id, Command::Configure(Arc::clone(&options))));
            by_shard.entry(self.shard_of(queue.id)).or_default().push((queue, options));
        }
        self.mail.extend(by_shard.into_iter().map(|(shard, queues)| (shard, Envelope::Redefine(queues))));
        for (queue, command) in commands {
            self.post(queue, Envelope::Command { queue, command, ask: None });
        }
    }

    fn parameter(&self, vhost: Option<&VhostName>, component: &str, name: &str) -> Option<&Arc<Value>> {
        match vhost {
            None => self.topology.globals.get(name),
            Some(vhost) => self.vhost(vhost)?.parameters.get(&(component.into(), name.into())),
        }
    }

    /// Bytes of memory; 0 if there is no such parameter.
    pub(super) fn cost_of_parameter(&self, vhost: Option<&VhostName>, component: &str, name: &str) -> u64 {
        self.parameter(vhost, component, name).map_or(0, |value| cost_in(vhost, component, name, value))
    }

    /// What makes vhosts, users and parameters from nothing.
    pub(super) fn administration(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (name, vhost) in self.topology.vhosts() {
            changes.extend(self.vhost_change(name));
            changes.extend(vhost.parameters.iter().map(|((component, parameter), value)| Change::SetParameter {
                vhost: Some(name.clone()),
                component: Arc::clone(component),
                name: Arc::clone(parameter),
                value: Arc::clone(value),
            }));
        }
        changes.extend(self.topology.users().into_iter().map(|user| Change::SetUser { user: Arc::clone(user) }));
        changes.extend(self.topology.globals.iter().map(|(name, value)| Change::SetParameter {
            vhost: None,
            component: "".into(),
            name: Arc::clone(name),
            value: Arc::clone(value),
        }));
        changes
    }

    fn look_for_tracing(&mut self) {
        self.topology.has_tracing = self.topology.vhosts.values().any(|vhost| vhost.tracing);
    }

    pub(super) fn take_vhost(&mut self, name: &VhostName) {
        if let Some(vhost) = self.vhost(name).cloned() {
            self.refund(name, vhost.memory);
            self.topology.parameter_memory -= cost::of_parameters(&vhost);
            let removed = Arc::make_mut(&mut self.topology.removed);
            vhost.queues.values().for_each(|queue| removed.add_queue(queue.queue_type(), &queue.statistics));
            vhost.exchange_statistics.values().for_each(|statistics| removed.add_exchange(statistics));
        }
        self.topology.vhosts.remove_mut(name);
        self.indexes.remove(name);
        self.look_for_tracing();
        let has_permissions = |user: &&Arc<User>| {
            user.permissions.contains_key(name) || user.topic_permissions.keys().any(|(vhost, _)| vhost == name)
        };
        let users: Vec<_> = self.topology.users.values().filter(has_permissions).cloned().collect();
        for user in users {
            let mut user = (*user).clone();
            user.permissions.remove(name);
            user.topic_permissions.retain(|(vhost, _), _| vhost != name);
            self.topology.users.insert_mut(user.name.clone(), Arc::new(user));
        }
    }

    pub(super) fn insert_parameter(
        &mut self,
        vhost: Option<&VhostName>,
        component: Arc<str>,
        name: Arc<str>,
        value: Arc<Value>,
    ) -> Result<Vec<Arc<Queue>>, ReplayError> {
        let others = self.topology.parameter_memory - self.cost_of_parameter(vhost, &component, &name);
        let memory = others + cost_in(vhost, &component, &name, &value);
        let Some(vhost) = vhost else {
            self.topology.parameter_memory = memory;
            self.topology.globals.insert_mut(name, value);
            return Ok(Vec::new());
        };
        self.known(vhost)?;
        let policy = match policy_kind(&component) {
            None => None,
            Some(kind) => Some((
                kind,
                Policy::of_stored(&name, &value, &mut self.patterns).map_err(|error| ReplayError::Parameter {
                    component: Arc::clone(&component),
                    name: Arc::clone(&name),
                    error,
                })?,
            )),
        };
        self.topology.parameter_memory = memory;
        self.change(vhost, |snapshot| {
            if &*component == VhostLimits::COMPONENT {
                snapshot.limits = VhostLimits::from_value(Some(&value));
            }
            snapshot.parameters.insert_mut((component, name), value);
        });
        let Some((kind, policy)) = policy else { return Ok(Vec::new()) };
        let name = policy.name.clone();
        Ok(self.change_policy(vhost, kind, &name, Some(policy)))
    }

    pub(super) fn take_parameter(
        &mut self,
        vhost: Option<&VhostName>,
        component: &Arc<str>,
        name: &Arc<str>,
    ) -> Vec<Arc<Queue>> {
        self.topology.parameter_memory -= self.cost_of_parameter(vhost, component, name);
        let Some(vhost) = vhost else {
            self.topology.globals.remove_mut(&**name);
            return Vec::new();
        };
        self.change(vhost, |snapshot| {
            snapshot.parameters.remove_mut(&(Arc::clone(component), Arc::clone(name)));
            if &**component == VhostLimits::COMPONENT {
                snapshot.limits = VhostLimits::default();
            }
        });
        let Some(kind) = policy_kind(component) else { return Vec::new() };
        self.change_policy(vhost, kind, name, None)
    }

    /// Sets or removes a policy; the queues that do something else now.
    fn change_policy(
        &mut self,
        vhost: &VhostName,
        kind: PolicyKind,
        name: &str,
        new: Option<Policy>,
    ) -> Vec<Arc<Queue>> {
        let old = self.vhost(vhost).and_then(|snapshot| snapshot.policies.get(kind, name)).cloned();
        self.change(vhost, |snapshot| match new {
            Some(policy) => Arc::make_mut(&mut snapshot.policies).set(kind, policy),
            None => Arc::make_mut(&mut snapshot.policies).remove(kind, name),
        });
        let Some(after) = self.vhost(vhost).map(|snapshot| Arc::clone(&snapshot.policies)) else { return Vec::new() };
        self.apply_policies(vhost, &PolicyChange::new(&after, kind, name, old.as_deref()))
    }

    /// A queue with what the policies of its vhost say of it.
    pub(super) fn with_policies(&self, queue: Queue) -> Queue {
        let policy = self
            .vhost(&queue.vhost)
            .and_then(|vhost| vhost.policies.applied(Target::Queue(queue.queue_type()), queue.name.as_str()));
        self.with_applied(queue, policy)
    }

    fn with_applied(&self, queue: Queue, policy: Option<Arc<AppliedPolicy>>) -> Queue {
        let options = options_of(&queue.arguments, queue.auto_delete, policy.as_deref(), &self.settings);
        Queue { policy, options, ..queue }
    }

    /// Looks at the queues and exchanges that a change of policies concerns; the queues that do something else now. Not at all of them:
    /// with a policy for each queue, that would be as many matches as their square for each policy.
    fn apply_policies(&mut self, vhost: &VhostName, change: &PolicyChange<'_>) -> Vec<Arc<Queue>> {
        let Some(snapshot) = self.vhost(vhost) else { return Vec::new() };
        let mut changed = Vec::new();
        for queue in snapshot.queues.values() {
            let (target, name) = (Target::Queue(queue.queue_type()), queue.name.as_str());
            if change.concerns(target, name)
                && let policy = change.applied(target, name, queue.policy.as_deref())
                && policy != queue.policy
            {
                changed.push((Arc::new(self.with_applied((**queue).clone(), policy)), queue.options.clone()));
            }
        }
        let exchanges = snapshot.exchanges.values().filter(|it| change.concerns(Target::Exchange, it.name.as_str()));
        let exchanges: Vec<Arc<Exchange>> = exchanges
            .filter_map(|exchange| {
                let alternate = snapshot.alternate_of(exchange);
                (alternate != exchange.alternate).then(|| Arc::new(Exchange { alternate, ..(**exchange).clone() }))
            })
            .collect();
        self.change(vhost, |snapshot| {
            for exchange in exchanges {
                snapshot.insert_exchange(exchange);
            }
            for (queue, _) in &changed {
                snapshot.queues.insert_mut(queue.name.clone(), Arc::clone(queue));
            }
        });
        changed.into_iter().filter(|(queue, old)| queue.options != *old).map(|(queue, _)| queue).collect()
    }
}

impl VhostTopology {
    /// Makes an exchange known, or replaces one that differs in its alternate exchange.
    pub(super) fn insert_exchange(&mut self, exchange: Arc<Exchange>) {
        self.routing.insert_exchange(&exchange);
        if !self.exchange_statistics.contains_key(&exchange.name) {
            self.exchange_statistics.insert_mut(exchange.name.clone(), Arc::default());
        }
        self.exchanges.insert_mut(exchange.name.clone(), exchange);
    }

    /// The alternate exchange of an exchange: what its argument says, or else what its policy says.
    pub(super) fn alternate_of(&self, exchange: &Exchange) -> Option<ExchangeName> {
        let from_argument = alternate_exchange(&exchange.arguments).ok().flatten();
        from_argument.or_else(|| {
            let applied = self.policies.applied(Target::Exchange, exchange.name.as_str())?;
            // No exchange has a longer name, and each would keep a copy.
            let alternate =
                applied.definition.get("alternate-exchange").and_then(Value::as_str).filter(|name| name.len() <= 255);
            alternate.map(ExchangeName::new)
        })
    }
}

/// Bytes of memory of a parameter. Those of the cluster keep no component.
pub(super) fn cost_in(vhost: Option<&VhostName>, component: &str, name: &str, value: &Value) -> u64 {
    cost::of_parameter(vhost.map_or("", |_| component), name, value)
}

fn policy_kind(component: &str) -> Option<PolicyKind> {
    match component {
        POLICY => Some(PolicyKind::Regular),
        OPERATOR_POLICY => Some(PolicyKind::Operator),
        _ => None,
    }
}
