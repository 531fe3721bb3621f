//! A node that has left its cluster or has stopped still has clients. None of them waits for
//! messages that cannot come.

use super::{connect, key_of, start};
use support::client::Client;
use support::cluster::Cluster;

const DEPARTED: &str = "CLUSTERDOWN This node has left its cluster";

#[track_caller]
fn subscribed(mut client: Client, line: &str) -> Client {
    client.send_line(line);
    assert_eq!(client.receive().items()[2].integer(), 1, "{line}");
    client
}

/// Checks pub/sub and client tracking at node 2, which `depart` removes from the cluster.
fn check_departure(cluster: &Cluster, depart: impl FnOnce()) {
    let key = key_of(cluster, 0);
    let mut subscribers = [
        subscribed(connect(cluster, 2), "SUBSCRIBE news"),
        subscribed(connect(cluster, 2).hello3(), "SSUBSCRIBE news"),
        subscribed(connect(cluster, 2), "PSUBSCRIBE __keyspace@1__:*"),
        subscribed(cluster.connect(2), "SUBSCRIBE news"),
    ];
    let mut elsewhere = subscribed(connect(cluster, 0), "SUBSCRIBE news");
    let mut client = connect(cluster, 2).hello3();
    let mut direct = cluster.connect(2);
    depart();
    cluster.wait("the node redirects PUBLISH", || {
        direct
            .line("PUBLISH other x")
            .to_string()
            .starts_with("-MOVED 11361 ")
    });
    for subscriber in &mut subscribers {
        assert!(subscriber.is_closed_by_server());
    }
    for line in ["SUBSCRIBE news", "PSUBSCRIBE *", "SSUBSCRIBE news"] {
        let mut late = connect(cluster, 2);
        assert!(late.line(line).to_string().contains(DEPARTED), "{line}");
        assert!(late.is_closed_by_server(), "{line}");
    }

    client.line("PUBLISH news alone").integer();
    elsewhere.expect(r#"["message", "news", "alone"]"#);
    for writes in [&[][..], &["SET a 1", "SET b 1"]] {
        for line in ["MULTI"]
            .iter()
            .chain(writes)
            .chain(&["PUBLISH news queued", "EXEC"])
        {
            assert!(!client.line(line).is_error(), "{line}");
        }
        elsewhere.expect(r#"["message", "news", "queued"]"#);
    }
    let reply = direct
        .cmd(&["EVAL", "return redis.call('PUBLISH', 'news', 'lost')", "0"])
        .to_string();
    assert!(reply.contains("CLUSTERDOWN"), "{reply}");

    // The first invalidations are those of all keys, when the links to the other nodes open.
    client.check("CLIENT TRACKING on", "OK");
    let mut writer = connect(cluster, 1);
    cluster.wait("the cached key is invalidated", || {
        assert!(!client.cmd(&["GET", &key]).is_error());
        writer.check(&format!("SET {key} v"), "OK");
        client
            .pushes
            .drain(..)
            .any(|message| message.to_string().contains(&key))
    });
}

#[test]
fn a_drained_node_disconnects_its_subscribers_until_it_joins_again() {
    let cluster = start(&[]);
    check_departure(&cluster, || cluster.connect(2).check("CLUSTER DRAIN", "OK"));
    cluster.connect(2).check("CLUSTER UNDRAIN", "OK");
    cluster.wait_ok();
    let mut subscriber = subscribed(connect(&cluster, 2), "SUBSCRIBE news");
    connect(&cluster, 0).line("PUBLISH news back").integer();
    subscriber.expect(r#"["message", "news", "back"]"#);
}

#[test]
#[ignore = "nightly"]
fn a_node_that_has_stopped_for_a_restart_disconnects_its_subscribers() {
    let cluster = start(&[
        "--dir",
        "{dir}",
        "--cluster-linger",
        "300",
        "--cluster-drain-timeout",
        "300",
    ]);
    check_departure(&cluster, || cluster.signal(2, "TERM"));
}
