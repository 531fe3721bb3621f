//! Outbound connection to a peer: connect on demand, send, match replies, reconnect, and close when
//! idle.
//!
//! While a peer is unreachable, queued and new messages fail at once until the next attempt. The
//! backoff grows from 50 ms to 1 s. It ends early when the peer itself connects to this node.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::frame::{IDENTIFY_PORT, LinkClass, MessageKind, PeerHello};
use super::net::AsyncSocket;
use crate::limits::{
    PEER_CALLS_MAX, PEER_HANDSHAKE, PEER_IDLE, PEER_PROBE_AFTER, PEER_PROBE_TIMEOUT, PEER_TICK,
};
use crate::transport::connections::PeerConnection;
use crate::transport::noise::{self, DisconnectReason, EncryptedReceiver, EncryptedSender};
use crate::transport::peer_error::PeerError;
use crate::transport::shared::{
    Identity, LinkError, PoolState, QueuedMessage, ReplySender, next_tick,
};
use crate::transport::stream_link::StreamLink;
use larder_base::clock::Clock;
use larder_base::limits::PEER_BACKOFF;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::{NodeId, NodeProcess, Occupant};

/// Time in which [`identify`] connects. The kernel answers, however busy the process is. A node
/// that restarts at a new address waits this long if its old machine is gone.
const IDENTIFY_CONNECT: Duration = Duration::from_millis(250);
/// Time in which the process then answers. A connection that waits for the result must not seem to
/// be dead.
const IDENTIFY_HANDSHAKE: Duration =
    PEER_PROBE_TIMEOUT.saturating_sub(IDENTIFY_CONNECT.saturating_mul(2));

type OutboundKey = (SocketAddr, LinkClass);

/// Runs the outbound connection `key` until it is idle or the pool closes.
pub(crate) async fn run(
    inner: Arc<PoolState>,
    key: OutboundKey,
    mut queue: mpsc::Receiver<QueuedMessage>,
    budget: Arc<Semaphore>,
    retry: Arc<Notify>,
) {
    let mut closed = inner.closed.subscribe();
    tokio::select! {
        () = connect_while_needed(&inner, key, &mut queue, &budget, &retry) => {}
        _ = closed.wait_for(|is_closed| *is_closed) => {}
    }
}

async fn connect_while_needed(
    inner: &Arc<PoolState>,
    key: OutboundKey,
    queue: &mut mpsc::Receiver<QueuedMessage>,
    budget: &Arc<Semaphore>,
    retry: &Notify,
) {
    let mut backoff = *PEER_BACKOFF.start();
    loop {
        let Ok(first) = timeout(PEER_IDLE, queue.recv()).await else {
            if remove_if_idle(inner, key, queue) {
                return;
            }
            continue;
        };
        let Some(first) = first else {
            return;
        };

        let (to, class) = key;
        let end = match dial(inner, to, class).await {
            Ok(connection) => {
                let peer = connection.peer.node_id;
                debug!(to = %key.0, class = ?key.1, peer = %peer.short(), "connected");
                let registration = inner
                    .connections
                    .register(connection.describe(Some(budget)));
                let (end, has_lasted) = connection.exchange(first, queue).await;
                drop(registration);
                if has_lasted {
                    backoff = *PEER_BACKOFF.start();
                }
                end
            }
            Err(end) => {
                first.fail(LinkError::Unreachable(end.to_string()));
                end
            }
        };

        inner.record_end(&end, to);
        if matches!(
            end,
            DisconnectReason::Idle | DisconnectReason::SecretChanged
        ) {
            continue;
        }

        debug!(to = %key.0, class = ?key.1, "connection ended: {end}");
        fail_during_backoff(queue, &end, backoff, retry).await;
        backoff = (backoff * 2).min(*PEER_BACKOFF.end());
    }
}

/// Removes an idle connection from the pool, unless a message has arrived.
fn remove_if_idle(
    inner: &PoolState,
    key: OutboundKey,
    queue: &mut mpsc::Receiver<QueuedMessage>,
) -> bool {
    let mut outgoing = inner.outgoing.lock();
    if !queue.is_empty() {
        return false;
    }
    // Holders of a cloned sender find the queue closed and ask for another.
    queue.close();
    outgoing.remove(&key);
    true
}

/// Fails queued and new messages for `backoff`, or until the peer connects to this node.
async fn fail_during_backoff(
    queue: &mut mpsc::Receiver<QueuedMessage>,
    end: &DisconnectReason,
    backoff: Duration,
    retry: &Notify,
) {
    let pause = sleep(backoff);
    tokio::pin!(pause);
    loop {
        tokio::select! {
            biased;
            message = queue.recv() => match message {
                Some(message) => message.fail(LinkError::Unreachable(end.to_string())),
                None => return,
            },
            () = &mut pause => return,
            () = retry.notified() => return,
        }
    }
}

/// An established outbound connection.
pub(crate) struct OutboundConnection<'a> {
    inner: &'a PoolState,
    pub peer: PeerHello,
    class: LinkClass,
    to: SocketAddr,
    identity: watch::Receiver<Identity>,
    pub sender: EncryptedSender,
    pub receiver: EncryptedReceiver,
}

/// Connects, encrypts and exchanges hellos, all within [`PEER_HANDSHAKE`].
pub(crate) async fn dial(
    inner: &Arc<PoolState>,
    to: SocketAddr,
    class: LinkClass,
) -> Result<OutboundConnection<'_>, DisconnectReason> {
    // The attempt may be dropped, as after the timeout, so it counts as failed until it has
    // succeeded.
    inner.failed_addresses.lock().insert(to);
    let dialing = async { greet(inner, inner.net.connect(to).await?, to, class).await };
    let dialed = timeout(PEER_HANDSHAKE, dialing).await;
    dialed.unwrap_or(Err(PeerError::HandshakeTimeout.into()))
}

/// Opens the link for the stream of one of this node's senders to a process.
pub(super) async fn dial_stream(
    inner: &Arc<PoolState>,
    address: SocketAddr,
    to: NodeProcess,
    sender: u8,
) -> Result<StreamLink, LinkError> {
    let dialed = dial(inner, address, LinkClass::Replication(sender)).await;
    let connection = dialed.map_err(|end| {
        inner.record_end(&end, address);
        LinkError::Unreachable(end.to_string())
    })?;
    if connection.peer.process() != to {
        return Err(LinkError::WrongNode(connection.peer.node_id));
    }

    let registration = inner.connections.register(connection.describe(None));
    let halves = (connection.sender, connection.receiver);
    Ok(StreamLink::new(halves, registration))
}

/// Finds out which process listens at an address, over a connection that ends after the hellos.
pub(crate) async fn identify(inner: &Arc<PoolState>, to: SocketAddr) -> Occupant {
    let socket = match timeout(IDENTIFY_CONNECT, inner.net.connect(to)).await {
        Ok(Ok(socket)) => socket,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Occupant::None,
        _ => return Occupant::Unknown,
    };

    let greeting = greet(
        inner,
        socket,
        SocketAddr::new(to.ip(), IDENTIFY_PORT),
        LinkClass::Control,
    );
    let answer = |process, has_address| match has_address {
        true => Occupant::Process(process),
        false => Occupant::Forwarded(process),
    };
    match timeout(IDENTIFY_HANDSHAKE, greeting).await {
        Ok(Ok(OutboundConnection { peer, .. })) => {
            answer(peer.process(), peer.dialed_addr.ip() == to.ip())
        }
        Ok(Err(DisconnectReason::PeerError(PeerError::SelfConnection))) => {
            let own = inner.identity.borrow().hello(LinkClass::Control, to);
            answer(
                own.process(),
                own.peer_addr == to || inner.net.is_local(to.ip()),
            )
        }
        Ok(Err(DisconnectReason::PeerError(
            PeerError::UnknownProtocol
            | PeerError::WrongClusterName
            | PeerError::WrongSecret
            | PeerError::WrongClusterId,
        ))) => Occupant::None,
        _ => Occupant::Unknown,
    }
}

/// Encrypts a new connection and exchanges hellos.
async fn greet(
    inner: &Arc<PoolState>,
    socket: Box<dyn AsyncSocket>,
    to: SocketAddr,
    class: LinkClass,
) -> Result<OutboundConnection<'_>, DisconnectReason> {
    let secret = inner.secret.borrow().clone();
    let halves = noise::initiate(socket, &secret, class, inner.traffic(class)).await?;
    inner.failed_addresses.lock().remove(&to);
    let (mut sender, mut receiver) = halves;

    let mut identity = inner.identity.clone();
    let hello = identity.borrow_and_update().hello(class, to);
    sender.send_hello(hello).await?;
    sender.flush().await?;

    let peer = receiver.receive_hello().await?;
    identity.borrow().check_peer(&peer)?;

    Ok(OutboundConnection {
        inner,
        peer,
        class,
        to,
        identity,
        sender,
        receiver,
    })
}

/// State that both directions of a connection share.
struct SharedConnection {
    /// Requests that wait for a reply, by id.
    pending: Mutex<HashMap<u32, ReplySender>>,
    /// A message was sent since the last tick.
    is_used: AtomicBool,
    /// A message for another node was refused since the last tick.
    has_wrong_peer: AtomicBool,
    ping: Notify,
}

impl OutboundConnection<'_> {
    /// Describes the connection for `CLUSTER LINKS`. `budget` is the free part of its queue, in
    /// bytes, if it has one.
    fn describe(&self, budget: Option<&Arc<Semaphore>>) -> PeerConnection {
        PeerConnection {
            node: self.peer.node_id,
            class: self.class,
            is_outgoing: true,
            since: self.inner.clock.unix_time(),
            unsent: self.sender.unsent(),
            byte_budget: budget.cloned(),
        }
    }

    /// Sends `first` and all queued messages until the connection ends. Pending requests then fail.
    /// Returns the reason, and whether the connection lasted for at least one tick.
    async fn exchange(
        self,
        first: QueuedMessage,
        queue: &mut mpsc::Receiver<QueuedMessage>,
    ) -> (DisconnectReason, bool) {
        let shared = SharedConnection {
            pending: Mutex::default(),
            is_used: AtomicBool::new(true),
            has_wrong_peer: AtomicBool::new(false),
            ping: Notify::new(),
        };
        let has_received = self.receiver.has_received();
        let has_lasted = AtomicBool::new(false);
        let peer_id = self.peer.node_id;
        let key = self.sender.key();
        let sending = OutboundWriter {
            shared: &shared,
            peer_id,
            hello_params: (self.class, self.to),
            sender: self.sender,
            next_id: 1,
        };

        let end = tokio::select! {
            Err(end) = sending.run(first, queue, self.identity.clone()) => end,
            Err(end) = receive(self.receiver, &shared, self.inner, self.peer) => end,
            end = monitor_liveness(&shared, &self.inner.clock, &has_received, &has_lasted) => end,
            end = self.inner.wait_for_revocation(|secret| secret.sends(&key)) => end,
        };

        for (_, reply) in shared.pending.lock().drain() {
            let _ = reply.send(Err(LinkError::Lost));
        }
        (end, has_lasted.into_inner())
    }
}

/// Sending direction of an outbound connection.
struct OutboundWriter<'a> {
    shared: &'a SharedConnection,
    peer_id: NodeId,
    hello_params: (LinkClass, SocketAddr),
    sender: EncryptedSender,
    next_id: u32,
}

impl OutboundWriter<'_> {
    async fn run(
        mut self,
        first: QueuedMessage,
        queue: &mut mpsc::Receiver<QueuedMessage>,
        mut identity: watch::Receiver<Identity>,
    ) -> Result<Infallible, DisconnectReason> {
        self.send(first).await?;
        loop {
            while !self.sender.is_full()
                && let Ok(message) = queue.try_recv()
            {
                self.send(message).await?;
            }
            self.sender.flush().await?;

            tokio::select! {
                biased;
                message = queue.recv() => match message {
                    Some(message) => self.send(message).await?,
                    None => return Err(DisconnectReason::Closed),
                },
                Ok(()) = identity.changed() => {
                    let hello = identity.borrow_and_update().hello(self.hello_params.0, self.hello_params.1);
                    self.sender.send_hello(hello).await?;
                }
                () = self.shared.ping.notified() => self.sender.send(MessageKind::Ping, 0, &[]).await?,
            }
        }
    }

    /// Encrypts and sends a message, unless it is for another node or its sender no longer waits.
    async fn send(&mut self, message: QueuedMessage) -> Result<(), DisconnectReason> {
        if message.node.is_some_and(|node| node != self.peer_id) {
            // The peer may have vanished, and another node may have its address. A ping detects
            // that, and the next connection reaches the new node. Without pending requests nothing
            // else would cause a ping.
            self.shared.has_wrong_peer.store(true, Ordering::Relaxed);
            message.fail(LinkError::WrongNode(self.peer_id));
            return Ok(());
        }

        let QueuedMessage {
            kind,
            body,
            mut reply,
            ..
        } = message;
        let mut id = 0;
        if kind == MessageKind::Call {
            let waiting = reply.take().filter(|sender| !sender.is_closed());
            match waiting.and_then(|sender| self.register_reply(sender)) {
                Some(expected) => id = expected,
                None => return Ok(()),
            }
        }

        self.shared.is_used.store(true, Ordering::Relaxed);
        self.sender.send(kind, id, &body).await?;
        if let Some(sender) = reply {
            // The sender may have stopped waiting.
            let _ = sender.send(Ok(Vec::new()));
        }
        Ok(())
    }

    /// Stores the sender of a request, and returns the request's id. Fails the request if too many
    /// are pending.
    fn register_reply(&mut self, sender: ReplySender) -> Option<u32> {
        let mut pending = self.shared.pending.lock();
        if pending.len() >= PEER_CALLS_MAX {
            let _ = sender.send(Err(LinkError::Full));
            return None;
        }
        // At most a few thousand of four billion ids are in use.
        while pending.contains_key(&self.next_id) || self.next_id == 0 {
            self.next_id = self.next_id.wrapping_add(1);
        }
        let id = self.next_id;
        self.next_id = self.next_id.wrapping_add(1);
        pending.insert(id, sender);
        Some(id)
    }
}

/// Receiving direction of an outbound connection.
async fn receive(
    mut receiver: EncryptedReceiver,
    shared: &SharedConnection,
    inner: &PoolState,
    peer: PeerHello,
) -> Result<Infallible, DisconnectReason> {
    loop {
        let message = receiver.receive().await?;
        let outcome = match message.kind {
            MessageKind::Reply => Ok(message.body),
            MessageKind::Busy => Err(LinkError::Busy),
            MessageKind::Pong => continue,
            MessageKind::Hello => {
                let hello = PeerHello::decode(&message.body)?;
                if hello.process() != peer.process() {
                    return Err(PeerError::Malformed.into());
                }
                inner.identity.borrow().check_peer(&hello)?;
                continue;
            }
            MessageKind::Call | MessageKind::Notification | MessageKind::Ping => {
                return Err(PeerError::Malformed.into());
            }
        };

        // A reply without a waiting sender is dropped.
        if let Some(reply) = shared.pending.lock().remove(&message.id) {
            let _ = reply.send(outcome);
        }
    }
}

/// Pings the peer when needed. Ends the connection if the peer does not respond or the connection
/// is idle.
///
/// A ping is needed while a reply is pending, and after a message for another node was refused.
/// Connections that carry only notifications, such as gossip, are pinged every
/// [`PEER_PROBE_AFTER`]. Pings at every tick would cost each of thirty nodes 4 KB/s.
async fn monitor_liveness(
    shared: &SharedConnection,
    clock: &Clock,
    has_received: &AtomicBool,
    has_lasted: &AtomicBool,
) -> DisconnectReason {
    let mut silent = Duration::ZERO;
    let mut quiet = Duration::ZERO;
    let mut idle = Duration::ZERO;
    let mut passed = PEER_TICK;
    sleep(passed).await;

    loop {
        let is_waiting = {
            let mut pending = shared.pending.lock();
            pending.retain(|_, reply| !reply.is_closed());
            !pending.is_empty()
        };
        let is_used = shared.is_used.swap(false, Ordering::Relaxed) || is_waiting;
        let is_doubted = shared.has_wrong_peer.swap(false, Ordering::Relaxed);
        idle = if is_used || is_doubted {
            Duration::ZERO
        } else {
            idle + passed
        };

        quiet += passed;
        let is_probe_due = quiet > PEER_PROBE_AFTER;
        if has_received.swap(false, Ordering::Relaxed) {
            has_lasted.store(true, Ordering::Relaxed);
            silent = Duration::ZERO;
            // It may have arrived just after the last check.
            quiet = passed;
        } else if is_waiting || is_doubted || is_used && is_probe_due || !silent.is_zero() {
            silent += PEER_TICK;
            shared.ping.notify_one();
        }

        if silent >= PEER_PROBE_TIMEOUT {
            return PeerError::Unresponsive.into();
        }
        if idle >= PEER_IDLE {
            return DisconnectReason::Idle;
        }

        passed = next_tick(clock, PEER_TICK).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use tokio::sync::{Notify, oneshot};
    use tokio::time::{sleep, timeout};

    use super::{
        Clock, PEER_PROBE_AFTER, PEER_PROBE_TIMEOUT, PEER_TICK, SharedConnection, monitor_liveness,
    };
    use larder_base::clock::millis;
    use larder_base::lock::Mutex;

    /// Time for which a test watches a connection.
    const WATCHED: Duration = PEER_PROBE_AFTER.saturating_mul(4);

    /// Number of pings on a connection in constant use, or `None` if the connection ends.
    async fn pings(shared: &SharedConnection, is_answered: bool) -> Option<u64> {
        let has_received = AtomicBool::new(true);
        let has_lasted = AtomicBool::new(false);
        let pings = Cell::new(0);
        let clock = Clock::manual(0);
        let using = async {
            loop {
                shared.is_used.store(true, Ordering::Relaxed);
                sleep(PEER_TICK / 2).await;
            }
        };
        let answering = async {
            loop {
                shared.ping.notified().await;
                pings.set(pings.get() + 1);
                has_received.store(is_answered, Ordering::Relaxed);
            }
        };
        let watching = async {
            tokio::select! {
                _ = monitor_liveness(shared, &clock, &has_received, &has_lasted) => {}
                () = using => {}
                () = answering => {}
            }
        };
        let watched = timeout(WATCHED, watching).await;
        watched.is_err().then(|| pings.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_replies_is_pinged_rarely() {
        let shared = SharedConnection {
            pending: Mutex::default(),
            is_used: AtomicBool::new(true),
            has_wrong_peer: AtomicBool::new(false),
            ping: Notify::new(),
        };
        assert!(PEER_PROBE_AFTER + PEER_PROBE_TIMEOUT < WATCHED);
        let seldom = pings(&shared, true).await.expect("the pings are answered");
        assert!(
            (1..=millis(WATCHED) / millis(PEER_PROBE_AFTER)).contains(&seldom),
            "{seldom}"
        );
        assert_eq!(
            pings(&shared, false).await,
            None,
            "it ends without a response"
        );
        let (reply, _replied) = oneshot::channel();
        shared.pending.lock().insert(1, reply);
        let often = pings(&shared, true).await.expect("the pings are answered");
        assert!(often >= millis(WATCHED) / millis(PEER_TICK) / 3, "{often}");
    }
}
