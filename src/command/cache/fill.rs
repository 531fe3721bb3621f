//! The start and the end of a fill lease: SET with LEASE, writes under GUARD, and deletions.
//!
//! GUARD only learns from a write. With a token or under REFRESH, a fill also stores the cost of
//! its load with the value. That marks the value for an early refresh, so a write that may be a
//! lock stores none.

use crate::core::context::Cx;
use larder_base::clock::millis;
use larder_cache_policy::prefix_rules::lookup::Rule;
use larder_hub::cache::key_shapes::{KeyAt, WAIT_MAX};
use larder_resp::args::Args;
use larder_store::db::Db;
use larder_store::key::Key;
use larder_store::key_observers::fill_leases::{
    Evidence, FillLease, FillLeaseTerms, Grant, Period,
};

/// Shortest fill lease without a token.
const FILL_LEASE_MIN_MS: u64 = 1_000;
/// Longest load that GUARD recognises. A key that is written later after its first miss was polled,
/// not loaded.
const COST_MAX_MS: u64 = 10_000;
/// The early refresh begins this many times the cost before the end of the TTL.
pub(super) const WINDOW_COSTS: u64 = 2;
/// The TTL is at least this many times as long as the window of the early refresh.
const TTL_WINDOWS_MIN: u64 = 4;
/// Hexadecimal digits of a token.
pub(super) const TOKEN_DIGITS: usize = 16;

/// The length of a fill lease without a token, for loads that are known to take `cost_ms`.
pub(super) fn fill_lease_ms(cost_ms: u64) -> u64 {
    (2 * cost_ms).clamp(FILL_LEASE_MIN_MS, COST_MAX_MS)
}

/// Gives this client the fill lease of a key, for whose fill readers under GUARD wait `wait_ms`.
/// `None` if the key is too long.
pub(super) fn open_fill_lease<'c>(
    cx: &'c mut Cx<'_>,
    key: &Key<'_>,
    grant: Grant,
    length_ms: u64,
    wait_ms: u64,
) -> Option<&'c mut FillLease> {
    let period = Period {
        start_ms: cx.now_ms,
        length_ms,
    };
    let terms = FillLeaseTerms {
        grant,
        holder: cx.session.connection_id(),
        user: cx.session.user_id(),
        period,
        wait_ms,
    };
    let bytes_max = cx.hub.keyspace.fill_leases_bytes_max();
    cx.data
        .db(key)
        .fill_leases()
        .open(key.bytes, terms, bytes_max)
}

/// Returns the fill lease of a key if it is open.
#[inline]
pub(super) fn current_fill_lease<'d>(
    db: &'d Db,
    key: &Key<'_>,
    now_ms: u64,
) -> Option<&'d FillLease> {
    let fill_lease = db.observers().fill_lease(key.bytes)?;
    fill_lease.is_open(now_ms).then_some(fill_lease)
}

/// Returns the fill lease of a key if it is open and has this token.
pub(super) fn fill_lease_of_token(
    db: &Db,
    key: &Key<'_>,
    token: &[u8],
    now_ms: u64,
) -> Option<FillLease> {
    let digits = str::from_utf8(token)
        .ok()
        .filter(|digits| digits.len() == TOKEN_DIGITS)?;
    let grant = Grant::Token(u64::from_str_radix(digits, 16).ok()?);
    current_fill_lease(db, key, now_ms)
        .filter(|fill_lease| fill_lease.terms.grant == grant)
        .copied()
}

/// A write whose value is refreshed early.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fill {
    /// Time for which the value was being loaded.
    cost_ms: u64,
    has_token: bool,
}

impl Fill {
    /// Checks the token of a write with these tags. Returns `None` if the write is refused.
    #[inline(never)]
    pub(crate) fn with_token(
        cx: &mut Cx<'_>,
        key: &Key<'_>,
        token: &[u8],
        tags: Option<Args<'_>>,
    ) -> Option<Self> {
        let db = cx.data.db(key);
        if let Some(fill_lease) = fill_lease_of_token(db, key, token, cx.now_ms) {
            if !tags
                .into_iter()
                .flat_map(Args::iter)
                .any(|tag| db.fill_leases().is_purged_since(&fill_lease, tag))
            {
                let cost_ms = cx.now_ms.saturating_sub(fill_lease.terms.period.start_ms);
                return Some(Self {
                    cost_ms,
                    has_token: true,
                });
            }
            // The next caller can load the key at once.
            db.fill_leases().close(key.bytes);
        }
        if let Some(rule) = cx.data.rule(key.bytes) {
            rule.stats.refused_fills.increment();
        }
        None
    }

    /// Tells GUARD of a write without a token, also if its condition will fail. Returns a fill only
    /// under REFRESH. A write `is_unconditional` if it has neither a condition nor GET. Call it
    /// before the key is looked up for the write.
    #[inline]
    pub(crate) fn without_token(
        cx: &mut Cx<'_>,
        key: &Key<'_>,
        is_unconditional: bool,
    ) -> Option<Self> {
        cx.data.rules?;
        Self::of_last_fill_lease(cx, key, is_unconditional)
    }

    #[inline(never)]
    fn of_last_fill_lease(cx: &mut Cx<'_>, key: &Key<'_>, is_unconditional: bool) -> Option<Self> {
        let fill_lease = *cx.data.db(key).observers().fill_lease(key.bytes)?;
        let rule = cx.data.rule(key.bytes).filter(|rule| rule.options.guard)?;
        let now_ms = cx.now_ms;
        let costs_ms = [
            fill_lease.loading_since_ms,
            fill_lease.terms.period.start_ms,
        ]
        .map(|ms| now_ms.saturating_sub(ms));
        let cost_ms = costs_ms
            .into_iter()
            .find(|&cost_ms| cost_ms <= COST_MAX_MS)?;
        let is_in_time = fill_lease.accepts_unconditional_fill(now_ms);
        // A write after the fill lease teaches the rule that its fill leases are too short.
        if fill_lease.is_unfilled_miss() || is_in_time && fill_lease.is_open(now_ms) {
            count_fill(rule, cost_ms);
        }
        learn_from_write(cx, key, &fill_lease, cost_ms);
        let is_marked =
            rule.options.refresh && is_unconditional && is_in_time && !cx.data.keeps_locks;
        is_marked.then_some(Self {
            cost_ms,
            has_token: false,
        })
    }

    /// The cost to store with a value that has this expiration; 0 for no early refresh. The entry
    /// does not know the length of its TTL later, so the limit of the window applies here.
    pub(crate) fn stored_cost_ms(self, expires_at_ms: Option<u64>, now_ms: u64) -> u16 {
        let Some(expires_at_ms) = expires_at_ms else {
            return 0;
        };
        let most_ms = expires_at_ms.saturating_sub(now_ms) / (TTL_WINDOWS_MIN * WINDOW_COSTS);
        u16::try_from(self.cost_ms.max(1).min(most_ms)).unwrap_or(u16::MAX)
    }

    /// Records the fill, after the value was stored.
    pub(crate) fn finish(self, cx: &mut Cx<'_>, key: &Key<'_>) {
        if self.has_token {
            cx.data.db(key).fill_leases().close(key.bytes);
            if let Some(rule) = cx.data.rule(key.bytes) {
                count_fill(rule, self.cost_ms);
            }
        } else if let Some(fill_lease) = cx.data.db(key).fill_leases().get_mut(key.bytes) {
            fill_lease.record_unconditional_fill();
        }
    }
}

fn count_fill(rule: &Rule, cost_ms: u64) {
    rule.stats.fills.increment();
    rule.stats.record_cost(cost_ms);
}

/// Tells the shape of a key about a write that comes `cost_ms` after the miss.
///
/// Two readers and one write do not show that waiting would have paid: in Celery, the second reader
/// is the one that writes. Only a second write, from another connection, is a load that waiting
/// would have saved.
fn learn_from_write(cx: &mut Cx<'_>, key: &Key<'_>, fill_lease: &FillLease, cost_ms: u64) {
    let writer = cx.session.connection_id();
    if fill_lease.is_unfilled_miss() {
        let is_contended = fill_lease.waiters > 0 || fill_lease.evidence != Evidence::None;
        cx.hub
            .key_shapes
            .record_fill(cx.key_at(key, fill_lease.terms.user), cost_ms, is_contended);
    }
    let evidence = match fill_lease.evidence {
        Evidence::SecondMiss if fill_lease.is_unfilled_miss() && cost_ms < millis(WAIT_MAX) => {
            Evidence::FilledBy(writer)
        }
        Evidence::FilledBy(first) if first != writer && fill_lease.last_load.lasts(cx.now_ms) => {
            cx.hub
                .key_shapes
                .record_needless_load(cx.key_at(key, fill_lease.terms.user));
            Evidence::Used
        }
        _ => return,
    };
    if let Some(fill_lease) = cx.data.db(key).fill_leases().get_mut(key.bytes) {
        fill_lease.evidence = evidence;
    }
}

impl<'a> Cx<'a> {
    /// Stops the fills of a key that the command deletes, whether the key exists or not. A handler
    /// calls it before it removes the key.
    pub(crate) fn record_deletion(&mut self, key: &Key<'_>) {
        self.data.db(key).record_deletion(key, self.now_ms);
    }

    /// Returns the rule of a key, if it has GUARD and that applies to the running read.
    pub(super) fn guarding_rule(&self, key: &Key<'_>) -> Option<&'a Rule> {
        // Expired entries are kept on a replica and during a pause of writes, where no fill can
        // come.
        if self.data.keeps_locks || self.data.keeps_expired {
            return None;
        }
        self.data.rule(key.bytes).filter(|rule| rule.options.guard)
    }

    pub(super) fn key_at<'k>(&self, key: &Key<'k>, user: u64) -> KeyAt<'k> {
        KeyAt {
            db: self.data.db,
            user,
            key: key.bytes,
            now: self.unix_time(),
        }
    }

    /// Counts a wait for a fill that has ended. `timed_out_ms` is its length if it has ended
    /// without one.
    pub(super) fn count_wait(&self, rule: Option<&Rule>, timed_out_ms: Option<u64>) {
        self.worker.stats.fill_waits.add(1);
        self.worker
            .stats
            .fill_wait_timeouts
            .add(timed_out_ms.is_some().into());
        if let Some(rule) = rule {
            rule.stats.record_wait(timed_out_ms);
        }
    }
}
