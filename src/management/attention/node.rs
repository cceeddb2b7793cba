//! The node: alarms, the disk's forecast, files, logins, certificates.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use crate::model::names::UserName;

use super::super::Management;
use super::super::node::Listener;
use super::super::node::{ClusterNode, LeadingValues, NodeFacts, NodeReport, Part, ServiceState};
use super::watch::{Growth, Held};
use super::{Finding, NodeTrouble, Place};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: i64 = 86_400_000;
/// The disk's free space is remembered so often, and so many times.
const DISK_STEP_MS: u64 = 30_000;
const DISK_STEPS: usize = 20;
/// Free space has to be watched for so long before anything is said about the future.
const DISK_KNOWN_MS: u64 = 2 * MINUTE_MS;
const FORECAST_MINUTES: u64 = 60;
/// Failed logins of one user from one source from which on somebody should know.
const FAILURES_MANY: u64 = 10;
/// After this time without another one they are forgotten.
const FAILURES_MS: u64 = 10 * MINUTE_MS;
/// Nodes that come back find each other within this time.
const CUT_MS: u64 = 5_000;
/// A node that was away for a moment has caught up within this time.
const BEHIND_MS: u64 = 5_000;
/// A node that has just come has told of itself within this time.
const ARRIVING_MS: u64 = 2_000;
/// For so long a loss is told: nothing that could be done would end it.
const LOSS_MS: u64 = 24 * 60 * MINUTE_MS;
/// A smaller difference between the times of two nodes is not told.
const SKEW_SECONDS: i64 = 5;
/// A certificate and its key are replaced within this time of each other.
const RENEWING_MS: u64 = 5_000;
const CERTIFICATE_DAYS: i64 = 30;

#[derive(Default)]
pub(super) struct NodeWatch {
    memory: Held,
    disk: Held,
    other_disks: Held,
    filling: Held,
    files: Held,
    guest: Held,
    clock: Held,
    damage: Held,
    few_voters: Held,
    definitions: Held,
    /// Time and bytes free, the oldest first.
    free: VecDeque<(u64, u64)>,
    logins: BTreeMap<(&'static str, IpAddr, String), (Growth, u64)>,
    certificates: BTreeMap<String, Held>,
    /// Whether they are away, short of disk space, and of memory, whether their clock was set, whether they miss others, have found damage, are behind, have another time, and few files left.
    others: BTreeMap<String, [Held; 9]>,
    /// Of the nodes that run, this one included: whether they take no clients.
    closed: BTreeMap<String, Held>,
    /// Of the other members that run: whether they would lead by other rules.
    configured: BTreeMap<String, Held>,
    /// Of the nodes, this one included: whether they are of an earlier release than another.
    earlier: BTreeMap<String, Held>,
    /// Likewise: whether they have files of keys that cannot be used.
    key_files: BTreeMap<String, Held>,
    /// Entries that this node has given up, and that the others have.
    lost: Growth,
    lost_by_others: BTreeMap<String, Growth>,
}

impl NodeWatch {
    pub(super) fn look(&mut self, management: &Management, now_ms: u64, found: &mut Vec<Finding>) {
        let facts = management.node.facts();
        let nodes = management.node.cluster();
        let is_alone = ClusterNode::is_alone(&nodes);
        let place = if is_alone { Place::Node } else { Place::OtherNode(management.settings.node_name.clone()) };
        self.look_at_facts(&facts, &place, now_ms, found);
        self.look_at_others(&nodes, now_ms, found);
        self.look_at_releases(&nodes, now_ms, found);
        self.look_at_key_files((&management.settings.node_name, &facts), &nodes, now_ms, found);
        self.look_at_losses((&place, facts.scrub.lost_entries), &nodes, now_ms, found);
        self.look_at_configurations(&facts.leading_values, &nodes, now_ms, found);
        self.look_at_service((&management.settings.node_name, management.node.service()), &nodes, now_ms, found);
        self.look_at_logins(management, now_ms, found);
        self.look_at_definitions(management, now_ms, found);
        let certificates = management.node.certificates();
        self.certificates.retain(|file, _| certificates.iter().any(|certificate| certificate.file == *file));
        for certificate in certificates {
            let left_ms = i64::try_from(certificate.not_after_ms).unwrap_or(i64::MAX) - now_ms.cast_signed();
            let days = left_ms.div_euclid(DAY_MS);
            let held = self.certificates.entry(certificate.file.clone()).or_default();
            if let Some(since_ms) = held.see(days < CERTIFICATE_DAYS, now_ms, 0) {
                let trouble = NodeTrouble::CertificateExpiring { days };
                found.push(Finding { trouble: trouble.into(), place: Place::Certificate(certificate.file), since_ms });
            }
        }
        if let Some(since_ms) = self.guest.see(is_open_to_guests(management), now_ms, 0) {
            let place = Place::User("guest".to_owned());
            found.push(Finding { trouble: NodeTrouble::DefaultPassword.into(), place, since_ms });
        }
    }

    fn look_at_definitions(&mut self, management: &Management, now_ms: u64, found: &mut Vec<Finding>) {
        let (used, limit) = (management.broker.topology().memory, management.broker.limits().definition_bytes);
        // Before one of several vhosts has its three quarters.
        if let Some(since_ms) = self.definitions.see(limit > 0 && used > limit / 3 * 2, now_ms, 0) {
            found.push(Finding {
                trouble: NodeTrouble::Definitions { used, limit }.into(),
                place: Place::Node,
                since_ms,
            });
        }
    }

    fn look_at_others(&mut self, nodes: &[ClusterNode], now_ms: u64, found: &mut Vec<Finding>) {
        let voters = nodes.iter().filter(|node| node.part.is_voter());
        let (all, able) = (voters.clone().count(), voters.filter(|node| node.is_running && !lags(node)).count());
        // More than a majority.
        let spare = able.checked_sub(all / 2 + 1);
        let members = nodes.iter().filter(|node| node.part != Part::Outside || node.has_other_data);
        self.others.retain(|name, _| members.clone().any(|node| node.name == *name));
        let count = members.clone().count();
        // A cluster that grows passes through this.
        if let Some(since_ms) = self.few_voters.see(count > 1 && all < 3, now_ms, MINUTE_MS) {
            let trouble = NodeTrouble::FewVoters { voters: all, nodes: count };
            found.push(Finding { trouble: trouble.into(), place: Place::Node, since_ms });
        }
        for node in members {
            let [away, short, memory, clock, cut, damage, behind, skew, files] =
                self.others.entry(node.name.clone()).or_default();
            let facts = node.report.as_ref().filter(|_| node.is_running).map(|report| &report.facts);
            let free = facts.filter(|facts| facts.disk_alarm).map(|facts| facts.disk_free);
            let blocks = node.report.as_ref().is_some_and(NodeReport::blocks_publishers);
            let crowded = facts.filter(|_| blocks).map(|facts| (facts.memory_used, facts.memory_limit));
            let (used, limit) = crowded.unwrap_or_default();
            let ahead_seconds = facts.map_or(0, |facts| facts.clock_ahead_seconds);
            let skew_seconds = node.time_ahead_ms.saturating_add(500).div_euclid(1000);
            let (open, max) = facts.map(|facts| (facts.open_files, facts.open_files_max)).unwrap_or_default();
            let refusal = node.refusal.clone();
            let absence =
                if node.has_other_data { NodeTrouble::OtherData } else { NodeTrouble::Away { spare, refusal } };
            // Each pair is told once.
            let missed: Vec<String> =
                node.cuts(nodes).filter(|other| *node.name < **other).map(str::to_owned).collect();
            let cut_since = cut.see(!missed.is_empty(), now_ms, CUT_MS);
            let away_since = away.see(!node.is_running, now_ms, if node.is_heard { ARRIVING_MS } else { 0 });
            // A broker that has just begun has not seen it go.
            let away_since = away_since.map(|since_ms| node.heard_ms.map_or(since_ms, |it| it.min(since_ms)));
            let is_behind = node.is_running && node.part.is_voter() && lags(node);
            for (trouble, since) in [
                (NodeTrouble::Behind { spare }, behind.see(is_behind, now_ms, BEHIND_MS)),
                (NodeTrouble::CutFrom(missed), cut_since),
                (absence, away_since),
                (NodeTrouble::OtherDisk { free: free.unwrap_or_default() }, short.see(free.is_some(), now_ms, 0)),
                (NodeTrouble::OtherMemory { used, limit }, memory.see(crowded.is_some(), now_ms, 0)),
                (NodeTrouble::ClockSet { ahead_seconds }, clock.see(ahead_seconds != 0, now_ms, 0)),
                (
                    NodeTrouble::ClockSkew { ahead_seconds: skew_seconds },
                    skew.see(skew_seconds.abs() >= SKEW_SECONDS, now_ms, 0),
                ),
                (NodeTrouble::OpenFiles { open, max }, files.see(are_few_left(open, max), now_ms, 0)),
                (NodeTrouble::Damage, damage.see(facts.is_some_and(has_found_damage), now_ms, 0)),
            ] {
                let place = Place::OtherNode(node.name.clone());
                found.extend(since.map(|since_ms| Finding { trouble: trouble.into(), place, since_ms }));
            }
        }
    }

    fn look_at_releases(&mut self, nodes: &[ClusterNode], now_ms: u64, found: &mut Vec<Finding>) {
        let versions = || nodes.iter().filter_map(|node| Some((&node.name, node.protocol_version?)));
        let newest = versions().map(|(_, version)| version).max().unwrap_or_default();
        self.earlier.retain(|name, _| versions().any(|(it, _)| it == name));
        for (name, version) in versions() {
            if let Some(since_ms) = self.earlier.entry(name.clone()).or_default().see(version < newest, now_ms, 0) {
                let trouble = NodeTrouble::EarlierRelease { version, newest }.into();
                found.push(Finding { trouble, place: Place::OtherNode(name.clone()), since_ms });
            }
        }
    }

    fn look_at_key_files(
        &mut self,
        own: (&str, &NodeFacts),
        nodes: &[ClusterNode],
        now_ms: u64,
        found: &mut Vec<Finding>,
    ) {
        let others =
            nodes.iter().filter(|node| node.is_running).filter_map(|it| Some((&*it.name, &it.report.as_ref()?.facts)));
        let all: Vec<_> = others.chain([own]).filter(|(_, facts)| !facts.unusable_key_files.is_empty()).collect();
        self.key_files.retain(|name, _| all.iter().any(|(it, _)| it == name));
        for (name, facts) in all {
            if let Some(since_ms) = self.key_files.entry(name.to_owned()).or_default().see(true, now_ms, RENEWING_MS) {
                let trouble = NodeTrouble::UnusableKeyFiles { purposes: facts.unusable_key_files.join(", ") }.into();
                let place = if ClusterNode::is_alone(nodes) { Place::Node } else { Place::OtherNode(name.to_owned()) };
                found.push(Finding { trouble, place, since_ms });
            }
        }
    }

    fn look_at_losses(&mut self, own: (&Place, u64), nodes: &[ClusterNode], now_ms: u64, found: &mut Vec<Finding>) {
        let mut look = |growth: &mut Growth, (place, entries): (&Place, u64)| {
            if let Some((since_ms, entries)) = growth.see(entries, now_ms, LOSS_MS) {
                found.push(Finding { trouble: NodeTrouble::Lost { entries }.into(), place: place.clone(), since_ms });
            }
        };
        look(&mut self.lost, own);
        self.lost_by_others.retain(|name, _| nodes.iter().any(|node| node.name == *name));
        for (name, report) in nodes.iter().filter_map(|node| Some((&node.name, node.report.as_ref()?))) {
            let growth = self.lost_by_others.entry(name.clone()).or_default();
            look(growth, (&Place::OtherNode(name.clone()), report.facts.scrub.lost_entries));
        }
    }

    fn look_at_configurations(
        &mut self,
        own: &LeadingValues,
        nodes: &[ClusterNode],
        now_ms: u64,
        found: &mut Vec<Finding>,
    ) {
        let members = nodes.iter().filter(|node| node.is_running && node.part != Part::Outside);
        self.configured.retain(|name, _| members.clone().any(|node| node.name == *name));
        for (name, report) in members.filter_map(|node| Some((&node.name, node.report.as_ref()?))) {
            let keys = own.differences(&report.facts.leading_values).join(", ");
            if let Some(since_ms) = self.configured.entry(name.clone()).or_default().see(!keys.is_empty(), now_ms, 0) {
                let (trouble, place) = (NodeTrouble::OtherConfiguration { keys }, Place::OtherNode(name.clone()));
                found.push(Finding { trouble: trouble.into(), place, since_ms });
            }
        }
    }

    fn look_at_service(
        &mut self,
        own: (&str, ServiceState),
        nodes: &[ClusterNode],
        now_ms: u64,
        found: &mut Vec<Finding>,
    ) {
        let others = nodes.iter().filter(|node| node.is_running && node.part != Part::Outside && node.name != own.0);
        let service_of = |node: &ClusterNode| node.report.as_ref().map(|report| report.service).unwrap_or_default();
        let all: Vec<_> = others.map(|node| (node.name.as_str(), service_of(node))).chain([own]).collect();
        let is_any_open = all.iter().any(|(_, service)| !service.is_closed());
        self.closed.retain(|name, _| all.iter().any(|(it, _)| it == name));
        for (name, service) in all {
            let since = self.closed.entry(name.to_owned()).or_default().see(service.is_closed(), now_ms, 0);
            if let Some((since_ms, reason)) = since.zip(service.reason()) {
                let trouble = NodeTrouble::Closed { reason, is_any_open }.into();
                found.push(Finding { trouble, place: Place::OtherNode(name.to_owned()), since_ms });
            }
        }
    }

    fn look_at_facts(&mut self, facts: &NodeFacts, place: &Place, now_ms: u64, found: &mut Vec<Finding>) {
        let mut add = |trouble: NodeTrouble, since: Option<u64>| {
            found.extend(since.map(|since_ms| Finding { trouble: trouble.into(), place: place.clone(), since_ms }));
        };
        let memory = NodeTrouble::MemoryAlarm { used: facts.memory_used, limit: facts.memory_limit };
        add(memory, self.memory.see(facts.memory_alarm, now_ms, 0));
        let disk = NodeTrouble::DiskAlarm { free: facts.disk_free, limit: facts.disk_limit };
        add(disk, self.disk.see(facts.disk_alarm && !facts.waits_for_other_disks, now_ms, 0));
        add(NodeTrouble::OtherDisks, self.other_disks.see(facts.waits_for_other_disks, now_ms, 0));
        let minutes =
            self.minutes_left(facts, now_ms).filter(|minutes| *minutes < FORECAST_MINUTES && !facts.disk_alarm);
        let forecast = NodeTrouble::DiskForecast { minutes: minutes.unwrap_or_default() };
        add(forecast, self.filling.see(minutes.is_some(), now_ms, 0));
        let (open, max) = (facts.open_files, facts.open_files_max);
        add(NodeTrouble::OpenFiles { open, max }, self.files.see(are_few_left(open, max), now_ms, 0));
        let ahead_seconds = facts.clock_ahead_seconds;
        add(NodeTrouble::ClockSet { ahead_seconds }, self.clock.see(ahead_seconds != 0, now_ms, 0));
        add(NodeTrouble::Damage, self.damage.see(has_found_damage(facts), now_ms, 0));
    }

    /// Minutes until the disk's limit is reached at the pace of the last ones.
    fn minutes_left(&mut self, facts: &NodeFacts, now_ms: u64) -> Option<u64> {
        if self.free.back().is_none_or(|(at_ms, _)| now_ms.saturating_sub(*at_ms) >= DISK_STEP_MS) {
            self.free.push_back((now_ms, facts.disk_free));
            if self.free.len() > DISK_STEPS {
                self.free.pop_front();
            }
        }
        let (first_ms, first_free) = *self.free.front()?;
        let elapsed_ms = now_ms.saturating_sub(first_ms);
        let used = first_free.checked_sub(facts.disk_free).filter(|used| *used > 0)?;
        if elapsed_ms < DISK_KNOWN_MS {
            return None;
        }
        let left = u128::from(facts.disk_free.saturating_sub(facts.disk_limit));
        u64::try_from(left * u128::from(elapsed_ms) / u128::from(used) / u128::from(MINUTE_MS)).ok()
    }

    fn look_at_logins(&mut self, management: &Management, now_ms: u64, found: &mut Vec<Finding>) {
        // A bounded number of sources is remembered there.
        for attempt in management.broker.login_attempts.by_source() {
            if attempt.failed < FAILURES_MANY || attempt.succeeded > 0 {
                continue;
            }
            let key = (attempt.protocol, attempt.source, attempt.user.clone());
            let (growth, seen_ms) = self.logins.entry(key).or_default();
            *seen_ms = now_ms;
            if let Some((since_ms, _)) = growth.see(attempt.failed, now_ms, FAILURES_MS) {
                let (source, protocol) = (attempt.source.to_string(), attempt.protocol);
                let trouble = NodeTrouble::FailedLogins { source, protocol, failed: attempt.failed };
                found.push(Finding { trouble: trouble.into(), place: Place::User(attempt.user), since_ms });
            }
        }
        self.logins.retain(|_, (_, seen_ms)| *seen_ms == now_ms);
    }
}

/// A few entries may be many bytes: one that has just started knows whether it has what it missed.
fn lags(node: &ClusterNode) -> bool {
    node.is_behind() || node.behind > 0 && node.report.as_ref().is_some_and(|report| report.is_catching_up)
}

/// Of the files that a process may open; `max` is 0 where that is not known.
fn are_few_left(open: u64, max: u64) -> bool {
    max > 0 && open.saturating_mul(10) >= max.saturating_mul(9)
}

fn has_found_damage(facts: &NodeFacts) -> bool {
    !facts.scrub.damage.is_empty() || facts.scrub.has_new_damage
}

/// Whether anybody who reaches a listener can log in with the name and the password that everybody knows.
fn is_open_to_guests(management: &Management) -> bool {
    let topology = management.broker.topology();
    let Some(guest) = topology.user(&UserName::new("guest")).filter(|guest| !guest.loopback_only) else { return false };
    let takes_strangers = |it: &Listener| !it.address.is_loopback() && it.protocol != Listener::CLUSTERING;
    let is_open = management.node.listeners().iter().any(takes_strangers);
    is_open && guest.password.matches(b"guest")
}

#[cfg(test)]
mod tests {
    use super::super::Trouble;
    use super::*;

    fn facts(disk_free: u64) -> NodeFacts {
        NodeFacts { disk_free, disk_limit: 1_000, open_files: 5, open_files_max: 100, ..NodeFacts::default() }
    }

    #[test]
    fn the_disks_end_is_foreseen_when_it_is_near() {
        let mut watch = NodeWatch::default();
        let mut last = Vec::new();
        // 100 bytes a minute, 4,000 above the limit at the end.
        for step in 0..=20 {
            last.clear();
            watch.look_at_facts(&facts(6_000 - step * 50), &Place::Node, (step + 1) * 30_000, &mut last);
            assert_eq!(last.is_empty(), step < 4, "after {step} steps");
        }
        assert!(
            matches!(last[..], [Finding { trouble: Trouble::Node(NodeTrouble::DiskForecast { minutes: 40 }), .. }]),
            "{last:?}"
        );
        let mut steady = NodeWatch::default();
        for step in 1..100 {
            last.clear();
            steady.look_at_facts(&facts(6_000), &Place::Node, step * 30_000, &mut last);
            assert!(last.is_empty() && steady.free.len() <= DISK_STEPS);
        }
    }

    fn node(name: &str, is_running: bool) -> ClusterNode {
        let part = if name == "a" { Part::Leads } else { Part::Votes };
        ClusterNode { part, is_running, is_heard: is_running, ..ClusterNode::reaching(name, "") }
    }

    #[test]
    fn several_nodes_with_fewer_than_three_voters_are_told_after_a_minute() {
        use Part::{Abstains, Leads, Learns, Outside, Votes};
        for (parts, is_told) in [
            (&[Leads, Outside][..], false),
            (&[Leads, Learns], true),
            (&[Leads, Votes, Abstains], true),
            (&[Leads, Votes, Votes, Learns], false),
        ] {
            let nodes: Vec<_> = parts.iter().map(|&part| ClusterNode { part, ..node("a", true) }).collect();
            let (mut watch, mut found) = (NodeWatch::default(), Vec::new());
            for now_ms in [1, MINUTE_MS, MINUTE_MS + 1] {
                watch.look_at_others(&nodes, now_ms, &mut found);
            }
            assert_eq!(found.len(), usize::from(is_told), "{parts:?}");
        }
    }

    #[test]
    fn a_node_that_has_just_come_is_not_away() {
        let (mut watch, mut found) = (NodeWatch::default(), Vec::new());
        let nodes = [node("a", true), node("b", true), ClusterNode { is_heard: true, ..node("c", false) }];
        watch.look_at_others(&nodes, 1, &mut found);
        assert!(found.is_empty(), "{found:?}");
        watch.look_at_others(&nodes, 1 + ARRIVING_MS, &mut found);
        assert!(matches!(found[0].trouble, Trouble::Node(NodeTrouble::Away { .. })), "{found:?}");
    }

    #[test]
    fn a_node_is_away_since_it_was_heard_last_and_no_longer_than_it_is_missed() {
        let (mut watch, mut found) = (NodeWatch::default(), Vec::new());
        let nodes = [node("a", true), node("b", true), ClusterNode { heard_ms: Some(7), ..node("c", false) }];
        watch.look_at_others(&nodes, MINUTE_MS, &mut found);
        assert!(matches!(&found[..], [it @ Finding { since_ms: 7, .. }] if !it.is_over(&nodes)), "{found:?}");
        assert!(found[0].is_over(&[node("a", true), node("b", true), node("c", true)]), "it is back");
        assert!(found[0].is_over(&nodes[..2]), "it was taken out");
    }

    #[test]
    fn a_node_that_is_away_is_told() {
        let (mut watch, mut found) = (NodeWatch::default(), Vec::new());
        watch.look_at_others(&[node("a", true), node("b", true), node("c", true)], 5, &mut found);
        assert!(found.is_empty());
        watch.look_at_others(&[node("a", true), node("b", true), node("c", false)], 6, &mut found);
        let [
            Finding { trouble: Trouble::Node(NodeTrouble::Away { spare: Some(0), refusal: None }), place, since_ms: 6 },
        ] = &found[..]
        else {
            panic!("{found:?}")
        };
        assert!(matches!(place, Place::OtherNode(name) if name == "c"));
        found.clear();
        let five = [node("a", true), node("b", true), node("c", false), node("d", true), node("e", true)];
        watch.look_at_others(&five, 7, &mut found);
        assert!(matches!(found[0].trouble, Trouble::Node(NodeTrouble::Away { spare: Some(1), .. })), "{found:?}");
    }

    #[test]
    fn a_refusal_an_earlier_release_and_a_loss_are_told_with_their_nodes() {
        let (mut watch, mut found) = (NodeWatch::default(), Vec::new());
        let mut nodes = [node("a", true), node("b", true), node("c", false)];
        (nodes[0].protocol_version, nodes[1].protocol_version) = (Some(13), Some(14));
        nodes[1].report.as_mut().unwrap().facts.scrub.lost_entries = 2;
        nodes[2].refusal = Some("its secret is another".to_owned());
        watch.look_at_others(&nodes, 5, &mut found);
        watch.look_at_releases(&nodes, 5, &mut found);
        watch.look_at_losses((&Place::Node, 0), &nodes, 5, &mut found);
        let told: Vec<_> = found.iter().map(Finding::to_json).collect();
        let kinds: Vec<_> =
            told.iter().map(|it| format!("{} {} {}", it["kind"], it["target"]["name"], it["severity"])).collect();
        assert_eq!(
            kinds.join(", ").replace('"', ""),
            "node_away c critical, node_earlier_release a notice, messages_lost b critical"
        );
        assert!(told[0]["why"].as_str().unwrap().ends_with("Why: its secret is another."), "{}", told[0]);
        found.clear();
        watch.look_at_losses((&Place::Node, 0), &nodes, 5 + LOSS_MS, &mut found);
        assert!(found.is_empty(), "{found:?}");
    }

    #[test]
    fn a_voter_that_stays_behind_is_told_and_not_counted_on() {
        use NodeTrouble::{Away, Behind};
        let behind = |name| ClusterNode { behind: crate::model::statistics::NEAR_ENTRIES, ..node(name, true) };
        let (a, b, away) = (|| node("a", true), || node("b", true), || node("b", false));
        for (nodes, expected) in [
            (vec![a(), b(), behind("c")], vec![Behind { spare: Some(0) }]),
            (vec![a(), away(), behind("c")], vec![Away { spare: None, refusal: None }, Behind { spare: None }]),
            (
                vec![a(), away(), behind("c"), node("d", true), node("e", true)],
                vec![Away { spare: Some(0), refusal: None }, Behind { spare: Some(0) }],
            ),
            (vec![a(), b(), node("c", true), ClusterNode { part: Part::Learns, ..behind("d") }], vec![]),
        ] {
            let (mut watch, mut found) = (NodeWatch::default(), Vec::new());
            watch.look_at_others(&nodes, 1, &mut found);
            assert!(found.iter().all(|finding| finding.trouble.kind() == "node_away"), "{found:?}");
            found.clear();
            watch.look_at_others(&nodes, 1 + BEHIND_MS, &mut found);
            let troubles: Vec<Trouble> = found.into_iter().map(|finding| finding.trouble).collect();
            assert_eq!(troubles, expected.into_iter().map(Trouble::Node).collect::<Vec<_>>());
        }
    }

    #[test]
    fn nodes_that_take_no_clients_are_critical_when_no_other_does() {
        use super::super::Severity::{Critical, Notice};
        let (open, drained) = (ServiceState::default(), ServiceState { drained: true, ..ServiceState::default() });
        for (own, other, is_running, expected) in [
            (open, open, true, &[][..]),
            (drained, open, true, &[Notice]),
            (open, drained, true, &[Notice]),
            (open, drained, false, &[]),
            (drained, open, false, &[Critical]),
            (drained, drained, true, &[Critical, Critical]),
        ] {
            let (mut nodes, mut found) = ([node("a", true), node("b", is_running)], Vec::new());
            nodes[1].report.as_mut().unwrap().service = other;
            NodeWatch::default().look_at_service(("a", own), &nodes, 7, &mut found);
            let severities: Vec<_> = found.iter().map(|finding| finding.trouble.severity()).collect();
            assert_eq!(severities, expected, "{own:?} {other:?} {is_running}");
        }
    }

    #[test]
    fn alarms_and_files_are_told_at_once() {
        let mut found = Vec::new();
        let short = NodeFacts { memory_alarm: true, disk_alarm: true, open_files: 90, ..facts(500) };
        NodeWatch::default().look_at_facts(&short, &Place::Node, 7, &mut found);
        let troubles: Vec<&Trouble> = found.iter().map(|finding| &finding.trouble).collect();
        assert!(matches!(
            troubles[..],
            [
                Trouble::Node(NodeTrouble::MemoryAlarm { .. }),
                Trouble::Node(NodeTrouble::DiskAlarm { .. }),
                Trouble::Node(NodeTrouble::OpenFiles { open: 90, max: 100 }),
            ]
        ));
        assert!(found.iter().all(|finding| finding.since_ms == 7));
    }
}
