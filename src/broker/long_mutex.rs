//! A mutex that is held for long now and then, as that of the definitions is when thousands change at once. A runtime has few threads: if as
//! many clients waited for it on them, nobody else would be served.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{FairMutex, FairMutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

/// After so long another thread takes over the other tasks of one that waits.
const PATIENCE: Duration = Duration::from_millis(10);

/// See the module's documentation.
#[derive(Default)]
pub struct LongMutex<T> {
    /// Fair: an import takes it again at once, for one change after the other.
    mutex: FairMutex<T>,
    /// Somebody has lost patience with who holds it: the next ones need not find that out again.
    is_held_long: AtomicBool,
}

impl<T> LongMutex<T> {
    pub(super) fn new(value: T) -> Self {
        Self { mutex: FairMutex::new(value), is_held_long: AtomicBool::new(false) }
    }

    /// Waits for it as long as that takes.
    pub fn lock(&self) -> FairMutexGuard<'_, T> {
        let patience = if self.is_held_long.load(Ordering::Relaxed) { PATIENCE / 20 } else { PATIENCE };
        let guard = self.mutex.try_lock_for(patience).unwrap_or_else(|| {
            self.is_held_long.store(true, Ordering::Relaxed);
            aside(|| self.mutex.lock())
        });
        self.is_held_long.store(false, Ordering::Relaxed);
        guard
    }
}

/// Does what takes long, while another thread takes over the other tasks of this one.
pub(super) fn aside<T>(work: impl FnOnce() -> T) -> T {
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    #[test]
    fn tasks_that_wait_for_it_hold_up_no_others() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (mutex, (tell, begun)) = (Arc::new(LongMutex::new(())), mpsc::channel());
        let _held = mutex.lock();
        for _ in 0..4 {
            let (mutex, tell) = (Arc::clone(&mutex), tell.clone());
            runtime.spawn(async move {
                tell.send(()).unwrap();
                drop(mutex.lock());
            });
            begun.recv_timeout(Duration::from_secs(30)).unwrap();
        }
    }

    #[test]
    fn who_takes_it_again_at_once_lets_those_who_wait_go_first() {
        const TURNS_MAX: u32 = 200;
        for _ in 0..10 {
            let (is_served, mut turns) = (LongMutex::new(false), 0);
            std::thread::scope(|scope| {
                let mut held = is_served.lock();
                scope.spawn(|| *is_served.lock() = true);
                while !*held && turns < TURNS_MAX {
                    std::thread::sleep(PATIENCE);
                    drop(held);
                    (held, turns) = (is_served.lock(), turns + 1);
                }
            });
            assert!(turns < TURNS_MAX);
        }
    }
}
