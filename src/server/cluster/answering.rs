//! Browsers and some libraries send a request again when a connection that they have used before ends without a word. The broker
//! that led may have carried it out, and the next one would publish or purge a second time.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::http::Socket;

const IN_DOUBT: &str =
    r#"{"error":"in_doubt","reason":"the broker has gone before it answered: the request may have taken effect"}"#;

/// A connection of HTTP that does not end in silence after a request that must not be repeated.
pub(super) struct Answering {
    socket: Box<dyn Socket>,
    /// Such a request has begun to come, and its answer has not begun to go.
    owes_answer: bool,
}

impl Answering {
    pub(super) fn new(socket: Box<dyn Socket>) -> Self {
        Self { socket, owes_answer: false }
    }

    /// Waits for nothing: a client that waits for an answer has room for one.
    fn tell_doubt(&mut self, context: &mut Context<'_>) {
        if !std::mem::take(&mut self.owes_answer) {
            return;
        }
        let head = "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-type: application/json";
        let answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{IN_DOUBT}", IN_DOUBT.len());
        let _ = Pin::new(&mut self.socket).poll_write(context, answer.as_bytes());
        let _ = Pin::new(&mut self.socket).poll_flush(context);
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.tell_doubt(&mut Context::from_waker(Waker::noop()));
    }
}

impl AsyncRead for Answering {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        let new = &buffer.filled()[before..];
        self.owes_answer |= new.starts_with(b"POST ") || new.starts_with(b"DELETE ");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Answering {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.owes_answer &= slices.first().is_some_and(|first| first.starts_with(b"HTTP/1.1 100 "));
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tell_doubt(context);
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
