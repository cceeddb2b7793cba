//! The thread that keeps the log in order while this node follows. Whoever writes what the leader sends does not wait for it.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::broker;
use crate::log::{CommitError, Log, LogError};

use super::super::ripening::Ripening;
use super::super::wal_writer;
use super::RETRY;

/// How long the log is left alone when there is nothing to do.
const REST: Duration = Duration::from_secs(1);
/// How often the log says what is short, at most: on a disk that is nearly full some steps succeed in between.
const TELLING: Duration = Duration::from_secs(60);

/// See the module's documentation. The thread has ended when this is dropped.
#[derive(Default)]
pub(super) struct Upkeep {
    thread: Option<JoinHandle<Result<(), LogError>>>,
    flags: Arc<Flags>,
}

#[derive(Default)]
struct Flags {
    is_ending: AtomicBool,
    is_short: AtomicBool,
}

impl Upkeep {
    /// After each step it has the disk looked at.
    pub(super) fn start(log: Log, look_at_disk: impl Fn() + Send + 'static) -> std::io::Result<Self> {
        let flags = Arc::<Flags>::default();
        let its = Arc::clone(&flags);
        let work = move || maintain(&log, &its, look_at_disk);
        let thread = thread::Builder::new().name("log".to_owned()).spawn(work)?;
        Ok(Self { thread: Some(thread), flags })
    }

    /// The log has work.
    pub(super) fn wake(&self) {
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }

    /// Whether its last step found no space.
    pub(super) fn is_short(&self) -> bool {
        self.flags.is_short.load(Ordering::Relaxed)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.thread.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Waits for the step that is under way.
    ///
    /// # Errors
    ///
    /// What has made the thread fail.
    pub(super) fn end(&mut self) -> Result<(), LogError> {
        self.flags.is_ending.store(true, Ordering::Release);
        self.wake();
        self.thread.take().map_or(Ok(()), |thread| thread.join().expect("a panic ends the process"))
    }
}

impl Drop for Upkeep {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::error!("{error}");
        }
    }
}

fn maintain(log: &Log, Flags { is_ending, is_short }: &Flags, look_at_disk: impl Fn()) -> Result<(), LogError> {
    let (mut ripening, mut told) = (Ripening::new(Instant::now()), None);
    while !is_ending.load(Ordering::Acquire) {
        ripening.wait(log);
        let maintained = log.maintain();
        let was_short = is_short.swap(matches!(maintained, Err(CommitError::NoSpace { .. })), Ordering::Relaxed);
        // Others hear of a disk alarm, whatever the reason is.
        if let Err(CommitError::NoSpace { path, error }) = &maintained
            && !was_short
        {
            if error.kind() == ErrorKind::NotConnected {
                tracing::error!(
                    "{path}; {error}: until one has, the WAL fills up, and then this node has a disk alarm"
                );
            } else if told.is_none_or(|told: Instant| told.elapsed() >= TELLING) {
                told = Some(Instant::now());
                tracing::error!(path, %error, "{}: the log waits until that is over", wal_writer::shortage(error));
            }
        }
        look_at_disk();
        match maintained {
            Ok(done) if done.worked => broker::tell(&done.reports),
            Ok(_) => {
                thread::park_timeout(REST);
                ripening = Ripening::new(Instant::now());
            }
            Err(CommitError::Full | CommitError::NoSpace { .. }) => thread::sleep(RETRY),
            Err(CommitError::Failed(error)) => return Err(error),
        }
    }
    Ok(())
}
