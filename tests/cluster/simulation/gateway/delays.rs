//! A slow link or a busy owner delays requests, and changes neither their order nor their replies.

use larder::config::Config;

use super::connection::Connection;
use super::{CLOSED, DELIVERY_MS, FREEZE_MS, Scenario};
use crate::host::NODE_TIMEOUT_MS;
use crate::{STEP_MS, case_of};

/// The time after which an impatient client gives up its request.
const CLIENT_TIMEOUT_MS: u64 = 100;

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

/// By the seed, only the link for reads or that for writes is open, and so is the quicker one.
pub fn reads_and_writes_of_a_client_keep_their_order(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let [one, other] = scenario.tags_of(scenario.victim);
    let opening = case_of(seed, &["EXISTS", "DEL"]);
    scenario.check_at_each_worker(&format!("{opening} {one}"), &["0"]);

    let pipelines: [(&str, &[&str]); 6] = [
        ("GET @a\nINCR @a\nGET @a", &["nil", "1", r#""1""#]),
        ("INCR @b\nGET @b\nINCR @b", &["1", r#""1""#, "2"]),
        ("EXISTS @c %c\nINCR %c", &["0", "1"]),
        ("GET @d\nINCR %d\nEXISTS @d %d", &["nil", "1", "1"]),
        ("GET @e\nMSET @e 1 %e 1", &["nil", "OK"]),
        (
            "GET @f\nMULTI\nINCR @f\nEXEC",
            &["nil", "OK", "QUEUED", "[1]"],
        ),
    ];
    let mut clients = Vec::new();
    for (lines, _) in pipelines {
        let mut client = scenario.connect(scenario.survivors[0]);
        client.send(&lines.replace('@', &one).replace('%', &other));
        clients.push(client);
    }
    for (client, (lines, replies)) in clients.iter_mut().zip(pipelines) {
        for expected in replies {
            assert_eq!(scenario.reply(client), *expected, "{lines}");
        }
    }
}

/// Two applications count in one key, each on a single connection to a gateway of its own.
pub fn a_short_stall_of_the_owner_does_not_grow(seed: u64) {
    const STALL_MS: u64 = 100;
    const ROUNDS: usize = 100;
    let mut scenario = Scenario::new(seed);
    let key = scenario.tag_of(scenario.victim);
    let round = format!("INCR {key}\nEXISTS {key}");
    let mut clients = [0, 1].map(|at| scenario.connect(scenario.survivors[at]));
    for client in &mut clients {
        scenario.check(client, &format!("DEL {key}"), &["0"]);
    }

    let began_ms = scenario.world.now_ms();
    scenario.world.hosts[scenario.victim].is_busy = true;
    for client in &mut clients {
        client.send(&[round.as_str(); ROUNDS].join("\n"));
    }
    scenario.world.pass(STALL_MS);
    scenario.world.hosts[scenario.victim].is_busy = false;
    for client in &mut clients {
        scenario.replies(client, 2 * ROUNDS);
    }

    let took_ms = scenario.world.now_ms() - began_ms;
    assert!(took_ms <= 2 * STALL_MS, "a client has waited {took_ms} ms");
    scenario.check_at_survivor(&format!("INCRBY {key} 0"), &[&(2 * ROUNDS).to_string()]);
}

/// A client gives up a write that is on its way to the victim, and closes its connection. It writes
/// again at once, on another connection of its pool. `send_late` sends the first write, and lets
/// the victim get it only after later messages.
fn write_again_after_a_timeout(seed: u64, send_late: fn(&mut Scenario, &mut Connection, &str)) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let key = scenario.tag_of(scenario.victim);
    for (line, reply, value) in [("SET @ new", "OK", r#""new""#), ("DEL @", "1", "nil")] {
        let [mut first, mut second] =
            [0, 1].map(|worker| scenario.connect_to_worker(gateway, worker));
        // This opens the link of each worker.
        for connection in [&mut first, &mut second] {
            scenario.check(connection, &format!("SET {key} first"), &["OK"]);
        }

        send_late(&mut scenario, &mut first, &format!("SET {key} old"));
        scenario.world.pass(CLIENT_TIMEOUT_MS);
        assert!(first.poll_reply().is_pending(), "the write is delayed");
        drop(first);
        second.send(&line.replace('@', &key));

        scenario.world.pass(DELIVERY_MS);
        scenario.release_messages();
        assert_eq!(scenario.reply(&mut second), reply);
        scenario.world.pass(NODE_TIMEOUT_MS);
        scenario.check(&mut second, &format!("GET {key}"), &[value]);
    }
    assert_eq!(scenario.world.seen.deaths, 0);
}

/// Sends a request to the first survivor, whose messages to the victim are being held. The messages
/// of other connections then flow again, and those that are held stay so.
fn send_and_let_others_pass(scenario: &mut Scenario, client: &mut Connection, line: &str) {
    client.send(line);
    scenario.world.pass(STEP_MS);

    let [gateway, owner] =
        [scenario.survivors[0], scenario.victim].map(|number| scenario.world.hosts[number].ip);
    scenario.world.sim.repair(gateway, owner);
}

/// One link of the gateway has lost a packet, and the other one has not.
pub fn a_write_on_a_delayed_link_undoes_no_later_one(seed: u64) {
    write_again_after_a_timeout(seed, |scenario, client, line| {
        let [gateway, owner] =
            [scenario.survivors[0], scenario.victim].map(|number| scenario.world.hosts[number].ip);
        scenario.world.sim.hold(gateway, owner);
        send_and_let_others_pass(scenario, client, line);
    });
}

/// CLIENT PAUSE holds the client's next write, which is dropped when the client leaves. The write
/// before it has been forwarded, and will still run.
pub fn a_write_before_a_paused_one_undoes_no_later_write(seed: u64) {
    write_again_after_a_timeout(seed, |scenario, client, line| {
        let [gateway, owner] =
            [scenario.survivors[0], scenario.victim].map(|number| scenario.world.hosts[number].ip);
        scenario.world.sim.hold(gateway, owner);
        send_and_let_others_pass(scenario, client, line);

        let pause_ms = CLIENT_TIMEOUT_MS + DELIVERY_MS / 2;
        scenario.check_at_survivor(&format!("CLIENT PAUSE {pause_ms} WRITE"), &["OK"]);
        client.send("SET other 1");
    });
}

/// The owner continues before its lease ends. Its workers wake up in any order, and here the one
/// with the later write is the first.
pub fn a_write_at_a_frozen_owner_undoes_no_later_one(seed: u64) {
    write_again_after_a_timeout(seed, |scenario, client, line| {
        scenario
            .world
            .freeze(scenario.victim, STEP_MS + CLIENT_TIMEOUT_MS + DELIVERY_MS);
        send_and_let_others_pass(scenario, client, line);
    });
}

/// A client gives up a request that has several steps, while the first is on its way to the victim.
/// It then writes a key that a later step changes. `@` stands for a slot of the victim, and `%` for
/// one of the third node.
fn write_again_before_a_later_step(seed: u64, request: &str) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let early = scenario.tag_of(scenario.victim);
    let late = scenario.tag_of(scenario.survivors[1]);
    let with_tags = |lines: &str| lines.replace('@', &early).replace('%', &late);
    let [mut first, mut second] = [0, 1].map(|worker| scenario.connect_to_worker(gateway, worker));
    // This opens the links of each worker.
    for connection in [&mut first, &mut second] {
        scenario.check(connection, &with_tags("MSET @key old %key old"), &["OK"]);
    }

    let [gateway, owner] = [gateway, scenario.victim].map(|number| scenario.world.hosts[number].ip);
    scenario.world.sim.hold(gateway, owner);
    first.send(&with_tags(request));
    scenario.world.pass(CLIENT_TIMEOUT_MS);
    first.close_sending();
    second.send(&with_tags("SET %key new"));

    scenario.world.pass(DELIVERY_MS);
    scenario.release_messages();
    assert_eq!(scenario.reply(&mut second), "OK");
    scenario.world.pass(NODE_TIMEOUT_MS);
    scenario.check(&mut second, &with_tags("GET %key"), &[r#""new""#]);
    assert_eq!(scenario.world.seen.deaths, 0);
}

/// The push makes its slot wait for the other one.
pub fn a_late_slot_of_a_transaction_undoes_no_later_write(seed: u64) {
    write_again_before_a_later_step(seed, "MULTI\nSET @key job\nDEL %key\nRPUSH %jobs job\nEXEC");
}

pub fn a_rename_between_slots_undoes_no_later_write(seed: u64) {
    write_again_before_a_later_step(seed, "RENAME @key %key");
}

/// The gateway reads nothing more after that error, so it does not see the client leave.
pub fn a_rename_before_a_protocol_error_undoes_no_later_write(seed: u64) {
    write_again_before_a_later_step(seed, "RENAME @key %key\n*x");
}

/// The worker with the later write is quicker than the one that notices the close. The old write
/// waits on a shared link, on the link that reads the source of a rename, or on one that watches.
pub fn a_write_that_is_read_before_the_close_waits_for_the_old_one(seed: u64) {
    /// The gateway finds a silent link within 150 ms.
    const TIMEOUT_MS: u64 = 150 + 2 * STEP_MS;
    let cases: [(&str, &[&str], &str); 3] = [
        ("PING", &["PONG"], "SET @key old"),
        ("SET @source old", &["OK"], "RENAME @source %key"),
        (
            "WATCH @other\nMULTI\nSET @key old",
            &["OK", "OK", "QUEUED"],
            "EXEC",
        ),
    ];
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let near = scenario.tag_of(scenario.survivors[1]);
    let far = scenario.tag_of(scenario.victim);
    let with_tags = |lines: &str| lines.replace('@', &far).replace('%', &near);
    let addresses = [gateway, scenario.victim].map(|number| scenario.world.hosts[number].ip);

    for (opening, replies, request) in cases {
        let [mut first, mut second] =
            [0, 1].map(|worker| scenario.connect_to_worker(gateway, worker));
        // This opens the links of each worker.
        for connection in [&mut first, &mut second] {
            scenario.check(connection, &with_tags("MSET @key 1 %key 1"), &["OK"]);
        }
        scenario.check(&mut first, &with_tags(opening), replies);

        scenario.world.sim.hold(addresses[0], addresses[1]);
        send_and_let_others_pass(&mut scenario, &mut first, &with_tags(request));
        scenario.world.pass(TIMEOUT_MS);
        assert!(first.poll_reply().is_pending(), "{request} is delayed");
        // Both arrive in the same step, and the workers wake in this order.
        second.send(&with_tags("MSET @key new %key new"));
        first.close_sending();

        scenario.world.pass(DELIVERY_MS);
        scenario.release_messages();
        assert_eq!(scenario.reply(&mut second), "OK");
        scenario.reply(&mut first);
        second.send(&with_tags("MGET @key %key"));
        assert_eq!(
            scenario.reply(&mut second),
            r#"["new", "new"]"#,
            "{request}"
        );
    }
    assert_eq!(scenario.world.seen.deaths, 0);
}

/// The flush is on a link that has lost a packet, and the later write takes another link.
pub fn a_delayed_flush_undoes_no_later_write(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let key = scenario.tag_of(scenario.victim);
    let [mut first, mut second] = [0, 1].map(|worker| scenario.connect_to_worker(gateway, worker));
    // This opens the link of each worker.
    for connection in [&mut first, &mut second] {
        scenario.check(connection, &format!("SET {key} old"), &["OK"]);
    }

    let [gateway, owner] = [gateway, scenario.victim].map(|number| scenario.world.hosts[number].ip);
    scenario.world.sim.hold(gateway, owner);
    send_and_let_others_pass(
        &mut scenario,
        &mut first,
        case_of(seed / 2, &["FLUSHALL", "FLUSHDB"]),
    );
    scenario.world.pass(CLIENT_TIMEOUT_MS);
    drop(first);
    second.send(&format!("SET {key} new"));

    scenario.world.pass(DELIVERY_MS);
    scenario.release_messages();
    assert_eq!(scenario.reply(&mut second), "OK");
    scenario.world.pass(NODE_TIMEOUT_MS);
    scenario.check(&mut second, &format!("GET {key}"), &[r#""new""#]);
    assert_eq!(scenario.world.seen.deaths, 0);
}

/// The workers of the victim stand still, and a client leaves a flush behind.
pub fn a_left_flush_delays_no_write_at_a_node_that_has_answered(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let mut client = scenario.connect(scenario.survivors[0]);
    scenario.world.hosts[scenario.victim].is_busy = true;
    client.send("FLUSHALL");
    scenario.world.pass(CLIENT_TIMEOUT_MS);
    client.close_sending();

    for number in scenario.survivors.clone() {
        let key = scenario.tag_of(number);
        scenario.check_at_survivor(&format!("SET {key} new"), &["OK"]);
    }
    assert!(client.poll_reply().is_pending(), "the flush still waits");
}

/// A client sends a write and closes its side, as `nc -N` does. The write waits for a request that
/// another client has left behind, until the victim's failover. Its own slot never lacks an owner.
pub fn a_failover_of_another_slot_drops_no_waiting_write(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let source = scenario.tag_of(scenario.victim);
    let tag = scenario.tag_of(scenario.survivors[1]);
    let [mut first, mut second] = [0, 1].map(|worker| scenario.connect_to_worker(gateway, worker));
    scenario.check(&mut first, &format!("SET {source} old"), &["OK"]);

    scenario.world.freeze(scenario.victim, FREEZE_MS);
    first.send(&format!("RENAME {source} {tag}renamed"));
    scenario.world.pass(CLIENT_TIMEOUT_MS);
    first.close_sending();
    second.send(&format!("SET {tag}other new"));
    second.close_sending();

    assert_eq!(scenario.reply(&mut second), "OK");
    assert!(scenario.world.seen.deaths > 0, "the write has waited");
}

/// The victim crashes with the first write of a pipeline, so the gateway must close that
/// connection. The second write is still on a delayed link to the third node. Another connection
/// writes the same key, whether or not the first client has timed out.
pub fn a_write_behind_a_lost_one_undoes_no_later_write(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let gateway = scenario.survivors[0];
    let third = scenario.survivors[1];
    let counter = scenario.tag_of(scenario.victim);
    let key = scenario.tag_of(third);
    let times_out = case_of(seed / 2, &[true, false]);
    let [mut first, mut second] = [0, 1].map(|worker| scenario.connect_to_worker(gateway, worker));
    // This opens the links of each worker.
    for connection in [&mut first, &mut second] {
        scenario.check(connection, &format!("MSET {counter} 0 {key} 0"), &["OK"]);
    }

    // Only the link that carries the second write stays behind.
    let [gateway, third] = [gateway, third].map(|number| scenario.world.hosts[number].ip);
    scenario.world.hosts[scenario.victim].is_busy = true;
    scenario.world.sim.hold(gateway, third);
    first.send(&format!("INCR {counter}\nSET {key} old"));
    scenario.world.pass(STEP_MS);
    scenario.world.sim.repair(gateway, third);
    scenario.world.pass(CLIENT_TIMEOUT_MS);

    if times_out {
        first.close_sending();
    }
    scenario.world.hosts[scenario.victim].crash(&mut scenario.world.sim);
    scenario.world.pass(DELIVERY_MS);
    second.send(&format!("SET {key} new"));
    scenario.world.pass(DELIVERY_MS);
    scenario.world.sim.release(gateway, third);

    assert_eq!(scenario.reply(&mut first), CLOSED);
    assert_eq!(scenario.reply(&mut second), "OK");
    scenario.world.pass(NODE_TIMEOUT_MS);
    scenario.check(&mut second, &format!("GET {key}"), &[r#""new""#]);
}

/// The workers of the owner stand still for longer than a gateway would hold a request, but its
/// node keeps its lease. Some requests have reached it, and others wait behind those.
pub fn a_silent_link_to_a_member_causes_no_error(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let owner = scenario.victim;
    let tag = scenario.tag_of(owner);
    // This also opens the links for writes and for reads.
    scenario.check_at_each_worker(&format!("SET {tag}page text"), &["OK"]);
    scenario.check_at_each_worker(&format!("EXISTS {tag}page"), &["1"]);

    scenario.world.hosts[owner].is_busy = true;
    let mut clients = Vec::new();
    for half in 0..2 {
        for (lines, replies) in [
            (format!("INCR {tag}count:{half}"), &["1"][..]),
            (format!("GET {tag}page"), &[r#""text""#]),
            (format!("SET {tag}other:{half} text"), &["OK"]),
            (
                format!("MULTI\nINCR {tag}sum:{half}\nEXEC"),
                &["OK", "QUEUED", "[1]"],
            ),
        ] {
            let mut client = scenario.connect(scenario.survivors[0]);
            client.send(&lines);
            clients.push((client, lines, replies));
        }
        let half_ms = Config::default().gateway_hold().as_millis() as u64 * 6 / 10;
        scenario
            .world
            .watch(half_ms, "the owner has its lease", |world| {
                world.hosts[owner].is_leased()
            });
    }
    scenario.world.hosts[owner].is_busy = false;

    for (mut client, lines, replies) in clients {
        assert_eq!(
            scenario.replies(&mut client, replies.len()),
            replies,
            "{lines}"
        );
    }
}
