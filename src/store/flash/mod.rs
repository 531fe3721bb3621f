//! The flash tier: values that would be evicted go to a file instead, and their entries keep a *stub*.
//!
//! There is one rule: only a value that may be evicted goes to the disk, and every failure is an eviction. The file is a
//! ring ([`larder_flash`]), which overwrites its oldest records. A stub has the hash of its record, so a read never
//! returns other bytes.
//!
//! To *spill* a string and to *promote* it back to memory changes only the form of its entry, so no observer sees that
//! (`db/spill.rs`). A stub is in no eviction queue. It leaves when the ring's floor passes its record.
//!
//! Only a single server has a tier, so replication and migration never meet a stub.
//!
//! ```text
//! tier      the state that all shards share, and its statistics
//! stub      the format of a stub, and the stubs of one database
//! reads     the reads for which a request waits
//! scan      evicts the stubs below the floor, and promotes values that may no longer be evicted
//! control   the tier of a keyspace: its start, its maintenance and its end
//! restart   carries stubs over a restart
//! ```

pub(crate) mod control;
pub mod reads;
pub mod restart;
pub(crate) mod scan;
pub mod stub;
pub mod tier;

pub use larder_flash::{Fault, LATENCY_BOUNDS_US, OpenError, Options, ReadError, SIZE_MIN_BYTES, Trouble};
