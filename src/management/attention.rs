//! What needs somebody's attention: conditions that the sampler's look at all numbers finds, and since when each holds.
//!
//! ```text
//!   sampler ──numbers──► watch (what changed since) ──► findings ◄── GET /api/attention, which puts them in words
//! ```
//!
//! A look costs a few reads of numbers for each exchange and channel, and for each queue that is not idle. Memory is only spent on those about which there is
//! something to remember. Nothing here waits or reads a clock.

mod clients;
mod letters;
mod node;
mod queues;
mod watch;
mod words;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::model::entity::Queue;
use crate::model::names::{ExchangeName, UserName, VhostName};

use super::Management;
use super::identity::Identity;
use super::node::{ClusterNode, Part};
use super::sampler::{ListedQueue, ListedVhost};
use clients::Clients;
use letters::LetterQueues;
use node::NodeWatch;
use queues::Queues;
use words::{ClientTrouble, NodeTrouble, QueueTrouble, Trouble};

/// Findings that are kept of one look; those beyond are counted nowhere.
const FINDINGS_MAX: usize = 65_536;

/// How soon somebody should look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// Something does not work now.
    Critical,
    /// Something will not work, or messages are lost or late.
    Warning,
    Notice,
}

impl Severity {
    pub(super) const ALL: [Self; 3] = [Self::Critical, Self::Warning, Self::Notice];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// Where it is.
#[derive(Clone, Debug)]
pub(super) enum Place {
    Node,
    /// A node that is named, as it need not be the one that is asked.
    OtherNode(String),
    Queue(Arc<Queue>),
    Exchange(VhostName, ExchangeName),
    Connection {
        name: Arc<str>,
        user: Option<UserName>,
        vhost: Option<VhostName>,
    },
    Channel {
        name: String,
        user: Option<UserName>,
        vhost: Option<VhostName>,
    },
    /// Its file.
    Certificate(String),
    User(String),
}

/// One thing that needs attention.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) trouble: Trouble,
    pub(super) place: Place,
    /// Milliseconds since the epoch.
    pub(super) since_ms: u64,
}

impl Finding {
    /// Whether it tells of a node as away that is back since the last look, or was taken out. Its own page would say so of it.
    pub(super) fn is_over(&self, nodes: &[ClusterNode]) -> bool {
        let (Trouble::Node(NodeTrouble::Away { .. }), Place::OtherNode(name)) = (&self.trouble, &self.place) else {
            return false;
        };
        !nodes.iter().any(|node| node.name == *name && !node.is_running && node.part != Part::Outside)
    }

    /// Whether a caller may know of it: as of listings of queues and connections; of the node who may monitor.
    pub(super) fn is_visible_to(&self, identity: &Identity) -> bool {
        match &self.place {
            Place::Queue(queue) => identity.sees_vhost(&queue.vhost),
            Place::Exchange(vhost, _) => identity.sees_vhost(vhost),
            Place::Connection { user, .. } | Place::Channel { user, .. } => identity.may_see(user.as_ref()),
            Place::Node | Place::OtherNode(_) | Place::Certificate(_) | Place::User(_) => identity.may_monitor(),
        }
    }

    pub(super) fn vhost(&self) -> Option<&VhostName> {
        match &self.place {
            Place::Queue(queue) => Some(&queue.vhost),
            Place::Exchange(vhost, _) => Some(vhost),
            Place::Connection { vhost, .. } | Place::Channel { vhost, .. } => vhost.as_ref(),
            Place::Node | Place::OtherNode(_) | Place::Certificate(_) | Place::User(_) => None,
        }
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Attention {
    /// What a look remembers for the next one. Only the sampler locks it.
    watch: Mutex<Watches>,
    findings: Mutex<Arc<Vec<Finding>>>,
}

#[derive(Default)]
struct Watches {
    queues: Queues,
    letters: LetterQueues,
    clients: Clients,
    node: NodeWatch,
}

impl Attention {
    /// Looks at everything once; of queues at those that are due, which stay so as long as something is remembered of them. To be
    /// called every few seconds.
    pub(super) fn look(&self, management: &Management, roster: &mut [ListedVhost]) {
        let now_ms = management.now().0;
        let mut watch = self.watch.lock();
        let mut found = Vec::new();
        let topology = management.broker.topology();
        let watch = &mut *watch;
        watch.node.look(management, now_ms, &mut found);
        watch.clients.look(&management.broker.registry, now_ms, &mut found);
        for ListedVhost { name, snapshot: vhost, queues } in roster {
            watch.letters.learn(management, name, vhost, now_ms);
            for ListedQueue { queue, is_due, .. } in queues.iter_mut().filter(|listed| listed.is_due) {
                let gets_letters = watch.letters.has(name, queue.id);
                watch.queues.look(queue, gets_letters, now_ms, &mut found);
                watch.queues.look_at_letters(queue, vhost, now_ms, &mut found);
                *is_due = watch.queues.remembers(queue.id);
            }
            watch.queues.look_at_exchanges(name, vhost, now_ms, &mut found);
        }
        watch.queues.forget_those_not_seen(now_ms);
        watch.letters.forget_vhosts(&topology);
        found.sort_by_key(|finding: &Finding| (finding.trouble.severity(), finding.since_ms));
        found.truncate(FINDINGS_MAX);
        *self.findings.lock() = Arc::new(found);
    }

    /// What the last look found, the most important first, then the oldest.
    pub(super) fn findings(&self) -> Arc<Vec<Finding>> {
        Arc::clone(&self.findings.lock())
    }
}
