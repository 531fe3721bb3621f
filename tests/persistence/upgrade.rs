//! Upgrade in place: the same process runs another program, with the same keys and the same listening sockets.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::data::{
    LARDER, assert_equal, contents, fill_all_types, fill_strings, info, larder, wait_for_info,
};
use crate::from_redis::cluster_contents;
use crate::snapshots::{directory, with_mounts};
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::server::{Server, SetOnDrop, wait_until};
use crate::support::tool;
use larder::base::text::counted;

#[test]
fn an_upgrade_keeps_process_keys_and_port_without_a_disk() {
    let mut server = Server::start(&[]);
    fill_all_types(&mut server.connect());
    let expected = contents(&mut server.connect(), 1);
    let is_over = AtomicBool::new(false);
    let address = server.address();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                Client::connect(address).expect("the port is never closed");
                thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        let _end = SetOnDrop(&is_over);
        let output = larder(address, &["upgrade"]).all();
        assert!(
            output.contains(&format!(
                "upgraded to larder 1.0.0 with {}",
                counted(expected.len() as u64, "key")
            )),
            "{output}"
        );
    });
    server.signal("USR2");
    wait_until("the second upgrade ends", || server.output().matches("ready to serve").count() == 3);
    let mut client = server.connect();
    wait_for_info(&mut client, "loading", "0");
    assert_eq!(info(&mut client, "process_id"), server.pid().to_string());
    assert_equal(&contents(&mut client, 1), &expected);
    assert!(server.output().contains("the snapshot needs up to"), "{}", server.output());
    assert!(server.terminate().success());
}

#[test]
fn a_program_that_does_not_run_is_refused() {
    let (_dir, dir) = directory();
    let link = format!("{dir}/larder");
    symlink(LARDER, &link).expect("a link");
    let server = Server::start_program(&link, &["--metrics-port", "0"]);
    let mut client = server.connect();
    fs::remove_file(&link).and_then(|()| symlink("/bin/false", &link)).expect("another link");
    let output = larder(server.address(), &["upgrade"]);
    assert!(
        !output.status.success() && output.all().contains(&format!("no upgrade: {link} fails")),
        "{}",
        output.all()
    );
    client.check("UPGRADE", "Upgrade requested");
    wait_until("the server refuses again", || !info(&mut client, "upgrade_error").is_empty());
}

#[test]
fn the_running_program_restarts_if_the_new_one_cannot_start() {
    let (_dir, dir) = directory();
    let link = format!("{dir}/larder");
    symlink(LARDER, &link).expect("a link");
    let server = Server::start_program(&link, &["--metrics-port", "0", "--dir", &dir]);
    wait_for_info(&mut server.connect(), "loading", "0");
    server.connect().check("SET key value", "OK");
    // The program passes the checks, and is gone afterwards.
    fs::remove_file(&link).expect("the link");
    let script = format!("printf '#!/bin/sh\\n[ $1 = --version ] || rm $0\\n' >{link} && chmod +x {link}");
    assert!(Command::new("sh").args(["-c", &script]).status().is_ok_and(|status| status.success()));
    let output = larder(server.address(), &["upgrade"]).all();
    assert!(output.contains(&format!("no upgrade: cannot start {link}")), "{output}");
    let mut client = server.connect();
    wait_for_info(&mut client, "loading", "0");
    client.check("STRLEN key", "5");
    assert_eq!(info(&mut client, "process_id"), server.pid().to_string());
    assert!(fs::exists(format!("{dir}/dump.rdb.restart")).is_ok_and(|exists| exists));
}

/// The server runs in a mount namespace of its own, in which `/proc/meminfo` shows 100 KB of free memory.
#[test]
fn an_upgrade_without_free_memory_needs_the_disk() {
    if !tool::is_installed("unshare", &["-rm", "true"]) {
        return;
    }
    let (_dir, dir) = directory();
    fs::write(format!("{dir}/meminfo"), "MemTotal: 1000000 kB\nMemAvailable: 100 kB\n").expect("a file");
    let program = with_mounts(&dir, &format!("mount --bind {dir}/meminfo /proc/meminfo"));
    let upgrade = |flags: &[&str]| {
        let server = Server::start_program(&program, &[&["--metrics-port", "0"], flags].concat());
        fill_strings(&mut server.connect(), 10_000, 'v');
        let output = larder(server.address(), &["upgrade"]).all();
        server.connect().check("DBSIZE", "10000");
        output + &server.output()
    };
    let refused = upgrade(&[]);
    assert!(refused.contains("no upgrade: the snapshot needs up to"), "{refused}");
    assert!(refused.contains("free some memory, or restart the server with --dir"), "{refused}");
    let done = upgrade(&["--dir", &dir]);
    assert!(done.contains("so it goes through the disk") && done.contains("with 10,000 keys"), "{done}");
    assert!(fs::exists(format!("{dir}/dump.rdb.restart")).is_ok_and(|exists| exists));
}

/// The snapshot has no room in memory, and exceeds the limit of the file size.
#[test]
fn an_upgrade_that_loses_its_snapshot_fails() {
    if !tool::is_installed("unshare", &["-rm", "true"]) {
        return;
    }
    let (_dir, dir) = directory();
    fs::write(format!("{dir}/meminfo"), "MemTotal: 1000000 kB\nMemAvailable: 100 kB\n").expect("a file");
    let program = with_mounts(&dir, &format!("mount --bind {dir}/meminfo /proc/meminfo && ulimit -f 1000"));
    let server = Server::start_program(&program, &["--metrics-port", "0", "--dir", &dir]);
    fill_strings(&mut server.connect(), 20_000, 'a');
    let output = larder(server.address(), &["upgrade"]);
    assert!(!output.status.success() && output.stderr.contains("without the keys"), "{}", output.all());
}

#[test]
fn a_node_keeps_its_keys_over_an_upgrade() {
    let cluster = Cluster::start(3, &["--dir", "{dir}", "--cluster-replicas", "0"]);
    cluster.wait_ok();
    cluster.fill((0..5_000).map(|number| (format!("key:{number}"), number.to_string())));
    let expected = cluster_contents(&cluster);
    let output = larder(cluster.address(1), &["upgrade"]);
    assert!(output.status.success(), "{}", output.all());
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
    assert!(!cluster.dir(1).join("dump.rdb.restart").exists());
}

/// A server that became a replica again would replace its keys by those of its former primary.
#[test]
fn an_upgrade_keeps_the_effect_of_replicaof() {
    let primary = Server::start(&[]);
    let server = Server::start(&["--replicaof", "127.0.0.1", &primary.port()]);
    wait_for_info(&mut server.connect(), "master_link_status", "up");
    server.connect().check_all("REPLICAOF NO ONE => OK\nSET own 1 => OK");
    let upgraded = larder(server.address(), &["upgrade"]);
    assert!(upgraded.status.success(), "{}", upgraded.all());
    server.connect().check("INCR own", "2");
}
