//! Large messages on their way to clients of this node. The node that leads has each once for all who get it; here it is once for each
//! connection, until that client has read it. So they share a budget, and what has no room stays with the other node.
//!
//! Those of a medium size are once for each connection only until all of them has come: see [`crate::broker::SharedBodies`]. They take turns for that, which no
//! client can hold up.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::broker::RELAYED_OVERDRAFT_MAX;
use crate::model::narrow::narrow;
use crate::relay::Incoming;

/// Bytes of a frame that needs room, and what room is counted in.
const LARGE: usize = 1 << 20;
const _: () = assert!(RELAYED_OVERDRAFT_MAX < LARGE, "what overdraws needs no room");
/// Bytes of a frame that needs a turn, and how many of those come at once at most.
const MEDIUM: usize = 128 * 1024;
const TURNS_MAX: u32 = 64;
/// What a turn counts as, in the unit of room: the buffer grows by doubling, and what it leaves behind is not used again at once.
const TURN_COST: u32 = 4;
/// They have so small a part of the watermark: while one comes it takes a multiple of its size.
const WATERMARK_SHARE: u64 = 8;
/// How long a client may keep room that others wait for: as long as RabbitMQ waits for one that does not read, and more for each MiB.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_EACH: Duration = Duration::from_secs(1);

/// The room of all connections.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    shares: Arc<ArcSwap<Shares>>,
    /// Has a receiver for each connection that waits for room.
    waiters: watch::Sender<()>,
}

impl Budget {
    /// Of a node with this watermark, in bytes. One message alone may be larger.
    pub(super) fn new(watermark: u64) -> Self {
        Self { shares: Arc::new(ArcSwap::from_pointee(Shares::new(watermark))), waiters: watch::Sender::default() }
    }

    /// The node has this watermark from now on. What has room, or waits for it, ends with what it began with: a smaller budget might never have enough.
    pub(super) fn limit(&self, watermark: u64) {
        if self.shares.load().all != Shares::all_of(watermark) {
            self.shares.store(Arc::new(Shares::new(watermark)));
        }
    }
}

/// What there is under one watermark.
#[derive(Debug)]
struct Shares {
    left: Arc<Semaphore>,
    all: u32,
    turns: Arc<Semaphore>,
}

impl Shares {
    fn new(watermark: u64) -> Self {
        let all = Self::all_of(watermark);
        let [left, turns] =
            [all, (all / TURN_COST).clamp(1, TURNS_MAX)].map(|count| Arc::new(Semaphore::new(count as usize)));
        Self { left, all, turns }
    }

    fn all_of(watermark: u64) -> u32 {
        u32::try_from(watermark / WATERMARK_SHARE / LARGE as u64).unwrap_or(u32::MAX).clamp(1, 1 << 24)
    }

    /// What a frame of so many bytes takes of it.
    fn count(&self, length: usize) -> u32 {
        u32::try_from(length.div_ceil(LARGE)).unwrap_or(u32::MAX).min(self.all)
    }
}

/// A place in a line. It is kept, whatever else the connection does meanwhile.
type Awaited = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send + Sync>>;

/// Of a connection for which a frame of medium size comes.
enum Turn {
    Awaited(Awaited),
    Had { _permit: OwnedSemaphorePermit },
}

/// The room of one connection: for one frame at a time.
pub(super) struct Room {
    budget: Budget,
    /// Those of which it has something, or waits for it.
    shares: Arc<Shares>,
    /// With the number of its frame.
    taken: Option<(u64, OwnedSemaphorePermit)>,
    /// Likewise.
    awaited: Option<(u64, Awaited)>,
    /// Likewise.
    turn: Option<(u64, Turn)>,
    /// When it is looked whether the client keeps others waiting.
    due: Option<Instant>,
}

impl Room {
    pub(super) fn new(budget: &Budget) -> Self {
        let shares = budget.shares.load_full();
        Self { budget: budget.clone(), shares, taken: None, awaited: None, turn: None, due: None }
    }

    /// Whether more may be read of what comes, while so many bytes wait for the client. Gives back what is not needed any more.
    pub(super) fn admits(&mut self, incoming: Option<Incoming>, waiting: usize) -> bool {
        let is_taken = |number: u64| incoming.is_some_and(|incoming| incoming.number == number);
        self.taken.take_if(|(number, _)| !is_taken(*number) && waiting < LARGE);
        // Until it is here, it is not the client that takes its time.
        let unread = self.taken.as_ref().filter(|(number, _)| !is_taken(*number));
        let patience = |taken: &OwnedSemaphorePermit| {
            PATIENCE + PATIENCE_EACH * narrow(taken.num_permits(), "it was asked for so")
        };
        self.due = unread.map(|(_, taken)| self.due.unwrap_or_else(|| Instant::now() + patience(taken)));
        self.awaited.take_if(|(number, _)| !is_taken(*number));
        self.turn.take_if(|(number, _)| !is_taken(*number));
        if self.taken.is_none() && self.awaited.is_none() && incoming.is_some_and(|it| it.length >= MEDIUM) {
            self.shares = self.budget.shares.load_full();
        }
        match incoming {
            Some(Incoming { length: LARGE.., .. }) => self.taken.as_ref().is_some_and(|(number, _)| is_taken(*number)),
            Some(Incoming { length: MEDIUM.., number }) => self.has_turn(number),
            Some(_) | None => true,
        }
    }

    /// The same for a link that is about to be given up, and is read without a pause: there is no waiting for room, and no need for a turn.
    pub(super) fn admits_at_once(&mut self, incoming: Option<Incoming>, waiting: usize) -> bool {
        if self.admits(incoming, waiting) {
            return true;
        }
        let Some(Incoming { number, length: length @ LARGE.. }) = incoming else { return true };
        // What was put aside for it is free again.
        self.awaited = None;
        let Ok(mut room) = Arc::clone(&self.shares.left).try_acquire_many_owned(self.shares.count(length)) else {
            return false;
        };
        // The client has no time to read what came before.
        self.taken.take().into_iter().for_each(|(_, before)| room.merge(before));
        self.taken = Some((number, room));
        true
    }

    /// Or waits for one from now on.
    fn has_turn(&mut self, number: u64) -> bool {
        let turns = &self.shares.turns;
        let (_, turn) = self.turn.get_or_insert_with(|| match Arc::clone(turns).try_acquire_owned() {
            Ok(permit) => (number, Turn::Had { _permit: permit }),
            Err(_) => (number, Turn::Awaited(Box::pin(Arc::clone(turns).acquire_owned()))),
        });
        matches!(turn, Turn::Had { .. })
    }

    /// The connection is over, and nobody could close it any more: what waits for its client has little time.
    pub(super) fn hurry(&mut self) {
        self.due = self.due.map(|due| due.min(Instant::now() + PATIENCE_EACH));
    }

    /// When [`Self::is_overdue`] is to be asked.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Whether the client has had its time to read, and another one waits for room.
    pub(super) fn is_overdue(&mut self, now: Instant) -> bool {
        let Some(due) = self.due.as_mut().filter(|due| **due <= now) else { return false };
        *due = now + PATIENCE_EACH;
        self.budget.waiters.receiver_count() > 0
    }

    /// Returns when there is room for a frame that was not admitted; never while the one before it waits for the client.
    pub(super) async fn take(&mut self, incoming: Option<Incoming>) {
        if let Some((_, turn)) = &mut self.turn
            && let Turn::Awaited(awaited) = turn
        {
            *turn = Turn::Had { _permit: awaited.await.expect("it is never closed") };
            return;
        }
        let wanted = incoming.filter(|incoming| incoming.length >= LARGE && self.taken.is_none());
        let Some(Incoming { number, length }) = wanted else { return std::future::pending().await };
        let (budget, shares) = (&self.budget, &self.shares);
        let (_, awaited) = self.awaited.get_or_insert_with(|| {
            let (left, count, waits) = (Arc::clone(&shares.left), shares.count(length), budget.waiters.subscribe());
            let awaited = async move {
                let _waits = waits;
                left.acquire_many_owned(count).await
            };
            (number, Box::pin(awaited))
        });
        self.taken = Some((number, awaited.await.expect("it is never closed")));
        self.awaited = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_client_is_overdue_only_while_another_one_waits() {
        let (budget, incoming) = (Budget::new(0), Some(Incoming { number: 1, length: LARGE }));
        let (mut slow, mut other) = (Room::new(&budget), Room::new(&budget));
        slow.take(incoming).await;
        slow.admits(None, LARGE);
        let mut is_overdue = || slow.is_overdue(slow.deadline().unwrap());
        assert!(!is_overdue(), "all room is taken, and nobody wants any");
        tokio::select! {
            biased;
            () = other.take(incoming) => panic!("there is no room"),
            is_overdue = async { is_overdue() } => assert!(is_overdue),
        }
        other.admits(None, 0);
        assert!(!is_overdue(), "the other one wants nothing any more");
    }

    #[test]
    fn the_last_words_of_a_leader_are_read_as_far_as_there_is_room() {
        let budget = Budget::new(2 * WATERMARK_SHARE * LARGE as u64);
        let frame = |number, length| Some(Incoming { number, length });
        let (mut first, mut second) = (Room::new(&budget), Room::new(&budget));
        assert!(first.admits_at_once(frame(1, LARGE), 0) && first.admits_at_once(frame(2, LARGE), LARGE));
        assert!(second.admits_at_once(frame(1, MEDIUM), 0) && !second.admits_at_once(frame(2, LARGE), 0));
    }

    async fn is_admitted(room: &mut Room, incoming: Option<Incoming>) -> bool {
        if !room.admits(incoming, 0) {
            tokio::select! {
                biased;
                () = room.take(incoming) => {}
                () = async {} => {}
            }
        }
        room.admits(incoming, 0)
    }

    #[tokio::test]
    async fn who_does_other_things_while_it_waits_for_room_is_not_overtaken() {
        let (budget, frame) = (Budget::new(0), Some(Incoming { number: 1, length: LARGE }));
        let [mut first, mut busy, mut late] = [(); 3].map(|()| Room::new(&budget));
        assert!(is_admitted(&mut first, frame).await && !is_admitted(&mut busy, frame).await);
        drop(first);
        assert!(!is_admitted(&mut late, frame).await && is_admitted(&mut busy, frame).await);
    }

    #[tokio::test]
    async fn another_watermark_holds_for_what_comes_next_and_strands_nobody() {
        let budget = Budget::new(4 * WATERMARK_SHARE * LARGE as u64);
        let frame = |number, count| Some(Incoming { number, length: count * LARGE });
        let [mut first, mut waiting, mut late] = [(); 3].map(|()| Room::new(&budget));
        assert!(is_admitted(&mut first, frame(1, 2)).await && !is_admitted(&mut waiting, frame(1, 4)).await);
        budget.limit(0);
        assert!(is_admitted(&mut first, frame(2, 1)).await && is_admitted(&mut waiting, frame(1, 4)).await);
        drop(waiting);
        assert!(!is_admitted(&mut late, frame(1, 1)).await);
    }

    #[tokio::test]
    async fn medium_frames_come_in_turns_whether_or_not_their_clients_read() {
        let (budget, frame) = (Budget::new(0), |number| Some(Incoming { number, length: MEDIUM }));
        let [mut first, mut second, mut third] = [(); 3].map(|()| Room::new(&budget));
        assert!(is_admitted(&mut first, frame(1)).await);
        assert!(!is_admitted(&mut second, frame(1)).await && !is_admitted(&mut third, frame(1)).await);
        assert!(!is_admitted(&mut second, frame(1)).await);
        assert!(!first.admits(frame(2), MEDIUM), "its next one comes behind those of the others");
        assert!(!is_admitted(&mut third, frame(1)).await && is_admitted(&mut second, frame(1)).await);
    }
}
