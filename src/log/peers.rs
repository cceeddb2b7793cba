//! The one thing that is known of a log outside of it: that other nodes keep it, too. Who they are is in its records. A node that
//! has lost those would take itself for the only one, and lead beside the others.
//!
//! It is a file without content, so no bit of it can flip.

use super::entry::LogId;
use super::facade::Log;
use super::storage::Storage;
use super::{CommitError, Copies, LogError, io_failed};

/// The file's name.
pub const PEERS: &str = "peers";

pub(super) fn are_noted(disk: &dyn Storage) -> Result<bool, LogError> {
    let names = disk.list("").map_err(|error| LogError::Io { path: PEERS.to_owned(), action: "list", error })?;
    Ok(names.iter().any(|name| name == PEERS))
}

impl Log {
    /// Whether it was noted that other nodes keep this log, too.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        *self.shared().has_peers.lock()
    }

    /// The same, unless this node is known to be the only one that votes.
    #[must_use]
    pub fn has_other_voters(&self) -> bool {
        self.has_peers() && *self.shared().copies.lock() != Copies::Dependent
    }

    /// Notes that it has peers, durably, or that it has none any more.
    ///
    /// # Errors
    ///
    /// `NoSpace`: to be tried again. `Failed`: the node stops.
    pub fn note_peers(&self, has_peers: bool) -> Result<(), CommitError> {
        let (disk, mut noted) = (&self.shared().disk, self.shared().has_peers.lock());
        if *noted != has_peers {
            let changed = if has_peers { disk.create(PEERS).map(drop) } else { disk.remove(PEERS) };
            changed.map_err(|error| io_failed(PEERS, "change", error))?;
            disk.sync_directory("").map_err(|error| LogError::Io { path: PEERS.to_owned(), action: "sync", error })?;
            *noted = has_peers;
        }
        Ok(())
    }

    /// Notes that it is lost who belongs to a group: it is not to take part any more.
    pub fn lose_members(&self, group: LogId) {
        let index = &mut self.shared().state.lock().index;
        index.give_up(group);
        index.found(group, &bytes::Bytes::new());
    }
}
