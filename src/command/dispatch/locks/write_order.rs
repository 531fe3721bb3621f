//! Applies [the order of writes](larder_store::write_order) at the owner of their keys.
//!
//! Only a gateway knows whether a client still waits. So a write that has been in a socket for long
//! is refused if it could overtake another, and the gateway drops it or sends it again. A write
//! that is sent again meets its [`fate`].

use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use tracing::warn;

use crate::cache::rule_effects::may_evict;
use crate::core::context::Cx;
use crate::core::keys::for_each_key;
use crate::core::link::stamp::{LocalStamp, Stamp};
use crate::core::session::RunMode;
use crate::core::spec::Spec;
use crate::core::spec::flags::{READONLY, WRITE};
use crate::dispatch::route;
use larder_config::choices::WriteAcks;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::key::Key;
use larder_store::value::ValueType;
use larder_store::write_order::{Arrival, Effect, Fate, Later, Wait, WriteKind, fate};

/// Checks, under its locks, that a request cannot be one that its client has given up before a
/// later write of its keys.
///
/// # Errors
/// A link gets a refusal. The request of a client is marked for a retry, before which its
/// connection notices whether it has left.
#[inline(always)]
pub(crate) fn check_late(cx: &mut Cx<'_>, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
    let Some(stamp) = cx.session.stamp.as_ref().filter(|_| !spec.has(READONLY)) else {
        return Ok(());
    };
    match stamp.unseen_since(|| cx.worker.mono_ms()) {
        Some(seen_ms) if could_overtake(cx, spec, *args, seen_ms) => {
            route::record_refusal(cx.session, cx.slot);
            cx.must_retry = cx.session.link().is_none();
            Err(Error::LateWrite)
        }
        _ => Ok(()),
    }
}

#[cold]
fn could_overtake(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>, seen_ms: i64) -> bool {
    // The wait of a blocked command is no delay.
    let is_first_run = cx.session.run_mode == RunMode::Direct && cx.session.queue_ticket.is_none();
    let mut could_overtake = false;
    if is_first_run && (spec.has(WRITE) || spec.script.is_some()) {
        visit_keys(spec, args, |name| {
            let key = cx.data.key(name);
            could_overtake |= cx
                .data
                .guard(key.shard)
                .is_some_and(|shard| shard.history.has_write_after(key.hashed, seen_ms));
        });
    }
    could_overtake
}

/// The arrival of the running request. That of a cluster client has not waited.
#[inline]
fn arrival(cx: &Cx<'_>) -> Arrival {
    // A command that was blocked takes effect now.
    let stamp = cx
        .session
        .stamp
        .filter(|_| cx.session.run_mode != RunMode::Rerun);
    stamp
        .unwrap_or_else(|| {
            LocalStamp::own(Stamp {
                arrived_ms: cx.worker.mono_ms(),
                ..Stamp::default()
            })
        })
        .arrival
}

/// Visits the keys of a write.
#[inline(always)]
fn visit_keys<'a>(spec: &Spec, args: Args<'a>, mut visit: impl FnMut(&'a [u8])) {
    let only_key = spec.only_key(args);
    match args.get(only_key).filter(|_| only_key != 0) {
        Some(name) => visit(name),
        // A command whose keys are unknown fails.
        None => drop(for_each_key(spec, args, |at, _| {
            visit(args.get(at).unwrap_or_default())
        })),
    }
}

/// Calls the `handler` of a write on a cluster node, and adds the write to the history.
///
/// # Errors
/// Returns the error of the handler, whose write is then not recorded.
#[inline(never)]
pub(crate) fn call_in_order(
    cx: &mut Cx<'_>,
    spec: &Spec,
    args: Args<'_>,
    handler: impl FnOnce(&mut Cx<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut arrival = arrival(cx);
    let kind = spec.write_kind(args);
    if arrival.wait != Wait::None {
        // The next command of a transaction or script must see this write.
        arrival.wait = match arrival.wait {
            Wait::Held if cx.data.keeps_locks => Wait::Queued,
            Wait::Delayed if cx.data.keeps_locks => Wait::None,
            wait => wait,
        };
        visit_keys(spec, args, |name| meet_fate(cx, name, kind, &arrival));
        cx.worker.overtaken_keys.sort_unstable();
    }
    let dirty = cx.data.dirty;
    let entries = if spec.kind == WriteKind::Other {
        count_entries(cx, spec, args)
    } else {
        None
    };
    let mut missing = SmallVec::<[bool; 16]>::new();
    if kind == WriteKind::Deletion && args.len() > 2 {
        visit_keys(spec, args, |name| {
            missing.push(cx.data.find(&cx.data.key(name)).is_none())
        });
        missing.reverse();
    }
    let result = handler(cx);
    let has_changed = cx.data.dirty != dirty;
    let effect = match kind {
        _ if result.is_err() => None,
        // No write may be skipped for one whose place in the order is unknown.
        _ if cx
            .session
            .stamp
            .as_ref()
            .is_some_and(|stamp| stamp.may_be_older) =>
        {
            Some(Effect::Edited)
        }
        WriteKind::Deletion | WriteKind::Overwrite if depends_on_old_value(cx, args) => {
            Some(Effect::Created)
        }
        WriteKind::Deletion => Some(if has_changed {
            Effect::Deleted
        } else {
            Effect::FoundMissing
        }),
        _ if !has_changed => None,
        WriteKind::Overwrite => Some(Effect::Overwritten),
        WriteKind::Other
            if spec.kind == WriteKind::Overwrite || count_entries(cx, spec, args) > entries =>
        {
            Some(Effect::Created)
        }
        // The remaining idempotent writes change only a TTL.
        WriteKind::Other => Some(if (spec.is_idempotent)(args) {
            Effect::Touched
        } else {
            Effect::Edited
        }),
    };
    let now_ms = cx.worker.mono_ms().cast_signed();
    visit_keys(spec, args, |name| {
        let key = cx.data.key(name);
        let was_missing = missing.pop() == Some(true) && effect == Some(Effect::Deleted);
        if let Some(effect) = if was_missing {
            Some(Effect::FoundMissing)
        } else {
            effect
        } && !cx.is_overtaken(&key)
            && !cx.worker.late_fills.contains(name)
            && let Some(shard) = cx.data.guard(key.shard)
        {
            shard.history.record(key.hashed, effect, &arrival, now_ms);
        }
    });
    if arrival.wait != Wait::None {
        cx.worker.overtaken_keys = Vec::new();
    }
    result
}

/// Whether an invalidation keeps the TTL, or belongs to a transaction or script that may have read
/// the key.
#[inline]
fn depends_on_old_value(cx: &Cx<'_>, args: Args<'_>) -> bool {
    cx.data.keeps_locks && cx.data.hits.get() + cx.data.misses.get() > 0
        || (3..args.len()).any(|at| args[at].eq_ignore_ascii_case(b"keepttl"))
}

/// The entries in the shard of a write with one key. If they grow, it has created the key.
fn count_entries(cx: &Cx<'_>, spec: &Spec, args: Args<'_>) -> Option<usize> {
    let name = args.get(spec.single_key).filter(|_| spec.single_key != 0)?;
    Some(
        cx.data
            .existing_db(&cx.data.key(name))
            .map_or(0, |db| db.entries()),
    )
}

/// Prepares one key for a write that has waited.
#[cold]
fn meet_fate(cx: &mut Cx<'_>, name: &[u8], kind: WriteKind, arrival: &Arrival) {
    let key = cx.data.key(name);
    let Some(later) = cx
        .data
        .guard(key.shard)
        .map(|shard| shard.history.later(key.hashed, arrival))
    else {
        return;
    };
    let fate = match fate(arrival.wait, kind, later, cx.data.db == 0) {
        // A write with several keys may have moved data there.
        Fate::EvictIfCreated
            if cx.command.spec.kind == WriteKind::Other && cx.command.spec.single_key == 0 =>
        {
            Fate::Run
        }
        // Just before that deletion, SET NX would have failed. Other commands ignore the mark, and
        // run.
        Fate::Run
            if arrival.wait == Wait::Held
                && kind == WriteKind::Other
                && cx.command.spec.kind == WriteKind::Overwrite
                && later == Later::Replaced(Effect::Deleted) =>
        {
            Fate::Skip
        }
        fate => fate,
    };
    match fate {
        Fate::Run => {}
        Fate::Skip => cx.worker.overtaken_keys.push(key.hashed.hash),
        Fate::Evict => {
            cx.worker.overtaken_keys.push(key.hashed.hash);
            if is_evictable(cx, name) {
                evict(cx, &key);
            }
        }
        Fate::EvictAfterwards | Fate::EvictIfCreated => {
            if is_evictable(cx, name)
                && (fate == Fate::EvictAfterwards || cx.data.find(&key).is_none())
            {
                cx.worker.late_fills.insert(name.into());
            }
        }
    }
}

/// Whether a miss is allowed. With `cluster-write-acks all`, the operator has asked that a failure
/// loses no write.
fn is_evictable(cx: &Cx<'_>, name: &[u8]) -> bool {
    let config = cx.worker.config();
    config.cluster_write_acks != WriteAcks::All && may_evict(cx.hub, config, cx.data.db, name)
}

fn evict(cx: &mut Cx<'_>, key: &Key<'_>) {
    cx.record_deletion(key);
    let Some(found) = cx.data.find_for_update(key) else {
        return;
    };
    // Applications keep queues in the other databases, whose loss is more than a miss.
    if cx.data.db != 0 && cx.data.db(key).value_type(found) != ValueType::String {
        return;
    }
    cx.data.db(key).remove(key.hashed, found);
    cx.data.notify(EventClass::Evicted, "evicted", key.bytes);
    let count = cx
        .hub
        .cluster
        .gateway
        .late_evictions
        .fetch_add(1, Ordering::Relaxed)
        + 1;
    if count.is_power_of_two() {
        warn!(
            "evicted a key whose value may be old, because a write that has waited cannot take its place among the \
             key's other writes; larder_gateway_late_evictions_total is now {count}"
        );
    }
}

/// Evicts the keys that the request has filled too late. Call it at the end of the request, before
/// its shards are unlocked.
#[inline(always)]
pub(crate) fn evict_late_fills(cx: &mut Cx<'_>) {
    if !cx.worker.late_fills.is_empty() {
        evict_listed(cx);
    }
}

#[cold]
fn evict_listed(cx: &mut Cx<'_>) {
    for name in std::mem::take(&mut cx.worker.late_fills) {
        let key = cx.data.key(&name);
        // A long script has released its shards, and other clients may have written the key since.
        if cx.data.guard(key.shard).is_some() {
            evict(cx, &key);
        }
    }
}

/// Adds a flush or purge of a database to the history, if this is a cluster node. All or none of
/// its shards must be locked.
pub(crate) fn record_purge(cx: &mut Cx<'_>, db: usize) {
    if cx.worker.is_cluster_member {
        let arrival = arrival(cx);
        for number in cx.hub.keyspace.map_of(db).database_shards() {
            cx.data
                .with_shard(number, |shard| shard.history.record_purge(&arrival));
        }
    }
}
