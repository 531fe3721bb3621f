//! Scripts, functions and transactions through the gateway. They run once, on the node with their
//! keys, and do not block or affect other clients.

use std::thread;
use std::time::{Duration, Instant};

use super::{ONE_WORKER, connect, key_of, metric, owner, start, start_measured};
use support::client::{Client, encode};
use support::cluster::Cluster;

/// Start of a script that continues once a client subscribes to `go` on the same node.
const UNTIL_GO: &str = "while redis.call('PUBSUB', 'NUMSUB', 'go')[2] == 0 do end ";

/// Disables BUSY replies, however slow the machine is.
const NEVER_BUSY: &[&str] = &["--busy-reply-threshold", "0"];

/// Longer than a gateway retries a request.
const LONGER_THAN_RETRIES: Duration = Duration::from_millis(700);

/// Waits until a script that starts with [`UNTIL_GO`] blocks access to its keys. Until the script
/// thread takes over, the node may still serve them.
fn wait_until_script_blocks_keys(cluster: &Cluster, number: usize) {
    let mut control = cluster.connect(number);
    cluster.wait("the script runs on the script thread", || {
        control
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1")
    });
    let mut asked = || {
        let stats = control.line("INFO commandstats").text();
        stats
            .lines()
            .find(|line| line.starts_with("cmdstat_pubsub|numsub:"))
            .map(str::to_owned)
    };
    let before = asked();
    cluster.wait("the script continues", || asked() != before);
}

fn send_script(client: &mut Client, body: &str, key: &str) {
    client.send(&["EVAL", body, "1", key]);
}

/// Ids of the gateway connections on which a node runs a script.
fn connections_with_a_script(cluster: &Cluster, number: usize) -> Vec<String> {
    let clients = cluster.connect(number).line("CLIENT LIST").text();
    let runs = |line: &&str| line.contains(" name=larder-gateway ") && line.contains(" flags=b ");
    let number = |line: &str| line.split([' ', '=']).nth(1).expect("a number").to_owned();
    clients.lines().filter(runs).map(number).collect()
}

#[test]
#[ignore = "nightly"]
fn a_script_is_not_retried_after_a_lost_connection() {
    let cluster = start(NEVER_BUSY);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    send_script(
        &mut client,
        &format!("{UNTIL_GO}return redis.call('INCR', KEYS[1])"),
        &key,
    );
    cluster.wait("the script runs", || {
        connections_with_a_script(&cluster, 1).len() == 1
    });
    let mut control = cluster.connect(1);
    for link in connections_with_a_script(&cluster, 1) {
        control.check(&format!("CLIENT KILL ID {link}"), "1");
    }
    control.line("SUBSCRIBE go");
    assert_eq!(client.reply_or_close(), None);
    let mut operator = cluster.connect(1);
    cluster.wait("no script runs", || {
        operator
            .line("SCRIPT KILL")
            .to_string()
            .starts_with("-NOTBUSY")
    });
    // The connection may have closed before the script began.
    let runs = connect(&cluster, 0).line(&format!("GET {key}")).to_string();
    assert!(runs == "nil" || runs == r#""1""#, "it ran {runs} times");
}

#[test]
fn transactions_do_not_change_the_shared_connection() {
    let cluster = start(ONE_WORKER);
    for number in 0..2 {
        let key = key_of(&cluster, number);
        for resp3 in [false, true] {
            let connect = || {
                if resp3 {
                    connect(&cluster, 0).hello3()
                } else {
                    connect(&cluster, 0)
                }
            };
            let mut client = connect();
            let mut other = connect();
            for line in [
                "CLIENT TRACKING ON BCAST",
                "CLIENT REPLY OFF",
                "CLIENT GETNAME",
                "HELLO 3",
                "AUTH secret",
                "SCRIPT LOAD return",
                "CONFIG GET hz",
                "SUBSCRIBE a",
            ] {
                client.check("MULTI", "OK");
                client.check(&format!("SET {key} 1"), "QUEUED");
                let reply = client.line(line).to_string();
                assert!(
                    reply.contains("is not allowed in a transaction through the gateway"),
                    "{line}: {reply}"
                );
                client.check(
                    "EXEC",
                    "-EXECABORT Transaction discarded because of previous errors.",
                );
                other.check(&format!("SET {key} 2"), "OK");
                other.check(&format!("GET {key}"), r#""2""#);
            }
            client.check("MULTI", "OK");
            for line in [
                "PING",
                "ECHO a",
                "SELECT 0",
                "PUBLISH a b",
                "UNWATCH",
                &format!("GET {key}"),
            ] {
                client.check(line, "QUEUED");
            }
            client.check("EXEC", r#"[PONG, "a", OK, 0, OK, "2"]"#);
        }
    }
}

#[test]
#[ignore = "nightly"]
fn script_kill_works_through_any_gateway() {
    let cluster = start(&[]);
    for (owner, killer) in [(0, 0), (0, 2), (1, 0), (1, 2)] {
        let key = key_of(&cluster, owner);
        let mut client = connect(&cluster, 0);
        let mut other = connect(&cluster, killer);
        other.check("SCRIPT KILL", "-NOTBUSY No scripts in execution right now.");
        other.check(
            "FUNCTION KILL",
            "-NOTBUSY No scripts in execution right now.",
        );
        // The command before the script is answered, the one behind it waits.
        let mut wire = encode(&["SET", &key_of(&cluster, 1), "far"]);
        wire.extend(encode(&["EVAL", "while true do end", "1", &key]));
        wire.extend(encode(&["ECHO", "end"]));
        client.send_raw(&wire);
        client.expect("OK");
        cluster.wait("the script is killed", || {
            other.line("SCRIPT KILL").to_string() == "OK"
        });
        let reply = client.reply().to_string();
        assert!(reply.contains("Script killed by user"), "{reply}");
        client.expect(r#""end""#);
    }
}

#[test]
fn a_slow_script_delays_only_its_client() {
    let cluster = start(&[NEVER_BUSY, ONE_WORKER].concat());
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    let mut other = connect(&cluster, 0);
    send_script(&mut client, &format!("{UNTIL_GO}return 'gone on'"), &key);
    wait_until_script_blocks_keys(&cluster, 1);
    // PUBSUB NUMPAT asks all nodes over the shared connections.
    for _ in 0..20 {
        other.check("PUBSUB NUMPAT", "0");
    }
    let mut control = cluster.connect(1);
    control.line("SUBSCRIBE go");
    client.expect(r#""gone on""#);
}

/// A key that a node serves while a script runs there.
fn free_key(cluster: &Cluster, number: usize) -> String {
    let mut client = cluster.connect(number);
    let keys = (0..).map(|index| format!("free:{index}"));
    keys.filter(|key| owner(cluster, key) == cluster.address(number))
        .find(|key| {
            client.limit_reading(Duration::from_millis(200));
            client.send(&["GET", key]);
            let is_free = client.try_receive().is_ok();
            if !is_free {
                client = cluster.connect(number);
            }
            is_free
        })
        .expect("a key in another shard")
}

/// A slow script must not block the shared connection. Clients that need its keys wait until it
/// ends, without a timeout.
#[test]
#[ignore = "nightly"]
fn only_clients_that_need_the_keys_of_a_slow_script_wait() {
    const WAITING: usize = 5;
    let cluster = start(NEVER_BUSY);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    let mut waiting: Vec<Client> = (0..WAITING).map(|_| connect(&cluster, 0)).collect();
    // Some of these clients share their worker thread with blocked ones.
    let mut others: Vec<Client> = (0..4).map(|_| connect(&cluster, 0)).collect();
    client.check(&format!("SET {key} 7"), "OK");
    send_script(
        &mut client,
        &format!("{UNTIL_GO}return redis.call('INCR', KEYS[1])"),
        &key,
    );
    wait_until_script_blocks_keys(&cluster, 1);
    let free = free_key(&cluster, 1);
    for client in &mut waiting {
        client.send(&["GET", &key]);
    }
    let deadline = Instant::now() + LONGER_THAN_RETRIES;
    while Instant::now() < deadline {
        for other in &mut others {
            other.check(&format!("GET {free}"), "nil");
        }
    }
    let mut control = cluster.connect(1);
    control.line("SUBSCRIBE go");
    client.expect("8");
    for client in &mut waiting {
        client.expect(r#""8""#);
    }
}

/// A request refused because of a script is sent again. It must still precede later requests of its
/// client, even if another client on the same connection has confirmed its own refusal. The node is
/// kept busy in between.
#[test]
#[ignore = "nightly"]
fn requests_refused_during_a_script_keep_their_order() {
    const BITS_BYTES: usize = 8 << 20;
    /// Number of reads that keep the node busy. Each exceeds what the node reads at once.
    const READS: usize = 150;
    const READ_BYTES: usize = 64 * 1024;
    let cluster = start_measured(
        &[
            NEVER_BUSY,
            &["--threads", "1", "--enable-debug-command", "yes"],
        ]
        .concat(),
    );
    let key = key_of(&cluster, 1);
    let [mut client, mut other, mut scripts] = [0, 0, 2].map(|number| connect(&cluster, number));
    let [mut control, mut busy] = [1, 1].map(|number| cluster.connect(number));
    send_script(&mut scripts, &format!("{UNTIL_GO}return 1"), &key);
    wait_until_script_blocks_keys(&cluster, 1);
    let free = free_key(&cluster, 1);
    busy.line(&format!("SETRANGE {free} {BITS_BYTES} x"));
    let filler = encode(&["SETRANGE", &free, "0", &"x".repeat(READ_BYTES)]);
    let one_read = [filler, encode(&["BITCOUNT", &free])].concat();
    let behind = [one_read.repeat(READS), encode(&["SET", &key, "first"])].concat();
    // Teaches the gateway that replies are small, so that it sends all later requests at once.
    for _ in 0..50 {
        client.check(&format!("EXISTS {free}"), "1");
    }
    let retries = || metric(&cluster, "larder_gateway_retries_total");
    let before = retries();
    // Long enough until all requests are sent.
    busy.send_line("DEBUG SLEEP 0.1");
    other.send(&["SET", &format!("{{{key}}}"), "x"]);
    client.send_raw(&behind);
    cluster.wait("the other's request is refused", || retries() != before);
    control.line("SUBSCRIBE go");
    scripts.expect("1");
    client.send(&["SET", &key, "second"]);
    for _ in 0..2 * READS {
        client.receive();
    }
    for _ in 0..2 {
        client.expect("OK");
    }
    client.check(&format!("GET {key}"), r#""second""#);
    busy.expect("OK");
}

/// BUSY must also reach a new gateway connection, whose first commands the node refuses, too.
#[test]
#[ignore = "nightly"]
fn every_gateway_gets_busy_while_a_script_exceeds_the_threshold() {
    let cluster = start(&["--busy-reply-threshold", "20"]);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    let mut other = connect(&cluster, 2);
    send_script(&mut client, "while true do end", &key);
    let mut control = cluster.connect(1);
    cluster.wait("the script exceeds the threshold", || {
        control.line("PING").to_string().starts_with("-BUSY")
    });
    for _ in 0..3 {
        send_script(&mut other, "return 1", &key);
        let reply = other.reply().to_string();
        assert!(reply.starts_with("-BUSY "), "{reply}");
    }
    control.check("SCRIPT KILL", "OK");
    assert!(client.reply().to_string().contains("Script killed by user"));
}

/// The part for the node with the script waits until the script ends.
#[test]
#[ignore = "nightly"]
fn commands_for_all_nodes_wait_for_a_script() {
    let cluster = start(NEVER_BUSY);
    let keys = [0, 1].map(|number| key_of(&cluster, number));
    let mut client = connect(&cluster, 0);
    let mut other = connect(&cluster, 0);
    let mut control = cluster.connect(0);
    send_script(
        &mut client,
        &format!("{UNTIL_GO}return redis.call('SET', KEYS[1], 'script')"),
        &keys[0],
    );
    wait_until_script_blocks_keys(&cluster, 0);
    other.send(&["MSET", &keys[0], "client", &keys[1], "client"]);
    // Longer than the gateway retries.
    thread::sleep(Duration::from_millis(700));
    control.line("SUBSCRIBE go");
    client.expect("OK");
    other.expect("OK");
    other.check(
        &format!("MGET {} {}", keys[0], keys[1]),
        r#"["client", "client"]"#,
    );
}

#[test]
fn missing_scripts_are_loaded_on_demand() {
    let mut cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    let digest = client.cmd(&["SCRIPT", "LOAD", "return 7"]).text();
    let forgetful = key_of(&cluster, 1);
    cluster.connect(1).check("SCRIPT FLUSH", "OK");
    for _ in 0..2 {
        client.check(&format!("EVALSHA {digest} 1 {forgetful}"), "7");
    }
    cluster.join();
    cluster.wait_ok();
    client.check(&format!("EVALSHA {digest} 1 {}", key_of(&cluster, 3)), "7");
    cluster
        .connect(3)
        .check(&format!("SCRIPT EXISTS {digest}"), "[1]");
}

#[test]
#[ignore = "nightly"]
fn scripts_and_commands_in_a_pipeline_keep_their_order() {
    let cluster = start(&[]);
    for number in 0..2 {
        let key = key_of(&cluster, number);
        let mut client = connect(&cluster, 0);
        let mut wire = Vec::new();
        let mut expected = 1..;
        for index in 0..600 {
            match index % 5 {
                0 | 3 => wire.extend(encode(&["INCR", &key])),
                4 => wire.extend(encode(&["FCALL", "none", "1", &key])),
                _ => wire.extend(encode(&[
                    "EVAL",
                    "return redis.call('INCR', KEYS[1])",
                    "1",
                    &key,
                ])),
            }
        }
        client.send_raw(&wire);
        for index in 0..600 {
            match index % 5 {
                4 => client.expect("-ERR Function not found"),
                _ => client.expect(&expected.next().expect("a number").to_string()),
            }
        }
    }
}

/// A script that has written cannot leave its thread, so the others do. Those that wait for another
/// node are disconnected, but a client that is blocked there stays.
#[test]
#[ignore = "nightly"]
fn clients_continue_when_a_script_holds_their_thread() {
    // Ends when the subscriber disconnects.
    const SCRIPT: &str = "redis.call('SET', KEYS[1], 1) \
        while redis.call('PUBSUB', 'NUMSUB', 'gate')[2] == 1 do end return 7";
    let cluster = start(&["--threads", "1", "--busy-reply-threshold", "20"]);
    let near = key_of(&cluster, 0);
    let far = key_of(&cluster, 1);
    let [mut client, mut waiting, mut watching, mut blocked] =
        [0; 4].map(|number| connect(&cluster, number));
    let mut subscriber = cluster.connect(0);
    let mut remote = cluster.connect(1);
    subscriber.line("SUBSCRIBE gate");
    watching.check_all(&format!(
        "WATCH {far} => OK\nMULTI => OK\nSET {far} 1 => QUEUED"
    ));
    blocked.send_line(&format!("BLPOP {{{far}}}list 0"));
    remote.check("CLIENT PAUSE 600000 WRITE", "OK");
    waiting.send_line(&format!("SET {far} 2"));
    cluster.wait("one client is blocked and one is paused", || {
        remote
            .line("INFO clients")
            .text()
            .contains("blocked_clients:2\r\n")
    });
    client.send(&["EVAL", SCRIPT, "1", &near]);
    assert_eq!(waiting.reply_or_close(), None);
    let mut waiting = connect(&cluster, 0);
    waiting.check(&format!("GET {{{far}}}none"), "nil");
    remote.check("CLIENT UNPAUSE", "OK");
    drop(subscriber);
    client.expect("7");
    watching.check("EXEC", "nil");
    client.check(&format!("RPUSH {{{far}}}list e"), "1");
    blocked.expect(&format!(r#"["{{{far}}}list", "e"]"#));
    for client in [&mut client, &mut waiting, &mut watching, &mut blocked] {
        client.check(&format!("GET {near}"), r#""1""#);
    }
}
