//! A client's socket with TLS. The first read performs the handshake, so the limits of a connection cover it, too.

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

/// The TCP socket below TLS. It can move to another thread's reactor while the session stays.
enum Transport {
    Detached(std::net::TcpStream),
    Registered(TcpStream),
    /// A move has failed.
    Closed,
}

impl Transport {
    fn socket(self: Pin<&mut Self>) -> io::Result<Pin<&mut TcpStream>> {
        match self.get_mut() {
            Self::Registered(socket) => Ok(Pin::new(socket)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.socket()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write_vectored(cx, slices)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The owner closes the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

enum Phase {
    Handshake(Box<Accept<Transport>>),
    Established(Box<TlsStream<Transport>>),
    Failed,
}

/// A TLS session with its socket.
pub struct TlsSocket(Phase);

impl std::fmt::Debug for TlsSocket {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("TlsSocket")
    }
}

impl TlsSocket {
    /// Wraps an accepted socket that is not registered yet.
    pub fn new(socket: std::net::TcpStream, config: Arc<ServerConfig>) -> Self {
        Self(Phase::Handshake(Box::new(TlsAcceptor::from(config).accept(Transport::Detached(socket)))))
    }

    pub fn is_in_handshake(&self) -> bool {
        matches!(self.0, Phase::Handshake(_))
    }

    fn transport(&mut self) -> Option<&mut Transport> {
        match &mut self.0 {
            Phase::Handshake(handshake) => handshake.get_mut(),
            Phase::Established(stream) => Some(stream.get_mut().0),
            Phase::Failed => None,
        }
    }

    /// Registers the socket with the reactor of this thread, or removes it from there.
    pub fn set_registered(mut self, is_registered: bool) -> io::Result<Self> {
        let transport = self.transport().ok_or(io::ErrorKind::NotConnected)?;
        *transport = match (mem::replace(transport, Transport::Closed), is_registered) {
            (Transport::Detached(socket), true) => Transport::Registered(TcpStream::from_std(socket)?),
            (Transport::Registered(socket), false) => Transport::Detached(socket.into_std()?),
            (unchanged, _) => unchanged,
        };
        Ok(self)
    }

    /// The session, once the handshake has ended.
    pub fn poll_session(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&mut (impl AsyncRead + AsyncWrite + Unpin + use<>)>>> {
        if let Phase::Handshake(handshake) = &mut self.0 {
            let outcome = ready!(Pin::new(handshake).poll(cx));
            self.0 = Phase::Failed;
            self.0 = Phase::Established(Box::new(outcome?));
        }
        Poll::Ready(match &mut self.0 {
            Phase::Established(stream) => Ok(Pin::new(&mut **stream)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    /// Announces the end of the session, if the socket accepts that at once. Returns the socket.
    pub fn close(&mut self) -> Option<&TcpStream> {
        if let Phase::Established(stream) = &mut self.0 {
            // The client then sees only the end of the connection.
            let _ = Pin::new(stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        match self.transport()? {
            Transport::Registered(socket) => Some(socket),
            _ => None,
        }
    }
}

/// Treats a connection that ends without TLS's own announcement like any other end. Requests have their own framing, so
/// none can be truncated unnoticed.
pub fn plain_end<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(
        |error| if error.kind() == io::ErrorKind::UnexpectedEof { Ok(T::default()) } else { Err(error) },
    )
}
