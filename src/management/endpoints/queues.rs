//! Queues: lists, one queue, and what can be done to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use crate::broker::VhostTopology;
use crate::model::date::rfc3339;
use crate::model::entity::{Queue, QueueType};
use crate::model::ids::Timestamp;
use crate::model::message::{Body, Message};
use crate::model::names::{QueueName, VhostName, without_line_ends};
use crate::model::request::{Ask, DeclareQueue, SettleOutcome};
use crate::model::statistics::{QueueNumber, QueueStatistics, persistent_bytes};

use super::super::answer::{Answer, Failure};
use super::super::call::{Call, boolean};
use super::super::fields::{arguments_of, properties_to_json, table_to_json};
use super::super::history::Subject;
use super::super::lazy_json::{JsonList, LazyJson};
use super::super::leaderless::Leaderless;
use super::super::listing::{self, Listing};
use super::super::node::ClusterNode;
use super::super::operation::Got;
use super::super::rates::{QUEUE, Rates, SampleKind, queue_row};
use super::super::turns::{Extent, InTurn};
use super::super::walk::{Cursor, Walk};
use super::exchanges::{begin, check_name};
use super::{channels, quorum, streams};

/// How much is told of each queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// What lists have.
    Listed,
    /// What one queue, and the detailed list, have besides.
    Full,
}

/// Bytes of messages behind which a `get` ends while its user is being sent other large answers.
const GET_BYTES_FEW: usize = 1024 * 1024;
/// A queue that did nothing for so long is idle.
const IDLE_MS: u64 = 10_000;

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let vhosts = call.visible_vhosts();
    answer(&call, &vhosts, Detail::Listed).await
}

pub(crate) async fn list_detailed(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let vhosts = call.visible_vhosts();
    answer(&call, &vhosts, Detail::Full).await
}

pub(crate) async fn of_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let (name, vhost) = call.vhost(0)?;
    answer(&call, &[(&name, vhost)], Detail::Listed).await
}

async fn answer(
    call: &InTurn,
    vhosts: &[(&VhostName, &Arc<VhostTopology>)],
    detail: Detail,
) -> Result<Answer, Failure> {
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    let mut items: Vec<Arc<Queue>> = Vec::new();
    for (_, vhost) in vhosts {
        let first = items.len();
        items.extend(vhost.queues.values().cloned());
        items[first..].sort_by(|a, b| a.name.cmp(&b.name));
    }
    let listing = Listing { items, name: |queue| queue.name.as_str() };
    let plain = Rates::plain(&call.management.history);
    let nodes = call.management.node.cluster();
    let has_stats = !call.query.is_true("disable_stats");
    let later = (call.clone(), nodes.clone());
    listing
        .answer_by(
            &call.query,
            &|queue, path| field(&plain, queue, path).filter(|_| has_stats),
            &|queue| Value::Object(render(call, (&plain, &nodes), queue, detail)),
            move |queue| Value::Object(render(&later.0, (&rates, &later.1), queue, detail)),
        )
        .await
}

/// What lists are mostly sorted and filtered by, as [`render`] tells it: of ten thousand queues, only those of a page are
/// rendered.
fn field(rates: &Rates, queue: &Queue, path: &str) -> Option<Value> {
    use QueueNumber as Number;
    let get = |number| queue.statistics.numbers.get(number);
    Some(match path {
        "name" => queue.name.as_str().into(),
        "vhost" => queue.vhost.as_str().into(),
        "type" => queue.queue_type().name().into(),
        "policy" => queue.policy.as_ref().and_then(|applied| applied.policy.clone()).into(),
        "consumers" => get(Number::Consumers).into(),
        "memory" => get(Number::Memory).into(),
        "message_bytes" => message_bytes(queue).into(),
        _ => {
            let (path, kind) = match path.strip_prefix("message_stats.") {
                Some(path) => (path, SampleKind::MessageRates),
                None => (path, SampleKind::Lengths),
            };
            let (name, is_rate) = path.strip_suffix("_details.rate").map_or((path, false), |name| (name, true));
            let at = QUEUE.iter().position(|field| *field == (name, kind))?;
            if !is_rate {
                return Some(queue_row(&queue.statistics.numbers)[at].into());
            }
            let subject = Subject::Queue { vhost: queue.vhost.as_str(), name: queue.name.as_str() };
            rates.rate(subject, at, kind).into()
        }
    })
}

fn message_bytes(queue: &Queue) -> u64 {
    let get = |number| queue.statistics.numbers.get(number);
    get(QueueNumber::ReadyBytes) + get(QueueNumber::UnackedBytes) + get(QueueNumber::ParkedBytes)
}

fn render(call: &Call, (rates, nodes): (&Rates, &[ClusterNode]), queue: &Queue, detail: Detail) -> Map<String, Value> {
    let mut map = Map::new();
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    let mut arguments = table_to_json(&queue.arguments);
    if let Value::Object(arguments) = &mut arguments {
        // As if it had been asked for by name, which is how RabbitMQ stores it.
        arguments.entry("x-queue-type").or_insert_with(|| queue.queue_type().name().into());
    }
    put("arguments", arguments);
    put("auto_delete", queue.auto_delete.into());
    put("durable", queue.durable.into());
    put("exclusive", queue.exclusive.is_some().into());
    put("internal", false.into());
    put("internal_owner", false.into());
    put("name", queue.name.as_str().into());
    put("node", call.management.settings.node_name.as_str().into());
    put("state", "running".into());
    put("type", queue.queue_type().name().into());
    put("vhost", queue.vhost.as_str().into());
    if detail == Detail::Full {
        // Lines about damage know the queue by this number alone.
        put("log_id", queue.id.0.into());
    }
    if let Some(options) = &queue.options.quorum {
        let limit = options.delivery_limit.map_or_else(|| "unlimited".into(), Value::from);
        map.insert("delivery_limit".to_owned(), limit);
    }
    if queue.options.quorum.is_some() || queue.options.stream.is_some() {
        quorum::put_members(&mut map, &call.management.settings.node_name, nodes);
    }
    if let Some(owner) = queue.exclusive.filter(|_| detail == Detail::Full)
        && let Some(connection) = call.management.broker.registry.get(owner)
    {
        let facts = connection.record.facts.lock();
        let details = json!({"name": &*facts.name, "peer_host": facts.peer_host, "peer_port": facts.peer_port});
        map.insert("owner_pid_details".into(), details);
    }
    let without_stats = call.query.is_true("disable_stats");
    let with_totals = without_stats && call.query.is_true("enable_queue_totals");
    if let Some(leaderless) = &call.management.leaderless {
        put_minority(&mut map, leaderless, queue);
    } else if !without_stats {
        put_stats(&mut map, rates, queue, call.management.now());
        match &queue.options.quorum {
            Some(options) => {
                quorum::put_stats(&mut map, options, &queue.statistics, &call.management.settings.node_name)
            }
            None if queue.options.stream.is_some() => {
                streams::put_stats(&mut map, &queue.statistics, &call.management.settings.node_name);
            }
            None => put_classic_stats(&mut map, &queue.statistics.numbers),
        }
    } else if with_totals {
        let [messages, ready, unacked, ..] = queue_row(&queue.statistics.numbers);
        map.insert("messages".into(), messages.into());
        map.insert("messages_ready".into(), ready.into());
        map.insert("messages_unacknowledged".into(), unacked.into());
    }
    // Lists with everything or with totals leave out the policies that are not there.
    let shows_none = detail == Detail::Full || (without_stats && !with_totals);
    put_policies(&mut map, queue, shows_none.then_some(Value::Null));
    if detail == Detail::Full && !without_stats {
        put_details(&mut map, queue, call.management.now().0);
    }
    map
}

/// Nobody has the queue; this node's disk has so many of its messages.
fn put_minority(map: &mut Map<String, Value>, leaderless: &Leaderless, queue: &Queue) {
    map.insert("state".into(), "minority".into());
    map.get_mut("leader").into_iter().for_each(|leader| *leader = Value::Null);
    let messages = leaderless.recalled.as_ref().and_then(|recalled| recalled.messages(queue));
    // Other nodes may have some, and tools remove what has none.
    map.extend(messages.filter(|messages| *messages > 0).map(|messages| ("messages".to_owned(), messages.into())));
}

/// What policies say; `none` stands for one that is not there.
fn put_policies(map: &mut Map<String, Value>, queue: &Queue, none: Option<Value>) {
    let applied = queue.policy.as_deref();
    let policy = applied.and_then(|applied| applied.policy.clone());
    let operator = applied.and_then(|applied| applied.operator_policy.clone());
    for (key, name) in [("policy", policy), ("operator_policy", operator)] {
        if let Some(shown) = name.map(Value::from).or_else(|| none.clone()) {
            map.insert(key.to_owned(), shown);
        }
    }
    let definition = applied.map(|applied| applied.definition.clone()).unwrap_or_default();
    map.insert("effective_policy_definition".into(), Value::Object(definition));
}

fn put_stats(map: &mut Map<String, Value>, rates: &Rates, queue: &Queue, now: Timestamp) {
    use QueueNumber as Number;
    let numbers = &queue.statistics.numbers;
    let get = |number| numbers.get(number);
    let subject = Subject::Queue { vhost: queue.vhost.as_str(), name: queue.name.as_str() };
    let row = queue_row(numbers);
    rates.put(map, subject, QUEUE, &row, &["messages", "messages_ready", "messages_unacknowledged"]);
    let stats = rates.message_stats(subject, QUEUE, &row);
    if !stats.is_empty() {
        map.insert("message_stats".into(), Value::Object(stats));
    }
    let capacity = numbers.consumer_capacity(now).unwrap_or_default();
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("consumers", get(Number::Consumers).into());
    put("consumer_capacity", capacity.into());
    put("consumer_utilisation", capacity.into());
    put("memory", get(Number::Memory).into());
    put("message_bytes_ready", get(Number::ReadyBytes).into());
    put("message_bytes_unacknowledged", get(Number::UnackedBytes).into());
    put("reductions", 0.into());
    put("reductions_details", json!({"rate": 0.0}));
}

/// Where the messages of a classic queue are.
fn put_classic_stats(map: &mut Map<String, Value>, numbers: &QueueStatistics) {
    use QueueNumber as Number;
    let get = |number| numbers.get(number);
    let (ready, unacked, cold) = (get(Number::Ready), get(Number::Unacked), get(Number::Cold));
    let bytes = get(Number::ReadyBytes) + get(Number::UnackedBytes);
    let persistent = get(Number::Persistent).min(ready + unacked);
    let persistent_bytes = persistent_bytes(bytes, persistent, ready + unacked);
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("message_bytes", bytes.into());
    put("message_bytes_persistent", persistent_bytes.into());
    put("message_bytes_ram", (bytes - get(Number::ColdBytes).min(bytes)).into());
    put("messages_persistent", persistent.into());
    let unacked_ram = unacked.saturating_sub(get(Number::ColdUnacked));
    put("messages_ram", (ready - cold.min(ready) + unacked_ram).into());
    put("messages_ready_ram", (ready - cold.min(ready)).into());
    put("messages_unacknowledged_ram", unacked_ram.into());
    put("storage_version", 2.into());
}

fn put_details(map: &mut Map<String, Value>, queue: &Queue, now_ms: u64) {
    map.insert("garbage_collection".into(), super::nodes::garbage_collection());
    if queue.options.quorum.is_some() || queue.options.stream.is_some() {
        return;
    }
    let numbers = &queue.statistics.numbers;
    let used = numbers.get(QueueNumber::Used);
    if used != 0 && now_ms.saturating_sub(used) >= IDLE_MS {
        map.insert("idle_since".into(), rfc3339(used).into());
    }
    let timestamp = numbers.get(QueueNumber::HeadTimestamp);
    map.insert("head_message_timestamp".into(), if timestamp == 0 { Value::Null } else { timestamp.into() });
    map.insert("exclusive_consumer_tag".into(), Value::Null);
    map.insert("single_active_consumer_tag".into(), Value::Null);
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let queue = call.vhost(0)?.1.queues.get(call.name(1)).cloned().ok_or_else(Failure::not_found)?;
    let mut map = {
        let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
        render(&call, (&rates, &call.management.node.cluster()), &queue, Detail::Full)
    };
    if !call.query.is_true("disable_stats") {
        let consumers = call.management.broker.consumers_of(&[queue.id]).await;
        let exclusive = consumers.iter().find(|(_, view)| view.exclusive).map(|(_, view)| view.tag.clone());
        let active = consumers.iter().find(|(_, view)| view.active).map(|(_, view)| view.tag.clone());
        if let Some(tag) = exclusive.filter(|_| queue.options.quorum.is_none()) {
            map.insert("exclusive_consumer_tag".into(), tag.as_str().into());
        }
        if let Some(tag) = active.filter(|_| queue.options.single_active_consumer) {
            map.insert("single_active_consumer_tag".into(), tag.as_str().into());
        }
        // Which channels took how much, and from which exchanges it came, is not counted.
        map.insert("deliveries".into(), json!([]));
        map.insert("incoming".into(), json!([]));
        let consumers = channels::Consumer::all(&call, &BTreeMap::from([(queue.id, queue)]), consumers);
        return channels::with_consumers(&call, map, consumers);
    }
    Ok(listing::one(Value::Object(map), &call.query))
}

pub(crate) async fn put(call: Call) -> Result<Answer, Failure> {
    let (vhost, queue) = (call.vhost_name(0), QueueName::new(&without_line_ends(call.name(1))));
    let Some(found) = call.topology.vhost(&vhost) else { return Err(Failure::missing("vhost_not_found")) };
    if queue.as_str().is_empty() {
        // The broker would choose a name, which no answer tells.
        return Err(Failure::bad_request("the name of a queue needs more than line ends"));
    }
    let existed = found.queues.contains_key(&queue);
    let object = call.object()?;
    let node = object.get("node").and_then(Value::as_str);
    // All members have it, whichever is named.
    let is_member = |name: &str| {
        name == call.management.settings.node_name || call.management.other_nodes().iter().any(|node| node.name == name)
    };
    if let Some(node) = node.filter(|node| !is_member(node)) {
        return Err(Failure::bad_request(format!("Node {node} is not a cluster member")));
    }
    let declare = read_declaration(&object, queue)?;
    let mut operation = begin(&call, &vhost)?;
    operation.ask(Ask::DeclareQueue(declare)).await.map_err(|exception| Failure::of_broker(&exception))?;
    Ok(Answer::put(existed))
}

/// Reads what a body says of a queue.
pub(crate) fn read_declaration(object: &Map<String, Value>, queue: QueueName) -> Result<DeclareQueue, Failure> {
    check_name("queue", queue.as_str())?;
    let flag = |key: &str, default: bool| object.get(key).map_or(Ok(default), boolean);
    Ok(DeclareQueue {
        queue,
        passive: false,
        durable: flag("durable", true)?,
        exclusive: false,
        auto_delete: flag("auto_delete", false)?,
        arguments: arguments_of(object)?,
    })
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Failure> {
    let (if_unused, if_empty) = (call.query.has_safeguard("if-unused"), call.query.has_safeguard("if-empty"));
    let queue = existing(&call)?;
    let mut operation = begin(&call, &call.vhost_name(0))?;
    let outcome = operation.ask(Ask::DeleteQueue { queue, if_unused, if_empty }).await;
    outcome.map_err(|exception| Failure::of_broker(&exception))?;
    Ok(Answer::done())
}

pub(crate) async fn purge(call: Call) -> Result<Answer, Failure> {
    let queue = existing(&call)?;
    let mut operation = begin(&call, &call.vhost_name(0))?;
    operation.ask(Ask::PurgeQueue { queue }).await.map_err(|exception| Failure::of_broker(&exception))?;
    Ok(Answer::done())
}

fn existing(call: &Call) -> Result<QueueName, Failure> {
    let (_, vhost) = call.vhost(0)?;
    let queue = vhost.queues.get(call.name(1)).ok_or_else(Failure::not_found)?;
    Ok(queue.name.clone())
}

/// What RabbitMQ's queues could do before they were replicated by consensus.
pub(crate) async fn act(call: Call) -> Result<Answer, Failure> {
    existing(&call)?;
    let object = call.object_with(&["action"])?;
    let action = object.get("action").cloned().unwrap_or_default();
    Err(Failure::bad_request(Value::Array(vec!["unknown".into(), action])))
}

/// What a request wants to take, and what is to become of it.
struct Wanted {
    count: u64,
    outcome: SettleOutcome,
    encoding: Encoding,
    truncate: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Auto,
    Base64,
}

impl Wanted {
    fn read(object: &Map<String, Value>) -> Result<Self, Failure> {
        let number = |key: &str| match object.get(key) {
            Some(Value::String(text)) => text.parse().ok(),
            other => other.and_then(Value::as_u64),
        };
        let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default();
        let count = number("count").ok_or_else(|| Failure::bad_request("count has to be a number"))?;
        let outcome = match text("ackmode") {
            "ack_requeue_true" => SettleOutcome::Requeue,
            "reject_requeue_true" => SettleOutcome::Fail,
            "ack_requeue_false" => SettleOutcome::Ack,
            "reject_requeue_false" => SettleOutcome::Reject,
            other => {
                return Err(Failure::bad_request(format!(
                    "Invalid ackmode value: {other}. Valid values are: ack_requeue_true, ack_requeue_false, \
                     reject_requeue_true, reject_requeue_false"
                )));
            }
        };
        let encoding = match text("encoding") {
            "auto" => Encoding::Auto,
            "base64" => Encoding::Base64,
            _ => return Err(Failure::bad_request("Unsupported encoding. Please use auto or base64.")),
        };
        let truncate = number("truncate").and_then(|bytes| usize::try_from(bytes).ok());
        Ok(Self { count, outcome, encoding, truncate })
    }
}

pub(crate) async fn take(mut call: Call) -> Result<Answer, Failure> {
    let vhost = call.vhost_name(0);
    let found = call.topology.vhost(&vhost).and_then(|vhost| vhost.queues.get(call.name(1)));
    let queue = found.map(|queue| queue.name.clone()).ok_or_else(|| Failure::missing("queue_not_found"))?;
    let wanted = Wanted::read(&call.object_with(&["ackmode", "count", "encoding"])?)?;
    let refused = |exception: crate::model::exception::Exception| match exception.code {
        crate::model::exception::ReplyCode::AccessRefused => Failure::not_authorised(exception.reply_text()),
        crate::model::exception::ReplyCode::NotFound => Failure::missing("queue_not_found"),
        // Of a stream; RabbitMQ leaves the name of the code out here.
        crate::model::exception::ReplyCode::NotImplemented => Failure::bad_request(format!("540 {}", exception.text)),
        _ => Failure::bad_request(super::exchanges::with_code(&exception)),
    };
    call.take_turn(Extent::Messages).await?;
    let mut operation = begin(&call, &vhost)?;
    let (mut taken, mut shown, mut bytes) = (Vec::new(), JsonList::default(), 0);
    while shown.count() < wanted.count && bytes.max(shown.bytes() / 2) < call.management.settings.messages_max {
        let Some(got) = operation.get(&queue).await.map_err(refused)? else { break };
        let were_few = bytes <= GET_BYTES_FEW;
        bytes += got.message.cost();
        shown.push(&render_message(&got, &wanted));
        taken.push(got);
        // It does not wait with messages that it has taken.
        if were_few && bytes > GET_BYTES_FEW && !call.take_free_turn(Extent::Payloads) {
            break;
        }
    }
    if !taken.is_empty() {
        operation.settle(taken, wanted.outcome).await.map_err(refused)?;
    }
    Ok(Answer::lazy(shown.into()))
}

fn render_message(got: &Got, wanted: &Wanted) -> Value {
    let message = &got.message;
    let mut body = body_of(message);
    let length = body.len();
    body.truncate(wanted.truncate.unwrap_or(length));
    let (payload, encoding) = encode(body, wanted.encoding);
    json!({
        "payload_bytes": length,
        "redelivered": got.redelivered,
        "exchange": String::from_utf8_lossy(message.exchange()),
        "routing_key": String::from_utf8_lossy(message.routing_key()),
        "message_count": got.left,
        "properties": properties_to_json(message),
        "payload": payload,
        "payload_encoding": encoding,
    })
}

/// A payload, and how it is encoded.
pub(super) fn encode(body: Vec<u8>, encoding: Encoding) -> (String, &'static str) {
    match String::from_utf8(body) {
        Ok(text) if encoding == Encoding::Auto => (text, "string"),
        Ok(text) => (STANDARD.encode(text), "base64"),
        Err(error) => (STANDARD.encode(error.as_bytes()), "base64"),
    }
}

/// Messages up to this place can be looked at, so that a look keeps no shard for long.
const PEEK_MAX: u64 = 65_536;

/// Shows a message where it is; the queue stays as it was.
pub(crate) async fn peek(mut call: Call) -> Result<Answer, Failure> {
    call.take_turn(Extent::Payloads).await?;
    let (_, vhost) = call.vhost(0)?;
    let queue = vhost.queues.get(call.name(1)).ok_or_else(Failure::not_found)?;
    let place = call.name(2).parse::<u64>().ok().filter(|place| (1..=PEEK_MAX).contains(place));
    let place = place.ok_or_else(|| Failure::bad_request(format!("the position has to be from 1 to {PEEK_MAX}")))?;
    let _look = call.management.looks.turn().await;
    let mut walk = Walk { queue: queue.id, cursor: Cursor::first_ready(), skip: place - 1 };
    while queue.queue_type() != QueueType::Stream
        && let Some(part) = walk.go_on(&call.management).await?
    {
        let Some(message) = part.into_iter().next().map(|seen| seen.message) else { continue };
        let body = body_of(&message);
        let length = body.len();
        let (payload, encoding) = encode(body, Encoding::Auto);
        let shown = json!({
            "payload_bytes": length,
            "exchange": String::from_utf8_lossy(message.exchange()),
            "routing_key": String::from_utf8_lossy(message.routing_key()),
            "properties": properties_to_json(&message),
            "payload": payload,
            "payload_encoding": encoding,
        });
        return Ok(Answer::lazy(LazyJson::of(&shown)));
    }
    Err(Failure::missing("no_message_at_pos"))
}

pub(super) fn body_of(message: &Message) -> Vec<u8> {
    match message.body() {
        Body::Inline(bytes) => bytes.to_vec(),
        Body::Slices(slices) => slices.iter().flat_map(|slice| slice.iter().copied()).collect(),
    }
}

/// One node leads all queues: there is nothing to spread.
pub(crate) async fn rebalance(_call: Call) -> Result<Answer, Failure> {
    Ok(Answer::done())
}
