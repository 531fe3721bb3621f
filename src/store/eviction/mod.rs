//! Eviction: frees memory by the policy, in slices that are bounded because they run under the
//! shard's lock.
//!
//! A replica evicts no entry of its primary's slots: the primary does, and sends the removal. The
//! S3-FIFO queues have exactly the entries that this node may evict, whatever the policy. So they
//! also say whether there are any.
//!
//! ```text
//! policy     the maxmemory policies        fifo    one queue of entries
//! s3fifo     the policies LRU and LFU      ghost   fingerprints of evicted keys
//! decisions  its choices, without queues   pinned  keys with the rule EVICT no
//! state      the evictable entries         victims chooses and removes them
//! eras       the promise of LRU for short keys
//! ages       the place of an old entry that becomes evictable
//! ```
//!
//! `keyspace/rounds.rs` chooses the shard to evict from.

mod ages;
pub(super) mod decisions;
pub(crate) mod eras;
pub(super) mod fifo;
pub(crate) mod ghost;
pub mod pinned;
pub mod policy;
pub mod s3fifo;
pub(super) mod state;
pub mod victims;
