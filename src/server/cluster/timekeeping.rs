//! A node that was started while its system's clock was wrong. It would keep the wrong time, and when it came to lead, weeks later, take
//! messages and segments of streams for so much older, or write deadlines that have passed. So it begins anew with a better one: that of its
//! system's clock once the leader agrees with that, or else that of most voters. One that is elected before that waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::management::{ClusterNode, NodeReport, Part};
use crate::model::ids::Timestamp;
use crate::raft::Node;

use super::super::clock::{TakenTime, wall_clock};
use super::super::signals;
use super::{Cluster, number_of};

/// A smaller error is not worth the connections of its clients.
pub(super) const ERROR_MIN_MS: u64 = 60_000;
/// Clocks that differ by less agree: a report is some time on its way.
const AGREEMENT_MS: u64 = 10_000;
/// How long an elected node waits for voters that can tell whether it is ahead: machines come back one by one after a power cut.
pub(super) const DOUBTING: Duration = Duration::from_secs(60);

/// That wait. A new term does not begin it anew, and it stands still while the node is not elected: no voter that was away has been waited for then.
#[derive(Default)]
pub(super) struct Doubt {
    /// None until another voter has spoken against the time of this node.
    waited: Option<Duration>,
    /// Up to when that is counted.
    looked: Option<Timestamp>,
}

impl Doubt {
    pub(super) fn has_begun(&self) -> bool {
        self.waited.is_some()
    }

    pub(super) fn is_over(&mut self, now: Timestamp) -> bool {
        let waited = self.waited.get_or_insert_default();
        *waited += Duration::from_millis(self.looked.replace(now).map_or(0, |then| now.0 - then.0));
        *waited >= DOUBTING
    }

    pub(super) fn pause(&mut self) {
        self.looked = None;
    }
}

/// Those of the other voters whose time lies far back, unless most voters are known to have one that does not. Then this node may be ahead, and
/// its broker would drop messages and segments as it begins. One that is away counts by what was heard of it last.
fn behind_in_doubt(others: &[u16], times_ahead: &BTreeMap<u16, i64>) -> Option<Vec<u16>> {
    let known = others.iter().filter_map(|node| Some((*node, *times_ahead.get(node)?)));
    let (behind, agreeing): (Vec<_>, Vec<_>) = known.partition(|(_, ms)| *ms <= -ERROR_MIN_MS.cast_signed());
    (2 * agreeing.len() < others.len()).then(|| behind.into_iter().map(|(node, _)| node).collect())
}

/// Whether two witnesses agree against a node's own time. One of them alone may be what is wrong.
fn is_wrong(own_ms: u64, system_ms: u64, leader_ms: u64) -> bool {
    own_ms.abs_diff(system_ms) >= ERROR_MIN_MS && system_ms.abs_diff(leader_ms) < AGREEMENT_MS
}

/// Milliseconds that most voters are ahead of this node, if that is much, and they agree with each other, their systems' clocks and the node that
/// leads. If one does they are well, so they can do without this one for a moment.
///
/// While none leads, only a time that lies back is taken. That expires nothing early, and machines that start together may be wrong together. But a
/// node that is elected has to go on with one time or the other, and takes any.
fn ahead_of_most(nodes: &[ClusterNode]) -> Option<i64> {
    let leader = nodes.iter().find(|node| node.part == Part::Leads && node.report.is_some());
    let is_elected = nodes.iter().any(|node| node.part == Part::Leads && node.is_running && node.report.is_none());
    let is_witness = |node: &&ClusterNode| {
        let is_well = |it: &NodeReport| leader.is_none() || it.trouble().is_none() && !it.is_catching_up;
        node.is_running
            && node.time_ahead_ms.unsigned_abs() >= ERROR_MIN_MS
            && node.report.as_ref().is_some_and(|it| it.facts.clock_ahead_seconds == 0 && is_well(it))
    };
    let voters = || nodes.iter().filter(|node| node.part.is_voter());
    let witnesses = || voters().filter(is_witness);
    let is_of_most = |ahead_ms: &i64| {
        let agreeing = witnesses().filter(|it| it.time_ahead_ms.abs_diff(*ahead_ms) < AGREEMENT_MS).count();
        // One clock against another says nothing, also where it is that of the only voter.
        agreeing > (voters().count() / 2).max(1)
    };
    let models = witnesses()
        .filter(|it| if leader.is_some() { it.part == Part::Leads } else { is_elected || it.time_ahead_ms < 0 });
    models.map(|it| it.time_ahead_ms).find(is_of_most)
}

impl Cluster {
    /// See [`behind_in_doubt`]; none are named while the others have only not told their times yet.
    pub(super) fn doubters_of_time(&self) -> Option<Vec<String>> {
        let own = number_of(&self.own.0);
        let others: Vec<u16> = self.members().voters().map(|voter| voter.node.0).filter(|node| *node != own).collect();
        let mut times_ahead = self.links.times_ahead();
        for (node, (report, _)) in self.reports.lock().iter().filter(|(_, (report, _))| !report.facts.has_taken_time) {
            // One whose system's clock has been put forward since its start does not speak against that time.
            let set_ms = report.facts.clock_ahead_seconds.min(0).saturating_mul(-1000);
            times_ahead.entry(*node).and_modify(|ms| *ms = ms.saturating_add(set_ms));
        }
        let behind = behind_in_doubt(&others, &times_ahead)?;
        Some(behind.into_iter().map(|node| self.name_of(Node(node))).collect())
    }

    /// Whether most voters have another time, with which this node is about to begin anew.
    pub(super) fn is_outvoted_in_time(&self) -> bool {
        let is_skewed = self.links.times_ahead().values().any(|ms| ms.unsigned_abs() >= ERROR_MIN_MS);
        is_skewed && ahead_of_most(&self.nodes()).is_some()
    }

    /// Has the process begin anew with the time of most voters if its own is another. Some node is so far ahead of it.
    pub(super) fn compare_with_most(&self, ahead_ms: i64) {
        if ahead_ms.unsigned_abs() < ERROR_MIN_MS || self.house().is_some() || self.is_ending() {
            return;
        }
        // Its system's clock may have been set since it began to wait for a witness.
        let is_corrected = is_wrong(self.now_ms(), wall_clock().0, self.now_ms().saturating_add_signed(ahead_ms));
        if is_corrected && ahead_ms < 0 && self.is_to_lead() && self.doubters_of_time().is_some() {
            return self.take_system_time();
        }
        let Some(ahead_ms) = ahead_of_most(&self.nodes()) else { return };
        let time = Timestamp(self.now_ms().saturating_add_signed(ahead_ms));
        if is_wrong(self.now_ms(), wall_clock().0, time.0) {
            return self.take_system_time();
        }
        tracing::warn!(
            seconds_ahead = -ahead_ms / 1000,
            "the time of this node is not that of most nodes: it begins anew with theirs; set its system's clock"
        );
        self.begin_anew_at(time, Some(TakenTime::new(time)));
    }

    pub(super) fn is_ending(&self) -> bool {
        signals::is_to_stop() || *self.begins_anew.borrow()
    }

    fn begin_anew_at(&self, now: Timestamp, taken: Option<TakenTime>) {
        let uptime_ms = self.now_ms().saturating_sub(self.observer.started_ms);
        let mut adjustments = self.observer.adjustments.lock();
        (adjustments.started_ms, adjustments.time) = (Some(now.0.saturating_sub(uptime_ms)), taken);
        self.begins_anew.send_replace(true);
    }

    /// Has the process begin anew if so, when the others can do without it. Its time cannot be set: leases and timeouts are counted in it.
    pub(super) fn compare_time(&self, leader_ms: u64) {
        if is_wrong(self.now_ms(), wall_clock().0, leader_ms) && !self.is_ending() && self.is_next_to_take(leader_ms) {
            self.take_system_time();
        }
    }

    fn take_system_time(&self) {
        tracing::warn!(
            seconds_ahead = self.clock.seconds_ahead(),
            "the time of this node is wrong, by its system's clock and by other nodes: it begins anew"
        );
        self.begin_anew_at(wall_clock(), None);
    }

    /// Whether all other voters are well, and those with lower numbers have this time already: two must not be away at once.
    fn is_next_to_take(&self, leader_ms: u64) -> bool {
        let (own, members) = (number_of(&self.own.0), self.members());
        let there: Vec<u16> = self.detector.lock().alive().collect();
        let has_it = |report: &NodeReport| report.time_ms.is_none_or(|it| it.abs_diff(leader_ms) < ERROR_MIN_MS / 2);
        let reports = self.reports.lock();
        members.voters().map(|voter| voter.node.0).filter(|node| *node != own).all(|node| {
            reports.get(&node).filter(|_| there.contains(&node)).is_some_and(|(report, _)| {
                !report.is_catching_up && !report.facts.disk_alarm && (node > own || has_it(report))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of each other voter the hours that it is ahead. It `L`eads, its clock was `s`et, it is `a`way or `c`atching up.
    #[test]
    fn the_time_of_most_voters_is_taken_if_nothing_speaks_against_it() {
        let node = |word: &str| {
            let mut report = NodeReport { is_catching_up: word.contains('c'), ..NodeReport::default() };
            report.facts.clock_ahead_seconds = word.contains('s').into();
            ClusterNode {
                part: if word.contains('L') { Part::Leads } else { Part::Votes },
                is_running: !word.contains('a'),
                time_ahead_ms: word.trim_end_matches(char::is_alphabetic).parse::<i64>().unwrap() * 3_600_000,
                report: Some(report),
                ..ClusterNode::reaching(word, "")
            }
        };
        for (others, expected) in [
            ("1L 1", Some(1)),
            ("-1L -1 -1 0", Some(-1)),
            ("-1c -1c", Some(-1)),
            ("1 1", None),
            ("1L 0", None),
            ("1L 2", None),
            ("1L 1s", None),
            ("1Ls 1", None),
            ("1L 1a", None),
            ("1L 1c", None),
            ("0L -1 -1 -1", None),
            ("1L 1 0 1a", None),
        ] {
            let own = ClusterNode { report: None, ..ClusterNode::reaching("own", "") };
            let nodes: Vec<_> = others.split(' ').map(node).chain([own]).collect();
            assert_eq!(ahead_of_most(&nodes).map(|ms| ms / 3_600_000), expected, "{others}");
        }
        for (others, expected) in [(["-1c", "-1c"], Some(-3_600_000)), (["1", "1"], Some(3_600_000))] {
            let elected = ClusterNode { part: Part::Leads, report: None, ..ClusterNode::reaching("own", "") };
            assert_eq!(ahead_of_most(&[node(others[0]), node(others[1]), elected]), expected, "{others:?}");
        }
        let learner = ClusterNode { part: Part::Learns, ..ClusterNode::reaching("own", "") };
        assert_eq!(ahead_of_most(&[node("1L"), learner]), None);
    }

    /// Of each other voter the seconds that it is ahead, if that is known.
    #[test]
    fn a_time_is_in_doubt_until_most_voters_have_none_that_lies_back() {
        for (others, expected) in [
            ("", None),
            ("0 ?", None),
            ("-59 ?", None),
            ("3600 ?", None),
            ("0 -3600", None),
            ("? ?", Some(vec![])),
            ("? -60", Some(vec![1])),
            ("-60 -3600", Some(vec![0, 1])),
            ("-60", Some(vec![0])),
            ("0 0 -60", None),
            ("0 -60 ?", Some(vec![1])),
            ("0 -60 ? ?", Some(vec![1])),
            ("0 -60 0 ?", None),
        ] {
            let words = || (0..).zip(others.split_whitespace());
            let times = words().filter_map(|(node, word)| Some((node, word.parse::<i64>().ok()? * 1000))).collect();
            let nodes: Vec<u16> = words().map(|(node, _)| node).collect();
            assert_eq!(behind_in_doubt(&nodes, &times), expected, "{others}");
        }
    }

    #[test]
    fn only_the_time_counts_in_which_a_node_is_elected() {
        let mut doubt = Doubt::default();
        assert!(!doubt.is_over(Timestamp(0)) && !doubt.is_over(Timestamp(5000)) && doubt.has_begun());
        doubt.pause();
        assert!(!doubt.is_over(Timestamp(200_000)) && !doubt.is_over(Timestamp(254_999)));
        assert!(doubt.is_over(Timestamp(255_000)));
    }

    #[test]
    fn it_takes_both_the_system_and_the_leader() {
        for (own, system, leader, expected) in [
            (3600, 7200, 7199, true),
            (7260, 7200, 7200, true),
            (7259, 7200, 7200, false),
            (7200, 3600, 7200, false),
            (7200, 7200, 3600, false),
            (0, 3600, 7200, false),
        ] {
            assert_eq!(is_wrong(own * 1000, system * 1000, leader * 1000), expected, "{own} {system} {leader}");
        }
    }
}
