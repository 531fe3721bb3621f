//! The gateway's links, on their way from the node's tasks to the workers.
//!
//! A link begins at the peer port, with the handshake of all connections between nodes. Then each
//! side passes its socket and its cipher to a worker, which encrypts and decrypts all further
//! traffic itself.

use std::io;
use std::net::SocketAddr;
use std::task::Context;

use tokio::sync::{mpsc, oneshot};

use larder_base::limits::HANDOFF_MAX;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::NodeProcess;
use larder_socket::transport::Transport;

/// Encryption of one link. Any error ends the link.
pub trait LinkCipher: Send {
    /// Encrypts the start of `plaintext`, and appends it to `output`. Returns the number of bytes
    /// used, which is 0 only if `plaintext` is empty.
    fn encrypt(&mut self, plaintext: &[u8], output: &mut Vec<u8>) -> io::Result<usize>;

    /// Decrypts the complete frames at the start of `input`, and appends them to `plaintext`.
    /// Returns the number of bytes used.
    fn decrypt(&mut self, input: &[u8], plaintext: &mut Vec<u8>) -> io::Result<usize>;

    /// Handles a change of the cluster's secrets, and wakes the task at the next one. It may append
    /// to `output`. Fails if the other node has no secret that is still accepted.
    fn follow_secrets(&mut self, cx: &mut Context<'_>, output: &mut Vec<u8>) -> io::Result<()>;
}

/// A link after its handshake.
pub struct Link {
    /// Non-blocking, and not registered with any reactor.
    pub socket: Transport,
    pub cipher: Box<dyn LinkCipher>,
    /// The process at the other end.
    pub node: NodeProcess,
}

/// A worker's request for a link.
pub struct DialRequest {
    /// Peer address of the other node.
    pub address: SocketAddr,
    pub result: oneshot::Sender<io::Result<Link>>,
}

/// The queues between the node's tasks and the server.
#[derive(Debug)]
pub struct GatewayLinks {
    dial_sender: mpsc::Sender<DialRequest>,
    dial_receiver: Mutex<Option<mpsc::Receiver<DialRequest>>>,
    accepted: Mutex<Option<mpsc::Sender<Link>>>,
    unreachable: Mutex<Vec<SocketAddr>>,
}

impl Default for GatewayLinks {
    fn default() -> Self {
        let (dial_sender, dial_receiver) = mpsc::channel(HANDOFF_MAX);
        Self {
            dial_sender,
            dial_receiver: Mutex::new(Some(dial_receiver)),
            accepted: Mutex::default(),
            unreachable: Mutex::default(),
        }
    }
}

impl GatewayLinks {
    /// Opens a link to a peer address.
    ///
    /// # Errors
    /// The connection or the handshake has failed, or this node has stopped.
    pub async fn dial(&self, address: SocketAddr) -> io::Result<Link> {
        let (result, link) = oneshot::channel();
        self.dial_sender
            .send(DialRequest { address, result })
            .await
            .map_err(|_| io::ErrorKind::NotConnected)?;
        link.await.map_err(|_| io::ErrorKind::NotConnected)?
    }

    /// Sets the peer addresses that have refused or ignored all connections for longer than a
    /// failover takes.
    pub fn set_unreachable(&self, addresses: Vec<SocketAddr>) {
        *self.unreachable.lock() = addresses;
    }

    /// Whether this is one of those addresses. A silent link to it does not wait for a slow script,
    /// but is broken.
    pub fn is_unreachable(&self, address: SocketAddr) -> bool {
        self.unreachable.lock().contains(&address)
    }

    /// The receiver of the requests for links; `None` after the first call.
    pub fn take_dial_requests(&self) -> Option<mpsc::Receiver<DialRequest>> {
        self.dial_receiver.lock().take()
    }

    /// Accepts the links of other nodes until the receiver is dropped.
    pub fn listen(&self) -> mpsc::Receiver<Link> {
        let (sender, receiver) = mpsc::channel(HANDOFF_MAX);
        *self.accepted.lock() = Some(sender);
        receiver
    }

    /// Reserves a place for a link of another node; `None` if the server accepts none now.
    pub fn reserve(&self) -> Option<mpsc::OwnedPermit<Link>> {
        self.accepted.lock().clone()?.try_reserve_owned().ok()
    }
}
