//! Trunks: one connection from this node to one that leads, with a circuit for each client. So a client costs no handshake, file or port between
//! nodes, however many come at once. A trunk outlives its connection: when that is reset or falls silent, the client's node makes another,
//! and nothing on a circuit is lost or comes twice.
//!
//! ```text
//! clients ⇄ pipes ⇄ circuits ⇄ resend ══ TLS ══ resend ⇄ circuits ⇄ pipes ⇄ their tasks in the broker
//! ```
//!
//! It is between two processes, whichever brokers those have. Each circuit begins with the greeting that a connection would, and is judged alike.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::time::{Interval, MissedTickBehavior};

use crate::raft::{Node, TICK_MS, Window};
use crate::relay::{BadFrame, Resend};

use super::super::connection::{FLOOD, let_others_run};
use super::super::pipe::Pipe;
use super::super::stream::Stream;
use super::circuits::Circuits;
use super::hello::{self, Greeting, Guest, HelloError, Purpose};
use super::keys::Shown;
use super::{Cluster, links, number_of};

/// So often each end says something at least. Silence is counted in these, so a process that has stood still blames nobody else.
const BEAT: Duration = Duration::from_secs(1);
/// Beats of silence after which a connection is given up, and after which the trunk is.
const CONNECTION_BEATS: u32 = 5;
const TRUNK_BEATS: u32 = 20;
/// Beats in which no segment arrives, after which it is given up as well. A way that loses large packets carries greetings, and is never silent.
const STUCK_BEATS: u32 = TRUNK_BEATS + 2;
/// Between two attempts to connect.
const RETRY: Duration = Duration::from_millis(200);
/// Circuits that wait until their trunk takes them; further ones wait for a place.
const OPENING_MAX: usize = 1024;
/// Reads, or segments written, after which other tasks run.
const STEPS_MAX: usize = 8;
/// Bytes that the system holds and has not sent yet, about: a circuit that has little to say waits behind them.
const UNSENT_MAX: u32 = 128 * 1024;

/// A node, and a process of it.
type Party = (u16, u64);

/// All of this node, by whom they are with.
#[derive(Default)]
pub(super) struct Trunks {
    /// For the clients of this node: where their pipes go.
    opened: Mutex<BTreeMap<Party, mpsc::Sender<Pipe>>>,
    serials: AtomicU64,
    accepted: Mutex<BTreeMap<Party, Accepted>>,
}

/// One for the clients of another node.
struct Accepted {
    serial: u64,
    connections: mpsc::Sender<Connection>,
}

/// One for a trunk, and the version that the other end speaks.
type Connection = (Stream, u32);

/// One end of a trunk.
struct End {
    cluster: Arc<Cluster>,
    other: Party,
    resend: Resend,
    circuits: Circuits,
    /// Those to be opened. Nobody sends any at the end that has accepted the trunk.
    pipes: mpsc::Receiver<Pipe>,
    /// It has had a connection.
    has_begun: bool,
    /// For a slow way, if the other end acknowledges soon enough to tell one. It holds only while the way is short.
    window: Option<Window>,
    short_for_ms: u64,
    /// While something is to be acknowledged, by either end.
    ticks: Interval,
    beats: Interval,
    silent_beats: u32,
    /// The oldest segment that is on its way, and for how many beats it has been that.
    stuck: Option<(u64, u32)>,
}

/// Why a trunk is over.
#[derive(Debug, thiserror::Error)]
enum Over {
    #[error("its process has ended")]
    Ended,
    #[error("nothing has come for {TRUNK_BEATS} s")]
    Silence,
    #[error("nothing that was sent has arrived for {STUCK_BEATS} s: are large packets lost?")]
    Stuck,
    #[error("{0}")]
    Refused(HelloError),
    #[error("that node has given it up")]
    Replaced,
    #[error(transparent)]
    Garbled(#[from] BadFrame),
}

/// A link for a client to a process that lets it in. It takes as long as the trunk to that one has no connection.
///
/// # Errors
///
/// The client is refused, or the trunk is over.
pub(super) async fn open_circuit(cluster: &Arc<Cluster>, other: Party, guest: Guest) -> Result<Stream, HelloError> {
    let (near, far) = Pipe::pair();
    cluster.trunks.to(cluster, other).send(far).await.map_err(|_| io::Error::from(io::ErrorKind::ConnectionReset))?;
    let mut stream = Stream::Circuit(near);
    hello::say(&mut stream, &Greeting::new(cluster.introduction(), Purpose::Relay, Some(guest))).await?;
    let refusal: Option<String> = hello::hear(&mut stream).await?;
    refusal.map_or(Ok(stream), |why| Err(HelloError::Refused(why)))
}

/// The other end of that.
async fn accept_circuit(cluster: Arc<Cluster>, mut stream: Stream) {
    let Ok(greeting) = hello::hear::<Greeting>(&mut stream).await else { return };
    let refusal = cluster.judge(&greeting).err();
    if hello::say(&mut stream, &refusal).await.is_ok()
        && refusal.is_none()
        && let Ok(house) = cluster.house_for(greeting.guest.as_ref())
    {
        house.admit(&cluster, (Purpose::Relay, greeting.guest), (&greeting.from.name, greeting.from.process), stream);
    }
}

impl Trunks {
    /// The one to a process; a new one if there is none.
    fn to(&self, cluster: &Arc<Cluster>, other: Party) -> mpsc::Sender<Pipe> {
        let mut opened = self.opened.lock();
        opened.retain(|_, pipes| !pipes.is_closed());
        let open = || {
            let (end, pipes) = End::new(cluster, other);
            cluster.others.spawn(end.keep_connected(self.serials.fetch_add(1, Ordering::Relaxed)));
            pipes
        };
        opened.entry(other).or_insert_with(open).clone()
    }

    /// Whether a connection is for a trunk that is there, or for one that may begin.
    ///
    /// # Errors
    ///
    /// What the other node is told.
    pub(super) fn check(&self, other: Party, serial: u64, is_new: bool) -> Result<(), String> {
        let is_taken = match self.accepted.lock().get(&other) {
            Some(known) if known.serial == serial => !known.connections.is_closed(),
            known => is_new && known.is_none_or(|known| known.serial < serial),
        };
        if is_taken { Ok(()) } else { Err(Over::Replaced.to_string()) }
    }

    /// Takes such a connection. A new trunk ends the one before it.
    pub(super) fn accept(
        &self,
        cluster: &Arc<Cluster>,
        greeting: &Greeting,
        (serial, is_new): (u64, bool),
        stream: Stream,
    ) {
        let other = (number_of(&greeting.from.name), greeting.from.process);
        let mut accepted = self.accepted.lock();
        if is_new && accepted.get(&other).is_none_or(|known| known.serial < serial) {
            // Of each node the last one stays known when it is over: a connection for it may be late.
            accepted.retain(|(node, _), known| *node != other.0 || !known.connections.is_closed());
            let (connections, coming) = mpsc::channel(1);
            accepted.insert(other, Accepted { serial, connections });
            cluster.others.spawn(End::new(cluster, other).0.take_connections(coming));
        }
        if let Some(known) = accepted.get(&other).filter(|known| known.serial == serial) {
            // If one waits already this one is closed, and the other node connects again.
            let _ = known.connections.try_send((stream, greeting.version()));
        }
    }
}

impl End {
    fn new(cluster: &Arc<Cluster>, other: Party) -> (Box<Self>, mpsc::Sender<Pipe>) {
        let (opening, pipes) = mpsc::channel(OPENING_MAX);
        let _entered = cluster.others.enter();
        let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
        let mut beats = tokio::time::interval_at(tokio::time::Instant::now() + BEAT, BEAT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (cluster, resend, circuits) = (Arc::clone(cluster), Resend::default(), Circuits::default());
        (
            Box::new(Self {
                cluster,
                other,
                resend,
                circuits,
                pipes,
                has_begun: false,
                window: None,
                short_for_ms: 0,
                ticks,
                beats,
                silent_beats: 0,
                stuck: None,
            }),
            opening,
        )
    }

    /// The life of the end that connects.
    async fn keep_connected(mut self: Box<Self>, serial: u64) {
        let (cluster, other) = (Arc::clone(&self.cluster), self.other);
        let mut pause = Duration::ZERO;
        let over = loop {
            let is_new = !self.has_begun;
            let connecting = Box::pin(connect(&cluster, other, Purpose::Trunk { serial, is_new }, pause));
            let carried = match self.await_connection(connecting).await {
                Ok(connection) => self.carry(connection).await,
                Err(over) => break over,
            };
            if let Err(over) = carried {
                break over;
            }
            // Whatever ends each connection at once is not to keep a processor busy.
            pause = if is_new { Duration::ZERO } else { RETRY };
        };
        if !self.has_begun {
            // Another process may lead there by now.
            cluster.clients.doubt();
        }
        self.end(&over);
    }

    /// The life of the end that is connected to.
    async fn take_connections(mut self: Box<Self>, mut coming: mpsc::Receiver<Connection>) {
        let mut next = coming.recv().await.ok_or(Over::Replaced);
        let over = loop {
            let connection = match next {
                Ok(connection) => connection,
                Err(over) => break over,
            };
            next = tokio::select! {
                carried = self.carry(connection) => match carried {
                    Ok(()) => self.await_connection(async { coming.recv().await.ok_or(Over::Replaced) }).await,
                    Err(over) => Err(over),
                },
                // The other node has found out first.
                connection = coming.recv() => connection.ok_or(Over::Replaced),
            };
        };
        self.end(&over);
    }

    fn end(self: Box<Self>, over: &Over) {
        // The end of a process ends its connections in order, and what its clients held is for others at once.
        if !matches!(over, Over::Ended) {
            if !self.circuits.is_empty() {
                let node = self.cluster.name_of(Node(self.other.0));
                tracing::warn!(node, "the connection for clients between this node and another is given up: {over}");
            }
            self.circuits.reset();
        }
    }

    /// Waits for the next connection, as long as there may be one.
    async fn await_connection(
        &mut self,
        next: impl Future<Output = Result<Connection, Over>>,
    ) -> Result<Connection, Over> {
        self.circuits.set_reachable(false);
        let mut next = pin!(next);
        while self.silent_beats < TRUNK_BEATS {
            tokio::select! {
                connection = &mut next => return connection,
                // Before the first connection this may be of an earlier process, and that is no reason not to try.
                () = self.cluster.guests.ended(self.other.0, self.other.1), if self.has_begun => return Err(Over::Ended),
                _ = self.beats.tick() => self.count_beat()?,
            }
        }
        Err(Over::Silence)
    }

    fn count_beat(&mut self) -> Result<(), Over> {
        self.silent_beats += 1;
        let beats = |segment| self.stuck.filter(|(before, _)| *before == segment).map_or(0, |(_, beats)| beats + 1);
        self.stuck = self.resend.unacknowledged().map(|segment| (segment, beats(segment)));
        if self.stuck.is_some_and(|(_, beats)| beats >= STUCK_BEATS) { Err(Over::Stuck) } else { Ok(()) }
    }

    /// Has the circuits use a connection until that fails.
    async fn carry(&mut self, (mut stream, version): Connection) -> Result<(), Over> {
        if version >= hello::PROMPT_TRUNKS {
            self.window.get_or_insert_with(Window::without_beats);
        }
        self.look_at_way();
        // A socket that does not take this is closed, which its first read tells.
        let _ = stream.socket().map(|socket| SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_MAX));
        self.resend.begin_connection();
        if std::mem::replace(&mut self.has_begun, true) {
            let node = self.cluster.name_of(Node(self.other.0));
            tracing::info!(node, "the connection for clients between this node and another was replaced: they go on");
        }
        self.circuits.set_reachable(true);
        let (stirred, mut patience) = (self.circuits.stirred(), self.silent_beats + CONNECTION_BEATS);
        let mut shown = Shown::on(&stream);
        loop {
            let Ok(has_more) = self.write(&mut stream) else {
                // What has come before the end is not sent again if it is the end of the process.
                while self.read(&mut stream)?.is_some_and(|length| length > 0) {}
                return Ok(());
            };
            let is_writing = !self.resend.output().is_empty() || stream.wants_write();
            let interest = if is_writing { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
            let is_ticking = self.resend.owes_word() || self.window.as_ref().is_some_and(Window::is_awaiting);
            tokio::select! {
                biased;
                _ = self.ticks.tick(), if is_ticking => self.tick(),
                _ = self.beats.tick() => {
                    self.count_beat()?;
                    if shown.is_disowned(&self.cluster) {
                        return Ok(());
                    }
                    self.resend.beat();
                    self.look_at_way();
                }
                Some(pipe) = self.pipes.recv() => {
                    self.circuits.open(pipe);
                    while let Ok(pipe) = self.pipes.try_recv() {
                        self.circuits.open(pipe);
                    }
                }
                () = let_others_run(), if has_more || stream.has_input() => {}
                () = stirred.some.notified(), if self.room() > 0 => {}
                // What is wrong with it is found when it is read.
                _ = stream.ready(interest) => {}
            }
            let Some(length) = self.read(&mut stream)? else { return Ok(()) };
            if length > 0 {
                (self.silent_beats, patience) = (0, CONNECTION_BEATS);
                if let Some(window) = &mut self.window {
                    window.note_acknowledgement(self.resend.unacknowledged_bytes(), self.cluster.now_ms());
                }
            } else if self.silent_beats >= patience {
                return Ok(());
            }
            // Those that it was for may wait on this thread.
            if length >= FLOOD { let_others_run().await } else { consume_budget().await }
        }
    }

    fn look_at_way(&mut self) {
        self.short_for_ms = self.cluster.links.short_for_ms(self.other.0, self.cluster.now_ms());
    }

    fn tick(&mut self) {
        self.look_at_way();
        if self.resend.owes_word() {
            self.resend.beat();
        }
        if let Some(window) = self.window.as_mut().filter(|window| window.is_awaiting()) {
            window.note_tick(self.resend.unacknowledged_bytes(), self.cluster.now_ms());
        }
    }

    /// Bytes that circuits may send now.
    fn room(&self) -> usize {
        let room = self.window.as_ref().map_or(usize::MAX, |window| window.room_while_short(self.short_for_ms));
        if self.resend.has_room() { room } else { 0 }
    }

    /// Writes what circuits have to say while the connection takes it. Whether there may be more that it would take.
    fn write(&mut self, stream: &mut Stream) -> io::Result<bool> {
        for _ in 0..STEPS_MAX {
            let segment = self.circuits.next_segment(self.room());
            let is_idle = segment.is_none() && self.resend.output().is_empty();
            if let Some(segment) = segment {
                self.window.iter_mut().for_each(|window| window.note_written(segment.len()));
                self.resend.send(segment);
            }
            match stream.send(self.resend.output()).and_then(|()| stream.flush()) {
                Ok(()) if is_idle => return Ok(false),
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Gives circuits what has come. How many bytes that was; none if the connection has ended.
    fn read(&mut self, stream: &mut Stream) -> Result<Option<usize>, BadFrame> {
        let Self { cluster, resend, circuits, .. } = self;
        let mut accept = |pipe| {
            drop(tokio::spawn(accept_circuit(Arc::clone(cluster), Stream::Circuit(pipe))));
        };
        let mut all = 0;
        for _ in 0..STEPS_MAX {
            let length = match stream.try_read(resend.input()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Ok(0) | Err(_) => return Ok(None),
                Ok(length) => length,
            };
            resend.receive(length, |segment| circuits.receive(segment, &mut accept))?;
            all += length;
        }
        Ok(Some(all))
    }
}

/// Tries for a connection to a process until there is one, or somebody answers who will not have it.
async fn connect(
    cluster: &Cluster,
    (node, process): Party,
    purpose: Purpose,
    pause: Duration,
) -> Result<Connection, Over> {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
    for attempt in 0.. {
        match links::open(cluster, node, attempt, (purpose, None)).await {
            Ok((tunnel, reply)) if reply.from.process == process => {
                return Ok((Stream::of_client(tunnel), reply.version));
            }
            Ok(_) => return Err(Over::Ended),
            Err(refusal @ HelloError::Refused(_)) => return Err(Over::Refused(refusal)),
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
    unreachable!("attempts do not end")
}
