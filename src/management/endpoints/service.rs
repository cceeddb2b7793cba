//! Taking the node out of service and back: listeners, maintenance, the broker as an application; joining others, leaving them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::model::ids::Timestamp;
use crate::model::statistics::QueueNumber;

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::node::{ClusterNode, MAINTENANCE, Order, SHUTDOWN, ServiceState};

/// How long closed connections have to be gone, and how often that is looked at, in milliseconds.
const GONE_WITHIN_MS: u64 = 5_000;
const LOOK_MS: u64 = 20;

/// One at a time for each node, by its number: its state is read, and written back as a whole.
#[derive(Default)]
pub struct ServiceTurns {
    by_node: Mutex<BTreeMap<u16, Arc<Semaphore>>>,
    /// How often `stop_app` was asked for. A node that joins is stopped already, so its state would not show that.
    stops: AtomicU64,
}

impl ServiceTurns {
    fn of(&self, node: u16) -> Arc<Semaphore> {
        Arc::clone(self.by_node.lock().entry(node).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}

async fn set(call: &Call, change: impl FnOnce(&mut ServiceState)) -> Result<Answer, Failure> {
    set_unless(call, change, |_| None).await
}

/// Changes the state of the node that was asked, unless there is an objection to what it would be.
async fn set_unless(
    call: &Call,
    change: impl FnOnce(&mut ServiceState),
    objection: fn(ServiceState) -> Option<Failure>,
) -> Result<Answer, Failure> {
    let _turn = call.management.service_turns.of(call.target.number).acquire_owned().await;
    let mut state = call.target.node.service();
    change(&mut state);
    objection(state).map_or(Ok(()), Err)?;
    call.target.node.order(Order::SetService(state)).await.map_err(Failure::unavailable)?;
    Ok(Answer::done())
}

/// Closes all connections of the node that was asked. One that the broker comes to know later looks at the state of its node itself.
fn tell_connections(call: &Call, text: &str) {
    let all = call.management.broker.registry.all();
    all.iter().filter(|it| it.id.node() == call.target.number).for_each(|connection| connection.close(text));
}

/// The same, and waits until they are gone, for a while.
async fn close_connections(call: &Call, text: &str) {
    let are_there = || call.management.broker.registry.all().iter().any(|it| it.id.node() == call.target.number);
    tell_connections(call, text);
    let Timestamp(began) = call.management.node.now();
    while are_there() {
        if call.management.node.now().0.saturating_sub(began) > GONE_WITHIN_MS {
            return;
        }
        call.management.node.pause(LOOK_MS).await;
    }
}

pub(crate) async fn suspend_listeners(call: Call) -> Result<Answer, Failure> {
    set(&call, |state| state.suspended = true).await
}

/// Opens the sockets, unless something keeps them closed that the change does not end: another command is for that.
async fn reopen(call: &Call, change: impl FnOnce(&mut ServiceState)) -> Result<Answer, Failure> {
    set_unless(call, change, |wanted| wanted.reason().map(Failure::unavailable)).await
}

pub(crate) async fn resume_listeners(call: Call) -> Result<Answer, Failure> {
    reopen(&call, |state| state.suspended = false).await
}

/// Maintenance: nobody can connect, and whoever is connected has to go elsewhere.
pub(crate) async fn drain(call: Call) -> Result<Answer, Failure> {
    let answer = set(&call, |state| state.drained = true).await?;
    close_connections(&call, MAINTENANCE).await;
    Ok(answer)
}

pub(crate) async fn revive(call: Call) -> Result<Answer, Failure> {
    reopen(&call, |state| (state.suspended, state.drained) = (false, false)).await
}

/// The process goes on, and this API with it, but serves nobody.
pub(crate) async fn stop_app(call: Call) -> Result<Answer, Failure> {
    call.management.service_turns.stops.fetch_add(1, Ordering::SeqCst);
    let answer = set(&call, |state| state.stopped = true).await?;
    close_connections(&call, SHUTDOWN).await;
    Ok(answer)
}

/// Like a restart it ends all that keeps clients out; of a broker that runs, nothing.
pub(crate) async fn start_app(call: Call) -> Result<Answer, Failure> {
    set(&call, |state| *state = if state.stopped { ServiceState::default() } else { *state }).await
}

/// Removes vhosts with all that is in them, users and parameters, and begins as a new broker does. `force`: even while it runs.
/// A node that has others leaves them, and they keep everything.
pub(crate) async fn reset(call: Call) -> Result<Answer, Failure> {
    if call.management.leaderless.is_some() {
        // The node knows whether it is outside, and needs nobody's word.
        let order = if call.query.is_true("force") { Order::ForceReset } else { Order::Reset };
        let answer = call.target.node.order(order).await.map_err(Failure::unavailable)?;
        let answer = if answer.is_null() { Answer::done() } else { Answer::json(answer) };
        return Ok(Answer { status: StatusCode::ACCEPTED, ..answer });
    }
    if !call.target.node.service().stopped && !call.query.is_true("force") {
        return Err(Failure::precondition_failed("the broker runs: stop it with stop_app first"));
    }
    if !ClusterNode::is_alone(&call.management.node.cluster()) || is_passed_on(&call) {
        return leave(&call).await;
    }
    call.management.broker.remove_definitions();
    call.management.history.clear();
    call.management.node.begin_anew(Arc::clone(&call.management)).await.map_err(Failure::unavailable)?;
    call.management.broker.wait_until_durable().await;
    tracing::warn!("the broker was reset: it has what a new one has");
    Ok(Answer::done())
}

/// Whether another node was asked than the one whose broker this is. It may have left a moment ago, and be no member.
fn is_passed_on(call: &Call) -> bool {
    *call.target.name != *call.management.settings.node_name
}

/// The answer comes first: the node begins anew.
async fn leave(call: &Call) -> Result<Answer, Failure> {
    let name = &*call.target.name;
    call.management.node.release(name).await.map_err(Failure::precondition_failed)?;
    let half_done = |error| {
        format!(
            "{name} was taken out of the cluster, but has kept its data: reset it once more, on its machine; {error}"
        )
    };
    call.target.node.order(Order::Reset).await.map_err(|error| Failure::unavailable(half_done(error)))?;
    // The node does not wait for a client that is slow to answer, and this answer goes through it.
    tell_connections(call, SHUTDOWN);
    Ok(Answer::status(StatusCode::ACCEPTED))
}

/// Gives up all that this node has for what the cluster of another one has. The answer comes first: 202, or 204 if it belongs to
/// that cluster already.
pub(crate) async fn join(call: Call) -> Result<Answer, Failure> {
    let body = call.object_with(&["node"])?;
    let name = body["node"].as_str().ok_or_else(|| Failure::bad_request("node has to be a text"))?;
    let node = &call.management.node;
    if !node.can_join(name).await.map_err(Failure::precondition_failed)? {
        return Ok(Answer::done());
    }
    if is_passed_on(&call) {
        return Err(Failure::precondition_failed("this node is joining or leaving a cluster: try again in a moment"));
    }
    needs_no_messages(&call).await?;
    let stops = &call.management.service_turns.stops;
    let (stops_before, was_stopped) = (stops.load(Ordering::SeqCst), node.service().stopped);
    let stays_stopped = || was_stopped || stops.load(Ordering::SeqCst) != stops_before;
    set(&call, |state| state.stopped = true).await?;
    close_connections(&call, SHUTDOWN).await;
    let joined = async {
        // Clients were at work until now.
        needs_no_messages(&call).await?;
        if !node.service().stopped {
            return Err(Failure::precondition_failed("the broker was started again meanwhile"));
        }
        node.join(name, ServiceState { stopped: stays_stopped(), ..node.service() })
            .await
            .map_err(Failure::precondition_failed)
    };
    if let Err(failure) = joined.await {
        set(&call, |state| state.stopped &= stays_stopped()).await?;
        return Err(failure);
    }
    Ok(Answer::status(StatusCode::ACCEPTED))
}

/// Why nothing is to be published now: the only node is stopped, as it is from before it looks for messages until it has joined others.
pub(super) fn why_no_messages(call: &Call) -> Option<&'static str> {
    let node = &call.management.node;
    // In this order: one that joins is given the state that it is to have afterwards.
    (node.service().stopped && ClusterNode::is_alone(&node.cluster()) || node.is_joining())
        .then_some("the broker is stopped (stop_app), or about to give up its data and join a cluster")
}

/// Definitions go with the node's data, as in RabbitMQ. Messages do only when somebody says so.
async fn needs_no_messages(call: &Call) -> Result<(), Failure> {
    call.management.broker.wait_until_durable().await;
    let topology = call.management.broker.topology();
    let mut queues = topology.vhosts().into_iter().flat_map(|(_, vhost)| vhost.queues.values());
    let kinds = [QueueNumber::Ready, QueueNumber::Unacked, QueueNumber::Parked];
    match queues.find(|queue| kinds.iter().any(|kind| queue.statistics.numbers.get(*kind) > 0)) {
        Some(queue) => Err(Failure::precondition_failed(format!(
            "a node gives up all it has when it joins others, and the queue '{}' has messages: have the others join this node, \
             or remove everything with stop_app and reset",
            queue.name
        ))),
        None => Ok(()),
    }
}
