//! Logs without a queue. Usually that was deleted, and they go. But when definitions are lost they may be the messages of one that was
//! not: they are kept for whoever can tell, and a file says so to later starts, which find the definitions whole again.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::{LogError, LogId, RecoveredLog, Report, Severity, Storage};
use crate::model::ids::QueueId;

use super::metadata::Metadata;
use super::{memos, tell};

const DIRECTORY: &str = "damaged";
const PREFIX: &str = "log-";

/// Takes those out of the logs without a queue that are to stay. Of some it is known that their queue `has_ended`.
pub(super) fn keep(
    disk: &dyn Storage,
    logs: &mut BTreeMap<u64, RecoveredLog>,
    has_ended: impl Fn(u64) -> bool,
    metadata: &mut Metadata,
) -> Result<(), LogError> {
    let failed = |action| move |error| LogError::Io { path: format!("the directory {DIRECTORY}/"), action, error };
    let noted: BTreeSet<String> = disk.list(DIRECTORY).map_err(failed("list"))?.into_iter().collect();
    let of_queues: Vec<u64> = logs.keys().copied().filter(|log| !memos::is_log(LogId(*log))).collect();
    for log in of_queues {
        metadata.pass_over(QueueId(log));
        let name = format!("{PREFIX}{log}");
        if !noted.contains(&name) {
            if has_ended(log) || logs[&log].chunks.is_empty() {
                continue;
            }
            disk.create(&format!("{DIRECTORY}/{name}")).map_err(failed("write"))?;
            disk.sync_directory(DIRECTORY).map_err(failed("sync"))?;
        }
        logs.remove(&log);
        logs.remove(&memos::log_of(QueueId(log)).0);
        let text = format!(
            "log {log} has messages, and no queue is known for it: they are kept on the disk as long as {DIRECTORY}/{name} is there"
        );
        tell(&[Report { severity: Severity::Loss, text }]);
    }
    Ok(())
}
