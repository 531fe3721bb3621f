//! Fresh, stale and expired entries.
//!
//! An entry with a stale window stays in the index after its TTL, for GETLEASE alone. To all
//! observers, the key expires at its TTL. The entry is then *marked*, and moves within the expiry
//! index to the end of its window. Its later removal is no event. So the *deadline* of an entry,
//! its place in the expiry index, is its expiration until it is marked, and the end of its window
//! afterwards.
//!
//! The mark is the state of one node. An entry that arrives from another node or a snapshot has
//! none.

use crate::entry;
use crate::string_attributes::window_end_ms;

/// The deadline of the entry in a cell, in Unix ms; `None` if it has no expiration.
#[inline]
pub(crate) fn deadline_ms(cell: &[u8], origin_ms: u64) -> Option<u64> {
    let expires_at_ms = entry::expires_at_ms(cell, origin_ms)?;
    if entry::is_marked_stale(cell) {
        return Some(window_end_ms(
            expires_at_ms,
            entry::attributes(cell).stale_seconds(),
        ));
    }
    Some(expires_at_ms)
}
