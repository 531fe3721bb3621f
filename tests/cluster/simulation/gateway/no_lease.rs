//! The gateway of a node without a lease holds the requests for its own slots like all others.
//! The client port holds them, too, but for a shorter time.

use std::task::Poll;

use larder::base::clock::millis;
use larder::base::slot::slot_of;
use larder::config::Config;

use super::connection::Port;
use super::{CLOSED, DELIVERY_MS, FREEZE_MS, Scenario};
use crate::freezes::Freeze;
use crate::host::NODE_TIMEOUT_MS;
use crate::{SETTLE_MS, case_of};

impl Scenario {
    /// Freezes the other nodes, and waits until the lease of the first survivor has ended.
    fn end_lease(&mut self, for_ms: u64) {
        let gateway = self.survivors[0];
        for other in self.world.all_except(&[gateway]) {
            self.world.freeze(other, for_ms);
        }
        self.world.wait(SETTLE_MS, "the lease ends", |world| {
            !world.hosts[gateway].is_leased()
        });
    }
}

pub fn requests_wait_until_their_node_has_a_lease_again(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let tag = scenario.tag_of(scenario.survivors[0]);
    scenario.check_at_survivor(&format!("RPUSH {tag}queue job"), &["1"]);
    scenario.end_lease(2 * NODE_TIMEOUT_MS);
    let mut clients = Vec::new();
    for (lines, replies) in [
        ("INCR @n\nGET @n", &["1", r#""1""#][..]),
        ("PING", &["PONG"]),
        (
            "WATCH @w\nMULTI\nINCR @w\nEXEC",
            &["OK", "OK", "QUEUED", "[1]"],
        ),
        (
            "BLMOVE @queue @taken LEFT LEFT 0\nLLEN @taken",
            &[r#""job""#, "1"],
        ),
        (
            "EVAL \"return redis.call('incr', KEYS[1])\" 1 @s\nINCR @s",
            &["1", "2"],
        ),
    ] {
        let mut client = scenario.connect(scenario.survivors[0]);
        client.send(&lines.replace('@', &tag));
        scenario.world.pass(DELIVERY_MS);
        assert!(client.poll_reply().is_pending(), "{lines}");
        clients.push((client, lines, replies));
    }
    for (mut client, lines, replies) in clients {
        for expected in replies {
            assert_eq!(scenario.reply(&mut client), *expected, "{lines}");
        }
    }
}

/// Replies wait for a replica through a long freeze. Their connections must stay open, both with a
/// `timeout` and after QUIT.
pub fn a_client_whose_reply_is_held_is_not_idle(seed: u64) {
    // A worker checks one client for idleness every 100 ms. With so few clients, it checks the same
    // one before and after the freeze. The replies are held for `BEFORE_MS` and `AFTER_MS` around
    // the freeze. With a longer sum, the client port would give up waiting for a lease.
    const CLIENTS: usize = 3;
    const BEFORE_MS: u64 = 400;
    const AFTER_MS: u64 = 300;

    let mut scenario = Scenario::new(seed);
    let node = scenario.survivors[0];
    let key = scenario.tag_of(node);
    let port = case_of(seed, &Port::ALL);
    let quits = case_of(seed / 2, &[true, false]);
    scenario.check_at_survivor(&format!("SET {key} 1"), &["OK"]);
    if !quits {
        scenario.check_at_survivor("CONFIG SET timeout 10", &["OK"]);
    }
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|_| scenario.connect_to(node, port))
        .collect();
    scenario.world.pass(DELIVERY_MS);

    for other in scenario.world.all_except(&[node]) {
        scenario.world.freeze(other, BEFORE_MS + AFTER_MS);
    }
    for client in &mut clients {
        client.send(&format!("SET {key} 2"));
        if quits {
            client.send("QUIT");
        }
    }
    scenario.world.pass(BEFORE_MS);
    let freeze = Freeze {
        for_ms: 60_000,
        advances_timers: true,
    };
    freeze.happen();

    for client in &mut clients {
        assert_eq!(scenario.reply(client), "OK", "{port:?}, quits: {quits}");
    }
}

pub fn requests_fail_at_once_while_an_outage_outlasts_the_hold(seed: u64) {
    const PAUSE_MS: u64 = 2_000;
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let tag = scenario.tag_of(gateway);
    let hold_ms = millis(Config::default().gateway_hold());
    scenario.end_lease(4 * hold_ms);
    let node = scenario.world.hosts[gateway]
        .node()
        .expect("the process runs");
    let name = node
        .ownership()
        .table()
        .member(node.id())
        .expect("a member")
        .name
        .clone();
    let error = |subject: &str| {
        format!(
            "-CLUSTERDOWN {subject} waits for node {name}, which has no lease; see larder cluster status"
        )
    };
    let of_slot = error(&format!("Slot {}", slot_of(tag.as_bytes()).number()));
    let mut unplaced = scenario.connect(gateway);
    scenario.check(&mut unplaced, "SELECT 1\nGET key", &["OK"]);
    // After a pause without a failure, the next request has a hold of its own.
    for _ in 0..2 {
        let began_ms = scenario.world.now_ms();
        let mut client = scenario.connect(gateway);
        client.send(&format!("GET {tag}"));
        scenario.world.pass(DELIVERY_MS);
        // A step of the wall clock changes no deadline.
        scenario.world.hosts[gateway].wall_ahead_ms += 3_600_000;
        scenario.check(
            &mut client,
            &format!("GET {tag}\nPING"),
            &[&of_slot, &of_slot, &error("The command")],
        );
        let waited_ms = scenario.world.now_ms() - began_ms;
        assert!(
            (hold_ms..hold_ms + DELIVERY_MS).contains(&waited_ms),
            "{waited_ms} ms"
        );
        scenario.world.pass(PAUSE_MS);
    }
    let not_placed = "-CLUSTERDOWN The cluster could not place the new database on a node; see larder cluster status";
    assert_eq!(scenario.reply(&mut unplaced), not_placed);
}

/// Cluster clients can go to another node, so they must not wait as long as those of a gateway.
pub fn a_node_that_is_cut_off_sends_its_cluster_clients_away(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let victim = scenario.victim;
    let key = scenario.tag_of(victim);
    let mut writer = scenario.connect_to(victim, Port::Client);
    scenario.check(&mut writer, &format!("INCR {key}"), &["1"]);

    // This write runs, and its reply waits for the replica.
    scenario.world.partition(&[victim], &scenario.survivors);
    writer.send(&format!("INCR {key}"));
    scenario.world.wait(SETTLE_MS, "the lease ends", |world| {
        !world.hosts[victim].is_leased()
    });
    let ended_ms = scenario.world.now_ms();

    let mut clients = vec![(writer, "INCR".to_owned(), CLOSED)];
    for line in [
        format!("GET {key}"),
        format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {key}"),
        "PUBLISH news lost".to_owned(),
        "CLUSTER SLOTS".to_owned(),
    ] {
        let mut client = scenario.connect_to(victim, Port::Client);
        client.send(&line);
        clients.push((client, line, "-CLUSTERDOWN "));
    }
    scenario.world.pass(NODE_TIMEOUT_MS / 2);
    for (client, line, _) in &mut clients {
        assert_eq!(client.poll_reply(), Poll::Pending, "{line} must still wait");
    }

    for (client, line, expected) in &mut clients {
        let reply = scenario.reply(client);
        assert!(reply.starts_with(*expected), "{line}: {reply}");
    }
    let waited_ms = scenario.world.now_ms() - ended_ms;
    assert!(
        waited_ms <= 3 * NODE_TIMEOUT_MS / 2,
        "the clients have waited for {waited_ms} ms"
    );

    // A later client has no wait of its own.
    let began_ms = scenario.world.now_ms();
    let mut late = scenario.connect_to(victim, Port::Client);
    late.send(&format!("GET {key}"));
    let reply = scenario.reply(&mut late);
    assert!(reply.starts_with("-CLUSTERDOWN "), "{reply}");
    assert!(scenario.world.now_ms() - began_ms <= DELIVERY_MS);
}

/// Publishers open a new connection for each message, at both ports. The subscriber stays connected
/// to another node, so nothing would tell it of a loss.
pub fn a_node_that_returns_acknowledges_no_message_that_is_lost(seed: u64) {
    let mut scenario = Scenario {
        kills: false,
        ..Scenario::new(seed)
    };
    let mut subscriber = scenario.connect(scenario.survivors[0]);
    scenario.check(
        &mut subscriber,
        "SUBSCRIBE news",
        &[r#"["subscribe", "news", 1]"#],
    );
    scenario.fail();
    scenario.world.pass(FREEZE_MS - DELIVERY_MS);
    assert_eq!(scenario.world.seen.deaths, 1, "the victim is declared dead");

    let mut publishers = Vec::new();
    let until_ms = scenario.world.now_ms() + 2 * NODE_TIMEOUT_MS;
    while scenario.world.now_ms() < until_ms {
        for port in Port::ALL {
            let message = format!("{port:?}:{}", scenario.world.now_ms());
            let mut publisher = scenario.connect_to(scenario.victim, port);
            publisher.send(&format!("PUBLISH news {message}"));
            publishers.push((publisher, message));
        }
        scenario.world.step();
    }

    let mut missing = Vec::new();
    for (mut publisher, message) in publishers {
        if scenario.reply(&mut publisher).parse::<u64>().is_ok() {
            missing.push(message);
        }
    }
    assert!(!missing.is_empty(), "no message is acknowledged");

    scenario.wait_for_return();
    while let Poll::Ready(received) = subscriber.poll_reply() {
        let received = received.expect("an open connection").items()[2].text();
        missing.retain(|message| *message != received);
    }
    assert!(
        missing.is_empty(),
        "acknowledged messages are lost: {missing:?}"
    );
}
