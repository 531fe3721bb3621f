//! A hostile client costs bounded memory and time, and keeps no other one out.

use std::net::TcpStream;

use crate::support::client::encode;
use crate::support::cluster::{Cluster, PEER_PORT};
use crate::support::server::{Server, wait_until};

const MEGABYTE: usize = 1 << 20;

#[test]
fn the_largest_clients_are_evicted() {
    let server = Server::start(&["--maxmemory-clients", "8mb", "--client-output-high-watermark", "0"]);
    let (mut small, value) = (server.connect(), vec![b'x'; MEGABYTE]);
    let set = encode(&[b"SET".as_slice(), b"key", &value]);
    small.send_raw(&set);
    small.expect("OK");
    small.check_all("MULTI => OK\nGET other => QUEUED");
    let unfinished = [b"*2\r\n$4\r\nECHO\r\n$99000000\r\n".to_vec(), value.repeat(20)].concat();
    let channels: Vec<String> =
        ["SUBSCRIBE".to_owned()].into_iter().chain((0..50_000).map(|n| n.to_string())).collect();
    let inputs = [
        unfinished,
        [b"MULTI\r\n".to_vec(), set.repeat(20)].concat(),
        b"GET key\r\n".repeat(100),
        encode(&channels),
        (0..10).flat_map(|n| encode(&[b"WATCH".as_slice(), &value[n..]])).collect(),
    ];
    for (before, input) in inputs.iter().enumerate() {
        let (mut hostile, expected) = (server.connect(), format!("evicted_clients:{}\r", before + 1));
        // The server may close the connection before the end.
        let _ = hostile.try_send_raw(input);
        wait_until(&expected, || server.connect().line("INFO stats").text().contains(&expected));
    }
    small.check("EXEC", "[nil]");
    small.check_all("CLIENT NO-EVICT on => OK\nMULTI => OK");
    for _ in 0..10 {
        small.send_raw(&set);
        small.expect("QUEUED");
    }
}

#[test]
fn a_transaction_is_bounded() {
    let server = Server::start(&["--client-query-buffer-limit", "1mb"]);
    let (mut client, value) = (server.connect(), "x".repeat(MEGABYTE * 2 / 5));
    for _ in 0..2 {
        client.check("MULTI", "OK");
        let replies = [(); 3].map(|()| client.cmd(&["SET", "key", &value]).to_string());
        assert_eq!(replies, ["QUEUED", "QUEUED", "-ERR the transaction exceeds client-query-buffer-limit"]);
        assert!(client.line("EXEC").to_string().starts_with("-EXECABORT"));
    }
}

#[test]
fn a_connection_must_authenticate_in_time_and_guesses_slowly() {
    let server = Server::start(&["--requirepass", "secret"]);
    let (mut known, mut stranger) = (server.connect(), server.connect());
    let started = std::time::Instant::now();
    (0..14).for_each(|_| assert!(known.line("AUTH guess").is_error()));
    known.check("AUTH secret", "OK");
    assert!(started.elapsed().as_millis() >= 300);
    assert!(server.output().contains("wrong password for the user default"));
    known.check("CONFIG SET auth-timeout 1", "OK");
    assert!(stranger.is_closed_by_server());
    known.check("PING", "PONG");
}

#[test]
fn short_requests_cannot_ask_for_endless_work() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check_all("SADD set a => 1\nHSET hash a 1 => 1\nZADD zset 1 a => 1");
    for command in ["SRANDMEMBER set", "HRANDFIELD hash", "ZRANDMEMBER zset"] {
        client.check(&format!("{command} -20000000"), "-ERR value is out of range");
    }
    let insert = client.line("EVAL table.insert({},4294967296-200000000,1) 0").to_string();
    assert!(insert.contains("position out of bounds"), "{insert}");
    assert!(client.cmd(&["CLIENT", "SETNAME", &"x".repeat(MEGABYTE)]).is_error());
    // Comparing all pairs would take longer than the client waits.
    let prefixes = (0..300_000).flat_map(|number| ["PREFIX".to_owned(), format!("{number}:")]);
    let request = ["CLIENT", "TRACKING", "ON", "BCAST"].map(String::from).into_iter().chain(prefixes);
    let request: Vec<String> = request.chain(["PREFIX", "299999:a"].map(String::from)).collect();
    assert!(client.cmd(&request).to_string().starts_with("-ERR Prefix '299999:' overlaps"));
}

#[test]
fn silent_connections_keep_no_node_out() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.wait_ok();
    let (address, is_over) =
        ((cluster.address(0).ip(), PEER_PORT), std::sync::atomic::AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _end = crate::support::server::SetOnDrop(&is_over);
        let mut silent: std::collections::VecDeque<_> =
            (0..300).map(|_| TcpStream::connect(address)).collect();
        let is_over = &is_over;
        scope.spawn(move || {
            while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                silent.push_back(TcpStream::connect(address));
                silent.pop_front();
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        cluster.join();
        cluster.wait_ok();
    });
}
