//! Fill leases: GETLEASE, UNLEASE and SET with LEASE.

use crate::commands::blocking::{wait_for_blocked, waiting};
use support::client::Client;
use support::frame::Frame;
use support::server::{Server, both_protocols, wait_until};

/// The token in a reply of GETLEASE that starts with this state and value.
#[track_caller]
fn token_in(reply: Frame, start: &str) -> String {
    assert!(
        reply.to_string().starts_with(&format!("[{start}, \"")),
        "{reply} is not {start} with a token"
    );
    let Frame::Array(elements) = reply else {
        panic!("no array: {reply}")
    };
    elements[2].text()
}

/// Takes the fill lease of a missing key.
#[track_caller]
fn take_fill_lease(client: &mut Client, key_and_options: &str) -> String {
    token_in(
        client.line(&format!("GETLEASE {key_and_options}")),
        r#""miss", nil"#,
    )
}

#[test]
fn one_caller_gets_the_fill_lease_and_fills_once() {
    both_protocols(&[], |_, client| {
        let token = take_fill_lease(client, "k");
        let other = take_fill_lease(client, "other");
        client.check_all(&format!(
            r#"
            GETLEASE k                      => ["miss", nil, nil]
            SET k wrong LEASE {other}       => nil
            SET k wrong LEASE junk          => nil
            UNLEASE k {other}               => 0
            SET k v LEASE {token} EX 60     => OK
            SET k again LEASE {token}       => nil
            UNLEASE k {token}               => 0
            GETLEASE k WAIT 100 LEASE 100   => ["hit", "v", nil]
            TTL k                           => 60
            UNLEASE other {other}           => 1
            SET other v LEASE {other}       => nil
            "#
        ));
        take_fill_lease(client, "other");
    });
}

#[test]
fn invalid_requests_are_rejected() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check_all(
        r#"
        GETLEASE k LEASE            => -ERR syntax error
        GETLEASE k SOON 1           => -ERR syntax error
        GETLEASE k LEASE 0          => -ERR LEASE must be between 1 and 600000 milliseconds
        GETLEASE k WAIT -1          => -ERR WAIT must be between 0 and 600000 milliseconds
        GETLEASE k WAIT 600001      => -ERR WAIT must be between 0 and 600000 milliseconds
        SET k v LEASE               => -ERR syntax error
        SET k v LEASE t GET         => -ERR syntax error
        RPUSH list a                => 1
        GETLEASE list               => -WRONGTYPE Operation against a key holding the wrong kind of value
        ACL SETUSER reader on nopass +@all %R~* => OK
        "#,
    );
    let long = format!("GETLEASE {}", "k".repeat(16_385));
    client.check(
        &long,
        "-ERR a key with a fill lease can have at most 16384 bytes",
    );
    client.check("AUTH reader any", "OK");
    assert!(client.line("GETLEASE k").to_string().starts_with("-NOPERM"));
}

#[test]
fn any_other_write_or_deletion_revokes_the_fill_lease() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    for write in [
        "SET k w",
        "MSET k w",
        "INCR k",
        "RPUSH k w",
        "DEL k",
        "UNLINK other k",
        "GETDEL k",
        "EXPIRE k 0",
        "PEXPIREAT k 1",
        "SET k w XX",
        "SET k w IFEQ v",
        "MSETEX 2 other w k w XX",
        "SUNIONSTORE k nothing",
        "BITOP OR k nothing",
        "SORT nothing STORE k",
        "MOVE k 1",
        "RENAME k other",
        "RENAME source k",
        "COPY source k",
        "EVAL return(redis.call('DEL',KEYS[1])) 1 k",
        "PURGE PREFIX k",
        "PURGE MATCH ?",
        "FLUSHDB",
        "FLUSHALL ASYNC",
        "SWAPDB 0 1",
    ] {
        client.check_all("FLUSHALL => OK\nSET source s => OK");
        let token = take_fill_lease(&mut client, "k");
        client.line(write);
        assert_eq!(
            client.line(&format!("SET k old LEASE {token}")).to_string(),
            "nil",
            "after {write}"
        );
    }
}

#[test]
fn a_fill_with_tags_is_refused_after_more_purges_than_the_server_remembers() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    let [old, untagged] = ["c", "d"].map(|key| take_fill_lease(&mut client, key));
    for round in 0..260 {
        let tags: Vec<String> = (0..16).map(|number| format!("{round}:{number}")).collect();
        client.check(&format!("PURGE TAG {}", tags.join(" ")), "0");
    }
    client.check(&format!("SET c old LEASE {old} TAGS 1 product:7"), "nil");
    client.check(&format!("SET d v LEASE {untagged}"), "OK");
}

#[test]
fn a_rule_counts_fills_waits_and_refusals() {
    let server = Server::start_with_stopped_clock(&["--prefix-rule", "k REFRESH yes"]);
    let mut client = server.connect();
    let token = take_fill_lease(&mut client, "k LEASE 600000");
    let mut waiters = waiting(&server, &mut client, &["GETLEASE k WAIT 600000", "GET k"]);
    client.check_all(&format!(
        "SET k v LEASE junk => nil\nSET k v PX 800 LEASE {token} => OK"
    ));
    waiters[0].expect(r#"["hit", "v", nil]"#);
    waiters[1].expect(r#""v""#);
    client.advance_clock(799);
    client.check("GET k", "nil");
    let stats = client.line("PREFIX STATS").to_string();
    for count in [
        r#""fills", 1,"#,
        r#""waits", 2,"#,
        r#""early_refreshes", 1,"#,
        r#""refused_fills", 1,"#,
    ] {
        assert!(stats.contains(count), "no {count} in {stats}");
    }
}

#[test]
fn other_keys_expiry_and_reads_leave_the_fill_lease() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    client.check("SET k old PX 100 STALE 1", "OK");
    client.advance_clock(100);
    let token = token_in(client.line("GETLEASE k"), r#""stale", "old""#);
    client.check_all(
        r#"
        GETLEASE k WAIT 60000   => ["stale", "old", nil]
        GET k                   => nil
        SET k wrong LEASE junk  => nil
        GETLEASE k              => ["stale", "old", nil]
        DEL other               => 0
        PURGE PREFIX other      => 0
        SELECT 1                => OK
        DEL k                   => 0
        FLUSHDB                 => OK
        SELECT 0                => OK
        "#,
    );
    client.advance_clock(1_000);
    client.check("GETLEASE k", r#"["miss", nil, nil]"#);
    client.check("EXPIRE k 10", "0");
    client.check(&format!("SET k new LEASE {token}"), "OK");
}

#[test]
fn the_next_caller_takes_over_at_the_end_of_a_fill_lease() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    let first = take_fill_lease(&mut client, "k");
    client.advance_clock(4_999);
    client.check("GETLEASE k", r#"["miss", nil, nil]"#);
    client.advance_clock(1);
    client.check(&format!("SET k late LEASE {first}"), "nil");
    take_fill_lease(&mut client, "k LEASE 20");
    let mut waiters = waiting(&server, &mut client, &["GETLEASE k WAIT 60000"]);
    client.advance_clock(20);
    token_in(waiters[0].reply(), r#""miss", nil"#);
}

#[test]
fn waiters_get_the_value_or_one_after_the_other_the_fill_lease() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    let first = take_fill_lease(&mut client, "k LEASE 600000");
    let mut waiters = waiting(
        &server,
        &mut client,
        &["GETLEASE k WAIT 600000 LEASE 600000"; 4],
    );
    client.check(&format!("UNLEASE k {first}"), "1");
    token_in(waiters[0].reply(), r#""miss", nil"#);
    client.check("DEL k", "0");
    let third = token_in(waiters[1].reply(), r#""miss", nil"#);
    client.check(&format!("SET k v LEASE {third}"), "OK");
    for waiter in &mut waiters[2..] {
        waiter.expect(r#"["hit", "v", nil]"#);
    }
    wait_for_blocked(&mut client, 0);
}

#[test]
fn a_wait_ends_without_a_token_and_never_begins_in_a_transaction() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    take_fill_lease(&mut client, "k");
    let mut waiters = waiting(&server, &mut client, &["GETLEASE k WAIT 20"]);
    waiters[0].send_line("PING");
    client.advance_clock(20);
    waiters[0].expect(r#"["miss", nil, nil]"#);
    waiters[0].expect("PONG");
    client.check_all(
        r#"
        MULTI                   => OK
        GETLEASE k WAIT 60000   => QUEUED
        EXEC                    => [["miss", nil, nil]]
        "#,
    );
}

#[test]
fn one_caller_refreshes_a_filled_value_early() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    let token = take_fill_lease(&mut client, "k");
    client.advance_clock(100);
    client.check(&format!("SET k old EX 10 LEASE {token}"), "OK");
    client.advance_clock(9_799);
    client.check("GETLEASE k", r#"["hit", "old", nil]"#);
    client.advance_clock(1);
    let token = token_in(client.line("GETLEASE k"), r#""hit", "old""#);
    client.check_all("GETLEASE k => [\"hit\", \"old\", nil]\nGET k => \"old\"\nEXISTS k => 1");
    client.check(&format!("SET k new EX 10 LEASE {token}"), "OK");
}

#[test]
fn a_flood_of_misses_costs_bounded_memory_for_a_while() {
    const KEYS: usize = 2_000;
    let server = Server::start_with_stopped_clock(&["--maxmemory", "1gb"]);
    let mut client = server.connect();
    let used_bytes = |client: &mut Client| {
        let info = client.line("INFO memory").text();
        let bytes = info
            .lines()
            .find_map(|line| line.strip_prefix("used_memory:")?.parse::<usize>().ok());
        bytes.expect("used_memory")
    };
    let before = used_bytes(&mut client);
    let key = |number: usize| format!("{number:010000}");
    let tokens: Vec<String> = (0..KEYS)
        .map(|number| take_fill_lease(&mut client, &key(number)))
        .collect();
    let added = used_bytes(&mut client) - before;
    assert!((3 << 20..6 << 20).contains(&added), "{added} bytes");
    client.check(&format!("UNLEASE {} {}", key(0), tokens[0]), "0");
    client.check(
        &format!("UNLEASE {} {}", key(KEYS - 1), tokens[KEYS - 1]),
        "1",
    );
    client.advance_clock(5_000);
    wait_until("the fill leases are forgotten", || {
        used_bytes(&mut client) < before + (1 << 20)
    });
}

#[test]
fn a_flood_ends_no_fill_lease_of_another_user_or_connection() {
    let server = Server::start_with_stopped_clock(&["--maxmemory", "64mb", "--guard", "yes"]);
    let mut client = server.connect();
    client.check("ACL SETUSER guest on nopass +@all ~public:*", "OK");
    for (user, read) in [
        ("guest", "GET"),
        ("guest", "GETLEASE"),
        ("default", "GET"),
        ("default", "GETLEASE"),
    ] {
        client.check("FLUSHALL", "OK");
        let mut tokens: Vec<String> = (0..20)
            .map(|number| take_fill_lease(&mut client, &format!("price:{number}")))
            .collect();
        client.check("GET page", "nil");
        let mut flooder = server.connect();
        flooder.check(&format!("AUTH {user} any"), "OK");
        for number in 0..400 {
            assert!(
                !flooder
                    .line(&format!("{read} public:{number:016000}"))
                    .is_error()
            );
        }
        let mut readers = waiting(&server, &mut client, &["GET page"]);
        client.check("SET page v", "OK");
        readers[0].expect(r#""v""#);
        if user == "guest" {
            tokens.extend(
                (20..40).map(|number| take_fill_lease(&mut client, &format!("price:{number}"))),
            );
        }
        for (number, token) in tokens.iter().enumerate() {
            client.check(&format!("SET price:{number} v LEASE {token}"), "OK");
        }
    }
}

#[test]
fn a_flood_of_misses_in_many_databases_leaves_room_for_keys() {
    let server = Server::start_with_stopped_clock(&["--maxmemory", "16mb"]);
    let mut client = server.connect();
    client.check("SET page v", "OK");
    for db in 1..=4 {
        client.check(&format!("SELECT {db}"), "OK");
        for number in 0..500 {
            take_fill_lease(&mut client, &format!("{number:010000}"));
        }
    }
    client.check_all("SELECT 0 => OK\nSET other v => OK\nEXISTS page => 1");
}
