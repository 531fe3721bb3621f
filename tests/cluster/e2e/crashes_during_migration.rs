//! Nodes crash at random moments while slots migrate: the source, the target or the leader. The others soon
//! serve all slots. Clients read the last written value, or nothing.
//!
//! `LARDER_TEST_KILLS=200 cargo test -p larder-system-tests --test cluster_e2e -- --ignored --nocapture crashes` kills
//! 200 nodes.

use std::collections::HashMap;
use std::env;
use std::io::{Write, stderr};
use std::thread;
use std::time::{Duration, Instant};

use larder::base::rng::Rng;

use crate::support::cluster::{Cluster, SHORT_TIMEOUT};
use crate::support::frame::Frame;
use crate::support::nightly;

/// Number of crashes by default.
const KILLS: u64 = 4;
/// Number of keys that are written and read throughout.
const KEYS: u64 = 3_000;
/// A new node needs about this long to receive its slots. The crash falls within this time.
const JOINING: Duration = Duration::from_millis(700);

/// Chooses the node to kill, and names its role.
fn victim(cluster: &Cluster, newcomer: usize, rng: &mut Rng) -> (usize, &'static str) {
    let leader = cluster.info(newcomer, "cluster_leader");
    let leads = |node: &usize| {
        !leader.is_empty() && cluster.connect(*node).cmd(&["CLUSTER", "MYID"]).text() == leader
    };
    let others: Vec<usize> = cluster.running().into_iter().filter(|node| *node != newcomer).collect();
    match rng.below(3) {
        0 => (newcomer, "target"),
        1 => others.iter().find(|node| leads(node)).map_or((others[0], "source"), |node| (*node, "leader")),
        _ => (others[rng.below(others.len() as u64) as usize], "source"),
    }
}

#[test]
#[ignore = "nightly: kills at random times; the simulation crashes a node at each step"]
fn a_crash_during_migrations_loses_only_keys_of_that_node() {
    let kills = env::var("LARDER_TEST_KILLS").map_or(KILLS, |text| text.parse().expect("a number"));
    let seed = nightly::seed();
    let mut rng = Rng::seeded(seed);
    let mut cluster = Cluster::start(4, &[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    let mut client = cluster.client();
    let mut known: HashMap<u64, u64> = HashMap::new();
    let mut value = 0;
    let mut lost = 0;
    let mut longest = Duration::ZERO;
    for kill in 0..kills {
        // A killed node returns, and slots migrate to it.
        let newcomer = rng.below(4) as usize;
        cluster.kill(newcomer);
        cluster.wait_ok();
        for number in 0..KEYS {
            value += 1;
            assert_eq!(
                client.cmd(&["SET", &format!("key:{number}"), &value.to_string()]),
                Frame::Simple("OK".to_owned())
            );
            known.insert(number, value);
        }
        cluster.run(newcomer, 4);
        thread::sleep(JOINING.mul_f64(rng.below(1000) as f64 / 1000.0));
        let (dead, role) = victim(&cluster, newcomer, &mut rng);
        cluster.kill(dead);
        let began = Instant::now();
        for number in 0..KEYS {
            let found = match client.cmd(&["GET", &format!("key:{number}")]) {
                Frame::Null => None,
                frame => Some(frame.text().parse::<u64>().expect("a number")),
            };
            assert!(
                found.is_none() || found == Some(known[&number]),
                "kill {kill}, of the {role}: key:{number} is {found:?} and not {}\n{}",
                known[&number],
                cluster.output()
            );
            lost += usize::from(found.is_none());
        }
        longest = longest.max(began.elapsed());
        cluster.run(dead, 4);
        cluster.wait_ok();
    }
    let _ = writeln!(
        stderr(),
        "{kills} deaths while slots moved (seed {seed}): every key was answered for within {longest:.2?}, {lost} of {} were \
         lost with their nodes",
        kills * KEYS
    );
    assert!(lost < (kills * KEYS * 2 / 3) as usize, "{lost} keys were lost");
}
