//! The task that writes the log: whatever was submitted while it synced is its next batch.
//!
//! It blocks the thread it runs on while it writes and syncs, and the runtime has one thread more for that. So a confirm
//! wakes no thread on its way: the connection that published, this task, and the connection again, which sends the
//! confirm, follow one another on one thread, where a thread of its own took two wake-ups, each a third of a sync.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::broker::{Broker, Intake};
use crate::log::storage::wants_descriptors;
use crate::log::{CommitError, Log, LogError, SyncMode};
use crate::model::statistics::WalNumber;

use super::Shared;
use super::alarms::Cause;
use super::commit_delay::{CommitDelay, Sample};

/// The longest wait for something to write.
const WAIT: Duration = Duration::from_secs(1);
/// How long a write that found no room is left alone.
const RETRY: Duration = Duration::from_millis(100);
/// How long a broker that stops waits for room, here or on other nodes. What is not written then was promised to nobody.
const GIVE_UP: Duration = Duration::from_secs(10);
/// How long the other thread is given to make room in the WAL.
const ROOM: Duration = Duration::from_millis(1);
/// How often the log says that commits are delayed, at most.
const TELLING: Duration = Duration::from_secs(3600);

/// What is missing when an operation on a file cannot be done now and can later, for the log.
pub(super) fn shortage(error: &std::io::Error) -> &'static str {
    if wants_descriptors(error) {
        "no file can be opened, too many are"
    } else if error.kind() == std::io::ErrorKind::OutOfMemory {
        "the system has no memory left"
    } else if error.kind() == std::io::ErrorKind::NotConnected {
        "something is damaged"
    } else {
        "no space left on the disk"
    }
}

/// Has the log written, and counts how long that takes if the disk gets something.
pub(super) fn timed<T>(log: &Log, write: impl FnOnce() -> T) -> T {
    let (statistics, begun) = (log.statistics(), Instant::now());
    let before = statistics.get(WalNumber::WrittenBytes);
    let outcome = write();
    if statistics.get(WalNumber::WrittenBytes) != before {
        statistics.count_commit(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    outcome
}

fn sample(broker: &Broker) -> Sample {
    let commits = broker.log().statistics().get(WalNumber::Commits);
    Sample { at: Instant::now(), commits, progress: broker.log_progress() }
}

/// Waits until there is something to write and it is time for that, or other nodes have said something.
async fn wait(broker: &Broker, mode: SyncMode, delay: &CommitDelay) -> Intake {
    let timeout = match mode {
        SyncMode::Interval(interval) => interval.min(WAIT),
        SyncMode::Always | SyncMode::Os => WAIT,
    };
    broker.wait_for_log(timeout).await;
    let Some(due) = delay.due().filter(|due| *due > Instant::now()) else { return Intake::All };
    tokio::time::timeout_at(due.into(), broker.linger_for_log()).await.unwrap_or(Intake::All)
}

fn tell_of(delay: &CommitDelay, told: &mut Option<Instant>) {
    if let Some(interval) = delay.kept().filter(|_| told.is_none_or(|told| told.elapsed() >= TELLING)) {
        *told = Some(Instant::now());
        tracing::info!(
            "disks or processors seem to be throttled: the log stalls less when it is written only every {interval:.1?}, \
             and is so while that helps (storage.commit_delay_max)"
        );
    }
}

/// Runs until the broker stops, or something fails that must stop it.
pub(super) async fn run(shared: &Arc<Shared>, mode: SyncMode, delay_max: Duration) -> Result<(), LogError> {
    let (mut delay, mut told) = (CommitDelay::new(delay_max, sample(&shared.broker)), None);
    let mut synced = Instant::now();
    let mut full = false;
    let mut stopping = None;
    let mut is_missing = false;
    loop {
        let intake = wait(&shared.broker, mode, &delay).await;
        let begun = Instant::now();
        if shared.stopping.load(Ordering::Acquire) {
            let since = *stopping.get_or_insert(begun);
            if begun - since > GIVE_UP && is_missing {
                tracing::error!("stopping although not all could be written: what is missing was not confirmed");
                return shared.broker.end_log();
            }
        }
        let written = timed(shared.broker.log(), || shared.broker.write_log_of(intake));
        let now = sample(&shared.broker);
        delay.note(begun, now);
        tell_of(&delay, &mut told);
        let awaits_others = stopping.is_some() && now.progress.awaits_others;
        is_missing = written.is_err() || awaits_others;
        match written {
            Ok(wrote) => {
                if full {
                    full = false;
                    shared.alarms.set(Cause::WalFull, false, &shared.broker);
                    tracing::info!("the log is written again");
                }
                if wrote && shared.broker.log_wants_care() {
                    shared.care.want();
                }
                if wrote && shared.broker.log_is_due() {
                    // Those that the batch has let go are first.
                    tokio::task::yield_now().await;
                }
                if !wrote && stopping.is_some() && intake == Intake::All {
                    return shared.broker.end_log();
                }
                if awaits_others {
                    // No wait for the log lasts any more.
                    tokio::time::sleep(ROOM).await;
                }
            }
            Err(CommitError::Failed(error)) => return Err(error),
            Err(CommitError::NoSpace { path, error }) => {
                if !full {
                    let what = shortage(&error);
                    tracing::error!(path, %error, "{what}: nothing durable is confirmed until that is over");
                }
                full = true;
                shared.alarms.set(Cause::WalFull, true, &shared.broker);
                tokio::time::sleep(RETRY).await;
            }
            // The one who maintains the log makes room, and tells when the disk is full.
            Err(CommitError::Full) => {
                shared.care.want();
                tokio::time::sleep(ROOM).await;
            }
        }
        if let SyncMode::Interval(interval) = mode
            && synced.elapsed() >= interval
        {
            shared.broker.sync_log()?;
            synced = Instant::now();
        }
    }
}
