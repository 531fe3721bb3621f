//! The default policy evicts a cache, and keeps jobs.

use support::data::larder;
use support::documents::count;
use support::kept_keys::{VALUE_BYTES, add_jobs, assert_jobs, fill_backlog, run_each, write_each};
use support::server::{Server, wait_until};

const LIMIT: [&str; 2] = ["--maxmemory", "8mb"];
/// As many values as the limit has room for.
const VALUES: usize = (8 << 20) / VALUE_BYTES;

#[test]
fn jobs_outlast_a_cache_that_is_written_five_times_over() {
    for cache_db in ["0", "1"] {
        let server = Server::start(&LIMIT);
        let mut jobs = server.connect();
        add_jobs(&mut jobs, 500);

        let mut cache = server.connect();
        cache.check(&format!("SELECT {cache_db}"), "OK");
        write_each(&mut cache, "SET page:# VALUE", 0..5 * VALUES);

        assert!(count(&mut cache, "evicted_keys") > 4 * VALUES);
        assert_jobs(&mut jobs, 500);
    }
}

#[test]
fn the_present_value_and_ttl_decide_whether_a_key_is_kept() {
    let cases = [
        ("SET # text", false),
        ("SET # 1234", true),
        ("SET # 1234 EX 9000", false),
        ("SET # text; SET # 1234", true),
        ("SET # 1234; SET # text", false),
        ("SET # 1234; SETRANGE # 0 x", false),
        ("SET # x234; SETRANGE # 0 1", true),
        ("SET # 1234; APPEND # x", false),
        ("SET # 1.5; INCRBYFLOAT # 100.5", true),
        ("HSET # a b; EXPIRE # 9000", false),
        ("HSET # a b; EXPIRE # 9000; PERSIST #", true),
        ("SADD # a; SET # letters", false),
        (
            "SADD {#}source a; SET # letters; SUNIONSTORE # {#}source",
            true,
        ),
        ("RPUSH {#}source a; SET # text; RENAME {#}source #", true),
    ];
    let server = Server::start(&LIMIT);
    let mut client = server.connect();
    for (number, (lines, _)) in cases.iter().enumerate() {
        for line in lines.split("; ") {
            write_each(&mut client, line, number..number + 1);
        }
    }

    write_each(&mut client, "SET page:# VALUE", 0..2 * VALUES);

    let replies = run_each(&mut client, "EXISTS #", 0..cases.len());
    for ((lines, is_kept), reply) in cases.iter().zip(replies) {
        assert_eq!(reply.integer() == 1, *is_kept, "{lines}");
    }
}

#[test]
fn a_backlog_is_announced_and_refused_and_can_be_drained() {
    let server = Server::start(&LIMIT);
    let mut client = server.connect();
    let status = || larder(server.address(), &["status"]).stdout;
    write_each(&mut client, "SET page:# VALUE", 0..VALUES);
    assert!(!status().contains("never evicted"), "{}", status());

    let early = VALUES * 3 / 4;
    write_each(&mut client, "RPUSH backlog VALUE", 0..early);
    wait_until("the status warns", || status().contains("never evicted"));
    let warning = status();
    for part in ["backlog (", "maxmemory-policy", "ok"] {
        assert!(warning.contains(part), "{warning}");
    }

    let jobs = early + fill_backlog(&mut client);
    wait_until("the status is degraded", || {
        status().contains("rejects writes")
    });
    client.check_all(&format!("DBSIZE => 1\nLLEN backlog => {jobs}"));

    write_each(&mut client, "LPOP backlog", 0..jobs);
    client.check_all("DBSIZE => 0\nSET page 1 => OK");
    wait_until("the warning ends", || !status().contains("never evicted"));
}

#[test]
fn a_named_policy_evicts_collections_that_were_kept() {
    let server = Server::start(&LIMIT);
    let mut client = server.connect();
    fill_backlog(&mut client);

    client.check("CONFIG SET maxmemory-policy allkeys-lru", "OK");
    write_each(&mut client, "HSET page:# body VALUE", 0..2 * VALUES);

    client.check("EXISTS backlog", "0");
}
