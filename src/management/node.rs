//! What only the server knows of this process, and what only it can do.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::broker::Eventually;
use crate::model::ids::Timestamp;
use crate::model::statistics::{ChurnNumber, ChurnStatistics, NEAR_ENTRIES};

use super::Management;
use super::logins::Form;

/// A listening socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    /// As health checks name it: `amqp`, `amqp/ssl`, `http`, `https`, `http/prometheus`, `clustering`.
    pub protocol: Cow<'static, str>,
    pub address: IpAddr,
    pub port: u16,
    pub tls: bool,
}

impl Listener {
    /// What is spoken between nodes.
    pub const CLUSTERING: &str = "clustering";
}

/// This process at a moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    /// Milliseconds.
    pub uptime_ms: u64,
    /// It was told to end, and waits for its clients to go. Earlier releases do not tell.
    pub is_stopping: bool,
    /// Milliseconds of traffic elsewhere after which it lets another node lead; none if it does not.
    pub balance_after_ms: Option<u64>,
    /// How far its time is ahead of the system's clock, which was set since its start; negative when it is behind.
    pub clock_ahead_seconds: i64,
    /// That is not as its system's clock was set, but as it has taken the time of other nodes. Earlier releases do not tell.
    pub has_taken_time: bool,
    /// Bytes in use: of those resident, without what the allocator keeps of messages that are gone.
    pub memory_used: u64,
    /// Bytes resident.
    pub memory_resident: u64,
    /// Those of them that are in files: the program.
    pub memory_code: u64,
    /// Bytes above which publishers are blocked; 0 when that is not known.
    pub memory_limit: u64,
    /// Bytes of memory of the machine or the control group.
    pub memory_total: u64,
    pub memory_alarm: bool,
    pub disk_free: u64,
    pub disk_limit: u64,
    pub disk_alarm: bool,
    /// Publishers are blocked for the disks of other nodes, and not for its own.
    pub waits_for_other_disks: bool,
    /// Milliseconds for which it has led and committed nothing, although something waits for that.
    pub commit_wait_ms: u64,
    /// Why publishers may be blocked, and whether that holds.
    pub alarm_causes: Vec<(Cow<'static, str>, bool)>,
    /// Connections since the start that found no place, or one for a short while only, by listener.
    pub turned_away: Vec<(Cow<'static, str>, u64)>,
    pub open_files: u64,
    pub open_files_max: u64,
    pub threads: u64,
    pub processors: u64,
    pub process_id: u32,
    pub data_directory: String,
    pub config_files: Vec<String>,
    pub log_files: Vec<String>,
    /// What those files of keys and certificates are for that have changed and cannot be used: `tls`, `cluster`, `jwks_file`, ...
    pub unusable_key_files: Vec<String>,
    pub scrub: ScrubFacts,
    pub log: LogFacts,
    pub clients: ClientFacts,
    pub links: Vec<LinkFacts>,
    pub leading_values: LeadingValues,
    /// Of the binary, and the newest version of what nodes tell each other that it speaks. Earlier releases do not tell.
    pub release: String,
    pub protocol_version: u32,
}

/// Checksums of the keys of a node's configuration that hold for all nodes while it leads. Earlier releases do not tell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeadingValues(
    /// Shared: an idle leader copies the reports of all nodes a dozen times a second.
    pub Arc<BTreeMap<String, u32>>,
);

impl LeadingValues {
    /// The keys that both have, with other values.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<&str> {
        let differing = self.0.iter().filter(|(key, sum)| other.0.get(*key).is_some_and(|theirs| theirs != *sum));
        differing.map(|(key, _)| key.as_str()).collect()
    }
}

/// Another node that a node reaches and hears. Counted are the log, beats, reports and samples; clients have connections of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFacts {
    /// As RabbitMQ names nodes.
    pub name: String,
    /// The ends of the connection that this node has opened.
    pub local: SocketAddr,
    pub peer: SocketAddr,
    pub sent: Flow,
    pub received: Flow,
}

/// What has gone one way since the process began, as of the last second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub bytes: u64,
    pub bytes_per_second: u64,
}

/// A node's log, and its writes since the process began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogFacts {
    pub wal_bytes: u64,
    /// With the files of streams.
    pub segment_bytes: u64,
    /// Of the entries in those, the ones that are in use.
    pub live_bytes: u64,
    /// Bytes of records that have gone to the WAL.
    pub written_bytes: u64,
    /// Times that it was written, and synced if it is to be.
    pub commits: u64,
    /// Microseconds that all of them took, and the latest.
    pub commit_micros: u64,
    pub latest_commit_micros: u64,
    /// How many took up to each of `COMMIT_BOUNDS_MICROS`, and longer. Other nodes are not told.
    #[serde(skip)]
    pub commits_within: Vec<u64>,
}

/// The clients that have connected to a node since its process began, whichever one led.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientFacts {
    pub connections_opened: u64,
    pub connections_closed: u64,
    pub channels_opened: u64,
    pub channels_closed: u64,
}

impl ClientFacts {
    #[must_use]
    pub fn of(churn: &ChurnStatistics) -> Self {
        Self {
            connections_opened: churn.get(ChurnNumber::ConnectionsCreated),
            connections_closed: churn.get(ChurnNumber::ConnectionsClosed),
            channels_opened: churn.get(ChurnNumber::ChannelsCreated),
            channels_closed: churn.get(ChurnNumber::ChannelsClosed),
        }
    }

    /// Those that are open.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.connections_opened.saturating_sub(self.connections_closed)
    }

    /// Likewise.
    #[must_use]
    pub fn channels(&self) -> u64 {
        self.channels_opened.saturating_sub(self.channels_closed)
    }
}

/// What is known of the health of a node's disk. It outlives the process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubFacts {
    /// The whole log is being read.
    pub is_running: bool,
    /// How often that was done to the end.
    pub rounds: u64,
    /// Milliseconds since the epoch when it was last, or when the node began.
    pub since_ms: u64,
    /// Read in the latest round.
    pub bytes: u64,
    /// The first places of damage that the latest round has found.
    pub damage: Vec<String>,
    /// Places of damage that all rounds have found.
    pub damaged: u64,
    /// How often the node has given up its data, to get those of the others.
    pub repairs: u64,
    /// Entries of other nodes that were written in the place of damaged ones, by this process.
    pub repaired_entries: u64,
    /// Damaged entries that this process has given up, as no other node had them either.
    pub lost_entries: u64,
    /// Files in which this process has met damage, by a round or otherwise.
    pub damaged_files: u64,
    /// Some of them since the latest round began.
    pub has_new_damage: bool,
}

/// Where clients of the stream protocol reach a node, as its operator says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvertisedAddress {
    pub host: String,
    pub port: u16,
    pub tls: bool,
}

/// What a node says of itself to the others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// Of the program.
    pub version: String,
    pub facts: NodeFacts,
    pub listeners: Vec<Listener>,
    /// Of those that are open.
    pub advertised: Vec<AdvertisedAddress>,
    pub certificates: Vec<Certificate>,
    pub service: ServiceState,
    /// The last entry of the common log that it has.
    pub position: u64,
    /// The term of that entry. Earlier releases do not tell: 0.
    pub term: u64,
    /// The name of the cluster, and the one that stays when it is renamed; told by the node that leads.
    pub cluster: Option<(String, String)>,
    /// Its configuration names no other node: after a reset it stays alone.
    pub can_leave: bool,
    /// The entry of the common log that took it in, if it knows.
    pub since: Option<u64>,
    /// Bytes on its disk that are still needed, as far as it knows. Earlier releases do not tell.
    pub live_bytes: Option<u64>,
    /// What they take on a node that is filled, told by the node that leads: as many, unless that is of a release which sends a message once for each queue.
    pub filling_bytes: Option<u64>,
    /// The numbers of the nodes that count, told by the one that leads. Earlier releases do not tell.
    pub voters: Option<Vec<u16>>,
    /// Whether it has the latest samples for the charts, so that what has changed since will do. Earlier releases take none.
    pub has_samples: Option<bool>,
    /// It has a disk alarm since its disk does not answer. Earlier releases do not tell.
    pub has_stalled: bool,
    /// Milliseconds that it has spent lately, for half a minute, in syncs of a second or more; four seconds of each at most. Earlier releases do not tell.
    pub slow_ms: Option<u64>,
    /// The same of syncs of half a second or more.
    pub sluggish_ms: Option<u64>,
    /// It has lost something before its `position`, and cannot tell what. Earlier releases do not tell.
    pub is_broken: bool,
    /// It knows of damage that it has not made up for yet. Earlier releases do not tell.
    pub awaits_repair: bool,
    /// It lacks something that the leader had at its start. Earlier releases do not tell.
    pub is_catching_up: bool,
    /// Bytes that have passed between its clients and the nodes that led since its process began. Earlier releases do not tell.
    pub client_bytes: Option<u64>,
    /// The certificate that it shows to other nodes is about to end, or has. Earlier releases do not tell.
    pub certificate_ends: bool,
    /// It was elected a moment ago, and lacked what it takes to open a broker. Earlier releases do not tell.
    pub has_failed_to_lead: bool,
    /// Its time, in milliseconds since the epoch. Earlier releases do not tell.
    pub time_ms: Option<u64>,
    /// A checksum of the keys that it has fetched for tokens, if it takes any. Earlier releases do not tell.
    pub token_keys: Option<u32>,
    /// The process that has made it, and how many that had begun before. Earlier releases do not tell.
    pub serial: Option<(u64, u64)>,
    /// Earlier releases do not tell.
    pub unsteady: Unsteady,
}

impl NodeReport {
    /// Whether the same process has made the other one later. One that answers an order takes another way than the rest, and may overtake them.
    #[must_use]
    pub fn is_before(&self, other: &Self) -> bool {
        self.serial.zip(other.serial).is_some_and(|(own, other)| own.0 == other.0 && own.1 < other.1)
    }

    /// Whether its log is more up to date than another. A longer one may end with what a former leader never got committed.
    #[must_use]
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        let by_term = self.term != other.term && self.term.min(other.term) != 0;
        if by_term { self.term > other.term } else { self.position > other.position }
    }

    /// Whether all publishers wait for its memory. A node that is stopped has none of its own, and is to hold up nobody else's.
    #[must_use]
    pub fn blocks_publishers(&self) -> bool {
        self.facts.memory_alarm && !self.service.stopped
    }

    /// Whether it could not open a broker if it were elected.
    #[must_use]
    pub fn cannot_lead(&self) -> bool {
        /// Files that a broker opens at once when it begins.
        const NEEDED: u64 = 4;
        let NodeFacts { open_files, open_files_max, .. } = self.facts;
        self.has_failed_to_lead || open_files_max > 0 && open_files + NEEDED > open_files_max
    }

    /// Why no majority is to count on the node, in words.
    #[must_use]
    pub fn trouble(&self) -> Option<&'static str> {
        self.facts.is_stopping.then_some("stopping").or_else(|| self.disk_trouble())
    }

    /// What the node is if it has a disk alarm, in words.
    #[must_use]
    pub fn disk_trouble(&self) -> Option<&'static str> {
        self.facts.disk_alarm.then_some(if self.has_stalled { "waiting for its disk" } else { "low on disk" })
    }
}

/// What a node is in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// It has the queues, and answers all clients.
    Leads,
    /// It counts when something is to be on the disks of most nodes.
    Votes,
    /// It gets everything, and does not count: it is catching up, or one more than an odd number.
    Learns,
    /// It gets everything, and is not to count: an operator has said so.
    Abstains,
    /// It is known, and does not belong to the cluster, or not yet.
    Outside,
}

impl Part {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Leads => "leader",
            Self::Votes => "voter",
            Self::Learns => "learner",
            Self::Abstains => "non_voter",
            Self::Outside => "outside",
        }
    }

    /// Whether it counts for majorities.
    #[must_use]
    pub fn is_voter(self) -> bool {
        matches!(self, Self::Leads | Self::Votes)
    }
}

/// The nodes to which the way of one cannot be counted on, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unsteady {
    /// It fails again and again.
    pub flapping: Vec<String>,
    /// It takes no new connections. The way back may.
    pub shut: Vec<String>,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterNode {
    /// As RabbitMQ names nodes: `rabbit@a`.
    pub name: String,
    /// Where other nodes reach it.
    pub address: String,
    pub part: Part,
    /// Whether it is heard, has told of itself, and has what its part takes.
    pub is_running: bool,
    /// Whether anything is heard of it.
    pub is_heard: bool,
    /// When the process that is asked has heard it last, if ever, in milliseconds since the epoch.
    pub heard_ms: Option<u64>,
    /// It answers, with data that do not go with those of this node: it may serve clients as another broker.
    pub has_other_data: bool,
    /// Why it and the node that is asked do not speak with each other, if one of them has said that.
    pub refusal: Option<String>,
    /// The newest version of what nodes tell each other that it speaks; none if that is not known.
    pub protocol_version: Option<u32>,
    /// Entries of the common log that it lacks, as of its last report.
    pub behind: u64,
    /// How far its time is ahead of that of the node that is asked; negative when it is behind, 0 when that is not known.
    pub time_ahead_ms: i64,
    /// Term and index of the last entry that it has of that log, as of its last report; none before the first.
    pub last_entry: Option<(u64, u64)>,
    /// None of the node that is asked, and as long as a node has not said anything.
    pub report: Option<NodeReport>,
    /// Also of the node that is asked.
    pub unsteady: Unsteady,
}

impl ClusterNode {
    /// Whether it would have to catch up before it could make a majority.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.behind >= NEAR_ENTRIES
    }

    /// Otherwise nobody knows who is [`Self::behind`]: the node that is asked would go by its own log, and lack nothing however old that is.
    #[must_use]
    pub fn is_any_leading(nodes: &[Self]) -> bool {
        nodes.iter().any(|node| node.part == Part::Leads)
    }

    /// Whether the node that is asked has nobody who could serve clients in its place. One without `cluster.listen` knows no nodes.
    #[must_use]
    pub fn is_alone(nodes: &[Self]) -> bool {
        nodes.iter().filter(|node| node.part != Part::Outside).count() < 2
    }

    /// Whether it has said that it reaches and hears the node with that name, and not only now and then. Earlier releases do not tell.
    #[must_use]
    pub fn reaches(&self, name: &str) -> bool {
        self.links().iter().any(|link| link.name == name) && !self.unsteady.flapping.iter().any(|other| other == name)
    }

    /// Whether that holds of all other members that run, and it could lead each of them.
    #[must_use]
    pub fn reaches_all(&self, nodes: &[Self]) -> bool {
        let mut others = nodes.iter().filter(|node| node.is_running && node.part != Part::Outside);
        others.all(|node| node.name == self.name || self.reaches(&node.name) && !self.would_lose(node, nodes))
    }

    /// Whether both run, and the other could not serve its clients if this one led: both have said that they reach some nodes and not each other, or
    /// one that the way flaps, or the other that it gets no new connection. That one alone misses the other says nothing: it may not have heard yet
    /// that the other is back.
    fn is_lost_to(&self, other: &Self) -> bool {
        self.is_apart_from(other, other.unsteady.shut.contains(&self.name))
    }

    fn is_apart_from(&self, other: &Self, is_shut: bool) -> bool {
        let misses = |one: &Self, name| !one.links().is_empty() && !one.reaches(name);
        let flaps = self.unsteady.flapping.contains(&other.name) || other.unsteady.flapping.contains(&self.name);
        let is_pair = self.name != other.name && self.is_running && other.is_running;
        is_pair && (flaps || is_shut || misses(self, &other.name) && misses(other, &self.name))
    }

    /// Whether it gets a new connection to none of the members that run, or that it reaches: that is its own fault, not theirs.
    #[must_use]
    pub fn is_locked_in(&self, nodes: &[Self]) -> bool {
        let is_shut = |node: &Self| self.unsteady.shut.contains(&node.name);
        // The node that is asked has no report.
        let is_beyond = |node: &Self| is_shut(node) || self.report.is_some() && !self.reaches(&node.name);
        let others = || nodes.iter().filter(|it| it.part != Part::Outside && it.name != self.name);
        others().any(|it| it.is_running && is_shut(it))
            && others().filter(|it| it.is_running || self.reaches(&it.name)).all(is_beyond)
    }

    /// Whether a majority of the voters could serve their clients if this one led, and do not with the one that does, as they get no new
    /// connection to it. That one is elected over connections that are older than a firewall's rule or its certificate.
    #[must_use]
    pub fn would_win_majority(&self, nodes: &[Self]) -> bool {
        let voters = || nodes.iter().filter(|node| node.part.is_voter());
        let is_majority = |count: usize| count > voters().count() / 2;
        let Some(leader) = voters().find(|node| node.part == Part::Leads) else { return false };
        let is_shut_out = |node: &Self| node.unsteady.shut.contains(&leader.name) && leader.would_lose(node, nodes);
        let is_served = |node: &&Self| {
            let has_way = self.reaches(&node.name) && (node.is_running || !self.unsteady.shut.contains(&node.name));
            node.name == self.name || has_way && !self.is_lost_to(node)
        };
        let (now, then) = (voters().filter(|node| node.is_running && !is_shut_out(node)), voters().filter(is_served));
        // One that is drained has no clients to gain by it, and one whose disk hangs would not hear of the next leader. As many are enough: the
        // leader counts as open even if it is drained, and its side depends on connections that cannot be made again.
        let serves = |report: &NodeReport| !report.service.is_closed() && !report.has_stalled;
        let is_open = |node: &&Self| !node.is_running || node.report.as_ref().is_none_or(serves);
        voters().any(is_shut_out)
            && !is_majority(now.clone().count())
            && is_majority(then.clone().count())
            && then.filter(is_open).count() >= now.filter(is_open).count()
    }

    /// Whether the other is lost to this one, as far as that speaks against this one as the leader: one that is locked in is lost to any other as well.
    #[must_use]
    pub fn would_lose(&self, other: &Self, nodes: &[Self]) -> bool {
        self.is_apart_from(other, other.unsteady.shut.contains(&self.name) && !other.is_locked_in(nodes))
    }

    /// The members of which that holds.
    pub fn losses<'a>(&'a self, nodes: &'a [Self]) -> impl Iterator<Item = &'a str> {
        let lost = nodes.iter().filter(|other| other.part != Part::Outside && self.would_lose(other, nodes));
        lost.map(|other| &*other.name)
    }

    /// Whether either is lost to the other.
    #[must_use]
    pub fn is_cut_from(&self, other: &Self) -> bool {
        self.is_lost_to(other) || other.is_lost_to(self)
    }

    /// The members of which that holds.
    pub fn cuts<'a>(&'a self, nodes: &'a [Self]) -> impl Iterator<Item = &'a str> {
        nodes.iter().filter(|other| other.part != Part::Outside && self.is_cut_from(other)).map(|other| &*other.name)
    }

    fn links(&self) -> &[LinkFacts] {
        self.report.as_ref().map_or(&[], |report| &report.facts.links)
    }

    /// A voter that runs, and reaches a node for each letter.
    #[cfg(test)]
    pub(crate) fn reaching(name: &str, letters: &str) -> Self {
        let (address, flow, mut report) = (([127, 0, 0, 1], 0).into(), Flow::default(), NodeReport::default());
        let link =
            |name: char| LinkFacts { name: name.into(), local: address, peer: address, sent: flow, received: flow };
        report.facts.links = letters.chars().map(link).collect();
        Self {
            name: name.to_owned(),
            address: String::new(),
            part: Part::Votes,
            is_running: true,
            is_heard: true,
            heard_ms: None,
            has_other_data: false,
            refusal: None,
            protocol_version: None,
            behind: 0,
            time_ahead_ms: 0,
            last_entry: None,
            report: Some(report),
            unsteady: Unsteady::default(),
        }
    }
}

/// What came of reading the configuration again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Reloaded {
    /// The keys that have changed.
    pub changed: Vec<&'static str>,
    /// The keys whose other value needs a restart.
    pub needs_restart: Vec<&'static str>,
    /// What is wrong with TLS files whose certificates stay as they were.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unusable: Vec<String>,
}

/// RabbitMQ's texts.
pub(super) const MAINTENANCE: &str = "Node was put into maintenance mode";
pub(super) const SHUTDOWN: &str = "broker forced connection closure with reason 'shutdown'";

/// Why the node does not serve clients, if it does not. A start begins with none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceState {
    /// By `suspend_listeners`: no new connections.
    pub suspended: bool,
    /// By `rabbitmq-upgrade drain`: under maintenance.
    pub drained: bool,
    /// By `stop_app`.
    pub stopped: bool,
}

impl ServiceState {
    /// Whether nobody can connect.
    #[must_use]
    pub fn is_closed(self) -> bool {
        self.suspended || self.drained || self.stopped
    }

    /// What those are closed with who are connected, if they have to go.
    #[must_use]
    pub fn dismissal(self) -> Option<&'static str> {
        match self {
            Self { stopped: true, .. } => Some(SHUTDOWN),
            Self { drained: true, .. } => Some(MAINTENANCE),
            Self { .. } => None,
        }
    }

    /// Why nobody can connect.
    #[must_use]
    pub fn reason(self) -> Option<&'static str> {
        match self {
            Self { stopped: true, .. } => Some("the broker is stopped (stop_app): start_app starts it"),
            Self { drained: true, .. } => Some("the node is under maintenance (drain): revive ends that"),
            Self { suspended: true, .. } => Some("the listeners are suspended: resume_listeners opens them"),
            Self { .. } => None,
        }
    }
}

/// A certificate that a listener shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub file: String,
    /// Milliseconds since the epoch.
    pub not_after_ms: u64,
}

/// What operators want of one node, whichever part it has in its cluster. The answer is JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Every configuration key with its value and where it comes from, secrets left out.
    Configuration,
    /// Reads the configuration again; answers with [`Reloaded`]. After an error no key has changed.
    Reload,
    /// Logs what is as important as this and more; an error names what is allowed.
    SetLogLevel(String),
    /// The last lines of the log, so many at most.
    LogTail(usize),
    /// Begins another file of the log, if it goes to one.
    RotateLogs,
    /// Moves the memory watermark; an alarm that follows from it is in force with the answer.
    SetMemoryLimit(u64),
    /// Moves the limit of free disk space; an alarm that follows from it is in force with the answer.
    SetDiskLimit(u64),
    /// Closes the sockets that clients connect to, or opens them again; answers when that is done.
    SetService(ServiceState),
    /// Begins to read the whole log, unless that is being done; answers with [`ScrubFacts`].
    Scrub,
    /// Of a node that follows and was taken out: gives up all it has, soon, and is a cluster of its own.
    Reset,
    /// The same while no node leads, whatever the others would say.
    ForceReset,
    /// Stops the process, soon.
    Stop,
}

/// A node as operators look at it and change it.
pub trait TargetNode: Send + Sync {
    fn facts(&self) -> NodeFacts;

    fn listeners(&self) -> Vec<Listener>;

    fn certificates(&self) -> Vec<Certificate>;

    fn service(&self) -> ServiceState;

    /// What came of it, or why nothing did.
    fn order(&self, order: Order) -> Eventually<Result<Value, String>>;
}

/// The node that a client has asked: this one, or one that follows and has passed the request on.
#[derive(Clone)]
pub struct Target {
    /// As RabbitMQ names nodes.
    pub name: Arc<str>,
    /// As the numbers of its clients' connections have it.
    pub number: u16,
    pub node: Arc<dyn TargetNode>,
}

/// What a client of AMQP may publish.
#[derive(Clone, Copy, Debug)]
pub struct MessageLimits {
    /// Of the largest body.
    pub body_bytes: u64,
    /// Of the largest frame, in which the properties have to fit.
    pub frame_bytes: u32,
}

/// The process around the API.
pub trait Node: TargetNode {
    /// Milliseconds since the epoch.
    fn now(&self) -> Timestamp;

    /// Returns once it is certain that no other node leads by now: until then, what this one would say may be no longer true.
    fn await_lease(&self) -> Eventually<()>;

    /// All nodes of the cluster by name, this one as well; none for a node that is alone.
    fn cluster(&self) -> Vec<ClusterNode>;

    /// Another node of the cluster, by its name; none if there is none or it is away.
    fn other(&self, name: &str) -> Option<Target>;

    /// Takes a node out of the cluster that is not there any more. Why that cannot be done, else.
    fn forget(&self, node: &str) -> Eventually<Result<(), String>>;

    /// Takes a node out that runs and follows, so that it can be reset. Why that cannot be done, else.
    fn release(&self, node: &str) -> Eventually<Result<(), String>>;

    /// Has a node count for majorities no more, and answers when that is committed. Why that cannot be done, else.
    fn shrink(&self, node: &str) -> Eventually<Result<(), String>>;

    /// Undoes that: the node is a learner.
    fn grow(&self, node: &str) -> Eventually<Result<(), String>>;

    /// Whether this node could join the cluster of that one: false if it belongs to that already. Why it could not, else.
    fn can_join(&self, node: &str) -> Eventually<Result<bool, String>>;

    /// Gives up all that this node has and joins that one, a moment after the answer; from then on it is in this `service`.
    fn join(&self, node: &str, service: ServiceState) -> Eventually<Result<(), String>>;

    /// Whether that is under way.
    fn is_joining(&self) -> bool;

    /// Has another node lead, a moment after the answer. Why that one cannot, else.
    fn transfer(&self, node: &str) -> Eventually<Result<(), String>>;

    /// As of the last reload.
    fn message_limits(&self) -> MessageLimits;

    /// Four random bytes.
    fn salt(&self) -> [u8; 4];

    /// Waits for so many milliseconds.
    fn pause(&self, ms: u64) -> Eventually<()>;

    /// Asks a server of others: sends the form, if there is one. The status and the body of the answer; why there is none, else.
    fn fetch(&self, address: &str, form: Option<Form>) -> Eventually<Result<(u16, Vec<u8>), String>>;

    /// Does something that waits for the disk, where that holds nobody up. An error says why it was not done.
    fn work(&self, work: Box<dyn FnOnce() + Send>) -> Eventually<Result<(), String>>;

    /// Defines what a broker begins with, after everything was removed. Why that cannot be done, else.
    fn begin_anew(&self, management: Arc<Management>) -> Eventually<Result<(), String>>;
}
