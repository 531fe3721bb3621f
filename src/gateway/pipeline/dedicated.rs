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
use larder_command::cluster::gateway::PartTarget;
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
        self.view = None;
        let spec = command.command().spec;
        if spec.blocking.is_none() {
            // Like any forwarded request, it may need its script, its user and the tracking of its
            // keys at the other node.
            self.caches_keys = record_reads(&context.worker.hub, context.session, command.args());
            let part = RequestPart::new(PartTarget::Slot(slot), encode(command.args()), 1);
            let kind = RequestKind::of(spec.script.is_some(), command.writes());
            self.send_request(
                context,
                reply,
                PendingRequest::single(kind, part, command.writes()),
            );
            self.barrier = true;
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
        self.remote_block = Some(Box::new(RemoteBlock::begin(
            &context.worker.hub,
            &context.session.client,
            command,
        )));
        let part = RequestPart::new(PartTarget::Slot(slot), Bytes::new(), 1);
        let request = PendingRequest::single(RequestKind::Blocking, part, writes);
        self.send_request(context, reply, PendingRequest { charge, ..request });
        self.barrier = true;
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
        self.send_request(
            context,
            reply,
            PendingRequest::single(RequestKind::Watch, part, false),
        );
        self.barrier = true;
    }

    /// Sends WATCH. If its slot has come to this node while it was held, it takes a link to this
    /// node.
    pub(super) fn send_watch(
        &mut self,
        context: &GatewayContext<'_>,
        key: UpstreamKey,
        part: &mut RequestPart,
    ) {
        let Some(watch) = &mut self.watch else { return };
        let upstream = watch
            .upstream
            .get_or_insert_with(|| context.upstreams.watcher(key));
        part.send(&context.worker.hub, upstream, &self.notifier);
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
            return self.send_request(context, reply, exec);
        };
        let Some(upstream) = watch.upstream else {
            return reply.null_array();
        };
        if watch.broken || has_local_watch {
            return reply.null_array();
        }

        for part in &mut exec.parts {
            if exec.kind == RequestKind::Script {
                part.caller = Some(Caller::of(context.session, &mut self.caller));
                sync_needed(&context.worker.hub, &upstream, &self.notifier, &part.bytes);
            }
            part.user = Some(Caller::of(context.session, &mut self.caller));
            part.is_cached = self.caches_keys;
            part.send(&context.worker.hub, &upstream, &self.notifier);
        }

        // Dropping the upstream now would close it, and fail the transaction.
        self.exec_upstream = Some(upstream);
        self.enqueue(
            context,
            reply,
            PendingRequest {
                kind: RequestKind::ExecAfterWatch,
                ..exec
            },
        );
        self.barrier = true;
    }

    /// Sends a blocking command. If its slot has migrated to this node, it takes a link to this
    /// node.
    pub(super) fn send_blocking(
        &mut self,
        context: &GatewayContext<'_>,
        key: UpstreamKey,
        part: &mut RequestPart,
    ) {
        let Some(remote_block) = &mut self.remote_block else {
            return;
        };
        if let Some(denied) = remote_block.denied_state() {
            part.state = denied;
            return;
        }

        // An upstream to a former owner is dropped here, which also ends any wait there.
        let known = self
            .dedicated
            .take()
            .filter(|dedicated| dedicated.matches(key));
        let dedicated = known.unwrap_or_else(|| {
            Box::new(DedicatedUpstream::open(
                context.upstreams,
                &self.notifier,
                key,
            ))
        });

        dedicated.set_user(&Caller::of(context.session, &mut self.caller));
        part.state = PartState::Sent(remote_block.send(
            &dedicated,
            &self.notifier,
            context.worker.state.unix_time(),
        ));
        self.dedicated = Some(dedicated);
    }
}
