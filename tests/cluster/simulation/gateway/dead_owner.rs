//! The failure of an owner reaches the clients of other gateways as a pause or a closed connection,
//! never as an error.

use std::mem::swap;
use std::sync::Arc;
use std::task::Poll;

use larder::base::slot::slot_of;

use super::{CLOSED, DELIVERY_MS, FREEZE_MS, Scenario};
use crate::host::NODE_TIMEOUT_MS;
use crate::{STEP_MS, case_of};

pub fn a_blocked_command_blocks_again_at_the_next_owner(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let queue = scenario.tag_of(scenario.victim);
    let mut worker = scenario.connect(scenario.survivors[0]);
    let mut timed = scenario.connect(scenario.survivors[1]);
    worker.send(&format!("BRPOP {queue} 0"));
    timed.send(&format!("BZPOPMIN {queue}ranks 1"));
    scenario.world.pass(DELIVERY_MS);
    scenario.fail();
    assert_eq!(scenario.reply(&mut timed), "nil");
    scenario.check_at_survivor(&format!("LPUSH {queue} job"), &["1"]);
    assert_eq!(
        scenario.reply(&mut worker),
        format!(r#"["{queue}", "job"]"#)
    );
}

/// The owner returns before it is declared dead. Its old kernel has acknowledged the requests, so
/// no reset ends their links.
pub fn no_request_waits_for_a_process_that_has_lost_power(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let tag = scenario.tag_of(scenario.victim);
    let [mut worker, mut writer] = [(); 2].map(|()| scenario.connect(scenario.survivors[0]));
    worker.send(&format!("BRPOP {tag} 0"));
    scenario.check(&mut writer, &format!("SET {tag}page old"), &["OK"]);
    scenario.world.pass(DELIVERY_MS);
    scenario.world.hosts[scenario.victim].is_busy = true;
    writer.send(&format!("SET {tag}page new"));
    scenario.world.pass(DELIVERY_MS);
    scenario.cut_power();
    scenario.world.hosts[scenario.victim].is_busy = false;
    scenario.restart();
    let began_ms = scenario.world.now_ms();
    assert_eq!(scenario.reply(&mut writer), CLOSED);
    scenario.check_at_survivor(
        &format!("GET {tag}page\nLPUSH {tag} job"),
        &[r#""old""#, "1"],
    );
    assert_eq!(scenario.reply(&mut worker), format!(r#"["{tag}", "job"]"#));
    let took_ms = scenario.world.now_ms() - began_ms;
    assert!(
        took_ms < FREEZE_MS,
        "the clients have waited for {took_ms} ms"
    );
}

/// Lets the victim fail with each pipeline in flight, on a connection of its own, and compares the
/// replies. `@` is a hash tag of the victim, and `%` one of the gateway's node.
fn fail_in_flight(scenario: &mut Scenario, pipelines: &[(&str, &[&str])]) {
    let far = scenario.tag_of(scenario.victim);
    let near = scenario.tag_of(scenario.survivors[0]);
    // This opens the links for reads and for writes.
    scenario.check_at_each_worker(&format!("GET {far}a"), &["nil"]);
    scenario.check_at_each_worker(&format!("DEL {far}a"), &["0"]);
    scenario.check_at_survivor(&format!("MSETNX {far}a 1 {far}b 1 {far}c 1"), &["1"]);
    scenario.world.hosts[scenario.victim].is_busy = true;
    let mut clients = Vec::new();
    for (lines, _) in pipelines {
        let mut client = scenario.connect(scenario.survivors[0]);
        client.send(&lines.replace('@', &far).replace('%', &near));
        clients.push(client);
    }
    scenario.world.pass(DELIVERY_MS);
    scenario.fail();
    scenario.world.hosts[scenario.victim].is_busy = false;
    for (client, (lines, replies)) in clients.iter_mut().zip(pipelines) {
        for expected in *replies {
            assert_eq!(scenario.reply(client), *expected, "{lines}");
        }
    }
}

pub fn reads_are_repeated_in_order(seed: u64) {
    fail_in_flight(
        &mut Scenario::new(seed),
        &[
            ("GET @a\nEXISTS @w\nSTRLEN @b", &[r#""1""#, "0", "1"]),
            ("SET %y 2\nMGET @c %y", &["OK", r#"["1", "2"]"#]),
            // The owner has granted no reservation, so nothing was written.
            ("MSET @y 1 %z 2\nMGET @y %z", &["OK", r#"["1", "2"]"#]),
        ],
    );
}

pub fn writes_close_the_connection_after_the_earlier_replies(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let [tag, other_tag] = scenario.tags_of(scenario.victim);
    fail_in_flight(
        &mut scenario,
        &[
            ("INCR %n\nINCR @n\nPING", &["1", CLOSED]),
            ("SET @lock me NX\nSET @later 1", &[CLOSED]),
            ("EXPIRE @a 100 NX", &[CLOSED]),
            ("MULTI\nSET @x 1\nEXEC", &["OK", "QUEUED", CLOSED]),
            // A second run could undo what another client has written, such as the next lock.
            ("DEL @c", &[CLOSED]),
            ("SET @y 1\nINCR @y", &[CLOSED]),
            ("GETEX @c EX 100", &[CLOSED]),
            // A repeated read could see the write behind it.
            ("DEL @w\nGET @b\nSET @b 2", &[CLOSED]),
            // The DEL may have run, but is dropped with the connection.
            (&format!("SET @z 1\nINCR {other_tag}\nDEL @z"), &[CLOSED]),
        ],
    );
    scenario.wait_for_failover();
    scenario.wait_for_return();
    let lines = format!("EXISTS {tag}n {tag}lock {tag}later {tag}x {tag}y {tag}z");
    scenario.check_at_survivor(&lines, &["0"]);
    scenario.check_at_survivor(&format!("TTL {tag}c"), &["-1"]);
}

pub fn no_blocked_pop_is_repeated_if_all_writes_wait_for_replicas(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.check_at_survivor("CONFIG SET cluster-write-acks all", &["OK"]);
    let queue = scenario.tag_of(scenario.victim);
    let mut worker = scenario.connect(scenario.survivors[0]);
    worker.send(&format!("BRPOP {queue} 0"));
    scenario.world.pass(DELIVERY_MS);
    scenario.fail();
    assert_eq!(scenario.reply(&mut worker), CLOSED);
}

pub fn busy_readers_notice_only_a_pause(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let tags = [0, 1, 2].map(|number| scenario.tag_of(number));
    let mut clients = Vec::new();
    for tag in &tags {
        scenario.check_at_survivor(&format!("HSET {tag}read field value"), &["1"]);
        for gateway in &scenario.survivors {
            let lines = format!("HGETALL {tag}read\nTYPE {tag}read\nEXISTS {tag}none none");
            clients.push((scenario.connect(*gateway), lines, Vec::new()));
        }
    }
    let began_ms = scenario.world.now_ms();
    let mut failure_ms = Some(began_ms + DELIVERY_MS + scenario.world.rng.below(DELIVERY_MS));
    // The victim of a freeze returns in this time.
    while scenario.world.now_ms() < began_ms + FREEZE_MS + NODE_TIMEOUT_MS {
        for (client, lines, missing) in &mut clients {
            while let Poll::Ready(reply) = client.poll_reply() {
                assert_eq!(
                    reply.map(|reply| reply.to_string()).as_deref(),
                    missing.pop(),
                    "{lines}"
                );
            }
            if missing.is_empty() {
                client.send(lines);
                *missing = vec!["0", "hash", r#"["field", "value"]"#];
            }
        }
        scenario.world.step();
        if failure_ms
            .take_if(|at_ms| scenario.world.now_ms() >= *at_ms)
            .is_some()
        {
            scenario.fail();
        }
    }
    for (client, _, missing) in &mut clients {
        while let Some(expected) = missing.pop() {
            assert_eq!(scenario.reply(client), expected);
        }
    }
}

/// Each client writes 1, 2, 3 and so on. After a timeout, it sends the next number to the other
/// gateway.
pub fn the_last_acknowledged_write_of_a_client_that_retries_stays(seed: u64) {
    const CLIENTS: usize = 10;
    let mut scenario = Scenario::new(seed);
    let tag = scenario.tag_of(scenario.victim);
    scenario.fail();
    let mut acknowledged = [None; CLIENTS];
    for number in 0..100 {
        let mut waiting = Vec::new();
        for key in (0..CLIENTS).filter(|key| acknowledged[*key].is_none()) {
            let mut client = scenario.connect(scenario.survivors[(key + number) % 2]);
            client.send(&format!("SET {tag}{key} {number}"));
            waiting.push((key, client));
        }
        scenario
            .world
            .pass(case_of(seed / 4, &[100, 105, 150, 155]));
        for (key, mut client) in waiting {
            if let Poll::Ready(reply) = client.poll_reply() {
                assert_eq!(reply.expect("an open connection").to_string(), "OK");
                acknowledged[key] = Some(number);
            }
        }
        // A new connection takes as long as a message between nodes. This client goes on at the
        // gateway of another node, which knows nothing of its write on the wire.
        scenario.world.pass(STEP_MS);
    }
    for (key, number) in acknowledged.into_iter().enumerate() {
        let number = number.expect("a write has succeeded");
        scenario.check_at_survivor(&format!("GET {tag}{key}"), &[&format!("\"{number}\"")]);
    }
}

pub fn the_input_behind_a_held_request_is_dropped_when_its_client_leaves(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let far = scenario.tag_of(scenario.victim);
    let near = scenario.tag_of(scenario.survivors[0]);
    scenario.check_at_survivor(&format!("MSETNX {far} 1 {far}purged 1"), &["1"]);
    scenario.fail();
    let mut clients = Vec::new();
    for held in [
        "DBSIZE",
        "PURGE MATCH *purged",
        "PUBSUB CHANNELS",
        "RENAME @ other",
        "WATCH @",
    ] {
        let lines = format!("{}\nSADD {near} '{held}'", held.replace('@', &far));
        let mut client = scenario.connect(scenario.survivors[0]);
        client.send(&lines);
        client.close_sending();
        clients.push(client);
    }
    scenario.wait_for_failover();
    scenario.wait_for_return();
    // The purge itself goes on, because a late one causes only misses.
    scenario.check_at_survivor(
        &format!("SMEMBERS {near}\nKEYS *"),
        &["[]", &format!(r#"["{far}"]"#)],
    );
}

/// The first use of a database waits for its placement, which is no outage.
pub fn a_client_that_leaves_can_move_a_key_to_a_new_database(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.check_at_survivor("SET key 1", &["OK"]);
    scenario.connect(scenario.survivors[0]).send("MOVE key 5");
    scenario.world.pass(NODE_TIMEOUT_MS);
    scenario.check_at_survivor("SELECT 5\nGET key", &["OK", r#""1""#]);
}

pub fn a_held_request_needs_the_present_permissions(seed: u64) {
    let mut scenario = Scenario {
        kills: true,
        ..Scenario::new(seed)
    };
    let key = scenario.tag_of(scenario.victim);
    scenario.check_at_survivor("ACL SETUSER shop on nopass ~* +@all", &["OK"]);
    let mut single = scenario.connect(scenario.survivors[0]);
    let mut transaction = scenario.connect(scenario.survivors[0]);
    scenario.fail();
    scenario.check(&mut single, &format!("AUTH shop any\nSET {key} 1"), &["OK"]);
    scenario.check(
        &mut transaction,
        &format!("AUTH shop any\nMULTI\nINCR {key}\nEXEC"),
        &["OK", "OK", "QUEUED"],
    );

    // If the victim was the leader, the change waits for the same election as the failover. The
    // held requests could rightly run before it.
    let [gateway, other] = [0, 1].map(|at| scenario.survivors[at]);
    scenario.world.hosts[gateway].is_busy = true;
    scenario.check(
        &mut scenario.connect(other),
        "ACL SETUSER shop resetkeys",
        &["OK"],
    );
    scenario.world.hosts[gateway].is_busy = false;

    for client in [&mut single, &mut transaction] {
        let reply = scenario.reply(client);
        assert!(reply.starts_with("-NOPERM "), "{reply}");
    }
    scenario.wait_for_failover();
    scenario.check_at_survivor(&format!("GET {key}"), &["nil"]);
}

pub fn a_held_write_is_dropped_when_its_client_leaves(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let tag = scenario.tag_of(scenario.victim);
    scenario.check_at_survivor(&format!("MSETNX {tag}a 1 {tag}b 1 {tag}c 1"), &["1"]);
    scenario.fail();

    let clients = ["DEL @a", "SET @b 2", "INCR @c"].map(|line| {
        let mut client = scenario.connect(scenario.survivors[0]);
        client.send(&line.replace('@', &tag));
        client
    });
    scenario.world.pass(DELIVERY_MS);
    drop(clients);

    scenario.wait_for_failover();
    scenario.wait_for_return();
    scenario.check_at_survivor(
        &format!("MGET {tag}a {tag}b {tag}c"),
        &[r#"["1", "1", "1"]"#],
    );
}

/// The client of the first write has left, so the second write waits behind it, and is never sent
/// to the frozen owner. The second client leaves just after the failover, while the gateway
/// connects to the next owner.
pub fn a_write_that_has_waited_for_its_turn_is_dropped_when_its_client_leaves(seed: u64) {
    // The odd seed makes a follower the victim.
    let mut scenario = Scenario {
        kills: false,
        ..Scenario::new(2 * seed + 1)
    };
    let key = scenario.tag_of(scenario.victim);
    let slot = slot_of(key.as_bytes());
    let table = Arc::clone(scenario.world.seen.newest());
    let replica = table.in_sync(slot.number()).next().expect("a replica");
    let [mut gateway, mut successor] = [0, 1].map(|at| scenario.survivors[at]);
    if scenario.world.hosts[gateway].node().expect("it runs").id() == replica.id {
        swap(&mut gateway, &mut successor);
    }

    scenario.fail();
    scenario.connect(gateway).send(&format!("SET {key} 1"));
    scenario.world.pass(DELIVERY_MS);
    let mut client = scenario.connect(gateway);
    client.send(&format!("SET {key} 2"));

    scenario
        .world
        .wait(FREEZE_MS, "the replica takes over", |world| {
            let served = world.hosts[successor].served();
            served.is_some_and(|served| served.contains(slot))
        });
    scenario.world.step();
    assert!(client.poll_reply().is_pending());
    drop(client);

    scenario.wait_for_return();
    scenario.check_at_survivor(&format!("GET {key}"), &["nil"]);
}

/// The held requests of a slot do not take a round trip each.
pub fn a_held_pipeline_goes_on_right_after_the_failover(seed: u64) {
    const REQUESTS: usize = 200;
    let mut scenario = Scenario::new(seed);
    let key = scenario.tag_of(scenario.victim);
    let mut client = scenario.connect(case_of(seed / 4, &scenario.survivors));
    scenario.fail();
    client.send(&vec![format!("INCR {key}"); REQUESTS].join("\n"));
    scenario.wait_for_failover();

    let began_ms = scenario.world.now_ms();
    let counts: Vec<String> = (1..=REQUESTS).map(|count| count.to_string()).collect();
    assert_eq!(scenario.replies(&mut client, REQUESTS), counts);
    let took_ms = scenario.world.now_ms() - began_ms;
    assert!(took_ms <= 2 * DELIVERY_MS, "the replies took {took_ms} ms");
}
