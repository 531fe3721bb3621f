//! With the default policy, a cluster keeps jobs, and age alone decides among the other keys.

use std::thread::sleep;
use std::time::Duration;

use super::health::{PORTS, gateway, larder, status_json};
use support::client::Client;
use support::cluster::Cluster;
use support::documents::count;
use support::kept_keys::{
    VALUE_BYTES, add_jobs, assert_jobs, count_existing, fill_backlog, write_each,
};

const LIMIT: &[&str] = &["--maxmemory", "16mb"];
/// As many values as one node has room for.
const VALUES: usize = (16 << 20) / VALUE_BYTES;

fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(3, &[PORTS, LIMIT, flags].concat());
    cluster.wait_ok();
    cluster
}

fn connect(cluster: &Cluster, db: usize) -> Client {
    let mut client = Client::connect(gateway(cluster, 0)).expect("a gateway");
    client.check(&format!("SELECT {db}"), "OK");
    client
}

fn evicted_keys(cluster: &Cluster) -> usize {
    let of_node = |number| count(&mut cluster.connect(number), "evicted_keys");
    cluster.running().into_iter().map(of_node).sum()
}

#[test]
fn jobs_outlast_a_cache_in_any_database() {
    let cluster = start(&[]);
    let mut queues = [0, 1].map(|db| connect(&cluster, db));
    for queue in &mut queues {
        add_jobs(queue, 500);
    }

    for db in [0, 2] {
        write_each(
            &mut connect(&cluster, db),
            "SET page:# VALUE",
            0..3 * VALUES,
        );
    }

    assert!(evicted_keys(&cluster) > 3 * VALUES);
    for queue in &mut queues {
        assert_jobs(queue, 500);
    }
    cluster.wait_ok();
}

#[test]
fn sessions_in_use_displace_an_idle_cache_of_another_primary() {
    const STEP: usize = VALUES / 100;
    for cache_db in [0, 2] {
        let cluster = start(&[]);
        let mut sessions = connect(&cluster, 1);
        sessions.check("DBSIZE", "0");
        write_each(
            &mut connect(&cluster, cache_db),
            "SET page:# VALUE",
            0..2 * VALUES,
        );
        // Uses within a fifth of a second count as simultaneous between nodes.
        sleep(Duration::from_secs(1));

        for end in (STEP..=60 * STEP).step_by(STEP) {
            write_each(
                &mut sessions,
                "SET session:# VALUE EX 9000",
                end - STEP..end,
            );
            assert_eq!(
                count_existing(&mut sessions, "session:#", end),
                end,
                "cache in {cache_db}"
            );
        }
        cluster.wait_ok();
    }
}

#[test]
fn a_backlog_takes_its_whole_node_and_keeps_its_replica() {
    let mut cluster = start(&["--dir", "{dir}"]);
    write_each(&mut connect(&cluster, 0), "SET page:# VALUE", 0..2 * VALUES);
    let mut queue = connect(&cluster, 1);

    let mut jobs = 0;
    // A push can be refused while the other primaries are still evicting.
    cluster.wait("the queue has filled its node", || {
        jobs += fill_backlog(&mut queue);
        jobs > VALUES * 3 / 4
    });
    let status = || larder(cluster.address(0), &["status"]).stdout;
    cluster.wait("the status names the queue", || {
        status().contains("backlog (")
    });
    let of_node = |number| {
        cluster
            .connect(number)
            .line("CLUSTER DATABASES")
            .to_string()
    };
    let databases = String::from_iter((0..3).map(of_node));
    assert!(databases.contains(r#""replicas", [""#), "{databases}");

    cluster.stop_together(&[0, 1, 2]);
    for number in 0..3 {
        cluster.run(number, 3);
    }
    cluster.wait("the queue is back", || {
        (0..3).all(|number| {
            cluster.info(number, "cluster_state") == "ok" && cluster.serves_its_slots(number)
        })
    });
    let mut worker = connect(&cluster, 1);
    worker.check("LLEN backlog", &jobs.to_string());
    write_each(&mut worker, "LPOP backlog", 0..jobs);
    cluster.wait_ok();
}

#[test]
fn a_drain_needs_room_for_the_replicas_too() {
    let cluster = Cluster::start(4, &[PORTS, LIMIT].concat());
    cluster.wait_ok();
    write_each(&mut connect(&cluster, 0), "SET page:# VALUE", 0..2 * VALUES);
    cluster.wait("the nodes have announced their memory", || {
        cluster
            .connect(3)
            .line("INFO health")
            .text()
            .matches("shortfall")
            .count()
            == 4
    });

    let drain = larder(cluster.address(3), &["cluster", "drain", &cluster.id(3)]);

    assert!(
        !drain.status.success() && drain.stderr.contains("will not fit"),
        "{}",
        drain.all()
    );
}

#[test]
fn a_join_relieves_nodes_that_are_full_of_databases() {
    let mut cluster = start(&[]);
    for db in 1..=5 {
        write_each(
            &mut connect(&cluster, db),
            "RPUSH backlog VALUE",
            0..VALUES / 6,
        );
    }
    cluster.wait_ok();

    let new = cluster.join();
    cluster.wait("the new node has two databases", || {
        let status = status_json(cluster.address(0));
        let databases = status["databases"].as_array().into_iter().flatten();
        databases.filter(|it| it["node"] == cluster.id(new)).count() >= 2
    });
    cluster.wait_ok();

    for db in 1..=5 {
        connect(&cluster, db).check("LLEN backlog", &(VALUES / 6).to_string());
    }
}
