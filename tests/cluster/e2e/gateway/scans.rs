//! SCAN through the gateway returns every key of the cluster, also while slots migrate.

use super::{connect, gateway, list, start};
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use support::client::Client;
use support::cluster::LINGER;
use support::server::SetOnDrop;

/// A complete scan by a client that keeps cursors as doubles, as node-redis 4 does.
#[track_caller]
fn scan(client: &mut Client) -> HashSet<String> {
    const STEPS_MAX: usize = 100_000;
    let mut cursor = 0.0f64;
    let mut seen = HashSet::new();
    for _ in 0..STEPS_MAX {
        let reply = client.cmd(&["SCAN", &cursor.to_string(), "COUNT", "10"]);
        let [next, keys] = reply.items() else {
            panic!("SCAN {cursor}: {reply}")
        };
        seen.extend(list(keys));
        cursor = next.text().parse().expect("a number");
        if cursor == 0.0 {
            return seen;
        }
    }
    panic!("the scan does not end");
}

#[test]
#[ignore = "nightly"]
fn a_scan_returns_every_key_while_slots_migrate() {
    let mut cluster = start(LINGER);
    // Many keys share a slot, so that some slots move in the middle of their scan.
    let keys: Vec<String> = (0..4_000)
        .map(|number| format!("{{{}}}:{number}", number % 20))
        .collect();
    let mut client = connect(&cluster, 1);
    for key in &keys {
        client.send(&["SET", key, "v"]);
    }
    for _ in &keys {
        assert_eq!(client.reply().to_string(), "OK");
    }
    let address = gateway(&cluster, 0);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        let scans = scope.spawn(|| {
            let mut client = Client::connect(address).expect("the gateway");
            while !stop.load(Ordering::Relaxed) {
                let seen = scan(&mut client);
                let missing: Vec<&String> =
                    keys.iter().filter(|key| !seen.contains(*key)).collect();
                assert!(
                    missing.is_empty(),
                    "{} keys are missing, such as {}",
                    missing.len(),
                    missing[0]
                );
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
        scans
            .join()
            .unwrap_or_else(|_| panic!("a scan failed\n{}", cluster.output()));
    });
}
