//! What a node says in its log of who belongs to the cluster.

use std::collections::BTreeMap;

use crate::management::{ClusterNode, Part};
use crate::raft::{Member, Members, Role};

use super::timekeeping::{DOUBTING, ERROR_MIN_MS};

/// The names of all members, as one text.
pub(super) fn names(members: &Members) -> String {
    by_name(members).into_keys().collect::<Vec<_>>().join(", ")
}

/// Why nobody leads a cluster that has begun. Whoever is there may be a learner, or have lost its disk.
pub(super) fn who_is_needed(members: &Members) -> String {
    let voters = by_name(members).into_iter().filter(|(_, (_, role))| *role == Role::Voter);
    let voters: Vec<String> = voters.map(|(name, _)| format!("rabbit@{name}")).collect();
    if voters.is_empty() {
        return "no node leads that this one knows of, and it does not count yet: it waits until the others take it in. \
                If none of them comes to lead, ask one that has data why"
            .to_owned();
    }
    format!(
        "no node leads: clients wait until most of the voters are there, with their data; voters: {}",
        voters.join(", ")
    )
}

/// Why no client is served although that node is elected. `awaits_repair` is of the node that is asked, which has no report.
pub(super) fn what_is_awaited(leader: &str, nodes: &[ClusterNode], awaits_repair: bool) -> String {
    let behind = nodes.iter().filter(|node| node.is_running && node.part == Part::Votes && node.behind > 0);
    let behind: String = behind.map(|node| format!("; {} lacks {} entries", node.name, node.behind)).collect();
    let of_leader = nodes.iter().find(|node| node.name == leader).and_then(|node| node.report.as_ref());
    let repair = if of_leader.map_or(awaits_repair, |report| report.awaits_repair) {
        format!("; {leader} has a damaged file, and may need a node that is away for it: see its log")
    } else {
        String::new()
    };
    let skewed = nodes.iter().find(|node| node.time_ahead_ms.unsigned_abs() >= ERROR_MIN_MS).map(|node| {
        format!(
            "; the times of this node and {} differ by {} s, and an elected node that is ahead waits up to {} s: \
             set the clock that is wrong, or start another voter",
            node.name,
            node.time_ahead_ms.unsigned_abs() / 1000,
            DOUBTING.as_secs()
        )
    });
    format!(
        "no node leads yet: {leader} is elected, and lets clients in when most voters have its log and it has read its \
         queues{behind}{repair}{}",
        skewed.unwrap_or_default()
    )
}

/// Says what has changed. `asks_nobody`: the configuration names this node as the only one.
pub(super) fn tell_changes(before: &Members, now: &Members, asks_nobody: bool) {
    let (before, now) = (by_name(before), by_name(now));
    for (node, (_, role)) in now.iter().filter(|(node, place)| before.get(*node) != Some(place)) {
        match role {
            Role::Learner => tracing::info!(node, "a node is a learner: it gets everything, and does not count yet"),
            Role::NonVoter => tracing::info!(node, "a node is a non-voter: it gets everything, and is not to count"),
            Role::Voter => tracing::info!(node, "a node is a voter: it counts for majorities"),
        }
    }
    // A node that joins anew knows of nobody for a while.
    for node in before.keys().filter(|node| !now.is_empty() && !now.contains_key(*node)) {
        tracing::info!(node, "a node does not belong to the cluster any more");
    }
    if asks_nobody && before.len() < 2 && now.len() >= 2 {
        tracing::warn!(
            "cluster.peers names no other node: write them into it, or this one begins a second cluster if it loses its disk while \
             they are away"
        );
    }
}

/// A node that was taken in anew is another member, in whichever role.
fn by_name(members: &Members) -> BTreeMap<&str, (Member, Role)> {
    let names = members.labels().map(|(.., label)| label.split_once('=').map_or(label, |(name, _)| name));
    names.zip(members.iter()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Node;

    #[test]
    fn those_who_count_are_named() {
        let members = Members::founding(1, &[(Node(1), "b=host:1"), (Node(2), "a=host:2")]);
        assert!(who_is_needed(&members).ends_with("voters: rabbit@a, rabbit@b"));
        assert!(who_is_needed(&Members::default()).contains("does not count yet"));
    }
}
