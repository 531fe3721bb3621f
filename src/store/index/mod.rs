//! The ways to the entries of one database in one shard: by key, by cache tag, in order and at
//! random.
//!
//! ```text
//! hash_index the index from a key to its entry
//! bucket     a packed array of tags and handles
//! position   the order of the entries in a slot, and iteration in steps
//! scan       iteration over the visible keys of a database, and random keys
//! census     a sample of the entries, for statistics by prefix
//! purge      removes the keys that match, in steps
//! cache_tags the index from a cache tag to its entries
//! prefetch   loads the cache lines of a batch of commands
//! ```

pub(super) mod bucket;
pub(super) mod cache_tags;
pub mod census;
pub(super) mod hash_index;
pub(crate) mod position;
pub mod prefetch;
pub mod purge;
pub mod scan;

pub use crate::index::hash_index::{Index, KeyHash};
pub use crate::index::position::ScanPosition;
