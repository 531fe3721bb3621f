//! Long requests, and pipelines that a client writes before it reads the replies.

use std::thread;

use support::client::encode;
use support::documents::count;
use support::frame::Frame;
use support::server::{Server, wait_until};

/// A command with `count` elements behind `head`. Each consists of the words of `element`, with a
/// number for `#`.
fn long_command(head: &str, count: usize, element: &str) -> Vec<u8> {
    let mut arguments: Vec<String> = head.split(' ').map(str::to_owned).collect();
    for number in 0..count {
        arguments.extend(
            element
                .split(' ')
                .map(|word| word.replace('#', &number.to_string())),
        );
    }
    encode(&arguments)
}

#[test]
#[ignore = "nightly: keeps a core busy for a minute"]
fn requests_may_have_more_than_a_million_arguments() {
    const COUNT: usize = 1_200_000;
    let server = Server::start(&["--maxmemory", "2gb"]);
    let mut client = server.connect();
    let all = COUNT.to_string();
    for (head, element, reply) in [
        ("SADD set", "#", all.as_str()),
        ("SREM set", "#", &all),
        ("RPUSH list", "#", &all),
        ("HSET hash", "# v", &all),
        ("HDEL hash", "#", &all),
        ("ZADD zset", "1 #", &all),
        ("ZREM zset", "#", &all),
        ("MSET", "# v", "OK"),
        ("DEL", "#", &all),
    ] {
        client.send_raw(&long_command(head, COUNT, element));
        assert_eq!(client.reply().to_string(), reply, "{head}");
    }
    client.send_raw(b"*2147483648\r\n");
    assert_eq!(
        client.reply().to_string(),
        "-ERR Protocol error: invalid multibulk length"
    );
}

#[test]
fn the_time_to_watch_keys_or_to_wait_for_them_is_linear() {
    const COUNT: usize = 200_000;
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.send_raw(&long_command("WATCH a", COUNT, "#"));
    client.expect("OK");
    client.check("UNWATCH", "OK");
    let mut keys: Vec<String> = (0..COUNT).map(|number| format!("k{number}")).collect();
    keys.insert(0, "BLPOP".to_owned());
    keys.push("0.01".to_owned());
    client.send(&keys);
    client.expect("nil");
}

/// redis-py sends a whole pipeline before it reads the first reply.
#[test]
fn a_pipeline_may_be_written_before_its_replies_are_read() {
    const COUNT: usize = 2_500_000;
    let server = Server::start(&["--threads", "1"]);
    let mut client = server.connect();
    let big = "b".repeat(2 << 20);
    let small = "s".repeat(1 << 20);
    assert_eq!(client.cmd(&["SET", "big", &big]).text(), "OK");
    let reads = encode(&["GET", "big"]).repeat(20);
    client.send_raw(&[reads, encode(&["SET", "small", &small]).repeat(40)].concat());
    for _ in 0..20 {
        assert!(matches!(client.reply(), Frame::Bulk(value) if value.len() == big.len()));
    }
    for _ in 0..40 {
        assert_eq!(client.reply().text(), "OK");
    }
    client.send_raw(&encode(&["INCR", "n"]).repeat(COUNT));
    for expected in 1..=COUNT as i64 {
        assert_eq!(client.reply().integer(), expected);
    }
}

#[test]
fn writes_behind_unread_replies_may_exceed_the_bound_of_a_request() {
    const READS: usize = 1_000;
    const WRITES: usize = 8_000;
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut client = server.connect();
    let value = "v".repeat(10_000);
    assert_eq!(client.cmd(&["SET", "key", &value]).text(), "OK");

    client.send_raw(&encode(&["GET", "key"]).repeat(READS));
    client.send_raw(&encode(&["SET", "key", &value]).repeat(WRITES));

    for _ in 0..READS {
        assert_eq!(client.reply().text(), value);
    }
    for _ in 0..WRITES {
        client.expect("OK");
    }
}

#[test]
fn reads_wait_as_requests_until_their_client_takes_the_replies() {
    const READS: usize = 200_000;
    let server = Server::start(&["--maxmemory", "166mb"]);
    let mut observer = server.connect();
    let key = "k".repeat(70);
    observer.check(&format!("HSET {key} field {}", "v".repeat(300)), "1");

    let mut client = server.connect();
    let requests = encode(&["HGETALL", &key]).repeat(READS);
    client.send_raw(&requests);
    let unsent_bytes = count(&mut observer, "client_recent_max_output_buffer");
    assert!(unsent_bytes < requests.len() / 8, "{unsent_bytes}");

    for _ in 0..READS {
        assert_eq!(client.receive().items().len(), 2);
    }
}

#[test]
fn a_client_that_never_reads_may_send_a_bounded_amount() {
    let server = Server::start(&["--threads", "1", "--client-query-buffer-limit", "32mb"]);
    let mut observer = server.connect();
    observer.cmd(&["SET", "big", &"b".repeat(1 << 20)]);
    let mut deaf = server.connect();
    let request = encode(&["ECHO", &"e".repeat(1 << 20)]);
    let reads = encode(&["GET", "big"]).repeat(100);
    let sending = thread::spawn(move || {
        let is_sent = deaf.try_send_raw(&reads).is_ok();
        (0..200)
            .take_while(|_| is_sent && deaf.try_send_raw(&request).is_ok())
            .count()
    });
    wait_until("the client is counted", || {
        observer
            .line("INFO stats")
            .text()
            .contains("client_query_buffer_limit_disconnections:1\r")
    });
    observer.line("CLIENT KILL TYPE normal SKIPME yes");
    assert!(
        sending.join().expect("no panic") < 100,
        "the server has read too much"
    );
}

/// Otherwise anyone could fill the memory with unread errors.
#[test]
fn a_client_without_the_password_must_read_its_replies() {
    let server = Server::start(&[
        "--threads",
        "1",
        "--requirepass",
        "secret",
        "--client-output-high-watermark",
        "0",
    ]);
    let mut observer = server.connect();
    observer.check("AUTH secret", "OK");
    let mut stranger = server.connect();
    // The error for this request is long, so few fill the buffers of both sockets.
    let sending = thread::spawn(move || {
        stranger
            .try_send_raw(&b"HELLO 3\r\n".repeat(4 << 20))
            .is_ok()
    });
    let mut unsent_bytes = || {
        let list = observer.line("CLIENT LIST").text();
        let sizes = list
            .split(' ')
            .filter_map(|field| field.strip_prefix("omem="));
        sizes
            .map(|size| size.parse::<usize>().expect("a number"))
            .max()
            .unwrap_or(0)
    };
    wait_until("replies are unsent", || unsent_bytes() > 0);
    // The one thread serves both clients in turn.
    let largest = (0..200).map(|_| unsent_bytes()).max();
    assert!(largest < Some(64 << 10), "{largest:?}");
    observer.line("CLIENT KILL TYPE normal SKIPME yes");
    assert!(
        !sending.join().expect("no panic"),
        "the server has read everything"
    );
}

/// Redis does not count the 16 KB of its static reply buffer either.
#[test]
fn an_operator_can_undo_an_output_limit_that_is_too_low() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check(
        "CONFIG SET client-output-buffer-limit \"normal 10 5 1\"",
        "OK",
    );
    assert!(client.line("INFO").text().contains("redis_version"));
    assert_eq!(
        client.cmd(&["ECHO", &"x".repeat(16_000)]).text().len(),
        16_000
    );
    let mut greedy = server.connect();
    greedy.send(&["ECHO", &"x".repeat(17_000)]);
    assert!(greedy.is_closed_by_server());
    client.check(
        "CONFIG SET client-output-buffer-limit \"normal 0 0 0\"",
        "OK",
    );
    assert_eq!(
        client.cmd(&["ECHO", &"x".repeat(17_000)]).text().len(),
        17_000
    );
}

/// A long value may keep the buffer of its request, which then also has the start of the next ones.
#[test]
fn long_values_and_the_requests_behind_them_stay_intact() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for bytes in [20_000, 65_536, 150_000, 300_000, 1 << 20, 3_000_000] {
        let value: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        for options in [
            &[][..],
            &["EX", "100"],
            &["TAGS", "1", "tag"],
            &["KEEPTTL", "GET"],
        ] {
            let mut set: Vec<&[u8]> = vec![b"SET", b"key", &value];
            set.extend(options.iter().map(|word| word.as_bytes()));
            let requests = [
                encode(&set),
                encode(&["STRLEN", "key"]),
                encode(&["GET", "key"]),
            ]
            .concat();
            let (first, last) = requests.split_at(requests.len() - 5);
            client.send_raw(first);
            client.reply();
            client.expect(&bytes.to_string());
            client.send_raw(last);
            assert!(
                client.reply() == Frame::Bulk(value.clone()),
                "{bytes} bytes with {options:?}"
            );
        }
        client.check("APPEND key x", &(bytes + 1).to_string());
    }
}

/// A network splits short pipelines in the middle of a value all the time.
#[test]
fn a_short_pipeline_that_ends_within_a_value_keeps_a_small_buffer() {
    const CLIENTS: usize = 50;
    let server = Server::start(&[]);
    let start = "*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5000\r\nxxxx";
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| server.connect()).collect();
    for client in &mut clients {
        client.send_raw(start.as_bytes());
        assert_eq!(client.reply().to_string(), "PONG");
    }

    let info = server.connect().line("INFO memory").text();
    let field = info
        .lines()
        .find_map(|line| line.strip_prefix("mem_clients_normal:"));
    let bytes: usize = field.unwrap().trim().parse().unwrap();
    assert!(
        (CLIENTS * 5000..CLIENTS * (32 << 10)).contains(&bytes),
        "{bytes}"
    );
}
