//! The socket of a gateway's link, at either end. It encrypts all bytes of a write together, so
//! that a batch of requests or replies is one frame.
//!
//! Bounds: each of its three buffers holds at most two frames of 64 KB.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::limits::GATEWAY_READ_BYTES;
use larder_base::limits::PEER_READ_BYTES;
use larder_cluster_rules::id::NodeProcess;
use larder_hub::cluster::links::{Link, LinkCipher};
use larder_socket::transport::Transport;

/// An encrypted link to or from another node. Written bytes need a flush. Only reads notice a new
/// cluster secret.
pub struct LinkSocket {
    pub transport: Transport,
    /// The process at the other end.
    pub(crate) peer: NodeProcess,
    cipher: Box<dyn LinkCipher>,
    /// The start of an incomplete frame.
    input: Vec<u8>,
    /// Decrypted input, of which the first `read_bytes` were passed on.
    plaintext: Vec<u8>,
    read_bytes: usize,
    /// Encrypted output that the socket has not accepted yet.
    output: Vec<u8>,
}

impl LinkSocket {
    /// Wraps a link whose socket is not registered yet.
    pub fn new(link: Link) -> Box<Self> {
        Box::new(Self {
            transport: link.socket,
            peer: link.node,
            cipher: link.cipher,
            input: Vec::new(),
            plaintext: Vec::new(),
            read_bytes: 0,
            output: Vec::new(),
        })
    }

    /// Registers the socket with the reactor of this thread, or removes it from there.
    pub fn set_registered(mut self: Box<Self>, is_registered: bool) -> io::Result<Box<Self>> {
        self.transport.set_registered(is_registered)?;
        Ok(self)
    }

    /// Each blocked client has a link, whose buffers are in no account. So they keep their full
    /// size only during a transfer.
    fn shrink_if_idle(&mut self) {
        if self.input.is_empty() && self.output.is_empty() {
            for buffer in [&mut self.input, &mut self.plaintext, &mut self.output] {
                if buffer.capacity() >= GATEWAY_READ_BYTES {
                    *buffer = Vec::with_capacity(GATEWAY_READ_BYTES / 4);
                }
            }
        }
    }

    /// Writes to the socket once.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let length = ready!(Pin::new(&mut self.transport).poll_write(cx, &self.output))?;
        self.output.drain(..length);
        Poll::Ready(if length == 0 {
            Err(io::ErrorKind::WriteZero.into())
        } else {
            Ok(())
        })
    }
}

impl AsyncRead for LinkSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let link = &mut *self;
        link.cipher.follow_secrets(cx, &mut link.output)?;
        // `follow_secrets` may have queued output although the socket's owner has written nothing,
        // so a read flushes, too. A full socket must not stop the reading, so `Pending` is ignored.
        let _ = Pin::new(&mut *link).poll_flush(cx)?;

        while link.read_bytes == link.plaintext.len() {
            link.plaintext.clear();
            link.read_bytes = 0;
            // Each blocked client has a link, and most of these get only short replies. So the
            // buffer grows only when a read has left an incomplete rest.
            link.input.reserve_exact(if link.input.is_empty() {
                PEER_READ_BYTES
            } else {
                GATEWAY_READ_BYTES
            });
            let Poll::Ready(length) = pin!(link.transport.read_buf(&mut link.input)).poll(cx)?
            else {
                link.shrink_if_idle();
                return Poll::Pending;
            };
            if length == 0 {
                // Requests and replies have their own framing, so none can be truncated unnoticed.
                // The end of the stream is therefore no error here.
                return Poll::Ready(Ok(()));
            }

            let used = link.cipher.decrypt(&link.input, &mut link.plaintext)?;
            link.input.drain(..used);
        }

        let unread = &link.plaintext[link.read_bytes..];
        let length = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread[..length]);
        link.read_bytes += length;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LinkSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    /// After an error, none of these bytes were sent.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let link = &mut *self;
        let mut accepted = 0;
        for slice in slices {
            let length = link.cipher.encrypt(slice, &mut link.output)?;
            accepted += length;
            if length < slice.len() || accepted >= GATEWAY_READ_BYTES {
                break;
            }
        }
        if accepted > 0 {
            let _ = link.poll_send(cx)?;
        }
        Poll::Ready(Ok(accepted))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            ready!(self.poll_send(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// The owner closes the socket.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
