//! What can be wrong, with its figures, and how that is said: what it is, why, and what to do.

use serde_json::{Value, json};

use super::{Finding, Place, Severity};

/// A certificate that ends within so many days does not leave much time.
const URGENT_DAYS: i64 = 7;

/// What is wrong.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::management) enum Trouble {
    Queue(QueueTrouble),
    Client(ClientTrouble),
    Node(NodeTrouble),
}

/// What is wrong with a queue.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::management) enum QueueTrouble {
    /// Dead letters are to go to an exchange that is not there.
    LettersLost {
        exchange: String,
    },
    Rejecting {
        refused: u64,
    },
    Dropping {
        dropped: u64,
    },
    NearLimit {
        used: u64,
        max: u64,
        unit: &'static str,
    },
    Growing {
        from: u64,
        to: u64,
    },
    WithoutConsumer {
        ready: u64,
    },
    DeadLettersGrowing {
        ready: u64,
        more: u64,
    },
    DeadLetters {
        ready: u64,
    },
    /// In the last whole minute.
    Redeliveries {
        redelivered: u64,
        delivered: u64,
    },
}

/// What is wrong with what clients do.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::management) enum ClientTrouble {
    Unroutable { messages: u64 },
    ConsumerStuck { unacked: u64 },
    ManyChannels { channels: u64 },
    ConnectionChurn { a_minute: u64 },
    ChannelChurn { a_minute: u64 },
    BlockedPublishers { connections: u64 },
}

/// What is wrong with the node, or who may log in.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::management) enum NodeTrouble {
    /// Bytes.
    MemoryAlarm {
        used: u64,
        limit: u64,
    },
    /// Bytes.
    DiskAlarm {
        free: u64,
        limit: u64,
    },
    /// A node of the cluster is not there.
    Away {
        /// See [`Self::Behind`].
        spare: Option<usize>,
        /// Why it is not spoken with, if it runs.
        refusal: Option<String>,
    },
    /// A node speaks an earlier version than another one of what they tell each other.
    EarlierRelease {
        version: u32,
        newest: u32,
    },
    /// A voter runs, and lacks much of the log.
    Behind {
        /// How many of the voters that are neither away nor behind a majority could do without; none if they are too few for one.
        spare: Option<usize>,
    },
    /// A node runs and takes no clients, as an operator has said.
    Closed {
        reason: &'static str,
        /// Whether another one does.
        is_any_open: bool,
    },
    /// A node that the leader hears does not reach these others, or not steadily.
    CutFrom(Vec<String>),
    /// A node runs with data that do not go with those of this one.
    OtherData,
    /// A node has other values than this one for keys that hold for all while it leads.
    OtherConfiguration {
        keys: String,
    },
    /// Of another node of the cluster; bytes.
    OtherMemory {
        used: u64,
        limit: u64,
    },
    /// Of so many nodes too few count for one of those to fail.
    FewVoters {
        voters: usize,
        nodes: usize,
    },
    /// The system's clock was set while the node ran, or the node has taken the time of the others.
    ClockSet {
        ahead_seconds: i64,
    },
    /// A node has another time than the one that leads.
    ClockSkew {
        ahead_seconds: i64,
    },
    /// Too few of the other nodes have room for what is published.
    OtherDisks,
    /// A node of the cluster has no room; alone it blocks nobody.
    OtherDisk {
        free: u64,
    },
    /// Until the disk's limit is reached.
    DiskForecast {
        minutes: u64,
    },
    /// Bytes of memory.
    Definitions {
        used: u64,
        limit: u64,
    },
    OpenFiles {
        open: u64,
        max: u64,
    },
    FailedLogins {
        source: String,
        protocol: &'static str,
        failed: u64,
    },
    /// Files of keys have changed, and what they had before stays in use.
    UnusableKeyFiles {
        purposes: String,
    },
    CertificateExpiring {
        days: i64,
    },
    DefaultPassword,
    /// The latest scrub has found some.
    Damage,
    /// Damaged entries of the log that no other node had either.
    Lost {
        entries: u64,
    },
}

impl From<QueueTrouble> for Trouble {
    fn from(trouble: QueueTrouble) -> Self {
        Self::Queue(trouble)
    }
}

impl From<ClientTrouble> for Trouble {
    fn from(trouble: ClientTrouble) -> Self {
        Self::Client(trouble)
    }
}

impl From<NodeTrouble> for Trouble {
    fn from(trouble: NodeTrouble) -> Self {
        Self::Node(trouble)
    }
}

/// What is said of a finding.
struct Words {
    title: String,
    why: String,
    action: &'static str,
}

fn words(title: String, why: String, action: &'static str) -> Words {
    Words { title, why, action }
}

impl Trouble {
    pub(in crate::management) fn severity(&self) -> Severity {
        match self {
            Self::Queue(QueueTrouble::Rejecting { .. })
            | Self::Client(ClientTrouble::BlockedPublishers { .. })
            | Self::Node(NodeTrouble::MemoryAlarm { .. } | NodeTrouble::DiskAlarm { .. }) => Severity::Critical,
            Self::Node(NodeTrouble::OtherMemory { .. } | NodeTrouble::OtherDisks) => Severity::Critical,
            Self::Node(NodeTrouble::Away { spare: None | Some(0), .. } | NodeTrouble::OtherData) => Severity::Critical,
            Self::Node(NodeTrouble::Behind { spare: None } | NodeTrouble::Lost { .. }) => Severity::Critical,
            Self::Node(NodeTrouble::Closed { is_any_open: false, .. }) => Severity::Critical,
            Self::Node(NodeTrouble::CertificateExpiring { days }) if *days < URGENT_DAYS => Severity::Critical,
            Self::Queue(QueueTrouble::DeadLetters { .. })
            | Self::Node(NodeTrouble::Closed { .. } | NodeTrouble::EarlierRelease { .. })
            | Self::Client(
                ClientTrouble::ManyChannels { .. }
                | ClientTrouble::ConnectionChurn { .. }
                | ClientTrouble::ChannelChurn { .. },
            ) => Severity::Notice,
            Self::Queue(_) | Self::Client(_) | Self::Node(_) => Severity::Warning,
        }
    }

    /// What programs tell it by.
    pub(in crate::management) fn kind(&self) -> &'static str {
        match self {
            Self::Queue(trouble) => trouble.kind(),
            Self::Client(trouble) => trouble.kind(),
            Self::Node(trouble) => trouble.kind(),
        }
    }

    /// In words; `name` is that of the place.
    fn words(&self, name: &str) -> Words {
        match self {
            Self::Queue(trouble) => trouble.words(name),
            Self::Client(trouble) => trouble.words(name),
            Self::Node(trouble) => trouble.words(name),
        }
    }
}

impl QueueTrouble {
    fn kind(&self) -> &'static str {
        match self {
            Self::LettersLost { .. } => "letters_lost",
            Self::Rejecting { .. } => "queue_rejecting",
            Self::Dropping { .. } => "queue_dropping",
            Self::NearLimit { .. } => "queue_near_limit",
            Self::Growing { .. } => "queue_growing",
            Self::WithoutConsumer { .. } => "queue_without_consumer",
            Self::DeadLettersGrowing { .. } => "dead_letters_growing",
            Self::DeadLetters { .. } => "dead_letters",
            Self::Redeliveries { .. } => "redeliveries",
        }
    }

    fn words(&self, name: &str) -> Words {
        match self {
            Self::Rejecting { refused } => words(
                format!("Queue {name} refuses messages"),
                format!("It is full, and has refused {refused} since then."),
                "Add consumers, or raise the queue's limit.",
            ),
            Self::Dropping { dropped } => words(
                format!("Queue {name} drops messages"),
                format!("It is full: {dropped} of its oldest messages had to go since then."),
                "Add consumers, or raise the queue's limit.",
            ),
            Self::NearLimit { used, max, unit } if used >= max => words(
                format!("Queue {name} is full"),
                format!("It has {used} of at most {max} {unit}."),
                "Add consumers, or raise the queue's limit.",
            ),
            Self::NearLimit { used, max, unit } => words(
                format!("Queue {name} is nearly full"),
                format!("It has {used} of at most {max} {unit}."),
                "Add consumers, or raise the queue's limit.",
            ),
            Self::Growing { from, to } => words(
                format!("Queue {name} keeps growing"),
                format!("It had {from} messages ready then and has {to} now."),
                "Add consumers, or find out what holds them up.",
            ),
            Self::WithoutConsumer { ready } => words(
                format!("Nobody consumes from queue {name}"),
                format!("Messages that are ready: {ready}. Consumers: none."),
                "Start the application that consumes. If nobody wants these messages, purge the queue.",
            ),
            Self::LettersLost { exchange } => words(
                format!("Dead letters of queue {name} are lost"),
                format!("They are to go to the exchange {exchange}, and there is none of this name."),
                "Declare the exchange and bind a queue to it, or name another one in the queue's policy.",
            ),
            Self::DeadLettersGrowing { ready, more } => words(
                format!("More dead letters come to queue {name}"),
                format!("{more} came since then, and {ready} wait there."),
                "Look at why they died, mend that, and send them back.",
            ),
            Self::DeadLetters { ready } => words(
                format!("Queue {name} has dead letters"),
                format!("Messages that wait there: {ready}."),
                "Look at why they died, then send them back or purge the queue.",
            ),
            Self::Redeliveries { redelivered, delivered } => words(
                format!("Messages of queue {name} are delivered again and again"),
                format!("{redelivered} of {delivered} deliveries in the last minute were not the first."),
                "Find the message that consumers fail on; a delivery limit makes it a dead letter.",
            ),
        }
    }
}

impl ClientTrouble {
    fn kind(&self) -> &'static str {
        match self {
            Self::Unroutable { .. } => "unroutable",
            Self::ConsumerStuck { .. } => "consumer_stuck",
            Self::ManyChannels { .. } => "many_channels",
            Self::ConnectionChurn { .. } => "connection_churn",
            Self::ChannelChurn { .. } => "channel_churn",
            Self::BlockedPublishers { .. } => "blocked_publishers",
        }
    }

    fn words(&self, name: &str) -> Words {
        match self {
            Self::Unroutable { messages } => words(
                format!("Messages to exchange {name} go nowhere"),
                format!("{messages} matched no binding since then."),
                "Ask where such a message would go, and add a binding or an alternate exchange.",
            ),
            Self::ConsumerStuck { unacked } => words(
                format!("Channel {name} acknowledges nothing"),
                format!("It holds {unacked} messages and has acknowledged none since then."),
                "Look at what the application does; closing its connection gives the messages back.",
            ),
            Self::ManyChannels { channels } => words(
                format!("Connection {name} has {channels} channels"),
                "Usually an application opens channels and forgets to close them.".to_owned(),
                "Have it keep its channels, one for each thread.",
            ),
            Self::ConnectionChurn { a_minute } => words(
                "Connections come and go fast".to_owned(),
                format!("{a_minute} were opened in the last minute."),
                "Have applications keep their connections.",
            ),
            Self::ChannelChurn { a_minute } => words(
                "Channels come and go fast".to_owned(),
                format!("{a_minute} were opened in the last minute."),
                "Have applications keep their channels.",
            ),
            Self::BlockedPublishers { connections } => words(
                "Publishers are blocked".to_owned(),
                format!("Connections that wait to publish: {connections}."),
                "End the alarm: free memory or disk space, or add consumers.",
            ),
        }
    }
}

fn cut(name: &str, others: &str) -> Words {
    words(
        format!("{name} is cut off from {others}"),
        "The way is broken, fails again and again, or takes no new connections. Without the node that leads there may be no majority; if it is one of them, the clients of the other may not be served."
            .to_owned(),
        "Look at their logs, which name a certificate that is refused, and at the network between them.",
    )
}

fn away(name: &str, spare: Option<usize>, refusal: Option<&str>) -> Words {
    let consequence = match spare {
        None => {
            "Too few of the other voters have the log: nothing is confirmed until it is back, or they have caught up."
        }
        Some(0) => "If one more node goes, nothing can be published any more until one is back.",
        Some(_) => "The others go on; what it misses, it gets when it is back.",
    };
    if let Some(refusal) = refusal {
        let advice = "Mend that, on it or on the others; the logs of both say more.";
        return words(
            format!("{name} runs, and cannot be spoken with"),
            format!("{consequence} Why: {refusal}."),
            advice,
        );
    }
    let advice = "Start it again; if its disk is lost, with an empty node.data_dir. If it runs, its log says what keeps it away.";
    words(format!("{name} is away"), consequence.to_owned(), advice)
}

fn behind(name: &str, spare: Option<usize>) -> Words {
    let consequence = match spare {
        None => "Too few other voters are there: nothing is confirmed until it has caught up.",
        Some(0) => "If another voter goes now, nothing is confirmed until this one has caught up.",
        Some(_) => "The others go on, and do not wait for it.",
    };
    let advice =
        "Stop no other node. If it does not catch up, look at its disk and its network, or publish less for a while.";
    words(format!("{name} is behind"), consequence.to_owned(), advice)
}

fn other_data(name: &str) -> Words {
    words(
        format!("{name} runs with other data"),
        "It takes no part here, may have messages that this broker lacks, and may serve clients as a second one."
            .to_owned(),
        "Find out whose data is wanted; the log says how they differ. Then start the nodes whose data is not with an empty node.data_dir.",
    )
}

fn other_configuration(name: &str, keys: &str) -> Words {
    words(
        format!("{name} is configured otherwise than the node that leads"),
        format!("Should it come to lead, its values hold for the clients of all nodes: {keys}."),
        "Compare rabbitmqctl environment of both, and give all nodes the same values.",
    )
}

fn closed(name: &str, reason: &str, is_any_open: bool) -> Words {
    let consequence = if is_any_open { "Other nodes do" } else { "Nobody can connect to the broker" };
    words(
        format!("{name} takes no clients"),
        format!("{consequence}. On {name}, {reason}."),
        "Open it again when its maintenance is over; so does a restart.",
    )
}

fn other_memory(name: &str, used_mib: u64, limit_mib: u64) -> Words {
    words(
        format!("Memory is short on {name}"),
        format!("{used_mib} MiB are in use, the watermark is {limit_mib} MiB: all publishers wait."),
        "Close connections of that node that are not needed, move its watermark, or take it out of service with stop_app.",
    )
}

fn few_voters(voters: usize, nodes: usize) -> Words {
    words(
        "The loss of one node can stop the cluster".to_owned(),
        format!("Voters: {voters} of {nodes} nodes. It takes three for the cluster to go on without one."),
        "Add a third node, or have all count that are there: rabbitmq-queues grow.",
    )
}

fn damage(name: &str) -> Words {
    words(
        format!("Damage was found on the disk of {}", if name.is_empty() { "the broker" } else { name }),
        "The node's log says where, and whether a message is lost or other nodes have given it.".to_owned(),
        "Look at that disk. Replace no other node until warren log verify finds nothing on this one, which also ends this.",
    )
}

fn lost(name: &str, entries: u64) -> Words {
    words(
        format!("Messages were lost to damage on the disk of {}", if name.is_empty() { "the broker" } else { name }),
        format!(
            "Entries of the log that no node had intact: {entries}. They are lost, unless they were consumed while that node was away; its log says of which queues."
        ),
        "Find out from their publishers what is missing, and look at the disks.",
    )
}

fn earlier_release(name: &str, version: u32, newest: u32) -> Words {
    words(
        format!("{name} is of an earlier release than other nodes"),
        format!("Its cluster protocol is {version}, theirs {newest}. What has come since is not used with it."),
        "Go on with the update, node after node.",
    )
}

fn unusable_key_files(name: &str, purposes: &str) -> Words {
    words(
        format!(
            "Files of keys or certificates cannot be used on {}",
            if name.is_empty() { "the broker" } else { name }
        ),
        format!("They are those of: {purposes}. What they had before stays in use, but not after a restart."),
        "Mend them before that node is restarted; its log and warren config check say what is wrong.",
    )
}

fn clock_set(name: &str, ahead_seconds: i64) -> Words {
    let name = if name.is_empty() { "the broker" } else { name };
    let side = if ahead_seconds > 0 { "ahead of" } else { "behind" };
    words(
        format!("The time of {name} is {} s {side} its system's clock", ahead_seconds.unsigned_abs()),
        "That was set after the start, or the node has taken the time of the others. A restart can make messages expire so much earlier or later."
            .to_owned(),
        "If the system's clock is wrong, set it, and restart nothing. If it is right, restart the node; but first consume what must not expire early, and raise max-age of streams.",
    )
}

fn clock_skew(name: &str, ahead_seconds: i64) -> Words {
    let side = if ahead_seconds > 0 { "ahead of" } else { "behind" };
    words(
        format!("{name} is {} s {side} the node that leads", ahead_seconds.unsigned_abs()),
        "Should it come to lead, messages and segments of streams are so much older or younger at once.".to_owned(),
        "Set the clock that is wrong, and restart its node. If this is said of most nodes, it is the one that leads: first consume what must not expire early, and raise max-age of streams.",
    )
}

impl NodeTrouble {
    fn kind(&self) -> &'static str {
        match self {
            Self::MemoryAlarm { .. } | Self::OtherMemory { .. } => "memory_alarm",
            Self::DiskAlarm { .. } | Self::OtherDisks => "disk_alarm",
            Self::Away { .. } => "node_away",
            Self::Behind { .. } => "node_behind",
            Self::Closed { .. } => "node_closed",
            Self::CutFrom(_) => "partial_partition",
            Self::FewVoters { .. } => "few_voters",
            Self::ClockSet { .. } => "clock_set",
            Self::ClockSkew { .. } => "clock_skew",
            Self::UnusableKeyFiles { .. } => "unusable_key_files",
            Self::Damage => "disk_damage",
            Self::Lost { .. } => "messages_lost",
            Self::EarlierRelease { .. } => "node_earlier_release",
            Self::OtherData => "node_other_data",
            Self::OtherConfiguration { .. } => "node_other_configuration",
            Self::OtherDisk { .. } => "node_disk",
            Self::DiskForecast { .. } => "disk_forecast",
            Self::Definitions { .. } => "definitions_memory",
            Self::OpenFiles { .. } => "open_files",
            Self::FailedLogins { .. } => "failed_logins",
            Self::CertificateExpiring { .. } => "certificate_expiring",
            Self::DefaultPassword => "default_password",
        }
    }

    fn words(&self, name: &str) -> Words {
        let mib = |bytes: u64| bytes >> 20;
        match self {
            Self::MemoryAlarm { used, limit } => words(
                "Memory is short".to_owned(),
                format!("{} MiB are in use, the watermark is {} MiB: publishers are blocked.", mib(*used), mib(*limit)),
                "Add consumers, close connections that are not needed, or move the watermark.",
            ),
            Self::DiskAlarm { free, limit } => words(
                "Disk space is short".to_owned(),
                format!("{} MiB are free, the limit is {} MiB: publishers are blocked.", mib(*free), mib(*limit)),
                "Make room on the disk, or drain the largest queues.",
            ),
            Self::OtherMemory { used, limit } => other_memory(name, mib(*used), mib(*limit)),
            Self::FewVoters { voters, nodes } => few_voters(*voters, *nodes),
            Self::ClockSet { ahead_seconds } => clock_set(name, *ahead_seconds),
            Self::ClockSkew { ahead_seconds } => clock_skew(name, *ahead_seconds),
            Self::UnusableKeyFiles { purposes } => unusable_key_files(name, purposes),
            Self::Damage => damage(name),
            Self::OtherDisks => words(
                "Disk space is short on other nodes".to_owned(),
                "Too few of them have room for what is published: publishers are blocked.".to_owned(),
                "Make room on their disks, or drain the largest queues.",
            ),
            Self::Away { spare, refusal } => away(name, *spare, refusal.as_deref()),
            Self::EarlierRelease { version, newest } => earlier_release(name, *version, *newest),
            Self::Lost { entries } => lost(name, *entries),
            Self::Behind { spare } => behind(name, *spare),
            Self::Closed { reason, is_any_open } => closed(name, reason, *is_any_open),
            Self::CutFrom(others) => cut(name, &others.join(", ")),
            Self::OtherData => other_data(name),
            Self::OtherConfiguration { keys } => other_configuration(name, keys),
            Self::OtherDisk { free } => words(
                format!("{name} has little disk space"),
                format!("{} MiB are free; without any it lacks what the others write.", mib(*free)),
                "Make room on its disk. If it has room, its log says why it cannot write; a file system without inodes (df -i) is full, too.",
            ),
            Self::DiskForecast { minutes } => words(
                format!("Disk space is short in {minutes} min"),
                "At the pace of the last minutes its limit is reached then, and publishers are blocked.".to_owned(),
                "Make room on the disk, or drain the largest queues.",
            ),
            Self::Definitions { used, limit } => words(
                "There is little room for more queues, exchanges and bindings".to_owned(),
                format!("They take {} % of what they may; one of several vhosts gets 75 %.", used * 100 / limit),
                "Delete those that nobody uses, or raise memory.definitions_limit and reload.",
            ),
            Self::OpenFiles { open, max } => words(
                "Few more files can be opened".to_owned(),
                format!("{open} of {max} are open; each connection takes one."),
                "Raise the limit of open files of the service.",
            ),
            Self::FailedLogins { source, protocol, failed } => words(
                format!("Logins as {name} fail"),
                format!("{failed} from {source} by {protocol}, and none succeeded."),
                "Correct the password of the application there, or keep the address out.",
            ),
            Self::CertificateExpiring { days } => words(
                if *days < 0 { "A certificate has ended".into() } else { format!("A certificate ends in {days} days") },
                format!("{name} has what clients of a listener, or other nodes, are shown."),
                "Replace the file; it is read again by itself.",
            ),
            Self::DefaultPassword => words(
                format!("Everybody knows the password of {name}"),
                "It is the default one, and a listener is open to other machines.".to_owned(),
                "Change the password, or delete the user.",
            ),
        }
    }
}

impl Finding {
    /// As the API tells it.
    pub(in crate::management) fn to_json(&self) -> Value {
        let (kind, name) = match &self.place {
            Place::Node => ("node", ""),
            Place::OtherNode(name) => ("node", name.as_str()),
            Place::Queue(queue) => ("queue", queue.name.as_str()),
            Place::Exchange(_, name) if name.as_str().is_empty() => ("exchange", "(AMQP default)"),
            Place::Exchange(_, name) => ("exchange", name.as_str()),
            Place::Connection { name, .. } => ("connection", &**name),
            Place::Channel { name, .. } => ("channel", name.as_str()),
            Place::Certificate(file) => ("certificate", file.as_str()),
            Place::User(name) => ("user", name.as_str()),
        };
        let Words { title, why, action } = self.trouble.words(name);
        json!({
            "severity": self.trouble.severity().name(),
            "kind": self.trouble.kind(),
            "title": title,
            "why": why,
            "since": self.since_ms,
            "target": {"kind": kind, "vhost": self.vhost().map(|vhost| vhost.as_str()), "name": name},
            "action": action,
        })
    }
}
