//! Places for connections to the port of nodes that have not said yet who they are.
//!
//! Those from an address that a node has come from wait for a place: at a failover there is one for each client, all at once. Any other
//! takes the place of the oldest of its like, so no number of silent ones keeps out a node that is quick.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Places for each of the two sorts, and addresses that are remembered.
const PLACES: usize = 256;

/// See the module's documentation.
pub(super) struct Strangers {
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

impl Default for Strangers {
    fn default() -> Self {
        Self { known: Arc::default(), of_known: Arc::new(Semaphore::new(PLACES)), others: VecDeque::new() }
    }
}

impl Strangers {
    pub(super) async fn admit(&mut self, address: IpAddr) -> Place {
        let is_known = self.known.lock().contains(&address);
        let hold = if is_known {
            Hold::Firm { _permit: Arc::clone(&self.of_known).acquire_owned().await.expect("it is never closed") }
        } else {
            self.others.retain(|other| !other.is_closed());
            if self.others.len() >= PLACES {
                self.others.pop_front();
            }
            let (sender, receiver) = oneshot::channel();
            self.others.push_back(sender);
            Hold::Until(receiver)
        };
        Place { address, known: Arc::clone(&self.known), hold }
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
        let (mut strangers, node, other) = (Strangers::default(), IpAddr::from([10, 0, 0, 1]), IpAddr::from([1; 4]));
        strangers.admit(node).await.note_node();
        let (mut nodes, mut others) = (Vec::new(), Vec::new());
        for _ in 0..PLACES {
            nodes.push(strangers.admit(node).await);
            others.push(strangers.admit(other).await);
        }
        assert!(!is_ready(others[0].is_taken()).await);
        let _latest = strangers.admit(other).await;
        assert!(is_ready(others[0].is_taken()).await && !is_ready(others[1].is_taken()).await);
        assert!(!is_ready(nodes[0].is_taken()).await && !is_ready(strangers.admit(node)).await);
        nodes.pop();
        assert!(is_ready(strangers.admit(node)).await);
    }
}
