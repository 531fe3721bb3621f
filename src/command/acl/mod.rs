//! Users and their permissions, as in Redis 7.4.
//!
//! - `specs`: the rows of ACL
//! - `inspect`, `manage`: the subcommands that read users, and those that change them
//! - `rules`: the language of ACL SETUSER
//! - `revocation`: whether a change of a user takes permissions away
//! - `lacking`: the commands that rules for Redis name, and that Larder does not have
//! - `sources`: users from `aclfile` and from the slot table
//! - `protection`: refuses a start without the password that a setting asks for
//! - `check`: decides whether a session may run a request
//! - `login`: the check of a password, and the user of a new connection

pub mod check;
mod inspect;
pub mod lacking;
pub mod login;
mod manage;
pub mod protection;
mod revocation;
pub mod rules;
pub mod sources;
pub(crate) mod specs;
