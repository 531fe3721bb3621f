//! The gateway of a node without a lease holds the requests for its own slots like all others.

use larder::base::clock::millis;
use larder::base::slot::slot_of;
use larder::config::Config;

use super::{DELIVERY_MS, Scenario};
use crate::SETTLE_MS;
use crate::host::NODE_TIMEOUT_MS;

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
