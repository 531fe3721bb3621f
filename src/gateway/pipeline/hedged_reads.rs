//! Hedged reads: a read whose upstream has failed or is silent asks the primary over another link,
//! and then its replicas.
//!
//! The primary comes first, because its shared upstream is also silent behind a write that waits
//! for a replica. Its answer wins at any time. The answer of a replica counts only with the
//! statements of the [witnesses](larder_cluster::slot_table::witnesses). A failed or silent link
//! proves nothing, and only starts the hedged read. `src/cluster/README.md` has the rules R19 and
//! R20.
//!
//! A primary whose worker is busy with a slow command is silent, too, and its replicas may lack its
//! last writes. So it has a veto: no replica answers while its control thread responds.
//!
//! A hedged read is a retry, so it starts when all earlier requests of its slot are done, and later
//! ones wait for its end.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::Pipeline;
use crate::account::PartReply;
use crate::call::{CallOutcome, ReplyNotifier, UpstreamCall};
use crate::context::GatewayContext;
use crate::pending::{PartState, RequestKind, RequestPart};
use crate::pool::UpstreamPool;
use crate::upstream::{Upstream, UpstreamKey};
use larder_base::limits::GATEWAY_RETRY_MS;
use larder_base::slot::Slot;
use larder_cluster::id::NodeProcess;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::{Member, SlotTable};
use larder_command::core::link::Refusal;
use larder_command::core::session::{GatewaySession, Origin, Session};
use larder_command::dispatch::route::may_read_copy;
use larder_config::choices::WriteAcks;
use larder_hub::clients::flag;
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::witnesses::{Audience, Statements};
use larder_resp::reply::Proto;

/// Time for which a PING stands for the question whether the whole service works.
const PING_LASTS_MS: u64 = 500;
/// Time between two checks of a hedged read that waits.
const CHECK: Duration = Duration::from_millis(GATEWAY_RETRY_MS);

impl Pipeline {
    /// Defers the reads that can be hedged, if their upstream has failed or is silent. So the first
    /// attempt begins without the pause of a retry, and also during an outage in which other
    /// requests fail at once.
    #[cold]
    pub(super) fn withdraw_reads(&mut self, context: &GatewayContext<'_>) {
        // A read could see one of the writes that were dropped behind it.
        if self.is_closing {
            return;
        }
        let view = context.worker.hub.cluster.router.view();
        // A read stays behind a write of its slot, which a replica may lack even after the
        // primary's reply.
        let writes = self.pending.iter().filter(|request| request.writes);
        let mut kept_slots: SlotSet = writes
            .flat_map(|request| &request.parts)
            .filter_map(RequestPart::slot)
            .collect();
        // The order is reversed, because a read can be withdrawn only if all later requests of its
        // slot can.
        for request in self.pending.iter_mut().rev() {
            for part in &mut request.parts {
                let Some(slot) = part.slot() else { continue };
                let is_stuck = match &part.state {
                    PartState::Unsent | PartState::Deferred => continue,
                    PartState::Sent(_) if part.is_hedged => false,
                    PartState::Sent(call) => call.has_failed() || call.is_overdue(),
                    PartState::Done(_) => false,
                };
                if is_stuck
                    && !kept_slots.contains(slot)
                    && route(context, &view, request.kind, part).is_some()
                {
                    part.state = PartState::Deferred;
                    self.has_deferred = true;
                } else {
                    // This request may have run, so a new answer to an earlier read could overtake
                    // it.
                    kept_slots.insert(slot);
                }
            }
        }
    }

    /// Sends a part again as a hedged read. Returns false if it cannot be hedged.
    pub(super) fn begin_hedged_read(
        &self,
        context: &GatewayContext<'_>,
        view: &RoutingView,
        proto: Proto,
        kind: RequestKind,
        part: &mut RequestPart,
    ) -> bool {
        let Some((slot, primary)) = route(context, view, kind, part) else {
            return false;
        };
        let call = UpstreamCall::new(&self.notifier);
        part.state = PartState::Sent(Rc::clone(&call));
        part.is_hedged = true;
        let read = RequestPart {
            client: part.client,
            user: part.user.clone(),
            ..RequestPart::new(part.target, part.bytes.clone(), 1)
        };
        let key = UpstreamKey {
            address: primary.peer_address,
            proto,
            database: slot.database(),
        };
        let primary = primary.process();
        let pool = Rc::clone(context.upstreams);
        let account = Rc::clone(&self.notifier.account);
        let copies_replies = self.notifier.copies_replies.get();
        spawn_local(async move {
            // The replies of the hedged read must wake this task, and not that of the client.
            let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            let notifier = ReplyNotifier::new(waker, account);
            notifier.copies_replies.set(copies_replies);
            let mut hedged_read = HedgedRead {
                pool,
                notifier,
                read,
                slot,
                primary,
                key,
                call,
            };
            let outcome = hedged_read.run().await;
            hedged_read.call.complete(outcome);
        });
        true
    }
}

/// The slot and the primary of a part that can be hedged.
fn route<'a>(
    context: &GatewayContext<'_>,
    view: &'a RoutingView,
    kind: RequestKind,
    part: &RequestPart,
) -> Option<(Slot, &'a Member)> {
    let slot = part.slot()?;
    let primary = view
        .owner(slot)
        .filter(|owner| owner.id != view.node_id && owner.is_present())?;
    // A replica would send no invalidation for a key that the client caches.
    let is_ordinary = kind == RequestKind::Ordinary
        && part.requests == 1
        && !context.session.client.has(flag::TRACKING);
    let is_possible = is_ordinary
        && !follows_ping(context.session, part)
        && part.moved_to.is_none()
        && context.worker.state.config().cluster_write_acks != WriteAcks::None
        && view.table.in_sync(slot.number()).next().is_some()
        && part.with_command(|command, _| may_read_copy(command.spec))?;
    is_possible.then_some((slot, primary))
}

/// One read on its way to the primary and the replicas.
struct HedgedRead {
    pool: Rc<UpstreamPool>,
    notifier: Rc<ReplyNotifier>,
    read: RequestPart,
    slot: Slot,
    primary: NodeProcess,
    /// The key of the upstream to the primary.
    key: UpstreamKey,
    /// The call that the client waits for.
    call: Rc<UpstreamCall>,
}

impl HedgedRead {
    /// Returns the result for the client's call: a reply, or a reason for a retry.
    async fn run(&mut self) -> CallOutcome {
        let mut outcome = CallOutcome::Unsent;
        let upstream = self.pool.hedged_read_upstream(self.key);
        if self.has_room(&upstream) {
            self.read.send(&self.pool.hub, &upstream, &self.notifier);
            if let PartState::Sent(call) = &self.read.state {
                outcome = tokio::select! {
                    biased;
                    outcome = call.outcome() => outcome,
                    outcome = self.ask_replicas_during_silence(&upstream) => return outcome,
                };
            }
        } else if self.has_veto() {
            return outcome;
        }
        match outcome {
            // Only a primary that cannot answer is replaced. After another refusal the slot is
            // moving or busy, and the retry finds its owner.
            CallOutcome::Unsent
            | CallOutcome::Lost
            | CallOutcome::Refused(Refusal::ClusterDown) => self
                .ask_replicas()
                .await
                .map_or(outcome, CallOutcome::Reply),
            outcome => outcome,
        }
    }

    /// Asks the control thread of the primary for a sign of life. Returns false once it has owed
    /// one for the patience.
    fn has_veto(&self) -> bool {
        let hub = &self.pool.hub;
        hub.cluster.witnesses.ask(Audience::Members);
        hub.cluster
            .witnesses
            .silence_of(self.primary.id, hub.clock.mono_ns())
            < self.pool.patience()
    }

    fn has_room(&self, upstream: &Upstream) -> bool {
        !upstream.is_full(self.pool.hub.config.load().backlog_bytes())
    }

    /// Asks the replicas whenever the primary is silent, until they answer, the table has it as
    /// absent or replaced, or the client has left.
    async fn ask_replicas_during_silence(&self, to_primary: &Upstream) -> CallOutcome {
        loop {
            // The control thread is asked early, so that its time to respond runs beside that of
            // the link. After a pause, the primary may answer on the shared upstream first, and
            // acknowledge writes there.
            if to_primary.is_silent_for(CHECK)
                && !self.has_veto()
                && to_primary.is_silent_for(self.pool.patience())
                && !self.pool.has_answered_lately(self.key)
                && let Some(reply) = self.ask_replicas().await
            {
                return CallOutcome::Reply(reply);
            }
            sleep(CHECK).await;
            let view = self.pool.hub.cluster.router.view();
            let owner = view.owner(self.slot).filter(|owner| owner.is_present());
            // The client has left if this task has the last reference to the call.
            if owner.map(Member::process) != Some(self.primary) || Rc::strong_count(&self.call) == 1
            {
                return CallOutcome::Unsent;
            }
        }
    }

    /// Returns the answer of the in-sync replicas, if it may go to the client.
    async fn ask_replicas(&self) -> Option<PartReply> {
        let hub = &self.pool.hub;
        let view = hub.cluster.router.view();
        // The agreed settings of a table are in effect before its view is.
        let acks = hub.config.load().cluster_write_acks;
        let needs_each = match acks {
            WriteAcks::None => return None,
            WriteAcks::Auto => false,
            WriteAcks::All => true,
        };
        let mut answer: Option<PartReply> = None;
        for replica in view.table.in_sync(self.slot.number()) {
            let reply = self.ask_replica(replica).await;
            if needs_each {
                // One replica may have a write that another one, which can take over, lacks (R20).
                let reply = reply.filter(|reply| {
                    answer
                        .as_ref()
                        .is_none_or(|first| first.bytes == reply.bytes)
                });
                answer = Some(reply?);
            } else if reply.is_some() {
                answer = reply;
                break;
            }
        }
        let answer = answer?;
        // The witnesses are asked after the answer. An earlier statement would not rule out that
        // the replica was removed before it answered (R19).
        let audience = if needs_each {
            Audience::Members
        } else {
            Audience::Voters
        };
        timeout(self.pool.patience(), self.confirm(&view.table, audience))
            .await
            .ok()??;
        increment(&hub.cluster.gateway.replica_reads);
        Some(answer)
    }

    /// Returns the reply of a replica; `None` if it has no complete copy, or is unreachable or
    /// silent.
    async fn ask_replica(&self, replica: &Member) -> Option<PartReply> {
        let upstream = self.pool.replica_upstream(UpstreamKey {
            address: replica.peer_address,
            ..self.key
        });
        let is_silent = || upstream.is_silent_for(self.pool.patience());
        if is_silent() || !self.has_room(&upstream) {
            return None;
        }
        let call = upstream.send(&self.notifier, &self.read.bytes, 1);
        let mut outcome = pin!(call.outcome());
        loop {
            match timeout(CHECK, &mut outcome).await {
                Ok(CallOutcome::Reply(reply)) => return Some(reply),
                Err(_) if !is_silent() => {}
                Ok(_) | Err(_) => return None,
            }
        }
    }

    /// Waits until the witnesses have confirmed the table. `None` if this node gets a later one.
    async fn confirm(&self, table: &SlotTable, audience: Audience) -> Option<()> {
        let cluster = &self.pool.hub.cluster;
        let question = cluster.witnesses.ask(audience);
        let is_confirmed = |statements: &Statements| {
            let statement_of = |id| statements.of(id, question);
            table.is_newest_by(statement_of)
                && (audience == Audience::Voters
                    || table.has_all_copies_in_sync_by(self.slot, statement_of))
        };
        let mut statements = cluster.witnesses.subscribe();
        while cluster.router.view().table.full_version() == table.full_version() {
            if let Ok(confirmed) = timeout(CHECK, statements.wait_for(is_confirmed)).await {
                return confirmed.ok().map(drop);
            }
            // A voter may have applied its last entry by now.
            cluster.witnesses.ask(audience);
        }
        None
    }
}

/// Whether the client has sent PING just before this read, and so must not get half a service.
///
/// WordPress does that for each page, and dies at the first timeout. With answers from replicas it
/// would commit an edit, die in a held write, and never send its invalidation. Without them it
/// stops before its commit, as it does with Redis.
fn follows_ping(session: &Session, part: &RequestPart) -> bool {
    let Origin::Gateway(GatewaySession {
        pinged_ms: Some(pinged_ms),
        ..
    }) = session.origin
    else {
        return false;
    };
    part.held_since_ms
        .or(part.tried_ms)
        .is_some_and(|began_ms| began_ms < pinged_ms + PING_LASTS_MS)
}
