//! The flash tier: a ring of bytes in one preallocated file. It knows records, but no keys.
//!
//! A record has a position, which only grows. Its offset in the ring is the position modulo the ring's size, so each lap
//! overwrites the one before. The file has no index: the caller keeps each [`Location`], with a hash that every read
//! verifies. Any record may be lost, but a read never returns other bytes.
//!
//! ```text
//! tier        the interface, and the thread that writes
//! read        reads, and their pool of threads
//! ring        positions and write buffers
//! budget      bounds the bytes written in a day
//! checkpoint  carries locations over a restart
//! file        creates, locks and sizes the file; its header
//! disk        the system calls, their faults and their progress
//! stats       counters and health
//! ```
#![warn(unreachable_pub)]

mod budget;
mod checkpoint;
mod disk;
mod file;
mod read;
mod ring;
mod stats;
#[cfg(test)]
mod tests;
mod tier;

pub use crate::checkpoint::Rebase;
pub use crate::disk::Fault;
pub use crate::file::{OpenError, SIZE_MIN_BYTES};
pub use crate::read::{PendingRead, ReadError};
pub use crate::ring::Location;
pub use crate::stats::{FlashStats, LATENCY_BOUNDS_US, Trouble};
pub use crate::tier::{Flash, Options, Refusal};
