//! A client's socket with TLS. The first read performs the handshake, so the limits of a connection
//! cover it, too.
//!
//! Handshakes take at most half of a worker's time. They take turns, and the worker serves
//! established connections for as long as the last turns took.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::sleep;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

use larder_base::clock::thread_cpu_ns;
use larder_socket::transport::Transport;

/// Work on handshakes after which they pause. Timers are no finer than this.
const HANDSHAKE_BURST_NS: u64 = 1_000_000;

thread_local! {
    /// The turn for a handshake on this thread. Waiters get it in their order.
    static TURN: Arc<Mutex<()>> = Arc::default();
    /// Work on handshakes since their last pause.
    static SPENT_NS: Cell<u64> = const { Cell::new(0) };
}

struct Handshake {
    accept: Accept<Transport>,
    turn: Option<Pin<Box<dyn Future<Output = OwnedMutexGuard<()>> + Send>>>,
}

impl Handshake {
    /// Waits for its turn, and goes as far as the socket allows.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<TlsStream<Transport>>> {
        let waiting = self
            .turn
            .get_or_insert_with(|| Box::pin(TURN.with(Arc::clone).lock_owned()));
        let turn = ready!(waiting.as_mut().poll(cx));
        self.turn = None;
        let started_ns = thread_cpu_ns();
        let outcome = Pin::new(&mut self.accept).poll(cx);
        let spent_ns = SPENT_NS.take() + thread_cpu_ns() - started_ns;
        if spent_ns < HANDSHAKE_BURST_NS {
            SPENT_NS.set(spent_ns);
        } else {
            tokio::spawn(async move {
                sleep(Duration::from_nanos(spent_ns)).await;
                drop(turn);
            });
        }
        outcome
    }
}

enum Phase {
    Handshake(Box<Handshake>),
    Established(Box<TlsStream<Transport>>),
    Failed,
}

/// A TLS session with its socket.
pub struct TlsSocket(Phase);

impl TlsSocket {
    /// Wraps an accepted socket that is not registered yet.
    pub fn new(socket: std::net::TcpStream, config: Arc<ServerConfig>) -> Self {
        let accept = TlsAcceptor::from(config).accept(Transport::Detached(socket));
        Self(Phase::Handshake(Box::new(Handshake { accept, turn: None })))
    }

    /// The verified certificate of the client, after the handshake.
    pub(crate) fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        let Phase::Established(socket) = &self.0 else {
            return None;
        };
        socket.get_ref().1.peer_certificates()?.first()
    }

    pub(crate) fn is_in_handshake(&self) -> bool {
        matches!(self.0, Phase::Handshake(_))
    }

    fn transport(&mut self) -> Option<&mut Transport> {
        match &mut self.0 {
            Phase::Handshake(handshake) => handshake.accept.get_mut(),
            Phase::Established(socket) => Some(socket.get_mut().0),
            Phase::Failed => None,
        }
    }

    /// Registers the socket with the reactor of this thread, or removes it from there.
    pub(crate) fn set_registered(mut self, is_registered: bool) -> io::Result<Self> {
        if let Phase::Handshake(handshake) = &mut self.0 {
            handshake.turn = None;
        }
        self.transport()
            .ok_or(io::ErrorKind::NotConnected)?
            .set_registered(is_registered)?;
        Ok(self)
    }

    /// The session, once the handshake has ended.
    pub(crate) fn poll_session(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&mut (impl AsyncRead + AsyncWrite + Unpin + use<>)>>> {
        if let Phase::Handshake(handshake) = &mut self.0 {
            let outcome = ready!(handshake.poll(cx));
            self.0 = Phase::Failed;
            self.0 = Phase::Established(Box::new(outcome?));
        }
        Poll::Ready(match &mut self.0 {
            Phase::Established(socket) => Ok(Pin::new(&mut **socket)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    /// Announces the end of the session, if the socket accepts that at once. Returns the socket.
    pub fn close(&mut self) -> Option<&TcpStream> {
        if let Phase::Established(socket) = &mut self.0 {
            // The client then sees only the end of the connection.
            let _ = Pin::new(socket).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        self.transport()?.registered()
    }
}

/// Treats a connection that ends without TLS's own announcement like any other end. Requests have
/// their own framing, so none can be truncated unnoticed.
pub(crate) fn tolerate_abrupt_end<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(T::default()),
        other => other,
    }
}
