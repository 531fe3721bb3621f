//! A node that was declared dead does nothing more for its old clients.

use super::{CLOSED, DELIVERY_MS, FREEZE_MS, Scenario};
use crate::case_of;
use crate::host::NODE_TIMEOUT_MS;

pub fn a_gateway_that_wakes_up_executes_no_old_input(seed: u64) {
    let mut scenario = Scenario {
        kills: false,
        ..Scenario::new(seed)
    };
    let tag = scenario.tag_of(scenario.survivors[0]);
    let own_tag = scenario.tag_of(scenario.victim);
    let requests = [
        format!("SET {tag}a old"),
        format!("SET {own_tag}a old"),
        format!("MSET {tag}b old {own_tag}b old"),
        format!("MULTI\nSET {tag}c old\nEXEC"),
        format!("EVAL \"return redis.call('SET', KEYS[1], 'old')\" 1 {tag}d"),
        format!("COPY {tag}lock copy"),
        format!("DEL {tag}lock"),
    ];
    let mut clients = requests
        .each_ref()
        .map(|_| scenario.connect(scenario.victim));
    scenario.check(&mut clients[0], &format!("GET {tag}a"), &["nil"]);
    scenario.fail();
    for (client, request) in clients.iter_mut().zip(&requests) {
        // The gateway never learns that this client has given up.
        client.send(request);
        // This one waits in the backlog, and closes its connection.
        scenario.connect(scenario.victim).send(request);
    }
    scenario.wait_for_failover();
    scenario.check_at_survivor(&format!("SET {tag}lock next NX"), &["OK"]);
    scenario.wait_for_return();
    scenario.check_at_survivor("KEYS *", &[&format!("[\"{tag}lock\"]")]);
    assert_eq!(scenario.reply(&mut clients[0]), CLOSED);
    scenario.check(
        &mut scenario.connect(scenario.victim),
        &format!("INCR {tag}new"),
        &["1"],
    );
}

pub fn the_workers_of_a_dead_gateway_take_no_jobs(seed: u64) {
    let mut scenario = Scenario {
        kills: false,
        ..Scenario::new(seed)
    };
    let queue = scenario.tag_of(scenario.survivors[0]);
    let mut worker = scenario.connect(scenario.victim);
    worker.send(&format!("BRPOP {queue} 0"));
    let owner = scenario.world.hosts[scenario.survivors[0]]
        .node()
        .expect("the process runs");
    scenario
        .world
        .wait(NODE_TIMEOUT_MS, "the worker waits", |_| {
            owner.hub().clients.blocked_count() == 1
        });
    scenario.fail();
    scenario.wait_for_failover();
    scenario.check_at_survivor(&format!("LPUSH {queue} job"), &["1"]);
    scenario.wait_for_return();
    scenario.check_at_survivor(&format!("LLEN {queue}"), &["1"]);
    assert_eq!(scenario.reply(&mut worker), CLOSED);
}

/// Without a quorum, all leases expire, but no node is declared dead.
pub fn a_gateway_that_only_lacks_its_lease_keeps_its_clients(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let key = scenario.tag_of(scenario.victim);
    let mut client = scenario.connect(scenario.survivors[0]);
    scenario.check(&mut client, &format!("INCR {key}"), &["1"]);
    for number in [scenario.victim, scenario.survivors[1]] {
        scenario.world.freeze(number, 2 * NODE_TIMEOUT_MS);
    }
    scenario.world.pass(NODE_TIMEOUT_MS + 2 * DELIVERY_MS);
    assert!(!scenario.world.hosts[scenario.survivors[0]].is_leased());
    scenario.check(&mut client, &format!("INCR {key}"), &["2"]);
}

/// The workers give up, as they do behind a load balancer. The shorter freeze causes no failover.
pub fn elements_that_a_suspended_gateway_has_not_taken_return(seed: u64) {
    const LIST: &str = r#"["a", "b", "c"]"#;
    const ZSET: &str = r#"["a", "1.5", "b", "2"]"#;
    let mut scenario = Scenario::new(seed);
    let tag = scenario.tag_of(scenario.survivors[0]);
    let pops = [
        "BLPOP @ 0",
        "BRPOP @ 0",
        "BLMPOP 0 1 @ LEFT COUNT 2",
        "BLMPOP 0 1 @ RIGHT",
        "BLMOVE @ @moved LEFT RIGHT 0",
        "BRPOPLPUSH @ @moved 0",
        "BZPOPMIN @ 0",
        "HELLO 3\nBZMPOP 0 1 @ MAX COUNT 2",
    ];
    let mut workers = Vec::new();
    let mut pushes = Vec::new();
    for (number, pop) in pops.into_iter().enumerate() {
        let key = format!("{tag}{number}");
        let mut worker = scenario.connect(scenario.victim);
        worker.send(&pop.replace('@', &key));
        workers.push(worker);
        pushes.push(if pop.contains("BZ") {
            format!("ZADD {key} 1.5 a 2 b")
        } else {
            format!("RPUSH {key} a b c")
        });
    }
    let owner = scenario.world.hosts[scenario.survivors[0]]
        .node()
        .expect("the process runs");
    scenario.world.wait(NODE_TIMEOUT_MS, "all wait", |_| {
        owner.hub().clients.blocked_count() == 8
    });
    scenario.world.freeze(
        scenario.victim,
        case_of(seed / 2, &[FREEZE_MS, NODE_TIMEOUT_MS / 4]),
    );
    let mut producer = scenario.connect(scenario.survivors[0]);
    producer.send(&pushes.join("\n"));
    drop(workers);
    scenario.world.pass(FREEZE_MS - NODE_TIMEOUT_MS);
    for (number, pop) in pops.into_iter().enumerate() {
        let key = format!("{tag}{number}");
        if pop.contains("BZ") {
            scenario.check_at_survivor(&format!("ZRANGE {key} 0 -1 WITHSCORES"), &[ZSET]);
        } else {
            scenario.check_at_survivor(
                &format!("LRANGE {key} 0 -1\nEXISTS {key}moved"),
                &[LIST, "0"],
            );
        }
    }
}
