//! The stale window, the cost of the load and the tags of a string stay with it on each way that it can take.
//!
//! A DUMP payload contains value and attributes, so equal payloads show that nothing was lost.

use std::net::SocketAddr;

use larder::rdb::value_dump;
use larder::store::attributes::{AttributesBuf, CacheTag};
use larder::store::capture::records::put_attributes;
use larder::store::value::{Thresholds, ValueRef};

use crate::data::{larder, start_loaded, wait_for_info};
use crate::snapshots::directory;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::frame::Frame;
use crate::support::server::Server;
use crate::to_redis::follow;

const EXPIRES_AT_MS: &str = "4000000000000";
const GATEWAY_PORT: u16 = 6380;

/// A string with all attributes.
struct Sample {
    key: String,
    value: String,
    payload: Vec<u8>,
}

/// `copies` samples of each form: in its entry, as an object, in several records, and with a long key.
fn samples(copies: usize) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (key_bytes, value_bytes) in [(5, 10), (5, 20_000), (5, 300_000), (300, 10)].repeat(copies) {
        let key = format!("{:0key_bytes$}", samples.len());
        let value = "v".repeat(value_bytes);
        let tags = [&b"all"[..], &key.as_bytes()[key_bytes - 5..]].into_iter().filter_map(CacheTag::new);
        let mut payload = value_dump::body(ValueRef::Str(value.as_bytes()));
        put_attributes(&mut payload, AttributesBuf::new(60, 70, tags).as_attributes());
        value_dump::close_body(&mut payload);
        samples.push(Sample { key, value, payload });
    }
    samples
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) {
    let words = [b"RESTORE", key.as_bytes(), EXPIRES_AT_MS.as_bytes(), payload, b"ABSTTL", b"REPLACE"];
    assert_eq!(client.cmd(&words).text(), "OK");
}

fn restore_all(client: &mut Client, samples: &[Sample]) {
    for sample in samples {
        restore(client, &sample.key, &sample.payload);
    }
}

/// Checks that all samples have their attributes. `run` sends a command.
#[track_caller]
fn check(samples: &[Sample], step: &str, mut run: impl FnMut(&[&str]) -> Frame) {
    for (number, Sample { key, payload, .. }) in samples.iter().enumerate() {
        assert!(run(&["DUMP", key]) == Frame::Bulk(payload.clone()), "sample {number} after {step}");
    }
}

/// Stores each sample under another name, and moves it to its own with `command`.
fn arrive_by(client: &mut Client, samples: &[Sample], command: &str) {
    for Sample { key, payload, .. } in samples {
        restore(client, "source", payload);
        assert!(!client.cmd(&["DEL", key]).is_error() && !client.cmd(&[command, "source", key]).is_error());
    }
    check(samples, command, |words| client.cmd(words));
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
    loaded.check_all(&format!("EXISTS stale => 0\nDBSIZE => {}", samples.len() + 1));

    let target = Server::start(&[]);
    let imported = larder(target.address(), &["import", &format!("{dir}/dump.rdb")]);
    assert!(imported.status.success(), "{}", imported.all());
    let mut target = target.connect();
    check(&samples, "an import", |words| target.cmd(words));

    for Sample { key, payload, .. } in &samples {
        assert!(!client.cmd(&["APPEND", key, "x"]).is_error());
        let Frame::Bulk(appended) = client.cmd(&["DUMP", key]) else { panic!("{key} is missing") };
        let [before, after] = [payload, &appended]
            .map(|payload| value_dump::read(payload, &Thresholds::default()).expect("valid").1);
        assert!(after.tags().eq(before.tags()));
        assert_eq!((after.stale_seconds(), after.cost_ms()), (60, 0), "an edited value is no fill");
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
        let Some(peer) = start(&["--dir", &dir]) else { continue };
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

#[test]
fn attributes_stay_while_a_cluster_changes() {
    // With this many keys, each node has some of each form.
    let samples = samples(12);
    let mut cluster = Cluster::start(3, &["--dir", "{dir}", "--gateway-port", &GATEWAY_PORT.to_string()]);
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT);
    arrive_by(&mut Client::connect(gateway).expect("the gateway listens"), &samples, "RENAME");
    let check_cluster = |cluster: &Cluster, step| {
        cluster.wait_ok();
        let mut client = cluster.client();
        check(&samples, step, |words| client.cmd(words));
    };
    assert_eq!(cluster.stop(1), Some(0));
    check_cluster(&cluster, "replicas have taken over");
    cluster.run(1, 3);
    check_cluster(&cluster, "a resync");
    cluster.join();
    check_cluster(&cluster, "a migration");
}
