//! Asks the ledger whether it has
//! [room](larder_cache_policy::memory_budget::Budget::room_for_write) for a write, and adds up the
//! writes of a transaction or script.
//!
//! A handler calls [`check`] or [`make_room`] before it changes anything, if its result may be
//! larger than its request. In transactions and scripts, each command is also checked by its
//! request, and its true growth is measured afterwards.
//!
//! The ledger learns of a write when its shards are unlocked. Large writes on several workers would
//! all take the same room meanwhile, so each of them first [claims](claim) its memory.

use crate::core::context::{Cx, Growth};
use crate::core::registry::Command;
use crate::core::spec::CommandGroup;
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::dispatch::locks;
use larder_base::limits::READ_BYTES;
use larder_cache_policy::memory_budget::{Budget, SMALL_WRITE_BYTES};
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::db::Found;
use larder_store::key::Key;
use larder_store::memory::reclaimer::Reclaimer;
use larder_store::value::Value;

/// Estimate for a write beside its arguments.
const COMMAND_BYTES: usize = 256;
/// Estimate for each argument of a write to a hash, set or sorted set. Their tables take more for a
/// short element than its request does.
const ELEMENT_BYTES: usize = 32;
/// A transaction or script measures its growth once the estimate exceeds this. Short ones never pay
/// for that.
const MEASURED_MIN_BYTES: usize = 64 * 1024;

/// The growth of the running transaction or script so far; `None` for a command alone.
fn earlier_bytes(cx: &Cx<'_>) -> Option<usize> {
    cx.data.keeps_locks.then(|| cx.worker.growth.bytes())
}

/// The most memory that the result of the running command may take.
pub(crate) fn room_bytes(cx: &Cx<'_>) -> usize {
    let mut budget = cx.hub.keyspace.ledger.budget();
    budget.data -= cx.worker.growth.claimed_bytes as i64;
    budget.room_for_write(earlier_bytes(cx).unwrap_or(0) as i64, cx.session.in_script) as usize
}

/// Counts `bytes` as data before a long request takes them beside its own buffer. The `reclaimer`
/// evicts keys if they would pass the ceiling. No shard may be locked, and [`settle`] or
/// [`release`] must follow in any case.
///
/// # Errors
/// `OOM`.
#[inline]
pub(crate) fn claim(
    hub: &Hub,
    growth: &mut Growth,
    bytes: usize,
    reclaimer: Option<Reclaimer<'_>>,
) -> Result<(), Error> {
    if bytes <= READ_BYTES {
        return Ok(());
    }
    let ledger = &hub.keyspace.ledger;
    ledger.add_data(bytes as i64);
    growth.claimed_bytes += bytes;
    // `settle` follows each request, so it looks at nothing but the estimate.
    growth.estimated_bytes += 1;

    if bytes_above_ceiling(ledger.budget()) > 0
        && let Some(reclaimer) = reclaimer
    {
        reclaimer.after_write(bytes);
        // The pages of the keys must return to the system before the request takes new ones.
        hub.process.resident.count_incoming(&hub.keyspace, bytes);
    }

    check_claim(ledger.budget(), bytes)
}

/// Checks a [claim] of `bytes` against a budget that has it among its data.
///
/// # Errors
/// `OOM`.
pub(crate) fn check_claim(budget: Budget, bytes: usize) -> Result<(), Error> {
    // Half of the margin is tolerated, as for any other write. The buffers of other clients may
    // have grown in between, and `noeviction` admits the write that passes the limit.
    if bytes_above_ceiling(budget) > budget.margin() / 2 && bytes as i64 > budget.allowance() {
        return Err(Error::OutOfMemory);
    }
    Ok(())
}

/// The bytes by which data, requests and replies exceed the ceiling; negative if there is room.
fn bytes_above_ceiling(budget: Budget) -> i64 {
    budget.data + budget.in_flight - budget.ceiling()
}

/// Ends the count of a request with its [claim], and returns its growth.
pub(crate) fn release(hub: &Hub, growth: &mut Growth) -> usize {
    let growth = std::mem::take(growth);
    if growth.claimed_bytes != 0 {
        hub.keyspace.ledger.add_data(-(growth.claimed_bytes as i64));
    }
    growth.bytes()
}

/// The memory that the elements of a write take beside their own bytes.
#[inline]
pub(crate) fn element_bytes(command: &Command, args: Args<'_>) -> usize {
    use CommandGroup::{Geo, Hash, Set, SortedSet};
    if matches!(command.spec.group, Hash | Set | SortedSet | Geo) {
        args.len() * ELEMENT_BYTES
    } else {
        0
    }
}

/// As [`check`], for a value that replaces the entry `found` of the session's database.
///
/// # Errors
/// `OOM`.
pub(crate) fn check_value(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    value: &Value,
) -> Result<(), Error> {
    let replaced_bytes = found.map_or(0, |found| cx.data.db(key).entry_bytes(found));
    check(cx, value.heap_bytes().saturating_sub(replaced_bytes))
}

/// Checks an edit that may add `bytes` by the expansion of a compressed hash. It cannot always be
/// compressed again.
///
/// # Errors
/// `OOM`, at the ceiling.
#[cold]
pub(crate) fn check_expansion(cx: &Cx<'_>, bytes: usize) -> Result<(), Error> {
    let keyspace = &cx.hub.keyspace;
    // HDEL runs in a full memory, so its allowance alone would have no end.
    let is_full = bytes > room_bytes(cx)
        || keyspace.ledger.budget().is_above_ceiling() && !keyspace.has_keys_to_spare();
    // A refusal would lose a write of the primary.
    if is_full && !cx.session.is_internal() {
        Err(Error::OutOfMemory)
    } else {
        Ok(())
    }
}

/// Counts that expansion after the edit, or compresses the hash again if there is no room.
#[cold]
pub(crate) fn settle_expansion(cx: &mut Cx<'_>, key: &Key<'_>, bytes: usize) {
    let keyspace = &cx.hub.keyspace;
    let budget = keyspace.ledger.budget();
    let all_bytes = bytes + earlier_bytes(cx).unwrap_or(0);
    let has_room = budget.excess() + (all_bytes as i64) < budget.overdraft() / 2;
    if has_room || !cx.data.db(key).compress_edited(key) {
        cx.worker.growth.estimated_bytes += bytes;
        cx.hub
            .process
            .resident
            .count_write(keyspace, &mut cx.worker.turnover, bytes);
    }
}

/// As [`check`], but evicts first unless a transaction or script keeps the locks. Other commands
/// may run in between, so entries must be looked up again.
///
/// # Errors
/// `OOM`, or as [`locks::without_locks`].
pub(crate) fn make_room(cx: &mut Cx<'_>, key: &Key<'_>, bytes: usize) -> Result<(), Error> {
    evict_for(cx, key, bytes)?;
    check(cx, bytes)
}

/// The first half of [`make_room`], for a command that calls [`check`] later.
///
/// # Errors
/// As [`locks::without_locks`].
pub(crate) fn evict_for(cx: &mut Cx<'_>, key: &Key<'_>, bytes: usize) -> Result<(), Error> {
    let bytes = bytes.saturating_sub(cx.worker.growth.claimed_bytes);
    if bytes >= SMALL_WRITE_BYTES && !cx.data.keeps_locks {
        let hub = cx.hub;
        // The ceiling decides, also if no key may be evicted.
        let _ = locks::without_locks(cx, || reclaimer(hub, key.shard, bytes).before_write(bytes))?;
    }
    Ok(())
}

/// The reclaimer for a command that has begun, and adds `bytes`. It cannot wait for a dictionary,
/// but keys are spared while one is trained.
fn reclaimer(hub: &Hub, shard: usize, bytes: usize) -> Reclaimer<'_> {
    hub.keyspace.awaits_training(bytes);
    hub.keyspace.reclaimer(shard)
}

/// The error of a command whose temporary memory would exceed [`room_bytes`].
pub(crate) const NO_ROOM_TO_WORK: Error = Error::Fixed(
    "OOM command not allowed when its temporary memory would exceed 'maxmemory' and its margin.",
);

/// Evicts for the `bytes` of a transaction's writes, before it takes its locks.
///
/// # Errors
/// `OOM`, so that the transaction fails as a whole and not halfway.
pub(crate) fn make_room_for_transaction(cx: &Cx<'_>, bytes: usize) -> Result<(), Error> {
    if bytes < SMALL_WRITE_BYTES || cx.session.is_internal() {
        return Ok(());
    }
    // The ceiling decides, also if no key may be evicted.
    let reclaimer = reclaimer(cx.hub, cx.data.shard_map().any_shard(cx.now_ms), bytes);
    let _ = reclaimer.before_write(bytes);
    if bytes > room_bytes(cx) {
        // The queued commands take more than the margin, and stay until the end.
        let _ = reclaimer.before_write(bytes + cx.session.client.memory_bytes());
    }
    if bytes > room_bytes(cx) {
        Err(Error::OutOfMemory)
    } else {
        Ok(())
    }
}

/// Checks that the store may grow by `bytes`.
///
/// # Errors
/// `OOM`.
pub(crate) fn check(cx: &mut Cx<'_>, bytes: usize) -> Result<(), Error> {
    if bytes > room_bytes(cx) {
        return Err(Error::OutOfMemory);
    }
    cx.worker.growth.estimated_bytes += bytes;
    if bytes >= SMALL_WRITE_BYTES {
        cx.hub
            .process
            .resident
            .count_write(&cx.hub.keyspace, &mut cx.worker.turnover, bytes);
    }
    Ok(())
}

/// Checks a command of a transaction or script by the size of its request.
///
/// # Errors
/// `OOM`.
#[inline]
pub(crate) fn check_queued(
    cx: &mut Cx<'_>,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    let spec = command.spec;
    if cx.session.caching.on && spec.has(READONLY) {
        return check_tracked(cx, args);
    }
    // Consumer groups grow through commands that Redis allows in a full memory.
    let may_grow = spec.has(DENYOOM) || spec.has(WRITE) && spec.group == CommandGroup::Stream;
    // A refusal would lose a write of the primary.
    if !may_grow || cx.session.is_internal() {
        return Ok(());
    }
    let bytes = COMMAND_BYTES + args.total_bytes() + element_bytes(command, args);
    check(cx, bytes)
}

/// Checks a read whose keys will be tracked. The table of tracked keys shrinks only after the
/// transaction or script.
#[cold]
fn check_tracked(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    cx.worker.growth.estimated_bytes += COMMAND_BYTES + args.total_bytes();
    let limit_bytes = cx.worker.config().clients_limit_bytes() as usize;
    // Keys that another thread drops from the table wait as invalidations until this request ends.
    let held_bytes = cx.hub.tracking.used_bytes() + cx.session.client.outbox_bytes();
    let is_full = limit_bytes != 0 && held_bytes > limit_bytes;
    if is_full
        && cx.worker.growth.estimated_bytes > cx.hub.keyspace.ledger.budget().allowance() as usize
    {
        return Err(Error::Fixed(
            "ERR the keys that this request would track exceed maxmemory-clients",
        ));
    }
    Ok(())
}

/// Follows a command of a transaction or script, while its shards are locked.
#[inline]
pub(crate) fn measure_queued(cx: &mut Cx<'_>, command: &Command) {
    if cx.worker.growth.estimated_bytes > MEASURED_MIN_BYTES && command.spec.has(WRITE) {
        let growth = &mut cx.worker.growth;
        let measured_bytes = growth.measured_bytes.get_or_insert(0);
        cx.data.for_each_locked(|number, shard| {
            let added_bytes = shard.publish_usage();
            *measured_bytes += added_bytes;

            // The ledger must not count these bytes twice.
            let used_bytes = added_bytes.min(growth.claimed_bytes as i64);
            if used_bytes > 0 {
                growth.claimed_bytes -= used_bytes as usize;
                cx.hub.keyspace.ledger.add_data(-used_bytes);
            }
            cx.hub.keyspace.compress_if_short(number, shard);
        });
    }
}

/// Ends the count of a request, and evicts for its growth. No shard may be locked.
#[inline]
pub(crate) fn settle(cx: &mut Cx<'_>) {
    if cx.worker.growth.estimated_bytes != 0 {
        evict_for_growth(cx);
    }
}

#[inline(never)]
fn evict_for_growth(cx: &mut Cx<'_>) {
    let bytes = release(cx.hub, &mut cx.worker.growth);
    if bytes >= SMALL_WRITE_BYTES {
        reclaimer(cx.hub, cx.data.shard_map().any_shard(cx.now_ms), 0).after_write(bytes);
    }
}
