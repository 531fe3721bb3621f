//! Blocking commands (such as BLPOP) on another node: the command, its dedicated upstream, and
//! CLIENT UNBLOCK.
//!
//! A dedicated upstream delays no other request and is kept for the client's next blocking command.
//! When the client disconnects, the upstream is closed and the other node removes it from its
//! queues. An element that is popped before that node notices [returns](popped_elements).
//!
//! CLIENT UNBLOCK is forwarded, and the other node's answer
//! is the client's reply. So an element that was just popped is not lost. A shutdown ends the wait
//! in the same way, and so does a client that leaves right after its command.
//!
//! Bound: one such upstream for each gateway client.

pub(crate) mod popped_elements;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::call::{ReplyNotifier, UpstreamCall};
use crate::context::GatewayContext;
use crate::limits::GATEWAY_BLOCKED_MIN;
use crate::link::{Caller, encode_message};
use crate::pending::{PartState, PendingRequest};
use crate::plan::{CLIENT_ID_REQUEST, RemoteBlockingCommand, read_integer, unblock_request};
use crate::pool::UpstreamPool;
use crate::upstream::{Purpose, Upstream, UpstreamKey};
use larder_base::clock::{RunTime, UnixTime};
use larder_cluster_rules::gateway_request_order::{LinkId, Order, PartId};
use larder_command::acl;
use larder_command::acl::check::AclRequest;
use larder_command::core::gateway_link::{LinkMessage, RESERVED};
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::clients::blocked::{UnblockReason, WaitKind, WaitState, Waiter};
use larder_resp::error::Error;

/// Upstream for the blocking commands of one client.
pub(crate) struct DedicatedUpstream {
    upstream: Rc<Upstream>,
    /// The upstream's client id on the other node, and the request that asks for it.
    client_id: Option<u64>,
    id_request: Rc<UpstreamCall>,
}

impl Drop for DedicatedUpstream {
    fn drop(&mut self) {
        self.upstream.close();
    }
}

impl DedicatedUpstream {
    /// Opens the upstream and asks for its client id.
    pub(crate) fn open(
        pool: &UpstreamPool,
        notifier: &Rc<ReplyNotifier>,
        key: UpstreamKey,
    ) -> Box<Self> {
        let upstream = pool.dedicated_upstream(key, Purpose::Waits);
        let id_request = upstream.send(notifier, &CLIENT_ID_REQUEST.into(), 1);
        Box::new(Self {
            upstream,
            client_id: None,
            id_request,
        })
    }

    /// Whether it has this key, and is still open.
    pub(crate) fn matches(&self, key: UpstreamKey) -> bool {
        self.upstream.key == key && !self.upstream.is_closed()
    }

    /// Names the user of the next command, which may take a fill lease.
    pub(crate) fn set_user(&self, caller: &Rc<Caller>) {
        self.upstream.set_user(caller);
    }

    /// Asks for the elements that the other node has reserved for a finished request. Returns false
    /// if there are none.
    pub(crate) fn take_reserved(
        &self,
        order: &mut Order,
        request: &mut PendingRequest,
        notifier: &Rc<ReplyNotifier>,
    ) -> bool {
        let [part] = &mut request.parts[..] else {
            return false;
        };
        if part.reply() != Some(RESERVED) {
            return false;
        }
        let message = encode_message(LinkMessage::Take);
        part.state = PartState::Sent(self.upstream.send(notifier, &message, 1));
        order.reopen(0, part.slot());
        order.start(PartId::default(), LinkId::NONE)
    }

    fn client_id(&mut self) -> Option<u64> {
        if self.client_id.is_none()
            && let Some(reply) = self.id_request.take_reply()
        {
            self.client_id = read_integer(&reply).map(i64::cast_unsigned);
        }
        self.client_id
    }
}

/// Marks a client as blocked while it waits for a key of another node, so that CLIENT UNBLOCK finds
/// it.
pub(crate) struct RemoteWaiter {
    hub: Arc<Hub>,
    waiter: Arc<Waiter>,
}

impl Drop for RemoteWaiter {
    fn drop(&mut self) {
        self.hub.clients.blocked.remove(&self.waiter);
        self.hub.clients.set_blocked(&self.waiter.client, false);
    }
}

impl RemoteWaiter {
    /// Marks the client as blocked, until the result is dropped.
    pub(crate) fn register(hub: &Arc<Hub>, client: &Arc<Client>) -> Self {
        hub.clients.set_blocked(client, true);
        Self {
            hub: Arc::clone(hub),
            waiter: hub.clients.blocked.register_remote(client),
        }
    }

    /// Returns the reason of a CLIENT UNBLOCK for this client, once. It is never `Retry`.
    pub(crate) fn take_unblock(&self) -> Option<UnblockReason> {
        let Some(WaitState::Unblocked(occupant, reason)) = self.waiter.take_result() else {
            return None;
        };
        if reason == UnblockReason::Retry {
            // `Retry` means that the keys may have moved. The other node reports that itself, so
            // the wait goes on.
            drop(self.waiter.park(occupant));
            return None;
        }
        Some(reason)
    }
}

/// Client that is blocked on another node.
pub(crate) struct RemoteBlock {
    waiter: RemoteWaiter,
    command: RemoteBlockingCommand,
    /// When the command times out, not counting the time for which this node stands still.
    deadline: Option<RunTime>,
    began: RunTime,
    has_client_left: bool,
    /// Argument of CLIENT UNBLOCK, if the wait must end.
    unblock_reason: Option<&'static str>,
    /// CLIENT UNBLOCK that was forwarded.
    unblock_request: Option<Rc<UpstreamCall>>,
    /// The other node did not know the blocked client yet, so CLIENT UNBLOCK is repeated later.
    unblock_was_early: bool,
    /// Error for a client whose user has lost the permission for the command.
    denial: Option<Error>,
}

impl RemoteBlock {
    /// Marks the client as blocked.
    pub(crate) fn begin(context: &GatewayContext<'_>, command: RemoteBlockingCommand) -> Box<Self> {
        let client = &context.session.client;
        client
            .last_command
            .store(command.command.id as u32, Ordering::Relaxed);

        let worker = &context.worker;
        let deadline = command
            .deadline
            .map(|end| worker.hub.run_time() + end.since(worker.state.unix_time()));
        Box::new(Self {
            waiter: RemoteWaiter::register(&worker.hub, client),
            command,
            deadline,
            began: worker.hub.run_time(),
            has_client_left: false,
            unblock_reason: None,
            unblock_request: None,
            unblock_was_early: false,
            denial: None,
        })
    }

    /// Time at which this node has run for the whole timeout of the command.
    pub(crate) fn deadline(&self) -> Option<RunTime> {
        self.deadline
    }

    /// Whether the command has had no reply for so long that it has blocked, or its node hangs.
    pub(crate) fn has_been_blocked(&self, now: RunTime) -> bool {
        now >= self.began + GATEWAY_BLOCKED_MIN
    }

    /// See [`RemoteBlockingCommand::resolve_last_ids`].
    pub(crate) fn resolve_last_ids(&mut self, reply: &[u8]) {
        self.command.resolve_last_ids(reply);
    }

    /// Ends the wait as CLIENT UNBLOCK does, because the client has closed its side or the server
    /// shuts down.
    pub(crate) fn end_for_leaving_client(&mut self) {
        if !std::mem::replace(&mut self.has_client_left, true) {
            self.unblock_reason.get_or_insert("TIMEOUT");
        }
    }

    /// Sends the command with its remaining timeout.
    pub(crate) fn send(
        &mut self,
        dedicated: &DedicatedUpstream,
        notifier: &Rc<ReplyNotifier>,
        now: UnixTime,
    ) -> Rc<UpstreamCall> {
        // A forwarded CLIENT UNBLOCK was meant for the last attempt. Its reason stays, so it is
        // sent again for this one.
        self.unblock_request = None;
        self.unblock_was_early = false;

        dedicated
            .upstream
            .send(notifier, &self.command.request(now).into(), 1)
    }

    /// Unblocks the client if its ACL user may no longer run the command. The other node cannot
    /// check that, because a link has no user.
    pub(crate) fn check_permission(&mut self, context: &mut GatewayContext<'_>) {
        if self.denial.is_some() {
            return;
        }
        context.worker.refresh_now();
        let request = AclRequest::top_level(self.command.command, self.command.args());
        self.denial = acl::check::check(
            &context.worker.hub,
            &context.worker.state,
            context.session,
            request,
        )
        .err();
        if self.denial.is_some() {
            self.unblock_reason = Some("ERROR");
        }
    }

    /// The final state of the request if the user has lost the permission. The command must not be
    /// sent again then.
    pub(crate) fn denied_state(&self) -> Option<PartState> {
        self.denial.as_ref().map(PartState::failed)
    }

    /// Replaces the reply of a finished request by NOPERM, if the user has lost the permission
    /// during the wait. An element that was popped at that moment is delivered, because it would be
    /// lost otherwise.
    pub(crate) fn report_denial(&self, request: &mut PendingRequest) {
        let only_reads = self.command.waits_for(WaitKind::Fill);
        if let (Some(denied), [part]) = (self.denied_state(), &mut request.parts[..])
            && (only_reads
                || part
                    .reply()
                    .is_some_and(|reply| reply.starts_with(b"-UNBLOCKED ")))
        {
            part.state = denied;
        }
    }

    /// Forwards CLIENT UNBLOCK. Returns whether it must be repeated later, when `fired` is set.
    pub(crate) fn forward_unblock(
        &mut self,
        dedicated: &mut DedicatedUpstream,
        pool: &UpstreamPool,
        notifier: &Rc<ReplyNotifier>,
        fired: bool,
    ) -> bool {
        if let Some(reason) = self.waiter.take_unblock() {
            self.unblock_reason = Some(if reason == UnblockReason::Error {
                "ERROR"
            } else {
                "TIMEOUT"
            });
        }
        let Some(reason) = self.unblock_reason else {
            return false;
        };

        if let Some(call) = &self.unblock_request {
            let Some(reply) = call.take_reply() else {
                return false;
            };
            self.unblock_request = None;
            // The two requests take different links, so CLIENT UNBLOCK may arrive before the
            // command has blocked.
            self.unblock_was_early = reply.bytes == b":0\r\n";
            if !self.unblock_was_early {
                self.unblock_reason = None;
            }
            return self.unblock_was_early;
        }

        if self.unblock_was_early && !fired {
            return true;
        }
        if let Some(id) = dedicated.client_id() {
            // On the dedicated upstream, the request would wait behind the command that it should
            // end.
            let upstream = pool.read_upstream(dedicated.upstream.key);
            self.unblock_request =
                Some(upstream.send(notifier, &unblock_request(id, reason).into(), 1));
        }
        false
    }
}
