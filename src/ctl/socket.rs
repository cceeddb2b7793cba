//! The Unix socket of a data directory. Nobody listens on it while its broker starts, stops or begins anew: that broker is not
//! gone, and whoever is told so would start a second one or take it for stopped.

use std::cell::Cell;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::net::UnixStream;

/// Beside the socket, with the number of the process that has had the directory last.
const LOCK: &str = "lock";
/// The longest wait. The number may be that of another process by now.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// Connects, and waits for that as long as the broker's process is there. `absent_since` is kept between calls: a verb makes
/// several requests, and waits for one absence only once.
pub(super) async fn connect(path: &Path, absent_since: &Cell<Option<Instant>>) -> std::io::Result<UnixStream> {
    let began = absent_since.get().unwrap_or_else(Instant::now);
    absent_since.set(Some(began));
    loop {
        match UnixStream::connect(path).await {
            // The file is made anew when the broker listens again.
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
                    && began.elapsed() < PATIENCE
                    && has_process(path) =>
            {
                tokio::time::sleep(PAUSE).await;
            }
            connected => return connected.inspect(|_| absent_since.set(None)),
        }
    }
}

/// Trying the lock would tell for sure, and might keep a broker from starting.
pub(super) fn has_process(socket: &Path) -> bool {
    let owner = std::fs::read_to_string(socket.with_file_name(LOCK)).ok().and_then(|text| text.trim().parse().ok());
    owner.filter(|owner| *owner != std::process::id()).is_some_and(is_running)
}

/// The process that listens at the other end, if it can be seen from here.
pub(super) fn process_of(socket: &UnixStream) -> Option<u32> {
    u32::try_from(socket.peer_cred().ok()?.pid()?).ok().filter(|process| is_running(*process))
}

/// Whether a process may still have files open: its first thread may end before the others.
pub(super) fn is_running(process: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"));
    status.is_ok_and(|status| !(status.contains("State:\tZ") && status.contains("Threads:\t1\n")))
}
