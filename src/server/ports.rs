//! Sockets that stay open while a node that followed begins to lead. Who connects in that moment waits in their backlog: it is the
//! moment when all clients of the node that led look for another one.

use std::net::SocketAddr;
use std::path::Path;

use parking_lot::Mutex;
use tokio::net::{TcpListener, UnixListener};

use crate::config::Listening;

use super::{ServerError, http, listener};

/// See the module's documentation. Those that nobody takes are closed with it.
#[derive(Default)]
pub(super) struct Ports {
    kept: Mutex<Vec<(Listening, std::net::TcpListener)>>,
    local: Mutex<Option<std::os::unix::net::UnixListener>>,
}

impl Ports {
    pub(super) fn keep(&self, listening: Listening, listener: TcpListener) {
        // What cannot be kept is bound anew.
        self.kept.lock().extend(listener.into_std().map(|listener| (listening, listener)));
    }

    pub(super) fn keep_local(&self, listener: UnixListener) {
        *self.local.lock() = listener.into_std().ok();
    }

    /// The socket that was kept for an address, or a new one; and where it is bound.
    pub(super) fn open(&self, listening: Listening, backlog: u32) -> Result<(TcpListener, SocketAddr), ServerError> {
        let Listening { key, address } = listening;
        let kept = self.kept.lock().extract_if(.., |(kept, _)| (kept.key, kept.address) == (key, address)).next();
        let Some((_, kept)) = kept else { return listener::open(listening, backlog) };
        let taken = kept.local_addr().and_then(|bound| Ok((TcpListener::from_std(kept)?, bound)));
        taken.map_err(|error| ServerError::Listen { key, address, error })
    }

    /// The same for the Unix socket.
    pub(super) fn open_local(&self, data_dir: &Path) -> Result<UnixListener, ServerError> {
        let kept = self.local.lock().take().and_then(|kept| UnixListener::from_std(kept).ok());
        kept.map_or_else(|| http::bind_local(data_dir), Ok)
    }
}
