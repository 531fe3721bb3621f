//! Eviction: frees memory by the policy, in slices that are bounded because they run under a
//! shard's lock.
//!
//! Each entry that this node may evict is in a *queue*, which is ordered by the *ranks* of its
//! entries. A rank is a time, so those of different shards and databases can be compared. The next
//! victim is the *head* with the lowest rank among all their queues.
//!
//! | policies | queues | rank |
//! |---|---|---|
//! | LRU | small | the last access |
//! | LFU, which is S3-FIFO | small and main | when the entry has joined its queue |
//! | `volatile-ttl` | small | the expiration |
//! | random | small | the last access, which decides only if no draw finds an evictable entry |
//!
//! A replica evicts no entry of its primary's slots: the primary does, and sends the removal.
//!
//! ```text
//! policy    the maxmemory policies             state    the queues of a database, and who belongs there
//! clock     the time of accesses               victims  removes the victims of one database
//! queue     entries in the order of rank       search   chooses the shard and the database
//! min_tree  the least of many numbers          s3fifo   the decisions of the LFU policies
//! pinned    keys with the rule EVICT no        ghost    fingerprints of evicted keys
//! reports   what the search knows of each shard
//! ```

pub(crate) mod clock;
pub(crate) mod ghost;
mod min_tree;
pub mod pinned;
pub mod policy;
pub(crate) mod queue;
pub(crate) mod reports;
pub(crate) mod s3fifo;
pub(crate) mod search;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod victims;
