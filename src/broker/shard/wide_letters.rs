//! Dead letters that each add to the backlogs of a thousand queues or more. They wait while memory is short, as a publisher of them would: what
//! the log knows of so many queues cannot leave memory, so a few thousand such letters take gigabytes.
//!
//! Those that wait take memory themselves, and may be all that the alarm is about. So it is asked anew of each where it goes: when those queues
//! are emptied or gone it goes on, whatever the memory says.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crate::model::entity::Queue;
use crate::model::ids::QueueId;
use crate::model::statistics::QueueNumber;

use super::super::topology::VhostTopology;

/// With fewer queues, each has enough entries in a file of the log for their places to cost next to nothing.
const WIDE: usize = 1000;
/// Ready messages from which on a queue has a backlog. Consumers that keep up leave fewer.
const BACKLOG: u64 = 16;
/// Lines of a shard that are tried again after each look at the memory: that takes a route for each.
const RETRIED_MAX: usize = 4;

/// What all shards share of that.
#[derive(Debug, Default)]
pub(in crate::broker) struct WideLetters {
    /// Bytes that are in use above the watermark.
    excess: AtomicU64,
    /// How often that was said.
    looks: AtomicU64,
    /// Lines that are blocked.
    lines: AtomicUsize,
    /// Unless it is 0: from so many queues on a letter is wide, whatever they have.
    #[cfg(test)]
    few: AtomicUsize,
}

impl WideLetters {
    /// Notes a look at the memory. Whether any shard waits for one.
    pub(in crate::broker) fn note_excess(&self, bytes: u64) -> bool {
        self.excess.store(bytes, Relaxed);
        self.looks.fetch_add(1, Relaxed);
        self.lines.load(Relaxed) > 0
    }

    /// Has letters for so few queues wait.
    #[cfg(test)]
    pub(in crate::broker) fn begin_at(&self, queues: usize) {
        self.few.store(queues, Relaxed);
    }

    /// [`WIDE`] and [`BACKLOG`].
    fn limits(&self) -> (usize, u64) {
        #[cfg(test)]
        if let few @ 1.. = self.few.load(Relaxed) {
            return (few, 0);
        }
        (WIDE, BACKLOG)
    }

    /// Whether a message for these queues has to wait, if those that do so are counted with so many bytes. Allocators take about twice that.
    pub(in crate::broker) fn blocks(
        &self,
        queues: impl ExactSizeIterator<Item = QueueId>,
        vhost: &VhostTopology,
        waiting: u64,
    ) -> bool {
        let (wide, backlog) = self.limits();
        if queues.len() < wide || self.excess.load(Relaxed) <= 2 * waiting {
            return false;
        }
        // Reading takes nothing from a stream.
        let has_backlog = |queue: &Queue| {
            queue.options.stream.is_none() && queue.statistics.numbers.get(QueueNumber::Ready) >= backlog
        };
        let there = queues.filter_map(|id| vhost.queues.get(vhost.names.get(&id)?));
        there.filter(|queue| has_backlog(queue)).nth(wide - 1).is_some()
    }
}

/// The lines of a shard that are blocked, by their queues.
#[derive(Default)]
pub(super) struct BlockedLines {
    /// The first is tried next.
    queues: VecDeque<QueueId>,
    /// The look after which some were tried last.
    look: u64,
    /// Lines of which the log has told.
    told: BTreeSet<QueueId>,
}

impl BlockedLines {
    pub(super) fn block(&mut self, all: &WideLetters, queue: QueueId) {
        if self.queues.is_empty() {
            self.look = all.looks.load(Relaxed);
        }
        self.queues.push_back(queue);
        all.lines.fetch_add(1, Relaxed);
    }

    /// Logs that a line waits for memory, unless that is known.
    pub(super) fn tell(&mut self, queue: &Queue) {
        if self.told.insert(queue.id) {
            tracing::warn!(
                vhost = queue.vhost.as_str(),
                queue = queue.name.as_str(),
                "dead letters of this queue wait while memory is short, as they go to {WIDE} queues or more that have a \
                 backlog: consume, purge or delete those"
            );
        }
    }

    /// Whether [`Self::release`] has any.
    pub(super) fn are_due(&self, all: &WideLetters, winds_down: bool) -> bool {
        !self.queues.is_empty() && (winds_down || self.look != all.looks.load(Relaxed))
    }

    /// Those that are to be tried again.
    pub(super) fn release(&mut self, all: &WideLetters, winds_down: bool) -> impl Iterator<Item = QueueId> {
        let most = if winds_down || all.excess.load(Relaxed) == 0 { usize::MAX } else { RETRIED_MAX };
        let count = self.queues.len().min(most);
        self.look = all.looks.load(Relaxed);
        all.lines.fetch_sub(count, Relaxed);
        self.queues.drain(..count)
    }

    /// A line has ended.
    pub(super) fn forget(&mut self, queue: QueueId) {
        self.told.remove(&queue);
    }
}
