//! `force_boot`: whether a node goes on alone, as an operator has said. If another one does, or leads, there would be two brokers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::log::storage::is_shortage;
use crate::management::ClusterNode;
use crate::raft::{ALL, Node};

use super::hello::{Greeting, HelloError, Introduction, Purpose};
use super::{Cluster, data, links, number_of, short_name};

/// How long the others are looked for, at least.
const LOOKING: Duration = Duration::from_secs(3);
/// Between two looks at them, and at whether there is an order that is void.
const PAUSE: Duration = Duration::from_millis(500);
pub(super) const MOST: &str = "most nodes are there again";

impl Cluster {
    /// Carries out the order that this process has found at its start, unless it is void. One that is given later is void as soon as
    /// a node leads: it must not be found weeks later, by a node that is cut off.
    pub(super) async fn force_boot(self: Arc<Self>) {
        if self.is_forced.load(Ordering::Relaxed) {
            match self.objection().await {
                Some(why) => data::cancel_force_boot(&self.data_dir, &why),
                None => match data::confirm_force_boot(&self.data_dir) {
                    Ok(()) => {
                        self.begins_anew.send_replace(true);
                        return;
                    }
                    // It was cancelled meanwhile.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    Err(error) => tracing::error!(%error, "force_boot cannot be carried out"),
                },
            }
            self.is_forced.store(false, Ordering::Relaxed);
            if self.has_foreign_data {
                // The next process does not start, and says whose they are.
                self.begins_anew.send_replace(true);
                return;
            }
        }
        loop {
            self.clock.next_multiple(PAUSE).await;
            if self.leader().is_some() && data::is_force_boot_wanted(&self.data_dir) {
                data::cancel_force_boot(&self.data_dir, MOST);
            }
        }
    }

    /// What is to be said of `force_boot` while no node leads: nothing, as long as waiting is likely to help.
    pub(super) fn way_out(&self) -> String {
        let (members, own) = (self.members(), number_of(&self.own.0));
        let voters: Vec<u16> = members.voters().map(|voter| voter.node.0).collect();
        let empty: Vec<u16> = voters.iter().copied().filter(|node| self.detector.lock().has_nothing(*node)).collect();
        let damaged =
            self.nodes().iter().filter(|it| it.is_running && it.part.is_voter() && self.is_broken(it)).count();
        let whole =
            self.nodes().iter().filter(|it| it.is_running && it.part.is_voter()).count().saturating_sub(damaged);
        // The process that has founded the cluster has lost nothing: it waits for the others.
        let is_there = |node| self.detector.lock().process_of(node).is_some_and(|process| process != members.id());
        if matches!(voters[..], [only] if only == own || is_there(only)) && members.iter().count() > 1 {
            "; if that lasts since the only voter has lost data, force_boot has a node go on that has not".to_owned()
        } else if !empty.is_empty() && voters.len() - empty.len() <= voters.len() / 2 {
            let names: Vec<String> =
                empty.into_iter().map(|node| format!("rabbit@{}", self.name_of(Node(node)))).collect();
            format!(
                "; without any data: {}. Unless that comes back no node will lead: force_boot has the one with the latest log go on",
                names.join(", ")
            )
        } else if voters.len() > 1 && 2 * damaged >= voters.len() {
            "; with so many damaged no node will lead: force_boot has one go on. Compare how far their logs go: one that is not \
             damaged may lack more than one that is"
                .to_owned()
        } else if damaged > 0 && (1..=voters.len() / 2).contains(&whole) {
            "; a damaged node does not vote: if those that are away are gone for good, force_boot has one go on that is not damaged"
                .to_owned()
        } else if self.is_damaged() && members.iter().count() > 1 {
            "; if the others are gone for good, force_boot has it go on with what it has".to_owned()
        } else {
            String::new()
        }
    }

    /// Whether a node, which may be this one, has lost something and cannot tell what.
    pub(super) fn is_broken(&self, node: &ClusterNode) -> bool {
        let is_own = short_name(&node.name) == self.own.0;
        if is_own { self.log.is_broken(ALL) } else { node.report.as_ref().is_some_and(|report| report.is_broken) }
    }

    /// What this node would go on with, for its introduction.
    pub(super) fn forced_at(&self) -> Option<(bool, u64, u64)> {
        self.is_forced.load(Ordering::Relaxed).then(|| {
            let (term, index) = self.last_entry();
            (data::is_whole(&self.log), term, index)
        })
    }

    /// What others would give up by going on without this node.
    pub(super) fn whole_at(&self) -> Option<(u64, u64)> {
        data::is_whole(&self.log).then(|| self.last_entry())
    }

    pub(super) fn last_entry(&self) -> (u64, u64) {
        let group = self.log.group(ALL).unwrap_or_default();
        (group.term_of(group.last).unwrap_or(0), group.last)
    }

    /// Whether those that have answered are most voters, have lost nothing, and are not to go on alone themselves.
    fn could_elect(&self, others: &[Introduction]) -> bool {
        let members = self.members();
        let is_able =
            |it: &&Introduction| it.cluster == members.id() && it.whole_at.is_some() && it.forced_at.is_none();
        let able: Vec<u16> = others.iter().filter(is_able).map(|it| number_of(&it.name)).collect();
        members.voters().filter(|voter| able.contains(&voter.node.0)).count() > members.voters().count() / 2
    }

    /// Why this node is not to go on alone. The others are asked: they may not reach it yet, or have nothing to say to it any more.
    async fn objection(self: &Arc<Self>) -> Option<String> {
        let until = Instant::now() + LOOKING;
        loop {
            let is_last = Instant::now() >= until;
            let mut asked = JoinSet::new();
            for (name, address) in self.links.places() {
                let cluster = Arc::clone(self);
                asked.spawn(async move {
                    let greeting = || Greeting::new(cluster.introduction(), Purpose::Order, None);
                    match links::ask_at(&cluster, &address, greeting).await {
                        Ok((_, reply)) => Ok(Some(reply.from).filter(|from| from.name == name)),
                        Err(error @ (HelloError::Secret | HelloError::Certificate(_) | HelloError::OtherKind { .. })) => Err(format!(
                            "a node answers at {address}, where {name} is, and may lead, but {error}; correct that, or keep \
                             this node from reaching it and say force_boot again"
                        )),
                        Err(HelloError::Io(error)) if is_shortage(&error) => {
                            Err(format!("{name} cannot be asked whether it is there: {error}; say force_boot again"))
                        }
                        Err(_) => Ok(None),
                    }
                });
            }
            let mut others = Vec::new();
            while let Some(answer) = asked.join_next().await {
                match answer {
                    Ok(Ok(Some(other))) => match objection_of(&other, &self.introduction()) {
                        Some(why) => return Some(why),
                        None => others.push(other),
                    },
                    Ok(Err(why)) => return Some(why),
                    Ok(Ok(None)) | Err(_) => {}
                }
            }
            if self.could_elect(&others) {
                return Some(
                    "most voters are there without this node, and about to choose one that leads; if their data are not wanted, stop \
                     them and say force_boot again"
                        .to_owned(),
                );
            }
            if self.leader().is_some() || self.detector.lock().has_leader() {
                return Some(MOST.to_owned());
            }
            if is_last {
                return None;
            }
            sleep(PAUSE).await;
        }
    }
}

/// Of two that are to go on alone, one that has lost nothing does, and then the one with the later log. Nor does one
/// go on beside a node that could, and has more: a later log, or the same one without damage.
fn objection_of(other: &Introduction, own: &Introduction) -> Option<String> {
    let name = &other.name;
    if other.has_leader {
        Some(format!(
            "{name} leads, or follows a node that does; if its data is not wanted, stop it and say force_boot again"
        ))
    } else if (other.forced_at, name) > (own.forced_at, &own.name) {
        Some(format!("{name} was told so as well, and has no less"))
    } else if other.cluster == own.cluster && other.whole_at > own.forced_at.map(|(_, term, index)| (term, index)) {
        Some(format!(
            "{name} is there and has a later log, perhaps with confirmed messages: say force_boot there; if its data is not \
             wanted, stop it and say force_boot again"
        ))
    } else if other.cluster == own.cluster
        && other.whole_at.is_some_and(|(term, index)| own.forced_at == Some((false, term, index)))
    {
        Some(format!(
            "{name} is there and has the same log without damage: say force_boot there; if its data is not wanted, stop it \
             and say force_boot again"
        ))
    } else {
        None
    }
}
