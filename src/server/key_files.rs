//! The files of keys and certificates, and what they had when they could last be used.
//!
//! A node that runs keeps its keys when their files go bad, as they do on all nodes at once when a renewal fails. That has to hold for a process
//! that begins anew as well: otherwise each change of the leader would end a node. So those contents go to the next process.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// By their paths.
type Contents = BTreeMap<String, Vec<u8>>;

/// Files that were good together, by what they are for.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Good(BTreeMap<String, Contents>);

/// Those of the process before this one.
static INHERITED: OnceLock<Good> = OnceLock::new();
/// The same as far as this one has not read them.
static IN_USE: Mutex<Good> = Mutex::new(Good(BTreeMap::new()));
/// What those are for that could not be used when they were read last.
static UNUSABLE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// To be called before any file is read.
pub(super) fn inherit(good: Good) {
    IN_USE.lock().clone_from(INHERITED.get_or_init(|| good));
}

/// For the next process.
pub(super) fn in_use() -> Good {
    IN_USE.lock().clone()
}

/// What the files are for that a start would find unusable.
pub(super) fn unusable() -> Vec<String> {
    UNUSABLE.lock().iter().cloned().collect()
}

/// One reading of files that belong together; the default is of the disk.
#[derive(Default)]
pub(super) struct KeyFiles {
    contents: Contents,
    is_inherited: bool,
}

impl KeyFiles {
    /// Whether it is of what the process before had, and not of the disk.
    pub(super) fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    /// The same each time, whatever becomes of the file.
    pub(super) fn read(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        let name = path.display().to_string();
        if let Some(content) = self.contents.get(&name) {
            return Ok(content.clone());
        }
        if self.is_inherited {
            return Err(io::ErrorKind::NotFound.into());
        }
        let content = std::fs::read(path)?;
        self.contents.insert(name, content.clone());
        Ok(content)
    }

    fn put_to_use<T, E>(mut self, purpose: &str, make: impl FnOnce(&mut Self) -> Result<T, E>) -> Result<T, E> {
        let made = make(&mut self)?;
        IN_USE.lock().0.insert(purpose.to_owned(), self.contents);
        Ok(made)
    }
}

/// When the files are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// The process has nothing in their place: if they cannot be used, it takes what the one before had.
    First,
    Again,
}

/// Makes something of files, and keeps what they had.
///
/// # Errors
/// What `make` says of the files on the disk.
pub(super) fn load<T, E: Display>(
    purpose: &str,
    reading: Reading,
    make: impl Fn(&mut KeyFiles) -> Result<T, E>,
) -> Result<T, E> {
    let made = KeyFiles::default().put_to_use(purpose, &make);
    if made.is_ok() {
        UNUSABLE.lock().remove(purpose);
    } else {
        UNUSABLE.lock().insert(purpose.to_owned());
    }
    made.or_else(|error| {
        let before = INHERITED.get().filter(|_| reading == Reading::First).and_then(|good| good.0.get(purpose).cloned());
        let before = before.map(|contents| KeyFiles { contents, is_inherited: true });
        let Some(Ok(made)) = before.map(|files| files.put_to_use(purpose, &make)) else { return Err(error) };
        tracing::error!(purpose, %error, "files cannot be used: the keys in use stay, but this node would not start again");
        Ok(made)
    })
}
