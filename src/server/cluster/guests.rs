//! Clients of other nodes whose links were reset. That is what the end of a process looks like, and what a firewall does: then the
//! client is still at work on what it holds. So it keeps that until its node says that it is over, or has ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::model::ids::ConnectionId;

/// All clients of other nodes that this one serves, and what is known of the processes that they belong to.
#[derive(Clone, Default)]
pub(in crate::server) struct Guests {
    stays: Arc<Mutex<BTreeMap<ConnectionId, Arc<Notify>>>>,
    /// By node.
    hosts: watch::Sender<BTreeMap<u16, Host>>,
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
        self.stays.lock().insert(connection, Arc::clone(&released));
        Stay { guests: self.clone(), connection, process, released }
    }

    /// A client has ended, by the word of its node.
    pub(in crate::server) fn release(&self, connection: ConnectionId) {
        if let Some(released) = self.stays.lock().get(&connection) {
            released.notify_one();
        }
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
}

impl Stay {
    /// Returns once the client is known to have ended, also if that was before.
    pub(in crate::server) async fn released(&self) {
        let has_ended = |host: &Host| host.process != Some(self.process);
        let mut hosts = self.guests.hosts.subscribe();
        tokio::select! {
            () = self.released.notified() => {}
            _ = hosts.wait_for(|hosts| hosts.get(&self.connection.node()).is_some_and(has_ended)) => {}
        }
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        let mut stays = self.guests.stays.lock();
        // A link that its node has given up may end after the next one has begun.
        if stays.get(&self.connection).is_some_and(|released| Arc::ptr_eq(released, &self.released)) {
            stays.remove(&self.connection);
        }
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
