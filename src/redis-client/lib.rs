//! A blocking client for other servers, used by the command-line tool and by imports.
//!
//! ```text
//! endpoint    addresses and URLs, and sockets with or without TLS
//! connection  requests and replies
//! topology    the primaries of a cluster with their slots
//! tls         the certificates that a connection presents and accepts
//! ```
#![warn(unreachable_pub)]

pub mod connection;
pub mod endpoint;
mod tls;
pub mod topology;
