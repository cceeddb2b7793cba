//! What only streams have: offsets, segments, names under which they keep something, clients of the stream protocol, and
//! super streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::model::entity::{Queue, QueueType, check_queue_arguments};
use crate::model::names::{ExchangeName, QueueName, RoutingKey, VhostName, without_line_ends};
use crate::model::request::Ask;
use crate::model::statistics::{
    ConnectionFacts, QueueNumber, QueueRecord, StreamNumber, StreamPublisher, StreamReader,
};
use crate::model::stream::{StreamAnswer, StreamAsk, StreamRefusal, TrackedKind};
use crate::model::table::FieldTable;

use super::super::answer::{Answer, Failure};
use super::super::call::{Call, map_of};
use super::super::fields::{json_to_arguments, table_to_json};
use super::super::identity::check_owner;
use super::super::turns::{Extent, InTurn};
use super::connections;
use super::exchanges::{begin, check_name};
use super::quorum::other_members;

/// The statistics that a stream has besides others.
pub(super) fn put_stats(map: &mut Map<String, Value>, record: &QueueRecord, node: &str) {
    let numbers = record.stream.get();
    let get = |number| numbers.map_or(0, |numbers| numbers.get(number));
    let (first, end) = (get(StreamNumber::First), get(StreamNumber::End));
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("segments", get(StreamNumber::Segments).into());
    put("readers", json!({node: record.numbers.get(QueueNumber::Consumers)}));
    put("message_bytes", record.numbers.get(QueueNumber::ReadyBytes).into());
    put("first_offset", first.into());
    // RabbitMQ has the offset of the last message, and -1 as long as there is none.
    let last = end.checked_sub(1).filter(|last| *last >= first);
    put("committed_offset", last.map_or_else(|| (-1).into(), Value::from));
    put("last_chunk_offset", get(StreamNumber::LastChunk).into());
    put("offset_lag", get(StreamNumber::Lag).into());
}

/// A stream of a vhost that the caller sees.
fn stream(call: &Call) -> Result<Arc<Queue>, Failure> {
    let (_, vhost) = call.visible_vhost(0)?;
    let queue = vhost.queues.get(call.name(1)).ok_or_else(Failure::not_found)?;
    if queue.queue_type() != QueueType::Stream {
        return Err(Failure::bad_request(format!(
            "{} is a {} queue, no stream",
            queue.name,
            queue.queue_type().name()
        )));
    }
    Ok(Arc::clone(queue))
}

/// The replicas of a stream, as the tools of RabbitMQ show them. Of a node that lacks something of the log, how much it has of one
/// stream is not known.
pub(crate) async fn status(call: Call) -> Result<Answer, Failure> {
    let stream = stream(&call)?;
    let mut map = Map::new();
    put_stats(&mut map, &stream.statistics, &call.management.settings.node_name);
    let term = call.management.broker.term();
    let consumers = stream.statistics.numbers.get(QueueNumber::Consumers);
    let replica = |role: &str, node: &str, is_known: bool, readers: u64| {
        let known = |key: &str| if is_known { map[key].clone() } else { "unknown".into() };
        json!({
            "role": role,
            "node": node,
            "epoch": term,
            "offset": known("committed_offset"),
            "committed_offset": known("committed_offset"),
            "committed_chunk_id": known("last_chunk_offset"),
            "first_offset": known("first_offset"),
            "readers": readers,
            "segments": known("segments"),
        })
    };
    let mut replicas = vec![replica("writer", &call.management.settings.node_name, true, consumers)];
    replicas.extend(other_members(&call).iter().map(|node| {
        let role = if node.is_running { "replica" } else { "replica (down)" };
        replica(role, &node.name, node.is_running && node.behind == 0, 0)
    }));
    Ok(Answer::json(replicas.into()))
}

/// `{"offsets": {name: offset}, "writers": {name: number}}`, or one of them with `?type=offset` or `writer`.
pub(crate) async fn tracking(call: Call) -> Result<Answer, Failure> {
    let stream = stream(&call)?;
    let wanted = call.query.get("type");
    if !matches!(wanted, None | Some("offset" | "writer" | "all")) {
        return Err(Failure::bad_request("type has to be offset, writer or all"));
    }
    let tracked = call.management.broker.tracked(stream.id).await;
    let of = |wanted: TrackedKind| -> Value {
        let chosen = tracked.iter().filter(|(kind, ..)| *kind == wanted);
        chosen.map(|(_, name, number)| (name.clone(), Value::from(*number))).collect::<Map<_, _>>().into()
    };
    let mut shown = Map::new();
    if wanted != Some("writer") {
        shown.insert("offsets".into(), of(TrackedKind::Offset));
    }
    if wanted != Some("offset") {
        shown.insert("writers".into(), of(TrackedKind::Sequence));
    }
    Ok(Answer::json(shown.into()))
}

/// Keeps an offset under a name: `{"reference": "app", "offset": 0}`; without an offset, the beginning.
pub(crate) async fn put_offset(call: Call) -> Result<Answer, Failure> {
    let stream = stream(&call)?;
    let object = call.object_with(&["reference"])?;
    let reference = object.get("reference").and_then(Value::as_str).filter(|name| (1..=255).contains(&name.len()));
    let reference = reference.ok_or_else(|| Failure::bad_request("reference has to be a text of 1 to 255 bytes"))?;
    let offset = match object.get("offset") {
        None | Some(Value::Null) => 0,
        Some(offset) => offset.as_u64().ok_or_else(|| Failure::bad_request("offset has to be a number from 0"))?,
    };
    let name = call.vhost_name(0);
    let mut operation = begin(&call, &name)?;
    // Without it nothing would happen, and nobody would be told.
    let access = Ask::CheckAccess { reads: stream.name.clone(), writes: None };
    operation.ask(access).await.map_err(|exception| Failure::not_authorised(exception.reply_text()))?;
    let tracked = call.management.broker.tracked(stream.id).await;
    if !tracked.iter().any(|(kind, name, _)| *kind == TrackedKind::Offset && name == reference) {
        return Err(Failure::missing(format!("no offset is kept under the name {reference}")));
    }
    let ask = StreamAsk::StoreOffset { stream: stream.name.clone(), reference: reference.into(), offset };
    operation.order_of_streams(ask).await.map_err(|exception| Failure::of_broker(&exception))?;
    // The stream's shard has it when it answers, and what it has submitted is on the disk after that.
    call.management.broker.tracked(stream.id).await;
    call.management.broker.wait_until_durable().await;
    Ok(Answer::done())
}

/// A publisher or a reader with its connection, before it is shown.
struct Client<T> {
    facts: Arc<ConnectionFacts>,
    number: u8,
    client: T,
}

fn publishers_where(call: &Call, chosen: impl Fn(&ConnectionFacts) -> bool) -> Vec<Client<StreamPublisher>> {
    connections::clients(call, chosen, |clients| clients.publishers.clone())
        .into_iter()
        .map(|(facts, number, client)| Client { facts, number, client })
        .collect()
}

fn readers_where(call: &Call, chosen: impl Fn(&ConnectionFacts) -> bool) -> Vec<Client<StreamReader>> {
    connections::clients(call, chosen, |clients| clients.readers.clone())
        .into_iter()
        .map(|(facts, number, client)| Client { facts, number, client })
        .collect()
}

fn connection_details(call: &Call, facts: &ConnectionFacts) -> Value {
    json!({
        "name": &*facts.name,
        "node": call.node_of(facts),
        "peer_host": facts.peer_host,
        "peer_port": facts.peer_port,
        "user": facts.user.as_ref().map_or("", |user| user.as_str()),
    })
}

fn vhost_of(facts: &ConnectionFacts) -> &str {
    facts.vhost.as_ref().map_or("", VhostName::as_str)
}

async fn answer_publishers(call: &InTurn, publishers: Vec<Client<StreamPublisher>>) -> Result<Answer, Failure> {
    let shown = call.list(publishers, |Client { facts, number, client }, call| {
        json!({
            "connection_details": connection_details(call, facts),
            "publisher_id": number,
            "reference": client.reference.as_deref().unwrap_or_default(),
            "published": client.published,
            "confirmed": client.confirmed,
            "errored": client.errored,
            "queue": {"name": client.stream.as_str(), "vhost": vhost_of(facts)},
        })
    });
    shown.await
}

async fn answer_readers(call: &InTurn, readers: Vec<Client<StreamReader>>) -> Result<Answer, Failure> {
    let stream_of = |Client { facts, client, .. }: &Client<StreamReader>| {
        Some(call.topology.vhost(facts.vhost.as_ref()?)?.queues.get(&client.stream)?.id)
    };
    let streams: Vec<_> = readers.iter().filter_map(stream_of).collect::<BTreeSet<_>>().into_iter().collect();
    let views = call.management.broker.consumers_of(&streams).await;
    let lags: BTreeMap<_, _> =
        views.into_iter().filter_map(|(_, view)| Some((view.consumer, view.position?.lag))).collect();
    let readers: Vec<_> = readers.into_iter().map(|it| (lags.get(&it.client.consumer).copied(), it)).collect();
    let shown = call.list(readers, |(lag, Client { facts, number, client }), call| {
        let status = match (client.is_active, client.is_single) {
            (false, _) => "waiting",
            (true, true) => "single_active",
            (true, false) => "up",
        };
        json!({
            "connection_details": connection_details(call, facts),
            "subscription_id": number,
            "active": client.is_active,
            "activity_status": status,
            "awaits_answer": client.is_asked,
            "consumed": client.consumed,
            "credits": client.credits,
            "offset": client.offset,
            "offset_lag": lag.unwrap_or_default(),
            "properties": table_to_json(&client.properties),
            "queue": {"name": client.stream.as_str(), "vhost": vhost_of(facts)},
        })
    });
    shown.await
}

/// The connection of the stream protocol that a path names, which the caller has to be allowed to see.
fn of_connection(call: &Call) -> Result<Arc<str>, Failure> {
    let connection = connections::find_of_streams(call)?;
    let facts = connection.record.facts.lock();
    check_owner(&call.identity, facts.user.as_ref())?;
    Ok(Arc::clone(&facts.name))
}

pub(crate) async fn publishers(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    answer_publishers(&call, publishers_where(&call, |_| true)).await
}

pub(crate) async fn publishers_of_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let (name, _) = call.visible_vhost(0)?;
    answer_publishers(&call, publishers_where(&call, |facts| facts.vhost.as_ref() == Some(&name))).await
}

pub(crate) async fn publishers_of_stream(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let stream = stream(&call)?;
    let name = call.vhost_name(0);
    let mut found = publishers_where(&call, |facts| facts.vhost.as_ref() == Some(&name));
    found.retain(|publisher| publisher.client.stream == stream.name);
    answer_publishers(&call, found).await
}

pub(crate) async fn publishers_of_connection(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let name = of_connection(&call)?;
    answer_publishers(&call, publishers_where(&call, |facts| facts.name == name)).await
}

pub(crate) async fn consumers(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    answer_readers(&call, readers_where(&call, |_| true)).await
}

pub(crate) async fn consumers_of_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let (name, _) = call.visible_vhost(0)?;
    answer_readers(&call, readers_where(&call, |facts| facts.vhost.as_ref() == Some(&name))).await
}

pub(crate) async fn consumers_of_connection(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let name = of_connection(&call)?;
    answer_readers(&call, readers_where(&call, |facts| facts.name == name)).await
}

/// The partitions that a body asks for, with their keys.
fn read_partitions(
    object: &Map<String, Value>,
    name: &str,
    partitions_max: usize,
) -> Result<Vec<(QueueName, RoutingKey)>, Failure> {
    let keys: Vec<String> = match (object.get("partitions"), object.get("binding-keys")) {
        (None, None) => return Err(Failure::bad_request("Must specify partitions or binding keys")),
        (Some(_), Some(_)) => return Err(Failure::bad_request("Specify partitions or binding keys, not both")),
        (Some(count), None) => {
            let count = count.as_i64().or_else(|| count.as_str()?.parse().ok());
            let count = count.ok_or_else(|| Failure::bad_request("The partition number must be a number"))?;
            if count <= 0 {
                return Err(Failure::bad_request("The partition number must be greater than 0"));
            }
            (0..count).take(partitions_max + 1).map(|number| number.to_string()).collect()
        }
        (None, Some(keys)) => {
            let keys = keys.as_str().filter(|keys| !keys.trim().is_empty());
            let keys = keys.ok_or_else(|| Failure::bad_request("binding-keys has to be a text like a,b"))?;
            keys.split(',').take(partitions_max + 1).map(|key| key.trim().to_owned()).collect()
        }
    };
    if keys.len() > partitions_max {
        return Err(Failure::bad_request(format!("A super stream has no more than {partitions_max} partitions")));
    }
    let partition = |key: &String| {
        let stream = without_line_ends(&format!("{name}-{key}"));
        check_name("queue", &stream)?;
        Ok((QueueName::new(&stream), RoutingKey::new(key.as_bytes())))
    };
    keys.iter().map(partition).collect()
}

/// Arguments of the streams, with or without `x-` in front, as tools have them.
fn read_arguments(object: &Map<String, Value>) -> Result<FieldTable, Failure> {
    let mut arguments = Map::new();
    for (key, value) in map_of(object.get("arguments")) {
        let key = if key.starts_with("x-") { key } else { format!("x-{key}") };
        arguments.insert(key, value);
    }
    json_to_arguments(&arguments)
}

/// Makes a direct exchange with a stream behind each key.
pub(crate) async fn put_super_stream(call: Call) -> Result<Answer, Failure> {
    let (vhost, _) = call.vhost(0)?;
    let name = &without_line_ends(call.name(1));
    check_name("exchange", name)?;
    let object = call.object()?;
    let partitions = read_partitions(&object, name, call.management.settings.partitions_max)?;
    let arguments = read_arguments(&object)?;
    check_queue_arguments(QueueType::Stream, &arguments)
        .map_err(|error| Failure::bad_request(error.text(&QueueName::new(name), &vhost)))?;
    let ask = StreamAsk::CreateSuper { name: ExchangeName::new(name), partitions, arguments };
    let answer = begin(&call, &vhost)?.ask_of_streams(ask).await.map_err(|exception| Failure::of_broker(&exception))?;
    let refusal = |refusal| match refusal {
        StreamRefusal::Exists => {
            Failure::bad_request(format!("there is already an exchange or a queue with a name of super stream {name}"))
        }
        refusal => refused(refusal),
    };
    done(answer, refusal)
}

/// Removes the exchange and the streams behind it.
pub(crate) async fn delete_super_stream(call: Call) -> Result<Answer, Failure> {
    let (vhost, _) = call.vhost(0)?;
    let ask = StreamAsk::DeleteSuper { name: ExchangeName::new(call.name(1)) };
    let answer = begin(&call, &vhost)?.ask_of_streams(ask).await.map_err(|exception| Failure::of_broker(&exception))?;
    done(answer, refused)
}

fn done(answer: StreamAnswer, refused: impl Fn(StreamRefusal) -> Failure) -> Result<Answer, Failure> {
    match answer {
        StreamAnswer::Refused(refusal) => Err(refused(refusal)),
        _ => Ok(Answer::done()),
    }
}

fn refused(refusal: StreamRefusal) -> Failure {
    match refusal {
        StreamRefusal::NoStream | StreamRefusal::NoOffset => Failure::not_found(),
        StreamRefusal::NotAllowed => Failure::not_authorised("no permission for the exchange and all its streams"),
        StreamRefusal::Exists | StreamRefusal::Precondition => Failure::bad_request(
            "names may not be empty or begin with amq., arguments have to be those of streams, and no limit may be exceeded: the log says which it was",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(object: &Value) -> Result<Vec<String>, String> {
        match read_partitions(object.as_object().unwrap(), "s", 1000) {
            Ok(partitions) => Ok(partitions.iter().map(|(stream, _)| stream.to_string()).collect()),
            Err(failure) => Err(failure.reason()),
        }
    }

    #[test]
    fn partitions_are_counted_or_named() {
        assert_eq!(read(&json!({"partitions": 3})).unwrap(), ["s-0", "s-1", "s-2"]);
        assert_eq!(read(&json!({"binding-keys": "a, b"})).unwrap(), ["s-a", "s-b"]);
        assert_eq!(read(&json!({})).unwrap_err(), "Must specify partitions or binding keys");
        let both = json!({"partitions": 3, "binding-keys": "a"});
        assert_eq!(read(&both).unwrap_err(), "Specify partitions or binding keys, not both");
        assert_eq!(read(&json!({"partitions": 0})).unwrap_err(), "The partition number must be greater than 0");
        assert!(read(&json!({"partitions": i64::MAX})).is_err());
    }
}
