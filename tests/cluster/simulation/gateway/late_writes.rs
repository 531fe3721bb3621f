//! A write that has waited never overtakes a later one, and an invalidation is not lost with its
//! client.

use larder::base::limits::GATEWAY_ABANDONED_BYTES;

use super::{DELIVERY_MS, Scenario};
use crate::host::NODE_TIMEOUT_MS;
use crate::{SETTLE_MS, case_of};

/// Duration of a stall that causes no failover.
const STALL_MS: u64 = 700;

impl Scenario {
    /// Sends each pipeline to a gateway on a connection of its own, and gives them all up after a
    /// short timeout.
    fn abandon(&mut self, gateway: usize, tag: &str, pipelines: &[&str]) {
        let mut clients = Vec::new();
        for lines in pipelines {
            let mut client = self.connect(gateway);
            client.send(&lines.replace('@', tag));
            clients.push(client);
        }
        self.world.pass(DELIVERY_MS);
    }

    /// As [`Self::check_at_survivor`], with `@` for the tag.
    #[track_caller]
    fn check_tagged(&mut self, tag: &str, lines: &str, replies: &[&str]) {
        self.check_at_survivor(&lines.replace('@', tag), replies);
    }
}

pub fn an_abandoned_invalidation_removes_the_old_value(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let far = scenario.tag_of(scenario.victim);
    let near = scenario.tag_of(scenario.survivors[0]);
    scenario.check_tagged(
        &far,
        "MSETNX @a 1 @b 1 @c 1 @d 1 @e 1 @f 1 @g 1 @h 1 @i 1",
        &["1"],
    );
    scenario.check_tagged(&near, "SETNX @ 1", &["1"]);
    scenario.fail();
    let behind_held = format!("DBSIZE\nUNLINK @c {near}");
    scenario.abandon(
        scenario.survivors[0],
        &far,
        &[
            "DEL @a",
            "SET @b 2",
            &behind_held,
            "MULTI\nSET @d 2\nDEL @e\nEXEC",
            // Without the dropped write, the new value would be wrong.
            "SET @f 2\nEXPIRE @f 100",
            "MULTI\nINCR @n\nSET @g 2\nEXEC",
            "INCR @h",
            "DBSIZE\nMULTI\nDEL @h\nDISCARD",
            // The client was still waiting for an element.
            "BLPOP @queue 0\nDEL @i",
        ],
    );
    // These writes are later, but leave the old value in place.
    let mut other = scenario.connect(scenario.survivors[1]);
    other.send(&format!("EXPIRE {far}a 100\nSETNX {far}b 3"));
    scenario.wait_for_failover();
    scenario.wait_for_return();
    let values = r#"[nil, "2", nil, "2", nil, nil, nil, "1", "1", nil]"#;
    scenario.check_tagged(&far, "MGET @a @b @c @d @e @f @g @h @i @n", &[values]);
    scenario.check_tagged(&near, "GET @", &["nil"]);
}

/// The gateway's own node has the keys, and has lost its lease for a moment.
pub fn an_abandoned_invalidation_waits_for_the_lease(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let tag = scenario.tag_of(gateway);
    scenario.check_tagged(&tag, "MSETNX @a 1 @b 1 @c 1", &["1"]);
    scenario.end_lease(2 * NODE_TIMEOUT_MS);
    scenario.abandon(gateway, &tag, &["DEL @a", "PING\nSET @b 2", "INCR @c"]);
    scenario.world.settle(SETTLE_MS);
    scenario.world.pass(DELIVERY_MS);
    scenario.check_tagged(&tag, "MGET @a @b @c", &[r#"[nil, "2", "1"]"#]);
}

/// The first gateway is slow to notice the new owner, so the later writes reach it first.
pub fn a_held_write_does_not_undo_a_later_one(seed: u64) {
    let mut scenario = Scenario {
        kills: true,
        ..Scenario::new(seed)
    };
    let [slow, quick] = case_of(seed / 2, &[[0, 1], [1, 0]]).map(|at| scenario.survivors[at]);
    let tag = scenario.tag_of(scenario.victim);
    scenario.check_tagged(
        &tag,
        "MSETNX @a 1 @b 1 @lock 1 @taken 1\nPEXPIRE @lock 500",
        &["1", "1"],
    );
    scenario.fail();
    scenario.abandon(slow, &tag, &["SET @a 2", "DEL @b", "DEL @lock"]);
    let mut fills = Vec::new();
    for (lines, replies) in [
        ("SET @c 1", &["OK"][..]),
        ("MSET @d 1 @kept 1", &["OK"]),
        ("SET @e 1 NX", &["OK"]),
        ("SET @taken 2 NX", &["nil"]),
        ("HSET @f field 1", &["1"]),
        ("MULTI\nSETEX @g 100 1\nEXEC", &["OK", "QUEUED", "[OK]"]),
        // The writes of one connection keep their order.
        ("DEL @own\nSET @own 1\nSET @own 2", &["0", "OK", "OK"]),
    ] {
        let mut client = scenario.connect(slow);
        client.send(&lines.replace('@', &tag));
        fills.push((client, lines, replies));
    }
    scenario.world.pass(DELIVERY_MS);
    let mut later = scenario.connect(quick);
    later.send(&"MSET @a 3 @b 3\nSET @lock 3 NX\nDEL @taken @c @d @e @f @g".replace('@', &tag));
    scenario.world.hosts[slow].is_busy = true;
    scenario.wait_for_failover();
    scenario.world.pass(STALL_MS);
    scenario.world.hosts[slow].is_busy = false;
    for (mut client, lines, replies) in fills {
        for expected in replies {
            assert_eq!(scenario.reply(&mut client), *expected, "{lines}");
        }
    }
    scenario.world.pass(STALL_MS);
    let replies = [r#"["3", "3", "3", "1", "2"]"#, "0"];
    scenario.check_tagged(
        &tag,
        "MGET @a @b @lock @kept @own\nEXISTS @c @d @e @f @g @taken",
        &replies,
    );
}

/// The writes wait in the link to their owner, or in the socket of a suspended gateway.
pub fn a_write_in_a_socket_does_not_undo_a_later_one(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.victim;
    let owner = scenario.survivors[0];
    let tag = scenario.tag_of(owner);
    scenario.check(
        &mut scenario.connect(gateway),
        &format!("SETNX {tag}old 1"),
        &["1"],
    );
    scenario.world.pass(2 * DELIVERY_MS);
    let [one, other] = [gateway, owner].map(|number| scenario.world.hosts[number].name.clone());
    let is_in_link = case_of(seed / 2, &[true, false]);
    if is_in_link {
        scenario.world.sim.hold(one.as_str(), other.as_str());
    } else {
        scenario.world.hosts[gateway].is_busy = true;
    }
    scenario.abandon(
        gateway,
        &tag,
        &["HSET @hash field 1", "SET @a 1", "DEL @b", "DEL @old"],
    );
    let mut later = scenario.connect(owner);
    later.send(&"HSET @hash field 2\nMSET @a 2 @b 2".replace('@', &tag));
    scenario.world.pass(STALL_MS);
    scenario.world.sim.release(one.as_str(), other.as_str());
    scenario.world.hosts[gateway].is_busy = false;
    scenario.world.pass(STALL_MS);
    // A stalled gateway cannot know when its input has arrived, so the order is unknown.
    let values = if is_in_link {
        r#"["2", "2", nil]"#
    } else {
        "[nil, nil, nil]"
    };
    scenario.check_tagged(
        &tag,
        "HGET @hash field\nMGET @a @b @old",
        &[r#""2""#, values],
    );
}

/// The first write waits in a stalled gateway, which reads it only after the second has arrived at
/// another one.
pub fn no_write_is_skipped_for_the_old_input_of_a_stalled_gateway(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let stalled = scenario.victim;
    let next = scenario.survivors[1];
    let owner = case_of(seed / 2, &[scenario.survivors[0], stalled]);
    let key = scenario.tag_of(owner);
    let [mut first, mut second] = [stalled, next].map(|number| scenario.connect(number));
    for client in [&mut first, &mut second] {
        scenario.check(client, &format!("SET {key} 0"), &["OK"]);
    }
    scenario.world.pass(2 * DELIVERY_MS);
    scenario.world.hosts[stalled].is_busy = true;
    scenario.world.pass(DELIVERY_MS);
    first.send(&format!("SET {key} 1"));
    scenario.world.pass(2 * DELIVERY_MS);
    drop(first);
    // A slow link lets the first write run before the second.
    let [one, other] = [next, owner].map(|number| scenario.world.hosts[number].name.clone());
    scenario.world.sim.hold(one.as_str(), other.as_str());
    second.send(&format!("SET {key} 2"));
    scenario.world.pass(DELIVERY_MS);
    scenario.world.hosts[stalled].is_busy = false;
    scenario.world.pass(DELIVERY_MS);
    scenario.check(
        &mut scenario.connect(owner),
        &format!("GET {key}"),
        &[r#""1""#],
    );
    scenario.world.sim.release(one.as_str(), other.as_str());
    assert_eq!(scenario.reply(&mut second), "OK");
    scenario.check(&mut second, &format!("GET {key}"), &[r#""2""#]);
}

/// The gateway has not noticed yet that the first client has left.
pub fn a_write_that_waits_for_its_node_to_join_does_not_undo_a_later_one(seed: u64) {
    let mut scenario = Scenario {
        kills: true,
        ..Scenario::new(seed)
    };
    let key = scenario.tag_of(scenario.survivors[0]);
    scenario.fail();
    scenario.wait_for_failover();
    let Scenario {
        world,
        victim,
        survivors,
        ..
    } = &mut scenario;
    let joining = world.hosts[*victim].name.clone();
    let others: Vec<String> = survivors
        .iter()
        .map(|number| world.hosts[*number].name.clone())
        .collect();
    for other in &others {
        world.sim.hold(joining.as_str(), other.as_str());
    }
    world.hosts[*victim].restart(&mut world.sim);
    world.pass(DELIVERY_MS);
    let mut first = scenario.connect(scenario.victim);
    first.send(&format!("SET {key} 1"));
    scenario.world.pass(2 * DELIVERY_MS);
    scenario.check_at_survivor(&format!("SET {key} 2"), &["OK"]);
    for other in &others {
        scenario.world.sim.release(joining.as_str(), other.as_str());
    }
    assert_eq!(scenario.reply(&mut first), "OK");
    scenario.check_at_survivor(&format!("GET {key}"), &[r#""2""#]);
}

pub fn too_many_abandoned_invalidations_cost_no_other_key(seed: u64) {
    let mut scenario = Scenario {
        kills: true,
        ..Scenario::new(seed)
    };
    let [tag, filler] = scenario.tags_of(scenario.victim);
    scenario.check_tagged(&tag, "MSETNX @late 1 @neighbour 1", &["1"]);
    scenario.check_tagged(&filler, "MSETNX @early 1 @neighbour 1", &["1"]);
    scenario.fail();
    scenario.abandon(scenario.survivors[0], &filler, &["DEL @early"]);
    let long = format!("DEL @{}", "k".repeat(60_000));
    let short = ["DEL @"; 200].join("\n");
    for flood in [
        vec![long.as_str(); GATEWAY_ABANDONED_BYTES / long.len()],
        vec![&short],
    ] {
        scenario.abandon(scenario.survivors[0], &filler, &flood);
        scenario.world.pass(DELIVERY_MS);
    }
    scenario.abandon(scenario.survivors[0], &tag, &["DEL @late"]);
    scenario.wait_for_failover();
    scenario.wait_for_return();
    scenario.check_tagged(&filler, "MGET @early @neighbour", &[r#"[nil, "1"]"#]);
    // The last deletion was dropped, which shows that the flood has reached the bound.
    scenario.check_tagged(&tag, "MGET @late @neighbour", &[r#"["1", "1"]"#]);
}

/// Without a failure, the replies have an order that one server could have given them, and no write
/// is lost.
pub fn a_slow_link_changes_no_reply(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.victim;
    let owner = scenario.survivors[0];
    let tag = scenario.tag_of(owner);
    let [mut ordered, mut watching, mut closing] = [(); 3].map(|()| scenario.connect(gateway));
    scenario.check(
        &mut watching,
        &format!("GET {tag}\nWATCH {tag}w"),
        &["nil", "OK"],
    );
    let [one, other] = [gateway, owner].map(|number| scenario.world.hosts[number].name.clone());
    scenario.world.sim.hold(one.as_str(), other.as_str());
    closing.send(&format!("RPUSH {tag}queue job"));
    closing.close_sending();
    watching.send(&format!("MULTI\nINCR {tag}w\nEXEC"));
    ordered.send(&"GET @k\nSET @k a\nGET @k".replace('@', &tag));
    scenario.world.pass(DELIVERY_MS);
    let mut later = scenario.connect(owner);
    later.send(&format!("SET {tag}k b"));
    scenario.world.pass(DELIVERY_MS);
    scenario.world.sim.release(one.as_str(), other.as_str());
    scenario.check(&mut ordered, "", &[r#""b""#, "OK", r#""a""#]);
    scenario.check(&mut watching, "", &["OK", "QUEUED", "[1]"]);
    assert_eq!(scenario.reply(&mut closing), "1");
}

pub fn no_late_write_evicts_a_queue_of_another_database(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.check_at_survivor("SELECT 1\nRPUSH jobs 1\nSET page old", &["OK", "1", "OK"]);
    scenario.world.settle(SETTLE_MS);
    scenario.end_lease(2 * NODE_TIMEOUT_MS);
    scenario.abandon(
        scenario.survivors[0],
        "",
        &["SELECT 1\nRENAME jobs taken\nDEL jobs page"],
    );
    scenario.world.settle(SETTLE_MS);
    scenario.world.pass(DELIVERY_MS);
    scenario.check_at_survivor("SELECT 1\nKEYS *", &["OK", r#"["jobs"]"#]);
}
