//! The writes that meet a fill lease: SET with LEASE, writes under GUARD, and deletions.
//!
//! A fill stores the cost of its load with the value. That marks the value for an early refresh, so a write that may be
//! a lock stores none.

use crate::command::cache::guard::guarding_rule;
use crate::command::cache::lease::lease_of_token;
use crate::command::cache::refresh::WINDOW_COSTS;
use crate::command::core::context::Cx;
use crate::resp::args::Args;
use crate::store::db::Db;
use crate::store::key::Key;
use crate::store::observe::fill_leases::FillLease;

/// Longest load that GUARD recognises. A key that is written later after its first miss was polled, not loaded.
pub(super) const COST_MAX_MS: u64 = 10_000;
/// The TTL is at least this many times as long as the window of the early refresh.
const TTL_WINDOWS_MIN: u64 = 4;
/// Longest TTL of a value that may have been loaded before a deletion of its key.
const OUTDATED_TTL_MS: u64 = 1_000;

/// The effect of the key's lease on a write. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fill {
    /// Time for which the value was being loaded.
    cost_ms: u64,
    /// The write is the first one after the miss, so it shows the cost of a load.
    is_first: bool,
    kind: FillKind,
    may_be_outdated: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FillKind {
    /// The write comes after the lease, or may be a lock.
    #[default]
    Unmarked,
    /// A plain write within a lease of GUARD.
    Plain,
    WithToken,
}

impl Fill {
    /// Checks the token of a write with these tags. Returns `None` if the write is refused.
    #[inline(never)]
    pub fn with_token(cx: &mut Cx<'_>, key: &Key<'_>, token: &[u8], tags: Option<Args<'_>>) -> Option<Self> {
        let db = cx.data.db(key);
        let lease = lease_of_token(db, key, token, cx.now_ms);
        match lease {
            Some(lease) if !has_purged_tag(db, &lease, tags) => {
                let cost_ms = cx.now_ms.saturating_sub(lease.period.start_ms);
                return Some(Self {
                    cost_ms,
                    is_first: true,
                    kind: FillKind::WithToken,
                    may_be_outdated: false,
                });
            }
            // The next caller can load the key at once.
            Some(_) => db.close_fill_lease(key.bytes),
            None => {}
        }
        if let Some(rule) = cx.data.rule(key.bytes) {
            rule.stats.refused_fills.increment();
        }
        None
    }

    /// Judges a write without a token; `None` unless the key is under GUARD and has had a lease. A write `is_plain`
    /// without a condition and without GET. Call it before the key is looked up for the write.
    #[inline]
    pub fn under_guard(
        cx: &mut Cx<'_>,
        key: &Key<'_>,
        is_plain: bool,
        tags: Option<Args<'_>>,
    ) -> Option<Self> {
        cx.data.rules?;
        Self::of_last_lease(cx, key, is_plain, tags)
    }

    #[inline(never)]
    fn of_last_lease(cx: &mut Cx<'_>, key: &Key<'_>, is_plain: bool, tags: Option<Args<'_>>) -> Option<Self> {
        let lease = cx.data.db(key).fill_lease(key.bytes)?;
        guarding_rule(cx, key)?;
        let now_ms = cx.now_ms;
        let mut costs_ms =
            [lease.loading_since_ms, lease.period.start_ms].into_iter().map(|ms| now_ms.saturating_sub(ms));
        let cost_ms = costs_ms.find(|&cost_ms| cost_ms <= COST_MAX_MS);
        let is_in_time = lease.accepts_plain_fill(now_ms);
        let is_purged = is_in_time && has_purged_tag(cx.data.db(key), &lease, tags);
        let is_deleted = lease.may_be_outdated(cx.session.connection_id(), now_ms);
        Some(Self {
            cost_ms: cost_ms.unwrap_or(0),
            // A write after the lease teaches the rule that its leases are too short.
            is_first: cost_ms.is_some() && (is_in_time && lease.is_open(now_ms) || lease.has_run_out(now_ms)),
            kind: if is_plain && is_in_time { FillKind::Plain } else { FillKind::Unmarked },
            // A shorter TTL would free a lock that is still held.
            may_be_outdated: is_plain && (is_deleted || is_purged),
        })
    }

    /// The expiration to store instead of the requested one, both in Unix ms.
    pub fn expires_at_ms(self, requested_ms: Option<u64>, now_ms: u64) -> Option<u64> {
        let latest_ms = if self.may_be_outdated { now_ms + OUTDATED_TTL_MS } else { u64::MAX };
        requested_ms.map(|requested_ms| requested_ms.min(latest_ms))
    }

    /// The cost to store with a value that has this expiration; 0 for no early refresh. The entry does not know the
    /// length of its TTL later, so the limit of the window applies here.
    pub fn stored_cost_ms(self, expires_at_ms: Option<u64>, now_ms: u64) -> u16 {
        let Some(expires_at_ms) = expires_at_ms.filter(|_| self.kind != FillKind::Unmarked) else { return 0 };
        let most_ms = expires_at_ms.saturating_sub(now_ms) / (TTL_WINDOWS_MIN * WINDOW_COSTS);
        u16::try_from(self.cost_ms.max(1).min(most_ms)).unwrap_or(u16::MAX)
    }

    /// Records the fill, after the value was stored.
    pub fn finish(self, cx: &mut Cx<'_>, key: &Key<'_>) {
        match self.kind {
            FillKind::Unmarked => {}
            FillKind::Plain => cx.data.db(key).record_plain_fill(key.bytes),
            FillKind::WithToken => cx.data.db(key).close_fill_lease(key.bytes),
        }
        if self.is_first
            && let Some(rule) = cx.data.rule(key.bytes)
        {
            rule.stats.fills.increment();
            rule.stats.record_cost(self.cost_ms);
        }
    }
}

/// Returns whether one of the tags of a write may have been purged since a lease was opened.
fn has_purged_tag(db: &Db, lease: &FillLease, tags: Option<Args<'_>>) -> bool {
    tags.into_iter().flat_map(Args::iter).any(|tag| db.is_purged_since(lease, tag))
}

impl Cx<'_> {
    /// Stops the fills of a key that the command deletes, whether the key exists or not. A handler calls it before it
    /// removes the key.
    pub fn record_deletion(&mut self, key: &Key<'_>) {
        self.data.db(key).record_deletion(key, self.session.connection_id(), self.now_ms);
    }
}
