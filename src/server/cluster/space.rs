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
/// Bytes above its limit that are to be free by it, at least: room for the WAL and the reserve.
const GAIN_MIN: u64 = 64 << 20;

impl Cluster {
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
        // One that is being filled would only come to the same point again.
        let holds = cluster.log.is_short()
            && data::is_whole(&cluster.log)
            && cluster.copies(&cluster.members()) == Copies::There
            && is_clogged(&cluster.own_report(), &cluster.nodes());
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

/// Whether most voters are well and ahead of a node, and what they have would leave room on its disk, a quarter at least.
fn is_clogged(own: &NodeReport, nodes: &[ClusterNode]) -> bool {
    let voters = || nodes.iter().filter(|node| matches!(node.part, Part::Leads | Part::Votes));
    let heard = voters().filter(|node| node.is_running).filter_map(|node| node.report.as_ref());
    let well: Vec<_> = heard.filter(|report| !report.facts.disk_alarm && report.position > own.position).collect();
    // Only the node that leads tells the cluster's name.
    let needed = well.iter().find(|report| report.cluster.is_some()).and_then(|leader| leader.live_bytes);
    let (Some(needed), Some(kept)) = (needed, own.live_bytes) else { return false };
    well.len() > voters().count() / 2
        && kept.saturating_sub(needed) >= (kept / 4).max(own.facts.disk_limit.saturating_add(GAIN_MIN))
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
            assert_eq!(is_clogged(&report(10, kept), &nodes), expected, "{others} {kept} {needed}");
        }
    }
}
