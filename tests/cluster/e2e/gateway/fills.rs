//! GUARD and GETLEASE for keys of other nodes. The clocks stand still, so a wait lasts until the
//! test ends it.

use super::{Cluster, connect, key_of, start};
use support::client::Client;
use support::guard_histories::{self, Target};
use support::nightly;
use support::server::wait_until;

/// Waits until a node has this many blocked clients.
#[track_caller]
fn wait_for_blocked(node: &mut Client, count: usize) {
    let wanted = format!("blocked_clients:{count}\r\n");
    wait_until(&format!("{count} clients wait"), || {
        node.line("INFO clients").text().contains(&wanted)
    });
}

/// Sends a read, and waits until the gateway has repeated it at the key's owner, or that has
/// blocked it.
#[track_caller]
fn begin_wait(reader: &mut Client, owner: &mut Client, line: &str) {
    owner.check("CONFIG RESETSTAT", "OK");
    reader.send_line(line);
    if line.starts_with("GETLEASE") {
        return wait_for_blocked(owner, 1);
    }
    let row = format!(
        "cmdstat_{}:calls=",
        line.split(' ').next().expect("a command").to_lowercase()
    );
    wait_until("the gateway repeats the read", || {
        let info = owner.line("INFO commandstats").text();
        let calls = info
            .lines()
            .find_map(|line| line.strip_prefix(&row)?.split(',').next()?.parse().ok());
        calls.is_some_and(|calls: u64| calls > 2)
    });
}

/// Advances the clocks of all nodes, which stand still from then on.
fn advance_clocks(cluster: &Cluster, ms: u64) {
    // The gateway's clock comes last, so that its deadlines never pass before those of a key's
    // owner.
    for number in (0..3).rev() {
        cluster
            .connect(number)
            .check(&format!("DEBUG ADVANCE-CLOCK {ms}"), "OK");
    }
}

/// Takes the fill lease of a key, and returns its token.
#[track_caller]
fn take_fill_lease(loader: &mut Client, key: &str) -> String {
    let reply = loader.line(&format!("GETLEASE {key} LEASE 600000 WAIT 60000"));
    reply
        .to_string()
        .rsplit('"')
        .nth(1)
        .expect("a token")
        .to_owned()
}

#[test]
#[ignore = "nightly"]
fn a_wait_ends_at_client_unblock_and_when_the_client_leaves() {
    let cluster = start(&[
        "--guard",
        "yes",
        "--cluster-replicas",
        "0",
        "--enable-debug-command",
        "yes",
    ]);
    advance_clocks(&cluster, 0);
    let key = key_of(&cluster, 1);
    let mut owner = cluster.connect(1);
    let mut loader = connect(&cluster, 0);
    take_fill_lease(&mut loader, &key);
    for (read, miss) in [
        (
            format!("GETLEASE {key} WAIT 60000"),
            r#"["miss", nil, nil]"#,
        ),
        (format!("GET {key}"), "nil"),
    ] {
        let mut reader = connect(&cluster, 0);
        let id = reader.line("CLIENT ID").integer();
        for (reason, reply) in [
            ("TIMEOUT", miss),
            ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        ] {
            reader.send_line(&read);
            let unblock = format!("CLIENT UNBLOCK {id} {reason}");
            wait_until("the reader is unblocked", || {
                loader.line(&unblock).integer() == 1
            });
            reader.expect(reply);
            loader.check(&unblock, "0");
        }
        begin_wait(&mut reader, &mut owner, &read);
        reader.shutdown_write();
        // As with BLPOP, a client that has asked to wait gets no reply then.
        if miss == "nil" {
            reader.expect(miss);
        }
        assert!(reader.is_closed_by_server());
        wait_for_blocked(&mut owner, 0);
    }
}

#[test]
#[ignore = "nightly"]
fn a_rename_between_nodes_revokes_fill_leases_and_removes_a_stale_source() {
    let cluster = start(&["--cluster-replicas", "0", "--enable-debug-command", "yes"]);
    let source = key_of(&cluster, 1);
    let target = key_of(&cluster, 2);
    let mut client = connect(&cluster, 0);
    for command in ["RENAME", "RENAMENX"] {
        client.check(&format!("SET {source} old EX 1 STALE 1000"), "OK");
        advance_clocks(&cluster, 2_000);
        let token = take_fill_lease(&mut client, &source);
        client.check(&format!("COPY {source} {target}"), "0");
        client.check(&format!("GETLEASE {source}"), r#"["stale", "old", nil]"#);
        client.check(&format!("{command} {source} {target}"), "-ERR no such key");
        client.check(&format!("SET {source} old LEASE {token}"), "nil");
        let reply = client.line(&format!("GETLEASE {source}")).to_string();
        assert!(reply.starts_with(r#"["miss", nil, ""#), "{reply}");
    }
    for (command, reply) in [("COPY", "1"), ("RENAME", "OK")] {
        client.check(&format!("SET {source} new"), "OK");
        let token = take_fill_lease(&mut client, &target);
        client.check(&format!("{command} {source} {target}"), reply);
        client.check_all(&format!(
            "SET {target} old LEASE {token} => nil\nDEL {target} => 1"
        ));
    }
}

#[test]
fn readers_wait_for_a_fill_without_holding_up_the_link() {
    let cluster = start(&[
        "--guard",
        "yes",
        "--threads",
        "1",
        "--cluster-replicas",
        "0",
        "--enable-debug-command",
        "yes",
    ]);
    advance_clocks(&cluster, 0);
    let local = key_of(&cluster, 0);
    let key = key_of(&cluster, 1);
    let mut owner = cluster.connect(1);
    let mut loader = connect(&cluster, 0);
    let mut reader = connect(&cluster, 0);
    let mut resp3_reader = connect(&cluster, 0).hello3();

    loader.check(&format!("GET {key}"), "nil");
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    reader.send_line(&format!("EXISTS {key}"));
    reader.expect("nil");
    reader.expect("0");
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    begin_wait(
        &mut resp3_reader,
        &mut owner,
        &format!("MGET {local} {key}"),
    );
    loader.check_all(&format!(
        "SET {local} later => OK\nGET {key} => nil\nSET {key} v EX 60 => OK"
    ));
    reader.expect(r#""v""#);
    resp3_reader.expect(r#"["later", "v"]"#);

    // The last repetition comes before the request that has ended the wait.
    loader.check_all(&format!("DEL {key} => 1\nGET {key} => nil"));
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    reader.send_line(&format!("SET {key} own PX 1000"));
    reader.expect("nil");
    reader.expect("OK");

    advance_clocks(&cluster, 1_000);
    loader.check(&format!("GET {key}"), "nil");
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    advance_clocks(&cluster, 500);
    reader.expect("nil");
    assert!(
        owner
            .line("INFO stats")
            .text()
            .contains("fill_wait_timeouts:1\r\n")
    );
    wait_until("the gateway's node shows the owner's wait timeout", || {
        cluster
            .connect(0)
            .line("OVERVIEW")
            .text()
            .contains(r#""wait_timeouts":1"#)
    });

    // A later request does not end the wait for which a client has asked.
    let token = take_fill_lease(&mut loader, &key);
    begin_wait(&mut reader, &mut owner, &format!("GETLEASE {key} WAIT 100"));
    advance_clocks(&cluster, 100);
    reader.expect(r#"["miss", nil, nil]"#);
    begin_wait(
        &mut reader,
        &mut owner,
        &format!("GETLEASE {key} WAIT 60000"),
    );
    reader.send_line(&format!("DEL {key}"));
    loader.check(&format!("SET {key} v LEASE {token}"), "OK");
    reader.expect(r#"["hit", "v", nil]"#);
    reader.expect("1");
}

#[test]
#[ignore = "nightly"]
fn a_wait_ends_with_its_permission_and_causes_no_traffic() {
    let cluster = start(&[
        "--guard",
        "yes",
        "--cluster-replicas",
        "0",
        "--enable-debug-command",
        "yes",
    ]);
    advance_clocks(&cluster, 0);
    let key = key_of(&cluster, 1);
    let mut owner = cluster.connect(1);
    let mut loader = connect(&cluster, 0);
    for read in [
        format!("GETLEASE {key} WAIT 600000"),
        format!("GET {key}"),
        format!("MGET other {key}"),
    ] {
        loader.check("ACL SETUSER shop on nopass +@all ~*", "OK");
        let token = take_fill_lease(&mut loader, &key);
        let mut reader = connect(&cluster, 0);
        reader.check("AUTH shop any", "OK");
        begin_wait(&mut reader, &mut owner, &read);
        loader.check_all(&format!(
            "ACL SETUSER shop resetkeys => OK\nSET {key} secret LEASE {token} => OK"
        ));
        let reply = reader.reply().to_string();
        assert!(reply.starts_with("-NOPERM"), "{read}: {reply}");
        loader.check(&format!("DEL {key}"), "1");
    }

    let token = take_fill_lease(&mut loader, &key);
    let mut readers: Vec<Client> = (0..200).map(|_| connect(&cluster, 0)).collect();
    owner.check("CONFIG RESETSTAT", "OK");
    for reader in &mut readers {
        reader.send_line(&format!("GETLEASE {key} WAIT 600000"));
    }
    wait_for_blocked(&mut owner, readers.len());
    loader.check(&format!("SET {key} v LEASE {token}"), "OK");
    for reader in &mut readers {
        reader.expect(r#"["hit", "v", nil]"#);
    }
    let calls = owner.line("INFO commandstats").text();
    assert!(
        calls.contains("cmdstat_getlease:calls=400,"),
        "one try on the shared link, and one wait: {calls}"
    );
}

#[test]
#[ignore = "nightly"]
fn a_flood_ends_no_fill_lease_of_another_user_of_the_same_link() {
    let cluster = start(&[
        "--threads",
        "1",
        "--maxmemory",
        "64mb",
        "--cluster-replicas",
        "0",
    ]);
    let mut loader = connect(&cluster, 0);
    loader.check("ACL SETUSER guest on nopass +@all ~*", "OK");
    let keys = [0, 1].map(|node| key_of(&cluster, node));
    let tokens = keys.each_ref().map(|key| take_fill_lease(&mut loader, key));
    for key in &keys {
        for number in 0..50 {
            // A connection would only displace its own fill leases.
            let mut flooder = connect(&cluster, 0);
            flooder.check("AUTH guest any", "OK");
            let wait = if number % 2 == 0 { "WAIT 100" } else { "" };
            assert!(
                !flooder
                    .line(&format!("GETLEASE {{{key}}}{number:016000} {wait}"))
                    .is_error()
            );
        }
    }
    for (key, token) in keys.iter().zip(tokens) {
        loader.check(&format!("SET {key} v LEASE {token}"), "OK");
    }
}

#[test]
#[ignore = "nightly"]
fn random_histories_get_the_replies_of_redis() {
    let cluster = start(&[
        "--guard",
        "yes",
        "--cluster-replicas",
        "0",
        "--enable-debug-command",
        "yes",
    ]);
    advance_clocks(&cluster, 0);
    let advance_clock = |ms| advance_clocks(&cluster, ms);
    let target = Target {
        connect: &|| connect(&cluster, 0),
        advance_clock: Some(&advance_clock),
    };
    let run = |number| guard_histories::run(&target, nightly::seed() + number);
    let waits: usize = (0..20)
        .map(run)
        .sum::<Result<_, _>>()
        .unwrap_or_else(|history| panic!("{history}"));
    assert!(waits > 50, "only {waits} reads have waited");
}

#[test]
#[ignore = "nightly"]
fn the_ttl_of_a_rule_yields_after_a_key_has_moved_between_nodes() {
    let cluster = start(&["--prefix-rule", r#""" TTL 1000"#]);
    let source = key_of(&cluster, 1);
    let target = key_of(&cluster, 2);
    let mut client = connect(&cluster, 0);
    for (write, reply) in [
        (format!("INCR {source}"), "1"),
        (format!("SETEX {source} 900 v"), "0"),
    ] {
        client.line(&write);
        client.check_all(&format!(
            "RENAME {source} {target} => OK\nEXPIRE {target} 60 NX => {reply}"
        ));
    }
}
