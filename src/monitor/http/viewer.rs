//! The facts about a viewer of the page that an HTTP request gives.

use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode};

/// The ends of a connection to the HTTP port.
#[derive(Clone, Copy)]
pub(crate) struct HttpPeer {
    pub address: SocketAddr,
    /// The address of this server.
    pub local: SocketAddr,
    /// It has presented a valid client certificate.
    pub has_certificate: bool,
    /// It has presented a certificate, or needs none.
    pub may_read: bool,
}

/// The sender of a request.
pub(crate) struct Viewer {
    pub peer: HttpPeer,
    /// The request names this server by a name other than `localhost`, and not by an IP address.
    pub uses_dns_name: bool,
    pub login: Option<Login>,
}

/// The credentials of HTTP's basic authentication.
pub(crate) struct Login {
    pub user: String,
    pub password: Vec<u8>,
}

/// The reason why a request with credentials is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("invalid username-password pair or user is disabled")]
    WrongPassword,
    #[error("this user needs the permission to run OVERVIEW and to read all keys")]
    NoPermission,
    #[error(
        "names are shown only where the client port would admit you; see bind, protected-mode and tls-auth-clients"
    )]
    NoClientPort,
    #[error("too many wrong passwords; wait a few seconds")]
    TooManyAttempts,
}

impl Refusal {
    /// The status of the response.
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::WrongPassword | Self::NoPermission | Self::NoClientPort => {
                StatusCode::UNAUTHORIZED
            }
            Self::TooManyAttempts => StatusCode::TOO_MANY_REQUESTS,
        }
    }
}

impl Viewer {
    /// Reads the headers of a request from this peer. Credentials of another scheme, such as a
    /// proxy's, are ignored.
    pub(crate) fn of(peer: HttpPeer, headers: &HeaderMap) -> Self {
        let host = headers
            .get(HOST)
            .and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let is_literal = host.is_some_and(|host| {
            let name = host.host().trim_matches(['[', ']']);
            name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
        });
        Self {
            peer,
            uses_dns_name: !is_literal,
            login: login(headers),
        }
    }
}

fn login(headers: &HeaderMap) -> Option<Login> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let pair = STANDARD
        .decode(encoded.trim())
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = pair.iter().position(|&byte| byte == b':')?;
    Some(Login {
        user: String::from_utf8_lossy(&pair[..colon]).into_owned(),
        password: pair[colon + 1..].to_vec(),
    })
}
