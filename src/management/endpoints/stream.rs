//! What is on a screen, as it changes: answers of the API as server-sent events, made when the reader takes them.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::{HeaderName, StatusCode};
use hyper::body::Frame;
use serde_json::{Map, Value, json};

use crate::broker::events::{Notice, RecentReader, Since};

use super::super::Management;
use super::super::answer::{Answer, Content, Failure};
use super::super::call::Call;
use super::super::dispatch::ask;
use super::super::fields::table_to_json;
use super::super::identity::not_administrator;
use super::super::node::Target;
use super::super::streams::{Cost, Place};
use super::super::subscriber::Subscriber;

const TOPICS_MAX: usize = 8;
/// Bytes of the lists of all topics together.
const LISTS_MAX: usize = 8 << 20;
/// The topic of what happens in the broker.
const EVENTS: &str = "events";
/// After this time something is sent even if nothing has changed, in milliseconds.
const SILENCE_MS: u64 = 5_000;
/// So often it is looked whether the reader may go on, also where topics take so long that they are asked for more rarely.
const CHECK_MS: u64 = 1_000;
/// After this time the reader has to come again, and to log in again.
const LIFE_MS: u64 = 600_000;

/// A topic, and what was last sent of it.
struct Topic {
    address: String,
    /// 0 for nothing.
    digest: u32,
}

/// One subscription.
struct Subscription {
    management: Arc<Management>,
    /// The node that was asked.
    target: Target,
    subscriber: Subscriber,
    peer: Option<IpAddr>,
    topics: Vec<Topic>,
    /// Who reads events as well, and the number of the last one.
    events: Option<(RecentReader, Option<u64>)>,
    began_ms: u64,
    sent_ms: u64,
    due_ms: u64,
    cost: Cost,
    _place: Place,
}

type Next = Pin<Box<dyn Future<Output = (Option<String>, Subscription)> + Send>>;

/// A body that makes its batches when it is asked for them.
struct Batches {
    next: Next,
}

pub(crate) async fn follow(call: Call) -> Result<Answer, Failure> {
    let asked = call.query.all("topic");
    if asked.is_empty() || asked.len() > TOPICS_MAX {
        return Err(Failure::bad_request(format!("topic has to be there 1 to {TOPICS_MAX} times")));
    }
    let wants_events = asked.iter().any(|topic| topic == EVENTS);
    if wants_events && !call.identity.is_administrator() {
        return Err(not_administrator());
    }
    let last =
        call.headers.get("last-event-id").and_then(|id| id.to_str().ok()).or_else(|| call.query.get("last_event_id"));
    let user = call.identity.acting_user();
    let place = Place::take(&call.management, user.as_str()).map_err(Failure::unavailable)?;
    let addresses = asked.iter().filter(|topic| *topic != EVENTS);
    let mut topics: Vec<Topic> = addresses.map(|address| Topic { address: address.clone(), digest: 0 }).collect();
    let number = last.and_then(|id| resume(id, &mut topics));
    let events = wants_events.then(|| (call.management.broker.recent_events(), number));
    let subscription = Subscription {
        began_ms: call.management.now().0,
        sent_ms: 0,
        due_ms: 0,
        cost: Cost::default(),
        topics,
        events,
        subscriber: Subscriber::of(&call),
        peer: call.peer,
        management: call.management,
        target: call.target,
        _place: place,
    };
    let body = Body::new(Batches { next: Box::pin(next(subscription)) });
    let answer = Answer::with(StatusCode::OK, Content::Stream("text/event-stream", body));
    // Proxies are not to gather what is sent.
    Ok(answer.header(HeaderName::from_static("x-accel-buffering"), "no"))
}

/// Takes over what a reader has by the id of the last batch. The number of the last event; none when the id is of other topics.
fn resume(id: &str, topics: &mut [Topic]) -> Option<u64> {
    let mut parts = id.split('-');
    let number = u64::from_str_radix(parts.next()?, 16).ok()?;
    let digests: Vec<u32> = parts.map(|part| u32::from_str_radix(part, 16).ok()).collect::<Option<_>>()?;
    if digests.len() != topics.len() {
        return None;
    }
    for (topic, digest) in topics.iter_mut().zip(digests) {
        topic.digest = digest;
    }
    Some(number)
}

/// Waits until there is something to send. None at the end of the subscription.
async fn next(mut subscription: Subscription) -> (Option<String>, Subscription) {
    loop {
        let now = subscription.management.now().0;
        if now < subscription.due_ms {
            subscription.management.node.pause(CHECK_MS.min(subscription.due_ms - now)).await;
        }
        if !subscription.may_go_on().await {
            return (None, subscription);
        }
        let began = subscription.management.now().0;
        let is_due = began >= subscription.due_ms;
        if !is_due && began.saturating_sub(subscription.sent_ms) < SILENCE_MS {
            continue;
        }
        let batch = subscription.batch(began, is_due).await;
        let ended = subscription.management.now().0;
        if is_due {
            let took_ms = subscription.cost.of(ended.saturating_sub(began));
            subscription.due_ms = ended + subscription.management.streams.pause_ms(took_ms);
        }
        if batch.is_some() {
            subscription.sent_ms = ended;
            return (batch, subscription);
        }
    }
}

impl Subscription {
    /// Whether the reader is still who it was, with the permissions of now.
    async fn may_go_on(&mut self) -> bool {
        self.management.now().0.saturating_sub(self.began_ms) < LIFE_MS
            && self.subscriber.renew(&self.management).await
            && (self.events.is_none() || self.subscriber.identity.is_administrator())
    }

    /// What has changed since the last batch; none when nothing has and the reader knows that all is well.
    async fn batch(&mut self, now_ms: u64, has_topics: bool) -> Option<String> {
        let (mut changed, mut failed, mut room) = (Vec::new(), Map::new(), LISTS_MAX);
        for at in (0..self.topics.len()).filter(|_| has_topics) {
            let address = self.topics[at].address.clone();
            let answer =
                ask((&self.management, self.target.clone()), &self.subscriber.identity, self.peer, &address, room)
                    .await;
            room = room.saturating_sub(answer.as_ref().map_or(0, String::len));
            let digest = match &answer {
                Ok(text) => crc32c::crc32c(text.as_bytes()),
                Err((status, reason)) => crc32c::crc32c_append((*status).into(), reason.as_bytes()),
            };
            // 0 stands for nothing.
            let digest = digest.max(1);
            if std::mem::replace(&mut self.topics[at].digest, digest) == digest {
                continue;
            }
            match answer {
                Ok(text) => changed.push(format!("{}:{text}", Value::from(address))),
                Err((status, reason)) => _ = failed.insert(address, json!({"status": status, "reason": reason})),
            }
        }
        let since = self.events.as_mut().map(|(reader, number)| {
            let since = reader.since(*number);
            *number = Some(since.newest);
            since
        });
        let Since { notices, missed, newest } = since.unwrap_or_default();
        let is_news = !changed.is_empty() || !failed.is_empty() || !notices.is_empty() || missed > 0;
        if !is_news && now_ms.saturating_sub(self.sent_ms) < SILENCE_MS {
            return None;
        }
        let digests: String = self.topics.iter().map(|topic| format!("-{:08x}", topic.digest)).collect();
        let events: Vec<Value> = notices.iter().map(|notice| event(notice)).collect();
        Some(format!(
            "id: {newest:x}{digests}\ndata: {{\"at\":{now_ms},\"topics\":{{{}}},\"failed\":{},\"events\":{},\"missed_events\":{missed}}}\n\n",
            changed.join(","),
            Value::Object(failed),
            Value::Array(events),
        ))
    }
}

/// An event as an object: `event` is what happened, the rest are its fields.
pub(super) fn event(notice: &Notice) -> Value {
    let mut value = json!({"event": notice.key});
    if let (Value::Object(line), Value::Object(fields)) = (&mut value, table_to_json(&notice.fields)) {
        line.extend(fields);
    }
    value
}

impl hyper::body::Body for Batches {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let (batch, subscription) = ready!(self.next.as_mut().poll(context));
        let Some(batch) = batch else {
            // Not to be asked again.
            self.next = Box::pin(std::future::pending());
            return Poll::Ready(None);
        };
        self.next = Box::pin(next(subscription));
        Poll::Ready(Some(Ok(Frame::data(Bytes::from(batch)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_brings_back_what_the_reader_has() {
        let topics = || vec![Topic { address: "a".into(), digest: 0 }, Topic { address: "b".into(), digest: 0 }];
        let mut known = topics();
        assert_eq!(resume("1f-0000000a-ffffffff", &mut known), Some(31));
        assert_eq!(known.iter().map(|topic| topic.digest).collect::<Vec<_>>(), [10, u32::MAX]);
        for other in ["", "1f", "1f-0a", "1f-0a-0b-0c", "x-0a-0b", "1f-0a-zz", "1f-0a-100000000"] {
            let mut topics = topics();
            assert_eq!(resume(other, &mut topics), None, "{other}");
            assert!(topics.iter().all(|topic| topic.digest == 0));
        }
    }
}
