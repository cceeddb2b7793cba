//! The verbs of `rabbitmq-streams`: replicas, offsets under names, clients of the stream protocol, super streams.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::call::Call;
use super::client::path;
use super::connections;
use super::error::{CtlError, code};
use super::format::{Cell, Empty, Formatter, Rows};
use super::verb::{Done, Group, Tool, Verb};

const STREAMS: &[Tool] = &[Tool::Streams];
/// Those that came with RabbitMQ's plugin belong to `rabbitmqctl` as well.
const PLUGIN: &[Tool] = &[Tool::Rabbitmqctl, Tool::Streams];

/// How long a member of a group has to answer when an operator waits for it.
const ANSWERING: Duration = Duration::from_secs(2);
/// Until a connection that was closed is gone.
const CLOSING: Duration = Duration::from_millis(300);

const fn verb(name: &'static str, usage: &'static str, about: &'static str, run: fn(&Call<'_>) -> Done) -> Verb {
    Verb::new(Group::Streams, name, usage, about, run).of(STREAMS)
}

pub(crate) const VERBS: &[Verb] = &[
    verb(
        "stream_status",
        "[--vhost <vhost>] [--tracking] <stream>",
        "Shows the replicas of a stream; with --tracking, the offsets and numbers that it keeps under names",
        stream_status,
    )
    .of(&[Tool::Streams, Tool::Queues, Tool::Diagnostics]),
    verb("add_replica", "[--vhost <vhost>] <stream> <node>", "Adds a replica to a stream", add_replica),
    verb("delete_replica", "[--vhost <vhost>] <stream> <node>", "Removes a replica of a stream", delete_replica),
    verb(
        "restart_stream",
        "[--vhost <vhost>] [--preferred-leader-node <node>] <stream>",
        "Tells which node leads a stream; there is nothing of it to restart",
        restart_stream,
    ),
    verb(
        "reset_offset",
        "[--vhost <vhost>] --stream <stream> --reference <reference>",
        "Sets the offset that a stream keeps under a name back to its beginning",
        reset_offset,
    )
    .of(PLUGIN),
    verb(
        "list_stream_tracking",
        "[--vhost <vhost>] [--all] [--offset] [--writer] <stream>",
        "Lists what a stream keeps under names: offsets of consumers, numbers of publishers",
        list_stream_tracking,
    ),
    verb(
        "set_stream_retention_policy",
        "[--vhost <vhost>] <stream> <age>",
        "Use a policy: set_policy NAME PATTERN '{\"max-age\": \"1h\"}' --apply-to streams",
        refuse,
    ),
    verb(
        "coordinator_status",
        "",
        "Streams have no coordinator of their own: `cluster_status` shows which node leads all queues",
        refuse,
    )
    .of(&[Tool::Streams, Tool::Diagnostics]),
    verb(
        "list_stream_connections",
        "[--no-table-headers] [<column> ...]",
        "Lists the connections of the stream protocol. Columns: conn_name, pid, node, user, vhost, host, port, peer_host, \
         peer_port, connection_state, subscriptions, auth_mechanism, heartbeat, frame_max, client_properties, connected_at, \
         and those of list_connections that begin with ssl or peer_cert",
        list_connections,
    )
    .of(PLUGIN),
    verb(
        "list_stream_consumers",
        "[--vhost <vhost>] [--no-table-headers] [<column> ...]",
        "Lists the consumers of the stream protocol. Columns: connection_pid, subscription_id, stream, messages_consumed, \
         offset, offset_lag, credits, active, activity_status, properties, node",
        list_consumers,
    )
    .of(PLUGIN),
    verb(
        "list_stream_publishers",
        "[--vhost <vhost>] [--no-table-headers] [<column> ...]",
        "Lists the publishers of the stream protocol. Columns: connection_pid, publisher_id, stream, reference, \
         messages_published, messages_confirmed, messages_errored, node",
        list_publishers,
    )
    .of(PLUGIN),
    verb(
        "list_stream_consumer_groups",
        "[--vhost <vhost>] [--no-table-headers] [<column> ...]",
        "Lists the groups of consumers of which one at a time is active. Columns: stream, reference, partition_index, \
         consumers",
        list_groups,
    )
    .of(PLUGIN),
    verb(
        "list_stream_group_consumers",
        "[--vhost <vhost>] --stream <stream> --reference <reference> [--no-table-headers] [<column> ...]",
        "Lists the consumers of a group. Columns: subscription_id, connection_name, state",
        list_group,
    )
    .of(PLUGIN),
    verb(
        "activate_stream_consumer",
        "[--vhost <vhost>] --stream <stream> --reference <reference>",
        "Has a group go on without consumers that do not answer, whose connections are closed, and tells which one is active",
        activate,
    )
    .of(PLUGIN),
    verb(
        "add_super_stream",
        "[--vhost <vhost>] <name> [--partitions <partitions>] [--binding-keys <binding-keys>] \
         [--max-length-bytes <bytes>] [--max-age <age>] [--stream-max-segment-size-bytes <bytes>] \
         [--leader-locator <locator>] [--initial-cluster-size <size>]",
        "Makes a partitioned stream: so many streams, or one for each key, behind an exchange",
        add_super_stream,
    )
    .of(PLUGIN),
    verb(
        "delete_super_stream",
        "[--vhost <vhost>] <name>",
        "Removes a partitioned stream: the exchange and the streams behind it, with their messages",
        delete_super_stream,
    )
    .of(PLUGIN),
];

fn refuse(call: &Call<'_>) -> Done {
    let (verb, about) = (call.verb.name, call.verb.about);
    Err(CtlError::failed(code::UNAVAILABLE, format!("{verb} is not available. {about}")))
}

/// What the API says of a stream.
///
/// # Errors
/// There is no such queue, or it is no stream.
fn about<'a>(call: &Call<'_>, stream: &'a str, what: &[&'a str]) -> Result<Value, CtlError> {
    let vhost = call.vhost();
    let Some(found) = call.client.find(&path(&["queues", vhost, stream]))? else {
        return Err(CtlError::plain(code::DATA, "Object (queue, stream, exchange, etc) was not found"));
    };
    if found["type"] != "stream" {
        let kind = found["type"].as_str().unwrap_or("classic");
        let text = format!("queue '{stream}' in virtual host '{vhost}' is no stream but of type {kind}");
        return Err(CtlError::plain(code::DATA, text));
    }
    if what.is_empty() {
        return Ok(found);
    }
    call.client.get(&path(&[&["stream", vhost, stream], what].concat()))
}

fn stream_status(call: &Call<'_>) -> Done {
    let stream = call.argument(0);
    call.node_banner(|node| format!("Status of stream {stream} on node {node} ..."));
    if call.arguments.has("tracking") {
        return tracking(call, "value", true, true);
    }
    let replicas = about(call, stream, &["status"])?;
    let columns = [
        "role",
        "node",
        "epoch",
        "offset",
        "committed_offset",
        "committed_chunk_id",
        "first_offset",
        "readers",
        "segments",
    ];
    let mut rows = Rows::new(&columns);
    replicas.as_array().into_iter().flatten().for_each(|replica| rows.push_fields(replica));
    call.rows_as(&rows, Formatter::PrettyTable)
}

fn tracking(call: &Call<'_>, value: &str, offsets: bool, writers: bool) -> Done {
    let tracked = about(call, call.argument(0), &["tracking"])?;
    let name = if value == "value" { "reference" } else { "name" };
    let mut rows = Rows { empty: Empty::Line, ..Rows::new(&["type", name, value]) };
    for (key, kind, wanted) in [("offsets", "offset", offsets), ("writers", "sequence", writers)] {
        for (name, number) in tracked[key].as_object().into_iter().flatten().filter(|_| wanted) {
            rows.rows.push(vec![Cell::text(kind), Cell::text(name), Cell::Value(number.clone())]);
        }
    }
    call.rows_as(&rows, Formatter::PrettyTable)
}

fn list_stream_tracking(call: &Call<'_>) -> Done {
    call.banner(&format!("Listing tracking information for stream {} ...", call.argument(0)));
    let (offset, writer) = (call.arguments.has("offset"), call.arguments.has("writer"));
    let all = call.arguments.has("all") || !(offset || writer);
    tracking(call, "tracking_value", offset || all, writer || all)
}

fn members(found: &Value) -> Vec<&str> {
    found["members"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn add_replica(call: &Call<'_>) -> Done {
    let (stream, node) = (call.argument(0), &*call.node_argument(1));
    call.banner(&format!("Adding a replica for stream {stream} on node {node}..."));
    let found = about(call, stream, &[])?;
    if members(&found).contains(&node) {
        return Ok(());
    }
    super::quorum::grow_on(call, node, "all")
}

fn delete_replica(call: &Call<'_>) -> Done {
    let (stream, node) = (call.argument(0), &*call.node_argument(1));
    call.banner(&format!("Removing a replica of queue {stream} on node {node}..."));
    let found = about(call, stream, &[])?;
    let refusal = match *members(&found) {
        [only] if only == node => "it is the last one",
        ref others if others.contains(&node) => {
            "all streams and queues have the same members: rabbitmq-queues shrink takes a node out of all of them"
        }
        _ if call.client.find(&path(&["nodes", node]))?.is_some() => return Ok(()),
        _ => return Err(CtlError::failed(code::UNAVAILABLE, format!("node {node} is not a member of the cluster"))),
    };
    Err(CtlError::failed(code::UNAVAILABLE, refusal))
}

fn restart_stream(call: &Call<'_>) -> Done {
    let stream = call.argument(0);
    let found = about(call, stream, &[])?;
    let leader = found["leader"].as_str().unwrap_or_default();
    let preferred = call.arguments.option("preferred-leader-node");
    if preferred.is_some_and(|preferred| call.whole_name(preferred) != leader) {
        let text =
            format!("{leader} leads all streams and queues: transfer_leadership --all-queues moves them together");
        return Err(CtlError::failed(code::UNAVAILABLE, text));
    }
    call.banner(&format!("Stream {stream} runs, and needs no restart. Its leader is:"));
    call.document(&json!({"node": call.node(), "value": leader, "result": "ok"}), || format!("{leader}\n"))
}

fn reset_offset(call: &Call<'_>) -> Done {
    let option = |name: &str| call.arguments.option(name).unwrap_or_default();
    let (stream, reference) = (option("stream"), option("reference"));
    if stream.is_empty() || reference.is_empty() {
        return Err(CtlError::Usage("--stream and --reference are needed".to_owned()));
    }
    call.banner("Resetting stored offset ...");
    about(call, stream, &[])?;
    let reply =
        call.client.put(&path(&["stream", call.vhost(), stream, "tracking"]), &json!({"reference": reference}))?;
    if reply.status == 404 {
        return Err(CtlError::plain(code::DATA, reply.reason()));
    }
    reply.success()?;
    call.line("Done");
    Ok(())
}

/// Things of the stream protocol that the API lists; an unknown vhost has none.
fn clients(call: &Call<'_>, what: &str) -> Result<Vec<Value>, CtlError> {
    match call.client.find(&path(&["stream", what, call.vhost()]))? {
        Some(Value::Array(found)) => Ok(found),
        _ => Ok(Vec::new()),
    }
}

/// Prints some columns, which the API has under other names.
fn print(call: &Call<'_>, items: &[Value], columns: &[(&str, &str)], default: &[&str]) -> Done {
    let known: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    let chosen = call.columns(&known, default)?;
    let mut rows = Rows { empty: Empty::Line, ..Rows::new(&chosen) };
    for item in items {
        let cell = |column: &String| {
            let place = columns.iter().find(|(name, _)| name == column).map_or("", |(_, place)| *place);
            let value = item.pointer(place).cloned().unwrap_or_default();
            if value.is_object() { Cell::Arguments(value) } else { Cell::Value(value) }
        };
        rows.rows.push(chosen.iter().map(cell).collect());
    }
    call.rows(&rows)
}

fn list_connections(call: &Call<'_>) -> Done {
    call.banner("Listing stream connections ...");
    let mut found = call.client.get("/api/stream/connections")?;
    if call.arguments.positional.iter().any(|columns| columns.contains("subscriptions")) {
        let (consumers, mut counts) = (call.client.get("/api/stream/consumers")?, BTreeMap::new());
        for consumer in consumers.as_array().into_iter().flatten() {
            *counts.entry(consumer["connection_details"]["name"].as_str()).or_insert(0_u64) += 1;
        }
        for connection in found.as_array_mut().into_iter().flatten() {
            let name = connection["name"].as_str().map(str::to_owned);
            connection["subscriptions"] = counts.get(&name.as_deref()).copied().unwrap_or(0).into();
        }
    }
    let columns = [
        ("conn_name", "/name"),
        ("pid", "/name"),
        ("port", "/port"),
        ("peer_port", "/peer_port"),
        ("host", "/host"),
        ("peer_host", "/peer_host"),
        ("user", "/user"),
        ("vhost", "/vhost"),
        ("ssl", "/ssl"),
        ("ssl_protocol", "/ssl_protocol"),
        ("ssl_cipher", "/ssl_cipher"),
        ("ssl_hash", "/ssl_hash"),
        ("ssl_key_exchange", "/ssl_key_exchange"),
        ("peer_cert_serial_number", "/peer_cert_serial_number"),
        ("peer_cert_subject", "/peer_cert_subject"),
        ("peer_cert_issuer", "/peer_cert_issuer"),
        ("peer_cert_validity", "/peer_cert_validity"),
        ("auth_mechanism", "/auth_mechanism"),
        ("heartbeat", "/timeout"),
        ("frame_max", "/frame_max"),
        ("client_properties", "/client_properties"),
        ("connected_at", "/connected_at"),
        ("node", "/node"),
        ("state", "/state"),
        ("connection_state", "/state"),
        ("subscriptions", "/subscriptions"),
    ];
    print(call, found.as_array().map_or(&[], Vec::as_slice), &columns, &["conn_name"])
}

fn list_consumers(call: &Call<'_>) -> Done {
    call.banner("Listing stream consumers ...");
    let columns = [
        ("connection_pid", "/connection_details/name"),
        ("node", "/connection_details/node"),
        ("subscription_id", "/subscription_id"),
        ("stream", "/queue/name"),
        ("messages_consumed", "/consumed"),
        ("offset", "/offset"),
        ("offset_lag", "/offset_lag"),
        ("credits", "/credits"),
        ("active", "/active"),
        ("activity_status", "/activity_status"),
        ("properties", "/properties"),
    ];
    let default = [
        "connection_pid",
        "subscription_id",
        "stream",
        "messages_consumed",
        "offset",
        "offset_lag",
        "credits",
        "active",
        "activity_status",
        "properties",
    ];
    print(call, &clients(call, "consumers")?, &columns, &default)
}

fn list_publishers(call: &Call<'_>) -> Done {
    call.banner("Listing stream publishers ...");
    let columns = [
        ("connection_pid", "/connection_details/name"),
        ("node", "/connection_details/node"),
        ("publisher_id", "/publisher_id"),
        ("stream", "/queue/name"),
        ("reference", "/reference"),
        ("messages_published", "/published"),
        ("messages_confirmed", "/confirmed"),
        ("messages_errored", "/errored"),
    ];
    let default = [
        "connection_pid",
        "publisher_id",
        "stream",
        "reference",
        "messages_published",
        "messages_confirmed",
        "messages_errored",
    ];
    print(call, &clients(call, "publishers")?, &columns, &default)
}

/// Whether a consumer takes turns with others of its name.
fn is_in_group(consumer: &Value) -> bool {
    consumer["properties"]["single-active-consumer"].as_str().is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn list_groups(call: &Call<'_>) -> Done {
    call.banner("Listing stream consumer groups ...");
    let mut groups: BTreeMap<(&str, &str), (Option<&str>, u64)> = BTreeMap::new();
    let consumers = clients(call, "consumers")?;
    for consumer in consumers.iter().filter(|consumer| is_in_group(consumer)) {
        let text = |place: &str| consumer.pointer(place).and_then(Value::as_str);
        let key = (text("/queue/name").unwrap_or_default(), text("/properties/name").unwrap_or_default());
        let group = groups.entry(key).or_insert_with(|| (text("/properties/super-stream"), 0));
        group.1 += 1;
    }
    let mut found = Vec::new();
    for ((stream, reference), (super_stream, consumers)) in groups {
        let index = super_stream.map_or(Ok(None), |name| partition_index(call, name, stream))?;
        let index = index.map_or_else(|| json!(-1), Value::from);
        found.push(json!({"stream": stream, "reference": reference, "partition_index": index, "consumers": consumers}));
    }
    let columns = [
        ("stream", "/stream"),
        ("reference", "/reference"),
        ("partition_index", "/partition_index"),
        ("consumers", "/consumers"),
    ];
    print(call, &found, &columns, &["stream", "reference", "partition_index", "consumers"])
}

/// A stream's place in its super stream.
fn partition_index(call: &Call<'_>, super_stream: &str, stream: &str) -> Result<Option<i64>, CtlError> {
    let bindings = call.client.find(&path(&["exchanges", call.vhost(), super_stream, "bindings", "source"]))?;
    let bindings = bindings.unwrap_or_default();
    let binding = bindings.as_array().into_iter().flatten().find(|binding| binding["destination"] == stream);
    let order = binding.map(|binding| &binding["arguments"]["x-stream-partition-order"]);
    Ok(order.and_then(|order| order.as_i64().or_else(|| order.as_str()?.parse().ok())))
}

/// The consumers of the group that the options name.
fn consumers_of_group(call: &Call<'_>) -> Result<Vec<Value>, CtlError> {
    let option = |name: &str| call.arguments.option(name).unwrap_or_default();
    let (stream, reference) = (option("stream"), option("reference"));
    if stream.is_empty() || reference.is_empty() {
        return Err(CtlError::Usage("--stream and --reference are needed".to_owned()));
    }
    let mut consumers = clients(call, "consumers")?;
    consumers.retain(|consumer| {
        is_in_group(consumer) && consumer["queue"]["name"] == stream && consumer["properties"]["name"] == reference
    });
    Ok(consumers)
}

/// The same.
///
/// # Errors
/// There is none.
fn group(call: &Call<'_>) -> Result<Vec<Value>, CtlError> {
    let consumers = consumers_of_group(call)?;
    if consumers.is_empty() {
        return Err(CtlError::plain(code::DATA, "The group does not exist"));
    }
    Ok(consumers)
}

fn list_group(call: &Call<'_>) -> Done {
    call.banner("Listing group consumers ...");
    let mut consumers = group(call)?;
    for consumer in &mut consumers {
        consumer["state"] = match (consumer["active"] == true, is_asked(consumer)) {
            (true, _) => "active (connected)",
            (false, true) => "deactivating (connected)",
            (false, false) => "waiting (connected)",
        }
        .into();
    }
    let columns =
        [("subscription_id", "/subscription_id"), ("connection_name", "/connection_details/name"), ("state", "/state")];
    print(call, &consumers, &columns, &["subscription_id", "connection_name", "state"])
}

/// Whether a consumer was told to begin or to end, and has not answered.
fn is_asked(consumer: &Value) -> bool {
    consumer["awaits_answer"] == true
}

/// A consumer's connection, and its number there.
fn place_of(consumer: &Value) -> (&str, &Value) {
    (consumer["connection_details"]["name"].as_str().unwrap_or_default(), &consumer["subscription_id"])
}

fn activate(call: &Call<'_>) -> Done {
    call.banner("Activating a consumer in the group ...");
    let mut consumers = group(call)?;
    // The next one may be silent as well.
    for _ in 0..consumers.len() {
        let Some(asked) = consumers.iter().find(|consumer| is_asked(consumer)).cloned() else { break };
        call.client.pause(ANSWERING);
        let (connection, subscription) = place_of(&asked);
        if consumers_of_group(call)?.iter().any(|consumer| is_asked(consumer) && place_of(consumer) == place_of(&asked))
        {
            connections::close(call, connection, "no answer to a consumer update")?;
            call.line(&format!(
                "Subscription {subscription} of {connection} does not answer: its connection is closed"
            ));
            call.client.pause(CLOSING);
        }
        consumers = consumers_of_group(call)?;
    }
    if let Some((connection, subscription)) = consumers.iter().find(|it| it["active"] == true).map(place_of) {
        call.line(&format!("Subscription {subscription} of {connection} is active"));
    }
    Ok(())
}

fn add_super_stream(call: &Call<'_>) -> Done {
    let name = call.argument(0);
    call.banner(&format!("Adding a super stream {name} ..."));
    let mut arguments = Map::new();
    let mut put =
        |name: &str, value: Option<Value>| _ = value.map(|value| arguments.insert(format!("x-{name}"), value));
    for option in ["max-length-bytes", "stream-max-segment-size-bytes"] {
        let size = call.arguments.option(option).map(|text| {
            let wrong = || {
                CtlError::BadArgument(format!("--{option}: expected a size such as 20gb or 500000000, got '{text}'"))
            };
            bytes_of(text).ok_or_else(wrong)
        });
        put(option, size.transpose()?.map(Value::from));
    }
    put("initial-cluster-size", call.arguments.number::<u64>("initial-cluster-size")?.map(Value::from));
    put(
        "max-age",
        call.arguments
            .option("max-age")
            .map(|age| seconds_of(age).map_or_else(|| age.into(), |s| format!("{s}s").into())),
    );
    put("queue-leader-locator", call.arguments.option("leader-locator").map(Value::from));
    let mut body = Map::from_iter([("arguments".to_owned(), Value::Object(arguments))]);
    let count = call.arguments.number::<u64>("partitions")?;
    match call.arguments.option("binding-keys") {
        Some(keys) => {
            body.insert("binding-keys".to_owned(), keys.into());
            count.map(|count| body.insert("partitions".to_owned(), count.into()));
        }
        None => _ = body.insert("partitions".to_owned(), count.unwrap_or(3).into()),
    }
    let reply = call.client.put(&path(&["stream", "super-streams", call.vhost(), name]), &Value::Object(body))?;
    if !reply.is_success() {
        return Err(CtlError::failed(code::SOFTWARE, reply.reason()));
    }
    call.line(&format!("Super stream {name} has been created"));
    Ok(())
}

/// A number of bytes, or one with a unit as RabbitMQ's tools have them: `20gb`, `500mb`, `64kib`.
fn bytes_of(text: &str) -> Option<u64> {
    let text = text.to_lowercase();
    let digits = text.len() - text.trim_start_matches(|character: char| character.is_ascii_digit()).len();
    let factor = match &text[digits..] {
        "" | "b" => 1,
        "kb" => 1000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "t" | "tib" => 1_u64 << 40,
        _ => return None,
    };
    text[..digits].parse::<u64>().ok()?.checked_mul(factor)
}

/// Seconds of a duration such as `PT10M30S` or `P5DT8H` (ISO 8601), with which RabbitMQ's tools say an age.
fn seconds_of(text: &str) -> Option<u64> {
    let (mut seconds, mut number, mut is_time) = (0_u64, String::new(), false);
    for character in text.strip_prefix('P')?.chars() {
        if character.is_ascii_digit() {
            number.push(character);
            continue;
        }
        if character == 'T' && number.is_empty() && !is_time {
            is_time = true;
            continue;
        }
        const DAY: u64 = 86_400;
        let factor = match (character, is_time) {
            ('Y', false) => 365 * DAY,
            ('M', false) => 30 * DAY,
            ('W', false) => 7 * DAY,
            ('D', false) => DAY,
            ('H', true) => 3600,
            ('M', true) => 60,
            ('S', true) => 1,
            _ => return None,
        };
        seconds = seconds.checked_add(number.parse::<u64>().ok()?.checked_mul(factor)?)?;
        number.clear();
    }
    (seconds > 0 && number.is_empty()).then_some(seconds)
}

fn delete_super_stream(call: &Call<'_>) -> Done {
    let name = call.argument(0);
    call.banner(&format!("Deleting super stream {name} ..."));
    let reply = call.client.delete(&path(&["stream", "super-streams", call.vhost(), name]))?;
    if reply.status == 404 {
        return Err(CtlError::plain(code::DATA, format!("super stream '{name}' was not found")));
    }
    reply.success()?;
    call.line(&format!("Super stream {name} has been deleted"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ages_are_read_as_rabbitmqs_tools_do() {
        for (text, bytes) in
            [("5", Some(5)), ("20gb", Some(20_000_000_000)), ("64kiB", Some(65_536)), ("5x", None), ("gb", None)]
        {
            assert_eq!(bytes_of(text), bytes, "{text}");
        }
        for (text, seconds) in [
            ("PT10M30S", Some(630)),
            ("P5DT8H", Some(460_800)),
            ("7D", None),
            ("P", None),
            ("PT", None),
            ("P5", None),
            ("P5H", None),
        ] {
            assert_eq!(seconds_of(text), seconds, "{text}");
        }
    }
}
