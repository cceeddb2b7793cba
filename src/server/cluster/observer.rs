//! What can be seen of a node from outside while it follows: what it says of itself to the others, and its metrics.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::config::Loaded;
use crate::logging::Logging;
use crate::management::prometheus::of_follower;
use crate::management::{NodeReport, Order, Reloaded, ServiceState};
use crate::protocol::amqp091::AmqpSettings;
use crate::protocol::streams::StreamSettings;

use super::super::authentication::Authentication;
use super::super::clock::Clock;
use super::super::http::Caller;
use super::super::listening::Sockets;
use super::super::patience::Impatient;
use super::super::scrubber::Scrubber;
use super::super::signals::{self, Reason};
use super::super::tls::Certificates;
use super::super::{Adjustments, ServerError, advertising, http, process, reload, settings};
use super::Cluster;

/// How long a scraper may take to send its request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// See the module's documentation. While the node leads, its broker shares the configuration, the adjustments and the sockets.
pub(in crate::server) struct Observer {
    clock: Clock,
    pub(in crate::server) started_ms: u64,
    pub(in crate::server) authentication: Authentication,
    /// Without the limits that operators have set: a reload would take those for changes of the files.
    pub(in crate::server) loaded: Arc<Mutex<Loaded>>,
    pub(in crate::server) adjustments: Arc<Mutex<Adjustments>>,
    logging: Arc<Logging>,
    certificates: Certificates,
    /// For connections that are new.
    pub(in crate::server) amqp: Arc<ArcSwap<AmqpSettings>>,
    pub(super) streams: Arc<StreamSettings>,
    pub(in crate::server) scrubber: Arc<Scrubber>,
    /// Of memory and disk, as the log has them.
    alarms: Mutex<(bool, bool)>,
    /// Bytes, as of the last report.
    disk_limit: AtomicU64,
    pub(in crate::server) sockets: Arc<Sockets>,
}

impl Observer {
    pub(in crate::server) fn new(
        clock: Clock,
        loaded: &Loaded,
        logging: &Arc<Logging>,
        certificates: &Certificates,
        adjustments: &Arc<Mutex<Adjustments>>,
    ) -> Result<Self, ServerError> {
        let started_ms = *adjustments.lock().started_ms.get_or_insert_with(|| clock.now().0);
        let service = adjustments.lock().service;
        Ok(Self {
            clock,
            started_ms,
            authentication: Authentication::open(&loaded.config, clock)?,
            loaded: Arc::new(Mutex::new(loaded.clone())),
            adjustments: Arc::clone(adjustments),
            logging: Arc::clone(logging),
            certificates: certificates.clone(),
            amqp: Arc::new(ArcSwap::from_pointee(settings::amqp(&loaded.config))),
            streams: Arc::new(settings::streams(&loaded.config)),
            scrubber: Scrubber::open(&loaded.config.node.data_dir),
            alarms: Mutex::default(),
            disk_limit: AtomicU64::new(0),
            sockets: Arc::new(Sockets::new(service)),
        })
    }

    /// The configuration as it is in force.
    pub(in crate::server) fn loaded(&self) -> Loaded {
        let mut loaded = self.as_read();
        self.adjustments.lock().limit(&mut loaded);
        loaded
    }

    /// The configuration as its sources have it.
    pub(in crate::server) fn as_read(&self) -> Loaded {
        self.loaded.lock().clone()
    }

    pub(in crate::server) fn service(&self) -> ServiceState {
        self.sockets.state()
    }

    /// Reads the configuration and the certificates again.
    pub(in crate::server) fn reload(&self) -> Result<Reloaded, String> {
        let mut loaded = self.loaded.lock();
        let reloaded = reload::read_again(&mut loaded, &self.logging);
        self.amqp.store(Arc::new(settings::amqp(&loaded.config)));
        reloaded.iter().for_each(|reloaded| self.adjustments.lock().note_reload(reloaded, &loaded));
        drop(loaded);
        self.certificates.read_again();
        reloaded
    }

    /// Does what operators want of this node while it follows.
    pub(super) async fn obey(&self, order: Order) -> Result<Value, String> {
        self.adjustments.lock().note(&order);
        match order {
            Order::Reload => tokio::task::block_in_place(|| self.reload()).map(|reloaded| json!(reloaded)),
            // Noted above, and read from there with each report.
            Order::SetMemoryLimit(_) | Order::SetDiskLimit(_) => Ok(Value::Null),
            Order::SetService(state) => self.sockets.set(state).await.map(|()| Value::Null),
            Order::Scrub => Ok(json!(self.scrubber.ask())),
            Order::Stop => {
                signals::stop(Reason::Order);
                Ok(Value::Null)
            }
            Order::Reset => unreachable!("that is for the node as a part of its cluster"),
            Order::Configuration => Ok(process::describe(&self.loaded.lock())),
            Order::SetLogLevel(_) | Order::LogTail(_) | Order::RotateLogs => {
                process::order_log(Arc::clone(&self.logging), order).await
            }
        }
    }

    pub(in crate::server) fn clock(&self) -> Clock {
        self.clock
    }

    pub(super) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// All but its position in the log.
    pub(super) fn report(&self, cluster: &Cluster) -> NodeReport {
        let uptime_ms = self.clock.now().0.saturating_sub(self.started_ms);
        let listeners = self.sockets.open();
        NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            facts: process::seen(&self.loaded(), &self.logging, &self.scrubber, uptime_ms),
            advertised: advertising::own(&self.streams, &listeners),
            listeners,
            certificates: process::shown(&self.certificates, Some(cluster)),
            service: self.service(),
            position: 0,
            cluster: None,
            can_leave: false,
            since: None,
            live_bytes: None,
            filling_bytes: None,
        }
    }

    /// As of the last report.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.alarms.lock().0
    }

    /// The limit of free disk space in bytes, unless the last report has told of an alarm there.
    pub(super) fn unreached_disk_limit(&self) -> Option<u64> {
        (!self.alarms.lock().1).then(|| self.disk_limit.load(Ordering::Relaxed))
    }

    /// Logs when they have changed.
    pub(super) fn tell_alarms(&self, report: &NodeReport) {
        self.disk_limit.store(report.facts.disk_limit, Ordering::Relaxed);
        let (memory, disk) = (report.facts.memory_alarm, report.facts.disk_alarm);
        if std::mem::replace(&mut *self.alarms.lock(), (memory, disk)) != (memory, disk) {
            tracing::warn!(memory, disk, "the alarms of this node have changed");
        }
    }

    fn metrics(&self, cluster: &Cluster) -> String {
        let config = self.loaded().config;
        let (cluster_name, permanent) =
            cluster.leaders_names().unwrap_or_else(|| (config.cluster_name(), config.node_name()));
        of_follower(
            [&config.node_name(), &cluster_name, &permanent],
            &config.compatibility.version,
            &cluster.own_report(),
            &cluster.nodes(),
        )
    }
}

/// Answers a scraper with the metrics of this node, until it leads and has others.
pub(super) async fn serve_metrics(cluster: &Cluster, Caller { socket, place, .. }: Caller) {
    let mut house = cluster.house.subscribe();
    let service = service_fn(|request: hyper::Request<hyper::body::Incoming>| {
        let is_known = request.method() == Method::GET && request.uri().path().starts_with("/metrics");
        let body = if is_known { cluster.observer.metrics(cluster) } else { String::new() };
        let status = if is_known { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let answer = Response::builder().status(status).header("content-type", "text/plain; version=0.0.4");
        async move { Ok::<_, Infallible>(answer.body(body).unwrap_or_default()) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .serve_connection(TokioIo::new(Impatient::new(socket, http::WRITE_TIMEOUT)), service);
    tokio::select! {
        _ = connection => {}
        () = place.is_taken() => {}
        _ = house.wait_for(Option::is_some) => {}
    }
}
