//! Export of definitions: everything but messages, as RabbitMQ writes it.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::broker::VhostTopology;
use crate::broker::policy::PolicyKind;
use crate::model::entity::{Binding, Destination, Exchange, Queue};
use crate::model::names::VhostName;
use crate::model::vhost::{Protection, VhostLimits};

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::endpoints::{bindings, parameters, permissions, policies, users, vhosts};
use super::super::fields::table_to_json;
use super::super::lazy_json::LazyJson;
use super::super::turns::{Extent, InTurn};

pub(in crate::management) async fn export(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let mut map = head(&call, "cluster");
    let explanation = format!("Definitions of cluster '{}'", call.management.cluster_name());
    map.insert("explanation".into(), explanation.into());
    map.insert("original_cluster_name".into(), call.management.cluster_name().into());
    map.insert("users".into(), call.topology.users().into_iter().map(|user| users::render(user)).collect());
    let vhosts = call.topology.vhosts();
    let listed = vhosts.iter().map(|(name, vhost)| {
        let limits = limits_of(vhost).map_or_else(|| json!({}), |limits| (**limits).clone());
        let mut metadata = vhosts::metadata(&call, &vhost.metadata);
        if vhost.metadata.protection == Protection::FromDeletion {
            metadata["protected_from_deletion"] = true.into();
        }
        json!({"limits": limits, "metadata": metadata, "name": name.as_str()})
    });
    map.insert("vhosts".into(), listed.collect());
    map.insert("permissions".into(), permissions::all(&call, |_, _| true).into());
    map.insert("topic_permissions".into(), permissions::all_topics(&call, |_, _, _| true).into());
    let globals = parameters::globals(&call).into_iter();
    let globals = globals.filter(|global| global["name"].as_str().is_some_and(|name| !name.starts_with("internal")));
    map.insert("global_parameters".into(), globals.collect());
    Ok(download(&call, LazyJson::object(map, contents(&call, &vhosts, None))))
}

pub(in crate::management) async fn export_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let name = call.vhost_name(0);
    let Some(vhost) = call.topology.vhost(&name) else { return Err(Failure::bad_request("vhost_not_found")) };
    let mut map = head(&call, "single_virtual_host");
    map.insert("explanation".into(), format!("Definitions of virtual host '{name}'").into());
    map.insert("original_vhost_name".into(), name.as_str().into());
    let metadata = vhosts::metadata(&call, &vhost.metadata);
    map.insert("description".into(), metadata["description"].clone());
    map.insert("metadata".into(), metadata);
    map.insert("limits".into(), limits_of(vhost).map_or_else(|| json!({}), |limits| (**limits).clone()));
    Ok(download(&call, LazyJson::object(map, contents(&call, &[(&name, vhost)], Some("vhost")))))
}

fn head(call: &Call, format: &str) -> Map<String, Value> {
    let version = call.management.settings.version.as_str();
    let mut map = Map::new();
    for (key, value) in [
        ("rabbit_version", version),
        ("rabbitmq_version", version),
        ("product_name", call.management.settings.product.as_str()),
        ("product_version", version),
        ("rabbitmq_definition_format", format),
    ] {
        map.insert(key.to_owned(), value.into());
    }
    map
}

fn download(call: &Call, json: LazyJson) -> Answer {
    let answer = Answer::lazy(json);
    match call.query.get("download") {
        None => answer,
        Some(name) => {
            let name: String = name.chars().filter(|c| !c.is_control() && *c != '"').collect();
            let value = format!("attachment; filename={name}");
            answer.header(axum::http::header::CONTENT_DISPOSITION, &value)
        }
    }
}

pub(super) fn limits_of(vhost: &VhostTopology) -> Option<&Arc<Value>> {
    vhost.parameters.get(&(VhostLimits::COMPONENT.into(), VhostLimits::NAME.into()))
}

/// Something of a vhost, before it is shown.
enum Item {
    Parameter((Arc<str>, Arc<str>), Arc<Value>),
    /// By its place.
    Policy(usize),
    Queue(Arc<Queue>),
    Exchange(Arc<Exchange>),
    Binding(Arc<Binding>),
}

/// The lists of what is in these vhosts; their items `without` a field.
fn contents(
    call: &InTurn,
    vhosts: &[(&VhostName, &Arc<VhostTopology>)],
    without: Option<&'static str>,
) -> Vec<(&'static str, LazyJson)> {
    let mut lists = ["parameters", "policies", "queues", "exchanges", "bindings"].map(|name| (name, Vec::new()));
    for (name, vhost) in vhosts {
        for ((_, list), items) in lists.iter_mut().zip(items_of(call, name, vhost)) {
            list.extend(items.into_iter().map(|item| ((*name).clone(), item)));
        }
    }
    let lazy = |(name, list): (_, Vec<(VhostName, Item)>)| {
        let call = call.clone();
        let shown = list.into_iter().map(move |(vhost, item)| {
            let mut shown = render(&call, &vhost, &item);
            let fields = shown.as_object_mut().expect("items are objects");
            fields.retain(|name, _| name != "properties_key" && Some(name.as_str()) != without);
            shown
        });
        (name, LazyJson::array(shown))
    };
    lists.into_iter().map(lazy).collect()
}

fn items_of(call: &Call, name: &VhostName, vhost: &VhostTopology) -> [Vec<Item>; 5] {
    let parameters =
        vhost.parameters.iter().filter(|((component, _), _)| &**component != PolicyKind::Regular.component());
    let mut queues: Vec<_> = vhost.queues.values().filter(|queue| queue.exclusive.is_none()).cloned().collect();
    queues.sort_by(|a, b| a.name.cmp(&b.name));
    let mut exchanges: Vec<_> = vhost.exchanges.values().filter(|it| is_exported(it.name.as_str())).cloned().collect();
    exchanges.sort_by(|a, b| a.name.cmp(&b.name));
    let mut bindings = call.management.broker.bindings_from(name, None);
    // They are a moment later than the rest, and one whose end is missing could not be imported.
    bindings.retain(|binding| {
        vhost.exchanges.contains_key(&binding.source)
            && match &binding.destination {
                Destination::Queue(queue) => vhost.queues.get(queue).is_some_and(|queue| queue.exclusive.is_none()),
                Destination::Exchange(exchange) => vhost.exchanges.contains_key(exchange),
            }
    });
    [
        parameters.map(|(key, value)| Item::Parameter(key.clone(), Arc::clone(value))).collect(),
        (0..vhost.policies.of(PolicyKind::Regular).len()).map(Item::Policy).collect(),
        queues.into_iter().map(Item::Queue).collect(),
        exchanges.into_iter().map(Item::Exchange).collect(),
        bindings.into_iter().map(Item::Binding).collect(),
    ]
}

fn render(call: &Call, vhost: &VhostName, item: &Item) -> Value {
    match item {
        Item::Parameter((component, name), value) => {
            json!({"component": &**component, "name": &**name, "value": **value, "vhost": vhost.as_str()})
        }
        Item::Policy(at) => {
            let all = &call.topology.vhost(vhost).expect("it was found there").policies;
            policies::render(vhost, &all.of(PolicyKind::Regular)[*at])
        }
        Item::Queue(queue) => render_queue(vhost, queue),
        Item::Exchange(exchange) => render_exchange(vhost, exchange),
        Item::Binding(binding) => bindings::render(vhost, binding),
    }
}

fn render_exchange(vhost: &VhostName, exchange: &Exchange) -> Value {
    let mut shown = json!({
        "name": exchange.name.as_str(), "vhost": vhost.as_str(), "type": exchange.kind.name(),
        "durable": exchange.durable, "auto_delete": exchange.auto_delete,
        "arguments": table_to_json(&exchange.arguments),
    });
    if exchange.internal {
        // RabbitMQ leaves internal ones out, and their bindings in; it takes the key, though.
        shown["internal"] = true.into();
    }
    shown
}

/// Those that every vhost has from the start are not exported.
pub(super) fn is_exported(exchange: &str) -> bool {
    !exchange.is_empty() && !exchange.starts_with("amq.")
}

fn render_queue(vhost: &VhostName, queue: &Queue) -> Value {
    let mut arguments = table_to_json(&queue.arguments);
    if let Value::Object(arguments) = &mut arguments {
        arguments.entry("x-queue-type").or_insert_with(|| queue.queue_type().name().into());
    }
    json!({
        "name": queue.name.as_str(), "vhost": vhost.as_str(), "type": queue.queue_type().name(),
        "durable": queue.durable, "auto_delete": queue.auto_delete, "arguments": arguments,
    })
}
