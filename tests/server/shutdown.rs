//! Shutdown: running commands finish, idle connections are closed, and the deadline ends all
//! others.

use std::io::ErrorKind;

use support::client::{Client, encode};
use support::frame::Frame;
use support::program::larder_path;
use support::server::{Server, wait_until};

/// Waits until the server has closed its listeners, which is its first step.
fn wait_until_it_stops(server: &Server) {
    wait_until("the listener is closed", || {
        Client::connect(server.address()).is_err()
    });
}

/// A client whose unread replies fill all buffers, so that the server cannot finish its connection.
fn client_without_reading(server: &Server) -> Client {
    server
        .connect()
        .cmd(&[b"SET".as_slice(), b"big", &vec![b'v'; 1 << 20]]);
    let mut client = server.connect();
    let id = client.line("CLIENT ID").integer();
    client.send_raw(&encode(&["GET", "big"]).repeat(100));
    let mut observer = server.connect();
    wait_until("replies accumulate", || {
        let line = observer.line(&format!("CLIENT LIST ID {id}")).text();
        line.contains(" events=rw ")
    });
    client
}

/// Whether the server closes the connection, perhaps within a reply.
fn is_cut_off(mut client: Client) -> bool {
    loop {
        if let Err(error) = client.try_receive() {
            return !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
        }
    }
}

#[test]
fn idle_connections_and_partial_requests_do_not_delay_shutdown() {
    let mut server = Server::start(&["--shutdown-timeout", "100000"]);
    let mut idle = server.connect();
    idle.check("PING", "PONG");
    let mut half = server.connect();
    half.check("PING", "PONG");
    half.send_raw(b"*2\r\n$3\r\nGET\r\n$1");
    assert!(server.terminate().success());
    assert!(idle.is_closed_by_server() && half.is_closed_by_server());
}

#[test]
fn pending_replies_are_sent_before_shutdown() {
    let mut server = Server::start(&["--shutdown-timeout", "100000", "--threads", "2"]);
    let mut deaf = client_without_reading(&server);
    server.signal("TERM");
    wait_until_it_stops(&server);
    for _ in 0..100 {
        assert!(matches!(deaf.reply(), Frame::Bulk(value) if value.len() == 1 << 20));
    }
    assert!(
        deaf.try_receive()
            .is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof)
    );
    assert!(server.wait_exit().success());
}

#[test]
fn busy_clients_get_complete_replies() {
    let mut server = Server::start(&["--shutdown-timeout", "100000", "--threads", "2"]);
    let address = server.address();
    let busy: Vec<_> = (0..8)
        .map(|number| {
            std::thread::spawn(move || {
                let mut client = Client::connect(address).expect("connects");
                let batch = encode(&["INCR", &format!("n{number}")]).repeat(16);
                let mut expected = 1;
                loop {
                    if client.try_send_raw(&batch).is_err() {
                        return expected;
                    }
                    for _ in 0..16 {
                        match client.try_receive() {
                            Ok(reply) => assert_eq!(reply, Frame::Integer(expected)),
                            Err(_) => return expected,
                        }
                        expected += 1;
                    }
                }
            })
        })
        .collect();
    let mut observer = server.connect();
    wait_until("all clients are active", || {
        (0..8).all(|number| observer.line(&format!("STRLEN n{number}")).integer() > 0)
    });
    assert!(server.terminate().success());
    for client in busy {
        let expected = client.join().expect("saw its replies in order");
        // A batch is answered completely or not at all, as it arrived and ran as one.
        assert_eq!(expected % 16, 1);
    }
}

#[test]
fn the_deadline_closes_remaining_connections() {
    let mut server = Server::start(&["--shutdown-timeout", "1"]);
    let deaf = client_without_reading(&server);
    assert!(server.terminate().success());
    assert!(is_cut_off(deaf));
}

#[test]
fn a_second_signal_ends_the_process_at_once() {
    let mut server = Server::start(&["--shutdown-timeout", "100000"]);
    let _deaf = client_without_reading(&server);
    server.signal("INT");
    wait_until_it_stops(&server);
    // Signals within a second of the first one count as the same signal.
    wait_until("the process has ended", || {
        server.signal("TERM");
        server.has_exited()
    });
    assert_eq!(server.wait_exit().code(), Some(1));
}

#[test]
fn repeated_signals_within_a_second_count_once() {
    let mut server = Server::start(&["--shutdown-timeout", "100000"]);
    let mut deaf = client_without_reading(&server);
    server.signal("TERM");
    server.signal("TERM");
    wait_until_it_stops(&server);
    for _ in 0..100 {
        assert!(matches!(deaf.reply(), Frame::Bulk(value) if value.len() == 1 << 20));
    }
    assert!(server.wait_exit().success());
}

#[test]
fn sighup_reopens_the_log_file() {
    let mut server = Server::start(&["--logfile", "log"]);
    let path = server.dir().join("log");
    std::fs::rename(&path, server.dir().join("log.1")).expect("renamed");
    server.signal("HUP");
    wait_until("there is a new file", || path.exists());
    server.connect().check("PING", "PONG");
    assert!(server.terminate().success());
    let text = std::fs::read_to_string(&path).expect("the new file");
    assert!(text.contains("stopped"), "{text}");
}

/// A message on standard error would panic if the terminal that started the server is closed.
#[test]
fn the_server_continues_if_the_log_cannot_be_written() {
    let mut server = Server::start(&["--logfile", "/dev/full"]);
    assert!(server.terminate().success());
    assert_eq!(server.output(), "");
}

#[test]
fn shutdown_closes_the_connection_without_a_reply() {
    let mut server = Server::start(&["--shutdown-timeout", "100000"]);
    let mut client = server.connect();
    client.check_all(
        "SHUTDOWN ABORT => -ERR No shutdown in progress.
         SHUTDOWN NOSAVE SAVE => -ERR syntax error
         SHUTDOWN LATER => -ERR syntax error
         PING => PONG",
    );
    client.send(&["PING"]);
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(client.reply().to_string(), "PONG");
    assert!(
        client
            .try_receive()
            .is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof)
    );
    assert!(server.wait_exit().success());
}

#[test]
fn shutdown_abort_cancels_a_pending_shutdown() {
    for unix in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("socket");
        let mut flags = vec!["--shutdown-timeout", "100000", "--threads", "2"];
        if unix {
            flags.extend(["--unixsocket", path.to_str().expect("UTF-8")]);
        }
        let mut server = Server::start(&flags);
        let mut deaf = client_without_reading(&server);
        deaf.send(&["SHUTDOWN", "ABORT"]);
        deaf.send(&["SHUTDOWN", "ABORT"]);
        server.signal("TERM");
        wait_until_it_stops(&server);
        for _ in 0..100 {
            assert!(matches!(deaf.reply(), Frame::Bulk(value) if value.len() == 1 << 20));
        }
        assert_eq!(deaf.reply().to_string(), "OK");
        assert_eq!(deaf.reply().to_string(), "-ERR No shutdown in progress.");
        wait_until("the server listens again", || {
            Client::connect(server.address()).is_ok()
        });
        server.connect().check("STRLEN big", "1048576");
        deaf.check("STRLEN big", "1048576");
        assert_eq!(std::os::unix::net::UnixStream::connect(&path).is_ok(), unix);
        assert!(server.terminate().success(), "a single signal waits again");
        assert!(deaf.is_closed_by_server());
    }
}

#[test]
fn shutdown_now_does_not_wait() {
    let mut server = Server::start(&["--shutdown-timeout", "100000"]);
    let deaf = client_without_reading(&server);
    server.connect().send(&["SHUTDOWN", "NOW"]);
    assert!(server.wait_exit().success());
    assert!(is_cut_off(deaf));
}

#[test]
fn a_used_port_prevents_the_start_with_one_line() {
    let server = Server::start(&[]);
    let output = std::process::Command::new(larder_path())
        .args(["--port", &server.port(), "--metrics-port", "0"])
        .output()
        .expect("runs");
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(error.lines().count(), 1, "{error}");
    assert!(error.contains(&server.address().to_string()), "{error}");
}

#[test]
fn a_used_metrics_port_prevents_the_start() {
    let taken = Server::start(&[]);
    // Both ports are taken. The error names the metrics port, as the client port is opened last.
    let output = std::process::Command::new(larder_path())
        .args(["--port", &taken.port(), "--metrics-port", &taken.port()])
        .output()
        .expect("runs");
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(error.lines().count(), 1, "{error}");
    assert!(
        error.contains(&taken.address().to_string()) && error.contains("metrics-port"),
        "{error}"
    );
}

#[test]
fn the_log_names_the_node_and_the_reason_for_shutdown() {
    for format in ["text", "json"] {
        let peers = support::server::reserve_port().to_string();
        let cluster = [
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &peers,
            "--dir",
            "not/there",
        ];
        let flags = [
            &cluster[..],
            &["--logformat", format, "--node-name", "cache-1"],
        ]
        .concat();
        let mut server = Server::start(&flags);
        wait_until("the node has started", || {
            server.output().contains("ready to serve")
        });
        wait_until("it runs administrative commands", || {
            !server.connect().line("ACL USERS").is_error()
        });
        server.connect().send(&["SHUTDOWN"]);
        assert!(server.wait_exit().success());
        let output = server.output();
        let node = match format {
            "text" => "Z node=cache-1 ",
            _ => "{\"node\":\"cache-1\",\"timestamp\"",
        };
        assert!(output.lines().all(|line| line.contains(node)), "{output}");
        let count = |part: &str| output.lines().filter(|line| line.contains(part)).count();
        assert_eq!(count("snapshots go to not/there/dump.rdb"), 1, "{output}");
        assert_eq!(count("created data directory not/there"), 1, "{output}");
        assert_eq!(
            count("stopped (SHUTDOWN from client 127.0.0.1:"),
            1,
            "{output}"
        );
    }
}
