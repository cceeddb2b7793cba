//! Connections that this node opens. Of the addresses of a name each gets its chance, also behind one that is silent (RFC 8305).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::log::storage::is_shortage;

/// For a name. The system gives each of its name servers five seconds, twice.
const LOOKUP: Duration = Duration::from_secs(31);
/// For an address, before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);
const ADDRESSES_MAX: usize = 16;
/// For so long a name that has failed is not asked for again. Links and clients each try several times a second, the system remembers nothing,
/// and a name server that fails is not helped by that.
const UNKNOWN: Duration = Duration::from_millis(500);

static FAILURES: Failures = Failures(Mutex::new(BTreeMap::new()));

/// Names of nodes that have just failed: until when that holds, and what the system has said.
struct Failures(Mutex<BTreeMap<String, (Instant, String)>>);

impl Failures {
    /// What `lookup` finds, which is not begun for a name that has just failed.
    async fn unless_known<T>(&self, name: &str, lookup: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        if let Some((_, text)) = self.0.lock().get(name).filter(|(until, _)| Instant::now() < *until) {
            return Err(io::Error::other(text.clone()));
        }
        lookup.await.inspect_err(|error| {
            // That says nothing of the name, and callers have to know it for what it is.
            if is_shortage(error) {
                return;
            }
            let (mut failures, now) = (self.0.lock(), Instant::now());
            failures.retain(|_, (until, _)| now < *until);
            failures.insert(name.to_owned(), (now + UNKNOWN, error.to_string()));
        })
    }
}

/// To the first address of a name that answers; each has the time of `patience`.
///
/// # Errors
/// That of the name, or of the last address to fail.
pub(super) async fn connect(name: &str, patience: Duration) -> io::Result<TcpStream> {
    connect_to(&look_up(name, LOOKUP).await?, patience).await
}

/// The same with addresses that are known.
///
/// # Errors
/// That of the last address to fail.
pub(super) async fn connect_to(addresses: &[SocketAddr], patience: Duration) -> io::Result<TcpStream> {
    if let [only] = *addresses {
        return attempt(only, patience).await;
    }
    let (mut untried, mut attempts, mut failure) = (addresses.iter(), JoinSet::new(), ErrorKind::NotFound.into());
    loop {
        if let Some(&address) = untried.next() {
            attempts.spawn(attempt(address, patience));
        }
        let Ok(ended) = timeout(HEAD_START, attempts.join_next()).await else { continue };
        match ended.transpose()? {
            Some(Ok(socket)) => return Ok(socket),
            Some(Err(error)) => failure = error,
            None => return Err(failure),
        }
    }
}

/// The addresses of a name, in the order that the system prefers.
///
/// # Errors
/// It has none, or that is not known in time.
pub(super) async fn look_up(name: &str, patience: Duration) -> io::Result<Vec<SocketAddr>> {
    Ok(timeout(patience, FAILURES.unless_known(name, lookup_host(name))).await??.take(ADDRESSES_MAX).collect())
}

async fn attempt(address: SocketAddr, patience: Duration) -> io::Result<TcpStream> {
    timeout(patience, TcpStream::connect(address)).await?
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_is_reached_behind_one_that_is_silent_and_one_that_refuses() {
        let [full, deaf] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
        [&full, &deaf].iter().for_each(|socket| socket.bind(([127, 0, 0, 1], 0).into()).unwrap());
        let (full, open) = (full.listen(0).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let all = [full.local_addr(), deaf.local_addr(), open.local_addr()].map(Result::unwrap);
        let mut waiting = Vec::new();
        while let Ok(socket) = connect_to(&all[..1], HEAD_START).await {
            waiting.push(socket);
        }
        let reached = timeout(LOOKUP, connect_to(&all, 2 * LOOKUP)).await.unwrap().unwrap();
        assert_eq!(reached.peer_addr().unwrap(), all[2]);
        assert!(connect_to(&all[..2], HEAD_START).await.is_err());
    }

    #[tokio::test]
    async fn a_name_that_has_failed_is_left_alone_for_a_moment() {
        let failures = Failures(Mutex::default());
        let ask = async |name, found: Result<u8, &str>| {
            let lookup = std::future::ready(found.map_err(|text| io::Error::other(text.to_owned())));
            failures.unless_known(name, lookup).await.map_err(|error| error.to_string())
        };
        assert_eq!(ask("a", Err("unknown")).await, Err("unknown".to_owned()));
        assert_eq!((ask("a", Ok(1)).await, ask("b", Ok(2)).await), (Err("unknown".to_owned()), Ok(2)));
        tokio::time::sleep(UNKNOWN).await;
        assert_eq!(ask("a", Ok(1)).await, Ok(1));
        assert!(ask("b", Err("unknown")).await.is_err());
        assert_eq!(failures.0.lock().keys().collect::<Vec<_>>(), ["b"]);
    }
}
