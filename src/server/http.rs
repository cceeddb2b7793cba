//! Listening for HTTP: the management API on its port and on the Unix socket in the data directory, and metrics.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{Mutex, watch};

use crate::config::Listening;
use crate::management::{Management, RequestOrigin, Scope, Target, outlives_its_client, serve};

use super::admission::{Accepting, Admission, Descriptors, Place, Places};
use super::host::Host;
use super::patience::Impatient;
use super::tls::{Acceptor, Tls};
use super::{ServerError, listener};

/// Connections that the system keeps waiting until they are accepted.
const BACKLOG: u32 = 1024;
/// How long a client may take to send its request's head, and to say nothing between two requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a connection above the limit.
const HEAD_TIMEOUT_ABOVE: Duration = Duration::from_secs(2);
/// How long a client may take to take anything of an answer.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections to the Unix socket at once.
const LOCAL_CONNECTIONS: usize = 256;
/// The Unix socket's name in the data directory.
const SOCKET: &str = "warren.sock";

/// What a listener serves, and to how many.
#[derive(Clone)]
pub(super) struct Site {
    pub(super) scope: Scope,
    pub(super) admission: Arc<Admission>,
}

/// Whatever carries HTTP.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// A connection on which requests may come.
pub(super) struct Caller {
    pub(super) socket: Box<dyn Socket>,
    /// Where it comes from, and where it has connected to; none on the Unix socket.
    pub(super) addresses: Option<(SocketAddr, SocketAddr)>,
    pub(super) place: Place,
}

impl Caller {
    /// Answers its requests until it ends or others need its place; for the node that it has asked, if that is another one.
    pub(super) async fn converse(self, management: Arc<Management>, target: Option<Target>, scope: Scope) {
        let Self { socket, addresses, place } = self;
        let origin =
            addresses.map_or(RequestOrigin::LocalSocket, |(peer, _)| RequestOrigin::Network(peer.ip().to_canonical()));
        tokio::select! {
            () = converse(management, target, scope, socket, origin, place.is_overflow()) => {}
            () = place.is_taken() => {}
        }
    }
}

/// Listens on a TCP port; returns the address it got.
pub(super) fn start(
    host: &Host,
    site: Site,
    listening: Listening,
    tls: Option<&Arc<Tls>>,
    stopped: watch::Receiver<bool>,
) -> Result<SocketAddr, ServerError> {
    let (listener, bound) = listener::open(listening, BACKLOG)?;
    tokio::spawn(accept(host.clone(), site, listener, tls.map(Acceptor::new), stopped));
    Ok(bound)
}

async fn accept(
    host: Host,
    site: Site,
    listener: TcpListener,
    acceptor: Option<Acceptor>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut accepting = Accepting::new(site.admission.what());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => return,
        };
        match accepted {
            Ok((socket, peer)) => {
                accepting.succeeded();
                let Some(place) = site.admission.enter(&socket, Some(peer.ip().to_canonical())) else { continue };
                site.admission.let_leave(&socket).await;
                let (host, scope, acceptor) = (host.clone(), site.scope, acceptor.clone());
                tokio::spawn(async move {
                    if let Some(caller) = open(socket, peer, acceptor, place).await {
                        host.take_caller(scope, caller).await;
                    }
                });
            }
            Err(error) => accepting.failed(&error).await,
        }
    }
}

/// Brings a connection to where HTTP begins. What fails, the acceptor tells of.
async fn open(socket: TcpStream, peer: SocketAddr, acceptor: Option<Acceptor>, place: Place) -> Option<Caller> {
    let _ = socket.set_nodelay(true);
    let addresses = Some((peer, socket.local_addr().ok()?));
    let socket: Box<dyn Socket> = match acceptor {
        None => Box::new(socket),
        Some(acceptor) => tokio::select! {
            accepted = acceptor.accept(socket) => Box::new(accepted.ok()?),
            () = place.is_taken() => return None,
        },
    };
    Some(Caller { socket, addresses, place })
}

/// Listens on the Unix socket of the data directory, which only this user may open.
pub(super) fn start_local(host: &Host, data_dir: &Path, stopped: watch::Receiver<bool>) -> Result<(), ServerError> {
    tokio::spawn(accept_local(host.clone(), bind_local(data_dir)?, stopped));
    Ok(())
}

fn bind_local(data_dir: &Path) -> Result<UnixListener, ServerError> {
    let path = data_dir.join(SOCKET);
    let failed = |error| ServerError::ListenLocal { path: path.clone(), error };
    // The directory is locked for this process: a socket that is there has no listener any more.
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(failed(error));
    }
    let listener = UnixListener::bind(&path).map_err(failed)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    Ok(listener)
}

/// The places of one Unix socket.
pub(super) fn local_admission(descriptors: Descriptors) -> Arc<Admission> {
    Admission::new(SOCKET, Places::local(descriptors, LOCAL_CONNECTIONS))
}

async fn accept_local(host: Host, listener: UnixListener, mut stopped: watch::Receiver<bool>) {
    let mut accepting = Accepting::new(SOCKET);
    let admission = local_admission(Descriptors::of_process());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => return,
        };
        match accepted {
            Ok((stream, _)) => {
                accepting.succeeded();
                let Some(place) = admission.enter(&stream, None) else { continue };
                admission.let_leave(&stream).await;
                let caller = Caller { socket: Box::new(stream), addresses: None, place };
                tokio::spawn(host.clone().take_caller(Scope::Everything, caller));
            }
            Err(error) => accepting.failed(&error).await,
        }
    }
}

/// Answers the requests of one connection, for the node that the client has asked if that is another one. `is_above`: it is one above
/// the limit.
async fn converse(
    management: Arc<Management>,
    target: Option<Target>,
    scope: Scope,
    stream: Box<dyn Socket>,
    origin: RequestOrigin,
    is_above: bool,
) {
    let scope = if is_above { scope.above_the_limit() } else { scope };
    let target = target.unwrap_or_else(|| management.target());
    // For the next request a node may lead, and know of other users.
    let is_kept = !is_above && management.leaderless.is_none();
    // The connection drops what it waits for when the client goes. Requests come one after the other.
    let unfinished = &Mutex::new(None);
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (management, target) = (Arc::clone(&management), target.clone());
        async move {
            let request: Request = request.map(Body::new);
            let outlives = outlives_its_client(&request);
            let serving = Box::pin(serve(Arc::clone(&management), target, request, origin, scope));
            let answer = if outlives {
                let mut unfinished = unfinished.lock().await;
                let answer = unfinished.insert(serving).await;
                *unfinished = None;
                answer
            } else {
                serving.await
            };
            management.await_lease().await;
            Ok::<_, Infallible>(answer)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(if is_above { HEAD_TIMEOUT_ABOVE } else { HEAD_TIMEOUT })
        .keep_alive(is_kept)
        .serve_connection(TokioIo::new(Impatient::new(stream, WRITE_TIMEOUT)), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "an HTTP connection ended");
    }
    let serving = unfinished.lock().await.take();
    if let Some(serving) = serving {
        serving.await;
    }
}
