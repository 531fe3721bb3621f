//! `larder healthcheck`: the check of a server for containers without a shell.
//!
//! It uses one connection, never retries, and prints nothing. It accepts a server that requires a
//! password, and fails if `cluster_state` is not ok or the replication of a primary has stopped.

use std::io::{BufRead, BufReader, Read, Write};
use std::time::Duration;

use anyhow::{Context, bail};
use redis_protocol::resp2::types::OwnedFrame;

use larder_redis_client::connection::{Fields, ServerConnection, fields_of, text_of};
use larder_redis_client::endpoint::{Endpoint, ServerTarget};

/// Maximum length of the status line of `/readyz`, and of the rest of its response.
const LINE_BYTES_MAX: u64 = 4096;

/// A check of a running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    pub target: ServerTarget,
    /// Address of `/readyz`; `None` if it is disabled or unknown.
    pub readiness: Option<Endpoint>,
}

impl Probe {
    /// Runs the check. The error is one line for the user.
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let mut connection = ServerConnection::open_without_login(&self.target)?;
        if let Some(words) = self.target.auth_command() {
            // The reply does not matter, because a command may have changed the password of a
            // healthy server.
            status_reply(&mut connection, &words)?;
        }
        let reply = status_reply(&mut connection, &["PING"])?;
        let wants_password = reply.starts_with("-NOAUTH");
        if reply != "+PONG" && !wants_password {
            bail!("unexpected reply to PING: {reply}");
        }
        if let Some(endpoint) = &self.readiness {
            check_ready(endpoint, self.target.timeout)?;
        }
        if !wants_password {
            connection.send_command(&["INFO", "cluster", "replication"])?;
            let info = fields_of(&text_of(&connection.reply()?).unwrap_or_default());
            // Any other server would count CLUSTER INFO as an error, at each check.
            if info
                .get("cluster_enabled")
                .is_some_and(|is_enabled| is_enabled == "1")
            {
                connection.send_command(&["CLUSTER", "INFO"])?;
                check_cluster(&connection.reply()?)?;
            }
            check_primary_link(&info)?;
        }
        Ok(())
    }
}

/// Sends a command and returns the first line of its reply, with the type byte.
fn status_reply(connection: &mut ServerConnection, words: &[&str]) -> anyhow::Result<String> {
    connection.send_command(words)?;
    Ok(match connection.reply()? {
        OwnedFrame::SimpleString(text) => format!("+{}", String::from_utf8_lossy(&text)),
        OwnedFrame::Error(text) => format!("-{text}"),
        OwnedFrame::Integer(number) => format!(":{number}"),
        OwnedFrame::BulkString(text) => format!("${}", text.len()),
        OwnedFrame::Array(items) => format!("*{}", items.len()),
        OwnedFrame::Null => "$-1".to_owned(),
    })
}

fn line(socket: &mut impl BufRead) -> anyhow::Result<String> {
    let mut line = Vec::new();
    let read = socket.take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
    read.context("no reply from the server")?;
    if line.is_empty() {
        bail!("the server closed the connection");
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

/// Checks the reply to CLUSTER INFO. An error means that the user may not run it.
fn check_cluster(reply: &OwnedFrame) -> anyhow::Result<()> {
    let OwnedFrame::BulkString(info) = reply else {
        return Ok(());
    };
    let info = String::from_utf8_lossy(info);
    if !info.lines().any(|line| line == "cluster_state:ok") {
        bail!("the server is not ready: cluster_state is not ok (see CLUSTER INFO)");
    }
    Ok(())
}

/// Checks the reply to INFO. A link that is down for a while is healthy, as the server connects
/// again.
fn check_primary_link(info: &Fields) -> anyhow::Result<()> {
    if let Some(reason) = info.get("master_link_error") {
        bail!("the server is not ready: its replication has stopped: {reason}");
    }
    Ok(())
}

/// Checks `/readyz`. A closed port is healthy, because the page may be disabled.
fn check_ready(endpoint: &Endpoint, timeout: Duration) -> anyhow::Result<()> {
    let Ok(socket) = endpoint.connect(timeout) else {
        return Ok(());
    };
    let mut socket = BufReader::new(socket);
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close\r\n\r\n");
    let sent = socket.get_mut().write_all(request.as_bytes());
    sent.with_context(|| format!("cannot request /readyz from {endpoint}"))?;
    let status = line(&mut socket)?;
    if status.split(' ').nth(1) != Some("200") {
        let reason = reason(&mut socket).unwrap_or(status);
        bail!("the server is not ready: {reason}");
    }
    Ok(())
}

/// The reason in the body of the response.
fn reason(socket: &mut impl BufRead) -> Option<String> {
    let mut body = String::new();
    socket.take(LINE_BYTES_MAX).read_to_string(&mut body).ok()?;
    let (_, body) = body.split_once("\r\n\r\n")?;
    let why = body.strip_prefix("not ready: ")?.trim();
    Some(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{Endpoint, Probe, ServerTarget};
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener};
    use std::time::Duration;

    /// Accepts one connection, reads once and sends `reply`. Returns the port.
    fn answering(reply: &'static str) -> u16 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let port = listener.local_addr().expect("an address").port();
        std::thread::spawn(move || {
            let Ok((mut socket, _)) = listener.accept() else {
                return;
            };
            let mut request = [0; 512];
            let _ = socket.read(&mut request);
            let _ = socket.write_all(reply.as_bytes());
            // Later requests must not meet a closed socket.
            let _ = socket.shutdown(Shutdown::Write);
            let _ = socket.read_to_end(&mut Vec::new());
        });
        port
    }

    /// Replies to PING and INFO of a server without cluster support.
    const ALONE: &str = "+PONG\r\n$0\r\n\r\n";

    fn target(port: u16) -> ServerTarget {
        ServerTarget {
            endpoint: Endpoint::Tcp(String::from("127.0.0.1"), port),
            user: String::new(),
            password: None,
            timeout: Duration::from_secs(10),
        }
    }

    fn run(probe: Probe) -> Result<(), String> {
        probe.run().map_err(|error| format!("{error:#}"))
    }

    fn probe(port: u16, readiness: Option<u16>) -> Probe {
        let readiness = readiness.map(|port| Endpoint::Tcp(String::from("127.0.0.1"), port));
        Probe {
            target: target(port),
            readiness,
        }
    }

    #[test]
    fn a_server_that_answers_is_healthy_whatever_its_password_is() {
        assert_eq!(run(probe(answering(ALONE), None)), Ok(()));
        assert_eq!(
            run(probe(
                answering("-NOAUTH Authentication required.\r\n"),
                None
            )),
            Ok(())
        );
        let mut outdated = probe(
            answering("-WRONGPASS no\r\n-NOAUTH Authentication required.\r\n"),
            None,
        );
        outdated.target.password = Some(String::from("x"));
        assert_eq!(run(outdated), Ok(()));
    }

    #[test]
    fn unexpected_replies_are_reported() {
        let why = run(probe(answering("-LOADING wait\r\n"), None)).expect_err("it loads");
        assert_eq!(why, "unexpected reply to PING: -LOADING wait");
        let why = run(probe(answering(""), None)).expect_err("it hangs up");
        assert!(why.contains("closed"), "{why}");
    }

    #[test]
    fn a_server_that_is_not_ready_is_not_healthy() {
        let ready = answering("HTTP/1.1 200 OK\r\n\r\n");
        assert_eq!(run(probe(answering(ALONE), Some(ready))), Ok(()));
        let unready = answering("HTTP/1.1 503 Service Unavailable\r\n\r\n");
        let why = run(probe(answering("+PONG\r\n"), Some(unready))).expect_err("not ready");
        assert!(why.contains("503"), "{why}");
        let unready = answering(
            "HTTP/1.1 503 Service Unavailable\r\nx: y\r\n\r\nnot ready: discovering: no seed responds\n",
        );
        let why = run(probe(answering("+PONG\r\n"), Some(unready))).expect_err("not ready");
        assert_eq!(
            why,
            "the server is not ready: discovering: no seed responds"
        );
    }

    #[test]
    fn a_node_whose_cluster_is_down_is_not_healthy() {
        let up = answering("+PONG\r\n$17\r\ncluster_enabled:1\r\n$18\r\ncluster_state:ok\r\n\r\n");
        assert_eq!(run(probe(up, None)), Ok(()));
        let down =
            answering("+PONG\r\n$17\r\ncluster_enabled:1\r\n$20\r\ncluster_state:fail\r\n\r\n");
        let why = run(probe(down, None)).expect_err("it is down");
        assert!(why.contains("cluster_state"), "{why}");
    }

    #[test]
    fn a_refused_connection_is_one_line() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let port = listener.local_addr().expect("an address").port();
        drop(listener);
        let why = run(probe(port, None)).expect_err("a closed port");
        assert!(
            why.starts_with(&format!("cannot connect to 127.0.0.1:{port}: ")),
            "{why}"
        );
        let missing = Probe {
            target: ServerTarget {
                endpoint: Endpoint::Unix("/nonexistent/larder.sock".into()),
                ..target(0)
            },
            readiness: None,
        };
        assert!(run(missing).is_err());
    }
}
