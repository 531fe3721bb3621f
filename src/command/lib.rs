//! Commands, from the parsed request to the reply. Synchronous, without access to sockets.
//!
//! - `core`: command specs, the command table, session state, and the context of handlers.
//! - `families`: the list of all commands.
//! - `dispatch`: the path of a request: routing, checks, locks, execution, blocked clients.
//! - `reply_parts`: fields of maps and arrays of strings, for the replies of many commands.
//! - `data`: commands on keys, by data type.
//! - `cache`: the commands for caches that Redis lacks.
//! - `transaction`: MULTI, EXEC, WATCH.
//! - `scripting`: EVAL, SCRIPT, FUNCTION, and the host that runs their commands.
//! - `pubsub`: PUBLISH, SUBSCRIBE, PUBSUB.
//! - `acl`: users and their permissions.
//! - `agreed`, `new_settings`: change and install the settings that all nodes of a cluster share.
//! - `admin`: commands for connections, statistics, configuration and diagnosis.
//! - `import_client`: runs commands for a snapshot or a primary, without a socket.
//! - `cluster`: CLUSTER, and the admission of a gateway's requests.
#![warn(unreachable_pub)]

pub mod acl;
pub mod admin;
mod agreed;
pub mod cache;
pub mod cluster;
pub mod core;
pub mod data;
pub mod dispatch;
pub mod families;
pub mod import_client;
pub mod new_settings;
mod pubsub;
mod reply_parts;
pub mod scripting;
pub mod transaction;
