//! Deleted values leave the dictionary, in memory and on disk.

use std::fs;

use support::client::{Client, encode};
use support::documents::{count, info, session, token};
use support::files::directory;
use support::server::{Server, wait_until};

const USERS: usize = 200;
const HOUR_MS: u64 = 3_600_000;

fn start(dir: &str) -> Server {
    Server::start(&[
        "--maxmemory",
        "8mb",
        "--threads",
        "1",
        "--compression",
        "auto",
        "--dir",
        dir,
    ])
}

/// Caches responses that each have the token of one of the users from `first_user` on.
fn cache(client: &mut Client, prefix: &str, first_user: usize, keys: usize) {
    for first in (0..keys).step_by(100) {
        let request = |number: usize| {
            let value = session(number, &token(first_user + number % USERS));
            encode(&["SET", &format!("{prefix}{number}"), &value])
        };
        client.send_raw(&Vec::from_iter((first..first + 100).flat_map(request)));
        for _ in 0..100 {
            client.expect("OK");
        }
    }
}

fn wait_for_sweep(client: &mut Client) {
    wait_until("one dictionary is in use", || {
        info(client, "compression_state") == "on" && count(client, "compression_dictionaries") == 1
    });
}

/// A server that has compressed the responses of the first users, and then purged them.
fn fill_and_purge(dir: &str) -> (Server, Client) {
    let server = start(dir);
    let mut client = server.connect();
    cache(&mut client, "old:", 0, 25_000);
    wait_for_sweep(&mut client);

    client.line("PURGE PREFIX old:");
    (server, client)
}

/// Stops a server, and counts the tokens of the first users in its files.
fn tokens_after_stop(mut server: Server, dir: &str) -> usize {
    assert!(server.terminate().success(), "{}", server.output());
    let files = fs::read_dir(dir).expect("a directory").flatten();
    let bytes = Vec::from_iter(files.flat_map(|file| fs::read(file.path()).expect("a file")));
    let text = String::from_utf8_lossy(&bytes);
    (0..USERS)
        .filter(|user| text.contains(&token(*user)[32..64]))
        .count()
}

#[test]
fn a_dictionary_without_its_values_is_not_saved() {
    let (_dir, dir) = directory();
    let (server, mut client) = fill_and_purge(&dir);
    wait_until("the keys are gone", || client.line("DBSIZE").integer() == 0);
    cache(&mut client, "new:", USERS, 100);

    assert_eq!(tokens_after_stop(server, &dir), 0);
    let restarted = start(&dir);
    wait_until("the other keys are back", || {
        restarted.connect().line("DBSIZE").to_string() == "100"
    });
}

#[test]
fn a_dictionary_without_its_values_is_dropped() {
    let (_dir, dir) = directory();
    let (_server, mut client) = fill_and_purge(&dir);

    client.advance_clock(60_000);

    wait_until("the dictionary is gone", || {
        count(&mut client, "compression_dictionaries") == 0
    });
}

#[test]
fn a_dictionary_in_use_is_renewed_within_a_day_despite_a_restart() {
    for policy in ["volatile-or-string-lru", "noeviction"] {
        let (_dir, dir) = directory();
        let mut server = start(&dir);
        let mut client = server.connect();
        client.check(&format!("CONFIG SET maxmemory-policy {policy}"), "OK");
        cache(&mut client, "old:", 0, 12_000);
        cache(&mut client, "kept:", USERS, 12_000);
        wait_for_sweep(&mut client);
        client.line("PURGE PREFIX old:");
        wait_until("the keys are gone", || {
            client.line("DBSIZE").integer() == 12_000
        });
        assert!(server.terminate().success());

        let server = start(&dir);
        let mut client = server.connect();
        wait_until("the keys are back", || info(&mut client, "loading") == "0");
        // The server is now as full as its keys allow.
        let limit = count(&mut client, "used_memory") * 103 / 100;
        client.check(
            &format!("CONFIG SET maxmemory-policy {policy} maxmemory {limit}"),
            "OK",
        );
        let old = info(&mut client, "compression_dictionary");
        client.advance_clock(12 * HOUR_MS);
        wait_until("there is another dictionary", || {
            info(&mut client, "compression_dictionary") != old
        });
        wait_for_sweep(&mut client);

        client.check("DBSIZE", "12000");
        assert_eq!(tokens_after_stop(server, &dir), 0, "{policy}");
    }
}
