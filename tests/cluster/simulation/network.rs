//! The simulated network: turmoil's TCP behind the `Net` trait of the node. Connection attempts
//! time out, as on a real network.
//!
//! A machine receives its messages at the start of a step. So even the fastest round trip takes a
//! step, and none is shorter than on a real local network.
//!
//! Turmoil's TCP knows no bandwidth, and never retransmits. So the bytes to and from a
//! [sick machine](crate::ailments) wait in a buffer of their sender, as long as Linux would need to
//! deliver them. They are lost with the sender's process.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use larder::base::lock::Mutex;
use larder::cluster_node::limits::PEER_CONNECT;
use larder::cluster_node::transport::net::{AsyncSocket, BoxFuture, Net, PeerListener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{sleep, timeout};
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};

use crate::STEP_MS;
use crate::ailments::{Ailments, Route};

/// A writer waits while its connection has so many bytes under way.
const SEND_BUFFER_BYTES: usize = 128 * 1024;
/// The most bytes that arrive together.
const SEGMENT_BYTES: usize = 16 * 1024;
/// Linux's shortest retransmission timeout.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// The timeout doubles only with so many segments under way, because the nodes set
/// `TCP_THIN_LINEAR_TIMEOUTS`.
const BACKOFF_SEGMENTS: usize = 4;

/// The bytes that all nodes have sent.
pub static SENT_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The virtual time at which the present step ends, in ms.
pub static STEP_END_MS: AtomicU64 = AtomicU64::new(0);

/// The network of one simulated host.
#[derive(Clone)]
pub struct SimNet {
    pub ip: IpAddr,
    pub ailments: Arc<Ailments>,
}

struct Stream {
    reader: OwnedReadHalf,
    sender: Arc<Sender>,
}

/// The sending side of a connection. It closes when the stream is dropped and its buffer is empty.
struct Sender {
    route: Route,
    /// The same machines, beginning with the one that has opened the connection.
    connection: Route,
    ailments: Arc<Ailments>,
    buffer: Mutex<SendBuffer>,
}

struct SendBuffer {
    socket: OwnedWriteHalf,
    segments: VecDeque<Segment>,
    /// The length of all segments.
    bytes: usize,
    /// The task that waits until a segment has left.
    writer: Option<Waker>,
    /// The error with which a segment was refused.
    failure: Option<io::ErrorKind>,
}

struct Segment {
    bytes: Vec<u8>,
    /// The virtual time at which it arrives, unless a packet is lost.
    due: Duration,
}

fn now() -> Duration {
    // After a freeze of all machines, turmoil's time is too far ahead until the end of the step.
    let step_end = Duration::from_millis(STEP_END_MS.load(Ordering::Relaxed));
    turmoil::sim_elapsed()
        .expect("a simulated host runs")
        .min(step_end)
}

async fn sleep_until(due: Duration) {
    if due > now() {
        sleep(due - now()).await;
    }
}

impl SendBuffer {
    fn poll_send_first(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Turmoil takes all bytes of a write or none.
        let bytes = &self.segments[0].bytes;
        if let Err(error) = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes)) {
            self.failure = Some(error.kind());
        }
        self.bytes -= bytes.len();
        self.segments.pop_front();
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
        Poll::Ready(())
    }
}

impl Sender {
    fn first_due(&self) -> Option<Duration> {
        self.buffer.lock().segments.front().map(|first| first.due)
    }

    fn segment_count(&self) -> usize {
        self.buffer.lock().segments.len()
    }

    /// Delivers the segments in their order, until the buffer is empty.
    async fn deliver(self: Arc<Self>) {
        while let Some(due) = self.first_due() {
            sleep_until(due).await;
            if self.ailments.loses_packet(self.connection) {
                self.retransmit().await;
            }
            // The segments behind a lost one have only waited for it.
            while self.first_due().is_some_and(|due| due <= now()) {
                poll_fn(|cx| self.buffer.lock().poll_send_first(cx)).await;
            }
        }
    }

    /// Waits until a lost segment has arrived after all.
    async fn retransmit(&self) {
        // A later segment shows the gap before the timeout: this is TCP's fast retransmit.
        let deadline = now() + RETRANSMIT;
        loop {
            sleep(Duration::from_millis(STEP_MS)).await;
            if self.segment_count() > 1 || now() >= deadline {
                break;
            }
        }

        let mut pause = RETRANSMIT;
        while self.ailments.loses_packet(self.connection) {
            if pause > RETRANSMIT {
                let [from, to] = self.connection;
                tracing::debug!(target: "larder", "TCP from {from} to {to} backs off for {pause:?}");
            }
            sleep(pause).await;
            if self.segment_count() >= BACKOFF_SEGMENTS {
                pause *= 2;
            }
        }
    }

    fn poll_write(self: &Arc<Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut buffer = self.buffer.lock();
        if let Some(failure) = buffer.failure {
            return Poll::Ready(Err(failure.into()));
        }
        if buffer.segments.is_empty() {
            if self.ailments.is_clear(self.route) {
                return Pin::new(&mut buffer.socket).poll_write(cx, bytes);
            }
            tokio::spawn(Arc::clone(self).deliver());
        }
        if buffer.bytes >= SEND_BUFFER_BYTES {
            buffer.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let length = bytes.len().min(SEGMENT_BYTES);
        let [from, to] = self.route;
        let sent = self.ailments.next_run(from, now());
        let received = self.ailments.transmit(self.route, length, sent);
        buffer.bytes += length;
        buffer.segments.push_back(Segment {
            bytes: bytes[..length].to_vec(),
            due: self.ailments.next_run(to, received),
        });
        Poll::Ready(Ok(length))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self.sender.poll_write(cx, bytes);
        if let Poll::Ready(Ok(length)) = result {
            SENT_BYTES.fetch_add(length, Ordering::Relaxed);
        }
        result
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = self.sender.buffer.lock();
        if buffer.segments.is_empty() {
            return Pin::new(&mut buffer.socket).poll_shutdown(cx);
        }
        buffer.writer = Some(cx.waker().clone());
        Poll::Pending
    }
}

struct Accept {
    listener: TcpListener,
    net: SimNet,
}

impl SimNet {
    fn wrap(&self, stream: TcpStream, peer: SocketAddr, connection: Route) -> Box<dyn AsyncSocket> {
        let (reader, socket) = stream.into_split();
        let sender = Arc::new(Sender {
            route: [self.ip, peer.ip()],
            connection,
            ailments: Arc::clone(&self.ailments),
            buffer: Mutex::new(SendBuffer {
                socket,
                segments: VecDeque::new(),
                bytes: 0,
                writer: None,
                failure: None,
            }),
        });
        Box::new(Stream { reader, sender })
    }

    async fn shake_hands(&self, to: SocketAddr) -> io::Result<TcpStream> {
        for route in [[self.ip, to.ip()], [to.ip(), self.ip]] {
            // Linux repeats these packets after a second, when the attempt has timed out.
            if self.ailments.loses_packet([self.ip, to.ip()]) {
                return pending().await;
            }
            sleep_until(self.ailments.transmit(route, 0, now())).await;
        }
        match TcpStream::connect(to).await {
            Err(_) if self.ailments.drops_refusal(to.ip()) => pending().await,
            connected => connected,
        }
    }
}

impl Net for SimNet {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn AsyncSocket>>> {
        Box::pin(async move {
            let stream = timeout(PEER_CONNECT, self.shake_hands(to))
                .await
                .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            Ok(self.wrap(stream, to, [self.ip, to.ip()]))
        })
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(at).await?;
            self.ailments.set_listening(self.ip, true);
            let net = self.clone();
            Ok(Box::new(Accept { listener, net }) as Box<dyn PeerListener>)
        })
    }

    /// The address of a simulated host never changes.
    fn local_ip_for(&self, _: SocketAddr) -> Option<IpAddr> {
        None
    }
}

impl Drop for Accept {
    fn drop(&mut self) {
        self.net.ailments.set_listening(self.net.ip, false);
    }
}

impl PeerListener for Accept {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn AsyncSocket>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            let connection = [from.ip(), self.net.ip];
            Ok((self.net.wrap(stream, from, connection), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
