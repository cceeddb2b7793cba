//! Which messages of a queue are meant: by parts of their routing keys, headers and bodies.

use serde_json::{Map, Value};

use crate::model::message::{Body, Message};
use crate::model::table::{FieldTable, FieldValue};

use super::answer::Failure;
use super::fields::table_to_json;

/// Headers that a filter may name.
const HEADERS_MAX: usize = 16;
/// Bytes of a text that is looked for.
const TEXT_MAX: usize = 1024;

/// See the module's documentation. All that it names has to be there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Filter {
    routing_key: Vec<u8>,
    /// Without a value, the header has to be there.
    headers: Vec<(String, Option<String>)>,
    body: Vec<u8>,
}

impl Filter {
    /// Reads what a request says; nothing and `null` mean every message.
    pub(crate) fn parse(value: Option<&Value>) -> Result<Self, Failure> {
        let map = match value {
            None | Some(Value::Null) => return Ok(Self::default()),
            Some(Value::Object(map)) => map,
            Some(_) => return Err(Failure::bad_request("filter has to be an object")),
        };
        let text = |key: &str| match map.get(key) {
            None | Some(Value::Null) => Ok(Vec::new()),
            Some(Value::String(text)) if text.len() <= TEXT_MAX => Ok(text.clone().into_bytes()),
            Some(_) => Err(Failure::bad_request(format!("filter.{key} has to be a text of at most {TEXT_MAX} bytes"))),
        };
        let known = ["routing_key", "headers", "body"];
        if let Some(other) = map.keys().find(|key| !known.contains(&key.as_str())) {
            return Err(Failure::bad_request(format!("filter has no key {other}: routing_key, headers, body")));
        }
        let headers = match map.get("headers") {
            None | Some(Value::Null) => Vec::new(),
            Some(Value::Object(headers)) if headers.len() <= HEADERS_MAX => {
                headers.iter().map(header).collect::<Result<_, _>>()?
            }
            Some(_) => {
                return Err(Failure::bad_request(format!(
                    "filter.headers has to be an object of at most {HEADERS_MAX}"
                )));
            }
        };
        Ok(Self { routing_key: text("routing_key")?, headers, body: text("body")? })
    }

    /// As a request says it; none for every message.
    pub(crate) fn to_json(&self) -> Value {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut map = Map::new();
        if !self.routing_key.is_empty() {
            map.insert("routing_key".into(), text(&self.routing_key).into());
        }
        if !self.headers.is_empty() {
            let headers = self.headers.iter().map(|(name, value)| (name.clone(), value.clone().into())).collect();
            map.insert("headers".into(), Value::Object(headers));
        }
        if !self.body.is_empty() {
            map.insert("body".into(), text(&self.body).into());
        }
        Value::Object(map)
    }

    /// Whether a message is meant.
    pub(crate) fn matches(&self, message: &Message) -> bool {
        contains(message.routing_key(), &self.routing_key)
            && self.matches_headers(message)
            && self.matches_body(message)
    }

    fn matches_headers(&self, message: &Message) -> bool {
        if self.headers.is_empty() {
            return true;
        }
        let properties = message.properties();
        let Some(table) = properties.headers.and_then(|_| properties.header_table().ok()) else { return false };
        self.headers.iter().all(|(name, wanted)| match (table.find(name), wanted) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(value), Some(wanted)) => is_same(value, wanted),
        })
    }

    fn matches_body(&self, message: &Message) -> bool {
        if self.body.is_empty() {
            return true;
        }
        match message.body() {
            Body::Inline(bytes) => contains(bytes, &self.body),
            Body::Slices([slice]) => contains(slice, &self.body),
            Body::Slices(slices) => {
                let whole: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
                contains(&whole, &self.body)
            }
        }
    }
}

/// A header's name, and its value as text.
fn header((name, value): (&String, &Value)) -> Result<(String, Option<String>), Failure> {
    let wanted = match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    };
    if name.len().max(wanted.as_ref().map_or(0, String::len)) > TEXT_MAX {
        return Err(Failure::bad_request(format!("names and values in filter.headers have at most {TEXT_MAX} bytes")));
    }
    Ok((name.clone(), wanted))
}

/// Whether a header has this value, by what it looks like as JSON.
fn is_same(value: &FieldValue, wanted: &str) -> bool {
    if let Some(text) = value.as_str() {
        return text == wanted;
    }
    let shown = table_to_json(&FieldTable(vec![("value".into(), value.clone())]));
    let shown = &shown["value"];
    shown.as_str().map_or_else(|| shown.to_string(), str::to_owned) == wanted
}

/// Whether the bytes have the part somewhere. The search of texts takes linear time whatever is in them, so other bytes are
/// made characters for it.
fn contains(bytes: &[u8], part: &[u8]) -> bool {
    if part.is_empty() {
        return true;
    }
    let characters = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
    match (std::str::from_utf8(bytes), std::str::from_utf8(part)) {
        (Ok(text), Ok(part)) => text.contains(part),
        _ => characters(bytes).contains(&characters(part)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fields::json_to_properties;
    use super::*;
    use crate::model::message::{Envelope, Properties};

    fn message(headers: Value, body: &[u8]) -> Message {
        let raw = json_to_properties(json!({"headers": headers}).as_object().unwrap()).unwrap();
        let envelope = Envelope { exchange: b"orders", routing_key: b"orders.eu.created" };
        Message::new(&mut Vec::new(), envelope, &Properties::parse(&raw).unwrap(), body)
    }

    fn matches(filter: Value, message: &Message) -> bool {
        Filter::parse(Some(&filter)).unwrap().matches(message)
    }

    #[test]
    fn all_that_a_filter_names_has_to_be_there() {
        let message = message(json!({"tenant": "a", "n": 7, "flag": true}), b"{\"id\":4711}");
        assert!(matches(json!({}), &message) && matches(Value::Null, &message));
        assert!(matches(
            json!({"routing_key": "eu.", "headers": {"tenant": "a", "n": null}, "body": "4711"}),
            &message
        ));
        assert!(matches(json!({"headers": {"n": 7, "flag": true}}), &message));
        assert!(!matches(json!({"routing_key": "EU"}), &message) && !matches(json!({"body": "4712"}), &message));
        assert!(!matches(json!({"headers": {"tenant": "b"}}), &message));
        assert!(!matches(json!({"headers": {"other": null}}), &message));
    }

    #[test]
    fn bytes_that_are_no_text_are_searched_as_well() {
        let message = message(json!({}), b"\xff\x00abc\xfe");
        assert!(matches(json!({"body": "abc"}), &message) && !matches(json!({"body": "abd"}), &message));
    }

    #[test]
    fn what_is_no_filter_is_refused() {
        let many: Map<String, Value> = (0..=HEADERS_MAX).map(|n| (n.to_string(), Value::Null)).collect();
        let long = "x".repeat(TEXT_MAX + 1);
        for bad in [json!([]), json!({"key": "a"}), json!({"body": 5}), json!({"headers": many}), json!({"body": long})]
        {
            assert!(Filter::parse(Some(&bad)).is_err(), "{bad}");
        }
        for headers in [json!({&long: null}), json!({"a": long}), json!({"a": [long]})] {
            assert!(Filter::parse(Some(&json!({"headers": headers}))).is_err());
        }
        let filter = json!({"routing_key": "a", "headers": {"b": "c", "d": null}, "body": "e"});
        assert_eq!(Filter::parse(Some(&filter)).unwrap().to_json(), filter);
    }
}
