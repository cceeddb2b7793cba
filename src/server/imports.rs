//! The definitions that `definitions.load` names. They are imported once for each start of a node, by the one that leads: that another one
//! comes to lead is no start, and undoes nothing that operators have changed since.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::config::{Config, reason};
use crate::log::CommitError;
use crate::management::{Management, check_text, import_texts};

use super::management::password_rules;
use super::{ServerError, Shared};

/// Files that are remembered in [`Imported`]; then all are forgotten.
const IMPORTED_MAX: usize = 4096;

/// A file of definitions, as a node has read it.
#[derive(Serialize, Deserialize)]
pub(super) struct DefinitionsFile {
    path: String,
    text: String,
    skip_if_unchanged: bool,
}

/// When this process has last imported files with these contents. Locked during an import.
#[derive(Default)]
pub(super) struct Imported(tokio::sync::Mutex<BTreeMap<String, Instant>>);

/// All that is wrong with the definitions that the configuration names.
pub(super) fn check(config: &Config) -> Vec<String> {
    let Some(path) = &config.definitions.load else { return Vec::new() };
    let unreadable = |path: &Path, error: &std::io::Error| format!("cannot read {}: {}", path.display(), reason(error));
    let files = match files_of(path) {
        Ok(files) => files,
        Err(error) => return vec![unreadable(path, &error)],
    };
    let passwords = password_rules(config);
    let problems = |file: &PathBuf| match std::fs::read(file) {
        Ok(text) => {
            let checked = check_text(&text, &passwords, config.queues.default_type.name()).err().unwrap_or_default();
            checked.lines().map(|error| format!("{}: {error}", file.display())).collect()
        }
        Err(error) => vec![unreadable(file, &error)],
    };
    files.iter().flat_map(problems).collect()
}

/// Reads them, in their order.
pub(super) fn read(config: &Config) -> Result<Vec<DefinitionsFile>, ServerError> {
    let Some(path) = &config.definitions.load else { return Ok(Vec::new()) };
    let skip_if_unchanged = config.definitions.skip_if_unchanged;
    let read = |file: &PathBuf| {
        let text = std::fs::read_to_string(file).map_err(|error| failed(file, &error))?;
        Ok(DefinitionsFile { path: file.display().to_string(), text, skip_if_unchanged })
    };
    files_of(path).map_err(|error| failed(path, &error))?.iter().map(read).collect()
}

/// Imports those of this node, before the first client comes.
pub(super) async fn import(shared: &Shared, management: &Arc<Management>, config: &Config) -> Result<(), ServerError> {
    let Some(path) = &config.definitions.load else { return Ok(()) };
    import_files(&mut *shared.imported.0.lock().await, management, &read(config)?).await?;
    match management.broker.store_definitions() {
        // The log has them as well, once it is written.
        Err(CommitError::NoSpace { path, error }) => {
            tracing::warn!(path, %error, "the imported definitions wait for space on the disk");
            Ok(())
        }
        // Maintenance makes room, and then stores them itself.
        Err(CommitError::Full) => Ok(()),
        stored => stored.map_err(|error| failed(path, &error)),
    }
}

/// Imports those of a node that was started so long ago, and returns when that is durable. Nodes that are started together with the same
/// files import them once: clients are at work after the first time.
///
/// # Errors
/// What is wrong with the first file that cannot be imported.
pub(super) async fn import_for_other(
    shared: &Shared,
    management: &Arc<Management>,
    files: Vec<DefinitionsFile>,
    waited: Duration,
) -> Result<(), String> {
    let started = Instant::now().checked_sub(waited);
    let mut imported = shared.imported.0.lock().await;
    if !files.iter().all(|file| imported.get(&file.hash()).is_some_and(|at| Some(*at) >= started)) {
        import_files(&mut imported, management, &files).await.map_err(|error| error.to_string())?;
    }
    drop(imported);
    shared.broker.wait_until_durable().await;
    Ok(())
}

async fn import_files(
    imported: &mut BTreeMap<String, Instant>,
    management: &Arc<Management>,
    files: &[DefinitionsFile],
) -> Result<(), ServerError> {
    let is_known = |file: &&DefinitionsFile| {
        file.skip_if_unchanged
            && management.broker.topology().global(&file.parameter()).is_some_and(|it| **it == file.hash())
    };
    // Those behind one that has changed have the last word again.
    let (known, files) = files.split_at(files.iter().take_while(is_known).count());
    for file in known {
        tracing::info!(file = %file.path, "definitions have not changed since they were imported");
    }
    for file in files {
        // If this ends halfway, a file that is changed back is not as it was imported.
        management.broker.remove_parameter(None, "", &file.parameter());
    }
    let texts: Vec<_> = files.iter().map(|file| (file.path.as_str(), file.text.as_bytes())).collect();
    let is_whole = import_texts(management, &texts).await.map_err(|(path, error)| failed(Path::new(&path), &error))?;
    if !is_whole && files.iter().any(|file| file.skip_if_unchanged) {
        tracing::warn!(
            "some definitions were refused: their files are imported again at the next start, changed or not"
        );
    }
    for file in files {
        let hash = file.hash();
        if is_whole && file.skip_if_unchanged {
            let _ = management.broker.set_parameter(None, "", &file.parameter(), hash.as_str().into());
        }
        if imported.len() >= IMPORTED_MAX {
            imported.clear();
        }
        imported.insert(hash, Instant::now());
    }
    Ok(())
}

impl DefinitionsFile {
    /// Where its hash is kept. Such a name is never exported.
    fn parameter(&self) -> String {
        format!("internal_definitions_of_{}", self.path)
    }

    fn hash(&self) -> String {
        format!("{:016x}{}", crc32c::crc32c(self.text.as_bytes()), self.text.len())
    }
}

fn failed(path: &Path, error: &dyn std::fmt::Display) -> ServerError {
    ServerError::Import { path: path.to_owned(), error: error.to_string() }
}

fn files_of(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = std::fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?;
    let mut files: Vec<PathBuf> = entries.into_iter().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    Ok(files)
}
