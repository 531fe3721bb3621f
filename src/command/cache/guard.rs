//! GUARD: stampede protection for clients that know only GET and SET. This file has the reads, and
//! [`fill`](super::fill) the writes.
//!
//! Invariant: no reply holds a value after its TTL, and no lock is granted while it is held. GUARD only delays a reply
//! for a bounded time, or makes a value that was loaded from a source expire slightly early.
//!
//! A miss opens a lease, and later readers wait for its fill. Shortly before a filled value expires, one reader gets
//! null and a lease, while the others get the value. Scripts, transactions and replicas see none of this.

use crate::base::rules::counts::cost_percentile_ms;
use crate::base::rules::lookup::Rule;
use crate::command::cache::fill::COST_MAX_MS;
use crate::command::cache::refresh::is_refresh_time;
use crate::command::core::context::Cx;
use crate::command::core::pending_wait::FillWait;
use crate::command::data::string::{get_string, write_value};
use crate::command::dispatch::wait::{self, FillOutcome};
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::store::db::Found;
use crate::store::key::Key;
use crate::store::observe::fill_leases::{Grant, Period};

/// Time after a miss until which other readers wait. Rails times out after a second.
pub const GUARD_WAIT_MS: u64 = 500;
/// Shortest lease. A lease is twice as long as the loads are known to take, up to [`COST_MAX_MS`].
const LEASE_MIN_MS: u64 = 1_000;
/// Share of a rule's loads, in percent, by which the length of its leases is chosen. A key that is written long after a
/// miss, such as a session, must not lengthen all leases.
const COVERED_LOADS_PERCENT: u64 = 90;

/// The result of a read under GUARD.
pub enum GuardedRead {
    /// The handler replies with this entry.
    Entry(Option<Found>),
    /// The client waits for a fill. The handler returns at once.
    Waiting,
}

/// Returns the rule of a key, if it has GUARD and that applies to the running command.
pub(super) fn guarding_rule<'a>(cx: &Cx<'a>, key: &Key<'_>) -> Option<&'a Rule> {
    // Expired entries are kept on a replica and during a pause of writes, where no fill can come.
    if cx.data.keeps_locks || cx.data.keeps_expired {
        return None;
    }
    cx.data.rule(key.bytes).filter(|rule| rule.options.guard)
}

/// Runs GET on a server with rules.
///
/// # Errors
/// `WRONGTYPE`.
#[inline(never)]
pub fn get(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<(), Error> {
    if let GuardedRead::Entry(found) = read(cx, key)? {
        let found = found.filter(|&found| !refreshes_early(cx, key, found));
        write_value(cx.reply, cx.data.read_db(key), found);
    }
    Ok(())
}

/// Finds the string of a key. At a miss, the client waits for the fill or gets the lease.
///
/// # Errors
/// `WRONGTYPE`.
#[inline(always)]
pub fn read(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<GuardedRead, Error> {
    // A read that goes on waiting is not counted as another miss.
    let has_waited = wait::has_waited(cx);
    if has_waited && waits_for_key(cx, key)? {
        return Ok(GuardedRead::Waiting);
    }
    let found = get_string(cx, key)?;
    if found.is_none() {
        if waits_for_key(cx, key)? {
            return Ok(GuardedRead::Waiting);
        }
        record_miss(cx, key);
    } else if has_waited {
        cx.worker.stats.saved_loads.add(1);
    }
    Ok(GuardedRead::Entry(found))
}

/// Runs MGET on a server with rules.
///
/// A client that waits takes no leases, because others would wait for loads that have not begun.
///
/// # Errors
/// As [`wait::wait_for_fill`].
#[inline(never)]
pub fn mget(cx: &mut Cx<'_>, names: Args<'_>) -> Result<(), Error> {
    let outcome = wait_for_keys(cx, names.iter())?;
    if outcome == FillOutcome::Blocked {
        return Ok(());
    }
    let misses_before = cx.data.misses;
    cx.reply.array(names.len());
    for name in names.iter() {
        let key = cx.data.key(name);
        let found = match get_string(cx, &key) {
            // A value of another type counts as missing, but no client will fill it.
            Err(_) => None,
            Ok(found) if outcome == FillOutcome::Provisional => found,
            Ok(Some(found)) => (!refreshes_early(cx, &key, found)).then_some(found),
            Ok(None) => {
                record_miss(cx, &key);
                None
            }
        };
        write_value(cx.reply, cx.data.read_db(&key), found);
    }
    if cx.data.misses == misses_before && wait::has_waited(cx) {
        cx.worker.stats.saved_loads.add(1);
    }
    Ok(())
}

/// Returns whether an existing key counts as missing for EXISTS and SET NX, because a reader got null for it. Flask
/// checks a null with EXISTS, and Django fills with NX. A lock is never refreshed early, so this frees none.
#[inline]
pub fn hides(cx: &mut Cx<'_>, key: &Key<'_>) -> bool {
    cx.data.rules.is_some()
        && guarding_rule(cx, key).is_some()
        && cx
            .data
            .db(key)
            .fill_lease(key.bytes)
            .is_some_and(|lease| lease.grant == Grant::EarlyRefresh && lease.is_open(cx.now_ms))
}

/// Makes the reader of one key wait, if it should. Returns whether that has ended the request.
#[inline(never)]
fn waits_for_key(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<bool, Error> {
    let outcome = wait_for_keys(cx, [key.bytes].into_iter())?;
    if outcome == FillOutcome::Provisional {
        cx.reply.null();
    }
    Ok(outcome != FillOutcome::Unawaited)
}

/// Makes a reader wait for those of its keys that other clients are loading.
fn wait_for_keys<'k>(cx: &mut Cx<'_>, names: impl Iterator<Item = &'k [u8]>) -> Result<FillOutcome, Error> {
    let mut awaited = Vec::new();
    let mut recheck_ms = u64::MAX;
    for name in names {
        let key = cx.data.key(name);
        if let Some(wait) = wait_period(cx, &key) {
            awaited.push(name);
            recheck_ms = recheck_ms.min(wait.end_ms());
        }
    }
    // A client with requests on other nodes sends several at a time, so it may be sharing its connection.
    if awaited.is_empty() || cx.session.pending_remote_view() != 0 {
        return Ok(FillOutcome::Unawaited);
    }
    wait::wait_for_fill(cx, &awaited, GUARD_WAIT_MS, FillWait { recheck_ms, ends_at_input: true })
}

/// Returns the period in which this client waits for the fill of a key, if it lasts now.
fn wait_period(cx: &mut Cx<'_>, key: &Key<'_>) -> Option<Period> {
    guarding_rule(cx, key)?;
    let db = cx.data.read_db(key);
    let lease = db.fill_lease(key.bytes).filter(|lease| lease.is_open(cx.now_ms))?;
    let wait = Period { length_ms: lease.period.length_ms.min(GUARD_WAIT_MS), ..lease.period };
    let is_awaited = wait.lasts(cx.now_ms)
        && lease.grant != Grant::EarlyRefresh
        && lease.holder != cx.session.connection_id()
        && !lease.follows_unfilled
        && db.peek_live(key, cx.now_ms).is_none();
    is_awaited.then_some(wait)
}

/// Records that this client loads a missing key. It gets the lease, unless another one has it.
#[inline(never)]
fn record_miss(cx: &mut Cx<'_>, key: &Key<'_>) {
    let Some(rule) = guarding_rule(cx, key) else { return };
    // Some frameworks read twice. After an early null they have found the value again, and have loaded nothing.
    let db = cx.data.db(key);
    let lease = db.fill_lease(key.bytes).filter(|lease| lease.grant != Grant::EarlyRefresh);
    if lease.is_some_and(|lease| lease.is_open(cx.now_ms)) {
        return db.record_further_load(key.bytes, cx.now_ms);
    }
    let cost_ms = cost_percentile_ms(&rule.stats.costs(), COVERED_LOADS_PERCENT);
    open_lease(cx, key, Grant::Miss, cost_ms.unwrap_or(0));
}

/// Returns whether this reader is chosen to reload an entry, and so gets null.
#[inline(always)]
fn refreshes_early(cx: &mut Cx<'_>, key: &Key<'_>, found: Found) -> bool {
    is_refresh_time(cx.data.read_db(key), found, cx.now_ms) && begin_refresh(cx, key, found)
}

#[cold]
fn begin_refresh(cx: &mut Cx<'_>, key: &Key<'_>, found: Found) -> bool {
    let Some(rule) = guarding_rule(cx, key) else { return false };
    let db = cx.data.db(key);
    if db.fill_lease(key.bytes).is_some_and(|lease| lease.is_open(cx.now_ms)) {
        return false;
    }
    let cost_ms = u64::from(db.attributes(found).cost_ms());
    open_lease(cx, key, Grant::EarlyRefresh, cost_ms);
    rule.stats.early_refreshes.increment();
    true
}

fn open_lease(cx: &mut Cx<'_>, key: &Key<'_>, grant: Grant, cost_ms: u64) {
    let period = Period { start_ms: cx.now_ms, length_ms: (2 * cost_ms).clamp(LEASE_MIN_MS, COST_MAX_MS) };
    let bytes_max = cx.hub.keyspace.fill_leases_bytes_max();
    cx.data.db(key).open_fill_lease(key.bytes, grant, cx.session.connection_id(), period, bytes_max);
}
