//! The stale window, the cost of the load and the tags of a string stay with it on each way that it
//! can take.
//!
//! A DUMP payload contains value and attributes, so equal payloads show that nothing was lost.

use larder::rdb::value_dump;
use larder::store::value::Thresholds;
use support::attributes::{EXPIRES_AT_MS, Sample, arrive_by, check, restore, samples};
use support::client::Client;
use support::data::{larder, start_loaded, wait_for_info};
use support::files::directory;
use support::frame::Frame;
use support::server::Server;
use support::transfer::follow;

fn restore_all(client: &mut Client, samples: &[Sample]) {
    for sample in samples {
        restore(client, &sample.key, &sample.payload);
    }
}

/// Checks that a Redis or a Valkey has the values, with their TTL and without the stale window.
fn check_peer(peer: &mut Client, samples: &[Sample]) {
    for Sample { key, value, .. } in samples {
        assert!(peer.cmd(&["GET", key]).text() == *value, "{key}");
        assert_eq!(peer.cmd(&["PEXPIRETIME", key]).to_string(), EXPIRES_AT_MS);
    }
    peer.check("EXISTS stale", "0");
}

#[test]
fn attributes_stay_on_one_server_and_in_its_snapshot() {
    let samples = samples(1);
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    for command in ["RENAME", "COPY"] {
        arrive_by(&mut client, &samples, command);
    }
    for Sample { key, .. } in &samples {
        client.check(&format!("EXPIRE {key} 1000"), "1");
    }
    check(&samples, "EXPIRE", |words| client.cmd(words));
    client.check_all("DEL source => 1\nSET stale v PXAT 1 STALE 4000000000 => OK\nSAVE => OK");

    let restarted = start_loaded(&["--dir", &dir]);
    let mut loaded = restarted.connect();
    check(&samples, "a snapshot", |words| loaded.cmd(words));
    loaded.check_all(&format!(
        "EXISTS stale => 0\nDBSIZE => {}",
        samples.len() + 1
    ));

    let target = Server::start(&[]);
    let imported = larder(target.address(), &["import", &format!("{dir}/dump.rdb")]);
    assert!(imported.status.success(), "{}", imported.all());
    let mut target = target.connect();
    check(&samples, "an import", |words| target.cmd(words));

    for Sample { key, payload, .. } in &samples {
        assert!(!client.cmd(&["APPEND", key, "x"]).is_error());
        let Frame::Bulk(appended) = client.cmd(&["DUMP", key]) else {
            panic!("{key} is missing")
        };
        let [before, after] = [payload, &appended].map(|payload| {
            value_dump::read(payload, &Thresholds::default())
                .expect("valid")
                .1
        });
        assert!(after.tags().eq(before.tags()));
        assert_eq!(
            (after.stale_seconds(), after.cost_ms()),
            (60, 0),
            "an edited value is no fill"
        );
    }
}

#[test]
fn redis_and_valkey_get_the_values_with_their_fresh_ttl() {
    let samples = samples(1);
    let (_dir, dir) = directory();
    let server = Server::start(&[]);
    let mut client = server.connect();
    restore_all(&mut client, &samples);
    client.check("SET stale v PXAT 1 STALE 4000000000", "OK");
    let exported = larder(server.address(), &["export", &format!("{dir}/dump.rdb")]);
    assert!(exported.status.success(), "{}", exported.all());
    for start in [Server::start_redis, Server::start_valkey] {
        let Some(peer) = start(&["--dir", &dir]) else {
            continue;
        };
        let mut loaded = peer.connect();
        wait_for_info(&mut loaded, "loading", "0");
        check_peer(&mut loaded, &samples);

        // The replica gets half of the keys in the snapshot, and the others as DUMP payloads.
        let (before, after) = samples.split_at(samples.len() / 2);
        let primary = Server::start(&[]);
        let mut writer = primary.connect();
        restore_all(&mut writer, before);
        let replica = start(&[]).expect("it has started before");
        let mut reader = follow(&replica, primary.address());
        restore_all(&mut writer, after);
        writer.check_all("SET stale v PXAT 1 STALE 4000000000 => OK\nWAIT 1 0 => 1");
        check_peer(&mut reader, &samples);
    }
}
