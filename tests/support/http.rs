//! A minimal HTTP client: one GET per connection, with a time limit.

use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Longest wait for a connection and for each part of the reply.
const LIMIT: Duration = Duration::from_secs(30);

/// The status line and the body of the reply to a GET. HTTP 1.0, so that the body ends with the
/// connection.
pub fn get(address: SocketAddr, path: &str) -> Result<(String, String)> {
    get_with_headers(address, path, &format!("Host: {address}\r\n"))
}

/// As [`get`], with these header lines, each of which ends with CR LF.
pub fn get_with_headers(
    address: SocketAddr,
    path: &str,
    headers: &str,
) -> Result<(String, String)> {
    let mut stream = TcpStream::connect_timeout(&address, LIMIT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.set_write_timeout(Some(LIMIT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n{headers}\r\n").as_bytes())?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    let (head, body) = reply
        .split_once("\r\n\r\n")
        .ok_or_else(|| Error::new(ErrorKind::InvalidData, format!("no head in {reply:?}")))?;
    Ok((
        head.lines().next().unwrap_or_default().to_owned(),
        body.to_owned(),
    ))
}

/// `text` escaped as the value of a query parameter.
pub fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}
