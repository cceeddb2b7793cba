//! What a policy would change, or does: which queues and exchanges it matches, what is in force for each before and after, and
//! which policies shadow each other. Nothing is set.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde_json::{Map, Value, json};

use crate::broker::VhostTopology;
use crate::broker::policy::{Policies, Policy, PolicyKind, Target};
use crate::model::entity::{Overflow, Queue, QueueOptions};
use crate::model::names::{QueueName, VhostName};
use crate::model::policy::AppliedPolicy;
use crate::model::statistics::QueueNumber;
use crate::model::table::{FieldTable, FieldValue};

use super::super::Management;
use super::super::answer::{Answer, Failure};
use super::super::call::{Call, boolean};
use super::policies::{read, render};

/// Queues and exchanges that are told of.
const ITEMS_MAX: usize = 500;
/// Patterns that take for ever are given up after so many milliseconds.
const PATIENCE_MS: u64 = 5_000;

/// The policies as they are on either side of a change.
struct Change {
    kind: PolicyKind,
    /// The one that it is about.
    policy: Policy,
    exists: bool,
    before: Policies,
    after: Policies,
}

pub(crate) async fn preview(call: Call) -> Result<Answer, Failure> {
    preview_of(&call, PolicyKind::Regular).await
}

pub(crate) async fn preview_operator(call: Call) -> Result<Answer, Failure> {
    preview_of(&call, PolicyKind::Operator).await
}

async fn preview_of(call: &Call, kind: PolicyKind) -> Result<Answer, Failure> {
    let (name, vhost) = call.visible_vhost(0)?;
    let change = Change::read(call, kind, &vhost.policies)?;
    let found = Arc::new(OnceLock::new());
    let (place, vhost, management) = (Arc::clone(&found), Arc::clone(vhost), Arc::clone(&call.management));
    let compare = move || _ = place.set(change.compare(&name, &vhost, &management));
    call.management.node.work(Box::new(compare)).await.map_err(Failure::unavailable)?;
    let compared = Arc::into_inner(found).and_then(OnceLock::into_inner);
    compared.map(Answer::json).ok_or_else(|| Failure::unavailable("the comparison was not finished"))
}

/// What comes of a change for one thing.
struct Compared {
    is_changed: bool,
    in_force: bool,
    /// Which policy of the same kind was in force before, if another one.
    displaced: Option<String>,
    after: Option<Arc<AppliedPolicy>>,
    shown: Value,
}

impl Change {
    fn read(call: &Call, kind: PolicyKind, now: &Policies) -> Result<Self, Failure> {
        let (object, name) = (call.object()?, call.name(1));
        let existing = now.get(kind, name).map(|policy| (**policy).clone());
        let exists = existing.is_some();
        let without = || {
            let mut policies = now.clone();
            policies.remove(kind, name);
            policies
        };
        let is_removal = object.get("delete").map_or(Ok(false), boolean)?;
        if object.is_empty() || is_removal {
            let policy = existing.ok_or_else(Failure::not_found)?;
            let (before, after) = if is_removal { (now.clone(), without()) } else { (without(), now.clone()) };
            return Ok(Self { kind, policy, exists, before, after });
        }
        let policy = read(kind, name, &call.object_with(&["pattern", "definition"])?)?;
        let mut after = now.clone();
        after.set(kind, policy.clone());
        Ok(Self { kind, policy, exists, before: now.clone(), after })
    }

    fn compare(&self, name: &VhostName, vhost: &VhostTopology, management: &Management) -> Value {
        let mut things: Vec<(Target, &str)> =
            vhost.queues.values().map(|queue| (Target::Queue(queue.queue_type()), queue.name.as_str())).collect();
        things.extend(vhost.exchanges.keys().map(|exchange| (Target::Exchange, exchange.as_str())));
        things.sort_unstable_by_key(|(_, name)| *name);
        let began = management.now().0;
        let (mut matched, mut in_force, mut changed, mut dropped) = (0, 0, 0, 0);
        let (mut changing, mut same) = (Vec::new(), Vec::new());
        let mut shadows: BTreeMap<String, u64> = BTreeMap::new();
        let mut is_cut = false;
        for (target, thing) in things {
            if management.now().0.saturating_sub(began) > PATIENCE_MS {
                is_cut = true;
                break;
            }
            let is_matched = self.policy.matches(target, thing);
            let was = self.before.get(self.kind, &self.policy.name).is_some_and(|old| old.matches(target, thing));
            if !is_matched && !was {
                continue;
            }
            let queue = vhost.queues.get(&QueueName::new(thing)).filter(|_| target != Target::Exchange);
            let own = queue.map(|queue| &queue.arguments);
            let mut compared = self.compare_one(target, thing, is_matched, own);
            if compared.is_changed
                && let Some(queue) = queue
            {
                let goes = goes(queue, &management.broker.options_under(queue, compared.after.as_deref()));
                dropped += goes;
                compared.shown["messages"] = queue.statistics.numbers.get(QueueNumber::Ready).into();
                compared.shown["dropped"] = goes.into();
            }
            matched += u64::from(is_matched);
            in_force += u64::from(compared.in_force);
            changed += u64::from(compared.is_changed);
            if let Some(other) = compared.displaced {
                *shadows.entry(other).or_default() += 1;
            }
            let list = if compared.is_changed { &mut changing } else { &mut same };
            if list.len() < ITEMS_MAX { list.push(compared.shown) } else { is_cut = true }
        }
        changing.append(&mut same);
        is_cut |= changing.len() > ITEMS_MAX;
        changing.truncate(ITEMS_MAX);
        let shadows = shadows.into_iter().map(|(name, count)| {
            let priority = self.before.get(self.kind, &name).map(|policy| policy.priority);
            json!({"name": name, "priority": priority, "count": count})
        });
        json!({
            "policy": render(name, &self.policy),
            "exists": self.exists,
            "matched": matched,
            "in_force": in_force,
            "shadowed": if self.after.get(self.kind, &self.policy.name).is_some() { matched - in_force } else { 0 },
            "changed": changed,
            "dropped": dropped,
            "items": changing,
            "shadows": shadows.collect::<Vec<_>>(),
            "truncated": is_cut,
        })
    }

    fn compare_one(
        &self,
        target: Target,
        thing: &str,
        is_matched: bool,
        own_arguments: Option<&FieldTable>,
    ) -> Compared {
        let (before, after) = (self.before.applied(target, thing), self.after.applied(target, thing));
        let of_kind = |applied: &Option<Arc<AppliedPolicy>>| {
            applied.as_ref().and_then(|applied| match self.kind {
                PolicyKind::Regular => applied.policy.clone(),
                PolicyKind::Operator => applied.operator_policy.clone(),
            })
        };
        let (old, new) = (of_kind(&before), of_kind(&after));
        let own = Some(self.policy.name.as_str());
        let in_force = new.as_deref() == own;
        let stands_above = new.as_deref().filter(|_| is_matched && !in_force);
        let above = stands_above.and_then(|name| self.after.get(self.kind, name)).filter(|_| {
            // A policy that is removed is not shadowed.
            self.after.get(self.kind, &self.policy.name).is_some()
        });
        let changes = changes(&definition(&before), &definition(&after), own_arguments);
        let (kind, queue_type) = match target {
            Target::Exchange => ("exchange", None),
            Target::Queue(queue_type) => ("queue", Some(queue_type.name())),
        };
        Compared {
            is_changed: !changes.is_empty(),
            in_force,
            displaced: old.filter(|old| in_force && Some(old.as_str()) != own),
            shown: json!({
                "kind": kind, "name": thing, "type": queue_type, "in_force": in_force,
                "shadowed_by": above.map(|policy| json!({"name": policy.name, "priority": policy.priority})),
                "before": applied(&before), "after": applied(&after), "changes": changes,
            }),
            after,
        }
    }
}

/// How many ready messages would be too many at once: they are dropped, or become dead letters. For a limit of bytes that is
/// about right: as if all had the same size.
fn goes(queue: &Queue, options: &QueueOptions) -> u64 {
    if options.overflow != Overflow::DropHead {
        return 0;
    }
    let numbers = &queue.statistics.numbers;
    let (ready, bytes) = (numbers.get(QueueNumber::Ready), numbers.get(QueueNumber::ReadyBytes));
    let share = |most| u128::from(ready) * u128::from(bytes.saturating_sub(most)) / u128::from(bytes.max(1));
    let too_large = options.max_length_bytes.map_or(0, |most| u64::try_from(share(most)).unwrap_or(ready));
    options.max_length.map_or(0, |most| ready.saturating_sub(most)).max(too_large)
}

fn definition(applied: &Option<Arc<AppliedPolicy>>) -> Map<String, Value> {
    applied.as_ref().map(|applied| applied.definition.clone()).unwrap_or_default()
}

fn applied(applied: &Option<Arc<AppliedPolicy>>) -> Value {
    json!({
        "policy": applied.as_ref().and_then(|applied| applied.policy.clone()),
        "operator_policy": applied.as_ref().and_then(|applied| applied.operator_policy.clone()),
        "definition": definition(applied),
    })
}

/// The keys whose values differ, as they are in force beside the queue's own arguments: of two numbers the lower one counts, of all
/// else what the queue was declared with.
fn changes(before: &Map<String, Value>, after: &Map<String, Value>, own: Option<&FieldTable>) -> Vec<Value> {
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let in_force = |policies: &Map<String, Value>, key: &str| {
        let (value, own) = (policies.get(key), own.and_then(|own| own.find(&format!("x-{key}"))));
        match (value.and_then(Value::as_i64), own.map(FieldValue::as_integer)) {
            (_, None) => value.cloned(),
            (Some(value), Some(Some(own))) => Some(value.min(own).into()),
            (None, Some(Some(own))) => Some(own.into()),
            // A text, the same on both sides.
            (_, Some(None)) => None,
        }
    };
    let keys = after.keys().chain(gone).map(|key| (key, in_force(before, key), in_force(after, key)));
    let differing = keys.filter(|(_, before, after)| before != after);
    differing.map(|(key, before, after)| json!({"key": key, "before": before, "after": after})).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_queue_was_declared_with_stays_in_force() {
        let own = FieldTable(vec![
            ("x-max-length".into(), FieldValue::I32(50)),
            ("x-overflow".into(), FieldValue::string("reject-publish")),
        ]);
        let policy = |length: u64| json!({"max-length": length, "overflow": "drop-head"}).as_object().unwrap().clone();
        let (none, changed) = (Map::new(), |before: u64, after: u64| {
            vec![json!({"key": "max-length", "before": before, "after": after})]
        });
        assert_eq!(changes(&none, &policy(100), Some(&own)), [Value::Null; 0]);
        assert_eq!(changes(&none, &policy(10), Some(&own)), changed(50, 10));
        assert_eq!(changes(&policy(10), &none, Some(&own)), changed(10, 50));
        assert_eq!(changes(&none, &policy(100), None).len(), 2);
    }
}
