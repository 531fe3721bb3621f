//! The link of a stream: changes travel one way, and their acknowledgements the other.
//!
//! Such a link has no queue and no task of its own. At the primary, the worker that seals the
//! changes writes and reads it. At the replica, so does the task that applies them. It needs no
//! pings, because its stream has heartbeats.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::connections::PeerConnectionGuard;
use super::frame::{MessageKind, WireMessage};
use super::noise::{self, DisconnectReason, Halves};
use super::peer_error::PeerError;

/// An established link of the class [`Replication`](super::frame::LinkClass::Replication).
pub struct StreamLink {
    halves: Halves,
    /// Lists the link in `CLUSTER LINKS`.
    _registration: PeerConnectionGuard,
}

impl StreamLink {
    pub(super) fn new(mut halves: Halves, registration: PeerConnectionGuard) -> Self {
        // The pool's counters would be a cache line that all workers write.
        halves.0.set_traffic(Arc::default());
        halves.1.set_traffic(Arc::default());
        Self {
            halves,
            _registration: registration,
        }
    }

    /// Registers the socket with the event loop of the current thread.
    pub(crate) fn move_to_this_thread(self) -> io::Result<Self> {
        Ok(Self {
            halves: noise::move_to_this_thread(self.halves)?,
            ..self
        })
    }

    /// Encrypts a message for the next [flush](Self::poll_flush).
    pub(crate) fn enqueue(&mut self, body: &[u8]) -> Result<(), PeerError> {
        self.halves.0.enqueue(MessageKind::Notification, body)
    }

    /// Is ready when the socket has taken all messages.
    pub(crate) fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), DisconnectReason>> {
        self.halves.0.poll_flush(cx)
    }

    /// Returns the next message.
    pub(crate) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Vec<u8>, DisconnectReason>> {
        let receiving = pin!(self.halves.1.receive());
        receiving.poll(cx).map(|message| Ok(body_of(message?)?))
    }

    /// Returns the next message if it has arrived with an earlier one.
    pub(crate) fn take_buffered(&mut self) -> Result<Option<Vec<u8>>, PeerError> {
        self.halves.1.take_buffered()?.map(body_of).transpose()
    }
}

fn body_of(message: WireMessage) -> Result<Vec<u8>, PeerError> {
    match message.kind {
        MessageKind::Notification => Ok(message.body),
        _ => Err(PeerError::Malformed),
    }
}
