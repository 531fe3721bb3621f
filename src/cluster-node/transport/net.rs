//! TCP between nodes behind a trait, so that tests can simulate the network.
//!
//! Only this file of the crate may use `tokio::net`. A connection carries raw bytes; `noise` and
//! `frame` authenticate the peer.

use std::any::Any;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::limits::{PEER_BACKLOG, PEER_CONNECT, PEER_KEEPALIVE, PEER_PROBE_TIMEOUT};
use larder_base::os::{OS, OperatingSystem};
pub use larder_socket::transport::AsyncSocket;
use larder_socket::transport::Transport;

/// A boxed future that can move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Removes a socket from this thread's reactor, for a worker.
pub(crate) fn into_transport(socket: Box<dyn AsyncSocket>) -> io::Result<Transport> {
    if !(&*socket as &dyn Any).is::<TcpStream>() {
        return Ok(Transport::Simulated(socket));
    }
    let socket = downcast(socket)?;
    // A node reads no further requests while a script runs. That must not end the connection.
    OS.set_delivery_timeout(&SockRef::from(&*socket), None)?;
    socket.into_std().map(Transport::Detached)
}

/// Moves a socket of [`TcpNet`] to the reactor of the current thread. The sockets of other networks
/// have no reactor.
pub(crate) fn move_to_this_thread(
    socket: Box<dyn AsyncSocket>,
) -> io::Result<Box<dyn AsyncSocket>> {
    if !(&*socket as &dyn Any).is::<TcpStream>() {
        return Ok(socket);
    }
    Ok(Box::new(TcpStream::from_std(
        downcast(socket)?.into_std()?,
    )?))
}

fn downcast(socket: Box<dyn Any>) -> io::Result<Box<TcpStream>> {
    Ok(socket.downcast().map_err(|_| io::ErrorKind::Unsupported)?)
}

/// A socket that accepts connections from peers.
pub trait PeerListener: Send + Sync {
    /// Returns the next connection and its source address. Dropping the future loses no connection.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn AsyncSocket>, SocketAddr)>>;

    /// Returns the address that the socket is bound to.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Access to the network.
pub trait Net: Send + Sync + 'static {
    /// Connects to `to`, or fails within [`PEER_CONNECT`].
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn AsyncSocket>>>;

    /// Listens on `at`; port 0 selects a free port.
    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn PeerListener>>>;

    /// Returns the local address of the route to `to`, if there is a route. Sends nothing.
    fn local_ip_for(&self, to: SocketAddr) -> Option<IpAddr>;

    /// Whether this machine has an address.
    fn is_local(&self, ip: IpAddr) -> bool {
        // The port does not matter for a route.
        ip.is_loopback() || self.local_ip_for(SocketAddr::new(ip, 9)) == Some(ip)
    }
}

/// The TCP stack of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn AsyncSocket>>> {
        Box::pin(async move {
            let connecting = timeout(PEER_CONNECT, TcpStream::connect(to));
            let socket = connecting
                .await
                .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            configure_socket(&socket)?;
            Ok(Box::new(socket) as Box<dyn AsyncSocket>)
        })
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let socket = if at.is_ipv4() {
                TcpSocket::new_v4()?
            } else {
                TcpSocket::new_v6()?
            };
            socket.set_reuseaddr(true)?;
            if at.is_ipv6() {
                // A listener on `::` must not take the port from one on `0.0.0.0`.
                SockRef::from(&socket).set_only_v6(true)?;
            }
            socket.bind(at)?;
            Ok(Box::new(socket.listen(PEER_BACKLOG)?) as Box<dyn PeerListener>)
        })
    }

    fn local_ip_for(&self, to: SocketAddr) -> Option<IpAddr> {
        let any: IpAddr = if to.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
    }
}

impl PeerListener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn AsyncSocket>, SocketAddr)>> {
        Box::pin(async move {
            let (socket, from) = TcpListener::accept(self).await?;
            configure_socket(&socket)?;
            Ok((Box::new(socket) as Box<dyn AsyncSocket>, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

/// Sends small messages at once, and detects dead peers: unacknowledged data times out after
/// [`PEER_PROBE_TIMEOUT`], and keepalive covers idle connections.
///
/// Retransmissions keep an even pace. With a fifth of all packets lost, growing pauses let leases
/// expire before the third attempt.
fn configure_socket(socket: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(PEER_KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive.with_interval(PEER_KEEPALIVE))?;
    OS.retransmit_evenly(&socket);
    OS.set_delivery_timeout(&socket, Some(PEER_PROBE_TIMEOUT))
}
