//! Expirations of keys and of hash fields.
//!
//! ```text
//! by_time      entry handles ordered by expiration time
//! active       removes expired keys and hash fields in the background
//! stale        entries that stay for a stale window after their TTL
//! hash_fields  the index of hashes whose fields expire
//! handle_set   a small set of entry handles
//! ```

pub(super) mod active;
pub(super) mod by_time;
pub(super) mod handle_set;
pub(super) mod hash_fields;
pub(super) mod stale;
