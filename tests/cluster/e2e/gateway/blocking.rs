//! Blocking commands through the gateway, with keys on any node, also during migrations.

use super::{CROSSSLOT, ONE_WORKER, connect, key_of, list, start};
use std::time::{Duration, Instant};
use std::{iter, thread};
use support::client::{Client, encode};
use support::cluster::{Cluster, LINGER, SHORT_TIMEOUT};
use support::frame::Frame;
use support::nightly::{assert_at_least, assert_within};

/// Waits until `count` clients are blocked on a node.
fn wait_for_blocked(cluster: &Cluster, number: usize, count: usize) {
    let wanted = format!("blocked_clients:{count}\r\n");
    let mut control = cluster.connect(number);
    cluster.wait(
        &format!("{count} clients are blocked on node {number}"),
        || control.line("INFO clients").text().contains(&wanted),
    );
}

/// Waits until `count` clients are blocked at all gateways together.
fn wait_for_blocked_at_gateways(cluster: &Cluster, count: usize) {
    cluster.wait(&format!("{count} clients wait"), || {
        let blocked = cluster.running().into_iter().map(|number| {
            let clients = cluster.connect(number).line("CLIENT LIST").text();
            let of_gateway = |line: &&str| line.contains(":6380 ");
            clients
                .lines()
                .filter(of_gateway)
                .filter(|line| line.contains(" flags=b "))
                .count()
        });
        blocked.sum::<usize>() == count
    });
}

/// A blocking command with `@` for the key, the command that unblocks it, and its reply.
const WAITS: &[(&str, &str, &str)] = &[
    ("BLPOP {@}none @ 0", "RPUSH @ 1 2", r#"["@", "1"]"#),
    ("BRPOP @ 0", "RPUSH @ 1 2", r#"["@", "2"]"#),
    ("BLMOVE @ {@}to LEFT RIGHT 0", "RPUSH @ 1 2", r#""1""#),
    ("BRPOPLPUSH @ {@}to 0", "RPUSH @ 1 2", r#""2""#),
    (
        "BLMPOP 0 2 {@}none @ LEFT COUNT 2",
        "RPUSH @ 1 2",
        r#"["@", ["1", "2"]]"#,
    ),
    ("BZPOPMIN @ 0", "ZADD @ 1 a 2 b", r#"["@", "a", "1"]"#),
    ("BZPOPMAX @ 0", "ZADD @ 1 a 2 b", r#"["@", "b", "2"]"#),
    (
        "BZMPOP 0 1 @ MIN",
        "ZADD @ 1 a 2 b",
        r#"["@", [["a", "1"]]]"#,
    ),
    (
        "XREAD BLOCK 0 STREAMS @ $",
        "XADD @ 5-1 f v",
        r#"[["@", [["5-1", ["f", "v"]]]]]"#,
    ),
    (
        "XREADGROUP GROUP g c BLOCK 0 STREAMS @ >",
        "XADD @ 5-1 f v",
        r#"[["@", [["5-1", ["f", "v"]]]]]"#,
    ),
];

#[test]
fn blocking_commands_work_for_keys_on_any_node() {
    let cluster = start(&[]);
    for number in 0..3 {
        let key = key_of(&cluster, number);
        let mut client = connect(&cluster, 0);
        let mut other = connect(&cluster, 1);
        for (wait, serve, answer) in WAITS {
            let fill = |text: &str| text.replace('@', &key);
            other.check(
                &format!("DEL {key}"),
                if *wait == WAITS[0].0 { "0" } else { "1" },
            );
            if wait.starts_with("XREADGROUP") {
                other.check(&format!("XGROUP CREATE {key} g $ MKSTREAM"), "OK");
            }
            client.send_line(&fill(wait));
            wait_for_blocked(&cluster, number, 1);
            assert!(!other.line(&fill(serve)).is_error());
            client.expect(&fill(answer));
            // DEL needs an existing key.
            other.line(&format!("SET {key} x"));
        }
        other.line(&format!("DEL {key}"));
        client.check(&format!("BLPOP {key} other:{key} 0"), CROSSSLOT);
        client.check(&format!("BLPOP {key} -1"), "-ERR timeout is negative");
        client.check("MULTI", "OK");
        client.check(&format!("BLPOP {key} 0"), "QUEUED");
        client.check(&format!("SET {key} now"), "QUEUED");
        client.check("EXEC", "[nil, OK]");
        client.check(
            &format!("BLPOP {key} 0"),
            "-WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        wait_for_blocked(&cluster, number, 0);
    }
}

#[test]
#[ignore = "nightly"]
fn blocking_commands_end_on_timeout_and_client_unblock() {
    let cluster = start(&[]);
    for (number, resp3) in [(0, false), (1, false), (1, true)] {
        let key = key_of(&cluster, number);
        let mut client = connect(&cluster, 0);
        let mut other = connect(&cluster, 0);
        if resp3 {
            client = client.hello3();
        }
        for wait in [
            "BLPOP @ 0.05",
            "BLMOVE @ @ LEFT LEFT 0.05",
            "BZMPOP 0.05 1 @ MAX",
            "XREAD BLOCK 50 STREAMS @ $",
        ] {
            let began = Instant::now();
            let reply = client.line(&wait.replace('@', &key));
            assert!(matches!(reply, Frame::Null), "{wait}: {reply}");
            assert_at_least(wait, began.elapsed(), Duration::from_millis(50));
        }
        let id = client.line("CLIENT ID").integer();
        for (why, answer) in [
            ("", "nil"),
            (" TIMEOUT", "nil"),
            (" ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        ] {
            client.send_line(&format!("BLPOP {key} 0"));
            cluster.wait("the client is blocked", || {
                let clients = other.line("CLIENT LIST").text();
                let own = clients
                    .lines()
                    .find(|line| line.starts_with(&format!("id={id} ")))
                    .expect("the client is connected");
                own.contains(" flags=b ") && own.contains(" cmd=blpop ")
            });
            other.check(&format!("CLIENT UNBLOCK {id}{why}"), "1");
            client.expect(answer);
            other.check(&format!("CLIENT UNBLOCK {id}{why}"), "0");
            let clients = other.line("CLIENT LIST").text();
            let own = clients
                .lines()
                .find(|line| line.starts_with(&format!("id={id} ")))
                .expect("the client is connected");
            assert!(own.contains(" flags=N "), "{own}");
        }
        other.check(&format!("RPUSH {key} 1"), "1");
        client.check(&format!("BLPOP {key} 0"), &format!(r#"["{key}", "1"]"#));
    }
}

#[test]
#[ignore = "nightly"]
fn other_clients_continue_while_one_is_blocked() {
    let cluster = start(ONE_WORKER);
    let here = key_of(&cluster, 0);
    let there = key_of(&cluster, 1);
    for waited in [&here, &there] {
        let mut client = connect(&cluster, 0);
        let mut other = connect(&cluster, 0);
        other.check(&format!("SET {{{there}}}:s far"), "OK");
        other.check(&format!("SET {{{here}}}:s near"), "OK");
        let mut wire = encode(&["GET", &format!("{{{there}}}:s")]);
        for words in [
            vec!["BLPOP", waited, "0"],
            vec!["GET", &format!("{{{there}}}:s")],
            vec!["GET", &format!("{{{here}}}:s")],
            vec!["ECHO", "end"],
        ] {
            wire.extend(encode(&words));
        }
        client.send_raw(&wire);
        client.expect(r#""far""#);
        wait_for_blocked_at_gateways(&cluster, 1);
        for _ in 0..20 {
            other.check(&format!("GET {{{there}}}:s"), r#""far""#);
        }
        other.check(&format!("RPUSH {waited} v"), "1");
        for expected in [
            format!(r#"["{waited}", "v"]"#),
            r#""far""#.to_owned(),
            r#""near""#.to_owned(),
            r#""end""#.to_owned(),
        ] {
            client.expect(&expected);
        }
    }
}

#[test]
fn no_element_is_popped_for_a_disconnected_client() {
    let cluster = start(&[]);
    for number in 0..2 {
        let key = key_of(&cluster, number);
        let mut other = connect(&cluster, 2);
        let gone: Vec<Client> = (0..3)
            .map(|before| {
                let mut client = connect(&cluster, 0);
                client.send_line(&format!("BLPOP {key} 0"));
                wait_for_blocked(&cluster, number, before + 1);
                client
            })
            .collect();
        let mut client = connect(&cluster, 0);
        client.send_line(&format!("BLPOP {key} 0"));
        wait_for_blocked(&cluster, number, 4);
        drop(gone);
        wait_for_blocked(&cluster, number, 1);
        other.check(&format!("RPUSH {key} 1 2"), "2");
        client.expect(&format!(r#"["{key}", "1"]"#));
        other.check(&format!("LRANGE {key} 0 -1"), r#"["2"]"#);
    }
}

#[test]
fn a_client_that_has_closed_its_sending_side_gets_what_it_pops() {
    let cluster = start(&[]);
    let key = key_of(&cluster, 1);
    let mut other = connect(&cluster, 1);
    for job in 0..20 {
        other.check(&format!("RPUSH {key} {job}"), "1");
        let mut client = connect(&cluster, 0);
        client.send_line(&format!("BLPOP {key} 0"));
        client.shutdown_write();
        client.expect(&format!(r#"["{key}", "{job}"]"#));
    }
}

#[test]
fn a_stop_delivers_what_blocking_commands_have_popped() {
    const JOBS: usize = 200_000;
    let mut cluster = start(&["--cluster-drain-timeout", "0"]);
    let key = key_of(&cluster, 1);
    let mut other = connect(&cluster, 1);
    other.cmd(&[vec!["RPUSH", &key], vec!["job"; JOBS]].concat());
    let mut left = || other.line(&format!("LLEN {key}")).integer() as usize;

    let pop = encode(&["BLPOP", &key, "1"]);
    let delivered: usize = thread::scope(|scope| {
        let workers = [0; 16].map(|node| {
            let mut worker = connect(&cluster, node);
            let pop = &pop;
            scope.spawn(move || {
                let next_job = || {
                    worker.try_send_raw(pop).ok()?;
                    worker.reply_or_close()
                };
                let jobs = iter::from_fn(next_job);
                jobs.filter(|reply| matches!(reply, Frame::Array(_)))
                    .count()
            })
        });
        cluster.wait("the workers pop", || left() < JOBS - 1000);
        assert_eq!(cluster.stop(0), Some(0));
        let counts = workers.map(|worker| worker.join().expect("no panic"));
        counts.iter().sum()
    });
    assert_eq!(delivered + left(), JOBS);
}

#[test]
fn blocked_clients_follow_migrated_slots() {
    const CLIENTS: usize = 60;
    let mut cluster = start(LINGER);
    let keys: Vec<String> = (0..CLIENTS).map(|number| format!("w:{number}")).collect();
    let mut control = connect(&cluster, 0);
    for key in keys.iter().step_by(2) {
        control.check(&format!("XADD {key} 1-1 f old"), r#""1-1""#);
    }
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| connect(&cluster, 0)).collect();
    for (number, (client, key)) in clients.iter_mut().zip(&keys).enumerate() {
        match number % 4 {
            0 => client.send_line(&format!("XREAD BLOCK 0 STREAMS {key} $")),
            2 => client.send_line(&format!("XREAD BLOCK 600000 STREAMS {key} $")),
            1 => client.send_line(&format!("BLPOP {key} 0")),
            _ => client.send_line(&format!("BLPOP {key} 600")),
        }
    }
    wait_for_blocked_at_gateways(&cluster, CLIENTS);
    cluster.join();
    cluster.wait_ok();
    wait_for_blocked_at_gateways(&cluster, CLIENTS);
    assert_eq!(
        cluster.stop(2),
        Some(0),
        "a drained node exits with status 0"
    );
    cluster.wait_ok();
    wait_for_blocked_at_gateways(&cluster, CLIENTS);
    for (number, (client, key)) in clients.iter_mut().zip(&keys).enumerate() {
        if number % 2 == 0 {
            control.check(&format!("XADD {key} 2-1 f new"), r#""2-1""#);
            client.expect(&format!(r#"[["{key}", [["2-1", ["f", "new"]]]]]"#));
        } else {
            control.check(&format!("RPUSH {key} v"), "1");
            client.expect(&format!(r#"["{key}", "v"]"#));
        }
        client.check("PING", "PONG");
    }
}

#[test]
#[ignore = "nightly"]
fn shutdown_does_not_wait_for_blocked_clients() {
    let mut cluster = start(&["--cluster-drain-timeout", "0"]);
    let keys: Vec<String> = (0..2).map(|number| key_of(&cluster, number)).collect();
    let mut clients: Vec<Client> = (0..2).map(|_| connect(&cluster, 0)).collect();
    for (client, key) in clients.iter_mut().zip(&keys) {
        client.send_line(&format!("BLPOP {key} 0"));
    }
    wait_for_blocked(&cluster, 0, 2);
    let began = Instant::now();
    assert_eq!(cluster.stop(0), Some(0));
    assert_within(
        "a shutdown with blocked clients",
        began.elapsed(),
        Duration::from_secs(5),
    );
    assert!(clients.iter_mut().all(Client::is_closed_by_server));
    wait_for_blocked(&cluster, 1, 0);
    let mut other = connect(&cluster, 1);
    assert_eq!(
        list(&other.line(&format!("LRANGE {} 0 -1", keys[1]))).len(),
        0
    );
}

/// The owner is suspended for less than its lease. It then serves each blocked client once.
#[test]
#[ignore = "nightly"]
fn a_resumed_owner_serves_each_blocked_client_once() {
    let cluster = start(&[]);
    let key = key_of(&cluster, 2);
    let mut clients: Vec<Client> = (0..3).map(|number| connect(&cluster, number)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send_line(&format!("BLPOP {key} 0"));
        wait_for_blocked(&cluster, 2, number + 1);
    }
    let mut other = cluster.connect(2);
    cluster.signal(2, "STOP");
    other.send_line(&format!("RPUSH {key} 1 2 3 4"));
    cluster.signal(2, "CONT");
    other.expect("4");
    for (client, element) in clients.iter_mut().zip(["1", "2", "3"]) {
        client.expect(&format!(r#"["{key}", "{element}"]"#));
        client.check(&format!("EXISTS {key}"), "1");
    }
    other.check(&format!("LRANGE {key} 0 -1"), r#"["4"]"#);
}

/// A suspended node closes no link, so only its failover can end the wait.
#[test]
#[ignore = "nightly"]
fn commands_to_a_suspended_owner_end_with_its_failover() {
    let cluster = start(&[ONE_WORKER, SHORT_TIMEOUT].concat());
    let key = key_of(&cluster, 2);
    let pushed_key = format!("{{{key}}}:pushed");
    let [mut popper, mut reader, mut pusher] = [0; 3].map(|node| connect(&cluster, node));
    // Opens the links to the owner. A suspended node would answer no handshake, and so receive no
    // command.
    popper.check_all(&format!("DEL {key} => 0\nBLPOP {key} 0.001 => nil"));

    cluster.signal(2, "STOP");
    popper.send_line(&format!("BLPOP {key} 0.5"));
    reader.send_line(&format!("XREAD BLOCK 500 STREAMS {key} 0"));
    pusher.send_line(&format!("RPUSH {pushed_key} once"));
    assert_eq!(popper.reply().to_string(), "nil");
    assert_eq!(reader.reply().to_string(), "nil");

    // If the push was already in the link, it may have run, and so its connection closes.
    // Otherwise it was held, and the next owner has run it.
    let length = pusher.reply_or_close().map(|reply| reply.to_string());
    assert!(matches!(length.as_deref(), None | Some("1")), "{length:?}");
    cluster.signal(2, "CONT");
    cluster.wait_ok();
    reader.check(
        &format!("LLEN {pushed_key}"),
        length.as_deref().unwrap_or("0"),
    );
}
