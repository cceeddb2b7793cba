//! The connections of this node: what listings show of each, and how each can be reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dashmap::DashMap;
use parking_lot::Mutex;

use crate::model::ids::ConnectionId;
use crate::model::names::VhostName;
use crate::model::request::Event;
use crate::model::statistics::{
    CHANNEL_COUNTERS_FROM, ChannelStatistics, ChurnNumber, ChurnStatistics, ClosedChannels, ClosedSum, ClosedTraffic,
    ConnectionFacts, ConnectionRecord, StreamTotals, add_all,
};

use super::outbox::Outbox;
use super::topology::Topology;

/// A connection.
#[derive(Clone, Debug)]
pub struct Registered {
    pub id: ConnectionId,
    pub record: Arc<ConnectionRecord>,
    outbox: Arc<Outbox>,
    unheard: Arc<Unheard>,
    /// Its node has said that it ends, and says so no second time. Under the lock of `unheard`.
    is_going: Arc<AtomicBool>,
}

/// Relayed connections that were closed, with the text, and whose nodes have not answered: that may have gone into a dead link.
type Unheard = Mutex<BTreeMap<ConnectionId, Arc<str>>>;

/// So many of those are remembered.
const UNHEARD_MAX: usize = 64 * 1024;
/// So many of one node are told beside their links at a time.
const TOLD_MAX: usize = 1024;
/// Bytes of such a text: AMQP has no room for more.
const TEXT_MAX: usize = 255;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Registry {
    connections: DashMap<ConnectionId, Registered>,
    closed: Arc<Mutex<ClosedSum>>,
    unheard: Arc<Unheard>,
    pub churn: Arc<ChurnStatistics>,
    pub stream_totals: Arc<StreamTotals>,
}

impl Registered {
    pub(super) fn wake(&self) {
        self.outbox.wake();
    }

    /// Whether the connection is kept from publishing more for a moment: shards have not taken what it published.
    #[must_use]
    pub fn waits_for_credit(&self) -> bool {
        self.outbox.publish_credit_left(0) <= 0
    }

    /// The same once what its client had sent before is taken.
    pub fn take_leave(&self, text: &str) {
        self.outbox.note_sent_away();
        self.outbox.push_one(Event::Shutdown { text: text.to_owned() });
    }

    /// Has the connection closed with 320 and this text.
    pub fn close(&self, text: &str) {
        if self.id.is_relayed() {
            self.note_unheard(text);
        }
        self.give_up(text);
    }

    fn note_unheard(&self, text: &str) {
        let mut unheard = self.unheard.lock();
        if self.is_going.load(Ordering::Relaxed) {
            return;
        }
        if unheard.len() == UNHEARD_MAX {
            unheard.pop_first();
        }
        let end = (0..=TEXT_MAX).rfind(|end| text.is_char_boundary(*end)).unwrap_or_default();
        unheard.insert(self.id, text[..end].into());
    }

    /// The same because its node is not heard. It may come back.
    pub fn give_up(&self, text: &str) {
        self.outbox.note_sent_away();
        self.outbox.push_one(Event::ForceClose { text: text.to_owned() });
    }
}

impl Registry {
    /// Makes a connection known until `remove`. One that was closed, and comes back, is closed again.
    pub fn add(&self, id: ConnectionId, facts: ConnectionFacts, outbox: &Arc<Outbox>) -> Arc<ConnectionRecord> {
        self.churn.add_shared(ChurnNumber::ConnectionsCreated, u64::from(!facts.is_returning));
        let record = Arc::new(ConnectionRecord::new(facts, &self.closed, &self.churn, &self.stream_totals));
        let (outbox, unheard) = (Arc::clone(outbox), Arc::clone(&self.unheard));
        if let Some(text) = unheard.lock().get(&id) {
            outbox.push_one(Event::ForceClose { text: text.to_string() });
        }
        let is_going = Arc::default();
        self.connections.insert(id, Registered { id, record: Arc::clone(&record), outbox, unheard, is_going });
        record
    }

    /// Whether a connection was closed here and its node has not answered: it would go on with the next one that leads.
    #[must_use]
    pub fn is_unheard(&self, id: ConnectionId) -> bool {
        self.unheard.lock().contains_key(&id)
    }

    /// Such connections of a node that are still here, with the texts; [`TOLD_MAX`] at most.
    #[must_use]
    pub fn unheard_of(&self, node: u16) -> BTreeMap<ConnectionId, String> {
        let unheard = self.unheard.lock();
        let of_node = unheard.iter().filter(|(id, _)| id.node() == node && self.connections.contains_key(id));
        of_node.take(TOLD_MAX).map(|(id, text)| (*id, text.to_string())).collect()
    }

    /// The client of a connection is gone or going, and so it does not come back.
    pub fn note_gone(&self, id: ConnectionId) {
        if id.is_relayed() {
            let connection = self.get(id);
            let mut unheard = self.unheard.lock();
            connection.inspect(|connection| connection.is_going.store(true, Ordering::Relaxed));
            unheard.remove(&id);
        }
    }

    pub fn remove(&self, id: ConnectionId) {
        // What its channels counted is in the sum before they are gone from here.
        if let Some(connection) = self.get(id) {
            connection.record.close_all_channels();
            let mut closed = self.closed.lock();
            if self.connections.remove(&id).is_none() {
                return;
            }
            closed.add_connection(&connection.record);
            connection.record.closed_in_vhost.get().inspect(|part| part.lock().add_connection(&connection.record));
            drop(closed);
            self.churn.add_shared(ChurnNumber::ConnectionsClosed, 1);
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.connections.len()
    }

    #[must_use]
    pub fn get(&self, id: ConnectionId) -> Option<Registered> {
        self.connections.get(&id).map(|entry| entry.clone())
    }

    /// All connections, the oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Registered> {
        let mut all: Vec<Registered> = self.connections.iter().map(|entry| entry.clone()).collect();
        all.sort_by_key(|connection| connection.id);
        all
    }

    /// Tells every connection the same.
    pub fn tell_all(&self, event: impl Fn() -> Event) {
        for entry in &self.connections {
            entry.outbox.push_one(event());
        }
    }

    /// What all channels have counted together, those that are closed included. Gauges are summed over open channels.
    #[must_use]
    pub fn channel_totals(&self) -> (ClosedChannels, usize) {
        // While this is held, no channel moves from the open to the closed ones.
        let closed = self.closed.lock();
        let mut totals = closed.channels;
        totals[..CHANNEL_COUNTERS_FROM].fill(0);
        let mut open = 0;
        let records: Vec<Arc<ConnectionRecord>> =
            self.connections.iter().map(|entry| Arc::clone(&entry.record)).collect();
        for record in records {
            for channel in record.channels() {
                open += 1;
                let numbers: [u64; ChannelStatistics::COUNT] = channel.statistics.snapshot();
                add_all(&mut totals, &numbers);
            }
        }
        (totals, open)
    }

    /// What the connections and channels of each vhost have counted, those that are closed included.
    pub fn vhost_totals<'a>(&self, topology: &'a Topology) -> impl Iterator<Item = (&'a VhostName, ClosedSum)> {
        let _none_closes = self.closed.lock();
        // Not by name: a connection may be of an earlier vhost that had it.
        let parts =
            topology.vhosts.iter().map(|(name, it)| (Arc::as_ptr(&it.closed), (name, it.closed.lock().clone())));
        let mut totals: BTreeMap<_, _> = parts.collect();
        for Registered { record, .. } in self.all() {
            if let Some((_, sum)) = record.closed_in_vhost.get().and_then(|part| totals.get_mut(&Arc::as_ptr(part))) {
                sum.add_connection(&record);
                record.channels().iter().for_each(|channel| sum.add_channel(channel));
            }
        }
        totals.into_values()
    }

    /// What all connections have received and sent together, those that are closed included, and how many are open.
    #[must_use]
    pub fn traffic_totals(&self) -> (ClosedTraffic, usize) {
        // While this is held, no connection moves from the open to the closed ones.
        let closed = self.closed.lock();
        let mut totals = closed.traffic;
        let mut open = 0;
        for entry in &self.connections {
            open += 1;
            add_all(&mut totals, &entry.record.traffic.snapshot());
        }
        (totals, open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::{ConnectionNumbers, Timestamp};

    #[test]
    fn no_answer_is_awaited_for_a_connection_that_is_ending_already() {
        let (registry, id) = (Registry::default(), ConnectionNumbers::of_node(1, Timestamp(1)).next());
        registry.add(id, ConnectionFacts::default(), &Arc::new(Outbox::new(0, 0)));
        registry.get(id).unwrap().close("first");
        assert!(registry.is_unheard(id));
        registry.note_gone(id);
        registry.get(id).unwrap().close("second");
        assert!(!registry.is_unheard(id));
    }

    #[test]
    fn closes_that_nobody_answers_take_no_more_room_than_they_have() {
        let (registry, numbers) = (Registry::default(), ConnectionNumbers::of_node(1, Timestamp(1)));
        for id in std::iter::repeat_with(|| numbers.next()).take(UNHEARD_MAX + 2) {
            registry.add(id, ConnectionFacts::default(), &Arc::new(Outbox::new(0, 0)));
            registry.get(id).unwrap().close(&"ä".repeat(200));
            registry.remove(id);
        }
        assert!(registry.unheard_of(1).is_empty(), "they are not here any more");
        for id in std::iter::repeat_with(|| numbers.next()).take(TOLD_MAX + 1) {
            registry.add(id, ConnectionFacts::default(), &Arc::new(Outbox::new(0, 0)));
            registry.get(id).unwrap().close("");
        }
        assert_eq!([1, 2].map(|node| registry.unheard_of(node).len()), [TOLD_MAX, 0]);
        let unheard = registry.unheard.lock();
        assert!(unheard.len() == UNHEARD_MAX && unheard.values().all(|text| text.len() <= TEXT_MAX));
    }
}
