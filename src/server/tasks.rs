//! Tasks that end together: those of one broker, which a node of a cluster outlives.

use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinSet};

/// See the module's documentation.
pub(super) struct Tasks(Mutex<Option<JoinSet<()>>>);

impl Default for Tasks {
    fn default() -> Self {
        Self(Mutex::new(Some(JoinSet::new())))
    }
}

impl Tasks {
    /// Starts one in the runtime that is entered, unless all have ended.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        let mut tasks = self.0.lock();
        let tasks = tasks.as_mut()?;
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn(task))
    }

    /// Ends each where it waits next. No more begin.
    pub(super) fn end(&self) {
        let tasks = self.0.lock().take();
        drop(tasks);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn nothing_is_left_of_tasks_that_began_before_the_end_or_after_it() {
        let tasks = Tasks::default();
        let spawn = || {
            let (held, dropped) = oneshot::channel::<()>();
            tasks.spawn(async move {
                let _held = held;
                std::future::pending().await
            });
            dropped
        };
        let before = spawn();
        tasks.end();
        assert!(spawn().await.is_err() && before.await.is_err());
    }
}
