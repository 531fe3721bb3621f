//! Requests to other nodes: their results, and the notification of the client that waits for them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::Waker;

use crate::base::limits::GATEWAY_REPLY_GUESS_BYTES;
use crate::command::core::link::Refusal;

/// Wakes a gateway client when replies arrive, and sums their sizes. All requests of the client share it.
#[derive(Debug)]
pub struct ReplyNotifier {
    waker: Waker,
    /// A request has failed or was refused.
    pub has_failures: Cell<bool>,
    /// Size of the replies that the client has not taken yet.
    pub buffered_bytes: Cell<usize>,
    /// Expected size of the next reply: the largest recent one, reduced by an eighth with each smaller reply.
    pub expected_reply_bytes: Cell<usize>,
}

impl ReplyNotifier {
    /// Creates the notifier of the task that `waker` wakes.
    pub fn new(waker: Waker) -> Rc<Self> {
        let expected_bytes = Cell::new(GATEWAY_REPLY_GUESS_BYTES);
        Rc::new(Self {
            waker,
            has_failures: Cell::new(false),
            buffered_bytes: Cell::new(0),
            expected_reply_bytes: expected_bytes,
        })
    }

    fn note_reply(&self, length: usize) {
        self.buffered_bytes.set(self.buffered_bytes.get() + length);
        let before = self.expected_reply_bytes.get();
        self.expected_reply_bytes.set(length.max(before - before / 8));
    }

    /// Polls the client's task again.
    pub fn wake(&self) {
        self.waker.wake_by_ref();
    }
}

/// Result of a forwarded request.
#[derive(Debug)]
pub enum CallOutcome {
    Pending,
    Reply(Vec<u8>),
    /// The node does not serve the slot now, and has not executed the request.
    Refused(Refusal),
    /// The upstream failed before any byte of the request was sent.
    Unsent,
    /// The upstream failed after the request was sent, so its effect is unknown.
    Lost,
}

/// Forwarded request that the client waits for.
#[derive(Debug)]
pub struct UpstreamCall {
    notifier: Rc<ReplyNotifier>,
    outcome: RefCell<CallOutcome>,
}

impl Drop for UpstreamCall {
    fn drop(&mut self) {
        self.take();
    }
}

impl UpstreamCall {
    /// Creates a request without a result.
    pub fn new(notifier: &Rc<ReplyNotifier>) -> Rc<Self> {
        Rc::new(Self { notifier: Rc::clone(notifier), outcome: RefCell::new(CallOutcome::Pending) })
    }

    /// Takes the result and leaves `Pending`.
    pub fn take(&self) -> CallOutcome {
        let outcome = self.outcome.replace(CallOutcome::Pending);
        if let CallOutcome::Reply(reply) = &outcome {
            self.notifier.buffered_bytes.set(self.notifier.buffered_bytes.get() - reply.len());
        }
        outcome
    }

    /// Takes the reply, unless the request has failed or was refused.
    pub fn take_reply(&self) -> Option<Vec<u8>> {
        if !matches!(&*self.outcome.borrow(), CallOutcome::Reply(_)) {
            return None;
        }
        match self.take() {
            CallOutcome::Reply(reply) => Some(reply),
            _ => None,
        }
    }

    /// Whether the upstream failed after the request was sent.
    pub fn is_lost(&self) -> bool {
        matches!(*self.outcome.borrow(), CallOutcome::Lost)
    }

    /// Sets the result and wakes the client.
    pub fn complete(&self, outcome: CallOutcome) {
        match &outcome {
            CallOutcome::Reply(reply) => self.notifier.note_reply(reply.len()),
            _ => self.notifier.has_failures.set(true),
        }
        *self.outcome.borrow_mut() = outcome;
        self.notifier.waker.wake_by_ref();
    }
}
