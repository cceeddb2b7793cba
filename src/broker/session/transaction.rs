//! The publishes of open transactions, which nothing else bounds: how much memory they take, by connection and altogether.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::model::ids::ChannelRef;
use crate::model::request::Settlement;

use super::super::budget::Transactions;
use super::super::headroom::Earmark;
use super::publishing::HeldPublish;

/// Bytes of publishes that the transactions of a connection may hold.
pub const TRANSACTIONS_MAX: u64 = 256 * 1024 * 1024;
/// So many it may hold whatever others do.
const HELD_MIN: u64 = 1024 * 1024;

/// Bytes held by the transactions of one connection, and by those of all.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldBytes {
    connection: Arc<AtomicU64>,
    of_all: Arc<Transactions>,
}

impl HeldBytes {
    /// Of a new connection.
    pub(super) fn new(of_all: &Arc<Transactions>) -> Self {
        Self { connection: Arc::default(), of_all: Arc::clone(of_all) }
    }

    /// Those of the one connection.
    pub(super) fn own(&self) -> u64 {
        self.connection.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: u64) {
        let before = self.connection.fetch_add(bytes, Ordering::Relaxed);
        self.of_all.all.take(bytes);
        self.of_all.excess.fetch_add(excess(before, bytes), Ordering::Relaxed);
    }

    fn give_back(&self, bytes: u64) {
        let left = self.connection.fetch_sub(bytes, Ordering::Relaxed) - bytes;
        self.of_all.all.give_back(bytes);
        self.of_all.excess.fetch_sub(excess(left, bytes), Ordering::Relaxed);
    }
}

/// How many of `more` bytes are beyond [`HELD_MIN`] for a connection that has `own`.
fn excess(own: u64, more: u64) -> u64 {
    (own + more).saturating_sub(HELD_MIN).min(more)
}

/// The publishes of a channel's open transaction, which count until they are taken out or dropped.
pub(super) struct Transaction {
    publishes: Vec<HeldPublish>,
    /// Where the routes lie that they share. One lies there as long as a publish has it.
    routes: HashSet<usize>,
    bytes: u64,
    /// Bytes that streams write besides, each its own copy.
    copied: u64,
    held: HeldBytes,
}

impl Transaction {
    pub(super) fn new(held: &HeldBytes) -> Self {
        Self { publishes: Vec::new(), routes: HashSet::new(), bytes: 0, copied: 0, held: held.clone() }
    }

    /// Bytes that its commit has the log write, about.
    pub(super) fn written_bytes(&self) -> u64 {
        self.bytes + self.copied
    }

    /// Adds a publish, of which so many bytes are written as copies; or says why that would be too much. Unless the last node that
    /// led `may_have_taken` it, all bytes of others count for that.
    pub(super) fn add(&mut self, publish: HeldPublish, copied: u64, may_have_taken: bool) -> Result<(), String> {
        let (place, memory) = publish.route().place_and_memory();
        let is_first = self.routes.insert(place);
        let bytes = publish.memory() + if is_first { memory } else { 0 };
        let (own, all_max) = (self.held.own(), self.held.of_all.all.bytes_max());
        if own + bytes > TRANSACTIONS_MAX {
            return Err(format!("the transactions of a connection may hold {TRANSACTIONS_MAX} bytes of publishes"));
        }
        let counted = if may_have_taken {
            // Small ones that came after it may be back before it. Their excess was within the limit in any order.
            self.held.of_all.excess.load(Ordering::Relaxed) + excess(own, bytes)
        } else {
            self.held.of_all.all.bytes() + bytes
        };
        if own + bytes > HELD_MIN && counted > all_max {
            // Its watermark may have been higher.
            let doubt = if may_have_taken { "; a commit that was under way may have been made" } else { "" };
            return Err(format!(
                "all transactions together may hold {all_max} bytes of publishes, half of memory.high_watermark (a quarter in a cluster){doubt}"
            ));
        }
        self.bytes += bytes;
        self.copied += copied;
        self.held.take(bytes);
        self.publishes.push(publish);
        Ok(())
    }

    /// Takes the publishes out. They count until the transaction is dropped.
    pub(super) fn take_publishes(&mut self) -> Vec<HeldPublish> {
        self.routes = HashSet::new();
        std::mem::take(&mut self.publishes)
    }
}

/// A transaction on its way to the shards, as far as there is credit for it.
pub(super) struct Commit {
    pub(super) channel: ChannelRef,
    /// What is left of its publishes.
    pub(super) publishes: std::vec::IntoIter<HeldPublish>,
    /// What it settles, behind them.
    pub(super) settlements: Vec<Settlement>,
    /// Counts them until they are sent.
    pub(super) held: Option<Transaction>,
    pub(super) _earmark: Earmark,
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.held.give_back(self.bytes);
    }
}
