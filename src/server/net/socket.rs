//! Client socket, TCP, TLS, unix or a gateway's link. All calls poll: they do not block or
//! allocate, and register the task's waker if the socket is not ready.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::limits::CLOSE_DISCARD_MAX;
use crate::net::tls::{TlsSocket, tolerate_abrupt_end};
use larder_gateway::LinkSocket;
use larder_socket::transport::AsyncSocket;

/// Accepted socket on its way to a worker; non-blocking.
pub enum AcceptedSocket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
    Tls(TlsSocket),
    Link(Box<LinkSocket>),
    Simulated(Box<dyn AsyncSocket>),
}

/// Socket registered with a worker's reactor.
pub(crate) enum ClientSocket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(TlsSocket),
    Link(Box<LinkSocket>),
    Simulated(Box<dyn AsyncSocket>),
}

impl ClientSocket {
    /// Registers a socket with the reactor of this thread's runtime.
    pub(crate) fn register(accepted: AcceptedSocket) -> io::Result<Self> {
        Ok(match accepted {
            AcceptedSocket::Tcp(socket) => Self::Tcp(TcpStream::from_std(socket)?),
            AcceptedSocket::Unix(socket) => Self::Unix(UnixStream::from_std(socket)?),
            AcceptedSocket::Tls(socket) => Self::Tls(socket.set_registered(true)?),
            AcceptedSocket::Link(socket) => Self::Link(socket.set_registered(true)?),
            AcceptedSocket::Simulated(socket) => Self::Simulated(socket),
        })
    }

    /// Whether a TLS handshake has yet to end.
    pub(crate) fn is_in_handshake(&self) -> bool {
        matches!(self, Self::Tls(socket) if socket.is_in_handshake())
    }

    /// The verified certificate of a TLS client.
    pub(crate) fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        let Self::Tls(socket) = self else { return None };
        socket.peer_certificate()
    }

    /// Removes the socket from the reactor.
    pub(crate) fn into_accepted(self) -> io::Result<AcceptedSocket> {
        Ok(match self {
            Self::Tcp(socket) => AcceptedSocket::Tcp(socket.into_std()?),
            Self::Unix(socket) => AcceptedSocket::Unix(socket.into_std()?),
            Self::Tls(socket) => AcceptedSocket::Tls(socket.set_registered(false)?),
            Self::Link(socket) => AcceptedSocket::Link(socket.set_registered(false)?),
            Self::Simulated(socket) => AcceptedSocket::Simulated(socket),
        })
    }

    /// Reads to the start of `buffer`. A result of 0 bytes means that the client has closed its
    /// sending side.
    #[inline(always)]
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        use tokio::io::AsyncRead;
        let mut buffer = ReadBuf::new(buffer);
        ready!(match self {
            Self::Tcp(socket) => Pin::new(socket).poll_read(cx, &mut buffer),
            Self::Unix(socket) => Pin::new(socket).poll_read(cx, &mut buffer),
            Self::Tls(socket) => ready!(socket.poll_session(cx))?
                .poll_read(cx, &mut buffer)
                .map(tolerate_abrupt_end),
            Self::Link(socket) => Pin::new(socket).poll_read(cx, &mut buffer),
            Self::Simulated(socket) => Pin::new(socket).poll_read(cx, &mut buffer),
        })?;
        Poll::Ready(Ok(buffer.filled().len()))
    }

    /// Appends to `buffer` within its spare capacity, which must not be empty. A result of 0 bytes
    /// means that the client has closed its sending side.
    pub(crate) fn poll_read_append(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut Vec<u8>,
    ) -> Poll<io::Result<usize>> {
        // These futures have no state, so a new one for each poll costs nothing.
        match self {
            Self::Tcp(socket) => pin!(socket.read_buf(buffer)).poll(cx),
            Self::Unix(socket) => pin!(socket.read_buf(buffer)).poll(cx),
            Self::Link(socket) => pin!(socket.read_buf(buffer)).poll(cx),
            Self::Simulated(socket) => pin!(socket.read_buf(buffer)).poll(cx),
            Self::Tls(socket) => {
                let mut session = ready!(socket.poll_session(cx))?;
                pin!(session.read_buf(buffer))
                    .poll(cx)
                    .map(tolerate_abrupt_end)
            }
        }
    }

    /// Writes as many of the bytes as the socket accepts, and returns their number.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match (self, slices) {
            // write(2) is faster than writev(2) with a single slice.
            (Self::Tcp(socket), [slice]) => Pin::new(socket).poll_write(cx, slice),
            (Self::Unix(socket), [slice]) => Pin::new(socket).poll_write(cx, slice),
            (Self::Tcp(socket), slices) => Pin::new(socket).poll_write_vectored(cx, slices),
            (Self::Unix(socket), slices) => Pin::new(socket).poll_write_vectored(cx, slices),
            (Self::Tls(socket), slices) => {
                ready!(socket.poll_session(cx))?.poll_write_vectored(cx, slices)
            }
            (Self::Link(socket), slices) => Pin::new(socket).poll_write_vectored(cx, slices),
            (Self::Simulated(socket), slices) => Pin::new(socket).poll_write_vectored(cx, slices),
        }
    }

    /// Writes the bytes that are encrypted but that the socket has not accepted yet.
    #[inline]
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(_) | Self::Unix(_) | Self::Simulated(_) => Poll::Ready(Ok(())),
            Self::Tls(socket) => ready!(socket.poll_session(cx))?.poll_flush(cx),
            Self::Link(socket) => Pin::new(socket).poll_flush(cx),
        }
    }

    /// Asks the kernel whether the input of a plain TCP socket is at its end. A busy worker's
    /// reactor learns of that much later.
    #[cold]
    pub(crate) fn has_ended(&self) -> bool {
        let Self::Tcp(socket) = self else {
            return false;
        };
        SockRef::from(socket)
            .peek(&mut [MaybeUninit::uninit()])
            .map_or_else(
                |error| error.kind() == io::ErrorKind::ConnectionReset,
                |bytes| bytes == 0,
            )
    }

    /// Closes the sending side, so that the client reads the end behind its replies. Returns the
    /// socket if that has succeeded.
    pub(crate) fn close_sending(&mut self) -> Option<SockRef<'_>> {
        let socket = match self {
            Self::Tcp(socket) => SockRef::from(&*socket),
            Self::Unix(socket) => SockRef::from(&*socket),
            Self::Simulated(_) => return None,
            Self::Link(socket) => SockRef::from(socket.transport.registered()?),
            Self::Tls(socket) => SockRef::from(socket.close()?),
        };
        socket.shutdown(std::net::Shutdown::Write).ok()?;
        Some(socket)
    }

    /// Closes the sending side and discards received input. If a socket is closed with unread
    /// input, the kernel sends a reset, which can destroy replies on their way to the client.
    pub(crate) fn close_gracefully(&mut self) {
        let Some(socket) = self.close_sending() else {
            return;
        };
        let mut scratch = [MaybeUninit::<u8>::uninit(); 4096];
        for _ in 0..CLOSE_DISCARD_MAX / scratch.len() {
            match socket.recv(&mut scratch) {
                Ok(length) if length > 0 => {}
                _ => return,
            }
        }
    }
}
