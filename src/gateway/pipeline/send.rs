//! Sends the parts of a request to their nodes, or runs them here.

use std::rc::Rc;

use super::Pipeline;
use crate::context::GatewayContext;
use crate::link::Caller;
use crate::local::run_locally;
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::pool::UpstreamPool;
use crate::script_sync::sync_needed;
use crate::upstream::{Upstream, UpstreamKey};
use larder_cluster::routing::RoutingView;
use larder_command::core::link::LinkClient;
use larder_hub::cache::rules::RuleReader;
use larder_resp::reply::Proto;

impl Pipeline {
    /// Sends the parts of a request that are not done.
    pub(super) fn send_parts(
        &mut self,
        context: &mut GatewayContext<'_>,
        proto: Proto,
        request: &mut PendingRequest,
    ) {
        let view = self.current_view(context.worker);
        let mut sent = true;
        let rules = context.worker.rules.current(&context.worker.hub.rules);
        let meets_fill_leases = request.asks_to_wait || rules.is_some_and(RuleReader::has_guard);
        let client = meets_fill_leases.then(|| LinkClient {
            id: context.session.client.id,
            is_repeating: false,
        });
        // GETLEASE takes a fill lease. It counts as a write and may be inside a transaction, so any
        // request that writes may take one.
        let may_take_fill_lease = meets_fill_leases || request.writes;
        let first_kind = request.kind;

        for part in request
            .parts
            .iter_mut()
            .filter(|part| part.reply().is_none())
        {
            part.client = client;
            part.user = may_take_fill_lease.then(|| Caller::of(context.session, &mut self.caller));
            part.is_cached = self.caches_keys;

            // A write may have waited behind those of clients that have left. If the slot's owner
            // has failed in that time, the outage has delayed this write, too. So it must be
            // dropped if its client leaves.
            part.has_met_outage |= context
                .view_before_wait
                .and_then(|before| part.target.member(before))
                .is_some_and(|owner| view.table.lists_as_dead(owner.process()));

            // The audit log names the client of a flush or of a command for a whole node. A
            // transaction in a whole database may contain a flush.
            let may_be_logged = part
                .slot()
                .is_none_or(|slot| !slot.is_hash_slot() && part.requests > 1);
            if first_kind == RequestKind::Script || may_be_logged {
                part.caller = Some(Caller::of(context.session, &mut self.caller));
            }

            // If a script holds this part's slot, `send_part` changes the kind, so that the retry
            // takes an upstream for scripts. The other parts must keep their upstream, or they
            // could overtake the client's earlier requests for their slots.
            let mut kind = first_kind;
            sent &= self.send_part(context, &view, proto, &mut kind, request.writes, part);
            if kind != first_kind {
                request.kind = kind;
            }
        }

        if !sent {
            self.retry_unsent();
        }
    }

    /// Arranges the retry of a part that could not be sent.
    pub(super) fn retry_unsent(&mut self) {
        // No upstream will report this part as failed.
        self.notifier.has_failures.set(true);
        self.schedule_retry();
    }

    /// Sends a part to its node, or runs it here. Returns false and leaves it unsent if the slot
    /// has no usable owner, or if it `writes` and this node has no lease. It does so, too, if a
    /// script holds the slot on this node, and then sets the `kind` that the retry needs.
    pub(super) fn send_part(
        &mut self,
        context: &mut GatewayContext<'_>,
        view: &RoutingView,
        proto: Proto,
        kind: &mut RequestKind,
        writes: bool,
        part: &mut RequestPart,
    ) -> bool {
        part.tried_at = Some(context.worker.hub.run_time());
        let member = part
            .target
            .member(view)
            .filter(|member| member.is_present());

        if writes
            && !context
                .worker
                .hub
                .may_forward_writes(context.worker.state.has_lease)
        {
            // `retry_or_fail` sends a redirected part again without a pause, which is futile while
            // the lease is missing. So the redirect is dropped.
            part.moved_to = None;
            part.has_met_outage = true;
            return false;
        }

        // A redirect is newer than the table of this node, so it holds even if that table names
        // this node.
        let is_local =
            member.is_some_and(|member| member.id == view.node_id) && part.moved_to.is_none();
        if is_local && kind.is_shared() {
            if let Some(done) = run_locally(context, proto, part, &self.notifier) {
                part.state = PartState::Done(done);
                return true;
            }

            // A script may hold the slot. The retry then takes a link to this node, on which it can
            // wait for the end of the script.
            if context.worker.hub.keyspace.has_reservations() {
                *kind = RequestKind::Script;
            }
            part.state = PartState::Unsent;
            return false;
        }

        // A part that takes a link to this node would be overtaken by later requests of its slot,
        // because those run in place.
        self.barrier |= is_local;
        let kind = *kind;

        let Some(address) = part
            .moved_to
            .take()
            .or_else(|| member.map(|member| member.peer_address))
        else {
            if let Some(slot) = part.slot() {
                // A database has no owner before its first use, so this request may have to ask for
                // one.
                context.worker.hub.cluster.request_placement(slot);
                part.has_met_outage |= !view.table.is_unused_database(slot);
            }
            return false;
        };
        let key = UpstreamKey {
            address,
            proto,
            database: part.target.database(view.table.spread),
        };

        if kind == RequestKind::Blocking {
            self.send_blocking(context, key, part);
        } else if kind == RequestKind::Watch {
            self.send_watch(context, key, part);
        } else {
            let upstream = self.upstream_for(context.upstreams, key, kind);
            // A request that is in an upstream cannot be dropped when its client leaves. So a held
            // write stays in the pipeline until the handshake has succeeded.
            if writes && part.has_met_outage && !upstream.is_connected() {
                part.state = PartState::Unsent;
                return false;
            }

            if kind == RequestKind::Script {
                sync_needed(&context.worker.hub, &upstream, &self.notifier, &part.bytes);
            }
            part.send(&context.worker.hub, &upstream, &self.notifier);
        }

        context.worker.state.stats.gateway_remote.add(1);
        true
    }

    /// Returns a shared upstream, or one for scripts.
    pub(super) fn upstream_for(
        &mut self,
        pool: &UpstreamPool,
        key: UpstreamKey,
        kind: RequestKind,
    ) -> Rc<Upstream> {
        match kind {
            RequestKind::Read => return pool.read_upstream(key),
            RequestKind::Write => return pool.write_upstream(key),
            _ => {}
        }

        // The pending scripts of a client for one node share an upstream, which keeps their order.
        self.script_upstreams
            .retain(|upstream| !upstream.is_closed());
        if let Some(upstream) = self
            .script_upstreams
            .iter()
            .find(|upstream| upstream.key() == key)
        {
            return Rc::clone(upstream);
        }

        let upstream = pool.script_upstream(key);
        self.script_upstreams.push(Rc::clone(&upstream));
        upstream
    }
}
