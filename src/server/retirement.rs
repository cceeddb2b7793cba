//! The end of a broker whose node was deposed. It may have done much that is never committed, so nothing of it is used again: should the
//! node lead once more, another broker begins with what the log has. That is allowed only when nobody has this one any more, who could
//! still submit something in its name.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::allocator;
use crate::log::LogError;
use crate::management::Management;

use super::{Shared, releasing};

/// Between two looks at whether its threads have come to the end of the step that they are in.
const LOOK: Duration = Duration::from_millis(2);
/// For longer than the ten seconds after which an idle thread ends, and leaves what it had to the others.
const RELEASES: usize = 15;
const RELEASE_PAUSE: Duration = Duration::from_secs(1);

/// See the module's documentation.
pub(super) struct Retirement {
    shared: Arc<Shared>,
    /// None if it had not come so far.
    management: Option<Arc<Management>>,
    writer: JoinHandle<()>,
    failure: mpsc::Receiver<LogError>,
}

impl Retirement {
    /// Of a broker with the task that writes its log, and the failures of that and of its threads.
    pub(super) fn of(
        shared: Arc<Shared>,
        management: Option<Arc<Management>>,
        writer: JoinHandle<()>,
        failure: mpsc::Receiver<LogError>,
    ) -> Self {
        Self { shared, management, writer, failure }
    }

    /// Has it say nothing more, and tells all its tasks and threads to end.
    pub(super) fn begin(&self) {
        self.shared.end();
        self.writer.abort();
    }

    /// Returns when somebody else may write the log.
    ///
    /// # Errors
    ///
    /// Nobody may: its last write has failed.
    pub(super) async fn hand_over_log(&mut self) -> Result<(), LogError> {
        // Ended or aborted, it does not run.
        let _ = (&mut self.writer).await;
        self.failure.try_recv().map_or(Ok(()), Err)
    }

    /// Waits until nobody has the broker, and has it dropped.
    ///
    /// # Errors
    ///
    /// What has made one of its threads fail.
    pub(super) async fn end(self) -> Result<(), LogError> {
        let Self { shared, management, mut failure, .. } = self;
        let alone = async {
            if let Some(management) = management {
                // It has an entry for each queue.
                let management = sole(management).await;
                let _ = spawn_blocking(move || drop(management)).await;
            }
            let broker = sole(shared).await.broker;
            sole(broker).await
        };
        let broker = tokio::select! {
            Some(error) = failure.recv() => return Err(error),
            broker = alone => broker,
        };
        spawn_blocking(move || {
            drop(broker);
            allocator::release();
        });
        failure.try_recv().map_or(Ok(()), Err)
    }
}

/// Has the memory of a broker that has ended go back to the system: also that of the threads for `http`, and of the thread that calls this. Only
/// the thread that has allocated something can do so, and none can be picked, so they are asked again and again.
pub(super) async fn release_memory(http: &Handle) {
    for _ in 0..RELEASES {
        tokio::time::sleep(RELEASE_PAUSE).await;
        allocator::release();
        [&Handle::current(), http].into_iter().for_each(releasing::release);
    }
}

/// Waits until nobody else has it.
async fn sole<T>(mut shared: Arc<T>) -> Box<T> {
    loop {
        shared = match Arc::try_unwrap(shared) {
            Ok(own) => return Box::new(own),
            Err(shared) => shared,
        };
        tokio::time::sleep(LOOK).await;
    }
}
