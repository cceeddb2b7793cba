//! What a front end may ask of the broker, and what it hears back.
//!
//! Requests go forward in order. Publishes and settlements are answered by events only when there is something to say;
//! an `Ask` is answered by exactly one `Answer` or `Exception` for its channel, and the channel waits for it.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::browse::Browsed;
use super::consumer::ConsumerView;
use super::exception::Exception;
use super::ids::{ChannelRef, ConsumerId, MessageIndex, QueueId, Timestamp};
use super::message::Message;
use super::names::{ConsumerTag, ExchangeName, QueueName, RoutingKey, UserName, VhostName};
use super::stream::{Progress, Referred, StreamAsk, StreamEvent, StreamOrder, TrackedKind};
use super::table::FieldTable;

/// The number of a `Sync` by which a connection tells a node that begins to lead that it has its consumers again. It is answered when
/// all others have theirs.
pub const RESUMED: u64 = 0;
/// The number of a `Sync` by which a node that stops says that the end of a connection is not its client's doing. Nobody waits for an
/// answer, which earlier releases give.
pub const SENT_AWAY: u64 = u64::MAX;
/// Set in the numbers of publishes whose confirms only the client's node asks for. On their channel they come before all others.
pub const UNASKED: u64 = 1 << 63;

/// From a front end to its session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Answered by `Event::LoggedIn` or `Event::LoginRefused`.
    Login {
        mechanism: Mechanism,
    },
    /// Answered by `Event::VhostOpened` or a connection exception.
    OpenVhost(VhostName),
    /// Answered by `Event::SecretUpdated` or a connection exception.
    UpdateSecret(Vec<u8>),
    /// Ends the consumer unless the user may still read from its queue; then `Event::ConsumerCancelled` says so.
    CheckConsumer {
        consumer: ConsumerId,
        tag: ConsumerTag,
        queue: QueueName,
    },
    /// A channel exists from here on.
    OpenChannel(ChannelRef),
    Publish(PublishRequest),
    Settle(Settlement),
    Ask {
        channel: ChannelRef,
        ask: Ask,
    },
    /// Ends the channel: consumers end, deliveries are requeued, requests that follow it are discarded until it is
    /// opened again. Answered by `Answer::ChannelClosed`.
    CloseChannel(ChannelRef),
    /// Ends everything of the connection, its exclusive queues included. Answered by `Event::ConnectionClosed`.
    CloseConnection,
    /// This many bytes of deliveries left for the socket: their credit is free again.
    DeliveriesSent {
        bytes: usize,
    },
    /// Answered by `Event::Synced` with this number, once all settlements before it outlive the broker. One at a time. But see
    /// [`RESUMED`].
    Sync {
        number: u64,
    },
    /// The answer to `Event::Referred`, before anything that the client says of what it got.
    Progress {
        stream: QueueId,
        consumer: ConsumerId,
        progress: Progress,
    },
    /// What a client of the stream protocol wants of streams by their names. Answered under this number.
    AskOfStreams {
        number: u32,
        ask: Box<StreamAsk>,
    },
    /// What it wants of one where it has a publisher or reader.
    OrderOfStream {
        stream: QueueId,
        order: Box<StreamOrder>,
    },
}

/// A login as the client presents it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mechanism {
    /// PLAIN and AMQPLAIN alike: a name and a password.
    Password {
        user: UserName,
        password: Vec<u8>,
        mechanism: Cow<'static, str>,
    },
    Anonymous,
    /// Somebody who has logged in before, at another node of this broker. No client can say so.
    Known {
        user: UserName,
    },
    /// EXTERNAL: the name is the one of the client certificate, which the transport has checked; otherwise the reason
    /// why it gives none.
    External {
        user: Result<UserName, String>,
    },
}

impl std::fmt::Debug for Mechanism {
    /// Never shows the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Password { user, mechanism, .. } => write!(f, "{mechanism}({user})"),
            Self::Known { user } => write!(f, "as before({user})"),
            Self::Anonymous => f.write_str("ANONYMOUS"),
            Self::External { user: Ok(user) } => write!(f, "EXTERNAL({user})"),
            Self::External { user: Err(reason) } => write!(f, "EXTERNAL({reason})"),
        }
    }
}

/// `basic.publish` with its content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PublishRequest {
    pub channel: ChannelRef,
    pub message: Message,
    pub mandatory: bool,
    /// The publish's number on a channel in confirm or transaction mode.
    pub sequence: Option<u64>,
    /// Held until the transaction commits.
    pub transactional: bool,
}

/// Deliveries of one consumer (or get holder) that are settled alike.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub queue: QueueId,
    pub consumer: ConsumerId,
    pub indexes: Vec<MessageIndex>,
    pub outcome: SettleOutcome,
}

/// What the client said of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleOutcome {
    Ack,
    /// Back into the queue: in a classic one to its original position.
    Requeue,
    /// The same, and it counts as a delivery that failed.
    Fail,
    /// Dead-letter with reason rejected, or drop.
    Reject,
}

/// Requests that are answered, one at a time on a channel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ask {
    DeclareExchange(DeclareExchange),
    DeleteExchange {
        exchange: ExchangeName,
        if_unused: bool,
    },
    DeclareQueue(DeclareQueue),
    DeleteQueue {
        queue: QueueName,
        if_unused: bool,
        if_empty: bool,
    },
    PurgeQueue {
        queue: QueueName,
    },
    /// Whether messages of a queue may be read and, if an exchange is named, be published there: with this routing key, or
    /// with any.
    CheckAccess {
        reads: QueueName,
        writes: Option<(ExchangeName, Option<RoutingKey>)>,
    },
    Bind(BindingRequest),
    Unbind(BindingRequest),
    Consume(ConsumeRequest),
    Cancel {
        consumer: ConsumerId,
        tag: ConsumerTag,
    },
    Get {
        queue: QueueName,
        no_ack: bool,
        holder: ConsumerId,
    },
    /// The channel-wide limit of unacknowledged deliveries; 0 removes it.
    ChannelPrefetch {
        limit: u16,
    },
    /// Requeues the deliveries; answered before any of them is delivered again.
    Recover {
        settlements: Vec<Settlement>,
    },
    /// Publishes what the channel's transaction holds, then settles. The verdicts follow as confirms.
    Commit {
        settlements: Vec<Settlement>,
    },
    /// Drops the publishes that the channel's transaction holds.
    Rollback,
    /// Nothing: answered when everything before it has been accepted.
    Proceed,
    /// A consumer of this stream goes on with a broker that may know nothing of it, and holds so many deliveries. No front end asks that.
    ReadOn {
        request: ConsumeRequest,
        stream: QueueId,
        unsettled: u64,
    },
}

/// `exchange.declare`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeclareExchange {
    pub exchange: ExchangeName,
    pub kind: String,
    pub passive: bool,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: FieldTable,
}

/// `queue.declare`; an empty name asks for a generated one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeclareQueue {
    pub queue: QueueName,
    pub passive: bool,
    pub durable: bool,
    pub exclusive: bool,
    pub auto_delete: bool,
    pub arguments: FieldTable,
}

/// `queue.bind`, `queue.unbind`, `exchange.bind`, `exchange.unbind`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BindingRequest {
    pub source: ExchangeName,
    pub destination: super::entity::Destination,
    pub key: RoutingKey,
    pub arguments: FieldTable,
}

/// `basic.consume`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConsumeRequest {
    pub consumer: ConsumerId,
    pub queue: QueueName,
    pub tag: ConsumerTag,
    pub prefetch: u16,
    pub no_ack: bool,
    pub exclusive: bool,
    pub arguments: FieldTable,
    /// It was there before another node began to lead: instead of being refused it is cancelled.
    pub resumes: bool,
}

/// From the broker to a front end.
#[derive(Debug, Serialize, Deserialize)]
pub enum Event {
    LoggedIn,
    LoginRefused,
    /// Follows `LoggedIn` for a client of another node: its name is enough from now on, and nobody has to keep the password.
    KnownByName,
    VhostOpened,
    SecretUpdated,
    Deliver {
        queue: QueueId,
        delivery: Delivery,
    },
    /// A shard's verdict on the channel's publishes `first..=last`, for all their queues in it: a rejection if one refused.
    Confirm {
        channel: ChannelRef,
        first: u64,
        last: u64,
        confirmed: bool,
    },
    /// A tracked publish has this many verdicts, one for each copy that went to shards; said when it is not one. That it is
    /// one tells the node of a client which publish was returned and is not confirmed yet.
    Routed {
        channel: ChannelRef,
        sequence: u64,
        verdicts: u32,
    },
    /// A mandatory publish had no queue to go to.
    Return {
        channel: ChannelRef,
        message: Message,
    },
    Answer {
        channel: ChannelRef,
        answer: Answer,
    },
    /// A publish on the channel was refused.
    PublishRefused {
        channel: ChannelRef,
        exception: Exception,
    },
    /// The channel's request was refused; a hard one closes the connection.
    Exception {
        channel: Option<ChannelRef>,
        exception: Exception,
    },
    /// A delivery to this consumer was not acknowledged in time. With a tag the queue has ended the consumer, and a client
    /// that knows of such ends is told; in all other cases its channel closes with 406.
    ConsumerTimeout {
        consumer: ConsumerId,
        timeout_ms: u64,
        ended: Option<ConsumerTag>,
    },
    /// The broker ended the consumer: its queue is gone, or the user may not read from it any more.
    ConsumerCancelled {
        consumer: ConsumerId,
        tag: ConsumerTag,
    },
    /// A resource alarm holds this connection's publishes back.
    Blocked {
        reason: Cow<'static, str>,
    },
    Unblocked,
    /// Everything of the connection has ended.
    ConnectionClosed,
    /// The answer to `Request::Sync`.
    Synced {
        number: u64,
    },
    /// The broker wants the connection closed: 320 with this text.
    Shutdown {
        text: String,
    },
    /// The connection is to be closed at once: 320 with this text.
    ForceClose {
        text: String,
    },
    /// For the node of a client, if it has said that it takes them: it is to deliver from its own replica of a stream. Answered by
    /// `Request::Progress`.
    Referred(Box<Referred>),
    /// For clients of the stream protocol.
    Stream(Box<StreamEvent>),
    /// From a stand-in, for the node of a client: which stream a consumer reads. Another one may have that name when a node leads again.
    /// A leader tells it for the sake of `since`.
    Reads {
        consumer: ConsumerId,
        stream: QueueId,
        /// If it has said how long ago it begins: by then that would be another time.
        since: Option<Timestamp>,
    },
    /// For the node of a client, if it has said that it takes them: before `LoggedIn`, and whenever they change.
    Incarnations(Incarnations),
    /// For the session itself, never for a front end.
    #[serde(skip)]
    Internal(Internal),
}

/// What tells the things of a client from others that get their names while its node is out of reach. Its node passes that on from broker to broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnations {
    /// That of its user, if it is known by name.
    pub user: Option<u64>,
    /// The last one made of the queues that it has consumed from. Ids rise, so none of its consumers belongs to a later one.
    pub newest_queue: Option<QueueId>,
}

/// What shards tell a session.
#[derive(Debug)]
pub enum Internal {
    /// One shard has carried out its part of what the channel waits for.
    Joined { channel: ChannelRef },
    /// One shard has ended everything of the connection.
    ShardDown,
    /// The queue went away before its shard heard of this.
    AskAgain { channel: ChannelRef, ask: Box<Ask> },
    /// Everything before it is durable.
    Durable,
    /// The consumers of the queues that were asked about.
    Consumers { consumers: Vec<(QueueId, ConsumerView)> },
    /// What a stream keeps under names.
    Tracked(Vec<(TrackedKind, String, u64)>),
    /// Messages of a stream with their offsets, from one on, as far as they are in memory in any case.
    Recent { first: u64, messages: Vec<(u64, Message)> },
    /// What a look at a queue's messages found; none when there is no such queue.
    Browsed(Option<Browsed>),
}

/// One message for one consumer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delivery {
    pub consumer: ConsumerId,
    /// Its place in the queue, which its acknowledgement names.
    pub index: MessageIndex,
    /// Of the connection's delivery credit, in bytes.
    pub cost: usize,
    pub redelivered: bool,
    /// It is not to leave before all is durable that its queue had for the log until then. Without acknowledgements it may stay in its
    /// queue until the consumer's node says that it has it.
    pub durably: bool,
    /// Its index is one above its offset in a stream, of which the client is told.
    pub is_of_stream: bool,
    pub message: Message,
}

/// The outcome of an `Ask` or a `CloseChannel`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// A consumer reads a stream, from this offset on if that is known already.
    Reading(Option<u64>),
    QueueDeclared {
        queue: QueueName,
        ready: u64,
        consumers: u64,
    },
    /// The queue is deleted or purged; the number of messages that went.
    Messages(u64),
    Got {
        queue: QueueId,
        index: MessageIndex,
        redelivered: bool,
        message: Message,
        ready: u64,
    },
    Empty,
    ChannelClosed,
}
