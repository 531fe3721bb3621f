//! Both ends of a connection to a simulated node. Its bytes take no time, and are never lost.

use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use larder::hub::Hub;
use larder::server::simulated;
use larder::socket::transport::AsyncSocket;
use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream, duplex};
use tokio::sync::{mpsc, watch};
use tokio::task::{LocalSet, spawn_local};

use support::frame::Frame;

/// The limits of the kernel: connections that wait to be accepted, and unread bytes in each
/// direction.
const ACCEPT_QUEUE_MAX: usize = 511;
const SOCKET_BYTES: usize = 64 * 1024;

/// A port for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The port for cluster clients.
    Client,
    Gateway,
}

impl Port {
    pub const ALL: [Self; 2] = [Self::Gateway, Self::Client];
}

/// The workers of a simulated process, with its ports.
pub struct Server {
    client_queue: mpsc::Sender<Box<dyn AsyncSocket>>,
    gateway_queue: mpsc::Sender<Box<dyn AsyncSocket>>,
    is_suspended: watch::Sender<bool>,
}

impl Server {
    /// Starts the workers on the current machine.
    pub fn start(hub: &Arc<Hub>) -> Self {
        let (client_queue, client_port) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let (gateway_queue, gateway_port) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let (is_suspended, mut changes) = watch::channel(false);
        // The tasks of this set run only while it is polled.
        let tasks = LocalSet::new();
        tasks.spawn_local(simulated::serve(Arc::clone(hub), client_port, gateway_port));
        spawn_local(async move {
            while changes.wait_for(|is_suspended| !is_suspended).await.is_ok() {
                tokio::select! {
                    biased;
                    _ = changes.wait_for(|is_suspended| *is_suspended) => {}
                    () = tasks.run_until(pending()) => {}
                }
            }
        });
        Self {
            client_queue,
            gateway_queue,
            is_suspended,
        }
    }

    /// Stops or continues all tasks of all workers.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.send_replace(is_suspended);
    }

    /// Opens a connection; `None` if the queue is full.
    pub fn connect(&self, port: Port) -> Option<Connection> {
        let queue = match port {
            Port::Client => &self.client_queue,
            Port::Gateway => &self.gateway_queue,
        };
        let (stream, accepted) = duplex(SOCKET_BYTES);
        queue.try_send(Box::new(accepted)).ok()?;
        Some(Connection {
            stream,
            input: Vec::new(),
        })
    }
}

/// The client's end. Dropping it closes the connection.
pub struct Connection {
    stream: DuplexStream,
    input: Vec<u8>,
}

impl Connection {
    /// Sends each line as a request, all in one write. If the node has closed the connection,
    /// the next read shows that.
    pub fn send(&mut self, lines: &str) {
        let bytes = format!("{lines}\n").replace('\n', "\r\n").into_bytes();
        match Pin::new(&mut self.stream).poll_write(&mut Context::from_waker(Waker::noop()), &bytes)
        {
            Poll::Ready(Ok(length)) if length == bytes.len() => {}
            Poll::Ready(Err(_)) => {}
            _ => panic!("the socket is full"),
        }
    }

    /// Closes only the sending side. With TCP, a whole close looks the same to the node until it
    /// has written a reply.
    pub fn close_sending(&mut self) {
        assert!(
            Pin::new(&mut self.stream)
                .poll_shutdown(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        );
    }

    /// Takes the next reply; `None` if the node has closed the connection instead.
    pub fn poll_reply(&mut self) -> Poll<Option<Frame>> {
        loop {
            if let Some(reply) = Frame::take(&mut self.input) {
                return Poll::Ready(Some(reply));
            }
            match pin!(self.stream.read_buf(&mut self.input))
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(None),
                Poll::Ready(Ok(_)) => {}
            }
        }
    }
}
