//! Requests with an upstream of their own: WATCH, the transaction that follows it, and blocking
//! commands.

use bytes::Bytes;

use super::{Pipeline, WatchUpstream, encode};
use crate::account::Charge;
use crate::context::GatewayContext;
use crate::link::Caller;
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::plan::{RemoteBlockingCommand, record_reads};
use crate::remote_blocking::{DedicatedUpstream, RemoteBlock};
use crate::script_sync::sync_needed;
use crate::upstream::UpstreamKey;
use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::{Ending, LinkId, PartId, Scope};
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::gateway_link::RESERVED;
use larder_command::core::session::ReplyMode;
use larder_command::transaction;
use larder_resp::args::Args;
use larder_resp::reply::Reply;

impl Pipeline {
    /// Continues a blocking command, a read under GUARD or an offloaded script on another node,
    /// after its slot has migrated there.
    pub fn block_remotely(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        slot: Slot,
        command: RemoteBlockingCommand,
    ) {
        let spec = command.command.spec;
        if spec.blocking.is_none() {
            // Like any forwarded request, it may need its script, its user and the tracking of its
            // keys at the other node.
            self.caches_keys = record_reads(&context.worker.hub, context.session, command.args());
            let part = RequestPart::new(PartTarget::Slot(slot), encode(command.args()), 1);
            let kind = RequestKind::of(spec.script.is_some(), command.writes());
            let request = PendingRequest::single(kind, part, command.writes());
            self.enqueue(context, reply, Scope::Alone, request);
        } else {
            self.begin_block(context, reply, slot, command);
        }

        context.session.caching.has_override = false;
        if context.session.reply_mode == ReplyMode::Skip {
            context.session.reply_mode = ReplyMode::On;
        }
        self.finish_batch(context.worker, reply);
    }

    pub(super) fn begin_block(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        slot: Slot,
        command: RemoteBlockingCommand,
    ) {
        let writes = command.writes();
        let charge = Charge::new(&self.notifier.account, command.args().total_bytes());
        // On the upstream for writes, the request for the last IDs precedes those that other
        // clients of this worker send later.
        let mut request = match command.last_ids_request(slot) {
            Some(part) => PendingRequest::single(RequestKind::Write, part.into(), writes),
            None => {
                let part = RequestPart::new(PartTarget::Slot(slot), Bytes::new(), 1);
                PendingRequest::single(RequestKind::Blocking, part, writes)
            }
        };
        request.charge = charge;

        self.remote_block = Some(RemoteBlock::begin(context, command));
        self.enqueue(context, reply, Scope::Alone, request);
    }

    /// Takes the reply to a step of the blocking command. Returns false if it is for the client.
    pub(super) fn continues_block(&mut self, context: &mut GatewayContext<'_>) -> bool {
        let request = &mut self.pending[0];
        let Some((block, reply)) = self.remote_block.as_mut().zip(request.parts[0].reply()) else {
            return false;
        };

        if request.kind != RequestKind::Blocking && !reply.starts_with(b"-") {
            block.resolve_last_ids(reply);
            request.kind = RequestKind::Blocking;
            self.repeat_parts(context, |_| true);
            return true;
        }

        // As in Redis, a client that leaves gets only an element that was there at once. One that
        // is reserved returns to its key when the upstream closes.
        let is_empty = [RESERVED, b"*-1\r\n", b"$-1\r\n", b"_\r\n"].contains(&reply);
        if is_empty && self.notifier.is_leaving.get() {
            context.order().close_at(0);
            self.pending.clear();
            return true;
        }

        let dedicated = self.dedicated.as_ref();
        dedicated.is_some_and(|it| it.take_reserved(context.order(), request, &self.notifier))
    }

    pub(super) fn submit_watch(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        slot: Slot,
        args: Args<'_>,
    ) {
        // An earlier watch holds only as long as its upstream. Keys that were watched on this node
        // have none: their slot has migrated, or this WATCH would not be forwarded. A watch on
        // another node loses its upstream when the client moves to another thread.
        let has_earlier_keys =
            !context.session.watched.is_empty() || context.session.remote_watched_slot().is_some();
        let watch = self.watch.get_or_insert(WatchUpstream {
            upstream: None,
            has_earlier_keys,
            broken: false,
        });
        watch.has_earlier_keys = has_earlier_keys;
        watch.broken |= has_earlier_keys && watch.upstream.is_none();

        if let Some(gateway) = context.session.gateway_mut() {
            gateway.remote_watched_slot = Some(slot);
        }

        // WATCH has no error for a lost watch. The client learns of it from EXEC, and repeats its
        // transaction as after any conflict.
        if watch.broken {
            return reply.ok();
        }

        let part = RequestPart::new(PartTarget::Slot(slot), encode(args), 1);
        let request = PendingRequest::single(RequestKind::Watch, part, false);
        self.enqueue(context, reply, Scope::Alone, request);
    }

    pub(super) fn submit_exec(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        mut exec: PendingRequest,
    ) {
        // `discard` also ends the session's watch, so its state is read first.
        let has_local_watch = !context.session.watched.is_empty();
        let watch = self.watch.take();
        let has_lost_watch = watch.is_none() && context.session.remote_watched_slot().is_some();
        transaction::discard(&context.worker.hub, context.session);

        // Keys that were watched on another node or on a lost upstream may have changed without
        // notice. EXEC then fails as it does after a change, because clients know how to handle
        // that.
        let Some(watch) = watch else {
            if has_local_watch || has_lost_watch {
                return reply.null_array();
            }
            return self.enqueue(context, reply, Scope::Slots, exec);
        };
        let Some(upstream) = watch.upstream.filter(|_| !watch.broken && !has_local_watch) else {
            return reply.null_array();
        };

        if exec.kind == RequestKind::Script {
            exec.parts[0].caller = Some(Caller::of(context.session, &mut self.caller));
            sync_needed(&upstream, &self.notifier, &exec.parts[0].bytes);
        }
        exec.kind = RequestKind::ExecAfterWatch;
        self.exec_upstream = Some(upstream);
        self.enqueue(context, reply, Scope::Alone, exec);
    }

    /// Sends a request that runs alone on an upstream of its own. If its slot has come to this node
    /// while it was held, it takes a link to this node.
    pub(super) fn send_dedicated(
        &mut self,
        context: &mut GatewayContext<'_>,
        id: PartId,
        key: UpstreamKey,
    ) {
        let request = &mut self.pending[id.request];
        if let Some(denied) = self
            .remote_block
            .as_ref()
            .and_then(|block| block.denied_state())
        {
            request.parts[id.part].state = denied;
            return context.order().finish(id, Ending::Result);
        }

        let is_first = context.order().start(id, LinkId::NONE);
        debug_assert!(is_first, "nothing else is in flight");
        context.worker.state.stats.gateway_remote.add(1);

        let part = &mut request.parts[id.part];
        let upstream = match (request.kind, &mut self.watch, &self.exec_upstream) {
            (RequestKind::Watch, Some(watch), _) => &*watch
                .upstream
                .get_or_insert_with(|| context.upstreams.lend(key)),
            (RequestKind::ExecAfterWatch, _, Some(upstream)) => upstream,
            _ => return self.send_blocking(context, id, key),
        };
        part.send(upstream, &self.notifier);
    }

    fn send_blocking(&mut self, context: &GatewayContext<'_>, id: PartId, key: UpstreamKey) {
        let Some(remote_block) = &mut self.remote_block else {
            return;
        };

        // An upstream to a former owner is dropped here, which also ends any wait there.
        let known = self
            .dedicated
            .take()
            .filter(|dedicated| dedicated.matches(key));
        let dedicated = known
            .unwrap_or_else(|| DedicatedUpstream::open(context.upstreams, &self.notifier, key));

        dedicated.set_user(&Caller::of(context.session, &mut self.caller));
        self.pending[id.request].parts[id.part].state = PartState::Sent(remote_block.send(
            &dedicated,
            &self.notifier,
            context.worker.state.unix_time(),
        ));
        self.dedicated = Some(dedicated);
    }
}
