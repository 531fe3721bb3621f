//! Starts the parts that the order lets start: sends them to their nodes, or runs them here.

use std::mem;
use std::net::SocketAddr;
use std::rc::Rc;

use super::Pipeline;
use super::retries::{denial, finish_part, refuse_part};
use super::wait::record_write;
use crate::call::CallOutcome;
use crate::context::GatewayContext;
use crate::link::Caller;
use crate::local::run_locally;
use crate::pending::{PartState, PendingRequest, RequestKind};
use crate::plan::MergeRule;
use crate::pool::UpstreamPool;
use crate::script_sync::sync_needed;
use crate::upstream::{Upstream, UpstreamKey};
use larder_cluster_rules::gateway_request_order::{LinkId, PartId};
use larder_cluster_rules::routing::RoutingView;
use larder_command::core::gateway_link::LinkClient;
use larder_hub::cache::rules::RuleReader;
use larder_hub::cluster::counters::increment;
use larder_resp::error::Error;

/// Whether the permissions of a request's user were checked just now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Permissions {
    Checked,
    Outdated,
}

impl Pipeline {
    /// Adds to the parts that are not done what their node must know about the client.
    #[inline(always)]
    pub(super) fn label_parts(
        &mut self,
        context: &mut GatewayContext<'_>,
        request: &mut PendingRequest,
    ) {
        let rules = context.worker.rules.current(&context.worker.hub.rules);
        let meets_fill_leases = request.asks_to_wait || rules.is_some_and(RuleReader::has_guard);
        let client = meets_fill_leases.then(|| LinkClient {
            id: context.session.client.id,
            is_repeating: false,
        });
        // GETLEASE takes a fill lease. It counts as a write and may be inside a transaction, so any
        // request that writes may take one.
        let may_take_fill_lease = meets_fill_leases || request.writes;

        for part in request
            .parts
            .iter_mut()
            .filter(|part| part.reply().is_none())
        {
            part.client = client;
            part.user = may_take_fill_lease.then(|| Caller::of(context.session, &mut self.caller));
            part.reader = self.caches_keys.then_some(context.session.client.id);

            // The audit log names the client of a flush or of a command for a whole node. A
            // transaction in a whole database may contain a flush.
            let may_be_logged = part
                .slot()
                .is_none_or(|slot| !slot.is_hash_slot() && part.requests > 1);
            if request.kind == RequestKind::Script || may_be_logged {
                part.caller = Some(Caller::of(context.session, &mut self.caller));
            }
        }
    }

    /// Starts all parts that may start.
    pub(super) fn start_parts(
        &mut self,
        context: &mut GatewayContext<'_>,
        permissions: Permissions,
    ) {
        let view = context.view();
        while let Some(id) = context.order().poll_start() {
            if permissions == Permissions::Outdated
                && let Some(error) = self.find_denial(context, id)
            {
                refuse_part(context, id, &mut self.pending[id.request], &error);
            } else if let Err(outcome) = self.start_part(context, &view, id) {
                self.fail_part(context, id, &outcome);
            }
        }
        self.follow_order(context);
    }

    /// The error for a part whose user has lost a permission since its request was checked.
    fn find_denial(&self, context: &mut GatewayContext<'_>, id: PartId) -> Option<Error> {
        let request = &self.pending[id.request];
        let part = &request.parts[id.part];
        // The user needs no permission for what the gateway adds: a DBSIZE for RANDOMKEY, and the
        // steps of a blocking command, which is checked itself.
        if request.merge == MergeRule::RandomKey && part.requests > 1 || self.is_blocked() {
            return None;
        }

        match &request.isolated {
            Some(isolated) => isolated.parts.iter().find_map(|own| denial(context, own)),
            None => denial(context, part),
        }
    }

    /// Offers a part to its node.
    ///
    /// # Errors
    /// No node can take it now.
    #[inline]
    fn start_part(
        &mut self,
        context: &mut GatewayContext<'_>,
        view: &RoutingView,
        id: PartId,
    ) -> Result<(), CallOutcome> {
        let request = &mut self.pending[id.request];
        let part = &mut request.parts[id.part];
        let hub = &context.worker.hub;
        part.tried_at = Some(hub.run_time());
        if mem::take(&mut part.has_failed) {
            increment(&hub.cluster.gateway.retries);
        }
        if request.writes && !hub.may_forward_writes(context.worker.state.has_lease) {
            context.order().meet_outage();
            return Err(CallOutcome::Unsent);
        }

        let member = part
            .target
            .member(view)
            .filter(|member| member.is_present());
        // A redirect is newer than the table of this node, so it holds even if that table names
        // this node.
        let is_local =
            member.is_some_and(|member| member.id == view.node_id) && part.moved_to.is_none();
        let has_started = if let Some(isolated) = &request.isolated {
            let isolated = Rc::clone(isolated);
            self.start_isolated(context, id, isolated);
            true
        } else if is_local && request.kind.is_shared() && !part.meets_script {
            self.run_part_here(context, id)?
        } else if let Some(address) = part.moved_to.or(member.map(|member| member.peer_address)) {
            self.send_part(context, view, id, address)?
        } else {
            if let Some(slot) = part.slot() {
                // A database has no owner before its first use, so this request may have to ask for
                // one.
                hub.cluster.request_placement(slot);
                if !view.table.is_unused_database(slot) {
                    context.order().meet_outage();
                }
            }
            return Err(CallOutcome::Unsent);
        };

        let request = &self.pending[id.request];
        if has_started && request.writes {
            let part = &request.parts[id.part];
            if let PartState::Sent(call) = &part.state {
                call.claim.set(request.claim.clone());
            }
            record_write(context.session, request, part, view.table.version);
        }
        Ok(())
    }

    /// Runs a part on this node. Returns false if it must wait for earlier ones of its slot.
    fn run_part_here(
        &mut self,
        context: &mut GatewayContext<'_>,
        id: PartId,
    ) -> Result<bool, CallOutcome> {
        if !context.order().start(id, LinkId::NONE) {
            return Ok(false);
        }

        let request = &mut self.pending[id.request];
        let part = &mut request.parts[id.part];
        let reply = run_locally(context, request.proto, part, &self.notifier)?;
        finish_part(context.order(), id, request, reply);
        Ok(true)
    }

    /// Sends a part to the node with this peer address. Returns false if it must wait for room, or
    /// for earlier ones of its slot.
    #[inline]
    fn send_part(
        &mut self,
        context: &mut GatewayContext<'_>,
        view: &RoutingView,
        id: PartId,
        address: SocketAddr,
    ) -> Result<bool, CallOutcome> {
        let request = &self.pending[id.request];
        let part = &request.parts[id.part];
        let key = UpstreamKey {
            address,
            proto: request.proto,
            database: part.target.database(view.table.spread),
        };
        let kind = if part.meets_script {
            RequestKind::Script
        } else {
            request.kind
        };
        let upstream = match kind {
            RequestKind::Read => context.upstreams.read_upstream(key),
            RequestKind::Write => context.upstreams.write_upstream(key),
            RequestKind::Script => self.script_upstream(context.upstreams, key),
            RequestKind::Blocking | RequestKind::Watch | RequestKind::ExecAfterWatch => {
                self.send_dedicated(context, id, key);
                return Ok(true);
            }
        };

        let request = &mut self.pending[id.request];
        let part = &mut request.parts[id.part];
        let order = context.order();
        // A request that is in an upstream cannot be dropped when its client leaves. So a held
        // write stays in the pipeline until the handshake has succeeded.
        if request.writes && order.has_met_outage() && !upstream.is_connected() {
            return Err(CallOutcome::Unsent);
        }
        if upstream.is_full(self.backpressure_bytes) {
            order.postpone(id);
            return Ok(false);
        }
        if !order.start(id, upstream.link_id()) {
            return Ok(false);
        }

        if kind == RequestKind::Script {
            sync_needed(&upstream, &self.notifier, &part.bytes);
        }
        part.send(&upstream, &self.notifier);
        context.worker.state.stats.gateway_remote.add(1);
        Ok(true)
    }

    /// The pending scripts of a client for one node share an upstream, so that they can follow each
    /// other.
    fn script_upstream(&mut self, pool: &UpstreamPool, key: UpstreamKey) -> Rc<Upstream> {
        self.script_upstreams
            .retain(|upstream| !upstream.is_closed());
        if let Some(upstream) = self
            .script_upstreams
            .iter()
            .find(|upstream| upstream.key == key)
        {
            return Rc::clone(upstream);
        }

        let upstream = pool.script_upstream(key);
        self.script_upstreams.push(Rc::clone(&upstream));
        upstream
    }
}
