//! Transactions over several slots: sends their parts in *waves*, each of which has the parts that
//! may run at the same time. No other request of the client is pending then.

use super::Pipeline;
use super::send::Permissions;
use crate::context::GatewayContext;
use crate::pending::{PendingRequest, RequestKind, RequestPart};
use crate::plan::{SplitTransaction, has_part_run};
use larder_base::wait::WakeEvent;
use larder_cluster_rules::gateway_request_order::Scope;
use larder_command::transaction;
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::stalls::LeaseState;
use larder_resp::reply::Reply;

impl Pipeline {
    /// Ends the session's transaction, and sends its first wave.
    pub(super) fn submit_split_transaction(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        mut split: SplitTransaction,
        kind: RequestKind,
        writes: bool,
    ) {
        increment(&context.worker.hub.cluster.gateway.split_transactions);
        transaction::discard(&context.worker.hub, context.session);

        let parts = split.waves.pop_front().unwrap_or_default();
        self.later_waves = split.waves;
        let request = PendingRequest::new(kind, parts, split.merge_rule, writes);
        self.enqueue(context, reply, Scope::Alone, request);
    }

    /// Whether the next wave must wait, because replicas lack the writes of parts that ran on this
    /// node. Other nodes wait before they reply.
    pub(super) fn wave_awaits_replicas(&mut self, context: &GatewayContext<'_>) -> bool {
        if self.later_waves.is_empty() {
            return false;
        }
        let request = &mut self.pending[0];

        let replication = &context.worker.hub.replication;
        for awaited in request
            .parts
            .iter_mut()
            .filter_map(|part| part.awaited.as_deref_mut())
        {
            let lease = context.worker.lease_state(context.session);
            if lease == LeaseState::Awaited {
                let sleepers = &context.worker.hub.clients.sleepers;
                sleepers.add(WakeEvent::SlotsChanged, &context.session.client);
                return true;
            }

            let are_applied = awaited.are_applied(replication, &context.session.client);
            // A failover leaves no replica to wait for, so all writes would count as applied. The
            // failovers are therefore read after the progress, which reveals one that has come in
            // between.
            self.lease_expired |=
                awaited.failovers != replication.failovers() || lease == LeaseState::GivenUp;
            if !are_applied || self.lease_expired {
                return true;
            }
        }
        false
    }

    /// Sends the next wave of the pending transaction, whose parts must be done. Returns false if
    /// there is none, or if a part has failed.
    pub(super) fn send_next_wave(&mut self, context: &mut GatewayContext<'_>) -> bool {
        let Some(wave) = self.later_waves.pop_front() else {
            return false;
        };
        // A later wave may announce the writes of an earlier one, as a push announces a job. So it
        // is skipped if a part has not run.
        let parts = &self.pending[0].parts;
        if !parts
            .iter()
            .filter_map(RequestPart::reply)
            .all(has_part_run)
        {
            self.later_waves.clear();
            return false;
        }
        let Some(mut request) = self.pending.pop_front() else {
            return false;
        };

        // The batch that began the transaction has ended, so its time and lease are outdated.
        context.worker.refresh_now();
        for part in wave {
            context
                .order()
                .reopen(request.parts.len(), part.target.slot());
            request.parts.push(part.into());
        }
        self.label_parts(context, &mut request);
        self.pending.push_front(request);

        self.start_parts(context, Permissions::Checked);
        context.worker.hold_replies_without_lease(context.session);
        true
    }
}
