//! Sender: seals the logs of changed shards, and sends their changesets to each replica.
//!
//! One task closes changesets, and each replica has a task that sends them. Writes are batched for
//! `GATHER`, or until a reply waits for them and the last messages are answered.
//! A replica without credit gets no changesets. They stay in the log, which is bounded. Even SETs
//! of new keys wait for a replica that lags.
//!
//! These tasks share one replication thread. While the streams rest, they wait for the next write.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::replication::receiver::RESPONSE_WAIT;
use crate::replication::stream::{KEEPALIVE, MESSAGE_BYTES, Reach};
use crate::replication::streams::UnsealedShards;
use crate::rpc::client::RpcError;
use crate::rpc::message::{self, RpcRequest, RpcResponse, SendTime};
use crate::task_yield::{LOCK_WAIT, run_blocking, yield_to_others};
use crate::tick::{self, TICK};
use crate::transport::pool::{LinkError, Occupant};
use crate::transport::threads::run_on;
use larder_base::clock::MonoTime;
use larder_cluster::id::NodeProcess;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;

/// Time for which changes gather in a changeset if no reply waits for them. A longer time spreads
/// the fixed cost of a message over more writes, but a crash loses more of them.
const GATHER: Duration = Duration::from_millis(3);
/// The same after a time without changes, while a replica is behind.
const IDLE_GATHER: Duration = Duration::from_millis(10);
/// Time without changes from which the longer pause is used.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Time between two checks for an overdue response, unless the streams rest.
const RESPONSE_CHECK: Duration = Duration::from_millis(500);
/// Message buffers up to this size are reused, which avoids page faults.
const RETAINED_BYTES_MAX: usize = 4 * MESSAGE_BYTES;
/// Timeout of the request that opens a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two streams.
const REOPEN: Duration = Duration::from_millis(2);
/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(50);

/// Seals the changes of all replicated slots.
pub(crate) async fn seal_changesets(node: Arc<Node>) {
    let hub = node.hub();
    let streams = node.streams();
    let mut unsealed = UnsealedShards::default();
    let mut changed_at = MonoTime::ZERO;
    let mut activity = streams.subscribe_to_activity();

    loop {
        if unsealed == UnsealedShards::default() && !*activity.borrow_and_update() {
            tokio::select! {
                biased;
                () = poll_fn(|cx| hub.keyspace.poll_logged_shards(cx)) => {}
                _ = activity.changed() => {}
            }
            changed_at = hub.clock.mono_time();
        }

        if unsealed.unfinished.is_empty() {
            let is_idle = hub.clock.mono_time() > changed_at + IDLE_AFTER;
            let pause = if is_idle { IDLE_GATHER } else { GATHER };
            let flush = async {
                hub.replication.flush_requests().notified().await;
                // This is a group commit: the writes that arrive during one round trip share the
                // next message.
                streams.wait_for_responses().await;
            };
            // Either way there may be changes.
            let _ = timeout(pause, flush).await;
        }

        let changed = hub.keyspace.take_logged_shards();
        if !changed.is_empty() {
            changed_at = hub.clock.mono_time();
        }
        unsealed = streams.seal(changed | unsealed.all());

        // Large collections take long to encode, so another thread seals their shards.
        if !unsealed.long.is_empty() {
            let hub = Arc::clone(hub);
            run_blocking(move || seal_batches(&hub.keyspace, unsealed.long)).await;
            unsealed = streams.seal(unsealed.all());
        }

        yield_to_others().await;
    }
}

/// Encodes all pending changes of these shards. Skips a shard that a command or script has locked:
/// waiting for its lock would delay the replication of all other shards.
fn seal_batches(keyspace: &Keyspace, shards: ShardSet) {
    for shard in shards {
        while let Some(mut guard) = keyspace.try_lock_for(shard, LOCK_WAIT) {
            let is_reserved = keyspace.is_reserved(shard);
            if is_reserved || guard.seal().is_none_or(|changeset| changeset.ends_batch) {
                break;
            }
        }
    }
}

/// Sends the changes of its slots to a replica, as long as the node has a stream to it. Run it on
/// the control thread, so that no stream opens between two awaits of the tasks there.
pub(crate) async fn send_changes(node: Arc<Node>, to: NodeProcess) {
    let Some(wake) = node.streams().wake_signal(to) else {
        return;
    };

    while is_current(&node, to, &wake) {
        let opened_at = node.clock().mono_time();
        if !open(&node, to).await {
            sleep(RETRY).await;
            continue;
        }

        let sending = send_messages(Arc::clone(&node), to, Arc::clone(&wake));
        tokio::select! {
            biased;
            () = run_on(node.threads().sealing(), sending) => {}
            () = fetch_responses(&node, to) => {}
            // An idle stream would notice the crash of its replica only after a write has run.
            () = node.rpc().pool().wait_for_disconnect(to.id) => {}
        }

        // A replica may refuse each stream.
        if node.clock().mono_time() < opened_at + REOPEN {
            sleep(REOPEN).await;
        }
    }
}

/// Fetches the responses of a replica while its link to this node is broken. So a node whose port
/// is closed keeps its replicas, and can hand its slots over. Runs as long as the node.
async fn fetch_responses(node: &Node, from: NodeProcess) {
    let mut tables = node.ownership().subscribe();
    let request = RpcRequest::Changesets {
        stream: 0,
        sequence: 0,
        sent: SendTime::default(),
        known_missing: 0,
    };
    let limit = 2 * RESPONSE_WAIT;

    while tables
        .wait_for(|table| table.is_link_broken(from.id, node.id()))
        .await
        .is_ok()
    {
        let reply = node.rpc().call(from.id, &request, &[], limit).await;
        match reply
            .as_ref()
            .ok()
            .and_then(|reply| message::decode::<RpcRequest>(&reply.payload))
        {
            Some((response, _)) => node.streams().receive_applied(from, &response),
            None => sleep(RETRY).await,
        }
    }
}

/// Whether the stream with this signal exists. A later one to the same process has another signal,
/// and a task of its own.
fn is_current(node: &Node, to: NodeProcess, wake: &Arc<Notify>) -> bool {
    node.streams()
        .wake_signal(to)
        .is_some_and(|current| Arc::ptr_eq(&current, wake))
}

/// Sends messages until the stream is closed.
async fn send_messages(node: Arc<Node>, to: NodeProcess, wake: Arc<Notify>) {
    let streams = node.streams();
    let activity = streams.subscribe_to_activity();
    let mut buffer = Vec::new();

    while is_current(&node, to, &wake) && streams.open_stream(to).is_some() {
        if streams.next_message(to, &mut buffer) {
            let message = Bytes::from(std::mem::take(&mut buffer));
            if let Err(error) = node.rpc().replicate(to.id, message.clone()).await {
                tracing::debug!("cannot send changes to a replica: {error}");
                streams.close(to);
            }
            buffer = reclaim(message);
        } else if streams.open_stream(to).is_some() {
            // After the timeout, the next call sends a heartbeat or detects an unresponsive
            // replica. An idle stream frees its buffer.
            let wait = if *activity.borrow() {
                RESPONSE_CHECK
            } else {
                KEEPALIVE + TICK
            };
            if tick::wait_for(wait, wake.notified()).await.is_none() {
                buffer = Vec::new();
            }
        }
    }
}

/// The buffer of a message that was sent, for the next one; empty if it is too large or still in
/// use.
fn reclaim(message: Bytes) -> Vec<u8> {
    let buffer = message
        .try_into_mut()
        .ok()
        .filter(|buffer| buffer.capacity() <= RETAINED_BYTES_MAX);
    buffer.map(Vec::from).unwrap_or_default()
}

/// Opens a stream to a replica. Returns whether it is open.
async fn open(node: &Arc<Node>, to: NodeProcess) -> bool {
    let Some((number, request)) = node.streams().reopen(to) else {
        return false;
    };

    match node
        .rpc()
        .call(to.id, &request, &[], OPEN_TIMEOUT)
        .await
        .map(|reply| reply.response)
    {
        Ok(RpcResponse::Refused(reason)) => {
            tracing::debug!(
                "node {} refuses a stream of changes: {reason}",
                to.id.short()
            );
            false
        }
        Ok(response) => node.streams().open(to, number, &response),
        Err(error) => {
            tracing::debug!("cannot open a stream of changes: {error}");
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

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;
    use larder_store::eviction::policy::Policy;
    use larder_store::key::ShardMap;

    #[test]
    fn sealing_does_not_wait_for_a_locked_shard() {
        let keyspace = Keyspace::new(ShardMap::new(3), Policy::NoEviction, 0, 1, 0);
        let (report, has_returned) = channel();
        thread::scope(|scope| {
            let _command = keyspace.lock(0);
            scope.spawn(|| {
                seal_batches(&keyspace, ShardSet::of_range(0..2));
                report.send(())
            });
            assert_eq!(has_returned.recv_timeout(Duration::from_secs(30)), Ok(()));
        });
    }
}
