//! What a node does while another one leads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::log::{CommitError, LogError, SyncMode};
use crate::model::claim::Claims;
use crate::model::ids::Timestamp;
use crate::raft::ALL;

use super::super::{ServerError, failed_log, settings, signals, wal_writer};
use super::custody::Custody;
use super::space::{Clog, Remedy};
use super::timekeeping::{DOUBTING, Doubt};
use super::upkeep::Upkeep;
use super::{BEAT, Cluster, RETRY, data, forcing, number_of};

/// The longest wait of a node that follows for something to write.
const REST: Duration = Duration::from_secs(1);
/// How long nodes have to say what their clients have.
const CLAIMING: Duration = Duration::from_secs(2);

/// The wait of a node that is elected for what clients have, and for the times of other voters. It goes on writing meanwhile: others have to hear that it leads, and it that it
/// does not any more.
#[derive(Default)]
struct Claiming {
    /// The term, and when the wait ends.
    wait: Option<(u64, Instant)>,
    doubt: Doubt,
    /// That wait was in vain, and the log has been told.
    has_given_up: bool,
}

impl Claiming {
    fn is_over(&mut self, cluster: &Cluster) -> bool {
        let (is_to_lead, term) = (cluster.is_to_lead() && !signals::is_to_stop(), cluster.view().borrow().term);
        self.wait.take_if(|(of, _)| !is_to_lead || *of != term);
        if !is_to_lead {
            self.doubt.pause();
            return false;
        }
        let (_, until) = *self.wait.get_or_insert_with(|| {
            tracing::info!("this node leads");
            (term, Instant::now() + CLAIMING)
        });
        let is_late = Instant::now() >= until;
        let trusts_time = match cluster.doubters_of_time() {
            _ if cluster.is_outvoted_in_time() => false,
            None => true,
            // That a witness has begun anew, and not spoken yet, is no answer.
            Some(nodes) if nodes.is_empty() && !self.doubt.has_begun() => is_late,
            Some(nodes) => self.has_waited_beside(&nodes, cluster.clock.now()),
        };
        trusts_time && (is_late || cluster.missing_claims().is_none())
    }

    fn has_waited_beside(&mut self, behind: &[String], now: Timestamp) -> bool {
        let behind = behind.join(", ");
        if !self.doubt.has_begun() {
            tracing::warn!(
                behind,
                seconds = DOUBTING.as_secs(),
                "the time of this node is far ahead of another's, and if it is wrong messages expire early: it waits before it lets \
                 clients in; set the clock that is wrong, or start another voter"
            );
        }
        let has_waited = self.doubt.is_over(now);
        if has_waited && !std::mem::replace(&mut self.has_given_up, true) {
            tracing::error!(
                behind,
                "nobody has said whose time is right: this node goes on with its own, and messages expire by that"
            );
        }
        has_waited
    }
}

impl Cluster {
    /// Writes what the node that leads sends, until this node is to lead and has heard what clients have.
    pub(in crate::server) async fn follow(self: &Arc<Self>, config: &Config) -> Result<Claims, ServerError> {
        let (mut told, mut synced, options) = (None, Instant::now(), settings::log(config));
        let interval = match options.sync {
            SyncMode::Interval(interval) => Some(interval),
            SyncMode::Always | SyncMode::Os => None,
        };
        // What is damaged is removed soon, and would only be found again.
        let upkeep = if self.is_damaged() && self.log.is_broken(ALL) {
            Ok(Upkeep::default())
        } else {
            let cluster = Arc::clone(self);
            Upkeep::start(self.log.clone(), move || cluster.look_at_disk())
        };
        let mut upkeep = upkeep.map_err(ServerError::Thread)?;
        let (mut clog, mut custody, mut claiming) = (Clog::new(self), Custody::default(), Claiming::default());
        while !claiming.is_over(self) && !upkeep.has_failed() {
            let needs_repair = custody.has_ended(self);
            if let Some(remedy) = if needs_repair { Some(Remedy::Refill) } else { clog.remedy(self) } {
                drop(upkeep);
                if remedy == Remedy::Refill {
                    self.begin_with_nothing()?;
                }
                if needs_repair {
                    self.observer.scrubber.note_repair();
                }
                self.begins_anew.send_replace(true);
                return std::future::pending().await;
            }
            let rest = if self.is_damaged() || claiming.wait.is_some() { BEAT } else { REST };
            tokio::select! {
                () = self.journal.wait(rest.min(interval.unwrap_or(REST))) => {}
                () = self.hearing.claimed.notified(), if claiming.wait.is_some() => {}
            }
            // That is no wait while frames keep coming, and whoever runs this looks at signals as well.
            tokio::task::yield_now().await;
            self.write(&upkeep).await.map_err(|error| failed_log(config, error))?;
            if interval.is_some_and(|interval| synced.elapsed() >= interval) {
                self.journal.sync().map_err(|error| failed_log(config, error))?;
                synced = Instant::now();
            }
            if self.log.wants_maintenance() {
                upkeep.wake();
            }
            let leader = self.leader();
            if leader != told {
                told = leader;
                if leader.is_some() {
                    data::cancel_force_boot(&self.data_dir, forcing::MOST);
                }
                if let Some(leader) = leader.filter(|leader| leader.0 != number_of(&self.own.0)) {
                    tracing::info!(leader = self.name_of(leader), "another node leads");
                }
            }
        }
        self.is_unwritable.store(false, Ordering::Relaxed);
        upkeep.end().map_err(|error| failed_log(config, error))?;
        Ok(self.gather_claims())
    }

    /// Writes what has come, or waits a moment for room.
    async fn write(&self, upkeep: &Upkeep) -> Result<(), LogError> {
        let was_short = self.is_unwritable.load(Ordering::Relaxed);
        let is_short = match wal_writer::timed(&self.log, || self.journal.follow()) {
            Ok(_) => false,
            Err(CommitError::Failed(error)) => return Err(error),
            // Mostly a flush is under way.
            Err(CommitError::Full) => {
                tokio::time::sleep(Duration::from_millis(1)).await;
                was_short || upkeep.is_short()
            }
            Err(CommitError::NoSpace { path, error }) => {
                if !was_short {
                    tracing::error!(path, %error, "{}", wal_writer::shortage(&error));
                }
                tokio::time::sleep(RETRY).await;
                true
            }
        };
        self.is_unwritable.store(is_short, Ordering::Relaxed);
        match (was_short, is_short) {
            (false, true) => tracing::error!(
                "no room for what other nodes send: this node waits for space, or until they have so much less than it has that it \
                 can make room"
            ),
            (true, false) => tracing::info!("what other nodes send is written again"),
            (false, false) | (true, true) => {}
        }
        Ok(())
    }
}
