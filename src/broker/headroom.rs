//! How much more the disks can take. Acknowledgements are written behind what was let in, so nothing is let in for which there is no space:
//! they could never make any. An alarm alone does not see to that, since each connection has some on its way when it hears of one.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use tokio::sync::Notify;

/// All in bytes of publish credit. Without a look at the disks there is no bound.
#[derive(Debug)]
pub struct Headroom {
    /// Ever spent, with what is promised.
    spent: AtomicU64,
    /// Ever returned: it is written, or needs no disk.
    returned: AtomicU64,
    /// What the disks could take at the last look.
    space: AtomicU64,
    /// What `spent` may come to by that.
    ceiling: AtomicU64,
    /// Half way there the next look is due.
    mark: AtomicU64,
    /// Sessions that wait for more.
    waiting: AtomicUsize,
    look: Notify,
}

impl Default for Headroom {
    fn default() -> Self {
        let [space, ceiling, mark] = [u64::MAX; 3].map(AtomicU64::new);
        let (spent, returned, waiting, look) = Default::default();
        Self { spent, returned, space, ceiling, mark, waiting, look }
    }
}

impl Headroom {
    /// Looks how many bytes are free. A quarter is left for what files have besides messages.
    pub fn measure(&self, free: impl FnOnce() -> u64) {
        // Before: what is written in between counts twice, rather than not at all.
        let returned = self.returned.load(Relaxed);
        let space = free() / 4 * 3;
        self.space.store(space, Relaxed);
        self.ceiling.store(returned.saturating_add(space), Relaxed);
        self.mark.store(self.spent.load(Relaxed).saturating_add(self.left() / 2), Relaxed);
    }

    /// The disks are to be looked at again.
    pub fn want_look(&self) {
        self.look.notify_one();
    }

    /// Waits for that.
    pub async fn look_wanted(&self) {
        self.look.notified().await;
    }

    /// Whether some publish waits for space.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    pub(super) fn left(&self) -> u64 {
        self.ceiling.load(Relaxed).saturating_sub(self.spent.load(Relaxed))
    }

    /// What would be left if nothing were on its way.
    pub(super) fn space(&self) -> u64 {
        self.space.load(Relaxed)
    }

    pub(super) fn spend(&self, bytes: u64) {
        self.note_spent(self.spent.fetch_add(bytes, Relaxed), bytes);
    }

    fn note_spent(&self, before: u64, bytes: u64) {
        if (before..before + bytes).contains(&self.mark.load(Relaxed)) {
            self.want_look();
        }
    }

    pub(super) fn note_returned(&self, bytes: u64) {
        self.returned.fetch_add(bytes, Relaxed);
    }

    pub(super) fn earmark(self: &Arc<Self>, bytes: u64) -> Earmark {
        self.spend(bytes);
        Earmark(Arc::clone(self), bytes)
    }

    /// Adds bytes to an earmark if they are left, in one step: of two who look at the same moment only one gets the last of them.
    pub(super) fn try_earmark(self: &Arc<Self>, bytes: u64, earmark: &mut Option<Earmark>) -> bool {
        let ceiling = self.ceiling.load(Relaxed);
        let add = |spent: u64| spent.checked_add(bytes).filter(|spent| *spent <= ceiling);
        let Ok(before) = self.spent.try_update(Relaxed, Relaxed, add) else { return false };
        self.note_spent(before, bytes);
        earmark.get_or_insert_with(|| Earmark(Arc::clone(self), 0)).1 += bytes;
        true
    }

    pub(super) fn wait(self: &Arc<Self>) -> Waiter {
        if self.waiting.fetch_add(1, Relaxed) == 0 {
            self.want_look();
        }
        Waiter(Arc::clone(self))
    }
}

/// Bytes that nobody else gets until this is dropped: those of a transaction, which spends its credit little by little.
pub(super) struct Earmark(Arc<Headroom>, u64);

impl Earmark {
    pub(super) fn bytes(&self) -> u64 {
        self.1
    }
}

impl Drop for Earmark {
    fn drop(&mut self) {
        self.0.spent.fetch_sub(self.1, Relaxed);
    }
}

/// A session waits for space until this is dropped.
pub(super) struct Waiter(Arc<Headroom>);

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.0.waiting.fetch_sub(1, Relaxed) == 1 {
            self.0.want_look();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_counts_until_a_look_has_seen_it() {
        let headroom = Arc::new(Headroom::default());
        headroom.spend(100);
        headroom.measure(|| 400);
        assert_eq!(headroom.left(), 200);
        headroom.measure(|| {
            headroom.note_returned(100);
            400
        });
        assert_eq!(headroom.left(), 200);
        headroom.measure(|| 300);
        let earmark = headroom.earmark(200);
        assert_eq!(headroom.left(), 25);
        drop(earmark);
        assert_eq!(headroom.left(), 225);
    }
}
