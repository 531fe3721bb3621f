//! Opens the gateway's connections to the client ports of other nodes, with TLS if the cluster uses it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::base::limits::GATEWAY_CONNECT_MS;
use crate::config::Config;
use crate::hub::Hub;
use crate::resp::reply::Proto;
use crate::server::net::listener::set_keepalive;

/// A connection to another node. Written bytes need a flush.
pub trait NodeStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> NodeStream for T {}

/// Connects within [`GATEWAY_CONNECT_MS`].
pub async fn connect(hub: &Hub, address: SocketAddr) -> io::Result<Box<dyn NodeStream>> {
    let connecting = async {
        let stream = TcpStream::connect(address).await?;
        // A failure only costs speed.
        drop(stream.set_nodelay(true));
        set_keepalive(&SockRef::from(&stream), hub.config.load().tcp_keepalive);
        let tls = hub.security.tls.read().as_ref().and_then(|tls| tls.client.clone());
        Ok(match tls {
            Some(tls) => Box::new(TlsConnector::from(tls).connect(address.ip().into(), stream).await?) as _,
            None => Box::new(stream) as _,
        })
    };
    timeout(Duration::from_millis(GATEWAY_CONNECT_MS), connecting)
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

/// The request that authenticates and selects the protocol; `None` if neither is needed.
pub fn login_request(proto: Proto, config: &Config) -> Option<Vec<&str>> {
    match (proto, config.node_login()) {
        (Proto::Resp3, None) => Some(vec!["HELLO", "3"]),
        (Proto::Resp3, Some((user, password))) => Some(vec!["HELLO", "3", "AUTH", user, password]),
        (Proto::Resp2, None) => None,
        (Proto::Resp2, Some((user, password))) => Some(vec!["AUTH", user, password]),
    }
}
