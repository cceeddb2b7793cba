//! Signals, and the wish that the broker stop, from whomever it comes.
//!
//! A node begins anew in the same process when it does not lead any more. A handler would take a signal up to the last moment
//! before that, for nobody to look at, and right after it there would be none. So the signals are blocked in all threads and one
//! thread waits for them: what that one has not taken stays pending across `exec`, as the mask stays.
//!
//! Signals are sent to the process, so what came of them is the process's as well, in statics.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tokio::sync::{Notify, watch};

/// The first reason to stop. It is never taken back.
static STOP: LazyLock<watch::Sender<Option<Reason>>> = LazyLock::new(watch::Sender::default);
static HANGUP: Notify = Notify::const_new();
/// The thread is to take no more signals.
static IS_OVER: AtomicBool = AtomicBool::new(false);

/// Why the broker stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Signal(Signal),
    /// Of an operator, through the API.
    Order,
}

/// The thread that takes SIGTERM, SIGINT and SIGHUP.
pub struct Signals(JoinHandle<()>);

impl Signals {
    /// To be called once, before the process has a second thread: threads inherit what is blocked.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn take() -> std::io::Result<Self> {
        let taken = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
        // With a limit of the size of files a write is to fail, and the log to say so: the signal would end the process without a word.
        (taken | Signal::SIGXFSZ).thread_block()?;
        let receive = move || {
            loop {
                match taken.wait().expect("these are signals that can be waited for") {
                    Signal::SIGHUP if IS_OVER.load(Ordering::SeqCst) => return,
                    Signal::SIGHUP => HANGUP.notify_one(),
                    signal => stop(Reason::Signal(signal)),
                }
            }
        };
        std::thread::Builder::new().name("signals".to_owned()).spawn(receive).map(Self)
    }

    /// Leaves all further signals to the program that this process runs next. Whether the broker was told to stop before that.
    #[must_use]
    pub fn end(self) -> bool {
        IS_OVER.store(true, Ordering::SeqCst);
        kill(Pid::this(), Signal::SIGHUP).expect("a process may signal itself");
        self.0.join().expect("the thread only passes signals on");
        is_to_stop()
    }
}

/// Has the broker stop, whatever it is at and whatever it becomes meanwhile.
pub(super) fn stop(reason: Reason) {
    STOP.send_modify(|first| _ = first.get_or_insert(reason));
}

pub(super) fn is_to_stop() -> bool {
    STOP.borrow().is_some()
}

/// Returns as soon as the broker is to stop, and says so in the log.
pub(super) async fn stopping() -> Reason {
    let reason = reason().await;
    match reason {
        Reason::Signal(signal) => tracing::info!("{signal}: stopping"),
        Reason::Order => tracing::info!("stopping, as was asked for"),
    }
    reason
}

/// Returns when the broker has been to stop for that long.
pub(super) async fn overdue(patience: Duration) {
    reason().await;
    tokio::time::sleep(patience).await;
    tracing::warn!("stopping, although the start has not come to its end");
}

/// Returns as soon as the broker is to stop.
pub(super) async fn reason() -> Reason {
    let mut wish = STOP.subscribe();
    wish.wait_for(Option::is_some).await.ok().and_then(|reason| *reason).expect("the sender is a static")
}

/// Returns at a SIGHUP, or at once if there has been one that nobody has seen to.
pub(super) async fn hangup() {
    HANGUP.notified().await;
}
