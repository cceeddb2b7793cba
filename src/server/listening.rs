//! The sockets that a node listens on, and whether it serves clients: then those for clients are open. A socket that is not to accept
//! connections is not there, so that whoever tries to connect is refused at once.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::{Listening, Loaded, Origin};
use crate::management::{Listener, ServiceState};

use super::admission::{Admission, Places};

/// How long it may take until all sockets are closed, or open again.
const PATIENCE: Duration = Duration::from_secs(10);

/// Whether a node can do without a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Required,
    /// The usual port of the stream protocol, which nobody has asked for: of the nodes that share a machine, one gets it.
    IfFree,
}

impl Need {
    pub(super) fn of(listening: Listening, loaded: &Loaded) -> Self {
        let is_usual = listening.key.starts_with("stream.") && loaded.origins.of(listening.key) == Origin::Default;
        if is_usual { Self::IfFree } else { Self::Required }
    }
}

/// How a socket is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SocketState {
    Open,
    Closed,
    /// Another program has its port, and the node can do without it.
    Taken,
}

/// See the module's documentation.
pub(super) struct Sockets {
    state: watch::Sender<ServiceState>,
    sockets: watch::Sender<Vec<(Listener, SocketState)>>,
    admissions: Mutex<Vec<Arc<Admission>>>,
}

impl Default for Sockets {
    fn default() -> Self {
        Self::new(ServiceState::default())
    }
}

impl Sockets {
    pub(super) fn new(state: ServiceState) -> Self {
        Self { state: watch::Sender::new(state), sockets: watch::Sender::default(), admissions: Mutex::default() }
    }

    /// Places for connections of that kind, whose refusals are counted.
    pub(super) fn admission(&self, what: &'static str, places: Places) -> Arc<Admission> {
        let admission = Admission::new(what, places);
        self.admissions.lock().push(Arc::clone(&admission));
        admission
    }

    /// Connections that have found no place, by their kind.
    pub(super) fn turned_away(&self) -> Vec<(Cow<'static, str>, u64)> {
        let mut all: Vec<(Cow<'static, str>, u64)> = Vec::new();
        for admission in &*self.admissions.lock() {
            match all.iter_mut().find(|(what, _)| what == admission.what()) {
                Some((_, count)) => *count += admission.turned_away(),
                None => all.push((Cow::Borrowed(admission.what()), admission.turned_away())),
            }
        }
        all
    }

    pub(super) fn state(&self) -> ServiceState {
        *self.state.borrow()
    }

    /// For a listener: to be told when it has to close or open.
    pub(super) fn follow(&self) -> watch::Receiver<ServiceState> {
        self.state.subscribe()
    }

    /// A socket was opened for the first time. `protocol` is RabbitMQ's name of what is spoken there.
    pub(super) fn add(&self, protocol: &'static str, bound: SocketAddr) {
        let tls = protocol.ends_with("/ssl") || protocol.starts_with("https") || protocol == Listener::CLUSTERING;
        let listener = Listener { protocol: Cow::Borrowed(protocol), address: bound.ip(), port: bound.port(), tls };
        self.sockets.send_modify(|sockets| sockets.push((listener, SocketState::Open)));
    }

    pub(super) fn note(&self, bound: SocketAddr, state: SocketState) {
        self.sockets.send_modify(|sockets| {
            let socket = sockets.iter_mut().find(|(listener, _)| address_of(listener) == (bound.ip(), bound.port()));
            socket.expect("a socket is added before it is closed").1 = state;
        });
    }

    /// Those that take connections now.
    pub(super) fn open(&self) -> Vec<Listener> {
        let (sockets, is_closed) = (self.sockets.borrow(), self.state().is_closed());
        let open = sockets.iter().filter(|(_, state)| *state == SocketState::Open).map(|(listener, _)| listener);
        open.filter(|listener| !(is_closed && is_for_clients(listener))).cloned().collect()
    }

    /// The line that says where the node listens, or will when it serves again.
    pub(super) fn ready(&self) -> String {
        let named = |(listener, _): &(Listener, SocketState)| {
            let name = match &*listener.protocol {
                "amqp/ssl" => "amqps",
                "stream/ssl" => "streams",
                "http" => "management",
                "https" => "management-tls",
                "http/prometheus" => "prometheus",
                "https/prometheus" => "prometheus-tls",
                plain => plain,
            };
            format!(" {name}={}", SocketAddr::from(address_of(listener)))
        };
        let is_told = |(listener, _): &&(Listener, SocketState)| listener.protocol != Listener::CLUSTERING;
        format!("ready{}", self.sockets.borrow().iter().filter(is_told).map(named).collect::<String>())
    }

    /// Changes the state and waits until the sockets are as it says.
    ///
    /// # Errors
    /// They are not after ten seconds: another program may have taken a port meanwhile.
    pub(super) async fn set(&self, state: ServiceState) -> Result<(), String> {
        self.state.send_replace(state);
        let wrong = if state.is_closed() { SocketState::Open } else { SocketState::Closed };
        let first_wrong = |sockets: &Vec<(Listener, SocketState)>| {
            let found = sockets.iter().find(|(listener, state)| is_for_clients(listener) && *state == wrong);
            found.map(|(listener, _)| SocketAddr::from(address_of(listener)))
        };
        let mut sockets = self.sockets.subscribe();
        let _ = tokio::time::timeout(PATIENCE, sockets.wait_for(|sockets| first_wrong(sockets).is_none())).await;
        match first_wrong(&self.sockets.borrow()) {
            None => Ok(()),
            Some(address) if state.is_closed() => Err(format!("the listener on {address} does not close its socket")),
            Some(address) => Err(format!("cannot listen on {address} again; it is tried on, and the log says why")),
        }
    }
}

fn address_of(listener: &Listener) -> (std::net::IpAddr, u16) {
    (listener.address, listener.port)
}

/// The others are for operators and other nodes, and never closed.
fn is_for_clients(listener: &Listener) -> bool {
    !listener.protocol.starts_with("http") && listener.protocol != Listener::CLUSTERING
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(sockets: &Sockets) -> Vec<u16> {
        sockets.open().iter().map(|listener| listener.port).collect()
    }

    #[tokio::test]
    async fn a_change_waits_for_the_sockets_of_clients_and_not_for_one_that_is_taken() {
        let sockets = Sockets::default();
        let [amqp, stream, http] = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        [("amqp", amqp), ("stream", stream), ("http", http)].into_iter().for_each(|(name, at)| sockets.add(name, at));
        assert_eq!(sockets.ready(), "ready amqp=127.0.0.1:1 stream=127.0.0.1:2 management=127.0.0.1:3");
        let suspended = ServiceState { suspended: true, ..ServiceState::default() };
        for (service, states, open) in [
            (suspended, [SocketState::Closed; 2], &[3][..]),
            (ServiceState::default(), [SocketState::Open, SocketState::Taken], &[1, 3]),
        ] {
            let mut following = sockets.follow();
            let listeners = async {
                assert!(following.wait_for(|state| *state == service).await.is_ok());
                [amqp, stream].into_iter().zip(states).for_each(|(at, state)| sockets.note(at, state));
            };
            let set = async { sockets.set(service).await.map(|()| ports(&sockets)) };
            assert_eq!(tokio::join!(set, listeners).0.as_deref(), Ok(open));
        }
    }
}
