//! A command without keys covers the cluster, or is refused with the way to a node.

use super::{connect, gateway, key_of, start};
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};

fn at_each_gateway(cluster: &Cluster) -> [Client; 3] {
    [0, 1, 2].map(|number| connect(cluster, number))
}

/// All checks share one cluster, because its start costs more than they do.
#[test]
fn a_gateway_answers_for_all_nodes() {
    let cluster = start(&[]);
    check_receivers(&cluster);
    check_clients(&cluster);
    check_reports(&cluster);
    check_refusals(&cluster);
    check_settings(&cluster);
}

#[test]
fn a_setting_that_a_frozen_node_has_missed_gets_no_ok() {
    let cluster = start(SHORT_TIMEOUT);
    let mut admin = connect(&cluster, 0);
    cluster.signal(2, "STOP");
    // The first one is under way when the node is declared dead.
    for line in ["CONFIG SET timeout 77", "CONFIG SET requirepass secret"] {
        let reply = admin.line(line).to_string();
        assert!(reply.contains(" is down, so only the others "), "{reply}");
    }
    let mut stranger = Client::connect(gateway(&cluster, 1)).expect("the gateway");
    stranger.check("GET k", "-NOAUTH Authentication required.");
}

fn check_receivers(cluster: &Cluster) {
    let [mut publisher, mut one, mut other] = at_each_gateway(cluster);
    for round in 0..50 {
        let channel = format!("news:{round}");
        one.cmd(&["SUBSCRIBE", &channel]);
        publisher.check(&format!("PUBLISH {channel} a"), "1");
        one.receive();
        one.cmd(&["UNSUBSCRIBE"]);
        publisher.check(&format!("PUBLISH {channel} a"), "0");
    }

    for subscriber in [&mut one, &mut other] {
        for line in ["SUBSCRIBE last", "PSUBSCRIBE la*", "SSUBSCRIBE last"] {
            subscriber.line(line);
        }
    }
    publisher.check_all(
        r#"
        PUBLISH last a                                       => 4
        SPUBLISH last a                                      => 2
        PUBSUB NUMPAT                                        => 1
        SELECT 1                                             => OK
        EVAL "return redis.call('PUBLISH', 'late', 'a')" 1 k => 2
        "#,
    );
    cluster.connect(0).check("PUBLISH last a", "0");

    drop([one, other]);
    cluster.wait("the subscribers are forgotten", || {
        publisher.line("PUBLISH last a").integer() == 0
    });
}

fn check_clients(cluster: &Cluster) {
    let mut admin = connect(cluster, 0);
    let mut workers = at_each_gateway(cluster);
    let ids = workers.each_mut().map(|worker| {
        worker.check("CLIENT SETNAME worker", "OK");
        worker.line("CLIENT ID").integer()
    });
    for mut client in [connect(cluster, 1), connect(cluster, 2).hello3()] {
        let list = client.line("CLIENT LIST").text();
        assert_eq!(list.matches(" name=worker ").count(), 3, "{list}");
        assert!(
            list.starts_with("id=") && !list.contains("larder-gateway"),
            "{list}"
        );
    }

    workers[1].send(&["BLPOP", &key_of(cluster, 2), "0"]);
    cluster.wait("the worker is unblocked", || {
        admin.line(&format!("CLIENT UNBLOCK {}", ids[1])).integer() == 1
    });
    workers[1].expect("nil");

    admin.check("CLIENT PAUSE 600000 WRITE", "OK");
    workers[2].send(&["SET", &key_of(cluster, 2), "v"]);
    cluster.wait("the write is paused", || {
        let line = admin.line(&format!("CLIENT LIST ID {}", ids[2])).text();
        line.contains(" flags=b ")
    });
    admin.check("CLIENT UNPAUSE", "OK");
    workers[2].expect("OK");

    admin.check(&format!("CLIENT KILL ID {}", ids[2]), "1");
    assert!(workers[2].is_closed_by_server());
    let info = workers[1].line("CLIENT INFO").text();
    let address = info
        .split(' ')
        .find_map(|field| field.strip_prefix("addr="));
    admin.check(&format!("CLIENT KILL {}", address.expect("a field")), "OK");
    assert!(workers[1].is_closed_by_server());
    admin.check("CLIENT KILL 192.0.2.1:1", "-ERR No such client");
    workers[0].check("PING", "PONG");

    assert!(admin.line("CLIENT KILL TYPE normal SKIPME no").integer() >= 2);
    assert!(admin.is_closed_by_server());
}

fn check_reports(cluster: &Cluster) {
    let keys = [0, 1, 2].map(|number| format!("page:{{{}}}", key_of(cluster, number)));
    for mut client in [connect(cluster, 0), connect(cluster, 1).hello3()] {
        client.check_all(
            "PREFIX SET page: TTL 100           => OK
             PREFIX RESETSTAT                   => OK
             CONFIG RESETSTAT                   => OK
             ACL LOG RESET                      => OK
             CONFIG SET slowlog-log-slower-than 0 => OK",
        );
        for (key, mut other) in keys.iter().zip(at_each_gateway(cluster)) {
            client.check_all(&format!("SET {key} v => OK\nSTRLEN {key} => 1"));
            assert!(other.line("AUTH nobody wrong").is_error());
        }
        client.check("CONFIG SET slowlog-log-slower-than -1", "OK");

        let slow = client.line("SLOWLOG GET -1");
        assert_eq!(slow.to_string().matches("STRLEN").count(), 3, "{slow}");
        client.check("SLOWLOG LEN", &slow.items().len().to_string());
        assert_eq!(client.line("SLOWLOG GET 2").items().len(), 2);
        client.check_all("SLOWLOG RESET => OK\nSLOWLOG GET => []\nLATENCY LATEST => []");

        assert_eq!(client.line("ACL LOG").items().len(), 3);
        let histogram = client.line("LATENCY HISTOGRAM strlen").to_string();
        assert!(
            histogram.replace(": ", ", ").contains(r#""calls", 3,"#),
            "{histogram}"
        );
        let rows = client.line("PREFIX STATS page:");
        let rule = rows.items()[0].to_string().replace("\": ", "\", ");
        assert!(
            rule.contains(r#""hits", 3,"#) && rule.contains(r#""keys", 3,"#),
            "{rule}"
        );
    }
}

fn check_refusals(cluster: &Cluster) {
    let mut client = connect(cluster, 1);
    let way = format!("the port of that node, such as {}", cluster.address(1));
    for line in ["SHUTDOWN", "MONITOR", "MEMORY STATS", "CONFIG REWRITE"] {
        let reply = client.line(line).to_string();
        assert!(
            reply.starts_with("-ERR") && reply.ends_with(&way),
            "{reply}"
        );
    }
    let reply = client.line("CONFIG SET cluster-weight 2").to_string();
    assert!(reply.contains("at the port of the node"), "{reply}");
}

fn check_settings(cluster: &Cluster) {
    let mut admin = connect(cluster, 0);
    admin.check("CONFIG SET timeout 77 maxmemory-policy allkeys-lfu", "OK");
    for mut client in at_each_gateway(cluster) {
        client.check("CONFIG GET timeout", r#"["timeout", "77"]"#);
    }

    let mut node = cluster.connect(2);
    node.check("CONFIG SET requirepass secret", "OK");
    cluster.wait("the status names the open nodes", || {
        admin
            .line("OVERVIEW")
            .text()
            .contains("requirepass is set on")
    });

    admin.check("CONFIG SET requirepass secret", "OK");
    for number in 0..3 {
        let mut stranger = Client::connect(gateway(cluster, number)).expect("the gateway");
        stranger.check("GET k", "-NOAUTH Authentication required.");
    }
}
