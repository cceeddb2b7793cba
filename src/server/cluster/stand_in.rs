//! The broker that serves the clients of this node while it reaches no majority, as far as that can be done: see [`Broker::stand_in`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use crate::broker::Broker;

use super::super::alarms::Cause;
use super::super::pipe::Pipe;
use super::super::stream::Stream;
use super::super::{ServerError, Shared, alarms, connection, failed_log, log_threads, settings, shards};
use super::clients::Outage;
use super::hello::Guest;
use super::insistence::Insistence;
use super::{BEAT, Cluster, data};

/// Before another one is tried, if the log could not be read.
const PAUSE: Duration = Duration::from_secs(30);

/// See the module's documentation.
#[derive(Default)]
pub(super) struct StandIn {
    shared: Mutex<Option<Arc<Shared>>>,
    /// Since that began.
    pub(super) insistence: Mutex<Insistence>,
}

impl StandIn {
    /// The link of a client to it, if it is there.
    pub(super) fn admit(&self, guest: &Guest) -> Option<Stream> {
        let shared = self.shared.lock().clone()?;
        let (near, far) = Pipe::pair();
        let guest = (guest.clone(), None, |_| None);
        shared.tasks.spawn(Box::pin(connection::converse(Arc::clone(&shared), guest, Stream::Pipe(far), None)))?;
        Some(Stream::Pipe(near))
    }
}

impl Cluster {
    /// Has one whenever it is wanted.
    pub(super) async fn keep_stand_in(self: Arc<Self>) {
        let mut view = self.view();
        loop {
            // Its sender lives as long as the cluster.
            let _ = view.wait_for(|view| view.leader.is_none()).await;
            if !self.is_minority.load(Ordering::Relaxed) || !self.may_stand_in() {
                tokio::time::sleep(BEAT).await;
            } else if let Err(error) = self.stand_in().await {
                tracing::error!(%error, "this node serves no clients for {} s, unless one leads", PAUSE.as_secs());
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Whether clients are not even to wait here: by the operator's word they are better off with another node, or no leader will ever serve them.
    pub(super) fn keeps_clients_out(&self) -> bool {
        self.is_minority.load(Ordering::Relaxed) && !self.observer.loaded.lock().config.cluster.read_in_minority
            || self.is_turned_out()
    }

    /// Not with data that lack something, nor with those that other nodes refuse: that does not pass by itself.
    fn may_stand_in(&self) -> bool {
        self.leader().is_none()
            && self.observer.loaded.lock().config.cluster.read_in_minority
            && !self.is_damaged()
            && data::is_whole(&self.log)
            && self.refusals.lock().is_empty()
            && self.diverged.lock().is_empty()
    }

    /// Serves clients as long as it may.
    async fn stand_in(self: &Arc<Self>) -> Result<(), ServerError> {
        let cluster = Arc::clone(self);
        let opened = spawn_blocking(move || cluster.open_stand_in()).await.expect("a panic ends the process");
        let shared = opened?.ok_or_else(|| ServerError::Cluster("this node has not got all definitions".to_owned()))?;
        let outcome = self.serve_with(&shared).await;
        self.stand_in.shared.lock().take();
        shared.end();
        outcome
    }

    fn open_stand_in(&self) -> Result<Option<Arc<Shared>>, ServerError> {
        let (observer, config) = (&self.observer, self.observer.loaded().config);
        let mut settings = settings::broker(&config).map_err(ServerError::Random)?;
        // What streams keep for their readers is bounded for each shard.
        (settings.connections, settings.shards) = (self.connection_numbers(), 1);
        let broker = Broker::stand_in(settings, &self.log, self.clock.now());
        let broker = broker.map_err(|error| ServerError::Open { path: self.data_dir.clone(), error })?;
        // What it says is committed, whoever leads.
        let lease = Arc::new(AtomicU64::new(u64::MAX));
        let own = (self.clock, &observer.scrubber, &observer.authentication);
        Ok(broker.map(|broker| Shared::new(broker, &config, own, Some((observer, &lease)))))
    }

    async fn serve_with(&self, shared: &Arc<Shared>) -> Result<(), ServerError> {
        if !self.may_stand_in() {
            return Ok(());
        }
        let (failed, mut failure) = mpsc::channel(1);
        log_threads::start_readers(shared, &failed).map_err(ServerError::Thread)?;
        shards::start(shared);
        *self.stand_in.insistence.lock() = Insistence::default();
        *self.stand_in.shared.lock() = Some(Arc::clone(shared));
        tracing::warn!(
            "this node reaches no majority: clients may log in and read its streams, and are closed if they want more"
        );
        self.clients.outage.send_replace(Outage::StandIn);
        let mut view = self.view();
        while self.may_stand_in() {
            // It is a look at the memory as well: readers that do not read hold large messages.
            alarms::set_memory_limit(shared, settings::watermark(&self.observer.loaded().config));
            if shared.alarms.holds(Cause::ReadsStalled) {
                // All readers would wait behind the one that does, and only other nodes can mend that.
                return Err(ServerError::Cluster("a stream cannot be read from this disk".to_owned()));
            }
            tokio::select! {
                Some(error) = failure.recv() => return Err(failed_log(&self.observer.loaded().config, error)),
                _ = view.changed() => {}
                () = tokio::time::sleep(BEAT) => {}
            }
        }
        Ok(())
    }
}
