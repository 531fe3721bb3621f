//! Sockets of the server.
//!
//! - [`listener`]: binds addresses, accepts and rejects connections.
//! - [`stream`]: a client's TCP or unix socket.
//! - [`fd_limit`]: the limit of file descriptors.
//! - [`tls`]: TLS on a client's socket.
//! - [`link`]: the encrypted socket of a gateway's link.
//! - [`transport`]: the TCP socket below both.

pub(crate) mod fd_limit;
pub(crate) mod link;
pub mod listener;
pub(crate) mod stream;
pub(crate) mod tls;
pub(crate) mod transport;
