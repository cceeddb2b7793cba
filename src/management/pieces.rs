//! A long text on its way: made piece by piece, as the client takes it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::Write as _;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Frame;

use super::answer::{Answer, Content};
use super::turns::HeldTurns;

/// How the text is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Identity,
    Gzip,
}

/// See the module's documentation.
pub(super) struct Pieces {
    /// Made ahead, as they are sent.
    ready: VecDeque<Vec<u8>>,
    /// None behind the last.
    left: Option<Box<dyn Iterator<Item = Vec<u8>> + Send>>,
    coding: Coding,
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// Others get their turn between two pieces.
    yielded: bool,
    _turns: HeldTurns,
}

impl Pieces {
    pub(super) fn new(
        pieces: impl Iterator<Item = Vec<u8>> + Send + 'static,
        coding: Coding,
        turns: HeldTurns,
    ) -> Self {
        let encoder = (coding == Coding::Gzip).then(|| GzEncoder::new(Vec::new(), Compression::fast()));
        Self { ready: VecDeque::new(), left: Some(Box::new(pieces)), coding, encoder, yielded: true, _turns: turns }
    }

    /// Makes about so many bytes ahead. If those are all, the answer tells its length.
    pub(super) async fn gather(&mut self, bytes_max: usize) {
        let mut bytes = 0;
        while bytes <= bytes_max
            && let Some(mut piece) = self.next()
        {
            bytes += piece.len();
            piece.shrink_to_fit();
            self.ready.push_back(piece);
            tokio::task::yield_now().await;
        }
    }

    /// An answer with these as its body, of a content type.
    pub(super) fn body_of(self, mut answer: Answer, kind: &'static str) -> Answer {
        if self.coding == Coding::Gzip {
            answer = answer.header(CONTENT_ENCODING, "gzip");
        }
        if self.left.is_none() {
            answer = answer.header(CONTENT_LENGTH, &self.ready.iter().map(Vec::len).sum::<usize>().to_string());
        }
        Answer { content: Content::Stream(kind, Body::new(self)), ..answer }
    }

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
            match self.ready.pop_front().or_else(|| self.next()) {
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
