//! A partial partition: the node that leads and another one do not reach each other, and a third reaches both. Left so, that other one would close
//! its clients and get nothing more of the log, for as long as it lasts. So the third, the bridge, comes to lead.
//!
//! A bridge reaches all that the leader does and more, or serves a majority where the leader does not: on a network that stays as it is, the
//! lead comes to rest. For a majority it may be a node that is drained or slow: that may then give way to one that the leader did not reach.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::management::{ClusterNode, Part};

use super::pace::Pace;
use super::relief::{most_certificates_last, objection, obstacle};
use super::{Cluster, OVERSIGHT, number_of, short_name};

/// How much longer it takes for a node that the bridge had lost as well. Its clients have not waited for this, and one that comes back
/// reaches the others one after the other.
const LATE_MS: u64 = 15_000;
/// By then a transfer has been made or given up.
const TRANSFER: Duration = Duration::from_secs(3);

/// Of the process, which outlives its terms.
static PACE: Pace = Pace::new();

/// What the node that leads has seen of who reaches whom.
#[derive(Debug, Default)]
struct Bridges {
    /// Members that it did not reach at the last look.
    missed: BTreeSet<String>,
    /// By bridge and missed node: from which uptime of the bridge on it is to lead, in milliseconds. So it takes a report that is so much later.
    /// And how much longer it takes unless a majority waits for it.
    due: BTreeMap<(String, String), (u64, u64)>,
}

impl Bridges {
    /// The node that is to lead, and the one for whose sake.
    fn look(&mut self, nodes: &[ClusterNode], patience_ms: u64) -> Option<(String, String)> {
        let members = || nodes.iter().filter(|node| node.part != Part::Outside);
        let is_cut =
            |node: &ClusterNode| members().any(|other| other.part == Part::Leads && other.would_lose(node, nodes));
        let is_missed = |node: &&ClusterNode| !node.is_running && !node.has_other_data || is_cut(node);
        let missed = members().filter(is_missed).map(|node| node.name.clone());
        let missed_before = std::mem::replace(&mut self.missed, missed.collect());
        let (due_before, mut ripe) = (std::mem::take(&mut self.due), Vec::new());
        for bridge in members().filter(|node| node.is_running) {
            let Some(report) = &bridge.report else { continue };
            let wins_majority = bridge.would_win_majority(nodes);
            let is_better = wins_majority || bridge.reaches_all(nodes);
            if !is_better && self.missed.contains(&bridge.name) {
                // Its time begins when it is let in again: whom it reached before, it may not any more.
                continue;
            }
            let is_well = objection(bridge).is_none();
            let is_able = is_well || wins_majority && obstacle(bridge).is_none();
            let can_lead = is_able && !report.is_catching_up && is_better;
            // A connection that is left over is no way: the time would run out, and hold for a moment when that node ends.
            let is_served = |name: &&String| bridge.reaches(name) && !bridge.losses(nodes).any(|lost| lost == *name);
            for name in self.missed.iter().filter(is_served) {
                let (pair, now_ms) = ((bridge.name.clone(), name.clone()), report.facts.uptime_ms);
                let first = (now_ms + patience_ms, if missed_before.contains(name) { LATE_MS } else { 0 });
                let (due_ms, late_ms) = due_before.get(&pair).copied().unwrap_or(first);
                let is_due = now_ms >= due_ms + if wins_majority { 0 } else { late_ms };
                ripe.extend((can_lead && is_due).then(|| (!is_well, bridge.behind, pair.clone())));
                self.due.insert(pair, (due_ms, late_ms));
            }
        }
        let served = |bridge: &str| self.due.keys().filter(|(name, _)| name == bridge).count();
        let best =
            ripe.into_iter().min_by_key(|(is_unwell, behind, pair)| (*is_unwell, Reverse(served(&pair.0)), *behind));
        best.map(|(.., pair)| pair)
    }
}

impl Cluster {
    /// While this node leads: has another one do so that reaches more nodes.
    pub(super) async fn bridge(self: Arc<Self>) {
        let mut bridges = Bridges::default();
        loop {
            self.clock.next_multiple(OVERSIGHT).await;
            // A reload may change it.
            let patience = self.observer.loaded.lock().config.cluster.bridge_after;
            let nodes = self.nodes();
            let found = patience.and_then(|patience| bridges.look(&nodes, milliseconds(patience)));
            // The clients of most nodes would not get to the bridge.
            let found = found.filter(|_| !self.keys.load().is_ending() || most_certificates_last(&nodes));
            // The next one to lead would fill its way to that node just so.
            let found = found.filter(|(_, it)| !self.links.is_draining(number_of(short_name(it)), self.now_ms()));
            let Some((bridge, missed)) = found.filter(|_| PACE.allows(self.now_ms())) else { continue };
            let why = if nodes.iter().any(|node| node.name == bridge && node.reaches_all(&nodes)) {
                format!("this node and {missed} do not reach each other, and another one reaches both")
            } else {
                "most voters get no new connection to this node, and do to another one".to_owned()
            };
            if let Err(error) = Arc::clone(&self).transfer(&bridge, &why).await {
                tracing::warn!("{why}, but {error}");
            }
            tokio::time::sleep(TRANSFER).await;
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("it is a year at most")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::management::NodeReport;

    /// Who is chosen in each second, with a dot for nobody. `a` leads. A second has a word for each other node: its name, in upper case if
    /// `a` reaches it, and whom it reaches.
    fn chosen(seconds: &[&str], change: fn(&mut ClusterNode)) -> String {
        chosen_with(seconds, change, |_| {})
    }

    fn chosen_with(seconds: &[&str], change: fn(&mut ClusterNode), change_leader: fn(&mut ClusterNode)) -> String {
        let mut bridges = Bridges::default();
        let mut look = |(second, words): (u64, &&str)| {
            let node = |word: &str| {
                let (name, reached) = word.split_at(1);
                let mut node = ClusterNode::reaching(&name.to_lowercase(), reached);
                node.report.iter_mut().for_each(|report| report.facts.uptime_ms = second * 1000);
                node.is_running = node.name != name;
                change(&mut node);
                node
            };
            let mut leader = ClusterNode { part: Part::Leads, report: None, ..ClusterNode::reaching("a", "") };
            change_leader(&mut leader);
            let nodes: Vec<ClusterNode> = words.split(' ').map(node).chain([leader]).collect();
            bridges.look(&nodes, 2000).map_or_else(|| ".".to_owned(), |(bridge, _)| bridge)
        };
        (0..).zip(seconds).map(&mut look).collect()
    }

    #[test]
    fn the_lead_goes_to_who_reaches_more() {
        let (whole, cut, gone) = ("Bac Cab", "Bac c", "Ba c");
        for (seconds, expected) in [
            (vec![whole, cut, cut, cut], "...b"),
            (vec![cut, cut, cut], "..b"),
            (vec![whole, cut, cut, whole, cut, cut], "......"),
            // The last report of the bridge is from before the node has died.
            (vec![whole, cut, gone, gone, gone], "....."),
            ([vec![gone], vec![cut; 18]].concat(), "..................b"),
            // Those that follow need not reach each other.
            (vec!["Ba Ca"; 4], "...."),
            // It would win one and lose another.
            (vec!["Bace c Dae Eabd"; 4], "...."),
            (vec!["Bacd c Dabce e"; 3], "..d"),
        ] {
            assert_eq!(chosen(&seconds, |_| {}), expected, "{seconds:?}");
        }
    }

    #[test]
    fn a_way_that_takes_no_new_connections_counts_against_the_node_at_its_end() {
        let all_to_the_leader = |node: &mut ClusterNode| node.unsteady.shut = vec!["a".to_owned()];
        assert_eq!(chosen(&["Bac Cab"; 3], all_to_the_leader), "..b");
        let all_to_all = |node: &mut ClusterNode| node.unsteady.shut = ["a", "b", "c"].map(str::to_owned).into();
        assert_eq!(chosen(&["Bac Cab"; 3], all_to_all), "...");
    }

    #[test]
    fn a_node_that_gets_no_new_connection_anywhere_is_no_reason_to_move_and_none_to_stay() {
        let locked_in = |node: &mut ClusterNode| {
            node.unsteady.shut = if node.name == "c" { ["a", "b"].map(str::to_owned).into() } else { Vec::new() };
        };
        assert_eq!(chosen(&["Bac Cab"; 3], locked_in), "...");
        let mut nodes = [("a", ""), ("b", "ac"), ("c", "")].map(|(name, reached)| ClusterNode::reaching(name, reached));
        (nodes[0].part, nodes[0].report, nodes[0].unsteady.shut) = (Part::Leads, None, vec!["b".to_owned()]);
        nodes[2].is_running = false;
        assert_eq!(Bridges::default().look(&nodes, 0), Some(("b".to_owned(), "c".to_owned())));
    }

    #[test]
    fn where_two_sides_refuse_each_other_the_lead_goes_to_the_one_that_is_a_majority() {
        fn part(node: &mut ClusterNode, side: &str) {
            let others = "abcde".chars().filter(|other| side.contains(*other) != side.contains(&node.name));
            node.unsteady.shut = others.map(String::from).collect();
        }
        let (two, three) = (|node: &mut _| part(node, "ab"), |node: &mut _| part(node, "abc"));
        let (whole, one_out, two_out) = ("Bacde Cabde Dabce Eabcd", "Bade c Dabce Eabcd", "Bade c d Eabcd");
        for (seconds, expected) in [
            ([whole; 3], "..c"),
            ([one_out; 3], "..d"),
            ([two_out; 3], "..e"),
            // While one of the three is gone, neither side is one.
            (["Bade c Dabe Eabd", "Bade c Dabe Eabd", "Bade c d Eabd"], "..."),
        ] {
            assert_eq!(chosen_with(&seconds, two, two), expected, "{seconds:?}");
        }
        let alone = |node: &mut _| part(node, "a");
        assert_eq!(chosen_with(&["Ba c", "Bac c", "Bac c", "Bac c"], alone, alone), "...b");
        fn drained(node: &mut ClusterNode, names: &str) {
            part(node, "ab");
            node.report.iter_mut().for_each(|report| report.service.drained = names.contains(&node.name));
        }
        assert_eq!(chosen_with(&[whole; 3], |node| drained(node, "c"), two), "..d");
        assert_eq!(chosen_with(&[whole; 3], |node| drained(node, "de"), two), "...");
        assert_eq!(chosen_with(&[whole; 3], three, three), "...");
        assert_eq!(chosen_with(&["Bacde Cabde Dabce e"; 3], three, three), "...");
    }

    #[test]
    fn for_a_majority_it_goes_to_any_node_that_can_lead_at_all() {
        fn refusing(node: &mut ClusterNode, change: fn(&mut NodeReport)) {
            node.unsteady.shut = vec!["a".to_owned()];
            node.report.iter_mut().for_each(change);
        }
        let changes: [fn(&mut ClusterNode); 6] = [
            |node| refusing(node, |report| report.service.drained = true),
            |node| refusing(node, |report| report.service.stopped = true),
            |node| refusing(node, |report| report.slow_ms = Some(u64::MAX)),
            |node| refusing(node, |report| report.facts.memory_alarm = true),
            |node| refusing(node, |report| report.facts.disk_alarm = true),
            |node| refusing(node, |report| report.facts.is_stopping = true),
        ];
        assert_eq!(changes.map(|change| chosen(&["Bac c"; 3], change)), ["..b", "..b", "..b", "..b", "...", "..."]);
        let nobody_gains = |node: &mut ClusterNode| match &*node.name {
            "b" => refusing(node, |report| (report.has_stalled, report.facts.disk_alarm) = (true, true)),
            _ => refusing(node, |report| report.service.drained = true),
        };
        let refused = |leader: &mut ClusterNode| leader.unsteady.shut = ["b", "c"].map(str::to_owned).into();
        assert_eq!(chosen_with(&["Bac Cab"; 3], nobody_gains, refused), "...");
    }

    #[test]
    fn one_that_is_let_in_again_is_no_bridge_to_those_with_which_it_was_refused() {
        // `d` is let in, and finds a few seconds later that `e` refuses it now.
        fn renewed(node: &mut ClusterNode) {
            let second = node.report.as_ref().map_or(0, |report| report.facts.uptime_ms / 1000);
            let shut = match (&*node.name, second) {
                ("d", ..4) | ("e", ..8) => "abc",
                ("d", ..8) => "",
                ("e", _) => "abcd",
                (_, ..4) => "de",
                _ => "e",
            };
            node.unsteady.shut = shut.chars().map(String::from).collect();
        }
        assert_eq!(chosen(&["Bacde Cabde Dabce Eabcd"; 10], renewed), "..........");
    }

    #[test]
    fn on_each_network_of_five_the_lead_comes_to_rest_where_no_neighbour_reaches_more() {
        const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
        for network in 0..1_u32 << 10 {
            let link = |one: usize, other: usize| one.max(other) * (one.max(other) - 1) / 2 + one.min(other);
            let reach = |one: usize| -> BTreeSet<usize> {
                (0..5).filter(|other| one == *other || network >> link(one, *other) & 1 == 1).collect()
            };
            let heir_of = |leader: usize| {
                let mut bridges = Bridges::default();
                let node = |number: usize, uptime_ms: u64| {
                    let reached: String =
                        reach(number).iter().filter(|it| **it != number).map(|it| NAMES[*it]).collect();
                    let mut node = ClusterNode::reaching(NAMES[number], &reached);
                    node.report.iter_mut().for_each(|report| report.facts.uptime_ms = uptime_ms);
                    node.is_running = reach(leader).contains(&number);
                    node.part = if number == leader { Part::Leads } else { Part::Votes };
                    node
                };
                let mut look = |uptime_ms| bridges.look(&[0, 1, 2, 3, 4].map(|number| node(number, uptime_ms)), 2000);
                let (heir, _) = look(0).or_else(|| look(2000))?;
                NAMES.iter().position(|name| *name == heir)
            };
            let reaches_more =
                |one: usize, other: usize| reach(one).is_superset(&reach(other)) && reach(one) != reach(other);
            let mut leader = 0;
            while let Some(heir) = heir_of(leader) {
                assert!(reaches_more(heir, leader), "network {network:010b}: from {leader} to {heir}");
                leader = heir;
            }
            assert!(!(0..5).any(|other| reaches_more(other, leader)), "network {network:010b}: it stays with {leader}");
        }
    }

    #[test]
    fn one_that_could_not_lead_at_first_does_not_begin_to_wait_anew() {
        let starts = |node: &mut ClusterNode| {
            node.report.iter_mut().for_each(|report| report.is_catching_up = report.facts.uptime_ms < 3000);
        };
        assert_eq!(chosen(&["Bac c"; 4], starts), "...b");
    }

    #[test]
    fn not_to_one_that_is_unwell_or_silent_nor_for_one_that_is_refused() {
        let changes: [fn(&mut ClusterNode); 6] = [
            |node| node.report.iter_mut().for_each(|report| report.service.drained = true),
            |node| node.report.iter_mut().for_each(|report| report.is_catching_up = true),
            |node| node.report.iter_mut().for_each(|report| report.facts.uptime_ms = 0),
            |node| node.part = Part::Learns,
            |node| node.part = if node.is_running { Part::Votes } else { Part::Outside },
            |node| node.has_other_data = !node.is_running,
        ];
        assert_eq!(changes.map(|change| chosen(&["Bac c"; 4], change)), ["...."; 6]);
    }
}
