//! A disk that neither fails nor answers, where a node leads. Whoever would hand the lead over waits for it, too: so the node ceases to say that it is
//! there, and the others go on as they do without one that is frozen.

/// Beats for which one commit may wait for the disk. Counted, not timed: a process that stood still has not waited.
const BEATS_MAX: u64 = 150;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Stall {
    commit: Option<u64>,
    /// For which that one was seen before.
    beats: u64,
}

impl Stall {
    /// To be called with each beat, with the commit that is under way if another node could lead.
    pub(super) fn look(&mut self, commit: Option<u64>) {
        let was_stalled = self.is_stalled();
        self.beats = if commit.is_some() && commit == self.commit { self.beats + 1 } else { 0 };
        self.commit = commit;
        match (was_stalled, self.is_stalled()) {
            (false, true) => tracing::error!("the disk does not answer: other nodes are to go on without this one"),
            (true, false) => tracing::info!("this node speaks with the others again"),
            (false, false) | (true, true) => {}
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.beats >= BEATS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_idle_or_busy_has_not_stalled() {
        let mut stall = Stall::default();
        let mut after = |commit: fn(u64) -> Option<u64>| {
            (0..=BEATS_MAX).for_each(|beat| stall.look(commit(beat)));
            stall.is_stalled()
        };
        assert_eq!([after(|_| None), after(Some), after(|_| Some(1)), after(|_| None)], [false, false, true, false]);
    }
}
