//! Whether the other nodes are there: each sends a beat every 100 ms, which says when it was sent, which one of this node it heard
//! last, whom it follows, and what it knows of the cluster. Time is an argument.

use std::collections::BTreeMap;

use super::{Node, Past};

/// A node that says nothing for so long is gone.
const SILENCE_MS: u64 = 1_500;
/// Whoever leads does so only as long as most others have heard it within this time: before they look for another leader.
const LEASE_MS: u64 = 1_000;

/// In a beat, beside the node's past.
pub const LEADS: u8 = 0x80;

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
    past: Option<u8>,
    leads: bool,
    /// Whom it follows; 0 is nobody.
    leader: u16,
    /// The clients of this process have nothing to claim: none has spoken with a leader yet, or they end with it.
    is_fresh: bool,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Detector {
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
    /// Forgets a node that nothing is heard of.
    pub fn remove(&mut self, node: u16) {
        self.peers.remove(&node);
    }

    /// Whether another process of a node is connected than this one.
    pub fn has_other(&self, node: u16, process: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_connected && peer.process != process)
    }

    /// Whether another process of a node has connected since this one, even if that was the late greeting of an earlier one; or
    /// the node was forgotten.
    pub fn is_replaced(&self, node: u16, process: u64) -> bool {
        self.peers.get(&node).is_none_or(|peer| peer.process != process)
    }

    /// A process of a node has connected. What was told to the one before is lost.
    pub fn connected(&mut self, node: u16, process: u64, now_ms: u64) -> Vec<Change> {
        let peer = self.peers.entry(node).or_default();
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
        peer.process = 0;
        std::mem::replace(&mut peer.is_there, false).then_some(Change::Gone(Node(node)))
    }

    /// `follows` says whether it follows this node.
    pub fn heard(&mut self, node: u16, (sent_ms, echoed_ms, state): (u64, u64, u8), follows: bool, now_ms: u64) {
        if let Some(peer) = self.peers.get_mut(&node) {
            (peer.past, peer.leads) = (Some(state & !LEADS), state & LEADS != 0);
            // The end of an earlier connection may have been noticed after this one began.
            (peer.heard_ms, peer.is_connected) = (now_ms, true);
            peer.sent_ms = peer.sent_ms.max(sent_ms);
            peer.echoed_ms = peer.echoed_ms.max(echoed_ms.min(now_ms));
            if follows {
                // What it has said itself: the time of its connection is none that it has heard of.
                peer.followed_ms = peer.followed_ms.max(echoed_ms.min(now_ms));
            }
        }
    }

    /// Notes whether a node says that none of its clients has spoken with a leader yet. Whether that is news.
    pub fn note_fresh(&mut self, node: u16, is_fresh: bool) -> bool {
        self.peers.get_mut(&node).is_some_and(|peer| std::mem::replace(&mut peer.is_fresh, is_fresh) != is_fresh)
    }

    /// Who is there and may have clients that hold something. Those of a node that has led end with its process, unless it is among
    /// those whose clients are `staying`.
    pub fn claimants(&self, staying: &[u16]) -> impl Iterator<Item = u16> {
        let has_clients = |node, peer: &Peer| !peer.is_fresh && (!peer.leads || staying.contains(&node));
        self.peers.iter().filter(move |(node, peer)| peer.is_there && has_clients(**node, peer)).map(|(node, _)| *node)
    }

    /// What to tell a node of its own beats.
    pub fn echo(&self, node: u16) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.sent_ms)
    }

    /// The process of a node that is there.
    pub fn process_of(&self, node: u16) -> Option<u64> {
        self.peers.get(&node).filter(|peer| peer.is_there).map(|peer| peer.process)
    }

    pub fn note_leader(&mut self, node: u16, leader: u16) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.leader = leader;
        }
    }

    /// A node that is not there for this one, `own`, and that one follows which is.
    pub fn unheard_leader(&self, own: u16) -> Option<u16> {
        let mut leaders = self.peers.values().filter(|peer| peer.is_there).map(|peer| peer.leader);
        leaders.find(|leader| ![0, own].contains(leader) && self.process_of(*leader).is_none())
    }

    /// Who is there.
    pub fn alive(&self) -> impl Iterator<Item = u16> {
        self.peers.iter().filter(|(_, peer)| peer.is_there).map(|(node, _)| *node)
    }

    /// Until when no other node leads than this one: so many others have heard it late enough, and followed it. That of the only
    /// voter ends as well: others may become voters before it looks again.
    pub fn lease(&self, others: usize, voters: impl Fn(u16) -> bool, now_ms: u64) -> u64 {
        let Some(last) = others.checked_sub(1) else { return now_ms + LEASE_MS };
        let peers = self.peers.iter().filter(|(node, _)| voters(**node));
        let mut followed: Vec<u64> = peers.map(|(_, peer)| peer.followed_ms).collect();
        followed.sort_unstable_by(|a, b| b.cmp(a));
        followed.get(last).map_or(0, |followed| followed + LEASE_MS)
    }

    /// Whether some other node says that it leads.
    pub fn has_leader(&self) -> bool {
        self.peers.values().any(|peer| peer.is_there && peer.leads)
    }

    /// Whether a node is there and knows of no cluster.
    pub fn has_nothing(&self, node: u16) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_there && peer.past == Some(Past::Nothing as u8))
    }

    /// Whether a node is there and has said that it has data: one that is a voter by its name may have lost its disk.
    pub fn has_data(&self, node: u16) -> bool {
        self.peers
            .get(&node)
            .is_some_and(|peer| peer.is_there && peer.past.is_some_and(|past| past != Past::Nothing as u8))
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

    #[test]
    fn a_node_is_gone_when_it_is_silent_or_its_connection_ends() {
        let mut detector = Detector::default();
        assert_eq!(detector.tick(false, 0), []);
        assert_eq!(detector.connected(2, 9, 100), [Change::Back(Node(2), 9)]);
        assert_eq!(detector.tick(false, 1_599), []);
        assert_eq!(detector.tick(false, 1_600), [Change::Gone(Node(2))]);
        detector.heard(2, (5, 1_500, Past::Founded as u8), false, 1_700);
        assert!(!detector.has_nothing(2) && !detector.has_nothing(3), "3 has not been there");
        assert_eq!((detector.tick(false, 1_700), detector.echo(2)), (vec![Change::Back(Node(2), 9)], 5));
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
        let mut detector = Detector::default();
        (2..6).for_each(|node| _ = detector.connected(node, 9, 0));
        detector.heard(2, (1, 0, LEADS), false, 0);
        assert!(detector.note_fresh(3, true) && !detector.note_fresh(3, true) && !detector.note_fresh(4, false));
        assert!(detector.claimants(&[]).eq([4, 5]));
        assert!(detector.claimants(&[2, 3]).eq([2, 4, 5]));
        detector.note_fresh(3, false);
        detector.connected(2, 10, 0);
        assert!(detector.claimants(&[]).eq(2..6));
    }

    #[test]
    fn a_lease_is_what_most_have_heard() {
        let mut detector = Detector::default();
        for (node, echoed) in [(2, 300), (3, 100), (4, 500)] {
            detector.connected(node, 9, 0);
            detector.heard(node, (1, echoed, 0), true, 1_000);
            detector.heard(node, (2, 900, 0), false, 1_000);
        }
        assert_eq!(detector.lease(0, |_| true, 1_000), 1_000 + LEASE_MS, "alone");
        assert_eq!(detector.lease(1, |node| node != 4, 1_000), 300 + LEASE_MS);
        assert_eq!(detector.lease(2, |_| true, 1_000), 300 + LEASE_MS);
        assert_eq!(detector.lease(2, |node| node == 2, 1_000), 0, "too few");
        detector.connected(5, 9, 900);
        detector.heard(5, (1, 200, 0), true, 1_000);
        assert_eq!(detector.lease(1, |node| node == 5, 1_000), 200 + LEASE_MS, "to connect is not to have heard");
    }

    #[test]
    fn a_leader_that_nobody_hears_knows_it_first() {
        let mut detector = Detector::default();
        detector.connected(2, 9, 0);
        (0..20).for_each(|beat| detector.heard(2, (beat, 0, 0), true, beat * 100));
        assert!(detector.tick(false, 1_900).is_empty() && detector.has_nothing(2));
        assert_eq!(detector.tick(true, 2_000), [], "it has just been elected");
        assert!(detector.lease(1, |_| true, 2_000) < 2_000);
        assert_eq!(detector.tick(true, 1_900 + LEASE_MS), [Change::Gone(Node(2))]);
    }
}
