//! Field tables and properties as JSON, and back.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Number, Value};

use crate::model::message::{Message, Properties};
use crate::model::table::{ARGUMENTS_MAX, FieldTable, FieldValue, check_table};

use super::answer::Failure;

/// A table as a JSON object.
#[must_use]
pub(crate) fn table_to_json(table: &FieldTable) -> Value {
    Value::Object(table.0.iter().map(|(key, value)| (key.to_string(), value_to_json(value))).collect())
}

fn value_to_json(value: &FieldValue) -> Value {
    match value {
        FieldValue::Bool(value) => (*value).into(),
        FieldValue::F32(value) => float(f64::from(*value)),
        FieldValue::F64(value) => float(*value),
        FieldValue::Decimal { scale, value } => float(f64::from(*value) / 10f64.powi(i32::from(*scale))),
        FieldValue::LongString(bytes) | FieldValue::Binary(bytes) => text(bytes),
        FieldValue::Array(values) => values.iter().map(value_to_json).collect(),
        FieldValue::Timestamp(seconds) => (*seconds).into(),
        FieldValue::Table(table) => table_to_json(table),
        FieldValue::Void => "undefined".into(),
        integer @ (FieldValue::I8(_)
        | FieldValue::U8(_)
        | FieldValue::I16(_)
        | FieldValue::U16(_)
        | FieldValue::I32(_)
        | FieldValue::U32(_)
        | FieldValue::I64(_)) => integer.as_integer().into(),
    }
}

/// One that JSON has no number for is a text: an export with a null could not be imported.
fn float(value: f64) -> Value {
    Number::from_f64(value).map_or_else(|| value.to_string().into(), Value::Number)
}

/// Text, or what stands for bytes that are none.
fn text(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => format!("Not UTF-8, base64 is: {}", STANDARD.encode(bytes)).into(),
    }
}

/// A field that may be left out, or be null. Templates easily make a number of a text, which is not to count as left out.
pub(crate) fn optional_text<'a>(object: &'a Map<String, Value>, key: &str) -> Result<Option<&'a str>, Failure> {
    let value = object.get(key).filter(|value| !value.is_null());
    value.map(|value| value.as_str().ok_or_else(|| Failure::bad_request(format!("{key} has to be a text")))).transpose()
}

/// The `arguments` of a definition; none where they are empty in any way.
pub(crate) fn arguments_of(definition: &Map<String, Value>) -> Result<FieldTable, Failure> {
    match definition.get("arguments").filter(|value| !value.is_null() && *value != "") {
        Some(Value::Object(arguments)) => json_to_arguments(arguments),
        Some(other) if !other.as_array().is_some_and(Vec::is_empty) => {
            Err(Failure::bad_request("arguments have to be an object"))
        }
        Some(_) | None => Ok(FieldTable::default()),
    }
}

/// As [`json_to_table`], with no more values than a method may have.
pub(crate) fn json_to_arguments(arguments: &Map<String, Value>) -> Result<FieldTable, Failure> {
    // The broker adds the type to what a client declares, and what is exported has to be imported again.
    let added = usize::from(arguments.contains_key("x-queue-type"));
    if arguments.values().map(count_values).sum::<usize>() > ARGUMENTS_MAX + added {
        return Err(Failure::bad_request(format!("the arguments have more than {ARGUMENTS_MAX} values")));
    }
    json_to_table(arguments)
}

/// This one, and those in it.
fn count_values(value: &Value) -> usize {
    match value {
        Value::Array(values) => 1 + values.iter().map(count_values).sum::<usize>(),
        Value::Object(map) => 1 + map.values().map(count_values).sum::<usize>(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 1,
    }
}

/// A JSON object as a table. Nulls are refused, with RabbitMQ's reason; and so is whatever could be written to the log and not read again.
pub(crate) fn json_to_table(map: &Map<String, Value>) -> Result<FieldTable, Failure> {
    let (table, mut encoded) = (json_to_pairs(map)?, Vec::new());
    table.encode(&mut encoded);
    check_table(&encoded[4..]).map_err(|error| Failure::bad_request(error.to_string()))?;
    Ok(table)
}

fn json_to_pairs(map: &Map<String, Value>) -> Result<FieldTable, Failure> {
    let mut table = FieldTable::default();
    for (key, value) in map {
        if key.len() > 255 {
            return Err(Failure::bad_request("the name of an argument or header is longer than 255 bytes"));
        }
        table.push(key, json_to_value(value)?);
    }
    Ok(table)
}

fn json_to_value(value: &Value) -> Result<FieldValue, Failure> {
    Ok(match value {
        Value::Null => return Err(Failure::bad_request("null_not_allowed")),
        Value::Bool(value) => FieldValue::Bool(*value),
        Value::String(text) => FieldValue::string(text),
        Value::Array(values) => FieldValue::Array(values.iter().map(json_to_value).collect::<Result<_, _>>()?),
        Value::Object(map) => FieldValue::Table(json_to_pairs(map)?),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => FieldValue::I64(integer),
            (None, Some(float)) => FieldValue::F64(float),
            (None, None) => return Err(Failure::bad_request("a number is out of range")),
        },
    })
}

/// The properties of a message as JSON; what it does not have is left out.
#[must_use]
pub(crate) fn properties_to_json(message: &Message) -> Value {
    let properties = message.properties();
    let mut map = Map::new();
    let mut put = |name: &str, value: Option<Value>| {
        if let Some(value) = value {
            map.insert(name.to_owned(), value);
        }
    };
    put("cluster_id", properties.cluster_id.map(text));
    put("app_id", properties.app_id.map(text));
    put("user_id", properties.user_id.map(text));
    put("type", properties.kind.map(text));
    put("timestamp", properties.timestamp.map(Value::from));
    put("message_id", properties.message_id.map(text));
    put("expiration", properties.expiration.map(text));
    put("reply_to", properties.reply_to.map(text));
    put("correlation_id", properties.correlation_id.map(text));
    put("priority", properties.priority.map(Value::from));
    put("delivery_mode", properties.delivery_mode.map(Value::from));
    let headers = properties.headers.and_then(|_| properties.header_table().ok());
    put("headers", headers.as_ref().map(table_to_json));
    put("content_encoding", properties.content_encoding.map(text));
    put("content_type", properties.content_type.map(text));
    Value::Object(map)
}

/// The bytes of properties that a JSON object names; others than basic properties are ignored.
pub(crate) fn json_to_properties(map: &Map<String, Value>) -> Result<Vec<u8>, Failure> {
    let short = |name: &'static str| match map.get(name) {
        None => Ok(None),
        Some(Value::String(text)) if text.len() <= 255 => Ok(Some(text.as_bytes())),
        Some(_) => Err(bad(name, "not_string")),
    };
    let number = |name: &'static str, max: u64| match map.get(name) {
        None => Ok(None),
        Some(value) => value.as_u64().filter(|number| *number <= max).map(Some).ok_or_else(|| bad(name, "not_int")),
    };
    let octet = |name| Ok(number(name, 255)?.and_then(|number| u8::try_from(number).ok()));
    let mut headers = None;
    if let Some(value) = map.get("headers") {
        let table = match value {
            Value::Object(map) => json_to_table(map)?,
            Value::Array(list) if list.is_empty() => FieldTable::default(),
            _ => return Err(bad("headers", "not_table")),
        };
        let mut encoded = Vec::new();
        table.encode(&mut encoded);
        headers = Some(encoded);
    }
    let properties = Properties {
        content_type: short("content_type")?,
        content_encoding: short("content_encoding")?,
        // Without the length in front.
        headers: headers.as_ref().and_then(|table| table.get(4..)),
        delivery_mode: octet("delivery_mode")?,
        priority: octet("priority")?,
        correlation_id: short("correlation_id")?,
        reply_to: short("reply_to")?,
        expiration: short("expiration")?,
        message_id: short("message_id")?,
        timestamp: number("timestamp", u64::MAX)?,
        kind: short("type")?,
        user_id: short("user_id")?,
        app_id: short("app_id")?,
        cluster_id: short("cluster_id")?,
        ..Properties::default()
    };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    Ok(encoded)
}

fn bad(name: &str, what: &str) -> Failure {
    Failure::bad_request(Value::Array(vec![what.into(), name.into()]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::message::Envelope;

    #[test]
    fn numbers_that_json_lacks_do_not_spoil_an_export() {
        let table =
            FieldTable(vec![("a".into(), FieldValue::F64(f64::NAN)), ("b".into(), FieldValue::F32(f32::INFINITY))]);
        assert!(json_to_table(table_to_json(&table).as_object().unwrap()).is_ok());
    }

    #[test]
    fn properties_come_back_as_they_were() {
        let json = json!({
            "cluster_id": "cl", "app_id": "app", "user_id": "guest", "type": "t", "timestamp": 1_700_000_000,
            "message_id": "m", "expiration": "600000", "reply_to": "r", "correlation_id": "c", "priority": 4,
            "delivery_mode": 2, "headers": {"b": true, "f": 1.5, "i": 1, "l": [1, "a"], "s": "x", "t": {"k": "v"}},
            "content_encoding": "utf-8", "content_type": "application/json"
        });
        let raw = json_to_properties(json.as_object().unwrap()).unwrap();
        let properties = Properties::parse(&raw).unwrap();
        let envelope = Envelope { exchange: b"", routing_key: b"q" };
        let message = Message::new(&mut Vec::new(), envelope, &properties, b"body");
        assert_eq!(properties_to_json(&message), json);
    }

    #[test]
    fn what_is_no_property_is_named() {
        for bad in
            [json!({"delivery_mode": "two"}), json!({"priority": 256}), json!({"type": 1}), json!({"headers": [1]})]
        {
            assert!(json_to_properties(bad.as_object().unwrap()).is_err(), "{bad}");
        }
        assert!(json_to_properties(json!({"headers": {"n": null}}).as_object().unwrap()).is_err());
        assert!(json_to_properties(json!({"headers": [], "unknown": 1}).as_object().unwrap()).is_ok());
    }

    #[test]
    fn bytes_and_times_are_shown() {
        let table = FieldTable(vec![
            ("time".into(), FieldValue::Timestamp(7)),
            ("bytes".into(), FieldValue::Binary(vec![0, 1, 199].into())),
            ("decimal".into(), FieldValue::Decimal { scale: 1, value: 15 }),
        ]);
        let expected = json!({"time": 7, "bytes": "Not UTF-8, base64 is: AAHH", "decimal": 1.5});
        assert_eq!(table_to_json(&table), expected);
    }
}
