//! Runs the steps of a [`KeyTransfer`] with both slots reserved.
//!
//! The value counts for the client as long as the task holds it. Large values wait for their turn,
//! so that many clients do not exceed `maxmemory-clients` together.

use tokio::sync::SemaphorePermit;

use super::IsolatedAttempt;
use super::reservation::ReservedSlots;
use crate::account::{Charge, PartReply};
use crate::call::CallOutcome;
use crate::limits::{GATEWAY_READ_BYTES, GATEWAY_TRANSFER_BYTES};
use crate::pending::RequestPart;
use crate::plan::{KeyTransfer, PlannedPart, SourceValue, read_integer, read_time_ms};
use larder_command::core::gateway_link::reservation::ReservationStage;
use larder_command::core::gateway_link::{ClockReadings, REPLY_TOO_LARGE};

const TOO_LARGE: &str =
    "-ERR The value exceeds proto-max-bulk-len, so it cannot be copied to another slot\r\n";
const NO_ROOM: &str = "-ERR The value does not fit into maxmemory-clients, so it cannot be copied to another slot\r\n";

/// Returns the reply to the command.
///
/// # Errors
/// The outcome of the attempt, which may be an error reply.
pub(super) async fn run(
    attempt: &IsolatedAttempt,
    transfer: &KeyTransfer,
) -> Result<PartReply, CallOutcome> {
    let mut turn: Option<SemaphorePermit<'_>> = None;
    loop {
        let mut reserved = ReservedSlots::take(attempt).await?;
        let [size, time] = read(&mut reserved, transfer.survey()).await?;

        let bytes = read_integer(&size).unwrap_or(0);
        if turn.is_some() || bytes <= GATEWAY_READ_BYTES as i64 {
            let destination_ms = read_time_ms(&time).unwrap_or(0);
            return copy(attempt, &mut reserved, transfer, destination_ms).await;
        }

        // The request whose turn it is may wait for these slots.
        drop(reserved);
        let permits = bytes.min(GATEWAY_TRANSFER_BYTES as i64) as u32;
        let acquired = attempt.pool.transfer_bytes.acquire_many(permits).await;
        turn = Some(acquired.expect("the semaphore is never closed"));
    }
}

/// Copies the value, and removes the source if the command does that.
async fn copy(
    attempt: &IsolatedAttempt,
    reserved: &mut ReservedSlots<'_>,
    transfer: &KeyTransfer,
    destination_ms: u64,
) -> Result<PartReply, CallOutcome> {
    let [payload, expires_at, time] = read(reserved, transfer.read_source()).await?;
    let Some(value) = SourceValue::parse(&payload, &expires_at) else {
        // A missing key may have a fill lease or a stale value, which would bring it back.
        remove_source(reserved, transfer).await?;
        return Ok(PartReply::short(transfer.missing_source()));
    };
    if value.payload.len() as u64 > attempt.pool.hub.config.load().proto_max_bulk_len {
        return Ok(PartReply::short(TOO_LARGE));
    }

    let clocks = ClockReadings {
        destination_ms,
        source_ms: read_time_ms(&time).unwrap_or(destination_ms),
    };
    let write = RequestPart::from(transfer.write_destination(&value, clocks));
    drop(payload);
    let _charge = Charge::new(&attempt.notifier.account, write.bytes.len());
    let replies = reserved.run(ReservationStage::Wave, &[write]).await?;
    if let Some(error) = replies.into_iter().find(|reply| reply.starts_with(b"-")) {
        return Ok(PartReply::short(transfer.write_failure(error.bytes)));
    }

    // The source goes last, or a failure would lose the value. After an error both keys exist,
    // which no reply could tell the client.
    let removed = remove_source(reserved, transfer).await;
    removed.map_err(|_| CallOutcome::Lost)?;
    Ok(PartReply::short(transfer.success()))
}

async fn remove_source(
    reserved: &mut ReservedSlots<'_>,
    transfer: &KeyTransfer,
) -> Result<(), CallOutcome> {
    let parts = Vec::from_iter(transfer.remove_source().map(RequestPart::from));
    without_errors(reserved.run(ReservationStage::LastWave, &parts).await?).map(drop)
}

async fn read<const COUNT: usize>(
    reserved: &mut ReservedSlots<'_>,
    parts: [PlannedPart; COUNT],
) -> Result<[PartReply; COUNT], CallOutcome> {
    let parts = parts.map(RequestPart::from);
    let replies = reserved.run(ReservationStage::Preparation, &parts).await?;
    let mut replies = without_errors(replies)?.into_iter();
    Ok(parts.map(|_| replies.next().unwrap_or_default()))
}

/// Makes the first error among `replies` the outcome of the attempt.
fn without_errors(mut replies: Vec<PartReply>) -> Result<Vec<PartReply>, CallOutcome> {
    let Some(at) = replies.iter().position(|reply| reply.starts_with(b"-")) else {
        return Ok(replies);
    };
    let mut error = replies.swap_remove(at);
    if error.bytes == format!("-{REPLY_TOO_LARGE}\r\n").as_bytes() {
        error = PartReply::short(NO_ROOM);
    }
    Err(CallOutcome::Reply(error))
}
