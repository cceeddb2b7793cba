//! Whether the other nodes are there: each sends a beat every 100 ms, which says when it was sent, which one of this node it heard
//! last, whom it follows, and what it knows of the cluster. Time is an argument.
//!
//! To tell a node that it is followed is a *grant*, and those of most voters are its *lease*. A node has one grant at a time, counting that to
//! itself, so no two nodes have a lease, however they were elected. A grant ends with its time, with the process that has it, or when that says
//! that it does not lead. The only voter asks for none, and waits for none to end.

use std::collections::BTreeMap;

use super::{Beat, Members, Node, Past, Status};

/// A node that says nothing for so long is gone.
const SILENCE_MS: u64 = 1_500;
/// Whoever leads does so only as long as most others have heard it within this time: before they look for another leader.
const LEASE_MS: u64 = 1_000;

/// The last one that was given to a node.
#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    /// For this beat of the node, by its clock.
    echo_ms: u64,
    until_ms: u64,
}

/// What is known of another node.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    process: u64,
    is_connected: bool,
    heard_ms: u64,
    /// The latest of this node's beats that it has heard was sent then.
    echoed_ms: u64,
    /// Likewise, when it followed this node.
    followed_ms: u64,
    /// The latest of its beats, by its own clock.
    sent_ms: u64,
    is_there: bool,
    /// Since it is there.
    status: Option<Status>,
    grant: Grant,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Detector {
    own: u16,
    begun_ms: u64,
    /// The last beat that said that this node does not lead: grants for earlier ones are void.
    renounced_ms: u64,
    /// Until then a grant lasts to a process that is not listened to any more, and may still run.
    abandoned_until_ms: u64,
    peers: BTreeMap<u16, Peer>,
    /// The last look at which this node did not lead.
    followed_until_ms: u64,
}

/// What became of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Gone(Node),
    /// As this process.
    Back(Node, u64),
}

impl Detector {
    /// For a process of that node. The one before it has ended.
    #[must_use]
    pub fn new(own: u16, now_ms: u64) -> Self {
        Self {
            own,
            begun_ms: now_ms,
            renounced_ms: now_ms,
            abandoned_until_ms: 0,
            peers: BTreeMap::new(),
            followed_until_ms: 0,
        }
    }

    /// There is such a node.
    pub fn meet(&mut self, node: u16) {
        self.peer(node);
    }

    fn peer(&mut self, node: u16) -> &mut Peer {
        // It may have a grant of the process before.
        let grant = Grant { echo_ms: 0, until_ms: self.begun_ms + LEASE_MS };
        self.peers.entry(node).or_insert_with(|| Peer { grant, ..Peer::default() })
    }

    /// Forgets a node that nothing is heard of.
    pub fn remove(&mut self, node: u16) {
        self.abandon_grant(node);
        self.peers.remove(&node);
    }

    fn abandon_grant(&mut self, node: u16) {
        let grant = std::mem::take(&mut self.peer(node).grant);
        self.abandoned_until_ms = self.abandoned_until_ms.max(grant.until_ms);
    }

    /// Whether another process of a node is connected than this one.
    #[must_use]
    pub fn has_other(&self, node: u16, process: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_connected && peer.process != process)
    }

    /// Whether another process of a node has connected since this one, even if that was the late greeting of an earlier one; or
    /// the node was forgotten.
    #[must_use]
    pub fn is_replaced(&self, node: u16, process: u64) -> bool {
        self.peers.get(&node).is_none_or(|peer| peer.process != process)
    }

    /// A process of a node has connected. What was told to the one before is lost.
    pub fn connected(&mut self, node: u16, process: u64, now_ms: u64) -> Vec<Change> {
        if ![0, process].contains(&self.peer(node).process) {
            self.abandon_grant(node);
        }
        let peer = self.peer(node);
        let was_there = peer.is_there;
        if was_there && peer.process == process {
            // Only its connection is another one: if it counted as gone for a moment, a leader that needs it would step back.
            peer.is_connected = true;
            return vec![Change::Back(Node(node), process)];
        }
        *peer = Peer {
            process,
            is_connected: true,
            heard_ms: now_ms,
            echoed_ms: now_ms,
            is_there: true,
            grant: peer.grant,
            ..Peer::default()
        };
        let gone = was_there.then_some(Change::Gone(Node(node)));
        gone.into_iter().chain([Change::Back(Node(node), process)]).collect()
    }

    /// Its connection has ended. It may make another one.
    pub fn disconnected(&mut self, node: u16, process: u64) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.process == process) {
            peer.is_connected = false;
        }
    }

    /// The process has ended.
    pub fn ended(&mut self, node: u16, process: u64) -> Option<Change> {
        let peer = self.peers.get_mut(&node).filter(|peer| peer.process == process && !peer.is_connected)?;
        (peer.process, peer.grant) = (0, Grant::default());
        std::mem::replace(&mut peer.is_there, false).then_some(Change::Gone(Node(node)))
    }

    /// A beat of a node has come. Whether it is news what that says of being fresh.
    pub fn hear(&mut self, node: u16, Beat { sent_ms, echo_ms, status }: Beat, now_ms: u64) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        // The end of an earlier connection may have been noticed after this one began.
        (peer.heard_ms, peer.is_connected) = (now_ms, true);
        peer.sent_ms = peer.sent_ms.max(sent_ms);
        peer.echoed_ms = peer.echoed_ms.max(echo_ms.min(now_ms));
        // One from the future is that of a process with another clock.
        if status.leader == self.own && echo_ms <= now_ms {
            // What it has said itself: the time of its connection is none that it has heard of.
            peer.followed_ms = peer.followed_ms.max(echo_ms);
        }
        if status.leader != node && sent_ms > peer.grant.echo_ms {
            peer.grant.until_ms = 0;
        }
        peer.status.replace(status).is_some_and(|before| before.is_fresh) != status.is_fresh
    }

    /// What each other node is to be told. [`Self::lease`] has to be asked again before any of it is sent.
    pub fn beats(&mut self, status: Status, now_ms: u64) -> Vec<(u16, Beat)> {
        let is_known = self.peers.get(&status.leader).is_some_and(|peer| peer.process != 0);
        let may_grant = is_known && self.may_grant(status.leader, now_ms);
        if status.leader != self.own {
            self.renounced_ms = now_ms;
        }
        if let Some(peer) = self.peers.get_mut(&status.leader).filter(|_| may_grant) {
            peer.grant.echo_ms = peer.grant.echo_ms.max(peer.sent_ms);
            // It was heard after it was sent, so it counts for longer here than there.
            peer.grant.until_ms = peer.grant.until_ms.max(peer.heard_ms + LEASE_MS);
        }
        let beat = |(&node, peer): (&u16, &Peer)| {
            let leader = if node == status.leader && !may_grant { 0 } else { status.leader };
            (node, Beat { sent_ms: now_ms, echo_ms: peer.sent_ms, status: Status { leader, ..status } })
        };
        self.peers.iter().map(beat).collect()
    }

    fn may_grant(&self, to: u16, now_ms: u64) -> bool {
        self.abandoned_until_ms <= now_ms
            && self.peers.iter().all(|(node, peer)| *node == to || peer.grant.until_ms <= now_ms)
    }

    /// A fault for simulations to find.
    #[cfg(test)]
    pub(super) fn forget_grants(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.grant = Grant::default());
    }

    /// What a node has said of itself, if it is there.
    fn status_of(&self, node: u16) -> Option<Status> {
        self.peers.get(&node).filter(|peer| peer.is_there)?.status
    }

    /// Who is heard and may have clients that hold something. Those of a node that has led end with its process, unless it is among
    /// those whose clients are `staying`. It need not be there: a leader that has stood still has no echo of anybody for a moment.
    pub fn claimants(&self, staying: &[u16], now_ms: u64) -> impl Iterator<Item = u16> {
        let has_clients = |node, status: Status| !status.is_fresh && (!status.leads || staying.contains(&node));
        let is_heard = move |peer: &Peer| peer.is_there || peer.process != 0 && now_ms < peer.heard_ms + SILENCE_MS;
        let heard = self.peers.iter().filter(move |(_, peer)| is_heard(peer));
        heard.filter(move |(node, peer)| peer.status.is_none_or(|it| has_clients(**node, it))).map(|(node, _)| *node)
    }

    /// The process of a node that is there.
    #[must_use]
    pub fn process_of(&self, node: u16) -> Option<u64> {
        self.peers.get(&node).filter(|peer| peer.is_there).map(|peer| peer.process)
    }

    /// A node that is not there for this one, and that one follows which is.
    #[must_use]
    pub fn unheard_leader(&self) -> Option<u16> {
        let mut leaders = self.alive().filter_map(|node| Some(self.status_of(node)?.leader));
        leaders.find(|leader| ![0, self.own].contains(leader) && self.process_of(*leader).is_none())
    }

    /// When each node was heard last, of those that ever were.
    pub fn last_heard(&self) -> impl Iterator<Item = (u16, u64)> {
        self.peers.iter().filter(|(_, peer)| peer.heard_ms != 0).map(|(node, peer)| (*node, peer.heard_ms))
    }

    /// Who is there.
    pub fn alive(&self) -> impl Iterator<Item = u16> {
        self.peers.iter().filter(|(_, peer)| peer.is_there).map(|(node, _)| *node)
    }

    /// Those of them who hear this node as well.
    pub fn answering(&self, now_ms: u64) -> impl Iterator<Item = u16> {
        self.alive().filter(move |node| now_ms < self.peers[node].echoed_ms + SILENCE_MS)
    }

    /// The nodes with which beats go both ways, and their processes. A leader has no less patience for that than any other: or one that
    /// stands still for a moment would seem to be cut off from the leader alone.
    pub fn in_touch(&self, now_ms: u64) -> impl Iterator<Item = (u16, u64)> {
        let is_so = move |peer: &Peer| peer.process != 0 && now_ms < peer.heard_ms.min(peer.echoed_ms) + SILENCE_MS;
        self.peers.iter().filter(move |(_, peer)| is_so(peer)).map(|(node, peer)| (*node, peer.process))
    }

    /// Until when no other node has a lease than this one. That of the only voter ends as well: others may become voters before it looks again.
    #[must_use]
    pub fn lease(&self, members: &Members, now_ms: u64) -> u64 {
        let Some(last) = (members.voters().count() / 2).checked_sub(1) else { return now_ms + LEASE_MS };
        let peers = members.voters().filter_map(|voter| self.peers.get(&voter.node.0));
        let mut followed: Vec<u64> = peers.map(|peer| peer.followed_ms).filter(|it| *it >= self.renounced_ms).collect();
        followed.sort_unstable_by(|a, b| b.cmp(a));
        followed.get(last).filter(|_| self.may_grant(self.own, now_ms)).map_or(0, |followed| followed + LEASE_MS)
    }

    /// Whether some other node says that it leads.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.alive().any(|node| self.status_of(node).is_some_and(|status| status.leads))
    }

    /// Whether a node is there and knows of no cluster.
    #[must_use]
    pub fn has_nothing(&self, node: u16) -> bool {
        self.status_of(node).is_some_and(|status| status.past == Past::Nothing)
    }

    /// Whether a node is there and has said that it has data: one that is a voter by its name may have lost its disk.
    #[must_use]
    pub fn has_data(&self, node: u16) -> bool {
        self.status_of(node).is_some_and(|status| status.past != Past::Nothing)
    }

    /// Looks at the time.
    pub fn tick(&mut self, is_leading: bool, now_ms: u64) -> Vec<Change> {
        let mut changes = Vec::new();
        if !is_leading {
            self.followed_until_ms = now_ms;
        }
        for (node, peer) in &mut self.peers {
            // On a way that has just healed a vote is back before the echo of a beat. Clients hear nothing until that is: see `lease`.
            let has_lease = now_ms < peer.echoed_ms.max(self.followed_until_ms) + LEASE_MS;
            let is_heard = peer.process != 0 && now_ms < peer.heard_ms + SILENCE_MS && has_lease;
            if is_heard != peer.is_there {
                // It comes back with a connection, or with a beat after a silence.
                peer.is_there = is_heard;
                changes.push(if is_heard {
                    Change::Back(Node(*node), peer.process)
                } else {
                    Change::Gone(Node(*node))
                });
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Status = Status { past: Past::Nothing, leads: false, leader: 0, is_fresh: false };
    const FOLLOWS: Status = Status { leader: 1, ..IDLE };

    fn beat(sent_ms: u64, echo_ms: u64, status: Status) -> Beat {
        Beat { sent_ms, echo_ms, status }
    }

    fn voters(nodes: &[u16]) -> Members {
        Members::founding(1, &nodes.iter().map(|node| (Node(*node), "")).collect::<Vec<_>>())
    }

    #[test]
    fn a_node_is_gone_when_it_is_silent_or_its_connection_ends() {
        let mut detector = Detector::new(1, 0);
        assert_eq!(detector.tick(false, 0), []);
        assert_eq!(detector.connected(2, 9, 100), [Change::Back(Node(2), 9)]);
        assert_eq!(detector.tick(false, 1_599), []);
        assert_eq!(detector.tick(false, 1_600), [Change::Gone(Node(2))]);
        detector.hear(2, beat(5, 1_500, Status { past: Past::Founded, ..IDLE }), 1_700);
        assert!(!detector.has_nothing(2) && !detector.has_nothing(3), "3 has not been there");
        assert_eq!(
            (detector.tick(false, 1_700), detector.beats(IDLE, 1_700)[0].1.echo_ms),
            (vec![Change::Back(Node(2), 9)], 5)
        );
        assert_eq!(detector.ended(2, 9), None, "it is connected");
        detector.disconnected(2, 9);
        assert_eq!(detector.ended(2, 8), None, "another process");
        assert_eq!(detector.ended(2, 9), Some(Change::Gone(Node(2))));
        assert_eq!(detector.connected(2, 10, 1_800), [Change::Back(Node(2), 10)]);
        assert_eq!(detector.connected(2, 10, 1_850), [Change::Back(Node(2), 10)], "the same process");
        assert!(detector.has_other(2, 11) && !detector.has_other(2, 10) && !detector.has_other(3, 11));
        assert_eq!(detector.connected(2, 11, 1_900), [Change::Gone(Node(2)), Change::Back(Node(2), 11)]);
        assert_eq!(detector.alive().collect::<Vec<_>>(), [2]);
        assert!(detector.is_replaced(2, 10) && !detector.is_replaced(2, 11) && detector.is_replaced(3, 11));
    }

    #[test]
    fn claims_are_awaited_of_nodes_whose_clients_have_had_a_leader_and_stay() {
        let mut detector = Detector::new(1, 0);
        (2..6).for_each(|node| _ = detector.connected(node, 9, 0));
        detector.hear(2, beat(1, 0, Status { leads: true, ..IDLE }), 0);
        let fresh = beat(1, 0, Status { is_fresh: true, ..IDLE });
        assert!(detector.hear(3, fresh, 0) && !detector.hear(3, fresh, 0) && !detector.hear(4, beat(1, 0, IDLE), 0));
        assert!(detector.claimants(&[], 0).eq([4, 5]));
        assert!(detector.claimants(&[2, 3], 0).eq([2, 4, 5]));
        detector.hear(3, beat(2, 0, IDLE), 0);
        detector.connected(2, 10, 0);
        assert!(detector.claimants(&[], 0).eq(2..6));
    }

    #[test]
    fn a_leader_that_has_stood_still_awaits_the_claims_of_whom_it_hears() {
        let mut detector = Detector::new(1, 0);
        (2..4).for_each(|node| _ = detector.connected(node, 9, 0));
        detector.hear(2, beat(1, 0, IDLE), 3_000);
        assert_eq!(detector.tick(true, 3_000), [Change::Gone(Node(2)), Change::Gone(Node(3))]);
        assert!(detector.claimants(&[], 3_100).eq([2]) && detector.claimants(&[], 3_000 + SILENCE_MS).count() == 0);
    }

    #[test]
    fn a_lease_is_what_most_have_heard() {
        let mut detector = Detector::new(1, 0);
        for (node, echoed) in [(2, 300), (3, 100), (4, 500)] {
            detector.connected(node, 9, 0);
            detector.hear(node, beat(1, echoed, FOLLOWS), 1_000);
            detector.hear(node, beat(2, 900, IDLE), 1_000);
        }
        assert_eq!(detector.lease(&voters(&[1]), 1_000), 1_000 + LEASE_MS, "alone");
        assert_eq!(detector.lease(&voters(&[1, 2, 3]), 1_000), 300 + LEASE_MS);
        assert_eq!(detector.lease(&voters(&[1, 2, 3, 4]), 1_000), 300 + LEASE_MS);
        assert_eq!(detector.lease(&voters(&[1, 2, 7, 8, 9]), 1_000), 0, "too few");
        detector.connected(5, 9, 900);
        detector.hear(5, beat(1, 200, FOLLOWS), 1_000);
        assert_eq!(detector.lease(&voters(&[1, 5]), 1_000), 200 + LEASE_MS, "to connect is not to have heard");
    }

    #[test]
    fn a_grant_outlasts_a_node_that_is_forgotten_and_a_second_process_with_its_name() {
        let replace = |detector: &mut Detector| {
            detector.connected(2, 10, 5_100);
            detector.hear(2, beat(99, 0, IDLE), 5_100);
        };
        for lose in [replace, |detector: &mut Detector| detector.remove(2)] {
            let mut detector = Detector::new(1, 0);
            (2..4).for_each(|node| _ = detector.connected(node, 9, 5_000));
            detector.beats(Status { leader: 2, ..IDLE }, 5_000);
            lose(&mut detector);
            let told = |now| detector.beats(Status { leader: 3, ..IDLE }, now).pop().unwrap().1.status.leader;
            assert_eq!([5_999, 6_000].map(told), [0, 3]);
        }
    }

    #[test]
    fn a_leader_that_nobody_hears_knows_it_first() {
        let mut detector = Detector::new(1, 0);
        detector.connected(2, 9, 0);
        (0..20).for_each(|at| _ = detector.hear(2, beat(at, 0, FOLLOWS), at * 100));
        assert!(detector.tick(false, 1_900).is_empty() && detector.has_nothing(2));
        assert_eq!(detector.tick(true, 2_000), [], "it has just been elected");
        assert!(detector.lease(&voters(&[1, 2]), 2_000) < 2_000);
        assert_eq!(detector.tick(true, 1_900 + LEASE_MS), [Change::Gone(Node(2))]);
    }

    #[test]
    fn a_leader_is_in_touch_for_as_long_as_any_other() {
        for is_leading in [false, true] {
            let mut detector = Detector::new(1, 0);
            detector.connected(2, 9, 0);
            detector.tick(is_leading, SILENCE_MS - 1);
            assert!(detector.in_touch(SILENCE_MS - 1).eq([(2, 9)]) && detector.in_touch(SILENCE_MS).eq([]));
        }
    }
}
