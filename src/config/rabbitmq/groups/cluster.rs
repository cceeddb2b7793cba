//! Nodes that are to be one broker.

use std::collections::BTreeSet;

use super::super::super::origin::Origin;
use super::super::super::raw::{Raw, RawEntry, RawValue};
use super::super::Translator;

const NODES: &str = "cluster_formation.classic_config.nodes";
const DNS: &str = "cluster_formation.dns.hostname";
/// What Erlang's nodes know and nobody else. Here it is the nodes' secret.
const COOKIE: &str = "RABBITMQ_ERLANG_COOKIE";
const PORT: &str = "RABBITMQ_DIST_PORT";
const NAME: &str = "RABBITMQ_NODENAME";
/// Where RabbitMQ's nodes listen for each other.
const USUAL_PORT: &str = "25672";
const NO_COOKIE: &str =
    "nodes are joined with cluster.peers, or by this where all have the same RABBITMQ_ERLANG_COOKIE";
const ONE_HOST: &str = "nodes of one host are joined with cluster.peers, which has a port for each";

pub(super) fn translate(translator: &mut Translator<'_>) {
    let nodes = translator.list(NODES);
    let conf = translator.conf;
    let dns = conf.get(DNS).and_then(|line| Some((line, translator.text(line)?)));
    let Some(place) = nodes.iter().chain(&dns).next().map(|(line, _)| line.origin.clone()) else { return };
    let environment = translator.environment;
    let variable = |name: &str| environment.iter().find(|(known, text)| known == name && !text.is_empty());
    let hosts: BTreeSet<&str> =
        nodes.iter().filter_map(|(_, node)| node.split_once('@')).map(|(_, host)| host).collect();
    let reason = match variable(COOKIE) {
        None => Some(NO_COOKIE),
        Some(_) if hosts.len() < nodes.len() => Some(ONE_HOST),
        Some(_) => None,
    };
    if let Some(reason) = reason {
        return nodes.iter().chain(&dns).for_each(|(line, _)| translator.no_effect(line, reason));
    }
    let port = variable(PORT).map_or(USUAL_PORT, |(_, port)| port);
    translator.used.extend([COOKIE, PORT].map(str::to_owned));
    if let Some((_, host)) = variable(NAME).and_then(|(_, name)| name.split_once('@')) {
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
    translator.set_list(
        "cluster.listen",
        place,
        vec![(Origin::Environment(PORT.to_owned()), format!("0.0.0.0:{port}"))],
    );
    if let Some((_, cookie)) = variable(COOKIE) {
        translator.set("cluster.secret", Origin::Environment(COOKIE.to_owned()), RawValue::Text(cookie.clone()));
    }
}
