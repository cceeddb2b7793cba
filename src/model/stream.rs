//! Streams as clients of the stream protocol use them: entries in the form in which they write and read them, what they ask, and
//! what they are told.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ids::{ConsumerId, QueueId, Timestamp};
use super::names::{ExchangeName, QueueName, RoutingKey};
use super::table::FieldTable;

/// Bytes of memory that the entries of one publish take besides their own: the handle, its count, the rounding of the allocation.
pub const PIECE_OVERHEAD: usize = 64;
/// Likewise a chunk, or its delivery: what is said of it, and its place among others.
pub const CHUNK_OVERHEAD: usize = 320;

/// Where in a stream somebody begins to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OffsetSpec {
    First,
    /// With the first message of the last chunk.
    Last,
    /// Behind all that there is.
    Next,
    At(u64),
    /// With the first chunk that was written then or later.
    Since(Timestamp),
    /// The same, so many milliseconds ago.
    Ago(u64),
}

/// Entries behind each other as their publisher wrote them: each a length and a message, or a batch of several that it packed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entries {
    /// Between nodes they follow the rest as they are.
    #[serde(skip)]
    pub bytes: Bytes,
    /// A batch counts once.
    pub count: u16,
    /// Each message of a batch counts.
    pub messages: u32,
    pub values: FilterValues,
}

impl Entries {
    /// Bytes of memory that they take on their way and in their stream.
    #[must_use]
    pub fn cost(&self) -> usize {
        PIECE_OVERHEAD + self.bytes.len() + size_of_val(&self.values.hashes[..])
    }
}

/// What readers can ask for among some messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilterValues {
    /// Of the values that there are; ascending.
    pub hashes: Vec<u64>,
    /// Some messages have no value.
    pub has_unfiltered: bool,
}

impl FilterValues {
    /// Makes hashes that were gathered in any order what they have to be.
    pub fn sort(&mut self) {
        self.hashes.sort_unstable();
        self.hashes.dedup();
        self.hashes.shrink_to_fit();
    }

    /// Whether both may have one of the same values; to have none is one.
    #[must_use]
    pub fn meets(&self, others: &Self) -> bool {
        let (few, many) = if self.hashes.len() < others.hashes.len() { (self, others) } else { (others, self) };
        self.has_unfiltered && others.has_unfiltered
            || few.hashes.iter().any(|hash| many.hashes.binary_search(hash).is_ok())
    }
}

/// Of messages with these values; an empty one is none.
impl<'a> FromIterator<&'a [u8]> for FilterValues {
    fn from_iter<T: IntoIterator<Item = &'a [u8]>>(values: T) -> Self {
        let mut all = Self::default();
        for value in values {
            if value.is_empty() {
                all.has_unfiltered = true;
            } else {
                all.hashes.push(hash(value));
            }
        }
        all.sort();
        all
    }
}

/// FNV-1a: the log has it, so it stays what it is.
fn hash(value: &[u8]) -> u64 {
    value.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// A publisher or a subscription of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handle {
    /// The client's number of it, which it may give to another as soon as this one has ended.
    pub id: u8,
    /// The connection's own, which it does not: what is still on its way to one is not for the next.
    pub serial: u32,
}

/// Messages of a publisher.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    /// Its place among those of its connection, from 1 on.
    pub serial: u64,
    pub publisher: Handle,
    /// Its name, also on other connections: what it has numbered no higher than something before is there already.
    pub reference: Option<Arc<str>>,
    /// The publisher's numbers of the entries.
    pub ids: Vec<u64>,
    pub entries: Entries,
}

/// A reader as it subscribes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The client's number of it.
    pub subscription: u8,
    pub consumer: ConsumerId,
    pub from: OffsetSpec,
    /// Chunks that it takes.
    pub credit: u16,
    /// It wants messages with one of these values alone; with none, all.
    pub values: Vec<Bytes>,
    /// It wants messages without a value as well.
    pub match_unfiltered: bool,
    pub group: Option<GroupMember>,
    /// As the client gave them, for listings.
    pub properties: Arc<FieldTable>,
}

/// A reader that takes turns with others of the same name: one at a time gets messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub name: Arc<str>,
    /// The stream's place in its super stream: the active one is spread over the members by it.
    pub partition: Option<usize>,
    /// Members line up by this, whichever node leads. The stream sets it.
    pub joined: Timestamp,
}

/// Whether a member of a group is the one that gets messages. Other readers are active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Turn {
    Waiting,
    /// It was told that it is, and has not answered: since when.
    Beginning(Timestamp),
    Active,
    /// It was told that it is not any more.
    Ending(Timestamp),
}

impl Turn {
    /// Of a reader that has just subscribed.
    #[must_use]
    pub fn first(request: &ReadRequest) -> Self {
        if request.group.is_some() { Self::Waiting } else { Self::Active }
    }

    /// Once the reader has answered; none if it was told nothing.
    #[must_use]
    pub fn acknowledged(self) -> Option<Self> {
        match self {
            Self::Beginning(_) => Some(Self::Active),
            Self::Ending(_) => Some(Self::Waiting),
            Self::Waiting | Self::Active => None,
        }
    }
}

/// A reader as its client knows it by now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReaderState {
    /// From where it goes on.
    pub request: ReadRequest,
    /// Chunks that it still takes.
    pub credit: i64,
    pub turn: Turn,
}

impl From<ReadRequest> for ReaderState {
    fn from(request: ReadRequest) -> Self {
        Self { credit: request.credit.into(), turn: Turn::first(&request), request }
    }
}

/// All that a connection has of one stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attachment {
    pub name: QueueName,
    /// Their names, by the client's numbers.
    pub publishers: BTreeMap<u8, Option<Arc<str>>>,
    /// By the serials of their consumers.
    pub readers: BTreeMap<u32, ReaderState>,
}

/// A host and a port, as clients are told.
pub type Address = (String, u16);

/// The nodes of a cluster that clients are told of: the one that leads, then others, each address once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    pub plain: Vec<Address>,
    pub tls: Vec<Address>,
}

/// What a reader is to get from the replica of its own node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Referral {
    /// From this offset on; for a client of the stream protocol, from the chunk that has it.
    pub from: u64,
    /// Nothing from here on: a chunk begins there.
    pub to: u64,
    /// So many deliveries at most: chunks, or messages for a client of AMQP.
    pub credit: u16,
    /// As in [`ReadRequest`].
    pub values: Vec<Vec<u8>>,
    pub match_unfiltered: bool,
    /// As in [`ChunkDelivery`], and so not for clients of AMQP: it crosses in [`StreamEvent::Referred`].
    #[serde(skip)]
    pub last_chunk: u64,
}

/// A [`Referral`] with whom it is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Referred {
    pub stream: QueueId,
    pub name: QueueName,
    pub consumer: ConsumerId,
    pub referral: Referral,
}

/// What has come of a [`Referral`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Where the reader goes on: where it stood, if the replica had nothing for it.
    pub next: u64,
    /// The offset of the last message that it got, if it got any.
    pub last: u64,
    /// What it got.
    pub deliveries: u16,
    pub messages: u64,
    pub bytes: u64,
}

impl Progress {
    /// Nothing has.
    #[must_use]
    pub fn none(referral: &Referral) -> Self {
        Self { next: referral.from, ..Self::default() }
    }

    /// Counts a delivery of so many messages and bytes, the last of them at this offset.
    pub fn add(&mut self, messages: u64, bytes: u64, last: u64) {
        self.deliveries += 1;
        (self.messages, self.bytes, self.last) = (self.messages + messages, self.bytes + bytes, last);
    }
}

/// What a connection wants of one stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamOrder {
    Append(Append),
    /// A publisher is there, and is to be told when the stream goes. Answered.
    DeclarePublisher {
        number: u32,
        publisher: u8,
        reference: Option<Arc<str>>,
    },
    DeletePublisher {
        publisher: u8,
    },
    /// Answered.
    Subscribe {
        number: u32,
        request: Box<ReadRequest>,
    },
    Unsubscribe {
        consumer: ConsumerId,
    },
    /// A reader takes so many chunks more, or fewer.
    Credit {
        consumer: ConsumerId,
        credit: i16,
    },
    /// A reader knows that it is active, or is not any more. It may go on somewhere else.
    Acknowledged {
        consumer: ConsumerId,
        from: Option<OffsetSpec>,
    },
    /// A reader's node has done what it was referred to for.
    Progress {
        consumer: ConsumerId,
        progress: Progress,
    },
    /// Keeps an offset under a name.
    StoreOffset {
        number: u32,
        reference: Arc<str>,
        offset: u64,
    },
    /// Answered.
    Ask {
        number: u32,
        question: StreamQuestion,
    },
    /// It had this when another node led. Its groups stay as they were until [`Self::Regroup`].
    Resume(Attachment),
    /// All are back that come back: a member's group goes on without the others.
    Regroup {
        consumer: ConsumerId,
    },
    /// A consumer of AMQP that is about to come back has so many deliveries, whatever was claimed.
    Holds {
        consumer: ConsumerId,
        count: u64,
    },
}

/// What a stream keeps under names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrackedKind {
    /// The highest number of a publisher's messages.
    Sequence,
    /// Where a consumer was.
    Offset,
}

/// What a stream can tell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamQuestion {
    /// The highest number of a publisher's messages.
    Sequence(Arc<str>),
    /// The offset that is kept under a name.
    Offset(Arc<str>),
    Statistics,
    /// Where a chunk begins.
    Resolve(OffsetSpec),
}

/// The number of a `CheckAgain` that is asked only because time has passed; no other request has it. It is left out where a service would have to
/// answer: publishes would wait for that, stream after stream, and end whenever it is away.
pub const ROUTINE: u32 = u32::MAX;

/// What a connection wants of streams by their names. All are answered but `StoreOffset` and `CheckAgain`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamAsk {
    Create {
        stream: QueueName,
        arguments: FieldTable,
    },
    Delete {
        stream: QueueName,
    },
    /// Streams behind a direct exchange, each under its key.
    CreateSuper {
        name: ExchangeName,
        partitions: Vec<(QueueName, RoutingKey)>,
        arguments: FieldTable,
    },
    DeleteSuper {
        name: ExchangeName,
    },
    DeclarePublisher {
        publisher: u8,
        stream: QueueName,
        reference: Option<Arc<str>>,
    },
    Subscribe {
        stream: QueueName,
        super_stream: Option<ExchangeName>,
        request: Box<ReadRequest>,
    },
    StoreOffset {
        stream: QueueName,
        reference: Arc<str>,
        offset: u64,
    },
    Ask {
        stream: QueueName,
        question: StreamQuestion,
    },
    /// Ends all that the connection has of a stream, with `StreamEvent::Gone`, unless its user may still have all of it.
    CheckAgain {
        stream: QueueId,
        publishers: Vec<u8>,
        readers: Vec<ConsumerId>,
    },
    /// Which of these there are.
    Find {
        streams: Vec<QueueName>,
    },
    /// The streams that messages with this key go to.
    Route {
        exchange: ExchangeName,
        key: RoutingKey,
    },
    /// The streams of a super stream, in their order.
    Partitions {
        exchange: ExchangeName,
    },
    /// Nothing: answered when all that it has published and stored is on the disk, and confirmed.
    Flush,
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamAnswer {
    Done,
    /// A publisher or reader of this stream.
    Joined(QueueId),
    /// An offset, or the number of a message.
    Number(u64),
    Names(Vec<String>),
    /// In the order in which they were asked for, each with why it is not found if that is so.
    Found(Vec<(QueueName, Option<StreamRefusal>)>),
    Statistics(ChunkStatistics),
    Refused(StreamRefusal),
}

/// Where a stream stands; nothing of an empty one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkStatistics {
    pub first: Option<u64>,
    /// The offset of the last chunk's first message.
    pub last_chunk: Option<u64>,
    /// The offset of the last message.
    pub last: Option<u64>,
}

/// Why it cannot be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamRefusal {
    NoStream,
    Exists,
    NotAllowed,
    /// What was asked for does not fit what there is, or is not possible.
    Precondition,
    /// No offset is kept under the name.
    NoOffset,
}

/// Messages as readers get them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkDelivery {
    /// The offset of its first message.
    pub first: u64,
    /// The same of the stream's last chunk: by that clients know how far behind they are.
    pub last_chunk: u64,
    pub time: Timestamp,
    pub count: u16,
    pub messages: u32,
    /// CRC-32 of all bytes.
    pub checksum: u32,
    /// The entries, one piece behind the other. Between nodes they follow the rest as they are.
    #[serde(skip)]
    pub pieces: Vec<Bytes>,
}

impl ChunkDelivery {
    /// Bytes of credit that it takes until it is written.
    #[must_use]
    pub fn cost(&self) -> usize {
        CHUNK_OVERHEAD + size_of_val(&self.pieces[..]) + self.length()
    }

    /// Bytes of the entries.
    #[must_use]
    pub fn length(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

/// What a connection is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamEvent {
    Answer {
        number: u32,
        answer: StreamAnswer,
    },
    /// These messages of a publisher are on the disk.
    Confirmed {
        /// Of their [`Append`].
        serial: u64,
        publisher: Handle,
        ids: Vec<u64>,
    },
    /// These are not, and will not be: the stream is gone.
    Lost {
        serial: u64,
        publisher: Handle,
        ids: Vec<u64>,
    },
    Chunk {
        subscription: Handle,
        chunk: ChunkDelivery,
        /// Bytes of the connection's delivery credit.
        cost: usize,
    },
    /// A reader is to be the one that gets messages, or not any more. It has to answer.
    Activity {
        subscription: Handle,
        is_active: bool,
    },
    /// It has not answered in time.
    Overdue {
        subscription: Handle,
    },
    /// The stream is gone, with all that the connection had of it.
    Gone {
        stream: QueueName,
        id: QueueId,
    },
    /// For the node of a client: where a reader begins that has said so, in terms that mean the same later, and its place in its group.
    Placed {
        subscription: Handle,
        from: OffsetSpec,
        group: Option<GroupMember>,
    },
    /// Likewise: `Event::Referred` with what it lacks.
    Referred {
        referred: Box<Referred>,
        last_chunk: u64,
    },
    /// Likewise, before it is told which streams there are.
    Nodes(Arc<Nodes>),
}
