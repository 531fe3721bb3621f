//! Retry policy: decides whether a failed part is held and sent again, or which error it gets.

use crate::account::PartReply;
use crate::call::CallOutcome;
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use larder_base::limits::GATEWAY_REDIRECTS_MAX;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::Member;
use larder_command::cluster::gateway::{Hold, MergeRule};
use larder_command::core::context::WorkerLocal;
use larder_command::core::link::Refusal;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_resp::error::Error;
use larder_resp::reply::Proto;

/// Longest hold for a client that leaves. It has probably timed out, and a late write could undo a newer one of its next
/// connection. But a client that only has nothing more to send must get through a migration.
pub(crate) const LEAVING_HOLD_MS: u64 = 500;

/// Reply to a write with an unknown result.
pub(crate) const REPLY_LOST: &[u8] =
    b"-ERR The gateway lost the connection to the node that serves this slot. \
    The command may or may not have been executed\r\n";

/// Facts about the request that the decision depends on.
pub(crate) struct RetryPolicy<'a> {
    pub view: &'a RoutingView,
    pub proto: Proto,
    pub kind: RequestKind,
    /// Whether it may change data.
    pub writes: bool,
    /// Whether it covers slots in rounds.
    pub has_rounds: bool,
    /// Whether its client has closed its side, or the server shuts down.
    pub is_leaving: bool,
}

impl RetryPolicy<'_> {
    /// Decides about a part without an ordinary reply.
    pub(crate) fn decide(
        &self,
        worker: &WorkerLocal,
        part: &mut RequestPart,
        outcome: CallOutcome,
    ) -> PartState {
        debug_assert!(
            !matches!(outcome, CallOutcome::Pending | CallOutcome::Reply(_)),
            "only a part that has failed is retried"
        );
        let now_ms = worker.state.now_ms;
        match (self.kind, &outcome) {
            // The write may have run, and must not run twice. Only a flush or purge, which has rounds, is repeated:
            // that causes no more than misses.
            (_, CallOutcome::Lost) if self.writes && !self.has_rounds => {
                increment(&worker.hub.cluster.gateway.errors);
                return PartState::Done(PartReply::short(REPLY_LOST));
            }
            // On another upstream the transaction would run without its watch. So it fails as after a conflict.
            (RequestKind::ExecAfterWatch, _) => {
                let null: &[u8] = if self.proto == Proto::Resp3 { b"_\r\n" } else { b"*-1\r\n" };
                return PartState::Done(PartReply::short(null));
            }
            _ => {}
        }
        if matches!(outcome, CallOutcome::Refused(Refusal::SlotBusy)) {
            // A script holds the slot, which is no outage. The other node ends the wait with an error if it takes too
            // long.
            part.held_since_ms = 0;
            return PartState::Unsent;
        }
        // Nodes with different tables may name each other. After too many redirects the part is held like any other.
        if let CallOutcome::Refused(Refusal::Moved(owner)) = outcome
            && part.redirects < GATEWAY_REDIRECTS_MAX
        {
            part.redirects += 1;
            // An owner that is no member here yet gets the part when this node has the next table.
            part.moved_to = self.view.table.member(owner).map(|member| member.peer_address);
            // The part may wait long behind earlier ones of its slot, and the slot may move again in that time.
            part.held_since_ms = 0;
            return PartState::Unsent;
        }
        if self.has_rounds {
            // The next round asks the owner that the slots have by then.
            return if part.tried_ms == 0 {
                PartState::Unsent
            } else {
                PartState::failed(&Error::ClusterDown)
            };
        }
        if part.held_since_ms == 0 {
            // An ordinary request is answered at once, so its time in a silent link belongs to the outage.
            let has_waited = self.kind == RequestKind::Ordinary && matches!(part.state, PartState::Sent(_));
            let is_refused = matches!(outcome, CallOutcome::Refused(_));
            part.held_since_ms = if has_waited && !is_refused { part.tried_ms } else { now_ms };
        }
        if self.is_leaving && now_ms >= part.held_since_ms + LEAVING_HOLD_MS {
            return PartState::failed(&Error::SlotNotServed);
        }
        match check_hold(&worker.hub, Hold { target: part.target, since_ms: part.held_since_ms }, now_ms) {
            Ok(()) => PartState::Unsent,
            Err(error) => PartState::failed(&error),
        }
    }
}

/// As [`Hold::check`], and counts the error.
pub(crate) fn check_hold(hub: &Hub, hold: Hold, now_ms: u64) -> Result<(), Error> {
    let checked = hold.check(hub, now_ms);
    if checked.is_err() {
        increment(&hub.cluster.gateway.errors);
    }
    checked
}

/// Continues a request to all nodes without those that have failed or left while it was held.
pub(crate) fn skip_absent_nodes(view: &RoutingView, request: &mut PendingRequest) {
    let is_absent = |part: &RequestPart| {
        part.slot().is_none() && !part.target.member(view).is_some_and(Member::is_present)
    };
    let is_stuck = |part: &RequestPart| is_absent(part) && matches!(part.state, PartState::Unsent);
    if request.coverage.is_some() || !request.parts.iter().any(is_stuck) {
        return;
    }
    if request.merge == MergeRule::FewestReplicas {
        // The failover may have lost writes.
        for part in request.parts.iter_mut().filter(|part| is_stuck(part)) {
            part.state = PartState::Done(PartReply::short(b":0\r\n".as_slice()));
        }
    } else if !request.parts.iter().all(is_absent) {
        // At least one part remains, so there is a reply to merge.
        request.parts.retain(|part| !is_absent(part));
        if matches!(request.merge, MergeRule::RandomKey | MergeRule::Keyspace) {
            // The other nodes have taken its keys over since they have answered.
            for part in &mut request.parts {
                part.state = PartState::Unsent;
                part.held_since_ms = 0;
            }
        }
    }
}

/// Fails the parts of a request that this thread will not receive a reply for.
pub(crate) fn fail_unanswered(hub: &Hub, request: &mut PendingRequest) {
    for part in request.parts.iter_mut().filter(|part| part.reply().is_none()) {
        increment(&hub.cluster.gateway.errors);
        part.state = PartState::Done(PartReply::short(REPLY_LOST));
    }
}

/// Fails reads whose upstream was lost if a later write on the same slot may have been executed. A retry would
/// return data from after that write. The read gets the same error as the write.
pub(crate) fn fail_overtaken_reads<'a>(
    worker: &WorkerLocal,
    pending: impl DoubleEndedIterator<Item = &'a mut PendingRequest>,
) {
    let mut lost = SlotSet::default();
    // The order is reversed, so that each read meets the writes that were sent after it.
    for request in pending.rev() {
        for part in &mut request.parts {
            let Some(slot) = part.slot() else { continue };
            let PartState::Sent(call) = &part.state else { continue };
            if !call.is_lost() {
                continue;
            }
            if request.writes {
                lost.insert(slot);
            } else if lost.contains(slot) {
                increment(&worker.hub.cluster.gateway.errors);
                part.state = PartState::Done(PartReply::short(REPLY_LOST));
            }
        }
    }
}
