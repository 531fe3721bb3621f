//! The address of a server with its credentials, and the socket to it.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv6Addr, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustls::{ClientConnection, StreamOwned};
use url::Url;

use crate::tls::{self, TlsSocket};
use larder_config::tls::TlsFiles;

/// The port of a URL that names none.
pub const DEFAULT_PORT: u16 = 6379;
const URL_FORM: &str = "expected a URL such as redis://user:password@host:6379/0";

/// Address of a server's client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// Host name or address, and port.
    Tcp(String, u16),
    /// The same with TLS. The files have the CAs to trust and the certificate to present.
    Tls(String, u16, Option<Arc<TlsFiles>>),
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) | Self::Tls(host, port, _) => {
                write!(f, "{host}:{port}")
            }
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// Endpoint, credentials and timeout for a connection to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTarget {
    pub endpoint: Endpoint,
    /// Empty for the default user.
    pub user: String,
    pub password: Option<String>,
    /// Limit for each step: connecting, each write, each read.
    pub timeout: Duration,
}

/// The parts of `redis://[[user]:password@]host[:port][/database]`, or of the same with `rediss://`
/// for TLS.
pub struct ServerUrl {
    pub uses_tls: bool,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub database: Option<u64>,
    /// Whether a query or a fragment follows, as client libraries have for their settings.
    has_settings: bool,
}

impl ServerUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// The expected form. The text never repeats the password.
    pub fn parse(url: &str) -> anyhow::Result<Self> {
        Self::split(url).context(URL_FORM)
    }

    fn split(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        // The credentials bypass `Url`, which would end them at a `/`, `?` or `#` in the password.
        let (credentials, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let url = match address.rsplit_once(':') {
            // CLUSTER NODES shows an IPv6 address without brackets.
            Some((ip, port)) if ip.parse::<Ipv6Addr>().is_ok() => format!("redis://[{ip}]:{port}"),
            _ => format!("redis://{address}"),
        };
        let url = Url::parse(&url).ok()?;
        let host = unescape(url.host_str().unwrap_or_default().trim_matches(['[', ']']))?;
        Some(Self {
            uses_tls: match scheme.to_ascii_lowercase().as_str() {
                "redis" | "valkey" => false,
                "rediss" | "valkeys" => true,
                _ => return None,
            },
            host: Some(host).filter(|host| !host.is_empty()),
            port: url.port(),
            user: Some(unescape(user)?).filter(|user| !user.is_empty()),
            password: if credentials.is_empty() {
                None
            } else {
                Some(unescape(password)?)
            },
            database: match url.path().strip_prefix('/') {
                None | Some("") => None,
                Some(number) => Some(number.parse().ok()?),
            },
            has_settings: url.query().is_some() || url.fragment().is_some(),
        })
    }
}

impl ServerTarget {
    /// The server and the database of a [`ServerUrl`]. It must have a host, and no settings, which
    /// might name another database.
    ///
    /// # Errors
    /// The expected form. The text never repeats the password.
    pub fn from_url(url: &str, timeout: Duration) -> anyhow::Result<(Self, Option<u64>)> {
        let url = ServerUrl::parse(url)?;
        ensure!(!url.has_settings, URL_FORM);
        let host = url.host.context(URL_FORM)?;
        let port = url.port.unwrap_or(DEFAULT_PORT);
        let endpoint = if url.uses_tls {
            Endpoint::Tls(host, port, None)
        } else {
            Endpoint::Tcp(host, port)
        };
        let user = url.user.unwrap_or_default();
        Ok((
            Self {
                endpoint,
                user,
                password: url.password,
                timeout,
            },
            url.database,
        ))
    }

    /// The words of AUTH; `None` if there is no login. An empty password is that of a named user
    /// with `nopass`.
    pub fn auth_command(&self) -> Option<Vec<&str>> {
        match (self.user.as_str(), self.password.as_deref()?) {
            ("", "") => None,
            ("", password) => Some(vec!["AUTH", password]),
            (user, password) => Some(vec!["AUTH", user, password]),
        }
    }

    /// The same credentials and transport for another node. An empty host stands for this one's.
    pub fn at(&self, host: &str, port: u16) -> Self {
        let or_own = |own: &str| if host.is_empty() { own } else { host }.to_owned();
        let endpoint = match &self.endpoint {
            Endpoint::Tls(own, _, files) => Endpoint::Tls(or_own(own), port, files.clone()),
            Endpoint::Tcp(own, _) => Endpoint::Tcp(or_own(own), port),
            Endpoint::Unix(_) => Endpoint::Tcp(or_own("127.0.0.1"), port),
        };
        Self {
            endpoint,
            ..self.clone()
        }
    }
}

/// Decodes `%40` and the like.
fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// A blocking socket.
pub trait BlockingSocket: Read + Write + AsFd + Send {}

impl<T: Read + Write + AsFd + Send> BlockingSocket for T {}

impl Endpoint {
    /// Connects. Each step of the socket fails after `timeout`. The lookup of a host name has the
    /// time limits of the system's resolver.
    ///
    /// # Errors
    /// One line for the user.
    pub fn connect(&self, timeout: Duration) -> anyhow::Result<Box<dyn BlockingSocket>> {
        let socket: io::Result<Box<dyn BlockingSocket>> = match self {
            Self::Tcp(host, port) => {
                connect_tcp(host, *port, timeout).map(|socket| Box::new(socket) as _)
            }
            Self::Tls(host, port, files) => {
                connect_tls(host, *port, timeout, tls::session(host, files.as_deref())?)
            }
            Self::Unix(path) => connect_unix(path, timeout),
        };
        socket.with_context(|| format!("cannot connect to {self}"))
    }
}

fn connect_unix(path: &Path, timeout: Duration) -> io::Result<Box<dyn BlockingSocket>> {
    let socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(Box::new(socket))
}

fn connect_tcp(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut socket = Err(io::Error::other("no address"));
    for address in (host.trim_matches(['[', ']']), port).to_socket_addrs()? {
        socket = TcpStream::connect_timeout(&address, timeout);
        if socket.is_ok() {
            break;
        }
    }
    let socket = socket?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(socket)
}

fn connect_tls(
    host: &str,
    port: u16,
    timeout: Duration,
    mut session: ClientConnection,
) -> io::Result<Box<dyn BlockingSocket>> {
    let mut socket = connect_tcp(host, port, timeout)?;
    session
        .complete_io(&mut socket)
        .map_err(|why| io::Error::other(format!("{why}{}", tls::advice(&why))))?;
    Ok(Box::new(TlsSocket(StreamOwned::new(session, socket))))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Endpoint, ServerTarget};

    fn parse(url: &str) -> Option<(Endpoint, String, String, Option<u64>)> {
        let (target, db) = ServerTarget::from_url(url, Duration::ZERO).ok()?;
        Some((
            target.endpoint,
            target.user,
            target.password.unwrap_or_default(),
            db,
        ))
    }

    #[test]
    fn urls_are_parsed_as_by_redis_cli() {
        let text = str::to_owned;
        assert_eq!(
            parse("redis://cache"),
            Some((Endpoint::Tcp(text("cache"), 6379), text(""), text(""), None))
        );
        assert_eq!(
            parse("rediss://ann:p%40s:s@[::1]:7/2"),
            Some((
                Endpoint::Tls(text("::1"), 7, None),
                text("ann"),
                text("p@s:s"),
                Some(2)
            ))
        );
        assert_eq!(
            parse("redis://secret@[::1]/"),
            Some((
                Endpoint::Tcp(text("::1"), 6379),
                text(""),
                text("secret"),
                None
            ))
        );
        assert_eq!(
            parse("redis://:a/b#c?d@e@::1:7/3"),
            Some((
                Endpoint::Tcp(text("::1"), 7),
                text(""),
                text("a/b#c?d@e"),
                Some(3)
            ))
        );
        for url in [
            "cache:6379",
            "http://cache",
            "redis://",
            "redis://cache:x",
            "redis://cache/x",
            "redis://cache?db=3",
            "redis://:%4@cache",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
