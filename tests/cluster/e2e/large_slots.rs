//! One hash tag has very many keys, and a client overwrites them as fast as it can. The nightly run
//! has a million keys.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use support::client::{Client, encode};
use support::cluster::Cluster;
use support::nightly::is_nightly;
use support::server::SetOnDrop;

/// Requests in one pipeline.
const BATCH: usize = 1_000;

fn key(number: usize) -> String {
    format!("{{tag}}:{number}")
}

/// Writes the keys in turn. The value of each write is its number, and `writes` counts them.
fn overwrite(mut client: Client, keys: usize, writes: &AtomicUsize, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let first = writes.load(Ordering::Relaxed);
        let set = |write: usize| encode(&["SET", &key(write % keys), &write.to_string()]);
        client.send_raw(&(first..first + BATCH).flat_map(set).collect::<Vec<u8>>());
        for _ in 0..BATCH {
            assert_eq!(client.receive().text(), "OK");
        }
        writes.fetch_add(BATCH, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "nightly"]
fn a_slot_with_many_busy_keys_gets_its_replica() {
    let keys = if is_nightly() { 1_000_000 } else { 200_000 };
    let mut cluster = Cluster::start(2, &["--cluster-replicas", "0"]);
    cluster.wait_ok();
    let primary = (0..2).find(|node| !cluster.connect(*node).cmd(&["EXISTS", &key(0)]).is_error());
    let primary = primary.expect("a node owns the slot");
    let writes = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        scope.spawn(|| overwrite(cluster.connect(primary), keys, &writes, &is_over));
        cluster.wait("all keys exist", || writes.load(Ordering::Relaxed) >= keys);
        cluster
            .connect(primary)
            .check("CLUSTER SET-REPLICAS 1", "OK");
        let took = cluster.wait("all slots have a replica", || {
            cluster.info(primary, "cluster_replicas") == "1"
                && cluster.info(primary, "cluster_slots_under_replicated") == "0"
        });
        let during = writes.load(Ordering::Relaxed) - keys;
        println!("measured: {keys} keys have a replica after {took:.1?} and {during} writes");
    });
    assert_eq!(cluster.stop(primary), Some(0));
    assert_eq!(cluster.key_count(), keys as i64);
    let mut client = cluster.connect(1 - primary);
    let writes = writes.into_inner();
    for first in (writes - keys..writes).step_by(BATCH) {
        let names = (first..first + BATCH).map(|write| key(write % keys));
        let values = client.cmd(
            &["MGET".to_owned()]
                .into_iter()
                .chain(names)
                .collect::<Vec<_>>(),
        );
        for (write, value) in (first..).zip(values.items()) {
            assert_eq!(value.text(), write.to_string(), "{}", key(write % keys));
        }
    }
}
