//! A node that was started before its system's clock was right. It would keep the wrong time, and when it came to lead, weeks later, take
//! messages and segments of streams for so much older, or write deadlines that have passed.

use crate::management::NodeReport;

use super::super::clock::wall_clock;
use super::super::signals;
use super::{Cluster, number_of};

/// A smaller error is not worth the connections of its clients.
const ERROR_MIN_MS: u64 = 60_000;
/// Clocks that differ by less agree: a report is some time on its way.
const AGREEMENT_MS: u64 = 10_000;

/// Whether two witnesses agree against a node's own time. One of them alone may be what is wrong.
fn is_wrong(own_ms: u64, system_ms: u64, leader_ms: u64) -> bool {
    own_ms.abs_diff(system_ms) >= ERROR_MIN_MS && system_ms.abs_diff(leader_ms) < AGREEMENT_MS
}

impl Cluster {
    /// Has the process begin anew if so, when the others can do without it. Its time cannot be set: leases and timeouts are counted in it.
    pub(super) fn compare_time(&self, leader_ms: u64) {
        let (own_ms, system_ms) = (self.now_ms(), wall_clock().0);
        let is_ending = || signals::is_to_stop() || *self.begins_anew.borrow();
        if !is_wrong(own_ms, system_ms, leader_ms) || is_ending() || !self.is_next_to_take(leader_ms) {
            return;
        }
        tracing::warn!(
            seconds_ahead = self.clock.seconds_ahead(),
            "the time of this node is wrong, by its system's clock and by the node that leads: it begins anew"
        );
        let uptime_ms = own_ms.saturating_sub(self.observer.started_ms);
        self.observer.adjustments.lock().started_ms = Some(system_ms.saturating_sub(uptime_ms));
        self.begins_anew.send_replace(true);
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
