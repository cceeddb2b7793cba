//! A disk that neither fails nor answers, where a node leads. Whoever would hand the lead over waits for it, too: so the node ceases to say that it is
//! there, and the others go on as they do without one that is frozen. One that follows has a disk alarm meanwhile, so that nobody counts on it.

use std::sync::atomic::Ordering;

use super::Cluster;
use crate::raft::{Members, Standing};

/// Beats for which one commit, or a step of maintenance that holds it up, may wait for the disk. Counted, not timed: a process that stood still has not waited.
const BEATS_MAX: u64 = 150;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Stall {
    awaited: Option<u64>,
    /// For which that one was seen before.
    beats: u64,
    /// This node led when it last looked.
    leads: bool,
}

impl Cluster {
    /// To be called with each beat.
    pub(super) fn look_for_stall(&self, stall: &mut Stall, members: &Members) {
        stall.leads = matches!(self.standing(), Standing::Leads(_));
        // The writer may wait for a flush, and a broker that begins for whatever maintenance is at.
        let awaits_step = self.journal.is_stuck() || stall.leads && self.house().is_none();
        let awaited = self.log.step_under_way().filter(|_| awaits_step).or_else(|| self.log.commit_under_way());
        stall.look(awaited.filter(|_| !stall.leads || members.voters().count() > 1));
        self.has_stalled.store(stall.is_stalled() && !stall.leads, Ordering::Relaxed);
    }
}

impl Stall {
    /// With the number of what is waited for, if others could do without this node.
    fn look(&mut self, awaited: Option<u64>) {
        let was_stalled = self.is_stalled();
        self.beats = if awaited.is_some() && awaited == self.awaited { self.beats + 1 } else { 0 };
        self.awaited = awaited;
        match (was_stalled, self.is_stalled()) {
            (false, true) => tracing::error!("the disk does not answer: other nodes are to go on without this one"),
            (true, false) => tracing::info!("the disk answers again"),
            (false, false) | (true, true) => {}
        }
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
}
