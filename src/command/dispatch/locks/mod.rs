//! Shard locks of a command: which shards it locks, and what must happen before it unlocks them.
//!
//! A command locks its shards in ascending order before its handler runs. Under the locks it checks
//! once more that this node still serves its slot. Before it unlocks them, it queues events and
//! collects the keys that it has changed.
//!
//! The locks are exclusive, except for [`hot_reads`].

pub(crate) mod hot_reads;
pub(crate) mod reserved_slots;

use crate::core::context::Cx;
use crate::core::database::Data;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::session::RunMode;
use crate::core::spec::Spec;
use crate::core::spec::flags::{NO_MANDATORY_KEYS, NOSCRIPT, READONLY, WRITE};
use crate::core::spec::handling::{GatewayRule, MultiRule};
use crate::dispatch::path::Path;
use crate::dispatch::prefetch::{Access, Lookahead};
use crate::dispatch::route::{self, AdmitError};
use crate::dispatch::{acks, invalidation};
use larder_base::wait::Wait;
use larder_hub::pubsub::keyspace_events::Delivery;
use larder_hub::scripting::script_lock::ScriptLockGuard;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::index::prefetch::{
    BatchParts, PREFETCHED_KEYS_MAX, PrefetchTarget, prefetch_entries,
};
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;

/// Locks the shards of the command's keys, or all shards for a command without keys that writes.
///
/// A migration takes a slot only while it holds the shard's lock, so commands with shard channels
/// lock their shards too. In a whole database, so do scripts and commands without keys.
#[inline(always)]
pub(crate) fn lock<'a>(cx: &mut Cx<'a>, lookahead: &'a mut Lookahead, args: &Args<'a>) {
    let spec = cx.command.spec;
    let only_key = spec.only_key(*args);
    let Some(bytes) = args.get(only_key).filter(|_| only_key != 0) else {
        return lock_others(cx, lookahead, args);
    };
    lookahead.access = Access::Key(spec.prefetch_depth);
    let (target, hot_keys) = lookahead.only_key(cx.data.keyspace, cx.data.db, bytes);
    if spec.shares_locks {
        cx.data.hot_keys = Some(hot_keys);
        if target.is_hot {
            return hot_reads::lock_key(cx, hot_keys, bytes, target);
        }
    }
    cx.data.lock_key(bytes, target);
}

/// As [`lock`], for a command that may have no key or several.
#[inline(never)]
fn lock_others<'a>(cx: &mut Cx<'a>, lookahead: &'a mut Lookahead, args: &Args<'a>) {
    let args = *args;
    let command = cx.command;
    let spec = command.spec;

    if spec.script.is_some() {
        lookahead.access = Access::ScriptKey;
        if let Some(bytes) = single_declared_key(command, args) {
            let (target, _) = lookahead.only_key(cx.data.keyspace, cx.data.db, bytes);
            return cx.data.lock_key(bytes, target);
        }
    }

    // EXEC and PURGE lock their shards themselves.
    let locks_itself = spec.multi == MultiRule::Exec || spec.gateway == GatewayRule::WholeCluster;
    let slot_shard = cx.data.shards_of(cx.slot.filter(|_| !locks_itself));
    let has_simple_keys = spec.has_keys() && spec.script.is_none() && spec.hidden_keys.is_none();
    let hashed = has_simple_keys.then(|| hash_keys(&cx.data, lookahead, spec, args));
    let Some(shards) = hashed.flatten() else {
        return cx
            .data
            .lock_shards(slot_shard | needed_shards(&cx.data, command, args, false));
    };

    let Lookahead {
        command_keys,
        has_hot_key,
        hot_keys,
        ..
    } = lookahead;
    // The lookahead has only the first keys of a very long command.
    let shares_locks = spec.shares_locks && command_keys.len() == args.len() - 1;
    cx.data.hot_keys = shares_locks.then_some(&*hot_keys);
    let is_locked = shares_locks
        && *has_hot_key
        && hot_reads::lock_keys(cx, hot_keys, command_keys, args.from_index(1).iter());
    if !is_locked {
        cx.data.lock_shards(slot_shard | shards);
    }

    prefetch_keys(&cx.data, command_keys);
    cx.data.hashed_keys = command_keys;
}

/// Hashes the keys of a command into the lookahead. Returns their shards, or `None` if the request
/// is malformed.
fn hash_keys(
    data: &Data<'_>,
    lookahead: &mut Lookahead,
    spec: &Spec,
    args: Args<'_>,
) -> Option<ShardSet> {
    lookahead.begin_command_keys();
    let mut shards = ShardSet::EMPTY;
    if spec.all_keys && spec.key_finder.is_none() {
        for bytes in args.from_index(1).iter() {
            shards.insert(lookahead.add_command_key(data.keyspace, data.db, bytes));
        }
    } else {
        let add = |at: usize, _| {
            shards.insert(lookahead.add_command_key(data.keyspace, data.db, &args[at]))
        };
        key_positions::for_each_key(spec, args, add).ok()?;
    }
    Some(shards)
}

/// Prefetches the entries of a command's keys under its locks, so that each lock is taken only
/// once.
fn prefetch_keys(data: &Data<'_>, targets: &mut [PrefetchTarget]) {
    // One key has no other to overlap with.
    for batch in targets
        .chunks_mut(PREFETCHED_KEYS_MAX)
        .filter(|batch| batch.len() > 1)
    {
        let mut parts = BatchParts::default();
        for (target, part) in batch.iter().zip(&mut parts) {
            *part = data.locked_part(target.shard());
        }
        prefetch_entries(batch, &parts);
    }
}

/// Returns the key of a script or function that declares exactly one.
#[inline]
fn single_declared_key<'a>(command: &Command, args: Args<'a>) -> Option<&'a [u8]> {
    let is_one = command.spec.has_keys() && args.get(2) == Some(b"1");
    if is_one { args.get(3) } else { None }
}

/// Returns the shards that a command accesses.
///
/// `keeps_locks` means that the caller keeps the locks across several commands. A command that
/// visits shards one by one then needs all of them.
pub(crate) fn needed_shards(
    data: &Data<'_>,
    command: &Command,
    args: Args<'_>,
    keeps_locks: bool,
) -> ShardSet {
    let spec = command.spec;
    if let Some(key) = args.get(spec.single_key).filter(|_| spec.single_key != 0) {
        return ShardSet::of(data.key(key).shard);
    }

    if spec.has_keys() {
        if spec
            .hidden_keys
            .is_some_and(|has_hidden_keys| has_hidden_keys(args))
        {
            return data.shard_map().database_set();
        }
        let mut shards = ShardSet::EMPTY;
        let visited = key_positions::for_each_key(spec, args, |at, _| {
            shards.insert(data.key(&args[at]).shard)
        });
        // With malformed arguments the handler fails, but may access any shard first. A script
        // without keys needs no locks at first.
        let is_whole = visited.is_ok() || spec.has(NO_MANDATORY_KEYS);
        return if is_whole {
            shards
        } else {
            data.shard_map().database_set()
        };
    }

    let visits_data = spec.has(WRITE) || (keeps_locks && spec.has(READONLY));
    // Such commands visit all shards, which must be locked in ascending order.
    let visits_all = keeps_locks && spec.all_shards;
    if visits_all || visits_data && !spec.has(NOSCRIPT) {
        visited_shards(data, command)
    } else {
        ShardSet::EMPTY
    }
}

/// Returns the shards that a command without keys may visit.
fn visited_shards(data: &Data<'_>, command: &Command) -> ShardSet {
    if command.spec.whole_database {
        data.shard_map().database_set()
    } else {
        data.keyspace.all_shards()
    }
}

/// Unlocks the shards and then delivers keyspace events.
#[inline(always)]
pub(crate) fn unlock(cx: &mut Cx<'_>) {
    let is_observed =
        cx.data.event_classes != 0 || cx.hub.clients.blocked.any() || cx.hub.tracking.any();
    if is_observed {
        let events = publish_changes(cx);
        cx.data.unlock();
        drop(events);
    } else {
        cx.data.unlock();
    }
}

/// Queues keyspace events, and collects changed keys for blocked and tracking clients. The shards
/// must still be locked.
#[inline(never)]
fn publish_changes<'a>(cx: &mut Cx<'a>) -> Option<Delivery<'a>> {
    let changes = if cx.data.event_classes != 0 {
        cx.data.take_events()
    } else {
        Vec::new()
    };
    let events = if changes.is_empty() {
        None
    } else {
        Some(
            cx.hub
                .keyspace_events
                .queue(cx.data.locked_shards(), changes),
        )
    };

    if cx.hub.clients.blocked.any() {
        cx.data.take_ready_keys(&mut cx.worker.ready_keys);
    }
    if cx.hub.tracking.any() {
        invalidation::collect_invalidations(cx);
    }
    events
}

/// Unlocks the shards early, for a handler that has finished its reads and writes but has long work
/// left. No effect within a transaction or script.
pub(crate) fn release(cx: &mut Cx<'_>, args: Args<'_>) {
    if !cx.data.keeps_locks {
        record_effects(cx, Path::General, cx.command, &args, &Ok(()));
        unlock(cx);
    }
}

/// Records the effects of a command while its shards are locked: keys read by a tracking client,
/// and writes that replicas must acknowledge.
#[inline(always)]
pub(crate) fn record_effects(
    cx: &mut Cx<'_>,
    path: Path,
    command: &Command,
    args: &Args<'_>,
    result: &Result<(), Error>,
) {
    if path.meets(|| cx.session.caching.on) && command.spec.has(READONLY) && cx.data.has_locks() {
        invalidation::record_reads(cx, command, *args);
    }
    acks::record(cx, command, args, result);
}

/// Checks, under the locks, that this node still serves the slot, that no gateway has reserved it,
/// and that no script has reserved the shards.
///
/// `changes_all` is true if the command, or one in a transaction, [changes all
/// keys](route::changes_all_keys). Such a command waits while slots change owners.
///
/// # Errors
/// A redirect, BUSY because of a script, or a wait.
#[inline(always)]
pub(crate) fn recheck_ownership(cx: &mut Cx<'_>, changes_all: bool) -> Result<(), Error> {
    if cx.hub.keyspace.has_reservations() {
        check_script_reservation(cx)?;
    }

    let error = match cx.slot {
        _ if changes_all && cx.hub.cluster.router.is_ownership_changing() => {
            cx.data.unlock();
            route::retry_or_reject(cx.hub, cx.session)
        }
        Some(slot) if cx.hub.cluster.router.serves(slot) => return reserved_slots::check(cx, slot),
        Some(slot) if route::reads_replica(cx.hub, cx.session, cx.command, slot) => {
            cx.data.keeps_expired = true;
            return Ok(());
        }
        Some(slot) => {
            cx.data.unlock();
            route::not_served_here(cx.hub, cx.worker, cx.session, slot)
        }
        None => return Ok(()),
    };
    Err(reject_or_retry(error))
}

/// Returns the error or the wait of a command that does not run here.
fn reject_or_retry(error: AdmitError) -> Error {
    match error {
        AdmitError::Rejected(error) => error,
        AdmitError::Wait(wait) => Error::wait(wait),
        // The retry looks up the slot's new owner.
        AdmitError::Remote(_) => Error::wait(Wait::Slot),
    }
}

/// Checks, after a command of a transaction, that this node still owns the slot.
///
/// Some commands release the locks for a while. A migration waits for the transaction, but a
/// failover does not: the client must then repeat all of it. Its first changes are lost with the
/// slot, unless this node returns soon with its keys.
///
/// # Errors
/// As [`recheck_ownership`].
pub(crate) fn check_slot_kept(cx: &mut Cx<'_>) -> Result<(), Error> {
    let router = &cx.hub.cluster.router;
    match cx.slot {
        Some(slot)
            if cx.worker.released_shards.is_some()
                && !router.serves(slot)
                && !router.view().is_local(slot) =>
        {
            unlock(cx);
            let error = route::not_served_here(cx.hub, cx.worker, cx.session, slot);
            Err(reject_or_retry(error))
        }
        _ => Ok(()),
    }
}

/// Returns an error if a long script has reserved one of the command's shards. For a command that
/// reads all keys, any reservation in its database counts.
#[cold]
fn check_script_reservation(cx: &mut Cx<'_>) -> Result<(), Error> {
    let spec = cx.command.spec;
    let reads_all = !cx.data.has_locks() && spec.has(READONLY) && !spec.has_keys();
    let shards = if reads_all {
        visited_shards(&cx.data, cx.command)
    } else {
        cx.data.locked_shards()
    };
    if !cx.hub.keyspace.reserved_shards().intersects(shards) {
        return Ok(());
    }
    cx.data.unlock();
    Err(wait_for_script(cx, shards))
}

/// Lets a command wait, because a script has these shards. Returns BUSY instead if that
/// script is over `busy-reply-threshold`.
fn wait_for_script(cx: &mut Cx<'_>, shards: ShardSet) -> Error {
    // Clients that waited before the script started keep waiting.
    let has_waited = cx.session.run_mode == RunMode::Rerun || cx.session.queue_place().is_some();
    // The server waits, too, because BUSY would lose a command of its primary.
    if !has_waited
        && !cx.session.is_internal()
        && let Some(busy) = cx.hub.scripting.running.busy_error(shards)
    {
        return busy;
    }

    if let Some(link) = cx.session.link_mut().filter(|link| link.is_shared) {
        // The gateway repeats the request over a link that may block.
        return link.record_busy(cx.slot);
    }

    Error::wait(Wait::Script)
}

/// Takes the [script lock](larder_hub::scripting::script_lock). The command's shards may be
/// unlocked in between.
///
/// # Errors
/// As [`without_locks`], also if a long script has the script lock.
#[inline]
pub(crate) fn take_script_lock<'a>(cx: &mut Cx<'a>) -> Result<ScriptLockGuard<'a>, Error> {
    let script_lock = match ScriptLockGuard::try_take(cx.hub) {
        Some(script_lock) => script_lock,
        None => wait_for_script_lock(cx)?,
    };
    // The last holder may not have evicted for its writes yet, and this one needs the room below
    // the ceiling.
    let keyspace = &cx.hub.keyspace;
    let budget = keyspace.ledger.budget();
    if budget.data > budget.level + budget.allowance() {
        let overflow_bytes = (budget.data - budget.level) as usize;
        let shard = cx.data.shard_map().any_shard(cx.now_ms);
        without_locks(cx, || keyspace.reclaimer(shard).after_write(overflow_bytes))?;
    }
    Ok(script_lock)
}

#[inline(never)]
fn wait_for_script_lock<'a>(cx: &mut Cx<'a>) -> Result<ScriptLockGuard<'a>, Error> {
    let hub = cx.hub;
    let Some(script_lock) = without_locks(cx, || ScriptLockGuard::wait(hub))? else {
        return Err(wait_for_script(cx, ShardSet::ALL));
    };
    // The wait is no part of the script's running time.
    cx.worker.last_end_ns = cx.worker.clock.mono_ns();
    Ok(script_lock)
}

/// Returns whether the command changes all keys of a cluster node.
#[inline]
pub(crate) fn changes_all_keys(cx: &Cx<'_>) -> bool {
    cx.worker.is_cluster_member && cx.slot.is_none() && route::changes_all_keys(cx.command)
}

/// Unlocks the command's shards, calls `run`, and locks them again.
///
/// Other commands may run in between, so look up entries again. Use [`with_reservation`] within a
/// transaction or script.
///
/// # Errors
/// As [`recheck_ownership`]. The handler must have changed nothing, and must return the error.
pub(crate) fn without_locks<R>(cx: &mut Cx<'_>, run: impl FnOnce() -> R) -> Result<R, Error> {
    debug_assert!(
        !cx.data.keeps_locks,
        "a transaction or a script cannot be retried"
    );
    let shards = cx.data.locked_shards();
    unlock(cx);
    let result = run();
    cx.data.lock_shards(shards);
    let changes_all = changes_all_keys(cx);
    recheck_ownership(cx, changes_all)?;
    Ok(result)
}

/// Reserves the command's shards while `run` locks shards itself. No other command can access them
/// and no migration takes their slots, so a transaction stays atomic.
pub(crate) fn with_reservation<R>(cx: &mut Cx<'_>, run: impl FnOnce() -> R) -> R {
    let shards = cx.data.locked_shards();
    if shards.is_empty() {
        return run();
    }
    // A long script keeps its own reservation.
    let reserved = shards.without(cx.data.reserved_shards());
    let reservation = Reservation::new(&cx.hub.keyspace, reserved);
    unlock(cx);
    let result = run();
    cx.data.lock_shards(shards);
    drop(reservation);
    cx.worker.note_released(reserved);
    result
}

/// Reserved shards. The reservation ends with the value, so a panic cannot leave them reserved.
struct Reservation<'a> {
    keyspace: &'a Keyspace,
    shards: ShardSet,
}

impl<'a> Reservation<'a> {
    fn new(keyspace: &'a Keyspace, shards: ShardSet) -> Self {
        keyspace.reserve_shards(shards);
        Self { keyspace, shards }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.keyspace.end_reservation(self.shards);
    }
}
