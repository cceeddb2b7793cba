//! Nodes that are to count no more, and whether the others can do without them. All of it is done by the node that leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::broker::Letter;
use crate::management::{ClusterNode, Part};
use crate::raft::{ALL, Member, Members, Node, Role};

use super::super::signals;
use super::hello::DEMOTES;
use super::{BEAT, Cluster, number_of, short_name};

/// How long the others have to show that they can do without a node: each tells of itself once a second.
const HEARING: Duration = Duration::from_millis(2500);
/// How long a change of members may take.
const CHANGE: Duration = Duration::from_secs(5);
const UNANSWERED: &str = "most of the nodes have to agree, and they do not answer";
/// How often it is looked whether a voter is to be replaced.
const RECONCILIATION: Duration = Duration::from_secs(1);

/// Voters that are of no help, and since when in milliseconds.
#[derive(Default)]
struct Absences(BTreeMap<String, u64>);

impl Absences {
    /// The voter that has been so for the longest time without a break, and that time.
    fn look(&mut self, nodes: &[ClusterNode], now_ms: u64) -> Option<(&str, Duration)> {
        let away = nodes.iter().filter(|node| is_missed(node, nodes));
        self.0 = away.map(|node| (node.name.clone(), self.0.get(&node.name).copied().unwrap_or(now_ms))).collect();
        let (name, since_ms) = self.0.iter().min_by_key(|(_, since_ms)| **since_ms)?;
        Some((name, Duration::from_millis(now_ms - since_ms)))
    }
}

/// Whether it is a voter that is away, or as good as that: one without disk space does not keep publishers going, nor one that the leader
/// has for moments only.
fn is_missed(node: &ClusterNode, nodes: &[ClusterNode]) -> bool {
    node.part == Part::Votes
        && (!node.is_running
            || flaps(node, nodes)
            || node.report.as_ref().is_some_and(|report| report.facts.disk_alarm))
}

/// Whether its way to the leader does.
fn flaps(node: &ClusterNode, nodes: &[ClusterNode]) -> bool {
    nodes.iter().any(|other| other.part == Part::Leads && other.unsteady.flapping.contains(&node.name))
}

/// Whether some node could take the place of a voter, with the log up to `position`.
fn has_spare(nodes: &[ClusterNode], position: u64) -> bool {
    nodes.iter().any(|node| is_spare(node, position) && !flaps(node, nodes))
}

/// The same of one node, however its way is.
fn is_spare(node: &ClusterNode, position: u64) -> bool {
    let is_well = node.report.as_ref().is_some_and(|report| report.trouble().is_none() && report.position >= position);
    node.part == Part::Learns && node.is_running && is_well
}

/// The voters without a node.
fn remaining<'a>(nodes: &'a [ClusterNode], name: &'a str) -> impl Iterator<Item = &'a ClusterNode> {
    nodes.iter().filter(move |node| node.name != name && node.part.is_voter())
}

/// What a node is that has not shown that it can write, since the nodes were as `before` and the log ended at that position.
fn why_not_heard(node: &ClusterNode, before: &[ClusterNode], position: u64) -> Option<&'static str> {
    let uptime = |node: &ClusterNode| node.report.as_ref().map(|report| report.facts.uptime_ms);
    match &node.report {
        // Its last report stays, and may be newer than the question.
        _ if !node.is_running => Some("away"),
        Some(report) if report.trouble().is_some() => report.trouble(),
        _ if before.iter().any(|old| old.name == node.name && uptime(old) == uptime(node)) => Some("silent"),
        Some(report) if report.position >= position => None,
        Some(_) | None => Some("behind"),
    }
}

/// Whether the other voters could go on without a node.
///
/// # Errors
///
/// Why not.
fn check_others(nodes: &[ClusterNode], name: &str) -> Result<(), String> {
    let voters = || remaining(nodes, name);
    let named =
        |node: &ClusterNode| node.name.clone() + if node.has_other_data { " (it runs, with other data)" } else { "" };
    let away: Vec<String> = voters().filter(|node| !node.is_running).map(named).collect();
    if voters().next().is_none() {
        return Err(format!(
            "{name} is the only node that counts: reset the others first, or forget_cluster_node those that are gone; or grow on non-voters"
        ));
    }
    if 2 * away.len() >= voters().count() {
        return Err(format!("the others could not go on without {name}, since these are away: {}", away.join(", ")));
    }
    Ok(())
}

impl Cluster {
    /// Takes a node out that is not there any more, or was stopped by `stop_app`.
    ///
    /// # Errors
    ///
    /// Why that cannot be done.
    pub(in crate::server) async fn forget(&self, name: &str) -> Result<(), String> {
        let _turn = self.releasing.acquire().await;
        let name = short_name(name);
        let (Member { node, .. }, _) = self.member(name)?;
        let whole_name = format!("rabbit@{name}");
        let is_stopped =
            |it: &ClusterNode| it.name == whole_name && it.report.as_ref().is_some_and(|it| it.service.stopped);
        let is_stopped =
            if name == self.own.0 { self.observer.service().stopped } else { self.nodes().iter().any(is_stopped) };
        if is_stopped && name == self.own.0 {
            check_others(&self.nodes(), &whole_name)?;
            return Err(format!("{whole_name} leads: another node has to, before this one can be taken out"));
        }
        // Of two voters none can be stopped first: the other one could not go on.
        let is_needed = self.members().voters().count() == 2 && self.members().voters().any(|voter| voter.node == node);
        if is_needed && name == self.own.0 {
            return Err(format!("{name} leads: drain it first, and leave it running until it is taken out"));
        }
        if let Some(learner) = self.nodes().iter().find(|node| is_needed && node.part == Part::Learns) {
            return Err(format!(
                "{name} is one of two nodes that count: wait until {} has everything and is a voter, or take that one out first",
                learner.name
            ));
        }
        if !is_needed && (name == self.own.0 || self.detector.lock().alive().any(|other| other == node.0)) {
            check_others(&self.nodes(), &whole_name)?;
            if !is_stopped {
                return Err(format!("{name} is running: stop it first (shutdown or stop_app)"));
            }
        }
        self.take_out(name).await
    }

    /// Takes out a node that runs, for its reset.
    ///
    /// # Errors
    ///
    /// Why that cannot be done.
    pub(in crate::server) async fn release(&self, name: &str) -> Result<(), String> {
        let _turn = self.releasing.acquire().await;
        let nodes = self.nodes();
        let Some(leaving) = nodes.iter().find(|node| node.name == name && node.part != Part::Outside) else {
            return Err(format!("{name} does not belong to the cluster"));
        };
        let is_own = short_name(name) == self.own.0;
        let can_leave = leaving.report.as_ref().is_some_and(|report| report.can_leave);
        if !(can_leave || is_own && self.acquaintances.names_nobody) {
            return Err(format!(
                "{name} would join again at once, by its cluster.peers or cluster.dns: stop it, take it out with \
                 forget_cluster_node, and empty its node.data_dir"
            ));
        }
        check_others(&nodes, name)?;
        if is_own {
            return Err(format!("{name} leads: another node has to, before this one can leave"));
        }
        self.take_out(short_name(name)).await
    }

    /// Has a node count for majorities no more, whether it is there or not. It keeps its data and its clients.
    ///
    /// # Errors
    ///
    /// Why that cannot be done.
    pub(in crate::server) async fn shrink(&self, name: &str) -> Result<(), String> {
        let _turn = self.releasing.acquire().await;
        let member = self.member(short_name(name))?;
        self.check_releases()?;
        if member.1 == Role::Voter {
            if self.members().voters().count() == 1 {
                return Err(format!("last_node: {name} is the only one that counts"));
            }
            check_others(&self.nodes(), name)?;
            self.hear_others(short_name(name)).await?;
        }
        if short_name(name) == self.own.0 {
            return Err(format!("{name} leads: have another node do so first"));
        }
        self.reassign(name, member, Role::NonVoter).await
    }

    /// Makes a non-voter a learner.
    ///
    /// # Errors
    ///
    /// Why that cannot be done.
    pub(in crate::server) async fn grow(&self, name: &str) -> Result<(), String> {
        let _turn = self.releasing.acquire().await;
        match self.member(short_name(name))? {
            member @ (_, Role::NonVoter) => self.reassign(name, member, Role::Learner).await,
            (_, Role::Voter | Role::Learner) => Ok(()),
        }
    }

    /// While this node leads: a voter that stays away becomes a learner, if there is one that can vote in its place, or it is one of four or six. In that order, so
    /// that no majority ever needs the spare before it has written something.
    pub(super) async fn reconcile(self: Arc<Self>) {
        let (mut absences, mut told) = (Absences::default(), None);
        // Under load no node has all, and what it has said is a second old.
        let mut positions = [u64::MAX; 3];
        loop {
            self.clock.next_multiple(RECONCILIATION).await;
            positions = [positions[1], positions[2], self.position()];
            let (nodes, patience) = (self.nodes(), self.observer.loaded.lock().config.cluster.replace_voter_after);
            let lost = absences.look(&nodes, self.now_ms()).filter(|(_, away)| patience.is_some_and(|it| *away >= it));
            let Some((name, _)) = lost.filter(|_| self.can_do_without_voter(&nodes, positions[0])) else {
                continue;
            };
            let failure = self.replace(name, positions[0]).await.err();
            if let Some(why) = failure.as_ref().filter(|_| failure != told) {
                tracing::warn!(node = name, why, "a voter that stays away or low on disk cannot be replaced now");
            }
            told = failure;
        }
    }

    /// Whether that leaves the cluster stronger: with a spare that has the log up to `position`, or as three of four voters survive
    /// one more loss. With an even number a spare is about to vote for somebody else.
    fn can_do_without_voter(&self, nodes: &[ClusterNode], position: u64) -> bool {
        let (voters, has_spare) = (self.members().voters().count(), has_spare(nodes, position));
        if voters.is_multiple_of(2) { voters > 2 && !has_spare } else { has_spare }
    }

    /// Unless it is back meanwhile, or the others cannot do without it any more.
    async fn replace(&self, name: &str, position: u64) -> Result<(), String> {
        let _turn = self.releasing.acquire().await;
        let member = self.member(short_name(name))?;
        self.check_releases()?;
        self.hear_others(short_name(name)).await?;
        let nodes = self.nodes();
        let is_away = nodes.iter().any(|node| node.name == name && is_missed(node, &nodes));
        if is_away && self.can_do_without_voter(&nodes, position) {
            self.reassign(name, member, Role::Learner).await?;
            tracing::warn!(
                node = name,
                "a voter has been away or low on disk for cluster.replace_voter_after: it is a learner now, and a spare is to vote if there is one"
            );
        }
        Ok(())
    }

    /// An earlier release that came to lead would have a non-voter vote again.
    fn check_releases(&self) -> Result<(), String> {
        let is_earlier =
            |node: &ClusterNode| node.is_running && self.links.is_before(number_of(short_name(&node.name)), DEMOTES);
        let earlier = self.nodes().into_iter().find(is_earlier);
        earlier.map_or(Ok(()), |node| Err(format!("{} is of an earlier release: update it first", node.name)))
    }

    fn member(&self, name: &str) -> Result<(Member, Role), String> {
        let member = self.members().of(Node(number_of(name))).filter(|_| !self.clashes(name));
        member.ok_or_else(|| format!("{name} does not belong to the cluster"))
    }

    /// Waits until the voters without a node have shown that they can write. Its removal holds as soon as it is proposed, and only they can
    /// commit it: that they were well a moment ago is not enough.
    async fn hear_others(&self, name: &str) -> Result<(), String> {
        let (name, position, until) =
            (format!("rabbit@{name}"), self.position(), tokio::time::Instant::now() + HEARING);
        let before = self.nodes();
        let objection = |node: &ClusterNode| match node.part {
            Part::Leads => signals::is_to_stop().then_some("stopping"),
            _ => why_not_heard(node, &before, position),
        };
        loop {
            let nodes = self.nodes();
            let unable =
                remaining(&nodes, &name).filter_map(|node| Some(format!("{} is {}", node.name, objection(node)?)));
            let unable: Vec<String> = unable.collect();
            if 2 * unable.len() < remaining(&nodes, &name).count() {
                return Ok(());
            }
            if tokio::time::Instant::now() >= until {
                return Err(format!("the others could not go on without {name}, since {}", unable.join(", ")));
            }
            tokio::time::sleep(BEAT / 5).await;
        }
    }

    /// Returns once that is committed: until then the node may be needed.
    async fn take_out(&self, name: &str) -> Result<(), String> {
        let node = Node(number_of(name));
        self.wait_until_filled(name).await?;
        self.hear_others(name).await?;
        // It may have been started meanwhile.
        self.wait_until_filled(name).await?;
        self.change(|| Letter::Remove(node), |members| members.of(node).is_none())
            .await
            .ok_or_else(|| format!("{UNANSWERED}: {name} may be out all the same, as cluster_status will show"))?;
        tracing::info!(node = name, "a node was taken out of the cluster");
        Ok(())
    }

    /// Whoever leads takes in a node that runs and has nothing: it cannot be told from one that asks to join.
    async fn wait_until_filled(&self, name: &str) -> Result<(), String> {
        let until = tokio::time::Instant::now() + CHANGE;
        while self.detector.lock().has_nothing(number_of(name)) {
            if tokio::time::Instant::now() >= until {
                return Err(format!(
                    "{name} is still being filled, and would be taken in again at once: wait until it has everything, or end its \
                     process (shutdown) and use forget_cluster_node"
                ));
            }
            tokio::time::sleep(BEAT).await;
        }
        Ok(())
    }

    /// What was checked is of the member as it was then: if that has changed otherwise meanwhile, nothing is done.
    async fn reassign(&self, name: &str, member: (Member, Role), to: Role) -> Result<(), String> {
        let is_over = |members: &Members| member.1 == to || members.of(member.0.node) != Some(member);
        let members = self.change(|| Letter::Reassign(member, to), is_over).await.ok_or_else(|| {
            format!("{UNANSWERED}: the part of {name} may change all the same, as cluster_status will show")
        })?;
        // A learner may be a voter by now.
        match members.of(member.0.node) {
            Some((_, role)) if (role == Role::NonVoter) == (to == Role::NonVoter) => Ok(()),
            Some(_) | None => Err(format!("the part of {name} has just changed in another way: ask again")),
        }
    }

    /// Asks for a change until the members are so, and returns them once that is committed. None if that takes too long, or another node leads.
    async fn change(&self, letter: impl Fn() -> Letter, is_so: impl Fn(&Members) -> bool) -> Option<Members> {
        let standing = self.standing();
        let committed = async {
            let (members, index) = loop {
                let group = self.log.group(ALL)?;
                let members = Members::of_group(&group);
                if is_so(&members) {
                    break (members, group.last);
                }
                // It comes to nothing while another change is under way.
                self.journal.tell(letter());
                tokio::time::sleep(BEAT).await;
            };
            while self.log.group(ALL)?.commit < index {
                tokio::time::sleep(BEAT / 10).await;
            }
            // Another leader has other proposals under these numbers.
            (self.standing() == standing && is_so(&self.members())).then_some(members)
        };
        tokio::time::timeout(CHANGE, committed).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::management::NodeReport;

    fn node(name: &str, part: Part) -> ClusterNode {
        let (name, address, report) =
            (name.to_owned(), String::new(), NodeReport { position: 7, ..NodeReport::default() });
        ClusterNode { address, part, report: Some(report), ..ClusterNode::reaching(&name, "") }
    }

    #[test]
    fn a_voter_that_has_answered_and_ended_is_not_counted_on() {
        let before = [node("b", Part::Votes)];
        let mut now = before[0].clone();
        assert_eq!(why_not_heard(&now, &before, 7), Some("silent"));
        now.report.as_mut().unwrap().facts.uptime_ms += 1;
        assert_eq!([7, 8].map(|position| why_not_heard(&now, &before, position)), [None, Some("behind")]);
        now.report.as_mut().unwrap().facts.is_stopping = true;
        assert_eq!(why_not_heard(&now, &before, 7), Some("stopping"));
        assert_eq!(why_not_heard(&ClusterNode { is_running: false, ..now }, &before, 7), Some("away"));
    }

    #[test]
    fn only_an_unbroken_absence_of_a_voter_counts() {
        let mut absences = Absences::default();
        for (now_ms, away, longest) in [
            (0, "d", None),
            (10, "cd", Some(("c", 0))),
            (20, "bcd", Some(("c", 10))),
            (30, "b", Some(("b", 10))),
            (40, "c", Some(("c", 0))),
        ] {
            let nodes = [node("b", Part::Votes), node("c", Part::Votes), node("d", Part::Learns)];
            let nodes = nodes.map(|node| ClusterNode { is_running: !away.contains(&node.name), ..node });
            assert_eq!(absences.look(&nodes, now_ms).map(|(name, time)| (name, time.as_millis())), longest);
        }
    }

    #[test]
    fn a_voter_whose_way_to_the_leader_flaps_is_away_also_in_its_good_moments() {
        for (part, is_away) in [(Part::Leads, true), (Part::Votes, false)] {
            let mut nodes = [node("a", part), node("b", Part::Votes)];
            nodes[0].unsteady.flapping.push("b".to_owned());
            assert_eq!(is_missed(&nodes[1], &nodes), is_away);
        }
    }

    #[test]
    fn nor_is_such_a_learner_a_spare() {
        let mut nodes = [node("a", Part::Leads), node("d", Part::Learns)];
        assert!(has_spare(&nodes, 7));
        nodes[0].unsteady.flapping.push("d".to_owned());
        assert!(!has_spare(&nodes, 7));
    }

    #[test]
    fn a_spare_is_a_learner_that_is_there_with_everything_and_with_space() {
        let mut learner = node("d", Part::Learns);
        assert!(is_spare(&learner, 7) && !is_spare(&learner, 8) && !is_spare(&node("d", Part::Abstains), 7));
        assert!(!is_spare(&ClusterNode { is_running: false, ..learner.clone() }, 7));
        learner.report.as_mut().unwrap().facts.disk_alarm = true;
        assert!(!is_spare(&learner, 7));
    }
}
