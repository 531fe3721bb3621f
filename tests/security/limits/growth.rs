//! Transactions and scripts fail at a hard bound through their own writes, and never because others
//! have filled the memory.

use support::client::Client;
use support::compression::NEVER;
use support::server::Server;

const FULL: &str = "-OOM command not allowed when used memory > 'maxmemory'.";
/// Begins with a write that needs no memory, and then sets as many keys of 100 KB as `ARGV[1]`
/// says.
const WRITER: &str = "redis.call('DEL', 'other') for number = 1, ARGV[1] do \
    redis.call('SET', KEYS[1] .. number, ('x'):rep(100000)) end return 'done'";

/// A server for [`WRITER`]. The bounds count its values in full, and a script can hardly make
/// values that do not shrink.
fn start_uncompressed(flags: &[&str]) -> Server {
    Server::start(&[&["--maxmemory", "32mb"], &NEVER[..], flags].concat())
}

fn info(client: &mut Client, field: &str) -> usize {
    let text = client.line("INFO memory").text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {field} in {text}"))
}

fn write(client: &mut Client, prefix: &str, keys: usize) -> String {
    client
        .cmd(&["EVAL", WRITER, "1", prefix, &keys.to_string()])
        .to_string()
}

#[test]
fn scripts_cannot_take_pinned_keys_beyond_the_ceiling() {
    let server = start_uncompressed(&["--prefix-rule", "q: EVICT no"]);
    let mut client = server.connect();
    assert!(write(&mut client, "q:", 1000).starts_with(FULL));

    // A script that has begun still adds a little, but only up to the ceiling.
    let refused =
        (0..1000).position(|run| write(&mut client, &format!("q:{run}:"), 3).starts_with(FULL));
    assert!(refused.is_some() && info(&mut client, "used_memory") < 50 << 20);
}

#[test]
fn a_script_in_a_full_cache_may_add_a_quarter() {
    let server = start_uncompressed(&[]);
    let mut client = server.connect();
    for run in 0..20 {
        assert_eq!(
            write(&mut client, &format!("{run}:"), 50),
            "\"done\"",
            "each script evicts for the next one"
        );
    }
    assert!(write(&mut client, "large:", 1000).starts_with(FULL));
    assert_eq!(write(&mut client, "next:", 50), "\"done\"");
}

#[test]
fn without_eviction_small_scripts_end_or_do_not_begin() {
    let server = start_uncompressed(&["--maxmemory-policy", "noeviction"]);
    let mut client = server.connect();
    // The ceiling is 48 MB. The string has 28 MB, and the transaction would add 15 MB beside its
    // queue.
    client.check("SETRANGE large 29360127 x", "29360128");
    client.check("MULTI", "OK");
    for number in 0..15 {
        assert_eq!(
            client
                .cmd(&["SET", &format!("queued:{number}"), &"x".repeat(1 << 20)])
                .to_string(),
            "QUEUED"
        );
    }
    client.check(
        "EXEC",
        &format!(
            "-EXECABORT Transaction discarded because of: {}",
            &FULL[1..]
        ),
    );
    let refused = (0..100).find(|run| write(&mut client, &format!("{run}:"), 5) != "\"done\"");
    let refused = refused.expect("the memory has a ceiling");
    assert!(refused > 10, "{refused}");
    client.check(&format!("EXISTS {refused}:1"), "0");
    client.check("DEL large", "1");
    assert_eq!(write(&mut client, "next:", 5), "\"done\"");
}

#[test]
fn large_transactions_do_not_take_each_others_room() {
    let server = Server::start(&[
        "--maxmemory",
        "32mb",
        "--maxmemory-policy",
        "volatile-lru",
        "--threads",
        "4",
    ]);
    server
        .connect()
        .check("SETRANGE source 4999999 x", "5000000");
    let copy = |client: usize| {
        let mut connection = server.connect();
        for round in 0..15 {
            let key = format!("copy:{client}:{round}");
            connection.check_all(&format!(
                "MULTI => OK\nCOPY source {key} => QUEUED\nEXPIRE {key} 9000 => QUEUED\nEXEC => [1, 1]"
            ));
        }
    };
    std::thread::scope(|scope| {
        for client in 0..4 {
            scope.spawn(move || copy(client));
        }
    });
    // The counts keep the locks of a gap for a while, so that the transactions overlap.
    let fill_gap = |client: usize| {
        let mut connection = server.connect();
        for round in 0..10 {
            let key = format!("gap:{client}:{round}");
            connection.check_all(&format!(
                "MULTI => OK\nSETRANGE {key} 4999999 x => QUEUED\nBITCOUNT {key} => QUEUED\nEXPIRE {key} 9000 => QUEUED
                EXEC => [5000000, 4, 1]"
            ));
        }
    };
    std::thread::scope(|scope| {
        for client in 0..4 {
            scope.spawn(move || fill_gap(client));
        }
    });
    // Alone, a command evicts for more than a quarter.
    server
        .connect()
        .check_all("SETRANGE source 9999999 x => 10000000\nCOPY source large => 1");
}

#[test]
fn reads_and_libraries_have_bounds_too() {
    let server = Server::start(&["--maxmemory", "32mb"]);
    let mut client = server.connect().hello3();
    client.check("CLIENT TRACKING ON", "OK");
    // After its write, the script stays on the worker, which then sends no invalidations.
    let reads = "redis.call('SET', 'first', 1) \
        local start = ('x'):rep(1e5) for at = 1, 1000 do redis.call('GET', start .. at) end";
    let refused = client.cmd(&["EVAL", reads, "0"]).to_string();
    assert!(refused.contains("exceed maxmemory-clients"), "{refused}");

    let mut client = server.connect();
    let fill = "for at = ARGV[1], ARGV[1] + 99999 do redis.call('SADD', 'set', at) end";
    for part in 0..4 {
        assert!(
            !client
                .cmd(&["EVAL", fill, "0", &(part * 100_000).to_string()])
                .is_error()
        );
    }
    let refused = client.line("ZUNIONSTORE union 1 set").to_string();
    assert!(
        refused.starts_with("-OOM") && refused.contains("temporary memory"),
        "{refused}"
    );

    let comment = "x".repeat(3 << 20);
    let library = |name| {
        format!("#!lua name={name}\nredis.register_function('{name}', function() end) --{comment}")
    };
    let names = ["a", "b", "c", "d", "e", "f"];
    let replies = names.map(|name| {
        client
            .cmd(&["FUNCTION", "LOAD", &library(name)])
            .to_string()
    });
    assert!(
        replies[0] == "\"a\"" && replies[5].contains("lua-memory-limit"),
        "{replies:?}"
    );
}
