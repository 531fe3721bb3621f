//! `larder ping` and `larder healthcheck`: a small blocking client for containers without a shell.
//!
//! It sends one or two commands over one connection and never retries.

use std::io::{BufRead, BufReader, Read, Write};
use std::time::Duration;

use crate::client::endpoint::{ByteStream, Endpoint};

/// Maximum length of a line from the server.
const LINE_BYTES_MAX: u64 = 4096;
/// Maximum size of a reply to CLUSTER INFO.
const INFO_BYTES_MAX: u64 = 64 << 10;

/// A check of a running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub endpoint: Endpoint,
    /// Empty for the default user.
    pub user: String,
    /// Empty to skip AUTH.
    pub password: String,
    /// Limit for each step: connecting, each write, each read.
    pub timeout: Duration,
    /// Set for `healthcheck`. It prints nothing, accepts a server that requires a password, and fails if
    /// `cluster_state` is not ok.
    pub health: Option<Health>,
}

/// Checks of `healthcheck` in addition to PING.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// Address of `/readyz`; `None` if it is disabled or unknown.
    pub readiness: Option<Endpoint>,
}

impl Probe {
    /// Runs the check. Returns the text to print; the error is one line for the user.
    pub fn run(&self) -> Result<&'static str, String> {
        let mut stream = BufReader::new(self.endpoint.connect(self.timeout)?);
        if !self.password.is_empty() {
            let words = ["AUTH", &self.user, &self.password].into_iter().filter(|word| !word.is_empty());
            let reply = command(&mut stream, &words.collect::<Vec<_>>())?;
            if reply != "+OK" {
                return Err(format!("authentication failed: {reply}"));
            }
        }
        let reply = command(&mut stream, &["PING"])?;
        let wants_password = reply.starts_with("-NOAUTH") && self.health.is_some();
        if reply != "+PONG" && !wants_password {
            return Err(format!("unexpected reply to PING: {reply}"));
        }
        let Some(health) = &self.health else {
            return Ok("PONG\n");
        };
        if let Some(endpoint) = &health.readiness {
            check_ready(endpoint, self.timeout)?;
        }
        if !wants_password {
            cluster_is_up(&mut stream)?;
        }
        Ok("")
    }
}

/// Sends a command and reads the first line of its reply.
fn command(stream: &mut BufReader<Box<dyn ByteStream>>, words: &[&str]) -> Result<String, String> {
    let mut request = format!("*{}\r\n", words.len());
    for word in words {
        request.push_str(&format!("${}\r\n{word}\r\n", word.len()));
    }
    let sent = stream.get_mut().write_all(request.as_bytes());
    sent.map_err(|error| format!("cannot send to the server: {error}"))?;
    line(stream)
}

fn line(stream: &mut impl BufRead) -> Result<String, String> {
    let mut line = Vec::new();
    let read = stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
    read.map_err(|error| format!("no reply from the server: {error}"))?;
    if line.is_empty() {
        return Err(String::from("the server closed the connection"));
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

/// Checks CLUSTER INFO. An error reply means that cluster support is disabled, which is healthy.
fn cluster_is_up(stream: &mut BufReader<Box<dyn ByteStream>>) -> Result<(), String> {
    let head = command(stream, &["CLUSTER", "INFO"])?;
    let Some(length) = head.strip_prefix('$') else { return Ok(()) };
    let length = length.parse::<u64>().ok().filter(|length| *length <= INFO_BYTES_MAX);
    let length = length.ok_or_else(|| format!("unexpected reply to CLUSTER INFO: {head}"))?;
    let mut info = String::new();
    let read = stream.take(length).read_to_string(&mut info);
    read.map_err(|error| format!("no reply from the server: {error}"))?;
    if info.lines().any(|line| line == "cluster_state:ok") {
        return Ok(());
    }
    Err(String::from("the server is not ready: cluster_state is not ok (see CLUSTER INFO)"))
}

/// Checks `/readyz`. A closed port is healthy, because the page may be disabled.
fn check_ready(endpoint: &Endpoint, timeout: Duration) -> Result<(), String> {
    let Ok(stream) = endpoint.connect(timeout) else {
        return Ok(());
    };
    let mut stream = BufReader::new(stream);
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close\r\n\r\n");
    let sent = stream.get_mut().write_all(request.as_bytes());
    sent.map_err(|error| format!("cannot request /readyz from {endpoint}: {error}"))?;
    let status = line(&mut stream)?;
    if status.split(' ').nth(1) == Some("200") {
        return Ok(());
    }
    Err(format!("the server is not ready: {}", reason(&mut stream).unwrap_or(status)))
}

/// The reason in the body of the response.
fn reason(stream: &mut impl BufRead) -> Option<String> {
    let mut body = String::new();
    stream.take(LINE_BYTES_MAX).read_to_string(&mut body).ok()?;
    let (_, body) = body.split_once("\r\n\r\n")?;
    let why = body.strip_prefix("not ready: ")?.trim();
    Some(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{Endpoint, Health, Probe};
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    /// Accepts one connection, reads once and sends `reply`. Returns the port.
    fn answering(reply: &'static str) -> u16 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let port = listener.local_addr().expect("an address").port();
        std::thread::spawn(move || {
            let Ok((mut stream, _)) = listener.accept() else { return };
            let mut request = [0; 512];
            let _ = stream.read(&mut request);
            let _ = stream.write_all(reply.as_bytes());
        });
        port
    }

    /// Replies to PING and CLUSTER INFO of a server without cluster support.
    const ALONE: &str = "+PONG\r\n-ERR This instance has cluster support disabled\r\n";

    fn probe(port: u16) -> Probe {
        Probe {
            endpoint: Endpoint::Tcp(String::from("127.0.0.1"), port),
            user: String::new(),
            password: String::new(),
            timeout: Duration::from_secs(10),
            health: None,
        }
    }

    fn health(port: u16, readiness: Option<u16>) -> Probe {
        let readiness = readiness.map(|port| Endpoint::Tcp(String::from("127.0.0.1"), port));
        Probe { health: Some(Health { readiness }), ..probe(port) }
    }

    #[test]
    fn a_pong_is_printed_by_ping_only() {
        assert_eq!(probe(answering("+PONG\r\n")).run(), Ok("PONG\n"));
        assert_eq!(health(answering(ALONE), None).run(), Ok(""));
    }

    #[test]
    fn unexpected_replies_are_reported() {
        let why = probe(answering("-LOADING wait\r\n")).run().expect_err("it loads");
        assert_eq!(why, "unexpected reply to PING: -LOADING wait");
        assert!(probe(answering("-NOAUTH Authentication required.\r\n")).run().is_err());
        assert_eq!(health(answering("-NOAUTH Authentication required.\r\n"), None).run(), Ok(""));
        let why = probe(answering("")).run().expect_err("it hangs up");
        assert!(why.contains("closed"), "{why}");
        let refusing = Probe { password: String::from("x"), ..probe(answering("-WRONGPASS no\r\n")) };
        assert!(refusing.run().is_err_and(|why| why.contains("authentication failed")));
    }

    #[test]
    fn a_server_that_is_not_ready_is_not_healthy() {
        let ready = answering("HTTP/1.1 200 OK\r\n\r\n");
        assert_eq!(health(answering(ALONE), Some(ready)).run(), Ok(""));
        let unready = answering("HTTP/1.1 503 Service Unavailable\r\n\r\n");
        let why = health(answering("+PONG\r\n"), Some(unready)).run().expect_err("not ready");
        assert!(why.contains("503"), "{why}");
        let unready = answering(
            "HTTP/1.1 503 Service Unavailable\r\nx: y\r\n\r\nnot ready: discovering: no seed responds\n",
        );
        let why = health(answering("+PONG\r\n"), Some(unready)).run().expect_err("not ready");
        assert_eq!(why, "the server is not ready: discovering: no seed responds");
    }

    #[test]
    fn a_node_whose_cluster_is_down_is_not_healthy() {
        let up = answering("+PONG\r\n$18\r\ncluster_state:ok\r\n\r\n");
        assert_eq!(health(up, None).run(), Ok(""));
        let down = answering("+PONG\r\n$20\r\ncluster_state:fail\r\n\r\n");
        let why = health(down, None).run().expect_err("it is down");
        assert!(why.contains("cluster_state"), "{why}");
    }

    #[test]
    fn a_refused_connection_is_one_line() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let port = listener.local_addr().expect("an address").port();
        drop(listener);
        let why = probe(port).run().expect_err("a closed port");
        assert!(why.starts_with(&format!("cannot connect to 127.0.0.1:{port}: ")), "{why}");
        let missing = Probe { endpoint: Endpoint::Unix("/nonexistent/larder.sock".into()), ..probe(0) };
        assert!(missing.run().is_err());
    }
}
