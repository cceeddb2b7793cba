//! One task a shard: runs turns that nobody else runs, and those that time asks for.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;

use crate::broker::Broker;

use super::{Clock, Shared};

/// How long connections may take to hand over what they have read.
const LAST_INPUT: Duration = Duration::from_millis(5);
/// How long relayed clients wait for what is under way, at most: a deep queue may be expiring.
const WINDING_DOWN: Duration = Duration::from_millis(500);
/// How long the dead letters that are on their way then may take to arrive: each line has sent no more than one turn routes.
const LAST_LETTERS: Duration = Duration::from_secs(2);

/// Starts them; a turn is never cut short when one is aborted.
pub(super) fn start(shared: &Arc<Shared>) -> Vec<AbortHandle> {
    (0..shared.broker.shard_count()).filter_map(|shard| shared.tasks.spawn(run(Arc::clone(shared), shard))).collect()
}

async fn run(shared: Arc<Shared>, shard: u16) {
    loop {
        match shared.broker.shard_alarm(shard) {
            None => shared.broker.shard_needed(shard).await,
            Some(alarm) => {
                tokio::select! {
                    () = shared.broker.shard_needed(shard) => {}
                    () = tokio::time::sleep_until(shared.clock.instant(alarm)) => {}
                }
            }
        }
        shared.broker.drive(shard, shared.clock.now());
        tokio::task::yield_now().await;
    }
}

/// Begins nothing new, and gives what is under way a moment to end and to be committed: answers and deliveries wait for that.
pub(super) async fn wind_down(broker: &Broker, clock: Clock) {
    broker.wind_down(clock.now());
    tokio::time::sleep(LAST_INPUT).await;
    let ended = async {
        finish(broker, clock).await;
        broker.wait_until_durable().await;
    };
    let _ = tokio::time::timeout(WINDING_DOWN, ended).await;
}

/// Runs turns until no shard has anything to do, and no dead letter or moved message is on its way.
pub(super) async fn finish(broker: &Broker, clock: Clock) {
    while broker.finish_turns(clock.now()) || broker.has_letters_under_way() || broker.is_moving() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// For a broker that has no more time for its dead letters: those arrive that are on their way, and the messages of all others stay in their queues.
pub(super) async fn halt_letters(broker: &Broker, clock: Clock) {
    if !broker.has_letters_under_way() {
        return;
    }
    broker.halt_letters();
    let arrived = async {
        while broker.has_records_with_letters() {
            broker.finish_turns(clock.now());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    if tokio::time::timeout(LAST_LETTERS, arrived).await.is_ok() {
        tracing::warn!("not all dead letters were routed in time: the messages of the others stay in their queues");
    } else {
        tracing::warn!(
            "not all dead letters were routed in time: their messages stay in their queues, some although they have a letter"
        );
    }
}
