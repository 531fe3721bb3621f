//! The server of a subcommand: that of its flags, or else that of the configuration. Also the check that it is a
//! Larder, and its address in the commands that a subcommand suggests.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;

use crate::cli::args::{ProbeArgs, STEP_SECONDS, ServerFlags};
use crate::cli::probe::{Health, Probe};
use crate::cli::startup::Sources;
use crate::client::connection::ServerConnection;
use crate::client::endpoint::{Endpoint, ServerTarget};
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::tls::TlsFiles;
use crate::config::types::BindAddress;

/// The variables that apply where a subcommand has no flag.
pub struct Defaults {
    pub environment: Environment,
    /// From the variable of redis-cli.
    pub password: Option<String>,
}

impl Defaults {
    /// The check of `larder healthcheck`.
    pub fn healthcheck(&self, args: &ProbeArgs) -> anyhow::Result<Probe> {
        let flags = &args.server;
        let (target, config) = self.target(flags)?;
        // The configuration describes the page of its own server, not that of a server named by flags.
        let is_named = flags.host.is_some() || flags.port.is_some() || flags.unixsocket.is_some();
        let readiness = match config.metrics_port {
            0 => None,
            _ if is_named => None,
            port if config.tls_metrics => Some(Endpoint::NodeTls(
                connectable_host(&config.metrics_bind),
                port,
                TlsFiles::read(&config)?.into(),
            )),
            port => Some(Endpoint::Tcp(connectable_host(&config.metrics_bind), port)),
        };
        let target = ServerTarget { timeout: Duration::from_secs(args.timeout), ..target };
        Ok(Probe { target, health: Some(Health { readiness }) })
    }

    /// The server named by flags or by the configuration, and that configuration.
    pub fn target(&self, flags: &ServerFlags) -> anyhow::Result<(ServerTarget, Config)> {
        if !flags.tls && (flags.cacert.is_some() || flags.cert.is_some() || flags.insecure) {
            bail!("--cacert, --cert and --insecure need --tls");
        }
        let config = Sources::new(flags.config.as_ref(), &self.environment).configure()?.config;
        let host = flags.host.clone();
        let port = flags.port;
        let by_name = host.is_some() || port.is_some() || flags.tls;
        let socket = flags.unixsocket.clone().or_else(|| {
            Some(config.unixsocket.clone()).filter(|path| !path.is_empty() && config.port == 0 && !by_name)
        });
        let host = host.unwrap_or_else(|| connectable_host(&config.bind));
        let uses_tls = config.tls_cluster
            || config.tls_port != 0 && port.map_or(config.port == 0, |port| port == config.tls_port);
        let password = flags.password.as_ref().or(self.password.as_ref());
        let target = ServerTarget {
            endpoint: match socket {
                Some(path) => Endpoint::Unix(PathBuf::from(path)),
                None if flags.tls => {
                    let own_port = if config.tls_port == 0 { config.port } else { config.tls_port };
                    Endpoint::Tls(host, port.unwrap_or(own_port), Some(tls_files(flags, &config)?.into()))
                }
                None if uses_tls => {
                    Endpoint::NodeTls(host, port.unwrap_or(config.tls_port), TlsFiles::read(&config)?.into())
                }
                None => Endpoint::Tcp(host, port.unwrap_or(config.port)),
            },
            user: flags.user.clone().unwrap_or_default(),
            password: password.map_or(config.requirepass.expose(), String::as_str).to_owned(),
            timeout: Duration::from_secs(STEP_SECONDS),
        };
        Ok((target, config))
    }
}

/// The server is a Redis or a Valkey, which have the same default port.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not a Larder server; name one with --host and --port")]
pub struct NotLarder(Endpoint);

/// Fails with [`NotLarder`] if INFO shows another program. A server that refuses INFO passes.
pub fn require_larder(target: &ServerTarget) -> anyhow::Result<()> {
    let info = ServerConnection::open(target)?.call_fields(&["INFO", "server"]);
    if info.is_ok_and(|fields| !fields.contains_key("larder_version")) {
        bail!(NotLarder(target.endpoint.clone()));
    }
    Ok(())
}

/// The flags with which a subcommand reaches this endpoint.
pub fn address_flags(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Tcp(host, port) => format!("-h {host} -p {port}"),
        Endpoint::Tls(host, port, _) | Endpoint::NodeTls(host, port, _) => {
            format!("-h {host} -p {port} --tls --cacert FILE")
        }
        Endpoint::Unix(path) => format!("-s {}", path.display()),
    }
}

/// Adds the address to each `larder cluster` command that a text has in backticks. Without it, the command would reach
/// the server at the default port, which may be another one.
pub fn with_address(text: &str, endpoint: &Endpoint) -> String {
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for command in parts.iter_mut().skip(1).step_by(2) {
        if command.starts_with("larder cluster ") {
            *command += &format!(" {}", address_flags(endpoint));
        }
    }
    parts.join("`")
}

/// The certificates for `--tls`: those of the flags, or else those of the configuration.
fn tls_files(flags: &ServerFlags, config: &Config) -> anyhow::Result<TlsFiles> {
    let mut config = config.clone();
    config.tls_ca_cert_file = flags.cacert.clone().unwrap_or(config.tls_ca_cert_file);
    config.tls_client_cert_file = flags.cert.clone().unwrap_or(config.tls_client_cert_file);
    config.tls_client_key_file = flags.key.clone().unwrap_or(config.tls_client_key_file);
    let mut files = TlsFiles::read(&config)?;
    files.trusts_any_server = flags.insecure;
    Ok(files)
}

/// An address to reach a local server that listens on `addresses`.
fn connectable_host(addresses: &[BindAddress]) -> String {
    let ip = match addresses.first().map(|address| address.ip) {
        None => IpAddr::V4(Ipv4Addr::LOCALHOST),
        Some(IpAddr::V4(ip)) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        Some(IpAddr::V6(ip)) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        Some(ip) => ip,
    };
    ip.to_string()
}
