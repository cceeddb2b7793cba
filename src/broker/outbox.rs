//! What the broker has for one connection: events in batches, and the credit its publishes have left.
//!
//! ```text
//! session ── publishes spend credit ──► shard inbox ── taken: credit returns ──► session reads its socket again
//! shard ── deliveries spend the connection's delivery credit ──► outbox ── written: credit returns ──► shard
//! ```
//!
//! Only the connection's own task ever waits: for its socket, for this outbox, or for credit.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::model::ids::QueueId;
use crate::model::narrow::narrow;
use crate::model::request::{Delivery, Event, Incarnations};

use super::budget::{Budget, room_in_transit};
use super::headroom::Headroom;
use super::replies::WaitingReplies;

/// Bytes of credit that the connections which publish at the same time have together, unless they are so many that each has
/// the least. The same for deliveries that are not written to their sockets; there only connections count that have more than the least.
const POOL_BYTES: i64 = 32 * 1024 * 1024;
/// The least that each of them has, in bytes; none has more than its own.
const SHARE_MIN: i64 = 64 * 1024;
/// With less than this for each they are a crowd: more than 128.
const CROWDED_SHARE: i64 = 256 * 1024;
/// As soon as a connection has written so many bytes of deliveries, their credit is to return: however small its share is by then, nobody
/// waits for credit that nobody gives back.
pub const DELIVERY_CREDIT_WORTH: u64 = SHARE_MIN.unsigned_abs() / 4;
/// Up to so many times its delivery credit may be on the way to a connection that overdraws, for messages that are lost otherwise.
const OVERDRAFT_TIMES: i64 = 7;
/// Bytes of that at most, whatever credit is configured: less than a client's node keeps for it before it hears no more of the one that leads.
pub const OVERDRAFT_MAX: i64 = 7 << 20;
/// Envelopes that shards made themselves and have not handled above which each connection has one publish on the way: what
/// comes of it is done before the next.
const OWN_MAX: i64 = 8 * 1024;

/// Bytes of a message with which a connection overdraws its share by much, and in which that is counted.
pub(super) const LARGE: u64 = 256 * 1024;
/// Bytes of such deliveries that may wait for their sockets under any watermark.
const UNSENT_MIN: u64 = 16 << 20;

/// What connections share that publish, or get deliveries, at the same time.
#[derive(Debug)]
pub struct CreditPool {
    /// Connections of which something published is not taken yet.
    publishing: AtomicI64,
    /// Bytes of publishes that each may have on the way.
    share: AtomicI64,
    /// Connections to which more than the least is on its way.
    delivering: AtomicI64,
    /// Bytes of deliveries that may be on their way to each.
    delivery_share: AtomicI64,
    /// Bytes of deliveries that are on their way to all, of each in multiples of [`LARGE`]; and their limit. Each may have one message
    /// whatever its share.
    unsent: AtomicU64,
    unsent_max: AtomicU64,
    /// Envelopes that shards made themselves, for themselves or others, and that are not handled: letters, for the most
    /// part. A shard counts its part once a turn.
    own: AtomicI64,
    is_memory_short: AtomicBool,
    replies: Budget,
    overdrafts: Budget,
    pub(super) headroom: Arc<Headroom>,
}

impl Default for CreditPool {
    fn default() -> Self {
        Self {
            publishing: AtomicI64::new(0),
            share: AtomicI64::new(POOL_BYTES),
            delivering: AtomicI64::new(0),
            delivery_share: AtomicI64::new(POOL_BYTES),
            unsent: AtomicU64::new(0),
            unsent_max: AtomicU64::new(u64::MAX),
            own: AtomicI64::new(0),
            is_memory_short: AtomicBool::new(false),
            replies: Budget::default(),
            overdrafts: Budget::default(),
            headroom: Arc::default(),
        }
    }
}

impl CreditPool {
    /// Says whether there is a memory alarm, on any node.
    pub fn set_memory_short(&self, is_short: bool) {
        self.is_memory_short.store(is_short, Ordering::Relaxed);
    }

    /// While so many bytes of direct replies wait for their requesters, each of those has room for few.
    pub fn limit_replies(&self, bytes_max: u64) {
        self.replies.limit(bytes_max);
    }

    /// By so many bytes all connections together may overdraw their delivery credit.
    pub fn limit_overdrafts(&self, bytes_max: u64) {
        self.overdrafts.limit(bytes_max);
    }

    /// The process uses so many bytes. Deliveries may take it an eighth beyond its watermark, by what is measured: a body that many get
    /// is counted for each. Not less, as only an alarm closes clients that do not read, and others would wait for them for ever.
    pub(super) fn limit_unsent(&self, used: u64, watermark: u64) {
        let bytes_max = room_in_transit(self.unsent.load(Ordering::Relaxed), used, watermark);
        self.unsent_max.store(bytes_max.max(UNSENT_MIN), Ordering::Relaxed);
    }

    /// Bytes that are left of that; none if it is exceeded.
    pub(super) fn room_for_large(&self) -> Option<u64> {
        self.unsent_max.load(Ordering::Relaxed).checked_sub(self.unsent.load(Ordering::Relaxed))
    }

    /// What is on its way to a connection has changed.
    fn note_delivering(&self, before: i64, after: i64) {
        if (before < SHARE_MIN) != (after < SHARE_MIN) {
            self.change_delivering((after - before).signum());
        }
        let [before, after] = [before, after].map(|bytes| bytes.unsigned_abs() / LARGE * LARGE);
        if before != after {
            self.unsent.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    fn change(&self, by: i64) {
        let publishing = self.publishing.fetch_add(by, Ordering::Relaxed) + by;
        assert!(publishing >= 0, "who ends has begun");
        // Of changes at the same time one may be forgotten until the next: it is a bound, not an account.
        self.share.store((POOL_BYTES / publishing.max(1)).max(SHARE_MIN), Ordering::Relaxed);
    }

    fn change_delivering(&self, by: i64) {
        let delivering = self.delivering.fetch_add(by, Ordering::Relaxed) + by;
        assert!(delivering >= 0, "who ends has begun");
        let share = (POOL_BYTES / delivering.max(1)).max(SHARE_MIN);
        self.delivery_share.store(share, Ordering::Relaxed);
    }

    /// Bytes that a connection may have on the way: never none, since who has nothing there is not told of a change.
    fn share(&self) -> i64 {
        if self.own() > OWN_MAX { 1 } else { self.share.load(Ordering::Relaxed) }
    }

    /// Envelopes that shards made themselves and have not handled.
    pub(super) fn own(&self) -> i64 {
        self.own.load(Ordering::Relaxed)
    }

    /// Shards made, or handled, so many.
    pub(super) fn change_own(&self, by: i64) {
        self.own.fetch_add(by, Ordering::Relaxed);
    }
}

/// Publish credit of a connection that is spent until this is dropped.
#[derive(Debug)]
pub(super) struct Spent {
    outbox: Arc<Outbox>,
    bytes: usize,
}

impl Spent {
    pub(super) fn new(outbox: Arc<Outbox>, bytes: usize) -> Self {
        Self { outbox, bytes }
    }
}

impl Drop for Spent {
    fn drop(&mut self) {
        self.outbox.return_publish_credit(self.bytes);
    }
}

#[derive(Debug)]
pub struct Outbox {
    events: Mutex<Vec<Event>>,
    notify: Notify,
    /// Bytes the connection may publish before a shard has taken what it published; negative stops its reading.
    publish_credit: AtomicI64,
    /// Bytes of that credit which searches have spent.
    searching: AtomicUsize,
    pool: Arc<CreditPool>,
    /// The connection was told that it has no credit to publish.
    is_held_back: AtomicBool,
    /// Bytes of deliveries that the connection has not sent; may exceed its share by two portions and messages a shard, and one for each read of the log that began within it.
    delivering: AtomicI64,
    /// Bytes of deliveries beyond those. An account of its own: in one, a queue that stays full would leave no credit for any other.
    overdrawn: AtomicI64,
    /// The most credit to publish, in bytes, whatever the share is.
    publish_max: i64,
    /// The same for deliveries.
    delivery_max: i64,
    /// They would not reach the client.
    is_suspended: AtomicBool,
    is_sent_away: AtomicBool,
    /// Some shard has refused this connection a delivery for want of credit.
    starved: AtomicBool,
    /// Bytes of credit that have returned since.
    returned: AtomicI64,
    /// How often shards were told of credit.
    refills: AtomicU64,
    /// Locked before `events`.
    replies: Mutex<WaitingReplies>,
    relay: Relay,
}

/// What the node of a client does for it, if that is another one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Relay {
    /// It takes referrals of readers of streams.
    pub has_replica: bool,
    /// It acknowledges what the client takes without acknowledging, as soon as it has that.
    pub sends_receipts: bool,
    /// What it was told last, if it keeps them.
    pub incarnations: Option<Incarnations>,
}

impl Outbox {
    #[must_use]
    pub fn new(publish_credit: u64, delivery_credit: u64) -> Self {
        // As configured, and that may be any number.
        let [publish_max, delivery_max] =
            [publish_credit, delivery_credit].map(|credit| i64::try_from(credit).unwrap_or(i64::MAX));
        Self {
            events: Mutex::default(),
            notify: Notify::new(),
            publish_credit: AtomicI64::new(publish_max),
            searching: AtomicUsize::new(0),
            pool: Arc::default(),
            is_held_back: AtomicBool::new(false),
            delivering: AtomicI64::new(0),
            overdrawn: AtomicI64::new(0),
            publish_max,
            delivery_max,
            is_suspended: AtomicBool::new(false),
            is_sent_away: AtomicBool::new(false),
            starved: AtomicBool::new(false),
            returned: AtomicI64::new(0),
            refills: AtomicU64::new(0),
            replies: Mutex::default(),
            relay: Relay::default(),
        }
    }

    /// The same with a share of what all have together.
    #[must_use]
    pub fn sharing(mut self, pool: &Arc<CreditPool>) -> Self {
        self.pool = Arc::clone(pool);
        self
    }

    /// The same with credit of its own, which still takes the space that all share on the disks.
    #[must_use]
    pub fn spending(self, headroom: &Arc<Headroom>) -> Self {
        self.sharing(&Arc::new(CreditPool { headroom: Arc::clone(headroom), ..CreditPool::default() }))
    }

    /// The same for a client of another node.
    #[must_use]
    pub fn with_relay(mut self, relay: Relay) -> Self {
        self.relay = relay;
        self
    }

    pub(super) fn relay(&self) -> Relay {
        self.relay
    }

    /// Adds a batch and wakes the connection, once.
    pub fn push(&self, batch: &mut Vec<Event>) {
        self.add(batch);
        self.wake();
    }

    /// The first half of `push`.
    pub(super) fn add(&self, batch: &mut Vec<Event>) {
        let mut events = self.events.lock();
        if events.is_empty() {
            mem::swap(&mut *events, batch);
        } else {
            events.append(batch);
        }
    }

    /// Its second half.
    pub(super) fn wake(&self) {
        self.notify.notify_one();
    }

    /// Adds one event.
    pub fn push_one(&self, event: Event) {
        self.events.lock().push(event);
        self.notify.notify_one();
    }

    /// Adds a direct reply, as soon as there is credit for it.
    pub(super) fn push_reply(&self, delivery: Delivery) {
        let mut waiting = self.replies.lock();
        waiting.push(delivery, &self.pool.replies);
        self.release_replies(&mut waiting, self.delivering.load(Ordering::SeqCst));
    }

    /// As many as there is credit for, of which so many bytes are `spent`.
    fn release_replies(&self, waiting: &mut WaitingReplies, mut spent: i64) {
        let mut events = None;
        while spent < self.delivery_share()
            && let Some(delivery) = waiting.pop(&self.pool.replies)
        {
            spent += signed(delivery.cost);
            self.spend_delivery_credit(delivery.cost);
            events
                .get_or_insert_with(|| self.events.lock())
                .push(Event::Deliver { queue: QueueId::DIRECT_REPLY, delivery });
        }
        if let Some(events) = events {
            drop(events);
            self.wake();
        }
    }

    /// Takes everything in exchange for an empty list.
    pub fn take(&self, events: &mut Vec<Event>) {
        assert!(events.is_empty(), "what was taken before is handled before more is taken");
        mem::swap(&mut *self.events.lock(), events);
    }

    /// Gives back memory beyond `keep` events.
    pub fn trim(&self, keep: usize) {
        self.events.lock().shrink_to(keep);
    }

    /// Waits until something is pushed or credit returns.
    pub async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Publish and delivery credit left, in bytes.
    #[cfg(test)]
    pub(super) fn credits(&self) -> (i64, i64) {
        let delivery =
            self.delivery_max - self.delivering.load(Ordering::SeqCst) - self.overdrawn.load(Ordering::SeqCst);
        (self.publish_credit.load(Ordering::SeqCst), delivery)
    }

    /// Whether the connection may publish more, having published `gathered` bytes that are not spent yet. After a refusal
    /// it is woken when credit returns.
    #[must_use]
    pub(super) fn has_publish_credit(&self, gathered: usize) -> bool {
        if self.publish_credit_left(gathered) > 0 {
            return true;
        }
        self.is_held_back.store(true, Ordering::SeqCst);
        // Credit may have returned before the note was there to be seen.
        self.publish_credit_left(gathered) > 0
    }

    /// Whether so many publish that each has little credit.
    pub(super) fn is_crowded(&self) -> bool {
        self.pool.share() < CROWDED_SHARE
    }

    /// Bytes of credit to publish, `gathered` bytes being not spent yet.
    pub(super) fn publish_credit_left(&self, gathered: usize) -> i64 {
        let gathered = signed(gathered);
        let share = self.pool.share().min(self.publish_max);
        let spent = self.publish_max - self.publish_credit.load(Ordering::SeqCst);
        share.saturating_sub(spent).saturating_sub(gathered)
    }

    pub(super) fn spend_publish_credit(&self, bytes: usize) {
        self.pool.headroom.spend(bytes as u64);
        let bytes = signed(bytes);
        let before = self.publish_credit.fetch_sub(bytes, Ordering::SeqCst);
        if before == self.publish_max && bytes > 0 {
            self.pool.change(1);
        }
    }

    pub(super) fn return_publish_credit(&self, bytes: usize) {
        self.pool.headroom.note_returned(bytes as u64);
        let bytes = signed(bytes);
        let credit = self.publish_credit.fetch_add(bytes, Ordering::SeqCst) + bytes;
        assert!(credit <= self.publish_max, "only credit that was spent returns");
        if credit == self.publish_max && bytes > 0 {
            self.pool.change(-1);
        }
        if self.is_held_back.load(Ordering::SeqCst) && self.is_held_back.swap(false, Ordering::SeqCst) {
            self.notify.notify_one();
        }
    }

    pub(super) fn spend_search_credit(&self, bytes: usize) {
        self.searching.fetch_add(bytes, Ordering::SeqCst);
        self.spend_publish_credit(bytes);
    }

    pub(super) fn return_search_credit(&self, bytes: usize) {
        // First: whoever is woken by the rest looks at it.
        self.searching.fetch_sub(bytes, Ordering::SeqCst);
        self.return_publish_credit(bytes);
    }

    pub(super) fn is_searching(&self) -> bool {
        self.searching.load(Ordering::SeqCst) > 0
    }

    pub(super) fn is_memory_short(&self) -> bool {
        self.pool.is_memory_short.load(Ordering::Relaxed)
    }

    /// The connection is about to be closed by a stop or an operator. That is no failure of what it holds: many close together, and
    /// what one gives back would fail again with each of the others.
    pub(super) fn note_sent_away(&self) {
        self.is_sent_away.store(true, Ordering::Release);
    }

    pub(super) fn is_sent_away(&self) -> bool {
        self.is_sent_away.load(Ordering::Acquire)
    }

    /// Takes all delivery credit away: the connection's consumers keep their places and what they hold, and get no more.
    pub fn suspend_deliveries(&self) {
        self.is_suspended.store(true, Ordering::SeqCst);
    }

    /// Gives it back. Shards are told with the next return of credit, be it of none.
    pub fn resume_deliveries(&self) {
        self.is_suspended.store(false, Ordering::SeqCst);
        self.starved.store(true, Ordering::SeqCst);
    }

    /// Unless they are suspended.
    pub(super) fn takes_deliveries(&self) -> bool {
        !self.is_suspended.load(Ordering::SeqCst)
    }

    /// Whether there is credit left beyond so many bytes. Nothing is noted.
    pub(super) fn has_delivery_credit_beyond(&self, bytes: usize) -> bool {
        self.delivering.load(Ordering::SeqCst) + signed(bytes) < self.delivery_share()
    }

    /// Whether a delivery may be added. A refusal is noted, so that the return of credit reaches the shard.
    pub(super) fn admits_delivery(&self) -> bool {
        if self.has_delivery_credit_beyond(0) {
            return true;
        }
        self.starved.store(true, Ordering::SeqCst);
        // Credit may have returned before the note was there to be seen.
        self.has_delivery_credit_beyond(0)
    }

    /// Bytes of deliveries that may be on their way to the connection.
    fn delivery_share(&self) -> i64 {
        if self.takes_deliveries() {
            self.pool.delivery_share.load(Ordering::Relaxed).min(self.delivery_max)
        } else {
            0
        }
    }

    pub(super) fn spend_delivery_credit(&self, bytes: usize) {
        let bytes = signed(bytes);
        let before = self.delivering.fetch_add(bytes, Ordering::SeqCst);
        self.pool.note_delivering(before, before + bytes);
    }

    /// Whether a delivery of so many bytes may be added although there is no credit. Shards that ask at the same time may each add one.
    pub(super) fn admits_overdraft(&self, bytes: usize) -> bool {
        let (all, spent) =
            (&self.pool.overdrafts, self.delivering.load(Ordering::SeqCst) + self.overdrawn.load(Ordering::SeqCst));
        let fits = spent + signed(bytes) <= self.delivery_max.saturating_mul(OVERDRAFT_TIMES).min(OVERDRAFT_MAX);
        fits && all.bytes() + bytes as u64 <= all.bytes_max() && self.takes_deliveries() && !self.is_memory_short()
    }

    pub(super) fn overdraw(&self, bytes: usize) {
        self.pool.overdrafts.take(bytes as u64);
        self.overdrawn.fetch_add(signed(bytes), Ordering::SeqCst);
    }

    /// Of bytes that were sent, those that count as the overdraft's. Deliveries do not say how they were paid: each account gets its
    /// part by what it has spent, so neither waits for the other. Shards only add to both meanwhile.
    fn repay_overdraft(&self, sent: i64) -> i64 {
        let overdrawn = self.overdrawn.load(Ordering::SeqCst);
        if overdrawn == 0 {
            return 0;
        }
        let spent = overdrawn + self.delivering.load(Ordering::SeqCst);
        assert!(sent <= spent, "no more delivery credit comes back than was spent");
        let part: i64 = narrow(i128::from(sent) * i128::from(overdrawn) / i128::from(spent), "it is a part");
        self.overdrawn.fetch_sub(part, Ordering::SeqCst);
        self.pool.overdrafts.give_back(part.unsigned_abs());
        part
    }

    /// Whether shards must be told: some have waited, and there is credit for more than a few.
    pub(super) fn return_delivery_credit(&self, bytes: usize) -> bool {
        let bytes = signed(bytes) - self.repay_overdraft(signed(bytes));
        let left = self.delivering.fetch_sub(bytes, Ordering::SeqCst) - bytes;
        assert!(left >= 0, "no more delivery credit comes back than was spent");
        self.pool.note_delivering(left + bytes, left);
        self.release_replies(&mut self.replies.lock(), left);
        if !self.starved.load(Ordering::SeqCst) {
            return false;
        }
        let (share, returned) = (self.delivery_share(), self.returned.fetch_add(bytes, Ordering::Relaxed) + bytes);
        // A queue that was never refused may take each byte as it returns.
        let is_due = left <= share / 4 * 3 || left < share && returned >= share / 2;
        if is_due {
            self.returned.store(0, Ordering::Relaxed);
            self.refills.fetch_add(1, Ordering::SeqCst);
            self.starved.store(false, Ordering::SeqCst);
        }
        is_due
    }

    /// Goes up each time that [`Self::return_delivery_credit`] says so.
    pub(super) fn refills(&self) -> u64 {
        self.refills.load(Ordering::SeqCst)
    }

    /// Bytes that each shard may deliver for that, although others have been quicker; none while memory is short.
    pub(super) fn portion(&self) -> usize {
        if self.is_memory_short() { 0 } else { narrow(self.delivery_share() / 8, "it is a part of the pool") }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        while self.replies.get_mut().pop(&self.pool.replies).is_some() {}
        self.pool.note_delivering(*self.delivering.get_mut(), 0);
        self.pool.overdrafts.give_back(self.overdrawn.get_mut().unsigned_abs());
    }
}

/// Bytes of what is in memory, as credit counts them.
fn signed(bytes: usize) -> i64 {
    narrow(bytes, "what is in memory is far below 2^63 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn deliveries_may_take_the_process_an_eighth_beyond_its_watermark() {
        let pool = Arc::new(CreditPool::default());
        let [small, large, gone] = [(); 3].map(|()| Outbox::new(1 << 20, 1 << 20).sharing(&pool));
        let room = || pool.room_for_large().map(|bytes| bytes >> 20);
        gone.spend_delivery_credit(100 * MIB);
        pool.limit_unsent(700 << 20, 800 << 20);
        small.spend_delivery_credit(MIB / 4 - 1);
        assert_eq!(room(), Some(200));
        large.spend_delivery_credit(201 * MIB);
        assert_eq!(room(), None);
        // All got the same body.
        pool.limit_unsent(716 << 20, 800 << 20);
        assert_eq!(room(), Some(184));
        // Something else takes the memory.
        pool.limit_unsent(5000 << 20, 800 << 20);
        large.return_delivery_credit(201 * MIB);
        drop(gone);
        assert_eq!(room(), Some(100));
    }

    /// How many MiB it is granted.
    fn overdraw_fully(outbox: &Outbox) -> usize {
        std::iter::from_fn(|| outbox.admits_overdraft(MIB).then(|| outbox.overdraw(MIB))).count()
    }

    #[test]
    fn overdrafts_are_limited_for_one_and_for_all() {
        let pool = Arc::new(CreditPool::default());
        pool.limit_overdrafts(10 << 20);
        let [first, second, third] = [(); 3].map(|()| Outbox::new(0, 1 << 20).sharing(&pool));
        assert_eq!([&first, &second, &third].map(overdraw_fully), [7, 3, 0]);
        drop(first);
        second.return_delivery_credit(3 * MIB);
        pool.set_memory_short(true);
        assert_eq!(overdraw_fully(&third), 0);
        pool.set_memory_short(false);
        third.suspend_deliveries();
        assert_eq!(overdraw_fully(&third), 0);
        third.resume_deliveries();
        assert_eq!([&third, &second].map(overdraw_fully), [7, 3]);
    }

    #[test]
    fn credit_returns_although_the_overdraft_is_used_up_again_and_again() {
        let outbox = Outbox::new(0, 1 << 20);
        outbox.spend_delivery_credit(MIB);
        assert!(!outbox.admits_delivery());
        let is_refilled = |_: &usize| {
            overdraw_fully(&outbox);
            outbox.return_delivery_credit(MIB)
        };
        assert_eq!((1..100).find(is_refilled), Some(2));
        assert!(outbox.admits_delivery());
    }
}
