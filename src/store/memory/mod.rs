//! Memory of the store: where entries and values live, and how much they may take.
//!
//! ```text
//! arena          slab allocator for entries and index buckets
//! mixed_slab     its slabs for entries of rare sizes
//! object         values outside their entry's cell
//! relocation     moves objects out of the general allocator's sparse slabs
//! size_class     the general allocator's size classes
//! defrag         moves entries out of sparse slabs
//! sparse_slabs   selects these slabs
//! stats          counters for memory and removals
//! ledger         the accounts of all memory, and the limit
//! reclaimer      frees memory: it compresses and evicts
//! databases      the part of the limit for the whole databases of a cluster node
//! ```

pub mod arena;
mod databases;
pub(super) mod defrag;
pub mod ledger;
mod mixed_slab;
pub(crate) mod object;
pub mod reclaimer;
pub mod relocation;
pub mod size_class;
pub(super) mod sparse_slabs;
pub mod stats;
