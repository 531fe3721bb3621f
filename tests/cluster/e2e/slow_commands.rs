//! A command holds the shards of a node for several leases while the slot table changes. The
//! simulation has one thread, so it cannot show this.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use support::client::Client;
use support::cluster::{Cluster, DEFAULT_TIMEOUT_MS, SHORT_TIMEOUT};

/// Time between two reads at the healthy node.
const READ_PERIOD: Duration = Duration::from_millis(20);

/// Runs the slow command on the leader, and causes `event` with the number of a follower. The other
/// follower must serve throughout, and the leader must declare only `deaths` nodes dead.
fn check_slow_command_during(deaths: usize, event: impl FnOnce(&mut Cluster, usize)) {
    // A busy machine must not cost a node its lease.
    let flags = [
        "--cluster-node-timeout",
        "4000",
        "--enable-debug-command",
        "yes",
    ];
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    let busy = cluster.leader();
    let healthy = (busy + 1) % 3;
    let mut reader = cluster.connect(healthy);
    let key = own_key(&mut reader);

    let mut sleeper = cluster.connect(busy);
    sleeper.check("MULTI", "OK");
    // With DBSIZE, the transaction locks all shards.
    sleeper.check("DBSIZE", "QUEUED");
    sleeper.check("DEBUG SLEEP 12", "QUEUED");
    sleeper.send_line("EXEC");
    let command = thread::spawn(move || sleeper.try_receive());

    event(&mut cluster, (busy + 2) % 3);
    while !command.is_finished() {
        let reply = reader.cmd(&["GET", &key]);
        // A new node may get the slot.
        let is_served = !reply.is_error() || reply.to_string().contains("MOVED");
        assert!(is_served, "{reply}\n{}", cluster.output());
        thread::sleep(READ_PERIOD);
    }

    let reply = command.join().expect("the client does not panic");
    assert!(
        reply.is_ok_and(|reply| !reply.is_error()),
        "{}",
        cluster.output()
    );
    cluster.wait("only a killed node is declared dead", || {
        cluster.info(busy, "cluster_stats_nodes_failed") == deaths.to_string()
    });
    for number in [busy, healthy] {
        let expired = cluster.info(number, "cluster_stats_leases_expired");
        assert_eq!(expired, "0", "{}", cluster.output());
    }
}

/// A key in a slot of the client's node.
fn own_key(client: &mut Client) -> String {
    (0..u16::MAX)
        .map(|number| format!("key:{number}"))
        .find(|key| !client.cmd(&["EXISTS", key]).is_error())
        .expect("the node has slots")
}

#[test]
fn a_slow_command_costs_no_lease_while_another_node_crashes() {
    check_slow_command_during(1, Cluster::kill);
}

#[test]
#[ignore = "nightly"]
fn a_slow_command_costs_no_lease_while_another_node_stops() {
    check_slow_command_during(0, |cluster, other| cluster.signal(other, "TERM"));
}

#[test]
#[ignore = "nightly"]
fn a_slow_command_costs_no_lease_while_a_node_joins() {
    check_slow_command_during(0, |cluster, _| {
        cluster.join();
    });
}

/// The replica's changes wait for the locked shard, also those that prolong keys in other shards.
#[test]
fn a_slow_command_costs_other_nodes_no_replica_and_a_crash_no_lock() {
    // A replica that a busy machine stops for half of this time is rightly removed.
    let flags = [
        "--cluster-node-timeout",
        "4000",
        "--enable-debug-command",
        "yes",
        "--threads",
        "2",
    ];
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    let busy = cluster.leader();
    let victim = (busy + 1) % 3;
    let third = (busy + 2) % 3;
    let mut writer = cluster.connect(victim);
    let mut locks: Vec<String> = (0..900).map(|number| format!("lock:{number}")).collect();
    locks.retain(|lock| {
        !writer
            .cmd(&["SET", lock, "1", "NX", "EX", "600"])
            .is_error()
    });

    let mut sleeper = cluster.connect(busy);
    let key = own_key(&mut sleeper);
    sleeper.check("MULTI", "OK");
    sleeper.check(&format!("GET {key}"), "QUEUED");
    sleeper.check("DEBUG SLEEP 10", "QUEUED");
    for lock in &locks {
        writer.check(&format!("PEXPIRE {lock} 3000"), "1");
    }
    sleeper.send_line("EXEC");
    for round in 0..5 {
        for lock in &locks {
            // On a slow machine, the short TTL may be over.
            if writer.cmd(&["EXPIRE", lock, "600"]).integer() == 0 {
                writer.check(&format!("SET {lock} 1 NX EX 600"), "OK");
            }
            writer.check(&format!("SET {{{lock}}}:{round} 1 NX"), "OK");
        }
    }
    let lacking = cluster.info(third, "cluster_slots_under_replicated");
    assert_eq!(lacking, "0", "{}", cluster.output());

    cluster.kill(victim);
    assert!(!sleeper.receive().is_error());
    cluster.wait_ok();
    let mut client = cluster.client();
    for lock in &locks {
        let found = client.cmd(&["EXISTS", lock, &format!("{{{lock}}}:4")]);
        assert_eq!(found.integer(), 2, "{lock}\n{}", cluster.output());
    }
}

/// Each node stands still for 100 ms of every 200, from a phase of its own on. Two share theirs.
#[test]
#[ignore = "nightly"]
fn nodes_that_all_pause_equally_stay() {
    const PHASES_MS: [u64; 3] = [0, 0, 100];
    let cluster = Cluster::start(3, &["--cluster-node-timeout", DEFAULT_TIMEOUT_MS]);
    cluster.wait_ok();

    let began = Instant::now();
    let end = began + Duration::from_secs(15);
    let goes_on = || Instant::now() < end;
    thread::scope(|scope| {
        for (number, phase_ms) in PHASES_MS.into_iter().enumerate() {
            let pid = Pid::from_raw(cluster.pid(number).cast_signed()).expect("a process");
            scope.spawn(move || {
                while goes_on() {
                    let is_paused = (began.elapsed().as_millis() as u64 + phase_ms) % 200 < 100;
                    let signal = if is_paused {
                        Signal::STOP
                    } else {
                        Signal::CONT
                    };
                    kill_process(pid, signal).expect("it runs");
                    thread::sleep(Duration::from_millis(2));
                }
                kill_process(pid, Signal::CONT).expect("it runs");
            });
        }

        let mut client = cluster.client();
        for number in (0..).take_while(|_| goes_on()) {
            client.try_cmd(&["INCR", &format!("key:{number}")]);
        }
    });
    assert!(!cluster.output().contains("aside"), "{}", cluster.output());
}

/// A changeset cannot be sent while a command holds its shard, which is no fault of the replica. In
/// most rounds, one still waits behind the large value when the command begins.
#[test]
#[ignore = "nightly: a busy machine may stall the replica itself"]
fn a_slow_command_costs_its_node_no_replica() {
    let flags = ["--enable-debug-command", "yes", "--maxmemory", "1gb"];
    let cluster = Cluster::start(3, &[SHORT_TIMEOUT, &flags].concat());
    cluster.wait_ok();
    let key = own_key(&mut cluster.connect(0));
    let large = "x".repeat(24 << 20);

    for round in 0..6 {
        let mut sleeper = cluster.connect(0);
        sleeper.check("MULTI", "OK");
        sleeper.check(&format!("GET {key}"), "QUEUED");
        sleeper.check("DEBUG SLEEP 3", "QUEUED");

        let mut writer = cluster.connect(0);
        let name = format!("{{{key}}}:{round}");
        assert_eq!(writer.cmd(&["SET", &name, &large]).text(), "OK");
        // With the pauses, each of the two writes is sealed in a changeset of its own.
        thread::sleep(READ_PERIOD);
        writer.send_line(&format!("SET {name}:small value"));
        thread::sleep(READ_PERIOD);

        let command = thread::spawn(move || sleeper.line("EXEC"));
        while !command.is_finished() {
            let lacking = cluster.info(1, "cluster_slots_under_replicated");
            assert_eq!(lacking, "0", "{}", cluster.output());
            thread::sleep(READ_PERIOD);
        }
        assert!(!command.join().expect("a reply").is_error());
        writer.receive();
    }
}

/// The replica keeps its lease, but applies nothing while its command runs. So its primary must
/// remove it, although that has slow commands of its own all the time.
#[test]
#[ignore = "nightly"]
fn recurring_slow_commands_keep_no_stalled_replica() {
    let flags = ["--enable-debug-command", "yes", "--maxmemory", "64mb"];
    let cluster = Cluster::start(2, &[SHORT_TIMEOUT, &flags].concat());
    cluster.wait_ok();
    let mut writer = cluster.connect(0);
    let key = own_key(&mut writer);
    writer.check(&format!("SET {key} old"), "OK");
    let begin_sleep = |client: &mut Client, seconds: &str| {
        client.check("MULTI", "OK");
        client.check("DBSIZE", "QUEUED");
        client.check(&format!("DEBUG SLEEP {seconds}"), "QUEUED");
        client.send_line("EXEC");
    };

    let mut at_replica = cluster.connect(1);
    // This outlasts the test, so only the removal of the replica can release the overwrites.
    begin_sleep(&mut at_replica, "3600");
    thread::sleep(10 * READ_PERIOD);
    // The replica queues less than these bytes.
    let value = "x".repeat(1 << 20);
    let overwrite =
        thread::spawn(move || (0..32).all(|_| !writer.cmd(&["SET", &key, &value]).is_error()));

    let mut at_primary = cluster.connect(0);
    while !overwrite.is_finished() {
        begin_sleep(&mut at_primary, "0.3");
        at_primary.receive();
        thread::sleep(READ_PERIOD);
    }
    assert!(overwrite.join().expect("the client does not panic"));
    assert_ne!(cluster.info(0, "cluster_slots_under_replicated"), "0");
}
