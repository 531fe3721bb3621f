//! Requests that run [with their slots reserved](crate::isolation): writes and transactions over
//! several slots, and reads that may have seen a part of one.

use std::rc::Rc;
use std::time::Duration;

use super::Pipeline;
use super::send::Permissions;
use crate::context::GatewayContext;
use crate::isolation::{self, AttemptOptions, IsolatedRequest};
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::plan::{IsolatedPlan, IsolatedSteps};
use larder_cluster_rules::gateway_request_order::{LinkId, PartId, Scope};
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::core::gateway_link::reservation::Effect;
use larder_command::transaction;
use larder_hub::cluster::counters::increment;
use larder_resp::reply::Reply;

impl Pipeline {
    /// Adds an isolated request to the pending ones. EXEC ends the session's transaction.
    pub(super) fn submit_isolated(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        scope: Scope,
        kind: RequestKind,
        plan: IsolatedPlan,
    ) {
        if plan.is_transaction() {
            increment(&context.worker.hub.cluster.gateway.split_transactions);
            transaction::discard(&context.worker.hub, context.session);
        }

        let writes = plan.effect != Effect::Reads;
        let mut request =
            PendingRequest::new(kind, plan.split.parts, plan.split.merge_rule, writes);
        // The replies to the steps of a copy are not for the client.
        if matches!(plan.steps, IsolatedSteps::Waves(_)) {
            request.proto = reply.proto();
        }
        self.label_parts(context, &mut request);
        request.isolate(plan.steps, plan.effect);

        self.push(context, reply, scope, request);
        self.start_parts(context, Permissions::Checked);
    }

    /// Begins an attempt to run an isolated request.
    pub(super) fn start_isolated(
        &mut self,
        context: &mut GatewayContext<'_>,
        id: PartId,
        isolated: Rc<IsolatedRequest>,
    ) {
        let request = &mut self.pending[id.request];
        let whole = &mut request.parts[id.part];
        let options = AttemptOptions {
            is_slow: !request.kind.is_shared() || whole.meets_script,
            has_met_outage: context.order().has_met_outage(),
            backpressure_bytes: self.backpressure_bytes,
        };

        let parts = isolated.parts.len() as u64;
        context.worker.state.stats.gateway_remote.add(parts);
        context.order().start(id, LinkId::NONE);
        let call = isolation::start(context.upstreams, &self.notifier, isolated, options);
        whole.state = PartState::Sent(call);
    }

    /// Lets the first request, which is done, run again in isolation if it may be torn. Returns
    /// whether it does.
    pub(super) fn reads_again(&mut self, context: &mut GatewayContext<'_>) -> bool {
        let first = &mut self.pending[0];
        if first.split_read.is_none() || !first.may_be_torn(&context.worker.hub) {
            return false;
        }

        increment(&context.worker.hub.cluster.gateway.retries);
        let slots: SlotSet = first.slots().into_iter().collect();
        for part in &mut first.parts {
            part.repeat();
        }
        first.isolate(IsolatedSteps::Waves(vec![first.parts.len()]), Effect::Reads);
        context.order().isolate_first();

        // A later read of these slots may have older values than this one is about to get.
        for later in &mut self.pending {
            let mut own_slots = later.parts.iter().filter_map(RequestPart::slot);
            if let Some(read) = &mut later.split_read
                && own_slots.any(|slot| slots.contains(slot))
            {
                read.write_age = Duration::ZERO;
            }
        }
        true
    }
}
