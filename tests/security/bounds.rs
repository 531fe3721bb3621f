//! A hostile client costs bounded memory and time, and keeps no other one out.

use support::client::{Client, encode};
use support::nightly;
use support::server::{Server, reserve_port, wait_until};

const MEGABYTE: usize = 1 << 20;

#[test]
fn the_largest_clients_are_evicted() {
    // The unfinished value exceeds `maxmemory`, so it is not admitted.
    let flags = [
        "--maxmemory",
        "64mb",
        "--maxmemory-clients",
        "8mb",
        "--client-output-high-watermark",
        "0",
    ];
    let server = Server::start(&flags);
    let mut small = server.connect();
    let value = vec![b'x'; MEGABYTE];
    let set = encode(&[b"SET".as_slice(), b"key", &value]);
    small.send_raw(&set);
    small.expect("OK");
    small.check_all("MULTI => OK\nGET other => QUEUED");
    let unfinished = [
        b"*2\r\n$4\r\nECHO\r\n$99000000\r\n".to_vec(),
        value.repeat(20),
    ]
    .concat();
    let channels: Vec<String> = ["SUBSCRIBE".to_owned()]
        .into_iter()
        .chain((0..50_000).map(|n| n.to_string()))
        .collect();
    let inputs = [
        unfinished,
        [b"MULTI\r\n".to_vec(), set.repeat(20)].concat(),
        b"SET key v GET\r\nSETRANGE key 1000000 v\r\n".repeat(100),
        encode(&channels),
        encode(&[
            b"CLIENT".as_slice(),
            b"TRACKING",
            b"ON",
            b"BCAST",
            b"PREFIX",
            &value.repeat(5),
        ]),
        (0..10)
            .flat_map(|n| encode(&[b"WATCH".as_slice(), &value[n..]]))
            .collect(),
    ];
    for (before, input) in inputs.iter().enumerate() {
        let mut hostile = server.connect();
        let expected = format!("evicted_clients:{}\r", before + 1);
        // The server may close the connection before the end.
        let _ = hostile.try_send_raw(input);
        wait_until(&expected, || {
            server
                .connect()
                .line("INFO stats")
                .text()
                .contains(&expected)
        });
    }
    small.check("EXEC", "[nil]");
    small.check_all("CLIENT NO-EVICT on => OK\nMULTI => OK");
    for _ in 0..10 {
        small.send_raw(&set);
        small.expect("QUEUED");
    }
}

#[test]
fn clients_without_the_password_are_evicted_before_larger_ones() {
    let server = Server::start(&["--maxmemory-clients", "4mb", "--requirepass", "pw"]);
    let mut user = server.connect();
    user.check("AUTH pw", "OK");
    let request = encode(&[[b'x'; 16_000]; 10]);
    let stranger = |_| {
        let mut stranger = server.connect();
        // The server may close the connection before the end.
        let _ = stranger.try_send_raw(&request[..request.len() - 10]);
        stranger
    };
    let _strangers: Vec<Client> = (0..30).map(stranger).collect();
    wait_until("they fill the limit", || {
        !user
            .line("INFO stats")
            .text()
            .contains("evicted_clients:0\r")
    });
    // A transaction keeps the value in the client's memory.
    user.check("MULTI", "OK");
    assert_eq!(
        user.cmd(&[b"SET".as_slice(), b"key", &vec![b'x'; MEGABYTE]])
            .text(),
        "QUEUED"
    );
    user.check_all("PING => QUEUED\nEXEC => [OK, PONG]");
}

#[test]
fn clients_without_the_password_make_room_at_maxclients() {
    let server = Server::start(&["--requirepass", "pw"]);
    let mut first = server.connect();
    first.check("AUTH pw", "OK");
    wait_until("it is the only client", || {
        first
            .line("INFO clients")
            .text()
            .contains("connected_clients:1\r")
    });
    first.check("CONFIG SET maxclients 2", "OK");
    let mut stranger = server.connect();
    stranger.check("PING", "-NOAUTH Authentication required.");
    let mut second = server.connect();
    second.check("AUTH pw", "OK");
    assert!(stranger.is_closed_by_server());
    server
        .connect()
        .expect("-ERR max number of clients reached");
    first.check("PING", "PONG");
}

#[test]
fn a_transaction_is_bounded() {
    let server = Server::start(&["--client-query-buffer-limit", "1mb"]);
    let mut client = server.connect();
    let value = "x".repeat(MEGABYTE * 2 / 5);
    for _ in 0..2 {
        client.check("MULTI", "OK");
        let replies = [(); 3].map(|()| client.cmd(&["SET", "key", &value]).to_string());
        assert_eq!(
            replies,
            [
                "QUEUED",
                "QUEUED",
                "-ERR the transaction exceeds client-query-buffer-limit"
            ]
        );
        assert!(client.line("EXEC").to_string().starts_with("-EXECABORT"));
    }
}

#[test]
fn a_connection_must_authenticate_in_time_and_guesses_slowly() {
    let server = Server::start(&["--requirepass", "secret"]);
    let mut known = server.connect();
    let mut stranger = server.connect();
    let started = std::time::Instant::now();
    for _ in 0..14 {
        assert!(known.line("AUTH guess").is_error());
    }
    known.check("AUTH secret", "OK");
    nightly::assert_at_least(
        "14 guesses",
        started.elapsed(),
        std::time::Duration::from_millis(300),
    );
    assert!(
        server
            .output()
            .contains("wrong password for the user default")
    );
    known.check("CONFIG SET auth-timeout 1 audit-log yes", "OK");
    assert!(stranger.is_closed_by_server());
    wait_until("the timeout is logged", || {
        server.output().contains("did not authenticate")
    });
    known.check("PING", "PONG");
}

#[test]
fn a_stranger_times_out_also_after_many_closed_connections() {
    let server = Server::start(&[
        "--threads",
        "1",
        "--requirepass",
        "secret",
        "--auth-timeout",
        "1",
    ]);
    for _ in 0..500 {
        server.connect().check("QUIT", "OK");
    }
    assert!(server.connect().is_closed_by_server());
}

#[test]
fn guesses_that_must_wait_stay_in_the_socket() {
    let server = Server::start(&[
        "--threads",
        "1",
        "--requirepass",
        "secret",
        "--auth-timeout",
        "0",
    ]);
    let mut observer = server.connect();
    let mut stranger = server.connect();
    observer.check("AUTH secret", "OK");
    let sending = std::thread::spawn(move || {
        stranger
            .try_send_raw(&b"AUTH x\r\n".repeat(4 << 20))
            .is_ok()
    });
    let mut largest = |name: &str| {
        let list = observer.line("CLIENT LIST").text();
        let sizes = list
            .split_whitespace()
            .filter_map(|field| field.strip_prefix(name));
        sizes
            .map(|size| size.parse::<usize>().expect("a number"))
            .max()
            .unwrap_or(0)
    };
    wait_until("guesses wait", || largest("qbuf=") > 100);
    // The one thread serves both clients in turn.
    let buffered = (0..200).map(|_| largest("qbuf=")).max();
    assert!(buffered < Some(MEGABYTE), "{buffered:?}");
    observer.line("CLIENT KILL TYPE normal SKIPME yes");
    assert!(
        !sending.join().expect("no panic"),
        "the server has read everything"
    );
}

#[test]
fn short_requests_cannot_ask_for_endless_work() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check_all("SADD set a => 1\nHSET hash a 1 => 1\nZADD zset 1 a => 1");
    for command in ["SRANDMEMBER set", "HRANDFIELD hash", "ZRANDMEMBER zset"] {
        client.check(
            &format!("{command} -20000000"),
            "-ERR value is out of range",
        );
    }
    let insert = client
        .line("EVAL table.insert({},4294967296-200000000,1) 0")
        .to_string();
    assert!(insert.contains("position out of bounds"), "{insert}");
    assert!(
        client
            .cmd(&["CLIENT", "SETNAME", &"x".repeat(MEGABYTE)])
            .is_error()
    );
    let of_keys = [
        "KEYS",
        "SCAN 0 MATCH",
        "SSCAN set 0 MATCH",
        "PUBSUB CHANNELS",
        "PSUBSCRIBE",
    ];
    let of_names = [
        "CONFIG GET",
        "FUNCTION LIST LIBRARYNAME",
        "COMMAND LIST FILTERBY PATTERN",
    ];
    for command in of_keys.into_iter().chain(of_names) {
        client.check(
            &format!("{command} {}", "*".repeat(4_097)),
            "-ERR pattern is longer than 4096 bytes",
        );
    }
    // Comparing all pairs would take longer than the client waits.
    let prefixes = (0..300_000).flat_map(|number| ["PREFIX".to_owned(), format!("{number}:")]);
    let request = ["CLIENT", "TRACKING", "ON", "BCAST"]
        .map(String::from)
        .into_iter()
        .chain(prefixes);
    let request: Vec<String> = request
        .chain(["PREFIX", "299999:a"].map(String::from))
        .collect();
    assert!(
        client
            .cmd(&request)
            .to_string()
            .starts_with("-ERR Prefix '299999:' overlaps")
    );
}

fn info(server: &Server, field: &str) -> usize {
    let text = server.connect().line("INFO everything").text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {field} in {text}"))
}

/// The highest resident memory of the process so far.
pub fn peak_bytes(server: &Server) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("a status");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .expect("a peak");
    line.trim_end_matches("kB")
        .trim()
        .parse::<usize>()
        .expect("a number")
        * 1024
}

#[test]
fn a_reply_is_bounded_while_it_is_built() {
    let server = Server::start(&["--maxmemory-clients", "8mb", "--lua-memory-limit", "8mb"]);
    let mut client = server.connect();
    client.check("SETRANGE a 3999 x", "4000");
    let before_bytes = peak_bytes(&server);
    let mget = encode(
        &["MGET"]
            .into_iter()
            .chain(std::iter::repeat_n("a", 100_000))
            .collect::<Vec<_>>(),
    );
    let with_misses = encode(
        &["MGET"]
            .into_iter()
            .chain(["a", "b"].repeat(50_000))
            .collect::<Vec<_>>(),
    );
    for read in [&mget, &with_misses] {
        client.send_raw(read);
        assert!(
            client
                .receive()
                .to_string()
                .starts_with("-OOM the reply would exceed 'maxmemory-clients'")
        );
    }
    // After its write, a transaction cannot be refused as a whole.
    client.check_all("MULTI => OK\nSET first 1 => QUEUED");
    client.send_raw(&mget);
    client.expect("QUEUED");
    let reply = client.line("EXEC").to_string();
    assert!(reply.starts_with("[OK, -OOM the reply"), "{reply:.200}");
    assert_eq!(info(&server, "evicted_clients"), 0);
    let script = "local keys = {} for at = 1, 7000 do keys[at] = 'a' end return redis.pcall('mget', unpack(keys))";
    assert!(
        client
            .cmd(&["EVAL", script, "0"])
            .to_string()
            .contains("raise lua-memory-limit")
    );
    // A script that has written stays on its worker, and a long one without writes moves to another
    // thread.
    for start in ["redis.call('set', 'c', 1)", "for at = 1, 3e6 do end"] {
        let repeat =
            "local function many(a) local t = {} for at = 1, 2000 do t[at] = a end return t end";
        let script = format!("{start} {repeat} return many(many(many(string.rep('x', 100000))))");
        assert!(
            client
                .cmd(&["EVAL", &script, "0"])
                .to_string()
                .contains("too large for maxmemory-clients")
        );
    }
    assert!(
        peak_bytes(&server) < before_bytes + 80 * MEGABYTE,
        "{}",
        peak_bytes(&server) - before_bytes
    );
}

#[test]
fn cached_scripts_and_tracked_keys_have_their_share() {
    let server = Server::start(&["--maxmemory-clients", "8mb"]);
    let mut client = server.connect();
    let padding = "x".repeat(100_000);
    let script = |number: usize| format!("return {number} --{padding}");
    for number in 0..100 {
        assert_eq!(
            client.cmd(&["EVAL", &script(number), "0"]).integer(),
            number as i64
        );
    }
    assert!(info(&server, "number_of_cached_scripts") <= 21);
    let loaded = (0..100)
        .take_while(|number| !client.cmd(&["SCRIPT", "LOAD", &script(*number)]).is_error())
        .count();
    assert_eq!(loaded, 20);
    assert!(!client.cmd(&["SCRIPT", "LOAD", &script(0)]).is_error());
    assert_eq!(client.cmd(&["EVAL", &script(99), "0"]).integer(), 99);

    client.check("CLIENT TRACKING ON", "OK");
    for number in 0..100 {
        client.cmd(&["GET", &script(number)]);
    }
    wait_until("the table shrinks", || {
        (1..=21).contains(&info(&server, "tracking_total_keys"))
    });
}

#[test]
fn the_memory_of_clients_is_in_the_ledger() {
    let server = Server::start(&["--maxmemory", "200mb"]);
    let mut hostile = server.connect();
    let set = encode(&[b"SET".as_slice(), b"key", &vec![b'x'; MEGABYTE]]);
    hostile.send_raw(&[b"MULTI\r\n".to_vec(), set.repeat(40)].concat());
    wait_until("the transaction is counted", || {
        info(&server, "mem_ledger_clients") > 40 * MEGABYTE
    });
    wait_until("INFO shows it", || {
        info(&server, "mem_clients_normal") > 40 * MEGABYTE
    });
    drop(hostile);
    wait_until("its memory is released", || {
        info(&server, "mem_ledger_clients") < MEGABYTE
    });
}

#[test]
fn the_memory_of_functions_is_in_the_ledger() {
    let server = Server::start(&["--maxmemory", "200mb"]);
    let code = "local kept = {} redis.register_function('grow', function() \
                for at = 1, 30 do kept[at] = string.rep('x', 1000000 + at) end return 1 end)";
    let mut client = server.connect();
    client.cmd(&["FUNCTION", "LOAD", &format!("#!lua name=large\n{code}")]);
    client.check("FCALL grow 0", "1");
    wait_until("the interpreter is counted", || {
        info(&server, "mem_ledger_clients") > 30_000_000
    });
}

#[test]
fn an_operator_is_always_admitted() {
    let port = reserve_port();
    let server = Server::start(&["--admin-port", &port.to_string()]);
    let mut holder = server.connect();
    holder.check("CONFIG SET maxclients 1", "OK");
    server
        .connect()
        .expect("-ERR max number of clients reached");
    let connect = |_| {
        let mut operator = Client::connect(([127, 0, 0, 1], port).into()).expect("a connection");
        operator.check("PING", "PONG");
        operator
    };
    let mut operators: Vec<Client> = (0..9).map(connect).collect();
    assert!(operators[0].is_closed_by_server());
    operators[1].check("PING", "PONG");
}
