//! The gateway: a client without cluster support reaches every key through any node. Its requests
//! keep their order while slots migrate and nodes leave.

mod blocking;
mod caching;
mod coverage;
mod cursors;
pub(super) mod databases;
mod departed;
mod failover;
mod fencing;
mod field_expiry;
mod fills;
mod freezes;
mod full_cache;
mod isolation;
mod keyless;
mod limits;
mod order;
mod scans;
mod scripts;
mod stalls;
mod statistics;
mod totals;
mod transactions;
mod transfer;
mod wait;
mod whole_cluster;

use larder::base::slot::slot_of;
use std::collections::HashSet;
use std::env;
use std::io::Write as _;
use std::net::SocketAddr;
use std::process::Command;
use support::client::{Client, encode};
use support::cluster::Cluster;
use support::frame::Frame;
use support::http;
use support::paths::in_repository;
use support::tool;

const GATEWAY_PORT: u16 = 6380;
const METRICS_PORT: u16 = 9121;
/// On a busy machine, a failover may take longer than the default allows.
const LONG_HOLD: &[&str] = &["--gateway-hold-timeout", "25000"];
/// Each worker has its own links. With one worker, all clients of a gateway share them, and are
/// served in turn.
const ONE_WORKER: &[&str] = &["--threads", "1"];
/// Reply if the keys of a request have different slots.
const CROSSSLOT: &str = "-CROSSSLOT Keys in request don't hash to the same slot. Give them a common hash tag, such as {x}, \
     or use another database";

fn start(flags: &[&str]) -> Cluster {
    let port = GATEWAY_PORT.to_string();
    let flags: Vec<&str> = ["--gateway-port", &port]
        .into_iter()
        .chain(flags.iter().copied())
        .collect();
    let cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    cluster
}

/// As [`start`], with metrics enabled.
fn start_measured(flags: &[&str]) -> Cluster {
    let port = METRICS_PORT.to_string();
    let measured = ["--metrics-bind", "{ip}", "--metrics-port", &port];
    start(&[&measured, flags].concat())
}

/// A metric of node 0, by its name and labels.
fn metric(cluster: &Cluster, name: &str) -> usize {
    let address = SocketAddr::new(cluster.address(0).ip(), METRICS_PORT);
    let (_, page) = http::get(address, "/metrics").expect("metrics");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value
        .and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("no {name} in {page}"))
}

fn gateway(cluster: &Cluster, number: usize) -> SocketAddr {
    SocketAddr::new(cluster.address(number).ip(), GATEWAY_PORT)
}

#[track_caller]
fn connect(cluster: &Cluster, number: usize) -> Client {
    Client::connect(gateway(cluster, number))
        .unwrap_or_else(|error| panic!("node {number}: {error}"))
}

/// The node that owns a key's slot, according to node 0.
fn owner(cluster: &Cluster, key: &str) -> SocketAddr {
    let mut reply = Frame::Null;
    // With a short timeout, the lease may expire for a moment on a busy machine.
    cluster.wait("the first node has a lease", || {
        // EXISTS accepts a key of any type.
        reply = cluster.connect(0).cmd(&["EXISTS", key]);
        !reply.to_string().starts_with("-CLUSTERDOWN ")
    });
    match reply {
        Frame::Error(text) if text.starts_with("MOVED ") => text
            .rsplit(' ')
            .next()
            .and_then(|address| address.parse().ok())
            .expect("an address"),
        Frame::Error(text) => panic!("{text}"),
        _ => cluster.address(0),
    }
}

/// A key whose slot this node owns.
fn key_of(cluster: &Cluster, number: usize) -> String {
    let mut keys = (0..).map(|index| format!("key:{index}"));
    keys.find(|key| owner(cluster, key) == cluster.address(number))
        .expect("every node has slots")
}

fn list(frame: &Frame) -> Vec<String> {
    match frame {
        Frame::Array(elements) => elements.iter().map(Frame::text).collect(),
        other => panic!("no array: {other}"),
    }
}

#[test]
fn every_key_is_served_by_any_node_in_both_protocols() {
    let cluster = start(&[]);
    for resp3 in [false, true] {
        let mut clients: Vec<Client> = (0..3).map(|number| connect(&cluster, number)).collect();
        if resp3 {
            clients = clients.into_iter().map(Client::hello3).collect();
        }
        clients[0].check("FLUSHALL", "OK");
        for index in 0..300 {
            clients[index % 3].check(&format!("SET k:{index} v{index}"), "OK");
        }
        for index in 0..300 {
            clients[(index + 1) % 3].check(&format!("GET k:{index}"), &format!("\"v{index}\""));
        }
        for client in &mut clients {
            client.check("DBSIZE", "300");
            assert!(matches!(client.cmd(&["GET", "none"]), Frame::Null));
            assert_eq!(list(&client.line("KEYS k:*")).len(), 300);
            assert!(client.line("RANDOMKEY").text().starts_with("k:"));
        }
        if resp3 {
            assert!(matches!(clients[0].line("CONFIG GET hz"), Frame::Map(_)));
        }
    }
}

#[test]
fn the_gateway_looks_like_a_standalone_server() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 1);
    let info = client.line("INFO").text();
    for line in [
        "redis_mode:standalone",
        "cluster_enabled:0",
        "tcp_port:6380",
    ] {
        assert!(
            info.lines().any(|known| known == line),
            "{line} not in {info}"
        );
    }
    assert!(client.line("HELLO").to_string().contains("standalone"));
    for line in [
        "CLUSTER SLOTS",
        "CLUSTER INFO",
        "CLUSTER NODES",
        "CLUSTER MYID",
        "CLUSTER KEYSLOT a",
        "READONLY",
    ] {
        client.check(line, "-ERR This instance has cluster support disabled");
    }
    client.check("SELECT 0", "OK");
    assert!(
        client
            .line("INFO replication")
            .text()
            .contains("connected_slaves:0\r\n")
    );
    client.check("ROLE", "[\"master\", 0, []]");
    client.check("PING", "PONG");
    assert!(
        client
            .line("CLIENT LIST")
            .text()
            .contains("cmd=client|list")
    );
}

/// Laravel ignores the error, and would flush database 0 in place of its cache.
#[test]
fn a_failed_select_closes_the_connection() {
    const OUT_OF_RANGE: &str = "-ERR DB index is out of range";
    let cluster = start(&[]);
    let key = key_of(&cluster, 1);
    let mut other = connect(&cluster, 0);
    other.check(&format!("SET {key} kept"), "OK");
    other.check("ACL SETUSER app on >secret ~* +@all -select", "OK");
    for (before, select, error) in [
        ("PING", "SELECT 16", OUT_OF_RANGE),
        (&format!("GET {key}"), "SELECT 16", OUT_OF_RANGE),
        ("MULTI", "SELECT 1", "-ERR SELECT of another database"),
        ("PING", "SELECT one", "-ERR value is not an integer"),
        ("PING", "SELECT", "-ERR wrong number of arguments"),
        ("AUTH app secret", "SELECT 1", "-NOPERM"),
    ] {
        let mut client = connect(&cluster, 0);
        client.send_raw(
            format!("{before}\r\n{select}\r\nDEL {key}\r\nEXEC\r\nFLUSHDB\r\n").as_bytes(),
        );
        assert!(!client.reply().is_error(), "{before}");
        let refusal = client.reply().to_string();
        assert!(refusal.starts_with(error), "{before}, {select}: {refusal}");
        assert!(client.is_closed_by_server(), "{before}, {select}");
        other.check(&format!("GET {key}"), "\"kept\"");
    }
    other.check_all("MULTI => OK\nSELECT 0 => QUEUED\nEXEC => [OK]\nAUTH app secret => OK");
    assert!(other.line("SELECT 0").is_error());
    other.check("PING", "PONG");
}

#[test]
fn multi_key_commands_are_split_by_node_and_their_replies_merged() {
    let cluster = start(&[]);
    for resp3 in [false, true] {
        let mut client = connect(&cluster, 2);
        if resp3 {
            client = client.hello3();
        }
        client.check("FLUSHALL", "OK");
        let keys: Vec<String> = (0..100).map(|index| format!("m:{index}")).collect();
        let mut words = vec!["MSET".to_owned()];
        words.extend(
            keys.iter()
                .flat_map(|key| [key.clone(), format!("of {key}")]),
        );
        assert_eq!(client.cmd(&words).to_string(), "OK");
        let mut words = vec!["MGET".to_owned(), "none".to_owned()];
        words.extend(keys.iter().cloned());
        let Frame::Array(found) = client.cmd(&words) else {
            panic!("no array")
        };
        assert!(matches!(found[0], Frame::Null));
        for (key, value) in keys.iter().zip(&found[1..]) {
            assert_eq!(value.text(), format!("of {key}"));
        }
        client.check("EXISTS m:1 m:2 m:3 m:1 none", "4");
        client.check("TOUCH m:1 m:2 m:3 none", "3");
        client.check("DEL m:1 m:2 none", "2");
        client.check("UNLINK m:3 m:4 m:5 none", "3");
        client.check("DBSIZE", "95");
        client.check("MGET {m}1 {m}2", "[nil, nil]");
        client.check(
            "MSET a 1 b",
            "-ERR wrong number of arguments for 'mset' command",
        );
        client.check("MSETNX x 1 y 2", CROSSSLOT);
        client.check("MSETEX 2 x 1 y 2 NX", CROSSSLOT);
        client.check_all(
            r#"
            MSETEX 3 x 1 y 2 {x}z 3 EX 0            => -ERR invalid expire time in 'msetex' command
            MSETEX 3 x 1 y 2                        => -ERR wrong number of key-value pairs
            MSETEX 3 x 1 y 2 {x}z 3 EXAT 9000000000 => 1
            MGET x y {x}z                           => ["1", "2", "3"]
            EXPIRETIME y                            => 9000000000
            DEL x y {x}z                            => 3
            "#,
        );
        client.check("MSETNX {t}x 1 {t}y 2", "1");
        client.check("RENAME {t}x {t}z", "OK");
        client.check("SINTER {t}z other", CROSSSLOT);
        client.check("DEL {t}y {t}z", "2");
        scan_sees_all(&mut client, &keys[6..]);
        client.check("FLUSHDB", "OK");
        client.check("DBSIZE", "0");
        assert!(matches!(client.line("RANDOMKEY"), Frame::Null));
    }
}

fn scan_sees_all(client: &mut Client, keys: &[String]) {
    let mut cursor = "0".to_owned();
    let mut seen = HashSet::new();
    for _ in 0..1000 {
        let Frame::Array(reply) = client.cmd(&["SCAN", &cursor, "MATCH", "m:*", "COUNT", "7"])
        else {
            panic!("no array")
        };
        seen.extend(list(&reply[1]));
        cursor = reply[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(cursor, "0", "the scan ends");
    let missing: Vec<_> = keys.iter().filter(|key| !seen.contains(*key)).collect();
    assert!(missing.is_empty(), "the scan missed {missing:?}");
}

#[test]
fn replies_keep_the_order_of_requests() {
    let cluster = start(&[]);
    for resp3 in [false, true] {
        let mut client = connect(&cluster, 0);
        if resp3 {
            client = client.hello3();
        }
        client.check("FLUSHALL", "OK");
        const ROUNDS: usize = 2000;
        let mut wire = Vec::new();
        let mut expected = Vec::new();
        for index in 0..ROUNDS {
            let key = format!("o:{}", index % 50);
            let before = expected_count(index, 50);
            match index % 7 {
                5 => {
                    wire.extend(encode(&["ECHO", &format!("e{index}")]));
                    expected.push(format!("\"e{index}\""));
                }
                6 => {
                    wire.extend(encode(&["EXISTS", &key, "never"]));
                    expected.push(if before > 0 { "1" } else { "0" }.to_owned());
                }
                _ => {
                    wire.extend(encode(&["INCR", &key]));
                    expected.push((before + 1).to_string());
                }
            }
        }
        client.send_raw(&wire);
        for (index, expected) in expected.iter().enumerate() {
            assert_eq!(&client.reply().to_string(), expected, "reply {index}");
        }
    }
}

/// The number of earlier increments of the key of request `index`.
fn expected_count(index: usize, keys: usize) -> usize {
    (0..index)
        .filter(|other| other % keys == index % keys && other % 7 < 5)
        .count()
}

#[test]
#[ignore = "nightly"]
fn client_reply_off_and_skip_suppress_replies() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    let mut wire = Vec::new();
    for key in &keys {
        wire.extend(encode(&["CLIENT", "REPLY", "SKIP"]));
        wire.extend(encode(&["SET", key, "1"]));
        wire.extend(encode(&["GET", key]));
    }
    wire.extend(encode(&["CLIENT", "REPLY", "OFF"]));
    for key in &keys {
        wire.extend(encode(&["SET", key, "2"]));
    }
    wire.extend(encode(&["MGET", &keys[0], &keys[1], &keys[2]]));
    wire.extend(encode(&["MSETNX", &keys[0], "3", &keys[1], "3"]));
    wire.extend(encode(&["CLIENT", "REPLY", "ON"]));
    wire.extend(encode(&["MGET", &keys[0], &keys[1], &keys[2]]));
    client.send_raw(&wire);
    for _ in 0..3 {
        assert_eq!(client.reply().to_string(), "\"1\"");
    }
    assert_eq!(client.reply().to_string(), "OK");
    assert_eq!(client.reply().to_string(), "[\"2\", \"2\", \"2\"]");
}

#[test]
fn transactions_work_where_keys_share_a_slot() {
    let cluster = start(&[]);
    for number in 0..3 {
        let key = key_of(&cluster, number);
        let tagged = format!("{{{key}}}:n");
        let mut client = connect(&cluster, 0);
        let mut other = connect(&cluster, 1);
        client.check("MULTI", "OK");
        client.check(&format!("SET {key} 1"), "QUEUED");
        client.check(&format!("INCR {tagged}"), "QUEUED");
        client.check("PING", "QUEUED");
        client.check("EXEC", "[OK, 1, PONG]");
        client.check(&format!("GET {key}"), "\"1\"");
        // Another client changes a watched key.
        client.check(&format!("WATCH {key}"), "OK");
        other.check(&format!("SET {key} 2"), "OK");
        client.check("MULTI", "OK");
        client.check(&format!("SET {key} 3"), "QUEUED");
        assert!(matches!(client.line("EXEC"), Frame::Null), "node {number}");
        client.check(&format!("GET {key}"), "\"2\"");
        // An unchanged key, and keys that are no longer watched.
        for undo in ["", "UNWATCH", "DISCARD"] {
            client.check(&format!("WATCH {key} {tagged}"), "OK");
            match undo {
                "UNWATCH" => client.check("UNWATCH", "OK"),
                "DISCARD" => {
                    client.check("MULTI", "OK");
                    client.check("DISCARD", "OK");
                }
                _ => {}
            }
            if !undo.is_empty() {
                other.check(&format!("SET {key} 5"), "OK");
            }
            client.check("MULTI", "OK");
            client.check(&format!("INCR {key}"), "QUEUED");
            let reply = client.line("EXEC");
            assert!(
                matches!(reply, Frame::Array(_)),
                "node {number} {undo}: {reply}"
            );
        }
        client.check("EXEC", "-ERR EXEC without MULTI");
    }
}

#[test]
#[ignore = "nightly"]
fn large_values_and_large_pipelines_pass() {
    let cluster = start(&[]);
    for number in 0..3 {
        let key = key_of(&cluster, number);
        let value = vec![b'a' + number as u8; 20_000_000];
        let mut client = connect(&cluster, 0).hello3();
        assert_eq!(
            client
                .cmd(&[b"SET".as_slice(), key.as_bytes(), &value])
                .to_string(),
            "OK"
        );
        for _ in 0..3 {
            client.send(&["GET", &key]);
            client.send(&["STRLEN", &key]);
        }
        for _ in 0..3 {
            let Frame::Bulk(found) = client.reply() else {
                panic!("no value")
            };
            assert!(found == value, "the value of node {number}");
            assert_eq!(client.reply().to_string(), "20000000");
        }
    }
    // Many more requests than may be in flight, from a client that reads replies only at the end.
    let mut client = connect(&cluster, 0);
    let mut wire = Vec::new();
    for index in 0..50_000 {
        wire.extend(encode(&["SET", &format!("p:{index}"), &format!("{index}")]));
    }
    client.send_raw(&wire);
    for _ in 0..50_000 {
        assert_eq!(client.reply().to_string(), "OK");
    }
    client.check("DBSIZE", "50003");
}

#[test]
fn the_gateway_works_with_a_password() {
    let cluster = Cluster::start(3, &["--gateway-port", "6380", "--requirepass", "secret"]);
    let mut client = None;
    cluster.wait("the gateway serves", || {
        let Ok(mut found) = Client::connect(gateway(&cluster, 0)) else {
            return false;
        };
        found.check("GET k", "-NOAUTH Authentication required.");
        found.check("AUTH secret", "OK");
        let served =
            (0..30).all(|index| !found.cmd(&["SET", &format!("k:{index}"), "v"]).is_error());
        client = Some(found);
        served
    });
    let client = client.as_mut().expect("a connection");
    client.check("DBSIZE", "30");
    let mut client = connect(&cluster, 1);
    client.cmd(&["HELLO", "3", "AUTH", "default", "secret"]);
    for index in 0..30 {
        client.check(&format!("GET k:{index}"), "\"v\"");
    }
}

#[test]
fn redis_cli_and_redis_py_work_without_cluster_mode() {
    let cluster = start(&[]);
    let address = gateway(&cluster, 1);
    let host = address.ip().to_string();
    let port = address.port().to_string();
    if tool::is_installed("redis-cli", &["--version"]) {
        let run = |arguments: &[&str]| {
            let mut command = Command::new("redis-cli");
            tool::run(
                command.args(["-h", &host, "-p", &port]).args(arguments),
                b"",
            )
            .stdout
        };
        for index in 0..50 {
            assert_eq!(run(&["SET", &format!("cli:{index}"), "v"]), "OK\n");
        }
        assert_eq!(run(&["DBSIZE"]), "50\n");
        assert_eq!(run(&["--scan", "--pattern", "cli:*"]).lines().count(), 50);
        assert_eq!(run(&["-3", "MGET", "cli:1", "cli:2"]), "v\nv\n");
        assert_eq!(run(&["FLUSHALL"]), "OK\n");
    }
    let python = env::var("LARDER_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    if tool::is_installed(&python, &["-c", "import redis"]) {
        let script = in_repository("tests/cluster/e2e/gateway/redis_py.py");
        for protocol in ["2", "3"] {
            let mut command = Command::new(&python);
            let finished = tool::run(command.arg(&script).args([&host, &port, protocol]), b"");
            assert!(
                finished.stdout.contains("gateway: ok"),
                "{}",
                finished.all()
            );
        }
    }
}

#[test]
#[ignore = "nightly"]
fn early_requests_and_disconnects_do_not_affect_other_clients() {
    let cluster = start(ONE_WORKER);
    let far = key_of(&cluster, 1);
    for _ in 0..50 {
        let mut client = connect(&cluster, 0);
        client.send(&["SET", &far, "x"]);
        client.send(&["WATCH", &far]);
        drop(client);
    }
    // A client that closes its sending side still gets its last reply.
    let mut stream = std::net::TcpStream::connect(gateway(&cluster, 0)).expect("the gateway");
    stream.write_all(&encode(&["GET", &far])).expect("sent");
    stream
        .shutdown(std::net::Shutdown::Write)
        .expect("half closed");
    let mut reply = String::new();
    std::io::Read::read_to_string(&mut stream, &mut reply).expect("a reply");
    assert_eq!(reply, "$1\r\nx\r\n");
    let slot = slot_of(far.as_bytes()).number();
    let mut client = connect(&cluster, 0);
    client.send_raw(format!("SET {far} inline\r\nGET {far}\r\nQUIT\r\n").as_bytes());
    assert_eq!(client.reply().to_string(), "OK", "slot {slot}");
    assert_eq!(client.reply().to_string(), "\"inline\"");
    assert_eq!(client.reply().to_string(), "OK");
    assert!(client.is_closed_by_server());
}

#[test]
#[ignore = "nightly"]
fn a_reply_beyond_the_limit_leaves_the_shared_link_open() {
    let cluster = start(&["--maxmemory-clients", "8mb"]);
    let mut direct = cluster.connect(1);
    let key = (0..)
        .map(|number| format!("key:{number}"))
        .find(|key| !direct.cmd(&["GET", key]).is_error());
    let key = key.expect("a key of this node");
    direct.check(&format!("SETRANGE {key} 3999 x"), "4000");
    let mut client = connect(&cluster, 0);
    let mget: Vec<&str> = ["MGET"]
        .into_iter()
        .chain(std::iter::repeat_n(&*key, 5_000))
        .collect();
    assert!(
        client
            .cmd(&mget)
            .to_string()
            .starts_with("-OOM the reply would exceed 'maxmemory-clients'")
    );
    client.check(&format!("STRLEN {key}"), "4000");
}
