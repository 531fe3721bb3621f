//! One model of the state of a server or cluster, for the page, `larder top` and `larder status`.
//!
//! Each node makes a report on itself. The node that a viewer asks fetches the reports of the others, and merges them
//! with its own slot table and verdict. That needs no leader and no lease.
//!
//! - [`model`]: the types of the overview
//! - [`service`]: the way from a viewer to the overview, in steps that [`on_demand`] connects
//! - [`report`]: the part of one node, with its [`history`] and its [`keys`]
//! - [`merge`]: the overview from all reports, with the rows of the [`nodes`]
//! - [`checks`]: checks of the setup
//! - [`advice`]: the worth of more or less memory, and suggested rules
//! - `waits`: the waits in vain under GUARD, and the advice on them

pub mod advice;
pub mod checks;
pub mod history;
pub mod keys;
pub mod merge;
pub mod model;
pub mod nodes;
pub mod on_demand;
pub mod report;
pub mod service;
mod waits;
