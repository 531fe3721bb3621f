//! TCP ports and loopback addresses that no other test can take before the server binds them.
//!
//! Only Larder's client port can be 0; Redis and the other ports need a number. So the test binds
//! port 0 itself and keeps that socket, without listening on it. The kernel then hands the port to
//! no other socket, but lets a server bind it with `SO_REUSEADDR`, which all servers set. The
//! reservation also bridges a restart.

use super::cluster::PEER_PORT;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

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
        Ok(Self {
            number: address.port(),
            _socket: socket,
        })
    }

    /// Keeps the reservation until the test's process ends. Returns the port.
    pub fn keep(self) -> u16 {
        Box::leak(Box::new(self)).number
    }
}

/// The addresses 127.A.B.N, reserved among all processes for as long as this value exists.
pub(super) struct LoopbackNet {
    a: u8,
    b: u8,
    _reservation: TcpListener,
}

impl LoopbackNet {
    pub(super) fn reserve() -> LoopbackNet {
        // Each cluster of a process gets new addresses, because another one may still have the old
        // ones as seeds.
        static TRIED: AtomicU32 = AtomicU32::new(0);
        // Each process begins elsewhere, so that it does not meet nodes that a killed test has left
        // behind.
        let first = std::process::id().wrapping_mul(8);
        for _ in 0..1_000 {
            let number = first.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed));
            let a = 16 + (number / 256 % 224) as u8;
            let b = number as u8;
            if let Ok(listener) = TcpListener::bind((Ipv4Addr::new(127, a, b, 254), PEER_PORT)) {
                return LoopbackNet {
                    a,
                    b,
                    _reservation: listener,
                };
            }
        }
        panic!(
            "cannot listen on 127.A.B.254:{PEER_PORT}; does a server listen there on all addresses?"
        );
    }

    pub(super) fn address(&self, host: usize) -> Ipv4Addr {
        Ipv4Addr::new(127, self.a, self.b, host as u8)
    }
}
