//! The server of a subcommand: that of its flags, or else that of the configuration. Also the check
//! that it is a Larder, and its address in the commands that a subcommand suggests.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;

use crate::args::{ProbeArgs, STEP_SECONDS, ServerFlags};
use crate::probe::Probe;
use crate::startup::Sources;
use larder_config::Config;
use larder_config::environment::Environment;
use larder_config::tls::{TlsFiles, TlsOverrides};
use larder_config::types::BindAddress;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::{Endpoint, ServerTarget};

/// The variables that apply where a subcommand has no flag.
pub(crate) struct Defaults {
    pub environment: Environment,
    /// From the variable of redis-cli.
    pub password: Option<String>,
}

impl Defaults {
    /// The check of `larder healthcheck`.
    pub(crate) fn healthcheck(&self, args: &ProbeArgs) -> anyhow::Result<Probe> {
        let flags = &args.server;
        let (target, config) = self.target(flags)?;
        // The configuration describes the page of its own server, not that of a server named by
        // flags.
        let is_named = flags.host.is_some() || flags.port.is_some() || flags.unixsocket.is_some();
        let readiness = match config.metrics_port {
            0 => None,
            _ if is_named => None,
            port if config.tls_metrics => Some(Endpoint::Tls(
                connectable_host(&config.metrics_bind),
                port,
                Some(TlsFiles::read(&config)?.into()),
            )),
            port => Some(Endpoint::Tcp(connectable_host(&config.metrics_bind), port)),
        };
        let target = ServerTarget {
            timeout: Duration::from_secs(args.timeout),
            ..target
        };
        Ok(Probe { target, readiness })
    }

    /// The server named by flags or by the configuration, and that configuration.
    pub(crate) fn target(&self, flags: &ServerFlags) -> anyhow::Result<(ServerTarget, Config)> {
        let has_files = flags.cacert.is_some() || flags.cacertdir.is_some() || flags.cert.is_some();
        if !flags.tls && (has_files || flags.sni.is_some() || flags.insecure) {
            bail!("--cacert, --cacertdir, --cert, --sni and --insecure need --tls");
        }
        if flags.cert.is_some() != flags.key.is_some() {
            bail!("--cert and --key need each other");
        }

        let config = Sources::new(flags.config.as_ref(), &self.environment)
            .configure()?
            .config;

        let host = flags.host.clone();
        let port = flags.port;
        let by_name = host.is_some() || port.is_some() || flags.tls;
        let socket = flags.unixsocket.clone().or_else(|| {
            Some(config.unixsocket.clone())
                .filter(|path| !path.is_empty() && config.port == 0 && !by_name)
        });
        let host = host.unwrap_or_else(|| connectable_host(&config.bind));
        let uses_tls = config.tls_cluster
            || config.tls_port != 0
                && port.map_or(config.port == 0, |port| port == config.tls_port);
        let endpoint = match socket {
            Some(path) => Endpoint::Unix(PathBuf::from(path)),
            None if flags.tls || uses_tls => {
                let own_port = if config.tls_port == 0 {
                    config.port
                } else {
                    config.tls_port
                };
                Endpoint::Tls(
                    host,
                    port.unwrap_or(own_port),
                    Some(tls_files(flags, &config)?.into()),
                )
            }
            None => Endpoint::Tcp(host, port.unwrap_or(config.port)),
        };

        let user = flags.user.clone().unwrap_or_default();
        // Variables such as LARDER_REQUIREPASS are set for the local server, and the user may not
        // know of them. A file in a flag is meant for this call.
        let is_meant = flags.config.is_some() || is_own_endpoint(&endpoint, &config);
        let configured = Some(config.requirepass.expose().to_owned()).filter(|password| {
            is_meant && !password.is_empty() && ["", "default"].contains(&user.as_str())
        });
        let password = self.given_password(flags).or(configured);

        Ok((
            ServerTarget {
                endpoint,
                user,
                password,
                timeout: Duration::from_secs(STEP_SECONDS),
            },
            config,
        ))
    }

    /// The password that the user has given for any server. An empty variable counts only for a
    /// named user.
    pub(crate) fn given_password(&self, flags: &ServerFlags) -> Option<String> {
        let variable = self
            .password
            .clone()
            .filter(|password| !password.is_empty() || flags.user.is_some());
        flags.password.clone().or(variable)
    }
}

/// Whether the server of this configuration listens at the endpoint. Of all host names, only
/// `localhost` counts, because a name server may give the connection another address than this
/// check.
fn is_own_endpoint(endpoint: &Endpoint, config: &Config) -> bool {
    let (host, port) = match endpoint {
        Endpoint::Unix(path) => return *path == Path::new(&config.unixsocket),
        Endpoint::Tcp(host, port) | Endpoint::Tls(host, port, _) => (host, *port),
    };
    let ip: IpAddr = match host.parse() {
        Ok(ip) => ip,
        Err(_) if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.into(),
        Err(_) => return false,
    };

    let covers = |bound: &BindAddress| {
        bound.ip == ip
            || bound.ip.is_unspecified()
                && bound.ip.is_ipv4() == ip.is_ipv4()
                && is_of_this_machine(ip, port)
    };
    let ports = [
        config.port,
        config.tls_port,
        config.admin_port,
        config.gateway_port,
        config.sentinel_port,
        config.cluster_external_port,
    ];
    ports.contains(&port) && config.bind.iter().any(covers)
}

/// The system reaches each of its own addresses from that same address. A datagram socket shows the
/// choice without sending anything.
fn is_of_this_machine(ip: IpAddr, port: u16) -> bool {
    let any = if ip.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((ip, port))?;
        socket.local_addr()
    };
    ip.is_loopback() || source().is_ok_and(|source| source.ip() == ip)
}

/// The server is a Redis or a Valkey, which have the same default port.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not a Larder server; name one with --host and --port")]
pub(crate) struct NotLarder(Endpoint);

/// Fails with [`NotLarder`] if INFO shows another program. A server that refuses INFO passes.
pub(crate) fn require_larder(target: &ServerTarget) -> anyhow::Result<()> {
    let info = ServerConnection::open(target)?.call_fields(&["INFO", "server"]);
    if info.is_ok_and(|fields| !fields.contains_key("larder_version")) {
        bail!(NotLarder(target.endpoint.clone()));
    }
    Ok(())
}

/// The flags with which a subcommand reaches this endpoint.
pub(crate) fn address_flags(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Tcp(host, port) => format!("-h {host} -p {port}"),
        Endpoint::Tls(host, port, _) => {
            format!("-h {host} -p {port} --tls --cacert FILE")
        }
        Endpoint::Unix(path) => format!("-s {}", path.display()),
    }
}

/// Adds the address to each `larder cluster` command that a text has in backticks. Without it, the
/// command would reach the server at the default port, which may be another one.
pub(crate) fn with_address(text: &str, endpoint: &Endpoint) -> String {
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for command in parts.iter_mut().skip(1).step_by(2) {
        if command.starts_with("larder cluster ") {
            *command += &format!(" {}", address_flags(endpoint));
        }
    }
    parts.join("`")
}

/// A server's refusal that ends in `or use COMMAND FORCE`, with the flag in place of the command.
pub(crate) fn with_force_flag(text: &str) -> String {
    match text
        .strip_suffix(" FORCE")
        .and_then(|text| text.rsplit_once(" or use "))
    {
        Some((reason, _)) => format!("{} or use --force", reason.trim_start_matches("ERR ")),
        None => text.to_owned(),
    }
}

/// The certificates for TLS: those of the flags, or else those of the configuration.
fn tls_files(flags: &ServerFlags, config: &Config) -> anyhow::Result<TlsFiles> {
    let mut config = config.clone();
    if flags.cacert.is_some() || flags.cacertdir.is_some() {
        config.tls_ca_cert_file = flags.cacert.clone().unwrap_or_default();
    }
    config.tls_client_cert_file = flags.cert.clone().unwrap_or(config.tls_client_cert_file);
    config.tls_client_key_file = flags.key.clone().unwrap_or(config.tls_client_key_file);
    let mut files = TlsFiles::read(&config)?;
    files.overrides = TlsOverrides {
        trusts_any_server: flags.insecure,
        authority_dir: flags.cacertdir.clone(),
        server_name: flags.sni.clone().filter(|name| !name.is_empty()),
    };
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
