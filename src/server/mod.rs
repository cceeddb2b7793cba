//! Everything that waits: sockets, timers, signals, tasks. It contains no broker rules.

#![allow(clippy::disallowed_methods, reason = "the only code that spawns, sleeps and reads a clock")]

mod adjustments;
mod admission;
mod advertising;
mod alarms;
mod authentication;
mod check;
mod clock;
mod cluster;
mod connection;
mod definitions;
mod http;
mod http_backend;
mod http_client;
mod imports;
mod introspection;
mod key_files;
mod listener;
mod listening;
mod log_threads;
mod management;
mod notify;
mod opening;
mod patience;
mod ports;
mod process;
mod reload;
mod ripening;
mod scrubber;
mod settings;
mod shards;
mod signals;
mod stream;
mod tls;
mod token_keys;
mod wal_writer;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::broker::{Broker, DefinitionError, OpenError};
use crate::config::{Config, Loaded};
use crate::disk::{Disk, DiskError};
use crate::log::storage::is_shortage;
use crate::log::{self, LogError, SyncMode};
use crate::logging::Logging;
use crate::management::{Management, RequestOrigin, Scope};
use crate::model::claim::Claims;
use crate::model::ids::ConnectionId;
use crate::model::statistics::Protocol;
use crate::protocol::amqp091;
use crate::protocol::streams::StreamSettings;

pub use adjustments::Adjustments;
use admission::{Accepting, Admission};
use alarms::{Alarms, Cause};
use authentication::Authentication;
pub use check::check;
use clock::Clock;
use cluster::{Cluster, Door, Guest, House, Observer, Purpose};
use listening::Sockets;
use ports::Ports;
use process::Process;
use scrubber::Scrubber;
use signals::Reason;
pub use signals::Signals;

use opening::Opening;
use tls::{Certificates, Tls, TlsError};

/// What makes the broker stop by itself, or not start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("the runtime cannot be started: {0}")]
    Runtime(std::io::Error),
    #[error("{key}: cannot listen on {address}: {error}")]
    Listen { key: &'static str, address: SocketAddr, error: std::io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{}: {error}", path.display())]
    ListenLocal { path: PathBuf, error: std::io::Error },
    #[error("definitions.load: {}: {error}", path.display())]
    Import { path: PathBuf, error: String },
    #[error("node.data_dir: {0}")]
    DataDirectory(#[from] DiskError),
    #[error("{}: {error}", path.display())]
    Open { path: PathBuf, error: OpenError },
    #[error("the broker cannot go on without its log, in {}: {error}", path.display())]
    Log { path: PathBuf, error: LogError },
    #[error("cluster: {0}")]
    Cluster(String),
    #[error("{}: it cannot be noted that something is damaged: {error}", path.display())]
    Note { path: PathBuf, error: std::io::Error },
    #[error("a thread cannot be started: {0}")]
    Thread(std::io::Error),
    #[error("no random numbers from the system: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Authentication(#[from] authentication::AuthenticationError),
    #[error(transparent)]
    Definition(#[from] DefinitionError),
}

impl ServerError {
    /// If something is damaged that other nodes may have: whether this one is to get everything from them.
    fn damage(&self) -> Option<bool> {
        match self {
            Self::Log { error: LogError::Damaged { are_there, .. }, .. }
            | Self::Open { error: OpenError::Log(LogError::Damaged { are_there, .. }), .. } => Some(*are_there),
            _ => None,
        }
    }
}

/// Until the process ends or begins anew: whoever has asked for that gets an answer before.
const ANSWERING: Duration = Duration::from_millis(500);
/// How long the rest may take when clients have used up the time they had.
const LAST_MOMENT: Duration = Duration::from_secs(1);
/// How long clients of other nodes have to go on here after another one led.
const RETURNING: Duration = Duration::from_secs(15);
/// It lasts longer while some have come within this time, by so much at most.
const STILL_RETURNING: Duration = Duration::from_secs(4);
const RETURNING_LONGER_MAX: Duration = Duration::from_secs(300);
/// How long all others wait for the next of them.
const RESUMING: Duration = Duration::from_millis(500);
/// How long a connection is silent while it is not known whether this node still leads, before it looks again.
const LEASE_PAUSE: Duration = Duration::from_millis(20);
/// How long a node that does not lead any more has for telling its clients.
const SEEING_OFF: Duration = Duration::from_millis(200);

/// What all connections share.
struct Shared {
    broker: Arc<Broker>,
    clock: Clock,
    /// For connections that begin.
    amqp: ArcSwap<amqp091::AmqpSettings>,
    streams: Arc<StreamSettings>,
    /// A quarter of the delivery credit: deliveries are reported as sent in pieces of this size.
    credit_worth: usize,
    alarms: Alarms,
    /// Of the listeners of AMQP together.
    admission: Arc<Admission>,
    publish_credit: u64,
    delivery_credit: u64,
    /// The log's threads are to end.
    stopping: AtomicBool,
    /// Nothing more is written to the log.
    written: AtomicBool,
    /// Of the threads that read the log, those that cannot for now.
    stalled_readers: AtomicUsize,
    listening: Sockets,
    scrubber: Arc<Scrubber>,
    authentication: Authentication,
    imported: imports::Imported,
    /// The log has work for the thread that maintains it.
    care: log_threads::Care,
    /// Until then (milliseconds) no other node leads.
    lease: Arc<AtomicU64>,
    /// That time does not come again.
    is_deposed: AtomicBool,
}

impl Shared {
    /// Whether no other node can lead at this moment.
    fn has_lease(&self) -> bool {
        self.clock.now().0 < self.lease.load(Ordering::Relaxed) && !self.is_deposed.load(Ordering::Relaxed)
    }
}

/// Threads that serve the management API and metrics.
const HTTP_THREADS: usize = 2;

/// How the broker ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// Another node leads: the process is to begin anew, as it would after a crash.
    Deposed,
}

/// Runs the broker until a signal stops it, or another node leads in its place. `adjustments` are those to begin with, and
/// afterwards those that were in force.
pub fn run(loaded: &Loaded, logging: &Arc<Logging>, adjustments: &mut Adjustments) -> Result<Ended, ServerError> {
    // One thread more than processors: the log's task blocks one while the disk is at work.
    let workers = std::thread::available_parallelism().map_or(1, NonZero::get) + 1;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(workers).enable_all().build().map_err(ServerError::Runtime)?;
    // Lists of many thousand objects take their time: on threads of their own they hold up no client.
    let mut beside = tokio::runtime::Builder::new_multi_thread();
    let beside = beside.worker_threads(HTTP_THREADS).thread_name("http").enable_all().build();
    let beside = beside.map_err(ServerError::Runtime)?;
    // Nodes have to hear each other, however much there is to do.
    let between =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("cluster").enable_all().build();
    let between = between.map_err(ServerError::Runtime)?;
    adjustments.set_level(logging);
    key_files::inherit(std::mem::take(&mut adjustments.key_files));
    let adjusted = Arc::new(Mutex::new(adjustments.clone()));
    let outcome = runtime.block_on(serve(loaded, logging, &adjusted, [beside.handle(), between.handle()]));
    beside.shutdown_timeout(Duration::from_millis(100));
    between.shutdown_timeout(Duration::from_millis(100));
    runtime.shutdown_timeout(Duration::from_millis(100));
    adjustments.clone_from(&adjusted.lock());
    adjustments.key_files = key_files::in_use();
    let data_dir = &loaded.config.node.data_dir;
    let ended = match outcome {
        Err(error) if error.damage() == Some(false) => {
            tracing::error!("{error}: this node keeps what it has, and lets another one lead");
            Ended::Deposed
        }
        Err(error) if error.damage() == Some(true) => {
            tracing::error!("{error}: this node gets everything anew from the others");
            cluster::note_damage(data_dir).map_err(|error| ServerError::Note { path: data_dir.clone(), error })?;
            Ended::Deposed
        }
        outcome => outcome?,
    };
    if let Some(departure) = &adjustments.departure {
        let failed =
            |error| ServerError::Cluster(format!("{}: its data cannot be given up: {error}", data_dir.display()));
        cluster::note_departure(data_dir, departure).map_err(failed)?;
    }
    Ok(ended)
}

/// Opens the broker and makes what all connections share.
fn open(
    config: &Config,
    clock: Clock,
    (disk, scrubber, authentication): (Arc<Disk>, Arc<Scrubber>, Authentication),
    cluster: Option<(&Arc<Cluster>, &Claims)>,
) -> Result<Arc<Shared>, ServerError> {
    let options = settings::log(config);
    if options.sync != SyncMode::Always {
        tracing::warn!(
            "storage.sync is \"{}\": UNSAFE: messages are confirmed before they are on the disk, and a power failure \
             loses them",
            config.storage.sync.name()
        );
    }
    let broker = open_broker(config, &disk, options, clock, cluster)?;
    // Definitions to import take the place of the usual ones.
    if broker.is_new() && config.definitions.load.is_none() {
        definitions::define(&broker, config)?;
    }
    broker.set_clock(move || clock.now());
    authentication.serve(&broker);
    Ok(Arc::new(Shared {
        broker,
        clock,
        amqp: ArcSwap::from_pointee(settings::amqp(config)),
        streams: Arc::new(StreamSettings { nodes: cluster.map(|_| Arc::default()), ..settings::streams(config) }),
        credit_worth: settings::credit_worth(config),
        alarms: Alarms::default(),
        admission: Admission::new("amqp", settings::amqp_places(config)),
        publish_credit: config.memory.connection_publish_credit,
        delivery_credit: config.memory.connection_delivery_credit,
        stopping: AtomicBool::new(false),
        written: AtomicBool::new(false),
        stalled_readers: AtomicUsize::new(0),
        listening: cluster.map_or_else(Sockets::default, |(cluster, _)| Sockets::new(cluster.observer().service())),
        scrubber,
        authentication,
        imported: imports::Imported::default(),
        care: log_threads::Care::default(),
        lease: cluster.map_or_else(|| Arc::new(AtomicU64::new(u64::MAX)), |(cluster, _)| Arc::clone(&cluster.lease)),
        is_deposed: AtomicBool::new(false),
    }))
}

/// Waits for space where there is none for as much as a directory.
fn open_disk(path: &Path) -> Result<Disk, ServerError> {
    let mut waiting = Waiting::default();
    loop {
        match Disk::open(path) {
            Err(DiskError::Io { error, .. }) if is_shortage(&error) && waiting.pause(&error) => {}
            opened => {
                let disk = opened?;
                log::missing_wal(&disk).iter().for_each(|report| tracing::error!("{}", report.text));
                return Ok(disk);
            }
        }
    }
}

/// Opens the broker, also on a full disk: with the reserve, or else once there is space.
fn open_broker(
    config: &Config,
    disk: &Arc<Disk>,
    options: log::Options,
    clock: Clock,
    cluster: Option<(&Arc<Cluster>, &Claims)>,
) -> Result<Arc<Broker>, ServerError> {
    let mut waiting = Waiting::default();
    let mut settings = settings::broker(config).map_err(ServerError::Random)?;
    if let Some((cluster, _)) = cluster {
        settings.connections = cluster.connection_numbers();
    }
    loop {
        let opened = match cluster {
            None => Broker::open(settings.clone(), Arc::clone(disk) as _, options, clock.now()),
            Some((cluster, claims)) => {
                let log = (cluster.log.clone(), Arc::clone(&cluster.journal));
                Broker::lead(settings.clone(), Arc::clone(disk) as _, log, claims.clone(), clock.now())
            }
        };
        match opened {
            Ok(broker) => return Ok(broker),
            Err(error) if error.is_shortage() => {
                if log::release_reserve(&**disk) {
                    tracing::warn!(%error, "the disk is full: its reserve is used to open the log");
                } else if !waiting.pause(&error) {
                    return Err(ServerError::Open { path: config.node.data_dir.clone(), error });
                }
            }
            Err(error) => return Err(ServerError::Open { path: config.node.data_dir.clone(), error }),
        }
    }
}

/// A start that waits for space.
#[derive(Default)]
struct Waiting {
    told: bool,
}

impl Waiting {
    /// Nothing else runs yet: the thread may sleep. Whether to try again: not when the broker is to stop.
    #[must_use]
    fn pause(&mut self, error: &dyn std::fmt::Display) -> bool {
        if !std::mem::replace(&mut self.told, true) {
            tracing::error!(%error, "the broker cannot start yet: it waits for space");
        }
        std::thread::sleep(Duration::from_millis(500));
        !signals::is_to_stop()
    }
}

async fn serve(
    loaded: &Loaded,
    logging: &Arc<Logging>,
    adjustments: &Arc<Mutex<Adjustments>>,
    [http, between]: [&tokio::runtime::Handle; 2],
) -> Result<Ended, ServerError> {
    let config = &loaded.config;
    let failed_log = |error| ServerError::Log { path: config.node.data_dir.clone(), error };
    raise_open_files();
    // First of all: a broker that cannot serve is not to look at its data.
    let certificates = Certificates::open(config)?;
    let (disk, clock) = (Arc::new(open_disk(&config.node.data_dir)?), Clock::start());
    let observer = Observer::new(clock, loaded, logging, &certificates, adjustments)?;
    let (scrubber, authentication) = (Arc::clone(&observer.scrubber), observer.authentication.clone());
    let cluster = tokio::select! {
        biased;
        joined = Cluster::join(config, &disk, settings::log(config), observer, between) => joined?,
        _ = signals::stopping() => return Ok(Ended::Stopped),
    };
    tls::watch(&certificates);
    let (claims, ports) = match &cluster {
        Some(cluster) => match follow(cluster, config).await? {
            Followed::Ends(ended) => return Ok(ended),
            Followed::Leads(left) => left,
        },
        None => Default::default(),
    };
    // What has changed while it followed.
    let loaded = &cluster.as_ref().map_or_else(|| loaded.clone(), |cluster| cluster.observer().loaded());
    let config = &loaded.config;
    let shared = open(config, clock, (disk, scrubber, authentication), cluster.as_ref().zip(Some(&claims)))?;
    let (failed, mut failure) = mpsc::channel(1);
    let writer = log_threads::start(&shared, settings::log(config).sync, &failed).map_err(ServerError::Thread)?;
    let shard_tasks = shards::start(&shared);
    let (stop, stopped) = watch::channel(false);
    let (process, management) = tokio::select! {
        begun = begin(&shared, cluster.as_ref(), loaded, logging, &certificates) => begun?,
        // It waits for commits, which never come then.
        ended = interrupted(cluster.as_deref(), &mut failure) => return ended.map_err(failed_log),
        // Nor while the disks are full. No client has been let in, and so none is promised anything.
        () = signals::overdue(config.shutdown.timeout) => return Ok(Ended::Stopped),
    };
    tokio::spawn(alarms::keep_releasing(Arc::clone(&shared)));
    http.spawn(alarms::keep_releasing(Arc::clone(&shared)));
    definitions::look_after(&shared.broker, loaded);
    listen(&shared, loaded, certificates.amqp.as_ref(), &stopped, &ports)?;
    management::start(&management, config, &process, &certificates, &stopped, ports, http)?;
    let ready = shared.listening.ready();
    if let Some(cluster) = &cluster {
        cluster.open(house(cluster, &shared, &management, config));
        tokio::spawn(await_clients(Arc::clone(&shared)));
    }
    tracing::info!(node = config.node.name, version = env!("CARGO_PKG_VERSION"), "{ready}");
    announce(&ready);
    let supervisor = notify::Supervisor::from_environment();
    supervisor.ready(&ready);
    tokio::select! {
        biased;
        _ = signals::stopping() => {}
        ended = interrupted(cluster.as_deref(), &mut failure) => {
            see_off(&shared, cluster.as_deref().filter(|_| ended.is_ok())).await;
            return ended.map_err(failed_log);
        }
    }
    let patience = process.loaded.lock().config.shutdown.timeout;
    supervisor.stopping(patience);
    let _ = stop.send(true);
    management::stop(&management);
    if let Some(cluster) = &cluster {
        cluster.end_clients().await;
    }
    close_connections(&shared, &shard_tasks, patience).await;
    if let Some(cluster) = &cluster {
        cluster.hand_over().await;
    }
    end_log(&shared, writer, &mut failure).await.map_err(failed_log)
}

/// Has what is left written.
async fn end_log(
    shared: &Shared,
    writer: JoinHandle<()>,
    failure: &mut mpsc::Receiver<LogError>,
) -> Result<Ended, LogError> {
    shared.stopping.store(true, Ordering::Release);
    shared.broker.stop_log();
    let written = writer.await;
    shared.written.store(true, Ordering::Release);
    if let Ok(error) = failure.try_recv() {
        return Err(error);
    }
    if let Err(error) = written {
        tracing::error!(%error, "the task that writes the log has ended before its time");
    }
    tracing::info!("stopped");
    Ok(Ended::Stopped)
}

/// Begins to lead, if there are others; starts what looks at the disk and the memory, and imports definitions.
async fn begin(
    shared: &Arc<Shared>,
    cluster: Option<&Arc<Cluster>>,
    loaded: &Loaded,
    logging: &Arc<Logging>,
    certificates: &Certificates,
) -> Result<(Arc<Process>, Arc<Management>), ServerError> {
    let config = &loaded.config;
    match cluster {
        Some(cluster) => begin_term(shared, cluster).await,
        None => {
            shared.scrubber.start(shared.broker.log().clone(), &config.storage, |_| {}).map_err(ServerError::Thread)?
        }
    }
    alarms::start(shared, config, cluster);
    let process = Process::new(shared, loaded, logging, certificates.clone(), cluster);
    reload::watch(shared, &process);
    let management = management::open(shared, config, &process).await;
    let has_imported = process.adjustments.lock().has_imported;
    if !has_imported || shared.broker.is_new() {
        imports::import(shared, &management, config).await?;
        process.adjustments.lock().has_imported = true;
    }
    Ok((process, management))
}

/// What became of a node that followed.
enum Followed {
    Ends(Ended),
    /// It leads from now on, and goes on with what clients have, and with its sockets.
    Leads((Claims, Ports)),
}

async fn follow(cluster: &Arc<Cluster>, config: &Config) -> Result<Followed, ServerError> {
    let hangups = async {
        loop {
            signals::hangup().await;
            if let Err(error) = tokio::task::block_in_place(|| cluster.observer().reload()) {
                tracing::error!(error, "SIGHUP: the configuration cannot be used and stays as it is");
            }
        }
    };
    let stopping = async {
        if signals::stopping().await == Reason::Order {
            tokio::time::sleep(ANSWERING).await;
        }
    };
    // It ends with this function: a node that leads imports for itself.
    let mut importing = tokio::task::JoinSet::new();
    importing.spawn(Arc::clone(cluster).offer_definitions());
    tokio::select! {
        biased;
        () = stopping => cluster.end(config).await.map(Followed::Ends),
        () = cluster.deposed() => Ok(Followed::Ends(Ended::Deposed)),
        left = cluster.follow(config) => left.map(Followed::Leads),
        ended = hangups => ended,
    }
}

/// Sees to it that clients of other nodes can go on here.
async fn begin_term(shared: &Arc<Shared>, cluster: &Cluster) {
    // Until most nodes know that this one leads, another one could give clients what others have got from here.
    shared.broker.wait_until_durable().await;
    heed(shared, cluster.other_alarms());
    cluster.note_begin(shared.broker.term(), shared.broker.awaited());
}

/// Ends the wait for clients of other nodes: that of everybody else when no more come, that of their messages much later.
async fn await_clients(shared: Arc<Shared>) {
    let until = tokio::time::Instant::now() + RETURNING;
    tokio::time::sleep(RESUMING).await;
    while tokio::time::Instant::now() < until && shared.broker.look_at_resumption() {
        tokio::time::sleep(RESUMING).await;
    }
    shared.broker.hold_up_no_more();
    // Over a long way they come slowly: each consumer takes a round trip.
    tokio::time::sleep_until(until - STILL_RETURNING).await;
    while tokio::time::Instant::now() < until + RETURNING_LONGER_MAX {
        let before = shared.broker.resumption_progress();
        tokio::time::sleep(STILL_RETURNING).await;
        if shared.broker.resumption_progress() == before {
            break;
        }
    }
    shared.broker.await_no_more(shared.clock.now());
}

/// The cluster keeps the name that it had first, whoever leads.
fn name_cluster(broker: &Broker, config: &Config) {
    for name in ["cluster_name", "internal_cluster_id"] {
        if broker.topology().global(name).is_none() {
            // It is one that can be set.
            let _ = broker.set_parameter(None, "", name, config.cluster_name().into());
        }
    }
}

/// Returns when another node leads, or the log has failed. Nothing more is promised then: what was promised is on the disk.
async fn interrupted(cluster: Option<&Cluster>, failure: &mut mpsc::Receiver<LogError>) -> Result<Ended, LogError> {
    let deposed = async {
        match cluster {
            Some(cluster) => cluster.deposed().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = deposed => Ok(Ended::Deposed),
        Some(error) = failure.recv() => Err(error),
    }
}

/// Tells this node's own clients why their connections end. Those of other nodes go on with the next one that leads.
async fn see_off(shared: &Shared, cluster: Option<&Cluster>) {
    let Some(cluster) = cluster else { return };
    shared.is_deposed.store(true, Ordering::Release);
    let node = shared.broker.new_connection_id().node();
    let mut own = shared.broker.registry.all();
    own.retain(|connection| connection.id.node() == node);
    own.iter().for_each(|connection| connection.take_leave("this node does not lead any more: connect again"));
    let gone = async {
        while own.iter().any(|connection| shared.broker.registry.get(connection.id).is_some()) {
            tokio::time::sleep(LEASE_PAUSE).await;
        }
        cluster.end_clients().await;
    };
    // Who has not heard it by then loses the connection without a word.
    let _ = tokio::time::timeout(SEEING_OFF, gone).await;
}

/// What other nodes need of this one while it leads.
fn house(cluster: &Arc<Cluster>, shared: &Arc<Shared>, management: &Arc<Management>, config: &Config) -> House {
    name_cluster(&shared.broker, config);
    let (watched, named, left) = (Arc::clone(shared), Arc::clone(management), Arc::clone(shared));
    let (serving, blocked, own) = (Arc::clone(shared), Arc::clone(shared), shared.broker.new_connection_id().node());
    let advertising = Arc::clone(shared);
    let dismissing = Arc::clone(&shared.broker);
    House {
        door: door(cluster, shared, management, config),
        broker: Arc::clone(&shared.broker),
        clock: shared.clock,
        names: Box::new(move || named.cluster_names()),
        is_short: Box::new(move || watched.alarms.is_own_disk_short()),
        is_drained: Box::new(move || {
            serving.listening.state().drained
                && serving.broker.registry.all().iter().all(|connection| connection.id.node() != own)
        }),
        heed: Box::new(move |alarms| heed(&blocked, alarms)),
        dismiss: Box::new(move || {
            for connection in dismissing.registry.all().iter().filter(|connection| connection.id.node() == own) {
                connection.close("another node is to lead: connect again");
            }
        }),
        advertise: Box::new(move |nodes| {
            let Shared { streams, listening, .. } = &*advertising;
            let nodes = advertising::nodes(&advertising::own(streams, &listening.open()), nodes);
            streams.nodes.iter().for_each(|told| told.store(Arc::new(nodes.clone())));
        }),
        forget: Box::new(move |id| {
            if let Some(connection) = left.broker.registry.get(id) {
                connection.close("the node of the client is gone");
            }
        }),
    }
}

/// Blocks publishers for the sake of other nodes, or ends that.
fn heed(shared: &Shared, alarms: cluster::OtherAlarms) {
    for (cause, holds) in [(Cause::OtherMemory, alarms.memory), (Cause::OtherDisks, alarms.disk)] {
        if shared.alarms.holds(cause) != holds {
            tracing::warn!(?cause, blocks_publishers = holds, "an alarm of the cluster has changed");
            shared.alarms.set(cause, holds, &shared.broker);
        }
    }
}

/// Lets clients in that other nodes pass on.
fn door(cluster: &Arc<Cluster>, shared: &Arc<Shared>, management: &Arc<Management>, config: &Config) -> Door {
    let http = Admission::new("http", settings::http_places(config));
    let (cluster, shared, management) = (Arc::clone(cluster), Arc::clone(shared), Arc::clone(management));
    Box::new(move |purpose, guest, (node, process), stream| {
        let source = guest.as_ref().map(|guest| guest.peer.ip().to_canonical());
        let named = format!("rabbit@{node}").into();
        match (purpose, guest) {
            (Purpose::Relay, Some(Guest { connection, is_lost: true, .. })) => {
                let id = ConnectionId(connection);
                cluster.guests.release(id, process);
                if let Some(connection) = shared.broker.registry.get(id) {
                    connection.close("its node has lost the connection to this one");
                }
            }
            (Purpose::Relay, Some(guest)) => {
                if let Some(place) = shared.admission.enter(stream.socket(), source) {
                    let guests = cluster.guests.clone();
                    let enter = move |id| guests.enter(id, process);
                    tokio::spawn(connection::converse(Arc::clone(&shared), (guest, named, enter), stream, place));
                }
            }
            (Purpose::Stream, Some(guest)) => {
                if let Some(place) = shared.admission.enter(stream.socket(), source) {
                    let stay = cluster.guests.enter(ConnectionId(guest.connection), process);
                    let guest = (guest, named, stay);
                    tokio::spawn(connection::converse_of_streams(Arc::clone(&shared), guest, stream, place));
                }
            }
            (Purpose::Http | Purpose::Local, _) => {
                let origin = source.map_or(RequestOrigin::LocalSocket, RequestOrigin::Network);
                if let Some(place) = http.enter(stream.socket(), source) {
                    let (management, target) = (Arc::clone(&management), cluster::target(&cluster, node));
                    tokio::spawn(async move {
                        tokio::select! {
                            () = http::converse(management, target, Scope::Everything, stream, origin, place.is_overflow()) => {}
                            () = place.is_taken(), if source.is_some() => {}
                        }
                    });
                }
            }
            (Purpose::Definitions, _) => {
                let (shared, management) = (Arc::clone(&shared), Arc::clone(&management));
                tokio::spawn(cluster::take_definitions(stream, move |files, waited| async move {
                    imports::import_for_other(&shared, &management, files, waited).await
                }));
            }
            // Nobody passes on anything else.
            (Purpose::Frames | Purpose::Claims | Purpose::Order | Purpose::Excerpts, _) => {}
            (Purpose::Relay | Purpose::Stream, None) => {}
        }
    })
}

/// Starts the listeners for clients.
fn listen(
    shared: &Arc<Shared>,
    loaded: &Loaded,
    tls: Option<&Arc<Tls>>,
    stopped: &watch::Receiver<bool>,
    ports: &Ports,
) -> Result<(), ServerError> {
    let config = &loaded.config;
    for (name, protocol, addresses, tls) in [
        ("amqp", Protocol::Amqp091, config.amqp.addresses(), None),
        ("amqp/ssl", Protocol::Amqp091, config.amqps_addresses(), tls),
        ("stream", Protocol::Stream, config.stream.addresses(), None),
        ("stream/ssl", Protocol::Stream, config.streams_addresses(), tls),
    ] {
        for listening in addresses {
            let Some((socket, place)) = listener::place(ports, listening, loaded)? else { continue };
            shared.listening.add(name, place.bound);
            let (opening, accepting) = (Opening::new(config, protocol, tls.cloned()), Accepting::new(listening.key));
            tokio::spawn(listener::serve(Arc::clone(shared), opening, accepting, socket, place, stopped.clone()));
        }
    }
    Ok(())
}

/// Every connection is an open file: takes as many as the system allows this process, instead of the usual 1024.
fn raise_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => tracing::info!(limit = limit.current, "open files"),
        Err(error) => tracing::warn!(%error, "the limit of open files cannot be raised"),
    }
}

/// Tells whoever started the broker that it accepts connections. A closed standard output is nobody's loss.
fn announce(ready: &str) {
    let mut stdout = std::io::stdout().lock();
    let _ = writeln!(stdout, "{ready}").and_then(|()| stdout.flush());
}

/// Tells the connections of some nodes that this one stops, and waits until they are gone.
async fn dismiss(shared: &Shared, is_meant: impl Fn(u16) -> bool) {
    let meant = || shared.broker.registry.all().into_iter().filter(|connection| is_meant(connection.id.node()));
    let mut told = BTreeSet::new();
    while meant().next().is_some() {
        // Some may have been about to begin.
        let new = meant().filter(|connection| told.insert(connection.id));
        new.for_each(|connection| connection.take_leave("broker forced connection closure with reason 'shutdown'"));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Closes every connection with 320 and waits until they are gone and what they sent is in the queues, dead letters as
/// well, at most `timeout`.
async fn close_connections(shared: &Shared, shard_tasks: &[JoinHandle<()>], timeout: Duration) {
    let own = shared.broker.new_connection_id().node();
    // Clients of other nodes work on until then: somebody else leads right after that.
    let gone = dismiss(shared, |node| node == own);
    let is_late = tokio::time::timeout(timeout, gone).await.is_err();
    shared.broker.stop();
    shards::wind_down(&shared.broker, shared.clock).await;
    let timeout = if is_late { LAST_MOMENT } else { timeout };
    let gone = async {
        dismiss(shared, |_| true).await;
        shard_tasks.iter().for_each(JoinHandle::abort);
        shards::finish(&shared.broker, shared.clock).await;
    };
    if tokio::time::timeout(timeout, gone).await.is_err() {
        tracing::warn!(left = shared.broker.registry.len(), "connections did not close in time");
    }
}
