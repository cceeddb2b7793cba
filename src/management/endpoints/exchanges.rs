//! Exchanges, and publishing to them.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use crate::broker::VhostTopology;
use crate::broker::policy::Target;
use crate::model::entity::Exchange;
use crate::model::exception::{Exception, ReplyCode};
use crate::model::message::{Envelope, Message, Properties};
use crate::model::names::{ExchangeName, VhostName, without_line_ends};
use crate::model::request::{Ask, DeclareExchange};

use super::super::answer::{Answer, Failure};
use super::super::call::{Call, boolean, map_of};
use super::super::fields::{arguments_of, json_to_properties, table_to_json};
use super::super::history::Subject;
use super::super::listing::{self, Listing};
use super::super::node::MessageLimits;
use super::super::operation::{Operation, Published};
use super::super::rates::{EXCHANGE, Rates, exchange_row};
use super::super::turns::{Extent, InTurn};

/// How paths name the default exchange.
const DEFAULT: &str = "amq.default";

/// The exchange that a path names.
pub(crate) fn exchange_name(name: &str) -> ExchangeName {
    ExchangeName::new(if name == DEFAULT { "" } else { name })
}

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let vhosts = call.visible_vhosts();
    answer(&call, &vhosts).await
}

pub(crate) async fn of_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let (name, vhost) = call.vhost(0)?;
    answer(&call, &[(&name, vhost)]).await
}

async fn answer(call: &InTurn, vhosts: &[(&VhostName, &Arc<VhostTopology>)]) -> Result<Answer, Failure> {
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    let mut items = Vec::new();
    for (name, vhost) in vhosts {
        let first = items.len();
        items.extend(
            vhost.exchanges.values().map(|exchange| ((*name).clone(), Arc::clone(vhost), Arc::clone(exchange))),
        );
        items[first..].sort_by(|a, b| a.2.name.cmp(&b.2.name));
    }
    let listing = Listing { items, name: |(_, _, exchange)| exchange.name.as_str() };
    let later = call.clone();
    listing
        .answer(&call.query, move |(name, vhost, exchange)| render(&later, &rates, name, vhost, exchange).into())
        .await
}

fn render(
    call: &Call,
    rates: &Rates,
    vhost_name: &VhostName,
    vhost: &VhostTopology,
    exchange: &Exchange,
) -> Map<String, Value> {
    let mut map = Map::new();
    let name = exchange.name.as_str();
    map.insert("arguments".into(), table_to_json(&exchange.arguments));
    map.insert("auto_delete".into(), exchange.auto_delete.into());
    map.insert("durable".into(), exchange.durable.into());
    map.insert("internal".into(), exchange.internal.into());
    if !call.query.is_true("disable_stats") {
        let row = vhost.exchange_statistics.get(name).map(|statistics| exchange_row(statistics)).unwrap_or_default();
        if row != [0, 0] {
            let mut stats = Map::new();
            let subject = Subject::Exchange { vhost: vhost_name.as_str(), name };
            rates.put(&mut stats, subject, EXCHANGE, &row, &["publish_in", "publish_out"]);
            map.insert("message_stats".into(), Value::Object(stats));
        }
    }
    map.insert("name".into(), name.into());
    if let Some(policy) = vhost.policies.applied(Target::Exchange, name).and_then(|applied| applied.policy.clone()) {
        map.insert("policy".into(), policy.into());
    }
    map.insert("type".into(), exchange.kind.name().into());
    map.insert("user_who_performed_action".into(), "rmq-internal".into());
    map.insert("vhost".into(), vhost_name.as_str().into());
    map
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    let (name, vhost) = call.vhost(0)?;
    let exchange = vhost.exchanges.get(&exchange_name(call.name(1))).ok_or_else(Failure::not_found)?;
    let mut map = render(&call, &rates, &name, vhost, exchange);
    // Which channel published how much, and to which queues it went, is not counted.
    map.insert("incoming".into(), json!([]));
    map.insert("outgoing".into(), json!([]));
    Ok(listing::one(Value::Object(map), &call.query))
}

pub(crate) async fn put(call: Call) -> Result<Answer, Failure> {
    let (vhost, name) = (call.vhost_name(0), exchange_name(&without_line_ends(call.name(1))));
    let Some(found) = call.topology.vhost(&vhost) else { return Err(Failure::missing("vhost_not_found")) };
    let existed = found.exchanges.contains_key(&name);
    let declare = read_declaration(&call.object()?, name)?;
    let mut operation = begin(&call, &vhost)?;
    operation.ask(Ask::DeclareExchange(declare)).await.map_err(|exception| Failure::of_broker(&exception))?;
    Ok(Answer::put(existed))
}

/// Reads what a body says of an exchange; without a type it is a direct one.
pub(crate) fn read_declaration(
    object: &Map<String, Value>,
    exchange: ExchangeName,
) -> Result<DeclareExchange, Failure> {
    check_name("exchange", exchange.as_str())?;
    let flag = |key: &str, default: bool| object.get(key).map_or(Ok(default), boolean);
    Ok(DeclareExchange {
        exchange,
        kind: object.get("type").and_then(Value::as_str).unwrap_or("direct").to_owned(),
        passive: false,
        durable: flag("durable", true)?,
        auto_delete: flag("auto_delete", false)?,
        internal: flag("internal", false)?,
        arguments: arguments_of(object)?,
    })
}

/// 400 of a name that no short string can hold.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), Failure> {
    if name.len() <= 255 {
        return Ok(());
    }
    let text = format!("{kind} should be less than 255 bytes, actually was {}\n", name.len());
    Err(Failure::bad_request(text))
}

/// A session in a vhost for whoever calls.
pub(crate) fn begin(call: &Call, vhost: &VhostName) -> Result<Operation, Failure> {
    // An administrator has come so far without them.
    if call.topology.vhost(vhost).is_some() && !call.identity.has_vhost(vhost) {
        let user = call.identity.user_name();
        return Err(Failure::not_authorised(format!(
            "Access refused: user '{user}' has no permissions in vhost '{vhost}'"
        )));
    }
    Operation::begin(&call.management.broker, &call.identity, vhost, call.management.now())
        .map_err(|_| Failure::missing("vhost_not_found"))
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Failure> {
    let (vhost, found) = call.vhost(0)?;
    let exchange = exchange_name(call.name(1));
    if !found.exchanges.contains_key(&exchange) {
        return Err(Failure::not_found());
    }
    let if_unused = call.query.has_safeguard("if-unused");
    let mut operation = begin(&call, &vhost)?;
    let outcome = operation.ask(Ask::DeleteExchange { exchange, if_unused }).await;
    outcome.map_err(|exception| Failure::of_broker(&exception))?;
    Ok(Answer::done())
}

pub(crate) async fn publish(call: Call) -> Result<Answer, Failure> {
    let (vhost, exchange) = (call.vhost_name(0), exchange_name(call.name(1)));
    if call.topology.vhost(&vhost).is_none_or(|found| !found.exchanges.contains_key(&exchange)) {
        return Err(Failure::missing("exchange_not_found"));
    }
    let object = call.object_with(&["properties", "routing_key", "payload", "payload_encoding"])?;
    let text = |key: &str| {
        let value = object.get(key).and_then(Value::as_str);
        value.ok_or_else(|| Failure::bad_request(format!("{key} has to be a text")))
    };
    let (routing_key, payload) = (text("routing_key")?, text("payload")?);
    check_name("routing_key", routing_key)?;
    let pair = |reason: &str, value: &str| Failure::bad_request(Value::Array(vec![reason.into(), value.into()]));
    let body = match text("payload_encoding")? {
        "string" => payload.as_bytes().to_vec(),
        "base64" => STANDARD.decode(payload).map_err(|_| pair("not_base64", payload))?,
        other => return Err(pair("unsupported_encoding", other)),
    };
    let MessageLimits { body_bytes: max, frame_bytes } = call.management.node.message_limits();
    let size = body.len() as u64;
    if size > max {
        return Err(Failure::bad_request(with_code(&Exception::message_too_large(size, max))));
    }
    let raw = json_to_properties(&map_of(object.get("properties")))?;
    check_properties_fit(raw.len() as u64, frame_bytes)?;
    let properties = Properties::parse(&raw).map_err(|error| Failure::bad_request(error.to_string()))?;
    let envelope = Envelope { exchange: exchange.as_str().as_bytes(), routing_key: routing_key.as_bytes() };
    let message = Message::new(&mut Vec::new(), envelope, &properties, &body);
    let mut operation = begin(&call, &vhost)?;
    super::service::why_no_messages(&call).map_or(Ok(()), |why| Err(Failure::unavailable(why)))?;
    let published = operation.publish(message).await;
    // Whoever has stopped it meanwhile may not have seen this message.
    if let Some(why) = super::service::why_no_messages(&call) {
        return Err(Failure::unavailable(format!("the message may or may not be kept: {why}")));
    }
    match published {
        Ok(Published::Routed) => Ok(Answer::json(json!({"routed": true}))),
        Ok(Published::Unroutable) => Ok(Answer::json(json!({"routed": false}))),
        Ok(Published::Rejected) => Err(Failure::bad_request("rejected")),
        Err(exception) => Err(Failure::bad_request(with_code(&exception))),
    }
}

/// 400 of properties that no client of AMQP could have published: they are never split, and a consumer would get a frame that is too large.
fn check_properties_fit(bytes: u64, frame_bytes: u32) -> Result<(), Failure> {
    /// Bytes of a content header's frame besides the properties.
    const FRAMING: u64 = 20;
    let max = u64::from(frame_bytes).saturating_sub(FRAMING);
    if bytes <= max {
        return Ok(());
    }
    let text = format!("properties and headers have {bytes} bytes, and a frame (amqp.frame_max) has room for {max}");
    Err(Failure::bad_request(text))
}

/// An exception as a channel's close has it.
pub(crate) fn with_code(exception: &Exception) -> String {
    match exception.code {
        ReplyCode::ConnectionForced => exception.text.clone(),
        code => format!("{} {}", code.code(), exception.reply_text()),
    }
}
