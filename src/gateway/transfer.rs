//! Runs RENAME, RENAMENX, COPY and MOVE between two slots.
//!
//! A task of its own executes the steps of [`KeyTransfer`], also if the client disconnects.
//! Attempts end [`CHANGES_MAX`] after the first change of the source, or with the hold of a
//! slot. After a lost connection the result of a write is unknown, so the client's connection
//! closes.
//!
//! The value counts for the client as long as the task holds it. Large values wait for their turn,
//! so that many clients do not exceed `maxmemory-clients` together.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::account::{Charge, PartReply};
use crate::call::{CallOutcome, ReplyNotifier, UpstreamCall};
use crate::limits::{GATEWAY_READ_BYTES, GATEWAY_RETRY, GATEWAY_TRANSFER_BYTES};
use crate::link::encode_message;
use crate::plan::{KeyTransfer, SourceValue, TIME_REQUEST, read_integer, read_time_ms};
use crate::pool::{UpstreamPool, Watcher};
use crate::upstream::{Upstream, UpstreamKey};
use larder_base::slot::Slot;
use larder_command::cluster::gateway::{Hold, PartTarget};
use larder_command::core::gateway_link::{ClockReadings, LinkMessage, REPLY_TOO_LARGE, Refusal};
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::fencing::Fence;
use larder_resp::reply::Proto;

/// Time for which the copy is repeated while other clients change the source.
const CHANGES_MAX: Duration = Duration::from_millis(500);

const NOT_COMPLETED: &[u8] = b"-TRYAGAIN The gateway could not complete the command, because a node is \
    unreachable or the source key changes too often. The source key still exists, and the destination may be a copy \
    of it\r\n";
const TOO_LARGE: &[u8] =
    b"-ERR The value exceeds proto-max-bulk-len, so it cannot be copied to another slot\r\n";
const NO_ROOM: &[u8] =
    b"-ERR The value does not fit into maxmemory-clients, so it cannot be copied to another slot\r\n";

/// Reason why a step has no result.
pub(crate) enum StepError {
    /// The step was not executed, because its slot is migrating, busy or not placed yet.
    Retry,
    /// The step has changed nothing, for lack of a node or a lease.
    Outage,
    /// The source has changed since it was read.
    Changed,
    /// The connection broke, so the step may have been executed.
    Lost,
    /// Final reply to the client.
    Failed(Vec<u8>),
}

/// Starts the command. The reply completes the returned call.
pub(crate) fn start(
    pool: &Rc<UpstreamPool>,
    client: &Rc<ReplyNotifier>,
    transfer: KeyTransfer,
) -> Rc<UpstreamCall> {
    let pool = Rc::clone(pool);
    let call = UpstreamCall::new(client);
    let result = Rc::clone(&call);
    let client = Rc::clone(client);
    let fence = pool.hub.cluster.fences.own();

    spawn_local(async move {
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let notifier = ReplyNotifier::new(waker, Rc::clone(&client.account));
        notifier.copies_replies.set(true);
        let slot = transfer.source_slot;
        let mut run = TransferRun {
            pool: &pool,
            notifier,
            transfer,
            fence,
            slot,
            source: None,
            turn: None,
            has_written: false,
        };

        let has_left = || client.is_leaving.get() || Rc::strong_count(&result) == 1;
        let reply = run.finish(has_left).await;
        result.complete(reply.map_or(CallOutcome::Lost, |reply| {
            CallOutcome::Reply(PartReply::short(reply))
        }));
    });
    call
}

struct TransferRun<'a> {
    pool: &'a Rc<UpstreamPool>,
    notifier: Rc<ReplyNotifier>,
    transfer: KeyTransfer,
    fence: Fence,
    /// The slot of the last step.
    slot: Slot,
    /// Connection that watches the source.
    source: Option<Watcher>,
    /// The worker's permission to hold a large value.
    turn: Option<SemaphorePermit<'a>>,
    /// An attempt has written the destination.
    has_written: bool,
}

impl TransferRun<'_> {
    /// Repeats the steps until they succeed or fail for good. Returns the reply, or `None` if the
    /// connection must close. `has_left` asks about the client.
    async fn finish(&mut self, has_left: impl Fn() -> bool) -> Option<Vec<u8>> {
        let hub = &self.pool.hub;
        let mut held_since = None;
        let mut has_met_outage = false;
        let mut first_change = None;
        loop {
            let attempt = self.attempt().await;
            let now = hub.run_time();
            match attempt {
                Ok(reply) | Err(StepError::Failed(reply)) => return Some(reply),
                Err(StepError::Lost) => return None,
                Err(error @ (StepError::Retry | StepError::Outage)) => {
                    has_met_outage |= matches!(error, StepError::Outage);
                    let since = *held_since.get_or_insert(now);
                    let hold = Hold {
                        target: PartTarget::Slot(self.slot),
                        since,
                    };
                    match hold.check_and_count(hub, now) {
                        Ok(()) => sleep(GATEWAY_RETRY).await,
                        // The usual error would tell the client that the command has had no effect.
                        Err(_) if self.has_written => return Some(NOT_COMPLETED.to_vec()),
                        Err(error) => return Some(format!("-{error}\r\n").into_bytes()),
                    }
                }
                // There is no pause, because the next attempt must fit between two writes of the
                // source.
                Err(StepError::Changed) => {
                    if now >= *first_change.get_or_insert(now) + CHANGES_MAX {
                        increment(&hub.cluster.gateway.errors);
                        return Some(NOT_COMPLETED.to_vec());
                    }
                }
            }

            // Much later, the command could overwrite what its client has written over a new
            // connection. But once the destination is written, the command goes on, so that the key
            // does not stay in both places.
            if has_met_outage && has_left() && !self.has_written {
                return None;
            }
            increment(&hub.cluster.gateway.retries);
        }
    }

    async fn attempt(&mut self) -> Result<Vec<u8>, StepError> {
        self.slot = self.transfer.source_slot;
        let key = upstream_key(self.pool, &self.fence, self.slot)?;
        let known = self
            .source
            .take()
            .filter(|known| known.key == key && !known.is_closed());
        let source = &*self
            .source
            .insert(known.unwrap_or_else(|| self.pool.watcher(key)));

        if self.turn.is_none() {
            let size =
                read_result(&source.send(&self.notifier, &self.transfer.size_request().into(), 1))
                    .await?;
            let bytes = read_integer(&size)
                .unwrap_or(0)
                .clamp(0, GATEWAY_TRANSFER_BYTES as i64);
            if bytes > GATEWAY_READ_BYTES as i64 {
                self.turn = self
                    .pool
                    .transfer_bytes
                    .acquire_many(bytes as u32)
                    .await
                    .ok();
            }
        }

        let [watch, dump, expires_at] = self
            .transfer
            .read_requests()
            .map(|request| source.send(&self.notifier, &request.into(), 1));
        read_result(&watch).await?;
        let payload = read_result(&dump).await?;
        let expires_at = read_result(&expires_at).await?;

        let Some(value) = SourceValue::parse(&payload, &expires_at) else {
            if self.transfer.removes_source() {
                // A missing key may have a fill lease or a stale value, which would bring it back.
                // So it is deleted all the same.
                confirm(source, &self.notifier, &self.transfer).await?;
            }
            // If an earlier attempt has written a copy, another client has taken the source since.
            // Clients claim keys with RENAME, so only one of the two may succeed, and this one
            // fails.
            return Ok(self.transfer.missing_source());
        };
        if value.payload.len() as u64 > self.pool.hub.config.load().proto_max_bulk_len {
            return Err(StepError::Failed(TOO_LARGE.to_vec()));
        }

        // COPY confirms before it writes, so a conflict leaves no trace. The other commands remove
        // the source when they confirm, so they do that last, or a failure would lose the value.
        if !self.transfer.removes_source() {
            confirm(source, &self.notifier, &self.transfer).await?;
        }

        self.slot = self.transfer.destination_slot;
        // The request may have a large value, or wait for a script. On a shared upstream it would
        // delay other clients, so it takes one for scripts.
        let destination =
            self.pool
                .script_upstream(upstream_key(self.pool, &self.fence, self.slot)?);
        let destination_ms = read_clock(&destination, &self.notifier).await?;
        let clocks = ClockReadings {
            destination_ms,
            source_ms: read_clock(source, &self.notifier).await?,
        };

        let request = self
            .transfer
            .write_requests(&value, clocks, self.has_written);
        drop(payload);
        let _charge = Charge::new(&self.notifier.account, request.len());
        let write = destination.send(&self.notifier, &request.into(), 2);
        // The clock readings hold for this RESTORE only. Other clients share the upstream, and may
        // send RESTORE themselves.
        let end = encode_message(LinkMessage::Clocks(None));
        drop(destination.send(&self.notifier, &end, 1));

        result(&write).await.map_err(|error| match error {
            StepError::Failed(reply) => StepError::Failed(self.transfer.write_failure(reply)),
            other => other,
        })?;
        self.has_written = true;

        self.slot = self.transfer.source_slot;
        if self.transfer.removes_source() {
            confirm(source, &self.notifier, &self.transfer).await?;
        }
        Ok(self.transfer.success().to_vec())
    }
}

/// Returns the Unix ms by the clock of another node.
async fn read_clock(node: &Upstream, notifier: &Rc<ReplyNotifier>) -> Result<u64, StepError> {
    let reply = read_result(&node.send(notifier, &TIME_REQUEST.into(), 1)).await?;
    read_time_ms(&reply).ok_or(StepError::Retry)
}

/// Checks that the source is unchanged, and removes it if necessary.
async fn confirm(
    source: &Upstream,
    notifier: &Rc<ReplyNotifier>,
    transfer: &KeyTransfer,
) -> Result<(), StepError> {
    let reply = result(&source.send(notifier, &transfer.confirm_requests().into(), 3)).await?;
    if reply.starts_with(b"*-1") {
        Err(StepError::Changed)
    } else {
        Ok(())
    }
}

/// The key of an upstream to a slot's owner. At the first use of a database, it asks for the
/// placement.
pub(crate) fn upstream_key(
    pool: &UpstreamPool,
    fence: &Fence,
    slot: Slot,
) -> Result<UpstreamKey, StepError> {
    let cluster = &pool.hub.cluster;
    if !pool
        .hub
        .may_forward_writes(cluster.router.is_leased(pool.hub.clock.boot_time()))
    {
        return Err(StepError::Outage);
    }
    if fence.is_closed() {
        return Err(StepError::Lost);
    }

    let view = cluster.router.view();
    if view.table.is_unused_database(slot) {
        cluster.request_placement(slot);
        return Err(StepError::Retry);
    }
    let address = view
        .owner(slot)
        .filter(|owner| owner.is_present())
        .ok_or(StepError::Outage)?
        .peer_address;
    Ok(UpstreamKey {
        address,
        proto: Proto::Resp2,
        database: view.table.spread.database_of(slot),
    })
}

/// As [`result`], for a step that changes nothing, and so may be repeated.
async fn read_result(call: &UpstreamCall) -> Result<PartReply, StepError> {
    result(call).await.map_err(|error| match error {
        StepError::Lost => StepError::Outage,
        StepError::Failed(reply) if reply == format!("-{REPLY_TOO_LARGE}\r\n").as_bytes() => {
            StepError::Failed(NO_ROOM.to_vec())
        }
        other => other,
    })
}

/// Waits for the reply to a step.
async fn result(call: &UpstreamCall) -> Result<PartReply, StepError> {
    match call.outcome().await {
        CallOutcome::Reply(reply) if reply.starts_with(b"-") => {
            Err(StepError::Failed(reply.to_vec()))
        }
        CallOutcome::Reply(reply) => Ok(reply),
        CallOutcome::Lost | CallOutcome::MayStillRun => Err(StepError::Lost),
        CallOutcome::Refused(Refusal::ClusterDown) | CallOutcome::Unsent => Err(StepError::Outage),
        CallOutcome::Refused(_) | CallOutcome::Pending => Err(StepError::Retry),
    }
}
