//! Client-side caching in a cluster. A node invalidates keys in slots that leave it and continues
//! to track the others.

use std::collections::HashSet;

use support::client::Client;
use support::cluster::Cluster;
use support::frame::Frame;

/// Number of keys in the cluster.
const KEYS: usize = 400;

/// Whether a node owns a key's slot.
fn is_here(client: &mut Client, key: &str) -> bool {
    !matches!(client.cmd(&["GET", key]), Frame::Error(text) if text.starts_with("MOVED "))
}

/// The keys invalidated since the last call. `None` if all keys were.
fn invalidated(client: &mut Client) -> Option<HashSet<String>> {
    client.check("PING", "PONG");
    let mut keys = HashSet::new();
    for push in client.pushes.drain(..) {
        let words = push.items();
        assert_eq!(words[0].text(), "invalidate");
        match &words[1] {
            Frame::Null => return None,
            names => keys.extend(names.items().iter().map(Frame::text)),
        }
    }
    Some(keys)
}

#[test]
#[ignore = "nightly"]
fn keys_in_migrated_slots_are_invalidated_and_others_stay_tracked() {
    let mut cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let mut client = cluster.connect(0).hello3();
    let mut broadcast = cluster.connect(0).hello3();
    client.check("CLIENT TRACKING ON", "OK");
    broadcast.check("CLIENT TRACKING ON BCAST PREFIX key:", "OK");
    let mut writer = cluster.connect(0);
    let names: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    let mine: Vec<&String> = names
        .iter()
        .filter(|name| is_here(&mut writer, name))
        .collect();
    assert!(!mine.is_empty() && mine.len() < KEYS);
    for name in &mine {
        writer.check(&format!("SET {name} v"), "OK");
    }
    assert_eq!(
        invalidated(&mut broadcast).map(|keys| keys.len()),
        Some(mine.len())
    );
    for name in &mine {
        client.check(&format!("GET {name}"), "\"v\"");
    }
    assert_eq!(invalidated(&mut client), Some(HashSet::new()));
    cluster.join();
    cluster.wait("the new node has its share", || {
        cluster.nodes_agree()
            && mine
                .iter()
                .filter(|name| !is_here(&mut writer, name))
                .count()
                > mine.len() / 5
    });
    let kept: HashSet<String> = mine
        .iter()
        .filter(|name| is_here(&mut writer, name))
        .map(|name| name.to_string())
        .collect();
    let gone: HashSet<String> = mine
        .iter()
        .map(|name| name.to_string())
        .filter(|name| !kept.contains(name))
        .collect();
    assert!(!kept.is_empty());
    let heard = invalidated(&mut client).expect("single keys");
    assert!(
        heard.is_superset(&gone),
        "{:?} were not invalidated",
        gone.difference(&heard)
    );
    assert_eq!(
        invalidated(&mut broadcast),
        None,
        "all keys in migrated slots are invalidated"
    );
    // Keys in remaining slots are still tracked.
    let still: Vec<&String> = kept.iter().filter(|name| !heard.contains(*name)).collect();
    assert!(!still.is_empty());
    for name in &still {
        writer.check(&format!("SET {name} w"), "OK");
    }
    let wanted: HashSet<String> = still.iter().map(|name| name.to_string()).collect();
    assert_eq!(
        invalidated(&mut client)
            .expect("single keys")
            .intersection(&wanted)
            .count(),
        wanted.len()
    );
    // Keys in migrated slots are tracked by their new owner.
    let mut newcomer = cluster.connect(2).hello3();
    newcomer.check("CLIENT TRACKING ON", "OK");
    let found = gone
        .iter()
        .find(|name| is_here(&mut newcomer, name))
        .expect("the new node has some of the keys");
    cluster.connect(2).check(&format!("SET {found} w"), "OK");
    assert_eq!(
        invalidated(&mut newcomer),
        Some(HashSet::from([found.clone()]))
    );
}
