//! The gateway's links: clients cannot steer them, and others cannot read them.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use larder::command::core::gateway_link::LinkMessage;
use support::client::Client;
use support::cluster::{Cluster, PEER_PORT};
use support::frame::Frame;

pub const GATEWAY: &[&str] = &["--gateway-port", "6380"];

/// Counts its runs, and returns its argument as an error.
const FAILING: &str = "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1])";

pub fn connect_gateway(cluster: &Cluster, number: usize) -> Client {
    Client::connect((cluster.address(number).ip(), 6380).into()).expect("the gateway")
}

/// A key of a node. It begins with `cart:`, and has a hash tag.
pub fn key_of(cluster: &Cluster, number: usize) -> String {
    let mut client = cluster.connect(number);
    let mut keys = (0..).map(|index| format!("cart:{{{index}}}"));
    keys.find(|key| !client.cmd(&["EXISTS", key]).is_error())
        .expect("every node has slots")
}

/// Waits until a node has a blocked client.
pub fn wait_until_blocked(cluster: &Cluster, number: usize) {
    cluster.wait("a client is blocked", || {
        cluster
            .connect(number)
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1\r")
    });
}

/// Starts two nodes with the security guide's user `shop`. Returns a client of that user at the
/// first node's gateway, and a key of the second node.
fn start_with_shop(flags: &[&str]) -> (Cluster, Client, String) {
    let cluster = Cluster::start(2, &[GATEWAY, flags].concat());
    cluster.wait_ok();
    cluster
        .connect(0)
        .check("ACL SETUSER shop on >pw ~cart:* +@all -@dangerous", "OK");
    cluster.wait("both nodes have the user", || {
        !cluster.connect(1).line("AUTH shop pw").is_error()
    });
    let mut shop = connect_gateway(&cluster, 0);
    shop.check("AUTH shop pw", "OK");
    let key = key_of(&cluster, 1);
    (cluster, shop, key)
}

#[test]
fn errors_of_scripts_reach_the_client_after_one_run() {
    let (cluster, mut shop, key) = start_with_shop(&[]);
    let library = format!(
        "#!lua name=failing\nredis.register_function('fail', function(KEYS, ARGV) {FAILING} end)"
    );
    assert_eq!(
        cluster
            .connect(1)
            .cmd(&["FUNCTION", "LOAD", &library])
            .text(),
        "failing"
    );
    let stranger = TcpListener::bind("127.0.0.1:0").expect("a port");
    let own_gateway = SocketAddr::new(cluster.address(0).ip(), 6380);
    let addresses = [
        stranger.local_addr().expect("an address"),
        own_gateway,
        cluster.address(1),
    ];
    let redirects = addresses.map(|address| format!("MOVED 1 {address}"));
    let others = [
        "CLUSTERDOWN The cluster is down",
        "CLUSTERDOWN Hash slot not served",
        "CLUSTERDOWN Slot is locked by a running script",
        "TRYAGAIN Multiple keys request during rehashing of slot",
        "NOSCRIPT No matching script. Please use EVAL.",
        "BUSY Redis is busy running a script.",
        "NOTBUSY No scripts in execution right now.",
        "UNBLOCKED client unblocked via CLIENT UNBLOCK",
        "NOAUTH Authentication required.",
        "WRONGPASS invalid username-password pair or user is disabled.",
        "ERR and a refusal\r\n!1\r\n\x01",
    ];
    for text in redirects.iter().map(String::as_str).chain(others) {
        let error = Frame::Error(text.replace(['\r', '\n'], " "));
        for request in [
            ["EVAL", FAILING, "1", &key, text],
            ["FCALL", "fail", "1", &key, text],
        ] {
            assert_eq!(shop.cmd(&request), error);
            for first in ["PING".to_owned(), format!("WATCH {key}")] {
                shop.line(&first);
                shop.check("MULTI", "OK");
                shop.cmd(&request);
                assert_eq!(shop.line("EXEC"), Frame::Array(vec![error.clone()]));
            }
            assert_eq!(shop.cmd(&["GETDEL", &key]).text(), "3", "runs with {text}");
        }
    }
    stranger.set_nonblocking(true).expect("an option");
    assert!(
        stranger.accept().is_err(),
        "the gateway has connected to a script's address"
    );
}

/// The link is shared, so its end would fail the scripts of other clients.
#[test]
fn a_long_error_of_a_script_does_not_end_the_link() {
    const BYTES: usize = 1 << 20;
    let (cluster, _, key) = start_with_shop(&[]);
    let mut client = TcpStream::connect((cluster.address(0).ip(), 6380)).expect("the gateway");
    let request = format!("EVAL \"return {{err = string.rep('x', {BYTES})}}\" 1 {key}\r\nQUIT\r\n");
    client
        .write_all(request.as_bytes())
        .expect("the request is sent");
    let mut replies = String::new();
    client.read_to_string(&mut replies).expect("the replies");
    assert!(replies.matches('x').count() == BYTES, "{replies:.200}");
}

#[test]
fn denials_and_flushes_are_logged_with_the_client_that_caused_them() {
    let (cluster, mut shop, key) = start_with_shop(&["--audit-log", "yes"]);
    let mut owner = cluster.connect(1);
    owner.check("AUTH shop pw", "OK");
    // No client can name another user, as a link does.
    let mut message = Vec::new();
    LinkMessage::Caller {
        user: "forged",
        address: "forged",
        is_restricted: true,
    }
    .encode_into(&mut message);
    for client in [&mut shop, &mut owner] {
        client.check("CLIENT CAPA larder-gateway-user forged", "OK");
        client.send_raw(&message);
        assert!(
            client
                .receive()
                .to_string()
                .starts_with("-ERR unknown command")
        );
        let reply = client.cmd(&[
            "EVAL",
            "return redis.call('GET', 'secret' .. KEYS[1])",
            "1",
            &key,
        ]);
        assert!(
            reply.to_string().contains("No permissions to access a key"),
            "{reply}"
        );
    }
    let denials = cluster.connect(1).line("ACL LOG").to_string();
    assert!(
        denials.contains(r#""username", "shop""#) && !denials.contains("forged"),
        "{denials}"
    );

    cluster.connect(0).check("ACL SETUSER shop +flushall", "OK");
    shop.check("FLUSHALL", "OK");
    let info = shop.line("CLIENT INFO").text();
    let address = info
        .split(' ')
        .find_map(|field| field.strip_prefix("addr="))
        .expect("an address");
    let caller = format!("client={address} user=shop ");
    for (event, nodes) in [("denied the key", 1), ("ran FLUSHALL", 2)] {
        cluster.wait(event, || {
            cluster
                .output()
                .lines()
                .filter(|line| line.contains(event) && line.contains(&caller))
                .count()
                == nodes
        });
    }
}

#[test]
fn rules_for_clients_do_not_apply_to_links() {
    let (cluster, mut shop, key) = start_with_shop(&[]);
    let mut blocked = connect_gateway(&cluster, 0);
    blocked.check("AUTH shop pw", "OK");
    blocked.send(&["BLPOP", &key, "0"]);
    wait_until_blocked(&cluster, 1);
    cluster.connect(1).check_all(
        "ACL SETUSER admin on >pw +@all => OK
         AUTH admin pw => OK
         CONFIG SET maxclients 1 requirepass other => OK
         ACL SETUSER default reset => OK
         ACL SETUSER gone allchannels => OK
         ACL DELUSER gone => 1",
    );
    shop.check(&format!("RPUSH {key} job"), "1");
    blocked.expect(&format!(r#"["{key}", "job"]"#));
}

/// Forwards the connections of one address to another, and records each direction.
fn relay(from: SocketAddr, to: SocketAddr, recordings: &Arc<Mutex<Vec<Vec<u8>>>>) {
    let listener = TcpListener::bind(from).expect("a port");
    let recordings = Arc::clone(recordings);
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(to) else {
                continue;
            };
            let [near, far] = [near, far].map(Arc::new);
            for (input, output) in [(Arc::clone(&near), Arc::clone(&far)), (far, near)] {
                let recordings = Arc::clone(&recordings);
                thread::spawn(move || record(&input, &output, &recordings));
            }
        }
    });
}

fn record(mut input: &TcpStream, mut output: &TcpStream, recordings: &Mutex<Vec<Vec<u8>>>) {
    let mut all = recordings.lock().expect("no panic");
    let index = all.len();
    all.push(Vec::new());
    drop(all);
    drop(output.set_nodelay(true));
    let mut buffer = [0; 16 * 1024];
    while let Ok(length @ 1..) = input.read(&mut buffer) {
        recordings.lock().expect("no panic")[index].extend_from_slice(&buffer[..length]);
        if output.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    drop(output.shutdown(Shutdown::Both));
}

#[test]
fn the_traffic_between_nodes_shows_no_key_value_or_password() {
    const READS: usize = 10;
    let announced = [
        "--cluster-announce-port",
        "6381",
        "--cluster-announce-bus-port",
        "16381",
    ];
    let others = [
        "--cluster-seeds",
        "{first}:16381",
        "--requirepass",
        "hush-password",
    ];
    let mut cluster = Cluster::prepare(&[GATEWAY, &announced, &others].concat());
    cluster.password = Some("hush-password".to_owned());
    cluster.bootstrap(2);
    let recordings = Arc::default();
    for number in 0..2 {
        let at = |port| SocketAddr::new(cluster.address(number).ip(), port);
        relay(at(6381), cluster.address(number), &recordings);
        relay(at(16381), at(PEER_PORT), &recordings);
    }
    cluster.wait_ok();
    let key = format!("hush-{}", key_of(&cluster, 1));
    let value = "hush-value".repeat(20_000);
    let mut client = connect_gateway(&cluster, 0);
    client.check_all("AUTH hush-password => OK\nACL SETUSER ann >hush-ann => OK");
    client.cmd(&["SET", &key, &value]);
    for _ in 0..READS {
        assert!(client.cmd(&["GET", &key]).text() == value);
    }
    client.cmd(&["EVAL", "return 'hush-script'", "1", &key]);
    let recordings = recordings.lock().expect("no panic");
    assert!(
        recordings
            .iter()
            .any(|bytes| bytes.len() > READS * value.len()),
        "the relay has missed the link"
    );
    assert!(
        !recordings
            .iter()
            .any(|bytes| String::from_utf8_lossy(bytes).contains("hush-"))
    );
}
