//! What can be seen of a node from outside while it follows: what it says of itself to the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::config::Loaded;
use crate::logging::Logging;
use crate::management::{LeadingValues, NodeFacts, NodeReport, Order, Reloaded, ServiceState};
use crate::protocol::amqp091::AmqpSettings;
use crate::protocol::streams::StreamSettings;

use super::super::authentication::Authentication;
use super::super::charts::Charts;
use super::super::clock::Clock;
use super::super::listening::Sockets;
use super::super::scrubber::Scrubber;
use super::super::signals::{self, Reason};
use super::super::tls::Certificates;
use super::super::{Adjustments, ServerError, advertising, process, reload, settings};
use super::Cluster;
use super::orders::TOO_LATE;
use super::space::FreeSpace;

const UNSCRUBBED: &str =
    "this node is damaged, and gets everything anew as soon as another one leads: its log says what is lost";

/// See the module's documentation. While the node leads, its broker shares the configuration, the adjustments and the sockets.
pub(in crate::server) struct Observer {
    clock: Clock,
    pub(in crate::server) started_ms: u64,
    pub(in crate::server) authentication: Authentication,
    /// Without the limits that operators have set: a reload would take those for changes of the files.
    pub(in crate::server) loaded: Arc<Mutex<Loaded>>,
    pub(in crate::server) adjustments: Arc<Mutex<Adjustments>>,
    /// A broker has taken the configuration, or is about to.
    pub(in crate::server) has_broker: AtomicBool,
    logging: Arc<Logging>,
    certificates: Certificates,
    /// For connections that are new.
    pub(in crate::server) amqp: Arc<ArcSwap<AmqpSettings>>,
    pub(super) streams: Arc<StreamSettings>,
    pub(in crate::server) scrubber: Arc<Scrubber>,
    pub(in crate::server) charts: Arc<Charts>,
    /// Of memory and disk, as the log has them.
    alarms: Mutex<(bool, bool)>,
    /// Bytes, as of the last report.
    disk_limit: AtomicU64,
    pub(super) free_space: Arc<FreeSpace>,
    pub(in crate::server) sockets: Arc<Sockets>,
}

/// Keeps an older look at this node from undoing a newer one.
#[derive(Default)]
pub(super) struct Reporting {
    /// Held from a look until the others are told.
    pub(super) turn: Mutex<()>,
    /// How many looks have begun: those for the answers to orders go another way, and are told apart by their numbers.
    pub(super) begun: AtomicU64,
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
            has_broker: AtomicBool::new(false),
            logging: Arc::clone(logging),
            certificates: certificates.clone(),
            amqp: Arc::new(ArcSwap::from_pointee(settings::amqp(&loaded.config))),
            streams: Arc::new(settings::streams(&loaded.config)),
            scrubber: Scrubber::open(&loaded.config.node.data_dir),
            charts: Charts::new(&loaded.config),
            alarms: Mutex::default(),
            disk_limit: AtomicU64::new(0),
            free_space: FreeSpace::new(&loaded.config.node.data_dir),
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
        // The files may take so long that a broker has begun with the values before, and this knows of none.
        let is_in_time = || if self.has_broker.load(Ordering::SeqCst) { Err(TOO_LATE.to_owned()) } else { Ok(()) };
        let reloaded = reload::read_again(&self.loaded, &self.logging, is_in_time).map(|(loaded, reloaded)| {
            self.amqp.store(Arc::new(settings::amqp(&loaded.config)));
            self.adjustments.lock().note_reload(&reloaded, &loaded);
            reloaded
        });
        reload::with_certificates(reloaded, &self.certificates)
    }

    /// Does what operators want of this node while it follows.
    pub(super) async fn obey(&self, order: Order) -> Result<Value, String> {
        self.adjustments.lock().note(&order);
        match order {
            Order::Reload => tokio::task::block_in_place(|| self.reload()).map(|reloaded| json!(reloaded)),
            // Noted above, and read from there with each report.
            Order::SetMemoryLimit(_) | Order::SetDiskLimit(_) => Ok(Value::Null),
            Order::SetService(state) => self.sockets.set(state).await.map(|()| Value::Null),
            Order::Scrub if !self.scrubber.has_started() => Err(UNSCRUBBED.to_owned()),
            Order::Scrub => Ok(json!(self.scrubber.ask())),
            Order::Stop => {
                signals::stop(Reason::Order);
                Ok(Value::Null)
            }
            Order::Reset => unreachable!("that is for the node as a part of its cluster"),
            Order::ForceReset => Err("that is for a node without a leader".to_owned()),
            Order::Configuration => Ok(process::describe(&self.loaded.lock(), &self.adjustments.lock())),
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
        let listeners = self.sockets.open();
        let log = (&cluster.log, &*self.scrubber, self.free_space.bytes());
        let seen =
            process::seen(&self.loaded(), &self.logging, log, cluster.client_facts(), (self.clock, self.started_ms));
        NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            facts: NodeFacts { turned_away: self.sockets.turned_away(), links: cluster.link_facts(), ..seen },
            advertised: advertising::own(&self.streams, &listeners),
            listeners,
            certificates: process::shown(&self.certificates, Some(cluster)),
            service: self.service(),
            position: 0,
            term: 0,
            cluster: None,
            can_leave: false,
            since: None,
            live_bytes: None,
            filling_bytes: None,
            is_broken: false,
            awaits_repair: false,
            is_catching_up: false,
            voters: None,
            has_samples: Some(cluster.samples.are_current()),
            has_stalled: false,
            has_failed_to_lead: false,
            slow_ms: Some(cluster.waits.slow_ms.load(Ordering::Relaxed)),
            sluggish_ms: Some(cluster.waits.sluggish_ms.load(Ordering::Relaxed)),
            client_bytes: Some(cluster.clients.traffic.load(Ordering::Relaxed)),
            certificate_ends: cluster.keys.load().is_ending(),
            time_ms: Some(self.clock.now().0),
            token_keys: self.authentication.token_keys().map(|keys| keys.checksum()),
            serial: None,
            unsteady: cluster.links.unsteady(),
        }
    }

    /// Warns of the keys that another node would apply otherwise, if it led.
    pub(super) fn compare_values(&self, node: &str, theirs: &LeadingValues) {
        let ours = LeadingValues(self.loaded.lock().leading_values().into());
        let keys = ours.differences(theirs).join(" ");
        if !keys.is_empty() {
            tracing::warn!(
                node,
                keys,
                "another node is configured otherwise: whichever leads, its values hold for the clients of all nodes"
            );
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
}
