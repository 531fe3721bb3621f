//! A suspended node returns with its keys, so a pause costs none. Without replicas its slots wait for it, and start
//! empty once the wait is over or its keys are known to be gone. Clients never see an old value.

use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, ClusterClient, SHORT_TIMEOUT};
use crate::support::frame::Frame;
use crate::support::nightly::assert_at_least;

/// Lengths of the pauses. A lease lasts 2 s. Then replicas take over, or the slots wait for 10 s.
const PAUSES: [Duration; 5] = [
    Duration::from_secs(1),
    Duration::from_millis(1900),
    Duration::from_secs(3),
    Duration::from_secs(5),
    Duration::from_secs(8),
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
        let victim = (cluster.leader() + usize::from(!is_leader)) % 3;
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
        for number in 0..KEYS {
            let expected = match change_of(number) {
                Some((at, value)) if at <= round => value,
                _ => Some("old"),
            };
            let found = read(&mut client, number);
            assert_eq!(found.as_deref(), expected, "key:{number} after {pause:?}\n{}", cluster.output());
        }
        cluster.wait_ok();
    }
}

/// Three nodes without replicas, and the numbers of the keys that node 2 has.
fn start_without_replicas(flags: &[&str]) -> (Cluster, Vec<usize>) {
    let cluster = Cluster::start(3, &[SHORT_TIMEOUT, &["--cluster-replicas", "0"], flags].concat());
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), "old".to_owned())));
    let mut client = cluster.connect(2);
    let own =
        (0..KEYS).filter(|number| !client.cmd(&["EXISTS", &format!("key:{number}")]).is_error()).collect();
    (cluster, own)
}

#[test]
fn after_the_grace_slots_start_empty_and_old_values_never_return() {
    let (cluster, own) = start_without_replicas(&["--cluster-failure-grace", "3"]);
    let id = cluster.id(2);
    let began = Instant::now();
    cluster.signal(2, "STOP");
    cluster.wait("other nodes have its slots", || (0..2).all(|node| cluster.has_failed_over(node, &id)));
    assert_at_least("the slots start empty", began.elapsed(), Duration::from_secs(3));
    let mut client = ClusterClient::new(vec![cluster.address(0)]);
    let (written, untouched) = own.split_at(own.len() / 2);
    for number in written {
        assert_eq!(client.cmd(&["APPEND", &format!("key:{number}"), "new"]).integer(), 3);
    }
    cluster.signal(2, "CONT");
    cluster.wait_ok();
    assert!(written.iter().all(|number| read(&mut client, *number).as_deref() == Some("new")));
    assert!(untouched.iter().all(|number| read(&mut client, *number).is_none()));
    assert_eq!(cluster.key_count(), (KEYS - untouched.len()) as i64);
}

#[test]
fn slots_start_empty_at_once_if_their_node_returns_without_keys() {
    for storage in [&[][..], &["--dir", "{dir}"]] {
        let (mut cluster, own) =
            start_without_replicas(&[storage, &["--cluster-failure-grace", "3600"]].concat());
        cluster.kill(2);
        let mut client = cluster.connect(0);
        cluster.wait("its slots wait", || {
            let reply = client.cmd(&["GET", &format!("key:{}", own[0])]).to_string();
            cluster.present_count(0) == 2 && reply.starts_with("-CLUSTERDOWN")
        });
        cluster.run(2, 3);
        cluster.wait_ok();
        assert_eq!(cluster.members(0).len(), 3);
        assert_eq!(cluster.key_count(), (KEYS - own.len()) as i64);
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
