//! Places for connections to the port of nodes that have not said yet who they are.
//!
//! A newcomer takes the place of the oldest, so no number of silent ones keeps out a node that is quick. Addresses that a node has
//! come from have places of their own, and newcomers from there first wait for one: nodes come in crowds too, with a connection for each of HTTP that they
//! pass on. But an address proves nothing, and all wait behind who does. So there is [`PATIENCE`] for that, and only connections
//! that turn out to be of nodes bring it back. Where files are few, places are too: the log needs some.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::model::narrow::narrow;

use super::super::admission::Descriptors;

/// Places for each of the two sorts at most, and addresses that are remembered.
const PLACES: usize = 256;
/// How long strangers can keep newcomers waiting: less than a node that is to lead waits for what clients have. As many greetings as there are
/// places make up for all of it, so nodes do not push each other out as long as a greeting takes no longer.
const PATIENCE: Duration = Duration::from_millis(750);

/// See the module's documentation.
pub(super) struct Strangers {
    descriptors: Descriptors,
    nodes: Arc<Nodes>,
    of_known: Line,
    others: Line,
}

/// What is learnt from connections that have a place.
struct Nodes {
    /// The latest last.
    addresses: Mutex<VecDeque<IpAddr>>,
    /// What is left of [`PATIENCE`].
    patience: Mutex<Duration>,
    has_left: Notify,
}

/// The oldest first; each has its place until this is dropped.
#[derive(Default)]
struct Line(VecDeque<oneshot::Sender<()>>);

/// Given up when it is dropped.
pub(super) struct Place {
    address: IpAddr,
    /// The patience that comes back if it is of a node.
    share: Duration,
    nodes: Arc<Nodes>,
    taken: oneshot::Receiver<()>,
}

impl Strangers {
    pub(super) fn new(descriptors: Descriptors) -> Self {
        let nodes = Nodes { addresses: Mutex::default(), patience: Mutex::new(PATIENCE), has_left: Notify::new() };
        Self { descriptors, nodes: Arc::new(nodes), of_known: Line::default(), others: Line::default() }
    }

    pub(super) async fn admit(&mut self, address: IpAddr, descriptor: RawFd) -> Place {
        let places = self.descriptors.strangers(descriptor).min(PLACES);
        let is_known = self.nodes.addresses.lock().contains(&address);
        let line = if is_known {
            self.wait(places).await;
            &mut self.of_known
        } else {
            &mut self.others
        };
        let share = PATIENCE / narrow::<_, u32>(places, "places are few");
        Place { address, share, nodes: Arc::clone(&self.nodes), taken: line.join(places).await }
    }

    /// Until fewer than so many are taken, or patience has run out.
    async fn wait(&mut self, places: usize) {
        while self.of_known.taken() >= places {
            let (patience, since) = (*self.nodes.patience.lock(), Instant::now());
            if patience.is_zero() {
                return;
            }
            let _ = tokio::time::timeout(patience, self.nodes.has_left.notified()).await;
            let mut patience = self.nodes.patience.lock();
            *patience = patience.saturating_sub(since.elapsed());
        }
    }
}

impl Line {
    fn taken(&mut self) -> usize {
        self.0.retain(|other| !other.is_closed());
        self.0.len()
    }

    async fn join(&mut self, places: usize) -> oneshot::Receiver<()> {
        if let Some(last) = self.taken().checked_sub(places) {
            self.0.drain(..=last);
            // They close their files before the next is opened.
            tokio::task::yield_now().await;
        }
        let (sender, receiver) = oneshot::channel();
        self.0.push_back(sender);
        receiver
    }
}

impl Place {
    /// Returns when a later connection has got it.
    pub(super) async fn is_taken(&mut self) {
        _ = (&mut self.taken).await;
    }

    /// The connection has shown that it is of a node.
    pub(super) fn note_node(self) {
        let mut addresses = self.nodes.addresses.lock();
        addresses.retain(|other| *other != self.address);
        if addresses.len() >= PLACES {
            addresses.pop_front();
        }
        addresses.push_back(self.address);
        let mut patience = self.nodes.patience.lock();
        *patience = PATIENCE.min(*patience + self.share);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // Who is woken has to find it free.
        self.taken.close();
        self.nodes.has_left.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const OTHER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(1, 1, 1, 1));

    fn is_ready(future: impl Future) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        std::pin::pin!(tokio::task::unconstrained(future)).poll(&mut context).is_ready()
    }

    async fn crowd(strangers: &mut Strangers, address: IpAddr, descriptor: RawFd, count: usize) -> Vec<Place> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(strangers.admit(address, descriptor).await);
        }
        all
    }

    #[tokio::test]
    async fn strangers_push_each_other_out_and_nodes_wait_for_each_other() {
        for (limit, descriptor, places) in [(65_536, 9, PLACES), (65_536, 65_400, 16), (1024, 9, 64), (256, 128, 8)] {
            let mut strangers = Strangers::new(Descriptors::new(limit));
            strangers.admit(NODE, descriptor).await.note_node();
            let mut nodes = crowd(&mut strangers, NODE, descriptor, places).await;
            let mut others = crowd(&mut strangers, OTHER, descriptor, places).await;
            assert!(!is_ready(others[0].is_taken()));
            let _latest = strangers.admit(OTHER, descriptor).await;
            assert!(is_ready(others[0].is_taken()) && !is_ready(others[1].is_taken()));
            assert!(!is_ready(strangers.admit(NODE, descriptor)) && !is_ready(nodes[0].is_taken()));
            let (_latest, ()) = tokio::join!(strangers.admit(NODE, descriptor), async { drop(nodes.pop()) });
            assert!(!is_ready(nodes[0].is_taken()));
        }
    }

    #[tokio::test]
    async fn strangers_at_the_address_of_a_node_are_waited_for_once_and_nodes_make_up_for_that() {
        let (mut strangers, places) = (Strangers::new(Descriptors::new(128)), 8);
        let patience = |strangers: &Strangers| *strangers.nodes.patience.lock();
        strangers.admit(NODE, 9).await.note_node();
        let mut silent = crowd(&mut strangers, NODE, 9, places + 1).await;
        assert!(is_ready(silent[0].is_taken()) && !is_ready(silent[1].is_taken()));
        // To leave without a word earns nothing.
        silent.clear();
        assert_eq!(patience(&strangers), Duration::ZERO);
        let mut silent = crowd(&mut strangers, NODE, 9, 100).await;
        assert_eq!(silent.iter_mut().map(|it| is_ready(it.is_taken())).filter(|is_out| !is_out).count(), places);
        strangers.admit(NODE, 9).await.note_node();
        assert_eq!(patience(&strangers), PATIENCE / 8);
        for _ in 0..2 * places {
            strangers.admit(NODE, 9).await.note_node();
        }
        assert_eq!(patience(&strangers), PATIENCE);
    }
}
