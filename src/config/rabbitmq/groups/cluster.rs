//! Nodes that are to be one broker.

use std::collections::BTreeSet;
use std::path::Path;

use super::super::super::origin::Origin;
use super::super::super::raw::{Raw, RawEntry, RawValue};
use super::super::Translator;
use super::super::conf::Line;

const BACKEND: &str = "cluster_formation.peer_discovery_backend";
const NODES: &str = "cluster_formation.classic_config.nodes";
const DNS: &str = "cluster_formation.dns.hostname";
const SIZE: &str = "cluster_formation.target_cluster_size_hint";
const INTERFACE: &str = "distribution.listener.interface";
const FIRST_POD: &str = "cluster_formation.k8s.ordinal_start";
const KUBERNETES: [&str; 3] = ["k8s", "kubernetes", "rabbit_peer_discovery_k8s"];
const BY_NAME: [&str; 2] = ["dns", "rabbit_peer_discovery_dns"];
const BY_LIST: [&str; 2] = ["classic_config", "rabbit_peer_discovery_classic_config"];
/// What Erlang's nodes know and nobody else. Here it is the nodes' secret.
const COOKIE: &str = "RABBITMQ_ERLANG_COOKIE";
/// Where it is otherwise, in the user's home.
const COOKIE_FILE: &str = ".erlang.cookie";
const PORT: &str = "RABBITMQ_DIST_PORT";
const NAME: &str = "RABBITMQ_NODENAME";
/// Where RabbitMQ's nodes listen for each other.
const USUAL_PORT: &str = "25672";
/// More are refused as `cluster.size`.
const PODS_MAX: u32 = 64;
const NO_COOKIE: &str = "nodes are joined with cluster.peers, or by this where all have the same RABBITMQ_ERLANG_COOKIE \
                         or ~/.erlang.cookie";
const ONE_HOST: &str = "nodes of one host are joined with cluster.peers, which has a port for each";
const NO_SIZE: &str = "without cluster_formation.target_cluster_size_hint the first pod knows of no other: if it loses its \
                       volume it may begin a second cluster";
const NO_NAME: &str = "nodes are found by the name in cluster_formation.dns.hostname, which is not set";
const OTHER_BACKEND: &str = "nodes are found in another way: see cluster_formation.peer_discovery_backend";
const NO_POD: &str = "pods are found where RABBITMQ_NODENAME is that of a StatefulSet's: rabbit@NAME-0.SERVICE";

pub(super) fn translate(translator: &mut Translator<'_>) {
    let (conf, environment) = (translator.conf, translator.environment);
    let variable = |name: &str| environment.iter().find(|(known, text)| known == name && !text.is_empty());
    let host = variable(NAME).and_then(|(_, name)| name.split_once('@')).map(|(_, host)| host);
    let (nodes, dns) = discovery(translator, host.unwrap_or_default());
    let Some(place) = nodes.iter().chain(&dns).next().map(|(line, _)| line.origin.clone()) else { return };
    let hosts: BTreeSet<&str> =
        nodes.iter().filter_map(|(_, node)| node.split_once('@')).map(|(_, host)| host).collect();
    let cookie = variable(COOKIE).map(|(_, cookie)| (Origin::Environment(COOKIE.to_owned()), cookie.clone()));
    let cookie = cookie.or_else(|| read_cookie(Path::new(&variable("HOME")?.1)));
    let (origin, cookie) = match cookie {
        Some(cookie) if hosts.len() == nodes.len() => cookie,
        cookie => {
            let mut lines: Vec<&Line> = nodes.iter().chain(&dns).map(|(line, _)| *line).collect();
            lines.dedup_by_key(|line| line.name());
            // Or a check of the cluster's size would pass. How many pods there are is not known.
            if nodes.len() > 1 && nodes[0].0.name() != BACKEND && conf.get(SIZE).is_none() {
                translator.set("cluster.size", place, RawValue::Plain(nodes.len().min(PODS_MAX as usize).to_string()));
            }
            let reason = if cookie.is_none() { NO_COOKIE } else { ONE_HOST };
            return lines.into_iter().for_each(|line| stays_alone(translator, line, reason));
        }
    };
    translator.set("cluster.secret", origin, RawValue::Text(cookie));
    let port = variable(PORT).map_or(USUAL_PORT, |(_, port)| port);
    translator.used.extend([COOKIE, PORT].map(str::to_owned));
    if let Some(host) = host {
        // A file made of this one says which of them it is for.
        translator.set("node.name", Origin::Environment(NAME.to_owned()), RawValue::Text(host.to_owned()));
    }
    let text = |origin: &Origin, text: String| Raw { origin: origin.clone(), value: RawValue::Text(text) };
    let entries = nodes.iter().filter_map(|(line, node)| {
        let (_, host) = node.split_once('@')?;
        let value = text(&line.origin, format!("{host}:{port}"));
        Some(RawEntry { name: host.to_owned(), origin: line.origin.clone(), value })
    });
    if !nodes.is_empty() {
        translator.set("cluster.peers", place.clone(), RawValue::Table(entries.collect()));
    }
    if let Some((line, name)) = dns {
        translator.set("cluster.dns", line.origin.clone(), RawValue::Text(name));
    }
    let interface = conf.get(INTERFACE).and_then(|line| Some((line.origin.clone(), translator.text(line)?)));
    let (origin, host) = interface.unwrap_or_else(|| (Origin::Environment(PORT.to_owned()), "::".to_owned()));
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    translator.set_list("cluster.listen", place, vec![(origin, address)]);
}

/// A line, and the name of a node or of all that it comes to.
type Named<'a> = (&'a Line, String);

/// The nodes, or the name of all: the backend chooses. Without one a list goes first, as in RabbitMQ.
fn discovery<'a>(translator: &mut Translator<'a>, host: &str) -> (Vec<Named<'a>>, Option<Named<'a>>) {
    let (conf, backend) = (translator.conf, translator.conf.get(BACKEND));
    let (mut nodes, mut dns) =
        (translator.list(NODES), conf.get(DNS).and_then(|line| Some((line, translator.text(line)?))));
    let is = |names: &[&str]| backend.filter(|line| names.contains(&line.value.as_str()));
    let mut unused = Vec::new();
    if let Some(backend) = is(&KUBERNETES) {
        unused.extend(nodes.into_iter().chain(dns.take()));
        nodes = pods(translator, backend, host);
    } else if let Some(backend) = is(&BY_NAME) {
        unused.append(&mut nodes);
        if dns.is_none() {
            stays_alone(translator, backend, NO_NAME);
        }
    } else if is(&BY_LIST).is_some() || !nodes.is_empty() {
        unused.extend(dns.take());
    }
    unused.into_iter().for_each(|(line, _)| translator.no_effect(line, OTHER_BACKEND));
    (nodes, dns)
}

/// A line that makes no cluster. Pods or hosts that are to be several would each be a broker, behind one name: they do not start.
fn stays_alone(translator: &mut Translator<'_>, line: &Line, reason: &'static str) {
    if line.name() == BACKEND && size(translator).is_some_and(|size| size > 1) {
        translator.refuse(line, reason);
    } else {
        translator.no_effect(line, reason);
    }
}

/// How many nodes there are to be. What is wrong with that is told of `cluster.size`.
fn size(translator: &mut Translator<'_>) -> Option<u32> {
    let line = translator.conf.get(SIZE)?;
    translator.text(line)?.parse().ok()
}

fn read_cookie(home: &Path) -> Option<(Origin, String)> {
    let file = home.join(COOKIE_FILE);
    let cookie = std::fs::read_to_string(&file).ok()?.trim().to_owned();
    (!cookie.is_empty()).then(|| (Origin::File { file: file.to_string_lossy().into(), line: 1 }, cookie))
}

/// The nodes of a StatefulSet, of which `host` is one: as many as the cluster is to have, or else the first one and this one.
fn pods<'a>(translator: &mut Translator<'a>, backend: &'a Line, host: &str) -> Vec<Named<'a>> {
    let (pod, domain) = host.split_at(host.find('.').unwrap_or(host.len()));
    let Some((set, own)) = pod.rsplit_once('-').and_then(|(set, own)| Some((set, own.parse::<u32>().ok()?))) else {
        stays_alone(translator, backend, NO_POD);
        return Vec::new();
    };
    let conf = translator.conf;
    // Whoever's name comes first begins the cluster, and 10 comes before 2.
    let first = match conf.get(FIRST_POD).and_then(|line| Some((line, translator.text(line)?))) {
        Some((_, text)) if text == "1" => 1,
        Some((line, text)) if text != "0" => {
            translator.unreadable(line, "expected 0 or 1");
            return Vec::new();
        }
        _ => 0,
    };
    let size = size(translator).unwrap_or_else(|| {
        translator.remark(backend, NO_SIZE);
        1
    });
    let ordinals: BTreeSet<u32> = (first..first + size.clamp(1, PODS_MAX)).chain([own]).collect();
    ordinals.into_iter().map(|ordinal| (backend, format!("rabbit@{set}-{ordinal}{domain}"))).collect()
}
