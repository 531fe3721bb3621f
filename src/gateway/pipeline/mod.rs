//! Pipeline of one gateway client: its forwarded requests, in order, and the replies that must wait
//! behind them.
//!
//! It decides nothing about their order. It tells the session's
//! [`Order`](larder_cluster_rules::gateway_request_order::Order) what happens, and does what that
//! says, with the bytes, links and timers that it has. `src/gateway/README.md` has the rules.
//!
//! Bounds: `GATEWAY_PENDING_MAX` pending requests, and `gateway-hold-timeout` for retries. The
//! buffered and expected replies are at most `client-output-high-watermark`, except for the first
//! `GATEWAY_PENDING_MIN` requests. The size of a reply is estimated until it arrives. With the
//! requests, they are at most `Config::backpressure_bytes`, except for the first request.

mod dedicated;
mod fills;
mod isolated;
mod retries;
mod send;
mod wait;

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::{Sleep, sleep};

use crate::account::Account;
use crate::call::ReplyNotifier;
use crate::claims::Claims;
use crate::context::GatewayContext;
use crate::limits::{
    GATEWAY_PENDING_MAX, GATEWAY_PENDING_MIN, GATEWAY_REPLY_ROOM_BYTES, GATEWAY_RETRY,
};
use crate::link::Caller;
use crate::pending::{PendingRequest, RequestKind, RequestPart, SplitRead};
use crate::pipeline::fills::FillPoll;
use crate::pipeline::send::Permissions;
use crate::plan::{
    GatewayPlan, MergeRule, OwnWrites, RemoteBlockingCommand, Route, plan, record_reads,
    remember_scripts,
};
use crate::pool::LentUpstream;
use crate::remote_blocking::{DedicatedUpstream, RemoteBlock};
use crate::upstream::Upstream;
use larder_base::limits::BACKPRESSURE_MAX_BYTES;
use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::{PartId, Scope};
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::{ReplyMode, Session};
use larder_command::dispatch::run::feed_monitors_forwarded;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::cluster::counters::increment;
use larder_resp::args::Args;
use larder_resp::output::OutputMark;
use larder_resp::reply::Reply;

/// Dedicated upstream that watches the session's keys.
struct WatchUpstream {
    /// `None` until WATCH is sent, and after its failure.
    upstream: Option<LentUpstream>,
    /// The last WATCH was not the first, so a new upstream would lack keys.
    has_earlier_keys: bool,
    /// The keys are no longer watched reliably, so EXEC must do nothing.
    broken: bool,
}

/// Forwarded requests of one client. `src/gateway/README.md` has the rules of their order.
pub struct Pipeline {
    notifier: Rc<ReplyNotifier>,
    /// One for each request of the session's order.
    pending: VecDeque<PendingRequest>,
    /// They outlast `pending` if the connection must close without the replies.
    claims: Rc<Claims>,
    /// Output after this position belongs behind the last pending request.
    mark: Option<OutputMark>,
    /// Bytes of local replies that wait, and their limit.
    deferred_bytes: usize,
    high_watermark_bytes: usize,
    /// See `Config::backpressure_bytes`.
    backpressure_bytes: usize,
    /// The client caches the keys of the request that is being submitted.
    caches_keys: bool,
    /// Ends the wait of the held parts.
    timer: Option<Pin<Box<Sleep>>>,
    fill_poll: Option<FillPoll>,
    /// The client has sent a request after the last pending one.
    has_later_request: bool,
    watch: Option<WatchUpstream>,
    /// Upstream of a transaction after WATCH, until nothing is pending.
    exec_upstream: Option<LentUpstream>,
    /// The client as other nodes have learned it last.
    caller: Option<Rc<Caller>>,
    /// Blocking command on another node, and its upstream. No other request is pending then.
    remote_block: Option<Box<RemoteBlock>>,
    dedicated: Option<Box<DedicatedUpstream>>,
    /// Upstreams of the pending scripts.
    script_upstreams: SmallVec<Rc<Upstream>, 1>,
    local_requests: u64,
}

impl Pipeline {
    /// Creates the pipeline of the connection whose task `waker` wakes.
    pub fn new(waker: Waker, hub: &Arc<Hub>, client: &Arc<Client>) -> Self {
        Self {
            notifier: ReplyNotifier::new(waker, Account::new(hub, client)),
            pending: VecDeque::new(),
            claims: Rc::default(),
            mark: None,
            deferred_bytes: 0,
            high_watermark_bytes: 0,
            backpressure_bytes: BACKPRESSURE_MAX_BYTES,
            caches_keys: false,
            timer: None,
            fill_poll: None,
            has_later_request: false,
            watch: None,
            exec_upstream: None,
            caller: None,
            remote_block: None,
            dedicated: None,
            script_upstreams: SmallVec::new(),
            local_requests: 0,
        }
    }

    /// Whether replies are pending.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether forwarded writes may still run, even if their client gets no reply.
    pub fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// The slots that these writes may change.
    pub fn claimed_slots(&self) -> SlotSet {
        self.claims.slots()
    }

    /// Whether the client is blocked on another node.
    pub fn is_blocked(&self) -> bool {
        self.remote_block.is_some()
    }

    /// Whether the client's blocking command has waited for so long that it has found no element at
    /// its arrival.
    pub fn has_been_blocked(&self, hub: &Hub) -> bool {
        let block = self.remote_block.as_ref();
        block.is_some_and(|block| block.has_been_blocked(hub.run_time()))
    }

    /// Whether nothing of the client depends on an upstream, so that a new pipeline could continue.
    pub fn is_detached(&self) -> bool {
        !self.has_pending() && !self.has_claims() && !self.is_blocked() && self.watch.is_none()
    }

    /// Whether the next request has arrived, and must wait.
    #[inline]
    pub fn is_stalled(&self, session: &Session) -> bool {
        let order = session.forwarded.as_ref();
        self.has_later_request
            && order
                .is_some_and(|order| !order.admits_next() || self.has_pending() && self.is_full())
    }

    /// Whether the limits for pending requests and their replies are reached.
    fn is_full(&self) -> bool {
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

    /// Whether a part may be sent again soon, so that the end of the client's input matters.
    #[inline]
    pub fn has_retries(&self, session: &Session) -> bool {
        let order = session.forwarded.as_ref();
        self.notifier.has_failures.get() || order.is_some_and(|order| order.has_met_outage())
    }

    /// Starts a batch of requests. While others are pending, its output is kept back. `pause_bytes`
    /// is `client-output-high-watermark`.
    pub fn begin_batch(&mut self, worker: &WorkerLocal, reply: &Reply, pause_bytes: u64) {
        self.backpressure_bytes = worker.state.config().backpressure_bytes();
        self.high_watermark_bytes = if pause_bytes == 0 {
            usize::MAX
        } else {
            pause_bytes as usize
        };

        if self.has_pending() {
            self.mark = Some(reply.mark());
        }
    }

    /// Whether the next request must wait to preserve the order, or because too many are pending.
    /// Call it for each request.
    #[inline]
    pub fn must_wait(&mut self, session: &Session) -> bool {
        self.has_later_request = true;
        self.is_stalled(session)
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
        let view = context.view();
        let plan = plan(
            &view,
            &mut context.worker.state,
            context.session,
            args,
            slot,
        )
        .unwrap_or_else(GatewayPlan::refused);
        if !plan.make_way(context.order()) {
            return false;
        }

        // A request that must wait is submitted again later. So all that may happen only once
        // follows the check above.
        let is_suppressed = context.session.reply_mode != ReplyMode::On;
        let mark = reply.mark();
        let before = self.pending.len();
        let own_writes = OwnWrites::of(&context.worker.hub, context.session, args);
        self.caches_keys = record_reads(&context.worker.hub, context.session, args);
        if plan.kind == RequestKind::Script {
            remember_scripts(context.worker, context.session, args);
        }
        if context.worker.hub.clients.has_monitors() && context.session.via_gateway() {
            feed_monitors_forwarded(context.worker, context.session, args);
        }

        self.start(context, reply, plan, args, raw);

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
        args: Args<'_>,
        raw: Option<&[u8]>,
    ) {
        let scope = plan.scope();
        let writes = plan.writes;
        let mut kind = plan.kind;
        // The reply to a read behind a pending write waits for that write anyway. On the upstream
        // for writes, the read can follow a write of its slot at once, and a later write can follow
        // the read.
        if kind == RequestKind::Read
            && context.order().has_writes()
            && self.pending.iter().any(|other| other.writes)
        {
            kind = RequestKind::Write;
        }

        match plan.route {
            Route::Forward { slot, asks_to_wait } => {
                let bytes = raw.map_or_else(|| encode(args), |raw| keep(context, raw));
                let mut part = RequestPart::new(PartTarget::Slot(slot), bytes, 1);
                // The owner of a database records who has flushed it, so it must learn the client.
                if !slot.is_hash_slot() && args[0].eq_ignore_ascii_case(b"flushdb") {
                    part.caller = Some(Caller::of(context.session, &mut self.caller));
                }

                let mut request = PendingRequest::single(kind, part, writes);
                request.asks_to_wait = asks_to_wait;
                self.enqueue(context, reply, scope, request);

                // The request may turn into a blocking command, which must be the only pending one.
                if asks_to_wait {
                    context.order().drain();
                }
            }
            Route::Split(split)
                if split.merge_rule == MergeRule::FewestReplicas
                    && wait::take_lost_writes(context) =>
            {
                reply.integer(0);
            }
            Route::Split(split) => {
                let mut request = PendingRequest::new(kind, split.parts, split.merge_rule, writes);
                if scope == Scope::SplitRead {
                    let now = context.worker.hub.clock.boot_time();
                    request.split_read = Some(SplitRead::new(now));
                }
                self.enqueue(context, reply, scope, request);
            }
            Route::Cover(mut coverage, merge_rule) => {
                coverage.began = Some(context.worker.state.unix_time());
                let parts = coverage.begin_round(&context.view());

                let mut request = PendingRequest::new(kind, parts, merge_rule, writes);
                request.coverage = Some(coverage);
                self.enqueue(context, reply, scope, request);
            }
            Route::Block { slot, command } => {
                let command =
                    RemoteBlockingCommand::new(command, args, context.worker.state.unix_time());
                self.begin_block(context, reply, slot, command);
            }
            Route::Watch { slot } => self.submit_watch(context, reply, slot, args),
            Route::Exec { part, .. } => {
                let request = PendingRequest::single(kind, part.into(), writes);
                self.submit_exec(context, reply, request);
            }
            Route::Isolated(plan) => self.submit_isolated(context, reply, scope, kind, *plan),
            Route::Refused(error) => reply.error(&error),
        }
    }

    /// Adds a request to the pending ones, and starts its parts.
    #[inline(always)]
    fn enqueue(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        scope: Scope,
        mut request: PendingRequest,
    ) {
        self.label_parts(context, &mut request);
        self.push(context, reply, scope, request);
        self.start_parts(context, Permissions::Checked);
    }

    #[inline(always)]
    fn push(
        &mut self,
        context: &mut GatewayContext<'_>,
        reply: &mut Reply,
        scope: Scope,
        mut request: PendingRequest,
    ) {
        // Merging copies the replies, and the room of the client must allow for that.
        if !matches!(request.merge, MergeRule::AsIs) {
            self.notifier.copies_replies.set(true);
        }
        if request.writes {
            self.notifier.has_writes.set(true);
            request.claim = Some(self.claims.add(request.slots()));
        }
        request.charge_parts(&self.notifier.account);
        request.suppress_reply = context.session.reply_mode != ReplyMode::On;
        request.proto = reply.proto();

        // The output so far belongs behind the previous request, so it is moved before this one
        // becomes the last.
        self.defer_output(reply);
        self.mark = Some(reply.mark());
        self.has_later_request = false;

        let order = context.order();
        order.set_client_left(self.notifier.is_leaving.get());
        match &request.isolated {
            Some(isolated) => order.submit_isolated(scope, request.writes, &isolated.slots),
            None => {
                let slots = request.parts.iter().map(RequestPart::slot);
                order.submit(scope, request.writes, slots);
            }
        }

        // A write may have waited behind those of clients that have left. If its own node has
        // failed in that time, it would have met the outage without the wait, too.
        if let Some(before) = context.view_before_wait
            && has_lost_node(&request, before, &context.view())
        {
            context.order().meet_outage();
        }
        self.pending.push_back(request);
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
        self.deferred_bytes += last.defer(&self.notifier.account, |output| {
            client.drain_outbox(|message| output.raw_message(message));
        });
        true
    }

    /// Moves the output since the mark behind the last pending request.
    #[inline(always)]
    fn defer_output(&mut self, reply: &mut Reply) {
        if let (Some(mark), Some(last)) = (self.mark.take(), self.pending.back_mut())
            && reply.bytes_since(mark) > 0
        {
            self.deferred_bytes += last.defer(&self.notifier.account, |output| {
                output.append(reply.split_off(mark));
            });
        }
    }

    /// Writes the replies that are next in order, and starts the parts that have waited.
    pub fn collect_replies(
        &mut self,
        cx: &mut Context<'_>,
        context: &mut GatewayContext<'_>,
        out: &mut Reply,
    ) {
        if !self.has_pending() {
            return;
        }

        context
            .order()
            .set_client_left(self.notifier.is_leaving.get());
        let fired = self
            .timer
            .take_if(|timer| timer.as_mut().poll(cx).is_ready())
            .is_some();
        if fired {
            context.order().retry_held();
        }
        if let Some(remote_block) = &mut self.remote_block {
            remote_block.check_permission(context);
            if self.notifier.is_leaving.get() {
                remote_block.end_for_leaving_client();
                // The connection must notice when it has waited long enough.
                self.schedule_retry();
            }
        }

        loop {
            // While all is well, only the outcomes of the first request matter.
            if self.notifier.has_failures.take() || context.order().has_waiting() {
                context.worker.refresh_now();
                self.take_outcomes(context, usize::MAX);
                self.start_parts(context, Permissions::Outdated);
                context.worker.hold_replies_without_lease(context.session);
            }
            if !self.write_replies(cx, context, out) {
                break;
            }
        }

        if let Some(remote_block) = &mut self.remote_block
            && let Some(dedicated) = &mut self.dedicated
            && !self.pending.is_empty()
            && remote_block.forward_unblock(dedicated, context.upstreams, &self.notifier, fired)
        {
            self.schedule_retry();
        }

        if !self.has_pending() {
            self.notifier.reset();
            self.script_upstreams.clear();
            self.timer = None;
            self.remote_block = None;
            self.exec_upstream = None;
        }
    }

    /// Lets the first requests reply. One stays first until its last round or repetition.
    /// Returns whether it has begun such a step, whose parts have yet to start.
    fn write_replies(
        &mut self,
        cx: &mut Context<'_>,
        context: &mut GatewayContext<'_>,
        out: &mut Reply,
    ) -> bool {
        loop {
            self.take_outcomes(context, 1);
            if !context.order().may_reply() {
                return false;
            }

            if self.remote_block.is_some() && self.continues_block(context) {
                return context.order().has_waiting();
            }
            if self.pending[0].remove_skipped() {
                self.repeat_parts(context, |_| true);
                return true;
            }
            if self.begins_next_round(context) {
                return false;
            }
            if self.awaits_fill(cx, context) {
                return context.order().has_waiting();
            }

            self.fill_poll = None;
            if self.reads_again(context) {
                return true;
            }

            context.order().pop();
            let done = &mut self.pending[0];
            if let Some(remote_block) = &self.remote_block {
                remote_block.report_denial(done);
            }
            self.deferred_bytes -= done.write_reply(&mut context.worker.state.rng, out);
            self.pending.pop_front();
            if !self.has_pending() {
                return false;
            }
        }
    }

    /// Whether the first request is a command on all slots, and some are missing. It asks for them
    /// after a pause.
    fn begins_next_round(&mut self, context: &mut GatewayContext<'_>) -> bool {
        let first = &mut self.pending[0];
        if !first.begin_next_round(context, &self.notifier.account) {
            return false;
        }

        let order = context.order();
        if first
            .coverage
            .as_ref()
            .is_some_and(|coverage| coverage.has_met_outage)
        {
            order.meet_outage();
        }
        for (part, each) in first.parts.iter().enumerate() {
            order.reopen(part, each.slot());
            order.postpone(PartId { request: 0, part });
        }
        self.schedule_retry();
        true
    }

    /// Lets those parts of the only pending request run again that `is_repeated` selects.
    fn repeat_parts(
        &mut self,
        context: &mut GatewayContext<'_>,
        is_repeated: fn(&RequestPart) -> bool,
    ) {
        for (at, part) in self.pending[0].parts.iter_mut().enumerate() {
            if is_repeated(part) {
                context.order().reopen(at, part.slot());
                part.repeat();
            }
        }
    }

    /// Drops the requests that the order has dropped, and sets the timer for its held parts.
    #[inline(always)]
    fn follow_order(&mut self, context: &mut GatewayContext<'_>) {
        let kept = context.order().len();
        if kept < self.pending.len() {
            increment(&context.worker.hub.cluster.gateway.errors);
            self.pending.truncate(kept);
        }
        if context.order().has_held() {
            self.schedule_retry();
        }
    }

    fn schedule_retry(&mut self) {
        if self.timer.is_none() {
            self.timer = Some(Box::pin(sleep(GATEWAY_RETRY)));
            // The timer must be polled once to register its waker.
            self.notifier.wake();
        }
    }
}

/// Whether a part would have gone to a node of the view `before` that has failed since.
#[cold]
fn has_lost_node(request: &PendingRequest, before: &RoutingView, now: &RoutingView) -> bool {
    // A request without a slot has no part for a dead node now, but would have had one.
    let concerns_nodes = request.own_parts().iter().any(|part| part.slot().is_none());
    let slots = request.slots();
    now.table.deaths_since(&before.table).any(|dead| {
        let mut owners = slots.iter().filter_map(|slot| before.owner(*slot));
        concerns_nodes || owners.any(|owner| owner.process() == dead)
    })
}

/// The bytes of a received request. A long one takes over the buffer that was filled for it.
#[inline]
fn keep(context: &GatewayContext<'_>, raw: &[u8]) -> Bytes {
    let WorkerLocal { hub, state, .. } = &*context.worker;
    let input = state.long_input.as_ref();
    let Some(kept) = input.and_then(|input| input.share_if_filled_by(raw)) else {
        return Bytes::copy_from_slice(raw);
    };
    hub.hand_over_input(&context.session.client, state.config());
    kept
}

fn encode(args: Args<'_>) -> Bytes {
    let mut bytes = Vec::new();
    args.encode_into(&mut bytes);
    bytes.into()
}
