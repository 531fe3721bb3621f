//! The simulated network: turmoil's TCP behind the `Net` trait of the node. Connection attempts time out, as
//! on a real network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use larder::base::limits::PEER_CONNECT_MS;
use larder::peer::transport::net::{BoxFuture, ByteStream, Net, PeerListener};
use tokio::time::timeout;
use turmoil::net::{TcpListener, TcpStream};

/// The network of the simulated host that uses it.
pub struct SimNet;

struct Accept(TcpListener);

impl Net for SimNet {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>> {
        Box::pin(async move {
            let connecting = timeout(Duration::from_millis(PEER_CONNECT_MS), TcpStream::connect(to));
            let stream = connecting.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        })
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(at).await?;
            Ok(Box::new(Accept(listener)) as Box<dyn PeerListener>)
        })
    }

    /// The address of a simulated host never changes.
    fn local_ip_for(&self, _: SocketAddr) -> Option<IpAddr> {
        None
    }
}

impl PeerListener for Accept {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            Ok((Box::new(stream) as Box<dyn ByteStream>, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
