//! A suspended node is declared dead, and returns with its keys. Clients never see an old value of a key that they
//! have changed in that time.

use std::thread;
use std::time::Duration;

use crate::support::cluster::{Cluster, ClusterClient, SHORT_TIMEOUT};
use crate::support::frame::Frame;

/// Lengths of the pauses. A lease lasts 2 s, and a node is replaced soon after that.
const PAUSES: [Duration; 5] = [
    Duration::from_secs(1),
    Duration::from_millis(1900),
    Duration::from_secs(3),
    Duration::from_secs(5),
    Duration::from_secs(10),
];
/// Number of keys.
const KEYS: usize = 900;
/// One of so many keys is changed, each during one of the pauses.
const KEYS_PER_CHANGE: usize = 3;
/// Longest wait for a reply of a suspended node.
const REPLY_LIMIT: Duration = Duration::from_millis(300);

/// The pause in which a key is changed, and its value after that; `None` for a deletion.
fn change_of(number: usize) -> Option<(usize, Option<&'static str>)> {
    let changed = number.is_multiple_of(KEYS_PER_CHANGE).then_some(number / KEYS_PER_CHANGE)?;
    Some((changed % PAUSES.len(), (changed / PAUSES.len()).is_multiple_of(2).then_some("new")))
}

/// The value of a key, or `None` if it is missing.
fn read(client: &mut ClusterClient, number: usize) -> Option<String> {
    match client.cmd(&["GET", &format!("key:{number}")]) {
        Frame::Null => None,
        frame => Some(frame.text()),
    }
}

/// The leader, or another node.
fn choose(cluster: &Cluster, is_leader: bool) -> usize {
    let mut chosen = None;
    cluster.wait("the cluster has a leader", || {
        let leader = cluster.info(0, "cluster_leader");
        let leads = |number: usize| cluster.connect(number).cmd(&["CLUSTER", "MYID"]).text() == leader;
        chosen = (0..3).find(|number| leads(*number) == is_leader).filter(|_| !leader.is_empty());
        chosen.is_some()
    });
    chosen.expect("a node")
}

fn pause_repeatedly(is_leader: bool, replicas: &str) {
    let cluster = Cluster::start(
        3,
        &[SHORT_TIMEOUT, &["--cluster-replicas", replicas, "--cluster-write-acks", "all"]].concat(),
    );
    cluster.wait_ok();
    let mut client = cluster.client();
    client.limit_replies(REPLY_LIMIT);
    for number in 0..KEYS {
        assert_eq!(client.cmd(&["SET", &format!("key:{number}"), "old"]).text(), "OK");
    }
    for (round, pause) in PAUSES.into_iter().enumerate() {
        let victim = choose(&cluster, is_leader);
        cluster.signal(victim, "STOP");
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(pause);
                cluster.signal(victim, "CONT");
            });
            for (number, (_, value)) in (0..KEYS)
                .filter_map(|number| Some((number, change_of(number)?)))
                .filter(|(_, (at, _))| *at == round)
            {
                let key = format!("key:{number}");
                // A node that does not answer may execute the command later, with the same result.
                match value {
                    Some(value) => assert_eq!(client.cmd(&["SET", &key, value]).text(), "OK"),
                    None => assert!(client.cmd(&["DEL", &key]).integer() <= 1),
                }
            }
        });
        let mut checked = 0;
        let took = cluster.wait("all keys are back", || {
            while checked < KEYS {
                let expected = match change_of(checked) {
                    Some((at, value)) if at <= round => value,
                    _ => Some("old"),
                };
                let found = read(&mut client, checked);
                assert!(
                    found.is_none() && replicas == "0" || found.as_deref() == expected,
                    "key:{checked} is {found:?} and not {expected:?} after {pause:?}\n{}",
                    cluster.output()
                );
                if found.as_deref() != expected {
                    return false;
                }
                checked += 1;
            }
            true
        });
        println!("all keys are back {took:?} after a pause of {pause:?}; leader: {is_leader}");
        cluster.wait_ok();
    }
}

#[test]
fn a_paused_node_keeps_its_keys() {
    pause_repeatedly(false, "0");
}

#[test]
#[ignore = "nightly: slow; other tests here pause a leader, and a node without replicas"]
fn a_paused_leader_keeps_its_keys() {
    pause_repeatedly(true, "0");
}

#[test]
#[ignore = "nightly: slow; the next test pauses the leader instead"]
fn no_key_is_ever_missing_with_replicas_and_a_paused_node() {
    pause_repeatedly(false, "1");
}

#[test]
fn no_key_is_ever_missing_with_replicas_and_a_paused_leader() {
    pause_repeatedly(true, "1");
}
