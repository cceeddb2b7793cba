//! What tells whether two logs of a group are the same as far as both go. Raft takes that for granted, as no member forgets what it has
//! written. Members that are given backups do: they elect in the same terms again, and commit other things at the same indexes.

use serde::{Deserialize, Serialize};

use super::member::Members;
use crate::log::{GroupState, Position, term_of};

/// The latest terms of a log. What it says stays true while the log grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The id of the members.
    group: u64,
    commit: u64,
    /// Terms with the indexes at which they begin, ascending.
    terms: Vec<(u64, u64)>,
    /// Terms with the processes that led in them.
    leaders: Vec<(u64, u64)>,
}

impl History {
    /// Empty of a log that has lost something.
    #[must_use]
    pub fn of(state: &GroupState) -> Self {
        if state.is_broken {
            return Self::default();
        }
        let members = Members::of_group(state);
        let terms = state.terms.iter().map(|start| (start.term, start.index)).collect();
        Self { group: members.id(), commit: state.commit, terms, leaders: members.leaders().to_vec() }
    }

    /// Whether two logs of one group have gone different ways, for sure.
    #[must_use]
    pub fn diverges_from(&self, other: &Self) -> bool {
        let starts = |it: &Self| it.terms.iter().map(|&(term, index)| Position { term, index }).collect::<Vec<_>>();
        let (ours, theirs, commit) = (starts(self), starts(other), self.commit.min(other.commit));
        let differs_at = |index| term_of(&ours, index).zip(term_of(&theirs, index)).is_some_and(|(a, b)| a != b);
        let terms_differ = ours.iter().chain(&theirs).any(|start| start.index <= commit && differs_at(start.index));
        self.group == other.group && (terms_differ || leaders_differ(&self.leaders, &other.leaders))
    }

    /// Whether both reach back to a common term, so that a divergence would show.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.leaders.iter().any(|leader| other.leaders.contains(leader))
    }
}

/// Whether some term had two.
pub(super) fn leaders_differ(one: &[(u64, u64)], other: &[(u64, u64)]) -> bool {
    one.iter().any(|(term, process)| other.iter().any(|other| other.0 == *term && other.1 != *process))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From terms, where they begin, and who led.
    fn history(commit: u64, terms: &[(u64, u64, u64)]) -> History {
        let (terms, leaders) = terms.iter().map(|&(term, index, process)| ((term, index), (term, process))).unzip();
        History { group: 1, commit, terms, leaders }
    }

    #[test]
    fn logs_diverge_by_what_is_committed_and_by_who_has_led() {
        let own = history(30, &[(2, 10, 7), (4, 20, 8)]);
        for (what, other, diverges) in [
            ("is behind", history(15, &[(1, 1, 6), (2, 10, 7)]), false),
            ("is far ahead", history(99, &[(9, 90, 6)]), false),
            ("has an end that is to be cut off", history(19, &[(2, 10, 7), (3, 20, 6)]), false),
            ("has committed that end", history(20, &[(2, 10, 7), (3, 20, 6)]), true),
            ("has gone on in an earlier term", history(25, &[(2, 10, 7)]), true),
            ("has elected in the same term", history(19, &[(2, 10, 7), (4, 20, 9)]), true),
            ("says nothing", History::default(), false),
        ] {
            assert_eq!((own.diverges_from(&other), other.diverges_from(&own)), (diverges, diverges), "one that {what}");
        }
    }
}
