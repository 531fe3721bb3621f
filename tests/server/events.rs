//! The events of one server, in its log and in `larder events`.

use std::process::Command;

use larder::hub::events::{Event, EventKind};
use support::documents::noise;
use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool;

/// Waits until `larder events --json` has an event of this kind, and returns all.
fn events_with(server: &Server, kind: EventKind) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    wait_until("the event is listed", || {
        let mut command = Command::new(larder_path());
        let finished = tool::run(
            command.args(["events", "--json", "--port", &server.port()]),
            b"",
        );
        assert!(finished.status.success(), "{}", finished.all());
        events = finished
            .stdout
            .lines()
            .map(|line| serde_json::from_str(line).expect("an event"))
            .collect();
        events.iter().any(|event| event.kind == kind)
    });
    events
}

#[test]
fn commands_are_events_without_secrets_and_with_names_only_in_the_details() {
    let server = Server::start(&["--node-name", "cache-1"]);
    let mut client = server.connect();
    client.check_all(
        "
        CLIENT SETNAME deploy                      => OK
        MSET page:1 v page:2 v other v             => OK
        PURGE PREFIX page:                         => 2
        CONFIG SET masterauth hunter2 timeout 300  => OK
        PREFIX SET page: TTL 5                     => OK
        PREFIX DEL page:                           => 1
        PREFIX DEL page:                           => 0
        ACL SETUSER ann on >hunter2                => OK
        ACL DELUSER ann                            => 1
        ",
    );
    assert!(client.line("CONFIG SET timeout never").is_error());
    client.check("FLUSHALL", "OK");
    let expected = [
        ("cache-1 started with version ", ""),
        (
            "PURGE at cache-1 removed 2 keys in ",
            "PREFIX page:, by the user default from 127.0.0.1:",
        ),
        (
            "CONFIG SET at cache-1 changed 2 parameters",
            "masterauth, timeout 300, by the user default",
        ),
        ("PREFIX SET at cache-1 set 1 rule", "page: TTL 5, by"),
        ("PREFIX DEL at cache-1 removed 1 rule", "page:, by"),
        ("ACL SETUSER at cache-1 set 1 user", "ann, by"),
        ("ACL DELUSER at cache-1 removed 1 user", "ann, by"),
        (
            "FLUSHALL at cache-1 removed 1 key in ",
            "by the user default",
        ),
    ];
    let events = events_with(&server, EventKind::Flushed);
    assert_eq!(events.len(), expected.len(), "{events:#?}");
    for (event, (text, details)) in events.iter().zip(expected) {
        assert!(
            event.text.starts_with(text) && event.details.starts_with(details),
            "{event}"
        );
        assert!(event.node == "cache-1" && !event.is_warning, "{event:?}");
    }
    let log = server.output();
    assert!(
        events[1..]
            .iter()
            .all(|event| log.contains(&event.to_string())),
        "{log}"
    );
    assert!(
        log.contains(", named deploy)") && !log.contains("hunter2"),
        "{log}"
    );
}

#[test]
fn a_flood_of_purges_is_summed() {
    let mut server = Server::start(&[]);
    let mut client = server.connect();
    for _ in 0..200 {
        client.check_all("SET k v => OK\nPURGE PREFIX k => 1");
    }
    assert!(server.terminate().success());
    let log = server.output();
    assert_eq!(log.matches("removed 1 key in ").count(), 10, "{log}");
    assert!(
        log.contains("removed 190 keys in the last ") && log.contains("in 190 more calls"),
        "{log}"
    );
}

#[test]
fn clients_that_are_cut_off_are_named() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 1mb 0 0"]);
    let mut client = server.connect();
    let mut idle = server.connect();
    let id = idle.line("CLIENT ID").integer();
    client.check(&format!("CLIENT KILL ID {id}"), "1");
    client.check_all("CLIENT SETNAME greedy => OK\nSETRANGE large 30000000 x => 30000001");
    client.send(&["GET", "large"]);
    let has_line = |parts: &[&str]| {
        server
            .output()
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    };
    wait_until("the limit warns", || {
        has_line(&[
            "WARN",
            "client-output-buffer-limit at",
            "cut off 1 client",
            "greedy",
        ])
    });
    assert!(
        has_line(&["INFO", "CLIENT KILL at", "cut off 1 client"]),
        "{}",
        server.output()
    );
}

#[test]
fn the_eviction_of_young_keys_warns() {
    let server = Server::start(&["--maxmemory", "8mb"]);
    let mut client = server.connect();
    let mut numbers = 0_usize..;
    wait_until("the log warns", || {
        for number in numbers.by_ref().take(50) {
            client.cmd(&["SET", &number.to_string(), &noise(number, 10_000)]);
        }
        server.output().contains("evicts young keys")
    });
    let events = events_with(&server, EventKind::EvictingYoungKeys);
    assert!(events.len() == 2 && events[1].is_warning, "{events:#?}");
}
