//! Sockets of the server.
//!
//! - [`listener`]: binds addresses, accepts and rejects connections.
//! - [`stream`]: a client's TCP or unix socket.
//! - [`fd_limit`]: the limit of file descriptors.
//! - [`tls`]: TLS on a client's socket.
//! - [`link`]: the encrypted socket of a gateway's link.
//! - [`transport`]: the TCP socket below both.

pub mod fd_limit;
pub mod link;
pub mod listener;
pub mod stream;
pub mod tls;
pub mod transport;
