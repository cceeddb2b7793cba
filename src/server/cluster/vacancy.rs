//! Why no node leads, as far as this one can tell, in words.

use crate::management::{ClusterNode, NodeReport};
use crate::raft::{Node, Past};

use super::joining::TAKEN_OUT;
use super::{Cluster, membership, number_of, short_name};

impl Cluster {
    /// For the log, and for whoever asks this node anything meanwhile.
    pub(super) fn why_nobody_leads(&self) -> String {
        let named = |node: ClusterNode| {
            let own = || self.log.is_short().then_some("low on disk");
            let trouble = node.report.as_ref().map_or_else(own, NodeReport::disk_trouble);
            let trouble = self.is_broken(&node).then_some("damaged").or(trouble);
            node.name + &trouble.map(|trouble| format!(" ({trouble})")).unwrap_or_default()
        };
        let there: Vec<String> = self.nodes().into_iter().filter(|node| node.is_running).map(named).collect();
        let refused = |(node, why): (&u16, &String)| format!("; {} refuses it: {why}", self.name_of(Node(*node)));
        let refusals: String = self.refusals.lock().iter().map(refused).collect();
        let others_have_data = self.links.nodes().into_iter().any(|node| self.detector.lock().has_data(node));
        let unheard = self.detector.lock().unheard_leader().and_then(|node| self.links.name_of(node));
        let is_forming = self.is_forming(&self.members());
        let leader = self.leader().map(|node| format!("rabbit@{}", self.name_of(node)));
        let why = if self.is_taken_out() {
            format!("no node leads that this one belongs to: it {TAKEN_OUT}")
        } else if is_forming {
            self.who_is_to_begin()
        } else if self.is_damaged() {
            "no node leads, and this one has not got all that the others had: it waits for them".to_owned()
        } else if let Some(awaited) = self.awaited() {
            format!(
                "no node leads that this one knows of: it has nothing, and waits to be taken in by {awaited}; reset ends that"
            )
        } else if Past::of(&self.log) == Past::Nothing && !others_have_data {
            "no node leads, the cluster has not begun: the first time all nodes have to be there, by cluster.peers, or \
             cluster.size and every address of cluster.dns. If it has, and this node has lost its disk, it waits for the others"
                .to_owned()
        } else if let Some(leader) = unheard.filter(|_| refusals.is_empty()) {
            format!(
                "no node leads that this one hears: others follow rabbit@{leader}, so look at the network between the two, and at its disk"
            )
        } else if let Some(leader) = leader.as_ref().filter(|leader| self.links.unsteady().shut.contains(leader)) {
            format!(
                "no node leads that this one can connect to: it follows {leader}{}",
                if refusals.is_empty() { ", so look at the network between the two" } else { "" }
            )
        } else if let Some(leader) = leader {
            membership::what_is_awaited(&leader, &self.nodes(), self.log.awaits_repair())
        } else {
            membership::who_is_needed(&self.members())
        };
        let (term, last) = self.last_entry();
        let way_out = if refusals.is_empty() && !is_forming { self.way_out() } else { String::new() };
        format!(
            "{why}; there: {}{}{}; this node has the log up to term {term}, entry {last}{refusals}{way_out}",
            there.join(", "),
            self.who_is_reached_in_vain(),
            self.who_is_heard_in_vain()
        )
    }

    /// Nodes that speak to this one, and to which it has no connection of its own: they hear nothing of it.
    fn who_is_heard_in_vain(&self) -> String {
        let own = number_of(&self.own.0);
        let is_such = |node: &ClusterNode| {
            let number = number_of(short_name(&node.name));
            node.is_heard && number != own && !self.links.is_reached(number) && node.refusal.is_none()
        };
        let places: Vec<String> = self.nodes().into_iter().filter(is_such).map(|node| node.address).collect();
        if places.is_empty() {
            return String::new();
        }
        format!("; heard, but not reached (look at name servers and firewalls): {}", places.join(", "))
    }

    /// Nodes that take the connection of this one, and say nothing on one of their own: they may look for it in the wrong place.
    fn who_is_reached_in_vain(&self) -> String {
        let is_such = |node: &ClusterNode| !node.is_heard && self.links.is_reached(number_of(short_name(&node.name)));
        let names: Vec<String> = self.nodes().into_iter().filter(is_such).map(|node| node.name).collect();
        if names.is_empty() {
            return String::new();
        }
        format!("; reached, but not heard: {} (others look for this node at {})", names.join(", "), self.own.1)
    }
}
