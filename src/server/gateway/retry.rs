//! Retry policy: decides whether a failed part is sent again, or which error it gets.

use crate::base::limits::{GATEWAY_REDIRECTS_MAX, GATEWAY_RETRY_MAX_MS};
use crate::cluster::routing::RoutingView;
use crate::cluster::slot_set::SlotSet;
use crate::command::core::context::WorkerLocal;
use crate::command::core::link::Refusal;
use crate::hub::Hub;
use crate::hub::cluster::counters::increment;
use crate::resp::reply::Proto;
use crate::server::gateway::account::PartReply;
use crate::server::gateway::call::CallOutcome;
use crate::server::gateway::pending::{PartState, PendingRequest, RequestKind, RequestPart};

const OK: &[u8] = b"+OK\r\n";
const UNREACHABLE: &[u8] = b"-CLUSTERDOWN The gateway cannot reach the node that serves this slot\r\n";
/// Reply to a write with an unknown result.
pub const REPLY_LOST: &[u8] = b"-ERR The gateway lost the connection to the node that serves this slot. \
    The command may or may not have been executed\r\n";

/// Facts about the request that the decision depends on.
pub struct RetryPolicy<'a> {
    pub view: &'a RoutingView,
    pub proto: Proto,
    pub kind: RequestKind,
    /// Whether it may change data.
    pub writes: bool,
}

impl RetryPolicy<'_> {
    /// Decides about a part without an ordinary reply.
    pub fn decide(&self, worker: &WorkerLocal, part: &mut RequestPart, outcome: CallOutcome) -> PartState {
        let now_ms = worker.state.now_ms;
        match (self.kind, &outcome) {
            // The keys are not watched now, so the next EXEC does nothing.
            (RequestKind::Watch, _) => return PartState::Done(PartReply::short(OK)),
            (_, CallOutcome::Lost) if self.writes => {
                increment(&worker.hub.cluster.gateway.errors);
                return PartState::Done(PartReply::short(REPLY_LOST));
            }
            (RequestKind::ExecAfterWatch, _) => {
                let null: &[u8] = if self.proto == Proto::Resp3 { b"_\r\n" } else { b"*-1\r\n" };
                return PartState::Done(PartReply::short(null));
            }
            (RequestKind::Plain | RequestKind::Script | RequestKind::Blocking, _) => {}
        }
        if matches!(outcome, CallOutcome::Refused(Refusal::SlotBusy)) {
            // The other node replies with an error when that takes too long.
            part.retry_deadline_ms = 0;
            return PartState::Unsent;
        }
        if let CallOutcome::Refused(Refusal::Moved(owner)) = outcome
            && part.redirects < GATEWAY_REDIRECTS_MAX
        {
            part.redirects += 1;
            // An owner that is no member here yet gets the part when this node has the next table.
            part.moved_to = self.view.table.member(owner).map(|member| member.peer_address);
            // The part may wait long behind earlier ones of its slot, and the slot may move again in that time.
            part.retry_deadline_ms = 0;
            return PartState::Unsent;
        }
        if part.retry_deadline_ms == 0 {
            part.retry_deadline_ms = now_ms + GATEWAY_RETRY_MAX_MS;
        }
        if now_ms >= part.retry_deadline_ms {
            increment(&worker.hub.cluster.gateway.errors);
            let reply = match outcome {
                CallOutcome::Refused(refusal) if !matches!(refusal, Refusal::Moved(_)) => {
                    refusal.client_reply()
                }
                _ => UNREACHABLE.to_vec(),
            };
            return PartState::Done(PartReply::short(reply));
        }
        PartState::Unsent
    }
}

/// Fails the parts of a request that this thread will not receive a reply for.
pub fn fail_unanswered(hub: &Hub, request: &mut PendingRequest) {
    for part in request.parts.iter_mut().filter(|part| part.reply().is_none()) {
        increment(&hub.cluster.gateway.errors);
        part.state = PartState::Done(PartReply::short(REPLY_LOST));
    }
}

/// Fails reads whose upstream was lost if a later write on the same slot may have been executed. A retry would
/// return data from after that write. The read gets the same error as the write.
pub fn fail_overtaken_reads<'a>(
    worker: &WorkerLocal,
    pending: impl DoubleEndedIterator<Item = &'a mut PendingRequest>,
) {
    let mut lost = SlotSet::default();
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
