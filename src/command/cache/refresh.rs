//! The time for the early refresh of a value whose load has a known cost.

use crate::store::db::{Db, Found};

/// The early refresh begins this many times the cost before the end of the TTL.
pub(super) const WINDOW_COSTS: u64 = 2;

/// Returns whether an entry was filled, and its TTL ends so soon that a client should reload it.
#[inline(always)]
pub fn is_refresh_time(db: &Db, found: Found, now_ms: u64) -> bool {
    let attributes = db.attributes(found);
    !attributes.is_empty()
        && db.expires_at_ms(found).is_some_and(|expires_at_ms| {
            expires_at_ms <= now_ms + WINDOW_COSTS * u64::from(attributes.cost_ms())
        })
}
