//! Inbound connections from other nodes: accept, authenticate, and serve requests.
//!
//! A new connection holds one of [`PEER_HANDSHAKES_MAX`] places, for at most [`PEER_HANDSHAKE`],
//! until the peer has proved that it knows the secret and has sent its hello. A newer one may
//! displace it. After that its requests run concurrently as tasks. Requests beyond
//! [`PEER_INFLIGHT_BYTES`] are answered as busy. A newer connection of the same peer replaces the
//! old one. A connection that carries keys continues on a replication thread, and the link of a
//! gateway goes to the server.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::frame::{IDENTIFY_PORT, LinkClass, MessageKind, PeerHello, WireMessage};
use super::gateway::into_link;
use super::net::{AsyncSocket, PeerListener};
use crate::limits::{
    PEER_HANDSHAKE, PEER_HANDSHAKES_MAX, PEER_INBOUND_IDLE, PEER_INBOUND_MAX, PEER_INFLIGHT_BYTES,
    PEER_INFLIGHT_MIN_BYTES, PEER_PROBE_AFTER, PEER_QUEUE_MAX,
};
use crate::transport::connections::{PeerConnection, QueuedBytes, UnsentBytes};
use crate::transport::noise::{self, DisconnectReason, EncryptedReceiver, EncryptedSender};
use crate::transport::peer_error::PeerError;
use crate::transport::shared::{Identity, InboundKey, PoolState, RequestHandler, next_tick};
use crate::transport::stream_link::StreamLink;
use crate::transport::threads::run_on;
use larder_base::clock::Clock;
use larder_base::limits::PEER_BACKOFF;
use larder_hub::cluster::links::Link;
use larder_hub::security::admission::{Admission, Displaced};

/// Accepts connections until the pool closes.
pub(crate) async fn serve(
    inner: Arc<PoolState>,
    listener: Box<dyn PeerListener>,
    handler: Arc<dyn RequestHandler>,
) {
    let mut closed = inner.closed.subscribe();
    let mut admission = Admission::new(PEER_HANDSHAKES_MAX);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = closed.wait_for(|is_closed| *is_closed) => return,
        };
        match accepted {
            Ok((socket, from)) => {
                tokio::spawn(handle_connection(
                    inner.clone(),
                    handler.clone(),
                    socket,
                    from,
                    admission.admit(from.ip()),
                ));
            }
            Err(error) => {
                warn!("cannot accept peer connections: {error}");
                sleep(*PEER_BACKOFF.end()).await;
            }
        }
    }
}

/// Runs an accepted connection from its handshake to its end.
async fn handle_connection(
    inner: Arc<PoolState>,
    handler: Arc<dyn RequestHandler>,
    socket: Box<dyn AsyncSocket>,
    from: SocketAddr,
    displaced: Displaced,
) {
    let mut closed = inner.closed.subscribe();
    let serving = async {
        let greeting = timeout(PEER_HANDSHAKE, accept_handshake(&inner, &*handler, socket));
        let session = tokio::select! {
            biased;
            greeted = greeting => greeted.unwrap_or(Err(PeerError::HandshakeTimeout.into()))?,
            _ = displaced => return Err(PeerError::TooManyConnections.into()),
        };

        // An admission identifies processes itself, so two nodes would ask each other without end.
        if session.peer.dialed_addr.port() == IDENTIFY_PORT {
            return Ok(());
        }
        if !handler.admits(&session.peer).await {
            return Err(PeerError::DuplicateNode.into());
        }

        if let Some(place) = session.link_place {
            let noise = session.sender.into_session(session.receiver)?;
            place.send(into_link(&inner, noise, session.peer.process())?);
            return Ok(());
        }

        let inner = Arc::clone(&inner);
        if !session.peer.class.carries_client_data() {
            return session.run_while_allowed(&inner, handler).await;
        }

        let thread = match session.peer.class {
            LinkClass::Replication(sender) => inner.threads.applying(session.peer.node_id, sender),
            _ => inner.threads.receiving(session.peer.node_id),
        };
        let thread = thread.clone();
        let moved = async move {
            let (sender, receiver) =
                noise::move_to_this_thread((session.sender, session.receiver))?;
            InboundConnection {
                sender,
                receiver,
                ..session
            }
            .run_while_allowed(&inner, handler)
            .await
        };
        run_on(&thread, moved).await
    };

    let end = tokio::select! {
        served = serving => match served {
            Ok(()) => return,
            Err(end) => end,
        },
        _ = closed.wait_for(|is_closed| *is_closed) => return,
    };

    debug!(%from, "connection of a peer ended: {end}");
    inner.record_end(&end, from);
}

/// An accepted connection after the handshake.
struct InboundConnection {
    peer: PeerHello,
    identity: watch::Receiver<Identity>,
    sender: EncryptedSender,
    receiver: EncryptedReceiver,
    /// For the link of a gateway, its place in the server's queue.
    link_place: Option<mpsc::OwnedPermit<Link>>,
}

async fn accept_handshake(
    inner: &Arc<PoolState>,
    handler: &dyn RequestHandler,
    socket: Box<dyn AsyncSocket>,
) -> Result<InboundConnection, DisconnectReason> {
    let secret = inner.secret.borrow().clone();
    let (mut sender, mut receiver) =
        noise::respond(socket, &secret, inner.traffic(LinkClass::Control)).await?;

    let peer = receiver.receive_hello().await?;

    // A gateway sends no request before the hello, so it knows that none was executed if the link
    // ends here.
    let link_place = match peer.class {
        LinkClass::Gateway => Some(
            handler
                .reserve_link(&peer)
                .ok_or(DisconnectReason::NotServing)?,
        ),
        _ => None,
    };

    let mut identity = inner.identity.clone();
    let own = identity.borrow_and_update().clone();
    let asked = peer.dialed_addr;
    let is_own = asked.port() == IDENTIFY_PORT && inner.net.is_local(asked.ip());
    let address = if is_own { asked } else { own.peer_addr };
    // Rejected peers get the hello, too, so that they can report the reason.
    sender.send_hello(own.hello(peer.class, address)).await?;
    sender.flush().await?;
    own.check_peer(&peer)?;

    receiver.set_class(peer.class);
    let traffic = inner.traffic(peer.class);
    sender.set_traffic(traffic.clone());
    receiver.set_traffic(traffic.clone());
    Ok(InboundConnection {
        peer,
        identity,
        sender,
        receiver,
        link_place,
    })
}

/// A reply in the send queue.
struct QueuedReply {
    kind: MessageKind,
    id: u32,
    body: Vec<u8>,
    /// The request's share of the in-flight budget, held until the reply is sent.
    _serving_permit: Option<OwnedSemaphorePermit>,
    /// Counts the reply as queued until it is sent.
    _queued: QueuedBytes,
}

impl InboundConnection {
    /// Runs the connection until it fails, or the secrets no longer allow it.
    async fn run_while_allowed(
        self,
        inner: &Arc<PoolState>,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<(), DisconnectReason> {
        let key = self.sender.key();
        tokio::select! {
            biased;
            end = inner.wait_for_revocation(|secret| secret.accepts(&key)) => Err(end),
            Err(end) = self.run(inner, handler) => Err(end),
        }
    }

    async fn run(
        self,
        inner: &Arc<PoolState>,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<Infallible, DisconnectReason> {
        let key = (
            self.peer.node_id,
            self.peer.incarnation,
            self.peer.class,
            self.peer.dialed_addr,
        );
        let mut registration = Registration::new(inner, key)?;
        let has_received = self.receiver.has_received();
        retry_outbound(inner, self.peer.peer_addr);

        tokio::select! {
            end = self.exchange(inner, handler) => end,
            end = close_when_idle(&inner.clock, &has_received) => Err(end),
            _ = &mut registration.replaced => Err(PeerError::Replaced.into()),
        }
    }

    /// Serves the messages of the connection.
    async fn exchange(
        self,
        inner: &Arc<PoolState>,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<Infallible, DisconnectReason> {
        let class = self.peer.class;
        let unsent = self.sender.unsent();
        let registration = inner.connections.register(PeerConnection {
            node: self.peer.node_id,
            class,
            is_outgoing: false,
            since: inner.clock.unix_time(),
            unsent: unsent.clone(),
            byte_budget: None,
        });

        if let LinkClass::Replication(sender) = class {
            let link = StreamLink::new((self.sender, self.receiver), registration);
            let serving = handler.serve_stream(self.peer.process(), sender, link);
            // The stream gets a task of its own. In this one, each message would also poll the idle
            // timer and the signals that end the connection.
            return Err(run_on(&Handle::current(), serving).await);
        }

        let (replies, queue) = mpsc::channel(PEER_QUEUE_MAX);
        let reading = InboundReader {
            inner,
            handler,
            replies,
            byte_budget: Arc::new(Semaphore::new(PEER_INFLIGHT_BYTES)),
            unsent,
            peer: self.peer,
        };
        tokio::select! {
            end = reading.run(self.receiver) => end,
            end = write_replies(self.sender, queue, self.identity, class) => end,
        }
    }
}

/// Ends the backoff of this node's own connections to the peer, which is reachable now.
fn retry_outbound(inner: &PoolState, peer_addr: SocketAddr) {
    let outgoing = inner.outgoing.lock();
    for class in LinkClass::ALL {
        if let Some(outbound) = outgoing.get(&(peer_addr, class)) {
            outbound.retry.notify_waiters();
        }
    }
}

/// Receiving direction of an inbound connection.
struct InboundReader<'a> {
    inner: &'a PoolState,
    handler: Arc<dyn RequestHandler>,
    replies: mpsc::Sender<QueuedReply>,
    byte_budget: Arc<Semaphore>,
    unsent: Arc<UnsentBytes>,
    peer: PeerHello,
}

impl InboundReader<'_> {
    async fn run(
        mut self,
        mut receiver: EncryptedReceiver,
    ) -> Result<Infallible, DisconnectReason> {
        loop {
            let WireMessage { kind, id, body } = receiver.receive().await?;
            match kind {
                MessageKind::Notification => {
                    self.handler.notify(&self.peer, body);
                    if self.peer.class == LinkClass::Publish {
                        // Such messages must not starve the other tasks of this thread.
                        yield_now().await;
                    }
                }
                MessageKind::Call => self.call(id, body).await?,
                MessageKind::Ping => self.reply(MessageKind::Pong, id).await?,
                MessageKind::Hello => self.update_identity(&body)?,
                MessageKind::Reply | MessageKind::Busy | MessageKind::Pong => {
                    return Err(PeerError::Malformed.into());
                }
            }
        }
    }

    async fn call(&self, id: u32, body: Vec<u8>) -> Result<(), DisconnectReason> {
        let cost = body.len().max(PEER_INFLIGHT_MIN_BYTES) as u32;
        let Ok(permit) = self.byte_budget.clone().try_acquire_many_owned(cost) else {
            return self.reply(MessageKind::Busy, id).await;
        };

        let serving = self.handler.call(&self.peer, body);
        let replies = self.replies.clone();
        let unsent = self.unsent.clone();
        let body_max_bytes = self.peer.class.body_max_bytes();
        tokio::spawn(async move {
            let mut body = serving.await;
            let mut kind = MessageKind::Reply;
            if body.len() > body_max_bytes {
                error!(bytes = body.len(), "dropped a reply to a peer: too long");
                kind = MessageKind::Busy;
                body = Vec::new();
            }

            let _queued = unsent.queue(body.len());
            // After the end of the connection no peer waits for the reply.
            let _ = replies
                .send(QueuedReply {
                    kind,
                    id,
                    body,
                    _serving_permit: Some(permit),
                    _queued,
                })
                .await;
        });
        Ok(())
    }

    /// Waits for space in the queue: a peer that does not read its replies is not read from.
    async fn reply(&self, kind: MessageKind, id: u32) -> Result<(), DisconnectReason> {
        let reply = QueuedReply {
            kind,
            id,
            body: Vec::new(),
            _serving_permit: None,
            _queued: self.unsent.queue(0),
        };
        self.replies
            .send(reply)
            .await
            .map_err(|_| DisconnectReason::Closed)
    }

    fn update_identity(&mut self, body: &[u8]) -> Result<(), PeerError> {
        let hello = PeerHello::decode(body)?;
        if hello.process() != self.peer.process() || hello.class != self.peer.class {
            return Err(PeerError::Malformed);
        }
        self.inner.identity.borrow().check_peer(&hello)?;
        self.peer = hello;
        Ok(())
    }
}

/// Sending direction of an inbound connection.
async fn write_replies(
    mut sender: EncryptedSender,
    mut queue: mpsc::Receiver<QueuedReply>,
    mut identity: watch::Receiver<Identity>,
    class: LinkClass,
) -> Result<Infallible, DisconnectReason> {
    loop {
        tokio::select! {
            biased;
            reply = queue.recv() => match reply {
                Some(reply) => sender.send(reply.kind, reply.id, &reply.body).await?,
                None => return Err(DisconnectReason::Closed),
            },
            Ok(()) = identity.changed() => {
                let own = identity.borrow_and_update().clone();
                sender.send_hello(own.hello(class, own.peer_addr)).await?;
            }
        }

        while !sender.is_full()
            && let Ok(reply) = queue.try_recv()
        {
            sender.send(reply.kind, reply.id, &reply.body).await?;
        }
        sender.flush().await?;
    }
}

/// Ends a connection on which nothing has arrived for longer than the peer keeps an idle one.
async fn close_when_idle(clock: &Clock, has_received: &AtomicBool) -> DisconnectReason {
    let mut idle = Duration::ZERO;
    while idle < PEER_INBOUND_IDLE {
        let passed = next_tick(clock, PEER_PROBE_AFTER).await;
        idle = if has_received.swap(false, Ordering::Relaxed) {
            Duration::ZERO
        } else {
            idle + passed
        };
    }
    PeerError::Unresponsive.into()
}

/// Entry of a connection in [`AcceptedConnections`](crate::transport::shared::AcceptedConnections).
struct Registration {
    /// Resolves when a newer connection of the same peer takes the entry.
    replaced: oneshot::Receiver<()>,
    inner: Arc<PoolState>,
    key: InboundKey,
    serial: u64,
}

impl Registration {
    /// Registers `key`, and ends the connection that has the entry now.
    fn new(inner: &Arc<PoolState>, key: InboundKey) -> Result<Self, PeerError> {
        let mut accepted = inner.accepted.lock();
        if accepted.connections.len() >= PEER_INBOUND_MAX
            && !accepted.connections.contains_key(&key)
        {
            return Err(PeerError::TooManyConnections);
        }
        let serial = accepted.next_serial;
        accepted.next_serial += 1;
        let (ending, replaced) = oneshot::channel();
        accepted.connections.insert(key, (serial, ending));
        Ok(Self {
            replaced,
            inner: inner.clone(),
            key,
            serial,
        })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut accepted = self.inner.accepted.lock();
        if accepted
            .connections
            .get(&self.key)
            .is_some_and(|(serial, _)| *serial == self.serial)
        {
            accepted.connections.remove(&self.key);
        }
    }
}
