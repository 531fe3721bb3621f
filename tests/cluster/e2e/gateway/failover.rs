//! A failover or a restart is a delay for the clients of the other gateways. Only an increment that
//! was in flight closes its connection.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use super::{Cluster, LONG_HOLD, connect, gateway, key_of, list, start};
use larder::base::slot::slot_of;
use support::client::{Client, encode};
use support::cluster::SHORT_TIMEOUT;
use support::server::{SetOnDrop, steady};

/// Pause of a client after each round, which leaves the processors to the servers.
const PAUSE: Duration = Duration::from_millis(5);

/// Starts a cluster, and puts database 1 on the node that will fail. Returns that node.
fn start_with_victim(is_leader: bool, flags: &[&str]) -> (Cluster, usize) {
    let cluster = start(&[flags, LONG_HOLD].concat());
    let victim = (cluster.leader() + usize::from(!is_leader)) % 3;
    let mut control = cluster.connect(victim);
    control.check(
        &format!("CLUSTER MOVE-DATABASE 1 {}", cluster.id(victim)),
        "OK",
    );
    cluster.wait("the database is placed", || {
        !control.line("CLUSTER DATABASES").items().is_empty()
    });
    cluster.wait_ok();
    (cluster, victim)
}

/// Increments and reads a counter until `is_over`. Returns the number of failed writes.
fn count_up(
    open: impl Fn() -> Client,
    key: &str,
    rounds: &AtomicUsize,
    is_over: &AtomicBool,
) -> i64 {
    let mut client = open();
    let mut acknowledged = 0;
    let mut failed = 0;
    while !is_over.load(Ordering::Relaxed) {
        client.send(&["INCR", key]);
        if let Some(reply) = client.reply_or_close() {
            assert!(!reply.is_error(), "{key}: {reply}");
            acknowledged += 1;
        } else {
            client = open();
            failed += 1;
        }
        let reply = client.cmd(&["GET", key]);
        assert!(!reply.is_error(), "{key}: {reply}");
        let count: i64 = reply.text().parse().expect("a number");
        assert!(
            (acknowledged..=acknowledged + failed).contains(&count),
            "{key}: {count} of {acknowledged}"
        );
        rounds.fetch_add(1, Ordering::Relaxed);
        thread::sleep(PAUSE);
    }
    failed
}

/// The two nodes beside the victim.
fn survivors(victim: usize) -> [usize; 2] {
    [(victim + 1) % 3, (victim + 2) % 3]
}

/// Runs `interrupt` while each surviving gateway has a client for a key of each node, and one in
/// database 1.
fn interrupt_under_load(
    cluster: &mut Cluster,
    victim: usize,
    interrupt: impl FnOnce(&mut Cluster),
) {
    let mut clients = Vec::new();
    for node in survivors(victim) {
        for (database, owner) in [(0, 0), (0, 1), (0, 2), (1, victim)] {
            let address = gateway(cluster, node);
            let open = move || {
                let mut client = Client::connect(address).expect("the gateway");
                client.check(&format!("SELECT {database}"), "OK");
                client
            };
            clients.push((
                open,
                format!("{{{}}}{database}:{node}", key_of(cluster, owner)),
            ));
        }
    }
    let rounds: Vec<AtomicUsize> = clients.iter().map(|_| AtomicUsize::new(0)).collect();
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let running = SetOnDrop(is_over);
        let mut threads = Vec::new();
        for ((open, key), rounds) in clients.into_iter().zip(&rounds) {
            threads.push(scope.spawn(move || count_up(open, &key, rounds, is_over)));
        }
        let wait_for_progress = |cluster: &Cluster| {
            for (rounds, thread) in rounds.iter().zip(&threads) {
                let wanted = rounds.load(Ordering::Relaxed) + 2;
                let has_progress =
                    || rounds.load(Ordering::Relaxed) >= wanted || thread.is_finished();
                cluster.wait("the client goes on", has_progress);
            }
        };
        wait_for_progress(cluster);
        interrupt(cluster);
        wait_for_progress(cluster);
        drop(running);
        for thread in threads {
            let failed = thread
                .join()
                .unwrap_or_else(|_| panic!("a client failed\n{}", cluster.output()));
            assert!(failed <= 1, "{failed} writes of one connection have failed");
        }
    });
}

/// The simulation has the other faults.
#[test]
fn the_crash_of_the_leader_costs_only_writes_in_flight() {
    let (mut cluster, victim) = start_with_victim(true, SHORT_TIMEOUT);
    let id = cluster.id(victim);
    interrupt_under_load(&mut cluster, victim, |cluster| {
        cluster.signal(victim, "KILL");
        let has_failed_over = |node: &usize| cluster.has_failed_over(*node, &id);
        cluster.wait("the failover", || {
            survivors(victim).iter().all(has_failed_over)
        });
    });
}

/// Without replicas, the slots of the node have no owner until it has loaded its snapshot.
#[test]
#[ignore = "nightly"]
fn a_restart_costs_only_writes_in_flight() {
    let flags = [
        "--dir",
        "{dir}",
        "--cluster-replicas",
        "0",
        "--cluster-restart-grace",
        "600",
    ];
    let (mut cluster, victim) = start_with_victim(false, &flags);
    interrupt_under_load(&mut cluster, victim, |cluster| {
        assert_eq!(cluster.stop(victim), Some(0), "{}", cluster.output());
        cluster.run(victim, 3);
        cluster.wait_ok();
    });
}

#[test]
fn every_kind_of_request_is_held() {
    // Each has a connection of its own. `@` is a hash tag of the dead node, and `%` one of another
    // node.
    const REQUESTS: &[(&[&str], &[&str])] = &[
        (
            &["GET @word", "APPEND @word s", "GET @word"],
            &[r#""value""#, "6", r#""values""#],
        ),
        (&["MGET @fixed %fixed"], &[r#"["far", "near"]"#]),
        (&["SELECT 1", "INCR count", "DBSIZE"], &["OK", "2", "1"]),
        (&["KEYS *fixed-far"], &[r#"["@fixed-far"]"#]),
        (&["PURGE MATCH *purged"], &["1"]),
        (
            &["MULTI", "INCR @a", "INCR %a", "EXEC"],
            &["OK", "QUEUED", "QUEUED", "[1, 1]"],
        ),
        (&["EVAL return(redis.call('incr',KEYS[1])) 1 @c"], &["1"]),
        (&["BLPOP @list 0"], &[r#"["@list", "job"]"#]),
        (&["RENAME %old @new", "GET @new"], &["OK", r#""moved""#]),
        (&["PUBSUB NUMPAT"], &["0"]),
    ];
    let (mut cluster, victim) = start_with_victim(false, SHORT_TIMEOUT);
    let node = (victim + 1) % 3;
    let [far, near] = [victim, node].map(|owner| format!("{{{}}}", key_of(&cluster, owner)));
    let fill = |text: &str| text.replace('@', &far).replace('%', &near);
    connect(&cluster, node).check_all(&fill(
        "MSET @word value @fixed far @fixed-far v %fixed near @purged v %old moved => OK
         RPUSH @list job => 1
         SELECT 1 => OK
         INCR count => 1
         WAIT 1 0 => 1",
    ));
    let mut clients: Vec<Client> = REQUESTS.iter().map(|_| connect(&cluster, node)).collect();
    let mut others =
        ["DBSIZE", "RANDOMKEY", "INFO keyspace"].map(|line| (connect(&cluster, node), line));
    cluster.kill(victim);
    for (client, (lines, _)) in clients.iter_mut().zip(REQUESTS) {
        let encode_line = |line: &&str| encode(&fill(line).split(' ').collect::<Vec<_>>());
        client.send_raw(&lines.iter().flat_map(encode_line).collect::<Vec<u8>>());
    }
    for (client, line) in &mut others {
        client.send_line(line);
    }
    let mut scanning = connect(&cluster, node);
    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    loop {
        let reply = scanning.cmd(&["SCAN", &cursor, "MATCH", "*fixed-far", "COUNT", "10000"]);
        cursor = reply.items()[0].text();
        found.extend(list(&reply.items()[1]));
        if cursor == "0" {
            break;
        }
    }
    assert!(found.contains(&fill("@fixed-far")), "{found:?}");
    for (client, (_, replies)) in clients.iter_mut().zip(REQUESTS) {
        for reply in *replies {
            client.expect(&fill(reply));
        }
    }
    for (client, line) in &mut others {
        let reply = client.reply();
        assert!(!reply.is_error(), "{line}: {reply}");
    }
    scanning.check_all("FLUSHALL => OK\nDBSIZE => 0");
}

#[test]
#[ignore = "nightly"]
fn a_flood_is_slowed_until_the_hold_ends_with_the_slot_and_its_node() {
    const REQUESTS: i64 = 500;
    let mut cluster = start(&["--maxmemory-clients", "8mb", "--node-name", "at-{ip}"]);
    let [near, far] = [0, 2].map(|node| key_of(&cluster, node));
    let mut flooding = connect(&cluster, 0);
    let mut other = connect(&cluster, 0);
    cluster.kill(2);
    let request = encode(&["SET", &far, &"x".repeat(64 * 1024)]);
    let sent = AtomicI64::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..REQUESTS {
                flooding.send_raw(&request);
                sent.fetch_add(1, Ordering::Relaxed);
            }
        });
        let accepted = steady("the number of sent requests", || {
            sent.load(Ordering::Relaxed)
        });
        other.check(&format!("GET {near}"), "nil");
        cluster
            .connect(0)
            .check("CONFIG SET gateway-hold-timeout 1", "OK");
        assert!(accepted < REQUESTS, "the gateway has read all requests");
    });
    let error = format!(
        "-CLUSTERDOWN Slot {} waits for node at-{}, which is unreachable or has no lease; see larder cluster status",
        slot_of(far.as_bytes()).number(),
        cluster.address(2).ip()
    );
    for _ in 0..REQUESTS {
        flooding.expect(&error);
    }
}
