//! The note that a start has found something lost, until a broker has taken account of that. The start puts the damage aside, so if it ends
//! early the next one finds nothing, and would remove the messages of a queue whose declaration was the last thing lost.
//!
//! It is a file without content, like that of [`super::peers`].

use std::sync::atomic::Ordering;

use super::LogError;
use super::facade::Log;
use super::storage::Storage;

/// The file's name.
pub const LOST: &str = "lost";

/// Whether something is lost: as `is_found` now, which is noted durably, or by an earlier start.
pub(super) fn note(disk: &dyn Storage, is_found: bool) -> Result<bool, LogError> {
    let failed = |action| move |error| LogError::Io { path: LOST.to_owned(), action, error };
    let is_noted = disk.list("").map_err(failed("list"))?.iter().any(|name| name == LOST);
    if is_found && !is_noted {
        disk.create(LOST).map_err(failed("create"))?;
    }
    if is_found {
        disk.sync_directory("").map_err(failed("sync"))?;
    }
    Ok(is_found || is_noted)
}

impl Log {
    /// Whether a start has found that something is lost, until that is forgotten. The last entries of a log leave no gap then.
    #[must_use]
    pub fn has_lost(&self) -> bool {
        self.shared().has_lost.load(Ordering::Relaxed)
    }

    /// A broker has taken account of that.
    pub fn forget_loss(&self) {
        if self.shared().has_lost.swap(false, Ordering::Relaxed) {
            // If it stays, the next start is as careful as this one.
            let _ = self.shared().disk.remove(LOST);
        }
    }
}
