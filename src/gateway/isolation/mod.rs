//! Runs a request over several slots so that no other client sees or changes them in between.
//!
//! A task [reserves](reservation) all slots at their owners, and then sends the parts. There is no
//! commit protocol: if a node fails after the first write, the rest may not run, and the client's
//! connection closes. Before that, a failure changes nothing. The task then ends, and the pipeline
//! holds the request like any other.
//!
//! - `reservation`: takes the slots, and sends parts to them.
//! - `transfer`: RENAME, COPY and MOVE.

mod reservation;
mod transfer;

use std::cell::Cell;
use std::rc::Rc;

use tokio::task::spawn_local;

use self::reservation::ReservedSlots;
use crate::account::PartReply;
use crate::call::{CallOutcome, ReplyNotifier, UpstreamCall};
use crate::pending::RequestPart;
use crate::plan::{IsolatedSteps, MergeRule, has_part_run};
use crate::pool::UpstreamPool;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::gateway_link::reservation::{Effect, ReservationStage};
use larder_hub::cluster::fencing::Fence;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};

/// A request that the pipeline shares with the task of its present attempt.
pub(crate) struct IsolatedRequest {
    /// All that it uses, in ascending order.
    pub slots: Vec<Slot>,
    pub effect: Effect,
    pub parts: Vec<RequestPart>,
    pub steps: IsolatedSteps,
    pub merge_rule: MergeRule,
    pub proto: Proto,
    /// The reason why the last attempt has failed.
    pub awaited: Cell<PartTarget>,
}

/// What the pipeline knows when an attempt begins.
pub(crate) struct AttemptOptions {
    /// The parts may take long or have to wait, so they need upstreams of their own.
    pub is_slow: bool,
    /// The request has waited for a node, so it is dropped if its client leaves.
    pub has_met_outage: bool,
    /// See `Config::backpressure_bytes`.
    pub backpressure_bytes: usize,
}

/// One attempt to run a request.
struct IsolatedAttempt {
    request: Rc<IsolatedRequest>,
    options: AttemptOptions,
    pool: Rc<UpstreamPool>,
    /// Wakes the task.
    notifier: Rc<ReplyNotifier>,
    /// Wakes the connection.
    client: Rc<ReplyNotifier>,
    result: Rc<UpstreamCall>,
    fence: Fence,
}

/// Starts an attempt, whose outcome completes the returned call. `Lost` means that a part of the
/// request may have run.
pub(crate) fn start(
    pool: &Rc<UpstreamPool>,
    client: &Rc<ReplyNotifier>,
    request: Rc<IsolatedRequest>,
    options: AttemptOptions,
) -> Rc<UpstreamCall> {
    let call = UpstreamCall::new(client);
    let pool = Rc::clone(pool);
    let client = Rc::clone(client);
    let result = Rc::clone(&call);
    let fence = pool.hub.cluster.fences.own();

    spawn_local(async move {
        let notifier = ReplyNotifier::for_task(Rc::clone(&client.account)).await;
        notifier.copies_replies.set(true);
        notifier.has_writes.set(request.effect != Effect::Reads);
        let attempt = IsolatedAttempt {
            request,
            options,
            pool,
            notifier,
            client,
            result,
            fence,
        };

        let reply = match &attempt.request.steps {
            IsolatedSteps::Waves(lengths) => attempt.run_waves(lengths).await,
            IsolatedSteps::Transfer(command) => transfer::run(&attempt, command).await,
        };
        let outcome = reply.map_or_else(|failure| failure, CallOutcome::Reply);
        attempt.result.complete(outcome);
    });
    call
}

impl IsolatedAttempt {
    /// Sends the parts in waves of these lengths, and merges their replies.
    async fn run_waves(&self, lengths: &[usize]) -> Result<PartReply, CallOutcome> {
        let mut reserved = match ReservedSlots::take(self).await {
            Err(CallOutcome::Reply(error)) => return Ok(self.rejection(error)),
            other => other?,
        };

        let mut replies: Vec<PartReply> = Vec::new();
        for length in lengths {
            // A later wave may announce the writes of an earlier one, as a push announces a job. So
            // it is skipped if a part has not run.
            if !replies.iter().all(|reply| has_part_run(reply)) {
                break;
            }
            let (wave, later) = self.request.parts[replies.len()..].split_at(*length);
            let stage = if later.is_empty() {
                ReservationStage::LastWave
            } else {
                ReservationStage::Wave
            };
            replies.extend(reserved.run(stage, wave).await?);
        }
        drop(reserved);
        Ok(self.merge(replies))
    }

    /// The reply to a request that a node has rejected with this error before any part has run.
    fn rejection(&self, error: PartReply) -> PartReply {
        if !matches!(self.request.merge_rule, MergeRule::Transaction(_)) {
            return error;
        }
        let text = String::from_utf8_lossy(error[1..].trim_ascii_end());
        let aborted = Error::exec_aborted_by(&Error::Custom(text.into_owned()));
        PartReply::short(format!("-{aborted}\r\n"))
    }

    fn merge(&self, mut replies: Vec<PartReply>) -> PartReply {
        for reply in &mut replies {
            reply.make_final();
        }

        let mut merged = Reply::new(self.request.proto);
        let parts: Vec<&[u8]> = replies.iter().map(|reply| &**reply).collect();
        // No rule for the replies of slots picks at random.
        let rng = &mut Rng::seeded(0);
        self.request.merge_rule.write(&parts, rng, &mut merged);
        drop(replies);

        let mut bytes = Vec::new();
        merged.take_into(&mut bytes);
        PartReply::new(&self.notifier.account, bytes)
    }

    /// Whether the first write may still begin. Much later, it could overwrite what its client has
    /// written over a new connection.
    fn may_write(&self) -> bool {
        let hub = &self.pool.hub;
        // The pipeline has the other reference to the call, until it drops the request.
        let is_dropped = Rc::strong_count(&self.result) == 1
            || self.options.has_met_outage && self.client.is_leaving.get();
        let has_lease = hub.cluster.router.is_leased(hub.clock.boot_time());
        !is_dropped && !self.fence.is_closed() && hub.may_forward_writes(has_lease)
    }
}
