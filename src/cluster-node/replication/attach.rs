//! Keeps a replica attached: requests its streams, opens their links, and offers it this node's
//! dictionary for compression.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::limits::GATEWAY_DIALS_MAX;
use crate::node::Node;
use crate::replication::primary::Reach;
use crate::rpc::client::RpcError;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::transport::pool::LinkError;
use larder_base::clock::MonoTime;
use larder_cluster_rules::id::{NodeProcess, Occupant};
use larder_store::compression::DictionaryName;

/// Timeout of the request that attaches a replica.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two attachments.
const REATTACH: Duration = Duration::from_millis(2);
/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(50);
/// Time between two comparisons of the dictionaries, and the first pause after an offer.
const OFFER_CHECK: Duration = Duration::from_secs(1);
/// The pause doubles up to this while both nodes keep their dictionaries.
const OFFER_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The schedule of the offers to one replica.
#[derive(Default)]
struct Offers {
    /// The dictionaries of this node and of the replica at the last offer.
    dictionaries: [Option<DictionaryName>; 2],
    pause: Duration,
    next_at: MonoTime,
}

impl Offers {
    /// Offers this node's dictionary if the replica has another one, and waits for the next check.
    async fn check(&mut self, node: &Node, to: NodeProcess) {
        let keyspace = &node.hub().keyspace;
        let dictionaries = [keyspace.dictionary_name(), node.streams().dictionary_of(to)];
        if std::mem::replace(&mut self.dictionaries, dictionaries) != dictionaries {
            self.pause = Duration::ZERO;
            self.next_at = MonoTime::ZERO;
        }

        let now = node.clock().mono_time();
        if dictionaries[0] != dictionaries[1]
            && now >= self.next_at
            && let Some(offer) = keyspace.make_offer()
        {
            self.pause = (2 * self.pause).clamp(OFFER_CHECK, OFFER_PAUSE_MAX);
            self.next_at = now + self.pause;
            // The acknowledgements of the streams will show whether it was taken.
            let request = RpcRequest::OfferDictionary;
            let _ = node
                .rpc()
                .call_bulk(to.id, &request, &offer, ATTACH_TIMEOUT)
                .await;
        }
        sleep(OFFER_CHECK).await;
    }
}

/// Attaches a replica whenever one of its streams has closed, as long as the node has them. Run it
/// on the control thread, so that no stream opens between two awaits of the tasks there.
pub(crate) async fn keep_attached(node: Arc<Node>, to: NodeProcess) {
    let Some(closed) = node.streams().close_signal(to) else {
        return;
    };
    let mut secrets = node.rpc().pool().subscribe_to_secrets();
    let mut offers = Offers::default();

    while is_current(&node, to, &closed) {
        let attached_at = node.clock().mono_time();
        if !attach_while_current(&node, to, &closed).await {
            sleep(RETRY).await;
            continue;
        }

        while is_current(&node, to, &closed) && node.streams().attachment(to).is_some() {
            tokio::select! {
                biased;
                // The replica may know only a secret that is no longer valid.
                Ok(()) = secrets.changed() => node.streams().disconnect(to),
                () = closed.notified() => {}
                () = offers.check(&node, to) => {}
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

/// As [`attach`], but drops the attempt if the streams with this signal have ended.
async fn attach_while_current(node: &Node, to: NodeProcess, closed: &Arc<Notify>) -> bool {
    let mut attempt = pin!(attach(node, to));
    poll_fn(|cx| {
        // The replica may have returned since, and have new streams. A late failure would mark
        // those as disconnected although they are open, and so hold up their writes for good.
        if !is_current(node, to, closed) {
            return Poll::Ready(false);
        }
        attempt.as_mut().poll(cx)
    })
    .await
}

/// Attaches a replica. Returns whether it has accepted that.
async fn attach(node: &Node, to: NodeProcess) -> bool {
    let Some((number, request)) = node.streams().reopen(to) else {
        return false;
    };

    let attaching = async {
        let response = node.rpc().ask(to.id, &request, ATTACH_TIMEOUT).await?;
        if matches!(response, RpcResponse::Attached { .. }) {
            open_links(node, to).await?;
        }
        Ok(response)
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
