//! The verbs of `rabbitmq-queues`: replicas of quorum queues, through the API's endpoints, whose refusals are passed on.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::model::statistics::NEAR_ENTRIES;

use super::call::Call;
use super::client::{Reply, path};
use super::error::{CtlError, code};
use super::format::{Cell, Empty, Formatter, Rows};
use super::upgrade::HAND_OVER;
use super::verb::{Done, Group, QUEUES, Tool, Verb};

const fn verb(name: &'static str, usage: &'static str, about: &'static str, run: fn(&Call<'_>) -> Done) -> Verb {
    Verb::new(Group::QuorumQueues, name, usage, about, run).of(QUEUES)
}

const DIAGNOSTICS_TOO: &[Tool] = &[Tool::Queues, Tool::Diagnostics];

pub(crate) const VERBS: &[Verb] = &[
    verb(
        "quorum_status",
        "[--vhost <vhost>] <queue>",
        "Shows the replicas of a quorum queue: leader, term, log indexes",
        quorum_status,
    )
    .of(DIAGNOSTICS_TOO),
    verb(
        "add_member",
        "[--vhost <vhost>] <queue> <node> [--membership <promotable|voter>]",
        "Makes a node a member of a queue, and with that of all others",
        add_member,
    ),
    verb(
        "delete_member",
        "[--vhost <vhost>] <queue> <node>",
        "Refused while the node is a member: all queues have the same ones, see shrink",
        delete_member,
    ),
    verb(
        "transfer_leadership",
        "[--vhost <vhost>] <queue> <node> [--all-queues]",
        "Has a node lead a quorum queue, and with it all others",
        transfer_leadership,
    ),
    verb(
        "grow",
        "<node> <all|even> [--vhost-pattern <pattern>] [--queue-pattern <pattern>] [--membership <promotable|voter>] \
         [--errors-only]",
        "Has a node count again after a shrink, for all queues; with even, if the voters are an even number",
        grow,
    ),
    verb(
        "grow_to_count",
        "<count> <all|even> [--vhost-pattern <pattern>] [--queue-pattern <pattern>] [--membership <promotable|voter>] \
         [--errors-only]",
        "Grows on non-voters that run, until so many nodes can count",
        grow_to_count,
    ),
    verb(
        "shrink",
        "<node> [--errors-only]",
        "Has a node count for no queue's majority; it keeps its copy and its clients",
        shrink,
    ),
    verb(
        "rebalance",
        "<all|classic|quorum|stream> [--vhost-pattern <pattern>] [--queue-pattern <pattern>] [--dry-run]",
        "Shows where queues are led; it moves none, as one node leads them all",
        rebalance,
    ),
    verb(
        "peek",
        "[--vhost <vhost>] <queue> <position>",
        "Shows the message at a position of a queue, from 1 in the order of delivery; the queue stays as it was",
        peek,
    ),
    verb(
        "reclaim_quorum_memory",
        "[--vhost <vhost>] <queue>",
        "Accepted; the log of a queue is compacted by itself",
        reclaim_quorum_memory,
    )
    .of(DIAGNOSTICS_TOO),
    verb(
        "force_checkpoint",
        "[--vhost-pattern <pattern>] [--queue-pattern <pattern>]",
        "Accepted; checkpoints are taken by themselves",
        force_checkpoint,
    ),
];

/// No such queue, of verbs that are about its replicas.
fn missing(call: &Call<'_>) -> CtlError {
    let (queue, vhost) = (call.argument(0), call.vhost());
    CtlError::plain(code::DATA, format!("queue '{queue}' was not found in virtual host '{vhost}'"))
}

/// No such queue, of verbs that are about what is in it.
fn no_target(call: &Call<'_>) -> CtlError {
    CtlError::failed(code::UNAVAILABLE, format!("Target queue was not found in virtual host '{}'", call.vhost()))
}

fn unsupported(kind: &str) -> String {
    format!("{{:unsupported, :rabbit_{kind}_queue}}")
}

/// The queue that is named.
///
/// # Errors
/// There is none; or it is of another type, about which `other` says why that does not do.
fn quorum_queue(
    call: &Call<'_>,
    missing: fn(&Call<'_>) -> CtlError,
    other: impl Fn(&str) -> String,
) -> Result<Value, CtlError> {
    let found = call.client.find(&path(&["queues", call.vhost(), call.argument(0)]))?;
    let queue = found.ok_or_else(|| missing(call))?;
    match queue["type"].as_str() {
        Some("quorum") => Ok(queue),
        kind => Err(CtlError::failed(code::UNAVAILABLE, other(kind.unwrap_or("classic")))),
    }
}

/// `--vhost-pattern` and `--queue-pattern`.
fn patterns(call: &Call<'_>) -> Result<(fancy_regex::Regex, fancy_regex::Regex), CtlError> {
    let pattern = |name: &str| {
        let pattern = call.arguments.option(name).unwrap_or(".*");
        fancy_regex::Regex::new(pattern).map_err(|error| CtlError::BadArgument(format!("{name}: {error}")))
    };
    Ok((pattern("vhost-pattern")?, pattern("queue-pattern")?))
}

/// All quorum queues that they match.
fn matching(call: &Call<'_>) -> Result<Vec<Value>, CtlError> {
    let (vhosts, names) = patterns(call)?;
    let is_match = |pattern: &fancy_regex::Regex, text: &Value| {
        pattern.is_match(text.as_str().unwrap_or_default()).unwrap_or(false)
    };
    let mut queues = quorum_queues(call)?;
    queues.retain(|queue| is_match(&vhosts, &queue["vhost"]) && is_match(&names, &queue["name"]));
    Ok(queues)
}

pub(super) fn quorum_queues(call: &Call<'_>) -> Result<Vec<Value>, CtlError> {
    let Value::Array(mut queues) = call.client.get("/api/queues?columns=vhost,name,type,node,leader,members")? else {
        return Ok(Vec::new());
    };
    queues.retain(|queue| queue["type"] == "quorum");
    Ok(queues)
}

fn quorum_status(call: &Call<'_>) -> Done {
    let (queue, vhost) = (call.argument(0), call.vhost());
    call.node_banner(|node| format!("Status of queue {queue} on node {node} ..."));
    quorum_queue(call, missing, unsupported)?;
    let members = call.client.get(&path(&["queues", "quorum", vhost, queue, "status"]))?;
    let members = members.as_array().cloned().unwrap_or_default();
    let columns: Vec<String> =
        members.first().and_then(Value::as_object).map(|first| first.keys().cloned().collect()).unwrap_or_default();
    let mut rows = Rows::new(&columns);
    for member in &members {
        rows.push_fields(member);
    }
    call.rows_as(&rows, Formatter::PrettyTable)
}

fn membership<'a>(call: &'a Call<'_>) -> Result<&'a str, CtlError> {
    match call.arguments.option("membership").unwrap_or("promotable") {
        known @ ("promotable" | "voter" | "non_voter") => Ok(known),
        other => Err(CtlError::BadArgument(format!("--membership is promotable, voter or non_voter, not '{other}'"))),
    }
}

fn add_member(call: &Call<'_>) -> Done {
    let (queue, node, vhost) = (call.argument(0), &*call.node_argument(1), call.vhost());
    call.banner(&format!("Adding a member for queue {queue} on node {node}..."));
    quorum_queue(call, missing, unsupported)?;
    let body = json!({"node": node, "membership": membership(call)?});
    let reply = call.client.post(&path(&["queues", "quorum", vhost, queue, "replicas", "add"]), &body)?;
    if reply.status == 400 {
        let usage = call.verb.usage_line(call.tool);
        let text = format!("Error: node {node} is not a member of the cluster\n\nUsage\n\n{usage}");
        return Err(CtlError::plain(code::USAGE, text));
    }
    reply.success()?;
    warn_of_part(call, node)
}

fn delete_member(call: &Call<'_>) -> Done {
    let (queue, node, vhost) = (call.argument(0), &*call.node_argument(1), call.vhost());
    call.banner(&format!("Removing a replica of queue {queue} on node {node}..."));
    quorum_queue(call, missing, unsupported)?;
    let path = path(&["queues", "quorum", vhost, queue, "replicas", "delete"]);
    let reply = call.client.request(&hyper::Method::DELETE, &path, Some(&json!({"node": node})))?;
    match reply.status {
        // Scripts for RabbitMQ count on its exit code, after forget_cluster_node for one.
        400 => {
            eprintln!("Warning: {node} is not a member of the cluster: nothing was removed");
            Ok(())
        }
        503 => Err(CtlError::failed(code::UNAVAILABLE, reply.reason())),
        _ => reply.success().map(drop),
    }
}

/// One node leads all queues. A script that means to spread them one by one is not to move all of them each time.
fn transfer_leadership(call: &Call<'_>) -> Done {
    let (queue, node) = (call.argument(0), &*call.node_argument(1));
    call.banner(&format!("Transferring leadership of quorum queue {queue} to node {node}..."));
    let other = |_: &str| "Cannot transfer leadership of a non-quorum queue".to_owned();
    // A broker may have nothing but streams, and they move with the rest.
    let stream = call.client.find(&path(&["queues", call.vhost(), queue]))?.filter(|it| it["type"] == "stream");
    let found =
        stream.filter(|_| call.arguments.has("all-queues")).map_or_else(|| quorum_queue(call, no_target, other), Ok)?;
    let is_member = found["members"].as_array().is_some_and(|members| members.iter().any(|member| member == node));
    let refusal = match found["leader"].as_str().unwrap_or_default() {
        leader if leader == node => "The target node is already the leader of this queue".to_owned(),
        _ if is_member && call.arguments.has("all-queues") => return lead(call, &[node.to_owned()]),
        leader if is_member => format!(
            "{leader} leads all queues: with --all-queues {node} takes over all of them, and durable classic queues \
             lose the messages that are neither persistent nor kept by cluster.replicate_transient"
        ),
        _ if nodes(call)?.iter().any(|it| it["name"] == node && it["cluster_part"] == "non_voter") => {
            format!("unknown_member: {node} is a non-voter; grow has it vote again")
        }
        _ => "unknown_member".to_owned(),
    };
    Err(CtlError::failed(code::UNAVAILABLE, refusal))
}

/// Asks with DELETE for what cannot be done to a node that leads; if that is why it is refused, once more when another one does.
pub(super) fn delete_as_follower(call: &Call<'_>, node: &str, path: &str) -> Result<Reply, CtlError> {
    let reply = call.client.delete(path)?;
    if reply.status < 400 || !reply.reason().starts_with(&format!("{node} leads")) {
        return Ok(reply);
    }
    lead(call, &running(call, "voter")?)?;
    call.client.delete(path)
}

/// The nodes that run and have this part.
fn running(call: &Call<'_>, part: &str) -> Result<Vec<String>, CtlError> {
    let nodes = nodes(call)?;
    let found = nodes.iter().filter(|node| node["cluster_part"] == part && node["running"] == true);
    Ok(found.filter_map(|node| node["name"].as_str().map(str::to_owned)).collect())
}

pub(super) fn nodes(call: &Call<'_>) -> Result<Vec<Value>, CtlError> {
    Ok(call
        .client
        .get("/api/nodes?columns=name,running,cluster_part,entries_behind,disk_free_alarm")?
        .as_array()
        .cloned()
        .unwrap_or_default())
}

/// Has the first of these nodes lead that can, and waits until it does.
fn lead(call: &Call<'_>, nodes: &[String]) -> Done {
    let mut refusals = Vec::new();
    for node in nodes {
        let reply = call.client.post(&path(&["nodes", node, "lead"]), &json!({}))?;
        if reply.status == 400 {
            refusals.push(reply.reason());
        } else if reply.success().and_then(|_| await_lead(call, node))? {
            return Ok(());
        } else {
            refusals.push(format!("{node} has not taken over: it has gone away or out of service meanwhile"));
        }
    }
    let why = if refusals.is_empty() { "no other node can lead".to_owned() } else { refusals.join("\n") };
    Err(CtlError::failed(code::UNAVAILABLE, why))
}

/// Whether it has come to lead, or will not any more. Nobody answers for a moment.
fn await_lead(call: &Call<'_>, node: &str) -> Result<bool, CtlError> {
    /// By then the node that leads has given it up, and takes another order.
    const GIVEN_UP: Duration = Duration::from_secs(4);
    let is_out = |found: &Value| found["running"] == false || found["closed_by"].get(0).is_some();
    let began = Instant::now();
    loop {
        let outcome = match call.client.get(&path(&["nodes", node])) {
            Ok(found) if found["cluster_part"] == "leader" => return Ok(true),
            Ok(found) if is_out(&found) && began.elapsed() > GIVEN_UP => return Ok(false),
            // It has left the cluster.
            Err(CtlError::Refused { status: 404, .. }) => return Ok(false),
            Ok(_) => format!("{node} has not taken over, or has given the lead back: see cluster_status, and its log"),
            Err(_) => format!("it is not known whether {node} has taken over: ask that node for cluster_status"),
        };
        if began.elapsed() > HAND_OVER {
            return Err(CtlError::failed(code::UNAVAILABLE, outcome));
        }
        call.client.pause(Duration::from_millis(100));
    }
}

fn grow(call: &Call<'_>) -> Done {
    let (node, strategy) = (&*call.node_argument(0), strategy(call)?);
    call.banner(&format!("Growing {strategy} queues on {node}..."));
    // Only so that a wrong pattern is told before anything is done.
    patterns(call)?;
    let before = quorum_queues(call)?;
    grow_on(call, node, strategy)?;
    changed(call, &before, None)
}

pub(super) fn grow_on(call: &Call<'_>, node: &str, strategy: &str) -> Done {
    let pattern = |name: &str| call.arguments.option(name).unwrap_or(".*").to_owned();
    let body = json!({
        "strategy": strategy,
        "vhost_pattern": pattern("vhost-pattern"),
        "queue_pattern": pattern("queue-pattern"),
        "membership": membership(call)?,
    });
    done_on(node, call.client.post(&path(&["queues", "quorum", "replicas", "on", node, "grow"]), &body)?)?;
    warn_of_part(call, node)
}

/// Nobody is made a voter on request, and `even` may do nothing.
fn warn_of_part(call: &Call<'_>, node: &str) -> Done {
    let (nodes, membership) = (nodes(call)?, call.arguments.option("membership"));
    let is = |part: &str| nodes.iter().any(|it| it["name"] == node && it["cluster_part"] == part);
    if nodes.iter().any(|it| it["name"] == node && it["running"] != true) {
        eprintln!("Warning: {node} is away: it is of no use before it is back and has caught up");
    }
    if is("learner") && membership == Some("voter") {
        eprintln!(
            "Warning: {node} is a learner: it votes once it has everything, if that makes the number of voters odd"
        );
    } else if is("non_voter") && membership != Some("non_voter") {
        eprintln!("Warning: {node} stays a non-voter: `even` does something only while the number of voters is even");
    }
    Ok(())
}

fn grow_to_count(call: &Call<'_>) -> Done {
    let (count, strategy) = (call.argument(0), strategy(call)?);
    let count = count.parse::<u16>().unwrap_or(0);
    if count == 0 {
        return Err(CtlError::BadArgument("count must be a positive number".to_owned()));
    }
    call.banner(&format!("Growing {strategy} quorum queues on {count} nodes..."));
    patterns(call)?;
    let before = quorum_queues(call)?;
    let nodes = nodes(call)?;
    let members = counting(&nodes);
    let (wanted, candidates) = (usize::from(count).saturating_sub(members), running(call, "non_voter")?);
    for node in candidates.iter().take(wanted) {
        grow_on(call, node, strategy)?;
    }
    if nodes.len() > 1 && candidates.len() < wanted {
        eprintln!("Warning: {} nodes can count, not {count}: no other non-voter runs", members + candidates.len());
    }
    changed(call, &before, None)
}

fn strategy<'a>(call: &'a Call<'_>) -> Result<&'a str, CtlError> {
    match call.argument(1) {
        strategy @ ("all" | "even") => Ok(strategy),
        other => Err(CtlError::Usage(format!("\"strategy '{other}' is not recognised.\""))),
    }
}

fn shrink(call: &Call<'_>) -> Done {
    let node = &*call.node_argument(0);
    call.banner(&format!("Shrinking queues on {node}..."));
    let before = quorum_queues(call)?;
    let path = path(&["queues", "quorum", "replicas", "on", node, "shrink"]);
    done_on(node, delete_as_follower(call, node, &path)?)?;
    changed(call, &before, Some(node))
}

/// Of a node that it does not know the API says no more than "Not Found".
fn done_on(node: &str, reply: Reply) -> Done {
    if reply.status == 404 {
        return Err(CtlError::failed(code::UNAVAILABLE, format!("node {node} is not a member of the cluster")));
    }
    reply.success().map(drop)
}

/// Voters, and learners that could be in a moment.
fn counting(nodes: &[Value]) -> usize {
    let is_ready = |node: &Value| {
        node["running"] == true
            && node["disk_free_alarm"] != true
            && node["entries_behind"].as_u64().is_some_and(|behind| behind < NEAR_ENTRIES)
    };
    let counts = |node: &&Value| match node["cluster_part"].as_str() {
        Some("leader" | "voter") => true,
        Some("learner") => is_ready(node),
        _ => false,
    };
    nodes.iter().filter(counts).count()
}

/// The queues whose members are others than before, and those that a node was to leave and has not.
fn changed(call: &Call<'_>, before: &[Value], leaving: Option<&str>) -> Done {
    let key = |queue: &Value| (queue["vhost"].to_string(), queue["name"].to_string());
    let before: BTreeMap<_, _> = before.iter().map(|queue| (key(queue), &queue["members"])).collect();
    let mut rows = Rows { empty: Empty::Line, ..Rows::new(&["vhost", "name", "size", "result"]) };
    for queue in quorum_queues(call)? {
        let members = queue["members"].as_array().map_or(&[][..], Vec::as_slice);
        let has_changed = before.get(&key(&queue)).is_some_and(|had| **had != queue["members"]);
        let result = match leaving.filter(|node| members.iter().any(|member| member == node)) {
            Some(_) if members.len() == 1 => "error: last_node",
            Some(_) => "error: still a member",
            None if has_changed && !call.arguments.has("errors-only") => "ok",
            None => continue,
        };
        let (vhost, name) = (Cell::Value(queue["vhost"].clone()), Cell::Value(queue["name"].clone()));
        rows.rows.push(vec![vhost, name, Cell::Value(members.len().into()), Cell::text(result)]);
    }
    call.rows(&rows)?;
    let nodes = nodes(call)?;
    if nodes.len() > 1 {
        warn_of_few(&nodes);
    }
    Ok(())
}

/// Says if a cluster that has just lost a voter can do without no further one.
pub(super) fn warn_of_few(nodes: &[Value]) {
    let away = nodes.iter().filter(|node| node["cluster_part"] == "voter" && node["running"] != true);
    let away: Vec<&str> = away.filter_map(|node| node["name"].as_str()).collect();
    let counting = counting(nodes);
    if counting < 3 {
        // A learner does not vote beside one other node.
        let is_one = !nodes.iter().any(|node| node["cluster_part"] == "voter");
        let risk = if is_one { "; what is confirmed is on one disk for sure, and on no other" } else { "" };
        eprintln!("Warning: fewer than three nodes count: the broker stops if one of those does{risk}");
    } else if !away.is_empty() && counting - away.len() <= counting / 2 + 1 {
        eprintln!(
            "Warning: the broker stops if one more node does, since these count and are away: {}",
            away.join(", ")
        );
    }
}

fn rebalance(call: &Call<'_>) -> Done {
    let kind = call.argument(0);
    let what = match kind {
        "all" => "all queues",
        "classic" => "classic queues",
        "quorum" => "quorum queues",
        "stream" => "streams",
        other => return Err(CtlError::BadArgument(format!("type {other} is not supported"))),
    };
    call.banner(&format!("Re-balancing leaders of {what}..."));
    if call.arguments.has("dry-run") {
        return Ok(());
    }
    call.client.post("/api/rebalance/queues", &json!({}))?.success()?;
    let queues = if ["all", "quorum"].contains(&kind) { matching(call)? } else { Vec::new() };
    leaders(call, &queues)
}

/// How many of these queues each node leads now.
pub(super) fn leaders(call: &Call<'_>, queues: &[Value]) -> Done {
    let mut led: BTreeMap<&str, u64> = BTreeMap::new();
    for queue in queues {
        *led.entry(queue["leader"].as_str().unwrap_or_default()).or_default() += 1;
    }
    let columns = ["Node name", "Number of quorum queues"];
    if call.formatter_or(Formatter::PrettyTable) == Formatter::Json {
        let value: Vec<Value> = led.iter().map(|(node, count)| json!({columns[0]: node, columns[1]: count})).collect();
        call.raw_line(&json!({"node": call.node(), "value": value, "result": "ok"}).to_string());
        return Ok(());
    }
    let mut rows = Rows::new(&columns);
    rows.rows = led.iter().map(|(node, count)| vec![Cell::text(*node), Cell::Value(json!(count))]).collect();
    call.rows_as(&rows, Formatter::PrettyTable)
}

/// Bytes of a payload that are shown.
const PEEKED_MAX: usize = 64;

fn peek(call: &Call<'_>) -> Done {
    let (queue, position, vhost) = (call.argument(0), call.argument(1), call.vhost());
    if position.parse::<u64>().unwrap_or(0) == 0 {
        return Err(CtlError::BadArgument("position must be a positive number".to_owned()));
    }
    call.node_banner(|node| format!("Peeking at quorum queue {queue} at position {position} on node {node} ..."));
    let reply = call.client.request(
        &hyper::Method::GET,
        &path(&["warren", "queues", vhost, queue, "messages", position]),
        None,
    )?;
    let message = match reply.status {
        404 if reply.reason() == "no_message_at_pos" => {
            let text = "Target queue does not have a message at that position";
            return Err(CtlError::failed(code::UNAVAILABLE, text));
        }
        404 => return Err(no_target(call)),
        _ => reply.success()?.json(),
    };
    let fields = fields_of(&message);
    if call.formatter_or(Formatter::PrettyTable) == Formatter::Json {
        let sorted: BTreeMap<String, Value> = fields.into_iter().collect();
        call.raw_line(&json!({"message": sorted, "result": "ok"}).to_string());
        return Ok(());
    }
    let mut rows = Rows::new(&["keys", "values"]);
    rows.rows = fields.into_iter().map(|(name, value)| vec![Cell::text(name), Cell::Value(value)]).collect();
    call.rows_as(&rows, Formatter::PrettyTable)
}

/// A message as RabbitMQ's tool shows it: headers among the properties, and the beginning of the payload.
fn fields_of(message: &Value) -> Vec<(String, Value)> {
    let payload = message["payload"].as_str().unwrap_or_default();
    let shown = (0..=PEEKED_MAX.min(payload.len())).rev().find(|end| payload.is_char_boundary(*end)).unwrap_or(0);
    let mut fields = vec![
        ("routing_keys".to_owned(), json!([message["routing_key"]])),
        ("exchange".to_owned(), message["exchange"].clone()),
        (format!("payload (max {PEEKED_MAX} bytes)"), payload[..shown].into()),
    ];
    for (name, value) in message["properties"].as_object().into_iter().flatten() {
        match value.as_object().filter(|_| name == "headers") {
            Some(headers) => {
                fields.extend(headers.iter().map(|(name, value)| (format!("header.{name}"), value.clone())));
            }
            None => fields.push((name.clone(), value.clone())),
        }
    }
    fields
}

fn reclaim_quorum_memory(call: &Call<'_>) -> Done {
    call.banner(&format!("Will garbage collect quorum queue {} ...", call.argument(0)));
    let other = |_: &str| "This operation is not applicable to classic queues".to_owned();
    quorum_queue(call, no_target, other).map(drop)
}

fn force_checkpoint(call: &Call<'_>) -> Done {
    call.banner("Forcing checkpoint for all matching quorum queues...");
    let mut rows = Rows::new(&["vhost", "name", "result"]);
    for queue in matching(call)? {
        let (vhost, name) = (Cell::Value(queue["vhost"].clone()), Cell::Value(queue["name"].clone()));
        rows.rows.push(vec![vhost, name, Cell::text("{ok}")]);
    }
    call.rows(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_shown_with_the_beginning_of_its_payload() {
        let message = json!({
            "exchange": "", "routing_key": "q", "payload": format!("{}é", "x".repeat(63)), "payload_bytes": 65,
            "properties": {"priority": 9, "headers": {"x-delivery-count": 1}},
        });
        let fields: BTreeMap<String, Value> = fields_of(&message).into_iter().collect();
        let shown = json!({
            "exchange": "", "header.x-delivery-count": 1, "payload (max 64 bytes)": "x".repeat(63), "priority": 9,
            "routing_keys": ["q"],
        });
        assert_eq!(json!(fields), shown);
    }
}
