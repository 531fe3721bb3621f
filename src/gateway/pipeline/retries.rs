//! Failed parts of the pending requests: retries them in order, fails them, or closes the
//! connection.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::Pipeline;
use super::wait::record_part;
use crate::call::CallOutcome;
use crate::context::GatewayContext;
use crate::failure::RequestClass;
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::plan::MergeRule;
use crate::retry::{MustClose, RetryPolicy, classify, denial, refuse, skip_absent_nodes};
use larder_base::rng::Rng;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_command::core::context::WorkerLocal;
use larder_command::core::link::Refusal;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_resp::reply::{Proto, Reply};

/// A blocking command that fails this long after it was sent has been blocked at its node.
const BLOCKED_MIN: Duration = Duration::from_millis(500);

/// What the earlier parts mean for the next one, in one pass over the pending requests.
#[derive(Default)]
struct EarlierParts {
    /// The slots that have a part without a reply.
    unfinished: SlotSet,
    /// Those of them with a part that no other may follow yet.
    blocked: SlotSet,
}

impl Pipeline {
    /// Whether the connection must execute nothing more, and close when it has sent the replies
    /// that it has.
    pub fn must_close(&self) -> bool {
        self.is_closing && self.pending.is_empty()
    }

    /// Whether a request may be sent again soon.
    #[inline]
    pub fn has_retries(&self) -> bool {
        self.timer.is_some() || self.notifier.has_failures.get()
    }

    /// Writes the replies that have arrived, for a client that moves to another thread. If one is
    /// missing, the connection [must close](Self::must_close).
    pub fn abandon(&mut self, hub: &Hub, rng: &mut Rng, out: &mut Reply) {
        let mut pending = mem::take(&mut self.pending);
        if let Some(at) = pending
            .iter_mut()
            .position(|request| !request.collect_replies() || request.has_misleading_error())
        {
            self.close_at(hub, &mut pending, at);
        }
        for request in pending {
            request.write_reply(rng, out);
        }
    }

    /// Drops all pending requests, and lets the connection close in place of their replies.
    #[cold]
    pub(super) fn close_at_first(&mut self, hub: &Hub) {
        let mut pending = mem::take(&mut self.pending);
        self.close_at(hub, &mut pending, 0);
    }

    /// Drops a request and all later ones. The connection closes after the replies to the earlier
    /// ones.
    fn close_at(&mut self, hub: &Hub, pending: &mut VecDeque<PendingRequest>, at: usize) {
        increment(&hub.cluster.gateway.errors);
        // A dropped write may have run, and the repetition of an earlier write could undo it. So
        // the connection closes before the first write that is still being repeated.
        let is_repeated = |part: &RequestPart| part.may_have_written && part.reply().is_none();
        let repeated = pending
            .iter()
            .take(at)
            .position(|request| request.parts.iter().any(is_repeated));
        pending.truncate(repeated.unwrap_or(at));
        self.is_closing = true;
    }

    /// Handles failed parts in order: fails them or sends them again, at once after a redirect,
    /// otherwise after `GATEWAY_RETRY`.
    pub(super) fn retry_or_fail(
        &mut self,
        context: &mut GatewayContext<'_>,
        proto: Proto,
        fired: bool,
    ) {
        context.worker.refresh_now();
        let view = context.worker.hub.cluster.router.view();
        let mut retry_later = false;
        let mut failed_slots = SlotSet::default();
        let mut pending = mem::take(&mut self.pending);

        // `classify` reads the outcomes of all calls, and the loop below takes them out. So it
        // comes first.
        let classes = classify(
            pending.iter(),
            context.worker.state.config().cluster_write_acks,
        );
        'requests: for (at, class) in classes.into_iter().enumerate() {
            let request = &mut pending[at];
            // On a closing connection, the requests behind this one were dropped. They may have
            // run, but `classify` no longer sees them, so it cannot rule out a conflict.
            let class = if self.is_closing && request.coverage.is_none() {
                RequestClass::Unrepeatable
            } else {
                class
            };
            let policy = RetryPolicy {
                view: &view,
                proto,
                kind: request.kind,
                class,
            };

            for part in &mut request.parts {
                let mut waits_for_script = false;
                let outcome = match &part.state {
                    PartState::Done(_) => continue,
                    // The part waits for an earlier one of its slot. If that one has just failed
                    // for good, the same cause may end this one, so it is judged in this pass, too.
                    PartState::Deferred
                        if !part.slot().is_some_and(|slot| failed_slots.contains(slot)) =>
                    {
                        continue;
                    }
                    PartState::Unsent | PartState::Deferred => CallOutcome::Unsent,
                    PartState::Sent(call) => call.take(),
                };

                part.state = match outcome {
                    CallOutcome::Pending => continue,
                    CallOutcome::Reply(reply) => PartState::Done(reply),
                    outcome => {
                        waits_for_script =
                            matches!(outcome, CallOutcome::Refused(Refusal::SlotBusy));
                        if waits_for_script {
                            // A script holds the slot. The retry waits for it at the other node,
                            // which it must not do on a shared upstream.
                            request.kind = RequestKind::Script;
                        }

                        self.record_failure(request.kind, part, &outcome, context.worker);
                        let Ok(state) = policy.decide(context.worker, part, &outcome) else {
                            self.close_at(&context.worker.hub, &mut pending, at);
                            break 'requests;
                        };
                        if matches!(state, PartState::Done(_))
                            && let Some(slot) = part.slot()
                        {
                            failed_slots.insert(slot);
                        }
                        state
                    }
                };

                retry_later |= matches!(part.state, PartState::Unsent)
                    && part.moved_to.is_none()
                    && !waits_for_script;
            }

            // A client that leaves during an outage has probably timed out, and a late write could
            // undo a newer one of its next connection. Without an outage, it may have closed its
            // side only because it has nothing more to send, so `is_held` is false then.
            if self.notifier.is_leaving.get() && request.is_held() {
                self.close_at(&context.worker.hub, &mut pending, at);
                break;
            }
            skip_absent_nodes(&view, request);
        }

        // A new request could overtake one that is sent again.
        self.barrier = true;
        if retry_later && !fired {
            self.schedule_retry();
        } else {
            self.resend(context, &view, proto, &mut pending);
        }

        self.pending = pending;
        context.worker.hold_replies_without_lease(context.session);
    }

    /// Updates the state of watched keys and blocking commands after a failure.
    fn record_failure(
        &mut self,
        kind: RequestKind,
        part: &mut RequestPart,
        outcome: &CallOutcome,
        worker: &WorkerLocal,
    ) {
        match (kind, &mut self.watch, &self.remote_block) {
            (RequestKind::Watch, Some(watch), _) => {
                // The keys of earlier WATCH commands were watched on the failed upstream, so EXEC
                // could miss their changes.
                watch.upstream = None;
                watch.broken |= watch.has_earlier_keys;
            }
            (RequestKind::Blocking, _, Some(remote_block)) => {
                let now = worker.hub.run_time();
                let has_waited = part
                    .tried_at
                    .is_some_and(|tried_at| now >= tried_at + BLOCKED_MIN);
                if has_waited && !matches!(outcome, CallOutcome::Unsent) {
                    // The command has been blocked at its node, so this failure is independent of
                    // the last one, and gets a new hold. But the command must end after its
                    // timeout, also if each attempt meets a silent node. So once that timeout has
                    // passed, the hold counts from it.
                    let overdue = remote_block
                        .deadline()
                        .map(|end| worker.state.unix_time().since(end));
                    part.held_since = overdue.map(|overdue| now - overdue);
                    part.redirects = 0;
                }
            }
            _ => {}
        }
    }

    /// Sends parts again. The first one of a slot goes alone, and the others follow together when
    /// it is done.
    fn resend(
        &mut self,
        context: &mut GatewayContext<'_>,
        view: &RoutingView,
        proto: Proto,
        pending: &mut VecDeque<PendingRequest>,
    ) {
        let mut earlier = EarlierParts::default();
        self.has_deferred = false;
        for at in 0..pending.len() {
            if self
                .resend_parts(context, view, proto, &mut pending[at], &mut earlier)
                .is_err()
            {
                return self.close_at(&context.worker.hub, pending, at);
            }
        }
    }

    /// Sends the unsent parts of a request, as far as the `earlier` ones allow, and adds them to
    /// those.
    fn resend_parts(
        &mut self,
        context: &mut GatewayContext<'_>,
        view: &RoutingView,
        proto: Proto,
        request: &mut PendingRequest,
        earlier: &mut EarlierParts,
    ) -> Result<(), MustClose> {
        for part in &mut request.parts {
            let slot = part.slot();
            // Deferred parts of a slot that have no redirect and a shared kind all take the same
            // upstream in this pass. That keeps their order, so they need not wait for each other's
            // replies.
            let goes_with_others = matches!(part.state, PartState::Deferred)
                && part.moved_to.is_none()
                && request.kind.is_shared();
            let awaited = if goes_with_others {
                &earlier.blocked
            } else {
                &earlier.unfinished
            };

            if matches!(part.state, PartState::Unsent | PartState::Deferred) {
                // The earlier part may be refused again, or be on its way to another node. This one
                // would then run before it.
                if let Some(slot) = slot
                    && awaited.contains(slot)
                {
                    earlier.blocked.insert(slot);
                    part.state = PartState::Deferred;
                    self.has_deferred = true;
                    continue;
                }

                // For RANDOMKEY, the gateway adds a DBSIZE, for which the user needs no permission.
                let is_own = request.merge == MergeRule::RandomKey && part.requests > 1;
                if !is_own && let Some(error) = denial(context, part) {
                    part.state = refuse(part, &error)?;
                    continue;
                }

                part.state = PartState::Unsent;
                increment(&context.worker.hub.cluster.gateway.retries);
                if !self.send_part(
                    context,
                    view,
                    proto,
                    &mut request.kind,
                    request.writes,
                    part,
                ) {
                    self.schedule_retry();
                } else if request.writes {
                    record_part(context.session, part, view.table.version);
                }
            }

            if let Some(slot) = slot
                && !matches!(part.state, PartState::Done(_))
            {
                earlier.unfinished.insert(slot);
                let is_on_its_way =
                    matches!(&part.state, PartState::Sent(call) if call.is_pending());
                if !goes_with_others || !is_on_its_way {
                    earlier.blocked.insert(slot);
                }
            }
        }
        Ok(())
    }
}
