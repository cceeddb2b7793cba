//! A damaged node keeps what it still has until most voters have that without it: it may be one of two that have a confirmed message.

use crate::raft::ALL;

use super::space::latest_voters;
use super::{Cluster, number_of};

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Custody {
    /// No later entry of the common log was committed with this node's help. It cannot tell that by its own log.
    goal: Option<u64>,
    was_told: bool,
}

impl Custody {
    /// Whether the node is to remove what it has, and get everything anew.
    pub(super) fn has_ended(&mut self, cluster: &Cluster) -> bool {
        if !cluster.is_damaged() || !cluster.detector.lock().has_leader() {
            return false;
        }
        let nodes = cluster.nodes();
        let mut voters = latest_voters(&nodes);
        voters.retain(|voter| *voter != number_of(&cluster.own.0));
        // An earlier release that leads names none, and the damage may have cost this node its own list.
        let are_unknown =
            voters.is_empty() && nodes.iter().flat_map(|node| &node.report).any(|it| it.cluster.is_some());
        if !cluster.log.is_broken(ALL) || are_unknown {
            return true;
        }
        let there = voters.iter().filter(|node| cluster.detector.lock().has_data(**node));
        let position =
            |node| cluster.reports.lock().get(node).and_then(|(it, _)| (!it.is_broken).then_some(it.position));
        let positions: Vec<u64> = there.filter_map(position).collect();
        let has_ended = self.is_reached(&positions, voters.len());
        if !has_ended && !std::mem::replace(&mut self.was_told, true) {
            tracing::info!("this node keeps what it has until it hears that most voters have everything without it");
        }
        has_ended
    }

    /// Whether most of so many other voters have reached the goal, by the last entries of those that are there and whole.
    fn is_reached(&mut self, positions: &[u64], voters: usize) -> bool {
        // One of any majority has all that is committed. What else it has may be taken back, and then nobody would get that far.
        let Some(&last) = positions.iter().max().filter(|_| positions.len() > voters / 2) else { return false };
        let goal = *self.goal.insert(self.goal.unwrap_or(last).min(last));
        positions.iter().filter(|position| **position >= goal).count() > voters / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_when_most_voters_have_what_any_of_them_had() {
        let cases: [(usize, &[&[u64]]); 7] = [
            (1, &[&[], &[9]]),
            (2, &[&[9], &[9, 9]]),
            (2, &[&[9, 3], &[12, 8], &[15, 9]]),
            (2, &[&[3], &[9, 3], &[3], &[9, 4], &[9, 9]]),
            (2, &[&[9, 20], &[9, 9]]),
            (3, &[&[9], &[9, 3], &[9, 9]]),
            (4, &[&[9, 9], &[9, 9, 3, 3], &[9, 9, 9, 3]]),
        ];
        for (voters, looks) in cases {
            let mut custody = Custody::default();
            let end = looks.iter().position(|positions| custody.is_reached(positions, voters));
            assert_eq!(end, Some(looks.len() - 1), "{looks:?}");
        }
    }
}
