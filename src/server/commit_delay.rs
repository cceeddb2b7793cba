//! Fewer commits on a machine that is throttled.
//!
//! The log is written as soon as there is something, and so as often as the disk can. A quota of operations or of processor time, as
//! containers and virtual disks have, is then used up early in each period, and everything stands still for the rest. Half as many
//! commits carry the same messages without that.
//!
//! Nothing tells a process of every such quota, and a publisher that waits for each confirm would only get slower. So a delay is tried
//! when stalls keep coming, and kept for a while if they end and as much is written as before.

use std::time::{Duration, Instant};

use crate::broker::Progress;

/// A wait for a commit that is so long is a stall.
const STALL: Duration = Duration::from_millis(5);
/// So many have to follow the first within [`LOOK`],
const STALLS_MIN: u32 = 3;
/// and have so many commits each: otherwise the disk is just slow.
const COMMITS_MIN: u32 = 12;
/// Records in a commit, on average, beyond which it is not their number that costs.
const RECORDS_MAX: f64 = 64.0;
/// The shortest time from which anything is concluded: more than two periods of the usual quotas.
const TRIAL: Duration = Duration::from_millis(250);
/// The share of the records that has to be written in a trial.
const RATE_MIN: f64 = 0.9;
/// Between two looks at whether the load is still that of the trial, within this factor.
const LOOK: Duration = Duration::from_secs(1);
const RATE_FACTOR: f64 = 1.5;
/// The pause after a trial that has failed. It doubles with each trial while the stalls go on.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(64);
/// At least so long after one that has slowed publishers.
const PAUSE_AFTER_HARM: Duration = Duration::from_secs(16);
/// How long a delay that helps is kept: only its end shows whether it is still needed.
const KEPT: Duration = Duration::from_secs(60);
/// After so long without a reason for a trial the pause is the shortest again.
const CALM: Duration = Duration::from_secs(5);

/// What is known when the log has been written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    /// All that this node has made.
    pub(super) commits: u64,
    pub(super) progress: Progress,
}

/// The time since a sample.
#[derive(Clone, Copy, Debug)]
struct Window {
    from: Sample,
    stalls: u32,
    stalled: Duration,
}

/// What has happened in a window, a second.
#[derive(Clone, Copy, Debug)]
struct Rates {
    commits: f64,
    records: f64,
    stalls: f64,
    stalled: f64,
}

#[derive(Clone, Copy, Debug)]
struct Delay {
    /// Between two commits, on average.
    interval: Duration,
    /// Of the next one.
    due: Instant,
    /// Without it.
    before: Rates,
    /// None while it is on trial.
    kept_until: Option<Instant>,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct CommitDelay {
    interval_max: Duration,
    last: Sample,
    /// Since when something is on its way to being committed, and nothing has been.
    waiting: Option<Instant>,
    /// Without a delay it begins and ends with a stall, and so has whole periods.
    window: Option<Window>,
    delay: Option<Delay>,
    pause: Duration,
    paused_until: Instant,
}

impl CommitDelay {
    pub(super) fn new(interval_max: Duration, first: Sample) -> Self {
        let (pause, paused_until) = (Duration::ZERO, first.at);
        Self { interval_max, last: first, waiting: None, window: None, delay: None, pause, paused_until }
    }

    /// The next commit is not to begin before.
    pub(super) fn due(&self) -> Option<Instant> {
        self.delay.map(|delay| delay.due)
    }

    /// The time between commits, while that is known to help.
    pub(super) fn kept(&self) -> Option<Duration> {
        self.delay.filter(|delay| delay.kept_until.is_some()).map(|delay| delay.interval)
    }

    /// To be called each time that the log has been written, with when that began.
    pub(super) fn note(&mut self, begun: Instant, now: Sample) {
        let last = std::mem::replace(&mut self.last, now);
        let (since, has_moved) = (self.waiting.unwrap_or(begun), now.progress.records != last.progress.records);
        self.waiting = now.progress.awaits_others.then_some(if has_moved { now.at } else { since });
        let is_stall = has_moved && now.at - since >= STALL;
        if let Some(window) = self.window.as_mut().filter(|_| is_stall) {
            window.stalls += 1;
            window.stalled += now.at - since;
        }
        if let Some(mut delay) = self.delay {
            if now.commits != last.commits {
                // Timers are late by up to a millisecond or two: the next commit makes up for that.
                delay.due = begun.max(delay.due + delay.interval).min(begun + delay.interval);
            }
            self.delay = self.review(delay, now);
        } else if is_stall && now.at >= self.paused_until {
            self.delay = self.consider(now);
        }
    }

    /// The delay that is to be tried after a stall.
    fn consider(&mut self, now: Sample) -> Option<Delay> {
        self.window.take_if(|window| now.at - window.from.at > LOOK);
        let window = self.window.get_or_insert_with(|| Window::new(now));
        if window.stalls < STALLS_MIN || now.at - window.from.at < TRIAL {
            return None;
        }
        let before = window.close(now);
        let is_throttled =
            before.commits >= before.stalls * f64::from(COMMITS_MIN) && before.records <= before.commits * RECORDS_MAX;
        let interval = is_throttled.then(|| Duration::from_secs_f64(2.0 / before.commits))?;
        // It is to cost a message less than half a stall at worst, and on average less than twice what stalls do.
        let worth = before.stalled / before.stalls * (2.0 * before.stalled).min(0.5);
        if interval > self.interval_max || interval.as_secs_f64() > worth {
            return None;
        }
        let was_calm = now.at - self.paused_until > CALM;
        self.pause = if was_calm { PAUSE_MIN } else { (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX) };
        Some(Delay { interval, due: now.at, before, kept_until: None })
    }

    /// The delay, if it is to go on.
    fn review(&mut self, delay: Delay, now: Sample) -> Option<Delay> {
        let window = self.window.as_mut().expect("a delay begins with a window");
        if now.at - window.from.at < delay.kept_until.map_or(TRIAL, |_| LOOK) {
            return Some(delay);
        }
        let rates = window.close(now);
        let share = rates.records / delay.before.records;
        self.paused_until = match delay.kept_until {
            None if share < RATE_MIN => {
                self.pause = self.pause.max(PAUSE_AFTER_HARM);
                now.at + self.pause
            }
            None if rates.stalled <= delay.before.stalled / 2.0 => {
                self.pause = Duration::ZERO;
                return Some(Delay { kept_until: Some(now.at + KEPT), ..delay });
            }
            None => now.at + self.pause,
            Some(until) if now.at < until && (1.0 / RATE_FACTOR..RATE_FACTOR).contains(&share) => return Some(delay),
            Some(_) => now.at,
        };
        self.window = None;
        None
    }
}

impl Window {
    fn new(from: Sample) -> Self {
        Self { from, stalls: 0, stalled: Duration::ZERO }
    }

    /// Begins the next one.
    fn close(&mut self, now: Sample) -> Rates {
        let Self { from, stalls, stalled } = std::mem::replace(self, Self::new(now));
        let seconds = (now.at - from.at).as_secs_f64();
        Rates {
            commits: (now.commits - from.commits) as f64 / seconds,
            records: (now.progress.records - from.progress.records) as f64 / seconds,
            stalls: f64::from(stalls) / seconds,
            stalled: stalled.as_secs_f64() / seconds,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Times are microseconds.
    const SECOND: u64 = 1_000_000;
    const PERIOD: u64 = 100_000;
    const SYNC: u64 = 200;
    const LIMIT: Duration = Duration::from_millis(10);

    #[derive(Clone, Copy, Debug)]
    enum Disk {
        /// Each commit takes so long.
        Steady(u64),
        /// So many commits in a period.
        Quota(u64),
        /// It does nothing for so long in each period, whatever it is given.
        Shared(u64),
    }

    #[derive(Clone, Copy, Debug)]
    enum Load {
        /// A message after each such time.
        Every(u64),
        /// The next one when the last is confirmed.
        OneByOne,
    }

    struct Machine {
        delay: CommitDelay,
        start: Instant,
        now: u64,
    }

    impl Machine {
        fn new(interval_max: Duration) -> Self {
            let start = Instant::now();
            let first = Sample { at: start, commits: 0, progress: Progress { records: 0, awaits_others: false } };
            Self { delay: CommitDelay::new(interval_max, first), start, now: 0 }
        }

        /// How long each message has waited, in order of that.
        fn run(&mut self, disk: Disk, load: Load, seconds: u64) -> Vec<u64> {
            let (end, mut next, mut waits, mut used) = (self.now + seconds * SECOND, self.now, Vec::new(), (0, 0));
            while self.now < end {
                let due = self.delay.due().map_or(0, |due| (due - self.start).as_micros() as u64);
                let ready = self.now.max(next);
                let begun = if due > ready { due.next_multiple_of(1000) } else { ready };
                let period = begun / PERIOD;
                used = (period, if used.0 == period { used.1 + 1 } else { 1 });
                self.now = match disk {
                    Disk::Steady(time) => begun + time,
                    Disk::Quota(most) if used.1 > most => (period + 1) * PERIOD + SYNC,
                    Disk::Quota(_) => begun + SYNC,
                    Disk::Shared(time) => begun.max(period * PERIOD + time) + SYNC,
                };
                let mut sample = self.delay.last;
                while next <= begun {
                    waits.push(self.now - next);
                    sample.progress.records += 1;
                    next = if let Load::Every(time) = load { next + time } else { self.now };
                }
                let at = |time| self.start + Duration::from_micros(time);
                self.delay.note(at(begun), Sample { at: at(self.now), commits: sample.commits + 1, ..sample });
            }
            waits.sort_unstable();
            waits
        }
    }

    /// Without delays and with them, after the first minutes.
    fn compare(disk: Disk, load: Load) -> [Vec<u64>; 2] {
        [Duration::ZERO, LIMIT].map(|limit| {
            let mut machine = Machine::new(limit);
            machine.run(disk, load, 70);
            machine.run(disk, load, 130)
        })
    }

    fn percentile(waits: &[u64], percent: usize) -> u64 {
        waits[waits.len() * percent / 100]
    }

    #[test]
    fn a_quota_is_not_used_up() {
        for quota in [30, 100, 250] {
            let [without, with] = compare(Disk::Quota(quota), Load::Every(333)).map(|waits| percentile(&waits, 99));
            assert!(with * 5 < without, "{quota}: {with} and {without}");
        }
    }

    #[test]
    fn who_waits_for_each_confirm_loses_less_than_a_percent() {
        for disk in [Disk::Quota(100), Disk::Shared(20_000)] {
            let [without, with] = compare(disk, Load::OneByOne).map(|waits| waits.len());
            assert!(with * 100 > without * 99, "{disk:?}: {with} and {without}");
        }
    }

    #[test]
    fn a_delay_that_does_not_end_the_stalls_is_given_up() {
        let [without, with] = compare(Disk::Shared(20_000), Load::Every(333)).map(|waits| percentile(&waits, 50));
        assert_eq!(with, without);
    }

    #[test]
    fn none_is_tried_on_a_steady_disk_nor_for_large_commits() {
        for (disk, time) in [(Disk::Steady(SYNC), 333), (Disk::Steady(8000), 333), (Disk::Quota(100), 10)] {
            let mut machine = Machine::new(LIMIT);
            machine.run(disk, Load::Every(time), 3);
            assert_eq!((machine.delay.pause, machine.delay.due()), (Duration::ZERO, None), "{disk:?}");
        }
    }

    #[test]
    fn it_ends_with_the_quota_and_with_the_load() {
        for (disk, load, seconds) in [(Disk::Steady(SYNC), Load::Every(333), 61), (Disk::Quota(100), Load::OneByOne, 2)]
        {
            let mut machine = Machine::new(LIMIT);
            machine.run(Disk::Quota(100), Load::Every(333), 1);
            assert!(machine.delay.kept().is_some());
            machine.run(disk, load, seconds);
            assert_eq!(machine.delay.kept(), None, "{disk:?}");
        }
    }
}
