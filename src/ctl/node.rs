//! The node as a whole: whether it answers, waiting for it, stopping it, its flags and its counters.

use std::path::Path;
use std::time::{Duration, Instant};

use hyper::Method;
use serde_json::{Value, json};

use super::call::Call;
use super::client::path;
use super::error::{CtlError, code};
use super::format::{Empty, Formatter, Rows};
use super::health::stopped;
use super::leaderless;
use super::quorum::delete_as_follower;
use super::target::TargetPlace;
use super::upgrade::HAND_OVER;
use super::verb::{ALL_TOOLS, BOTH, DIAGNOSTICS, Done, Group, Tool, Verb};

/// How long `await_startup` and its kin wait without `--timeout`.
const STARTUP: Duration = Duration::from_secs(300);
/// How long `force_reset` waits for others to take the node in.
const REJOINING: Duration = Duration::from_secs(10);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) const VERBS: &[Verb] = &[
    Verb::new(
        Group::Nodes,
        "force_boot",
        "",
        "After most nodes are lost for good: has this one go on alone when it starts next",
        force_boot,
    ),
    Verb::new(Group::Nodes, "ping", "[--timeout <timeout>]", "Checks that the broker answers", ping).of(BOTH),
    Verb::new(
        Group::Nodes,
        "await_startup",
        "[--timeout <timeout>]",
        "Waits until the broker accepts connections; 300 seconds at most, unless --timeout says otherwise",
        await_startup,
    ),
    Verb::new(
        Group::Nodes,
        "wait",
        "[<pidfile>] [--pid <pid>] [--timeout <timeout>]",
        "Waits until the broker of a PID file or a process accepts connections, as long as the process lives",
        wait,
    )
    .of(ALL_TOOLS),
    Verb::new(Group::Nodes, "stop", "[<pidfile>]", "Stops the broker and waits until it has stopped", stop),
    Verb::new(
        Group::Nodes,
        "shutdown",
        "[--wait] [--no-wait]",
        "Stops the broker and waits until it has stopped",
        shutdown,
    ),
    Verb::new(
        Group::Nodes,
        "stop_app",
        "",
        "Closes the listeners and all connections, and fails every health check; the process goes on (start_app ends that)",
        stop_app,
    ),
    Verb::new(Group::Nodes, "start_app", "", "Undoes stop_app", start_app),
    Verb::new(
        Group::Nodes,
        "reset",
        "",
        "Removes all virtual hosts with their queues and messages, users and parameters, and begins as a new broker does; \
         stop_app first. A node of a cluster leaves it, and the others keep everything",
        reset,
    ),
    Verb::new(Group::Nodes, "force_reset", "", "The same, even while the broker runs, or no node leads", force_reset),
    Verb::new(
        Group::Operations,
        "suspend_listeners",
        "",
        "Closes the sockets that clients connect to; connections that are open stay",
        suspend_listeners,
    ),
    Verb::new(Group::Operations, "resume_listeners", "", "Accepts new client connections again", resume_listeners),
    Verb::new(
        Group::Operations,
        "rotate_logs",
        "",
        "Begins another log file; the one so far is kept beside it",
        rotate_logs,
    ),
    Verb::new(Group::Operations, "force_gc", "", "Accepted; there is no garbage collector to start", force_gc),
    Verb::new(Group::Operations, "reset_stats_db", "[--all]", "Clears the statistics", reset_stats_db),
    Verb::new(
        Group::Monitoring,
        "list_node_auth_attempt_stats",
        "[--by-source] [--no-table-headers]",
        "Lists how often clients have logged in and failed to, by protocol",
        list_node_auth_attempt_stats,
    )
    .of(BOTH),
    Verb::new(
        Group::Monitoring,
        "reset_node_auth_attempt_metrics",
        "",
        "Sets the counters of list_node_auth_attempt_stats to zero",
        reset_node_auth_attempt_metrics,
    )
    .of(DIAGNOSTICS),
    Verb::new(
        Group::FeatureFlags,
        "list_feature_flags",
        "[--detailed] [--no-table-headers] [<column> ...]",
        "Lists feature flags. Columns: name, state, stability, desc, doc_url, provided_by",
        list_feature_flags,
    )
    .of(BOTH),
    Verb::new(
        Group::FeatureFlags,
        "enable_feature_flag",
        "[--experimental] [--opt-in] <flag>",
        "Enables a feature flag, or `all`",
        enable_feature_flag,
    ),
    Verb::new(
        Group::FeatureFlags,
        "list_deprecated_features",
        "[--used] [--no-table-headers] [<column> ...]",
        "Lists deprecated features, or with --used those in use",
        list_deprecated_features,
    )
    .of(BOTH),
    Verb::new(
        Group::Cluster,
        "await_online_nodes",
        "<count> [--timeout <timeout>]",
        "Waits until that many nodes are online",
        await_online_nodes,
    ),
    Verb::new(
        Group::Cluster,
        "join_cluster",
        "[--disc] [--ram] <node>",
        "Gives up what this node has, unless that is messages, and joins the cluster of that one: rabbit@HOST or HOST:PORT",
        join_cluster,
    ),
    Verb::new(Group::Cluster, "discover_peers", "", "Lists the nodes of the cluster", discover_peers).of(DIAGNOSTICS),
    Verb::new(
        Group::Cluster,
        "has_reached_target_cluster_size",
        "",
        "Checks that the cluster has begun, and has taken in all nodes that it knows of, cluster.size at least",
        has_reached_target_cluster_size,
    )
    .of(&[Tool::Rabbitmqctl, Tool::Diagnostics, Tool::Upgrade]),
    Verb::new(Group::Monitoring, "server_version", "", "Prints the version of the broker", server_version)
        .of(DIAGNOSTICS),
    Verb::new(Group::Monitoring, "is_running", "", "Says whether the broker accepts connections", is_running)
        .of(DIAGNOSTICS),
    Verb::new(Group::Monitoring, "is_booting", "", "Says whether the broker is starting", is_booting).of(DIAGNOSTICS),
    Verb::new(
        Group::Monitoring,
        "consume_event_stream",
        "[--duration <seconds>] [--pattern <pattern>]",
        "Prints the broker's events, one JSON object on each line, until it is interrupted or the duration is over",
        consume_event_stream,
    )
    .of(DIAGNOSTICS),
];

/// Whether the broker answers at all.
fn alive(call: &Call<'_>) -> Done {
    let reply = call.client.request(&Method::GET, "/api/warren/ping", None)?;
    if reply.status == 404 {
        // Not Warren; a RabbitMQ says who asks.
        call.client.get("/api/whoami")?;
        return Ok(());
    }
    if reply.status == 503 && reply.reason().starts_with(leaderless::WHY) {
        // This one is there, and waits for the others.
        return Ok(());
    }
    reply.success().map(drop)
}

/// Has the node go on without the others at its next start.
fn force_boot(call: &Call<'_>) -> Done {
    let directory = match &call.client.target.place {
        TargetPlace::Unix(socket) => socket.parent().unwrap_or_else(|| Path::new("/")),
        TargetPlace::Tcp { .. } | TargetPlace::Tls { .. } => {
            return Err(CtlError::BadArgument("say which node it is with --data-dir, on its machine".to_owned()));
        }
    };
    if call.client.request(&Method::GET, "/api/warren/ping", None).is_ok_and(|reply| reply.status == 200) {
        return Err(CtlError::plain(
            code::UNAVAILABLE,
            "A node leads and answers: there is nothing to force".to_owned(),
        ));
    }
    if !["wal", "segments"].iter().any(|name| directory.join(name).try_exists().unwrap_or(true)) {
        let text = format!("{} has no data of a node: name its node.data_dir with --data-dir", directory.display());
        return Err(CtlError::plain(code::UNAVAILABLE, text));
    }
    let file = directory.join("force_boot");
    let made = std::fs::File::create(&file).and_then(|file| file.sync_all());
    made.map_err(|error| CtlError::plain(code::UNAVAILABLE, format!("{}: {error}", file.display())))?;
    call.line(&format!(
        "The node of {} goes on alone with what it has when it starts next, unless another node leads then, or it had not got all that \
         the others had: its log will say so. Keep the data of the other nodes until it has started and serves clients: then they \
         do not belong to it any more, and join with an empty node.data_dir",
        directory.display()
    ));
    Ok(())
}

fn ping(call: &Call<'_>) -> Done {
    let timeout = call.client.timeout.as_millis();
    call.node_banner(|node| {
        format!("Will ping {node}. This only checks if the broker answers. Timeout: {timeout} ms.")
    });
    alive(call)?;
    call.line("Ping succeeded");
    Ok(())
}

/// Looks until the broker answers, or `continues` says no.
fn await_answer(call: &Call<'_>, continues: &dyn Fn() -> Done) -> Done {
    let limit = if call.arguments.has("timeout") { call.client.timeout } else { STARTUP };
    let began = Instant::now();
    loop {
        continues()?;
        match alive(call).and_then(|()| unless_stopped(call)) {
            Ok(()) => return Ok(()),
            Err(
                error @ (CtlError::Unreachable { .. }
                | CtlError::TimedOut { .. }
                | CtlError::Refused { status: 503, .. }),
            ) => {
                if !limit.is_zero() && began.elapsed() >= limit {
                    // Why, then that it took too long.
                    eprintln!("{error}");
                    return Err(timed_out(call, limit));
                }
            }
            Err(error) => return Err(error),
        }
        call.client.pause(PAUSE);
    }
}

/// After `stop_app` the broker has yet to start.
fn unless_stopped(call: &Call<'_>) -> Done {
    let refusal = stopped(call)?.map(|reason| CtlError::Refused { status: 503, reason });
    refusal.filter(|refusal| !leaderless::is_why(refusal)).map_or(Ok(()), Err)
}

fn timed_out(call: &Call<'_>, timeout: Duration) -> CtlError {
    let target = call.client.target.node.clone().unwrap_or_else(|| call.client.target.name());
    CtlError::TimedOut { verb: call.verb.name.to_owned(), target, timeout }
}

fn await_startup(call: &Call<'_>) -> Done {
    await_answer(call, &|| Ok(()))
}

fn wait(call: &Call<'_>) -> Done {
    let pid = match (call.arguments.number::<u32>("pid")?, call.arguments.positional.first()) {
        (Some(pid), _) => pid,
        (None, Some(file)) => pid_of_file(call, file)?,
        (None, None) => return Err(CtlError::Usage("name a PID file or give --pid".to_owned())),
    };
    call.node_banner(|node| format!("Waiting for broker on node '{node}' while OS process '{pid}' is running"));
    await_answer(call, &|| {
        if Path::new(&format!("/proc/{pid}")).exists() {
            return Ok(());
        }
        Err(CtlError::failed(code::UNAVAILABLE, "process_not_running"))
    })
}

fn pid_of_file(call: &Call<'_>, file: &str) -> Result<u32, CtlError> {
    call.banner(&format!("Waiting for pid file '{file}' to appear"));
    let limit = call.client.timeout;
    let began = Instant::now();
    loop {
        if let Ok(text) = std::fs::read_to_string(file)
            && let Ok(pid) = text.trim().parse()
        {
            call.banner(&format!("pid is {pid}"));
            return Ok(pid);
        }
        if !limit.is_zero() && began.elapsed() >= limit {
            let (verb, target) = (call.verb.name.to_owned(), call.node().to_owned());
            return Err(CtlError::TimedOut { verb, target, timeout: limit });
        }
        call.client.pause(PAUSE);
    }
}

fn stop(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Stopping and halting node {node} ..."));
    stop_and_wait(call)
}

fn shutdown(call: &Call<'_>) -> Done {
    let node = call
        .client
        .get("/api/overview?columns=node")
        .ok()
        .and_then(|overview| overview["node"].as_str().map(str::to_owned));
    if let Some(node) = node {
        let found = call.client.find(&format!("{}?columns=os_pid", path(&["nodes", &node])))?.unwrap_or_default();
        let pid = found["os_pid"].as_str().unwrap_or("?").to_owned();
        call.banner(&format!("Shutting down Warren node {node} running at PID {pid}"));
    }
    if call.arguments.has("no-wait") {
        return call.client.post("/api/warren/stop", &json!({}))?.success().map(drop);
    }
    stop_and_wait(call)?;
    call.banner(match call.client.target.node {
        Some(_) => {
            "Warren node is no longer heard by the others: whether its process has ended shows on its machine alone"
        }
        None => "Warren node is no longer running",
    });
    Ok(())
}

/// Asks the broker to stop and waits until its process has ended: it may go on writing for long after it has ceased to answer. From another
/// machine or container that cannot be seen, and the end of its answers has to do.
fn stop_and_wait(call: &Call<'_>) -> Done {
    let reply = call.client.post("/api/warren/stop", &json!({}))?;
    not_rabbitmq(call, reply.status)?;
    reply.success()?;
    let began = Instant::now();
    let process = call.client.process.get().filter(|_| call.client.target.node.is_none());
    let answers = || match &call.client.target.node {
        Some(node) => !call.client.misses_node(node),
        None => !matches!(alive(call), Err(CtlError::Unreachable { .. })),
    };
    while process.map_or_else(answers, super::socket::is_running) {
        if !call.client.timeout.is_zero() && began.elapsed() >= call.client.timeout {
            return Err(timed_out(call, call.client.timeout));
        }
        call.client.pause(PAUSE);
    }
    Ok(())
}

/// The refusal for what only Warren's own part of the API has.
pub(crate) fn not_rabbitmq(call: &Call<'_>, status: u16) -> Done {
    if status != 404 && status != 405 {
        return Ok(());
    }
    let (verb, target) = (call.verb.name, call.client.target.name());
    let text =
        format!("the API of the broker at {target} has nothing for '{verb}': it is not Warren, or another version");
    Err(CtlError::failed(code::UNAVAILABLE, text))
}

/// Sets or ends one of the states in which the node does not serve.
pub(crate) fn set_state(call: &Call<'_>, state: &str, change: NodeChange) -> Done {
    let path = format!("/api/warren/{state}");
    let ask = || match change {
        NodeChange::Begin => call.client.post(&path, &json!({})),
        NodeChange::End => call.client.delete(&path),
    };
    // A leader that is drained may give way before it has answered. To ask twice does no harm.
    let reply = match ask() {
        Err(CtlError::Unreachable { .. }) => ask()?,
        Ok(reply) if reply.json()["error"] == "in_doubt" => ask()?,
        first => first?,
    };
    not_rabbitmq(call, reply.status)?;
    reply.success().map(drop)
}

#[derive(Clone, Copy)]
pub(crate) enum NodeChange {
    Begin,
    End,
}

fn stop_app(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Stopping rabbit application on node {node} ..."));
    set_state(call, "app/stopped", NodeChange::Begin)
}

fn start_app(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Starting node {node} ..."));
    set_state(call, "app/stopped", NodeChange::End)
}

fn reset(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Resetting node {node} ..."));
    remove_all(call, "/api/warren/definitions")
}

fn force_reset(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Forcefully resetting node {node} ..."));
    remove_all(call, "/api/warren/definitions?force=true")
}

fn remove_all(call: &Call<'_>, path: &str) -> Done {
    let reply = delete_as_follower(call, call.node(), path)?;
    not_rabbitmq(call, reply.status)?;
    let reply = reply.success()?;
    if reply.status != 202 {
        return Ok(());
    }
    if reply.json()["joins_again"] == true {
        return await_empty(call);
    }
    await_cluster(call, "has not begun anew", |own, count| count == 1 && own["cluster_part"] == "leader")
}

/// Waits until a node that has given up its data is taken in again. Those who are to do that may not be there.
fn await_empty(call: &Call<'_>) -> Done {
    let (began, timeout) = (Instant::now(), call.client.timeout);
    while began.elapsed() < if timeout.is_zero() { REJOINING } else { REJOINING.min(timeout) } {
        call.client.pause(PAUSE);
        let own = call.client.get(&path(&["nodes", call.node()]));
        if own.is_ok_and(|own| own["cluster_part"] != "outside") {
            return Ok(());
        }
    }
    eprintln!("Warning: the node has taken the order, and no node of cluster.peers or cluster.dns has taken it in yet");
    Ok(())
}

/// Waits until the node, which begins anew, and the number of nodes that it knows are as they should be.
fn await_cluster(call: &Call<'_>, otherwise: &str, is_done: impl Fn(&Value, usize) -> bool) -> Done {
    let limit = if call.arguments.has("timeout") { call.client.timeout } else { HAND_OVER };
    let began = Instant::now();
    loop {
        // It may not have been able to say its name before.
        let name = call.client.get("/api/overview?columns=node").unwrap_or_default()["node"].clone();
        let asked = call.client.request(&Method::GET, "/api/nodes", None);
        let otherwise = if asked.is_ok() { otherwise } else { "has taken the order, and does not answer any more" };
        match asked {
            // Its users are others now.
            Ok(reply) if reply.status == 401 => {
                call.banner("The node has other users now: this login is not among them");
                return Ok(());
            }
            Ok(reply) => {
                let nodes = reply.json().as_array().cloned().unwrap_or_default();
                if nodes.iter().any(|node| node["name"] == name && is_done(node, nodes.len())) {
                    return Ok(());
                }
            }
            Err(_) => {}
        }
        if !limit.is_zero() && began.elapsed() >= limit {
            return Err(CtlError::failed(
                code::UNAVAILABLE,
                format!("the node {otherwise}: its log says how far it has come"),
            ));
        }
        call.client.pause(PAUSE);
    }
}

fn suspend_listeners(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Will suspend client connection listeners on node {node}. The node will no longer accept client connections!"));
    set_state(call, "listeners/suspended", NodeChange::Begin)
}

fn resume_listeners(call: &Call<'_>) -> Done {
    call.node_banner(|node| {
        format!("Will resume client connection listeners on node {node}. The node will now accept client connections")
    });
    set_state(call, "listeners/suspended", NodeChange::End)
}

fn rotate_logs(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Rotating logs for node {node} ..."));
    let reply = call.client.post("/api/warren/rotate_logs", &json!({}))?;
    not_rabbitmq(call, reply.status)?;
    reply.success().map(drop)
}

fn force_gc(call: &Call<'_>) -> Done {
    alive(call)?;
    call.node_banner(|node| format!("Node {node} has no garbage collector: freed memory goes back by itself"));
    Ok(())
}

fn reset_stats_db(call: &Call<'_>) -> Done {
    if call.arguments.has("all") {
        call.banner("Resetting statistics database in all nodes");
        return call.client.delete("/api/reset")?.success().map(drop);
    }
    call.node_banner(|node| format!("Resetting statistics database on node {node}"));
    call.client.delete(&path(&["reset", call.node()]))?.success().map(drop)
}

fn list_node_auth_attempt_stats(call: &Call<'_>) -> Done {
    let node = call.node();
    call.banner(&format!("Listing authentication\n attempts for node \"{node}\" ..."));
    let by_source = call.arguments.has("by-source");
    let (segments, columns): (&[&str], &[&str]) = if by_source {
        let columns = &[
            "protocol",
            "remote_address",
            "username",
            "auth_attempts",
            "auth_attempts_failed",
            "auth_attempts_succeeded",
        ];
        (&["auth", "attempts", node, "source"], columns)
    } else {
        let columns = &["protocol", "auth_attempts", "auth_attempts_failed", "auth_attempts_succeeded"];
        (&["auth", "attempts", node], columns)
    };
    let attempts = call.client.get(&path(segments))?;
    if attempts.as_array().is_some_and(Vec::is_empty) && !call.formatter().is_for_programs() {
        call.line(&format!("Node {node} reported no authentication attempt stats"));
        return Ok(());
    }
    call.rows_in("attempts", &rows_of(&attempts, columns), Formatter::Table)
}

fn reset_node_auth_attempt_metrics(call: &Call<'_>) -> Done {
    let node = call.node();
    call.banner(&format!("Reset auth attempt metrics on node {node} ..."));
    call.client.delete(&path(&["auth", "attempts", node]))?.success().map(drop)
}

/// A list of the API, whose fields are the columns.
fn print_list(call: &Call<'_>, path: &str, columns: &[&str], default: Formatter) -> Done {
    call.rows_as(&rows_of(&call.client.get(path)?, columns), default)
}

fn rows_of(list: &Value, columns: &[&str]) -> Rows {
    let mut rows = Rows::new(columns);
    rows.empty = Empty::Line;
    for item in list.as_array().into_iter().flatten() {
        rows.push_fields(item);
    }
    rows
}

fn list_feature_flags(call: &Call<'_>) -> Done {
    let known = ["name", "state", "stability", "desc", "doc_url", "provided_by", "require_level", "experiment_level"];
    let columns = call.columns(&known, &["name", "state"])?;
    call.banner("Listing feature flags ...");
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    print_list(call, "/api/feature-flags", &columns, Formatter::Table)
}

fn enable_feature_flag(call: &Call<'_>) -> Done {
    let flag = call.argument(0);
    if flag == "all" {
        call.banner("Enabling all feature flags ...");
    } else {
        call.banner(&format!("Enabling feature flag \"{flag}\" ..."));
    }
    let flags = call.client.get("/api/feature-flags")?;
    let flags: Vec<&Value> = flags.as_array().into_iter().flatten().collect();
    let wanted: Vec<&&Value> = flags
        .iter()
        .filter(|known| if flag == "all" { known["state"] == "disabled" } else { known["name"] == flag })
        .collect();
    if wanted.is_empty() && flag != "all" {
        let text = format!("This feature flag is not supported by node {}", call.node());
        return Err(CtlError::failed(code::USAGE, text));
    }
    for wanted in wanted.iter().filter(|wanted| wanted["state"] != "enabled") {
        let name = wanted["name"].as_str().unwrap_or_default();
        call.client.put(&path(&["feature-flags", name, "enable"]), &json!({"name": name}))?.success()?;
    }
    Ok(())
}

fn list_deprecated_features(call: &Call<'_>) -> Done {
    let known = ["name", "deprecation_phase", "state", "desc", "doc_url", "provided_by"];
    let columns = call.columns(&known, &known[..3])?;
    let used = call.arguments.has("used");
    call.banner(if used { "Listing deprecated features in use ..." } else { "Listing deprecated features ..." });
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let path = if used { "/api/deprecated-features/used" } else { "/api/deprecated-features" };
    print_list(call, path, &columns, Formatter::PrettyTable)
}

/// The names of the members that run; after `stop_app` one does not, for scripts.
fn online_nodes(call: &Call<'_>) -> Result<Vec<String>, CtlError> {
    let nodes = call.client.get("/api/nodes?columns=name,running,cluster_part,closed_by")?;
    let is_online = |node: &&Value| super::report::runs_app(node) && node["cluster_part"] != "outside";
    let running = nodes.as_array().into_iter().flatten().filter(is_online);
    Ok(running.filter_map(|node| node["name"].as_str().map(str::to_owned)).collect())
}

fn await_online_nodes(call: &Call<'_>) -> Done {
    let count = call.argument(0);
    let needed: usize =
        count.parse().map_err(|_| CtlError::BadArgument("target count must be a positive integer".to_owned()))?;
    let limit = if call.arguments.has("timeout") { call.client.timeout } else { STARTUP };
    let seconds = limit.as_secs();
    call.node_banner(|node| {
        format!("Will wait for at least {needed} nodes to join the cluster of {node}. Timeout: {seconds} seconds.")
    });
    let began = Instant::now();
    loop {
        let failure = match online_nodes(call) {
            Ok(nodes) if nodes.len() >= needed => return Ok(()),
            Ok(_) => {
                let node = call.node();
                let text = format!("Error: timed out while waiting. Not enough nodes joined {node}'s cluster.");
                CtlError::failed(code::SOFTWARE, text)
            }
            Err(error) if leaderless::is_why(&error) => error,
            Err(error) => return Err(error),
        };
        if began.elapsed() >= limit {
            return Err(failure);
        }
        call.client.pause(PAUSE);
    }
}

fn join_cluster(call: &Call<'_>) -> Done {
    let other = call.argument(0);
    call.node_banner(|node| format!("Clustering node {node} with {other}"));
    let reply = call.client.post("/api/warren/join", &json!({"node": other}))?;
    not_rabbitmq(call, reply.status)?;
    if reply.status == 412 {
        return Err(CtlError::failed(code::UNAVAILABLE, reply.reason()));
    }
    if reply.success()?.status != 202 {
        call.line("The node is already a member of this cluster");
        return Ok(());
    }
    let otherwise = "has not become a member in time";
    await_cluster(call, otherwise, |own, count| count > 1 && own["cluster_part"] != "outside" && own["running"] == true)
}

fn discover_peers(call: &Call<'_>) -> Done {
    call.banner("Discovering peers nodes ...");
    let nodes = call.client.get("/api/nodes?columns=name")?;
    let names: Vec<&str> = nodes.as_array().into_iter().flatten().filter_map(|node| node["name"].as_str()).collect();
    call.document(&json!(names), || format!("[:{}]\n", names.join(", :")))
}

fn has_reached_target_cluster_size(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Checking if target cluster size has been reached on node {node} ..."));
    if let Some(why) = why_incomplete(call)? {
        let text = format!("Target cluster size has not been reached on node {}\n{why}", call.node());
        return Err(CtlError::Check { text, details: json!({}) });
    }
    call.pass(&format!("Target cluster size has been reached on node {}", call.node()), json!({}))
}

/// None if all nodes belong to the cluster that are to.
pub(super) fn why_incomplete(call: &Call<'_>) -> Result<Option<String>, CtlError> {
    let reply = call.client.request(&Method::GET, "/api/health/checks/reached-target-cluster-size", None)?;
    if reply.status == 503 { Ok(Some(reply.reason())) } else { reply.success().map(|_| None) }
}

fn server_version(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Asking node {node} for its RabbitMQ version..."));
    let overview = call.client.get("/api/overview?columns=rabbitmq_version,product_version")?;
    let version = if overview["rabbitmq_version"].is_null() {
        &overview["product_version"]
    } else {
        &overview["rabbitmq_version"]
    };
    call.document(&json!({"result": "ok", "value": version}), || format!("{}\n", version.as_str().unwrap_or_default()))
}

fn is_running(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Asking node {node} for its status ..."));
    alive(call)?;
    match stopped(call)? {
        None => tell_state(call, "is fully booted and running", true),
        Some(_) => tell_state(call, "is not running or has not fully booted yet (check with is_booting)", false),
    }
}

fn tell_state(call: &Call<'_>, state: &str, result: bool) -> Done {
    let text = format!("RabbitMQ on node {} {state}", call.node());
    call.document(&json!({"message": text, "result": result}), || format!("{text}\n"))
}

fn is_booting(call: &Call<'_>) -> Done {
    call.node_banner(|node| format!("Asking node {node} for its boot status ..."));
    alive(call)?;
    tell_state(call, "is fully booted (check with is_running), stopped or has not started booting yet", false)
}

fn consume_event_stream(call: &Call<'_>) -> Done {
    let duration = call.arguments.number::<u64>("duration")?.map(Duration::from_secs);
    let path = match call.arguments.option("pattern") {
        Some(pattern) => format!("/api/warren/events?pattern={}", super::client::encode(pattern)),
        None => "/api/warren/events".to_owned(),
    };
    let mut pieces = super::client::Pieces::default();
    match call.client.stream(&path, duration, &mut |bytes| pieces.print(bytes)) {
        // `| head` has seen enough.
        Err(CtlError::File { cause, .. }) if cause.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        Err(CtlError::Refused { status: status @ (404 | 405), .. }) => not_rabbitmq(call, status),
        result => result.map(drop),
    }
}
