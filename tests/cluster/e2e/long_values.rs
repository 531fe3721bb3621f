//! Values of megabytes in a full cluster.

use std::fs;

use larder::base::rng::Rng;
use support::cluster::Cluster;

const VALUE_BYTES: usize = 3_000_000;
const PAGE_BYTES: usize = 4096;

/// The page faults of all nodes so far that needed no disk.
fn page_faults(cluster: &Cluster) -> u64 {
    let of_node = |number: usize| -> u64 {
        let path = format!("/proc/{}/stat", cluster.pid(number));
        let stat = fs::read_to_string(path).expect("the process runs");
        let (_, fields) = stat.rsplit_once(") ").expect("the name of the program");
        let faults = fields.split(' ').nth(7).expect("the field minflt");
        faults.parse().expect("a number")
    };
    cluster.running().into_iter().map(of_node).sum()
}

/// The primary and the replica each need new pages for the value itself.
#[test]
#[ignore = "nightly"]
fn a_long_value_takes_no_new_pages_on_its_way() {
    const WRITES: usize = 200;
    let cluster = Cluster::start(3, &["--maxmemory", "256mb"]);
    cluster.wait_ok();
    let mut rng = Rng::seeded(1);
    let letter = |_| char::from(rng.below(128) as u8);
    let value: String = (0..VALUE_BYTES).map(letter).collect();

    let mut client = cluster.client();
    let mut write = |round: usize| {
        for number in 0..WRITES {
            let reply = client.cmd(&["SET", &format!("{round}:{number}"), &value]);
            assert_eq!(reply.text(), "OK");
        }
    };
    write(0);
    let before = page_faults(&cluster);
    write(1);

    let pages = WRITES * VALUE_BYTES / PAGE_BYTES;
    let faults = (page_faults(&cluster) - before) as f64 / pages as f64;
    assert!(faults <= 2.0, "{faults:.2} faults for each page");
}
