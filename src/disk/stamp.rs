//! Telling a data directory from two that were copied into one, whose files would be read as one log.
//!
//! Each has one empty file, which gets another name whenever files of the log have come or gone. Copies that differ in those differ
//! in that name, so together they have two.

use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{DiskError, FILE_MODE};

const PREFIX: &str = "stamp-";

/// The file; none in a directory that is new, or of an earlier release. A crash in a rename leaves it with two names on some file systems.
#[derive(Debug)]
pub(super) struct Stamp(Vec<PathBuf>);

impl Stamp {
    /// # Errors
    /// There are several, or the directory cannot be read.
    pub(super) fn find(directory: &Path) -> Result<Self, DiskError> {
        let found = list(directory).map_err(|error| DiskError::Io { path: directory.into(), action: "read", error })?;
        if found.iter().any(|(_, inode)| *inode != found[0].1) {
            return Err(DiskError::Mixed { path: directory.into() });
        }
        Ok(Self(found.into_iter().map(|(path, _)| path).collect()))
    }

    /// If that fails there is still one at most.
    pub(super) fn renew(&mut self, directory: &Path) -> io::Result<()> {
        // Somebody may have tidied it away.
        self.0.retain(|path| path.try_exists().unwrap_or(true));
        while let [_, .., other] = &self.0[..] {
            fs::remove_file(other)?;
            self.0.pop();
        }
        let next = directory.join(format!("{PREFIX}{:016x}", RandomState::new().hash_one(())));
        match self.0.first() {
            Some(last) => fs::rename(last, &next)?,
            None => drop(OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&next)?),
        }
        self.0 = vec![next];
        Ok(())
    }
}

fn list(directory: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            found.push((entry.path(), entry.metadata()?.ino()));
        }
    }
    Ok(found)
}
