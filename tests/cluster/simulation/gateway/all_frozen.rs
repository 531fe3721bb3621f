//! A freeze of all machines is only a delay, at the gateway and at the client port. It causes no
//! error and no failover, closes no connection, and ends no script halfway.

use std::task::Poll;

use super::connection::{Connection, Port};
use super::{CLOSED, DELIVERY_MS, Scenario};
use crate::freezes::{self, Freeze, script_with_two_writes};
use crate::host::NODE_TIMEOUT_MS;
use crate::{SETTLE_MS, STEP_MS, case_of};

/// Number of rounds that each client does around a freeze.
const ROUNDS: u64 = 12;
/// An expected reply that stands for all but errors.
const ANY: &str = "*";

/// A client without a timeout, which repeats its requests and knows their replies. In both, `#`
/// stands for the number of the round.
struct PatientClient {
    /// Its node and port.
    place: String,
    connection: Connection,
    lines: String,
    replies: Vec<String>,
    /// The number of the last round that it has begun.
    round: u64,
    /// The replies that this round still lacks, the next one last.
    missing: Vec<String>,
}

impl PatientClient {
    /// Checks the replies that have arrived, and begins the next round, up to `last_round`.
    fn act(&mut self, last_round: u64, freeze: Freeze) {
        while !self.has_finished(last_round) {
            let Some(expected) = self.missing.last() else {
                self.begin_round();
                continue;
            };
            let Poll::Ready(reply) = self.connection.poll_reply() else {
                return;
            };

            let reply = reply.map_or(CLOSED.to_owned(), |reply| reply.to_string());
            let is_failure = reply == CLOSED || reply.starts_with('-');
            assert!(
                reply == *expected || expected == ANY && !is_failure,
                "{freeze:?}, {}: {:?} gets {reply} and not {expected}",
                self.place,
                self.lines
            );
            self.missing.pop();
        }
    }

    fn begin_round(&mut self) {
        self.round += 1;
        let round = self.round.to_string();
        if !self.lines.is_empty() {
            self.connection.send(&self.lines.replace('#', &round));
        }
        self.missing = self
            .replies
            .iter()
            .rev()
            .map(|reply| reply.replace('#', &round))
            .collect();
    }

    fn has_finished(&self, round: u64) -> bool {
        self.round == round && self.missing.is_empty()
    }
}

/// The way of a client to its keys.
#[derive(Clone, Copy, Debug)]
struct Way {
    node: usize,
    port: Port,
    owner: usize,
}

impl Scenario {
    /// Both ports of each node for its own keys, and its gateway for the keys of the next node.
    fn ways(&self) -> Vec<Way> {
        let count = self.world.hosts.len();
        let mut ways = Vec::new();
        for node in 0..count {
            ways.extend(Port::ALL.map(|port| Way {
                node,
                port,
                owner: node,
            }));
            if count > 1 {
                ways.push(Way {
                    node,
                    port: Port::Gateway,
                    owner: (node + 1) % count,
                });
            }
        }
        ways
    }

    /// A prefix for keys that only the clients of this way use.
    fn prefix_of(&self, way: Way) -> String {
        format!("{}{}:{:?}:", self.tag_of(way.owner), way.node, way.port)
    }

    /// Clients that count, run transactions and scripts, pass jobs through a queue, and publish.
    fn patient_clients(&mut self, way: Way) -> Vec<PatientClient> {
        let prefix = self.prefix_of(way);
        let client = |connection, lines: &str, replies: &[&str]| PatientClient {
            place: format!("{way:?}"),
            connection,
            lines: lines.replace('@', &prefix),
            replies: replies
                .iter()
                .map(|reply| reply.replace('@', &prefix))
                .collect(),
            round: 0,
            missing: Vec::new(),
        };

        let mut subscriber = self.connect_to(way.owner, way.port);
        self.check(
            &mut subscriber,
            &format!("SUBSCRIBE {prefix}news"),
            &[&format!(r#"["subscribe", "{prefix}news", 1]"#)],
        );
        let mut clients = vec![client(subscriber, "", &[r##"["message", "@news", "#"]"##])];

        let script = script_with_two_writes("INCRBY", &["@c", "@d"].map(str::to_owned), 1);
        for (lines, replies) in [
            ("INCR @count", &["#"][..]),
            (
                "MULTI\nINCR @a\nINCR @b\nEXEC",
                &["OK", "QUEUED", "QUEUED", "[#, #]"],
            ),
            (&script, &["[#, #]"]),
            ("BLPOP @jobs 0", &[r##"["@jobs", "#"]"##]),
            ("RPUSH @jobs #", &[ANY]),
            ("PUBLISH @news #", &[ANY]),
        ] {
            clients.push(client(self.connect_to(way.node, way.port), lines, replies));
        }
        if way.port == Port::Client {
            clients.push(client(
                self.connect_to(way.node, way.port),
                "CLUSTER SLOTS",
                &[ANY],
            ));
        }
        clients
    }

    /// Waits until the cluster has got over a freeze, and checks that no node was declared dead.
    #[track_caller]
    fn assert_no_failover(&mut self, freeze: Freeze) {
        self.world.pass(NODE_TIMEOUT_MS);
        self.world.settle(SETTLE_MS);
        assert_eq!(
            self.world.seen.deaths, 0,
            "{freeze:?} has caused a failover"
        );
    }
}

/// Lets freezes of all lengths meet busy clients, and others that are blocked all the time.
fn freeze_busy_clients(seed: u64, nodes: usize) {
    let mut scenario = Scenario::with_nodes(seed, nodes);
    let mut clients = Vec::new();
    let mut blocked = Vec::new();
    for way in scenario.ways() {
        clients.extend(scenario.patient_clients(way));
        let queue = format!("{}rare", scenario.prefix_of(way));
        let mut client = scenario.connect_to(way.node, way.port);
        client.send(&format!("BLPOP {queue} 0"));
        blocked.push((client, queue));
    }
    scenario.world.pass(DELIVERY_MS);

    for (number, for_ms) in (1_u64..).zip(freezes::LENGTHS_MS) {
        let freeze = Freeze {
            for_ms,
            advances_timers: (seed + number).is_multiple_of(2),
        };
        let last_round = number * ROUNDS;
        for _ in 0..=scenario.world.rng.below(ROUNDS / 2) {
            scenario.world.pass(STEP_MS);
            for client in &mut clients {
                client.act(last_round, freeze);
            }
        }

        freeze.happen();
        scenario
            .world
            .wait(SETTLE_MS, "all replies and messages arrive", |_| {
                for client in &mut clients {
                    client.act(last_round, freeze);
                }
                clients.iter().all(|client| client.has_finished(last_round))
            });
        scenario.assert_no_failover(freeze);
    }

    for (mut client, queue) in blocked {
        scenario.check(
            &mut scenario.connect(0),
            &format!("RPUSH {queue} job"),
            &["1"],
        );
        assert_eq!(
            scenario.reply(&mut client),
            format!(r#"["{queue}", "job"]"#)
        );
    }
}

pub fn a_freeze_of_the_only_node_is_only_a_delay(seed: u64) {
    freeze_busy_clients(seed, 1);
}

pub fn a_freeze_of_all_nodes_is_only_a_delay(seed: u64) {
    freeze_busy_clients(seed, 3);
}

/// The timeouts of blocked clients pass in the freeze. The gateway has not held their requests for
/// that time, so it must not see an outage, neither for them nor for other clients.
pub fn a_timeout_that_passes_in_a_freeze_causes_no_error(seed: u64) {
    let mut scenario = Scenario::new(seed);
    for advances_timers in [true, false] {
        let freeze = Freeze {
            for_ms: 60_000,
            advances_timers,
        };
        let mut blocked = Vec::new();
        let mut readers = Vec::new();
        for way in scenario.ways() {
            let key = format!("{}none", scenario.prefix_of(way));
            for command in [
                format!("BLPOP {key} 2"),
                format!("XREAD BLOCK 2000 STREAMS {key} $"),
            ] {
                let mut client = scenario.connect_to(way.node, way.port);
                client.send(&command);
                blocked.push((way, client));
            }
            readers.push((way, scenario.connect_to(way.node, way.port), key));
        }
        scenario.world.pass(1_000);

        freeze.happen();
        for (_, reader, key) in &mut readers {
            reader.send(&format!("GET {key}"));
        }

        let readers = readers.into_iter().map(|(way, reader, _)| (way, reader));
        for (way, mut client) in blocked.into_iter().chain(readers) {
            assert_eq!(scenario.reply(&mut client), "nil", "{freeze:?}, {way:?}");
        }
        scenario.assert_no_failover(freeze);
    }
}

/// A client that has sent QUIT or closed its sending side may take any time to read its last
/// replies, whether the node freezes or the client pauses. Only `timeout` cuts it off.
pub fn a_client_that_leaves_gets_its_last_replies(seed: u64) {
    // This is more than a simulated socket holds, so the reply waits for its client.
    const VALUE_BYTES: usize = 200_000;
    // A worker checks each of its clients within a second.
    const CHECK_MS: u64 = 1_500;
    const PAUSE_MS: u64 = 15_000;

    let mut scenario = Scenario::new(seed);
    let node = scenario.survivors[0];
    let key = scenario.tag_of(node);
    let port = case_of(seed, &Port::ALL);
    let write = format!("SETRANGE {key} {} x", VALUE_BYTES - 1);
    scenario.check_at_survivor(&write, &[&VALUE_BYTES.to_string()]);
    let [mut quitter, mut half_closed, mut idler] =
        [(); 3].map(|()| scenario.connect_to(node, port));
    for client in [&mut quitter, &mut idler] {
        client.send(&format!("GET {key}\nQUIT"));
    }
    half_closed.send(&format!("GET {key}"));
    half_closed.close_sending();
    scenario.world.pass(CHECK_MS);

    let freeze = Freeze {
        for_ms: 60_000,
        advances_timers: case_of(seed / 2, &[true, false]),
    };
    freeze.happen();
    scenario.world.pass(PAUSE_MS);

    assert!(scenario.reply(&mut half_closed) != CLOSED, "{freeze:?}");
    assert!(scenario.reply(&mut quitter) != CLOSED, "{freeze:?}");
    assert_eq!(scenario.reply(&mut quitter), "OK");

    scenario.check_at_survivor("CONFIG SET timeout 10", &["OK"]);
    scenario.world.pass(CHECK_MS);
    assert!(scenario.reply(&mut idler) == CLOSED, "{freeze:?}");
}

/// The script runs alone, and between two writes of a transaction.
pub fn a_script_that_meets_a_freeze_runs_to_its_end(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let victim = scenario.victim;
    for way in scenario.ways().into_iter().filter(|way| way.node == victim) {
        let prefix = scenario.prefix_of(way);
        let keys = ["a", "b"].map(|name| format!("{prefix}{name}"));
        let [first, second] = &keys;
        let script = script_with_two_writes("INCRBY", &keys, 1);
        let transaction = format!("MULTI\nINCR {first}\n{script}\nINCR {second}\nEXEC");
        let mut client = scenario.connect_to(way.node, way.port);

        for (lines, replies, count) in [
            (&script, &["[1, 1]"][..], 1),
            (
                &transaction,
                &["OK", "QUEUED", "QUEUED", "QUEUED", "[2, [3, 2], 3]"],
                3,
            ),
        ] {
            let freeze = Freeze::random(&mut scenario.world.rng, &freezes::LEASE_ENDING_MS);
            freeze.plan_for_next_script();
            client.send(lines);
            let received = scenario.replies(&mut client, replies.len());
            assert!(freezes::cancel_plan().is_none(), "no script has run");
            scenario.assert_no_failover(freeze);

            let values = format!(r#"["{count}", "{count}"]"#);
            scenario.check_at_survivor(&format!("MGET {first} {second}"), &[&values]);
            assert_eq!(received, replies, "{freeze:?}, {way:?}");
        }
    }
}
