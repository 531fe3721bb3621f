//! Clients notice nothing while their database moves to another node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{Cluster, DATABASES, connect_to, list, scan_sees_all, start, wait_for_blocked};
use support::client::Client;
use support::cluster::LINGER;
use support::frame::Frame;
use support::server::SetOnDrop;

/// Keys that exist throughout.
const KEYS: usize = 100;
const COUNT: &str = "return redis.call('incr', 'count')";
/// SHA1 of [`COUNT`].
const COUNT_DIGEST: &str = "d2f681371ee29cde9e541cc130ed9abcf1afdafc";

/// Moves a database, and waits until all nodes know its new owner.
pub fn move_database(cluster: &Cluster, database: usize, number: usize) {
    let id = cluster.id(number);
    cluster
        .connect(number)
        .check(&format!("CLUSTER MOVE-DATABASE {database} {id}"), "OK");
    cluster.wait(&format!("database {database} is on node {number}"), || {
        let field = |row: &Frame, name: &str| {
            row.pairs()
                .into_iter()
                .find(|(key, _)| key.text() == name)
                .map(|(_, value)| value)
        };
        let has_arrived = |row: &Frame| {
            field(row, "database") == Some(Frame::Integer(database as i64))
                && field(row, "node") == Some(Frame::Bulk(id.clone().into()))
        };
        cluster.running().into_iter().all(|node| {
            cluster
                .connect(node)
                .line("CLUSTER DATABASES")
                .items()
                .iter()
                .any(has_arrived)
        })
    });
}

/// Writes in transactions and reads all keys, until `stop`.
fn work(client: &mut Client, stop: &AtomicBool) {
    let keys: Vec<String> = (0..KEYS).map(|index| format!("m:{index}")).collect();
    let mut round = 0;
    loop {
        let is_last = stop.load(Ordering::Relaxed);
        round += 1;
        let pipeline = format!(
            "MULTI\r\nEVALSHA {COUNT_DIGEST} 0\r\nRPUSH jobs j\r\nEXEC\r\nLLEN jobs\r\nDBSIZE\r\n"
        );
        client.send_raw(pipeline.as_bytes());
        for expected in [
            "OK",
            "QUEUED",
            "QUEUED",
            &format!("[{}, {round}]", round + 1),
        ] {
            client.expect(expected);
        }
        client.expect(&round.to_string());
        client.expect(&(KEYS + 2).to_string());
        assert_eq!(list(&client.line("KEYS m:*")).len(), KEYS);
        client.check("SET purged v", "OK");
        assert!(!client.line("PURGE PREFIX purged").is_error());
        scan_sees_all(client, &keys);
        if is_last {
            return;
        }
    }
}

#[test]
#[ignore = "nightly"]
fn clients_follow_their_databases() {
    let mut cluster = start(LINGER);
    let mut workers = DATABASES.map(|database| connect_to(&cluster, 0, database));
    let mut blocked = DATABASES.map(|database| connect_to(&cluster, 0, database));
    let mut watchers = DATABASES.map(|database| connect_to(&cluster, 0, database));
    for worker in &mut workers {
        let pairs: Vec<String> = (0..KEYS).map(|index| format!("m:{index} v")).collect();
        worker.check(&format!("MSET {}", pairs.join(" ")), "OK");
    }
    for worker in &mut workers {
        assert_eq!(worker.cmd(&["EVAL", COUNT, "0"]).integer(), 1);
    }
    for (blocked, watcher) in blocked.iter_mut().zip(&mut watchers) {
        blocked.send_line("BLPOP low high 0");
        watcher.check("WATCH high", "OK");
    }
    wait_for_blocked(&mut workers[0], DATABASES.len());
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _running = SetOnDrop(&stop);
        for worker in &mut workers {
            scope.spawn(|| work(worker, &stop));
        }
        // Each database arrives at the gateway's node, leaves it, and then leaves a node that
        // drains.
        for number in [0, 1] {
            for database in DATABASES {
                move_database(&cluster, database, number);
            }
        }
        cluster.join();
        cluster.wait_ok();
        assert_eq!(
            cluster.stop(1),
            Some(0),
            "a drained node exits with status 0"
        );
        cluster.wait_ok();
    });
    for ((worker, blocked), watcher) in workers.iter_mut().zip(&mut blocked).zip(&mut watchers) {
        worker.check("RPUSH high job", "1");
        blocked.expect(r#"["high", "job"]"#);
        watcher.check_all("MULTI => OK\nSET late v => QUEUED\nEXEC => nil\nEXISTS late => 0");
    }
}

/// The new owner knows neither the fill leases nor the deletions of the old one, and no reply may
/// depend on them.
#[test]
#[ignore = "nightly"]
fn a_move_changes_no_fill_after_a_deletion() {
    let cluster = start(&["--cluster-replicas", "0"]);
    move_database(&cluster, 1, 0);
    let mut loader = connect_to(&cluster, 0, 1);
    let mut writer = connect_to(&cluster, 2, 1);
    loader.check("PREFIX SET guarded: DB 1 GUARD yes", "OK");
    for owner in [0, 1] {
        loader.check(&format!("GET guarded:{owner}"), "nil");
        let token = loader
            .line(&format!("GETLEASE loading:{owner} LEASE 600000"))
            .items()[2]
            .text();
        writer.check(&format!("DEL guarded:{owner} loading:{owner}"), "0");
        move_database(&cluster, 1, owner);
        loader.check_all(&format!(
            "SET loading:{owner} old LEASE {token}        => nil
             SET guarded:{owner} old PXAT 99999999999999 => OK
             PEXPIRETIME guarded:{owner}                 => 99999999999999"
        ));
    }
}

/// The thread for long scripts is busy, so the second script waits there while its database leaves.
#[test]
#[ignore = "nightly"]
fn a_long_script_follows_its_database_with_its_user() {
    const SLOW: &str = "for i = 1, 20000000 do end return redis.call('del', 'k')";
    let cluster = start(&["--busy-reply-threshold", "600000"]);
    move_database(&cluster, 1, 0);
    move_database(&cluster, 2, 0);
    let mut control = connect_to(&cluster, 0, 2);
    control.check("ACL SETUSER app on nopass ~* +@all -del", "OK");
    let digest = control.cmd(&["SCRIPT", "LOAD", SLOW]).text();
    cluster.connect(1).check("SCRIPT FLUSH", "OK");
    let mut endless = connect_to(&cluster, 0, 1);
    let mut restricted = connect_to(&cluster, 0, 2);
    restricted.check("AUTH app any", "OK");
    endless.send(&["EVAL", "while true do end", "0"]);
    wait_for_blocked(&mut control, 1);
    restricted.send_raw(format!("EVALSHA {digest} 0\r\nPING\r\n").as_bytes());
    wait_for_blocked(&mut control, 2);
    move_database(&cluster, 2, 1);
    cluster.connect(0).check("SCRIPT KILL", "OK");
    assert!(endless.reply().is_error());
    let reply = restricted.reply().to_string();
    assert!(
        reply.contains("no permissions to run the 'del' command"),
        "{reply}"
    );
    restricted.expect("PONG");
}
