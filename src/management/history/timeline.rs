//! When the rounds of a tier were taken. All subjects share it: their rows refer to rounds by index.

use std::collections::VecDeque;

/// How many tiers there are; the first is the finest.
pub(super) const TIERS: usize = 4;

/// Milliseconds between two rounds of a tier. The finest has whatever interval the sampler keeps; this is the usual one.
pub(super) const STEP_MS: [u64; TIERS] = [5_000, 60_000, 600_000, 1_800_000];

/// Milliseconds that a tier reaches back: an age of 10 minutes, 1 hour, 8 hours and 1 day, and one step.
pub(super) const SPAN_MS: [u64; TIERS] = [605_000, 3_660_000, 30_600_000, 88_200_000];

/// How far apart the rounds of a tier are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spacing {
    step_ms: u64,
    /// With more between two rounds there is a gap: nothing was sampled for a while.
    pub(super) stale_ms: u64,
}

impl Spacing {
    /// Of a tier, where the sampler keeps this interval.
    pub(super) fn of(tier: usize, interval_ms: u64) -> Self {
        let step_ms = STEP_MS[tier].max(interval_ms);
        Self { step_ms, stale_ms: step_ms * if tier == 0 { 3 } else { 2 } }
    }
}

/// One round of a tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    /// In milliseconds of the history's own clock, which never goes back.
    pub(super) at_ms: u64,
    /// The last round of the next finer tier that it stands for; 0 in the finest.
    pub(super) source: u32,
}

/// Rounds with consecutive indexes, from 1.
#[derive(Debug)]
pub(super) struct Timeline {
    first: u32,
    moments: VecDeque<Moment>,
}

impl Timeline {
    pub(super) fn new() -> Self {
        Self { first: 1, moments: VecDeque::new() }
    }

    /// Continues from the disk: the first round pushed will have the index `first`.
    pub(super) fn starting_at(first: u32) -> Self {
        Self { first, moments: VecDeque::new() }
    }

    /// The index of the oldest round kept; what happened up to it has no earlier value to differ from.
    pub(super) fn first(&self) -> u32 {
        self.first
    }

    /// The index of the newest round; one less than `first` when there is none.
    pub(super) fn last(&self) -> u32 {
        self.first + self.moments.len() as u32 - 1
    }

    pub(super) fn last_moment(&self) -> Option<Moment> {
        self.moments.back().copied()
    }

    pub(super) fn get(&self, index: u32) -> Option<Moment> {
        self.moments.get(index.checked_sub(self.first)? as usize).copied()
    }

    pub(super) fn push(&mut self, moment: Moment) -> u32 {
        self.moments.push_back(moment);
        self.last()
    }

    /// The newest round at or before a moment.
    pub(super) fn at_or_before(&self, at_ms: u64) -> Option<u32> {
        let after = self.moments.partition_point(|moment| moment.at_ms <= at_ms);
        (after > 0).then(|| self.first + after as u32 - 1)
    }

    /// Whether a round has the values of a later moment. Before a gap that is so for one step: of a counter it would be said
    /// that nothing has happened, and then all of it at once.
    pub(super) fn lasts_until(&self, round: u32, until_ms: u64, spacing: Spacing) -> bool {
        let Some(Moment { at_ms, .. }) = self.get(round) else { return false };
        let has_gap = self.get(round + 1).is_some_and(|next| next.at_ms - at_ms > spacing.stale_ms);
        if has_gap { until_ms - at_ms < spacing.step_ms } else { until_ms - at_ms <= spacing.stale_ms }
    }

    /// Drops rounds before a moment, except the last of them: it has the value of that moment.
    pub(super) fn trim(&mut self, before_ms: u64) {
        while self.moments.get(1).is_some_and(|second| second.at_ms <= before_ms) {
            self.moments.pop_front();
            self.first += 1;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.moments.capacity() * size_of::<Moment>()
    }
}
