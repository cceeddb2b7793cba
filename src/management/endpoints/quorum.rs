//! What only quorum queues have: members, a leader, a log. One node leads all of them, and all nodes have each.

use serde_json::{Map, Value, json};

use crate::model::entity::{DelayedRetry, Queue, QueueType, QuorumOptions, RetriedReturns};
use crate::model::statistics::{QueueNumber, QueueRecord, QuorumNumber};

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::node::{ClusterNode, Part};

/// The version of RabbitMQ's queue machine whose rules these queues follow.
const MACHINE_VERSION: u64 = 8;

/// Where a queue is that all nodes have, whether statistics are asked for or not.
pub(super) fn put_members(map: &mut Map<String, Value>, node: &str, nodes: &[ClusterNode]) {
    // Scripts go on after a shrink when the node is not named here any more.
    let nodes = nodes.iter().filter(|node| node.part.is_voter() || node.part == Part::Learns);
    let members: Vec<&str> = nodes.clone().map(|node| &*node.name).collect();
    let online: Vec<&str> = nodes.filter(|node| node.is_running).map(|node| &*node.name).collect();
    let or_own = |names: Vec<&str>| if names.is_empty() { json!([node]) } else { json!(names) };
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("leader", node.into());
    put("members", or_own(members));
    put("online", or_own(online));
}

/// The statistics that a quorum queue has besides others.
pub(super) fn put_stats(map: &mut Map<String, Value>, options: &QuorumOptions, record: &QueueRecord, node: &str) {
    let numbers = &record.numbers;
    let quorum = record.quorum.get();
    let get = |number| quorum.map_or(0, |quorum| quorum.numbers.get(number));
    let by_priority = quorum.map(|quorum| quorum.by_priority()).unwrap_or_default();
    let by_priority: Map<String, Value> = (0..)
        .zip(by_priority)
        .filter(|(_, count)| *count > 0)
        .map(|(priority, count): (u8, u64)| (priority.to_string(), count.into()))
        .collect();
    let messages =
        numbers.get(QueueNumber::Ready) + numbers.get(QueueNumber::Unacked) + numbers.get(QueueNumber::Parked);
    let bytes = [QueueNumber::ReadyBytes, QueueNumber::UnackedBytes, QueueNumber::ParkedBytes];
    let bytes: u64 = bytes.map(|number| numbers.get(number)).iter().sum();
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("delayed_retry", options.delayed_retry.map_or_else(|| "disabled".to_owned(), describe).into());
    put("message_bytes", bytes.into());
    put("message_bytes_dlx", get(QuorumNumber::DeadBytes).into());
    put("message_bytes_persistent", bytes.into());
    put("message_bytes_ram", 0.into());
    put("messages_active_priorities", by_priority.len().into());
    put("messages_by_priority", by_priority.into());
    put("messages_delayed", get(QuorumNumber::Delayed).into());
    put("messages_dlx", get(QuorumNumber::Dead).into());
    put("messages_persistent", messages.into());
    put("messages_ram", 0.into());
    put("messages_ready_returned", get(QuorumNumber::Returned).into());
    put("open_files", json!({node: 0}));
    put("publishers", get(QuorumNumber::Publishers).into());
    let consumer = quorum.and_then(|quorum| quorum.first_consumer());
    put("single_active_consumer_tag", consumer.map_or(Value::Null, |tag| tag.as_str().into()));
    for (key, number) in
        [("next_delayed_at", QuorumNumber::NextDelayedAt), ("last_delayed_at", QuorumNumber::LastDelayedAt)]
    {
        if get(number) != 0 {
            put(key, get(number).into());
        }
    }
}

fn describe(retry: DelayedRetry) -> String {
    let of = match retry.of {
        RetriedReturns::All => "all",
        RetriedReturns::Failed => "failed",
        RetriedReturns::Returned => "returned",
    };
    format!("{of} (min: {}ms, max: {}ms)", retry.min_ms, retry.max_ms)
}

/// The members of a queue and how far their logs are. What is submitted to the log is applied, and soon on the disk.
///
/// A node that follows gets the log of all queues as one. As long as it lacks something of that, how far it is with one
/// queue is not known, and empty; of a node that is away everything is.
pub(crate) async fn status(call: Call) -> Result<Answer, Failure> {
    let (_, vhost) = call.vhost(0)?;
    let queue = vhost.queues.get(call.name(1)).ok_or_else(Failure::not_found)?;
    if queue.queue_type() != QueueType::Quorum {
        return Ok(Answer::unhealthy(json!({}), &unsupported(queue)));
    }
    let quorum = queue.statistics.quorum.get();
    let get = |number| quorum.map_or(0, |quorum| quorum.numbers.get(number));
    let last = json!(get(QuorumNumber::LastIndex));
    let snapshot = match get(QuorumNumber::GoneThrough) {
        0 => json!(-1),
        index => index.into(),
    };
    let term = call.management.broker.term();
    let member = |name: &str, state: &str, membership: &str, is_known: bool, is_running: bool| {
        let index = |index: &Value| if is_known { index.clone() } else { "".into() };
        let number = |number: u64| if is_running { json!(number) } else { "".into() };
        json!({
            "Node Name": name,
            "Raft State": state,
            "Membership": membership,
            "Last Log Index": index(&last),
            "Last Written": index(&last),
            "Last Applied": index(&last),
            "Commit Index": index(&last),
            "Snapshot Index": index(&snapshot),
            "Term": number(term),
            "Machine Version": number(MACHINE_VERSION),
        })
    };
    let own = &call.management.settings.node_name;
    let mut members = vec![member(own, "leader", "voter", true, true)];
    members.extend(other_members(&call).iter().map(|node| {
        let membership = match node.part {
            Part::Leads | Part::Votes => "voter",
            Part::Learns => "promotable",
            Part::Abstains | Part::Outside => "non_voter",
        };
        let state = if node.is_running { "follower" } else { "noconnection" };
        member(&node.name, state, membership, node.is_running && node.behind == 0, node.is_running)
    }));
    Ok(Answer::json(members.into()))
}

/// The other nodes of the cluster: each has a member of every quorum queue.
pub(super) fn other_members(call: &Call) -> Vec<ClusterNode> {
    let mut nodes = call.management.node.cluster();
    nodes.retain(|node| node.part != Part::Outside && node.name != *call.management.settings.node_name);
    nodes
}

pub(super) fn is_member(call: &Call, node: &str) -> bool {
    node == &*call.management.settings.node_name || other_members(call).iter().any(|other| other.name == node)
}

fn unsupported(queue: &Queue) -> String {
    format!("{}_queue_not_supported", queue.queue_type().name())
}

/// The node that is to have a member, or to have none, of the queue that the path names.
///
/// # Errors
/// There is no such quorum queue, or no such node.
fn named_node(call: &Call) -> Result<String, Failure> {
    check_allowed(call)?;
    let object = call.object_with(&["node"])?;
    let queue = call.topology.vhost(&call.vhost_name(0)).and_then(|vhost| vhost.queues.get(call.name(1)));
    let queue = queue.ok_or_else(|| Failure::unavailable("not_found"))?;
    if queue.queue_type() != QueueType::Quorum {
        return Err(Failure::unavailable(unsupported(queue)));
    }
    let node = object.get("node").and_then(Value::as_str);
    let node = node.filter(|node| is_member(call, node)).map(str::to_owned);
    node.ok_or_else(|| Failure::bad_request("Node is not a cluster member"))
}

fn abstains(call: &Call, node: &str) -> bool {
    other_members(call).iter().any(|other| other.name == node && other.part == Part::Abstains)
}

/// Has a node be a member of all queues, unless it is one, or the request is for a non-voter.
async fn add(call: &Call, node: &str) -> Result<Answer, Failure> {
    let is_to_vote = call.object_with(&[])?.get("membership").is_none_or(|membership| membership != "non_voter");
    if is_to_vote && abstains(call, node) {
        call.management.node.grow(node).await.map_err(Failure::unavailable)?;
    }
    Ok(Answer::done())
}

/// Adds a member to this queue, and with that to all others.
pub(crate) async fn add_member(call: Call) -> Result<Answer, Failure> {
    add(&call, &named_node(&call)?).await
}

/// Removes a member, which is refused unless that is done: who asks for one queue does not expect all to be less safe.
pub(crate) async fn delete_member(call: Call) -> Result<Answer, Failure> {
    let node = named_node(&call)?;
    if abstains(&call, &node) {
        Ok(Answer::done())
    } else if other_members(&call).is_empty() {
        Err(Failure::unavailable("last_node"))
    } else {
        Err(Failure::unavailable(format!("all queues have the same members: shrink takes {node} out of all of them")))
    }
}

/// Adds members on a node, to all queues whatever the patterns are.
pub(crate) async fn grow(call: Call) -> Result<Answer, Failure> {
    let object = call.object_with(&["vhost_pattern", "queue_pattern", "strategy"])?;
    if !matches!(object.get("strategy").and_then(Value::as_str), Some("all" | "even")) {
        return Err(Failure::bad_request("Invalid strategy value"));
    }
    check_node(&call)?;
    let voters = call.management.node.cluster().iter().filter(|node| node.part.is_voter()).count();
    if object["strategy"] == "even" && !voters.is_multiple_of(2) {
        return Ok(Answer::done());
    }
    add(&call, call.name(0)).await
}

/// Removes the members on a node, and answers when that holds. Those of a node that is alone stay, as the last ones.
pub(crate) async fn shrink(call: Call) -> Result<Answer, Failure> {
    check_node(&call)?;
    if !other_members(&call).is_empty() {
        call.management.node.shrink(call.name(0)).await.map_err(Failure::unavailable)?;
    }
    Ok(Answer::status(axum::http::StatusCode::ACCEPTED))
}

fn check_allowed(call: &Call) -> Result<(), Failure> {
    if call.management.settings.disable_replica_operations && call.peer.is_some() {
        return Err(Failure::forbidden(
            "members are changed on a node's machine only: management.disable_replica_operations",
        ));
    }
    Ok(())
}

fn check_node(call: &Call) -> Result<(), Failure> {
    check_allowed(call)?;
    if is_member(call, call.name(0)) { Ok(()) } else { Err(Failure::not_found()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::entity::RetryBackoff;

    #[test]
    fn a_delayed_retry_is_described() {
        let (of, backoff) = (RetriedReturns::All, RetryBackoff::Linear);
        let retry = DelayedRetry { of, min_ms: 1000, max_ms: 2500, backoff, jitter: false };
        assert_eq!(describe(retry), "all (min: 1000ms, max: 2500ms)");
    }
}
