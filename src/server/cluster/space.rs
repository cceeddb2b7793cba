//! The disk of a node that follows: the others hear at once that it runs short, and it does not stay full of what they have dropped.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::log::Copies;
use crate::management::{ClusterNode, NodeReport};

use super::super::alarms;
use super::{Cluster, data, number_of, short_name};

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
        let nodes = cluster.nodes();
        // One that is being filled knows of no members, and counts for nothing.
        let is_dispensable = told_voters(&nodes).is_some()
            || !data::is_whole(&cluster.log)
            || cluster.copies(&cluster.members()) == Copies::There;
        let holds = cluster.log.is_short() && is_dispensable && is_clogged(&cluster.own_report(), &nodes);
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

/// The voters by the word of the node that leads: a change of members is behind what there is no room for, too.
fn told_voters(nodes: &[ClusterNode]) -> Option<&[u16]> {
    let heard = nodes.iter().filter(|node| node.is_running).flat_map(|node| &node.report);
    heard.filter_map(|report| Some((report.position, report.voters.as_deref()?))).max().map(|(_, voters)| voters)
}

/// Those, or else the ones that this node's log names.
pub(super) fn latest_voters(nodes: &[ClusterNode]) -> Vec<u16> {
    told_voters(nodes).map_or_else(|| voters(nodes).map(number).collect(), <[u16]>::to_vec)
}

fn number(node: &ClusterNode) -> u16 {
    number_of(short_name(&node.name))
}

/// Whether most voters are well and ahead of a node, and it would get a quarter less than it has, at least.
fn is_clogged(own: &NodeReport, nodes: &[ClusterNode]) -> bool {
    let voters = latest_voters(nodes);
    let heard =
        nodes.iter().filter(|node| node.is_running && voters.contains(&number(node))).flat_map(|node| &node.report);
    let well: Vec<_> =
        heard.filter(|report| !report.facts.disk_alarm && !report.is_broken && report.is_ahead_of(own)).collect();
    let Some((needed, kept)) = well.iter().find_map(|report| report.filling_bytes).zip(own.live_bytes) else {
        return false;
    };
    well.len() > voters.len() / 2 && kept.saturating_sub(needed) >= GAIN_MIN.max(kept / 4)
}

fn voters(nodes: &[ClusterNode]) -> impl Iterator<Item = &ClusterNode> {
    nodes.iter().filter(|node| node.part.is_voter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::management::Part;

    fn report(position: u64, live_mib: u64) -> NodeReport {
        NodeReport { position, term: 2, live_bytes: Some(live_mib << 20), ..NodeReport::default() }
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
            ("leader broken", 1000, 0, false),
            ("leader behind", 1000, 0, false),
            ("leader deposed", 1000, 0, false),
            ("leader learner", 1000, 0, false),
            ("leader well well full", 1000, 0, true),
            ("leader well away full", 1000, 0, false),
        ] {
            let node = |word: &str| {
                let mut report = report(if word == "behind" { 9 } else { 11 }, 0);
                report.facts.disk_alarm = word == "full";
                report.term = if word == "deposed" { 1 } else { 2 };
                report.is_broken = word == "broken";
                report.filling_bytes = (word == "leader").then_some(needed << 20);
                ClusterNode {
                    part: if word == "learner" { Part::Learns } else { Part::Votes },
                    is_running: word != "away",
                    report: (word != "own").then_some(report),
                    ..ClusterNode::reaching(word, "")
                }
            };
            let nodes: Vec<_> = others.split(' ').chain(["own"]).map(node).collect();
            assert_eq!(is_clogged(&report(10, kept), &nodes), expected, "{others} {kept} {needed}");
        }
    }
}
