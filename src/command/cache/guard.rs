//! GUARD: stampede protection for clients that know only GET and SET. This file has the reads, and
//! [`fill`](super::fill) the writes.
//!
//! Invariant: GUARD only delays a read, for a bounded time. The reply is that of a request which
//! arrives at the end of the wait. Only the option REFRESH changes replies; see
//! [`refresh`](super::refresh).
//!
//! A miss opens a fill lease, and later readers wait for its fill, for as long as the
//! [shape](larder_hub::cache::key_shapes) of the key allows. Scripts, transactions and replicas
//! never wait. A read counts as a hit or a miss when it arrives, and not again when it is repeated.

use crate::cache::fill::{current_fill_lease, fill_lease_ms, open_fill_lease};
use crate::cache::refresh::refreshes_early;
use crate::core::context::Cx;
use crate::core::wait::blocked::FillWait;
use crate::data::string::{require_string, write_value};
use crate::dispatch::block_client::{self, FillOutcome};
use larder_base::clock::millis;
use larder_cache_policy::prefix_rules::counts::cost_percentile_ms;
use larder_cache_policy::prefix_rules::lookup::Rule;
use larder_hub::cache::key_shapes::{EndedWait, WAIT_MAX};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::db::Found;
use larder_store::key::Key;
use larder_store::key_observers::fill_leases::{Evidence, Grant, Period};

/// Share of a rule's loads, in percent, by which the length of its fill leases is chosen. A key
/// that is written long after a miss, such as a session, must not lengthen all fill leases.
const COVERED_LOADS_PERCENT: u64 = 90;

/// The result of a read under GUARD.
pub(crate) enum GuardedRead {
    /// The handler replies with this entry.
    Entry(Option<Found>),
    /// The client waits for a fill. The handler returns at once.
    Waiting,
}

/// Whether a GET that finds its key needs more than the reply: it may be chosen for an early
/// refresh, or end a wait.
#[inline(always)]
pub(crate) fn concerns_hits(cx: &Cx<'_>) -> bool {
    cx.data
        .rules
        .is_some_and(|rules| rules.has_refresh() || block_client::has_waited(cx))
}

/// Runs GET, if GUARD [concerns its hits](concerns_hits).
///
/// # Errors
/// `WRONGTYPE`.
#[inline(never)]
pub(crate) fn get(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<(), Error> {
    if let GuardedRead::Entry(found) = read(cx, key)? {
        let found = found.filter(|&found| !refreshes_early(cx, key, found));
        write_value(cx.reply, cx.data.read_db(key), found);
    }
    Ok(())
}

/// Finds the string of a key. At a miss, the client waits for the fill or gets the fill lease.
///
/// # Errors
/// `WRONGTYPE`.
#[inline(always)]
pub(crate) fn read(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<GuardedRead, Error> {
    if !block_client::has_waited(cx)
        && let Some(found) = cx.data.get(key)
    {
        return require_string(cx, key, Some(found)).map(GuardedRead::Entry);
    }
    read_after_miss(cx, key)
}

/// Goes on with a read that has missed, just now or before a wait.
///
/// # Errors
/// `WRONGTYPE`.
#[inline(never)]
pub(crate) fn read_after_miss(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<GuardedRead, Error> {
    let outcome = wait_for_keys(cx, [key.bytes].into_iter())?;
    if outcome == FillOutcome::Provisional {
        cx.reply.null();
    }
    if outcome != FillOutcome::Unawaited {
        return Ok(GuardedRead::Waiting);
    }
    let mut found = None;
    if block_client::has_waited(cx) {
        cx.data.stop_counting_reads();
        found = cx.data.get(key);
    }
    finish_read(cx, key, found);
    require_string(cx, key, found).map(GuardedRead::Entry)
}

/// Runs MGET on a server with rules.
///
/// A client that waits takes no fill leases, because others would wait for loads that have not
/// begun. That holds only within a slot of a cluster, because the gateway sends one request for
/// each.
///
/// # Errors
/// As [`block_client::wait_for_fill`].
#[inline(never)]
pub(crate) fn mget(cx: &mut Cx<'_>, names: Args<'_>) -> Result<(), Error> {
    let outcome = wait_for_keys(cx, names.iter())?;
    if block_client::has_waited(cx) {
        cx.data.stop_counting_reads();
    }
    let mark = cx.reply.mark();
    cx.reply.array(names.len());
    for name in names.iter() {
        let key = cx.data.key(name);
        let mut found = cx.data.get(&key);
        if outcome == FillOutcome::Unawaited {
            finish_read(cx, &key, found);
            found = found.filter(|&found| !refreshes_early(cx, &key, found));
        }
        // A value of another type is written as null.
        write_value(cx.reply, cx.data.read_db(&key), found);
    }
    if outcome == FillOutcome::Blocked {
        cx.reply.truncate_to(mark);
    }
    Ok(())
}

/// Makes a reader wait for those of its keys that other clients are loading.
fn wait_for_keys<'k>(
    cx: &mut Cx<'_>,
    names: impl Iterator<Item = &'k [u8]>,
) -> Result<FillOutcome, Error> {
    let mut awaited = Vec::new();
    let mut recheck_ms = u64::MAX;
    for name in names {
        let key = cx.data.key(name);
        if let Some(wait) = wait_period(cx, &key) {
            awaited.push(name);
            recheck_ms = recheck_ms.min(wait.end_ms());
        }
    }
    // A client with requests on other nodes sends several at a time, so it may be sharing its
    // connection.
    if awaited.is_empty() || cx.session.has_forwarded() {
        return Ok(FillOutcome::Unawaited);
    }
    let outcome = block_client::wait_for_fill(
        cx,
        &awaited,
        millis(WAIT_MAX),
        FillWait {
            recheck_ms,
            ends_at_input: true,
        },
    )?;
    if outcome != FillOutcome::Unawaited && !block_client::has_waited(cx) {
        for name in awaited {
            let key = cx.data.key(name);
            if let Some(fill_lease) = cx.data.db(&key).fill_leases().get_mut(name) {
                fill_lease.waiters += 1;
                fill_lease.arrivals_ms +=
                    cx.now_ms.saturating_sub(fill_lease.terms.period.start_ms);
            }
        }
    }
    Ok(outcome)
}

/// Returns the period in which this client waits for the fill of a key, if it lasts now.
fn wait_period(cx: &mut Cx<'_>, key: &Key<'_>) -> Option<Period> {
    cx.guarding_rule(key)?;
    let db = cx.data.read_db(key);
    let terms = current_fill_lease(db, key, cx.now_ms)?.terms;
    let wait = Period {
        length_ms: terms.wait_ms,
        ..terms.period
    };
    let is_awaited = wait.lasts(cx.now_ms)
        && terms.holder != cx.session.connection_id()
        && db.peek_live(key, cx.now_ms).is_none();
    is_awaited.then_some(wait)
}

/// Records a read that gets its reply now.
#[inline(always)]
fn finish_read(cx: &mut Cx<'_>, key: &Key<'_>, found: Option<Found>) {
    let has_waited = block_client::has_waited(cx);
    if (found.is_none() || has_waited)
        && let Some(rule) = cx.guarding_rule(key)
    {
        if has_waited {
            record_wait(cx, key, rule, found.is_some());
        }
        if found.is_none() {
            record_miss(cx, key, rule);
        }
    }
}

/// Counts the wait for a key, and lets its shape learn from the first one that ends.
#[cold]
fn record_wait(cx: &mut Cx<'_>, key: &Key<'_>, rule: &Rule, is_filled: bool) {
    // The client's next request has ended the wait. That is no sign of whether the fill would have
    // come.
    if wait_period(cx, key).is_some() {
        return;
    }
    let reader = cx.session.connection_id();
    let fill_lease = cx.data.db(key).fill_leases().get_mut(key.bytes);
    // MGET also has keys for which it has not waited, and a gateway reads all of them once more at
    // the end.
    let fill_lease = fill_lease.filter(|fill_lease| {
        fill_lease.ended_waiters < fill_lease.waiters && fill_lease.terms.holder != reader
    });
    let Some(fill_lease) = fill_lease else { return };
    fill_lease.ended_waiters += 1;
    let is_evidence = fill_lease.terms.grant == Grant::Miss
        && (is_filled || fill_lease.is_unfilled_miss())
        && std::mem::replace(&mut fill_lease.evidence, Evidence::Used) != Evidence::Used;
    // A gateway does not tell when its client began to wait. With the mean of all waiters, the sum
    // is right.
    let ended_ms = cx
        .now_ms
        .saturating_sub(fill_lease.terms.period.start_ms)
        .min(fill_lease.terms.wait_ms);
    let waited_ms = ended_ms.saturating_sub(fill_lease.arrivals_ms / fill_lease.waiters);
    let timed_out_ms = (!is_filled).then_some(waited_ms);
    let user = fill_lease.terms.user;
    cx.hub.key_shapes.record_wait(
        cx.key_at(key, user),
        EndedWait {
            timed_out_ms,
            is_evidence,
        },
    );
    cx.count_wait(Some(rule), timed_out_ms);
    cx.worker.stats.saved_loads.add(is_filled.into());
}

/// Records that this client loads a missing key. It gets the fill lease, unless another one has it.
#[inline(never)]
fn record_miss(cx: &mut Cx<'_>, key: &Key<'_>, rule: &Rule) {
    let now_ms = cx.now_ms;
    let reader = cx.session.connection_id();
    let mut unfilled_since_ms = None;
    // Some frameworks read twice. After an early null they have found the value again, and have
    // loaded nothing.
    let last = cx
        .data
        .db(key)
        .fill_leases()
        .get_mut(key.bytes)
        .filter(|last| last.terms.grant != Grant::EarlyRefresh);
    if let Some(last) = last {
        if last.is_open(now_ms) {
            last.last_load.start_ms = now_ms;
            if last.evidence == Evidence::None && last.terms.holder != reader {
                last.evidence = Evidence::SecondMiss;
            }
            return;
        }
        if last.is_unfilled_miss() && last.is_remembered(now_ms) {
            unfilled_since_ms = Some(last.loading_since_ms);
        }
    }
    // One key that is read often and never filled must not count against its shape again and again.
    let wait_ms = if unfilled_since_ms.is_some() {
        0
    } else {
        cx.hub
            .key_shapes
            .record_miss(cx.key_at(key, cx.session.user_id()))
    };
    let cost_ms = cost_percentile_ms(&rule.stats.costs(), COVERED_LOADS_PERCENT).unwrap_or(0);
    if let Some(fill_lease) = open_fill_lease(cx, key, Grant::Miss, fill_lease_ms(cost_ms), wait_ms)
    {
        fill_lease.loading_since_ms = unfilled_since_ms.unwrap_or(now_ms);
    }
}
