//! Events: the things that an operator wants to know about, each in one line of text.
//!
//! Each process keeps its own events, and prints them in the server's log. All nodes derive the
//! same events from the slot table. The command of a client is recorded once, by the node that has
//! the whole result.
//!
//! - `event`: an event, and the merge of the logs of several nodes
//! - `log`: the events of this process, and the calls that record them
//! - [`action`]: flushes, purges, changed settings, and clients that were cut off; the limit for
//!   floods of these
//! - `young_keys`: notices that keys are evicted soon after their write
//! - [`members`]: nodes that join, leave, fail or return
//! - [`paths`]: paths between nodes that break or work again, and sick nodes
//! - [`slots`]: the progress of rebalances
//! - [`losses`]: slots that lose their keys
//! - [`key_estimates`]: the numbers of keys in the events about slots

pub mod action;
mod event;
pub mod key_estimates;
mod log;
pub mod losses;
pub mod members;
pub mod paths;
pub mod slots;
mod young_keys;

pub use event::{Event, EventKind, merge};
pub use log::{EventLog, Removal};
