//! TCP ports that no other test can take before the server binds them.
//!
//! Only Larder's client port can be 0; Redis and the other ports need a number. So the test binds port 0 itself and keeps
//! that socket, without listening on it. The kernel then hands the port to no other socket, but lets a server bind it
//! with `SO_REUSEADDR`, which all servers set. The reservation also bridges a restart.

use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// A port on 127.0.0.1. It is reserved until the value is dropped.
pub struct ReservedPort {
    pub number: u16,
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves a port that the kernel chooses.
    pub fn any() -> Self {
        Self::at(0).unwrap_or_else(|error| panic!("no free port: {error}"))
    }

    /// Reserves this port. Fails if it is in use or reserved.
    pub fn at(number: u16) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, number)).into())?;
        // Only after the bind, which would otherwise succeed on another test's reservation, too.
        socket.set_reuse_address(true)?;
        let address = socket.local_addr()?.as_socket().expect("an IP address");
        Ok(Self { number: address.port(), _socket: socket })
    }

    /// Keeps the reservation until the test's process ends. Returns the port.
    pub fn keep(self) -> u16 {
        Box::leak(Box::new(self)).number
    }
}
