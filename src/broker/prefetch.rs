//! A channel-wide prefetch limit (`basic.qos global=true`), shared by the shards that the channel's consumers are in.
//!
//! The shard that hears an acknowledgement is the first to know of the room that it makes, and with a backlog would take all there ever is.
//! So shards that find none draw numbers, and room for one delivery is kept for each. While there is room and a number is out, its shard is about to be
//! resumed: all are when something is settled, and when one passes the turn on.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64};

use crate::model::narrow::narrow;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct ChannelLimit {
    limit: AtomicU16,
    unacked: AtomicI64,
    /// Not all is counted yet that its consumers hold from another leader.
    is_suspended: AtomicBool,
    /// The next number to be drawn, and the one whose turn it is.
    drawn: AtomicU64,
    called: AtomicU64,
}

impl ChannelLimit {
    pub(super) fn set(&self, limit: u16) {
        self.limit.store(limit, SeqCst);
    }

    /// There is no room until [`Self::resume`].
    pub(super) fn suspend(&self) {
        self.is_suspended.store(true, SeqCst);
    }

    /// Whether it was suspended: then shards are to be resumed.
    pub(super) fn resume(&self) -> bool {
        self.is_suspended.swap(false, SeqCst)
    }

    /// Deliveries of the channel that may be unacknowledged; 0 is no limit.
    pub(super) fn get(&self) -> u16 {
        self.limit.load(SeqCst)
    }

    /// Whether there is room for one more when so many others have had theirs.
    fn has_room_behind(&self, others: u64) -> bool {
        let limit = i64::from(self.get());
        limit == 0
            || self.unacked.load(SeqCst).saturating_add_unsigned(others) < limit && !self.is_suspended.load(SeqCst)
    }

    fn is_awaited(&self) -> bool {
        self.drawn.load(SeqCst) != self.called.load(SeqCst)
    }
}

/// The limit as one shard has it.
#[derive(Debug)]
pub(super) struct LimitShare {
    limit: Arc<ChannelLimit>,
    number: Option<u64>,
    /// It was refused since its turn began.
    wants_more: bool,
}

impl LimitShare {
    pub(super) fn new(limit: Arc<ChannelLimit>) -> Self {
        Self { limit, number: None, wants_more: false }
    }

    /// Whether it is more than 0.
    pub(super) fn is_set(&self) -> bool {
        self.limit.get() > 0
    }

    /// Whether there is room, whoever waits for it.
    pub(super) fn has_room(&self) -> bool {
        self.limit.has_room_behind(0)
    }

    /// Whether a queue may deliver. One that is not `asked` in its order goes before nobody.
    pub(super) fn admits(&self, is_asked: bool) -> bool {
        let called = self.limit.called.load(SeqCst);
        let number = self.number.filter(|_| is_asked).unwrap_or_else(|| self.limit.drawn.load(SeqCst));
        self.limit.has_room_behind(number - called)
    }

    /// Whether there is room, and it is for this shard.
    pub(super) fn has_turn(&self) -> bool {
        self.number == Some(self.limit.called.load(SeqCst)) && self.has_room()
    }

    /// A queue was not admitted.
    pub(super) fn wait(&mut self) {
        self.wants_more = true;
        self.number.get_or_insert_with(|| self.limit.drawn.fetch_add(1, SeqCst));
    }

    /// The queues that wait are about to be asked. Whether that is a turn, which is to be ended.
    pub(super) fn begin_turn(&mut self) -> bool {
        let has_turn = self.has_turn();
        self.wants_more &= !has_turn;
        has_turn
    }

    /// Whether shards are to be resumed: it has left room for which some wait.
    pub(super) fn end_turn(&mut self) -> bool {
        self.number = self.wants_more.then(|| self.limit.drawn.fetch_add(1, SeqCst));
        self.limit.called.fetch_add(1, SeqCst);
        self.limit.is_awaited() && self.has_room()
    }

    /// Whether it has a number.
    pub(super) fn is_waiting(&self) -> bool {
        self.number.is_some()
    }

    /// So many more are unacknowledged.
    pub(super) fn note_held(&self, count: usize) {
        self.limit.unacked.fetch_add(narrow(count, "as many as there are deliveries in memory"), SeqCst);
    }

    pub(super) fn note_settled(&self, count: usize) {
        let count: i64 = narrow(count, "as many as there are deliveries in memory");
        // A client of another node may have a new link before the end of its old one is here.
        if self.limit.unacked.fetch_sub(count, SeqCst) < count {
            self.limit.unacked.fetch_max(0, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_get_room_in_the_order_in_which_they_found_none() {
        let limit = Arc::new(ChannelLimit::default());
        limit.set(1);
        let [mut busy, mut other, mut gone] = [(); 3].map(|()| LimitShare::new(Arc::clone(&limit)));
        assert!(busy.admits(false));
        busy.note_held(1);
        [&mut busy, &mut gone, &mut other].into_iter().for_each(LimitShare::wait);
        assert!(!busy.begin_turn(), "there is no room");
        for (most, admitted) in [(3, [false, false]), (4, [false, true]), (5, [true, true]), (0, [true, true])] {
            limit.set(most);
            assert_eq!([false, true].map(|is_asked| other.admits(is_asked)), admitted, "below {most}");
        }
        limit.set(1);

        busy.note_settled(1);
        assert!(!busy.admits(false) && !other.admits(true) && !other.begin_turn());
        assert!(busy.begin_turn() && busy.admits(true));
        busy.note_held(1);
        busy.wait();
        assert!(!busy.end_turn());

        busy.note_settled(1);
        assert!(!busy.begin_turn() && !busy.admits(true));
        assert!(gone.begin_turn() && gone.end_turn(), "its message has expired, and the room is for the next");
        assert!(other.begin_turn() && other.admits(true));
        other.note_held(1);
        assert!(!other.end_turn() && !other.is_waiting());

        other.note_settled(1);
        assert!(busy.begin_turn() && !busy.end_turn());
        assert!(gone.admits(false), "nobody waits");
    }
}
