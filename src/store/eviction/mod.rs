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
//! | random, `volatile-ttl` | small | the last access, which decides only if all draws fail |
//!
//! A replica evicts no entry of its primary's slots: the primary does, and sends the removal.
//!
//! ```text
//! clock        the time of accesses
//! queue        entries in the order of rank
//! min_tree     the least of many numbers
//! state        the queues of a database, and who belongs there
//! pinned       keys that no node may evict
//! age          compares the oldest keys of primaries
//! victims      removes the victims of one database
//! search       chooses the shard and the database
//! reports      what the search knows of each shard and database
//! report_tree  finds the shard that is next, without reading all
//! sampling     random keys, and the pool of volatile-ttl
//! s3fifo       the decisions of the LFU policies
//! ghost        fingerprints of evicted keys
//! ```

mod age;
pub(crate) mod clock;
pub(crate) mod ghost;
mod min_tree;
pub mod pinned;
pub(crate) mod queue;
pub(crate) mod report_tree;
pub(crate) mod reports;
pub(crate) mod s3fifo;
mod sampling;
pub(crate) mod search;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod victims;
