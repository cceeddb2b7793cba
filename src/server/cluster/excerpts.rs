//! Entries that are damaged on one node, from the logs of the others. Any node gives them, whether it leads or not.
//!
//! ```text
//! question: the log u64, the first index u64
//! answer:   its length u32, so many bytes
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream as Tunnel;

use crate::broker;
use crate::log::{Copies, LogId, Replicas, Stored};
use crate::raft::Members;

use super::super::signals;
use super::super::stream::Stream;
use super::hello::{self, Purpose};
use super::{BEAT, Cluster, links, number_of};

/// How long a node may take to begin with its answer. Whoever keeps the log in order waits for it.
const PATIENCE: Duration = Duration::from_secs(3);
/// Bytes of an answer for which it has a second more.
const RATE_MIN: u32 = 4 << 20;
/// A connection without a question is closed after that.
const IDLE: Duration = Duration::from_secs(10);

/// Beats for which the only voter expects a member that it cannot ask: either may have just begun, or stood still. Beats, as the time must not
/// count in which this node did not run.
const EXPECTED_BEATS: u64 = 100;

/// For how many beats each other member could not be asked.
#[derive(Default)]
pub(super) struct Unasked(Mutex<BTreeMap<u16, u64>>);

/// The other nodes, as the log needs them.
pub(super) struct Others {
    cluster: Weak<Cluster>,
    /// The connection to each that was used last: a file takes hundreds of questions.
    open: Mutex<BTreeMap<u16, Tunnel<TcpStream>>>,
}

impl Others {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::downgrade(cluster), open: Mutex::default() }
    }
}

impl fmt::Debug for Others {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the other nodes")
    }
}

impl Replicas for Others {
    fn there(&self) -> Vec<u16> {
        let Some(cluster) = self.cluster.upgrade() else { return Vec::new() };
        let mut nodes = cluster.with_excerpts();
        // If these do not help, the log judges by that: it is not to be a beat old then.
        let copies = cluster.copies(&cluster.members());
        cluster.log.set_copies(copies);
        nodes.retain(|node| matches!(copies, Copies::Away | Copies::There) || cluster.is_filled(*node));
        // The one that leads has the most to do, and has dropped first what is settled.
        let leader = cluster.leader();
        nodes.sort_by_key(|node| leader.is_some_and(|leader| leader.0 == *node));
        nodes
    }

    fn await_another(&self, asked: &[u16]) -> Option<u16> {
        let cluster = self.cluster.upgrade()?;
        loop {
            let another = self.there().into_iter().find(|node| !asked.contains(node));
            let expected = cluster.expected(&cluster.members()).into_iter().find(|node| !asked.contains(node));
            // A node that stops asks it all the same: without an answer nothing is given up.
            if another.is_some() || expected.is_none() || signals::is_to_stop() {
                return another.or(expected);
            }
            std::thread::sleep(BEAT);
        }
    }

    fn are_all(&self, nodes: &[u16]) -> bool {
        let Some(cluster) = self.cluster.upgrade() else { return false };
        let members = cluster.members();
        let counts = |node: &u16| !cluster.detector.lock().has_nothing(*node);
        members.id() != 0 && cluster.other_members(&members).filter(counts).all(|it| nodes.contains(&it))
    }

    fn predecessor(&self, entry: &Stored) -> Option<u64> {
        broker::chunk_before(entry)
    }

    fn excerpt(&self, node: u16, log: LogId, first: u64) -> Option<Bytes> {
        let (cluster, earlier) = (self.cluster.upgrade()?, self.open.lock().remove(&node));
        let (answer, answered) = mpsc::sync_channel(1);
        let runtime = cluster.runtime.clone();
        runtime.spawn(async move {
            let _ = answer.send(Box::pin(fetch(&cluster, (node, earlier), log, first)).await);
        });
        match answered.recv().ok()? {
            Ok((stream, excerpt)) => {
                self.open.lock().insert(node, stream);
                Some(excerpt)
            }
            Err(error) => {
                tracing::warn!(%error, "another node was asked for entries that are damaged here, and gave no answer");
                None
            }
        }
    }
}

impl Cluster {
    /// Whether others have what this node has, and can do without it.
    pub(super) fn copies(&self, members: &Members) -> Copies {
        let voters = members.voters().filter(|voter| self.is_whole(voter.node.0)).count();
        match members.iter().count() {
            0 | 1 => Copies::None,
            _ if members.voters().map(|voter| voter.node.0).eq([number_of(&self.own.0)]) => Copies::Dependent,
            _ if voters > members.voters().count() / 2 => Copies::There,
            _ => Copies::Away,
        }
    }

    /// Tells the log whether others have it. To be called with each beat.
    pub(super) fn look_at_copies(&self) {
        // As the log has them: the journal names no members before its first turn.
        let (members, mut there) = (self.members(), self.with_excerpts());
        there.retain(|node| self.is_filled(*node));
        let mut unasked = self.unasked.0.lock();
        let absent = self.other_members(&members).filter(|node| !there.contains(node));
        *unasked = absent.map(|node| (node, unasked.get(&node).map_or(1, |beats| beats + 1))).collect();
        drop(unasked);
        self.log.set_copies(self.copies(&members));
    }

    /// Members that can be asked, or could a moment ago, or of which nothing is known yet.
    fn expected(&self, members: &Members) -> Vec<u16> {
        let unasked = self.unasked.0.lock();
        self.other_members(members).filter(|node| unasked.get(node).is_none_or(|it| *it < EXPECTED_BEATS)).collect()
    }

    fn other_members(&self, members: &Members) -> impl Iterator<Item = u16> {
        let own = number_of(&self.own.0);
        members.iter().map(|(member, _)| member.node.0).filter(move |node| *node != own)
    }

    /// Nodes that are there, have data, and understand the question.
    fn with_excerpts(&self) -> Vec<u16> {
        let mut nodes = self.links.speaking(hello::EXCERPTS);
        nodes.retain(|node| self.detector.lock().has_data(*node));
        nodes
    }

    /// Whether a node is there and says that it has lost nothing. One that has takes no part: if this one gave up its data too, nobody might lead.
    fn is_whole(&self, node: u16) -> bool {
        let has_data = self.detector.lock().has_data(node);
        has_data && self.is_filled(node) && self.reports.lock().get(&node).is_some_and(|(report, _)| !report.is_broken)
    }

    fn is_filled(&self, node: u16) -> bool {
        self.reports.lock().get(&node).is_some_and(|(report, _)| report.since.is_some())
    }
}

/// Asks a node, by an earlier connection if that is still there.
async fn fetch(
    cluster: &Cluster,
    (node, earlier): (u16, Option<Tunnel<TcpStream>>),
    log: LogId,
    first: u64,
) -> io::Result<(Tunnel<TcpStream>, Bytes)> {
    if let Some(mut stream) = earlier {
        match ask(&mut stream, log, first).await {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => {}
            asked => return Ok((stream, asked?)),
        }
    }
    let (mut stream, reply) =
        links::open(cluster, node, 0, (Purpose::Excerpts, None)).await.map_err(io::Error::other)?;
    // Only in one cluster does an index mean one entry.
    if reply.from.cluster == 0 || reply.from.cluster != cluster.members().id() {
        return Err(io::Error::other("it does not have the data of this cluster"));
    }
    let excerpt = ask(&mut stream, log, first).await?;
    Ok((stream, excerpt))
}

async fn ask(stream: &mut Tunnel<TcpStream>, log: LogId, first: u64) -> io::Result<Bytes> {
    let asked = async {
        stream.write_all(&[log.0.to_le_bytes(), first.to_le_bytes()].concat()).await?;
        stream.flush().await?;
        stream.read_u32_le().await
    };
    let length = timeout(PATIENCE, asked).await??;
    let mut excerpt = Vec::new();
    timeout(patience_for(length), stream.take(length.into()).read_to_end(&mut excerpt)).await??;
    if excerpt.len() < length as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(excerpt.into()) }
}

fn patience_for(bytes: u32) -> Duration {
    PATIENCE + Duration::from_secs((bytes / RATE_MIN).into())
}

/// Answers the questions of another node, one at a time.
pub(super) async fn give(cluster: &Cluster, mut stream: Stream) {
    while answer(cluster, &mut stream).await.is_ok() {}
}

async fn answer(cluster: &Cluster, stream: &mut Stream) -> io::Result<()> {
    let asked = async { io::Result::Ok((LogId(stream.read_u64_le().await?), stream.read_u64_le().await?)) };
    let ((log, first), own) = (timeout(IDLE, asked).await??, cluster.log.clone());
    let excerpt = cluster.others.spawn_blocking(move || own.excerpt(log, first)).await?;
    let length = u32::try_from(excerpt.len()).map_err(io::Error::other)?;
    let written = async {
        stream.write_u32_le(length).await?;
        stream.write_all(&excerpt).await?;
        tokio::io::AsyncWriteExt::flush(stream).await
    };
    timeout(patience_for(length), written).await?
}
