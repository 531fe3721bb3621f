//! PREFIX SET, DEL and LIST, and the effects of rules on a single server.

use larder::cache_policy::prefix_rules::definition::RULES_MAX;

use support::client::Client;
use support::documents::noise;
use support::frame::Frame;
use support::program::larder_path;
use support::server::{Server, both_protocols, wait_until};

#[test]
fn rules_are_set_replaced_listed_and_removed() {
    let server = Server::start(&[]);
    server.connect().check_all(
        r#"
        PREFIX LIST                                  => []
        PREFIX SET a: GUARD yes JITTER 10            => OK
        PREFIX SET a: db 3 evict NO ttl 5 maxttl 9 compress no => OK
        PREFIX SET a: JITTER 50                      => OK
        PREFIX DEL a: DB 2                           => 0
        PREFIX DEL a:                                => 1
        PREFIX DEL a:                                => 0
        PREFIX LIST => [["prefix", "a:", "db", 3, "guard", "no", "refresh", "no", "jitter", 0, "ttl", 5, "maxttl", 9, "evict", "no", "compress", "no", "source", "command"]]
        PREFIX DEL a: DB 3                           => 1
        PREFIX LIST                                  => []
        "#,
    );
    assert!(
        server
            .connect()
            .line("PREFIX HELP")
            .to_string()
            .contains("[JITTER percent]")
    );
}

#[test]
fn an_invalid_rule_is_refused() {
    both_protocols(&["--databases", "4"], |_, client| {
        client.check_all(
            r#"
            PREFIX SET a JITTER 51         => -ERR JITTER must be an integer between 0 and 50
            PREFIX SET a TTL -1            => -ERR TTL must be an integer between 0 and 4294967295
            PREFIX SET a MAXTTL 4294967296 => -ERR MAXTTL must be an integer between 0 and 4294967295
            PREFIX SET a TTL 2 MAXTTL 1    => -ERR TTL must not exceed MAXTTL
            PREFIX SET a GUARD             => -ERR GUARD must be 'yes' or 'no'
            PREFIX SET a DB 4              => -ERR DB index is out of range
            PREFIX SET a TTL 1 TTL 1       => -ERR syntax error: unknown or repeated option 'TTL'; use DB, GUARD, REFRESH, JITTER, TTL, MAXTTL, EVICT or COMPRESS
            PREFIX DEL a TTL 1             => -ERR syntax error
            PREFIX LIST                    => []
            "#,
        );
        let long = format!("PREFIX SET {}", "p".repeat(129));
        client.check(&long, "-ERR a prefix must not exceed 128 bytes");
    });
}

#[test]
fn only_named_keys_may_end_early() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for option in ["JITTER 10", "REFRESH yes"] {
        let error = client
            .line(&format!(r#"PREFIX SET "" GUARD yes {option}"#))
            .to_string();
        assert!(
            error.starts_with(&format!("-ERR {option} ends keys early")),
            "{error}"
        );
        assert!(
            error.ends_with(&format!(r#"as in `page: {option}` or `"" DB 1 {option}`"#)),
            "{error}"
        );
    }
    client.check_all(
        r#"
        PREFIX SET a: REFRESH yes GUARD no          => -ERR REFRESH yes includes GUARD yes; remove GUARD no
        PREFIX LIST                                 => []
        PREFIX SET "" DB 1 JITTER 10 REFRESH yes    => OK
        PREFIX LIST => [["prefix", "", "db", 1, "guard", "yes", "refresh", "yes", "jitter", 10, "ttl", 0, "maxttl", 0, "evict", "yes", "compress", "yes", "source", "command"]]
        PREFIX SET "" JITTER 0 REFRESH no           => OK
        "#,
    );
}

#[test]
fn a_configuration_that_would_end_all_keys_early_names_the_rule_to_write() {
    let flags = [
        "--print-config",
        "--prefix-rule",
        r#""" GUARD yes JITTER 10"#,
    ];
    let output = std::process::Command::new(larder_path())
        .args(flags)
        .output()
        .expect("larder runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && error.contains("page: JITTER 10"),
        "{error}"
    );
}

#[test]
fn the_number_of_rules_is_bounded() {
    let dir = tempfile::tempdir().expect("a directory");
    let rules: String = (0..RULES_MAX)
        .map(|number| format!("{number}:\n"))
        .collect();
    std::fs::write(dir.path().join("prefix.rules"), rules).expect("a file");
    let server = Server::start(&["--dir", &dir.path().to_string_lossy()]);
    server.connect().check_all(
        "
        PREFIX SET new:      => -ERR there must not be more than 1000 rules; use shorter prefixes that cover more keys
        PREFIX SET 7: TTL 10 => OK
        PREFIX DEL 8:        => 1
        PREFIX SET new:      => OK
        ",
    );
}

/// The prefix and the source of each rule.
fn sources(client: &mut Client) -> Vec<String> {
    let describe = |rule: &Frame| {
        let pairs = rule.pairs();
        format!("{} {}", pairs[0].1, pairs[9].1.text())
    };
    client
        .line("PREFIX LIST")
        .items()
        .iter()
        .map(describe)
        .collect()
}

#[test]
fn a_command_overrides_the_configuration_until_it_is_undone() {
    let flags = [
        "--guard",
        "yes",
        "--prefix-rule",
        "a:",
        "TTL",
        "100",
        "--prefix-rule",
        "b: DB 1 TTL 7",
    ];
    let server = Server::start_with_stopped_clock(&flags);
    let mut client = server.connect();
    assert_eq!(
        sources(&mut client),
        [r#""" config"#, r#""a:" config"#, r#""b:" config"#]
    );
    client.check_all(
        "
        PREFIX DEL a:       => -ERR the rule for a: comes from the configuration; remove it there, or override it with PREFIX SET
        PREFIX SET a: TTL 5 => OK
        SET a:1 v           => OK
        TTL a:1             => 5
        ",
    );
    assert_eq!(sources(&mut client)[1], r#""a:" command"#);
    let warning = "PREFIX SET a: TTL 5 overrides the configured rule a: TTL 100";
    wait_until("the override is logged", || {
        server.output().contains(warning)
    });
    client.check_all("PREFIX DEL a: => 1\nSET a:1 v => OK\nTTL a:1 => 100");
}

#[test]
fn every_way_to_write_a_string_gets_the_ttl_and_its_limit() {
    let server = Server::start_with_stopped_clock(&["--prefix-rule", "r: TTL 100 MAXTTL 200"]);
    let mut client = server.connect();
    client.check("SET source v", "OK");
    let Frame::Bulk(payload) = client.line("DUMP source") else {
        panic!("no payload")
    };
    assert_eq!(
        client
            .cmd(&[&b"RESTORE"[..], b"r:restored", b"0", &payload])
            .to_string(),
        "OK"
    );
    client.check("TTL r:restored", "100");
    for (requests, ttl) in [
        ("SET r:k v", 100),
        ("SET r:k v NX", 100),
        ("SET r:k v KEEPTTL", 100),
        ("SET r:k v EX 150", 150),
        ("SET r:k v EX 999", 200),
        ("SET r:k v EXAT 9000000000", 200),
        ("SETEX r:k 999 v", 200),
        ("SETNX r:k v", 100),
        ("GETSET r:k v", 100),
        ("MSET other v r:k v", 100),
        ("MSETNX r:k v", 100),
        ("INCR r:k", 100),
        ("SET r:k 1 EX 5; INCR r:k", 5),
        ("INCRBYFLOAT r:k 1.5", 100),
        ("APPEND r:k v", 100),
        ("SETRANGE r:k 9 v", 100),
        ("SETBIT r:k 9 1", 100),
        ("BITFIELD r:k SET u8 0 1", 100),
        ("BITOP NOT r:k source", 100),
        ("PFADD r:k a", 100),
        ("PFMERGE r:k", 100),
        ("COPY source r:k", 100),
        ("SET other v; RENAME other r:k", 100),
        ("SET r:k v; EXPIRE r:k 999", 200),
        ("SET r:k v; PEXPIREAT r:k 9000000000000", 200),
        ("SET r:k v; PERSIST r:k", 200),
        ("SET r:k v; GETEX r:k PERSIST", 200),
        ("SET r:k v; GETEX r:k EX 999", 200),
        ("MULTI; SET r:k v; EXEC", 100),
        ("EVAL \"return redis.call('set', 'r:k', 'v')\" 0", 100),
        // A rate limiter starts its window with the first request, and does not move it.
        ("INCR r:k; EXPIRE r:k 60 NX; INCR r:k; EXPIRE r:k 70 NX", 60),
        ("INCR r:k; INCREX r:k EX 60 ENX; INCREX r:k EX 70 ENX", 60),
        ("SADD r:k tagged", -1),
        ("SADD r:k tagged; EXPIRE r:k 999; EXPIRE r:k 5 NX", 999),
    ] {
        client.line("DEL r:k");
        for request in requests.split("; ") {
            assert!(!client.line(request).is_error(), "{request}");
        }
        assert_eq!(client.line("TTL r:k").integer(), ttl, "{requests}");
    }
    client.check("TTL source", "-1");
}

#[test]
fn a_ttl_that_the_application_asks_for_is_as_without_the_rule() {
    let server = Server::start_with_stopped_clock(&["--prefix-rule", "r: TTL 1000"]);
    let mut client = server.connect();
    let long = format!("SET KEY {}", "v".repeat(100_000));
    let writes = [
        "INCR KEY",
        "SET KEY 1",
        "SET KEY 1 EX 900",
        "SET KEY 1 NX TAGS 1 t",
        "MSET KEY 1",
        &long,
    ];
    let edits = [
        "PING",
        "APPEND KEY 1",
        "SET KEY 2 KEEPTTL",
        "EXPIRE KEY 1000",
        "GETEX KEY EX 70",
        "SET KEY 3",
    ];
    let limits = ["60 NX", "5000 NX", "60 XX", "60 GT", "60 LT", "5000 LT"];
    for write in writes {
        for edit in edits {
            for limit in limits {
                let expire = format!("EXPIRE KEY {limit}");
                let [ruled, unruled] = ["r:k", "k"].map(|key| {
                    let requests = [
                        "DEL KEY",
                        write,
                        edit,
                        &expire,
                        "EXPIRE KEY 30 NX",
                        "TTL KEY",
                    ];
                    requests.map(|request| client.line(&request.replace("KEY", key)).to_string())
                });
                assert_eq!(ruled[3..], unruled[3..], "{write:.30}; {edit}; {expire}");
            }
        }
    }
    for condition in ["XX", "GT"] {
        client.check_all(&format!(
            "SET r:k v => OK\nEXPIRE r:k 5000 {condition} => 1\nTTL r:k => 5000"
        ));
    }
}

#[test]
fn a_rule_holds_for_its_database_and_changes_no_other_key() {
    let server = Server::start_with_stopped_clock(&[]);
    server.connect().check_all(
        r#"
        MSET old v copied v moved v         => OK
        PREFIX SET "" TTL 100               => OK
        PREFIX SET "" DB 1 MAXTTL 50        => OK
        PREFIX SET lasting:                 => OK
        SET old w NX                        => nil
        BITOP NOT new old                   => 1
        COPY old copied DB 1                => 1
        MOVE moved 1                        => 1
        SET lasting:1 v                     => OK
        TTL old                             => -1
        TTL copied                          => -1
        TTL lasting:1                       => -1
        PERSIST new                         => 1
        TTL new                             => -1
        SELECT 1                            => OK
        TTL copied                          => 50
        TTL moved                           => 50
        "#,
    );
}

/// The shortest and the longest of the TTLs in ms that many repetitions of a write give to the key
/// `k`.
fn ttl_range(client: &mut Client, request: &str) -> (i64, i64) {
    let mut ttls = Vec::new();
    for _ in 0..30 {
        client.line("DEL k");
        for part in request.split("; ") {
            assert!(!client.line(part).is_error(), "{part}");
        }
        ttls.push(client.line("PTTL k").integer());
    }
    ttls.sort_unstable();
    (ttls[0], ttls[ttls.len() - 1])
}

#[test]
fn jitter_shortens_only_the_ttl_of_unconditional_sets() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    client.check("PREFIX SET k JITTER 10 TTL 100 MAXTTL 200", "OK");
    for (request, ttl_ms) in [
        ("SET k v", 100_000),
        ("SET k v EX 10", 10_000),
        ("SET k v EX 999", 200_000),
        ("SETEX k 10 v", 10_000),
        ("PSETEX k 10000 v", 10_000),
        ("MSET k v", 100_000),
        ("MSETEX 2 other v k v EX 10", 10_000),
        ("MULTI; SET k v EX 10; EXEC", 10_000),
    ] {
        let (shortest, longest) = ttl_range(&mut client, request);
        assert!(
            ttl_ms * 9 / 10 <= shortest && longest <= ttl_ms,
            "{request}: {shortest} to {longest}"
        );
        assert!(
            longest - shortest > ttl_ms / 30,
            "{request}: {shortest} to {longest}"
        );
    }
    for request in [
        "SET k v NX EX 100",
        "SET k v; SET k v XX EX 100",
        "SET k v; SET k v IFEQ v EX 100",
        "SETNX k v",
        "MSETEX 1 k v NX EX 100",
        "SET k v EXAT 9000000000; EXPIRE k 100",
        "SET k v; GETEX k EX 100",
        "EVAL \"return redis.call('set', 'k', 'v', 'ex', 100)\" 0",
    ] {
        assert_eq!(
            ttl_range(&mut client, request),
            (100_000, 100_000),
            "{request}"
        );
    }
    assert_eq!(
        ttl_range(&mut client, "SET k v EXAT 9000000000"),
        (200_000, 200_000)
    );
}

const NO_ROOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

#[test]
fn pinned_keys_survive_a_full_cache_and_may_fill_the_memory() {
    let server = Server::start(&["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.connect();
    let value = "v".repeat(20_000);
    client.check_all("SET queue:old v => OK\nPREFIX SET queue: EVICT no COMPRESS no => OK");
    let jobs = (0..1000).position(|_| client.cmd(&["RPUSH", "queue:jobs", &value]).is_error());
    let jobs = jobs.expect("the memory is used up");
    assert!((300..=420).contains(&jobs), "{jobs} jobs");
    let push = format!("RPUSH queue:jobs {value}");
    client.check(&push, NO_ROOM);
    client.check(&format!("MSET page:0 v queue:new {value}"), NO_ROOM);
    client.check_all(&format!("MULTI => OK\n{push} => {NO_ROOM}"));
    assert!(client.line("EXEC").to_string().starts_with("-EXECABORT"));

    client.check("LTRIM queue:jobs 0 199", "OK");
    let fill_cache = |client: &mut Client| {
        for number in 0..1000 {
            assert_eq!(
                client
                    .cmd(&[
                        "SET",
                        &format!("page:{number}"),
                        &noise(number, value.len())
                    ])
                    .to_string(),
                "OK"
            );
        }
    };
    fill_cache(&mut client);
    client.check_all("GET queue:old => \"v\"\nLLEN queue:jobs => 200\nLTRIM queue:jobs 0 9 => OK");
    client.check(&push, "11");

    client.check_all("PREFIX DEL queue: => 1\nCONFIG SET maxmemory 1 => OK");
    wait_until("the keys are evicted", || {
        client.line("EXISTS queue:old queue:jobs").integer() == 0
    });
}

#[test]
fn a_database_without_eviction_shows_noeviction() {
    let server = Server::start(&[
        "--prefix-rule",
        "\"\" DB 1 EVICT no",
        "--prefix-rule",
        "queue: EVICT no",
    ]);
    let mut client = server.connect();
    for (db, policy) in [(0, "volatile-or-string-lru"), (1, "noeviction")] {
        client.check(&format!("SELECT {db}"), "OK");
        client.check(
            "CONFIG GET maxmemory-policy",
            &format!(r#"["maxmemory-policy", "{policy}"]"#),
        );
        assert!(
            client
                .line("INFO memory")
                .text()
                .contains(&format!("maxmemory_policy:{policy}\r\n"))
        );
    }
}
