//! What a node says in its log of who belongs to the cluster.

use std::collections::BTreeMap;

use crate::raft::{Member, Members, Role};

/// The names of all members, as one text.
pub(super) fn names(members: &Members) -> String {
    by_name(members).into_keys().collect::<Vec<_>>().join(", ")
}

/// Says what has changed. `asks_nobody`: the configuration names this node as the only one.
pub(super) fn tell_changes(before: &Members, now: &Members, asks_nobody: bool) {
    let (before, now) = (by_name(before), by_name(now));
    for (node, (_, role)) in now.iter().filter(|(node, place)| before.get(*node) != Some(place)) {
        match role {
            Role::Learner => tracing::info!(node, "a node is a learner: it gets everything, and does not count yet"),
            Role::Voter => tracing::info!(node, "a node is a voter: it counts for majorities"),
        }
    }
    // A node that joins anew knows of nobody for a while.
    for node in before.keys().filter(|node| !now.is_empty() && !now.contains_key(*node)) {
        tracing::info!(node, "a node does not belong to the cluster any more");
    }
    if asks_nobody && before.len() < 2 && now.len() >= 2 {
        tracing::warn!(
            "cluster.peers names this node alone: write the others into it, or it begins a second cluster if it loses its disk while \
             they are away"
        );
    }
}

/// A node that was taken in anew is another member, in whichever role.
fn by_name(members: &Members) -> BTreeMap<&str, (Member, Role)> {
    let names = members.labels().map(|(.., label)| label.split_once('=').map_or(label, |(name, _)| name));
    names.zip(members.iter()).collect()
}
