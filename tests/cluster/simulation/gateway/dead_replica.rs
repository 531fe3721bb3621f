//! Writes at a primary whose replica does not get them.

use std::task::Poll;

use larder::base::slot::slot_of;

use super::{DELIVERY_MS, Scenario};

impl Scenario {
    /// Hash tags of this primary, whose slots have their replica at the victim.
    fn replicated_tags<const N: usize>(&self, primary: usize) -> [String; N] {
        let served = self.world.hosts[primary]
            .served()
            .expect("the node has a lease");
        let replica = self.world.hosts[self.victim]
            .node()
            .expect("the process runs");
        let is_wanted = |tag: &String| {
            let slot = slot_of(tag.as_bytes());
            served.contains(slot) && replica.hub().cluster.router.has_copy(slot)
        };
        let mut tags = (0..10_000)
            .map(|tag| format!("{{{tag}}}"))
            .filter(is_wanted);
        [(); N].map(|()| tags.next().expect("the victim has copies"))
    }
}

pub fn only_a_write_that_creates_its_key_is_acknowledged_without_the_replica(seed: u64) {
    let mut scenario = Scenario {
        kills: false,
        ..Scenario::new(seed)
    };
    let primary = scenario.survivors[0];
    let [new, existing, deleted] = scenario.replicated_tags(primary);
    scenario.check_at_survivor(
        &format!("SETNX {existing} 1\nSETNX {deleted} 1"),
        &["1", "1"],
    );
    scenario.fail();
    let mut clients = Vec::new();
    for (lines, waits) in [
        (format!("SET {new} 2"), false),
        (format!("SET {existing} 2"), true),
        (format!("DEL {deleted}"), true),
        // The replica still has the old value.
        (format!("SET {deleted} 2"), true),
    ] {
        let mut client = scenario.connect(primary);
        client.send(&lines);
        scenario.world.pass(10);
        assert_eq!(client.poll_reply().is_pending(), waits, "{lines}");
        clients.push(client);
    }
}

pub fn a_read_passes_the_write_of_another_client(seed: u64) {
    let mut scenario = Scenario {
        kills: false,
        ..Scenario::new(seed)
    };
    let [tag] = scenario.replicated_tags(scenario.survivors[0]);
    // Only the clients of one worker share their links.
    let [mut writer, mut reader] =
        [(); 2].map(|()| scenario.connect_to_worker(scenario.survivors[1], 0));
    scenario.check(&mut reader, &format!("MSETNX {tag}a 1 {tag}b 1"), &["1"]);
    scenario.check(&mut reader, &format!("EXISTS {tag}b"), &["1"]);

    scenario.fail();
    writer.send(&format!("DEL {tag}a"));
    scenario.world.pass(10);
    reader.send(&format!("GET {tag}b"));
    scenario.world.pass(DELIVERY_MS / 2);

    let read = reader
        .poll_reply()
        .map(|reply| reply.expect("an open connection").to_string());
    assert_eq!(read, Poll::Ready(r#""1""#.to_owned()));
    assert!(
        writer.poll_reply().is_pending(),
        "the deletion waits for the replica"
    );
}

/// Like redis-py, each client repeats its request on a new connection after a timeout.
pub fn a_client_that_retries_counts_once_when_a_replica_dies(seed: u64) {
    let mut scenario = Scenario {
        kills: true,
        ..Scenario::new(seed)
    };
    let [tag] = scenario.replicated_tags(scenario.survivors[0]);
    scenario.fail();
    scenario.world.pass(10);
    let mut gateways = scenario.survivors.clone();
    for _ in 0..100 {
        let mut clients = Vec::new();
        for gateway in gateways.drain(..) {
            let mut client = scenario.connect(gateway);
            client.send(&format!("INCR {tag}{gateway}"));
            clients.push((gateway, client));
        }
        scenario.world.pass(5 * DELIVERY_MS);
        for (gateway, mut client) in clients {
            match client.poll_reply() {
                Poll::Ready(reply) => {
                    assert_eq!(reply.expect("an open connection").to_string(), "1")
                }
                Poll::Pending => gateways.push(gateway),
            }
        }
        if gateways.is_empty() {
            return;
        }
    }
    panic!("the writes never succeed");
}
