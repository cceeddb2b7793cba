//! What operators want of a node that follows. They ask any node, the one that leads knows who they are and what they may do, and tells
//! the node that was asked.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use crate::broker::Eventually;
use crate::management::{Certificate, Listener, NodeFacts, NodeReport, Order, ServiceState, Target, TargetNode};

use super::super::stream::Stream;
use super::hello::{self, HelloError, Purpose};
use super::{Cluster, links, number_of};

/// How long a node may take for what it was told.
const PATIENCE: Duration = Duration::from_secs(15);
/// Bytes of an answer: lines of a log, for the most part.
const ANSWER_MAX: usize = 64 << 20;
const ORDER_MAX: usize = 64 << 10;

/// A node that follows, as the one that leads sees it.
struct Follower {
    cluster: Arc<Cluster>,
    name: String,
}

/// The node that a client has asked; none if that is this one.
pub(in crate::server) fn target(cluster: &Arc<Cluster>, name: &str) -> Option<Target> {
    let follower = Follower { cluster: Arc::clone(cluster), name: name.to_owned() };
    let is_other = name != cluster.own.0;
    is_other.then(|| Target {
        name: format!("rabbit@{name}").into(),
        number: number_of(name),
        node: Arc::new(follower),
    })
}

impl Follower {
    /// What it has said of itself last.
    fn report(&self) -> NodeReport {
        let reports = self.cluster.reports.lock();
        reports.get(&number_of(&self.name)).map(|(report, _)| report.clone()).unwrap_or_default()
    }
}

impl TargetNode for Follower {
    fn facts(&self) -> NodeFacts {
        self.report().facts
    }

    fn listeners(&self) -> Vec<Listener> {
        self.report().listeners
    }

    fn certificates(&self) -> Vec<Certificate> {
        self.report().certificates
    }

    fn service(&self) -> ServiceState {
        self.report().service
    }

    fn order(&self, order: Order) -> Eventually<Result<Value, String>> {
        let (cluster, name) = (Arc::clone(&self.cluster), self.name.clone());
        let is_known = cluster.reports.lock().contains_key(&number_of(&name));
        Box::pin(async move {
            let asked = async {
                let node = number_of(&name);
                // That is all of the state, and was made of the one that it has told.
                if matches!(order, Order::SetService(_)) && !is_known {
                    return Err(HelloError::Refused("it has not told yet how it is".to_owned()));
                }
                let (mut stream, reply) = links::open(&cluster, node, 0, (Purpose::Order, None)).await?;
                if order == Order::Scrub && reply.version < hello::SCRUBS {
                    return Err(HelloError::Refused("its version cannot do that yet".to_owned()));
                }
                hello::say(&mut stream, &order).await?;
                hello::hear_of::<(Result<Value, String>, NodeReport)>(&mut stream, ANSWER_MAX).await
            };
            let answer = tokio::time::timeout(PATIENCE, asked).await;
            let unanswered = |why: &dyn std::fmt::Display| Err(format!("the node {name} does not answer: {why}"));
            match answer {
                Ok(Ok((answer, report))) => {
                    cluster.note_report(number_of(&name), report);
                    answer
                }
                Ok(Err(error)) => unanswered(&error),
                Err(error) => unanswered(&error),
            }
        })
    }
}

pub(super) const TOO_LATE: &str = "this node has just begun to lead: ask again";

/// Once a node is to lead its broker has the limits, and the observer would not change those.
pub(super) fn is_too_late(cluster: &Cluster, order: &Order) -> bool {
    cluster.is_to_lead() && *order != Order::Stop
}

/// Does what the node that leads has been asked for.
pub(super) async fn obey(cluster: Arc<Cluster>, mut stream: Stream) {
    if let Ok(Ok(order)) = tokio::time::timeout(PATIENCE, hello::hear_of::<Order>(&mut stream, ORDER_MAX)).await {
        // A page that shows these asks every second.
        if !matches!(order, Order::Configuration | Order::LogTail(_)) {
            tracing::info!(?order, "an operator wants this of the node");
        }
        let answer = match order {
            order if is_too_late(&cluster, &order) => Err(TOO_LATE.to_owned()),
            Order::Reset => cluster.reset(),
            order => cluster.observer.obey(order).await,
        };
        // Any other node may lead a moment later, and goes by what it has heard.
        cluster.report();
        let _ = hello::say(&mut stream, &(answer, cluster.own_report())).await;
    }
}
