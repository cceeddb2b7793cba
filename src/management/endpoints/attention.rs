//! What needs somebody's attention, as far as the caller may see it.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::model::names::VhostName;
use crate::model::narrow::narrow;

use super::super::answer::{Answer, Failure};
use super::super::attention::{Finding, Severity};
use super::super::call::Call;

/// Findings that are told when the caller does not say how many.
const LIMIT: u64 = 100;
const LIMIT_MAX: u64 = 500;

/// A number of findings that a query asks for.
fn count(call: &Call, name: &str, default: u64) -> Result<usize, Failure> {
    let count = match call.query.get(name).map(str::parse::<u64>) {
        None => default,
        Some(Ok(count)) if (1..=LIMIT_MAX).contains(&count) => count,
        Some(_) => return Err(Failure::bad_request(format!("{name} has to be a number from 1 to {LIMIT_MAX}"))),
    };
    Ok(narrow(count, "at most 500"))
}

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let (limit, each) = (count(&call, "limit", LIMIT)?, count(&call, "each", LIMIT_MAX)?);
    let least = match call.query.get("severity") {
        None => Severity::Notice,
        Some(name) => Severity::ALL
            .into_iter()
            .find(|severity| severity.name() == name)
            .ok_or_else(|| Failure::bad_request("severity has to be critical, warning or notice"))?,
    };
    let vhost = call.query.get("vhost").map(VhostName::new);
    let kind = call.query.get("kind");
    let (findings, nodes) = (call.management.attention.findings(), call.management.node.cluster());
    let is_wanted = |finding: &&Finding| {
        finding.trouble.severity() <= least
            && kind.is_none_or(|kind| finding.trouble.kind() == kind)
            && (vhost.is_none() || finding.vhost() == vhost.as_ref())
            && finding.is_visible_to(&call.identity)
            && !finding.is_over(&nodes)
    };
    let wanted: Vec<&Finding> = findings.iter().filter(is_wanted).collect();
    let mut answer = Map::new();
    answer.insert("at".into(), call.management.now().0.into());
    answer.insert("total".into(), wanted.len().into());
    for severity in Severity::ALL {
        let count = wanted.iter().filter(|finding| finding.trouble.severity() == severity).count();
        answer.insert(severity.name().into(), count.into());
    }
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    let mut items = Vec::new();
    for finding in wanted {
        let of_kind = kinds.entry(finding.trouble.kind()).or_default();
        *of_kind += 1;
        if *of_kind <= each && items.len() < limit {
            items.push(finding.to_json());
        }
    }
    let kinds = kinds.into_iter().map(|(kind, count)| (kind.to_owned(), Value::from(count)));
    answer.insert("kinds".into(), Value::Object(kinds.collect()));
    answer.insert("items".into(), items.into());
    Ok(Answer::json(Value::Object(answer)))
}
