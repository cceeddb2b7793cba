//! The parts of pages about a node and a cluster: sections, listeners, memory in units, alarms.

use std::fmt::Write;

use serde_json::{Map, Value, json};

use crate::model::statistics::NEAR_ENTRIES;

use super::call::Call;
use super::error::CtlError;
use super::format::plain;

/// A unit of memory, a power of ten.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unit {
    name: &'static str,
    bytes: f64,
}

const UNITS: [Unit; 5] = [
    Unit { name: "gb", bytes: 1e9 },
    Unit { name: "mb", bytes: 1e6 },
    Unit { name: "kb", bytes: 1e3 },
    Unit { name: "tb", bytes: 1e12 },
    Unit { name: "bytes", bytes: 1.0 },
];

impl Default for Unit {
    fn default() -> Self {
        UNITS[0]
    }
}

impl Unit {
    /// `0.1613 gb`: four digits behind the point at most.
    pub(crate) fn text(self, bytes: f64) -> String {
        let rounded = (bytes / self.bytes * 1e4).round() / 1e4;
        format!("{rounded:?} {}", self.name)
    }
}

/// The unit of `--unit`.
///
/// # Errors
/// It is none.
pub(crate) fn unit(call: &Call<'_>) -> Result<Unit, CtlError> {
    let Some(name) = call.arguments.option("unit") else { return Ok(Unit::default()) };
    let found =
        UNITS.iter().find(|unit| unit.name == name.to_lowercase() || unit.name.starts_with(&name.to_lowercase()));
    let known = || UNITS.map(|unit| unit.name).join(", ");
    found.copied().ok_or_else(|| CtlError::BadArgument(format!("unit '{name}' is not supported; one of: {}", known())))
}

/// A page of headings with lines below them.
#[derive(Default)]
pub(crate) struct Sections(String);

impl Sections {
    pub(crate) fn begin(&mut self, title: &str) {
        if !self.0.is_empty() {
            self.0.push('\n');
        }
        self.line(title);
        self.line("");
    }

    pub(crate) fn line(&mut self, text: &str) {
        let _ = writeln!(self.0, "{text}");
    }

    /// A line with a name and a value; none if there is no value.
    pub(crate) fn field(&mut self, name: &str, value: &Value) {
        if !value.is_null() {
            self.line(&format!("{name}: {}", plain(value)));
        }
    }

    pub(crate) fn bullets(&mut self, list: &Value) {
        for item in list.as_array().into_iter().flatten() {
            self.line(&format!(" * {}", plain(item)));
        }
    }

    /// The lines, or `(none)`.
    pub(crate) fn list(&mut self, lines: &[String]) {
        for line in lines {
            self.line(line);
        }
        if lines.is_empty() {
            self.line("(none)");
        }
    }

    pub(crate) fn text(self) -> String {
        self.0
    }
}

/// The alarms of a node, as programs get them.
pub(crate) fn alarms(node: &Value) -> Vec<Value> {
    let kinds = [("mem_alarm", "memory"), ("disk_free_alarm", "disk")];
    let raised = kinds.iter().filter(|(field, _)| node[*field] == true);
    raised.map(|(_, resource)| json!({"node": node["name"], "type": "resource_limit", "resource": resource})).collect()
}

/// Alarms, each with its node and resource, as lines.
pub(crate) fn alarm_lines(alarms: impl IntoIterator<Item = Value>) -> Vec<String> {
    let kind = |alarm: &Value| if alarm["resource"] == "memory" { "Memory" } else { "Free disk space" };
    alarms.into_iter().map(|alarm| format!("{} alarm on node {}", kind(&alarm), plain(&alarm["node"]))).collect()
}

/// Those of the node that was asked.
pub(crate) fn own_listeners(overview: &Value) -> Vec<Value> {
    listeners(overview).into_iter().filter(|listener| listener["node"] == overview["node"]).collect()
}

/// The listeners of an overview in the form of RabbitMQ's tools.
pub(crate) fn listeners(overview: &Value) -> Vec<Value> {
    let listeners = overview["listeners"].as_array();
    listeners
        .into_iter()
        .flatten()
        .map(|listener| {
            let protocol = listener["protocol"].as_str().unwrap_or_default();
            json!({
                "node": listener["node"],
                "port": listener["port"],
                "protocol": protocol,
                "interface": interface(listener["ip_address"].as_str().unwrap_or_default()),
                "purpose": purpose(protocol),
            })
        })
        .collect()
}

fn interface(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

fn purpose(protocol: &str) -> &str {
    match protocol {
        "amqp" => "AMQP 0-9-1",
        "amqp/ssl" | "amqps" => "AMQP 0-9-1 over TLS",
        "http" => "HTTP API",
        "https" => "HTTP API over TLS (HTTPS)",
        "http/prometheus" => "Prometheus exporter API over HTTP",
        "https/prometheus" => "Prometheus exporter API over TLS (HTTPS)",
        "clustering" => "inter-node and CLI tool communication",
        "mqtt" => "MQTT",
        "stomp" => "STOMP",
        "stream" => "stream",
        other => other,
    }
}

/// `Interface: 127.0.0.1, port: 5672, protocol: amqp, purpose: AMQP 0-9-1`.
pub(crate) fn listener_line(first: &str, listener: &Value) -> String {
    let field = |name: &str| plain(&listener[name]);
    format!(
        "{first}: {}, port: {}, protocol: {}, purpose: {}",
        field("interface"),
        field("port"),
        field("protocol"),
        field("purpose")
    )
}

/// The kinds of memory with their bytes, most first.
fn kinds(memory: &Value) -> Vec<(&String, f64)> {
    let fields = memory.as_object().into_iter().flatten().filter(|(name, _)| *name != "total" && *name != "strategy");
    let mut kinds: Vec<(&String, f64)> = fields.filter_map(|(name, value)| Some((name, value.as_f64()?))).collect();
    kinds.sort_by(|one, other| other.1.total_cmp(&one.1));
    kinds
}

fn total(memory: &Value) -> f64 {
    let strategy = memory["strategy"].as_str().unwrap_or("rss");
    memory["total"][strategy].as_f64().or_else(|| memory["total"]["rss"].as_f64()).unwrap_or_default()
}

fn share(bytes: f64, total: f64) -> f64 {
    if total > 0.0 { (bytes * 1e4 / total).round() / 100.0 } else { 0.0 }
}

/// `code: 0.0241 gb (14.91 %)`.
pub(crate) fn memory_lines(memory: &Value, unit: Unit, percent: &str) -> Vec<String> {
    let total = total(memory);
    let line =
        |(name, bytes): (&String, f64)| format!("{name}: {} ({:?}{percent})", unit.text(bytes), share(bytes, total));
    kinds(memory).into_iter().map(line).collect()
}

pub(crate) fn memory_json(memory: &Value) -> Value {
    let total = total(memory);
    let fields = memory.as_object().into_iter().flatten();
    let fields = fields.filter_map(|(name, value)| {
        let bytes = value.as_f64()?;
        Some((name.clone(), json!({"bytes": value, "percentage": share(bytes, total)})))
    });
    Value::Object(fields.collect::<Map<_, _>>())
}

fn running(nodes: &[Value]) -> Vec<&Value> {
    nodes.iter().filter(|node| node["running"] != false).collect()
}

/// Whether a node runs in RabbitMQ's sense: not after `stop_app`.
pub(crate) fn runs_app(node: &Value) -> bool {
    node["running"] != false && !node["closed_by"].as_array().is_some_and(|all| all.contains(&json!("stop_app")))
}

fn by_node(nodes: &[&Value], value: impl Fn(&Value) -> Value) -> Value {
    let fields = nodes.iter().map(|node| (plain(&node["name"]), value(node)));
    Value::Object(fields.collect::<Map<_, _>>())
}

fn maintenance(node: &Value) -> &'static str {
    if node["being_drained"] == true { "marked for maintenance" } else { "not under maintenance" }
}

/// Those that refuse other nodes for their data.
fn parted<'a>(nodes: &[&'a Value]) -> Vec<&'a Value> {
    nodes.iter().copied().filter(|node| node["partitions"].as_array().is_some_and(|all| !all.is_empty())).collect()
}

pub(crate) fn cluster_json(overview: &Value, nodes: &[Value], flags: &Value) -> Value {
    let running = running(nodes);
    let members: Vec<&Value> = nodes.iter().filter(|node| node["cluster_part"].is_string()).collect();
    let names = |nodes: &[&Value]| nodes.iter().map(|node| node["name"].clone()).collect::<Vec<_>>();
    let listeners = listeners(overview);
    json!({
        "cluster_name": overview["cluster_name"],
        "cluster_tags": overview["cluster_tags"],
        "disk_nodes": names(&nodes.iter().collect::<Vec<_>>()),
        "running_nodes": names(&nodes.iter().filter(|node| runs_app(node)).collect::<Vec<_>>()),
        "versions": by_node(&running, |node| json!({
            "rabbitmq_name": overview["product_name"],
            "rabbitmq_version": node["rabbitmq_version"],
            "erlang_version": node["erlang_version"],
        })),
        "cpu_cores": by_node(&running, |node| node["processors"].clone()),
        "maintenance_status": by_node(&running, |node| json!(maintenance(node))),
        "alarms": running.iter().flat_map(|node| alarms(node)).collect::<Vec<_>>(),
        "partitions": by_node(&parted(&running), |node| node["partitions"].clone()),
        "listeners": by_node(&running, |node| {
            listeners.iter().filter(|listener| listener["node"] == node["name"]).cloned().collect()
        }),
        "feature_flags": flags,
        // RabbitMQ has nothing like these.
        "cluster_part": by_node(&members, |node| node["cluster_part"].clone()),
        "closed_by": by_node(&members, |node| node["closed_by"].clone()),
        "entries_behind": by_node(&members, |node| node["entries_behind"].clone()),
    })
}

pub(crate) fn cluster_text(overview: &Value, nodes: &[Value], flags: &Value) -> String {
    let running = running(nodes);
    let lines = |line: &dyn Fn(&str, &Value) -> String| -> Vec<String> {
        running.iter().map(|node| line(&plain(&node["name"]), node)).collect()
    };
    let mut page = Sections::default();
    page.begin("Basics");
    page.field("Cluster name", &overview["cluster_name"]);
    let cores: u64 = running.iter().filter_map(|node| node["processors"].as_u64()).sum();
    page.line(&format!("Total CPU cores available cluster-wide: {cores}"));
    page.begin("Cluster Tags");
    let tags = overview["cluster_tags"].as_object();
    page.list(&tags.into_iter().flatten().map(|(name, value)| format!("{name}: {}", plain(value))).collect::<Vec<_>>());
    page.begin("Disk Nodes");
    page.list(&nodes.iter().map(|node| plain(&node["name"])).collect::<Vec<_>>());
    page.begin("Running Nodes");
    let leader = nodes.iter().find(|node| node["cluster_part"] == "leader");
    page.list(&lines(&|name, node| running_line(name, node, leader)));
    page.begin("Versions");
    let product = plain(&overview["product_name"]);
    page.list(&lines(&|name, node| match erlang(&node["erlang_version"]) {
        Some(erlang) => format!("{name}: {product} {} on Erlang {erlang}", plain(&node["rabbitmq_version"])),
        None => format!("{name}: {product} {}", release(node)),
    }));
    page.begin("CPU Cores");
    page.list(&lines(&|name, node| format!("Node: {name}, available CPU cores: {}", plain(&node["processors"]))));
    page.begin("Maintenance status");
    page.list(&lines(&|name, node| format!("Node: {name}, status: {}", maintenance(node))));
    page.begin("Alarms");
    page.list(&alarm_lines(running.iter().flat_map(|node| alarms(node))));
    page.begin("Network Partitions");
    // All say the same.
    let apart =
        parted(&running).first().and_then(|node| node["partitions"].as_array()).into_iter().flatten().map(plain);
    let apart = apart.map(|name| format!("Node {name} runs with other data, and is refused: see the log"));
    let apart = apart.chain(nodes.iter().filter_map(refusal_line));
    page.list(&apart.chain(running.iter().filter_map(|node| cut_line(node))).collect::<Vec<_>>());
    page.begin("Listeners");
    for listener in listeners(overview) {
        page.line(&listener_line(&format!("Node: {}, interface", plain(&listener["node"])), &listener));
    }
    page.begin("Feature flags");
    for flag in flags.as_array().into_iter().flatten() {
        page.line(&format!("Flag: {}, state: {}", plain(&flag["name"]), plain(&flag["state"])));
    }
    page.text()
}

/// What a node runs. That of an earlier release does not tell.
fn release(node: &Value) -> String {
    let release =
        node["applications"][0]["version"].as_str().filter(|it| !it.is_empty()).unwrap_or("of an earlier release");
    match node["cluster_protocol_version"].as_u64() {
        Some(version) => format!("{release}, cluster protocol {version}"),
        None => release.to_owned(),
    }
}

/// Of a node that answers, and does not speak with the one that was asked.
fn refusal_line(node: &Value) -> Option<String> {
    let why = node["refusal"].as_str().filter(|_| node["has_other_data"] != true)?;
    Some(format!("Node {} cannot be spoken with: {}", plain(&node["name"]), plain(&why.into())))
}

/// Of a node that does not reach others although all of them run.
fn cut_line(node: &Value) -> Option<String> {
    let others: Vec<String> = node["cut_from"].as_array()?.iter().map(plain).collect();
    (!others.is_empty()).then(|| format!("Node {} cannot communicate with {}", plain(&node["name"]), others.join(", ")))
}

/// What a node has in its WAL is not among its live bytes yet.
const UNCOUNTED_MB: u64 = 32;

/// A node that runs: what it is in its cluster, what it lacks, and why it takes no clients.
fn running_line(name: &str, node: &Value, leader: Option<&Value>) -> String {
    let Some(part) = node["cluster_part"].as_str() else { return name.to_owned() };
    let mut line = format!("{name}: {part}");
    if let Some(behind @ 1..) = node["entries_behind"].as_u64() {
        let _ = write!(line, ", {behind} entries behind");
        // That number does not fall before it has all messages.
        let megabytes = |node: &Value| node["log_live_bytes"].as_u64().map(|bytes| bytes / 1_000_000);
        let both = megabytes(node).zip(leader.and_then(megabytes));
        if let Some((has, all)) = both.filter(|(has, all)| behind >= NEAR_ENTRIES && has + UNCOUNTED_MB < *all) {
            let _ = write!(line, " (has about {has} of {all} MB)");
        }
    }
    let commands: Vec<String> = node["closed_by"].as_array().into_iter().flatten().map(plain).collect();
    if !commands.is_empty() {
        let _ = write!(line, ", takes no clients ({})", commands.join(", "));
    }
    line
}

/// The version of Erlang, if there is one.
pub(crate) fn erlang(version: &Value) -> Option<&str> {
    version.as_str().filter(|version| !["", "none"].contains(version))
}

/// The effective configuration: `amqp.port = 5672` lines, with the origin where it is known.
pub(crate) fn settings_text(settings: &Value) -> String {
    let mut text = String::new();
    let entries = match settings {
        Value::Array(entries) => entries.clone(),
        Value::Object(fields) if fields.values().all(|value| !value.is_object()) => {
            fields.iter().map(|(key, value)| json!({"key": key, "value": value})).collect()
        }
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| json!({"key": key, "value": value.get("value").unwrap_or(value), "origin": value["origin"]})).collect()
        }
        other => vec![other.clone()],
    };
    for entry in entries {
        let origin = if entry["origin"].is_null() { String::new() } else { format!("  # {}", plain(&entry["origin"])) };
        let _ = writeln!(text, "{} = {}{origin}", plain(&entry["key"]), plain(&entry["value"]));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_rounded_as_in_rabbitmq() {
        let unit = Unit::default();
        assert_eq!(unit.text(50_000_000.0), "0.05 gb");
        assert_eq!(unit.text(0.0), "0.0 gb");
        assert_eq!(UNITS[1].text(50_000_000.0), "50.0 mb");
        let memory = json!({"code": 25, "plugins": 75, "strategy": "rss", "total": {"rss": 100}});
        assert_eq!(memory_lines(&memory, UNITS[4], "%"), ["plugins: 75.0 bytes (75.0%)", "code: 25.0 bytes (25.0%)"]);
    }

    #[test]
    fn a_node_that_is_far_behind_is_told_with_what_it_has() {
        let leader = json!({"log_live_bytes": 400_000_000});
        for (behind, more) in [(5, ""), (500, " (has about 120 of 400 MB)")] {
            let node = json!({"cluster_part": "voter", "entries_behind": behind, "log_live_bytes": 120_000_000});
            assert_eq!(running_line("b", &node, Some(&leader)), format!("b: voter, {behind} entries behind{more}"));
        }
    }

    #[test]
    fn a_listener_is_a_line() {
        let overview = json!({"listeners": [{"node": "a", "protocol": "http", "ip_address": "::1", "port": 15672}]});
        let line = listener_line("Interface", &listeners(&overview)[0]);
        assert_eq!(line, "Interface: [::1], port: 15672, protocol: http, purpose: HTTP API");
    }
}
