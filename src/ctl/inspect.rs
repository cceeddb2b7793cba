//! Looking at a running broker without changing it: what needs attention, messages where they are, where one would go, what a
//! policy would do, who may do what, and what changes.

use serde_json::{Map, Value, json};

use crate::model::date::rfc3339;

use super::call::Call;
use super::client::{Pieces, Reply, encode, path};
use super::error::{CtlError, code};
use super::format::{Formatter, Rows};
use super::parameters::parse_json;
use super::verb::{Done, Group, Verb};

const PREVIEW: &str =
    "[--vhost <vhost>] [--priority <priority>] [--apply-to <apply-to>] [--delete] <name> [<pattern> <definition>]";

/// Only `warren ctl` has them.
const fn verb(
    group: Group,
    name: &'static str,
    usage: &'static str,
    about: &'static str,
    run: fn(&Call<'_>) -> Done,
) -> Verb {
    Verb::new(group, name, usage, about, run).of(&[])
}

pub(crate) const VERBS: &[Verb] = &[
    verb(
        Group::Monitoring,
        "attention",
        "[--vhost <vhost>] [--severity <severity>] [--kind <kind>] [--each <count>] [--limit <limit>]",
        "Lists what needs somebody's attention, the most important first",
        attention,
    ),
    verb(
        Group::Queues,
        "peek_messages",
        "[--vhost <vhost>] [--state <ready|unacked>] [--offset <offset>] [--count <count>] [--cursor <cursor>] [--key <text>] \
         [--headers <json>] [--body <text>] <queue>",
        "Shows messages where they are; the queue stays as it was",
        peek_messages,
    ),
    verb(
        Group::Monitoring,
        "route_message",
        "[--vhost <vhost>] [--headers <json>] <exchange> [<routing-key>]",
        "Tells where a message would go, and why not elsewhere; nothing is published",
        route_message,
    ),
    verb(Group::Policies, "preview_policy", PREVIEW, "Tells what a policy would change, or does now", preview_policy),
    verb(
        Group::Policies,
        "preview_operator_policy",
        PREVIEW,
        "Tells what an operator policy would change, or does now",
        preview_operator_policy,
    ),
    verb(
        Group::AccessControl,
        "test_permission",
        "[--vhost <vhost>] <username> <configure|write|read> <queue|exchange> <name> [<routing-key>]",
        "Tells whether a user may do something, and which pattern decides",
        test_permission,
    ),
    verb(
        Group::Monitoring,
        "watch",
        "[--duration <seconds>] <address> [<address> ...]",
        "Follows answers of the API as they change, such as overview or 'queues?page=1'",
        watch,
    ),
];

/// A body with the options that were given.
fn with_options(call: &Call<'_>, options: &[&str]) -> Map<String, Value> {
    let given = options.iter().filter_map(|name| Some((*name, call.arguments.option(name)?)));
    given.map(|(name, value)| (name.to_owned(), value.into())).collect()
}

/// The answer, or the broker's words for what is not there.
fn answered(reply: Reply, what: &str) -> Result<Value, CtlError> {
    if reply.status == 404 {
        return Err(CtlError::plain(code::DATA, format!("{what} was not found")));
    }
    Ok(reply.success()?.json())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().into_iter().flatten()
}

fn attention(call: &Call<'_>) -> Done {
    call.banner("Listing what needs attention ...");
    let given = ["vhost", "severity", "kind", "each", "limit"]
        .into_iter()
        .filter_map(|name| call.arguments.option(name).map(|value| format!("{name}={}", encode(value))));
    let found = call.client.get(&format!("/api/attention?{}", given.collect::<Vec<_>>().join("&")))?;
    let mut rows = Rows::new(&["severity", "kind", "title", "why", "action", "since"]);
    let is_for_people = matches!(call.formatter(), Formatter::Table | Formatter::PrettyTable);
    for mut item in items(&found, "items").cloned() {
        if let Some(ms) = item["since"].as_u64().filter(|_| is_for_people) {
            item["since"] = rfc3339(ms).into();
        }
        rows.push_fields(&item);
    }
    call.rows(&rows)
}

fn peek_messages(call: &Call<'_>) -> Done {
    let (queue, vhost) = (call.argument(0), call.vhost());
    call.banner(&format!("Looking at messages of queue '{queue}' in vhost '{vhost}' ..."));
    let mut body = with_options(call, &["state", "cursor"]);
    for name in ["offset", "count"] {
        if let Some(number) = call.arguments.number::<u64>(name)? {
            body.insert(name.to_owned(), number.into());
        }
    }
    body.insert("filter".to_owned(), filter(call)?);
    let reply = call.client.post(&path(&["queues", vhost, queue, "peek"]), &Value::Object(body))?;
    let found = answered(reply, "The queue")?;
    call.document(&found, || {
        let mut text = String::from("position\trouting_key\tproperties\tpayload\n");
        for message in items(&found, "messages") {
            let (position, properties) = (&message["position"], &message["properties"]);
            let (key, payload) = (&message["routing_key"], &message["payload"]);
            text.push_str(&format!("{position}\t{key}\t{properties}\t{payload}\n"));
        }
        if let Some(cursor) = found["cursor"].as_str() {
            text.push_str(&format!("There may be more: --cursor {cursor}\n"));
        }
        text
    })
}

/// The filter that `--key`, `--headers` and `--body` make.
pub(super) fn filter(call: &Call<'_>) -> Result<Value, CtlError> {
    let mut filter = with_options(call, &["body"]);
    if let Some(key) = call.arguments.option("key") {
        filter.insert("routing_key".to_owned(), key.into());
    }
    if let Some(headers) = call.arguments.option("headers") {
        filter.insert("headers".to_owned(), parse_json(headers)?);
    }
    Ok(Value::Object(filter))
}

fn route_message(call: &Call<'_>) -> Done {
    let (exchange, key, vhost) = (call.argument(0), call.argument(1), call.vhost());
    call.banner(&format!("Asking where a message to exchange '{exchange}' in vhost '{vhost}' would go ..."));
    let headers = call.arguments.option("headers").map(parse_json).transpose()?;
    let body = json!({"exchange": exchange, "routing_key": key, "headers": headers.unwrap_or_default()});
    let found = answered(call.client.post(&path(&["vhosts", vhost, "route"]), &body)?, "The exchange")?;
    call.document(&found, || {
        let mut lines = String::new();
        for exchange in items(&found, "exchanges") {
            lines.push_str(&format!("exchange {} ({})\n", text(&exchange["name"]), text(&exchange["type"])));
            for (sign, list) in [("+", "matched"), ("-", "missed")] {
                for binding in items(exchange, list) {
                    let (kind, name) = (text(&binding["destination_type"]), text(&binding["destination"]));
                    lines.push_str(&format!("  {sign} {kind} {name}: {}\n", text(&binding["why"])));
                }
            }
        }
        let queues: Vec<&str> = items(&found, "queues").map(|queue| text(&queue["name"])).collect();
        let end = if queues.is_empty() { "nowhere".to_owned() } else { queues.join(", ") };
        lines + &format!("It would go to: {end}\n")
    })
}

fn preview_policy(call: &Call<'_>) -> Done {
    preview(call, "policies")
}

fn preview_operator_policy(call: &Call<'_>) -> Done {
    preview(call, "operator-policies")
}

fn preview(call: &Call<'_>, kind: &str) -> Done {
    let (name, pattern, definition, vhost) = (call.argument(0), call.argument(1), call.argument(2), call.vhost());
    call.banner(&format!("Comparing vhost \"{vhost}\" with and without policy \"{name}\" ..."));
    let body = if call.arguments.has("delete") {
        json!({"delete": true})
    } else if call.rest(1).is_empty() {
        json!({})
    } else {
        json!({
            "pattern": pattern,
            "definition": parse_json(definition)?,
            "priority": call.arguments.number::<i64>("priority")?.unwrap_or(0),
            "apply-to": call.arguments.option("apply-to").unwrap_or("all"),
        })
    };
    let found = answered(call.client.post(&path(&[kind, vhost, name, "preview"]), &body)?, "The policy")?;
    call.document(&found, || {
        let mut lines = format!(
            "It matches {}, is in force for {} and shadowed for {}; {} change.\n",
            found["matched"], found["in_force"], found["shadowed"], found["changed"]
        );
        for item in items(&found, "items") {
            let changes =
                items(item, "changes").map(|it| format!("{}: {} -> {}", text(&it["key"]), it["before"], it["after"]));
            let changes: Vec<String> = changes.collect();
            let end = match (item["shadowed_by"]["name"].as_str(), changes.is_empty()) {
                (Some(other), _) => format!("shadowed by {other}"),
                (None, true) => "no change".to_owned(),
                (None, false) => changes.join(", "),
            };
            lines.push_str(&format!("{} {}\t{end}\n", text(&item["kind"]), text(&item["name"])));
        }
        lines
    })
}

fn test_permission(call: &Call<'_>) -> Done {
    let (user, vhost) = (call.argument(0), call.vhost());
    call.banner(&format!("Testing a permission of user \"{user}\" in vhost \"{vhost}\" ..."));
    let mut body = json!({
        "user": user, "vhost": vhost, "permission": call.argument(1), "resource": call.argument(2), "name": call.argument(3),
    });
    if let Some(key) = call.rest(4).first() {
        body["routing_key"] = key.as_str().into();
    }
    let found = answered(call.client.post("/api/permissions/test", &body)?, "The user or the vhost")?;
    call.document(&found, || {
        let word = if found["allowed"] == true { "allowed" } else { "refused" };
        format!("{word}: {}\n", text(&found["why"]))
    })
}

fn watch(call: &Call<'_>) -> Done {
    let duration = call.arguments.number::<u64>("duration")?.map(std::time::Duration::from_secs);
    let topics: Vec<String> = call.rest(0).iter().map(|topic| format!("topic={}", encode(topic))).collect();
    let mut pieces = Pieces::default();
    let address = format!("/api/events/stream?{}", topics.join("&"));
    match call.client.stream(&address, duration, &mut |bytes| pieces.print(bytes)) {
        // `| head` has seen enough.
        Err(CtlError::File { cause, .. }) if cause.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        result => result.map(drop),
    }
}
