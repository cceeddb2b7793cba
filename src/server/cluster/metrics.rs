//! The metrics of this node while it follows, and the names of the cluster that they go by. Dashboards and alerts pick a cluster's nodes by
//! those: they stay when no node leads.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::timeout;

use crate::management::prometheus::{Own, of_follower};
use crate::management::{ClientFacts, LinkFacts};

use super::super::http::{self, Caller};
use super::super::patience::Impatient;
use super::{Cluster, data};

/// How long a scraper may take to send its request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// After its start a node mostly hears the names from one that leads. Reading them takes as long as the definitions are.
const HEARING: Duration = Duration::from_millis(500);
/// How long a scraper waits for either.
const NAMING: Duration = Duration::from_secs(2);

impl Cluster {
    pub(in crate::server) fn client_facts(&self) -> ClientFacts {
        ClientFacts::of(&self.clients.churn)
    }

    pub(in crate::server) fn link_facts(&self) -> Vec<LinkFacts> {
        let answering: Vec<u16> = self.detector.lock().answering(self.now_ms()).collect();
        self.links.facts(&answering)
    }

    /// The node that leads has said what the cluster is called, and what it is called for good.
    pub(super) fn note_names(&self, names: Option<&(String, String)>) {
        if names.is_some() && self.names.borrow().as_ref() != names {
            self.names.send_replace(names.cloned());
        }
    }

    /// Reads them from the log, unless they are heard soon.
    pub(super) async fn recall_names(self: Arc<Self>) {
        tokio::time::sleep(HEARING).await;
        if self.lacks_names()
            && let Ok(management) = self.api.management(&self).await
        {
            self.names.send_modify(|names| _ = names.get_or_insert_with(|| management.cluster_names()));
        }
    }

    fn lacks_names(&self) -> bool {
        self.names.borrow().is_none() && data::is_whole(&self.log)
    }

    /// Answers a scraper, until this node leads and has other metrics.
    pub(super) async fn serve_metrics(&self, Caller { socket, place, .. }: Caller) {
        let mut house = self.house.subscribe();
        let service = service_fn(|request: hyper::Request<hyper::body::Incoming>| async move {
            if self.lacks_names() {
                let _ = timeout(NAMING, self.names.subscribe().wait_for(Option::is_some)).await;
            }
            let config = self.observer.loaded().config;
            // Not within the next statement, which would keep them borrowed while the report may note others.
            let names = self.names.borrow().clone();
            let own = Own {
                node_name: config.node_name(),
                cluster_names: names.unwrap_or_else(|| (config.cluster_name(), config.node_name())),
                version: config.compatibility.version,
                facts: self.own_report().facts,
                service: self.observer.service(),
                nodes: self.nodes(),
                now_ms: self.now_ms(),
            };
            Ok::<_, Infallible>(of_follower(&own, &request.into_parts().0, config.prometheus.return_per_object_metrics))
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .serve_connection(TokioIo::new(Impatient::new(socket, http::WRITE_TIMEOUT)), service);
        tokio::select! {
            _ = connection => {}
            () = place.is_taken() => {}
            _ = house.wait_for(Option::is_some) => {}
        }
    }
}
