//! Sockets of the server.
//!
//! - [`listener`]: binds addresses, accepts and rejects connections.
//! - [`stream`]: a client's TCP or unix socket.
//! - [`http`]: the port for metrics and health checks.
//! - [`page`]: the live page at that port.
//! - [`viewer`]: the sender of a request for the page's data.
//! - [`fd_limit`]: the limit of file descriptors.
//! - [`tls`]: TLS on a client's socket.
//! - [`link`]: the encrypted socket of a gateway's link.
//! - [`transport`]: the TCP socket below both.

pub mod fd_limit;
pub mod http;
pub mod link;
pub mod listener;
pub mod page;
pub mod stream;
pub mod tls;
pub mod transport;
pub mod viewer;
