//! All that the sources of a configuration have said, with its places. A process that begins anew by itself goes on with that: its files may have
//! been edited for the next start since, and may have mistakes.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::raw::Raw;
use super::schema::Key;
use super::sources::Setting;

/// What files with secrets had, by the keys that name them: `users[0].password_file`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ReadSecrets(pub(super) BTreeMap<String, String>);

impl fmt::Debug for ReadSecrets {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.0.keys()).finish()
    }
}

/// See the module's documentation. It has secrets as they were written.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Written {
    /// By the paths of their keys, lowest precedence first.
    values: Vec<(String, Raw)>,
    files: Vec<String>,
    pub(super) secrets: ReadSecrets,
}

impl Written {
    pub(super) fn new(settings: Vec<Setting>, files: &[PathBuf]) -> Self {
        Self {
            values: settings.into_iter().map(|(key, raw)| (key.path.to_owned(), raw)).collect(),
            files: files.iter().map(|file| file.display().to_string()).collect(),
            secrets: ReadSecrets::default(),
        }
    }

    pub(super) fn settings(&self) -> impl Iterator<Item = (&'static Key, &Raw)> {
        self.values.iter().filter_map(|(path, raw)| Some((Key::find(path)?, raw)))
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        self.files.iter().map(PathBuf::from).collect()
    }

    /// Has these keys as a later reading has them.
    pub fn take_over(&mut self, keys: &[&str], later: &Self) {
        self.values.retain(|(path, _)| !keys.contains(&path.as_str()));
        self.values.extend(later.values.iter().filter(|(path, _)| keys.contains(&path.as_str())).cloned());
        let is_taken = |name: &str| keys.iter().any(|key| super::is_within(name, key));
        self.secrets.0.retain(|name, _| !is_taken(name));
        self.secrets.0.extend(later.secrets.0.clone().into_iter().filter(|(name, _)| is_taken(name)));
    }
}
