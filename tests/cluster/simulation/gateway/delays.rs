//! A slow link or a busy owner delays requests, and changes neither their order nor their replies.

use super::{DELIVERY_MS, Scenario};
use crate::case_of;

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
    scenario.check_at_survivor(&format!("{opening} {one}"), &["0"]);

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
