//! The memory of the process as a whole. The store counts only its data.
//!
//! - [`headroom`]: the reserve of `maxmemory` against fragmentation
//! - [`import_monitor`]: warns of imports that do not fit into memory

pub mod headroom;
pub mod import_monitor;
