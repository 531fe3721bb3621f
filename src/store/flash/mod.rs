//! The flash tier: long values that are not in use go to a file, and their entries keep a *stub*.
//!
//! The file is a ring ([`larder_flash`]), which overwrites its oldest records. A stub has the hash of its record, so a read never
//! returns other bytes. Only a value that may be evicted goes to the disk, and a record that is lost costs its key.
//!
//! To *spill* a value and to *promote* it back to memory changes only the form of its entry, so no observer sees that
//! (`db/spill.rs`). A promoted value remembers its record, so its next spill needs no write. For eviction, a stub is an entry like
//! any other. It also leaves when the ring's floor passes its record.
//!
//! Only a single server has a tier, so replication and migration never meet a stub.
//!
//! ```text
//! tier      the state that all shards share, and its statistics
//! stub      the format of a stub, and the stubs of one database
//! reads     the reads for which a request waits
//! hand      chooses the values to spill, and leaves the rest to eviction
//! spiller   moves the hand
//! scan      evicts the stubs below the floor, and promotes values that may no longer be evicted
//! control   the tier of a keyspace: its start, its maintenance and its end
//! restart   carries stubs over a restart
//! ```

pub(crate) mod control;
pub mod hand;
pub mod reads;
pub mod restart;
pub(crate) mod scan;
mod spiller;
pub mod stub;
pub mod tier;

pub use larder_flash::{
    Fault, LATENCY_BOUNDS_US, OpenError, Options, PendingRead, ReadError, SIZE_MIN_BYTES, Trouble,
};
