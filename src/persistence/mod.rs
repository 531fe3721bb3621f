//! Layer 5: snapshots in files and over connections, on threads of their own. `README.md` describes them for
//! operators.
//!
//! ```text
//! save     walks the keys into an RDB file or stream, at a bounded rate
//! file     replaces the snapshot in `dir` without ever harming the last one
//! load     loads a snapshot on all cores
//! sending  sends a snapshot and later changes to a Redis, or to `redis-cli --rdb`
//! ```

pub mod file;
pub mod load;
pub mod save;
pub mod sending;
