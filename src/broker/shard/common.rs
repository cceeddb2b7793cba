//! What the shards of a broker share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::model::message::Message;
use crate::model::request::UNASKED;
use crate::queue::PublishOrigin;

use super::super::Replicated;
use super::super::origins::Known;
use super::super::outbox::CreditPool;
use super::super::replies::ReplyRegistry;
use super::super::stirred::StirredFlags;
use super::super::uncommitted::Uncommitted;
use super::rationing::UnackedPool;
use super::tracking::TrackingBudget;
use super::wide_letters::WideLetters;

/// See the module's documentation.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Common {
    /// Bytes in a shard's queues above which they page out while memory is scarce; `u64::MAX` otherwise. The broker sets
    /// it.
    pub(in crate::broker) memory_ceiling: Arc<AtomicU64>,
    /// What connections that publish share, and what shards make of that themselves.
    pub(in crate::broker) credit_pool: Arc<CreditPool>,
    pub(in crate::broker) replies: Arc<ReplyRegistry>,
    pub(in crate::broker) unacked: Arc<UnackedPool>,
    pub(in crate::broker) tracking: Arc<TrackingBudget>,
    pub(in crate::broker) wide_letters: Arc<WideLetters>,
    /// Several nodes are one broker.
    pub(in crate::broker) is_shared: bool,
    pub(in crate::broker) replicate_transient: Replicated,
    /// Consumers are coming back from another leader.
    pub(in crate::broker) is_resuming: Arc<AtomicBool>,
    /// Since when clients can come, in milliseconds; `u64::MAX` while they cannot. Queues expire for no other time.
    pub(in crate::broker) open_since: Arc<AtomicU64>,
    /// Since when the broker lets what is under way come to its end, in milliseconds; `u64::MAX` while it does not.
    pub(in crate::broker) winds_down_since: Arc<AtomicU64>,
    /// The broker has no time left for that: messages that have died and have a record get no letters any more.
    pub(in crate::broker) halts_letters: Arc<AtomicBool>,
    /// What relayed clients may publish again.
    pub(in crate::broker) known: Option<Arc<Known>>,
    pub(in crate::broker) stirred: Arc<StirredFlags>,
    pub(in crate::broker) uncommitted: Arc<Uncommitted>,
}

impl Common {
    /// For a broker of several nodes.
    pub(in crate::broker) fn shared(replicate_transient: Replicated, known: Option<Known>) -> Self {
        Self { is_shared: true, replicate_transient, known: known.map(Arc::new), ..Self::default() }
    }

    pub(in crate::broker) fn winds_down(&self) -> bool {
        self.winds_down_since.load(Ordering::Acquire) != u64::MAX
    }

    pub(super) fn halts_letters(&self) -> bool {
        self.halts_letters.load(Ordering::Acquire)
    }

    /// Has a message kept like a confirmed one that the broker passes on by itself, and answers for.
    pub(in crate::broker) fn vouch_for(&self, message: &mut Message) {
        if self.replicate_transient != Replicated::None {
            message.promote();
        }
    }

    /// Whether a message that comes from there is kept like a persistent one, whatever it says itself.
    #[inline]
    pub(super) fn promotes(&self, origin: PublishOrigin) -> bool {
        match self.replicate_transient {
            Replicated::None => false,
            Replicated::Confirmed => {
                matches!(origin, PublishOrigin::Channel { sequence, .. } if sequence & UNASKED == 0)
            }
            Replicated::All => true,
        }
    }
}

impl Default for Common {
    fn default() -> Self {
        Self {
            memory_ceiling: Arc::new(AtomicU64::new(u64::MAX)),
            credit_pool: Arc::default(),
            replies: Arc::default(),
            unacked: Arc::default(),
            tracking: Arc::default(),
            wide_letters: Arc::default(),
            is_shared: false,
            replicate_transient: Replicated::None,
            is_resuming: Arc::default(),
            open_since: Arc::default(),
            winds_down_since: Arc::new(AtomicU64::new(u64::MAX)),
            halts_letters: Arc::default(),
            known: None,
            stirred: Arc::default(),
            uncommitted: Arc::default(),
        }
    }
}
