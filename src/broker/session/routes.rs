//! Routes that a session keeps: where the messages of one address go, as long as the definitions are the same.

use std::hash::BuildHasher;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use hashbrown::{DefaultHashBuilder, HashTable};

use crate::model::ids::QueueId;
use crate::model::message::Message;
use crate::model::narrow::narrow;
use crate::model::statistics::ExchangeStatistics;

use super::super::envelope::{ByShard, Recipients};

/// Routes kept for a connection.
const ROUTES_MAX: usize = 4096;
/// Queues in the routes kept for a connection, after which all are forgotten: 512 KiB.
const QUEUES_MAX: usize = 64 * 1024;

/// Bytes of memory of a route besides its queues.
const ROUTE_COST: u64 = 160;

/// Where the messages of one address go.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) recipients: ByShard,
    /// The same with each stream by itself, once a large message has come this way; empty if that makes no difference.
    pub(super) copies: OnceLock<Box<[(u16, Recipients)]>>,
    /// How many of them are streams, once that was wanted.
    pub(super) streams: OnceLock<usize>,
    /// How many queues they are.
    pub(super) queues: usize,
    /// The tokens of the channels for which it is a direct reply, each once.
    pub(super) requesters: Vec<String>,
    /// Of the exchange that was published to.
    pub(super) exchange: Arc<ExchangeStatistics>,
}

pub(super) type Route = Arc<Found>;

/// A route of one message, or of all with its address.
pub(super) enum Routed {
    Once(Found),
    Kept(Route),
}

/// An exchange to which the user may publish.
#[derive(Debug)]
struct Checked {
    name: Box<[u8]>,
    statistics: Arc<ExchangeStatistics>,
}

/// See the module's documentation. Whoever publishes to one address again and again has its route without hashing.
#[derive(Default)]
pub(super) struct RouteCache {
    entries: Vec<(Address, Route)>,
    /// Where in `entries`.
    places: HashTable<usize>,
    hasher: DefaultHashBuilder,
    last: usize,
    /// Queues in all routes.
    queues: usize,
    exchange: Option<Checked>,
}

/// Exchange and routing key behind one another, and where the second begins.
#[derive(Debug)]
struct Address(Box<[u8]>, usize);

impl Address {
    fn is(&self, (bytes, split): (&[u8], usize)) -> bool {
        self.1 == split && *self.0 == *bytes
    }
}

impl Found {
    /// Where it lies, which other publishes may share, and the bytes of memory that it takes.
    pub(super) fn place_and_memory(self: &Arc<Self>) -> (usize, u64) {
        let queues: u64 = narrow(self.queues * size_of::<QueueId>(), "a list in memory");
        let tokens =
            self.requesters.capacity() * size_of::<String>() + self.requesters.iter().map(String::len).sum::<usize>();
        (Arc::as_ptr(self).addr(), queues + tokens as u64 + ROUTE_COST)
    }
}

impl Deref for Routed {
    type Target = Found;

    fn deref(&self) -> &Found {
        match self {
            Self::Once(found) => found,
            Self::Kept(route) => route,
        }
    }
}

impl From<Routed> for Route {
    fn from(routed: Routed) -> Self {
        match routed {
            Routed::Once(found) => Self::new(found),
            Routed::Kept(route) => route,
        }
    }
}

impl RouteCache {
    /// Forgets everything: definitions or permissions are others.
    pub(super) fn clear(&mut self) {
        self.forget_routes();
        self.exchange = None;
    }

    fn forget_routes(&mut self) {
        self.entries.clear();
        self.places.clear();
        self.last = 0;
        self.queues = 0;
    }

    pub(super) fn find(&mut self, message: &Message) -> Option<&Route> {
        let address = message.address();
        if !self.entries.get(self.last).is_some_and(|(last, _)| last.is(address)) {
            let hash = self.hasher.hash_one(address);
            self.last = *self.places.find(hash, |at| self.entries[*at].0.is(address))?;
        }
        Some(&self.entries[self.last].1)
    }

    /// Keeps the route of an address that has none.
    pub(super) fn keep(&mut self, message: &Message, found: Found) -> Route {
        if self.entries.len() >= ROUTES_MAX || self.queues >= QUEUES_MAX {
            self.forget_routes();
        }
        self.queues += found.queues;
        let route = Arc::new(found);
        let address = message.address();
        let rehash = |at: &usize| self.hasher.hash_one((&*self.entries[*at].0.0, self.entries[*at].0.1));
        self.places.insert_unique(self.hasher.hash_one(address), self.entries.len(), rehash);
        self.entries.push((Address(address.0.into(), address.1), Arc::clone(&route)));
        route
    }

    /// What the exchange counts, if it is the one that was checked last.
    pub(super) fn checked(&self, exchange: &[u8]) -> Option<&Arc<ExchangeStatistics>> {
        self.exchange.as_ref().filter(|checked| *checked.name == *exchange).map(|checked| &checked.statistics)
    }

    /// The user may publish to this exchange.
    pub(super) fn keep_checked(&mut self, exchange: &[u8], statistics: Arc<ExchangeStatistics>) {
        self.exchange = Some(Checked { name: exchange.into(), statistics });
    }
}
