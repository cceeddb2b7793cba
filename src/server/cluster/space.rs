//! The disk of a node that follows: the others hear at once that it runs short, and it does not stay full of what they have dropped.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::disk::free_space;
use crate::log::Copies;
use crate::management::{ClusterNode, NodeReport};

use super::{Cluster, REPORT_BEATS, data, number_of, short_name};

/// Looks at which all has to speak for it before a node gives up what it has: ten seconds. Not by the clock: a process that was frozen
/// for so long knows nothing new of the others.
const PATIENCE: u32 = 20;
/// Between two of them.
const LOOK: Duration = Duration::from_millis(500);
/// Bytes that are to be free by it, at least: room for the WAL and the reserve.
const GAIN_MIN: u64 = 64 << 20;
/// The same where it keeps its data, which costs less.
const SMALL_GAIN_MIN: u64 = 8 << 20;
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
        let is_short = |limit| self.observer.free_space.measure() < limit || self.log.is_short();
        if self.observer.unreached_disk_limit().is_some_and(is_short) {
            self.report();
        }
    }

    /// To be called with each beat.
    pub(super) fn measure_disk_before_report(&self, beats: u64) {
        let space = &self.observer.free_space;
        if (beats + 1).is_multiple_of(REPORT_BEATS) && !space.is_asked.swap(true, Ordering::Relaxed) {
            let space = Arc::clone(space);
            self.others.spawn_blocking(move || {
                space.measure();
                space.is_asked.store(false, Ordering::Relaxed);
            });
        }
    }
}

/// What the system has said last of the free space. A file system across a network takes its time for that, and no beat is to wait.
pub(super) struct FreeSpace {
    directory: PathBuf,
    bytes: AtomicU64,
    /// A thread is about to measure it for the next report.
    is_asked: AtomicBool,
}

impl FreeSpace {
    pub(super) fn new(directory: &Path) -> Arc<Self> {
        let space =
            Self { directory: directory.to_owned(), bytes: AtomicU64::new(0), is_asked: AtomicBool::new(false) };
        space.measure();
        Arc::new(space)
    }

    /// As many as there can be if the system does not say.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn measure(&self) -> u64 {
        let bytes = free_space(&self.directory).unwrap_or(u64::MAX);
        self.bytes.store(bytes, Ordering::Relaxed);
        bytes
    }
}

/// A disk that is full of messages which are gone on the other nodes. That they are gone is behind what there is no room for.
pub(super) struct Clog {
    /// What has spoken for itself, and at how many looks since the first.
    remedy: Option<(Remedy, u32)>,
    looked: Option<Instant>,
    /// The last entry of the log when the node began to follow.
    first_position: u64,
}

/// What ends a [`Clog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// The node removes what it has, and gets everything anew.
    Refill,
    /// The others cannot do without what it has, or that is not worth it. Its process begins anew: the next one does not wait to write what
    /// this one was sent, and hears first what has died.
    Restart,
}

impl Clog {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self { remedy: None, looked: None, first_position: cluster.position() }
    }

    /// What is to be done now, if anything.
    pub(super) fn remedy(&mut self, cluster: &Cluster) -> Option<Remedy> {
        if !cluster.is_unwritable.load(Ordering::Relaxed) {
            self.remedy = None;
            return None;
        }
        if self.looked.is_some_and(|looked| looked.elapsed() < LOOK) {
            return None;
        }
        self.looked = Some(Instant::now());
        let (remedy, before) = (self.what_helps(cluster), self.remedy.take());
        let remedy = remedy?;
        let looks = before.filter(|(other, _)| *other == remedy).map_or(0, |(_, looks)| looks + 1);
        self.remedy = Some((remedy, looks));
        if looks < PATIENCE {
            return None;
        }
        let what = match remedy {
            Remedy::Refill => "gets everything anew from them",
            Remedy::Restart => "begins anew, to hear first what that is",
        };
        tracing::warn!("the disk is full of what the others need no more: this node {what}");
        Some(remedy)
    }

    fn what_helps(&self, cluster: &Cluster) -> Option<Remedy> {
        if !cluster.log.is_short() {
            return None;
        }
        let (nodes, own, is_whole) = (cluster.nodes(), cluster.own_report(), data::is_whole(&cluster.log));
        // One that is being filled knows of no members, and counts for nothing.
        let is_dispensable =
            told_voters(&nodes).is_some() || !is_whole || cluster.copies(&cluster.members()) == Copies::There;
        if is_dispensable && is_clogged(&own, &nodes) {
            return Some(Remedy::Refill);
        }
        let leaders = nodes.iter().filter(|node| node.is_running).flat_map(|node| &node.report);
        let needed = leaders.filter(|report| report.is_ahead_of(&own)).find_map(|report| report.filling_bytes);
        // Not again after one that has not helped; nor where a start would meet damage, and could not tell what is lost.
        let may_restart = is_whole && own.position > self.first_position && !own.awaits_repair;
        (may_restart && would_gain(&own, needed, SMALL_GAIN_MIN)).then_some(Remedy::Restart)
    }
}

/// Whether what is `needed` is a quarter less than a node has, and so many bytes at least.
fn would_gain(own: &NodeReport, needed: Option<u64>, least: u64) -> bool {
    needed.zip(own.live_bytes).is_some_and(|(needed, kept)| kept.saturating_sub(needed) >= least.max(kept / 4))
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
    // If all of them have damage, what they lack may be here alone. They ask for it, but for an only voter.
    let is_one_sound = voters.len() == 1 || well.iter().any(|report| !report.awaits_repair);
    well.len() > voters.len() / 2
        && is_one_sound
        && would_gain(own, well.iter().find_map(|report| report.filling_bytes), GAIN_MIN)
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
            ("leader damaged", 1000, 0, true),
            ("damaged-leader damaged", 1000, 0, false),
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
                (report.is_broken, report.awaits_repair) = (word == "broken", word.starts_with("damaged"));
                report.filling_bytes = word.ends_with("leader").then_some(needed << 20);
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
