//! Requests over several slots, at several gateways: their history is serializable, and a failed
//! node keeps no slot reserved.

use std::task::Poll;

use larder::base::slot::slot_of;

use super::connection::Connection;
use super::{CLOSED, DELIVERY_MS, Scenario};
use crate::{SETTLE_MS, World};
use support::serializable::{History, Request, SETUP};

const CLIENTS: usize = 6;
/// Time for which the clients work before and after each change of the members.
const STEADY_MS: u64 = 1_000;

struct BusyClient {
    connection: Connection,
    /// With the number of its replies that are missing.
    request: Option<(Request, usize)>,
    answered: u64,
}

impl BusyClient {
    fn act(&mut self, world: &mut World, history: &mut History) {
        let (request, missing) = self.request.get_or_insert_with(|| {
            let request = Request::random(|bound| world.rng.below(bound));
            self.connection.send(&request.lines.join("\n"));
            let lines = request.lines.len();
            (request, lines)
        });

        while let Poll::Ready(reply) = self.connection.poll_reply() {
            let reply = reply.expect("only a failure closes a connection");
            *missing -= 1;
            if *missing == 0 {
                history.record(request, &reply);
                self.answered += 1;
                self.request = None;
                return;
            }
        }
    }
}

pub fn requests_over_several_slots_are_serializable_while_slots_move(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.check_at_survivor(SETUP, &["OK"]);
    let new_client = |number: usize| BusyClient {
        connection: scenario.connect(scenario.survivors[number % 2]),
        request: None,
        answered: 0,
    };
    let mut clients: Vec<BusyClient> = (0..CLIENTS).map(new_client).collect();
    let mut history = History::default();

    let mut work_until = |world: &mut World, is_over: &dyn Fn(&World) -> bool| {
        let began_ms = world.now_ms();
        for client in &mut clients {
            client.answered = 0;
        }
        while world.now_ms() < began_ms + STEADY_MS
            || !is_over(world)
            || clients.iter().any(|client| client.answered == 0)
        {
            assert!(
                world.now_ms() < began_ms + SETTLE_MS,
                "a client or a hand-over starves"
            );
            world.step();
            for client in &mut clients {
                client.act(world, &mut history);
            }
        }
    };
    let slots_of = |world: &World, number: usize| {
        let served = world.hosts[number].served();
        served.map_or(0, |slots| slots.len())
    };

    let Scenario { world, victim, .. } = &mut scenario;
    work_until(world, &|_| true);
    world.add_host();
    work_until(world, &|world| slots_of(world, 3) > 2_000);
    world.hosts[*victim].stop();
    work_until(world, &|world| slots_of(world, *victim) == 0);

    history.check();
    println!("{} requests have an order", history.checked_requests());
}

impl Scenario {
    /// Runs until this machine has reserved the slot of a key.
    fn wait_for_reservation(&mut self, number: usize, key: &str) {
        self.world
            .wait(DELIVERY_MS, "the slot is reserved", |world| {
                let node = world.hosts[number].node().expect("the process runs");
                let reservations = &node.hub().cluster.reservations;
                reservations.is_reserved(slot_of(key.as_bytes()))
            });
    }
}

pub fn a_failed_gateway_keeps_no_slot_reserved(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let [one, other] = [0, 1].map(|at| scenario.tag_of(scenario.survivors[at]));
    let mut client = scenario.connect(scenario.victim);
    scenario.check(&mut client, &format!("MSET {one} 1 {other} 1"), &["OK"]);

    client.send(&format!("MSET {one} 2 {other} 2"));
    scenario.wait_for_reservation(scenario.survivors[0], &one);
    scenario.fail();

    let read = format!("MGET {one} {other}");
    scenario.check_at_survivor(&read, &[r#"["1", "1"]"#]);
    scenario.wait_for_return();
    scenario.check_at_survivor(&read, &[r#"["1", "1"]"#]);
    assert_eq!(scenario.reply(&mut client), CLOSED);
}

/// The write has only asked for its slots when the node fails, so it need not close its connection.
pub fn a_write_that_waits_for_a_failed_node_holds_up_no_other_slot(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let near = scenario.tag_of(scenario.survivors[1]);
    let far = scenario.tag_of(scenario.victim);
    let mut writer = scenario.connect(scenario.survivors[0]);
    scenario.check(&mut writer, &format!("MSET {near} 1 {far} 1"), &["OK"]);

    scenario.fail();
    writer.send(&format!("MSET {near} 2 {far} 2"));
    scenario.world.pass(2 * DELIVERY_MS);
    scenario.check_at_survivor(&format!("GET {near}"), &[r#""1""#]);

    assert_eq!(scenario.reply(&mut writer), "OK");
    scenario.check_at_survivor(&format!("MGET {near} {far}"), &[r#"["2", "2"]"#]);
}

/// The reader's own link is not open yet, and the writer's is.
pub fn xread_begins_with_the_last_id_at_its_arrival(seed: u64) {
    let mut scenario = Scenario::new(seed);
    let stream = scenario.tag_of(scenario.victim);
    let [mut reader, mut writer] =
        [(); 2].map(|()| scenario.connect_to_worker(scenario.survivors[0], 0));
    scenario.check(
        &mut writer,
        &format!("XADD {stream} 1-1 f old"),
        &[r#""1-1""#],
    );

    reader.send(&format!("XREAD BLOCK 1000 STREAMS {stream} $"));
    scenario.world.step();
    scenario.check(
        &mut writer,
        &format!("XADD {stream} 2-1 f new"),
        &[r#""2-1""#],
    );
    assert_eq!(
        scenario.reply(&mut reader),
        format!(r#"[["{stream}", [["2-1", ["f", "new"]]]]]"#)
    );
}
