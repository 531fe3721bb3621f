//! Requests to other nodes: their results, and the notification of the client that waits for them.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::account::{Account, Charge, PartReply};
use crate::claims::Claim;
use crate::limits::{GATEWAY_REPLY_RESET_BYTES, GATEWAY_REPLY_ROOM_BYTES};
use larder_command::core::gateway_link::{REPLY_TOO_LARGE, Refusal};

/// Wakes a gateway client when replies arrive, and sums their sizes. All requests of the client
/// share it.
pub(crate) struct ReplyNotifier {
    waker: Waker,
    pub account: Rc<Account>,
    /// A pending request will copy its replies, to merge them or to send them on.
    pub copies_replies: Cell<bool>,
    /// A pending request writes, so its reply may be the only copy of what it has removed.
    pub has_writes: Cell<bool>,
    /// A request has failed or was refused.
    pub has_failures: Cell<bool>,
    /// The client has closed its side, or the server shuts down.
    pub is_leaving: Cell<bool>,
    /// Size of the replies that the client has not taken yet.
    pub buffered_bytes: Cell<usize>,
    /// Expected size of the next reply: the largest recent one, reduced by an eighth with each
    /// smaller reply.
    pub expected_reply_bytes: Cell<usize>,
}

impl ReplyNotifier {
    /// Creates the notifier of the task that `waker` wakes.
    pub(crate) fn new(waker: Waker, account: Rc<Account>) -> Rc<Self> {
        Rc::new(Self {
            waker,
            account,
            copies_replies: Cell::new(false),
            has_writes: Cell::new(false),
            has_failures: Cell::new(false),
            is_leaving: Cell::new(false),
            buffered_bytes: Cell::new(0),
            expected_reply_bytes: Cell::new(GATEWAY_REPLY_ROOM_BYTES),
        })
    }

    /// Creates the notifier of the present task, which works for the client with this account.
    pub(crate) async fn for_task(account: Rc<Account>) -> Rc<Self> {
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        Self::new(waker, account)
    }

    /// See [`Account::make_room`].
    pub(crate) fn make_room(&self, bytes: usize) -> bool {
        self.account.make_room(bytes, self.copies_replies.get())
    }

    /// Prepares for the client's next pipeline, when no request is pending.
    pub(crate) fn reset(&self) {
        self.copies_replies.set(false);
        self.has_writes.set(false);
        self.expected_reply_bytes
            .update(|bytes| bytes.max(GATEWAY_REPLY_RESET_BYTES));
    }

    fn note_reply(&self, length: usize) {
        self.buffered_bytes.set(self.buffered_bytes.get() + length);
        let before = self.expected_reply_bytes.get();
        self.expected_reply_bytes
            .set(length.max(before - before / 8));
    }

    /// Polls the client's task again.
    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }
}

/// Result of a forwarded request.
pub(crate) enum CallOutcome {
    Pending,
    Reply(PartReply),
    /// The node does not serve the slot now, and has not executed the request.
    Refused(Refusal),
    /// The upstream failed before any byte of the request was sent.
    Unsent,
    /// The request was sent, and the other node has closed the link or was declared dead. Its
    /// effect is unknown.
    Lost,
    /// As `Lost`, but this node has given the link up. So the request may still run.
    MayStillRun,
}

/// Forwarded request that the client waits for.
pub(crate) struct UpstreamCall {
    notifier: Rc<ReplyNotifier>,
    outcome: RefCell<CallOutcome>,
    /// The part of a long reply that has arrived.
    arrived: Cell<Charge>,
    /// Present for a write, which may run for as long as the call exists.
    pub claim: Cell<Option<Claim>>,
}

impl Drop for UpstreamCall {
    fn drop(&mut self) {
        self.take();
    }
}

impl UpstreamCall {
    /// Creates a request without a result.
    pub(crate) fn new(notifier: &Rc<ReplyNotifier>) -> Rc<Self> {
        Rc::new(Self {
            notifier: Rc::clone(notifier),
            outcome: RefCell::new(CallOutcome::Pending),
            arrived: Cell::default(),
            claim: Cell::default(),
        })
    }

    /// Takes the result and leaves `Pending`.
    #[inline]
    pub(crate) fn take(&self) -> CallOutcome {
        let outcome = self.outcome.replace(CallOutcome::Pending);
        if let CallOutcome::Reply(reply) = &outcome {
            self.notifier
                .buffered_bytes
                .set(self.notifier.buffered_bytes.get() - reply.len());
        }
        outcome
    }

    /// Waits for the result. The notifier of the call must wake the present task.
    pub(crate) fn outcome(&self) -> impl Future<Output = CallOutcome> {
        poll_fn(move |_| match self.take() {
            CallOutcome::Pending => Poll::Pending,
            outcome => Poll::Ready(outcome),
        })
    }

    /// Takes the reply, unless the request has failed or was refused.
    pub(crate) fn take_reply(&self) -> Option<PartReply> {
        if !matches!(&*self.outcome.borrow(), CallOutcome::Reply(_)) {
            return None;
        }
        match self.take() {
            CallOutcome::Reply(reply) => Some(reply),
            _ => None,
        }
    }

    /// Counts the `bytes` of an incomplete reply. Returns false if the reply must be dropped.
    pub(crate) fn count_arrived(self: &Rc<Self>, bytes: usize) -> bool {
        if self.notifier.has_writes.get() {
            self.notifier.account.await_removed();
        }

        let mut arrived = self.arrived.take();
        let further_bytes = bytes.saturating_sub(arrived.bytes());
        // The upstream has one reference to the call, and the client has another until it leaves.
        // Nobody needs the reply after that.
        let is_kept = Rc::strong_count(self) > 1 && self.notifier.make_room(further_bytes);
        if is_kept {
            arrived.add(&self.notifier.account, further_bytes);
            self.arrived.set(arrived);
        } else {
            drop(arrived);
        }
        self.notifier.account.report();
        is_kept
    }

    /// Completes the request with a reply, or with an error if the client has no room for it.
    pub(crate) fn complete_with(&self, reply: Cow<'_, [u8]>) {
        let arrived = self.arrived.take();
        let has_room = self
            .notifier
            .make_room(reply.len().saturating_sub(arrived.bytes()));
        drop(arrived);
        let reply = if has_room {
            PartReply::new(&self.notifier.account, reply.into_owned())
        } else {
            PartReply::short(format!("-{REPLY_TOO_LARGE}\r\n"))
        };
        self.complete(CallOutcome::Reply(reply));
    }

    /// Sets the result and wakes the client.
    pub(crate) fn complete(&self, outcome: CallOutcome) {
        drop(self.arrived.take());
        match &outcome {
            CallOutcome::Reply(reply) => self.notifier.note_reply(reply.len()),
            _ => self.notifier.has_failures.set(true),
        }
        *self.outcome.borrow_mut() = outcome;
        self.notifier.waker.wake_by_ref();
    }
}
