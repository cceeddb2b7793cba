//! Accepting connections.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

use crate::config::{Listening, Loaded};
use crate::management::ServiceState;

use super::ServerError;
use super::admission::{Accepting, Admission, Place};
use super::connection::DISPLACED;
use super::host::Host;
use super::listening::{Need, SocketState, Sockets};
use super::opening::Opening;

/// Before a port that another program has is tried again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
const TAKEN: &str = "no stream protocol: its port is taken";

/// The socket for an address; none if its port is taken and the node can do without it.
pub(super) fn place(
    listening: Listening,
    loaded: &Loaded,
) -> Result<Option<(TcpListener, ListenerPlace)>, ServerError> {
    let (need, backlog) = (Need::of(listening, loaded), loaded.config.amqp.backlog);
    match open(listening, backlog) {
        Ok((listener, bound)) => Ok(Some((listener, ListenerPlace { bound, backlog, need }))),
        Err(ServerError::Listen { address, error, .. }) if need == Need::IfFree => {
            tracing::info!(%address, %error, "{TAKEN}");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Binds an address, for whatever is spoken there; also returns what it got.
pub(super) fn open(listening: Listening, backlog: u32) -> Result<(TcpListener, SocketAddr), ServerError> {
    let Listening { key, address } = listening;
    let opened = |address: SocketAddr| {
        let listener = bind(address, backlog)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    };
    opened(address)
        .or_else(|error: io::Error| {
            // All addresses of a host without IPv6 are those of IPv4.
            if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6(&error) {
                opened(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port()))
            } else {
                Err(error)
            }
        })
        .map_err(|error| ServerError::Listen { key, address, error })
}

fn bind(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        // All addresses, whatever the system's default is: other nodes may know this one by one of IPv4.
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.bind(address)?;
    socket.listen(backlog)
}

fn lacks_ipv6(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
}

/// Where a listener is, also after its socket was closed.
#[derive(Clone, Copy)]
pub(super) struct ListenerPlace {
    pub(super) bound: SocketAddr,
    backlog: u32,
    need: Need,
}

/// Closes a socket until the node is to serve again.
async fn rest(
    sockets: &Sockets,
    listener: TcpListener,
    place: ListenerPlace,
    state: &mut watch::Receiver<ServiceState>,
) -> TcpListener {
    drop(listener);
    sockets.note(place.bound, SocketState::Closed);
    tracing::info!(address = %place.bound, "listener closed");
    let listener = reopen(sockets, place, state).await;
    sockets.note(place.bound, SocketState::Open);
    tracing::info!(address = %place.bound, "listener open again");
    listener
}

/// What is behind a socket for clients.
pub(super) struct Entrance {
    pub(super) host: Host,
    /// Of the configuration, for the log.
    pub(super) key: &'static str,
    pub(super) opening: Arc<Opening>,
    pub(super) admission: Arc<Admission>,
}

impl Entrance {
    /// Accepts connections, with a socket that is closed while the node does not serve.
    pub(super) async fn serve(
        self,
        mut listener: TcpListener,
        place: ListenerPlace,
        mut stopped: watch::Receiver<bool>,
    ) {
        let (mut accepting, mut state) = (Accepting::new(self.key), self.host.sockets().follow());
        loop {
            tokio::select! {
                () = self.accept(&mut accepting, &listener) => {}
                _ = state.wait_for(|state| state.is_closed()) => {}
                _ = stopped.changed() => return,
            }
            listener = tokio::select! {
                listener = rest(self.host.sockets(), listener, place, &mut state) => listener,
                _ = stopped.changed() => return,
            };
        }
    }

    async fn accept(&self, accepting: &mut Accepting, listener: &TcpListener) {
        loop {
            match listener.accept().await {
                Ok((socket, peer)) => {
                    accepting.succeeded();
                    // Who comes from a proxy comes from somewhere else, which the proxy tells later.
                    let source = (!self.opening.expects_proxy()).then(|| peer.ip().to_canonical());
                    if let Some(place) = self.admission.enter(&socket, source) {
                        self.admission.let_leave(&socket).await;
                        tokio::spawn(receive(self.host.clone(), Arc::clone(&self.opening), socket, peer, place));
                    }
                }
                Err(error) => accepting.failed(&error).await,
            }
        }
    }
}

/// Brings a connection to where its protocol begins, and to its host.
async fn receive(host: Host, opening: Arc<Opening>, socket: TcpStream, peer: SocketAddr, place: Place) {
    // The time for the handshakes of TLS and AMQP together begins here.
    let accepted = host.clock().now();
    let opened = tokio::select! {
        opened = opening.open(socket, peer, &place, host.handshake_timeout()) => opened,
        () = place.is_taken() => return tracing::debug!(%peer, "{DISPLACED}"),
    };
    if let Some(opened) = opened {
        host.take_client(opening.protocol, (accepted, opened), place);
    }
}

/// Waits until the node is to serve again, and opens the socket, as soon as nobody else has the port.
async fn reopen(sockets: &Sockets, place: ListenerPlace, state: &mut watch::Receiver<ServiceState>) -> TcpListener {
    let mut told = false;
    loop {
        // Its sender lives as long as the broker.
        let _ = state.wait_for(|state| !state.is_closed()).await;
        match bind(place.bound, place.backlog) {
            Ok(listener) => return listener,
            Err(error) if told => tracing::debug!(%error, address = %place.bound, "cannot listen yet"),
            Err(error) if place.need == Need::IfFree => {
                told = true;
                sockets.note(place.bound, SocketState::Taken);
                tracing::info!(%error, address = %place.bound, "{TAKEN}");
            }
            Err(error) => {
                told = true;
                tracing::error!(%error, address = %place.bound, "cannot listen again; trying on");
            }
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}
