//! Listening for HTTP: the management API on its port and on the Unix socket in the data directory, and metrics.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;

use crate::config::Listening;
use crate::management::{Management, RequestOrigin, Scope, Target, serve};

use super::ServerError;
use super::admission::{Accepting, Admission, Descriptors, Places};
use super::patience::Impatient;
use super::ports::Ports;
use super::tls::{Acceptor, Tls};

/// Connections that the system keeps waiting until they are accepted.
const BACKLOG: u32 = 1024;
/// How long a client may take to send its request's head, and to say nothing between two requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a connection above the limit.
const HEAD_TIMEOUT_ABOVE: Duration = Duration::from_secs(2);
/// How long a client may take to take anything of an answer.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections to the Unix socket at once.
pub(super) const LOCAL_CONNECTIONS: usize = 256;
/// The Unix socket's name in the data directory.
pub(super) const SOCKET: &str = "warren.sock";

/// What a listener serves, and to how many.
#[derive(Clone)]
pub(super) struct Site {
    pub(super) scope: Scope,
    pub(super) admission: Arc<Admission>,
}

/// Listens on a TCP port; returns the address it got.
pub(super) fn start(
    management: &Arc<Management>,
    site: Site,
    ports: &Ports,
    listening: Listening,
    tls: Option<&Arc<Tls>>,
    stopped: watch::Receiver<bool>,
) -> Result<SocketAddr, ServerError> {
    let (listener, bound) = ports.open(listening, BACKLOG)?;
    let acceptor = tls.map(|tls| Arc::new(Acceptor::new(tls)));
    tokio::spawn(accept(Arc::clone(management), site, listener, acceptor, stopped));
    Ok(bound)
}

async fn accept(
    management: Arc<Management>,
    site: Site,
    listener: TcpListener,
    acceptor: Option<Arc<Acceptor>>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut accepting = Accepting::new(site.admission.what());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => return,
        };
        match accepted {
            Ok((stream, peer)) => {
                accepting.succeeded();
                let _ = stream.set_nodelay(true);
                let address = peer.ip().to_canonical();
                let Some(place) = site.admission.enter(&stream, Some(address)) else { continue };
                site.admission.let_leave(&stream).await;
                let management = Arc::clone(&management);
                let (scope, acceptor, is_above) = (site.scope, acceptor.clone(), place.is_overflow());
                tokio::spawn(async move {
                    let conversation = async {
                        match acceptor {
                            None => {
                                converse(management, None, scope, stream, RequestOrigin::Network(address), is_above)
                                    .await
                            }
                            // What fails, the acceptor tells of.
                            Some(acceptor) => {
                                if let Ok(stream) = acceptor.accept(stream).await {
                                    converse(
                                        management,
                                        None,
                                        scope,
                                        stream,
                                        RequestOrigin::Network(address),
                                        is_above,
                                    )
                                    .await;
                                }
                            }
                        }
                    };
                    tokio::select! {
                        () = conversation => {}
                        () = place.is_taken() => {}
                    }
                });
            }
            Err(error) => accepting.failed(&error).await,
        }
    }
}

/// Listens on the Unix socket of the data directory, which only this user may open.
pub(super) fn start_local(
    management: &Arc<Management>,
    ports: &Ports,
    data_dir: &Path,
    stopped: watch::Receiver<bool>,
) -> Result<PathBuf, ServerError> {
    tokio::spawn(accept_local(Arc::clone(management), ports.open_local(data_dir)?, stopped));
    Ok(data_dir.join(SOCKET))
}

/// Opens the Unix socket.
pub(super) fn bind_local(data_dir: &Path) -> Result<UnixListener, ServerError> {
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

async fn accept_local(management: Arc<Management>, listener: UnixListener, mut stopped: watch::Receiver<bool>) {
    let mut accepting = Accepting::new(SOCKET);
    let admission = Admission::new(SOCKET, Places::local(Descriptors::of_process(), LOCAL_CONNECTIONS));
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
                let management = Arc::clone(&management);
                tokio::spawn(async move {
                    tokio::select! {
                        () = converse(management, None, Scope::Everything, stream, RequestOrigin::LocalSocket, place.is_overflow()) => {}
                        () = place.is_taken() => {}
                    }
                });
            }
            Err(error) => accepting.failed(&error).await,
        }
    }
}

/// Answers the requests of one connection, for the node that the client has asked if that is another one. `is_above`: it is one above
/// the limit.
pub(super) async fn converse(
    management: Arc<Management>,
    target: Option<Target>,
    scope: Scope,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    origin: RequestOrigin,
    is_above: bool,
) {
    let scope = if is_above { scope.above_the_limit() } else { scope };
    let target = target.unwrap_or_else(|| management.target());
    // For the next request a node may lead, and know of other users.
    let is_kept = !is_above && management.leaderless.is_none();
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (management, target) = (Arc::clone(&management), target.clone());
        async move {
            let request: Request = request.map(Body::new);
            let answer = serve(Arc::clone(&management), target, request, origin, scope).await;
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
}
