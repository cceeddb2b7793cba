//! The samples for the charts, from the node that leads to the others: each has the same past to show when it comes to lead.
//!
//! Each round is told as what has changed since the one before, whoever had taken that. A node that has missed one says so in its reports, and
//! gets the next one whole. What it has missed stays a gap in its charts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::management::history::Round;

use super::{Cluster, number_of, short_name};

/// What comes before the changes.
#[derive(Serialize, Deserialize)]
struct Head {
    /// What tells the round from others: when it was taken, in milliseconds.
    serial: u64,
    /// That of the round before, unless this one is told whole.
    follows: Option<u64>,
    /// That of the first one after an operator last removed the past; 0 if none is known to have.
    cleared: u64,
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Samples {
    /// The latest round that this node has taken or heard of, with its serial.
    latest: Mutex<(u64, Round)>,
    are_current: AtomicBool,
    /// See [`Head::cleared`].
    cleared: AtomicU64,
    /// What was heard last waits for a thread, or for the disk.
    is_busy: AtomicBool,
}

impl Samples {
    /// Whether this node has the round that the next one follows, as far as it knows.
    pub(super) fn are_current(&self) -> bool {
        self.are_current.load(Ordering::Relaxed)
    }
}

impl Cluster {
    /// Tells the others of a round that the broker of this node has taken. Not for a thread of a runtime.
    pub(in crate::server) fn share_samples(&self, round: &Round) {
        let serial = self.now_ms();
        if self.observer.charts.history().take_cleared() {
            self.samples.cleared.store(serial, Ordering::Relaxed);
        }
        let cleared = self.samples.cleared.load(Ordering::Relaxed);
        let tell = |follows, before: &Round| {
            let head = postcard::to_vec(&Head { serial, follows, cleared }).expect("numbers can be written");
            Bytes::from([head, round.changes_since(before)].concat())
        };
        let mut latest = self.samples.latest.lock();
        let (mut changes, mut whole) = (None, None);
        for node in self.nodes().into_iter().filter(|node| node.is_running) {
            let told = match node.report.and_then(|report| report.has_samples) {
                Some(true) => changes.get_or_insert_with(|| tell(Some(latest.0), &latest.1)),
                Some(false) => whole.get_or_insert_with(|| tell(None, &Round::new())),
                None => continue,
            };
            self.links.send_samples(number_of(short_name(&node.name)), told);
        }
        latest.0 = serial;
        latest.1.clone_from(round);
        self.samples.are_current.store(true, Ordering::Relaxed);
    }

    /// Takes a round that a node has told of.
    pub(super) fn hear_samples(self: &Arc<Self>, node: u16, told: Bytes) {
        if self.leader().is_none_or(|leader| leader.0 != node) || self.samples.is_busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let cluster = Arc::clone(self);
        self.others.spawn_blocking(move || {
            cluster.samples.are_current.store(cluster.record_samples(&told).is_some(), Ordering::Relaxed);
            cluster.samples.is_busy.store(false, Ordering::Release);
        });
    }

    /// None if it does not follow what this node has.
    fn record_samples(&self, told: &[u8]) -> Option<()> {
        let (head, changes) = postcard::take_from_bytes::<Head>(told).ok()?;
        let history = self.observer.charts.history();
        // What was before this start it has most likely heard of, and would lose all that has come since.
        if head.cleared > self.samples.cleared.fetch_max(head.cleared, Ordering::Relaxed).max(self.observer.started_ms)
        {
            history.clear();
            // The others have heard of it.
            history.take_cleared();
        }
        let mut latest = self.samples.latest.lock();
        let round = match head.follows {
            None => Round::new().after(changes),
            Some(serial) if serial == latest.0 => latest.1.after(changes),
            Some(_) => None,
        }?;
        // By the clock of this node, as its own rounds will be.
        history.record(self.now_ms(), &round);
        *latest = (head.serial, round);
        Some(())
    }
}
