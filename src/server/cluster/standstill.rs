//! A node leads, most voters answer it, and still nothing is committed: they are behind, or their disks are slow, or its own is. Clients just wait
//! then, so the node says for how long that has been, and for whom.

use std::sync::atomic::Ordering;

use super::{BEAT, Cluster};
use crate::broker::Progress;
use crate::management::{ClusterNode, Part};

/// Beats from which on the log tells of it.
const TOLD_BEATS: u64 = 50;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Standstill {
    /// See [`Progress::records`].
    records: u64,
    /// For which more than those have waited. Counted, not timed: a process that stood still has not waited.
    beats: u64,
    /// Those of them in which its own disk was at work.
    own_beats: u64,
}

impl Standstill {
    /// With the progress of its broker, if this node has one. For how many beats it had stood still before.
    fn look(&mut self, progress: Option<Progress>, is_writing: bool) -> u64 {
        let stands = progress.is_some_and(|now| (now.awaits_others || is_writing) && now.records == self.records);
        self.records = progress.map_or(0, |now| now.records);
        self.own_beats = if stands { self.own_beats + u64::from(is_writing) } else { 0 };
        let beats = if stands { self.beats + 1 } else { 0 };
        std::mem::replace(&mut self.beats, beats)
    }
}

impl Cluster {
    /// To be called with each beat.
    pub(super) fn look_for_standstill(&self, standstill: &mut Standstill) {
        let progress = self.house().map(|house| house.shared.broker.log_progress());
        let before = standstill.look(progress, self.log.commit_under_way().is_some() || self.journal.is_stuck());
        self.waits.commit_wait_ms.store(milliseconds(standstill.beats), Ordering::Relaxed);
        if standstill.beats == TOLD_BEATS {
            let seconds = milliseconds(TOLD_BEATS) / 1000;
            if 2 * standstill.own_beats > TOLD_BEATS {
                tracing::warn!("nothing is confirmed: this node has been waiting for its own disk for {seconds} s");
            } else {
                let wants = wants(&self.nodes());
                tracing::warn!("nothing is confirmed: most voters lack what this node wrote {seconds} s ago{wants}");
            }
        } else if standstill.beats == 0 && before >= TOLD_BEATS && progress.is_some() {
            tracing::info!(after_seconds = milliseconds(before) / 1000, "messages are confirmed again");
        }
    }

    /// Milliseconds for which nothing has been committed although something waits for that; 0 unless this node leads.
    pub(in crate::server) fn commit_wait_ms(&self) -> u64 {
        self.waits.commit_wait_ms.load(Ordering::Relaxed)
    }
}

pub(super) fn milliseconds(beats: u64) -> u64 {
    beats * u64::from(BEAT.subsec_millis())
}

/// What is known of the other voters that do not have everything.
fn wants(nodes: &[ClusterNode]) -> String {
    let want = |node: &ClusterNode| match node.report.as_ref().and_then(|report| report.disk_trouble()) {
        _ if !node.is_running => Some(format!("; {} is away", node.name)),
        Some(trouble) => Some(format!("; {} is {trouble}", node.name)),
        None => (node.behind > 0).then(|| format!("; {} lacks {} entries", node.name, node.behind)),
    };
    nodes.iter().filter(|node| node.part == Part::Votes).filter_map(want).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_is_idle_or_busy_does_not_stand_still() {
        let mut standstill = Standstill::default();
        let mut after = |progress: fn(u64) -> Option<Progress>| {
            (1..=10).for_each(|beat| _ = standstill.look(progress(beat), false));
            standstill.beats
        };
        assert_eq!(after(|_| Some(Progress { records: 3, awaits_others: false })), 0);
        assert_eq!(after(|records| Some(Progress { records, awaits_others: true })), 0);
        assert_eq!(after(|_| Some(Progress { records: 11, awaits_others: true })), 9);
        assert_eq!(after(|_| None), 0);
    }
}
