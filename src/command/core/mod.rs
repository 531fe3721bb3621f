//! Basis of all commands.
//!
//! - `spec`: the description of a command, a constant.
//! - `registry`: the table of all commands.
//! - `key_positions`: finds the keys of a request.
//! - `options`: reads the options of a request.
//! - `session`: the state of a connection.
//! - `gateway_session`, `subscriptions` and `replicated_writes`: parts of that state.
//! - `context`: the context of a running command.
//! - `wait`: what a waiting request keeps between its attempts.
//! - `database` and `locked_shards`: the keys that it sees, and the locks that it holds.
//! - `reply_memory`: takes back a reply that finds no memory.
//! - `hot_keys`: the keys whose reads need no exclusive lock.
//! - `cover`: a node's share of a command on all slots of the cluster.
//! - `gateway_link`: the protocol on a link from a node's gateway, and the state of that link.
//! - `client_line`: the text that describes a client.

pub(crate) mod client_line;
pub mod context;
pub mod cover;
pub(crate) mod database;
pub mod gateway_link;
pub mod gateway_session;
pub mod hot_keys;
pub mod key_positions;
pub(crate) mod locked_shards;
pub mod options;
pub mod registry;
pub mod replicated_writes;
pub mod reply_memory;
pub mod session;
pub mod spec;
pub mod subscriptions;
pub mod wait;
