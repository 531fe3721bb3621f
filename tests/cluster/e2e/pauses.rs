//! Slots without replicas pause while their node is away, and start empty once its keys are known
//! to be gone.

use support::cluster::{Cluster, SHORT_TIMEOUT};

/// Number of keys.
const KEYS: usize = 900;

/// Three nodes without replicas, and the numbers of the keys that node 2 has.
fn start_without_replicas(flags: &[&str]) -> (Cluster, Vec<usize>) {
    let cluster = Cluster::start(
        3,
        &[SHORT_TIMEOUT, &["--cluster-replicas", "0"], flags].concat(),
    );
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), "old".to_owned())));
    let mut client = cluster.connect(2);
    let own = (0..KEYS)
        .filter(|number| !client.cmd(&["EXISTS", &format!("key:{number}")]).is_error())
        .collect();
    (cluster, own)
}

#[test]
#[ignore = "nightly"]
fn slots_start_empty_at_once_if_their_node_returns_without_keys() {
    for storage in [&[][..], &["--dir", "{dir}"]] {
        let (mut cluster, own) =
            start_without_replicas(&[storage, &["--cluster-failure-grace", "3600"]].concat());
        // A port that refuses connections would get no grace.
        cluster.signal(2, "STOP");
        let mut client = cluster.connect(0);
        cluster.wait("its slots wait", || {
            let reply = client.cmd(&["GET", &format!("key:{}", own[0])]).to_string();
            cluster.present_count(0) == 2 && reply.starts_with("-CLUSTERDOWN")
        });
        cluster.kill(2);
        cluster.run(2, 3);
        cluster.wait_ok();
        assert_eq!(cluster.members(0).len(), 3);
        assert_eq!(cluster.key_count(), (KEYS - own.len()) as i64);
    }
}
