//! Logs without a queue. Usually that was deleted, and they go. But when definitions are lost they may be the messages of one that was
//! not: they are kept for whoever can tell, and a file says so to later starts, which find the definitions whole again.
//!
//! And the other way round, queues whose logs were dropped: their deletion is what the definitions have lost.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::{Log, LogError, LogId, MEMOS, RecoveredLog, Report, Severity, Storage};
use crate::model::ids::QueueId;

use super::metadata::Metadata;
use super::recovery::queues_of;
use super::{memos, tell};

const DIRECTORY: &str = "damaged";
const PREFIX: &str = "log-";

/// Takes those out of the logs without a queue that are to stay. Of some it is known that their queue `has_ended`.
pub(super) fn keep(
    disk: &dyn Storage,
    logs: &mut BTreeMap<u64, RecoveredLog>,
    has_ended: impl Fn(u64) -> bool,
) -> Result<(), LogError> {
    let failed = |action| move |error| LogError::Io { path: format!("the directory {DIRECTORY}/"), action, error };
    let noted: BTreeSet<String> = disk.list(DIRECTORY).map_err(failed("list"))?.into_iter().collect();
    let of_queues: Vec<u64> = logs.keys().copied().filter(|log| !memos::is_log(LogId(*log))).collect();
    for log in of_queues {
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

/// Sees to it that no queue writes under the number of a log that was dropped, see [`Log::remains`]. Whether one had such a number.
pub(super) fn avoid_remains(log: &Log, logs: &BTreeMap<u64, RecoveredLog>, metadata: &mut Metadata) -> bool {
    let dropped: BTreeSet<u64> = log.remains().into_iter().map(|log| log.0 & !MEMOS).collect();
    // Those without a queue too: none may get the number of one that is dropped next.
    let used = dropped.iter().copied().chain(logs.keys().map(|log| log & !MEMOS));
    used.max().into_iter().for_each(|last| metadata.pass_over(QueueId(last)));
    let mut queues = queues_of(metadata.topology());
    // Its own log may outlive that of its memos for a moment.
    queues
        .retain(|queue| dropped.contains(&queue.id.0) && logs.get(&queue.id.0).is_none_or(|own| own.chunks.is_empty()));
    for queue in &queues {
        metadata.renumber(queue);
        tracing::warn!(
            vhost = queue.vhost.as_str(),
            queue = queue.name.as_str(),
            "this queue was being deleted, and the definitions do not say so: it is there again, without messages"
        );
    }
    !queues.is_empty()
}
