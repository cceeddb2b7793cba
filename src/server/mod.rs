//! Everything that waits: sockets, timers, signals, tasks. It contains no broker rules.

#![allow(clippy::disallowed_methods, reason = "the only code that spawns, sleeps and reads a clock")]

mod adjustments;
mod admission;
mod advertising;
mod alarms;
mod authentication;
mod charts;
mod check;
mod clock;
mod cluster;
mod commit_delay;
mod connection;
mod definitions;
mod dialing;
mod host;
mod http;
mod http_backend;
mod http_client;
mod imports;
mod intake;
mod introspection;
mod key_files;
mod listener;
mod listening;
mod log_threads;
mod management;
mod notify;
mod opening;
mod patience;
mod pipe;
mod process;
mod releasing;
mod reload;
mod retirement;
mod ripening;
mod runtimes;
mod scrubber;
mod send_timeout;
mod settings;
mod shards;
mod signals;
mod stream;
mod tasks;
mod tls;
mod token_keys;
mod wal_writer;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};

use crate::broker::{Broker, DefinitionError, OpenError};
use crate::config::{Config, Loaded};
use crate::disk::{Disk, DiskError};
use crate::log::storage::{is_full, is_shortage};
use crate::log::{self, LogError};
use crate::logging::Logging;
use crate::management::Management;
use crate::model::claim::Claims;
use crate::protocol::amqp091;
use crate::protocol::streams::StreamSettings;

pub use adjustments::Adjustments;
use alarms::Alarms;
use authentication::Authentication;
use charts::Charts;
pub use check::{check, doubt};
use clock::Clock;
use cluster::{Cluster, House, Observer};
use host::Host;
use listening::Sockets;
use process::Process;
use retirement::Retirement;
use runtimes::Runtimes;
use scrubber::Scrubber;
use signals::Reason;
pub use signals::Signals;
use tasks::Tasks;
use tls::{Certificates, TlsError};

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
    #[error(
        "this process may have {limit} threads and needs {needed}: raise ulimit -u, TasksMax or the container's limit of processes"
    )]
    FewThreads { limit: usize, needed: usize },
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
/// How long clients have to go on here after another broker led.
const RETURNING: Duration = Duration::from_secs(15);
/// It lasts longer while some have come within this time, by so much at most.
const STILL_RETURNING: Duration = Duration::from_secs(4);
const RETURNING_LONGER_MAX: Duration = Duration::from_secs(300);
/// How long all others wait for the next of them.
const RESUMING: Duration = Duration::from_millis(500);
/// How long a node that is elected again waits for the threads of its former broker, before it begins anew.
const RETIRING: Duration = Duration::from_secs(5);
/// How long a connection is silent while it is not known whether this node still leads, before it looks again.
const LEASE_PAUSE: Duration = Duration::from_millis(20);

/// A broker, and what all its connections share.
struct Shared {
    broker: Arc<Broker>,
    clock: Clock,
    /// For connections that begin.
    amqp: Arc<ArcSwap<amqp091::AmqpSettings>>,
    streams: Arc<StreamSettings>,
    /// A quarter of the delivery credit: deliveries are reported as sent in pieces of this size.
    credit_worth: usize,
    send_timeout: Option<Duration>,
    intakes: Arc<intake::Intakes>,
    alarms: Alarms,
    publish_credit: u64,
    delivery_credit: u64,
    is_of_cluster: bool,
    /// The task that writes the log is to end, once all is written.
    stopping: AtomicBool,
    /// This broker writes nothing more to the log, and its threads are to end.
    written: AtomicBool,
    /// Of the threads that read the log, those that cannot for now.
    stalled_readers: AtomicUsize,
    listening: Arc<Sockets>,
    scrubber: Arc<Scrubber>,
    authentication: Authentication,
    imported: imports::Imported,
    /// The log has work for the thread that maintains it.
    care: log_threads::Care,
    /// Until then (milliseconds) no other node leads.
    lease: Arc<AtomicU64>,
    /// That time does not come again.
    is_deposed: AtomicBool,
    /// Whatever task has this is one of them, but for the one that writes the log and the connections of a node that is alone.
    tasks: Tasks,
}

impl Shared {
    /// Of a node that is alone, or of one that has this `observer` and a broker under that `lease`.
    fn new(
        broker: Arc<Broker>,
        config: &Config,
        (clock, scrubber, authentication): (Clock, &Arc<Scrubber>, &Authentication),
        node: Option<(&Observer, &Arc<AtomicU64>)>,
    ) -> Arc<Self> {
        broker.set_clock(move || clock.now());
        authentication.serve(&broker);
        let (observer, lease) = node.unzip();
        Arc::new(Self {
            broker,
            is_of_cluster: node.is_some(),
            clock,
            amqp: observer
                .map_or_else(|| Arc::new(ArcSwap::from_pointee(settings::amqp(config))), |it| Arc::clone(&it.amqp)),
            streams: Arc::new(StreamSettings { nodes: observer.map(|_| Arc::default()), ..settings::streams(config) }),
            credit_worth: settings::credit_worth(config),
            send_timeout: config.memory.send_timeout,
            intakes: settings::intakes(config),
            alarms: Alarms::default(),
            publish_credit: config.memory.connection_publish_credit,
            delivery_credit: config.memory.connection_delivery_credit,
            stopping: AtomicBool::new(false),
            written: AtomicBool::new(false),
            stalled_readers: AtomicUsize::new(0),
            listening: observer.map(|observer| Arc::clone(&observer.sockets)).unwrap_or_default(),
            scrubber: Arc::clone(scrubber),
            authentication: authentication.clone(),
            imported: imports::Imported::default(),
            care: log_threads::Care::default(),
            lease: lease.map_or_else(|| Arc::new(AtomicU64::new(u64::MAX)), Arc::clone),
            is_deposed: AtomicBool::new(false),
            tasks: Tasks::default(),
        })
    }

    /// Has it say nothing more, and tells its tasks and threads to end.
    fn end(&self) {
        self.is_deposed.store(true, Ordering::Release);
        self.written.store(true, Ordering::Release);
        self.tasks.end();
        self.broker.stop_loads();
        self.care.want();
    }

    /// Whether no other node can lead at this moment.
    fn has_lease(&self) -> bool {
        self.clock.now().0 < self.lease.load(Ordering::Relaxed) && !self.is_deposed.load(Ordering::Relaxed)
    }
}

/// How the broker ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// The process is to begin anew, as it would after a crash: with other data, or as it cannot go on with what it has.
    Anew,
}

/// Runs the broker until a signal stops it, or the process has to begin anew. `adjustments` are those to begin with, and
/// afterwards those that were in force.
pub fn run(loaded: &Loaded, logging: &Arc<Logging>, adjustments: &mut Adjustments) -> Result<Ended, ServerError> {
    crate::routing::seed_hashes(getrandom::u64().map_err(ServerError::Random)?);
    let runtimes = Runtimes::start()?;
    adjustments.set_level(logging);
    key_files::inherit(std::mem::take(&mut adjustments.key_files));
    let adjusted = Arc::new(Mutex::new(adjustments.clone()));
    let serving = Box::pin(serve(loaded, logging, &adjusted, [runtimes.http.handle(), runtimes.cluster.handle()]));
    let outcome = runtimes.clients.block_on(releasing::beside(serving, &runtimes));
    runtimes.end();
    adjustments.clone_from(&adjusted.lock());
    adjustments.key_files = key_files::in_use();
    let data_dir = &loaded.config.node.data_dir;
    let ended = match outcome {
        Err(error) if error.damage() == Some(false) => {
            tracing::error!("{error}: this node keeps what it has, and lets another one lead");
            Ended::Anew
        }
        Err(error) if error.damage() == Some(true) => {
            tracing::error!("{error}: this node gets everything anew from the others");
            cluster::note_damage(data_dir).map_err(|error| ServerError::Note { path: data_dir.clone(), error })?;
            Ended::Anew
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

/// What a node has from its start to its end, whatever brokers it has meanwhile.
struct Premises<'a> {
    logging: &'a Arc<Logging>,
    certificates: Certificates,
    disk: Arc<Disk>,
    clock: Clock,
    scrubber: Arc<Scrubber>,
    authentication: Authentication,
    charts: Arc<Charts>,
    /// Where HTTP is served.
    http: &'a Handle,
    /// Tells listeners that the node stops.
    stop: watch::Sender<bool>,
}

impl Premises<'_> {
    /// Opens the sockets, and tells whoever has started the node.
    fn listen(&self, host: &Host, loaded: &Loaded) -> Result<(), ServerError> {
        host.listen(loaded, &self.certificates, &self.stop.subscribe(), self.http)?;
        let ready = host.sockets().ready();
        tracing::info!(node = loaded.config.node.name, version = env!("CARGO_PKG_VERSION"), "{ready}");
        announce(&ready);
        notify::Supervisor::from_environment().ready(&ready);
        Ok(())
    }
}

/// Opens the broker and makes what all connections share. None if this node of a cluster cannot, and leads no more.
async fn open(
    config: &Config,
    premises: &Premises<'_>,
    cluster: Option<(&Arc<Cluster>, &Claims)>,
) -> Result<Option<Arc<Shared>>, ServerError> {
    let (clock, options) = (premises.clock, settings::log(config));
    let Some(broker) = open_broker(config, &premises.disk, options, clock, cluster).await? else { return Ok(None) };
    // Definitions to import take the place of the usual ones.
    if broker.is_new() && config.definitions.load.is_none() {
        definitions::define(&broker, config)?;
    }
    let node = cluster.map(|(cluster, _)| (cluster.observer(), &cluster.lease));
    Ok(Some(Shared::new(broker, config, (clock, &premises.scrubber, &premises.authentication), node)))
}

/// Waits for space where there is none for as much as a directory.
fn open_disk(path: &Path) -> Result<Disk, ServerError> {
    let mut waiting = Waiting::default();
    loop {
        match Disk::open(path) {
            Err(DiskError::Io { error, .. }) if is_shortage(&error) && waiting.pause(&error, &error) => {}
            opened => {
                let disk = opened?;
                log::missing_wal(&disk).iter().for_each(|report| tracing::error!("{}", report.text));
                return Ok(disk);
            }
        }
    }
}

/// Opens the broker, also on a full disk: with the reserve, or else once there is space. A node of a cluster has another one lead meanwhile.
async fn open_broker(
    config: &Config,
    disk: &Arc<Disk>,
    options: log::Options,
    clock: Clock,
    cluster: Option<(&Arc<Cluster>, &Claims)>,
) -> Result<Option<Arc<Broker>>, ServerError> {
    let (mut waiting, mut transfers) = (Waiting::default(), 0);
    let mut settings = settings::broker(config).map_err(ServerError::Random)?;
    if let Some((cluster, _)) = cluster {
        settings.connections = cluster.connection_numbers();
    }
    loop {
        let begun = Instant::now();
        let opened = match cluster {
            None => Broker::open(settings.clone(), Arc::clone(disk) as _, options, clock.now()),
            Some((cluster, claims)) => {
                let log = (cluster.log.clone(), Arc::clone(&cluster.journal));
                Broker::lead(settings.clone(), Arc::clone(disk) as _, log, claims.clone(), clock.now())
            }
        };
        let error = match opened {
            Ok(broker) => return Ok(Some(broker)),
            Err(error) => error,
        };
        if let OpenError::Unopened(unopened) = &error {
            waiting.tell_found(&unopened.reports);
        }
        match (error.shortage(), cluster) {
            (Some(cause), _) if is_full(cause) && log::release_reserve(&**disk) => {
                tracing::warn!(%error, "the disk is full: its reserve is used to open the log");
            }
            (Some(cause), Some((cluster, _))) => {
                waiting.tell(&error, cause);
                if cluster
                    .stand_aside(begun.elapsed(), &mut transfers)
                    .await
                    .map_err(|error| failed_log(config, error))?
                {
                    return Ok(None);
                }
            }
            (Some(cause), None) if waiting.pause(&error, cause) => {}
            _ => return Err(ServerError::Open { path: config.node.data_dir.clone(), error }),
        }
    }
}

/// A start that waits for space, or whatever else is short.
#[derive(Default)]
struct Waiting {
    was_told: bool,
    /// The reports of attempts that have failed.
    found: BTreeSet<String>,
}

impl Waiting {
    /// Has the log say it, once.
    fn tell(&mut self, error: &dyn std::fmt::Display, cause: &std::io::Error) {
        if !std::mem::replace(&mut self.was_told, true) {
            tracing::error!(%error, "{}: the start waits until that is over", wal_writer::shortage(cause));
        }
    }

    /// Has the log say what an attempt has found, unless an earlier one has found the same.
    fn tell_found(&mut self, reports: &[log::Report]) {
        let news: Vec<_> = reports.iter().filter(|report| self.found.insert(report.text.clone())).cloned().collect();
        crate::broker::tell(&news);
    }

    /// Nothing else runs yet: the thread may sleep. Whether to try again: not when the broker is to stop.
    #[must_use]
    fn pause(&mut self, error: &dyn std::fmt::Display, cause: &std::io::Error) -> bool {
        self.tell(error, cause);
        std::thread::sleep(Duration::from_millis(500));
        !signals::is_to_stop()
    }
}

async fn serve(
    loaded: &Loaded,
    logging: &Arc<Logging>,
    adjustments: &Arc<Mutex<Adjustments>>,
    [http, between]: [&Handle; 2],
) -> Result<Ended, ServerError> {
    let config = &loaded.config;
    raise_open_files();
    // First of all: a broker that cannot serve is not to look at its data.
    let certificates = Certificates::open(config)?;
    let disk = Arc::new(open_disk(&config.node.data_dir)?);
    let clock = adjustments.lock().time.map_or_else(Clock::start, Clock::start_at);
    if adjustments.lock().started_ms.is_none() {
        let failed = |error| ServerError::Cluster(format!("{}: force_boot: {error}", config.node.data_dir.display()));
        cluster::doubt_force_boot(&config.node.data_dir).map_err(failed)?;
    }
    let observer = Observer::new(clock, loaded, logging, &certificates, adjustments)?;
    let (scrubber, authentication) = (Arc::clone(&observer.scrubber), observer.authentication.clone());
    let charts = Arc::clone(&observer.charts);
    http.spawn(Arc::clone(&charts).keep());
    between.spawn(clock.watch());
    let cluster = tokio::select! {
        biased;
        joined = Cluster::join(config, &disk, settings::log(config), observer, [http, between]) => joined?,
        _ = signals::stopping() => return Ok(Ended::Stopped),
    };
    tls::watch(&certificates);
    let stop = watch::Sender::default();
    let premises = Premises { logging, certificates, disk, clock, scrubber, authentication, charts, http, stop };
    let Some(cluster) = cluster else {
        let Led::Ends(ended) = lead(&premises, loaded, None).await? else {
            unreachable!("nobody deposes a node that is alone")
        };
        return Ok(ended);
    };
    premises.listen(&Host::Node(Arc::clone(&cluster)), &cluster.observer().loaded())?;
    let ended = take_part(&premises, &cluster, config).await?;
    if ended == Ended::Anew {
        tracing::warn!("the process of this node begins anew");
        cluster.see_clients_off().await;
    }
    Ok(ended)
}

/// Follows and leads in turns, as the nodes decide.
async fn take_part(premises: &Premises<'_>, cluster: &Arc<Cluster>, config: &Config) -> Result<Ended, ServerError> {
    let mut former = None;
    loop {
        let claims = match follow(premises, cluster, config, former).await? {
            Followed::Ends(ended) => return Ok(ended),
            Followed::Leads(claims) => claims,
        };
        cluster.observer().has_broker.store(true, Ordering::SeqCst);
        // With what has changed while it followed.
        former = match lead(premises, &cluster.observer().loaded(), Some((cluster, claims))).await? {
            Led::Ends(ended) => return Ok(ended),
            Led::Deposed(retirement) => retirement,
        };
        cluster.observer().has_broker.store(false, Ordering::SeqCst);
    }
}

/// What became of a node that led.
enum Led {
    Ends(Ended),
    /// It follows from now on, and its broker, if it has come to have one, is on its way out.
    Deposed(Option<Retirement>),
}

/// Has a broker, which goes on with what the log has and clients claim, until the node stops or is deposed.
async fn lead(
    premises: &Premises<'_>,
    loaded: &Loaded,
    cluster: Option<(&Arc<Cluster>, Claims)>,
) -> Result<Led, ServerError> {
    let (config, (cluster, claims)) = (&loaded.config, cluster.unzip());
    let failed_log = |error| failed_log(config, error);
    let Some(shared) = open(config, premises, cluster.zip(claims.as_ref())).await? else {
        return Ok(Led::Deposed(None));
    };
    drop(claims);
    // Before the log is written again: the node may be deposed then.
    let term = shared.broker.term();
    let (failed, mut failure) = mpsc::channel(1);
    let writer = log_threads::start(&shared, config, &failed).map_err(ServerError::Thread)?;
    let shard_tasks = shards::start(&shared);
    let (process, management) = tokio::select! {
        begun = begin(premises, &shared, cluster.map(|cluster| (cluster, term)), loaded) => begun?,
        // It waits for commits, which never come then.
        cluster = interrupted(cluster, &mut failure) => {
            let cluster = cluster.map_err(failed_log)?;
            return step_back(cluster, Retirement::of(shared, None, writer, failure)).await.map_err(failed_log);
        }
        // Nor while the disks are full. No client has been let in, and so none is promised anything.
        () = signals::overdue(config.shutdown.timeout) => return Ok(Led::Ends(Ended::Stopped)),
    };
    definitions::look_after(&shared.broker, loaded);
    management::start(&shared, (&management, cluster), config, &premises.stop.subscribe(), premises.http);
    match cluster {
        Some(cluster) => {
            name_cluster(&shared.broker, config);
            cluster.open(House::new(&shared, &management, term));
            shared.tasks.spawn(await_clients(Arc::clone(&shared)));
        }
        None => premises.listen(&Host::Broker(Arc::clone(&shared), Arc::clone(&management)), loaded)?,
    }
    let stopped = async {
        signals::stopping().await;
        let patience = process.loaded.lock().config.shutdown.timeout;
        stop(premises, (&shared, &shard_tasks), cluster, patience).await;
    };
    // Also while it stops: without a lease no connection would come to its end.
    let interruption = tokio::select! {
        biased;
        () = stopped => None,
        cluster = interrupted(cluster, &mut failure) => Some(cluster.map_err(failed_log)?),
    };
    if let Some(cluster) = interruption {
        let retirement = Retirement::of(shared, Some(management), writer, failure);
        return step_back(cluster, retirement).await.map_err(failed_log);
    }
    if let Some(cluster) = cluster {
        cluster.hand_over().await;
    }
    end_log(&shared, writer, &mut failure).await.map(Led::Ends).map_err(failed_log)
}

/// Closes all connections, within that time.
async fn stop(
    premises: &Premises<'_>,
    (shared, shard_tasks): (&Shared, &[AbortHandle]),
    cluster: Option<&Arc<Cluster>>,
    patience: Duration,
) {
    notify::Supervisor::from_environment().stopping(patience);
    shared.broker.suspend_leases();
    premises.stop.send_replace(true);
    let since = tokio::time::Instant::now();
    persist_charts(premises).await;
    if let Some(cluster) = cluster {
        cluster.end_clients().await;
    }
    let left = patience.saturating_sub(since.elapsed()).max(LAST_MOMENT.min(patience));
    close_connections(shared, shard_tasks, left).await;
}

/// They are not worth waiting for a slow disk.
async fn persist_charts(premises: &Premises<'_>) {
    let charts = Arc::clone(&premises.charts);
    let _ = tokio::time::timeout(LAST_MOMENT, tokio::task::spawn_blocking(move || charts.persist())).await;
}

/// Has a broker promise nothing more: what it has promised is on the disks. Its clients go on with the next one.
async fn step_back(cluster: &Cluster, mut retirement: Retirement) -> Result<Led, LogError> {
    cluster.close();
    retirement.begin();
    // One that stops leads no more, and has its log to end.
    if !signals::is_to_stop() && cluster.has_to_begin_anew() {
        return Ok(Led::Ends(Ended::Anew));
    }
    tracing::warn!("this node does not lead any more");
    retirement.hand_over_log().await?;
    Ok(Led::Deposed(Some(retirement)))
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
    premises: &Premises<'_>,
    shared: &Arc<Shared>,
    cluster: Option<(&Arc<Cluster>, u64)>,
    loaded: &Loaded,
) -> Result<(Arc<Process>, Arc<Management>), ServerError> {
    let config = &loaded.config;
    match cluster {
        Some((cluster, term)) => begin_term(shared, cluster, term).await,
        None => {
            shared.scrubber.start(shared.broker.log().clone(), &config.storage, |_| {}).map_err(ServerError::Thread)?
        }
    }
    let cluster = cluster.map(|(cluster, _)| cluster);
    alarms::start(shared, config, cluster);
    for runtime in [&Handle::current(), premises.http] {
        let _entered = runtime.enter();
        shared.tasks.spawn(alarms::keep_releasing(Arc::clone(shared)));
    }
    let process = Process::new(shared, loaded, premises.logging, premises.certificates.clone(), cluster);
    reload::watch(shared, &process);
    let management = management::open(shared, config, &process, &premises.charts).await;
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
    /// It leads from now on, and goes on with what clients have.
    Leads(Claims),
}

/// Follows whoever leads; meanwhile the `former` broker of this node comes to its end.
async fn follow(
    premises: &Premises<'_>,
    cluster: &Arc<Cluster>,
    config: &Config,
    former: Option<Retirement>,
) -> Result<Followed, ServerError> {
    let hangups = async {
        loop {
            signals::hangup().await;
            // Not in this task, which writes what comes. The log tells what has come of it.
            let cluster = Arc::clone(cluster);
            let _ = tokio::task::spawn_blocking(move || cluster.observer().reload()).await;
        }
    };
    let stopping = async {
        if signals::stopping().await == Reason::Order {
            tokio::time::sleep(ANSWERING).await;
        }
        notify::Supervisor::from_environment().stopping(cluster.observer().loaded().config.shutdown.timeout);
        premises.stop.send_replace(true);
        // It follows meanwhile: what they have sent may not be committed without it.
        cluster.end_clients().await;
        persist_charts(premises).await;
    };
    // It ends with this function: a node that leads imports for itself.
    let mut importing = tokio::task::JoinSet::new();
    importing.spawn(Arc::clone(cluster).offer_definitions());
    tokio::select! {
        biased;
        () = stopping => cluster.end(config).map(Followed::Ends),
        () = cluster.begins_anew() => Ok(Followed::Ends(Ended::Anew)),
        ended = step_down(premises, cluster, former) => ended.map(Followed::Ends).map_err(|error| failed_log(config, error)),
        claims = cluster.follow(config) => claims.map(Followed::Leads),
        ended = hangups => ended,
    }
}

/// Has a node that was deposed step down once its `former` broker is gone. Returns only if that takes too long.
async fn step_down(premises: &Premises<'_>, cluster: &Cluster, former: Option<Retirement>) -> Result<Ended, LogError> {
    let has_led = former.is_some();
    if let Some(former) = former {
        let overdue = async {
            cluster.reelected().await;
            tokio::time::sleep(RETIRING).await;
        };
        tokio::select! {
            biased;
            // Not in this task, which waits for the disk.
            ended = tokio::spawn(former.end()) => ended.expect("a panic ends the process")?,
            () = overdue => {
                tracing::error!("this node is to lead again, and what it did when it led last does not come to an end");
                return Ok(Ended::Anew);
            }
        }
    }
    let stepping_down = async {
        // It may also be deposed before it has a broker.
        loop {
            cluster.deposed().await;
            cluster.step_down();
        }
    };
    let releasing = async {
        if has_led {
            retirement::release_memory(premises.http).await;
        }
    };
    tokio::join!(stepping_down, releasing).0
}

fn failed_log(config: &Config, error: LogError) -> ServerError {
    ServerError::Log { path: config.node.data_dir.clone(), error }
}

/// Sees to it that the clients of all nodes can go on here.
async fn begin_term(shared: &Arc<Shared>, cluster: &Cluster, term: u64) {
    // Until most nodes know that this one leads, another one could give clients what others have got from here.
    shared.broker.wait_until_durable().await;
    alarms::heed(shared, cluster.other_alarms());
    cluster.note_begin(term, shared.broker.awaited());
}

/// Ends the wait for the clients of the leader before: that of everybody else when no more come, that of their messages much later.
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

/// Returns when the node of a cluster is deposed or has to begin anew, or the log has failed.
async fn interrupted<'a>(
    cluster: Option<&'a Arc<Cluster>>,
    failure: &mut mpsc::Receiver<LogError>,
) -> Result<&'a Cluster, LogError> {
    let deposed = async {
        let Some(cluster) = cluster else { return std::future::pending().await };
        tokio::select! {
            () = cluster.deposed() => &**cluster,
            () = cluster.begins_anew() => &**cluster,
        }
    };
    tokio::select! {
        biased;
        Some(error) = failure.recv() => Err(error),
        cluster = deposed => Ok(cluster),
    }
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

/// Tells whoever started the broker that it accepts connections. A closed standard output is nobody's loss, and one that is not read keeps only a
/// thread waiting.
fn announce(ready: &str) {
    let line = format!("{ready}\n");
    let write = move || _ = std::io::stdout().write_all(line.as_bytes());
    if std::thread::Builder::new().name("ready".to_owned()).spawn(write.clone()).is_err() {
        write();
    }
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
async fn close_connections(shared: &Shared, shard_tasks: &[AbortHandle], timeout: Duration) {
    let own = shared.broker.node_number();
    // Clients of other nodes work on until then: somebody else leads right after that.
    let gone = dismiss(shared, |node| node == own);
    let is_late = tokio::time::timeout(timeout, gone).await.is_err();
    shared.broker.stop();
    shards::wind_down(&shared.broker, shared.clock).await;
    let timeout = if is_late { LAST_MOMENT } else { timeout };
    let gone = async {
        dismiss(shared, |_| true).await;
        shard_tasks.iter().for_each(AbortHandle::abort);
        shards::finish(&shared.broker, shared.clock).await;
    };
    if tokio::time::timeout(timeout, gone).await.is_err() {
        if let left @ 1.. = shared.broker.registry.len() {
            tracing::warn!(left, "connections did not close in time");
        }
        shards::halt_letters(&shared.broker, shared.clock).await;
    }
}
