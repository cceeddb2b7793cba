//! A disk that neither fails nor answers, where a node leads. Whoever would hand the lead over waits for it, too: so the node ceases to say that it is
//! there, and the others go on as they do without one that is frozen. One that follows has a disk alarm meanwhile, so that nobody counts on it.
//! Of a disk that answers, but takes seconds, the node tells the others: see [`super::relief`].

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::Cluster;
use super::standstill::milliseconds;
use crate::raft::{Members, Standing};

/// Beats for which one commit, or a step of maintenance that holds it up, may wait for the disk. Counted, not timed: a process that stood still has not waited.
const BEATS_MAX: u64 = 150;
/// Beats from which on such a wait is a long one.
const LONG_BEATS: u64 = 10;
/// Beats from which on it speaks against a disk as a better one. A change of the leader takes many syncs, and has to be worth them.
const SLUGGISH_BEATS: u64 = 5;
/// Beats for which that is remembered.
const LATELY_BEATS: u64 = 300;
/// Beats that one of them counts for, at most: a disk that has stood still once or twice may be as good as any.
const COUNTED_BEATS: u64 = 40;
/// Milliseconds of long waits in that time from which on a disk is slow.
pub(super) const SLOW_MS: u64 = 10_000;
/// Up to so many it is slow no more; with the sluggish ones counted too, it is quick.
pub(super) const QUICK_MS: u64 = 2_000;

/// What the last beat has found, for other tasks.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// It follows, and its disk does not answer.
    pub(super) has_stalled: AtomicBool,
    /// See [`crate::management::NodeReport::slow_ms`].
    pub(super) slow_ms: AtomicU64,
    /// See [`crate::management::NodeReport::sluggish_ms`].
    pub(super) sluggish_ms: AtomicU64,
    /// See [`Cluster::commit_wait_ms`].
    pub(super) commit_wait_ms: AtomicU64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Stall {
    awaited: Option<u64>,
    /// For which that one was seen before.
    beats: u64,
    /// This node led when it last looked.
    leads: bool,
    /// Counts all beats.
    now: u64,
    /// When waits that were sluggish at least have ended lately, and their beats.
    long: VecDeque<(u64, u64)>,
    /// The log has said so.
    is_slow: bool,
}

impl Cluster {
    /// To be called with each beat.
    pub(super) fn look_for_stall(&self, stall: &mut Stall, members: &Members) {
        stall.leads = matches!(self.standing(), Standing::Leads(_));
        // The writer may wait for a flush, and a broker that begins for whatever maintenance is at.
        let awaits_step = self.journal.is_stuck() || stall.leads && self.house().is_none();
        let awaited = self.log.step_under_way().filter(|_| awaits_step).or_else(|| self.log.commit_under_way());
        stall.look(awaited.filter(|_| !stall.leads || members.voters().count() > 1));
        self.waits.has_stalled.store(stall.is_stalled() && !stall.leads, Ordering::Relaxed);
        self.waits.slow_ms.store(stall.slow_ms(), Ordering::Relaxed);
        self.waits.sluggish_ms.store(stall.waited_ms(SLUGGISH_BEATS), Ordering::Relaxed);
    }
}

impl Stall {
    /// With the number of what is waited for, if others could do without this node.
    fn look(&mut self, awaited: Option<u64>) {
        let was_stalled = self.is_stalled();
        self.now += 1;
        if awaited != self.awaited && self.beats >= SLUGGISH_BEATS {
            self.long.push_back((self.now, self.beats.min(COUNTED_BEATS)));
        }
        self.long.retain(|(ended, _)| self.now - ended < LATELY_BEATS);
        self.beats = if awaited.is_some() && awaited == self.awaited { self.beats + 1 } else { 0 };
        self.awaited = awaited;
        match (was_stalled, self.is_stalled()) {
            (false, true) => tracing::error!("the disk does not answer: other nodes are to go on without this one"),
            (true, false) => tracing::info!("the disk answers again"),
            (false, false) | (true, true) => {}
        }
        if !self.is_slow && self.slow_ms() >= SLOW_MS {
            tracing::warn!("the disk is slow: its syncs take seconds");
            self.is_slow = true;
        } else if self.is_slow && self.slow_ms() <= QUICK_MS {
            tracing::info!("no sync has taken long lately");
            self.is_slow = false;
        }
    }

    fn slow_ms(&self) -> u64 {
        self.waited_ms(LONG_BEATS)
    }

    /// Lately, in waits of so many beats at least.
    fn waited_ms(&self, beats_min: u64) -> u64 {
        let all = self.long.iter().map(|(_, beats)| *beats).chain([self.beats.min(COUNTED_BEATS)]);
        milliseconds(all.filter(|beats| *beats >= beats_min).sum())
    }

    pub(super) fn is_silent(&self) -> bool {
        self.leads && self.is_stalled()
    }

    fn is_stalled(&self) -> bool {
        self.beats >= BEATS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_idle_or_busy_has_not_stalled() {
        let mut stall = Stall::default();
        let mut after = |awaited: fn(u64) -> Option<u64>| {
            (0..=BEATS_MAX).for_each(|beat| stall.look(awaited(beat)));
            stall.is_stalled()
        };
        assert_eq!([after(|_| None), after(Some), after(|_| Some(1)), after(|_| None)], [false, false, true, false]);
    }

    #[test]
    fn a_disk_that_is_nearly_slow_is_not_quick() {
        let is_quick = |beats_of_sync: u64| {
            let mut stall = Stall::default();
            (0..LATELY_BEATS).for_each(|beat| stall.look(Some(beat / beats_of_sync)));
            assert_eq!(stall.slow_ms(), 0);
            stall.waited_ms(SLUGGISH_BEATS) <= QUICK_MS
        };
        assert_eq!([1, 5, 6, 9].map(is_quick), [true, true, false, false]);
    }

    #[test]
    fn a_disk_is_slow_while_many_of_its_syncs_take_seconds() {
        let mut stall = Stall::default();
        let mut after = |beats: u64, awaited: fn(u64) -> Option<u64>| {
            (0..beats).for_each(|beat| stall.look(awaited(beat)));
            stall.slow_ms()
        };
        assert_eq!(after(1000, |beat| Some(beat / 9)), 0);
        assert_eq!(after(280, |beat| Some(beat / 140)), 8000);
        assert_eq!(after(1, |_| None), 8000);
        assert_eq!(after(LATELY_BEATS, |_| None), 0);
        assert_eq!(after(61, |beat| Some(beat / 30)), 5800);
        assert!(after(10_000, |beat| Some(beat / 140)) >= SLOW_MS);
        assert!(after(10_000, |beat| Some(beat / 30)) >= SLOW_MS && stall.long.len() == 10);
    }
}
