//! A Redis that replicates a server gets the edits of a large collection, and not all of it.

use larder::base::rng::Rng;
use support::client::Client;
use support::data::{assert_equal, contents, info, pipeline, rounds};
use support::server::Server;
use support::transfer::{follow, peers};

const ELEMENTS: u64 = 8_000;
/// An expiration in the far future.
const LATER_MS: u64 = 9_000_000_000_000;

fn element(number: u64) -> String {
    format!("{number:x>60}")
}

fn fill(client: &mut Client) {
    for number in 0..ELEMENTS / 1_000 {
        let elements = || (number * 1_000..(number + 1) * 1_000).map(element);
        let pairs = |first: &str| Vec::from_iter(elements().map(|it| format!("{first} {it}")));
        let singles = Vec::from_iter(elements()).join(" ");
        let fields = Vec::from_iter(elements().map(|it| format!("{it} value"))).join(" ");
        let commands = [
            format!("RPUSH list {singles}"),
            format!("SADD set {singles}"),
            format!("HSET hash {fields}"),
            format!("ZADD sorted {}", pairs("1").join(" ")),
        ];
        pipeline(client, commands);
    }
}

/// Commands that keep all four collections large.
fn random_edit(rng: &mut Rng) -> Vec<String> {
    let [one, other] = [(); 2].map(|()| element(rng.below(2 * ELEMENTS)));
    let key = ["list", "set", "hash", "sorted"][rng.below(4) as usize];
    let index = rng.below(ELEMENTS / 2);
    let burst = || Vec::from_iter((index..index + 2_500).map(element)).join(" ");

    let lines = match rng.below(200) {
        0 => format!("LPUSH list {}\nRPOP list 2500", burst()),
        1 => format!("RPUSH list {}\nLTRIM list 2500 -1", burst()),
        2 => format!("SADD set {}", burst()),
        3 => format!("RENAME {key} other\nRENAME other {key}"),
        4 => format!("COPY {key} copy REPLACE"),
        choice => match choice % 15 {
            0 => format!("LPUSH list {one}"),
            1 => format!("RPUSH list {one}"),
            2 => "LPOP list\nLMOVE list list RIGHT LEFT".to_owned(),
            3 => format!("LSET list {index} {one}"),
            4 => format!("LINSERT list BEFORE {one} {other}"),
            5 => format!("LREM list 0 {one}"),
            6 => format!("SADD set {one}\nSREM set {other}"),
            7 => "SPOP set".to_owned(),
            8 => format!("HSET hash {one} {index}\nHDEL hash {other}"),
            9 => format!("HINCRBY hash counter {index}"),
            10 => format!("ZADD sorted {index}.1 {one}\nZREM sorted {other}"),
            11 => format!("ZADD sorted -inf {one}\nZPOPMAX sorted"),
            12 => format!("PEXPIREAT {key} {LATER_MS}"),
            _ => format!("PERSIST {key}"),
        },
    };
    lines.lines().map(String::from).collect()
}

#[track_caller]
fn assert_follows(server: &Server, client: &mut Client, replica: &mut Client) {
    client.check("WAIT 1 0", "1");
    assert_equal(&contents(replica, 1), &contents(client, 1));
    assert_eq!(info(replica, "unexpected_error_replies"), "0");
    assert_eq!(server.output().matches("sending a snapshot").count(), 1);
}

#[test]
fn random_edits_leave_the_replica_equal() {
    for peer in peers() {
        let server = Server::start(&["--compression", "yes"]);
        let mut client = server.connect();
        let mut rng = Rng::seeded(1);
        fill(&mut client);

        // The first edits meet the snapshot.
        let mut replica = peer.connect();
        replica.check(&format!("REPLICAOF 127.0.0.1 {}", server.port()), "OK");
        while info(&mut replica, "master_link_status") != "up" {
            pipeline(&mut client, ["LMOVE list list RIGHT LEFT".to_owned()]);
            client.line("HINCRBY hash counter 1");
        }

        for _ in 0..rounds(10) {
            for _ in 0..20 {
                let count = 1 + rng.below(10);
                pipeline(&mut client, (0..count).flat_map(|_| random_edit(&mut rng)));
                client.check("WAIT 1 0", "1");
            }
            assert_follows(&server, &mut client, &mut replica);
        }
    }
}

#[test]
fn an_edit_does_not_send_the_whole_collection() {
    for peer in peers() {
        let server = Server::start(&[]);
        let mut client = server.connect();
        fill(&mut client);
        let field = element(1);
        let expiry = |at_ms| format!("HPEXPIREAT hash {at_ms} FIELDS 1 {field}");
        client.check(&expiry(LATER_MS + 1), "[1]");
        let mut replica = follow(&peer, server.address());

        let edits = [
            "PEXPIRE list 9000000",
            "LPUSH list new",
            "RPOP list",
            "LSET list 4000 new",
            "SADD set new",
            "ZADD sorted 2 new",
            "HSET hash new value",
            &expiry(LATER_MS),
        ];
        let offset = || -> u64 {
            let text = info(&mut peer.connect(), "slave_repl_offset");
            text.parse().expect("a number")
        };
        for edit in edits {
            let before = offset();
            assert!(!client.line(edit).is_error());
            client.check("WAIT 1 0", "1");
            let sent_bytes = offset() - before;
            assert!(sent_bytes < 20_000, "{edit}: {sent_bytes} bytes");
        }

        assert_follows(&server, &mut client, &mut replica);
        let question = format!("HPEXPIRETIME hash FIELDS 1 {field}");
        replica.check(&question, &format!("[{LATER_MS}]"));
    }
}
