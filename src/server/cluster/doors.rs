//! Who connects to a node of a cluster. Clients of AMQP and of the stream protocol stay with it, whoever leads; connections of HTTP go to the
//! broker that leads, with what is known of where they come from, and end with it. TLS ends here, with this node's own certificates.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream as Tunnel;

use crate::management::Scope;
use crate::model::ids::Timestamp;
use crate::model::statistics::Protocol;
use crate::protocol::amqp091::Connection as Amqp;
use crate::protocol::streams::Connection as Streams;
use crate::raft::Node;

use super::super::admission::Place;
use super::super::advertising;
use super::super::http::{Caller, Socket, WRITE_TIMEOUT};
use super::super::opening::{Link, Opened};
use super::super::patience::Impatient;
use super::answering::Answering;
use super::hello::{Guest, Purpose, RELAYED_STREAMS};
use super::{Cluster, House, client, leaderless, links, number_of, passage};

/// How long a request waits until somebody leads.
const PATIENCE: Duration = Duration::from_secs(3);
/// Before a node is tried again that does not let anybody in yet.
const RETRY: Duration = Duration::from_millis(50);

/// To the broker that leads.
enum Way {
    Here(Arc<House>),
    There(Node, Box<Tunnel<TcpStream>>),
}

impl Cluster {
    /// Has a client served that was accepted at that time.
    pub(in crate::server) fn take_client(
        self: Arc<Self>,
        protocol: Protocol,
        client: (Timestamp, Opened),
        place: Place,
    ) {
        if self.keeps_clients_out() {
            return tracing::debug!(peer = %client.1.link.peer, "connection refused: this node reaches no majority, or was taken out");
        }
        let is_led_by_earlier = || self.leader().is_some_and(|leader| self.links.is_before(leader.0, RELAYED_STREAMS));
        drop(match protocol {
            Protocol::Amqp091 => tokio::spawn(client::serve::<Amqp>(self, client, place)),
            Protocol::Stream if is_led_by_earlier() => tokio::spawn(self.pass_bytes(client.1, place)),
            Protocol::Stream => tokio::spawn(client::serve::<Streams>(self, client, place)),
        });
    }

    /// Passes a client of the stream protocol on to a node that relays none. If that leads no more, the client connects again.
    async fn pass_bytes(self: Arc<Self>, Opened { stream, link, .. }: Opened, place: Place) {
        let advertised = Some(advertising::here(&self.observer.streams, &link));
        let guest = Guest { advertised, ..Guest::new(&link, self.clients.numbers().next()) };
        let passing = async {
            if let Ok(Way::There(leader, tunnel)) = timeout(PATIENCE, self.find(Purpose::Stream, Some(guest))).await {
                self.pass_on(Box::new(stream), leader, tunnel).await;
            }
        };
        // Nobody is known here to have logged in, so each makes room for others.
        tokio::select! {
            () = passing => {}
            () = place.is_taken() => {}
        }
    }

    /// Has the requests of a connection answered: by the broker that leads, unless there is none or they are for this node's metrics.
    pub(in crate::server) async fn take_caller(self: Arc<Self>, scope: Scope, mut caller: Caller) {
        // `warren ctl` sends nothing twice.
        if caller.addresses.is_some() {
            caller.socket = Box::new(Answering::new(caller.socket));
        }
        if let Some(house) = self.house() {
            return house.answer(caller, None, scope);
        }
        if matches!(scope, Scope::Metrics) {
            return self.serve_metrics(caller).await;
        }
        let guest = |(peer, local)| Guest::new(&Link { peer, local, tls: None }, self.clients.numbers().next());
        let purpose = if caller.addresses.is_some() { Purpose::Http } else { Purpose::Local };
        let found = tokio::select! {
            biased;
            () = std::future::ready(()), if self.api.answers_at_once.load(Ordering::Relaxed) => None,
            found = timeout(PATIENCE, self.find(purpose, caller.addresses.map(guest))) => found.ok(),
            () = caller.place.is_taken() => return,
        };
        let (leader, tunnel) = match found {
            Some(Way::There(leader, tunnel)) => (leader, tunnel),
            Some(Way::Here(house)) => return house.answer(caller, None, scope),
            None => return leaderless::answer(&self, caller).await,
        };
        tokio::select! {
            () = self.pass_on(Box::new(Impatient::new(caller.socket, WRITE_TIMEOUT)), leader, tunnel) => {}
            () = caller.place.is_taken() => {}
        }
    }

    async fn pass_on(&self, client: Box<dyn Socket>, leader: Node, tunnel: Box<Tunnel<TcpStream>>) {
        tokio::select! {
            // Whoever ends it is told by the end.
            _ = passage::pass_on(client, tunnel) => {}
            () = replaced(self, leader) => {}
            () = self.stays_leaderless() => {}
        }
    }

    /// Returns when a request would not wait any longer for a node to lead. A minority never sees that one is replaced.
    async fn stays_leaderless(&self) {
        let mut view = self.view();
        while view.wait_for(|view| view.leader.is_none()).await.is_ok() {
            if timeout(PATIENCE, view.wait_for(|view| view.leader.is_some())).await.is_err() {
                return;
            }
        }
    }

    /// The broker that leads, which may become that of this node.
    async fn find(&self, purpose: Purpose, guest: Option<Guest>) -> Way {
        let (mut view, mut house) = (self.view(), self.house.subscribe());
        let here = async { house.wait_for(Option::is_some).await.ok().and_then(|house| house.clone()) };
        let there = async {
            for attempt in 0.. {
                let is_other = |leader: Node| leader.0 != number_of(&self.own.0);
                let known = view.wait_for(|view| view.leader.is_some_and(is_other)).await.map(|view| view.leader);
                if let Ok(Some(leader)) = known {
                    tokio::select! {
                        opened = links::open(self, leader.0, attempt, (purpose, guest.clone())) => {
                            if let Ok((tunnel, _)) = opened {
                                return Way::There(leader, Box::new(tunnel));
                            }
                        }
                        () = replaced(self, leader) => {}
                    }
                }
                tokio::time::sleep(RETRY).await;
            }
            unreachable!("attempts do not end")
        };
        tokio::select! {
            Some(house) = here => Way::Here(house),
            way = there => way,
        }
    }
}

/// Returns when another node leads than this one. One that is frozen or cut off ends no connection.
pub(super) async fn replaced(cluster: &Cluster, leader: Node) {
    // Its sender lives as long as the cluster.
    let _ = cluster.view().wait_for(|view| view.leader.is_some_and(|now| now != leader)).await;
}
