//! The early refresh of a value whose load has a known cost: shortly before its TTL ends, one
//! client reloads it.
//!
//! GETLEASE gives that client a token. An ordinary read can only get null, which ends the key early
//! for that client. So it happens only under the option REFRESH, with which the operator has
//! declared the keys to be copies.

use crate::cache::fill::{WINDOW_COSTS, current_fill_lease, fill_lease_ms, open_fill_lease};
use crate::core::context::Cx;
use larder_store::db::{Db, Found};
use larder_store::key::Key;
use larder_store::key_observers::fill_leases::Grant;

/// Returns whether an entry was filled, and its TTL ends so soon that a client should reload it.
#[inline(always)]
pub(crate) fn is_refresh_time(db: &Db, found: Found, now_ms: u64) -> bool {
    let attributes = db.attributes(found);
    !attributes.is_empty()
        && db.expires_at_ms(found).is_some_and(|expires_at_ms| {
            expires_at_ms <= now_ms + WINDOW_COSTS * u64::from(attributes.cost_ms())
        })
}

/// Returns whether this reader is chosen to reload an entry, and so gets null.
#[inline(always)]
pub(super) fn refreshes_early(cx: &mut Cx<'_>, key: &Key<'_>, found: Found) -> bool {
    is_refresh_time(cx.data.read_db(key), found, cx.now_ms) && begin_refresh(cx, key, found)
}

#[cold]
fn begin_refresh(cx: &mut Cx<'_>, key: &Key<'_>, found: Found) -> bool {
    let Some(rule) = cx.guarding_rule(key).filter(|rule| rule.options.refresh) else {
        return false;
    };
    let db = cx.data.db(key);
    if current_fill_lease(db, key, cx.now_ms).is_some() {
        return false;
    }
    let cost_ms = u64::from(db.attributes(found).cost_ms());
    open_fill_lease(cx, key, Grant::EarlyRefresh, fill_lease_ms(cost_ms), 0);
    rule.stats.early_refreshes.increment();
    true
}

/// Returns whether an existing key counts as missing for EXISTS and SET NX, because a reader got
/// null for it. Flask checks a null with EXISTS, and Django fills with NX.
#[inline]
pub(crate) fn hides(cx: &mut Cx<'_>, key: &Key<'_>) -> bool {
    cx.data.rules.is_some()
        && cx
            .guarding_rule(key)
            .is_some_and(|rule| rule.options.refresh)
        && current_fill_lease(cx.data.db(key), key, cx.now_ms)
            .is_some_and(|fill_lease| fill_lease.terms.grant == Grant::EarlyRefresh)
}
