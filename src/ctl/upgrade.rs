//! The verbs of `rabbitmq-upgrade`: maintenance of a node, and what is to be waited for around a restart.

use serde_json::{Value, json};

use super::call::Call;
use super::error::{CtlError, code};
use super::format::Formatter;
use super::node::{NodeChange, set_state};
use super::verb::{Done, Group, Tool, Verb};
use super::{leaderless, quorum};

/// How long `drain` waits until another node leads.
pub(super) const HAND_OVER: std::time::Duration = std::time::Duration::from_secs(30);
/// After this time all nodes have heard what one says of itself.
const REPORTED: std::time::Duration = std::time::Duration::from_secs(3);
const UPGRADE: &[Tool] = &[Tool::Upgrade];

const fn verb(name: &'static str, usage: &'static str, about: &'static str, run: fn(&Call<'_>) -> Done) -> Verb {
    Verb::new(Group::Upgrade, name, usage, about, run).of(UPGRADE)
}

pub(crate) const VERBS: &[Verb] = &[
    verb(
        "drain",
        "",
        "Puts the node into maintenance: closes its listeners and all connections of clients, and has another node lead",
        drain,
    ),
    verb("revive", "", "Ends the maintenance of a node: opens its listeners again", revive),
    verb(
        "await_online_quorum_plus_one",
        "[--timeout <timeout>]",
        "Waits until every quorum queue has a majority without this node",
        await_quorum,
    ),
    verb(
        "await_online_synchronized_mirror",
        "[--timeout <timeout>]",
        "Accepted; there are no mirrored queues",
        await_mirror,
    ),
    verb(
        "post_upgrade",
        "",
        "Accepted; one node leads all queues, so there are no leaders to spread after an upgrade",
        post_upgrade,
    ),
];

fn drain(call: &Call<'_>) -> Done {
    call.node_banner(|node| {
        format!("Will put node {node} into maintenance mode. The node will no longer serve any client traffic!")
    });
    let name = call.node();
    set_state(call, "maintenance", NodeChange::Begin)?;
    wait_for_heir(call, name)
}

/// A node that leads under maintenance has another one do so, if one can, and says nothing for a moment.
fn wait_for_heir(call: &Call<'_>, name: &str) -> Done {
    let began = std::time::Instant::now();
    loop {
        let asked = call.client.get("/api/nodes");
        // The node has waited for an election before it says that.
        if asked.as_ref().is_err_and(leaderless::is_why) {
            eprintln!("Warning: the node is under maintenance, and no node leads that it can reach");
            return Ok(());
        }
        let is_silent = matches!(asked, Err(CtlError::Unreachable { .. }));
        let nodes = asked.unwrap_or_default();
        let running = || nodes.as_array().into_iter().flatten().filter(|node| node["running"] == true);
        let has_heir = running().any(|node| {
            node["cluster_part"] == "voter" && node["being_drained"] == false && node["disk_free_alarm"] == false
        });
        let why = match running().find(|node| node["name"] == name) {
            Some(node) if node["being_drained"] == false && began.elapsed() > REPORTED => {
                "the node was revived meanwhile"
            }
            Some(node) if node["being_drained"] == true && !(has_heir && node["cluster_part"] == "leader") => {
                if node["cluster_part"] == "leader" && running().count() > 1 {
                    eprintln!(
                        "Warning: the node goes on leading, as it reaches no other voter that is in service and has disk \
                         space: ask check_if_node_is_quorum_critical before you stop it"
                    );
                }
                let takes_clients = |node: &Value| node["cluster_part"] != "outside" && node["closed_by"] == json!([]);
                if node["cluster_part"].is_string() && !running().any(takes_clients) {
                    eprintln!("Warning: no node of the cluster takes clients now: cluster_status says why");
                }
                return Ok(());
            }
            _ if is_silent && began.elapsed() > HAND_OVER => {
                "the node has taken the order, and does not answer any more: ask another one for cluster_status"
            }
            _ if began.elapsed() > HAND_OVER => {
                "the node is under maintenance, but no other one leads yet: transfer_leadership says why one cannot"
            }
            _ => {
                call.client.pause(std::time::Duration::from_millis(100));
                continue;
            }
        };
        return Err(CtlError::failed(code::UNAVAILABLE, why));
    }
}

fn revive(call: &Call<'_>) -> Done {
    call.node_banner(|node| {
        format!("Will put node {node} back into regular operating mode. The node will serve client traffic again")
    });
    set_state(call, "maintenance", NodeChange::End)
}

/// Waits for the check that says whether a majority would be lost without this node.
fn await_quorum(call: &Call<'_>) -> Done {
    call.banner("Will wait for a quorum + 1 of nodes to be online for all quorum queues and streams ...");
    let began = std::time::Instant::now();
    loop {
        let reply = call.client.request(&hyper::Method::GET, "/api/health/checks/node-is-quorum-critical", None)?;
        if reply.status != 503 {
            return reply.success().map(drop);
        }
        if !call.client.timeout.is_zero() && began.elapsed() >= call.client.timeout {
            let text = format!("the node is critical for the majority of queues still: {}", reply.reason());
            return Err(CtlError::Check { text, details: json!({"node": call.node()}) });
        }
        call.client.pause(std::time::Duration::from_millis(500));
    }
}

fn await_mirror(call: &Call<'_>) -> Done {
    call.banner("This command is DEPRECATED and is a no-op: there are no mirrored queues.");
    Ok(())
}

fn post_upgrade(call: &Call<'_>) -> Done {
    call.banner("Executing post upgrade checks and operations ...");
    call.client.post("/api/rebalance/queues", &json!({}))?.success()?;
    if call.formatter_or(Formatter::Table) == Formatter::Json {
        quorum::leaders(call, &quorum::quorum_queues(call)?)
    } else {
        Ok(())
    }
}
