//! The address of a server with its credentials, and the socket to it.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use url::Url;

use crate::client::dns::resolve_blocking;
use crate::client::tls::{self, Trust};
use crate::config::tls::TlsFiles;

const DEFAULT_PORT: u16 = 6379;

/// Address of a server's client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// Host name or address, and port.
    Tcp(String, u16),
    /// TLS to the source of an import, or with `--tls`. The authorities of the system count, and those of the files.
    Tls(String, u16, Option<Arc<TlsFiles>>),
    /// TLS to a node, with the authority and the certificate of the `tls-` parameters.
    NodeTls(String, u16, Arc<TlsFiles>),
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) | Self::Tls(host, port, _) | Self::NodeTls(host, port, _) => {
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
    /// Empty for none.
    pub password: String,
    /// Limit for each step: connecting, each write, each read.
    pub timeout: Duration,
}

impl ServerTarget {
    /// Parses `redis://[[user]:password@]host[:port][/database]`, or the same with `rediss://` for TLS. Returns the
    /// database, too.
    ///
    /// # Errors
    /// The expected form. The text never repeats the password.
    pub fn from_url(url: &str, timeout: Duration) -> anyhow::Result<(Self, Option<u64>)> {
        const FORM: &str = "expected a URL such as redis://user:password@host:6379/0";
        Self::parse_url(url, timeout).context(FORM)
    }

    fn parse_url(url: &str, timeout: Duration) -> Option<(Self, Option<u64>)> {
        let (scheme, rest) = url.split_once("://")?;
        // The credentials bypass `Url`, which would end them at a `/`, `?` or `#` in the password.
        let (credentials, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let url = match address.rsplit_once(':') {
            // CLUSTER NODES shows an IPv6 address without brackets.
            Some((ip, port)) if ip.parse::<Ipv6Addr>().is_ok() => format!("redis://[{ip}]:{port}"),
            _ => format!("redis://{address}"),
        };
        let url = Url::parse(&url).ok().filter(|url| url.query().is_none() && url.fragment().is_none())?;
        let host = unescape(url.host_str()?.trim_matches(['[', ']']))?;
        let port = url.port().unwrap_or(DEFAULT_PORT);
        let endpoint = match scheme {
            "redis" | "valkey" => Endpoint::Tcp(host, port),
            "rediss" | "valkeys" => Endpoint::Tls(host, port, None),
            _ => return None,
        };
        let db = match url.path().strip_prefix('/') {
            None | Some("") => None,
            Some(db) => Some(db.parse().ok()?),
        };
        Some((Self { endpoint, user: unescape(user)?, password: unescape(password)?, timeout }, db))
    }

    /// The words of AUTH; `None` without a password.
    pub fn auth_command(&self) -> Option<Vec<&str>> {
        let words = ["AUTH", &self.user, &self.password].into_iter().filter(|word| !word.is_empty());
        (!self.password.is_empty()).then(|| words.collect())
    }

    /// The same credentials and transport for another node. An empty host stands for this one's.
    pub fn at(&self, host: &str, port: u16) -> Self {
        let or_own = |own: &str| if host.is_empty() { own } else { host }.to_owned();
        let endpoint = match &self.endpoint {
            Endpoint::Tls(own, _, files) => Endpoint::Tls(or_own(own), port, files.clone()),
            Endpoint::NodeTls(own, _, files) => Endpoint::NodeTls(or_own(own), port, Arc::clone(files)),
            Endpoint::Tcp(own, _) => Endpoint::Tcp(or_own(own), port),
            Endpoint::Unix(_) => Endpoint::Tcp(or_own("127.0.0.1"), port),
        };
        Self { endpoint, ..self.clone() }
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
pub trait ByteStream: Read + Write + Send {
    /// Sets the time after which a read fails.
    ///
    /// # Errors
    /// Those of the system.
    fn limit_reads(&self, timeout: Duration) -> io::Result<()>;
}

impl ByteStream for TcpStream {
    fn limit_reads(&self, timeout: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(timeout))
    }
}

impl ByteStream for UnixStream {
    fn limit_reads(&self, timeout: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(timeout))
    }
}

impl ByteStream for StreamOwned<ClientConnection, TcpStream> {
    fn limit_reads(&self, timeout: Duration) -> io::Result<()> {
        self.sock.limit_reads(timeout)
    }
}

impl Endpoint {
    /// Connects. Each step of the socket fails after `timeout`.
    ///
    /// # Errors
    /// One line for the user.
    pub fn connect(&self, timeout: Duration) -> anyhow::Result<Box<dyn ByteStream>> {
        let stream: io::Result<Box<dyn ByteStream>> = match self {
            Self::Tcp(host, port) => connect_tcp(host, *port, timeout).map(|stream| Box::new(stream) as _),
            Self::Tls(host, port, files) => {
                connect_tls(host, *port, timeout, tls::config(files.as_deref(), Trust::Public)?)
            }
            Self::NodeTls(host, port, files) => {
                connect_tls(host, *port, timeout, tls::config(Some(files), Trust::Private)?)
            }
            Self::Unix(path) => UnixStream::connect(path)
                .and_then(|stream| stream.set_write_timeout(Some(timeout)).map(|()| Box::new(stream) as _)),
        };
        let stream = stream.and_then(|stream| stream.limit_reads(timeout).map(|()| stream));
        stream.with_context(|| format!("cannot connect to {self}"))
    }
}

fn connect_tcp(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut stream = Err(io::Error::other("no address"));
    for address in resolve_blocking(host).map_err(io::Error::other)? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&SocketAddr::new(address, port), timeout));
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

fn connect_tls(
    host: &str,
    port: u16,
    timeout: Duration,
    config: Arc<ClientConfig>,
) -> io::Result<Box<dyn ByteStream>> {
    let mut stream = connect_tcp(host, port, timeout)?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    session
        .complete_io(&mut stream)
        .map_err(|why| io::Error::other(format!("{why}{}", tls::advice(&why))))?;
    Ok(Box::new(StreamOwned::new(session, stream)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Endpoint, ServerTarget};

    fn parse(url: &str) -> Option<(Endpoint, String, String, Option<u64>)> {
        let (target, db) = ServerTarget::from_url(url, Duration::ZERO).ok()?;
        Some((target.endpoint, target.user, target.password, db))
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
            Some((Endpoint::Tls(text("::1"), 7, None), text("ann"), text("p@s:s"), Some(2)))
        );
        assert_eq!(
            parse("redis://secret@[::1]/"),
            Some((Endpoint::Tcp(text("::1"), 6379), text(""), text("secret"), None))
        );
        assert_eq!(
            parse("redis://:a/b#c?d@e@::1:7/3"),
            Some((Endpoint::Tcp(text("::1"), 7), text(""), text("a/b#c?d@e"), Some(3)))
        );
        for url in [
            "cache:6379",
            "http://cache",
            "redis://",
            "redis://cache:x",
            "redis://cache/x",
            "redis://:%4@cache",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
