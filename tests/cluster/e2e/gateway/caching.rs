//! Client-side caching through the gateway: a client learns of changes on all nodes, and never
//! keeps an old value.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{connect, gateway, key_of, owner, start};
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::frame::Frame;
use support::server::SetOnDrop;

/// Number of keys that the cache reads.
const KEYS: usize = 200;

/// The keys that a message invalidates; `None` for all.
fn changed_keys(message: &Frame) -> Option<Vec<String>> {
    match message.items().last() {
        Some(Frame::Null) | None => None,
        Some(names) => Some(names.items().iter().map(Frame::text).collect()),
    }
}

/// Waits until the client has got an invalidation of a key. Returns all keys that it got.
fn wait_for_change(cluster: &Cluster, client: &mut Client, key: &str) -> Vec<String> {
    let mut heard = Vec::new();
    cluster.wait(&format!("{key} is invalidated"), || {
        client.check("PING", "PONG");
        client
            .pushes
            .drain(..)
            .any(|message| match changed_keys(&message) {
                None => true,
                Some(keys) => {
                    heard.extend(keys);
                    heard.iter().any(|name| name == key)
                }
            })
    });
    heard
}

#[test]
fn every_mode_reports_changes_on_all_nodes() {
    let cluster = start(&[]);
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    let mut writer = connect(&cluster, 1);
    for (options, first) in [
        ("", "PING"),
        ("OPTIN", "CLIENT CACHING YES"),
        ("OPTOUT", "PING"),
        ("NOLOOP", "PING"),
        ("BCAST PREFIX key: PREFIX other:", "PING"),
    ] {
        let mut client = connect(&cluster, 0).hello3();
        client.check(&format!("CLIENT TRACKING ON {options}"), "OK");
        for (round, key) in (0..2).flat_map(|round| keys.iter().map(move |key| (round, key))) {
            writer.check(&format!("SET {key} {round}"), "OK");
            client.line(first);
            client.check(&format!("GET {key}"), &format!("\"{round}\""));
            client.pushes.clear();
            writer.check(&format!("SET {key} new"), "OK");
            wait_for_change(&cluster, &mut client, key);
            // Clients such as rueidis read in a transaction.
            client.line(first);
            client.check_all(&format!(
                "MULTI => OK\nPTTL {key} => QUEUED\nGET {key} => QUEUED"
            ));
            client.check("EXEC", "[-1, \"new\"]");
            client.pushes.clear();
            writer.check(&format!("DEL {key}"), "1");
            wait_for_change(&cluster, &mut client, key);
        }
    }
}

#[test]
fn keys_that_a_script_reads_without_declaring_them_are_tracked() {
    let cluster = start(&[]);
    let mut writer = connect(&cluster, 1);
    writer.check("SELECT 1", "OK");
    for number in 0..3 {
        let mut client = connect(&cluster, number).hello3();
        client.check_all("SELECT 1 => OK\nCLIENT TRACKING ON => OK");
        // The first client that caches is told to drop all keys.
        client.line("GET first");
        writer.check("SET first 1", "OK");
        wait_for_change(&cluster, &mut client, "first");

        for command in ["EVAL", "EVAL_RO"] {
            writer.check("SET hidden old", "OK");
            let script = "return redis.call('GET', 'hidden')";
            assert_eq!(client.cmd(&[command, script, "0"]).text(), "old");
            client.pushes.clear();
            writer.check("SET hidden new", "OK");
            let heard = wait_for_change(&cluster, &mut client, "hidden");
            assert_eq!(heard, ["hidden"], "{command} at node {number}");
        }
    }
}

#[test]
fn a_clients_own_write_is_invalidated_before_its_next_reply() {
    let cluster = start(&[]);
    let tag = key_of(&cluster, 1);
    for options in ["", "BCAST"] {
        let mut client = connect(&cluster, 0).hello3();
        client.check(&format!("CLIENT TRACKING ON {options}"), "OK");
        for round in 0..10 {
            let key = format!("{{{tag}}}:{options}:{round}");
            for (write, replies) in [
                ("SET KEY 1", 1),
                ("MSET KEY 2 other 2", 1),
                ("MULTI\r\nINCR KEY\r\nEXEC", 3),
                ("EVAL \"redis.call('DEL',KEYS[1])\" 1 KEY", 1),
                ("FLUSHDB", 1),
            ] {
                client.line(&format!("GET {key}"));
                client.pushes.clear();
                let write = write.replace(" KEY", &format!(" {key}"));

                // A client that shares its connection has further requests under way.
                client.send_raw(format!("{write}\r\nGET {{{tag}}}:next\r\n").as_bytes());
                for _ in 0..=replies {
                    assert!(!client.reply().is_error(), "{write}");
                }
                let is_invalidated = client
                    .pushes
                    .iter()
                    .any(|message| changed_keys(message).is_none_or(|keys| keys.contains(&key)));
                assert!(is_invalidated, "{write} with tracking {options}");
            }
        }
    }
}

/// The first read on another node invalidates all keys. However long that takes, no write in that
/// time may reply without an invalidation.
#[test]
fn a_clients_own_write_is_invalidated_while_all_keys_are() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0).hello3();
    client.check("CLIENT TRACKING ON", "OK");
    // These records would make a pass through the table last, in each shard.
    let tags = (0..).map(|number| format!("tag:{number}"));
    let local_tags = tags.filter(|tag| owner(&cluster, tag) == cluster.address(0));
    for tag in local_tags.take(200) {
        let keys: Vec<String> = (0..2_000).map(|at| format!("{{{tag}}}{at}")).collect();
        client.line(&format!("EXISTS {}", keys.join(" ")));
    }

    let mut cached: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    client.line(&format!("MGET {}", cached.join(" ")));
    while let Some(key) = cached.last().cloned() {
        client.send_raw(format!("SET {key} 1\r\nGET {{{key}}}:next\r\n").as_bytes());
        assert!(!client.reply().is_error() && !client.reply().is_error());
        for message in client.pushes.drain(..) {
            let changed = changed_keys(&message);
            cached.retain(|key| changed.as_ref().is_some_and(|keys| !keys.contains(key)));
        }
        assert!(!cached.contains(&key), "{key} is still cached");
    }
}

#[test]
#[ignore = "nightly"]
fn only_the_wanted_keys_are_tracked() {
    let cluster = start(&[]);
    let marker = key_of(&cluster, 1);
    let other = format!("{{{marker}}}:other");
    let mut writer = connect(&cluster, 1);
    for (mode, tracked, untracked) in [
        ("OPTIN", "CLIENT CACHING YES", "PING"),
        ("OPTOUT", "PING", "CLIENT CACHING NO"),
    ] {
        let mut client = connect(&cluster, 0).hello3();
        client.check(&format!("CLIENT TRACKING ON {mode}"), "OK");
        assert!(
            client
                .line("CLIENT TRACKINGINFO")
                .to_string()
                .contains(&mode.to_lowercase())
        );
        client.check("CLIENT GETREDIR", "0");
        client.line(untracked);
        client.line(&format!("GET {other}"));
        client.line(tracked);
        client.line(&format!("GET {marker}"));
        client.pushes.clear();
        writer.check(&format!("SET {other} v"), "OK");
        writer.check(&format!("SET {marker} v"), "OK");
        // Both keys have the same owner, so their invalidations keep the order.
        let heard = wait_for_change(&cluster, &mut client, &marker);
        assert!(!heard.contains(&other), "{mode}: {heard:?}");
    }
}

#[test]
#[ignore = "nightly"]
fn invalidations_are_not_merged_into_replies() {
    let cluster = start(&[]);
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    let mut client = connect(&cluster, 0).hello3();
    client.check("CLIENT TRACKING ON BCAST", "OK");
    for _ in 0..10 {
        client.check(
            &format!("MSET {} 1 {} 2 {} 3", keys[0], keys[1], keys[2]),
            "OK",
        );
        client.check(&format!("DEL {}", keys.join(" ")), "3");
    }
}

#[test]
#[ignore = "nightly"]
fn invalidations_can_be_redirected_to_a_resp2_subscriber() {
    let cluster = start(&[]);
    let key = key_of(&cluster, 2);
    let mut subscriber = connect(&cluster, 0);
    let id = subscriber.line("CLIENT ID").integer();
    subscriber.line("SUBSCRIBE __redis__:invalidate");
    let mut client = connect(&cluster, 0);
    client.check(&format!("CLIENT TRACKING ON REDIRECT {id}"), "OK");
    client.check("CLIENT GETREDIR", &id.to_string());

    // All keys are invalidated when the first client starts to cache.
    cluster.wait("the key is invalidated by its name", || {
        client.line(&format!("GET {key}"));
        connect(&cluster, 1).check(&format!("SET {key} v"), "OK");
        changed_keys(&subscriber.receive()) == Some(vec![key.clone()])
    });
}

/// A cache as client libraries have it.
struct Cache {
    client: Client,
    values: HashMap<String, String>,
}

impl Cache {
    fn remove_changed(&mut self) {
        for message in self.client.pushes.drain(..) {
            match changed_keys(&message) {
                None => self.values.clear(),
                Some(keys) => self.values.retain(|key, _| !keys.contains(key)),
            }
        }
    }

    /// Reads all keys that are not in the cache.
    fn fill(&mut self, keys: &[String]) {
        for key in keys {
            if !self.values.contains_key(key) {
                let value = self.client.cmd(&["GET", key]);
                // These messages arrived before the value.
                self.remove_changed();
                if !value.is_error() {
                    self.values.insert(key.clone(), value.to_string());
                }
            }
        }
        // PING would fail while the node has no lease, as it may after the end of the leader.
        self.client.check("ECHO done", "\"done\"");
        self.remove_changed();
    }
}

#[test]
#[ignore = "nightly"]
fn no_value_stays_outdated_while_slots_migrate_and_a_node_fails() {
    let mut cluster = start(SHORT_TIMEOUT);
    let keys: Vec<String> = (0..KEYS).map(|index| format!("c:{index}")).collect();
    let address = gateway(&cluster, 1);
    let open = || Client::connect(address).expect("the gateway");
    let mut writer = open();
    let mut cache = Cache {
        client: connect(&cluster, 0).hello3(),
        values: HashMap::new(),
    };
    cache.client.check("CLIENT TRACKING ON", "OK");
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        scope.spawn(|| {
            let numbers = (0..).take_while(|_| !stop.load(Ordering::Relaxed));
            for number in numbers {
                writer.send(&["SET", &keys[number * 7 % KEYS], &number.to_string()]);
                // A write that is under way to the killed node closes its connection.
                if writer.reply_or_close().is_none() {
                    writer = open();
                }
            }
        });
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                cache.fill(&keys);
            }
        });
        let joined = cluster.join();
        cluster.wait_ok();
        assert_eq!(
            cluster.stop(2),
            Some(0),
            "a drained node exits with status 0"
        );
        cluster.wait_ok();
        cluster.kill(joined);
        cluster.wait_ok();
        drop(running);
    });
    let mut other = open();
    cluster.wait("the cache has all values, and none is outdated", || {
        cache.fill(&keys);
        cache.values.len() == KEYS
            && cache
                .values
                .iter()
                .all(|(key, value)| other.cmd(&["GET", key]).to_string() == *value)
    });
}
