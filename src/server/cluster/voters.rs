//! Nodes that are to count no more, and whether the others can do without them. All of it is done by the node that leads.

use std::time::Duration;

use crate::broker::Letter;
use crate::management::{ClusterNode, Part};
use crate::raft::{ALL, Members, Node};

use super::{BEAT, Cluster, number_of, short_name};

/// How long the others have to show that they can do without a node: each tells of itself once a second.
const HEARING: Duration = Duration::from_millis(2500);
/// How long it may take to take a node out.
const REMOVAL: Duration = Duration::from_secs(5);

/// The voters without a node.
fn remaining<'a>(nodes: &'a [ClusterNode], name: &'a str) -> impl Iterator<Item = &'a ClusterNode> {
    nodes.iter().filter(move |node| node.name != name && matches!(node.part, Part::Leads | Part::Votes))
}

/// Whether the other voters could go on without a node.
///
/// # Errors
///
/// Why not.
fn check_others(nodes: &[ClusterNode], name: &str) -> Result<(), String> {
    let voters = || remaining(nodes, name);
    let away: Vec<&str> = voters().filter(|node| !node.is_running).map(|node| &*node.name).collect();
    if voters().next().is_none() {
        return Err(format!(
            "{name} is the only node that counts: reset the others first, or forget_cluster_node those that are gone"
        ));
    }
    if 2 * away.len() >= voters().count() {
        return Err(format!("the others could not go on without {name}, since these are away: {}", away.join(", ")));
    }
    Ok(())
}

impl Cluster {
    /// Takes a node out that is not there any more.
    ///
    /// # Errors
    ///
    /// Why that cannot be done.
    pub(in crate::server) async fn forget(&self, name: &str) -> Result<(), String> {
        let name = short_name(name);
        let node = Node(number_of(name));
        if self.members().of(node).is_none() || self.clashes(name) {
            return Err(format!("{name} does not belong to the cluster"));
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
            check_others(&self.nodes(), &format!("rabbit@{name}"))?;
            return Err(format!("{name} is running: stop it first (shutdown; stop_app leaves its process running)"));
        }
        self.take_out(name).await
    }

    /// Takes out a node that runs, for its reset.
    ///
    /// # Errors
    ///
    /// Why that cannot be done.
    pub(in crate::server) async fn release(&self, name: &str) -> Result<(), String> {
        // Whether the others can do without it depends on who has left before.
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

    /// Waits until the voters without a node have shown that they can write. Its removal holds as soon as it is proposed, and only they can
    /// commit it: that they were well a moment ago is not enough.
    async fn hear_others(&self, name: &str) -> Result<(), String> {
        let (name, position, until) =
            (format!("rabbit@{name}"), self.position(), tokio::time::Instant::now() + HEARING);
        let before = self.nodes();
        let uptime = |node: &ClusterNode| node.report.as_ref().map(|report| report.facts.uptime_ms);
        let objection = |node: &ClusterNode| match &node.report {
            _ if node.part == Part::Leads => None,
            Some(report) if node.is_running && report.facts.disk_alarm => Some("is low on disk"),
            _ if before.iter().any(|old| old.name == node.name && uptime(old) == uptime(node)) => Some("says nothing"),
            Some(report) if report.position >= position => None,
            Some(_) | None => Some("is behind"),
        };
        loop {
            let nodes = self.nodes();
            let unable =
                remaining(&nodes, &name).filter_map(|node| Some(format!("{} {}", node.name, objection(node)?)));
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
        self.hear_others(name).await?;
        let committed = async {
            let mut removed_by = None;
            loop {
                let group = self.log.group(ALL).filter(|group| Members::of_group(group).of(node).is_none());
                let Some(group) = group else {
                    // It comes to nothing while another change is under way.
                    self.journal.tell(Letter::Remove(node));
                    tokio::time::sleep(BEAT).await;
                    continue;
                };
                if group.commit >= *removed_by.get_or_insert(group.last) {
                    return;
                }
                tokio::time::sleep(BEAT / 10).await;
            }
        };
        let unanswered = |_| {
            format!(
                "most of the nodes have to agree, and they do not answer: {name} may be out all the same, as cluster_status will show"
            )
        };
        tokio::time::timeout(REMOVAL, committed).await.map_err(unanswered)?;
        tracing::info!(node = name, "a node was taken out of the cluster");
        Ok(())
    }
}
