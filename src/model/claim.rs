//! What clients have of a broker whose node is gone, as those say it who are still there.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};

use super::browse::Deliveries;
use super::ids::{ConnectionId, ConsumerId, MessageIndex, QueueId};

/// One connection that goes on with the next node that leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    pub connection: ConnectionId,
    /// The term of the node that knows of it: if another one has led since, what is held here may be somebody else's.
    pub term: u64,
    pub held: Vec<Held>,
    /// Between nodes these follow behind all claims, where an earlier release does not look.
    #[serde(skip)]
    pub returned: Vec<Returned>,
}

/// A message that was given back, which the log may or may not know of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Returned {
    pub queue: QueueId,
    pub index: MessageIndex,
    /// It counts against the limit of deliveries.
    pub has_failed: bool,
    /// Up to the one that has ended so, this one included.
    pub deliveries: Deliveries,
}

/// Messages of one queue that one consumer has got and not settled, as far as it is known that the broker knows of that.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Held {
    pub queue: QueueId,
    pub consumer: ConsumerId,
    /// It is no consumer that comes back: a channel that got them by asking, or a consumer that has ended.
    pub by_get: bool,
    pub indexes: Vec<MessageIndex>,
}

/// All that is known of them when a node begins to lead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Some node has been there since another one led: what does not outlive the broker is still there.
    pub continues: bool,
    pub connections: Vec<Claim>,
}

/// What somebody has said, as far as it takes to know it again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digest(BTreeMap<ConnectionId, u64>);

impl Claim {
    fn digest(&self) -> (ConnectionId, u64) {
        // Always with the same keys.
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        (self.connection, hasher.finish())
    }
}

impl Claims {
    /// Drops connections that say they hold what another one holds, of these queues, which give a message to one at a time. One of
    /// them was given up by the node that led, and does not know it; which one, nobody knows any more.
    pub fn drop_contested(&mut self, queues: &BTreeSet<QueueId>) {
        let (mut holders, mut contested) = (BTreeMap::new(), BTreeSet::new());
        for Claim { connection, held, .. } in &self.connections {
            for Held { queue, indexes, .. } in held.iter().filter(|held| queues.contains(&held.queue)) {
                let others = indexes.iter().filter_map(|index| holders.insert((*queue, *index), *connection));
                contested.extend(others.filter(|other| other != connection).flat_map(|other| [other, *connection]));
            }
        }
        self.connections.retain(|claim| !contested.contains(&claim.connection));
    }

    /// Whose they are.
    #[must_use]
    pub fn claimants(&self) -> BTreeSet<ConnectionId> {
        self.connections.iter().map(|claim| claim.connection).collect()
    }

    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest(self.connections.iter().map(Claim::digest).collect())
    }
}

impl Digest {
    /// Connections that have the same in both.
    #[must_use]
    pub fn shared_with(&self, other: &Self) -> BTreeSet<ConnectionId> {
        let is_same = |(connection, digest): &(&ConnectionId, &u64)| self.0.get(connection) == Some(digest);
        other.0.iter().filter(is_same).map(|(connection, _)| *connection).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_something_else_than_before_shares_nothing() {
        let claim =
            |id: u64, term| Claim { connection: ConnectionId(id), term, held: Vec::new(), returned: Vec::new() };
        let claims = |connections| Claims { continues: true, connections }.digest();
        let before = claims(vec![claim(1, 1), claim(2, 1), claim(3, 1)]);
        let again = claims(vec![claim(1, 1), claim(2, 2), claim(4, 1)]);
        assert_eq!(before.shared_with(&again), BTreeSet::from([ConnectionId(1)]));
    }
}
