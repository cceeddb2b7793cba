//! The files of definitions from the time in which this node was the only voter. Nobody keeps them up to date while others vote, and after
//! damage they would bring back users and queues that were deleted long ago.

use std::sync::Arc;
use std::time::Duration;

use crate::broker::definitions;
use crate::log::Copies;

use super::{Cluster, data};

const LOOK: Duration = Duration::from_secs(1);
const LOOKS_BETWEEN: u32 = 600;

impl Cluster {
    /// Removes them whenever other voters have come to have all, whoever leads: none votes before the log has what the files have.
    pub(super) async fn remove_snapshots(self: Arc<Self>) {
        let mut looks = 0_u32;
        loop {
            self.clock.next_multiple(LOOK).await;
            let are_spare = self.copies(&self.members()) == Copies::There && data::is_whole(&self.log);
            looks = if are_spare { looks.wrapping_add(1) } else { 0 };
            // Not at the first look, and again later: the broker may be writing one.
            if looks % LOOKS_BETWEEN == 2 {
                let disk = Arc::clone(&self.disk);
                if let Ok(Err(error)) = self.others.spawn_blocking(move || definitions::remove(&*disk)).await {
                    tracing::warn!("{error}; it is out of date, and of no use while other nodes vote");
                }
            }
        }
    }
}
