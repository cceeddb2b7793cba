//! The families of the node as a whole.

use crate::model::durations::{DURATION_BOUNDS_MS, Durations};
use crate::model::entity::QueueType;
use crate::model::statistics::{
    COMMIT_BOUNDS_MICROS, ChannelNumber, ChurnNumber, ExchangeNumber, QueueNumber, StreamNumber, StreamTotal,
};

use super::super::memory::Memory;
use super::super::node::{ClusterNode, NodeFacts, Part};
use super::Own;
use super::scrape::{Endpoint, Scrape};
use super::text::FamilyKind::{Counter, Gauge, Histogram, Untyped};
use super::text::Text;

const PROTOCOL: (&str, &str) = ("protocol", "amqp091");
const STREAM: (&str, &str) = ("protocol", "stream");
const STREAM_TYPE: (&str, &str) = ("queue_type", "rabbit_stream_queue");
const QUORUM_TYPE: (&str, &str) = ("queue_type", "rabbit_quorum_queue");
const QUEUE_TYPES: [(QueueType, (&str, &str)); 3] = [
    (QueueType::Classic, ("queue_type", "rabbit_classic_queue")),
    (QueueType::Quorum, QUORUM_TYPE),
    (QueueType::Stream, STREAM_TYPE),
];
/// Bounds of the classes of publishes by size, in bytes.
const SIZE_BOUNDS: [u64; 8] = [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000];

/// Kinds of memory: their names here and in the API, and what they are. Those that this broker has none of are left out.
const MEMORY: [(&str, &str, &str); 12] = [
    ("code_module", "code", "Code module memory footprint"),
    ("client_connection_reader", "connection_readers", "Client connection reader processes footprint"),
    ("client_connection_writer", "connection_writers", "Client connection writer processes footprint"),
    ("client_connection_channel", "connection_channels", "Client connection channel processes footprint"),
    ("client_connection_other", "connection_other", "Client connection other processes footprint"),
    ("classic_queue_erlang_process", "queue_procs", "Classic queue processes footprint"),
    ("modern_metadata_store", "metadata_store", "Modern metadata store footprint"),
    ("other_erlang_process", "other_proc", "Other processes footprint"),
    ("management_stats_db", "mgmt_db", "Management stats database footprint"),
    ("binary_heap", "binary", "Binary heap size"),
    ("message_index", "msg_index", "Message index footprint"),
    ("runtime_allocated_unused", "allocated_unused", "Runtime allocated but unused blocks size"),
];

/// Who this is: every query of a dashboard joins with these.
pub(super) fn identity(own: &Own, endpoint: Endpoint, text: &mut Text) {
    let version = own.version.as_str();
    let own_version = env!("CARGO_PKG_VERSION");
    text.family("build_info", Untyped, "RabbitMQ & Erlang/OTP version info");
    let labels = [
        ("rabbitmq_version", version),
        ("prometheus_plugin_version", version),
        ("prometheus_client_version", own_version),
        ("erlang_version", "none"),
        ("product_name", "Warren"),
        ("product_version", own_version),
    ];
    text.sample(&labels, 1);
    text.family("identity_info", Untyped, "RabbitMQ node & cluster identity info");
    let labels = [
        ("rabbitmq_node", own.node_name.as_str()),
        ("rabbitmq_cluster", &own.cluster_names.0),
        ("rabbitmq_cluster_permanent_id", &own.cluster_names.1),
        ("rabbitmq_endpoint", endpoint.name()),
    ];
    text.sample(&labels, 1);
}

pub(super) fn client_churn(Own { facts: NodeFacts { clients, .. }, .. }: &Own, text: &mut Text) {
    for (name, what, count) in [
        ("connections_opened_total", "connections opened", clients.connections_opened),
        ("connections_closed_total", "connections closed or terminated", clients.connections_closed),
        ("channels_opened_total", "channels opened", clients.channels_opened),
        ("channels_closed_total", "channels closed", clients.channels_closed),
    ] {
        text.single(name, Counter, &format!("Total number of {what}"), count);
    }
}

pub(super) fn queue_churn(scrape: &Scrape, text: &mut Text) {
    let churn = &scrape.management.broker.registry.churn;
    for (name, what, number) in [
        ("queues_declared_total", "queues declared", ChurnNumber::QueuesDeclared),
        ("queues_created_total", "queues created", ChurnNumber::QueuesCreated),
        ("queues_deleted_total", "queues deleted", ChurnNumber::QueuesDeleted),
    ] {
        text.single(name, Counter, &format!("Total number of {what}"), churn.get(number));
    }
}

pub(super) fn coarse(Own { facts, .. }: &Own, text: &mut Text) {
    text.single("process_open_fds", Gauge, "Open file descriptors", facts.open_files);
    text.single("process_resident_memory_bytes", Gauge, "Memory used in bytes", facts.memory_used);
    text.single("disk_space_available_bytes", Gauge, "Disk space available in bytes", facts.disk_free);
}

pub(super) fn limits(Own { facts, .. }: &Own, text: &mut Text) {
    text.single("process_max_fds", Gauge, "Open file descriptors limit", facts.open_files_max);
    text.single("resident_memory_limit_bytes", Gauge, "Memory high watermark in bytes", facts.memory_limit);
    let help = "Free disk space low watermark in bytes";
    text.single("disk_space_available_limit_bytes", Gauge, help, facts.disk_limit);
    text.single("erlang_uptime_seconds", Gauge, "Node uptime", facts.uptime_ms as f64 / 1000.0);
}

pub(super) fn persister(Own { facts: NodeFacts { log, .. }, .. }: &Own, text: &mut Text) {
    text.single("io_write_ops_total", Counter, "Total number of I/O write operations", log.commits);
    text.single("io_write_bytes_total", Counter, "Total number of I/O bytes written", log.written_bytes);
    text.single("io_sync_ops_total", Counter, "Total number of I/O sync operations", log.commits);
    text.single("io_sync_time_seconds_total", Counter, "Total I/O sync time", log.commit_micros as f64 / 1e6);
}

pub(super) fn message_store(scrape: &Scrape, text: &mut Text) {
    let (reads, writes) = scrape.management.broker.log_operations();
    text.single("msg_store_read_total", Counter, "Total number of Message Store read operations", reads);
    text.single("msg_store_write_total", Counter, "Total number of Message Store write operations", writes);
}

/// Records that queues read from and wrote to the log are counted together.
pub(super) fn queue_disk(scrape: &Scrape, text: &mut Text) {
    let (reads, writes) = scrape.management.broker.log_operations();
    let help = "Total number of times queue read messages from disk";
    text.single("queue_disk_reads_total", Counter, help, reads);
    let help = "Total number of times queue wrote messages to disk";
    text.single("queue_disk_writes_total", Counter, help, writes);
}

/// Confirms are counted by channels, and not for each exchange.
pub(super) fn exchange_confirms(scrape: &Scrape, text: &mut Text) {
    let confirmed = scrape.sums.channels.0[ChannelNumber::Confirmed as usize];
    let help = "Total number of messages published into an exchange and confirmed";
    text.single("exchange_messages_confirmed_total", Counter, help, confirmed);
}

/// Logins by protocol.
pub(super) fn logins(scrape: &Scrape, text: &mut Text) {
    let counted = scrape.management.broker.login_attempts.totals();
    // Both are there from the start.
    let of = |protocol: &str| {
        let totals = counted.iter().find(|totals| totals.protocol == protocol);
        totals.map_or((0, 0), |totals| (totals.succeeded, totals.failed))
    };
    let protocols = [("amqp091", of("amqp091")), ("http", of("http"))];
    let mut put = |name: &str, help: &str, value: fn((u64, u64)) -> u64| {
        text.family(name, Counter, &format!("Total number of {help}"));
        for (protocol, counts) in protocols {
            text.sample(&[("protocol", protocol)], value(counts));
        }
    };
    put("auth_attempts_total", "authentication attempts", |(succeeded, failed)| succeeded + failed);
    put("auth_attempts_succeeded_total", "successful authentication attempts", |(succeeded, _)| succeeded);
    put("auth_attempts_failed_total", "failed authentication attempts", |(_, failed)| failed);
}

pub(super) fn clients(own: &Own, text: &mut Text) {
    text.single("connections", Gauge, "Connections currently open", own.facts.clients.connections());
    text.single("channels", Gauge, "Channels currently open", own.facts.clients.channels());
}

pub(super) fn totals(scrape: &Scrape, text: &mut Text) {
    let sums = &scrape.sums;
    let consumers = sums.queues.get(QueueNumber::Consumers);
    text.single("consumers", Gauge, "Consumers currently connected", consumers);
    text.single("queues", Gauge, "Queues available", sums.queue_count);
}

/// `rabbitmq_global_*` of publishers.
pub(super) fn global_publishing(scrape: &Scrape, text: &mut Text) {
    let sums = &scrape.sums;
    let channels = |number: ChannelNumber| sums.channels.0[number as usize];
    let streams = &scrape.management.broker.registry.stream_totals;
    let mut put = |name: &str, help: &str, value: u64| {
        let of_streams = match name {
            "global_messages_confirmed_total" => streams.get(StreamTotal::Confirmed),
            // All of them are confirmed.
            "global_messages_received_confirm_total" | "global_messages_received_total" => {
                streams.get(StreamTotal::Received)
            }
            // Nothing of it goes through exchanges.
            _ => 0,
        };
        text.family(name, Counter, &format!("Total number of messages {help}"));
        text.sample(&[PROTOCOL], value);
        text.sample(&[STREAM], of_streams);
    };
    put("global_messages_confirmed_total", "confirmed to publishers", channels(ChannelNumber::Confirmed));
    let help = "received from publishers expecting confirmations";
    put("global_messages_received_confirm_total", help, channels(ChannelNumber::PublishedConfirm));
    put("global_messages_received_total", "received from publishers", channels(ChannelNumber::Published));
    let routed = sums.exchanges.0[ExchangeNumber::PublishOut as usize];
    put("global_messages_routed_total", "routed to queues or streams", routed);
    let help = "published as non-mandatory into an exchange and dropped as unroutable";
    put("global_messages_unroutable_dropped_total", help, channels(ChannelNumber::DroppedUnroutable));
    let help = "published as mandatory into an exchange and returned to the publisher as unroutable";
    put("global_messages_unroutable_returned_total", help, channels(ChannelNumber::ReturnedUnroutable));
    text.family("global_publishers", Gauge, "Current number of publishers");
    text.sample(&[PROTOCOL], sums.publishers);
    text.sample(&[STREAM], sums.stream_publishers);
    text.family("global_consumers", Gauge, "Current number of consumers");
    text.sample(&[PROTOCOL], channels(ChannelNumber::Consumers));
    text.sample(&[STREAM], sums.stream_readers);
}

/// `rabbitmq_stream_*` of all streams, and what went wrong with clients of their protocol.
pub(super) fn streams(scrape: &Scrape, text: &mut Text) {
    let streams = || {
        let vhosts = scrape.topology.vhosts();
        let queues = vhosts.into_iter().flat_map(|(_, vhost)| vhost.queues.values());
        queues.filter_map(|queue| queue.statistics.stream.get())
    };
    let segments = streams().map(|stream| stream.get(StreamNumber::Segments)).sum::<u64>();
    text.single("stream_segments", Counter, SEGMENTS, segments);
    let lag = streams().map(|stream| stream.get(StreamNumber::Lag)).max().unwrap_or(0);
    text.single("stream_consumer_max_offset_lag", Gauge, LAG, lag);
    let by_replicas = scrape.management.broker.registry.stream_totals.get(StreamTotal::DeliveredByReplicas);
    let help = "Total number of messages that nodes which follow have delivered from their own replicas";
    text.single("stream_replica_messages_delivered_total", Counter, help, by_replicas);
    stream_errors(scrape, text);
}

pub(super) const SEGMENTS: &str = "Total number of stream segment files";
pub(super) const LAG: &str = "Current maximum of offset lag of consumers";

/// Commands of the stream protocol that failed.
pub(super) fn stream_errors(scrape: &Scrape, text: &mut Text) {
    use StreamTotal as Total;
    let totals = &scrape.management.broker.registry.stream_totals;
    for (name, number) in [
        ("access_refused", Total::AccessRefused),
        ("authentication_failure", Total::AuthenticationFailure),
        ("frame_too_large", Total::FrameTooLarge),
        ("precondition_failed", Total::PreconditionFailed),
        ("publisher_does_not_exist", Total::PublisherDoesNotExist),
        ("sasl_mechanism_not_supported", Total::SaslMechanismNotSupported),
        ("stream_already_exists", Total::StreamAlreadyExists),
        ("stream_does_not_exist", Total::StreamDoesNotExist),
        ("stream_not_available", Total::StreamNotAvailable),
        ("subscription_id_already_exists", Total::SubscriptionIdAlreadyExists),
        ("subscription_id_does_not_exist", Total::SubscriptionIdDoesNotExist),
        ("unknown_frame", Total::UnknownFrame),
        ("vhost_access_failure", Total::VhostAccessFailure),
    ] {
        let help = format!("Total number of commands failed with {}", name.replace('_', " "));
        text.family(&format!("global_stream_error_{name}_total"), Counter, &help);
        text.sample(&[STREAM], totals.get(number));
    }
}

/// `rabbitmq_global_*` of consumers.
pub(super) fn global_consuming(scrape: &Scrape, text: &mut Text) {
    use QueueNumber::{Acked, Delivered, DeliveredAutoAck, DeliveredSingly, GetEmpty, Got, GotAutoAck, Redelivered};
    let streams = &scrape.management.broker.registry.stream_totals;
    for (name, help, numbers) in [
        ("acknowledged_total", "messages acknowledged by consumers", &[Acked][..]),
        (
            "delivered_consume_auto_ack_total",
            "messages delivered to consumers using basic.consume with automatic acknowledgment",
            &[DeliveredAutoAck],
        ),
        (
            "delivered_consume_manual_ack_total",
            "messages delivered to consumers using basic.consume with manual acknowledgment",
            &[Delivered],
        ),
        (
            "delivered_get_auto_ack_total",
            "messages delivered to consumers using basic.get with automatic acknowledgment",
            &[GotAutoAck],
        ),
        (
            "delivered_get_manual_ack_total",
            "messages delivered to consumers using basic.get with manual acknowledgment",
            &[Got],
        ),
        ("delivered_total", "messages delivered to consumers", &[Delivered, DeliveredAutoAck, Got, GotAutoAck]),
        ("get_empty_total", "times basic.get operations fetched no message", &[GetEmpty]),
        ("redelivered_total", "messages redelivered to consumers", &[Redelivered]),
    ] {
        text.family(&format!("global_messages_{name}"), Counter, &format!("Total number of {help}"));
        for (kind, label) in QUEUE_TYPES {
            let counted = numbers.iter().map(|number| match (kind, *number) {
                (QueueType::Stream, Delivered) => scrape.sums.of_queues.counter(kind, DeliveredSingly),
                (_, number) => scrape.sums.of_queues.counter(kind, number),
            });
            text.sample(&[PROTOCOL, label], counted.sum::<u64>());
        }
        let of_streams = if name == "delivered_total" { streams.get(StreamTotal::Delivered) } else { 0 };
        text.sample(&[STREAM, STREAM_TYPE], of_streams);
    }
}

/// Why messages left, whether or not as dead letters: the strategy tells which.
pub(super) fn dead_letters(scrape: &Scrape, text: &mut Text) {
    use QueueNumber::{DroppedDeadLettered, DroppedDiscarded, ExpiredDeadLettered, ExpiredDiscarded};
    use QueueNumber::{LettersArrived, PoisonDeadLettered, PoisonDiscarded, RejectedDeadLettered, RejectedDiscarded};
    let (both, quorum) = (&QUEUE_TYPES[..2], &QUEUE_TYPES[1..2]);
    for (name, kinds, help, dead_lettered, discarded) in [
        ("expired", both, "message TTL exceeded", ExpiredDeadLettered, ExpiredDiscarded),
        ("maxlen", both, "overflow drop-head or reject-publish-dlx", DroppedDeadLettered, DroppedDiscarded),
        ("delivery_limit", quorum, "delivery-limit exceeded", PoisonDeadLettered, PoisonDiscarded),
        ("rejected", both, "basic.reject or basic.nack", RejectedDeadLettered, RejectedDiscarded),
    ] {
        let help = format!("Total number of messages dead-lettered due to {help}");
        text.family(&format!("global_messages_dead_lettered_{name}_total"), Counter, &help);
        for &(kind, label) in kinds {
            let queues = |number| scrape.sums.of_queues.counter(kind, number);
            text.sample(&[label, ("dead_letter_strategy", "at_most_once")], queues(dead_lettered));
            text.sample(&[label, ("dead_letter_strategy", "disabled")], queues(discarded));
        }
    }
    let help = "Total number of messages dead-lettered and confirmed by target queues";
    text.family("global_messages_dead_lettered_confirmed_total", Counter, help);
    text.sample(&[QUORUM_TYPE, ("dead_letter_strategy", "at_least_once")], scrape.sums.queues.get(LettersArrived));
}

pub(super) fn message_sizes(scrape: &Scrape, text: &mut Text) {
    let numbers = &scrape.sums.channels.0;
    let counts = &numbers[ChannelNumber::Size100 as usize..=ChannelNumber::SizeMore as usize];
    text.family("message_size_bytes", Histogram, "Size of messages received from publishers");
    text.histogram(&[PROTOCOL], SIZE_BOUNDS, counts, numbers[ChannelNumber::SizeSum as usize]);
}

pub(super) fn alarms(Own { facts, nodes, .. }: &Own, text: &mut Text) {
    let help = "is 1 if free disk space watermark alarm is in effect";
    text.single("alarms_free_disk_space_watermark", Untyped, help, facts.disk_alarm);
    let help = "is 1 if VM memory watermark alarm is in effect";
    text.single("alarms_memory_used_watermark", Untyped, help, facts.memory_alarm);
    let help = "Number of peers in the cluster the current node cannot reach.";
    let away = nodes.iter().filter(|node| !node.is_running && node.part != Part::Outside).count();
    text.single("unreachable_cluster_peers_count", Gauge, help, away as u64);
}

pub(super) fn service(Own { service, nodes, node_name, .. }: &Own, text: &mut Text) {
    let help =
        "0 while this node takes no clients: after drain, stop_app or suspend_listeners, and outside its cluster";
    let is_outside = nodes.iter().any(|node| node.name == *node_name && node.part == Part::Outside);
    text.single("node_in_service", Gauge, help, !service.is_closed() && !is_outside);
}

/// The nodes of the cluster as this one sees them; nothing of a node that is alone.
pub(super) fn cluster(Own { nodes, facts, .. }: &Own, text: &mut Text) {
    if nodes.is_empty() {
        return;
    }
    let help =
        "Nodes that run with data which do not go with those of this one: they may serve clients as a second broker";
    let apart = nodes.iter().filter(|node| node.has_other_data).count();
    text.single("cluster_peers_with_other_data_count", Gauge, help, apart as u64);
    let help =
        "For how long this node has led and confirmed nothing, since it waits for its own disk or those of most voters";
    text.single("cluster_commit_wait_seconds", Gauge, help, facts.commit_wait_ms as f64 / 1000.0);
    // One that was forgotten is still known by cluster.peers, and would be reported as away for ever.
    let has_members = nodes.iter().any(|node| node.part != Part::Outside);
    let is_led = ClusterNode::is_any_leading(nodes);
    let nodes = nodes.iter().filter(|node| node.is_running || node.part != Part::Outside || !has_members);
    text.family("cluster_node_running", Gauge, "Whether anything is heard of a node of the cluster");
    for node in nodes.clone() {
        text.sample(&[("node", &node.name), ("part", node.part.name())], node.is_running);
    }
    text.family("cluster_node_entries_behind", Gauge, "Entries of the common log that a node lacks");
    for node in nodes.filter(|_| is_led) {
        text.sample(&[("node", &node.name)], node.behind);
    }
}

/// What keeps publishers from publishing.
pub(super) fn flow(scrape: &Scrape, text: &mut Text) {
    text.family("alarm_in_effect", Gauge, "Whether this keeps publishers blocked");
    for (cause, holds) in &scrape.own.facts.alarm_causes {
        text.sample(&[("cause", cause)], *holds);
    }
    text.family("connections_by_state", Gauge, "Open connections by what they do; blocked ones wait for alarms to end");
    for (state, count) in &scrape.sums.states {
        text.sample(&[("state", state)], *count);
    }
    let help = "Open connections that are not read from until queues have taken what was published";
    text.single("connections_without_credit", Gauge, help, scrape.sums.without_credit);
}

pub(super) fn turned_away(own: &Own, text: &mut Text) {
    let help = "Connections that found no place at a listener, or one for a short while only";
    text.family("connections_turned_away_total", Counter, help);
    for (listener, count) in &own.facts.turned_away {
        text.sample(&[("listener", listener)], *count);
    }
}

pub(super) fn message_memory(scrape: &Scrape, text: &mut Text) {
    let help = "Bytes of memory that the messages in all queues take, roughly";
    text.single("message_memory_bytes", Gauge, help, scrape.management.broker.held());
    let broker = &scrape.management.broker;
    let help = "Bytes of memory that are counted for queues, exchanges and bindings";
    text.single("definitions_memory_bytes", Gauge, help, broker.topology().memory);
    let help = "Bytes above which no more of them are made";
    text.single("definitions_memory_limit_bytes", Gauge, help, broker.limits().definition_bytes);
}

/// The log and what it takes.
pub(super) fn log(Own { facts, .. }: &Own, text: &mut Text) {
    let help = "Time that it took to write what was submitted to the log, and to sync it if it is to be";
    text.family("log_commit_seconds", Histogram, help);
    let (log, bounds) = (&facts.log, COMMIT_BOUNDS_MICROS.map(|micros| micros as f64 / 1e6));
    text.histogram(&[], bounds, &log.commits_within, log.commit_micros as f64 / 1e6);
    text.single("log_wal_bytes", Gauge, "Bytes of the log's WAL files", log.wal_bytes);
    text.single("log_segment_bytes", Gauge, "Bytes of the log's segment files", log.segment_bytes);
    text.single("log_live_bytes", Gauge, "Bytes of entries in segment files that are in use", log.live_bytes);
    text.single("log_scrubs_total", Counter, "Times that the whole log was read and checked", facts.scrub.rounds);
    text.single("log_scrub_damage_total", Counter, "Places of damage that were found by that", facts.scrub.damaged);
    let help = "Files in which a reader, a scrub or maintenance has met damage, whatever came of it";
    text.single("log_damaged_files_total", Counter, help, facts.scrub.damaged_files);
    let help = "Times that the node has given up its data, to get those of the others";
    text.single("log_repairs_total", Counter, help, facts.scrub.repairs);
    let help = "Entries of other nodes that were written in the place of damaged ones";
    text.single("log_repaired_entries_total", Counter, help, facts.scrub.repaired_entries);
    let help = "Damaged entries that were given up, as no other node had them either";
    text.single("log_lost_entries_total", Counter, help, facts.scrub.lost_entries);
}

/// Of all queues together, those that are gone included.
pub(super) fn durations_of_all(scrape: &Scrape, text: &mut Text) {
    let sums = &scrape.sums.of_queues;
    for (family, durations) in [(&IN_QUEUE, &sums.in_queue), (&PROCESSING, &sums.processing)] {
        text.family(family.0, Histogram, family.1);
        duration(text, &[], durations);
    }
}

/// Name and help.
pub(super) const IN_QUEUE: (&str, &str) =
    ("queue_time_in_queue_seconds", "Time from a message's arrival in a queue to its first delivery");
pub(super) const PROCESSING: (&str, &str) =
    ("queue_processing_time_seconds", "Time from a message's delivery to its acknowledgement");

/// A histogram of durations.
pub(super) fn duration(text: &mut Text, labels: &[(&str, &str)], durations: &Durations) {
    let bounds = DURATION_BOUNDS_MS.map(|ms| ms as f64 / 1000.0);
    text.histogram(labels, bounds, &durations.counts, durations.sum_ms as f64 / 1000.0);
}

/// Memory by what it is for, as far as that is known.
pub(super) fn memory(memory: &Memory, text: &mut Text) {
    for (name, kind, what) in MEMORY {
        let help = format!("{what} in bytes");
        text.single(&format!("memory_{name}_bytes"), Gauge, &help, memory.bytes(kind));
    }
}

/// Under names of their own, without a prefix.
pub(super) fn process(own: &Own, text: &mut Text) {
    let started = own.now_ms.saturating_sub(own.facts.uptime_ms);
    let help = "Start time of the process since unix epoch in seconds.";
    text.single("process_start_time_seconds", Gauge, help, started as f64 / 1000.0);
}

pub(super) fn vhosts(scrape: &Scrape, text: &mut Text) {
    text.family("vhost_status", Gauge, "Whether a given vhost is running");
    for (name, _) in scrape.topology.vhosts() {
        text.sample(&[("vhost", name.as_str())], 1);
    }
}
