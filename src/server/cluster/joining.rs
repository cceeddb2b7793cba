//! How a cluster begins, and how nodes come to it and leave it: by their configuration, or because an operator says so.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::broker::Letter;
use crate::config::Config;
use crate::log::LogError;
use crate::management::ServiceState;
use crate::raft::{ALL, Members, Node, Past, Role};

use super::super::ANSWERING;
use super::super::adjustments::{Departure, Destination};
use super::divergence::WHOSE_DATA;
use super::hello::{Greeting, Introduction, Purpose};
use super::{BEAT, Cluster, data, label, links, membership, number_of, short_name};

/// In what a node is told that has data of a cluster to which it belongs no more.
pub(super) const TAKEN_OUT: &str = "was taken out of the cluster";
/// Nodes behind `cluster.dns`, where `cluster.size` leaves that open.
const USUAL_SIZE: usize = 3;
/// Beats until a node that names no others begins alone.
const ALONE_BEATS: u64 = 20;
/// How long a node is given that is to be joined, and has just started or joined itself.
const BEGINNING: Duration = Duration::from_secs(5);

/// Whom a node asks first, by name and with their addresses.
pub(super) struct Acquaintances {
    /// Those of the configuration, itself among them. None where they are found by a name.
    seeds: BTreeMap<String, String>,
    /// How many nodes a cluster begins with.
    founders: usize,
    /// The configuration leads to no other node.
    pub(super) names_nobody: bool,
    /// Those that such a node knew of when it gave up its data. It waits for them, and begins no cluster of its own.
    remembered: BTreeMap<String, String>,
    /// The cluster that they belonged to. No other one takes it in.
    destination: Mutex<Option<Destination>>,
    /// Where it listens itself; others do likewise, unless it is said otherwise.
    port: u16,
}

impl Acquaintances {
    /// `address` is that of this node.
    pub(super) fn of(config: &Config, address: &str) -> Result<Self, LogError> {
        let (cluster, mut seeds) = (&config.cluster, config.cluster.peers.clone());
        if cluster.dns.is_empty() {
            seeds.insert(config.node.name.clone(), address.to_owned());
        }
        let names_nobody = seeds.len() == 1;
        Ok(Self {
            founders: match (seeds.len(), cluster.size) {
                (0, 0) => USUAL_SIZE,
                (0, size) => size as usize,
                (named, _) => named,
            },
            seeds,
            names_nobody,
            remembered: if names_nobody { data::remembered(&config.node.data_dir)? } else { BTreeMap::new() },
            destination: Mutex::new(if names_nobody { data::destination(&config.node.data_dir)? } else { None }),
            port: cluster.listen.first().expect("a node of a cluster listens").port(),
        })
    }

    /// `name` is that of this node.
    pub(super) fn founding(&self, name: &str, is_reset: bool) -> data::Founding {
        match self.seeds.keys().next() {
            _ if is_reset => data::Founding::Anew,
            _ if self.names_nobody => data::Founding::Always,
            Some(first) if first == name => data::Founding::IfUsed,
            Some(_) | None => data::Founding::Never,
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &String)> {
        self.seeds.iter().chain(&self.remembered)
    }
}

/// Where a node is that an operator names: `rabbit@host`, `host` or `host:port`.
fn address_of(node: &str, usual_port: u16) -> String {
    let host = node.split_once('@').map_or(node, |(_, host)| host);
    if host.parse::<Ipv6Addr>().is_ok() {
        return format!("[{host}]:{usual_port}");
    }
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port { host.to_owned() } else { format!("{host}:{usual_port}") }
}

/// Whether a node has the data of the member with its name, as far as that can be told.
///
/// # Errors
///
/// Another disk has taken its place. A voter has had its admission; a learner may not have heard of its latest one.
pub(super) fn check_successor(members: &Members, node: &Introduction) -> Result<(), String> {
    let Introduction { name, cluster, since, .. } = node;
    match (members.of(Node(number_of(name))), since) {
        (Some((member, Role::Voter)), Some(since)) if *cluster == members.id() && *since < member.since => {
            Err(format!(
                "the {name} at {} {TAKEN_OUT} when one with an empty disk took its name and its place: stop it. If that one is gone \
             too, start it with an empty node.data_dir",
                node.address
            ))
        }
        (Some(_) | None, _) => Ok(()),
    }
}

/// Whether two nodes may speak with each other, if one of them has given up its data for a certain cluster.
///
/// # Errors
///
/// The other one is of another cluster.
pub(super) fn check_destinations(one: &Introduction, another: &Introduction) -> Result<(), String> {
    for (joining, other) in [(one, another), (another, one)] {
        let is_astray = |it: &Destination| it.named != other.name && ![0, it.cluster].contains(&other.bound_for());
        if joining.joins.as_ref().is_some_and(is_astray) {
            let (joining, other) = (&joining.name, &other.name);
            return Err(format!(
                "{joining} waits to be taken into another cluster than that of {other}; if that one is no more, start {joining} with an empty node.data_dir"
            ));
        }
    }
    Ok(())
}

impl Cluster {
    /// What this node waits to be taken into, unless it has these members.
    pub(super) fn destination(&self, members: &Members) -> Option<Destination> {
        self.acquaintances.destination.lock().clone().filter(|_| members.id() == 0)
    }

    /// Goes wherever the node has gone that this one was told to join.
    pub(super) fn follow_named(&self, other: &Introduction) {
        let mut destination = self.acquaintances.destination.lock();
        if let Some(destination) = destination.as_mut().filter(|it| it.named == other.name && other.bound_for() != 0) {
            destination.cluster = other.bound_for();
        }
    }

    /// The proposal that took this node in. None if it does not know, or is about to give up what it has.
    pub(super) fn since(&self) -> Option<u64> {
        let group = self.log.group(ALL).filter(|_| !self.is_damaged())?;
        let (member, _) = Members::of_group(&group).of(Node(number_of(&self.own.0)))?;
        Some(member.since.max(group.promise.admission))
    }

    /// Whether this is the first of the nodes that are to begin, and all others are there and know of no cluster. Whoever is to be
    /// the only one waits for others who know it: its disk may be a new one.
    pub(super) fn is_first(&self, beats: u64) -> bool {
        let (nodes, Acquaintances { seeds, founders, remembered, .. }) = (self.links.nodes(), &self.acquaintances);
        let comes_first = match seeds.keys().next() {
            Some(first) => *first == self.own.0,
            None => self.links.places().iter().all(|(name, _)| self.own.0 < *name),
        };
        let detector = self.detector.lock();
        comes_first
            && remembered.is_empty()
            && self.are_all_found.load(Ordering::Relaxed)
            && nodes.len() + 1 >= *founders
            && nodes.iter().all(|node| detector.has_nothing(*node))
            && (*founders > 1 || beats >= ALONE_BEATS)
    }

    /// Whether this node knows of no voters, and does not hear all with whom it is to begin.
    pub(super) fn lacks_others_to_begin(&self) -> bool {
        let (known, heard) = (self.links.nodes().len(), self.detector.lock().alive().count());
        self.members().voters().next().is_none() && heard < known.max(self.acquaintances.founders.saturating_sub(1))
    }

    /// Notes its name in the data directory once this node belongs to a cluster: until then any other one would do as well. Likewise
    /// which cluster that is, as a log that is damaged may not say.
    pub(super) async fn note_belonging(self: Arc<Self>) {
        let own = Node(number_of(&self.own.0));
        let mut members = self.journal.members();
        let Ok(cluster) = members.wait_for(|members| members.of(own).is_some()).await.map(|members| members.id())
        else {
            return;
        };
        let noted = tokio::task::spawn_blocking(move || {
            data::note_name(&self.data_dir, &self.own.0)?;
            data::note_destination(&self.data_dir, Some(&Destination { cluster, named: String::new() }))
        });
        if let Ok(Err(error)) = noted.await {
            tracing::warn!(%error, "the name of this node is not noted in node.data_dir: the next start tries again");
        }
    }

    /// Connects to nodes that others have taken in, and forgets those that were taken out and are not there.
    pub(super) fn look_at(&self, members: &Members) {
        for (_, _, label) in members.labels() {
            if let Some((name, address)) = label.split_once('=') {
                self.hear_of(name, address);
            }
        }
        for node in self.links.nodes() {
            let is_there = self.detector.lock().alive().any(|other| other == node);
            if self.is_stranger(node, members) && !is_there {
                self.lose_sight_of(node);
            }
        }
    }

    /// Has those belong to the cluster who are there and have nothing; notes where members are reached.
    pub(super) fn take_in(&self, members: &Members) {
        // Before the broker has begun, the log may lack what only this node has.
        if self.house().is_none() && !self.is_forming(members) || self.is_joining() {
            return;
        }
        let own = (self.own.0.clone(), self.own.1.clone());
        for (name, address) in self.links.places().into_iter().chain([own]) {
            let node = number_of(&name);
            let known = members.labels().find(|(member, ..)| member.0 == node).map(|(.., label)| label);
            let label = label(&name, &address);
            let is_due = match known {
                Some(known) => {
                    known != label && (name == self.own.0 || self.detector.lock().alive().any(|it| it == node))
                }
                None => self.detector.lock().has_nothing(node),
            };
            if is_due {
                self.journal.tell(Letter::Add(Node(node), label.into()));
                return;
            }
        }
    }

    /// Sees to it that learners without disk space do not become the voters that publishers wait for; unless the cluster could
    /// not begin then. `told` is what the log was told last.
    pub(super) fn tell_space(&self, told: &mut Option<BTreeMap<Node, bool>>, members: &Members) {
        let with_space = (!self.is_forming(members)).then(|| {
            let reports = self.reports.lock();
            reports.iter().map(|(node, (report, _))| (Node(*node), !report.facts.disk_alarm)).collect()
        });
        if with_space != *told {
            told.clone_from(&with_space);
            self.journal.tell(Letter::WithSpace(with_space));
        }
    }

    /// Whether the cluster was founded by this process and lacks some of those who are to begin with it: clients wait until then,
    /// so that what is confirmed is on the disks of most from the start.
    pub(super) fn is_forming(&self, members: &Members) -> bool {
        let voters = members.voters().count();
        let founders = self.acquaintances.founders;
        let wanted = founders - usize::from(founders.is_multiple_of(2));
        members.id() == self.process && !self.has_led.load(Ordering::Relaxed) && voters < wanted
    }

    /// Why nobody leads meanwhile. A node that is heard may listen elsewhere than it is looked for.
    pub(super) fn who_is_to_begin(&self) -> String {
        let unreached = self.links.places().into_iter().filter(|(name, _)| !self.links.is_reached(number_of(name)));
        let look = |(name, address)| {
            format!("; {name} is not reached at {address}: look at its cluster.listen, and at the network")
        };
        let unreached: String = unreached.map(look).collect();
        format!("no node leads yet: the cluster is beginning, and waits until its first nodes all count{unreached}")
    }

    /// Gives up all that this node has, which was taken out, and begins as a cluster of its own.
    pub(super) fn reset(&self) -> Result<Value, String> {
        if !self.acquaintances.names_nobody || self.house().is_some() {
            return Err("this node leads, or its configuration names others".to_owned());
        }
        tracing::warn!("this node was reset: it gives up its data, and is a cluster of its own");
        self.depart(Departure::Reset);
        Ok(Value::Null)
    }

    /// Gives up all that this node has without a word from any other, as if its disk were lost. One whose configuration names others
    /// waits to be taken in by them, and the answer says so.
    pub(super) fn force_reset(&self) -> Result<Value, String> {
        self.journal.tell(Letter::Withdraw);
        if self.acquaintances.names_nobody {
            return self.reset();
        }
        tracing::warn!("this node was reset: it gives up its data, and waits for those that its configuration names");
        self.depart(Departure::Join(Destination { cluster: 0, named: String::new() }, Vec::new()));
        Ok(serde_json::json!({"joins_again": true}))
    }

    /// Whether this node can be reset without a word from one that leads: it was taken out, or has nothing and waits to be taken in.
    pub(super) fn is_outside(&self) -> bool {
        self.acquaintances.names_nobody && (self.is_taken_out() || self.awaited().is_some())
    }

    /// By the word of another node.
    pub(super) fn is_taken_out(&self) -> bool {
        self.refusals.lock().values().any(|why| why.contains(TAKEN_OUT))
    }

    /// The same, and no leader says otherwise. One that has this node among its peers goes on speaking to it.
    pub(super) fn is_turned_out(&self) -> bool {
        match self.leader() {
            Some(leader) => self.refusals.lock().get(&leader.0).is_some_and(|why| why.contains(TAKEN_OUT)),
            None => self.is_taken_out(),
        }
    }

    /// Who is to take this node in, if it has given up its data for theirs.
    pub(super) fn awaited(&self) -> Option<String> {
        let nodes = self.acquaintances.remembered.iter().map(|(name, address)| format!("{name} at {address}"));
        let nodes: Vec<String> = nodes.collect();
        (!nodes.is_empty() && Past::of(&self.log) == Past::Nothing).then(|| nodes.join(", "))
    }

    /// Whether this node could join the cluster of another one: false if they are of one cluster already.
    ///
    /// # Errors
    ///
    /// Why it could not.
    pub(in crate::server) async fn can_join(&self, node: &str) -> Result<bool, String> {
        self.find_other(node).await.map(|found| found.is_some())
    }

    /// The way to a node that would let this one in, and to those it knows; none for one of this cluster.
    async fn find_other(&self, node: &str) -> Result<Option<Departure>, String> {
        let of_peer = self.acquaintances.seeds.get(short_name(node)).cloned();
        let (members, address) = (self.members(), of_peer.unwrap_or_else(|| address_of(node, self.acquaintances.port)));
        let mut places = members.labels().filter_map(|(.., label)| label.split_once('='));
        if let Some((name, _)) = places.find(|(name, place)| *name == short_name(node) || *place == address) {
            // The log here does not know of that.
            if let Some(why) = self.refusals.lock().get(&number_of(name)).filter(|why| why.contains(WHOSE_DATA)) {
                return Err(format!("{node} is of another cluster by now: {why}"));
            }
            let is_alone = members.iter().count() == 1;
            return if is_alone { Err(format!("{node} is this node itself")) } else { Ok(None) };
        }
        if members.iter().count() > 1 {
            return Err(format!("this node belongs to a cluster with {}: reset it first", membership::names(&members)));
        }
        let ask = async |address: &str| {
            // As what it is going to be.
            let empty = || Introduction { cluster: 0, is_empty: true, joins: None, ..self.introduction() };
            let answer = links::greet_at(self, address, || Greeting::new(empty(), Purpose::Order, None)).await;
            answer.map(|(_, reply)| reply).map_err(|error| format!("{node} cannot be joined at {address}: {error}"))
        };
        // From then on it is looked for where it says it is.
        let mut other = ask(&ask(&address).await?.from.address).await?;
        let until = tokio::time::Instant::now() + BEGINNING;
        while (other.from.cluster == 0 || !other.from.has_leader) && tokio::time::Instant::now() < until {
            tokio::time::sleep(BEAT).await;
            other = ask(&other.from.address).await?;
        }
        if other.from.cluster == 0 {
            return Err(format!("{node} belongs to no cluster yet: it is starting, or waits for others itself"));
        }
        if !other.from.has_leader {
            return Err(format!("no node leads in the cluster of {node}, so none could take this one in"));
        }
        // Without data it would go by its configuration.
        if !self.acquaintances.names_nobody && self.links.name_of(number_of(&other.from.name)).is_none() {
            return Err(format!("{node} is not among those of cluster.peers or cluster.dns here: name one of them"));
        }
        let destination = Destination { cluster: other.from.cluster, named: other.from.name.clone() };
        let known = [(other.from.name, other.from.address)].into_iter().chain(other.others);
        Ok(Some(Departure::Join(destination, known.filter(|(name, _)| *name != self.own.0).collect())))
    }

    /// Gives up all that this node has, to be taken in by the cluster of another one; then it is in this `service`.
    ///
    /// # Errors
    ///
    /// Why it cannot. Nothing has changed then.
    pub(in crate::server) async fn join_other(
        self: Arc<Self>,
        node: &str,
        service: ServiceState,
    ) -> Result<(), String> {
        // Before the other one is asked: of two that join each other, one at least is refused.
        if self.is_joining.swap(true, Ordering::SeqCst) {
            return Err("this node is about to join a cluster already".to_owned());
        }
        let found = match self.find_other(node).await {
            Ok(Some(found)) if self.detector.lock().alive().next().is_none() => Ok(found),
            Ok(_) => Err("another node is joining this one".to_owned()),
            Err(why) => Err(why),
        };
        let departure = found.inspect_err(|_| self.is_joining.store(false, Ordering::SeqCst))?;
        tracing::warn!(node, "this node gives up its data, and joins the cluster of another one");
        self.observer.adjustments.lock().service = service;
        self.depart(departure);
        Ok(())
    }

    pub(in crate::server) fn is_joining(&self) -> bool {
        self.is_joining.load(Ordering::SeqCst)
    }

    fn depart(&self, departure: Departure) {
        self.is_departing.store(true, Ordering::Relaxed);
        self.observer.adjustments.lock().departure = Some(departure);
        let begins_anew = self.begins_anew.clone();
        self.others.spawn(async move {
            tokio::time::sleep(ANSWERING).await;
            begins_anew.send_replace(true);
        });
    }

    /// Notes who the others are, if only the log says so: it is about to be removed.
    pub(super) fn remember_others(&self) -> std::io::Result<()> {
        if !self.acquaintances.names_nobody {
            return Ok(());
        }
        let members = self.members();
        let own = (members.id() != 0).then(|| Destination { cluster: members.id(), named: String::new() });
        data::remember(&self.data_dir, own.or_else(|| self.destination(&members)).as_ref(), &self.links.places())
    }

    /// Whether there is no reason to know of a node.
    fn is_stranger(&self, node: u16, members: &Members) -> bool {
        let Acquaintances { seeds, remembered, .. } = &self.acquaintances;
        let is_waiting = members.of(Node(number_of(&self.own.0))).is_none();
        let is_asked = |name: String| seeds.contains_key(&name) || is_waiting && remembered.contains_key(&name);
        members.of(Node(node)).is_none() && !self.links.name_of(node).is_some_and(is_asked)
    }

    /// Forgets a node that refuses this one, if it has left the cluster. Whether it has.
    pub(super) fn forget_if_left(&self, node: u16) -> bool {
        let members = self.members();
        let has_left = members.of(Node(number_of(&self.own.0))).is_some() && self.is_stranger(node, &members);
        if has_left {
            self.lose_sight_of(node);
        }
        has_left
    }

    fn lose_sight_of(&self, node: u16) {
        self.links.remove(node);
        self.detector.lock().remove(node);
        self.reports.lock().remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_named_as_rabbitmq_does_or_by_their_addresses() {
        let addresses = ["rabbit@a", "a.example", "rabbit@a:7", "10.0.0.1:7", "[::1]", "[::1]:7", "::1"];
        let expected = ["a:25672", "a.example:25672", "a:7", "10.0.0.1:7", "[::1]:25672", "[::1]:7", "[::1]:25672"];
        assert_eq!(addresses.map(|node| address_of(node, 25672)), expected);
    }
}
