//! Nodes that are found by one name, `cluster.dns`: it has their addresses, and each says itself what it is called.

use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::task::JoinSet;

use crate::config::Loaded;

use super::hello::{Greeting, HelloError, Purpose, Reply};
use super::{Cluster, NODES_MAX, links, number_of};

/// Between two looks at the name.
const PAUSE: Duration = Duration::from_secs(1);

/// Where the others reach this node; none if it is alone. Waits until the name has an address of this machine.
pub(super) async fn own_address(Loaded { config, host, .. }: &Loaded) -> Option<String> {
    let (name, listen) = (&config.cluster.dns, config.cluster.listen.first()?);
    if name.is_empty() {
        let named = config.cluster.peers.get(&config.node.name).cloned();
        let is_anywhere = listen.ip().is_unspecified();
        let own = if is_anywhere { format!("{host}:{}", listen.port()) } else { listen.to_string() };
        return Some(named.unwrap_or(own));
    }
    // With ip_nonlocal_bind. The address is one for documentation, which no machine has.
    let binds_any = listen.ip().is_unspecified() && UdpSocket::bind("192.0.2.213:0").is_ok();
    let is_own = |address: &&SocketAddr| {
        let is_heard =
            listen.ip() == address.ip() || listen.ip().is_unspecified() && (listen.is_ipv6() || address.is_ipv4());
        is_heard && UdpSocket::bind((address.ip(), 0)).is_ok() && (!binds_any || is_source(address))
    };
    let mut told = None;
    loop {
        let found = addresses(name, listen.port()).await;
        if let Some(own) = found.iter().find(is_own) {
            return Some(own.to_string());
        }
        if told.as_ref() != Some(&found) {
            tracing::warn!(name, ?found, "cluster.dns has no address of this node yet: it waits for that");
            told = Some(found);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether this machine would speak to an address from that very one. So it does to the first of each of its networks.
fn is_source(address: &SocketAddr) -> bool {
    let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" });
    let source = socket.and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()));
    source.is_ok_and(|source| source.ip() == address.ip())
}

/// Asks who is at addresses of the name where no node is known to be, as long as this one runs.
pub(super) async fn search(cluster: Arc<Cluster>, name: String, port: u16) {
    let mut told = BTreeSet::new();
    loop {
        let known: Vec<String> =
            cluster.nodes().into_iter().filter(|node| node.is_running).map(|node| node.address).collect();
        let (found, mut asked) = (addresses(&name, port).await, JoinSet::new());
        for address in found.iter().copied().filter(|address| !known.contains(&address.to_string())) {
            let cluster = Arc::clone(&cluster);
            asked.spawn(async move { (ask(&cluster, address).await, address) });
        }
        // Without the own address the name has not answered.
        let own = found.iter().find(|address| address.to_string() == cluster.own.1);
        let (mut refusals, mut are_all_found) = (BTreeSet::new(), own.is_some());
        while let Some(Ok((answer, address))) = asked.join_next().await {
            // Where a name has addresses of both families, nodes may listen on one of them only.
            are_all_found &= answer.is_ok() || own.is_some_and(|own| own.is_ipv4() != address.is_ipv4());
            match answer {
                Ok(()) | Err(HelloError::Io(_) | HelloError::TimedOut) => {}
                Err(error) => _ = refusals.insert((address.to_string(), error.to_string())),
            }
        }
        for (address, text) in refusals.difference(&told) {
            tracing::error!(address, "another node cannot be spoken with: {text}");
        }
        told = refusals;
        // Who does not answer may have the data of a cluster, and this node is not to begin another.
        cluster.are_all_found.store(are_all_found, Ordering::Relaxed);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Gets to know the node at an address, unless that is this one.
async fn ask(cluster: &Cluster, address: SocketAddr) -> Result<(), HelloError> {
    // No order follows: the answer to the greeting is all that is wanted.
    let greeting = || Greeting::new(cluster.introduction(), Purpose::Order, None);
    let (_, Reply { refused, from, .. }) = links::ask_at(cluster, &address.to_string(), greeting).await?;
    if let Some(reason) = refused.filter(|_| from.process != cluster.process) {
        return Err(HelloError::Refused(reason));
    }
    cluster.meet(&from.name, &from.address);
    if !cluster.links.is_reached(number_of(&from.name)) {
        // It tells the address that it had at its start.
        cluster.meet(&from.name, &address.to_string());
    }
    Ok(())
}

/// None while the name is not known.
async fn addresses(name: &str, port: u16) -> BTreeSet<SocketAddr> {
    lookup_host((name, port)).await.into_iter().flatten().take(NODES_MAX).collect()
}
