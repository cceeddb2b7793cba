//! Policies and operator policies.

use serde_json::{Map, Value, json};

use crate::broker::policy::{Policy, PolicyKind, Target};
use crate::model::expression;
use crate::model::names::VhostName;

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::definitions::policy_remark;
use super::super::listing;
use super::super::turns::Extent;

/// Milliseconds that the pattern of a new policy may take for all names of its vhost, and after which others have a turn meanwhile.
const MATCHING_MS: u64 = 2000;
const TURN_MS: u64 = 2;

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    list_of(&call, PolicyKind::Regular).await
}

pub(crate) async fn list_operator(call: Call) -> Result<Answer, Failure> {
    list_of(&call, PolicyKind::Operator).await
}

async fn list_of(call: &Call, kind: PolicyKind) -> Result<Answer, Failure> {
    let vhosts = call.visible_vhosts();
    let found = vhosts.into_iter().flat_map(|(name, vhost)| {
        let mut policies: Vec<_> = vhost.policies.of(kind).iter().collect();
        policies.sort_by(|a, b| a.name.cmp(&b.name));
        policies.into_iter().map(|policy| render(name, policy)).collect::<Vec<_>>()
    });
    listing::answer(found.collect(), &call.query).await
}

pub(crate) async fn of_vhost(call: Call) -> Result<Answer, Failure> {
    of_vhost_and(&call, PolicyKind::Regular).await
}

pub(crate) async fn operator_of_vhost(call: Call) -> Result<Answer, Failure> {
    of_vhost_and(&call, PolicyKind::Operator).await
}

async fn of_vhost_and(call: &Call, kind: PolicyKind) -> Result<Answer, Failure> {
    let (name, vhost) = call.vhost(0)?;
    let mut policies: Vec<_> = vhost.policies.of(kind).iter().collect();
    policies.sort_by(|a, b| a.name.cmp(&b.name));
    listing::answer(policies.into_iter().map(|policy| render(&name, policy)).collect(), &call.query).await
}

/// A policy as listings and definitions show it.
pub(crate) fn render(vhost: &VhostName, policy: &Policy) -> Value {
    json!({
        "vhost": vhost.as_str(),
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to.name(),
        "definition": policy.definition,
        "priority": policy.priority,
    })
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    get_of(&call, PolicyKind::Regular)
}

pub(crate) async fn get_operator(call: Call) -> Result<Answer, Failure> {
    get_of(&call, PolicyKind::Operator)
}

fn get_of(call: &Call, kind: PolicyKind) -> Result<Answer, Failure> {
    let (name, vhost) = call.vhost(0)?;
    let policy = vhost.policies.get(kind, call.name(1)).ok_or_else(Failure::not_found)?;
    Ok(listing::one(render(&name, policy), &call.query))
}

pub(crate) async fn put(call: Call) -> Result<Answer, Failure> {
    put_of(call, PolicyKind::Regular).await
}

pub(crate) async fn put_operator(call: Call) -> Result<Answer, Failure> {
    put_of(call, PolicyKind::Operator).await
}

async fn put_of(mut call: Call, kind: PolicyKind) -> Result<Answer, Failure> {
    let vhost = call.vhost_name(0);
    if call.topology.vhost(&vhost).is_none() {
        return Err(Failure::missing("vhost_not_found"));
    }
    let object = call.object_with(&["pattern", "definition"])?;
    take_turn_for(&mut call, &object["pattern"]).await?;
    let policy = read(kind, call.name(1), &object)?;
    try_pattern(&call, &vhost, &policy).await?;
    let answer = super::parameters::set(&call, Some(&vhost), kind.component(), &policy.name, policy.value()).await?;
    let topology = call.management.broker.topology();
    let there = topology.vhost(&vhost).map(|vhost| &**vhost);
    if let Some(remark) = policy_remark(&policy, there, std::iter::empty()) {
        tracing::warn!("policy '{}' in vhost '{vhost}': {remark}", policy.name);
    }
    Ok(answer)
}

/// Waits before a large pattern is compiled: until it is stored it counts for no limit, and neither does the one that it replaces afterwards.
pub(super) async fn take_turn_for(call: &mut Call, pattern: &Value) -> Result<(), Failure> {
    if pattern.as_str().is_some_and(expression::is_large) { call.take_turn(Extent::Pattern).await } else { Ok(()) }
}

/// Refuses a pattern that is slow with the names that there are. Once it is set, it takes that time while no definition can change, and
/// again at each start and each change of leader.
pub(crate) async fn try_pattern(call: &Call, name: &VhostName, policy: &Policy) -> Result<(), Failure> {
    let Some(vhost) = call.topology.vhost(name) else { return Ok(()) };
    let queues = vhost.queues.values().map(|queue| (Target::Queue(queue.queue_type()), queue.name.as_str()));
    let things: Vec<_> = queues.chain(vhost.exchanges.keys().map(|it| (Target::Exchange, it.as_str()))).collect();
    let (mut spent_ms, mut since) = (0, call.management.now());
    for (target, thing) in things {
        std::hint::black_box(policy.matches(target, thing));
        let turn_ms = call.management.now().0.saturating_sub(since.0);
        if turn_ms < TURN_MS {
            continue;
        }
        spent_ms += turn_ms;
        if spent_ms > MATCHING_MS {
            let policy = &policy.name;
            return Err(invalid(&format!(
                "the pattern of policy '{policy}' takes more than {MATCHING_MS} ms for the names in vhost '{name}'"
            )));
        }
        tokio::task::yield_now().await;
        since = call.management.now();
    }
    Ok(())
}

/// Reads and checks a policy; keys it need not have get their defaults.
pub(crate) fn read(kind: PolicyKind, name: &str, object: &Map<String, Value>) -> Result<Policy, Failure> {
    Policy::parse(kind, name, &Value::Object(object.clone())).map_err(|reason| invalid(&reason))
}

/// 400 of a value that is refused.
pub(crate) fn invalid(reason: &str) -> Failure {
    Failure::bad_request(format!("Validation failed\n\n{reason}\n"))
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Failure> {
    delete_of(&call, PolicyKind::Regular).await
}

pub(crate) async fn delete_operator(call: Call) -> Result<Answer, Failure> {
    delete_of(&call, PolicyKind::Operator).await
}

async fn delete_of(call: &Call, kind: PolicyKind) -> Result<Answer, Failure> {
    if !call.management.broker.remove_parameter(Some(&call.vhost_name(0)), kind.component(), call.name(1)) {
        return Err(Failure::not_found());
    }
    call.management.broker.wait_until_durable().await;
    Ok(Answer::done())
}
