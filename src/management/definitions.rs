//! Export and import of definitions: everything but messages, as RabbitMQ writes it.
//!
//! ```text
//! body or file ── document ──► Plan (checked as a whole) ──► Items, applied one by one ──► Report
//! ```
//!
//! A document that is not valid changes nothing. What another broker could do and this one cannot (plugins' parameters,
//! mirroring, types of queues and exchanges) is left out and told one by one. The report compares the definitions before
//! with those after: it says what happened, not what was meant.

mod document;
mod export;
mod fault;
mod item;
mod mismatch;
mod plan;
mod report;

use std::collections::{BTreeMap, BTreeSet};

use axum::http::HeaderName;
use serde_json::{Map, Value};

use crate::broker::Topology;
use crate::model::names::VhostName;

use super::Management;
use super::answer::{Answer, Failure};
use super::call::Call;
use super::passwords::PasswordRules;

use item::{Item, Operations, View};
use plan::{Ground, Others, Plan};
use report::{Outcome, Report};

pub(super) use export::{export, export_vhost};
pub(super) use mismatch::policy_remark;

/// The sums of an import's report, for those who did not ask for all of it.
const SUMMARY: HeaderName = HeaderName::from_static("x-import-summary");

/// Imports definitions for the broker itself, from files that are given by name and text, and logs what came of it. The policies of
/// several come last and together: one that a later file replaces is not to hold for a moment. Whether nothing was refused.
///
/// # Errors
/// A file and all that is wrong with it, a line each, for whoever starts the broker; nothing of it is imported, nor any policy.
pub async fn import_texts(management: &Management, files: &[(&str, &[u8])]) -> Result<bool, (String, String)> {
    let (mut policies, mut has_refusals) = (BTreeMap::new(), false);
    let mut note = |report: Report, name: &str| {
        has_refusals |= report.has_refusals;
        report.log(name);
    };
    for &(name, text) in files {
        let mut plan = plan_of(management, text).map_err(|error| (name.to_owned(), error))?;
        let postponed = plan.items.extract_if(.., |item| files.len() > 1 && matches!(item, Item::Policy(..)));
        policies.extend(postponed.map(|item| (item.key(), item)));
        // Whatever room there is: clients that have taken all of it are not to keep the broker from starting.
        let before = View::of(management, &plan.vhosts_of_bindings());
        note(carry_out(management, plan, before).await, name);
    }
    if !policies.is_empty() {
        let mut plan = Plan::default();
        plan.items.extend(policies.into_values());
        note(carry_out(management, plan, View::of(management, &BTreeSet::new())).await, "the policies of these files");
    }
    Ok(!has_refusals)
}

fn plan_of(management: &Management, text: &[u8]) -> Result<Plan, String> {
    let topology = management.broker.topology();
    // Only a broker that runs can be told to lift the limit of a vhost, or to delete the queues that fill it.
    let ground = Ground { is_all_or_nothing: false, ..Ground::of(management, &topology) };
    Plan::make(&ground, &document::parse(text)?, None).map_err(|failure| failure.explanation())
}

/// Looks at definitions before there is a broker to import them: vhosts and users that they speak of, and do not make, may be
/// there.
///
/// # Errors
/// All that is wrong with them, whatever the broker has, a line each.
pub fn check_text(text: &[u8], passwords: &PasswordRules, default_queue_type: &'static str) -> Result<(), String> {
    let topology = Topology::default();
    let ground =
        Ground { topology: &topology, passwords, default_queue_type, others: Others::Assumed, is_all_or_nothing: true };
    let plan = Plan::make(&ground, &document::parse(text)?, None);
    plan.map(drop).map_err(|failure| failure.explanation())
}

pub(super) async fn import(call: Call) -> Result<Answer, Failure> {
    let document = document::of_call(&call)?;
    finish(&call, &document, None).await
}

pub(super) async fn import_vhost(call: Call) -> Result<Answer, Failure> {
    let name = call.vhost_name(0);
    if call.topology.vhost(&name).is_none() {
        return Err(Failure::missing("vhost_not_found"));
    }
    let document = document::of_call(&call)?;
    finish(&call, &document, Some(name)).await
}

/// 204 with the sums in a header, as RabbitMQ's clients expect it, or 200 with the report for those who ask for it.
async fn finish(call: &Call, document: &Map<String, Value>, vhost: Option<VhostName>) -> Result<Answer, Failure> {
    // RabbitMQ's clients get RabbitMQ's answer.
    let is_told = call.query.has_safeguard("dry_run") || call.query.is_true("report");
    let plan = Plan::make(&Ground::of(&call.management, &call.topology), document, vhost.as_ref());
    let plan = plan.map_err(|failure| if is_told { failure.telling() } else { failure })?;
    for item in &plan.items {
        if let Item::Policy(vhost, _, policy) = item {
            super::endpoints::policies::try_pattern(call, vhost, policy).await?;
        }
    }
    let now = View::of(&call.management, &plan.vhosts_of_bindings());
    plan.check_room(&call.management.broker, &now)?;
    if call.query.has_safeguard("dry_run") {
        return Ok(Answer::json(foretell(plan, &now).document()));
    }
    let report = carry_out(&call.management, plan, now).await;
    report.log(call.identity.acting_user().as_str());
    let answer = if call.query.is_true("report") { Answer::json(report.document()) } else { Answer::done() };
    Ok(answer.header(SUMMARY, &report.summary()))
}

/// Says what an import would do, as far as that can be told without doing it.
fn foretell(plan: Plan, now: &View) -> Report {
    let outcomes = plan.items.iter().map(|item| expected(item, now)).collect();
    told(plan, outcomes, Report::new(true))
}

/// Applies everything, in RabbitMQ's order but for policies. What exists is kept as it is, as far as it is topology.
async fn carry_out(management: &Management, plan: Plan, before: View) -> Report {
    /// So many are not waited for one by one, and no more wait in memory for the disk.
    const ITEMS_OF_WRITE: usize = 128;
    let mut operations = Operations::default();
    let mut refusals = Vec::with_capacity(plan.items.len());
    // Those that may drop messages come together, and behind the exchanges and bindings that are to take these.
    let mut policies = BTreeMap::<_, Vec<_>>::new();
    let mut grants = BTreeMap::<_, Vec<_>>::new();
    for item in &plan.items {
        if let Item::Permission(user, vhost, permission) = item {
            grants.entry(user).or_default().push((vhost.clone(), permission.clone()));
        }
    }
    for item in &plan.items {
        if let Item::Permission(user, ..) = item
            && let Some(permissions) = grants.remove(user)
        {
            // What is refused of them is tried again by its item, which tells why.
            let _ = management.broker.grant(user, permissions);
        }
        if let Item::Policy(vhost, kind, policy) = item
            && before.has_queue_for(vhost, *kind, policy)
        {
            policies.entry(vhost).or_default().push((*kind, policy));
            refusals.push(None);
        } else {
            refusals.push(item.apply(management, &before, &mut operations).await.err());
        }
        if refusals.len() % ITEMS_OF_WRITE == 0 {
            management.broker.wait_until_durable().await;
        }
    }
    for (vhost, policies) in policies {
        // The report tells of those whose vhost is gone.
        let _ = management.broker.set_policies(vhost, &policies);
    }
    management.broker.wait_until_durable().await;
    let after = View::of(management, &plan.vhosts_of_bindings());
    let (mut report, mut outcomes) = (Report::new(false), Vec::with_capacity(refusals.len()));
    for (item, refusal) in plan.items.iter().zip(refusals) {
        let (is_refused, outcome) = (refusal.is_some(), happened(item, &before, &after, refusal));
        report.has_refusals |= is_refused && matches!(outcome, Outcome::Skipped(_));
        outcomes.push(outcome);
    }
    told(plan, outcomes, report)
}

fn told(plan: Plan, outcomes: Vec<Outcome>, mut report: Report) -> Report {
    for (item, outcome) in plan.items.iter().zip(outcomes) {
        report.add(item.kind(), item.name(), outcome);
    }
    for (kind, name, outcome) in plan.settled {
        report.add(kind, name, outcome);
    }
    for (kind, remark) in plan.parts {
        report.add_part(kind, remark);
    }
    report
}

/// What would become of a definition.
fn expected(item: &Item, now: &View) -> Outcome {
    match (item.current(now), item.wanted(now)) {
        (None, Some(_)) => Outcome::Made,
        (current, wanted) if current == wanted => Outcome::Unchanged,
        (Some(current), Some(wanted)) if item.is_kept() => Outcome::Skipped(kept(&current, &wanted)),
        (current, wanted) => Outcome::Changed(changed(current, wanted)),
    }
}

/// What has become of a definition; `refusal` is why the broker did not do what it was asked.
fn happened(item: &Item, before: &View, after: &View, refusal: Option<String>) -> Outcome {
    let (old, new, wanted) = (item.current(before), item.current(after), item.wanted(after));
    match (old, new, wanted) {
        (None, Some(new), Some(wanted)) if new == wanted => Outcome::Made,
        (old, new, wanted) if new == wanted && old == new => Outcome::Unchanged,
        (old, new, wanted) if new == wanted => Outcome::Changed(changed(old, new)),
        (_, Some(new), Some(wanted)) if item.is_kept() && refusal.is_none() => Outcome::Skipped(kept(&new, &wanted)),
        _ => Outcome::Skipped(refusal.map_or_else(
            || "somebody else has changed it meanwhile".to_owned(),
            |refusal| refusal.replace('\n', " ").trim().to_owned(),
        )),
    }
}

/// Why an exchange or a queue is not as the document has it.
fn kept(current: &Value, wanted: &Value) -> String {
    let mut differences = Vec::new();
    differ("", current, wanted, &mut |path, current, wanted| {
        differences.push(format!("{path} is {}, in the file {}", shown(current), shown(wanted)));
    });
    format!("it is there already and stays as it is: {}", differences.join(", "))
}

/// What of a definition is another than before.
fn changed(before: Option<Value>, after: Option<Value>) -> String {
    let mut differences = Vec::new();
    differ("", &before.unwrap_or_default(), &after.unwrap_or_default(), &mut |path, before, after| {
        differences.push(match path {
            // Nobody is helped by the hashes.
            "password_hash" => "the password".to_owned(),
            // They may have passwords.
            _ if path.ends_with("uri") => format!("{path} is another one"),
            "" => format!("{} → {}", shown(before), shown(after)),
            _ => format!("{path} {} → {}", shown(before), shown(after)),
        });
    });
    differences.join(", ")
}

fn differ(path: &str, current: &Value, wanted: &Value, tell: &mut dyn FnMut(&str, &Value, &Value)) {
    let (Value::Object(ours), Value::Object(theirs)) = (current, wanted) else {
        if current != wanted {
            tell(path, current, wanted);
        }
        return;
    };
    let names: BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    for name in names {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        let value = |map: &Map<String, Value>| map.get(name).cloned().unwrap_or_default();
        differ(&path, &value(ours), &value(theirs), tell);
    }
}

fn shown(value: &Value) -> String {
    if value.is_null() { "not set".to_owned() } else { value.to_string() }
}
