//! The listeners of a node that follows. Clients of AMQP and of the stream protocol stay with this node, whoever leads; connections of HTTP
//! are passed on to the node that leads, with what is known of where they come from, and end with it. TLS ends here, with this node's own certificates.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream as Tunnel;

use crate::config::Listening;
use crate::model::statistics::Protocol;
use crate::protocol::amqp091::Connection as Amqp;
use crate::protocol::streams::Connection as Streams;
use crate::raft::Node;

use super::super::admission::{Accepting, Admission, Place};
use super::super::listener::ListenerPlace;
use super::super::opening::{Link, Opened, Opening};
use super::super::patience::Impatient;
use super::super::ports::Ports;
use super::super::stream::{Stream, TlsStream};
use super::super::tls::{Certificates, Tls};
use super::super::{ServerError, advertising, http, listener, settings};
use super::hello::{Guest, Purpose, RELAYED_STREAMS};
use super::large::Budget;
use super::{Cluster, clients, leaderless, links, observer, passage};

/// How long a request waits until somebody leads.
const PATIENCE: Duration = Duration::from_secs(3);
/// Before a node is tried again that does not let anybody in yet.
const RETRY: Duration = Duration::from_millis(50);
/// For the handshake of HTTPS.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// What comes before a client speaks.
enum Entrance {
    Amqp(Opening, Arc<clients::Settings>),
    Stream(Opening, Arc<clients::Settings>),
    Http(Option<Arc<Tls>>),
    Metrics(Option<Arc<Tls>>),
}

/// See the module's documentation.
pub(super) struct Doors {
    /// Each ends with its socket, unless that is closed.
    tasks: Vec<(Listening, JoinHandle<Option<TcpListener>>)>,
    local: JoinHandle<UnixListener>,
    /// The tasks end when this is dropped.
    open: watch::Sender<()>,
}

impl Doors {
    /// Opens all that this node would listen on if it led.
    pub(super) fn open(cluster: &Arc<Cluster>) -> Result<Self, ServerError> {
        let loaded = cluster.observer.loaded();
        let config = &loaded.config;
        let (open, ended) = watch::channel(());
        let local = tokio::spawn(serve_local(Arc::clone(cluster), http::bind_local(&config.node.data_dir)?, ended));
        let mut doors = Self { tasks: Vec::new(), local, open };
        let Certificates { amqp: tls, management, prometheus } = cluster.observer.certificates();
        let clients = Admission::new("amqp", settings::amqp_places(config));
        let [callers, scrapers] =
            ["http", "http/prometheus"].map(|what| Admission::new(what, settings::http_places(config)));
        let of_clients = Arc::new(clients::Settings {
            credit_worth: settings::credit_worth(config),
            large: Budget::new(settings::watermark(config)),
        });
        let amqp = |tls| Entrance::Amqp(Opening::new(config, Protocol::Amqp091, tls), Arc::clone(&of_clients));
        let stream = |tls| Entrance::Stream(Opening::new(config, Protocol::Stream, tls), Arc::clone(&of_clients));
        let (metrics, api) = (prometheus.clone().map(Some), management.clone().map(Some));
        for (protocol, addresses, entrance, places) in [
            ("amqp", config.amqp.addresses(), Some(amqp(None)), &clients),
            ("amqp/ssl", config.amqps_addresses(), tls.clone().map(Some).map(amqp), &clients),
            ("stream", config.stream.addresses(), Some(stream(None)), &clients),
            ("stream/ssl", config.streams_addresses(), tls.clone().map(Some).map(stream), &clients),
            ("http", config.management.addresses(), Some(Entrance::Http(None)), &callers),
            ("http/prometheus", config.prometheus.addresses(), Some(Entrance::Metrics(None)), &scrapers),
            ("https", config.management.tls_addresses(), api.map(Entrance::Http), &callers),
            ("https/prometheus", config.prometheus.tls_addresses(), metrics.map(Entrance::Metrics), &scrapers),
        ] {
            let Some(entrance) = entrance.map(Arc::new) else { continue };
            for listening in addresses {
                let Some((listener, place)) = listener::place(&Ports::default(), listening, &loaded)? else { continue };
                tracing::info!(listener = listening.key, address = %place.bound, "listening");
                cluster.observer.sockets.add(protocol, place.bound);
                let (cluster, entrance, places) = (Arc::clone(cluster), Arc::clone(&entrance), Arc::clone(places));
                let serving = Door { cluster, entrance, places }.serve(listener, place, doors.open.subscribe());
                doors.tasks.push((listening, tokio::spawn(serving)));
            }
        }
        Ok(doors)
    }

    /// Takes no more connections: this node is to lead. Those that it has go on.
    pub(super) async fn hand_over(self) -> Ports {
        drop(self.open);
        let ports = Ports::default();
        for (listening, task) in self.tasks {
            task.await.into_iter().flatten().for_each(|listener| ports.keep(listening, listener));
        }
        self.local.await.into_iter().for_each(|listener| ports.keep_local(listener));
        ports
    }
}

/// What is behind one socket.
struct Door {
    cluster: Arc<Cluster>,
    entrance: Arc<Entrance>,
    places: Arc<Admission>,
}

impl Door {
    async fn serve(
        self,
        mut listener: TcpListener,
        place: ListenerPlace,
        mut ended: watch::Receiver<()>,
    ) -> Option<TcpListener> {
        let sockets = &self.cluster.observer.sockets;
        let mut state = sockets.follow();
        let is_for_clients = matches!(*self.entrance, Entrance::Amqp(..) | Entrance::Stream(..));
        loop {
            tokio::select! {
                () = self.accept(&listener) => {}
                _ = state.wait_for(|state| state.is_closed()), if is_for_clients => {}
                _ = ended.changed() => return Some(listener),
            }
            listener = tokio::select! {
                listener = listener::rest(sockets, listener, place, &mut state) => listener,
                _ = ended.changed() => return None,
            };
        }
    }

    async fn accept(&self, listener: &TcpListener) {
        let mut accepting = Accepting::new(self.places.what());
        loop {
            match listener.accept().await {
                Ok((socket, peer)) => {
                    accepting.succeeded();
                    if let Some(place) = self.places.enter(&socket, Some(peer.ip().to_canonical())) {
                        tokio::spawn(Arc::clone(&self.entrance).serve(Arc::clone(&self.cluster), socket, peer, place));
                    }
                }
                Err(error) => accepting.failed(&error).await,
            }
        }
    }
}

impl Entrance {
    async fn serve(self: Arc<Self>, cluster: Arc<Cluster>, socket: TcpStream, peer: SocketAddr, place: Place) {
        let opened = tokio::select! {
            opened = self.open(socket, peer, &place) => opened,
            () = place.is_taken() => return,
        };
        let Some(opened) = opened else { return };
        let purpose = match &*self {
            // A task of its own is smaller than this one, and there may be very many.
            Self::Amqp(_, settings) => {
                return drop(tokio::spawn(clients::serve::<Amqp>(cluster, Arc::clone(settings), opened, place)));
            }
            Self::Stream(_, settings) if !is_led_by_one_before(&cluster, RELAYED_STREAMS) => {
                return drop(tokio::spawn(clients::serve::<Streams>(cluster, Arc::clone(settings), opened, place)));
            }
            Self::Metrics(_) => return observer::serve_metrics(&cluster, opened.stream, &place).await,
            Self::Stream(..) => Purpose::Stream,
            Self::Http(_) => Purpose::Http,
        };
        let advertised =
            (purpose == Purpose::Stream).then(|| advertising::here(&cluster.observer.streams, &opened.link));
        let guest = Guest { advertised, ..Guest::new(&opened.link, cluster.clients.numbers().next()) };
        // Nobody is known here to have logged in, so each makes room for others.
        tokio::select! {
            () = pass_on(&cluster, (purpose, Some(guest)), opened.stream, place.is_overflow()) => {}
            () = place.is_taken() => {}
        }
    }

    async fn open(&self, socket: TcpStream, peer: SocketAddr, place: &Place) -> Option<Opened> {
        let tls = match self {
            Self::Amqp(opening, _) | Self::Stream(opening, _) => return opening.open(socket, peer, place).await,
            Self::Http(tls) | Self::Metrics(tls) => tls,
        };
        let _ = socket.set_nodelay(true);
        let link = Link { peer, local: socket.local_addr().ok()?, tls: None };
        let stream = match tls {
            None => Stream::Plain(socket),
            Some(tls) => {
                let accepted = timeout(HANDSHAKE, TlsStream::accept(socket, tls.https())).await;
                Stream::Tls(
                    accepted.ok()?.inspect_err(|error| tracing::info!(%peer, %error, "TLS handshake failed")).ok()?,
                )
            }
        };
        Some(Opened { stream, link, external: None })
    }
}

fn is_led_by_one_before(cluster: &Cluster, version: u32) -> bool {
    let leader = cluster.standing().borrow().1;
    leader.is_some_and(|leader| cluster.links.is_before(leader.0, version))
}

async fn serve_local(cluster: Arc<Cluster>, listener: UnixListener, mut ended: watch::Receiver<()>) -> UnixListener {
    let mut accepting = Accepting::new(http::SOCKET);
    let mut guests = tokio::task::JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = ended.changed() => break,
        };
        match accepted {
            Ok((stream, _)) => {
                accepting.succeeded();
                while guests.try_join_next().is_some() {}
                if guests.len() < http::LOCAL_CONNECTIONS {
                    let cluster = Arc::clone(&cluster);
                    guests.spawn(async move { pass_on(&cluster, (Purpose::Local, None), stream, false).await });
                }
            }
            Err(error) => accepting.failed(&error).await,
        }
    }
    guests.detach_all();
    listener
}

/// `is_above`: the connection is one above the limit.
async fn pass_on(
    cluster: &Arc<Cluster>,
    (purpose, guest): (Purpose, Option<Guest>),
    client: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_above: bool,
) {
    let peer = guest.as_ref().map(|guest| guest.peer.ip().to_canonical());
    let is_hopeless = purpose != Purpose::Stream && cluster.is_minority.load(Ordering::Relaxed);
    let found = if is_hopeless { None } else { timeout(PATIENCE, find(cluster, purpose, guest)).await.ok() };
    if let Some((leader, tunnel)) = found {
        let passing = async {
            match purpose {
                Purpose::Stream => passage::pass_on(client, tunnel).await,
                _ => passage::pass_on(Impatient::new(client, http::WRITE_TIMEOUT), tunnel).await,
            }
        };
        tokio::select! {
            // Whoever ends it is told by the end.
            _ = passing => {}
            () = replaced(cluster, leader) => {}
        }
    } else if purpose != Purpose::Stream {
        leaderless::answer(cluster, (peer, is_above), client).await;
    }
}

/// Returns when another node leads than this one. One that is frozen or cut off ends no connection.
pub(super) async fn replaced(cluster: &Cluster, leader: Node) {
    // Its sender lives as long as the cluster.
    let _ = cluster.standing().wait_for(|(_, now)| now.is_some_and(|now| now != leader)).await;
}

/// The node that leads, which may have become this one, and a connection to it.
async fn find(cluster: &Cluster, purpose: Purpose, guest: Option<Guest>) -> (Node, Tunnel<TcpStream>) {
    let mut standing = cluster.standing();
    for attempt in 0.. {
        let leader = standing.wait_for(|(_, leader)| leader.is_some()).await.ok().and_then(|known| known.1);
        if let Some(leader) = leader {
            tokio::select! {
                opened = links::open(cluster, leader.0, attempt, (purpose, guest.clone())) => {
                    if let Ok((stream, _)) = opened {
                        return (leader, stream);
                    }
                }
                () = replaced(cluster, leader) => {}
            }
        }
        tokio::time::sleep(RETRY).await;
    }
    unreachable!("attempts do not end")
}
