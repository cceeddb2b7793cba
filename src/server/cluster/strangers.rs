//! Places for connections to the port of nodes that have not said yet who they are.
//!
//! Those from an address that a node has come from wait for a place: at a failover one of an earlier release has one for each client, all at once. Any other
//! takes the place of the oldest of its like, so no number of silent ones keeps out a node that is quick. Where files
//! are few, places are too: the log needs some.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::model::narrow::narrow;

use super::super::admission::Descriptors;

/// Places for each of the two sorts at most, and addresses that are remembered.
const PLACES: usize = 256;

/// See the module's documentation.
pub(super) struct Strangers {
    descriptors: Descriptors,
    /// The latest last.
    known: Arc<Mutex<VecDeque<IpAddr>>>,
    of_known: Arc<Semaphore>,
    /// The oldest first; each has its place until this is dropped.
    others: VecDeque<oneshot::Sender<()>>,
}

/// Given up when it is dropped.
pub(super) struct Place {
    address: IpAddr,
    known: Arc<Mutex<VecDeque<IpAddr>>>,
    hold: Hold,
}

enum Hold {
    Firm { _permit: OwnedSemaphorePermit },
    Until(oneshot::Receiver<()>),
}

impl Strangers {
    pub(super) fn new(descriptors: Descriptors) -> Self {
        Self { descriptors, known: Arc::default(), of_known: Arc::new(Semaphore::new(PLACES)), others: VecDeque::new() }
    }

    pub(super) async fn admit(&mut self, address: IpAddr, descriptor: RawFd) -> Place {
        let places = self.descriptors.strangers(descriptor).min(PLACES);
        let is_known = self.known.lock().contains(&address);
        let hold = if is_known { self.wait(places).await } else { self.displace(places).await };
        Place { address, known: Arc::clone(&self.known), hold }
    }

    /// Until fewer than so many are taken.
    async fn wait(&self, places: usize) -> Hold {
        let free = narrow(PLACES - places + 1, "places are few");
        let mut free = Arc::clone(&self.of_known).acquire_many_owned(free).await.expect("it is never closed");
        Hold::Firm { _permit: free.split(1).expect("one at least was asked for") }
    }

    async fn displace(&mut self, places: usize) -> Hold {
        self.others.retain(|other| !other.is_closed());
        if let Some(last) = self.others.len().checked_sub(places) {
            self.others.drain(..=last);
            // They close their files before the next is opened.
            tokio::task::yield_now().await;
        }
        let (sender, receiver) = oneshot::channel();
        self.others.push_back(sender);
        Hold::Until(receiver)
    }
}

impl Place {
    /// Returns when a later connection has got it.
    pub(super) async fn is_taken(&mut self) {
        match &mut self.hold {
            Hold::Firm { .. } => std::future::pending().await,
            Hold::Until(taken) => _ = taken.await,
        }
    }

    /// The connection has shown that it is of a node.
    pub(super) fn note_node(self) {
        let mut known = self.known.lock();
        known.retain(|other| *other != self.address);
        if known.len() >= PLACES {
            known.pop_front();
        }
        known.push_back(self.address);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn is_ready(future: impl Future) -> bool {
        tokio::time::timeout(Duration::ZERO, tokio::task::unconstrained(future)).await.is_ok()
    }

    #[tokio::test]
    async fn strangers_push_each_other_out_and_nodes_wait_for_each_other() {
        for (limit, descriptor, places) in [(65_536, 9, PLACES), (65_536, 65_400, 16), (1024, 9, 64), (256, 128, 8)] {
            fill(Strangers::new(Descriptors::new(limit)), descriptor, places).await;
        }
    }

    async fn fill(mut strangers: Strangers, descriptor: RawFd, places: usize) {
        let (node, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([1; 4]));
        strangers.admit(node, descriptor).await.note_node();
        let (mut nodes, mut others) = (Vec::new(), Vec::new());
        for _ in 0..places {
            nodes.push(strangers.admit(node, descriptor).await);
            others.push(strangers.admit(other, descriptor).await);
        }
        assert!(!is_ready(others[0].is_taken()).await);
        let _latest = strangers.admit(other, descriptor).await;
        assert!(is_ready(others[0].is_taken()).await && !is_ready(others[1].is_taken()).await);
        assert!(!is_ready(nodes[0].is_taken()).await && !is_ready(strangers.admit(node, descriptor)).await);
        nodes.pop();
        assert!(is_ready(strangers.admit(node, descriptor)).await);
    }
}
