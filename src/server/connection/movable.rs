//! The state of a connection that moves with it to another thread ([`transfer`](super::transfer)).

use super::ConnectionState;
use crate::connection::blocking::request::BlockedRequest;
use crate::connection::held::{HeldReplies, hold};
use crate::connection::scratch::reply_buffer;
use larder_command::core::session::Session;
use larder_hub::cluster::fencing::Fence;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};
use larder_resp::request::Scanner;

/// Session, buffers and waits of a connection. Only the timer of `blocked` belongs to a thread.
pub(super) struct MovableState {
    pub session: Session,
    /// Only links and the clients of the gateway have one.
    pub fence: Option<Fence>,
    pub scanner: Scanner,
    /// Input that was read but not executed. Requests have used up its first `consumed` bytes.
    pub input: Vec<u8>,
    pub consumed: usize,
    /// If not 0, the input is an incomplete request that lacks at least this many bytes.
    pub missing_bytes: usize,
    /// Memory that must be reserved before the next request runs again.
    pub needed_reply_bytes: Option<usize>,
    /// Replies that the socket has not accepted yet.
    pub unsent: Option<Box<Reply>>,
    /// Unsent replies that wait for replicas.
    pub held: Option<Box<HeldReplies>>,
    pub protocol: Proto,
    pub state: ConnectionState,
    /// The server has asked to close the connection as soon as no request is pending. The shutdown
    /// may have been aborted since.
    pub draining: bool,
    /// The client has closed its sending side.
    pub input_ended: bool,
    /// Set during a blocking command or an offloaded script.
    pub blocked: Option<BlockedRequest>,
}

impl MovableState {
    /// Holds the replies from `start` on, if they await replicas. See [`hold`].
    #[inline(always)]
    pub(super) fn hold(&mut self, start: Option<OutputMark>, reply: &Reply) {
        hold(&mut self.held, &mut self.session, start, reply);
    }

    /// The buffer for the next reply. See [`reply_buffer`].
    #[inline(always)]
    pub(super) fn reply_buffer<'a>(&'a mut self, output: &'a mut Reply) -> &'a mut Reply {
        reply_buffer(&mut self.unsent, output, self.protocol)
    }

    /// Takes the session to park it, and leaves a placeholder.
    pub(super) fn take_session(&mut self) -> Session {
        let placeholder = self.session.placeholder();
        std::mem::replace(&mut self.session, placeholder)
    }

    /// The state of a new connection.
    pub(crate) fn new(session: Session, fence: Option<Fence>) -> Self {
        Self {
            session,
            fence,
            scanner: Scanner::new(),
            input: Vec::new(),
            consumed: 0,
            missing_bytes: 0,
            needed_reply_bytes: None,
            unsent: None,
            held: None,
            protocol: Proto::Resp2,
            state: ConnectionState::Open,
            draining: false,
            input_ended: false,
            blocked: None,
        }
    }
}
