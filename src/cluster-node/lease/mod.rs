//! Leases: the leader grants them, and each member renews its own. A node serves slots only while
//! its lease is valid.
//!
//! - `grantor`: grants leases while this node leads
//! - `holder`: renews this node's lease
//! - `second_opinion`: asks the voters before a member is declared dead
//! - `expiry`: notifies clients when this node's lease has expired

pub(super) mod expiry;
pub(crate) mod grantor;
pub(crate) mod holder;
pub(crate) mod second_opinion;
