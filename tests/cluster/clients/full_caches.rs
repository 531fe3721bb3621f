//! Nodes whose memory is full restart one by one. They keep 98 % of their keys, and no caller of
//! redis-py, ioredis or redis-rs sees an error.

use crate::clients::callers::under_load;
use support::cluster::{Cluster, LINGER};
use support::documents::noise;
use support::http;
use support::server::steady;

const METRICS_PORT: u16 = 9121;
/// More keys than fit.
const WRITTEN_KEYS: usize = 150_000;

/// Fills three nodes until they evict, and runs `restart` while the clients read and overwrite
/// their own keys.
fn restart_full_nodes(flags: &[&str], restart: impl FnOnce(&mut Cluster)) {
    let port = METRICS_PORT.to_string();
    let common = [
        "--metrics-bind",
        "{ip}",
        "--metrics-port",
        &port,
        "--maxmemory",
        "24mb",
    ];
    let mut cluster = Cluster::start(3, &[LINGER, &common, flags].concat());
    cluster.wait_ok();
    cluster.fill(
        (0..WRITTEN_KEYS)
            .map(|number| (format!("other:{number}"), noise(number, 16 << (number % 7)))),
    );
    under_load(cluster.address(0), || {
        let keys = steady("the number of keys", || cluster.key_count());
        assert!((keys as usize) < WRITTEN_KEYS, "all {keys} keys fit");
        cluster.wait_ok();
        restart(&mut cluster);
        cluster.wait_ok();
        let kept = cluster.key_count();
        assert!(
            kept * 100 >= keys * 98,
            "{kept} of {keys} keys\n{}",
            cluster.output()
        );
    });
}

#[test]
#[ignore = "nightly"]
fn by_hand() {
    restart_full_nodes(&[], Cluster::restart_in_turn);
}

/// Each node returns at a new address with its volume, and the next one stops as soon as it is
/// ready.
#[test]
#[ignore = "nightly: keeps a core busy for a minute"]
fn as_a_stateful_set_does() {
    restart_full_nodes(&["--dir", "{dir}"], |cluster| {
        for number in 0..3 {
            assert_eq!(cluster.stop(number), Some(0));
            cluster.relocate(number, 100 + number);
            cluster.run(number, 3);
            let probe = (cluster.address(number).ip(), METRICS_PORT).into();
            cluster.wait("the new node is ready", || {
                http::get(probe, "/readyz").is_ok_and(|(status, _)| status.ends_with("200 OK"))
            });
        }
    });
}
