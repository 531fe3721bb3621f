//! The overview is one model of the state of a server or cluster, for the page and the command
//! line. The crate `monitor` makes it. This module has its types, and the mailbox through which
//! viewers and other nodes ask for it.
//!
//! - [`model`]: the types of the overview
//! - [`report`]: the part of one node, as it travels to the others
//! - [`service`]: the way from a viewer to the overview, in steps that [`on_demand`] connects
//! - [`keys`], [`clients`]: the parts of a report that visit thousands of keys or clients

pub mod clients;
pub mod keys;
pub mod model;
pub(crate) mod on_demand;
pub mod report;
pub mod service;
