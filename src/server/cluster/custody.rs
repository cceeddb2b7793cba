//! A damaged node keeps what it still has until most voters have that without it: it may be one of two that have a confirmed message.

use crate::raft::ALL;

use super::space::latest_voters;
use super::{Cluster, number_of};

/// Term and index: a node that was deposed may have many entries, and none of those that count.
type Entry = (u64, u64);

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Custody {
    /// No later entry of the common log was committed with this node's help. It cannot tell that by its own log.
    goal: Option<Entry>,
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
        let position = |node| {
            let reports = cluster.reports.lock();
            let (report, _) = reports.get(node).filter(|(report, _)| !report.is_broken)?;
            Some(((report.term, report.position), report.awaits_repair))
        };
        let (positions, await_repair): (Vec<Entry>, Vec<bool>) = there.filter_map(position).unzip();
        // If all of them have damage, what they lack may be here alone. They ask for it, but for an only voter.
        let mut sound = positions.iter().zip(await_repair).filter(|(_, awaits)| !awaits || voters.len() == 1);
        let has_ended =
            self.is_reached(&positions, voters.len()) && sound.any(|(position, _)| Some(*position) >= self.goal);
        if !has_ended && !std::mem::replace(&mut self.was_told, true) {
            tracing::info!("this node keeps what it has until it hears that most voters have everything without it");
        }
        has_ended
    }

    /// Whether most of so many other voters have reached the goal, by the last entries of those that are there and whole.
    fn is_reached(&mut self, positions: &[Entry], voters: usize) -> bool {
        // An earlier release tells no term: then all go by their indexes, and a goal of the other kind says nothing.
        let is_blind = positions.iter().any(|(term, index)| *term == 0 && *index != 0);
        self.goal.take_if(|(term, _)| (*term == 0) != is_blind);
        let positions: Vec<Entry> =
            positions.iter().map(|&(term, index)| (if is_blind { 0 } else { term }, index)).collect();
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
            let entries = |indexes: &[u64]| indexes.iter().map(|index| (1, *index)).collect::<Vec<_>>();
            let end = looks.iter().position(|indexes| custody.is_reached(&entries(indexes), voters));
            assert_eq!(end, Some(looks.len() - 1), "{looks:?}");
        }
    }

    #[test]
    fn the_long_log_of_a_former_leader_stands_for_nothing() {
        let mut custody = Custody::default();
        let looks = [[(2, 9), (1, 20)], [(2, 25), (1, 20)], [(2, 25), (2, 8)], [(2, 25), (2, 9)]];
        assert_eq!(looks.map(|entries| custody.is_reached(&entries, 2)), [false, false, false, true]);
    }

    #[test]
    fn an_upgrade_brings_no_voter_further() {
        let mut custody = Custody::default();
        let looks = [[(2, 99), (0, 10)], [(2, 99), (2, 10)], [(2, 99), (0, 99)]];
        assert_eq!(looks.map(|entries| custody.is_reached(&entries, 2)), [false, false, true]);
    }
}
