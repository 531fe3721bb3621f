//! Backpressure: a request waits while its client or its upstreams have too much in flight.

use super::Pipeline;
use crate::context::GatewayContext;
use crate::pending::RequestKind;
use crate::plan::GatewayPlan;
use crate::upstream::UpstreamKey;
use larder_base::limits::{GATEWAY_PENDING_MAX, GATEWAY_PENDING_MIN, GATEWAY_REPLY_ROOM_BYTES};
use larder_cluster::routing::RoutingView;
use larder_command::cluster::gateway::PartTarget;
use larder_resp::reply::Proto;

impl Pipeline {
    /// Whether the limits for pending requests and their replies are reached.
    pub(super) fn is_full(&self) -> bool {
        let requests = self.pending.len();
        let notifier = &self.notifier;
        let kept_bytes = self.deferred_bytes + notifier.buffered_bytes.get();
        let expected_bytes = requests.saturating_mul(notifier.expected_reply_bytes.get());
        let room_bytes = expected_bytes.max(requests * GATEWAY_REPLY_ROOM_BYTES);
        // The size of a reply is unknown until it arrives, so the last condition uses an estimate.
        // It allows some requests in any case, or a few large replies would end all pipelining.
        requests >= GATEWAY_PENDING_MAX
            || kept_bytes > self.high_watermark_bytes
            || notifier.account.bytes().saturating_add(room_bytes) > self.backpressure_bytes
            || requests >= GATEWAY_PENDING_MIN
                && kept_bytes.saturating_add(expected_bytes) > self.high_watermark_bytes
    }

    /// Whether the necessary upstreams accept more requests.
    pub(super) fn has_room(
        &mut self,
        context: &GatewayContext<'_>,
        view: &RoutingView,
        proto: Proto,
        plan: &GatewayPlan,
        kind: RequestKind,
    ) -> bool {
        let mut takes_more = |target: PartTarget| {
            let member = target
                .member(view)
                .filter(|member| member.id != view.node_id && member.is_present());
            !member.is_some_and(|member| {
                let key = UpstreamKey {
                    address: member.peer_address,
                    proto,
                    database: target.database(view.table.spread),
                };
                let upstream = self.upstream_for(context.upstreams, key, kind);
                upstream.is_full(self.backpressure_bytes)
            })
        };

        match plan {
            GatewayPlan::Forward { slot, .. } => takes_more(PartTarget::Slot(*slot)),
            GatewayPlan::Split { parts, .. } => parts.iter().all(|part| takes_more(part.target)),
            GatewayPlan::SplitExec(split) => split
                .waves
                .iter()
                .flatten()
                .all(|part| takes_more(part.target)),
            _ => true,
        }
    }
}
