//! Large messages on their way in. Credit is spent by whole messages, and an alarm holds back those that have not begun: neither
//! bounds what many clients send at once. So these bytes are counted as they come, and once they have taken the process an eighth beyond
//! its watermark only a few connections go on, in turns, each to the end of its message.
//!
//! Not earlier: in a line all wait for the slowest, and some libraries give up on a socket that is not read for a second. Above the watermark
//! publishers are blocked anyway, so nobody can begin a message to keep a turn with.
//!
//! But for a node whose messages wait for a slow way to the one that leads: its alarm would block the publishers of all nodes, for as long as
//! half its memory takes to cross. There the turns of very large ones begin when a quarter of the watermark waits.
//!
//! What a client announces is not counted: it could take all room with a few bytes. A turn is for a message of any size for the same reason.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::broker::room_in_transit;
use crate::model::front_end::FrontEnd;
use crate::model::ids::Timestamp;

use super::clock::Clock;
use super::send_timeout::{LOOK_MS, UNFINISHED_MIN};

/// One client that is slow is not to hold up all others.
const TURNS_MIN: usize = 2;
/// Bytes that need no turn, whatever else takes the memory.
const BYTES_MIN: u64 = 4 << 20;
/// Bytes of a message that need no turn for a backlog alone: smaller ones are not to wait for all of that.
const BACKLOG_FREE: usize = 512 * 1024;
/// For so many bytes that come of a client while others wait, it has a second more.
const BYTES_A_SECOND: u64 = 128 * 1024;

/// What the connections of a node share.
#[derive(Debug)]
pub(super) struct Intakes {
    /// Of `unfinished` and `finished` together, as of the last look at the memory.
    bytes_max: AtomicUsize,
    /// Bytes that those who have a turn may keep on their way to the disks.
    finished_max: AtomicUsize,
    /// Bytes of `finished` from which on there are turns, however much memory is left.
    backlog_max: AtomicUsize,
    /// Bytes of messages that have come in part.
    unfinished: AtomicUsize,
    /// Bytes of those that have become whole, and whose connections have had no credit since.
    finished: AtomicUsize,
    turns: Arc<Semaphore>,
    /// How many there are, free or not.
    turn_count: Mutex<usize>,
    /// Bytes of the largest message.
    message_max: u64,
    /// Connections that wait for a turn.
    waiting: AtomicUsize,
    patience: Option<Duration>,
}

impl Intakes {
    /// Without `patience` no client is too slow.
    pub(super) fn new(watermark: u64, message_max: u64, patience: Option<Duration>) -> Arc<Self> {
        let all = Self {
            bytes_max: AtomicUsize::new(0),
            finished_max: AtomicUsize::new(0),
            backlog_max: AtomicUsize::new(usize::MAX),
            unfinished: AtomicUsize::new(0),
            finished: AtomicUsize::new(0),
            turns: Arc::new(Semaphore::new(TURNS_MIN)),
            turn_count: Mutex::new(TURNS_MIN),
            message_max,
            waiting: AtomicUsize::new(0),
            patience,
        };
        all.limit(0, watermark);
        Arc::new(all)
    }

    /// The process uses so many bytes, and operators may have changed the watermark. There are as many turns as the largest messages are a sixteenth of it.
    pub(super) fn limit(&self, used: u64, watermark: u64) {
        self.bytes_max.store(within(room_in_transit(self.bytes() as u64, used, watermark).max(BYTES_MIN)), Relaxed);
        self.finished_max.store(within(watermark / 16), Relaxed);
        let wanted = within(watermark / 16 / self.message_max).clamp(TURNS_MIN, Semaphore::MAX_PERMITS);
        let mut count = self.turn_count.lock();
        let (more, fewer) = (wanted.saturating_sub(*count), count.saturating_sub(wanted));
        self.turns.add_permits(more);
        // Those that are taken go at a later look.
        *count = *count + more - self.turns.forget_permits(fewer);
    }

    /// The watermark of a node whose messages go to another one; none if they do not.
    pub(super) fn limit_backlog(&self, watermark: Option<u64>) {
        self.backlog_max.store(watermark.map_or(usize::MAX, |it| within((it / 4).max(BYTES_MIN))), Relaxed);
    }

    fn bytes(&self) -> usize {
        self.unfinished.load(Relaxed) + self.finished.load(Relaxed)
    }

    fn are_full(&self) -> bool {
        self.bytes() > self.bytes_max.load(Relaxed)
    }

    /// Otherwise a turn need not last until the disks have its message: a crowd would get two messages into each sync.
    fn are_backed_up(&self) -> bool {
        self.finished.load(Relaxed) > self.finished_max.load(Relaxed)
    }
}

fn within(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

enum Turn {
    /// A place in the line. It is kept, whatever else the connection does meanwhile.
    Awaited(Pin<Box<dyn Future<Output = OwnedSemaphorePermit> + Send + Sync>>),
    Had {
        _permit: OwnedSemaphorePermit,
    },
}

/// For how long a client has kept others waiting, and what has come of it meanwhile.
#[derive(Default)]
struct Delay {
    seconds: u64,
    bytes: u64,
}

/// The part of one connection.
pub(super) struct Intake {
    all: Arc<Intakes>,
    unfinished: usize,
    finished: usize,
    turn: Option<Turn>,
    /// There while the rest of a message is up to the client.
    next_look: Option<Timestamp>,
    delay: Delay,
}

impl Intake {
    pub(super) fn new(all: &Arc<Intakes>) -> Self {
        Self { all: Arc::clone(all), unfinished: 0, finished: 0, turn: None, next_look: None, delay: Delay::default() }
    }

    /// To be called after whatever a connection has handled, and before it writes. One that `has_credit` has passed on all it has published.
    ///
    /// # Errors
    ///
    /// Its client has kept others waiting for too long.
    pub(super) fn follow(
        &mut self,
        protocol: &mut impl FrontEnd,
        has_credit: impl FnOnce() -> bool,
        clock: Clock,
    ) -> io::Result<()> {
        let unfinished = protocol.unfinished();
        if unfinished < UNFINISHED_MIN && self.unfinished + self.finished == 0 {
            return Ok(());
        }
        let has_credit = has_credit();
        self.count(unfinished, has_credit);
        if self.waits() {
            protocol.note_held_up();
        }
        let is_blocked = protocol.is_alarmed() && !protocol.wants_input();
        // The node of a relayed client has all of the message: only the network can be slow with it.
        self.look(has_credit && !is_blocked && !protocol.is_resumable(), clock.now())
    }

    fn count(&mut self, unfinished: usize, is_passed_on: bool) {
        let unfinished = if unfinished < UNFINISHED_MIN { 0 } else { unfinished };
        let finished = if is_passed_on { 0 } else { self.finished + self.unfinished.saturating_sub(unfinished) };
        self.delay.bytes += unfinished.saturating_sub(self.unfinished) as u64;
        // The sums wrap around where they get less.
        self.all.finished.fetch_add(finished.wrapping_sub(self.finished), Relaxed);
        self.all.unfinished.fetch_add(unfinished.wrapping_sub(self.unfinished), Relaxed);
        (self.unfinished, self.finished) = (unfinished, finished);
        let is_through = unfinished == 0 && (finished == 0 || self.waits() || !self.all.are_backed_up());
        if is_through || !self.needs_turn() {
            self.set_turn(None);
        }
    }

    fn needs_turn(&self) -> bool {
        let has_backlog = || self.all.finished.load(Relaxed) > self.all.backlog_max.load(Relaxed);
        self.all.are_full() || self.unfinished + self.finished > BACKLOG_FREE && has_backlog()
    }

    /// Counts the seconds in which others wait, unless it is the broker that holds the client up.
    fn look(&mut self, is_up_to_client: bool, now: Timestamp) -> io::Result<()> {
        if self.unfinished == 0 {
            self.delay = Delay::default();
        }
        if self.unfinished == 0 || self.waits() || !is_up_to_client {
            self.next_look = None;
            return Ok(());
        }
        if now < *self.next_look.get_or_insert_with(|| now.plus(LOOK_MS)) {
            return Ok(());
        }
        self.next_look = Some(now.plus(LOOK_MS));
        if self.all.waiting.load(Relaxed) == 0 {
            self.delay = Delay::default();
            return Ok(());
        }
        self.delay.seconds += 1;
        let Delay { seconds, bytes } = self.delay;
        let unearned = Duration::from_secs(seconds.saturating_sub(bytes / BYTES_A_SECOND));
        if self.all.patience.is_some_and(|patience| unearned >= patience) {
            return Err(io::Error::other(format!(
                "the client is too slow with a large message: {bytes} bytes of it have come in {seconds}s in which others \
                 waited for its room (memory.send_timeout)"
            )));
        }
        Ok(())
    }

    /// When [`Self::follow`] wants to be called although nothing has happened.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.next_look
    }

    /// Whether the socket may be read, which has input. If not, the connection [waits](Self::waits) from now on.
    pub(super) fn admits(&mut self) -> bool {
        if self.unfinished > 0 && self.turn.is_none() && self.needs_turn() {
            let turns = Arc::clone(&self.all.turns);
            self.set_turn(Some(match Arc::clone(&turns).try_acquire_owned() {
                Ok(permit) => Turn::Had { _permit: permit },
                Err(_) => Turn::Awaited(Box::pin(async { turns.acquire_owned().await.expect("it is never closed") })),
            }));
        }
        !self.waits()
    }

    /// Gives up the turn that it has: what it waits for may be up to those who wait for that.
    pub(super) fn make_way(&mut self) {
        if !self.waits() {
            self.set_turn(None);
        }
    }

    /// The connection has ended. Whether it has left a large message on its way: then this is to be kept until that is passed on, or
    /// clients that publish and go would need no turns.
    pub(super) fn end(&mut self) -> bool {
        self.all.unfinished.fetch_sub(std::mem::take(&mut self.unfinished), Relaxed);
        self.count(0, false);
        self.finished > 0
    }

    /// Whether reads are to be short: what follows the end of a message is to need no turn.
    pub(super) fn is_crowded(&self) -> bool {
        self.all.are_full()
    }

    /// Whether the socket is not to be read before its [turn](Self::turn).
    pub(super) fn waits(&self) -> bool {
        matches!(self.turn, Some(Turn::Awaited(_)))
    }

    /// Returns when the turn has come that it waits for; never if there is none.
    pub(super) async fn turn(&mut self) {
        let Some(Turn::Awaited(awaited)) = &mut self.turn else { return std::future::pending().await };
        let permit = awaited.await;
        self.set_turn(Some(Turn::Had { _permit: permit }));
    }

    fn set_turn(&mut self, turn: Option<Turn>) {
        let waited = self.waits();
        self.turn = turn;
        match (waited, self.waits()) {
            (false, true) => _ = self.all.waiting.fetch_add(1, Relaxed),
            (true, false) => _ = self.all.waiting.fetch_sub(1, Relaxed),
            (false, false) | (true, true) => {}
        }
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        self.count(0, true);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    const MIB: usize = 1 << 20;

    /// Of a node with a limit of 8 MiB, two turns and three seconds of patience.
    fn intakes<const N: usize>() -> (Arc<Intakes>, [Intake; N]) {
        let all = Intakes::new(64 << 20, 16 << 20, Some(Duration::from_secs(3)));
        all.limit(64 << 20, 64 << 20);
        (Arc::clone(&all), [(); N].map(|()| Intake::new(&all)))
    }

    fn is_read(intake: &mut Intake) -> bool {
        intake.admits() || std::pin::pin!(intake.turn()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn beyond_the_limit_messages_go_on_in_turns_and_small_ones_need_none() {
        let (all, [mut first, mut second, mut third, mut fourth, mut small]) = intakes();
        for intake in [&mut first, &mut second, &mut third, &mut fourth] {
            intake.count(2 * MIB, true);
            assert!(is_read(intake) && intake.turn.is_none());
        }
        small.count(UNFINISHED_MIN - 1, true);
        assert!(!small.is_crowded());
        third.count(9 * MIB, true);
        let read = [&mut first, &mut second, &mut third, &mut fourth, &mut small].map(is_read);
        assert_eq!(read, [true, true, false, false, true]);
        first.count(0, true);
        first.count(MIB, true);
        assert_eq!([&mut first, &mut fourth, &mut third].map(is_read), [false, false, true]);
        drop(third);
        assert!(is_read(&mut fourth));
        fourth.count(2 * MIB, true);
        assert!(fourth.turn.is_none() && is_read(&mut first), "below the limit the line dissolves");
        drop((first, second, fourth, small));
        assert_eq!([&all.unfinished, &all.finished, &all.waiting].map(|it| it.load(Relaxed)), [0; 3]);
        assert_eq!(all.turns.available_permits(), TURNS_MIN);
    }

    #[test]
    fn a_whole_message_counts_until_there_is_credit_and_keeps_its_turn_if_much_does() {
        let (_, [mut small, mut large, mut other, mut next, mut last]) = intakes();
        for (intake, mib) in [(&mut last, 9), (&mut small, 1), (&mut large, 4), (&mut other, 1), (&mut next, 1)] {
            intake.count(mib * MIB, true);
        }
        assert_eq!([&mut small, &mut large, &mut other, &mut next].map(is_read), [true, true, false, false]);
        small.count(0, false);
        large.count(0, false);
        assert_eq!([&mut other, &mut next].map(is_read), [true, false]);
        large.count(0, true);
        assert!(is_read(&mut next));
        last.count(0, false);
        assert!(small.is_crowded());
        last.count(0, true);
        assert!(!small.is_crowded());
    }

    #[test]
    fn nobody_waits_before_the_process_is_an_eighth_beyond_its_watermark() {
        let (all, [mut intake]) = intakes();
        intake.count(10 * MIB, true);
        for (used, watermark, limit) in [(30, 64, 52), (72, 64, 10), (500, 64, 8), (500, 1, 4)] {
            all.limit(used << 20, watermark << 20);
            assert_eq!(all.bytes_max.load(Relaxed), limit * MIB, "{used} of {watermark}");
        }
        assert!(intake.is_crowded());
        all.limit(500 << 20, 0);
        assert!(!intake.is_crowded());
    }

    #[test]
    fn what_waits_for_another_node_brings_about_turns_long_before_an_alarm() {
        let (all, [mut whole, mut first, mut second, mut third, mut smaller]) = intakes();
        all.limit(0, 64 << 20);
        whole.count(17 * MIB, true);
        whole.count(0, false);
        for (watermark, is_third_read) in [(None, true), (Some(64 << 20), false), (Some(68 << 20), true)] {
            all.limit_backlog(watermark);
            let read = [&mut first, &mut second, &mut third].map(|intake| {
                intake.count(MIB, true);
                is_read(intake)
            });
            assert_eq!(read, [true, true, is_third_read], "{watermark:?}");
            smaller.count(BACKLOG_FREE, true);
            assert!(is_read(&mut smaller));
        }
    }

    #[test]
    fn the_number_of_turns_follows_the_watermark() {
        let (all, mut four) = intakes::<4>();
        let mut read_at = |watermark: u64| {
            all.limit(u64::MAX, watermark << 20);
            four.iter_mut().for_each(|it| it.count(0, true));
            all.limit(u64::MAX, watermark << 20);
            four.iter_mut().for_each(|it| it.count(99 * MIB, true));
            four.iter_mut().map(is_read).filter(|is_read| *is_read).count()
        };
        assert_eq!([64, 768, 1024, 64, 768].map(&mut read_at), [2, 3, 4, 2, 3]);
    }

    #[test]
    fn what_a_connection_has_left_counts_on_and_what_it_had_begun_does_not() {
        let (all, [mut whole, mut half, mut next, mut last]) = intakes();
        [&mut whole, &mut half, &mut next, &mut last].into_iter().for_each(|it| it.count(9 * MIB, true));
        assert_eq!([&mut whole, &mut half, &mut next, &mut last].map(is_read), [true, true, false, false]);
        whole.count(0, false);
        assert_eq!([whole.end(), half.end()], [true, false]);
        assert_eq!(([&mut next, &mut last].map(is_read), all.bytes()), ([true, false], 27 * MIB));
        drop(whole);
        assert!(is_read(&mut last));
    }

    #[test]
    fn who_makes_way_loses_a_turn_and_no_place_in_the_line() {
        let (_, [mut first, mut second, mut third, mut fourth]) = intakes();
        [&mut first, &mut second, &mut third, &mut fourth].into_iter().for_each(|it| it.count(9 * MIB, true));
        assert_eq!([&mut first, &mut second, &mut third, &mut fourth].map(is_read), [true, true, false, false]);
        third.make_way();
        first.make_way();
        assert_eq!([&mut first, &mut fourth, &mut third].map(is_read), [false, false, true]);
    }

    #[test]
    fn only_a_client_is_closed_that_is_slow_while_others_wait() {
        // In each second others wait while it sends `f`ast, `t`rickles, is `h`eld up by the broker or `e`nds its message; or nobody waits.
        for (seconds, closed) in [
            ("tttttt", Some(3)),
            ("..........", None),
            ("ffffffffff", None),
            ("fffttttt", Some(6)),
            ("ttt.tt.ttt", Some(9)),
            ("tthhhhhhttt", Some(10)),
            ("tttetttettt", None),
        ] {
            let (all, [mut intake]) = intakes();
            let mut come = MIB;
            intake.count(come, true);
            intake.delay = Delay::default();
            let found = seconds.chars().zip(0..).position(|(what, second)| {
                all.waiting.store(usize::from(what != '.'), Relaxed);
                come = match what {
                    'f' => come + 128 * 1024,
                    'e' => 0,
                    _ => come.max(UNFINISHED_MIN) + 1,
                };
                intake.count(come, true);
                intake.look(what != 'h', Timestamp(second * LOOK_MS)).is_err()
            });
            assert_eq!(found, closed, "{seconds}");
        }
    }
}
