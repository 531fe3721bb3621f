//! Failed parts of the pending requests: retries them in order, or fails them.

use std::collections::VecDeque;
use std::mem;

use super::Pipeline;
use crate::call::CallOutcome;
use crate::context::GatewayContext;
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::retry::{RetryPolicy, fail_overtaken_reads, fail_unanswered, skip_absent_nodes};
use larder_base::rng::Rng;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_command::core::link::Refusal;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_resp::reply::{Proto, Reply};

/// A blocking command that fails this long after it was sent has been blocked at its node.
const BLOCKED_MIN_MS: u64 = 500;

impl Pipeline {
    /// Replies to all pending requests, for a client that moves to another thread. Where the reply of another node
    /// is missing, the client gets an error.
    pub fn abandon(&mut self, hub: &Hub, rng: &mut Rng, out: &mut Reply) {
        self.later_waves.clear();
        for mut request in mem::take(&mut self.pending) {
            if !request.collect_replies() {
                fail_unanswered(hub, &mut request);
            }
            request.write_reply(rng, out);
        }
    }

    /// Handles failed parts in order: fails them or sends them again, at once after a redirect, otherwise after
    /// `GATEWAY_RETRY_MS`.
    pub(super) fn retry_or_fail(&mut self, context: &mut GatewayContext<'_>, proto: Proto, fired: bool) {
        context.worker.refresh_now();
        let now_ms = context.worker.state.now_ms;
        let view = context.worker.hub.cluster.router.view();
        let mut retry_later = false;
        let mut failed_slots = SlotSet::default();
        let mut pending = mem::take(&mut self.pending);
        // This comes first, because the loop below takes the outcomes that it needs.
        fail_overtaken_reads(context.worker, pending.iter_mut());
        for request in &mut pending {
            let policy = RetryPolicy {
                view: &view,
                proto,
                kind: request.kind,
                writes: request.writes,
                has_rounds: request.coverage.is_some(),
                is_leaving: self.notifier.is_leaving.get(),
            };
            for part in &mut request.parts {
                let mut waits_for_script = false;
                let outcome = match &part.state {
                    PartState::Done(_) => continue,
                    // The part waits for an earlier one of its slot. If that one has just failed for good, this one is
                    // judged now, too.
                    PartState::Deferred if !part.slot().is_some_and(|slot| failed_slots.contains(slot)) => {
                        continue;
                    }
                    PartState::Unsent | PartState::Deferred => CallOutcome::Unsent,
                    PartState::Sent(call) => call.take(),
                };
                part.state = match outcome {
                    CallOutcome::Pending => continue,
                    CallOutcome::Reply(reply) => PartState::Done(reply),
                    outcome => {
                        waits_for_script = matches!(outcome, CallOutcome::Refused(Refusal::SlotBusy));
                        if waits_for_script {
                            // A script holds the slot. The retry waits for it at the other node, which it must not do
                            // on a shared upstream.
                            request.kind = RequestKind::Script;
                        }
                        self.record_failure(request.kind, part, &outcome, now_ms);
                        let state = policy.decide(context.worker, part, outcome);
                        if matches!(state, PartState::Done(_))
                            && let Some(slot) = part.slot()
                        {
                            failed_slots.insert(slot);
                        }
                        state
                    }
                };
                retry_later |=
                    matches!(part.state, PartState::Unsent) && part.moved_to.is_none() && !waits_for_script;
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
        self.lease_expired |= !context.worker.may_send_replies();
    }

    /// Updates the state of watched keys and blocking commands after a failure.
    fn record_failure(
        &mut self,
        kind: RequestKind,
        part: &mut RequestPart,
        outcome: &CallOutcome,
        now_ms: u64,
    ) {
        match (kind, &mut self.watch, &self.remote_block) {
            (RequestKind::Watch, Some(watch), _) => {
                // The keys of earlier WATCH commands were watched on the failed upstream, so EXEC could miss their
                // changes.
                watch.upstream = None;
                watch.broken |= watch.has_earlier_keys;
            }
            (RequestKind::Blocking, _, Some(remote_block)) => {
                let has_waited = now_ms >= part.tried_ms + BLOCKED_MIN_MS;
                if has_waited && !matches!(outcome, CallOutcome::Unsent) {
                    // This failure is independent of the last one. But after its timeout a command must end, also if
                    // each attempt meets a silent node.
                    part.held_since_ms = remote_block.deadline_ms().map_or(0, |end_ms| end_ms.min(now_ms));
                    part.redirects = 0;
                }
            }
            _ => {}
        }
    }

    /// Sends parts again, those of each slot one after another.
    fn resend(
        &mut self,
        context: &mut GatewayContext<'_>,
        view: &RoutingView,
        proto: Proto,
        pending: &mut VecDeque<PendingRequest>,
    ) {
        let mut unfinished_slots = SlotSet::default();
        self.has_deferred = false;
        for request in pending {
            for part in &mut request.parts {
                let slot = part.slot();
                if matches!(part.state, PartState::Unsent | PartState::Deferred) {
                    // The earlier part may be refused again, or be on its way to another node. This one would then run
                    // before it.
                    if slot.is_some_and(|slot| unfinished_slots.contains(slot)) {
                        part.state = PartState::Deferred;
                        self.has_deferred = true;
                        continue;
                    }
                    part.state = PartState::Unsent;
                    increment(&context.worker.hub.cluster.gateway.retries);
                    if !self.begin_hedged_read(context, view, proto, request.kind, part)
                        && !self.send_part(context, view, proto, &mut request.kind, part)
                    {
                        self.schedule_retry();
                    }
                }
                if let Some(slot) = slot
                    && !matches!(part.state, PartState::Done(_))
                {
                    unfinished_slots.insert(slot);
                }
            }
        }
    }
}
