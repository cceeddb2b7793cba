//! What operators have changed of a running node, and what its start has read and done. It holds until they restart the node: also when its
//! process begins anew by itself, which is no restart to them.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use serde::{Deserialize, Serialize};

use crate::config::{FreeLimit, HighWatermark, Loaded, Written};
use crate::logging::Logging;
use crate::management::{Order, Reloaded, ServiceState};

use super::clock::TakenTime;
use super::key_files;

/// See the module's documentation. A start begins with none.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Adjustments {
    /// The configuration that is in force.
    pub configuration: Written,
    /// When the node was started, in milliseconds since the epoch.
    pub(super) started_ms: Option<u64>,
    /// The time of the other nodes, if this one goes by that and not by its system's clock.
    #[serde(default)]
    pub(super) time: Option<TakenTime>,
    /// What `definitions.load` names is imported.
    pub(super) has_imported: bool,
    /// Between two processes only.
    pub(super) key_files: key_files::Good,
    pub(super) service: ServiceState,
    memory_limit: Option<u64>,
    disk_limit: Option<u64>,
    log_level: Option<String>,
    /// Noted on the disk only when this process serves nobody any more.
    #[serde(skip)]
    pub(super) departure: Option<Departure>,
}

/// Why a node is about to give up all its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    /// To be a cluster of its own.
    Reset,
    /// For those of the cluster of these nodes, which are given by name and address.
    Join(Destination, Vec<(String, String)>),
}

/// The cluster of a node that has given up its data, or lost them. Some of the nodes that it knows of may have left that since, and lead one of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Destination {
    pub(super) cluster: u64,
    /// The node that an operator has named, if any: should that join others, so does this one.
    pub(super) named: String,
}

impl Adjustments {
    /// For the standard input of the next process: the environment has too little room, and is no place for secrets.
    ///
    /// # Errors
    ///
    /// When the system has no memory or no descriptor left.
    pub fn to_file(&self) -> io::Result<File> {
        let mut file = File::from(rustix::fs::memfd_create("adjustments", rustix::fs::MemfdFlags::CLOEXEC)?);
        file.write_all(&serde_json::to_vec(self)?)?;
        file.rewind().map(|()| file)
    }

    /// To be called before the order is carried out: it may be the reason why the process ends.
    pub(super) fn note(&mut self, order: &Order) {
        match order {
            Order::SetService(service) => self.service = *service,
            Order::SetMemoryLimit(bytes) => self.memory_limit = Some(*bytes),
            Order::SetDiskLimit(bytes) => self.disk_limit = Some(*bytes),
            Order::SetLogLevel(level) if Logging::is_level(level) => self.log_level = Some(level.clone()),
            Order::SetLogLevel(_) | Order::LogTail(_) | Order::RotateLogs => {}
            Order::Configuration | Order::Reload | Order::Scrub | Order::Reset | Order::ForceReset | Order::Stop => {}
        }
    }

    /// What the configuration has changed since is the later word.
    pub(super) fn note_reload(&mut self, reloaded: &Reloaded, loaded: &Loaded) {
        self.configuration.clone_from(&loaded.written);
        self.memory_limit.take_if(|_| reloaded.changed.contains(&"memory.high_watermark"));
        self.disk_limit.take_if(|_| reloaded.changed.contains(&"storage.disk_free_limit"));
        self.log_level.take_if(|_| super::reload::has_log_levels(reloaded));
    }

    /// Puts the limits in place of those of the configuration.
    pub(super) fn limit(&self, loaded: &mut Loaded) {
        if let Some(bytes) = self.memory_limit {
            loaded.config.memory.high_watermark = HighWatermark::Bytes(bytes);
        }
        if let Some(bytes) = self.disk_limit {
            loaded.config.storage.disk_free_limit = FreeLimit::Bytes(bytes);
        }
    }

    /// Those that take the place of the configuration's, as [`Loaded::values`] has them.
    pub(super) fn values(&self) -> impl Iterator<Item = (&'static str, String, String)> {
        let level = self.log_level.as_ref().map(|level| format!("\"{level}\""));
        [
            ("memory.high_watermark", self.memory_limit.map(|it| it.to_string()), "set_vm_memory_high_watermark"),
            ("storage.disk_free_limit", self.disk_limit.map(|it| it.to_string()), "set_disk_free_limit"),
            ("log.levels", level.as_ref().map(|_| "{}".to_owned()), "set_log_level"),
            ("log.level", level, "set_log_level"),
        ]
        .into_iter()
        .filter_map(|(key, value, command)| Some((key, value?, command.to_owned())))
    }

    pub(super) fn set_level(&self, logging: &Logging) {
        if let Some(Err(error)) = self.log_level.as_ref().map(|level| logging.set_level(level)) {
            tracing::warn!(error, "the level of the log is that of the configuration again");
        }
    }
}
