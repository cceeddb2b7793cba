//! Connections that this node opens. Of the addresses of a name each gets its chance, also behind one that is silent (RFC 8305).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// For a name. The system gives each of its name servers five seconds, twice.
const LOOKUP: Duration = Duration::from_secs(31);
/// For an address, before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);
const ADDRESSES_MAX: usize = 16;

/// To the first address that answers; each has the time of `patience`.
///
/// # Errors
/// That of the name, or of the last address to fail.
pub(super) async fn connect(name: impl ToSocketAddrs, patience: Duration) -> io::Result<TcpStream> {
    let found = look_up(name, LOOKUP).await?;
    if let [only] = found[..] {
        return attempt(only, patience).await;
    }
    let (mut untried, mut attempts, mut failure) = (found.into_iter(), JoinSet::new(), ErrorKind::NotFound.into());
    loop {
        if let Some(address) = untried.next() {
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
pub(super) async fn look_up(name: impl ToSocketAddrs, patience: Duration) -> io::Result<Vec<SocketAddr>> {
    Ok(timeout(patience, lookup_host(name)).await??.take(ADDRESSES_MAX).collect())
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
        while let Ok(socket) = connect(all[0], HEAD_START).await {
            waiting.push(socket);
        }
        let reached = timeout(LOOKUP, connect(&all[..], 2 * LOOKUP)).await.unwrap().unwrap();
        assert_eq!(reached.peer_addr().unwrap(), all[2]);
        assert!(connect(&all[..2], HEAD_START).await.is_err());
    }
}
