//! Nodes whose data do not go together: those of two clusters, or of one that has gone on in two ways. Only an operator knows which are
//! wanted, so neither side gives way, and they tell each other nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::raft::{ALL, History};

use super::hello::{Greeting, Introduction, Purpose};
use super::{Cluster, NODES_MAX, data, membership};

/// In what such a node is told, by earlier releases too.
pub(super) const WHOSE_DATA: &str = "Find out whose data is wanted before any is removed";

/// The cluster that a node without data listens to, while any connection of that one lasts: two leaders would fill one log.
#[derive(Default)]
pub(super) struct Allegiance(Mutex<Weak<u64>>);

impl Allegiance {
    /// For a connection to keep, unless another cluster was first.
    pub(super) fn pledge(&self, cluster: u64) -> Option<Arc<u64>> {
        let mut chosen = self.0.lock();
        let first = chosen.upgrade().unwrap_or_else(|| Arc::new(cluster));
        *chosen = Arc::downgrade(&first);
        (*first == cluster).then_some(first)
    }
}

/// How long a node with other data has to keep calling before it is shown: one that has just left is called for a moment. And how long it
/// may pause; it tries five times a second.
const INSISTING_MS: u64 = 3000;

/// Nodes with other data that take this one for theirs, by name. It may not know them: then it has lost its disk, and begun a second cluster.
#[derive(Default)]
pub(super) struct Claimants(Mutex<BTreeMap<String, Calls>>);

struct Calls {
    address: String,
    first_ms: u64,
    last_ms: u64,
}

impl Claimants {
    fn note(&self, name: &str, address: &str, now_ms: u64) {
        let mut all = self.0.lock();
        all.retain(|_, calls| now_ms < calls.last_ms + INSISTING_MS);
        let first_ms = all.remove(name).map_or(now_ms, |calls| calls.first_ms);
        if all.len() < NODES_MAX {
            all.insert(name.to_owned(), Calls { address: address.to_owned(), first_ms, last_ms: now_ms });
        }
    }

    /// Names and addresses of those that insist.
    pub(super) fn places(&self, now_ms: u64) -> BTreeMap<String, String> {
        let insists = |it: &Calls| it.last_ms >= it.first_ms + INSISTING_MS && now_ms < it.last_ms + INSISTING_MS;
        let all = self.0.lock();
        all.iter().filter(|(_, calls)| insists(calls)).map(|(name, it)| (name.clone(), it.address.clone())).collect()
    }
}

impl Cluster {
    pub(super) fn history(&self) -> History {
        self.log.group(ALL).as_ref().filter(|_| !self.is_damaged()).map(History::of).unwrap_or_default()
    }

    /// Whether what a node had when it greeted goes with what this one has now.
    ///
    /// # Errors
    ///
    /// What it is told.
    pub(super) fn check_data(&self, greeting: &Greeting) -> Result<(), String> {
        let (Introduction { name, cluster, .. }, own, members) = (&greeting.from, &self.own.0, self.members());
        if self.has_foreign_data {
            return Err(format!("{own} has the data of a node with another name"));
        }
        let why = if *cluster != 0 && members.id() != 0 && *cluster != members.id() {
            let nodes = membership::names(&members);
            format!(
                "{name} has the data of another cluster, or of a broker that was alone; that of {own} has the nodes {nodes}"
            )
        } else if self.has_diverged_from(greeting) {
            format!(
                "the logs of {name} and {own} have diverged, and each may have confirmed messages that the other lacks: nodes were \
                 given backups, or have lost writes that were not synced"
            )
        } else {
            return Ok(());
        };
        if greeting.purpose == Purpose::Frames {
            self.claimants.note(name, &greeting.from.address, self.now_ms());
        }
        Err(format!("{why}. {WHOSE_DATA}: only a node with an empty node.data_dir can join"))
    }

    /// What was found once is noted, and holds when logs cannot be compared any more: after many elections, or when one is damaged.
    fn has_diverged_from(&self, Greeting { from, history, .. }: &Greeting) -> bool {
        let (own, mut noted) = (self.history(), self.diverged.lock());
        let was_noted = noted.contains_key(&from.name);
        let has_diverged = history.diverges_from(&own) || was_noted && !from.is_empty && !history.overlaps(&own);
        match (was_noted, has_diverged) {
            (false, true) => noted.insert(from.name.clone(), from.address.clone()),
            (true, false) => noted.remove(&from.name),
            (false, false) | (true, true) => return has_diverged,
        };
        if let Some(cluster) = self.itself.upgrade() {
            self.others.spawn_blocking(move || cluster.note_diverged());
        }
        has_diverged
    }

    fn note_diverged(&self) {
        // Who writes last writes the latest.
        static WRITING: Mutex<()> = Mutex::new(());
        let _alone = WRITING.lock();
        let nodes: Vec<_> = self.diverged.lock().clone().into_iter().collect();
        if let Err(error) = data::note_diverged(&self.data_dir, &nodes) {
            tracing::warn!(%error, "it is not noted in node.data_dir from which nodes this one has diverged");
        }
    }

    /// What a connection keeps whose frames for the log are taken. None while this node belongs to no cluster, and that of the
    /// other one is not to fill it.
    pub(super) fn heed(&self, other: &Introduction) -> Option<Arc<u64>> {
        match self.members().id() {
            0 if other.cluster != 0 => other.has_leader.then(|| self.allegiance.pledge(other.cluster))?,
            own => (other.cluster == 0 || other.cluster == own).then(|| Arc::new(own)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimants_are_shown_while_they_insist_and_are_so_many_at_most() {
        let claimants = Claimants::default();
        for now_ms in (0..=INSISTING_MS).step_by(200) {
            assert!(claimants.places(now_ms).is_empty());
            (0..2 * NODES_MAX).for_each(|number| claimants.note(&number.to_string(), "there", now_ms));
        }
        assert_eq!(claimants.places(INSISTING_MS).len(), NODES_MAX);
        assert!(claimants.places(2 * INSISTING_MS).is_empty());
        claimants.note("0", "there", 2 * INSISTING_MS);
        assert!(claimants.places(2 * INSISTING_MS).is_empty());
    }

    #[test]
    fn one_cluster_at_a_time_fills_a_node() {
        let allegiance = Allegiance::default();
        let (first, second) = (allegiance.pledge(1), allegiance.pledge(1));
        drop(first);
        assert_eq!(allegiance.pledge(2), None);
        drop(second);
        assert!(allegiance.pledge(2).is_some());
    }
}
