//! Metrics in Prometheus' text format, under RabbitMQ's names.
//!
//! ```text
//! request ── Scrape: who exists, and sums ──► Writer: families, a piece of text at a time ──► the answer's body
//! ```
//!
//! A scrape takes no lock that a queue waits for, and its memory does not grow with what it has to tell but for a list of
//! who exists.
//!
//! What RabbitMQ counts and this broker cannot tell truthfully is left out:
//! - what is of the Erlang runtime: `erlang_*` but for the uptime, `*_process_reductions_total`;
//! - reads, seeks and reopened files of a message store: `io_read_*`, `io_seek_*`, `io_reopen_*`, the time of writes without their syncs,
//!   `queue_index_*`, `schema_db_*`;
//! - `auth_attempts_detailed_*`: scrapes need no login, and names that were typed wrong are nobody's business;
//! - of `raft_*` what the log has for all queues together, and what nodes tell each other;
//! - `queue_disk_*` and `exchange_messages_confirmed_total` of a single object: they are counted for all together.
//!
//! Labels that are left out: the exchange or queue of what a channel did (`channel_messages_*`, `channel_get_*`), and the
//! exchange and channel of what came into a queue (`queue_messages_published_total`,
//! `queue_exchange_messages_published_total`). Nobody counts by pairs.

mod node;
mod plan;
mod raft;
mod rows;
mod scrape;
mod text;

use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::http::header::{ACCEPT, HeaderMap};
use axum::http::request::Parts;
use axum::http::{Method, Response, StatusCode};

use super::answer::{Answer, Content, Failure};
use super::call::{Call, Query};
use super::dispatch::coding_of;
use super::node::{ClusterNode, NodeFacts, ServiceState};
use super::pieces::Pieces;

use plan::Writer;
use scrape::{Endpoint, Scrape};
use text::FamilyKind::Summary;
use text::Text;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// What scraping has cost since the start, by endpoint.
#[derive(Debug, Default)]
pub struct Scrapes([Cost; 4]);

#[derive(Debug, Default)]
struct Cost {
    count: AtomicU64,
    /// Milliseconds until the last byte was taken.
    took_ms: AtomicU64,
    /// Bytes of text.
    size: AtomicU64,
}

impl Scrapes {
    fn count(&self, endpoint: Endpoint, took_ms: u64, size: u64) {
        let cost = &self.0[endpoint as usize];
        cost.took_ms.fetch_add(took_ms, Ordering::Relaxed);
        cost.size.fetch_add(size, Ordering::Relaxed);
        cost.count.fetch_add(1, Ordering::Relaxed);
    }
}

/// A node as it is seen without a broker.
pub struct Own {
    pub node_name: String,
    /// The cluster's name, and the one that stays when it is renamed.
    pub cluster_names: (String, String),
    /// RabbitMQ's version that clients take it for.
    pub version: String,
    pub facts: NodeFacts,
    pub service: ServiceState,
    /// None if it is alone.
    pub nodes: Vec<ClusterNode>,
    /// Milliseconds since the epoch.
    pub now_ms: u64,
}

impl Own {
    fn of(management: &super::Management, target: &super::Target) -> Self {
        Self {
            node_name: target.name.to_string(),
            cluster_names: management.cluster_names(),
            version: management.settings.version.clone(),
            facts: target.node.facts(),
            service: target.node.service(),
            nodes: management.node.cluster(),
            now_ms: management.now().0,
        }
    }
}

fn unknown_registry() -> Answer {
    Answer::with(StatusCode::NOT_FOUND, Content::Text("text/plain", "Unknown Registry".to_owned()))
}

/// Whether the metrics of a path with these `names` tell what vhosts, queues and clients are called.
pub(super) fn names_objects(management: &super::Management, names: &[String]) -> bool {
    let endpoint = Endpoint::named(names.first().map_or("", String::as_str), management.settings.metrics_per_object);
    matches!(endpoint, Some(Endpoint::PerObject | Endpoint::Detailed))
}

/// The metrics of the kind that the path names.
pub(super) fn answer(call: &Call) -> Result<Answer, Failure> {
    let Some(endpoint) = Endpoint::named(call.name(0), call.management.settings.metrics_per_object) else {
        return Ok(unknown_registry());
    };
    if !takes_text(&call.headers) {
        return Err(Failure::not_acceptable());
    }
    // Sums over all nodes would count the broker once for each.
    if *call.target.name != *call.management.settings.node_name {
        let text = plan::without_broker(&Own::of(&call.management, &call.target), endpoint, &call.query);
        return Ok(Answer::with(StatusCode::OK, Content::Text(CONTENT_TYPE, text)));
    }
    let (mut writer, mut size) = (Writer::new(&call.management, endpoint, &call.query)?, 0);
    let pieces = std::iter::from_fn(move || {
        let piece = writer.next();
        let Scrape { management, own, .. } = &writer.scrape;
        match &piece {
            Some(piece) => size += piece.len() as u64,
            None => management.scrapes.count(endpoint, management.now().0.saturating_sub(own.now_ms), size),
        }
        piece
    });
    Ok(Pieces::new(pieces, coding_of(&call.headers), call.turns.clone())
        .body_of(Answer::status(StatusCode::OK), CONTENT_TYPE))
}

/// Whether the caller takes the text format; it is the only one.
fn takes_text(headers: &HeaderMap) -> bool {
    let Some(accept) = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()) else { return true };
    accept.split(',').any(|kind| {
        let mut parts = kind.split(';').map(str::trim);
        matches!(parts.next(), Some("" | "text/plain" | "text/*" | "*/*")) && !parts.any(|part| part == "q=0")
    })
}

/// The answer of a node that follows: those of the same families that are of the node itself. `per_object` is what `/metrics` means.
#[must_use]
pub fn of_follower(own: &Own, request: &Parts, per_object: bool) -> Response<Body> {
    let path = request.uri.path().trim_end_matches('/');
    let name = if path == "/metrics" { Some("") } else { path.strip_prefix("/metrics/") };
    let answer = match name.map(|name| Endpoint::named(name, per_object)) {
        None => Failure::not_found().into_answer(),
        Some(None) => unknown_registry(),
        Some(Some(_)) if request.method == Method::OPTIONS => Answer::status(StatusCode::OK),
        Some(Some(_)) if !matches!(request.method, Method::GET | Method::HEAD) => {
            Failure::method_not_allowed().into_answer()
        }
        Some(Some(endpoint)) => {
            let text = plan::without_broker(own, endpoint, &Query::parse(request.uri.query().unwrap_or_default()));
            Answer::with(StatusCode::OK, Content::Text(CONTENT_TYPE, text))
        }
    };
    answer.into_response("HEAD, GET, OPTIONS")
}

/// What earlier scrapes have cost.
fn telemetry(scrape: &Scrape, text: &mut Text) {
    let Scrapes(costs) = &scrape.management.scrapes;
    let endpoints = [Endpoint::Aggregated, Endpoint::PerObject, Endpoint::Detailed, Endpoint::MemoryBreakdown];
    let costs: Vec<_> = endpoints
        .into_iter()
        .map(|endpoint| {
            let Cost { count, took_ms, size } = &costs[endpoint as usize];
            let registry = if endpoint == Endpoint::Aggregated { "default" } else { endpoint.name() };
            let [count, took_ms, size] = [count, took_ms, size].map(|number| number.load(Ordering::Relaxed));
            ([("registry", registry), ("content_type", CONTENT_TYPE)], count, took_ms, size)
        })
        .filter(|(_, count, ..)| *count > 0)
        .collect();
    text.family("telemetry_scrape_duration_seconds", Summary, "Scrape duration");
    for (labels, count, took_ms, _) in &costs {
        text.summary(labels, *count, *took_ms as f64 / 1000.0);
    }
    text.family("telemetry_scrape_size_bytes", Summary, "Scrape size, not encoded");
    for (labels, count, _, size) in &costs {
        text.summary(labels, *count, *size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_takes_the_text_format() {
        let takes = |accept: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, accept.parse().unwrap());
            takes_text(&headers)
        };
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.6,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        assert!(takes(prometheus) && takes("*/*") && takes("text/plain") && takes_text(&HeaderMap::new()));
        assert!(!takes("application/openmetrics-text; version=1.0.0") && !takes("text/plain;q=0"));
    }
}
