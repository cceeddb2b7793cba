//! The management API: RabbitMQ's HTTP interface for operators and their tools.
//!
//! ```text
//! request ── routes ──► Guard ──► endpoint ──► broker: its topology, statistics, administration, or a session
//!                                         ◄── Answer or Failure
//! ```
//!
//! It reads what owners publish and asks for nothing that would make a queue wait, but for lists of consumers. It never
//! spawns, sleeps or listens: the server does.

mod answer;
pub mod attention;
mod body;
mod by_user;
mod call;
mod conditions;
mod cors;
mod definitions;
mod dispatch;
mod endpoints;
mod fields;
mod filter;
pub mod history;
mod identity;
mod lazy_json;
mod leaderless;
mod listing;
mod logins;
mod memory;
mod node;
mod openapi;
mod operation;
mod passwords;
mod pieces;
pub mod prometheus;
mod rates;
pub mod redrives;
mod routes;
mod sampler;
pub mod streams;
mod subscriber;
mod turns;
mod ui;
mod walk;

use std::sync::Arc;

use crate::broker::Broker;
use crate::model::ids::Timestamp;

pub use body::Bodies;
pub use cors::Browsers;
pub use definitions::{check_text, import_texts};
pub use dispatch::{Scope, outlives_its_client, serve};
pub use endpoints::service::ServiceTurns;
pub use identity::RequestOrigin;
pub use leaderless::Leaderless;
pub use logins::{Form, Logins, TokenLogin};
pub use node::{
    AdvertisedAddress, Certificate, ClientFacts, ClusterNode, Flow, LeadingValues, LinkFacts, Listener, LogFacts,
    MessageLimits, Node, NodeFacts, NodeReport, Order, Part, Reloaded, ScrubFacts, ServiceState, Target, TargetNode,
    Unsteady,
};
pub use passwords::PasswordRules;
pub use sampler::Sampler;
pub use turns::Turns;
pub use walk::Looks;

use history::History;

/// What the API is made with; from the configuration.
#[derive(Clone, Debug)]
pub struct ManagementSettings {
    /// What clients take the broker for.
    pub product: String,
    /// RabbitMQ's version that clients take it for.
    pub version: String,
    /// The name of the cluster, unless a global parameter says otherwise.
    pub cluster_name: String,
    pub node_name: String,
    /// Nodes that the cluster is to have at least; 0 if that is not said.
    pub cluster_size: usize,
    /// Bytes that a request's body may have.
    pub body_max: usize,
    /// Bytes of messages behind which one request takes or shows no more, however many it asks for.
    pub messages_max: usize,
    /// Partitions that a super stream may have.
    pub partitions_max: usize,
    /// Queues' types that are made when a declaration names none.
    pub default_queue_type: &'static str,
    /// Milliseconds after which an unacknowledged delivery closes its channel.
    pub consumer_timeout_ms: Option<u64>,
    pub passwords: PasswordRules,
    /// Whether `/metrics` has a series for each queue, channel and so on.
    pub metrics_per_object: bool,
    /// Members of queues are changed over the local socket only.
    pub disable_replica_operations: bool,
    pub browsers: Browsers,
    pub logins: Logins,
}

/// See the module's documentation.
pub struct Management {
    pub broker: Arc<Broker>,
    pub settings: ManagementSettings,
    pub node: Arc<dyn Node>,
    pub history: Arc<History>,
    /// What scraping itself has cost.
    pub scrapes: prometheus::Scrapes,
    /// What the last look at all numbers found.
    pub attention: attention::Attention,
    /// Who follows answers as they change.
    pub streams: streams::Streams,
    /// Jobs that send dead letters back.
    pub redrives: redrives::Redrives,
    /// Who looks at messages where they are.
    pub looks: Looks,
    /// Whose large bodies are in memory.
    pub bodies: Bodies,
    /// Whose lists are being made.
    pub turns: Turns,
    /// Who changes whether a node is in service.
    pub service_turns: ServiceTurns,
    /// While no node leads: then the broker is one to look at.
    pub leaderless: Option<Leaderless>,
}

/// Metrics, on the API's port.
async fn metrics(mut call: call::Call) -> Result<answer::Answer, answer::Failure> {
    if prometheus::names_objects(&call.management, &call.names) {
        call.take_turn(turns::Extent::Scrape(call.peer)).await?;
    }
    prometheus::answer(&call)
}

impl Management {
    /// Now, in milliseconds since the epoch.
    fn now(&self) -> Timestamp {
        self.node.now()
    }

    /// All nodes of the cluster but this one.
    fn other_nodes(&self) -> Vec<ClusterNode> {
        let mut nodes = self.node.cluster();
        nodes.retain(|node| node.name != self.settings.node_name && (node.part != Part::Outside || node.is_running));
        nodes
    }

    /// This node, as one that was asked.
    #[must_use]
    pub fn target(&self) -> Target {
        let node = Arc::clone(&self.node) as Arc<dyn TargetNode>;
        Target { name: self.settings.node_name.as_str().into(), number: self.broker.node_number(), node }
    }

    /// To be waited for before an answer leaves: the process may have stood still while another node began to lead.
    pub async fn await_lease(&self) {
        self.node.await_lease().await;
    }

    /// The cluster's name, and the one that stays when it is renamed.
    #[must_use]
    pub fn cluster_names(&self) -> (String, String) {
        let topology = self.broker.topology();
        let permanent = topology.global("internal_cluster_id").and_then(|value| value.as_str());
        (self.cluster_name(), permanent.unwrap_or(&self.settings.node_name).to_owned())
    }

    /// The cluster's name.
    fn cluster_name(&self) -> String {
        let topology = self.broker.topology();
        let set = topology.global("cluster_name").and_then(|value| value.as_str().map(str::to_owned));
        set.unwrap_or_else(|| self.settings.cluster_name.clone())
    }
}
