//! Sockets of the server.
//!
//! - [`listener`]: binds addresses, accepts and rejects connections.
//! - [`links`]: accepts the links of gateways.
//! - [`socket`]: a client's TCP or unix socket.
//! - [`fd_limit`]: the limit of file descriptors.
//! - [`tls`]: TLS on a client's socket.

pub(crate) mod fd_limit;
mod links;
pub mod listener;
pub(crate) mod socket;
pub(crate) mod tls;
