//! A long text on its way: made piece by piece, as the client takes it.

use std::convert::Infallible;
use std::io::Write as _;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::CONTENT_ENCODING;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Frame;

use super::answer::{Answer, Content};

/// How the text is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Identity,
    Gzip,
}

struct Pieces {
    /// None behind the last.
    left: Option<Box<dyn Iterator<Item = Vec<u8>> + Send>>,
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// Others get their turn between two pieces.
    yielded: bool,
}

impl Answer {
    /// The same with these pieces of text, of a content type, as its body.
    pub(super) fn in_pieces(
        self,
        kind: &'static str,
        pieces: impl Iterator<Item = Vec<u8>> + Send + 'static,
        coding: Coding,
    ) -> Self {
        let encoder = (coding == Coding::Gzip).then(|| GzEncoder::new(Vec::new(), Compression::fast()));
        let body = Body::new(Pieces { left: Some(Box::new(pieces)), encoder, yielded: true });
        let answer = Self { content: Content::Stream(kind, body), ..self };
        if coding == Coding::Gzip { answer.header(CONTENT_ENCODING, "gzip") } else { answer }
    }
}

impl Pieces {
    /// The next bytes to be sent, of which there may be none yet; none at all at the end.
    fn next(&mut self) -> Option<Vec<u8>> {
        let Some(piece) = self.left.as_mut()?.next() else {
            self.left = None;
            return Some(self.encoder.take()?.finish().expect("a vector takes all"));
        };
        let Some(encoder) = &mut self.encoder else { return Some(piece) };
        encoder.write_all(&piece).expect("a vector takes all");
        Some(mem::take(encoder.get_mut()))
    }
}

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        if mem::take(&mut self.yielded) {
            match self.next() {
                None => return Poll::Ready(None),
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => return Poll::Ready(Some(Ok(Frame::data(bytes.into())))),
            }
        }
        self.yielded = true;
        // Unlike a wake-up, this has the thread look at its sockets and timers before it goes on here.
        let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
        Poll::Pending
    }
}
