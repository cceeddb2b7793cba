//! Whose guests those are who connect to this node, and the listeners that bring them.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::Loaded;
use crate::management::{Management, Scope};
use crate::model::ids::Timestamp;
use crate::model::statistics::Protocol;

use super::admission::Place;
use super::clock::Clock;
use super::cluster::Cluster;
use super::http::{self, Caller, Site};
use super::listener::{self, Entrance};
use super::listening::Sockets;
use super::opening::{Opened, Opening};
use super::tls::Certificates;
use super::{ServerError, Shared, connection, settings};

/// See the module's documentation.
#[derive(Clone)]
pub(super) enum Host {
    /// The broker of a node that is alone.
    Broker(Arc<Shared>, Arc<Management>),
    /// A node among others. Its sockets and its clients stay, whichever of them leads.
    Node(Arc<Cluster>),
}

impl Host {
    pub(super) fn sockets(&self) -> &Sockets {
        match self {
            Self::Broker(shared, _) => &shared.listening,
            Self::Node(cluster) => &cluster.observer().sockets,
        }
    }

    pub(super) fn clock(&self) -> Clock {
        match self {
            Self::Broker(shared, _) => shared.clock,
            Self::Node(cluster) => cluster.observer().clock(),
        }
    }

    /// For all that comes before a client has logged in, as it is in force.
    pub(super) fn handshake_timeout(&self) -> Duration {
        let settings = match self {
            Self::Broker(shared, _) => &shared.amqp,
            Self::Node(cluster) => &cluster.observer().amqp,
        };
        Duration::from_millis(settings.load().handshake_timeout_ms)
    }

    /// Has a client served that was accepted at that time. A task of its own is smaller than the one that has opened the connection, and
    /// there may be very many.
    pub(super) fn take_client(self, protocol: Protocol, client: (Timestamp, Opened), place: Place) {
        match self {
            Self::Broker(shared, _) => drop(tokio::spawn(connection::serve(shared, protocol, client, place))),
            Self::Node(cluster) => cluster.take_client(protocol, client, place),
        }
    }

    /// Has the requests of a connection answered, until it ends or others need its place.
    pub(super) async fn take_caller(self, scope: Scope, caller: Caller) {
        match self {
            Self::Broker(_, management) => caller.converse(management, None, scope).await,
            Self::Node(cluster) => cluster.take_caller(scope, caller).await,
        }
    }

    /// Starts all listeners, those of HTTP in that runtime. They end when the node has `stopped`.
    pub(super) fn listen(
        &self,
        loaded: &Loaded,
        certificates: &Certificates,
        stopped: &watch::Receiver<bool>,
        http: &Handle,
    ) -> Result<(), ServerError> {
        self.listen_for_clients(loaded, certificates, stopped)?;
        let _entered = http.enter();
        self.listen_for_callers(loaded, certificates, stopped)
    }

    fn listen_for_clients(
        &self,
        loaded: &Loaded,
        certificates: &Certificates,
        stopped: &watch::Receiver<bool>,
    ) -> Result<(), ServerError> {
        let (config, tls) = (&loaded.config, certificates.amqp.as_ref());
        let admission = self.sockets().admission("amqp", settings::amqp_places(config));
        for (name, protocol, addresses, tls) in [
            ("amqp", Protocol::Amqp091, config.amqp.addresses(), None),
            ("amqp/ssl", Protocol::Amqp091, config.amqps_addresses(), tls),
            ("stream", Protocol::Stream, config.stream.addresses(), None),
            ("stream/ssl", Protocol::Stream, config.streams_addresses(), tls),
        ] {
            for listening in addresses {
                let Some((socket, place)) = listener::place(listening, loaded)? else { continue };
                self.sockets().add(name, place.bound);
                let (opening, admission) =
                    (Arc::new(Opening::new(config, protocol, tls.cloned())), Arc::clone(&admission));
                let entrance = Entrance { host: self.clone(), key: listening.key, opening, admission };
                tokio::spawn(entrance.serve(socket, place, stopped.clone()));
            }
        }
        Ok(())
    }

    fn listen_for_callers(
        &self,
        loaded: &Loaded,
        certificates: &Certificates,
        stopped: &watch::Receiver<bool>,
    ) -> Result<(), ServerError> {
        let config = &loaded.config;
        http::start_local(self, &config.node.data_dir, stopped.clone())?;
        let (api, metrics) = (certificates.management.as_ref(), certificates.prometheus.as_ref());
        let secure = |tls: Option<_>, addresses| if tls.is_some() { addresses } else { Vec::new() };
        for (scope, addresses, tls, protocol) in [
            (Scope::Everything, config.management.addresses(), None, "http"),
            (Scope::Metrics, config.prometheus.addresses(), None, "http/prometheus"),
            (Scope::Everything, secure(api, config.management.tls_addresses()), api, "https"),
            (Scope::Metrics, secure(metrics, config.prometheus.tls_addresses()), metrics, "https/prometheus"),
        ] {
            if addresses.is_empty() {
                continue;
            }
            let admission = self.sockets().admission(protocol, settings::http_places(config));
            for listening in addresses {
                let site = Site { scope, admission: Arc::clone(&admission) };
                self.sockets().add(protocol, http::start(self, site, listening, tls, stopped.clone())?);
            }
        }
        Ok(())
    }
}
