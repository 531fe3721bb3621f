//! A subscriber at one gateway gets the keyspace events of all nodes, once each.

use std::sync::atomic::Ordering;

use super::connection::Connection;
use super::{DELIVERY_MS, Scenario};
use crate::host::{Host, NODE_TIMEOUT_MS};
use crate::{SETTLE_MS, World};

/// Number of keys in a round of changes, spread over the slots.
const KEYS: usize = 30;
const PATTERN: &str = "__keyevent@0__:*";

impl Scenario {
    /// Turns these classes of events on, and subscribes to them at a surviving gateway.
    fn subscribe_to_events(&mut self, classes: &str) -> Connection {
        let mut subscriber = self.connect(self.survivors[1]);
        let lines = format!("CONFIG SET notify-keyspace-events E{classes}\nPSUBSCRIBE {PATTERN}");
        self.check(
            &mut subscriber,
            &lines,
            &["OK", &format!(r#"["psubscribe", "{PATTERN}", 1]"#)],
        );
        subscriber
    }

    /// Sets all keys through the other surviving gateway.
    fn set_keys(&mut self, options: &str) {
        let lines: Vec<String> = (0..KEYS)
            .map(|key| format!("SET {key} v {options}"))
            .collect();
        self.check_at_survivor(&lines.join("\n"), &["OK"; KEYS]);
    }

    /// Expects exactly one event for each key.
    #[track_caller]
    fn expect_events(&mut self, subscriber: &mut Connection, event: &str) {
        let messages: Vec<String> = (0..KEYS).map(|_| self.reply(subscriber)).collect();
        for key in 0..KEYS {
            assert!(
                messages.contains(&message(event, &key.to_string())),
                "{key} is not in {messages:?}"
            );
        }
        self.expect_no_event(subscriber);
    }

    #[track_caller]
    fn expect_no_event(&mut self, subscriber: &mut Connection) {
        self.world.pass(DELIVERY_MS);
        self.check(subscriber, "PING", &[r#"["pong", ""]"#]);
    }
}

fn message(event: &str, key: &str) -> String {
    format!(r#"["pmessage", "{PATTERN}", "__keyevent@0__:{event}", "{key}"]"#)
}

fn records_no_events(world: &World) -> bool {
    world
        .hosts
        .iter()
        .filter_map(Host::node)
        .all(|node| node.hub().keyspace_events.enabled_classes() == 0)
}

pub fn keyspace_events_arrive_once_while_nodes_fail_return_and_join(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let mut subscriber = scenario.subscribe_to_events("$");
    let mut play_round = |scenario: &mut Scenario| {
        scenario.set_keys("");
        scenario.expect_events(&mut subscriber, "set");
    };
    play_round(&mut scenario);
    scenario.fail();
    scenario.wait_for_failover();
    play_round(&mut scenario);
    if scenario.kills {
        scenario.world.hosts[scenario.victim].restart(&mut scenario.world.sim);
    }
    scenario.world.add_host();
    let deadline_ms = scenario.world.now_ms() + SETTLE_MS;
    while scenario.world.seen.missing(&scenario.world.hosts).is_some() {
        assert!(
            scenario.world.now_ms() < deadline_ms,
            "the cluster does not become healthy"
        );
        play_round(&mut scenario);
    }
    play_round(&mut scenario);
}

/// Replicas keep expired keys for a while, and one that becomes the owner in that time must not
/// report them again.
pub fn keyspace_events_report_an_expiry_once_although_its_slot_moves(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let mut subscriber = scenario.subscribe_to_events("x");
    scenario.set_keys("PX 200");
    scenario.expect_events(&mut subscriber, "expired");
    scenario.world.hosts[scenario.victim].stop();
    scenario.wait_for_failover();
    scenario.world.pass(2 * NODE_TIMEOUT_MS);
    scenario.expect_no_event(&mut subscriber);
}

pub fn keyspace_events_flow_only_from_a_subscription_to_its_end(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.check_at_survivor("CONFIG SET notify-keyspace-events E$", &["OK"]);
    let key = scenario.tag_of(scenario.victim);
    for _ in 0..2 {
        scenario
            .world
            .wait(SETTLE_MS, "no node records events", records_no_events);
        let mut subscriber = scenario.subscribe_to_events("$");
        // No time passes between the reply and this write.
        scenario.world.hosts[scenario.victim]
            .ask(&["SET", &key, "v"])
            .expect("the node serves");
        assert_eq!(scenario.reply(&mut subscriber), message("set", &key));
    }
    let bystander = scenario.world.hosts[scenario.survivors[0]]
        .node()
        .expect("the process runs");
    assert_eq!(
        bystander
            .hub()
            .pubsub
            .forward
            .counts
            .received
            .load(Ordering::Relaxed),
        0
    );
}

/// A subscription waits neither for a failover nor for a leader, and the node learns of it
/// when it returns.
pub fn keyspace_events_come_from_a_node_that_missed_the_subscription(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.check_at_survivor("CONFIG SET notify-keyspace-events E$", &["OK"]);
    scenario.fail();
    let mut subscriber = scenario.connect(scenario.survivors[1]);
    subscriber.send(&format!("PSUBSCRIBE {PATTERN}"));
    scenario
        .world
        .wait(NODE_TIMEOUT_MS, "the client is subscribed", |_| {
            subscriber.poll_reply().is_ready()
        });
    if scenario.kills {
        scenario.world.hosts[scenario.victim].restart(&mut scenario.world.sim);
    }
    scenario.wait_for_return();
    scenario.world.settle(SETTLE_MS);
    scenario.set_keys("");
    scenario.expect_events(&mut subscriber, "set");
}

pub fn keyspace_events_of_other_nodes_do_not_reach_the_client_port(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let mut subscriber = scenario.subscribe_to_events("$");
    let here = scenario.survivors[1];
    scenario.world.hosts[here]
        .ask(&["PSUBSCRIBE", PATTERN])
        .expect("the node serves");
    let keys = [here, scenario.victim].map(|number| scenario.tag_of(number));
    for key in &keys {
        scenario.check_at_survivor(&format!("SET {key} v"), &["OK"]);
        assert_eq!(scenario.reply(&mut subscriber), message("set", key));
    }
    let received = scenario.world.hosts[here]
        .ask(&["PING"])
        .expect("the node serves");
    assert_eq!(
        keys.map(|key| received.contains(&key)),
        [true, false],
        "{received}"
    );
}
