//! Slots of this node: the current slot table, and the slots that may be served.
//!
//! - `ownership`: holds the current slot table and decides which slots this node serves
//! - `copies`, `replica_slots`: the copies that this node has as a replica, and their life cycle
//! - `eviction_delay`: the time for which a full node refuses new copies
//! - `claim`: lets the replication threads change copies while the slot table changes
//! - `pause`: the pause of slots during a hand-over
//! - `restore`: stops serving for a snapshot, and restores the state of the slots from it
//! - `snapshot_loads`: the slots that start from a snapshot, because they have lost their last copy
//! - `progress`: tells the other nodes that this one still saves or loads its snapshot
//! - `client_notices`: notifies clients of slots that this node has lost

pub mod claim;
pub mod client_notices;
pub mod copies;
mod eviction_delay;
pub mod ownership;
pub mod pause;
pub mod progress;
pub(crate) mod replica_slots;
mod restore;
pub mod snapshot_loads;
