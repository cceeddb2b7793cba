//! How many bytes may be on their way to another node, so that a beat behind them is not late. Sockets hold a third of a MiB and routers
//! may hold more: on a slow way that is longer than a lease, and a leader would be deposed each time that it has something to send.
//!
//! The echo of a beat tells that all before it has arrived, and how long that took. There is no limit until one comes late. From then on
//! it is what lets an echo take [`ECHO_MS`]; it grows severalfold with each beat that shows room.
//!
//! What clients send between the nodes fills the same routers. Where the way is short its connection has a window of its own, with
//! acknowledgements in place of echoes. On a long one each lost packet makes those late, and a limit would leave an empty way unused.

use std::collections::VecDeque;

/// How long an echo may take where there is a limit, in milliseconds: the next one comes well within a lease. It does not go by the
/// quickest there ever was, or a way that has become longer would seem to be full for good.
const ECHO_MS: u64 = 600;
/// The same on a short way, where nearly all of that time is spent in the routers: with more, a busy machine is late by itself.
const SHORT_ECHO_MS: u64 = 500;
/// A way is short if an echo has come within this time: a round trip of some 100 ms, and the wait for a beat.
const SHORT_MS: u64 = 160;
/// It stays so for this long: the routers of a slow way are empty only now and then.
const STAYS_SHORT_MS: u64 = 8_000;
/// With less of that left they are let run empty, so that an echo can show whether it still is.
const DOUBT_MS: u64 = 5_000;
/// On a way that always was long, a beat may wait so long all the same.
const QUEUE_MS: u64 = 300;
/// With so much more the limit comes down. Below that it stays: other connections fill the same routers, and would take all that this one leaves.
const LATE_MS: u64 = 200;
/// After a silence of so long, one of the two nodes has stood still or was cut off: that says nothing of the way.
const PAUSE_MS: u64 = 400;
/// Between two beats: bytes may have arrived so much earlier than an echo tells.
pub const BEAT_MS: u64 = 100;
/// Bytes that may always be on their way: half a second at 256 kbit/s. A beat that is late behind fewer is so for another reason.
const BYTES_MIN: u64 = 16 * 1024;
/// By then a way of 1 Mbit/s has carried what sockets hold, in milliseconds.
const DRAINING_MS: u64 = 4_000;
/// Beats that are remembered while there is no echo.
const MARKS_MAX: usize = 256;

/// See the module's documentation.
#[derive(Debug)]
pub struct Window {
    bytes: u64,
    /// How long an echo may take, in milliseconds, unless the way is long.
    wanted_ms: u64,
    /// When the limit has last come down by half or more, in milliseconds.
    lowered_ms: Option<u64>,
    /// Bytes since the connection began, and those of them that are known to have arrived.
    written: u64,
    arrived: u64,
    /// When that became known, in milliseconds.
    arrived_ms: u64,
    /// Beats without an echo, the oldest first.
    marks: VecDeque<Mark>,
    /// The shortest time to an echo, in milliseconds; not much, as the very first beat may have waited.
    quickest_ms: u64,
    /// Until when the way counts as short, in milliseconds.
    short_until_ms: u64,
    /// When the other node was heard last, and last after a silence.
    heard_ms: u64,
    resumed_ms: u64,
}

/// A beat, and where it is among the bytes.
#[derive(Clone, Copy, Debug)]
struct Mark {
    sent_ms: u64,
    written: u64,
    /// Of those, the ones that were not known to have arrived, and since when they may have been crossing.
    ahead: u64,
    since_ms: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: u64::MAX,
            wanted_ms: ECHO_MS,
            lowered_ms: None,
            written: 0,
            arrived: 0,
            arrived_ms: 0,
            marks: VecDeque::new(),
            quickest_ms: ECHO_MS,
            short_until_ms: 0,
            heard_ms: 0,
            resumed_ms: 0,
        }
    }
}

impl Window {
    /// For a connection without beats on a short way.
    #[must_use]
    pub fn without_beats() -> Self {
        Self { wanted_ms: SHORT_ECHO_MS, quickest_ms: 0, ..Self::default() }
    }

    /// For how many milliseconds more the way counts as short.
    pub(super) fn short_for_ms(&self, now_ms: u64) -> u64 {
        self.short_until_ms.saturating_sub(now_ms)
    }

    /// That of the next connection, which takes the same way.
    pub(super) fn renewed(&self) -> Self {
        Self {
            bytes: self.bytes,
            quickest_ms: self.quickest_ms,
            short_until_ms: self.short_until_ms,
            ..Self::default()
        }
    }

    /// Bytes that may be written now.
    pub(super) fn room(&self) -> usize {
        self.room_within(self.bytes)
    }

    /// The same without beats, where those of another connection say that the way counts as short for so many milliseconds more.
    #[must_use]
    pub fn room_while_short(&self, for_ms: u64) -> usize {
        match for_ms {
            0 => usize::MAX,
            1..DOUBT_MS => self.room_within(self.bytes / 8),
            DOUBT_MS.. => self.room(),
        }
    }

    fn room_within(&self, bytes: u64) -> usize {
        usize::try_from(bytes.saturating_sub(self.written - self.arrived)).unwrap_or(usize::MAX)
    }

    /// Whether the way was found slow a moment ago, and may still have what was put on it before.
    pub(super) fn is_draining(&self, now_ms: u64) -> bool {
        self.lowered_ms.is_some_and(|lowered_ms| now_ms < lowered_ms + DRAINING_MS)
    }

    /// So many more are on their way.
    pub fn note_written(&mut self, bytes: usize) {
        self.written += bytes as u64;
    }

    /// A beat follows what was written.
    pub(super) fn note_beat(&mut self, sent_ms: u64) {
        if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        let (written, since_ms) = (self.written, self.arrived_ms.min(sent_ms.saturating_sub(BEAT_MS)));
        self.marks.push_back(Mark { sent_ms, written, ahead: written - self.arrived, since_ms });
    }

    /// The other node has heard the beat that was sent at `echo_ms`.
    pub(super) fn note_echo(&mut self, echo_ms: u64, now_ms: u64) {
        self.hear(now_ms, |mark| mark.sent_ms <= echo_ms);
    }

    /// Whether bytes are not known to have arrived. Without beats [`Self::note_tick`] is due each [`BEAT_MS`] meanwhile.
    #[must_use]
    pub fn is_awaiting(&self) -> bool {
        self.arrived < self.written
    }

    /// In place of a beat, where the other node acknowledges bytes, and is silent while none come. So many of them it has not.
    pub fn note_tick(&mut self, unacknowledged: usize, now_ms: u64) {
        match self.marks.back() {
            // Until now it had nothing to say, and the way nothing to carry.
            None => (self.heard_ms, self.arrived_ms) = (now_ms, now_ms.saturating_sub(BEAT_MS)),
            // Its acknowledgement would seem to be quick.
            Some(last) if last.written == self.written => return,
            Some(_) => {}
        }
        self.note_beat(now_ms);
        if unacknowledged == 0 {
            self.note_acknowledgement(0, now_ms);
        }
    }

    /// In place of an echo: that node was heard, and has all but so many bytes.
    pub fn note_acknowledgement(&mut self, unacknowledged: usize, now_ms: u64) {
        let arrived = self.written - unacknowledged as u64;
        self.hear(now_ms, |mark| mark.written <= arrived);
    }

    fn hear(&mut self, now_ms: u64, has_arrived: impl Fn(&Mark) -> bool) {
        if now_ms > std::mem::replace(&mut self.heard_ms, now_ms) + PAUSE_MS {
            self.resumed_ms = now_ms;
        }
        // Each of them: the last of those that have waited behind a burst has not waited long.
        while let Some(mark) = self.marks.pop_front_if(|mark| has_arrived(mark)) {
            self.learn(mark, now_ms);
        }
    }

    fn learn(&mut self, Mark { sent_ms, written, ahead, since_ms }: Mark, now_ms: u64) {
        let taken_ms = now_ms.saturating_sub(sent_ms);
        (self.arrived, self.arrived_ms, self.quickest_ms) = (written, now_ms, self.quickest_ms.min(taken_ms));
        if taken_ms <= SHORT_MS {
            self.short_until_ms = now_ms + STAYS_SHORT_MS;
        }
        let usual_ms = if self.short_for_ms(now_ms) > 0 { SHORT_ECHO_MS } else { self.wanted_ms };
        let wanted_ms = usual_ms.max(self.quickest_ms + QUEUE_MS);
        let fitting = ahead.saturating_mul(wanted_ms + BEAT_MS) / now_ms.saturating_sub(since_ms).max(BEAT_MS);
        if taken_ms < wanted_ms + LATE_MS {
            self.bytes = self.bytes.max(fitting);
        } else if ahead >= BYTES_MIN && sent_ms >= self.resumed_ms {
            let bytes = self.bytes.min(fitting).max(BYTES_MIN);
            self.lowered_ms = (bytes <= self.bytes / 2).then_some(now_ms).or(self.lowered_ms);
            self.bytes = bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A way that takes 320 KiB at once and loses nothing.
    #[derive(Default)]
    struct Way {
        window: Window,
        now_ms: u64,
        /// Bytes that the sender gets every ten seconds; none if it always has more.
        burst: Option<u64>,
        written: u64,
        crossed: u64,
        /// When each beat on it was sent, and behind how many bytes.
        beats: VecDeque<(u64, u64)>,
        /// When each beat that has crossed is back, and when it was sent.
        echoes: VecDeque<(u64, u64)>,
        heard_ms: u64,
        echo_ms: u64,
    }

    impl Way {
        /// Seconds pass, at so many bytes a millisecond and with this time for a round trip. The greatest age of the latest echo, and the
        /// percentage of the way that was used.
        fn pass(&mut self, seconds: u64, rate: u64, trip_ms: u64) -> (u64, u64) {
            let (crossed, mut age_ms) = (self.crossed, 0);
            for _ in 0..seconds * 1000 {
                self.now_ms += 1;
                let now_ms = self.now_ms;
                self.crossed = self.written.min(self.crossed + rate);
                while let Some((sent_ms, _)) = self.beats.pop_front_if(|(_, behind)| *behind <= self.crossed) {
                    self.echoes.push_back((now_ms + trip_ms, sent_ms));
                }
                while let Some((_, sent_ms)) = self.echoes.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
                    self.heard_ms = sent_ms;
                }
                if now_ms.is_multiple_of(BEAT_MS) {
                    self.echo_ms = self.heard_ms;
                    self.window.note_echo(self.echo_ms, now_ms);
                    self.window.note_beat(now_ms);
                    self.beats.push_back((now_ms, self.written));
                }
                if now_ms > 1000 {
                    let waiting = self.burst.map_or(u64::MAX, |it| it * (now_ms / 10_000 + 1) - self.written);
                    let bytes = (320 * 1024 - (self.written - self.crossed)).min(self.window.room() as u64);
                    let bytes = bytes.min(waiting);
                    self.window.note_written(usize::try_from(bytes).unwrap());
                    self.written += bytes;
                }
                age_ms = age_ms.max(now_ms - self.echo_ms);
            }
            (age_ms, (self.crossed - crossed) * 100 / (seconds * 1000 * rate))
        }
    }

    /// The same for a connection without beats, whose other end acknowledges with each tick what has come.
    struct Trunk {
        way: Way,
        acknowledged: u64,
    }

    impl Trunk {
        fn new(burst: Option<u64>) -> Self {
            Self { way: Way { window: Window::without_beats(), burst, ..Way::default() }, acknowledged: 0 }
        }

        /// As [`Way::pass`], with the longest wait of a beat of another connection.
        fn pass(&mut self, seconds: u64, rate: u64, trip_ms: u64) -> (u64, u64) {
            let Self { way, acknowledged } = self;
            let (crossed, mut told, mut wait_ms) = (way.crossed, way.crossed, 0);
            for _ in 0..seconds * 1000 {
                way.now_ms += 1;
                way.crossed = way.written.min(way.crossed + rate);
                if way.now_ms % BEAT_MS == 30 && std::mem::replace(&mut told, way.crossed) < told {
                    way.echoes.push_back((way.now_ms + trip_ms, told));
                }
                while let Some((_, bytes)) = way.echoes.pop_front_if(|(at_ms, _)| *at_ms <= way.now_ms) {
                    *acknowledged = bytes;
                    way.window.note_acknowledgement(usize::try_from(way.written - bytes).unwrap(), way.now_ms);
                }
                let waiting = way.burst.map_or(u64::MAX, |it| it * (way.now_ms / 10_000 + 1) - way.written);
                let bytes = (320 * 1024 - (way.written - way.crossed)).min(way.window.room() as u64).min(waiting);
                way.window.note_written(usize::try_from(bytes).unwrap());
                way.written += bytes;
                if way.now_ms.is_multiple_of(BEAT_MS) && way.window.is_awaiting() {
                    way.window.note_tick(usize::try_from(way.written - *acknowledged).unwrap(), way.now_ms);
                }
                wait_ms = wait_ms.max((way.written - way.crossed) / rate);
            }
            (wait_ms, (way.crossed - crossed) * 100 / (seconds * 1000 * rate))
        }
    }

    #[test]
    fn a_way_is_short_while_some_echoes_are_quick() {
        let mut way = Way { burst: Some(1000), ..Way::default() };
        assert_eq!(way.window.short_for_ms(0), 0);
        let is_short = |(seconds, trip_ms)| {
            way.pass(seconds, 125, trip_ms);
            way.window.short_for_ms(way.now_ms) > 0
        };
        assert_eq!([(10, 200), (1, 90), (5, 400), (5, 400), (1, 0)].map(is_short), [false, true, true, false, true]);
        let limited = Window { bytes: 80_000, ..Window::without_beats() };
        assert_eq!([0, 1, STAYS_SHORT_MS].map(|ms| limited.room_while_short(ms)), [usize::MAX, 10_000, 80_000]);
    }

    #[test]
    fn what_is_acknowledged_holds_up_beats_only_at_first() {
        for (rate, trip_ms) in [(32, 0), (64, 0), (125, 0), (125, 200), (250, 0), (250, 200)] {
            for burst in [None, Some(300_000)] {
                let mut trunk = Trunk::new(burst);
                assert!(trunk.pass(25, rate, trip_ms).0 > 1000, "{rate}: it is no slow way");
                let (wait_ms, percent) = trunk.pass(60, rate, trip_ms);
                let is_used = percent > 55 || burst.is_some();
                assert!(
                    wait_ms + trip_ms < 700 && is_used,
                    "{rate}, {trip_ms} ms, {burst:?}: {wait_ms} ms, {percent} %"
                );
            }
        }
    }

    #[test]
    fn it_has_no_limit_on_a_fast_way_and_gets_its_speed_back() {
        for (trip_ms, seconds) in [(0, 3), (200, 15), (300, 30)] {
            let mut trunk = Trunk::new(None);
            trunk.pass(10, 100_000, trip_ms);
            assert_eq!(trunk.way.window.bytes, u64::MAX);
            trunk.pass(40, 32, trip_ms);
            assert!(trunk.way.window.bytes < 2 * BYTES_MIN, "{:?}", trunk.way.window.bytes);
            trunk.pass(seconds, 100_000, trip_ms);
            assert!(trunk.pass(3, 100_000, trip_ms).1 > 90, "{trip_ms} ms");
        }
    }

    #[test]
    fn beats_on_a_slow_way_are_late_only_at_first_and_the_way_is_used() {
        // From 256 kbit/s to 2 Mbit/s.
        for (rate, trip_ms) in [(32, 0), (64, 0), (125, 0), (125, 200), (250, 0), (250, 200)] {
            let mut way = Way::default();
            assert!(way.pass(25, rate, trip_ms).0 > 1000, "{rate}: it is no slow way");
            let (age_ms, percent) = way.pass(60, rate, trip_ms);
            assert!(way.window.is_draining(way.window.lowered_ms.unwrap()) && !way.window.is_draining(way.now_ms));
            assert!(age_ms < 900 && percent > 90, "{rate}, {trip_ms} ms: {age_ms} ms, {percent} %");
        }
    }

    #[test]
    fn the_beat_behind_a_burst_is_quick_and_shows_no_room() {
        for burst in [200_000, 300_000, 1_000_000] {
            let mut way = Way { burst: Some(burst), ..Way::default() };
            assert!(way.pass(9, 125, 0).0 > 1000, "{burst}: it is no slow way");
            let (age_ms, _) = way.pass(60, 125, 0);
            assert!(age_ms < 900, "{burst}: {age_ms} ms");
        }
    }

    #[test]
    fn a_fast_way_has_no_limit_and_is_fast_again_soon_after_it_was_slow() {
        let mut way = Way::default();
        way.pass(10, 100_000, 200);
        assert_eq!(way.window.bytes, u64::MAX);
        way.pass(20, 32, 0);
        assert!(way.window.bytes < 2 * BYTES_MIN, "{:?}", way.window.bytes);
        way.pass(3, 100_000, 0);
        assert_eq!(way.pass(3, 100_000, 0).1, 100);
    }

    #[test]
    fn a_way_that_has_become_longer_gets_its_speed_back() {
        for trip_ms in [200, 300, 400] {
            let mut way = Way::default();
            way.pass(20, 32, 0);
            way.pass(30, 100_000, trip_ms);
            assert!(way.pass(3, 100_000, trip_ms).1 > 90, "{trip_ms} ms");
        }
    }

    #[test]
    fn an_echo_that_is_late_after_a_silence_or_behind_few_bytes_brings_about_no_limit() {
        for (bytes, is_heard, has_limit) in [(100_000, false, false), (1000, true, false), (100_000, true, true)] {
            let mut window = Window::default();
            window.note_echo(0, 1000);
            window.note_written(bytes);
            window.note_beat(1000);
            (11..30).filter(|_| is_heard).for_each(|beat| window.note_echo(0, beat * BEAT_MS));
            window.note_echo(1000, 3000);
            assert_eq!(window.bytes < u64::MAX, has_limit, "{bytes}, {is_heard}");
        }
    }

    #[test]
    fn what_has_waited_for_very_long_makes_room_with_its_echo() {
        let mut window = Window { bytes: BYTES_MIN, ..Window::default() };
        window.note_written(window.room());
        (1..=2 * MARKS_MAX as u64).for_each(|sent_ms| window.note_beat(sent_ms));
        assert_eq!((window.marks.len(), window.room()), (MARKS_MAX, 0));
        assert!(window.renewed().room() as u64 == BYTES_MIN);
        window.note_echo(2 * MARKS_MAX as u64, 1000);
        assert!(window.room() as u64 >= BYTES_MIN);
    }
}
