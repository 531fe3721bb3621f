//! Limits of connections: clients that do not read, send partial requests, are too many, idle,
//! killed or paused. Each one may use only bounded memory and must not affect other clients.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::thread;

use support::client::{Client, encode};
use support::documents::noise;
use support::frame::Frame;
use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool;

/// The value of `client-output-high-watermark` in these tests. With more unsent bytes, the server
/// executes no further commands of the client.
const OUTPUT_PAUSE: usize = 1 << 20;

/// The client id of a connection.
fn id_of(client: &mut Client) -> i64 {
    client.line("CLIENT ID").integer()
}

/// A field of client `id` in CLIENT LIST; `None` if it is disconnected.
fn field(observer: &mut Client, id: i64, name: &str) -> Option<String> {
    let line = observer.line(&format!("CLIENT LIST ID {id}")).text();
    let value = line
        .split_whitespace()
        .find_map(|pair| pair.strip_prefix(&format!("{name}=")))?;
    Some(value.to_owned())
}

fn number(observer: &mut Client, id: i64, name: &str) -> usize {
    let value = field(observer, id, name).unwrap_or_else(|| panic!("client {id} has gone"));
    value.parse().unwrap_or_else(|_| panic!("{name}={value}"))
}

/// A client that sent `count` GETs for a value of `size` bytes and reads no reply.
fn client_without_reading(server: &Server, count: usize, size: usize) -> (Client, i64) {
    server
        .connect()
        .cmd(&[b"SET".as_slice(), b"big", &vec![b'v'; size]]);
    let mut client = server.connect();
    let id = id_of(&mut client);
    client.send_raw(&encode(&["GET", "big"]).repeat(count));
    (client, id)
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
fn unread_replies_use_bounded_memory_and_are_never_lost() {
    const COUNT: usize = 20_000;
    const SIZE: usize = 10_000;
    let server = Server::start(&["--threads", "1", "--client-output-high-watermark", "1mb"]);
    let (mut deaf, id) = client_without_reading(&server, COUNT, SIZE);
    let mut observer = server.connect();
    wait_until("replies accumulate", || {
        number(&mut observer, id, "omem") > OUTPUT_PAUSE
    });
    for _ in 0..200 {
        // The limit may be exceeded by one reply and by the waiting requests.
        assert!(number(&mut observer, id, "omem") <= OUTPUT_PAUSE + 2 * SIZE);
        assert!(number(&mut observer, id, "qbuf") <= COUNT * 30);
        assert!(number(&mut observer, id, "tot-mem") <= 4 << 20);
        observer.check("PING", "PONG");
    }
    for _ in 0..COUNT {
        assert!(matches!(deaf.reply(), Frame::Bulk(value) if value.len() == SIZE));
    }
    deaf.check("PING", "PONG");
    wait_until("the buffers are released", || {
        number(&mut observer, id, "tot-mem") < 64 << 10
    });
}

#[test]
fn a_client_that_does_not_read_can_be_killed() {
    let server = Server::start(&["--threads", "1"]);
    let (deaf, id) = client_without_reading(&server, 20_000, 10_000);
    let mut observer = server.connect();
    wait_until("replies accumulate", || {
        number(&mut observer, id, "omem") > 0
    });
    observer.check(&format!("CLIENT KILL ID {id}"), "1");
    wait_until("the client is disconnected", || {
        field(&mut observer, id, "id").is_none()
    });
    assert!(is_cut_off(deaf));
}

#[test]
fn the_output_buffer_limit_disconnects_clients() {
    let limits = "normal 1mb 0 0 replica 0 0 0 pubsub 0 0 0";
    let server = Server::start(&["--client-output-buffer-limit", limits]);
    let (deaf, id) = client_without_reading(&server, 1, 64 << 20);
    let mut observer = server.connect();
    wait_until("the client is disconnected", || {
        field(&mut observer, id, "id").is_none()
    });
    assert!(is_cut_off(deaf));
    observer.check("STRLEN big", &(64 << 20).to_string());
}

#[test]
fn partial_requests_reserve_no_memory_and_delay_no_other_client() {
    let server = Server::start(&["--threads", "1"]);
    let mut observer = server.connect();
    let mut slow = server.connect();
    let id = id_of(&mut slow);
    slow.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$500000000\r\nabc");
    wait_until("the half has come", || {
        number(&mut observer, id, "qbuf") > 0
    });
    assert!(number(&mut observer, id, "tot-mem") < 256 << 10);
    observer.check("SET other x", "OK");
    drop(slow);
    wait_until("the client is disconnected", || {
        field(&mut observer, id, "id").is_none()
    });
    observer.check("STRLEN k", "0");
}

#[test]
fn a_command_runs_once_it_is_complete() {
    let server = Server::start(&["--threads", "1"]);
    let mut client = server.connect();
    let mut observer = server.connect();
    let id = id_of(&mut client);
    let request = encode(&["APPEND", "k", "0123456789"]);
    for cut in 1..request.len() {
        client.send_raw(&request[..cut]);
        wait_until("the first part has come", || {
            number(&mut observer, id, "qbuf") == cut
        });
        client.send_raw(&request[cut..]);
        assert_eq!(client.reply().integer(), 10 * cut as i64);
    }
}

#[test]
fn the_query_buffer_limit_disconnects_clients() {
    let server = Server::start(&["--client-query-buffer-limit", "1mb"]);
    let mut client = server.connect();
    // Fails if the server has closed the connection.
    let _ = client.try_send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000000\r\n");
    for _ in 0..64 {
        if client.try_send_raw(&[b'x'; 64 << 10]).is_err() {
            break;
        }
    }
    assert!(client.is_closed_by_server());
    server.connect().check("STRLEN k", "0");
    let mut client = server.connect();
    client.send_raw(
        &[
            b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000000\r\n".as_slice(),
            &[b'x'; 1 << 20],
        ]
        .concat(),
    );
    assert_eq!(
        client.receive().to_string(),
        "-ERR Protocol error: unprocessed requests exceed the maximum size (client-query-buffer-limit)"
    );
    assert!(client.is_closed_by_server());
}

#[test]
fn large_values_are_received_completely() {
    let server = Server::start(&["--threads", "1"]);
    let mut client = server.connect();
    for size in [1, 65_000, 65_536, 70_000, 1 << 20, 5_000_001] {
        let value: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        client.send_raw(&encode(&[b"SET".as_slice(), b"k", &value]));
        client.send_raw(&encode(&["GET", "k"]));
        assert_eq!(client.reply().text(), "OK");
        assert!(client.reply() == Frame::Bulk(value), "{size} bytes");
    }
}

#[test]
fn clients_above_maxclients_are_rejected() {
    let server = Server::start(&["--maxclients", "3"]);
    let mut observer = server.connect();
    // The connection that waited for the server's start may still be open.
    wait_until("alone", || {
        observer.line("CLIENT LIST").text().lines().count() == 1
    });
    let others = [server.connect(), server.connect()];
    wait_until("all clients are connected", || {
        observer.line("CLIENT LIST").text().lines().count() == 3
    });
    let mut fourth = server.connect();
    assert_eq!(
        fourth.receive().to_string(),
        "-ERR max number of clients reached"
    );
    assert!(fourth.is_closed_by_server());
    drop(others);
    wait_until("there is room", || {
        observer.line("CLIENT LIST").text().lines().count() == 1
    });
    server.connect().check("PING", "PONG");
}

#[test]
fn maxclients_follows_the_limit_of_open_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let script = dir.path().join("larder");
    let text = format!("#!/bin/sh\nulimit -n 64\nexec {} \"$@\"\n", larder_path());
    tool::write_script(&script, &text);
    let server = Server::start_program(script.to_str().expect("UTF-8"), &["--threads", "1"]);
    let mut observer = server.connect();
    observer.check("CONFIG GET maxclients", "[\"maxclients\", \"28\"]");
    observer.check(
        "CONFIG SET maxclients 29",
        "-ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is not able to \
         handle the specified number of clients, try with 28",
    );
    wait_until("alone", || {
        observer.line("CLIENT LIST").text().lines().count() == 1
    });
    let mut others: Vec<Client> = (0..27).map(|_| server.connect()).collect();
    assert!(
        others
            .iter_mut()
            .all(|client| client.line("PING").text() == "PONG")
    );
    assert_eq!(
        server.connect().receive().to_string(),
        "-ERR max number of clients reached"
    );
    observer.check("CONFIG SET maxclients 20", "OK");
    observer.check("CONFIG SET maxclients 28", "OK");
}

#[test]
#[cfg(target_os = "linux")]
fn more_clients_take_no_open_files_from_the_http_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let script = dir.path().join("larder");
    let text = format!(
        "#!/bin/sh\nulimit -S -n 64\nexec {} \"$@\"\n",
        larder_path()
    );
    tool::write_script(&script, &text);
    let server = Server::start_program(script.to_str().expect("UTF-8"), &["--maxclients", "100"]);
    let open_files_max = || -> u64 {
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.pid()));
        let limits = limits.expect("the limits of the process");
        let (_, rest) = limits.split_once("Max open files").expect("the row");
        let soft = rest.split_whitespace().next().expect("the soft limit");
        soft.parse().expect("a number")
    };

    let before = open_files_max();
    server.connect().check("CONFIG SET maxclients 600", "OK");
    assert_eq!(open_files_max(), before + 500);
}

#[test]
fn idle_clients_are_disconnected_except_monitors() {
    let server = Server::start(&["--timeout", "1"]);
    let mut monitor = server.connect();
    monitor.check("MONITOR", "OK");
    let mut idle = server.connect();
    idle.check("PING", "PONG");
    assert!(idle.is_closed_by_server());
    server.connect().check("ECHO still-here", "\"still-here\"");
    while !monitor.receive().text().contains("still-here") {}
}

/// After a request that is too large, a client may keep its socket open. The server must end its
/// transaction, subscriptions, monitoring and import anyway. The flag `c` means "closing".
#[test]
fn a_refused_request_ends_the_session_at_once() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut observer = server.connect();
    for first in [
        "MULTI",
        "SUBSCRIBE news",
        "MONITOR",
        "CLIENT IMPORT-SOURCE ON",
    ] {
        let mut client = server.connect();
        let id = id_of(&mut client);
        client.line(first);

        client.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$200000000\r\n");
        let reply = client.receive().to_string();
        assert!(reply.starts_with("-OOM the request"), "{first}: {reply}");
        assert!(client.is_closed_by_server(), "{first}");

        let flags = field(&mut observer, id, "flags");
        assert_eq!(flags.as_deref(), Some("c"), "{first}");
    }
}

/// Subscribers, monitors and paused clients may be idle, but not once they are closing.
#[test]
fn closing_clients_that_do_not_read_are_disconnected_when_idle() {
    // This is more than the sockets hold. Without a watermark, the next requests still run.
    const REPLY_BYTES: usize = 16 << 20;

    let server = Server::start(&["--client-output-high-watermark", "0"]);
    let mut observer = server.connect();
    observer.check(
        &format!("SETRANGE big {} x", REPLY_BYTES - 1),
        &REPLY_BYTES.to_string(),
    );
    observer.check("CONFIG SET client-query-buffer-limit 1mb", "OK");
    observer.check("CLIENT PAUSE 3600000 WRITE", "OK");

    let mut clients = Vec::new();
    for last in ["SUBSCRIBE news", "MONITOR", "SET k paused"] {
        let mut client = server.connect();
        let id = id_of(&mut client);
        client.send_raw(format!("GET big\r\n{last}\r\n").as_bytes());
        if last.ends_with("paused") {
            // The requests behind the paused one exceed the limit of the query buffer.
            client.send_raw(&encode(&["PING"]).repeat(80_000));
        } else {
            client.shutdown_write();
        }
        wait_until("the connection is closing", || {
            field(&mut observer, id, "flags").is_some_and(|flags| flags.contains('c'))
        });
        clients.push((client, id));
    }

    observer.check("CONFIG SET timeout 2", "OK");
    for (_, id) in &clients {
        wait_until("the idle client is disconnected", || {
            field(&mut observer, *id, "flags").is_none()
        });
    }
}

/// A wait and a slow transfer are no idle time, neither while they last nor afterwards.
#[test]
fn busy_clients_are_not_idle() {
    fn advance(control: &mut Client, ms: u64) {
        // The server notices activity when it looks at a client, which it would otherwise do once a
        // second.
        control.line("CLIENT LIST");
        control.advance_clock(ms);
    }
    let server = Server::start_with_stopped_clock(&["--timeout", "3", "--threads", "1"]);
    let mut control = server.connect();
    let mut worker = server.connect();
    worker.send_line("BRPOP queue 0");
    let mut reader = server.connect();
    let reader_id = reader.line("CLIENT ID").integer();
    reader.send_line("XREAD BLOCK 0 STREAMS stream $");
    wait_until("both clients wait", || {
        control
            .line("INFO clients")
            .text()
            .contains("blocked_clients:2")
    });
    let mut uploader = server.connect();
    uploader.send_raw(b"*2\r\n$4\r\nECHO\r\n$6\r\n");
    // Each step takes a second. The end of an idle client shows that the server has checked all
    // clients.
    let mut idle = Vec::new();
    for _ in 0..6 {
        idle.push(server.connect());
        idle.last_mut().expect("a client").check("PING", "PONG");
        uploader.send_raw(b"x");
        advance(&mut control, 1_000);
    }
    assert!(idle[2].is_closed_by_server());
    uploader.send_raw(b"\r\n");
    assert_eq!(uploader.reply().text(), "xxxxxx");
    control.check("LPUSH queue job", "1");
    worker.expect("[\"queue\", \"job\"]");
    control.check(&format!("CLIENT UNBLOCK {reader_id} TIMEOUT"), "1");
    reader.expect("nil");
    advance(&mut control, 2_000);
    assert!(idle[4].is_closed_by_server());
    for client in [&mut worker, &mut reader, &mut uploader] {
        client.check("PING", "PONG");
    }
}

#[test]
fn client_kill_supports_every_filter() {
    let server = Server::start(&["--threads", "2"]);
    let mut killer = server.connect();
    let victim = |server: &Server| {
        let mut client = server.connect();
        let id = id_of(&mut client);
        (client, id)
    };
    let (mut by_address, id) = victim(&server);
    let address = field(&mut killer, id, "addr").expect("connected");
    killer.check(&format!("CLIENT KILL {address}"), "OK");
    assert!(by_address.is_closed_by_server());
    killer.check(&format!("CLIENT KILL {address}"), "-ERR No such client");

    let (mut one, id) = victim(&server);
    killer.check(
        &format!("CLIENT KILL ID {id} USER default MAXAGE 100000"),
        "0",
    );
    killer.check(&format!("CLIENT KILL ID {id} TYPE pubsub"), "0");
    killer.check(
        &format!("CLIENT KILL ID {id} LADDR {} TYPE normal", server.address()),
        "1",
    );
    assert!(one.is_closed_by_server());

    let mut many: Vec<Client> = (0..20).map(|_| server.connect()).collect();
    for client in &mut many {
        client.check("PING", "PONG");
    }
    assert_eq!(
        killer.line("CLIENT KILL TYPE normal SKIPME yes").integer(),
        20
    );
    assert!(many.iter_mut().all(Client::is_closed_by_server));
    killer.check("CLIENT KILL TYPE normal SKIPME no", "1");
    assert!(killer.is_closed_by_server());
}

#[test]
fn monitors_see_no_passwords_and_no_admin_commands() {
    let server = Server::start(&[]);
    let mut monitor = server.connect();
    monitor.check("MONITOR", "OK");
    let mut client = server.connect();
    client.line("SELECT 3");
    client.cmd(&[b"SET".as_slice(), b"k", b"\x00\"\n"]);
    client.line("AUTH user secret");
    client.line("HELLO 2 AUTH user secret");
    client.line("CONFIG GET maxclients");
    client.check_all("MULTI => OK\nINCR n => QUEUED\nEXEC => [1]");
    client.line("GET k");
    let mut seen = Vec::new();
    while seen
        .last()
        .is_none_or(|line: &String| !line.ends_with("\"GET\" \"k\""))
    {
        seen.push(monitor.receive().text());
    }
    let bodies: Vec<&str> = seen
        .iter()
        .filter_map(|line| line.split_once("] ").map(|(_, body)| body))
        .collect();
    assert_eq!(
        bodies,
        [
            "\"SELECT\" \"3\"",
            "\"SET\" \"k\" \"\\x00\\\"\\n\"",
            "\"AUTH\" \"(redacted)\" \"(redacted)\"",
            "\"HELLO\" \"2\" \"AUTH\" \"(redacted)\" \"(redacted)\"",
            "\"MULTI\"",
            "\"INCR\" \"n\"",
            "\"EXEC\"",
            "\"GET\" \"k\"",
        ]
    );
    let (time, rest) = seen[1].split_once(' ').expect("a time");
    assert!(
        time.split_once('.')
            .is_some_and(|(s, us)| s.parse::<u64>().is_ok() && us.len() == 6),
        "{time}"
    );
    assert!(rest.starts_with("[3 127.0.0.1:"), "{rest}");
    monitor.check("RESET", "RESET");
    client.line("GET k");
    monitor.check("PING", "PONG");
}

#[test]
fn a_monitor_that_does_not_read_is_disconnected() {
    let limits = "normal 0 0 0 replica 256kb 0 0 pubsub 0 0 0";
    let server = Server::start(&["--client-output-buffer-limit", limits, "--threads", "2"]);
    let mut monitor = server.connect();
    let id = id_of(&mut monitor);
    monitor.check("MONITOR", "OK");
    let mut client = server.connect();
    let batch = encode(&["ECHO", &"x".repeat(10_000)]).repeat(100);
    wait_until("the client is disconnected", || {
        client.send_raw(&batch);
        for _ in 0..100 {
            client.reply();
        }
        field(&mut client, id, "id").is_none()
    });
    client.check("PING", "PONG");
}

#[test]
fn a_disconnected_client_executes_no_further_command() {
    let server = Server::start(&[
        "--threads",
        "1",
        "--client-output-buffer-limit",
        "normal 100kb 0 0",
    ]);
    let mut observer = server.connect();
    let value = "v".repeat(60_000);
    observer.check(&format!("SET big {value}"), "OK");
    let mut greedy = server.connect();
    let id = id_of(&mut greedy);
    greedy.send_raw(
        &[
            encode(&["GET", "big"]).repeat(3),
            encode(&["SET", "after", "1"]),
        ]
        .concat(),
    );
    assert!(greedy.is_closed_by_server(), "without a reply");
    assert!(field(&mut observer, id, "id").is_none());
    observer.check("EXISTS after", "0");
}

#[test]
fn a_pause_delays_writes_until_it_ends() {
    let server = Server::start(&["--threads", "2"]);
    let mut admin = server.connect();
    let mut writers: Vec<(Client, i64)> = (0..4)
        .map(|_| server.connect())
        .map(|mut client| {
            let id = id_of(&mut client);
            (client, id)
        })
        .collect();
    admin.check("CLIENT PAUSE 1000000 WRITE", "OK");
    for (client, _) in &mut writers {
        client.send(&["PING"]);
        client.send(&["INCR", "n"]);
        client.send(&["GET", "n"]);
        assert_eq!(client.reply().text(), "PONG");
    }
    for (_, id) in &writers {
        wait_until("the client is blocked", || {
            field(&mut admin, *id, "flags").is_some_and(|flags| flags.contains('b'))
        });
    }
    admin.check_all("MULTI => OK\nGET n => QUEUED\nEXEC => [nil]\nCLIENT UNPAUSE => OK");
    for (client, _) in &mut writers {
        assert!((1..=4).contains(&client.reply().integer()));
        assert!(matches!(client.reply(), Frame::Bulk(_)));
    }
    admin.check("GET n", "\"4\"");
}

#[test]
fn a_pause_times_out_and_does_not_keep_killed_clients() {
    let server = Server::start(&[]);
    let mut admin = server.connect();
    let mut held = server.connect();
    let id = id_of(&mut held);
    admin.check("CLIENT PAUSE 1000000 WRITE", "OK");
    held.send(&["SET", "k", "v"]);
    wait_until("the client is blocked", || {
        field(&mut admin, id, "flags").is_some_and(|flags| flags.contains('b'))
    });
    admin.check(&format!("CLIENT KILL ID {id}"), "1");
    assert!(held.is_closed_by_server());
    let mut leaving = server.connect();
    let id = id_of(&mut leaving);
    leaving.send(&["SET", "k", "v"]);
    wait_until("the client is blocked", || {
        field(&mut admin, id, "flags").is_some_and(|flags| flags.contains('b'))
    });
    drop(leaving);
    wait_until("the client is disconnected", || {
        field(&mut admin, id, "id").is_none()
    });
    admin.check("CLIENT UNPAUSE", "OK");
    admin.check("GET k", "nil");
    admin.check("CLIENT PAUSE 50", "OK");
    admin.check("SET k v", "OK");
}

#[test]
fn no_key_expires_or_is_evicted_during_a_pause() {
    for kind in ["WRITE", "ALL"] {
        let server = Server::start(&["--threads", "2"]);
        let mut admin = server.connect();
        for number in 0..2000 {
            admin.send(&["SET", &format!("k{number}"), &noise(number, 1000)]);
        }
        for _ in 0..2000 {
            admin.reply();
        }
        let removed = |client: &mut Client| {
            let text = client.line("INFO stats").text();
            let removed = text.lines().filter(|line| {
                line.starts_with("expired_keys:") || line.starts_with("evicted_keys:")
            });
            removed.map(str::to_owned).collect::<Vec<_>>()
        };
        let before = removed(&mut admin);
        // Long enough for several rounds of background expiry and eviction.
        let script = [
            "MULTI".to_owned(),
            // Other threads would evict as soon as `maxmemory` is lower, so the pause comes first.
            format!(
                "CLIENT PAUSE {} {kind}",
                if kind == "WRITE" { 1_000_000 } else { 1_500 }
            ),
            "SET soon v PX 1".to_owned(),
            "SET later v PX 400".to_owned(),
            "CONFIG SET maxmemory 1mb".to_owned(),
            "GET later".to_owned(),
        ];
        for line in &script {
            admin.line(line);
        }
        assert_eq!(
            admin.line("EXEC").items().last().map(Frame::text),
            Some("v".to_owned())
        );
        if kind == "WRITE" {
            wait_until("both keys have expired", || {
                admin.line("EXISTS soon later").integer() == 0
            });
            admin.check("GET soon", "nil");
            admin.check("DBSIZE", "2002");
            assert_eq!(removed(&mut admin), before);
            admin.check("CLIENT UNPAUSE", "OK");
        } else {
            // These replies arrive after the pause, which no client could end early.
            admin.check("EXISTS soon later", "0");
        }
        wait_until("the excess keys are evicted", || {
            admin.line("DBSIZE").integer() < 1500
        });
    }
}

#[test]
fn client_reply_suppresses_replies() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for command in [
        &["CLIENT", "REPLY", "OFF"][..],
        &["SET", "a", "1"],
        &["NOSUCH"],
        &["CLIENT", "REPLY", "ON"],
        &["CLIENT", "REPLY", "SKIP"],
        &["SET", "b", "1"],
        &["CLIENT", "REPLY", "SKIP"],
        &["CLIENT", "REPLY", "ON"],
        &["MGET", "a", "b"],
    ] {
        client.send(command);
    }
    assert_eq!(
        client.reply().to_string(),
        "OK",
        "the answer to the first CLIENT REPLY ON"
    );
    assert_eq!(
        client.reply().to_string(),
        "OK",
        "and to the second, which SKIP does not skip"
    );
    assert_eq!(client.reply().to_string(), "[\"1\", \"1\"]");
}

#[test]
fn a_protocol_error_follows_earlier_replies_and_disconnects() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.send_raw(b"*1\r\n$4\r\nPING\r\nPING\r\n*1\r\n:4\r\n*1\r\n$4\r\nPING\r\n");
    for expected in ["PONG", "PONG", "-ERR Protocol error: expected '$', got ':'"] {
        assert_eq!(client.receive().to_string(), expected);
    }
    assert!(client.try_receive().is_err() && client.is_closed_by_server());
}

#[test]
fn http_requests_are_disconnected_before_their_body_runs() {
    let server = Server::start(&[]);
    for head in [
        "POST / HTTP/1.1\r\n",
        "GET / HTTP/1.1\r\nHost: localhost\r\n",
    ] {
        let mut browser = server.connect();
        browser.send_raw(format!("{head}\r\nSET stolen 1\r\n").as_bytes());
        assert!(browser.is_closed_by_server());
    }
    server.connect().check("STRLEN stolen", "0");
}

#[test]
fn a_client_gets_all_replies_after_it_stopped_sending() {
    const COUNT: usize = 30_000;
    let server = Server::start(&["--threads", "1"]);
    let mut client = server.connect();
    client.send_raw(&encode(&["INCR", "n"]).repeat(COUNT));
    client.shutdown_write();
    for expected in 1..=COUNT as i64 {
        assert_eq!(client.reply().integer(), expected);
    }
    assert!(client.try_receive().is_err());
}

#[test]
fn a_long_pipeline_does_not_starve_other_clients() {
    const COUNT: i64 = 300_000;
    let server = Server::start(&["--threads", "1"]);
    let mut observer = server.connect();
    observer.check("SET n 0", "OK");
    let mut busy = server.connect();
    let work = thread::spawn(move || {
        // Much more than one read, sent at once. The unsent replies stay below the limit.
        busy.send_raw(&encode(&["INCR", "n"]).repeat(COUNT as usize));
        for _ in 0..COUNT {
            busy.reply();
        }
    });
    let mut seen = Vec::new();
    while seen.last() != Some(&COUNT) {
        seen.push(observer.line("GET n").text().parse().expect("a number"));
    }
    work.join().expect("every reply has come");
    assert!(
        seen.iter().any(|&number| number > 0 && number < COUNT),
        "the other client was served only before and after the pipeline"
    );
}

/// A pipeline must yield after a bounded time, not only after a number of commands.
#[test]
fn a_pipeline_of_slow_commands_does_not_starve_other_clients() {
    const COUNT: usize = 5000;
    /// Fewer commands than the pipeline executes in 61 turns.
    const SOON: usize = 300;
    let server = Server::start(&["--threads", "1"]);
    let mut observer = server.connect();
    observer.line("SETRANGE bits 2000000 x");
    let mut busy = server.connect();
    busy.send_raw(&encode(&["BITCOUNT", "bits"]).repeat(COUNT));
    let mut counted = || {
        let stats = observer.line("INFO commandstats").text();
        let row = stats
            .lines()
            .find_map(|line| line.strip_prefix("cmdstat_bitcount:calls="));
        row.map_or(0, |row| {
            row.split(',')
                .next()
                .and_then(|calls| calls.parse().ok())
                .expect("a number")
        })
    };
    wait_until("it has begun", || counted() > 0);
    let seen: Vec<usize> = (0..10).map(|_| counted()).collect();
    let is_soon = |pair: &[usize]| pair[1] < COUNT && pair[1] - pair[0] < SOON;
    assert!(
        seen.windows(2).any(is_soon),
        "{seen:?} of {COUNT} were executed"
    );
}

#[test]
fn unauthenticated_clients_are_restricted() {
    let server = Server::start(&["--requirepass", "secret"]);
    let mut client = server.connect();
    client.check_all(
        "GET k => -NOAUTH Authentication required.
         AUTH wrong => -WRONGPASS invalid username-password pair or user is disabled.
         AUTH default wrong => -WRONGPASS invalid username-password pair or user is disabled.
         AUTH other secret => -WRONGPASS invalid username-password pair or user is disabled.
         HELLO 3 AUTH default wrong => -WRONGPASS invalid username-password pair or user is disabled.
         AUTH a b c => -ERR syntax error
         AUTH secret => OK
         GET k => nil
         RESET => RESET
         GET k => -NOAUTH Authentication required.
         AUTH default secret => OK
         GET k => nil",
    );
    client.check("CLIENT PAUSE 100000 ALL", "OK");
    server
        .connect()
        .check("GET k", "-NOAUTH Authentication required.");
    let mut hostile = server.connect();
    hostile.send_raw(b"*100\r\n");
    assert_eq!(
        hostile.receive().to_string(),
        "-ERR Protocol error: unauthenticated multibulk length"
    );
    assert!(hostile.is_closed_by_server());
}

#[test]
fn the_unix_socket_works_and_is_removed_at_exit() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("larder.sock");
    let name = path.to_str().expect("UTF-8");
    let mut server = Server::start(&["--unixsocket", name, "--unixsocketperm", "700"]);
    let mode = std::fs::metadata(&path)
        .expect("the socket listens")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o700);
    let mut socket = UnixStream::connect(&path).expect("connects");
    socket
        .write_all(b"SET k v\r\nCLIENT INFO\r\nQUIT\r\n")
        .expect("sends");
    let mut text = String::new();
    socket
        .read_to_string(&mut text)
        .expect("replies, then the end");
    assert!(
        text.starts_with("+OK\r\n$") && text.ends_with("+OK\r\n"),
        "{text}"
    );
    assert!(
        text.contains(&format!(" addr={name}:0 laddr={name}:0 ")) && text.contains(" flags=U "),
        "{text}"
    );
    server.connect().check("GET k", "\"v\"");
    assert!(server.terminate().success());
    assert!(!path.exists());
}
