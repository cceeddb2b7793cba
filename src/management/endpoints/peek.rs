//! Looking at the messages of a queue where they are. Nothing is different afterwards.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::model::browse::{Section, Seen};
use crate::model::entity::{Queue, QueueType, age_ms};
use crate::model::ids::Timestamp;
use crate::model::message::Message;
use crate::model::names::ConsumerTag;
use crate::model::request::Ask;

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::fields::properties_to_json;
use super::super::filter::Filter;
use super::super::lazy_json::{JsonList, LazyJson};
use super::super::turns::Extent;
use super::super::walk::{Cursor, Walk, offset_since, read_stream};
use super::exchanges::begin;
use super::queues::{Encoding, body_of, encode};

const COUNT: u64 = 50;
const COUNT_MAX: u64 = 500;
/// Bytes of each body that are shown.
const PAYLOAD: u64 = 4096;
const PAYLOAD_MAX: u64 = 1 << 20;
/// Messages that one request looks at, and bytes of memory that they take.
const LOOKED_AT_MAX: u64 = 4096;
const BYTES_MAX: usize = 16 << 20;
/// Likewise parts of a stream, each of which may be a read of a MiB.
const PARTS_MAX: usize = 32;

/// What a request wants to see.
struct Wanted {
    cursor: Cursor,
    skip: u64,
    count: u64,
    payload: usize,
    /// Bytes of text behind which it gets no more.
    text_max: usize,
    filter: Filter,
    /// Of a stream: what came then or later.
    since: Option<Timestamp>,
}

impl Wanted {
    fn is_met(&self, shown: &JsonList) -> bool {
        shown.count() >= self.count || shown.bytes() >= self.text_max
    }

    fn read(object: &Map<String, Value>, now: Timestamp, messages_max: usize) -> Result<Self, Failure> {
        let number = |key: &str, default: u64, least: u64, most: u64| match object.get(key) {
            None | Some(Value::Null) => Ok(default),
            Some(value) => value
                .as_u64()
                .filter(|number| (least..=most).contains(number))
                .ok_or_else(|| Failure::bad_request(format!("{key} has to be a number from {least} to {most}"))),
        };
        let section = match object.get("state").map(Value::as_str) {
            None | Some(Some("ready")) => Section::Ready,
            Some(Some("unacked")) => Section::Unacked,
            Some(_) => return Err(Failure::bad_request("state has to be ready or unacked")),
        };
        let cursor = match object.get("cursor") {
            None | Some(Value::Null) => None,
            Some(value) => {
                let cursor = value.as_str().and_then(Cursor::parse).filter(|cursor| cursor.section == section);
                Some(cursor.ok_or_else(|| Failure::bad_request("cursor is not one of an answer for this state"))?)
            }
        };
        let offset = number("offset", 0, 0, u64::MAX)?;
        let since = object.get("since").filter(|since| !since.is_null()).map(|since| {
            let ago = |age: &str| age_ms(age).map(|age| now.0.saturating_sub(age));
            let time = since.as_u64().or_else(|| since.as_str().and_then(ago)).map(Timestamp);
            time.ok_or_else(|| Failure::bad_request("since has to be milliseconds since 1970, or an age such as 1h"))
        });
        Ok(Self {
            cursor: cursor.unwrap_or_else(|| Cursor::first(section)),
            skip: if cursor.is_some() { 0 } else { offset },
            count: number("count", COUNT, 1, COUNT_MAX)?,
            payload: usize::try_from(number("payload_bytes", PAYLOAD, 0, PAYLOAD_MAX)?).unwrap_or(usize::MAX),
            text_max: 2 * messages_max.min(BYTES_MAX),
            filter: Filter::parse(object.get("filter"))?,
            since: since.transpose()?,
        })
    }
}

/// Shows messages where they are.
pub(crate) async fn peek(mut call: Call) -> Result<Answer, Failure> {
    call.take_turn(Extent::Payloads).await?;
    let (name, vhost) = call.visible_vhost(0)?;
    let queue = Arc::clone(vhost.queues.get(call.name(1)).ok_or_else(Failure::not_found)?);
    let wanted = Wanted::read(&call.object()?, call.management.now(), call.management.settings.messages_max)?;
    let ask = Ask::CheckAccess { reads: queue.name.clone(), writes: None };
    begin(&call, &name)?.ask(ask).await.map_err(|exception| Failure::not_authorised(exception.reply_text()))?;
    let _look = call.management.looks.turn().await;
    let page = if queue.queue_type() == QueueType::Stream {
        peek_stream(&call, &queue, &wanted).await?
    } else {
        peek_queue(&call, &queue, &wanted).await?
    };
    Ok(Answer::lazy(page))
}

async fn peek_queue(call: &Call, queue: &Queue, wanted: &Wanted) -> Result<LazyJson, Failure> {
    let mut walk = Walk { queue: queue.id, cursor: wanted.cursor, skip: wanted.skip };
    let (mut shown, mut looked_at, mut bytes) = (JsonList::default(), 0, 0);
    let now = call.management.now();
    let cursor = 'looks: loop {
        let Some(part) = walk.go_on(&call.management).await? else { break None };
        // Passing over many messages is work as well.
        looked_at += u64::from(part.is_empty());
        for seen in part {
            looked_at += 1;
            bytes += seen.message.cost();
            let position = walk.pass_by(&seen);
            if wanted.filter.matches(&seen.message) {
                shown.push(&render(&seen, position, wanted.payload, now));
            }
            if wanted.is_met(&shown) || looked_at >= LOOKED_AT_MAX || bytes >= BYTES_MAX {
                break 'looks Some(walk.cursor.text());
            }
        }
        if looked_at >= LOOKED_AT_MAX {
            break Some(walk.cursor.text());
        }
    };
    Ok(page(shown, looked_at, cursor))
}

/// The same of a stream: positions are offsets, and all that is kept is ready.
async fn peek_stream(call: &Call, stream: &Queue, wanted: &Wanted) -> Result<LazyJson, Failure> {
    let (mut shown, mut looked_at, mut bytes) = (JsonList::default(), 0, 0);
    let now = call.management.now();
    let (mut next, mut parts) = (wanted.cursor.position.max(wanted.skip), 0);
    let since = wanted.since.filter(|_| next == 0);
    if let Some(time) = since {
        let (recent, _) = call.management.broker.recent_of_stream(stream.id, u64::MAX).await;
        next = offset_since(&call.management, stream.id, time, recent).await?;
    }
    let cursor = 'looks: loop {
        if wanted.cursor.section == Section::Unacked {
            break None;
        }
        let (recent, mut messages) = call.management.broker.recent_of_stream(stream.id, next).await;
        // What readers cannot see is passed over.
        let mut end = messages.last().map_or(next, |(offset, _)| offset + 1);
        if next < recent {
            (messages, end) = read_stream(&call.management, stream, next).await?.unwrap_or((Vec::new(), recent));
        }
        if end == next {
            break None;
        }
        for (offset, message) in messages {
            next = offset + 1;
            looked_at += 1;
            bytes += message.cost();
            let is_older = since.is_some_and(|time| message.arrival().age_ms(now) > now.0.saturating_sub(time.0));
            if !is_older && wanted.filter.matches(&message) {
                let mut one = render_message(&message, offset, wanted.payload, now);
                one["state"] = "ready".into();
                shown.push(&one);
            }
            if wanted.is_met(&shown) || looked_at >= LOOKED_AT_MAX || bytes >= BYTES_MAX {
                break 'looks Some(Cursor { position: next, ..wanted.cursor }.text());
            }
        }
        // Also where there was nothing to show, as of batches that are compressed.
        (next, parts) = (end, parts + 1);
        if parts >= PARTS_MAX {
            break Some(Cursor { position: next, ..wanted.cursor }.text());
        }
    };
    Ok(page(shown, looked_at, cursor))
}

fn page(shown: JsonList, looked_at: u64, cursor: Option<String>) -> LazyJson {
    let fields = [("messages", Value::Null), ("looked_at", looked_at.into()), ("cursor", cursor.into())];
    LazyJson::object(
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        vec![("messages", shown.into())],
    )
}

fn render(seen: &Seen, position: u64, payload_max: usize, now: Timestamp) -> Value {
    let mut shown = render_message(&seen.message, position, payload_max, now);
    shown["state"] = if seen.holder.is_some() { "unacked" } else { "ready" }.into();
    shown["redelivered"] = seen.redelivered.into();
    if let Some((tag, delivered)) = &seen.holder {
        shown["consumer_tag"] = tag.as_ref().map(ConsumerTag::as_str).into();
        shown["delivered"] = delivered.0.into();
    }
    shown
}

fn render_message(message: &Message, position: u64, payload_max: usize, now: Timestamp) -> Value {
    let mut body = body_of(message);
    let length = body.len();
    body.truncate(payload_max);
    if let (true, Err(error)) = (length > payload_max, std::str::from_utf8(&body))
        && error.error_len().is_none()
    {
        // Only the last character was cut: the rest is text.
        body.truncate(error.valid_up_to());
    }
    let is_cut = body.len() < length;
    let (payload, encoding) = encode(body, Encoding::Auto);
    json!({
        "position": position,
        "redelivered": false,
        "arrived": now.0.saturating_sub(message.arrival().age_ms(now)),
        "exchange": String::from_utf8_lossy(message.exchange()),
        "routing_key": String::from_utf8_lossy(message.routing_key()),
        "properties": properties_to_json(message),
        "payload": payload,
        "payload_encoding": encoding,
        "payload_bytes": length,
        "truncated": is_cut,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_shown_is_refused() {
        let read = |value: Value| Wanted::read(value.as_object().unwrap(), Timestamp(0), BYTES_MAX);
        for bad in [
            json!({"count": 0}),
            json!({"count": 501}),
            json!({"state": "gone"}),
            json!({"cursor": "r.1"}),
            json!({"cursor": "u.1.1.1"}),
            json!({"payload_bytes": PAYLOAD_MAX + 1}),
            json!({"offset": -1}),
            json!({"since": "5x"}),
            json!({"since": -1}),
        ] {
            assert!(read(bad.clone()).is_err(), "{bad}");
        }
        assert!(
            read(json!({"state": "unacked", "cursor": "u.1.1.1", "offset": 5})).is_ok_and(|wanted| wanted.skip == 0)
        );
    }
}
