//! Waiting for the two ends of a client's task: its own socket, and the link to the node that leads.

use std::io;

use tokio::io::{AsyncWriteExt as _, Interest};

use crate::model::output::Output;

use super::super::super::connection::with_read_buffer;
use super::super::super::stream::Stream;

/// Sees to it that the node that leads gets what a client has said last. That ends the link when it has read all; if this one did
/// before, its next answer would meet a reset, and it would read no more.
pub(super) async fn end_link(mut link: Stream, output: &mut Output) -> io::Result<()> {
    let mut has_answers = true;
    while !output.is_empty() {
        // It takes no requests while too many answers wait.
        if ready(Some(&link), has_answers, true).await? {
            let read = with_read_buffer(false, |buffer| link.try_read(buffer));
            unless_blocked(read.map(|length| has_answers = length > 0))?;
        }
        unless_blocked(link.send(output))?;
    }
    link.shutdown().await?;
    tokio::io::copy(&mut link, &mut tokio::io::sink()).await.map(drop)
}

/// Waits until a socket can be read or written, as far as that is wanted. Whether it can be read.
pub(super) async fn ready(stream: Option<&Stream>, reading: bool, writing: bool) -> io::Result<bool> {
    let interest = match (reading, writing) {
        (true, true) => Interest::READABLE | Interest::WRITABLE,
        (true, false) => Interest::READABLE,
        (false, true) => Interest::WRITABLE,
        (false, false) => return std::future::pending().await,
    };
    let Some(stream) = stream else { return std::future::pending().await };
    let ready = stream.ready(interest).await?;
    Ok(reading && (ready.is_readable() || ready.is_read_closed()))
}

pub(super) fn unless_blocked(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        outcome => outcome,
    }
}
