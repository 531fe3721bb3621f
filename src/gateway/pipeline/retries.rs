//! Tells the order how each attempt has ended, and does what it decides about a failed one.

use std::mem;

use super::Pipeline;
use crate::account::PartReply;
use crate::call::CallOutcome;
use crate::context::GatewayContext;
use crate::limits::{GATEWAY_BLOCKED_MIN, GATEWAY_REDIRECTS_MAX};
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart, find_in_requests};
use crate::plan::MergeRule;
use larder_base::rng::Rng;
use larder_cluster_rules::gateway_request_order::failure::{Action, Failure};
use larder_cluster_rules::gateway_request_order::{Ending, Order, PartId};
use larder_command::acl;
use larder_command::acl::check::AclRequest;
use larder_command::cluster::gateway::Hold;
use larder_command::core::context::WorkerLocal;
use larder_command::core::gateway_link::Refusal;
use larder_command::core::gateway_link::reservation::take_write_age;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};

impl Pipeline {
    /// Takes the outcomes that have arrived for this many of the first pending requests.
    #[inline(always)]
    pub(super) fn take_outcomes(&mut self, context: &mut GatewayContext<'_>, requests: usize) {
        'requests: for at in 0..requests.min(self.pending.len()) {
            for part in 0..self.pending[at].parts.len() {
                let id = PartId { request: at, part };
                let request = &mut self.pending[at];
                let PartState::Sent(call) = &request.parts[part].state else {
                    continue;
                };
                match call.take() {
                    CallOutcome::Pending => continue,
                    CallOutcome::Reply(reply) => finish_part(context.order(), id, request, reply),
                    outcome => self.fail_part(context, id, &outcome),
                }
                if at >= context.order().len() {
                    break 'requests;
                }
            }
        }
        self.follow_order(context);
    }

    /// Writes the replies that have arrived, for a client that moves to another thread. Returns
    /// false if one is missing, so that the connection must close.
    pub fn abandon(self, mut order: Order, hub: &Hub, rng: &mut Rng, out: &mut Reply) -> bool {
        for mut request in self.pending {
            for part in 0..request.parts.len() {
                if let PartState::Sent(call) = &request.parts[part].state
                    && !order.is_empty()
                    && let Some(reply) = call.take_reply()
                {
                    finish_part(&mut order, PartId { request: 0, part }, &mut request, reply);
                }
            }
            if !order.may_reply()
                || request.parts.iter().any(RequestPart::is_skipped)
                || request.may_be_torn(hub)
            {
                increment(&hub.cluster.gateway.errors);
                return false;
            }
            order.pop();
            request.write_reply(rng, out);
        }
        !order.must_close()
    }

    /// Handles an attempt without an ordinary reply.
    #[cold]
    pub(super) fn fail_part(
        &mut self,
        context: &mut GatewayContext<'_>,
        id: PartId,
        outcome: &CallOutcome,
    ) {
        self.record_failure(id, outcome, context.worker);

        let request = &mut self.pending[id.request];
        if let Some(isolated) = &request.isolated {
            request.parts[id.part].target = isolated.awaited.get();
        }
        let part = &request.parts[id.part];
        let failure = match *outcome {
            // Nodes with different tables may name each other. After too many redirects the part is
            // held like any other.
            CallOutcome::Refused(Refusal::Moved(owner))
                if part.redirects < GATEWAY_REDIRECTS_MAX =>
            {
                Failure::Moved(owner)
            }
            CallOutcome::Refused(Refusal::SlotBusy) => Failure::Busy,
            CallOutcome::Lost => Failure::Lost,
            CallOutcome::MayStillRun => Failure::MayStillRun,
            _ => Failure::NotServed,
        };
        let class = request.class(context.worker.state.config().cluster_write_acks);

        let part = &mut request.parts[id.part];
        let was_sent = matches!(
            mem::replace(&mut part.state, PartState::Unsent),
            PartState::Sent(_)
        );
        let has_link_failed = was_sent && !matches!(outcome, CallOutcome::Refused(_));
        if has_link_failed || matches!(outcome, CallOutcome::Refused(Refusal::ClusterDown)) {
            context.order().meet_outage();
        }
        part.has_failed = true;
        part.moved_to = None;

        match context.order().fail(id, failure, class) {
            Action::Close => {}
            Action::AbortTransaction => {
                let null: &[u8] = if request.proto == Proto::Resp3 {
                    b"_\r\n"
                } else {
                    b"*-1\r\n"
                };
                part.state = PartState::Done(PartReply::short(null));
            }
            Action::AwaitScript => {
                // The owner has answered, so `gateway-hold-timeout` does not apply. If the script
                // takes too long, the owner itself ends the wait with an error.
                part.meets_script = true;
                part.held_since = None;
            }
            Action::Redirect(owner) => {
                // An owner that is no member here yet gets the part when this node has the next
                // table. So does the owner of one among several slots.
                part.moved_to = context
                    .view()
                    .table
                    .member(owner)
                    .filter(|_| request.isolated.is_none())
                    .map(|member| member.peer_address);
                if part.moved_to.is_none() {
                    context.order().postpone(id);
                }
                // The part may wait long behind earlier ones of its slot, and the slot may move
                // again in that time. That wait is no outage, so the next failure begins a new
                // hold.
                part.held_since = None;
                part.redirects += 1;
            }
            // `Coverage::end_round` takes this error for no answer, and asks for the slots again.
            Action::NextRound => part.state = PartState::failed(&Error::ClusterDown),
            Action::Hold => {
                // An ordinary request is answered at once, so its time in a silent link belongs to
                // the outage.
                if has_link_failed && request.kind.is_shared() && !part.meets_script {
                    part.held_since = part.held_since.or(part.tried_at);
                }
                hold(context, id, request);
            }
        }
    }

    /// Updates the state of watched keys and blocking commands after a failure.
    fn record_failure(&mut self, id: PartId, outcome: &CallOutcome, worker: &WorkerLocal) {
        let request = &mut self.pending[id.request];
        let part = &mut request.parts[id.part];
        match (request.kind, &mut self.watch, &self.remote_block) {
            (RequestKind::Watch, Some(watch), _) => {
                // The keys of earlier WATCH commands were watched on the failed upstream, so EXEC
                // could miss their changes.
                watch.upstream = None;
                watch.broken |= watch.has_earlier_keys;
            }
            (RequestKind::Blocking, _, Some(remote_block)) => {
                let now = worker.hub.run_time();
                let has_waited = part
                    .tried_at
                    .is_some_and(|tried_at| now >= tried_at + GATEWAY_BLOCKED_MIN);
                if has_waited && !matches!(outcome, CallOutcome::Unsent) {
                    // The command has been blocked at its node, so this failure is independent of
                    // the last one, and gets a new hold. But the command must end after its
                    // timeout, also if each attempt meets a silent node. So once that timeout has
                    // passed, the hold counts from it.
                    part.held_since = remote_block.deadline().map(|end| end.min(now));
                    part.redirects = 0;
                }
            }
            _ => {}
        }
    }
}

/// Ends a held part if its deadline has passed, or if its request can do without its node.
fn hold(context: &mut GatewayContext<'_>, id: PartId, request: &mut PendingRequest) {
    let view = context.view();
    let is_absent = |part: &RequestPart| {
        part.slot().is_none()
            && !part
                .target
                .member(&view)
                .is_some_and(|member| member.is_present())
    };
    if request.isolated.is_none() && is_absent(&request.parts[id.part]) {
        // The node may have failed with writes that its replicas lack, so WAIT counts no replica
        // for it.
        if request.merge == MergeRule::FewestReplicas {
            return finish_part(context.order(), id, request, PartReply::short(":0\r\n"));
        }
        // A node that is only frozen would return with its old settings, such as no password.
        if request.merge == MergeRule::Settings
            && let Some(member) = request.parts[id.part].target.member(&view)
        {
            let error = Error::err(format!(
                "Node {} is down, so only the others have the change. Repeat it when that node is back",
                member.name
            ));
            let reply = PartReply::short(format!("-{error}\r\n"));
            return finish_part(context.order(), id, request, reply);
        }
        if !request.parts.iter().all(is_absent) {
            request.parts[id.part].state = PartState::Skipped;
            return context.order().finish(id, Ending::Result);
        }
    }

    let hub = &context.worker.hub;
    let now = hub.run_time();
    let part = &mut request.parts[id.part];
    let hold = Hold {
        target: part.target,
        since: *part.held_since.get_or_insert(now),
    };
    if let Err(error) = hold.check_and_count(hub, now) {
        refuse_part(context, id, request, &error);
    }
}

/// Ends a part with the reply of its node.
#[inline]
pub(super) fn finish_part(
    order: &mut Order,
    id: PartId,
    request: &mut PendingRequest,
    mut reply: PartReply,
) {
    if let Some(age) = take_write_age(&mut reply.bytes)
        && let Some(read) = &mut request.split_read
    {
        read.write_age = read.write_age.min(age);
    }

    // What the first attempt of a blocking command has popped is lost whatever the reply, and its
    // client must get the error of CLIENT UNBLOCK.
    let is_error = reply.starts_with(b"-") && request.kind != RequestKind::Blocking;
    request.parts[id.part].state = PartState::Done(reply);
    if let Some(coverage) = &request.coverage
        && let Some(claim) = &request.claim
    {
        let replies = request.parts.iter().filter_map(RequestPart::reply);
        claim.retain(&coverage.missing_after(replies));
    }

    order.finish(
        id,
        if is_error {
            Ending::Error
        } else {
            Ending::Result
        },
    );
}

/// Ends a part with an error of the gateway.
pub(super) fn refuse_part(
    context: &mut GatewayContext<'_>,
    id: PartId,
    request: &mut PendingRequest,
    error: &Error,
) {
    request.parts[id.part].state = PartState::failed(error);
    context.order().finish(id, Ending::Error);
}

/// The error for a part whose user has lost a permission during the wait. The other node cannot
/// check that, because a link has no user.
pub(super) fn denial(context: &mut GatewayContext<'_>, part: &RequestPart) -> Option<Error> {
    if acl::check::is_unrestricted(&context.worker.state, context.session) {
        return None;
    }
    let WorkerLocal { hub, state, .. } = &*context.worker;
    find_in_requests(&part.bytes, |command, args| {
        let request = AclRequest::top_level(command, args);
        acl::check::check(hub, state, context.session, request).err()
    })
}
