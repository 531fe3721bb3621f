//! FLUSHALL, PURGE, KEYS and DBSIZE cover each slot once, also while slots move. HOTKEYS covers all
//! nodes.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{connect, list, start};
use support::client::Client;
use support::cluster::{Cluster, LINGER};
use support::server::SetOnDrop;

const KEYS: usize = 300;

fn fill(client: &mut Client) {
    let pairs = (0..KEYS).flat_map(|number| [format!("key:{number}"), "v".to_owned()]);
    let request: Vec<String> = ["MSET".to_owned()].into_iter().chain(pairs).collect();
    assert_eq!(client.cmd(&request).to_string(), "OK");
}

/// Calls `round` again and again while a node joins and another one leaves.
fn repeat_while_slots_move(mut cluster: Cluster, mut round: impl FnMut() + Send) {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        let rounds = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                round();
            }
        });
        cluster.join();
        cluster.wait_ok();
        assert_eq!(
            cluster.stop(2),
            Some(0),
            "a drained node exits with status 0"
        );
        cluster.wait_ok();
        drop(running);
        rounds
            .join()
            .unwrap_or_else(|_| panic!("a round failed\n{}", cluster.output()));
    });
}

#[test]
fn a_flush_follows_slots_that_leave_a_late_node() {
    let cluster = start(LINGER);
    let mut client = connect(&cluster, 0);
    fill(&mut client);
    let mut late = cluster.connect(2);
    late.check("CLIENT PAUSE 600000 WRITE", "OK");
    client.send_line("FLUSHALL");
    let is_empty = |node| cluster.connect(node).line("DBSIZE").integer() == 0;
    cluster.wait("the other nodes have flushed", || {
        is_empty(0) && is_empty(1)
    });
    let written = super::key_of(&cluster, 1);
    cluster
        .connect(1)
        .check(&format!("SET {{{written}}}later v"), "OK");
    late.check("CLUSTER DRAIN", "OK");
    cluster.wait("the slots have left", || is_empty(2));
    late.check("CLIENT UNPAUSE", "OK");
    client.expect("OK");
    assert_eq!(
        list(&client.line("KEYS *")),
        [format!("{{{written}}}later")],
        "no slot is flushed twice"
    );
}

#[test]
#[ignore = "nightly"]
fn no_key_survives_a_purge_at_either_port_while_slots_move() {
    let cluster = start(LINGER);
    let mut client = connect(&cluster, 0);
    let mut direct = cluster.connect(1).hello3();
    client.check("SET other v", "OK");
    fill(&mut client);
    direct.check("PURGE PREFIX key:1", "111");
    client.check("PURGE MATCH key:*", &(KEYS - 111).to_string());
    direct.check_all(
        "MULTI => OK
        PURGE PREFIX other => -ERR Command not allowed inside a transaction
        DISCARD => OK",
    );
    repeat_while_slots_move(cluster, || {
        fill(&mut client);
        direct.send_line("PURGE PREFIX key:1");
        direct.send_line("PING");
        assert!(direct.reply().integer() <= 111);
        direct.expect("PONG");
        client.check("DBSIZE", &(KEYS + 1 - 111).to_string());
        for number in 0..20 {
            client.check(&format!("SET tagged:{number} v TAGS 1 t"), "OK");
        }
        client.line("PURGE TAG t").integer();
        client.line("PURGE MATCH key:*").integer();
        client.check("KEYS *", r#"["other"]"#);
    });
}

#[test]
#[ignore = "nightly"]
fn hot_keys_cover_all_nodes_within_the_permissions_of_the_user() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    client.check("ACL SETUSER app on nopass +@all ~app:*", "OK");
    let tags = [0, 1, 2].map(|node| super::key_of(&cluster, node));
    let names =
        ["app", "secret"].map(|prefix| tags.each_ref().map(|tag| format!("{prefix}:{{{tag}}}")));
    let mut reader = connect(&cluster, 1);
    let mut await_hot_keys = |client: &mut Client, expected: &[String]| {
        cluster.wait("the sample has all keys", || {
            for name in names.as_flattened() {
                reader.cmd(&["GET", name]);
            }
            let reply = client.line("HOTKEYS GET");
            let mut hot: Vec<String> = reply
                .items()
                .iter()
                .map(|row| row.pairs()[0].1.text())
                .collect();
            hot.retain(|name| !name.starts_with("key:"));
            hot.len() == expected.len() && expected.iter().all(|name| hot.contains(name))
        });
    };
    await_hot_keys(&mut client, names.as_flattened());
    let mut restricted = connect(&cluster, 0).hello3();
    restricted.check("AUTH app any", "OK");
    await_hot_keys(&mut restricted, &names[0]);
    client.check("HOTKEYS RESET", "OK");
    client.check("HOTKEYS GET", "[]");
}

#[test]
#[ignore = "nightly"]
fn each_key_is_counted_and_listed_once_while_slots_move() {
    let cluster = start(LINGER);
    let mut client = connect(&cluster, 0).hello3();
    // Each node needs several slices for these.
    let count = 30_000;
    cluster.fill((0..count).map(|number| (format!("key:{number}"), "v".to_owned())));
    repeat_while_slots_move(cluster, || {
        client.check("DBSIZE", &count.to_string());
        let keys = list(&client.line("KEYS *"));
        assert_eq!(keys.len(), count);
        assert_eq!(keys.iter().collect::<HashSet<_>>().len(), count);
    });
}
