//! The management API of this node while none leads: made when somebody asks, of what the log has, and kept as long as that stays.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::broker::{Broker, Eventually};
use crate::log::GroupState;
use crate::management::history::History;
use crate::management::{
    Certificate, ClusterNode, Form, Leaderless, Listener, Management, MessageLimits, Node, NodeFacts, Order, Part,
    Scope, ServiceState, Target, TargetNode,
};
use crate::model::ids::Timestamp;
use crate::raft::ALL;

use super::super::http::Caller;
use super::super::{ServerError, management, process, settings};
use super::clients::Outage;
use super::{Cluster, data, orders};

/// Milliseconds for which it is kept without being used, when a node leads. That one may not let anybody in yet.
const KEPT_MS: u64 = 10_000;
/// Milliseconds after which it is made again if it has no definitions: what was in the way may have passed.
const RETRY_MS: u64 = 3_000;
/// Beats after which no election is expected any more, although most voters are there: their data are damaged or gone.
const FRUITLESS_BEATS: u64 = 100;
/// What can be done instead of an order that needs a leader.
const TO_RESET: &str = "force_reset has this node give up its data all the same, which may be the last copy";

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Api {
    made: Mutex<Option<Made>>,
    /// For a while this node has been in a minority, in no cluster, or among voters that elect nobody: requests do not wait for a node to lead.
    pub(super) answers_at_once: AtomicBool,
    /// Beats in a row in which most voters were there, and none has led.
    fruitless: AtomicU64,
}

struct Made {
    /// How far the log was: see [`position`].
    position: Option<(u64, Option<u64>)>,
    management: Arc<Management>,
    made_ms: u64,
    used_ms: u64,
}

impl Made {
    fn is_good(&self, position: Option<(u64, Option<u64>)>, now_ms: u64) -> bool {
        let has_definitions = self.management.leaderless.as_ref().is_some_and(|it| it.recalled.is_some());
        self.position == position && (has_definitions || now_ms < self.made_ms + RETRY_MS)
    }
}

impl Api {
    /// To be called with each beat: whether waiting is known to be in vain, and whether an election is to be expected.
    pub(super) fn note_beat(&self, is_hopeless: bool, is_expected: bool) {
        let fruitless = if is_expected { self.fruitless.load(Ordering::Relaxed) + 1 } else { 0 };
        self.fruitless.store(fruitless, Ordering::Relaxed);
        self.answers_at_once.store(is_hopeless || fruitless >= FRUITLESS_BEATS, Ordering::Relaxed);
    }

    /// A node leads: the memory is given back, unless somebody has just asked. A thread of that runtime does it: with a million definitions it takes
    /// longer than the others wait for a beat.
    pub(super) fn forget(&self, now_ms: u64, runtime: &Handle) {
        if let Ok(mut made) = self.made.try_lock()
            && let Some(old) = made.take_if(|made| made.used_ms + KEPT_MS < now_ms)
        {
            runtime.spawn_blocking(|| drop(old));
        }
    }

    pub(super) async fn management(&self, cluster: &Arc<Cluster>) -> Result<Arc<Management>, String> {
        // One at a time: strangers can ask, and making it costs as much as the definitions are long.
        let mut made = self.made.lock().await;
        let (position, now_ms) = (cluster.log.group(ALL).as_ref().map(position), cluster.now_ms());
        if let Some(made) = made.as_mut().filter(|made| made.is_good(position, now_ms)) {
            made.used_ms = now_ms;
            return Ok(Arc::clone(&made.management));
        }
        let maker = Arc::clone(cluster);
        let management = spawn_blocking(move || make(&maker).map_err(|error| error.to_string())).await;
        let (management, now_ms) = (management.map_err(|error| error.to_string())??, cluster.now_ms());
        *made = Some(Made { position, management: Arc::clone(&management), made_ms: now_ms, used_ms: now_ms });
        Ok(management)
    }
}

/// Two logs that end alike are alike.
fn position(group: &GroupState) -> (u64, Option<u64>) {
    (group.last, group.term_of(group.last))
}

fn make(cluster: &Arc<Cluster>) -> Result<Arc<Management>, ServerError> {
    let (config, clock) = (cluster.observer.loaded().config, cluster.clock);
    let mut settings = settings::broker(&config).map_err(ServerError::Random)?;
    settings.connections = cluster.connection_numbers();
    let log = data::is_whole(&cluster.log).then_some(&cluster.log);
    let (broker, recalled) = Broker::recall(settings, log, clock.now());
    broker.set_clock(move || clock.now());
    cluster.observer.authentication.serve(&broker);
    let node = Waiting { cluster: Arc::clone(cluster) };
    let asked = Arc::clone(cluster);
    let leaderless = Some(Leaderless { why: Box::new(move || asked.why_nobody_leads()), recalled });
    Ok(Arc::new(Management {
        leaderless,
        ..management::make(broker, &config, Arc::new(node), Arc::new(History::new(0)))
    }))
}

/// Answers one request.
pub(super) async fn answer(cluster: &Arc<Cluster>, caller: Caller) {
    match cluster.api.management(cluster).await {
        Ok(management) => caller.converse(management, None, Scope::Everything).await,
        Err(error) => tracing::error!(%error, "a request cannot be answered while no node leads"),
    }
}

/// This node, as the API asks about it.
struct Waiting {
    cluster: Arc<Cluster>,
}

impl Waiting {
    fn refuse<T: Send + 'static>(&self) -> Eventually<Result<T, String>> {
        Box::pin(std::future::ready(Err(self.cluster.why_nobody_leads())))
    }
}

impl TargetNode for Waiting {
    fn facts(&self) -> NodeFacts {
        self.cluster.own_report().facts
    }

    fn listeners(&self) -> Vec<Listener> {
        self.cluster.observer.sockets.open()
    }

    fn certificates(&self) -> Vec<Certificate> {
        process::shown(self.cluster.observer.certificates(), Some(&self.cluster))
    }

    fn service(&self) -> ServiceState {
        self.cluster.observer.service()
    }

    fn order(&self, order: Order) -> Eventually<Result<Value, String>> {
        let cluster = Arc::clone(&self.cluster);
        Box::pin(async move {
            match order {
                order if orders::is_too_late(&cluster, &order) => Err(orders::TOO_LATE.to_owned()),
                Order::Reset if cluster.is_outside() => cluster.reset(),
                Order::Reset => Err(format!("{}. {TO_RESET}", cluster.why_nobody_leads())),
                Order::ForceReset => cluster.force_reset(),
                Order::SetService(state) if state.is_closed() => {
                    let answer = cluster.observer.obey(order).await;
                    // No broker is there that would close them.
                    cluster.clients.outage.send_replace(Outage::Service);
                    answer
                }
                Order::SetService(_) if cluster.is_turned_out() => Err(cluster.why_nobody_leads()),
                order => cluster.observer.obey(order).await,
            }
        })
    }
}

impl Node for Waiting {
    fn now(&self) -> Timestamp {
        self.cluster.clock.now()
    }

    fn await_lease(&self) -> Eventually<()> {
        // Each answer says that it may be out of date.
        Box::pin(async {})
    }

    fn cluster(&self) -> Vec<ClusterNode> {
        let mut nodes = self.cluster.nodes();
        // Whoever is still taken to lead has not answered.
        nodes.iter_mut().filter(|node| node.part == Part::Leads).for_each(|node| node.part = Part::Votes);
        nodes
    }

    fn other(&self, _: &str) -> Option<Target> {
        None
    }

    fn forget(&self, _: &str) -> Eventually<Result<(), String>> {
        self.refuse()
    }

    fn release(&self, _: &str) -> Eventually<Result<(), String>> {
        self.refuse()
    }

    fn shrink(&self, _: &str) -> Eventually<Result<(), String>> {
        self.refuse()
    }

    fn grow(&self, _: &str) -> Eventually<Result<(), String>> {
        self.refuse()
    }

    fn can_join(&self, _: &str) -> Eventually<Result<bool, String>> {
        self.refuse()
    }

    fn join(&self, _: &str, _: ServiceState) -> Eventually<Result<(), String>> {
        self.refuse()
    }

    fn is_joining(&self) -> bool {
        self.cluster.is_joining()
    }

    fn transfer(&self, _: &str) -> Eventually<Result<(), String>> {
        self.refuse()
    }

    fn message_limits(&self) -> MessageLimits {
        settings::message_limits(&self.cluster.observer.loaded.lock().config)
    }

    fn salt(&self) -> [u8; 4] {
        process::salt()
    }

    fn pause(&self, ms: u64) -> Eventually<()> {
        process::pause(ms)
    }

    fn fetch(&self, address: &str, form: Option<Form>) -> Eventually<Result<(u16, Vec<u8>), String>> {
        process::fetch(&self.cluster.observer.authentication.providers, address, form)
    }

    fn work(&self, work: Box<dyn FnOnce() + Send>) -> Eventually<Result<(), String>> {
        process::work(work)
    }

    fn begin_anew(&self, _: Arc<Management>) -> Eventually<Result<(), String>> {
        self.refuse()
    }
}
