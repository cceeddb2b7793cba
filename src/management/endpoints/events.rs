//! Events as they happen, for whoever keeps reading.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use hyper::body::Frame;
use serde_json::json;

use crate::broker::events::{Feed, Reading};

use super::super::Management;
use super::super::answer::{Answer, Content, Failure};
use super::super::call::Call;
use super::super::subscriber::Subscriber;
use super::stream::event;

type Next = Pin<Box<dyn Future<Output = (Option<Reading>, Reader)> + Send>>;

/// Who follows the events.
struct Reader {
    feed: Feed,
    management: Arc<Management>,
    subscriber: Subscriber,
}

/// A body that has one line for each event, and no end.
struct Lines {
    next: Next,
}

/// Every event from now on is a line of JSON: `event` is what happened, the rest are its fields. A reader who is too slow
/// gets a line `{"lagged": COUNT}` for those that are missing. The answer ends when the reader is no administrator any more.
pub(crate) async fn follow(call: Call) -> Result<Answer, Failure> {
    let (subscriber, management) = (Subscriber::of(&call), call.management);
    let body = Body::new(Lines { next: next(Reader { feed: management.broker.feed(), management, subscriber }) });
    Ok(Answer::with(StatusCode::OK, Content::Stream("application/x-ndjson", body)))
}

fn next(mut reader: Reader) -> Next {
    Box::pin(async move {
        let Reader { feed, management, subscriber } = &mut reader;
        let reading = feed.next().await;
        let may_read = subscriber.renew(management).await && subscriber.identity.is_administrator();
        (reading.filter(|_| may_read), reader)
    })
}

fn line(reading: &Reading) -> String {
    let value = match reading {
        Reading::Lagged(count) => json!({"lagged": count}),
        Reading::Event(notice) => event(notice),
    };
    format!("{value}\n")
}

impl hyper::body::Body for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let (reading, reader) = ready!(self.next.as_mut().poll(context));
        let Some(reading) = reading else { return Poll::Ready(None) };
        self.next = next(reader);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from(line(&reading))))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::events::Notice;

    #[test]
    fn a_line_has_the_event_and_its_fields() {
        let notice = Notice::new("queue.deleted").text("name", "jobs");
        assert_eq!(line(&Reading::Event(Arc::new(notice))), "{\"event\":\"queue.deleted\",\"name\":\"jobs\"}\n");
        assert_eq!(line(&Reading::Lagged(7)), "{\"lagged\":7}\n");
    }
}
