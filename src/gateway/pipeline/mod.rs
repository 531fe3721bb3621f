//! Pipeline of one gateway client: its forwarded requests, in order, and the replies that must wait
//! behind them.
//!
//! `src/gateway/README.md` has the table of all rules of order: which request waits for what, why,
//! and the function or field that enforces it.
//!
//! Bounds: `GATEWAY_PENDING_MAX` pending requests, and `gateway-hold-timeout` for retries. The
//! buffered and expected replies are at most `client-output-high-watermark`, except for the first
//! `GATEWAY_PENDING_MIN` requests. The size of a reply is estimated until it arrives. With the
//! requests, they are at most `Config::backpressure_bytes`, except for the first request.

mod dedicated;
mod fills;
mod order;
mod retries;
mod room;
mod send;
mod wait;
mod waves;

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::{Sleep, sleep};

use crate::account::Account;
use crate::call::ReplyNotifier;
use crate::context::GatewayContext;
use crate::link::Caller;
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::pipeline::fills::FillPoll;
use crate::plan::{
    GatewayPlan, MergeRule, OwnWrites, PlannedPart, RemoteBlockingCommand, plan, record_reads,
    remember_scripts,
};
use crate::pool::Watcher;
use crate::remote_blocking::{DedicatedUpstream, RemoteBlock};
use crate::transfer;
use crate::upstream::Upstream;
use larder_base::limits::{BACKPRESSURE_MAX_BYTES, GATEWAY_RETRY};
use larder_base::slot::Slot;
use larder_cluster::routing::VersionedView;
use larder_cluster::slot_set::SlotSet;
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::{ReplyMode, Session};
use larder_command::dispatch::run::feed_monitors_forwarded;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_resp::args::Args;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};

/// Dedicated upstream that watches the session's keys.
struct WatchUpstream {
    /// `None` until WATCH is sent, and after its failure.
    upstream: Option<Watcher>,
    /// The last WATCH was not the first, so a new upstream would lack keys.
    has_earlier_keys: bool,
    /// The keys are no longer watched reliably, so EXEC must do nothing.
    broken: bool,
}

/// Forwarded requests of one client. `src/gateway/README.md` has the rules of their order.
pub struct Pipeline {
    notifier: Rc<ReplyNotifier>,
    pending: VecDeque<PendingRequest>,
    /// The kind of all pending requests; `None` if they may differ.
    common_kind: Option<RequestKind>,
    /// Output after this position belongs behind the last pending request.
    mark: Option<OutputMark>,
    /// The routing view by which requests are sent. It stays the same while any is pending, so that
    /// the requests of a slot all go to one node.
    view: Option<Rc<VersionedView>>,
    /// Bytes of local replies that wait, and their limit.
    deferred_bytes: usize,
    high_watermark_bytes: usize,
    /// See `Config::backpressure_bytes`.
    backpressure_bytes: usize,
    /// Number of refusals and protocol version when the first pending request was sent.
    refusal_acks: u64,
    proto: Proto,
    /// No request may start before all pending ones are done.
    barrier: bool,
    /// The next request waits in the connection's input.
    stalled: bool,
    /// Parts wait for earlier ones of their slot before they are sent again.
    has_deferred: bool,
    /// The client caches the keys of the request that is being submitted.
    caches_keys: bool,
    timer: Option<Pin<Box<Sleep>>>,
    fill_poll: Option<FillPoll>,
    /// The client has sent a request after the last pending one.
    has_later_request: bool,
    /// The parts of the pending transaction that are not sent yet.
    later_waves: VecDeque<Vec<PlannedPart>>,
    watch: Option<WatchUpstream>,
    /// Upstream of a transaction after WATCH, until nothing is pending.
    exec_upstream: Option<Watcher>,
    /// The client as other nodes have learned it last.
    caller: Option<Rc<Caller>>,
    /// Blocking command on another node, and its upstream. No other request is pending then.
    remote_block: Option<Box<RemoteBlock>>,
    dedicated: Option<Box<DedicatedUpstream>>,
    /// Upstreams of the pending scripts.
    script_upstreams: SmallVec<[Rc<Upstream>; 1]>,
    /// A wave has run on this node, which has since lost its lease or its slots. No reply may be
    /// sent.
    lease_expired: bool,
    /// The request after the pending ones can get no reply, so the connection ends with theirs.
    is_closing: bool,
    local_requests: u64,
}

impl Pipeline {
    /// Creates the pipeline of the connection whose task `waker` wakes.
    pub fn new(waker: Waker, hub: &Arc<Hub>, client: &Arc<Client>) -> Self {
        Self {
            notifier: ReplyNotifier::new(waker, Account::new(hub, client)),
            pending: VecDeque::new(),
            common_kind: None,
            mark: None,
            view: None,
            deferred_bytes: 0,
            high_watermark_bytes: 0,
            backpressure_bytes: BACKPRESSURE_MAX_BYTES,
            refusal_acks: 0,
            proto: Proto::Resp2,
            barrier: false,
            stalled: false,
            has_deferred: false,
            caches_keys: false,
            timer: None,
            fill_poll: None,
            has_later_request: false,
            later_waves: VecDeque::new(),
            watch: None,
            exec_upstream: None,
            caller: None,
            remote_block: None,
            dedicated: None,
            script_upstreams: SmallVec::new(),
            lease_expired: false,
            is_closing: false,
            local_requests: 0,
        }
    }

    /// Whether replies are pending.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The slots in which forwarded writes are pending.
    pub fn written_slots(&self) -> SlotSet {
        let writes = self.pending.iter().filter(|request| request.writes);
        let parts = writes.flat_map(|request| &request.parts);
        parts.filter_map(RequestPart::slot).collect()
    }

    /// Whether the client is blocked on another node.
    pub fn is_blocked(&self) -> bool {
        self.remote_block.is_some()
    }

    /// Whether nothing of the client depends on an upstream, so that a new pipeline could continue.
    pub fn is_detached(&self) -> bool {
        !self.has_pending() && !self.is_blocked() && self.watch.is_none()
    }

    /// Delays the next request until nothing is pending. Returns false if nothing is.
    pub fn wait_until_drained(&mut self) -> bool {
        let has_pending = self.has_pending();
        self.barrier |= has_pending;
        self.stalled |= has_pending;
        has_pending
    }

    /// Whether the next request is delayed.
    pub fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Whether the connection must close without a further reply.
    pub fn has_lease_expired(&self) -> bool {
        self.lease_expired
    }

    /// Starts a batch of requests. While others are pending, its output is kept back. `pause_bytes`
    /// is `client-output-high-watermark`.
    pub fn begin_batch(&mut self, worker: &WorkerLocal, reply: &Reply, pause_bytes: u64) {
        let hub = &worker.hub;
        self.backpressure_bytes = worker.state.config().backpressure_bytes();
        self.high_watermark_bytes = if pause_bytes == 0 {
            usize::MAX
        } else {
            pause_bytes as usize
        };

        if self.has_pending() {
            self.mark = Some(reply.mark());
            // After a new table or a refusal, a pending request may have to be sent again, and a
            // new one could overtake it. Another thread may install a table right after this check,
            // so the batch keeps the view of the pending requests.
            self.barrier |= hub.cluster.router.view_version() != self.view_version()
                || refusal_acks(hub) != self.refusal_acks;
        } else {
            self.view = None;
        }
    }

    /// Whether the next request must wait to preserve the order, or because too many are pending.
    /// Call it for each request.
    #[inline]
    pub fn must_wait(&mut self) -> bool {
        self.has_later_request = true;
        // A part may fail within a batch, for example on a link that is closed. The link may be
        // open again for the next request, which would then overtake the part's retry.
        self.stalled = self.barrier
            || self.has_pending() && (self.notifier.has_failures.get() || self.is_full());
        self.stalled
    }

    /// Counts a request that ran on this node.
    #[inline]
    pub fn record_local(&mut self, session: &Session) {
        self.local_requests += 1;
        // The request has ended the watch, as UNWATCH does. Dropping the upstream ends it at the
        // other node, too.
        if session.remote_watched_slot().is_none() && self.watch.is_some() {
            self.watch = None;
        }
    }

    /// Ends a batch: keeps output that must wait for pending replies.
    pub fn finish_batch(&mut self, worker: &WorkerLocal, reply: &mut Reply) {
        self.defer_output(reply);
        worker
            .state
            .stats
            .gateway_local
            .add(std::mem::take(&mut self.local_requests));
    }

    /// Forwards a request that this node cannot execute alone. Returns false if it must wait. `raw`
    /// is the received request, if it can be forwarded unchanged. `slot` is that of all keys, if
    /// they share one.
    pub fn submit(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        args: Args<'_>,
        raw: Option<&[u8]>,
        slot: Option<Slot>,
    ) -> bool {
        debug_assert!(!self.barrier, "`must_wait` has let the request pass");

        let view = self.current_view(context.worker);
        let plan = plan(
            &view,
            &mut context.worker.state,
            context.session,
            args,
            slot,
        );
        let kind = self.kind_in_order(&plan);

        // Each protocol version has upstreams of its own, and there is no order between two
        // upstreams.
        let must_be_first =
            plan.is_exclusive() || reply.proto() != self.proto || self.would_overtake(&plan, kind);
        if must_be_first && self.wait_until_drained() {
            return false;
        }
        if !self.has_room(context, &view, reply.proto(), &plan, kind) {
            self.stall_until_retry();
            return false;
        }

        // A request that must wait is submitted again later. So all that may happen only once
        // follows the checks above.
        let is_suppressed = context.session.reply_mode != ReplyMode::On;
        let mark = reply.mark();
        let before = self.pending.len();
        let own_writes = OwnWrites::of(&context.worker.hub, context.session, args);
        self.caches_keys = record_reads(&context.worker.hub, context.session, args);
        if plan.is_script() {
            remember_scripts(context.worker, context.session, args);
        }
        if context.worker.hub.clients.has_monitors() && context.session.via_gateway() {
            feed_monitors_forwarded(context.worker, context.session, args);
        }

        self.start(context, reply, plan, kind, args, raw);

        // CLIENT CACHING holds for the next command, or for the whole of a transaction.
        if context.session.transaction.is_none() {
            context.session.caching.has_override = false;
        }

        if is_suppressed {
            // A pending request suppresses its reply when that arrives. So only a reply that was
            // written at once is removed here.
            if self.pending.len() == before {
                reply.truncate_to(mark);
            }
            if context.session.reply_mode == ReplyMode::Skip {
                context.session.reply_mode = ReplyMode::On;
            }
        }

        if let Some(own_writes) = own_writes {
            own_writes.invalidate(&context.worker.hub, context.session, reply);
        }
        true
    }

    /// Starts a planned request.
    fn start(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        plan: GatewayPlan,
        kind: RequestKind,
        args: Args<'_>,
        raw: Option<&[u8]>,
    ) {
        let is_exclusive = plan.is_exclusive();
        assert!(
            !is_exclusive || self.pending.is_empty(),
            "an exclusive request starts when all others are done"
        );

        match plan {
            GatewayPlan::Forward {
                slot,
                writes,
                asks_to_wait,
                ..
            } => {
                let mut part = RequestPart::new(
                    PartTarget::Slot(slot),
                    raw.map_or_else(|| encode(args), Bytes::copy_from_slice),
                    1,
                );
                // The owner of a database records who has flushed it, so it must learn the client.
                if !slot.is_hash_slot() && args[0].eq_ignore_ascii_case(b"flushdb") {
                    part.caller = Some(Caller::of(context.session, &mut self.caller));
                }

                let request = PendingRequest::single(kind, part, writes);
                self.send_request(
                    context,
                    reply,
                    PendingRequest {
                        asks_to_wait,
                        ..request
                    },
                );

                // The request may turn into a blocking command, which must be the only pending one.
                self.barrier |= asks_to_wait;
            }
            GatewayPlan::Split {
                merge_rule: MergeRule::FewestReplicas,
                ..
            } if self.take_lost_writes(context) => {
                reply.integer(0);
            }
            GatewayPlan::Split {
                parts,
                merge_rule,
                writes,
            } => {
                let parts = parts.into_iter().map(RequestPart::from).collect();
                self.send_request(
                    context,
                    reply,
                    PendingRequest::new(kind, parts, merge_rule, writes),
                );
                self.barrier |= is_exclusive;
            }
            GatewayPlan::Cover {
                mut coverage,
                merge_rule,
                writes,
                ..
            } => {
                coverage.began = Some(context.worker.state.unix_time());
                let parts = coverage.begin_round(&self.current_view(context.worker));
                let parts = parts.into_iter().map(RequestPart::from).collect();

                let request = PendingRequest::new(kind, parts, merge_rule, writes);
                self.send_request(
                    context,
                    reply,
                    PendingRequest {
                        coverage: Some(coverage),
                        ..request
                    },
                );
                self.barrier = true;
            }
            GatewayPlan::Block {
                slot,
                command: entry,
            } => {
                let command =
                    RemoteBlockingCommand::new(entry, args, context.worker.state.unix_time());
                self.begin_block(context, reply, slot, command);
            }
            GatewayPlan::Watch { slot } => {
                self.submit_watch(context, reply, slot, args);
            }
            GatewayPlan::Exec { part, writes, .. } => {
                self.submit_exec(
                    context,
                    reply,
                    PendingRequest::single(kind, part.into(), writes),
                );
            }
            GatewayPlan::SplitExec(split) => {
                self.submit_split_transaction(context, reply, *split, kind);
            }
            GatewayPlan::Transfer(command) => {
                let mut part =
                    RequestPart::new(PartTarget::Slot(command.source_slot()), Bytes::new(), 1);
                part.state =
                    PartState::Sent(transfer::start(context.upstreams, &self.notifier, command));
                self.enqueue(context, reply, PendingRequest::single(kind, part, true));
                self.barrier = true;
            }
            GatewayPlan::Refused(error) => {
                reply.error(&error);
            }
        }
    }

    /// Sends the parts of a request and adds it to the pending ones.
    fn send_request(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        mut request: PendingRequest,
    ) {
        // Merging copies the replies, and the room of the client must allow for that.
        if request.merge != MergeRule::AsIs {
            self.notifier.copies_replies.set(true);
        }
        self.send_parts(context, reply.proto(), &mut request);
        self.enqueue(context, reply, request);
    }

    fn enqueue(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        mut request: PendingRequest,
    ) {
        request.suppress_reply = context.session.reply_mode != ReplyMode::On;
        if request.writes {
            self.notifier.has_writes.set(true);
            self.record_write(context.session, &request);
            if let Some(gateway) = context.session.gateway_mut() {
                gateway.has_pending_writes = true;
            }
        }

        request.charge_parts(&self.notifier.account, self.later_waves.iter().flatten());
        request.deferred_output = Reply::new(reply.proto());

        // The output so far belongs behind the previous request, so it is moved before this one
        // becomes the last.
        self.defer_output(reply);

        // These values show whether anything has changed since a pending request was sent. Any
        // change after the oldest one may concern that one, so later requests leave them as they
        // are.
        if self.pending.is_empty() {
            self.refusal_acks = refusal_acks(&context.worker.hub);
            self.proto = reply.proto();
            if let Some(gateway) = context.session.gateway_mut() {
                gateway.pending_remote_view = self.view_version();
            }
        }

        let is_common = self.pending.is_empty() || self.common_kind == Some(request.kind);
        self.common_kind = is_common.then_some(request.kind);
        self.pending.push_back(request);
        self.has_later_request = false;
        self.mark = Some(reply.mark());
    }

    /// Moves the messages for the client behind the last pending request. So an invalidation never
    /// overtakes the reply with the old value. Returns false if the client is blocked on another
    /// node, which may last forever.
    pub fn defer_messages(&mut self, client: &Client) -> bool {
        if self.is_blocked() {
            return false;
        }
        let Some(last) = self.pending.back_mut() else {
            return false;
        };
        self.deferred_bytes += last.charge.add_output(
            &self.notifier.account,
            &mut last.deferred_output,
            |output| {
                client.drain_outbox(|message| output.raw_message(message));
            },
        );
        true
    }

    /// Moves the output since the mark behind the last pending request.
    fn defer_output(&mut self, reply: &mut Reply) {
        if let (Some(mark), Some(last)) = (self.mark.take(), self.pending.back_mut())
            && reply.bytes_since(mark) > 0
        {
            self.deferred_bytes += last.charge.add_output(
                &self.notifier.account,
                &mut last.deferred_output,
                |output| {
                    output.append(reply.split_off(mark));
                },
            );
        }
    }

    /// Writes the replies that are next in order, and retries failed parts.
    pub fn collect_replies(
        &mut self,
        cx: &mut Context<'_>,
        context: &mut GatewayContext<'_>,
        out: &mut Reply,
    ) {
        let fired = self
            .timer
            .as_mut()
            .is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        if fired {
            self.timer = None;
            self.stalled = false;
        }

        if let Some(remote_block) = &mut self.remote_block {
            remote_block.check_permission(context);
        }
        if self.has_pending() && (self.notifier.has_failures.take() || fired || self.has_deferred) {
            self.retry_or_fail(context, out.proto(), fired);
        }

        // Only the first request may reply, and it stays first until its last round, wave or
        // repetition.
        while let Some(front) = self.pending.front_mut() {
            if !front.collect_replies() {
                break;
            }
            if front.has_misleading_error() {
                self.close_at_first(&context.worker.hub);
                break;
            }

            if self
                .dedicated
                .as_ref()
                .is_some_and(|dedicated| dedicated.take_reserved(front, &self.notifier))
            {
                break;
            }
            if front.begin_next_round(
                context.worker,
                &context.session.client,
                &self.notifier.account,
            ) {
                self.schedule_retry();
                break;
            }

            if self.wave_awaits_replicas(context) {
                break;
            }
            if self.send_next_wave(context, out.proto()) {
                continue;
            }
            if self.awaits_fill(cx, context, out.proto()) {
                break;
            }

            self.fill_poll = None;
            let Some(mut done) = self.pending.pop_front() else {
                break;
            };
            if let Some(remote_block) = &self.remote_block {
                remote_block.report_denial(&mut done);
            }

            // A flush or purge goes on without its client. But a client that leaves during an
            // outage may have written again on a new connection, and the requests behind the flush
            // could undo that.
            if done
                .coverage
                .as_ref()
                .is_some_and(|coverage| coverage.has_met_outage)
            {
                self.is_closing |= self.notifier.is_leaving.get();
            }

            self.deferred_bytes -= done.deferred_output.pending_bytes();
            done.write_reply(&mut context.worker.state.rng, out);
            self.stalled = self.barrier;
        }

        if let Some(remote_block) = &mut self.remote_block
            && let Some(dedicated) = &mut self.dedicated
            && !self.pending.is_empty()
            && remote_block.forward_unblock(dedicated, context.upstreams, &self.notifier, fired)
        {
            self.schedule_retry();
        }

        if self.pending.is_empty() {
            self.barrier = false;
            self.has_deferred = false;
            self.notifier.reset();
            self.script_upstreams.clear();
            if let Some(gateway) = context.session.gateway_mut() {
                gateway.forget_pending();
            }
            self.remote_block = None;
            self.exec_upstream = None;

            // A request that has found no room in an upstream has set the timer. Other clients fill
            // that upstream, too, so the request stays stalled until the timer fires.
            if self.timer.is_none() {
                self.stalled = false;
            }
        }
    }

    fn current_view(&mut self, worker: &mut WorkerLocal) -> Rc<VersionedView> {
        let router = &worker.hub.cluster.router;
        Rc::clone(
            self.view
                .get_or_insert_with(|| Rc::clone(worker.state.routing.current(router))),
        )
    }

    /// The version of the view by which the pending requests were sent.
    fn view_version(&self) -> u64 {
        self.view.as_ref().map_or(0, |view| view.version)
    }

    fn stall_until_retry(&mut self) {
        self.stalled = true;
        self.schedule_retry();
    }

    fn schedule_retry(&mut self) {
        if self.timer.is_none() {
            self.timer = Some(Box::pin(sleep(GATEWAY_RETRY)));
            // The timer must be polled once to register its waker.
            self.notifier.wake();
        }
    }
}

/// Number of refusals by other nodes. It changes when a pending request may have been refused.
fn refusal_acks(hub: &Hub) -> u64 {
    hub.cluster.gateway_refusal_acks.load(Ordering::Relaxed)
}

fn encode(args: Args<'_>) -> Bytes {
    let mut bytes = Vec::new();
    args.encode_into(&mut bytes);
    bytes.into()
}
