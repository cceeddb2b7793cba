//! The broker of the node that leads, as the cluster needs it: it lets in the clients of all nodes, this one's too.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::management::{ClusterNode, Management, Scope, Target};
use crate::model::ids::ConnectionId;

use super::super::admission::Admission;
use super::super::http::Caller;
use super::super::stream::Stream;
use super::super::{Shared, advertising, connection, imports};
use super::hello::{Guest, Purpose};
use super::{Cluster, number_of, offers, orders};

/// See the module's documentation. Whoever keeps it across a wait is one of the broker's tasks: see `Retirement`.
pub(in crate::server) struct House {
    pub(super) shared: Arc<Shared>,
    pub(super) management: Arc<Management>,
    /// In which it leads.
    pub(super) term: u64,
    /// The node that was chosen to lead, while that is under way.
    pub(super) chosen: Mutex<Option<String>>,
}

impl House {
    pub(in crate::server) fn new(shared: &Arc<Shared>, management: &Arc<Management>, term: u64) -> Self {
        Self { shared: Arc::clone(shared), management: Arc::clone(management), term, chosen: Mutex::default() }
    }

    /// Whether this node is under maintenance, and its own clients are gone.
    pub(super) fn is_drained(&self) -> bool {
        let Shared { broker, listening, .. } = &*self.shared;
        listening.state().drained && broker.registry.all().iter().all(|it| it.id.node() != broker.node_number())
    }

    /// Has clients of the stream protocol told of these nodes.
    pub(super) fn advertise(&self, nodes: &[ClusterNode]) {
        let Shared { streams, listening, .. } = &*self.shared;
        let nodes = advertising::nodes(&advertising::own(streams, &listening.open()), nodes);
        streams.nodes.iter().for_each(|told| told.store(Arc::new(nodes.clone())));
    }

    /// Ends what a client has that its node does not speak for any more.
    pub(super) fn forget(&self, client: ConnectionId, why: &str) {
        self.shared.broker.registry.get(client).iter().for_each(|connection| connection.give_up(why));
    }

    /// Has the requests of a connection answered; for the node that it has asked, if that is another one.
    pub(super) fn answer(&self, caller: Caller, target: Option<Target>, scope: Scope) {
        self.shared.tasks.spawn(caller.converse(Arc::clone(&self.management), target, scope));
    }

    /// Lets in what a process of the node with that name passes on.
    pub(super) fn admit(
        &self,
        cluster: &Arc<Cluster>,
        (purpose, guest): (Purpose, Option<Guest>),
        (node, process): (&str, u64),
        stream: Stream,
    ) {
        let (shared, named) = (Arc::clone(&self.shared), Arc::<str>::from(format!("rabbit@{node}")));
        let source = guest.as_ref().map(|guest| guest.peer.ip().to_canonical());
        let enter = |places: &Arc<Admission>| stream.socket().and_then(|socket| places.enter(socket, source));
        match (purpose, guest) {
            (Purpose::Relay, Some(Guest { connection, is_lost: true, .. })) => {
                cluster.guests.release(ConnectionId(connection), process);
                self.forget(ConnectionId(connection), "its node has lost the connection to this one");
            }
            (Purpose::Relay, Some(guest)) => {
                let (place, is_own) = (enter(&cluster.guest_places), process == cluster.process);
                // Without a socket it takes no file here, and has its place where it came in.
                if place.is_some() || stream.socket().is_none() {
                    let (guests, has_left) = (cluster.guests.clone(), guest.has_left);
                    let enter = move |id| {
                        if has_left {
                            guests.release(id, process);
                        }
                        Some(guests.enter(id, process))
                    };
                    let guest = (guest, (!is_own).then_some(named), enter);
                    self.shared.tasks.spawn(Box::pin(connection::converse(shared, guest, stream, place)));
                }
            }
            (Purpose::Stream, Some(guest)) => {
                if let Some(place) = enter(&cluster.guest_places) {
                    let stay = cluster.guests.enter(ConnectionId(guest.connection), process);
                    self.shared.tasks.spawn(connection::converse_of_streams(
                        shared,
                        (guest, named, stay),
                        stream,
                        place,
                    ));
                }
            }
            (Purpose::Http | Purpose::Local, guest) => {
                if let Some(place) = enter(&cluster.caller_places.of(number_of(node), purpose)) {
                    let addresses = guest.map(|guest| (guest.peer, guest.local));
                    let caller = Caller { socket: Box::new(stream), addresses, place };
                    self.answer(caller, orders::target(cluster, node), Scope::Everything);
                }
            }
            (Purpose::Definitions, _) => {
                let management = Arc::clone(&self.management);
                self.shared.tasks.spawn(offers::take_definitions(stream, move |files, waited| async move {
                    imports::import_for_other(&shared, &management, files, waited).await
                }));
            }
            // Nobody passes on anything else.
            (Purpose::Frames | Purpose::Trunk { .. } | Purpose::Claims | Purpose::Order | Purpose::Excerpts, _) => {}
            (Purpose::Relay | Purpose::Stream, None) => {}
        }
    }
}
