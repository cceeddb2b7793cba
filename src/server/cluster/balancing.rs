//! The lead goes where the traffic is, if operators want that: clients of the node that leads are served without a further network between.
//!
//! Each change keeps all clients waiting for a moment, so there is hysteresis: another node has to have twice the traffic, all through
//! `cluster.balance_after`. That time begins anew with each leader, so none gives way sooner.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::management::{ClusterNode, NodeReport, Part};

use super::super::settings;
use super::Cluster;
use super::relief::objection;

/// The time is looked at in so many periods, each of which has to agree: a burst moves nothing.
const PERIODS: u32 = 5;
/// None is shorter: other nodes tell of their traffic once a second.
const PERIOD_MIN: Duration = Duration::from_secs(2);
/// So many times the traffic of the leader's own clients is needed.
const FACTOR: u64 = 2;
/// And so many bytes a second: less is not worth a pause.
const RATE_MIN: u64 = 256 * 1024;
const WHY: &str = "the clients of another node have had most of the traffic for cluster.balance_after";

/// What has passed between the clients of a node and those that led since its process began, and for how long that has run.
#[derive(Clone, Copy, Debug)]
struct Reading {
    bytes: u64,
    ms: u64,
}

impl Reading {
    /// Earlier releases do not tell.
    fn of(report: &NodeReport) -> Option<Self> {
        Some(Self { bytes: report.client_bytes?, ms: report.facts.uptime_ms })
    }

    /// Bytes a second. None if it has said nothing since, or is another process.
    fn rate_since(self, before: Self) -> Option<u64> {
        self.bytes.checked_sub(before.bytes)?.saturating_mul(1000).checked_div(self.ms.checked_sub(before.ms)?)
    }
}

/// What the node that leads has seen of the traffic.
#[derive(Debug, Default)]
struct Balance {
    own: Option<Reading>,
    /// By name, the last reading of each node that could lead, and for how many periods in a row it has had enough.
    others: BTreeMap<String, (Reading, u32)>,
}

impl Balance {
    /// A period is over. The node that is to lead, if any; then all begins anew, as that may come to nothing.
    fn look(&mut self, own: Reading, nodes: &[ClusterNode]) -> Option<String> {
        let before = std::mem::take(&mut self.others);
        let own_rate = self.own.replace(own).and_then(|before| own.rate_since(before));
        // While a voter is away somebody may be at work on the cluster, and its clients are not where they belong.
        if nodes.iter().any(|node| node.part == Part::Votes && !node.is_running) {
            return None;
        }
        let needed = own_rate.map_or(u64::MAX, |rate| rate.saturating_mul(FACTOR).max(RATE_MIN));
        let mut busiest = None;
        // One that misses a node would give the lead back.
        for node in nodes.iter().filter(|node| objection(node).is_none() && node.reaches_all(nodes)) {
            let Some(reading) = node.report.as_ref().and_then(Reading::of) else { continue };
            let enough = before.get(&node.name).and_then(|(earlier, periods)| {
                Some((reading.rate_since(*earlier).filter(|rate| *rate >= needed)?, periods + 1))
            });
            let (rate, periods) = enough.unwrap_or_default();
            self.others.insert(node.name.clone(), (reading, periods));
            busiest = busiest.max((periods >= PERIODS).then_some((rate, &node.name)));
        }
        let (_, name) = busiest?;
        self.others.clear();
        Some(name.clone())
    }
}

impl Cluster {
    /// While this node leads: has another one do so whose clients have most of the traffic.
    pub(super) async fn balance(self: Arc<Self>) {
        let (mut balance, mut looked_at) = (Balance::default(), None);
        loop {
            self.clock.next_multiple(PERIOD_MIN / 2).await;
            // A reload may change it.
            let Some(patience) = settings::balance_after(&self.observer.loaded.lock().config) else {
                (balance, looked_at) = (Balance::default(), None);
                continue;
            };
            let now = self.now_ms();
            if looked_at.is_some_and(|at| Duration::from_millis(now - at) < PERIOD_MIN.max(patience / PERIODS)) {
                continue;
            }
            looked_at = Some(now);
            let own = Reading { bytes: self.clients.traffic.load(Ordering::Relaxed), ms: now };
            if let Some(name) = balance.look(own, &self.nodes())
                && let Err(error) = Arc::clone(&self).transfer(&name, WHY).await
            {
                tracing::warn!("{WHY}, but {error}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who is chosen after each period of a second, with a dot for nobody. A period has the traffic of the leader and of `b` and `c`, in
    /// units of the least rate; `change` is done to those two after the second one.
    fn chosen(periods: &[[u64; 3]], change: fn(&mut [ClusterNode; 2])) -> String {
        let node = |name: &str| {
            let mut node = ClusterNode::reaching(name, "bc");
            node.report.iter_mut().for_each(|report| report.client_bytes = Some(0));
            node
        };
        let (mut balance, mut own, mut nodes) = (Balance::default(), Reading { bytes: 0, ms: 0 }, ["b", "c"].map(node));
        assert_eq!(balance.look(own, &nodes), None);
        let mut look = |(number, [here, there @ ..]): (usize, &[u64; 3])| {
            own = Reading { bytes: own.bytes + here * RATE_MIN, ms: own.ms + 1000 };
            for (report, units) in nodes.iter_mut().filter_map(|node| node.report.as_mut()).zip(there) {
                report.client_bytes = report.client_bytes.map(|bytes| bytes + units * RATE_MIN);
                report.facts.uptime_ms += 1000;
            }
            if number == 2 {
                change(&mut nodes);
            }
            balance.look(own, &nodes).unwrap_or_else(|| ".".to_owned())
        };
        periods.iter().enumerate().map(&mut look).collect()
    }

    #[test]
    fn the_lead_goes_to_who_has_twice_the_traffic_for_all_the_time() {
        let (busy, quiet) = ([1, 2, 0], [1, 1, 0]);
        for (periods, expected) in [
            (vec![busy; 12], "....b.....b."),
            (vec![[10, 19, 19]; 6], "......"),
            (vec![[0, 0, 0]; 6], "......"),
            (vec![[0, 3, 4]; 5], "....c"),
            (vec![[0, 1000, 0], quiet, quiet, quiet, quiet, quiet], "......"),
            (vec![busy, busy, busy, busy, quiet, busy, busy, busy, busy, busy], ".........b"),
        ] {
            assert_eq!(chosen(&periods, |_| {}), expected, "{periods:?}");
        }
    }

    #[test]
    fn nothing_moves_to_a_node_that_is_unwell_or_while_one_is_away() {
        fn report(node: &mut ClusterNode) -> &mut NodeReport {
            node.report.as_mut().unwrap()
        }
        let periods = [[0, 5, 0]; 8];
        assert_eq!(chosen(&periods, |[b, _]| report(b).service.drained = true), "........");
        assert_eq!(chosen(&periods, |[b, _]| report(b).certificate_ends = true), "........");
        assert_eq!(chosen(&periods, |[b, _]| report(b).client_bytes = None), "........");
        assert_eq!(chosen(&periods, |[b, _]| b.part = Part::Learns), "........");
        assert_eq!(chosen(&periods, |[_, c]| c.is_running = false), "........");
        assert_eq!(chosen(&periods, |[b, _]| report(b).facts.links.clear()), "........");
        // Another process counts from nothing.
        assert_eq!(chosen(&periods, |[b, _]| report(b).client_bytes = Some(0)), ".......b");
    }
}
