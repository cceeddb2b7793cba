//! Clients of other nodes whose links were reset. That is what the end of a process looks like, and what a firewall does: then the
//! client is still at work on what it holds. So it keeps that until its node says that it is over, or has ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::model::ids::ConnectionId;

/// All clients of other nodes that this one serves, each with the process of its node.
#[derive(Clone, Default)]
pub(in crate::server) struct Guests(Arc<Mutex<BTreeMap<ConnectionId, Entry>>>);

struct Entry {
    process: u64,
    released: Arc<Notify>,
}

/// One of them, as long as it is served.
pub(in crate::server) struct Stay {
    guests: Guests,
    connection: ConnectionId,
    released: Arc<Notify>,
}

impl Guests {
    pub(in crate::server) fn enter(&self, connection: ConnectionId, process: u64) -> Stay {
        let released = Arc::new(Notify::new());
        self.0.lock().insert(connection, Entry { process, released: Arc::clone(&released) });
        Stay { guests: self.clone(), connection, released }
    }

    /// A client has ended, by the word of its node.
    pub(in crate::server) fn release(&self, connection: ConnectionId) {
        if let Some(entry) = self.0.lock().get(&connection) {
            entry.released.notify_one();
        }
    }

    /// Some processes of a node have ended, and so have their clients.
    pub(super) fn release_all(&self, node: u16, has_ended: impl Fn(u64) -> bool) {
        let guests = self.0.lock();
        let ended = guests.iter().filter(|(connection, entry)| connection.node() == node && has_ended(entry.process));
        ended.for_each(|(_, entry)| entry.released.notify_one());
    }
}

impl Stay {
    /// Returns once the client is known to have ended, also if that was before.
    pub(in crate::server) async fn released(&self) {
        self.released.notified().await;
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        let mut guests = self.guests.0.lock();
        // A link that its node has given up may end after the next one has begun.
        if guests.get(&self.connection).is_some_and(|entry| Arc::ptr_eq(&entry.released, &self.released)) {
            guests.remove(&self.connection);
        }
    }
}
