//! Vhosts.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::broker::{Existed, Refusal, VhostTopology};
use crate::model::entity::QueueType;
use crate::model::names::VhostName;
use crate::model::vhost::{Protection, VhostMetadata};

use super::super::answer::{Answer, Failure};
use super::super::call::{Call, boolean};
use super::super::history::Subject;
use super::super::listing::{self, Listing};
use super::super::node::ClusterNode;
use super::super::rates::{Rates, VHOST};
use super::super::sampler::{VhostSums, vhost_row};
use super::super::turns::Extent;
use super::permissions;
use super::quorum::other_members;

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    // They take a look at every queue.
    let is_counted = !call.query.is_true("disable_stats");
    let sums = if is_counted { call.management.vhost_sums() } else { BTreeMap::default() };
    let mut vhosts = call.topology.vhosts();
    vhosts.retain(|(name, _)| call.identity.may_monitor() || call.identity.sees_vhost(name));
    let items: Vec<_> = vhosts.into_iter().map(|(name, vhost)| (name.clone(), Arc::clone(vhost))).collect();
    let listing = Listing { items, name: |(name, _)| name.as_str() };
    let (others, query) = (other_members(&call), call.query.clone());
    let shown = listing.answer(&query, move |(name, vhost)| {
        render(&call, &rates, name, vhost, &sums.get(name).copied().unwrap_or_default(), &others)
    });
    shown.await
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    let (name, vhost) = call.vhost(0)?;
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    let sums = call.management.vhost_sums().remove(&name).unwrap_or_default();
    let shown = render(&call, &rates, &name, vhost, &sums, &other_members(&call));
    Ok(listing::one(shown, &call.query))
}

fn render(
    call: &Call,
    rates: &Rates,
    name: &VhostName,
    vhost: &VhostTopology,
    sums: &VhostSums,
    others: &[ClusterNode],
) -> Value {
    let mut map = Map::new();
    let described = metadata(call, &vhost.metadata);
    map.insert("name".into(), name.as_str().into());
    for key in ["description", "tags", "default_queue_type"] {
        map.insert(key.into(), described.get(key).cloned().unwrap_or_default());
    }
    map.insert("protected_from_deletion".into(), (vhost.metadata.protection == Protection::FromDeletion).into());
    map.insert("metadata".into(), described);
    map.insert("tracing".into(), vhost.tracing.into());
    let state = if call.management.leaderless.is_some() { "stopped" } else { "running" };
    let mut states = Map::from_iter([(call.management.settings.node_name.as_str().to_owned(), state.into())]);
    states
        .extend(others.iter().map(|node| (node.name.clone(), if node.is_running { state } else { "nodedown" }.into())));
    map.insert("cluster_state".into(), states.into());
    if !call.query.is_true("disable_stats") {
        let row = vhost_row(sums);
        let subject = Subject::Vhost(name.as_str());
        let names = ["messages", "messages_ready", "messages_unacknowledged", "recv_oct", "send_oct"];
        rates.put(&mut map, subject, VHOST, &row, &names);
        let stats = rates.message_stats(subject, VHOST, &row);
        if !stats.is_empty() {
            map.insert("message_stats".into(), Value::Object(stats));
        }
    }
    Value::Object(map)
}

/// What is said of a vhost, as listings and definitions show it.
pub(crate) fn metadata(call: &Call, metadata: &VhostMetadata) -> Value {
    let default = call.management.settings.default_queue_type;
    json!({
        "description": metadata.description,
        "tags": metadata.tags,
        "default_queue_type": metadata.default_queue_type.map_or(default, QueueType::name),
    })
}

pub(crate) async fn put(call: Call) -> Result<Answer, Failure> {
    let name = call.vhost_name(0);
    let object = call.object()?;
    let current = call.topology.vhost(&name).map(|vhost| (*vhost.metadata).clone()).unwrap_or_default();
    let metadata = read_metadata(&object, current)?;
    let tracing = object.get("tracing").map(boolean).transpose()?;
    let existed = put_vhost(&call, &name, metadata)?;
    if let Some(tracing) = tracing {
        call.management.broker.set_tracing(&name, tracing);
    }
    call.management.broker.wait_until_durable().await;
    Ok(Answer::put(existed == Existed::Yes))
}

/// Makes a vhost; whoever made it may do everything in it.
fn put_vhost(call: &Call, name: &VhostName, metadata: VhostMetadata) -> Result<Existed, Failure> {
    let existed = call.management.broker.put_vhost(name, metadata);
    let existed = existed.map_err(|refusal| Failure::bad_request(refused(name, refusal)))?;
    if existed == Existed::No {
        let user = call.identity.user_name();
        // The user may be gone by now, or be nobody.
        let _ = call.management.broker.set_permission(&user, name, permissions::everything().ok());
    }
    Ok(existed)
}

/// Reads what a body says of a vhost, over what is known of it.
pub(crate) fn read_metadata(object: &Map<String, Value>, current: VhostMetadata) -> Result<VhostMetadata, Failure> {
    let mut metadata = current;
    if let Some(description) = object.get("description").and_then(Value::as_str) {
        description.clone_into(&mut metadata.description);
    }
    if let Some(tags) = object.get("tags") {
        metadata.tags = super::users::tags(tags)?;
    }
    let queue_type = object.get("default_queue_type").or_else(|| object.get("defaultqueuetype"));
    if let Some(Value::String(name)) = queue_type
        && name != "undefined"
    {
        let known = QueueType::from_name(name);
        let known = known.ok_or_else(|| Failure::bad_request(format!("{name} is not a valid queue type")))?;
        metadata.default_queue_type = Some(known);
    }
    if let Some(protected) = object.get("protected_from_deletion") {
        metadata.protection = if boolean(protected)? { Protection::FromDeletion } else { Protection::None };
    }
    Ok(metadata)
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Failure> {
    let name = call.vhost_name(0);
    match call.management.broker.delete_vhost(&name) {
        Ok(Existed::Yes) => {
            call.management.broker.wait_until_durable().await;
            Ok(Answer::done())
        }
        Ok(Existed::No) => Err(Failure::not_found()),
        Err(refusal) => Err(Failure::precondition_failed(refused(&name, refusal))),
    }
}

/// Why a vhost is not made, or not deleted.
pub(crate) fn refused(name: &VhostName, refusal: Refusal) -> String {
    match refusal {
        Refusal::LimitOfAll(limit) => format!("cannot create vhost '{name}': vhost limit of {limit} is reached"),
        Refusal::Protected => {
            format!("Refusing to delete virtual host '{name}' because it is protected from deletion")
        }
        Refusal::NoVhost
        | Refusal::NoUser
        | Refusal::NoEnd
        | Refusal::NoLimit
        | Refusal::LimitOfDestination(_)
        | Refusal::InUse
        | Refusal::MemoryOfAll(_)
        | Refusal::MemoryOfParameters(_)
        | Refusal::MemoryOfVhost(_)
        | Refusal::LimitOfVhost(_) => refusal.to_string(),
    }
}

pub(crate) async fn protect(call: Call) -> Result<Answer, Failure> {
    set_protection(&call, Protection::FromDeletion).await
}

pub(crate) async fn unprotect(call: Call) -> Result<Answer, Failure> {
    set_protection(&call, Protection::None).await
}

async fn set_protection(call: &Call, protection: Protection) -> Result<Answer, Failure> {
    let (name, vhost) = call.vhost(0)?;
    let metadata = VhostMetadata { protection, ..(*vhost.metadata).clone() };
    // It is there, or was deleted meanwhile.
    call.management.broker.put_vhost(&name, metadata).map_err(|_| Failure::not_found())?;
    call.management.broker.wait_until_durable().await;
    Ok(Answer::done())
}

/// Vhosts run as long as the broker does: there is nothing to start.
pub(crate) async fn start(call: Call) -> Result<Answer, Failure> {
    let node = call.name(1);
    if !super::quorum::is_member(&call, node) {
        return Err(Failure::bad_request(format!("Unknown node: {node}")));
    }
    call.vhost(0)?;
    if other_members(&call).iter().any(|other| other.name == node && !other.is_running) {
        return Err(Failure::unavailable(format!("{node} is away: its virtual hosts start with it")));
    }
    Ok(Answer::done())
}
