//! What two nodes say before anything else, once their connection is encrypted: who they are, and what the connection is for. Each
//! says so in JSON, after its length (u32): a later version may add to it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::broker::Relay;
use crate::model::ids::{ConnectionId, Timestamp};
use crate::model::request::Incarnations;
use crate::model::stream::Address;
use crate::model::tls::TlsFacts;
use crate::raft::History;

use super::super::adjustments::Destination;
use super::super::opening::Link;
use super::super::stream::{HandshakeError, Stream, TlsStream as Accepted};
use super::keys::Keys;

/// Versions of what nodes tell each other that this one speaks: its records, its frames and this.
pub(super) const OLDEST: u32 = 2;
const NEWEST: u32 = 14;
/// The last of them, as operators are told of it.
pub(in crate::server) const PROTOCOL_VERSION: u32 = NEWEST;
/// From this one on nodes take the order to check their disks.
pub(super) const SCRUBS: u32 = 3;
/// From this one on nodes give each other entries that are damaged.
pub(super) const EXCERPTS: u32 = 5;
/// From this one on long frames come in parts.
pub(super) const PARTS: u32 = 6;
/// From this one on the link of a client is never silent for long.
pub(super) const PULSES: u32 = 7;
/// From this one on clients of the stream protocol are relayed like those of AMQP.
pub(super) const RELAYED_STREAMS: u32 = 8;
/// From this one on a node that leads imports the definitions that others are started with.
pub(super) const OFFERS: u32 = 9;
/// From this one on a node that is deposed goes on in its process, with its clients, and may lead again.
pub(super) const STEPS_DOWN: u32 = 10;
/// From this one on a node that leads takes clients that a stand-in has served, also those that it had itself before.
pub(super) const STANDS_IN: u32 = 11;
/// From this one on voters can become learners and non-voters.
pub(super) const DEMOTES: u32 = 12;
/// From this one on the clients of a node share one connection to the one that leads.
pub(super) const TRUNKS: u32 = 13;
/// From this one on what comes on that connection is acknowledged within a tick.
pub(super) const PROMPT_TRUNKS: u32 = 14;
/// Bytes of what is said here.
const LENGTH_MAX: usize = 64 * 1024;
/// From the first byte to the last.
const TIMEOUT: Duration = Duration::from_secs(3);

/// What a connection between nodes is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::server) enum Purpose {
    /// What nodes tell each other.
    Frames,
    /// What clients have, for a node that begins to lead.
    Claims,
    /// Circuits for all clients of the node that connects. Each of its trunks has a higher serial than those before.
    Trunk {
        serial: u64,
        is_new: bool,
    },
    /// A client of another node, for the one that leads: on a circuit, unless one of the two nodes is from before [`TRUNKS`].
    #[serde(rename = "Amqp")]
    Relay,
    Http,
    /// A client of another node's Unix socket.
    Local,
    /// The bytes of a client of the stream protocol, where one of the two nodes is from before [`RELAYED_STREAMS`].
    Stream,
    /// What operators want of the node that is connected to.
    Order,
    /// Entries that are damaged on the node that connects.
    Excerpts,
    /// What `definitions.load` names on the node that connects.
    Definitions,
}

/// A node as it introduces itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) name: String,
    /// Where others reach it.
    pub(super) address: String,
    /// Of this start of the node alone.
    pub(super) process: u64,
    /// What its data belong to; 0 when it has none.
    pub(super) cluster: u64,
    /// Whether it knows of a cluster at all.
    pub(super) is_empty: bool,
    /// Milliseconds since the epoch, by its clock.
    #[serde(default)]
    pub(super) time_ms: Option<u64>,
    /// It leads, or follows a node that does.
    #[serde(default)]
    pub(super) has_leader: bool,
    /// If it is about to go on alone: whether it has lost nothing, and the term and index of the last entry of its log.
    #[serde(default)]
    pub(super) forced_at: Option<(bool, u64, u64)>,
    /// That term and index in any case, if it has lost nothing.
    #[serde(default)]
    pub(super) whole_at: Option<(u64, u64)>,
    /// The proposal that took it in: what tells it from others that had its name.
    #[serde(default)]
    pub(super) since: Option<u64>,
    /// If its log knows of no cluster: which one it waits for.
    #[serde(default)]
    pub(super) joins: Option<Destination>,
}

impl Introduction {
    /// The cluster that it belongs to, or waits for; 0 if any will do.
    pub(super) fn bound_for(&self) -> u64 {
        self.joins.as_ref().map_or(self.cluster, |destination| destination.cluster)
    }

    /// Seconds that its clock is ahead, or behind, if that is more than a greeting may take.
    pub(super) fn clock_ahead(&self, now_ms: u64) -> Option<i64> {
        let ahead_ms = self.time_ms?.wrapping_sub(now_ms).cast_signed();
        (Duration::from_millis(ahead_ms.unsigned_abs()) > TIMEOUT).then_some(ahead_ms / 1000)
    }
}

/// A client that another node passes on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::server) struct Guest {
    /// Where it comes from, and where it connected to.
    pub(in crate::server) peer: SocketAddr,
    pub(in crate::server) local: SocketAddr,
    /// None without TLS.
    pub(in crate::server) tls: Option<TlsFacts>,
    /// The number of the connection.
    pub(in crate::server) connection: u64,
    /// When it came, by the clock of its node.
    #[serde(default)]
    pub(in crate::server) connected_at: Option<Timestamp>,
    /// What chance is to be for it, whoever leads.
    pub(in crate::server) seed: u64,
    /// It goes on after another node has led.
    pub(in crate::server) resumes: bool,
    /// Its node takes referrals of readers of streams. Those of earlier releases do not.
    #[serde(default)]
    pub(in crate::server) has_replica: bool,
    /// Likewise [`Relay::sends_receipts`].
    #[serde(default)]
    pub(in crate::server) sends_receipts: bool,
    /// Likewise: it returns credit for direct replies.
    #[serde(default)]
    pub(in crate::server) credits_replies: bool,
    /// Likewise [`Relay::incarnations`].
    #[serde(default)]
    pub(in crate::server) incarnations: Option<Incarnations>,
    /// Of a client of the stream protocol, and of no other: the address that it is told of its node.
    #[serde(default)]
    pub(in crate::server) advertised: Option<Address>,
    /// The process that its node has moved its clients to, if it matters: no other one is to let it in.
    #[serde(default)]
    pub(in crate::server) leader: Option<u64>,
    /// Likewise the term: each one has another broker.
    #[serde(default)]
    pub(in crate::server) term: Option<u64>,
    /// It is not to be let in: its node only says that its link is lost. Nodes of earlier releases take that for an attempt in vain.
    #[serde(default)]
    pub(in crate::server) is_lost: bool,
    /// It comes from a stand-in, or needed no leader when its link broke: what this broker may still have of it from the time before is over.
    #[serde(default)]
    pub(in crate::server) has_left: bool,
}

impl Guest {
    /// A client that has just connected, and for which its node does no more than pass on bytes.
    pub(super) fn new(link: &Link, connection: ConnectionId) -> Self {
        Self {
            peer: link.peer,
            local: link.local,
            tls: link.tls.as_deref().cloned(),
            connection: connection.0,
            connected_at: None,
            seed: 0,
            resumes: false,
            has_replica: false,
            sends_receipts: false,
            credits_replies: false,
            incarnations: None,
            advertised: None,
            leader: None,
            term: None,
            is_lost: false,
            has_left: false,
        }
    }

    pub(in crate::server) fn relay(&self) -> Relay {
        Relay { has_replica: self.has_replica, sends_receipts: self.sends_receipts, incarnations: self.incarnations }
    }
}

/// What the node says that connects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Greeting {
    oldest: u32,
    newest: u32,
    pub(super) purpose: Purpose,
    pub(super) from: Introduction,
    pub(super) guest: Option<Guest>,
    /// The number of the node that is meant, if that is known: its address may be that of another one by now.
    #[serde(default)]
    pub(super) to: Option<u16>,
    /// Of its log, where the connection is about that.
    #[serde(default)]
    pub(super) history: History,
}

/// What the other one answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reply {
    /// Why the connection is closed, if it is.
    pub(super) refused: Option<String>,
    /// The newest version that both speak; 0 from a node that does not say.
    #[serde(default)]
    pub(super) version: u32,
    pub(super) from: Introduction,
    /// The nodes it knows, and where they are reached.
    pub(super) others: Vec<(String, String)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("no answer in time")]
    TimedOut,
    #[error("its cluster.secret is not that of this node")]
    Secret,
    #[error("the certificate of one of the two nodes does not do for the cluster.ca_file of the other: {0}")]
    Certificate(String),
    #[error("it is no node of a cluster: {0}")]
    Foreign(String),
    #[error("it is no node of a cluster, or one that has a cluster.{theirs} in place of a cluster.{ours}")]
    OtherKind { ours: &'static str, theirs: &'static str },
    #[error("another node has taken the place of the one that answers at {0}")]
    Replaced(String),
    #[error("{0}")]
    Refused(String),
}

impl Greeting {
    pub(super) fn new(from: Introduction, purpose: Purpose, guest: Option<Guest>) -> Self {
        Self { oldest: OLDEST, newest: NEWEST, purpose, from, guest, to: None, history: History::default() }
    }

    pub(super) fn meant_for(self, node: u16, history: History) -> Self {
        Self { to: Some(node), history, ..self }
    }

    /// The newest version that both may speak.
    pub(super) fn version(&self) -> u32 {
        self.newest.min(NEWEST)
    }

    /// Whether both speak one version.
    ///
    /// # Errors
    ///
    /// Which ones they speak.
    pub(super) fn check_version(&self) -> Result<(), String> {
        if self.oldest <= NEWEST && OLDEST <= self.newest {
            return Ok(());
        }
        let Self { oldest, newest, from, .. } = self;
        let side = if *oldest > NEWEST { "later" } else { "earlier" };
        Err(format!(
            "{} is of a much {side} release: it speaks versions {oldest} to {newest} of what nodes tell each other, and the other \
             node {OLDEST} to {NEWEST}; update all nodes to a release in between first",
            from.name
        ))
    }
}

/// Says hello on a connection that this node has opened. The reply may be a refusal.
pub(super) async fn greet(
    keys: &Keys,
    socket: TcpStream,
    greeting: &Greeting,
) -> Result<(TlsStream<TcpStream>, Reply), HelloError> {
    in_time(async {
        let mut stream = shake_hands(keys, socket).await?;
        say(&mut stream, greeting).await?;
        // That the other side does not take this one's certificate comes after the handshake.
        let reply: Reply = match hear(&mut stream).await {
            Err(HelloError::Io(error)) => Err(failure(keys, error)),
            heard => heard,
        }?;
        Ok((stream, reply))
    })
    .await
}

/// Why two nodes do not take each other's certificates, if that is so. Nothing is said on the connection, so nothing comes of it there.
pub(super) async fn try_certificates(keys: &Keys, socket: TcpStream) -> Option<HelloError> {
    let tried = in_time(async {
        let mut stream = shake_hands(keys, socket).await?;
        // The other side may have closed it already, and its reason is still to be read.
        let _ = stream.shutdown().await;
        stream.read_u8().await.map_err(|error| failure(keys, error))
    });
    tried.await.err().filter(|error| matches!(error, HelloError::Certificate(_)))
}

async fn shake_hands(keys: &Keys, socket: TcpStream) -> Result<TlsStream<TcpStream>, HelloError> {
    let name = "node".try_into().expect("it is a name");
    TlsConnector::from(Arc::clone(&keys.client)).connect(name, socket).await.map_err(|error| failure(keys, error))
}

fn failure(keys: &Keys, error: io::Error) -> HelloError {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => keys.refusal(inner),
        None => HelloError::Io(error),
    }
}

/// Reads what another node says on a connection that it has opened.
pub(super) async fn listen(keys: &Keys, socket: TcpStream) -> Result<(Stream, Greeting), HelloError> {
    in_time(async {
        let accepted = Accepted::accept(socket, Arc::clone(&keys.server)).await;
        let mut stream = Stream::Tls(accepted.map_err(|error| match error {
            HandshakeError::Refused(inner) => keys.refusal(&inner),
            HandshakeError::Closed => HelloError::Io(io::ErrorKind::UnexpectedEof.into()),
            HandshakeError::Socket(error) => HelloError::Io(error),
            other => HelloError::Foreign(other.to_string()),
        })?);
        let greeting = hear(&mut stream).await?;
        Ok((stream, greeting))
    })
    .await
}

/// Answers it.
pub(super) async fn answer(stream: &mut Stream, reply: &Reply) -> Result<(), HelloError> {
    in_time(say(stream, reply)).await
}

pub(super) async fn say(stream: &mut (impl AsyncWrite + Unpin), what: &impl Serialize) -> Result<(), HelloError> {
    let text = serde_json::to_vec(what).map_err(io::Error::from)?;
    let length = u32::try_from(text.len()).unwrap_or(u32::MAX);
    stream.write_all(&[&length.to_le_bytes(), text.as_slice()].concat()).await?;
    stream.flush().await?;
    Ok(())
}

/// Reads what the other one says, in so many bytes at most.
pub(super) async fn hear_of<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    length_max: usize,
) -> Result<T, HelloError> {
    let length = stream.read_u32_le().await? as usize;
    if length > length_max {
        return Err(HelloError::Foreign("it says too much".to_owned()));
    }
    let mut text = vec![0; length];
    stream.read_exact(&mut text).await?;
    serde_json::from_slice(&text).map_err(|error| HelloError::Foreign(error.to_string()))
}

pub(super) async fn hear<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> Result<T, HelloError> {
    hear_of(stream, LENGTH_MAX).await
}

async fn in_time<T>(hello: impl Future<Output = Result<T, HelloError>>) -> Result<T, HelloError> {
    tokio::time::timeout(TIMEOUT, hello).await.unwrap_or(Err(HelloError::TimedOut))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn from(name: &str) -> Introduction {
        Introduction {
            name: name.into(),
            address: format!("{name}:1"),
            process: 7,
            cluster: 0,
            is_empty: true,
            time_ms: Some(100_000),
            has_leader: false,
            forced_at: None,
            whole_at: None,
            since: None,
            joins: None,
        }
    }

    async fn meet(one: &[u8], other: &[u8]) -> (Result<Reply, HelloError>, Result<Greeting, HelloError>) {
        let (one, other) = (Keys::new(one, None).unwrap(), Keys::new(other, None).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let greeting = async {
            let socket = TcpStream::connect(address).await.unwrap();
            let greeting = Greeting::new(from("a"), Purpose::Http, None);
            Box::pin(greet(&one, socket, &greeting)).await.map(|(_, reply)| reply)
        };
        let answering = async {
            let (mut stream, greeting) = Box::pin(listen(&other, listener.accept().await.unwrap().0)).await?;
            let reply = Reply { refused: None, version: greeting.version(), from: from("b"), others: Vec::new() };
            answer(&mut stream, &reply).await?;
            Ok(greeting)
        };
        tokio::join!(greeting, answering)
    }

    #[tokio::test]
    async fn nodes_with_one_secret_know_each_other() {
        let (greeted, answered) = meet(b"s", b"s").await;
        assert_eq!(greeted.unwrap().from, from("b"));
        assert_eq!(answered.unwrap(), Greeting::new(from("a"), Purpose::Http, None));
    }

    #[tokio::test]
    async fn both_hear_that_their_secrets_differ() {
        let (greeted, answered) = meet(b"s", b"other").await;
        assert!(
            matches!((&greeted, &answered), (Err(HelloError::Secret), Err(HelloError::Secret))),
            "{greeted:?} {answered:?}"
        );
    }

    #[test]
    fn clocks_that_differ_are_told() {
        let ahead = [40_000, 100_000, 102_000, 160_000].map(|now_ms| from("a").clock_ahead(now_ms));
        assert_eq!(ahead, [Some(60), None, None, Some(-60)]);
    }

    #[test]
    fn versions_overlap_or_are_told() {
        let greeting = |oldest, newest| Greeting { oldest, newest, ..Greeting::new(from("a"), Purpose::Http, None) };
        assert_eq!(greeting(OLDEST, NEWEST + 1).check_version(), Ok(()));
        assert!(
            greeting(100, 101).check_version().unwrap_err().contains("later release: it speaks versions 100 to 101")
        );
    }
}
