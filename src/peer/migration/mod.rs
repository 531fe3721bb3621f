//! Slot migration: the target becomes a replica of the slots, and the source hands them over. Both steps are those of
//! [`replication`](crate::peer::replication), also in a cluster without replicas.
//!
//! - `source`: performs the migrations from this node
//! - `progress`: progress of the migrations from and to this node
//!
//! | Phase | Slot table | Source | Target |
//! |---|---|---|---|
//! | Copy | lists the migration | serves, and sends the keys that the target lacks | stores them, hidden |
//! | Stream | | serves, and sends its log | applies the changes |
//! | Pause | | commands wait | applies the last changes; its commands wait, too |
//! | Commit | gives the slots to the target | redirects with MOVED, and stays a replica | serves the slots |
//! | Cancel | drops the migration | serves the slots again | purges the keys, unless it is a replica |

pub mod progress;
pub mod source;
