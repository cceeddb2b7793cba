//! What can be asked of the definitions, and what they answer: plain data, which another node could get and a log could keep.

use std::sync::Arc;

use serde_json::Value;

use crate::model::entity::{Binding, Exchange};
use crate::model::ids::{ChannelRef, ConnectionId, QueueId};
use crate::model::names::{ExchangeName, QueueName, UserName, VhostName};
use crate::model::table::FieldTable;
use crate::model::vhost::VhostMetadata;

use super::super::auth::{Permission, TopicPermission, User};
use super::super::topology::{Topology, VhostTopology};

/// One change of the definitions. What it says was checked by whoever asks, but for what others may change meanwhile.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::broker) enum Operation {
    /// Makes a vhost, or changes what is said of one. There may be `vhosts_max`; 0 is no limit.
    SetVhost {
        vhost: VhostName,
        metadata: VhostMetadata,
        beginnings: Beginnings,
        vhosts_max: usize,
    },
    /// Removes a vhost with everything in it, unless it is protected.
    RemoveVhost {
        vhost: VhostName,
    },
    /// Switches the copies for the trace exchange on or off. They do not outlive the broker.
    SetTracing {
        vhost: VhostName,
        tracing: bool,
    },
    /// Makes a user, or replaces the one of its name but for what that one keeps.
    SetUser {
        user: User,
        kept: Kept,
    },
    RemoveUser {
        user: UserName,
    },
    /// Gives a user permissions in those of the vhosts that are there.
    Grant {
        user: UserName,
        permissions: Vec<(VhostName, Permission)>,
    },
    /// Gives a user a permission, or takes it away. So do the two below.
    SetPermission {
        user: UserName,
        vhost: VhostName,
        permission: Option<Permission>,
    },
    SetTopicPermission {
        user: UserName,
        vhost: VhostName,
        exchange: ExchangeName,
        permission: Option<TopicPermission>,
    },
    SetUserLimit {
        user: UserName,
        name: String,
        limit: Option<i64>,
    },
    /// Sets policies, by component and name, so that no queue sees some without the others.
    SetPolicies {
        vhost: VhostName,
        policies: Vec<(Arc<str>, Arc<str>, Value)>,
    },
    /// Sets a runtime parameter of a vhost or, without one, of the whole cluster; policies and limits are parameters.
    SetParameter {
        vhost: Option<VhostName>,
        component: Arc<str>,
        name: Arc<str>,
        value: Value,
        /// Bytes that all parameters may take with it; 0 is no limit.
        memory_max: u64,
    },
    RemoveParameter {
        vhost: Option<VhostName>,
        component: Arc<str>,
        name: Arc<str>,
    },
    /// Sets one of a vhost's limits, or removes it.
    SetVhostLimit {
        vhost: VhostName,
        name: String,
        limit: Option<i64>,
    },
    /// Adds an exchange, unless there is one of its name.
    AddExchange {
        vhost: VhostName,
        exchange: Exchange,
        bounds: Bounds,
    },
    /// Removes an exchange with its bindings.
    RemoveExchange {
        vhost: VhostName,
        exchange: ExchangeName,
        if_unused: bool,
    },
    /// Adds a queue, unless there is one of its name. The channel is answered by the queue, once it is there.
    AddQueue {
        queue: NewQueue,
        asker: Option<ChannelRef>,
        bounds: Bounds,
    },
    /// Adds an exchange and queues, each with a binding between the two: all of it, or nothing if one of the names is taken. The bounds are
    /// those of exchanges and of queues.
    AddSuperStream {
        vhost: VhostName,
        exchange: Exchange,
        partitions: Vec<(NewQueue, Binding)>,
        bounds: [Bounds; 2],
    },
    /// Removes a queue with its bindings, unless the name means another one by now.
    RemoveQueue {
        vhost: VhostName,
        queue: QueueName,
        id: QueueId,
    },
    Bind {
        vhost: VhostName,
        binding: Binding,
        /// As [`Bounds::memory`].
        memory_max: u64,
    },
    Unbind {
        vhost: VhostName,
        binding: Binding,
    },
}

/// What an operation answers, whichever it is: so nobody can take it for the answer to another one.
pub type Outcome = Result<Existed, Refusal>;

/// Whether there was before what an operation adds, sets or removes. What is only added stays as it was then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existed {
    Yes,
    No,
}

impl Existed {
    pub(super) fn of(existed: bool) -> Self {
        if existed { Self::Yes } else { Self::No }
    }
}

/// Why nothing was changed. Whoever asked knows the names, and what to say to whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("no such vhost")]
    NoVhost,
    #[error("no such user")]
    NoUser,
    #[error("an end of the binding is missing")]
    NoEnd,
    #[error("no such limit")]
    NoLimit,
    #[error("it is in use")]
    InUse,
    #[error("it is protected from deletion")]
    Protected,
    #[error("there are {0} already, as many as there may be")]
    LimitOfAll(u64),
    #[error("there are {0} in the vhost already, as many as there may be")]
    LimitOfVhost(u64),
    #[error("queues, exchanges and bindings may take {0} bytes (memory.definitions_limit)")]
    MemoryOfAll(u64),
    #[error("queues, exchanges and bindings of one vhost may take {0} bytes (3/4 of memory.definitions_limit)")]
    MemoryOfVhost(u64),
    #[error("policies and parameters may take {0} bytes (a share of memory.definitions_limit)")]
    MemoryOfParameters(u64),
    #[error("a consistent hash exchange takes {0} bindings to one destination, and only the first has a weight")]
    LimitOfDestination(usize),
}

/// What a user keeps who is set again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    Nothing,
    Permissions,
    PermissionsAndLimits,
}

/// What a vhost begins with, where it is new.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::broker) struct Beginnings {
    /// Component, name and value of each.
    pub(in crate::broker) parameters: Vec<(Arc<str>, Arc<str>, Value)>,
    /// With their permission in it, which those get who are there already.
    pub(in crate::broker) users: Vec<User>,
}

/// How many queues or exchanges there may be, in all vhosts and in each; 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::broker) struct Bounds {
    pub(in crate::broker) all: usize,
    pub(in crate::broker) vhost: usize,
    /// Bytes that all queues, exchanges and bindings may take with it.
    pub(in crate::broker) memory: u64,
}

/// A queue as somebody declares it. What it does follows from its arguments and the policies.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::broker) struct NewQueue {
    pub(in crate::broker) vhost: VhostName,
    pub(in crate::broker) name: QueueName,
    pub(in crate::broker) durable: bool,
    /// The connection that owns it, for an exclusive queue.
    pub(in crate::broker) exclusive: Option<ConnectionId>,
    pub(in crate::broker) auto_delete: bool,
    /// Sorted by key.
    pub(in crate::broker) arguments: FieldTable,
}

impl Bounds {
    /// Whether there may be one more; `own_max` is what the vhost itself has as its limit.
    pub(super) fn check(
        self,
        count_all: impl FnOnce() -> usize,
        in_vhost: usize,
        own_max: Option<u64>,
    ) -> Result<(), Refusal> {
        let bound = |max: usize| (max != 0).then_some(max as u64);
        if let Some(max) = bound(self.all).filter(|max| count_all() as u64 >= *max) {
            return Err(Refusal::LimitOfAll(max));
        }
        let max = own_max.into_iter().chain(bound(self.vhost)).min();
        max.filter(|max| in_vhost as u64 >= *max).map_or(Ok(()), |max| Err(Refusal::LimitOfVhost(max)))
    }

    /// Whether a vhost may have one more exchange.
    pub(in crate::broker) fn check_exchanges(self, topology: &Topology, vhost: &VhostTopology) -> Result<(), Refusal> {
        self.check(|| topology.exchange_count(), vhost.exchanges.size(), None)
    }
}
