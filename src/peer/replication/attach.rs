//! Keeps a replica attached: requests its streams, and opens their links.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::node::Node;
use crate::replication::streams::Reach;
use crate::rpc::client::RpcError;
use crate::rpc::message::RpcResponse;
use crate::transport::pool::{LinkError, Occupant};
use larder_base::limits::GATEWAY_DIALS_MAX;
use larder_cluster::id::NodeProcess;

/// Timeout of the request that attaches a replica.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two attachments.
const REATTACH: Duration = Duration::from_millis(2);
/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(50);

/// Attaches a replica whenever one of its streams has closed, as long as the node has them. Run it
/// on the control thread, so that no stream opens between two awaits of the tasks there.
pub(crate) async fn keep_attached(node: Arc<Node>, to: NodeProcess) {
    let Some(closed) = node.streams().close_signal(to) else {
        return;
    };
    let mut secrets = node.rpc().pool().subscribe_to_secrets();

    while is_current(&node, to, &closed) {
        let attached_at = node.clock().mono_time();
        if !attach(&node, to).await {
            sleep(RETRY).await;
            continue;
        }

        while is_current(&node, to, &closed) && node.streams().attachment(to).is_some() {
            tokio::select! {
                biased;
                // The replica may know only a secret that is no longer valid.
                Ok(()) = secrets.changed() => node.streams().disconnect(to),
                () = closed.notified() => {}
            }
        }

        // A replica may refuse each stream.
        if node.clock().mono_time() < attached_at + REATTACH {
            sleep(REATTACH).await;
        }
    }
}

/// Whether the streams with this signal exist. Later ones to the same process have another signal,
/// and a task of their own.
fn is_current(node: &Node, to: NodeProcess, closed: &Arc<Notify>) -> bool {
    node.streams()
        .close_signal(to)
        .is_some_and(|current| Arc::ptr_eq(&current, closed))
}

/// Attaches a replica. Returns whether it has accepted that.
async fn attach(node: &Node, to: NodeProcess) -> bool {
    let Some((number, request)) = node.streams().reopen(to) else {
        return false;
    };

    let attaching = async {
        let reply = node
            .rpc()
            .call(to.id, &request, &[], ATTACH_TIMEOUT)
            .await?;
        if matches!(reply.response, RpcResponse::Attached { .. }) {
            open_links(node, to).await?;
        }
        Ok(reply.response)
    };

    match attaching.await {
        Ok(RpcResponse::Refused(reason)) => {
            tracing::debug!("node {} refuses its changes: {reason}", to.id.short());
            false
        }
        Ok(response) => node.streams().open(to, number, &response),
        Err(error) => {
            tracing::debug!("cannot attach a replica: {error}");
            node.streams().set_reach(to, Reach::Disconnected);
            if let RpcError::Connection {
                address,
                error: LinkError::Unreachable(_),
                ..
            } = error
                && node.rpc().pool().identify(address).await == Occupant::None
            {
                node.streams().set_reach(to, Reach::Gone);
            }
            false
        }
    }
}

/// Opens a link for each stream to a replica that has none.
async fn open_links(node: &Node, to: NodeProcess) -> Result<(), RpcError> {
    // As for the gateway, more handshakes at a time would delay the leases of the other node.
    for shares in node.streams().unlinked_shares(to).chunks(GATEWAY_DIALS_MAX) {
        let opening = shares.iter().map(async |&share| {
            let link = node.rpc().dial_stream(to, share as u8).await?;
            node.streams().set_link(to, share, link);
            Ok::<(), RpcError>(())
        });
        try_join_all(opening).await?;
    }
    Ok(())
}
