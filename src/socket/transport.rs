//! The socket below TLS or a link: one of the operating system, or one of a simulation.

use std::any::Any;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A socket of any network.
pub trait AsyncSocket: AsyncRead + AsyncWrite + Unpin + Send + Any {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Any> AsyncSocket for T {}

/// The TCP socket below TLS or the encryption of a link. It can move to another thread's reactor
/// while the session stays.
pub enum Transport {
    Detached(std::net::TcpStream),
    Registered(TcpStream),
    /// A socket of a simulated network, which needs no reactor.
    Simulated(Box<dyn AsyncSocket>),
    /// A move has failed.
    Closed,
}

impl Transport {
    /// Registers the socket with the reactor of this thread, or removes it from there.
    pub fn set_registered(&mut self, is_registered: bool) -> io::Result<()> {
        *self = match (mem::replace(self, Self::Closed), is_registered) {
            (Self::Detached(socket), true) => Self::Registered(TcpStream::from_std(socket)?),
            (Self::Registered(socket), false) => Self::Detached(socket.into_std()?),
            (unchanged, _) => unchanged,
        };
        Ok(())
    }

    /// The socket, while it is registered.
    pub fn registered(&self) -> Option<&TcpStream> {
        if let Self::Registered(socket) = self {
            Some(socket)
        } else {
            None
        }
    }

    fn socket(self: Pin<&mut Self>) -> io::Result<Pin<&mut dyn AsyncSocket>> {
        match self.get_mut() {
            Self::Registered(socket) => Ok(Pin::new(socket)),
            Self::Simulated(socket) => Ok(Pin::new(&mut **socket)),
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
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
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
