//! Where a message would go, and why it would not go elsewhere. Nothing is published.

use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

use crate::broker::trace_route::{Judged, Passed, Reached, TracedRoute};
use crate::model::entity::Destination;
use crate::model::names::ExchangeName;

use super::super::answer::{Answer, Failure};
use super::super::call::{Call, map_of};
use super::super::fields::{json_to_table, table_to_json};
use super::super::turns::Extent;
use super::exchanges::{check_name, exchange_name};

pub(crate) async fn trace(mut call: Call) -> Result<Answer, Failure> {
    call.take_turn(Extent::Payloads).await?;
    let (vhost, _) = call.visible_vhost(0)?;
    let object = call.object_with(&["exchange"])?;
    let text = |key: &str| match object.get(key) {
        None | Some(Value::Null) => Ok(""),
        Some(Value::String(text)) => Ok(text.as_str()),
        Some(_) => Err(Failure::bad_request(format!("{key} has to be a text"))),
    };
    let (exchange, key) = (exchange_name(text("exchange")?), text("routing_key")?.to_owned());
    check_name("routing_key", &key)?;
    let headers = json_to_table(&map_of(object.get("headers")))?;
    let found = Arc::new(OnceLock::new());
    let (broker, place) = (Arc::clone(&call.management.broker), Arc::clone(&found));
    let internal =
        call.topology.vhost(&vhost).and_then(|vhost| vhost.exchanges.get(&exchange)).is_some_and(|it| it.internal);
    // Thousands of bindings take a while, and the turn lasts as long if the caller goes.
    let turns = call.turns.clone();
    let walk = move || {
        let _ = place.set(broker.trace_route(&vhost, &exchange, key.as_bytes(), &headers));
        drop(turns);
    };
    call.management.node.work(Box::new(walk)).await.map_err(Failure::unavailable)?;
    let traced = Arc::into_inner(found).and_then(OnceLock::into_inner).flatten().ok_or_else(Failure::not_found)?;
    Ok(Answer::json(render(&traced, internal)))
}

fn render(traced: &TracedRoute, is_internal: bool) -> Value {
    let queues = traced.queues.iter().map(|(name, way)| {
        json!({"name": name.as_str(), "through": way.iter().map(ExchangeName::as_str).collect::<Vec<_>>()})
    });
    let note = if is_internal {
        Some("The exchange is internal: clients cannot publish to it, only bindings lead there.")
    } else if traced.by_lot {
        Some("An exchange on the way draws lots: the next message may go elsewhere.")
    } else if traced.exchanges.is_empty() {
        Some("The default exchange leads to the queue that the routing key names.")
    } else {
        None
    };
    json!({
        "routed": !traced.queues.is_empty(),
        "queues": queues.collect::<Vec<_>>(),
        "exchanges": traced.exchanges.iter().map(passed).collect::<Vec<_>>(),
        "truncated": traced.truncated,
        "note": note,
    })
}

fn passed(passed: &Passed) -> Value {
    let (by, from) = match &passed.reached {
        Reached::Publish => ("publish", None),
        Reached::Binding(from) => ("binding", Some(from.as_str())),
        Reached::Alternate(from) => ("alternate", Some(from.as_str())),
    };
    json!({
        "name": passed.exchange.name.as_str(),
        "type": passed.exchange.kind.name(),
        "reached_from": from,
        "reached_by": by,
        "alternate_exchange": passed.exchange.alternate.as_ref().map(ExchangeName::as_str),
        "alternate_used": passed.alternate_used,
        "matched": passed.matched.iter().map(judged).collect::<Vec<_>>(),
        "missed": passed.missed.iter().map(judged).collect::<Vec<_>>(),
        "missed_total": passed.missed_total,
    })
}

fn judged(Judged { binding, why }: &Judged) -> Value {
    let (kind, name) = match &binding.destination {
        Destination::Queue(name) => ("queue", name.as_str()),
        Destination::Exchange(name) => ("exchange", name.as_str()),
    };
    json!({
        "destination_type": kind,
        "destination": name,
        "routing_key": String::from_utf8_lossy(binding.key.as_bytes()),
        "arguments": table_to_json(&binding.arguments),
        "why": why,
    })
}
