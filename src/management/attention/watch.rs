//! How numbers changed since they were looked at before. Times are milliseconds since the epoch.

/// A counter that should not grow, or hardly ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Growth {
    value: u64,
    /// Its value before it began to grow.
    base: u64,
    since_ms: u64,
    grown_ms: u64,
}

impl Growth {
    /// Since when it grows, and by how much; none once it has not for `quiet_ms`.
    pub(super) fn see(&mut self, value: u64, now_ms: u64, quiet_ms: u64) -> Option<(u64, u64)> {
        if value > self.value {
            // Looks may be as far apart as the silence is long.
            if !self.is_on(now_ms, 2 * quiet_ms) {
                (self.since_ms, self.base) = (now_ms, self.value);
            }
            self.grown_ms = now_ms;
        } else if !self.is_on(now_ms, quiet_ms) {
            self.grown_ms = 0;
        }
        self.value = value;
        let by = value.saturating_sub(self.base);
        (self.is_on(now_ms, quiet_ms) && by > 0).then_some((self.since_ms, by))
    }

    fn is_on(&self, now_ms: u64, quiet_ms: u64) -> bool {
        self.grown_ms != 0 && now_ms.saturating_sub(self.grown_ms) < quiet_ms
    }
}

/// A condition that matters once it has held for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    /// 0 while it does not hold.
    since_ms: u64,
}

impl Held {
    /// Since when it holds, if it has for `least_ms`.
    pub(super) fn see(&mut self, holds: bool, now_ms: u64, least_ms: u64) -> Option<u64> {
        match (holds, self.since_ms) {
            (false, _) => self.since_ms = 0,
            (true, 0) => self.since_ms = now_ms,
            (true, _) => {}
        }
        (holds && now_ms.saturating_sub(self.since_ms) >= least_ms).then_some(self.since_ms)
    }
}

/// A level that rises: never a tenth below its peak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rise {
    from: u64,
    peak: u64,
    since_ms: u64,
    peaked_ms: u64,
}

/// Messages by which a level has to rise.
const RISE_MIN: u64 = 100;
/// A level that has not risen for so long rises no more.
const RISE_PAUSE_MS: u64 = 60_000;

impl Rise {
    /// Since when it rises, and from where, if it has for `least_ms`.
    pub(super) fn see(&mut self, level: u64, now_ms: u64, least_ms: u64) -> Option<(u64, u64)> {
        // Looks may be as far apart as the pause is long.
        let pause_ms = if level > self.peak { 2 * RISE_PAUSE_MS } else { RISE_PAUSE_MS };
        let is_paused = now_ms.saturating_sub(self.peaked_ms) > pause_ms;
        if self.since_ms == 0 || level < self.peak - self.peak / 10 || is_paused {
            *self = Self { from: level, peak: level, since_ms: now_ms, peaked_ms: now_ms };
        } else if level > self.peak {
            (self.peak, self.peaked_ms) = (level, now_ms);
        }
        let is_long = now_ms.saturating_sub(self.since_ms) >= least_ms;
        (is_long && self.peak.saturating_sub(self.from) >= RISE_MIN).then_some((self.since_ms, self.from))
    }
}

/// What counters came to in the last whole minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Minute<const N: usize> {
    begun_ms: u64,
    base: [u64; N],
    last: [u64; N],
}

impl<const N: usize> Default for Minute<N> {
    fn default() -> Self {
        Self { begun_ms: 0, base: [0; N], last: [0; N] }
    }
}

const MINUTE_MS: u64 = 60_000;

impl<const N: usize> Minute<N> {
    pub(super) fn see(&mut self, values: [u64; N], now_ms: u64) -> [u64; N] {
        let elapsed = now_ms.saturating_sub(self.begun_ms);
        if self.begun_ms == 0 {
            (self.begun_ms, self.base) = (now_ms, values);
        } else if elapsed >= MINUTE_MS {
            // Looks may be further apart than a minute.
            let of_a_minute = |at: usize| {
                let grown = u128::from(values[at].saturating_sub(self.base[at]));
                u64::try_from(grown * u128::from(MINUTE_MS) / u128::from(elapsed)).unwrap_or(u64::MAX)
            };
            *self = Self { begun_ms: now_ms, base: values, last: std::array::from_fn(of_a_minute) };
        }
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_over_after_a_silence() {
        let mut growth = Growth::default();
        assert_eq!(growth.see(0, 1_000, 60_000), None);
        assert_eq!(growth.see(5, 2_000, 60_000), Some((2_000, 5)));
        assert_eq!(growth.see(5, 30_000, 60_000), Some((2_000, 5)));
        assert_eq!(growth.see(9, 40_000, 60_000), Some((2_000, 9)));
        assert_eq!(growth.see(9, 100_000, 60_000), None);
        assert_eq!(growth.see(10, 101_000, 60_000), Some((101_000, 1)));
        // A queue of the same name that begins anew.
        assert_eq!(growth.see(0, 102_000, 60_000), None);
    }

    #[test]
    fn a_condition_matters_when_it_has_held_for_long_enough() {
        let mut held = Held::default();
        assert_eq!(held.see(true, 1_000, 5_000), None);
        assert_eq!(held.see(true, 6_000, 5_000), Some(1_000));
        assert_eq!(held.see(false, 7_000, 5_000), None);
        assert_eq!(held.see(true, 8_000, 5_000), None);
        assert_eq!(held.see(true, 9_000, 0), Some(8_000));
    }

    #[test]
    fn a_level_rises_until_it_falls_or_rests() {
        let mut rise = Rise::default();
        let five = 300_000;
        assert!((0..=5).all(|minute| rise.see(minute * 100, 1 + minute * 50_000, five).is_none()));
        assert_eq!(rise.see(600, 1 + five, five), Some((1, 0)));
        // A little less is nothing new; a tenth less is.
        assert_eq!(rise.see(560, 2 + five, five), Some((1, 0)));
        assert_eq!(rise.see(500, 3 + five, five), None);
        let mut resting = Rise::default();
        assert!((0..20).all(|minute| resting.see(5_000, 1 + minute * 60_000, five).is_none()));
    }

    #[test]
    fn what_goes_on_is_seen_by_looks_that_are_a_minute_apart() {
        let (mut growth, mut rise) = (Growth::default(), Rise::default());
        let look =
            |step: u64| (growth.see(step * 100, step * 60_010, 60_000), rise.see(step * 100, step * 60_010, 300_000));
        assert_eq!((1..=7).map(look).collect::<Vec<_>>()[6], (Some((60_010, 700)), Some((60_010, 100))));
    }

    #[test]
    fn a_minute_is_scaled_when_looks_are_rare() {
        let mut minute = Minute::default();
        assert_eq!(minute.see([100, 7], 1_000), [0, 0]);
        assert_eq!(minute.see([160, 7], 31_000), [0, 0]);
        assert_eq!(minute.see([220, 8], 61_000), [120, 1]);
        assert_eq!(minute.see([420, 8], 181_000), [100, 0]);
    }
}
