//! Counters and gauges: one owner writes them without waiting, everybody may read them. A reader may see one number of a
//! moment and the next of a moment later.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::durations::{CLASSES, Durations};
use super::entity::QueueType;
use super::ids::Timestamp;
use super::names::{ConsumerTag, QueueName, UserName, VhostName};
use super::table::FieldTable;
use super::tls::TlsFacts;

/// Entries of the common log that a node of a cluster may lack in passing. With so many it has to catch up.
pub const NEAR_ENTRIES: u64 = 100;

macro_rules! numbers {
    ($(#[$doc:meta])* $type:ident, $field:ident { $($(#[$field_doc:meta])* $name:ident),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $type([AtomicU64; $type::COUNT]);

        #[doc = concat!("What `", stringify!($type), "` consists of.")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $field { $($(#[$field_doc])* $name),* }

        impl $field {
            /// All of them, in the order of `snapshot`.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
        }

        impl Default for $type {
            fn default() -> Self {
                Self(std::array::from_fn(|_| AtomicU64::new(0)))
            }
        }

        impl $type {
            /// How many numbers there are.
            pub const COUNT: usize = $field::ALL.len();

            #[must_use]
            pub fn get(&self, field: $field) -> u64 {
                self.0[field as usize].load(Ordering::Relaxed)
            }

            /// For the owner alone.
            pub fn set(&self, field: $field, value: u64) {
                self.0[field as usize].store(value, Ordering::Relaxed);
            }

            /// For the owner alone: two writers at once would lose one of the additions.
            pub fn add(&self, field: $field, count: u64) {
                self.set(field, self.get(field).wrapping_add(count));
            }

            /// For owners that share the number.
            pub fn add_shared(&self, field: $field, count: u64) {
                self.0[field as usize].fetch_add(count, Ordering::Relaxed);
            }

            /// All numbers, in the order of the fields.
            #[must_use]
            pub fn snapshot(&self) -> [u64; Self::COUNT] {
                std::array::from_fn(|at| self.0[at].load(Ordering::Relaxed))
            }
        }
    };
}

numbers!(
    /// A queue, as of its last turn.
    QueueStatistics,
    QueueNumber {
        /// Messages.
        Ready,
        Unacked,
        Consumers,
        /// Body bytes.
        ReadyBytes,
        /// Body bytes.
        UnackedBytes,
        /// Messages of a quorum queue that wait beside the ready ones: delayed, or as dead letters.
        Parked,
        /// Body bytes of those.
        ParkedBytes,
        /// Ready and unacknowledged messages that survive a restart.
        Persistent,
        /// Ready messages that are in the log only.
        Cold,
        /// Likewise unacknowledged ones.
        ColdUnacked,
        /// Body bytes of both.
        ColdBytes,
        /// Bytes of memory that the messages take, roughly.
        Memory,
        /// Milliseconds since the epoch when the message at the head arrived; 0 when there is none or it is not known.
        HeadArrived,
        /// The property `timestamp` of that message, in seconds; 0 when it has none or is in the log only.
        HeadTimestamp,
        /// Milliseconds since the epoch of the last turn that did something.
        Used,
        /// 1 when some consumer could take a message.
        ConsumersReady,
        /// The bits of `consumer_capacity` at `Used`.
        Capacity,
        /// From here on, counters.
        Published,
        Delivered,
        DeliveredAutoAck,
        Got,
        GotAutoAck,
        GetEmpty,
        Redelivered,
        Acked,
        /// Messages that left for their TTL and became no dead letters.
        ExpiredDiscarded,
        /// Messages that left for want of room and became no dead letters.
        DroppedDiscarded,
        /// Messages that consumers rejected and that became no dead letters.
        RejectedDiscarded,
        /// Publishes that the queue refused.
        Refused,
        /// Messages that left for their TTL as dead letters.
        ExpiredDeadLettered,
        /// Messages that became dead letters for want of room, refused publishes too.
        DroppedDeadLettered,
        /// Messages that consumers rejected and that became dead letters.
        RejectedDeadLettered,
        /// Messages above the limit of deliveries that became no dead letters.
        PoisonDiscarded,
        /// Those that did.
        PoisonDeadLettered,
        /// Dead letters with the strategy at-least-once that other queues have taken.
        LettersArrived,
        /// Of those that a stream has delivered, the ones over AMQP.
        DeliveredSingly,
    }
);

/// The first of the fields of `QueueNumber` that are counters.
pub const QUEUE_COUNTERS_FROM: usize = QueueNumber::Published as usize;

numbers!(
    /// What only quorum queues have to tell, as of the last turn.
    QuorumStatistics,
    QuorumNumber {
        /// Ready messages that came back.
        Returned,
        /// Messages that came back and wait before they are ready again.
        Delayed,
        /// Dead letters that stay until other queues have them.
        Dead,
        /// Body bytes of those.
        DeadBytes,
        /// Milliseconds since the epoch when the first of the delayed messages is due; 0 when there is none.
        NextDelayedAt,
        /// Likewise the last.
        LastDelayedAt,
        /// The index of the message that came last; 0 when none ever did.
        LastIndex,
        /// No message up to this index is left.
        GoneThrough,
        /// What had come and gone when the messages of each priority were counted.
        MovedAtCount,
        /// Open channels that have published to it.
        Publishers,
    }
);

numbers!(
    /// What only streams have to tell, as of the last turn.
    StreamStatistics,
    StreamNumber {
        /// The first offset that is kept.
        First,
        /// The offset of the next message.
        End,
        /// The first offset of the last chunk, or one of that chunk if it was not read since the start.
        LastChunk,
        Segments,
        /// How many messages the slowest consumer is behind.
        Lag,
    }
);

numbers!(
    /// What all connections of the stream protocol did, also those that are gone.
    StreamTotals,
    StreamTotal {
        /// Messages; a batch counts once.
        Received,
        Confirmed,
        /// Messages; each of a batch counts.
        Delivered,
        /// Messages that the node of their reader has read from its own replica, also for clients of AMQP.
        DeliveredByReplicas,
        // From here on, commands and messages that were refused, by the reason.
        AccessRefused,
        AuthenticationFailure,
        FrameTooLarge,
        PreconditionFailed,
        PublisherDoesNotExist,
        SaslMechanismNotSupported,
        StreamAlreadyExists,
        StreamDoesNotExist,
        StreamNotAvailable,
        SubscriptionIdAlreadyExists,
        SubscriptionIdDoesNotExist,
        UnknownFrame,
        VhostAccessFailure,
    }
);

/// The priorities of a quorum queue are 0 to one less.
pub const QUORUM_PRIORITIES: usize = 32;

/// The part of a quorum queue's record that others do without.
#[derive(Debug, Default)]
pub struct QuorumRecord {
    pub numbers: QuorumStatistics,
    by_priority: Lazily<QUORUM_PRIORITIES>,
    first_consumer: Mutex<Option<ConsumerTag>>,
}

impl QuorumRecord {
    /// Ready messages of each priority that were never delivered.
    #[must_use]
    pub fn by_priority(&self) -> [u64; QUORUM_PRIORITIES] {
        self.by_priority.get()
    }

    /// For the owner alone.
    pub fn set_by_priority(&self, counts: &[u64; QUORUM_PRIORITIES]) {
        self.by_priority.set(counts);
    }

    /// The single active consumer, or the first of those that share the queue.
    #[must_use]
    pub fn first_consumer(&self) -> Option<ConsumerTag> {
        self.first_consumer.lock().clone()
    }

    /// For the owner alone.
    pub fn set_first_consumer(&self, tag: Option<&ConsumerTag>) {
        let mut shown = self.first_consumer.lock();
        if shown.as_ref() != tag {
            *shown = tag.cloned();
        }
    }
}

/// A queue as listings show it.
#[derive(Debug, Default)]
pub struct QueueRecord {
    pub numbers: QueueStatistics,
    /// Of a quorum queue, since its first turn.
    pub quorum: OnceLock<Box<QuorumRecord>>,
    /// Of a stream, since its first turn.
    pub stream: OnceLock<Box<StreamStatistics>>,
    /// From arrival to the first delivery.
    pub in_queue: DurationStatistics,
    /// From delivery to acknowledgement.
    pub processing: DurationStatistics,
}

/// Numbers that take no memory as long as all have been 0.
#[derive(Debug, Default)]
struct Lazily<const N: usize>(OnceLock<Box<[AtomicU64; N]>>);

impl<const N: usize> Lazily<N> {
    fn get(&self) -> [u64; N] {
        self.0.get().map_or([0; N], |shown| shown.each_ref().map(|number| number.load(Ordering::Relaxed)))
    }

    fn taken_from(&self, numbers: [u64; N]) -> [u64; N] {
        let own = self.get();
        std::array::from_fn(|at| numbers[at].saturating_sub(own[at]))
    }

    fn set(&self, numbers: &[u64; N]) {
        if self.0.get().is_some() || *numbers != [0; N] {
            let shown = self.0.get_or_init(|| Box::new([const { AtomicU64::new(0) }; N]));
            shown.iter().zip(numbers).for_each(|(shown, number)| shown.store(*number, Ordering::Relaxed));
        }
    }
}

/// Durations that can be read while they are counted.
#[derive(Debug, Default)]
pub struct DurationStatistics {
    counts: Lazily<CLASSES>,
    sum_ms: AtomicU64,
}

impl DurationStatistics {
    /// For the owner alone.
    pub fn set(&self, durations: &Durations) {
        self.sum_ms.store(durations.sum_ms, Ordering::Relaxed);
        self.counts.set(&durations.counts);
    }

    #[must_use]
    pub fn get(&self) -> Durations {
        Durations { counts: self.counts.get(), sum_ms: self.sum_ms.load(Ordering::Relaxed) }
    }
}

numbers!(
    /// A channel. Its connection's task owns it.
    ChannelStatistics,
    ChannelNumber {
        Consumers,
        Unacked,
        Unconfirmed,
        Uncommitted,
        AcksUncommitted,
        Prefetch,
        GlobalPrefetch,
        /// 0 plain, 1 confirms, 2 transactions.
        Mode,
        /// Milliseconds since the epoch of the last thing it did.
        Used,
        /// From here on, counters.
        Published,
        /// Publishes that ask for a confirm.
        PublishedConfirm,
        Confirmed,
        ReturnedUnroutable,
        DroppedUnroutable,
        Delivered,
        DeliveredAutoAck,
        Got,
        GotAutoAck,
        GetEmpty,
        Redelivered,
        Acked,
        /// Publishes by the size of their bodies: up to 100 bytes,
        Size100,
        Size1K,
        Size10K,
        Size100K,
        Size1M,
        Size10M,
        Size50M,
        Size100M,
        /// and more than 100 MB.
        SizeMore,
        /// Body bytes of all publishes.
        SizeSum,
    }
);

numbers!(
    /// An exchange. All connections that publish to it own it together.
    ExchangeStatistics,
    ExchangeNumber { PublishIn, PublishOut, Confirmed, ReturnedUnroutable, DroppedUnroutable }
);

numbers!(
    /// The bytes of a connection. Its task owns it.
    TrafficStatistics,
    TrafficNumber {
        /// Bytes read from the socket.
        Received,
        /// Reads.
        ReceivedCount,
        Sent,
        SentCount,
        /// Bytes that wait for the socket.
        Pending,
    }
);

numbers!(
    /// The log. Shared by all.
    LogStatistics,
    LogNumber {
        /// Records written for queues.
        Writes,
        /// Records read for queues.
        Reads,
    }
);

numbers!(
    /// The writes of a node's WAL, whether it leads or follows.
    WalStatistics,
    WalNumber {
        /// Bytes of records.
        WrittenBytes,
        /// Times that what was submitted was written, and synced if it is to be.
        Commits,
        /// Microseconds that this took.
        CommitMicros,
        /// Microseconds that the latest took.
        LatestCommitMicros,
        /// Commits that took up to 64 microseconds, and likewise.
        Within64,
        Within128,
        Within256,
        Within512,
        Within1024,
        Within2048,
        Within4096,
        Within8192,
        Within16384,
        Within65536,
        Within262144,
        /// Longer.
        Beyond,
    }
);

/// The bounds of the classes of `WalNumber`, from `Within64` on, in microseconds.
pub const COMMIT_BOUNDS_MICROS: [u64; 11] = [64, 128, 256, 512, 1_024, 2_048, 4_096, 8_192, 16_384, 65_536, 262_144];

impl WalStatistics {
    /// Counts a commit that took this long.
    pub fn count_commit(&self, micros: u64) {
        let class =
            COMMIT_BOUNDS_MICROS.iter().position(|bound| micros <= *bound).unwrap_or(COMMIT_BOUNDS_MICROS.len());
        self.add_shared(WalNumber::ALL[WalNumber::Within64 as usize + class], 1);
        self.add_shared(WalNumber::Commits, 1);
        self.add_shared(WalNumber::CommitMicros, micros);
        self.set(WalNumber::LatestCommitMicros, micros);
    }
}

numbers!(
    /// What has come and gone since the start. Shared by all.
    ChurnStatistics,
    ChurnNumber {
        ConnectionsCreated,
        ConnectionsClosed,
        ChannelsCreated,
        ChannelsClosed,
        QueuesDeclared,
        QueuesCreated,
        QueuesDeleted,
    }
);

/// The first of the fields of `ChannelNumber` that are counters.
pub const CHANNEL_COUNTERS_FROM: usize = ChannelNumber::Published as usize;

impl ChannelStatistics {
    /// Counts a publish with a body of this many bytes.
    pub fn count_size(&self, bytes: usize) {
        let field = match bytes {
            0..=100 => ChannelNumber::Size100,
            101..=1_000 => ChannelNumber::Size1K,
            1_001..=10_000 => ChannelNumber::Size10K,
            10_001..=100_000 => ChannelNumber::Size100K,
            100_001..=1_000_000 => ChannelNumber::Size1M,
            1_000_001..=10_000_000 => ChannelNumber::Size10M,
            10_000_001..=50_000_000 => ChannelNumber::Size50M,
            50_000_001..=100_000_000 => ChannelNumber::Size100M,
            _ => ChannelNumber::SizeMore,
        };
        self.add(field, 1);
        self.add(ChannelNumber::SizeSum, bytes as u64);
    }
}

/// Counters of channels that have closed.
pub type ClosedChannels = [u64; ChannelStatistics::COUNT];
/// Counters of connections that have closed; the bytes that wait are none.
pub type ClosedTraffic = [u64; TrafficStatistics::COUNT];

/// What queues and exchanges counted that are gone, so that sums over all never go down. It is part of the snapshot of
/// definitions: whoever reads a snapshot finds what a queue counted in the queue or in here, and never in both.
#[derive(Clone, Debug, Default)]
pub struct RemovedSum {
    /// The gauges are 0.
    pub queues: QueueSum,
    pub exchanges: [u64; ExchangeStatistics::COUNT],
}

/// The same of one vhost, of which there may be thousands: the counters alone.
#[derive(Clone, Debug)]
pub struct RemovedCounters {
    /// The gauges are 0.
    pub queues: [u64; QueueStatistics::COUNT],
    pub exchanges: [u64; ExchangeStatistics::COUNT],
}

impl Default for RemovedCounters {
    fn default() -> Self {
        Self { queues: [0; QueueStatistics::COUNT], exchanges: [0; ExchangeStatistics::COUNT] }
    }
}

impl RemovedCounters {
    /// A queue is gone for good.
    pub fn add_queue(&mut self, record: &QueueRecord) {
        add_all(&mut self.queues[QUEUE_COUNTERS_FROM..], &record.numbers.snapshot()[QUEUE_COUNTERS_FROM..]);
    }

    /// An exchange is gone for good.
    pub fn add_exchange(&mut self, statistics: &ExchangeStatistics) {
        add_all(&mut self.exchanges, &statistics.snapshot());
    }
}

/// What several queues come to.
#[derive(Clone, Copy, Debug)]
pub struct QueueSum {
    pub numbers: [u64; QueueStatistics::COUNT],
    by_type: [[u64; QueueStatistics::COUNT]; 3],
    pub in_queue: Durations,
    pub processing: Durations,
}

impl Default for QueueSum {
    fn default() -> Self {
        let numbers = [0; QueueStatistics::COUNT];
        Self { numbers, by_type: [numbers; 3], in_queue: Durations::default(), processing: Durations::default() }
    }
}

impl QueueSum {
    /// What the queues of one type have counted; not for gauges.
    #[must_use]
    pub fn counter(&self, kind: QueueType, number: QueueNumber) -> u64 {
        self.by_type[kind as usize][number as usize]
    }

    /// Adds everything of a queue, its gauges too.
    pub fn add(&mut self, kind: QueueType, record: &QueueRecord) {
        let numbers = record.numbers.snapshot();
        add_all(&mut self.numbers, &numbers);
        add_all(&mut self.by_type[kind as usize], &numbers);
        self.in_queue.add_all(&record.in_queue.get());
        self.processing.add_all(&record.processing.get());
    }
}

impl RemovedSum {
    /// A queue is gone for good.
    pub fn add_queue(&mut self, kind: QueueType, record: &QueueRecord) {
        self.queues.add(kind, record);
        self.queues.numbers[..QUEUE_COUNTERS_FROM].fill(0);
    }

    /// An exchange is gone for good.
    pub fn add_exchange(&mut self, statistics: &ExchangeStatistics) {
        add_all(&mut self.exchanges, &statistics.snapshot());
    }
}

/// Adds numbers to those in the same places.
pub fn add_all(sums: &mut [u64], numbers: &[u64]) {
    for (sum, number) in sums.iter_mut().zip(numbers) {
        *sum = sum.wrapping_add(*number);
    }
}

/// A connection as listings show it. The facts are filled in as they become known.
#[derive(Debug, Default)]
pub struct ConnectionRecord {
    pub facts: Mutex<ConnectionFacts>,
    pub traffic: TrafficStatistics,
    /// See [`Self::count_anew`].
    traffic_before: Lazily<{ TrafficStatistics::COUNT }>,
    /// Of the stream protocol.
    pub streams: Mutex<StreamClients>,
    channels: Mutex<BTreeMap<u16, Arc<ChannelRecord>>>,
    closed: Arc<Mutex<ClosedSum>>,
    /// The part of that which is its vhost's, once it has one. It changes only while the whole is locked.
    pub closed_in_vhost: OnceLock<Arc<Mutex<ClosedSum>>>,
    churn: Arc<ChurnStatistics>,
    pub stream_totals: Arc<StreamTotals>,
}

/// What channels and connections did that are gone.
#[derive(Clone, Debug)]
pub struct ClosedSum {
    pub channels: ClosedChannels,
    pub traffic: ClosedTraffic,
}

impl Default for ClosedSum {
    fn default() -> Self {
        Self { channels: [0; ChannelStatistics::COUNT], traffic: [0; TrafficStatistics::COUNT] }
    }
}

impl ClosedSum {
    /// Adds the counters of a channel.
    pub fn add_channel(&mut self, record: &ChannelRecord) {
        add_all(&mut self.channels[CHANNEL_COUNTERS_FROM..], &record.statistics.snapshot()[CHANNEL_COUNTERS_FROM..]);
    }

    /// Adds those of a connection, without its channels.
    pub fn add_connection(&mut self, record: &ConnectionRecord) {
        add_all(&mut self.traffic, &record.traffic.snapshot());
        self.traffic[TrafficNumber::Pending as usize] = 0;
    }
}

/// A channel as listings show it.
#[derive(Debug)]
pub struct ChannelRecord {
    pub number: u16,
    pub statistics: ChannelStatistics,
    /// See [`ConnectionRecord::count_anew`].
    before: Lazily<{ ChannelStatistics::COUNT }>,
}

impl ChannelRecord {
    fn count_anew(&self) {
        let mut numbers = self.statistics.snapshot();
        numbers[..CHANNEL_COUNTERS_FROM].fill(0);
        self.before.set(&numbers);
    }

    /// Its gauges, and what it has counted since [`ConnectionRecord::count_anew`].
    #[must_use]
    pub fn recent(&self) -> [u64; ChannelStatistics::COUNT] {
        self.before.taken_from(self.statistics.snapshot())
    }
}

/// Where a connection is in its life, as listings name it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectionState {
    #[default]
    Starting,
    Tuning,
    Opening,
    Running,
    Blocking,
    Blocked,
    Closing,
}

impl ConnectionState {
    pub const ALL: [Self; 7] =
        [Self::Starting, Self::Tuning, Self::Opening, Self::Running, Self::Blocking, Self::Blocked, Self::Closing];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Tuning => "tuning",
            Self::Opening => "opening",
            Self::Running => "running",
            Self::Blocking => "blocking",
            Self::Blocked => "blocked",
            Self::Closing => "closing",
        }
    }
}

/// What is known of a connection.
#[derive(Clone, Debug, Default)]
pub struct ConnectionFacts {
    /// `<peer> -> <own address>`.
    pub name: Arc<str>,
    /// The node that the client is connected to, if it came through one.
    pub node: Option<Arc<str>>,
    pub peer_host: String,
    pub peer_port: u16,
    pub host: String,
    pub port: u16,
    pub user: Option<UserName>,
    pub vhost: Option<VhostName>,
    pub mechanism: String,
    pub client_properties: Arc<FieldTable>,
    pub state: ConnectionState,
    pub channel_max: u16,
    pub frame_max: u32,
    /// Seconds.
    pub heartbeat: u16,
    pub connected_at: Timestamp,
    /// It had another broker before, and is telling this one what it has: none of that is new.
    pub is_returning: bool,
    pub tls: Option<Arc<TlsFacts>>,
    pub protocol: Protocol,
}

/// What a connection of the stream protocol has, by its own numbers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StreamClients {
    pub publishers: BTreeMap<u8, StreamPublisher>,
    pub readers: BTreeMap<u8, StreamReader>,
}

/// A publisher, as listings show it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StreamPublisher {
    pub stream: QueueName,
    pub reference: Option<Arc<str>>,
    /// Messages; a batch counts once.
    pub published: u64,
    pub confirmed: u64,
    /// Those that were refused.
    pub errored: u64,
}

/// A reader, as listings show it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StreamReader {
    pub consumer: super::ids::ConsumerId,
    pub stream: QueueName,
    /// Messages.
    pub consumed: u64,
    /// Chunks that it still takes.
    pub credits: i64,
    /// The offset of the last message that it got.
    pub offset: u64,
    /// It takes turns with others of its name.
    pub is_single: bool,
    pub is_active: bool,
    /// It was told whether it is, and has not answered.
    pub is_asked: bool,
    pub properties: Arc<FieldTable>,
}

/// What a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Amqp091,
    Stream,
}

impl Protocol {
    /// As listings show it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp091 => "AMQP 0-9-1",
            Self::Stream => "stream",
        }
    }
}

impl ConnectionRecord {
    /// `closed` takes up what its channels did once they are gone, `churn` how many came and went.
    #[must_use]
    pub fn new(
        facts: ConnectionFacts,
        closed: &Arc<Mutex<ClosedSum>>,
        churn: &Arc<ChurnStatistics>,
        stream_totals: &Arc<StreamTotals>,
    ) -> Self {
        let (closed, churn, stream_totals) = (Arc::clone(closed), Arc::clone(churn), Arc::clone(stream_totals));
        Self { facts: Mutex::new(facts), closed, churn, stream_totals, ..Self::default() }
    }

    /// A channel that was just opened. After an error a client does not wait for the end of the one that had the number.
    pub fn open_channel(&self, number: u16) -> Arc<ChannelRecord> {
        self.channel(number).iter().for_each(|former| self.close_channel(former));
        let record =
            Arc::new(ChannelRecord { number, statistics: ChannelStatistics::default(), before: Lazily::default() });
        self.channels.lock().insert(number, Arc::clone(&record));
        self.churn.add_shared(ChurnNumber::ChannelsCreated, u64::from(!self.facts.lock().is_returning));
        record
    }

    /// The connection goes on with another broker, which is told only what is counted from now on: it would take all for the work of a moment.
    pub fn count_anew(&self) {
        let mut traffic = self.traffic.snapshot();
        traffic[TrafficNumber::Pending as usize] = 0;
        self.traffic_before.set(&traffic);
        self.channels().iter().for_each(|channel| channel.count_anew());
    }

    /// Since then.
    #[must_use]
    pub fn recent_traffic(&self) -> [u64; TrafficStatistics::COUNT] {
        self.traffic_before.taken_from(self.traffic.snapshot())
    }

    /// A channel is gone: what it counted goes to the sum in the same breath, so that no reader misses it or sees it twice.
    pub fn close_channel(&self, record: &Arc<ChannelRecord>) {
        let mut closed = self.closed.lock();
        let mut channels = self.channels.lock();
        if channels.get(&record.number).is_some_and(|current| Arc::ptr_eq(current, record)) {
            channels.remove(&record.number);
            closed.add_channel(record);
            self.closed_in_vhost.get().inspect(|part| part.lock().add_channel(record));
            self.churn.add_shared(ChurnNumber::ChannelsClosed, 1);
        }
    }

    /// All channels are gone with their connection.
    pub fn close_all_channels(&self) {
        for channel in self.channels() {
            self.close_channel(&channel);
        }
    }

    /// The channels that are open, by number.
    #[must_use]
    pub fn channels(&self) -> Vec<Arc<ChannelRecord>> {
        self.channels.lock().values().cloned().collect()
    }

    #[must_use]
    pub fn channel(&self, number: u16) -> Option<Arc<ChannelRecord>> {
        self.channels.lock().get(&number).cloned()
    }

    #[must_use]
    pub fn channel_count(&self) -> usize {
        self.channels.lock().len()
    }
}

/// Publishes of one connection to one exchange, gathered so that the shared counters are touched once a batch.
#[derive(Debug, Default)]
pub struct PublishRun {
    exchange: Option<Arc<ExchangeStatistics>>,
    published: u64,
    routed: u64,
}

impl PublishRun {
    /// Counts a publish that went to this many queues.
    #[inline]
    pub fn count(&mut self, exchange: &Arc<ExchangeStatistics>, queues: usize) {
        if self.exchange.as_ref().is_none_or(|current| !Arc::ptr_eq(current, exchange)) {
            self.flush();
            self.exchange = Some(Arc::clone(exchange));
        }
        self.published += 1;
        self.routed += queues as u64;
    }

    /// Hands what was counted to the exchange.
    pub fn flush(&mut self) {
        if let Some(exchange) = &self.exchange
            && self.published > 0
        {
            exchange.add_shared(ExchangeNumber::PublishIn, self.published);
            exchange.add_shared(ExchangeNumber::PublishOut, self.routed);
            self.published = 0;
            self.routed = 0;
        }
    }
}

/// How many of the bytes of so many messages are those of the persistent ones. They are not told apart: a queue's messages are mostly alike.
#[must_use]
pub fn persistent_bytes(bytes: u64, persistent: u64, messages: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(persistent) / u128::from(messages.max(1))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_channel_counted_stays_in_the_sum() {
        let (closed, churn) = (Arc::default(), Arc::<ChurnStatistics>::default());
        let connection = ConnectionRecord::new(ConnectionFacts::default(), &closed, &churn, &Arc::default());
        let first = connection.open_channel(1);
        first.statistics.add(ChannelNumber::Published, 3);
        first.statistics.set(ChannelNumber::Unacked, 7);
        connection.close_channel(&first);
        connection.close_channel(&first);
        assert_eq!(closed.lock().channels[ChannelNumber::Published as usize], 3);
        assert_eq!(closed.lock().channels[ChannelNumber::Unacked as usize], 0, "a gauge is gone with its channel");
        let again = connection.open_channel(1);
        connection.close_channel(&first);
        assert_eq!(connection.channel_count(), 1, "a late close of the old channel does not touch the new one");
        again.statistics.add(ChannelNumber::Published, 1);
        connection.close_all_channels();
        assert_eq!(closed.lock().channels[ChannelNumber::Published as usize], 4);
        assert_eq!(churn.get(ChurnNumber::ChannelsCreated), 2);
        assert_eq!(churn.get(ChurnNumber::ChannelsClosed), 2, "each is closed once");
    }

    #[test]
    fn the_next_broker_hears_of_gauges_and_of_what_is_counted_from_then_on() {
        let connection = ConnectionRecord::default();
        let channel = connection.open_channel(1);
        let count = |count| {
            [ChannelNumber::Published, ChannelNumber::Unacked]
                .into_iter()
                .for_each(|it| channel.statistics.add(it, count));
            [TrafficNumber::Sent, TrafficNumber::Pending].into_iter().for_each(|it| connection.traffic.add(it, count));
        };
        count(100);
        connection.count_anew();
        count(1);
        assert_eq!(
            [ChannelNumber::Published, ChannelNumber::Unacked].map(|it| channel.recent()[it as usize]),
            [1, 101]
        );
        assert_eq!(
            [TrafficNumber::Sent, TrafficNumber::Pending].map(|it| connection.recent_traffic()[it as usize]),
            [1, 101]
        );
    }

    #[test]
    fn what_a_queue_counted_stays_in_the_sum_and_its_gauges_do_not() {
        let record = QueueRecord::default();
        record.numbers.set(QueueNumber::Ready, 5);
        record.numbers.set(QueueNumber::Acked, 7);
        let mut durations = Durations::default();
        durations.add(20);
        record.in_queue.set(&durations);
        let mut removed = RemovedSum::default();
        removed.add_queue(QueueType::Classic, &record);
        removed.add_queue(QueueType::Quorum, &record);
        assert_eq!(removed.queues.counter(QueueType::Quorum, QueueNumber::Acked), 7);
        assert_eq!(removed.queues.numbers[QueueNumber::Ready as usize], 0);
        assert_eq!(removed.queues.numbers[QueueNumber::Acked as usize], 14);
        assert_eq!((removed.queues.in_queue.sum_ms, removed.queues.in_queue.counts[3]), (40, 2));
    }
}
