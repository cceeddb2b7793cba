//! Nodes: this one, and what the others of its cluster say of themselves.

use serde_json::{Map, Value, json};

use crate::broker::Broker;
use crate::model::plugin;

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::history::Subject;
use super::super::listing;
use super::super::memory::Memory;
use super::super::node::{ClusterNode, LinkFacts, Listener, NodeFacts, NodeReport, ServiceState};
use super::super::rates::{NODE, Rates, node_row, other_node_row};
use super::overview;

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let (others, all) = (call.management.other_nodes(), call.management.node.cluster());
    let nodes = std::iter::once(render(&call)).chain(others.iter().map(|node| render_other(&call, node, &all)));
    listing::answer(nodes.map(|node| node.map(Value::Object)).collect::<Result<_, _>>()?, &call.query).await
}

/// Takes a node out of the cluster that is not there any more.
pub(crate) async fn forget(call: Call) -> Result<Answer, Failure> {
    if !call.management.node.cluster().iter().any(|node| node.name == call.name(0)) {
        return Err(Failure::not_found());
    }
    let forgotten = call.management.node.forget(call.name(0)).await;
    forgotten.map(|()| Answer::done()).map_err(Failure::bad_request)
}

/// Has a node lead. The answer comes first: the connections of the API end with the broker that leads now.
pub(crate) async fn lead(call: Call) -> Result<Answer, Failure> {
    if !call.management.other_nodes().iter().any(|node| node.name == call.name(0)) {
        return check_name(&call).map(|()| Answer::done());
    }
    call.management.node.transfer(call.name(0)).await.map_err(Failure::bad_request)?;
    Ok(Answer::status(axum::http::StatusCode::ACCEPTED))
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    let other = call.management.other_nodes().into_iter().find(|node| node.name == call.name(0));
    let mut map = match &other {
        Some(node) => render_other(&call, node, &call.management.node.cluster())?,
        None => check_name(&call).and_then(|()| render(&call))?,
    };
    if call.query.is_true("memory") && other.as_ref().is_none_or(|node| node.is_running) {
        map.insert("memory".into(), memory_of(&call)?.json());
    }
    if call.query.is_true("binary") && other.is_none() {
        map.insert("binary".into(), binary(&call.management.broker));
    }
    Ok(listing::one(Value::Object(map), &call.query))
}

fn check_name(call: &Call) -> Result<(), Failure> {
    if call.name(0) == call.management.settings.node_name { Ok(()) } else { Err(Failure::not_found()) }
}

fn render(call: &Call) -> Result<Map<String, Value>, Failure> {
    let management = &call.management;
    let facts = management.node.facts();
    let mut map = Map::new();
    put_facts(&mut map, call, &facts);
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("contexts", contexts(call, None));
    put("name", management.settings.node_name.as_str().into());
    put("running", true.into());
    put_service(&mut map, management.node.service());
    let nodes = management.node.cluster();
    if let Some(own) = nodes.iter().find(|node| node.name == management.settings.node_name) {
        put_part(&mut map, own, &nodes);
        put_member_facts(&mut map, &facts);
    }
    let broker = management.leaderless.is_none().then_some(&*management.broker);
    put_figures(&mut map, call, &management.settings.node_name, &node_row(&facts, broker))?;
    Ok(map)
}

/// What is sampled of the node with that name.
fn put_figures(map: &mut Map<String, Value>, call: &Call, node: &str, row: &[u64]) -> Result<(), Failure> {
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    let names: Vec<&str> = NODE.iter().map(|(name, _)| *name).collect();
    rates.put(map, Subject::Node(node), NODE, row, &names);
    Ok(())
}

/// A node as it told of itself last. Of one that is away there is little to say, but for its past.
fn render_other(call: &Call, node: &ClusterNode, nodes: &[ClusterNode]) -> Result<Map<String, Value>, Failure> {
    let mut map = Map::new();
    let report = node.report.as_ref().filter(|_| node.is_running);
    if report.is_some() || call.query.number("node_stats_age").is_some() {
        put_figures(&mut map, call, &node.name, &other_node_row(node, &call.management.history))?;
    }
    if let Some(NodeReport { facts, listeners, service, .. }) = report {
        put_facts(&mut map, call, facts);
        put_member_facts(&mut map, facts);
        map.insert("contexts".into(), contexts_of(listeners, None));
        put_service(&mut map, *service);
    } else {
        // How it is now, nobody knows.
        map.insert("closed_by".into(), json!([]));
        // As in RabbitMQ: maintenance ends with the process. One that runs and has not reported may be under it.
        map.extend((!node.is_running).then(|| ("being_drained".to_owned(), false.into())));
        NODE.iter().for_each(|(name, _)| _ = map.shift_remove(*name));
    }
    map.insert("name".into(), node.name.as_str().into());
    map.insert("running".into(), node.is_running.into());
    map.insert("type".into(), "disc".into());
    put_part(&mut map, node, nodes);
    Ok(map)
}

/// What a node is among these, which are all.
fn put_part(map: &mut Map<String, Value>, node: &ClusterNode, nodes: &[ClusterNode]) {
    let apart = nodes.iter().filter(|other| node.is_running && other.has_other_data);
    map.insert("partitions".into(), apart.map(|other| other.name.as_str()).collect());
    // RabbitMQ has nothing like the rest.
    map.insert("cluster_part".into(), node.part.name().into());
    map.insert("cluster_address".into(), node.address.as_str().into());
    map.insert("has_other_data".into(), node.has_other_data.into());
    map.insert("refusal".into(), node.refusal.clone().into());
    map.insert("cluster_protocol_version".into(), node.protocol_version.into());
    map.insert("cut_from".into(), node.cuts(nodes).collect());
    map.insert("entries_behind".into(), ClusterNode::is_any_leading(nodes).then_some(node.behind).into());
    let (term, index) = node.last_entry.unzip();
    map.insert("last_log_term".into(), term.into());
    map.insert("last_log_index".into(), index.into());
}

fn put_service(map: &mut Map<String, Value>, service: ServiceState) {
    map.insert("being_drained".into(), service.drained.into());
    // RabbitMQ has nothing like it.
    let commands =
        [("stop_app", service.stopped), ("drain", service.drained), ("suspend_listeners", service.suspended)];
    map.insert("closed_by".into(), commands.into_iter().filter_map(|(name, holds)| holds.then_some(name)).collect());
}

/// What a node of a cluster tells besides.
fn put_member_facts(map: &mut Map<String, Value>, facts: &NodeFacts) {
    map.insert("log_live_bytes".into(), facts.log.live_bytes.into());
    map.insert("balance_after".into(), facts.balance_after_ms.into());
}

/// What any node has.
fn put_facts(map: &mut Map<String, Value>, call: &Call, facts: &NodeFacts) {
    let settings = &call.management.settings;
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("partitions", json!([]));
    put("os_pid", facts.process_id.to_string().into());
    put("fd_total", facts.open_files_max.into());
    put("sockets_total", facts.open_files_max.into());
    put("mem_limit", facts.memory_limit.into());
    put("mem_total", facts.memory_total.into());
    put("mem_alarm", facts.memory_alarm.into());
    put("disk_free_limit", facts.disk_limit.into());
    put("disk_free_alarm", facts.disk_alarm.into());
    put("proc_total", 1_048_576.into());
    put("rates_mode", "basic".into());
    put("uptime", facts.uptime_ms.into());
    put("run_queue", 0.into());
    put("processors", facts.processors.into());
    put("exchange_types", overview::exchange_types());
    put("auth_mechanisms", auth_mechanisms());
    put("applications", json!([{"name": "warren", "description": "Warren", "version": facts.release}]));
    put("log_files", json!(facts.log_files));
    put("db_dir", facts.data_directory.as_str().into());
    put("config_files", json!(facts.config_files));
    put("net_ticktime", 60.into());
    put("enabled_plugins", plugin::built_ins().collect::<Vec<_>>().into());
    put("mem_calculation_strategy", "rss".into());
    put("ra_open_file_metrics", json!({"ra_log_wal": 0, "ra_log_segment_writer": 0}));
    put("rabbitmq_version", settings.version.as_str().into());
    put("erlang_version", "none".into());
    put("erlang_full_version", "none".into());
    put("crypto_lib_version", "rustls with aws-lc-rs".into());
    put("type", "disc".into());
    put("cluster_links", facts.links.iter().map(link).collect());
    put("metrics_gc_queue_length", metrics_to_remove());
    let sync_ms = facts.log.commit_micros as f64 / facts.log.commits.max(1) as f64 / 1000.0;
    let counters = WITHOUT_MEANING.map(|name| (name, Value::from(0)));
    let times = [
        ("io_sync_avg_time", sync_ms),
        ("io_read_avg_time", 0.0),
        ("io_write_avg_time", 0.0),
        ("io_seek_avg_time", 0.0),
    ];
    for (name, value) in counters.into_iter().chain(times.map(|(name, ms)| (name, ms.into()))) {
        put(name, value);
        put(&format!("{name}_details"), json!({"rate": 0.0}));
    }
}

fn link(LinkFacts { name, local, peer, sent, received }: &LinkFacts) -> Value {
    json!({
        "name": name,
        "peer_addr": peer.ip().to_canonical(),
        "peer_port": peer.port(),
        "sock_addr": local.ip().to_canonical(),
        "sock_port": local.port(),
        "stats": {
            "send_bytes": sent.bytes,
            "send_bytes_details": {"rate": sent.bytes_per_second as f64},
            "recv_bytes": received.bytes,
            "recv_bytes_details": {"rate": received.bytes_per_second as f64},
        },
    })
}

/// Statistics that wait to be removed: none ever do.
fn metrics_to_remove() -> Value {
    let mut map: Map<String, Value> = ["consumer", "exchange", "queue", "vhost", "node_node", "channel_consumer"]
        .into_iter()
        .map(|kind| (format!("{kind}_deleted"), 0.into()))
        .collect();
    for kind in ["connection", "channel"] {
        map.insert(format!("{kind}_closed"), 0.into());
    }
    Value::Object(map)
}

/// Memory in messages, by what holds them: RabbitMQ's kinds.
fn binary(broker: &Broker) -> Value {
    let mut map = Map::new();
    for name in [
        "connection_readers",
        "connection_writers",
        "connection_other",
        "stream_queue_procs",
        "stream_queue_replica_reader_procs",
        "stream_queue_coordinator_procs",
        "quorum_queue_procs",
        "quorum_queue_dlx_procs",
        "metadata_store",
        "plugins",
        "mgmt_db",
        "other",
    ] {
        map.insert(name.to_owned(), 0.into());
    }
    map.insert("connection_channels".into(), broker.transaction_bytes().into());
    map.insert("queue_procs".into(), broker.queued_bytes().into());
    map.insert(
        "msg_index".into(),
        broker.held().saturating_sub(broker.queued_bytes() + broker.transaction_bytes()).into(),
    );
    Value::Object(map)
}

fn auth_mechanisms() -> Value {
    json!([
        {"name": "PLAIN", "description": "SASL PLAIN authentication mechanism", "enabled": true},
        {"name": "AMQPLAIN", "description": "QPid AMQPLAIN mechanism", "enabled": true},
        {"name": "ANONYMOUS", "description": "SASL ANONYMOUS authentication mechanism", "enabled": false},
        {"name": "EXTERNAL", "description": "SASL EXTERNAL authentication mechanism", "enabled": false},
    ])
}

/// Counters that RabbitMQ's nodes have; those of things that this broker does not have stay at 0.
const WITHOUT_MEANING: [&str; 10] = [
    "gc_num",
    "gc_bytes_reclaimed",
    "context_switches",
    "io_seek_count",
    "io_reopen_count",
    "mnesia_ram_tx_count",
    "mnesia_disk_tx_count",
    "io_read_bytes",
    "queue_index_write_count",
    "queue_index_read_count",
];

pub(crate) async fn memory(call: Call) -> Result<Answer, Failure> {
    Ok(Answer::json(json!({"memory": memory_of(&call)?.json()})))
}

pub(crate) async fn memory_relative(call: Call) -> Result<Answer, Failure> {
    Ok(Answer::json(json!({"memory": memory_of(&call)?.shares()})))
}

/// What the node that the path names uses memory for.
fn memory_of(call: &Call) -> Result<Memory, Failure> {
    let others = call.management.other_nodes();
    let other = others.iter().find(|node| node.name == call.name(0) && node.is_running);
    if let Some(report) = other.and_then(|node| node.report.as_ref()) {
        return Ok(Memory::of_another(&report.facts));
    }
    check_name(call)?;
    // Without a broker it knows no more of itself than it tells others.
    let follows = call.management.leaderless.is_some();
    Ok(if follows { Memory::of_another(&call.management.node.facts()) } else { Memory::of(&call.management) })
}

/// The sockets that are listened on.
pub(crate) fn listeners(call: &Call) -> Value {
    let own = (call.management.settings.node_name.clone(), call.management.node.listeners());
    let others = call.management.other_nodes().into_iter().filter(|node| node.is_running);
    let others = others.filter_map(|node| Some((node.name, node.report?.listeners)));
    let all = std::iter::once(own).chain(others);
    let all = all.flat_map(|(node, listeners)| listeners.into_iter().map(move |listener| (node.clone(), listener)));
    let listeners = all.map(|(node, listener)| {
        let address = listener.address.to_string();
        let options = if listener.protocol.starts_with("http") {
            json!({"cowboy_opts": {"sendfile": false}, "ip": address, "port": listener.port})
        } else {
            json!({"backlog": 128, "nodelay": true, "linger": [true, 0], "exit_on_close": false})
        };
        json!({
            "node": node,
            "protocol": listener.protocol,
            "ip_address": address,
            "port": listener.port,
            "socket_opts": options,
            "tls": listener.tls,
        })
    });
    listeners.collect()
}

/// The HTTP listeners.
pub(crate) fn contexts(call: &Call, node: Option<&str>) -> Value {
    let of = node.map_or_else(|| call.management.node.listeners(), |_| call.target.node.listeners());
    contexts_of(&of, node)
}

fn contexts_of(listeners: &[Listener], node: Option<&str>) -> Value {
    let listeners = listeners.iter().filter(|listener| listener.protocol.starts_with("http"));
    let contexts = listeners.map(|listener| {
        let description =
            if listener.protocol.contains("prometheus") { "RabbitMQ Prometheus" } else { "RabbitMQ Management" };
        let mut context = json!({
            "ssl_opts": {}, "description": description, "path": "/", "cowboy_opts": "[{sendfile,false}]",
            "ip": listener.address.to_string(), "port": listener.port.to_string(),
        });
        if let (Some(node), Value::Object(map)) = (node, &mut context) {
            map.insert("node".into(), node.into());
        }
        context
    });
    contexts.collect()
}

/// Where RabbitMQ tells of its runtime's memory management, and clients expect an object.
pub(crate) fn garbage_collection() -> Value {
    json!({"fullsweep_after": 65535, "max_heap_size": 0, "min_bin_vheap_size": 0, "min_heap_size": 0, "minor_gcs": 0})
}
