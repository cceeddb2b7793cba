//! Health checks: 200 when all is well, 503 with the reason otherwise.

use serde_json::{Value, json};

use crate::model::date::rfc3339;
use crate::model::names::VhostName;

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::node::{ClusterNode, NodeFacts, NodeReport, Part};

/// Queues that a failed check names. It is about all of them, and is asked twice a second by who waits for it.
const CRITICAL_MAX: usize = 1000;

fn ok() -> Result<Answer, Failure> {
    Ok(Answer::json(json!({"status": "ok"})))
}

/// 503 while the broker is stopped: then no check succeeds, whatever it is about.
fn needs_app(call: &Call) -> Result<(), Failure> {
    let state = call.target.node.service();
    match state.reason() {
        Some(reason) if state.stopped => Err(Failure::unhealthy(reason)),
        _ => Ok(()),
    }
}

/// 503 while clients cannot connect.
fn needs_service(call: &Call) -> Result<(), Failure> {
    call.target.node.service().reason().map_or(Ok(()), |reason| Err(Failure::unhealthy(reason)))
}

/// Alarms of all nodes. The memory of one that is stopped holds up nobody.
pub(crate) async fn alarms(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    let mut found = alarms_of(&call.management.settings.node_name, &call.management.node.facts());
    for node in call.management.node.cluster().iter().filter(|node| node.is_running) {
        let holding = node.report.iter().map(|report| (report.blocks_publishers(), report.facts.disk_alarm));
        found.extend(holding.flat_map(|holding| named_alarms(&node.name, holding)));
    }
    tell_alarms(&found, "There are alarms in effect in the cluster")
}

pub(crate) async fn local_alarms(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    tell_alarms(&own_alarms(&call), "There are alarms in effect on the node")
}

fn own_alarms(call: &Call) -> Vec<Value> {
    alarms_of(&call.target.name, &call.target.node.facts())
}

fn alarms_of(node: &str, facts: &NodeFacts) -> Vec<Value> {
    named_alarms(node, (facts.memory_alarm, facts.disk_alarm))
}

fn named_alarms(node: &str, (memory, disk): (bool, bool)) -> Vec<Value> {
    let alarms = [("memory", memory), ("disk space", disk)].into_iter().filter(|(_, holds)| *holds);
    alarms.map(|(resource, _)| json!({"node": node, "resource": resource})).collect()
}

fn tell_alarms(found: &[Value], text: &str) -> Result<Answer, Failure> {
    if found.is_empty() {
        return ok();
    }
    Ok(Answer::unhealthy(json!({"alarms": found}), text))
}

/// The broker answers, and its definitions are there.
pub(crate) async fn running(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    ok()
}

/// Clients are served: the node is neither stopped, nor under maintenance, nor are its listeners suspended.
pub(crate) async fn in_service(call: Call) -> Result<Answer, Failure> {
    needs_service(&call)?;
    let loses_it = |node: &ClusterNode| {
        node.part == Part::Leads && node.unsteady.flapping.iter().any(|name| *name == *call.target.name)
    };
    if call.management.node.cluster().iter().any(loses_it) {
        return Err(Failure::unhealthy(
            "the node that leads loses this one again and again: look at the network between them",
        ));
    }
    ok()
}

/// Without this node most of the others would not be enough. A node that is alone has nobody whose majority would be lost.
pub(crate) async fn quorum_critical(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    let nodes = call.management.node.cluster();
    let voters = nodes.iter().filter(|node| node.part.is_voter());
    // The one that leads makes no report to itself.
    let own = NodeReport {
        facts: call.management.node.facts(),
        service: call.management.node.service(),
        ..NodeReport::default()
    };
    let want = |node: &ClusterNode| {
        let report = if node.name == call.management.settings.node_name { Some(&own) } else { node.report.as_ref() };
        // The one that is asked may go with its full disk.
        let report = report.filter(|_| node.name != *call.target.name);
        let (away, behind) = ((!node.is_running).then_some("away"), node.is_behind().then_some("behind"));
        // It is about to be stopped, or is so for its clients.
        let service = report.map(|report| report.service).unwrap_or_default();
        let closed = service.stopped.then_some("stopped (stop_app)").or_else(|| service.drained.then_some("drained"));
        away.or_else(|| report?.trouble()).or(behind).or(closed).map(|what| format!("{} is {what}", node.name))
    };
    let mut wants: Vec<String> = voters.clone().filter_map(want).collect();
    let (all, running) = (voters.clone().count(), voters.clone().filter(|node| node.is_running).count());
    if nodes.len() < 2 {
        return Ok(Answer::json(json!({"status": "ok", "reason": "single node cluster"})));
    }
    let counts = nodes.iter().any(|node| node.name == *call.target.name && node.part.is_voter());
    if (all - wants.len()).saturating_sub(counts.into()) > all / 2 {
        let rest: Vec<_> = voters.filter(|node| node.name != *call.target.name && want(node).is_none()).collect();
        wants.extend(match cuts_that_matter(&rest, all) {
            cuts if cuts.is_empty() => return ok(),
            cuts => cuts,
        });
    }
    let text = "There are queues that would lose their quorum if the target node is shut down";
    let details = json!({"nodes": all, "running": running, "not_counted": wants, "queues": replicated(&call)});
    Ok(Answer::unhealthy(details, text))
}

/// What needs a majority, as RabbitMQ lists it: the queues that the caller may see, [`CRITICAL_MAX`] at most, and the definitions.
fn replicated(call: &Call) -> Vec<Value> {
    let topology = call.management.broker.topology();
    let is_visible = |vhost: &VhostName| call.identity.may_monitor() || call.identity.sees_vhost(vhost);
    let vhosts = topology.vhosts().into_iter().filter(|(name, _)| is_visible(name));
    let queues = vhosts.flat_map(|(_, vhost)| vhost.queues.values()).take(CRITICAL_MAX).map(|queue| {
        let (name, vhost) = (queue.name.as_str(), queue.vhost.as_str());
        json!({
            "name": name, "virtual_host": vhost, "readable_name": format!("queue '{name}' in vhost '{vhost}'"),
            "type": format!("rabbit_{}_queue", queue.queue_type().name()),
        })
    });
    let name = "rabbitmq_metadata";
    let definitions =
        json!({"name": name, "virtual_host": "(not applicable)", "readable_name": name, "type": "process"});
    queues.chain([definitions]).collect()
}

/// Those of these voters that do not reach each other, in words, unless one of them reaches most of `all` voters.
fn cuts_that_matter(voters: &[&ClusterNode], all: usize) -> Vec<String> {
    if voters.iter().any(|one| voters.iter().filter(|other| !one.is_cut_from(other)).count() > all / 2) {
        return Vec::new();
    }
    let pairs = voters.iter().flat_map(|one| voters.iter().map(move |other| (one, other)));
    let cuts = pairs.filter(|(one, other)| one.name < other.name && one.is_cut_from(other));
    cuts.map(|(one, other)| format!("{} is cut off from {}", one.name, other.name)).collect()
}

/// All nodes that are known belong to the cluster, whether they run or not, and they are as many as it is to have.
pub(crate) async fn all_belong(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    let nodes = call.management.node.cluster();
    let outside: Vec<&str> =
        nodes.iter().filter(|node| node.part == Part::Outside).map(|node| node.name.as_str()).collect();
    let (members, target) = ((nodes.len() - outside.len()).max(1), call.management.settings.cluster_size);
    if outside.is_empty() && members < target {
        let text = format!("The cluster is to have {target} nodes (cluster.size), and has {members}");
        return Ok(Answer::unhealthy(json!({"nodes": []}), &text));
    }
    if outside.is_empty() {
        return ok();
    }
    let names = outside.join(", ");
    let text = format!(
        "There are nodes that do not belong to the cluster yet, or were taken out and are still in cluster.peers: {names}"
    );
    Ok(Answer::unhealthy(json!({"nodes": outside}), &text))
}

pub(crate) async fn port_listener(call: Call) -> Result<Answer, Failure> {
    let port: u16 = call.name(0).parse().map_err(|_| Failure::bad_request("Invalid port"))?;
    let ports: Vec<u16> = call.target.node.listeners().iter().map(|listener| listener.port).collect();
    if ports.contains(&port) {
        needs_app(&call)?;
        return Ok(Answer::json(json!({"status": "ok", "port": port})));
    }
    Ok(Answer::unhealthy(json!({"missing": port, "ports": ports}), "No active listener"))
}

pub(crate) async fn protocol_listener(call: Call) -> Result<Answer, Failure> {
    let listeners = call.target.node.listeners();
    let mut active: Vec<&str> = listeners.iter().map(|listener| &*listener.protocol).collect();
    active.sort_unstable();
    active.dedup();
    let wanted: Vec<&str> = call.name(0).split(',').map(str::trim).collect();
    let is_active = |name: &&str| active.iter().any(|active| *active == canonical(name));
    // One of them is enough.
    if wanted.iter().any(is_active) {
        needs_app(&call)?;
        return Ok(Answer::json(json!({"status": "ok", "protocols": active})));
    }
    Ok(Answer::unhealthy(json!({"missing": wanted, "protocols": active}), "No active listener"))
}

/// The name under which listeners are listed.
fn canonical(name: &str) -> &str {
    match name.to_ascii_lowercase().as_str() {
        "amqp091" | "amqp0-9-1" | "amqp-0-9-1" => "amqp",
        "amqps" | "amqp-ssl" => "amqp/ssl",
        "prometheus" => "http/prometheus",
        _ => name,
    }
}

pub(crate) async fn certificate_expiration(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    let within: u64 = call.name(0).parse().map_err(|_| Failure::bad_request("Invalid expiration period."))?;
    let days = match call.name(1) {
        "days" | "day" => 1,
        "weeks" | "week" => 7,
        "months" | "month" => 30,
        "years" | "year" => 365,
        _ => {
            let text = "Time unit not recognised. Supported units: days, weeks, months, years.";
            return Err(Failure::bad_request(text));
        }
    };
    let until = call.management.now().0.saturating_add(within.saturating_mul(days).saturating_mul(86_400_000));
    let expiring: Vec<Value> = call
        .target
        .node
        .certificates()
        .into_iter()
        .filter(|certificate| certificate.not_after_ms <= until)
        .map(|certificate| {
            json!({
                "name": certificate.file, "expires": rfc3339(certificate.not_after_ms),
            })
        })
        .collect();
    if expiring.is_empty() {
        return ok();
    }
    Ok(Answer::unhealthy(json!({"expired": expiring}), "Certificates expiring"))
}

/// Connections of clients are accepted.
pub(crate) async fn ready_to_serve(call: Call) -> Result<Answer, Failure> {
    needs_service(&call)?;
    if !call.target.node.listeners().iter().any(|listener| listener.protocol.starts_with("amqp")) {
        return Ok(Answer::unhealthy(json!({}), "No AMQP listener is active"));
    }
    // No address of its own: a leader of an earlier release would answer 404, and the update to this one would stand still.
    if call.query.is_true("caught_up") && is_catching_up(&call) {
        return Ok(Answer::unhealthy(json!({}), "The node is still catching up"));
    }
    below_connection_limit(call).await
}

/// Whether the node lacks something that it missed before its start.
fn is_catching_up(call: &Call) -> bool {
    let nodes = call.management.node.cluster();
    let asked = nodes.iter().find(|node| node.name == *call.target.name && node.part != Part::Leads);
    asked.is_some_and(|node| node.report.as_ref().is_none_or(|report| report.is_catching_up))
}

/// There is room for another connection.
pub(crate) async fn below_connection_limit(call: Call) -> Result<Answer, Failure> {
    needs_service(&call)?;
    let (mut open, limit) = call.management.broker.connection_count();
    if limit > 0 && !ClusterNode::is_alone(&call.management.node.cluster()) {
        let own = call.target.node.facts().clients;
        open = usize::try_from(own.connections_opened.saturating_sub(own.connections_closed)).unwrap_or(open);
    }
    if limit == 0 || open < limit {
        return ok();
    }
    let details = json!({"limit": limit, "connections": open});
    Ok(Answer::unhealthy(details, "node connection limit is reached"))
}

/// The old check: it declared a queue, published and consumed; now it answers.
pub(crate) async fn aliveness(call: Call) -> Result<Answer, Failure> {
    needs_service(&call)?;
    call.vhost(0)?;
    ok()
}

/// The old check of a node, which may be another one than is asked.
pub(crate) async fn node(call: Call) -> Result<Answer, Failure> {
    let service = match call.names.first().filter(|name| ***name != *call.target.name) {
        None => call.target.node.service(),
        Some(name) if **name == *call.management.settings.node_name => call.management.node.service(),
        Some(name) => {
            let node = super::quorum::other_members(&call).into_iter().find(|node| *node.name == **name);
            let ClusterNode { is_running, report, .. } = node.ok_or_else(Failure::not_found)?;
            report.filter(|_| is_running).ok_or_else(|| Failure::unhealthy("nodedown"))?.service
        }
    };
    service.reason().map_or_else(ok, |reason| Err(Failure::unhealthy(reason)))
}

/// No quorum queue is without a leader: there is none, or each has this node.
pub(crate) async fn leaders(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    ok()
}

pub(crate) async fn leaders_of_vhost(call: Call) -> Result<Answer, Failure> {
    needs_app(&call)?;
    call.vhost(0)?;
    ok()
}
