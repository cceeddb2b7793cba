//! What a node does while another one leads.

use std::sync::Arc;
use std::time::Duration;

use crate::config::Config;
use crate::log::CommitError;
use crate::model::claim::Claims;
use crate::raft::ALL;

use super::super::ports::Ports;
use super::super::{ServerError, announce, notify};
use super::doors::Doors;
use super::upkeep::Upkeep;
use super::{BEAT, Cluster, RETRY, data, failed, number_of};

/// The longest wait of a node that follows for something to write.
const REST: Duration = Duration::from_secs(1);

impl Cluster {
    /// Writes what the node that leads sends, and passes clients on to it, until this node is to lead.
    pub(in crate::server) async fn follow(self: &Arc<Self>, config: &Config) -> Result<(Claims, Ports), ServerError> {
        let doors = Doors::open(self)?;
        let ready = self.observer.sockets.ready();
        announce(&ready);
        notify::Supervisor::from_environment().ready(&ready);
        let (mut told, mut is_full) = (None, false);
        // What is damaged is removed soon, and would only be found again.
        let upkeep = if self.is_damaged && self.log.is_broken(ALL) {
            Ok(Upkeep::default())
        } else {
            Upkeep::start(self.log.clone())
        };
        let mut upkeep = upkeep.map_err(ServerError::Thread)?;
        while !self.is_to_lead() && !upkeep.has_failed() {
            // One that was only unfinished may have got the rest since, and count.
            if self.is_damaged && !data::is_whole(&self.log) && self.detector.lock().has_leader() {
                drop(upkeep);
                self.begin_with_nothing()?;
                return std::future::pending().await;
            }
            self.journal.wait(if self.is_damaged { BEAT } else { REST }).await;
            // That is no wait while frames keep coming, and whoever runs this looks at signals as well.
            tokio::task::yield_now().await;
            match self.journal.follow() {
                Ok(_) if std::mem::take(&mut is_full) => tracing::info!("what other nodes send is written again"),
                Ok(_) => {}
                Err(CommitError::Failed(error)) => return Err(failed(config, error)),
                Err(CommitError::Full) => tokio::time::sleep(Duration::from_millis(1)).await,
                Err(CommitError::NoSpace { path, error }) => {
                    if !std::mem::replace(&mut is_full, true) {
                        tracing::error!(path, %error, "no space for what other nodes send");
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
            if self.log.wants_maintenance() {
                upkeep.wake();
            }
            let leader = self.standing().borrow().1;
            if leader != told {
                told = leader;
                if leader.is_some() {
                    data::cancel_force_boot(&self.data_dir);
                }
                if let Some(leader) = leader.filter(|leader| leader.0 != number_of(&self.own.0)) {
                    tracing::info!(leader = self.name_of(leader), "another node leads");
                }
            }
        }
        upkeep.end().map_err(|error| failed(config, error))?;
        let ports = doors.hand_over().await;
        tracing::info!("this node leads");
        Ok((self.gather_claims().await, ports))
    }
}
