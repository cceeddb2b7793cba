//! This process, as the management API asks about it.

use std::borrow::Cow;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hyper::Uri;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tokio::task::spawn_blocking;

use crate::allocator;
use crate::broker::Eventually;
use crate::config::{Config, Loaded, machine_memory};
use crate::log::Log;
use crate::logging::Logging;
use crate::management::{
    Certificate, ClientFacts, ClusterNode, Form, LeadingValues, Listener, LogFacts, Management, MessageLimits, Node,
    NodeFacts, Order, ServiceState, Target, TargetNode,
};
use crate::model::ids::Timestamp;
use crate::model::statistics::WalNumber;

use super::clock::Clock;
use super::cluster::{self, Cluster};
use super::http_client::{self, HttpClient};
use super::scrubber::Scrubber;
use super::signals::{self, Reason};
use super::tls::Certificates;
use super::{Adjustments, LEASE_PAUSE, Shared, alarms, definitions, imports, reload, settings};

const ALONE: &str = "this node is alone: there is no other one";
const DEAF: &str = "this node does not listen for others: start both with cluster.listen and the same cluster.secret";

/// See the module's documentation.
pub(super) struct Process {
    shared: Arc<Shared>,
    /// As it is in force, but for the limits that operators have set.
    pub(super) loaded: Arc<Mutex<Loaded>>,
    pub(super) adjustments: Arc<Mutex<Adjustments>>,
    /// As it was at the start.
    config: Arc<Config>,
    itself: Weak<Self>,
    /// None for a node that is alone.
    cluster: Option<Arc<Cluster>>,
    pub(super) tls: Certificates,
    started: Timestamp,
    pub(super) logging: Arc<Logging>,
}

impl Process {
    pub(super) fn new(
        shared: &Arc<Shared>,
        loaded: &Loaded,
        logging: &Arc<Logging>,
        tls: Certificates,
        cluster: Option<&Arc<Cluster>>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|itself| Self {
            shared: Arc::clone(shared),
            loaded: cluster
                .map_or_else(|| Arc::new(Mutex::new(loaded.clone())), |it| Arc::clone(&it.observer().loaded)),
            config: Arc::new(loaded.config.clone()),
            adjustments: cluster.map(|cluster| Arc::clone(&cluster.observer().adjustments)).unwrap_or_default(),
            cluster: cluster.cloned(),
            started: cluster.map_or_else(|| shared.clock.now(), |cluster| Timestamp(cluster.observer().started_ms)),
            tls,
            logging: Arc::clone(logging),
            itself: Weak::clone(itself),
        })
    }

    async fn set_service(&self, state: ServiceState) -> Result<(), String> {
        if (state.stopped || state.drained) && ClusterNode::is_alone(&self.cluster()) {
            self.shared.broker.suspend_leases();
        } else {
            self.shared.broker.renew_leases(self.now());
        }
        self.shared.listening.set(state).await
    }
}

impl TargetNode for Process {
    fn facts(&self) -> NodeFacts {
        let (memory_alarm, disk_alarm) = self.shared.alarms.are_set();
        let (memory_used, memory_limit) = self.shared.alarms.memory();
        let (disk_free, disk_limit) = self.shared.alarms.disk();
        let broker = &self.shared.broker;
        let seen = seen(
            &self.loaded.lock(),
            &self.logging,
            (broker.log(), &self.shared.scrubber, disk_free),
            self.cluster
                .as_ref()
                .map_or_else(|| ClientFacts::of(&broker.registry.churn), |cluster| cluster.client_facts()),
            (self.shared.clock, self.started.0),
        );
        NodeFacts {
            memory_used,
            memory_resident: seen.memory_resident.max(memory_used),
            memory_limit,
            memory_alarm,
            disk_free,
            disk_limit,
            disk_alarm,
            waits_for_other_disks: self.shared.alarms.waits_for_other_disks(),
            commit_wait_ms: self.cluster.as_deref().map_or(0, Cluster::commit_wait_ms),
            alarm_causes: self.shared.alarms.causes().map(|(name, holds)| (Cow::Borrowed(name), holds)).to_vec(),
            turned_away: self.shared.listening.turned_away(),
            links: self.cluster.as_deref().map(Cluster::link_facts).unwrap_or_default(),
            ..seen
        }
    }

    fn listeners(&self) -> Vec<Listener> {
        self.shared.listening.open()
    }

    fn certificates(&self) -> Vec<Certificate> {
        shown(&self.tls, self.cluster.as_deref())
    }

    fn service(&self) -> ServiceState {
        self.shared.listening.state()
    }

    fn order(&self, order: Order) -> Eventually<Result<Value, String>> {
        let Some(process) = self.itself.upgrade() else {
            return Box::pin(async { Err("the broker is stopping".to_owned()) });
        };
        Box::pin(async move {
            if matches!(order, Order::SetService(_)) && process.cluster.as_ref().is_some_and(|it| it.is_joining()) {
                // What clients brought now would go with its data.
                return Err("this node is about to join a cluster".to_owned());
            }
            process.adjustments.lock().note(&order);
            match order {
                Order::Reload => {
                    let reload =
                        move || reload::with_certificates(reload::reload(&process.shared, &process), &process.tls);
                    let reload = spawn_blocking(reload);
                    reload.await.unwrap_or_else(|error| Err(error.to_string())).map(|reloaded| json!(reloaded))
                }
                Order::SetMemoryLimit(bytes) => {
                    alarms::set_memory_limit(&process.shared, bytes);
                    Ok(Value::Null)
                }
                Order::SetDiskLimit(bytes) => {
                    alarms::set_disk_limit(&process.shared, bytes, &process.config.node.data_dir);
                    Ok(Value::Null)
                }
                Order::SetService(state) => process.set_service(state).await.map(|()| Value::Null),
                Order::Scrub => Ok(json!(process.shared.scrubber.ask())),
                Order::Stop => {
                    signals::stop(Reason::Order);
                    Ok(Value::Null)
                }
                Order::Reset | Order::ForceReset => Err("this node leads".to_owned()),
                Order::Configuration => Ok(describe(&process.loaded.lock(), &process.adjustments.lock())),
                Order::SetLogLevel(_) | Order::LogTail(_) | Order::RotateLogs => {
                    order_log(Arc::clone(&process.logging), order).await
                }
            }
        })
    }
}

impl Node for Process {
    fn now(&self) -> Timestamp {
        self.shared.clock.now()
    }

    fn await_lease(&self) -> Eventually<()> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            while !shared.has_lease() {
                tokio::time::sleep(LEASE_PAUSE).await;
            }
        })
    }

    fn cluster(&self) -> Vec<ClusterNode> {
        self.cluster.as_ref().map_or_else(Vec::new, |cluster| cluster.nodes())
    }

    fn other(&self, name: &str) -> Option<Target> {
        let cluster = self.cluster.as_ref()?;
        let is_there = cluster.nodes().iter().any(|node| node.name == name && node.is_running);
        cluster::target(cluster, name.strip_prefix("rabbit@")?).filter(|_| is_there)
    }

    fn forget(&self, node: &str) -> Eventually<Result<(), String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        Box::pin(async move { cluster.ok_or(ALONE)?.forget(&node).await })
    }

    fn release(&self, node: &str) -> Eventually<Result<(), String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        Box::pin(async move { cluster.ok_or(ALONE)?.release(&node).await })
    }

    fn shrink(&self, node: &str) -> Eventually<Result<(), String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        Box::pin(async move { cluster.ok_or(ALONE)?.shrink(&node).await })
    }

    fn grow(&self, node: &str) -> Eventually<Result<(), String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        Box::pin(async move { cluster.ok_or(ALONE)?.grow(&node).await })
    }

    fn can_join(&self, node: &str) -> Eventually<Result<bool, String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        Box::pin(async move { cluster.ok_or(DEAF)?.can_join(&node).await })
    }

    fn join(&self, node: &str, service: ServiceState) -> Eventually<Result<(), String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        // It comes to its end also when nobody waits for that any more.
        let joined = tokio::spawn(async move { cluster.ok_or(DEAF)?.join_other(&node, service).await });
        Box::pin(async { joined.await.unwrap_or_else(|error| Err(error.to_string())) })
    }

    fn is_joining(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.is_joining())
    }

    fn transfer(&self, node: &str) -> Eventually<Result<(), String>> {
        let (cluster, node) = (self.cluster.clone(), node.to_owned());
        Box::pin(async move { cluster.ok_or(ALONE)?.transfer(&node, "an operator wants another node to lead").await })
    }

    fn message_limits(&self) -> MessageLimits {
        settings::message_limits(&self.loaded.lock().config)
    }

    fn salt(&self) -> [u8; 4] {
        salt()
    }

    fn pause(&self, ms: u64) -> Eventually<()> {
        pause(ms)
    }

    fn fetch(&self, address: &str, form: Option<Form>) -> Eventually<Result<(u16, Vec<u8>), String>> {
        fetch(&self.shared.authentication.providers, address, form)
    }

    fn work(&self, task: Box<dyn FnOnce() + Send>) -> Eventually<Result<(), String>> {
        work(task)
    }

    fn begin_anew(&self, management: Arc<Management>) -> Eventually<Result<(), String>> {
        let (shared, config) = (Arc::clone(&self.shared), Arc::clone(&self.config));
        Box::pin(async move {
            if config.definitions.load.is_none() {
                definitions::define(&management.broker, &config).map_err(|error| error.to_string())?;
            }
            imports::import(&shared, &management, &config).await.map_err(|error| error.to_string())
        })
    }
}

/// As [`Node::salt`].
pub(super) fn salt() -> [u8; 4] {
    let mut salt = [0; 4];
    // Without it, the salt is no secret and hashes of equal passwords are equal: worse, and not wrong.
    if let Err(error) = getrandom::fill(&mut salt) {
        tracing::error!(%error, "no random numbers from the system: a password is hashed without salt");
    }
    salt
}

/// As [`Node::pause`].
pub(super) fn pause(ms: u64) -> Eventually<()> {
    Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
}

/// As [`Node::fetch`].
pub(super) fn fetch(
    http: &Arc<HttpClient>,
    address: &str,
    form: Option<Form>,
) -> Eventually<Result<(u16, Vec<u8>), String>> {
    let (http, address) = (Arc::clone(http), address.parse::<Uri>());
    Box::pin(async move {
        let address = address.map_err(|error| error.to_string())?;
        let form = form.map(|form| {
            let pairs: Vec<(&str, &str)> = form.iter().map(|(name, value)| (&**name, &**value)).collect();
            http_client::form(&pairs)
        });
        let answer = http.ask(&address, form).await.map_err(|error| error.to_string())?;
        Ok((answer.0.as_u16(), answer.1.to_vec()))
    })
}

/// As [`Node::work`].
pub(super) fn work(work: Box<dyn FnOnce() + Send>) -> Eventually<Result<(), String>> {
    let work = || {
        // It may read messages for others, as did the work before it on this thread.
        allocator::reclaim();
        work();
    };
    Box::pin(async { spawn_blocking(work).await.map_err(|error| error.to_string()) })
}

/// Carries out what is about the log that people read.
pub(super) async fn order_log(logging: Arc<Logging>, order: Order) -> Result<Value, String> {
    let work = move || match order {
        Order::SetLogLevel(level) => logging.set_level(&level).map(|()| Value::Null),
        Order::LogTail(count) => logging.tail(count).map(|lines| json!(lines)),
        Order::RotateLogs => {
            logging.rotate();
            Ok(Value::Null)
        }
        other => unreachable!("{other:?} is not about the log"),
    };
    spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string()))
}

/// The certificates that listeners show, that for other nodes too.
pub(super) fn shown(tls: &Certificates, cluster: Option<&Cluster>) -> Vec<Certificate> {
    let certificates =
        tls.all().into_iter().flat_map(|tls| tls.certificates()).chain(cluster.and_then(Cluster::certificate));
    let not_after = |seconds: i64| u64::try_from(seconds).unwrap_or_default().saturating_mul(1000);
    certificates
        .map(|certificate| Certificate { file: certificate.file, not_after_ms: not_after(certificate.valid_until) })
        .collect()
}

/// What this process may use. That is in a dozen files and seldom changes, and a node of a cluster tells of itself every second.
#[derive(Clone, Copy)]
struct Machine {
    /// Bytes; 0 where the system does not tell.
    memory_total: u64,
    processors: u64,
    read_at: Instant,
}

impl Machine {
    /// How long what was read holds.
    const LASTING: Duration = Duration::from_secs(10);

    fn lately() -> Self {
        static LAST: Mutex<Option<Machine>> = Mutex::new(None);
        let mut last = LAST.lock();
        last.take_if(|last| last.read_at.elapsed() >= Self::LASTING);
        *last.get_or_insert_with(|| Self {
            memory_total: machine_memory().unwrap_or_default(),
            processors: std::thread::available_parallelism().map_or(1, |count| count.get() as u64),
            read_at: Instant::now(),
        })
    }
}

/// What can be seen of this process from outside: it counts all its memory as used, and knows of no alarms but those that
/// follow from numbers.
pub(super) fn seen(
    loaded: &Loaded,
    logging: &Logging,
    (log, scrubber, disk_free): (&Log, &Scrubber, u64),
    clients: ClientFacts,
    (clock, started_ms): (Clock, u64),
) -> NodeFacts {
    let config = &loaded.config;
    let (resident, memory_code) = alarms::resident().unwrap_or_default();
    let Machine { memory_total, processors, .. } = Machine::lately();
    let memory_limit = config.memory.high_watermark.bytes(memory_total);
    let disk_limit = config.storage.disk_free_limit.bytes(memory_total);
    NodeFacts {
        uptime_ms: clock.now().0.saturating_sub(started_ms),
        is_stopping: signals::is_to_stop(),
        balance_after_ms: settings::balance_after(config).and_then(|time| u64::try_from(time.as_millis()).ok()),
        clock_ahead_seconds: clock.seconds_ahead(),
        has_taken_time: clock.is_taken(),
        memory_used: resident,
        memory_resident: resident,
        memory_code,
        memory_limit,
        memory_total,
        memory_alarm: (memory_limit > 0 || memory_total > 0) && resident > memory_limit,
        disk_free,
        disk_limit,
        disk_alarm: disk_free < disk_limit,
        waits_for_other_disks: false,
        commit_wait_ms: 0,
        alarm_causes: Vec::new(),
        turned_away: Vec::new(),
        open_files: open_files(),
        open_files_max: rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or_default(),
        threads: entries("/proc/self/task"),
        processors,
        process_id: std::process::id(),
        data_directory: config.node.data_dir.display().to_string(),
        config_files: loaded.files.iter().map(|file| file.display().to_string()).collect(),
        log_files: logging.places(),
        unusable_key_files: super::key_files::unusable(),
        scrub: scrubber.facts(),
        log: log_facts(log),
        clients,
        links: Vec::new(),
        leading_values: LeadingValues(loaded.leading_values().into()),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        protocol_version: cluster::PROTOCOL_VERSION,
    }
}

fn log_facts(log: &Log) -> LogFacts {
    let (usage, numbers) = (log.usage(), log.statistics().snapshot());
    LogFacts {
        wal_bytes: usage.wal,
        segment_bytes: usage.segments,
        live_bytes: usage.live,
        written_bytes: numbers[WalNumber::WrittenBytes as usize],
        commits: numbers[WalNumber::Commits as usize],
        commit_micros: numbers[WalNumber::CommitMicros as usize],
        latest_commit_micros: numbers[WalNumber::LatestCommitMicros as usize],
        commits_within: numbers[WalNumber::Within64 as usize..=WalNumber::Beyond as usize].to_vec(),
    }
}

/// Every key with its value and where that comes from.
pub(super) fn describe(loaded: &Loaded, adjustments: &Adjustments) -> Value {
    let mut keys = Map::new();
    for (path, value, origin) in loaded.values().chain(adjustments.values()) {
        keys.insert(path.to_owned(), json!({"value": value, "origin": origin}));
    }
    Value::Object(keys)
}

/// Linux from 6.2 on says how many there are. To list them takes the longer the more clients there are, every second in a cluster.
fn open_files() -> u64 {
    const FILES: &str = "/proc/self/fd";
    std::fs::metadata(FILES).ok().map(|found| found.len()).filter(|count| *count > 0).unwrap_or_else(|| entries(FILES))
}

fn entries(directory: &str) -> u64 {
    std::fs::read_dir(directory).map_or(0, |entries| entries.count() as u64)
}
