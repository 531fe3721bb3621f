//! Memory of the store: where entries and values live, and how much they may take.
//!
//! ```text
//! arena          slab allocator for entries and index buckets
//! object         values outside their entry's cell
//! size_class     the general allocator's size classes
//! defrag         moves entries out of sparse slabs
//! sparse_slabs   selects these slabs
//! stats          counters for memory and removals
//! maxmemory      the limit, and the reserve below it
//! growth         the bounds on the result of a write
//! databases      the part of the limit for the databases 1 to 15 of a cluster node
//! roles          the limit on a node that is a replica, too
//! role_state     the state of `roles` that all shards share
//! ```

pub mod arena;
mod databases;
pub(super) mod defrag;
pub(crate) mod growth;
pub(crate) mod maxmemory;
pub(crate) mod object;
pub(super) mod role_state;
pub(crate) mod roles;
pub mod size_class;
pub(super) mod sparse_slabs;
pub mod stats;
