//! What an endpoint shows, part by part, and how a part is written piece by piece.

use std::sync::Arc;

use crate::model::ids::Timestamp;
use crate::model::statistics::{QueueRecord, StreamNumber};

use super::super::Management;
use super::super::answer::Failure;
use super::super::call::Query;
use super::super::memory::Memory;
use super::raft::{self, RAFT, RaftFamily};
use super::rows::{
    CHANNEL_EXCHANGE, CHANNEL_QUEUE, CHANNEL_QUEUE_EXCHANGE, CHANNELS, CONNECTION_COARSE, CONNECTIONS, ChannelRow,
    ConnectionRow, EXCHANGES, ExchangeRow, Family, QUEUE_AGE, QUEUE_COARSE, QUEUE_CONSUMERS, QUEUE_DELIVERY,
    QUEUE_EXCHANGE, QUEUE_METRICS, QueueRow,
};
use super::scrape::{Chosen, Endpoint, ExchangeItem, Scrape};
use super::text::FamilyKind::{Counter, Gauge, Histogram};
use super::text::{Number, Text};
use super::{Own, node};

/// Bytes of text after which a piece ends.
pub(super) const PIECE: usize = 64 * 1024;

const PREFIX: &str = "rabbitmq_";
const DETAILED: &str = "rabbitmq_detailed_";
const CLUSTER: &str = "rabbitmq_cluster_";

/// A family of every object of a kind, or some families of the node.
#[derive(Clone, Copy)]
enum Part {
    Prefix(&'static str),
    Node(fn(&Scrape, &mut Text)),
    /// A node that follows has these as well, and the next two.
    Own(fn(&Own, &mut Text)),
    Identity,
    Memory,
    Queues(&'static Family<QueueRow>, &'static [&'static str; 2]),
    QueueInfo,
    /// Of streams alone.
    Streams((&'static str, &'static str), StreamNumber),
    /// Of quorum queues alone.
    Raft(&'static RaftFamily),
    /// The family's name and help, and which durations.
    QueueDurations((&'static str, &'static str), fn(&QueueRecord) -> &crate::model::statistics::DurationStatistics),
    Exchanges(&'static Family<ExchangeRow>),
    ExchangeNames,
    ExchangeBindings,
    Connections(&'static Family<ConnectionRow>),
    Channels(&'static Family<ChannelRow>),
    /// With the channel's vhost.
    ChannelsInVhosts(&'static Family<ChannelRow>),
}

/// Writes what one scrape shows. Only a piece of it is ever in memory.
pub(super) struct Writer {
    pub(super) scrape: Scrape,
    parts: Vec<Part>,
    /// The part to go on with, and the object in it.
    part: usize,
    item: usize,
    text: Text,
}

const QUEUE_LABELS: &[&str; 2] = &["vhost", "queue"];
const QUEUE_OF_CHANNEL_LABELS: &[&str; 2] = &["queue_vhost", "queue"];

/// Families of `/metrics/detailed`, by name. Two kinds of them may have a family in common, which is shown once.
fn detailed(name: &str) -> Vec<Part> {
    match name {
        "connection_churn_metrics" => vec![Part::Own(node::client_churn), Part::Node(node::queue_churn)],
        "node_coarse_metrics" => vec![Part::Own(node::coarse)],
        "node_metrics" => vec![Part::Own(node::limits)],
        "node_persister_metrics" => vec![Part::Own(node::persister), Part::Node(node::message_store)],
        "auth_attempt_metrics" => vec![Part::Node(node::logins)],
        "queue_coarse_metrics" => queues(QUEUE_COARSE),
        "queue_consumer_count" => queues(QUEUE_CONSUMERS),
        "queue_metrics" => [queues(QUEUE_CONSUMERS), queues(QUEUE_METRICS)].concat(),
        "queue_delivery_metrics" => queues(QUEUE_DELIVERY),
        "queue_exchange_metrics" => queues(QUEUE_EXCHANGE),
        "channel_queue_exchange_metrics" => queues_of_channels(),
        "queue_age_metrics" => queues(QUEUE_AGE),
        "queue_duration_metrics" => durations(),
        "ra_metrics" => RAFT.iter().map(Part::Raft).collect(),
        "exchange_metrics" => EXCHANGES.iter().map(Part::Exchanges).collect(),
        "channel_metrics" => CHANNELS.iter().map(Part::Channels).collect(),
        "channel_exchange_metrics" => CHANNEL_EXCHANGE.iter().map(Part::ChannelsInVhosts).collect(),
        "channel_queue_metrics" => CHANNEL_QUEUE.iter().map(Part::ChannelsInVhosts).collect(),
        "connection_coarse_metrics" => CONNECTION_COARSE.iter().map(Part::Connections).collect(),
        "connection_metrics" => CONNECTIONS.iter().map(Part::Connections).collect(),
        "stream_consumer_metrics" => LAGS.iter().map(|(head, number)| Part::Streams(*head, *number)).collect(),
        "log_metrics" => vec![Part::Own(node::log), Part::Node(node::message_memory)],
        "flow_metrics" => vec![Part::Node(node::flow), Part::Own(node::turned_away)],
        _ => Vec::new(),
    }
}

const SEGMENTS: &[((&str, &str), StreamNumber)] = &[(("stream_segments", node::SEGMENTS), StreamNumber::Segments)];
const LAGS: &[((&str, &str), StreamNumber)] = &[(("stream_consumer_max_offset_lag", node::LAG), StreamNumber::Lag)];

const EXCHANGE_NAME: (&str, &str) = (
    "exchange_name",
    "Enumerates exchanges without any additional info. This value is cluster-wide. A cheaper alternative to `exchange_bindings`",
);
const EXCHANGE_BINDINGS: (&str, &str) =
    ("exchange_bindings", "Number of bindings for an exchange. This value is cluster-wide.");

/// Families whose queues `queue_info` describes.
const WITH_QUEUE_INFO: [&str; 3] = ["queue_coarse_metrics", "queue_consumer_count", "queue_metrics"];

/// Families of `/metrics/detailed` that are of the whole cluster.
fn of_cluster(name: &str) -> Option<Part> {
    match name {
        "vhost_status" => Some(Part::Node(node::vhosts)),
        "exchange_bindings" => Some(Part::ExchangeBindings),
        "exchange_names" => Some(Part::ExchangeNames),
        _ => None,
    }
}

fn queues(families: &'static [Family<QueueRow>]) -> Vec<Part> {
    families.iter().map(|family| Part::Queues(family, QUEUE_LABELS)).collect()
}

fn queues_of_channels() -> Vec<Part> {
    CHANNEL_QUEUE_EXCHANGE.iter().map(|family| Part::Queues(family, QUEUE_OF_CHANNEL_LABELS)).collect()
}

fn durations() -> Vec<Part> {
    vec![
        Part::QueueDurations(node::IN_QUEUE, |record| &record.in_queue),
        Part::QueueDurations(node::PROCESSING, |record| &record.processing),
    ]
}

/// Everything, once for all objects or for each.
fn everything(endpoint: Endpoint) -> Vec<Part> {
    let mut parts = vec![
        Part::Prefix(PREFIX),
        Part::Own(node::client_churn),
        Part::Node(node::queue_churn),
        Part::Own(node::coarse),
        Part::Own(node::limits),
        Part::Own(node::persister),
        Part::Node(node::message_store),
        Part::Node(node::logins),
    ];
    for families in [QUEUE_COARSE, QUEUE_CONSUMERS, QUEUE_METRICS, QUEUE_DELIVERY, QUEUE_EXCHANGE] {
        parts.extend(queues(families));
    }
    parts.extend(queues_of_channels());
    parts.extend(queues(QUEUE_AGE));
    if endpoint == Endpoint::Aggregated {
        parts.push(Part::Node(node::queue_disk));
        parts.push(Part::Node(node::exchange_confirms));
        parts.push(Part::Node(node::durations_of_all));
        parts.push(Part::Node(raft::of_all));
        parts.push(Part::Node(node::streams));
    } else {
        parts.push(Part::QueueInfo);
        parts.extend(durations());
        parts.extend(RAFT.iter().map(Part::Raft));
        parts.extend(SEGMENTS.iter().chain(LAGS).map(|(head, number)| Part::Streams(*head, *number)));
        parts.push(Part::Node(node::stream_errors));
    }
    parts.extend(EXCHANGES.iter().map(Part::Exchanges));
    parts.extend(CHANNELS.iter().map(Part::Channels));
    parts.extend(CHANNEL_EXCHANGE.iter().chain(CHANNEL_QUEUE).map(Part::ChannelsInVhosts));
    parts.extend(CONNECTION_COARSE.iter().chain(CONNECTIONS).map(Part::Connections));
    parts.extend([Part::Own(node::clients), Part::Node(node::totals), Part::Identity]);
    parts.extend(
        [node::global_publishing, node::global_consuming, node::dead_letters, node::message_sizes, node::flow]
            .map(Part::Node),
    );
    parts.extend([node::turned_away, node::alarms, node::service, node::cluster, node::log].map(Part::Own));
    parts.push(Part::Node(node::message_memory));
    parts.extend([Part::Prefix(""), Part::Own(node::process), Part::Node(super::telemetry)]);
    parts
}

/// The families that are asked for, each once.
fn families_of(query: &Query) -> Vec<Part> {
    let mut names: Vec<&str> = query.all("family").iter().map(String::as_str).collect();
    let mut known = std::collections::BTreeSet::new();
    names.retain(|name| known.insert(*name));
    if known.contains("queue_metrics") {
        names.retain(|name| *name != "queue_consumer_count");
    }
    let mut parts = vec![Part::Prefix(DETAILED)];
    parts.extend(names.iter().flat_map(|name| detailed(name)));
    if names.iter().any(|name| WITH_QUEUE_INFO.contains(name)) {
        parts.push(Part::QueueInfo);
    }
    parts.push(Part::Prefix(CLUSTER));
    parts.extend(names.iter().filter_map(|name| of_cluster(name)));
    parts.extend([Part::Prefix(PREFIX), Part::Identity]);
    parts.extend([Part::Prefix(""), Part::Node(super::telemetry)]);
    parts
}

fn parts_of(endpoint: Endpoint, query: &Query) -> Vec<Part> {
    match endpoint {
        Endpoint::Aggregated | Endpoint::PerObject => everything(endpoint),
        Endpoint::Detailed => families_of(query),
        Endpoint::MemoryBreakdown => {
            vec![Part::Prefix(PREFIX), Part::Memory, Part::Identity, Part::Prefix(""), Part::Node(super::telemetry)]
        }
    }
}

/// All that a node shows which follows.
pub(super) fn without_broker(own: &Own, endpoint: Endpoint, query: &Query) -> String {
    let mut text = Text::default();
    for part in parts_of(endpoint, query) {
        write_own(part, (own, endpoint), || Memory::of_another(&own.facts), &mut text);
    }
    String::from_utf8_lossy(&text.bytes).into_owned()
}

/// Writes a part if it takes no broker.
fn write_own(part: Part, (own, endpoint): (&Own, Endpoint), memory: impl FnOnce() -> Memory, text: &mut Text) {
    match part {
        Part::Prefix(prefix) => text.set_prefix(prefix),
        Part::Own(write) => write(own, text),
        Part::Identity => node::identity(own, endpoint, text),
        Part::Memory => node::memory(&memory(), text),
        Part::Node(_)
        | Part::Queues(..)
        | Part::QueueInfo
        | Part::Streams(..)
        | Part::Raft(_)
        | Part::QueueDurations(..)
        | Part::Exchanges(_)
        | Part::ExchangeNames
        | Part::ExchangeBindings
        | Part::Connections(_)
        | Part::Channels(_)
        | Part::ChannelsInVhosts(_) => {}
    }
}

impl Writer {
    /// Notes what there is to be told.
    pub(super) fn new(management: &Arc<Management>, endpoint: Endpoint, query: &Query) -> Result<Self, Failure> {
        let parts = parts_of(endpoint, query);
        let chosen = if endpoint == Endpoint::Detailed { Chosen::read(query)? } else { Chosen::all() };
        let mut scrape = Scrape::new(management, endpoint);
        if endpoint != Endpoint::Aggregated {
            let any = |wanted: fn(&Part) -> bool| parts.iter().any(wanted);
            if any(|part| {
                matches!(
                    part,
                    Part::Queues(..) | Part::QueueInfo | Part::Raft(_) | Part::Streams(..) | Part::QueueDurations(..)
                )
            }) {
                scrape.list_queues(&chosen)?;
            }
            if any(|part| matches!(part, Part::Exchanges(_) | Part::ExchangeNames | Part::ExchangeBindings)) {
                scrape.list_exchanges(&chosen);
            }
            if any(|part| matches!(part, Part::ExchangeBindings)) {
                scrape.count_bindings();
            }
            if any(|part| matches!(part, Part::Connections(_) | Part::Channels(_) | Part::ChannelsInVhosts(_))) {
                scrape.list_connections(&chosen);
            }
        }
        Ok(Self { scrape, parts, part: 0, item: 0, text: Text::default() })
    }

    /// The next piece of text; none at the end.
    pub(super) fn next(&mut self) -> Option<Vec<u8>> {
        while self.text.bytes.len() < PIECE {
            let Some(part) = self.parts.get(self.part) else { break };
            let next = write(*part, &self.scrape, self.item, &mut self.text);
            self.part += usize::from(next.is_none());
            self.item = next.unwrap_or(0);
        }
        if self.text.bytes.is_empty() {
            return None;
        }
        Some(std::mem::replace(&mut self.text.bytes, Vec::with_capacity(PIECE + PIECE / 8)))
    }
}

/// One line a queue, for what does not change.
fn write_queue_info(scrape: &Scrape, from: usize, text: &mut Text) -> Option<usize> {
    let help = "A metric with a constant '1' value and labels that provide some queue details";
    each((("queue_info", help), Gauge), &scrape.queues, from, text, |text, queue| {
        let name = [("vhost", queue.vhost.as_str()), ("queue", queue.name.as_str())];
        let kind = ("queue_type", queue.queue_type().module_name());
        text.sample(&[name[0], name[1], kind, ("membership", "leader")], 1);
    })
}

/// One line a stream.
fn write_streams(
    head: (&'static str, &'static str),
    number: StreamNumber,
    scrape: &Scrape,
    from: usize,
    text: &mut Text,
) -> Option<usize> {
    let kind = if number == StreamNumber::Segments { Counter } else { Gauge };
    each((head, kind), &scrape.queues, from, text, |text, queue| {
        if let Some(stream) = queue.statistics.stream.get() {
            let labels = [("vhost", queue.vhost.as_str()), ("queue", queue.name.as_str())];
            text.sample(&labels, stream.get(number));
        }
    })
}

/// Writes a part from the object at this place on. Where to go on, unless it is done.
fn write(part: Part, scrape: &Scrape, from: usize, text: &mut Text) -> Option<usize> {
    match part {
        Part::Prefix(_) | Part::Own(_) | Part::Identity | Part::Memory => {
            write_own(part, (&scrape.own, scrape.endpoint), || Memory::of(&scrape.management), text);
        }
        Part::Node(write) => write(scrape, text),
        Part::Queues(family, [vhost, name]) => {
            let family = Of { family, summed: scrape.sums.queues };
            return family.write(scrape, &scrape.queues, from, text, |text, queue, value| {
                let (numbers, now_ms) = (&queue.statistics.numbers, scrape.own.now_ms);
                let capacity = numbers.consumer_capacity(Timestamp(now_ms)).unwrap_or_default();
                let row = QueueRow { numbers: numbers.snapshot(), capacity, now_ms };
                if let Some(number) = value(&row) {
                    text.sample(&[(vhost, queue.vhost.as_str()), (name, queue.name.as_str())], number);
                }
            });
        }
        Part::QueueInfo => return write_queue_info(scrape, from, text),
        Part::Raft(family) => {
            let head = ((family.name, family.help), family.kind);
            return each(head, &scrape.queues, from, text, |text, queue| family.write(scrape, text, queue));
        }
        Part::Streams(head, number) => return write_streams(head, number, scrape, from, text),
        Part::QueueDurations(head, durations) => {
            return each((head, Histogram), &scrape.queues, from, text, |text, queue| {
                let durations = durations(&queue.statistics).get();
                // Most queues of a broker with many have never delivered anything.
                if durations.counts.iter().any(|count| *count > 0) {
                    let labels = [("vhost", queue.vhost.as_str()), ("queue", queue.name.as_str())];
                    node::duration(text, &labels, &durations);
                }
            });
        }
        Part::Exchanges(family) => {
            let family = Of { family, summed: scrape.sums.exchanges };
            return family.write(scrape, &scrape.exchanges, from, text, |text, exchange, value| {
                if let Some(number) = value(&ExchangeRow(exchange.statistics.snapshot())) {
                    text.sample(&[("vhost", exchange.vhost.as_str()), ("exchange", exchange.name.as_str())], number);
                }
            });
        }
        Part::ExchangeNames => {
            return each((EXCHANGE_NAME, Gauge), &scrape.exchanges, from, text, |text, it| describe(text, it, 1));
        }
        Part::ExchangeBindings => {
            let head = (EXCHANGE_BINDINGS, Gauge);
            return each(head, &scrape.exchanges, from, text, |text, it| describe(text, it, it.bindings));
        }
        Part::Connections(family) => {
            let family = Of { family, summed: scrape.sums.connections };
            return family.write(scrape, &scrape.connections, from, text, |text, connection, value| {
                let traffic = connection.record.traffic.snapshot();
                let row = ConnectionRow { traffic, channels: connection.record.channel_count() as u64 };
                if let Some(number) = value(&row) {
                    text.sample(&[("channel", &connection.name)], number);
                }
            });
        }
        Part::Channels(family) | Part::ChannelsInVhosts(family) => {
            let shown = if matches!(part, Part::Channels(_)) { 1 } else { 2 };
            let family = Of { family, summed: scrape.sums.channels };
            return family.write(scrape, &scrape.channels, from, text, |text, channel, value| {
                if let Some(number) = value(&ChannelRow(channel.record.statistics.snapshot())) {
                    let labels = [("channel", channel.name.as_str()), ("vhost", channel.vhost.as_str())];
                    text.sample(&labels[..shown], number);
                }
            });
        }
    }
    None
}

/// An exchange that somebody declared or could have.
fn describe(text: &mut Text, exchange: &ExchangeItem, number: u64) {
    if exchange.name.as_str().is_empty() || exchange.internal {
        return;
    }
    let name = [("vhost", exchange.vhost.as_str()), ("exchange", exchange.name.as_str())];
    text.sample(&[name[0], name[1], ("type", exchange.kind.name())], number);
}

/// A family and the numbers of all its objects together.
struct Of<R: 'static> {
    family: &'static Family<R>,
    summed: R,
}

impl<R> Of<R> {
    /// One sample for all objects or one for each, from the one at this place on.
    fn write<T>(
        &self,
        scrape: &Scrape,
        items: &[T],
        from: usize,
        text: &mut Text,
        mut write: impl FnMut(&mut Text, &T, fn(&R) -> Option<Number>),
    ) -> Option<usize> {
        let Family { name, kind, help, value } = self.family;
        if scrape.endpoint != Endpoint::Aggregated {
            return each(((name, help), *kind), items, from, text, |text, item| write(text, item, *value));
        }
        text.family(name, *kind, help);
        if let Some(number) = value(&self.summed) {
            text.sample(&[], number);
        }
        None
    }
}

/// Writes the objects from this place on until the piece is full. Where to go on.
fn each<T>(
    ((name, help), kind): ((&str, &str), super::text::FamilyKind),
    items: &[T],
    from: usize,
    text: &mut Text,
    mut write: impl FnMut(&mut Text, &T),
) -> Option<usize> {
    if from == 0 {
        text.family(name, kind, help);
    }
    for (at, item) in items.iter().enumerate().skip(from) {
        if text.bytes.len() >= PIECE && at > 0 {
            return Some(at);
        }
        write(text, item);
    }
    None
}
