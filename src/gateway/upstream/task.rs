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
use larder_command::core::link::LinkMessage;
use larder_store::write_order::PRECISION_MS;

const OK: [u8; 5] = *b"+OK\r\n";

/// Serves the upstream until it fails or is closed.
pub(super) async fn run(upstream: Rc<Upstream>) {
    let outcome = serve(&upstream).await;
    if let Err(error) = &outcome
        && !upstream.is_closed()
    {
        debug!(
            "gateway connection to {} failed: {error}",
            upstream.address()
        );
    }
    upstream.fail_pending(
        outcome.is_err_and(|error| {
            matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
        }),
    );
}

async fn serve(upstream: &Upstream) -> io::Result<()> {
    let mut stream = tokio::select! {
        connected = open(upstream) => connected?,
        // The handshake may still wait for its turn.
        () = poll_fn(|cx| upstream.poll_closed(cx)) => return Ok(()),
    };
    upstream.state.borrow_mut().is_connected = true;
    let mut input = ReplyBuffer::new();
    poll_fn(|cx| upstream.poll(&mut stream, &mut input, cx)).await
}

/// Opens the link, and shows the other node this one's clock. It can then tell how long a write was
/// on its way.
async fn open(upstream: &Upstream) -> io::Result<Box<LinkSocket>> {
    let hub = &upstream.hub;
    let mut stream = connect(hub, upstream.address()).await?;
    upstream.state.borrow_mut().peer = Some(stream.peer);
    // A reading that has waited for a busy worker would hide the same wait of the requests behind
    // it.
    for _ in 0..2 {
        let now_ms = hub.clock.mono_ms();
        let mut message = Vec::new();
        LinkMessage::Open {
            node: hub.cluster.router.view().node_id,
            now_ms,
        }
        .encode_into(&mut message);
        stream.write_all(&message).await?;
        stream.flush().await?;
        let mut reply = OK;
        stream.read_exact(&mut reply).await?;
        if reply != OK {
            return Err(io::Error::other("the node has refused the link"));
        }
        if hub.clock.mono_ms() - now_ms <= PRECISION_MS.unsigned_abs() {
            break;
        }
    }
    Ok(stream)
}
