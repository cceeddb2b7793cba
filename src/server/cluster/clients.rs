//! Clients of this node, whichever one leads. Each speaks its protocol with this node, and this node speaks for it with the broker that
//! leads, be it its own; when that is gone they wait, and go on with the next.
//!
//! ```text
//! the node that led is gone ─► all part from it, and say what they have ─► the next one gets that before it begins
//!                                                                      ─► each is connected to it, and goes on
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use crate::broker::SharedBodies;
use crate::config::Config;
use crate::model::claim::{Claim, Claims};
use crate::model::ids::{ConnectionId, ConnectionNumbers};
use crate::model::statistics::ChurnStatistics;
use crate::raft::View;
use crate::relay::{Bodies, KeptPool};

use super::super::intake::Intakes;
use super::super::pipe::Pipe;
use super::super::settings;
use super::super::stream::Stream;
use super::hello::{Guest, HelloError, Purpose, TRUNKS};
use super::large::Budget;
use super::{Cluster, hearing, links, number_of, trunks};

/// How long a client waits until somebody leads.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// Connections that are being made to a leader without trunks. All at once, none would be done in time on a slow network.
const OPENING_MAX: usize = 64;
/// How long all clients together have to say what they have.
const PARTING: Duration = Duration::from_secs(1);
/// Before a node is tried again that does not let anybody in yet.
const RETRY: Duration = Duration::from_millis(20);
/// Before a node is told of a broken link, and between attempts. Mostly it has ended, which is known by then.
pub(super) const REPORTING: Duration = Duration::from_millis(250);
/// Who leads, as clients have to know it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Era {
    /// Nobody, or nobody knows yet.
    #[default]
    Between,
    Of(Leader),
}

/// One broker. The next one of the same node is another, in the same process too: a client that came to it before it is moved there
/// would publish again what this very broker has taken, and knows no origins of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) node: u16,
    pub(super) process: u64,
    term: u64,
}

impl Leader {
    /// Whether that process of the node that is seen to lead has this broker still. A view may be behind.
    fn goes_on(self, process: u64, view: View) -> bool {
        self.process == process && self.term >= view.term
    }
}

/// The process is about to end.
#[derive(Clone, Copy)]
pub(super) struct Ending {
    /// What clients are told, and when at the latest.
    pub(super) text: &'static str,
    pub(super) by: Instant,
}

/// Which links lead nowhere, although they have not ended here.
#[derive(Clone, Default)]
pub(super) enum Outage {
    /// This node has known of no leader for so long that clients are to try another one.
    #[default]
    CutOff,
    /// Those of these clients to that process, by its word.
    Lost(u64, Arc<BTreeSet<ConnectionId>>),
    /// These clients were closed, with these texts. On their links that may be behind what they do not read.
    Closed(Arc<BTreeMap<ConnectionId, String>>),
    /// No more than before. But a stand-in has begun for clients that have none, or shuns some.
    StandIn,
    /// Likewise. This node was taken out of service while none leads.
    Service,
}

/// See the module's documentation.
pub(super) struct Clients {
    numbers: ConnectionNumbers,
    pub(super) era: watch::Sender<Era>,
    state: Mutex<State>,
    parted: Notify,
    /// A client was turned away by the node of the era: that may be another process by now, and lead again.
    doubted: Notify,
    pub(super) ending: watch::Sender<Option<Ending>>,
    /// Holds at the moment at which it is sent, which is repeated while it lasts.
    pub(super) outage: watch::Sender<Outage>,
    /// What is kept for all of them.
    pub(super) kept: KeptPool,
    opening: Semaphore,
    /// Bytes of deliveries that are reported as sent together.
    pub(super) credit_worth: usize,
    pub(super) send_timeout: Option<Duration>,
    pub(super) intakes: Arc<Intakes>,
    /// Here or where the broker is, as of the last reports: what a client does not read waits in both places.
    pub(super) is_memory_short: AtomicBool,
    /// Of their connections and channels, whichever brokers they have had.
    pub(super) churn: Arc<ChurnStatistics>,
    /// Bytes on their links, either way. What they read of this node's own streams is not among them.
    pub(super) traffic: AtomicU64,
    pub(super) large: Budget,
    pub(super) bodies: Arc<dyn Bodies>,
}

#[derive(Default)]
struct State {
    /// All clients; with what they have, unless they speak with a node that leads.
    claims: BTreeMap<ConnectionId, Option<Claim>>,
    /// Whose claims the node has got that leads.
    known: BTreeSet<ConnectionId>,
    /// In which that one leads.
    term: u64,
    linked: usize,
}

impl Clients {
    pub(super) fn new(numbers: ConnectionNumbers, config: &Config) -> Self {
        Self {
            numbers,
            era: watch::Sender::default(),
            state: Mutex::default(),
            parted: Notify::new(),
            doubted: Notify::new(),
            ending: watch::Sender::default(),
            outage: watch::Sender::default(),
            kept: KeptPool::below(settings::watermark(config)),
            opening: Semaphore::new(OPENING_MAX),
            credit_worth: settings::credit_worth(config),
            send_timeout: config.memory.send_timeout,
            intakes: settings::intakes(config),
            is_memory_short: AtomicBool::new(false),
            churn: Arc::default(),
            traffic: AtomicU64::new(0),
            large: Budget::new(settings::watermark(config)),
            bodies: Arc::new(SharedBodies::default()),
        }
    }

    pub(super) fn numbers(&self) -> &ConnectionNumbers {
        &self.numbers
    }

    pub(super) fn count_traffic(&self, bytes: usize) {
        if bytes > 0 {
            self.traffic.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Whether nobody has to wait for their claims: none has spoken with a node that leads yet, or they end with this process.
    pub(super) fn claim_nothing(&self) -> bool {
        self.state.lock().term == 0 || self.ending.borrow().is_some()
    }

    /// Has them try another node: this one reaches no broker that could serve them.
    pub(super) fn cut_off(&self) {
        self.outage.send_replace(Outage::CutOff);
    }

    /// Has it looked at whether the broker that they are sent to is still there.
    pub(super) fn doubt(&self) {
        self.doubted.notify_one();
    }

    /// Sees to it that clients speak with the broker that leads, whichever that is.
    pub(super) async fn attend(cluster: Arc<Cluster>) {
        // Only attempts that fail in a row count: the first is at the address that is known to work.
        let (mut views, mut known, mut attempt) = (cluster.view(), None::<Leader>, 0);
        loop {
            let view = *views.borrow_and_update();
            let Some(leader) = view.leader else {
                // One that is cut off, or has no power, has ended none of their connections.
                if tokio::time::timeout(PATIENCE, views.wait_for(|now| now.leader.is_some())).await.is_err() {
                    cluster.clients.cut_off();
                }
                attempt = 0;
                continue;
            };
            let is_done = match reach(&cluster, leader.0, attempt, (Purpose::Claims, None)).await {
                Ok((_, process)) if known.is_some_and(|known| known.goes_on(process, view)) => true,
                Ok((stream, process)) => {
                    let moved = tokio::select! {
                        moved = cluster.clients.move_to((leader.0, process), stream, known.is_some()) => moved.ok(),
                        _ = views.wait_for(|now| (now.leader, now.term) != (view.leader, view.term)) => None,
                    };
                    known = moved.or(known);
                    // Or it was a broker that this node knows to be deposed.
                    moved.is_some_and(|moved| moved.goes_on(process, view))
                }
                Err(_) => false,
            };
            attempt = if is_done { 0 } else { attempt + 1 };
            if is_done {
                tokio::select! {
                    // It lives as long as this task.
                    _ = views.wait_for(|now| (now.leader, now.term) != (view.leader, view.term)) => {}
                    () = cluster.clients.doubted.notified() => {}
                }
            } else {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Has all clients go on with a broker that begins to lead, and tells it what they have.
    async fn move_to(&self, (node, process): (u16, u64), mut stream: Stream, continues: bool) -> io::Result<Leader> {
        self.era.send_replace(Era::Between);
        let until = Instant::now() + PARTING;
        while self.state.lock().linked > 0 && tokio::time::timeout_at(until, self.parted.notified()).await.is_ok() {}
        let connections: Vec<Claim> = self.state.lock().claims.values().flatten().cloned().collect();
        let claims = hearing::encode(&Claims { continues, connections });
        stream.write_all(&(claims.len() as u64).to_le_bytes()).await?;
        stream.write_all(&claims).await?;
        tokio::io::AsyncWriteExt::flush(&mut stream).await?;
        let length = stream.read_u64_le().await?;
        let mut answer = Vec::new();
        stream.take(length).read_to_end(&mut answer).await?;
        let (term, known): (u64, BTreeSet<ConnectionId>) = postcard::from_bytes(&answer).map_err(io::Error::other)?;
        let mut state = self.state.lock();
        for claim in state.claims.values_mut().flatten().filter(|claim| known.contains(&claim.connection)) {
            claim.term = term;
        }
        (state.term, state.known) = (term, known);
        drop(state);
        let leader = Leader { node, process, term };
        self.era.send_replace(Era::Of(leader));
        Ok(leader)
    }

    /// A process that leads has lost the links of these clients.
    pub(super) fn note_lost(&self, process: u64, clients: impl IntoIterator<Item = ConnectionId>) {
        let clients = BTreeSet::from_iter(clients);
        if !clients.is_empty() {
            self.outage.send_replace(Outage::Lost(process, Arc::new(clients)));
        }
    }

    /// A node that leads has closed these clients, and has not heard that they know.
    pub(super) fn note_closed(&self, clients: BTreeMap<ConnectionId, String>) {
        if !clients.is_empty() {
            self.outage.send_replace(Outage::Closed(Arc::new(clients)));
        }
    }

    /// Closes all connections with that text, and waits so long for them at most. How many are left.
    pub(super) async fn end(&self, text: &'static str, patience: Duration) -> usize {
        self.ending.send_replace(Some(Ending { text, by: Instant::now() + patience * 3 / 4 }));
        // Each listens until the broker has its last words.
        let _ = tokio::time::timeout(patience, self.ending.closed()).await;
        self.ending.receiver_count()
    }

    /// A client is there and has nothing: it is new, or has given up what it had.
    pub(super) fn enter(&self, connection: ConnectionId) {
        self.state.lock().claims.insert(connection, None);
    }

    /// Whether the broker that leads has got the claim of a client.
    pub(super) fn is_known(&self, connection: ConnectionId) -> bool {
        self.state.lock().known.contains(&connection)
    }

    /// The term in which the node leads that the client speaks with from now on.
    pub(super) fn link(&self, connection: ConnectionId) -> u64 {
        let mut state = self.state.lock();
        state.claims.insert(connection, None);
        state.linked += 1;
        state.term
    }

    pub(super) fn part(&self, connection: ConnectionId, claim: Option<Claim>) {
        let mut state = self.state.lock();
        state.claims.insert(connection, claim);
        state.linked -= 1;
        self.parted.notify_one();
    }

    pub(super) fn leave(&self, connection: ConnectionId, is_linked: bool) {
        let mut state = self.state.lock();
        state.claims.remove(&connection);
        state.linked -= usize::from(is_linked);
        self.parted.notify_one();
    }
}

/// Does something, unless another node comes to lead first.
pub(super) async fn within(cluster: Arc<Cluster>, era: Era, work: impl Future) {
    let mut eras = cluster.clients.era.subscribe();
    tokio::select! {
        _ = work => {}
        _ = eras.wait_for(|now| *now != era) => {}
    }
}

/// A way to a node, which may be this one, and the process that is at its end.
async fn reach(
    cluster: &Arc<Cluster>,
    node: u16,
    attempt: usize,
    (purpose, guest): (Purpose, Option<Guest>),
) -> Result<(Stream, u64), HelloError> {
    if node != number_of(&cluster.own.0) {
        let (tunnel, reply) = links::open(cluster, node, attempt, (purpose, guest)).await?;
        return Ok((Stream::of_client(tunnel), reply.from.process));
    }
    let (near, far) = Pipe::pair();
    if purpose == Purpose::Claims {
        let cluster = Arc::clone(cluster);
        tokio::spawn(async move { cluster.take_claims(node, Stream::Pipe(far)).await });
    } else {
        let house = cluster.house_for(guest.as_ref()).map_err(HelloError::Refused)?;
        house.admit(cluster, (purpose, guest), (&cluster.own.0, cluster.process), Stream::Pipe(far));
    }
    Ok((Stream::Pipe(near), cluster.process))
}

/// A link for a client to that broker and no other.
async fn link_to(cluster: &Arc<Cluster>, leader: Leader, attempt: usize, guest: Guest) -> Option<Stream> {
    // The broker of this node reads the same disk, once for all readers.
    let has_replica = leader.process != cluster.process;
    let guest = Guest { leader: Some(leader.process), term: Some(leader.term), has_replica, ..guest };
    let reached = if has_replica && !cluster.links.is_before(leader.node, TRUNKS) {
        trunks::open_circuit(cluster, (leader.node, leader.process), guest).await.map(|stream| (stream, leader.process))
    } else {
        let _turn = cluster.clients.opening.acquire().await;
        Box::pin(reach(cluster, leader.node, attempt, (Purpose::Relay, Some(guest)))).await
    };
    match reached {
        Ok((stream, process)) if process == leader.process => return Some(stream),
        // A node of an earlier release lets it in all the same.
        Ok(_) | Err(HelloError::Refused(_)) => cluster.clients.doubt(),
        Err(_) => {}
    }
    None
}

/// Tries for one until there is one.
pub(super) async fn find(cluster: Arc<Cluster>, leader: Leader, guest: Guest) -> Stream {
    for attempt in 0.. {
        if let Some(stream) = link_to(&cluster, leader, attempt, guest.clone()).await {
            return stream;
        }
        // A node that has not heard of a later leader is refused for long, and each attempt is work for the former one.
        tokio::time::sleep(RETRY * (1 + attempt / 8).min(25) as u32).await;
    }
    unreachable!("attempts do not end")
}

/// Tells a broker that a client does not go on there, until it has heard that and still leads.
pub(super) async fn report(cluster: Arc<Cluster>, leader: Leader, guest: Guest) -> Stream {
    loop {
        if cluster.leader().is_some_and(|node| node.0 == leader.node)
            && let Some(stream) = Box::pin(link_to(&cluster, leader, 0, Guest { is_lost: true, ..guest.clone() })).await
        {
            return stream;
        }
        tokio::time::sleep(REPORTING).await;
    }
}
