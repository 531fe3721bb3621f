//! Replication between nodes: the first copy of a slot, and the changes from its primary to its replicas.
//!
//! Primary:
//! - `in_sync`: decides which slots to copy to which replicas, and proposes replicas as in sync
//! - `sync`: the first copy of some slots, after which they join a stream of changes
//! - `sender`: seals the logs of changed shards, and sends their blocks to each replica
//! - `handover`: gives the slots of a draining node to their replicas
//! - `streams`, `stream`: the slots and blocks that each replica has
//!
//! Replica:
//! - `receiver`: applies the changes of each primary, in order
//! - `copy_target`: receives a first copy
//!
//! Both:
//! - `blocks`: format of the changes in a message
//! - `slot_sets`: sets of slots as ranges
//!
//! | Step | Primary | Replica |
//! |---|---|---|
//! | Attach | opens a stream for the slots that the replica has | drops its other copies |
//! | First copy | sends keys and changes while clients go on | applies them to hidden slots |
//! | Join | holds the stream for some milliseconds, then adds the slots | accepts their changes |
//! | Blocks | sends the changes; replies may wait for them | applies whole units, and acknowledges them |
//! | In sync | proposes the replica when it has all changes | can take the slots over with their keys |
//! | Hand-over | pauses the slots until the slot table names the replica | serves the slots |

pub mod blocks;
pub mod copy_target;
pub mod handover;
pub mod in_sync;
pub mod receiver;
pub mod sender;
pub mod slot_sets;
pub mod stream;
pub mod streams;
pub mod sync;
