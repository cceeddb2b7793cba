//! The past of the charts. It is the node's, and outlives its brokers: samples come from whichever one leads.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::spawn_blocking;

use crate::config::Config;
use crate::management::history::{Before, History, Report, Sampling};

/// How often it is written to the disk.
const PERSIST_INTERVAL: Duration = Duration::from_secs(60);
/// Its folder in the data directory.
pub(super) const FOLDER: &str = "history";

/// See the module's documentation.
pub(super) struct Charts {
    folder: PathBuf,
    /// Bytes of memory.
    budget: usize,
    sampling: Sampling,
    history: OnceLock<Arc<History>>,
}

impl Charts {
    pub(super) fn new(config: &Config) -> Arc<Self> {
        let budget = usize::try_from(config.management.history_memory).unwrap_or(usize::MAX);
        let before = if config.cluster.listen.is_empty() { Before::Zero } else { Before::Unknown };
        let sampling = Sampling { interval_ms: super::settings::sample_interval_ms(config), before };
        Arc::new(Self { folder: config.node.data_dir.join(FOLDER), budget, sampling, history: OnceLock::new() })
    }

    /// The first call waits for the disk.
    pub(super) fn history(&self) -> &Arc<History> {
        self.history.get_or_init(|| {
            let mut history = open(&self.folder, self.budget);
            history.sampling = self.sampling;
            Arc::new(history)
        })
    }

    /// Has it written now and then.
    pub(super) async fn keep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(PERSIST_INTERVAL).await;
            let charts = Arc::clone(&self);
            let _ = spawn_blocking(move || charts.persist()).await;
        }
    }

    /// Writes what is not written yet, and waits for the disk.
    pub(super) fn persist(&self) {
        if let Some(Err(error)) = self.history.get().map(|history| history.persist()) {
            tracing::warn!(%error, "the charts' past could not be written");
        }
    }
}

fn open(folder: &Path, budget: usize) -> History {
    let opened = History::open(folder, budget);
    match opened.report {
        Some(Report::Former { folder }) => tracing::info!(
            folder = %folder.display(),
            "the charts begin anew: what an earlier version kept of their past cannot be read any more and was removed"
        ),
        Some(Report::SetAside { folder, moved_to, reason }) => tracing::warn!(
            folder = %folder.display(), moved_to = %moved_to.display(), reason,
            "the charts' past could not be read and was set aside: it begins anew"
        ),
        Some(Report::MemoryOnly { folder, reason }) => tracing::warn!(
            folder = %folder.display(), reason, "the charts' past is kept in memory only"
        ),
        None => {}
    }
    opened.history
}
