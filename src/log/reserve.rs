//! Space that is set apart for a full disk. To make room is to write: acknowledgements, checkpoints, what still lives in a file that is
//! to go. And a start has to flush the WAL before the log can go on.
//!
//! Nothing is kept in the file, so no failure of it is an error.

use std::io::{self, ErrorKind};

use super::state::Shared;
use super::storage::{Storage, is_full};

const PATH: &str = "reserve";
/// Bytes that are borrowed at once, at most.
const STEP_MAX: u64 = 256 * 1024;

/// Bytes of a reserve with which a WAL file of so many can be flushed, and small ones take its place.
#[must_use]
pub fn reserve_for(wal_file_bytes: u64) -> u64 {
    flushed(wal_file_bytes) + 4 * STEP_MAX
}

/// Gives all of the reserve to a start that finds the disk full; maintenance takes back what is left. Whether there was one.
pub fn release_reserve(disk: &dyn Storage) -> bool {
    // A file system may give nobody the space before it has noted that it is free.
    disk.remove(PATH).inspect(|()| _ = disk.sync_directory("")).is_ok()
}

/// As many bytes as a WAL file can become in a segment.
fn flushed(bytes: u64) -> u64 {
    bytes + bytes / 8
}

#[derive(Clone, Copy)]
pub(super) struct Reserve<'a> {
    disk: &'a dyn Storage,
    /// Bytes when it is whole.
    bytes: u64,
}

impl Shared {
    pub(super) fn reserve(&self) -> Reserve<'_> {
        Reserve { disk: &*self.disk, bytes: self.options.reserve_bytes }
    }
}

impl Reserve<'_> {
    /// Bytes that are borrowed at once, and those of a small WAL file.
    pub(super) fn step(self) -> u64 {
        STEP_MAX.min(self.bytes / 8)
    }

    /// Bytes that it may lack after a flush. Beyond that the WAL file is removed to pay for them.
    pub(super) fn debt_max(self) -> u64 {
        2 * self.step()
    }

    /// Whether it can give so many bytes to the WAL, and still have what a start needs to flush them.
    pub(super) fn affords(self, bytes: u64) -> bool {
        self.bytes > 0 && self.kept() >= bytes + flushed(bytes) + 2 * self.step()
    }

    /// Bytes that it lacks.
    pub(super) fn debt(self) -> u64 {
        self.bytes.saturating_sub(self.kept())
    }

    fn kept(self) -> u64 {
        self.disk.open(PATH).and_then(|file| file.length()).unwrap_or(0)
    }

    /// Gives so many bytes back to the disk, or what is left. Whether that was anything.
    pub(super) fn spend(self, bytes: u64) -> bool {
        let spend = || -> io::Result<bool> {
            let file = self.disk.open(PATH)?;
            let kept = file.length()?;
            file.set_length(kept.saturating_sub(bytes))?;
            file.sync().map(|()| kept > 0)
        };
        self.bytes > 0 && spend().unwrap_or(false)
    }

    /// Makes it whole, as far as there is space. How many bytes it lacks for want of that: none where the file system cannot set space apart.
    pub(super) fn restore(self) -> u64 {
        let mut kept = 0;
        if self.bytes > 0 && self.enlarge(&mut kept).is_err_and(|error| is_full(&error)) {
            self.bytes - kept
        } else {
            0
        }
    }

    fn enlarge(self, kept: &mut u64) -> io::Result<()> {
        let file = match self.disk.open(PATH) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.disk.create(PATH)?,
            file => file?,
        };
        *kept = file.length()?;
        while *kept < self.bytes {
            let more = self.bytes.min(*kept + self.step());
            // What a failure has taken of a step goes back.
            if !file.allocate(more).inspect_err(|_| _ = file.set_length(*kept))? {
                break;
            }
            *kept = more;
        }
        Ok(())
    }
}
