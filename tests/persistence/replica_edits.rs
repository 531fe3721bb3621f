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

    let entries =
        (1..=ELEMENTS).map(|number| format!("XADD stream {number} job {}", element(number)));
    pipeline(client, entries);
    let groups = [
        &format!("XGROUP CREATE stream group {}", ELEMENTS / 2),
        "XREADGROUP GROUP group first COUNT 2000 STREAMS stream >",
    ];
    pipeline(client, groups.map(String::from));
}

/// Commands on the stream. They remove no entry that is pending.
fn random_stream_edit(rng: &mut Rng) -> String {
    let id = 1 + rng.below(ELEMENTS);
    let ids = Vec::from_iter((id..id + 150).map(|id| id.to_string())).join(" ");
    let consumer = rng.below(3);

    match rng.below(12) {
        0 => format!("XTRIM stream MINID {}", id / 4),
        1 => format!("XACK stream group {ids}\nXDEL stream {ids}"),
        2 => format!("XACK stream group {id}"),
        3 => format!("XREADGROUP GROUP group c{consumer} COUNT 20 STREAMS stream >"),
        4 => format!("XCLAIM stream group c{consumer} 0 {ids}"),
        5 => format!("XGROUP DELCONSUMER stream group c{consumer}"),
        6 => format!("XGROUP DESTROY stream g{consumer}"),
        7 => format!(
            "XGROUP DESTROY stream g{consumer}\nXGROUP CREATE stream g{consumer} {}\n\
             XREADGROUP GROUP g{consumer} c COUNT 5 STREAMS stream >",
            2 * ELEMENTS
        ),
        8 => vec![format!("XADD stream * job {id}"); 600].join("\n"),
        _ => format!("XADD stream * job {id} kind {consumer}"),
    }
}

/// The entries, counters, groups and pending entries of the stream, without its nodes and times.
fn stream_state(client: &mut Client) -> Vec<String> {
    const FIELDS: [&str; 7] = [
        "last-generated-id",
        "max-deleted-entry-id",
        "entries-added",
        "name",
        "consumers",
        "last-delivered-id",
        "entries-read",
    ];
    let stream = client.line("XINFO STREAM stream");
    let groups = client.line("XINFO GROUPS stream");
    let mut state = vec![client.line("XRANGE stream - +").to_string()];

    for fields in groups.items().iter().chain([&stream]) {
        let pairs = fields.items().chunks(2);
        let chosen = pairs.filter(|pair| FIELDS.contains(&&*pair[0].text()));
        state.extend(chosen.map(|pair| format!("{} {}", pair[0], pair[1])));
    }
    for group in groups.items() {
        let name = group.items()[1].text();
        for entry in client
            .line(&format!("XPENDING stream {name} - + 1000000"))
            .items()
        {
            state.push([0, 1, 3].map(|at| entry.items()[at].to_string()).join(" "));
        }
    }
    state
}

/// Commands that keep all collections large.
fn random_edit(rng: &mut Rng) -> Vec<String> {
    let [one, other] = [(); 2].map(|()| element(rng.below(2 * ELEMENTS)));
    let key = ["list", "set", "hash", "sorted", "stream"][rng.below(5) as usize];
    let index = rng.below(ELEMENTS / 2);
    let burst = || Vec::from_iter((index..index + 2_500).map(element)).join(" ");

    let lines = match rng.below(200) {
        0 => format!("LPUSH list {}\nRPOP list 2500", burst()),
        1 => format!("RPUSH list {}\nLTRIM list 2500 -1", burst()),
        2 => format!("SADD set {}", burst()),
        3 => format!("RENAME {key} other\nRENAME other {key}"),
        4 if key != "stream" => format!("COPY {key} copy REPLACE"),
        4..50 => random_stream_edit(rng),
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
    let [mut copies, mut originals] = [&mut *replica, client].map(|it| contents(it, 1));
    // That digest depends on the nodes, which each server forms itself.
    for keys in [&mut copies, &mut originals] {
        keys.entry((0, b"stream".to_vec()))
            .and_modify(|stream| stream.0 = 0);
    }
    assert_equal(&copies, &originals);
    assert!(stream_state(replica) == stream_state(client));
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
            "XADD stream * job new",
            "XREADGROUP GROUP group second COUNT 1 STREAMS stream >",
            "XDEL stream 100",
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
