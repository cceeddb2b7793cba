//! Those who wait for the disk: a task writes the log, a thread keeps it in order, some read for queues that page in. When
//! one of them fails the broker stops.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::task::JoinHandle;

use crate::allocator;
use crate::config::Config;
use crate::log::{CommitError, LogError};

use super::alarms::Cause;
use super::ripening::Ripening;
use super::{Shared, settings, wal_writer};

/// Threads that read for queues.
const READERS: usize = 2;
/// How often they take back the memory of what they have read.
const RECLAIMING: Duration = Duration::from_millis(20);
/// How long the log is left alone when there is nothing to do.
const WAIT: Duration = Duration::from_secs(1);
/// And when the disk is full.
const FULL: Duration = Duration::from_millis(100);

/// Wakes the thread that maintains the log.
#[derive(Default)]
pub(super) struct Care {
    wanted: Mutex<bool>,
    changed: Condvar,
}

impl Care {
    pub(super) fn want(&self) {
        *self.wanted.lock() = true;
        self.changed.notify_one();
    }

    fn wait(&self, timeout: Duration) {
        let mut wanted = self.wanted.lock();
        if !*wanted {
            self.changed.wait_for(&mut wanted, timeout);
        }
        *wanted = false;
    }
}

/// Starts them, and returns the one that writes. `failed` hears of the first error.
pub(super) fn start(
    shared: &Arc<Shared>,
    config: &Config,
    failed: &tokio::sync::mpsc::Sender<LogError>,
) -> std::io::Result<JoinHandle<()>> {
    let (writing, heard) = (Arc::clone(shared), failed.clone());
    let (mode, delay_max) = (settings::log(config).sync, config.storage.commit_delay_max);
    let writer = tokio::spawn(async move { report(wal_writer::run(&writing, mode, delay_max).await, &heard) });
    let (keeper, heard) = (Arc::clone(shared), failed.clone());
    spawn("log", move || report(maintain(&keeper), &heard))?;
    start_readers(shared, failed)?;
    Ok(writer)
}

/// Starts those that read: a stand-in has no others.
pub(super) fn start_readers(shared: &Arc<Shared>, failed: &tokio::sync::mpsc::Sender<LogError>) -> std::io::Result<()> {
    for _ in 0..READERS {
        let (shared, failed) = (Arc::clone(shared), failed.clone());
        spawn("reader", move || report(read(&shared), &failed))?;
    }
    Ok(())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(work)
}

fn report(outcome: Result<(), LogError>, failed: &tokio::sync::mpsc::Sender<LogError>) {
    if let Err(error) = outcome {
        // Full means that another thread has failed before.
        let _ = failed.try_send(error);
    }
}

fn maintain(shared: &Arc<Shared>) -> Result<(), LogError> {
    let (mut full, mut ripening) = (false, Ripening::new(Instant::now()));
    // The one who writes needs it to the last.
    while !shared.written.load(Ordering::Acquire) {
        ripening.wait(shared.broker.log());
        match shared.broker.maintain_log() {
            Ok(worked) => {
                if full != shared.broker.log().is_short() {
                    full = !full;
                    shared.alarms.set(Cause::LogFull, full, &shared.broker);
                    if full {
                        tracing::error!("no space left on the disk: the log waits for some");
                    } else {
                        tracing::info!("the log is kept in order again");
                    }
                }
                if worked {
                    shared.broker.headroom().want_look();
                } else {
                    take_back_memory(shared);
                    shared.care.wait(WAIT);
                    ripening = Ripening::new(Instant::now());
                }
            }
            Err(CommitError::NoSpace { path, error }) => {
                if !full {
                    tracing::error!(path, %error, "{}: the log waits until that is over", wal_writer::shortage(&error));
                }
                full = true;
                shared.broker.headroom().want_look();
                shared.alarms.set(Cause::LogFull, true, &shared.broker);
                thread::sleep(FULL);
            }
            Err(CommitError::Full) => shared.care.wait(FULL),
            Err(CommitError::Failed(error)) => return Err(error),
        }
    }
    Ok(())
}

/// What others have freed of this thread's memory; during an alarm it goes to the system.
fn take_back_memory(shared: &Shared) {
    if shared.alarms.holds(Cause::Memory) { allocator::release() } else { allocator::reclaim() }
}

fn read(shared: &Arc<Shared>) -> Result<(), LogError> {
    // When what has failed is tried again, as long as anything has.
    let (mut retry, mut reclaimed) = (None::<Instant>, Instant::now());
    while !shared.written.load(Ordering::Acquire) {
        if reclaimed.elapsed() >= RECLAIMING {
            take_back_memory(shared);
            reclaimed = Instant::now();
        }
        if retry.is_some_and(|due| due <= Instant::now()) {
            retry = shared.broker.retry_loads().then(|| Instant::now() + FULL);
            if retry.is_none() && shared.stalled_readers.fetch_sub(1, Ordering::AcqRel) == 1 {
                shared.alarms.set(Cause::ReadsStalled, false, &shared.broker);
                tracing::info!("queues are read from the disk again");
            }
        }
        match shared.broker.serve_load(if retry.is_some() { FULL } else { WAIT }) {
            Ok(_) => {}
            Err(CommitError::NoSpace { path, error }) => {
                // From the end of this attempt: one that takes long is not to come back at once.
                if retry.replace(Instant::now() + FULL).is_none()
                    && shared.stalled_readers.fetch_add(1, Ordering::AcqRel) == 0
                {
                    let what = wal_writer::shortage(&error);
                    tracing::error!(path, %error, "{what}: queues wait for their messages on the disk");
                    shared.alarms.set(Cause::ReadsStalled, true, &shared.broker);
                }
            }
            Err(CommitError::Full) => unreachable!("reading needs no room in the WAL"),
            Err(CommitError::Failed(error)) => return Err(error),
        }
    }
    Ok(())
}
