//! The disk of a node that follows: the others hear at once that it runs short, and it does not stay full of what they have dropped.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::log::Copies;
use crate::management::{ClusterNode, NodeReport, Part};

use super::super::alarms;
use super::{Cluster, data};

/// For so long all has to speak for it before a node gives up what it has.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two looks at that.
const LOOK: Duration = Duration::from_millis(500);
/// Bytes that are to be free by it, at least: room for the WAL and the reserve.
const GAIN_MIN: u64 = 64 << 20;
/// Bytes that a node that follows needs besides messages: it writes again what is not committed when a file is full.
const MARGIN: u64 = 16 << 20;
/// Bytes by which its report may be behind, at most. Beyond that the same messages may just lie differently there.
const LAG_MAX: u64 = 256 << 20;

impl Cluster {
    /// Bytes that as many other nodes can take as this one needs for a majority; no bound where that is not known.
    pub(in crate::server) fn others_space(&self) -> u64 {
        let (nodes, live, position) = (self.nodes(), self.log.usage().live, self.position());
        let space = |report: &NodeReport| {
            let had = report.live_bytes.filter(|_| report.position < position).unwrap_or(live);
            report.facts.disk_free.saturating_sub(MARGIN + live.saturating_sub(had).min(LAG_MAX))
        };
        let mut all: Vec<u64> =
            voters(&nodes).filter(|node| node.is_running).flat_map(|node| &node.report).map(space).collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        (voters(&nodes).count() / 2).checked_sub(1).and_then(|last| all.get(last).copied()).unwrap_or(u64::MAX)
    }

    /// Tells the others of a disk alarm that is new: until the next report a fast disk takes more than its limit leaves.
    pub(super) fn look_at_disk(&self) {
        let is_short = |limit| self.log.is_short() || alarms::is_below(&self.data_dir, limit);
        if self.observer.unreached_disk_limit().is_some_and(is_short) {
            self.report();
        }
    }
}

/// A disk that is full of messages which are gone on the other nodes. That they are gone is behind what there is no room for.
#[derive(Default)]
pub(super) struct Clog {
    since: Option<Instant>,
    looked: Option<Instant>,
    /// The most bytes that the node that leads has had meanwhile.
    most_needed: u64,
}

impl Clog {
    /// Whether the node is to remove what it has, and get everything anew.
    pub(super) fn has_lasted(&mut self, cluster: &Cluster) -> bool {
        if !cluster.is_unwritable.load(Ordering::Relaxed) {
            *self = Self::default();
            return false;
        }
        if self.looked.is_some_and(|looked| looked.elapsed() < LOOK) {
            return false;
        }
        let now = *self.looked.insert(Instant::now());
        let (own, nodes) = (cluster.own_report(), cluster.nodes());
        let needed = needed_instead(&own, &nodes);
        self.most_needed = self.most_needed.max(nodes.iter().find_map(leaders_bytes).unwrap_or(0));
        let holds = needed.is_some_and(|needed| match data::is_whole(&cluster.log) {
            true => cluster.copies(&cluster.members()) == Copies::There,
            // It is being filled, and would only come to the same point again unless there is less to get by now.
            false => needed < self.most_needed / 4 * 3,
        }) && cluster.log.is_short();
        self.since = self.since.or(Some(now)).filter(|_| holds);
        let has_lasted = self.since.is_some_and(|since| now - since >= PATIENCE);
        if has_lasted {
            tracing::warn!(
                "the disk is full of what the others need no more: this node gets everything anew from them"
            );
        }
        has_lasted
    }
}

/// What a node has, if it is the one that leads: only that tells the cluster's name.
fn leaders_bytes(node: &ClusterNode) -> Option<u64> {
    node.report.as_ref().filter(|report| node.is_running && report.cluster.is_some())?.live_bytes
}

/// Bytes that a node would get in place of its own, if most voters are well and ahead of it, and that is a quarter less at least.
fn needed_instead(own: &NodeReport, nodes: &[ClusterNode]) -> Option<u64> {
    let is_well = |report: &NodeReport| !report.facts.disk_alarm && report.position > own.position;
    let well = || voters(nodes).filter(|node| node.is_running && node.report.as_ref().is_some_and(is_well));
    let (needed, kept) = (well().find_map(leaders_bytes)?, own.live_bytes?);
    (well().count() > voters(nodes).count() / 2 && kept.saturating_sub(needed) >= GAIN_MIN.max(kept / 4))
        .then_some(needed)
}

fn voters(nodes: &[ClusterNode]) -> impl Iterator<Item = &ClusterNode> {
    nodes.iter().filter(|node| matches!(node.part, Part::Leads | Part::Votes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(position: u64, live_mib: u64) -> NodeReport {
        NodeReport { position, live_bytes: Some(live_mib << 20), ..NodeReport::default() }
    }

    #[test]
    fn nothing_is_given_up_that_is_needed_or_would_not_make_room() {
        for (others, kept, needed, expected) in [
            ("leader well", 1000, 750, true),
            ("leader well", 1000, 751, false),
            ("leader well", 63, 0, false),
            ("well well", 1000, 0, false),
            ("leader away", 1000, 0, false),
            ("leader full", 1000, 0, false),
            ("leader behind", 1000, 0, false),
            ("leader learner", 1000, 0, false),
            ("leader well well full", 1000, 0, true),
            ("leader well away full", 1000, 0, false),
        ] {
            let node = |word: &str| {
                let mut report = report(if word == "behind" { 9 } else { 11 }, needed);
                report.facts.disk_alarm = word == "full";
                report.cluster = (word == "leader").then(Default::default);
                ClusterNode {
                    name: word.to_owned(),
                    address: String::new(),
                    part: if word == "learner" { Part::Learns } else { Part::Votes },
                    is_running: word != "away",
                    has_other_data: false,
                    behind: 0,
                    report: (word != "own").then_some(report),
                }
            };
            let nodes: Vec<_> = others.split(' ').chain(["own"]).map(node).collect();
            assert_eq!(needed_instead(&report(10, kept), &nodes).is_some(), expected, "{others} {kept} {needed}");
        }
    }
}
