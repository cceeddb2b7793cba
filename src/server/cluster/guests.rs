//! Clients of other nodes, and when they have ended although their links do not say so.
//!
//! A link that is reset is what the end of a process looks like, and what a firewall does: then the client is still at work on what it
//! holds. So it keeps that until its node says that it is over, or has ended; and its node is told, which may have noticed nothing.
//! The links of a process that stands still do not end at all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::model::ids::ConnectionId;

/// Beats without a word from a process until its clients are gone, too.
const FORGETTING_BEATS: u64 = 100;

/// All clients of other nodes that this one serves, and what is known of the processes that they belong to.
#[derive(Clone, Default)]
pub(in crate::server) struct Guests {
    /// By node and process: another one may have a node's name while the clients of the first are still here.
    parties: Arc<Mutex<BTreeMap<(u16, u64), Party>>>,
    /// By node.
    hosts: watch::Sender<BTreeMap<u16, Host>>,
}

/// The clients of one process; at least one.
#[derive(Default)]
struct Party {
    stays: BTreeMap<ConnectionId, Arc<Notify>>,
    /// Those whose links have failed.
    lost: BTreeSet<ConnectionId>,
    silent_beats: u64,
}

/// The latest connection on which a node sends its beats.
#[derive(Clone, Copy, Default)]
struct Host {
    serial: u64,
    /// None once it was closed in order.
    process: Option<u64>,
}

/// One of them, as long as it is served.
pub(in crate::server) struct Stay {
    guests: Guests,
    connection: ConnectionId,
    process: u64,
    released: Arc<Notify>,
}

impl Guests {
    pub(in crate::server) fn enter(&self, connection: ConnectionId, process: u64) -> Stay {
        let released = Arc::new(Notify::new());
        let mut parties = self.parties.lock();
        let party = parties.entry((connection.node(), process)).or_default();
        party.stays.insert(connection, Arc::clone(&released));
        party.lost.remove(&connection);
        Stay { guests: self.clone(), connection, process, released }
    }

    /// A client has ended, by the word of its node.
    pub(in crate::server) fn release(&self, connection: ConnectionId, process: u64) {
        if let Some(party) = self.parties.lock().get(&(connection.node(), process))
            && let Some(released) = party.stays.get(&connection)
        {
            released.notify_one();
        }
    }

    /// The clients of a node whose links have failed, and that it has not released.
    pub(super) fn lost(&self, node: u16) -> Vec<ConnectionId> {
        self.parties.lock().range((node, 0)..=(node, u64::MAX)).flat_map(|(_, party)| &party.lost).copied().collect()
    }

    /// To be called with each beat. The clients of processes that have not been there for long.
    pub(super) fn abandoned(&self, is_there: impl Fn(u16, u64) -> bool) -> Vec<ConnectionId> {
        let mut abandoned = Vec::new();
        for (&(node, process), party) in &mut *self.parties.lock() {
            party.silent_beats = if is_there(node, process) { 0 } else { party.silent_beats + 1 };
            if party.silent_beats == FORGETTING_BEATS {
                abandoned.extend(party.stays.keys());
                // Some may be let in later, on a way that beats do not take.
                party.silent_beats = 0;
            }
        }
        abandoned
    }

    /// A process of a node has connected: it lives, and no other one of that node does. The serial of that connection.
    pub(super) fn connected(&self, node: u16, process: u64) -> u64 {
        let mut serial = 0;
        self.hosts.send_modify(|hosts| {
            let host = hosts.entry(node).or_default();
            serial = host.serial + 1;
            *host = Host { serial, process: Some(process) };
        });
        serial
    }

    /// That connection was closed in order. Unless there is a later one, its process counts as ended until it connects again.
    pub(super) fn closed(&self, node: u16, serial: u64) {
        self.hosts.send_modify(|hosts| {
            if let Some(host) = hosts.get_mut(&node).filter(|host| host.serial == serial) {
                host.process = None;
            }
        });
    }

    /// Returns once a process of a node counts as ended, also if that was before.
    pub(super) async fn ended(&self, node: u16, process: u64) {
        let has_ended = |host: &Host| host.process != Some(process);
        // Its sender lives as long as this.
        let _ = self.hosts.subscribe().wait_for(|hosts| hosts.get(&node).is_some_and(has_ended)).await;
    }
}

impl Stay {
    /// Its link has failed.
    pub(in crate::server) fn note_loss(&self) {
        self.change_party(|party| _ = party.lost.insert(self.connection));
    }

    /// Unless the client has another stay by now: a link that its node has given up may end after the next one has begun.
    fn change_party(&self, change: impl FnOnce(&mut Party)) {
        let (mut parties, key) = (self.guests.parties.lock(), (self.connection.node(), self.process));
        if let Some(party) = parties.get_mut(&key)
            && party.stays.get(&self.connection).is_some_and(|released| Arc::ptr_eq(released, &self.released))
        {
            change(party);
            if party.stays.is_empty() {
                parties.remove(&key);
            }
        }
    }

    /// Returns once the client is known to have ended, also if that was before.
    pub(in crate::server) async fn released(&self) {
        tokio::select! {
            () = self.released.notified() => {}
            () = self.guests.ended(self.connection.node(), self.process) => {}
        }
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        self.change_party(|party| {
            party.stays.remove(&self.connection);
            party.lost.remove(&self.connection);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_released(stay: &Stay) -> bool {
        pin!(stay.released()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn clients_end_with_their_process_whoever_has_its_name() {
        let guests = Guests::default();
        let _stays = [guests.enter(ConnectionId(1), 7), guests.enter(ConnectionId(2), 8)];
        let silence = |beats| (0..beats).flat_map(|_| guests.abandoned(|_, process| process == 8)).collect::<Vec<_>>();
        assert_eq!(silence(FORGETTING_BEATS - 1), []);
        assert_eq!(guests.abandoned(|_, _| true), []);
        assert_eq!(silence(FORGETTING_BEATS - 1), []);
        assert_eq!(silence(1), [ConnectionId(1)]);
    }

    #[test]
    fn only_the_latest_link_of_a_client_can_be_lost() {
        let (guests, client) = (Guests::default(), ConnectionId(1));
        let (first, second) = (guests.enter(client, 7), guests.enter(client, 7));
        first.note_loss();
        assert_eq!(guests.lost(0), []);
        drop(first);
        second.note_loss();
        assert_eq!((guests.lost(0), guests.lost(1)), (vec![client], vec![]));
        drop(second);
        assert!(guests.parties.lock().is_empty());
    }

    #[test]
    fn a_process_that_connects_again_has_not_ended() {
        let (guests, client) = (Guests::default(), ConnectionId(1));
        let node = client.node();
        let first = guests.connected(node, 7);
        let stay = guests.enter(client, 7);
        assert!(!is_released(&stay));
        guests.closed(node, first);
        assert!(is_released(&stay));
        let second = guests.connected(node, 7);
        assert!(!is_released(&stay));
        guests.connected(node, 7);
        guests.closed(node, second);
        assert!(!is_released(&stay), "the end of a connection may come after the next one");
        guests.connected(node, 8);
        assert!(is_released(&stay));
    }
}
