//! Definitions of exchanges, queues and bindings, and the one table of queue arguments that declaration, equivalence
//! and documentation read.

use std::fmt::Write as _;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{ConnectionId, QueueId};
use super::names::{ExchangeName, QueueName, RoutingKey, VhostName};
use super::policy::AppliedPolicy;
use super::statistics::QueueRecord;
use super::table::{FieldTable, FieldValue};

/// The longest TTL, expiry or expiration: ten years in milliseconds, RabbitMQ's limit.
pub const EXPIRY_MAX_MS: i64 = 315_360_000_000;

/// What an exchange does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeKind {
    Direct,
    Fanout,
    Topic,
    Headers,
    ConsistentHash,
    ModulusHash,
    Random,
    LocalRandom,
    RecentHistory,
}

impl ExchangeKind {
    const NAMES: [(&'static str, Self); 9] = [
        ("direct", Self::Direct),
        ("fanout", Self::Fanout),
        ("topic", Self::Topic),
        ("headers", Self::Headers),
        ("x-consistent-hash", Self::ConsistentHash),
        ("x-modulus-hash", Self::ModulusHash),
        ("x-random", Self::Random),
        ("x-local-random", Self::LocalRandom),
        ("x-recent-history", Self::RecentHistory),
    ];

    /// The kind declared as `name`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind)
    }

    /// All kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::NAMES.iter().map(|(_, kind)| *kind)
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, kind)| *kind == self).map_or("direct", |(name, _)| name)
    }
}

/// An exchange as declared.
#[derive(Clone, Debug, PartialEq)]
pub struct Exchange {
    pub name: ExchangeName,
    pub kind: ExchangeKind,
    pub durable: bool,
    pub auto_delete: bool,
    /// Publishing to it is refused; only bindings lead here.
    pub internal: bool,
    pub arguments: FieldTable,
    /// From the argument `alternate-exchange`; it need not exist.
    pub alternate: Option<ExchangeName>,
}

/// Where a binding leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Destination {
    Queue(QueueName),
    Exchange(ExchangeName),
}

/// A binding; all four fields are its identity, arguments sorted by key.
#[derive(Clone, Debug, PartialEq)]
pub struct Binding {
    pub source: ExchangeName,
    pub destination: Destination,
    pub key: RoutingKey,
    pub arguments: FieldTable,
}

/// A queue as declared.
#[derive(Clone, Debug)]
pub struct Queue {
    pub id: QueueId,
    pub vhost: VhostName,
    pub name: QueueName,
    pub durable: bool,
    /// The connection that owns it, for an exclusive queue.
    pub exclusive: Option<ConnectionId>,
    pub auto_delete: bool,
    pub arguments: FieldTable,
    /// From the arguments and what the policies say.
    pub options: QueueOptions,
    pub policy: Option<Arc<AppliedPolicy>>,
    pub statistics: Arc<QueueRecord>,
}

impl Queue {
    #[must_use]
    pub fn queue_type(&self) -> QueueType {
        QueueType::of(&self.arguments)
    }
}

/// The implementations a queue can ask for with `x-queue-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueType {
    Classic,
    Quorum,
    Stream,
}

impl QueueType {
    /// The type of a queue with these checked arguments.
    #[must_use]
    pub fn of(arguments: &FieldTable) -> Self {
        let name = arguments.find("x-queue-type").and_then(FieldValue::as_str);
        name.and_then(Self::from_name).unwrap_or(Self::Classic)
    }

    /// The type that a declaration asks for by this text, which may be empty.
    #[must_use]
    pub fn from_argument(text: &str) -> Option<Self> {
        match text {
            "" => Some(Self::Classic),
            name => Self::from_name(name).filter(|known| known.name() == name),
        }
    }

    /// Also by the name of RabbitMQ's module.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "classic" | "rabbit_classic_queue" => Some(Self::Classic),
            "quorum" | "rabbit_quorum_queue" => Some(Self::Quorum),
            "stream" | "rabbit_stream_queue" => Some(Self::Stream),
            _ => None,
        }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }

    /// RabbitMQ's module name, which its error texts use.
    #[must_use]
    pub fn module_name(self) -> &'static str {
        match self {
            Self::Classic => "rabbit_classic_queue",
            Self::Quorum => "rabbit_quorum_queue",
            Self::Stream => "rabbit_stream_queue",
        }
    }
}

/// What happens to a publish that does not fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    #[default]
    DropHead,
    RejectPublish,
    RejectPublishDlx,
}

impl Overflow {
    /// The behaviour that the argument names; dropping from the head when it names none.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        match name {
            "reject-publish" => Self::RejectPublish,
            "reject-publish-dlx" => Self::RejectPublishDlx,
            _ => Self::DropHead,
        }
    }
}

/// Where dead letters go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterTarget {
    pub exchange: ExchangeName,
    /// Replaces the message's routing keys when given.
    pub routing_key: Option<RoutingKey>,
}

/// A queue's behaviour, parsed once from its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueOptions {
    pub message_ttl_ms: Option<u64>,
    /// Delete the queue after this time without use.
    pub expires_ms: Option<u64>,
    pub dead_letter: Option<DeadLetterTarget>,
    /// Ready messages.
    pub max_length: Option<u64>,
    /// Body bytes of ready messages.
    pub max_length_bytes: Option<u64>,
    pub overflow: Overflow,
    /// Priority levels are 0 to this.
    pub max_priority: Option<u8>,
    pub single_active_consumer: bool,
    /// Delete the queue when its last consumer leaves.
    pub auto_delete: bool,
    /// Of a classic queue, an unacknowledged delivery older than this closes its channel (RabbitMQ up to 4.2).
    pub consumer_timeout_ms: Option<u64>,
    /// Whether messages expire only at the head of the queue, as in RabbitMQ, instead of wherever they are.
    pub expire_at_head_only: bool,
    /// Of a quorum queue alone.
    pub quorum: Option<QuorumOptions>,
    /// Of a stream alone.
    pub stream: Option<StreamOptions>,
}

/// What only streams do. Their length in bytes is `max_length_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamOptions {
    /// A segment whose last message is older than so many milliseconds goes; none stays for its age.
    pub max_age_ms: Option<u64>,
    /// Bytes after which another segment begins.
    pub segment_bytes: u64,
}

impl StreamOptions {
    /// RabbitMQ's size of segments where nobody says another one.
    pub const SEGMENT_BYTES: u64 = 500_000_000;
    /// The largest that can be asked for.
    pub const SEGMENT_BYTES_MAX: i64 = 3_000_000_000;
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self { max_age_ms: None, segment_bytes: Self::SEGMENT_BYTES }
    }
}

/// Milliseconds of an age as streams have it: a number above 0 and one of `Y M D h m s`.
#[must_use]
pub fn age_ms(text: &str) -> Option<u64> {
    const HOUR: u64 = 3600;
    let unit = text.chars().next_back()?;
    let seconds = match unit {
        'Y' => 365 * 24 * HOUR,
        'M' => 30 * 24 * HOUR,
        'D' => 24 * HOUR,
        'h' => HOUR,
        'm' => 60,
        's' => 1,
        _ => return None,
    };
    let digits = text.strip_suffix(unit).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()))?;
    let count = digits.parse::<u64>().ok().filter(|count| *count > 0)?;
    Some(count.saturating_mul(seconds * 1000))
}

/// What only quorum queues do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumOptions {
    /// Deliveries of a message that may fail; with one more it is a dead letter. None is no limit.
    pub delivery_limit: Option<u32>,
    pub dead_letter_strategy: DeadLetterStrategy,
    pub delayed_retry: Option<DelayedRetry>,
    /// Milliseconds for which consumers whose node is lost keep their messages and their place.
    pub disconnected_timeout_ms: u64,
}

impl QuorumOptions {
    /// RabbitMQ's limit where nobody says another one.
    pub const DELIVERY_LIMIT: u32 = 20;
}

impl Default for QuorumOptions {
    fn default() -> Self {
        Self {
            delivery_limit: Some(Self::DELIVERY_LIMIT),
            dead_letter_strategy: DeadLetterStrategy::AtMostOnce,
            delayed_retry: None,
            disconnected_timeout_ms: 0,
        }
    }
}

/// What happens to dead letters that no queue takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeadLetterStrategy {
    /// They are dropped.
    #[default]
    AtMostOnce,
    /// They stay in their queue until some queue takes them.
    AtLeastOnce,
}

/// Messages that came back wait before they are delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedRetry {
    pub of: RetriedReturns,
    /// Milliseconds after the first failed delivery; at least 1.
    pub min_ms: u64,
    /// Milliseconds that the wait grows to; not below `min_ms`.
    pub max_ms: u64,
    pub backoff: RetryBackoff,
    /// Up to a quarter of the wait is left out at random, so that what failed together is not tried together.
    pub jitter: bool,
}

/// Which messages that came back wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetriedReturns {
    All,
    /// Those whose delivery failed.
    Failed,
    /// Those that were given back.
    Returned,
}

/// How the wait grows with the deliveries that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryBackoff {
    /// By `min_ms` with each.
    Linear,
    /// It doubles with each.
    Exponential,
}

/// A refused argument: its name and RabbitMQ's rendering of the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArgumentError {
    Invalid {
        name: &'static str,
        reason: String,
    },
    WrongType {
        name: &'static str,
        queue_type: QueueType,
    },
    /// RabbitMQ's text says all there is to say.
    Plain(&'static str),
}

impl ArgumentError {
    /// What is told to whoever declares the queue, or consumes from it.
    #[must_use]
    pub fn text(&self, queue: &QueueName, vhost: &VhostName) -> String {
        match self {
            Self::Invalid { name, reason } => {
                format!("invalid arg '{name}' for queue '{queue}' in vhost '{vhost}': {reason}")
            }
            Self::WrongType { name, queue_type } => {
                let module = queue_type.module_name();
                format!("invalid arg '{name}' for queue '{queue}' in vhost '{vhost}' of queue type {module}")
            }
            Self::Plain(text) => (*text).to_owned(),
        }
    }
}

#[derive(Clone, Copy)]
enum Rule {
    Integer {
        min: i64,
        max: i64,
    },
    Text,
    /// A name or key: at most 255 bytes, since it goes into a short string.
    ShortText,
    /// As before, for letters that have an exchange.
    LetterKey,
    /// One of the names; otherwise the reason.
    OneOf(&'static [&'static str], &'static str),
    Bool,
    MaxAge,
    /// It is known and compared, and has no effect.
    Any,
}

struct Argument {
    name: &'static str,
    rule: Rule,
    classic: bool,
    quorum: bool,
    stream: bool,
}

const fn argument(name: &'static str, rule: Rule, types: &str) -> Argument {
    let types = types.as_bytes();
    let mut spec = Argument { name, rule, classic: false, quorum: false, stream: false };
    let mut at = 0;
    while at < types.len() {
        match types[at] {
            b'c' => spec.classic = true,
            b'q' => spec.quorum = true,
            _ => spec.stream = true,
        }
        at += 1;
    }
    spec
}

const ANY_INTEGER: Rule = Rule::Integer { min: i64::MIN, max: i64::MAX };
const ANY_SIZE: Rule = Rule::Integer { min: 0, max: i64::MAX };
const POSITIVE: Rule = Rule::Integer { min: 1, max: i64::MAX };
const DURATION: Rule = Rule::Integer { min: 0, max: EXPIRY_MAX_MS };
const LEASE: Rule = Rule::Integer { min: 1, max: EXPIRY_MAX_MS };
const STRATEGIES: Rule = Rule::OneOf(&["at-most-once", "at-least-once"], "invalid_dlx_strategy");
const OVERFLOWS: Rule = Rule::OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"], "invalid_overflow");
const LOCATORS: Rule =
    Rule::OneOf(&["client-local", "balanced", "random", "least-leaders", "min-masters"], "invalid_queue_locator_arg");
const RETRIES: Rule = Rule::OneOf(&["all", "failed", "returned", "disabled"], "invalid_delayed_retry_type");
const BACKOFFS: Rule = Rule::OneOf(&["linear", "exponential"], "invalid_delayed_retry_backoff");

/// Every queue argument: its name, what it may hold, and the queue types that know it (c, q, s), in the order in which
/// declaration checks their values and, but for quorum queues, redeclaration compares them.
const ARGUMENTS: &[Argument] = &[
    argument("x-expires", LEASE, "cq"),
    argument("x-message-ttl", DURATION, "cq"),
    argument("x-dead-letter-exchange", Rule::ShortText, "cq"),
    argument("x-dead-letter-routing-key", Rule::LetterKey, "cq"),
    argument("x-dead-letter-strategy", STRATEGIES, "q"),
    argument("x-max-length", ANY_SIZE, "cq"),
    argument("x-max-length-bytes", ANY_SIZE, "cqs"),
    argument("x-max-in-memory-length", ANY_SIZE, "q"),
    argument("x-max-in-memory-bytes", ANY_SIZE, "q"),
    argument("x-max-priority", Rule::Integer { min: 0, max: 255 }, "c"),
    argument("x-overflow", OVERFLOWS, "cq"),
    argument("x-queue-mode", Rule::Any, "c"),
    argument("x-queue-version", Rule::Integer { min: 1, max: 2 }, "c"),
    argument("x-single-active-consumer", Rule::Bool, "cq"),
    argument("x-queue-type", Rule::Text, "cqs"),
    argument("x-quorum-initial-group-size", POSITIVE, "q"),
    argument("x-max-age", Rule::MaxAge, "s"),
    argument("x-stream-max-segment-size-bytes", ANY_SIZE, "s"),
    argument("x-stream-filter-size-bytes", ANY_INTEGER, "s"),
    argument("x-initial-cluster-size", POSITIVE, "s"),
    argument("x-queue-master-locator", LOCATORS, "c"),
    argument("x-queue-leader-locator", LOCATORS, "cqs"),
    argument("x-consumer-timeout", ANY_SIZE, "q"),
    argument("x-consumer-disconnected-timeout", ANY_SIZE, "q"),
    // RabbitMQ takes any value of these, and does as if it were not there.
    argument("x-delivery-limit", ANY_INTEGER, "q"),
    argument("x-delayed-retry-type", RETRIES, "q"),
    argument("x-delayed-retry-min", POSITIVE, "q"),
    argument("x-delayed-retry-max", POSITIVE, "q"),
    // Warren's own.
    argument("x-delayed-retry-backoff", BACKOFFS, "q"),
    argument("x-delayed-retry-jitter", Rule::Bool, "q"),
];

/// The order in which redeclaration compares arguments of quorum queues; others that they know come behind.
const COMPARED_OF_QUORUM: &[&str] = &[
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-overflow",
    "x-single-active-consumer",
    "x-queue-type",
    "x-quorum-initial-group-size",
    "x-delivery-limit",
    "x-message-ttl",
    "x-queue-leader-locator",
    "x-consumer-disconnected-timeout",
    "x-consumer-timeout",
];

/// All that is compared where a quorum queue may be declared again as a classic one.
const COMPARED_OF_EITHER: &[&str] = &[
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-single-active-consumer",
    "x-message-ttl",
];

impl Argument {
    fn known_to(&self, queue_type: QueueType) -> bool {
        match queue_type {
            QueueType::Classic => self.classic,
            QueueType::Quorum => self.quorum,
            QueueType::Stream => self.stream,
        }
    }

    fn check(&self, value: &FieldValue, arguments: &FieldTable) -> Result<(), String> {
        match self.rule {
            Rule::Any => Ok(()),
            Rule::Integer { min, max } => check_integer(self.name, value, min, max),
            Rule::Bool => match value {
                FieldValue::Bool(_) => Ok(()),
                _ => Err(format!("{{unacceptable_type,{}}}", value.type_name())),
            },
            Rule::Text => text_of(value).map(|_| ()),
            Rule::ShortText => check_short(value),
            Rule::LetterKey => match arguments.find("x-dead-letter-exchange") {
                None => text_of(value).and_then(|_| Err("routing_key_but_no_dlx_defined".to_owned())),
                Some(_) => check_short(value),
            },
            Rule::OneOf(allowed, refusal) => {
                if allowed.contains(&text_of(value)?) {
                    Ok(())
                } else {
                    Err(refusal.to_owned())
                }
            }
            Rule::MaxAge => age_ms(text_of(value)?).map(|_| ()).ok_or_else(|| "invalid_max_age".to_owned()),
        }
    }
}

/// Whether queues of a type know the argument `x-<key>`; none when no type does.
#[must_use]
pub fn is_argument_known_to(key: &str, queue_type: QueueType) -> Option<bool> {
    let spec = ARGUMENTS.iter().find(|spec| spec.name.strip_prefix("x-") == Some(key))?;
    Some(spec.known_to(queue_type))
}

/// Checks the value of an argument that must be an integer from `min` to `max`; the error is RabbitMQ's reason.
pub fn check_integer(name: &str, value: &FieldValue, min: i64, max: i64) -> Result<(), String> {
    let Some(number) = value.as_integer() else {
        return Err(format!("\"expected integer, got {}\"", value.type_name()));
    };
    if number == 0 && min == 1 {
        return Err("{value_zero,0}".into());
    }
    if number < min {
        return Err(format!("{{value_negative,{number}}}"));
    }
    if number > max {
        let reason = match name {
            "x-max-priority" => format!("{{max_value_exceeded,{number}}}"),
            "x-queue-version" => format!("\"unsupported queue version '{number}'\""),
            _ => format!("{{value_too_large,{number}}}"),
        };
        return Err(reason);
    }
    Ok(())
}

fn text_of(value: &FieldValue) -> Result<&str, String> {
    value.as_str().ok_or_else(|| format!("{{unacceptable_type,{}}}", value.type_name()))
}

fn check_short(value: &FieldValue) -> Result<(), String> {
    match text_of(value)?.len() {
        0..=255 => Ok(()),
        length => Err(format!("{{value_too_large,{length}}}")),
    }
}

/// Checks the arguments of a new queue against the table: first the values of those that its type knows, then whether there
/// are some of other types, in the order in which they came. Arguments unknown to all types pass.
pub fn check_queue_arguments(queue_type: QueueType, arguments: &FieldTable) -> Result<(), ArgumentError> {
    for spec in ARGUMENTS.iter().filter(|spec| spec.known_to(queue_type)) {
        if let Some(value) = arguments.find(spec.name) {
            spec.check(value, arguments).map_err(|reason| ArgumentError::Invalid { name: spec.name, reason })?;
        }
    }
    for (key, _) in &arguments.0 {
        if let Some(spec) = ARGUMENTS.iter().find(|spec| *spec.name == **key && !spec.known_to(queue_type)) {
            return Err(ArgumentError::WrongType { name: spec.name, queue_type });
        }
    }
    check_delayed_retry(arguments)?;
    check_sizes(arguments)
}

/// Sizes of streams that are numbers, and out of their range.
fn check_sizes(arguments: &FieldTable) -> Result<(), ArgumentError> {
    let number = |name: &str| arguments.find(name).and_then(FieldValue::as_integer);
    if number("x-stream-max-segment-size-bytes").is_some_and(|bytes| bytes > StreamOptions::SEGMENT_BYTES_MAX) {
        return Err(ArgumentError::Plain("Exceeded max value for x-stream-max-segment-size-bytes"));
    }
    if number("x-stream-filter-size-bytes").is_some_and(|bytes| !(16..=255).contains(&bytes)) {
        return Err(ArgumentError::Plain("Invalid value for x-stream-filter-size-bytes"));
    }
    Ok(())
}

/// What RabbitMQ refuses in policies, and as arguments takes for no delay, or for one that does not grow.
fn check_delayed_retry(arguments: &FieldTable) -> Result<(), ArgumentError> {
    let number = |name: &str| arguments.find(name).and_then(FieldValue::as_integer);
    let retried = arguments.find("x-delayed-retry-type").and_then(FieldValue::as_str);
    let (name, reason) = match (retried, number("x-delayed-retry-min"), number("x-delayed-retry-max")) {
        (Some(retried), None, _) if retried != "disabled" => (
            "x-delayed-retry-type",
            format!("\"x-delayed-retry-min is required when x-delayed-retry-type is {retried}\""),
        ),
        (_, Some(min), Some(max)) if max < min => (
            "x-delayed-retry-max",
            format!("\"x-delayed-retry-max ({max}) must not be smaller than x-delayed-retry-min ({min})\""),
        ),
        _ => return Ok(()),
    };
    Err(ArgumentError::Invalid { name, reason })
}

impl QueueOptions {
    /// Reads checked arguments that all types of queues have; others have no effect.
    #[must_use]
    pub fn from_arguments(arguments: &FieldTable) -> Self {
        let number =
            |name: &str| arguments.find(name).and_then(FieldValue::as_integer).and_then(|n| u64::try_from(n).ok());
        let text = |name: &str| arguments.find(name).and_then(FieldValue::as_str);
        Self {
            message_ttl_ms: number("x-message-ttl"),
            expires_ms: number("x-expires"),
            dead_letter: text("x-dead-letter-exchange").map(|exchange| DeadLetterTarget {
                exchange: exchange.into(),
                routing_key: text("x-dead-letter-routing-key").map(|key| RoutingKey::new(key.as_bytes())),
            }),
            max_length: number("x-max-length"),
            max_length_bytes: number("x-max-length-bytes"),
            overflow: text("x-overflow").map_or(Overflow::DropHead, Overflow::from_name),
            max_priority: number("x-max-priority").and_then(|n| u8::try_from(n).ok()),
            single_active_consumer: arguments.find("x-single-active-consumer") == Some(&FieldValue::Bool(true)),
            quorum: (QueueType::of(arguments) == QueueType::Quorum).then(QuorumOptions::default),
            stream: (QueueType::of(arguments) == QueueType::Stream).then(|| StreamOptions {
                max_age_ms: text("x-max-age").and_then(age_ms),
                segment_bytes: number("x-stream-max-segment-size-bytes").unwrap_or(StreamOptions::SEGMENT_BYTES),
            }),
            ..Self::default()
        }
    }
}

/// How strictly an existing queue is compared with a declaration of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Full,
    /// Only what quorum and classic queues have in common: the queue is of one type and declared as the other.
    AcrossTypes,
}

/// Compares the arguments that the type of the existing queue knows; the first difference in the form of RabbitMQ's text,
/// after `inequivalent arg `: the argument's name, and `received … but current is …`.
#[must_use]
pub fn queue_arguments_difference(
    comparison: Comparison,
    current: &FieldTable,
    received: &FieldTable,
) -> Option<(&'static str, String)> {
    let queue_type = QueueType::of(current);
    let (first, others) = match (comparison, queue_type) {
        (Comparison::AcrossTypes, _) => (COMPARED_OF_EITHER, &[][..]),
        (Comparison::Full, QueueType::Quorum) => (COMPARED_OF_QUORUM, ARGUMENTS),
        (Comparison::Full, QueueType::Classic | QueueType::Stream) => (&[][..], ARGUMENTS),
    };
    let others = others.iter().filter(|spec| spec.known_to(queue_type) && !first.contains(&spec.name));
    first.iter().copied().chain(others.map(|spec| spec.name)).find_map(|name| {
        let difference = match name {
            "x-queue-type" => type_difference(current, received),
            "x-max-age" => {
                let age = |arguments: &FieldTable| in_ms(arguments.find(name));
                argument_difference(age(current).as_ref(), age(received).as_ref())
            }
            _ => argument_difference(current.find(name), received.find(name)),
        };
        difference.map(|text| (name, text))
    })
}

/// An age as it is compared: `1h` is `60m`.
fn in_ms(age: Option<&FieldValue>) -> Option<FieldValue> {
    let ms = age?.as_str().and_then(age_ms);
    Some(ms.map_or_else(|| FieldValue::Void, |ms| FieldValue::string(&ms.to_string())))
}

/// A missing `x-queue-type` means classic.
fn type_difference(current: &FieldTable, received: &FieldTable) -> Option<String> {
    let (current, received) = (QueueType::of(current), QueueType::of(received));
    (current != received).then(|| format!("received '{}' but current is '{}'", received.name(), current.name()))
}

/// How one argument differs, as `received <new> but current is <old>`; none when both are equivalent.
#[must_use]
pub fn argument_difference(current: Option<&FieldValue>, received: Option<&FieldValue>) -> Option<String> {
    match (current, received) {
        (None, None) => None,
        (Some(current), Some(received)) if equivalent(current, received) => None,
        (Some(current), Some(received)) => {
            Some(format!("received '{}' but current is '{}'", render(received), render(current)))
        }
        (current, received) => {
            let side = |value: Option<&FieldValue>| {
                value.map_or_else(
                    || "none".to_owned(),
                    |value| format!("the value '{}' of type '{}'", render(value), value.type_name()),
                )
            };
            Some(format!("received {} but current is {}", side(received), side(current)))
        }
    }
}

fn equivalent(a: &FieldValue, b: &FieldValue) -> bool {
    match (a, b) {
        (FieldValue::F32(a), FieldValue::F64(b)) | (FieldValue::F64(b), FieldValue::F32(a)) => f64::from(*a) == *b,
        _ => match (a.as_integer(), b.as_integer()) {
            (Some(a), Some(b)) => a == b,
            _ => a == b,
        },
    }
}

/// A value as RabbitMQ's texts show it.
#[must_use]
pub fn render(value: &FieldValue) -> String {
    match value {
        FieldValue::Bool(v) => v.to_string(),
        FieldValue::F32(v) => v.to_string(),
        FieldValue::F64(v) => v.to_string(),
        FieldValue::LongString(bytes) | FieldValue::Binary(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        FieldValue::Timestamp(v) => v.to_string(),
        FieldValue::Decimal { scale, value } => format!("{{{scale},{value}}}"),
        FieldValue::Void => "undefined".into(),
        FieldValue::Array(values) => {
            let inner: Vec<String> = values.iter().map(render).collect();
            format!("[{}]", inner.join(","))
        }
        FieldValue::Table(table) => {
            let mut text = String::from("[");
            for (at, (key, value)) in table.0.iter().enumerate() {
                let comma = if at == 0 { "" } else { "," };
                let _ = write!(text, "{comma}{{{key},{}}}", render(value));
            }
            text.push(']');
            text
        }
        integer @ (FieldValue::I8(_)
        | FieldValue::U8(_)
        | FieldValue::I16(_)
        | FieldValue::U16(_)
        | FieldValue::I32(_)
        | FieldValue::U32(_)
        | FieldValue::I64(_)) => integer.as_integer().unwrap_or_default().to_string(),
    }
}
