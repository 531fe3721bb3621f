//! Decides who may connect, before any password. The listeners of all client ports ask here, and so
//! does the page.

use std::net::IpAddr;

use crate::Hub;
use larder_config::Config;
use larder_config::choices::ClientAuth;

/// The origin of a TCP connection to any port of this server.
#[derive(Clone, Copy, Debug)]
pub struct Visitor {
    pub from: IpAddr,
    /// The address of this machine at which it has arrived.
    pub to: IpAddr,
    /// It has presented a valid client certificate.
    pub has_certificate: bool,
}

/// Whether a connection from this address counts as one from the same machine.
pub fn is_local(from: IpAddr) -> bool {
    from.to_canonical().is_loopback()
}

fn needs_certificate(config: &Config, uses_tls: bool) -> bool {
    uses_tls && config.tls_auth_clients == ClientAuth::Yes
}

impl Hub {
    /// Whether protected mode admits a connection to a port with or without TLS.
    pub fn passes_protected_mode(&self, is_local: bool, uses_tls: bool) -> bool {
        let config = self.config.load();
        !config.protected_mode
            || is_local
            || needs_certificate(&config, uses_tls)
            || !self.security.users.default_user().is_open()
    }

    /// Whether the visitor could also connect to `port`, `tls-port` or `admin-port`.
    pub fn has_client_port_for(&self, visitor: Visitor) -> bool {
        let config = self.config.load();
        let is_local = is_local(visitor.from);
        let to = visitor.to.to_canonical();
        let listens_there =
            |ip: IpAddr| ip == to || ip.is_unspecified() && ip.is_ipv4() == to.is_ipv4();
        // A local process reaches every address of its machine.
        let is_reachable = is_local || config.bind.iter().any(|address| listens_there(address.ip));
        let admits = |uses_tls| {
            is_reachable
                && (visitor.has_certificate || !needs_certificate(&config, uses_tls))
                && self.passes_protected_mode(is_local, uses_tls)
        };
        // Port 0 may stand for any free port.
        let has_unencrypted_port =
            config.port != 0 || config.tls_port == 0 && self.process.client_port.get().is_some();
        has_unencrypted_port && admits(false)
            || config.tls_port != 0 && admits(true)
            || config.admin_port != 0 && is_local
    }
}
