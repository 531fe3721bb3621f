//! What the connections of clients and the links of the gateway have in common.
//!
//! - [`transport`]: a socket that can move between threads.
//! - [`yield_task`]: cooperative yielding between the tasks of a worker.
#![warn(unreachable_pub)]

pub mod transport;
pub mod yield_task;
