//! The task of an upstream: opens its link, and then writes and reads.

use std::future::poll_fn;
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tracing::debug;

use super::Upstream;
use crate::link::connect;
use crate::link::reply_buffer::ReplyBuffer;
use crate::link::socket::LinkSocket;
use larder_command::core::gateway_link::LinkMessage;

const OK: [u8; 5] = *b"+OK\r\n";

/// Serves the upstream until it fails or is closed.
pub(super) async fn run(upstream: Rc<Upstream>) {
    let outcome = serve(&upstream).await;
    if let Err(error) = &outcome
        && !upstream.is_closed()
    {
        debug!(
            "gateway connection to {} failed: {error}",
            upstream.key.address
        );
    }
    upstream.fail_pending(
        outcome.is_err_and(|error| {
            matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
        }),
    );
}

async fn serve(upstream: &Upstream) -> io::Result<()> {
    let mut socket = tokio::select! {
        connected = open(upstream) => connected?,
        // The handshake may still wait for its turn.
        () = poll_fn(|cx| upstream.poll_closed(cx)) => return Ok(()),
    };
    upstream.state.borrow_mut().is_connected = true;
    let mut input = ReplyBuffer::new();
    poll_fn(|cx| upstream.poll(&mut socket, &mut input, cx)).await
}

/// Opens the link, and waits until a worker of the other node serves it. Until then the requests
/// stay unsent, so they can still go to another node.
async fn open(upstream: &Upstream) -> io::Result<Box<LinkSocket>> {
    let mut socket = connect(&upstream.hub, upstream.key.address).await?;
    upstream.state.borrow_mut().peer = Some(socket.peer);

    let node = upstream.hub.cluster.router.view().node_id;
    let mut message = Vec::new();
    LinkMessage::Open { node }.encode_into(&mut message);
    socket.write_all(&message).await?;
    socket.flush().await?;

    let mut reply = OK;
    socket.read_exact(&mut reply).await?;
    if reply != OK {
        return Err(io::Error::other("the node has refused the link"));
    }
    Ok(socket)
}
