//! Which bindings of an exchange a message follows, and why it does not follow the others, for people who ask. Routing itself
//! decides: it is given a table that has this exchange alone, so that the answer cannot differ from what happens.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::header_table::{Pairs, read_pairs};
use super::headers::first_unmet;
use super::{Facts, QueueTarget, RoutingTable, Targets};
use crate::model::entity::{Binding, Destination, Exchange, ExchangeKind, render};
use crate::model::ids::QueueId;
use crate::model::names::QueueName;
use crate::model::table::{FieldTable, FieldValue};

/// Characters of a value that a reason has: there is one for each binding.
const SHOWN_MAX: usize = 100;

/// Whether the way depends on what else is bound: one binding of all is followed.
#[must_use]
pub fn picks_one(kind: ExchangeKind) -> bool {
    match kind {
        ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash | ExchangeKind::Random | ExchangeKind::LocalRandom => {
            true
        }
        ExchangeKind::Direct
        | ExchangeKind::Fanout
        | ExchangeKind::Topic
        | ExchangeKind::Headers
        | ExchangeKind::RecentHistory => false,
    }
}

/// Whether a message follows each of these bindings, which are all that the exchange has.
#[must_use]
pub fn followed(exchange: &Exchange, bindings: &[Arc<Binding>], key: &[u8], facts: &Facts<'_>) -> Vec<bool> {
    let mut table = RoutingTable::default();
    table.insert_exchange(&Exchange { alternate: None, ..exchange.clone() });
    for (number, binding) in (0u64..).zip(bindings) {
        let target = QueueTarget { id: QueueId(number), shard: 0 };
        if !picks_one(exchange.kind) {
            // Each leads to a queue of its own: where it leads does not matter.
            let queue = QueueName::new(&number.to_string());
            table.insert_queue(queue.clone(), target);
            table.bind(&Binding { destination: Destination::Queue(queue), ..(**binding).clone() });
            continue;
        }
        // Destinations share the messages by their names, so they keep them.
        match &binding.destination {
            Destination::Queue(queue) => table.insert_queue(queue.clone(), target),
            Destination::Exchange(name) => {
                let behind = QueueName::new(&format!("\0{name}"));
                table.insert_queue(behind.clone(), target);
                let fanout = Exchange { name: name.clone(), kind: ExchangeKind::Fanout, ..exchange.clone() };
                table.insert_exchange(&Exchange { alternate: None, ..fanout });
                let destination = Destination::Queue(behind);
                table.bind(&Binding { source: name.clone(), destination, ..(**binding).clone() });
            }
        }
        table.bind(binding);
    }
    let mut targets = Targets::default();
    let routed = table.route(exchange.name.as_str().as_bytes(), &[key], facts, &mut targets);
    let mut is_followed = vec![false; bindings.len()];
    for target in targets.queues().iter().filter(|_| routed.is_ok()) {
        let number = usize::try_from(target.id.0).unwrap_or(usize::MAX);
        let Some(binding) = bindings.get(number) else { continue };
        is_followed[number] = true;
        if picks_one(exchange.kind) {
            // Bindings to one destination are one to it.
            let same = bindings.iter().map(|other| other.destination == binding.destination);
            is_followed = same.collect();
        }
    }
    is_followed
}

/// Why a message follows a binding.
#[must_use]
pub fn why(kind: ExchangeKind, binding: &Binding, key: &[u8]) -> String {
    let (own, key) = (shown(binding.key.as_bytes()), shown(key));
    match kind {
        ExchangeKind::Direct => format!("the routing key is {key}"),
        ExchangeKind::Topic => format!("{own} matches {key}"),
        ExchangeKind::Headers => "the headers are as it asks".to_owned(),
        ExchangeKind::Fanout | ExchangeKind::RecentHistory => "a fanout exchange follows every binding".to_owned(),
        ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash => "the hash of the message leads here".to_owned(),
        ExchangeKind::Random | ExchangeKind::LocalRandom => "drawn by lot this time".to_owned(),
    }
}

/// Why a message does not follow each of these bindings.
#[must_use]
pub fn why_not(kind: ExchangeKind, bindings: &[Arc<Binding>], key: &[u8], facts: &Facts<'_>) -> Vec<String> {
    let content = facts.headers.filter(|_| kind == ExchangeKind::Headers).unwrap_or_default();
    let (pairs, headers) = (read_pairs(content), FieldTable::decode(content).unwrap_or_default());
    let texts = headers.0.iter().map(|(name, value)| (&**name, text(value))).collect();
    let why_not = |binding: &Arc<Binding>| match kind {
        ExchangeKind::Direct => {
            format!("the routing key is {}, not {}", shown(key), shown(binding.key.as_bytes()))
        }
        ExchangeKind::Topic => why_no_topic(binding.key.as_bytes(), key),
        ExchangeKind::Headers => why_no_headers(binding, &pairs, &texts),
        ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash => {
            "the hash of the message leads elsewhere".to_owned()
        }
        ExchangeKind::Random | ExchangeKind::LocalRandom => "another one was drawn by lot this time".to_owned(),
        // They follow every binding.
        ExchangeKind::Fanout | ExchangeKind::RecentHistory => "it leads nowhere".to_owned(),
    };
    bindings.iter().map(why_not).collect()
}

/// A key as text that is safe to read, empty ones by name.
fn shown(key: &[u8]) -> String {
    if key.is_empty() { "empty".to_owned() } else { String::from_utf8_lossy(key).into_owned() }
}

fn why_no_topic(pattern: &[u8], key: &[u8]) -> String {
    let words = |key: &[u8]| -> Vec<String> {
        if key.is_empty() { Vec::new() } else { key.split(|byte| *byte == b'.').map(shown).collect() }
    };
    let (wanted, found) = (words(pattern), words(key));
    // Up to the first `#`, words stand against words.
    let fixed = wanted.iter().position(|word| word == "#").unwrap_or(wanted.len());
    let pairs = || wanted.iter().take(fixed).zip(&found).zip(1..);
    if let Some(((wanted, found), at)) = pairs().find(|((wanted, found), _)| *wanted != "*" && wanted != found) {
        return format!("word {at} is {found}, not {wanted}");
    }
    let least = wanted.iter().filter(|word| *word != "#").count();
    if found.len() < least || fixed == wanted.len() {
        let more = if fixed == wanted.len() { "" } else { " or more" };
        return format!("{} has {} words, {} asks for {least}{more}", shown(key), found.len(), shown(pattern));
    }
    format!("what follows the # of {} is not in {}", shown(pattern), shown(key))
}

fn why_no_headers(binding: &Binding, headers: &Pairs<'_>, texts: &BTreeMap<&str, String>) -> String {
    let quantifier = binding.arguments.find("x-match").and_then(FieldValue::as_str).unwrap_or("all");
    if quantifier.starts_with("any") {
        return "no header is as it asks, and it asks for any of them".to_owned();
    }
    let Some(name) = first_unmet(&binding.arguments, headers) else {
        return "the headers are not as it asks".to_owned();
    };
    match texts.get(&*name).zip(binding.arguments.find(&name)) {
        None => format!("there is no header {name}"),
        Some((found, wanted)) => format!("the header {name} is {found}, not {}", text(wanted)),
    }
}

fn text(value: &FieldValue) -> String {
    let text = value.as_str().map_or_else(|| render(value), str::to_owned);
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
