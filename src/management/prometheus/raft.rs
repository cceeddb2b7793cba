//! The logs of quorum queues under the names that RabbitMQ's dashboards ask for.
//!
//! An entry is a message. The only member of a queue is its leader, in a new term after each start: what it has submitted to the
//! log is applied, and committed with the write that is under way. All queues share the log, so what a write takes is the
//! same for each, and nobody has segments of its own.

use crate::model::entity::Queue;
use crate::model::statistics::{QuorumNumber, QuorumStatistics};

use super::scrape::Scrape;
use super::text::FamilyKind::{self, Counter, Gauge};
use super::text::{Number, Text};

/// A family with a series for each quorum queue.
pub(super) struct RaftFamily {
    pub(super) name: &'static str,
    pub(super) kind: FamilyKind,
    pub(super) help: &'static str,
    value: fn(&Scrape, &Queue, &QuorumStatistics) -> Number,
}

pub(super) static RAFT: &[RaftFamily] = &[
    RaftFamily {
        name: "raft_term",
        kind: Counter,
        help: "The current term",
        value: |scrape, _, _| scrape.management.broker.term().into(),
    },
    RaftFamily {
        name: "raft_commit_index",
        kind: Counter,
        help: "The current commit index",
        value: |_, _, numbers| numbers.get(QuorumNumber::LastIndex).into(),
    },
    RaftFamily {
        name: "raft_last_applied",
        kind: Gauge,
        help: "The last applied index",
        value: |_, _, numbers| numbers.get(QuorumNumber::LastIndex).into(),
    },
    RaftFamily {
        name: "raft_last_written_index",
        kind: Counter,
        help: "The last fully written and fsynced index of the log",
        value: |_, _, numbers| numbers.get(QuorumNumber::LastIndex).into(),
    },
    RaftFamily {
        name: "raft_snapshot_index",
        kind: Counter,
        help: "The index up to which the log needs no entry any more",
        value: |_, _, numbers| numbers.get(QuorumNumber::GoneThrough).into(),
    },
    RaftFamily {
        name: "raft_commit_latency_seconds",
        kind: Gauge,
        help: "Time that the latest write of the log took until it was committed",
        value: |scrape, _, _| commit_latency(scrape).into(),
    },
];

impl RaftFamily {
    /// Nothing of a queue of another type.
    pub(super) fn write(&self, scrape: &Scrape, text: &mut Text, queue: &Queue) {
        if let Some(quorum) = queue.statistics.quorum.get() {
            let labels = [("queue", queue.name.as_str()), ("vhost", queue.vhost.as_str())];
            text.sample(&labels, (self.value)(scrape, queue, &quorum.numbers));
        }
    }
}

/// The one thing of them that is told of all queues together.
pub(super) fn of_all(scrape: &Scrape, text: &mut Text) {
    let help = "Time that the latest write of the log took until it was committed";
    text.family("raft_max_commit_latency_seconds", Gauge, help);
    text.sample(&[("ra_system", "quorum_queues")], commit_latency(scrape));
}

fn commit_latency(scrape: &Scrape) -> f64 {
    scrape.own.facts.log.latest_commit_micros as f64 / 1e6
}
