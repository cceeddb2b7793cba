//! Connections that a node which follows passes on as they are.

use std::io;
use std::pin::pin;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, split};

use super::super::stream::LINGER;

/// Passes a connection on until the node that leads has ended it, or a side fails. A client that has ended its own direction waits for
/// the answer; one that was sent away has a moment to go.
pub(super) async fn pass_on(
    client: impl AsyncRead + AsyncWrite + Unpin,
    leader: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let ((from_client, to_client), (from_leader, to_leader)) = (split(client), split(leader));
    let (mut up, mut down) = (pin!(copy_all(from_client, to_leader)), pin!(copy_all(from_leader, to_client)));
    tokio::select! {
        ended = &mut up => {
            ended?;
            down.await
        }
        ended = &mut down => {
            ended?;
            tokio::time::timeout(LINGER, up).await.unwrap_or(Ok(()))
        }
    }
}

async fn copy_all(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    tokio::io::copy(&mut from, &mut to).await?;
    to.shutdown().await
}
