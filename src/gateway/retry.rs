//! Applies the table of [`failure`](super::failure) to the parts of requests, and checks a part
//! before it is sent again.

use std::collections::HashSet;

use crate::account::PartReply;
use crate::call::CallOutcome;
use crate::context::GatewayContext;
use crate::failure::{Action, Failure, RequestClass, action};
use crate::pending::{PartState, PendingRequest, RequestKind, RequestPart};
use crate::plan::MergeRule;
use larder_base::clock::RunTime;
use larder_base::limits::GATEWAY_REDIRECTS_MAX;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::Member;
use larder_command::acl;
use larder_command::acl::check::AclRequest;
use larder_command::cluster::gateway::Hold;
use larder_command::core::context::WorkerLocal;
use larder_command::core::keys::for_each_key;
use larder_command::core::link::Refusal;
use larder_command::core::spec::key_spec::ACCESS;
use larder_config::choices::WriteAcks;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_resp::error::Error;
use larder_resp::reply::Proto;

/// No reply to a request would be true, so its connection must close in place of one.
pub(crate) struct MustClose;

/// Facts about a request that the fate of its failed parts depends on.
pub(crate) struct RetryPolicy<'a> {
    pub view: &'a RoutingView,
    pub proto: Proto,
    pub kind: RequestKind,
    pub class: RequestClass,
}

impl RetryPolicy<'_> {
    /// Returns the next state of a part without an ordinary reply.
    pub(crate) fn decide(
        &self,
        worker: &WorkerLocal,
        part: &mut RequestPart,
        outcome: &CallOutcome,
    ) -> Result<PartState, MustClose> {
        let failure = match *outcome {
            // Nodes with different tables may name each other. After too many redirects the part is
            // held like any other.
            CallOutcome::Refused(Refusal::Moved(owner))
                if part.redirects < GATEWAY_REDIRECTS_MAX =>
            {
                Failure::Moved(owner)
            }
            CallOutcome::Refused(Refusal::SlotBusy) => Failure::Busy,
            CallOutcome::Lost => Failure::Lost,
            CallOutcome::MayStillRun => Failure::MayStillRun,
            _ => Failure::NotServed,
        };

        Ok(match action(failure, self.class) {
            Action::Close => return Err(MustClose),
            Action::AbortTransaction => {
                let null: &[u8] = if self.proto == Proto::Resp3 {
                    b"_\r\n"
                } else {
                    b"*-1\r\n"
                };
                PartState::Done(PartReply::short(null))
            }
            Action::AwaitScript => {
                // The owner has answered, so `gateway-hold-timeout` does not apply. If the script
                // takes too long, the owner itself ends the wait with an error.
                part.held_since = None;
                PartState::Unsent
            }
            Action::Redirect(owner) => {
                part.redirects += 1;
                // An owner that is no member here yet gets the part when this node has the next
                // table.
                part.moved_to = self
                    .view
                    .table
                    .member(owner)
                    .map(|member| member.peer_address);
                // The part may wait long behind earlier ones of its slot, and the slot may move
                // again in that time. That wait is no outage, so the next failure begins a new
                // hold.
                part.held_since = None;
                PartState::Unsent
            }
            // `begin_next_round` leaves its parts unsent. They arrive here without an attempt, so
            // they have not failed.
            Action::NextRound if part.tried_at.is_none() => PartState::Unsent,
            // `Coverage::end_round` takes this error for no answer, and asks for the slots again.
            Action::NextRound => PartState::failed(&Error::ClusterDown),
            Action::Hold => self.hold(worker, part, outcome)?,
        })
    }

    fn hold(
        &self,
        worker: &WorkerLocal,
        part: &mut RequestPart,
        outcome: &CallOutcome,
    ) -> Result<PartState, MustClose> {
        let now = worker.hub.run_time();
        let has_link_failed =
            matches!(part.state, PartState::Sent(_)) && !matches!(outcome, CallOutcome::Refused(_));
        part.has_met_outage |=
            has_link_failed || matches!(outcome, CallOutcome::Refused(Refusal::ClusterDown));
        part.may_have_written |= outcome.is_unknown() && self.class != RequestClass::Read;

        // An ordinary request is answered at once, so its time in a silent link belongs to the
        // outage.
        let waits_since = part
            .tried_at
            .filter(|_| self.kind.is_shared() && has_link_failed);
        let since = *part.held_since.get_or_insert(waits_since.unwrap_or(now));

        match check_hold(
            &worker.hub,
            Hold {
                target: part.target,
                since,
            },
            now,
        ) {
            Ok(()) => Ok(PartState::Unsent),
            Err(error) => refuse(part, &error),
        }
    }
}

/// Ends a part with an error, which tells the client that it has had no effect.
pub(crate) fn refuse(part: &RequestPart, error: &Error) -> Result<PartState, MustClose> {
    if part.may_have_written {
        Err(MustClose)
    } else {
        Ok(PartState::failed(error))
    }
}

/// The error for a part whose user has lost a permission during the wait. The other node cannot
/// check that, because a link has no user.
pub(crate) fn denial(context: &mut GatewayContext<'_>, part: &RequestPart) -> Option<Error> {
    if acl::check::is_unrestricted(&context.worker.state, context.session) {
        return None;
    }
    let WorkerLocal { hub, state, .. } = &*context.worker;
    part.find_in_commands(|command, args| {
        let request = AclRequest::top_level(command, args);
        acl::check::check(hub, state, context.session, request).err()
    })
}

/// As [`Hold::check`], and counts the error.
pub(crate) fn check_hold(hub: &Hub, hold: Hold, now: RunTime) -> Result<(), Error> {
    let checked = hold.check(hub, now);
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
        // The absent node may have failed with writes that its replicas lack, so WAIT counts no
        // replica for it.
        for part in request.parts.iter_mut().filter(|part| is_stuck(part)) {
            part.state = PartState::Done(PartReply::short(b":0\r\n".as_slice()));
        }
    } else if !request.parts.iter().all(is_absent) {
        // At least one part remains, so there is a reply to merge.
        request.parts.retain(|part| !is_absent(part));
        if matches!(request.merge, MergeRule::RandomKey | MergeRule::Keyspace) {
            // The other nodes take over the keys of an absent node, and may have answered before
            // they did. Their replies would then leave these keys out, so they are asked again.
            for part in &mut request.parts {
                part.state = PartState::Unsent;
                part.held_since = None;
            }
        }
    }
}

/// Returns the class of each pending request, in their order. Call it before their outcomes are
/// taken.
pub(crate) fn classify<'a>(
    pending: impl DoubleEndedIterator<Item = &'a PendingRequest>,
    acks: WriteAcks,
) -> Vec<RequestClass> {
    let mut later = LaterWrites::default();
    let mut classes = Vec::new();

    // The order is reversed, so that each request meets the writes that were sent after it.
    for request in pending.rev() {
        let mut class = class_of(request, acks);
        if request
            .lost_parts()
            .any(|part| later.conflict_with(part, request.writes))
        {
            class = RequestClass::Unrepeatable;
        }
        if request.writes {
            for part in request.lost_parts() {
                later.add(part, class);
            }
        }
        classes.push(class);
    }

    classes.reverse();
    classes
}

/// The class of a request by itself.
fn class_of(request: &PendingRequest, acks: WriteAcks) -> RequestClass {
    // A write is repeated only once, because it may itself be the reason why the other node closes
    // the link.
    let may_repeat = |part: &RequestPart| {
        !part.may_have_written
            && part.with_command(|command, args| (command.spec.is_idempotent)(args)) == Some(true)
    };
    match request.kind {
        RequestKind::ExecAfterWatch => RequestClass::Watched {
            writes: request.writes,
        },
        _ if request.coverage.is_some() => RequestClass::AllSlots,
        _ if !request.writes => RequestClass::Read,
        // With this setting, each key is linearizable. A write that runs twice would break that,
        // because another client may write between the two runs.
        _ if acks == WriteAcks::All => RequestClass::Unrepeatable,
        RequestKind::Blocking => RequestClass::BlockedWrite,
        _ if request.lost_parts().all(may_repeat) => RequestClass::IdempotentWrite,
        _ => RequestClass::Unrepeatable,
    }
}

/// The writes that a connection has sent after some request, and that may have run.
#[derive(Default)]
struct LaterWrites {
    /// The keys of those that will be repeated.
    repeated_keys: HashSet<Vec<u8>>,
    /// The slots of the others.
    slots: SlotSet,
}

impl LaterWrites {
    fn add(&mut self, part: &RequestPart, class: RequestClass) {
        if class == RequestClass::IdempotentWrite {
            part.with_command(|command, args| {
                for_each_key(command.spec, args, |at, _| {
                    self.repeated_keys.insert(args[at].to_vec());
                })
            });
        } else if let Some(slot) = part.slot() {
            self.slots.insert(slot);
        }
    }

    /// Whether a second run of this earlier part could return their data, or undo one of them for
    /// good.
    fn conflict_with(&self, part: &RequestPart, writes: bool) -> bool {
        if part.slot().is_some_and(|slot| self.slots.contains(slot)) {
            return true;
        }
        if self.repeated_keys.is_empty() {
            return false;
        }
        let reads_their_keys = part.with_command(|command, args| {
            let mut is_read = false;
            let visited = for_each_key(command.spec, args, |at, flags| {
                is_read |=
                    (!writes || flags & ACCESS != 0) && self.repeated_keys.contains(&args[at]);
            });
            // DBSIZE, a transaction or SORT with a pattern may read any key.
            is_read
                || visited.is_err()
                || !command.spec.has_keys()
                || command.spec.hidden_keys.is_some()
        });
        reads_their_keys.unwrap_or(true)
    }
}
