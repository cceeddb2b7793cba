//! What follows for the node that leads from how the others are: whose alarms block publishers, and who could lead instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::broker::Letter;
use crate::log::{CommitError, LogError};
use crate::management::{ClusterNode, NodeReport, Part};
use crate::raft::{Node, Standing};

use super::super::alarms::heed;
use super::super::settings::millis;
use super::super::{Shared, shards, signals};
use super::hello::Purpose;
use super::pace::Pace;
use super::shortage::{Heir, Look, Own, Shortage};
use super::stall::{QUICK_MS, SLOW_MS};
use super::timekeeping::ERROR_MIN_MS;
use super::{BEAT, Cluster, HAND_OVER, House, OVERSIGHT, RETRY, links, number_of, short_name};

/// Bytes of a watermark below which the budgets of clients stay as they are.
const WATERMARK_MIN: u64 = 32 << 20;
/// Between two attempts to have another one lead.
const RELIEF: Duration = Duration::from_secs(5);
/// For so long a node that could not open a broker is not chosen: two such would hand the lead to each other, and never to a third. And
/// for as long as so many others may take to fail likewise.
const UNFIT: Duration = Duration::from_secs(10);
const UNFIT_OTHERS: u32 = 4;
/// Transfers in a row that such a node tries before it begins anew: five seconds.
const TRANSFERS: u32 = 6;
/// Bytes above its limit with which a node has more room for sure than one below: the files of two nodes are never the same.
const AMPLE: u64 = 128 << 20;
/// Looks for which a drained node waits for clients that do not answer its close: five seconds.
const DRAINING: u32 = 20;
/// Looks for which a node whose certificate ends waits to hear the same of the others: three seconds.
const ENDING: u32 = 12;
/// How long a node that gives way waits for its log, at most.
const LAST_WRITE: Duration = Duration::from_millis(500);
/// How long the queues stand still for a transfer: as long as the group proposes nothing for it.
const TRANSFER: Duration = Duration::from_millis(800);
/// How long its last deliveries have to reach the nodes of their clients, which then stop listening.
const LAST_DELIVERIES: Duration = Duration::from_millis(50);

/// Of a node that is drained, whose disk is slow or whose certificate ends, and is elected again and again. Of the process, which outlives its terms.
static PACE: Pace = Pace::new();

/// Alarms of other nodes that block publishers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server) struct OtherAlarms {
    pub(in crate::server) memory: bool,
    pub(in crate::server) disk: bool,
}

/// Any node's memory counts, unless it is stopped: it holds what its clients publish. Disks count when those with room are no majority; until then a
/// full one is like a node that is away, and wakes nobody at night.
pub(super) fn alarms(nodes: &[ClusterNode]) -> OtherAlarms {
    let voters = nodes.iter().filter(|node| node.part.is_voter()).count();
    let there = || heard(nodes).filter(|(node, _)| node.part == Part::Votes);
    let short = there().filter(|(_, report)| report.facts.disk_alarm).count();
    OtherAlarms {
        memory: heard(nodes).any(|(_, report)| report.blocks_publishers()),
        disk: short > 0 && 1 + there().count() - short <= voters / 2,
    }
}

/// The voter that is to lead next, of those that stay, have disk space, can open a broker and reach most voters: one whose certificate lasts before others, as nobody could connect to those; then one with the time of this node, one in service, one that reaches the others, one without damage, one whose disk is quick, one with ample space, then the one that lacks least.
pub(super) fn heir(nodes: &[ClusterNode]) -> Option<(&ClusterNode, &NodeReport)> {
    let voters = || nodes.iter().filter(|node| node.part.is_voter());
    let can_be_elected = |node: &ClusterNode| {
        voters().filter(|it| it.is_running && !node.would_lose(it, nodes)).count() > voters().count() / 2
    };
    let able = heard(nodes).filter(|(node, report)| node.part == Part::Votes && report.trouble().is_none());
    able.filter(|(node, report)| !report.cannot_lead() && can_be_elected(node)).min_by_key(|(node, report)| {
        (
            report.certificate_ends,
            node.time_ahead_ms.unsigned_abs() >= ERROR_MIN_MS,
            report.service.drained,
            report.service.is_closed(),
            node.losses(nodes).count(),
            node.is_locked_in(nodes),
            report.awaits_repair,
            report.sluggish_ms > Some(QUICK_MS),
            !has_ample_space(report),
            node.behind,
        )
    })
}

fn has_ample_space(report: &NodeReport) -> bool {
    report.facts.disk_free.saturating_sub(report.facts.disk_limit) >= AMPLE
}

/// Whether most voters are there and can write, without the one that leads.
fn others_can_elect(nodes: &[ClusterNode]) -> bool {
    are_most(nodes, |node| node.is_running && node.report.as_ref().is_some_and(|report| report.trouble().is_none()))
}

/// Whether that holds of most voters, without the one that leads. Otherwise it stays: only nodes whose certificates last could move their clients.
/// One that is away counts by what it said last: it cannot come back to a leader whose certificate has ended.
pub(super) fn most_certificates_last(nodes: &[ClusterNode]) -> bool {
    are_most(nodes, |node| node.report.as_ref().is_none_or(|report| !report.certificate_ends))
}

/// Whether confirms would be quick with that node leading. Where disks are alike they are slow together, and the lead would go round.
fn would_be_quick(heir: &ClusterNode, nodes: &[ClusterNode]) -> bool {
    let is_quick = |node: &ClusterNode| {
        node.is_running
            && node
                .report
                .as_ref()
                .is_some_and(|it| it.sluggish_ms.is_some_and(|ms| ms <= QUICK_MS) && it.trouble().is_none())
    };
    is_quick(heir) && objection(heir).is_none() && heir.losses(nodes).next().is_none() && are_most(nodes, is_quick)
}

fn are_most(nodes: &[ClusterNode], is_such: impl Fn(&ClusterNode) -> bool) -> bool {
    let voters = nodes.iter().filter(|node| node.part.is_voter()).count();
    nodes.iter().filter(|node| node.part == Part::Votes && is_such(node)).count() > voters / 2
}

impl Cluster {
    /// The alarms of other nodes that block publishers here, if this one leads.
    pub(in crate::server) fn other_alarms(&self) -> OtherAlarms {
        alarms(&self.nodes())
    }

    /// Tells the clients of this node whether memory is short, on it or on the one that leads; nothing of theirs is on others.
    pub(super) fn note_memory(&self, own: &NodeReport) {
        // A watermark of 0 is how operators block publishers for a while.
        let is_short = |report: &NodeReport| report.facts.memory_alarm && report.facts.memory_limit > 0;
        let leader = self.leader();
        let is_short_there = leader.is_some_and(|it| self.reports.lock().get(&it.0).is_some_and(|it| is_short(&it.0)));
        self.clients.is_memory_short.store(is_short(own) || is_short_there, Ordering::Relaxed);
        // A broker knows how much of what is resident is free.
        let used = self.house().map_or(own.facts.memory_used, |house| house.shared.alarms.memory().0);
        // All that comes in here goes there.
        self.clients.intakes.limit(if is_short_there { u64::MAX } else { used }, own.facts.memory_limit);
        self.clients.intakes.limit_backlog(self.house().is_none().then_some(own.facts.memory_limit));
        // One that is next to nothing is meant to block publishers, while consumers go on.
        if let watermark @ WATERMARK_MIN.. = own.facts.memory_limit {
            self.clients.kept.limit(watermark);
            self.clients.large.limit(watermark);
            self.reading.limit(watermark);
        }
    }

    /// Puts the alarms of other nodes in force.
    pub(super) fn heed_alarms(&self) {
        let _alone = self.heeding.lock();
        self.house().into_iter().for_each(|house| heed(&house.shared, self.other_alarms()));
    }

    fn own_disk(&self, shared: &Shared) -> Own {
        if !shared.alarms.is_own_disk_short() {
            Own::Well
        } else if self.log.awaits_repair() {
            Own::Damaged
        } else {
            Own::Short
        }
    }

    /// While this node leads: heeds the alarms of the others, and has one of them lead if this one should not.
    pub(super) async fn oversee(self: Arc<Self>, house: Arc<House>) {
        let (mut drained, mut ending, mut shortage) = (0_u32, 0_u32, Shortage::new());
        loop {
            self.clock.next_multiple(OVERSIGHT).await;
            let nodes = self.nodes();
            house.advertise(&nodes);
            if nodes.len() > 1 && !signals::is_to_stop() {
                // It may have been alone when it was taken out of service.
                house.shared.broker.renew_leases(self.clock.now());
            }
            self.heed_alarms();
            // Not at the first look: who has asked for it gets an answer before.
            drained = if self.observer.adjustments.lock().service.drained { drained.saturating_add(1) } else { 0 };
            let is_drained = drained > 1 && (house.is_drained() || drained > DRAINING);
            ending = if self.keys.load().is_ending() { ending.saturating_add(1) } else { 0 };
            let is_slow = self.waits.slow_ms.load(Ordering::Relaxed) >= SLOW_MS;
            if drained == 0 && ending == 0 && !is_slow {
                PACE.forget();
            }
            let heir = heir(&nodes);
            let is_short = shortage.gives_way(Look {
                own: self.own_disk(&house.shared),
                heir: heir
                    .map(|(_, it)| Heir { has_ample_space: has_ample_space(it), awaits_repair: it.awaits_repair }),
                others_can_elect: others_can_elect(&nodes),
                others_are_short: alarms(&nodes).disk,
            });
            let Some((heir, report)) = heir else { continue };
            let why = if is_short {
                "the disk is full here, or its files cannot be opened or read"
            } else if report.service.drained || report.awaits_repair || house.shared.broker.is_stopping() {
                continue;
            } else if is_drained {
                "this node is under maintenance"
            } else if ending > ENDING && !report.certificate_ends && most_certificates_last(&nodes) {
                "cluster.certificate_file ends within a minute, or has"
            } else if is_slow && would_be_quick(heir, &nodes) {
                "syncs take seconds here, and not on most other nodes"
            } else {
                continue;
            };
            if !is_short && !PACE.allows(self.now_ms()) {
                continue;
            }
            tracing::warn!(node = heir.name, "{why}: another node is to lead");
            let (heir, was_stuck) = (Node(number_of(short_name(&heir.name))), self.journal.is_stuck());
            if is_short {
                // Consumers are not to wait for a disk that may never answer.
                self.journal.tell(Letter::HandOver(heir));
            } else if self.give_way(heir, || true).await {
                return;
            }
            if tokio::time::timeout(RELIEF, self.wait_until_gone(heir)).await.is_ok() {
                continue;
            }
            // To hand over is to write, too.
            if was_stuck && self.journal.is_stuck() && others_can_elect(&self.nodes()) {
                tracing::error!("nothing can be written here: this node begins anew, and the others choose who leads");
                self.begins_anew.send_replace(true);
            }
        }
    }

    /// Has another node lead, as this one is elected and lacks what it takes to open a broker, which it `took` so long to find out: all clients
    /// would wait for it. It writes meanwhile, and counts its `transfers`. Whether it is to follow now; otherwise it is time to try again.
    ///
    /// # Errors
    ///
    /// The log has failed.
    pub(in crate::server) async fn stand_aside(&self, took: Duration, transfers: &mut u32) -> Result<bool, LogError> {
        if self.unfit_until.swap(self.now_ms() + millis(UNFIT + took * UNFIT_OTHERS), Ordering::Relaxed)
            <= self.now_ms()
        {
            self.report();
        }
        let heir = heir(&self.nodes()).map(|(heir, _)| Node(number_of(short_name(&heir.name))));
        heir.into_iter().for_each(|heir| self.journal.tell(Letter::HandOver(heir)));
        *transfers = if heir.is_some() { transfers.saturating_add(1) } else { 0 };
        let (leads, until) = (|| matches!(self.standing(), Standing::Leads(_)), Instant::now() + TRANSFER);
        while leads() && Instant::now() < until {
            self.journal.wait(BEAT).await;
            tokio::task::yield_now().await;
            match self.journal.follow() {
                Ok(_) => {}
                Err(CommitError::Failed(error)) => return Err(error),
                Err(CommitError::Full | CommitError::NoSpace { .. }) => tokio::time::sleep(RETRY).await,
            }
        }
        if !leads() {
            tracing::warn!("this node has no broker, and does not lead any more");
        } else if *transfers >= TRANSFERS && others_can_elect(&self.nodes()) {
            // To hand over is to write, and to read what the heir lacks.
            tracing::error!("the lead cannot be handed over: this node begins anew, and the others choose who leads");
            self.begins_anew.send_replace(true);
        }
        Ok(!leads() || self.is_ending())
    }

    /// Lets a node lead, with all that was done here: deliveries and acknowledgements are written lazily, and nothing is proposed
    /// during a transfer. Whether this one leads no more; otherwise it goes on, unless it stops. `is_wanted` is asked at the last moment.
    pub(super) async fn give_way(&self, heir: Node, is_wanted: impl FnOnce() -> bool) -> bool {
        let Some(house) = self.house() else { return false };
        let Shared { broker, clock, .. } = &*house.shared;
        shards::wind_down(broker, *clock).await;
        shards::halt_letters(broker, *clock).await;
        broker.pause();
        let (written, ()) = tokio::join!(
            tokio::time::timeout(LAST_WRITE, broker.wait_until_durable()),
            tokio::time::sleep(LAST_DELIVERIES)
        );
        if written.is_err() {
            tracing::warn!(
                "the last of this node's work was not on its disk and most others in time: messages may come again, as after a crash"
            );
        }
        let is_wanted = is_wanted();
        if is_wanted {
            self.journal.tell(Letter::HandOver(heir));
            if self.is_deposed_within(TRANSFER).await {
                return true;
            }
        }
        if broker.is_stopping() {
            // Its consumers have gone to the next node: what became due now would be delivered to nobody.
            broker.wind_down(clock.now());
        } else {
            broker.resume();
        }
        is_wanted
            && tokio::select! {
                biased;
                is_deposed = self.is_deposed_within(HAND_OVER.saturating_sub(TRANSFER)) => is_deposed,
                () = self.wait_until_gone(heir) => false,
            }
    }

    /// A node that is to stop may wait seconds for its clients. Meanwhile it writes and votes, but would open no broker: it is not to be
    /// elected, chosen or counted on.
    pub(super) async fn withdraw_at_stop(self: Arc<Self>) {
        signals::reason().await;
        self.journal.tell(Letter::Withdraw);
        self.report();
    }

    /// Whether another node is there, and has not said that it stops.
    pub(super) fn stays(&self, node: Node) -> bool {
        let is_stopping = self.reports.lock().get(&node.0).is_some_and(|(report, _)| report.facts.is_stopping);
        !is_stopping && self.detector.lock().alive().any(|other| other == node.0)
    }

    /// Nothing more is to be expected of an heir then, and another one can be chosen.
    async fn wait_until_gone(&self, heir: Node) {
        while self.stays(heir) {
            tokio::time::sleep(BEAT).await;
        }
    }

    /// Logs who leads after this node, which may also have been deposed for want of a majority.
    pub(super) async fn tell_successor(&self) {
        let _ = tokio::time::timeout(TRANSFER, self.view().wait_for(|view| view.leader.is_some())).await;
        match self.leader() {
            Some(leader) => tracing::info!(node = self.name_of(leader), "another node leads from now on"),
            None => tracing::warn!("this node does not lead any more, and knows of no other that does"),
        }
    }

    async fn is_deposed_within(&self, time: Duration) -> bool {
        tokio::time::timeout(time, self.deposed()).await.is_ok()
    }

    /// Has the node with that name lead, once whoever wants that has an answer. The log says `why`.
    ///
    /// # Errors
    ///
    /// Why it is not to.
    pub(in crate::server) async fn transfer(self: Arc<Self>, name: &str, why: &str) -> Result<(), String> {
        let (heir, nodes) = (number_of(short_name(name)), self.nodes());
        let found = nodes.iter().find(|node| node.name == name);
        let wins_majority = found.is_some_and(|node| node.would_win_majority(&nodes));
        let against = if wins_majority { obstacle } else { objection };
        if let Some(reason) = found.map_or(Some("is not known"), against) {
            return Err(format!("{name} cannot lead, it {reason}"));
        }
        if !wins_majority && let Some(other) = found.and_then(|node| node.losses(&nodes).next()) {
            return Err(format!("{name} cannot lead, it is cut off from {other}"));
        }
        // What is known of it is a second old, and clients are not to wait for nothing. One that is locked in or refused cannot ask.
        let is_locked_in = nodes.iter().any(|node| node.part == Part::Leads && node.is_locked_in(&nodes));
        if !is_locked_in
            && !wins_majority
            && let Err(error) = links::open(&self, heir, 0, (Purpose::Order, None)).await
        {
            return Err(format!("{name} cannot lead, it does not answer: {error}"));
        }
        let house = self.house_for(None)?;
        match &mut *house.chosen.lock() {
            Some(chosen) if chosen == name => return Ok(()),
            Some(chosen) => return Err(format!("{chosen} is about to lead: somebody has asked for that")),
            chosen => *chosen = Some(name.to_owned()),
        }
        tracing::warn!(node = name, "{why}");
        let name = name.to_owned();
        Arc::clone(&house.shared).tasks.spawn(async move {
            tokio::time::sleep(OVERSIGHT).await;
            // Who has drained it meanwhile was told that it does not lead.
            let is_wanted = || self.nodes().iter().any(|node| node.name == name && against(node).is_none());
            if !self.give_way(Node(heir), is_wanted).await {
                tracing::warn!(node = house.chosen.lock().take(), "the node that was chosen has not taken over");
            }
        });
        Ok(())
    }
}

/// Why a node that was chosen is not to lead.
pub(super) fn objection(node: &ClusterNode) -> Option<&'static str> {
    obstacle(node).or_else(|| {
        let report = node.report.as_ref()?;
        if report.service.is_closed() {
            Some("takes no clients: it is drained, stopped or suspended")
        } else if report.facts.memory_alarm {
            Some(SHORT)
        } else if report.slow_ms >= Some(SLOW_MS) {
            Some("has a disk whose syncs take seconds")
        } else if node.time_ahead_ms.unsigned_abs() >= ERROR_MIN_MS {
            Some("has a time that differs from the leader's by a minute or more, and messages would expire by that; drain moves the lead all the same")
        } else {
            None
        }
    })
}

/// Those of the reasons that hold even if a majority waits for it: it may be the only one of them that the leader still reaches.
pub(super) fn obstacle(node: &ClusterNode) -> Option<&'static str> {
    let Some(report) = node.report.as_ref().filter(|_| node.is_running) else { return Some("is away") };
    if report.facts.is_stopping {
        Some("is stopping")
    } else if node.part == Part::Abstains {
        Some("is a non-voter: grow has it vote again")
    } else if node.part != Part::Votes {
        Some("does not vote: it is catching up, or one more than an odd number")
    } else if report.facts.disk_alarm {
        Some(SHORT)
    } else if report.cannot_lead() {
        Some("can open no more files, or has just failed to lead and its log says why")
    } else if report.awaits_repair {
        Some("waits for the repair of a damaged file")
    } else if report.certificate_ends {
        Some("has a cluster.certificate_file that ends within a minute, or has ended")
    } else {
        None
    }
}

const SHORT: &str = "is short of disk space or memory";

fn heard(nodes: &[ClusterNode]) -> impl Iterator<Item = (&ClusterNode, &NodeReport)> {
    let there = nodes.iter().filter(|node| node.is_running && node.part != Part::Outside);
    there.filter_map(|node| Some((node, node.report.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader, and a voter for each word.
    fn nodes(others: &str) -> Vec<ClusterNode> {
        let node = |word: &str| {
            let mut report = NodeReport::default();
            (report.facts.memory_alarm, report.facts.disk_alarm) = (word == "memory", word == "disk");
            (report.service.drained, report.certificate_ends) = (word == "drained", word == "ending");
            (report.facts.is_stopping, report.has_failed_to_lead) = (word == "stopping", word == "unfit");
            (report.facts.open_files, report.facts.open_files_max) = (50, if word == "files" { 53 } else { 100 });
            report.slow_ms = (word != "earlier").then_some(if word == "slow" { SLOW_MS } else { QUICK_MS });
            report.sluggish_ms = if word == "sluggish" { Some(SLOW_MS) } else { report.slow_ms };
            report.facts.disk_free = if word == "tight" { AMPLE - 1 } else { AMPLE };
            let (part, report) = if word == "leader" { (Part::Leads, None) } else { (Part::Votes, Some(report)) };
            let (is_running, behind) = (word != "away", u64::from(word == "behind"));
            let time_ahead_ms = if word == "early" { 60_000 } else { 0 };
            ClusterNode { part, is_running, behind, time_ahead_ms, report, ..ClusterNode::reaching(word, "") }
        };
        ["leader"].into_iter().chain(others.split(' ')).map(node).collect()
    }

    #[test]
    fn operators_cannot_choose_a_node_that_is_unwell() {
        let nodes = nodes("well behind away drained disk memory ending stopping slow early unfit");
        let chosen = nodes[1..].iter().filter(|node| objection(node).is_none());
        assert_eq!(chosen.map(|node| &*node.name).collect::<Vec<_>>(), ["well", "behind"]);
    }

    #[test]
    fn a_leader_whose_certificate_ends_stays_unless_those_of_most_voters_last() {
        let others = ["well well", "well ending", "well away", "ending away", "well well well ending"];
        assert_eq!(others.map(|others| most_certificates_last(&nodes(others))), [true, false, true, false, true]);
    }

    #[test]
    fn a_leader_whose_disk_is_slow_stays_unless_those_of_most_voters_are_quick() {
        let hardly_better = nodes("well sluggish");
        assert!(!would_be_quick(&hardly_better[1], &hardly_better));
        let others = ["well well", "well slow", "well away", "well earlier", "memory well", "well well well slow"];
        let gives_way = others.map(nodes).map(|nodes| would_be_quick(&nodes[1], &nodes));
        assert_eq!(gives_way, [true, false, false, false, false, true]);
    }

    #[test]
    fn an_heir_reaches_the_others_if_one_does() {
        let node = |(name, reached, behind)| ClusterNode { behind, ..ClusterNode::reaching(name, reached) };
        let nodes = [("b", "ac", 0), ("c", "abd", 9), ("d", "ac", 0)].map(node);
        assert_eq!(heir(&nodes).map(|(node, _)| &*node.name), Some("c"));
    }

    #[test]
    fn no_node_is_an_heir_that_could_not_be_elected() {
        let leader = ClusterNode { part: Part::Leads, report: None, ..ClusterNode::reaching("a", "") };
        let around = |reached: [&str; 4]| {
            let others =
                ["b", "c", "d", "e"].into_iter().zip(reached).map(|(name, it)| ClusterNode::reaching(name, it));
            heir(&others.chain([leader.clone()]).collect::<Vec<_>>()).map(|(node, _)| node.name.clone())
        };
        assert_eq!((around(["a"; 4]), around(["a", "ad", "ac", "a"])), (None, Some("c".to_owned())));
    }

    #[test]
    fn alarms_and_heirs() {
        for (others, memory, disk, next) in [
            ("behind well", false, false, Some("well")),
            ("early behind", false, false, Some("behind")),
            ("slow behind", false, false, Some("behind")),
            ("well memory", true, false, Some("well")),
            ("drained behind", false, false, Some("behind")),
            ("ending tight", false, false, Some("tight")),
            ("drained ending", false, false, Some("drained")),
            ("tight behind", false, false, Some("behind")),
            ("disk drained", false, false, Some("drained")),
            ("stopping drained", false, false, Some("drained")),
            ("unfit drained", false, false, Some("drained")),
            ("unfit files", false, false, None),
            ("disk disk", false, true, None),
            ("disk away", false, true, None),
            ("away away", false, false, None),
            ("disk disk well well", false, false, Some("well")),
            ("disk disk away well", false, true, Some("well")),
        ] {
            let nodes = nodes(others);
            assert_eq!(alarms(&nodes), OtherAlarms { memory, disk }, "{others}");
            assert_eq!(heir(&nodes).map(|(node, _)| &*node.name), next, "{others}");
        }
    }
}
