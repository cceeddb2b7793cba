//! Connections between nodes. Each node connects to each other one, and sends on that connection only.
//!
//! ```text
//! beat:   when it was sent u64, the latest one heard of the other u64; milliseconds of who sent it; its past u8, with the
//!         highest bit if it leads; whom it follows u16; from version 5 on, u8, 1 while its clients have nothing to claim
//! report: what the node says of itself, in JSON
//! lost:   clients of the other node whose links have failed here, u64 each
//! closed: clients of the other node that were closed here, each with the text, as postcard writes them
//! ```

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::net::sockopt;
use socket2::SockRef;
use tokio::io::{BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;

use crate::broker::Letter;
use crate::management::{LinkFacts, NodeReport, Unsteady};
use crate::model::ids::ConnectionId;
use crate::model::narrow::narrow;
use crate::raft::link::{BEAT, CLOSED, GROUPS, LOST, PART_BYTES, REPORT, SAMPLES, Sender};
use crate::raft::{Beat, Frame};

use super::super::admission::Descriptors;
use super::super::dialing;
use super::super::patience::Impatient;
use super::super::stream::Stream;
use super::frames::{self, Incoming, Outgoing, Waiting};
use super::hello::{self, Greeting, Guest, HelloError, Introduction, Purpose, Reply};
use super::keys::Shown;
use super::meter::{Counter, Meter};
use super::steadiness::Steadiness;
use super::strangers::Strangers;
use super::{Cluster, excerpts, joining, number_of, orders};

const BUFFER: usize = 64 * 1024;
/// Bytes that the system holds and has not sent yet, about: a beat waits behind them.
const UNSENT_MAX: u32 = 128 * 1024;
/// Beats for which one process of a node may be heard while another is spoken to: longer than a connection outlives its machine.
const ASTRAY_BEATS: u32 = 80;
/// Refusals that are remembered.
const TOLD_MAX: usize = 256;
/// Between two attempts to connect.
const RETRY: Duration = Duration::from_millis(200);
/// The same refusal is told again after a minute.
const TELL_AGAIN_MS: u64 = 60_000;
/// How often, and how often in a row, it is looked whether a process has ended.
const ENDING: Duration = Duration::from_millis(10);
const ENDINGS: usize = 50;
/// Name servers that work answer sooner.
const QUICK_LOOKUP: Duration = Duration::from_secs(1);
/// Less than a greeting may take.
const CALLING_BACK: Duration = Duration::from_secs(2);
/// A node that takes nothing for so long is connected to anew.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Why a process is refused while the connection of another one of its node lasts.
pub(super) const IS_THERE: &str = "is there, or was a moment ago";
/// Longer than the connection of a process lasts that has ended behind a broken network.
const A_MOMENT: Duration = Duration::from_secs(8);
/// When the system asks whether the other end of an idle connection is there, and how often in vain before it is ended.
const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_EVERY: Duration = Duration::from_secs(3);
const PROBES: u32 = 6;
/// How often it is tried whether a node takes new connections, and how long each may take: one lost packet costs a second.
const TRYING: Duration = Duration::from_secs(2);

/// The other nodes, and what goes out to them.
#[derive(Clone, Default)]
pub(super) struct Links(Arc<Mutex<BTreeMap<u16, Link>>>);

/// Another node.
struct Link {
    name: String,
    /// Where it was reached last, or says that it is reached, and where the configuration says it is: they are tried in turn.
    addresses: Vec<String>,
    /// Where its connection comes from and goes to, while there is one.
    reached: Option<(SocketAddr, SocketAddr)>,
    /// Where the last connection went to.
    was_at: Option<SocketAddr>,
    /// That it went to.
    process: u64,
    /// That connection ends when this is dropped.
    kept: Option<oneshot::Sender<()>>,
    /// The newest that both speak; 0 until it has said that.
    version: u32,
    /// See [`Beat::ahead_ms`]; none until a beat of its latest connection has told that.
    ahead_ms: Option<i64>,
    steadiness: Steadiness,
    outgoing: Outgoing,
    sent: Meter,
    received: Meter,
}

impl Links {
    /// Notes that there is a node. What is to be sent to it comes out of the receiver, if it was not known.
    pub(super) fn add(&self, name: &str, address: &str) -> Option<Waiting> {
        let mut links = self.0.lock();
        if let Some(link) = links.get_mut(&number_of(name)) {
            if link.name == name && link.addresses.first().is_none_or(|first| first != address) {
                link.addresses.insert(0, address.to_owned());
                // Two are enough: an old one, if the new one is wrong.
                link.addresses.truncate(2);
            }
            return None;
        }
        let sent = Meter::default();
        let (outgoing, waiting) = frames::queue(sent.counter());
        let link = Link {
            name: name.to_owned(),
            addresses: vec![address.to_owned()],
            reached: None,
            was_at: None,
            process: 0,
            kept: None,
            version: 0,
            ahead_ms: None,
            steadiness: Steadiness::default(),
            outgoing,
            sent,
            received: Meter::default(),
        };
        links.insert(number_of(name), link);
        Some(waiting)
    }

    /// Forgets a node; its connection ends.
    pub(super) fn remove(&self, node: u16) {
        self.0.lock().remove(&node);
    }

    pub(super) fn nodes(&self) -> Vec<u16> {
        self.0.lock().keys().copied().collect()
    }

    fn note_version(&self, node: u16, version: u32) {
        if let Some(link) = self.0.lock().get_mut(&node) {
            link.version = version;
        }
    }

    fn note_time(&self, node: u16, ahead_ms: Option<i64>) {
        if let Some(link) = self.0.lock().get_mut(&node) {
            link.ahead_ms = ahead_ms;
        }
    }

    /// Milliseconds that the time of each node is ahead of this one's, as far as that is known.
    pub(super) fn times_ahead(&self) -> BTreeMap<u16, i64> {
        self.0.lock().iter().filter_map(|(node, link)| Some((*node, link.ahead_ms?))).collect()
    }

    /// Those that speak a version.
    pub(super) fn speaking(&self, version: u32) -> Vec<u16> {
        self.0.lock().iter().filter(|(_, link)| link.version >= version).map(|(node, _)| *node).collect()
    }

    /// The newest that both speak; 0 if that is not known.
    pub(super) fn version_of(&self, node: u16) -> u32 {
        self.0.lock().get(&node).map_or(0, |link| link.version)
    }

    /// Whether a node has said that it does not speak a version.
    pub(super) fn is_before(&self, node: u16, version: u32) -> bool {
        (1..version).contains(&self.version_of(node))
    }

    pub(super) fn name_of(&self, node: u16) -> Option<String> {
        self.0.lock().get(&node).map(|link| link.name.clone())
    }

    /// All names, with the addresses to try first.
    pub(super) fn places(&self) -> Vec<(String, String)> {
        let links = self.0.lock();
        links.values().map(|link| (link.name.clone(), link.addresses.first().cloned().unwrap_or_default())).collect()
    }

    fn addresses(&self, node: u16) -> Vec<String> {
        self.0.lock().get(&node).map(|link| link.addresses.clone()).unwrap_or_default()
    }

    /// The address to try; another one with each attempt. First that which works: to look a name up may fail when machines do.
    fn address_of(&self, node: u16, attempt: usize) -> Option<String> {
        let links = self.0.lock();
        let Link { reached, addresses, .. } = links.get(&node)?;
        let all: Vec<String> = reached.iter().map(|(_, to)| to.to_string()).chain(addresses.iter().cloned()).collect();
        all.get(attempt % all.len().max(1)).cloned()
    }

    /// Whether the connection to a node goes to another process than this one.
    fn reaches_other(&self, node: u16, process: u64) -> bool {
        self.0.lock().get(&node).is_some_and(|link| link.reached.is_some() && link.process != process)
    }

    /// Whether the last connection to a node went to this process.
    fn was_last(&self, node: u16, process: u64) -> bool {
        self.0.lock().get(&node).is_some_and(|link| link.process == process)
    }

    pub(super) fn is_reached(&self, node: u16) -> bool {
        self.0.lock().get(&node).is_some_and(|link| link.reached.is_some())
    }

    fn was_at(&self, node: u16) -> Option<SocketAddr> {
        self.0.lock().get(&node)?.was_at
    }

    fn note_reached(&self, node: u16, ends: Option<(SocketAddr, SocketAddr)>) {
        if let Some(link) = self.0.lock().get_mut(&node) {
            (link.reached, link.was_at) = (ends, ends.map(|(_, to)| to).or(link.was_at));
        }
    }

    /// Notes which nodes answer, each with its process.
    pub(super) fn note_answering(&self, processes: &[(u16, u64)], now_ms: u64) {
        for (node, link) in self.0.lock().iter_mut() {
            link.steadiness.look(processes.iter().find(|(other, _)| other == node).map(|(_, it)| *it), now_ms);
        }
    }

    /// See [`Steadiness::begin_probe`].
    fn begin_probe(&self, node: u16, now_ms: u64) -> bool {
        self.0.lock().get_mut(&node).is_some_and(|link| link.steadiness.begin_probe(now_ms))
    }

    /// Has the next probe of each node try the certificates.
    pub(super) fn doubt_certificates(&self) {
        self.0.lock().values_mut().for_each(|link| link.steadiness.doubt());
    }

    fn note_probe(&self, node: u16, has_connected: bool) {
        if let Some(link) = self.0.lock().get_mut(&node) {
            link.steadiness.note_probe(has_connected);
        }
    }

    /// Whether nothing is known against the way to a node, which may be this one.
    pub(super) fn is_steady(&self, node: u16) -> bool {
        self.0.lock().get(&node).is_none_or(|link| !link.steadiness.flaps() && !link.steadiness.is_shut())
    }

    /// See [`Sender::is_draining`].
    pub(super) fn is_draining(&self, node: u16, now_ms: u64) -> bool {
        self.0.lock().get(&node).is_some_and(|link| link.outgoing.is_draining(now_ms))
    }

    /// See [`Sender::short_for_ms`].
    pub(super) fn short_for_ms(&self, node: u16, now_ms: u64) -> u64 {
        self.0.lock().get(&node).map_or(0, |link| link.outgoing.short_for_ms(now_ms))
    }

    /// The nodes to which the way cannot be counted on, as RabbitMQ names them.
    pub(super) fn unsteady(&self) -> Unsteady {
        let links = self.0.lock();
        let names = |is_such: fn(&Steadiness) -> bool| {
            links
                .values()
                .filter(|link| is_such(&link.steadiness))
                .map(|link| format!("rabbit@{}", link.name))
                .collect()
        };
        Unsteady { flapping: names(Steadiness::flaps), shut: names(Steadiness::is_shut) }
    }

    /// What counts the bytes that come from a node.
    fn counter_of(&self, node: u16) -> Counter {
        self.0.lock().get(&node).map(|link| link.received.counter()).unwrap_or_default()
    }

    pub(super) fn read_meters(&self, now_ms: u64) {
        for Link { sent, received, .. } in self.0.lock().values_mut() {
            sent.read(now_ms);
            received.read(now_ms);
        }
    }

    /// Of those among `nodes` that are reached, by name.
    pub(super) fn facts(&self, nodes: &[u16]) -> Vec<LinkFacts> {
        let facts = |Link { name, reached, sent, received, .. }: &Link| {
            let ((local, peer), name) = ((*reached)?, format!("rabbit@{name}"));
            Some(LinkFacts { name, local, peer, sent: sent.flow(), received: received.flow() })
        };
        let links = self.0.lock();
        let mut all: Vec<LinkFacts> = nodes.iter().filter_map(|node| facts(links.get(node)?)).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// A connection to a process of a node begins. What waits was for one that is not there any more. The receiver tells
    /// when it is to end.
    fn begin(&self, node: u16, process: u64, waiting: &Waiting) -> oneshot::Receiver<()> {
        let (kept, ended) = oneshot::channel();
        let mut links = self.0.lock();
        if let Some(link) = links.get_mut(&node) {
            (link.process, link.kept) = (process, Some(kept));
        }
        // Also of a node that is forgotten by now: the rest of a frame is none.
        waiting.sender.lock().clear();
        ended
    }

    /// Ends a connection to another process of a node than this one: the system of one that stands still takes beats for minutes.
    fn turn_to(&self, node: u16, process: u64) {
        if let Some(link) = self.0.lock().get_mut(&node).filter(|link| link.process != process) {
            link.kept = None;
        }
    }

    /// Sends what groups have for a process, or loses it. A connection to the next process may be there before they know of that,
    /// and it may have another disk.
    pub(super) fn send(&self, Frame { to, process, pieces }: Frame) {
        if let Some(link) = self.0.lock().get(&to.0).filter(|link| link.process == process) {
            link.outgoing.with(|sender| _ = sender.send(pieces));
        }
    }

    pub(super) fn beat(&self, node: u16, beat: &Beat) {
        self.with_sender(node, |sender| sender.send_beat(beat));
    }

    pub(super) fn report(&self, node: u16, text: &[u8]) {
        self.put(node, REPORT, text.to_vec());
    }

    pub(super) fn tell_lost(&self, node: u16, clients: &[ConnectionId]) {
        if !clients.is_empty() {
            self.put(node, LOST, clients.iter().flat_map(|client| client.0.to_le_bytes()).collect());
        }
    }

    pub(super) fn tell_closed(&self, node: u16, clients: &BTreeMap<ConnectionId, String>) {
        if !clients.is_empty() {
            self.put(node, CLOSED, postcard::to_vec(clients).expect("numbers and texts can always be written"));
        }
    }

    pub(super) fn send_samples(&self, node: u16, samples: &Bytes) {
        self.with_sender(node, |sender| sender.send_samples(samples));
    }

    fn put(&self, node: u16, kind: u8, body: Vec<u8>) {
        self.with_sender(node, |sender| sender.send_ahead(kind, body));
    }

    fn with_sender(&self, node: u16, give: impl FnOnce(&mut Sender)) {
        if let Some(link) = self.0.lock().get(&node) {
            link.outgoing.with(give);
        }
    }
}

/// Keeps a connection to a node, and sends on it what there is, until the node is forgotten.
pub(super) async fn connect(cluster: Arc<Cluster>, node: u16, mut waiting: Waiting) {
    let (mut told, mut attempt, mut second_since) = (String::new(), 0, None);
    // A node that was forgotten and met again has another task.
    while let Some(name) = cluster.links.name_of(node).filter(|_| !waiting.is_closed()) {
        let opened = reopen(&cluster, node, attempt).await;
        match &opened {
            Err(HelloError::Refused(_)) if cluster.forget_if_left(node) => break,
            Ok(_) | Err(HelloError::Io(_) | HelloError::TimedOut | HelloError::Replaced(_)) => {
                cluster.refusals.lock().remove(&node)
            }
            Err(why) => cluster.refusals.lock().insert(node, why.to_string()),
        };
        let is_second = matches!(&opened, Err(HelloError::Refused(why)) if why.ends_with(IS_THERE));
        second_since = is_second.then(|| second_since.unwrap_or_else(Instant::now));
        match opened {
            // To be refused is what it has asked for.
            Err(_) if cluster.is_departing.load(Ordering::Relaxed) => attempt += 1,
            // The other one is most likely the last process of this very node.
            Err(_) if second_since.is_some_and(|since| since.elapsed() < A_MOMENT) => attempt += 1,
            Ok((stream, reply)) => {
                let (socket, session) = stream.get_ref();
                let shown = Shown::new(session.peer_certificates());
                cluster.links.note_reached(node, socket.local_addr().ok().zip(socket.peer_addr().ok()));
                // Beats never fill the socket, and the system would try them for a quarter of an hour, ever more rarely.
                let _ = sockopt::set_tcp_user_timeout(socket, narrow(WRITE_TIMEOUT.as_millis(), "it is seconds"));
                let _ = SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_MAX);
                let mut stream = BufWriter::with_capacity(BUFFER, Impatient::new(stream, WRITE_TIMEOUT));
                told.clear();
                cluster.follow_named(&reply.from);
                reply.others.iter().for_each(|(name, address)| cluster.hear_of(name, address));
                let ended = cluster.links.begin(node, reply.from.process, &waiting);
                let part_bytes = if reply.version >= hello::PARTS { PART_BYTES } else { usize::MAX };
                cluster.report();
                tokio::select! {
                    // Whatever ends it, the next attempt tells why.
                    _ = waiting.write_to(&mut stream, part_bytes) => {}
                    _ = ended => attempt = 0,
                    () = probe(&cluster, node, shown) => {}
                }
                cluster.links.note_reached(node, None);
            }
            Err(error) => {
                attempt += 1;
                let text = error.to_string();
                let is_usual = matches!(error, HelloError::Io(_) | HelloError::TimedOut);
                if text != told && !is_usual {
                    tracing::error!(node = name, "another node cannot be spoken with: {text}");
                } else if text != told {
                    let at = cluster.links.addresses(node).join(" ");
                    tracing::info!(node = name, at, "another node cannot be reached yet: {text}");
                }
                told = text;
            }
        }
        tokio::time::sleep(RETRY).await;
    }
    cluster.refusals.lock().remove(&node);
}

/// Tries again and again whether a node that is reached takes another connection. Ends for one that does not, and is no node any more by what it has shown.
async fn probe(cluster: &Cluster, node: u16, mut shown: Shown) {
    let mut has_connected = true;
    // To close this one in order is to say that all clients of this node are gone: not while the other has only renewed its certificate.
    while has_connected || cluster.detector.lock().process_of(node).is_some() || !shown.is_disowned(cluster) {
        cluster.links.note_probe(node, has_connected);
        // With the beats, so that an idle node is not woken for it.
        cluster.clock.next_multiple(if has_connected { TRYING } else { RETRY }).await;
        if let Some(address) = cluster.links.was_at(node) {
            has_connected = match dialing::connect_to(&[address], TRYING).await {
                Ok(socket) => are_certificates_taken(cluster, node, socket).await,
                Err(_) => false,
            };
        }
    }
}

/// Certificates end and are replaced while a connection lasts. A secret stays as it is until a process ends, and its connections with it.
/// The node at which something has changed knows that first, and tries; its handshakes that fail make the other one try too.
async fn are_certificates_taken(cluster: &Cluster, node: u16, socket: TcpStream) -> bool {
    // Before the keys are loaded: the doubt of newer ones is not to be used up with these.
    let is_due = cluster.links.begin_probe(node, cluster.now_ms());
    let keys = cluster.keys.load_full();
    if keys.certificate.is_none() || (!is_due && keys.fault().is_none()) {
        return true;
    }
    prepare(&socket);
    let Some(why) = hello::try_certificates(&keys, socket).await.map(|error| error.to_string()) else {
        cluster.refusals.lock().remove(&node);
        return true;
    };
    if cluster.refusals.lock().insert(node, why.clone()).is_none() {
        tracing::error!(node = cluster.links.name_of(node), "another node takes no new connections: {why}");
    }
    false
}

/// Where a node was reached last, if its name cannot be looked up: name servers fail when networks do.
async fn in_place_of(cluster: &Cluster, node: u16, name: &str) -> Option<String> {
    let was_at = cluster.links.was_at(node)?;
    dialing::look_up(name, QUICK_LOOKUP).await.is_err().then(|| was_at.to_string())
}

/// The connection for frames.
async fn reopen(cluster: &Cluster, node: u16, attempt: usize) -> Result<(TlsStream<TcpStream>, Reply), HelloError> {
    if let Some(name) = cluster.links.address_of(node, attempt)
        && let Some(was_at) = in_place_of(cluster, node, &name).await
        // Somebody else may have the address by now, whose refusal means nothing.
        && let Ok(opened) = open_at(cluster, node, was_at, (Purpose::Frames, None)).await
    {
        return Ok(opened);
    }
    open(cluster, node, attempt, (Purpose::Frames, None)).await
}

/// A connection to a node that lets this one in.
pub(super) async fn open(
    cluster: &Cluster,
    node: u16,
    attempt: usize,
    (purpose, guest): (Purpose, Option<Guest>),
) -> Result<(TlsStream<TcpStream>, Reply), HelloError> {
    let gone = || HelloError::Refused("the node was taken out of the cluster".to_owned());
    let address = cluster.links.address_of(node, attempt).ok_or_else(gone)?;
    open_at(cluster, node, address, (purpose, guest)).await
}

async fn open_at(
    cluster: &Cluster,
    node: u16,
    address: String,
    (purpose, guest): (Purpose, Option<Guest>),
) -> Result<(TlsStream<TcpStream>, Reply), HelloError> {
    let history =
        || matches!(purpose, Purpose::Frames | Purpose::Excerpts).then(|| cluster.history()).unwrap_or_default();
    let greeting = || Greeting::new(cluster.introduction(), purpose, guest).meant_for(node, history());
    let (stream, reply) = greet_at(cluster, &address, greeting).await?;
    // A node of an earlier release does not look at who is meant.
    if number_of(&reply.from.name) != node {
        return Err(HelloError::Refused(other_name(&address, &reply.from.name)));
    }
    joining::check_successor(&cluster.members(), &reply.from).map_err(|_| HelloError::Replaced(address))?;
    if purpose == Purpose::Claims {
        // Clients are about to speak with it, whether or not it has connected to this node. The earliest do not say their version.
        cluster.links.note_version(node, reply.version.max(hello::OLDEST));
    }
    Ok((stream, reply))
}

pub(super) fn other_name(address: &str, name: &str) -> String {
    format!("at {address} is a node with another name: {name}")
}

/// The same to whoever is at an address, with any greeting, which is made when it is said: it tells the time.
pub(super) async fn greet_at(
    cluster: &Cluster,
    address: &str,
    greeting: impl FnOnce() -> Greeting,
) -> Result<(TlsStream<TcpStream>, Reply), HelloError> {
    let (stream, mut reply) = ask_at(cluster, address, greeting).await?;
    reply.refused.take().map_or(Ok((stream, reply)), |reason| Err(HelloError::Refused(reason)))
}

/// The same, and a refusal is a reply like any other.
pub(super) async fn ask_at(
    cluster: &Cluster,
    address: &str,
    greeting: impl FnOnce() -> Greeting,
) -> Result<(TlsStream<TcpStream>, Reply), HelloError> {
    let socket = dialing::connect(address, WRITE_TIMEOUT).await?;
    prepare(&socket);
    hello::greet(&cluster.keys.load_full(), socket, &greeting()).await
}

/// The connections of clients have no beats. Without probes one whose other machine is gone would stay for ever, with all that its
/// client holds, and a firewall would forget one that is idle.
fn prepare(socket: &TcpStream) {
    // A socket that takes none of this is closed, which its first read tells.
    let _ = socket.set_nodelay(true);
    let _ = sockopt::set_tcp_keepidle(socket, PROBE_AFTER)
        .and_then(|()| sockopt::set_tcp_keepintvl(socket, PROBE_EVERY))
        .and_then(|()| sockopt::set_tcp_keepcnt(socket, PROBES))
        .and_then(|()| sockopt::set_socket_keepalive(socket, true));
}

const SILENT: &str = "a connection to cluster.listen has not said in time which node it is of";
const CROWDED: &str = "so many connections to cluster.listen have not said which node they are of that the oldest are closed: \
    let nodes alone reach that port";

pub(super) async fn accept(cluster: Arc<Cluster>, listener: TcpListener) {
    let mut strangers = Strangers::new(Descriptors::of_process());
    // Strangers are not to use up the room for what is told of those who know the secret.
    let (told, of_nodes) = (Arc::new(Told::default()), Arc::new(Told::default()));
    loop {
        let Ok((socket, address)) = listener.accept().await else {
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let mut place = strangers.admit(address.ip(), socket.as_raw_fd()).await;
        let (cluster, told, of_nodes) = (Arc::clone(&cluster), Arc::clone(&told), Arc::clone(&of_nodes));
        tokio::spawn(async move {
            prepare(&socket);
            let keys = cluster.keys.load_full();
            let heard = tokio::select! {
                heard = hello::listen(&keys, socket) => heard,
                () = place.is_taken() => return told.warn_of(address, CROWDED, cluster.now_ms()),
            };
            match heard {
                Ok((stream, greeting)) => {
                    place.note_node();
                    serve(&cluster, stream, greeting, &of_nodes).await;
                }
                Err(HelloError::Io(_)) => {}
                Err(HelloError::TimedOut) => told.warn_of(address, SILENT, cluster.now_ms()),
                Err(error) => {
                    if matches!(error, HelloError::Certificate(_)) {
                        cluster.links.doubt_certificates();
                    }
                    if told.is_news(format!("{} {error}", address.ip()), cluster.now_ms()) {
                        tracing::error!(%address, "a connection from another node was refused: {error}");
                    }
                }
            }
        });
    }
}

/// Refusals that are in the log, and since when: who is refused tries again five times a second.
#[derive(Default)]
struct Told(Mutex<BTreeMap<String, u64>>);

impl Told {
    fn is_news(&self, text: String, now_ms: u64) -> bool {
        let mut told = self.0.lock();
        told.retain(|_, since_ms| now_ms < *since_ms + TELL_AGAIN_MS);
        told.len() < TOLD_MAX && !told.contains_key(&text) && told.insert(text, now_ms).is_none()
    }

    /// One text for all addresses: they are not to take the room of refusals.
    fn warn_of(&self, address: SocketAddr, text: &str, now_ms: u64) {
        if self.is_news(text.to_owned(), now_ms) {
            tracing::warn!(%address, "{text}");
        }
    }
}

/// Lets a node in, or tells it why not.
async fn serve(cluster: &Arc<Cluster>, mut stream: Stream, greeting: Greeting, told: &Told) {
    let mut refused = cluster.judge(&greeting).err();
    if refused.is_none() && greeting.purpose == Purpose::Order && greeting.from.is_empty {
        refused = call_back(&greeting.from).await.err();
    }
    let reply =
        Reply { refused, version: greeting.version(), from: cluster.introduction(), others: cluster.links.places() };
    if hello::answer(&mut stream, &reply).await.is_err() {
        return;
    }
    if let Some(reason) = reply.refused {
        if greeting.purpose == Purpose::Frames
            && told.is_news(format!("{} {reason}", greeting.from.name), cluster.now_ms())
        {
            tracing::warn!(node = greeting.from.name, "another node was refused: {reason}");
        }
        return;
    }
    match greeting.purpose {
        Purpose::Frames => listen(cluster, &greeting, stream).await,
        Purpose::Claims => {
            // Its clients are about to come, whether or not its beats do.
            cluster.links.note_version(number_of(&greeting.from.name), greeting.version());
            cluster.take_claims(number_of(&greeting.from.name), stream).await;
        }
        Purpose::Excerpts => excerpts::give(cluster, stream).await,
        purpose => {
            let is_of_api = matches!(purpose, Purpose::Http | Purpose::Local | Purpose::Definitions);
            let _entered = if is_of_api { &cluster.http } else { &cluster.others }.enter();
            let Ok(stream) = stream.moved() else { return };
            if let Purpose::Trunk { serial, is_new } = purpose {
                cluster.trunks.accept(cluster, &greeting, (serial, is_new), stream);
            } else if purpose == Purpose::Order {
                tokio::spawn(orders::obey(Arc::clone(cluster), stream));
            } else if let Ok(house) = cluster.house_for(greeting.guest.as_ref()) {
                house.admit(cluster, (purpose, greeting.guest), (&greeting.from.name, greeting.from.process), stream);
            }
        }
    }
}

/// Whether a node can be reached that asks if it could join. It is about to give up its data for that.
async fn call_back(Introduction { name, address, .. }: &Introduction) -> Result<(), String> {
    let why = match tokio::time::timeout(CALLING_BACK, dialing::connect(address, CALLING_BACK)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!(
        "from there {name} cannot be reached at {address}, which follows from its cluster.listen and node.name: {why}"
    ))
}

/// Reads what another node sends.
async fn listen(cluster: &Arc<Cluster>, greeting: &Greeting, stream: Stream) {
    let (other, node) = (&greeting.from, number_of(&greeting.from.name));
    cluster.meet(&other.name, &other.address);
    cluster.links.turn_to(node, other.process);
    cluster.links.note_version(node, greeting.version());
    meet_time(cluster, other);
    cluster.forget_report(node);
    let mut shown = Shown::on(&stream);
    let serial = cluster.guests.connected(node, other.process);
    let changes = cluster.detector.lock().connected(node, other.process, cluster.now_ms());
    changes.into_iter().for_each(|change| cluster.tell(change));
    let mut incoming = Incoming::new(BufReader::with_capacity(BUFFER, stream), cluster.links.counter_of(node));
    let (mut is_closed, mut astray) = (false, 0);
    let (mut by_now, mut heeded) = (other.clone(), None);
    while let Ok((kind, body)) =
        incoming.next().await.inspect_err(|error| is_closed = error.kind() == ErrorKind::UnexpectedEof)
    {
        match kind {
            // Groups speak to the other one. If this one lives, it connects again.
            _ if cluster.detector.lock().is_replaced(node, other.process) => break,
            _ if shown.is_disowned(cluster) => break,
            BEAT if astray > ASTRAY_BEATS => {
                tracing::error!(
                    node = other.name,
                    "two processes have the name of this node: one is a copy, and is to be stopped"
                );
                break;
            }
            BEAT => {
                let Some(beat) = Beat::read(&body) else { break };
                astray = if cluster.links.reaches_other(node, other.process) { astray + 1 } else { 0 };
                by_now.has_leader = beat.status.leader != 0;
                hear_beat(cluster, node, beat);
            }
            GROUPS => {
                heeded = heeded.or_else(|| cluster.heed(&by_now));
                if heeded.is_some() {
                    cluster.journal.tell(Letter::Frame(body));
                }
            }
            LOST => {
                let clients = body.as_chunks().0.iter().map(|client| ConnectionId(u64::from_le_bytes(*client)));
                cluster.clients.note_lost(other.process, clients);
            }
            CLOSED => hear_closed(cluster, &other.name, &body),
            REPORT => {
                if hear_report(cluster, greeting, &body).is_break() {
                    break;
                }
            }
            SAMPLES => cluster.hear_samples(node, body),
            kind => tracing::debug!(kind, "a frame of a later version"),
        }
    }
    cluster.detector.lock().disconnected(node, other.process);
    // A process that ends closes this connection in order, having nothing unread on it. A reset may be that of a firewall, which
    // refuses new connections as well: whoever is behind it may still lead, and is not to be taken for gone before it knows that.
    if !is_closed {
        return;
    }
    cluster.guests.closed(node, serial);
    // Where another process of that node was reached says nothing of this one.
    let was_at =
        in_place_of(cluster, node, &other.address).await.filter(|_| cluster.links.was_last(node, other.process));
    if is_refused(was_at.as_ref().unwrap_or(&other.address)).await
        && let Some(change) = cluster.detector.lock().ended(node, other.process)
    {
        tracing::warn!(node = other.name, "another node has ended");
        cluster.tell(change);
    }
}

/// Another process may have another time than the one before.
fn meet_time(cluster: &Cluster, other: &Introduction) {
    cluster.links.note_time(number_of(&other.name), None);
    if let Some(seconds) = other.clock_ahead(cluster.now_ms()) {
        tracing::warn!(
            node = other.name,
            seconds_ahead = seconds,
            "the clock of another node differs: messages expire so much earlier or later when the lead passes between the two"
        );
    }
}

/// Breaks for a node that has lost its place since it connected: it connects again, and is told.
fn hear_report(cluster: &Cluster, greeting: &Greeting, body: &[u8]) -> ControlFlow<()> {
    let other = &greeting.from;
    let (node, members) = (number_of(&other.name), cluster.members());
    if cluster.check_data(greeting).is_err() {
        // It knows of this node only what that had earlier. No process has this number.
        cluster.links.turn_to(node, 0);
        return ControlFlow::Break(());
    }
    let has_data = cluster.detector.lock().has_data(node);
    if has_data && cluster.has_taken_out(node) {
        return ControlFlow::Break(());
    }
    if let Ok(report) = serde_json::from_slice::<NodeReport>(body) {
        // It may have had nothing when it greeted.
        let by_now = Introduction { cluster: members.id(), since: report.since, ..other.clone() };
        if joining::check_successor(&members, &by_now).is_err() {
            return ControlFlow::Break(());
        }
        cluster.note_report(node, report);
    }
    ControlFlow::Continue(())
}

fn hear_closed(cluster: &Cluster, node: &str, body: &[u8]) {
    match postcard::from_bytes(body) {
        Ok(closed) => cluster.clients.note_closed(closed),
        Err(error) => tracing::error!(node, %error, "a list of closed clients cannot be read"),
    }
}

fn hear_beat(cluster: &Cluster, node: u16, beat: Beat) {
    if let Some(ahead_ms) = beat.ahead_ms(cluster.now_ms()) {
        cluster.links.note_time(node, Some(ahead_ms));
        cluster.compare_with_most(ahead_ms);
    }
    cluster.links.with_sender(node, |sender| sender.hear_beat(&beat, cluster.now_ms()));
    let has_other_claims = cluster.detector.lock().hear(node, beat, cluster.now_ms());
    cluster.renew_lease();
    if has_other_claims {
        cluster.hearing.claimed.notify_one();
    }
}

/// Whether nobody listens at an address any more. Of a process that ends, the system closes connections and listeners one after the
/// other: it is asked a few times.
async fn is_refused(address: &str) -> bool {
    for _ in 0..ENDINGS {
        match tokio::time::timeout(WRITE_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            Ok(_) => tokio::time::sleep(ENDING).await,
            Err(_) => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_refusals_are_told_once_a_minute() {
        let told = Told::default();
        let news = |now_ms| (0..2 * TOLD_MAX).filter(|number| told.is_news(number.to_string(), now_ms)).count();
        assert_eq!([0, TELL_AGAIN_MS - 1, TELL_AGAIN_MS].map(news), [TOLD_MAX, 0, TOLD_MAX]);
    }
    use crate::raft::Node;

    #[test]
    fn a_name_is_not_looked_up_first_while_its_node_is_reached() {
        let (links, node) = (Links::default(), number_of("b"));
        links.add("b", "b:25672");
        let tried = || [0, 1, 2].map(|attempt| links.address_of(node, attempt).unwrap());
        links.note_reached(node, "[::1]:9".parse().ok().zip("[::1]:7".parse().ok()));
        assert_eq!(tried(), ["[::1]:7", "b:25672", "[::1]:7"]);
        links.note_reached(node, None);
        assert_eq!(tried(), ["b:25672"; 3]);
    }

    #[test]
    fn what_was_made_for_one_process_does_not_reach_the_next() {
        let (links, node) = (Links::default(), number_of("b"));
        let waiting = links.add("b", "b:25672").unwrap();
        let send = |process| links.send(Frame { to: Node(node), process, pieces: Vec::new() });
        links.begin(node, 7, &waiting);
        send(7);
        assert_eq!(waiting.sender.lock().frames(), 1);
        links.begin(node, 8, &waiting);
        send(7);
        assert_eq!(waiting.sender.lock().frames(), 0);
        send(8);
        assert_eq!(waiting.sender.lock().frames(), 1);
    }
}
