//! One, two or all of three nodes are suspended together, each time while a script is under way.
//! The history must be linearizable, no key may be lost, and no script may be kept in part.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::partitions::probe::Watch;
use crate::partitions::whole_writes::{NEVER_BUSY, PairClients};
use crate::partitions::{assert_linearizable, flags, history};
use support::client::Client;
use support::cluster::Cluster;
use support::namespaces::{self, Network, NetworkFaults};

const NODES: usize = 3;
/// The number of nodes in each freeze, and its length in ms. After five seconds in a script, a
/// worker's thread is replaced. After ten, the slots of two nodes could start empty.
const FREEZES: [(usize, u64); 7] = [
    (3, 3_000),
    (3, 500),
    (1, 500),
    (1, 3_000),
    (2, 1_000),
    (2, 6_000),
    (3, 12_000),
];
/// Counts in both keys. In between, it reads for a number of rounds, and tells the log when that
/// begins and ends. So its next command after a freeze comes before the node has a lease again.
const SCRIPT: &str = "redis.call('INCR', KEYS[1]) \
    redis.log(redis.LOG_WARNING, KEYS[1] .. ' begins') \
    for i = 1, tonumber(ARGV[1]) do redis.call('GET', KEYS[1]) end \
    redis.log(redis.LOG_WARNING, KEYS[1] .. ' ends') \
    return redis.call('INCR', KEYS[2])";
/// The rounds of the first attempt to suspend a node in that script.
const FIRST_ROUNDS: u64 = 40_000;

/// A script that was under way when its node was suspended.
struct SuspendedScript {
    node: usize,
    client: Client,
    keys: [String; 2],
}

/// The node that serves a key.
fn owner_of(cluster: &Cluster, key: &str) -> usize {
    let mut owner = None;
    cluster.wait("a node serves the key", || {
        owner = (0..NODES).find(|node| !cluster.connect(*node).cmd(&["EXISTS", key]).is_error());
        owner.is_some()
    });
    owner.expect("the wait has ended")
}

/// Suspends some node between the two writes of a script. If the signal comes too late, the next
/// attempt has a longer script.
fn suspend_in_script(cluster: &Cluster, freeze: usize) -> SuspendedScript {
    for attempt in 0..10 {
        let keys = ["first", "second"].map(|name| format!("{name}:{{{freeze}:{attempt}}}"));
        let node = owner_of(cluster, &keys[0]);
        let mut client = cluster.connect(node);
        let rounds = (FIRST_ROUNDS << attempt).to_string();
        client.send(&["EVAL", SCRIPT, "2", &keys[0], &keys[1], &rounds]);

        let has_logged = |event: &str| cluster.output().contains(&format!("{} {event}", keys[0]));
        cluster.wait("the script begins", || has_logged("begins"));
        cluster.signal(node, "STOP");
        if !has_logged("ends") {
            return SuspendedScript { node, client, keys };
        }
        cluster.signal(node, "CONT");
    }
    panic!("no signal meets a script");
}

#[test]
#[ignore = "nightly"]
fn freezes_of_some_or_all_nodes_leave_every_script_whole() {
    if !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::slow(NODES, NetworkFaults::LOCAL));
    let cluster = Cluster::start_on(&network, 0, NODES, &flags(NEVER_BUSY));
    cluster.wait_ok();
    let watch = Watch::start_with(&network, &cluster, false);
    let pairs = PairClients::start(&network, &cluster);

    for (number, (count, length_ms)) in FREEZES.into_iter().enumerate() {
        let mut script = suspend_in_script(&cluster, number);
        let frozen: Vec<usize> = (0..count)
            .map(|next| (script.node + next) % NODES)
            .collect();
        for node in &frozen[1..] {
            cluster.signal(*node, "STOP");
        }
        thread::sleep(Duration::from_millis(length_ms));
        for node in frozen {
            cluster.signal(node, "CONT");
        }

        // The script's node may have lost its slot, and then closes the connection.
        let reply = script
            .client
            .reply_or_close()
            .map(|reply| reply.to_string());
        cluster.wait_ok();
        let [first, second] = &script.keys;
        let values = network.at(cluster.place(0), || {
            cluster.client().cmd(&["MGET", first, second]).to_string()
        });
        assert!(
            matches!(
                (reply.as_deref(), values.as_str()),
                (None | Some("1"), r#"["1", "1"]"#) | (None, "[nil, nil]")
            ),
            "{count} nodes were frozen for {length_ms} ms: the reply is {reply:?}, and the keys are {values}\n{}",
            cluster.output()
        );
    }

    assert_eq!(pairs.finish(&cluster).first(), None, "{}", cluster.output());
    let seen = watch.finish();
    assert_linearizable(&cluster, &seen);
    assert_eq!(
        history::lost_keys(&seen).first(),
        None,
        "{}",
        cluster.output()
    );
}
